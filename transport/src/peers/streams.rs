//! The streams to one peer: one for each flow of a lane. A stream is opened with its first frame.
//!
//! A stream names only its lane, and the receiver merges all streams of a lane.

use std::{collections::BTreeMap, sync::Arc};

use duet_proto::Flow;

use super::Lane;
use crate::wire::Outbox;

/// The queues of all streams to a peer.
pub(super) struct Streams {
    queues: BTreeMap<(Lane, Flow), Arc<Outbox>>,
}

impl Default for Streams {
    fn default() -> Streams {
        let writes = || [Flow::Control, Flow::Shared].into_iter().chain((0..Flow::BUSY).map(Flow::Busy));
        let raft = writes().map(|flow| (Lane::Raft, flow));
        let sync = writes().chain([Flow::Repair, Flow::Copy]).map(|flow| (Lane::Sync, flow));
        let all = raft.chain(sync).chain(Lane::ALL.map(|lane| (lane, lane.usual_flow())));
        Streams { queues: all.map(|stream| (stream, Arc::default())).collect() }
    }
}

impl Streams {
    /// Returns the queue for a frame.
    pub(super) fn queue(&self, lane: Lane, flow: Flow) -> Option<&Arc<Outbox>> {
        let flow = if let Flow::Busy(number) = flow { Flow::Busy(number % Flow::BUSY) } else { flow };
        self.queues.get(&(lane, flow)).or_else(|| self.queues.get(&(lane, lane.usual_flow())))
    }

    /// Returns all streams.
    pub(super) fn all(&self) -> impl Iterator<Item = (&(Lane, Flow), &Arc<Outbox>)> {
        self.queues.iter()
    }

    /// Returns all queues.
    pub(super) fn queues(&self) -> impl ExactSizeIterator<Item = &Arc<Outbox>> {
        self.queues.values()
    }
}

/// Returns the priority of a flow. If the link is full, higher ones go first, and equal ones take turns by packet.
pub(super) fn priority(flow: Flow) -> i32 {
    match flow {
        Flow::Control => 2,
        Flow::Shared | Flow::Busy(_) | Flow::Repair => 1,
        Flow::Copy => 0,
    }
}
