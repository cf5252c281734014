//! The merge of a peer's record, and the conflicts that it reveals (`specs/conflicts.md`).

use std::cmp::Ordering;

use bytes::Bytes;
use duet_proto::{Body, Conflict, ConflictCause, Hlc, Record, Stamp, limits, planted_bug, row};
use duet_store::StoreError;
use duet_typed::{Fault, Rows, Stored};

use super::{
    Step,
    registers::{Merge, Registers},
    write::admit,
};
use crate::{Frontier, marker, rows::CopyState};

/// The conflicts that a replica has stored in one second. More than a list holds would only cost time.
#[derive(Debug, Default)]
pub(super) struct ConflictRate {
    second: u64,
    count: usize,
    bytes: usize,
}

impl ConflictRate {
    fn admits(&mut self, bytes: usize, now_ms: u64) -> bool {
        if self.second != now_ms / 1000 {
            *self = ConflictRate { second: now_ms / 1000, ..ConflictRate::default() };
        }
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
        self.count <= limits::CONFLICTS && self.bytes <= limits::CONFLICT_BYTES
    }
}

impl Step<'_> {
    /// Merges a peer's record unless it is already covered. A record up to the frontier is present, superseded, or deleted
    /// by a forgotten tombstone. `sender` is the frontier that came with the record.
    ///
    /// Returns whether the frontier may cover the record now. If not, a later session must bring it again.
    pub(super) fn merge(&mut self, key: &Bytes, record: Record, sender: &Frontier) -> Result<bool, StoreError> {
        let stamp = record.stamp;
        let mut covered = match stamp.epoch.cmp(&self.state.epoch) {
            Ordering::Less => self.state.meta.copy_state == CopyState::Whole,
            Ordering::Equal => self.state.meta.frontier.includes(stamp),
            Ordering::Greater => true,
        };
        planted_bug!(self.state.config, CoveredMergedAgain, covered = false);
        if covered {
            return Ok(true);
        }
        let merged = match marker::subject(key) {
            None => self.merge_record(key, record, stamp, sender),
            Some(subject) => self.merge_marker(key, &subject, &record, sender),
        };
        match merged {
            Err(Fault::Damaged(key, _)) => {
                self.damaged(&key);
                Ok(false)
            }
            merged => Ok(merged?),
        }
    }

    fn merge_marker(
        &mut self,
        key: &Bytes,
        subject: &Bytes,
        marker: &Record,
        sender: &Frontier,
    ) -> Result<bool, Fault> {
        let stamp = marker.stamp;
        match marker::unpack(marker) {
            Some(late) if late.stamp.epoch < self.state.epoch => {
                if !self.merge_record(subject, late, stamp, sender)? {
                    return Ok(false);
                }
                self.state.markers.raise(stamp.node, stamp.hlc);
            }
            Some(settled) if settled.stamp.epoch == self.state.epoch => {
                let is_latest = self.rows().get(key)?.is_none_or(|stored| stored.stamp <= stamp);
                if !self.merge_settled(subject, settled, is_latest, sender)? {
                    return Ok(false);
                }
            }
            _ => {}
        }
        self.merge_record(key, Record::tombstone(stamp), stamp, sender)
    }

    /// Merges a record. `indexed` is the stamp by which frontiers know it: its own, or that of its marker.
    pub(super) fn merge_record(
        &mut self,
        key: &Bytes,
        new: Record,
        indexed: Stamp,
        sender: &Frontier,
    ) -> Result<bool, Fault> {
        // No epoch may end with a provisional value. This attempt fails, and the replica settles the value before the next one.
        if new.body.is_provisional() && self.is_fenced() {
            return Ok(false);
        }
        let old = self.rows().get(key)?;
        if let Some(old) = old.as_ref().filter(|old| old.stamp == new.stamp && old.body != new.body)
            && self.settled_by(key, old)?.is_some()
        {
            return Ok(true);
        }
        if self.state.meta.copy_state == CopyState::Whole && old.as_ref().is_none_or(|old| old.stamp != new.stamp) {
            let wins = old.as_ref().is_none_or(|old| old.rank(key) < new.rank(key));
            if row::is_reserved(key) {
                let mut rows = if wins { self.reversals_of(key, &new)? } else { Vec::new() };
                // No later setting of this replica can be under way, so its own one has ended with its deadline.
                let is_own = wins && old.as_ref().is_some_and(|old| old.stamp.node == self.state.config.node);
                rows.extend(self.kept_end(key, &new, if is_own { new.stamp.hlc } else { Hlc::ZERO })?);
                rows.extend(self.ended_part(key, &new)?);
                if !self.plan_rows(rows) {
                    return Ok(false);
                }
                if wins {
                    self.find_rival_values(key, &new, indexed, sender)?;
                }
            }
            if let Some(old) = old.as_ref().filter(|_| !row::is_reserved(key)) {
                self.find_loser(key, old, (&new, indexed), sender)?;
            }
            if wins && old.as_ref().is_none_or(|old| old.live().is_none()) {
                self.find_second_type(key, &new, indexed, sender)?;
            }
        }
        if self.registers.merge_with(&mut self.state.meta, key, old, new) == Merge::Conflict {
            self.state.counters.conflicting_markers += 1;
        }
        Ok(true)
    }

    pub(super) fn rows(&self) -> Stored<'_> {
        Stored::of(self.cx.view, self.registers.table)
    }

    fn reversals_of(&self, key: &Bytes, new: &Record) -> Result<Vec<(Bytes, Body)>, Fault> {
        planted_bug!(self.state.config, NoReversals, return Ok(Vec::new()));
        duet_typed::reversals(&self.rows(), key, new)
    }

    /// Returns the row that keeps the end of a value, if a merge would undo it.
    pub(super) fn kept_end(&self, key: &Bytes, new: &Record, time: Hlc) -> Result<Option<(Bytes, Body)>, Fault> {
        Ok(duet_typed::kept_end(&self.rows(), key, new, time)?.map(|life| (key.clone(), life)))
    }

    /// Returns the rows that keep the expired part of a sum from counting again.
    pub(super) fn ended_part(&self, key: &Bytes, new: &Record) -> Result<Vec<(Bytes, Body)>, Fault> {
        planted_bug!(self.state.config, ExpiredSumsReturn, return Ok(Vec::new()));
        if !self.rules().notes_expired_sums() {
            return Ok(Vec::new());
        }
        duet_typed::ended_part(&self.rows(), key, new)
    }

    /// Notes the rows that a merge calls for. Returns false if this member cannot write them now. So no epoch ends
    /// with an addition that counts twice: the attempt fails, and the next one finds the reversal.
    pub(super) fn plan_rows(&mut self, rows: Vec<(Bytes, Body)>) -> bool {
        // A node that joins or leaves does not write. The members get both records, too.
        if rows.is_empty() || !self.state.meta.members.nodes.contains(&self.state.config.node) {
            return true;
        }
        let can_write = !self.is_fenced() && admit(self).is_ok();
        self.reversals.extend(rows.into_iter().filter(|_| can_write));
        can_write
    }

    /// Reports the loser of two plain records, unless another member has had both, or the winner's writer had the loser.
    fn find_loser(
        &mut self,
        key: &Bytes,
        old: &Record,
        (new, indexed): (&Record, Stamp),
        sender: &Frontier,
    ) -> Result<(), Fault> {
        // Only writes can conflict, and no change of a TTL. If this member has had the write, it has judged it then.
        let indexed = if indexed == new.stamp { new.version() } else { indexed };
        if new.version() != new.stamp
            && (indexed.epoch < self.state.epoch || self.state.meta.frontier.includes(indexed))
        {
            return Ok(());
        }
        let old = &Record { stamp: old.version(), body: old.body.clone() };
        let new = &Record { stamp: new.version(), body: new.body.clone() };

        let Some(known) = self.indexed_stamp(key, old)?.filter(|known| known.node != indexed.node) else {
            return Ok(());
        };
        let wins = new.stamp > old.stamp;
        let (loser, winner, mut is_settled) = match wins {
            true => (old, new, sender.includes(known)),
            false => {
                (new, old, self.state.peers.get(&known.node).is_some_and(|writer| writer.frontier.includes(indexed)))
            }
        };
        planted_bug!(self.state.config, ArrivingLosersUnreported, is_settled |= !wins);
        let cause =
            if loser.stamp.epoch < self.state.epoch { ConflictCause::Late } else { ConflictCause::Concurrent };
        if !is_settled
            && let Some(conflict) = duet_typed::overwritten(key, loser, winner, cause, self.cx.clock.now_ms())
        {
            self.report(conflict, wins);
        }
        Ok(())
    }

    /// Returns the stamp by which frontiers know a stored record. `None` if all members have had the record.
    fn indexed_stamp(&self, key: &Bytes, record: &Record) -> Result<Option<Stamp>, Fault> {
        if record.stamp.epoch == self.state.epoch {
            return Ok(Some(record.stamp));
        }
        let marker = if self.state.meta.members.keep_tombstones {
            self.rows().get(&marker::key(key, record.stamp))?
        } else {
            None
        };
        Ok(marker.map(|marker| marker.stamp).filter(|stamp| stamp.epoch == self.state.epoch))
    }

    /// Reports the losers among the values of a field, by the rule of [`Step::find_loser`].
    fn find_rival_values(
        &mut self,
        key: &Bytes,
        new: &Record,
        indexed: Stamp,
        sender: &Frontier,
    ) -> Result<(), Fault> {
        planted_bug!(self.state.config, FieldLosersUnreported, return Ok(()));
        // The search costs a seek. It is needed only if the sender may lack a typed row.
        if is_known(&self.registers.written.typed, indexed, sender) {
            return Ok(());
        }
        let have_met = |other: Stamp| {
            let writer = self.state.peers.get(&other.node).filter(|_| other > new.stamp);
            other.epoch < self.state.epoch
                || other.node == indexed.node
                || sender.includes(other)
                || writer.is_some_and(|writer| writer.frontier.includes(indexed))
        };
        let now_ms = self.cx.clock.now_ms();
        for conflict in duet_typed::rival_values(&self.rows(), key, new, have_met, ConflictCause::Concurrent, now_ms)?
        {
            let wins = conflict.winner.stamp == new.stamp;
            self.report(conflict, wins);
        }
        Ok(())
    }

    fn find_second_type(
        &mut self,
        key: &Bytes,
        new: &Record,
        indexed: Stamp,
        sender: &Frontier,
    ) -> Result<(), Fault> {
        // The search costs a seek. It is needed only if the sender may lack a value of another type.
        let is_known = |latest: &Frontier| is_known(latest, indexed, sender);
        let Registers { written, indexed_to, .. } = &self.registers;
        if is_known(&written.typed) && (!row::is_reserved(key) || is_known(&written.all) && is_known(indexed_to)) {
            return Ok(());
        }
        let has_seen =
            |stamp: Stamp| stamp.epoch < self.state.epoch || stamp.node == indexed.node || sender.includes(stamp);
        match duet_typed::second_type(&self.rows(), key, new, has_seen, self.cx.clock.now_ms()) {
            Ok(Some(conflict)) if self.effects.conflicts.last().is_none_or(|last| last.id != conflict.id) => {
                self.keep(conflict)
            }
            Ok(_) => {}
            // Damage in another row must not stop the merge.
            Err(Fault::Damaged(key, _)) => self.damaged(&key),
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Counts and stores a conflict. `wins` says whether the write that has arrived is its winner.
    pub(super) fn report(&mut self, conflict: Conflict, wins: bool) {
        let counters = &mut self.state.counters;
        *(if wins { &mut counters.conflicts_won } else { &mut counters.conflicts_lost }) += 1;
        self.keep(conflict);
    }

    fn keep(&mut self, conflict: Conflict) {
        if self.state.conflict_rate.admits(conflict.size(), self.cx.now_ms) {
            self.effects.conflicts.push(conflict);
        }
    }
}

/// Returns whether the sender of a record has all records of other origins up to some times.
fn is_known(latest: &Frontier, indexed: Stamp, sender: &Frontier) -> bool {
    latest.iter().all(|(origin, hlc)| origin == indexed.node || hlc <= sender.get(origin))
}
