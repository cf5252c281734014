//! The commands in a group's log.
//!
//! An entry is a version byte and any number of commands in postcard. Commands that are proposed
//! together share an entry, and thereby one row of the log and one row of answers. The first entry
//! of a new leader is empty. `Seal`, `Late` and `DropTombstones` serve switches: they end an epoch,
//! deliver late writes with their original stamps, and end the wait for those.
//!
//! The version byte names the feature level of the cluster at the time of the proposal: it is that level plus one. The level
//! says which commands the entry may contain, so that an older build refuses the whole entry. It also selects the [`Rules`],
//! so replicas agree on the entry from which on a corrected rule holds.
//!
//! [`Rules`]: duet_proto::Rules

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use duet_proto::{Boot, Epoch, History, Hlc, LeaseId, Level, NodeId, Op, Record, SessionId, Stamp, Token, WriteId};
use serde::{Deserialize, Serialize};

/// Identifies a proposal. Never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that proposed the command. Its id is part of the stamp.
    pub node: NodeId,
    /// The boot of that node.
    pub boot: Boot,
    /// The number of the proposal in that boot.
    pub counter: u64,
}

/// Numbers the proposals of a node.
#[derive(Debug)]
pub(crate) struct RequestIds {
    node: NodeId,
    boot: Boot,
    last: AtomicU64,
}

impl RequestIds {
    pub(crate) fn new(node: NodeId, boot: Boot) -> RequestIds {
        RequestIds { node, boot, last: AtomicU64::new(0) }
    }

    pub(crate) fn next(&self) -> RequestId {
        let counter = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        RequestId { node: self.node, boot: self.boot, counter }
    }
}

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A client's write.
    Write(Write),
    /// Ends the epoch. Later writes in the log are refused with [`Error::Changing`](duet_proto::Error::Changing), and
    /// epoch `next` begins with the current data.
    Seal {
        /// The proposal.
        request: RequestId,
        /// The next epoch.
        next: Epoch,
    },
    /// Late writes of an earlier epoch. Each is merged by its stamp, so newer writes win. Refused if the group does
    /// not wait for any.
    Late {
        /// The proposal.
        request: RequestId,
        /// Keys and records.
        records: Vec<(Bytes, Record)>,
    },
    /// Stops keeping tombstones, because no member has late writes any more, and deletes some of
    /// the oldest. Proposed again until none is left.
    DropTombstones {
        /// The proposal.
        request: RequestId,
    },
    /// Reserves a range of timestamps. Changes no record. The stamp of the answer is the first one. A repetition
    /// leaves a gap.
    Timestamps {
        /// The proposal.
        request: RequestId,
        /// The proposer's clock, which the first timestamp reaches at least.
        proposed: Hlc,
        /// The size of the range.
        count: u32,
    },
    /// Lets the namespace count revisions from here on, and sets how long it keeps a history.
    Configure {
        /// The proposal.
        request: RequestId,
        /// The time, or `None` for no history.
        history: Option<History>,
    },
    /// Deletes values whose deadline has passed, or else sweeps rows of typed values. Proposed again until none is left.
    Expire {
        /// The proposal.
        request: RequestId,
        /// The proposer's clock.
        proposed: Hlc,
    },
    /// Ends a lease that was not renewed in time.
    EndLease {
        /// The proposal.
        request: RequestId,
        /// The lease.
        lease: LeaseId,
        /// The index of its last renewal that the proposer knows. A later one keeps the lease.
        renewed: u64,
    },
    /// Deletes the history up to a revision.
    Compact {
        /// The proposal.
        request: RequestId,
        /// The revision.
        revision: u64,
    },
    /// Raises the revision, unless it is higher. Earlier revisions count as compacted.
    RaiseRevision {
        /// The proposal.
        request: RequestId,
        /// The new revision.
        revision: u64,
    },
    /// Like `Late`, and each replica notes the conflicts.
    JudgedLate {
        /// The proposal.
        request: RequestId,
        /// Keys and records.
        records: Vec<(Bytes, Record)>,
        /// The frontiers of the member that had them.
        seen: Vec<Token>,
        /// The proposer's clock.
        now_ms: u64,
    },
    /// Lets no present lease be renewed again. Each lasts for one more TTL.
    BarRenewals {
        /// The proposal.
        request: RequestId,
    },
    /// A client's write with an idempotency key. It does not run either if a snapshot has saved its answer.
    KeyedWrite {
        /// The write.
        write: Write,
        /// The [owner](duet_proto::idempotency) of the key.
        owner: SessionId,
    },
    /// Changes the copy of a site. From then on, only the centre ends its values. From feature level 6 on.
    Install {
        /// The proposal.
        request: RequestId,
        /// Keys and records, with the versions of the centre. `None` deletes a record.
        records: Vec<(Bytes, Option<Record>)>,
        /// The version of the namespace at the centre.
        version: Stamp,
        /// Whether the changes are only a part of a state, of which no watcher may hear.
        is_part: bool,
        /// The time of the site. A value that goes after its deadline has expired.
        time_ms: u64,
    },
}

