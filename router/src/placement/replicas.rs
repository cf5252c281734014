//! The moves of replicas: first away from nodes that must go, then back to nodes that have returned, then to better zones,
//! and last to lighter nodes.
//!
//! A move exchanges one member for a live node, so it never lowers the number of live copies. Only a namespace with more
//! members than it wants loses one.

use std::{cmp::Reverse, collections::BTreeMap};

use duet_proto::{BlockedMove, Mode, NodeId, NodePhase, limits};

use super::{Anchor, Facts, Health, Horizon, Namespace, Node, Reason, Step, same_zone};
use crate::catalog::{NamespaceState, plan::MAX_EARLIER};

/// The weight of a replica without data and load, in bytes.
const EMPTY_WEIGHT: u64 = 64 << 10;
/// From so many requests per second and node on, all load together weighs as much as all data. Less load weighs less.
const BUSY_LOAD: u64 = 10_000;
/// The slots for running copies that one node sends or receives, and those of the cluster.
pub(super) const NODE_SLOTS: u64 = 16;
pub(super) const CLUSTER_SLOTS: u64 = 64;
/// A copy takes one slot for each of these sizes that it begins, and at most half the slots of a node.
const SLOT_BYTES: u64 = 8 << 20;

/// Returns the moves, and the replicas that should move but cannot.
pub(super) fn plan(facts: &Facts, horizon: Horizon) -> (Vec<Step>, Vec<BlockedMove>) {
    let mut planner = Planner::new(facts, horizon);
    let mut necessary = Vec::new();
    let mut optional = Vec::new();
    for (at, namespace) in facts.namespaces.iter().enumerate() {
        planner.note_awaited_writes(namespace);
        if let Some(step) = planner.for_late_writes(at) {
            planner.take(step);
            continue;
        }
        if let Some(step) = planner.surplus(at) {
            planner.count(namespace, step.from, -1);
            planner.steps.push(step);
            continue;
        }
        match planner.must_leave(namespace) {
            Some((reason, from)) => necessary.push((reason, namespace.current.len(), at, from)),
            None if planner.lacks_members(namespace) => {
                necessary.push((Reason::Missing, namespace.current.len(), at, NodeId(0)))
            }
            None if planner.may_improve(namespace) => optional.push(at),
            None => {}
        }
    }
    // Among equal reasons, the namespace with the fewest copies is first.
    necessary.sort();
    for (reason, _, at, from) in necessary {
        match planner.substitute(&facts.namespaces[at], from, reason) {
            Ok(_) if planner.has_stuck_switch(&facts.namespaces[at]) => {
                planner.steps.push(Step { namespace: at, from, to: NodeId(0), reason: Reason::StuckSwitch });
            }
            Ok(to) => planner.take(Step { namespace: at, from, to, reason }),
            Err(why) => planner.block(&facts.namespaces[at], from, false, why),
        }
    }
    // Large namespaces are first, while they still fit. The others keep their order, so a new node gets enough of them to lead.
    let large = 1 + planner.shares.values().map(|share| share.weight).max().unwrap_or(0) / 20;
    optional.sort_by_key(|at| Reverse(planner.weight(&facts.namespaces[*at]) / large));
    optional.retain(|at| {
        planner.to_returned_node(*at).or_else(|| planner.to_better_zone(*at)).map(|step| planner.take(step)).is_none()
    });
    for at in optional {
        if let Some(step) = planner.to_lighter_node(at) {
            planner.take(step);
        }
    }
    (planner.steps, planner.blocked)
}

/// Returns the slots that a copy of the namespace takes.
pub(super) fn slots(namespace: &Namespace) -> u64 {
    namespace.bytes.div_ceil(SLOT_BYTES).clamp(1, NODE_SLOTS / 2)
}

/// A plan in the making.
struct Planner<'a> {
    namespaces: &'a [Namespace],
    horizon: Horizon,
    /// The weight of one request per second, in bytes.
    request_weight: f64,
    shares: BTreeMap<NodeId, Share<'a>>,
    slots: u64,
    steps: Vec<Step>,
    blocked: Vec<BlockedMove>,
}

/// A node as it will be after the running and the planned moves.
struct Share<'a> {
    id: NodeId,
    node: &'a Node,
    weight: u64,
    bytes: u64,
    free: u64,
    slots: u64,
}

/// The drawbacks of a node as a member beside the other members, the gravest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    members_in_its_zone: usize,
    none_in_leader_zone: bool,
    tie_breaker: bool,
}

