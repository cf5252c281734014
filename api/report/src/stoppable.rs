//! Decides whether a node may be stopped now: every namespace must go on serving without it.

use std::collections::BTreeMap;

use duet_proto::{
    GroupRole, Mode, NamespaceInfo, NamespaceName, NamespaceStatus, NodeId, NodeReport, NodeStatus, Phase, Topology,
};
use serde::Serialize;

use crate::{Reports, status::is_far, text::some_of};

/// The answer of `duet node stoppable`.
#[derive(Clone, Debug, Serialize)]
pub struct Stoppable {
    pub node: NodeId,
    pub stoppable: bool,
    pub obstacles: Vec<Obstacle>,
}

/// The namespaces that need the node for the same reason.
#[derive(Clone, Debug, Serialize)]
pub struct Obstacle {
    pub namespaces: Vec<NamespaceName>,
    pub why: String,
}

/// The replicas of one namespace, each with the report of its node.
type Replicas<'a> = BTreeMap<NodeId, (&'a NodeReport, &'a NamespaceStatus)>;

impl Stoppable {
    /// Judges by the reports of the nodes. A node without a report counts as stopped.
    #[must_use]
    pub fn new(node: NodeId, topology: &Topology, reports: &Reports) -> Stoppable {
        let mut replicas: BTreeMap<_, Replicas<'_>> = BTreeMap::new();
        for report in reports.values().flatten() {
            for replica in &report.status.namespaces {
                replicas
                    .entry((replica.id, replica.epoch))
                    .or_default()
                    .insert(report.status.node, (report, replica));
            }
        }
        let mut names: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for info in topology.namespaces.iter().filter(|info| info.phase != Phase::Deleting) {
            if let Some(why) = need(node, info, &replicas.remove(&(info.id, info.epoch)).unwrap_or_default()) {
                names.entry(why).or_default().push(info.name.clone());
            }
        }
        let obstacles = Vec::from_iter(names.into_iter().map(|(why, namespaces)| Obstacle { namespaces, why }));
        Stoppable { node, stoppable: obstacles.is_empty(), obstacles }
    }

    #[must_use]
    pub fn render(&self) -> String {
        let lines =
            self.obstacles.iter().map(|Obstacle { namespaces, why }| format!("✗ {}: {why}\n", some_of(namespaces)));
        format!(
            "{}node {} {} be stopped now",
            String::from_iter(lines),
            self.node,
            if self.stoppable { "may" } else { "must not" }
        )
    }
}

/// Returns why a namespace needs the node.
fn need(node: NodeId, info: &NamespaceInfo, replicas: &Replicas<'_>) -> Option<String> {
    if info.phase == Phase::Switching && info.members.contains(&node) {
        return Some("a switch is under way".into());
    }
    let lack = |members: &[NodeId]| lack(node, info, members, replicas);
    // The catalog has learners, and during a change of members the leader knows more than the catalog.
    let leader = replicas
        .values()
        .filter(|(_, replica)| replica.role == GroupRole::Leader)
        .max_by_key(|(_, replica)| replica.term);
    let Some((leader, group)) = leader else { return lack(&info.members) };
    let voters = Vec::from_iter(
        group.members.iter().filter(|member| !member.learner).map(|member| member.node).chain([leader.status.node]),
    );
    lack(&voters).or_else(|| lack(&info.members).filter(|_| !info.name.is_system()))
}

/// Returns why the other `members` cannot take a write without the node.
fn lack(node: NodeId, info: &NamespaceInfo, members: &[NodeId], replicas: &Replicas<'_>) -> Option<String> {
    let others = || members.iter().filter(|member| **member != node).filter_map(|member| replicas.get(member));
    let fit = Vec::from_iter(
        others().filter(|(report, own)| is_fit(report, own, replicas)).map(|(report, _)| &report.status),
    );
    let reached_by = |one: &NodeStatus| {
        fit.iter().filter(|other| other.node == one.node || one.connected.contains(&other.node)).count()
    };
    let left = fit.iter().copied().map(reached_by).max().unwrap_or(0);

    let all = members.len();
    let needed = if info.mode == Mode::Strong { all / 2 + 1 } else { info.copies as usize };
    if !members.contains(&node) || left >= needed {
        return None;
    }

    let mut why = format!(
        "a write needs {needed} of {all} replicas, but only {left} would be running, connected and up to date"
    );
    for (report, _) in others() {
        if let Some(problem) = report.write_stopper() {
            why += &format!("; node {}: {}", report.status.node, problem.message);
        }
    }
    Some(why)
}

fn is_fit(report: &NodeReport, own: &NamespaceStatus, replicas: &Replicas<'_>) -> bool {
    let serves = own.eventual.as_ref().is_none_or(|eventual| eventual.whole && eventual.clock.is_none());
    let is_behind = replicas.values().any(|(_, other)| is_far(own, other));
    serves && own.role != GroupRole::Failed && !is_behind && report.write_stopper().is_none()
}

#[cfg(test)]
mod tests {
    use duet_proto::{Problem, ProblemKind};

    use super::*;
    use crate::samples::{answers, reports};

    /// Returns whether node 2 may stop after a change of the report of node 3.
    fn may_stop(mode: Mode, copies: u32, change: impl Fn(&mut Result<NodeReport, String>)) -> bool {
        let (mut topology, mut answers) = answers();
        topology.namespaces[0].mode = mode;
        topology.namespaces[0].copies = copies;
        for status in answers.values_mut().flatten() {
            status.connected = if status.node == NodeId(3) { vec![NodeId(1), NodeId(2)] } else { Vec::new() };
            status.namespaces[0].applied += 1000;
        }
        let mut reports = reports(&answers);
        change(reports.get_mut(&NodeId(3)).unwrap());
        Stoppable::new(NodeId(2), &topology, &reports).stoppable
    }

    #[test]
    fn the_others_must_run_be_connected_and_have_caught_up() {
        assert!(may_stop(Mode::Strong, 1, |_| {}));
        assert!(!may_stop(Mode::Eventual, 3, |_| {}));

        let faults: [fn(&mut Result<NodeReport, String>); 3] = [
            |report| *report = Err("down".into()),
            |report| report.as_mut().unwrap().status.namespaces[0].applied -= 1000,
            |report| report.as_mut().unwrap().status.connected = vec![NodeId(2)],
        ];
        for fault in faults {
            assert!(!may_stop(Mode::Strong, 1, fault));
            assert!(!may_stop(Mode::Eventual, 2, fault));
            assert!(may_stop(Mode::Eventual, 1, fault));
        }
    }

    #[test]
    fn a_node_that_cannot_store_writes_does_not_count() {
        for kind in [ProblemKind::SlowDisk, ProblemKind::DiskFull, ProblemKind::Memory, ProblemKind::Other] {
            let problem = Problem::new(kind, "unwell");
            assert!(!may_stop(Mode::Strong, 1, |report| report.as_mut().unwrap().problems.push(problem.clone())));
        }
    }
}
