//! History: the earlier records of a namespace, so that clients can read it as of a revision.
//!
//! The present record of a key stays where it is. When a command replaces it, the old one moves to a
//! row under the key and the revision of that command. A second row lists the key under the revision:
//!
//! ```text
//!   revision 5: put a=1       a·5 → (none)    5·a
//!   revision 7: put a=2       a·7 → a=1       7·a      a as of 6: the first row after 6 has a=1
//!   present: a=2                                       a as of 7: no row after 7, so the present one
//! ```
//!
//! Compaction is a command in the log, so that all replicas have the same rows.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, btree_map},
};

use bytes::Bytes;
use duet_proto::{
    Body, Error, History, KeyRange, NamespaceId, Record, Retention, ScanLimit, Stamp, limits,
    portion::{PAGE_BYTES, Portion},
    row,
    snapshot::Row,
};
use duet_store::{Batch, Family, Overlay, Scan, StoreError, Update, View, layout, records, records_reverse};
use duet_typed::{Fault, RowIter, Rows};

use super::{
    apply::ApplyRun,
    rows::{
        gaps_key, get, history_key, history_prefix, history_range, key_of_change, revision_key, split_history_key,
        split_revision_key,
    },
    timeline::{Changeset, Timeline},
};

/// Rows that one compaction deletes, and that one read of changes looks at.
const ROWS: Portion = Portion::new("rows of the history", if cfg!(test) { 3 } else { 4096 }, 2);

/// From this many changes on, a compaction deletes their list as a range. Each deleted range costs all readers a little.
const RANGE_ROWS: Portion = Portion::new("compacted range", if cfg!(test) { 2 } else { 256 }, 2);

/// After passing this many rows of the history, a reader seeks the next one that it needs. A key may have millions.
const PASSED: Portion = Portion::new("passed versions", if cfg!(test) { 2 } else { 16 }, 1);

/// After this many entries beyond its page, a read counts the whole range again, in a way that is far cheaper for each entry.
const COUNTED_BY_READING: Portion = Portion::new("entries counted by reading", if cfg!(test) { 2 } else { 64 }, 1);

/// The keys for which a read of changes keeps an iterator.
const OPEN_KEYS: Portion = Portion::new("open keys of the history", if cfg!(test) { 1 } else { 256 }, 1);

/// A record that was replaced.
#[derive(Clone, Debug)]
pub(super) struct Replaced {
    /// The record, if it had a value.
    pub(super) old: Option<Record>,
    /// The version that has replaced it.
    pub(super) stamp: Stamp,
    pub(super) expired: bool,
}

/// Adds the rows of replaced records to a batch, in the order of the store. RocksDB then finds the place of
/// each row near that of the row before.
pub(super) fn put_replaced(batch: &mut Batch, namespace: NamespaceId, replaced: &BTreeMap<(u64, Bytes), Replaced>) {
    let mut put = |row: Bytes, payload: &[u8]| {
        let value = layout::guard(&row, payload);
        batch.put(Family::Namespace, row, value);
    };
    let mut by_key = Vec::from_iter(replaced);
    by_key.sort_unstable_by_key(|((revision, key), _)| (key, revision));
    for ((revision, key), Replaced { old, .. }) in by_key {
        put(history_key(namespace, key, *revision), &old.as_ref().map(|old| old.encode(key)).unwrap_or_default());
    }
    for ((revision, key), Replaced { stamp, expired, .. }) in replaced {
        put(revision_key(namespace, *revision, key), &[&stamp.to_bytes()[..], &[u8::from(*expired)]].concat());
    }
}

