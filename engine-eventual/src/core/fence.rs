//! The end of an epoch at one replica: the fence, the last sessions behind it, and the late writes
//! that are set aside (rule 9).
//!
//! ```text
//!            fence(a)                     converge(a, base)                  the next epoch begins
//! writes ───────┤ refused ─────────────────────┤ ─────────────────────────────────┤
//! pushes ───────┤ ignored ─────────────────────┤ one session with each member ────┤ equal ── stash, drop, retire
//!                 lift(≥ a): back to normal             lift(≥ a): back to normal
//! ```

use std::collections::BTreeSet;

use duet_proto::{Hlc, NodeId, Stamp, Summary};
use duet_store::{ReadError, StoreError, View, read_record};

use super::{Replica, Step, peers::Peer, provisional, serve};
use crate::{
    Frontier, marker,
    rows::{Beyond, CopyState, next_beyond},
    stash,
};

/// A member that was silent for this long is ignored.
const HEARD_MS: u64 = 2000;
/// Under a steady load, a member is always slightly behind. Up to this much, it counts as near.
const BEHIND_MS: u64 = 500;

/// If the earlier epochs ended further ahead than this, a clock was wrong, and the next epoch does not follow it.
const AHEAD_MS: u64 = 60_000;

/// The summary of the data with which an epoch begins or ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// An upper bound for the stamps of all records. It is equal at members with equal frontiers. Its time is
    /// not before those of earlier epochs, because tokens of locks are times and must rise.
    pub last: Stamp,
    /// The summary of the records.
    pub summary: Summary,
}

/// An order of the router for the end of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Refuses writes, and ignores data of other members.
    Fence {
        /// The attempt. It ends the sessions of an earlier one.
        attempt: u64,
    },
    /// Lifts the fence if it belongs to this attempt or an earlier one.
    Lift {
        /// The attempt that was given up.
        attempt: u64,
    },
    /// Begins one session with each other member of the base.
    Converge {
        /// The attempt for which the replica must be fenced.
        attempt: u64,
        /// The members of the base, including this one.
        base: BTreeSet<NodeId>,
    },
    /// Sets aside the writes that the next epoch begins without, in several steps.
    Stash {
        /// The frontier with which the next epoch begins.
        beyond: Frontier,
        /// The end of the previous step.
        from: Option<Stamp>,
    },
    /// Forgets every tombstone, in several steps.
    DropTombstones {
        /// The end of the previous step.
        from: Option<Stamp>,
    },
}

/// An order that is not possible in the replica's current state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Refused {
    /// The reason.
    pub why: String,
}

pub(super) fn refused<T>(why: impl Into<String>) -> Result<T, Refused> {
    Err(Refused { why: why.into() })
}

/// Returns the time with which an epoch ends whose last write has the time `last`. The members' clocks may differ a
/// little, so the earlier epochs may have ended later.
fn after_earlier_epochs(last: Hlc, begin: Hlc) -> Hlc {
    if begin.millis() <= last.millis().saturating_add(AHEAD_MS) { last.max(begin) } else { last }
}

impl Replica {
    /// Returns the summary of the replica's records. `view` must show its durable state.
    ///
    /// # Errors
    /// If the records cannot be read.
    pub fn base(&self, view: &dyn View) -> Result<Base, StoreError> {
        let synced = &self.state.synced;
        let epoch = self.state.epoch;
        let claimed = synced.frontier.iter().map(|(node, hlc)| Stamp { epoch, hlc, node });
        let mut last = claimed.fold(synced.begin, Stamp::max);
        let mut at = (NodeId(0), Hlc::ZERO);
        while let Some((node, _, _)) = next_beyond(view, self.state.id(), &synced.frontier, at)? {
            let hlc = serve::last_of(view, self.state.id(), node)?;
            last = last.max(Stamp { epoch, hlc, node });
            let Some(next) = node.0.checked_add(1) else { break };
            at = (NodeId(next), Hlc::ZERO);
        }
        last.hlc = after_earlier_epochs(last.hlc, synced.begin.hlc);
        Ok(Base { last, summary: synced.summary })
    }

