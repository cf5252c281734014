//! The calls through etcd's API.

use bytes::Bytes;
use duet_client::Class;
use duet_etcd::{
    KvService,
    wire::{
        etcdserverpb::{
            Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
            RequestOp, TxnRequest,
            compare::{CompareTarget, TargetUnion},
            kv_server::Kv,
            lease_server::Lease,
            request_op, response_op,
        },
        v3lockpb::{LockRequest, lock_server::Lock},
    },
};
use duet_front::Caller;
use duet_kit::checker::Value;
use duet_proto::LeaseId;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::{Call, Failure, LOCK, LOCK_WAIT, Reply, number};

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let class = match status.code() {
            Code::Unavailable if status.message() == "etcdserver: no leader" => Class::Retry,
            Code::Unavailable | Code::Unknown => Class::Unknown,
            Code::Internal => Class::Fatal,
            _ => Class::Caller,
        };
        Failure::new(class, status)
    }
}

pub(super) async fn send(service: &KvService, caller: &Caller, call: Call) -> Result<Reply, Failure> {
    let calls = service.calls();
    let mut reply = Reply::default();
    match call {
        Call::Get(key) => {
            let found = calls.range(from(caller, get(key.into()))).await?.into_inner();
            reply.value = found.kvs.first().map(|found| number(&found.value));
        }
        Call::Put(key, value) => _ = calls.put(from(caller, put(key.into(), value))).await?,
        Call::Swap { key, expected, value } => {
            let mut done = calls.txn(from(caller, swap(key.into(), expected, value))).await?.into_inner();
            reply.held = done.succeeded;
            if let Some(response_op::Response::ResponseRange(found)) =
                done.responses.pop().and_then(|last| last.response)
            {
                reply.value = found.kvs.first().map(|found| number(&found.value));
            }
        }
        Call::Grant(ttl) => {
            let grant = LeaseGrantRequest { ttl: ttl.as_secs().cast_signed(), id: 0 };
            reply.lease = LeaseId(calls.lease_grant(from(caller, grant)).await?.into_inner().id.cast_unsigned());
        }
        Call::Renew(lease) => {
            let renewal = LeaseKeepAliveRequest { id: lease.0.cast_signed() };
            if service.renew(from(caller, renewal)).await?.ttl == 0 {
                return Err(Failure::new(Class::Caller, "the lease has ended"));
            }
        }
        Call::Revoke(lease) => {
            _ = calls.lease_revoke(from(caller, LeaseRevokeRequest { id: lease.0.cast_signed() })).await?
        }
        Call::Lock(lease) => {
            let lock = LockRequest { name: LOCK.into(), lease: lease.0.cast_signed() };
            reply.held = timeout(LOCK_WAIT, calls.lock(from(caller, lock))).await.ok().transpose()?.is_some();
        }
    }
    Ok(reply)
}

fn from<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
}

fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

fn put(key: Bytes, value: Value) -> PutRequest {
    PutRequest { key, value: value.to_string().into(), ..PutRequest::default() }
}

fn swap(key: Bytes, expected: Option<Value>, value: Value) -> TxnRequest {
    let (target, operand) = match expected {
        Some(expected) => (CompareTarget::Value, TargetUnion::Value(expected.to_string().into())),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let compare =
        Compare { key: key.clone(), target: target.into(), target_union: Some(operand), ..Compare::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put(key.clone(), value))) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get(key))) }],
    }
}
