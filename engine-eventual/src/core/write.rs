//! Own writes: they are stamped, merged and pushed, and acknowledged once enough members have
//! synced them.

use bytes::Bytes;
use duet_proto::{
    ActionResult, Answer, Attributes, BatchResult, Body, Change, Error, Expiry, Hlc, HlcState, KeyRange, LeaseChange,
    Lifetime, Meta as AnswerMeta, Mode, Mutation, Op, Outcome, RequestOptions, Stamp, StampWindow, Token, origin,
    planted_bug, row,
};
use duet_store::{ReadError, Standing, StoreError};

use super::{
    Step, Ticket,
    batch::{self, unsupported},
    copies::{Copies, Waiting, WaitingWrites},
    heal::{Heal, lost},
    late::{self, LateWrites},
    leases::{self, Leased},
    peers::Peer,
    slowdown::Slowdown,
    typed::Clearing,
    unconfirmed,
};
use crate::{
    core::registers::Merge,
    marker,
    message::{Message, Push, Written},
    rows::CopyState,
};

/// The version of a write and its result. An error means that nothing was done, unless it is `OutcomeUnknown`.
pub(super) type Ran = Result<(Stamp, Outcome), Error>;

/// A value to write.
pub(super) struct Value {
    pub(super) value: Bytes,
    pub(super) lifetime: Lifetime,
}

impl Value {
    pub(super) fn new(value: Bytes, lifetime: Lifetime) -> Value {
        Value { value, lifetime }
    }
}

/// The writes of this replica's clients, from their stamp to their answer.
#[derive(Debug, Default)]
pub(super) struct OwnWrites {
    /// The writes of the current step.
    unpushed: Vec<Written>,
    /// The time of the last write before them. The frontier may have passed it without a write.
    pushed: Hlc,
    pub(super) waiting: WaitingWrites,
    pub(super) slowdown: Slowdown,
    /// The receipts of this epoch whose additions the current request has repeated.
    pub(super) repeated: Vec<Stamp>,
    pub(super) leased: Leased,
    /// The large deletes under way: of typed rows, and of plain values.
    pub(super) clearing: Option<Clearing>,
    pub(super) deleting: Option<Clearing>,
}

impl OwnWrites {
    /// Continues after the time of the last write.
    pub(super) fn after(pushed: Hlc) -> OwnWrites {
        OwnWrites { pushed, ..OwnWrites::default() }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Answers the writes that have their copies.
    pub(super) fn answer(&mut self, step: &mut Step<'_>) {
        self.waiting.answer(step, self.pushed);
    }

    /// Pushes the writes of this step, in messages of limited size. Each message has the time of
    /// the write before it.
    ///
    /// The messages carry the frontier from before the step. The frontier after the step could
    /// cover a tombstone that was merged after one of these writes and supersedes it. A receiver
    /// that has already forgotten that tombstone would then accept the write.
    pub(super) fn push(&mut self, step: &mut Step<'_>) {
        let Some(latest) = self.unpushed.last() else { return };
        let bytes = self.unpushed.iter().map(|write| write.key.len() + write.body.size()).sum();
        let mut is_moving = !step.state.meta.members.leaving.is_empty();
        planted_bug!(step.state.config, HalvesLoweredRate, is_moving = false);
        self.slowdown.count(step.cx.now_ms, bytes, is_moving);

        let mut to = step.others();
        if self.pushed > Hlc::ZERO {
            // Such a peer lacks the earlier pushes, so it would drop this one.
            let is_copying = |peer: &Peer| peer.is_copying(&step.state.config, step.cx.now_ms);
            to.retain(|node| !step.state.peers.get(node).is_some_and(is_copying));
        }
        let ack = step.state.meta.members.copies > 1 || self.waiting.asks_for_copies();
        let mut previous = std::mem::replace(&mut self.pushed, latest.hlc);
        let mut writes = std::mem::take(&mut self.unpushed).into_iter().peekable();
        while writes.peek().is_some() && !to.is_empty() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < step.state.config.chunk_bytes
                && let Some(write) = writes.next()
            {
                bytes += write.key.len() + write.body.size();
                batch.push(write);
            }
            let last = batch.last().map_or(previous, |write| write.hlc);
            let push = Push { previous, frontier: step.state.synced.frontier.clone(), ack, writes: batch };
            previous = last;
            step.send(to.clone(), Message::Push(push));
        }
    }
}

/// The execution of one request of a client.
pub(super) struct Writer<'w, 's> {
    pub(super) step: &'w mut Step<'s>,
    pub(super) own: &'w mut OwnWrites,
    pub(super) heal: &'w mut Heal,
    /// The time of all changes of the request. Otherwise its stamp window, or a TTL, could end between two of them.
    pub(super) now_ms: u64,
}