impl Drawbacks {
    fn of(node: &Node, others: &[&Node], namespace: &Namespace) -> Drawbacks {
        Drawbacks {
            members_in_its_zone: others.iter().filter(|other| same_zone(&other.site, &node.site)).count(),
            none_in_leader_zone: !namespace.prefers(node) && !others.iter().any(|other| namespace.prefers(other)),
            tie_breaker: node.site.tie_breaker,
        }
    }
}

impl<'a> Planner<'a> {
    fn new(facts: &'a Facts, horizon: Horizon) -> Planner<'a> {
        let bytes: u64 = facts.namespaces.iter().map(|namespace| EMPTY_WEIGHT + namespace.bytes).sum();
        let load: u64 = facts.namespaces.iter().map(|namespace| namespace.load).sum();
        let share = |(&id, node): (&NodeId, &'a Node)| {
            (id, Share { id, node, weight: 0, bytes: 0, free: node.free.unwrap_or(u64::MAX), slots: 0 })
        };
        let mut planner = Planner {
            namespaces: &facts.namespaces,
            horizon,
            request_weight: bytes as f64 / load.max(BUSY_LOAD * facts.nodes.len() as u64) as f64,
            shares: facts.nodes.iter().map(share).collect(),
            slots: 0,
            steps: Vec::new(),
            blocked: Vec::new(),
        };
        for namespace in &facts.namespaces {
            namespace.record.target().iter().for_each(|member| planner.count(namespace, *member, 1));
            // A copy that cannot advance must not keep others waiting.
            let advances = |id: &NodeId| {
                namespace.source().is_some() && facts.nodes.get(id).is_some_and(|node| node.health < Health::Full)
            };
            namespace.newcomers().filter(advances).for_each(|newcomer| planner.count_copy(namespace, newcomer));
        }
        planner
    }

    fn weight(&self, namespace: &Namespace) -> u64 {
        EMPTY_WEIGHT + namespace.bytes + (namespace.load as f64 * self.request_weight) as u64
    }

    /// Returns the member that must leave most urgently.
    fn must_leave(&self, namespace: &Namespace) -> Option<(Reason, NodeId)> {
        let record = &namespace.record;
        if matches!(record.state, NamespaceState::Deleting { .. }) {
            return None;
        }
        let is_ours = namespace.rules.automatic
            || self.of(&record.members).any(|member| member.node.phase != NodePhase::Serving);
        let reason = |member: &Share<'_>| match (member.node.phase, member.node.health) {
            (_, health) if health >= Health::Full && !record.members.contains(&member.id) => {
                is_ours.then_some(Reason::CopyFailed)
            }
            (NodePhase::Serving, health) => (health == Health::Dead).then_some(Reason::Dead),
            // A node that answers can wait for the end of the running copy.
            (_, health) if health < Health::Silent && namespace.newcomers().next().is_some() => None,
            (NodePhase::ReplacedBy(_), _) => Some(Reason::Replaced),
            (NodePhase::Draining | NodePhase::Leaving, _) => Some(Reason::Drained),
        };
        let movable = self.of(record.target()).filter(|member| self.is_movable(namespace, member));
        let leaving = movable.filter_map(|member| Some((reason(member)?, member.id)));
        // A dead member that an operator has fixed must not hold up the drain of another one.
        leaving.min_by_key(|(reason, _)| (*reason == Reason::Dead && !namespace.rules.automatic, *reason))
    }

    /// Returns whether a member may leave. One with late writes delivers them first, unless it is lost.
    fn is_movable(&self, namespace: &Namespace, member: &Share<'_>) -> bool {
        !namespace.record.is_owed(member.id) || member.node.is_lost()
    }

    /// Returns whether a namespace is ready for one more member. A cluster that is simply small has no move to wait for.
    fn lacks_members(&self, Namespace { record, rules, .. }: &Namespace) -> bool {
        let wanted = record.wanted_members(rules.automatic);
        let is_small = wanted <= limits::DEFAULT_MEMBERS
            && record.extension.recoveries.is_empty()
            && self
                .shares
                .values()
                .all(|share| record.members.contains(&share.id) || share.node.phase != NodePhase::Serving);
        record.state == NamespaceState::Stable && wanted > record.members.len() && !is_small
    }

