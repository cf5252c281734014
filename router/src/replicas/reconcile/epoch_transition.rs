//! The transition of a replica from an earlier epoch to the current one.
//!
//! If the local data is the base of the current epoch, the records stay in place and only the
//! replica around them changes. Otherwise this node joins without data and copies it from the other
//! members. If its eventual replica may have writes that no other member has, they are first set
//! aside as late writes. Each removed replica leaves a [fallback copy](crate::replicas::fallback) of its records.
//!
//! ```text
//!   eventual, in the base set ──► create the group over the records ───► retire the old replica
//!   eventual, outside of it ────► fence ─► set late writes aside ──────► remove the old replica ─► join
//!   eventual, failed ───────────► keep it if it may have late writes ──► else remove it ─► join
//!   strong, seal applied ───────► create the replica over the records ─► a while later, retire the group
//!   strong, seal missing ───────► wait a while for the seal ───────────► remove the group ─► join
//! ```

use std::time::Duration;

use duet_engine_eventual::{Base, EventualReplicaError, EventualReplicaInfo, EventualReplicaSpec, Standing, Start};
use duet_engine_strong::{GroupInfo, GroupSpec, machine::Base as GroupBase};
use duet_proto::{BaseInfo, EpochId, Mode, NamespaceName, Summary, planted_bug};

use super::{EngineError, Pace, Track, strong_replicas::sealed};
use crate::{
    catalog::{NamespaceRecord, View},
    cluster::{Cluster, engines::has_current_replica},
    failpoint::failpoint,
    replicas::{Replicas, fallbacks},
};

/// Up to this many tombstones are deleted while writes wait. The group deletes larger numbers
/// later.
const MAX_TOMBSTONES: u64 = 4096;
/// A group that has ended is kept for this time, so that slower members can apply the seal.
const ENDED_GROUP_KEPT: Duration = Duration::from_secs(3);
/// A member without the seal waits this long for it before it joins without data.
const SEAL_WAIT: Duration = Duration::from_secs(5);

/// Takes the next step for a replica of an earlier epoch. If the result is [`Pace::AtOnce`] or
/// less, the replica of the current epoch must wait.
pub(super) async fn advance(
    replicas: &Replicas,
    view: &View,
    name: &NamespaceName,
    record: &NamespaceRecord,
    track: &Track,
) -> Result<Pace, EngineError> {
    if let Some(replica) = earlier_replica(&replicas.cluster, record) {
        return from_eventual(replicas, view, name, record, &replica).await;
    }
    match replicas.cluster.strong.groups_of(record.id).into_iter().find(|group| group.id.epoch < record.epoch) {
        Some(group) => from_strong(replicas, name, record, &group, track).await,
        None => Ok(Pace::Settled),
    }
}

async fn from_eventual(
    replicas: &Replicas,
    view: &View,
    name: &NamespaceName,
    record: &NamespaceRecord,
    replica: &EventualReplicaInfo,
) -> Result<Pace, EngineError> {
    let cluster = &*replicas.cluster;
    let id = replica.id;
    // A group has taken the records over. The catalog may be further by now, if the node has crashed in between.
    if cluster.strong.groups_of(record.id).iter().any(|group| group.id.epoch > id.epoch) {
        cluster.eventual.retire(id).await?;
        failpoint("switch.retired");
        return Ok(Pace::Now);
    }
    if let Some(why) = &replica.failed {
        if record.owed.contains(&(cluster.config.me, id.epoch)) {
            // The replica may have writes that no other member has. After a restart it may be
            // readable, or an operator gives it up.
            tracing::debug!(
                namespace = %name, %id, why,
                "keeping a failed replica of an earlier epoch, because it may have writes that no other member has"
            );
            return Ok(Pace::Soon);
        }
        keep_fallback(replicas, name, record, id).await?;
        return remove_and_join(cluster, name, record, id).await;
    }
    let follows = id.epoch.0 + 1 == record.epoch.0 && record.mode == Mode::Strong;
    if follows && record.starts(cluster.config.me) {
        open_group(cluster, view, name, record, id).await?;
        cluster.eventual.retire(id).await?;
        failpoint("switch.retired");
        return Ok(Pace::Now);
    }
    // The epoch has ended without this member.
    let standing = cluster.eventual.standing(id).await;
    if standing.is_some_and(|standing| standing.fence < Some(record.fence_generation)) {
        cluster.eventual.fence(id, record.fence_generation).await?;
    }
    keep_fallback(replicas, name, record, id).await?;
    cluster.eventual.stash(id, record.end_of(id.epoch).cloned().unwrap_or_default()).await?;
    failpoint("late.stashed");
    remove_and_join(cluster, name, record, id).await
}

