//! Plans that place namespaces: their members, and the moves of the placement driver.

use duet_proto::{
    Error, Mode, NamespaceName, NamespaceSettings, NodeId, NodePhase, Resource, limits, snapshot::Replication,
};

use super::{Goal, Plan, changing, check, copy, find, invalid, members, owes, refuse_system, set_members, settings};
use crate::{
    catalog::{Electorate, Entry, Key, NamespaceRecord, View},
    placement::{Reason, Step, same_zone},
};

/// Chooses nodes in different zones, and among those the ones with the fewest replicas. Nodes that are out of service or `away`
/// come last. If founders are still starting, the request must wait for them: otherwise a namespace that is created early
/// would have fewer replicas. The default number does not wait for a founder that is away, and grows later.
pub(super) fn choose_members(view: &View, replicas: Option<u32>, away: &[NodeId]) -> Result<Vec<NodeId>, Error> {
    let mut nodes = Vec::from_iter(view.started().map(|node| (node, view.placement_of(node))));
    // A node and its successor count as one.
    nodes.retain(|(node, placement)| placement.phase != NodePhase::Leaving && view.successor(*node).is_none());
    let starting = view.starting_founders().count();
    let coming = view.starting_founders().filter(|node| !away.contains(node)).count();
    let wanted = replicas.map_or(limits::DEFAULT_MEMBERS.min(nodes.len() + coming), |n| n as usize);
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
    let mut leavers = entry.record.target().iter().filter(|node| !members.contains(node));
    if let Some(node) = leavers.find(|node| entry.record.is_owed(**node)) {
        return Err(invalid(owes(name, *node)));
    }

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

/// Plans a number of members. The placement driver chooses the nodes.
pub(super) fn set_replicas(view: &View, name: &NamespaceName, replicas: u32) -> Result<Plan, Error> {
    refuse_system(name)?;
    let entry = find(view, name)?;
    members::may_change(name, &entry.record)?;

    let most = view.started().count().clamp(limits::DEFAULT_MEMBERS, limits::MEMBERS);
    if !(1..=most).contains(&(replicas as usize)) {
        return Err(invalid(format!("{replicas} replicas are requested, but this cluster allows 1 to {most}")));
    }
    let target = members::target(&entry.record);
    if replicas < target.copies {
        let copies = target.copies;
        return Err(invalid(format!("copies = {copies} needs as many replicas; lower it first: duet ns set-copies")));
    }

    let mut record = copy(entry);
    let copies = record.extension.wanted.map_or(target.copies, |wanted| wanted.copies.min(replicas));
    record.extension.wanted =
        (replicas as usize != target.nodes.len()).then_some(Replication { members: replicas, copies });
    let plan =
        Plan::new(Goal::Namespace(name.clone())).amend(Key::Namespace(name.clone()), Some(entry), |_| Some(record));

    let id = entry.record.id;
    Ok(settings::store(plan, view, name, id, &NamespaceSettings { automatic: true, ..view.settings_of(id).clone() }))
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
pub(crate) fn move_replica(view: &View, seen: &View, name: &NamespaceName, step: &Step, now_ms: u64) -> Option<Plan> {
    let Step { from, to, .. } = *step;
    let entry = view.namespace(name)?;
    let id = entry.record.id;
    if entry.record != seen.namespace(name)?.record || view.settings_of(id) != seen.settings_of(id) {
        return None;
    }
    if view.balance_held || view.placement_of(to).phase != NodePhase::Serving && step.reason != Reason::LateWrites {
        return None;
    }

    let target = entry.record.target();
    let plan = if step.reason == Reason::StuckSwitch {
        super::switch::abort(view, name, now_ms)
    } else if step.reason == Reason::Surplus {
        remove_member(view, name, entry, from)
    } else if target.contains(&from) {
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
        None if reason == Reason::Dead => {
            displaced.insert(from, to);
        }
        None => {}
    }
    record
}

fn remove_member(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    node: NodeId,
) -> Result<Plan, Error> {
    let mut record = copy(entry);
    let nodes = Vec::from_iter(record.target().iter().copied().filter(|member| *member != node));
    record.extension.wanted.take_if(|wanted| wanted.members as usize == nodes.len());
    record.extension.displaced.retain(|displaced, substitute| *substitute != node && !nodes.contains(displaced));
    set_members(view, name, &Entry { record: record.into(), ..*entry }, &nodes)
}

/// Plans one more member. If that is more than the namespace wants, another one leaves later.
fn add_member(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    node: NodeId,
) -> Result<Plan, Error> {
    let mut record = copy(entry);
    let nodes = super::checked_members(view, &[entry.record.target(), &[node]].concat())?;
    let copies = record.replication().copies.min(nodes.len() as u32);
    record.extension.wanted = Some(record.replication()).filter(|wanted| wanted.members as usize != nodes.len());
    match record.mode {
        Mode::Strong => {
            set_members(view, name, &Entry { record: NamespaceRecord { copies, ..record }.into(), ..*entry }, &nodes)
        }
        Mode::Eventual => {
            members::retarget(view, name, &Entry { record: record.into(), ..*entry }, Electorate { nodes, copies })
        }
    }
}
