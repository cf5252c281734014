//! Strong writes that ended before the client learned their outcome.
//!
//! Such a write may still be on its way. The log refuses it after any write that says "all my numbers below this one have
//! ended". But while an older write runs, no write can say that. So the next write of the same key waits for the older ones:
//!
//! ```text
//!   write 4, of another key   ─────────────────────┐
//!   write 5   ── cancelled                         │
//!   write 6, of the key of 5       waits ··········┴─► all below 6 have ended
//! ```

use bytes::Bytes;
use duet_proto::{Action, Op};
use tokio::{sync::oneshot, time::timeout_at};

use crate::{
    ClientError, NamespaceHandle,
    run::RequestPolicy,
    state::{NamespaceState, SharedNamespace},
    unsettled::ANY_KEY,
};

/// The abandoned writes that the log would still run.
#[derive(Debug, Default)]
pub(crate) struct AbandonedWrites {
    writes: Vec<(u64, Vec<Bytes>)>,
    /// The later writes that wait for the end of an older one.
    waiters: Vec<oneshot::Sender<()>>,
}

/// A write that counts as abandoned when this value is dropped, unless it is [settled](OpenWrite::settle).
pub(crate) struct OpenWrite<'a> {
    pub(crate) namespace: &'a SharedNamespace,
    /// The keys in which it could undo a later write.
    pub(crate) keys: &'a [Bytes],
}

impl AbandonedWrites {
    /// Returns whether a write of some keys could be undone. The empty key stands for a range.
    fn could_undo(&mut self, keys: &[Bytes], answered_below: u64) -> bool {
        self.writes.retain(|(sequence, _)| *sequence >= answered_below);
        let overlaps =
            |abandoned: &Bytes| keys.iter().any(|key| key == abandoned || key.is_empty() || abandoned.is_empty());
        self.writes.iter().flat_map(|(_, keys)| keys).any(overlaps)
    }

    /// Wakes the later writes, because the oldest open write has ended.
    pub(crate) fn wake(&mut self) {
        self.waiters.clear();
    }
}

impl OpenWrite<'_> {
    pub(crate) fn settle(mut self) {
        self.keys = &[];
    }
}

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        if !self.keys.is_empty() {
            // A retry may have given the write a new number, but none above the last one.
            self.namespace
                .with(|state| state.sequences.abandoned.writes.push((state.sequences.last, self.keys.to_vec())));
        }
    }
}

/// Returns all keys that a conditional write names.
pub(crate) fn keys_of(op: &Op) -> Vec<Bytes> {
    let is_range = |action: &Action| matches!(action, Action::Delete { range, .. } if range.only_key().is_none());
    op.keys().cloned().chain(op.actions().iter().any(is_range).then_some(ANY_KEY)).collect()
}

/// Returns whether a write of some keys must wait.
pub(crate) fn must_wait(namespace: &SharedNamespace, keys: &[Bytes]) -> bool {
    namespace.with(|state| {
        let answered_below = state.sequences.answered_below();
        state.sequences.abandoned.could_undo(keys, answered_below)
    })
}

/// Waits until a write of some keys makes the log refuse the abandoned ones.
pub(crate) async fn wait(
    namespace: &NamespaceHandle,
    keys: &[Bytes],
    policy: &RequestPolicy<'_>,
) -> Result<(), ClientError> {
    let waiter = |state: &mut NamespaceState| {
        let answered_below = state.sequences.answered_below();
        let abandoned = &mut state.sequences.abandoned;
        abandoned.could_undo(keys, answered_below).then(|| {
            let (waiter, woken) = oneshot::channel();
            abandoned.waiters.push(waiter);
            woken
        })
    };
    while let Some(woken) = namespace.state.with(waiter) {
        if timeout_at(policy.deadline, woken).await.is_err() {
            let why = "an earlier write of this key may still be under way".into();
            return Err(ClientError::TimedOut { after: policy.timeout, why });
        }
    }
    Ok(())
}
