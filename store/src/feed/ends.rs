//! The values of an eventual epoch that have lately expired.
//!
//! The end of a value keeps its stamp, so it is not among the records beyond a frontier. A watcher that comes from another
//! member finds it here.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use bytes::Bytes;
use duet_proto::{KeyRange, Stamp, row};
use serde::{Deserialize, Serialize};

/// The memory of an end beside its key, in bytes.
const END_BYTES: usize = 128;

/// A record that may be the end of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The key.
    pub key: Bytes,
    /// The version of the value.
    pub stamp: Stamp,
    /// The deadline, or a later time, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether that is the deadline for certain. Otherwise another member may list the end with an earlier time.
    pub is_exact: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Ends {
    latest: VecDeque<End>,
    keys: BTreeMap<Bytes, EndedKey>,
    bytes: usize,
    /// Ends up to this time may be missing.
    forgotten_ms: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct EndedKey {
    /// The number of its ends in the list.
    ends: usize,
    /// Its last write since the first of them. The store cannot tell that once it has forgotten a tombstone.
    written: Stamp,
}

impl Ends {
    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    pub(super) fn forget(&mut self, time_ms: u64) {
        self.forgotten_ms = self.forgotten_ms.max(time_ms);
    }

    /// Adds an end, and forgets the oldest ones beyond `room` bytes.
    pub(super) fn add(&mut self, end: &End, room: usize) {
        self.bytes += END_BYTES + end.key.len();
        // The key may share its memory with a whole frame.
        let key = Bytes::copy_from_slice(&end.key);
        self.keys.entry(key.clone()).or_default().ends += 1;
        self.latest.push_back(End { key, ..*end });

        while self.bytes > room
            && let Some(oldest) = self.latest.pop_front()
        {
            self.bytes -= END_BYTES + oldest.key.len();
            self.forget(oldest.time_ms);
            if let Entry::Occupied(mut key) = self.keys.entry(oldest.key) {
                key.get_mut().ends -= 1;
                if key.get().ends == 0 {
                    key.remove();
                }
            }
        }
    }

    /// Notes a write. It replaces the ends of the earlier values of a plain key.
    pub(super) fn note_write(&mut self, stamp: Stamp, key: &[u8]) {
        if let Some(ended) = self.keys.get_mut(key).filter(|_| row::is_plain(key)) {
            // The stamp falls if a write replaces a change of the TTL.
            ended.written = stamp;
        }
    }

    /// Returns the ends of a range after a time, unless some are missing.
    pub(super) fn after(&self, time_ms: u64, range: &KeyRange) -> Option<Vec<End>> {
        let later = self.latest.iter().filter(|end| end.time_ms > time_ms && range.contains(&row::owner(&end.key)));
        (self.forgotten_ms <= time_ms).then(|| later.filter(|end| !self.is_replaced(end)).cloned().collect())
    }

    fn is_replaced(&self, end: &End) -> bool {
        self.keys.get(&end.key).is_some_and(|ended| ended.written > end.stamp)
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Hlc;

    use super::*;

    fn end(key: &'static str, hlc: u64) -> End {
        End { key: key.into(), stamp: Stamp { hlc: Hlc(hlc), ..Stamp::default() }, time_ms: hlc, is_exact: true }
    }

    #[test]
    fn a_later_write_replaces_the_end_of_its_key() {
        let mut ends = Ends::default();
        let room = 3 * (END_BYTES + 1);
        for ended in [end("a", 1), end("b", 2), end("a", 3)] {
            ends.add(&ended, room);
            ends.note_write(ended.stamp, &ended.key);
        }
        assert_eq!(ends.after(0, &KeyRange::all()), Some(vec![end("b", 2), end("a", 3)]));

        ends.add(&end("c", 4), room);
        ends.note_write(end("a", 5).stamp, b"a");
        assert_eq!(ends.after(1, &KeyRange::all()), Some(vec![end("b", 2), end("c", 4)]));

        ends.add(&end("c", 6), 0);
        assert!(ends.keys.is_empty());
    }
}
