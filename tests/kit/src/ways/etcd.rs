//! The calls through etcd's API.

use bytes::Bytes;
use duet_client::Class;
use duet_etcd::wire::{
    etcdserverpb::{
        Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
        TxnRequest,
        compare::{CompareTarget, TargetUnion},
        kv_client::KvClient,
        lease_client::LeaseClient,
        request_op, response_op,
    },
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use duet_proto::LeaseId;
use futures::stream;
use tokio::time::timeout;
use tonic::{Code, Status, body::Body, client::GrpcService};

use super::{Call, Failure, LOCK, LOCK_WAIT, Reply, Values, Version};

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let name = format!("{:?}", status.code()).to_lowercase();
        match status.code() {
            Code::Unavailable if status.message() == "etcdserver: no leader" => {
                Failure::new(Class::Retry, name, status)
            }
            Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => {
                Failure::new(Class::Unknown, name, status)
            }
            // tonic also reports some broken connections with this code.
            Code::Internal => Failure::new(Class::Fatal, "internal_or_broken", status),
            _ => Failure::new(Class::Caller, name, status),
        }
    }
}

/// Runs a call over a connection, or in the services of a simulated node.
///
/// # Errors
/// The status of the answer.
pub async fn send(
    line: impl GrpcService<Body, ResponseBody = Body>,
    values: Values,
    call: Call,
) -> Result<Reply, Failure> {
    let mut reply = Reply::default();
    match call {
        Call::Get(key) => {
            let found = KvClient::new(line).range(get(key.into())).await?.into_inner().kvs.pop();
            (reply.value, reply.version) =
                found.map(|found| (values.number(&found.value), Version::Revision(found.mod_revision))).unzip();
        }
        Call::Put(key, value) => _ = KvClient::new(line).put(put(key.into(), values.bytes(value))).await?,
        Call::Swap { key, expected, value } => {
            let test = match expected {
                Some(expected) => (CompareTarget::Value, TargetUnion::Value(values.bytes(expected))),
                None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
            };
            let mut done = KvClient::new(line).txn(swap(key.into(), test, values.bytes(value))).await?.into_inner();
            reply.held = done.succeeded;
            if let Some(response_op::Response::ResponseRange(found)) =
                done.responses.pop().and_then(|last| last.response)
            {
                reply.value = found.kvs.first().map(|found| values.number(&found.value));
            }
        }
        Call::Replace(key, Version::Revision(revision), value) => {
            let txn = swap(key.into(), (CompareTarget::Mod, TargetUnion::ModRevision(revision)), values.bytes(value));
            reply.held = KvClient::new(line).txn(txn).await?.into_inner().succeeded;
        }
        Call::Replace(..) => return Err(Failure::foreign_version()),
        Call::Grant(ttl) => {
            let grant = LeaseGrantRequest { ttl: ttl.as_secs().cast_signed(), id: 0 };
            reply.lease = LeaseId(LeaseClient::new(line).lease_grant(grant).await?.into_inner().id.cast_unsigned());
        }
        Call::Renew(lease) => {
            let renewals = stream::iter([LeaseKeepAliveRequest { id: lease.0.cast_signed() }]);
            let mut answers = LeaseClient::new(line).lease_keep_alive(renewals).await?.into_inner();
            let answer = answers.message().await?.ok_or_else(|| Failure::unexpected("a renewal has no answer"))?;
            if answer.ttl == 0 {
                return Err(Failure::new(Class::Caller, "lease_not_found", "the lease has ended"));
            }
        }
        Call::Revoke(lease) => {
            _ = LeaseClient::new(line).lease_revoke(LeaseRevokeRequest { id: lease.0.cast_signed() }).await?
        }
        Call::Lock(lease) => {
            let lock = LockRequest { name: LOCK.into(), lease: lease.0.cast_signed() };
            reply.held = timeout(LOCK_WAIT, LockClient::new(line).lock(lock)).await.ok().transpose()?.is_some();
        }
    }
    Ok(reply)
}

fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..PutRequest::default() }
}

fn swap(key: Bytes, (target, operand): (CompareTarget, TargetUnion), value: Bytes) -> TxnRequest {
    let compare =
        Compare { key: key.clone(), target: target.into(), target_union: Some(operand), ..Compare::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put(key.clone(), value))) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get(key))) }],
    }
}
