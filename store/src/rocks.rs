//! The store on RocksDB.
//!
//! The directory has RocksDB's folder `db/` and the file `synced`. That file has twelve bytes with
//! a lower bound for the sequence number up to which the log is synced.
//!
//! RocksDB recovers the log up to the first damage. That is right if a power failure has cut off
//! the end. But it does the same for damage in the middle of the log: it opens without everything
//! after the damage, including votes and acknowledged writes. The bound distinguishes the two
//! cases. It is written after each sync but never synced itself. Any version of it that survives is
//! therefore a correct lower bound.

mod block_cache;
mod cold;
mod ingest;
mod log_ends;
mod reclaim;
mod scan;
mod sparse;
mod table_format;
mod tuning;
mod watermark;
mod working_space;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, DirBuilder, File},
    io,
    num::NonZero,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

use bytes::Bytes;
use duet_proto::NamespaceId;
use parking_lot::Mutex;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, ErrorKind, LiveFile, Options,
    WriteBatch, WriteOptions, properties,
};
use self_cell::self_cell;

use self::{
    block_cache::BlockCache,
    cold::{Cold, in_memory},
    reclaim::Reclaimer,
    scan::Source,
    sparse::{Direction, SparseRanges},
    tuning::{SMALL_VALUES, STALLS_AT, Tuner},
    watermark::Watermark,
};
use crate::{
    Batch, Counts, Edit, Family, FamilyTables, Level, RowRange, Scan, SideCache, Snapshot, Store, StoreError,
    StoreStats, Tables, View, Visitor, blocking_wait::blocking_wait, counts::CountedParts, row_cache::RowCache,
};

/// The resources of the store. It uses them only as needed: an idle node stays well below 100 MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// The memory for recently used data, in bytes: three quarters for records, the rest for
    /// blocks, indexes and filters. A cached record takes less memory than its block, and it stays
    /// valid after a compaction. 128 MiB; at least 1 MiB.
    pub cache_bytes: usize,
    /// Further memory for blocks, in bytes. The store gives it back when it has loaded no block for a minute. 0.
    pub borrowed_bytes: usize,
    /// The memory for data that is not in table files yet, for all families, in bytes. Beyond it,
    /// memtables are flushed. During a flush, more memory is used: up to eight times as much if
    /// flushes cannot keep up with the load. 64 MiB; at least 4 MiB.
    pub memtable_bytes: usize,
    /// The size of the log at which memtables are flushed to shorten it, in bytes. 24 MiB, about as
    /// much as fills a memtable of records. It limits the time for recovery, and the page cache for
    /// the log's files, which are reused.
    pub wal_bytes: u64,
    /// The number of threads for flushes and compactions. 3, so that a long compaction does not keep those of the other
    /// families waiting; at least 1.
    pub background_jobs: i32,
    /// The most table files that stay open. A read in another table must open it and load its whole index. 512.
    pub open_tables: u16,
}

impl Default for RocksOptions {
    fn default() -> RocksOptions {
        RocksOptions {
            cache_bytes: 128 << 20,
            borrowed_bytes: 0,
            memtable_bytes: 64 << 20,
            wal_bytes: 24 << 20,
            background_jobs: 3,
            open_tables: 512,
        }
    }
}

/// The size of an edit in a batch of RocksDB in addition to key and value: its kind, its family and
/// two lengths.
const EDIT_BYTES: usize = 12;

/// The store on RocksDB, which the daemon uses.
pub struct RocksStore {
    db: Arc<DB>,
    path: PathBuf,
    row_cache: Arc<RowCache>,
    _blocks: BlockCache,
    cold: Arc<Cold>,
    sparse: Arc<Mutex<SparseRanges>>,
    counted: Arc<CountedParts>,

    /// Whether writes must wait, because compaction is behind.
    writes_wait: AtomicBool,
    synced: Mutex<Watermark>,
    /// The log's position at the start.
    opened: u64,
    /// The position in `synced`, which can be read while that file is written.
    durable: AtomicU64,
    reclaimer: Reclaimer,
    tuner: Tuner,
    parallel_compactions: usize,
    ingester: ingest::Ingester,
    poison: OnceLock<StoreError>,
    writes: AtomicU64,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    sync_us: AtomicU64,
}

impl fmt::Debug for RocksStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksStore").field("path", &self.path).field("poisoned", &self.poison.get()).finish()
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        self.reclaimer.stop(&self.db);
    }
}

