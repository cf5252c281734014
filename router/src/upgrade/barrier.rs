//! The barrier: a node serves only once its catalog and its disk have a level that this build serves.
//!
//! Until then it writes nothing that an earlier release cannot read, so a held cluster can go back.

use std::time::Duration;

use duet_proto::{Error, Level};
use tokio::{
    sync::SetOnce,
    time::{Instant, timeout_at},
};

use crate::{catalog::View, cluster::local_catalog::LocalCatalog};

/// The time for which a request waits at a closed barrier. A new node passes it within a few syncs.
const PATIENCE: Duration = Duration::from_secs(2);
/// The first level with an audit log.
const AUDITED: Level = Level(3);

#[derive(Default)]
pub(crate) struct Barrier(SetOnce<()>);

impl Barrier {
    pub(crate) fn is_open(&self) -> bool {
        self.0.initialized()
    }

    pub(crate) async fn opened(&self) {
        self.0.wait().await;
    }

    /// Opens the barrier for good. The engines must have opened all replicas.
    pub(crate) fn open(&self) {
        let _ = self.0.set(());
    }

    /// Lets a request pass, or refuses it with the reason.
    pub(crate) async fn pass(&self, catalog: &LocalCatalog, deadline: Instant) -> Result<(), Error> {
        // The box keeps the future of each request small.
        if self.is_open() { Ok(()) } else { Box::pin(self.wait(catalog, deadline)).await }
    }

    async fn wait(&self, catalog: &LocalCatalog, deadline: Instant) -> Result<(), Error> {
        // A node that joins reads the catalog from its first level on, so the view may only be behind.
        let refreshed = catalog.refresh(deadline).await;
        let is_held = catalog.view.load().cluster_level().held;
        if refreshed.is_ok() && !(is_held && obstacle(&catalog.view.load()).is_some()) {
            timeout_at(deadline.min(Instant::now() + PATIENCE), self.opened()).await.ok();
        }
        if self.is_open() {
            return Ok(());
        }

        let why = match obstacle(&catalog.view.load()) {
            Some(why) => why,
            None => refreshed.map(|()| "it is still opening its replicas".into())?,
        };
        Err(Error::Unavailable { node: catalog.node(), why })
    }
}

/// Returns the reason and the remedy, if the catalog has a level that this build does not serve.
pub(crate) fn obstacle(view: &View) -> Option<String> {
    let now = view.cluster_level();
    if view.next.is_none() || now.level.is_served() {
        return None;
    }

    let remedy = if now.held {
        "the level is held: run `duet upgrade --raise`, or return to the earlier release"
    } else {
        "it rises once most nodes run this release; if they are lost, stop this node, and restore the output of \
         `duetd --dump` into a new cluster"
    };
    Some(format!(
        "the cluster has feature level {}, and this release serves from level {} on; {remedy}",
        now.level,
        Level::OLDEST_SERVED
    ))
}

/// Returns whether the catalog has an audit log. Older builds would take an entry of that log for an ordinary value.
pub(crate) fn has_audit_log(view: &View) -> bool {
    view.cluster_level().level >= AUDITED
}
