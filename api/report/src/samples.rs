//! Reports of a cluster with three nodes and one namespace, for tests.

#![allow(clippy::unwrap_used, reason = "only tests call this")]

use std::collections::BTreeMap;

use duet_proto::{
    Boot, Digest, Epoch, GroupRole, Mode, NamespaceId, NamespaceInfo, NamespaceStatus, NodeId, NodeInfo, NodeReport,
    NodeStatus, Phase, QuorumHealth, Topology,
};

use crate::{Reports, status::Report};

pub fn replica(node: u32, applied: u64, digest: u128) -> NamespaceStatus {
    let leads = node == 1;
    NamespaceStatus {
        id: NamespaceId(1),
        name: "orders".parse().unwrap(),
        mode: Mode::Strong,
        epoch: Epoch(1),
        phase: Phase::Stable,
        role: if leads { GroupRole::Leader } else { GroupRole::Follower },
        quorum: QuorumHealth::Healthy,
        term: 3,
        leader: Some(NodeId(1)),
        last: applied,
        committed: applied,
        applied,
        first: 1,
        keys: 2,
        tombstones: 0,
        digest: Digest(digest),
        members: vec![],
        eventual: None,
    }
}

pub fn cluster(mode: Mode, replicas: [Option<NamespaceStatus>; 3]) -> Report {
    cluster_where_node_3_expects(&[], mode, replicas)
}

pub type Answers = BTreeMap<NodeId, Result<NodeStatus, String>>;

/// A topology, and what three nodes that agree say of it.
pub fn answers() -> (Topology, Answers) {
    asked(Mode::Strong, [1, 2, 3].map(|node| Some(replica(node, 9, 5))))
}

pub fn cluster_where_node_3_expects(
    expected: &[(&str, Mode)],
    mode: Mode,
    replicas: [Option<NamespaceStatus>; 3],
) -> Report {
    let (topology, mut answers) = asked(mode, replicas);
    if let Some(Ok(status)) = answers.get_mut(&NodeId(3)) {
        status.expected = expected.iter().map(|(name, mode)| (name.parse().unwrap(), *mode)).collect();
    }
    Report::new(&topology, &answers)
}

pub fn asked(mode: Mode, replicas: [Option<NamespaceStatus>; 3]) -> (Topology, Answers) {
    let nodes = (1..=3).map(|id| NodeInfo { id: NodeId(id), address: format!("host:{id}"), boot: Boot(1) });
    let topology = Topology {
        cluster: "test".parse().unwrap(),
        me: NodeId(1),
        nodes: nodes.clone().collect(),
        namespaces: vec![NamespaceInfo {
            id: NamespaceId(1),
            name: "orders".parse().unwrap(),
            mode,
            epoch: Epoch(1),
            phase: Phase::Stable,
            members: nodes.clone().map(|n| n.id).collect(),
            copies: 1,
            leader: None,
        }],
        version: 1,
    };
    let answers = nodes.zip(replicas).map(|(node, replica)| {
        let status = replica.map(|replica| NodeStatus {
            node: node.id,
            address: node.address,
            version: "0.1.0".into(),
            boot: Boot(2),
            uptime_ms: 61_000,
            disk_free: 1 << 30,
            namespaces: vec![replica],
            ..NodeStatus::default()
        });
        (node.id, status.ok_or_else(|| "timed out".to_owned()))
    });
    let answers = answers.collect();
    (topology, answers)
}

/// Returns the reports of nodes without problems.
pub fn reports(answers: &Answers) -> Reports {
    let report = |status| NodeReport { status, ..NodeReport::default() };
    answers.iter().map(|(node, status)| (*node, status.clone().map(report))).collect()
}
