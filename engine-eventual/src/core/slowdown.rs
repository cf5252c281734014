//! The limit for a member's writes while a new member cannot keep up with them: half of their rate, or down to an eighth.
//!
//! A copy lowers the rate by itself, because it competes for disks and processors. So the half refers to the rate before the
//! move. Further halvings are for writers that outrun the new member, and refer to the rate beside the copy.

use duet_store::throttle::LIMIT_LASTS;

use super::copy_pace::MAX_HALVINGS;

/// The rate beside a copy is measured for this time before a limit begins, in milliseconds.
const MEASURE_MS: u64 = 2000;
/// The rate before a move is that of the last such period.
const PERIOD_MS: u64 = 10_000;
/// A member that would get fewer bytes per second is not the cause, and gets no limit.
const LEAST_RATE: u64 = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct Slowdown {
    /// The writes of the present period. There is none during a move.
    period: Option<Meter>,
    rate_before_move: u64,
    /// The writes since the first request.
    beside_copy: Meter,
    rate_beside_copy: Option<u64>,
    /// When the last request for each number of halvings ends.
    ends_ms: [u64; MAX_HALVINGS as usize + 1],
}

#[derive(Debug, Default)]
struct Meter {
    since_ms: u64,
    bytes: u64,
}

impl Meter {
    fn since(since_ms: u64) -> Meter {
        Meter { since_ms, bytes: 0 }
    }

    /// Returns the bytes per second, if it has measured for long enough.
    fn rate(&self, now_ms: u64, least_ms: u64) -> Option<u64> {
        let measured_ms = now_ms - self.since_ms;
        (measured_ms >= least_ms).then(|| self.bytes * 1000 / measured_ms)
    }
}

impl Slowdown {
    /// Counts writes of this member's clients.
    pub(super) fn count(&mut self, now_ms: u64, bytes: usize, is_moving: bool) {
        self.beside_copy.bytes += bytes as u64;

        if let Some(rate) = self.period.as_ref().and_then(|period| period.rate(now_ms, PERIOD_MS)) {
            self.rate_before_move = rate;
            self.period = None;
        }
        if is_moving {
            self.period = None;
        } else {
            self.period.get_or_insert(Meter::since(now_ms)).bytes += bytes as u64;
        }
    }

    /// Notes the request of a new member. Returns the strictest requested limit in bytes per second, if there is one yet.
    pub(super) fn request(&mut self, now_ms: u64, halvings: u8) -> Option<u64> {
        if self.strictest(now_ms).is_none() {
            self.beside_copy = Meter::since(now_ms);
            self.rate_beside_copy = None;
        }
        self.ends_ms[usize::from(halvings.min(MAX_HALVINGS))] = now_ms + LIMIT_LASTS.as_millis() as u64;

        if self.rate_beside_copy.is_none() {
            let rate = self.beside_copy.rate(now_ms, MEASURE_MS)?;
            self.beside_copy = Meter::since(now_ms);
            self.rate_beside_copy = (rate / 2 >= LEAST_RATE).then_some(rate);
        }

        let beside_copy = self.rate_beside_copy?;
        let limit = match self.strictest(now_ms)? {
            1 => beside_copy.max(self.rate_before_move) / 2,
            halvings => beside_copy >> halvings,
        };
        Some(limit.max(LEAST_RATE))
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
            slowdown.count(second * 1000, kilobytes * 1000, true);
            slowdown.request(second * 1000, 1).map(|rate| rate / 1000)
        };
        assert_eq!([(1, 9000), (2, 800), (3, 800)].map(&mut limit_at), [None, None, Some(400)]);
        assert_eq!([(4, 400), (5, 400), (6, 400)].map(&mut limit_at), [Some(400); 3], "it is halved only once");
        assert_eq!([(9, 400), (10, 50), (11, 50)].map(&mut limit_at), [None; 3]);
    }

    /// Writes 1,000 kB in each of 25 seconds, and so many kB beside a later copy. Returns the limits for one and two halvings.
    fn limits_after_move(begins_at: u64, kilobytes: usize) -> [u64; 2] {
        let mut slowdown = Slowdown::default();
        for second in 0..25 {
            slowdown.count(second * 1000, 1_000_000, false);
        }
        let asks_at = begins_at + 60;
        for second in begins_at..=asks_at + 2 {
            slowdown.count(second * 1000, kilobytes * 1000, true);
            if second >= asks_at {
                slowdown.request(second * 1000, 1);
            }
        }
        [1, 2].map(|halvings| slowdown.request((asks_at + 2) * 1000, halvings).unwrap() / 1000)
    }

    #[test]
    fn the_half_refers_to_the_rate_before_the_move() {
        assert_eq!(limits_after_move(25, 600), [500, 150], "the copy has lowered the rate");
        assert_eq!(limits_after_move(25, 1200), [600, 300], "more clients have come");
        assert_eq!(limits_after_move(3600, 600), [300, 150], "the earlier writes are long past");
    }

    #[test]
    fn further_halvings_stop_at_an_eighth_and_at_the_least_rate() {
        let limits = |rate: usize| {
            let mut slowdown = Slowdown::default();
            for second in 1..=2 {
                slowdown.request(second * 1000, 1);
                slowdown.count(second * 1000, rate, true);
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
        slowdown.count(1000, 1_600_000, true);
        let limits =
            [(2, 1), (3, 3), (4, 1), (5, 1)].map(|(second, halvings)| slowdown.request(second * 1000, halvings));
        assert_eq!(limits, [None, Some(100_000), Some(100_000), Some(400_000)]);
    }
}
