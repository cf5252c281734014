//! The recovery from the loss of a majority: the generation of a cluster, and the requests of `duet recover`. See
//! `specs/recovery.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Epoch, NamespaceId, NamespaceInfo, NodeId, snapshot::Coverage};

/// The nodes with which a cluster has continued after its last recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The number of recoveries.
    pub number: u32,
    /// The survivors.
    pub survivors: BTreeSet<NodeId>,
    /// The id of the first node that is added afterwards. It leaves room for ids that only lost nodes know.
    pub first_new: NodeId,
}

impl Generation {
    /// Returns whether a node belongs to an earlier generation.
    #[must_use]
    pub fn is_lost(&self, node: NodeId) -> bool {
        node < self.first_new && !self.survivors.contains(&node)
    }

    /// Becomes `other` if that is later. Returns whether it was.
    pub fn advance(&mut self, other: &Generation) -> bool {
        let is_later = other.number > self.number;
        if is_later {
            self.clone_from(other);
        }
        is_later
    }
}

/// The recovery of one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// Its generation.
    pub generation: Generation,
    /// The writes that the survivors had.
    pub coverage: Coverage,
}

/// A step of a recovery, for one survivor. Each one can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryRequest {
    /// Returns the node's [`Inventory`].
    Survey,
    /// Refuses the lost nodes from now on.
    Fence(Generation),
    /// Raises the terms of replicas, and keeps them from standing for election.
    Suspend(Vec<GroupTerm>),
    /// Makes suspended replicas the only voters of their groups, with these learners.
    Force(Vec<(GroupTerm, BTreeSet<NodeId>)>),
    /// Takes the lost nodes out of these namespaces, and out of the cluster once no namespace has them.
    Repair(Vec<Copies>),
}

/// A term of a Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupTerm {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
    /// The term.
    pub term: u64,
}

/// The replicas that are left of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The version of its entry when the replicas were surveyed.
    pub version: u64,
    /// The survivors with its data.
    pub whole: Vec<NodeId>,
    /// The survivors whose replica has failed.
    pub failed: Vec<NodeId>,
    /// Whether its log has ended the epoch.
    pub sealed: bool,
    /// The writes that the survivors have.
    pub coverage: Coverage,
}

/// The catalog of a survivor, and its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The generation.
    pub generation: Generation,
    /// The version of its catalog.
    pub version: u64,
    /// The nodes in that catalog, and whether each has ever started.
    pub nodes: BTreeMap<NodeId, bool>,
    /// The id that the next node would get.
    pub next_node: NodeId,
    /// The nodes to which it is connected.
    pub connected: Vec<NodeId>,
    /// The namespaces, with the catalog's own.
    pub namespaces: BTreeMap<NamespaceId, SurveyedNamespace>,
}

/// A namespace, as a survivor knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedNamespace {
    /// Its entry.
    pub info: NamespaceInfo,
    /// The version of the entry.
    pub version: u64,
    /// The nodes that may have a replica.
    pub involved: BTreeSet<NodeId>,
    /// The nodes that may have late writes.
    pub owed: BTreeSet<NodeId>,
    /// The generation in which it was last repaired, or 0.
    pub repaired: u32,
    /// The survivor's replica in the present epoch.
    pub replica: Replica,
    /// The log of that replica.
    pub log: Option<LogState>,
}

/// The state of a survivor's replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replica {
    /// It is not created yet.
    Missing,
    /// It has failed.
    Failed,
    /// It waits for its first copy.
    Empty,
    /// It has data.
    Whole {
        /// The number of keys.
        keys: u64,
        /// Whether its log has ended the epoch.
        sealed: bool,
        /// Its writes.
        coverage: Coverage,
    },
}

/// The log of a strong replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The replica's term.
    pub term: u64,
    /// The term in which it was last suspended, or 0.
    pub suspended: u64,
    /// Whether it leads.
    pub leads: bool,
    /// The last applied index.
    pub applied: u64,
    /// The last index that it knows to be committed.
    pub committed: u64,
    /// The last index, or 0 before the first copy.
    pub last: u64,
    /// From `committed` on, the first index of each term, with that term.
    pub terms: Vec<(u64, u64)>,
    /// The sets of voters, of each of which it needs a majority.
    pub voters: Vec<BTreeSet<NodeId>>,
}

impl LogState {
    /// Returns the term of an entry from `committed` on.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.terms.iter().rfind(|(first, _)| (*first..=self.last).contains(&index)).map(|(_, term)| *term)
    }
}
