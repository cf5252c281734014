//! The report of a cluster, from the reports of its nodes.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{
    NamespaceName, NodeId, NodeReport, Problem, ProblemKind, QuorumHealth, Topology,
    readable::{clock_change, moment, span},
};

use super::Report;
use crate::{Reports, collect::newest, statuses};

/// The age up to which a snapshot is recent, as for the alert `DuetSnapshotOld`. A daily one has two hours to spare.
const SNAPSHOT_AGE: Duration = Duration::from_secs(26 * 3600);

/// Compares the reports of all nodes. `now` counts from 1970.
pub(crate) fn assemble(topology: &Topology, reports: &Reports, now: Duration) -> Report {
    let statuses = statuses(reports);
    let answered = || reports.values().flatten();
    let mut cluster = Report::new(topology, &statuses);
    cluster.add_renewals(reports);
    cluster.add_links(&parts(reports, |report| report.peers.clone()));

    // A node that is cut off takes all others for silent.
    let heard = |report: &&NodeReport| report.nodes.iter().filter(|node| node.silent_ms.is_none()).count();
    let nodes = answered().max_by_key(heard).map_or(&[][..], |report| &report.nodes);
    cluster.add_nodes(nodes);
    cluster.add_redundancy(nodes, newest(reports).map_or(&[], |report| &report.wanted_members));
    cluster.open = newest(reports).is_some_and(|report| report.is_open);
    cluster.add_conflicts(answered().flat_map(|report| report.conflicts.clone()));

    let usage = parts(reports, |report| Ok(report.usage.clone()));
    let storage = parts(reports, |report| Ok(report.storage.clone()));
    cluster.add_usage(&usage, &storage);
    for (node, error) in parts(reports, |report| report.storage_error.clone()) {
        cluster.notes.extend(error.map(|why| format!("node {node} may show an outdated use of quotas: {why}")));
    }

    let exists = cluster.exists;
    for report in answered() {
        let lines = report.problems.iter().filter_map(|problem| describe(problem, exists));
        cluster.add_problems(lines.map(|line| format!("node {}: {line}", report.status.node)));
    }

    let held_back = newest(reports).into_iter().flat_map(|report| &report.held_back);
    cluster.add_problems(held_back.map(|(name, why)| format!("{name} serves no clients: {why}")));

    cluster.last_snapshot_ms = answered().filter_map(|report| report.last_snapshot_ms).max();
    // The snapshot has its date from the cluster, whose clocks may differ from this machine's.
    let date = newest(reports).and_then(|report| report.date_ms).map_or(now, Duration::from_millis);
    let is_recent = |time_ms| date.saturating_sub(Duration::from_millis(time_ms)) <= SNAPSHOT_AGE;
    let has_data = topology.namespaces.iter().any(|info| !info.name.is_system());
    cluster.lacks_snapshot =
        has_data && answered().next().is_some() && !cluster.last_snapshot_ms.is_some_and(is_recent);
    if let Some(time_ms) = cluster.last_snapshot_ms {
        let age = span((date.as_millis() as u64).saturating_sub(time_ms));
        cluster.notes.push(format!("the last complete snapshot is {age} old"));
    }
    cluster.notes.extend(newest(reports).into_iter().flat_map(|report| clock_notes(report, now.as_millis() as u64)));
    let lacks_quorum = cluster.namespaces.iter().any(|row| row.quorum == QuorumHealth::Lost);
    if lacks_quorum && cluster.nodes.iter().any(|node| !node.reachable) {
        cluster.notes.push("start the missing nodes; if they are lost for good, see: duet recover --help".into());
    }

    cluster.add_centre(reports);
    cluster.add_outboxes(reports);
    cluster.add_cut_off(reports, now.as_millis() as u64);

    let mut ends = parts(reports, |report| report.certificates.clone());
    ends.retain(|_, ends| !ends.is_empty());
    cluster.add_certificates(&statuses, &ends, i64::try_from(now.as_secs()).unwrap_or(i64::MAX));

    if exists && answered().next().is_some() && answered().all(awaits_level) {
        show_only_level(&mut cluster, reports);
    }
    cluster
}

/// Returns the signs that the clocks of all nodes are wrong together. No node can notice that itself.
fn clock_notes(report: &NodeReport, own_ms: u64) -> Vec<String> {
    const MINUTE_MS: u64 = 60_000;
    const DAY_MS: u64 = 86_400_000;

    let Some(date_ms) = report.date_ms else { return Vec::new() };
    let mut notes = Vec::new();
    if let Some((set_ms, by_ms)) = report.clock_change.filter(|(set_ms, _)| date_ms < set_ms.saturating_add(DAY_MS)) {
        notes.push(format!("at {} UTC, the clocks of most nodes were set {}", moment(set_ms), clock_change(by_ms)));
    }
    if date_ms.abs_diff(own_ms) > MINUTE_MS {
        let side = if date_ms > own_ms { "ahead of" } else { "behind" };
        let by = span(date_ms.abs_diff(own_ms));
        notes.push(format!(
            "the clocks of the cluster are {by} {side} this machine's; check chrony or systemd-timesyncd"
        ));
    }
    notes
}

/// Returns whether a node keeps its replicas closed until the feature level has risen.
fn awaits_level(report: &NodeReport) -> bool {
    report.upgrade.as_ref().is_some_and(|upgrade| !upgrade.level.is_served())
        && report.problems.iter().any(|problem| problem.kind == ProblemKind::Starting)
        && report.status.namespaces.iter().any(|replica| replica.name.is_system())
}

/// Closed replicas would look like lost ones, and an operator might give up the only disk that has them.
fn show_only_level(cluster: &mut Report, reports: &Reports) {
    cluster.namespaces.retain(|row| row.name == NamespaceName::SYSTEM);
    cluster.redundancy = Default::default();
    cluster.notes = vec!["all namespaces stay on the disks; they are listed once the cluster serves".into()];
    cluster.problems.clear();
    for report in reports.values().flatten() {
        let node = report.status.node;
        cluster.add_problems(report.problems.iter().map(|problem| format!("node {node}: {}", problem.message)));
    }
}

/// Returns one part of each report.
fn parts<T>(reports: &Reports, part: fn(&NodeReport) -> T) -> BTreeMap<NodeId, T> {
    reports.iter().filter_map(|(node, report)| Some((*node, part(report.as_ref().ok()?)))).collect()
}

/// Returns the line for a problem of a node, unless another line says the same with more detail.
fn describe(problem: &Problem, cluster_exists: bool) -> Option<String> {
    match problem.kind {
        ProblemKind::DiskFull | ProblemKind::Certificate | ProblemKind::NoMajority => None,
        ProblemKind::Starting if !cluster_exists => None,
        ProblemKind::Failed | ProblemKind::SlowDisk if problem.unready => {
            Some(format!("{}, so the node refuses writes", problem.message))
        }
        _ => Some(problem.message.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_measurement_is_named() {
        let me = NodeId(1);
        let topology = Topology { cluster: "c".parse().unwrap(), me, nodes: vec![], namespaces: vec![], version: 1 };
        let report = NodeReport { storage_error: Some("too slow".into()), ..NodeReport::default() };
        let notes = assemble(&topology, &[(me, Ok(report))].into(), Duration::ZERO).notes;
        assert!(notes.contains(&"node 1 may show an outdated use of quotas: too slow".into()), "{notes:?}");
    }
}
