//! The output of a step. The types enforce that a node persists before it promises.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{EpochId, Flow, NodeId};
use duet_store::Batch;
use tokio::sync::oneshot;

use super::Job;
use crate::GroupError;

/// The tasks that one step leaves to the driver.
pub(crate) struct Step {
    /// Frames that may be sent at once.
    pub(crate) frames: Vec<(NodeId, Flow, Bytes)>,
    /// Messages about snapshots.
    pub(crate) bulk: Vec<(NodeId, Bytes)>,
    /// The write that must be durable before the messages that depend on it are sent.
    pub(crate) write: Option<Unpersisted>,
    /// Committed entries for another task to apply.
    pub(crate) jobs: Vec<Job>,
}

/// A batch that is not durable yet.
pub(crate) struct Unpersisted {
    pub(super) batch: Batch,
    pub(super) held: Held,
}

impl Unpersisted {
    pub(crate) fn into_parts(self) -> (Batch, Held) {
        (self.batch, self.held)
    }
}

/// Everything that waits for a batch. The messages stay in the host, which releases them only for a
/// [`Persisted`].
pub(crate) struct Held {
    pub(super) ticket: u64,
    pub(super) groups: BTreeSet<EpochId>,
    pub(super) confirmations: Vec<Confirmation>,
}

impl Held {
    /// Call this exactly when the batch has become durable.
    pub(crate) fn durable(self) -> Persisted {
        Persisted(self)
    }
}

/// The proof that a batch is durable.
pub(crate) struct Persisted(pub(super) Held);

/// The answer to a command that waits for a batch.
pub(super) enum Confirmation {
    Stored(oneshot::Sender<Result<(), GroupError>>),
    Removed(EpochId, oneshot::Sender<Result<(), GroupError>>),
}
