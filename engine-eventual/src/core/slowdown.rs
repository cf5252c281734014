//! The limit for a member's writes while a new member cannot keep up with them: half of their rate before, or down to an eighth.

use duet_store::throttle::LIMIT_LASTS;

use super::copy_pace::MAX_HALVINGS;

/// The rate is measured for this time before a limit begins, in milliseconds.
const MEASURE_MS: u64 = 2000;
/// A member that would get fewer bytes per second is not the cause, and gets no limit.
const LEAST_RATE: u64 = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct Slowdown {
    /// The size of the writes since `since_ms`.
    bytes: u64,
    since_ms: u64,
    /// When the last request for each number of halvings ends.
    ends_ms: [u64; MAX_HALVINGS as usize + 1],
    /// The bytes per second before the limit began.
    free_rate: Option<u64>,
}

impl Slowdown {
    pub(super) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Notes the request of a new member. Returns the strictest requested limit in bytes per second, if there is one yet.
    pub(super) fn request(&mut self, now_ms: u64, halvings: u8) -> Option<u64> {
        let has_ended = self.strictest(now_ms).is_none();
        self.ends_ms[usize::from(halvings.min(MAX_HALVINGS))] = now_ms + LIMIT_LASTS.as_millis() as u64;
        let measured_ms = now_ms - self.since_ms;
        if has_ended || self.free_rate.is_none() && measured_ms >= MEASURE_MS {
            let rate = (!has_ended).then(|| self.bytes * 1000 / measured_ms);
            self.free_rate = rate.filter(|rate| rate / 2 >= LEAST_RATE);
            self.bytes = 0;
            self.since_ms = now_ms;
        }
        Some(LEAST_RATE.max(self.free_rate? >> self.strictest(now_ms)?))
    }

    /// Returns the most halvings of all requests that still last.
    fn strictest(&self, now_ms: u64) -> Option<usize> {
        self.ends_ms.iter().rposition(|ends_ms| now_ms < *ends_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_writers_keep_half_of_their_rate_and_quiet_ones_all() {
        let mut slowdown = Slowdown::default();
        let mut limit_at = |(second, kilobytes): (u64, usize)| {
            slowdown.count(kilobytes * 1000);
            slowdown.request(second * 1000, 1).map(|rate| rate / 1000)
        };
        assert_eq!([(1, 9000), (2, 800), (3, 800)].map(&mut limit_at), [None, None, Some(400)]);
        assert_eq!([(4, 400), (5, 400), (6, 400)].map(&mut limit_at), [Some(400); 3], "it is halved only once");
        assert_eq!([(9, 400), (10, 50), (11, 50)].map(&mut limit_at), [None; 3]);
    }

    #[test]
    fn further_halvings_stop_at_an_eighth_and_at_the_least_rate() {
        let limits = |rate: usize| {
            let mut slowdown = Slowdown::default();
            for second in 1..=2 {
                slowdown.request(second * 1000, 1);
                slowdown.count(rate);
            }
            [1, 2, 3, u8::MAX].map(|halvings| slowdown.request(3000, halvings).unwrap())
        };
        assert_eq!(limits(800_000), [400_000, 200_000, 100_000, 100_000]);
        assert_eq!(limits(100_000), [50_000, LEAST_RATE, LEAST_RATE, LEAST_RATE]);
    }

    #[test]
    fn the_strictest_request_holds_while_it_lasts() {
        let mut slowdown = Slowdown::default();
        slowdown.request(1000, 1);
        slowdown.count(1_600_000);
        let limits =
            [(2, 1), (3, 3), (4, 1), (5, 1)].map(|(second, halvings)| slowdown.request(second * 1000, halvings));
        assert_eq!(limits, [None, Some(100_000), Some(100_000), Some(400_000)]);
    }
}