/// A client's write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The proposal. The proposer waits for the answer.
    pub request: RequestId,
    /// The proposer's clock, which the stamp reaches at least.
    pub proposed: Hlc,
    /// The client's number for the write, which makes a retry safe.
    pub attempt: Option<WriteId>,
    /// The write. The proposer has validated it.
    pub op: Op,
}

/// An entry that this build cannot read. The log checks the checksum, so the cause is a newer
/// version or a bug, never a damaged disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log entry is not a valid command: {why}")]
pub struct CommandError {
    /// The reason.
    pub why: String,
}

impl Command {
    /// Returns the write of a client, if this is one.
    pub(crate) fn write(&self) -> Option<&Write> {
        match self {
            Command::Write(write) | Command::KeyedWrite { write, .. } => Some(write),
            _ => None,
        }
    }

    /// Returns the proposal.
    pub(crate) fn request(&self) -> RequestId {
        match self {
            Command::Write(Write { request, .. })
            | Command::KeyedWrite { write: Write { request, .. }, .. }
            | Command::Seal { request, .. }
            | Command::Late { request, .. }
            | Command::JudgedLate { request, .. }
            | Command::DropTombstones { request }
            | Command::BarRenewals { request }
            | Command::Timestamps { request, .. }
            | Command::Configure { request, .. }
            | Command::Expire { request, .. }
            | Command::EndLease { request, .. }
            | Command::Compact { request, .. }
            | Command::Install { request, .. }
            | Command::RaiseRevision { request, .. } => *request,
        }
    }

    /// Returns the bytes of the command within an entry.
    ///
    /// # Panics
    /// Never: every command can be serialized, and the buffer grows.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        duet_proto::frame::append(self, Vec::with_capacity(self.size_hint()))
    }

    /// Reads the commands of an entry. `newest` is the highest level that this build supports.
    ///
    /// # Errors
    /// If the entry contains anything but whole commands, or needs a higher level.
    pub fn decode(entry: &[u8], newest: Level) -> Result<Vec<Command>, CommandError> {
        let (first, latest) = (version_at(Level::FIRST), version_at(newest));
        let mut rest = match entry.split_first() {
            None => return Ok(Vec::new()),
            Some((version, rest)) if (first..=latest).contains(version) => rest,
            Some((version, _)) => {
                return Err(CommandError {
                    why: format!(
                        "it has version {version}, but this release supports only versions {first} to {latest}"
                    ),
                });
            }
        };
        let mut commands = Vec::new();
        while !rest.is_empty() {
            let (command, later) =
                postcard::take_from_bytes(rest).map_err(|error| CommandError { why: error.to_string() })?;
            commands.push(command);
            rest = later;
        }
        Ok(commands)
    }

    /// Returns the feature level by whose rules an entry is applied.
    pub(crate) fn level_of(entry: &[u8]) -> Level {
        entry.first().map_or(Level::FIRST, |version| Level(version.saturating_sub(1).into()))
    }

    /// Returns whether an entry contains writes of clients. The engine's own commands have entries
    /// of their own.
    pub(crate) fn begins_with_write(entry: &[u8]) -> bool {
        // The second byte is the number of the variant.
        matches!(entry.get(1), Some(0 | 12))
    }

    /// Returns a size that suffices for the usual write, so that the buffer is allocated only
    /// once.
    fn size_hint(&self) -> usize {
        const FIXED: usize = 128;
        let Some(Write { op, .. }) = self.write() else { return FIXED };
        FIXED + op.written_bytes() + 16 * op.actions().len()
    }
}

