//! Carries the time of the cluster across a restart of all nodes.
//!
//! The wall clocks then say how long the nodes were off. If the time jumped to clocks that were set forward, TTLs would end
//! early. So a node saves the time beside its clocks, and learns two things from that at its next start:
//!
//! | it learns | from |
//! | --- | --- |
//! | how far the time was behind the wall clocks | the saved difference |
//! | how far its wall clock was set while it was off | the machine's uptime, unless the machine has booted since |
//!
//! After a boot, only a time service can tell a long downtime from a clock that is ahead.

use duet_proto::SMALLEST_STEP_MS;
use duet_router::{Planted, Router};
use duet_store::{Batch, NodeClock, Standing, StoreError, Uptime, View, layout};
use serde::{Deserialize, Serialize};

use crate::notes;

/// The downtime that any clock may claim after a boot. A reboot takes less, and a wrong clock is wrong by more.
const SHORT_DOWNTIME_MS: i64 = 5 * 60_000;
/// The downtime that a synchronized clock may claim. A time server can be wrong, too.
const LONG_DOWNTIME_MS: i64 = 7 * 86_400_000;
/// The time after a boot in which a time service may still confirm or correct the clock.
const TIME_SERVICE_MS: u64 = 45_000;

/// The clocks of a node at a moment at which it knew the time of the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Anchor {
    time_ms: u64,
    /// How far the wall clocks of most nodes were ahead of the time.
    lag_ms: i64,
    uptime: Option<Uptime>,
}

impl Anchor {
    /// Returns the present anchor, if most nodes agree on their clocks.
    pub(crate) fn of(clock: &NodeClock) -> Option<Anchor> {
        // The uptime is read last, so that the time that follows from it is never ahead.
        let lag_ms = clock.lag_ms()?;
        Some(Anchor { time_ms: clock.confirmed_ms()?, lag_ms, uptime: clock.uptime() })
    }

    /// Returns whether the wall clocks were set between two anchors.
    pub(crate) fn differs_from(&self, earlier: &Anchor) -> bool {
        self.lag_ms.abs_diff(earlier.lag_ms) > SMALLEST_STEP_MS
    }

    pub(crate) fn save(&self, batch: &mut Batch) {
        notes::put(batch, layout::ANCHOR, self);
    }

    /// Returns the time that has passed for certain, if the machine has not booted since.
    fn continued(&self, uptime: Option<&Uptime>) -> Option<u64> {
        let (then, now) = self.uptime.as_ref().zip(uptime).filter(|(then, now)| then.boot == now.boot)?;
        Some(self.time_ms.saturating_add(now.ms.checked_sub(then.ms)?))
    }

    /// Returns how far the time of the cluster must stay behind the wall clock, or `None` while a time service may still answer.
    fn lag_at(&self, now: &Clocks) -> Option<i64> {
        let measured_ms = self.continued(now.uptime.as_ref());
        let behind_ms = now.wall_ms.wrapping_sub(measured_ms.unwrap_or(now.passed_ms)).cast_signed();
        let saved_ms = self.lag_ms.max(now.offset_ms);
        let may_be_confirmed = now.uptime.as_ref().is_some_and(|uptime| uptime.ms < TIME_SERVICE_MS);

        let lag_ms = match behind_ms.saturating_sub(saved_ms) {
            _ if measured_ms.is_some() => behind_ms,
            ..=SHORT_DOWNTIME_MS => saved_ms,
            ..=LONG_DOWNTIME_MS if now.is_synchronized => saved_ms,
            _ if may_be_confirmed && !now.is_synchronized => return None,
            // The downtime does not count, so TTLs continue where they have stopped.
            _ => behind_ms,
        };
        Some(if lag_ms.abs_diff(now.offset_ms) > SMALLEST_STEP_MS { lag_ms } else { now.offset_ms })
    }
}

/// The clocks of a node that does not know the time of the cluster.
struct Clocks {
    wall_ms: u64,
    is_synchronized: bool,
    uptime: Option<Uptime>,
    /// The time that continues from its disk.
    passed_ms: u64,
    /// How far dates are ahead of the time, by the catalog.
    offset_ms: i64,
}

