//! Ranges that are known to have no record. Each addition to a large set asks for the same ones, and a seek costs as much as
//! the write itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::portion::Portion;

/// The number of ranges that are kept, and their longest key in bytes.
const RANGES: Portion = Portion::new("known gaps", 512, 1);
const KEY_BYTES: usize = 256;

/// The end of each range by its start. The ranges do not overlap.
#[derive(Debug, Default)]
pub(super) struct Gaps(BTreeMap<Bytes, Bytes>);

impl Gaps {
    /// Returns the range that has a key.
    fn around(&self, key: &Bytes) -> Option<(&Bytes, &Bytes)> {
        self.0.range::<Bytes, _>(..=key).next_back().filter(|(_, end)| key < *end)
    }

    pub(super) fn covers(&self, start: &Bytes, end: &Bytes) -> bool {
        self.around(start).is_some_and(|(_, known)| end <= known)
    }

    pub(super) fn add(&mut self, start: &Bytes, end: &Bytes) {
        if start >= end || start.len().max(end.len()) > KEY_BYTES {
            return;
        }
        if self.0.len() >= RANGES.get() {
            self.0.clear();
        }
        self.fill(start);
        self.0.extract_if(start.clone()..end.clone(), |_, _| true).for_each(drop);
        self.0.insert(start.clone(), end.clone());
    }

    /// Forgets the range in which a key gets a record.
    pub(super) fn fill(&mut self, key: &Bytes) {
        if let Some(start) = self.around(key).map(|(start, _)| start.clone()) {
            self.0.remove(&start);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_gap_never_has_a_record(steps in prop::collection::vec((0..40u8, 0..8u8), 1..60)) {
            let mut gaps = Gaps::default();
            let mut records = BTreeSet::new();
            let key = |byte| Bytes::from(vec![byte]);
            for (start, length) in steps {
                if length == 0 {
                    records.insert(start);
                    gaps.fill(&key(start));
                } else if records.range(start..start + length).next().is_none() {
                    gaps.add(&key(start), &key(start + length));
                    prop_assert!(gaps.covers(&key(start), &key(start + length)));
                }
                let has = |record: u8| gaps.0.iter().any(|(start, end)| (start..end).contains(&&key(record)));
                prop_assert!(!records.iter().copied().any(has));
            }
        }
    }
}
