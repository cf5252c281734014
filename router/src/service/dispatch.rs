//! The way of a request to the replica that serves it, also during a switch.
//!
//! A namespace is in one epoch at a time, and each replica checks the epoch in the same step in
//! which it acts. If a replica has stopped taking writes for a switch, the router holds the request
//! until the catalog names the next epoch. Then it answers reads in the new epoch. Writes get
//! [`Error::EpochChanged`], and the client sends them again in the new epoch. The router cannot do
//! that for the client, because only the client knows whether an earlier copy of the write may have
//! been executed. There is one exception: the exactly-once table of a strong epoch knows the result
//! of a numbered write ([`Try`]).

use std::{sync::Arc, time::Duration};

use duet_engine_strong::Recall;
use duet_proto::{
    Answer, Consistency, DataRequest, Epoch, EpochId, Error, Level, Meta, Mode, NamespaceId, NamespaceName, Op,
    Token, Try, planted_bug,
};
use tokio::time::{Instant, timeout_at};

use super::{
    RouterState, conflicts, freshness, past, reconcile::has_current_replica, reservations, sessions, storage, watch,
};
use crate::catalog::{NamespaceRecord, NamespaceState, View, plan::other_mode};

/// A held request is tried again after this time, even without a notification.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A request waits this long for a local replica that is missing. During a switch the replica
/// appears within tens of milliseconds. If it takes longer, for example after a restart, another
/// member can serve the request.
const MISSING_REPLICA_WAIT: Duration = Duration::from_millis(300);

/// A request waits this long for the catalog if this node does not know its epoch yet. A node without
/// a quorum would otherwise hold the request until its deadline, while another member can serve it.
const CATALOG_WAIT: Duration = Duration::from_millis(300);

/// How a request relates to the current epoch.
enum Fit {
    /// The engine serves it, with this token.
    Serve(Option<Token>),
    /// It ran in an earlier epoch, with this answer.
    Ran(Box<Result<Answer, Error>>),
}

/// Sends a request to the engine of the namespace's mode. During a switch, holds it until the
/// next epoch.
pub(super) async fn run(inner: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    match attempt(inner, request, deadline).await {
        Err(Error::Changing { .. }) => {}
        answer => return answer,
    }
    let begun = Instant::now();
    // This is rare and contains another attempt. The box keeps the future of all other requests
    // small.
    let answer = Box::pin(hold(inner, request, deadline)).await;
    if request.op.is_write() {
        inner.metrics.count(|metrics| metrics.waited(begun.elapsed()));
    }
    answer
}

