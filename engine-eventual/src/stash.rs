//! Late writes: writes of a replica that the next epoch began without. They outlive the replica.
//!
//! | family | key | value |
//! | --- | --- | --- |
//! | `namespace` | namespace 8, `0x30`, stamp 16 | guarded postcard of the key and record of a waiting write |
//! | `namespace` | namespace 8, `0x31`, epoch 4 | guarded postcard of the frontier of that epoch's replica |
//! | `namespace` | namespace 8, `0x32`, stamp 16 | guarded postcard of [`LateWrite`]: brought, or refused |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{Epoch, LateState, LateWrite, NamespaceId, Record, Stamp, receipt::is_receipt, row};
use duet_store::{Batch, Family, StoreError, View, conflicts, layout};
use serde::{Serialize, de::DeserializeOwned};

use crate::Frontier;

const WAITING: u8 = 0x30;
const FRONTIER: u8 = 0x31;
const RESULT: u8 = 0x32;

/// The number of results of late writes that are kept per namespace.
const MAX_RESULTS: usize = 1000;

fn key(namespace: NamespaceId, what: u8, stamp: Stamp) -> Bytes {
    layout::namespace_key(namespace, what, &stamp.to_bytes())
}

fn range(namespace: NamespaceId, what: u8) -> (Bytes, Bytes) {
    layout::prefix_range(layout::namespace_key(namespace, what, &[]))
}

fn encode<T: Serialize>(key: &[u8], value: &T) -> Result<Bytes, StoreError> {
    let payload = postcard::to_stdvec(value);
    let payload = payload.map_err(|e| StoreError::Io { what: format!("cannot encode a late write: {e}") })?;
    Ok(layout::guard(key, &payload))
}

fn decode<T: DeserializeOwned>(key: &[u8], value: &Bytes) -> Result<T, StoreError> {
    let payload = layout::unguard(key, value)?;
    let malformed = |e| StoreError::corrupt(format!("the late write {} cannot be read: {e}", key.escape_ascii()));
    postcard::from_bytes(&payload).map_err(malformed)
}

/// Sets a record aside.
pub(crate) fn put(batch: &mut Batch, namespace: NamespaceId, of: &Bytes, record: &Record) -> Result<(), StoreError> {
    let row = key(namespace, WAITING, record.stamp);
    let value = encode(&row, &(of, record))?;
    batch.put(Family::Namespace, row, value);
    Ok(())
}

/// Stores the frontier of the replica whose records were set aside.
pub(crate) fn put_frontier(
    batch: &mut Batch,
    (namespace, epoch): (NamespaceId, Epoch),
    frontier: &Frontier,
) -> Result<(), StoreError> {
    let row = layout::namespace_key(namespace, FRONTIER, &epoch.0.to_be_bytes());
    let value = encode(&row, frontier)?;
    batch.put(Family::Namespace, row, value);
    Ok(())
}

/// Returns the waiting writes, the oldest first: at most `limit`, and no more once their size
/// reaches `bytes`.
pub(crate) fn waiting(
    view: &dyn View,
    namespace: NamespaceId,
    limit: usize,
    bytes: usize,
) -> Result<Vec<(Bytes, Record)>, StoreError> {
    let (from, to) = range(namespace, WAITING);
    let mut waiting = Vec::new();
    let mut size = 0;
    for row in view.scan(Family::Namespace, &from, Some(&to))?.take(limit) {
        let (row, value) = row?;
        size += value.len();
        waiting.push(decode(&row, &value)?);
        if size >= bytes {
            break;
        }
    }
    Ok(waiting)
}

/// Returns the number of waiting writes, at most `limit`.
pub(crate) fn count(view: &dyn View, namespace: NamespaceId, limit: usize) -> Result<usize, StoreError> {
    let (from, to) = range(namespace, WAITING);
    Ok(view.scan(Family::Namespace, &from, Some(&to))?.take(limit).count())
}

/// Returns the namespaces with late writes, their results or conflicts on this disk. This takes a few seeks
/// for each namespace with rows.
pub(crate) fn namespaces(view: &dyn View) -> Result<Vec<NamespaceId>, StoreError> {
    let mut found = Vec::new();
    let mut at = Bytes::new();
    while let Some(row) = view.scan(Family::Namespace, &at, None)?.next() {
        let (namespace, _) = layout::split_data_key(&row?.0)?;
        let (from, _) = range(namespace, WAITING);
        let (_, to) = range(namespace, RESULT);
        if view.scan(Family::Namespace, &from, Some(&to))?.next().is_some() || conflicts::exist(view, namespace)? {
            found.push(namespace);
        }
        let Some(next) = namespace.0.checked_add(1) else { break };
        at = layout::namespace_prefix(NamespaceId(next));
    }
    Ok(found)
}

