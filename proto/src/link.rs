//! The links between nodes, as the engines see them: the flows that share a link, and its round trip.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{NamespaceId, NodeId};

/// A namespace that sends more than this in a second is busy, in bytes.
const BUSY_BYTES: usize = 64 << 10;
/// A namespace stays busy for this time, so that its queued frames arrive before it changes its flow again.
const BUSY_MS: u64 = 10_000;

/// The kind of a frame. Frames of one flow arrive in order, and never wait for the lost packets of another flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// Small messages without data, such as heartbeats, votes and acknowledgements. They go first.
    Control,
    /// The writes of all namespaces that send little.
    Shared,
    /// The writes of a namespace that sends much. The number is below [`Flow::BUSY`].
    Busy(u8),
    /// Records that a member has missed. They take turns with the writes.
    Repair,
    /// The first copy for a member. It gets the bandwidth that the other flows leave.
    Copy,
}

impl Flow {
    /// The number of flows for busy namespaces.
    pub const BUSY: u8 = 8;
}

/// The recent traffic of a namespace, which selects the flow of its writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlowMeter {
    second: u64,
    bytes: usize,
    busy_until_ms: u64,
}

impl FlowMeter {
    /// Counts a message, and returns its flow. `now_ms` never decreases.
    pub fn count(&mut self, namespace: NamespaceId, bytes: usize, now_ms: u64) -> Flow {
        if self.second != now_ms / 1000 {
            self.second = now_ms / 1000;
            self.bytes = 0;
        }
        self.bytes += bytes;
        if self.bytes > BUSY_BYTES {
            self.busy_until_ms = now_ms + BUSY_MS;
        }
        if now_ms < self.busy_until_ms { Flow::Busy(namespace.part(Flow::BUSY.into()) as u8) } else { Flow::Shared }
    }
}

/// Hands frames to the transport within the task of an engine's driver, because a task in between would delay every
/// request. Clones share the function.
#[derive(Clone)]
pub struct FrameSink(Arc<dyn Fn(NodeId, Flow, Bytes) -> bool + Send + Sync>);

impl FrameSink {
    /// Wraps a function that must not wait. It may drop frames, and returns `false` if the cause is a full queue.
    pub fn new(send: impl Fn(NodeId, Flow, Bytes) -> bool + Send + Sync + 'static) -> FrameSink {
        FrameSink(Arc::new(send))
    }

    /// Sends a frame to a node. Returns `false` if the frame was dropped because the queue is full.
    pub fn send(&self, to: NodeId, flow: Flow, frame: Bytes) -> bool {
        (self.0)(to, flow, frame)
    }
}

impl fmt::Debug for FrameSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameSink").finish_non_exhaustive()
    }
}

/// The measured round trips to distant nodes. Timeouts grow with them. By default, no node is distant.
#[derive(Clone, Default)]
pub struct RoundTrips(Option<Arc<dyn Fn(NodeId) -> Duration + Send + Sync>>);

impl RoundTrips {
    /// The round trip from which a node is distant. The fixed timeouts have room for shorter ones.
    pub const DISTANT: Duration = Duration::from_millis(25);
    /// The longest round trip that timeouts follow.
    pub const LONGEST: Duration = Duration::from_millis(1500);

    /// Wraps a function that returns the last measurement for a node.
    pub fn new(measured: impl Fn(NodeId) -> Duration + Send + Sync + 'static) -> RoundTrips {
        RoundTrips(Some(Arc::new(measured)))
    }

    /// Returns the round trip to a distant node, and zero for another node.
    #[must_use]
    pub fn to(&self, node: NodeId) -> Duration {
        let measured = self.0.as_ref().map(|measured| measured(node));
        measured.filter(|time| *time >= RoundTrips::DISTANT).unwrap_or_default().min(RoundTrips::LONGEST)
    }

    /// Returns the round trip to the most distant of some nodes.
    pub fn longest<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Duration {
        nodes.into_iter().map(|node| self.to(*node)).max().unwrap_or_default()
    }
}

impl fmt::Debug for RoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoundTrips").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_leaves_the_shared_flow_with_its_first_large_message_and_returns_late() {
        let mut meter = FlowMeter::default();
        let id = NamespaceId(3);
        assert!((0..100).all(|tenth| meter.count(id, 6000, tenth * 100) == Flow::Shared));
        let own = meter.count(id, 1 << 20, 10_000);
        assert!(matches!(own, Flow::Busy(_)));
        assert_eq!([19_999, 20_000].map(|now_ms| meter.count(id, 10, now_ms)), [own, Flow::Shared]);
    }
}
