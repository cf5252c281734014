//! The in-memory twin of the RocksDB store. It gives the same guarantees, and it can crash and fail
//! on demand.

use std::{fmt, ops::Bound, sync::Arc};

use bytes::Bytes;
use duet_proto::{next_key, portion::Portion};
use imbl::OrdMap;
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{
    Batch, Counts, Edit, Family, Scan, SideCache, Snapshot, Store, StoreError, StoreStats, View, counts::CountedParts,
};

/// The tables as persistent maps, and the number of batches in them. A snapshot is then free, and a
/// crash chooses between two versions. A snapshot also has its counts.
#[derive(Clone, Default)]
struct Tables([OrdMap<Bytes, Bytes>; Family::ALL.len()], u64, Option<Counts>);

impl Tables {
    fn family(&self, family: Family) -> &OrdMap<Bytes, Bytes> {
        &self.0[family as usize]
    }

    fn apply(&mut self, batch: &Batch) {
        self.1 += 1;
        for edit in batch.edits() {
            match edit {
                Edit::Put(family, key, value) => {
                    self.0[*family as usize].insert(key.clone(), value.clone());
                }
                Edit::Delete(family, key) => {
                    self.0[*family as usize].remove(key);
                }
                Edit::DeleteRange(family, from, to) => {
                    let table = &mut self.0[*family as usize];
                    let deleted: Vec<Bytes> = table.range(from.clone()..to.clone()).map(|(k, _)| k.clone()).collect();
                    for key in deleted {
                        table.remove(&key);
                    }
                }
            }
        }
    }
}

impl View for Tables {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.family(family).get(key).cloned())
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        Ok(Box::new(RangeIter::new(self.family(family).clone(), from, to)))
    }

    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        Ok(Box::new(RangeIter::new(self.family(family).clone(), from, to).rev()))
    }

    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        Some(Arc::new(SmallCache::default()))
    }

    fn counts(&self) -> Option<Counts> {
        self.2.clone()
    }
}

/// A side cache that loses all entries when it is full.
#[derive(Debug, Default)]
struct SmallCache(Mutex<OrdMap<Bytes, Bytes>>);

