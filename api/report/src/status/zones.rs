//! The zones of the nodes, and the cost of losing one.

use std::collections::BTreeMap;

use duet_proto::{Mode, NamespaceName, NodeFacts, NodeId, NodePhase, Zone};
use serde::Serialize;

use super::Report;
use crate::{balance, text::some_of};

/// A zone, and the namespaces that its loss would harm.
#[derive(Clone, Debug, Serialize)]
pub struct ZoneRow {
    pub name: Zone,
    pub nodes: Vec<NodeId>,
    /// Too few of their members run elsewhere to accept a write.
    pub would_stop: Vec<String>,
    /// Their members in this zone can acknowledge a write by themselves.
    pub could_lose_writes: Vec<String>,
}

impl Report {
    /// Adds the zones and the health of the nodes, as one of them sees them.
    pub fn add_nodes(&mut self, nodes: &[NodeFacts]) {
        let mut zones: BTreeMap<&Zone, Vec<NodeId>> = BTreeMap::new();
        for node in nodes {
            node.site.zone.iter().for_each(|zone| zones.entry(zone).or_default().push(node.id));
            if let Some(row) = self.nodes.iter_mut().find(|row| row.id == node.id) {
                row.zone = node.site.zone.clone();
                row.silent_ms = node.silent_ms;
            }
            if node.silent_ms.is_some() || node.phase != NodePhase::Serving {
                let rows = self.namespaces.iter().filter(|row| row.name != NamespaceName::SYSTEM);
                let is_empty = rows.flat_map(|row| &row.members).all(|member| member.node != node.id);
                self.notes.push(format!(
                    "node {} is {}; duet balance shows what moves, and what waits for you",
                    node.id,
                    balance::state(node, is_empty)
                ));
            }
        }
        // With two zones, one of them has the majority anyway.
        let can_spread = zones.len() + nodes.iter().filter(|node| node.site.zone.is_none()).count() > 2
            && nodes.iter().all(|node| node.silent_ms.is_none());
        for (name, inside) in zones {
            let zone = self.loss_of(name, inside, nodes);
            for (names, harm) in
                [(&zone.would_stop, "would stop"), (&zone.could_lose_writes, "could lose the latest writes of")]
            {
                self.notes.extend(
                    (!names.is_empty()).then(|| format!("the loss of zone {name} {harm} {}", some_of(names))),
                );
            }
            if can_spread && zone.nodes.len() > 1 && !zone.would_stop.is_empty() {
                self.notes.push(format!(
                    "zone {name} keeps its majority, so it can work while it is cut off; to survive its loss instead: \
                     duet ns place --all --spread"
                ));
            }
            self.zones.push(zone);
        }
    }

    fn loss_of(&self, name: &Zone, inside: Vec<NodeId>, nodes: &[NodeFacts]) -> ZoneRow {
        let mut zone =
            ZoneRow { name: name.clone(), nodes: inside, would_stop: Vec::new(), could_lose_writes: Vec::new() };
        for row in &self.namespaces {
            let counts = |node: &&NodeFacts| {
                if row.name == NamespaceName::SYSTEM {
                    node.voter
                } else {
                    row.members.iter().any(|member| member.node == node.id)
                }
            };
            let (lost, others): (Vec<&NodeFacts>, Vec<_>) =
                nodes.iter().filter(counts).partition(|node| zone.nodes.contains(&node.id));
            let needed =
                if row.mode == Mode::Strong { (lost.len() + others.len()) / 2 + 1 } else { row.copies as usize };
            let left = others.iter().filter(|node| node.silent_ms.is_none()).count();
            let takes_writes =
                others.is_empty() || row.mode == Mode::Strong || lost.iter().any(|node| !node.site.tie_breaker);
            zone.would_stop.extend((!lost.is_empty() && left < needed).then(|| row.name.clone()));
            zone.could_lose_writes.extend((lost.len() >= needed && takes_writes).then(|| row.name.clone()));
        }
        zone
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Site;

    use super::*;
    use crate::samples::answers;

    #[test]
    fn the_loss_of_a_zone_stops_namespaces_or_loses_writes() {
        for (mode, copies, zones, stops, loses) in [
            (Mode::Strong, 1, "abc", "", ""),
            (Mode::Strong, 1, "aab", "a", "a"),
            (Mode::Eventual, 1, "aab", "", "ab"),
            (Mode::Eventual, 2, "abc", "", ""),
            (Mode::Eventual, 2, "abb", "b", "b"),
            (Mode::Eventual, 3, "abc", "abc", ""),
        ] {
            let (mut topology, answers) = answers();
            topology.namespaces[0].mode = mode;
            topology.namespaces[0].copies = copies;
            let site = |zone: char| Site { zone: zone.to_string().parse().ok(), tie_breaker: false };
            let nodes = (1..).zip(zones.chars()).map(|(id, zone)| NodeFacts {
                id: NodeId(id),
                site: site(zone),
                ..NodeFacts::default()
            });
            let mut report = Report::new(&topology, &answers);
            report.add_nodes(&Vec::from_iter(nodes));
            let with = |harm: fn(&&ZoneRow) -> bool| {
                String::from_iter(report.zones.iter().filter(harm).map(|zone| zone.name.as_str()))
            };
            assert_eq!(with(|zone| zone.would_stop == ["orders"]), stops, "{mode} {copies} {zones}");
            assert_eq!(with(|zone| zone.could_lose_writes == ["orders"]), loses, "{mode} {copies} {zones}");
        }
    }
}
