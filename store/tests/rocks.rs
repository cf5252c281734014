//! Tests for RocksDB only: locks, damaged files and kills.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use duet_store::{
    Batch, Committer, Family, Level, Store, StoreError, View, disk_space,
    rocks::{RocksOptions, RocksStore},
};

fn open(path: &Path) -> Result<RocksStore, StoreError> {
    RocksStore::open(path, &RocksOptions::default())
}

fn put(store: &RocksStore, n: u32) {
    let mut batch = Batch::new();
    batch.put(Family::RaftLog, n.to_be_bytes().to_vec(), vec![n as u8; 1000]);
    store.write(batch).unwrap();
}

fn count(view: &dyn View) -> usize {
    view.scan(Family::RaftLog, b"", None).unwrap().inspect(|e| assert!(e.is_ok())).count()
}

/// Returns the database files with an ending, the newest last.
fn files(path: &Path, ending: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(path.join("db")).unwrap().map(|e| e.unwrap().path());
    let mut files: Vec<PathBuf> = all.filter(|p| p.to_string_lossy().ends_with(ending)).collect();
    files.sort();
    files
}

/// Copies the directory of a running store, which has the same content as after a kill.
fn copy(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    fs::create_dir(to.path().join("db")).unwrap();
    for (from, to) in [(from.to_owned(), to.path().to_owned()), (from.join("db"), to.path().join("db"))] {
        for file in fs::read_dir(from).unwrap().map(|e| e.unwrap().path()).filter(|p| p.is_file()) {
            fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
        }
    }
    to
}

fn corrupt(result: Result<RocksStore, StoreError>) -> String {
    match result {
        Err(StoreError::Corrupt { what }) => what,
        other => panic!("expected corruption, got {other:?}"),
    }
}

#[test]
fn a_second_process_cannot_open_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("made/by/open");
    let first = open(&path).unwrap();
    assert_eq!(open(&path).unwrap_err(), StoreError::InUse { path: path.clone() });
    drop(first);
    open(&path).unwrap();
}

#[test]
fn a_lock_that_cannot_be_created_is_an_io_error() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("db/LOCK")).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StoreError::Io { .. }), "{error}");
}

#[test]
fn a_kill_or_a_torn_log_loses_only_unsynced_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    (0..50).for_each(|n| put(&store, n));
    store.sync().unwrap();
    (50..100).for_each(|n| put(&store, n));
    let left = count(&open(copy(dir.path()).path()).unwrap());
    assert!((50..=100).contains(&left), "{left}");
    drop(store);
    assert_eq!(count(&open(copy(dir.path()).path()).unwrap()), 100, "it was closed");

    let torn = copy(dir.path());
    let log = files(torn.path(), ".log").pop().unwrap();
    let length = fs::metadata(&log).unwrap().len();
    fs::OpenOptions::new().write(true).open(&log).unwrap().set_len(length - 10_500).unwrap();
    let reopened = open(torn.path()).unwrap();
    let left = count(&reopened);
    assert!((50..100).contains(&left), "{left}");
    put(&reopened, 1000);
    reopened.sync().unwrap();
    drop(reopened);
    assert_eq!(count(&open(torn.path()).unwrap()), left + 1);
}

/// Log files are reused once their content is in tables. The rest of their old content must never
/// be replayed.
#[test]
fn reused_log_files_are_recovered_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let small = RocksOptions { memtable_bytes: 4 << 20, wal_bytes: 2 << 20, ..RocksOptions::default() };
    let store = RocksStore::open(dir.path(), &small).unwrap();
    let mut synced = 0;
    for n in 0..12_000 {
        put(&store, n);
        if n % 7 == 0 {
            store.sync().unwrap();
            synced = n as usize + 1;
        }
        if n % 1500 == 1499 {
            let killed = RocksStore::open(copy(dir.path()).path(), &small).unwrap();
            let keys: Vec<Bytes> = killed.scan(Family::RaftLog, b"", None).unwrap().map(|e| e.unwrap().0).collect();
            assert!((synced..=n as usize + 1).contains(&keys.len()), "{} of {synced}", keys.len());
            assert!(
                keys.iter().zip(0_u32..).all(|(key, n)| key[..] == n.to_be_bytes()),
                "a prefix of what was written"
            );
        }
    }
    let log = fs::read_to_string(dir.path().join("db/LOG")).unwrap();
    assert!(log.contains("reusing log"), "no log was used twice");
}

/// A flush begins a new log file, which stays empty if nothing else is written.
#[test]
fn a_kill_after_a_flush_loses_nothing() {
    let small = RocksOptions { memtable_bytes: 4 << 20, wal_bytes: 2 << 20, ..RocksOptions::default() };
    // The log files are new, or were used before.
    for reused in [0, 3] {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(dir.path(), &small).unwrap();
        let log = || fs::read_to_string(dir.path().join("db/LOG")).unwrap();
        let mut written = 0;
        while log().matches("reusing log").count() < reused {
            (written..written + 500).for_each(|n| put(&store, n));
            store.sync().unwrap();
            written += 500;
        }
        let mut batch = Batch::new();
        batch.put(Family::Data, "row", "value");
        batch.delete_range(Family::Data, "other", "others");
        store.write(batch).unwrap();
        put(&store, written);
        store.sync().unwrap();
        let tables =
            || store.tables().unwrap().families[Family::Data as usize].levels.iter().map(|l| l.files).sum::<u64>();
        let before = tables();
        store.reclaim();
        while tables() == before {
            thread::sleep(Duration::from_millis(10));
        }
        let killed = open(copy(dir.path()).path()).unwrap();
        assert_eq!(count(&killed), written as usize + 1);
        assert!(killed.get(Family::Data, b"row").unwrap().is_some());
    }
}