    /// Returns the step that takes the least useful member from a namespace with too many.
    fn surplus(&self, at: usize) -> Option<Step> {
        let namespace = &self.namespaces[at];
        let record = &namespace.record;
        let is_due = record.state == NamespaceState::Stable
            && (record.replication().members as usize) < record.members.len()
            && namespace.source().is_some()
            && self.of(&record.members).all(|member| self.is_movable(namespace, member));
        let leaver = self.of(&record.members).filter(|_| is_due).max_by_key(|member| {
            let has_stood_in =
                record.extension.displaced.iter().any(|(of, by)| *by == member.id && record.members.contains(of));
            (
                !namespace.current.contains(&member.id),
                member.node.phase != NodePhase::Serving,
                has_stood_in && namespace.anchor != Anchor::Nothing,
                self.keeps_zones(namespace, member.id, None),
                Drawbacks::of(member.node, &self.others(namespace, member.id), namespace),
                has_stood_in,
                namespace.leader != Some(member.id),
                member.weight,
            )
        })?;
        Some(Step { namespace: at, from: leaver.id, to: NodeId(0), reason: Reason::Surplus })
    }

    /// Returns the step that makes a returned node a member again, because only a member can deliver late writes.
    fn for_late_writes(&self, at: usize) -> Option<Step> {
        let namespace = &self.namespaces[at];
        let record = &namespace.record;
        let is_back = |id: &NodeId| {
            self.shares
                .get(id)
                .is_some_and(|share| share.node.is_fit(Horizon::All) && share.free / 2 >= namespace.bytes)
        };
        let to = record.owed_outside().into_iter().find(is_back)?;
        let is_due = record.state == NamespaceState::Stable && namespace.source().is_some();
        let substitute = record.members.iter().rfind(|member| !record.is_owed(**member));
        let from = substitute.filter(|_| record.members.len() == limits::MEMBERS).copied().unwrap_or(NodeId(0));
        is_due.then_some(Step { namespace: at, from, to, reason: Reason::LateWrites })
    }

    /// Returns whether a switch to strong cannot end without lost nodes.
    fn has_stuck_switch(&self, Namespace { record, .. }: &Namespace) -> bool {
        let (NamespaceState::Switching(switch), Mode::Eventual) = (&record.state, record.mode) else { return false };
        let awaited = self.of(&record.members).filter(|member| !switch.without.contains(&member.id));
        let lost = awaited.filter(|member| member.node.is_lost()).count();
        let absent = lost + switch.without.len();
        lost > 0 && (absent >= record.copies as usize || 2 * absent >= record.members.len())
    }

    /// Returns the node that takes the place of a member, or the obstacle.
    fn substitute(&self, namespace: &Namespace, from: NodeId, reason: Reason) -> Result<NodeId, String> {
        let record = &namespace.record;
        let leaver = self.shares.get(&from).map(|share| share.node).cloned().unwrap_or_default();
        if reason == Reason::Dead && !namespace.rules.automatic {
            return Err(format!("it is dead, but the members are fixed; to move them: duet node drain {from}"));
        }
        if matches!(record.state, NamespaceState::Switching(_)) && !self.has_stuck_switch(namespace) {
            return Err("a switch must end first; see duet ns show, or: duet ns switch NAME --abort".into());
        }
        if record.before().len() >= MAX_EARLIER {
            return Err("another change must end first; see duet ns show".into());
        }
        if namespace.source().is_none() {
            return Err("too few members answer to make a copy; start them, or see docs/recovery.md".into());
        }
        let successor = if let NodePhase::ReplacedBy(successor) = leaver.phase { Some(successor) } else { None };
        let is_urgent = leaver.health == Health::Dead && namespace.rules.automatic;
        let is_awaited = |id: &NodeId| {
            self.shares.get(id).is_none_or(|share| share.node.is_silent() && share.node.phase == NodePhase::Serving)
        };
        if let Some(successor) = successor.filter(|successor| is_awaited(successor) && !is_urgent) {
            return Err(format!("node {successor} replaces it, and does not run"));
        }
        let others = self.others(namespace, from);
        let best = self.shares.values().filter(|to| can_take(namespace, to, limits::RETURNS)).min_by_key(|to| {
            let is_natural = Some(to.id) == successor || record.members.contains(&to.id);
            (
                !is_natural,
                !self.keeps_zones(namespace, from, Some(to.id)),
                Drawbacks::of(to.node, &others, namespace),
                !to.node.is_fit(self.horizon),
                to.weight,
                to.node.load,
            )
        });
        let advice = "add one (duet node invite, or duet node add), or want fewer: duet ns set-replicas";
        best.map(|to| to.id).ok_or_else(|| format!("no other node runs and has room; {advice}"))
    }

