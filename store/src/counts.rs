//! The counts of ranges that have not changed since a reader has counted them.
//!
//! RocksDB can count rows only by passing each of them. So a reader counts a large range in parts, and the store keeps the
//! count of each part until a write changes that part. The next reader passes only the changed parts:
//!
//! ```text
//!   a queue    [ changed ) [ 1,024 ) [ 1,024 ) [ 1,024 ) [ changed )
//! ```
//!
//! Writes are numbered when they begin. A reader may use a part, or give it a count, if the last write to the part had ended
//! before the reader's view was made. The view then shows the part as it is now.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use duet_proto::{Epoch, Hlc, KeyRange, NamespaceId, WayInBug, portion::Portion};
use parking_lot::Mutex;

use crate::{Batch, Edit, Family, StoreError, layout, records::rows_of};

/// The records or elements in a part.
const PART: Portion = Portion::new("counted part", if cfg!(test) { 3 } else { 1024 }, 2);
/// A part needs this share of that size. A smaller one joins the part before it, or is counted each time.
const LEAST_SHARE: usize = if cfg!(test) { 1 } else { 8 };
/// The number of parts in a store. They take about 200 bytes each.
const PARTS: Portion = Portion::new("counted parts", if cfg!(test) { 8 } else { 32_768 }, 16);
/// After this many changed rows without a reader, all parts are dropped, because each write must look for its part.
const UNREAD_CHANGES: usize = 1 << 20;

/// The count of the beginning of a range.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The number of values or elements.
    pub found: u64,
    /// The number of records or elements that were passed, including deleted ones.
    pub passed: u64,
    /// If the count has ended early: the first key that it has left out.
    pub next: Option<Bytes>,
}

/// The parts of a store.
#[derive(Debug, Default)]
pub(crate) struct CountedParts(Mutex<Parts>);

/// A write that is under way.
pub(crate) struct Writing<'a>(&'a CountedParts, u64);

/// The counts that one view of a store may use.
#[derive(Clone, Debug)]
pub struct Counts {
    parts: Arc<CountedParts>,
    /// The view shows all writes below this number.
    settled: u64,
    terms: Terms,
}

/// All that a count depends on beside the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Terms {
    cut: Hlc,
    checked_for: Option<Epoch>,
}

#[derive(Debug, Default)]
struct Parts {
    /// The parts by their first row. They do not overlap.
    by_start: BTreeMap<Bytes, Part>,
    last_write: u64,
    running_writes: BTreeSet<u64>,
    unread_changes: usize,
}

#[derive(Clone, Debug)]
struct Part {
    end: Bytes,
    /// No write above this number has changed the part.
    written: u64,
    count: Option<(Terms, u64)>,
}

impl CountedParts {
    /// Drops the counts that a batch changes. The result must live until readers see the batch.
    pub(crate) fn begin_write(&self, batch: &Batch) -> Option<Writing<'_>> {
        let mut edits = batch.edits().iter().filter(|edit| edit.family() == Family::Data).peekable();
        edits.peek()?;
        let mut parts = self.0.lock();
        parts.last_write += 1;
        let number = parts.last_write;
        parts.running_writes.insert(number);
        if !parts.by_start.is_empty() && !WayInBug::CountsStand.is_planted() {
            edits.for_each(|edit| parts.change(edit));
        }
        Some(Writing(self, number))
    }

    /// Returns the counts for a view that is made after this call.
    pub(crate) fn for_view(self: &Arc<Self>) -> Counts {
        let parts = self.0.lock();
        let settled = parts.running_writes.first().copied().unwrap_or(parts.last_write + 1);
        Counts { parts: self.clone(), settled, terms: Terms::default() }
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.0.lock().running_writes.remove(&self.1);
    }
}

impl Counts {
    /// Returns the counts of elements in a value whose rows have ended before a time.
    #[must_use]
    pub fn with_cut(mut self, cut: Hlc) -> Counts {
        self.terms.cut = cut;
        self
    }

    /// Returns the counts of readers that refuse each record of a later epoch than this one.
    #[must_use]
    pub fn checked_for(mut self, epoch: Epoch) -> Counts {
        self.terms.checked_for = Some(epoch);
        self
    }

