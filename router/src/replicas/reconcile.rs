//! The reconciler: makes the replicas of this node match the catalog.
//!
//! It compares one namespace at a time and takes the next step. A change of the catalog starts
//! that, and so does a timer while something is unfinished ([`Pace`]). Namespaces do not wait for
//! each other: one without a quorum must not delay the switch of another one.
//!
//! **Duties survive their holder.** A leader may fail at any moment, so no duty is remembered in
//! memory. Every member finds it in the stored state, and looks again until that shows the result:
//!
//! | duty of the leader | until | the others look again |
//! | --- | --- | --- |
//! | stand for election first | the group has a leader | after 5 ms, then Raft's timeout decides |
//! | change the members | the entry is `Stable` | after 100 ms |
//! | propose the seal | the seal is applied | after 5 ms; after 1 s they propose it, too |
//! | begin or end the history | the replica has the setting | after 1 s |
//! | delete tombstones | the replica keeps none | after 1 s |
//!
//! All other steps are duties of each member: it reports its own state in the entry.

mod epoch_transition;
mod eventual_replicas;
mod late;
mod queue;
mod strong_replicas;
mod track;

use std::time::Duration;

use duet_engine_eventual::EventualReplicaError;
use duet_engine_strong::GroupError;
use duet_proto::{Epoch, Error, Mode, NamespaceId, NamespaceName};
use duet_store::StoreError;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use self::{queue::Queue, track::Track};
use super::{Replicas, fallback::Fallback, fallbacks, held_locks, replaced, staging};
use crate::{
    catalog::{Entry, NamespaceRecord, View, plan},
    cluster::{Cluster, LATER, SOON, audit, engines::has_current_replica},
    serve::Serving,
};

/// The same if writes wait.
const AT_ONCE: Duration = Duration::from_millis(5);
/// Namespaces that are reconciled at the same time.
const MAX_STEPS: usize = 64;

/// When a namespace is compared again without a change of the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pace {
    /// Immediately: a step was taken and the next one follows.
    Now,
    /// After [`AT_ONCE`]: writes wait.
    AtOnce,
    /// After [`SOON`]: the change is unfinished.
    Soon,
    /// After [`LATER`]: another node has the next step.
    Later,
    /// Not at all: the replica matches the catalog.
    Settled,
}

impl Pace {
    fn settled(settled: bool) -> Pace {
        if settled { Pace::Settled } else { Pace::Soon }
    }

    fn pause(self) -> Option<Duration> {
        match self {
            Pace::Now => Some(Duration::ZERO),
            Pace::AtOnce => Some(AT_ONCE),
            Pace::Soon => Some(SOON),
            Pace::Later => Some(LATER),
            Pace::Settled => None,
        }
    }
}

/// The reason why a replica does not match the catalog yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EngineError {
    #[error("the strong engine: {0}")]
    Strong(#[from] GroupError),
    #[error("the eventual engine: {0}")]
    Eventual(#[from] EventualReplicaError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The local data differs from the base of the epoch. It is left unchanged, because an operator
    /// must see it.
    #[error("the data on this node differs from the data with which epoch {epoch} began: {why}")]
    NotTheBase { epoch: Epoch, why: String },
    #[error(
        "its outdated data stays, because too few members show newer data, and no fallback copy can be stored: {0}"
    )]
    LastCopy(Error),
}

impl EngineError {
    /// Returns whether the engine has ended, so that repeating the step is useless.
    fn is_fatal(&self) -> bool {
        match self {
            // A damaged row concerns one namespace. After a failed write, the committer stops the node.
            EngineError::Store(error) => !matches!(error, StoreError::Corrupt { .. }),
            EngineError::Strong(error) => matches!(error, GroupError::Store(_) | GroupError::Stopped),
            EngineError::Eventual(error) => {
                matches!(error, EventualReplicaError::Store(_) | EventualReplicaError::Stopped)
            }
            EngineError::NotTheBase { .. } | EngineError::LastCopy(_) => false,
        }
    }
}

/// Reconciles all namespaces until the router ends.
pub(crate) async fn run(replicas: &Replicas) -> Error {
    let cluster = &*replicas.cluster;
    let groups = cluster.strong.groups().into_iter().map(|group| group.id.namespace);
    let spaces = cluster.eventual.replicas().into_iter().map(|replica| replica.id.namespace);
    // A deleted namespace may have left only late writes.
    let late = cluster.eventual.with_stash().unwrap_or_default();
    let fallbacks = Fallback::list(&**cluster.strong.store()).unwrap_or_default();
    let mut queue = Queue::default();
    groups
        .chain(spaces)
        .chain(late)
        .chain(fallbacks.into_iter().map(|copy| copy.id.namespace))
        .chain(staging::list(cluster).unwrap_or_default())
        .for_each(|id| queue.mark(id, Instant::now()));
    let mut steps = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        cluster.wakeups.take_dirty().into_iter().for_each(|id| queue.mark(id, now));
        cluster.gate().set_catalog_margin(cluster.catalog.margin());
        while steps.len() < MAX_STEPS
            && let Some((id, mut track)) = queue.due(now)
        {
            steps.push(async move {
                let result = reconcile(replicas, id, &mut track).await;
                (id, track, result)
            });
        }

        let has_room = steps.len() < MAX_STEPS;
        let wake = queue.next().filter(|_| has_room).map_or(now + LATER, |at| at.min(now + LATER));
        tokio::select! {
            biased;
            () = cluster.wakeups.work() => {}
            Some((id, mut track, result)) = steps.next() => {
                let pace = match result {
                    Ok(pace) => pace,
                    Err(error) if error.is_fatal() => return cluster.fatal(&error),
                    Err(error) => {
                        track.log_error(id, &error);
                        Pace::Soon
                    }
                };
                queue.done(id, track, pace, Instant::now());
            }
            () = sleep_until(wake) => {}
        }
    }
}

