//! The calls through the HTTP API. The caller sends the [`request`], and passes the response to [`reply`].

use std::time::Duration;

use axum::{
    body::{Body, to_bytes},
    http::{Request, Response, header::ETAG, request::Builder},
};
use bytes::Bytes;
use duet_client::Class;
use duet_proto::{LeaseId, NamespaceName};
use serde_json::{Value as Json, json};

use super::{Call, Failure, LOCK, LOCK_WAIT, Reply, Values, Version};

/// The parts of a request that do not depend on its call.
#[derive(Clone, Debug)]
pub struct Head<'a> {
    /// The namespace.
    pub namespace: &'a NamespaceName,
    /// The time in which the node must answer.
    pub timeout: Duration,
    /// The header `Duet-Session`, unless it is empty.
    pub session: &'a str,
    /// The header `Idempotency-Key`.
    pub idempotency_key: Option<u64>,
    /// The header `Duet-Before-Ms`.
    pub before_ms: Option<u64>,
}

impl Head<'_> {
    /// Begins a request for a path below the namespace.
    #[must_use]
    pub fn to(&self, method: &str, path: &str) -> Builder {
        let separator = if path.contains('?') { '&' } else { '?' };
        let uri = format!("/v1/ns/{}/{path}{separator}timeout={:?}", self.namespace, self.timeout);
        let mut request = Request::builder().method(method).uri(uri);
        if !self.session.is_empty() {
            request = request.header("duet-session", self.session);
        }
        if let Some(key) = self.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        if let Some(before_ms) = self.before_ms {
            request = request.header("duet-before-ms", before_ms);
        }
        request
    }
}

/// Returns the request for a call, and its body.
///
/// # Errors
/// If the call has the version of another way.
pub fn request(head: &Head<'_>, values: Values, call: &Call) -> Result<(Builder, Body), Failure> {
    let without_body = |method, path: String| (head.to(method, &path), Body::empty());
    Ok(match call {
        Call::Get(key) => without_body("GET", format!("keys/{key}")),
        Call::Put(key, value) => (head.to("PUT", &format!("keys/{key}")), values.bytes(*value).into()),
        Call::Swap { key, expected, value } => {
            let condition = match expected {
                Some(expected) => json!({"value": {"key": key, "is": expected.to_string()}}),
                None => json!({"absent": {"key": key}}),
            };
            let put = json!({"put": {"key": key, "value": value.to_string()}});
            let batch = json!({"if": [condition], "then": [put], "else": [{"get": {"key": key}}]});
            (head.to("POST", "batch"), batch.to_string().into())
        }
        Call::Replace(key, Version::Etag(etag), value) => {
            (head.to("PUT", &format!("keys/{key}")).header("if-match", etag), values.bytes(*value).into())
        }
        Call::Replace(..) => return Err(Failure::foreign_version()),
        Call::Grant(ttl) => without_body("POST", format!("leases?ttl={ttl:?}")),
        Call::Renew(lease) => without_body("PUT", format!("leases/{lease}")),
        Call::Revoke(lease) => without_body("DELETE", format!("leases/{lease}")),
        Call::Lock(lease) => without_body("POST", format!("locks/{LOCK}?lease={lease}&wait={LOCK_WAIT:?}")),
    })
}

/// Reads the response to a call.
///
/// # Errors
/// Those of [`read`].
pub async fn reply(head: &Head<'_>, values: Values, call: &Call, response: Response<Body>) -> Result<Reply, Failure> {
    let (response, session) = read(head, response).await?;
    let is_success = response.status().is_success();
    let answer = || serde_json::from_slice::<Json>(response.body()).unwrap_or_default();

    let mut reply = Reply { session, ..Reply::default() };
    match call {
        Call::Get(_) if is_success => {
            let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
            let etag = etag.ok_or_else(|| Failure::unexpected("a value has no ETag"))?;
            reply.version = Some(Version::Etag(etag.into()));
            reply.value = Some(values.number(response.body()));
        }
        Call::Swap { .. } => {
            let answer = answer();
            reply.held = answer["held"] == true;
            reply.value = answer["results"][0]["value"].as_str().map(|value| values.number(value.as_bytes()));
        }
        Call::Replace(..) => reply.held = is_success,
        Call::Grant(_) => {
            let id = u64::from_str_radix(answer()["id"].as_str().unwrap_or(""), 16);
            reply.lease = LeaseId(id.map_err(Failure::unexpected)?);
        }
        Call::Lock(_) => reply.held = answer()["token"].is_string(),
        Call::Get(_) | Call::Put(..) | Call::Renew(_) | Call::Revoke(_) => {}
    }
    Ok(reply)
}

/// Returns a response with its whole body, and the session after it.
///
/// # Errors
/// The problem in the response. An absent key, a failed comparison and a taken lock are none.
pub async fn read(head: &Head<'_>, response: Response<Body>) -> Result<(Response<Bytes>, String), Failure> {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Failure::new(Class::Unknown, "broken_connection", error))?;

    if !parts.status.is_success() {
        let problem: Json = serde_json::from_slice(&body).unwrap_or_default();
        let code = problem["code"].as_str().ok_or_else(|| Failure::unexpected(body.escape_ascii()))?;
        // Proxies and plain clients go by the status, so that must be right, too.
        let class = match parts.status.as_u16() {
            429 | 503 => Class::Retry,
            504 => Class::Unknown,
            400..500 => Class::Caller,
            _ => Class::Fatal,
        };
        if !["not_found", "compare_failed", "locked"].contains(&code) {
            return Err(Failure::new(class, code, &problem));
        }
    }
    let session = parts.headers.get("duet-session").and_then(|token| token.to_str().ok());
    let session = session.unwrap_or(head.session).to_owned();
    Ok((Response::from_parts(parts, body), session))
}
