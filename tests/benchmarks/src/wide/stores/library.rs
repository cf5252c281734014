//! The operations through the Rust library.

use std::future::ready;

use anyhow::{Context, Result};
use duet_client::{Changes, ClientError, Event, KeyRange, Namespace};
use duet_kit::ways::{self, Call, Failure, Reply};
use futures::{Stream, TryStreamExt};

use super::{
    Store,
    recipes::{self, Caller, OwnLease, VALUES},
    unsupported,
};
use crate::wide::{
    job::{HistoryStart, Job, Record},
    load::Op,
};

pub(in crate::wide) struct LibraryClient {
    namespace: Namespace,
    lease: OwnLease,
    watch: Option<Changes>,
}

impl LibraryClient {
    /// Returns clients that share one connection to each node.
    pub(in crate::wide) fn open(namespace: &Namespace, clients: u32) -> Vec<LibraryClient> {
        let client = |_| LibraryClient { namespace: namespace.clone(), lease: OwnLease::default(), watch: None };
        (0..clients).map(client).collect()
    }

    /// Returns the present position in the changes of a job's prefix.
    pub(in crate::wide) async fn history_start(namespace: &Namespace, job: &Job) -> Result<HistoryStart> {
        let cursor = namespace.watch(range(job)).start().await?.cursor().context("a new watch has no cursor")?;
        Ok(HistoryStart { revision: namespace.revision().await?.cast_signed(), cursor: cursor.to_string() })
    }
}

impl Store for LibraryClient {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let namespace = &self.namespace;
        let Record { key, value } = record.clone();
        let set = || namespace.set(job.name.clone());
        let map = || namespace.map(job.name.clone());
        let mut found = None;
        match op {
            Op::Put => _ = namespace.put(key, value).await?,
            Op::Get => found = Some(namespace.get(key).await?.is_some().into()),
            Op::Delete => _ = namespace.delete(key).await?,
            Op::Update => recipes::update(namespace, &key).await?,
            Op::WatchedPut => {
                let watch = match &mut self.watch {
                    Some(watch) => watch,
                    none => none.insert(namespace.watch(range(job)).start().await?),
                };
                namespace.put(key, value).await?;
                receive(watch, 1).await?;
            }

            Op::First => found = Some(length(namespace.scan(range(job)).limit(1)).await?),
            Op::Scan => found = Some(length(namespace.scan(range(job))).await?),
            Op::ScanBackwards => found = Some(length(namespace.scan(range(job)).reverse()).await?),
            Op::Count => found = Some(namespace.count(range(job)).await?),
            Op::DeletePrefix => found = Some(namespace.delete_range(range(job)).await?),
            Op::Replay => {
                let watch = namespace.watch(range(job)).after(job.history_start.cursor.parse()?);
                receive(&mut watch.start().await?, job.size).await?;
            }

            Op::Lock => namespace.lock(job.name.clone()).acquire().await?.release().await?,
            Op::Lease => recipes::grant_and_revoke(namespace, job).await?,
            Op::Renew => self.lease.renew(namespace, job).await?,

            Op::Add => _ = namespace.counter(key).add(1).await?,
            Op::AddMember => _ = set().add(key).await?,
            Op::RemoveMember => _ = set().remove(key).await?,
            Op::SetSize => found = Some(set().size().await?),
            Op::Members => found = Some(length(set().members()).await?),
            Op::DeleteSet => _ = set().delete().await?,
            Op::SetField => _ = map().set(key, value).await?,
            Op::Fields => found = Some(length(map().fields()).await?),
            _ => return Err(unsupported(op)),
        }
        Ok(found)
    }

    async fn write_all(&mut self, op: Op, job: &Job, records: &[Record]) -> Result<()> {
        let mut batch = self.namespace.batch();
        for Record { key, value } in records.iter().cloned() {
            batch = match op {
                Op::Put => batch.put(key, value),
                Op::Delete => batch.delete(key),
                Op::AddMember => batch.add_member(job.name.clone(), key),
                Op::RemoveMember => batch.remove_member(job.name.clone(), key),
                Op::SetField => batch.set_field(job.name.clone(), key, value),
                _ => return Err(unsupported(op)),
            };
        }
        batch.run().await?;
        Ok(())
    }
}

impl Caller for Namespace {
    async fn call(&self, call: Call) -> Result<Reply, Failure> {
        ways::library::send(self, VALUES, call).await
    }
}

fn range(job: &Job) -> KeyRange {
    KeyRange::prefix(job.prefix.clone())
}

async fn length<T>(list: impl Stream<Item = Result<T, ClientError>>) -> Result<u64, ClientError> {
    list.try_fold(0, |length, _| ready(Ok(length + 1))).await
}

/// Waits for a number of changes.
async fn receive(watch: &mut Changes, mut missing: u64) -> Result<()> {
    while missing > 0 {
        if let Event::Changed(_) = watch.next().await.context("the watch has ended")?? {
            missing -= 1;
        }
    }
    Ok(())
}
