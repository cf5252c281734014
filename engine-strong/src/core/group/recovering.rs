//! The recovery of a group that has lost its majority. `specs/model/src/recovery.rs` checks these steps.

use std::collections::BTreeSet;

use duet_proto::{NamespaceId, NodeId, recovery::LogState};
use raft::eraftpb::Entry;

use super::{Group, StepContext};
use crate::{
    GroupError, RecoveryStep,
    core::members,
    machine::{Command, version_at},
};

impl Group {
    pub(crate) fn log_state(&self) -> LogState {
        let log = &self.raw.raft.raft_log;
        let conf = self.conf();
        let mut terms = Vec::from_iter(
            (log.committed..=log.last_index()).filter_map(|index| Some((index, log.term(index).ok()?))),
        );
        terms.dedup_by_key(|(_, term)| *term);
        let sets = [&conf.voters, &conf.voters_outgoing].into_iter().filter(|voters| !voters.is_empty());
        LogState {
            term: self.raw.raft.term,
            suspended: self.raw.store().suspended,
            leads: self.is_leader(),
            applied: self.applied(),
            committed: log.committed,
            last: log.last_index(),
            terms,
            voters: sets.map(|voters| voters.iter().map(|id| NodeId(*id as u32)).collect()).collect(),
        }
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.raw.store().applied.term < self.raw.store().suspended
    }

    /// Takes a step, unless the replica has changed since the coordinator saw it.
    pub(crate) fn recover(
        &mut self,
        term: u64,
        step: &RecoveryStep,
        cx: &mut StepContext<'_>,
    ) -> Result<(), GroupError> {
        if self.applier.is_installing() {
            return Err(GroupError::Busy { why: "a snapshot is being installed".into() });
        }
        self.wake(cx, false);
        self.check_all = true;
        let raft = &self.raw.raft;
        let waits =
            raft.term == term && raft.store().suspended == term && (1..term).contains(&raft.raft_log.last_term());
        match step {
            RecoveryStep::Suspend if term > raft.term && term < u64::MAX / 2 => {
                self.raw.raft.become_follower(term, 0);
                self.raw.mut_store().suspend(term, cx.batch);
            }
            RecoveryStep::Force { learners, revision, bars_renewals } if waits => {
                self.force(learners, *revision, *bars_renewals, cx)
            }
            _ => return Err(GroupError::Busy { why: format!("the replica is in term {}", raft.term) }),
        }
        Ok(())
    }

    /// Commits the whole log, and after it the new members and the new revision. No client's write can come between them.
    fn force(&mut self, learners: &BTreeSet<NodeId>, revision: u64, bars_renewals: bool, cx: &StepContext<'_>) {
        let mut entries = vec![members::forced_entry(self.node, learners)];
        if self.id.namespace != NamespaceId::SYSTEM {
            let mut data = vec![version_at(cx.config.level())];
            data.extend(Command::RaiseRevision { request: cx.requests.next(), revision }.encode());
            if bars_renewals {
                data.extend(Command::BarRenewals { request: cx.requests.next() }.encode());
            }
            entries.push(Entry { data, ..Entry::default() });
        }
        let raft = &mut self.raw.raft;
        for (entry, index) in entries.iter_mut().zip(raft.raft_log.last_index() + 1..) {
            entry.term = raft.term;
            entry.index = index;
        }
        let last = raft.raft_log.append(&entries);
        raft.raft_log.commit_to(last);
    }
}
