//! Repair: a damaged record is replaced by a peer's copy or by a later write.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{Hlc, Record, Stamp, row};
use duet_store::{Family, ReadError, StoreError, layout};
use duet_typed::Fault;

use super::{Step, recount::Recount};
use crate::{Frontier, core::registers::Merge, message::Message};

/// The repairs in progress. They are not durable, because damage is found again.
#[derive(Debug, Default)]
pub(super) struct Heal {
    pub(super) recount: Recount,
    /// The time of the next request to the peers.
    ask_ms: u64,
    /// The last key of the latest answer. The next request begins after it, so that a key without
    /// an answer does not delay the others.
    answered: Bytes,
}

/// The largest number of keys that are repaired at a time. Further ones are found again later.
const AT_A_TIME: usize = 256;

/// The keys of unreadable records, with the replica's frontier when the damage was found.
#[derive(Debug, Default)]
pub(super) struct Damage {
    keys: BTreeMap<Bytes, Frontier>,
}

impl Damage {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Notes a damaged key with the replica's current frontier. Returns whether the key is new and
    /// there is space for it.
    pub(super) fn note(&mut self, key: Bytes, frontier: &Frontier) -> bool {
        let new = self.keys.len() < AT_A_TIME && !self.keys.contains_key(&key);
        if new {
            self.keys.insert(key, frontier.clone());
        }
        new
    }
}

impl Heal {
    /// Requests the damaged records from all members, and repeats the request after a while.
    pub(super) fn request(&mut self, step: &mut Step<'_>) {
        if step.is_fenced() || step.state.damage.is_empty() || step.cx.now_ms < self.ask_ms {
            return;
        }
        self.ask_ms = step.cx.now_ms + step.state.config.stall_ms;
        let damaged = step.state.damage.keys.keys().cloned();
        let (first, then): (Vec<_>, Vec<_>) = damaged.partition(|key| *key > self.answered);
        step.send(step.others(), Message::Fetch { keys: [first, then].concat() });
    }

    /// Replaces damaged records by a peer's copies. The peer must have reached the frontier that
    /// this replica had when it found the damage, or at least the stamp of the lost record, which
    /// the index lists. The peer may lack other writes only because a session stops at the damage.
    pub(super) fn fetched(
        &mut self,
        step: &mut Step<'_>,
        frontier: &Frontier,
        items: Vec<(Bytes, Option<Record>)>,
    ) -> Result<(), StoreError> {
        if let Some((key, _)) = items.last() {
            self.answered = key.clone();
        }
        let stamps = items.iter().filter_map(|(_, record)| Some(record.as_ref()?.stamp));
        let last = stamps.filter(|stamp| stamp.epoch == step.state.epoch).map(|stamp| stamp.hlc).max();
        if !step.above_floor(frontier) || !step.accepts_time(last.unwrap_or(Hlc::ZERO)) {
            return Ok(());
        }
        // A key that this step has changed is checked again when the change is durable.
        let asked = |(key, _): &(Bytes, _)| {
            step.state.damage.keys.contains_key(key) && !step.registers.table.has_changed(key)
        };
        let mut found: BTreeMap<_, _> = items.into_iter().filter(asked).collect();
        if found.is_empty() {
            return Ok(());
        }
        let mut listed = listed(step, &found)?;
        found.retain(|key, record| {
            let lost = listed.get(key).and_then(|stamps| stamps.iter().max());
            // A removal with a later stamp may not have seen the lost record.
            let replaces = |record: &Record, lost: &Stamp| record.stamp == *lost || record.rank(key).0 >= *lost;
            let later = record.as_ref().zip(lost).is_some_and(|(record, lost)| replaces(record, lost));
            // The lost record may be newer than the frontier at that time, and may have been
            // covered since.
            let held = |claimed| frontier.covers(claimed) && lost.is_none_or(|lost| frontier.includes(*lost));
            later || step.state.damage.keys.get(key).is_some_and(held)
        });
        let mut recount = false;
        for (key, copy) in found {
            let record = match copy.map(|copy| step.settle_copy(&key, copy, frontier)) {
                None => None,
                Some(Ok(Some(record))) => Some(record),
                Some(Ok(None)) => continue,
                Some(Err(Fault::Damaged(marker, _))) => {
                    step.damaged(&marker);
                    continue;
                }
                Some(Err(fault)) => return Err(fault.into()),
            };
            // One answer may not have space for all records.
            self.ask_ms = step.cx.now_ms;
            step.state.damage.keys.remove(&key);
            recount |= !self.restore(step, &key, record, listed.remove(&key).unwrap_or_default())?;
        }
        if recount {
            self.recount.begin(step);
        }
        Ok(())
    }

