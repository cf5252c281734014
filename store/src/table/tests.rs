//! The table beside a map of records.

use std::{cell::Cell, sync::Arc};

use duet_proto::{Attributes, Body, Element, Expiry, Hlc, Kind, NodeId, portion::Shrunk};
use proptest::prelude::*;

use super::*;
use crate::{Scan, Store, memory::MemoryStore};

const NS: NamespaceId = NamespaceId(7);

#[derive(Clone, Debug)]
enum Step {
    Replace(u8, Option<Body>),
    /// A change by an earlier release, which does not know the row of the size.
    ReplaceUnmeasured(u8, Option<Body>),
    End(u64),
    Write,
    Reopen,
    Measure,
}

fn step() -> impl Strategy<Value = Step> {
    let value = (0usize..9, prop::option::of(0u64..9)).prop_map(|(size, deadline)| {
        Body::new(vec![0; size].into(), Attributes { expiry: deadline.map(Expiry::At), revisions: None })
    });
    let change = (0u8..8, prop::option::weighted(0.9, prop_oneof![3 => value, 1 => Just(Body::Tombstone)]));
    prop_oneof![
        8 => change.clone().prop_map(|(key, body)| Step::Replace(key, body)),
        1 => change.prop_map(|(key, body)| Step::ReplaceUnmeasured(key, body)),
        1 => (0u64..9).prop_map(Step::End),
        2 => Just(Step::Write),
        1 => Just(Step::Reopen),
        3 => Just(Step::Measure),
    ]
}

struct Pair {
    store: Arc<MemoryStore>,
    table: Table,
    summary: Summary,
    map: BTreeMap<Bytes, Record>,
}

impl Pair {
    fn new() -> Pair {
        let store = MemoryStore::new();
        let table = Table::open(&*store, NS, &Summary::EMPTY).unwrap();
        Pair { store, table, summary: Summary::EMPTY, map: BTreeMap::new() }
    }

    fn run(&mut self, step: Step, stamp: Stamp) {
        match step {
            Step::Replace(key, body) => self.replace(vec![key].into(), body.map(|body| Record { stamp, body })),
            Step::ReplaceUnmeasured(key, body) => {
                self.table.forget_size();
                self.run(Step::Replace(key, body), stamp);
                self.run(Step::Reopen, stamp);
            }
            Step::End(time_ms) => {
                let due = self.listed(|record| record.deadline().filter(|deadline| *deadline <= time_ms));
                assert_eq!(self.table.ended(&*self.store, time_ms, 2).unwrap(), due);
                due.into_iter().for_each(|(_, key)| self.replace(key, None));
                assert_eq!(self.table.next_deadline(), self.map.values().filter_map(Record::deadline).min());
            }
            Step::Write => {
                let mut batch = Batch::new();
                self.table.write(&self.summary, &mut batch);
                self.store.write(batch).unwrap();
            }
            Step::Reopen => {
                self.run(Step::Write, stamp);
                let known = self.table.size().is_some();
                self.table = Table::open(&*self.store, NS, &self.summary).unwrap();
                assert!(self.table.size().is_some() || !known, "a known size is not measured again");
            }
            Step::Measure => self.table.measure(&*self.store).unwrap(),
        }
    }

    fn replace(&mut self, key: Bytes, new: Option<Record>) {
        let old = self.table.get(&*self.store, &key).unwrap();
        assert_eq!(old, self.map.remove(&key));
        self.map.extend(new.clone().map(|new| (key.clone(), new)));
        self.table.replace(&mut self.summary, key, old.as_ref(), new);
    }

    /// Returns the first two rows that a list must have.
    fn listed<T: Ord>(&self, by: impl Fn(&Record) -> Option<T>) -> Vec<(T, Bytes)> {
        let all = self.map.iter().filter_map(|(key, record)| Some((by(record)?, key.clone())));
        all.collect::<BTreeSet<_>>().into_iter().take(2).collect()
    }

    fn size(&self) -> u64 {
        self.map.values().filter_map(Record::live).map(|value| 1 + value.len() as u64).sum()
    }
}

/// A store without a cache that counts its seeks.
struct Seeks(Arc<MemoryStore>, Cell<u32>);

