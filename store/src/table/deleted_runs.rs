//! Lets scans jump over runs of deleted rows.
//!
//! RocksDB keeps a marker for each deleted row until a compaction drops it, and a scan passes these markers one by one. A queue
//! that has had 100,000 jobs would pass all of them on the way to its first one. So a table remembers where a scan has found
//! nothing for a long time:
//!
//! ```text
//!   rows    q/1 … q/99998 deleted │ q/99999 │ q/100000 deleted
//!   runs    [q/ ─────────────── )           [ ────────────── q0)
//! ```
//!
//! A new row splits its run. A scan joins the runs between which the rows have gone.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use duet_proto::{NamespaceId, next_key};
use parking_lot::Mutex;

use crate::{Family, Scan, SideCache, StoreError, View, Visitor};

/// A step of a scan that takes this long has passed some hundred markers. A jump costs as much as a few dozen.
const SLOW: Duration = Duration::from_micros(50);
/// The steps of a scan that are timed. A long scan has enough other work.
const TIMED_STEPS: u32 = 64;
/// The number of runs that are kept, and their longest key in bytes.
const RUNS: usize = 256;
const KEY_BYTES: usize = 512;

/// Ranges of a namespace's rows in which the store has none. They do not overlap.
#[derive(Debug, Default)]
pub(super) struct DeletedRuns(BTreeMap<Bytes, Run>);

#[derive(Debug)]
struct Run {
    end: Bytes,
    /// Whether a scan has needed it since the last eviction.
    is_used: bool,
}

impl DeletedRuns {
    /// Returns the start of the run that has a row.
    fn around(&self, row: &Bytes) -> Option<Bytes> {
        self.0.range::<Bytes, _>(..=row).next_back().filter(|(_, run)| *row < run.end).map(|(start, _)| start.clone())
    }

    /// Returns the first place from `row` on that is in no run, and the start of the next run after it.
    fn stretch_from(&mut self, mut row: Bytes) -> (Bytes, Option<Bytes>) {
        while let Some(run) = self.around(&row).and_then(|start| self.0.get_mut(&start)) {
            run.is_used = true;
            row = run.end.clone();
        }
        let next = self.0.range::<Bytes, _>(&row..).next().map(|(start, _)| start.clone());
        (row, next)
    }

    /// Notes a range without rows, and joins it with the runs that it touches.
    fn add(&mut self, start: Bytes, mut end: Bytes) {
        if start >= end || start.len().max(end.len()) > KEY_BYTES {
            return;
        }
        let start = self.around(&start).unwrap_or(start);
        for (_, run) in self.0.extract_if(start.clone()..=end.clone(), |_, _| true) {
            end = end.max(run.end);
        }
        self.insert(start, end, true);
    }

    /// Notes that the store gets a row.
    pub(super) fn fill(&mut self, row: &Bytes) {
        let Some((start, run)) = self.around(row).and_then(|start| self.0.remove_entry(&start)) else { return };
        if row.len() < KEY_BYTES {
            self.insert(start, Bytes::copy_from_slice(row), false);
            self.insert(next_key(row), run.end, false);
        }
    }

    fn insert(&mut self, start: Bytes, end: Bytes, is_used: bool) {
        if self.0.len() >= RUNS {
            self.0.retain(|_, run| std::mem::take(&mut run.is_used));
        }
        if start < end && self.0.len() < RUNS {
            self.0.insert(start, Run { end, is_used });
        }
    }
}

/// A view whose scans of one table's records jump over its runs of deleted rows.
pub(super) struct Skipping<'a> {
    pub(super) view: &'a dyn View,
    pub(super) runs: Arc<Mutex<DeletedRuns>>,
}

impl View for Skipping<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.view.get(family, key)
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        let Some(to) = to.filter(|_| family == Family::Data) else { return self.view.scan(family, from, to) };
        let after = Bytes::copy_from_slice(from);
        Ok(Box::new(Walk { of: self, after, to: Bytes::copy_from_slice(to), stretch: None, steps: 0, slow: SLOW }))
    }

    fn scan_reverse(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.view.scan_reverse(family, from, to)
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visitor: Visitor<'_>) -> Result<(), StoreError> {
        // The first row of a queue comes after most of its markers.
        match self.scan(family, from, Some(to))?.next().transpose()? {
            Some((first, _)) => self.view.visit(family, &first, to, visitor),
            None => Ok(()),
        }
    }

    fn warm(&self, namespace: NamespaceId, keys: &mut dyn Iterator<Item = &Bytes>) {
        self.view.warm(namespace, keys);
    }

    fn side_cache(&self) -> Option<Arc<dyn SideCache>> {
        self.view.side_cache()
    }
}

