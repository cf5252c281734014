//! A limit for events over time.

use std::time::Duration;

use tokio::time::Instant;

/// The limit: one event in each `period`, and `burst` of them after a pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) period: Duration,
    pub(crate) burst: u32,
}

impl Pace {
    /// Returns the limit that allows the events of one second at once.
    pub(crate) fn per_second(events: u64) -> Pace {
        let burst = u32::try_from(events).unwrap_or(u32::MAX);
        Pace { period: Duration::from_secs(1) / burst.max(1), burst }
    }
}

/// The events so far, as the time until which they have used the limit (the generic cell rate algorithm).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate(Option<Instant>);

impl Rate {
    /// Counts an event, unless it exceeds the limit.
    pub(crate) fn take(&mut self, Pace { period, burst }: Pace, now: Instant) -> bool {
        let most = now + period * burst;
        // The limit may have been lower before.
        let next = self.0.map_or(now, |used| used.clamp(now, most)) + period;
        if next <= most {
            self.0 = Some(next);
        }
        next <= most
    }

    /// Returns whether earlier events no longer matter.
    pub(crate) fn is_rested(self, now: Instant) -> bool {
        self.0.is_none_or(|used| used <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_an_even_pace() {
        let mut rate = Rate::default();
        let start = Instant::now();
        let mut taken = |per_second, ms| {
            (0..1000).filter(|_| rate.take(Pace::per_second(per_second), start + Duration::from_millis(ms))).count()
        };
        assert_eq!([0, 5, 10, 500, 60_000].map(|ms| taken(100, ms)), [100, 0, 1, 49, 100]);
        assert_eq!([taken(0, 70_000), taken(u64::MAX, 70_000)], [0, 1000]);
    }
}
