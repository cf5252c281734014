//! The rate of writes at which a copy ends.
//!
//! A follower gets a snapshot, and then the log since that snapshot. If the log outgrows its limit meanwhile, the copy starts
//! over. If the writers are faster than the follower, it never ends. So the writers get a share of the follower's progress:
//!
//! | the follower receives | the log has reached half of its limit | before that |
//! | --- | --- | --- |
//! | the snapshot | the rest of the log lasts for the rest of the snapshot | no limit |
//! | the log | half of what the follower receives | the same for a learner, but at least half of the usual rate |
//!
//! Each member applies the limit to its own clients. The leader does not know how they are spread, so it corrects the limit
//! until the log grows as it should.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::NodeId;
use tokio::time::Instant;

/// The time between two corrections.
pub(super) const PERIOD: Duration = Duration::from_millis(500);
/// The lowest limit, in bytes per second. A slower follower must not take the namespace down.
const LEAST_RATE: f64 = 32.0 * 1024.0;
/// The log may grow to this size if the disk has room, also for a small namespace.
const USUAL_LOG_BYTES: u64 = 4 << 30;

/// Returns the most bytes of log that a member keeps. They take at most half of the space that is free without them.
pub(super) fn log_limit(log_bytes: u64, spare_bytes: u64, data_bytes: u64) -> u64 {
    (log_bytes.saturating_add(spare_bytes) / 2).min(USUAL_LOG_BYTES.max(2 * data_bytes))
}

/// Returns the bytes of log that may spare an absent member a copy. Applying a longer log takes about as long as the copy.
pub(super) fn absence_limit(log_limit: u64, data_bytes: u64) -> u64 {
    (data_bytes / 8).min(log_limit / 4)
}

/// The sizes of the leader's log, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogSize {
    /// A count that rises with each entry.
    pub(super) appended: u64,
    pub(super) kept: u64,
    pub(super) limit: u64,
}

/// A follower that receives a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) has_snapshot: bool,
    /// A count that rises with each byte that it receives of the snapshot, or later of the log.
    pub(super) received: u64,
    /// The bytes that it still lacks of the same.
    pub(super) left: u64,
    pub(super) is_learner: bool,
    /// No limit helps a follower behind a broken link.
    pub(super) is_heard: bool,
}

#[derive(Debug)]
pub(super) struct CopyPace {
    /// The time of the last correction, and the state then.
    corrected: Instant,
    appended: u64,
    followers: BTreeMap<NodeId, Follower>,
    /// The recent bytes per second of the writers without a limit.
    usual_rate: f64,
    /// The recent bytes per second of each follower.
    speeds: BTreeMap<NodeId, f64>,
    /// Whether the log has reached half of its limit.
    is_urgent: bool,
    limit: Option<f64>,
}

impl CopyPace {
    pub(super) fn new(log: LogSize, now: Instant) -> CopyPace {
        CopyPace {
            corrected: now,
            appended: log.appended,
            followers: BTreeMap::new(),
            usual_rate: 0.0,
            speeds: BTreeMap::new(),
            is_urgent: false,
            limit: None,
        }
    }

    /// Returns the bytes per second that each member may write from now on, or `None` for no limit.
    pub(super) fn correct(
        &mut self,
        log: LogSize,
        followers: BTreeMap<NodeId, Follower>,
        now: Instant,
    ) -> Option<u64> {
        let seconds = (now - self.corrected).max(PERIOD).as_secs_f64();
        let written = log.appended.saturating_sub(self.appended) as f64 / seconds;
        if self.limit.is_none() {
            self.usual_rate = smooth(self.usual_rate, written);
        }
        self.is_urgent |= log.kept >= log.limit / 2;
        for (node, follower) in &followers {
            if let Some(before) =
                self.followers.get(node).filter(|before| before.has_snapshot == follower.has_snapshot)
            {
                let speed = follower.received.saturating_sub(before.received) as f64 / seconds;
                self.speeds.entry(*node).and_modify(|known| *known = smooth(*known, speed)).or_insert(speed);
            }
        }

        let allowed =
            followers.iter().filter_map(|(node, follower)| self.allowed(log, follower, *self.speeds.get(node)?));
        self.limit = allowed.reduce(f64::min).and_then(|allowed| {
            let before = self.limit.or((written > allowed).then_some(written))?;
            let corrected = before * (allowed / written.max(1.0)).clamp(0.5, 1.5);
            Some(corrected.min(allowed).max(LEAST_RATE))
        });
        self.corrected = now;
        self.appended = log.appended;
        self.followers = followers;
        self.limit.map(|limit| limit as u64)
    }

