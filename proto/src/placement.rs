//! Where nodes are, and how the cluster places replicas and leaders on them.

use serde::{Deserialize, Serialize};

use crate::{NamespaceName, NodeId, Zone};

/// The place of a node, from its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Its zone. A node without one counts as a zone of its own.
    pub zone: Option<Zone>,
    /// Whether it only completes majorities: it hands leadership away, and sends clients to other members.
    pub tie_breaker: bool,
}

/// The phase of a node: whether an operator takes it out of service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodePhase {
    /// It takes its share of replicas and leaders.
    #[default]
    Serving,
    /// Its replicas and leaders move to other nodes.
    Draining,
    /// Its replicas move to this node. Then it is removed.
    ReplacedBy(NodeId),
    /// It has no replicas, and is removed as soon as it has no vote in the catalog. This cannot be undone.
    Leaving,
}

/// A node as another one sees it, from the catalog and from gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Its id.
    pub id: NodeId,
    /// Its place.
    pub site: Site,
    /// Its phase.
    pub phase: NodePhase,
    /// Whether it votes in the catalog's group.
    pub voter: bool,
    /// For how many milliseconds it has been silent, if it is.
    pub silent_ms: Option<u64>,
    /// The free bytes on its disk beyond the reserve, if gossip tells them.
    pub free: Option<u64>,
    /// Its requests per second over the last minutes, if gossip tells them.
    pub load: Option<u64>,
}

/// The rules by which a namespace is placed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Whether the cluster chooses the members. Otherwise they change only when an operator asks for it.
    pub automatic: bool,
    /// The zone in which the leader should be.
    pub leader_zone: Option<Zone>,
}

/// The plan and the progress of the placement driver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// Whether an operator holds all moves.
    pub held: bool,
    /// The outage because of which nothing moves, if there is one.
    pub outage: Option<String>,
    /// All nodes that have started, ordered by id.
    pub nodes: Vec<NodeShare>,
    /// The changes of members that are under way.
    pub running: Vec<Move>,
    /// The next move of each namespace that needs one.
    pub planned: Vec<Move>,
    /// The replicas that should move, but cannot.
    pub blocked: Vec<BlockedMove>,
    /// The number of namespaces whose members are not automatic.
    pub fixed: u64,
}

/// The replicas and leaders of one node, without the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeShare {
    /// The node.
    pub node: NodeFacts,
    /// Its replicas, including those that are moving.
    pub replicas: u64,
    /// The size of their keys and values.
    pub bytes: u64,
    /// The namespaces that it leads.
    pub leaders: u64,
}

/// A change of a namespace's members or leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Whether only the leadership moves.
    pub leadership: bool,
    /// The nodes that give something up.
    pub from: Vec<NodeId>,
    /// The nodes that get it.
    pub to: Vec<NodeId>,
    /// The reason, or the state of a running move.
    pub why: String,
}

/// A replica that cannot leave its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedMove {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The node.
    pub node: NodeId,
    /// Whether the namespace waits for writes that only this node may have. Only an operator can give them up.
    pub awaits_writes: bool,
    /// The obstacle.
    pub why: String,
}