impl SideCache for SmallCache {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.lock().get(key).cloned()
    }

    fn set(&self, key: &[u8], value: Option<&[u8]>) {
        const ENTRIES: Portion = Portion::new("entries of a side cache", 1024, 6);
        let mut entries = self.0.lock();
        entries.remove(key);
        if entries.len() >= ENTRIES.get() {
            entries.clear();
        }
        entries.extend(value.map(|value| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
    }
}

/// An iterator over a range of a map that it owns. Both ends move inwards.
struct RangeIter {
    table: OrdMap<Bytes, Bytes>,
    low: Bound<Bytes>,
    high: Bound<Bytes>,
}

impl RangeIter {
    fn new(table: OrdMap<Bytes, Bytes>, from: &[u8], to: Option<&[u8]>) -> RangeIter {
        // The range function of the map panics if the bounds are crossed. Such a range is empty.
        let table = if to.is_some_and(|to| to <= from) { OrdMap::new() } else { table };
        let high = to.map_or(Bound::Unbounded, |to| Bound::Excluded(Bytes::copy_from_slice(to)));
        RangeIter { table, low: Bound::Included(Bytes::copy_from_slice(from)), high }
    }

    fn step(&mut self, forward: bool) -> Option<Result<(Bytes, Bytes), StoreError>> {
        let found = {
            let mut range = self.table.range((self.low.clone(), self.high.clone()));
            let entry = if forward { range.next() } else { range.next_back() };
            entry.map(|(k, v)| (k.clone(), v.clone()))
        };
        let Some((key, value)) = found else {
            self.table = OrdMap::new();
            return None;
        };
        if forward {
            // As an inclusive bound, the next possible key never crosses `high`.
            self.low = Bound::Included(next_key(&key));
        } else {
            self.high = Bound::Excluded(key.clone());
        }
        Some(Ok((key, value)))
    }
}

impl Iterator for RangeIter {
    type Item = Result<(Bytes, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

impl DoubleEndedIterator for RangeIter {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

/// A fault of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The next write fails and has no effect.
    Write,
    /// The next sync fails. A later crash may keep or lose the unsynced writes.
    Sync,
    /// Every write fails until the store has crashed and was opened again.
    Full,
}

#[derive(Default)]
struct State {
    now: Tables,
    durable: Tables,
    unsynced: Vec<Batch>,
    fault: Option<Fault>,
    poison: Option<StoreError>,
    opened: u64,
    free: u64,
    write_rate: Option<u64>,
    stats: StoreStats,
}

/// The in-memory twin of the RocksDB store.
///
/// A crash returns the store that a restarted node would find. From then on, the old handle returns
/// only [`StoreError::Closed`], so that tasks from before the crash cannot use the new store.
pub struct MemoryStore {
    state: Mutex<State>,
    counted: Arc<CountedParts>,
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("MemoryStore").field("stats", &state.stats).field("unsynced", &state.unsynced.len()).finish()
    }
}

impl MemoryStore {
    /// The free space until [`MemoryStore::set_free_space`] changes it, in bytes.
    pub const FREE: u64 = 1 << 40;

    /// Returns an empty store.
    #[must_use]
    #[allow(clippy::new_ret_no_self, reason = "a store is shared from its first moment")]
    pub fn new() -> Arc<MemoryStore> {
        MemoryStore::with_tables(Tables::default())
    }

    fn with_tables(tables: Tables) -> Arc<MemoryStore> {
        let opened = tables.1;
        let now = tables.clone();
        let state = State { now, durable: tables, opened, free: MemoryStore::FREE, ..State::default() };
        Arc::new(MemoryStore { state: Mutex::new(state), counted: Arc::default() })
    }

    /// Cuts the power. A prefix of the unsynced writes survives, chosen by `seed`, because the end
    /// of an ordered log may or may not have reached the disk. This handle is closed afterwards.
    #[must_use = "the disk lives on in what is returned"]
    pub fn crash(&self, seed: u64) -> Arc<MemoryStore> {
        let mut state = self.lock();
        let kept = ChaCha8Rng::seed_from_u64(seed).random_range(0..=state.unsynced.len());
        let mut tables = std::mem::take(&mut state.durable);
        for batch in &state.unsynced[..kept] {
            tables.apply(batch);
        }
        MemoryStore::reopened(state, tables)
    }

    /// Kills the process but not the machine. All writes survive, as if the log's buffer had just
    /// been handed to the system. RocksDB may lose that buffer; use [`MemoryStore::crash`] for this
    /// case. This handle is closed afterwards.
    #[must_use = "the disk lives on in what is returned"]
    pub fn kill(&self) -> Arc<MemoryStore> {
        let mut state = self.lock();
        let tables = std::mem::take(&mut state.now);
        MemoryStore::reopened(state, tables)
    }

    /// Copies the disk of a running machine with all writes, as a snapshot of a disk does. This
    /// handle stays in use.
    #[must_use]
    pub fn copy(&self) -> Arc<MemoryStore> {
        MemoryStore::with_tables(self.lock().now.clone())
    }

    fn reopened(mut old: MutexGuard<'_, State>, tables: Tables) -> Arc<MemoryStore> {
        let free = old.free;
        *old = State { poison: Some(StoreError::Closed), ..State::default() };
        let store = MemoryStore::with_tables(tables);
        store.lock().free = free;
        store
    }

    /// Arms a fault.
    pub fn fail(&self, fault: Fault) {
        self.lock().fault = Some(fault);
    }

    /// Sets the result of [`Store::free_space`], in bytes.
    pub fn set_free_space(&self, bytes: u64) {
        self.lock().free = bytes;
    }

    /// Sets the result of [`Store::write_rate`], until the store is opened again.
    pub fn set_write_rate(&self, rate: Option<u64>) {
        self.lock().write_rate = rate;
    }

    /// Returns the synced data, which every [`MemoryStore::crash`] keeps.
    #[must_use]
    pub fn durable(&self) -> Arc<dyn Snapshot> {
        Arc::new(self.lock().durable.clone())
    }

    /// Flips a bit in the last byte of a key's value, on disk and in memory. Returns whether the
    /// value existed and had bytes.
    pub fn damage(&self, family: Family, key: &[u8]) -> bool {
        let mut state = self.lock();
        let State { now, durable, .. } = &mut *state;
        let mut found = false;
        for tables in [now, durable] {
            if let Some(value) = tables.0[family as usize].get_mut(key) {
                let mut bytes = value.to_vec();
                if let Some(last) = bytes.last_mut() {
                    *last ^= 1;
                    found = true;
                }
                *value = bytes.into();
            }
        }
        found
    }

    /// Returns the number of batches written since the last sync.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.lock().unsynced.len()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// Returns the readable data. A failed disk can still be read, a crashed one cannot. Otherwise
    /// a task from before the crash could take a lost disk for an absent key.
    fn alive(&self) -> Result<&Tables, StoreError> {
        if self.poison == Some(StoreError::Closed) { Err(StoreError::Closed) } else { Ok(&self.now) }
    }

    fn healthy(&self) -> Result<(), StoreError> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    /// Triggers the armed fault if it has this kind. The store is then poisoned.
    fn trigger(&mut self, kind: Fault, error: StoreError) -> Result<(), StoreError> {
        if self.fault != Some(kind) {
            return Ok(());
        }
        self.fault = None;
        self.poison = Some(error.poison());
        Err(error)
    }
}

impl View for MemoryStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.lock().alive()?.get(family, key)
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        let table = self.lock().alive()?.family(family).clone();
        Ok(Box::new(RangeIter::new(table, from, to)))
    }

    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        let table = self.lock().alive()?.family(family).clone();
        Ok(Box::new(RangeIter::new(table, from, to).rev()))
    }

    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        self.lock().now.side_cache()
    }

    fn counts(&self) -> Option<Counts> {
        // A count from a crashed store must fail like its other reads.
        self.lock().alive().is_ok().then(|| self.counted.for_view())
    }
}

