//! Fallback copies on the disk.
//!
//! A member that has missed a switch or a restore must delete its replica, because the new one needs its place. If the other
//! members were lost before the new one is complete, no copy would be left. So the member first stores its records as the
//! blocks of a snapshot. No client reads them; `duet recover` continues from them if nothing newer has survived.

use bytes::Bytes;
use duet_engine_eventual::Frontier;
use duet_proto::{EpochId, NamespaceId, NamespaceName, Stamp, frame};
use duet_store::{Batch, Family, StoreError, View, layout};
use serde::{Deserialize, Serialize};

use crate::catalog::NamespaceRecord;

/// The description of a fallback copy. A node has at most one for each id of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fallback {
    pub(crate) name: NamespaceName,
    /// The replica that had the records.
    pub(crate) id: EpochId,
    /// The latest write of that replica.
    pub(crate) last: Stamp,
    /// Only an eventual replica has one.
    pub(crate) frontier: Option<Frontier>,
    /// The last revision of a strong replica.
    pub(crate) revision: u64,
    /// The number of blocks, once all are stored.
    pub(crate) blocks: Option<u64>,
}

impl Fallback {
    /// Returns the copy of a namespace, complete or not.
    pub(crate) fn read(store: &dyn View, namespace: NamespaceId) -> Result<Option<Fallback>, StoreError> {
        let key = key(namespace);
        store.get(Family::Node, &key)?.map(|row| decode(&key, &row)).transpose()
    }

    /// Returns all copies, complete or not, in the order of their ids.
    pub(crate) fn list(store: &dyn View) -> Result<Vec<Fallback>, StoreError> {
        let (from, to) = layout::prefix_range(layout::FALLBACK);
        let rows = store.scan(Family::Node, &from, Some(&to))?;
        rows.map(|row| row.and_then(|(key, row)| decode(&key, &row))).collect()
    }

    /// Returns the newest complete copy of a namespace, or of one that a restore has replaced by it.
    pub(crate) fn find(
        store: &dyn View,
        name: &NamespaceName,
        record: &NamespaceRecord,
    ) -> Result<Option<Fallback>, StoreError> {
        let candidates = match record.extension.restored {
            Some(_) => Fallback::list(store)?,
            None => Vec::from_iter(Fallback::read(store, record.id)?),
        };
        Ok(candidates.into_iter().rfind(|copy| copy.name == *name && copy.blocks.is_some()))
    }

    /// Stores the description.
    pub(crate) fn put(&self, batch: &mut Batch) {
        let key = key(self.id.namespace);
        let row = layout::guard(&key, &frame::encode(self));
        batch.put(Family::Node, key, row);
    }
}

pub(super) fn put_block(batch: &mut Batch, namespace: NamespaceId, number: u64, block: &[u8]) {
    let key = layout::fallback_block_key(namespace, number);
    let row = layout::guard(&key, block);
    batch.put(Family::Namespace, key, row);
}

pub(crate) fn read_block(store: &dyn View, namespace: NamespaceId, number: u64) -> Result<Bytes, StoreError> {
    let key = layout::fallback_block_key(namespace, number);
    let missing = || StoreError::corrupt(format!("block {number} of a fallback copy is missing"));
    layout::unguard(&key, &store.get(Family::Namespace, &key)?.ok_or_else(missing)?)
}

/// Returns a batch that deletes the description and the blocks.
pub(super) fn deletion(namespace: NamespaceId) -> Batch {
    let mut batch = Batch::new();
    let [from, to] = [0, u64::MAX].map(|number| layout::fallback_block_key(namespace, number));
    batch.delete_range(Family::Namespace, from, to);
    batch.delete(Family::Node, key(namespace));
    batch
}

fn key(namespace: NamespaceId) -> Bytes {
    [layout::FALLBACK, &namespace.0.to_be_bytes()].concat().into()
}

fn decode(key: &[u8], row: &Bytes) -> Result<Fallback, StoreError> {
    frame::decode(&layout::unguard(key, row)?)
        .map_err(|_| StoreError::corrupt("the description of a fallback copy cannot be read"))
}
