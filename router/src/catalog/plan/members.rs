//! Changes of the members and of `copies` in eventual namespaces. There are two phases, and each
//! step is one transaction on the namespace's entry. The entry contains all state of the change, so
//! any member can take the next step.
//!
//! ```text
//!            request with new members       the last one has its first copy
//!   Stable ───────────────────► Filling ──────────────────────────────┐
//!     ▲  └──────────────────────────────────────────────────────────► Settling
//!     │      request without new members                               │
//!     └────────────────────────────────────────────────────────────────┘
//!        enough earlier members follow the version, and every member has their writes
//! ```
//!
//! Each arrow raises the version. A new target in between raises it, too.

use std::collections::{BTreeMap, BTreeSet};

use duet_engine_eventual::{Change, Frontier};
use duet_proto::{Error, Mode, NamespaceName, NamespaceSettings, NodeId, limits};

use super::{Goal, Plan, changing, copy, find, invalid, refuse_system, settings};
use crate::catalog::{Electorate, Entry, Key, NamespaceRecord, NamespaceState, View};

/// Earlier sets of members for which a change may wait at the same time.
pub(crate) const MAX_EARLIER: usize = 8;

/// The durable state of a replica, as far as changes of the members depend on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipReport {
    /// The version of the members that the replica follows.
    pub(crate) version: u64,
    /// Whether the replica has its first copy.
    pub(crate) whole: bool,
    /// Its frontier when it began to follow that version.
    pub(crate) moved: Frontier,
    /// Its current frontier.
    pub(crate) frontier: Frontier,
}

/// Checks that `copies` is possible with these members.
pub(super) fn check_copies(copies: u32, members: &[NodeId]) -> Result<(), Error> {
    if copies == 0 || copies as usize > members.len() {
        let why =
            format!("{copies} copies are requested, but the namespace has {} members; use 1 to {0}", members.len());
        return Err(invalid(why));
    }
    Ok(())
}

/// Checks that these members suffice for the current `copies`.
pub(super) fn check_enough(copies: u32, nodes: &[NodeId]) -> Result<(), Error> {
    if copies as usize > nodes.len() {
        let why = format!(
            "copies = {copies}, but there would be only {} members; lower it first: duet ns set-copies",
            nodes.len()
        );
        return Err(invalid(why));
    }
    Ok(())
}

/// Plans another value of `copies`. 0 stands for `auto`, which promises only one copy to switches, moves and snapshots: without
/// an answer from a member, the others cannot know whether it has written alone.
pub(super) fn set_copies(view: &View, name: &NamespaceName, copies: u32) -> Result<Plan, Error> {
    let plan = set_least_copies(view, name, copies.max(1))?;
    let id = find(view, name)?.record.id;
    let settings = NamespaceSettings { one_copy: copies == 1, ..view.settings_of(id).clone() };
    Ok(settings::store(plan, view, name, id, &settings))
}

fn set_least_copies(view: &View, name: &NamespaceName, copies: u32) -> Result<Plan, Error> {
    refuse_system(name)?;
    let entry = find(view, name)?;
    let nodes = target(&entry.record).nodes;
    check_copies(copies, &nodes)?;
    let wanted = entry.record.replication().members;
    if copies > wanted {
        return Err(invalid(format!("{copies} copies are requested, but the namespace shrinks to {wanted} members")));
    }
    let mut record = copy(entry);
    record.extension.wanted.iter_mut().for_each(|wanted| wanted.copies = copies);
    let entry = &Entry { record: record.into(), ..*entry };
    if entry.record.mode == Mode::Eventual {
        return retarget(view, name, entry, Electorate { nodes, copies });
    }
    may_change(name, &entry.record)?;
    let plan = Plan::new(Goal::Namespace(name.clone()));
    if entry.record.copies == copies {
        return Ok(plan);
    }
    // In strong mode a majority syncs each write. The value applies after a switch.
    let record = NamespaceRecord { copies, version: entry.record.version + 1, ..copy(entry) };
    Ok(plan.replace(Key::Namespace(name.clone()), Some(entry), &record))
}

/// Plans other members.
pub(super) fn set_members(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    nodes: Vec<NodeId>,
) -> Result<Plan, Error> {
    let copies = target(&entry.record).copies;
    check_enough(copies, &nodes)?;

    retarget(view, name, entry, Electorate { nodes, copies })
}

/// Checks that no deletion or switch is in progress.
pub(super) fn may_change(name: &NamespaceName, record: &NamespaceRecord) -> Result<(), Error> {
    match record.state {
        NamespaceState::Deleting { .. } => Err(changing(name, "it is being deleted")),
        NamespaceState::Switching(_) => {
            let way = match record.mode {
                Mode::Eventual => format!("wait, or abort it: duet ns switch {name} --abort"),
                Mode::Strong => format!(
                    "this needs a majority of its members; if the majority is lost, delete the namespace: \
                     duet ns delete {name}"
                ),
            };
            Err(changing(name, &format!("it is being switched; {way}")))
        }
        _ => Ok(()),
    }
}

