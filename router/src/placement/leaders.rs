//! The transfers of leadership: first to the members that suit best, and then from busy nodes to idle ones.
//!
//! A busy node may share no namespace with an idle one. A chain of transfers then passes one leadership along.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use duet_proto::{NodeId, NodePhase};

use super::{Facts, Horizon, Namespace, Node, Reason, Step};
use crate::catalog::NamespaceState;

/// After so many transfers, the others wait for the next plan. Each one delays the writes of its namespace for a moment.
const TRANSFERS: usize = 128;

/// Returns the transfers, for other namespaces than those in `moving`.
pub(super) fn plan(facts: &Facts, moving: &[Step], horizon: Horizon) -> Vec<Step> {
    let most = if horizon == Horizon::Now { TRANSFERS } else { usize::MAX };
    let mut leaders = Leaders { taken: moving.iter().map(|step| step.namespace).collect(), ..Leaders::default() };
    facts
        .namespaces
        .iter()
        .filter_map(|namespace| namespace.leader)
        .for_each(|leader| *leaders.counts.entry(leader).or_default() += 1);
    for (at, namespace) in facts.namespaces.iter().enumerate() {
        let Some((&from, leader)) = namespace.leader.and_then(|leader| facts.nodes.get_key_value(&leader)) else {
            continue;
        };
        if namespace.record.state != NamespaceState::Stable
            || namespace.resting
            || leaders.taken.contains(&at)
            || leaders.steps.len() >= most
        {
            continue;
        }
        let followers =
            namespace.current.iter().filter(|id| **id != from).filter_map(|id| facts.nodes.get_key_value(id));
        let followers =
            followers.filter(|(_, node)| node.is_fit(horizon)).map(|(id, node)| (objection(namespace, node), *id));
        let present = objection(namespace, leader);
        let better = followers
            .clone()
            .filter(|(objection, _)| *objection < present)
            .min_by_key(|(objection, to)| (*objection, leaders.count(*to)));
        match present.zip(better) {
            Some(((_, reason), (_, to))) => leaders.take(Step { namespace: at, from, to, reason }),
            None => {
                for (_, to) in followers.filter(|(objection, _)| *objection == present) {
                    leaders.options.entry(from).or_default().entry(to).or_default().push(at);
                }
            }
        }
    }
    while leaders.steps.len() < most
        && let Some(chain) = leaders.next_chain()
    {
        chain.into_iter().for_each(|step| leaders.take(step));
    }
    leaders.steps
}

/// Returns the gravest reason against a node as the leader, after its rank.
fn objection(namespace: &Namespace, node: &Node) -> Option<(u8, Reason)> {
    if node.site.tie_breaker {
        Some((3, Reason::TieBreaker))
    } else if node.phase != NodePhase::Serving {
        Some((2, Reason::Drained))
    } else {
        (!namespace.prefers(node)).then_some((1, Reason::LeaderZone))
    }
}

/// The leaders as they will be after the planned transfers.
#[derive(Default)]
struct Leaders {
    counts: BTreeMap<NodeId, usize>,
    /// For each leader and each other node, the namespaces that this node could lead as well.
    options: BTreeMap<NodeId, BTreeMap<NodeId, Vec<usize>>>,
    /// The namespaces that have a move in this plan.
    taken: BTreeSet<usize>,
    steps: Vec<Step>,
}

impl Leaders {
    fn count(&self, node: NodeId) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    fn take(&mut self, step: Step) {
        *self.counts.entry(step.from).or_default() -= 1;
        *self.counts.entry(step.to).or_default() += 1;
        self.taken.insert(step.namespace);
        for namespaces in self.options.entry(step.from).or_default().values_mut() {
            while namespaces.pop_if(|at| self.taken.contains(at)).is_some() {}
        }
        self.steps.push(step);
    }

    /// Returns transfers that relieve the busiest node that can be relieved.
    fn next_chain(&self) -> Option<Vec<Step>> {
        let mut nodes = Vec::from_iter(self.options.keys().copied());
        nodes.sort_by_key(|node| Reverse(self.count(*node)));
        // If a search fails, the nodes that it has reached are of no use to a less busy node either.
        let mut reached = BTreeSet::new();
        nodes.into_iter().find_map(|busy| self.shortest_chain(busy, &mut reached))
    }

    /// Searches for a node with at least two leaders less, and a twentieth less.
    fn shortest_chain(&self, busy: NodeId, reached: &mut BTreeSet<NodeId>) -> Option<Vec<Step>> {
        let most = self.count(busy).checked_sub((self.count(busy) / 20).max(2))?;
        let mut chains = VecDeque::from_iter(reached.insert(busy).then_some((busy, Vec::new())));
        while let Some((from, chain)) = chains.pop_front() {
            let options = self.options.get(&from).into_iter().flatten();
            let mut steps = Vec::from_iter(options.filter_map(|(&to, namespaces)| {
                Some(Step { namespace: *namespaces.last()?, from, to, reason: Reason::Leaders })
            }));
            steps.sort_by_key(|step| self.count(step.to));
            for step in steps.into_iter().filter(|step| reached.insert(step.to)) {
                let chain = [&chain[..], &[step]].concat();
                if self.count(step.to) <= most {
                    return Some(chain);
                }
                chains.push_back((step.to, chain));
            }
        }
        None
    }
}
