//! The last step of a request: the engine runs it within the quotas, or the router answers it from the store.

use std::sync::Arc;

use duet_proto::{
    Action, Answer, Consistency, DataRequest, Epoch, EpochId, Error, ItemScan, KeyRange, Mode, Op, Outcome,
    ScanLimit, Stage, Token, Watch, deferred::ReplayedWrite, limits, planted_bug,
};
use duet_store::stages;
use tokio::time::Instant;

use super::{
    Serving, conflicts, freshness, locate::Located, past, reservations, sessions, storage, store_wait::StoreWait,
    wait::Awaited, watch,
};
use crate::{
    catalog::{NamespaceRecord, View},
    cluster::{
        Cluster,
        engines::{self, changing},
        monitor,
    },
};

/// An operation that the router answers itself, because it may take long, or concerns no record of an engine.
pub(super) enum Query<'a> {
    Watch(&'a Watch),
    Past { range: &'a KeyRange, limit: ScanLimit, revision: u64, count: bool },
    RevisionAt { time_ms: u64 },
    PastPage { revision: u64 },
    Conflicts,
}

impl Query<'_> {
    pub(super) fn of(op: &Op) -> Option<Query<'_>> {
        match *op {
            Op::Past { ref range, limit, revision, count } => Some(Query::Past { range, limit, revision, count }),
            Op::RevisionAt { time_ms } => Some(Query::RevisionAt { time_ms }),
            Op::Conflicts(_) | Op::Dismiss { .. } => Some(Query::Conflicts),
            _ if let Some(watch) = op.watch() => Some(Query::Watch(watch)),
            _ => past::revision_of(op).map(|revision| Query::PastPage { revision }),
        }
    }
}

/// Runs a request that has passed the earlier steps.
pub(super) async fn request(
    serving: &Serving,
    Located { view, record }: &Located,
    request: &DataRequest,
    Awaited { token, age_of_reads }: Awaited,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    // The boxes in this function keep the future of a plain put small.
    if let Some(query) = Query::of(&request.op) {
        return Box::pin(answer(serving, record, request, query, token, deadline)).await;
    }

    // Most gets need no turn of the engine's driver.
    let has_freshness = freshness::applies(record.mode, request);
    let id = EpochId { namespace: record.id, epoch: record.epoch };
    if record.mode == Mode::Eventual
        && !has_freshness
        && let Some(answer) = cluster.eventual.try_get(id, &request.op, token.as_ref())
    {
        return Ok(answer);
    }

    // A write keeps its part of the quota until its answer.
    let mut reservation = None;
    if request.op.is_write() {
        let settings = view.settings_of(record.id);
        if let Some(limit) = settings.max_disk {
            let _stage = stages::enter(Stage::Gate);
            Box::pin(storage::check_disk_quota(serving, record, limit, request, deadline)).await?;
        }
        let quota = settings.quota();
        if quota.bytes.is_some() || quota.keys.is_some() {
            let _stage = stages::enter(Stage::Gate);
            reservation = Some(Box::pin(reservations::reserve(serving, record, quota, request, deadline)).await?);
        }
    }

    let mut copy = copy_for_engine(request, token);
    copy.options.awaits_second_copy = awaits_second_copy(cluster, view, record, request);
    if let Some(fitted) = reservation.as_mut().and_then(|reservation| reservation.fitted.take()) {
        copy.op = Op::Replay(fitted);
    }
    stretch_ttls(cluster, &mut copy.op);
    let mut answer = if has_freshness {
        Box::pin(freshness::read(serving, record, copy, deadline)).await?
    } else {
        engines::call(cluster, record, copy, deadline).await?
    };

    if matches!(&answer.outcome, Outcome::Listed(page) if page.rest.is_some()) && record.mode == Mode::Strong {
        Box::pin(complete_count(serving, record, request, &mut answer, deadline)).await?;
    }

    // The next epoch uses the same records, so a read may have seen its writes. Only strong replicas
    // need this check, because eventual ones are frozen before the next epoch begins.
    if !request.op.is_write() && has_next_epoch(cluster, view, record) {
        return Err(changing(&request.namespace, "this node has already ended the epoch"));
    }
    if let Some(age) = age_of_reads {
        sessions::add_reads(&mut answer, age);
    }
    answer.meta.used_types = sessions::uses_types(&request.op, &answer);
    Ok(answer)
}

