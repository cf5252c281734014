//! The namespaces whose requests fail now, or will after one more fault.

use std::collections::BTreeMap;

use super::{NamespaceRow, Quotas, Report};
use crate::{past::nodes, traffic::Traffic};
use duet_proto::{
    Mode, NodeId, Phase, QuorumHealth,
    readable::{count, size},
};
use serde::Serialize;

/// From this part of its quota of bytes on, in percent, a namespace counts as full. It seldom reaches the exact number.
const FULL_PERCENT: u128 = 99;
/// A node that the others have not heard for this long may be lost. A shorter silence is a restart, or a late answer.
const LOST_MS: u64 = 60_000;

/// Namespaces with the same trouble for the same reason.
#[derive(Debug, Serialize)]
pub struct Trouble {
    /// Whether requests fail.
    pub failing: bool,
    pub trouble: &'static str,
    pub effect: &'static str,
    pub cause: String,
    /// The nodes of the cause.
    pub nodes: Vec<NodeId>,
    pub namespaces: Vec<String>,
    /// Commands with their purposes. They name the first namespace.
    pub help: Vec<(String, String)>,
}

/// Returns the troubles of all namespaces. Those whose requests fail come first.
pub(super) fn troubles(report: &Report, traffic: Option<&BTreeMap<String, Traffic>>) -> Vec<Trouble> {
    let mut groups: BTreeMap<_, Trouble> = BTreeMap::new();
    for row in &report.namespaces {
        let traffic = traffic.and_then(|all| all.get(&row.name));
        for found in [of_members(report, row), of_disks(report, row), of_quotas(report, row, traffic), of_switch(row)]
            .into_iter()
            .flatten()
        {
            let group =
                groups.entry((!found.failing, found.trouble, found.cause.clone(), found.effect)).or_insert(found);
            group.namespaces.push(row.name.clone());
        }
    }
    groups.into_values().collect()
}

impl Trouble {
    fn new(failing: bool, trouble: &'static str, effect: &'static str, cause: String) -> Trouble {
        Trouble { failing, trouble, effect, cause, nodes: Vec::new(), namespaces: Vec::new(), help: Vec::new() }
    }

    fn help(mut self, purpose: impl Into<String>, command: impl Into<String>) -> Trouble {
        self.help.push((purpose.into(), command.into()));
        self
    }
}

fn of_members(report: &Report, row: &NamespaceRow) -> Option<Trouble> {
    let name = &row.name;
    let away: Vec<_> = row.members.iter().filter(|member| !member.reachable).map(|member| member.node).collect();
    let left = row.members.len() - away.len();
    // If only nodes without a majority answer, the others may be well.
    let answering = || report.nodes.iter().filter(|node| node.reachable);
    let cut_off = Vec::from_iter(answering().filter(|node| node.cut_off_since_ms.is_some()).map(|node| node.id));
    let sees_minority = !cut_off.is_empty() && cut_off.len() == answering().count();
    let cause = match &away[..] {
        [] => "All replicas answer, but they do not reach each other or have not elected a leader yet.".to_owned(),
        _ if sees_minority => format!("The link of {} has failed, or all other nodes are down.", nodes(&cut_off)),
        [node] => format!("Node {node} is down, or cannot be reached from here."),
        _ => format!("The {} are down, or cannot be reached from here.", nodes(&away)),
    };
    let found = |failing, trouble, effect| {
        let found = Trouble { nodes: away.clone(), ..Trouble::new(failing, trouble, effect, cause.clone()) };
        match away.is_empty() {
            true => found.help("See which links are missing", "duet status"),
            false if sees_minority => {
                found.help(format!("Check the link, and duetd on {}", nodes(&away)), "systemctl status duetd")
            }
            false => found.help(format!("See why duetd does not run on {}", nodes(&away)), "systemctl status duetd"),
        }
    };
    Some(match row.mode {
        _ if left == 0 => found(true, "No replica answers", "Reads and writes fail."),
        Mode::Strong if row.quorum == QuorumHealth::Lost && report.deferred.contains_key(name) => {
            found(true, "No quorum", "Reads and ordinary writes are refused. Deferred writes wait on their node.")
        }
        Mode::Strong if row.quorum == QuorumHealth::Lost => found(true, "No quorum", "Reads and writes are refused."),
        Mode::Eventual if left < row.copies as usize => {
            found(true, "Too few replicas for writes", "Writes cannot be acknowledged. Reads continue.").help(
                "Or acknowledge writes with fewer copies",
                format!("duet ns set-copies {name} {}", if left > 1 { left.to_string() } else { "auto".into() }),
            )
        }
        _ if !away.is_empty() || row.quorum == QuorumHealth::Degraded => {
            let found =
                found(false, "Replica missing", "Requests succeed, but there is less room for another failure.");
            let may_be_lost = |node: &super::NodeRow| away.contains(&node.id) && node.silent_ms >= Some(LOST_MS);
            let is_member = |node| row.members.iter().any(|member| member.node == node);
            let spare = report.nodes.iter().filter(|node| node.reachable && !is_member(node.id)).map(|node| node.id);
            let kept = row.members.iter().filter(|member| member.reachable).map(|member| member.node);
            let members: Vec<_> = kept.chain(spare).take(row.members.len()).map(|node| node.to_string()).collect();
            match members.len() == row.members.len() {
                _ if !report.nodes.iter().any(may_be_lost) => found,
                true => found
                    .help("If a node is lost, replace it", format!("duet ns replicas {name} {}", members.join(","))),
                false => found.help("If a node is lost, replace it", report.replace_command(away[0])),
            }
        }
        _ => {
            let cause = row
                .members
                .iter()
                .find_map(|member| Some(format!("Node {} {}.", member.node, member.disagrees.as_ref()?)))?;
            Trouble::new(false, "Replicas differ", "Answers may depend on the replica.", cause)
                .help("Compare their records", format!("duet ns verify {name} --deep"))
        }
    })
}

