//! Estimates whether reads have to wait for the disk.
//!
//! A row that RocksDB lacks in its own memory often comes from the kernel's page cache. Handing such a read to another thread costs
//! several times as much as the read. So only a read in which its thread has slept counts as a miss.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use rocksdb::{DBPinnableSlice, ErrorKind, ReadOptions, ReadTier};

use super::failure;
use crate::{StoreError, blocking_wait::blocking_wait};

/// The number of further rows for which it is worthwhile to check, before the read, whether they
/// are in memory. It may be slightly wrong if several threads change it at once, which is harmless
/// for an estimate.
#[derive(Default)]
pub(super) struct Cold(AtomicU32);

impl Cold {
    /// The number of checks after one miss. Waiting for the disk takes as long as some hundred
    /// checks.
    const LOOKS_PER_MISS: u32 = 16;
    const MAX_LOOKS: u32 = 1024;

    pub(super) fn is_cold(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    pub(super) fn found(&self) {
        self.0.store(self.0.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
    }

    fn missed(&self) {
        let looks = self.0.load(Ordering::Relaxed) + Self::LOOKS_PER_MISS;
        self.0.store(looks.min(Self::MAX_LOOKS), Ordering::Relaxed);
    }

    /// Runs a read, and notes a miss if it has waited.
    fn observe<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = sleeps();
        let found = read();
        if before.is_some() && sleeps() == before {
            self.found();
        } else {
            self.missed();
        }
        found
    }

    /// Reads a row from memory, or else from the disk. If the read will probably wait, the thread's other tasks move to
    /// another thread. Otherwise a step with hundreds of such reads would hold up the heartbeats of all namespaces.
    pub(super) fn read<'a>(
        &self,
        read: impl Fn(ReadOptions) -> Result<Option<DBPinnableSlice<'a>>, rocksdb::Error>,
    ) -> Result<Option<Bytes>, StoreError> {
        let found = match read(in_memory()) {
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                let read = || self.observe(|| read(ReadOptions::default()));
                if self.is_cold() { blocking_wait(read) } else { read() }
            }
            found => found,
        };
        Ok(found.map_err(|e| failure("a read failed", &e))?.map(|value| Bytes::copy_from_slice(&value)))
    }
}

/// Returns how often this thread has given up its core to wait.
fn sleeps() -> Option<std::ffi::c_long> {
    getrusage(UsageWho::RUSAGE_THREAD).ok().map(|usage| usage.voluntary_context_switches())
}

/// Returns options for a read that fails with [`ErrorKind::Incomplete`] instead of waiting for the
/// disk.
pub(super) fn in_memory() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

#[cfg(test)]
mod tests {
    use std::{
        path::Path,
        sync::{Arc, mpsc},
        thread,
        time::Duration,
    };

    use bytes::Bytes;
    use duet_proto::NamespaceId;
    use tokio::{runtime::Builder, time::Instant};

    use super::super::{RocksOptions, RocksStore, handle};
    use crate::{Batch, Family, Store, layout, prefetch, prefetch_later, read_ahead};

    const NAMESPACE: NamespaceId = NamespaceId(7);
    const PATIENCE: Duration = Duration::from_secs(60);

    fn key(number: u32) -> Bytes {
        layout::data_key(NAMESPACE, &number.to_be_bytes())
    }

    /// Returns a store whose 500 rows of 1,000 bytes are only in a table.
    fn filled(folder: &Path) -> Arc<RocksStore> {
        let open = || RocksStore::open(folder, &RocksOptions::default()).unwrap();
        let mut batch = Batch::new();
        (0..500).for_each(|number| batch.put(Family::Data, key(number), vec![7; 1000]));
        let store = open();
        store.write(batch).unwrap();
        store.sync().unwrap();
        drop(store);
        Arc::new(open())
    }

    /// Reads a row. `disk` stands for the wait for the disk.
    fn read_slowly(rocks: &RocksStore, number: u32, disk: impl Fn()) {
        let read = |options| {
            let found = rocks.db.get_pinned_cf_opt(handle(&rocks.db, Family::Data).unwrap(), key(number), &options);
            found.inspect(|_| disk())
        };
        rocks.cold.read(read).unwrap().unwrap();
    }

    fn make_cold(rocks: &RocksStore) {
        read_slowly(rocks, 400, || thread::sleep(Duration::from_millis(20)));
        assert!(rocks.is_cold());
    }

    #[tokio::test]
    async fn rows_are_loaded_in_advance_only_after_a_read_has_waited() {
        let folder = tempfile::tempdir().unwrap();
        let rocks = filled(folder.path());
        let store: Arc<dyn Store> = rocks.clone();
        let load = || prefetch(&store, NAMESPACE, (0..500).map(u32::to_be_bytes), Instant::now() + PATIENCE);
        load().await;
        assert!(!store.holds(&key(7)) && !store.is_cold());

        make_cold(&rocks);
        load().await;
        assert!((0..3).all(|_| (0..500).all(|number| store.holds(&key(number)))));
        assert!(!store.is_cold());
    }

    /// Waits for the reads that a function has started.
    fn finish(start: impl FnOnce()) {
        // The only thread takes its work in order, so the empty function ends last.
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            start();
            tokio::task::spawn_blocking(|| ()).await.unwrap();
        });
    }

    #[test]
    fn rows_for_later_are_loaded_only_after_a_read_has_waited() {
        let folder = tempfile::tempdir().unwrap();
        let rocks = filled(folder.path());
        let store: Arc<dyn Store> = rocks.clone();
        let load = || finish(|| prefetch_later(&store, NAMESPACE, [7, 200].map(u32::to_be_bytes)));
        load();
        assert!(!store.holds(&key(7)));

        make_cold(&rocks);
        load();
        assert_eq!([7, 100, 200].map(|number| store.holds(&key(number))), [true, false, true]);
    }

    #[test]
    fn only_the_beginning_of_a_range_is_read_ahead() {
        let folder = tempfile::tempdir().unwrap();
        let rocks = filled(folder.path());
        let store: Arc<dyn Store> = rocks.clone();
        let load = || finish(|| read_ahead(&store, (Family::Data, key(100), key(500)), 50_000));
        load();
        assert!(!store.holds(&key(100)));

        make_cold(&rocks);
        load();
        assert_eq!([90, 100, 145, 170].map(|number| store.holds(&key(number))), [false, true, true, false]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_read_waits_for_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let rocks = filled(folder.path());
        make_cold(&rocks);

        // The disk answers only after another task has run.
        let reader = tokio::spawn(async move {
            let (other_task, has_run) = mpsc::channel();
            tokio::spawn(async move { other_task.send(()) });
            read_slowly(&rocks, 7, || has_run.recv_timeout(PATIENCE).expect("the read holds the only thread"));
        });
        reader.await.unwrap();
    }
}
