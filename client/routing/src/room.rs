//! The room for the requests of a client.
//!
//! Requests for a namespace without a quorum keep their room for seconds. So each namespace has a reserve that no other one
//! can take, beside the room that all share.

use duet_proto::limits;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{Options, large::LargeWrites};

/// The largest reserve, in requests.
const RESERVE: usize = 256;
/// The largest shared room. The rest of what a node allows on one connection is left to the reserves.
const SHARED: usize = limits::IN_FLIGHT / 4 * 3;

/// The room that only one namespace can use.
#[derive(Debug)]
pub(crate) struct NamespaceRoom {
    reserve: Semaphore,
    pub(crate) large_writes: LargeWrites,
}

/// Returns the room that all namespaces share.
pub(crate) fn shared(options: &Options) -> Semaphore {
    Semaphore::new(options.in_flight.saturating_sub(reserve(options)).min(SHARED))
}

fn reserve(options: &Options) -> usize {
    (options.in_flight / 8).clamp(1, RESERVE)
}

impl NamespaceRoom {
    pub(crate) fn new(options: &Options) -> NamespaceRoom {
        NamespaceRoom {
            reserve: Semaphore::new(reserve(options)),
            large_writes: LargeWrites::new(options.write_bytes),
        }
    }

    pub(crate) fn try_enter<'a>(&'a self, shared: &'a Semaphore) -> Option<SemaphorePermit<'a>> {
        self.reserve.try_acquire().or_else(|_| shared.try_acquire()).ok()
    }

    /// Waits until there is room for a request.
    pub(crate) async fn enter<'a>(&'a self, shared: &'a Semaphore) -> Option<SemaphorePermit<'a>> {
        tokio::select! {
            biased;
            permit = self.reserve.acquire() => permit.ok(),
            permit = shared.acquire() => permit.ok(),
        }
    }
}
