//! The ranges in which RocksDB has many markers of deleted rows, and few rows.
//!
//! RocksDB keeps such a marker until a compaction drops it, and an iterator passes the markers one by one. A queue that has had
//! 100,000 jobs would pass all of them on the way to its first one. So the store lists the keys of such a range, and a scan
//! reads these one by one:
//!
//! ```text
//!   RocksDB   q/1 … q/99998 deleted │ q/99999 │ q/100000
//!   range     [q/ ───────────────────────────────────────── q0)     keys: q/99999, q/100000
//! ```
//!
//! Invariant: each row that a range has had since its position `since` has a listed key. A key too many only costs a read.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use bytes::Bytes;
use duet_proto::next_key;

use crate::{Batch, Edit, Family};

/// The number of ranges in a family.
const RANGES: usize = if cfg!(test) { 4 } else { 512 };
/// A range keeps this many keys when it has twice as many. An iterator reads more rows faster.
pub(super) const KEYS: usize = if cfg!(test) { 3 } else { 64 };
/// The same for deleted keys. Only a snapshot from before their deletion needs them.
const DELETED_KEYS: usize = if cfg!(test) { 2 } else { 32 };

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Reverse,
}

/// The first part of a scan, in its direction.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    /// The keys that may have a row, in ascending order. `None` if the part needs an iterator.
    pub(super) keys: Option<Vec<Bytes>>,
}

/// A range whose keys are being read.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    began: u64,
}

/// A write that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    began: u64,
    /// All writes that began before this time had ended at its beginning.
    oldest: u64,
}

/// The sparse ranges of a store.
#[derive(Debug, Default)]
pub(super) struct SparseRanges {
    /// The ranges of each family, by their start. They do not overlap.
    families: [BTreeMap<Bytes, Range>; Family::ALL.len()],
    /// The beginnings of the writes that are under way.
    writes: BTreeSet<u64>,
    last_survey: u64,
    /// It advances with each event, and so orders them.
    clock: u64,
}

#[derive(Debug)]
struct Range {
    end: Bytes,
    /// The position of the log from which on the keys are complete.
    since: u64,
    is_surveyed: bool,
    /// The beginning of its survey. An earlier write lists its keys only when it ends.
    began: u64,
    /// The side of its scans, on which it keeps its keys if they are too many.
    direction: Direction,
    used: u64,
    keys: BTreeMap<Bytes, Key>,
}

#[derive(Clone, Copy, Debug)]
enum Key {
    /// The beginning of its last put.
    Put(u64),
    /// The position of the log from which on it has no row.
    Deleted(u64),
}

impl SparseRanges {
    /// Lists the keys that a batch puts, before any reader can see their rows.
    pub(super) fn begin_write(&mut self, batch: &Batch) -> Write {
        let began = self.tick();
        self.writes.insert(began);
        for edit in batch.edits() {
            if let Edit::Put(family, key, _) = edit {
                self.note(*family, key, |_, _| Some(Key::Put(began)));
            }
        }
        Write { began, oldest: self.oldest_write() }
    }

    /// Notes that readers see a batch from a position of the log on. Without a position, the write has failed.
    pub(super) fn end_write(&mut self, write: Write, batch: &Batch, position: Option<u64>) {
        self.writes.remove(&write.began);
        let has_new_range = self.last_survey > write.began;
        for edit in batch.edits() {
            match (edit, position) {
                (Edit::Put(family, key, _), _) if has_new_range => self.note(*family, key, |known, _| match known {
                    Some(Key::Put(other)) => Some(Key::Put(other.max(write.began))),
                    _ => Some(Key::Put(write.began)),
                }),
                (Edit::Delete(family, key), Some(position)) => self.note(*family, key, |known, began| match known {
                    // A put of the same time may have come after the delete, also one that ended before the range began.
                    _ if began > write.began => None,
                    Some(Key::Put(other)) if other >= write.oldest => None,
                    Some(Key::Deleted(other)) => Some(Key::Deleted(other.max(position))),
                    _ => Some(Key::Deleted(position)),
                }),
                (Edit::DeleteRange(family, from, to), _) => self.forget(*family, from, to),
                _ => {}
            }
        }
    }

