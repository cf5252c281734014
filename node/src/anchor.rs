//! Carries the time of the cluster across a restart of all nodes.
//!
//! The wall clocks then say how long the nodes were off. If the time jumped to clocks that were set forward, TTLs would end
//! early. So a node saves the time beside its clocks, and learns two things from that at its next start:
//!
//! | it learns | from |
//! | --- | --- |
//! | how far the time was behind the wall clocks | the saved difference |
//! | how far its wall clock was set while it was off | the machine's uptime, unless the machine has booted since |

use std::time::Duration;

use duet_proto::frame;
use duet_router::View;
use duet_store::{Batch, Family, NodeClock, StoreError, Uptime, WallClock, expiring_keys, layout};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::clocks::WRONG_MS;

/// A clock that claims a longer downtime may be wrong.
const LONG_DOWNTIME_MS: u64 = 7 * 86_400_000;
/// The time after a boot by which a time server has usually set the clock.
const TIME_SERVER_MS: u64 = 60_000;

/// The clocks of a node at a moment at which it knew the time of the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Anchor {
    time_ms: u64,
    /// How far the wall clocks of most nodes were ahead of the time.
    lag_ms: u64,
    uptime: Option<Uptime>,
}

impl Anchor {
    /// Returns the present anchor, if most nodes agree on their clocks.
    pub(crate) fn of(clock: &NodeClock) -> Option<Anchor> {
        // The uptime is read last, so that the time that follows from it is never ahead.
        let lag_ms = clock.behind_ms()?.try_into().unwrap_or(0);
        Some(Anchor { time_ms: clock.confirmed_ms()?, lag_ms, uptime: clock.uptime() })
    }

    /// Returns whether the wall clocks were set between two anchors.
    pub(crate) fn differs_from(&self, earlier: &Anchor) -> bool {
        self.lag_ms.abs_diff(earlier.lag_ms) > WRONG_MS
    }

    pub(crate) fn save(&self, batch: &mut Batch) {
        batch.put(Family::Node, layout::ANCHOR, layout::guard(layout::ANCHOR, &frame::encode(self)));
    }

    fn load(store: &dyn duet_store::View) -> Result<Option<Anchor>, StoreError> {
        let row = store.get(Family::Node, layout::ANCHOR)?;
        // Without a readable row, the wall clocks decide.
        Ok(row.and_then(|row| frame::decode(&layout::unguard(layout::ANCHOR, &row).ok()?).ok()))
    }

    /// Returns whether the machine has just booted, with a clock that claims a long downtime.
    fn doubts(&self, wall_ms: u64, uptime: Option<Uptime>) -> bool {
        let has_booted =
            |now: Uptime| now.ms < TIME_SERVER_MS && self.uptime.as_ref().is_none_or(|then| then.boot != now.boot);
        wall_ms.saturating_sub(self.time_ms.saturating_add(self.lag_ms)) > LONG_DOWNTIME_MS
            && uptime.is_some_and(has_booted)
    }

    /// Tells the clock of a starting node what the saved anchor says.
    pub(crate) fn restore(
        store: &dyn duet_store::View,
        clock: &NodeClock,
        may_have_ttls: bool,
    ) -> Result<(), StoreError> {
        let Some(saved) = Anchor::load(store)? else { return Ok(()) };
        let (passed_ms, lag_ms) = saved.at(clock.wall_ms(), clock.uptime(), may_have_ttls);
        clock.note_reached(passed_ms);
        clock.note_lag(lag_ms);
        Ok(())
    }

    /// Returns the time that has passed for certain, and how far the time of the cluster must stay behind the wall clock.
    fn at(&self, wall_ms: u64, uptime: Option<Uptime>, may_have_ttls: bool) -> (u64, u64) {
        let same_boot = self.uptime.as_ref().zip(uptime).filter(|(then, now)| then.boot == now.boot);
        let downtime_ms = same_boot.and_then(|(then, now)| now.ms.checked_sub(then.ms));
        let passed_ms = self.time_ms.saturating_add(downtime_ms.unwrap_or(0));

        let lag_ms = if downtime_ms.is_some() { wall_ms.saturating_sub(passed_ms) } else { self.lag_ms };
        // Without TTLs, a jump harms nothing. So the time catches up with the clocks on which the nodes had agreed.
        let lag_ms = if may_have_ttls { lag_ms } else { lag_ms.saturating_sub(self.lag_ms) };
        (passed_ms, if lag_ms > WRONG_MS { lag_ms } else { 0 })
    }
}

/// Gives a time server the chance to correct a clock that is far ahead after a boot. If all machines began with such clocks, the
/// time would jump, and end all TTLs.
pub(crate) async fn await_time_server(store: &dyn duet_store::View, wall: &dyn WallClock) -> Result<(), StoreError> {
    let Some(saved) = Anchor::load(store)? else { return Ok(()) };
    let doubts = || saved.doubts(wall.now_ms(), wall.uptime());
    if doubts() {
        tracing::warn!(
            "by its clock, this machine was off for more than a week; the node waits briefly for a time server"
        );
    }
    while doubts() {
        sleep(Duration::from_millis(250)).await;
    }
    Ok(())
}

/// Returns `false` if this node has every namespace, and none has a value with a TTL.
pub(crate) fn may_have_ttls(
    store: &dyn duet_store::View,
    view: &View,
    me: duet_proto::NodeId,
) -> Result<bool, StoreError> {
    for entry in view.namespaces.values() {
        if !entry.record.members.contains(&me) || expiring_keys(store, entry.record.id)?.next().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn uptime(boot: &str, hours: u64) -> Option<Uptime> {
        Some(Uptime { boot: boot.into(), ms: hours * HOUR_MS })
    }

    #[test]
    fn a_long_downtime_is_doubted_only_just_after_a_boot() {
        let anchor = Anchor { time_ms: 100 * HOUR_MS, lag_ms: 0, uptime: uptime("a", 0) };
        assert!(anchor.doubts(1000 * HOUR_MS, uptime("b", 0)));
        for (wall, now) in [(101, uptime("b", 0)), (1000, uptime("b", 1)), (1000, uptime("a", 0)), (1000, None)] {
            assert!(!anchor.doubts(wall * HOUR_MS, now.clone()), "{wall} {now:?}");
        }
    }

    #[test]
    fn the_time_stays_behind_clocks_that_were_set_forward() {
        // At the stop, the time is 100 h, and the wall clocks show 172 h. The node is off for 2 h.
        let anchor = Anchor { time_ms: 100 * HOUR_MS, lag_ms: 72 * HOUR_MS, uptime: uptime("a", 5) };
        for (wall, now, has_ttls, passed, lag) in [
            (174, uptime("a", 7), true, 102, 72),
            (174, uptime("b", 1), true, 100, 72),
            (174, None, true, 100, 72),
            (174, uptime("a", 7), false, 102, 0),
            (174, uptime("b", 1), false, 100, 0),
            // The clock was set again meanwhile: forward by 50 h, and back to 1970.
            (224, uptime("a", 7), true, 102, 122),
            (224, uptime("a", 7), false, 102, 50),
            (0, uptime("a", 7), true, 102, 0),
        ] {
            assert_eq!(
                anchor.at(wall * HOUR_MS, now.clone(), has_ttls),
                (passed * HOUR_MS, lag * HOUR_MS),
                "{wall} {now:?}"
            );
        }
    }
}
