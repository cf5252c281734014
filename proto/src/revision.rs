//! Revisions that are made of a time.
//!
//! An eventual namespace has no common order of changes, so its revisions are times. A strong epoch after it, and a
//! restored namespace, begin at the revision of the present time. No namespace makes 4,096 revisions in a millisecond,
//! so this revision is above all that a client has seen.

/// 2024-01-01, in milliseconds since 1970.
const BEGIN_MS: u64 = 1_704_067_200_000;
/// The low bits of a revision, which count within a millisecond. Revisions stay below 2^53 until the year 2093.
pub const LOW_BITS: u32 = 12;
/// The lowest revision that is a time. A namespace that only counts its changes does not reach it.
pub const FIRST: u64 = 1 << 40;
/// The time for which a member may still answer in an eventual epoch that has ended, in milliseconds.
const MARGIN_MS: u64 = 2000;

/// Returns the first revision of a time in milliseconds since 1970.
#[must_use]
pub fn of_time(ms: u64) -> u64 {
    ms.saturating_sub(BEGIN_MS).saturating_mul(1 << LOW_BITS).max(FIRST)
}

/// Returns the time of a revision, in milliseconds since 1970.
#[must_use]
pub fn time_of(revision: u64) -> u64 {
    BEGIN_MS + (revision >> LOW_BITS)
}

/// Returns a revision above all that a namespace has issued until now. `last` is its last counted revision.
#[must_use]
pub fn above(last: u64, now_ms: u64) -> u64 {
    // An eventual epoch that begins ahead of the clock issues the revisions of a few milliseconds after `last`.
    of_time(now_ms.saturating_add(MARGIN_MS)).max(last.saturating_add(16 << LOW_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_switches_do_not_run_away_from_the_clock() {
        let begin_ms = BEGIN_MS + (1 << 36);
        let mut last = 7;
        for now_ms in (begin_ms..).step_by(50).take(1000) {
            let next = above(last, now_ms);
            assert!(next > of_time(time_of(last) + 2).max(of_time(now_ms + 1)));
            assert_eq!(time_of(next), now_ms + MARGIN_MS);
            last = next + 100;
        }
    }
}
