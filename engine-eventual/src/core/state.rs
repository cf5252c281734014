//! The state that all roles of a replica share.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use duet_proto::{ClockFault, Epoch, EventualCounters, Hlc, HlcState, NamespaceId, NodeId, origin, planted_bug};
use duet_store::{StoreError, View};

use super::{Clock, heal::Damage, merge::ConflictRate, peers::Peer};
use crate::{
    Config, Frontier,
    message::Nonce,
    rows::{CopyState, Meta, next_beyond},
};

/// The identity of a replica, its claims, and its knowledge of the peers.
#[derive(Debug)]
pub(super) struct State {
    pub(super) namespace: NamespaceId,
    pub(super) epoch: Epoch,
    pub(super) config: Config,
    pub(super) meta: Meta,
    /// The durable version of `meta`. Everything that the replica tells others comes from here.
    pub(super) synced: Meta,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// The latest time that was used or accepted here. It starts with the latest durable time,
    /// because no other replica has seen a later one.
    pub(super) stamps: HlcState,
    /// Whether the index may have rows beyond the frontier. If not, a search is unnecessary.
    pub(super) beyond: bool,
    pub(super) damage: Damage,
    pub(super) counters: EventualCounters,
    pub(super) conflict_rate: ConflictRate,
    /// The latest markers of late writes since the start.
    pub(super) markers: Frontier,
    nonces: u64,
}

impl State {
    pub(super) fn new(config: Config, namespace: NamespaceId, epoch: Epoch, meta: Meta) -> State {
        // A late answer to an earlier replica on this node must not fit a request of this one.
        let nonces = u64::from(config.node.0 - origin::node(config.node).0) << 32;
        State {
            namespace,
            epoch,
            config,
            stamps: HlcState::above(meta.frontier.last()),
            synced: meta.clone(),
            meta,
            peers: BTreeMap::new(),
            beyond: true,
            damage: Damage::default(),
            counters: EventualCounters::default(),
            conflict_rate: ConflictRate::default(),
            markers: Frontier::default(),
            nonces,
        }
    }

    pub(super) fn id(&self) -> (NamespaceId, Epoch) {
        (self.namespace, self.epoch)
    }

    /// Returns whether the replica is among the members, and has its first copy. Only such a replica writes.
    pub(super) fn is_full_member(&self) -> bool {
        self.meta.copy_state == CopyState::Whole && self.meta.members.nodes.contains(&self.config.node)
    }

    /// Returns whether the replica is a full member, and no fence stops its writes.
    pub(super) fn may_write(&self) -> bool {
        self.is_full_member() && self.meta.fence.is_none()
    }

    /// Returns a new unique id for a session or walk.
    pub(super) fn next_nonce(&mut self) -> Nonce {
        self.nonces += 1;
        Nonce(self.config.boot.0, self.nonces)
    }

    /// Returns whether the replica has no durable data beyond its durable frontier. During the
    /// first copy this is never the case, even if the index is empty: the index does not list
    /// records of earlier epochs.
    pub(super) fn clean(&self, view: &dyn View) -> Result<bool, StoreError> {
        Ok(self.synced.copy_state == CopyState::Whole
            && next_beyond(view, self.id(), &self.synced.frontier, (NodeId(0), Hlc::ZERO))?.is_none())
    }

    /// Returns the state to be written.
    pub(super) fn durable_meta(&self) -> Cow<'_, Meta> {
        let mut meta = Cow::Borrowed(&self.meta);
        planted_bug!(self.config, FenceForgets, meta.to_mut().fence = None);
        meta
    }

    /// Returns whether some member may have a different frontier or different data, or tombstones
    /// wait to be forgotten.
    pub(super) fn is_apart(&self) -> bool {
        self.synced.summary.tombstones > 0 || self.synced.members.everyone().any(|node| !self.is_with(node))
    }

    /// Returns whether a member has reported the same frontier and digest.
    pub(super) fn is_with(&self, node: NodeId) -> bool {
        let report = self.peers.get(&node).and_then(|peer| peer.report.as_ref());
        let same = report.is_some_and(|report| {
            (&report.frontier, report.summary.digest) == (&self.synced.frontier, self.synced.summary.digest)
        });
        same || node == self.config.node
    }

    /// Checks that members accept a stamp with this time. It must not be far ahead of the current
    /// time, or of the latest times that most members have. If all clocks were ahead and have been
    /// corrected, such times remain, and new stamps must follow them. That is harmless.
    pub(super) fn reaches(&self, hlc: Hlc, clock: &dyn Clock) -> Result<(), ClockFault> {
        let time_ms = hlc.millis();
        let now_ms = clock.now_ms();
        let allowed_ms = clock.reach_ms();
        if time_ms <= now_ms + allowed_ms || time_ms <= self.held_by_most().millis() + allowed_ms {
            return Ok(());
        }
        Err(ClockFault { ahead_ms: time_ms - now_ms, allowed_ms })
    }

    /// Returns the latest time that more than half of the members have reached, as far as they have
    /// reported.
    fn held_by_most(&self) -> Hlc {
        let reached = |node: NodeId| match self.peers.get(&node) {
            _ if node == self.config.node => self.meta.frontier.last(),
            Some(peer) => peer.frontier.last(),
            None => Hlc::ZERO,
        };
        let mut reached: Vec<Hlc> = self.meta.members.everyone().map(reached).collect();
        reached.sort_unstable_by(|a, b| b.cmp(a));
        reached.get(reached.len() / 2).copied().unwrap_or_default()
    }

    /// Notes an unreadable record. A fenced replica ignores it: the epoch may be over, and the records may
    /// belong to the next one. Remaining damage is found again when the fence is lifted.
    pub(super) fn report_damage(&mut self, key: Bytes) {
        if self.meta.fence.is_none() && self.damage.note(key, &self.meta.frontier) {
            self.counters.damaged += 1;
        }
    }
}