    /// Counts a range, and stops soon after it has passed `most` records or elements. Known parts cost nothing.
    /// `count_first` counts the first records or elements of a range, at most the given number.
    ///
    /// # Errors
    /// Those of `count_first`.
    pub fn count<E: From<StoreError>>(
        &self,
        namespace: NamespaceId,
        range: &KeyRange,
        most: u64,
        mut count_first: impl FnMut(&KeyRange, u64) -> Result<Count, E>,
    ) -> Result<Count, E> {
        let (from, to) = rows_of(namespace, range);
        let key = |row: &Bytes| (*row < to).then(|| layout::split_data_key(row).map(|(_, key)| key)).transpose();
        let size = PART.get() as u64;

        let mut total = Count::default();
        let mut at = from.clone();
        let mut unknown_until = from.clone();
        loop {
            if at >= unknown_until {
                unknown_until = self.pass_known(&mut at, &to, &mut total.found);
            }
            let Some(start) = key(&at)? else { return Ok(total) };
            if total.passed >= most {
                return Ok(Count { next: Some(start), ..total });
            }

            let end = key(&unknown_until)?.or_else(|| range.end.clone());
            let count = count_first(&KeyRange { start, end }, size)?;
            // Large values end a part early. It has cost as much as a full one.
            let passed = if count.next.is_some() { size } else { count.passed };
            let end = count.next.map_or_else(|| unknown_until.clone(), |next| layout::data_key(namespace, &next));
            if passed >= size.div_ceil(LEAST_SHARE as u64) {
                self.keep(at, end.clone(), count.found);
            } else if at > from {
                self.join_earlier(&from, at, end.clone(), count.found);
            }
            total.found += count.found;
            total.passed += passed;
            at = end;
        }
    }

    /// Moves a position over the known parts that follow it, and adds their counts. Returns the start of the next known part.
    fn pass_known(&self, at: &mut Bytes, to: &Bytes, found: &mut u64) -> Bytes {
        let mut parts = self.parts.0.lock();
        parts.unread_changes = 0;
        let later = parts.by_start.range(at.clone()..).take_while(|(_, part)| part.end <= *to);
        for (start, part) in later {
            let Some(count) = self.count_of(part) else { continue };
            if start != at {
                return start.clone();
            }
            *found += count;
            *at = part.end.clone();
        }
        to.clone()
    }

    fn count_of(&self, part: &Part) -> Option<u64> {
        let (terms, count) = part.count?;
        (terms == self.terms && part.written < self.settled).then_some(count)
    }

    fn keep(&self, start: Bytes, end: Bytes, found: u64) {
        self.parts.0.lock().insert(start, end, self.settled, (self.terms, found));
    }

    /// Adds a small range to the part before it, if that part belongs to the same count.
    fn join_earlier(&self, from: &Bytes, start: Bytes, end: Bytes, found: u64) {
        let mut parts = self.parts.0.lock();
        let earlier = parts.by_start.range::<Bytes, _>(from..&start).next_back();
        if let Some((first, part)) = earlier.filter(|(_, part)| part.end == start)
            && let Some(known) = self.count_of(part)
        {
            let first = first.clone();
            parts.insert(first, end, self.settled, (self.terms, known + found));
        }
    }
}

impl Parts {
    fn change(&mut self, edit: &Edit) {
        match edit {
            Edit::Put(_, row, _) | Edit::Delete(_, row) => {
                let before = self.by_start.range_mut::<Bytes, _>(..=row).next_back();
                if let Some((_, part)) = before.filter(|(_, part)| *row < part.end) {
                    part.written = self.last_write;
                    part.count = None;
                }
            }
            Edit::DeleteRange(_, from, to) => drop(self.cut_out(from, to)),
        }
        self.unread_changes += 1;
        if self.unread_changes > UNREAD_CHANGES {
            self.by_start.clear();
        }
    }

    /// Makes a part of a range that a view has counted. If the view may lack a write, a later view must count the part again.
    fn insert(&mut self, start: Bytes, end: Bytes, settled: u64, count: (Terms, u64)) {
        let written = self.cut_out(&start, &end);
        if self.by_start.len() >= PARTS.get() {
            self.by_start.clear();
        }
        self.by_start.insert(start, Part { end, written, count: (written < settled).then_some(count) });
    }

