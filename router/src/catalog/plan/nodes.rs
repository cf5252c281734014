//! Plans that add, register, drain, replace and remove nodes.
//!
//! ```text
//!   added ─ first start ─► Serving ◄──► Draining, ReplacedBy
//!                             └──────────────┴─ no replicas ─► Leaving ─ no vote ─► removed
//! ```

use duet_proto::{
    Boot, DiskId, Error, NamespaceId, NamespaceName, NodeId, NodePhase, Resource, Site, check_address, limits,
};
use serde::{Deserialize, Serialize};

use super::{
    Goal, NAMESPACES_AT_ONCE, Plan, advice, changing, check, copy, counters, find, invalid, is_deleted_on,
    mark_deleted, members, owes, system_record,
};
use crate::{
    catalog::{Counters, Entry, Key, NamespaceRecord, NodePlacement, NodeRecord, NodeState, View},
    placement::VOTERS,
};

/// Plans a new node. It may have the address of the node `lost`.
pub(super) fn add(view: &View, address: &str, lost: Option<NodeId>) -> Result<Plan, Error> {
    check_address(address).map_err(|error| invalid(error.to_string()))?;
    match view.active().find(|(node, entry)| entry.record.address == address && Some(*node) != lost) {
        // The id was given out and never used. The request is probably a retry.
        Some((node, entry)) if entry.record.boot == Boot(0) => return Ok(Plan::new(Goal::Node(node))),
        Some((node, _)) => {
            let advice = advice::Advice::of(view).replace(node);
            let why = format!(
                "node {node} already has the address {address}; choose another one, unless that node is lost. {advice}"
            );
            return Err(invalid(why));
        }
        None => {}
    }
    check(Resource::Nodes, view.active().count() + 1, limits::NODES)?;
    let next = counters(view)?;
    let system = find(view, &NamespaceName::system())?;
    let node = next.record.node;
    let after = Counters { node: NodeId(node.0 + 1), ..*next.record };
    let record = NodeRecord::new(address.into());
    let members = system.record.members.iter().copied().chain([node]).collect();
    Ok(Plan::new(Goal::Node(node))
        .replace(Key::Next, Some(next), &after)
        .replace(Key::Node(node), None, &record)
        .replace(Key::Namespace(NamespaceName::system()), Some(system), &NamespaceRecord { members, ..copy(system) }))
}

/// Plans to take a node out of service, or to let it serve again.
pub(super) fn drain(view: &View, node: NodeId, drain: bool) -> Result<Plan, Error> {
    let plan = Plan::new(Goal::Done);
    if (phase(view, node)? != NodePhase::Serving) == drain {
        return Ok(plan);
    }
    if let NodePhase::ReplacedBy(unused) = phase(view, node)?
        && view.successor(node).is_none()
        && let Ok(removal) = remove(view, unused)
    {
        // In a step of its own, the removal would let the node count as drained, and its replicas would begin to move.
        return Ok(set_phase(removal, view, node, NodePhase::Serving));
    }
    set_phase(plan, view, node, if drain { NodePhase::Draining } else { NodePhase::Serving }).exclusive(view)
}

/// Plans a new node that gets the replicas of `node`. A repeated request returns the same successor.
pub(super) fn replace(view: &View, node: NodeId, address: Option<&str>, away: &[NodeId]) -> Result<Plan, Error> {
    let address_of = |node| view.nodes.get(&node).map_or("", |entry| &entry.record.address);
    if let NodePhase::ReplacedBy(successor) = phase(view, node)? {
        return match address_of(successor) {
            known if address.is_none_or(|address| address == known) => Ok(Plan::new(Goal::Node(successor))),
            known => Err(invalid(format!(
                "node {successor} at {known} already replaces node {node}; to choose another one: \
                 duet node remove {successor}"
            ))),
        };
    }
    let address = address.unwrap_or(address_of(node));
    if address == address_of(node) && !away.contains(&node) {
        let why = format!("node {node} still runs at {address}; stop it, or give the new node another address");
        return Err(changing(&NamespaceName::system(), &why));
    }
    let plan = add(view, address, Some(node))?;
    let Goal::Node(successor) = plan.goal else { return Ok(plan) };
    let plan = if plan.then.is_empty() { plan.exclusive(view)? } else { plan };
    Ok(set_phase(plan, view, node, NodePhase::ReplacedBy(successor)))
}

