//! The conflicts of a namespace. The list is bounded, so it has no pages.

use std::time::Duration;

use axum::{
    http::{StatusCode, header::ETAG},
    response::IntoResponse,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use duet_client::{ConflictCause, ConflictId, ConflictWrite, Element, KeyRange};
use duet_proto::{ConflictScan, Op, Outcome, Query, Response};
use duet_routing::Routed;
use futures::future::join_all;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::{sync::Mutex, time::timeout};
use utoipa::ToSchema;

use super::keys::expectation;
use crate::{
    answer::{Answer, Row, document, done, written},
    call::Call,
    problem::Problem,
    values::Text,
};

/// The time for the members to count their conflicts. If one is slower, the whole list is read.
const COUNTING: Duration = Duration::from_millis(250);

/// The ids in the last list that a connection has read.
#[derive(Default)]
pub(crate) struct LastConflicts(Mutex<Vec<ConflictId>>);

#[derive(Serialize, ToSchema)]
pub(crate) struct Conflicts {
    conflicts: Vec<Conflict>,
    /// Whether the list is full, so that older conflicts may have been dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    full: Option<bool>,
}

/// Two writes of one key, of which neither had seen the other.
#[derive(Serialize, ToSchema)]
struct Conflict {
    id: String,
    key: Text,
    /// `concurrent`, `late`, `two_types` or `restore`.
    #[schema(value_type = String)]
    cause: ConflictCause,
    /// When a member found it, in milliseconds since 1970.
    found_ms: u64,
    loser: Side,
    winner: Side,
}

/// One of the two writes. A delete has no value.
#[derive(Serialize, ToSchema)]
struct Side {
    #[serde(flatten)]
    entry: Row,
    /// The node that has accepted it.
    node: u32,
    /// Whether only the beginning of the value was kept.
    truncated: bool,
}

impl Side {
    fn new(namespace: &duet_client::Namespace, key: &Bytes, write: ConflictWrite) -> Side {
        let key = key.clone();
        let node = write.node().0;
        let entry = match write.element {
            Some((kind, name)) => Row::element(namespace, Element { key, kind, name }, write.value, write.stamp),
            None => Row::plain(namespace, key, write.value, write.stamp),
        };
        Side { entry: Row { expires_ms: write.deadline_ms, ..entry }, node, truncated: write.truncated }
    }
}

pub(crate) async fn list(call: &Call) -> Answer {
    let namespace = call.namespace()?;
    let describe = |duet_client::Conflict { id, key, cause, found_ms, loser, winner, .. }| Conflict {
        id: id.to_string(),
        cause,
        found_ms,
        loser: Side::new(namespace, &key, loser),
        winner: Side::new(namespace, &key, winner),
        key: Text(key),
    };
    // A client follows the list by asking again, which must not transfer its values each time.
    let known = call.last_conflicts.0.lock().await.clone();
    let tag = etag(&known);
    if !known.is_empty() && call.has_cached(&tag)? && is_unchanged(call, known).await? {
        return Ok(([(ETAG, tag)], StatusCode::NOT_MODIFIED).into_response());
    }
    let mut conflicts = namespace.conflicts(call.range()?);
    let mut listed = Vec::new();
    while let Some(conflict) = conflicts.next().await {
        listed.push(conflict?);
    }
    let full = conflicts.is_full().then_some(true);
    let ids = Vec::from_iter(listed.iter().map(|conflict| conflict.id));
    let tag = etag(&ids);
    *call.last_conflicts.0.lock().await = ids;
    let answer = match call.has_cached(&tag)? {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => document(Conflicts { conflicts: listed.into_iter().map(describe).collect(), full })?,
    };
    Ok(([(ETAG, tag)], answer).into_response())
}

pub(crate) async fn put_back(call: &Call) -> Answer {
    written(call.namespace()?, call.namespace()?.put_back(&find(call).await?, expectation(call)?).await?)
}

pub(crate) async fn dismiss(call: &Call) -> Answer {
    call.namespace()?.dismiss(&find(call).await?).await?;
    done()
}

fn etag(ids: &[ConflictId]) -> String {
    let hasher = ids.iter().fold(Sha256::new(), |hasher, id| hasher.chain_update(id.to_string()));
    format!("\"{}\"", URL_SAFE_NO_PAD.encode(hasher.finalize()))
}

/// Returns whether the list still has exactly these conflicts, without reading their values: it has as many, and no other.
/// Members count only whole namespaces, so for a part of the keys the answer is always `false`.
async fn is_unchanged(call: &Call, known: Vec<ConflictId>) -> Result<bool, Problem> {
    let client = &call.user.client;
    let namespace = call.namespace()?;
    let range = call.range()?;
    if range != KeyRange::all() {
        return Ok(false);
    }
    let topology = match client.last_topology() {
        Some(topology) => topology,
        None => client.topology().await?,
    };
    let Some(info) = topology.namespaces.iter().find(|info| info.name == *namespace.name()) else { return Ok(false) };
    let asked = join_all(
        info.members.iter().map(|node| timeout(COUNTING, client.routing().ask(*node, Query::ConflictCounts.into()))),
    );
    let counts = asked.await;
    let expected = (info.name.clone(), known.len() as u64);
    if !counts.iter().all(|answer| matches!(answer, Ok(Ok(Response::ConflictCounts(all))) if all.contains(&expected)))
    {
        return Ok(false);
    }
    let others =
        namespace.session(false).routing().run(Op::Conflicts(Box::new(ConflictScan { range, known }))).await?;
    Ok(matches!(others.outcome, Outcome::Conflicts { conflicts, .. } if conflicts.is_empty()))
}

async fn find(call: &Call) -> Result<duet_client::Conflict, Problem> {
    let id: ConflictId = call.required("conflict")?;
    let listed = call.namespace()?.conflicts(KeyRange::key(call.key()?)).all().await?;
    listed.into_iter().find(|conflict| conflict.id == id).ok_or_else(|| Problem::not_found("conflict"))
}