fn of_disks(report: &Report, row: &NamespaceRow) -> Option<Trouble> {
    let is_full = |node: &NodeId| report.nodes.iter().any(|row| row.id == *node && row.disk_full == Some(true));
    let full: Vec<_> = row.members.iter().map(|member| member.node).filter(is_full).collect();
    let needed = if row.mode == Mode::Strong { row.members.len() / 2 + 1 } else { row.copies as usize };
    let failing = row.members.len() - full.len() < needed;
    let effect =
        if failing { "Writes are refused. Reads and deletes continue." } else { "Other replicas take the writes." };
    let cause = format!("The free space of {} is below the reserve.", nodes(&full));
    let found =
        Trouble::new(failing, "Disk full", effect, cause).help("Free some space there", "df -h /var/lib/duet");
    (!full.is_empty()).then_some(Trouble { nodes: full, ..found })
}

fn of_switch(row: &NamespaceRow) -> Option<Trouble> {
    let away = Vec::from_iter(row.members.iter().filter(|member| !member.reachable).map(|member| member.node));
    if row.phase != Phase::Switching || row.mode != Mode::Eventual || away.is_empty() {
        return None;
    }
    let cause = format!("It needs the writes of {}.", nodes(&away));
    let found = Trouble::new(false, "Switch waits", "The namespace is still eventual.", cause)
        .help("See how to continue", format!("duet ns switch {} --to strong --plan", row.name))
        .help("Or abort the switch", format!("duet ns switch {} --abort", row.name));
    Some(Trouble { nodes: away, ..found })
}

fn of_quotas(report: &Report, row: &NamespaceRow, traffic: Option<&Traffic>) -> Option<Trouble> {
    let (Quotas { quota, disk }, used) = report.quotas.get(&row.name)?;
    let reached = |(used, limit): &(u64, u64)| used >= limit;
    let is_full = |(used, limit): &(u64, u64)| u128::from(*used) * 100 >= u128::from(*limit) * FULL_PERCENT;
    let refused = traffic.filter(|traffic| traffic.refused_per_second > 0.0).map(|traffic| traffic.per_second as u64);
    let grows = "Writes that need more space are refused. Deletes continue.";
    let (flag, effect, text, (used, limit)): (_, _, fn(u64) -> String, _) =
        if let Some(both) = used.bytes.zip(quota.bytes).filter(is_full) {
            ("bytes", grows, size, both)
        } else if let Some(both) = used.disk.zip(*disk).filter(is_full) {
            ("disk", grows, size, both)
        } else if let Some(both) = used.keys.zip(quota.keys).filter(reached) {
            ("keys", grows, count, both)
        } else if let Some(both) = used.watches.zip(quota.watches).filter(reached) {
            ("watches", "New watches are refused.", count, both)
        } else {
            ("requests", "Some requests are refused.", count, refused.zip(quota.requests).filter(reached)?)
        };
    let cause = format!("The quota of {flag} is {}, and {} uses {}.", text(limit), row.name, text(used));
    let command = format!("duet ns quota {} --{flag} {}", row.name, limit.saturating_mul(2).max(1));
    Some(Trouble::new(true, "Over quota", effect, cause).help("Double the quota", command))
}

