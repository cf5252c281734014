//! Empty appends, with which a leader finds out whether a follower's entries are lost or still on their way.
//!
//! If a follower has not confirmed its entries, raft-rs sends more of them, or the same ones, for each answer to a
//! heartbeat. Heartbeats overtake entries, so that would fill a slow link with up to 10 MiB a second. An empty append
//! travels behind the entries, and its answer tells the same. etcd's Raft does this, too.

use raft::{
    ProgressState, RawNode, StateRole,
    eraftpb::{Message, MessageType},
};

use super::group::raft_message;
use crate::log::Log;

/// Gives a peer's message to Raft.
pub(super) fn step(raw: &mut RawNode<Log>, message: Message) -> raft::Result<()> {
    let raft = &raw.raft;
    let follower = message.from;
    let is_answer = raft.state == StateRole::Leader && message.term == raft.term;
    let Some(progress) = raft.prs().get(follower).filter(|progress| is_answer && progress.is_paused()) else {
        return raw.step(message);
    };
    let state = progress.state;
    let paused = progress.paused;
    let index = progress.next_idx - 1;
    let log_term = raft.raft_log.term(index).unwrap_or_default();
    match message.msg_type() {
        // Without the term, the log was cut, and Raft must send a snapshot.
        MessageType::MsgHeartbeatResponse if state != ProgressState::Snapshot && log_term > 0 => {
            let from = raft.id;
            let term = raft.term;
            let commit = raft.raft_log.committed;
            // In this state, Raft notes the answer and sends no entries.
            change(raw, follower, |progress| progress.state = ProgressState::Snapshot);
            let result = raw.step(message);
            change(raw, follower, |progress| (progress.state, progress.paused) = (state, paused));
            let empty = raft_message(MessageType::MsgAppend);
            raw.raft.msgs.push(Message { to: follower, from, term, index, log_term, commit, ..empty });
            result
        }
        // The follower has taken an empty append, and the entries before it are lost. Raft would see no news in that.
        MessageType::MsgAppendResponse
            if state == ProgressState::Probe
                && !message.reject
                && [message.index, progress.matched] == [index; 2] =>
        {
            change(raw, follower, raft::Progress::become_replicate);
            raw.raft.send_append(follower);
            raw.step(message)
        }
        _ => raw.step(message),
    }
}

fn change(raw: &mut RawNode<Log>, follower: u64, change: impl FnOnce(&mut raft::Progress)) {
    if let Some(progress) = raw.raft.mut_prs().get_mut(follower) {
        change(progress);
    }
}
