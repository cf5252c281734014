//! The stored state of a replica, for snapshots and recoveries.

use bytes::Bytes;
use duet_proto::{EpochId, Hlc, NamespaceId, NodeId, Record, Stamp, Summary, row};
use duet_store::{Family, ReadError, StoreError, View, layout, provisional_keys, read_record};

use crate::{
    Frontier,
    rows::{CopyState, Meta},
    stash,
};

/// A replica without its records.
#[derive(Debug)]
pub struct Image {
    /// The frontier up to which it has all writes.
    pub frontier: Frontier,
    /// A stamp that is as late as all of these, and as those of earlier epochs.
    pub last: Stamp,
    /// The summary of the records, unless it must be computed again.
    pub summary: Option<Summary>,
}

impl Image {
    /// Returns the state of a replica, if the view has it with its first copy.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(view: &dyn View, id: EpochId) -> Result<Option<Image>, StoreError> {
        let meta = Meta::read(view, id.namespace, id.epoch)?.filter(|meta| meta.copy_state == CopyState::Whole);
        Ok(meta.map(|meta| Image {
            last: Stamp { epoch: id.epoch, hlc: meta.frontier.last().max(meta.begin.hlc), node: NodeId(0) },
            summary: (!meta.miscounted).then_some(meta.summary),
            frontier: meta.frontier,
        }))
    }
}

/// Returns whether the lifetime of a counter, a set or a map is provisional.
///
/// # Errors
/// If the store cannot be read.
pub fn has_provisional_lifetime(view: &dyn View, namespace: NamespaceId) -> Result<bool, StoreError> {
    for key in provisional_keys(view, namespace)? {
        if row::is_life(&key?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns all late writes that wait on a disk, the oldest first.
///
/// # Errors
/// If the store cannot be read.
pub fn late_writes(view: &dyn View, namespace: NamespaceId) -> Result<Vec<(Bytes, Record)>, StoreError> {
    stash::waiting(view, namespace, usize::MAX, usize::MAX)
}

/// Returns the records of a replica that were written after a time, unless they are damaged.
///
/// # Errors
/// If the store cannot be read.
pub fn written_after(
    view: &dyn View,
    id: EpochId,
    time: Hlc,
) -> Result<impl Iterator<Item = Result<(Bytes, Record), StoreError>>, StoreError> {
    let (from, to) = layout::prefix_range(layout::group_prefix(id.namespace, id.epoch));
    let record_of = move |(row, key): (Bytes, Bytes)| {
        let (_, epoch, node, hlc) = layout::split_origin_key(&row)?;
        if hlc <= time {
            return Ok(None);
        }
        match read_record(view, id.namespace, &key) {
            Ok(Some(record)) if record.stamp == (Stamp { epoch, hlc, node }) => {
                let record = record.with_final_deadline(&key, hlc.millis());
                Ok(Some((key, record)))
            }
            Ok(_) => Ok(None),
            Err(ReadError::Record(_)) => Ok(None),
            Err(ReadError::Store(error)) => Err(error),
        }
    };
    Ok(view.scan(Family::Origin, &from, Some(&to))?.filter_map(move |row| row.and_then(record_of).transpose()))
}
