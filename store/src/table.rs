//! The records of a namespace, as both engines change them.
//!
//! Every change goes through [`Table::replace`], so the rows that describe the records change in the
//! same batch as the records:
//!
//! ```text
//!   replace ─┬─► the record
//!            ├─► the list of tombstones, by stamp
//!            ├─► the list of deadlines, by time
//!            ├─► the list of rows that call for a sweep, by time
//!            ├─► the size in bytes
//!            └─► the summary: digest and counts, which the engine stores with its own state
//! ```

mod gaps;
mod key_lists;
mod size;
mod tallies;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{Hidden, Hlc, KeyRange, Kind, NamespaceId, Record, RecordError, Stamp, Summary, next_key, row};
use parking_lot::{Mutex, MutexGuard};

use self::{gaps::Gaps, key_lists::KeyLists, size::Size};
pub use self::{
    key_lists::SideCache,
    size::{exact_size, live_size, put_size, recount, stored_size},
    tallies::{Tallies, Tally},
};
use crate::{Batch, Family, Overlay, StoreError, View, layout};

/// An error while reading a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The record is damaged.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Returns the stored record of a key.
///
/// # Errors
/// [`ReadError`].
pub fn read_record(view: &dyn View, namespace: NamespaceId, key: &[u8]) -> Result<Option<Record>, ReadError> {
    let Some(bytes) = layout::with_data_key(namespace, key, |row| view.get(Family::Data, row))? else {
        return Ok(None);
    };
    Ok(Some(Record::decode(key, bytes)?))
}

/// The records of a namespace: those in the store, and the changes that are not written yet.
///
/// All functions see the unwritten changes, so no result depends on how changes are divided into
/// batches. Each `view` must show all batches that [`Table::write`] has filled.
#[derive(Debug)]
pub struct Table {
    namespace: NamespaceId,
    /// The latest records of changed keys.
    records: Overlay,
    /// The changed rows of lists, and whether they exist now.
    rows: BTreeMap<Bytes, bool>,
    /// The list of tombstones is empty below this stamp. A search begins here, and need not pass the
    /// store's markers of deleted rows.
    tombstones_from: Stamp,
    next_deadline: Option<u64>,
    /// Whether some record may be a row of a typed value.
    typed: bool,
    /// The search for rows that call for a sweep begins here. `None` if it would find none.
    litter_from: Option<Bytes>,
    size: Size,
    /// Reads add to it, so it needs a lock.
    gaps: Mutex<Gaps>,
    key_lists: KeyLists,
    tallies: Mutex<Tallies>,
    freed: Hidden,
}