/// Returns the phase of a node, if it can still be changed.
fn phase(view: &View, node: NodeId) -> Result<NodePhase, Error> {
    Some(view.placement_of(node).phase)
        .filter(|phase| view.is_active(node) && *phase != NodePhase::Leaving)
        .ok_or(Error::NodeNotFound { node })
}

fn set_phase(plan: Plan, view: &View, node: NodeId, phase: NodePhase) -> Plan {
    plan.replace(
        Key::Placement(node),
        view.placements.get(&node),
        &NodePlacement { phase, ..view.placement_of(node) },
    )
}

/// Adds to a plan that a node is at this place.
pub(crate) fn with_site(plan: Plan, view: &View, node: NodeId, site: &Site) -> Plan {
    match view.placement_of(node) {
        known if known.site == *site => plan,
        known => plan.replace(
            Key::Placement(node),
            view.placements.get(&node),
            &NodePlacement { site: site.clone(), ..known },
        ),
    }
}

/// Plans the first step of a removal. The catalog's leader takes the node's vote away, and then plans [`remove`].
pub(crate) fn request_removal(view: &View, node: NodeId, away: &[NodeId]) -> Result<Plan, Error> {
    let removal = remove(view, node)?;
    let may_vote = view.started().any(|started| started == node);
    if removal.goal == Goal::Again || !may_vote {
        return Ok(removal);
    }
    let plan = Plan::new(Goal::Removed(node));
    if view.placement_of(node).phase == NodePhase::Leaving {
        return Ok(plan);
    }
    let others = Vec::from_iter(view.started().filter(|other| *other != node && phase(view, *other).is_ok()));
    let running = others.iter().filter(|other| !away.contains(other)).count();
    if running <= others.len().min(VOTERS) / 2 {
        let why = format!(
            "without node {node}, only {running} of {} nodes would run, which is no majority; \
             first start or remove the others",
            others.len()
        );
        return Err(changing(&NamespaceName::system(), &why));
    }
    set_phase(plan, view, node, NodePhase::Leaving).exclusive(view)
}

/// Plans the removal of a node, after which its peers refuse it.
pub(crate) fn remove(view: &View, node: NodeId) -> Result<Plan, Error> {
    let entry = view.nodes.get(&node);
    // A founder that was lost before it registered itself is still a member.
    let founds = view.namespace(&NamespaceName::system()).is_some_and(|system| system.record.members.contains(&node));
    let lost = || founds.then(|| NodeRecord::new(String::new())).ok_or(Error::NodeNotFound { node });
    let record = entry.map_or_else(lost, |entry| Ok(NodeRecord::clone(&entry.record)))?;
    if record.state == NodeState::Removed {
        return Ok(Plan::new(Goal::Done));
    }
    let users = view.namespaces.iter().filter(|(name, _)| !name.is_system());
    let (deleting, held): (Vec<_>, Vec<_>) = users
        .filter(|(_, entry)| entry.record.involved().contains(&node))
        .partition(|(_, entry)| is_deleted_on(entry, node));
    if let Some((first, entry)) = held.first() {
        let mut some = held.iter().take(5).map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        if held.len() > 5 {
            some += &format!(" and {} more", held.len() - 5);
        }
        let why = members::why_kept(first, &entry.record, node);
        return Err(invalid(format!("node {node} is still needed by {some}: {why}")));
    }
    let owed = |entry: &&Entry<NamespaceRecord>| entry.record.owed.iter().any(|(owed, _)| *owed == node);
    if let Some((name, _)) = view.namespaces.iter().find(|(_, entry)| owed(entry)) {
        return Err(invalid(owes(name, node)));
    }
    let system = find(view, &NamespaceName::system())?;
    let voters: Vec<_> = system.record.members.iter().copied().filter(|voter| *voter != node).collect();
    if voters.is_empty() {
        return Err(invalid(format!("node {node} is the last node of the cluster and cannot be removed")));
    }
    if !deleting.is_empty() {
        // The removed node never returns, so its replicas count as deleted. One transaction may not
        // suffice for all namespaces.
        let some = deleting.into_iter().take(NAMESPACES_AT_ONCE);
        return Ok(
            some.fold(Plan::new(Goal::Again), |plan, (name, entry)| mark_deleted(plan, view, name, entry, node))
        );
    }
    let record = NodeRecord { state: NodeState::Removed, ..record };
    let plan = Plan::new(Goal::Done).exclusive(view)?;
    let plan = if view.placements.contains_key(&node) { plan.delete(Key::Placement(node)) } else { plan };
    Ok(plan.replace(Key::Node(node), entry, &record).replace(
        Key::Namespace(NamespaceName::system()),
        Some(system),
        &NamespaceRecord { members: voters, ..copy(system) },
    ))
}

