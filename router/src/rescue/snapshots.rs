//! The requests of `duet snapshot`. The command leads a save or a restore; the nodes only clean up after one that has gone silent.

use std::{collections::BTreeMap, time::Duration};

use duet_engine_strong::machine::Command;
use duet_proto::{
    Error, Hlc, NamespaceId, NamespaceName, Requester, Stamp,
    audit::AuditEvent,
    planted_bug,
    readable::moment,
    snapshot::{Publication, RESTORE_LEASE_MS, SnapshotAnswer as Answer, SnapshotRequest as Request},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{
    Rescue, captures,
    export::{self, CATALOG},
};
use crate::{
    catalog::{
        View,
        plan::{self, predecessor, restore},
    },
    cluster::{Cluster, audit, calls, dates, engines, monitor, voters},
    replicas::{held_locks, staging},
};

/// The time between two searches for saves and restores that have gone silent.
const CLEAN_UP: Duration = Duration::from_secs(5);
/// The time for which a restore waits for a member of the namespace that it replaces.
const MEMBER_PATIENCE: Duration = Duration::from_secs(3);

pub(crate) async fn answer(
    rescue: &Rescue,
    requester: &Requester,
    request: &Request,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*rescue.cluster;
    let event = |name, action| cluster.gate().event(requester, name, action);
    let now_ms = cluster.clock.now_ms();
    match request {
        Request::Describe => {
            // A snapshot matters most when the catalog has no quorum.
            cluster.gate().catch_up().await;
            cluster.gate().note(requester, None, "ok", || event(None, "begin snapshot"));
            let view = cluster.view();
            let node = cluster.config.me;
            let state = cluster
                .strong
                .state(CATALOG.namespace, CATALOG.epoch)
                .map_err(|error| error.at(node))?
                .filter(|_| view.next.is_some());
            let state = state.ok_or_else(|| Error::Unavailable { node, why: "it has no catalog yet".into() })?;
            return Ok(Answer::Description(
                export::header(&view, cluster.config.cluster.clone(), state.last.hlc, now_ms),
                engines::namespaces(cluster),
            ));
        }
        Request::Supplement => return Ok(Answer::Supplement(export::supplement(&cluster.view()))),
        Request::Frontier(name) => return captures::frontier(cluster, name).map(Answer::Frontier),
        Request::Open { name, history, local, frontiers } => {
            return Ok(Answer::Opened(
                captures::open(rescue, name, (*history, *local), frontiers, deadline).await?.into(),
            ));
        }
        Request::Read(cursor) | Request::ReadWithAnswers(cursor) => {
            return captures::read(rescue, cursor).await.map(|(block, next)| Answer::Block(block, next));
        }
        Request::NoteSaved(time_ms) => {
            audit::change(cluster, event(None, "complete snapshot"), deadline, |view| {
                Ok(restore::note_saved(view, *time_ms, cluster.clock.date_ms()))
            })
            .await?
        }
        Request::Align { steps, saved_ms } => {
            restore::check_time(0, Hlc::from_millis(steps.time_of(*saved_ms).max(*saved_ms)), now_ms)?;
            let mut shift_ms = 0;
            let align = |view: &View| {
                dates::follow_catalog(cluster);
                let plan;
                (plan, shift_ms) = plan::dates::align(view, steps, *saved_ms, cluster.clock.now_ms());
                Ok(plan)
            };
            audit::change(cluster, event(None, "continue saved time"), deadline, align).await?;
            return Ok(Answer::Aligned(shift_ms));
        }
        &Request::Begin { namespaces, last_timestamp: proposed, saved_ms } => {
            // Another node may just have continued the saved time.
            cluster.catalog.refresh(deadline).await?;
            dates::follow_catalog(cluster);
            let now_ms = cluster.clock.now_ms();
            restore::check_time(saved_ms, proposed, now_ms)?;
            let mut first = NamespaceId::default();
            let begin = |view: &View| {
                restore::begin(view, namespaces, now_ms).map(|(plan, id)| {
                    first = id;
                    plan
                })
            };
            audit::change(cluster, event(None, "begin restore"), deadline, begin).await?;
            cluster
                .strong
                .propose(
                    CATALOG.namespace,
                    CATALOG.epoch,
                    move |request| Command::Timestamps { request, proposed, count: 1 },
                    deadline,
                )
                .await?;
            return Ok(Answer::Begun(first));
        }
        Request::Renew(first) => {
            audit::change(cluster, event(None, "continue restore"), deadline, |view| restore::renew(view, *first))
                .await?
        }
        Request::Place { name, members, staged } => {
            cluster.catalog.refresh(deadline).await?;
            check_replaceable(cluster, name, deadline).await?;
            let view = cluster.view();
            return restore::place(&view, name, *members, staged, &monitor::away(cluster, &view))
                .map(Answer::Members);
        }
        Request::Load { id, number, block } => {
            staging::load(&rescue.replicas, *id, *number, block.clone(), deadline).await?
        }
        Request::Publish(new) => publish(cluster, event(Some(&new.name), "restore snapshot"), new, deadline).await?,
        Request::RestoreSettings { header, replace_rights } => {
            audit::change(cluster, event(None, "restore settings"), deadline, |view| {
                restore::settings(view, header, *replace_rights)
            })
            .await?
        }
        Request::End(first) => {
            audit::change(cluster, event(None, "end restore"), deadline, |view| Ok(restore::end(view, *first)))
                .await?
        }
    }
    Ok(Answer::Done)
}

/// Gives a loaded namespace its name, and waits until it serves.
async fn publish(cluster: &Cluster, event: AuditEvent, new: &Publication, deadline: Instant) -> Result<(), Error> {
    cluster.catalog.refresh(deadline).await?;
    if cluster.view().by_id(new.id).is_none() {
        check_replaceable(cluster, &new.name, deadline).await?;
    }

    let time = moment(new.saved.time_ms);
    let detail = Some(format!("{} as of {time}, digest {}", new.saved.name, new.contents.summary.digest));
    let plan = |view: &View| {
        let now_ms = cluster.clock.now_ms();
        let mut revision = restore::next_revision(view, new, now_ms);
        planted_bug!(cluster, RestoresKeepRevisions, revision = new.saved.timeline.revision);
        restore::publish(view, new, revision, now_ms)
    };
    audit::change(cluster, AuditEvent { detail, ..event }, deadline, plan).await?;

    cluster.catalog.view.until(deadline, |view| predecessor::awaited(view, &new.name).is_none()).await;
    let Some(earlier) = predecessor::awaited(&cluster.view(), &new.name) else { return Ok(()) };
    let why = format!("{} is restored, but does not serve yet: {}", new.name, predecessor::explain(&earlier));
    Err(Error::OutcomeUnknown { why })
}

/// Refuses to replace a namespace if too few members answer to end it. Its successor could not serve.
async fn check_replaceable(cluster: &Cluster, name: &NamespaceName, deadline: Instant) -> Result<(), Error> {
    let Some(mut earlier) = predecessor::of(&cluster.view(), name) else { return Ok(()) };
    let deadline = deadline.min(Instant::now() + MEMBER_PATIENCE + cluster.catalog.margin());
    let ask = |node| async move { calls::answers(cluster, node, deadline).await.then_some(node) };
    let mut answers = FuturesUnordered::from_iter(earlier.members.iter().copied().map(ask));
    while let Some(answered) = answers.next().await {
        earlier.members.retain(|member| Some(*member) != answered);
        if earlier.members.len() < earlier.quorum as usize {
            return Ok(());
        }
    }
    Err(Error::InvalidRequest { why: format!("{name} cannot be replaced now: {}", predecessor::explain(&earlier)) })
}

/// Returns the namespaces that serve no clients because of a restore, each with the reason.
pub(crate) fn held_back(view: &View) -> Vec<(NamespaceName, String)> {
    let mut held = Vec::new();
    for name in view.predecessors.keys() {
        held.extend(predecessor::awaited(view, name).map(|earlier| (name.clone(), predecessor::explain(&earlier))));
    }
    for (name, _) in view.safeguards.iter().filter(|(_, entry)| entry.record.restoring) {
        held.push((name.clone(), "it is being restored; if duet restore was interrupted, run it again".into()));
    }
    held.retain(|(name, _)| view.namespace(name).is_some());
    held
}

/// Ends the saves and restores whose clients have gone. Runs until the router ends.
pub(crate) async fn clean_up(rescue: &Rescue) -> Error {
    let cluster = &*rescue.cluster;
    // For each renewal, the time since which this node has seen it as the catalog's leader.
    let mut seen: BTreeMap<Stamp, Instant> = BTreeMap::new();
    loop {
        sleep(CLEAN_UP).await;
        rescue.captures.drop_idle();
        rescue.serving.drop_idle_states();
        let view = cluster.view();
        let before = std::mem::take(&mut seen);
        if voters::led_group(cluster).is_none() {
            continue;
        }
        held_locks::clean_up(cluster, &view).await;
        for (first, renewal) in Vec::from_iter(view.restores.iter().map(|(first, entry)| (*first, entry.stamp))) {
            let since = *seen.entry(renewal).or_insert(before.get(&renewal).copied().unwrap_or_else(Instant::now));
            if since.elapsed() >= Duration::from_millis(RESTORE_LEASE_MS) {
                let event = audit::own_event(cluster, None, "end restore", "its client has gone silent".into());
                // After a failure, the next search finds it again.
                let _ = audit::execute_as(cluster, &restore::end(&view, first), event).await;
            }
        }
    }
}
