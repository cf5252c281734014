//! The trait that both stores implement.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::NamespaceId;

use crate::{Batch, Counts, Family, SideCache, StoreError};

/// An iterator over keys and values in order. It reads them as needed and ends after an error.
pub type Scan<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), StoreError>> + Send + 'a>;

/// A function that gets the key and the value of a row, and returns whether it wants the next one.
pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// Rows of a family, from the first key up to the second.
pub type RowRange = (Family, Bytes, Bytes);

/// A readable state of a store.
pub trait View {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns the keys from `from`, inclusive, to `to`, exclusive, or to the end, in ascending
    /// order. The scan shows the state at the time of the call, regardless of later writes.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError>;

    /// Returns the same keys as [`View::scan`] in descending order.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError>;

    /// Shows the rows of [`View::scan`] to a function, until it returns `false`. A store need not copy them for that.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn visit(&self, family: Family, from: &[u8], to: &[u8], visitor: Visitor<'_>) -> Result<(), StoreError> {
        for row in self.scan(family, from, Some(to))? {
            let (key, value) = row?;
            if !visitor(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    /// Brings the cached records of some keys into the processor's cache, because they are about to be read. Together they
    /// arrive sooner than one by one. This is only a hint, and never reads the disk.
    fn warm(&self, _namespace: NamespaceId, _keys: &mut dyn Iterator<Item = &Bytes>) {}

    /// Returns the counts that earlier readers have left, if the store keeps them.
    fn counts(&self) -> Option<Counts> {
        None
    }

    /// Returns a new, empty cache that shares the memory of the store's cache, if the store has one.
    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        None
    }
}

/// The state of a store at one point in time. While it exists, it keeps the store open and takes
/// disk space.
pub trait Snapshot: View + Send + Sync {}

impl<T: View + Send + Sync> Snapshot for T {}

/// An ordered store of bytes with a write-ahead log.
///
/// Both implementations guarantee these invariants, and the conformance suite checks them:
/// - A batch is visible immediately and completely to every reader that begins after
///   [`Store::write`] has returned.
/// - A prefix of all batches survives a crash, in the order in which they were written. It includes
///   at least every batch that was written before a successful [`Store::sync`].
/// - After a failed write or sync, every later one fails with [`StoreError::Poisoned`]. Reads still
///   work.
pub trait Store: View + Send + Sync + 'static {
    /// Applies a batch atomically. It is durable only after the next [`Store::sync`], for which
    /// this function never waits.
    ///
    /// # Errors
    /// As above. After a restart, the batch may exist or not.
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// Stores the records of a large batch durably, past the log and the caches, if it can. Returns the rest of the batch. The
    /// records must ascend, in a range that was never read or written. This blocks the thread.
    fn ingest(&self, batch: Batch) -> Batch {
        batch
    }

    /// Joins the small tables that [`Store::ingest`] has left in a range, in the background. Each of them takes an open file.
    fn merge_tables(&self, _range: RowRange) {}

    /// Waits until everything written before the call is durable. This blocks the thread for an
    /// fsync.
    ///
    /// # Errors
    /// As above. After a restart, the writes since the last sync may exist or not.
    fn sync(&self) -> Result<(), StoreError>;

    /// Returns the bytes per second that each namespace should write at most, if flushes or compactions are behind.
    fn write_rate(&self) -> Option<u64> {
        None
    }

    /// Returns the position of the log when the store was opened. Positions rise with each write. On
    /// a disk that keeps its promises, this one is at least as high as every position that
    /// [`Store::synced`] has ever returned, whatever has ended the process before.
    fn opened(&self) -> u64;

    /// Returns the position up to which the log is durable.
    fn synced(&self) -> u64;

    /// Returns whether recently requested rows were not in memory, so that it is worthwhile to
    /// [prefetch](crate::prefetch()) others.
    fn is_cold(&self) -> bool {
        false
    }

    /// Returns whether a row of [`Family::Data`], or its absence, can probably be determined
    /// without waiting for the disk.
    fn holds(&self, _key: &[u8]) -> bool {
        true
    }

    /// Returns the current state of the store.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// Returns the free space of the disk, in bytes.
    ///
    /// # Errors
    /// If the system returns an error.
    fn free_space(&self) -> Result<u64, StoreError>;

    /// Returns the space that flushes and one compaction may need before they free any, in bytes.
    /// It costs more than [`Store::free_space`].
    fn working_space(&self) -> u64 {
        0
    }

    /// Reclaims the space of deleted rows soon, because the disk is full.
    fn reclaim(&self) {}

    /// Reclaims the space of deleted and replaced rows in some ranges soon.
    fn reclaim_ranges(&self, _ranges: &[RowRange]) {}

    /// Returns the size that a range has in table files, approximately, or `None` for a store without tables.
    fn table_bytes(&self, _range: &RowRange) -> Option<u64> {
        None
    }

    /// Returns whether reads take real time. Those of the simulation take none, and must stay on its thread.
    fn reads_block(&self) -> bool {
        false
    }

    /// Returns the counters for metrics.
    fn stats(&self) -> StoreStats;

    /// Returns the state of the tables for metrics, or `None` for a store without tables. It costs
    /// more than [`Store::stats`].
    fn tables(&self) -> Option<Tables> {
        None
    }

    /// Returns the failure after which the store refuses writes, if there was one.
    fn poisoned(&self) -> Option<StoreError>;
}

/// The metrics of a store. Counters start when it is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Batches written.
    pub writes: u64,
    /// Bytes of keys and values written.
    pub written_bytes: u64,
    /// Syncs done.
    pub syncs: u64,
    /// The time spent in syncs, in microseconds. Zero for the in-memory twin.
    pub sync_us: u64,
    /// The memory of memtables, caches and table readers, in bytes.
    pub memory_bytes: u64,
    /// The size of all table files; for the in-memory twin, of all keys and values.
    pub disk_bytes: u64,
    /// The size of the data that waits for compaction.
    pub pending_compaction_bytes: u64,
    /// The estimated number of records.
    pub data_keys: u64,
    /// Whether writes are slowed down or stopped until compaction has caught up.
    pub stalled: bool,
}

/// The state of the tables. Counters start when the store is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    /// The tables of each family.
    pub families: Vec<FamilyTables>,
    /// The used size of the block cache, in bytes.
    pub cache_used: u64,
    /// The part of it that cannot be released now.
    pub cache_pinned: u64,
    /// The capacity of the block cache, in bytes.
    pub cache_capacity: u64,
    /// The number of running flushes.
    pub flushes: u64,
    /// The number of running compactions.
    pub compactions: u64,
    /// The number of failed flushes and compactions.
    pub background_errors: u64,
    /// How often writes were slowed down, so that compaction could catch up.
    pub slowdowns: u64,
    /// How often writes were stopped for the same reason.
    pub stops: u64,
}

/// The tables of one family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FamilyTables {
    /// The family.
    pub family: Family,
    /// The size of the data in memory that is not in table files yet.
    pub memtable_bytes: u64,
    /// The levels, from 0 to the deepest one with a file. Level 0 is always included.
    pub levels: Vec<Level>,
}

/// The table files of one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level {
    /// The number of files.
    pub files: u64,
    /// The size of the files, in bytes.
    pub bytes: u64,
}
