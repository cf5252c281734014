//! Plans that take lost nodes out of the catalog. Each namespace is left in an ordinary change of members, which the survivors
//! complete by themselves.

use duet_proto::{
    Error, Mode, NamespaceId, NamespaceName, NodeId,
    recovery::{Copies, Generation, Recovered},
    revision,
};

use super::{Goal, NAMESPACES_AT_ONCE, Plan, counters, members, nodes, restore, switch};
use crate::catalog::{Counters, Electorate, Key, NamespaceRecord, NamespaceState, View};

/// The ids of namespaces, and the versions of members, that only the lost nodes may have given out.
const GAP: u64 = 1000;
/// The recoveries that an entry lists.
const RECOVERIES: usize = 4;

/// Plans the next transaction of a recovery. It changes nothing if there is none. The text names the step.
pub(crate) fn repair(
    view: &View,
    generation: &Generation,
    all: &[Copies],
    now_ms: u64,
) -> Result<(Plan, String), Error> {
    let mut plan = Plan::new(Goal::Again);
    let next = counters(view)?;
    if view.generation.as_ref().map_or(0, |known| known.record.number) < generation.number {
        let after = Counters {
            node: next.record.node.max(generation.first_new),
            namespace: NamespaceId(restore::first_id(&next.record, now_ms).0 + GAP),
        };
        let plan = plan.replace(Key::Generation, view.generation.as_ref(), generation);
        let lost =
            Vec::from_iter(view.active().map(|(node, _)| node.0).filter(|node| generation.is_lost(NodeId(*node))));
        return Ok((plan.replace(Key::Next, Some(next), &after), format!("lost nodes {lost:?}")));
    }
    let due = all.iter().filter_map(|copies| {
        let (name, record) = view.by_id(copies.namespace)?;
        (record.version == copies.version
            && !name.is_system()
            && !matches!(record.state, NamespaceState::Deleting { .. }))
        .then_some((name, copies))
    });
    let mut names = Vec::new();
    for (name, copies) in due.take(NAMESPACES_AT_ONCE) {
        names.push(name.as_str());
        let entry = &view.namespaces[name];
        plan = plan.replace(Key::Namespace(name.clone()), Some(entry), &repaired(&entry.record, generation, copies));
        if copies.whole.is_empty() {
            plan = plan.note_revision(copies.namespace, revision::above(view.last_revision(name), now_ms));
        }
    }
    if !names.is_empty() {
        return Ok((plan, format!("repair {}", names.join(", "))));
    }
    let known = view.namespace(&NamespaceName::system()).into_iter().flat_map(|system| &system.record.members);
    for node in known.filter(|node| generation.is_lost(**node)) {
        if let Ok(removal) = nodes::remove(view, *node) {
            let step = if removal.goal == Goal::Again { "give up the deleted replicas of" } else { "remove" };
            return Ok((Plan { goal: Goal::Again, ..removal }, format!("{step} node {node}")));
        }
    }
    Ok((plan, String::new()))
}

fn repaired(before: &NamespaceRecord, generation: &Generation, copies: &Copies) -> NamespaceRecord {
    let mut record = NamespaceRecord { version: before.version + GAP, ..before.clone() };
    if copies.whole.is_empty() {
        return NamespaceRecord {
            members: before.involved().into_iter().collect(),
            copies: 1,
            owed: Vec::new(),
            state: NamespaceState::Deleting { gone: Vec::new() },
            ..record
        };
    }
    let works = |node: &NodeId| !generation.is_lost(*node) && !copies.failed.contains(node);
    record.members.retain(works);
    if !record.members.iter().any(|member| copies.whole.contains(member)) {
        record.members.extend(&copies.whole);
        record.members.sort();
    }
    record.owed.retain(|(node, _)| works(node));
    record.copies = before.copies.min(record.members.len() as u32);
    record.extension.wanted =
        Some(before.replication()).filter(|wanted| wanted.members as usize > record.members.len());
    let recoveries = &mut record.extension.recoveries;
    if recoveries.last().is_none_or(|last| last.generation.number < generation.number) {
        recoveries.push(Recovered { generation: generation.clone(), coverage: copies.coverage.clone() });
        recoveries.drain(..recoveries.len().saturating_sub(RECOVERIES));
    }
    record.state = match (before.mode, &before.state) {
        // A switch to strong is given up. Each acknowledged write may now have a single copy.
        (Mode::Eventual, _) => NamespaceState::Settling {
            before: vec![Electorate { nodes: copies.whole.clone(), copies: 1 }],
            moved: Vec::new(),
            held: Vec::new(),
        },
        // A seal cannot be undone, even if the catalog has lost the request for it.
        (Mode::Strong, state) if copies.sealed || matches!(state, NamespaceState::Switching(_)) => {
            NamespaceState::Switching(switch::begin(Mode::Strong, Vec::new()))
        }
        (Mode::Strong, _) => NamespaceState::Moving {
            to: record.members.clone(),
            also: before.involved().into_iter().filter(works).collect(),
        },
    };
    let dropped = &before.involved() - &record.involved();
    members::leave(&mut record, dropped);
    record
}