/// A scan that reads the stretches between the runs.
struct Walk<'a> {
    of: &'a Skipping<'a>,
    /// The last row that was returned. Before the first step, the start of the range.
    after: Bytes,
    to: Bytes,
    /// The rows of the present stretch, and its end.
    stretch: Option<(Scan<'a>, Bytes)>,
    steps: u32,
    slow: Duration,
}

impl Walk<'_> {
    fn step(&mut self) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        let began = (self.steps < TIMED_STEPS).then(Instant::now);
        let mut has_jumped = false;
        let found = loop {
            let place = match &mut self.stretch {
                None => self.after.clone(),
                Some((rows, end)) => match rows.next().transpose()? {
                    Some(row) => break Some(row),
                    None if *end == self.to => break None,
                    None => end.clone(),
                },
            };
            let (start, next_run) = self.of.runs.lock().stretch_from(place.clone());
            has_jumped |= start != place;
            if start >= self.to {
                break None;
            }
            let end = next_run.filter(|next| *next < self.to).unwrap_or_else(|| self.to.clone());
            self.stretch = Some((self.of.view.scan(Family::Data, &start, Some(&end))?, end));
        };

        if has_jumped || began.is_some_and(|began| began.elapsed() >= self.slow) {
            let start = if self.steps == 0 { self.after.clone() } else { next_key(&self.after) };
            self.of.runs.lock().add(start, found.as_ref().map_or(&self.to, |(row, _)| row).clone());
        }
        if let Some((row, _)) = &found {
            self.after = row.clone();
            self.steps = self.steps.saturating_add(1);
        }
        Ok(found)
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<(Bytes, Bytes), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Batch, Store, memory::MemoryStore};

    fn row(byte: u8) -> Bytes {
        Bytes::from(vec![byte])
    }

    /// Returns the first rows of a range. Each step counts as slow.
    fn walk(view: &Skipping<'_>, from: u8, to: u8, most: usize) -> Vec<(Bytes, Bytes)> {
        let walk = Walk { of: view, after: row(from), to: row(to), stretch: None, steps: 0, slow: Duration::ZERO };
        walk.take(most).map(Result::unwrap).collect()
    }

    fn write(store: &MemoryStore, view: &Skipping<'_>, byte: u8, exists: bool) {
        let mut batch = Batch::new();
        if exists {
            view.runs.lock().fill(&row(byte));
            batch.put(Family::Data, row(byte), "v");
        } else {
            batch.delete(Family::Data, row(byte));
        }
        store.write(batch).unwrap();
    }

    #[test]
    fn the_past_of_a_queue_is_one_run() {
        let store = MemoryStore::new();
        let view = Skipping { view: &*store, runs: Arc::default() };
        for job in 1..200 {
            write(&store, &view, job, true);
            assert_eq!(walk(&view, 0, 255, 2).len(), 1);
            write(&store, &view, job, false);
        }
        assert_eq!(view.runs.lock().stretch_from(row(0)), (row(199), Some(next_key(&row(199)))));
        assert_eq!(view.runs.lock().0.len(), 2);
    }

    proptest! {
        #[test]
        fn a_scan_finds_the_same_rows(steps in prop::collection::vec((0..3u8, 0..30u8, 0..30u8, 0..9usize), 1..120)) {
            let store = MemoryStore::new();
            let view = Skipping { view: &*store, runs: Arc::default() };
            for (kind, from, to, most) in steps {
                if kind < 2 {
                    write(&store, &view, from, kind == 0);
                    continue;
                }
                let plain = store.scan(Family::Data, &row(from), Some(&row(to))).unwrap();
                prop_assert_eq!(walk(&view, from, to, most), Vec::from_iter(plain.take(most).map(Result::unwrap)));
            }
        }
    }
}
