//! The rows of conflicts. They belong to a namespace on one node, and outlive its replicas.
//!
//! An engine adds the conflicts that it has *found* to the batch that discards the losers. The router moves them to the
//! *list*, which only the router changes.

use bytes::Bytes;
use duet_proto::{Conflict, ConflictId, NamespaceId, frame};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Batch, Family, StoreError, View, layout};

const FOUND: u8 = 0x33;
const LISTED: u8 = 0x34;

/// An entry of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listed {
    /// A conflict that no client has dismissed.
    Open(Box<Conflict>),
    /// The id and the time of a dismissed conflict. Without them, another member would bring it back.
    Dismissed(ConflictId, u64),
}

/// Adds the conflicts that an engine has found.
pub fn put_found(batch: &mut Batch, namespace: NamespaceId, conflicts: &[Conflict]) {
    if let Some(first) = conflicts.first() {
        let suffix = [first.found_ms.to_be_bytes(), first.id.0.to_be_bytes()].concat();
        put(batch, layout::namespace_key(namespace, FOUND, &suffix), &conflicts);
    }
}

/// Returns conflicts that were found from a time on, about `bytes` of them at most. `batch` deletes their rows.
///
/// # Errors
///
/// If the store cannot be read.
pub fn take_found(
    view: &dyn View,
    namespace: NamespaceId,
    from_ms: u64,
    bytes: usize,
    batch: &mut Batch,
) -> Result<Vec<Conflict>, StoreError> {
    let from = layout::namespace_key(namespace, FOUND, &from_ms.to_be_bytes());
    let to = layout::namespace_key(namespace, LISTED, &[]);
    let mut found = Vec::new();
    let mut size = 0;
    for row in view.scan(Family::Namespace, &from, Some(&to))? {
        let (key, value) = row?;
        found.extend(decode::<Vec<Conflict>>(&key, &value).unwrap_or_default());
        batch.delete(Family::Namespace, key);
        size += value.len();
        if size >= bytes {
            break;
        }
    }
    Ok(found)
}

/// Replaces or deletes an entry of the list.
pub fn set(batch: &mut Batch, namespace: NamespaceId, id: ConflictId, entry: Option<&Listed>) {
    match entry {
        Some(entry) => put(batch, key(namespace, id), entry),
        None => batch.delete(Family::Namespace, key(namespace, id)),
    }
}

/// Returns an entry of the list.
///
/// # Errors
///
/// If the store cannot be read.
pub fn get(view: &dyn View, namespace: NamespaceId, id: ConflictId) -> Result<Option<Listed>, StoreError> {
    let key = key(namespace, id);
    Ok(view.get(Family::Namespace, &key)?.and_then(|value| decode(&key, &value)))
}

/// Returns the whole list.
///
/// # Errors
///
/// If the store cannot be read.
pub fn list(view: &dyn View, namespace: NamespaceId) -> Result<Vec<Listed>, StoreError> {
    let (from, to) = layout::prefix_range(layout::namespace_key(namespace, LISTED, &[]));
    view.scan(Family::Namespace, &from, Some(&to))?
        .filter_map(|row| row.map(|(key, value)| decode(&key, &value)).transpose())
        .collect()
}

/// Returns whether a namespace has any of these rows.
///
/// # Errors
///
/// If the store cannot be read.
pub fn exist(view: &dyn View, namespace: NamespaceId) -> Result<bool, StoreError> {
    let (from, to) = range(namespace);
    Ok(view.scan(Family::Namespace, &from, Some(&to))?.next().is_some())
}

/// Deletes all of these rows.
pub fn clear(batch: &mut Batch, namespace: NamespaceId) {
    let (from, to) = range(namespace);
    batch.delete_range(Family::Namespace, from, to);
}

fn range(namespace: NamespaceId) -> (Bytes, Bytes) {
    (layout::namespace_key(namespace, FOUND, &[]), layout::namespace_key(namespace, LISTED + 1, &[]))
}

fn key(namespace: NamespaceId, id: ConflictId) -> Bytes {
    layout::namespace_key(namespace, LISTED, &id.0.to_be_bytes())
}

fn put(batch: &mut Batch, key: Bytes, value: &impl Serialize) {
    let value = layout::guard(&key, &frame::encode(value));
    batch.put(Family::Namespace, key, value);
}

/// Reads a row. A damaged one must not stop the node, or hide the others.
fn decode<T: DeserializeOwned>(key: &[u8], value: &Bytes) -> Option<T> {
    let decoded = layout::unguard(key, value).ok().and_then(|payload| postcard::from_bytes(&payload).ok());
    if decoded.is_none() {
        tracing::warn!(row = %key.escape_ascii(), "skipped a damaged entry in a list of conflicts");
    }
    decoded
}
