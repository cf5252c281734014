//! Estimates whether reads have to wait for the disk.
//!
//! A row that RocksDB lacks in its own memory often comes from the kernel's page cache. Handing such a read to another thread costs
//! several times as much as the read. So only a read in which its thread has slept counts as a miss.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use rocksdb::{DBPinnableSlice, ErrorKind, ReadOptions, ReadTier};

use super::failure;
use crate::StoreError;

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

    /// Reads a row from memory, or else from the disk, and notes a miss if it has waited.
    pub(super) fn read<'a>(
        &self,
        read: impl Fn(ReadOptions) -> Result<Option<DBPinnableSlice<'a>>, rocksdb::Error>,
    ) -> Result<Option<Bytes>, StoreError> {
        let found = match read(in_memory()) {
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                let before = sleeps();
                let found = read(ReadOptions::default());
                if before.is_some() && sleeps() == before {
                    self.found()
                } else {
                    self.missed()
                }
                found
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
    use std::{sync::Arc, thread, time::Duration};

    use duet_proto::NamespaceId;
    use tokio::time::Instant;

    use super::super::{RocksOptions, RocksStore, handle};
    use crate::{Batch, Family, Store, layout, prefetch};

    #[tokio::test]
    async fn rows_are_loaded_in_advance_only_after_a_read_has_waited() {
        const NAMESPACE: NamespaceId = NamespaceId(7);
        let key = |number: u32| layout::data_key(NAMESPACE, &number.to_be_bytes());
        let folder = tempfile::tempdir().unwrap();
        let open = || Arc::new(RocksStore::open(folder.path(), &RocksOptions::default()).unwrap());
        let mut batch = Batch::new();
        (0..500).for_each(|number| batch.put(Family::Data, key(number), vec![7; 1000]));
        let store = open();
        store.write(batch).unwrap();
        store.sync().unwrap();
        drop(store);

        // The rows are only in a table.
        let rocks = open();
        let store: Arc<dyn Store> = rocks.clone();
        let load =
            || prefetch(&store, NAMESPACE, (0..500).map(u32::to_be_bytes), Instant::now() + Duration::from_secs(60));
        load().await;
        assert!(!store.holds(&key(7)) && !store.is_cold());

        // One read waits.
        let slow_read = |options| {
            thread::sleep(Duration::from_millis(20));
            rocks.db.get_pinned_cf_opt(handle(&rocks.db, Family::Data).unwrap(), key(400), &options)
        };
        rocks.cold.read(slow_read).unwrap().unwrap();
        assert!(store.is_cold());

        load().await;
        assert!((0..3).all(|_| (0..500).all(|number| store.holds(&key(number)))));
        assert!(!store.is_cold());
    }
}