impl View for Seeks {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(family, key)
    }

    fn scan(&self, family: Family, from: &[u8], to: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        self.1.set(self.1.get() + 1);
        self.0.scan(family, from, to)
    }

    fn scan_reverse(&self, _: Family, _: &[u8], _: Option<&[u8]>) -> Result<Scan<'_>, StoreError> {
        unreachable!("lists are read forwards")
    }
}

#[test]
fn an_uncached_counter_needs_one_seek_and_a_ttl_none() {
    let counter = Element { key: "a".into(), kind: Kind::Counter, name: Bytes::new() };
    for exists in [false, true] {
        let mut pair = Pair::new();
        let sum = row::part_key(&counter, row::Part { writer: row::Writer::default(), slot: row::Slot::Sum });
        pair.replace(sum, exists.then(|| Record::tombstone(Stamp::default())));
        pair.run(Step::Write, Stamp::default());
        let table = pair.table;
        let seeks = Seeks(pair.store, Cell::new(0));
        table.keys_of(&seeks, &row::life_key(&counter.key)).unwrap();
        assert_eq!(seeks.1.get(), 0);
        table.keys_of(&seeks, &row::element_prefix(&counter)).unwrap();
        assert!(exists || table.is_gap(&seeks, &row::rows_of_kinds(&counter.key, Kind::Map, Kind::Set)).unwrap());
        assert_eq!(seeks.1.get(), 1);
    }
}

proptest! {
    #[test]
    fn cached_lists_of_keys_follow_the_records(
        seed in any::<u64>(),
        steps in prop::collection::vec((0u8..4, 0u32..4, 0u8..7), 0..120),
    ) {
        let _shrunk = Shrunk::by(seed);
        let mut pair = Pair::new();
        for (name, node, deed) in steps {
            let kind = Kind::ALL[usize::from(name % 2)];
            let element = Element { key: vec![name / 2].into(), kind, name: Bytes::new() };
            let writer = row::Writer { node: NodeId(node), ..row::Writer::default() };
            let (prefix, key) = match node {
                0 => (row::life_key(&element.key), row::life_key(&element.key)),
                _ => (row::element_prefix(&element), row::part_key(&element, row::Part { writer, slot: row::Slot::Sum })),
            };
            match deed {
                0 | 1 => pair.replace(key, Some(Record::tombstone(Stamp::default()))),
                2 => pair.replace(key, None),
                3 => pair.run(Step::Write, Stamp::default()),
                _ => {
                    let all: Vec<_> = pair.map.keys().filter(|key| key.starts_with(&prefix)).cloned().collect();
                    let expected = (all.len() <= key_lists::KEYS.get()).then_some(all);
                    prop_assert_eq!(&pair.table.keys_of(&*pair.store, &prefix).unwrap(), &expected);
                    prop_assert_eq!(pair.table.key_lists.get(&prefix), Some(expected), "the next call needs no seek");
                    let maps = row::rows_of_kinds(&element.key, Kind::Map, Kind::Set);
                    prop_assert!(!pair.table.is_known_gap(&maps) || !pair.map.keys().any(|key| maps.contains(key)));
                }
            }
        }
    }

    #[test]
    fn lists_and_size_follow_the_records(steps in prop::collection::vec((step(), any::<u64>()), 0..80)) {
        let mut pair = Pair::new();
        for (step, time) in steps {
            pair.run(step, Stamp { hlc: Hlc(time), ..Stamp::default() });
            let tombstones = pair.table.tombstones(&*pair.store, Stamp::default(), 2).unwrap();
            prop_assert_eq!(tombstones, pair.listed(|record| record.live().is_none().then_some(record.stamp)));
            prop_assert!(pair.table.size().is_none_or(|size| size == pair.size()));
            let bound = pair.table.next_deadline().unwrap_or(u64::MAX);
            prop_assert!(pair.map.values().filter_map(Record::deadline).all(|deadline| bound <= deadline));
        }
        for step in [Step::Measure, Step::Measure, Step::Measure, Step::Measure, Step::Write] {
            pair.run(step, Stamp::default());
        }
        prop_assert_eq!(stored_size(&*pair.store, NS).unwrap().unwrap_or(0), pair.size());
    }
}
