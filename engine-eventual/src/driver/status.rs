//! The status of the replicas, for operators, the router and gossip.

use std::collections::BTreeMap;

use duet_proto::{
    Digest, EpochId, EventualStatus, GroupRole, MemberProgress, Mode, NamespaceId, NamespaceName, NamespaceStatus,
    Phase, QuorumHealth, origin,
};
use tokio::time::Instant;

use super::{Driver, ReplicaState, Running, StepContext, peers::Peers};
use crate::{ReplicaGossip, Standing, gossip::hash};

/// Returns the durable state of a replica for the router, or `None` if it cannot be read.
pub(super) fn standing(running: &Running, context: &StepContext<'_>) -> Option<Standing> {
    let Running { replica, window, .. } = running;
    let status = replica.status();
    let look = window.read_view(&**context.store).ok()?;
    Some(Standing {
        version: status.version,
        moved: status.moved,
        frontier: status.frontier,
        whole: status.whole,
        others: status.peers,
        fence: status.fence,
        converged: status.converged,
        near: replica.is_near(context.now_ms()),
        clean: replica.is_clean(&*look.view).ok()?,
        base: replica.base(&*look.view).ok()?,
    })
}

impl Driver {
    pub(super) fn statuses(&self, now: Instant) -> Vec<NamespaceStatus> {
        let context =
            StepContext { config: &self.config, store: &self.store, clock: &*self.clock, origin: self.origin, now };
        let statuses = self.replicas.iter().map(|(id, local)| match &local.state {
            ReplicaState::Running(running) => status(*id, local.name.clone(), running, &self.peers, &context),
            ReplicaState::Creating(..) => blank(*id, local.name.clone(), GroupRole::Member),
            ReplicaState::Failed(_) => blank(*id, local.name.clone(), GroupRole::Failed),
        });
        statuses.collect()
    }
}

impl Driver {
    /// Returns the state of this node's replicas for gossip.
    pub(super) fn gossip_state(&self) -> BTreeMap<NamespaceId, ReplicaGossip> {
        let states = self.replicas.iter().filter_map(|(id, local)| {
            let ReplicaState::Running(running) = &local.state else { return None };
            let (frontier, digest) = running.replica.claims();
            let lag_ms = running.lag.age_ms(self.clock.now_ms());
            let epoch = id.epoch;
            let mode = Mode::Eventual;
            Some((id.namespace, ReplicaGossip { epoch, mode, frontier: hash(frontier), digest, lag_ms }))
        });
        states.collect()
    }
}

fn blank(id: EpochId, name: NamespaceName, role: GroupRole) -> NamespaceStatus {
    NamespaceStatus {
        id: id.namespace,
        name,
        mode: Mode::Eventual,
        epoch: id.epoch,
        phase: Phase::Stable,
        role,
        quorum: QuorumHealth::NotNeeded,
        term: 0,
        leader: None,
        last: 0,
        committed: 0,
        applied: 0,
        first: 0,
        keys: 0,
        tombstones: 0,
        digest: Digest::EMPTY,
        members: Vec::new(),
        eventual: Some(EventualStatus::default()),
    }
}

fn status(
    id: EpochId,
    name: NamespaceName,
    running: &Running,
    peers: &Peers,
    context: &StepContext<'_>,
) -> NamespaceStatus {
    let Running { replica, lag, .. } = running;
    let status = replica.status();
    let members = replica.members();
    let others = members.nodes.iter().filter(|node| **node != replica.origin());
    let progress = others.map(|node| MemberProgress {
        node: origin::node(*node),
        matched: replica.held_by(*node).0,
        lag: lag.beyond(replica.held_by(*node)),
        active: peers.is_active(origin::node(*node), context.now),
        snapshot: replica.is_serving(*node),
        learner: false,
    });
    let eventual = EventualStatus {
        whole: status.whole,
        clean: running.is_clean(context),
        version: status.version,
        copies: members.copies,
        frontier: status.frontier.iter().collect(),
        lag_ms: lag.age_ms(context.clock.now_ms()),
        lag_writes: lag.count(),
        converged_ms: lag.converged_ms,
        converged_sum_ms: lag.converged_sum_ms,
        clock: replica.clock_fault(context.clock),
        fence: status.fence,
        counters: status.counters,
    };
    NamespaceStatus {
        keys: status.summary.keys,
        tombstones: status.summary.tombstones,
        digest: status.summary.digest,
        members: progress.collect(),
        eventual: Some(eventual),
        ..blank(id, name, GroupRole::Member)
    }
}