#[test]
fn a_log_damaged_before_its_synced_end_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    (0..100).for_each(|n| put(&store, n));
    store.sync().unwrap();
    drop(store);

    let flipped = copy(dir.path());
    let log = files(flipped.path(), ".log").pop().unwrap();
    let mut bytes = fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&log, bytes).unwrap();
    let what = corrupt(open(flipped.path()));
    assert!(what.contains("synced"), "{what}");
    corrupt(open(flipped.path()));

    let cut = copy(dir.path());
    let log = files(cut.path(), ".log").pop().unwrap();
    fs::OpenOptions::new().write(true).open(&log).unwrap().set_len(50_000).unwrap();
    corrupt(open(cut.path()));

    let lost = copy(dir.path());
    files(lost.path(), ".log").iter().for_each(|log| fs::remove_file(log).unwrap());
    corrupt(open(lost.path()));

    assert_eq!(count(&open(dir.path()).unwrap()), 100, "the original is whole");
}

#[test]
fn missing_and_damaged_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    (0..100).for_each(|n| put(&store, n));
    store.sync().unwrap();
    drop(store);
    // Opening moves the content of the log to table files.
    drop(open(dir.path()).unwrap());
    assert!(!files(dir.path(), ".sst").is_empty());

    let manifest = fs::read_to_string(dir.path().join("db/CURRENT")).unwrap();
    for name in ["CURRENT", manifest.trim()] {
        let missing = copy(dir.path());
        fs::remove_file(missing.path().join("db").join(name)).unwrap();
        corrupt(open(missing.path()));

        let damaged = copy(dir.path());
        fs::write(damaged.path().join("db").join(name), "nonsense\n").unwrap();
        corrupt(open(damaged.path()));
    }
    let missing = copy(dir.path());
    files(missing.path(), ".sst").iter().for_each(|table| fs::remove_file(table).unwrap());
    corrupt(open(missing.path()));
}

/// RocksDB itself opens only the first 16 tables.
#[test]
fn missing_and_short_tables_are_named() {
    let dir = tempfile::tempdir().unwrap();
    // Each start writes a table for every family with rows in the log. Four tables of a family
    // would be merged.
    for start in 0..3 {
        let store = open(dir.path()).unwrap();
        let mut batch = Batch::new();
        Family::ALL.into_iter().for_each(|family| batch.put(family, vec![start], "row"));
        store.write(batch).unwrap();
        store.sync().unwrap();
    }
    drop(open(dir.path()).unwrap());
    let tables = files(dir.path(), ".sst");
    assert!(tables.len() > 16, "{tables:?}");
    for (n, table) in tables.iter().enumerate() {
        let harmed = copy(dir.path());
        let table = harmed.path().join("db").join(table.file_name().unwrap());
        if n % 2 == 0 {
            fs::remove_file(&table).unwrap();
        } else {
            let file = fs::OpenOptions::new().write(true).open(&table).unwrap();
            file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        }
        let what = corrupt(open(harmed.path()));
        assert!(what.contains(&*table.file_name().unwrap().to_string_lossy()), "{what}");
    }
    open(dir.path()).unwrap();
}

#[test]
fn a_damaged_block_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    (0..100).for_each(|n| put(&store, n));
    store.sync().unwrap();
    drop(store);
    drop(open(dir.path()).unwrap());
    for table in files(dir.path(), ".sst") {
        let mut bytes = fs::read(&table).unwrap();
        if let Some(byte) = bytes.get_mut(40_000) {
            *byte ^= 1;
        }
        fs::write(&table, bytes).unwrap();
    }
    let store = open(dir.path()).unwrap();
    let error = store.scan(Family::RaftLog, b"", None).unwrap().find_map(Result::err);
    assert!(matches!(error, Some(StoreError::Corrupt { .. })), "{error:?}");
    let gets = (0..100u32).map(|n| store.get(Family::RaftLog, &n.to_be_bytes()));
    let (bad, good): (Vec<_>, Vec<_>) = gets.partition(Result::is_err);
    assert!(!bad.is_empty() && !good.is_empty());
    assert!(bad.into_iter().all(|e| matches!(e, Err(StoreError::Corrupt { .. }))));
}

