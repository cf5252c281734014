//! The state that the driver needs between steps: whether a replica needs another step soon, and
//! how far it differs from the others.

use std::collections::BTreeSet;

use duet_proto::{ClockFault, Digest, EventualCounters, Hlc, NodeId, Summary, Token, WatchPosition};
use duet_store::{Remaining, Standing, StoreError, Table, View};

use super::{Replica, expire};
use crate::{Clock, Frontier, Members, rows::CopyState};

impl Replica {
    /// Returns whether the replica needs a step soon even without input, for example for a waiting
    /// write, a session, a due report or a repair.
    #[must_use]
    pub fn is_open(&self) -> bool {
        let Replica { state, roles, table, .. } = self;
        let measuring = |table: &Table| table.size().is_none() && state.meta.fence.is_none();
        !roles.reports.describe(&state.synced)
            || roles.sessions.are_open()
            || roles.walks.are_open()
            || roles.writes.are_waiting()
            || roles.convergence.is_open()
            || !state.damage.is_empty()
            || state.synced.miscounted
            || roles.provisional.are_open(state)
            || state.synced.copy_state != CopyState::Whole
            || table.as_ref().is_some_and(|table| expire::are_left(table, &state.meta) || measuring(table))
            || table.as_ref().is_some_and(|table| roles.sweeper.is_open(state, table, &roles.sessions))
    }

    /// Returns whether the next tick would sweep rows of typed values, or settle provisional values.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.roles.sweeper.is_sweeping(&self.state) || self.roles.provisional.has_backlog
    }

    /// Returns a time before which no value ends, in milliseconds since 1970. `None` if no value has
    /// a deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.table.as_ref()?.next_deadline()
    }

    /// Returns whether some member may differ from this replica, or tombstones wait to be forgotten.
    #[must_use]
    pub fn is_apart(&self) -> bool {
        self.state.is_apart()
    }

    /// Returns whether a member that seems reachable may have a different frontier or different
    /// data. A report to it may help.
    #[must_use]
    pub fn is_apart_within_reach(&self) -> bool {
        let mut there = self.state.synced.members.everyone().filter(|node| !self.roles.sessions.is_silent(*node));
        there.any(|node| !self.state.is_with(node))
    }

    /// Returns whether the replica has no records beyond its frontier. `view` must show its durable
    /// state.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn is_clean(&self, view: &dyn View) -> Result<bool, StoreError> {
        self.state.clean(view)
    }

    /// Returns the durable frontier and the digest of the live values.
    #[must_use]
    pub fn claims(&self) -> (&Frontier, Digest) {
        (&self.state.synced.frontier, self.state.synced.summary.digest)
    }

    /// Sets the peers that seem to be away. Sessions begin with the others.
    pub fn set_silent(&mut self, silent: &BTreeSet<NodeId>) {
        self.roles.sessions.set_silent(silent);
    }

    /// Begins a session with a member, and reports to it, whatever its own reports have said.
    pub fn repair_with(&mut self, member: NodeId) {
        if self.state.meta.fence.is_none() {
            self.roles.sessions.want([member]);
            self.report_soon();
        }
    }

    /// Returns the origin with which the replica stamps its writes.
    #[must_use]
    pub fn origin(&self) -> NodeId {
        self.state.config.node
    }

    /// Makes the next step report the durable state in any case.
    pub fn report_soon(&mut self) {
        self.roles.reports.send_soon();
    }

    /// Returns the durable position for watchers, or `None` before the first copy is complete.
    #[must_use]
    pub fn place(&self) -> Option<WatchPosition> {
        let whole = self.state.synced.copy_state == CopyState::Whole;
        whole.then(|| {
            WatchPosition::Frontier(Token {
                epoch: self.state.epoch,
                seen: self.state.synced.frontier.iter().collect(),
            })
        })
    }

    /// Returns a time of the cluster by which no member had acknowledged a write that this replica lacks. No step may be
    /// under way.
    #[must_use]
    pub fn complete_ms(&self) -> Option<u64> {
        let members = Some(&self.state.synced.members).filter(|members| !members.keep_tombstones)?;
        let mut others = members.everyone().filter(|node| *node != self.state.config.node);
        others.try_fold(u64::MAX, |time_ms, node| Some(time_ms.min(self.state.peers.get(&node)?.complete_ms?)))
    }

    /// Returns the time up to which values have ended, in milliseconds since 1970.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.state.synced.frontier.last().millis()
    }

    /// Returns whether values have ended that further steps will delete. No step may be under way.
    #[must_use]
    pub fn has_ends_left(&self) -> bool {
        self.table.as_ref().is_some_and(|table| expire::are_left(table, &self.state.synced))
    }

    /// Tells the feed that it lacks all steps so far. No step may be under way.
    pub(crate) fn publish_unknown_steps(&self, feed: &duet_store::Feed) {
        let mut held = self.state.synced.frontier.clone();
        held.join(&self.written.all);
        feed.note_unknown_steps(Token { epoch: self.state.epoch, seen: held.iter().collect() }, self.time_ms());
    }

    /// Tells the feed how much data there is. No step may be under way.
    pub fn publish_amount(&self, feed: &duet_store::Feed) {
        feed.set_amount(&self.state.synced.summary, self.table.as_ref());
    }

    /// Returns the rest of the first copy in records, or that of a long session.
    #[must_use]
    pub fn remaining(&self, now_ms: u64) -> Option<Remaining> {
        if self.state.synced.copy_state == CopyState::Whole {
            return self.roles.sessions.remaining(now_ms);
        }
        if let Some(remaining) = self.roles.sessions.remaining_of_refresh() {
            return Some(remaining);
        }
        let records = |summary: &Summary| summary.keys + summary.tombstones;
        let reports = self.state.peers.values().filter_map(|peer| peer.report.as_ref());
        let total = reports.map(|report| records(&report.summary)).max()?;
        Some(Remaining {
            is_catching_up: false,
            left: total.saturating_sub(records(&self.state.synced.summary)),
            total,
        })
    }

    /// Returns the counters since the start.
    #[must_use]
    pub fn counters(&self) -> EventualCounters {
        self.state.counters
    }

    /// Returns the members, as of the durable version.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.state.synced.members
    }

    /// Returns the reason if the replica refuses writes because of its clock.
    #[must_use]
    pub fn clock_fault(&self, clock: &dyn Clock) -> Option<ClockFault> {
        match clock.standing() {
            Standing::Disputed(fault)
                if self.state.synced.members.everyone().any(|node| node != self.state.config.node) =>
            {
                Some(fault)
            }
            _ => self.state.reaches(self.state.stamps.last().next(), clock).err(),
        }
    }

    /// Returns the time of the last own write that is durable.
    #[must_use]
    pub fn written(&self) -> Hlc {
        self.state.synced.frontier.get(self.state.config.node)
    }

    /// Returns the time up to which every other member has this replica's writes, or the maximum if
    /// there are no others.
    #[must_use]
    pub fn held_everywhere(&self) -> Hlc {
        let others = self.state.synced.members.nodes.iter().filter(|node| **node != self.state.config.node);
        others.map(|node| self.held_by(*node)).min().unwrap_or(Hlc::MAX)
    }

    /// Returns the time up to which another member has this replica's writes.
    #[must_use]
    pub fn held_by(&self, node: NodeId) -> Hlc {
        self.state.peers.get(&node).map_or(Hlc::ZERO, |peer| peer.frontier.get(self.state.config.node))
    }

    /// Returns whether this replica is sending to `node` in a session.
    #[must_use]
    pub fn is_serving(&self, node: NodeId) -> bool {
        self.roles.walks.serves(node)
    }
}
