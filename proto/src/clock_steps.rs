//! The relation between the time of a cluster and the dates that people see.
//!
//! Stamps and deadlines count in the *time* of the cluster, which advances evenly and never goes back. If most clocks are set by
//! more than a few seconds, that time does not follow. The catalog notes a *step* instead, and clients add its offset:
//!
//! ```text
//! wall clocks   10:00   10:01   13:02   13:03      set forward by three hours
//! time          10:00   10:01   10:02   10:03      a TTL of an hour still lasts an hour
//! offset          0       0      3 h     3 h
//! date          10:00   10:01   13:02   13:03
//! ```

mod answers;

use serde::{Deserialize, Serialize};

/// A smaller difference between the wall clocks and the dates needs no step. The time makes up for this much in 100 s.
pub const SMALLEST_STEP_MS: u64 = 5000;
/// The most steps that a cluster keeps.
const STEPS: usize = 64;

/// A change of most wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    /// The time of the cluster from which the offset holds.
    pub from_ms: u64,
    /// How far dates are ahead of the time of the cluster.
    pub offset_ms: i64,
}

/// The steps of a cluster, oldest first. Before the first one, a time is its own date.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSteps(Vec<ClockStep>);

impl ClockSteps {
    /// Returns whether each time is its own date.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the step that holds now.
    #[must_use]
    pub fn last(&self) -> ClockStep {
        self.0.last().copied().unwrap_or_default()
    }

    /// Returns the date of the last step, and by how much it has set the dates forward.
    #[must_use]
    pub fn last_change(&self) -> Option<(u64, i64)> {
        let (last, earlier) = self.0.split_last()?;
        let before_ms = earlier.last().map_or(0, |step| step.offset_ms);
        // A restore adds a step although no clock was set.
        let change_ms = last.offset_ms.saturating_sub(before_ms);
        (change_ms.unsigned_abs() >= SMALLEST_STEP_MS).then(|| (self.date_of(last.from_ms), change_ms))
    }

    /// Returns the date that the clocks have shown at a time of the cluster, or will show. Both count milliseconds since 1970.
    #[must_use]
    pub fn date_of(&self, time_ms: u64) -> u64 {
        let step = self.0.iter().rev().find(|step| step.from_ms <= time_ms);
        time_ms.saturating_add_signed(step.map_or(0, |step| step.offset_ms))
    }

    /// Returns the latest time at which the clocks have shown a date. If they have skipped it, that is the time just before the step.
    #[must_use]
    pub fn time_of(&self, date_ms: u64) -> u64 {
        let mut last_ms = u64::MAX;
        for step in self.0.iter().rev() {
            let time_ms = date_ms.saturating_sub_signed(step.offset_ms);
            if time_ms >= step.from_ms {
                return time_ms.min(last_ms);
            }
            last_ms = step.from_ms.saturating_sub(1);
        }
        date_ms.min(last_ms)
    }

    /// Returns the steps after the clocks were set. If they return to an earlier offset, the steps since then were mistakes, and go.
    #[must_use]
    pub fn after(&self, step: ClockStep) -> ClockSteps {
        let is_same = |offset_ms: i64| offset_ms.abs_diff(step.offset_ms) <= SMALLEST_STEP_MS;
        match self.0.iter().rposition(|earlier| is_same(earlier.offset_ms)) {
            Some(position) => ClockSteps(self.0[..=position].to_vec()),
            None if is_same(0) => ClockSteps::default(),
            None => self.with(step),
        }
    }

    /// Returns the steps with a further one.
    #[must_use]
    pub fn with(&self, step: ClockStep) -> ClockSteps {
        let mut steps = Vec::from_iter(self.0.iter().copied().filter(|earlier| earlier.from_ms < step.from_ms));
        steps.drain(..steps.len().saturating_sub(STEPS));
        if steps.len() == STEPS {
            // Without the smallest step, the dates of the past change least.
            let change_ms = |at: &usize| steps[*at].offset_ms.abs_diff(steps[at - 1].offset_ms);
            steps.remove((1..STEPS).min_by_key(change_ms).unwrap_or(0));
        }
        steps.push(step);
        ClockSteps(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn step(from: u64, offset: i64) -> ClockStep {
        ClockStep { from_ms: from * HOUR_MS, offset_ms: offset * HOUR_MS.cast_signed() }
    }

    #[test]
    fn a_time_keeps_the_date_that_the_clocks_have_shown() {
        // At 10, the clocks are set forward by 3. At 20, they are set back by 5.
        let steps = ClockSteps::default().after(step(10, 3)).after(step(20, -2));
        assert_eq!([9, 10, 19, 20, 30].map(|time| steps.date_of(time * HOUR_MS) / HOUR_MS), [9, 13, 22, 18, 28]);
        assert_eq!(steps.last_change(), Some((18 * HOUR_MS, -5 * HOUR_MS.cast_signed())));

        // The clocks have shown 19 twice, and have skipped 11.
        assert_eq!([9, 14, 19].map(|date| steps.time_of(date * HOUR_MS) / HOUR_MS), [9, 11, 21]);
        assert_eq!(steps.time_of(11 * HOUR_MS), 10 * HOUR_MS - 1);
    }

    #[test]
    fn clocks_that_were_wrong_for_a_while_leave_no_step() {
        assert!(ClockSteps::default().after(step(10, 1000)).after(step(11, -7)).after(step(12, 0)).is_empty());

        let right = ClockSteps::default().after(step(10, 3));
        assert_eq!(right.after(step(20, 1000)).after(step(21, 3)), right);
    }

    #[test]
    fn the_smallest_step_goes_first() {
        let mut steps = ClockSteps::default();
        for number in 1..=STEPS as u64 + 1 {
            let offset = 10 * number.cast_signed() - if number == 7 { 9 } else { 0 };
            steps = steps.after(step(100 * number, offset));
        }
        assert_eq!(steps.0.len(), STEPS);
        assert_eq!([600, 700, 800].map(|time| steps.date_of(time * HOUR_MS) / HOUR_MS), [660, 760, 880]);
    }
}