#[test]
fn tables_are_listed_by_family_and_level() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let log = |store: &RocksStore| {
        let tables = store.tables().unwrap();
        assert_eq!(tables.families.iter().map(|of| of.family).collect::<Vec<_>>(), Family::ALL);
        assert!(tables.cache_capacity >= 24 << 20 && tables.cache_used <= tables.cache_capacity, "{tables:?}");
        assert_eq!((tables.background_errors, tables.slowdowns, tables.stops), (0, 0, 0));
        tables.families[Family::RaftLog as usize].clone()
    };
    (0..100).for_each(|n| put(&store, n));
    store.sync().unwrap();
    let before = log(&store);
    assert!(before.memtable_bytes > 100_000 && before.levels == [Level::default()], "{before:?}");
    drop(store);
    // When the store is opened, the rows that are only in the log are written to a table.
    let after = log(&open(dir.path()).unwrap());
    let [first] = after.levels[..] else { panic!("{after:?}") };
    assert!(first.files == 1 && first.bytes > 100_000 && after.memtable_bytes < before.memtable_bytes, "{after:?}");
}

#[test]
fn an_invalid_path_is_an_io_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(matches!(open(&file.join("below")), Err(StoreError::Io { .. })));
}

#[tokio::test]
async fn the_committer_shares_syncs_and_releases_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(open(dir.path()).unwrap());
    let committer = Committer::start_thread(store.clone()).unwrap();
    let mut waiting = Vec::new();
    for n in 0..2000u32 {
        let mut batch = Batch::new();
        batch.put(Family::RaftLog, n.to_be_bytes().to_vec(), "entry");
        waiting.push(committer.submit(batch));
    }
    for committed in waiting {
        tokio::time::timeout(Duration::from_secs(60), committed).await.expect("it commits").unwrap();
    }
    let stats = committer.stats();
    assert!(stats.groups < 2000 && stats.batches == 2000, "{stats:?}");
    committer.stop().await;
    drop(store);
    assert_eq!(count(&open(dir.path()).unwrap()), 2000);
}

/// While cached rows are written and removed, a read never returns an older state than an earlier
/// scan. Reads and scans of the same snapshot return the same rows. Two threads write side by side.
#[test]
fn cached_rows_match_the_store() {
    const KEYS: u32 = 8;
    const WRITES: u32 = 30_000;
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    // Each key is the prefix of another namespace.
    let key = |k: u32| u64::from(k).to_be_bytes();
    let number = |value: Bytes| u32::from_be_bytes(value.as_ref().try_into().unwrap());
    let got = |view: &dyn View, k| view.get(Family::Data, &key(k)).unwrap().map(number);
    let scanned = |view: &dyn View, k| {
        let row = view.scan(Family::Data, &key(k), Some(&key(k + 1))).unwrap().next();
        row.map(|row| number(row.unwrap().1))
    };
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut turn = 0;
                while !done.load(Ordering::Relaxed) {
                    turn = (turn + 1) % KEYS;
                    let snapshot = store.snapshot();
                    assert_eq!(got(&*snapshot, turn), scanned(&*snapshot, turn), "a snapshot");
                    // The even keys are never removed.
                    let even = turn / 2 * 2;
                    let seen = scanned(&store, even);
                    let now = got(&store, even);
                    let later = scanned(&store, even);
                    assert!(seen <= now && now <= later, "{seen:?} {now:?} {later:?}");
                }
            });
        }
        let write = |half| {
            for n in (0..WRITES).filter(|n| n % KEYS / 4 == half) {
                let k = n % KEYS;
                let mut batch = Batch::new();
                match n / KEYS % 3 {
                    2 if k % 4 == 1 => batch.delete(Family::Data, key(k).to_vec()),
                    2 if k % 4 == 3 => batch.delete_range(Family::Data, key(k).to_vec(), key(k + 1).to_vec()),
                    _ => batch.put(Family::Data, key(k).to_vec(), n.to_be_bytes().to_vec()),
                }
                store.write(batch).unwrap();
            }
        };
        thread::scope(|writers| {
            writers.spawn(|| write(0));
            write(1);
        });
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn the_space_of_a_namespace_is_measured_and_reclaimed_in_every_family() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let id = duet_proto::NamespaceId(7);
    let key = |number: u8| duet_store::layout::namespace_key(id, 0x16, &[number]);
    let wait_for = |reclaim: &dyn Fn(), size: std::ops::Range<u64>| {
        let began = std::time::Instant::now();
        while !size.contains(&store.stats().disk_bytes) {
            assert!(began.elapsed() < Duration::from_secs(60), "{:?}", store.stats());
            reclaim();
            thread::sleep(Duration::from_millis(10));
        }
    };
    let mut puts = Batch::new();
    let mut deletes = Batch::new();
    for number in 0..30 {
        puts.put(Family::Namespace, key(number), vec![number; 1_000_000]);
        deletes.delete(Family::Namespace, key(number));
    }
    store.write(puts).unwrap();
    wait_for(&|| store.reclaim_ranges(&disk_space::ranges(id)), 30_000_000..31_000_000);
    assert_eq!(disk_space::measure(&store, id).unwrap().bytes / 1_000_000, 30);
    store.write(deletes).unwrap();
    assert_eq!(disk_space::measure(&store, id).unwrap().bytes, 0);
    wait_for(&|| store.reclaim(), 0..1_000_000);
}
