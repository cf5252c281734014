//! Scans of RocksDB. They use the [sparse ranges](super::sparse), and find new ones.

use std::{
    time::{Duration, Instant},
    vec,
};

use bytes::Bytes;
use duet_proto::next_key;
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB, DBRawIterator, ErrorKind, ReadOptions, Snapshot};

use super::{
    failure, handle,
    sparse::{Direction, KEYS, Part, SparseRanges},
};
use crate::{Family, Scan, StoreError, Visitor};

/// A range with this many markers in a row is sparse. Passing them takes about as long as listing the range.
const MARKERS: u64 = 200;
/// A step that takes this long may have passed them.
const SLOW: Duration = Duration::from_micros(if cfg!(test) { 0 } else { 25 });
/// The steps of a scan that are timed. A long scan has enough other work.
const TIMED_STEPS: u32 = 2 * KEYS as u32;

/// A state of the store that can be scanned.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) db: &'a DB,
    pub(super) sparse: &'a Mutex<SparseRanges>,
    /// `None` for the present state.
    pub(super) snapshot: Option<&'a Snapshot<'a>>,
}

impl<'a> Source<'a> {
    pub(super) fn scan(
        self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        way: Direction,
    ) -> Result<Scan<'a>, StoreError> {
        let mut rows = Some(Rows::new(self, family, from, to, way)?);
        Ok(Box::new(std::iter::from_fn(move || {
            let row = rows.as_mut()?.step(|key, value| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            rows.take_if(|_| !matches!(row, Ok(Some(_))));
            row.transpose()
        })))
    }

    pub(super) fn visit(
        self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visitor: Visitor<'_>,
    ) -> Result<(), StoreError> {
        let mut rows = Rows::new(self, family, from, Some(to), Direction::Forward)?;
        while rows.step(&mut *visitor)? == Some(true) {}
        Ok(())
    }
}

/// A scan that is under way.
struct Rows<'a> {
    /// It comes first, so that it ends before its snapshot.
    reading: Reading<'a>,
    /// The state of a scan of the present that has several parts.
    own_snapshot: Option<Snapshot<'a>>,
    source: Source<'a>,
    family: Family,
    handle: &'a ColumnFamily,
    way: Direction,
    /// The range of the later parts.
    rest: Option<(Bytes, Bytes)>,
    timed_steps: u32,
}

enum Reading<'a> {
    Keys(vec::IntoIter<Bytes>),
    Iterator {
        rows: DBRawIterator<'a>,
        has_begun: bool,
        /// The range that the iterator has not passed yet, as long as its steps are timed.
        ahead: Option<(Vec<u8>, Vec<u8>)>,
    },
}

