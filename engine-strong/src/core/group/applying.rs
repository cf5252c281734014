//! Applying committed entries, and telling the followers what is committed.

use std::time::Duration;

use duet_proto::{Answer, NamespaceId, NodeId, planted_bug};
use duet_store::Batch;

use super::{Fault, Group, StepContext, notify_members};
use crate::{
    core::{
        applier::{ApplyResult, Inflow},
        wire::Item,
    },
    machine::Applied,
};

/// The size of the answers to reads in one step. Their requests run before the next step, so the budget of memory can refuse them.
pub(super) const STEP_READ_BYTES: usize = 4 << 20;

impl Group {
    /// Returns whether committed entries are to be applied now. A follower without requests or watchers of its
    /// own gathers a few, and applies the rest at the next tick.
    pub(super) fn is_apply_due(&self) -> bool {
        !self.applier.is_idle()
            && (self.check_all
                || self.is_leader()
                || self.is_busy()
                || self.holds_early_append()
                || self.id.namespace == NamespaceId::SYSTEM
                || self.applier.is_due(self.raw.raft.raft_log.last_index())
                || self.feed.has_watchers())
    }

    /// Applies committed entries and answers the writes among them that arrived here.
    pub(super) fn apply(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let inflow = if self.holds_early_append() { Inflow::Held } else { Inflow::Free };
        self.applier.offload_apply(self.id, inflow, &self.feed, cx);
        if self.applier.offload().is_some() {
            return Ok(());
        }
        let ApplyResult { applied, members_changed } = self.applier.apply(self.id, inflow, &mut self.raw, cx)?;
        self.applier.publish(&self.feed);
        if members_changed {
            self.info_changed = true;
            self.update_leadership();
        }
        self.answer_writes(applied, cx);
        Ok(())
    }

    /// Takes the machine back if it is offloaded, and answers the requests that have waited for it. The next
    /// entries may take it away again.
    pub(in crate::core) fn take_back(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        let Some(applied) = self.applier.take_back(self.id, &mut self.raw, cx)? else { return Ok(()) };
        self.answer_writes(applied, cx);
        self.use_applied(cx)
    }

    /// Serves the reads that have waited for the applied entries, and cuts the log.
    pub(super) fn use_applied(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        if self.applier.machine().is_some() {
            let reads = self.reads.ready(self.applied());
            cx.store.warm(self.id.namespace, &mut reads.iter().flat_map(|read| read.op.keys()));
            let mut reads = reads.into_iter();
            while self.served_bytes < STEP_READ_BYTES
                && let Some(read) = reads.next()
            {
                self.served_bytes += self.serve(cx, read)?;
            }
            self.reads.postpone(reads);
            self.compact_log(cx);
        }
        Ok(())
    }

    fn answer_writes(&mut self, applied: Vec<Applied>, cx: &StepContext<'_>) {
        if !applied.is_empty() {
            self.active = cx.now;
        }
        let meta = self.meta();
        for applied in applied {
            let own = (applied.request.node, applied.request.boot) == (self.node, self.boot);
            if let Some(write) = own.then(|| self.writes.take(applied.request.counter)).flatten() {
                let result = write.answer(applied.result);
                let mut waits = write.waits(&self.unsynced, cx.now);
                planted_bug!(cx.config, DiskTimeForgotten, waits = write.waits(&Default::default(), cx.now));
                write.reply.send_after(waits, result.map(|outcome| Answer { outcome, meta: meta.clone() }));
            }
        }
    }

    pub(super) fn write_applied(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        self.take_back(cx)?;
        self.applier.write(self.id, Batch::new(), &mut self.raw, cx)
    }

    /// Writes the applied changes, and applies the entries that a follower has gathered in the next step.
    pub(crate) fn write_for_reader(&mut self, cx: &mut StepContext<'_>) -> Result<(), Fault> {
        self.check_all = true;
        self.write_applied(cx)
    }

    /// Cuts the part of the log that no member needs. The leader tells the members which part that
    /// is.
    fn compact_log(&mut self, cx: &mut StepContext<'_>) {
        let mut unneeded = self.unneeded_by_copies(cx);
        if let Some(leadership) = &mut self.leadership {
            let matched = self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0);
            if let Some(index) = self.raw.store().newly_replicated(matched) {
                self.raw.mut_store().set_replicated(index);
                let item = Item::Replicated { term: self.raw.raft.term, index };
                notify_members(self.id, &self.raw, &item, cx);
            }
            unneeded = unneeded.min(leadership.unneeded_until(&self.raw, cx));
        }
        let mut cut = Batch::new();
        self.raw.mut_store().compact(unneeded, &mut cut);
        cx.batch.append(cut);
    }

    /// The leader says that every member has the log up to `index`.
    pub(crate) fn replicated(&mut self, from: NodeId, term: u64, index: u64) {
        if self.raw.raft.term == term && self.leader() == Some(from) {
            self.raw.mut_store().set_replicated(index);
        }
    }

    // --- commit notices

    /// Schedules a message to followers that do not know yet what is committed, or cancels it.
    pub(super) fn schedule_notice(&mut self, cx: &mut StepContext<'_>) {
        if self.announce_until <= self.raw.raft.raft_log.committed {
            self.raw.skip_bcast_commit(true);
        }
        let delay = self.leadership.as_mut().and_then(|leadership| {
            if self.raw.raft.pending_read_count() == 0 {
                leadership.drop_held_heartbeats();
            }
            let unannounced = leadership.has_unannounced(&self.raw);
            let delay = cx.config.announce_after;
            let rare = leadership.note_commit(&self.raw, cx.now, delay);
            let delay = if rare && unannounced { Duration::ZERO } else { delay };
            (unannounced || leadership.holds_heartbeats()).then_some(delay)
        });
        match delay {
            Some(delay) => cx.notices.schedule(self.id, cx.now, delay),
            None => cx.notices.cancel(self.id),
        }
    }

    /// Sends the scheduled message.
    pub(crate) fn announce(&mut self, cx: &mut StepContext<'_>) {
        if let Some(leadership) = &mut self.leadership {
            if leadership.has_unannounced(&self.raw) {
                self.raw.raft.bcast_append();
            }
            leadership.send_held_heartbeats(self.id, &self.raw, cx);
        }
        self.check_all = true;
    }

    /// Lets the leader announce at once when entries up to `index` are committed, because another
    /// node waits for them.
    pub(in crate::core) fn announce_until(&mut self, index: u64) {
        self.announce_until = self.announce_until.max(index);
        self.raw.skip_bcast_commit(false);
    }
}
