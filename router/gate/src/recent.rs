//! The kinds of the recent requests of a namespace. The plan of a switch tells from them what the other mode would change.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use duet_proto::{Action, Lifetime, Op, RecentRequests};
use parking_lot::Mutex;

/// Requests are counted for one to two of these periods.
pub const RECENT_PERIOD: Duration = Duration::from_secs(300);

/// The counts of this period and the last one. A request reads no clock and takes no lock for them.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    reads: AtomicU64,
    writes: AtomicU64,
    conditional: AtomicU64,
    leases: AtomicU64,
    historical: AtomicU64,
    last: Mutex<RecentRequests>,
}

impl Recent {
    /// Counts a request. The leases of a client that `keeps_leases` work in both modes.
    pub(crate) fn note(&self, op: &Op, keeps_leases: bool) {
        let is_leased = |action: &Action| matches!(action, Action::Put { lifetime: Lifetime::Lease(_), .. });
        let count = match op {
            Op::Watch(_) | Op::WatchAll(_) | Op::Leases { .. } | Op::Conflicts(_) | Op::Dismiss { .. } => return,
            Op::Batch { actions } if actions.is_empty() => return,
            Op::Past { .. } | Op::RevisionAt { .. } => &self.historical,
            Op::List(scan) if scan.revision.is_some() => &self.historical,
            Op::Items(scan) if scan.revision.is_some() => &self.historical,
            _ if op.is_conditional() => &self.conditional,
            _ if !keeps_leases && (matches!(op, Op::Lease { .. }) || op.actions().iter().any(is_leased)) => {
                &self.leases
            }
            _ if op.is_write() => &self.writes,
            _ => &self.reads,
        };
        count.fetch_add(1, Relaxed);
    }

    pub(crate) fn begin_period(&self) {
        *self.last.lock() = self.read(|count| count.swap(0, Relaxed));
    }

    pub(crate) fn counts(&self) -> RecentRequests {
        *self.last.lock() + self.read(|count| count.load(Relaxed))
    }

    fn read(&self, read: impl Fn(&AtomicU64) -> u64) -> RecentRequests {
        let [reads, writes, conditional, leases, historical] =
            [&self.reads, &self.writes, &self.conditional, &self.leases, &self.historical].map(read);
        RecentRequests { reads, writes, conditional, leases, historical }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{LeaseChange, LeaseId};

    use super::*;

    #[test]
    fn a_request_counts_for_two_periods() {
        let recent = Recent::default();
        let renewal = Op::Lease { id: LeaseId(1), change: LeaseChange::Renew };
        recent.note(&renewal, false);
        recent.begin_period();
        recent.note(&renewal, true);
        assert_eq!(recent.counts(), RecentRequests { leases: 1, writes: 1, ..RecentRequests::default() });
        recent.begin_period();
        assert_eq!(recent.counts(), RecentRequests { writes: 1, ..RecentRequests::default() });
    }
}
