//! The parts that answers have in common.

use std::{
    fmt::{self, Display},
    io::{Cursor, Write},
};

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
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

pub(crate) fn etag(stamp: Stamp) -> impl Display {
    fmt::from_fn(move |f| write!(f, "\"{stamp}\""))
}

/// Adds a header of up to 64 bytes. Its text grows on the stack, where a string would move several times.
pub(crate) fn add_header(headers: &mut HeaderMap, name: HeaderName, value: impl Display) {
    let mut text = Cursor::new([0; 64]);
    if write!(text, "{value}").is_ok()
        && let Ok(value) = HeaderValue::from_bytes(&text.get_ref()[..text.position() as usize])
    {
        headers.insert(name, value);
    }
}

/// Returns an answer with the version and the attributes of a value in its headers.
pub(crate) fn versioned(namespace: &Namespace, stamp: Stamp, known: Attributes, answer: impl IntoResponse) -> Answer {
    let mut response = answer.into_response();
    let headers = response.headers_mut();
    // With the session and the headers for browsers, the map then needs to grow only once.
    headers.reserve(12);
    add_header(headers, header::ETAG, etag(stamp));
    add_header(headers, const { HeaderName::from_static("duet-written-ms") }, namespace.written_ms(stamp));
    if let Some(expires_ms) = expires_ms(known) {
        add_header(headers, EXPIRES, expires_ms);
    }
    if let Some(revisions) = known.revisions {
        add_header(headers, const { HeaderName::from_static("duet-revision") }, revisions.changed);
        add_header(headers, const { HeaderName::from_static("duet-writes") }, revisions.writes);
    }
    if let Some(lease) = known.expiry.and_then(|expiry| expiry.lease()) {
        add_header(headers, const { HeaderName::from_static("duet-lease") }, lease);
    }
    Ok(response)
}

/// Returns the answer to a write.
pub(crate) fn written(namespace: &Namespace, stamp: Stamp) -> Answer {
    versioned(namespace, stamp, Attributes::default(), StatusCode::NO_CONTENT)
}

pub(crate) fn done() -> Answer {
    Ok(StatusCode::NO_CONTENT.into_response())
}
