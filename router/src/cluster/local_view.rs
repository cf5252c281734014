//! The view of this node: the catalog as its own replica has applied it.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use duet_engine_strong::{ChangedRecords, Handle as Strong};
use duet_proto::{NamespaceId, Stamp};
use duet_store::StoreError;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified},
    time::{Instant, timeout_at},
};

use crate::catalog::{Key, View};

#[derive(Default)]
pub(crate) struct LocalView {
    view: ArcSwap<View>,
    /// The keys and versions from which the view was made. Locked while the view is updated.
    versions: Mutex<BTreeMap<Bytes, Stamp>>,
    changed: Notify,
}

impl LocalView {
    pub(crate) fn load(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Returns whether a view is still the current one.
    pub(crate) fn is_current(&self, view: &Arc<View>) -> bool {
        Arc::ptr_eq(view, &self.view.load())
    }

    /// Returns a future that completes with the next change of the view.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Waits until `holds` is true for the view. Returns `None` at the deadline.
    pub(crate) async fn until(&self, deadline: Instant, holds: impl Fn(&View) -> bool) -> Option<()> {
        loop {
            let changed = self.changed();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if holds(&self.view.load()) {
                return Some(());
            }
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    /// Updates the view from the local replica of the catalog. Returns the namespaces whose entries
    /// have changed, or `None` if the view already contains `position` or there is nothing newer.
    pub(crate) fn update(&self, strong: &Strong, position: u64) -> Result<Option<Vec<NamespaceId>>, StoreError> {
        let mut versions = self.versions.lock();
        let before = self.load();
        if before.version >= position {
            return Ok(None);
        }
        let (version, changes) = match strong.catalog_changes(before.version) {
            // The journal follows the store by a moment, so it may lack a position that the caller has seen.
            Some((version, changes)) if version >= position || position == u64::MAX => (version, changes),
            _ => read_all(strong, &versions)?,
        };
        if version <= before.version {
            return Ok(None);
        }
        let mut view = View { version, ..View::clone(&before) };
        let mut touched = Vec::new();
        for (key, record) in changes {
            let value = record.as_ref().and_then(|record| Some((record.stamp, &record.live()?[..])));
            // The key may be a slice of a large buffer, which must not stay in memory.
            let known = match value {
                Some((stamp, _)) => versions.insert(Bytes::copy_from_slice(&key), stamp),
                None => versions.remove(&key),
            };
            if known != value.map(|(stamp, _)| stamp) {
                view.apply(&key, value);
                touched.push(key);
            }
        }
        let keys = touched.iter().filter_map(|key| Key::decode(key));
        let ids = keys.flat_map(|key| [before.namespace_of(&key), view.namespace_of(&key)]).flatten();
        let ended = before.restores.iter().filter(|(first, _)| !view.restores.contains_key(*first));
        let released = ended.flat_map(|(first, entry)| (first.0..).take(entry.record.ids as usize).map(NamespaceId));
        let ids: Vec<_> = ids.chain(released).collect();
        self.view.store(Arc::new(view));
        drop(versions);
        self.changed.notify_waiters();
        Ok(Some(ids))
    }
}

/// Reads the whole catalog, after a start or a snapshot. Known keys that it lacks count as deleted.
fn read_all(strong: &Strong, known: &BTreeMap<Bytes, Stamp>) -> Result<(u64, ChangedRecords), StoreError> {
    let (version, records) = strong.records(NamespaceId::SYSTEM)?;
    let mut changes = ChangedRecords::from_iter(known.keys().map(|key| (key.clone(), None)));
    changes.extend(records.into_iter().map(|(key, record)| (key, Some(record))));
    Ok((version, changes))
}
