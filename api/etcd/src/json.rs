//! The same API as JSON over HTTP, as etcd's own gateway has it: `POST /v3/kv/range` and so on. Keys and values are
//! in base64, and numbers of 64 bits are texts. Answers of a stream are lines.

use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, Request, State},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::{Bytes, BytesMut};
use duet_front::Caller;
use duet_proto::TraceParent;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::{
    auth::{self, Auth},
    cluster::{self, VERSION},
    election, health, lock, metrics,
    namespace::EtcdNamespace,
    service::{Answers, Api, unknown},
    stream_budget::StreamBudget,
    wire::DESCRIPTORS,
};

/// The largest message of a client.
const MESSAGE_BYTES: usize = 4 << 20;

/// Returns the routes of the gateway.
pub(crate) fn routes(api: Api) -> Router {
    Router::new()
        .route("/v3/{*call}", post(call))
        .route("/v3beta/{*call}", post(call))
        .route("/version", get(version))
        .route("/metrics", get(metrics_text))
        .route("/health", get(health::health))
        .route("/livez", get(health::livez))
        .route("/livez/{check}", get(health::livez))
        .route("/readyz", get(health::readyz))
        .route("/readyz/{check}", get(health::readyz))
        .fallback(not_found)
        .with_state(api)
}

/// Answers requests for calls that neither gRPC nor the gateway has.
async fn not_found(request: Request) -> Response {
    let status = unknown(request.uri().path());
    let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    if kind.starts_with("application/grpc") {
        return status.into_http();
    }
    json(StatusCode::NOT_FOUND, &json!({ "error": status.message(), "code": 12, "message": status.message() }))
}

/// Returns the refusal of a foreign web page.
pub(crate) fn other_origin(why: &str) -> Response {
    json(StatusCode::FORBIDDEN, &json!({ "error": why, "code": 7, "message": why }))
}

async fn version() -> Response {
    let minor = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
    let cluster = format!("{minor}.0");
    json(StatusCode::OK, &json!({ "etcdserver": VERSION, "etcdcluster": cluster, "storage": cluster }))
}

