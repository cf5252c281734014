//! A replica that catches up gets entries faster than it applies them.
//!
//! A long backlog would make each step long, and all other groups of the driver would wait. So the replica takes large appends
//! in parts, each when the backlog is short enough. That concerns only committed entries, for which no quorum waits.

use duet_proto::portion::Portion;
use raft::eraftpb::{Message, MessageType};

use super::wire::split_after;

/// The greatest size of a part with several entries. Appends of less than half of that never wait.
const PART_BYTES: Portion = Portion::new("append part bytes", 256 << 10, 1);
/// The backlog, in parts. They are synced, and their rows load, while earlier entries are applied.
const PARTS_AHEAD: u64 = 8;

/// Splits a large append of committed entries, and returns what follows its first part.
pub(super) fn split(message: &mut Message) -> Option<Message> {
    is_committed_append(message).then(|| split_after(message, PART_BYTES.get()))?
}

/// Returns whether a part must wait while so many committed entries are not applied.
pub(super) fn is_early(part: &Message, unapplied: u64) -> bool {
    unapplied > PARTS_AHEAD * part.entries.len() as u64 && is_part(part)
}

/// Returns whether a message is an append of many committed entries.
pub(super) fn is_part(message: &Message) -> bool {
    let bytes = || message.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
    is_committed_append(message) && 2 * bytes() >= PART_BYTES.get()
}

fn is_committed_append(message: &Message) -> bool {
    message.msg_type() == MessageType::MsgAppend
        && message.entries.last().is_some_and(|last| last.index <= message.commit)
}

/// Removes the entries that this replica has committed. Raft would ignore the others, too, and refuse all later appends.
///
/// Such an append comes if the leader has probed with a large one, and continues after the answer to its first part.
pub(super) fn skip_committed(append: &mut Message, committed: u64) {
    if let Some(known) = append.entries.iter().position(|entry| entry.index == committed) {
        append.index = committed;
        append.log_term = append.entries[known].term;
        append.entries.drain(..=known);
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;
    use crate::core::group::raft_message;

    /// Returns an append of entries of 100 KiB, from index 11 on.
    fn append(last: u64, commit: u64) -> Message {
        let entry = |index| Entry { index, data: vec![0; 100 << 10], ..Entry::default() };
        Message {
            index: 10,
            commit,
            entries: (11..=last).map(entry).collect(),
            ..raft_message(MessageType::MsgAppend)
        }
    }

    #[test]
    fn only_committed_entries_are_split() {
        let index_of_rest = |commit| split(&mut append(17, commit)).map(|rest| rest.index);
        assert_eq!([16, 17].map(index_of_rest), [None, Some(12)]);
    }

    #[test]
    fn only_large_parts_of_committed_entries_wait() {
        assert!(is_early(&append(12, 20), 17));
        assert!(!is_early(&append(12, 20), 16), "the backlog is short");
        assert!(!is_early(&append(12, 11), 100), "the quorum may need it");
        assert!(!is_early(&append(11, 20), 100), "it is small");
    }
}
