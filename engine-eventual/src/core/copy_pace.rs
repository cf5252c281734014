//! How often a new member asks for the rate of the writers to be halved.
//!
//! Each session beside its copy brings the writes that were made during the one before. While the writers are faster than the
//! sessions, these grow without end, and leave the copy no time. Even short sessions take the link, the disk and the processors
//! from the copy. All times count in stall limits.

/// A session that takes this long shows that the writers are too fast.
const TOO_LONG: u64 = 4;
/// A session that takes this long is late. On a narrow link, even one that keeps up takes some seconds.
const LATE: u64 = 15;
/// While the sessions stay late, the rate is halved again after this time.
const TIGHTENS_AFTER: u64 = 15;
/// Such a halving ends when no session has been late for this time. A probe that fails costs the copy a minute or more.
const LOOSENS_AFTER: u64 = 120;
/// A member that cannot follow an eighth of the writes is too slow for the namespace.
pub(super) const MAX_HALVINGS: u8 = 3;
/// The bytes of sessions and parts are compared after this time.
const COMPARES_AFTER: u64 = 5;
/// The writers crowd a copy whose parts bring less than so many times the bytes of the sessions.
const CROWDED_BELOW: usize = 3;
/// The same while they are halved, which also speeds the parts up.
const STAYS_CROWDED_BELOW: usize = 16;

#[derive(Debug, Default)]
pub(super) struct CopyPace {
    halvings: u8,
    /// Whether the present session is late, or the last complete one.
    is_late: bool,
    /// When one of these two fields last changed.
    since_ms: u64,
    is_crowded: bool,
    /// Begins with the first part.
    received: Option<Received>,
}

/// The bytes that have arrived since the last comparison.
#[derive(Debug)]
struct Received {
    since_ms: u64,
    in_parts: usize,
    in_sessions: usize,
}

impl CopyPace {
    /// Returns 0 while the writers need no limit.
    pub(super) fn halvings(&self) -> u8 {
        self.halvings.max(self.is_crowded.into())
    }

    /// Returns whether the sessions are late even at the lowest rate.
    pub(super) fn is_exhausted(&self) -> bool {
        self.halvings == MAX_HALVINGS && self.is_late
    }

    /// Notes the size of a session's chunk.
    pub(super) fn note_chunk(&mut self, bytes: usize) {
        if let Some(received) = &mut self.received {
            received.in_sessions += bytes;
        }
    }

    /// Notes the size of a part of the copy.
    pub(super) fn note_part(&mut self, now_ms: u64, bytes: usize, stall_ms: u64) {
        if let Some(received) = &mut self.received {
            received.in_parts += bytes;
            if now_ms < received.since_ms + COMPARES_AFTER * stall_ms {
                return;
            }
            let factor = if self.is_crowded { STAYS_CROWDED_BELOW } else { CROWDED_BELOW };
            self.is_crowded = received.in_parts < factor * received.in_sessions;
        }
        self.received = Some(Received { since_ms: now_ms, in_parts: 0, in_sessions: 0 });
    }

    /// Notes for how long a session has been running. A copy with all keys awaits it.
    pub(super) fn note_running(&mut self, now_ms: u64, running_ms: u64, stall_ms: u64, is_awaited: bool) {
        self.set_late(now_ms, self.is_late || running_ms >= LATE * stall_ms);
        let tightens = match self.halvings {
            0 => is_awaited || running_ms >= TOO_LONG * stall_ms,
            _ => self.is_late && now_ms >= self.since_ms + TIGHTENS_AFTER * stall_ms,
        };
        if tightens {
            self.set_halvings(now_ms, MAX_HALVINGS.min(self.halvings + 1));
        }
    }

    /// Notes a complete session.
    pub(super) fn note_end(&mut self, now_ms: u64, took_ms: u64, stall_ms: u64) {
        self.set_late(now_ms, took_ms >= LATE * stall_ms);
        let loosens = match self.halvings {
            0 => false,
            1 => took_ms < stall_ms,
            _ => !self.is_late && now_ms >= self.since_ms + LOOSENS_AFTER * stall_ms,
        };
        if loosens {
            self.set_halvings(now_ms, self.halvings - 1);
        }
    }

    fn set_late(&mut self, now_ms: u64, is_late: bool) {
        if std::mem::replace(&mut self.is_late, is_late) != is_late {
            self.since_ms = now_ms;
        }
    }

    fn set_halvings(&mut self, now_ms: u64, halvings: u8) {
        self.halvings = halvings;
        self.since_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs sessions of so many seconds, one after the other. Returns the halvings after each.
    fn halvings_after(sessions: &[u64]) -> Vec<u8> {
        let mut pace = CopyPace::default();
        let mut now_ms = 0;
        let run = |seconds: &u64| {
            for second in 1..=*seconds {
                now_ms += 1000;
                pace.note_running(now_ms, second * 1000, 1000, false);
            }
            pace.note_end(now_ms, seconds * 1000, 1000);
            pace.halvings()
        };
        sessions.iter().map(run).collect()
    }

    #[test]
    fn writers_that_crowd_a_copy_are_halved_until_they_write_far_less() {
        let mut pace = CopyPace::default();
        pace.note_part(0, 1000, 1000);
        let halvings_at = |(second, written): (u64, usize)| {
            pace.note_chunk(written);
            pace.note_part(second * 1000, 1000, 1000);
            pace.halvings()
        };
        assert_eq!(
            [(5, 300), (6, 900), (10, 0), (15, 100), (20, 50), (25, 100)].map(halvings_at),
            [0, 0, 1, 1, 0, 0]
        );
    }

    #[test]
    fn writers_keep_half_if_that_lets_the_sessions_shrink() {
        assert_eq!(halvings_after(&[3, 16, 12, 8, 8, 8, 2, 0]), [0, 1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn the_limit_falls_while_the_sessions_stay_late_and_rises_slowly() {
        assert_eq!(halvings_after(&[10, 16, 16, 16, 300]), [1, 1, 2, 3, 3]);

        let calm = halvings_after(&[[50].as_slice(), &[2; 130]].concat());
        assert_eq!([calm[0], calm[60], calm[61], calm[121]], [3, 3, 2, 1]);
    }
}
