//! The decisions of a recovery. They are pure: the inventories of the survivors go in, and requests come out.
//!
//! ```text
//!   fence all survivors ─► revive the catalog's group ─► repair each entry ─► revive each group ─► remove the lost nodes
//!   to revive:  suspend all replicas in one new term ─► force the one with the longest log
//! ```
//!
//! `duet recover` asks for these steps. Before a survivor forces a log or repairs an entry, it surveys the others itself, and
//! takes only the steps that it finds due. So the safety of a recovery does not depend on the operator's `duet`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{
    Epoch, Mode, NamespaceId, NamespaceName, NodeId, Phase, Token, limits,
    recovery::{Copies, Generation, GroupTerm, Inventory, LogState, RecoveryRequest, Replica, SurveyedNamespace},
};

/// The terms that only the lost nodes may have reached. Clients of etcd refuse a member with a lower term than they know.
const TERM_GAP: u64 = 100;

/// The inventory of each survivor. There is at least one.
pub struct Survey(pub BTreeMap<NodeId, Inventory>);

/// The logs of one group.
pub struct Logs<'a>(BTreeMap<NodeId, &'a LogState>);

/// The next step for a group.
#[derive(Debug, PartialEq, Eq)]
enum Revival {
    Serves,
    Wait,
    Suspend(u64),
    Force(NodeId, u64),
}

/// The requests of one round.
#[derive(Default)]
struct Round {
    suspend: BTreeMap<NodeId, Vec<GroupTerm>>,
    force: BTreeMap<NodeId, Vec<(GroupTerm, BTreeSet<NodeId>)>>,
}

impl Survey {
    /// Returns the inventory with the newest catalog.
    pub fn newest(&self) -> &Inventory {
        self.0.values().max_by_key(|inventory| inventory.version).expect("a survey has a survivor")
    }

    /// Returns the generation of these survivors. An interrupted recovery keeps its own.
    pub fn next_generation(&self) -> Generation {
        let mut known = Generation::default();
        let survivors = BTreeSet::from_iter(self.0.keys().copied());
        self.0.values().for_each(|inventory| _ = known.advance(&inventory.generation));
        let newest = self.newest();
        if known.number > 0 && newest.nodes.keys().all(|node| known.is_lost(*node) != survivors.contains(node)) {
            return known;
        }
        let first_new = (newest.next_node.max(known.first_new).0 + limits::NODES as u32).next_multiple_of(100) + 1;
        Generation { number: known.number + 1, survivors, first_new: NodeId(first_new) }
    }

    /// Returns the requests that are due, and the namespaces that do not serve yet.
    pub fn steps(&self, generation: &Generation) -> (Vec<(NodeId, RecoveryRequest)>, Vec<String>) {
        let newest = self.newest();
        let mut round = Round::default();
        let catalog = || vec![NamespaceName::SYSTEM.to_owned()];
        let unfenced = self.0.iter().filter(|(_, inventory)| inventory.generation != *generation);
        let fences = Vec::from_iter(unfenced.map(|(node, _)| (*node, RecoveryRequest::Fence(generation.clone()))));
        if !fences.is_empty() {
            return (fences, catalog());
        }
        let logs = Logs(
            self.0
                .iter()
                .filter_map(|(node, inventory)| {
                    Some((*node, inventory.namespaces.get(&NamespaceId::SYSTEM)?.log.as_ref()?))
                })
                .collect(),
        );
        let serves = round.revive(NamespaceId::SYSTEM, Epoch::FIRST, &logs);
        let Some(leader) = logs.leader().filter(|_| serves) else { return (round.requests(), catalog()) };

        let mut repairs = Vec::new();
        let mut waiting = Vec::new();
        for entry in newest
            .namespaces
            .values()
            .filter(|entry| !entry.info.name.is_system() && entry.info.phase != Phase::Deleting)
        {
            let has_lost = entry.involved.iter().chain(&entry.owed).any(|node| generation.is_lost(*node));
            if !has_lost && (entry.repaired != generation.number || entry.info.mode == Mode::Eventual) {
                continue;
            }
            let copies = self.copies(entry);
            let logs = self.logs(entry);
            if !has_lost && !copies.sealed && entry.info.phase == Phase::Stable {
                continue;
            }
            if self.is_settled(entry) {
                if has_lost || copies.sealed && entry.info.phase != Phase::Switching {
                    repairs.push(copies);
                } else if round.revive(entry.info.id, entry.info.epoch, &logs)
                    && !copies.sealed
                    && !logs.counts_on_lost(generation)
                {
                    continue;
                }
            }
            waiting.push(entry.info.name.to_string());
        }
        let mut requests = round.requests();
        if !repairs.is_empty()
            || logs.counts_on_lost(generation)
            || self.0.values().flat_map(|inventory| inventory.nodes.keys()).any(|node| generation.is_lost(*node))
        {
            requests.push((leader, RecoveryRequest::Repair(repairs)));
            waiting.extend(catalog());
        }
        (requests, waiting)
    }

