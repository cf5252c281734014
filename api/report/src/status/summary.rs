//! The report for people: the verdict and what to do, and then the nodes and the namespaces.

use std::collections::BTreeSet;

use duet_proto::{
    Mode, NamespaceId, NodeId, Phase, QuorumHealth,
    readable::{count, counted, size, span},
};

use super::{
    Level, NamespaceRow, Report, Trouble, Verdict, dash, silence_problem, unreachable_problem, verdict::title, word,
};
use crate::{
    table,
    text::{shorten, some_of},
};

/// The most problems, notes, and rows of each table in the summary.
const PROBLEMS: usize = 4;
const NOTES: usize = 2;
const ROWS: usize = 5;
/// The most characters of a name or an address, so that a row fits 80 columns.
const NAME_WIDTH: usize = 28;
/// The most characters in a line of a problem or a note.
const WIDTH: usize = 80;

/// The troubles whose causes and commands the summary shows.
const TROUBLES: usize = 1;

/// The size of a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The verdict and what to do.
    Verdict,
    /// One screen, however large the cluster is.
    Screen,
    /// All problems, notes, nodes and namespaces, each in one line.
    Lines,
}

/// Problems come first, also within the tables.
pub(super) fn render(report: &Report, extent: Extent) -> String {
    let most = |on_screen| if extent == Extent::Lines { usize::MAX } else { on_screen };
    let line = |mark: &str, text: &str| wrap(mark, text, most(WIDTH));
    let lines = |mark: &str, all: &[String], on_screen, noun| {
        String::from_iter(all.iter().take(most(on_screen)).map(|text| line(mark, text)))
            + &rest(all.len(), most(on_screen), noun)
    };

    let Verdict { level, text, troubles } = report.verdict(None);
    let mut shown = line(if level == Level::Good { "✓" } else { "✗" }, &format!("{}: {text}", report.cluster));
    let mut advised = BTreeSet::new();
    for Trouble { effect, cause, help, namespaces, .. } in troubles.iter().take(most(TROUBLES)) {
        let subject = if troubles.len() > 1 {
            format!("{}: ", some_of(&Vec::from_iter(namespaces.iter().map(title))))
        } else {
            String::new()
        };
        shown += &line(" ", &format!("{subject}{effect} {cause}"));
        let new = help.iter().filter(|advice| advised.insert(*advice));
        shown.extend(new.map(|(purpose, command)| line(" ", &format!("{purpose}: `{command}`"))));
    }
    shown += &lines("✗", &grouped_problems(report), PROBLEMS, "problem");
    if extent == Extent::Verdict {
        return shown;
    }

    let notes = lines("·", &report.first_notes(), usize::MAX, "note") + &lines("·", &report.notes, NOTES, "note");
    let nodes = nodes(report, most(ROWS));
    let namespaces = namespaces(report, most(ROWS));
    format!("{shown}{notes}\n{nodes}\n{namespaces}\nFor each replica: duet status --all")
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

fn nodes(report: &Report, most: usize) -> String {
    let mut nodes = Vec::from_iter(&report.nodes);
    nodes.sort_by_key(|node| node.reachable && node.disk_full != Some(true) && node.cut_off_since_ms.is_none());
    let rows = nodes.iter().take(most).map(|node| {
        vec![
            node.id.to_string(),
            shorten(node.address.as_bytes(), NAME_WIDTH),
            node.state().into(),
            node.uptime_ms.map_or_else(dash, span),
            node.disk_free.map_or_else(dash, size),
        ]
    });
    table(&["NODE", "ADDRESS", "STATE", ">UPTIME", ">DISK FREE"], rows) + &rest(nodes.len(), most, "node")
}

fn namespaces(report: &Report, most: usize) -> String {
    let up = |row: &NamespaceRow| row.members.iter().filter(|member| member.replica.is_some()).count();
    let lacks_leader = |row: &NamespaceRow| row.mode == Mode::Strong && row.leader.is_none();
    let mut all = Vec::from_iter(report.namespaces.iter().filter(|row| row.id != NamespaceId::SYSTEM.0));
    all.sort_by_key(|row| {
        (!row.alarmed() && !lacks_leader(row), up(row) == row.members.len(), row.phase == Phase::Stable)
    });
    let rows = all.iter().take(most).map(|row| {
        let keys = row.members.iter().filter_map(|member| Some(member.replica.as_ref()?.keys)).max();
        vec![
            shorten(row.name.as_bytes(), NAME_WIDTH),
            report.mode_of(row).to_string(),
            word(row.phase),
            format!("{} of {}", up(row), row.members.len()),
            row.leader.map_or_else(dash, |node| node.to_string()),
            keys.map_or_else(dash, count),
        ]
    });
    table(&["NAMESPACE", "MODE", "PHASE", "REPLICAS", ">LEADER", ">RECORDS"], rows)
        + &rest(all.len(), most, "namespace")
}

/// Breaks a text into lines that are indented behind a mark. A command in backticks stays whole, so that it can be copied.
fn wrap(mark: &str, text: &str, most: usize) -> String {
    let mut lines = mark.to_owned();
    let mut column = 1;
    let mut in_command = false;
    let words = text.split(|character| {
        in_command ^= character == '`';
        character == ' ' && !in_command
    });
    for word in words {
        let width = 1 + word.chars().count();
        if column > 1 && column + width > most {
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
        assert_eq!(wrap("✗", &format!("{fills} a b"), WIDTH), format!("✗ {fills} a\n  b\n"));
        assert_eq!(wrap("✗", &format!("{long} a"), WIDTH), format!("✗ {long}\n  a\n"));
        let start = &long[..70];
        assert_eq!(
            wrap("·", &format!("{start} `duet ns list` helps"), WIDTH),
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
        assert!(report.summary(Extent::Verdict).starts_with("✗ test: Replica missing: orders, carts.\n"));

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
        let text = report.summary(Extent::Screen);
        let lines = Vec::from_iter(text.lines());
        assert!(
            lines.len() <= 24 && lines[0].ends_with("Replica missing: orders.") && text.contains("\n✗ node 3"),
            "{text}"
        );
        assert!(lines.iter().all(|line| line.chars().count() <= 80), "{text}");
        assert!(text.contains("RECORDS\norders") && text.contains("and 301 more namespaces"), "{text}");
    }
}
