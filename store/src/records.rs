//! The records of a range, with changes on top that are not in the store yet.

use std::{cmp::Ordering, collections::BTreeMap, iter::Peekable};

use bytes::Bytes;
use duet_proto::{KeyRange, NamespaceId, Record, RecordError, row};

use crate::{Count, Counts, Family, Scan, StoreError, View, layout};

/// Records that differ from those in the store. `None` means that the key has no record.
pub type Overlay = BTreeMap<Bytes, Option<Record>>;

/// An iterator over the records of a range, in order of key.
pub struct Records<'a> {
    stored: Peekable<Scan<'a>>,
    over: Overlay,
    reverse: bool,
}

/// Returns the records of a range. `over` contains the changes in this range.
///
/// # Errors
/// If the store cannot be read.
pub fn records<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    over: Overlay,
) -> Result<Records<'a>, StoreError> {
    Records::new(view, namespace, range, over, false)
}

/// Returns the same records as [`records`], the last key first.
///
/// # Errors
/// If the store cannot be read.
pub fn records_reverse<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    over: Overlay,
) -> Result<Records<'a>, StoreError> {
    Records::new(view, namespace, range, over, true)
}

/// Returns the records of a range without the rows of typed values. `over` contains the changes in this range.
pub fn plain_records<'a>(
    view: &'a dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    mut over: Overlay,
) -> impl Iterator<Item = Result<Found, StoreError>> + use<'a> {
    row::plain_parts(range).flat_map(move |part| {
        let over = over.extract_if(.., |key, _| part.contains(key)).collect();
        let (found, error) = match records(view, namespace, &part, over) {
            Ok(found) => (Some(found), None),
            Err(error) => (None, Some(Err(error))),
        };
        found.into_iter().flatten().chain(error)
    })
}

/// Counts all plain values of a range.
///
/// # Errors
/// If the store cannot be read.
pub fn count_plain(view: &dyn View, namespace: NamespaceId, range: &KeyRange) -> Result<u64, StoreError> {
    let known = |_: &KeyRange| Some((view.counts()?, namespace));
    let count_first = |part: &KeyRange, most| count_first(view, namespace, part, most);
    Ok(count_plain_with(range, u64::MAX, known, count_first)?.found)
}

/// Counts the next plain values of a range, and stops soon after it has passed `most` records.
///
/// `known` returns the counts that are valid for a part. `count_first` counts the first records of a part.
///
/// # Errors
/// Those of `count_first`.
pub fn count_plain_with<E: From<StoreError>>(
    range: &KeyRange,
    most: u64,
    known: impl Fn(&KeyRange) -> Option<(Counts, NamespaceId)>,
    count_first: impl Fn(&KeyRange, u64) -> Result<Count, E>,
) -> Result<Count, E> {
    let mut total = Count::default();
    for part in row::plain_parts(range) {
        let count = match known(&part) {
            Some((counts, namespace)) => counts.count(namespace, &part, most, &count_first),
            None => count_first(&part, most),
        }?;
        total = Count { found: total.found + count.found, passed: total.passed + count.passed, next: count.next };
        if total.next.is_some() {
            break;
        }
    }
    Ok(total)
}

/// Counts the live records among the first records of a range, without copying or decoding them.
///
/// # Errors
/// If the store cannot be read.
pub fn count_first(
    view: &dyn View,
    namespace: NamespaceId,
    range: &KeyRange,
    most: u64,
) -> Result<Count, StoreError> {
    let (from, to) = rows_of(namespace, range);
    let mut count = Count::default();
    let mut next = None;
    view.visit(Family::Data, &from, &to, &mut |row, record| {
        if count.passed == most {
            next = Some(Bytes::copy_from_slice(row));
            return false;
        }
        count.passed += 1;
        count.found += u64::from(!layout::is_tombstone(record));
        true
    })?;
    count.next = next.map(|row| layout::split_data_key(&row)).transpose()?.map(|(_, key)| key);
    Ok(count)
}

/// Returns the first row of a range of keys, and the first one after it.
pub(crate) fn rows_of(namespace: NamespaceId, range: &KeyRange) -> (Bytes, Bytes) {
    let to = match &range.end {
        Some(end) => layout::data_key(namespace, end),
        None => layout::after_prefix(&layout::namespace_prefix(namespace)),
    };
    (layout::data_key(namespace, &range.start), to)
}

/// A key and its record. The inner error means that the record is damaged.
pub type Found = (Bytes, Result<Record, RecordError>);

