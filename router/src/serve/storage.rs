//! The disk space of the namespaces on this node, its quota, and other reads that take long.
//!
//! The engines count only present values. Everything else is measured when a quota or an operator needs it, on another
//! thread than those that serve requests.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duet_engine_strong::Handle as Strong;
use duet_proto::{
    DataRequest, EpochId, Error, Hidden, Mode, NamespaceId, NamespaceName, Op, QuotaLimit, Storage, planted_bug,
};
use duet_store::{StoreError, disk_space, only_deletes};
use parking_lot::Mutex;
use tokio::{
    sync::{RwLock, Semaphore},
    time::Instant,
};

use super::{Serving, reservations};
use crate::{
    catalog::{NamespaceRecord, View},
    cluster::{Cluster, engines},
};

/// Long reads of one namespace that run at the same time.
const LONG_READS: usize = 2;
/// A measurement is valid for this time, or for [`VALID_FACTOR`] times its own duration if that is longer.
const VALID: Duration = Duration::from_millis(500);
const VALID_FACTOR: u32 = 30;
/// The space of a change beside its key and value, roughly, in bytes.
const ROW_BYTES: u64 = 100;
/// The shortest time between two compactions of a namespace at its quota, and the bytes for each second more.
const RECLAIM_PAUSE: Duration = Duration::from_secs(10);
const RECLAIM_RATE: u64 = 10 << 20;

/// The meters of the namespaces that have needed one.
#[derive(Debug, Default)]
pub(crate) struct Meters(Mutex<BTreeMap<NamespaceId, Arc<Meter>>>);

/// The measurements of one namespace.
#[derive(Debug)]
pub(crate) struct Meter {
    long_reads: Arc<Semaphore>,
    /// Held by all writes under a quota of keys or bytes; see `reservations.rs`.
    pub(crate) writes: Arc<RwLock<()>>,
    space: Cached<u64>,
    /// The bytes that this node has admitted since it measured `space`.
    admitted: AtomicU64,
    reclaimed: Mutex<Option<Instant>>,
    hidden: Cached<HiddenRows>,
    /// Whether writes with a receipt or a mark have passed since `hidden` was measured for a refusal.
    pub(super) has_new_receipts: AtomicBool,
}

/// A count of the rows that the quotas of keys and bytes leave out.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HiddenRows {
    counted: Hidden,
    /// The table's [freed rows](duet_store::Table::freed) before the count.
    freed: Hidden,
}

impl HiddenRows {
    /// Returns the rows that are certainly still there. With those that have gone, a write would pass a full quota.
    pub(super) fn at_least(self, cluster: &Cluster, id: NamespaceId) -> Hidden {
        planted_bug!(cluster, HiddenRowsStay, return self.counted);
        let freed = cluster.strong.feed(id).freed();
        let left =
            |counted: u64, then, now: u64| now.checked_sub(then).map_or(0, |gone| counted.saturating_sub(gone));
        Hidden {
            keys: left(self.counted.keys, self.freed.keys, freed.keys),
            bytes: left(self.counted.bytes, self.freed.bytes, freed.bytes),
        }
    }

    /// Returns whether a new count may find more than [`HiddenRows::at_least`].
    pub(super) fn are_uncertain(self, cluster: &Cluster, id: NamespaceId) -> bool {
        self.at_least(cluster, id) != self.counted
    }
}

/// The result of a measurement, and the end of its validity.
#[derive(Debug, Default)]
struct Cached<T> {
    last: Mutex<Option<(T, Instant)>>,
    measuring: tokio::sync::Mutex<()>,
}

impl Meters {
    pub(crate) fn of(&self, id: NamespaceId) -> Arc<Meter> {
        let new = || {
            let (writes, space, admitted, reclaimed, hidden) = Default::default();
            Arc::new(Meter {
                long_reads: Semaphore::new(LONG_READS).into(),
                writes,
                space,
                admitted,
                reclaimed,
                hidden,
                has_new_receipts: AtomicBool::new(false),
            })
        };
        self.0.lock().entry(id).or_insert_with(new).clone()
    }

    pub(crate) fn forget(&self, id: NamespaceId) {
        self.0.lock().remove(&id);
    }
}

impl<T: Copy> Cached<T> {
    /// Returns the last result if it `suffices`, and is valid or about to be renewed. Otherwise measures again.
    async fn get(
        &self,
        suffices: impl Fn(T) -> bool,
        measure: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let last = || self.last.lock().filter(|(value, _)| suffices(*value));
        let is_valid = |(_, until): &(T, Instant)| Instant::now() < *until;
        if let Some((value, _)) = last().filter(|last| is_valid(last) || self.measuring.try_lock().is_err()) {
            return Ok(value);
        }
        let _measuring = self.measuring.lock().await;
        let began = Instant::now();
        if let Some((value, _)) = last().filter(is_valid) {
            return Ok(value);
        }
        let value = measure.await?;
        *self.last.lock() = Some((value, Instant::now() + VALID.max(began.elapsed() * VALID_FACTOR)));
        Ok(value)
    }
}

