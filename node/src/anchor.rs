//! Carries the time of the cluster across a restart of all nodes.
//!
//! The wall clocks then say how long the nodes were off. If the time jumped to clocks that were set forward, TTLs would end
//! early. So a node saves the time beside its clocks, and learns two things from that at its next start:
//!
//! | it learns | from |
//! | --- | --- |
//! | how far the time was behind the wall clocks | the saved difference |
//! | how far its wall clock was set while it was off | the machine's uptime, unless the machine has booted since |

use duet_proto::SMALLEST_STEP_MS;
use duet_store::{Batch, NodeClock, StoreError, Uptime, View, layout};
use serde::{Deserialize, Serialize};

use crate::notes;

/// If a clock claims a longer downtime after a boot, it may be wrong. The downtime then does not count, so that no TTL ends early.
const LONG_DOWNTIME_MS: i64 = 7 * 86_400_000;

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

    /// Tells the clock of a starting node what the saved anchor says. The clock must have its steps.
    pub(crate) fn restore(store: &dyn View, clock: &NodeClock) -> Result<(), StoreError> {
        let offset_ms = clock.steps().last().offset_ms;
        // Without a readable row, the wall clocks decide.
        let saved = notes::read::<Anchor>(store, layout::ANCHOR)?;
        let (passed_ms, lag_ms) =
            saved.map_or((0, offset_ms), |saved| saved.at(clock.wall_ms(), clock.uptime(), offset_ms));
        clock.note_reached(passed_ms);
        clock.note_lag(lag_ms);
        Ok(())
    }

    /// Returns the time that has passed for certain, and how far the time of the cluster must stay behind the wall clock.
    /// `offset_ms` is that distance by the catalog.
    fn at(&self, wall_ms: u64, uptime: Option<Uptime>, offset_ms: i64) -> (u64, i64) {
        let same_boot = self.uptime.as_ref().zip(uptime).filter(|(then, now)| then.boot == now.boot);
        let downtime_ms = same_boot.and_then(|(then, now)| now.ms.checked_sub(then.ms));
        let passed_ms = self.time_ms.saturating_add(downtime_ms.unwrap_or(0));

        let behind_ms = wall_ms.wrapping_sub(passed_ms).cast_signed();
        let saved_ms = self.lag_ms.max(offset_ms);
        let is_believed = downtime_ms.is_none() && behind_ms.saturating_sub(saved_ms) <= LONG_DOWNTIME_MS;
        let lag_ms = if is_believed { saved_ms } else { behind_ms };
        (passed_ms, if lag_ms.abs_diff(offset_ms) > SMALLEST_STEP_MS { lag_ms } else { offset_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn uptime(boot: &str, hours: u64) -> Option<Uptime> {
        Some(Uptime { boot: boot.into(), ms: hours * HOUR_MS })
    }

    #[test]
    fn the_time_stays_behind_clocks_that_were_set_forward() {
        let hours = |count: i64| count * HOUR_MS.cast_signed();
        // At the stop, the time is 100 h, and the wall clocks show 172 h. The node is off for 2 h.
        let anchor = Anchor { time_ms: 100 * HOUR_MS, lag_ms: hours(72), uptime: uptime("a", 5) };
        for (wall, now, offset, passed, lag) in [
            (174, uptime("a", 7), 72, 102, 72),
            (174, uptime("b", 1), 72, 100, 72),
            (174, None, 72, 100, 72),
            // The catalog has no step yet.
            (174, uptime("b", 1), 0, 100, 72),
            // The clock was set again meanwhile: forward by 50 h, and back to 1970.
            (224, uptime("a", 7), 72, 102, 122),
            (0, uptime("a", 7), 72, 102, -102),
            // After a boot, the clock claims a downtime of two months.
            (1612, uptime("b", 1), 72, 100, 1512),
        ] {
            assert_eq!(
                anchor.at(wall * HOUR_MS, now.clone(), hours(offset)),
                (passed * HOUR_MS, hours(lag)),
                "{wall} {now:?}"
            );
        }
    }
}
