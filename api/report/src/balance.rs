//! The plan and the progress of the placement driver, in words.

use std::collections::BTreeMap;

use duet_proto::{
    Balance, BlockedMove, Move, NodeFacts, NodePhase, NodeShare,
    readable::{count, counted, size, span},
};

use crate::{
    Reports,
    copies::CopyRow,
    status::{dash, list},
    table,
    text::some_of,
};

/// The number of moves, and of obstacles, that the text lists. The JSON document has all.
const LISTED: usize = 20;

/// Returns the tables of nodes and moves, the progress of `copies`, the `problems` of nodes, and a conclusion.
#[must_use]
pub fn render(balance: &Balance, copies: &[CopyRow], problems: &[String]) -> String {
    let share = |NodeShare { node, replicas, bytes, leaders }: &NodeShare| {
        vec![
            node.id.to_string(),
            node.site.zone.as_ref().map_or_else(dash, ToString::to_string),
            state(node, *replicas == 0),
            if node.voter { "voter" } else { "learner" }.into(),
            count(*replicas),
            size(*bytes),
            count(*leaders),
            node.free.map_or_else(dash, size),
            node.load.map_or_else(dash, count),
        ]
    };
    let headers = ["NODE", "ZONE", "STATE", "CATALOG", ">REPLICAS", ">BYTES", ">LEADERS", ">FREE", ">REQ/S"];
    let mut text = table(&headers, balance.nodes.iter().map(share)) + "\n";
    let row = |one: &Move, state: &str| {
        let kind = if one.leadership { "leader" } else { "replica" };
        vec![one.namespace.to_string(), kind.into(), list(&one.from), list(&one.to), state.into(), one.why.clone()]
    };
    if !is_idle(balance) {
        let moves = balance
            .running
            .iter()
            .map(|one| row(one, "running"))
            .chain(balance.planned.iter().map(|one| row(one, "planned")));
        text += &(table(&["NAMESPACE", "MOVES", "FROM", "TO", "STATE", "WHY"], moves.take(LISTED)) + "\n");
        text.extend(unlisted(balance.running.len() + balance.planned.len(), "move").map(|line| line + "\n"));
    }
    text.extend(copies.iter().take(LISTED).map(|copy| format!("· {copy}\n")));
    text.extend(unlisted(copies.len(), "transfer").map(|line| format!("· {line}\n")));
    text.extend(problems.iter().map(|problem| format!("· {problem}\n")));
    if balance.fixed > 0 {
        text += &format!(
            "· {} with fixed replicas; to hand them over: duet ns place --all --automatic\n",
            counted(balance.fixed, "namespace")
        );
    }
    let silent = Vec::from_iter(
        balance
            .nodes
            .iter()
            .filter(|share| share.node.silent_ms.is_some() && share.replicas > 0)
            .map(|share| share.node.id),
    );
    if !silent.is_empty() && is_idle(balance) && balance.blocked.is_empty() && standstill(balance).is_none() {
        text += &format!(
            "· the replicas of {} are made again when the silence reaches `timing.dead_after_s`, \
             if another node can take them\n",
            crate::past::nodes(&silent)
        );
    }
    text.extend(obstacles(&balance.blocked).iter().map(|line| format!("✗ {line}\n")));
    text + &standstill(balance).unwrap_or_else(|| progress(balance)) + "\n"
}

/// Returns the problems because of which nodes get no replicas.
#[must_use]
pub fn problems(reports: &Reports) -> Vec<String> {
    let problems = reports.iter().filter_map(|(node, report)| match report {
        Ok(report) => Some(format!("node {node}: {}", report.write_stopper()?.message)),
        Err(why) => Some(format!("node {node} has sent no report: {why}")),
    });
    problems.collect()
}

/// Returns whether no move runs or is planned.
#[must_use]
pub fn is_idle(balance: &Balance) -> bool {
    balance.running.is_empty() && balance.planned.is_empty()
}

/// Counts the moves.
#[must_use]
pub fn progress(balance: &Balance) -> String {
    match (is_idle(balance), balance.blocked.is_empty()) {
        (true, true) => "nothing needs to move".into(),
        (true, false) => "nothing else needs to move".into(),
        (false, _) => format!(
            "{} running, {} planned",
            counted(balance.running.len() as u64, "move"),
            count(balance.planned.len() as u64)
        ),
    }
}

/// Returns the reason why no move begins, if there is one.
#[must_use]
pub fn standstill(balance: &Balance) -> Option<String> {
    let outage = balance.outage.as_ref().map(|outage| {
        format!(
            "nothing moves while {outage}; if they are lost for good, \
             run duet node drain for each of them, or replace them (docs/recovery.md)"
        )
    });
    outage.or(balance.held.then(|| "all moves are held; to continue: duet balance --resume".into()))
}

/// Returns a line for each obstacle of each node, with the namespaces that it concerns.
pub fn obstacles<'a>(blocked: impl IntoIterator<Item = &'a BlockedMove>) -> Vec<String> {
    let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
    blocked.into_iter().for_each(|one| names.entry((one.node, &one.why)).or_default().push(&one.namespace));
    names
        .iter()
        .take(LISTED)
        .map(|((node, why), names)| match node.0 {
            0 => format!("replicas are missing in {}: {why}", some_of(names)),
            _ => format!("node {node} cannot leave {}: {why}", some_of(names)),
        })
        .chain(unlisted(names.len(), "obstacle"))
        .collect()
}

/// Counts the lines beyond [`LISTED`].
fn unlisted(all: usize, noun: &str) -> Option<String> {
    (all > LISTED).then(|| format!("and {}", counted((all - LISTED) as u64, &format!("further {noun}"))))
}

/// Describes the health, the phase and the duty of a node.
pub(crate) fn state(node: &NodeFacts, is_empty: bool) -> String {
    let health = match node.silent_ms {
        None => "up".into(),
        Some(0) => "silent".into(),
        Some(ms) => format!("silent for {}", span(ms)),
    };
    let phase = match node.phase {
        NodePhase::Serving => String::new(),
        NodePhase::Draining if is_empty => ", drained".into(),
        NodePhase::Draining => ", draining".into(),
        NodePhase::ReplacedBy(successor) => format!(", being replaced by node {successor}"),
        NodePhase::Leaving => ", being removed".into(),
    };
    health + &phase + if node.site.tie_breaker { ", tie-breaker" } else { "" }
}