impl ApplyRun<'_> {
    /// Keeps the records that the current command has replaced, if the namespace has a history.
    pub(super) fn keep_replaced(&mut self, revision: u64) {
        // There is one for each update.
        for (old, update) in std::mem::take(&mut self.replaced).into_iter().zip(&self.updates) {
            let old = old.filter(|old| old.live().is_some());
            let replaced = Replaced { old, stamp: update.stamp, expired: update.expired };
            self.changes.history.entry((revision, update.key.clone())).or_insert(replaced);
        }
    }

    /// Lets nobody read as of earlier revisions than this one. The leader then proposes to delete them.
    pub(super) fn forget_before(&mut self, revision: u64) -> Result<(), Error> {
        let Some(timeline) = self.timeline.as_mut().filter(|timeline| timeline.history.is_some()) else {
            return Err(Error::InvalidRequest { why: "the namespace keeps no history".into() });
        };
        if revision > timeline.revision {
            let why = format!("revision {revision} does not exist yet; the last one is {}", timeline.revision);
            return Err(Error::InvalidRequest { why });
        }
        if revision <= timeline.compacted {
            let first = timeline.compacted;
            return Err(Error::Compacted { why: format!("the first revision is {first}"), first: Some(first) });
        }
        timeline.compacted = revision;
        Ok(())
    }

    /// Deletes the records that were replaced before a revision.
    pub(super) fn compact(&mut self, upto: u64) -> Result<(), StoreError> {
        let namespace = self.group.namespace;
        let Some(timeline) = self.timeline.as_mut().filter(|timeline| timeline.history.is_some()) else {
            return Ok(());
        };
        let upto = upto.min(timeline.revision);
        if upto <= timeline.stored_from {
            return Ok(());
        }
        let from = revision_key(namespace, timeline.stored_from, &[]);
        timeline.compacted = timeline.compacted.max(upto);
        timeline.stored_from = upto;
        self.changes.history = self.changes.history.split_off(&(upto, Bytes::new()));
        let to = revision_key(namespace, upto, &[]);
        let mut listed = Vec::new();
        for row in self.view.scan(Family::Namespace, &from, Some(&to))? {
            let (row, _) = row?;
            let (revision, key) = split_revision_key(&row)?;
            self.table.set_row(history_key(namespace, &key, revision), false);
            listed.push(row);
        }
        if listed.len() < RANGE_ROWS.get() {
            listed.into_iter().for_each(|row| self.table.set_row(row, false));
        } else {
            self.changes.compacted.push(from..to);
        }
        Ok(())
    }
}

/// Returns the revision before which the history must be deleted now. A long history takes several
/// steps.
pub(crate) fn compaction(
    view: &dyn View,
    namespace: NamespaceId,
    timeline: Timeline,
    time_ms: u64,
) -> Result<Option<u64>, StoreError> {
    let Some(History { keep, compact_to }) = timeline.history else { return Ok(None) };
    let (from, to) = history_range(namespace);
    let from = from.max(revision_key(namespace, timeline.stored_from, &[]));
    let mut last = timeline.stored_from;
    let mut upto = timeline.stored_from;
    let compact_to = compact_to.max(timeline.compacted);
    let gaps = gaps(view, namespace)?;
    let skipped_after = |revision| {
        gaps.iter()
            .filter(|(from, _)| *from >= revision)
            .fold(0, |sum: u64, (from, to)| sum.saturating_add(to.saturating_sub(*from)))
    };
    for (looked, row) in view.scan(Family::Namespace, &from, Some(&to))?.enumerate() {
        let (row, value) = row?;
        let (revision, _) = split_revision_key(&row)?;
        if revision > last {
            upto = last;
        }
        let old = match keep {
            _ if revision <= compact_to => true,
            Retention::Revisions(count) => {
                revision.saturating_add(count).saturating_add(skipped_after(revision)) <= timeline.revision
            }
            Retention::Millis(age) => change(&row, &value)?.0.hlc.millis().saturating_add(age) <= time_ms,
        };
        if !old || (looked >= ROWS.get() && revision > last) {
            return Ok(Some(upto).filter(|upto| *upto > timeline.stored_from));
        }
        last = revision;
    }
    Ok(Some(last).filter(|last| *last > timeline.stored_from))
}

/// Returns the jumps of restores. The revisions between the two numbers belong to a history that was given up.
pub(crate) fn gaps(view: &dyn View, namespace: NamespaceId) -> Result<Vec<(u64, u64)>, StoreError> {
    Ok(get(view, &gaps_key(namespace))?.unwrap_or_default())
}

/// Returns the changes of the history from a revision and a key on.
///
/// # Errors
/// If the store cannot be read.
pub fn changes_from<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    revision: u64,
    key: &[u8],
) -> Result<impl Iterator<Item = Result<Row, StoreError>> + use<'a>, StoreError> {
    let rows =
        view.scan(Family::Namespace, &revision_key(namespace, revision, key), Some(&history_range(namespace).1))?;
    Ok(rows.map(move |row| {
        let (row, value) = row?;
        let (revision, key) = split_revision_key(&row)?;
        let Replaced { old, stamp, expired } = replaced(view, namespace, &row, &value)?;
        Ok(Row::Change { revision, key, stamp, expired, old })
    }))
}

