//! The replay of deferred writes. Each is a transaction of its own, and the mark of their outbox lets it run once.

use duet_proto::{
    Action, Condition, Error, Expect, Hlc, Lifetime, NodeId, Op, Outcome, Record, Test, WriteId,
    deferred::{Intent, Mark, Refusal, Replay, ReplayedWrite, Ticket},
    frame,
};
use duet_store::StoreError;

use super::{MachineError, apply::ApplyRun, sessions::Verdict};

/// The reasons of the aborts in the batch of a write.
const CHANGED: u32 = 0;
const CONDITION: u32 = 1;

impl ApplyRun<'_> {
    /// Runs the writes if the mark is the expected one. Returns the record of the mark.
    pub(super) fn replay(&mut self, replay: Replay, proposed: Hlc, node: NodeId) -> Result<Outcome, MachineError> {
        let key = replay.mark_key();
        let old = self.load(&key)?;
        let stored = old.as_ref().and_then(|old| Some((old.stamp, old.live()?.clone())));
        let mark = Mark::of(stored.as_ref().map(|(_, value)| value));
        if mark.map_err(|_| StoreError::corrupt("the mark of an outbox cannot be read"))?.number != replay.after {
            return Ok(Outcome::Value(stored));
        }

        let mut mark = Mark { number: replay.after, refused: Vec::new() };
        for write in replay.writes {
            let number = write.number;
            let refusal = self.replay_once(write, Ticket { node: replay.node, number }, proposed, node)?;
            self.commit()?;
            mark.refused.extend(refusal.map(|refusal| (number, refusal)));
            mark.number = number;
        }

        let stamp = self.next_stamp(proposed, node);
        let value = frame::encode(&mark);
        self.state.last = stamp;
        self.replace_silently(key, old, Some(Record::value(stamp, value.clone())));
        Ok(Outcome::Value(Some((stamp, value))))
    }

    /// Runs a write, unless an ordinary copy of it has run. A later copy gets the ticket.
    fn replay_once(
        &mut self,
        write: ReplayedWrite,
        ticket: Ticket,
        proposed: Hlc,
        node: NodeId,
    ) -> Result<Option<Refusal>, MachineError> {
        // The outbox knows that no copy had run when the write was deferred, however long ago that was.
        let attempt = write.attempt.map(|attempt| WriteId { seen: u64::MAX, epoch: self.group.epoch, ..attempt });
        let saved = attempt.zip(write.owner).map(|(attempt, session)| WriteId { session, ..attempt });
        for copy in attempt.iter().chain(&saved) {
            if let Verdict::Ran(position) = self.sessions.check(copy, self.state.floor) {
                return Ok(self.recall(position, copy)?.err().map(refusal));
            }
        }

        let owner = write.owner;
        let refused = match write.refusal {
            None => self.run(transaction(write), proposed, node)?.err().map(refusal),
            found => found,
        };
        if let Some(attempt) =
            attempt.filter(|attempt| self.sessions.check(attempt, self.state.floor) == Verdict::Fresh)
        {
            self.remember(&attempt, owner, Ok(Outcome::Deferred(ticket)));
        }
        Ok(refused)
    }
}

fn transaction(write: ReplayedWrite) -> Op {
    let ReplayedWrite { unchanged, unchanged_or_ended, intent: Intent { conditions, changes }, .. } = write;
    let unless = |conditions, otherwise| Action::If { conditions, at_start: false, then: 0, otherwise };
    let mut actions = Vec::with_capacity(changes.len() + 4);
    for (conditions, reason) in [(conditions, CONDITION), (unchanged, CHANGED)] {
        actions.extend([unless(conditions, 1), Action::Abort { reason }]);
    }
    for condition in unchanged_or_ended {
        let ended = Condition { range: condition.range.clone(), test: Test::State(Expect::Absent) };
        actions.extend([unless(vec![condition], 2), unless(vec![ended], 1), Action::Abort { reason: CHANGED }]);
    }
    for change in changes {
        // A delete would also remove a typed value, which no condition sees. A put refuses such a key.
        if let Action::Delete { range, .. } = &change {
            actions.push(Action::Put {
                key: range.start.clone(),
                value: Default::default(),
                lifetime: Lifetime::Unlimited,
            });
        }
        actions.push(change);
    }
    Op::Batch { actions }
}

fn refusal(error: Error) -> Refusal {
    match error {
        Error::Aborted { reason: CHANGED } => Refusal::Changed,
        Error::Aborted { .. } | Error::CompareFailed { .. } => Refusal::Condition,
        Error::WrongType { .. } => Refusal::WrongType,
        _ => Refusal::Invalid,
    }
}
