//! The identity of a cluster. A name and an authority are none, because a cluster for a restore reuses both.
//!
//! Each disk has a random id, so the disks of the founders tell one founding from all others. Every release has stored them,
//! so an upgraded cluster has its identity without a migration.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Boot, DiskId, NodeId, tagged::tagged};

/// The founders of a cluster with their disks. A catalog lacks the disk of a founder that never registered itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding(pub BTreeMap<NodeId, Option<DiskId>>);

impl Founding {
    /// Returns whether both describe the same cluster. All catalogs of a cluster have the founder that registered first.
    #[must_use]
    pub fn is_same(&self, other: &Founding) -> bool {
        let mut common = self.0.values().zip(other.0.values()).filter_map(|(one, other)| one.zip(*other)).peekable();
        self.0.keys().eq(other.0.keys()) && common.peek().is_some() && common.all(|(one, other)| one == other)
    }
}

impl From<&BTreeMap<NodeId, DiskId>> for Founding {
    fn from(founders: &BTreeMap<NodeId, DiskId>) -> Founding {
        Founding(founders.iter().map(|(node, disk)| (*node, Some(*disk))).collect())
    }
}

tagged! {
    /// The end of a node's greeting, for peers and for clients. Tag 3 is not used any more.
    pub struct GreetingFields {
        /// The founding of its cluster. A node with an empty disk has none.
        optional 1 => founding: Option<Founding>,
        /// The [age](ClusterIdentity::founded_ms) of that cluster.
        optional 2 => founded_ms: u64,
        /// The nodes that it knows. Only peers get this.
        optional 4 => known: Option<KnownNodes>,
        /// The steps of the cluster's clocks. Only clients get this.
        optional 5 => clock_steps: crate::ClockSteps,
        /// Its earlier starts, each with the position that its log had reached when the next one began. Only peers get this.
        optional 6 => earlier_starts: Vec<(crate::Process, u64)>,
    }
}

/// The nodes in the catalog of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNodes {
    /// The number of recoveries. The catalog may lose nodes in each of them.
    pub generation: u32,
    /// The [disks](ClusterIdentity::disks) of the nodes.
    pub disks: BTreeMap<NodeId, DiskId>,
}

/// The knowledge by which a node tells its peers from the nodes of other clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The founding, once this node belongs to a cluster.
    pub founding: Option<Founding>,
    /// The disks of the founders, and of all nodes in its catalog.
    pub disks: BTreeMap<NodeId, DiskId>,
    /// The latest start of each node in its catalog.
    pub boots: BTreeMap<NodeId, Boot>,
    /// The nodes that were removed.
    pub removed: BTreeSet<NodeId>,
    /// The time at which the cluster has got its secret, in milliseconds since 1970. Of two clusters with one name, clients
    /// choose the later one.
    pub founded_ms: u64,
}

impl ClusterIdentity {
    /// Returns whether a node with this founding belongs to another cluster. A node with an empty disk has none.
    #[must_use]
    pub fn is_foreign(&self, theirs: Option<&Founding>) -> bool {
        self.founding.as_ref().zip(theirs).is_some_and(|(ours, theirs)| !ours.is_same(theirs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the founding of the nodes from 1 on. The disk 0 is unknown.
    fn founding(disks: &[u64]) -> Founding {
        Founding((1..).zip(disks).map(|(node, disk)| (NodeId(node), (*disk > 0).then_some(DiskId(*disk)))).collect())
    }

    #[test]
    fn a_founding_is_known_by_a_part_of_its_disks() {
        let ours = founding(&[7, 8, 0]);
        assert!(ours.is_same(&founding(&[7, 0, 9])));
        for other in [&[7, 5, 9][..], &[0, 0, 9], &[7], &[7, 8, 9, 10]] {
            assert!(!ours.is_same(&founding(other)), "{other:?}");
        }
    }
}
