//! Compaction under load: its settings for the present size of values, and the rate of writes that it can follow.
//!
//! A compaction of level 0 rewrites the whole level below it. Large values fill a table in a moment, so level 0 then gathers more
//! tables for each compaction. Small values keep few tables, because their reads cost more than their compactions.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rocksdb::{DB, properties};

use super::handle;
use crate::{Batch, Edit, Family};

/// The families that grow with the writes of clients.
const BUSY: [Family; 4] = [Family::Data, Family::RaftLog, Family::Namespace, Family::Origin];
/// The time between two looks at the backlog.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The size of the records after which their mean size is judged.
const SAMPLE_BYTES: u64 = 128 << 20;
/// Larger compactions need this much free disk space.
const ROOMY_BYTES: u64 = 4 << 30;
/// The rate of each namespace when a backlog begins, in bytes per second.
const FIRST_RATE: f64 = (64 << 20) as f64;
/// The tables in level 0 from which RocksDB delays all writes, and from which it stops them.
pub(super) const STALLS_AT: [i32; 2] = [64, 80];

/// The settings for one size of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The tables in level 0 at which a compaction begins.
    pub(super) tables: u64,
    /// The size of the level below it, and of each other compaction.
    pub(super) compaction_bytes: u64,
}

pub(super) const SMALL_VALUES: Shape = Shape { tables: 4, compaction_bytes: 128 << 20 };
const LARGE_VALUES: Shape = Shape { tables: 20, compaction_bytes: 256 << 20 };

pub(super) struct Tuner {
    /// The records that were written since their size was judged.
    records: AtomicU64,
    record_bytes: AtomicU64,
    /// The limit for each namespace in bytes per second, or 0 for none.
    rate: AtomicU64,
    shape: Mutex<Shape>,
    looked: Mutex<Instant>,
}

impl Tuner {
    pub(super) fn new() -> Tuner {
        Tuner {
            records: AtomicU64::new(0),
            record_bytes: AtomicU64::new(0),
            rate: AtomicU64::new(0),
            shape: SMALL_VALUES.into(),
            looked: Instant::now().into(),
        }
    }

    pub(super) fn shape(&self) -> Shape {
        *self.shape.lock()
    }

    /// See [`Store::write_rate`](crate::Store::write_rate).
    pub(super) fn write_rate(&self) -> Option<u64> {
        Some(self.rate.load(Relaxed)).filter(|rate| *rate > 0)
    }

    /// Counts the records of a written batch, and looks at the backlog from time to time.
    pub(super) fn note(&self, db: &DB, batch: &Batch) {
        let mut records = 0;
        let mut bytes = 0;
        for edit in batch.edits() {
            if let Edit::Put(Family::Data, _, record) = edit {
                records += 1;
                bytes += record.len() as u64;
            }
        }
        self.records.fetch_add(records, Relaxed);
        self.record_bytes.fetch_add(bytes, Relaxed);

        let Some(mut looked) = self.looked.try_lock().filter(|looked| looked.elapsed() >= LOOK_EVERY) else { return };
        *looked = Instant::now();
        let tables = highest(db, &properties::num_files_at_level(0));
        let memtables = highest(db, properties::NUM_IMMUTABLE_MEM_TABLE);
        self.rate.store(self.shape().write_rate(tables, memtables).unwrap_or(0), Relaxed);
    }

    /// Changes the settings if the size of the values has changed. RocksDB syncs a file for that, which blocks the thread.
    pub(super) fn adapt(&self, db: &DB, free_space: impl FnOnce() -> u64) {
        if self.record_bytes.load(Relaxed) < SAMPLE_BYTES {
            return;
        }
        let mean_bytes = self.record_bytes.swap(0, Relaxed) / self.records.swap(0, Relaxed).max(1);
        let shape = self.shape().next(mean_bytes, free_space());
        if std::mem::replace(&mut *self.shape.lock(), shape) == shape {
            return;
        }
        let tables = shape.tables.to_string();
        let bytes = shape.compaction_bytes.to_string();
        let options = [
            ("level0_file_num_compaction_trigger", &*tables),
            ("max_bytes_for_level_base", &*bytes),
            ("max_compaction_bytes", &*bytes),
        ];
        for family in BUSY.into_iter().filter_map(|family| handle(db, family).ok()) {
            if let Err(error) = db.set_options_cf(family, &options) {
                tracing::warn!(%error, "cannot adapt the compactions to the size of the values");
            }
        }
    }
}

impl Shape {
    fn next(self, mean_bytes: u64, free_space: u64) -> Shape {
        match mean_bytes {
            _ if free_space < ROOMY_BYTES => SMALL_VALUES,
            ..600 => SMALL_VALUES,
            600..1000 => self,
            1000.. => LARGE_VALUES,
        }
    }

    /// Returns the limit for so many `tables` in level 0, and `memtables` that wait for a flush. It falls steeply, so the
    /// writers settle at the rate that the disk can follow.
    fn write_rate(self, tables: u64, memtables: u64) -> Option<u64> {
        // While a compaction runs, its tables still count.
        let late_tables = tables.saturating_sub(2 * self.tables + 4);
        let halvings = (late_tables as f64 / 2.5).max(memtables.saturating_sub(2) as f64 * 1.5).min(8.0);
        (halvings > 0.0).then(|| (FIRST_RATE / halvings.exp2()) as u64)
    }
}

fn highest(db: &DB, property: &properties::PropName) -> u64 {
    let of = |family| db.property_int_value_cf(handle(db, family).ok()?, property).ok()?;
    BUSY.into_iter().filter_map(of).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{RocksOptions, RocksStore},
        *,
    };
    use crate::Store;

    #[test]
    fn large_values_get_larger_compactions_if_the_disk_has_room() {
        assert_eq!(SMALL_VALUES.next(4096, ROOMY_BYTES), LARGE_VALUES);
        assert_eq!(LARGE_VALUES.next(4096, ROOMY_BYTES - 1), SMALL_VALUES);
        assert_eq!(LARGE_VALUES.next(300, ROOMY_BYTES), SMALL_VALUES);
    }

    #[test]
    fn writers_slow_down_before_rocksdb_stalls() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksOptions::default()).unwrap();
        let data = handle(&store.db, Family::Data).unwrap();
        // No compaction begins.
        store.db.set_options_cf(data, &[("level0_file_num_compaction_trigger", "60")]).unwrap();
        let write_table = || {
            let mut batch = Batch::new();
            batch.put(Family::Data, "k", "v");
            *store.tuner.looked.lock() -= LOOK_EVERY;
            store.write(batch).unwrap();
            store.db.flush_cf(data).unwrap();
            store.write_rate()
        };
        let rates = Vec::from_iter(std::iter::repeat_with(write_table).take(33));
        assert_eq!([rates[12], rates[17], rates[32]], [None, Some(16 << 20), Some(256 << 10)]);
        assert!(!store.stats().stalled);

        store.db.compact_range_cf(data, None::<&[u8]>, None::<&[u8]>);
        assert_eq!(write_table(), None);
    }
}
