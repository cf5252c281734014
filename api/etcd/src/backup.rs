//! Sends a namespace as a snapshot that a real etcd can restore.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::PathBuf,
    time::Duration,
};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use duet_proto::{Action, ActionResult, Consistency, Expiry, KeyRange, LeaseId, Mode, ScanLimit, limits};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{
    header::number,
    namespace::{EtcdNamespace, ReadPoint},
    service::Api,
    snapshot::SnapshotWriter,
    stream_budget::Outbox,
    wire::{etcdserverpb::SnapshotResponse, mvccpb::KeyValue},
};

/// The version of etcd from which on `etcdutl` restores the snapshot.
const RESTORES: &str = "3.5.0";
/// Snapshots of one namespace that a node makes and sends at the same time. Each needs a temporary file. This is one more
/// than a single connection may have.
pub(crate) const SNAPSHOTS: usize = 3;
/// A snapshot ends if its client reads nothing for this time.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// The size of a part.
const PART_BYTES: usize = 256 << 10;

/// Sends the namespace as it is now. The temporary files are in `folder`.
pub(crate) async fn send(api: Api, namespace: EtcdNamespace, folder: PathBuf, client: Outbox<SnapshotResponse>) {
    let sent = async {
        let _turns = (client.budget.snapshot().await, namespace.snapshots().acquire().await);
        send_file(write(&api, &namespace, folder).await?, &client).await
    };
    let ended = tokio::select! {
        sent = sent => sent,
        () = client.closed() => return,
    };
    if let Err(status) = ended {
        client.send(Err(status)).await.ok();
    }
}

async fn write(api: &Api, namespace: &EtcdNamespace, folder: PathBuf) -> Result<File, Status> {
    namespace.with_history(false).await?;
    let (leases, now) = namespace.leases(None).await?;
    let gate = api.gate();
    let requester = namespace.context()?.requester();
    let name = namespace.name();
    gate.catch_up().await;
    let rights = duet_gate::exported(&*gate.policy(), requester, name);
    let mut writer = blocking(move || SnapshotWriter::create(&folder)).await?;
    let mut reader = Reader { namespace, now, rest: Some(KeyRange::all()), lifetimes: BTreeMap::new() };
    while let Some(entries) = reader.next_page().await? {
        writer = blocking(move || {
            entries.iter().try_for_each(|entry| writer.add(entry))?;
            Ok(writer)
        })
        .await?;
    }
    gate.note(requester, Some(name), "ok", || gate.event(requester, Some(name), "save snapshot"));
    let leases = leases.into_iter().map(|lease| (lease.ttl_ms / 1000, lease.id)).chain(reader.lifetimes);
    blocking(move || {
        for (ttl_s, id) in leases {
            writer.lease(id.0.cast_signed(), ttl_s.cast_signed())?;
        }
        writer.finish(number(now.revision), &rights)
    })
    .await
}

/// A reader of all entries. In etcd, only a lease ends a value, so each value with a lifetime gets one.
struct Reader<'a> {
    namespace: &'a EtcdNamespace,
    now: ReadPoint,
    rest: Option<KeyRange>,
    /// The leases that stand for lifetimes, by their seconds.
    lifetimes: BTreeMap<u64, LeaseId>,
}

impl Reader<'_> {
    async fn next_page(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        let (namespace, Some(range)) = (self.namespace, self.rest.take()) else { return Ok(None) };
        let (read, at) = match self.now.mode {
            Mode::Strong => {
                let limit = ScanLimit { entries: limits::SCAN_ENTRIES, bytes: limits::SCAN_BYTES, keys_only: false };
                (namespace.read_past(range.clone(), self.now.revision, limit, false).await?, self.now)
            }
            Mode::Eventual => {
                let read = Action::Read { range: range.clone(), limit: limits::SCAN_ENTRIES, keys_only: false };
                let mut done = namespace.batch(Consistency::Linearizable, vec![read]).await?;
                (done.results.pop(), done.at)
            }
        };
        let read = read.ok_or_else(|| Status::internal("a read has no result"))?;
        let ActionResult::Read { entries, attributes, more, .. } = &read else {
            return Err(Status::internal("a read has no entries"));
        };
        self.rest = entries.last().filter(|_| *more).and_then(|last| range.after(&last.key));
        let attributes = attributes.clone();
        let mut entries = namespace.present_values(read, at)?;
        for (position, known) in attributes {
            if let (Some(entry), Some(Expiry::At(end_ms))) = (entries.get_mut(position as usize), known.expiry) {
                let ttl_s = lease_seconds(end_ms.saturating_sub(namespace.now_ms()));
                entry.lease =
                    self.lifetimes.entry(ttl_s).or_insert_with(|| namespace.new_lease(ttl_s)).0.cast_signed();
            }
        }
        Ok(Some(entries))
    }
}

/// Returns the seconds of the lease for the rest of a lifetime. They are rounded up to three digits, so that millions of
/// values need only some thousand leases.
fn lease_seconds(left_ms: u64) -> u64 {
    let seconds = left_ms.div_ceil(1000).max(1);
    seconds.next_multiple_of(10u64.pow(seconds.ilog10().saturating_sub(2)))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Status> {
    let done = spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| Status::internal(format!("the file of the snapshot cannot be used: {error}")))
}

/// Sends the file, and its hash at the end. No thread waits for the client.
async fn send_file(file: File, client: &Outbox<SnapshotResponse>) -> Result<(), Status> {
    let mut left = file.metadata().map_err(|error| Status::internal(error.to_string()))?.len();
    let mut file = file;
    let mut hash = Context::new(&SHA256);
    loop {
        let share = unless_stalled(client.budget.take()).await?.shrink(PART_BYTES);
        let size = PART_BYTES.min(usize::try_from(left).unwrap_or(PART_BYTES));
        let blob: Bytes = if size > 0 {
            let mut bytes = vec![0; size];
            (file, bytes) = blocking(move || {
                file.read_exact(&mut bytes)?;
                Ok((file, bytes))
            })
            .await?;
            hash.update(&bytes);
            bytes.into()
        } else {
            Bytes::copy_from_slice(hash.clone().finish().as_ref())
        };
        left -= size as u64;
        let part = SnapshotResponse { header: None, remaining_bytes: left, blob, version: RESTORES.into() };
        if unless_stalled(client.send_large(part, Some(share))).await?.is_err() || size == 0 {
            return Ok(());
        }
    }
}

async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, Status> {
    let stalled = |_| Status::deadline_exceeded("the client has read nothing of the snapshot for a minute");
    tokio::time::timeout(STALLED_AFTER, step).await.map_err(stalled)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_lease_is_at_most_a_hundredth_longer_than_the_seconds_of_a_lifetime() {
        let seconds = [0, 1, 1001, 999_000, 1_001_000, 86_400_001].map(super::lease_seconds);
        assert_eq!(seconds, [1, 1, 2, 999, 1010, 86_500]);
    }
}
