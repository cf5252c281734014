//! The feature level of a cluster.

use duet_client::{Level, NodeId, UpgradeInfo};
use serde::Serialize;

use crate::table;

/// The cluster's feature level, and the obstacles before the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Plan {
    pub level: Level,
    /// The level that nodes are preparing for.
    pub raising: Option<Level>,
    /// An operator holds the cluster at its level.
    pub held: bool,
    /// The next level, if a node supports it.
    pub next: Option<Level>,
    pub nodes: Vec<Node>,
}

/// A node and its build. Optional fields are `None` until the node has reported its build.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Node {
    pub node: NodeId,
    pub version: Option<String>,
    pub oldest: Option<Level>,
    pub newest: Option<Level>,
    /// The reason why this node keeps the level from rising.
    pub blocks: Option<String>,
}

impl Plan {
    pub fn new(info: UpgradeInfo) -> Plan {
        let UpgradeInfo { level, raising, held, nodes } = info;
        let known = |next: &Level| nodes.iter().any(|node| node.build.as_ref().is_some_and(|b| b.supports(*next)));
        let next = Some(raising.unwrap_or(level.next())).filter(known);
        let nodes = nodes.iter().map(|node| Node {
            node: node.node,
            version: node.build.as_ref().map(|build| build.version.clone()),
            oldest: node.build.as_ref().map(|build| build.oldest),
            newest: node.build.as_ref().map(|build| build.newest),
            blocks: node.blocks.clone(),
        });
        Plan { level, raising, held, next, nodes: nodes.collect() }
    }

    /// The level and the next step in one line.
    pub fn line(&self) -> String {
        let level = self.level;
        if !level.is_served() && self.nodes.iter().any(|node| node.newest > Some(Level::OLDEST_SERVED)) {
            let remedy = if self.held {
                "it is held; duet upgrade --raise lets it rise"
            } else {
                "it rises once most nodes run this release"
            };
            return format!(
                "feature level {level}: this release serves only from level {} on; {remedy}",
                Level::OLDEST_SERVED
            );
        }
        let Some(next) = self.next else {
            return format!("feature level {level}: the highest that any node supports");
        };
        let blocking: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| Some(format!("node {}: {}", node.node, node.blocks.as_ref()?)))
            .collect();
        match (self.held, &blocking[..]) {
            (true, _) => format!("feature level {level}: held; duet upgrade --raise lets it rise to {next}"),
            (false, []) => format!("feature level {level}: rising to {next}"),
            (false, blocking) => format!("feature level {level}: {next} has to wait for {}", blocking.join("; ")),
        }
    }

    /// Returns whether the level stays until an operator acts.
    pub fn is_final(&self) -> bool {
        // A node that has just started is about to report its build.
        let mut known = self.nodes.iter().filter(|node| node.version.is_some());
        self.raising.is_none() && (self.held || known.any(|node| self.next.is_none() || node.blocks.is_some()))
    }

    pub fn render(&self) -> String {
        let known = |text: &Option<String>| text.clone().unwrap_or_else(|| "not reported".into());
        let rows = self.nodes.iter().map(|node| {
            let levels = match (node.oldest, node.newest) {
                (Some(oldest), Some(newest)) => format!("{oldest} to {newest}"),
                _ => "–".into(),
            };
            let note = node.blocks.as_ref().map_or_else(String::new, |why| format!("✗ {why}"));
            vec![node.node.to_string(), known(&node.version), levels, note]
        });
        format!("{}\n{}\n", table(&[">NODE", "BUILD", "LEVELS", ""], rows), self.line())
    }
}

#[cfg(test)]
mod tests {
    use duet_client::{Build, NodeBuild};

    use super::*;

    fn plan(held: bool, blocks: Option<&str>) -> Plan {
        let node = |node, newest, blocks: Option<&str>| NodeBuild {
            node: NodeId(node),
            build: Some(Build { newest: Level(newest), ..Build::new("0.2.0") }),
            blocks: blocks.map(Into::into),
        };
        let nodes = vec![node(1, 6, None), node(2, if blocks.is_some() { 5 } else { 6 }, blocks)];
        Plan::new(UpgradeInfo { level: Level(5), raising: None, held, nodes })
    }

    #[test]
    fn a_raise_waits_for_builds_that_are_not_reported_yet() {
        let mut plan = plan(false, Some("its latest start has reported no build"));
        plan.nodes[1].version = None;
        assert!(!plan.is_final());

        plan.nodes[0].version = None;
        plan.next = None;
        assert!(!plan.is_final());
    }

    #[test]
    fn a_plan_names_what_it_waits_for() {
        let waits = plan(false, Some("it runs an old build"));
        assert_eq!(waits.line(), "feature level 5: 6 has to wait for node 2: it runs an old build");
        assert!(waits.is_final() && waits.render().contains("✗ it runs an old build"), "{}", waits.render());
        assert!(!plan(false, None).is_final());
        assert_eq!(plan(true, None).line(), "feature level 5: held; duet upgrade --raise lets it rise to 6");
        let mut top = plan(false, None);
        top.next = None;
        assert_eq!(top.line(), "feature level 5: the highest that any node supports");
    }
}