impl RocksStore {
    /// Opens the store in a directory, which is created if necessary.
    ///
    /// # Errors
    /// - [`StoreError::InUse`] if another process has opened it
    /// - [`StoreError::Corrupt`] if files are damaged or missing, or the log ends before its synced
    ///   position
    /// - [`StoreError::Io`] or [`StoreError::Full`] if the system returns an error
    /// - [`StoreError::Processor`] if the processor lacks required instructions
    pub fn open(path: &Path, options: &RocksOptions) -> Result<RocksStore, StoreError> {
        check_processor()?;
        create_dir(path).map_err(|e| io_error("cannot create the data directory", path, &e))?;
        log_ends::mark(&path.join("db"))
            .map_err(|e| io_error("cannot mark the end of the log files in", path, &e))?;
        let row_cache = Arc::new(RowCache::new(options.cache_bytes / 4 * 3));
        let blocks =
            BlockCache::new(options, &row_cache).map_err(|e| io_error("cannot start a thread for", path, &e))?;
        let db = open_db(&path.join("db"), path, &blocks.cache, options)?;
        check_tables(&db, &path.join("db"))?;
        sync_dir(path).map_err(|e| io_error("cannot sync the data directory", path, &e))?;
        let synced = Watermark::open(&path.join("synced"))?;
        let recovered = db.latest_sequence_number();
        if recovered < synced.claimed {
            let claimed = synced.claimed;
            let what = format!(
                "the log ends at {recovered}, but it was synced up to {claimed}, so files are damaged or were \
                 restored from an old copy"
            );
            return Err(StoreError::Corrupt { what });
        }
        Ok(RocksStore {
            db: Arc::new(db),
            path: path.to_owned(),
            row_cache,
            _blocks: blocks,
            cold: Arc::default(),
            sparse: Arc::default(),
            counted: Arc::default(),

            writes_wait: AtomicBool::new(false),
            opened: recovered,
            durable: AtomicU64::new(synced.claimed),
            synced: Mutex::new(synced),
            reclaimer: Reclaimer::default(),
            tuner: Tuner::new(),
            // RocksDB keeps a quarter of its jobs for flushes.
            parallel_compactions: (options.background_jobs - (options.background_jobs / 4).max(1)).max(1) as usize,
            ingester: ingest::Ingester::new(path),
            poison: OnceLock::new(),
            writes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            sync_us: AtomicU64::new(0),
        })
    }

