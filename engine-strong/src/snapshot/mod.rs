//! Snapshots: the data of one replica for another one that is too far behind for the log.
//!
//! ```text
//!   sender                                      receiver
//!   store snapshot ─► Capture ── chunks ──► Installer ─► staged rows ── move ─► live rows
//!                        ▲                      │        (old state serves)     (one marker, resumable)
//!                        └───── next Point ◄───┘
//! ```
//!
//! A snapshot consists of chunks of about [`CHUNK_BYTES`], each with a number and a checksum: a
//! header with the machine's [`State`] and the members, the records by key, the answers by
//! position, the revisions and leases if there are any, and an end. The [`SnapshotId`] determines the chunks. If two senders have the same id,
//! either can continue where the other one stopped. The receiver names the [`Point`] that it wants,
//! so the sender keeps only its store snapshot.
//!
//! The receiver first *stages* the chunks under another namespace id, while the old data is served.
//! One batch contains a chunk and the marker that counts it. After the last chunk, the digest and
//! the counts must match the header. Then the receiver *moves* the rows: the first step deletes the
//! old state, the last one writes the new state, and the marker records the progress in between.
//!
//! A new replica has no old data to serve. It writes the records *in place* at once, and stages only the other rows. It has no
//! state until the last step, so nothing reads these records before.
//!
//! After a crash the replica therefore has the old data and a stage that can continue, or a move
//! that [`Installer::resume`] completes from the local disk, or the new data. The store's log is
//! ordered, so only the last step needs a sync, before the node reports the installation.

mod capture;
mod install;
#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes, BytesMut};
use duet_proto::{Epoch, EpochId, NamespaceId, RecordError, portion::Portion};
use duet_store::StoreError;
use serde::{Deserialize, Serialize};

use crate::machine::State;

pub(crate) use self::capture::Sent;
pub use self::{
    capture::Capture,
    install::{Installer, Phase},
};

/// Bytes of keys and values in a chunk. A single row may be larger. The tests of this crate use
/// small chunks, so that few rows need many of them.
pub const CHUNK_BYTES: Portion = Portion::new("snapshot chunk", if cfg!(test) { 100 } else { 256 << 10 }, 200);

const VERSION: u8 = 1;
/// Bytes of the version and of the CRC-32C of the rest, little-endian.
const HEADER: usize = 5;

/// Identifies the content of a snapshot. Replicas that have applied the same entry of a group have
/// equal data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotId {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
    /// The last applied index.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
}

impl SnapshotId {
    pub(crate) fn group(&self) -> EpochId {
        EpochId { namespace: self.namespace, epoch: self.epoch }
    }
}

/// The content of the first chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The snapshot.
    pub id: SnapshotId,
    /// The machine's state.
    pub state: State,
    /// The members of the group as of that index. They depend only on the id, too.
    pub host: Bytes,
}

/// A position in the sequence of chunks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The number of the next chunk; the header is number 0.
    pub number: u32,
    /// The beginning of its content.
    pub part: Part,
}

impl Point {
    /// The first chunk.
    pub const START: Point = Point { number: 0, part: Part::Header };
}

/// A part of a snapshot, at which a chunk begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The header.
    Header,
    /// Records or answers.
    Rows {
        /// The kind of rows.
        section: Section,
        /// The previous row, or `None` at the beginning of the section.
        after: Option<Bytes>,
    },
    /// The extra rows if the snapshot has any, otherwise the end.
    End,
    /// The snapshot is complete.
    Done,
}

/// The kinds of rows, in the order of the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Section {
    /// Keys and encoded records.
    Records,
    /// Positions and answers.
    Answers,
    /// The revisions, leases and history, which are missing in snapshots of the first release. The keys are
    /// those of the rows without the namespace.
    Extra,
}

/// One chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Chunk {
    id: SnapshotId,
    number: u32,
    body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Body {
    Header(Header),
    /// With `more`, the section continues in the next chunk.
    Rows {
        section: Section,
        more: bool,
        rows: Vec<(Bytes, Bytes)>,
    },
    End,
}

/// An error of a sender or a receiver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The store failed, or a row is damaged.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The sender has no state of the group.
    #[error("the group has no state from which to make a snapshot")]
    Nothing,
    /// The chunk is damaged. Request it again.
    #[error("the chunk is damaged: {why}")]
    Damaged {
        /// The damage.
        why: String,
    },
    /// The chunk has another version of the format.
    #[error("the chunk has version {found}, but this release supports only {VERSION}")]
    Version {
        /// The version of the chunk.
        found: u8,
    },
    /// The chunk or the point belongs to another snapshot.
    #[error("the chunk belongs to snapshot {found:?}, but {expected:?} is being installed")]
    Other {
        /// The snapshot that is being installed.
        expected: SnapshotId,
        /// The snapshot of the chunk.
        found: SnapshotId,
    },
    /// The chunk is a copy, or is too early. Request the next one again.
    #[error("chunk {found} arrived, but chunk {expected} is next")]
    OutOfOrder {
        /// The next chunk.
        expected: u32,
        /// The actual chunk.
        found: u32,
    },
    /// A record is damaged on the disk of the sender.
    #[error("the record of key {} is damaged: {error}", .key.escape_ascii())]
    Record {
        /// Its key.
        key: Bytes,
        /// The damage.
        error: RecordError,
    },
    /// The chunks do not match the header. Start again with another sender.
    #[error("the snapshot is inconsistent: {what}")]
    Mismatch {
        /// The difference.
        what: String,
    },
    /// The operation is impossible in this phase of the installation.
    #[error("this is not possible while the installation is {phase}")]
    Phase {
        /// The current phase.
        phase: &'static str,
    },
}

impl Chunk {
    /// Returns the bytes: the version, the CRC-32C of the rest, and the chunk in postcard.
    fn encode(&self) -> Bytes {
        let body = duet_proto::frame::encode(self);
        let mut bytes = BytesMut::with_capacity(HEADER + body.len());
        bytes.put_u8(VERSION);
        bytes.put_u32_le(crc32c::crc32c(&body));
        bytes.put_slice(&body);
        bytes.freeze()
    }

    fn decode(bytes: &[u8]) -> Result<Chunk, SnapshotError> {
        let damaged = |why: &str| SnapshotError::Damaged { why: why.into() };
        let Some((header, body)) = bytes.split_first_chunk::<HEADER>() else {
            return Err(damaged("it is shorter than its header"));
        };
        let [version, checksum @ ..] = *header;
        if version != VERSION {
            return Err(SnapshotError::Version { found: version });
        }
        if crc32c::crc32c(body) != u32::from_le_bytes(checksum) {
            return Err(damaged("its checksum is wrong"));
        }
        duet_proto::frame::decode(body).map_err(|error| damaged(&error.to_string()))
    }
}
