//! The end of values and leases. Only the leader measures time, and proposes what has ended.
//!
//! A lease ends if the leader has seen no renewal for its full time. A new leader has seen none at
//! all, so it gives every lease its full time again: the holders could not reach the leader while
//! there was none. The deadline of a single value is absolute, so it does not depend on the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_proto::{Hlc, LeaseId, portion::Portion};
use tokio::time::Instant;

use super::group::StepContext;
use crate::machine::{Command, Machine, Timeline, compaction};

/// A proposal that has had no effect for this long is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// Leases that may end in one tick.
const LEASES: Portion = Portion::new("ended leases", 1024, 1);
/// Proposals in one tick that delete values, at most. Each deletes up to 1,024.
const DELETIONS: u64 = 8;
/// Leases that are looked at in one tick. If there are more, the leader looks at all of them less
/// often, but at least once a second.
const LOOKED_AT: usize = 2048;
const LONGEST_ROUND: usize = 20;

/// The pause after the history was found to have nothing that is too old, and the longer one if nothing was written
/// since then.
const HISTORY_PAUSE: Duration = Duration::from_secs(1);
const IDLE_HISTORY_PAUSE: Duration = Duration::from_secs(10);

/// The leader's view of values and leases that end.
#[derive(Debug, Default)]
pub(super) struct Ends {
    /// The term in which this replica has begun to lead.
    term: u64,
    leases: BTreeMap<LeaseId, Seen>,
    /// Ticks until the leader looks at the leases again.
    rest: usize,
    deletions: Option<Deletions>,
    /// When the history had nothing that is too old, and the revision at that time.
    history_seen: Option<(Instant, u64)>,
    /// Whether the leader had no recent contact with a quorum when it looked last.
    was_doubtful: bool,
    trusts_nobody: bool,
}

/// What this leader knows of a lease.
#[derive(Debug)]
struct Seen {
    /// The index of its last renewal, and when this leader saw it.
    renewed: u64,
    at: Instant,
    /// When its end was proposed last.
    proposed: Option<Instant>,
}

/// The last proposals that delete values.
#[derive(Debug)]
struct Deletions {
    proposed: u64,
    /// The machine's count of such commands when all of them are applied.
    until: u64,
    at: Instant,
}

impl Ends {
    /// Returns whether [`Ends::may_find`] can be true at any time, unless the machine changes.
    pub(super) fn follow_time(machine: &Machine) -> bool {
        machine.next_deadline().is_some()
            || machine.leases().next().is_some()
            || machine.timeline().is_some_and(|timeline| timeline.history.is_some())
    }

    /// Returns whether [`Ends::due`] or [`Ends::compaction`] may find something.
    pub(super) fn may_find(&self, machine: &Machine, time_ms: Option<u64>, now: Instant) -> bool {
        is_due(machine, time_ms)
            || machine.leases().next().is_some()
            || machine.timeline().is_some_and(|timeline| self.looks_at_history(timeline, now))
    }

    fn looks_at_history(&self, timeline: Timeline, now: Instant) -> bool {
        let due = |(at, revision): (Instant, u64)| {
            let pause = if revision == timeline.revision { IDLE_HISTORY_PAUSE } else { HISTORY_PAUSE };
            now - at >= pause
        };
        timeline.history.is_some() && self.history_seen.is_none_or(due)
    }

    /// Notes whether the leader is in contact with a quorum. Without one it drops its proposals, so it repeats them when the
    /// contact returns.
    pub(super) fn note_contact(&mut self, is_doubtful: bool) {
        if std::mem::replace(&mut self.was_doubtful, is_doubtful) && !is_doubtful {
            self.deletions = None;
            self.leases.values_mut().for_each(|seen| seen.proposed = None);
        }
    }

    /// Returns the proposals that are due. `time_ms` is the time of the cluster, if the node knows it.
    /// Leases come first: somebody may wait for the lock that they free.
    pub(super) fn due(
        &mut self,
        machine: &Machine,
        term: u64,
        time_ms: Option<u64>,
        cx: &StepContext<'_>,
    ) -> Vec<Command> {
        if machine.state().sealed.is_some() {
            return Vec::new();
        }
        if self.term != term {
            let Ends { was_doubtful, trusts_nobody, .. } = *self;
            *self = Ends { term, was_doubtful, trusts_nobody, ..Ends::default() };
        }
        let mut due = self.ended_leases(machine, cx);
        if let Some(time_ms) = time_ms.filter(|time_ms| is_due(machine, Some(*time_ms))) {
            let proposed = Hlc::from_millis(time_ms);
            let count = self.deletions(machine.expirations(), cx.now);
            due.extend((0..count).map(|_| Command::Expire { request: cx.requests.next(), proposed }));
        } else {
            self.deletions = None;
        }
        due
    }