impl Store for MemoryStore {
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut state = self.lock();
        state.healthy()?;
        state.trigger(Fault::Write, StoreError::Io { what: "a write failed, as asked".into() })?;
        state.trigger(Fault::Full, StoreError::Full { what: "a write found no room, as asked".into() })?;
        state.stats.writes += 1;
        state.stats.written_bytes += batch.bytes() as u64;
        let _writing = self.counted.begin_write(&batch);
        state.now.apply(&batch);
        state.unsynced.push(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut state = self.lock();
        state.healthy()?;
        state.trigger(Fault::Sync, StoreError::Io { what: "a sync failed, as asked".into() })?;
        state.stats.syncs += 1;
        state.durable = state.now.clone();
        state.unsynced.clear();
        Ok(())
    }

    fn write_rate(&self) -> Option<u64> {
        self.lock().write_rate
    }

    fn opened(&self) -> u64 {
        self.lock().opened
    }

    fn synced(&self) -> u64 {
        self.lock().durable.1
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        let counts = self.counts();
        let Tables(families, batches, _) = self.lock().now.clone();
        Arc::new(Tables(families, batches, counts))
    }

    fn free_space(&self) -> Result<u64, StoreError> {
        Ok(self.lock().free)
    }

    fn stats(&self) -> StoreStats {
        let state = self.lock();
        let size = |table: &OrdMap<Bytes, Bytes>| table.iter().map(|(k, v)| (k.len() + v.len()) as u64).sum::<u64>();
        StoreStats {
            disk_bytes: state.now.0.iter().map(size).sum(),
            data_keys: state.now.family(Family::Data).len() as u64,
            ..state.stats
        }
    }

    fn poisoned(&self) -> Option<StoreError> {
        self.lock().poison.clone()
    }
}
