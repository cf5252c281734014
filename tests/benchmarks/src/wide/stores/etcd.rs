//! The operations through etcd's API, on Duet and on etcd.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duet_bench::Target;
use duet_etcd::wire::{
    etcdserverpb::{
        DeleteRangeRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse,
        WatchCreateRequest, WatchResponse, lease_client::LeaseClient, range_request::SortOrder,
    },
    mvccpb::Event,
};
use duet_kit::ways::{self, Call, Failure, Reply};
use futures::channel::{mpsc, oneshot};
use tonic::Streaming;

use super::{
    PAGE, Store, etcd_mutex,
    recipes::{self, Caller, OwnLease, VALUES},
    unsupported,
};
use crate::{
    comparison::{Connection, prefix_end},
    wide::{
        job::{Job, Record},
        load::Op,
    },
};

pub(in crate::wide) struct EtcdClient {
    connection: Connection,
    lease: OwnLease,
    renewals: Option<Renewals>,
    watch: Option<Watch>,
}

impl EtcdClient {
    /// Returns clients that share the connections.
    pub(in crate::wide) fn open(connections: &[Connection], clients: u32) -> Vec<EtcdClient> {
        let client = |connection| EtcdClient { connection, lease: OwnLease::default(), renewals: None, watch: None };
        connections.iter().cloned().cycle().take(clients as usize).map(client).collect()
    }

    /// Returns the present revision.
    pub(in crate::wide) async fn revision(connection: &Connection) -> Result<i64> {
        let answer = range(connection, RangeRequest { key: "any".into(), ..RangeRequest::default() }).await?;
        Ok(answer.header.context("the answer has no header")?.revision)
    }
}

impl Store for EtcdClient {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let connection = &self.connection;
        let key = Bytes::from(record.key.clone());
        let value = record.value.clone();
        let mut found = None;
        match op {
            Op::Put => connection.put(key, value).await?,
            Op::Get => found = Some(connection.get(key).await?.into()),
            Op::Delete => _ = delete(connection, key, Bytes::new()).await?,
            Op::Update => recipes::update(connection, &record.key).await?,
            Op::WatchedPut => {
                let watch = match &mut self.watch {
                    Some(watch) => watch,
                    none => none.insert(Watch::open(connection, with_prefix(job), 0).await?),
                };
                connection.put(key, value).await?;
                watch.receive(1).await?;
            }

            Op::First => {
                let first = range(connection, RangeRequest { limit: 1, ..with_prefix(job) }).await?;
                found = Some(first.kvs.len() as u64);
            }
            Op::Scan => found = Some(scan(connection, job, SortOrder::None).await?),
            Op::ScanBackwards => found = Some(scan(connection, job, SortOrder::Descend).await?),
            Op::Count => {
                let counted = range(connection, RangeRequest { count_only: true, ..with_prefix(job) }).await?;
                found = Some(counted.count.cast_unsigned());
            }
            Op::DeletePrefix => {
                let RangeRequest { key, range_end, .. } = with_prefix(job);
                found = Some(delete(connection, key, range_end).await?);
            }
            Op::Replay => {
                let mut watch = Watch::open(connection, with_prefix(job), job.history_start.revision + 1).await?;
                watch.receive(job.size).await?;
            }

            Op::Lock => {
                let lease = self.lease.id(connection, job).await?;
                let own_key = etcd_mutex::lock(connection, job, lease).await?;
                delete(connection, own_key, Bytes::new()).await?;
            }
            Op::Lease => recipes::grant_and_revoke(connection, job).await?,
            Op::Renew => {
                let id = self.lease.id(connection, job).await?.0.cast_signed();
                match &mut self.renewals {
                    Some(renewals) => renewals.renew(id).await?,
                    none => *none = Some(Renewals::open(connection, id).await?),
                }
            }
            _ => return Err(unsupported(op)),
        }
        Ok(found)
    }

    async fn write_all(&mut self, op: Op, _: &Job, records: &[Record]) -> Result<()> {
        if op != Op::Put {
            return Err(unsupported(op));
        }
        let entries = records.iter().map(|record| (record.key.clone().into(), record.value.clone())).collect();
        Ok(self.connection.fill(entries).await?)
    }
}

