//! The replicas of eventual namespaces on this node.

use duet_engine_eventual::{EventualReplicaError, EventualReplicaSpec, Standing, Start};
use duet_proto::{BaseInfo, EpochId, NamespaceName, NodeId, planted_bug, revision};
use tokio::time::Instant;

use super::{AT_ONCE, EngineError, Pace, Track, late};
use crate::{
    catalog::{
        Entry, Held, NamespaceRecord, NamespaceState, StepRecord, Switch, View,
        plan::{self, MembershipReport, ReplicaReport, ReportTime},
    },
    cluster::{Cluster, PLAN_TIMEOUT, audit},
    failpoint::failpoint,
    replicas::{Replicas, direct_reports::DirectReport, fallbacks, switch_status},
    serve::Serving,
};

/// Takes the next step for the replica of an eventual namespace. Changes of the members and of the
/// mode have no coordinator: each node moves its own replica to the state in the entry and reports
/// the result there.
pub(super) async fn reconcile(
    replicas: &Replicas,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    track: &Track,
) -> Result<Pace, EngineError> {
    let cluster = &*replicas.cluster;
    let record = &entry.record;
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    let Some(replica) = cluster.eventual.replica(id) else {
        if !cluster.registration.is_registered() {
            // See `strong_replicas::reconcile`.
            return Ok(Pace::Soon);
        }
        create(&replicas.serving, name, record).await?;
        return Ok(Pace::Soon);
    };
    if !replica.whole || !record.members.contains(&cluster.config.me) {
        replicas.serving.note_new_member(id);
    }
    let mut is_outdated = replica.origin.is_some_and(|origin| origin < record.origin(cluster.config.me));
    planted_bug!(cluster, ReturnsWithOldReplica, is_outdated = false);
    if is_outdated {
        // This node has left and returned without noticing. The members may have forgotten tombstones without it.
        fallbacks::keep(replicas, name, record, id).await?;
        super::remove_replicas(&replicas.serving, record.id).await?;
        return Ok(Pace::Now);
    }
    if replica.failed.is_some() {
        // A failed replica takes no part in a switch, but this node can still end an attempt that
        // takes too long.
        report_switch(cluster, name, entry, &ReplicaReport::Nothing, track).await;
        let switching = matches!(record.state, NamespaceState::Switching(_));
        return Ok(Pace::settled(!switching));
    }
    if replica.version < record.version {
        cluster.eventual.set_members(id, record.engine_members()).await?;
    }
    if record.state == NamespaceState::Stable && record.fence_generation == 0 {
        return Ok(Pace::Settled);
    }
    // Subscribe before reading the state, so that no change after it is missed.
    let news = cluster.eventual.news(id);
    let Some(standing) = cluster.eventual.standing(id).await else { return Ok(Pace::Soon) };
    let standing = update_fence(replicas, record, id, standing).await?;
    match &record.state {
        NamespaceState::Stable if standing.fence.is_none() => {
            late::reconcile(&replicas.serving, name, entry, None).await
        }
        NamespaceState::Stable => Ok(Pace::Soon),
        NamespaceState::Switching(switch) => {
            let converging = matches!(switch.step, StepRecord::Converging { .. })
                && standing.converged != Some(record.fence_generation);
            let mut report = replica_report(cluster, record, switch, standing)?;
            if let Some(base) = short_attempt(record) {
                report = exchange_reports(replicas, record, base, report);
            }
            report_switch(cluster, name, entry, &report, track).await;
            if converging && let Some(news) = news {
                wait_for_change(cluster, name, entry, news).await;
                return Ok(Pace::Now);
            }
            Ok(if record.fence().is_some() { Pace::AtOnce } else { Pace::Soon })
        }
        _ => {
            let report = MembershipReport {
                version: standing.version,
                whole: standing.whole,
                moved: standing.moved,
                frontier: standing.frontier,
            };
            let Some(plan) = plan::report_membership(name, entry, cluster.config.me, &report) else {
                return Ok(Pace::settled(plan::waits_for_others(record, cluster.config.me)));
            };
            audit::try_once(cluster, &plan).await;
            Ok(Pace::Soon)
        }
    }
}

/// Sets or lifts the fence as the entry says. If the fence has a later generation than the entry,
/// the view is old, and the fence stays (rule 5 of `specs/switch-rules.md`).
async fn update_fence(
    replicas: &Replicas,
    record: &NamespaceRecord,
    id: EpochId,
    standing: Standing,
) -> Result<Standing, EngineError> {
    let cluster = &*replicas.cluster;
    let mut changed = false;
    match (record.fence(), standing.fence) {
        (Some(generation), have) if have < Some(generation) => {
            cluster.eventual.fence(id, generation).await?;
            failpoint("switch.fenced");
            changed = true;
        }
        (None, Some(have)) if have <= record.fence_generation => {
            cluster.eventual.lift(id, have).await?;
            cluster.wakeups.announce_change();
            changed = true;
        }
        _ => {}
    }
    if let NamespaceState::Switching(Switch { step: StepRecord::Converging { base, .. }, .. }) = &record.state
        && base.contains(&cluster.config.me)
        && standing.converged != Some(record.fence_generation)
// A member without its fence could still take writes after the session.
&& short_attempt(record).is_none_or(|base| replicas.direct_reports.are_fenced(record, base))
    {
        failpoint("switch.converging");
        cluster.eventual.converge(id, record.fence_generation, record.origins(base)).await?;
        changed = true;
    }
    if !changed {
        return Ok(standing);
    }
    Ok(cluster.eventual.standing(id).await.ok_or(EventualReplicaError::Unknown(id))?)
}