/// Returns the members and copies that the current change leads to, or the current ones.
pub(super) fn target(record: &NamespaceRecord) -> Electorate {
    match &record.state {
        NamespaceState::Moving { to, .. } => Electorate { nodes: to.clone(), copies: record.copies },
        NamespaceState::Filling { to, copies, .. } => Electorate { nodes: to.clone(), copies: *copies },
        _ => record.electorate(),
    }
}

pub(super) fn retarget(
    view: &View,
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    to: Electorate,
) -> Result<Plan, Error> {
    let plan = Plan::new(Goal::Namespace(name.clone()));
    may_change(name, &entry.record)?;
    if target(&entry.record) == to {
        return Ok(plan);
    }
    let before = entry.record.before().to_vec();
    let now = entry.record.electorate();
    // Removing members remains possible, because it can end changes that wait for a lost member.
    let less = to.copies <= now.copies && to.nodes.iter().all(|node| now.nodes.contains(node));
    if before.len() >= MAX_EARLIER && !less {
        let why = format!(
            "earlier changes still wait for members that cannot be reached; for a lost one, run: duet ns \
             forget {name} NODE"
        );
        return Err(changing(name, &why));
    }
    let mut record = copy(entry);
    record.version += 1;
    for node in to.nodes.iter().filter(|node| entry.record.left.contains(node)) {
        readmit(name, &mut record, *node)?;
    }
    if to.nodes.iter().any(|node| !record.members.contains(node)) {
        let Electorate { nodes, copies } = to;
        record.state = NamespaceState::Filling { to: nodes, copies, before, filled: Vec::new() };
    } else {
        put_in_force(&mut record, before, to);
    }
    // A node whose copy is called off may keep that copy, while the members forget tombstones without it.
    let dropped = &entry.record.involved() - &record.involved();
    leave(&mut record, dropped);
    Ok(plan.exclusive(view)?.replace(Key::Namespace(name.clone()), Some(entry), &record))
}

/// Gives a former member a new origin. With the old one, it would continue its own writes from the copy of another member.
/// A third member that lacks some of the writes before that point would not notice the gap.
fn readmit(name: &NamespaceName, record: &mut NamespaceRecord, node: NodeId) -> Result<(), Error> {
    let refuse = |remedy: &str| Err(invalid(format!("node {node} was a member of {name} before; {remedy}")));
    if record.involved().contains(&node) {
        return refuse("it can return once the current change of members is complete");
    }
    if record.extension.returns.values().sum::<u32>() >= limits::RETURNS {
        return refuse(&format!("after {} returns, switch the namespace to strong and back first", limits::RETURNS));
    }
    record.left.retain(|left| *left != node);
    *record.extension.returns.entry(node).or_default() += 1;
    Ok(())
}

/// Makes `to` the current members and copies. The previous ones join `before`, because they may
/// have acknowledged writes.
fn put_in_force(record: &mut NamespaceRecord, mut before: Vec<Electorate>, to: Electorate) {
    let now = record.electorate();
    if now != to && !before.contains(&now) {
        before.push(now);
    }
    record.members = to.nodes;
    record.copies = to.copies;
    record.state = match before.is_empty() {
        // The request returned to the current members before anything had changed.
        true => NamespaceState::Stable,
        false => NamespaceState::Settling { before, moved: Vec::new(), held: Vec::new() },
    };
}

/// Plans a member's report about its replica. If it completes a step, the same transaction takes
/// the next one. Returns `None` if the catalog knows the report already.
pub(crate) fn report_membership(
    name: &NamespaceName,
    entry: &Entry<NamespaceRecord>,
    me: NodeId,
    report: &MembershipReport,
) -> Option<Plan> {
    if report.version != entry.record.version {
        return None;
    }
    let mut record = copy(entry);
    match record.state.clone() {
        NamespaceState::Filling { to, copies, before, mut filled } => {
            if !report.whole || !to.contains(&me) || record.members.contains(&me) || filled.contains(&me) {
                return None;
            }
            filled.push(me);
            if to.iter().all(|node| record.members.contains(node) || filled.contains(node)) {
                record.version += 1;
                put_in_force(&mut record, before, Electorate { nodes: to, copies });
            } else {
                record.state = NamespaceState::Filling { to, copies, before, filled };
            }
        }
        NamespaceState::Settling { before, moved, held } => add_report(&mut record, before, moved, held, me, report),
        NamespaceState::Stable
        | NamespaceState::Moving { .. }
        | NamespaceState::Deleting { .. }
        | NamespaceState::Switching(_) => return None,
    }
    if record == *entry.record {
        return None;
    }
    Some(Plan::new(Goal::Done).replace(Key::Namespace(name.clone()), Some(entry), &record))
}

/// Adds a report to the state `Settling`.
fn add_report(
    record: &mut NamespaceRecord,
    before: Vec<Electorate>,
    moved: Vec<(NodeId, Frontier)>,
    held: Vec<(NodeId, Frontier)>,
    me: NodeId,
    report: &MembershipReport,
) {
    let mut moved: BTreeMap<_, _> = moved.into_iter().collect();
    let mut held: BTreeMap<_, _> = held.into_iter().collect();
    if before.iter().any(|electorate| electorate.nodes.contains(&me)) {
        moved.entry(me).or_insert_with(|| report.moved.clone());
    }
    if let Some(owed) = owed(record, &before, &moved)
        && record.members.contains(&me)
        && report.whole
        && report.frontier.covers(&owed)
        && !held.get(&me).is_some_and(|told| told.covers(&owed))
    {
        held.insert(me, report.frontier.clone());
    }
    conclude(record, before, moved, held);
}

