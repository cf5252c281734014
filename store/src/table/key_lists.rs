//! The keys of the rows of an element, or of a TTL. An addition needs all of these rows. With their keys, it reads them from
//! the row cache. Without, it needs a seek, which passes no cache and no bloom filter, and costs more than the write.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use duet_proto::{portion::Portion, row};

use crate::View;

/// The longest list. For more rows, a seek is cheaper than their lookups.
pub(super) const KEYS: Portion = Portion::new("keys of a list", 16, 1);

/// A private part of a store's cache. It may lose any entry at any time.
pub trait SideCache: Debug + Send + Sync {
    /// Returns the value that was last set for a key, or nothing.
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// Replaces or removes the value of a key.
    fn set(&self, key: &[u8], value: Option<&[u8]>);
}

/// The lists of one table, by the prefix of their rows. The keys of a list have equal lengths, and are stored in a row.
#[derive(Debug, Default)]
pub(super) struct KeyLists {
    cache: OnceLock<Option<Arc<dyn SideCache>>>,
    /// A planted bug: the lists do not follow the records.
    pub(super) are_stale: bool,
}

/// The keys with a prefix, or `None` if they are too many. That is cached too, as an empty entry.
pub(super) type List = Option<Vec<Bytes>>;

impl KeyLists {
    pub(super) fn get(&self, prefix: &[u8]) -> Option<List> {
        let list = self.cache()?.get(prefix)?;
        let Some((count, keys)) = list.split_first() else { return Some(None) };
        let length = keys.len().checked_div(usize::from(*count)).unwrap_or(1);
        Some(Some(keys.chunks(length).map(|key| list.slice_ref(key)).collect()))
    }

    pub(super) fn insert(&self, view: &dyn View, prefix: &[u8], keys: Option<&[Bytes]>) {
        self.cache.get_or_init(|| view.side_cache());
        self.set(prefix, keys);
    }

    /// Notes whether a key has a record now.
    pub(super) fn update(&self, key: &Bytes, exists: bool) {
        let Some(cache) = self.cache().filter(|_| !self.are_stale) else { return };
        let Some(prefix) = prefix_of(key) else { return };
        let mut keys = match self.get(prefix) {
            Some(Some(keys)) => keys,
            Some(None) if !exists => return cache.set(prefix, None),
            _ => return,
        };
        match keys.binary_search(key) {
            Err(place) if exists => keys.insert(place, key.clone()),
            Ok(place) if !exists => drop(keys.remove(place)),
            _ => return,
        }
        self.set(prefix, Some(&keys));
    }

    fn set(&self, prefix: &[u8], keys: Option<&[Bytes]>) {
        let list = keys
            .filter(|keys| keys.len() <= KEYS.get())
            .map(|keys| [&[keys.len() as u8][..], &keys.concat()].concat());
        self.cache().inspect(|cache| cache.set(prefix, Some(&list.unwrap_or_default())));
    }

    /// Returns the cache, from the first list on. So a table without lists pays nothing for them.
    fn cache(&self) -> Option<&dyn SideCache> {
        self.cache.get()?.as_deref()
    }
}

/// Returns the prefix of the list to which a key belongs.
pub(super) fn prefix_of(key: &[u8]) -> Option<&[u8]> {
    match row::is_reserved(key) {
        true if row::is_life(key) => Some(key),
        true => row::split_part(key).map(|(prefix, _)| prefix),
        false => None,
    }
}
