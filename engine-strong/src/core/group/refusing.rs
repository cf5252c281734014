//! Writes of clients that a replica refuses at once, without proposing them. Such a write has certainly not run.
//!
//! A follower answers a write only when it has applied the write's entry.
//! If that takes long, the client is better served by another member.

use std::time::Duration;

use duet_proto::{Error, NamespaceId, Op, WriteId, planted_bug};

use super::{Group, StepContext};

/// Raft sends a dropped append again within this time.
const RESENT_WITHIN: Duration = Duration::from_secs(2);
/// A follower is far behind if it has not applied so many committed entries.
const FAR_BEHIND: u64 = 256;

impl Group {
    /// Returns the refusal of a follower that would answer late.
    pub(crate) fn lag_refusal(&self, op: &Op, cx: &StepContext<'_>) -> Option<Error> {
        let why = if self.is_leader() {
            return None;
        } else if matches!(op, Op::Lease { .. }) && self.delays_appends(cx) {
            format!("its disk is behind with the writes of {}", self.name)
        } else if self.leaves_writes_to_others(cx) {
            format!("its replica of {} is still catching up", self.name)
        } else {
            return None;
        };
        Some(Error::Unavailable { node: self.node, why })
    }

    /// Returns the refusal of a write whose client knows only an old position. The log would give the same answer, after a round trip.
    pub(crate) fn position_refusal(&self, attempt: &WriteId) -> Option<Error> {
        self.applier.machine()?.expiry_of(attempt)
    }

    fn delays_appends(&self, cx: &StepContext<'_>) -> bool {
        planted_bug!(cx.config, RenewalsWaitForTheStore, return false);
        let lacks_appends = self.last_dropped_append.is_some_and(|dropped| cx.now < dropped + RESENT_WITHIN);
        lacks_appends || !self.intake.is_empty()
    }

    /// A replica without a quorum must say that instead, because only `NoQuorum` lets a write be deferred.
    /// The node's own writes to the catalog ask no other member.
    fn leaves_writes_to_others(&self, cx: &StepContext<'_>) -> bool {
        planted_bug!(cx.config, WritesWaitForACatchUp, return false);
        self.is_far_behind() && !self.is_doubtful(cx) && self.id.namespace != NamespaceId::SYSTEM
    }

    fn is_far_behind(&self) -> bool {
        let committed = self.raw.raft.raft_log.committed;
        let awaits_snapshot = self.download.as_ref().is_some_and(|download| download.id.index > committed);
        awaits_snapshot || self.applier.is_installing() || self.leader_commit > self.applied() + FAR_BEHIND
    }
}