/// Reads a row of the list of changes, and the record that the change has replaced.
pub(super) fn replaced(
    view: &dyn View,
    namespace: NamespaceId,
    row: &Bytes,
    value: &Bytes,
) -> Result<Replaced, StoreError> {
    let (revision, key) = split_revision_key(row)?;
    let (stamp, expired) = change(row, value)?;
    let old = replaced_record(view, namespace, &key, revision)?;
    Ok(Replaced { old: old.filter(|old| old.live().is_some()), stamp, expired })
}

/// Returns the record that a revision has replaced.
fn replaced_record(
    view: &dyn View,
    namespace: NamespaceId,
    key: &Bytes,
    revision: u64,
) -> Result<Option<Record>, StoreError> {
    let row = history_key(namespace, key, revision);
    old_record(&row, key, &view.get(Family::Namespace, &row)?.ok_or_else(missing)?)
}

fn missing() -> StoreError {
    StoreError::corrupt("a row of the history is missing")
}

/// Reads the stamp of a change, and whether a value has ended.
fn change(row: &Bytes, value: &Bytes) -> Result<(Stamp, bool), StoreError> {
    let value = layout::unguard(row, value)?;
    let split = value.split_first_chunk::<{ Stamp::LEN }>();
    let Some((stamp, [expired])) = split else {
        return Err(StoreError::corrupt("a row of the history has another size"));
    };
    Ok((Stamp::from_bytes(*stamp), *expired != 0))
}

fn old_record(row: &Bytes, key: &Bytes, value: &Bytes) -> Result<Option<Record>, StoreError> {
    let value = layout::unguard(row, value)?;
    if value.is_empty() {
        return Ok(None);
    }
    Record::decode(key, value).map(Some).map_err(|error| StoreError::corrupt(error.to_string()))
}

/// Returns the first row after the earlier records of a range.
fn history_end(namespace: NamespaceId, range: &KeyRange) -> Bytes {
    match &range.end {
        Some(end) => history_key(namespace, end, 0),
        None => layout::after_prefix(&history_prefix(namespace)),
    }
}

/// Returns the records of the keys in a range that were replaced after a revision, as they were then.
fn replaced_after<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    revision: u64,
) -> Result<impl Iterator<Item = Result<(Bytes, Option<Record>), StoreError>> + use<'a>, StoreError> {
    let to = history_end(namespace, range);
    let from =
        move |key: &[u8], revision| view.scan(Family::Namespace, &history_key(namespace, key, revision), Some(&to));
    let mut rows = from(&range.start, revision + 1)?;
    let mut last = None;
    let mut next = move || {
        let mut passed = 0;
        while let Some((row, value)) = rows.next().transpose()? {
            let (key, replaced) = split_history_key(&row)?;
            let found = last.as_ref() == Some(&key);
            if replaced > revision && !found {
                last = Some(key.clone());
                return Ok(Some((key.clone(), old_record(&row, &key, &value)?)));
            }
            passed += 1;
            if passed % PASSED.get() == 0 {
                rows = from(&key, if found { u64::MAX } else { revision + 1 })?;
            }
        }
        Ok(None)
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// Returns the records that the latest changes have replaced, as they were at a revision. `None` if there
/// are too many.
fn replaced_lately(
    view: &dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    revision: u64,
) -> Result<Option<Overlay>, StoreError> {
    let from = revision_key(namespace, revision + 1, &[]);
    let to = history_range(namespace).1;
    // No record is read before it is certain that the changes are few.
    let mut looked = 0;
    let mut changes = Vec::new();
    view.visit(Family::Namespace, &from, &to, &mut |row, _| {
        looked += 1;
        changes.extend(key_of_change(row).is_none_or(|key| range.contains(key)).then(|| Bytes::copy_from_slice(row)));
        looked <= ROWS.get()
    })?;
    if looked > ROWS.get() {
        return Ok(None);
    }

    let mut before = Overlay::new();
    for row in changes {
        let (revision, key) = split_revision_key(&row)?;
        if let btree_map::Entry::Vacant(first) = before.entry(key) {
            let old = replaced_record(view, namespace, first.key(), revision)?;
            first.insert(old);
        }
    }
    Ok(Some(before))
}

/// Keys and records, in the order of the keys.
type Entries<'a> = Box<dyn Iterator<Item = Result<(Bytes, Record), StoreError>> + 'a>;

/// Returns the records of a range as of a revision. `wide` says that the range may have many keys. The latest changes of
/// the namespace are then often fewer.
fn records_at<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    revision: u64,
    wide: bool,
) -> Result<Entries<'a>, StoreError> {
    let present = |over| -> Result<_, StoreError> {
        let found = records(view, namespace, range, over)?;
        Ok(found.map(|found| {
            let (key, record) = found?;
            record.map(|record| (key, record)).map_err(|error| StoreError::corrupt(error.to_string()))
        }))
    };
    if wide && let Some(before) = replaced_lately(view, namespace, range, revision)? {
        return Ok(Box::new(present(before)?));
    }
    let mut before = replaced_after(view, namespace, range, revision)?.peekable();
    let mut present = present(Overlay::new())?.peekable();
    Ok(Box::new(std::iter::from_fn(move || {
        loop {
            let order = match (before.peek(), present.peek()) {
                (Some(Ok((before, _))), Some(Ok((present, _)))) => before.cmp(present),
                (Some(_), None) | (Some(Err(_)), _) => Ordering::Less,
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
            };
            let record = if order != Ordering::Less { present.next() } else { None };
            if order == Ordering::Greater {
                return record;
            }
            match before.next()? {
                Ok((key, Some(record))) => return Some(Ok((key, record))),
                // The key did not exist then.
                Ok((_, None)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    })))
}

/// The records of a namespace as of a revision.
pub(crate) struct AsOf<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) namespace: NamespaceId,
    pub(crate) revision: u64,
}

