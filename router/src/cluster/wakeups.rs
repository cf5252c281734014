//! The signals to the reconciler, and from it to the requests that wait for a replica.

use std::collections::BTreeSet;

use duet_proto::NamespaceId;
use parking_lot::Mutex;
use tokio::sync::{Notify, futures::Notified};

#[derive(Default)]
pub(crate) struct Wakeups {
    dirty: Mutex<BTreeSet<NamespaceId>>,
    work: Notify,
    replicas: Notify,
}

impl Wakeups {
    /// Adds namespaces to reconcile.
    pub(super) fn mark_dirty(&self, ids: impl IntoIterator<Item = NamespaceId>) {
        self.dirty.lock().extend(ids);
        self.work.notify_one();
    }

    /// Waits until there is something to reconcile.
    pub(crate) fn work(&self) -> Notified<'_> {
        self.work.notified()
    }

    /// Removes and returns the namespaces to reconcile.
    pub(crate) fn take_dirty(&self) -> BTreeSet<NamespaceId> {
        std::mem::take(&mut *self.dirty.lock())
    }

    /// Announces that a local replica was created or removed, or accepts writes again.
    pub(crate) fn announce_change(&self) {
        self.replicas.notify_waiters();
    }

    /// Waits for the next [`Wakeups::announce_change`].
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.replicas.notified()
    }
}