    /// Returns the bytes per second by which the log may grow for the sake of one follower.
    fn allowed(&self, log: LogSize, follower: &Follower, speed: f64) -> Option<f64> {
        // A tenth of the log stays free for the errors of all estimates.
        let room = (log.limit / 10 * 9).saturating_sub(log.kept) as f64;
        match (follower.has_snapshot, self.is_urgent) {
            _ if !follower.is_heard => None,
            (false, false) => None,
            // While the follower installs the snapshot, it receives nothing. The room then lasts for an hour.
            (false, true) => Some(room * (speed / follower.left.max(1) as f64).clamp(1.0 / 3600.0, 0.5)),
            (true, false) => follower.is_learner.then(|| speed.max(self.usual_rate) / 2.0),
            (true, true) => Some(speed / 2.0),
        }
    }
}

fn smooth(known: f64, new: f64) -> f64 {
    0.75 * known + 0.25 * new
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Copies 1,000 MB at 10 MB/s, while some members write `rate` bytes per second together. Returns their lowest rate.
    fn copy(rate: u64, members: u64, limit: u64) -> u64 {
        let mut now = Instant::now();
        let mut log = LogSize { appended: 0, kept: 0, limit };
        let mut follower =
            Follower { has_snapshot: false, received: 0, left: 1000 * MB, is_learner: true, is_heard: true };
        let mut pace = CopyPace::new(log, now);
        let mut lowest = rate;
        for _ in 0..10_000 {
            let allowed = pace.correct(log, [(NodeId(4), follower)].into(), now);
            let rate = allowed.map_or(rate, |allowed| rate.min(allowed * members));
            lowest = lowest.min(rate);

            now += PERIOD;
            log.appended += rate / 2;
            follower.received += 5 * MB;
            follower.left = follower.left.saturating_sub(5 * MB);
            if !follower.has_snapshot && follower.left == 0 {
                follower = Follower { has_snapshot: true, received: 0, ..follower };
            }
            log.kept = log.appended.saturating_sub(if follower.has_snapshot { follower.received } else { 0 });
            assert!(log.kept <= limit, "the copy starts over");
            if log.kept == 0 {
                return lowest;
            }
        }
        panic!("the copy does not end");
    }

    #[test]
    fn writers_slow_down_only_as_far_as_the_copy_needs() {
        for members in 1..=3 {
            assert_eq!(copy(4 * MB, members, 4000 * MB), 4 * MB);
            assert!(copy(12 * MB, members, 4000 * MB) > 5_900_000);
            assert!(copy(50 * MB, members, 4000 * MB) > 4 * MB);
            // The rest of this log allows 2 MB/s, and less in the last seconds of the snapshot.
            assert!(copy(50 * MB, members, 500 * MB) > 800_000);
        }
    }

    #[test]
    fn the_log_follows_the_disk_and_the_data() {
        let gib = |log: u64, spare: u64, data: u64| log_limit(log << 30, spare << 30, data << 30) >> 30;
        assert_eq!([gib(0, 1000, 1), gib(0, 1000, 100), gib(0, 60, 100), gib(20, 40, 100)], [4, 200, 30, 30]);
    }
}
