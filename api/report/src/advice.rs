//! What the other mode would mean for the recent requests of a namespace: which it would refuse, and how their latency
//! would change at the measured distances.

use std::collections::BTreeMap;

use duet_client::Client;
use duet_proto::{
    Mode, NamespaceInfo, NodeId, Query, RecentRequests, content,
    readable::{count, counted},
};
use duet_routing::Routed;
use futures::future::join_all;

use crate::{Reports, past::nodes};

/// The round trip from one node to another, in microseconds.
type RoundTrips = BTreeMap<(NodeId, NodeId), u64>;

/// Returns sentences about a switch to the other mode. It asks all nodes, because a client may use one that is no member.
pub(crate) async fn advice(client: &Client, namespace: &NamespaceInfo, reports: &Reports) -> Vec<String> {
    let query = Query::RecentRequests(namespace.name.clone());
    let ask = |node: NodeId| client.routing().ask_for(node, query.clone().into(), content!(RecentRequests));
    let running = Vec::from_iter(reports.values().flatten());
    let answers = join_all(running.iter().map(|report| ask(report.status.node))).await;

    let mut requests = BTreeMap::new();
    let mut trips = RoundTrips::new();
    for (report, answer) in running.into_iter().zip(answers) {
        let node = report.status.node;
        if let Ok(recent) = answer {
            requests.insert(node, recent);
        }
        trips.extend(report.peers.iter().filter(|peer| peer.connected).map(|peer| ((node, peer.node), peer.rtt_us)));
    }

    let mut sentences = describe(namespace, &requests, &trips);
    let silent = Vec::from_iter(reports.keys().copied().filter(|node| !requests.contains_key(node)));
    if !silent.is_empty() {
        sentences.push(format!("the recent requests of {} are not known", nodes(&silent)));
    }
    sentences
}

fn describe(
    namespace: &NamespaceInfo,
    requests: &BTreeMap<NodeId, RecentRequests>,
    trips: &RoundTrips,
) -> Vec<String> {
    let Some(all) = requests.values().copied().reduce(|sum, more| sum + more) else { return Vec::new() };
    let strong_only = [
        (all.conditional, "with a condition"),
        (all.leases, "for leases or locks"),
        (all.historical, "for earlier revisions"),
    ];
    let refused: u64 = strong_only.iter().map(|(number, _)| number).sum();
    let kinds = Vec::from_iter(
        strong_only
            .iter()
            .filter(|(number, _)| *number > 0)
            .map(|(number, kind)| format!("{} {kind}", count(*number))),
    );
    let recent = format!("of {} in the last 5 to 10 minutes", counted(all.reads + all.writes + refused, "request"));
    let mut lines = vec![match namespace.mode {
        _ if all == RecentRequests::default() => "the namespace has had no requests in the last 5 minutes".into(),
        Mode::Eventual => format!("{recent}, strong mode would refuse none, except on a side without a majority"),
        Mode::Strong if refused == 0 => format!("{recent}, eventual mode would refuse none"),
        Mode::Strong => format!("{recent}, eventual mode would refuse {}: {}", count(refused), kinds.join(", ")),
    }];
    let distances = Distances { namespace, trips };
    let weights =
        |of: fn(&RecentRequests) -> u64| Vec::from_iter(requests.iter().map(|(node, recent)| (*node, of(recent))));
    lines.extend(distances.compare("read", 1, weights(|recent| recent.reads)));
    lines.extend(distances.compare("write", namespace.copies.max(1) as usize, weights(|recent| recent.writes)));
    lines
}

struct Distances<'a> {
    namespace: &'a NamespaceInfo,
    trips: &'a RoundTrips,
}

