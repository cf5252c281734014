//! The disk's reserve. Client writes are refused before the disk is full.

use std::{fmt, sync::Arc, time::Duration};

use duet_proto::{Action, Error, NodeId, Op, readable::size};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Store;

/// How long a measurement is valid.
const MEASUREMENT_VALID: Duration = Duration::from_millis(200);
/// The store's working space is queried only if less than this is free beyond the reserve.
/// Compactions are limited in size, so the store never needs more.
const WORKING_SPACE_MARGIN: u64 = 2 << 30;
/// The free space below which deletes are refused too, because the log still needs some space.
const DELETE_RESERVE: u64 = 16 << 20;

/// The free space has reached the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the disk is full: {} are free, and {} must remain free", size(*.free), size(*.reserve))]
pub struct DiskFull {
    /// The free space, in bytes.
    pub free: u64,
    /// The space that must remain free, in bytes.
    pub reserve: u64,
}

impl DiskFull {
    /// Converts this into the error for a client of `node`.
    #[must_use]
    pub fn at(self, node: NodeId) -> Error {
        Error::DiskFull { node, free: self.free, reserve: self.reserve }
    }

    /// Returns whether a write is refused. Deletes are accepted until the reserve is nearly used
    /// up: they are small, and compaction turns them into free space.
    #[must_use]
    pub fn refuses(&self, op: &Op) -> bool {
        !(only_deletes(op) && self.has_room_for_deletes())
    }

    /// Returns whether deletes are still accepted.
    #[must_use]
    pub fn has_room_for_deletes(&self) -> bool {
        self.free > DELETE_RESERVE.min(self.reserve / 4)
    }
}

/// Returns whether a write stores no new value.
#[must_use]
pub fn only_deletes(op: &Op) -> bool {
    match op {
        Op::Get { .. }
        | Op::Scan { .. }
        | Op::Past { .. }
        | Op::RevisionAt { .. }
        | Op::Leases { .. }
        | Op::Items(_)
        | Op::List(_)
        | Op::Conflicts(_) => false,
        Op::Dismiss { .. } => true,
        Op::Replay(replay) => replay.changes().all(|change| matches!(change, Action::Delete { .. })),
        Op::Write { .. } | Op::CompareAndSet { .. } | Op::Transaction { .. } | Op::Batch { .. } => {
            op.as_batch().iter().all(|action| match action {
                Action::Typed(action) => action.removes() || !action.is_write(),
                action => !matches!(action, Action::Put { .. } | Action::Update { .. }),
            })
        }
        // Leases are small, and their end frees space, as a compaction does.
        Op::Watch(_) | Op::WatchAll(_) | Op::Lease { .. } | Op::Compact { .. } => true,
    }
}

/// Keeps a part of the disk free, so that RocksDB never runs out of space. Reads, compaction,
/// elections and deletes continue while other client writes are refused.
///
/// The reserve is the configured one, or [the store's working space](Store::working_space) and
/// room for deletes if that is larger.
///
/// A check before every write is cheap, because the disk is measured at most every 200 ms.
#[derive(Clone)]
pub struct DiskGuard {
    store: Arc<dyn Store>,
    configured: u64,
    last: Arc<Mutex<Option<(Instant, DiskFull)>>>,
}

impl fmt::Debug for DiskGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskGuard").field("measured", &self.measure()).finish()
    }
}

impl DiskGuard {
    /// Returns a guard that keeps `reserve` bytes free. Zero turns it off.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, reserve: u64) -> DiskGuard {
        DiskGuard { store, configured: reserve, last: Arc::default() }
    }

    /// Checks that clients may write.
    ///
    /// # Errors
    /// If the free space has reached the reserve.
    pub fn check(&self) -> Result<(), DiskFull> {
        let measured = self.measure();
        if measured.reserve > 0 && measured.free <= measured.reserve { Err(measured) } else { Ok(()) }
    }

    /// Checks that a client's write is accepted.
    ///
    /// # Errors
    /// If the free space has reached the reserve, unless the write only deletes.
    pub fn check_write(&self, op: &Op) -> Result<(), DiskFull> {
        self.check().or_else(|full| if full.refuses(op) { Err(full) } else { Ok(()) })
    }

    /// Returns the free space in bytes, measured at most 200 ms ago. If the system reports an
    /// error, the last known value is returned, or zero if there is none.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.measure().free
    }

    /// Returns the space that must remain free, in bytes, computed at most 200 ms ago.
    #[must_use]
    pub fn reserve(&self) -> u64 {
        self.measure().reserve
    }

    /// Returns the free space beyond the reserve, in bytes.
    #[must_use]
    pub fn spare(&self) -> u64 {
        let DiskFull { free, reserve } = self.measure();
        free.saturating_sub(reserve)
    }

    fn measure(&self) -> DiskFull {
        let now = Instant::now();
        let mut last = self.last.lock();
        match *last {
            Some((at, measured)) if now.saturating_duration_since(at) < MEASUREMENT_VALID => measured,
            stale => {
                let known = stale.map_or(0, |(_, measured)| measured.free);
                let free = self.store.free_space().unwrap_or(known);
                let mut reserve = self.configured;
                if reserve > 0 && free <= reserve.saturating_add(WORKING_SPACE_MARGIN) {
                    // Deletes must still be accepted while a compaction takes all of its space.
                    let working = self.store.working_space();
                    reserve = reserve.max(working + DELETE_RESERVE.min(working / 3));
                }
                if reserve > 0 && free <= reserve {
                    self.store.reclaim();
                }
                let measured = DiskFull { free, reserve };
                *last = Some((now, measured));
                measured
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Mutation;

    use super::*;
    use crate::memory::MemoryStore;

    #[tokio::test(start_paused = true)]
    async fn writes_stop_at_the_reserve_and_continue_above_it() {
        let store = MemoryStore::new();
        let guard = DiskGuard::new(store.clone(), 1000);
        assert_eq!(guard.check(), Ok(()));
        store.set_free_space(1000);
        assert_eq!(guard.check(), Ok(()), "the measurement is fresh");
        tokio::time::advance(MEASUREMENT_VALID).await;
        assert_eq!(guard.check(), Err(DiskFull { free: 1000, reserve: 1000 }));
        store.set_free_space(1001);
        tokio::time::advance(MEASUREMENT_VALID).await;
        assert_eq!(guard.check(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_are_accepted_until_the_reserve_is_nearly_used_up() {
        let store = MemoryStore::new();
        let guard = DiskGuard::new(store.clone(), 1000);
        let put = Op::Write { mutation: Mutation::put("k", "v") };
        let delete = Op::Write { mutation: Mutation::delete("k") };
        let both = Op::Transaction {
            compares: Vec::new(),
            then: vec![Mutation::delete("k")],
            otherwise: vec![Mutation::put("k", "v")],
            reads: Vec::new(),
        };
        for (free, puts, deletes) in
            [(1001, true, true), (1000, false, true), (251, false, true), (250, false, false)]
        {
            store.set_free_space(free);
            tokio::time::advance(MEASUREMENT_VALID).await;
            let accepted = [&put, &both, &delete].map(|op| guard.check_write(op).is_ok());
            assert_eq!(accepted, [puts, puts, deletes], "{free} bytes are free");
        }
    }
}
