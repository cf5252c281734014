//! Members that are far behind the others. An operator must not stop another node before they have caught up.
//!
//! Under load, every member is a little behind at any moment. So a member is a problem only if it still lacks writes that
//! another member had in an earlier report.

use std::collections::BTreeMap;

use duet_proto::{GroupRole, NamespaceName, NamespaceStatus, NodeId, NodeStatus, Topology, readable::count};

use super::Report;

/// A member is far behind if it lacks so many entries of the log, so many milliseconds of a member's writes, or this part
/// of the keys: a tenth.
const ENTRIES: u64 = 100;
const MILLIS: u64 = 2000;
const KEYS_PART: u64 = 10;

/// The position of a replica: the applied index under `None`, or the time of each node's writes.
type Position = BTreeMap<Option<NodeId>, u64>;

/// The members that seem to be far behind, each with its namespace and epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Behind(BTreeMap<(NamespaceName, u32, NodeId), Lag>);

#[derive(Clone, Debug)]
struct Lag {
    own: Position,
    /// The position of a member that is ahead.
    other: Position,
    text: String,
}

impl Behind {
    pub(super) fn find(topology: &Topology, answers: &BTreeMap<NodeId, Result<NodeStatus, String>>) -> Behind {
        let mut by_id = BTreeMap::new();
        for (node, answer) in answers {
            for replica in answer.iter().flat_map(|status| &status.namespaces) {
                by_id.entry((*node, replica.id)).or_insert(replica);
            }
        }
        let mut behind = BTreeMap::new();
        for info in &topology.namespaces {
            let replica = |node: &NodeId| {
                let found = *by_id.get(&(*node, info.id))?;
                (found.epoch == info.epoch && found.role != GroupRole::Failed).then_some((*node, found))
            };
            let replicas: Vec<_> = info.members.iter().filter_map(replica).collect();
            for (node, own) in &replicas {
                if let Some((ahead, other)) = replicas.iter().find(|(_, other)| is_far(own, other)) {
                    let text = format!(
                        "it is far behind node {ahead} (keys: {} here, {} there)",
                        count(own.keys),
                        count(other.keys)
                    );
                    let lag = Lag { own: position(own), other: position(other), text };
                    behind.insert((info.name.clone(), info.epoch.0, *node), lag);
                }
            }
        }
        Behind(behind)
    }
}

impl Report {
    /// Returns a line for each member that has not caught up with an earlier report.
    pub(crate) fn still_behind(&self, earlier: &Behind) -> Vec<String> {
        let lacks = |member, lag: &Lag| earlier.0.get(member).is_some_and(|then| distance(&lag.own, &then.other) > 0);
        let still = self.behind.0.iter().filter(|(member, lag)| lacks(*member, lag));
        still
            .map(|((name, _, node), lag)| {
                format!("namespace {name}, node {node}: {}; stop no other node until it has caught up", lag.text)
            })
            .collect()
    }
}

fn position(replica: &NamespaceStatus) -> Position {
    match &replica.eventual {
        Some(eventual) => eventual.frontier.iter().map(|(node, time)| (Some(*node), time.millis())).collect(),
        None => [(None, replica.applied)].into(),
    }
}

fn distance(own: &Position, other: &Position) -> u64 {
    other.iter().map(|(of, at)| at.saturating_sub(own.get(of).copied().unwrap_or(0))).max().unwrap_or(0)
}

/// Returns whether a replica is far behind another one.
pub(crate) fn is_far(own: &NamespaceStatus, other: &NamespaceStatus) -> bool {
    let distance = distance(&position(own), &position(other));
    let far = if own.eventual.is_some() { MILLIS } else { ENTRIES };
    distance >= far || distance > 0 && own.keys.abs_diff(other.keys) > other.keys / KEYS_PART
}
