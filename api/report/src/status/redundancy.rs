//! The failures that a cluster survives, and the namespaces with too few replicas.

use std::collections::BTreeMap;

use duet_proto::{GroupRole, Mode, NamespaceId, NamespaceName, NodeFacts, NodeId, Phase, readable::counted};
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
    #[serde(skip)]
    writers: BTreeMap<String, WriteQuorum>,
}

/// The running replicas that can store a write of a namespace, and how many of them must do so.
#[derive(Clone, Debug)]
struct WriteQuorum {
    mode: Mode,
    replicas: Vec<NodeId>,
    needed: usize,
}

impl WriteQuorum {
    fn spare(&self) -> usize {
        self.replicas.len().saturating_sub(self.needed)
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Shortage {
    pub replicas: usize,
    pub wanted: usize,
}

impl Redundancy {
    /// Leaves out a member that is far behind. A strong member can store a write only after all earlier ones.
    pub(super) fn leave_out(&mut self, namespace: &str, node: NodeId) {
        if let Some(quorum) = self.writers.get_mut(namespace).filter(|quorum| quorum.mode == Mode::Strong) {
            quorum.replicas.retain(|replica| *replica != node);
        }
    }

    /// Derives the survivable failures from the quorums.
    pub(super) fn find_weakest(&mut self) {
        self.survives = self.writers.values().map(WriteQuorum::spare).min();
        let weakest = self.writers.iter().filter(|(_, quorum)| Some(quorum.spare()) == self.survives);
        self.weakest = weakest.map(|(name, _)| name.clone()).collect();
        if self.weakest.len() == self.writers.len() {
            self.weakest.clear();
        }
    }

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
        for row in self.namespaces.iter().filter(|row| row.phase != Phase::Deleting) {
            let members = Vec::from_iter(row.members.iter().filter(|member| counts(row, member, nodes)));
            let running = Vec::from_iter(members.iter().filter(|member| runs(member)).map(|member| member.node));
            let replicas = running.len();
            let needed = if row.mode == Mode::Strong { members.len() / 2 + 1 } else { row.copies as usize };
            let quorum = WriteQuorum { mode: row.mode, replicas: running, needed };
            self.redundancy.writers.insert(row.name.clone(), quorum);

            let wanted = wanted.get(&*row.name).copied().unwrap_or(members.len());
            if replicas < wanted && row.id != NamespaceId::SYSTEM.0 {
                self.redundancy.lacking.insert(row.name.clone(), Shortage { replicas, wanted });
            }
        }
        self.redundancy.find_weakest();
    }
}

fn runs(member: &MemberRow) -> bool {
    member.replica.as_ref().is_some_and(|replica| replica.role != GroupRole::Failed)
}

/// Returns whether a member counts for a write. If no node is described, all count.
fn counts(row: &NamespaceRow, member: &MemberRow, nodes: &[NodeFacts]) -> bool {
    row.id != NamespaceId::SYSTEM.0
        || nodes.is_empty()
        || nodes.iter().any(|node| node.id == member.node && node.voter)
}
