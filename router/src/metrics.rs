//! Counters of switches and of the work that the catalog causes.

use std::time::Duration;

use parking_lot::Mutex;

/// Counters since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Comparisons of a namespace's local replicas with the catalog.
    pub looks: u64,
    /// Steps of switches that this node has taken.
    pub steps: u64,
    /// Switches that this node has completed, because its report was the last one missing.
    pub completed: u64,
    /// Attempts to switch that this node has ended because they took too long.
    pub given_up: u64,
    /// Writes that waited on this node for a change of their namespace.
    pub held: u64,
    /// The sum of these waits, in milliseconds.
    pub held_ms: u64,
    /// The longest of these waits, in milliseconds.
    pub held_longest_ms: u64,
    /// Late writes that this node has delivered.
    pub late_brought: u64,
    /// Late writes that the namespace no longer accepted.
    pub late_refused: u64,
    /// Moves of replicas that the placement driver has begun on this node.
    pub replica_moves: u64,
    /// Transfers of leadership that it has asked for.
    pub leader_moves: u64,
    /// Replicas that should move but cannot, while the driver runs on this node.
    pub blocked_moves: u64,
    /// Nodes that are silent now.
    pub silent_nodes: u64,
    /// The time of the last complete snapshot of the cluster, in milliseconds since 1970.
    pub last_snapshot_ms: Option<u64>,
}

impl Metrics {
    /// Counts a write that waited for a change of its namespace.
    pub(crate) fn waited(&mut self, held: Duration) {
        let ms = held.as_millis() as u64;
        self.held += 1;
        self.held_ms += ms;
        self.held_longest_ms = self.held_longest_ms.max(ms);
    }

    /// Counts late writes, delivered or refused.
    pub(crate) fn late(&mut self, writes: u64, delivered: bool) {
        *(if delivered { &mut self.late_brought } else { &mut self.late_refused }) += writes;
    }
}

/// The metrics of a running router.
#[derive(Default)]
pub(crate) struct Counters(Mutex<Metrics>);

impl Counters {
    pub(crate) fn count(&self, change: impl FnOnce(&mut Metrics)) {
        change(&mut self.0.lock());
    }

    pub(crate) fn read(&self) -> Metrics {
        *self.0.lock()
    }
}