#[cfg(test)]
mod tests {
    use duet_proto::{GroupRole, NamespaceStatus, Quota};

    use super::*;
    use crate::{
        samples::{cluster, replica},
        status::{NodeRow, Used},
    };

    fn summed(report: &Report) -> Vec<(bool, &'static str, String)> {
        let last = |found: &Trouble| found.help.last().unwrap().1.clone();
        troubles(report, None).iter().map(|found| (found.failing, found.trouble, last(found))).collect()
    }

    #[test]
    fn each_trouble_has_a_command() {
        let up = |node| Some(replica(node, 9, 5));
        assert_eq!(summed(&cluster(Mode::Strong, [up(1), up(2), up(3)])), []);
        let mut report = cluster(Mode::Strong, [up(1), up(2), None]);
        assert_eq!(summed(&report), [(false, "Replica missing", "systemctl status duetd".into())]);
        report.nodes[2].silent_ms = Some(LOST_MS);
        assert_eq!(summed(&report), [(false, "Replica missing", "duet node replace 3".into())]);
        report.nodes.push(NodeRow { id: NodeId(4), ..report.nodes[0].clone() });
        let quota = Quota { keys: Some(2), ..Quota::default() };
        let used = Used { keys: Some(2), ..Used::default() };
        report.quotas.insert("orders".into(), (Quotas { quota, disk: None }, used));
        assert_eq!(
            summed(&report),
            [
                (true, "Over quota", "duet ns quota orders --keys 4".into()),
                (false, "Replica missing", "duet ns replicas orders 1,2,4".into())
            ]
        );
        let alone = NamespaceStatus { leader: None, quorum: QuorumHealth::Lost, ..replica(2, 9, 5) };
        assert_eq!(summed(&cluster(Mode::Strong, [None, Some(alone), None]))[0].1, "No quorum");

        let alone = NamespaceStatus { leader: None, quorum: QuorumHealth::Lost, ..replica(2, 9, 5) };
        let mut report = cluster(Mode::Strong, [None, Some(alone), None]);
        report.nodes[1].cut_off_since_ms = Some(1);
        assert_eq!(troubles(&report, None)[0].cause, "The link of node 2 has failed, or all other nodes are down.");

        let member = NamespaceStatus { mode: Mode::Eventual, role: GroupRole::Member, ..replica(2, 0, 5) };
        let mut report = cluster(Mode::Eventual, [None, Some(member), None]);
        assert!(!summed(&report)[0].0);
        report.namespaces[0].copies = 2;
        assert_eq!(summed(&report), [(true, "Too few replicas for writes", "duet ns set-copies orders auto".into())]);
    }

    #[test]
    fn a_full_disk_quota_and_a_waiting_switch_are_in_the_verdict() {
        let member =
            |node| Some(NamespaceStatus { mode: Mode::Eventual, role: GroupRole::Member, ..replica(node, 0, 5) });
        let mut report = cluster(Mode::Eventual, [member(1), member(2), None]);
        report.namespaces[0].phase = Phase::Switching;
        let (quotas, used) =
            (Quotas { disk: Some(100), ..Quotas::default() }, Used { disk: Some(99), ..Used::default() });
        report.quotas.insert("orders".into(), (quotas, used));
        assert_eq!(report.verdict(None).text, "Over quota: orders. Replica missing: orders. Switch waits: orders.");
    }

    #[test]
    fn namespaces_with_the_same_cause_are_one_entry() {
        let mut report = cluster(Mode::Strong, [1, 2, 3].map(|node| Some(replica(node, 9, 5))));
        report.namespaces.push(NamespaceRow { name: "carts".into(), ..report.namespaces[0].clone() });
        report.nodes[1..].iter_mut().for_each(|node| node.disk_full = Some(true));
        let [found] = &troubles(&report, None)[..] else { panic!("not one entry") };
        assert!(found.failing && found.namespaces == ["orders", "carts"] && found.nodes.len() == 2, "{found:?}");
    }
}