impl Table {
    /// Opens the table of the records that `summary` describes.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn open(view: &dyn View, namespace: NamespaceId, summary: &Summary) -> Result<Table, StoreError> {
        let mut table = Table {
            namespace,
            records: Overlay::new(),
            rows: BTreeMap::new(),
            tombstones_from: Stamp::default(),
            next_deadline: None,
            typed: crate::records(
                view,
                namespace,
                &KeyRange::prefix(Bytes::from_static(row::RESERVED)),
                Overlay::new(),
            )?
            .next()
            .is_some(),
            litter_from: None,
            size: Size::open(view, namespace, summary)?,
            gaps: Mutex::default(),
            key_lists: KeyLists::default(),
            tallies: Mutex::default(),
            freed: Hidden::default(),
        };
        table.find_deadline(view, &layout::expiry_prefix(namespace))?;
        table.litter_from = table.typed.then(|| layout::litter_prefix(namespace));
        table.litter(view, 1)?;
        Ok(table)
    }

    /// Returns the namespace.
    #[must_use]
    pub fn namespace(&self) -> NamespaceId {
        self.namespace
    }

    /// Returns `false` if the namespace certainly has no typed value. A plain write then need not look for one.
    #[must_use]
    pub fn may_have_types(&self) -> bool {
        self.typed
    }

    /// Deletes all records of a namespace, and the rows that describe them.
    pub fn clear(namespace: NamespaceId, batch: &mut Batch) {
        let (from, to) = layout::prefix_range(layout::namespace_prefix(namespace));
        batch.delete_range(Family::Data, from, to);
        for list in
            [layout::tombstone_prefix, layout::expiry_prefix, layout::litter_prefix, layout::provisional_prefix]
        {
            let (from, to) = layout::prefix_range(list(namespace));
            batch.delete_range(Family::Namespace, from, to);
        }
        batch.delete(Family::Namespace, layout::size_key(namespace));
    }

    /// Returns the record of a key.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn get(&self, view: &dyn View, key: &[u8]) -> Result<Option<Record>, ReadError> {
        match self.records.get(key) {
            Some(record) => Ok(record.clone()),
            None => read_record(view, self.namespace, key),
        }
    }

    /// Returns the unwritten changes of a range.
    #[must_use]
    pub fn changes(&self, range: &KeyRange) -> Overlay {
        let changes = self.records.range(range.start.clone()..).take_while(|(key, _)| range.contains(key));
        changes.map(|(key, record)| (key.clone(), record.clone())).collect()
    }

    /// Returns whether a range has no record, not even a tombstone. For a range that was empty before, this needs no seek.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn is_gap(&self, view: &dyn View, range: &KeyRange) -> Result<bool, StoreError> {
        if self.is_known_gap(range) {
            return Ok(true);
        }
        let is_gap = crate::records(view, self.namespace, range, self.changes(range))?.next().is_none();
        if is_gap {
            self.note_gap(range);
        }
        Ok(is_gap)
    }

    fn note_gap(&self, range: &KeyRange) {
        range.end.iter().for_each(|end| self.gaps.lock().add(&range.start, end));
    }

    fn is_known_gap(&self, range: &KeyRange) -> bool {
        range.end.as_ref().is_some_and(|end| self.gaps.lock().covers(&range.start, end))
    }

    /// Returns the keys of the rows of an element or a TTL, in order, unless they are many. `prefix` is that of the element, or
    /// the key of the TTL. Only the first call for a prefix reads the store.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn keys_of(&self, view: &dyn View, prefix: &Bytes) -> Result<Option<Vec<Bytes>>, StoreError> {
        if let Some(keys) = self.key_lists.get(prefix) {
            debug_assert!(
                self.key_lists.are_stale || keys.is_none() || self.find_keys(view, prefix)? == keys,
                "a cached list of keys is wrong"
            );
            return Ok(keys);
        }
        self.find_keys(view, prefix).inspect(|keys| self.key_lists.insert(view, prefix, keys.as_deref()))
    }

    /// Plants a bug for the simulation: [`Table::keys_of`] misses later changes.
    pub fn plant_stale_key_lists(&mut self) {
        self.key_lists.are_stale = true;
    }

    fn find_keys(&self, view: &dyn View, prefix: &Bytes) -> Result<Option<Vec<Bytes>>, StoreError> {
        if row::is_life(prefix) {
            return match self.get(view, prefix) {
                Ok(None) => Ok(Some(Vec::new())),
                Ok(Some(_)) | Err(ReadError::Record(_)) => Ok(Some(vec![prefix.clone()])),
                Err(ReadError::Store(error)) => Err(error),
            };
        }
        let mut range = KeyRange::prefix(prefix.clone());
        let most = key_lists::KEYS.get();
        // A new counter also asks whether its key has another type. Those rows follow, so one seek answers both.
        if let Some(counter) = row::element_of(prefix).filter(|element| element.kind == Kind::Counter) {
            range.end = row::rows_of_kinds(&counter.key, Kind::Counter, Kind::Set).end;
        }
        let mut found = crate::records(view, self.namespace, &range, self.changes(&range))?.peekable();
        if found.peek().is_none() {
            self.note_gap(&range);
        }
        let found = found.take_while(|found| found.as_ref().map_or(true, |(key, _)| key.starts_with(prefix)));
        let keys = found.take(most + 1).map(|found| Ok(found?.0)).collect::<Result<Vec<_>, StoreError>>()?;
        let fits = keys.len() <= most && keys.iter().all(|key| key_lists::prefix_of(key) == Some(prefix));
        Ok(fits.then_some(keys))
    }

    /// Returns the numbers of elements in large sets and maps. Reads add to them, so they have a lock.
    pub fn tallies(&self) -> MutexGuard<'_, Tallies> {
        self.tallies.lock()
    }

    /// Returns whether a key has an unwritten change.
    #[must_use]
    pub fn has_changed(&self, key: &[u8]) -> bool {
        self.records.contains_key(key)
    }

    /// Returns whether any key has an unwritten change.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.records.is_empty()
    }

    /// Replaces the record of a key. `None` stands for no record.
    pub fn replace(&mut self, summary: &mut Summary, key: Bytes, old: Option<&Record>, new: Option<Record>) {
        if let Some(old) = old {
            self.rows.extend(layout::lists(self.namespace, &key, old).map(|row| (row, false)));
        }
        if let Some(new) = &new {
            self.rows.extend(layout::lists(self.namespace, &key, new).map(|row| (row, true)));
            self.next_deadline = self.next_deadline.into_iter().chain(new.deadline()).min();
            if new.live().is_none() {
                self.tombstones_from = self.tombstones_from.min(new.stamp);
            }
            self.gaps.get_mut().fill(&key);
            self.typed |= row::is_reserved(&key) && !row::is_bookkeeping(&key);
            if let Some(time) = new.litter(&key).filter(|time| old.and_then(|old| old.litter(&key)) != Some(*time)) {
                let row = layout::litter_key(self.namespace, time, &key);
                self.litter_from = self.litter_from.take().into_iter().chain([row]).min();
            }
        }
        if old.is_none() || new.is_none() {
            self.key_lists.update(&key, new.is_some());
        }
        if row::is_reserved(&key) {
            let (before, after) = (live_size(&key, old), live_size(&key, new.as_ref()));
            self.freed.keys += u64::from(before > 0 && after == 0);
            self.freed.bytes += before.saturating_sub(after);
        }
        self.tallies.get_mut().replace(&key, old);
        summary.replace(&key, old, new.as_ref());
        self.size.replace(&key, old, new.as_ref());
        self.records.insert(key, new);
    }

    /// Adds the unwritten changes to `batch`. Each row appears once, and in the order of keys.
    pub fn write(&mut self, summary: &Summary, batch: &mut Batch) {
        batch.reserve(self.records.len() + self.rows.len());
        for (key, record) in std::mem::take(&mut self.records) {
            let row = layout::data_key(self.namespace, &key);
            match record {
                Some(record) => batch.put(Family::Data, row, record.encode(&key)),
                None => batch.delete(Family::Data, row),
            }
        }
        for (row, exists) in std::mem::take(&mut self.rows) {
            if exists {
                batch.put(Family::Namespace, row, Bytes::new());
            } else {
                batch.delete(Family::Namespace, row);
            }
        }
        self.size.write(self.namespace, summary, batch);
    }

    // --- lists

    /// Adds or removes a row of a list. Engines may keep further lists in [`Family::Namespace`].
    pub fn set_row(&mut self, row: Bytes, exists: bool) {
        self.rows.insert(row, exists);
    }

    /// Returns the first rows of a list in `from..to`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn rows(&self, view: &dyn View, from: &Bytes, to: &Bytes, most: usize) -> Result<Vec<Bytes>, StoreError> {
        let unwritten = self.rows.range::<Bytes, _>(from..to).filter(|(_, exists)| **exists);
        let mut rows: BTreeSet<Bytes> = unwritten.map(|(row, _)| row.clone()).take(most).collect();
        let stored = view.scan(Family::Namespace, from, Some(to))?;
        for row in stored.filter(|row| !matches!(row, Ok((row, _)) if self.rows.contains_key(row))).take(most) {
            rows.insert(row?.0);
        }
        Ok(rows.into_iter().take(most).collect())
    }

    /// Returns the stamps and keys of the oldest tombstones from a stamp on.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn tombstones(
        &mut self,
        view: &dyn View,
        from: Stamp,
        most: usize,
    ) -> Result<Vec<(Stamp, Bytes)>, StoreError> {
        let (first, end) = layout::tombstones_from(self.namespace, from.max(self.tombstones_from));
        let rows = self.rows(view, &first, &end, most)?;
        let found = rows.iter().map(layout::split_tombstone_key).collect::<Result<Vec<_>, _>>()?;
        if let Some((oldest, _)) = found.first().filter(|_| from <= self.tombstones_from) {
            self.tombstones_from = *oldest;
        }
        Ok(found)
    }

    /// Returns a time before which no value ends, in milliseconds since 1970. `None` if no value has a
    /// deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.next_deadline
    }

    /// Returns the deadlines and keys of the first values that have ended by `time_ms`. The caller must
    /// replace them: [`Table::next_deadline`] continues after the last one.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn ended(&mut self, view: &dyn View, time_ms: u64, most: usize) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let later = layout::expiry_key(self.namespace, time_ms.saturating_add(1), &[]);
        let rows = self.rows(view, &layout::expiry_prefix(self.namespace), &later, most)?;
        self.find_deadline(view, &rows.last().map_or(later, |last| next_key(last)))?;
        rows.iter().map(layout::split_expiry_key).collect()
    }

    fn find_deadline(&mut self, view: &dyn View, from: &Bytes) -> Result<(), StoreError> {
        let end = layout::after_prefix(&layout::expiry_prefix(self.namespace));
        let first = self.rows(view, from, &end, 1)?.first().map(layout::split_expiry_key).transpose()?;
        self.next_deadline = first.map(|(deadline_ms, _)| deadline_ms);
        Ok(())
    }

    /// Returns whether [`Table::litter`] may find something.
    #[must_use]
    pub fn may_have_litter(&self) -> bool {
        self.litter_from.is_some()
    }

    /// Returns the times and keys of the first rows that call for a sweep, except for those that were passed.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn litter(&mut self, view: &dyn View, most: usize) -> Result<Vec<(Hlc, Bytes)>, StoreError> {
        let Some(from) = &self.litter_from else { return Ok(Vec::new()) };
        let rows = self.rows(view, from, &layout::after_prefix(&layout::litter_prefix(self.namespace)), most)?;
        self.litter_from = rows.first().cloned();
        rows.iter().map(layout::split_litter_key).collect()
    }

    /// Lets [`Table::litter`] continue after a row. It returns to earlier ones if a row is listed among them.
    pub fn pass_litter(&mut self, time: Hlc, key: &[u8]) {
        self.litter_from = Some(next_key(&layout::litter_key(self.namespace, time, key)));
    }

    // --- the size

    /// Returns the size of all live keys and values in bytes. `None` until [`Table::measure`] has found it.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        self.size.bytes()
    }

    /// Returns the rows and bytes that reserved keys have lost since the table was opened. No more hidden ones have gone.
    #[must_use]
    pub fn freed(&self) -> Hidden {
        self.freed
    }

    /// If the size is unknown, reads a further page of records. Changes may continue between the pages.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn measure(&mut self, view: &dyn View) -> Result<(), StoreError> {
        let Some(rest) = self.size.unmeasured() else { return Ok(()) };
        let records = crate::records(view, self.namespace, &rest, self.changes(&rest))?;
        self.size.measure(records)
    }

    /// Makes the size unknown, because a record of unknown size was replaced.
    pub fn forget_size(&mut self) {
        self.size = Size::unknown();
    }
}
