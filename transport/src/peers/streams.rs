//! The streams to one peer: one for each flow of a lane. A stream is opened with its first frame.
//!
//! A stream names only its lane, and the receiver merges all streams of a lane. Builds without flows therefore read them,
//! too. But these builds accept only 16 streams, so busy namespaces share fewer.

use std::{collections::BTreeMap, sync::Arc};

use duet_proto::Flow;

use super::Lane;
use crate::wire::Outbox;

/// The flows for busy namespaces in each lane, if the peer has an earlier build.
const FEW_BUSY: u8 = 2;

/// The queues of all streams to a peer.
pub(super) struct Streams {
    queues: BTreeMap<(Lane, Flow), Arc<Outbox>>,
    /// The number of flows for busy namespaces that the peer accepts.
    busy: u8,
}

impl Default for Streams {
    fn default() -> Streams {
        let writes = || [Flow::Control, Flow::Shared].into_iter().chain((0..Flow::BUSY).map(Flow::Busy));
        let raft = writes().map(|flow| (Lane::Raft, flow));
        let sync = writes().chain([Flow::Repair, Flow::Copy]).map(|flow| (Lane::Sync, flow));
        let all = raft.chain(sync).chain(Lane::ALL.map(|lane| (lane, lane.usual_flow())));
        Streams { queues: all.map(|stream| (stream, Arc::default())).collect(), busy: FEW_BUSY }
    }
}

impl Streams {
    /// Sets whether the peer accepts a stream for each flow.
    pub(super) fn set_all_accepted(&mut self, all: bool) {
        self.busy = if all { Flow::BUSY } else { FEW_BUSY };
    }

    /// Returns the queue for a frame.
    pub(super) fn queue(&self, lane: Lane, flow: Flow) -> Option<&Arc<Outbox>> {
        let flow = if let Flow::Busy(number) = flow { Flow::Busy(number % self.busy) } else { flow };
        self.queues.get(&(lane, flow)).or_else(|| self.queues.get(&(lane, lane.usual_flow())))
    }

    /// Returns the streams that the peer accepts.
    pub(super) fn accepted(&self) -> impl Iterator<Item = (&(Lane, Flow), &Arc<Outbox>)> {
        self.queues.iter().filter(|((_, flow), _)| !matches!(flow, Flow::Busy(number) if *number >= self.busy))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_build_gets_every_flow_and_has_a_stream_to_spare() {
        let streams = Streams::default();
        assert!(streams.accepted().count() < crate::config::STREAMS as usize);
        let last = streams.queue(Lane::Raft, Flow::Busy(Flow::BUSY - 1)).unwrap();
        assert!(streams.accepted().any(|(_, queue)| Arc::ptr_eq(queue, last)));
    }
}