    /// Writes a batch. If `may_wait` is false, and the write would have to wait for compaction,
    /// writes nothing and returns `false`.
    fn write_batch(&self, batch: &Batch, may_wait: bool) -> Result<bool, StoreError> {
        let mut raw = WriteBatch::with_capacity_bytes(batch.bytes() + batch.edits().len() * EDIT_BYTES);
        // The bindings find a family by its name, and most edits have the family of the one before.
        let mut last = None;
        let mut of = |family: &Family| match last {
            Some((known, handle)) if known == *family => Ok(handle),
            _ => handle(&self.db, *family).inspect(|handle| last = Some((*family, *handle))),
        };
        for edit in batch.edits() {
            match edit {
                Edit::Put(family, key, value) => raw.put_cf(of(family)?, key, value),
                Edit::Delete(family, key) => raw.delete_cf(of(family)?, key),
                Edit::DeleteRange(family, from, to) => raw.delete_range_cf(of(family)?, from, to),
            }
        }
        let mut options = WriteOptions::default();
        options.set_no_slowdown(!may_wait);
        let latest = || self.db.latest_sequence_number();
        let write = self.sparse.lock().begin_write(batch);
        let written = self.row_cache.write(batch, latest, || self.db.write_opt(raw, &options));
        self.sparse.lock().end_write(write, batch, written.is_ok().then(latest));
        match written {
            Ok(()) => Ok(true),
            Err(error) if !may_wait && error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.poison_with(failure("a write failed", &error))),
        }
    }

    /// Frees the disk space of a removed replica. On a quiet node, no other compaction would.
    fn free_large_ranges(&self, batch: &Batch) {
        for edit in batch.edits() {
            let Edit::DeleteRange(Family::Data, from, to) = edit else { continue };
            let range = (Family::Data, from.clone(), to.clone());
            if self.table_bytes(&range) >= Some(TABLE_BYTES) {
                self.merge_tables(range);
            }
        }
    }

    fn source(&self) -> Source<'_> {
        Source { db: &self.db, sparse: &self.sparse, snapshot: None }
    }

    fn slows_writes(&self) -> bool {
        self.data_property(properties::IS_WRITE_STOPPED) > 0
            || self.data_property(properties::ACTUAL_DELAYED_WRITE_RATE) > 0
    }

    fn healthy(&self) -> Result<(), StoreError> {
        self.poison.get().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    fn poison_with(&self, error: StoreError) -> StoreError {
        let error = with_free_space(error, self.free_space().ok());
        let _ = self.poison.set(error.poison());
        error
    }

    fn sum(&self, property: &properties::PropName) -> u64 {
        let of = |family: &Family| {
            let handle = self.db.cf_handle(family.name())?;
            self.db.property_int_value_cf(handle, property).ok().flatten()
        };
        Family::ALL.iter().filter_map(of).sum()
    }

    fn data_property(&self, property: &properties::PropName) -> u64 {
        let handle = self.db.cf_handle(Family::Data.name());
        handle.and_then(|h| self.db.property_int_value_cf(h, property).ok().flatten()).unwrap_or(0)
    }

    /// Returns the memtables and table files of a family. `levels` has the files of all families.
    fn family(&self, family: Family, levels: &BTreeMap<(String, usize), Level>) -> FamilyTables {
        let of = |level| levels.get(&(family.name().to_owned(), level)).copied();
        let deepest = levels.keys().filter(|(name, _)| name == family.name()).map(|(_, level)| *level).max();
        let memtables = self
            .db
            .cf_handle(family.name())
            .and_then(|handle| self.db.property_int_value_cf(handle, properties::SIZE_ALL_MEM_TABLES).ok().flatten());
        FamilyTables {
            family,
            memtable_bytes: memtables.unwrap_or(0),
            levels: (0..=deepest.unwrap_or(0)).map(|level| of(level).unwrap_or_default()).collect(),
        }
    }

    /// Returns how often writes to a family were slowed down, and how often they were stopped.
    fn stalls(&self, family: Family) -> (u64, u64) {
        let handle = self.db.cf_handle(family.name());
        let text = handle.and_then(|h| self.db.property_value_cf(h, WRITE_STALLS).ok().flatten()).unwrap_or_default();
        (parse_counter(&text, "total-delays"), parse_counter(&text, "total-stops"))
    }
}

/// A property that the bindings do not name.
const WRITE_STALLS: &str = "rocksdb.cf-write-stall-stats";

/// Returns the number in `…, name: number, …`, or 0 if it is missing.
fn parse_counter(text: &str, name: &str) -> u64 {
    let found = text.split([',', '\n']).filter_map(|part| part.rsplit_once(": "));
    found.filter(|(before, _)| before.trim().ends_with(name)).find_map(|(_, n)| n.trim().parse().ok()).unwrap_or(0)
}

impl View for RocksStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let read = || {
            let handle = handle(&self.db, family)?;
            self.cold.read(|options| self.db.get_pinned_cf_opt(handle, key, &options))
        };
        let latest = || self.db.latest_sequence_number();
        if family == Family::Data { self.row_cache.get(key, None, latest, read) } else { read() }
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.source().scan(family, from, to, Direction::Forward)
    }

    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.source().scan(family, from, to, Direction::Reverse)
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visitor: Visitor<'_>) -> Result<(), StoreError> {
        self.source().visit(family, from, to, visitor)
    }

    fn warm(&self, namespace: NamespaceId, keys: &mut dyn Iterator<Item = &Bytes>) {
        self.row_cache.warm(namespace, keys);
    }

    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        Some(self.row_cache.side())
    }

    fn counts(&self) -> Option<Counts> {
        Some(self.counted.for_view())
    }
}