    /// Returns whether a scan may profit from a range.
    pub(super) fn overlaps(&self, family: Family, from: &[u8], to: &[u8]) -> bool {
        let last = self.families[family as usize].range::<[u8], _>((Unbounded, Excluded(to))).next_back();
        last.is_some_and(|(_, range)| from < &range.end[..])
    }

    /// Returns the first part of a scan of `from..to`, at a position of the log.
    pub(super) fn first_part(&mut self, family: Family, at: u64, from: &Bytes, to: &Bytes, way: Direction) -> Part {
        let now = self.tick();
        let oldest_write = self.oldest_write();
        let ranges = &mut self.families[family as usize];
        let lowest = start_around(ranges, from).unwrap_or_else(|| from.clone());
        let mut usable = ranges
            .range_mut(lowest..to.clone())
            .filter(|(_, range)| range.since <= at && range.is_complete(oldest_write));
        let first = if way == Direction::Forward { usable.next() } else { usable.next_back() };
        let Some((start, range)) = first else { return Part { from: from.clone(), to: to.clone(), keys: None } };

        let start = start.max(from).clone();
        let end = (&range.end).min(to).clone();
        match way {
            Direction::Forward if start > from => Part { from: from.clone(), to: start, keys: None },
            Direction::Reverse if end < to => Part { from: end, to: to.clone(), keys: None },
            _ => {
                range.used = now;
                let listed = range.keys.range::<Bytes, _>(&start..&end);
                let present = listed.filter(|(_, key)| !matches!(key, Key::Deleted(position) if *position <= at));
                let keys = Some(present.map(|(key, _)| key.clone()).collect());
                Part { from: start, to: end, keys }
            }
        }
    }

    /// Begins a range in the first part of `from..to` that has none. From now on, writes list their keys there.
    pub(super) fn begin_survey(&mut self, family: Family, from: Bytes, to: Bytes, way: Direction) -> Option<Survey> {
        let began = self.tick();
        let oldest_write = self.oldest_write();
        let ranges = &mut self.families[family as usize];
        let mut from = from;
        while let Some(start) = start_around(ranges, &from) {
            from = ranges[&start].end.clone();
        }
        let next = ranges.range::<Bytes, _>(&from..).next().map(|(start, _)| start.clone());
        let to = next.into_iter().fold(to, Bytes::min);
        if from >= to {
            return None;
        }

        // Only earlier ranges are joined. With the new one, they would be of no use to the snapshots that exist now.
        join_neighbours(ranges, oldest_write);
        if ranges.len() >= RANGES {
            let unused = ranges.iter().min_by_key(|(_, range)| range.used)?.0.clone();
            ranges.remove(&unused);
        }
        let end = to.clone();
        let keys = BTreeMap::new();
        ranges.insert(
            from.clone(),
            Range { end, since: 0, is_surveyed: false, began, direction: way, used: began, keys },
        );
        self.last_survey = began;
        Some(Survey { from, to, began })
    }

    /// Completes a range with the keys that it had at some time between the beginning of the survey and a position of the log.
    /// Without such keys, it gives the range up.
    pub(super) fn end_survey(&mut self, family: Family, survey: &Survey, found: Option<(Vec<Bytes>, u64)>) {
        let ranges = &mut self.families[family as usize];
        // Writes may have shortened the range, or another one has displaced it.
        let mut within = ranges.range_mut::<Bytes, _>(&survey.from..&survey.to);
        let Some((start, range)) = within.find(|(_, range)| range.began == survey.began) else { return };
        let start = start.clone();
        let Some((keys, position)) = found else { return drop(ranges.remove(&start)) };

        range.since = range.since.max(position);
        range.is_surveyed = true;
        for key in keys.into_iter().filter(|key| start <= *key && *key < range.end) {
            range.keys.entry(key).or_insert(Key::Put(0));
        }
    }

    /// Drops the ranges that begin among deleted rows. RocksDB jumps over these rows by itself.
    fn forget(&mut self, family: Family, from: &Bytes, to: &Bytes) {
        self.families[family as usize].extract_if(from.clone()..to.clone(), |_, _| true).for_each(drop);
    }

