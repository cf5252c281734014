//! The disks of a run, as checkers read them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use duet_kit::checker::{Key, Value};
use duet_proto::{NamespaceId, NodeId, Record, Stamp};
use duet_store::{Family, View, layout, memory::MemoryStore};
use parking_lot::Mutex;

/// The records of the shared keys on a disk; a value of `None` is a tombstone.
pub(super) type Records = BTreeMap<Key, (Stamp, Option<Value>)>;

/// The disks of a run, also those of nodes that are down.
#[derive(Clone, Default)]
pub struct Disks(Arc<Mutex<BTreeMap<NodeId, Arc<MemoryStore>>>>);

impl Disks {
    /// Sets the disk of a node.
    pub(super) fn put(&self, node: NodeId, disk: Arc<MemoryStore>) {
        self.0.lock().insert(node, disk);
    }

    pub(super) fn all(&self) -> BTreeMap<NodeId, Arc<MemoryStore>> {
        self.0.lock().clone()
    }

    /// Returns the records of a namespace on each disk, in any mode, synced or not.
    pub(super) fn records(&self, id: NamespaceId) -> Result<BTreeMap<NodeId, Records>, String> {
        let read = |(node, disk): (NodeId, Arc<MemoryStore>)| {
            let records = rows(&*disk, id).and_then(|rows| shared(&rows));
            Ok((node, records.map_err(|what| format!("{id} on node {node}: {what}"))?))
        };
        self.all().into_iter().map(read).collect()
    }
}

/// Returns all rows of a namespace.
pub(super) fn rows(view: &dyn View, id: NamespaceId) -> Result<Vec<(Bytes, Record)>, String> {
    let (from, to) = layout::prefix_range(layout::namespace_prefix(id));
    let rows = view.scan(Family::Data, &from, Some(&to)).map_err(|e| e.to_string())?;
    rows.map(|row| {
        let (place, value) = row.map_err(|e| e.to_string())?;
        let (_, key) = layout::split_data_key(&place).map_err(|e| e.to_string())?;
        let record = Record::decode(&key, value).map_err(|e| e.to_string())?;
        Ok((key, record))
    })
    .collect()
}

/// Returns the records of the shared keys among some rows. The other keys belong to other kinds of clients.
pub(super) fn shared(rows: &[(Bytes, Record)]) -> Result<Records, String> {
    let read = |(key, record): &(Bytes, Record)| {
        let number = str::from_utf8(key).ok()?.strip_prefix("key-")?.parse().ok()?;
        let value = record.live().map(|value| parse_value(value)).transpose();
        Some(value.map(|value| (number, (record.stamp, value))))
    };
    rows.iter().filter_map(read).collect()
}

/// Returns the number that a value contains.
pub(super) fn parse_value(value: &[u8]) -> Result<Value, String> {
    let text = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    text.ok_or_else(|| format!("a value that no client wrote: {}", value.escape_ascii()))
}
