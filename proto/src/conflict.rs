//! Conflicts: writes that have lost against a write which had not seen them. `specs/conflicts.md` has the rules.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Item, KeyRange, Kind, NodeId, Record, Stamp, bounded::list, frame, limits, op::MANY, origin, readable::quoted,
};

/// The part that is kept of a value that is too large, in bytes.
const EXCERPT: usize = 256;

/// The id of a conflict. All members that find the conflict give it the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ConflictId(pub u64);

/// Two writes of one key, of which neither had seen the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Conflict {
    /// Its id.
    pub id: ConflictId,
    /// The key.
    pub key: Bytes,
    /// How the two writes have met.
    pub cause: ConflictCause,
    /// When a member found it, in milliseconds since 1970.
    pub found_ms: u64,
    /// The write that was discarded. Of two types, the earlier value; both stay.
    pub loser: ConflictWrite,
    /// The other write. The key may have changed again since.
    pub winner: ConflictWrite,
}

/// How the writes of a conflict have met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConflictCause {
    /// Two members of an eventual namespace have accepted them.
    Concurrent,
    /// One comes from a member that a switch had left out.
    Late,
    /// They give the key two types.
    TwoTypes,
    /// The loser comes from a replica that was cut off while a restore replaced its namespace. The winner has the time of the
    /// restore, and none of its value.
    Restore,
}

/// One side of a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConflictWrite {
    /// The version, which contains the time.
    pub stamp: Stamp,
    /// The value, or `None` for a delete or a value that has expired.
    pub value: Option<Bytes>,
    /// Whether only the beginning of the value was kept.
    pub truncated: bool,
    /// For a typed value, its type and the member or field.
    pub element: Option<(Kind, Bytes)>,
    /// When the value expires, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
}

/// A request for the oldest conflicts that a client does not have yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictScan {
    /// The keys.
    pub range: KeyRange,
    /// The conflicts to leave out. Members learn of conflicts in different orders, so a position would not do.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub known: Vec<ConflictId>,
}

/// Returns a conflict. Of a value beyond the default limit, it keeps only the beginning.
#[must_use]
pub fn new_conflict(
    key: Bytes,
    cause: ConflictCause,
    loser: ConflictWrite,
    winner: ConflictWrite,
    found_ms: u64,
) -> Conflict {
    let identity = match cause {
        // Each element of the two values would otherwise be a conflict of its own.
        ConflictCause::TwoTypes => frame::encode(&(&key, winner.stamp.epoch)),
        _ => frame::encode(&(&key, loser.stamp, &loser.element)),
    };
    let id = ConflictId(xxhash_rust::xxh3::xxh3_64(&identity));
    truncate_conflict(Conflict { id, key, cause, found_ms, loser, winner }, limits::VALUE_DEFAULT)
}

/// Keeps only the beginning of values with more than `most` bytes.
#[must_use]
pub fn truncate_conflict(mut conflict: Conflict, most: usize) -> Conflict {
    for write in [&mut conflict.loser, &mut conflict.winner] {
        if let Some(value) = write.value.as_mut().filter(|value| value.len() > most.max(EXCERPT)) {
            value.truncate(EXCERPT);
            write.truncated = true;
        }
    }
    conflict
}

impl Conflict {
    /// Returns the space that the conflict takes in a list, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let size = |write: &ConflictWrite| {
            write.value.as_ref().map_or(0, Bytes::len) + write.element.as_ref().map_or(0, |(_, name)| name.len())
        };
        64 + self.key.len() + size(&self.loser) + size(&self.winner)
    }
}

impl ConflictWrite {
    /// Returns the node that has accepted the write.
    #[must_use]
    pub fn node(&self) -> NodeId {
        origin::node(self.stamp.node)
    }
}

impl From<&Record> for ConflictWrite {
    fn from(record: &Record) -> ConflictWrite {
        ConflictWrite {
            stamp: record.stamp,
            value: record.live().cloned(),
            truncated: false,
            element: None,
            deadline_ms: record.body.deadline(),
        }
    }
}

impl From<Item> for ConflictWrite {
    fn from(Item { element, value, stamp, deadline_ms }: Item) -> ConflictWrite {
        ConflictWrite {
            stamp,
            value: Some(value),
            truncated: false,
            element: Some((element.kind, element.name)),
            deadline_ms,
        }
    }
}

impl fmt::Display for ConflictId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ConflictId {
    type Err = String;

    fn from_str(text: &str) -> Result<ConflictId, String> {
        let id = u64::from_str_radix(text, 16).map(ConflictId);
        id.map_err(|_| {
            format!("{} is not the id of a conflict, which has 16 hexadecimal digits", quoted(text.as_bytes()))
        })
    }
}

impl fmt::Display for ConflictCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ConflictCause::Concurrent => "concurrent writes",
            ConflictCause::Late => "late write",
            ConflictCause::TwoTypes => "two types",
            ConflictCause::Restore => "write after a restore",
        })
    }
}
