//! The list of conflicts of one namespace, without their values. Members that have merged the same entries have the same list.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{ConflictId, limits, truncate_conflict};
use duet_store::conflicts::Listed;
use serde::{Deserialize, Serialize};

/// The version of an entry. The lower one wins: a dismissal, or else the first member that has found the conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(super) is_open: bool,
    pub(super) found_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) version: Version,
    pub(super) key: Bytes,
    pub(super) bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct List(BTreeMap<ConflictId, Head>);

impl List {
    pub(super) fn lacks(&self, id: ConflictId, version: Version) -> bool {
        self.0.get(&id).is_none_or(|head| version < head.version)
    }

    pub(super) fn get(&self, id: ConflictId) -> Option<&Head> {
        self.0.get(&id)
    }

    /// Returns all entries, the oldest first.
    pub(super) fn heads(&self) -> Vec<(ConflictId, &Head)> {
        let mut heads = Vec::from_iter(self.0.iter().map(|(id, head)| (*id, head)));
        heads.sort_by_key(|(_, head)| head.version.found_ms);
        heads
    }

    pub(super) fn count_open(&self) -> u64 {
        self.0.values().filter(|head| head.version.is_open).count() as u64
    }

    /// Returns whether another entry like the largest one would push out an older one.
    pub(super) fn is_full(&self, room: usize) -> bool {
        let sizes = || self.0.values().map(|head| head.bytes);
        self.0.len() >= limits::CONFLICTS || sizes().sum::<usize>() + sizes().max().unwrap_or(0) > room
    }

    /// Merges entries, and forgets the oldest ones beyond the limits and `room` bytes. Returns the rows that have changed.
    pub(super) fn merge(
        &mut self,
        entries: Vec<Listed>,
        room: usize,
        now_ms: u64,
    ) -> BTreeMap<ConflictId, Option<Listed>> {
        let mut changed = BTreeMap::new();
        let before = Vec::from_iter(self.0.keys().copied());
        for entry in entries {
            let (id, version, key, bytes, entry) = match entry {
                Listed::Dismissed(id, found_ms) => (id, Version { is_open: false, found_ms }, Bytes::new(), 0, entry),
                Listed::Open(conflict) => {
                    let it = truncate_conflict(*conflict, room / 4);
                    (
                        it.id,
                        Version { is_open: true, found_ms: it.found_ms },
                        Bytes::copy_from_slice(&it.key),
                        it.size(),
                        Listed::Open(it.into()),
                    )
                }
            };
            if self.lacks(id, version) {
                self.0.insert(id, Head { version, key, bytes });
                changed.insert(id, Some(entry));
            }
        }
        let mut count = 0;
        let mut bytes = 0;
        let beyond = self.heads().into_iter().rev().filter_map(|(id, head)| {
            count += 1;
            bytes += head.bytes;
            (count > limits::CONFLICTS
                || bytes > room
                || now_ms.saturating_sub(head.version.found_ms) > limits::CONFLICT_MS)
                .then_some(id)
        });
        for id in Vec::from_iter(beyond) {
            self.0.remove(&id);
            if before.binary_search(&id).is_ok() {
                changed.insert(id, None)
            } else {
                changed.remove(&id)
            };
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Conflict, ConflictCause, Record, Stamp};

    use super::*;

    fn conflict(number: u64, size: usize) -> Conflict {
        let lost = Record::value(Stamp::default(), vec![7; size].into());
        let won = Record::tombstone(Stamp::default());
        duet_proto::new_conflict(
            number.to_string().into(),
            ConflictCause::Concurrent,
            (&lost).into(),
            (&won).into(),
            number,
        )
    }

    fn open(numbers: std::ops::Range<u64>, size: usize) -> Vec<Listed> {
        numbers.map(|number| Listed::Open(conflict(number, size).into())).collect()
    }

    #[test]
    fn the_latest_conflicts_stay_in_any_order_of_arrival() {
        let mut one = List::default();
        let mut other = List::default();
        one.merge(open(0..200, 1), usize::MAX, 0);
        assert_eq!(one.merge(open(200..1200, 1), usize::MAX, 0).values().filter(|row| row.is_none()).count(), 200);
        other.merge(open(200..1200, 1), usize::MAX, 0);
        assert!(other.merge(open(0..200, 1), usize::MAX, 0).is_empty(), "the members would send them for ever");
        assert_eq!((&one, one.count_open()), (&other, 1000));
        one.merge(Vec::new(), usize::MAX, limits::CONFLICT_MS + 1190);
        assert_eq!(one.count_open(), 10);
    }

    #[test]
    fn a_dismissed_conflict_does_not_come_back() {
        let mut list = List::default();
        list.merge(vec![Listed::Dismissed(conflict(1, 1).id, 9)], usize::MAX, 0);
        list.merge(open(0..2, 1), usize::MAX, 0);
        assert_eq!(list.count_open(), 1);
    }

    #[test]
    fn a_small_quota_shortens_the_list_and_its_large_values() {
        let mut list = List::default();
        list.merge(open(0..9, 900), 4000, 0);
        assert_eq!(list.count_open(), 4);
        let rows = list.merge(open(9..10, 50_000), 4000, 0);
        assert!(rows.values().any(|row| matches!(row, Some(Listed::Open(it)) if it.loser.truncated)));
    }
}
