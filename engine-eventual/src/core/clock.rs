//! The clock that the engine is given as an argument.

use duet_proto::NodeId;
use duet_store::{NodeClock, Standing};

/// The node's clock.
pub trait Clock {
    /// Returns the time for stamps, in milliseconds since the Unix epoch. All nodes share it, and it
    /// advances evenly even if their wall clocks jump.
    fn now_ms(&self) -> u64;
    /// Returns whether this is known to be the time of the other nodes.
    fn standing(&self) -> Standing;
    /// Returns whether the time has passed for certain, although it may be behind.
    fn has_passed(&self) -> bool;
    /// Returns the time of the node's wall clock, which may be wrong.
    fn wall_ms(&self) -> u64;
    /// Returns how far a stamp may be ahead of this node's time, in milliseconds.
    fn reach_ms(&self) -> u64;
    /// Notes the time that a message of a peer carried. Builds that do not compare clocks tell it
    /// in no other way.
    fn note_message(&self, peer: NodeId, time_ms: u64);
}

impl Clock for NodeClock {
    fn now_ms(&self) -> u64 {
        NodeClock::now_ms(self)
    }

    fn standing(&self) -> Standing {
        NodeClock::standing(self)
    }

    fn has_passed(&self) -> bool {
        self.passed_ms().is_some()
    }

    fn wall_ms(&self) -> u64 {
        NodeClock::wall_ms(self)
    }

    fn reach_ms(&self) -> u64 {
        NodeClock::reach_ms(self)
    }

    fn note_message(&self, peer: NodeId, time_ms: u64) {
        NodeClock::note_message(self, peer, time_ms);
    }
}