/// The time between the last run of a node and this one.
#[derive(Debug, Default)]
pub(crate) struct Downtime {
    /// Without a readable anchor, the wall clocks decide.
    saved: Option<Anchor>,
    /// A planted bug.
    believes_any_clock: bool,
}

impl Downtime {
    /// Reads the saved anchor, and tells the clock of a starting node what it says. The clock must have its steps.
    pub(crate) fn load(store: &dyn View, clock: &NodeClock, router: &Router) -> Result<Downtime, StoreError> {
        if router.has_planted(Planted::LagForgotten) {
            return Ok(Downtime::default());
        }
        let believes_any_clock = router.has_planted(Planted::AnyClockBelieved);
        let downtime = Downtime { saved: notes::read(store, layout::ANCHOR)?, believes_any_clock };
        clock.note_lag(Some(clock.steps().last().offset_ms));
        if let Some(saved) = &downtime.saved {
            clock.note_reached(saved.continued(clock.uptime().as_ref()).unwrap_or(saved.time_ms));
            downtime.judge(clock);
        }
        Ok(downtime)
    }

    /// Judges the downtime again, until the time of the cluster is known. A time service may have set the clock meanwhile.
    pub(crate) fn judge(&self, clock: &NodeClock) {
        let Some(saved) = self.saved.as_ref().filter(|_| clock.standing() != Standing::Confirmed) else { return };
        let now = Clocks {
            wall_ms: clock.wall_ms(),
            is_synchronized: clock.is_synchronized() || self.believes_any_clock,
            uptime: clock.uptime(),
            passed_ms: clock.now_ms(),
            offset_ms: clock.steps().last().offset_ms,
        };
        clock.note_lag(saved.lag_at(&now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn uptime(boot: &str, hours: u64) -> Option<Uptime> {
        Some(Uptime { boot: boot.into(), ms: hours * HOUR_MS })
    }

    fn hours(count: i64) -> i64 {
        count * HOUR_MS.cast_signed()
    }

    /// Returns the lag at a start. At the stop, the time was 100 h, and the wall clocks showed 172 h.
    fn lag_ms(wall_ms: u64, is_synchronized: bool, now: Option<Uptime>, offset: i64) -> Option<i64> {
        let anchor = Anchor { time_ms: 100 * HOUR_MS, lag_ms: hours(72), uptime: uptime("a", 5) };
        let passed_ms = anchor.continued(now.as_ref()).unwrap_or(anchor.time_ms);
        anchor.lag_at(&Clocks { wall_ms, is_synchronized, uptime: now, passed_ms, offset_ms: hours(offset) })
    }

    #[test]
    fn the_time_stays_behind_clocks_that_were_set_forward() {
        // The node is off for 2 h.
        for (wall, now, offset, lag) in [
            (174, uptime("a", 7), 72, 72),
            (174, uptime("b", 1), 72, 72),
            (174, None, 72, 72),
            // The catalog has no step yet.
            (174, uptime("b", 1), 0, 72),
            // The clock was set again meanwhile: forward by 50 h, and back to 1970.
            (224, uptime("a", 7), 72, 122),
            (0, uptime("a", 7), 72, -102),
            // After a boot, the clock claims a downtime of two months.
            (1612, uptime("b", 1), 72, 1512),
        ] {
            assert_eq!(lag_ms(wall * HOUR_MS, true, now.clone(), offset), Some(hours(lag)), "{wall} {now:?}");
        }
    }

    #[test]
    fn after_a_boot_a_long_downtime_needs_a_time_service() {
        let just_booted = uptime("b", 0);
        assert_eq!(lag_ms(174 * HOUR_MS, false, just_booted.clone(), 72), None);
        assert_eq!(lag_ms(174 * HOUR_MS, true, just_booted.clone(), 72), Some(hours(72)));
        assert_eq!(lag_ms(174 * HOUR_MS, false, uptime("b", 1), 72), Some(hours(74)));

        // Neither a reboot nor a restart of the daemon waits.
        assert_eq!(lag_ms(172 * HOUR_MS + 60_000, false, just_booted, 72), Some(hours(72)));
        assert_eq!(lag_ms(174 * HOUR_MS, false, uptime("a", 7), 72), Some(hours(72)));
    }
}
