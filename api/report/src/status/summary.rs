//! The report on one screen.

use std::collections::BTreeSet;

use duet_proto::{
    Mode, NamespaceId, NodeId, Phase, QuorumHealth,
    readable::{count, counted, size, span},
};

use super::{NamespaceRow, Report, dash, silence_problem, unreachable_problem, word};
use crate::{table, text::shorten};

/// The most problems, notes, and rows of each table in the summary.
const PROBLEMS: usize = 4;
const NOTES: usize = 2;
const ROWS: usize = 5;
/// The most characters of a name or an address, so that a row fits 80 columns.
const NAME_WIDTH: usize = 28;
/// The most characters in a line of a problem or a note.
const WIDTH: usize = 80;

/// Returns a text whose length does not grow with the cluster. Problems come first, also within the tables.
pub(super) fn render(report: &Report) -> String {
    let problems = grouped_problems(report);
    let verdict = match problems.len() {
        0 => "is healthy".into(),
        number => format!("has {}", counted(number as u64, "problem")),
    };
    let lines = |mark: &str, all: &[String], most, noun| {
        String::from_iter(all.iter().take(most).map(|line| wrap(mark, line))) + &rest(all.len(), most, noun)
    };
    let problems = lines("✗", &problems, PROBLEMS, "problem");
    let notes = lines("·", &report.first_notes(), usize::MAX, "note") + &lines("·", &report.notes, NOTES, "note");
    format!(
        "cluster {} {verdict}\n{problems}{notes}\n{}\n{}\nFor everything: duet status --all",
        report.cluster,
        nodes(report),
        namespaces(report)
    )
}

/// Returns the problems. An unreachable node is one problem, however many namespaces lack its replica.
fn grouped_problems(report: &Report) -> Vec<String> {
    let mut repeated = BTreeSet::new();
    for row in &report.namespaces {
        let away = Vec::from_iter(row.members.iter().filter(|member| !member.reachable).map(|member| member.node));
        if !away.is_empty() {
            repeated.extend([silence_problem(&row.name, &away), silence_problem(&row.name, &[])]);
        }
    }
    let mut problems = report.problems.clone();
    problems.retain(|problem| !repeated.contains(problem));
    for node in &report.nodes {
        let Some(why) = &node.error else { continue };
        let line = unreachable_problem(node, why);
        if let Some(problem) = problems.iter_mut().find(|problem| **problem == line) {
            problem.push_str(&missing_replicas(report, node.id));
        }
    }
    problems
}

/// Returns a clause that counts the namespaces with a replica on an unreachable node, and says whether they still serve.
fn missing_replicas(report: &Report, node: NodeId) -> String {
    let rows = report.namespaces.iter().filter(|row| row.id != NamespaceId::SYSTEM.0);
    let rows = Vec::from_iter(rows.filter(|row| row.members.iter().any(|member| member.node == node)));
    let effect = match (rows.len(), rows.iter().filter(|row| !has_enough_replicas(row)).count()) {
        (0, _) => return String::new(),
        (1, 0) => "which still serves".to_owned(),
        (_, 0) => "which all still serve".to_owned(),
        (_, failing) => format!("of which {} cannot take writes", count(failing as u64)),
    };
    format!("; its replica is missing in {}, {effect}", counted(rows.len() as u64, "namespace"))
}

fn has_enough_replicas(row: &NamespaceRow) -> bool {
    if row.mode == Mode::Strong {
        return row.quorum != QuorumHealth::Lost;
    }
    row.members.iter().filter(|member| member.replica.is_some()).count() >= row.copies.max(1) as usize
}

fn nodes(report: &Report) -> String {
    let mut nodes = Vec::from_iter(&report.nodes);
    nodes.sort_by_key(|node| node.reachable && node.disk_full != Some(true) && node.cut_off_since_ms.is_none());
    let rows = nodes.iter().take(ROWS).map(|node| {
        vec![
            node.id.to_string(),
            shorten(node.address.as_bytes(), NAME_WIDTH),
            node.state().into(),
            node.uptime_ms.map_or_else(dash, span),
            node.disk_free.map_or_else(dash, size),
        ]
    });
    table(&["NODE", "ADDRESS", "STATE", ">UPTIME", ">DISK FREE"], rows) + &rest(nodes.len(), ROWS, "node")
}

