//! The input of the planner.

use std::{collections::BTreeMap, sync::Arc};

use duet_proto::{Mode, NamespaceName, NodeId, NodePhase, Placement, Site};

use super::{Anchor, Horizon};
use crate::catalog::NamespaceRecord;

/// The state of the cluster, as far as one node knows it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) nodes: Nodes,
    /// All namespaces except the catalog.
    pub(crate) namespaces: Vec<Namespace>,
}

/// The nodes that have started at least once.
pub(crate) type Nodes = BTreeMap<NodeId, Node>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) site: Site,
    pub(crate) phase: NodePhase,
    pub(crate) health: Health,
    /// Whether no namespace involves the node.
    pub(crate) is_empty: bool,
    /// The free bytes beyond the reserve, if they are known.
    pub(crate) free: Option<u64>,
    /// Requests per second, if they are known.
    pub(crate) load: Option<u64>,
}

/// The health of a node, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    #[default]
    Live,
    /// It has just started or returned, or it is slow. It gets nothing yet.
    Unsteady,
    /// Its disk has reached the reserve.
    Full,
    Silent,
    /// It has been silent for long, and not as part of an outage.
    Dead,
}

#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    pub(crate) name: NamespaceName,
    pub(crate) record: Arc<NamespaceRecord>,
    pub(crate) rules: Placement,
    pub(crate) anchor: Anchor,
    /// The size of the largest replica.
    pub(crate) bytes: u64,
    /// The requests per second of all members.
    pub(crate) load: u64,
    pub(crate) leader: Option<NodeId>,
    /// The nodes whose replicas work and have caught up.
    pub(crate) current: Vec<NodeId>,
    /// Whether only necessary moves are made: during a restore, and for a while after a failed transfer.
    pub(crate) resting: bool,
}

impl Node {
    pub(crate) fn is_silent(&self) -> bool {
        self.health >= Health::Silent
    }

    /// Returns whether the node is silent, and not expected back.
    pub(super) fn is_lost(&self) -> bool {
        self.health == Health::Dead || self.is_silent() && self.phase != NodePhase::Serving
    }

    /// Returns whether the node is well enough to get a replica or a leadership.
    pub(super) fn is_fit(&self, horizon: Horizon) -> bool {
        self.health == Health::Live || self.health == Health::Unsteady && horizon == Horizon::All
    }
}

impl Namespace {
    /// Returns whether a node is in the zone that the namespace prefers for its leader.
    pub(super) fn prefers(&self, node: &Node) -> bool {
        self.rules.leader_zone.is_some() && node.site.zone == self.rules.leader_zone
    }

    /// Returns the nodes that are receiving their first copy.
    pub(crate) fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        self.record.target().iter().copied().filter(|node| !self.record.members.contains(node))
    }

    /// Returns a node from which a new member can get its copy.
    pub(super) fn source(&self) -> Option<NodeId> {
        match self.record.mode {
            Mode::Strong => self.leader,
            Mode::Eventual => self.current.first().copied(),
        }
    }
}

/// Returns whether two different nodes may fail together. A node without a zone is a zone of its own.
pub(crate) fn same_zone(one: &Site, other: &Site) -> bool {
    one.zone.is_some() && one.zone == other.zone
}

/// Describes the outage, if a whole zone or many nodes are silent. They will probably return, and copies would only burden
/// the rest. Silent nodes do not count if they are empty, if they were dead before, or if an operator has taken them out of service.
pub(crate) fn outage(nodes: &Nodes) -> Option<String> {
    let is_missed =
        |node: &&Node| node.health == Health::Silent && !node.is_empty && node.phase == NodePhase::Serving;
    let missed = Vec::from_iter(nodes.values().filter(is_missed));
    let live = Vec::from_iter(nodes.values().filter(|node| !node.is_silent()));
    let mut zones = missed.iter().filter_map(|node| node.site.zone.as_ref());
    if let Some(zone) = zones.find(|zone| live.iter().all(|node| node.site.zone.as_ref() != Some(zone))) {
        return Some(format!("all nodes of zone {zone} are silent"));
    }
    let silent = missed.len();
    let all = missed.len() + live.len();
    (silent > 1 && 3 * silent >= all).then(|| format!("{silent} of {all} nodes are silent"))
}