impl Distances<'_> {
    /// Describes the time that a kind of request waits for other nodes in each mode. In eventual mode it needs `copies`
    /// members. `weights` has the number of these requests on each node.
    fn compare(&self, kind: &str, copies: usize, mut weights: Vec<(NodeId, u64)>) -> Option<String> {
        weights.retain(|(_, weight)| *weight > 0);
        let total: u64 = weights.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            weights = self.namespace.members.iter().map(|node| (*node, 1)).collect();
        }
        let strong = mean(weights.iter().map(|(node, weight)| (self.strong(*node), *weight)))?;
        let eventual = mean(weights.iter().map(|(node, weight)| (self.reach(*node, copies), *weight)))?;
        let (now, then) = if self.namespace.mode == Mode::Strong { (strong, eventual) } else { (eventual, strong) };
        let verb = if then > now { "cost" } else { "save" };
        let ms = |us: u64| format!("{:.1} ms", us as f64 / 1000.0);
        Some(format!(
            "the switch would {verb} each {kind} about {}: it waits {} for other nodes now, and {} then ({} lately)",
            ms(now.abs_diff(then)),
            ms(now),
            ms(then),
            counted(total, kind)
        ))
    }

    /// Returns the time from a node to the leader, and from there to a majority. Without a leader, any member may lead.
    fn strong(&self, from: NodeId) -> Option<u64> {
        let NamespaceInfo { members, leader, .. } = self.namespace;
        let through = |leader: NodeId| Some(self.trip(from, leader)? + self.reach(leader, members.len() / 2 + 1)?);
        mean(
            members
                .iter()
                .filter(|node| leader.is_none_or(|leader| leader == **node))
                .map(|node| (through(*node), 1)),
        )
    }

    /// Returns the time until the nearest members have answered a node.
    fn reach(&self, from: NodeId, members: usize) -> Option<u64> {
        let mut trips = Vec::from_iter(self.namespace.members.iter().filter_map(|to| self.trip(from, *to)));
        trips.sort_unstable();
        trips.get(members - 1).copied()
    }

    fn trip(&self, from: NodeId, to: NodeId) -> Option<u64> {
        if from == to { Some(0) } else { self.trips.get(&(from, to)).copied() }
    }
}

/// Returns the weighted mean of the known times.
fn mean(times: impl Iterator<Item = (Option<u64>, u64)>) -> Option<u64> {
    let (sum, weight) = times
        .filter_map(|(time, weight)| Some((time? * weight, weight)))
        .fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1));
    u64::checked_div(sum, weight)
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, NamespaceId, NamespaceName, Phase};

    use super::*;

    /// Nodes 1 and 2 are 2 ms apart, and 80 ms from node 3, which has all clients.
    fn lines(mode: Mode, leader: Option<NodeId>, recent: RecentRequests) -> Vec<String> {
        let name = NamespaceName::new("shop").unwrap();
        let members = [1, 2, 3].map(NodeId).to_vec();
        let info = NamespaceInfo {
            id: NamespaceId(2),
            name,
            mode,
            epoch: Epoch(1),
            phase: Phase::Stable,
            members,
            copies: 2,
            leader,
        };
        let trips = [(1, 2, 2_000), (1, 3, 80_000), (2, 3, 80_000)]
            .into_iter()
            .flat_map(|(a, b, us)| [((NodeId(a), NodeId(b)), us), ((NodeId(b), NodeId(a)), us)]);
        describe(&info, &[(NodeId(3), recent)].into(), &trips.collect())
    }

    #[test]
    fn the_advice_follows_the_requests_and_the_distances() {
        let recent = RecentRequests { reads: 90, writes: 7, conditional: 3, ..RecentRequests::default() };
        assert_eq!(
            lines(Mode::Strong, Some(NodeId(1)), recent),
            [
                "of 100 requests in the last 5 to 10 minutes, eventual mode would refuse 3: 3 with a condition",
                "the switch would save each read about 82.0 ms: it waits 82.0 ms for other nodes now, \
                 and 0.0 ms then (90 reads lately)",
                "the switch would save each write about 2.0 ms: it waits 82.0 ms for other nodes now, \
                 and 80.0 ms then (7 writes lately)",
            ]
        );
        assert!(lines(Mode::Eventual, None, recent)[1].starts_with("the switch would cost each read about 81.3 ms"));
    }
}
