//! The choice of the catalog's voters.

use std::collections::BTreeSet;

use duet_proto::{NodeId, NodePhase, Zone};

use super::{Node, Nodes, same_zone};

/// The greatest number of voters.
pub(crate) const VOTERS: usize = 5;

/// Returns the nodes that should vote. Among equals, the `current` voters and their `leader` stay. Nodes that are `away` get no
/// new vote, because they could not catch up. The zone `home` keeps the majority, as long as it has two nodes.
pub(crate) fn choose_voters(
    nodes: &Nodes,
    current: &BTreeSet<NodeId>,
    leader: NodeId,
    away: &[NodeId],
    home: Option<&Zone>,
) -> BTreeSet<NodeId> {
    let can_vote = |id: &NodeId| nodes.contains_key(id) && (current.contains(id) || !away.contains(id));
    let stays = |node: &Node| match node.phase {
        NodePhase::Leaving => false,
        NodePhase::ReplacedBy(successor) => !can_vote(&successor) || nodes[&successor].phase == NodePhase::Leaving,
        NodePhase::Serving | NodePhase::Draining => true,
    };
    let mut order = Vec::from_iter(nodes.iter().filter(|(id, node)| can_vote(id) && stays(node)));
    let in_zone = |some: &[(&NodeId, &Node)], node: &Node| {
        some.iter().filter(|(_, other)| same_zone(&other.site, &node.site)).count()
    };
    let is_at_home = |node: &Node| home.is_some() && node.site.zone.as_ref() == home && !is_retired(node);
    let at_home = match order.iter().filter(|(_, node)| is_at_home(node)).count() {
        0 | 1 => 0,
        nodes => nodes.min(VOTERS / 2 + 1),
    };
    for next in 0..order.len().min(VOTERS) {
        let (chosen, rest) = order.split_at_mut(next);
        rest.sort_by_key(|(id, node)| {
            let is_outgoing = node.phase != NodePhase::Serving;
            (
                node.is_lost(),
                is_retired(node),
                next < at_home && !is_at_home(node),
                in_zone(chosen, node),
                node.is_silent(),
                is_outgoing,
                !current.contains(id),
                **id != leader,
            )
        });
    }

    // A third voter never lowers the number of failures that two survive, so it may be a retired one.
    let serving = order.iter().filter(|(_, node)| !is_retired(node)).count();
    let most = if at_home > 0 { 2 * at_home - 1 } else { VOTERS };
    let wanted = if serving == 1 { 1 } else { serving.clamp(3, most) };
    let has_majority = |count: &usize| {
        2 * order.iter().take(*count).filter(|(id, _)| !away.contains(id)).count() > order.len().min(*count)
    };
    order.truncate((wanted..VOTERS).find(has_majority).unwrap_or(VOTERS));

    // With nodes in the zones a, a, a, b and c, three voters survive the loss of any zone, and five do not.
    let survive_any_zone =
        |voters: &[(&NodeId, &Node)]| voters.iter().all(|(_, node)| 2 * in_zone(voters, node) < voters.len());
    if order.len() > 3 && !survive_any_zone(&order) && survive_any_zone(&order[..3]) {
        order.truncate(3);
    }
    order.into_iter().map(|(id, _)| *id).collect()
}

/// Returns whether a node is dead, or may be stopped for good at any moment.
fn is_retired(node: &Node) -> bool {
    node.is_lost() || node.phase != NodePhase::Serving && node.is_empty
}