    /// Returns how often to propose the deletion of values now. Each time that some are left
    /// although all earlier proposals are applied, there are twice as many.
    fn deletions(&mut self, applied: u64, now: Instant) -> usize {
        let proposed = match &self.deletions {
            Some(last) if applied < last.until && now - last.at < REPEAT_AFTER => return 0,
            Some(last) if applied >= last.until => (2 * last.proposed).min(DELETIONS),
            _ => 1,
        };
        self.deletions = Some(Deletions { proposed, until: applied + proposed, at: now });
        proposed as usize
    }

    /// Returns the proposal to delete old history, if there is some.
    pub(super) fn compaction(
        &mut self,
        machine: &Machine,
        time_ms: Option<u64>,
        cx: &StepContext<'_>,
    ) -> Option<Command> {
        let time_ms = time_ms?;
        let now = cx.now;
        let timeline = machine.timeline().filter(|timeline| self.looks_at_history(*timeline, now))?;
        if machine.state().sealed.is_some() {
            return None;
        }
        // A damaged row is found again, and reported, when a client reads it.
        let due = compaction(&**cx.store, machine.group().namespace, timeline, time_ms).ok().flatten();
        self.history_seen = if due.is_some() { None } else { Some((now, timeline.revision)) };
        due.map(|revision| Command::Compact { request: cx.requests.next(), revision })
    }

    /// Ends each lease whose renewal this leader has not seen itself. Only a planted bug does this.
    pub(super) fn trusts_nobody(&mut self) {
        self.trusts_nobody = true;
    }

    /// Returns the ends of the leases without a renewal in their time.
    fn ended_leases(&mut self, machine: &Machine, cx: &StepContext<'_>) -> Vec<Command> {
        if self.rest > 0 {
            self.rest -= 1;
            return Vec::new();
        }
        let mut ended = Vec::new();
        let mut count = 0;
        let now = cx.now;
        for (id, ttl_ms, renewed) in machine.leases() {
            count += 1;
            let ttl = Duration::from_millis(ttl_ms);
            let unseen = if self.trusts_nobody { now.checked_sub(ttl).unwrap_or(now) } else { now };
            let seen = self.leases.entry(id).or_insert(Seen { renewed, at: unseen, proposed: None });
            if seen.renewed != renewed {
                *seen = Seen { renewed, at: now, proposed: None };
            }
            let waits = seen.proposed.is_some_and(|proposed| now - proposed < REPEAT_AFTER);
            if now - seen.at >= ttl && !waits && ended.len() < LEASES.get() {
                seen.proposed = Some(now);
                ended.push(Command::EndLease { request: cx.requests.next(), lease: id, renewed });
            }
        }
        if self.leases.len() > count {
            let current: BTreeSet<LeaseId> = machine.leases().map(|(id, ..)| id).collect();
            self.leases.retain(|id, _| current.contains(id));
        }
        if ended.len() < LEASES.get() {
            self.rest = (count / LOOKED_AT).min(LONGEST_ROUND - 1);
        }
        ended
    }
}

/// Returns whether values have ended at this time.
fn is_due(machine: &Machine, time_ms: Option<u64>) -> bool {
    machine.next_deadline().zip(time_ms).is_some_and(|(deadline_ms, time_ms)| deadline_ms <= time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_is_proposed_again_when_the_quorum_returns() {
        let now = Instant::now();
        let mut ends = Ends::default();
        ends.note_contact(true);
        assert_eq!(ends.deletions(0, now), 1);
        ends.note_contact(true);
        assert_eq!(ends.deletions(0, now), 0);

        ends.note_contact(false);
        assert_eq!(ends.deletions(0, now), 1);
        ends.note_contact(false);
        assert_eq!(ends.deletions(0, now), 0);
    }
}