/// Runs a read whose work grows with the namespace. It delays only other such reads of the same namespace.
pub(crate) async fn long_read<T: Send + 'static>(
    serving: &Serving,
    id: NamespaceId,
    read: impl FnOnce(&Strong) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Error> {
    let turn = serving.meters.of(id).long_reads.clone().acquire_owned().await;
    // The turn lasts as long as the read, also if its client leaves.
    engines::off_thread(&serving.cluster, move |strong| read(strong).inspect(|_| drop(turn))).await
}

/// Refuses a write if the namespace has reached its quota of disk space.
pub(super) async fn check_disk_quota(
    serving: &Serving,
    record: &NamespaceRecord,
    limit: u64,
    request: &DataRequest,
    deadline: Instant,
) -> Result<(), Error> {
    let cluster = &*serving.cluster;
    let op = &request.op;
    let live = engines::amount(cluster, record.id);
    let mut used = disk_space(serving, record.id, limit).await?;
    planted_bug!(cluster, HistoryNotCounted, used = live.bytes.unwrap_or_default());
    let most = match record.mode {
        _ if !only_deletes(op) => limit,
        // While a member is away, even the delete of a missing key leaves a tombstone.
        Mode::Eventual if !matches!(op, Op::Lease { .. }) => {
            limit.saturating_add(live.bytes.unwrap_or(used) + live.keys * ROW_BYTES).saturating_mul(4)
        }
        _ => u64::MAX,
    };
    if used >= most && !reservations::is_retry(cluster, record, request, deadline).await? {
        return Err(Error::QuotaExceeded { namespace: request.namespace.clone(), quota: QuotaLimit::Disk(limit) });
    }
    serving.meters.of(record.id).admitted.fetch_add(op.written_bytes() as u64 + ROW_BYTES, Relaxed);
    Ok(())
}

/// Returns the disk space of a namespace. It is measured early if the writes since the last time may have reached the
/// limit.
async fn disk_space(serving: &Serving, id: NamespaceId, limit: u64) -> Result<u64, Error> {
    let meter = serving.meters.of(id);
    let suffices = |used: u64| used >= limit || meter.admitted.load(Relaxed) < (limit - used).max(limit / 16);
    let measure = async {
        let admitted = meter.admitted.load(Relaxed);
        let space =
            engines::off_thread(&serving.cluster, move |strong| disk_space::measure(&**strong.store(), id)).await?;
        meter.admitted.fetch_sub(admitted, Relaxed);
        // Replaced rows must not keep a namespace at its quota.
        let mut reclaimed = meter.reclaimed.lock();
        let pause = RECLAIM_PAUSE + Duration::from_secs(space.bytes / RECLAIM_RATE);
        if space.is_estimate && space.bytes >= limit && reclaimed.is_none_or(|at| at.elapsed() >= pause) {
            *reclaimed = Some(Instant::now());
            serving.cluster.strong.store().reclaim_ranges(&disk_space::ranges(id));
        }
        Ok(space.bytes)
    };
    meter.space.get(suffices, measure).await
}

/// Returns the last measurements of the namespaces with a quota of space, and renews them in the background.
pub(crate) fn last_known(serving: &Arc<Serving>) -> Vec<Storage> {
    let cluster = &*serving.cluster;
    let view = cluster.view();
    let last = view.namespaces.iter().filter_map(|(name, entry)| {
        let id = entry.record.id;
        let state = serving.clone();
        let limit = view.settings_of(id).max_disk.filter(|_| engines::serves(cluster, &entry.record))?;
        tokio::spawn(async move { disk_space(&state, id, limit).await });
        let disk = serving.meters.of(id).space.last.lock().map(|(used, _)| used);
        Some(Storage { namespace: name.clone(), quota: Some(limit), disk, hidden: Hidden::default() })
    });
    last.collect()
}

/// Returns the rows that the quotas of keys and bytes leave out. A strong namespace sweeps them at once.
pub(super) async fn hidden(
    serving: &Serving,
    record: &NamespaceRecord,
    is_outdated: bool,
) -> Result<HiddenRows, Error> {
    let cluster = &*serving.cluster;
    let id = record.id;
    let count = async {
        let freed = cluster.strong.feed(id).freed();
        if record.mode == Mode::Strong {
            cluster.strong.write_applied(EpochId { namespace: id, epoch: record.epoch }).await;
        }
        Ok(HiddenRows { counted: engines::off_thread(cluster, move |strong| strong.hidden(id)).await?, freed })
    };
    serving.meters.of(id).hidden.get(|_| !is_outdated, count).await
}

/// Returns the space of one namespace, or of all with a quota of space.
pub(crate) async fn list(
    serving: &Serving,
    view: &View,
    only: Option<&NamespaceName>,
) -> Result<Vec<Storage>, Error> {
    let mut all = Vec::new();
    for (name, entry) in &view.namespaces {
        let record = &entry.record;
        let quota = view.settings_of(entry.record.id).max_disk;
        if only.map_or(!view.settings_of(record.id).is_metered(), |only| only != name) {
            continue;
        }
        let mut storage = Storage { namespace: name.clone(), quota, disk: None, hidden: Hidden::default() };
        if engines::serves(&serving.cluster, record) {
            storage.hidden = hidden(serving, record, false).await?.at_least(&serving.cluster, record.id);
            if only.is_some() || quota.is_some() {
                storage.disk = Some(disk_space(serving, record.id, quota.unwrap_or(u64::MAX)).await?);
            }
        }
        all.push(storage);
    }
    Ok(all)
}