    /// Returns whether a namespace can afford a move that is not necessary.
    fn may_improve(&self, namespace: &Namespace) -> bool {
        let record = &namespace.record;
        let well = self
            .of(&record.members)
            .filter(|member| !member.node.is_silent() && namespace.current.contains(&member.id));
        namespace.rules.automatic
            && !namespace.resting
            && record.state == NamespaceState::Stable
            && record.owed.is_empty()
            && well.count() == record.members.len()
    }

    /// Returns the move that gives a node the replica back that it has lost while it was dead.
    fn to_returned_node(&self, at: usize) -> Option<Step> {
        let namespace = &self.namespaces[at];
        let members = &namespace.record.members;
        namespace.record.extension.displaced.iter().find_map(|(&to, &from)| {
            let others = self.others(namespace, from);
            let drawbacks = |node| Some(Drawbacks::of(self.shares.get(&node)?.node, &others, namespace));
            // The repair may have taken the majority from a zone that had no other node.
            let restored = others.iter().copied().chain([self.shares.get(&to)?.node]).map(|node| &node.site);
            let is_anchored = namespace.anchor.holds(restored) && !drawbacks(from)?.tie_breaker;
            let fits = members.contains(&from)
                && (is_anchored || drawbacks(to)? <= drawbacks(from)?)
                && can_spare(namespace, &self.shares[&to]);
            fits.then_some(Step { namespace: at, from, to, reason: Reason::Returned })
        })
    }