fn namespaces(report: &Report) -> String {
    let up = |row: &NamespaceRow| row.members.iter().filter(|member| member.replica.is_some()).count();
    let lacks_leader = |row: &NamespaceRow| row.mode == Mode::Strong && row.leader.is_none();
    let mut all = Vec::from_iter(report.namespaces.iter().filter(|row| row.id != NamespaceId::SYSTEM.0));
    all.sort_by_key(|row| {
        (!row.alarmed() && !lacks_leader(row), up(row) == row.members.len(), row.phase == Phase::Stable)
    });
    let rows = all.iter().take(ROWS).map(|row| {
        let keys = row.members.iter().filter_map(|member| Some(member.replica.as_ref()?.keys)).max();
        vec![
            shorten(row.name.as_bytes(), NAME_WIDTH),
            row.mode.to_string(),
            word(row.phase),
            format!("{} of {}", up(row), row.members.len()),
            row.leader.map_or_else(dash, |node| node.to_string()),
            keys.map_or_else(dash, count),
        ]
    });
    table(&["NAMESPACE", "MODE", "PHASE", "REPLICAS", ">LEADER", ">KEYS"], rows) + &rest(all.len(), ROWS, "namespace")
}

/// Breaks a text into lines that are indented behind a mark. A command in backticks stays whole, so that it can be copied.
fn wrap(mark: &str, text: &str) -> String {
    let mut lines = mark.to_owned();
    let mut column = 1;
    let mut in_command = false;
    let words = text.split(|character| {
        in_command ^= character == '`';
        character == ' ' && !in_command
    });
    for word in words {
        let width = 1 + word.chars().count();
        if column > 1 && column + width > WIDTH {
            lines += "\n ";
            column = 1;
        }
        lines.extend([" ", word]);
        column += width;
    }
    lines + "\n"
}

/// Returns a line about the items that are not shown, if there are any.
fn rest(all: usize, shown: usize, noun: &str) -> String {
    match all.saturating_sub(shown) {
        0 => String::new(),
        more => format!("… and {}\n", counted(more as u64, &format!("more {noun}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{cluster, replica};

    #[test]
    fn long_lines_break_between_words_but_not_in_a_command() {
        let fills = "ü".repeat(76);
        let long = "x".repeat(90);
        assert_eq!(wrap("✗", &format!("{fills} a b")), format!("✗ {fills} a\n  b\n"));
        assert_eq!(wrap("✗", &format!("{long} a")), format!("✗ {long}\n  a\n"));
        let start = &long[..70];
        assert_eq!(
            wrap("·", &format!("{start} `duet ns list` helps")),
            format!("· {start}\n  `duet ns list` helps\n")
        );
    }

    #[test]
    fn a_dead_node_is_one_problem() {
        let mut report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 5)), None]);
        report.namespaces.push(NamespaceRow { name: "carts".into(), ..report.namespaces[0].clone() });
        report.add_problems(["orders", "carts"].map(|name| silence_problem(name, &[NodeId(3)])));
        let start = "node 3 at host:3 is unreachable: timed out; its replica is missing in 2 namespaces";
        assert_eq!(grouped_problems(&report), [format!("{start}, which all still serve")]);
        assert!(report.summary().starts_with("cluster test has 1 problem\n"));

        // Node 2 answers here, so its silence has another cause.
        let other = silence_problem("carts", &[NodeId(2), NodeId(3)]);
        report.add_problems([other.clone()]);
        report.namespaces[0].quorum = QuorumHealth::Lost;
        assert_eq!(grouped_problems(&report), [format!("{start}, of which 1 cannot take writes"), other]);
    }

    #[test]
    fn the_summary_of_a_large_cluster_fits_a_screen_and_begins_with_its_problems() {
        let healthy = cluster(Mode::Strong, [1, 2, 3].map(|node| Some(replica(node, 9, 5))));
        let mut report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 5)), None]);
        let other = NamespaceRow { name: "x".repeat(100), ..healthy.namespaces[0].clone() };
        report.namespaces.splice(..0, vec![other; 305]);
        let text = report.summary();
        let lines = Vec::from_iter(text.lines());
        assert!(lines.len() <= 24 && lines[1].starts_with("✗ node 3"), "{text}");
        assert!(lines.iter().all(|line| line.chars().count() <= 80), "{text}");
        assert!(text.contains("KEYS\norders") && text.contains("and 301 more namespaces"), "{text}");
    }
}
