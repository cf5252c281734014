//! Large writes: how many run at the same time, and how long they may take.
//!
//! A leader sends each value to the other members, and syncs it. Too many large ones at once delay its
//! heartbeats, so that the others elect another leader. A second copy of a large write, sent to another
//! member because the first one takes long, makes that worse.

use std::time::Duration;

use duet_proto::Op;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

/// Smaller writes are not counted: the limit of requests in flight is enough for them.
const LARGE: usize = 16 << 10;
/// The time that a node may need for each kB of a write, as on a slow network.
const TIME_PER_KB: Duration = Duration::from_millis(1);

/// The room for large writes of one client in one namespace.
#[derive(Debug)]
pub(crate) struct LargeWrites {
    room: Semaphore,
    bytes: usize,
}

impl LargeWrites {
    pub(crate) fn new(bytes: usize) -> LargeWrites {
        LargeWrites { room: Semaphore::new(bytes), bytes }
    }

    /// Waits until there is room for a write of this size. A write that is larger than all the room
    /// goes alone. Returns `None` if the time is up.
    pub(crate) async fn enter(&self, size: usize, deadline: Instant) -> Option<SemaphorePermit<'_>> {
        let bytes = u32::try_from(size.min(self.bytes)).unwrap_or(u32::MAX);
        timeout_at(deadline, self.room.acquire_many(bytes)).await.ok()?.ok()
    }
}

/// Returns the size of a large write in bytes, and `None` for all other operations.
pub(crate) fn large_write(op: &Op) -> Option<usize> {
    Some(op.written_bytes()).filter(|size| *size >= LARGE)
}

/// Returns how much longer than another request a write of this size may take.
pub(crate) fn time_for(size: usize) -> Duration {
    TIME_PER_KB * u32::try_from(size / 1000).unwrap_or(u32::MAX)
}