/// Keeps the records of an earlier epoch, unless the replica of the current one has taken them over.
async fn keep_fallback(
    replicas: &Replicas,
    name: &NamespaceName,
    record: &NamespaceRecord,
    id: EpochId,
) -> Result<(), EngineError> {
    if has_current_replica(&replicas.cluster, record) {
        return Ok(());
    }
    fallbacks::keep(replicas, name, record, id).await
}

/// Removes the replica of an earlier epoch that is not the base of the current one. Its records
/// stay only if the replica of the current epoch uses them already.
async fn remove_and_join(
    cluster: &Cluster,
    name: &NamespaceName,
    record: &NamespaceRecord,
    id: EpochId,
) -> Result<Pace, EngineError> {
    if has_current_replica(cluster, record) {
        cluster.eventual.retire(id).await?;
    } else {
        cluster.eventual.remove(id).await?;
    }
    tracing::info!(
        namespace = %name, %id, epoch = %record.epoch,
        "the epoch ended without this member; removing its replica to copy the data again"
    );
    Ok(Pace::Now)
}

/// Returns whether a failed replica, which may have late writes, occupies the place of the current
/// one.
pub(super) fn is_blocked(cluster: &Cluster, record: &NamespaceRecord) -> bool {
    earlier_replica(cluster, record).is_some_and(|replica| replica.failed.is_some())
        && !has_current_replica(cluster, record)
}

/// Creates the group of the current epoch over the records of the eventual replica. `view` is the catalog that has
/// `record`.
async fn open_group(
    cluster: &Cluster,
    view: &View,
    name: &NamespaceName,
    record: &NamespaceRecord,
    old: EpochId,
) -> Result<(), EngineError> {
    let standing = cluster.eventual.standing(old).await.filter(|standing| standing.fence.is_some());
    let standing = standing.ok_or_else(|| not_the_base(record, "the replica still accepts writes".into()))?;
    let Standing { base: mut held, .. } = standing;
    let base = expected(record, held.summary)?;
    let mut keep_tombstones = base.keep_tombstones;
    planted_bug!(cluster, TombstonesForgotten, keep_tombstones = false);
    if !keep_tombstones && (1..=MAX_TOMBSTONES).contains(&held.summary.tombstones) {
        match cluster.eventual.drop_tombstones(old).await {
            Ok(()) => held.summary.tombstones = 0,
            Err(EventualReplicaError::Invalid { why }) => {
                tracing::warn!(namespace = %name, why, "cannot remove all tombstones yet");
                held = cluster.eventual.standing(old).await.map_or(held, |standing| standing.base);
            }
            Err(error) => return Err(error.into()),
        }
    }
    let base = GroupBase {
        last: base.data.last,
        summary: held.summary,
        keep_tombstones,
        keep_answers: base.answers,
        // The transaction that ended the last strong epoch has noted it. A later view may have the end of this one.
        revision: view.revisions.get(&record.id).map_or(0, |last| last.record.revision),
    };
    // A group of an earlier epoch may still exist.
    for group in cluster.strong.groups_of(record.id) {
        cluster.strong.retire(record.id, group.id.epoch).await?;
    }
    cluster.eventual.freeze(old);
    let spec = GroupSpec {
        namespace: record.id,
        epoch: record.epoch,
        name: name.clone(),
        voters: record.initial.iter().copied().collect(),
        learners: Default::default(),
        base: Some(base),
        counts: false,
    };
    cluster.strong.create(spec).await?;
    tracing::info!(namespace = %name, epoch = %record.epoch, keys = base.summary.keys, "switched the replica to strong");
    failpoint("switch.created");
    cluster.wakeups.announce_change();
    Ok(())
}