impl Rows for AsOf<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        Ok(self.range(&KeyRange::key(key.clone()))?.next().transpose()?.map(|(_, record)| record))
    }

    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(Box::new(records_at(self.view, self.namespace, range, self.revision, false)?.map(|row| Ok(row?))))
    }

    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        let mut rest = Some(range.clone());
        let mut next = move || {
            let Some(range) = rest.take() else { return Ok(None) };
            let Some(key) = self.last_key(&range)? else { return Ok(None) };
            rest = range.before(&key);
            // A key that did not exist then counts as deleted, so that a page can end among millions of them.
            let record = self.get(&key)?.unwrap_or_else(|| Record::tombstone(Stamp::default()));
            Ok(Some((key, record)))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }
}

impl AsOf<'_> {
    /// Returns the last key of a range that has a present or an earlier record.
    fn last_key(&self, range: &KeyRange) -> Result<Option<Bytes>, StoreError> {
        let present = records_reverse(self.view, self.namespace, range, Overlay::new())?.next().transpose()?;

        let from = history_key(self.namespace, &range.start, 0);
        let to = history_end(self.namespace, range);
        let earlier = self.view.scan_reverse(Family::Namespace, &from, Some(&to))?.next().transpose()?;
        let earlier = earlier.map(|(row, _)| split_history_key(&row)).transpose()?;

        Ok(present.map(|(key, _)| key).max(earlier.map(|(key, _)| key)))
    }
}

/// Entries of a range as of a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPage {
    /// The first ones, in the order of their keys.
    pub records: Vec<(Bytes, Record)>,
    /// Whether there are more.
    pub more: bool,
    /// The number of all entries, if it was asked for.
    pub total: Option<u64>,
}

/// Returns the entries of a range as of a revision.
pub(crate) fn page_at(
    view: &dyn View,
    namespace: NamespaceId,
    timeline: Timeline,
    range: &KeyRange,
    revision: u64,
    limit: ScanLimit,
    count: bool,
) -> Result<PastPage, StoreError> {
    let most = limit.entries.min(limits::SCAN_ENTRIES) as usize;
    let bytes = PAGE_BYTES.get().min(limit.bytes as usize);
    let mut page = PastPage { records: Vec::new(), more: false, total: None };
    let mut size = 0;
    let mut loaded = 0;
    let mut total = 0;
    let wide = range.only_key().is_none();
    let parts = row::plain_parts(range).map(|part| records_at(view, namespace, &part, revision, wide));
    for found in parts.flat_map(|part| part.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))))) {
        let (key, record) = found?;
        let Some(value) = record.live() else { continue };
        total += 1;
        page.more |= page.records.len() == most
            || loaded >= limits::RANGE_BYTES
            || (size >= bytes && !page.records.is_empty());
        if !page.more {
            size += key.len() + if limit.keys_only { 0 } else { value.len() };
            loaded += value.len();
            page.records.push((key, timeline.complete(record)));
        } else if !count {
            break;
        } else if total == page.records.len() as u64 + COUNTED_BY_READING.get() as u64
            && let Some(all) = count_at(view, namespace, range, revision)?
        {
            total = all;
            break;
        }
    }
    page.total = count.then_some(total);
    Ok(page)
}