/// Returns the first byte of the entries that are proposed at a feature level.
pub(crate) fn version_at(level: Level) -> u8 {
    level.0 as u8 + 1
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, Mutation};
    use proptest::prelude::*;

    use super::*;

    const NEWEST: Level = Level::NEWEST;

    fn entry(level: u32, command: &Command) -> Vec<u8> {
        [vec![version_at(Level(level))], command.encode()].concat()
    }

    fn write(key: Vec<u8>, value: Vec<u8>) -> Command {
        let session = SessionId(u128::MAX);
        Command::Write(Write {
            request: RequestId { node: NodeId(3), boot: Boot(u64::MAX), counter: u64::MAX },
            proposed: Hlc::MAX,
            attempt: Some(WriteId { session, sequence: 9, answered_below: 8, seen: 7, epoch: Epoch::FIRST }),
            op: Op::Write { mutation: Mutation::put(key, value) },
        })
    }

    proptest! {
        #[test]
        fn reads_back_and_no_part_of_a_command_does(
            key in prop::collection::vec(any::<u8>(), 1..20),
            value in prop::collection::vec(any::<u8>(), 0..40),
            cut in any::<prop::sample::Index>(),
        ) {
            let command = write(key, value);
            let bytes = command.encode();
            prop_assert!(bytes.capacity() <= command.size_hint(), "one allocation");
            let mut entry = vec![version_at(NEWEST)];
            for count in 1..4 {
                entry.extend(&bytes);
                prop_assert_eq!(Command::decode(&entry, NEWEST), Ok(vec![command.clone(); count]));
            }
            let cut = 1 + cut.index(entry.len() - 1);
            let whole = (cut - 1) % bytes.len() == 0;
            prop_assert_eq!(Command::decode(&entry[..cut], NEWEST).is_ok(), whole);
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = Command::decode(&bytes, NEWEST);
        }
    }

    #[test]
    fn an_empty_entry_says_nothing() {
        assert_eq!(Command::decode(&[], NEWEST), Ok(vec![]));
        assert!(Command::decode(&[version_at(NEWEST), 0], NEWEST).is_err());
    }

    #[test]
    fn an_entry_names_its_level_and_an_older_build_refuses_it() {
        let command = Command::DropTombstones { request: RequestId { node: NodeId(3), boot: Boot(4), counter: 5 } };
        for level in 1..=NEWEST.0 {
            let entry = entry(level, &command);
            assert_eq!(Command::level_of(&entry), Level(level));
            assert_eq!(Command::decode(&entry, Level(level)), Ok(vec![command.clone()]));
            assert!(Command::decode(&entry, Level(level - 1)).is_err());
        }
    }

    /// These bytes are stored and sent. A change needs a new version.
    #[test]
    fn the_bytes_are_these() {
        let request = RequestId { node: NodeId(3), boot: Boot(4), counter: 5 };
        let write = |op| Write { request, proposed: Hlc(6), attempt: None, op };
        let put = write(Op::Write { mutation: Mutation::put("k", "v") });
        let renewal = write(Op::Lease { id: LeaseId(7), change: duet_proto::LeaseChange::Renew });
        let cases: [(u32, Command, &[u8]); 6] = [
            (1, Command::Write(put.clone()), &[2, 0, 3, 4, 5, 6, 0, 2, 1, b'k', 0, 1, b'v']),
            (1, Command::Seal { request, next: Epoch(2) }, &[2, 1, 3, 4, 5, 2]),
            (2, Command::Timestamps { request, proposed: Hlc(6), count: 7 }, &[3, 4, 3, 4, 5, 6, 7]),
            (2, Command::Write(renewal), &[3, 0, 3, 4, 5, 6, 0, 7, 7, 1]),
            (5, Command::BarRenewals { request }, &[6, 11, 3, 4, 5]),
            (
                5,
                Command::KeyedWrite { write: put, owner: SessionId(9) },
                &[6, 12, 3, 4, 5, 6, 0, 2, 1, b'k', 0, 1, b'v', 9],
            ),
        ];
        for (level, command, bytes) in cases {
            assert_eq!(entry(level, &command), bytes);
            assert_eq!(Command::begins_with_write(bytes), command.write().is_some());
        }
    }
}
