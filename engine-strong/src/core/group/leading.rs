//! Leadership, members, the quorum, and the sleep of idle groups.

use std::time::Duration;

use duet_proto::{NodeId, QuorumView};
use tokio::time::Instant;

use super::{Group, StepContext, notify_members};
use crate::{
    Config, GroupError, MembersChange, Membership,
    core::{members, peers::Peers, wire::Item},
    log::FOUNDED,
};

impl Group {
    pub(super) fn must_lead(&self) -> Result<(), GroupError> {
        if self.is_leader() { Ok(()) } else { Err(GroupError::NotLeader { leader: self.leader() }) }
    }

    /// Takes the next step towards these members.
    pub(crate) fn set_members(
        &mut self,
        target: &Membership,
        cx: &mut StepContext<'_>,
    ) -> Result<MembersChange, GroupError> {
        if target.voters.is_empty() {
            return Err(GroupError::Invalid { why: "a group needs at least 1 voter".into() });
        }
        self.must_lead()?;
        if target.term.is_some_and(|term| term != self.raw.raft.term) {
            return Err(GroupError::Busy { why: "there was an election".into() });
        }
        self.wake(cx, false);
        members::change_towards(&mut self.raw, target, |node| cx.peers.was_heard(node, cx.now, cx.config.doubt_after))
    }

    pub(crate) fn campaign(&mut self, cx: &mut StepContext<'_>) -> Result<(), GroupError> {
        self.wake(cx, false);
        if self.applier.is_installing() {
            return Ok(());
        }
        let is_distant = !cx.peers.group_margin(self.conf()).is_zero();
        crate::core::election::campaign(&mut self.raw, is_distant)
            .map_err(|error| GroupError::Busy { why: error.to_string() })
    }

    pub(crate) fn transfer(&mut self, to: NodeId, cx: &mut StepContext<'_>) -> Result<(), GroupError> {
        self.must_lead()?;
        if !self.conf().voters.contains(&u64::from(to.0)) {
            return Err(GroupError::Invalid { why: format!("node {to} is not a voter of the group") });
        }
        self.wake(cx, false);
        self.raw.transfer_leader(u64::from(to.0));
        Ok(())
    }

    /// Logs a change of the leader. The first election of a group is no news.
    pub(super) fn log_election(&self, cx: &StepContext<'_>) {
        let namespace = &self.name;
        let term = self.raw.raft.term;
        let (_, previous) = self.led_by;
        match self.leader() {
            Some(leader) if term > FOUNDED.term + 1 => {
                let without_leader_ms = if previous == 0 { (cx.now - self.led_since).as_millis() as u64 } else { 0 };
                tracing::info!(%namespace, %leader, term, without_leader_ms, "a namespace has a new leader");
            }
            None if previous != 0 => tracing::info!(%namespace, previous, term, "a namespace has lost its leader"),
            _ => {}
        }
    }

    /// Returns whether this replica leads and is not handing over.
    pub(super) fn keeps_leading(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_none()
    }

    /// Begins to hand the leadership over, if this replica leads and another voter is alive and `is_fit`.
    /// Returns whether it did.
    pub(crate) fn hand_over(&mut self, cx: &mut StepContext<'_>, is_fit: impl Fn(NodeId) -> bool) -> bool {
        if !self.keeps_leading() {
            return false;
        }
        let Some(successor) = members::successor(&self.raw, |node| !cx.peers.is_silent(node) && is_fit(node)) else {
            return false;
        };
        self.wake(cx, false);
        self.raw.transfer_leader(u64::from(successor.0));
        true
    }

    /// Hands the leadership over before the node stops. Returns whether that is still in progress:
    /// until the successor leads, it may need the vote of this replica.
    pub(crate) fn resign(&mut self, cx: &mut StepContext<'_>) -> bool {
        self.resigned |= self.hand_over(cx, |_| true);
        // A replica that keeps leading has found no successor.
        !self.keeps_leading() && self.resigned && self.leader().is_none_or(|leader| leader == self.node)
    }

    /// Returns the time by which slow disks prolong an election. The candidate and then its voters each wait for the sync under
    /// way, and for their own.
    pub(super) fn disk_margin(&self, config: &Config) -> Duration {
        if self.leader().is_some() {
            return Duration::ZERO;
        }
        4 * config.disks.of_majority(self.conf().voters.iter().map(|voter| NodeId(*voter as u32)))
    }

    // --- quorum

