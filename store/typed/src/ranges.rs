//! The tombstones of ranges. While late writes are owed, the delete of a range leaves one for the keys that it cannot see yet.
//!
//! ```text
//!   RESERVED · "" · 6 · 0 · prefix             all keys with a prefix
//!   RESERVED · "" · 6 · 1 · start · end        any other range
//! ```
//!
//! They are ordinary tombstones, so they stay as long as those of single keys.

use bytes::Bytes;
use duet_proto::{Epoch, KeyRange, Record, escape, next_key, row::RANGE_TOMBSTONES, unescape};

use crate::{Fault, Rows};

const PREFIX: u8 = 0;
const OTHER: u8 = 1;

/// Returns the key for the tombstone of a range.
#[must_use]
pub fn range_tombstone(range: &KeyRange) -> Bytes {
    if *range == KeyRange::prefix(range.start.clone()) {
        return prefix_row(&range.start);
    }
    let mut key = [RANGE_TOMBSTONES, &[OTHER]].concat();
    escape(&range.start, &mut key);
    range.end.iter().for_each(|end| escape(end, &mut key));
    key.into()
}

/// Returns the tombstone of a range with a key, if an epoch after `epoch` has deleted one.
pub(crate) fn covering(rows: &dyn Rows, key: &[u8], epoch: Epoch) -> Result<Option<Record>, Fault> {
    // Each row tells the least length of the next prefix that can have one.
    let mut length = 0;
    while let Some(start) = key.get(..length)
        && let Some(found) =
            rows.range(&KeyRange { start: prefix_row(start), end: Some(next_key(&prefix_row(key))) })?.next()
    {
        let (row, record) = found?;
        let prefix = &row[RANGE_TOMBSTONES.len() + 1..];
        if key.starts_with(prefix) && record.stamp.epoch > epoch {
            return Ok(Some(record));
        }
        length = prefix.iter().zip(key).take_while(|(one, other)| one == other).count() + 1;
    }

    for found in rows.range(&KeyRange::prefix([RANGE_TOMBSTONES, &[OTHER]].concat()))? {
        let (row, record) = found?;
        let Some((start, rest)) = unescape(&row[RANGE_TOMBSTONES.len() + 1..]) else { continue };
        if *start > *key {
            break;
        }
        if record.stamp.epoch > epoch && unescape(rest).is_none_or(|(end, _)| *key < *end) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

fn prefix_row(prefix: &[u8]) -> Bytes {
    [RANGE_TOMBSTONES, &[PREFIX], prefix].concat().into()
}

#[cfg(test)]
mod tests {
    use duet_proto::{NamespaceId, Stamp};
    use duet_store::{Overlay, memory::MemoryStore};

    use super::*;
    use crate::Stored;

    #[test]
    fn a_tombstone_covers_the_earlier_writes_of_its_range() {
        let between = |start: &'static str, end: Option<&'static str>| KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        };
        let ranges = [
            KeyRange::prefix("a"),
            KeyRange::prefix("ba/"),
            KeyRange::prefix("bb"),
            between("c", Some("e")),
            between("x", None),
        ];
        let tombstone = Record::tombstone(Stamp { epoch: Epoch(2), ..Stamp::default() });
        let over = Overlay::from_iter(ranges.iter().map(|range| (range_tombstone(range), Some(tombstone.clone()))));
        let store = MemoryStore::new();
        let rows = Stored::new(&*store, NamespaceId(1)).with(&over);

        for key in ["0", "a", "az", "b", "ba", "ba/1", "bab", "bb", "bbb", "bc", "c", "dz", "e", "w", "x", "zz"] {
            let is_deleted = ranges.iter().any(|range| range.contains(key.as_bytes()));
            assert_eq!(covering(&rows, key.as_bytes(), Epoch(1)).unwrap().is_some(), is_deleted, "{key}");
            assert_eq!(covering(&rows, key.as_bytes(), Epoch(2)).unwrap(), None, "{key}");
        }
    }
}
