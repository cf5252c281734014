//! The bodies of requests, within limits of size, time and memory.

use std::time::Duration;

use axum::{
    body::{Body, HttpBody},
    http::StatusCode,
};
use bytes::Bytes;
use duet_client::{Error, Resource};
use futures::TryStreamExt;
use serde::de::DeserializeOwned;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::problem::Problem;

/// The time in which a body must arrive.
const ARRIVAL: Duration = Duration::from_secs(30);
/// Bodies up to this size need no room, so large ones cannot keep them out.
const SMALL_BYTES: usize = 16 << 10;
/// The bytes of all larger bodies in the process.
static ROOM: Semaphore = Semaphore::const_new(64 << 20);

/// A body that has arrived. It takes room until it is dropped.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) bytes: Bytes,
    _room: Option<SemaphorePermit<'static>>,
}

pub(crate) async fn read(body: Body, limit: usize) -> Result<Content, Problem> {
    if body.is_end_stream() {
        return Ok(Content::default());
    }
    let late = |_| Error::TimedOut { after_ms: ARRIVAL.as_millis() as u64, why: "the body is not complete".into() };
    timeout(ARRIVAL, collect(body, limit as u64)).await.map_err(late)?
}

async fn collect(body: Body, limit: u64) -> Result<Content, Problem> {
    let check =
        |size| if size > limit { Err(Error::TooLarge { what: Resource::Frame, size, limit }) } else { Ok(()) };
    let take = |bytes| {
        ROOM.try_acquire_many(bytes as u32)
            .map_err(|_| Error::Overloaded { why: "it is receiving too many large requests".into() })
    };
    check(body.size_hint().lower())?;
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut room = take(0)?;
    while let Some(chunk) = chunks.try_next().await.map_err(Problem::invalid)? {
        let size = bytes.len() + chunk.len();
        check(size as u64)?;
        if size > SMALL_BYTES {
            room.merge(take(chunk.len())?);
        }
        bytes.extend_from_slice(&chunk);
    }
    bytes.shrink_to_fit();
    Ok(Content { bytes: bytes.into(), _room: Some(room) })
}

impl Content {
    /// Reads JSON. An empty body is an object without fields.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let text = self.text()?;
        if text.starts_with('[') {
            return Err(Problem::invalid("the body must be a JSON object, not a list"));
        }
        serde_json::from_str(if text.is_empty() { "{}" } else { text })
            .map_err(|error| Problem::invalid(format!("the body is not the expected JSON: {error}")))
    }

    /// Reads a whole number, unless the body is empty.
    pub(crate) fn number(&self) -> Result<Option<i64>, Problem> {
        let text = Some(self.text()?).filter(|text| !text.is_empty());
        text.map(str::parse)
            .transpose()
            .map_err(|_| Problem::invalid("the body must be a whole number that fits 64 bits"))
    }

    fn text(&self) -> Result<&str, Problem> {
        let wrong = |_| {
            Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid_request", "the body must be encoded in UTF-8")
        };
        Ok(str::from_utf8(&self.bytes).map_err(wrong)?.trim_start_matches('\u{feff}').trim())
    }
}