impl Caller for Connection {
    async fn call(&self, call: Call) -> Result<Reply, Failure> {
        ways::etcd::send(self.channel(), VALUES, call).await
    }
}

/// Returns the request for all keys of a job.
pub(super) fn with_prefix(job: &Job) -> RangeRequest {
    RangeRequest {
        key: job.prefix.clone().into(),
        range_end: prefix_end(job.prefix.as_bytes()),
        ..RangeRequest::default()
    }
}

pub(super) async fn range(connection: &Connection, request: RangeRequest) -> Result<RangeResponse> {
    Ok(connection.kv().max_decoding_message_size(usize::MAX).range(request).await?.into_inner())
}

async fn delete(connection: &Connection, key: Bytes, range_end: Bytes) -> Result<u64> {
    let answer = connection.kv().delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
    Ok(answer.into_inner().deleted.cast_unsigned())
}

/// Reads all keys of a job in pages, and returns their number.
async fn scan(connection: &Connection, job: &Job, order: SortOrder) -> Result<u64> {
    let mut request = RangeRequest { limit: PAGE.into(), sort_order: order.into(), ..with_prefix(job) };
    let mut length = 0;
    loop {
        let page = range(connection, request.clone()).await?;
        length += page.kvs.len() as u64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(length) };
        match order {
            SortOrder::Descend => request.range_end = last.key.clone(),
            _ => request.key = [&last.key[..], &[0]].concat().into(),
        }
    }
}

/// A watch on a stream of its own, which ends when this value is dropped.
pub(super) struct Watch {
    answers: Streaming<WatchResponse>,
    _open: oneshot::Sender<()>,
}

impl Watch {
    /// Watches the keys of a range request. The revision 0 stands for the next change.
    pub(super) async fn open(connection: &Connection, keys: RangeRequest, start_revision: i64) -> Result<Watch> {
        let RangeRequest { key, range_end, .. } = keys;
        let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let (open, closed) = oneshot::channel();
        Ok(Watch { answers: connection.create_watch(create, None, closed).await?, _open: open })
    }

    pub(super) async fn next_events(&mut self) -> Result<Vec<Event>> {
        let answer = self.answers.message().await?.context("the watch has ended")?;
        ensure!(!answer.canceled, "the watch was cancelled: {answer:?}");
        Ok(answer.events)
    }

    /// Waits for a number of changes.
    async fn receive(&mut self, changes: u64) -> Result<()> {
        let mut received = 0;
        while received < changes {
            received += self.next_events().await?.len() as u64;
        }
        Ok(())
    }
}

/// The stream that etcd's clients keep open for their renewals.
struct Renewals {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

impl Renewals {
    /// Opens the stream with a first renewal, because etcd sends no headers before its first answer.
    async fn open(connection: &Connection, id: i64) -> Result<Renewals> {
        let (requests, stream) = mpsc::unbounded();
        requests.unbounded_send(LeaseKeepAliveRequest { id })?;
        let answers = LeaseClient::new(connection.channel()).lease_keep_alive(stream).await?.into_inner();
        let mut renewals = Renewals { requests, answers };
        renewals.confirmation().await?;
        Ok(renewals)
    }

    async fn renew(&mut self, id: i64) -> Result<()> {
        self.requests.unbounded_send(LeaseKeepAliveRequest { id })?;
        self.confirmation().await
    }

    async fn confirmation(&mut self) -> Result<()> {
        let answer = self.answers.message().await?.context("the stream of renewals has ended")?;
        ensure!(answer.ttl > 0, "the lease has ended");
        Ok(())
    }
}