async fn answer(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    query: Query<'_>,
    token: Option<Token>,
    deadline: Instant,
) -> Result<Answer, Error> {
    match query {
        Query::Watch(watch) => {
            let mut answer = watch::answer(&serving.cluster, record, request, watch, token, deadline).await?;
            if request.consistency == Consistency::Local && !watch::has_contact(&serving.cluster, record) {
                answer.meta.age = freshness::age_of_copy(serving, record, request, deadline).await?;
            }
            Ok(answer)
        }
        Query::Past { range, limit, revision, count } => {
            past::entries(serving, record, range, limit, revision, count, deadline).await
        }
        Query::RevisionAt { time_ms } => past::revision_at(serving, record, request, time_ms, deadline).await,
        Query::PastPage { revision } => past::page(serving, record, &request.op, revision, deadline).await,
        Query::Conflicts => conflicts::answer(serving, record, &request.op).await,
    }
}

/// Replaces the first page of a count by the whole count.
///
/// Each further page would show another moment, so the sum could be a number that the range has never had.
async fn complete_count(
    serving: &Serving,
    record: &NamespaceRecord,
    request: &DataRequest,
    answer: &mut Answer,
    deadline: Instant,
) -> Result<(), Error> {
    let cluster = &*serving.cluster;
    planted_bug!(cluster, CountsInPages, return Ok(()));
    let op = copy_for_engine(request, None).op;
    // A client that asks for small pages wants only the beginning of the range.
    let is_limited = matches!(&op, Op::List(scan) if scan.limit.entries < limits::SCAN_ENTRIES);
    if !op.is_count() || is_limited || request.options.with_deferred {
        return Ok(());
    }

    // The first page may have seen changes that the driver has only in memory.
    let node = cluster.config.me;
    let stored = || cluster.strong.state(record.id, record.epoch).map_err(|error| error.at(node));
    let mut wait = StoreWait::new(cluster, record);
    while stored()?.is_some_and(|state| state.applied.index < answer.meta.position) {
        if Instant::now() >= deadline {
            return Err(Error::Unavailable { node, why: "its store lacks the latest changes".into() });
        }
        wait.next().await;
    }

    let id = EpochId { namespace: record.id, epoch: record.epoch };
    if let Some((_, whole)) =
        storage::long_read(serving, record.id, move |strong| strong.present_count(id, op)).await?
    {
        answer.outcome = whole;
    }
    Ok(())
}

/// Returns the request that the engine gets. It is a copy, because a switch may require another attempt.
fn copy_for_engine(request: &DataRequest, token: Option<Token>) -> Box<DataRequest> {
    Box::new(DataRequest {
        namespace: request.namespace.clone(),
        op: match &request.op {
            Op::Replay(replay) if replay.writes.is_empty() => Op::Get { key: replay.mark_key() },
            Op::Items(scan) if request.options.counts_items => {
                Op::Items(Box::new(ItemScan { count_only: true, ..ItemScan::clone(scan) }))
            }
            op => op.clone(),
        },
        tokens: Vec::from_iter(token),
        options: request.options.clone(),
        ..*request
    })
}

/// Lengthens the TTLs of a write while the time of the cluster runs fast. A day would otherwise end after 23 hours.
fn stretch_ttls(cluster: &Cluster, op: &mut Op) {
    planted_bug!(cluster, TtlsNotStretched, return);
    let stretch = |action: &mut Action| {
        if let Some(ms) = action.ttl_ms_mut().filter(|ms| **ms <= limits::LIFETIME_MS) {
            *ms = limits::LIFETIME_MS.min(*ms + cluster.clock.gain_ms(*ms));
        }
    };
    match op {
        Op::Batch { actions } => actions.iter_mut().for_each(stretch),
        Op::Replay(replay) => replay.writes.iter_mut().flat_map(ReplayedWrite::changes_mut).for_each(stretch),
        _ => {}
    }
}

/// Returns whether a write has `auto` copies, and another member may answer. A node that knows that it is cut off does not wait.
fn awaits_second_copy(cluster: &Cluster, view: &View, record: &NamespaceRecord, request: &DataRequest) -> bool {
    planted_bug!(cluster, NoSecondCopy, return false);
    record.mode == Mode::Eventual
        && request.op.is_write()
        && request.options.copies == 0
        && !view.settings_of(record.id).one_copy
        && record.members.iter().any(|node| *node != cluster.config.me && !monitor::is_gone(cluster, *node))
}

/// Returns whether the eventual epoch after a strong one has begun here. The view has then
/// changed since the request was routed.
fn has_next_epoch(cluster: &Cluster, view: &Arc<View>, record: &NamespaceRecord) -> bool {
    planted_bug!(cluster, ReadsOfNextEpoch, return false);
    let next = EpochId { namespace: record.id, epoch: Epoch(record.epoch.0 + 1) };
    record.mode == Mode::Strong && !cluster.catalog.view.is_current(view) && cluster.eventual.replica(next).is_some()
}
