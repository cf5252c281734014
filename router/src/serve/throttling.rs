//! The wait of a write whose namespace is [slowed down](duet_store::throttle). The write has reached no engine yet, so it can
//! still be refused with certainty.

use duet_proto::{DataRequest, Error, Op, Stage};
use duet_store::stages;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// Returns whether an operation may have to wait. A renewal that waits could cost the lease.
pub(super) fn may_apply(cluster: &Cluster, op: &Op) -> bool {
    (cluster.strong.throttle().is_active() || cluster.strong.store().write_rate().is_some())
        && op.is_write()
        && !matches!(op, Op::Lease { .. })
}

pub(super) async fn wait(cluster: &Cluster, request: &DataRequest, deadline: Instant) -> Result<(), Error> {
    let name = &request.namespace;
    let Some(id) = cluster.view().namespace(name).map(|entry| entry.record.id) else { return Ok(()) };
    let store_rate = cluster.strong.store().write_rate();
    let patience = (deadline - Instant::now()) / 2;
    let Some(delay) = cluster.strong.throttle().delay(id, request.op.written_bytes(), store_rate, patience) else {
        let slower = if store_rate.is_some() { "the disk" } else { "one of its replicas" };
        let why = format!("{name} gets more writes than {slower} can take; send fewer at the same time");
        return Err(Error::Overloaded { why });
    };
    if !delay.is_zero() {
        let _stage = stages::enter(Stage::Gate);
        sleep(delay).await;
    }
    Ok(())
}