    fn to_better_zone(&self, at: usize) -> Option<Step> {
        let namespace = &self.namespaces[at];
        let best_for = |from: &Share<'_>| {
            let others = self.others(namespace, from.id);
            let before = Drawbacks::of(from.node, &others, namespace);
            let better = self.shares.values().map(|to| (Drawbacks::of(to.node, &others, namespace), to));
            // The operator has asked for a replica in the zone of the leader.
            let is_asked = |after: &Drawbacks| before.none_in_leader_zone && !after.none_in_leader_zone;
            let better = better.filter(|(after, to)| {
                *after < before && can_spare(namespace, to) && (is_asked(after) || self.may_move(namespace, from, to))
            });
            let (after, to) = better.min_by_key(|(after, to)| (*after, to.weight, to.node.load))?;
            let reason = if after.members_in_its_zone < before.members_in_its_zone {
                Reason::Zones
            } else if after.none_in_leader_zone != before.none_in_leader_zone {
                Reason::LeaderZone
            } else {
                Reason::TieBreaker
            };
            Some(Step { namespace: at, from: from.id, to: to.id, reason })
        };
        self.of(&namespace.record.members)
            .filter_map(best_for)
            .min_by_key(|step| (step.reason, Reverse(self.shares[&step.from].weight)))
    }

    /// Returns the move that closes the widest gap. The gap must exceed a tenth, and must shrink, so no move is undone.
    fn to_lighter_node(&self, at: usize) -> Option<Step> {
        let namespace = &self.namespaces[at];
        let weight = self.weight(namespace);
        let best_for = |from: &Share<'_>| {
            let others = self.others(namespace, from.id);
            let least_gap = (from.weight / 10).max(weight + weight / 3);
            let lighter =
                self.shares.values().filter(|to| to.weight + least_gap < from.weight && to.node.is_fit(self.horizon));
            let drawbacks = |share: &Share<'_>| Drawbacks::of(share.node, &others, namespace);
            let to = lighter
                .filter(|to| drawbacks(to) == drawbacks(from) && can_spare(namespace, to))
                .filter(|to| self.may_move(namespace, from, to))
                .min_by_key(|to| (to.weight, to.node.load))?;
            Some((from.weight - to.weight, Step { namespace: at, from: from.id, to: to.id, reason: Reason::Weight }))
        };
        self.of(&namespace.record.members).filter_map(best_for).max_by_key(|(gap, _)| *gap).map(|(_, step)| step)
    }

    /// Returns whether the anchor of a namespace allows a move that is not necessary.
    fn may_move(&self, namespace: &Namespace, from: &Share<'_>, to: &Share<'_>) -> bool {
        namespace.anchor != Anchor::Nodes && self.keeps_zones(namespace, from.id, Some(to.id))
    }

    /// Returns whether a step keeps the zones of a namespace.
    fn keeps_zones(&self, namespace: &Namespace, from: NodeId, to: Option<NodeId>) -> bool {
        let site = |id| self.shares.get(&id).map(|share| &share.node.site);
        let others = Vec::from_iter(self.others(namespace, from).into_iter().map(|node| &node.site));
        namespace.anchor.keeps_zones(&others, site(from), to.and_then(site))
    }

    /// Adds a move to the plan, unless it must wait.
    fn take(&mut self, step: Step) {
        let namespace = &self.namespaces[step.namespace];
        let ends = [step.to, namespace.source().unwrap_or(step.to)];
        let has_slots = self.slots + slots(namespace) <= CLUSTER_SLOTS
            && self.of(&ends).all(|end| end.slots + slots(namespace) <= NODE_SLOTS);
        if self.horizon == Horizon::All || has_slots && self.shares[&step.to].node.is_fit(self.horizon) {
            self.count(namespace, step.from, -1);
            self.count(namespace, step.to, 1);
            self.count_copy(namespace, step.to);
            self.steps.push(step);
        }
    }

    fn count(&mut self, namespace: &Namespace, node: NodeId, replicas: i64) {
        let weight = self.weight(namespace);
        self.shares.entry(node).and_modify(|share| {
            share.weight = share.weight.saturating_add_signed(replicas * weight as i64);
            share.bytes = share.bytes.saturating_add_signed(replicas * namespace.bytes as i64);
        });
    }

    fn count_copy(&mut self, namespace: &Namespace, to: NodeId) {
        self.slots += slots(namespace);
        self.shares.entry(to).and_modify(|share| share.free = share.free.saturating_sub(namespace.bytes));
        for end in namespace.source().into_iter().chain([to]) {
            self.shares.entry(end).and_modify(|share| share.slots += slots(namespace));
        }
    }

    /// Reports the lost nodes that may have the only copies of acknowledged writes. The planner never gives writes up.
    fn note_awaited_writes(&mut self, namespace: &Namespace) {
        let record = &namespace.record;
        let mut awaited = Vec::from_iter(record.owed.iter().map(|(node, _)| *node));
        let has_reported = |id| match &record.state {
            NamespaceState::Settling { moved, .. } => moved.iter().any(|(node, _)| *node == id),
            _ => false,
        };
        for earlier in record.before() {
            let silent = Vec::from_iter(
                self.of(&earlier.nodes).filter(|member| member.node.is_silent()).map(|member| member.id),
            );
            let is_needed = |id: &&NodeId| silent.len() >= earlier.copies as usize || has_reported(**id);
            awaited.extend(
                silent
                    .iter()
                    .filter(is_needed)
                    .filter(|id| !record.members.contains(id) && !record.left.contains(id)),
            );
        }
        awaited.sort();
        awaited.dedup();
        for id in awaited {
            if self.shares.get(&id).is_some_and(|share| share.node.is_lost()) {
                self.block(
                    namespace,
                    id,
                    true,
                    format!(
                        "it may have writes that no other node has; start it, or give them up: duet node forget {id}"
                    ),
                );
            }
        }
    }

    fn block(&mut self, namespace: &Namespace, node: NodeId, awaits_writes: bool, why: String) {
        self.blocked.push(BlockedMove { namespace: namespace.name.clone(), node, awaits_writes, why });
    }

    fn of(&self, nodes: &[NodeId]) -> impl Iterator<Item = &Share<'a>> {
        nodes.iter().filter_map(|id| self.shares.get(id))
    }

    /// Returns the members that stay if one leaves.
    fn others(&self, namespace: &Namespace, leaver: NodeId) -> Vec<&'a Node> {
        self.of(namespace.record.target()).filter(|member| member.id != leaver).map(|member| member.node).collect()
    }
}

/// Returns whether a node can become a member, now or soon. A copy needs twice its size until it is compacted.
fn can_take(namespace: &Namespace, to: &Share<'_>, most_returns: u32) -> bool {
    let record = &namespace.record;
    let is_former = record.mode == Mode::Eventual && record.left.contains(&to.id);
    let can_return = || record.extension.returns.values().sum::<u32>() < most_returns && !record.holds(to.id);
    to.node.phase == NodePhase::Serving
        && to.node.is_fit(Horizon::All)
        && to.free / 2 >= namespace.bytes
        && !record.target().contains(&to.id)
        && (!is_former || can_return())
}

/// The same for a move that is not necessary. It leaves room for growth, and returns for repairs.
fn can_spare(namespace: &Namespace, to: &Share<'_>) -> bool {
    can_take(namespace, to, limits::RETURNS / 2) && to.free - 2 * namespace.bytes >= to.bytes / 4
}
