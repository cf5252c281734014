//! The round trips to the peers. A peer without a connection keeps its last one.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::NodeId;
use parking_lot::Mutex;

/// The shortest of so many measurements counts, so that a pause of a process does not look like distance. They cover two
/// seconds.
const MEASUREMENTS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Distances(Mutex<BTreeMap<NodeId, [Duration; MEASUREMENTS]>>);

impl Distances {
    /// Notes QUIC's estimate of the round trip to a node.
    pub(super) fn note(&self, node: NodeId, round_trip: Duration) {
        let mut all = self.0.lock();
        let recent = all.entry(node).or_insert([round_trip; MEASUREMENTS]);
        recent.rotate_right(1);
        recent[0] = round_trip;
    }

    /// Returns the round trip to a node, or zero if it was never connected.
    pub(super) fn to(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).and_then(|recent| recent.iter().min().copied()).unwrap_or_default()
    }
}