    /// Removes a range from all parts. Returns the last write that may have changed it.
    fn cut_out(&mut self, from: &Bytes, to: &Bytes) -> u64 {
        let around = self.by_start.range::<Bytes, _>(..from).next_back().filter(|(_, part)| part.end > *from);
        let first = around.map_or(from, |(start, _)| start).clone();
        let overlapping = Vec::from_iter(self.by_start.extract_if(first..to.clone(), |_, _| true));

        let mut written = 0;
        let mut covered = from.clone();
        for (start, part) in overlapping {
            // Outside of all parts, no write leaves a trace.
            written = written.max(if start > covered { self.last_write } else { part.written });
            covered = part.end.clone();
            if part.end > *to {
                self.by_start.insert(to.clone(), Part { count: None, ..part.clone() });
            }
            if start < *from {
                self.by_start.insert(start, Part { end: from.clone(), count: None, ..part });
            }
        }
        if covered < *to { self.last_write } else { written }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(7);

    type Keys = BTreeSet<u8>;

    #[derive(Clone, Debug)]
    enum Step {
        /// A write begins, which adds a key or removes it.
        Begin(u8, bool),
        DeleteRange(u8, u8),
        /// One of the running writes becomes visible, or ends if it is visible.
        Advance(usize),
        /// A reader makes its view, which replaces one of the earlier views.
        View(usize),
        Count(usize, u8, Option<u8>),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            2 => (0..20u8, any::<bool>()).prop_map(|(key, adds)| Step::Begin(key, adds)),
            1 => (0..20u8, 1..4u8).prop_map(|(from, length)| Step::DeleteRange(from, from + length)),
            5 => (0..2usize).prop_map(Step::Advance),
            4 => (0..2usize).prop_map(Step::View),
            8 => (0..2usize, 0..4u8, prop::option::of(10..20u8)).prop_map(|(view, from, to)| Step::Count(view, from, to)),
        ]
    }

    fn row(key: u8) -> Bytes {
        layout::data_key(NAMESPACE, &[key])
    }

    fn change(key: u8, adds: bool) -> Batch {
        let mut batch = Batch::new();
        if adds {
            batch.put(Family::Data, row(key), "v");
        } else {
            batch.delete(Family::Data, row(key));
        }
        batch
    }

    fn apply(batch: &Batch, keys: &mut Keys) {
        let key = |row: &Bytes| row[row.len() - 1];
        match &batch.edits()[0] {
            Edit::Put(_, row, _) => drop(keys.insert(key(row))),
            Edit::Delete(_, row) => drop(keys.remove(&key(row))),
            Edit::DeleteRange(_, from, to) => keys.retain(|kept| !(key(from)..key(to)).contains(kept)),
        }
    }

    fn count(counts: &Counts, keys: &Keys, range: &KeyRange, most: u64) -> Count {
        let count_first = |range: &KeyRange, most| {
            let mut within = keys.iter().filter(|key| range.contains(&[**key]));
            let found = within.by_ref().take(most as usize).count() as u64;
            Ok::<_, StoreError>(Count { found, passed: found, next: within.next().map(|key| vec![*key].into()) })
        };
        counts.count(NAMESPACE, range, most, count_first).unwrap()
    }

    #[test]
    fn a_second_count_passes_only_the_changed_parts() {
        let parts = Arc::<CountedParts>::default();
        let mut keys = Keys::from_iter(0..16);
        let all = KeyRange::all();
        assert_eq!(
            count(&parts.for_view(), &keys, &all, 4),
            Count { found: 6, passed: 6, next: Some(vec![6].into()) }
        );
        assert_eq!(count(&parts.for_view(), &keys, &all, 99), Count { found: 16, passed: 10, next: None });
        assert_eq!(count(&parts.for_view(), &keys, &all, 1), Count { found: 16, passed: 0, next: None });

        parts.begin_write(&change(4, false));
        keys.remove(&4);
        assert_eq!(count(&parts.for_view(), &keys, &all, 99), Count { found: 15, passed: 2, next: None });

        // These counts are of another question.
        assert_eq!(count(&parts.for_view().with_cut(Hlc(1)), &keys, &all, 99).passed, 15);
    }

    proptest! {
        #[test]
        fn each_view_gets_its_own_count(steps in prop::collection::vec(step(), 1..120)) {
            let parts = Arc::<CountedParts>::default();
            let mut keys = Keys::from_iter(0..20);
            let mut views = [(); 2].map(|()| (parts.for_view(), keys.clone()));
            let mut running = Vec::new();
            for step in steps {
                match step {
                    Step::Begin(key, adds) => {
                        let batch = change(key, adds);
                        running.push((parts.begin_write(&batch), Some(batch)));
                    }
                    Step::DeleteRange(from, to) => {
                        let mut batch = Batch::new();
                        batch.delete_range(Family::Data, row(from), row(to));
                        running.push((parts.begin_write(&batch), Some(batch)));
                    }
                    Step::Advance(write) if write < running.len() => match running[write].1.take() {
                        Some(batch) => apply(&batch, &mut keys),
                        None => drop(running.remove(write)),
                    },
                    Step::Advance(_) => {}
                    Step::View(view) => views[view] = (parts.for_view(), keys.clone()),
                    Step::Count(view, from, to) => {
                        let (counts, keys) = &views[view];
                        let range = KeyRange { start: vec![from].into(), end: to.map(|to| vec![to].into()) };
                        let expected = keys.iter().filter(|key| range.contains(&[**key])).count() as u64;
                        prop_assert_eq!(count(counts, keys, &range, u64::MAX).found, expected);
                    }
                }
            }
        }
    }
}
