//! The way of a request to the replica that serves it, also during a switch.
//!
//! A namespace is in one epoch at a time, and each replica checks the epoch in the same step in
//! which it acts. If a replica has stopped taking writes for a switch, the router holds the request
//! until the catalog names the next epoch. Then it answers reads in the new epoch. Writes go back to
//! the client, as [`epoch_check`](super::epoch_check) explains.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    Answer, Consistency, DataRequest, Epoch, EpochId, Error, Hlc, Mode, NamespaceId, NamespaceName, Op, QuorumView,
    Stage, Token, deferred::Replay, planted_bug,
};
use duet_store::{Standing, stages};
use tokio::time::{Instant, timeout_at};

use super::{
    conflicts,
    epoch_check::{EpochCheck, check_epoch},
    freshness, lost_writes, past, read_quorum, reservations, sessions, storage, throttling, watch,
};
use crate::{
    catalog::{NamespaceRecord, NamespaceState, View, plan::predecessor},
    cluster::monitor,
    replicas::{held_locks, reconcile::has_current_replica},
    state::RouterState,
};

/// A held request is tried again after this time, even without a notification.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A request waits this long for a local replica that is missing. During a switch the replica
/// appears within tens of milliseconds. If it takes longer, for example after a restart, another
/// member can serve the request.
const MISSING_REPLICA_WAIT: Duration = Duration::from_millis(300);

/// A request waits this long for the catalog if this node does not know its epoch yet. A node without
/// a quorum would otherwise hold the request until its deadline, while another member can serve it.
const CATALOG_WAIT: Duration = Duration::from_millis(300);

/// Sends a request to the engine of the namespace's mode. During a switch, holds it until the
/// next epoch.
pub(crate) async fn run(router: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    if throttling::may_apply(router, &request.op) {
        Box::pin(throttling::wait(router, request, deadline)).await?;
    }
    let mut answer = 'answer: {
        match attempt(router, request, deadline).await {
            Err(Error::Changing { .. }) => {}
            answer => break 'answer answer,
        }
        let begun = Instant::now();
        // This is rare and contains another attempt. The box keeps the future of all other requests small.
        let answer = Box::pin(hold(router, request, deadline)).await;
        if request.op.is_write() {
            router.metrics.count(|metrics| metrics.waited(begun.elapsed()));
        }
        answer
    };
    if let Ok(answer) = &mut answer {
        lost_writes::mark(router, request, &mut answer.meta);
    }
    answer
}

/// Repeats a request until the change of its namespace is complete.
async fn hold(router: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let begun = Instant::now();
    loop {
        // Subscribe before the attempt, so that no change after it is missed.
        let view_changed = router.catalog.view.changed();
        let replicas_changed = router.replicas.wakeups.changed();
        tokio::pin!(view_changed, replicas_changed);
        view_changed.as_mut().enable();
        replicas_changed.as_mut().enable();
        let error = match attempt(router, request, deadline).await {
            Err(error @ Error::Changing { .. }) => error,
            answer => return answer,
        };
        let view = router.view();
        let record = view.namespace(&request.namespace).map(|entry| &entry.record);
        if begun.elapsed() >= MISSING_REPLICA_WAIT
            && let Some(record) = record.filter(|record| !has_current_replica(router, record))
        {
            router.requests.new_members.note(EpochId { namespace: record.id, epoch: record.epoch });
            let why = "its replica of the namespace is not ready yet".into();
            return Err(Error::Unavailable { node: router.config.me, why });
        }
        let change = async {
            tokio::select! {
                biased;
                () = view_changed => {}
                () = replicas_changed => {}
            }
        };
        let retry = deadline.min(Instant::now() + RETRY_AFTER);
        if timeout_at(retry, change).await.is_err() && retry == deadline {
            return Err(error);
        }
    }
}

