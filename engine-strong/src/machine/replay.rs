//! The replay of deferred writes. Each is a transaction of its own, and the mark of their outbox lets it run once.

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Boot, Change, Condition, Error, Expect, Hlc, Lifetime, Mutation, NodeId, Op, Outcome,
    Record, Stamp, Test, WriteId,
    deferred::{
        Cause, Failed, Form, FreshResults, Handling, Intent, Mark, Refusal, Replay, ReplayedWrite, Seen, Terms,
        Ticket,
    },
    parts,
};
use duet_store::StoreError;

use super::{MachineError, RequestId, Write, apply::ApplyRun, sessions::Verdict, unseen::Judgement};

/// The reason why a write has not run.
type Refused = (Refusal, Cause);

/// The time and the writer of the changes of a replay.
#[derive(Clone, Copy)]
struct Origin {
    proposed: Hlc,
    /// The node that has proposed the replay.
    node: NodeId,
    /// The [writer](Replay::writer) of the outbox.
    writer: NodeId,
}

impl ApplyRun<'_> {
    /// Runs the writes if the mark is the expected one. Returns the record of the mark, or the results of fresh writes.
    pub(super) fn replay(&mut self, replay: Replay, proposed: Hlc, node: NodeId) -> Result<Outcome, MachineError> {
        let origin = Origin { proposed, node, writer: replay.writer() };
        if replay.copies_refusals() {
            return self.copy_refusals(replay, origin);
        }
        let is_fresh = replay.writes.first().is_some_and(|write| matches!(write.handling, Handling::Fresh { .. }));
        let key = replay.mark_key();
        let old = self.load(&key)?;
        let mut stored = old.as_ref().and_then(|old| Some((old.stamp, old.live()?.clone())));
        let found = Mark::of(stored.as_ref().map(|(_, value)| value));
        let found = found.map_err(|_| StoreError::corrupt("the mark of an outbox cannot be read"))?.number;

        let mut mark = Mark { number: found, ..Mark::default() };
        let mut results = Vec::new();
        for write in replay.writes.into_iter().filter(|_| found == replay.after) {
            let number = write.number;
            let refused = match write.handling {
                // Others have written since the client got its ticket. The node sends the write again, with what it has seen.
                Handling::Fresh { until_ms, .. } if self.now_ms(proposed) > until_ms => break,
                Handling::Fresh { form, .. } => self.run_fresh(write, form, origin, &mut results)?,
                _ if let Some(answer) = self.answer_of_copy(&write)? => 'copy: {
                    // The ticket must not count as booked if the other copy has found its condition false.
                    if let (Ok(Outcome::Batch(batch)), Handling::Checked { otherwise, .. }) =
                        (&answer, &write.handling)
                        && batch.results.first() == Some(&ActionResult::If { held: false })
                    {
                        let failed = (write.intent.conditions.len() == 1).then_some(Failed::Condition(0));
                        break 'copy Some((
                            Refusal::Condition,
                            Cause { failed, otherwise_ran: !otherwise.is_empty() },
                        ));
                    }
                    let is_copy = answer.is_ok() && matches!(write.handling, Handling::Checked { .. });
                    mark.causes.extend(
                        is_copy.then_some((number, Cause { failed: Some(Failed::AsCopy), otherwise_ran: false })),
                    );
                    answer.err().map(|error| (refusal(&error), Cause::default()))
                }
                _ => self.replay_once(write, Ticket { node: replay.node, number }, origin)?,
            };
            self.commit()?;
            mark.number = number;
            if let Some((refusal, cause)) = refused {
                mark.refused.push((number, refusal));
                mark.causes.extend((cause != Cause::default()).then_some((number, cause)));
            }
        }

        if mark.number != found {
            stored = self.store_hidden(key, old, Some(mark.value()), origin);
        }
        Ok(if is_fresh {
            Outcome::Fresh(FreshResults { mark: mark.number, results }.into())
        } else {
            Outcome::Value(stored)
        })
    }

    /// Returns the latest time that the log knows.
    pub(super) fn now_ms(&self, proposed: Hlc) -> u64 {
        proposed.max(self.state.last.hlc).millis()
    }

    fn copy_refusals(&mut self, replay: Replay, origin: Origin) -> Result<Outcome, MachineError> {
        for (key, value) in replay.into_copies() {
            let old = self.load(&key)?;
            self.store_hidden(key, old, value, origin);
        }
        Ok(Outcome::Value(None))
    }

    /// Replaces a record of which no watcher hears. Returns its version and its value.
    fn store_hidden(
        &mut self,
        key: Bytes,
        old: Option<Record>,
        value: Option<Bytes>,
        origin: Origin,
    ) -> Option<(Stamp, Bytes)> {
        let stamp = self.next_stamp(origin.proposed, origin.node);
        self.state.last = stamp;
        let tombstone = self.state.keep_tombstones.then(|| Record::tombstone(stamp));
        self.replace_silently(key, old, value.clone().map(|value| Record::value(stamp, value)).or(tombstone));
        value.map(|value| (stamp, value))
    }

    /// Runs a write like an ordinary one. Its refusal goes into the mark as well, because the result may not reach the node.
    fn run_fresh(
        &mut self,
        write: ReplayedWrite,
        form: Form,
        origin: Origin,
        results: &mut Vec<Result<Outcome, Error>>,
    ) -> Result<Option<Refused>, MachineError> {
        let op = request_of(write.intent, form);
        let (failed, has_otherwise) = match op.actions() {
            [Action::If { conditions, then, otherwise, .. }, rest @ ..] => {
                let both = parts(rest, *then, *otherwise);
                let failed = match conditions.len() {
                    1 => Some(Failed::Condition(0)),
                    _ => self.run_checked(conditions, Vec::new(), &[], origin)?.and_then(|(_, cause)| cause.failed),
                };
                (failed, both.is_some_and(|both| both.otherwise.iter().any(Action::is_write)))
            }
            _ => (Some(Failed::Condition(0)), false),
        };

        let request = RequestId { node: origin.writer, boot: Boot(0), counter: 0 };
        let result =
            self.write(Write { request, proposed: origin.proposed, attempt: write.attempt, op }, write.owner)?;
        let refused = match &result {
            Ok(Outcome::Batch(batch)) if batch.results.first() == Some(&ActionResult::If { held: false }) => {
                Some((Refusal::Condition, Cause { failed, otherwise_ran: has_otherwise }))
            }
            Ok(_) => None,
            Err(Error::CompareFailed { .. }) => Some((Refusal::Condition, Cause { failed, otherwise_ran: false })),
            Err(error) => Some((refusal(error), Cause::default())),
        };
        results.push(result);
        Ok(refused)
    }

    /// Returns the answer of another copy of a write, if one has run.
    fn answer_of_copy(&self, write: &ReplayedWrite) -> Result<Option<Result<Outcome, Error>>, MachineError> {
        let saved = write.attempt.zip(write.owner).map(|(attempt, session)| WriteId { session, ..attempt });
        for copy in write.attempt.iter().chain(&saved) {
            if let Verdict::Ran(position) = self.sessions.check(copy, self.state.floor) {
                return self.recall(position, copy).map(Some);
            }
        }
        Ok(None)
    }

    /// Runs a write of which the exactly-once table has no answer. A later copy gets the ticket.
    fn replay_once(
        &mut self,
        write: ReplayedWrite,
        ticket: Ticket,
        origin: Origin,
    ) -> Result<Option<Refused>, MachineError> {
        let without_cause = |error| (refusal(&error), Cause::default());
        if let Handling::Checked { terms: Terms { may_have_run: true, .. }, .. } = write.handling
            && write.attempt.is_some_and(|attempt| self.sessions.check(&attempt, self.state.floor) != Verdict::Fresh)
        {
            return Ok(Some((Refusal::MayHaveRun, Cause::default())));
        }
        // No copy had run when the write was deferred, however long ago that was.
        let attempt = write.attempt.map(|attempt| WriteId { seen: u64::MAX, epoch: self.group.epoch, ..attempt });

        let owner = write.owner;
        let refused = match write.handling {
            Handling::Refused(refusal) => Some((refusal, Cause::default())),
            Handling::Checked { terms, otherwise } => {
                self.run_either(Intent { otherwise, ..write.intent }, &terms, origin)?
            }
            _ => self.run(transaction(write), origin.proposed, origin.node)?.err().map(without_cause),
        };
        if let Some(attempt) =
            attempt.filter(|attempt| self.sessions.check(attempt, self.state.floor) == Verdict::Fresh)
        {
            self.remember(&attempt, owner, Ok(Outcome::Deferred(ticket)));
        }
        Ok(refused)
    }

    /// Runs the changes of a write, or after their refusal the other part.
    fn run_either(&mut self, intent: Intent, terms: &Terms, origin: Origin) -> Result<Option<Refused>, MachineError> {
        let (seen, seen_otherwise) = terms.seen.split_at(intent.changes.len().min(terms.seen.len()));
        let refused = match terms.failed {
            Some(at) => {
                Some((Refusal::Condition, Cause { failed: Some(Failed::Condition(at)), otherwise_ran: false }))
            }
            None => self.run_checked(&intent.conditions, intent.changes, seen, origin)?,
        };
        let Some((refusal, cause)) = refused else { return Ok(None) };
        let otherwise_ran = !intent.otherwise.is_empty()
            && self.run_checked(&[], intent.otherwise, seen_otherwise, origin)?.is_none();
        Ok(Some((refusal, Cause { otherwise_ran, ..cause })))
    }

    /// Runs one transaction. Each of its checks has an abort of its own, whose reason names the part that has failed.
    fn run_checked(
        &mut self,
        conditions: &[Condition],
        changes: Vec<Action>,
        seen: &[Seen],
        origin: Origin,
    ) -> Result<Option<Refused>, MachineError> {
        let guard = |condition: &Condition, reason| [unless(vec![condition.clone()], 1), Action::Abort { reason }];
        let mut actions = Vec::from_iter((0..).zip(conditions).flat_map(|(at, condition)| guard(condition, 2 * at)));
        let mut kept = Vec::with_capacity(changes.len());
        for (at, (change, seen)) in (0..).zip(changes.into_iter().zip(seen)) {
            let reason = 2 * at + 1;
            match self.judge(&change, seen, origin.writer, self.now_ms(origin.proposed))? {
                Judgement::IfUnchanged => actions.extend(seen.unchanged.iter().flat_map(|one| guard(one, reason))),
                Judgement::Run => {}
                Judgement::Skip => continue,
                Judgement::Refuse => actions.push(Action::Abort { reason }),
            }
            push_change(change, &mut kept);
        }
        actions.append(&mut kept);

        let cause = |failed| Cause { failed: Some(failed), otherwise_ran: false };
        Ok(self.run(Op::Batch { actions }, origin.proposed, origin.writer)?.err().map(|error| match error {
            Error::Aborted { reason } if reason % 2 == 0 => {
                (Refusal::Condition, cause(Failed::Condition(reason / 2)))
            }
            Error::Aborted { reason } => (Refusal::Changed, cause(Failed::Change(reason / 2))),
            other => (refusal(&other), Cause::default()),
        }))
    }
}

