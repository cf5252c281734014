//! The records as last-writer-wins registers.
//!
//! Every change of a record goes through [`Registers::replace`]. It changes the table that both engines
//! share, and the index of this engine in the same batch.

use std::collections::BTreeMap;

use bytes::Bytes;
use crdts::{CvRDT, LWWReg};
use duet_proto::{Epoch, Hlc, NamespaceId, NodeId, Record, Stamp, row};
use duet_store::{Batch, End, Family, ReadError, StoreError, Table, Update, View, layout};

use crate::{Frontier, rows::Meta};

/// The records of a namespace within a step.
pub(crate) struct Registers<'a> {
    view: &'a dyn View,
    namespace: NamespaceId,
    /// The epoch of the index. It does not list records of earlier epochs.
    epoch: Epoch,
    pub(crate) table: &'a mut Table,
    /// The rows of the step beside those of the table.
    pub(crate) batch: Batch,
    /// The changes of the index that are not in the batch yet: the key of each new row, or `None` for a deleted one.
    index: BTreeMap<(NodeId, Hlc), Option<Bytes>>,
    /// The rows that the step has added to the index.
    pub(crate) indexed: Vec<(Stamp, Bytes)>,
    /// The last such row of each origin.
    pub(crate) indexed_to: Frontier,
    /// The changes of values, for watchers.
    pub(crate) updates: Vec<Update>,
    /// The values that the step has found ended.
    pub(crate) ends: Vec<End>,
    /// The provisional values that the step has stored and not listed yet.
    pub(crate) provisional: Vec<Unlisted>,
    pub(crate) written: &'a mut LatestStamps,
}

/// A provisional value that the replica does not list yet.
#[derive(Debug)]
pub(crate) struct Unlisted {
    pub(crate) key: Bytes,
    /// The write that has given the TTL.
    pub(crate) version: Stamp,
    pub(crate) ttl_ms: u64,
}

/// For each origin, a time that none of its records in this epoch exceeds. Unlike the frontier, it does not rise when a
/// value ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestStamps {
    pub(crate) all: Frontier,
    /// The same for the rows of typed values.
    pub(crate) typed: Frontier,
}

/// The result of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The record was later than the existing one and has replaced it.
    Won,
    /// The existing record was later.
    Lost,
    /// The existing record was the same.
    Same,
    /// The existing record has the same stamp but another value, so a stamp was used twice.
    Conflict,
    /// The existing record cannot be read.
    Damaged,
}