    /// Updates when the leader and a majority were last heard.
    pub(in crate::core) fn see_quorum(&mut self, peers: &Peers, now: Instant) {
        let leader = self.leader().and_then(|leader| peers.heard(leader, now));
        let majority = peers.majority(self.conf(), now);
        if let (Some(leader), Some(majority)) = (leader, majority) {
            self.quorum_seen = self.quorum_seen.max(leader.min(majority));
        }
    }

    /// Returns whether a write that is proposed now would probably not be committed.
    pub(in crate::core) fn is_doubtful(&self, cx: &StepContext<'_>) -> bool {
        self.leader().is_none()
            || cx.now - self.quorum_seen > cx.config.doubt_after + cx.peers.group_margin(self.conf())
    }

    pub(in crate::core) fn quorum_view(&self, peers: &Peers, config: &Config, now: Instant) -> QuorumView {
        let voters: Vec<NodeId> = self.conf().voters.iter().map(|v| NodeId(*v as u32)).collect();
        let recent = |n: &NodeId| peers.was_heard(*n, now, config.doubt_after);
        let reachable = voters.iter().copied().filter(recent).collect();
        QuorumView { term: self.raw.raft.term, leader: self.leader(), voters, reachable }
    }

    // --- sleep

    /// Puts the group to sleep if it has been quiet for long and every member that is alive has
    /// everything. The beats between nodes then replace the group's heartbeats.
    pub(super) fn fall_asleep(&mut self, cx: &mut StepContext<'_>) {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let done = self.is_leader()
            && !self.asleep
            && !self.raw.has_ready()
            && cx.now - self.active > cx.config.quiet_after
            && self.is_settled(last)
            && raft.lead_transferee.is_none()
            && self.conf().voters_outgoing.is_empty()
            && !self.is_doubtful(cx)
            && raft.prs().iter().all(|(id, progress)| {
                *id == raft.id || progress.matched == last || cx.peers.is_silent(NodeId(*id as u32))
            });
        if done {
            self.asleep = true;
            notify_members(self.id, &self.raw, &Item::Sleep { term: self.raw.raft.term, last }, cx);
        }
    }

    /// Returns whether no request waits and everything up to `last` is durable and applied.
    pub(super) fn is_settled(&self, last: u64) -> bool {
        !self.is_busy() && self.unsynced.is_empty() && self.written() == last
    }

    /// The leader says that the group can sleep.
    pub(crate) fn told_to_sleep(&mut self, from: NodeId, term: u64, last: u64) {
        let raft = &self.raw.raft;
        let same = raft.term == term && self.leader() == Some(from) && raft.raft_log.last_index() == last;
        if same && !self.is_leader() && self.is_settled(last) {
            self.asleep = true;
        }
    }

    /// Wakes the group up. With `tell_leader`, wakes the leader as well; otherwise this replica
    /// would time out and campaign.
    pub(crate) fn wake(&mut self, cx: &mut StepContext<'_>, tell_leader: bool) {
        self.active = cx.now;
        if !std::mem::take(&mut self.asleep) {
            return;
        }
        self.see_quorum(cx.peers, cx.now);
        let Some(leader) = self.leader().filter(|leader| *leader != self.node) else { return };
        if !self.miss_leader(cx) && tell_leader {
            cx.out.push(leader, self.id, &Item::Wake);
        }
    }

    /// Lets a learner that hears no leader wake the voters. A voter does that with its campaign, but a learner has none. It
    /// would wait forever after a short restart, while the group sleeps.
    pub(super) fn seek_leader(&mut self, cx: &mut StepContext<'_>) {
        if !self.raw.raft.pass_election_timeout() || !self.conf().learners.contains(&self.raw.raft.id) {
            return;
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
        self.election.draw(&mut self.raw, cx.config);
        for voter in &self.conf().voters {
            cx.out.push(NodeId(*voter as u32), self.id, &Item::Wake);
        }
    }

    /// If the leader's node is silent, lets the election timeout elapse at once, and returns true.
    /// The silence has already lasted that long. The group may have slept meanwhile, or a candidate
    /// that noticed earlier may have woken it for its vote.
    pub(in crate::core) fn miss_leader(&mut self, cx: &StepContext<'_>) -> bool {
        let silent = self.leader().is_some_and(|leader| leader != self.node && cx.peers.is_silent(leader));
        if silent {
            let elapsed = &mut self.raw.raft.election_elapsed;
            *elapsed = (*elapsed).max(cx.config.election.start as usize);
        }
        silent
    }
}
