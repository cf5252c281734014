//! Checks messages of peers. The transport has authenticated the sender's node. Everything else is
//! checked here, because raft-rs trusts its caller: it takes an impossible index for a bug of its
//! own and panics.

use duet_proto::{Level, NodeId};
use raft::{
    RawNode,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use super::group::Fault;
use crate::{log::Log, machine::Command};

/// The reason why a message was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The message names another sender or receiver than the actual one.
    Misaddressed,
    /// Messages of this kind are not sent between nodes, or not by this sender.
    Kind,
    /// The sender is not a member.
    Stranger,
    /// Its indices or terms are impossible.
    Impossible,
}

/// Returns whether a message may be given to Raft. A fault means that this replica has lost data.
pub(super) fn check(
    raw: &RawNode<Log>,
    from: NodeId,
    m: &Message,
    newest: Level,
) -> Result<Result<(), Refusal>, Fault> {
    use MessageType as T;
    let raft = &raw.raft;
    if m.from != u64::from(from.0) || m.to != raft.id {
        return Ok(Err(Refusal::Misaddressed));
    }
    let kind = m.msg_type();
    if m.msg_type != kind as i32 {
        return Ok(Err(Refusal::Kind));
    }
    let member = raft.prs().get(m.from).is_some();
    let is_leader = raft.leader_id == m.from;
    let last = raft.raft_log.last_index();
    let verdict = match kind {
        T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum | T::MsgSnapshot => {
            Err(Refusal::Kind)
        }
        T::MsgPropose | T::MsgReadIndex | T::MsgTransferLeader if !member => Err(Refusal::Stranger),
        // If the log contained a command that this build cannot read, every replica on this build
        // would stop.
        T::MsgPropose => possible(!m.entries.is_empty() && m.entries.iter().all(|entry| is_readable(entry, newest))),
        T::MsgReadIndex => possible(m.entries.len() == 1),
        T::MsgReadIndexResp => possible(m.entries.len() == 1 && is_leader),
        T::MsgTransferLeader => Ok(()),
        // A replica without a log may have voted before it lost its data. It votes again once it
        // has caught up.
        T::MsgRequestVote | T::MsgRequestPreVote | T::MsgTimeoutNow if last == 0 => Err(Refusal::Stranger),
        T::MsgTimeoutNow if !is_leader => Err(Refusal::Stranger),
        // The term already has another leader.
        T::MsgAppend | T::MsgHeartbeat if m.term == raft.term && raft.leader_id != 0 && !is_leader => {
            Err(Refusal::Impossible)
        }
        T::MsgAppend => possible(fits(raw, m)),
        T::MsgHeartbeat if m.commit > last && last > 0 && m.term >= raft.term => {
            // The leader relies on entries that this replica has confirmed and no longer has.
            let why =
                format!("the leader relies on entries up to {}, but this replica's log ends at {last}", m.commit);
            return Err(Fault(format!("{why}: this replica has lost durable data")));
        }
        T::MsgHeartbeat => possible(m.commit <= last),
        T::MsgAppendResponse => possible(m.index <= last || m.reject),
        T::MsgRequestVote
        | T::MsgRequestPreVote
        | T::MsgRequestVoteResponse
        | T::MsgRequestPreVoteResponse
        | T::MsgHeartbeatResponse
        | T::MsgTimeoutNow => Ok(()),
    };
    Ok(verdict)
}

/// Returns whether the entries are consecutive, have rising terms and agree with the committed
/// ones.
fn fits(raw: &RawNode<Log>, m: &Message) -> bool {
    let log = &raw.raft.raft_log;
    let mut index = m.index;
    let mut term = m.log_term;
    m.entries.iter().all(|entry| {
        let follows = entry.index == index + 1 && entry.term >= term && entry.term <= m.term;
        index = entry.index;
        term = entry.term;
        follows
            && (entry.index > log.committed
                || log.term(entry.index).is_ok_and(|t| t == entry.term || t == 0)
                || entry.index < log.first_index())
    })
}

fn possible(it_is: bool) -> Result<(), Refusal> {
    if it_is { Ok(()) } else { Err(Refusal::Impossible) }
}

fn is_readable(entry: &Entry, newest: Level) -> bool {
    entry.entry_type == EntryType::EntryNormal as i32 && Command::decode(&entry.data, newest).is_ok()
}