impl Store for RocksStore {
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.healthy()?;
        let bytes = batch.bytes() as u64;
        let _writing = self.counted.begin_write(&batch);
        // If RocksDB refuses a write instead of delaying it, it still counts the write in its rate
        // limit. So such an attempt is not made while writes are slowed down.
        if self.writes_wait.load(Ordering::Relaxed) || !self.write_batch(&batch, false)? {
            self.writes_wait.store(true, Ordering::Relaxed);
            blocking_wait(|| self.write_batch(&batch, true))?;
            self.writes_wait.store(self.slows_writes(), Ordering::Relaxed);
        }
        self.reclaimer.note(&batch);
        self.free_large_ranges(&batch);
        self.tuner.note(&self.db, &batch);
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.healthy()?;
        let started = Instant::now();
        // The position is read before the sync. Everything up to it is in the log already, so the
        // sync covers it.
        let reached = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(|e| self.poison_with(failure("a sync failed", &e)))?;
        let mut synced = self.synced.lock();
        synced.raise(reached).map_err(|e| self.poison_with(e))?;
        self.durable.store(synced.claimed, Ordering::Release);
        drop(synced);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_us.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        self.tuner.adapt(&self.db, || self.free_space().unwrap_or(0));
        Ok(())
    }

    fn write_rate(&self) -> Option<u64> {
        self.tuner.write_rate()
    }

    fn merge_tables(&self, range: RowRange) {
        self.reclaimer.merge(&self.db, range);
    }

    fn ingest(&self, batch: Batch) -> Batch {
        let listed = batch.clone();
        let _writing = self.counted.begin_write(&listed);
        let write = self.sparse.lock().begin_write(&listed);
        let rest = self.ingester.ingest(&self.db, batch);
        self.sparse.lock().end_write(write, &listed, None);
        rest
    }

    fn opened(&self) -> u64 {
        self.opened
    }

    fn synced(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    fn is_cold(&self) -> bool {
        self.cold.is_cold()
    }

    fn holds(&self, key: &[u8]) -> bool {
        let in_memory_row =
            || self.db.get_pinned_cf_opt(handle(&self.db, Family::Data).ok()?, key, &in_memory()).ok();
        let holds = self.row_cache.holds(key) || in_memory_row().is_some();
        if holds {
            self.cold.found();
        }
        holds
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        let counts = self.counted.for_view();
        let snapshot = OwnedSnapshot::new(self.db.clone(), |db| db.snapshot());
        let at = snapshot.borrow_dependent().sequence_number();
        let sparse = self.sparse.clone();
        let row_cache = self.row_cache.clone();
        Arc::new(RocksSnapshot { snapshot, at, row_cache, cold: self.cold.clone(), sparse, counts })
    }

    fn free_space(&self) -> Result<u64, StoreError> {
        let stat = nix::sys::statvfs::statvfs(&self.path)
            .map_err(|e| io_error("cannot determine the free disk space of", &self.path, &e.into()))?;
        Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
    }

    fn working_space(&self) -> u64 {
        let compactions = working_space::of_compactions(&self.db, self.tuner.shape(), self.parallel_compactions);
        LOG_BYTES + self.sum(properties::SIZE_ALL_MEM_TABLES) + compactions
    }

    fn reclaim(&self) {
        self.reclaimer.reclaim(&self.db, None);
    }

    fn reclaim_ranges(&self, ranges: &[RowRange]) {
        self.reclaimer.reclaim(&self.db, Some(ranges));
    }

    fn table_bytes(&self, (family, from, to): &RowRange) -> Option<u64> {
        self.db.get_approximate_sizes_cf(handle(&self.db, *family).ok()?, &[rocksdb::Range::new(from, to)]).pop()
    }

    fn reads_block(&self) -> bool {
        true
    }

    fn stats(&self) -> StoreStats {
        StoreStats {
            writes: self.writes.load(Ordering::Relaxed),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            syncs: self.syncs.load(Ordering::Relaxed),
            sync_us: self.sync_us.load(Ordering::Relaxed),
            memory_bytes: self.row_cache.bytes()
                + self.sum(properties::SIZE_ALL_MEM_TABLES)
                + self.sum(properties::ESTIMATE_TABLE_READERS_MEM)
                + self.data_property(properties::BLOCK_CACHE_USAGE),
            disk_bytes: self.sum(properties::LIVE_SST_FILES_SIZE),
            pending_compaction_bytes: self.sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            data_keys: self.data_property(properties::ESTIMATE_NUM_KEYS),
            stalled: self.slows_writes(),
        }
    }

    fn tables(&self) -> Option<Tables> {
        let mut levels: BTreeMap<(String, usize), Level> = BTreeMap::new();
        for file in self.db.live_files().unwrap_or_default() {
            let level = usize::try_from(file.level).unwrap_or(0);
            let of = levels.entry((file.column_family_name, level)).or_default();
            of.files += 1;
            of.bytes += file.size as u64;
        }
        let stalls = Family::ALL.map(|family| self.stalls(family));
        // Properties of the whole database are reported by the default family.
        let whole = |property| self.db.property_int_value(property).ok().flatten().unwrap_or(0);
        Some(Tables {
            families: Family::ALL.map(|family| self.family(family, &levels)).into(),
            cache_used: self.data_property(properties::BLOCK_CACHE_USAGE),
            cache_pinned: self.data_property(properties::BLOCK_CACHE_PINNED_USAGE),
            cache_capacity: self.data_property(properties::BLOCK_CACHE_CAPACITY),
            flushes: whole(properties::NUM_RUNNING_FLUSHES),
            compactions: whole(properties::NUM_RUNNING_COMPACTIONS),
            background_errors: whole(properties::BACKGROUND_ERRORS),
            slowdowns: stalls.iter().map(|(slowed, _)| slowed).sum(),
            stops: stalls.iter().map(|(_, stopped)| stopped).sum(),
        })
    }

    fn poisoned(&self) -> Option<StoreError> {
        self.poison.get().cloned()
    }
}

