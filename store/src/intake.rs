//! The rate at which a replica takes records from its peers while the store's compaction is behind.
//!
//! The [throttle](crate::throttle) slows down only the node's own clients. Other nodes may have faster disks, and their writes
//! would stall this store, with all its namespaces. So their messages wait here. For the protocols, that is a narrow link.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::throttle::time_for;

/// A replica may be ahead of its rate by this time, so it suffices to look for due messages at each tick.
const BURST: Duration = Duration::from_millis(200);

/// Keeps the writes of one replica to a rate. Each `rate` is [`Store::write_rate`](crate::Store::write_rate).
#[derive(Debug)]
pub struct Allowance {
    /// The time until which the earlier writes use up the rate.
    busy_until: Instant,
}

impl Allowance {
    /// Returns an allowance of which nothing is used.
    #[must_use]
    pub fn new(now: Instant) -> Allowance {
        Allowance { busy_until: now }
    }

    /// Returns whether the next write must wait, if there is a rate.
    #[must_use]
    pub fn is_used_up(&self, now: Instant) -> bool {
        self.busy_until > now + BURST
    }

    /// Notes a write.
    pub fn spend(&mut self, bytes: usize, rate: Option<u64>, now: Instant) {
        self.busy_until = rate.map_or(now, |rate| self.busy_until.max(now) + time_for(bytes, rate));
    }
}

/// The messages that wait for one replica, in the order of their arrival. Each `rate` is
/// [`Store::write_rate`](crate::Store::write_rate).
#[derive(Debug)]
pub struct Intake<T> {
    waiting: VecDeque<(T, usize)>,
    bytes: usize,
    allowance: Allowance,
}

impl<T> Intake<T> {
    /// Returns an intake without messages.
    #[must_use]
    pub fn new(now: Instant) -> Intake<T> {
        Intake { waiting: VecDeque::new(), bytes: 0, allowance: Allowance::new(now) }
    }

    /// Returns whether a message may bypass the intake, as it usually does.
    #[must_use]
    pub fn is_clear(&self, rate: Option<u64>) -> bool {
        rate.is_none() && self.is_empty()
    }

    /// Returns whether a new message would be due at once.
    #[must_use]
    pub fn would_pass(&self, now: Instant) -> bool {
        self.is_empty() && !self.allowance.is_used_up(now)
    }

    /// Returns whether no message waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the size of the waiting messages. The caller bounds it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the oldest message.
    #[must_use]
    pub fn front(&self) -> Option<&T> {
        self.waiting.front().map(|(message, _)| message)
    }

    /// Lets a message wait.
    pub fn hold(&mut self, message: T, bytes: usize) {
        self.bytes += bytes;
        self.waiting.push_back((message, bytes));
    }

    /// Returns the oldest message and its size, if it is due.
    pub fn release(&mut self, rate: Option<u64>, now: Instant) -> Option<(T, usize)> {
        if rate.is_some() && self.allowance.is_used_up(now) {
            return None;
        }
        let (message, bytes) = self.waiting.pop_front()?;
        self.bytes -= bytes;
        self.allowance.spend(bytes, rate, now);
        Some((message, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_order_and_the_rate_until_the_backlog_ends() {
        let began = Instant::now();
        let mut intake = Intake::new(began);
        (1..=9).for_each(|number| intake.hold(number, 125));
        assert!(!intake.is_clear(None), "a new message would overtake the others");

        let mut due = |rate, ms| {
            let next = || intake.release(rate, began + Duration::from_millis(ms));
            Vec::from_iter(std::iter::from_fn(next).map(|(number, _)| number))
        };
        assert_eq!(due(Some(1000), 0), [1, 2]);
        assert_eq!(due(Some(1000), 100), [3]);
        assert_eq!(due(Some(1000), 60_000), [4, 5], "a pause earns no larger burst");
        assert_eq!(due(None, 60_000), [6, 7, 8, 9]);
        assert_eq!((intake.bytes(), intake.is_clear(None)), (0, true));
    }
}