/// Returns the base set if the members report to each other in this attempt. Only the step `Sealing` finds a target.
fn short_attempt(record: &NamespaceRecord) -> Option<&[NodeId]> {
    let NamespaceState::Switching(Switch { step: StepRecord::Converging { base, target, .. }, attempts: 1, .. }) =
        &record.state
    else {
        return None;
    };
    target.iter().next().is_none().then_some(base)
}

/// Sends the state of this replica to the base set. Returns the report for the catalog.
fn exchange_reports(
    replicas: &Replicas,
    record: &NamespaceRecord,
    base: &[NodeId],
    own: ReplicaReport,
) -> ReplicaReport {
    let generation = record.fence_generation;
    if let ReplicaReport::Eventual { whole: true, fence, converged, held, .. } = own
        && fence == Some(generation)
    {
        let held = (converged == fence).then_some(*held);
        replicas.direct_reports.send(base, DirectReport { namespace: record.id, generation, held });
        failpoint("switch.sealed");
    }
    replicas.direct_reports.converged(record, base).map_or(ReplicaReport::Nothing, ReplicaReport::BaseSet)
}

/// Returns the state of the replica for a report about a switch.
fn replica_report(
    cluster: &Cluster,
    record: &NamespaceRecord,
    switch: &Switch,
    standing: Standing,
) -> Result<ReplicaReport, EngineError> {
    // Reading the exactly-once table is slow, and only this step needs it.
    let answers = match (&switch.step, standing.converged) {
        (StepRecord::Converging { .. }, Some(_)) => cluster.strong.answers(record.id)?,
        _ => None,
    };
    let base = standing.base;
    let data = BaseInfo { last: base.last, digest: base.summary.digest, keys: base.summary.keys };
    let held = Held { data, frontier: standing.frontier, answers };
    let Standing { whole, near, fence, converged, .. } = standing;
    Ok(ReplicaReport::Eventual { whole, near, fence, converged, held: Box::new(held) })
}

/// Waits until the replica or the entry changes, at most for [`AT_ONCE`].
async fn wait_for_change(
    cluster: &Cluster,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    news: impl Future<Output = ()>,
) {
    let changed = |view: &View| has_changed(view, name, entry);
    tokio::select! {
        biased;
        () = news => {}
        _ = cluster.catalog.view.until(Instant::now() + AT_ONCE, changed) => {}
    }
}

fn has_changed(view: &View, name: &NamespaceName, entry: &Entry<NamespaceRecord>) -> bool {
    view.namespace(name).is_none_or(|now| now.stamp != entry.stamp)
}

/// Reports the state of a replica during a switch. If the report completes a step, also takes the
/// next one.
pub(super) async fn report_switch(
    cluster: &Cluster,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    report: &ReplicaReport,
    track: &Track,
) {
    let id = entry.record.id;
    let view = cluster.view();
    let at = ReportTime {
        waited: track.in_attempt(),
        wall_ms: cluster.clock.now_ms(),
        round_trip: cluster.config.round_trips.longest(&entry.record.members),
        planted: cluster.config.planted,
    };
    let revision = match report {
        ReplicaReport::Strong(_) => cluster.strong.timeline(id).ok().flatten().map(|timeline| timeline.revision),
        // The revisions of an eventual epoch are times, and the strong epoch must begin above them.
        ReplicaReport::Eventual { .. } | ReplicaReport::BaseSet(_) | ReplicaReport::Nothing => {
            Some(revision::above(view.last_revision(name), at.wall_ms))
        }
    };
    let Some(plan) = plan::advance_switch(name, entry, cluster.config.me, report, revision, at) else { return };
    match &entry.record.state {
        NamespaceState::Switching(Switch { step: StepRecord::Gathering { .. }, .. }) => failpoint("switch.gathering"),
        NamespaceState::Switching(Switch { step: StepRecord::Sealing { .. }, .. }) => failpoint("switch.sealed"),
        NamespaceState::Switching(Switch { step: StepRecord::Converging { .. }, .. }) => {
            failpoint("switch.converged")
        }
        _ => {}
    }
    // If a distant member was faster, this one need not wait a round trip for the failure of its own transaction.
    let outdated = cluster.catalog.view.until(Instant::now() + PLAN_TIMEOUT, |view| has_changed(view, name, entry));
    let done = tokio::select! {
        biased;
        done = audit::try_once(cluster, &plan) => done,
        _ = outdated, if !at.round_trip.is_zero() => false,
    };
    if done {
        switch_status::log_step(cluster, name, &entry.record);
        if cluster.view().namespace(name).is_some_and(|now| now.record.epoch > entry.record.epoch) {
            failpoint("switch.activated");
        }
    }
}

async fn create(
    serving: &Serving,
    name: &NamespaceName,
    record: &NamespaceRecord,
) -> Result<(), EventualReplicaError> {
    let cluster = &*serving.cluster;
    // If the epoch has a base, `epoch_transition` creates the replicas over it. This one joins
    // without data.
    let founds = record.starts(cluster.config.me) && record.base.is_none();
    let spec = EventualReplicaSpec {
        namespace: record.id,
        epoch: record.epoch,
        name: name.clone(),
        start: if founds { Start::Founder } else { Start::Joining },
        members: record.engine_members(),
        base: None,
    };
    if !founds {
        serving.note_new_member(spec.id());
    }
    cluster.eventual.create(spec).await?;
    tracing::info!(namespace = %name, epoch = %record.epoch, founds, "created an eventual replica");
    cluster.wakeups.announce_change();
    Ok(())
}
