//! Late writes: the writes of an eventual epoch that only a member outside the base set had.
//!
//! The member has stored them apart. Once it belongs to the strong group that followed, it proposes
//! them there with their original stamps. When it has delivered all, or when an operator gives them
//! up, the group deletes the tombstones that it kept for them.

use std::time::Duration;

use bytes::Bytes;
use duet_engine_strong::{GroupInfo, machine::Command};
use duet_proto::{Epoch, Error, NamespaceName, Stamp, portion::Portion};
use tokio::time::Instant;

use super::{EngineError, Pace, epoch_transition, execute};
use crate::{
    catalog::{Entry, NamespaceRecord, plan},
    failpoint::failpoint,
    service::RouterState,
};

/// Late writes in one proposal.
const BATCH_WRITES: Portion = Portion::new("late writes", 256, 2);
/// Bytes of keys and values in one proposal, exceeded by at most one write.
const BATCH_BYTES: usize = 1 << 20;
/// Time limit for a proposal, and the addition for each byte. The connection to the leader may be
/// slow, and the writes cross it twice.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(10);

/// Takes the next step for the late writes of a strong namespace that was eventual before.
pub(super) async fn reconcile(
    inner: &RouterState,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    group: &GroupInfo,
) -> Result<Pace, EngineError> {
    let record = &entry.record;
    if epoch_transition::earlier_replica(inner, record).is_some() {
        return Ok(Pace::Soon);
    }
    let (me, stashed) = (inner.config.me, inner.eventual.stashed(record.id, BATCH_WRITES.get(), BATCH_BYTES)?);
    let mut epochs = stashed.iter().map(|(_, late)| late.stamp.epoch);
    if let Some(epoch) = epochs.find(|epoch| !record.owed.contains(&(me, *epoch))) {
        return drop_unexpected(inner, name, record, epoch, &stashed).await;
    }
    let owed = record.owed.iter().any(|(node, _)| *node == me);
    if !stashed.is_empty() || owed {
        return deliver(inner, name, entry, stashed).await;
    }
    if record.owed.is_empty() {
        return drop_tombstones(inner, name, record, group).await;
    }
    // Other members have late writes. When they have delivered them, the entry changes.
    Ok(Pace::Settled)
}

/// Drops the late writes of an epoch that the namespace no longer expects. The group may have
/// deleted the tombstones that would protect newer deletions from them.
async fn drop_unexpected(
    inner: &RouterState,
    name: &NamespaceName,
    record: &NamespaceRecord,
    epoch: Epoch,
    stashed: &[(Bytes, duet_proto::Record)],
) -> Result<Pace, EngineError> {
    let stamps = stashed.iter().map(|(_, late)| late.stamp).filter(|stamp| stamp.epoch == epoch);
    let stamps: Vec<Stamp> = stamps.collect();
    // If an operator did not give this member up, it has delivered them. The history does not reach
    // back to old switches.
    let past: Vec<_> = record.history.iter().filter(|past| past.epoch == epoch && !past.aborted).collect();
    let brought = !past.is_empty() && past.iter().all(|past| !past.forgotten.contains(&inner.config.me));
    tracing::info!(
        namespace = %name, %epoch, writes = stamps.len(), brought,
        "found late writes that the namespace does not wait for"
    );
    let over = record.owed.iter().all(|(node, _)| *node != inner.config.me);
    inner.eventual.unstash(record.id, stamps, brought, over).await?;
    Ok(Pace::Now)
}

/// Proposes the oldest late writes. After the last ones, reports that all are delivered.
async fn deliver(
    inner: &RouterState,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    stashed: Vec<(Bytes, duet_proto::Record)>,
) -> Result<Pace, EngineError> {
    let record = &entry.record;
    // The replica must first have the state of the group.
    if inner.strong.state(record.id, record.epoch)?.is_none() {
        return Ok(Pace::Soon);
    }
    let last = inner.eventual.count_stashed(record.id, stashed.len() + 1)? <= stashed.len();
    let stamps: Vec<Stamp> = stashed.iter().map(|(_, late)| late.stamp).collect();
    let mut brought = true;
    if !stashed.is_empty() {
        let bytes: usize = stashed.iter().map(|(key, late)| key.len() + late.live().map_or(0, Bytes::len)).sum();
        let deadline =
            Instant::now() + PROPOSAL_TIMEOUT + TIMEOUT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let late = move |request| Command::Late { request, records: stashed };
        match inner.strong.propose(record.id, record.epoch, late, deadline).await {
            Ok(_) => {}
            // The group no longer accepts late writes.
            Err(Error::InvalidRequest { .. }) => brought = false,
            Err(error) => {
                tracing::debug!(namespace = %name, %error, "cannot deliver late writes yet");
                return Ok(Pace::Soon);
            }
        }
        failpoint("late.proposed");
    }
    if last
        && let Some(plan) =
            plan::late_writes_delivered(name, entry, inner.config.me, &inner.eventual.stash_frontiers(record.id)?)
    {
        if !execute(inner, &plan).await {
            return Ok(Pace::Soon);
        }
        failpoint("late.brought");
    }
    tracing::info!(namespace = %name, writes = stamps.len(), brought, "handled late writes");
    inner.count(|metrics| metrics.late(stamps.len() as u64, brought));
    inner.eventual.unstash(record.id, stamps, brought, last).await?;
    Ok(Pace::Soon)
}

/// Lets the group delete its tombstones, because no member has late writes any more.
///
/// The leader proposes that first. The other members check again later, because the leader may fail
/// before it is done. The members began the epoch with different numbers of tombstones, so
/// afterwards each member that still has some continues.
async fn drop_tombstones(
    inner: &RouterState,
    name: &NamespaceName,
    record: &NamespaceRecord,
    group: &GroupInfo,
) -> Result<Pace, EngineError> {
    let Some(state) = inner.strong.state(record.id, record.epoch)? else { return Ok(Pace::Later) };
    if !state.keep_tombstones && state.summary.tombstones == 0 || state.sealed.is_some() {
        return Ok(Pace::Settled);
    }
    if state.keep_tombstones && group.leader != Some(inner.config.me) {
        return Ok(Pace::Later);
    }
    let drop_tombstones = |request| Command::DropTombstones { request };
    if let Err(error) =
        inner.strong.propose(record.id, record.epoch, drop_tombstones, Instant::now() + PROPOSAL_TIMEOUT).await
    {
        tracing::debug!(namespace = %name, %error, "cannot remove tombstones yet");
    }
    Ok(Pace::Soon)
}
