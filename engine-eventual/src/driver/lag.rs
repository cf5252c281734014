//! How far the other members are behind this replica's own writes, and how long they take to catch
//! up.

use std::collections::VecDeque;

use duet_proto::Hlc;
use tokio::time::Instant;

/// The largest number of groups of writes. Beyond it, neighbouring groups are merged, so that a
/// long partition needs no more memory.
const MAX_GROUPS: usize = 4096;

/// The replica's own writes that some member may still lack.
///
/// Invariant: the groups are in order of time and do not overlap.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    groups: VecDeque<Group>,
    /// The number of writes per duration: up to 1, 2, 4, … 2^14 milliseconds, and longer.
    pub(crate) converged_ms: [u64; 16],
    pub(crate) converged_sum_ms: u64,
}

/// The writes of one step, or of several neighbouring steps.
#[derive(Clone, Copy, Debug)]
struct Group {
    first: Hlc,
    last: Hlc,
    count: u64,
    /// The time at which the writes became durable here; `None` if that was before the node's
    /// start.
    since: Option<Instant>,
}

impl Lag {
    /// Returns the state after the replica was opened with own writes up to `written`. Their number
    /// is unknown, so they count as one.
    pub(crate) fn new(written: Hlc) -> Lag {
        let mut lag = Lag::default();
        if written > Hlc::ZERO {
            lag.groups.push_back(Group { first: written, last: written, count: 1, since: None });
        }
        lag
    }

    /// Adds writes that became durable here.
    pub(crate) fn add(&mut self, first: Hlc, last: Hlc, count: u64, now: Instant) {
        self.groups.push_back(Group { first, last, count, since: Some(now) });
        if self.groups.len() > MAX_GROUPS {
            self.merge_neighbours();
        }
    }

    fn merge_neighbours(&mut self) {
        let mut halved = VecDeque::with_capacity(MAX_GROUPS);
        while let Some(mut group) = self.groups.pop_front() {
            if let Some(next) = self.groups.pop_front() {
                (group.last, group.count) = (next.last, group.count + next.count);
            }
            halved.push_back(group);
        }
        self.groups = halved;
    }

    /// Removes this replica's writes up to `hlc`, because every member has them.
    pub(crate) fn remove_up_to(&mut self, hlc: Hlc, now: Instant) {
        while let Some(group) = self.groups.front().copied().filter(|group| group.last <= hlc) {
            self.groups.pop_front();
            if let Some(since) = group.since {
                let took = now.saturating_duration_since(since);
                let bucket = took.as_micros().div_ceil(1000).max(1).next_power_of_two().ilog2() as usize;
                self.converged_ms[bucket.min(15)] += group.count;
                self.converged_sum_ms += took.as_millis() as u64 * group.count;
            }
        }
    }

    /// Returns the oldest write that some member may lack.
    fn oldest(&self) -> Option<Hlc> {
        self.groups.front().map(|group| group.first)
    }

    /// Returns the age of the oldest such write, in milliseconds.
    pub(crate) fn age_ms(&self, now_ms: u64) -> u64 {
        self.oldest().map_or(0, |oldest| now_ms.saturating_sub(oldest.millis()))
    }

    /// Returns the number of writes after `hlc`, as exactly as the groups allow.
    pub(crate) fn beyond(&self, hlc: Hlc) -> u64 {
        self.groups.iter().rev().take_while(|group| group.last > hlc).map(|group| group.count).sum()
    }

    /// Returns the number of writes that some member may lack.
    pub(crate) fn count(&self) -> u64 {
        self.beyond(Hlc::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn writes_are_counted_until_all_members_have_them() {
        let begin = Instant::now();
        let mut lag = Lag::new(Hlc(5));
        lag.add(Hlc(10), Hlc(19), 10, begin);
        lag.add(Hlc(20), Hlc(29), 10, begin);
        assert_eq!((lag.count(), lag.beyond(Hlc(19)), lag.oldest()), (21, 10, Some(Hlc(5))));
        lag.remove_up_to(Hlc(25), begin + Duration::from_millis(3));
        assert_eq!((lag.count(), lag.oldest()), (10, Some(Hlc(20))), "a group is held when its last write is");
        lag.remove_up_to(Hlc(29), begin + Duration::from_secs(60));
        assert_eq!((lag.count(), lag.oldest()), (0, None));
        assert_eq!((lag.converged_ms[2], lag.converged_ms[15]), (10, 10), "up to 4 ms, and the longest");
        assert_eq!(lag.converged_sum_ms, 600_030);
    }

    #[test]
    fn a_long_partition_needs_no_more_memory() {
        let begin = Instant::now();
        let mut lag = Lag::default();
        for at in 1..=100_000 {
            lag.add(Hlc(at), Hlc(at), 1, begin);
        }
        assert!(lag.groups.len() <= MAX_GROUPS);
        assert_eq!((lag.count(), lag.oldest()), (100_000, Some(Hlc(1))));
    }
}