/// Counts the plain values of a range as of a revision, without reading them. `None` if too much has changed since.
fn count_at(
    view: &dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    revision: u64,
) -> Result<Option<u64>, StoreError> {
    let Some(before) = replaced_lately(view, namespace, range, revision)? else { return Ok(None) };
    let mut total = duet_store::count_plain(view, namespace, range)?;
    for (key, record) in before.iter().filter(|(key, _)| !row::is_reserved(key)) {
        let present = view.get(Family::Data, &layout::data_key(namespace, key))?;
        total += u64::from(record.as_ref().is_some_and(|record| record.live().is_some()));
        total -= u64::from(present.is_some_and(|row| !layout::is_tombstone(&row)));
    }
    Ok(Some(total))
}

/// A reader of the records before and after each change, in the order of the changes.
struct Versions<'a> {
    view: &'a dyn View,
    namespace: NamespaceId,
    /// The keys that change again: the record that their next change replaces, and their later rows.
    open: BTreeMap<Bytes, (Option<Record>, Scan<'a>)>,
}

impl Versions<'_> {
    /// Returns the records of a key before and after a revision. One iterator serves all changes of a key.
    fn around(&mut self, key: &Bytes, revision: u64) -> Result<[Option<Record>; 2], StoreError> {
        let Versions { view, namespace, .. } = *self;
        let (old, mut rows) = match self.open.remove(key) {
            Some(open) => open,
            None => {
                let from = history_key(namespace, key, revision);
                let mut rows = view.scan(Family::Namespace, &from, Some(&history_key(namespace, key, u64::MAX)))?;
                let (row, value) = rows.next().transpose()?.filter(|(row, _)| *row == from).ok_or_else(missing)?;
                (old_record(&row, key, &value)?, rows)
            }
        };

        let Some((row, value)) = rows.next().transpose()? else {
            let present = view.get(Family::Data, &layout::data_key(namespace, key))?;
            let present = present.map(|bytes| Record::decode(key, bytes)).transpose();
            return Ok([old, present.map_err(|error| StoreError::corrupt(error.to_string()))?]);
        };
        let new = old_record(&row, key, &value)?;
        if self.open.len() < OPEN_KEYS.get() {
            self.open.insert(key.clone(), (new.clone(), rows));
        }
        Ok([old, new])
    }
}

/// Returns the changes of a range after a revision, and the revision up to which they are complete.
pub(crate) fn changes_after(
    view: &dyn View,
    namespace: NamespaceId,
    timeline: Timeline,
    range: &KeyRange,
    revision: u64,
    bytes: usize,
) -> Result<(Vec<Changeset>, u64), StoreError> {
    let from = revision_key(namespace, revision + 1, &[]);
    let to = history_range(namespace).1;
    let mut commits = Vec::<Changeset>::new();
    let mut size = 0;
    let mut last = revision;
    let mut upto = timeline.revision;
    let mut versions = Versions { view, namespace, open: BTreeMap::new() };
    for (looked, row) in view.scan(Family::Namespace, &from, Some(&to))?.enumerate() {
        let (row, value) = row?;
        let (revision, key) = split_revision_key(&row)?;
        if revision > last && (size >= bytes || looked >= ROWS.get()) {
            upto = last;
            break;
        }
        last = revision;
        if !range.contains(&row::owner(&key)) {
            continue;
        }
        let (stamp, expired) = change(&row, &value)?;
        let [old, new] =
            versions.around(&key, revision)?.map(|record| record.filter(|record| record.live().is_some()));
        let [old, new] = [old, new].map(|record| record.map(|record| timeline.complete(record).body));
        size += key.len() + [&old, &new].into_iter().flatten().map(Body::size).sum::<usize>();
        let update = Update { key, stamp, old, new, expired };
        match commits.last_mut().filter(|commit| commit.revision == revision) {
            Some(commit) => commit.updates.push(update),
            None => commits.push(Changeset { revision, updates: vec![update] }),
        }
    }
    for Changeset { revision, updates } in &mut commits {
        let rows = AsOf { view, namespace, revision: *revision };
        *updates = duet_typed::events(std::mem::take(updates), &rows, false)?;
    }
    Ok((commits, upto))
}
