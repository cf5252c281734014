//! Plans that place namespaces: their members, and the moves of the placement driver.

use duet_proto::{Error, Level, Mode, NamespaceName, NamespaceSettings, NodeId, NodePhase, Resource, limits};

use super::{Goal, Plan, changing, check, copy, find, invalid, members, refuse_system, set_members, settings};
use crate::{
    catalog::{Electorate, Entry, Key, NamespaceRecord, View},
    placement::{Reason, Step, same_zone},
};

/// Replicas of a new namespace by default, if there are enough nodes.
const DEFAULT_REPLICAS: usize = 3;

/// Chooses nodes in different zones, and among those the ones with the fewest replicas. Nodes that are out of service or `away`
/// come last. If founders are still starting, the request must wait for them: otherwise a namespace that is created early
/// would have fewer replicas.
pub(super) fn choose_members(view: &View, replicas: Option<u32>, away: &[NodeId]) -> Result<Vec<NodeId>, Error> {
    let mut nodes = Vec::from_iter(view.started().map(|node| (node, view.placement_of(node))));
    // A node and its successor count as one.
    nodes.retain(|(node, placement)| placement.phase != NodePhase::Leaving && view.successor(*node).is_none());
    let founders = view.namespace(&NamespaceName::system()).map_or(&[][..], |entry| &entry.record.members);
    let starting = founders.iter().filter(|node| !view.nodes.contains_key(*node)).count();
    let wanted = replicas.map_or(DEFAULT_REPLICAS.min(nodes.len() + starting), |n| n as usize);
    check(Resource::Members, wanted, limits::MEMBERS)?;
    if wanted == 0 {
        return Err(invalid("a namespace needs at least 1 replica".into()));
    }
    if wanted > nodes.len() && wanted <= nodes.len() + starting {
        let why = format!(
            "{wanted} replicas are requested, but {starting} of the founders have not started yet; start them, \
             or request fewer replicas"
        );
        return Err(changing(&NamespaceName::system(), &why));
    }
    if wanted > nodes.len() {
        return Err(invalid(format!("{wanted} replicas are requested, but only {} nodes have started", nodes.len())));
    }
    let counts = view.replicas();
    for next in 0..wanted {
        let (chosen, rest) = nodes.split_at_mut(next);
        rest.sort_by_key(|(node, placement)| {
            let beside = chosen.iter().filter(|(_, other)| same_zone(&other.site, &placement.site)).count();
            (
                placement.phase != NodePhase::Serving,
                away.contains(node),
                beside,
                placement.site.tie_breaker,
                counts.get(node),
                *node,
            )
        });
    }
    let mut members = Vec::from_iter(nodes[..wanted].iter().map(|(node, _)| *node));
    members.sort();
    Ok(members)
}

/// Plans the members that an operator has named. The placement driver no longer changes them.
pub(super) fn fix_members(view: &View, name: &NamespaceName, members: &[NodeId]) -> Result<Plan, Error> {
    refuse_system(name)?;
    let entry = find(view, name)?;
    let mut record = copy(entry);
    record.extension.wanted = None;
    record.extension.displaced.clear();
    let mut plan = set_members(view, name, &Entry { record: record.clone().into(), ..*entry }, members)?;
    if plan.then.is_empty() && record != *entry.record {
        plan = plan.replace(Key::Namespace(name.clone()), Some(entry), &record);
    }

    let fixed = NamespaceSettings { automatic: false, ..view.settings_of(record.id).clone() };
    Ok(settings::store(plan, view, name, record.id, &fixed))
}

/// Plans to hold or to resume the placement driver.
pub(super) fn hold(view: &View, hold: bool) -> Result<Plan, Error> {
    let plan = Plan::new(Goal::Done);
    match (view.balance_held, hold) {
        (false, true) => plan.put(Key::BalanceHeld, &()).exclusive(view),
        (true, false) => plan.delete(Key::BalanceHeld).exclusive(view),
        _ => Ok(plan),
    }
}

/// Plans a move of the placement driver. Returns `None` if the catalog no longer has the state that the driver has `seen`.
pub(crate) fn move_replica(view: &View, seen: &View, name: &NamespaceName, step: &Step) -> Option<Plan> {
    let Step { from, to, .. } = *step;
    let entry = view.namespace(name)?;
    let id = entry.record.id;
    if entry.record != seen.namespace(name)?.record || view.settings_of(id) != seen.settings_of(id) {
        return None;
    }
    if view.balance_held || view.placement_of(to).phase != NodePhase::Serving {
        return None;
    }

    let target = entry.record.target();
    let plan = if target.contains(&from) {
        let members = Vec::from_iter(target.iter().map(|member| if *member == from { to } else { *member }));
        set_members(view, name, &Entry { record: displace(view, entry, step).into(), ..*entry }, &members)
    } else {
        add_member(view, name, entry, to)
    };
    Some(plan.ok()?.if_same_settings(view, id))
}

/// Remembers whose place a new member takes. A site may only have lost its link, and needs its replica in the next outage.
fn displace(view: &View, entry: &Entry<NamespaceRecord>, &Step { from, to, reason, .. }: &Step) -> NamespaceRecord {
    let mut record = copy(entry);
    let displaced = &mut record.extension.displaced;
    displaced.retain(|node, _| *node != to && view.is_active(*node));
    match displaced.values_mut().find(|substitute| **substitute == from) {
        Some(substitute) => *substitute = to,
        None if reason == Reason::Dead && view.cluster_level().level >= Level::TAGGED => {
            displaced.insert(from, to);
        }
        None => {}
    }
    record
}

/// Plans one step back to the redundancy that a namespace has lost.
fn add_member(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    node: NodeId,
) -> Result<Plan, Error> {
    let mut record = copy(entry);
    let nodes = super::checked_members(view, &[entry.record.target(), &[node]].concat())?;
    let copies = record.replication().copies.min(nodes.len() as u32);
    record.extension.wanted.take_if(|wanted| wanted.members as usize <= nodes.len());
    match record.mode {
        Mode::Strong => {
            set_members(view, name, &Entry { record: NamespaceRecord { copies, ..record }.into(), ..*entry }, &nodes)
        }
        Mode::Eventual => {
            members::retarget(view, name, &Entry { record: record.into(), ..*entry }, Electorate { nodes, copies })
        }
    }
}
