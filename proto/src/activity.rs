//! Whether a node works for one namespace or for several.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::NamespaceId;

/// Counts how often a node turns from one namespace to another. Threads may miss each other's changes.
#[derive(Debug, Default)]
pub struct Activity {
    last: AtomicU64,
    changes: AtomicU64,
}

impl Activity {
    /// Notes a request or a write of a namespace.
    pub fn note(&self, namespace: NamespaceId) {
        if self.last.load(Relaxed) != namespace.0 {
            self.last.store(namespace.0, Relaxed);
            self.changes.fetch_add(1, Relaxed);
        }
    }

    /// Returns the number of changes so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes.load(Relaxed)
    }
}