    /// Returns the part of a request that is due for a node, with the facts of this survey in the place of the sender's.
    pub fn approve(&self, generation: &Generation, node: NodeId, asked: &RecoveryRequest) -> RecoveryRequest {
        let mut forced = Vec::new();
        let mut repairs = Vec::new();
        for (to, due) in self.steps(generation).0 {
            match due {
                RecoveryRequest::Force(groups) if to == node => forced = groups,
                RecoveryRequest::Repair(copies) => repairs = copies,
                _ => {}
            }
        }
        match asked {
            RecoveryRequest::Force(_) => RecoveryRequest::Force(forced),
            RecoveryRequest::Repair(asked) => {
                let named = BTreeSet::from_iter(asked.iter().map(|copies| copies.namespace));
                repairs.retain(|copies| named.contains(&copies.namespace));
                RecoveryRequest::Repair(repairs)
            }
            harmless => harmless.clone(),
        }
    }

    /// Returns the survivors that should have a replica of a namespace, as far as they know its epoch.
    pub fn holders(&self, entry: &SurveyedNamespace) -> impl Iterator<Item = (NodeId, &SurveyedNamespace)> {
        let known =
            entry.involved.iter().filter_map(|node| Some((*node, self.0.get(node)?.namespaces.get(&entry.info.id)?)));
        known.filter(|(_, own)| own.info.epoch == entry.info.epoch)
    }

    /// Returns whether all these survivors have created their replicas.
    pub fn is_settled(&self, entry: &SurveyedNamespace) -> bool {
        self.holders(entry).filter(|(_, own)| own.replica != Replica::Missing).count()
            == entry.involved.iter().filter(|node| self.0.contains_key(node)).count()
    }

    /// Returns the surviving logs of a strong namespace.
    pub fn logs(&self, entry: &SurveyedNamespace) -> Logs<'_> {
        Logs(self.holders(entry).filter_map(|(node, own)| Some((node, own.log.as_ref()?))).collect())
    }

    /// Returns the surviving replicas of a namespace.
    pub fn copies(&self, entry: &SurveyedNamespace) -> Copies {
        let mut copies = Copies { namespace: entry.info.id, version: entry.version, ..Copies::default() };
        let mut frontiers: BTreeMap<Epoch, Token> = BTreeMap::new();
        for (node, own) in self.holders(entry) {
            copies.failed.extend((own.replica == Replica::Failed).then_some(node));
            let Replica::Whole { sealed, coverage, .. } = &own.replica else { continue };
            copies.whole.push(node);
            (copies.sealed, copies.coverage.last) =
                (copies.sealed || *sealed, copies.coverage.last.max(coverage.last));
            for token in &coverage.frontiers {
                frontiers.entry(token.epoch).or_insert_with(|| token.clone()).join(token);
            }
        }
        copies.coverage.frontiers = frontiers.into_values().collect();
        copies
    }
}

impl Round {
    /// Adds the next step for a group. Returns whether it needs none.
    fn revive(&mut self, namespace: NamespaceId, epoch: Epoch, logs: &Logs<'_>) -> bool {
        let group = |term| GroupTerm { namespace, epoch, term };
        match logs.revival() {
            Revival::Serves => return true,
            Revival::Wait => {}
            Revival::Suspend(term) => {
                logs.0.keys().for_each(|node| self.suspend.entry(*node).or_default().push(group(term)))
            }
            Revival::Force(source, term) => {
                self.force.entry(source).or_default().push((group(term), logs.0.keys().copied().collect()))
            }
        }
        false
    }

    fn requests(self) -> Vec<(NodeId, RecoveryRequest)> {
        let suspend = self.suspend.into_iter().map(|(node, groups)| (node, RecoveryRequest::Suspend(groups)));
        suspend.chain(self.force.into_iter().map(|(node, groups)| (node, RecoveryRequest::Force(groups)))).collect()
    }
}