/// Returns the request of a fresh write.
fn request_of(Intent { conditions, changes, .. }: Intent, form: Form) -> Op {
    let mutation = match (form, &changes[..]) {
        (Form::Single, [Action::Put { key, value, .. }]) => {
            Mutation { key: key.clone(), change: Change::Put(value.clone()) }
        }
        (Form::Single, [Action::Delete { range, .. }]) => Mutation::delete(range.start.clone()),
        _ => return Op::Batch { actions: changes },
    };
    match conditions.first() {
        Some(Condition { test: Test::State(expect), .. }) => Op::CompareAndSet { expect: *expect, mutation },
        _ => Op::Write { mutation },
    }
}

/// The reasons of the aborts in the batch of a plain write.
const CHANGED: u32 = 0;
const CONDITION: u32 = 1;

/// Returns the batch of a write without terms.
fn transaction(write: ReplayedWrite) -> Op {
    let ReplayedWrite { unchanged, unchanged_or_ended, intent: Intent { conditions, changes, .. }, .. } = write;
    let mut actions = Vec::with_capacity(changes.len() + 4);
    for (conditions, reason) in [(conditions, CONDITION), (unchanged, CHANGED)] {
        actions.extend([unless(conditions, 1), Action::Abort { reason }]);
    }
    for condition in unchanged_or_ended {
        let ended = Condition { range: condition.range.clone(), test: Test::State(Expect::Absent) };
        actions.extend([unless(vec![condition], 2), unless(vec![ended], 1), Action::Abort { reason: CHANGED }]);
    }
    changes.into_iter().for_each(|change| push_change(change, &mut actions));
    Op::Batch { actions }
}

fn unless(conditions: Vec<Condition>, otherwise: u32) -> Action {
    Action::If { conditions, at_start: false, then: 0, otherwise }
}

fn push_change(change: Action, actions: &mut Vec<Action>) {
    // A delete would also remove a typed value, which no condition sees. A put refuses such a key.
    if let Action::Delete { range, .. } = &change {
        actions.push(Action::Put { key: range.start.clone(), value: Bytes::new(), lifetime: Lifetime::Unlimited });
    }
    actions.push(change);
}

fn refusal(error: &Error) -> Refusal {
    match error {
        Error::Aborted { reason: CHANGED } => Refusal::Changed,
        Error::Aborted { .. } | Error::CompareFailed { .. } => Refusal::Condition,
        Error::WrongType { .. } => Refusal::WrongType,
        _ => Refusal::Invalid,
    }
}
