//! The wait for the other members, after one member has said that it has no quorum.
//!
//! A member that is cut off refuses at once, while the majority may need a second for its answer. So the refusal ends a request
//! only when the other nodes are silent. A node that holds a copy of the request gets a probe. If it answers the probe, it is
//! alive, and the request waits for it until the deadline.
//!
//! ```text
//! client            node 3, cut off        node 1, with node 2
//!   | put -------------> |
//!   | <- NoQuorum ------ |
//!   | put, probe --------------------------------> |
//!   | <- alive ----------------------------------- |
//!   | <- done, two seconds later ----------------- |
//! ```

use std::{
    task::{Context, Poll},
    time::Duration,
};

use duet_proto::{NodeId, Query, Response};
use tokio::time::Instant;

use crate::connection::{NodeConnection, PendingRequest};

/// The longest time for which a live member holds a request: without a quorum, it answers by then.
pub(crate) const MEMBER_HOLD_TIME: Duration = Duration::from_millis(1800);
/// The time for a handshake with a node that has shown no trouble so far.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);

/// The state of a request since the first member has reported that it has no quorum.
pub(crate) struct QuorumSearch {
    refused_at: Instant,
    holders: Vec<Holder>,
}

/// A node that has got a copy of the request.
struct Holder {
    node: NodeId,
    /// The time at which its silence counts as absence, or `None` once it has answered the probe.
    silent_at: Option<Instant>,
    probe: Option<PendingRequest>,
}

impl QuorumSearch {
    pub(crate) fn new(refused_at: Instant) -> QuorumSearch {
        QuorumSearch { refused_at, holders: Vec::new() }
    }

    /// Probes a node that holds a copy since `sent_at`. A node that `was_suspect` before gets only the time of the grace.
    pub(crate) fn probe(&mut self, connection: &NodeConnection, sent_at: Instant, was_suspect: bool) {
        let patience = if was_suspect { Duration::ZERO } else { MEMBER_HOLD_TIME };
        let timeout_ms = MEMBER_HOLD_TIME.as_millis() as u32;
        self.holders.retain(|holder| holder.node != connection.node);
        self.holders.push(Holder {
            node: connection.node,
            silent_at: Some(sent_at.min(self.refused_at) + patience),
            probe: connection.send(&Query::Topology.into(), timeout_ms, None).ok(),
        });
    }

    /// Takes the answers to probes.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        for holder in &mut self.holders {
            if let Some(Poll::Ready(reply)) = holder.probe.as_mut().map(|probe| probe.poll(cx)) {
                holder.probe = None;
                holder.silent_at.take_if(|_| matches!(reply, Ok(Response::Topology(_))));
            }
        }
    }

    /// Returns the time of the first refusal.
    pub(crate) fn refused_at(&self) -> Instant {
        self.refused_at
    }

    /// Returns how long the request waits for a node that holds a copy.
    pub(crate) fn end_for_copy(&self, node: NodeId, deadline: Instant) -> Option<Instant> {
        let holder = self.holders.iter().find(|holder| holder.node == node)?;
        Some(holder.silent_at.unwrap_or(deadline))
    }

    /// Returns how long the request waits for a handshake.
    pub(crate) fn end_for_handshake(&self, began: Instant) -> Instant {
        began.min(self.refused_at) + HANDSHAKE_TIME
    }
}
