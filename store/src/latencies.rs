//! The slow disks of a cluster. A node hands its work only to one that is better off.
//!
//! On shared storage, all disks are slow at once. If each leader then handed over, and each node sent its clients on, a slow cluster
//! would become an unavailable one.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A disk is better if its syncs are this many times faster.
const BETTER: u32 = 3;

/// The duration of a sync on each node that reports a slow disk, and the time of that report.
#[derive(Debug, Default)]
pub struct DiskLatencies(Mutex<BTreeMap<NodeId, (Duration, Instant)>>);

impl DiskLatencies {
    /// The latency from which a node reports it, and the time between its reports.
    pub const SLOW: Duration = Duration::from_millis(250);
    /// The latency from which a disk counts as hanging.
    pub const HANGING: Duration = Duration::from_secs(10);

    /// Notes the report of a node.
    pub fn note(&self, node: NodeId, latency: Duration) {
        self.0.lock().insert(node, (latency, Instant::now()));
    }

    /// Returns the latency of a node, or zero if its last few reports are missing.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Duration {
        let recent = self.0.lock().get(&node).copied().filter(|(_, at)| at.elapsed() <= 4 * Self::SLOW);
        recent.map_or(Duration::ZERO, |(latency, _)| latency)
    }

    /// Returns whether the disk of a node is clearly faster than one with this latency.
    #[must_use]
    pub fn is_better(&self, node: NodeId, latency: Duration) -> bool {
        self.of(node) < latency / BETTER
    }

    /// Returns the time in which a majority of some nodes syncs, up to [`Self::HANGING`].
    pub fn of_majority(&self, nodes: impl IntoIterator<Item = NodeId>) -> Duration {
        let mut all = Vec::from_iter(nodes.into_iter().map(|node| self.of(node)));
        all.sort_unstable();
        all.get(all.len() / 2).copied().unwrap_or_default().min(Self::HANGING)
    }
}
