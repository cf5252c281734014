//! Bulk loads: sorted records become a table file directly. Through the memtables, they would stall the writes of all namespaces.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use rocksdb::{Cache, DB, IngestExternalFileOptions, SstFileWriter};

use super::{RocksOptions, family_options, handle};
use crate::{Batch, Edit, Family};

/// Fewer bytes of records are not worth a file.
const LEAST_BYTES: usize = 1 << 20;

/// The place of the one file that is being written.
pub(super) struct Ingester(Mutex<PathBuf>);

impl Ingester {
    /// Removes the file that a crash has left. It may be a second name of a live table, so it must not be overwritten.
    pub(super) fn new(folder: &Path) -> Ingester {
        let path = folder.join("incoming.sst");
        drop(fs::remove_file(&path));
        Ingester(path.into())
    }

    /// See [`Store::ingest`](crate::Store::ingest).
    pub(super) fn ingest(&self, db: &DB, batch: Batch) -> Batch {
        let path = self.0.lock();
        if records(&batch).map(|(key, value)| key.len() + value.len()).sum::<usize>() < LEAST_BYTES || path.exists() {
            return batch;
        }
        let added = add_table(db, &path, &batch)
            .inspect_err(|error| tracing::info!(%error, "cannot add a table file; its records pass the log"));
        drop(fs::remove_file(&*path));
        if added.is_ok() { batch.without_puts(Family::Data) } else { batch }
    }
}

fn records(batch: &Batch) -> impl Iterator<Item = (&[u8], &[u8])> {
    batch.edits().iter().filter_map(|edit| {
        if let Edit::Put(Family::Data, key, value) = edit { Some((&key[..], &value[..])) } else { None }
    })
}

fn add_table(db: &DB, path: &Path, batch: &Batch) -> Result<(), Box<dyn Error>> {
    let format = family_options(Family::Data, &Cache::new_lru_cache(0), &RocksOptions::default());
    let mut table = SstFileWriter::create(&format);
    table.open(path)?;
    records(batch).try_for_each(|(key, value)| table.put(key, value))?;
    table.finish()?;
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    options.set_allow_blocking_flush(false);
    // The file must not take a sequence number. After a crash, the gap in the log would look like lost writes.
    options.set_allow_global_seqno(false);
    options.set_snapshot_consistency(false);
    Ok(db.ingest_external_file_cf_opts(handle(db, Family::Data)?, &options, vec![path])?)
}

#[cfg(test)]
mod tests {
    use super::{super::RocksStore, *};
    use crate::{Store, View};

    #[test]
    fn a_table_takes_no_position_in_the_log_and_only_fills_an_empty_range() {
        let folder = tempfile::tempdir().unwrap();
        let open = || RocksStore::open(folder.path(), &RocksOptions::default()).unwrap();
        let store = open();
        let mut batch = Batch::new();
        batch.put(Family::Data, "large", vec![7; LEAST_BYTES]);
        batch.put(Family::Node, "other", "v");
        let reader = store.snapshot();
        assert_eq!(store.ingest(batch.clone()).edits(), &batch.edits()[1..]);
        assert_eq!(store.ingest(batch.clone()), batch);
        assert_eq!(store.db.latest_sequence_number(), 0);
        drop((reader, store));
        assert_eq!(open().get(Family::Data, b"large").unwrap().map(|value| value.len()), Some(LEAST_BYTES));
    }
}