impl<'w, 's> Writer<'w, 's> {
    pub(super) fn new(step: &'w mut Step<'s>, own: &'w mut OwnWrites, heal: &'w mut Heal) -> Self {
        Writer { now_ms: step.cx.clock.now_ms(), step, own, heal }
    }

    pub(super) fn write(
        &mut self,
        ticket: Ticket,
        op: Op,
        token: Option<Token>,
        options: &RequestOptions,
        deadline_ms: u64,
    ) -> Result<(), StoreError> {
        // The fence is checked in the same step that stamps writes, so that no write can get
        // between the sealed frontier and the fence.
        if self.step.state.meta.fence.is_some() {
            self.step.effects.fenced.push(ticket);
            return Ok(());
        }
        let seen = token.iter().flat_map(|t| t.seen.iter()).map(|(_, hlc)| *hlc).max().unwrap_or(Hlc::ZERO);
        let mut copies = match options.copies.max(self.copies_for(&op)?) {
            asked if asked > self.step.state.meta.members.copies.max(1) => Copies::Asked(asked),
            _ if options.awaits_second_copy => Copies::Auto,
            _ => Copies::OfNamespace,
        };
        planted_bug!(self.step.state.config, AskedCopiesIgnored, copies = copies.min(Copies::Auto));
        let window = options.stamp_window;
        let since = window.since.filter(|_| copies <= Copies::Auto);
        let window = StampWindow { after: window.after.max(seen), since, ..window };
        let earlier = self.own.unpushed.len();
        let outcome = match admit(self.step) {
            Ok(()) if options.compares_locally => self.run_if(op, window)?,
            Ok(()) => self.run(op, window)?,
            Err(error) => Err(error),
        };
        let repeated = std::mem::take(&mut self.own.repeated);
        match outcome {
            Ok((stamp, outcome)) => {
                let mut token = token.filter(|t| t.epoch == self.step.state.epoch).unwrap_or_default();
                token.epoch = self.step.state.epoch;
                let mut names_write = true;
                planted_bug!(self.step.state.config, TokenWithoutStamps, names_write = false);
                if names_write {
                    repeated.iter().chain([&stamp]).for_each(|stamp| token.raise(stamp.node, stamp.hlc));
                }
                let answer = Answer {
                    outcome,
                    meta: AnswerMeta {
                        epoch: stamp.epoch,
                        mode: Mode::Eventual,
                        token: Some(token),
                        ..AnswerMeta::default()
                    },
                };
                // The first copy of a repeated write may still be on this disk only.
                let repeats_own =
                    since.is_some() && copies == Copies::Auto && stamp.node == self.step.state.config.node;
                if self.own.unpushed.len() == earlier && repeated.is_empty() && !repeats_own {
                    // Nothing was written, so there is nothing to wait for.
                    self.step.effects.answers.push((ticket, Ok(answer)));
                } else {
                    self.own.waiting.add(ticket, Waiting { answer, own: stamp.hlc, repeated, copies, deadline_ms });
                }
            }
            Err(error) => self.step.effects.answers.push((ticket, Err(error))),
        }
        Ok(())
    }

    /// Returns the copies that a write needs, whatever the namespace and the client ask for.
    fn copies_for(&mut self, op: &Op) -> Result<u32, StoreError> {
        let Op::Lease { id, change: LeaseChange::Renew } = op else { return Ok(0) };
        planted_bug!(self.step.state.config, LocksRenewedAlone, return Ok(0));
        let majority = self.step.state.meta.members.nodes.len() as u32 / 2 + 1;
        Ok(if leases::holds_lock(self, *id)? { majority } else { 0 })
    }

    /// Merges late writes. They get an answer like the write of a client.
    pub(super) fn write_late(
        &mut self,
        ticket: Ticket,
        late: LateWrites,
        deadline_ms: u64,
    ) -> Result<(), StoreError> {
        if self.step.is_fenced() {
            self.step.effects.fenced.push(ticket);
            return Ok(());
        }
        let copies = if late.copies > 1 { Copies::Asked(late.copies) } else { Copies::OfNamespace };
        let merged = match admit(self.step) {
            Ok(()) => late::merge(self, late)?,
            refused => refused,
        };
        self.write_reversals()?;
        let own = self.step.state.meta.frontier.get(self.step.state.config.node);
        let answer = Answer { outcome: Outcome::Written(Stamp::default()), meta: AnswerMeta::default() };
        match merged {
            Ok(()) => {
                self.own.waiting.add(ticket, Waiting { answer, own, repeated: Vec::new(), copies, deadline_ms })
            }
            Err(error) => self.step.effects.answers.push((ticket, Err(error))),
        }
        Ok(())
    }

