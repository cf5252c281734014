//! The latest changes of the catalog, so that the router need not read all its records after each one.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use duet_proto::Record;
use parking_lot::Mutex;

/// The latest record of each changed key, or `None` if the key was deleted.
pub type ChangedRecords = BTreeMap<Bytes, Option<Record>>;

/// The changes between two positions of the log that the one reader has not taken yet.
#[derive(Debug, Default)]
pub struct Journal(Mutex<Option<(Range<u64>, ChangedRecords)>>);

impl Journal {
    /// Adds the changes that lead from one position to another.
    pub(crate) fn add(&self, positions: Range<u64>, changes: impl IntoIterator<Item = (Bytes, Option<Record>)>) {
        let mut journal = self.0.lock();
        journal.take_if(|(known, _)| known.end != positions.start);
        let (known, records) = journal.get_or_insert_with(|| (positions.clone(), BTreeMap::new()));
        known.end = positions.end;
        records.extend(changes);
    }

    /// Notes that a snapshot has replaced the records.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Removes and returns the changes, with the position after them. Returns `None` if some after `known` are missing.
    pub(crate) fn take(&self, known: u64) -> Option<(u64, ChangedRecords)> {
        let mut journal = self.0.lock();
        let (positions, records) = journal.as_mut().filter(|(positions, _)| positions.start <= known)?;
        positions.start = positions.end;
        Some((positions.end, std::mem::take(records)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_all_changes_or_none() {
        let journal = Journal::default();
        let add = |positions, key: &'static str| journal.add(positions, [(key.into(), None)]);
        let take = |known| journal.take(known).map(|(position, records)| (position, records.len()));
        add(3..4, "a");
        add(4..6, "b");
        assert_eq!([take(2), take(4), take(6), take(5)], [None, Some((6, 2)), Some((6, 0)), None]);
        add(8..9, "c");
        assert_eq!([take(6), take(8)], [None, Some((9, 1))]);
        journal.clear();
        assert_eq!(take(9), None);
    }
}
