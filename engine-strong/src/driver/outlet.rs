//! The common way of all drivers to the disk and to the peers.
//!
//! Drivers often become ready together: by one packet, or by one sync. If each released its step at once,
//! each would begin a sync and a packet of its own. So the first driver leaves its output here, and lets the
//! other ready tasks run. It then releases the output of all.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{Flow, FrameSink, NodeId};
use duet_store::{Committer, Submission};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Drivers wait for each other if more than one had output within this time.
const BUSY_WITHIN: Duration = Duration::from_millis(10);

/// A frame with its receiver.
type Frame = (NodeId, Flow, Bytes);

pub(super) struct Outlet {
    committer: Committer,
    peers: FrameSink,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    writes: Submission,
    frames: Vec<Frame>,
    /// The driver of the last output, and its time.
    last: Option<(usize, Instant)>,
    /// The time of the last output of another driver than that one.
    other: Option<Instant>,
    /// Whether a driver is about to release the output.
    gathering: bool,
}

impl Outlet {
    pub(super) fn new(committer: Committer, peers: FrameSink) -> Outlet {
        Outlet { committer, peers, pending: Mutex::default() }
    }

    /// Takes the output of a step. If this returns true, the driver must yield and then call [`Outlet::release`].
    #[must_use]
    pub(super) fn add(&self, driver: usize, write: Option<Submission>, frames: Vec<Frame>, now: Instant) -> bool {
        if write.is_none() && frames.is_empty() {
            return false;
        }
        let mut pending = self.pending.lock();
        pending.writes.append(write.unwrap_or_default());
        pending.frames.extend(frames);
        if let Some((_, at)) = pending.last.replace((driver, now)).filter(|(last, _)| *last != driver) {
            pending.other = Some(at);
        }
        if std::mem::replace(&mut pending.gathering, true) {
            return false;
        }
        let others_are_busy = pending.other.is_some_and(|at| now < at + BUSY_WITHIN);
        drop(pending);
        if !others_are_busy {
            self.release();
        }
        others_are_busy
    }

    /// Releases all output. The lock keeps the steps of each driver in order.
    pub(super) fn release(&self) {
        let mut pending = self.pending.lock();
        pending.gathering = false;
        // Start the write first, so that the disk works while the frames travel.
        self.committer.submit_all(std::mem::take(&mut pending.writes));
        for (to, flow, frame) in pending.frames.drain(..) {
            self.peers.send(to, flow, frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_store::{Batch, memory::MemoryStore};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_waits_only_if_several_drivers_are_busy() {
        let committer = Committer::start_task(MemoryStore::new(), || Duration::from_millis(1));
        let outlet = Outlet::new(committer.clone(), FrameSink::new(|_, _, _| true));
        let add =
            |driver| outlet.add(driver, Some(committer.prepare(Batch::new(), drop)), Vec::new(), Instant::now());
        let queued = || committer.stats().queued;
        assert_eq!(([add(0), add(0)], queued()), ([false, false], 2));
        assert_eq!(([add(1), add(2), add(0)], queued()), ([true, false, false], 2));
        outlet.release();
        assert_eq!(queued(), 5);
        tokio::time::sleep(BUSY_WITHIN).await;
        assert_eq!((add(0), queued()), (false, 1));
    }
}
