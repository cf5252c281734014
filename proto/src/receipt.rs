//! The rows that let an addition with an id count once. `specs/types.md` has the rules.
//!
//! Each writer that runs such an addition leaves a [`Receipt`]. If two writers have run the same addition, a member that
//! gets both receipts writes a [`Reversal`] of the earlier one.

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::{
    Attributes, Body, Element, Epoch, Expiry, KeyRange, NodeId, Record, Stamp, escape, frame,
    row::{self, Part, RECEIPTS, Slot, Writer},
    unescape,
};

/// The size of the end of a receipt's key: the writer, and a byte that is no slot.
const SUFFIX: usize = 9;

/// The note that a writer has run an addition with an id. It outlives a delete of its element.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The counter or field.
    pub element: Element,
    /// The row that would take the addition back.
    pub reversal: Reversal,
}

/// An addition that does not count, because another writer has run it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reversal {
    /// The writer whose sum contains it.
    pub writer: Writer,
    /// The versions of that sum from this one on contain it.
    pub stamp: Stamp,
    /// The amount.
    pub amount: i64,
}

/// Returns whether a key is that of a receipt.
#[must_use]
pub fn is_receipt(key: &[u8]) -> bool {
    key.starts_with(RECEIPTS)
}

/// Returns the key of a writer's receipt.
#[must_use]
pub fn key(element: &Element, id: &[u8], writer: Writer) -> Bytes {
    let mut key = [RECEIPTS, &row::element_prefix(element)[row::RESERVED.len()..]].concat();
    escape(id, &mut key);
    key.put_u32(writer.node.0);
    key.put_u32(writer.epoch.0);
    key.put_u8(u8::MAX);
    key.into()
}

/// Returns the id of the addition in the key of a receipt.
#[must_use]
pub fn id(key: &[u8]) -> Option<Bytes> {
    let (_key, rest) = unescape(key.strip_prefix(RECEIPTS)?)?;
    let (_kind, rest) = rest.split_first()?;
    let (_name, rest) = unescape(rest)?;
    unescape(rest).map(|(id, _)| id.into_owned().into())
}

/// Returns the receipts of all writers for the same addition as one receipt.
#[must_use]
pub fn siblings(key: &Bytes) -> KeyRange {
    KeyRange::prefix(key.slice(..key.len().saturating_sub(SUFFIX)))
}

impl Receipt {
    /// Reads the value of a record.
    #[must_use]
    pub fn of(record: &Record) -> Option<Receipt> {
        frame::decode(record.live()?).ok()
    }

    /// Returns the content of its record, which may be swept after a time.
    #[must_use]
    pub fn body(&self, deadline_ms: u64) -> Body {
        Body::new(frame::encode(self), Attributes { expiry: Some(Expiry::At(deadline_ms)), revisions: None })
    }

    /// Returns the key for the reversal of the receipt with a key. All members choose the same one. A hash stands in the
    /// place of the writer, and its first bit lets the row follow all sums.
    #[must_use]
    pub fn reversal_key(&self, key: &[u8]) -> Bytes {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(key, self.reversal.stamp.hlc.0) | 1 << 63;
        let writer = Writer { node: NodeId((hash >> 32) as u32), epoch: Epoch(hash as u32) };
        row::part_key(&self.element, Part { writer, slot: Slot::Reversal })
    }
}

impl Reversal {
    /// Reads the value of a record.
    #[must_use]
    pub fn of(record: &Record) -> Option<Reversal> {
        frame::decode(record.live()?).ok()
    }
}
