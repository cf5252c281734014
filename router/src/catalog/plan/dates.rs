//! Changes of the steps that give the time of the cluster its dates.

use duet_proto::{ClockStep, ClockSteps, Level};

use super::{Goal, Plan};
use crate::catalog::{Key, View};

/// Plans to note that most wall clocks were set.
pub(crate) fn follow_clocks(view: &View, step: ClockStep) -> Plan {
    let before = view.clock_steps();
    let after = before.after(step);
    let change_ms = after.last().offset_ms.saturating_sub(before.last().offset_ms);
    let plan = replace(view, after);
    // The last snapshot keeps its age. With a date in the future, it would hide that no further ones are saved.
    match &view.last_snapshot {
        Some(last) if change_ms != 0 => {
            plan.replace(Key::LastSnapshot, Some(last), &last.record.saturating_add_signed(change_ms))
        }
        _ => plan,
    }
}

/// Plans the time for a restore, and returns by how much the saved deadlines must move to keep their dates.
///
/// Saved stamps cannot move, and a stamp in the future would lengthen each new TTL of its namespace. So a cluster without
/// namespaces continues the saved time. Any other one keeps its own, because a jump would end its TTLs.
pub(crate) fn align(view: &View, saved: &ClockSteps, saved_date_ms: u64, now_ms: u64) -> (Plan, i64) {
    let own = view.clock_steps();
    let date_ms = own.date_of(now_ms);
    let saved_ms = saved.time_of(saved_date_ms);
    // The time that the saved cluster would have now. If its clocks were ahead, only the time of the snapshot is certain.
    let continued_ms = saved_ms.saturating_add(date_ms.saturating_sub(saved_date_ms));

    let is_empty = view.namespaces.keys().all(|name| name.is_system()) && view.restores.is_empty();
    if is_empty && view.cluster_level().level >= Level::NEWEST {
        let from_ms = continued_ms.max(now_ms);
        let step = ClockStep { from_ms, offset_ms: difference(date_ms, from_ms) };
        return (replace(view, saved.with(step)), difference(from_ms, continued_ms));
    }

    // If the saved stamps are in the future, writes continue after them. Earlier deadlines would then end values at once.
    let shift_ms = if saved_ms > now_ms { 0 } else { difference(now_ms, continued_ms) };
    (Plan::new(Goal::Done), shift_ms)
}

fn replace(view: &View, steps: ClockSteps) -> Plan {
    let plan = Plan::new(Goal::Done);
    if steps == view.clock_steps() { plan } else { plan.replace(Key::ClockSteps, view.clock_steps.as_ref(), &steps) }
}

fn difference(later_ms: u64, earlier_ms: u64) -> i64 {
    later_ms.wrapping_sub(earlier_ms).cast_signed()
}
