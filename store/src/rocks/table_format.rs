//! The format of table files.

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache};

use crate::Family;

pub(super) fn options(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(5);

    // Filters help for point reads of keys that may not exist. The other families are read by key ranges.
    if matches!(family, Family::Data | Family::RaftState) {
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
    }

    // Indexes and filters take about a hundredth of the data, so they can outgrow the cache.
    // A read must then load only a partition of each, not hundreds of kilobytes.
    if family == Family::Data {
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
    }
    table
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::super::{RocksOptions, RocksStore, handle};
    use crate::{Batch, Family, Store, View};

    #[test]
    fn a_read_loads_few_bytes_although_the_indexes_exceed_the_cache() {
        const ROWS: u32 = 20_000;
        const READS: u32 = 200;
        let folder = tempfile::tempdir().unwrap();
        let limits = RocksOptions { cache_bytes: 1 << 20, ..RocksOptions::default() };
        let store = RocksStore::open(folder.path(), &limits).unwrap();

        // Long keys make the indexes large.
        let key = |number: u32| format!("{number:0500}");
        let mut batch = Batch::new();
        for number in 0..ROWS {
            batch.put(Family::Data, key(number), vec![7; 2000]);
        }
        store.write(batch).unwrap();
        store.db.compact_range_cf(handle(&store.db, Family::Data).unwrap(), None::<&[u8]>, None::<&[u8]>);

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        for read in 0..READS {
            assert!(store.get(Family::Data, key(read * 7919 % ROWS).as_bytes()).unwrap().is_some());
        }
        let bytes = counters.metric(PerfMetric::BlockReadByte) / u64::from(READS);
        assert!((1..32 << 10).contains(&bytes), "each read has loaded {bytes} bytes");
    }
}
