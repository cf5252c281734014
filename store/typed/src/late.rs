//! Late writes of typed values: rows of an earlier epoch that arrive after the writes of a later one.

use bytes::Bytes;
use duet_proto::{
    KeyRange, Record,
    row::{self, Row, Slot},
};

use crate::rows::{Fault, Rows};

/// Returns whether a later epoch has deleted the key of a late row, or has removed or set its element.
///
/// Such a write could not see the row, so its removals do not name it. Instead, it has left a record on the plain key, or
/// in its own value of the element. All replicas keep these records as long as late writes are owed.
///
/// # Errors
/// If the rows cannot be read.
pub fn is_superseded(rows: &dyn Rows, key: &Bytes, late: &Record) -> Result<bool, Fault> {
    let epoch = late.stamp.epoch;
    let is_deleted = |key: &Bytes| Ok::<_, Fault>(rows.get(key)?.is_some_and(|plain| plain.stamp.epoch > epoch));
    match Row::parse(key).filter(|_| late.live().is_some()) {
        Some(Row::Life(key)) => is_deleted(&key),
        Some(Row::Part(element, part)) if part.slot != Slot::Removed => {
            for found in rows.range(&KeyRange::prefix(row::element_prefix(&element)))? {
                let (other, _) = found?;
                if row::split_part(&other)
                    .is_some_and(|(_, other)| other.slot == Slot::Value && other.writer.epoch > epoch)
                {
                    return Ok(true);
                }
            }
            is_deleted(&element.key)
        }
        _ => Ok(false),
    }
}