async fn from_strong(
    replicas: &Replicas,
    name: &NamespaceName,
    record: &NamespaceRecord,
    group: &GroupInfo,
    track: &Track,
) -> Result<Pace, EngineError> {
    let cluster = &*replicas.cluster;
    let id = group.id;
    let follows = id.epoch.0 + 1 == record.epoch.0 && record.mode == Mode::Eventual;
    let here = cluster.eventual.replica(EpochId { namespace: record.id, epoch: record.epoch }).is_some();
    if follows && here {
        if track.in_epoch() < ENDED_GROUP_KEPT {
            return Ok(Pace::Soon);
        }
        cluster.strong.retire(id.namespace, id.epoch).await?;
        failpoint("switch.retired");
        return Ok(Pace::Settled);
    }
    // A member that has left and returned since then must not begin with the old data.
    let follows = follows && record.starts(cluster.config.me);
    let mut state = sealed(cluster, record, id.epoch)?;
    planted_bug!(cluster, OpenBeforeSeal, state = cluster.strong.state(record.id, id.epoch)?);
    if follows && let Some(state) = state {
        let mut checked = expected(record, state.summary).map(|_| ());
        planted_bug!(cluster, OpenBeforeSeal, checked = Ok(()));
        checked?;
        let base = Base { last: state.last, summary: state.summary };
        let spec = EventualReplicaSpec {
            namespace: record.id,
            epoch: record.epoch,
            name: name.clone(),
            start: Start::Founder,
            members: record.engine_members(),
            base: Some(base),
        };
        cluster.strong.hand_over(id.namespace, id.epoch)?;
        cluster.eventual.create(spec).await?;
        tracing::info!(
            namespace = %name, epoch = %record.epoch, keys = state.summary.keys,
            "switched the replica to eventual"
        );
        failpoint("switch.opened");
        cluster.wakeups.announce_change();
        return Ok(Pace::Now);
    }
    if follows && track.in_epoch() < SEAL_WAIT {
        return Ok(Pace::AtOnce);
    }
    keep_fallback(replicas, name, record, id).await?;
    cluster.strong.remove(id.namespace, id.epoch).await?;
    tracing::info!(
        namespace = %name, %id, epoch = %record.epoch,
        "the replica is too far behind; removing it to copy the data again"
    );
    Ok(Pace::Now)
}

/// Returns the base of the current epoch if the local data matches it.
fn expected(record: &NamespaceRecord, found: Summary) -> Result<&crate::catalog::Base, EngineError> {
    let base = record.base.as_ref().ok_or_else(|| not_the_base(record, "the catalog has no record of it".into()))?;
    let BaseInfo { digest, keys, .. } = base.data;
    let Summary { digest: found, keys: count, .. } = found;
    if (digest, keys) == (found, count) {
        return Ok(base);
    }
    let why = format!("{count} keys with digest {found:?} instead of {keys} keys with digest {digest:?}");
    Err(not_the_base(record, why))
}

fn not_the_base(record: &NamespaceRecord, why: String) -> EngineError {
    EngineError::NotTheBase { epoch: record.epoch, why }
}

/// Returns the eventual replica of an earlier epoch, if this node still has one.
pub(super) fn earlier_replica(cluster: &Cluster, record: &NamespaceRecord) -> Option<EventualReplicaInfo> {
    cluster.eventual.replicas_of(record.id).into_iter().find(|replica| replica.id.epoch < record.epoch)
}
