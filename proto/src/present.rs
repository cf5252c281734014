//! The date by which certificates are issued and checked.
//!
//! A node has several witnesses of the date: its wall clock, those of its peers, and its disk. While they disagree, a wrong
//! one must not lock the node out, because the node needs its connections to learn which witness is right.

/// A clock that shows an earlier time than 2020 was never set, in milliseconds since 1970.
const FIRST_SET_MS: u64 = 1_577_836_800_000;

/// The times that the present may have, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Present {
    /// A certificate has expired only if it has ended before this time.
    pub earliest: i64,
    /// New certificates begin at this time, and old ones are renewed by it.
    pub likely: i64,
    /// A certificate is too new only if it begins after this time.
    pub latest: i64,
}

impl Present {
    /// Returns the present by one witness, or by several that agree.
    #[must_use]
    pub fn at(time_ms: u64) -> Present {
        Present::between(time_ms, time_ms)
    }

    /// Returns the present by two witnesses. It prefers the first one, unless that was never set.
    #[must_use]
    pub fn between(likely_ms: u64, other_ms: u64) -> Present {
        let or = |time_ms, other_ms| if Present::is_set(time_ms) { time_ms } else { other_ms };
        let seconds = |time_ms: u64| (time_ms / 1000).cast_signed();

        let likely = seconds(or(likely_ms, other_ms.max(likely_ms)));
        let other = if Present::is_set(other_ms) { seconds(other_ms) } else { likely };
        Present { earliest: likely.min(other), likely, latest: likely.max(other) }
    }

    /// Returns `false` for the time of a machine that has booted without a clock battery.
    #[must_use]
    pub fn is_set(time_ms: u64) -> bool {
        time_ms >= FIRST_SET_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_never_set_is_no_witness() {
        let today_ms = 1_800_000_000_000;
        assert_eq!(Present::between(5000, today_ms), Present::at(today_ms));
        assert_eq!(Present::between(today_ms, 5000), Present::at(today_ms));
        assert_eq!(Present::at(5000), Present { earliest: 5, likely: 5, latest: 5 });

        let both = Present { earliest: 1_800_000_000, likely: 1_800_000_060, latest: 1_800_000_060 };
        assert_eq!(Present::between(today_ms + 60_000, today_ms), both);
    }
}
