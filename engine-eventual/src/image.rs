//! The stored state of a replica, for snapshots and recoveries.

use bytes::Bytes;
use duet_proto::{EpochId, NamespaceId, NodeId, Record, Stamp, Summary};
use duet_store::{StoreError, View};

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

/// Returns all late writes that wait on a disk, the oldest first.
///
/// # Errors
/// If the store cannot be read.
pub fn late_writes(view: &dyn View, namespace: NamespaceId) -> Result<Vec<(Bytes, Record)>, StoreError> {
    stash::waiting(view, namespace, usize::MAX, usize::MAX)
}
