//! The limit for a group's writers, for the sake of copies and of stores that are behind.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{NamespaceId, NodeId, planted_bug};

use super::{Group, StepContext, notify_members};
use crate::core::{backlogs::Backlog, snapshot_send::SendState, wire::Item};

/// A member expects further writes for this time after one.
const WRITERS_STAY: Duration = Duration::from_secs(60);

impl Group {
    /// Sets the limits for the log and for the writers. `sends` has the snapshots from this node.
    pub(crate) fn pace(&mut self, sends: &BTreeMap<NodeId, SendState>, spare: u64, cx: &mut StepContext<'_>) {
        let log = self.limit_log(spare, cx);
        let for_stores = self.rate_for_stores(cx);
        let has_news = !sends.is_empty() || !self.copies.is_empty() || for_stores.is_some();
        if self.id.namespace == NamespaceId::SYSTEM || !has_news || !self.copies.are_notices_due(cx.now) {
            return;
        }
        let for_copies = self.update_copies(sends, log, cx);
        if !self.is_leader() {
            self.report_backlog(cx);
        } else if let Some(rate) = for_copies.into_iter().chain(for_stores).min() {
            self.limit_writers(rate, cx);
        }
    }

    /// The leader limits the writes of each member.
    pub(super) fn throttled(&self, from: NodeId, term: u64, rate: u64, cx: &StepContext<'_>) {
        if self.raw.raft.term == term && self.leader() == Some(from) {
            cx.config.throttle.limit(self.id.namespace, rate, cx.now);
        }
    }

    fn limit_writers(&self, rate: u64, cx: &mut StepContext<'_>) {
        cx.config.throttle.limit(self.id.namespace, rate, cx.now);
        planted_bug!(cx.config, ProposalsOutrunTheStore, return);
        notify_members(self.id, &self.raw, &Item::Throttle { term: self.raw.raft.term, rate }, cx);
    }

    /// Returns the lowest rate of the stores that must not fall behind: this one, and on a leader those of the needed followers.
    fn rate_for_stores(&mut self, cx: &StepContext<'_>) -> Option<u64> {
        let conf = &self.raw.store().conf;
        let is_silent = |node| node != self.node && cx.peers.is_silent(node);
        let of_followers =
            self.leadership.as_mut().and_then(|leadership| leadership.backlogs.rate(conf, is_silent, cx.now));
        of_followers.into_iter().chain(cx.store.write_rate()).min()
    }

    /// Tells the leader if this follower's store is behind.
    fn report_backlog(&self, cx: &mut StepContext<'_>) {
        planted_bug!(cx.config, BacklogsUnreported, return);
        if let Some((leader, rate)) = self.leader().zip(cx.store.write_rate()) {
            let has_writers = self.last_client_write.is_some_and(|written| cx.now < written + WRITERS_STAY);
            cx.out.push(leader, self.id, &Item::Backlog(Backlog { rate, has_writers }));
        }
    }
}
