//! The wait of a reader for a revision that the store of a strong replica lacks.

use std::time::Duration;

use duet_proto::{EpochId, planted_bug};
use tokio::time::sleep;

use crate::{catalog::NamespaceRecord, state::RouterState};

/// The pause between two looks for a revision that the replica has not applied yet.
const PAUSE: Duration = Duration::from_millis(2);

/// A reader that bypasses the driver, and has not found its revision.
pub(crate) struct StoreWait<'a> {
    router: &'a RouterState,
    id: EpochId,
    has_asked: bool,
}

impl<'a> StoreWait<'a> {
    pub(crate) fn new(router: &'a RouterState, record: &NamespaceRecord) -> StoreWait<'a> {
        StoreWait { router, id: EpochId { namespace: record.id, epoch: record.epoch }, has_asked: false }
    }

    /// Returns when another look is worthwhile. Usually the driver still has the revision in memory, so the first call does not pause.
    pub(crate) async fn next(&mut self) {
        planted_bug!(self.router, ReadersWaitForTick, return sleep(PAUSE).await);
        if std::mem::replace(&mut self.has_asked, true) {
            sleep(PAUSE).await;
        }
        self.router.strong.write_applied(self.id).await;
    }
}
