//! The wait of a reader for a revision that the store of a strong replica lacks.

use std::time::Duration;

use duet_proto::{EpochId, planted_bug};
use tokio::time::sleep;

use crate::{catalog::NamespaceRecord, cluster::Cluster};

/// The pause between two looks for a revision that the replica has not applied yet.
const PAUSE: Duration = Duration::from_millis(2);

/// A reader that bypasses the driver, and has not found its revision.
pub(super) struct StoreWait<'a> {
    cluster: &'a Cluster,
    id: EpochId,
    has_asked: bool,
}

impl<'a> StoreWait<'a> {
    pub(super) fn new(cluster: &'a Cluster, record: &NamespaceRecord) -> StoreWait<'a> {
        StoreWait { cluster, id: EpochId { namespace: record.id, epoch: record.epoch }, has_asked: false }
    }

    /// Returns when another look is worthwhile. Usually the driver still has the revision in memory, so the first call does not pause.
    pub(super) async fn next(&mut self) {
        planted_bug!(self.cluster, ReadersWaitForTick, return sleep(PAUSE).await);
        if std::mem::replace(&mut self.has_asked, true) {
            sleep(PAUSE).await;
        }
        self.cluster.strong.write_applied(self.id).await;
    }
}
