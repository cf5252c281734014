//! The connections between the nodes: links that are cut or lose packets, and nodes that the others
//! refuse.

use std::collections::BTreeMap;

use duet_proto::{NodeId, PeerStatus};

use super::{NodeRow, Report};
use crate::past::nodes;

/// Loss from which on a link is a problem, in percent. Requests then wait for retransmissions.
const LOSS_PERCENT: u64 = 10;
/// Fewer packets say nothing about the loss.
const ENOUGH_PACKETS: u64 = 50;

impl Report {
    /// Adds what the nodes say of their connections to each other. `links` lacks the nodes of earlier
    /// versions.
    pub fn add_links(&mut self, links: &BTreeMap<NodeId, Vec<PeerStatus>>) {
        self.is_distant = links
            .values()
            .flatten()
            .any(|peer| u128::from(peer.rtt_us) >= duet_proto::RoundTrips::DISTANT.as_micros());
        if !self.exists {
            self.problems.push(
                "the cluster does not exist yet: it begins when all founders run and reach each other over UDP"
                    .into(),
            );
        }
        // A refusal explains the missing connection, and proves that packets pass.
        let is_refused =
            |node: NodeId| links.values().flatten().any(|peer| peer.node == node && peer.refused.is_some());
        for (one, mut others) in self.cut_links() {
            others.retain(|other| !is_refused(other.id));
            if is_refused(one.id) || others.is_empty() {
                continue;
            }
            let from = one.id;
            let to = nodes(&others.iter().map(|node| node.id).collect::<Vec<_>>());
            let addresses: Vec<_> = others.iter().map(|node| &*node.address).collect();
            self.problems.push(format!(
                "node {from} has no connection to {to}, although all of them answer here: check that UDP passes both ways \
                 between {} and {}",
                one.address,
                addresses.join(", ")
            ));
        }
        let mut refused: BTreeMap<(NodeId, &str), Vec<NodeId>> = BTreeMap::new();
        for (node, peer) in links.iter().flat_map(|(node, peers)| peers.iter().map(move |peer| (*node, peer))) {
            if let Some(why) = &peer.refused {
                refused.entry((peer.node, why)).or_default().push(node);
            }
            if peer.sent >= ENOUGH_PACKETS && peer.lost * 100 >= peer.sent * LOSS_PERCENT {
                let percent = peer.lost * 100 / peer.sent;
                self.problems
                    .push(format!("{percent} % of the packets from node {node} to node {} are lost", peer.node));
            }
        }
        for ((node, why), by) in refused {
            let command = self.replace_command(node);
            self.problems.push(format!(
                "node {node} is refused by {}: {why}; follow the end of its log, which has: {command}",
                nodes(&by)
            ));
        }
        self.healthy = self.problems.is_empty();
    }

    /// Returns the first command of the replacement of a lost node. Only a cluster with a running signer has invitations.
    #[must_use]
    pub fn replace_command(&self, node: NodeId) -> String {
        duet_proto::enrolment::replace_command(node, self.signers.iter().any(|signer| *signer != node))
    }

    /// Returns each node that answers, with those after it that answer too but have no connection to
    /// it. Nodes without such links are left out.
    fn cut_links(&self) -> Vec<(NodeRow, Vec<NodeRow>)> {
        let up: Vec<_> = self.nodes.iter().filter(|node| node.reachable).collect();
        let cut =
            |one: &NodeRow, other: &NodeRow| !one.connected.contains(&other.id) && !other.connected.contains(&one.id);
        let from = up.iter().enumerate().map(|(at, one)| {
            let others = up[at + 1..].iter().filter(|other| cut(one, other));
            ((*one).clone(), others.map(|other| (*other).clone()).collect::<Vec<_>>())
        });
        from.filter(|(_, others)| !others.is_empty()).collect()
    }

    /// Whether nodes may have just started, and are about to connect.
    pub(crate) fn connecting(&self) -> bool {
        // The handshake with a distant node can take longer than one look.
        let is_heard = |node: &NodeId| self.nodes.iter().any(|other| other.connected.contains(node));
        !self.cut_links().is_empty()
            || self.is_distant && self.nodes.iter().any(|node| !node.reachable && is_heard(&node.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::answers;

    fn told(connected: [&[u32]; 3], links: &[(u32, PeerStatus)]) -> Vec<String> {
        let (topology, mut answers) = answers();
        for (status, connected) in answers.values_mut().flatten().zip(connected) {
            status.connected = connected.iter().map(|id| NodeId(*id)).collect();
        }
        let mut report = Report::new(&topology, &answers);
        let mut of: BTreeMap<_, Vec<_>> = BTreeMap::new();
        links.iter().for_each(|(node, peer)| of.entry(NodeId(*node)).or_default().push(peer.clone()));
        report.add_links(&of);
        assert_eq!(report.healthy, report.problems.is_empty());
        report.problems
    }

    const ALL: [&[u32]; 3] = [&[2, 3], &[1, 3], &[1, 2]];

    #[test]
    fn cut_links_are_named() {
        assert_eq!(told(ALL, &[]), [""; 0]);
        assert_eq!(told([&[2], &[1, 3], &[1, 2]], &[]), [""; 0], "node 3 has connected since");
        let one = told([&[2, 3], &[1], &[1]], &[]);
        assert!(one.len() == 1 && one[0].starts_with("node 2 has no connection to node 3,"), "{one:?}");
        assert!(one[0].ends_with("between host:2 and host:3"), "{one:?}");
        assert_eq!(told([&[], &[], &[]], &[]).len(), 2);
    }

    #[test]
    fn loss_and_refused_nodes_are_named() {
        let link = |lost| PeerStatus { node: NodeId(2), connected: true, sent: 100, lost, ..PeerStatus::default() };
        assert_eq!(told(ALL, &[(1, link(9))]), [""; 0]);
        assert_eq!(told(ALL, &[(1, link(40))]), ["40 % of the packets from node 1 to node 2 are lost"]);
        let refused =
            PeerStatus { node: NodeId(3), refused: Some("its disk is old".into()), ..PeerStatus::default() };
        let told = told(ALL, &[(1, refused.clone()), (2, refused)]);
        assert!(
            told.len() == 1 && told[0].starts_with("node 3 is refused by nodes 1 and 2: its disk is old;"),
            "{told:?}"
        );
    }

    #[test]
    fn a_cluster_that_never_formed_is_a_problem() {
        let (mut topology, answers) = answers();
        topology.namespaces.clear();
        topology.nodes.iter_mut().for_each(|node| node.boot = duet_proto::Boot(0));
        let mut report = Report::new(&topology, &answers);
        report.add_links(&BTreeMap::new());
        assert!(!report.healthy && report.problems[0].starts_with("the cluster does not exist yet"));
    }
}