fn changes(record: &NamespaceRecord, before: &[Electorate], moved: &BTreeMap<NodeId, Frontier>) -> Vec<Change> {
    let change = |electorate: &Electorate| Change {
        before: electorate.nodes.iter().copied().collect(),
        copies_before: electorate.copies,
        moved: moved.clone(),
        // Other nodes that have left are in none of these sets.
        lost: record.left.iter().copied().collect(),
    };
    before.iter().map(change).collect()
}

/// Returns the frontier that every member must reach before the change is complete. Returns `None`
/// while too few earlier members have reported.
fn owed(record: &NamespaceRecord, before: &[Electorate], moved: &BTreeMap<NodeId, Frontier>) -> Option<Frontier> {
    changes(record, before, moved).iter().map(Change::owed).try_fold(Frontier::default(), |mut all, owed| {
        all.join(&owed?);
        Some(all)
    })
}

/// Returns whether a change waits only for other nodes, so that this one has nothing to report
/// until the entry changes.
pub(crate) fn waits_for_others(record: &NamespaceRecord, me: NodeId) -> bool {
    match &record.state {
        NamespaceState::Filling { to, filled, .. } => {
            !to.contains(&me) || record.members.contains(&me) || filled.contains(&me)
        }
        NamespaceState::Settling { before, moved, held } => {
            let moved: BTreeMap<_, _> = moved.iter().cloned().collect();
            let has_moved = moved.contains_key(&me) || !before.iter().any(|earlier| earlier.nodes.contains(&me));
            let holds = |owed| held.iter().any(|(node, frontier)| *node == me && frontier.covers(&owed));
            has_moved && (!record.members.contains(&me) || owed(record, before, &moved).is_none_or(holds))
        }
        _ => true,
    }
}

/// Completes the change if all reports are there.
fn conclude(
    record: &mut NamespaceRecord,
    before: Vec<Electorate>,
    moved: BTreeMap<NodeId, Frontier>,
    held: BTreeMap<NodeId, Frontier>,
) {
    let members: BTreeSet<_> = record.members.iter().copied().collect();
    if changes(record, &before, &moved).iter().all(|change| change.complete(&members, &held)) {
        let gone = before.iter().flat_map(|electorate| &electorate.nodes).filter(|node| !members.contains(node));
        leave(record, gone.copied());
        record.version += 1;
        record.state = NamespaceState::Stable;
    } else {
        let moved = moved.into_iter().collect();
        let held = held.into_iter().collect();
        record.state = NamespaceState::Settling { before, moved, held };
    }
}

pub(super) fn leave(record: &mut NamespaceRecord, gone: impl IntoIterator<Item = NodeId>) {
    let left: BTreeSet<_> = record.left.iter().copied().chain(gone).collect();
    record.left = left.into_iter().collect();
}

/// Stops waiting for a former member. Returns false if no change waits for `node`. Its earlier
/// reports no longer count, because other members cannot get its writes any more.
pub(super) fn give_up(record: &mut NamespaceRecord, node: NodeId) -> bool {
    let former = record.before().iter().any(|electorate| electorate.nodes.contains(&node));
    if !former || record.members.contains(&node) || target(record).nodes.contains(&node) {
        return false;
    }
    leave(record, [node]);
    if let NamespaceState::Settling { before, moved, held } = record.state.clone() {
        let moved = moved.into_iter().filter(|(moved, _)| *moved != node).collect();
        conclude(record, before, moved, held.into_iter().collect());
    }
    true
}

/// Explains why a namespace still needs a node, and what an administrator can do about it.
pub(super) fn why_kept(name: &NamespaceName, record: &NamespaceRecord, node: NodeId) -> String {
    if target(record).nodes.contains(&node) {
        format!(
            "move its replicas first (duet node drain {node}), or choose other members: duet ns replicas {name} …"
        )
    } else if !record.involved().contains(&node) {
        format!("{name} does not wait for node {node}")
    } else if record.mode == Mode::Strong {
        format!(
            "{name} changes its members as soon as a majority of them is reachable; if the majority is lost, \
             delete the namespace: duet ns delete {name}"
        )
    } else if record.members.contains(&node) {
        format!(
            "node {node} is a member of {name} until the new members have their first copies (duet ns show \
             {name}); if no member is left to copy from, delete the namespace: duet ns delete {name}"
        )
    } else if record.left.contains(&node) {
        format!("{name} no longer waits for it, but its change of members waits for others (duet ns show {name})")
    } else {
        format!(
            "{name} waits for writes that only this node may have; if the node is lost, give them up: duet ns \
             forget {name} {node}"
        )
    }
}

#[cfg(test)]
mod tests;
