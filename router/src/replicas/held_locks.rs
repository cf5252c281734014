//! Keeps the [locks](crate::catalog::HeldLocks) of a deleted or replaced namespace from getting a second holder.
//!
//! ```text
//!   each member: halt the replica ─► note its locks in the catalog ─► remove it ─► report that to the fence
//! ```
//!
//! The members that end the fence include one of every quorum. So the catalog has each lock before the successor serves.

use std::collections::BTreeMap;

use duet_engine_strong::machine::{MachineError, image::Image};
use duet_proto::{EpochId, Expiry, NamespaceId, NamespaceName, NodeId, planted_bug};
use duet_store::{StoreError, read_record};

use super::reconcile::EngineError;
use crate::{
    catalog::{HeldLocks, Holder, NamespaceState, View, plan::predecessor},
    cluster::{Cluster, audit, engines},
};

/// A lock is held for this part of its time longer, because the time of the cluster can be 5 % faster than a holder's clock.
const DRIFT_DIVISOR: u64 = 10;

/// Notes the locks in the replica of a namespace that is ending. Returns whether the replica may be removed.
pub(super) async fn note(cluster: &Cluster, view: &View, id: NamespaceId) -> Result<bool, EngineError> {
    planted_bug!(cluster, EarlierLocksForgotten, return Ok(true));
    let Some(name) = ending_name(view, id) else { return Ok(true) };
    let Some(group) = cluster.strong.groups_of(id).pop() else { return Ok(true) };
    cluster.strong.halt(group.id).await?;

    let node = cluster.config.me;
    let now_ms = cluster.clock.now_ms();
    let reading = engines::off_thread(cluster, move |strong| {
        Ok(holders(&*strong.store().snapshot(), group.id, &group.name, node, now_ms))
    });
    let holders = match reading.await {
        Ok(Ok(holders)) => holders,
        Ok(Err(MachineError::Store(error @ StoreError::Io { .. }))) => return Err(error.into()),
        // A restore is the remedy for damaged replicas, so they must not prevent it.
        Ok(Err(error)) => {
            tracing::warn!(namespace = %name, %error, "cannot read the locks of a damaged replica");
            BTreeMap::new()
        }
        Err(_) => return Ok(false),
    };
    if holders.is_empty() {
        return Ok(true);
    }
    let plan = predecessor::change_locks(&cluster.view(), name, now_ms, |locks| locks.extend(holders));
    Ok(audit::try_once(cluster, &plan).await)
}

/// Returns the name of a namespace whose successor still waits for the members.
fn ending_name(view: &View, id: NamespaceId) -> Option<&NamespaceName> {
    match view.by_id(id) {
        Some((name, record)) => matches!(record.state, NamespaceState::Deleting { .. }).then_some(name),
        None => view.predecessors.iter().find(|(_, entry)| entry.record.id == id).map(|(name, _)| name),
    }
}

/// Returns the holders after the whole log, each with the time at which its lease has ended for certain.
fn holders(
    store: &dyn duet_store::View,
    id: EpochId,
    name: &NamespaceName,
    node: NodeId,
    now_ms: u64,
) -> Result<BTreeMap<Holder, u64>, MachineError> {
    let mut holders = BTreeMap::new();
    let Some(image) = Image::replayed(store, id, name, node)? else { return Ok(holders) };
    for key in image.expiring_keys(store, id.namespace)? {
        let key = key?;
        let Some(holder) = Holder::of(&key) else { continue };
        let stored = || read_record(store, id.namespace, &key).ok().flatten();
        let record = image.unwritten.get(&key).cloned().unwrap_or_else(stored);
        let left_ms = match record.and_then(|record| record.body.attributes().expiry) {
            Some(expiry) if expiry.lease() != Some(holder.lease) => continue,
            Some(Expiry::Renewable { at_ms, .. }) => at_ms.saturating_sub(now_ms),
            Some(_) => image.leases.get(&holder.lease).copied().unwrap_or(0),
            None => continue,
        };
        holders.insert(holder, now_ms + left_ms + left_ms / DRIFT_DIVISOR);
    }
    Ok(holders)
}

/// Deletes the entries whose holders have all ended.
pub(crate) async fn clean_up(cluster: &Cluster, view: &View) {
    let now_ms = cluster.clock.now_ms();
    for (name, locks) in &view.held_locks {
        if HeldLocks::clone(&locks.record).remaining(now_ms).is_none() {
            audit::try_once(cluster, &predecessor::change_locks(view, name, now_ms, |_| ())).await;
        }
    }
}
