//! Late writes: the writes of an eventual epoch that only a member outside the base set had.
//!
//! The member has stored them apart. Once it has a replica of a later epoch, it merges them there with their original
//! stamps: through the log of a strong epoch, or with markers in an eventual one. When it has delivered all, or when an
//! operator gives them up, the members delete the tombstones that they kept for them.

use std::time::Duration;

use bytes::Bytes;
use duet_engine_eventual::LateWrites;
use duet_engine_strong::{GroupInfo, machine::Command};
use duet_proto::{Epoch, EpochId, Error, Mode, NamespaceName, Stamp, Token, portion::Portion};
use tokio::time::Instant;

use super::{EngineError, Pace, epoch_transition};
use crate::{
    catalog::{Entry, NamespaceRecord, plan},
    cluster::{Cluster, audit},
    failpoint::failpoint,
    serve::Serving,
};

/// Late writes in one proposal.
const BATCH_WRITES: Portion = Portion::new("late writes", 256, 2);
/// Bytes of keys and values in one proposal, exceeded by at most one write.
const BATCH_BYTES: usize = 1 << 20;
/// Time limit for a proposal, and the addition for each byte. The connection to the leader may be
/// slow, and the writes cross it twice.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(10);

/// Takes the next step for the late writes of a namespace. `group` is its replica if it is strong.
pub(super) async fn reconcile(
    serving: &Serving,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    group: Option<&GroupInfo>,
) -> Result<Pace, EngineError> {
    let cluster = &*serving.cluster;
    let record = &entry.record;
    if epoch_transition::earlier_replica(cluster, record).is_some() {
        return Ok(Pace::Soon);
    }
    let me = cluster.config.me;
    let stashed = cluster.eventual.stashed(record.id, BATCH_WRITES.get(), BATCH_BYTES)?;
    let mut epochs = stashed.iter().map(|(_, late)| late.stamp.epoch);
    if let Some(epoch) = epochs.find(|epoch| !record.owed.contains(&(me, *epoch))) {
        return drop_unexpected(cluster, name, record, epoch, &stashed).await;
    }
    if !stashed.is_empty() || record.is_owed(me) {
        return deliver(serving, name, entry, stashed).await;
    }
    if let Some(group) = group.filter(|_| record.owed.is_empty()) {
        return drop_tombstones(cluster, name, record, group).await;
    }
    // Other members have late writes. When they have delivered them, the entry changes.
    Ok(Pace::Settled)
}

/// Drops the late writes of an epoch that the namespace no longer expects. The group may have
/// deleted the tombstones that would protect newer deletions from them.
async fn drop_unexpected(
    cluster: &Cluster,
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
    let brought = !past.is_empty() && past.iter().all(|past| !past.forgotten.contains(&cluster.config.me));
    tracing::info!(
        namespace = %name, %epoch, writes = stamps.len(), brought,
        "found late writes that the namespace does not wait for"
    );
    let over = !record.is_owed(cluster.config.me);
    cluster.eventual.unstash(record.id, stamps, brought, over).await?;
    Ok(Pace::Now)
}

/// Proposes the oldest late writes. After the last ones, reports that all are delivered.
async fn deliver(
    serving: &Serving,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    stashed: Vec<(Bytes, duet_proto::Record)>,
) -> Result<Pace, EngineError> {
    let cluster = &*serving.cluster;
    let record = &entry.record;
    // The replica must first have the state of the group.
    if record.mode == Mode::Strong && cluster.strong.state(record.id, record.epoch)?.is_none() {
        return Ok(Pace::Soon);
    }
    let last = match record.mode {
        Mode::Strong => cluster.eventual.count_stashed(record.id, stashed.len() + 1)? <= stashed.len(),
        // A last, empty merge waits for all members.
        Mode::Eventual => stashed.is_empty(),
    };
    let stamps: Vec<Stamp> = stashed.iter().map(|(_, late)| late.stamp).collect();
    let mut brought = true;
    if !stashed.is_empty() || record.mode == Mode::Eventual {
        let frontiers = cluster.eventual.stash_frontiers(record.id)?;
        let seen = frontiers
            .iter()
            .map(|(epoch, frontier)| Token { epoch: *epoch, seen: frontier.iter().collect() })
            .collect();
        match merge(serving, record, stashed, seen).await {
            Ok(()) => {}
            // The namespace no longer accepts late writes.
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
            plan::late_writes_delivered(name, entry, cluster.config.me, &cluster.eventual.stash_frontiers(record.id)?)
    {
        if !audit::try_once(cluster, &plan).await {
            return Ok(Pace::Soon);
        }
        failpoint("late.brought");
    }
    tracing::info!(namespace = %name, writes = stamps.len(), brought, "handled late writes");
    cluster.metrics.count(|metrics| metrics.late(stamps.len() as u64, brought));
    cluster.eventual.unstash(record.id, stamps, brought, last).await?;
    Ok(if last { Pace::Soon } else { Pace::AtOnce })
}

/// Merges late writes into the current epoch.
async fn merge(
    serving: &Serving,
    record: &NamespaceRecord,
    records: Vec<(Bytes, duet_proto::Record)>,
    seen: Vec<Token>,
) -> Result<(), Error> {
    let cluster = &*serving.cluster;
    let bytes: usize = records.iter().map(|(key, late)| key.len() + late.body.size()).sum();
    let deadline = Instant::now()
        + PROPOSAL_TIMEOUT
        + cluster.catalog.margin()
        + TIMEOUT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    if record.mode == Mode::Eventual {
        // Each base set has a member of a majority. After the report, any member answers the sessions of these writes.
        let members = record.members.len() as u32;
        let late = LateWrites { copies: if records.is_empty() { members } else { members / 2 + 1 }, records, seen };
        return cluster
            .eventual
            .merge_late(EpochId { namespace: record.id, epoch: record.epoch }, late, deadline)
            .await;
    }
    let now_ms = cluster.clock.now_ms();
    let late = move |request| Command::JudgedLate { request, records, seen, now_ms };
    let merged = cluster.strong.propose(record.id, record.epoch, late, deadline).await;
    serving.expect_conflicts(record.id);
    merged.map(drop)
}

/// Lets the group delete its tombstones, because no member has late writes any more.
///
/// The leader proposes that first. The other members check again later, because the leader may fail
/// before it is done. The members began the epoch with different numbers of tombstones, so
/// afterwards each member that still has some continues.
async fn drop_tombstones(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    group: &GroupInfo,
) -> Result<Pace, EngineError> {
    let Some(state) = cluster.strong.state(record.id, record.epoch)? else { return Ok(Pace::Later) };
    if !state.keep_tombstones && state.summary.tombstones == 0 || state.sealed.is_some() {
        return Ok(Pace::Settled);
    }
    if state.keep_tombstones && group.leader != Some(cluster.config.me) {
        return Ok(Pace::Later);
    }
    let drop_tombstones = |request| Command::DropTombstones { request };
    if let Err(error) =
        cluster.strong.propose(record.id, record.epoch, drop_tombstones, Instant::now() + PROPOSAL_TIMEOUT).await
    {
        tracing::debug!(namespace = %name, %error, "cannot remove tombstones yet");
    }
    Ok(Pace::Soon)
}