type RawSnapshot<'a> = rocksdb::Snapshot<'a>;

self_cell!(
    /// A snapshot together with its database, so that it can be stored and sent to other threads.
    struct OwnedSnapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: RawSnapshot,
    }
);

struct RocksSnapshot {
    snapshot: OwnedSnapshot,
    /// The sequence number of the snapshot.
    at: u64,
    row_cache: Arc<RowCache>,
    cold: Arc<Cold>,
    sparse: Arc<Mutex<SparseRanges>>,
    counts: Counts,
}

impl RocksSnapshot {
    fn source(&self) -> Source<'_> {
        Source {
            db: self.snapshot.borrow_owner(),
            sparse: &self.sparse,
            snapshot: Some(self.snapshot.borrow_dependent()),
        }
    }
}

impl View for RocksSnapshot {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let db = self.snapshot.borrow_owner();
        let read = || {
            let handle = handle(db, family)?;
            self.cold.read(|options| self.snapshot.borrow_dependent().get_pinned_cf_opt(handle, key, options))
        };
        let latest = || db.latest_sequence_number();
        if family == Family::Data { self.row_cache.get(key, Some(self.at), latest, read) } else { read() }
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.source().scan(family, from, to, Direction::Forward)
    }

    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.source().scan(family, from, to, Direction::Reverse)
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visitor: Visitor<'_>) -> Result<(), StoreError> {
        self.source().visit(family, from, to, visitor)
    }

    fn warm(&self, namespace: NamespaceId, keys: &mut dyn Iterator<Item = &Bytes>) {
        self.row_cache.warm(namespace, keys);
    }

    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        Some(self.row_cache.side())
    }

    fn counts(&self) -> Option<Counts> {
        Some(self.counts.clone())
    }
}

fn handle(db: &DB, family: Family) -> Result<&ColumnFamily, StoreError> {
    db.cf_handle(family.name())
        .ok_or_else(|| StoreError::corrupt(format!("the column family {} is missing", family.name())))
}

/// Checks that the processor has the instructions for checksums that a release uses (`make
/// release`). Without them, the first write would crash the process.
fn check_processor() -> Result<(), StoreError> {
    #[cfg(all(duet_sse42, target_arch = "x86_64"))]
    if !is_x86_feature_detected!("sse4.2") {
        return Err(StoreError::Processor { needs: "SSE 4.2 (x86-64-v2)" });
    }
    Ok(())
}

fn open_db(db: &Path, path: &Path, cache: &Cache, limits: &RocksOptions) -> Result<DB, StoreError> {
    let families = Family::ALL.map(|f| ColumnFamilyDescriptor::new(f.name(), family_options(f, cache, limits)));
    DB::open_cf_descriptors(&database_options(limits), db, families).map_err(|e| match e.kind() {
        // Another process or this one has the lock.
        ErrorKind::IOError
            if ["While lock file", "lock hold by current process"].iter().any(|s| e.as_ref().contains(s)) =>
        {
            StoreError::InUse { path: path.to_owned() }
        }
        // The directory exists, so a missing or invalid file must have been there before.
        ErrorKind::InvalidArgument | ErrorKind::NotFound => StoreError::corrupt(e.into_string()),
        ErrorKind::IOError if e.as_ref().contains("No such file") => {
            StoreError::corrupt(format!("{e}; {REPLACE_ADVICE}"))
        }
        _ => failure("the store cannot be opened", &e),
    })
}

/// The advice for a store with missing files.
const REPLACE_ADVICE: &str =
    "if it cannot be brought back, replace the node as after the loss of its disk (docs/recovery.md)";