async fn metrics_text(State(api): State<Api>, Extension(caller): Extension<Caller>) -> Response {
    let text = metrics::text(&api, api.selected(&caller).as_ref(), &api.counts(&caller)).await;
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// A request to the gateway.
struct Gateway {
    api: Api,
    token: Option<String>,
    traceparent: Option<TraceParent>,
    caller: Caller,
    budget: StreamBudget,
}

async fn call(
    State(api): State<Api>,
    Path(name): Path<String>,
    Extension(caller): Extension<Caller>,
    Extension(budget): Extension<StreamBudget>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let token = headers.get(header::AUTHORIZATION).and_then(|token| token.to_str().ok()).map(ToOwned::to_owned);
    let traceparent = headers.get(TraceParent::HEADER).and_then(TraceParent::from_header);
    let gateway = Gateway { api, token, traceparent, caller, budget };
    gateway.call(&name, body).await.unwrap_or_else(|status| refusal(&status))
}

impl Gateway {
    async fn namespace(&self) -> Result<EtcdNamespace, Status> {
        self.api.namespace(self.token.as_deref(), self.traceparent, &self.caller).await
    }

    async fn call(&self, name: &str, body: Body) -> Result<Response, Status> {
        let api = &self.api;
        match name {
            "watch" => {
                let requests = Box::pin(messages("WatchRequest", body));
                return lines("WatchResponse", api.watch(self.namespace().await, requests, false, &self.budget))
                    .await;
            }
            "lease/keepalive" => {
                let requests = Box::pin(messages("LeaseKeepAliveRequest", body));
                return lines("LeaseKeepAliveResponse", api.keep_alive(self.namespace().await?, requests)).await;
            }
            "maintenance/snapshot" => {
                return lines("SnapshotResponse", api.snapshot(self.namespace().await?, &self.budget)).await;
            }
            _ => {}
        }
        let body = axum::body::to_bytes(body, MESSAGE_BYTES).await.map_err(|_| crate::error::too_large())?;
        let body = if body.trim_ascii().is_empty() { Bytes::from_static(b"{}") } else { body };
        // Without a user, there is no namespace yet.
        match name {
            "auth/authenticate" => {
                let request = read("AuthenticateRequest", &body)?;
                return answer("AuthenticateResponse", &auth::authenticate(api, &self.caller, request).await?);
            }
            "auth/status" => return answer("AuthStatusResponse", &auth::status(api, &self.caller).await),
            _ => {}
        }
        let namespace = self.namespace().await?;
        match name {
            "kv/range" => answer("RangeResponse", &namespace.range(read("RangeRequest", &body)?).await?),
            "kv/put" => answer("PutResponse", &namespace.put(read("PutRequest", &body)?).await?),
            "kv/deleterange" => {
                answer("DeleteRangeResponse", &namespace.delete_range(read("DeleteRangeRequest", &body)?).await?)
            }
            "kv/txn" => answer("TxnResponse", &namespace.txn(read("TxnRequest", &body)?).await?),
            "kv/compaction" => {
                answer("CompactionResponse", &namespace.compact(read("CompactionRequest", &body)?).await?)
            }
            "lease/grant" => answer("LeaseGrantResponse", &namespace.grant(read("LeaseGrantRequest", &body)?).await?),
            "lease/revoke" | "kv/lease/revoke" => {
                answer("LeaseRevokeResponse", &namespace.revoke(read("LeaseRevokeRequest", &body)?).await?)
            }
            "lease/timetolive" | "kv/lease/timetolive" => {
                let request = read("LeaseTimeToLiveRequest", &body)?;
                answer("LeaseTimeToLiveResponse", &namespace.time_to_live(request).await?)
            }
            "lease/leases" | "kv/lease/leases" => {
                answer("LeaseLeasesResponse", &namespace.list_leases(read("LeaseLeasesRequest", &body)?).await?)
            }
            "lock/lock" => answer(
                "v3lockpb.LockResponse",
                &lock::lock(api, &namespace, read("v3lockpb.LockRequest", &body)?).await?,
            ),
            "lock/unlock" => answer(
                "v3lockpb.UnlockResponse",
                &lock::unlock(&namespace, read("v3lockpb.UnlockRequest", &body)?).await?,
            ),
            "election/campaign" => {
                let request = read("v3electionpb.CampaignRequest", &body)?;
                answer("v3electionpb.CampaignResponse", &election::campaign(api, &namespace, request).await?)
            }
            "election/proclaim" => {
                let request = read("v3electionpb.ProclaimRequest", &body)?;
                answer("v3electionpb.ProclaimResponse", &election::proclaim(api, &namespace, request).await?)
            }
            "election/leader" => {
                let request = read("v3electionpb.LeaderRequest", &body)?;
                answer("v3electionpb.LeaderResponse", &election::leader(api, &namespace, request).await?)
            }
            "election/observe" => {
                let request = read("v3electionpb.LeaderRequest", &body)?;
                let observed = election::observe(api, &namespace, request, self.budget.clone());
                lines("v3electionpb.LeaderResponse", observed).await
            }
            "election/resign" => {
                let request = read("v3electionpb.ResignRequest", &body)?;
                answer("v3electionpb.ResignResponse", &election::resign(api, &namespace, request).await?)
            }
            "cluster/member/list" => answer("MemberListResponse", &api.members(&namespace).await?),
            "maintenance/status" => answer("StatusResponse", &api.status(&namespace).await?),
            "maintenance/alarm" => {
                answer("AlarmResponse", &api.alarm(&namespace, read("AlarmRequest", &body)?).await?)
            }
            "maintenance/defragment" => answer("DefragmentResponse", &api.defragment(&namespace).await?),
            "maintenance/hash" | "maintenance/hashkv" => {
                answer("HashKVResponse", &cluster::hash(&namespace, read("HashKVRequest", &body)?).await?)
            }
            _ => Box::pin(call_auth(Auth { api, namespace: &namespace }, &self.caller, name, &body)).await,
        }
    }
}

async fn call_auth(auth: Auth<'_>, caller: &Caller, name: &str, body: &[u8]) -> Result<Response, Status> {
    macro_rules! call {
        ($message:literal, $call:ident) => {
            answer(concat!($message, "Response"), &auth.$call(read(concat!($message, "Request"), body)?).await?)
        };
    }
    match name {
        "auth/enable" => call!("AuthEnable", enable),
        "auth/disable" => call!("AuthDisable", disable),
        "auth/user/add" => {
            answer("AuthUserAddResponse", &auth.user_add(caller, read("AuthUserAddRequest", body)?).await?)
        }
        "auth/user/get" => call!("AuthUserGet", user_get),
        "auth/user/list" => call!("AuthUserList", user_list),
        "auth/user/delete" => call!("AuthUserDelete", user_delete),
        "auth/user/changepw" => call!("AuthUserChangePassword", user_change_password),
        "auth/user/grant" => call!("AuthUserGrantRole", user_grant_role),
        "auth/user/revoke" => call!("AuthUserRevokeRole", user_revoke_role),
        "auth/role/add" => call!("AuthRoleAdd", role_add),
        "auth/role/get" => call!("AuthRoleGet", role_get),
        "auth/role/list" => call!("AuthRoleList", role_list),
        "auth/role/delete" => call!("AuthRoleDelete", role_delete),
        "auth/role/grant" => call!("AuthRoleGrantPermission", role_grant_permission),
        "auth/role/revoke" => call!("AuthRoleRevokePermission", role_revoke_permission),
        _ => Err(unknown(&format!("/v3/{name}"))),
    }
}

/// Returns the description of a message. Those of the main package need no package name.
fn descriptor(name: &str) -> Result<MessageDescriptor, Status> {
    let found = match name.contains('.') {
        true => DESCRIPTORS.get_message_by_name(name),
        false => DESCRIPTORS.get_message_by_name(&format!("etcdserverpb.{name}")),
    };
    found.ok_or_else(|| Status::internal(format!("there is no message {name}")))
}

/// Reads a message. Unknown fields are ignored, as newer clients may have some.
fn read<T: Message + Default>(name: &str, json: &[u8]) -> Result<T, Status> {
    let invalid =
        |why: &dyn ToString| Status::invalid_argument(format!("the body is not a {name}: {}", why.to_string()));
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut json = serde_json::Deserializer::from_slice(json);
    let message = DynamicMessage::deserialize_with_options(descriptor(name)?, &mut json, &options);
    let message = message.map_err(|why| invalid(&why))?;
    json.end().map_err(|why| invalid(&why))?;
    message.transcode_to().map_err(|why| invalid(&why))
}

fn write(name: &str, message: &impl Message) -> Result<Value, Status> {
    let mut dynamic = DynamicMessage::new(descriptor(name)?);
    let internal = |why: &dyn ToString| Status::internal(why.to_string());
    dynamic.transcode_from(message).map_err(|why| internal(&why))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    dynamic.serialize_with_options(serde_json::value::Serializer, &options).map_err(|why| internal(&why))
}

fn answer(name: &str, message: &impl Message) -> Result<Response, Status> {
    Ok(json(StatusCode::OK, &write(name, message)?))
}

pub(crate) fn json(status: StatusCode, value: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Reads the messages of a body, which may arrive one after the other.
fn messages<T: Message + Default>(name: &'static str, body: Body) -> impl Stream<Item = Result<T, Status>> + Send {
    let body = body.into_data_stream();
    stream::try_unfold((body, BytesMut::new()), async move |(mut body, mut buffer)| {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&buffer).into_iter::<Value>();
            match values.next() {
                Some(Ok(value)) => {
                    let end = values.byte_offset();
                    let message = read(name, value.to_string().as_bytes())?;
                    let _ = buffer.split_to(end);
                    return Ok(Some((message, (body, buffer))));
                }
                Some(Err(why)) if !why.is_eof() => return Err(Status::invalid_argument(why.to_string())),
                _ => {}
            }
            match body.try_next().await {
                Ok(Some(part)) if buffer.len() + part.len() <= MESSAGE_BYTES => buffer.extend_from_slice(&part),
                Ok(Some(_)) => return Err(crate::error::too_large()),
                Ok(None) => return Ok(None),
                Err(why) => return Err(Status::cancelled(why.to_string())),
            }
        }
    })
}

