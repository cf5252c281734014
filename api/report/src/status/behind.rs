//! Members that are far behind the others. An operator must not stop another node before they have caught up.
//!
//! Under load, every member is a little behind at any moment. So a member is a problem only if it still lacks writes that
//! another member had in an earlier report.

use std::collections::BTreeMap;

use duet_proto::{
    GroupRole, NamespaceName, NamespaceStatus, NodeId, NodeStatus, Topology,
    readable::{count, span},
};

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
pub(crate) struct Behind(BTreeMap<Member, Lag>);

type Member = (NamespaceName, u32, NodeId);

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
                    let text = format!("it is far behind node {ahead} ({})", evidence(own, other));
                    let lag = Lag { own: position(own), other: position(other), text };
                    behind.insert((info.name.clone(), info.epoch.0, *node), lag);
                }
            }
        }
        Behind(behind)
    }

    /// Returns the members that still lack writes which another member had in an earlier report.
    fn since(&self, earlier: &Behind) -> impl Iterator<Item = (&Member, &Lag)> {
        self.0
            .iter()
            .filter(|(member, lag)| earlier.0.get(member).is_some_and(|then| distance(&lag.own, &then.other) > 0))
    }
}

impl Report {
    /// Returns whether a member has not caught up with an earlier report.
    pub(crate) fn is_still_behind(&self, earlier: &Behind) -> bool {
        self.behind.since(earlier).next().is_some()
    }

    /// Adds a problem for each such member, which then does not count for the redundancy.
    pub(crate) fn add_behind(&mut self, earlier: &Behind) {
        let mut problems = Vec::new();
        for ((name, _, node), Lag { text, .. }) in self.behind.since(earlier) {
            problems
                .push(format!("namespace {name}, node {node}: {text}; stop no other node until it has caught up"));
            self.redundancy.leave_out(name.as_str(), *node);
        }
        self.redundancy.find_weakest();
        self.add_problems(problems);
    }
}

/// Returns the evidence of a lag. After overwrites, the numbers of keys are equal.
fn evidence(own: &NamespaceStatus, other: &NamespaceStatus) -> String {
    let distance = distance(&position(own), &position(other));
    if own.keys != other.keys {
        format!("keys: {} here, {} there", count(own.keys), count(other.keys))
    } else if own.eventual.is_some() {
        format!("it lacks the writes of {}", span(distance))
    } else {
        format!("it lacks {} entries of the log", count(distance))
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

#[cfg(test)]
mod tests {
    use duet_proto::Mode;

    use crate::samples::{cluster, replica};

    #[test]
    fn a_member_that_stays_behind_does_not_count_for_the_redundancy() {
        let look = |applied| {
            let mut report = cluster(
                Mode::Strong,
                [(1, 900), (2, 900), (3, applied)].map(|(node, at)| Some(replica(node, at, 5))),
            );
            report.add_redundancy(&[], &[]);
            report.add_behind(&report.behind.clone());
            report
        };
        assert_eq!([900, 899, 300].map(|applied| look(applied).redundancy.survives), [Some(1), Some(1), Some(0)]);
        assert!(look(300).problems[0].contains("it lacks 600 entries of the log"), "{:?}", look(300).problems);
    }
}