/// Checks that every table file in the manifest exists and has the right size. RocksDB opens only
/// 16 of them at the start. Without this check, the node would vote and serve requests before it
/// noticed a missing file.
fn check_tables(db: &DB, folder: &Path) -> Result<(), StoreError> {
    let listed = || db.live_files().map_err(|e| failure("listing the table files", &e));
    let damage = |file: &LiveFile| {
        let path = folder.join(file.name.trim_start_matches('/'));
        match fs::metadata(&path) {
            Ok(meta) if meta.len() == file.size as u64 => None,
            Ok(meta) => Some(format!("{} has {} bytes instead of {}", path.display(), meta.len(), file.size)),
            Err(error) => Some(format!("{}: {error}", path.display())),
        }
    };
    let suspects: BTreeSet<String> =
        listed()?.iter().filter(|f| damage(f).is_some()).map(|f| f.name.clone()).collect();
    if suspects.is_empty() {
        return Ok(());
    }
    // A compaction may have replaced a table since the first list. Such a table is not in the
    // second one.
    let missing = listed()?.iter().filter(|f| suspects.contains(&f.name)).find_map(damage);
    missing.map_or(Ok(()), |what| Err(StoreError::corrupt(format!("the table file {what}; {REPLACE_ADVICE}"))))
}

/// The size of a table file.
const TABLE_BYTES: u64 = 32 << 20;
/// The space that RocksDB allocates in advance for the next log file, and some more for the
/// manifest and its message log.
const LOG_BYTES: u64 = 24 << 20;
/// The highest rate at which table files are written, in bytes per second and core.
const TABLE_RATE: i64 = 400 << 20;
/// The interval at which RocksDB grants a part of the rate, in microseconds. Every hundred
/// intervals, it adapts the rate to the demand by a twentieth. So the rate can double within six
/// seconds.
const TABLE_PACE_US: i64 = 4_000;

fn database_options(limits: &RocksOptions) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_max_total_wal_size(limits.wal_bytes);
    // Unsynced writes stay in memory until the next sync. The log is then written in one piece, and
    // a write needs no system call. These writes are lost if the process is killed, just as they
    // may be lost in a power failure.
    options.set_manual_wal_flush(true);
    // Writers that arrive together insert into the memtables side by side.
    options.set_allow_concurrent_memtable_write(true);
    // If a sync overwrites existing blocks, the file system's journal needs no entry.
    options.set_recycle_log_file_num(4);
    options.set_db_write_buffer_size(limits.memtable_bytes.max(4 << 20));
    options.set_max_background_jobs(limits.background_jobs.max(1));
    options.set_max_open_files(limits.open_tables.into());
    // Otherwise the last reader of a compacted table deletes its file, and that reader may be the thread of all Raft groups.
    options.set_avoid_unnecessary_blocking_io(true);
    // Table files are written evenly, so that a flush does not delay the log's fsync.
    options.set_bytes_per_sync(1 << 20);
    // Table files are written at a moderate rate instead of as fast as possible. All members of a
    // group fill their memtables at the same time. Their log syncs would otherwise wait for the
    // disk and for a core. The rate follows the demand between this limit and a twentieth of it.
    // Flushes have priority over compactions.
    let cores = thread::available_parallelism().map_or(1, NonZero::get) as i64;
    options.set_auto_tuned_ratelimiter(cores * TABLE_RATE, TABLE_PACE_US, 10);
    options.set_max_manifest_file_size(16 << 20);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

