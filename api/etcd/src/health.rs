//! The ways to ask whether this member serves its clients: `/health`, `/livez` and `/readyz`, and gRPC's own service.
//!
//! Anybody may ask, even about a namespace with users: the answers name no keys.

use std::collections::BTreeSet;

use axum::{
    Extension,
    extract::{Path, RawQuery, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use duet_front::Caller;
use futures::{StreamExt, stream};
use serde_json::json;
use tonic::{Code, Request, Status};

use crate::{
    cluster,
    json::json,
    namespace::EtcdNamespace,
    service::{Answers, Api},
    wire::{
        etcdserverpb::{AlarmRequest, AlarmType},
        health::{
            HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
            health_check_response::ServingStatus, health_server,
        },
    },
};

/// A group of checks, and its path.
#[derive(Clone, Copy, Debug)]
struct Checks {
    kind: &'static str,
    names: &'static [&'static str],
}

/// Whether to keep the process running.
const LIVE: Checks = Checks { kind: "livez", names: &["serializable_read"] };
/// Whether to send requests to this member.
const READY: Checks =
    Checks { kind: "readyz", names: &["data_corruption", "serializable_read", "linearizable_read", "non_learner"] };

/// Returns the values of a parameter.
fn values(query: Option<&str>, name: &str) -> BTreeSet<String> {
    let query = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    query.filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
}

/// Answers `/health`. With `serializable=true`, the member needs no leader; `exclude=NOSPACE` ignores an alarm.
pub(crate) async fn health(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = query.as_deref();
    let serializable = values(query, "serializable").contains("true");
    let fault = match api.selected(&caller) {
        Some(namespace) => fault(&api, &namespace, serializable, &values(query, "exclude")).await,
        // The address alone selects no namespace.
        None => None,
    };
    api.counts(&caller).health(fault.is_none());
    match fault {
        None => json(StatusCode::OK, &json!({ "health": "true", "reason": "" })),
        Some(why) => json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "health": "false", "reason": why })),
    }
}

/// Returns why a namespace does not serve its clients, in etcd's words.
async fn fault(
    api: &Api,
    namespace: &EtcdNamespace,
    serializable: bool,
    ignored: &BTreeSet<String>,
) -> Option<String> {
    if let Some(why) = namespace.sickness().filter(|_| !serializable) {
        return Some(why);
    }
    let alarm = alarms(api, namespace).await.into_iter().find(|alarm| !ignored.contains(alarm.as_str_name()));
    if let Some(alarm) = alarm {
        return Some(format!("ALARM {}", alarm.as_str_name()));
    }
    if !serializable && !namespace.in_contact() {
        return Some("RAFT NO LEADER".into());
    }
    cluster::health(namespace, serializable).await.err().map(|status| format!("RANGE ERROR:{}", status.message()))
}

async fn alarms(api: &Api, namespace: &EtcdNamespace) -> Vec<AlarmType> {
    let alarms = api.alarm(namespace, AlarmRequest::default()).await.map(|answer| answer.alarms).unwrap_or_default();
    alarms.iter().map(|member| member.alarm()).collect()
}

/// Answers `/livez`, and `/livez/CHECK` for a single check. `exclude=CHECK` leaves one out, and `verbose` lists the
/// results.
pub(crate) async fn livez(
    api: State<Api>,
    caller: Extension<Caller>,
    check: Option<Path<String>>,
    query: RawQuery,
) -> Response {
    LIVE.answer(&api, &caller, check, query).await
}

/// Answers `/readyz` in the same way.
pub(crate) async fn readyz(
    api: State<Api>,
    caller: Extension<Caller>,
    check: Option<Path<String>>,
    query: RawQuery,
) -> Response {
    READY.answer(&api, &caller, check, query).await
}

impl Checks {
    async fn answer(
        self,
        api: &Api,
        caller: &Caller,
        only: Option<Path<String>>,
        RawQuery(query): RawQuery,
    ) -> Response {
        let query = query.as_deref();
        let left_out = if only.is_some() { BTreeSet::new() } else { values(query, "exclude") };
        let is_wanted = |name: &&&str| match &only {
            Some(Path(only)) => only == **name,
            None => !left_out.contains(**name),
        };
        let names: Vec<&'static str> = self.names.iter().filter(is_wanted).copied().collect();
        if only.is_some() && names.is_empty() {
            return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
        }
        self.run(api, caller, names, !values(query, "verbose").is_empty()).await
    }

    async fn run(self, api: &Api, caller: &Caller, names: Vec<&'static str>, verbose: bool) -> Response {
        let namespace = api.selected(caller);
        let counts = api.counts(caller);
        let mut good = true;
        let mut results = String::new();
        for name in names {
            let result = match &namespace {
                Some(namespace) => check(api, namespace, name).await,
                None => Ok(()),
            };
            counts.check(self.kind, name, result.is_ok());
            match result {
                Ok(()) => results.push_str(&format!("[+]{name} ok\n")),
                Err(why) => {
                    good = false;
                    results.push_str(&format!("[-]{name} failed: {why}\n"));
                }
            }
        }
        let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
        match good {
            true if verbose => (kind, results + "ok\n").into_response(),
            true => (kind, "ok\n").into_response(),
            false => (StatusCode::SERVICE_UNAVAILABLE, kind, results + "\n").into_response(),
        }
    }
}

async fn check(api: &Api, namespace: &EtcdNamespace, name: &str) -> Result<(), String> {
    match name {
        "data_corruption" if alarms(api, namespace).await.contains(&AlarmType::Corrupt) => {
            Err("alarm activated: CORRUPT".into())
        }
        "serializable_read" => cluster::health(namespace, true).await.map_err(|status| status.message().into()),
        "linearizable_read" if let Some(why) = namespace.sickness() => Err(why),
        "linearizable_read" if !namespace.in_contact() => Err(crate::error::no_leader().message().into()),
        "linearizable_read" => cluster::health(namespace, false).await.map_err(|status| status.message().into()),
        // No member is a learner.
        _ => Ok(()),
    }
}

/// The service of gRPC. As in etcd, it says only that the server answers.
#[tonic::async_trait]
impl health_server::Health for Api {
    type WatchStream = Answers<HealthCheckResponse>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        match &request.get_ref().service[..] {
            "" => Ok(tonic::Response::new(serving())),
            _ => Err(Status::new(Code::NotFound, "unknown service")),
        }
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<tonic::Response<HealthListResponse>, Status> {
        let statuses = [(String::new(), serving())].into();
        Ok(tonic::Response::new(HealthListResponse { statuses }))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
        let now = if request.get_ref().service.is_empty() { serving() } else { unknown };
        Ok(tonic::Response::new(Box::pin(stream::once(async move { Ok(now) }).chain(stream::pending()))))
    }
}

fn serving() -> HealthCheckResponse {
    HealthCheckResponse { status: ServingStatus::Serving.into() }
}
