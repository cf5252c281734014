//! The time of a snapshot beside that of the cluster that restores it. The two differ if the clocks of either cluster were set.

use duet_client::{Client, ClientError};
use duet_proto::snapshot::{AHEAD_MS, Header, SnapshotAnswer, SnapshotRequest, Supplement};
use duet_routing::Routed;

use super::{ask, unexpected};

/// The consequences of that difference for a restore.
pub(super) struct SavedTime {
    /// The time that the cluster must have reached, so that no saved stamp is in its future.
    pub(super) awaited_ms: u64,
    /// The milliseconds by which the saved deadlines move, so that they keep their dates.
    pub(super) shift_ms: i64,
}

impl SavedTime {
    /// Compares the two times. A cluster without namespaces continues that of the snapshot.
    pub(super) async fn align(
        client: &Client,
        header: &Header,
        supplement: &Supplement,
        ignores_time: bool,
    ) -> Result<SavedTime, ClientError> {
        let steps = supplement.clock_steps.clone();
        let awaited_ms = if ignores_time { 0 } else { steps.time_of(header.time_ms) };

        let cluster = client.routing();
        let is_ahead = header.time_ms > cluster.now_ms().await?.saturating_add(AHEAD_MS);
        // The cluster knows how much of its own time has passed. The dates may have come from wrong clocks.
        if cluster.founding().zip(supplement.founding.as_ref()).is_some_and(|(own, saved)| own.is_same(saved)) {
            return Ok(SavedTime { awaited_ms, shift_ms: 0 });
        }

        let has_steps = !steps.is_empty() || !cluster.clock_steps().is_empty();
        if !(has_steps || is_ahead && ignores_time) {
            return Ok(SavedTime { awaited_ms, shift_ms: 0 });
        }
        if is_ahead && !ignores_time {
            // The clocks of one cluster are wrong, so the node refuses the restore.
            let awaited_ms = cluster.clock_steps().time_of(header.time_ms);
            return Ok(SavedTime { awaited_ms, shift_ms: 0 });
        }

        match ask(&client.admin(), None, SnapshotRequest::Align { steps, saved_ms: header.time_ms }).await? {
            SnapshotAnswer::Aligned(shift_ms) => Ok(SavedTime { awaited_ms, shift_ms }),
            _ => Err(unexpected()),
        }
    }
}