    /// Writes the reversals, ends and settlements that merged records call for, in the same step.
    pub(super) fn write_reversals(&mut self) -> Result<(), StoreError> {
        while let Some((key, body)) = self.step.reversals.pop() {
            if let Err(error) = self.write_record(key, StampWindow::ANY, |_| body)? {
                tracing::warn!(%error, "cannot write a row that a merge calls for, which is left to the other members");
            }
        }
        Ok(())
    }

    /// Runs a write.
    pub(super) fn run(&mut self, op: Op, window: StampWindow) -> Result<Ran, StoreError> {
        if let Some(since) = window.since
            && let Some(answer) = overwritten(self.step, &op, since)?
        {
            return Ok(Ok(answer));
        }
        match op {
            Op::Write { mutation: Mutation { key, change } } => {
                let value =
                    if let Change::Put(value) = change { Some(Value::new(value, Lifetime::Unlimited)) } else { None };
                let mut window = window;
                if value.is_none() {
                    match self.delete_typed(&KeyRange::key(key.clone()), None, window)? {
                        // The write has begun, so it must be completed.
                        Ok((Some(_), _)) => window.before = Hlc::MAX,
                        Ok((None, _)) => {}
                        Err(error) => return Ok(Err(error)),
                    }
                }
                let written = self.stamp_and_merge(key, value, window)?;
                Ok(written.map(|stamp| (stamp, Outcome::Written(stamp))))
            }
            Op::Batch { actions } => batch::run(self, actions, window),
            Op::Lease { id, change } => leases::change(self, id, change, window),
            Op::Replay(replay) if replay.copies_refusals() => {
                let mut last = Stamp::default();
                for (key, value) in replay.into_copies() {
                    match self.write_record(key, window, |_| value.map_or(Body::Tombstone, Body::Value))? {
                        Ok(stamp) => last = stamp,
                        Err(error) => return Ok(Err(error)),
                    }
                }
                Ok(Ok((last, Outcome::Written(last))))
            }
            Op::CompareAndSet { .. } | Op::Transaction { .. } | Op::Compact { .. } => Ok(Err(unsupported())),
            Op::Get { .. }
            | Op::Scan { .. }
            | Op::Past { .. }
            | Op::RevisionAt { .. }
            | Op::Leases { .. }
            | Op::Items(_)
            | Op::List(_)
            | Op::Watch(_)
            | Op::WatchAll(_)
            | Op::Conflicts(_)
            | Op::Replay(_)
            | Op::Dismiss { .. } => Ok(Err(Error::InvalidRequest { why: "a read was sent as a write".into() })),
        }
    }

    /// Writes a plain value, which may have a lifetime. Without a value, the key is deleted. An inner error means that
    /// nothing was done.
    pub(super) fn stamp_and_merge(
        &mut self,
        key: Bytes,
        value: Option<Value>,
        window: StampWindow,
    ) -> Result<Result<Stamp, Error>, StoreError> {
        if value.is_some()
            && let Err(error) = self.check_plain(&key)?
        {
            return Ok(Err(error));
        }
        self.write_record(key, window, |hlc| {
            let Some(Value { value, lifetime }) = value else { return Body::Tombstone };
            Body::new(value, Attributes { expiry: expiry_at(lifetime, hlc), revisions: None })
        })
    }

