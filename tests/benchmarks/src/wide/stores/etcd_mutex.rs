//! The mutex of etcd's client for Go (`concurrency.Mutex`), request by request.
//!
//! Each contender creates a key below the name of the lock. The oldest key holds the lock, and every other contender
//! watches the key that was created just before its own.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duet_etcd::wire::{
    etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
        compare::{CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::event::EventType,
};
use duet_proto::LeaseId;

use super::etcd::{Watch, range, with_prefix};
use crate::{comparison::Connection, wide::job::Job};

/// Waits for the lock of a job. Returns the key whose delete releases the lock.
pub(super) async fn lock(connection: &Connection, job: &Job, lease: LeaseId) -> Result<Bytes> {
    let key = Bytes::from(format!("{}{:x}", job.prefix, lease.0));
    let mut answer = connection.kv().txn(enqueue(job, &key, lease)).await?.into_inner();
    ensure!(answer.succeeded, "the key of an earlier turn still exists");
    let own_revision = answer.header.context("the answer has no header")?.revision;

    let Some(Response::ResponseRange(oldest)) = answer.responses.pop().and_then(|last| last.response) else {
        bail!("the answer does not name the holder");
    };
    if oldest.kvs.first().is_none_or(|holder| holder.create_revision == own_revision) {
        return Ok(key);
    }

    wait_for_older_keys(connection, job, own_revision).await?;
    // The lease may have ended during the wait.
    ensure!(!range(connection, single(&key)).await?.kvs.is_empty(), "the lease has ended");
    Ok(key)
}

/// Returns the transaction that creates a contender's key, and reads the oldest key.
fn enqueue(job: &Job, key: &Bytes, lease: LeaseId) -> TxnRequest {
    let is_absent = Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    };
    let put = PutRequest { key: key.clone(), lease: lease.0.cast_signed(), ..PutRequest::default() };
    let oldest = Request::RequestRange(first_by_creation(job, SortOrder::Ascend));
    let operations = |requests: [Request; 2]| requests.map(|request| RequestOp { request: Some(request) }).into();
    TxnRequest {
        compare: vec![is_absent],
        success: operations([Request::RequestPut(put), oldest.clone()]),
        failure: operations([Request::RequestRange(single(key)), oldest]),
    }
}

async fn wait_for_older_keys(connection: &Connection, job: &Job, own_revision: i64) -> Result<()> {
    let newest_older =
        RangeRequest { max_create_revision: own_revision - 1, ..first_by_creation(job, SortOrder::Descend) };
    loop {
        let answer = range(connection, newest_older.clone()).await?;
        let Some(predecessor) = answer.kvs.first() else { return Ok(()) };

        let revision = answer.header.context("the answer has no header")?.revision;
        let mut watch = Watch::open(connection, single(&predecessor.key), revision).await?;
        while !watch.next_events().await?.iter().any(|event| event.r#type() == EventType::Delete) {}
    }
}

fn first_by_creation(job: &Job, order: SortOrder) -> RangeRequest {
    RangeRequest { limit: 1, sort_target: SortTarget::Create.into(), sort_order: order.into(), ..with_prefix(job) }
}

fn single(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}
