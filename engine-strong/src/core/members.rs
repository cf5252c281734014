//! Changes of a group's members, one configuration at a time.

use std::collections::BTreeSet;

use duet_proto::NodeId;
use raft::{
    RawNode,
    eraftpb::{
        ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
        MessageType,
    },
};

use super::group::raft_message;
use crate::{GroupError, MembersChange, Membership, log::Log};

/// A learner that lacks at most this many entries has caught up.
const CAUGHT_UP: u64 = 256;
/// The context of a change that lists all members, whichever the group had before.
const FORCED: &[u8] = b"forced";

/// Returns all voters and learners, during a change those of both configurations.
pub(super) fn all(conf: &ConfState) -> impl Iterator<Item = NodeId> + '_ {
    let lists = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
    lists.into_iter().flatten().map(|id| NodeId(*id as u32))
}

/// Proposes the next step from the current members towards `target`, as the leader. New members
/// first follow as learners. When they have caught up, one joint change makes them voters and
/// removes the members that leave. That change needs a majority of the new voters, so it waits until they answer.
pub(super) fn change_towards(
    raw: &mut RawNode<Log>,
    wanted: &Membership,
    answers: impl Fn(NodeId) -> bool,
) -> Result<MembersChange, GroupError> {
    let conf = &raw.store().conf;
    if raw.raft.has_pending_conf() {
        return Ok(MembersChange::Underway);
    }
    if !conf.voters_outgoing.is_empty() {
        // Raft leaves a joint configuration by itself, unless the leader that entered it is gone.
        return propose(raw, Vec::new());
    }
    let voters: BTreeSet<NodeId> = conf.voters.iter().map(|id| NodeId(*id as u32)).collect();
    let learners: BTreeSet<NodeId> = conf.learners.iter().map(|id| NodeId(*id as u32)).collect();
    if voters == wanted.voters && learners == wanted.learners {
        return Ok(MembersChange::Done);
    }
    let me = NodeId(raw.raft.id as u32);
    let mut target = wanted.voters.clone();
    if !target.contains(&me) {
        // A leader that leaves first hands over to a member that stays.
        if let Some(successor) = successor(raw, |node| target.contains(&node)) {
            raw.transfer_leader(u64::from(successor.0));
            return Ok(MembersChange::Underway);
        }
        target.insert(me);
    }
    let new: Vec<NodeId> = target.difference(&voters).copied().collect();
    let unknown: Vec<NodeId> = new
        .iter()
        .chain(&wanted.learners)
        .copied()
        .filter(|node| !learners.contains(node) && !voters.contains(node))
        .collect();
    if !unknown.is_empty() {
        return propose(raw, unknown.into_iter().map(|node| single(node, ConfChangeType::AddLearnerNode)).collect());
    }
    let is_current = |node: NodeId| {
        raw.raft.prs().get(u64::from(node.0)).is_some_and(|progress| progress.matched >= raw.raft.raft_log.committed)
    };
    let answering =
        target.iter().filter(|node| answers(**node) && (wanted.term.is_none() || is_current(**node))).count();
    if answering <= target.len() / 2 || !new.iter().all(|node| has_caught_up(raw, *node)) {
        return Ok(MembersChange::Underway);
    }
    let change = |node: &NodeId| match (target.contains(node), wanted.learners.contains(node)) {
        (true, _) => learners.contains(node).then(|| single(*node, ConfChangeType::AddNode)),
        (false, true) => voters.contains(node).then(|| single(*node, ConfChangeType::AddLearnerNode)),
        (false, false) => Some(single(*node, ConfChangeType::RemoveNode)),
    };
    // The learners come first, so that the group has a voter after each single change.
    let changes = Vec::from_iter(learners.iter().chain(&voters).filter_map(change));
    if changes.is_empty() { Ok(MembersChange::Underway) } else { propose(raw, changes) }
}

/// Proposes a configuration. An empty list of changes leaves a joint configuration.
fn propose(raw: &mut RawNode<Log>, changes: Vec<ConfChangeSingle>) -> Result<MembersChange, GroupError> {
    let mut change = ConfChangeV2 { changes, ..ConfChangeV2::default() };
    change.set_transition(ConfChangeTransition::Auto);
    let mut message = raft_message(MessageType::MsgPropose);
    message.from = raw.raft.id;
    message.entries = vec![entry_of(&change)];
    match raw.step(message) {
        Ok(()) => Ok(MembersChange::Underway),
        Err(error) => Err(GroupError::Busy { why: error.to_string() }),
    }
}

/// Returns the entry with which a recovery makes one node the only voter.
pub(super) fn forced_entry(voter: NodeId, learners: &BTreeSet<NodeId>) -> Entry {
    let learners =
        learners.iter().filter(|node| **node != voter).map(|node| single(*node, ConfChangeType::AddLearnerNode));
    let changes = std::iter::once(single(voter, ConfChangeType::AddNode)).chain(learners).collect();
    entry_of(&ConfChangeV2 { changes, context: FORCED.into(), transition: ConfChangeTransition::Explicit as i32 })
}

/// Applies a committed change, and returns the new members.
pub(super) fn apply(raw: &mut RawNode<Log>, mut change: ConfChangeV2) -> raft::Result<ConfState> {
    if change.context != FORCED {
        return raw.apply_conf_change(&change);
    }
    let leave_joint = ConfChangeV2::default();
    let before = if raw.store().conf.voters_outgoing.is_empty() {
        raw.store().conf.clone()
    } else {
        raw.apply_conf_change(&leave_joint)?
    };
    let dropped = Vec::from_iter(
        all(&before).filter(|node| change.changes.iter().all(|kept| kept.node_id != u64::from(node.0))),
    );
    change.changes.extend(dropped.into_iter().map(|node| single(node, ConfChangeType::RemoveNode)));
    raw.apply_conf_change(&change)?;
    raw.apply_conf_change(&leave_joint)
}

fn entry_of(change: &ConfChangeV2) -> Entry {
    Entry {
        data: prost::Message::encode_to_vec(change),
        entry_type: EntryType::EntryConfChangeV2 as i32,
        ..Entry::default()
    }
}

pub(super) fn has_caught_up(raw: &RawNode<Log>, node: NodeId) -> bool {
    let last = raw.raft.raft_log.last_index();
    raw.raft.prs().get(u64::from(node.0)).is_some_and(|progress| {
        progress.recent_active && progress.matched > 0 && progress.matched + CAUGHT_UP >= last
    })
}

/// Returns the voter that should lead next: of the active ones that are `fit`, the one with the
/// longest log.
pub(super) fn successor(raw: &RawNode<Log>, fit: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let voters = &raw.store().conf.voters;
    let fit = raw.raft.prs().iter().filter(|(id, progress)| {
        **id != raw.raft.id && voters.contains(id) && progress.recent_active && fit(NodeId(**id as u32))
    });
    fit.max_by_key(|(id, progress)| (progress.matched, **id)).map(|(id, _)| NodeId(*id as u32))
}

fn single(node: NodeId, kind: ConfChangeType) -> ConfChangeSingle {
    let mut change = ConfChangeSingle { node_id: u64::from(node.0), ..ConfChangeSingle::default() };
    change.set_change_type(kind);
    change
}
