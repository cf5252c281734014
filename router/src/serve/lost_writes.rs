//! Sessions that have seen writes which were given up with their member.
//!
//! ```text
//!   node 3 is cut off, and stores x ─► a session reads x there ─► node 3 is replaced ─► the session reads on node 1
//! ```
//!
//! The session must not wait for x, which will never arrive. Nor may it read the earlier value as if nothing had happened.
//! So its next read gets [`Error::SessionRewound`], and the client removes x from the token.

use std::time::Duration;

use duet_engine_eventual::Frontier;
use duet_proto::{Consistency, DataRequest, EpochId, Error, Meta, Mode, Op, Token, WatchStart, planted_bug};
use tokio::time::Instant;

use super::sessions;
use crate::{
    catalog::NamespaceRecord,
    cluster::{
        Cluster,
        engines::{self, changing},
    },
};

/// Another member may have received the last writes of a former member, and needs a moment to pass them on.
const LAST_WRITES_WAIT: Duration = Duration::from_millis(250);

/// Refuses a read whose session has seen lost writes. Returns the writes of former members that [`await_last_writes`] must
/// still decide.
pub(super) fn check(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
) -> Result<Option<Token>, Error> {
    planted_bug!(cluster, SilentRewind, return Ok(None));
    if !request.options.can_rewind || !shows_data(request) {
        return Ok(None);
    }
    if let Some(kept) = lost_in_ended_epoch(record, &request.tokens) {
        return Err(Error::SessionRewound { kept: kept.into() });
    }

    let current = request.tokens.last().filter(|token| token.epoch == record.epoch && record.mode == Mode::Eventual);
    let seen = current.iter().flat_map(|token| &token.seen).filter(|(origin, _)| record.has_departed(*origin));
    let departed = Token { epoch: record.epoch, seen: seen.copied().collect() };
    let is_lacking = !departed.seen.is_empty()
        && local_frontier(cluster, record).is_none_or(|frontier| kept_part(&departed, &frontier).is_some());
    Ok(is_lacking.then_some(departed))
}

/// Waits briefly for writes of former members, and then takes them for lost.
pub(super) async fn await_last_writes(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
    departed: Token,
    deadline: Instant,
) -> Result<(), Error> {
    let now = Instant::now();
    let until = now + LAST_WRITES_WAIT.min((deadline - now) / 2);
    match engines::await_seen(cluster, record, &request.namespace, Some(departed.clone()), Consistency::Local, until)
        .await
    {
        Err(Error::TokenNotCovered { .. }) => {
            // A switch or a move may have ended the replica during the wait.
            let frontier = local_frontier(cluster, record)
                .ok_or_else(|| changing(&request.namespace, "this node has ended its replica"))?;
            kept_part(&departed, &frontier).map_or(Ok(()), |kept| Err(Error::SessionRewound { kept: kept.into() }))
        }
        other => other,
    }
}

/// Marks an answer after which the client would otherwise drop a token with lost writes, before any read has told of them.
pub(super) fn mark(cluster: &Cluster, request: &DataRequest, meta: &mut Meta) {
    if request.options.can_rewind
        && request.tokens.first().is_some_and(|token| token.epoch < meta.epoch)
        && let Some(entry) = cluster.view().namespace(&request.namespace)
    {
        meta.keeps_tokens = lost_in_ended_epoch(&entry.record, &request.tokens).is_some();
    }
}

/// Returns whether the caller learns of stored values.
fn shows_data(request: &DataRequest) -> bool {
    match &request.op {
        // Only the first request of a watch may not be held. Later ones run in the background, and restart by a rule of their own.
        Op::Watch(watch) | Op::WatchAll(watch) => watch.start == WatchStart::Snapshot && watch.hold_ms == 0,
        Op::Leases { .. } => false,
        // The packages send this to join their tokens, and could not continue after the error.
        Op::Batch { actions } if actions.is_empty() => false,
        op => {
            !op.is_write() || op.is_conditional() || op.changes_only_ttl() || sessions::reads_beside_writes(request)
        }
    }
}

/// Returns the [`kept_part`] of a token whose epoch has ended, and will get no more late writes.
fn lost_in_ended_epoch(record: &NamespaceRecord, tokens: &[Token]) -> Option<Token> {
    let is_final =
        |token: &&Token| token.epoch < record.epoch && record.owed.iter().all(|(_, epoch)| *epoch != token.epoch);
    tokens.iter().filter(is_final).find_map(|token| kept_part(token, record.end_of(token.epoch)?))
}

/// Returns the times of a frontier for the origins of which a token has seen more, if there are any.
fn kept_part(token: &Token, frontier: &Frontier) -> Option<Token> {
    let ahead = token.seen.iter().filter(|(origin, time)| frontier.get(*origin) < *time);
    let seen = Vec::from_iter(ahead.map(|(origin, _)| (*origin, frontier.get(*origin))));
    (!seen.is_empty()).then_some(Token { epoch: token.epoch, seen })
}

fn local_frontier(cluster: &Cluster, record: &NamespaceRecord) -> Option<Frontier> {
    cluster.eventual.frontier(EpochId { namespace: record.id, epoch: record.epoch })
}
