//! The rows of the cache by the hashes of their keys, in shards with a lock each.
//!
//! The library chooses the rows that stay. The locks are ours, so that [`Shards::warm`] can look many rows up without a lock
//! operation between them.

use std::hint::black_box;

use parking_lot::RwLock;
use quick_cache::{Weighter, unsync::Cache};

use super::Row;

/// The approximate memory of an entry in addition to its bytes.
const ENTRY_OVERHEAD: usize = 128;
/// The largest capacity of a shard. When a shard's table doubles, it is rebuilt while all users of the shard wait. For a
/// million rows this takes half a second.
const SHARD_BYTES: usize = 64 << 20;
/// The number of versions in a shard. Slots share them, so a write can keep the reader of another row from caching it.
const VERSIONS: usize = 32;
/// The rows that are warmed under one set of locks.
const WARMED_ROWS: usize = 32;
/// The size of a line in the processor's cache, and the lines that are warmed of a row. The processor foresees the rest.
const LINE_BYTES: usize = 64;
const WARMED_LINES: usize = 8;

pub(super) struct Shards {
    /// Their number is a power of two.
    shards: Box<[RwLock<Shard>]>,
    /// The size of the largest row that is cached.
    max_bytes: usize,
}

struct Shard {
    rows: Cache<u64, Row, Weight>,
    /// The numbers of changes, for groups of slots.
    versions: [u64; VERSIONS],
}

/// A slot that had no row. A reader may [fill](Shards::fill) it, unless the slot has changed since.
pub(super) struct Vacancy {
    slot: u64,
    version: u64,
}

struct Weight;

impl Weighter<u64, Row> for Weight {
    fn weight(&self, _: &u64, row: &Row) -> u64 {
        (row.bytes.len() + ENTRY_OVERHEAD) as u64
    }
}

impl Shards {
    pub(super) fn new(bytes: usize) -> Shards {
        let count = bytes.div_ceil(SHARD_BYTES).max(8).next_power_of_two();
        let each = bytes / count;
        let shard = |_| Shard { rows: Cache::with_weighter(each as u64, Weight), versions: [0; VERSIONS] };
        Shards {
            shards: (0..count).map(shard).map(RwLock::new).collect(),
            max_bytes: (each / 2).saturating_sub(ENTRY_OVERHEAD),
        }
    }

    /// Returns whether a row with this many bytes can be cached.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        bytes <= self.max_bytes
    }

    /// Returns the size of all entries, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().rows.weight()).sum()
    }

    pub(super) fn contains(&self, slot: u64) -> bool {
        self.of(slot).read().rows.contains_key(&slot)
    }

    pub(super) fn get(&self, slot: u64) -> Result<Row, Vacancy> {
        let shard = self.of(slot).read();
        shard.rows.get(&slot).cloned().ok_or_else(|| Vacancy { slot, version: shard.versions[group(slot)] })
    }

    /// Caches a row that a reader has loaded.
    pub(super) fn fill(&self, Vacancy { slot, version }: Vacancy, row: Row) {
        let mut shard = self.of(slot).write();
        if shard.versions[group(slot)] == version {
            shard.rows.insert(slot, row);
        }
    }

    /// Replaces or removes the row of a slot.
    pub(super) fn set(&self, slot: u64, row: Option<Row>) {
        let mut shard = self.of(slot).write();
        shard.versions[group(slot)] += 1;
        match row {
            Some(row) => shard.rows.insert(slot, row),
            None => drop(shard.rows.remove(&slot)),
        }
    }

    /// Removes all rows.
    pub(super) fn clear(&self) {
        self.shards.iter().for_each(|shard| shard.write().rows.clear());
    }

    /// Brings the rows of some slots into the processor's cache.
    ///
    /// A lookup waits for memory four times in a row. In a short loop, the processor waits for several lookups at once. An
    /// atomic operation in the loop would prevent that.
    pub(super) fn warm(&self, slots: &[u64]) {
        for slots in slots.chunks(WARMED_ROWS) {
            // Waiting for a lock while holding others could deadlock.
            let locked = Vec::from_iter(slots.iter().map(|slot| self.of(*slot).try_read()));
            let rows = Vec::from_iter(locked.iter().zip(slots).map(|(shard, slot)| shard.as_ref()?.rows.peek(slot)));
            for row in rows.into_iter().flatten() {
                let lines = row.bytes.iter().step_by(LINE_BYTES).take(WARMED_LINES).chain(row.bytes.last());
                black_box(lines.fold(0, |all, byte| all | byte));
            }
        }
    }

    fn of(&self, slot: u64) -> &RwLock<Shard> {
        &self.shards[(slot >> 32) as usize & (self.shards.len() - 1)]
    }
}

fn group(slot: u64) -> usize {
    slot as usize % VERSIONS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warming_changes_nothing_and_waits_for_no_writer() {
        let shards = Shards::new(1 << 20);
        let slots = Vec::from_iter((0..100).map(|number| number << 32));
        for (size, slot) in slots.iter().enumerate().step_by(3) {
            shards.set(*slot, Some(Row::new(b"", &vec![7; size * 10], 0)));
        }
        let before = shards.bytes();
        let writer = shards.of(0).write();
        shards.warm(&slots);
        drop(writer);
        assert_eq!(shards.bytes(), before);
    }
}
