//! Liveness of nodes and state of their namespaces, spread by `chitchat` over a lane of the
//! transport.
//!
//! The placement driver and `duet status` learn from it which nodes are silent, and where there is room. The engine learns
//! which member to ask first, and whose digests differ. Correctness never depends on it. If its task dies, it is restarted,
//! and a metric counts that.

mod state;
mod task;
#[cfg(test)]
mod tests;
mod wire;

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{Boot, Digest, Epoch, Mode, NamespaceId, Zone};

pub(crate) use self::{state::hash, task::run};

/// The settings of gossip.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// The cluster's name. Messages of other clusters are ignored.
    pub cluster: String,
    /// The time between two rounds, in each of which a node contacts a few others. Default 500 ms;
    /// 50 ms to 10 s.
    pub interval: Duration,
}

impl GossipConfig {
    /// Returns the default settings.
    pub fn new(cluster: impl Into<String>) -> GossipConfig {
        GossipConfig { cluster: cluster.into(), interval: Duration::from_millis(500) }
    }
}

/// Another node's state according to gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeGossip {
    /// Whether the node seems to be alive.
    pub alive: bool,
    /// The start of the node that reported the namespaces.
    pub boot: Boot,
    /// Its place and use.
    pub machine: Option<MachineGossip>,
    /// The namespaces of which the node has a replica.
    pub namespaces: BTreeMap<NamespaceId, ReplicaGossip>,
}

/// The state of a replica according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaGossip {
    /// The epoch of the replica.
    pub epoch: Epoch,
    /// The mode of that epoch.
    pub mode: Mode,
    /// A hash of the replica's frontier.
    pub frontier: u64,
    /// The digest of the live values.
    pub digest: Digest,
    /// The age of the replica's oldest own write that some member may still lack, in milliseconds.
    pub lag_ms: u64,
}

/// The place and the use of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineGossip {
    /// Its zone.
    pub zone: Option<Zone>,
    /// The free bytes on its disk beyond the reserve.
    pub free: u64,
    /// Its requests per second.
    pub load: u64,
}