/// Repeats a request until the change of its namespace is complete.
async fn hold(inner: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let begun = Instant::now();
    loop {
        // Subscribe before the attempt, so that no change after it is missed.
        let (view_changed, replicas_changed) = (inner.catalog.view.changed(), inner.replicas.wakeups.changed());
        tokio::pin!(view_changed, replicas_changed);
        view_changed.as_mut().enable();
        replicas_changed.as_mut().enable();
        let error = match attempt(inner, request, deadline).await {
            Err(error @ Error::Changing { .. }) => error,
            answer => return answer,
        };
        let view = inner.view();
        let record = view.namespace(&request.namespace).map(|entry| &entry.record);
        if begun.elapsed() >= MISSING_REPLICA_WAIT && record.is_some_and(|record| !has_current_replica(inner, record))
        {
            let why = "its replica of the namespace is not ready yet".into();
            return Err(Error::Unavailable { node: inner.config.me, why });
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
async fn attempt(inner: &RouterState, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let (view, record) = find(inner, request, deadline).await?;
    let name = &request.namespace;
    if let NamespaceState::Deleting { .. } = record.state {
        return Err(Error::NamespaceNotFound { name: name.clone() });
    }
    if !serves(inner, &record) {
        return Err(Error::NotHere { members: view.members(&record) });
    }
    let token = match fit(inner, &record, request)? {
        Fit::Serve(token) => token,
        Fit::Ran(answer) => return *answer,
    };
    if let Some(watch) = request.op.watch() {
        let watched = watch::answer(inner, &record, request, watch, token, deadline);
        return Box::pin(watched).await;
    }
    if let Op::Past { range, limit, revision, count } = &request.op {
        return Box::pin(past::entries(inner, &record, range, *limit, *revision, *count, deadline)).await;
    }
    if let Op::Items(scan) = &request.op
        && let Some(revision) = scan.revision
    {
        return Box::pin(past::items(inner, &record, scan, revision, deadline)).await;
    }
    if matches!(request.op, Op::Conflicts(_) | Op::Dismiss { .. }) {
        return Box::pin(conflicts::answer(inner, &record, &request.op)).await;
    }
    if request.options.copies as usize > record.members.len() {
        let why = format!(
            "the write asks for {} copies, but {name} has only {} members",
            request.options.copies,
            record.members.len()
        );
        return Err(Error::InvalidRequest { why });
    }
    let (id, has_freshness) =
        (EpochId { namespace: record.id, epoch: record.epoch }, freshness::applies(record.mode, request));
    if record.mode == Mode::Eventual
        && !has_freshness
        && let Some(answer) = inner.eventual.try_get(id, &request.op, token.as_ref())
    {
        return Ok(answer);
    }
    // A removal removes what this member has seen. That must include the additions that its session knows.
    if token.is_some() && record.mode == Mode::Eventual && sessions::removes_elements(request) {
        Box::pin(await_seen(inner, &record, name, token.clone(), request.consistency, deadline)).await?;
    }
    let settings = request.op.is_write().then(|| view.settings_of(record.id));
    if let Some(limit) = settings.and_then(|settings| settings.max_disk) {
        Box::pin(storage::check_disk_quota(inner, &record, limit, request)).await?;
    }
    let quota = settings.map(|settings| settings.quota());
    let _space = match quota.filter(|quota| quota.bytes.or(quota.keys).is_some()) {
        Some(quota) => Some(Box::pin(reservations::reserve(inner, &record, quota, request, deadline)).await?),
        None => None,
    };
    // The engine gets a copy, because a switch may require another attempt.
    let copy = Box::new(DataRequest {
        namespace: name.clone(),
        op: request.op.clone(),
        tokens: Vec::from_iter(token),
        options: request.options.clone(),
        ..*request
    });
    let answer = match has_freshness {
        true => Box::pin(freshness::read(inner, &record, copy, deadline)).await,
        false => call_engine(inner, &record, copy, deadline).await,
    };
    match answer {
        // The next epoch uses the same records, so the read may have seen its writes. Only
        // strong replicas need this check, because eventual ones are frozen before the next
        // epoch begins.
        Ok(_) if !request.op.is_write() && has_next_epoch(inner, &view, &record) => {
            Err(changing(name, "this node has already ended the epoch"))
        }
        Ok(mut answer) if view.cluster_level().level >= Level::FINAL_DELETES => {
            answer.meta.used_types = sessions::uses_types(&request.op, &answer);
            Ok(answer)
        }
        answer => answer,
    }
}

/// Waits until this member has everything that was acknowledged before the request, or that the session has seen.
pub(super) async fn await_seen(
    inner: &RouterState,
    record: &NamespaceRecord,
    name: &NamespaceName,
    token: Option<Token>,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(), Error> {
    let nothing = DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() });
    let request = DataRequest { tokens: Vec::from_iter(token), consistency, ..nothing };
    call_engine(inner, record, request.into(), deadline).await.map(drop)
}

/// Sends a request to the local replica of the current epoch. Without the box, each future on the way would store it twice.
pub(super) async fn call_engine(
    inner: &RouterState,
    record: &NamespaceRecord,
    request: Box<DataRequest>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let name = request.namespace.clone();
    let answer = match record.mode {
        Mode::Strong => inner.strong.call(record.id, record.epoch, request, deadline).await,
        Mode::Eventual => inner.eventual.call(record.id, record.epoch, request, deadline).await,
    };
    match answer {
        Err(Error::NotHere { .. }) => Err(changing(&name, "this node is creating its replica")),
        answer => answer,
    }
}

/// Returns whether the eventual epoch after a strong one has begun here. The view has then
/// changed since the request was routed.
fn has_next_epoch(inner: &RouterState, view: &Arc<View>, record: &NamespaceRecord) -> bool {
    planted_bug!(inner, ReadsOfNextEpoch, return false);
    let next = EpochId { namespace: record.id, epoch: Epoch(record.epoch.0 + 1) };
    record.mode == Mode::Strong && !inner.catalog.view.is_current(view) && inner.eventual.replica(next).is_some()
}

/// Returns the entry of a namespace. If the view is behind the request, updates it first. If
/// the catalog does not know the epoch of the request either, the client means an earlier
/// namespace of this name.
async fn find(
    inner: &RouterState,
    request: &DataRequest,
    deadline: Instant,
) -> Result<(Arc<View>, Arc<NamespaceRecord>), Error> {
    let id = request.options.namespace_id;
    let token = request.tokens.iter().map(|token| token.epoch).max().unwrap_or(request.epoch);
    let attempt = request.attempt.map_or(request.epoch, |attempt| attempt.epoch);
    let epoch = request.epoch.max(token).max(attempt);
    for fresh in [false, true] {
        if fresh {
            let known = inner.view().namespace(&request.namespace).is_some();
            let patience =
                if known { deadline.min(Instant::now() + CATALOG_WAIT + inner.catalog.margin()) } else { deadline };
            if let Err(error) = Box::pin(inner.catalog.refresh(patience)).await {
                // The catalog has no quorum, which says nothing about the namespace.
                let why =
                    format!("it does not know epoch {epoch} of the namespace and cannot read the catalog: {error}");
                return Err(if known { Error::Unavailable { node: inner.config.me, why } } else { error });
            }
        }
        let view = inner.view();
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
pub(super) fn serves(inner: &RouterState, record: &NamespaceRecord) -> bool {
    match record.mode {
        Mode::Strong => record.id == NamespaceId::SYSTEM || record.holds(inner.config.me),
        Mode::Eventual => record.members.contains(&inner.config.me),
    }
}

/// Compares a request with the current epoch.
fn fit(inner: &RouterState, record: &NamespaceRecord, request: &DataRequest) -> Result<Fit, Error> {
    let token = current_token(record, &request.tokens)?;
    let mut covered = request.tokens.iter().try_for_each(|token| check_covered(record, token));
    planted_bug!(inner, TokenOfAnyEpoch, covered = Ok(()));
    covered?;
    if !request.op.is_write() {
        return Ok(Fit::Serve(token));
    }
    let changed = || {
        let (namespace, epoch, mode) = (request.namespace.clone(), record.epoch, record.mode);
        Err(Error::EpochChanged { namespace, epoch, mode })
    };
    match &request.attempt {
        // If the write has run, then in a namespace that a restore has replaced.
        Some(attempt)
            if record.extension.restored.as_ref().is_some_and(|restored| attempt.epoch < restored.epoch) =>
        {
            changed()
        }
        Some(attempt) if attempt.epoch < record.epoch => match mode_of(record, attempt) {
            // Eventual epochs have no exactly-once table.
            Mode::Eventual => changed(),
            // The table has the result if the write was executed. Otherwise the write must not
            // run: this may be a delayed copy, and the client may have sent the write again in
            // the new epoch.
            Mode::Strong => {
                planted_bug!(
                    inner,
                    EarlierTriesRun,
                    if record.mode == Mode::Strong {
                        return Ok(Fit::Serve(token));
                    }
                );
                match recall(inner, record, attempt)? {
                    Some(answer) => Ok(Fit::Ran(Box::new(answer))),
                    None => changed(),
                }
            }
        },
        // The client numbered the write for an earlier, strong namespace of this name. It would
        // rely on a write that is executed only once, which an eventual namespace does not
        // guarantee.
        Some(_) if record.mode == Mode::Eventual => changed(),
        None if request.epoch.0 > 0 && request.epoch < record.epoch => changed(),
        _ => Ok(Fit::Serve(token)),
    }
}

/// Returns the result of a write that was first sent in an earlier strong epoch, or `None` if
/// it was not executed and never will be.
fn recall(
    inner: &RouterState,
    record: &NamespaceRecord,
    attempt: &Try,
) -> Result<Option<Result<Answer, Error>>, Error> {
    let table = if record.mode == Mode::Strong { record.epoch } else { Epoch(record.epoch.0 - 1) };
    let recalled = inner.strong.recall(record.id, table, attempt).map_err(|error| error.at(inner.config.me))?;
    match recalled {
        Recall::Ran(result) => {
            let meta = Meta { epoch: record.epoch, mode: Mode::Strong, ..Meta::default() };
            Ok(Some(result.map(|outcome| Answer { outcome, meta })))
        }
        Recall::Never => Ok(None),
        // A new member has no table, but the others do.
        Recall::Unknown if attempt.epoch.0 + 1 == record.epoch.0 => {
            let why = "the epoch has ended, and this member does not know whether the write was done".into();
            Err(Error::OutcomeUnknown { why })
        }
        // This copy does not run. Only the client knows whether it has sent another one.
        Recall::Unknown | Recall::Forgotten => Err(Error::SessionExpired { floor: 0, seen: attempt.seen }),
    }
}

/// Returns the mode of the epoch in which a write was first sent. Modes alternate.
fn mode_of(record: &NamespaceRecord, attempt: &Try) -> Mode {
    let apart = record.epoch.0.saturating_sub(attempt.epoch.0);
    if apart.is_multiple_of(2) { record.mode } else { other_mode(record.mode) }
}

/// Returns the session's token for the current epoch.
fn current_token(record: &NamespaceRecord, tokens: &[Token]) -> Result<Option<Token>, Error> {
    if !tokens.is_sorted_by(|one, next| one.epoch < next.epoch) {
        return Err(Error::InvalidRequest {
            why: "the session's tokens must be sorted by epoch, with one token for each".into(),
        });
    }
    // The engine joins tokens with its own frontiers, which is slow for unsorted ones.
    if !tokens.iter().all(|token| token.seen.is_sorted_by(|(one, _), (next, _)| one < next)) {
        return Err(Error::InvalidRequest { why: "a session token must list each node once, sorted by id".into() });
    }
    let mut current = tokens.iter().find(|token| token.epoch >= record.epoch).cloned();
    if let Some(token) = current.as_mut().filter(|token| token.epoch == record.epoch) {
        // A session must not wait for writes that were given up.
        token.seen.retain(|(node, _)| !record.has_departed(*node));
    }
    Ok(current)
}

/// Checks that the current data contains the writes that a session has seen in an earlier epoch.
fn check_covered(record: &NamespaceRecord, token: &Token) -> Result<(), Error> {
    // If no member has late writes of that epoch any more, missing writes were given up. A session
    // must not wait for those.
    if token.epoch >= record.epoch
        || token.seen.is_empty()
        || record.owed.iter().all(|(_, epoch)| *epoch != token.epoch)
    {
        return Ok(());
    }
    let not_covered = |why: String| Err(Error::TokenNotCovered { why });
    let Some(end) = record.end_of(token.epoch) else {
        return not_covered(format!("epoch {} ended too long ago to compare with it", token.epoch));
    };
    match token.seen.iter().find(|(node, hlc)| end.get(*node) < *hlc) {
        None => Ok(()),
        Some((node, hlc)) => {
            let have = end.get(*node);
            not_covered(format!(
                "epoch {} ended with the writes of node {node} up to {have}, but the session has seen them up \
                 to {hlc}; the node was unreachable and must deliver the rest first",
                token.epoch
            ))
        }
    }
}

pub(super) fn changing(name: &NamespaceName, why: &str) -> Error {
    Error::Changing { namespace: name.clone(), why: why.into() }
}
