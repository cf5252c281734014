//! The members of a namespace in one version of the catalog, and the condition for the end of a
//! change (rule 8).

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{NodeId, origin};
use serde::{Deserialize, Serialize};

use crate::Frontier;

/// The members of a namespace in one version of its catalog entry, each by its [`origin`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The version. It rises with each change. Copies count only between members with the same
    /// version.
    pub version: u64,
    /// The nodes with a replica of the namespace, including joining ones.
    pub nodes: BTreeSet<NodeId>,
    /// The number of members that must sync a write before it is acknowledged.
    pub copies: u32,
    /// During a change: the members before it. Their messages are still accepted, but they take no
    /// writes unless they stay.
    pub leaving: BTreeSet<NodeId>,
    /// Whether an absent member may still bring late writes. No tombstone may be forgotten then.
    pub keep_tombstones: bool,
}

impl Members {
    /// Returns whether messages of `node` are accepted.
    #[must_use]
    pub fn hears(&self, node: NodeId) -> bool {
        self.nodes.contains(&node) || self.leaving.contains(&node)
    }

    /// Returns the origin of a node among the members and the leaving ones.
    #[must_use]
    pub fn origin_of(&self, node: NodeId) -> Option<NodeId> {
        self.everyone().find(|member| origin::node(*member) == node)
    }

    /// Returns all nodes whose reports are needed before a tombstone is forgotten.
    pub fn everyone(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.union(&self.leaving).copied()
    }
}

/// The coordinator's knowledge of a change of the members.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The members before the change.
    pub before: BTreeSet<NodeId>,
    /// The number of copies required before the change.
    pub copies_before: u32,
    /// The old members that have moved to the new version, each with its durable frontier at that
    /// time.
    pub moved: BTreeMap<NodeId, Frontier>,
    /// The old members that an operator has declared lost.
    pub lost: BTreeSet<NodeId>,
}

impl Change {
    /// Returns the frontier that every new member must reach before the change is complete, or
    /// `None` if too few members have moved to compute it.
    ///
    /// An acknowledged write of the old version was on `copies` members that had not moved yet.
    /// Among more than `members − copies` members, at least one of those is included. So the join
    /// of the recorded frontiers covers the write. A lost member does not count as moved. But when
    /// all others have moved, there is no member left to wait for. Then only the writes whose
    /// copies were all on lost members are not covered.
    #[must_use]
    pub fn owed(&self) -> Option<Frontier> {
        let moved = self.before.iter().filter_map(|node| self.moved.get(node));
        let enough = self.before.len().saturating_sub(self.copies_before.max(1) as usize);
        let mut owed = Frontier::default();
        let count = moved.inspect(|frontier| owed.join(frontier)).count();
        let all = self.before.iter().all(|node| self.moved.contains_key(node) || self.lost.contains(node));
        (count > enough || all).then_some(owed)
    }

    /// Returns whether the leaving members may go: enough old members have moved, and every new
    /// member has reached their recorded frontiers. `held` has the durable frontiers that were
    /// reported in the new version.
    #[must_use]
    pub fn complete(&self, after: &BTreeSet<NodeId>, held: &BTreeMap<NodeId, Frontier>) -> bool {
        self.owed().is_some_and(|owed| after.iter().all(|node| held.get(node).is_some_and(|f| f.covers(&owed))))
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Hlc;

    use super::*;

    fn nodes(ids: &[u32]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_change_waits_for_enough_old_and_all_new_members() {
        let at = |hlc| Frontier::from_iter([(NodeId(1), Hlc(hlc))]);
        let mut change = Change { before: nodes(&[1, 2, 3]), copies_before: 2, ..Change::default() };
        change.moved.insert(NodeId(2), at(5));
        change.moved.insert(NodeId(9), at(50));
        assert_eq!(change.owed(), None, "one of three could have missed a write that the two others hold");
        change.moved.insert(NodeId(3), at(7));
        assert_eq!(change.owed(), Some(at(7)));
        let mut held = BTreeMap::from([(NodeId(2), at(7)), (NodeId(3), at(8))]);
        assert!(!change.complete(&nodes(&[2, 3, 4]), &held));
        held.insert(NodeId(4), at(6));
        assert!(!change.complete(&nodes(&[2, 3, 4]), &held));
        held.insert(NodeId(4), at(7));
        assert!(change.complete(&nodes(&[2, 3, 4]), &held));
    }

    #[test]
    fn a_lost_member_is_not_awaited_and_does_not_count_as_moved() {
        let at = |hlc| Frontier::from_iter([(NodeId(1), Hlc(hlc))]);
        let lost = nodes(&[3]);
        let mut change = Change { before: nodes(&[1, 2, 3]), copies_before: 2, lost, ..Change::default() };
        change.moved.insert(NodeId(1), at(5));
        assert_eq!(change.owed(), None, "2 may hold the other copy of what 3 held");
        change.moved.insert(NodeId(2), at(7));
        assert_eq!(change.owed(), Some(at(7)));
        let alone = Change { copies_before: 1, ..change };
        assert_eq!(alone.owed(), Some(at(7)));
    }
}