impl<'a> Rows<'a> {
    fn new(
        source: Source<'a>,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        way: Direction,
    ) -> Result<Rows<'a>, StoreError> {
        let mut rows = Rows {
            reading: Reading::Keys(vec::IntoIter::default()),
            own_snapshot: None,
            source,
            family,
            handle: handle(source.db, family)?,
            way,
            rest: None,
            timed_steps: TIMED_STEPS,
        };
        match to {
            Some(to) if from >= to => {}
            Some(to) if source.sparse.lock().overlaps(family, from, to) => {
                rows.own_snapshot = source.snapshot.is_none().then(|| source.db.snapshot());
                rows.rest = Some((Bytes::copy_from_slice(from), Bytes::copy_from_slice(to)));
            }
            _ => rows.reading = rows.iterator(from, to),
        }
        Ok(rows)
    }

    /// Shows the next row to a function.
    fn step<T>(&mut self, take: impl FnOnce(&[u8], &[u8]) -> T) -> Result<Option<T>, StoreError> {
        let failed = |error| failure("a scan failed", &error);
        loop {
            if let Reading::Iterator { .. } = self.reading {
                self.advance();
            }
            match &mut self.reading {
                Reading::Iterator { rows, .. } => match rows.item() {
                    Some((key, value)) => return Ok(Some(take(key, value))),
                    None => rows.status().map_err(failed)?,
                },
                Reading::Keys(keys) => {
                    if let Some(key) = if self.way == Direction::Forward { keys.next() } else { keys.next_back() } {
                        match self.source.db.get_pinned_cf_opt(self.handle, &key, &self.options()).map_err(failed)? {
                            Some(value) => return Ok(Some(take(&key, &value))),
                            None => continue,
                        }
                    }
                }
            }
            if !self.begin_next_part() {
                return Ok(None);
            }
        }
    }

    fn begin_next_part(&mut self) -> bool {
        let Some(((from, to), snapshot)) = self.rest.take().zip(self.snapshot()) else { return false };
        let part =
            self.source.sparse.lock().first_part(self.family, snapshot.sequence_number(), &from, &to, self.way);
        let rest = if self.way == Direction::Forward { (part.to.clone(), to) } else { (from, part.from.clone()) };
        self.rest = Some(rest).filter(|(from, to)| from < to);
        self.reading = match part {
            Part { keys: Some(keys), .. } => Reading::Keys(keys.into_iter()),
            Part { from, to, .. } => self.iterator(&from, Some(&to)),
        };
        true
    }

    /// Moves the iterator to its next row. After a slow step, the range that it has passed gets a survey.
    fn advance(&mut self) {
        let Reading::Iterator { rows, has_begun, ahead } = &mut self.reading else { return };
        let timed = ahead.as_mut().filter(|_| self.timed_steps > 0).map(|ahead| (ahead, Instant::now()));
        match (std::mem::replace(has_begun, true), self.way) {
            (false, Direction::Forward) => rows.seek_to_first(),
            (false, Direction::Reverse) => rows.seek_to_last(),
            (true, Direction::Forward) => rows.next(),
            (true, Direction::Reverse) => rows.prev(),
        }

        let Some(((from, to), began)) = timed else { return };
        self.timed_steps -= 1;
        let passed = (began.elapsed() >= SLOW).then(|| match (rows.key(), self.way) {
            (Some(key), Direction::Forward) => (Bytes::copy_from_slice(from), next_key(key)),
            (Some(key), Direction::Reverse) => (Bytes::copy_from_slice(key), Bytes::copy_from_slice(to)),
            (None, _) => (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to)),
        });
        if let Some(key) = rows.key() {
            let is_forward = self.way == Direction::Forward;
            let border = if is_forward { from } else { to };
            border.clear();
            border.extend_from_slice(key);
            border.extend(is_forward.then_some(0));
        }
        if let Some((from, to)) = passed {
            self.survey(from, to);
        }
    }

    /// Lists the keys of a range, if it is sparse. A step is also slow if it waits for the disk or for the processor.
    fn survey(&self, from: Bytes, to: Bytes) {
        let Source { db, sparse, .. } = self.source;
        let keys = |from: &[u8], to: &[u8], markers| {
            let mut options = bounded(ReadOptions::default(), from, Some(to));
            options.set_max_skippable_internal_keys(markers);
            let mut rows = db.raw_iterator_cf_opt(self.handle, options);
            let mut keys = Vec::new();
            rows.seek_to_first();
            while let Some(key) = rows.key().filter(|_| keys.len() <= KEYS) {
                keys.push(Bytes::copy_from_slice(key));
                rows.next();
            }
            rows.status().map(|()| keys)
        };
        if !keys(&from, &to, MARKERS).is_err_and(|error| error.kind() == ErrorKind::Incomplete) {
            return;
        }

        let Some(survey) = sparse.lock().begin_survey(self.family, from, to, self.way) else { return };
        let found = keys(&survey.from, &survey.to, 0).ok().filter(|keys| keys.len() <= KEYS);
        let found = found.map(|keys| (keys, db.latest_sequence_number()));
        sparse.lock().end_survey(self.family, &survey, found);
    }

    fn iterator(&self, from: &[u8], to: Option<&[u8]>) -> Reading<'a> {
        let rows = self.source.db.raw_iterator_cf_opt(self.handle, bounded(self.options(), from, to));
        Reading::Iterator { rows, has_begun: false, ahead: to.map(|to| (from.to_vec(), to.to_vec())) }
    }

    fn snapshot(&self) -> Option<&Snapshot<'a>> {
        self.source.snapshot.or(self.own_snapshot.as_ref())
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        self.snapshot().into_iter().for_each(|snapshot| options.set_snapshot(snapshot));
        options
    }
}

