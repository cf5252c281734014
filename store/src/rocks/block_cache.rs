//! The cache of blocks, indexes and filters.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use rocksdb::Cache;

use super::RocksOptions;
use crate::row_cache::RowCache;

/// The time without a new block after which the cache gives borrowed memory back.
const IDLE: Duration = Duration::from_secs(60);

pub(super) struct BlockCache {
    pub(super) cache: Cache,
    /// The thread that gives memory back ends with this.
    _alive: mpsc::Sender<()>,
}

impl BlockCache {
    pub(super) fn new(options: &RocksOptions, rows: &Arc<RowCache>) -> io::Result<BlockCache> {
        let own = (options.cache_bytes / 4).max(1 << 20);
        let (_alive, ended) = mpsc::channel();
        if options.borrowed_bytes == 0 {
            return Ok(BlockCache { cache: Cache::new_hyper_clock_cache(own, 0), _alive });
        }

        let mut loan = Loan::new(own, options.borrowed_bytes, rows.clone());
        let cache = loan.cache.clone();
        thread::Builder::new().name("cache".into()).spawn(move || {
            while ended.recv_timeout(IDLE) == Err(RecvTimeoutError::Timeout) {
                loan.return_if_idle();
            }
        })?;
        Ok(BlockCache { cache, _alive })
    }
}

struct Loan {
    cache: Cache,
    rows: Arc<RowCache>,
    own: usize,
    borrowed: usize,
    /// The size of the cache at the last look.
    used: usize,
}

impl Loan {
    fn new(own: usize, borrowed: usize, rows: Arc<RowCache>) -> Loan {
        // The other kind of cache drops blocks only to make room for new ones.
        Loan { cache: Cache::new_lru_cache(own + borrowed), rows, own, borrowed, used: 0 }
    }

    fn return_if_idle(&mut self) {
        if self.cache.get_usage() == self.used && self.used > self.own {
            // The allocator could not release the pages around the blocks and rows that stay, so all of them go.
            self.rows.clear();
            self.cache.set_capacity(0);
            self.cache.set_capacity(self.own + self.borrowed);
        }
        self.used = self.cache.get_usage();
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options};

    use super::{super::table_format, *};
    use crate::Family;

    #[test]
    fn borrowed_memory_stays_while_blocks_arrive() {
        let rows = Arc::new(RowCache::new(1 << 20));
        rows.side().set(b"key", Some(b"value"));
        let mut loan = Loan::new(2 << 20, 64 << 20, rows.clone());
        let folder = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table_format::options(Family::Data, &loan.cache));
        let db = DB::open(&options, folder.path()).unwrap();
        (0..8000u32).for_each(|key| db.put(key.to_be_bytes(), [7; 1000]).unwrap());
        db.flush().unwrap();

        let mut megabytes_after = |keys: std::ops::Range<u32>| {
            keys.for_each(|key| assert!(db.get(key.to_be_bytes()).unwrap().is_some()));
            loan.return_if_idle();
            loan.cache.get_usage() >> 20
        };
        assert!(megabytes_after(0..4000) >= 3);
        assert!(megabytes_after(4000..8000) >= 7);
        assert!(rows.bytes() > 0);
        assert_eq!((megabytes_after(0..0), rows.bytes()), (0, 0));
        assert!(megabytes_after(0..8000) >= 7);
    }
}
