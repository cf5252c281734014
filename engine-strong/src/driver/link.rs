//! The engine's side of the transport.

use std::fmt;

use bytes::Bytes;
use duet_proto::NodeId;
use tokio::sync::mpsc;

use super::Sorter;

pub(super) type Incoming = mpsc::Receiver<(NodeId, Bytes)>;
pub(super) type Outgoing = mpsc::Sender<(NodeId, Bytes)>;

/// Hands frames to the transport within the task of a driver, because a task in between would delay every request.
pub struct FrameSink(Box<dyn Fn(NodeId, Bytes) + Send + Sync>);

impl FrameSink {
    /// Wraps a function that must not wait. It may drop frames, which Raft then repeats.
    pub fn new(send: impl Fn(NodeId, Bytes) + Send + Sync + 'static) -> FrameSink {
        FrameSink(Box::new(send))
    }

    pub(super) fn send(&self, to: NodeId, frame: Bytes) {
        (self.0)(to, frame);
    }
}

/// Frames that find the queue full are dropped.
impl From<Outgoing> for FrameSink {
    fn from(queue: Outgoing) -> FrameSink {
        FrameSink::new(move |to, frame| drop(queue.try_send((to, frame))))
    }
}

impl fmt::Debug for FrameSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameSink").finish_non_exhaustive()
    }
}

/// The connection to the engines of other nodes. The transport may lose, delay or reorder messages,
/// but it authenticates the sender.
#[derive(Debug)]
pub struct PeerLink {
    /// Frames of the lane `raft` to peers.
    pub raft_out: FrameSink,
    /// Frames of the lane `raft` from peers, for each driver.
    pub raft_in: Vec<Incoming>,
    /// Parts of snapshots to peers.
    pub bulk_out: Outgoing,
    /// Parts of snapshots from peers, for each driver.
    pub bulk_in: Vec<Incoming>,
    /// The sorter that has selected the drivers of the messages. It sets their number.
    pub sorter: Sorter,
}

impl PeerLink {
    /// Connects an engine with a single driver.
    #[must_use]
    pub fn single(raft_out: Outgoing, raft_in: Incoming, bulk_out: Outgoing, bulk_in: Incoming) -> PeerLink {
        let raft_out = raft_out.into();
        PeerLink { raft_out, raft_in: vec![raft_in], bulk_out, bulk_in: vec![bulk_in], sorter: Sorter::new(1) }
    }
}
