//! `duet status`: compares the reports of all nodes.

use std::io::{self, IsTerminal};

use duet_client::Client;
use duet_proto::{Mode, NamespaceId, Phase};
use duet_report::{
    collect,
    status::{NamespaceRow, Report, word},
};

use crate::{
    args::Status,
    failure::{Exit, Failure},
    output::{Printer, count, counted, size, span, table},
    text::shorten,
};

/// The most problems, notes, and rows of each table in the summary.
const PROBLEMS: usize = 4;
const NOTES: usize = 2;
const ROWS: usize = 5;
/// The most characters of a name or an address, so that a row fits 80 columns.
const NAME_WIDTH: usize = 28;

/// Runs the command.
pub(super) async fn run(client: &Client, verb: Status, printer: Printer) -> Result<Exit, Failure> {
    let report = collect::settled(client).await?;
    let is_brief = verb.brief || !verb.all && io::stdout().is_terminal();
    printer.answer(&report, || if is_brief { summary(&report) } else { report.render() })?;
    Ok(if report.healthy { Exit::Done } else { Exit::Unhealthy })
}

/// Returns a text whose length does not grow with the cluster. Problems come first, also within the tables.
fn summary(report: &Report) -> String {
    let verdict = match report.problems.len() {
        0 => "is healthy".into(),
        number => format!("has {}", counted(number as u64, "problem")),
    };
    let lines = |mark: &str, all: &[String], most, noun| {
        String::from_iter(all.iter().take(most).map(|line| format!("{mark} {line}\n"))) + &rest(all.len(), most, noun)
    };
    let (problems, notes) =
        (lines("✗", &report.problems, PROBLEMS, "problem"), lines("·", &report.notes, NOTES, "note"));
    format!(
        "cluster {} {verdict}\n{problems}{notes}\n{}\n{}\nFor everything: duet status --all",
        report.cluster,
        nodes(report),
        namespaces(report)
    )
}

fn nodes(report: &Report) -> String {
    let mut nodes = Vec::from_iter(&report.nodes);
    nodes.sort_by_key(|node| node.reachable && node.disk_full != Some(true));
    let rows = nodes.iter().take(ROWS).map(|node| {
        let state = match node.disk_full {
            _ if !node.reachable => "✗ unreachable",
            Some(true) => "✗ disk full",
            _ => "up",
        };
        vec![
            node.id.to_string(),
            shorten(node.address.as_bytes(), NAME_WIDTH),
            state.into(),
            or_dash(node.uptime_ms.map(span)),
            or_dash(node.disk_free.map(size)),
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
            or_dash(row.leader.map(|node| node.to_string())),
            or_dash(keys.map(count)),
        ]
    });
    table(&["NAMESPACE", "MODE", "PHASE", "REPLICAS", ">LEADER", ">KEYS"], rows) + &rest(all.len(), ROWS, "namespace")
}

/// Returns a line about the items that are not shown, if there are any.
fn rest(all: usize, shown: usize, noun: &str) -> String {
    match all.saturating_sub(shown) {
        0 => String::new(),
        more => format!("… and {}\n", counted(more as u64, &format!("more {noun}"))),
    }
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "–".into())
}

#[cfg(test)]
mod tests {
    use duet_report::samples::{cluster, replica};

    use super::*;

    #[test]
    fn the_summary_of_a_large_cluster_fits_a_screen_and_begins_with_its_problems() {
        let healthy = cluster(Mode::Strong, [1, 2, 3].map(|node| Some(replica(node, 9, 5))));
        let mut report = cluster(Mode::Strong, [Some(replica(1, 9, 5)), Some(replica(2, 9, 5)), None]);
        let other = NamespaceRow { name: "x".repeat(100), ..healthy.namespaces[0].clone() };
        report.namespaces.splice(..0, vec![other; 305]);
        let text = summary(&report);
        let lines = Vec::from_iter(text.lines());
        assert!(lines.len() <= 24 && lines[1].starts_with("✗ node 3"), "{text}");
        assert!(lines.iter().skip_while(|line| !line.is_empty()).all(|line| line.chars().count() <= 80), "{text}");
        assert!(text.contains("KEYS\norders") && text.contains("and 301 more namespaces"), "{text}");
    }
}