fn bounded(mut options: ReadOptions, from: &[u8], to: Option<&[u8]>) -> ReadOptions {
    options.set_iterate_lower_bound(from);
    to.into_iter().for_each(|to| options.set_iterate_upper_bound(to));
    options
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use rocksdb::{PerfContext, PerfMetric, PerfStatsLevel, perf::set_perf_stats};

    use super::{
        super::{RocksOptions, RocksStore},
        *,
    };
    use crate::{Batch, Store, View};

    fn write(store: &RocksStore, numbers: impl IntoIterator<Item = u32>, exists: bool) {
        let mut batch = Batch::new();
        for key in numbers.into_iter().map(|number| number.to_be_bytes().to_vec()) {
            if exists { batch.put(Family::Data, key, "v") } else { batch.delete(Family::Data, key) }
        }
        store.write(batch).unwrap();
    }

    fn numbers(view: &dyn View, from: u32, to: u32, is_reverse: bool) -> impl Iterator<Item = u32> {
        let [from, to] = [from, to].map(u32::to_be_bytes);
        let scan = if is_reverse { View::scan_reverse } else { View::scan };
        let rows = scan(view, Family::Data, &from, Some(&to)).unwrap();
        rows.map(|row| u32::from_be_bytes(row.unwrap().0[..].try_into().unwrap()))
    }

    #[test]
    fn a_queue_does_not_pass_its_past_again() {
        for is_reverse in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let store = RocksStore::open(folder.path(), &RocksOptions::default()).unwrap();
            let key = |job: u32| if is_reverse { 1_000_000 - job } else { job };
            write(&store, (1..20_000).map(key), true);
            write(&store, (1..20_000).map(key), false);

            set_perf_stats(PerfStatsLevel::EnableCount);
            let mut counts = PerfContext::default();
            counts.reset();
            for job in (20_000..21_000).map(key) {
                write(&store, [job], true);
                assert_eq!(numbers(&*store.snapshot(), 0, u32::MAX, is_reverse).next(), Some(job));
                write(&store, [job], false);
            }
            // Without the sparse ranges, these would be twenty million.
            assert!(counts.metric(PerfMetric::InternalDeleteSkippedCount) < 400_000);
        }
    }

    #[test]
    fn scans_among_many_deleted_rows_find_the_rows_of_their_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksOptions::default()).unwrap();
        write(&store, 0..3000, false);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut rows = BTreeSet::new();
        let mut earlier = (store.snapshot(), rows.clone());
        for _ in 0..1500 {
            let number = 100 * random.random_range(0..30);
            let exists = random.random_bool(0.3);
            write(&store, [number], exists);
            _ = if exists { rows.insert(number) } else { rows.remove(&number) };
            if random.random_bool(0.1) {
                earlier = (store.snapshot(), rows.clone());
            }

            let from = random.random_range(0..1000);
            let to = random.random_range(from..3100);
            let is_reverse = random.random();
            for (view, rows) in [(&store as &dyn View, &rows), (&*earlier.0, &earlier.1)] {
                let mut expected = Vec::from_iter(rows.range(from..to).copied());
                expected.sort_by_key(|number| if is_reverse { !*number } else { *number });
                assert_eq!(Vec::from_iter(numbers(view, from, to, is_reverse)), expected);
            }
        }
        assert!(store.sparse.lock().overlaps(Family::Data, &[], &[1]));
    }
}
