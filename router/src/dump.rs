//! The disk of a stopped node as a snapshot, for `duetd --dump`.

use std::{io::Write, sync::Arc};

use bytes::Bytes;
use duet_engine_strong::machine::{MachineError, image as strong};
use duet_proto::{Epoch, EpochId, KeyRange, NamespaceId, NamespaceName, NodeId, audit};
use duet_snapshot::{Frame, Writer};
use duet_store::{Overlay, Snapshot, StoreError, read_identity, records};

use crate::{
    catalog::{NamespaceRecord, View},
    export::{CATALOG, Cursor, Export, header},
};

/// The reason why a disk cannot be saved.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// No node has used it.
    #[error("the data directory contains no catalog")]
    Blank,
    /// It cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A log cannot be applied.
    #[error(transparent)]
    Log(#[from] MachineError),
    /// The snapshot cannot be written.
    #[error(transparent)]
    File(#[from] duet_snapshot::Error),
}

/// Writes a snapshot of all replicas of a stopped node, with the ends of their logs and with their late writes.
///
/// # Errors
/// [`DiskError`].
pub fn save_disk(store: &Arc<dyn Snapshot>, time_ms: u64, out: impl Write) -> Result<(), DiskError> {
    let identity = read_identity(&**store)?.ok_or(DiskError::Blank)?;
    let catalog = strong::Image::applied(&**store, CATALOG, false)?.ok_or(DiskError::Blank)?;
    let mut view = View::default();
    for found in records(
        &**store,
        NamespaceId::SYSTEM,
        &KeyRange { start: Bytes::new(), end: Some(audit::PREFIX.into()) },
        Overlay::new(),
    )? {
        let (key, record) = found?;
        let record = record.map_err(|error| MachineError::Record { key: key.clone(), error })?;
        view.apply(&key, record.live().map(|value| (record.stamp, &value[..])));
    }
    let header = header(&view, identity.cluster, catalog.state.last.hlc, time_ms);
    let mut writer = Writer::new(out, &header)?;
    for name in &header.namespaces {
        let record = &*view.namespaces[name].record;
        let Some(export) = last_replica(store, name, record, identity.node)? else { continue };
        writer.write(&Frame::Begin(
            export.describe(&view, (name, record), identity.node, vec![identity.node], time_ms).into(),
        ))?;
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            let block;
            (block, next) = export.block(&cursor)?;
            writer.write(&Frame::Block(block))?;
        }
        writer.write(&Frame::End(writer.contents()))?;
    }
    Ok(writer.finish().map(drop)?)
}

/// Returns the replica of the latest epoch that a disk has, or the fallback copy if that is newer.
fn last_replica(
    store: &Arc<dyn Snapshot>,
    name: &NamespaceName,
    record: &NamespaceRecord,
    node: NodeId,
) -> Result<Option<Export>, DiskError> {
    let fallback = Export::of_fallback(store, name, record)?;
    let oldest = fallback.as_ref().filter(|copy| copy.id.namespace == record.id).map_or(1, |copy| copy.id.epoch.0);
    for epoch in (oldest..=record.epoch.0).rev().map(Epoch) {
        if let Some(export) = Export::stored(store, EpochId { namespace: record.id, epoch }, name, node)? {
            return Ok(Some(export));
        }
    }
    Ok(fallback)
}
