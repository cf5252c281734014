//! Blocks: rows in postcard, one after another, as one frame of zstd.

use std::io;

use bytes::Bytes;
use duet_proto::{Digest, Record, limits, portion::Portion, snapshot::Row};

use crate::{Fault, ensure};

/// A block ends with the row that reaches this size, in bytes, or this number.
const USUAL_BYTES: usize = 7 << 19;
const BYTES: Portion = Portion::new("bytes of a snapshot's block", USUAL_BYTES, 60);
const ROWS: usize = 1 << 16;
/// The largest block before compression, in bytes.
const MAX_BYTES: usize = USUAL_BYTES + limits::VALUE_MAX + 2 * limits::KEY_MAX;
const _: () = assert!(MAX_BYTES + MAX_BYTES / 100 < limits::CLIENT_FRAME);
/// The fastest of zstd's usual levels. The node that compresses also serves clients.
const LEVEL: i32 = 1;

/// A block in the making.
#[derive(Debug, Default)]
pub struct Builder {
    bytes: Vec<u8>,
    rows: usize,
}

impl Builder {
    /// Returns whether the next row belongs into another block.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= BYTES.get() || self.rows == ROWS
    }

    /// Adds a row.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub fn push(&mut self, row: &Row) -> io::Result<()> {
        self.rows += 1;
        postcard::to_io(row, &mut self.bytes).map(drop).map_err(io::Error::other)
    }

    /// Compresses the block.
    ///
    /// # Errors
    /// If zstd fails.
    pub fn finish(self) -> io::Result<Bytes> {
        zstd::bulk::compress(&self.bytes, LEVEL).map(Bytes::from)
    }
}

/// Returns the rows of a block.
///
/// # Errors
/// If it is malformed, or exceeds a limit.
pub fn decode(block: &[u8]) -> Result<Vec<Row>, Fault> {
    let size = zstd::zstd_safe::get_frame_content_size(block).ok().flatten().filter(|size| *size <= MAX_BYTES as u64);
    let bytes = size
        .and_then(|size| zstd::bulk::decompress(block, size as usize).ok())
        .ok_or(Fault("a block cannot be decompressed"))?;
    let mut rows = Vec::new();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let (row, after) = postcard::take_from_bytes(rest).map_err(|_| Fault("a row cannot be read"))?;
        ensure(rows.len() < ROWS && is_within_limits(&row), "a block exceeds a limit")?;
        rows.push(row);
        rest = after;
    }
    Ok(rows)
}

/// The changes of deadlines in a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadlines {
    /// The time at which the TTLs of provisional values begin.
    pub provisional_from_ms: u64,
    /// The milliseconds by which all other deadlines move, because the two clusters have other dates for a time.
    pub shift_ms: i64,
}

impl Deadlines {
    fn apply(self, key: &[u8], record: &Record) -> Option<Record> {
        let deadline_ms = record.body.deadline()?;
        if record.body.is_provisional() {
            return Some(record.clone().with_final_deadline(key, self.provisional_from_ms));
        }
        let body = record.body.clone().ending_at(key, deadline_ms.saturating_add_signed(self.shift_ms));
        (self.shift_ms != 0).then_some(Record { stamp: record.stamp, body })
    }
}

/// Returns a block with the deadlines of a restore. Adds the change of its digest to `difference`.
///
/// # Errors
/// If it is malformed.
pub fn with_deadlines(block: &Bytes, deadlines: Deadlines, difference: &mut Digest) -> io::Result<Bytes> {
    let mut rows = decode(block).map_err(io::Error::other)?;
    if deadlines.shift_ms == 0 && !rows.iter().any(Row::is_provisional) {
        return Ok(block.clone());
    }
    for row in &mut rows {
        match row {
            Row::Record(key, record) if let Some(moved) = deadlines.apply(key, record) => {
                difference.replace(key, Some(record), Some(&moved));
                *record = moved;
            }
            Row::Change { key, old: Some(old), .. } if let Some(moved) = deadlines.apply(key, old) => *old = moved,
            _ => {}
        }
    }
    encode(rows.iter())
}

fn encode<'a>(mut rows: impl Iterator<Item = &'a Row>) -> io::Result<Bytes> {
    let mut builder = Builder::default();
    rows.try_for_each(|row| builder.push(row))?;
    builder.finish()
}

fn is_within_limits(row: &Row) -> bool {
    let fits = |key: &Bytes, record: Option<&Record>| {
        (limits::KEY_MIN..=limits::KEY_MAX).contains(&key.len())
            && record.is_none_or(|record| record.body.size() <= limits::VALUE_MAX + 64)
    };
    match row {
        Row::Record(key, record) => fits(key, Some(record)),
        Row::Change { key, old, .. } => fits(key, old.as_ref()),
        Row::Lease { ttl_ms, .. } => *ttl_ms <= limits::LEASE_MS,
        Row::Answer(_) => true,
    }
}
