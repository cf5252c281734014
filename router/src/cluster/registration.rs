//! The standing of this start of the node in its cluster.

use duet_proto::Level;
use tokio::sync::watch;

pub(crate) struct Registration {
    /// Whether the catalog contains this start of the node.
    registered: watch::Sender<bool>,
    /// The feature level that every peer must support.
    required: watch::Sender<Level>,
}

impl Registration {
    pub(crate) fn new(required: Level) -> Registration {
        Registration { registered: watch::Sender::new(false), required: watch::Sender::new(required) }
    }

    /// Returns whether the catalog contains this start of the node.
    pub(crate) fn is_registered(&self) -> bool {
        *self.registered.borrow()
    }

    /// Waits until the catalog contains this start of the node.
    pub(crate) async fn registered(&self) {
        if self.registered.subscribe().wait_for(|registered| *registered).await.is_err() {
            std::future::pending().await
        }
    }

    /// Records that the catalog contains this start of the node.
    pub(super) fn set_registered(&self) {
        self.registered.send_replace(true);
    }

    /// Refuses peers whose build does not support a feature level.
    pub(crate) fn require(&self, level: Level) {
        self.required.send_if_modified(|before| std::mem::replace(before, level) != level);
    }

    pub(crate) fn required_level(&self) -> watch::Receiver<Level> {
        self.required.subscribe()
    }
}
