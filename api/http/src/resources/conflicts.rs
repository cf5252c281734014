//! The conflicts of a namespace. The list is bounded, so it has no pages.

use axum::{
    http::{
        StatusCode,
        header::{ETAG, IF_NONE_MATCH},
    },
    response::IntoResponse,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use duet_client::{ConflictCause, ConflictId, ConflictWrite, Element, KeyRange};
use serde::Serialize;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use super::keys::expectation;
use crate::{
    answer::{Answer, Row, document, done, written},
    call::Call,
    problem::Problem,
    values::Text,
};

#[derive(Serialize, ToSchema)]
pub(crate) struct Conflicts {
    conflicts: Vec<Conflict>,
}

/// Two writes of one key, of which neither had seen the other.
#[derive(Serialize, ToSchema)]
struct Conflict {
    id: String,
    key: Text,
    /// `concurrent`, `late` or `two_types`.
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
    fn new(key: &Bytes, write: ConflictWrite) -> Side {
        let (key, node) = (key.clone(), write.node().0);
        let entry = match write.element {
            Some((kind, name)) => Row::element(Element { key, kind, name }, write.value, write.stamp),
            None => Row::plain(key, write.value, write.stamp),
        };
        Side { entry: Row { expires_ms: write.deadline_ms, ..entry }, node, truncated: write.truncated }
    }
}

pub(crate) async fn list(call: &Call) -> Answer {
    let describe = |duet_client::Conflict { id, key, cause, found_ms, loser, winner, .. }| Conflict {
        id: id.to_string(),
        cause,
        found_ms,
        loser: Side::new(&key, loser),
        winner: Side::new(&key, winner),
        key: Text(key),
    };
    let listed = call.namespace()?.conflicts(call.range()?).all().await?;
    // A client follows the list by asking again, which must not transfer its values each time.
    let ids = listed.iter().fold(Sha256::new(), |hasher, conflict| hasher.chain_update(conflict.id.to_string()));
    let tag = format!("\"{}\"", URL_SAFE_NO_PAD.encode(ids.finalize()));
    let answer = match call.header(&IF_NONE_MATCH)?.is_some_and(|tags| tags.contains(&tag)) {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => document(Conflicts { conflicts: listed.into_iter().map(describe).collect() })?,
    };
    Ok(([(ETAG, tag)], answer).into_response())
}

pub(crate) async fn put_back(call: &Call) -> Answer {
    written(call.namespace()?.put_back(&find(call).await?, expectation(call)?).await?)
}

pub(crate) async fn dismiss(call: &Call) -> Answer {
    call.namespace()?.dismiss(&find(call).await?).await?;
    done()
}

async fn find(call: &Call) -> Result<duet_client::Conflict, Problem> {
    let id: ConflictId = call.required("conflict")?;
    let listed = call.namespace()?.conflicts(KeyRange::key(call.key()?)).all().await?;
    listed.into_iter().find(|conflict| conflict.id == id).ok_or_else(|| Problem::not_found("conflict"))
}