    /// Returns whether the replica lacks only very recent writes, as far as it knows. The end of
    /// the epoch would then be quick. Correctness does not depend on it.
    #[must_use]
    pub fn is_near(&self, now_ms: u64) -> bool {
        let healing =
            self.state.synced.miscounted || !self.state.damage.is_empty() || self.roles.comparisons.are_open(now_ms);
        let within = |since: u64| now_ms.saturating_sub(since) <= HEARD_MS;
        // A replica that has just started does not know yet what it lacks.
        let others = |node: &NodeId| *node != self.state.config.node && !self.roles.sessions.is_silent(*node);
        let has_reported = |node: NodeId| self.state.peers.get(&node).is_some_and(|peer| peer.report.is_some());
        let knows = self.begun_ms.is_some_and(|begun| !within(begun))
            || self.state.synced.members.everyone().filter(others).all(has_reported);
        let mut heard = self.state.peers.values().filter(|peer| within(peer.heard_ms));
        self.state.synced.copy_state == CopyState::Whole
            && !healing
            && knows
            && !heard.any(|peer| self.is_behind(peer, now_ms))
    }

    /// Returns whether the replica lacks writes that a peer has reported and that are not very
    /// recent. A write is old if it was reported long ago, or if its own time is old: a member that
    /// was away has only just received the reports.
    fn is_behind(&self, peer: &Peer, now_ms: u64) -> bool {
        let mine = &self.state.synced.frontier;
        let behind = |told_ms: u64, held: &Frontier| {
            let far = |(node, hlc): (NodeId, Hlc)| hlc.millis() > mine.get(node).millis().saturating_add(BEHIND_MS);
            !mine.covers(held) && (now_ms.saturating_sub(told_ms) > BEHIND_MS || held.iter().any(far))
        };
        peer.lacking.as_ref().is_some_and(|(at, held)| behind(*at, held))
            || peer.report.as_ref().is_some_and(|report| behind(peer.reported_ms, &report.frontier))
    }
}

/// Sets aside the live records beyond a frontier, one part per step. Returns where the next
/// part begins, or `None` at the end.
pub(super) fn stash(step: &mut Step<'_>, beyond: &Frontier, from: Stamp) -> Result<Option<Stamp>, StoreError> {
    // This happens only once, because some late writes may have been handed over since.
    if step.state.meta.stashed {
        return Ok(None);
    }
    let id = step.state.id();
    let epoch = step.state.epoch;
    let mut bytes = 0;
    for row in Beyond::new(step.cx.view, id, beyond, (from.node, from.hlc))? {
        let (node, hlc, key) = row?;
        let stamp = Stamp { epoch, hlc, node };
        if bytes >= step.state.config.chunk_bytes {
            return Ok(Some(stamp));
        }
        // Its late write has reached a majority, and so the base, or still waits on the disk of its member. A member of the base
        // has settled its own copy of a provisional value.
        if marker::subject(&key).is_some() {
            continue;
        }
        match read_record(step.cx.view, id.0, &key) {
            Ok(Some(record)) if record.stamp == stamp => {
                bytes += key.len() + record.body.size() + 64;
                // A replica that was leaving could not settle its values.
                let record = record.with_final_deadline(&key, provisional::time_ms(step));
                stash::put(&mut step.registers.batch, id.0, &key, &record)?;
            }
            Err(ReadError::Store(error)) => return Err(error),
            // The record was lost, so there is nothing to set aside.
            Ok(_) | Err(ReadError::Record(_)) => step.state.counters.damaged += 1,
        }
    }
    stash::put_frontier(&mut step.registers.batch, id, &step.state.meta.frontier)?;
    step.state.meta.stashed = true;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_rises_from_epoch_to_epoch_unless_a_clock_was_wrong() {
        let end = |last, begin| after_earlier_epochs(Hlc::from_millis(last), Hlc::from_millis(begin)).millis();
        assert_eq!(end(9_141, 9_192), 9_192);
        assert_eq!(end(9_192, 9_141), 9_192);
        assert_eq!(end(9_141, 90_000_000), 9_141);
    }
}