/// Sends a request once. After [`Error::Changing`] it is worth another attempt.
async fn attempt(router: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let (view, record) = find(router, request, deadline).await?;
    let name = &request.namespace;
    if let NamespaceState::Deleting { .. } = record.state {
        return Err(Error::NamespaceNotFound { name: name.clone() });
    }
    if !serves(router, &record) {
        return Err(Error::NotHere { members: view.members(&record) });
    }
    if let Some(earlier) = predecessor::awaited(&view, name)
        && !router.has_planted(crate::Planted::SuccessorWithoutFence)
    {
        return Err(changing(name, &predecessor::explain(&earlier)));
    }
    if let Some(locks) = view.held_locks.get(name) {
        Box::pin(held_locks::check(router, locks, request, deadline)).await?;
    }
    let mut token = match check_epoch(router, &record, request)? {
        EpochCheck::Serve(token) => token,
        EpochCheck::Ran(answer) => return *answer,
    };
    if let Some(departed) = lost_writes::check(router, &record, request)? {
        Box::pin(lost_writes::await_last_writes(router, &record, request, departed, deadline)).await?;
    }

    // The router answers these itself. The boxes keep the future of other requests small.
    if let Some(watch) = request.op.watch() {
        return Box::pin(watch::answer(router, &record, request, watch, token, deadline)).await;
    }
    if let Op::Past { range, limit, revision, count } = &request.op {
        return Box::pin(past::entries(router, &record, range, *limit, *revision, *count, deadline)).await;
    }
    if let Op::RevisionAt { time_ms } = request.op {
        return Box::pin(past::revision_at(router, &record, request, time_ms, deadline)).await;
    }
    if let Some(revision) = past::revision_of(&request.op) {
        return Box::pin(past::page(router, &record, &request.op, revision, deadline)).await;
    }
    if matches!(request.op, Op::Conflicts(_) | Op::Dismiss { .. }) {
        return Box::pin(conflicts::answer(router, &record, &request.op)).await;
    }

    if let Op::Replay(replay) = &request.op {
        check_era(&record, name, replay)?;
    }

    check_copies(router, &record, request)?;
    check_time(router, &view, &record, request)?;
    let mut age_of_reads = None;
    let has_freshness = freshness::applies(record.mode, request);
    if record.mode == Mode::Eventual {
        let id = EpochId { namespace: record.id, epoch: record.epoch };
        if let Some(catch_up) = router.requests.new_members.awaited_by(id, &request.op) {
            Box::pin(catch_up.wait(router, name, &record, deadline)).await?;
        }
        // Most gets need no turn of the engine's driver.
        if !has_freshness && let Some(answer) = router.eventual.try_get(id, &request.op, token.as_ref()) {
            return Ok(answer);
        }
        let time = request.options.complete_before;
        if time > Hlc::ZERO {
            let _stage = stages::enter(Stage::Replicas);
            let all = Box::pin(read_quorum::all_writes_before(router, &record, time, deadline)).await?;
            token.get_or_insert_with(|| all.clone()).join(&all);
        }
        if sessions::reads_beside_writes(request) {
            let meta = Box::pin(freshness::before_write(router, &record, request, token.clone(), deadline)).await?;
            age_of_reads = Some(meta.age);
            token = meta.token.or(token);
        } else if token.is_some() && sessions::removes_unseen(request) {
            // A removal removes what this member has seen. That must include the writes that its session knows.
            Box::pin(await_seen(router, &record, name, token.clone(), request.consistency, deadline)).await?;
        }
    }

    // A write keeps its part of the quota until its answer.
    let _reservation;
    if request.op.is_write() {
        let settings = view.settings_of(record.id);
        if let Some(limit) = settings.max_disk {
            let _stage = stages::enter(Stage::Gate);
            Box::pin(storage::check_disk_quota(router, &record, limit, request, deadline)).await?;
        }
        let quota = settings.quota();
        if quota.bytes.is_some() || quota.keys.is_some() {
            let _stage = stages::enter(Stage::Gate);
            _reservation = Box::pin(reservations::reserve(router, &record, quota, request, deadline)).await?;
        }
    }

    // The engine gets a copy, because a switch may require another attempt.
    let mut copy = Box::new(DataRequest {
        namespace: name.clone(),
        op: match &request.op {
            Op::Replay(replay) if replay.writes.is_empty() => Op::Get { key: replay.mark_key() },
            op => op.clone(),
        },
        tokens: Vec::from_iter(token),
        options: request.options.clone(),
        ..*request
    });
    copy.options.awaits_second_copy = awaits_second_copy(router, &view, &record, request);
    let mut answer = if has_freshness {
        Box::pin(freshness::read(router, &record, copy, deadline)).await?
    } else {
        call_engine(router, &record, copy, deadline).await?
    };

    // The next epoch uses the same records, so a read may have seen its writes. Only strong replicas
    // need this check, because eventual ones are frozen before the next epoch begins.
    if !request.op.is_write() && has_next_epoch(router, &view, &record) {
        return Err(changing(name, "this node has already ended the epoch"));
    }
    if let Some(age) = age_of_reads {
        sessions::add_reads(&mut answer, age);
    }
    answer.meta.used_types = sessions::uses_types(&request.op, &answer);
    Ok(answer)
}

