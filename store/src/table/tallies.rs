//! The numbers of elements in large sets and maps. They live only in memory, so no replica has to agree with another one.
//!
//! A table does not know which rows make an element. So it keeps the replaced rows, and the rules of typed values later turn
//! them into a change of the number.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{Hlc, Record, portion::Portion};

use crate::Overlay;

/// The number of tallies in a table.
const TALLIES: Portion = Portion::new("tallies", 256, 1);
/// The size of the replaced rows from which they are counted, and the size that a row adds to its key and its value.
const REPLACED_BYTES: Portion = Portion::new("replaced rows of tallies", 64 << 10, 1);
const ROW_BYTES: usize = 128;
/// A tally that has no reader stays for this many changes more than it has elements. Until then, it costs less than a new count.
const UNREAD_CHANGES: Portion = Portion::new("changes of an unread tally", 10_000, 2);

/// The number of elements in one value.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The elements that existed before the rows in `replaced` changed.
    pub count: u64,
    /// The time before which rows have ended. With another one, the tally is of no use.
    pub cut: Hlc,
    /// The first row that is not counted yet, if there is one.
    pub uncounted: Option<Bytes>,
    /// The earlier records of the counted rows that have changed.
    pub replaced: Overlay,
    /// The number of changes since the last reader.
    pub unread_changes: u64,
}

/// The tallies of a table, by the prefix of their rows.
#[derive(Debug, Default)]
pub struct Tallies {
    all: BTreeMap<Bytes, Tally>,
    replaced_bytes: usize,
}

impl Tallies {
    /// Removes a tally, for a reader that updates it.
    pub fn take(&mut self, prefix: &Bytes) -> Option<Tally> {
        self.all.remove(prefix)
    }

    /// Removes the tallies with replaced rows, if these are many.
    pub fn take_due(&mut self) -> Vec<(Bytes, Tally)> {
        if self.replaced_bytes < REPLACED_BYTES.get() {
            return Vec::new();
        }
        self.replaced_bytes = 0;
        let due = self.all.extract_if(.., |_, tally| !tally.replaced.is_empty());
        due.filter(|(_, tally)| tally.unread_changes < tally.count + UNREAD_CHANGES.get() as u64).collect()
    }

    /// Keeps a tally. If there are too many, the one that is cheapest to count again goes.
    pub fn keep(&mut self, prefix: Bytes, tally: Tally) {
        self.all.insert(prefix, tally);
        if self.all.len() > TALLIES.get()
            && let Some(smallest) =
                self.all.iter().min_by_key(|(_, tally)| tally.count).map(|(prefix, _)| prefix.clone())
        {
            self.all.remove(&smallest);
        }
    }

    /// Notes that a row changes.
    pub(super) fn replace(&mut self, key: &Bytes, old: Option<&Record>) {
        let Some((prefix, tally)) = self.all.range_mut::<Bytes, _>(..=key).next_back() else { return };
        if key.starts_with(prefix) && tally.uncounted.as_ref().is_none_or(|uncounted| key < uncounted) {
            tally.unread_changes += 1;
            tally.replaced.entry(key.clone()).or_insert_with(|| old.cloned());
            self.replaced_bytes += ROW_BYTES + key.len() + old.map_or(0, |old| old.body.size());
        }
    }
}
