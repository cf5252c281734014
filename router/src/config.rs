//! The router's configuration.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{Build, ClusterName, NodeId, Process, RoundTrips, Site};
use duet_store::Start;

use crate::{
    Planted,
    catalog::{NodeState, Secret, View, plan::Started},
};

/// One of the nodes with which the cluster begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// Its id.
    pub id: NodeId,
    /// The address for its peers: a host name or IP address, and a port.
    pub address: String,
}

/// The router's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster.
    pub cluster: ClusterName,
    /// This node.
    pub me: NodeId,
    /// The identity of this start of the node.
    pub start: Start,
    /// The address for peers and clients, as it will appear in the catalog.
    pub address: String,
    /// The founders: the cluster begins as soon as all of them have started. The list is the same
    /// on every node. A node that is not in the list joins the cluster and needs an id from the
    /// catalog (`AddNode`).
    pub founders: Vec<Founder>,
    /// Whether the cluster begins open, if this node is the founder that writes the catalog.
    pub founds_open: bool,
    /// Whether the cluster renews the certificate of this node. It then has invitations, even if the catalog has no signer yet.
    pub is_enrolled: bool,
    /// The link to its centre, if the cluster is a site.
    pub uplink: Option<std::sync::Arc<dyn crate::Uplink>>,
    /// The place of this node.
    pub site: Site,
    /// The time of silence after which the replicas of a node are replaced.
    pub dead_after: Duration,
    /// The largest value that is accepted, in bytes.
    pub value_max: usize,
    /// The build of this program.
    pub build: Build,
    /// The identity of this process.
    pub process: Process,
    /// Random bytes. They become the secret of the cluster if this node is the one to create it.
    pub secret: Secret,
    /// The settings of the gate for clients.
    pub gate: duet_gate::Config,
    /// The round trips to distant nodes.
    pub round_trips: RoundTrips,
    /// The bug that the simulation has planted.
    pub planted: Option<Planted>,
}

impl Config {
    /// Returns the ids of the founders.
    pub(crate) fn founder_ids(&self) -> Vec<NodeId> {
        self.founders.iter().map(|founder| founder.id).collect()
    }

    /// Returns the possible addresses of the other nodes: those in the catalog, and for founders
    /// also those in the configuration. If all nodes had new addresses, they could not reach each
    /// other to change the catalog.
    pub(crate) fn peers(&self, view: &View) -> BTreeMap<NodeId, Vec<String>> {
        let known = view.active().map(|(node, entry)| (node, vec![entry.record.address.clone()]));
        let mut peers: BTreeMap<_, _> = known.collect();
        for Founder { id, address } in &self.founders {
            if view.nodes.get(id).is_some_and(|entry| entry.record.state == NodeState::Removed) {
                continue;
            }
            let addresses = peers.entry(*id).or_default();
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        // A node whose successor runs at its address can no longer be reached there.
        let address = |node: &NodeId| view.nodes.get(node).map(|entry| &entry.record.address);
        peers.retain(|node, _| view.successor(*node).is_none_or(|successor| address(&successor) != address(node)));
        peers.remove(&self.me);
        peers
    }

    /// Returns this start of the node, as the catalog will register it.
    pub(crate) fn started(&self) -> Started {
        let Config { address, start, .. } = self;
        Started { address: address.clone(), boot: start.boot, disk: start.disk }
    }

    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
