//! The parts that answers have in common.

use axum::{
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use duet_client::{ActionResult, Attributes, Element, Entry, Item, Kind, Namespace, Stamp};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{problem::Problem, values::Text};

pub(crate) type Answer = Result<Response, Problem>;

/// A key or an element, with the parts that an answer knows.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = Entry)]
pub(crate) struct Row {
    pub(crate) key: Text,
    /// `counter`, `set`, `map`, or in a list `folder`. A plain key has no type.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) field: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Text>,
    /// In a watch, the value before the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Text>,
    /// The `ETag`, without its quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    /// The revision of the change, in decimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<String>,
    /// The time of the change, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) written_ms: Option<u64>,
    /// The end of the value, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_ms: Option<u64>,
    /// In a watch, true if a plain key was deleted because its TTL or its lease has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expired: Option<bool>,
}

impl Row {
    pub(crate) fn plain(namespace: &Namespace, key: Bytes, value: Option<Bytes>, stamp: Stamp) -> Row {
        let version = Some(stamp.to_string());
        let written_ms = Some(namespace.written_ms(stamp));
        Row { key: Text(key), value: value.map(Text), version, written_ms, ..Row::default() }
    }

    pub(crate) fn element(
        namespace: &Namespace,
        Element { key, kind, name }: Element,
        value: Option<Bytes>,
        stamp: Stamp,
    ) -> Row {
        let row = Row { kind: Some(kind.name()), ..Row::plain(namespace, key, value, stamp) };
        match kind {
            Kind::Set => Row { member: Some(Text(name)), value: None, ..row },
            Kind::Map => Row { field: Some(Text(name)), ..row },
            _ => row,
        }
    }

    pub(crate) fn item(namespace: &Namespace, item: Item) -> Row {
        Row { expires_ms: item.deadline_ms, ..Row::element(namespace, item.element, Some(item.value), item.stamp) }
    }
}

/// Returns the first entry that an action has read.
pub(crate) fn first(result: Option<&ActionResult>) -> Option<(Entry, Attributes)> {
    let ActionResult::Read { entries, attributes, .. } = result? else { return None };
    Some((entries.first()?.clone(), attributes.first().map(|(_, known)| *known).unwrap_or_default()))
}

pub(crate) const EXPIRES: HeaderName = HeaderName::from_static("duet-expires-ms");

pub(crate) fn expires_ms(attributes: Attributes) -> Option<u64> {
    attributes.expiry?.deadline()
}

pub(crate) fn document(document: impl Serialize) -> Answer {
    let mut text =
        serde_json::to_vec(&document).map_err(|error| duet_client::Error::Malformed { why: error.to_string() })?;
    text.push(b'\n');
    if text.len() >= duet_proto::limits::COUNTED_ANSWER {
        // The budget of memory counts only the length.
        text.shrink_to_fit();
    }
    Ok(([(header::CONTENT_TYPE, "application/json")], text).into_response())
}

pub(crate) fn etag(stamp: Stamp) -> String {
    format!("\"{stamp}\"")
}

/// Returns an answer with the version and the attributes of a value in its headers.
pub(crate) fn versioned(namespace: &Namespace, stamp: Stamp, known: Attributes, answer: impl IntoResponse) -> Answer {
    let lease = known.expiry.and_then(|expiry| expiry.lease());
    let headers: [(_, Option<HeaderValue>); _] = [
        (header::ETAG, etag(stamp).try_into().ok()),
        (const { HeaderName::from_static("duet-written-ms") }, Some(namespace.written_ms(stamp).into())),
        (EXPIRES, expires_ms(known).map(Into::into)),
        (const { HeaderName::from_static("duet-revision") }, known.revisions.map(|it| it.changed.into())),
        (const { HeaderName::from_static("duet-writes") }, known.revisions.map(|it| it.writes.into())),
        (const { HeaderName::from_static("duet-lease") }, lease.and_then(|id| id.to_string().try_into().ok())),
    ];
    let mut response = answer.into_response();
    // With the session and the headers for browsers, the map then needs to grow only once.
    response.headers_mut().reserve(10);
    response.headers_mut().extend(headers.into_iter().filter_map(|(name, value)| Some((name, value?))));
    Ok(response)
}

/// Returns the answer to a write.
pub(crate) fn written(namespace: &Namespace, stamp: Stamp) -> Answer {
    versioned(namespace, stamp, Attributes::default(), StatusCode::NO_CONTENT)
}

pub(crate) fn done() -> Answer {
    Ok(StatusCode::NO_CONTENT.into_response())
}
