//! The writes that a cut-off eventual replica has taken after a restore had replaced its namespace.
//!
//! They build on the data that the operator has given up, so they do not merge. The node lists them as conflicts of the restored
//! namespace before it removes the replica, and clients can put them back.

use std::collections::BTreeMap;

use duet_engine_eventual::image::written_after;
use duet_proto::{Conflict, EpochId, Hlc, NamespaceId, NodeId, Stamp, limits, planted_bug};
use duet_store::{Batch, StoreError, conflicts::put_found};

use super::reconcile::EngineError;
use crate::{catalog::View, cluster::engines, serve::Serving};

/// Lists the writes after the restore, if one has replaced the namespace `id`.
pub(super) async fn list_last_writes(serving: &Serving, view: &View, id: NamespaceId) -> Result<(), EngineError> {
    let cluster = &*serving.cluster;
    planted_bug!(cluster, ReplacedWritesDropped, return Ok(()));
    let Some(replica) = cluster.eventual.replicas_of(id).pop() else { return Ok(()) };
    let Some(successor) = view.namespace(&replica.name).map(|entry| &entry.record) else { return Ok(()) };
    let Some(restored) = &successor.extension.restored else { return Ok(()) };
    let Some(replaced_ms) = restored.replaced_ms else { return Ok(()) };
    if replica.failed.is_none() {
        // A write may have passed the router just before the view changed.
        cluster.eventual.fence(replica.id, u64::MAX).await?;
    }

    let restore = Stamp { epoch: restored.epoch, hlc: Hlc::from_millis(replaced_ms), node: NodeId(0) };
    let now_ms = cluster.clock.now_ms();
    let reading = engines::off_thread(cluster, move |strong| {
        Ok(latest_conflicts(&*strong.store().snapshot(), replica.id, restore, now_ms))
    });
    let (conflicts, writes) = reading.await.map_err(EngineError::LastCopy)??;
    if writes == 0 {
        return Ok(());
    }

    let mut batch = Batch::new();
    put_found(&mut batch, successor.id, &conflicts);
    cluster.committer.submit(batch).await?;
    serving.expect_conflicts(successor.id);
    tracing::warn!(
        namespace = %replica.name, writes,
        "this node has taken writes after a restore had replaced the namespace; duet conflicts lists them"
    );
    Ok(())
}

/// Returns as many of the latest writes as a list can hold, and the number of all.
fn latest_conflicts(
    store: &dyn duet_store::View,
    id: EpochId,
    restore: Stamp,
    now_ms: u64,
) -> Result<(Vec<Conflict>, u64), StoreError> {
    let mut latest = BTreeMap::new();
    let mut bytes = 0;
    let mut writes = 0;
    for found in written_after(store, id, restore.hlc)? {
        let (key, record) = found?;
        let Some(conflict) = duet_typed::lost_to_restore(&key, &record, restore, now_ms) else { continue };
        writes += 1;
        bytes += conflict.size();
        latest.insert((record.stamp.hlc, conflict.id), conflict);
        while (latest.len() > limits::CONFLICTS || bytes > limits::CONFLICT_BYTES)
            && let Some((_, oldest)) = latest.pop_first()
        {
            bytes -= oldest.size();
        }
    }
    Ok((latest.into_values().collect(), writes))
}
