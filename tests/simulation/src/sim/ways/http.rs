//! The calls through the HTTP API.

use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use duet_client::Class;
use duet_proto::LeaseId;
use serde_json::{Value as Json, json};

use super::{Call, Failure, LOCK, LOCK_WAIT, Reply, Route, Ways, is_down, number};

pub(super) async fn send(ways: &Ways, route: &Route, call: Call) -> Result<Reply, Failure> {
    let (method, path, body) = match &call {
        Call::Get(key) => ("GET", format!("keys/{key}"), None),
        Call::Put(key, value) => ("PUT", format!("keys/{key}"), Some(json!(value))),
        Call::Swap { key, expected, value } => {
            let condition = match expected {
                Some(expected) => json!({"value": {"key": key, "is": expected.to_string()}}),
                None => json!({"absent": {"key": key}}),
            };
            let put = json!({"put": {"key": key, "value": value.to_string()}});
            ("POST", "batch".into(), Some(json!({"if": [condition], "then": [put], "else": [{"get": {"key": key}}]})))
        }
        Call::Grant(ttl) => ("POST", format!("leases?ttl={ttl:?}"), None),
        Call::Renew(lease) => ("PUT", format!("leases/{lease}"), None),
        Call::Revoke(lease) => ("DELETE", format!("leases/{lease}"), None),
        Call::Lock(lease) => ("POST", format!("locks/{LOCK}?lease={lease}&wait={LOCK_WAIT:?}"), None),
    };
    let (answer, session) = ways.request(route, method, &path, body).await?;

    let mut reply = Reply { session, ..Reply::default() };
    match call {
        Call::Get(_) => reply.value = answer.as_u64(),
        Call::Swap { .. } => {
            reply.held = answer["held"] == true;
            reply.value = answer["results"][0]["value"].as_str().map(|value| number(value.as_bytes()));
        }
        Call::Grant(_) => {
            reply.lease = LeaseId(u64::from_str_radix(answer["id"].as_str().unwrap_or(""), 16).map_err(fatal)?)
        }
        Call::Lock(_) => reply.held = answer["token"].is_string(),
        Call::Put(..) | Call::Renew(_) | Call::Revoke(_) => {}
    }
    Ok(reply)
}

impl Ways {
    /// Returns the time that a machine tells its HTTP clients.
    pub(in crate::sim) async fn time_ms(&self, machine: u32) -> Option<u64> {
        let service = self.http.lock().get(&machine)?.service(self.caller.clone(), true);
        let request = Request::get(format!("/v1/ns/{}/keys/any", self.namespace.name())).body(Body::empty()).ok()?;
        let answer = self.on_machine(machine, service.answer(request)).await.ok()?;
        answer.headers().get("duet-time-ms")?.to_str().ok()?.parse().ok()
    }

    /// Sends an HTTP request. Returns the body and the session. An absent key and a taken lock are no failures.
    pub(in crate::sim) async fn request(
        &self,
        route: &Route,
        method: &str,
        path: &str,
        body: Option<Json>,
    ) -> Result<(Json, String), Failure> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let uri = format!("/v1/ns/{}/{path}{separator}timeout=4s", self.namespace.name());
        let mut request = Request::builder().method(method).uri(uri);
        if !route.session.is_empty() {
            request = request.header("duet-session", &route.session);
        }
        if let Some(key) = route.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        if let Some(before_ms) = route.before_ms {
            request = request.header("duet-before-ms", before_ms);
        }
        let request = request.body(body.map_or_else(Body::empty, |body| body.to_string().into())).map_err(fatal)?;

        let api = self.http.lock().get(&route.machine).cloned().ok_or_else(is_down)?;
        let service = api.service(self.caller.clone(), true);
        let (head, body) = self.on_machine(route.machine, service.answer(request)).await?.into_parts();

        let body = to_bytes(body, usize::MAX).await.map_err(fatal)?;
        let body: Json = serde_json::from_slice(&body).unwrap_or_default();
        if head.status.is_success() || body["code"] == "not_found" || body["code"] == "locked" {
            let session = head.headers.get("duet-session").and_then(|token| token.to_str().ok());
            return Ok((body, session.unwrap_or(&route.session).into()));
        }
        let class = match head.status.as_u16() {
            429 | 503 => Class::Retry,
            504 => Class::Unknown,
            400..500 => Class::Caller,
            _ => Class::Fatal,
        };
        Err(Failure::new(class, body))
    }
}

fn fatal(error: impl ToString) -> Failure {
    Failure::new(Class::Fatal, error)
}