impl<'a> Registers<'a> {
    pub(crate) fn new(
        view: &'a dyn View,
        (namespace, epoch): (NamespaceId, Epoch),
        table: &'a mut Table,
        written: &'a mut LatestStamps,
    ) -> Registers<'a> {
        Registers {
            view,
            namespace,
            epoch,
            batch: Batch::new(),
            table,
            index: BTreeMap::new(),
            indexed: Vec::new(),
            indexed_to: Frontier::default(),
            updates: Vec::new(),
            ends: Vec::new(),
            provisional: Vec::new(),
            written,
        }
    }

    /// Makes room for the changes of some records.
    pub(crate) fn reserve(&mut self, records: usize) {
        self.indexed.reserve(records);
        self.updates.reserve(records);
        // A record, its row in the index, and the row of the record before it.
        self.batch.reserve(3 * records);
    }

    /// Returns the record of a key within the step.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Record>, ReadError> {
        self.table.get(self.view, key)
    }

    /// Merges a record. The higher rank wins, in any order of arrival. For plain values, that is the later stamp.
    pub(crate) fn merge(&mut self, meta: &mut Meta, key: &Bytes, new: Record) -> Result<Merge, StoreError> {
        match self.get(key) {
            Ok(old) => Ok(self.merge_with(meta, key, old, new)),
            Err(ReadError::Record(_)) => Ok(Merge::Damaged),
            Err(ReadError::Store(error)) => Err(error),
        }
    }

    /// Merges a record with the existing record of its key.
    pub(crate) fn merge_with(&mut self, meta: &mut Meta, key: &Bytes, old: Option<Record>, new: Record) -> Merge {
        let Some(old) = old else {
            self.replace(meta, key, None, Some(new));
            return Merge::Won;
        };
        let new = self.as_of(meta, key, new);
        if old.differs_only_in_end(key, &new) {
            // Another replica has ended or settled this value. Here, only the frontier or a marker does that.
            let end = |record: &Record| (end_ms(key, record), record.deadline().is_some());
            if end(&new) > end(&old) {
                self.replace(meta, key, Some(&old), Some(new));
            }
            return Merge::Same;
        }
        let mine = old.rank(key);
        let stamp = new.stamp;
        let theirs = LWWReg { marker: new.rank(key), val: new.body };
        let mut register = LWWReg { val: old.body.clone(), marker: mine };
        if register.validate_merge(&theirs).is_err() {
            return Merge::Conflict;
        }
        let same = theirs.marker == mine;
        register.merge(theirs);
        if register.marker == mine {
            return if same { Merge::Same } else { Merge::Lost };
        }
        let won = Record { stamp, body: register.val };
        self.replace(meta, key, Some(&old), Some(won));
        Merge::Won
    }

    /// Replaces a value by the same write with another end, which may have passed.
    pub(crate) fn settle(&mut self, meta: &mut Meta, key: &Bytes, old: Option<&Record>, new: Record, now_ms: u64) {
        let new = self.as_of(meta, key, new);
        match old {
            Some(old) if old.body.deadline().is_some() && new.deadline().is_none() => {
                self.end(meta, key, old, Some(new), now_ms);
            }
            _ => self.replace(meta, key, old, Some(new)),
        }
    }

    /// Replaces a value by the record of its end.
    pub(crate) fn end(&mut self, meta: &mut Meta, key: &Bytes, old: &Record, end: Option<Record>, time_ms: u64) {
        self.replace(meta, key, Some(old), end);
        self.note_end(End { key: key.clone(), stamp: old.stamp, time_ms, is_exact: old.deadline() == Some(time_ms) });
        if let Some(update) = self.updates.last_mut().filter(|_| !row::is_reserved(key)) {
            update.expired = true;
        }
    }

    /// Returns a record as it is at the time of the replica's frontier: a value that has ended is a
    /// tombstone with the same stamp. So replicas with equal frontiers have equal data, whatever their
    /// clocks say (rule 11).
    fn as_of(&mut self, meta: &Meta, key: &Bytes, record: Record) -> Record {
        match record.deadline() {
            Some(deadline_ms) if deadline_ms <= meta.frontier.last().millis() => {
                self.note_end(End { key: key.clone(), stamp: record.stamp, time_ms: deadline_ms, is_exact: true });
                record.ended(key)
            }
            _ => record,
        }
    }

    /// Returns whether a plain key has a later version.
    pub(crate) fn is_outdated(&mut self, key: &Bytes, stamp: Stamp) -> bool {
        row::is_plain(key) && matches!(self.get(key), Ok(Some(own)) if own.version() > stamp)
    }

    /// Notes that a value may have ended.
    pub(crate) fn note_end(&mut self, end: End) {
        if row::is_plain(&end.key) || row::is_life(&end.key) {
            self.ends.push(end);
        }
    }

    /// Replaces a record. Either side may be `None`.
    pub(crate) fn replace(&mut self, meta: &mut Meta, key: &Bytes, old: Option<&Record>, new: Option<Record>) {
        let new = new.map(|new| self.as_of(meta, key, new));
        let stamp = old.map_or_else(Stamp::default, |old| old.stamp);
        let waits_for_end = |record: &Record| record.stamp == stamp && record.body.deadline().is_some();
        // Watchers see no change if only the deadline moves.
        if !(new.as_ref().is_some_and(waits_for_end) && old.is_some_and(waits_for_end)) {
            self.updates.extend(Update::between(key, old, new.as_ref(), stamp).and_then(duet_typed::notice));
        }
        if let Some(new) = &new
            && let Some(ttl_ms) = new.provisional_ttl_ms(key)
        {
            self.provisional.push(Unlisted { key: key.clone(), version: new.ttl_stamp(key), ttl_ms });
        }
        if let Some(old) = old.filter(|old| self.indexes(meta, old.stamp)) {
            self.index.insert((old.stamp.node, old.stamp.hlc), None);
        }
        if let Some(stamp) = new.as_ref().map(|new| new.stamp).filter(|stamp| self.indexes(meta, *stamp)) {
            self.indexed.push((stamp, key.clone()));
            self.indexed_to.raise(stamp.node, stamp.hlc);
            if row::is_reserved(key) {
                self.written.typed.raise(stamp.node, stamp.hlc);
            }
            self.index.insert((stamp.node, stamp.hlc), Some(key.clone()));
        }
        self.table.replace(&mut meta.summary, key.clone(), old, new);
    }

    /// Adds the changes of the index to the batch, in the order of the store. RocksDB then needs no search for most new rows.
    pub(crate) fn write_index(&mut self) {
        for ((origin, hlc), key) in std::mem::take(&mut self.index) {
            let row = layout::origin_key(self.namespace, self.epoch, origin, hlc);
            match key {
                Some(key) => self.batch.put(Family::Origin, row, key),
                None => self.batch.delete(Family::Origin, row),
            }
        }
    }

    /// Removes a key's stamp from the index and the list of tombstones.
    pub(crate) fn unlist(&mut self, stamp: Stamp, key: &[u8]) {
        self.write_index();
        self.batch.delete(Family::Origin, self.index_key(stamp));
        self.unlist_tombstone(stamp, key);
    }

    /// Removes the index rows between two frontiers by which the index was trimmed. If an origin
    /// has at most `few` such rows, they are deleted one by one, otherwise as a range. A range
    /// costs the same for any number of rows, but the next reader of any namespace's index must
    /// pass all recently deleted ranges. If `few` is 0, the rows are not counted.
    pub(crate) fn clear(&mut self, from: &Frontier, to: &Frontier, few: usize) -> Result<(), StoreError> {
        self.write_index();
        for (origin, to) in to.iter().filter(|(origin, to)| from.get(*origin) < *to) {
            let place = |hlc: Hlc| layout::origin_key(self.namespace, self.epoch, origin, hlc.next());
            let from = place(from.get(origin));
            let to = place(to);
            if few > 0 {
                let rows = self.view.scan(Family::Origin, &from, Some(&to))?.take(few + 1);
                let rows = rows.map(|row| Ok(row?.0)).collect::<Result<Vec<_>, StoreError>>()?;
                if rows.len() <= few {
                    rows.into_iter().for_each(|row| self.batch.delete(Family::Origin, row));
                    continue;
                }
            }
            self.batch.delete_range(Family::Origin, from, to);
        }
        Ok(())
    }

    /// Returns whether the index lists the live record with a stamp.
    pub(crate) fn indexes(&self, meta: &Meta, stamp: Stamp) -> bool {
        stamp.epoch == self.epoch && !meta.trimmed.includes(stamp)
    }

    /// Removes a key's stamp from the list of tombstones.
    pub(crate) fn unlist_tombstone(&mut self, stamp: Stamp, key: &[u8]) {
        self.table.set_row(layout::tombstone_key(self.namespace, stamp, key), false);
    }

    fn index_key(&self, stamp: Stamp) -> Bytes {
        layout::origin_key(self.namespace, stamp.epoch, stamp.node, stamp.hlc)
    }
}