impl<'a> Records<'a> {
    fn new(
        view: &'a dyn View,
        namespace: NamespaceId,
        range: &KeyRange,
        over: Overlay,
        reverse: bool,
    ) -> Result<Records<'a>, StoreError> {
        let (from, to) = rows_of(namespace, range);
        let stored: Scan<'a> = match reverse {
            _ if from >= to => Box::new(std::iter::empty()),
            // An iterator passes neither the row cache nor the bloom filters.
            _ if range.only_key().is_some() => {
                Box::new(view.get(Family::Data, &from)?.map(|record| Ok((from, record))).into_iter())
            }
            true => view.scan_reverse(Family::Data, &from, Some(&to))?,
            false => view.scan(Family::Data, &from, Some(&to))?,
        };
        Ok(Records { stored: stored.peekable(), over, reverse })
    }

    fn find(&mut self) -> Result<Option<Found>, StoreError> {
        loop {
            let stored = match self.stored.peek() {
                Some(Ok((row, _))) => Some(layout::split_data_key(row)?.1),
                Some(Err(error)) => return Err(error.clone()),
                None => None,
            };
            let changed = if self.reverse { self.over.last_entry() } else { self.over.first_entry() };
            let order = match (&stored, &changed) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(stored), Some(changed)) if self.reverse => changed.key().cmp(stored),
                (Some(stored), Some(changed)) => stored.cmp(changed.key()),
            };
            if order == Ordering::Less {
                if let (Some(key), Some((_, value))) = (stored, self.stored.next().transpose()?) {
                    let record = Record::decode(&key, value);
                    return Ok(Some((key, record)));
                }
                continue;
            }
            if order == Ordering::Equal {
                self.stored.next();
            }
            if let Some((key, Some(record))) = changed.map(|changed| changed.remove_entry()) {
                return Ok(Some((key, Ok(record))));
            }
        }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<Found, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.find().transpose()
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Stamp;
    use proptest::prelude::*;

    use super::*;
    use crate::{Batch, Store, memory::MemoryStore};

    proptest! {
        #[test]
        fn a_count_finds_the_values_of_a_list(
            stored in prop::collection::btree_map(0u8..9, any::<bool>(), 0..9),
            (from, to) in (0u8..9, prop::option::of(0u8..10)),
        ) {
            let store = MemoryStore::new();
            let mut batch = Batch::new();
            for (at, is_live) in stored {
                let stamp = Stamp::default();
                let record = if is_live { Record::value(stamp, "v".into()) } else { Record::tombstone(stamp) };
                batch.put(Family::Data, layout::data_key(NamespaceId(7), &[at]), record.encode(&[at]));
            }
            batch.put(Family::Data, layout::data_key(NamespaceId(7), row::MARKERS), "no plain value");
            store.write(batch).unwrap();

            let range = KeyRange { start: vec![from].into(), end: to.map(|to| vec![to].into()) };
            let listed = plain_records(&*store, NamespaceId(7), &range, Overlay::new()).map(Result::unwrap);
            let values = listed.filter(|(_, record)| record.as_ref().unwrap().live().is_some());
            prop_assert_eq!(count_plain(&*store, NamespaceId(7), &range), Ok(values.count() as u64));
        }

        #[test]
        fn changes_replace_stored_records(
            stored in prop::collection::btree_map(0u8..9, any::<u8>(), 0..9),
            over in prop::collection::btree_map(0u8..9, any::<Option<u8>>(), 0..9),
            (from, to) in (0u8..9, prop::option::of(0u8..10)),
        ) {
            let store = MemoryStore::new();
            let mut batch = Batch::new();
            let record = |value: u8| Record::value(Stamp::default(), vec![value].into());
            let key = |key: u8| Bytes::from(vec![key]);
            for (at, value) in &stored {
                let row = layout::data_key(NamespaceId(7), &[*at]);
                batch.put(Family::Data, row, record(*value).encode(&[*at]));
            }
            // The records of other namespaces do not count.
            batch.put(Family::Data, layout::data_key(NamespaceId(8), b"k"), record(1).encode(b"k"));
            store.write(batch).unwrap();
            let range = KeyRange { start: key(from), end: to.map(key) };
            let changes = over.iter().filter(|(at, _)| range.contains(&[**at]));
            let changes = changes.map(|(at, value)| (key(*at), value.map(record))).collect();
            let found: Vec<_> = records(&*store, NamespaceId(7), &range, changes).unwrap().map(Result::unwrap).collect();
            let mut expected: BTreeMap<u8, Option<u8>> = stored.into_iter().map(|(at, value)| (at, Some(value))).collect();
            expected.extend(over);
            let expected = expected.into_iter().filter(|(at, _)| range.contains(&[*at]));
            let expected: Vec<_> = expected.filter_map(|(at, value)| Some((key(at), Ok(record(value?))))).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
