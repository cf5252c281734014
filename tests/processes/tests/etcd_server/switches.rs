//! Requests of etcd clients while their namespace is switched between the modes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duet_etcd::wire::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        compare::{CompareTarget, TargetUnion},
        kv_client::KvClient,
        request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};
use tokio::task::JoinHandle;
use tonic::{Code, Status, transport::Channel};

use super::{connect, until, with_members};

/// There and back.
const ROUNDS: usize = 2;

/// Transactions and previous values need revisions, which a namespace has again only a moment after it has become
/// strong. No request may fail meanwhile, except for comparisons in eventual mode. The clients count in one key, so a
/// lost update would show, too.
#[test]
fn no_request_fails_after_a_switch_to_strong() -> Result<()> {
    with_members(async |members| {
        if !members.are_duet() {
            return Ok(());
        }
        let shared = Arc::new((AtomicBool::new(false), AtomicU64::new(0)));
        let mut clients = Vec::new();
        for member in 0..3 {
            let keys = KvClient::new(connect(members, member).await?);
            let shared = shared.clone();
            let mut client = Counter { keys, own: format!("own{member}").into() };
            clients.push(tokio::spawn(async move {
                let (stop, counted) = &*shared;
                while !stop.load(Relaxed) {
                    counted.fetch_add(client.count().await?.into(), Relaxed);
                    client.previous().await?;
                }
                anyhow::Ok(())
            }));
        }
        let (stop, counted) = &*shared;
        for _ in 0..ROUNDS {
            members.switch("eventual")?;
            members.switch("strong")?;
            let before = counted.load(Relaxed);
            let counts = async || Ok(counted.load(Relaxed) > before || clients.iter().any(JoinHandle::is_finished));
            until("no transaction succeeds", counts).await?;
        }
        stop.store(true, Relaxed);
        for client in clients {
            client.await??;
        }
        let read = RangeRequest { key: "sum".into(), ..RangeRequest::default() };
        let sum = KvClient::new(connect(members, 0).await?).range(read).await?.into_inner().kvs.pop();
        ensure!(number(sum.as_ref())? == counted.load(Relaxed), "{sum:?} instead of {counted:?}");
        Ok(())
    })
}

struct Counter {
    keys: KvClient<Channel>,
    /// A key of this client alone.
    own: Bytes,
}

impl Counter {
    /// Adds one to the common key, if no other client changes it meanwhile. Returns whether it did.
    async fn count(&mut self) -> Result<bool> {
        let read = Request::RequestRange(RangeRequest { key: "sum".into(), ..RangeRequest::default() });
        let read = TxnRequest { success: vec![RequestOp { request: Some(read) }], ..TxnRequest::default() };
        let Some(found) = in_strong_mode(self.keys.txn(read).await)? else { return Ok(false) };
        let Some(Response::ResponseRange(mut found)) =
            found.into_inner().responses.pop().and_then(|one| one.response)
        else {
            anyhow::bail!("a transaction has no result");
        };
        let found = found.kvs.pop();
        let unchanged = Compare {
            key: "sum".into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(found.as_ref().map_or(0, |found| found.mod_revision))),
            ..Compare::default()
        };
        let value = (number(found.as_ref())? + 1).to_string().into();
        let put = Request::RequestPut(PutRequest { key: "sum".into(), value, ..PutRequest::default() });
        let add = TxnRequest {
            compare: vec![unchanged],
            success: vec![RequestOp { request: Some(put) }],
            ..TxnRequest::default()
        };
        Ok(in_strong_mode(self.keys.txn(add).await)?.is_some_and(|answer| answer.into_inner().succeeded))
    }

    /// Writes and deletes a key, and checks the previous values.
    async fn previous(&mut self) -> Result<()> {
        let key = self.own.clone();
        let put = |value| PutRequest { key: key.clone(), value, prev_kv: true, ..PutRequest::default() };
        let none = self.keys.put(put("1".into())).await.context("a put")?.into_inner().prev_kv;
        let one = self.keys.put(put("2".into())).await.context("a put")?.into_inner().prev_kv;
        let delete = DeleteRangeRequest { key: key.clone(), prev_kv: true, ..DeleteRangeRequest::default() };
        let two = self.keys.delete_range(delete).await.context("a deletion")?.into_inner().prev_kvs.pop();
        ensure!(
            none.is_none() && number(one.as_ref())? == 1 && number(two.as_ref())? == 2,
            "{none:?} {one:?} {two:?}"
        );
        Ok(())
    }
}

fn number(entry: Option<&KeyValue>) -> Result<u64> {
    entry.map_or(Ok(0), |entry| Ok(std::str::from_utf8(&entry.value)?.parse()?))
}

/// Returns `None` for a transaction that was refused because the namespace is eventual.
fn in_strong_mode<T>(answer: Result<T, Status>) -> Result<Option<T>> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        answer => answer.map(Some).context("a transaction"),
    }
}