/// Returns when a value with a TTL ends or has ended. That is 0 if its record no longer says it, and never for a provisional value.
pub(crate) fn end_ms(key: &[u8], record: &Record) -> u64 {
    match record.deadline() {
        Some(deadline_ms) => deadline_ms,
        None if record.body.is_provisional() => u64::MAX,
        None if row::is_life(key) => row::Life::of(Some(&record.body)).cut.millis(),
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use duet_proto::{Body, Hlc, NodeId};
    use duet_store::{Store, memory::MemoryStore, read_record};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        Frontier, Members,
        rows::{Beyond, CopyState},
    };

    const SPACE: NamespaceId = NamespaceId(7);
    const EPOCH: Epoch = Epoch(1);

    type Write = (u8, Record);

    /// Generates a log of all writes. Their stamps are unique, as those of the clock.
    fn logs() -> impl Strategy<Value = Vec<Write>> {
        let write = (0u8..5, 1u32..4, any::<bool>());
        prop::collection::vec(write, 0..40).prop_map(|writes| {
            let stamped = writes.into_iter().enumerate().map(|(at, (key, node, delete))| {
                let stamp = Stamp { epoch: EPOCH, hlc: Hlc(at as u64 + 1), node: NodeId(node) };
                let value = format!("v{at}").into();
                (key, if delete { Record::tombstone(stamp) } else { Record::value(stamp, value) })
            });
            stamped.collect()
        })
    }

    fn key(key: u8) -> Bytes {
        vec![key].into()
    }

    fn merge(store: &MemoryStore, meta: &mut Meta, at: u8, record: Record) -> Merge {
        let mut table = Table::open(store, SPACE, &meta.summary).unwrap();
        let mut written = LatestStamps::default();
        let mut registers = Registers::new(store, (SPACE, EPOCH), &mut table, &mut written);
        let merge = registers.merge(meta, &key(at), record).unwrap();
        registers.write_index();
        let mut batch = registers.batch;
        table.write(&meta.summary, &mut batch);
        store.write(batch).unwrap();
        merge
    }

    fn merged(writes: impl IntoIterator<Item = Write>) -> (Arc<MemoryStore>, Meta) {
        let store = MemoryStore::new();
        let mut meta = Meta::new(CopyState::Whole, Members::default());
        for (at, record) in writes {
            merge(&store, &mut meta, at, record);
        }
        (store, meta)
    }

    fn rows(store: &MemoryStore) -> Vec<(Bytes, Bytes)> {
        let all = Family::ALL
            .into_iter()
            .flat_map(|family| store.scan(family, &[], None).unwrap().map(Result::unwrap).collect::<Vec<_>>());
        all.collect()
    }

    fn winners(log: &[Write]) -> BTreeMap<u8, Record> {
        let mut winners: BTreeMap<u8, Record> = BTreeMap::new();
        for (key, record) in log {
            if winners.get(key).is_none_or(|held| held.stamp < record.stamp) {
                winners.insert(*key, record.clone());
            }
        }
        winners
    }

    proptest! {
        #[test]
        fn merging_is_commutative_associative_and_idempotent(
            log in logs(),
            order in prop::collection::vec(any::<prop::sample::Index>(), 0..60),
        ) {
            let (straight, summary) = merged(log.clone());
            // The writes arrive in any order and possibly several times, but each at least once.
            let again = order.iter().filter(|_| !log.is_empty()).map(|at| at.get(&log).clone());
            let (shuffled, other) = merged(again.chain(log.iter().rev().cloned()));
            prop_assert_eq!(rows(&straight), rows(&shuffled));
            prop_assert_eq!(summary.summary, other.summary);
        }

        #[test]
        fn the_index_lists_the_latest_records_of_the_log(log in logs(), upto in prop::collection::vec(0u64..42, 3)) {
            let (store, meta) = merged(log.clone());
            let winners = winners(&log);
            let frontier: Frontier =
                upto.iter().enumerate().map(|(at, hlc)| (NodeId(at as u32 + 1), Hlc(*hlc))).collect();
            let beyond = Beyond::new(&*store, (SPACE, EPOCH), &frontier, (NodeId(0), Hlc::ZERO)).unwrap();
            let walked: Vec<_> = beyond.map(|row| row.unwrap()).map(|(node, hlc, key)| (node, hlc, key[0])).collect();
            let mut lacking: Vec<_> =
                winners.iter().filter(|(_, r)| !frontier.includes(r.stamp)).map(|(k, r)| (r.stamp.node, r.stamp.hlc, *k)).collect();
            lacking.sort_unstable();
            prop_assert_eq!(&walked, &lacking);
            // A replica with the log up to the frontier must have the result of the whole log after
            // this walk.
            let known = log.iter().filter(|(_, r)| frontier.includes(r.stamp)).cloned();
            let sent = walked.iter().map(|(_, _, k)| (*k, read_record(&*store, SPACE, &key(*k)).unwrap().unwrap()));
            let (caught_up, theirs) = merged(known.chain(sent));
            prop_assert_eq!(rows(&caught_up), rows(&store));
            prop_assert_eq!(theirs.summary, meta.summary);
            let live = winners.values().filter(|r| r.live().is_some()).count() as u64;
            prop_assert_eq!((meta.summary.keys, meta.summary.tombstones), (live, winners.len() as u64 - live));
        }

        /// If a stamp was used twice, the merge reports it and changes nothing. Otherwise replicas
        /// could keep different values.
        #[test]
        fn one_stamp_with_two_values_is_a_conflict(log in logs(), at in any::<prop::sample::Index>()) {
            prop_assume!(!log.is_empty());
            let (place, mut record) = at.get(&log).clone();
            prop_assume!(winners(&log)[&place] == record);
            let (store, mut meta) = merged(log);
            let before = rows(&store);
            let summary = meta.summary;
            record.body = Body::Value("another".into());
            prop_assert_eq!(merge(&store, &mut meta, place, record), Merge::Conflict);
            prop_assert_eq!((rows(&store), meta.summary), (before, summary));
        }
    }
}
