//! The disk of a stopped node as a snapshot, for `duetd --dump`.

use std::{io::Write, sync::Arc};

use bytes::Bytes;
use duet_engine_strong::machine::{MachineError, image as strong};
use duet_proto::{Epoch, EpochId, KeyRange, NamespaceId, NamespaceName, NodeId, audit, deferred::OutboxPage};
use duet_snapshot::{Frame, Writer};
use duet_store::{Overlay, Snapshot, StoreError, check_refusal, read_identity, records};

use super::export::{CATALOG, Cursor, Export, header, supplement};
use crate::{
    catalog::{NamespaceRecord, View, plan::advice::OUTVOTED},
    serve::outbox,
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
    /// The snapshot is written, but lacks damaged data of these namespaces.
    #[error("the dump can be used, but lacks the damaged data of {}", .0.join(", "))]
    Damaged(Vec<String>),
}

/// Writes a snapshot of all replicas of a stopped node, with the ends of their logs and with their late writes. Its
/// time is that of the last write on the disk.
///
/// # Errors
/// [`DiskError`].
pub fn save_disk(store: &Arc<dyn Snapshot>, out: impl Write) -> Result<(), DiskError> {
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
    let last = catalog.state.last.hlc;
    let mut header = header(&view, identity.cluster, last, last.millis());
    let mut time_ms = last.millis();
    for name in &header.namespaces {
        let newest = StoredReplica { store, view: &view, name, node: identity.node, time_ms: 0 }.newest()?;
        time_ms = time_ms.max(newest.map_or(0, |(export, _)| export.last.hlc.millis()));
    }
    header.time_ms = view.clock_steps().date_of(time_ms);

    let mut writer = Writer::new(out, &header, &supplement(&view))?;
    let mut damaged = Vec::new();
    let write_page = |name: &NamespaceName, page: OutboxPage| {
        Ok(writer.write(&Frame::Deferred(name.clone(), Box::new(page.into())))?)
    };
    match outbox::read_all(&**store, identity.node, write_page) {
        Err(DiskError::Store(StoreError::Corrupt { .. })) => damaged.push("its deferred writes".to_owned()),
        other => other?,
    }
    for name in &header.namespaces {
        let replica = StoredReplica { store, view: &view, name, node: identity.node, time_ms };
        if !replica.save(&mut writer)? {
            damaged.push(name.to_string());
        }
    }
    writer.finish()?;
    if damaged.is_empty() { Ok(()) } else { Err(DiskError::Damaged(damaged)) }
}

/// The data of one namespace on a disk.
struct StoredReplica<'a> {
    store: &'a Arc<dyn Snapshot>,
    view: &'a View,
    name: &'a NamespaceName,
    node: NodeId,
    time_ms: u64,
}

impl StoredReplica<'_> {
    /// Writes all that can be read. Returns whether nothing is damaged.
    fn save(&self, writer: &mut Writer<impl Write>) -> Result<bool, DiskError> {
        let Some((export, is_intact)) = self.newest()? else { return Ok(true) };
        if self.write(&export, writer)? {
            return Ok(is_intact);
        }
        self.write(&export.readable(), writer)?;
        Ok(false)
    }

    /// Returns the replica of the latest epoch, or the fallback copy if that is newer, and whether log and state are intact.
    fn newest(&self) -> Result<Option<(Export, bool)>, DiskError> {
        let record = self.record();
        let fallback = Export::of_fallback(self.store, self.name, record)?;
        let oldest =
            fallback.as_ref().filter(|copy| copy.id.namespace == record.id).map_or(1, |copy| copy.id.epoch.0);
        for epoch in (oldest..=record.epoch.0).rev().map(Epoch) {
            let id = EpochId { namespace: record.id, epoch };
            match Export::stored(self.store, id, self.name, self.node) {
                Ok(None) => {}
                Ok(Some(export)) => return Ok(Some((export, true))),
                Err(MachineError::Store(error @ StoreError::Io { .. })) => return Err(error.into()),
                Err(_) => {
                    let export = fallback.unwrap_or_else(|| Export::salvaged(self.store, id).readable());
                    return Ok(Some((export, false)));
                }
            }
        }
        Ok(fallback.map(|copy| (copy, true)))
    }

    /// Writes an export. Returns `false` if it was abandoned at a damaged row.
    fn write(&self, export: &Export, writer: &mut Writer<impl Write>) -> Result<bool, DiskError> {
        // The writes of an outvoted disk are no earlier part of the cluster's history, so it vouches for no member.
        let is_outvoted =
            matches!(check_refusal(&**self.store), Err(StoreError::Refused { why }) if why.contains(OUTVOTED));
        let covers = Vec::from_iter((!is_outvoted).then_some(self.node));
        let saved = export.describe(self.view, (self.name, self.record()), self.node, covers, self.time_ms);
        writer.write(&Frame::Begin(saved.into()))?;
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            let (block, after) = match export.block(&cursor, None) {
                Err(StoreError::Corrupt { .. }) => {
                    writer.write(&Frame::Abandon)?;
                    return Ok(false);
                }
                read => read?,
            };
            writer.write(&Frame::Block(block))?;
            next = after;
        }
        writer.write(&Frame::End(writer.contents()))?;
        Ok(true)
    }

    fn record(&self) -> &NamespaceRecord {
        &self.view.namespaces[self.name].record
    }
}