fn family_options(family: Family, cache: &Cache, limits: &RocksOptions) -> Options {
    use DBCompressionType::{Lz4, None as Uncompressed};
    let mut options = Options::default();
    options.set_block_based_table_factory(&table_format::options(family, cache));
    options.set_level_compaction_dynamic_level_bytes(true);
    // If this many memtables wait for a flush, writes stop, and with them the engines. With one less, they stall.
    // By then, the tuner has almost stopped busy writers, which leaves the rate limiter time to adapt.
    options.set_max_write_buffer_number(8);
    if family == Family::Data {
        // Most keys are not in a memtable. The filter avoids searching for them.
        options.set_memtable_prefix_bloom_ratio(0.1);
        options.set_memtable_whole_key_filtering(true);
    }
    let share = match family {
        // Every write adds to these families, and each flush begins a new log file.
        Family::Data | Family::RaftLog | Family::Namespace => limits.memtable_bytes / 4,
        Family::RaftState | Family::Origin => limits.memtable_bytes / 8,
        Family::Node => limits.memtable_bytes / 32,
    };
    options.set_write_buffer_size(share.max(1 << 20));
    options.set_level_zero_file_num_compaction_trigger(SMALL_VALUES.tables as i32);
    options.set_level_zero_slowdown_writes_trigger(STALLS_AT[0]);
    options.set_level_zero_stop_writes_trigger(STALLS_AT[1]);
    options.set_target_file_size_base(TABLE_BYTES);
    options.set_max_compaction_bytes(SMALL_VALUES.compaction_bytes);
    // A compaction of level 0 includes all of the next level. This limit keeps it as small as other
    // compactions.
    options.set_max_bytes_for_level_base(SMALL_VALUES.compaction_bytes);
    // Log entries are soon deleted, and tables of the upper levels are soon merged, so compressing
    // them is not worthwhile. Most long-lived data is in the lower levels.
    let lower = if matches!(family, Family::Data | Family::Origin) { Lz4 } else { Uncompressed };
    options.set_compression_per_level(&[Uncompressed, Uncompressed, lower, lower, lower, lower, lower]);
    options
}

/// Creates a directory with its parents and makes their names durable.
fn create_dir(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()).count();
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // The values are not encrypted.
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // The name of each directory is stored in its parent.
    let above = path.ancestors().skip(1).take(missing);
    above.map(|dir| if dir.as_os_str().is_empty() { Path::new(".") } else { dir }).try_for_each(sync_dir)
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn failure(doing: &str, error: &rocksdb::Error) -> StoreError {
    let what = format!("{doing}: {error}");
    match error.kind() {
        ErrorKind::Corruption => StoreError::Corrupt { what },
        _ if error.as_ref().contains("No space left") => StoreError::Full { what },
        _ => StoreError::Io { what },
    }
}

/// Names a full disk as the cause of a failed write. RocksDB tells that only to the first writer that fails. The others
/// get "Seen error. Skip writing buffer", and one of them may be the first to report it.
fn with_free_space(error: StoreError, free: Option<u64>) -> StoreError {
    /// A disk with less free space than this has no room for a write of the log.
    const NO_ROOM: u64 = 1 << 20;
    match (error, free) {
        (StoreError::Io { what }, Some(free @ ..NO_ROOM)) => {
            StoreError::Full { what: format!("{what}; the device has no space left ({free} bytes are free)") }
        }
        (error, _) => error,
    }
}

