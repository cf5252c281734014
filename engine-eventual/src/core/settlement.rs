//! Settlements: how the final deadline of a [provisional] value reaches the other members (rule 14).
//!
//! A settled value keeps its stamp, so it replaces no other write. It travels in a [marker], whose key names that stamp.
//! If several members settle a value, they write the same key, and the latest marker decides on all replicas:
//!
//! ```text
//!   node 2   k@5, provisional ── marker@20: k@5 ends at 80 ── gets marker@21 ── k@5 ends at 81
//!   node 3   k@5, provisional ── marker@21: k@5 ends at 81 ── gets marker@20 ── k@5 ends at 81
//! ```
//!
//! No settlement is early, so the earliest one is the best. A member that would get a much later deadline answers with its own.

use bytes::Bytes;
use duet_proto::{Record, Stamp, planted_bug, row};
use duet_typed::{Fault, Rows};

use super::{Step, provisional, registers::end_ms};
use crate::{Frontier, marker};

/// A member accepts a deadline that is this much later than its own. Otherwise two members would answer for nearly every value.
const TOLERATED_MS: u64 = 500;

impl Step<'_> {
    /// Merges the record in a marker of this epoch. `is_latest` says that the replica has no later marker for it.
    ///
    /// Returns whether the frontier may cover the marker now.
    pub(super) fn merge_settled(
        &mut self,
        key: &Bytes,
        settled: Record,
        mut is_latest: bool,
        sender: &Frontier,
    ) -> Result<bool, Fault> {
        planted_bug!(self.state.config, LastSettlementWins, is_latest = true);
        let stamp = settled.stamp;
        let is_covered = self.state.meta.frontier.includes(stamp);
        let stored = self.rows().get(key)?;
        let own = match &stored {
            Some(stored) if stored.stamp == stamp => stored.clone(),
            // The value has ended here, and its tombstone is forgotten.
            None if is_covered => Record::tombstone(stamp),
            Some(_) if is_covered => return Ok(true),
            _ => return self.merge_record(key, settled, stamp, sender),
        };
        // A forgotten end comes without its rank.
        let settled = if settled.live().is_none() && row::is_plain(key) { own.ended(key) } else { settled };
        if !is_latest || own == settled {
            return Ok(true);
        }

        let frontier_ms = self.state.meta.frontier.last().millis();
        let has_ended = |record: &Record| end_ms(key, record) <= frontier_ms;
        let is_better = has_ended(&own) && !has_ended(&settled)
            || own.live().is_some() && end_ms(key, &own).saturating_add(TOLERATED_MS) < end_ms(key, &settled);
        if is_better && self.state.is_full_member() {
            return Ok(self.plan_rows(vec![(marker::key(key, stamp), marker::pack(&own))]));
        }
        if stored.is_some() || !has_ended(&settled) {
            let now_ms = self.cx.clock.now_ms();
            self.registers.settle(&mut self.state.meta, key, stored.as_ref(), settled, now_ms);
        }
        Ok(true)
    }

    /// Returns the stamp of the marker that has decided the deadline of a record. Another copy of the record must not change it.
    pub(super) fn settled_by(&self, key: &Bytes, record: &Record) -> Result<Option<Stamp>, Fault> {
        if record.stamp.epoch != self.state.epoch {
            return Ok(None);
        }
        Ok(self.rows().get(&marker::key(key, record.stamp))?.map(|marker| marker.stamp))
    }

    /// Returns the record with which a peer's copy repairs a damaged one, or `None` if the repair must wait.
    ///
    /// The damage has taken the settled deadline with it, and the peer may have another one. So a new marker decides for all members.
    pub(super) fn settle_copy(
        &mut self,
        key: &Bytes,
        copy: Record,
        sender: &Frontier,
    ) -> Result<Option<Record>, Fault> {
        planted_bug!(self.state.config, RepairsWithAnyDeadline, return Ok(Some(copy)));
        let Some(marker) = self.settled_by(key, &copy)?.filter(|_| self.registers.get(key).is_err()) else {
            return Ok(Some(copy));
        };
        if !self.state.is_full_member() {
            return Ok(sender.includes(marker).then_some(copy));
        }
        // This time is not before that of the marker, so the deadline is not early.
        let settled = copy.with_final_deadline(key, provisional::time_ms(self));
        Ok(self.plan_rows(vec![(marker::key(key, settled.stamp), marker::pack(&settled))]).then_some(settled))
    }
}
