//! The fence between a strong namespace and the one that replaces it. Without it:
//!
//! ```text
//!   {3,4,5}: 4 and 5 are cut off from the catalog ─ a restore gives the name to {1,2,3} ─ both sides grant one lock
//! ```
//!
//! The entry belongs to the name, so it also holds back a second restore, or a new namespace after a deletion.

use duet_proto::{Mode, NamespaceId, NamespaceName, NodeId};

use super::{Goal, Plan};
use crate::catalog::{HeldLocks, Key, Predecessor, View};

/// Returns the namespace that would have to end if this name were replaced now.
pub(crate) fn of(view: &View, name: &NamespaceName) -> Option<Predecessor> {
    // While an earlier one is awaited, the present namespace has never served.
    awaited(view, name).or_else(|| {
        let record = view.namespace(name).map(|entry| &entry.record).filter(|record| record.mode == Mode::Strong)?;
        let members = record.involved().into_iter().collect();
        with_quorum(view, Predecessor { id: record.id, members, quorum: record.least_quorum() })
    })
}

/// Returns the replaced namespace with this name, if it may still serve.
pub(crate) fn awaited(view: &View, name: &NamespaceName) -> Option<Predecessor> {
    with_quorum(view, Predecessor::clone(&view.predecessors.get(name)?.record))
}

/// Adds the fence to the plan that replaces a namespace.
pub(super) fn await_end(plan: Plan, view: &View, name: &NamespaceName) -> Plan {
    plan.amend(Key::Predecessor(name.clone()), view.predecessors.get(name), |_| of(view, name))
}

/// Plans a node's report that it has no replica of a namespace. Returns `None` if no fence waits for that.
pub(crate) fn replica_removed(view: &View, id: NamespaceId, node: NodeId) -> Option<Plan> {
    let (name, entry) =
        view.predecessors.iter().find(|(_, entry)| entry.record.id == id && entry.record.members.contains(&node))?;
    let mut left = Predecessor::clone(&entry.record);
    left.members.retain(|member| *member != node);
    Some(Plan::new(Goal::Done).amend(Key::Predecessor(name.clone()), Some(entry), |_| with_quorum(view, left)))
}

/// Plans a change of the locks that the earlier namespaces of a name have left. Holders that have ended leave the entry.
pub(crate) fn change_locks(
    view: &View,
    name: &NamespaceName,
    now_ms: u64,
    change: impl FnOnce(&mut HeldLocks),
) -> Plan {
    Plan::new(Goal::Done).amend(Key::HeldLocks(name.clone()), view.held_locks.get(name), |locks| {
        let mut locks = locks.unwrap_or_default();
        change(&mut locks);
        locks.remaining(now_ms)
    })
}

/// Tells an operator what a fence waits for.
pub(crate) fn explain(predecessor: &Predecessor) -> String {
    let nodes = Vec::from_iter(predecessor.members.iter().map(ToString::to_string)).join(", ");
    format!(
        "the earlier data may still be served by the nodes {nodes}; start or connect them, \
         or if they are lost for good, run duet recover"
    )
}

/// Leaves out the nodes that an operator has given up. Returns `None` if the others are no quorum.
fn with_quorum(view: &View, mut predecessor: Predecessor) -> Option<Predecessor> {
    let is_lost = |node| view.generation.as_ref().is_some_and(|generation| generation.record.is_lost(node));
    predecessor.members.retain(|node| view.is_active(*node) && !is_lost(*node));
    (predecessor.members.len() >= predecessor.quorum as usize).then_some(predecessor)
}