    /// Changes a key in its range. `change` gets the state of the key, and the beginning of the range.
    fn note(&mut self, family: Family, key: &Bytes, change: impl FnOnce(Option<Key>, u64) -> Option<Key>) {
        let ranges = &mut self.families[family as usize];
        let around = ranges.range_mut::<Bytes, _>(..=key).next_back().filter(|(_, range)| *key < range.end);
        let Some((start, range)) = around else { return };
        let known = range.keys.get_mut(key);
        let Some(state) = change(known.as_deref().copied(), range.began) else { return };
        match known {
            Some(known) => *known = state,
            // The key may share its memory with a whole batch.
            None => drop(range.keys.insert(Bytes::copy_from_slice(key), state)),
        }

        if range.keys.len() > 2 * (KEYS + DELETED_KEYS)
            && let Some(later_start) = range.shrink()
        {
            let start = start.clone();
            let range = ranges.remove(&start);
            ranges.extend(range.map(|range| (later_start, range)));
        }
    }

    fn oldest_write(&self) -> u64 {
        self.writes.first().copied().unwrap_or(u64::MAX)
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

impl Range {
    fn is_complete(&self, oldest_write: u64) -> bool {
        self.is_surveyed && self.began < oldest_write
    }

    /// Drops the keys that were deleted first. If too many are left, the range also gets shorter. Returns its new start, if it has one.
    fn shrink(&mut self) -> Option<Bytes> {
        let position = |key: &Key| if let Key::Deleted(position) = key { Some(*position) } else { None };
        let mut deletions = Vec::from_iter(self.keys.values().filter_map(position));
        deletions.sort_unstable();
        if let Some(&last_dropped) = deletions.iter().rev().nth(DELETED_KEYS) {
            self.keys.retain(|_, key| position(key).is_none_or(|position| position > last_dropped));
            self.since = self.since.max(last_dropped);
        }
        if self.keys.len() <= 2 * KEYS + DELETED_KEYS {
            return None;
        }

        match self.direction {
            Direction::Forward => {
                self.end = self.keys.keys().nth(KEYS)?.clone();
                self.keys.split_off(&self.end);
                None
            }
            Direction::Reverse => {
                let start = next_key(self.keys.keys().rev().nth(KEYS)?);
                self.keys = self.keys.split_off(&start);
                Some(start)
            }
        }
    }
}

/// Returns the start of the range that has a key.
fn start_around(ranges: &BTreeMap<Bytes, Range>, key: &Bytes) -> Option<Bytes> {
    ranges.range::<Bytes, _>(..=key).next_back().filter(|(_, range)| *key < range.end).map(|(start, _)| start.clone())
}

/// Joins the complete ranges that touch each other and have few keys, as the past of a queue does.
fn join_neighbours(ranges: &mut BTreeMap<Bytes, Range>, oldest_write: u64) {
    let present = |range: &Range| range.keys.values().filter(|key| matches!(key, Key::Put(_))).count();
    let mut joined: Vec<(Bytes, Range)> = Vec::with_capacity(ranges.len());
    for (start, mut range) in std::mem::take(ranges) {
        match joined.last_mut() {
            Some((_, last))
                if last.end == start
                    && last.is_complete(oldest_write)
                    && range.is_complete(oldest_write)
                    && present(last) + present(&range) <= KEYS =>
            {
                last.end = range.end;
                last.since = last.since.max(range.since);
                last.used = last.used.max(range.used);
                last.keys.append(&mut range.keys);
            }
            _ => joined.push((start, range)),
        }
    }
    *ranges = joined.into_iter().collect();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FAMILY: Family = Family::Data;

    /// A store with all its states, in which writes and surveys take their steps one by one.
    #[derive(Default)]
    struct Model {
        sparse: SparseRanges,
        /// The rows at each position of the log.
        states: Vec<BTreeSet<Bytes>>,
        /// The writes under way, each with whether readers see it.
        writes: Vec<(Write, Batch, bool)>,
        surveys: Vec<(Survey, Option<Vec<Bytes>>)>,
    }

    fn key(byte: u8) -> Bytes {
        vec![byte].into()
    }

    impl Model {
        fn new() -> Model {
            Model { states: vec![BTreeSet::new()], ..Model::default() }
        }

        fn latest(&self) -> u64 {
            self.states.len() as u64 - 1
        }

        fn begin_write(&mut self, edits: &[(u8, bool)]) {
            let mut batch = Batch::new();
            for (byte, exists) in edits {
                if *exists { batch.put(FAMILY, key(*byte), "v") } else { batch.delete(FAMILY, key(*byte)) }
            }
            self.writes.push((self.sparse.begin_write(&batch), batch, false));
        }

        fn advance_write(&mut self, at: usize) {
            if std::mem::replace(&mut self.writes[at].2, true) {
                let (write, batch, _) = self.writes.remove(at);
                return self.sparse.end_write(write, &batch, Some(self.latest()));
            }
            let mut rows = self.states.last().unwrap().clone();
            for edit in self.writes[at].1.edits() {
                match edit {
                    Edit::Put(_, key, _) => rows.insert(key.clone()),
                    Edit::Delete(_, key) => rows.remove(key),
                    Edit::DeleteRange(..) => unreachable!(),
                };
            }
            self.states.push(rows);
        }

        fn write(&mut self, edits: &[(u8, bool)]) {
            self.begin_write(edits);
            (0..2).for_each(|_| self.advance_write(self.writes.len() - 1));
        }

        fn begin_survey(&mut self, from: u8, to: u8, way: Direction) {
            self.surveys.extend(self.sparse.begin_survey(FAMILY, key(from), key(to), way).map(|it| (it, None)));
        }

        fn advance_survey(&mut self, at: usize) {
            let latest = self.latest();
            match self.surveys.remove(at) {
                (survey, Some(keys)) => self.sparse.end_survey(FAMILY, &survey, Some((keys, latest))),
                (survey, None) => {
                    let keys =
                        self.states.last().unwrap().range::<Bytes, _>(&survey.from..&survey.to).cloned().collect();
                    self.surveys.insert(at, (survey, Some(keys)));
                }
            }
        }

        /// Returns the rows that a scan finds in ascending order, and the number of its parts.
        fn scan(&mut self, at: u64, way: Direction) -> (Vec<Bytes>, usize) {
            let rows = &self.states[at as usize];
            let mut from = key(0);
            let mut to = key(255);
            let mut found = Vec::new();
            let mut parts = 0;
            while from < to {
                let part = self.sparse.first_part(FAMILY, at, &from, &to, way);
                let is_listed = |row: &&Bytes| part.keys.as_ref().is_none_or(|keys| keys.contains(row));
                found.extend(rows.range::<Bytes, _>(&part.from..&part.to).filter(is_listed).cloned());
                if way == Direction::Forward {
                    from = part.to
                } else {
                    to = part.from
                }
                parts += 1;
            }
            found.sort();
            (found, parts)
        }
    }

    #[test]
    fn the_past_of_a_queue_stays_two_ranges_with_few_keys() {
        let mut model = Model::new();
        for job in 1..200 {
            model.write(&[(job, true)]);
            model.begin_survey(0, job + 1, Direction::Forward);
            (0..2).for_each(|_| model.advance_survey(0));
            model.write(&[(job, false)]);
        }
        assert_eq!(model.scan(model.latest(), Direction::Forward), (Vec::new(), 3));
        let first = model.sparse.first_part(FAMILY, model.latest(), &key(0), &key(255), Direction::Forward);
        assert_eq!(first, Part { from: key(0), to: key(199), keys: Some(Vec::new()) });
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        #[test]
        fn a_scan_at_any_position_misses_no_row(
            steps in prop::collection::vec(
                (0..10u8, any::<prop::sample::Index>(), prop::collection::vec((0..20u8, any::<bool>()), 2..6)),
                1..80,
            ),
        ) {
            let mut model = Model::new();
            for (kind, index, edits) in steps {
                let way = if edits[0].1 { Direction::Forward } else { Direction::Reverse };
                match kind {
                    0 => model.begin_survey(edits[0].0 / 4, edits[1].0 + 2, way),
                    1..=2 if !model.surveys.is_empty() => model.advance_survey(index.index(model.surveys.len())),
                    3..=7 if !model.writes.is_empty() => model.advance_write(index.index(model.writes.len())),
                    8 if model.writes.len() < 3 => model.begin_write(&edits),
                    _ => model.write(&edits),
                }
                for at in [model.latest(), index.index(model.states.len()) as u64] {
                    prop_assert_eq!(model.scan(at, way).0, Vec::from_iter(model.states[at as usize].iter().cloned()));
                }
            }
        }
    }
}
