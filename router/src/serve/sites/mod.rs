//! A member's answers to the sites of this cluster (`specs/sites.md`). It keeps nothing of a site in memory.
//!
//! | module | task |
//! | --- | --- |
//! | `pages` | the changes since a site's cursor, and the comparison with its copy |
//! | `replays` | the writes of a site's outbox, in either mode |
//! | `eventual` | the same in an eventual epoch, which has no log to decide them |
//! | `marks` | the marks and refusals of a site |
//! | `runs_again` | the second run of a refused write, also of a node |

mod eventual;
mod marks;
mod pages;
mod replays;
mod runs_again;

use std::sync::Arc;

use duet_proto::{DataRequest, EpochId, Error, Meta, Mode, Op, Stamp, WatchPosition};
use duet_store::Snapshot;
use tokio::time::Instant;

pub(crate) use self::{
    eventual::Running,
    marks::{dismissals, is_stub, was_run_again},
    pages::{check, fetch},
    replays::replay,
    runs_again::run_again,
};
use super::{Serving, dispatch, store_wait::StoreWait};
use crate::{catalog::NamespaceRecord, cluster::engines::changing};

/// A replica at one moment.
struct Moment {
    record: Arc<NamespaceRecord>,
    meta: Meta,
    view: Arc<dyn Snapshot>,
    version: Stamp,
    /// The position of the view. That of an eventual one may be somewhat later.
    place: WatchPosition,
    /// A commit of the feed up to which the view has all changes. The feed also has all other changes of the view.
    sequence: Option<u64>,
    /// Whether the view has all earlier writes of each member whose later ones it has.
    is_clean: bool,
}

impl Moment {
    /// Returns a state with all that `barrier`, a read, would see.
    async fn after(serving: &Serving, barrier: &DataRequest, deadline: Instant) -> Result<Moment, Error> {
        let cluster = &*serving.cluster;
        let (record, meta) = pass(serving, barrier, deadline).await?;
        let id = EpochId { namespace: record.id, epoch: record.epoch };
        let feed = cluster.strong.feed(record.id);
        let moved = || changing(&barrier.namespace, "its replica on this node has just changed");

        if record.mode == Mode::Eventual {
            let (sequence, _) = feed.end().ok_or_else(moved)?;
            let (view, is_clean) = cluster.eventual.stored(id).ok_or_else(moved)?;
            let Some((_, WatchPosition::Frontier(token))) = feed.end().filter(|(_, end)| end.epoch() == id.epoch)
            else {
                return Err(moved());
            };
            let hlc = token.seen.iter().map(|(_, hlc)| *hlc).max().unwrap_or_default();
            let version = Stamp { epoch: id.epoch, hlc, node: duet_proto::NodeId(u32::MAX) };
            let place = WatchPosition::Frontier(token);
            return Ok(Moment { record, meta, view, version, place, sequence: Some(sequence), is_clean });
        }

        let mut wait = StoreWait::new(cluster, &record);
        let stored = loop {
            let stored = cluster.strong.stored(id).map_err(|error| error.at(cluster.config.me))?;
            // After the seal, the next epoch changes the same records.
            let stored = stored.filter(|stored| stored.state.sealed.is_none() && Instant::now() < deadline);
            match stored.ok_or_else(moved)? {
                stored if stored.state.applied.index >= meta.position => break stored,
                _ => wait.next().await,
            }
        };
        let place = WatchPosition::Revision { epoch: id.epoch, revision: stored.revision };
        tokio::time::timeout_at(deadline, feed.reached(&place)).await.map_err(|_| moved())?;
        let sequence = feed.find(&place);
        let version = stored.state.last;
        Ok(Moment { record: record.clone(), meta, view: stored.view, version, place, sequence, is_clean: true })
    }
}

/// Returns a read that only waits: for a quorum, or for its tokens.
fn barrier(name: &duet_proto::NamespaceName) -> DataRequest {
    DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() })
}

/// Runs such a read, and returns the namespace that has answered it.
async fn pass(
    serving: &Serving,
    barrier: &DataRequest,
    deadline: Instant,
) -> Result<(Arc<NamespaceRecord>, Meta), Error> {
    let record = super::locate::namespace(&serving.cluster, barrier, deadline).await?.record;
    let mut barrier = barrier.clone();
    barrier.options.namespace_id = Some(record.id);
    barrier.tokens.retain(|token| token.epoch == record.epoch);
    let meta = match dispatch::run(serving, &barrier, deadline).await {
        // The member with these writes may never return. A site has no other source, and must not wait for it.
        Err(Error::TokenNotCovered { .. } | Error::SessionRewound { .. }) => {
            barrier.tokens.clear();
            dispatch::run(serving, &barrier, deadline).await?.meta
        }
        answer => answer?.meta,
    };
    match meta.epoch == record.epoch {
        true => Ok((record, meta)),
        false => Err(changing(&barrier.namespace, "its mode has just changed")),
    }
}
