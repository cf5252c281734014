//! The locks of a namespace that has ended. Their holders rely on them for the time of their leases, so no namespace with this
//! name may give them out before. Otherwise:
//!
//! ```text
//!   save ─ A takes the lock for 10 s ─ restore --replace ─ B takes the lock ─ A renews, and only now learns of the loss
//! ```

use std::collections::BTreeMap;

use duet_proto::LeaseId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The number of holders that an entry lists. Those that end first are left out, and hold all locks instead.
const LISTED: usize = 1000;

/// A place in the queue of a lock. Its key is the name of the lock, `/`, and its lease in hexadecimal, in Duet and in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// The hash of the lock's name.
    lock: u64,
    /// The lease.
    pub lease: LeaseId,
}

impl Holder {
    /// Returns the holder for which a key stands, if it has the form of a lock's key.
    #[must_use]
    pub fn of(key: &[u8]) -> Option<Holder> {
        let (name, lease) = duet_proto::lock_queue::split(key)?;
        Some(Holder { lock: xxh3_64(name), lease })
    }
}

/// The holders of the earlier namespaces of one name. All times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLocks {
    /// The end of each holder's lease.
    listed: BTreeMap<Holder, u64>,
    /// The last end of those that are not listed.
    others_until_ms: u64,
}

impl HeldLocks {
    /// Adds holders, each with the end of its lease. A known holder keeps its end.
    pub fn extend(&mut self, holders: impl IntoIterator<Item = (Holder, u64)>) {
        for (holder, until_ms) in holders {
            self.listed.entry(holder).or_insert(until_ms);
        }

        let mut ends = Vec::from_iter(self.listed.values().copied());
        if let Some(last_left_out) = ends.len().checked_sub(LISTED + 1) {
            self.others_until_ms = self.others_until_ms.max(*ends.select_nth_unstable(last_left_out).1);
            self.listed.retain(|_, until_ms| *until_ms > self.others_until_ms);
        }
    }

    /// Returns the time until which another holder may have the lock that `new` wants, and its lease if that is listed.
    #[must_use]
    pub fn blocks(&self, new: Holder, now_ms: u64) -> Option<(u64, Option<LeaseId>)> {
        let same_lock = Holder { lease: LeaseId(0), ..new }..=Holder { lease: LeaseId(u64::MAX), ..new };
        let listed = self.listed.range(same_lock).filter(|(holder, _)| holder.lease != new.lease);
        let ends = listed.map(|(holder, until_ms)| (*until_ms, Some(holder.lease)));
        ends.chain([(self.others_until_ms, None)]).max().filter(|(until_ms, _)| *until_ms > now_ms)
    }

    /// Removes the holders with a lease, and returns whether there were any.
    pub fn release(&mut self, lease: LeaseId) -> bool {
        self.listed.extract_if(.., |holder, _| holder.lease == lease).count() > 0
    }

    /// Returns the holders that have not ended, or `None` if all have.
    #[must_use]
    pub fn remaining(mut self, now_ms: u64) -> Option<HeldLocks> {
        self.listed.retain(|_, until_ms| *until_ms > now_ms);
        (!self.listed.is_empty() || self.others_until_ms > now_ms).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(key: &str) -> Holder {
        Holder::of(key.as_bytes()).unwrap()
    }

    #[test]
    fn a_holder_blocks_only_its_lock_until_it_ends_or_is_released() {
        let mut locks = HeldLocks::default();
        locks.extend([(holder("jobs/000000000000000a"), 50)]);
        assert_eq!(locks.blocks(holder("jobs/b"), 49), Some((50, Some(LeaseId(10)))));
        assert_eq!(locks.blocks(holder("jobs/b"), 50), None);
        assert_eq!(locks.blocks(holder("jobs/a"), 0), None);
        assert_eq!(locks.blocks(holder("jobs/7/b"), 0), None);

        assert!(locks.release(LeaseId(10)));
        assert_eq!(locks.remaining(0), None);
        assert_eq!(Holder::of(b"services/search"), None);
    }

    #[test]
    fn the_holders_beyond_the_limit_block_all_locks() {
        let mut locks = HeldLocks::default();
        locks.extend((1..=LISTED as u64 + 5).map(|number| (holder(&format!("lock{number}/1")), number)));
        assert_eq!(locks.listed.len(), LISTED);
        assert_eq!(locks.blocks(holder("free/2"), 4), Some((5, None)));
        assert_eq!(locks.blocks(holder("free/2"), 5), None);
    }
}