    /// Replaces a damaged record by a later write, just as an intact one. Waiting for a peer's copy
    /// instead could take forever, because possibly no other member has the record.
    pub(super) fn overwrite_damaged(
        &mut self,
        step: &mut Step<'_>,
        key: &Bytes,
        record: Record,
        lost: Vec<Stamp>,
    ) -> Result<Merge, StoreError> {
        step.damaged(key);
        step.state.damage.keys.remove(key);
        if !self.restore(step, key, Some(record), lost)? {
            self.recount.begin(step);
        }
        Ok(Merge::Won)
    }

    /// Replaces a damaged record by a peer's copy or a later one. Only the stamps in the index are
    /// left of the damaged record. Returns whether the digest and the counts are correct
    /// afterwards, or will be after the recount in progress.
    fn restore(
        &mut self,
        step: &mut Step<'_>,
        key: &Bytes,
        record: Option<Record>,
        listed: Vec<Stamp>,
    ) -> Result<bool, StoreError> {
        let left_out = self.recount.leaves_out(step, key);
        let uncounted = self.recount.take_uncounted(key) || left_out;
        let indexed = |record: &&Record| step.registers.indexes(&step.state.meta, record.stamp);
        match step.registers.get(key) {
            Ok(mine) if listed.iter().eq(mine.iter().filter(indexed).map(|record| &record.stamp)) => return Ok(true),
            Err(ReadError::Store(error)) => return Err(error),
            Ok(_) | Err(ReadError::Record(_)) => {}
        }
        step.state.counters.healed += 1;
        step.restored = true;
        // The index has no row for a record of an earlier epoch, or for one that every member has.
        let of_all = |record: &Record| listed.is_empty() && !indexed(&record);
        let is_same_write = |record: &Record| listed == [record.stamp] || of_all(record);
        // With the same stamp, only one of the two may have ended, and lifetimes may have different deadlines.
        let has_no_end = |record: &Record| record.live().is_some() && record.body.deadline().is_none();
        let same = !row::is_life(key) && record.as_ref().is_some_and(|it| is_same_write(it) && has_no_end(it));
        for stamp in listed {
            // It is unknown whether the record was a tombstone, so its row in the list is removed
            // if it exists.
            step.registers.unlist(stamp, key);
        }
        step.registers.table.forget_size();
        let before = step.state.meta.summary;
        step.registers.replace(&mut step.state.meta, key, None, record);
        if same && !uncounted {
            // The lost record was always included in the summary, and its replacement counts the
            // same.
            step.state.meta.summary = before;
        }
        Ok(same || left_out)
    }
}

/// Returns the stamps under which the index lists an unreadable record.
pub(super) fn lost(step: &Step<'_>, key: &Bytes) -> Result<Vec<Stamp>, StoreError> {
    let mut listed = listed(step, &BTreeMap::from([(key.clone(), None)]))?;
    Ok(listed.remove(key).unwrap_or_default())
}

/// Returns the stamps under which the index lists some keys. This reads the whole index, which
/// is acceptable because damage is rare.
fn listed(
    step: &Step<'_>,
    keys: &BTreeMap<Bytes, Option<Record>>,
) -> Result<BTreeMap<Bytes, Vec<Stamp>>, StoreError> {
    let (from, to) = layout::prefix_range(layout::group_prefix(step.state.namespace, step.state.epoch));
    let mut stamps: BTreeMap<Bytes, Vec<Stamp>> = BTreeMap::new();
    for row in step.cx.view.scan(Family::Origin, &from, Some(&to))? {
        let (row, listed) = row?;
        let (_, epoch, node, hlc) = layout::split_origin_key(&row)?;
        let stamp = Stamp { epoch, hlc, node };
        if keys.contains_key(&listed) && step.registers.indexes(&step.state.meta, stamp) {
            stamps.entry(listed).or_default().push(stamp);
        }
    }
    Ok(stamps)
}