impl Logs<'_> {
    /// Returns the longest of the logs that contain all entries that any survivor knows to be committed.
    pub fn source(&self) -> Option<(NodeId, &LogState)> {
        let known = self.0.values().max_by_key(|log| log.committed)?;
        let fit = self
            .0
            .iter()
            .filter(|(_, log)| log.last > 0 && log.term_at(known.committed) == known.term_at(known.committed));
        fit.max_by_key(|(_, log)| (log.term_at(log.last), log.last, log.committed)).map(|(node, log)| (*node, *log))
    }

    /// Returns how many of these voters have survived with a log.
    pub fn surviving(&self, voters: &BTreeSet<NodeId>) -> usize {
        voters.iter().filter(|node| self.0.get(node).is_some_and(|log| log.last > 0)).count()
    }

    /// Returns the leader, once it has committed an entry of its term.
    fn leader(&self) -> Option<NodeId> {
        self.0
            .iter()
            .find(|(_, log)| log.leads && log.term_at(log.committed) == Some(log.term))
            .map(|(node, _)| *node)
    }

    fn counts_on_lost(&self, generation: &Generation) -> bool {
        self.source().is_none_or(|(_, log)| log.voters.iter().flatten().any(|node| generation.is_lost(*node)))
    }

    fn revival(&self) -> Revival {
        let Some((source, log)) = self.source() else { return Revival::Wait };
        let is_suspended = self.0.values().any(|other| Some(other.suspended) > log.term_at(log.last));
        if !is_suspended && log.voters.iter().all(|voters| 2 * self.surviving(voters) > voters.len()) {
            return if self.leader().is_some() { Revival::Serves } else { Revival::Wait };
        }
        let term = self.0.values().map(|log| log.term).max().unwrap_or(0);
        match is_suspended && self.0.values().all(|log| log.suspended == term) {
            // The entries that are being applied may change the voters.
            _ if log.applied < log.committed => Revival::Wait,
            true => Revival::Force(source, term),
            false => Revival::Suspend(term + TERM_GAP),
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::NamespaceInfo;

    use super::*;

    /// Returns a replica of five voters, whose entries have these terms.
    fn log(terms: &[u64], committed: u64, suspended: u64) -> LogState {
        LogState {
            term: suspended.max(4),
            suspended,
            leads: false,
            applied: committed,
            committed,
            last: terms.len() as u64,
            terms: (1..).zip(terms.iter().copied()).skip(committed as usize - 1).collect(),
            voters: vec![(1..=5).map(NodeId).collect()],
        }
    }

    fn revival(logs: &[LogState]) -> Revival {
        Logs((1..).map(NodeId).zip(logs).collect()).revival()
    }

    #[test]
    fn the_longest_log_is_forced_once_all_replicas_are_suspended() {
        assert_eq!(revival(&[log(&[1, 2], 2, 0), log(&[1, 2, 2], 1, 0)]), Revival::Suspend(104));
        assert_eq!(revival(&[log(&[1, 2], 2, 0), log(&[1, 2, 2], 1, 104)]), Revival::Suspend(204));
        assert_eq!(revival(&[log(&[1, 2], 2, 204), log(&[1, 2, 2], 1, 204)]), Revival::Force(NodeId(2), 204));
    }

    #[test]
    fn a_later_term_loses_against_an_entry_that_is_known_to_be_committed() {
        assert_eq!(revival(&[log(&[1, 2], 2, 104), log(&[1, 3, 3], 1, 104)]), Revival::Force(NodeId(1), 104));
    }

    fn inventory(generation: &Generation, log: LogState) -> Inventory {
        let info = NamespaceInfo {
            id: NamespaceId::SYSTEM,
            name: NamespaceName::system(),
            mode: Mode::Strong,
            epoch: Epoch::FIRST,
            phase: Phase::Stable,
            members: Vec::new(),
            copies: 1,
            leader: None,
        };
        let catalog = SurveyedNamespace {
            info,
            version: 1,
            involved: BTreeSet::new(),
            owed: BTreeSet::new(),
            repaired: 0,
            replica: Replica::Missing,
            log: Some(log),
        };
        Inventory {
            generation: generation.clone(),
            namespaces: [(NamespaceId::SYSTEM, catalog)].into(),
            ..Inventory::default()
        }
    }

    #[test]
    fn a_survivor_with_the_shorter_log_does_not_force_it() {
        let survivors = BTreeSet::from([NodeId(1), NodeId(2)]);
        let generation = Generation { number: 1, survivors: survivors.clone(), first_new: NodeId(101) };
        let inventories = [log(&[1, 2], 2, 104), log(&[1, 2, 2], 2, 104)].map(|log| inventory(&generation, log));
        let survey = Survey(survivors.iter().copied().zip(inventories).collect());

        let group = GroupTerm { namespace: NamespaceId::SYSTEM, epoch: Epoch::FIRST, term: 104 };
        let asked = RecoveryRequest::Force(vec![(group, survivors)]);
        assert_eq!(survey.approve(&generation, NodeId(1), &asked), RecoveryRequest::Force(Vec::new()));
        assert_eq!(survey.approve(&generation, NodeId(2), &asked), asked);
    }

    #[test]
    fn a_majority_is_left_alone_unless_it_lacks_logs() {
        assert_eq!(revival(&[log(&[1], 1, 0), log(&[1], 1, 0), log(&[1], 1, 0)]), Revival::Wait);
        assert_eq!(revival(&[log(&[1], 1, 0), log(&[1], 1, 0), LogState::default()]), Revival::Suspend(104));
    }
}