    /// Stamps a record within its window and above the record that it replaces. An inner error means that
    /// nothing was done.
    pub(super) fn write_record(
        &mut self,
        key: Bytes,
        window: StampWindow,
        body: impl FnOnce(Hlc) -> Body,
    ) -> Result<Result<Stamp, Error>, StoreError> {
        let node = self.step.state.config.node;
        let held = self.step.state.meta.frontier.get(node);
        // Of an unreadable record, only its stamps in the index are known.
        let (old, lost) = match self.step.registers.get(&key) {
            Ok(old) => (old, None),
            Err(ReadError::Record(_)) => (None, Some(lost(self.step, &key)?)),
            Err(ReadError::Store(error)) => return Err(error),
        };
        // Records of peers beyond the frontier may have stamps that are higher than all stamps
        // given here. Records of earlier epochs are below every stamp of this one.
        let stamps = old.iter().map(|old| old.stamp).chain(lost.iter().flatten().copied());
        let known = stamps
            .filter(|stamp| stamp.epoch == self.step.state.epoch)
            .map(|stamp| stamp.hlc)
            .max()
            .unwrap_or_default();
        let mut stamps = HlcState::above(self.step.state.stamps.last().max(known).max(window.after));
        let mut used = None;
        planted_bug!(
            self.step.state.config,
            MarkerTwice,
            used = Some(held).filter(|held| held.0 > 0 && held.0.is_multiple_of(3))
        );
        let hlc = used.unwrap_or_else(|| stamps.tick(self.now_ms));
        let mut late = hlc >= window.before;
        planted_bug!(self.step.state.config, StampTooLate, late = false);
        if late {
            return Ok(Err(Error::Late { now_ms: hlc.millis() }));
        }
        if let Err(fault) = self.step.state.reaches(hlc, self.step.cx.clock) {
            return Ok(Err(Error::ClockSkew(fault)));
        }
        self.step.state.stamps = stamps;
        let stamp = Stamp { epoch: self.step.state.epoch, hlc, node };
        let body = unconfirmed::mark(self.step, &key, body(hlc));
        // Only the push of a marker contains its subject.
        let stored = if marker::version(&key).is_some() { Body::Tombstone } else { body.clone() };
        let record = duet_proto::Record { stamp, body: stored };
        let merge = match lost {
            None => self.step.registers.merge_with(&mut self.step.state.meta, &key, old, record),
            Some(lost) => self.heal.overwrite_damaged(self.step, &key, record, lost)?,
        };
        match merge {
            Merge::Won | Merge::Same => {}
            Merge::Conflict => self.step.state.counters.conflicting_markers += 1,
            // The row has a removal of a later version already.
            Merge::Lost if row::is_reserved(&key) => return Ok(Ok(Stamp { hlc: held, ..stamp })),
            // The new stamp is higher than that of the record, so this cannot happen.
            Merge::Lost | Merge::Damaged => {
                return Ok(Err(Error::Internal { node, why: "the clock went backwards".into() }));
            }
        }
        self.step.state.meta.frontier.raise(node, hlc);
        self.own.unpushed.push(Written { hlc, key, body });
        Ok(Ok(stamp))
    }
}

/// Returns the end of a lifetime that begins with a write at this time.
pub(super) fn expiry_at(lifetime: Lifetime, hlc: Hlc) -> Option<Expiry> {
    let after = |ms| hlc.millis().saturating_add(ms);
    match lifetime {
        Lifetime::Millis(ms) => Some(Expiry::At(after(ms))),
        Lifetime::Renewable { lease, ttl_ms } => Some(Expiry::Renewable { at_ms: after(ttl_ms), lease, ttl_ms }),
        Lifetime::Unlimited | Lifetime::Lease(_) => None,
    }
}

/// Returns the answer to a later copy of a write, if the key has a newer record than the first copy found:
/// the first copy itself, or a write that has overwritten it.
fn overwritten(step: &Step<'_>, op: &Op, since: Hlc) -> Result<Option<(Stamp, Outcome)>, StoreError> {
    planted_bug!(step.state.config, RepeatUndoes, return Ok(None));
    // This node counts the copies of its own writes only.
    if step.state.meta.members.copies > 1 {
        return Ok(None);
    }
    let Some(key) = op.keys().next() else { return Ok(None) };
    let stamp = match step.registers.get(key) {
        // A change of the TTL overwrites nothing.
        Ok(Some(record)) if record.version().epoch == step.state.epoch && record.version().hlc > since => {
            record.stamp
        }
        Ok(_) | Err(ReadError::Record(_)) => return Ok(None),
        Err(ReadError::Store(error)) => return Err(error),
    };
    let outcome = match op {
        Op::Batch { .. } => {
            Outcome::Batch(BatchResult { stamp, revision: 0, compacted: 0, results: vec![ActionResult::Put] })
        }
        _ => Outcome::Written(stamp),
    };
    Ok(Some((stamp, outcome)))
}

/// Checks that the replica may accept writes now.
pub(super) fn admit(step: &Step<'_>) -> Result<(), Error> {
    let node = step.state.config.node;
    let unavailable = |why: &str| Err(Error::Unavailable { node: origin::node(node), why: why.into() });
    if !step.state.meta.members.nodes.contains(&node) {
        return unavailable("it is not a member of this namespace");
    }
    if step.state.meta.copy_state != CopyState::Whole {
        return unavailable("it is still receiving its first copy of the data");
    }
    match step.cx.clock.standing() {
        _ if step.others().is_empty() => Ok(()),
        Standing::Confirmed | Standing::Silent => Ok(()),
        Standing::Comparing => {
            unavailable("it has just started, and compares its clock with those of the other nodes")
        }
        Standing::Disputed(fault) => Err(Error::ClockSkew(fault)),
    }
}