/// Returns the frontiers of the replicas whose records were set aside.
pub(crate) fn frontiers(view: &dyn View, namespace: NamespaceId) -> Result<BTreeMap<Epoch, Frontier>, StoreError> {
    let (from, to) = range(namespace, FRONTIER);
    let rows = view.scan(Family::Namespace, &from, Some(&to))?;
    let rows = rows.map(|row| {
        let (row, value) = row?;
        Ok((epoch_of(&row)?, decode(&row, &value)?))
    });
    rows.collect()
}

/// Returns the waiting writes, then the results of the others, the latest first.
pub(crate) fn late(view: &dyn View, namespace: NamespaceId, limit: usize) -> Result<Vec<LateWrite>, StoreError> {
    let mut late = Vec::new();
    let (from, to) = range(namespace, WAITING);
    // The values are read one at a time, because together they may not fit into memory.
    for row in view.scan(Family::Namespace, &from, Some(&to))? {
        if late.len() == limit {
            break;
        }
        let (row, value) = row?;
        let (key, record): (Bytes, Record) = decode(&row, &value)?;
        late.extend(late_write(Bytes::copy_from_slice(&key), &record, LateState::Waiting));
    }
    let (from, to) = range(namespace, RESULT);
    for row in view.scan_reverse(Family::Namespace, &from, Some(&to))?.take(limit - late.len()) {
        let (row, value) = row?;
        late.push(decode(&row, &value)?);
    }
    Ok(late)
}

/// Turns waiting writes into results. If `over` is true, also removes the frontiers of epochs
/// without waiting writes. Until then, the frontiers are still needed for a report to the catalog.
pub(crate) fn record_results(
    view: &dyn View,
    namespace: NamespaceId,
    stamps: &BTreeSet<Stamp>,
    state: LateState,
    over: bool,
) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    let mut results = BTreeSet::new();
    for stamp in stamps {
        let row = key(namespace, WAITING, *stamp);
        let Some(value) = view.get(Family::Namespace, &row)? else { continue };
        let (of, record): (Bytes, Record) = decode(&row, &value)?;
        batch.delete(Family::Namespace, row);
        let Some(result) = late_write(of, &record, state) else { continue };
        let row = key(namespace, RESULT, *stamp);
        let value = encode(&row, &result)?;
        batch.put(Family::Namespace, row.clone(), value);
        results.insert(row);
    }
    let (from, to) = range(namespace, RESULT);
    for row in view.scan(Family::Namespace, &from, Some(&to))? {
        results.insert(row?.0);
    }
    for old in results.iter().take(results.len().saturating_sub(MAX_RESULTS)) {
        batch.delete(Family::Namespace, old.clone());
    }
    for epoch in frontiers(view, namespace)?.into_keys().filter(|_| over) {
        let (from, to) = layout::prefix_range(layout::namespace_key(namespace, WAITING, &epoch.0.to_be_bytes()));
        let mut waits = false;
        for row in view.scan(Family::Namespace, &from, Some(&to))?.take(stamps.len() + 1) {
            waits |= !stamps.contains(&stamp_of(&row?.0)?);
        }
        if !waits {
            batch.delete(Family::Namespace, layout::namespace_key(namespace, FRONTIER, &epoch.0.to_be_bytes()));
        }
    }
    Ok(batch)
}

/// Removes all rows of a namespace, including those of strong groups.
pub(crate) fn purge(batch: &mut Batch, namespace: NamespaceId) {
    for family in [Family::Data, Family::Origin, Family::Namespace] {
        let (from, to) = layout::prefix_range(layout::namespace_prefix(namespace));
        batch.delete_range(family, from, to);
    }
}

/// Describes a late record for operators. A receipt is left out: its addition is listed.
fn late_write(key: Bytes, record: &Record, state: LateState) -> Option<LateWrite> {
    if is_receipt(&key) {
        return None;
    }
    let key = if row::is_reserved(&key) { row::owner(&key).into_owned().into() } else { key };
    Some(LateWrite { key, stamp: record.stamp, tombstone: record.live().is_none(), state })
}

fn epoch_of(row: &[u8]) -> Result<Epoch, StoreError> {
    let bytes = row.get(9..).and_then(|epoch| epoch.try_into().ok());
    bytes.map(|bytes| Epoch(u32::from_be_bytes(bytes))).ok_or_else(|| malformed(row))
}

fn stamp_of(row: &[u8]) -> Result<Stamp, StoreError> {
    let bytes = row.get(9..).and_then(|stamp| stamp.try_into().ok());
    bytes.map(Stamp::from_bytes).ok_or_else(|| malformed(row))
}

fn malformed(row: &[u8]) -> StoreError {
    StoreError::corrupt(format!("the late write {} cannot be read", row.escape_ascii()))
}