fn io_error(doing: &str, path: &Path, error: &io::Error) -> StoreError {
    let what = format!("{doing} {}: {error}", path.display());
    if error.kind() == io::ErrorKind::StorageFull { StoreError::Full { what } } else { StoreError::Io { what } }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_open_tables_follow_their_limit() {
        let open_files = |open_tables| {
            let dir = tempfile::tempdir().unwrap();
            let folder = dir.path().canonicalize().unwrap();
            let store = RocksStore::open(&folder, &RocksOptions { open_tables, ..RocksOptions::default() }).unwrap();
            for key in 0..120 {
                let mut batch = Batch::new();
                batch.put(Family::Data, vec![key], vec![0; 1 << 20]);
                assert!(store.ingest(batch).is_empty());
                assert!(store.get(Family::Data, &[key]).unwrap().is_some());
            }
            let files = fs::read_dir("/proc/self/fd").unwrap();
            let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
            targets.filter(|path| path.starts_with(&folder)).count()
        };
        assert!(open_files(64) < 100);
        assert!(open_files(4096) >= 120);
    }

    #[test]
    fn an_error_that_follows_from_a_full_disk_names_the_disk() {
        let error = || StoreError::Io { what: "a sync failed: IO error: Seen error. Skip writing buffer.".into() };
        assert_eq!(
            with_free_space(error(), Some(4096)).to_string(),
            "the disk is full: a sync failed: IO error: Seen error. Skip writing buffer.; the device has no space left \
             (4096 bytes are free)"
        );
        for free in [Some(1 << 30), None] {
            assert!(matches!(with_free_space(error(), free), StoreError::Io { .. }));
        }
    }

    /// Compaction is behind, and RocksDB accepts no writes. The only thread of a small machine's
    /// runtime must still serve all other tasks.
    #[test]
    fn a_stalled_write_does_not_block_other_tasks() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(RocksStore::open(dir.path(), &RocksOptions::default()).unwrap());
        let stop_at = |tables: &str| {
            let data = handle(&store.db, Family::Data).unwrap();
            store.db.set_options_cf(data, &[("level0_stop_writes_trigger", tables)]).unwrap();
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (events_tx, events_rx) = mpsc::channel();
        let next = || events_rx.recv_timeout(std::time::Duration::from_secs(60));
        stop_at("0");
        let writer = store.clone();
        let begun = events_tx.clone();
        runtime.spawn(async move {
            let mut batch = Batch::new();
            batch.put(Family::Data, "k", "v");
            begun.send("begun").unwrap();
            writer.write(batch).unwrap();
            begun.send("written").unwrap();
        });
        assert_eq!(next(), Ok("begun"));
        runtime.spawn(async move { events_tx.send("served").unwrap() });
        assert_eq!(next(), Ok("served"));
        stop_at("36");
        assert_eq!(next(), Ok("written"));
        assert_eq!(store.get(Family::Data, b"k"), Ok(Some("v".into())));
    }

    #[test]
    fn stalls_are_parsed_from_a_property_of_rocksdb() {
        let text = "Write Stall (count): cf-l0-file-count-limit-delays-with-ongoing-compaction: 1, total-delays: 7, \
                    total-stops: 2\n";
        assert_eq!(
            (
                parse_counter(text, "total-delays"),
                parse_counter(text, "total-stops"),
                parse_counter("", "total-stops")
            ),
            (7, 2, 0)
        );
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(dir.path(), &RocksOptions::default()).unwrap();
        let text =
            store.db.property_value_cf(handle(&store.db, Family::Data).unwrap(), WRITE_STALLS).unwrap().unwrap();
        assert!(text.contains("total-delays: 0") && text.contains("total-stops: 0"), "{text}");
    }

    /// A power failure happens after the kernel has written the second log file, but before it has
    /// written the end of the first one.
    #[test]
    fn the_log_is_not_replayed_after_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("db");
        let limits = RocksOptions { memtable_bytes: 4 << 20, ..RocksOptions::default() };
        let cache = Cache::new_hyper_clock_cache(1 << 20, 0);
        let families = Family::ALL.map(|family| {
            let mut options = family_options(family, &cache, &limits);
            // A flush would sync the first file, so it is prevented.
            options.set_min_write_buffer_number_to_merge(5);
            ColumnFamilyDescriptor::new(family.name(), options)
        });
        let mut options = database_options(&limits);
        options.set_db_write_buffer_size(0);
        let db = DB::open_cf_descriptors(&options, &folder, families).unwrap();
        for n in 0..1500_u32 {
            db.put_cf(handle(&db, Family::RaftLog).unwrap(), n.to_be_bytes(), [7; 1000]).unwrap();
        }
        db.flush_wal(false).unwrap();
        let killed = tempfile::tempdir().unwrap();
        fs::create_dir(killed.path().join("db")).unwrap();
        for file in fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()) {
            fs::copy(&file, killed.path().join("db").join(file.file_name().unwrap())).unwrap();
        }
        drop(db);
        let logs = fs::read_dir(killed.path().join("db")).unwrap().map(|entry| entry.unwrap().path());
        let mut logs: Vec<PathBuf> = logs.filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
        logs.sort();
        assert_eq!(logs.len(), 2, "{logs:?}");
        let first = fs::read(&logs[0]).unwrap();
        File::options().write(true).open(&logs[0]).unwrap().set_len(border(&first, first.len() / 3) as u64).unwrap();

        for _ in 0..2 {
            let store = RocksStore::open(killed.path(), &limits).unwrap();
            let keys: Vec<Bytes> = store.scan(Family::RaftLog, b"", None).unwrap().map(|e| e.unwrap().0).collect();
            assert!((100..1000).contains(&keys.len()), "{}", keys.len());
            assert!(
                keys.iter().zip(0_u32..).all(|(key, n)| key[..] == n.to_be_bytes()),
                "a prefix of what was written"
            );
        }
    }

    /// Returns the beginning of the first record of a log file at or after `from`.
    fn border(log: &[u8], from: usize) -> usize {
        let mut at = 0_usize;
        loop {
            if at % 32768 + 11 > 32768 {
                at = at.next_multiple_of(32768);
            }
            let length = usize::from(u16::from_le_bytes([log[at + 4], log[at + 5]]));
            let kind = log[at + 6];
            if at >= from && matches!(kind, 5 | 6) {
                return at;
            }
            at += 11 + length;
        }
    }
}
