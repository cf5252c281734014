//! The keys of clients that the cluster has revoked. All ports of a node share them.

use std::collections::BTreeSet;

use duet_proto::enrolment::Fingerprint;
use tokio::sync::watch;

/// The keys of [`Endpoint::refuse_keys`](crate::Endpoint::refuse_keys). A clone sees later changes.
#[derive(Clone, Debug, Default)]
pub struct RefusedKeys(watch::Sender<BTreeSet<Fingerprint>>);

impl RefusedKeys {
    /// Returns whether a key is refused.
    #[must_use]
    pub fn contains(&self, key: Fingerprint) -> bool {
        self.0.borrow().contains(&key)
    }

    /// Waits until a key is refused.
    pub async fn wait_for(&self, key: Fingerprint) {
        // The channel cannot close, because `self` is a sender.
        self.0.subscribe().wait_for(|keys| keys.contains(&key)).await.ok();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns whether the keys have changed.
    pub(crate) fn replace(&self, new: BTreeSet<Fingerprint>) -> bool {
        self.0.send_if_modified(|keys| std::mem::replace(keys, new) != *keys)
    }
}
