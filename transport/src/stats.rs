//! Counters for the metrics of a node.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use duet_proto::{NodeId, PeerStatus};
use parking_lot::Mutex;

use crate::{Lane, Refusal};

/// The counters of an endpoint since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Refused and closed connections, by reason.
    pub refusals: BTreeMap<Refusal, u64>,
    /// Handshakes that others have begun.
    pub handshakes: u64,
    /// Current client connections.
    pub clients: u64,
    /// Requests received from clients.
    pub requests: u64,
    /// Streams that clients have opened, one for each large request.
    pub streams: u64,
    /// Currently connected nodes.
    pub peers: Vec<NodeId>,
    /// The state of the connection to each other node.
    pub paths: Vec<PeerStatus>,
    /// Connections to and from peers that were established.
    pub links: u64,
    /// The counters of each lane, in the order of [`Lane::ALL`].
    pub lanes: [LaneStats; Lane::ALL.len()],
}

/// The counters of a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneStats {
    /// Sent bytes, including headers.
    pub sent_bytes: u64,
    /// Received frames.
    pub received: u64,
    /// Bytes of received frames.
    pub received_bytes: u64,
    /// Frames that were dropped because the queue was full, or because they were too large.
    pub dropped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    refusals: Mutex<BTreeMap<Refusal, u64>>,
    pub(crate) handshakes: AtomicU64,
    pub(crate) clients: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) streams: AtomicU64,
    pub(crate) links: AtomicU64,
    pub(crate) lanes: [LaneCounters; Lane::ALL.len()],
}

#[derive(Debug, Default)]
pub(crate) struct LaneCounters {
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

impl Counters {
    pub(crate) fn refused(&self, refusal: Refusal) {
        *self.refusals.lock().entry(refusal).or_default() += 1;
    }

    pub(crate) fn read(&self, paths: Vec<PeerStatus>) -> Stats {
        Stats {
            refusals: self.refusals.lock().clone(),
            handshakes: self.handshakes.load(Relaxed),
            clients: self.clients.load(Relaxed),
            requests: self.requests.load(Relaxed),
            streams: self.streams.load(Relaxed),
            peers: paths.iter().filter(|path| path.connected).map(|path| path.node).collect(),
            paths,
            links: self.links.load(Relaxed),
            lanes: std::array::from_fn(|lane| {
                let lane = &self.lanes[lane];
                LaneStats {
                    sent_bytes: lane.sent_bytes.load(Relaxed),
                    received: lane.received.load(Relaxed),
                    received_bytes: lane.received_bytes.load(Relaxed),
                    dropped: lane.dropped.load(Relaxed),
                }
            }),
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Relaxed);
}
