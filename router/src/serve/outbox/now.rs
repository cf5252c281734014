//! The two times by which waiting TTLs end.
//!
//! A node that has started alone is behind the cluster's time by its downtime, and jumps ahead when the link returns. So a TTL that
//! it gives meanwhile counts its *running time* instead, which never jumps. Such ends lie after [`RUNNING_MS`].

use duet_store::NodeClock;

/// The beginning of the running time among the ends. The time of the cluster never reaches it.
pub(super) const RUNNING_MS: u64 = 1 << 63;
/// An end that is not known, and never passes.
pub(super) const UNKNOWN_MS: u64 = u64::MAX;

/// One moment by both times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The time of the cluster, as far as the node knows it.
    pub(super) time_ms: u64,
    /// Whether that time has passed for certain.
    pub(super) is_certain: bool,
    /// The running time of the node.
    pub(super) running_ms: u64,
}

impl Now {
    pub(super) fn of(clock: &NodeClock) -> Now {
        let passed_ms = clock.passed_ms();
        Now {
            time_ms: passed_ms.unwrap_or_else(|| clock.now_ms()),
            is_certain: passed_ms.is_some(),
            running_ms: clock.running_ms(),
        }
    }

    /// Returns the latest end that has passed, by the time that counts for `end_ms`.
    pub(super) fn beside(self, end_ms: u64) -> Option<u64> {
        match end_ms {
            ..RUNNING_MS => self.is_certain.then_some(self.time_ms),
            UNKNOWN_MS => None,
            _ => Some(RUNNING_MS.saturating_add(self.running_ms)),
        }
    }

    /// Returns whether a TTL is over. Only the log ends values, so the replica of a node that is cut off still has them.
    pub(super) fn is_past(self, end_ms: Option<u64>) -> bool {
        end_ms.is_some_and(|end_ms| self.beside(end_ms).is_some_and(|now_ms| end_ms <= now_ms))
    }

    /// Returns an end by the time of the cluster. One by the running time moves when the node learns that time.
    pub(super) fn in_cluster_time(self, end_ms: u64) -> u64 {
        match end_ms {
            ..RUNNING_MS | UNKNOWN_MS => end_ms,
            _ => self.time_ms.saturating_add(end_ms - RUNNING_MS).saturating_sub(self.running_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_time_ends_no_ttl_of_the_running_time() {
        let alone = Now { time_ms: 1000, is_certain: true, running_ms: 70 };
        let linked = Now { time_ms: 9010, is_certain: true, running_ms: 80 };
        let end_ms = RUNNING_MS + 100;

        assert_eq!([alone, linked].map(|now| now.in_cluster_time(end_ms)), [1030, 9030]);
        assert_eq!([alone, linked].map(|now| now.is_past(Some(end_ms))), [false, false]);
        assert_eq!([alone, linked].map(|now| now.is_past(Some(1030))), [false, true]);

        let later = Now { time_ms: 9030, is_certain: false, running_ms: 100 };
        assert_eq!([end_ms, 1030, UNKNOWN_MS].map(|end_ms| later.is_past(Some(end_ms))), [true, false, false]);
    }
}