/// Lets a replay run only in its own era. A later one may have refused its writes. Its mark can be read from then on.
fn check_era(record: &NamespaceRecord, name: &NamespaceName, replay: &Replay) -> Result<(), Error> {
    let era = record.era();
    if era < replay.era {
        return Err(changing(name, "this node is reading the catalog"));
    }
    if !replay.writes.is_empty() && (era != replay.era || record.id != replay.origin || record.mode != Mode::Strong) {
        return Err(Error::InvalidRequest {
            why: "the replay belongs to an earlier history of the namespace".into(),
        });
    }
    Ok(())
}

/// Refuses a strong write with a TTL on a node that has started alone. Its time is behind, so the value would end early.
fn check_time(
    router: &RouterState,
    view: &View,
    record: &NamespaceRecord,
    request: &DataRequest,
) -> Result<(), Error> {
    if record.mode == Mode::Eventual || !request.op.has_lifetime() || router.clock.standing() != Standing::Silent {
        return Ok(());
    }
    let voters = Vec::from_iter(view.started());
    let away = monitor::away(router, view);
    let reachable = voters.iter().copied().filter(|node| !away.contains(node)).collect();
    Err(Error::NoQuorum {
        namespace: request.namespace.clone(),
        seen: QuorumView { voters, reachable, ..QuorumView::default() },
    })
}

/// Refuses a write that cannot get its copies. Otherwise it would wait, and then have an unknown outcome.
fn check_copies(router: &RouterState, record: &NamespaceRecord, request: &DataRequest) -> Result<(), Error> {
    let copies = request.options.copies;
    let members = record.members.len();
    if copies as usize > members {
        let why = format!("the write asks for {copies} copies, but {} has only {members} members", request.namespace);
        return Err(Error::InvalidRequest { why });
    }

    let needed = copies.max(record.copies) as usize;
    if needed > 1 && record.mode == Mode::Eventual && record.state == NamespaceState::Stable && request.op.is_write()
    {
        let reachable =
            Vec::from_iter(record.members.iter().copied().filter(|node| !monitor::is_gone(router, *node)));
        if reachable.len() < needed {
            let seen = QuorumView { voters: record.members.clone(), reachable, ..QuorumView::default() };
            return Err(Error::NoQuorum { namespace: request.namespace.clone(), seen });
        }
    }
    Ok(())
}

/// Returns whether a write has `auto` copies, and another member may answer. A node that knows that it is cut off does not wait.
fn awaits_second_copy(router: &RouterState, view: &View, record: &NamespaceRecord, request: &DataRequest) -> bool {
    planted_bug!(router, NoSecondCopy, return false);
    record.mode == Mode::Eventual
        && request.op.is_write()
        && request.options.copies == 0
        && !view.settings_of(record.id).one_copy
        && record.members.iter().any(|node| *node != router.config.me && !monitor::is_gone(router, *node))
}

