//! The way of a peer's message to Raft. Appends wait in the [intake](duet_store::intake) while the store is behind, or the
//! [applier](catch_up).

use duet_proto::{NodeId, planted_bug};
use duet_store::{prefetch_later, prefetch_soon};
use raft::eraftpb::{Entry, Message, MessageType};
use tokio::sync::OwnedSemaphorePermit;

use super::{Fault, Group, StepContext};
use crate::{
    core::{catch_up, message_check::check, probes, wire::Item},
    machine::Command,
};

pub(super) struct WaitingAppend {
    from: NodeId,
    message: Message,
    /// Its part of [`StepContext::intake_room`]. An append that is due at once needs none.
    _room: Option<OwnedSemaphorePermit>,
}

impl Group {
    /// Takes an item of a peer's frame.
    pub(crate) fn receive(&mut self, from: NodeId, item: Item, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        match item {
            Item::Raft(message) => {
                let mut rest = Some(*message);
                while let Some(mut part) = rest {
                    rest = catch_up::split(&mut part);
                    self.hold_or_deliver(from, part, cx)?;
                }
            }
            Item::Sleep { term, last } => self.told_to_sleep(from, term, last),
            Item::Wake => self.wake(cx, false),
            Item::Replicated { term, index } => self.replicated(from, term, index),
            Item::Throttle { term, rate } => self.throttled(from, term, rate, cx),
            Item::Copy { to, notice } => self.copy_noticed(from, to, notice, cx),
            Item::Backlog(backlog) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.backlogs.note(from, backlog, cx.now);
                }
            }
        }
        Ok(())
    }

    fn hold_or_deliver(&mut self, from: NodeId, message: Message, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        planted_bug!(cx.config, AppendsOutrunTheStore, return self.deliver(from, message, cx));
        if message.msg_type() != MessageType::MsgAppend {
            return self.deliver(from, message, cx);
        }
        self.leader_commit = message.commit;
        let rate = self.intake_rate(cx);
        if self.intake.is_clear(rate) && !self.is_early(&message) {
            return self.deliver(from, message, cx);
        }

        let bytes = prost::Message::encoded_len(&message);
        let room = cx.intake_room.clone().try_acquire_many_owned(bytes as u32).ok();
        if room.is_none() && rate.is_none() {
            // Long steps are better than appends that must be sent again.
            while self.deliver_oldest(rate, cx)? {}
            return self.deliver(from, message, cx);
        }
        if room.is_some() || self.intake.would_pass(cx.now) {
            self.intake.hold(WaitingAppend { from, message, _room: room }, bytes);
        } else {
            self.last_dropped_append = Some(cx.now);
        }
        self.deliver_due(cx)
    }

    /// Gives Raft the waiting appends that the store and the applier can take now.
    pub(super) fn deliver_due(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        while !self.intake.is_empty() && !self.holds_early_append() {
            if !self.deliver_oldest(self.intake_rate(cx), cx)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether an append was due at this rate.
    fn deliver_oldest(&mut self, rate: Option<u64>, cx: &mut StepContext<'_>) -> Result<bool, Fault> {
        let Some((append, _)) = self.intake.release(rate, cx.now) else { return Ok(false) };
        self.deliver(append.from, append.message, cx)?;
        self.update_leadership();
        Ok(true)
    }

    /// Returns whether the intake waits for the applier.
    pub(super) fn holds_early_append(&self) -> bool {
        self.intake.front().is_some_and(|append| self.is_early(&append.message))
    }

    fn is_early(&self, append: &Message) -> bool {
        catch_up::is_early(append, self.unapplied()) && self.applier.has_data()
    }

    fn unapplied(&self) -> u64 {
        self.raw.raft.raft_log.committed.saturating_sub(self.applied())
    }

    /// Returns the bytes per second of appends. Once the writers have about the limit of its store, a voter keeps up with them.
    fn intake_rate(&self, cx: &StepContext<'_>) -> Option<u64> {
        let rate = cx.store.write_rate()?;
        let is_learner = self.conf().learners.contains(&self.node.0.into());
        let limit = cx.config.throttle.limit_of(self.id.namespace, cx.now);
        let limit = limit.filter(|limit| limit / 2 <= rate && !is_learner).unwrap_or(0);
        // Each member has that limit for its own clients. One more share is for catching up.
        Some(rate.max(limit.saturating_mul(self.conf().voters.len() as u64 + 1)))
    }

    /// Gives a peer's message to Raft.
    fn deliver(&mut self, from: NodeId, mut message: Message, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        if self.applier.is_moving_rows() {
            return Ok(());
        }
        if let Err(refusal) = check(&self.raw, from, &message, cx.config.newest)? {
            tracing::debug!(%from, group = %self.id, ?refusal, "refused a message");
            cx.metrics.refused += 1;
            return Ok(());
        }
        let kind = message.msg_type();
        if kind == MessageType::MsgAppend {
            catch_up::skip_committed(&mut message, self.raw.raft.raft_log.committed);
        }
        self.prefetch(&message, cx);
        match kind {
            // These are the last answers to a leader that has just fallen asleep.
            MessageType::MsgHeartbeatResponse => {}
            MessageType::MsgHeartbeat if !self.asleep => {}
            _ => self.wake(cx, false),
        }
        // An error means that the sender was just removed, or that Raft cannot take a proposal now.
        // Both are like a lost message.
        let taken = probes::step(&mut self.raw, message).is_ok();
        if taken && kind == MessageType::MsgPropose && self.is_leader() {
            // A client of the sender waits until the entry is applied there.
            self.announce_until(self.raw.raft.raft_log.last_index());
        }
        Ok(())
    }

    /// Loads the rows that the entries will change, so that they are in memory when the entries are
    /// applied.
    fn prefetch(&self, message: &Message, cx: &StepContext<'_>) {
        let newest = cx.config.newest;
        let read = |entry: &Entry| Command::decode(&entry.data, newest).unwrap_or_default();
        let commands = message.entries.iter().flat_map(read);
        let keys = commands.flat_map(|command| match command.write() {
            Some(write) => write.op.keys().cloned().collect(),
            None => Vec::new(),
        });
        if catch_up::is_part(message) && self.unapplied() > 0 {
            prefetch_later(cx.store, self.id.namespace, keys);
        } else {
            prefetch_soon(cx.store, self.id.namespace, keys);
        }
    }

    /// The connection to a node has failed, so messages to it may be lost.
    pub(crate) fn unreachable(&mut self, node: NodeId) {
        if self.is_leader() {
            self.raw.report_unreachable(u64::from(node.0));
        }
    }
}
