//! The requests of `duet snapshot`. The command leads a save or a restore; the nodes only clean up after one that has gone silent.

use std::{collections::BTreeMap, time::Duration};

use duet_engine_strong::machine::Command;
use duet_proto::{
    Error, NamespaceId, NamespaceName, Requester, Stamp,
    audit::AuditEvent,
    planted_bug,
    readable::moment,
    snapshot::{Publication, RESTORE_LEASE_MS, SnapshotAnswer as Answer, SnapshotRequest as Request},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{
    captures,
    export::{self, CATALOG},
};
use crate::{
    catalog::{
        View,
        plan::{predecessor, restore},
    },
    cluster::{audit, calls, monitor, voters},
    replicas::{held_locks, staging},
    router::Router,
    state::RouterState,
};

/// The time between two searches for saves and restores that have gone silent.
const CLEAN_UP: Duration = Duration::from_secs(5);
/// The time for which a restore waits for a member of the namespace that it replaces.
const MEMBER_PATIENCE: Duration = Duration::from_secs(3);

pub(crate) async fn answer(
    handle: &Router,
    requester: &Requester,
    request: &Request,
    deadline: Instant,
) -> Result<Answer, Error> {
    let router = &*handle.state;
    let event = |name, action| router.gate().event(requester, name, action);
    let now_ms = router.clock.now_ms();
    match request {
        Request::Describe => {
            // A snapshot matters most when the catalog has no quorum.
            router.gate().catch_up().await;
            router.gate().note(requester, None, "ok", || event(None, "begin snapshot"));
            let view = router.view();
            let node = router.config.me;
            let state = router
                .strong
                .state(CATALOG.namespace, CATALOG.epoch)
                .map_err(|error| error.at(node))?
                .filter(|_| view.next.is_some());
            let state = state.ok_or_else(|| Error::Unavailable { node, why: "it has no catalog yet".into() })?;
            return Ok(Answer::Description(
                export::header(&view, router.config.cluster.clone(), state.last.hlc, now_ms),
                handle.topology().namespaces,
            ));
        }
        Request::Supplement => return Ok(Answer::Supplement(export::supplement(&router.view()))),
        Request::Frontier(name) => return captures::frontier(router, name).map(Answer::Frontier),
        Request::Open { name, history, local, frontiers } => {
            return Ok(Answer::Opened(
                captures::open(router, name, (*history, *local), frontiers, deadline).await?.into(),
            ));
        }
        Request::Read(cursor) | Request::ReadWithAnswers(cursor) => {
            return captures::read(router, cursor).await.map(|(block, next)| Answer::Block(block, next));
        }
        Request::NoteSaved(time_ms) => {
            audit::change(router, event(None, "complete snapshot"), deadline, |view| {
                Ok(restore::note_saved(view, now_ms.min(*time_ms)))
            })
            .await?
        }
        &Request::Begin { namespaces, last_timestamp: proposed, saved_ms } => {
            restore::check_time(saved_ms, proposed, now_ms)?;
            let mut first = NamespaceId::default();
            let begin = |view: &View| {
                restore::begin(view, namespaces, now_ms).map(|(plan, id)| {
                    first = id;
                    plan
                })
            };
            audit::change(router, event(None, "begin restore"), deadline, begin).await?;
            router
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
            audit::change(router, event(None, "continue restore"), deadline, |view| restore::renew(view, *first))
                .await?
        }
        Request::Place { name, members, staged } => {
            router.catalog.refresh(deadline).await?;
            check_replaceable(router, name, deadline).await?;
            let view = router.view();
            return restore::place(&view, name, *members, staged, &monitor::away(router, &view)).map(Answer::Members);
        }
        Request::Load { id, number, block } => staging::load(router, *id, *number, block.clone(), deadline).await?,
        Request::Publish(new) => publish(router, event(Some(&new.name), "restore snapshot"), new, deadline).await?,
        Request::RestoreSettings { header, replace_rights } => {
            audit::change(router, event(None, "restore settings"), deadline, |view| {
                restore::settings(view, header, *replace_rights)
            })
            .await?
        }
        Request::End(first) => {
            audit::change(router, event(None, "end restore"), deadline, |view| Ok(restore::end(view, *first))).await?
        }
    }
    Ok(Answer::Done)
}

/// Gives a loaded namespace its name, and waits until it serves.
async fn publish(router: &RouterState, event: AuditEvent, new: &Publication, deadline: Instant) -> Result<(), Error> {
    router.catalog.refresh(deadline).await?;
    if router.view().by_id(new.id).is_none() {
        check_replaceable(router, &new.name, deadline).await?;
    }

    let time = moment(new.saved.time_ms);
    let detail = Some(format!("{} as of {time}, digest {}", new.saved.name, new.contents.summary.digest));
    let plan = |view: &View| {
        let now_ms = router.clock.now_ms();
        let mut revision = restore::next_revision(view, new, now_ms);
        planted_bug!(router, RestoresKeepRevisions, revision = new.saved.timeline.revision);
        restore::publish(view, new, revision, now_ms)
    };
    audit::change(router, AuditEvent { detail, ..event }, deadline, plan).await?;

    router.catalog.view.until(deadline, |view| predecessor::awaited(view, &new.name).is_none()).await;
    let Some(earlier) = predecessor::awaited(&router.view(), &new.name) else { return Ok(()) };
    let why = format!("{} is restored, but does not serve yet: {}", new.name, predecessor::explain(&earlier));
    Err(Error::OutcomeUnknown { why })
}

/// Refuses to replace a namespace if too few members answer to end it. Its successor could not serve.
async fn check_replaceable(router: &RouterState, name: &NamespaceName, deadline: Instant) -> Result<(), Error> {
    let Some(mut earlier) = predecessor::of(&router.view(), name) else { return Ok(()) };
    let deadline = deadline.min(Instant::now() + MEMBER_PATIENCE + router.catalog.margin());
    let ask = |node| async move { calls::answers(router, node, deadline).await.then_some(node) };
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
pub(crate) async fn clean_up(router: &RouterState) -> Error {
    // For each renewal, the time since which this node has seen it as the catalog's leader.
    let mut seen: BTreeMap<Stamp, Instant> = BTreeMap::new();
    loop {
        sleep(CLEAN_UP).await;
        router.replicas.captures.drop_idle();
        router.replicas.held_states.drop_idle();
        let view = router.view();
        let before = std::mem::take(&mut seen);
        if voters::led_group(router).is_none() {
            continue;
        }
        held_locks::clean_up(router, &view).await;
        for (first, renewal) in Vec::from_iter(view.restores.iter().map(|(first, entry)| (*first, entry.stamp))) {
            let since = *seen.entry(renewal).or_insert(before.get(&renewal).copied().unwrap_or_else(Instant::now));
            if since.elapsed() >= Duration::from_millis(RESTORE_LEASE_MS) {
                let event = audit::own_event(router, None, "end restore", "its client has gone silent".into());
                // After a failure, the next search finds it again.
                let _ = audit::execute_as(router, &restore::end(&view, first), event).await;
            }
        }
    }
}