/// Sends the answers of a stream, one in each line. If the first one is an error, the status of HTTP tells it.
async fn lines<T: Message + 'static>(name: &'static str, mut answers: Answers<T>) -> Result<Response, Status> {
    let first = match answers.next().await {
        Some(Err(status)) => return Ok(json(http_code(status.code()), &json!({ "error": fault(&status) }))),
        first => stream::iter(first),
    };
    let lines = first.chain(answers).map(move |answer| {
        let line = match answer.and_then(|answer| write(name, &answer)) {
            Ok(result) => json!({ "result": result }),
            Err(status) => json!({ "error": fault(&status) }),
        };
        Ok::<_, std::convert::Infallible>(format!("{line}\n"))
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
}

/// Describes an error in the ways of both versions of etcd's gateway.
fn fault(status: &Status) -> Value {
    let http = http_code(status.code());
    json!({
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "code": status.code() as i32,
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    })
}

fn refusal(status: &Status) -> Response {
    let mut value = json!({ "error": status.message(), "code": status.code() as i32, "message": status.message() });
    if let Some(reason) = status.metadata().get(crate::error::REASON).and_then(|reason| reason.to_str().ok()) {
        value["reason"] = reason.into();
    }
    json(http_code(status.code()), &value)
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb::{Compare, RangeResponse, ResponseHeader, TxnRequest, compare::TargetUnion};

    #[test]
    fn messages_have_the_form_of_the_gateway() {
        let header = Some(ResponseHeader { revision: 1 << 60, ..ResponseHeader::default() });
        let answer = write("RangeResponse", &RangeResponse { header, count: 1, ..RangeResponse::default() }).unwrap();
        assert_eq!(answer, json!({ "header": { "revision": "1152921504606846976" }, "count": "1" }));
        let text = br#"{"compare": [{"target": "MOD", "key": "Zm9v", "mod_revision": 3, "new": 1}], "success": []}"#;
        let request: TxnRequest = read("TxnRequest", text).unwrap();
        let compare = Compare {
            target: 2,
            key: "foo".into(),
            target_union: Some(TargetUnion::ModRevision(3)),
            ..Compare::default()
        };
        assert_eq!(request.compare, [compare]);
        assert!(
            read::<TxnRequest>("TxnRequest", b"{} x").is_err() && read::<TxnRequest>("TxnRequest", b"[").is_err()
        );
    }

    #[tokio::test]
    async fn the_messages_of_a_stream_may_arrive_in_parts() {
        let parts =
            [r#"{"request_un"#, r#"ion": 1} {"create_request": {"key": "YQ=="}}{"#, r#""progress_request": {}}"#];
        let body = Body::from_stream(stream::iter(parts.map(Ok::<_, std::io::Error>)));
        let found: Vec<crate::wire::etcdserverpb::WatchRequest> =
            messages("WatchRequest", body).try_collect().await.unwrap();
        assert_eq!(found.len(), 3);
        assert!(found[1].request_union.is_some() && found[2].request_union.is_some());
    }
}