/// Waits until this member has everything that was acknowledged before the request, or that the session has seen.
pub(crate) async fn await_seen(
    router: &RouterState,
    record: &NamespaceRecord,
    name: &NamespaceName,
    token: Option<Token>,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(), Error> {
    let nothing = DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() });
    let request = DataRequest { tokens: Vec::from_iter(token), consistency, ..nothing };
    call_engine(router, record, request.into(), deadline).await.map(drop)
}

/// Sends a request to the local replica of the current epoch. Without the box, each future on the way would store it twice.
pub(crate) async fn call_engine(
    router: &RouterState,
    record: &NamespaceRecord,
    request: Box<DataRequest>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let name = request.namespace.clone();
    let answer = match record.mode {
        Mode::Strong => router.strong.call(record.id, record.epoch, request, deadline).await,
        Mode::Eventual => router.eventual.call(record.id, record.epoch, request, deadline).await,
    };
    match answer {
        Err(Error::NotHere { .. }) => Err(changing(&name, "this node is creating its replica")),
        answer => answer,
    }
}

/// Returns whether the eventual epoch after a strong one has begun here. The view has then
/// changed since the request was routed.
fn has_next_epoch(router: &RouterState, view: &Arc<View>, record: &NamespaceRecord) -> bool {
    planted_bug!(router, ReadsOfNextEpoch, return false);
    let next = EpochId { namespace: record.id, epoch: Epoch(record.epoch.0 + 1) };
    record.mode == Mode::Strong && !router.catalog.view.is_current(view) && router.eventual.replica(next).is_some()
}

/// Returns the entry of a namespace. If the view is behind the request, updates it first. If
/// the catalog does not know the epoch of the request either, the client means an earlier
/// namespace of this name.
async fn find(
    router: &RouterState,
    request: &DataRequest,
    deadline: Instant,
) -> Result<(Arc<View>, Arc<NamespaceRecord>), Error> {
    let id = request.options.namespace_id;
    let token = request.tokens.iter().map(|token| token.epoch).max().unwrap_or(request.epoch);
    let attempt = request.attempt.map_or(request.epoch, |attempt| attempt.epoch);
    let epoch = request.epoch.max(token).max(attempt);
    for fresh in [false, true] {
        if fresh {
            let known = router.view().namespace(&request.namespace).is_some();
            let patience =
                if known { deadline.min(Instant::now() + CATALOG_WAIT + router.catalog.margin()) } else { deadline };
            if let Err(error) = Box::pin(router.catalog.refresh(patience)).await {
                // The catalog has no quorum, which says nothing about the namespace.
                let why =
                    format!("it does not know epoch {epoch} of the namespace and cannot read the catalog: {error}");
                return Err(if known { Error::Unavailable { node: router.config.me, why } } else { error });
            }
        }
        let view = router.view();
        match view.namespace(&request.namespace).map(|entry| entry.record.clone()) {
            // Ids only rise.
            Some(record) if id.is_some_and(|id| id < record.id) => {
                let why = "the namespace was deleted, and its name belongs to another one now".into();
                return Err(Error::Compacted { why, first: None });
            }
            Some(record) if record.epoch >= epoch && id.is_none_or(|id| id == record.id) => {
                return Ok((view, record));
            }
            _ => {}
        }
    }
    Err(Error::NamespaceNotFound { name: request.namespace.clone() })
}

/// Returns whether this node serves a namespace. In eventual mode, nodes that receive their
/// first copy or are leaving have a replica, but only members serve requests.
pub(crate) fn serves(router: &RouterState, record: &NamespaceRecord) -> bool {
    match record.mode {
        Mode::Strong => record.id == NamespaceId::SYSTEM || record.holds(router.config.me),
        Mode::Eventual => record.members.contains(&router.config.me),
    }
}

pub(crate) fn changing(name: &NamespaceName, why: &str) -> Error {
    Error::Changing { namespace: name.clone(), why: why.into() }
}