/// A start of a node, as it is registered in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Started {
    /// The address for peers and clients.
    pub(crate) address: String,
    /// The boot counter.
    pub(crate) boot: Boot,
    /// The disk.
    pub(crate) disk: DiskId,
}

/// The state of a node's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Registration {
    /// The start is registered.
    Done,
    /// This plan registers the start.
    Due(Plan),
    /// The view has no entry of this node yet.
    Unknown,
    /// The node may not take part, for this reason.
    Refused(String),
}

/// Plans the registration of a node's start. The first founder also writes the catalog's own
/// entries.
pub(crate) fn register(view: &View, node: NodeId, start: &Started, founders: &[NodeId]) -> Registration {
    let entry = view.nodes.get(&node);
    let boot = start.boot;
    match entry.map(|entry| &*entry.record) {
        Some(NodeRecord { state: NodeState::Removed, .. }) => {
            return Registration::Refused(format!(
                "this node was removed from the cluster. {}",
                advice::Advice::of(view).add()
            ));
        }
        Some(record) if record.boot > Boot(0) && record.disk != start.disk => {
            return Registration::Refused(another_disk(view, node));
        }
        Some(record) if record.boot > boot => {
            let why = format!(
                "the data directory is an old copy: the cluster has seen start {} of this node, but this is \
                 start {boot}. {}",
                record.boot,
                advice::Advice::of(view).replace(node)
            );
            return Registration::Refused(why);
        }
        Some(record) if record.boot == boot && record.address == start.address => return Registration::Done,
        None if !founders.contains(&node) => return Registration::Unknown,
        _ => {}
    }
    let record = NodeRecord { address: start.address.clone(), boot, disk: start.disk, state: NodeState::Active };
    let plan = Plan::new(Goal::Done).replace(Key::Node(node), entry, &record);
    let name = NamespaceName::system();
    if view.namespace(&name).is_none() {
        let next = Counters {
            node: NodeId(founders.iter().map(|node| node.0).max().unwrap_or_default() + 1),
            namespace: NamespaceId::FIRST_USER,
        };
        let system = system_record(founders);
        return Registration::Due(plan.replace(Key::Next, None, &next).replace(Key::Namespace(name), None, &system));
    }
    Registration::Due(plan)
}

/// Explains why a node with another disk may not use its previous id.
pub(crate) fn another_disk(view: &View, node: NodeId) -> String {
    let advice = advice::Advice::of(view).replace(node);
    format!(
        "the data directory is not the one that node {node} used before, so acknowledged writes could be lost. {advice}"
    )
}
