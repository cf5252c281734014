//! This node as a site: it keeps copies of the keys that its centre has granted, and serves them (`specs/sites.md`).
//!
//! ```text
//!   listen ── "stock is behind" ──► follow ── pages ──► stage ── Install ──► the local strong namespace
//!   a client ──► requests ──┬──► that namespace, with the outbox on top
//!                           └──► the centre, if only that can answer
//! ```
//!
//! | module | task |
//! | --- | --- |
//! | `listen` | one held request for all copies; the grants, the time and the report |
//! | `follow` | creates, updates and drops one copy |
//! | `compare` | finds the differences if the centre does not know the changes any more |
//! | `stage` | collects pages, and installs them as one state |
//! | `requests` | the requests of local clients |
//! | `rows` | the rows of the node |

mod compare;
mod follow;
mod listen;
pub(crate) mod requests;
mod rows;
mod stage;

use std::{collections::BTreeSet, sync::Arc};

use duet_proto::{Error, NamespaceName, Problem, ProblemKind, sites::CopyStatus};
use duet_store::StoreError;
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    cluster::copies::{SiteCopy, Uplink},
    serve::Serving,
};

/// The state of this room.
pub(crate) struct Following {
    serving: Arc<Serving>,
    uplink: Arc<dyn Uplink>,
    saved: Mutex<rows::Saved>,
    /// The copies that have no task yet.
    new: Mutex<Vec<Arc<SiteCopy>>>,
    has_new: Notify,
    /// Tells that a copy has caught up.
    has_settled: Notify,
    /// The granted names that namespaces of the site itself have.
    taken: Mutex<BTreeSet<NamespaceName>>,
}

impl Following {
    /// Opens the copies on the disk, if the node is a site. This must precede the first request.
    pub(crate) fn load(serving: &Arc<Serving>) -> Result<Option<Arc<Following>>, StoreError> {
        let cluster = &*serving.cluster;
        let Some(uplink) = cluster.config.uplink.clone() else { return Ok(None) };
        let store = &**cluster.strong.store();
        let saved = rows::saved(store)?;
        let rows::Saved { grants, copies, nodes } = saved.clone();
        cluster.clock.set_steps(grants.steps.clone());
        uplink.learn(&nodes);

        let mut new = Vec::new();
        for name in copies {
            let copy = cluster.copies.add(&name, uplink.clone(), cluster.config.me);
            copy.known().granted = grants.namespaces.iter().find(|(of, _)| *of == name).map(|(_, keys)| keys.clone());
            if let Some(entry) = cluster.view().namespace(&name) {
                stage::show_stored(store, &copy, entry.record.id)?;
            }
            new.push(copy);
        }
        Ok(Some(Arc::new(Following {
            serving: serving.clone(),
            uplink,
            saved: saved.into(),
            new: new.into(),
            has_new: Notify::new(),
            has_settled: Notify::new(),
            taken: Mutex::default(),
        })))
    }

    /// Follows the centre. Ends only if the store fails.
    pub(crate) async fn run(&self) -> Error {
        let mut followers = FuturesUnordered::new();
        let mut listening = std::pin::pin!(listen::run(self));
        loop {
            followers.extend(std::mem::take(&mut *self.new.lock()).into_iter().map(|copy| follow::run(self, copy)));
            tokio::select! {
                biased;
                () = self.has_new.notified() => {}
                Some(()) = followers.next() => {}
                error = &mut listening => return error,
            }
        }
    }

    pub(crate) fn copies(&self) -> Vec<CopyStatus> {
        let status = |copy: Arc<SiteCopy>| {
            let known = copy.known();
            CopyStatus {
                namespace: copy.name.clone(),
                mode: known.held.as_ref().map(|held| held.cursor.mode()),
                age_ms: known.confirmed.map(|confirmed| confirmed.elapsed().as_millis() as u64),
            }
        };
        self.serving.cluster.copies.all().into_iter().map(status).collect()
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let problem = |name| {
            let message =
                format!("the centre grants {name}, but this site has a namespace of its own with that name");
            Problem { stops_writes: false, unready: false, ..Problem::new(ProblemKind::Other, message) }
        };
        self.taken.lock().iter().map(problem).collect()
    }
}
