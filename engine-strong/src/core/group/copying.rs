//! The care for followers that receive a copy: the log that the members keep, and the rate of writes that they allow.

use std::collections::BTreeMap;

use duet_proto::{NodeId, planted_bug};
use duet_store::Remaining;
use raft::{ProgressState, SnapshotStatus};

use super::{Group, StepContext, notify_members};
use crate::{
    core::{
        copies::CopyNotice,
        copy_pace::{CopyPace, Follower, LogSize, absence_limit, log_limit},
        members::has_caught_up,
        snapshot_send::SendState,
        wire::Item,
    },
    snapshot::SnapshotId,
};

impl Group {
    /// Returns whether a follower could still use a snapshot that it has begun to receive.
    pub(crate) fn awaits_snapshot(&self, to: NodeId, id: SnapshotId) -> bool {
        let progress = self.raw.raft.prs().get(to.0.into());
        self.is_leader()
            && progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
            && self.raw.store().first() <= id.index + 1
    }

    /// Begins a snapshot for a follower, unless it still receives one from an earlier leadership.
    pub(super) fn provide_snapshot(&mut self, to: NodeId, cx: &mut StepContext<'_>) {
        let id = u64::from(to.0);
        let log = self.raw.store();
        let usable = self.copies.transfer(to, cx.now).filter(|transfer| {
            // Without the sender, the quorum may need a voter at once.
            let can_wait = log.conf.learners.contains(&id) || !cx.peers.is_silent(transfer.sender);
            can_wait && log.continues(transfer.index) && transfer.index <= log.last()
        });
        let Some(transfer) = usable else { return cx.need_snapshot.push((self.id, to)) };

        // Raft now probes for the end of that snapshot. Until the follower has it, each probe fails and leads here again.
        let progress = self.raw.raft.mut_prs().get_mut(id);
        if let Some(progress) = progress.filter(|progress| progress.state == ProgressState::Snapshot) {
            progress.pending_snapshot = transfer.index;
            self.raw.report_snapshot(id, SnapshotStatus::Finish);
        }
    }

    /// Returns the index up to which no copy needs the log.
    pub(super) fn unneeded_by_copies(&self, cx: &StepContext<'_>) -> u64 {
        let positions = self.copies.positions().map(|(_, index)| index);
        let oldest = positions.filter(|index| self.raw.store().continues(*index)).min();
        oldest.filter(|_| !cx.peers.is_full(self.node)).unwrap_or(u64::MAX)
    }

    /// Another member tells the state of a copy.
    pub(crate) fn copy_noticed(&mut self, from: NodeId, to: NodeId, notice: CopyNotice, cx: &StepContext<'_>) {
        planted_bug!(cx.config, ElectionsEndCopies, return);
        let is_informed = matches!(notice, CopyNotice::Snapshot { .. }) || self.leader() == Some(from);
        if is_informed && to != self.node && self.raw.raft.prs().get(to.0.into()).is_some() {
            self.copies.note(from, to, notice, cx.now);
        }
    }

    /// Sets the size of the log that stays for copies and for absent members.
    pub(super) fn limit_log(&mut self, spare: u64, cx: &StepContext<'_>) -> LogSize {
        let data_bytes = self.feed.amount().bytes.unwrap_or(0);
        let log = self.raw.mut_store();
        let limit = log_limit(log.bytes(), spare, data_bytes).max(cx.config.keep_bytes);
        let for_absence = if cx.peers.is_full(self.node) { 0 } else { absence_limit(limit, data_bytes) };
        log.keep_bytes(for_absence, limit);
        LogSize { appended: log.appended_bytes(), kept: log.bytes(), limit }
    }

    /// Reports the progress of the copies. On a leader, returns the rate of writes that they allow.
    pub(super) fn update_copies(
        &mut self,
        sends: &BTreeMap<NodeId, SendState>,
        log: LogSize,
        cx: &mut StepContext<'_>,
    ) -> Option<u64> {
        let notified = self.copies.notified.replace(cx.now);
        for (to, send) in sends.iter().filter(|(_, send)| Some(send.heard) >= notified) {
            self.announce_copy(*to, CopyNotice::Snapshot { index: send.index, sent: send.sent }, cx);
        }
        self.copies.forget_abandoned(cx.now, |node| self.raw.raft.prs().get(node.0.into()).is_some());
        if !self.is_leader() {
            return None;
        }
        let followers = self.follow_copies(sends, cx);
        self.report_copies(&followers, cx);
        self.rate_for_copies(log, followers, cx)
    }

    fn announce_copy(&mut self, to: NodeId, notice: CopyNotice, cx: &mut StepContext<'_>) {
        self.copies.note(self.node, to, notice, cx.now);
        notify_members(self.id, &self.raw, &Item::Copy { to, notice }, cx);
    }

    /// Announces the copies that are past their snapshot. Returns the followers whose copies continue.
    fn follow_copies(
        &mut self,
        sends: &BTreeMap<NodeId, SendState>,
        cx: &mut StepContext<'_>,
    ) -> BTreeMap<NodeId, Follower> {
        let mut followers = BTreeMap::new();
        for (node, index) in Vec::from_iter(self.copies.positions()) {
            let Some(progress) = self.raw.raft.prs().get(node.0.into()) else { continue };
            let log = self.raw.store();
            let inherited = self.copies.transfer(node, cx.now).filter(|_| progress.matched < index);
            let sent = sends.get(&node).map(|send| send.sent).or(inherited.map(|transfer| transfer.sent));
            // Even a few large entries can exceed the log that stays after the copy.
            let is_current =
                has_caught_up(&self.raw, node) && log.bytes_after(progress.matched) <= cx.config.keep_bytes / 2;
            let (received, left) = match sent {
                Some(sent) => (sent.bytes, sent.left),
                None if progress.next_idx >= log.first() && !is_current => {
                    let index = index.max(progress.matched);
                    let left = log.bytes_after(index);
                    let received = log.appended_bytes().saturating_sub(left);
                    self.announce_copy(node, CopyNotice::Log { index }, cx);
                    (received, left)
                }
                None => {
                    self.announce_copy(node, CopyNotice::Ended, cx);
                    continue;
                }
            };
            let is_learner = self.conf().learners.contains(&node.0.into());
            let is_heard = !cx.peers.is_silent(node);
            followers.insert(node, Follower { has_snapshot: sent.is_none(), received, left, is_learner, is_heard });
        }
        followers
    }

    fn report_copies(&self, followers: &BTreeMap<NodeId, Follower>, cx: &StepContext<'_>) {
        for (node, follower) in followers.iter().filter(|(_, follower)| follower.is_heard) {
            let total = if follower.has_snapshot { 0 } else { follower.received.saturating_add(follower.left) };
            let remaining = Remaining { is_catching_up: follower.has_snapshot, left: follower.left, total };
            cx.config.copies.note(self.id.namespace, *node, remaining, cx.now);
        }
    }

    fn rate_for_copies(
        &mut self,
        log: LogSize,
        followers: BTreeMap<NodeId, Follower>,
        cx: &StepContext<'_>,
    ) -> Option<u64> {
        planted_bug!(cx.config, WritersOutrunCopies, return None);
        let leadership = self.leadership.as_mut()?;
        if followers.is_empty() {
            leadership.copy_pace = None;
            return None;
        }
        leadership.copy_pace.get_or_insert_with(|| CopyPace::new(log, cx.now)).correct(log, followers, cx.now)
    }
}
