//! Prefetch: rows that will be read soon are loaded into memory, so that the reader need not wait
//! for the disk.
//!
//! The functions are only hints. A row may be displaced again before it is read. If a row cannot be
//! read, the later reader gets the error. While all requested rows are in memory, the functions
//! cost nothing ([`Store::is_cold`]).

use std::sync::Arc;

use duet_proto::{NamespaceId, Stage};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, timeout_at},
};

use crate::{Family, RowRange, Store, layout, stages};

/// The most threads for one call.
const THREADS: usize = 16;

/// Loads the records of some keys of a namespace into memory, and completes when all are loaded or
/// the deadline has passed. The missing ones are read concurrently on threads that may block.
pub async fn prefetch(
    store: &Arc<dyn Store>,
    namespace: NamespaceId,
    keys: impl IntoIterator<Item: AsRef<[u8]>>,
    deadline: Instant,
) {
    if store.is_cold() {
        let _stage = stages::enter(Stage::Disk);
        let mut reads = begin(store, namespace, keys);
        // Boxed, because the future of each request has room for this one.
        let _ = Box::pin(timeout_at(deadline, async { while reads.join_next().await.is_some() {} })).await;
    }
}

/// Starts loading the records of some keys, without waiting for them.
pub fn prefetch_soon(store: &Arc<dyn Store>, namespace: NamespaceId, keys: impl IntoIterator<Item: AsRef<[u8]>>) {
    if store.is_cold() {
        begin(store, namespace, keys).detach_all();
    }
}

/// Starts loading records that are needed only after those of several earlier calls. One thread looks them up and reads them.
/// More would take the processor from the caller, and the calls overlap anyway.
pub fn prefetch_later(store: &Arc<dyn Store>, namespace: NamespaceId, keys: impl IntoIterator<Item: AsRef<[u8]>>) {
    if !store.is_cold() {
        return;
    }
    let rows = Vec::from_iter(keys.into_iter().map(|key| layout::data_key(namespace, key.as_ref())));
    let store = store.clone();
    spawn_blocking(move || {
        rows.iter().filter(|row| !store.holds(row)).for_each(|row| drop(store.get(Family::Data, row)));
    });
}

/// Starts loading the first `bytes` of a range, without waiting for them.
pub fn read_ahead(store: &Arc<dyn Store>, (family, from, to): RowRange, bytes: usize) {
    if !store.is_cold() {
        return;
    }
    let store = store.clone();
    spawn_blocking(move || {
        let Ok(rows) = store.scan(family, &from, Some(&to)) else { return };
        let mut loaded = 0;
        for (key, value) in rows.map_while(Result::ok) {
            loaded += key.len() + value.len();
            if loaded >= bytes {
                break;
            }
        }
    });
}

fn begin(store: &Arc<dyn Store>, namespace: NamespaceId, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> JoinSet<()> {
    let mut reads = JoinSet::new();
    let rows = keys.into_iter().map(|key| layout::data_key(namespace, key.as_ref()));
    let missing = Vec::from_iter(rows.filter(|row| !store.holds(row)));
    for first in 0..missing.len().min(THREADS) {
        // All threads begin with the first rows, because the reader needs those first.
        let share = Vec::from_iter(missing[first..].iter().step_by(THREADS).cloned());
        let store = store.clone();
        reads.spawn_blocking(move || share.iter().for_each(|row| drop(store.get(Family::Data, row))));
    }
    reads
}
