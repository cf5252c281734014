//! The engine's side of the transport.

use bytes::Bytes;
use duet_proto::{FrameSink, NodeId};
use tokio::sync::mpsc;

use super::Sorter;

pub(super) type Incoming = mpsc::Receiver<(NodeId, Bytes)>;
pub(super) type Outgoing = mpsc::Sender<(NodeId, Bytes)>;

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
        let raft_out = FrameSink::new(move |to, _, frame| raft_out.try_send((to, frame)).is_ok());
        PeerLink { raft_out, raft_in: vec![raft_in], bulk_out, bulk_in: vec![bulk_in], sorter: Sorter::new(1) }
    }
}
