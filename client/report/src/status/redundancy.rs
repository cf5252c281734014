//! The failures that a cluster survives, and the namespaces with too few replicas.

use std::collections::BTreeMap;

use duet_proto::{GroupRole, Mode, NamespaceId, NamespaceName, NodeFacts, Phase, readable::counted};
use serde::Serialize;

use super::{MemberRow, NamespaceRow, Report};
use crate::text::some_of;

/// The redundancy of the running nodes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Redundancy {
    /// The number of further nodes that may fail while the catalog and each namespace still take writes.
    pub survives: Option<usize>,
    /// The namespaces that survive no more than that, if others survive more.
    pub weakest: Vec<String>,
    /// The namespaces with fewer running replicas than they should have.
    pub lacking: BTreeMap<String, Shortage>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Shortage {
    pub replicas: usize,
    pub wanted: usize,
}

impl Redundancy {
    pub(super) fn lines(&self) -> Vec<String> {
        let cause =
            if self.weakest.is_empty() { String::new() } else { format!(", because of {}", some_of(&self.weakest)) };
        let survival = self.survives.map(|nodes| match nodes {
            0 => format!("the cluster survives no failure of a running node{cause}"),
            _ => format!("the cluster survives the failure of {}{cause}", counted(nodes as u64, "node")),
        });
        let lacking = Vec::from_iter(
            self.lacking.iter().map(|(name, one)| format!("{name} ({} of {})", one.replicas, one.wanted)),
        );
        survival
            .into_iter()
            .chain((!lacking.is_empty()).then(|| format!("too few replicas: {}", some_of(&lacking))))
            .collect()
    }
}

impl Report {
    /// Adds the redundancy. `wanted` has the namespaces that should have more members.
    pub(super) fn add_redundancy(&mut self, nodes: &[NodeFacts], wanted: &[(NamespaceName, u32)]) {
        let wanted = BTreeMap::from_iter(wanted.iter().map(|(name, members)| (name.as_str(), *members as usize)));
        let mut spare = BTreeMap::new();
        for row in self.namespaces.iter().filter(|row| row.phase != Phase::Deleting) {
            let members = Vec::from_iter(row.members.iter().filter(|member| counts(row, member, nodes)));
            let replicas = members.iter().filter_map(|member| member.replica.as_ref());
            let replicas = replicas.filter(|replica| replica.role != GroupRole::Failed).count();
            let needed = if row.mode == Mode::Strong { members.len() / 2 + 1 } else { row.copies as usize };
            spare.insert(&row.name, replicas.saturating_sub(needed));

            let wanted = wanted.get(&*row.name).copied().unwrap_or(members.len());
            if replicas < wanted && row.id != NamespaceId::SYSTEM.0 {
                self.redundancy.lacking.insert(row.name.clone(), Shortage { replicas, wanted });
            }
        }

        let least = spare.values().min().copied();
        self.redundancy.survives = least;
        if least < spare.values().max().copied() {
            spare.retain(|_, spare| Some(*spare) == least);
            self.redundancy.weakest = spare.into_keys().cloned().collect();
        }
    }
}

/// Returns whether a member counts for a write. Below feature level 4, no node is described, and all vote.
fn counts(row: &NamespaceRow, member: &MemberRow, nodes: &[NodeFacts]) -> bool {
    row.id != NamespaceId::SYSTEM.0
        || nodes.is_empty()
        || nodes.iter().any(|node| node.id == member.node && node.voter)
}
