//! The requests of `duet snapshot`. The command leads a save or a restore; the nodes only clean up after one that has gone silent.

use std::{collections::BTreeMap, time::Duration};

use duet_engine_strong::machine::Command;
use duet_proto::{
    Error, NamespaceId, Requester, Stamp,
    audit::AuditEvent,
    planted_bug,
    readable::moment,
    snapshot::{RESTORE_LEASE_MS, SnapshotAnswer as Answer, SnapshotRequest as Request},
};
use tokio::time::{Instant, sleep};

use super::{Router, RouterState, audit, captures, monitor, staging, voters};
use crate::{
    catalog::{View, plan::restore},
    export::{self, CATALOG},
};

/// The time between two searches for saves and restores that have gone silent.
const CLEAN_UP: Duration = Duration::from_secs(5);

pub(super) async fn answer(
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
        Request::Frontier(name) => return captures::frontier(router, name).map(Answer::Frontier),
        Request::Open { name, history, local, frontiers } => {
            return Ok(Answer::Opened(
                captures::open(router, name, (*history, *local), frontiers, deadline).await?.into(),
            ));
        }
        Request::Read(cursor) => {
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
            let view = router.view();
            return restore::place(&view, name, *members, staged, &monitor::away(router, &view)).map(Answer::Members);
        }
        Request::Load { id, number, block } => staging::load(router, *id, *number, block.clone(), deadline).await?,
        Request::Publish(new) => {
            let detail = Some(format!(
                "{} as of {}, digest {}",
                new.saved.name,
                moment(new.saved.time_ms),
                new.contents.summary.digest
            ));
            let publish = |view: &View| {
                let now_ms = router.clock.now_ms();
                let mut revision = restore::next_revision(view, new, now_ms);
                planted_bug!(router, RestoresKeepRevisions, revision = new.saved.timeline.revision);
                restore::publish(view, new, revision, now_ms)
            };
            audit::change(
                router,
                AuditEvent { detail, ..event(Some(&new.name), "restore snapshot") },
                deadline,
                publish,
            )
            .await?;
        }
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

/// Ends the saves and restores whose clients have gone. Runs until the router ends.
pub(super) async fn clean_up(router: &RouterState) -> Error {
    // For each renewal, the time since which this node has seen it as the catalog's leader.
    let mut seen: BTreeMap<Stamp, Instant> = BTreeMap::new();
    loop {
        sleep(CLEAN_UP).await;
        router.replicas.captures.drop_idle();
        let view = router.view();
        let before = std::mem::take(&mut seen);
        if voters::led_group(router).is_none() {
            continue;
        }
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
