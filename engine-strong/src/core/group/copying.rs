//! The leader's care for followers that receive a copy: the log that it keeps, and the limit for writers.

use std::collections::BTreeMap;

use duet_proto::{Level, NamespaceId, NodeId, planted_bug};
use duet_store::Remaining;
use raft::ProgressState;

use super::{Group, StepContext, notify_members};
use crate::{
    core::{
        copy_pace::{CopyPace, Follower, LogSize, log_limit},
        members::has_caught_up,
        wire::Item,
    },
    snapshot::{Sent, SnapshotId},
};

impl Group {
    /// Returns whether a follower could still use a snapshot that it has begun to receive.
    pub(crate) fn awaits_snapshot(&self, to: NodeId, id: SnapshotId) -> bool {
        let progress = self.raw.raft.prs().get(to.0.into());
        self.is_leader()
            && progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
            && self.raw.store().first() <= id.index + 1
    }

    /// Sets the limits for the log and for the writers, and reports the progress. `sent` has the snapshots under way.
    pub(crate) fn pace_copies(&mut self, sent: &BTreeMap<NodeId, Sent>, spare: u64, cx: &mut StepContext<'_>) {
        let data_bytes = self.feed.amount().bytes.unwrap_or(0);
        let log = self.raw.mut_store();
        let limit = log_limit(log.bytes(), spare, data_bytes).max(cx.config.keep_bytes);
        log.keep_for_pursuit(limit);
        let log = LogSize { appended: log.appended_bytes(), kept: log.bytes(), limit };

        let pace = self.leadership.as_ref().and_then(|leadership| leadership.copy_pace.as_ref());
        if self.id.namespace == NamespaceId::SYSTEM || pace.map_or(sent.is_empty(), |pace| !pace.is_due(cx.now)) {
            return;
        }
        let followers = self.followers_of_copies(sent, pace, cx);
        for (node, follower) in followers.iter().filter(|(_, follower)| follower.is_heard) {
            let total = if follower.has_snapshot { 0 } else { follower.received + follower.left };
            let remaining = Remaining { is_catching_up: follower.has_snapshot, left: follower.left, total };
            cx.config.copies.note(self.id.namespace, *node, remaining, cx.now);
        }

        let Some(leadership) = &mut self.leadership else { return };
        if followers.is_empty() {
            leadership.copy_pace = None;
            return;
        }
        let pace = leadership.copy_pace.get_or_insert_with(|| CopyPace::new(log, cx.now));
        let Some(rate) = pace.correct(log, followers, cx.now) else { return };
        planted_bug!(cx.config, WritersOutrunCopies, return);
        cx.config.throttle.limit(self.id.namespace, rate, cx.now);
        if cx.config.level() >= Level::TAGGED {
            notify_members(self.id, &self.raw, &Item::Throttle { term: self.raw.raft.term, rate }, cx);
        }
    }

    /// The leader limits the writes of each member.
    pub(crate) fn throttled(&self, from: NodeId, term: u64, rate: u64, cx: &StepContext<'_>) {
        if self.raw.raft.term == term && self.leader() == Some(from) {
            cx.config.throttle.limit(self.id.namespace, rate, cx.now);
        }
    }

    fn followers_of_copies(
        &self,
        sent: &BTreeMap<NodeId, Sent>,
        pace: Option<&CopyPace>,
        cx: &StepContext<'_>,
    ) -> BTreeMap<NodeId, Follower> {
        let log = self.raw.store();
        let mut followers = BTreeMap::new();
        for (id, progress) in self.raw.raft.prs().iter() {
            let node = NodeId(*id as u32);
            let is_catching_up = pace.is_some_and(|pace| pace.follows(node))
                && progress.next_idx >= log.first()
                && !has_caught_up(&self.raw, node);
            let (received, left) = match sent.get(&node) {
                Some(sent) => (sent.bytes, sent.left),
                None if is_catching_up => {
                    let left = log.bytes_after(progress.matched);
                    (log.appended_bytes().saturating_sub(left), left)
                }
                None => continue,
            };
            let has_snapshot = !sent.contains_key(&node);
            let is_learner = self.conf().learners.contains(id);
            let is_heard = !cx.peers.is_silent(node);
            followers.insert(node, Follower { has_snapshot, received, left, is_learner, is_heard });
        }
        followers
    }
}