/// Takes the next step for one namespace. Returns when to compare it again.
async fn reconcile(replicas: &Replicas, id: NamespaceId, track: &mut Track) -> Result<Pace, EngineError> {
    replicas.cluster.metrics.count(|metrics| metrics.looks += 1);
    if id == NamespaceId::SYSTEM {
        return Ok(Pace::Settled);
    }
    let pace = reconcile_replicas(replicas, id, track).await;
    // Also after an error, which may have left a part of a fallback copy.
    let is_released = fallbacks::release(&replicas.placer, id).await?;
    pace.map(|pace| if is_released { pace } else { pace.min(Pace::Later) })
}

async fn reconcile_replicas(replicas: &Replicas, id: NamespaceId, track: &mut Track) -> Result<Pace, EngineError> {
    let cluster = &*replicas.cluster;
    let view = cluster.view();
    let me = cluster.config.me;
    let Some((name, entry)) = view.by_id.get(&id).and_then(|name| Some((name, view.namespace(name)?))) else {
        if view.is_deleted(id) {
            staging::settle(replicas, id, None).await?;
            if !held_locks::note(cluster, &view, id).await? {
                return Ok(Pace::AtOnce);
            }
            replaced::list_last_writes(&replicas.serving, &view, id).await?;
            fallbacks::keep_replaced(replicas, &view, id).await?;
            remove_replicas(&replicas.serving, id).await?;
            cluster.eventual.purge(id).await?;
            if let Some(plan) = plan::predecessor::replica_removed(&cluster.view(), id, me) {
                return Ok(Pace::settled(audit::try_once(cluster, &plan).await));
            }
        }
        return Ok(Pace::Settled);
    };
    let record = &entry.record;
    if record.extension.restored.is_some() {
        // See `strong_replicas::reconcile`.
        if cluster.registration.is_registered() {
            staging::settle(replicas, id, Some((name, record))).await?;
        } else if staging::list(cluster)?.contains(&id) && !has_current_replica(cluster, record) {
            return Ok(Pace::Soon);
        }
    }
    if !record.holds(me) {
        // A repair has taken its place. The placement driver makes it a member again, so that it can deliver its late writes.
        if record.is_owed(me) && !cluster.config.has_planted(crate::Planted::OwedReplicaRemoved) {
            return Ok(Pace::Settled);
        }
        if !may_remove(cluster, &view, id).await {
            return Ok(Pace::Later);
        }
        if !held_locks::note(cluster, &view, id).await? {
            return Ok(Pace::AtOnce);
        }
        // After the removal, this node no longer knows the revision.
        let revision = cluster.strong.timeline(id)?.map_or(0, |timeline| timeline.revision);
        if let Some(plan) = plan::last_revision(&view, name, entry, revision)
            && !audit::try_once(cluster, &plan).await
        {
            return Ok(Pace::AtOnce);
        }
        remove_replicas(&replicas.serving, id).await?;
        return Ok(Pace::settled(report_removal(cluster, name, entry).await));
    }
    track.see(record);
    let transition = epoch_transition::advance(replicas, &view, name, record, track).await?;
    if transition <= Pace::AtOnce || epoch_transition::is_blocked(cluster, record) {
        return Ok(transition);
    }
    let pace = match record.mode {
        Mode::Strong => strong_replicas::reconcile(&replicas.serving, &view, name, entry, track).await?,
        Mode::Eventual => eventual_replicas::reconcile(replicas, name, entry, track).await?,
    };
    Ok(pace.min(transition))
}

/// Returns whether the replicas of a namespace may be removed. According to `view`, this node is
/// not a member.
async fn may_remove(cluster: &Cluster, view: &View, id: NamespaceId) -> bool {
    // An unreadable entry could say that this node is a member.
    if !view.unreadable.is_empty() {
        return false;
    }
    // The view may come from an old copy of the disk. By now this node may be a member again, and
    // the others rely on its log and its vote. Only a node that was removed from the cluster never
    // returns, and it would get no newer view.
    let exists = !cluster.strong.groups_of(id).is_empty() || !cluster.eventual.replicas_of(id).is_empty();
    if !exists || !view.is_active(cluster.config.me) {
        return true;
    }
    if cluster.catalog.refresh(Instant::now() + LATER + cluster.catalog.margin()).await.is_err() {
        return false;
    }
    let view = cluster.view();
    view.unreadable.is_empty() && view.by_id(id).is_none_or(|(_, record)| !record.holds(cluster.config.me))
}

async fn remove_replicas(serving: &Serving, id: NamespaceId) -> Result<(), EngineError> {
    let cluster = &*serving.cluster;
    for group in cluster.strong.groups_of(id) {
        cluster.strong.remove(group.id.namespace, group.id.epoch).await?;
        tracing::info!(namespace = %group.name, id = %group.id, "removed a replica");
    }
    for replica in cluster.eventual.replicas_of(id) {
        cluster.eventual.remove(replica.id).await?;
        tracing::info!(namespace = %replica.name, id = %replica.id, "removed an eventual replica");
    }
    cluster.strong.end_feed(id);
    serving.forget(id);
    Ok(())
}

/// Reports the removal if the deletion of the namespace waits for it. Returns whether there is
/// nothing to report.
async fn report_removal(cluster: &Cluster, name: &NamespaceName, entry: &Entry<NamespaceRecord>) -> bool {
    match plan::replica_deleted(&cluster.view(), name, entry, cluster.config.me) {
        Some(plan) => {
            audit::try_once(cluster, &plan).await;
            false
        }
        None => true,
    }
}
