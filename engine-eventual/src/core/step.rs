//! A step in progress: the context in which each role of a replica does its work.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use duet_proto::{Body, Hlc, HlcState, Level, NodeId, Record, Rules, origin, planted_bug};
use duet_store::{Standing, StoreError};

use super::{Cx, Effects, State, registers::Registers};
use crate::{Envelope, Frontier, message::Message, rows::CopyState};

/// The shared state of a replica, and the output of the current step.
pub(super) struct Step<'a> {
    pub(super) state: &'a mut State,
    pub(super) cx: &'a Cx<'a>,
    pub(super) registers: Registers<'a>,
    pub(super) effects: Effects,
    /// Whether this step has replaced damaged records, which the view still shows.
    pub(super) restored: bool,
    /// Whether the durable state has values that have ended and are not deleted yet.
    pub(super) ended_late: bool,
    /// The rows that the current input calls for: two writers have run an addition, a value has ended, or was settled too late.
    pub(super) reversals: Vec<(Bytes, Body)>,
}

impl Step<'_> {
    /// Returns [`State::clean`] for the state before this step. It reads the index only if the
    /// answer may have changed.
    pub(super) fn is_clean(&mut self) -> Result<bool, StoreError> {
        if self.state.beyond || cfg!(debug_assertions) {
            let beyond = !self.state.clean(self.cx.view)?;
            debug_assert!(
                self.state.beyond || !beyond || self.state.synced.copy_state != CopyState::Whole,
                "rows came unnoticed"
            );
            self.state.beyond = beyond;
        }
        Ok(!self.state.beyond && self.state.synced.copy_state == CopyState::Whole)
    }

    /// Sends a message once the step is durable.
    pub(super) fn send(&mut self, to: impl IntoIterator<Item = NodeId>, message: Message) {
        let envelope = Envelope {
            namespace: self.state.namespace,
            epoch: self.state.epoch,
            version: self.state.meta.members.version,
            time_ms: self.cx.clock.now_ms(),
            message,
            origin: Some(self.state.config.node).filter(|me| origin::node(*me) != *me),
        };
        self.effects.messages.push((to.into_iter().collect(), envelope));
    }

    /// Returns the rules of the cluster's feature level.
    pub(super) fn rules(&self) -> Rules {
        Rules::of(Level(self.state.config.level.load(Relaxed)))
    }

    pub(super) fn others(&self) -> Vec<NodeId> {
        self.state.meta.members.everyone().filter(|node| *node != self.state.config.node).collect()
    }

    pub(super) fn damaged(&mut self, key: &Bytes) {
        self.state.report_damage(key.clone());
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.state.meta.fence.is_some()
    }

    /// Returns whether unrequested data of other members is ignored. It must not be acknowledged
    /// either, because it would then count as a copy.
    pub(super) fn ignores_unrequested_data(&self) -> bool {
        planted_bug!(self.state.config, MergeWhileFenced, return false);
        self.is_fenced()
    }

    /// Returns how long a session with a peer may make no progress. Behind a fence, clients wait
    /// for the end of the epoch, so the time is shorter.
    pub(super) fn stall_limit_ms(&self, from: NodeId) -> u64 {
        let first = if self.is_fenced() { self.state.config.stall_ms / 2 } else { self.state.config.stall_ms };
        (first + self.state.config.margin_ms(from)) << self.state.peers.get(&from).map_or(0, |peer| peer.slow)
    }

    /// The same during a first copy. Its messages are large and yield to others, and another sender may lower its target.
    /// So it waits longer for a sender that still reports.
    pub(super) fn copy_stall_limit_ms(&self, from: NodeId) -> u64 {
        let config = &self.state.config;
        let peer = self.state.peers.get(&from);
        let is_heard = peer.is_some_and(|peer| self.cx.now_ms < peer.heard_ms + 2 * config.apart_report_ms);
        self.stall_limit_ms(from).max(if is_heard { 8 * config.stall_ms_for(from) } else { 0 })
    }

    /// Returns whether records of a replica with this frontier may be merged. It must have seen
    /// every tombstone that was forgotten here. Otherwise it may still have keys that those
    /// tombstones deleted.
    pub(super) fn above_floor(&mut self, frontier: &Frontier) -> bool {
        let mut above = frontier.covers(&self.state.meta.floor);
        planted_bug!(self.state.config, FloorIgnored, above = true);
        self.state.counters.below_floor += u64::from(!above);
        above
    }

    /// Returns whether a peer's stamps are not too far ahead, and notes the latest one if so.
    pub(super) fn accepts_time(&mut self, last: Hlc) -> bool {
        let taken = self.state.reaches(last, self.cx.clock).is_ok();
        if taken {
            self.state.stamps = HlcState::above(self.state.stamps.last().max(last));
        }
        // A node that has just started is behind by its downtime, which is no fault of the peer.
        let is_behind = || matches!(self.cx.clock.standing(), Standing::Comparing | Standing::Silent);
        self.state.counters.clock_refused += u64::from(!taken && !is_behind());
        taken
    }

    pub(super) fn is_mergeable(&mut self, frontier: &Frontier, items: &[(Bytes, Record)]) -> bool {
        let epoch = self.state.epoch;
        let last = items.iter().filter(|(_, r)| r.stamp.epoch == epoch).map(|(_, r)| r.stamp.hlc).max();
        self.above_floor(frontier) && self.accepts_time(last.unwrap_or(Hlc::ZERO).max(frontier.last()))
    }
}
