//! The time that the nodes of a cluster share. It is pure: both clocks of the machine and the
//! answers of the peers are arguments.
//!
//! Any wall clock may jump, drift, or be wrong from the start. So this time advances with the
//! machine's steady clock, and is never set by one wall clock alone:
//!
//! ```text
//! steady clock   0      10     20     30     40
//! wall clock     1000   1010   5020   5030   1040     4 s ahead for a while
//! shared time    1000   1010   1020   1030   1040
//! ```
//!
//! Nodes ask each other for their clocks. Half of the round trip bounds the error of an answer, so
//! each clock is known as an interval. The interval in which most clocks agree (Marzullo's
//! algorithm) decides:
//!
//! | situation | the shared time |
//! | --- | --- |
//! | a node starts, and a peer knows the shared time | is taken over |
//! | all nodes start | is the wall clock of most nodes less their [lag](SharedTime::note_lag), but not before most disks |
//! | the wall clocks of most nodes differ by a few seconds | follows them, 5 % faster or slower than the steady clock |
//! | they differ by more | continues, and a [step](SharedTime::due_step) lets the dates follow them |
//! | a machine was suspended: most peers have another shared time | is taken over |
//! | a node starts, and most nodes are silent | continues from the last time on its disk, so it is never ahead |
//! | most wall clocks disagree, or most nodes are silent | continues |
//!
//! So the time of a running cluster neither jumps nor goes back, whatever its wall clocks do. All
//! times are *offsets*: how far a clock is ahead of this machine's steady clock.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{ClockFault, ClockStep, ClockSteps, NodeId, Present, SMALLEST_STEP_MS};
use serde::{Deserialize, Serialize};

/// After this time, an answer says nothing about the peer's present clocks.
const VALID_MS: u64 = 30_000;
/// The other nodes have this long to answer a node that starts.
const ANSWERS_MS: u64 = 1500;
/// Nodes whose disks differ by less have stopped together.
const STOPPED_TOGETHER_MS: u64 = 60_000;
/// While time is corrected, it advances by one part in this many faster or slower.
const SLEW: u64 = 20;
/// Time is corrected for no more than this at once.
const PAUSE_MS: u64 = 1000;
/// How much two steady clocks may drift apart: one part in this many.
const STEADY_DRIFT: u64 = 1000;

/// The clocks of a node, as it tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The shared time, if the node knows it.
    pub time_ms: Option<u64>,
    /// The latest time that its disk had when it started.
    pub reached_ms: u64,
    /// The [lag](SharedTime::note_lag) of a node that does not know the shared time. It travels beside the other fields.
    #[serde(skip)]
    pub lag_ms: Option<i64>,
}

/// Whether a node knows the shared time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It does.
    Confirmed,
    /// The node has just started, and waits for the answers of the others.
    Comparing,
    /// Most other nodes have been silent since this node started. It continues from the last time on its disk.
    Silent,
    /// The clocks of the nodes disagree, and no majority decides.
    Disputed(ClockFault),
}

/// A peer, as far as its clocks are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    Silent,
    Heard(Sample),
}

/// The clocks of a peer at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    /// When the latest answer arrived, on the steady clock.
    heard_ms: u64,
    /// When the answer with these offsets arrived.
    at_ms: u64,
    error_ms: u64,
    wall: i64,
    time: Option<i64>,
    reached_ms: u64,
    lag_ms: Option<i64>,
}

/// An interval of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Interval {
    low: i64,
    high: i64,
}

/// The time that the nodes of a cluster share, as one of them knows it. It advances evenly whatever
/// the wall clocks do. A [`NodeClock`](super::NodeClock) has one.
#[derive(Clone, Debug)]
pub struct SharedTime {
    drift_ms: u64,
    /// The offset of the shared time, and the steady time up to which it was corrected.
    ahead: i64,
    corrected_ms: u64,
    /// Whether the node has compared clocks since its start, and when it began to.
    known: bool,
    started_ms: u64,
    /// Whether the other nodes have had the time to answer.
    waited: bool,
    /// The difference to other nodes, if no majority decides who is right.
    dispute: Option<ClockFault>,
    reached_ms: u64,
    lag_ms: Option<i64>,
    steps: ClockSteps,
    /// An offset that the shared time has reached for certain, by the disk.
    floor: Option<i64>,
    /// The offsets on which the wall clocks of most nodes agree.
    agreed: Option<Interval>,
    /// The same at the last time that they agreed.
    last_agreed: Option<Interval>,
    peers: BTreeMap<NodeId, Peer>,
    /// When each peer's first slow answer arrived, while this node did not know the time.
    slow_since_ms: BTreeMap<NodeId, u64>,
    follows_jumps: bool,
    /// Whether the node is a site. Only its centre sets its time then.
    has_centre: bool,
}

impl Interval {
    fn around(middle: i64, by_ms: u64) -> Interval {
        Interval { low: middle.saturating_sub_unsigned(by_ms), high: middle.saturating_add_unsigned(by_ms) }
    }

    fn overlaps(self, other: Interval) -> bool {
        self.low <= other.high && other.low <= self.high
    }

    fn middle(self) -> i64 {
        self.low + (self.high - self.low) / 2
    }

    fn distance(self, to: i64) -> u64 {
        to.clamp(self.low, self.high).abs_diff(to)
    }
}

impl Sample {
    fn is_within(&self, steady_ms: u64, age_ms: u64) -> bool {
        steady_ms.saturating_sub(self.heard_ms) <= age_ms
    }

    /// Returns whether two answers can come from clocks that did not jump in between.
    fn continues(&self, earlier: &Sample) -> bool {
        let within = self.error_ms + earlier.error_ms + (self.at_ms - earlier.at_ms) / STEADY_DRIFT + 1;
        let same = match (self.time, earlier.time) {
            (Some(now), Some(before)) => now.abs_diff(before) <= within,
            (now, before) => now == before,
        };
        same && self.wall.abs_diff(earlier.wall) <= within
    }
}

impl SharedTime {
    /// Starts with the wall clock's time, as a node without peers.
    #[must_use]
    pub fn new(wall_ms: u64, steady_ms: u64, drift_ms: u64) -> SharedTime {
        SharedTime {
            drift_ms,
            ahead: offset(wall_ms, steady_ms),
            corrected_ms: steady_ms,
            known: true,
            started_ms: steady_ms,
            waited: false,
            dispute: None,
            reached_ms: 0,
            lag_ms: Some(0),
            steps: ClockSteps::default(),
            floor: None,
            agreed: None,
            last_agreed: None,
            peers: BTreeMap::new(),
            slow_since_ms: BTreeMap::new(),
            follows_jumps: false,
            has_centre: false,
        }
    }

    /// Lets the time of a site ignore the wall clock. Until its centre tells the time, it continues from the disk.
    pub fn await_centre(&mut self) {
        self.has_centre = true;
        self.waited = true;
    }

    /// Returns whether the node is a site.
    #[must_use]
    pub fn has_centre(&self) -> bool {
        self.has_centre
    }

    /// Takes the time that the centre has told. The message was under way, so a somewhat earlier time says nothing.
    pub fn follow_centre(&mut self, time_ms: u64, steady_ms: u64) {
        let told = offset(time_ms, steady_ms);
        if !self.known || told > self.ahead || told.abs_diff(self.ahead) > SMALLEST_STEP_MS {
            self.ahead = told;
        }
        self.known = true;
    }

    /// Lets the time follow each jump of the wall clock. Only a planted bug does this.
    pub fn follow_jumps(&mut self) {
        self.follows_jumps = true;
    }

    /// Sets the other nodes of the cluster. The first ones are set at the start of this node. From
    /// then on, it does not know the shared time until it has compared clocks.
    pub fn set_peers(&mut self, nodes: &BTreeSet<NodeId>, starts: bool) {
        self.peers.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.peers.entry(*node).or_insert(Peer::Silent);
        }
        if starts {
            self.known = false;
            self.ahead = self.floor.unwrap_or(self.ahead);
        }
    }

    /// Notes the latest time on this node's disk.
    pub fn note_reached(&mut self, time_ms: u64) {
        self.reached_ms = self.reached_ms.max(time_ms);
        self.note_passed(time_ms);
    }

    /// Notes how far the shared time is behind this node's wall clock, as the node knows from before its start.
    ///
    /// If the time began at wall clocks that were set forward by three days, a value with a TTL of one day would end at once.
    /// `None` says that the node does not know it yet. The time then begins only if another node knows its lag.
    pub fn note_lag(&mut self, lag_ms: Option<i64>) {
        self.lag_ms = lag_ms;
    }

    /// Returns whether the node waits for a time service, without which it does not know its lag.
    #[must_use]
    pub fn awaits_time_service(&self) -> bool {
        !self.known && self.lag_ms.is_none() && !self.has_centre
    }

    /// Returns the steps that give the shared time its dates.
    #[must_use]
    pub fn steps(&self) -> &ClockSteps {
        &self.steps
    }

    /// Sets the steps of the catalog. If the last one begins in the future, a restore continues the time of its snapshot there.
    pub fn set_steps(&mut self, steps: ClockSteps, steady_ms: u64) {
        self.steps = steps;
        if self.is_before_last_step(self.ahead, steady_ms) {
            let begins = offset(self.steps.last().from_ms, steady_ms);
            self.ahead = begins;
            self.floor = Some(begins);
        }
    }

    /// Returns the step that the catalog needs, if the wall clocks of most nodes show another date.
    pub fn due_step(&mut self, wall_ms: u64, steady_ms: u64) -> Option<ClockStep> {
        let offset_ms = self.lag_ms(wall_ms, steady_ms).filter(|_| !self.has_centre)?;
        let from_ms = steady_ms.saturating_add_signed(self.ahead);
        let differs = offset_ms.abs_diff(self.steps.last().offset_ms) > SMALLEST_STEP_MS;
        let is_date = Present::is_set(from_ms.saturating_add_signed(offset_ms));
        (differs && is_date && self.dispute.is_none()).then_some(ClockStep { from_ms, offset_ms })
    }

    /// Returns how much more than `span_ms` the time will advance in that span, because it catches up with the wall clocks.
    pub fn gain_ms(&mut self, span_ms: u64, wall_ms: u64, steady_ms: u64) -> u64 {
        self.now_ms(wall_ms, steady_ms);
        let behind_ms = self.goal(offset(wall_ms, steady_ms)).saturating_sub(self.ahead).max(0).cast_unsigned();
        if behind_ms > self.drift_ms { behind_ms.min(span_ms / SLEW) } else { 0 }
    }

    /// Returns how far the wall clocks of most nodes are ahead of the shared time, if they agree.
    pub fn lag_ms(&mut self, wall_ms: u64, steady_ms: u64) -> Option<i64> {
        self.now_ms(wall_ms, steady_ms);
        if self.has_centre {
            return self.known.then_some(0);
        }
        Some(self.goal_of(offset(wall_ms, steady_ms)).filter(|_| self.known)?.saturating_sub(self.ahead))
    }

    /// Returns the date for certificates. Other programs check these by real clocks, so it follows the wall clocks of most nodes
    /// at once.
    pub fn present(&mut self, wall_ms: u64, steady_ms: u64) -> Present {
        let time_ms = self.now_ms(wall_ms, steady_ms);
        let date_ms = self.steps.date_of(time_ms);
        let Some(agreed) = self.last_agreed else {
            // A node that starts alone is behind by its downtime, which only its wall clock knows.
            return if self.known || self.has_centre {
                Present::between(date_ms, wall_ms)
            } else {
                Present::between(date_ms.max(wall_ms), date_ms.min(wall_ms))
            };
        };

        let is_among = agreed.distance(offset(wall_ms, steady_ms)) <= self.drift_ms / 2;
        let agreed_ms = if is_among { wall_ms } else { steady_ms.saturating_add_signed(agreed.middle()) };
        match self.agreed {
            _ if !Present::is_set(agreed_ms) => Present::between(wall_ms, date_ms),
            Some(_) => Present::at(agreed_ms),
            // All clocks may have been so far ahead that the nodes refuse each other. Each node must notice the correction alone.
            None => Present::between(agreed_ms, wall_ms),
        }
    }

    /// Notes a time that has passed. Until the node knows the shared time, it continues from the latest such one.
    pub fn note_passed(&mut self, time_ms: u64) {
        if time_ms == 0 {
            return;
        }
        let passed = offset(time_ms, self.corrected_ms);
        if !self.known {
            self.ahead = if self.floor.is_some() { self.ahead.max(passed) } else { passed };
        }
        self.floor = self.floor.max(Some(passed));
    }

    /// Returns whether the time has passed for certain, although it may be behind.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.standing() == Standing::Confirmed || self.standing() == Standing::Silent && self.floor.is_some()
    }

    /// Returns whether this is known to be the time of the cluster.
    #[must_use]
    pub fn standing(&self) -> Standing {
        match self.dispute {
            Some(fault) => Standing::Disputed(fault),
            None if self.known => Standing::Confirmed,
            None if self.waited => Standing::Silent,
            None => Standing::Comparing,
        }
    }

    /// Returns the shared time.
    pub fn now_ms(&mut self, wall_ms: u64, steady_ms: u64) -> u64 {
        if cfg!(debug_assertions) && self.follows_jumps {
            self.known = true;
            self.dispute = None;
            return wall_ms;
        }
        // After a long pause, only its last second counts: the clocks may have jumped just now.
        self.corrected_ms = self.corrected_ms.max(steady_ms.saturating_sub(PAUSE_MS));
        let most = (steady_ms.saturating_sub(self.corrected_ms) / SLEW).cast_signed();
        if most > 0 {
            let wrong = self.goal(offset(wall_ms, steady_ms)).saturating_sub(self.ahead);
            self.ahead = self.ahead.saturating_add(wrong.clamp(-most, most));
            self.corrected_ms += most.cast_unsigned() * SLEW;
        }
        steady_ms.saturating_add_signed(self.ahead)
    }

    /// Returns the same time as [`Self::now_ms`] if no correction is due, so that the wall clock need not be read.
    pub(super) fn uncorrected_ms(&self, steady_ms: u64) -> Option<u64> {
        let is_due =
            steady_ms.saturating_sub(self.corrected_ms) >= SLEW || cfg!(debug_assertions) && self.follows_jumps;
        (!is_due).then(|| steady_ms.saturating_add_signed(self.ahead))
    }

    /// Returns what this node tells a peer.
    pub fn reading(&mut self, wall_ms: u64, steady_ms: u64) -> Reading {
        let time_ms = self.now_ms(wall_ms, steady_ms);
        let lag_ms = if self.known { Some(0) } else { self.lag_ms };
        Reading { wall_ms, time_ms: self.known.then_some(time_ms), reached_ms: self.reached_ms, lag_ms }
    }

    /// Notes the answer of a peer to a question that was sent at `asked_ms`.
    pub fn note(&mut self, node: NodeId, asked_ms: u64, steady_ms: u64, reading: Reading) {
        // The answer was written at some time between the question and now.
        let error_ms = steady_ms.saturating_sub(asked_ms).div_ceil(2);
        if !self.known && error_ms > self.drift_ms / 2 && !self.stays_slow(node, asked_ms, steady_ms) {
            return;
        }

        let Some(peer) = self.peers.get_mut(&node) else { return };
        let written_ms = steady_ms.saturating_sub(error_ms);
        let mut sample = Sample {
            heard_ms: steady_ms,
            at_ms: steady_ms,
            error_ms,
            wall: offset(reading.wall_ms, written_ms),
            time: reading.time_ms.map(|time_ms| offset(time_ms, written_ms)),
            reached_ms: reading.reached_ms,
            lag_ms: reading.lag_ms,
        };
        // A busy machine answers late. An earlier answer is then more exact, if no clock has jumped.
        if let Peer::Heard(before) = *peer
            && steady_ms - before.at_ms <= VALID_MS
            && sample.continues(&before)
            && before.error_ms + (steady_ms - before.at_ms) / STEADY_DRIFT < error_ms
        {
            sample = Sample { heard_ms: steady_ms, ..before };
        }
        *peer = Peer::Heard(sample);
    }

    /// Notes a slow answer, and returns whether its question was sent just after another slow answer had arrived.
    /// Then the link is slow, and no better answer will come. Otherwise the peer may only have been paused.
    fn stays_slow(&mut self, node: NodeId, asked_ms: u64, steady_ms: u64) -> bool {
        let since_ms = self.slow_since_ms.entry(node).or_insert(steady_ms);
        if asked_ms > *since_ms + ANSWERS_MS {
            *since_ms = steady_ms;
        }
        asked_ms >= *since_ms
    }

    /// Notes the clock that a message of a peer carried. It counts only if both nodes continue from their disks.
    pub fn note_message(&mut self, node: NodeId, steady_ms: u64, time_ms: u64) {
        // Otherwise the one with the longer downtime would refuse the stamps of the other.
        if self.standing() == Standing::Silent
            && self.floor.is_some()
            && matches!(self.peers.get(&node), Some(Peer::Heard(Sample { time: None, .. })))
        {
            self.ahead = self.ahead.max(offset(time_ms, steady_ms));
        }
    }

    /// Compares the clocks of all nodes.
    pub fn compare(&mut self, wall_ms: u64, steady_ms: u64) {
        self.now_ms(wall_ms, steady_ms);
        if self.has_centre {
            return;
        }
        self.waited = steady_ms - self.started_ms >= ANSWERS_MS;
        let wall = offset(wall_ms, steady_ms);
        let half = self.drift_ms / 2;
        let heard = self.samples(steady_ms, VALID_MS);
        let nodes = self.peers.len() + 1;
        let majority = nodes / 2 + 1;
        let around = |middle, error_ms| Interval::around(middle, half + error_ms);

        let walls_of = |samples: &[Sample]| -> Vec<Interval> {
            samples.iter().map(|sample| around(sample.wall, sample.error_ms)).chain([around(wall, 0)]).collect()
        };
        // The time begins only with clocks that agree now. Two that are wrong one after the other are no majority.
        let walls = if self.known { walls_of(&heard) } else { walls_of(&self.samples(steady_ms, ANSWERS_MS)) };
        let (agree, common) = most_common(&walls, wall);
        self.agreed = (agree >= majority).then_some(common);
        self.last_agreed = self.agreed.or(self.last_agreed);

        let times = heard.iter().filter_map(|sample| Some(around(sample.time?, sample.error_ms)));
        let times: Vec<Interval> = times.filter(|time| !self.is_before_last_step(time.high, steady_ms)).collect();
        // If the peers have several times, the one that is nearer to the wall clocks is right.
        let near = self.agreed.map_or(self.ahead, |agreed| self.time_at(agreed.middle()));
        if !self.known {
            if !times.is_empty() {
                self.take_over(most_common(&times, near).1, wall);
            } else if self.agreed.is_some() {
                self.begin(&heard, majority, wall, steady_ms);
            } else {
                let walls = walls_of(&heard);
                let with_own = walls.iter().filter(|other| other.overlaps(around(wall, 0))).count();
                let differs_ms = heard.iter().map(|sample| sample.wall.abs_diff(wall)).max().unwrap_or(0);
                // A minority that continues from its disks does not use its wall clocks.
                let uses_walls = walls.len() >= majority || self.floor.is_none();
                self.dispute = (uses_walls && with_own * 2 <= walls.len()).then(|| self.fault(differs_ms));
            }
            return;
        }
        let own = around(self.ahead, 0);
        let mut all = times;
        all.push(own);
        let (most, common) = most_common(&all, near);
        let (with_own, _) = most_common(&all, self.ahead);
        if common.overlaps(own) {
            self.dispute = None;
        } else if most > with_own || self.agreed.is_some() {
            self.take_over(common, wall);
        } else {
            self.dispute = Some(self.fault(common.distance(self.ahead)));
        }
    }

    /// Returns the answers that are at most `age_ms` old.
    fn samples(&self, steady_ms: u64, age_ms: u64) -> Vec<Sample> {
        let samples = self.peers.values().filter_map(|peer| match peer {
            Peer::Heard(sample) => Some(sample).filter(|sample| sample.is_within(steady_ms, age_ms)),
            Peer::Silent => None,
        });
        samples.copied().collect()
    }

    /// Takes over the time of the peers. A wall clock that agrees with it is more exact.
    fn take_over(&mut self, time: Interval, wall: i64) {
        let wall = self.time_at(wall);
        let agrees = time.distance(wall) == 0 || time.middle().abs_diff(wall) <= self.drift_ms / 2;
        self.ahead = if agrees { wall } else { time.middle() };
        self.known = true;
        self.dispute = None;
    }

    /// Begins the shared time of a cluster in which no node knows it.
    fn begin(&mut self, heard: &[Sample], majority: usize, wall: i64, steady_ms: u64) {
        let mut reached: Vec<u64> = heard.iter().map(|sample| sample.reached_ms).collect();
        reached.push(self.reached_ms);
        reached.sort_unstable_by(|a, b| b.cmp(a));
        // All clocks may have been ahead before. New stamps must follow those of that time.
        let reached = reached.get(majority - 1).map_or(i64::MIN, |reached_ms| offset(*reached_ms, steady_ms));

        // A lag is relative to one wall clock, so it counts only if that clock agrees with the others.
        let agrees =
            |wall, error_ms| self.agreed.is_some_and(|all| all.distance(wall) <= self.drift_ms / 2 + error_ms);
        let others = heard.iter().filter(|sample| agrees(sample.wall, sample.error_ms));
        let mut lags = Vec::from_iter(others.map(|sample| (sample.reached_ms, sample.lag_ms)));
        lags.extend(agrees(wall, 0).then_some((self.reached_ms, self.lag_ms)));

        // A node that has stopped long before the others would take their last days for downtime.
        let latest_ms = lags.iter().map(|(reached_ms, _)| *reached_ms).max().unwrap_or(0);
        lags.retain(|(reached_ms, _)| latest_ms - reached_ms <= STOPPED_TOGETHER_MS);
        let lag_ms = lags.iter().map(|(_, lag_ms)| *lag_ms).max().unwrap_or(Some(self.steps.last().offset_ms));

        self.dispute = None;
        if let Some(lag_ms) = lag_ms {
            self.ahead = self.goal_of(wall).unwrap_or(wall).saturating_sub(lag_ms).max(reached);
            self.known = true;
        }
    }

    fn fault(&self, differs_ms: u64) -> ClockFault {
        ClockFault { ahead_ms: differs_ms, allowed_ms: self.drift_ms }
    }

    /// Returns the offset to which the shared time moves.
    fn goal(&self, wall: i64) -> i64 {
        let (goal, most_ms) = match self.goal_of(wall) {
            _ if self.has_centre => return self.ahead,
            Some(agreed) => (self.time_at(agreed), SMALLEST_STEP_MS),
            // Without a majority, it follows the wall clock only as far as clocks may differ anyway.
            None => (self.time_at(wall), self.drift_ms),
        };
        if goal.abs_diff(self.ahead) <= most_ms { goal } else { self.ahead }
    }

    /// Returns the offset on which the wall clocks of most nodes agree: this node's wall clock if it is one of them.
    fn goal_of(&self, wall: i64) -> Option<i64> {
        let agreed = self.agreed?;
        let own = Interval::around(wall, self.drift_ms / 2);
        let date = self.ahead.saturating_add(self.steps.last().offset_ms);
        Some(if agreed.overlaps(own) { wall } else { date.clamp(agreed.low, agreed.high) })
    }

    /// Returns the offset of the time that has a wall clock as its date.
    fn time_at(&self, wall: i64) -> i64 {
        wall.saturating_sub(self.steps.last().offset_ms)
    }

    fn is_before_last_step(&self, time: i64, steady_ms: u64) -> bool {
        steady_ms.saturating_add_signed(time).saturating_add(SMALLEST_STEP_MS) < self.steps.last().from_ms
    }
}

fn offset(time_ms: u64, steady_ms: u64) -> i64 {
    time_ms.cast_signed().wrapping_sub(steady_ms.cast_signed())
}

/// Returns how many intervals have a common part at most, and that part. Of several, it is the one
/// that is nearest to `near`.
fn most_common(intervals: &[Interval], near: i64) -> (usize, Interval) {
    let parts = intervals.iter().map(|first| {
        // Each largest common part begins where one of the intervals begins.
        let shared = intervals.iter().filter(|other| other.low <= first.low && first.low <= other.high);
        let high = shared.clone().map(|other| other.high).min().unwrap_or(first.high);
        (shared.count(), Interval { low: first.low, high })
    });
    let best = parts.max_by_key(|(count, part)| (*count, std::cmp::Reverse(part.distance(near))));
    best.unwrap_or((0, Interval { low: near, high: near }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DRIFT_MS: u64 = 500;
    const HOUR_MS: i64 = 3_600_000;
    /// The true time at the start of a test.
    const START_MS: u64 = 1_800_000_000_000;

    /// Nodes that ask each other once a second.
    struct Cluster {
        now_ms: u64,
        nodes: Vec<Node>,
    }

    struct Node {
        time: SharedTime,
        /// The error of the wall clock.
        wrong_ms: i64,
        /// The steady clock begins anywhere.
        begun_ms: u64,
        up: bool,
    }

    impl Cluster {
        fn start(wrong_ms: &[i64]) -> Cluster {
            let mut cluster = Cluster { now_ms: 0, nodes: Vec::new() };
            for (id, wrong_ms) in wrong_ms.iter().enumerate() {
                let begun_ms = HOUR_MS.cast_unsigned() * (id as u64 + 2);
                let time = SharedTime::new(0, 0, DRIFT_MS);
                cluster.nodes.push(Node { time, wrong_ms: *wrong_ms, begun_ms, up: true });
            }
            (0..wrong_ms.len()).for_each(|id| cluster.restart(id));
            cluster
        }

        fn restart(&mut self, id: usize) {
            let (wall_ms, steady_ms) = self.clocks(id);
            let others =
                (0..self.nodes.len()).filter(|other| *other != id).map(|other| NodeId(other as u32)).collect();
            let reached_ms = self.nodes[id].time.now_ms(wall_ms, steady_ms);
            let mut time = SharedTime::new(wall_ms, steady_ms, DRIFT_MS);
            time.set_peers(&others, true);
            if self.now_ms > 0 {
                time.note_reached(reached_ms);
            }
            self.nodes[id].time = time;
            self.nodes[id].up = true;
        }

        fn clocks(&self, id: usize) -> (u64, u64) {
            let node = &self.nodes[id];
            ((START_MS + self.now_ms).saturating_add_signed(node.wrong_ms), node.begun_ms + self.now_ms)
        }

        /// Lets node 0 ask node 1 every 50 ms, and hear the first `count` answers. `delays` gives the time of the question and of the answer.
        fn ask_slowly(&mut self, count: u64, delays: impl Fn(u64) -> (u64, u64)) {
            let first_ms = self.now_ms;
            for number in 0..count {
                let (there_ms, back_ms) = delays(number * 50);
                self.now_ms = first_ms + number * 50;
                let (_, asked_ms) = self.clocks(0);

                self.now_ms += there_ms;
                let (wall_ms, steady_ms) = self.clocks(1);
                let reading = self.nodes[1].time.reading(wall_ms, steady_ms);

                self.now_ms += back_ms;
                let (wall_ms, steady_ms) = self.clocks(0);
                self.nodes[0].time.note(NodeId(1), asked_ms, steady_ms, reading);
                self.nodes[0].time.compare(wall_ms, steady_ms);
            }
        }

        fn pass(&mut self, seconds: u64) {
            for _ in 0..seconds {
                self.now_ms += 1000;
                for asks in 0..self.nodes.len() {
                    let (wall_ms, steady_ms) = self.clocks(asks);
                    for answers in (0..self.nodes.len()).filter(|answers| *answers != asks) {
                        if self.nodes[asks].up && self.nodes[answers].up {
                            let (wall_ms, steady_ms) = self.clocks(answers);
                            let reading = self.nodes[answers].time.reading(wall_ms, steady_ms);
                            let (_, steady_ms) = self.clocks(asks);
                            self.nodes[asks].time.note(NodeId(answers as u32), steady_ms, steady_ms, reading);
                        }
                    }
                    self.nodes[asks].time.compare(wall_ms, steady_ms);
                }
            }
        }

        /// Returns how far the shared time of a node is ahead of the true time.
        fn ahead(&mut self, id: usize) -> i64 {
            let (wall_ms, steady_ms) = self.clocks(id);
            self.nodes[id].time.now_ms(wall_ms, steady_ms).cast_signed() - (START_MS + self.now_ms).cast_signed()
        }

        fn due_step(&mut self) -> Option<ClockStep> {
            let (wall_ms, steady_ms) = self.clocks(0);
            self.nodes[0].time.due_step(wall_ms, steady_ms)
        }

        fn set_step(&mut self, id: usize, step: ClockStep) {
            let (_, steady_ms) = self.clocks(id);
            self.nodes[id].time.set_steps(ClockSteps::default().with(step), steady_ms);
        }

        fn standing(&self, id: usize) -> Standing {
            self.nodes[id].time.standing()
        }
    }

    #[test]
    fn a_jump_of_any_clock_or_of_all_is_not_followed() {
        for jumps in [&[0][..], &[0, 1], &[0, 1, 2]] {
            for by_ms in [HOUR_MS, -HOUR_MS] {
                let mut cluster = Cluster::start(&[0, 100, -100]);
                cluster.pass(5);
                jumps.iter().for_each(|id| cluster.nodes[*id].wrong_ms += by_ms);
                cluster.pass(15);
                for id in 0..3 {
                    let ahead = cluster.ahead(id);
                    assert!(ahead.abs() <= 110, "{jumps:?}: node {id} is {ahead} ms ahead");
                    assert_eq!(cluster.standing(id), Standing::Confirmed);
                }
                jumps.iter().for_each(|id| cluster.nodes[*id].wrong_ms -= by_ms);
                cluster.pass(30);
                assert!((0..3).all(|id| cluster.ahead(id).abs() <= 110));
            }
        }
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_takes_over_the_time_of_its_peers() {
        for running in [1, 2] {
            let mut cluster = Cluster::start(&[0, 0, 0]);
            cluster.pass(5);
            cluster.nodes[1].up = running == 2;
            cluster.nodes[2].wrong_ms = HOUR_MS;
            cluster.restart(2);
            assert_eq!(cluster.standing(2), Standing::Comparing);
            cluster.pass(1);
            assert_eq!((cluster.standing(2), cluster.ahead(2)), (Standing::Confirmed, 0));
            assert_eq!(cluster.ahead(0), 0);
        }
    }

    /// Returns a cluster whose node 0 has just started with this error of its wall clock.
    fn restarted(wrong_ms: i64) -> Cluster {
        let mut cluster = Cluster::start(&[0, 0, 0]);
        cluster.pass(5);
        cluster.nodes[0].wrong_ms = wrong_ms;
        cluster.restart(0);
        cluster
    }

    #[test]
    fn a_node_that_starts_does_not_take_the_time_from_answers_that_a_pause_has_delayed() {
        for wrong_ms in [0, 1000, HOUR_MS] {
            let mut cluster = restarted(wrong_ms);

            // Twice, the peer is paused for 3 s, answers the waiting questions at once, and is cut off.
            for _ in 0..2 {
                cluster.ask_slowly(20, |asked_ms| (3000 - asked_ms, 0));
                assert_eq!(cluster.standing(0), Standing::Silent);
                cluster.now_ms += 10_000;
            }

            cluster.pass(1);
            assert_eq!((cluster.standing(0), cluster.ahead(0)), (Standing::Confirmed, 0));
        }
    }

    #[test]
    fn a_node_that_starts_behind_a_slow_link_learns_the_time() {
        // A right wall clock is more exact than an answer whose delay is all in one direction.
        for (wrong_ms, delays) in [(HOUR_MS, (1000, 1000)), (0, (2000, 0)), (0, (0, 2000))] {
            let mut cluster = restarted(wrong_ms);
            cluster.ask_slowly(41, |_| delays);
            assert_eq!((cluster.standing(0), cluster.ahead(0)), (Standing::Confirmed, 0), "{delays:?}");
        }
    }

    #[test]
    fn a_node_that_starts_alone_continues_from_its_disk_whatever_its_wall_clock_says() {
        for wrong_ms in [HOUR_MS, 0, -HOUR_MS] {
            let mut cluster = Cluster::start(&[0, 0, 0]);
            cluster.pass(5);
            (0..2).for_each(|id| cluster.nodes[id].up = false);
            cluster.nodes[2].wrong_ms = wrong_ms;
            cluster.restart(2);
            // The node was down for ten minutes, which neither its disk nor its steady clock has counted.
            cluster.now_ms += 600_000;
            cluster.nodes[2].begun_ms -= 600_000;
            assert!(!cluster.nodes[2].time.has_passed());

            cluster.pass(10);
            assert_eq!((cluster.standing(2), cluster.ahead(2)), (Standing::Silent, -600_000));
            assert!(cluster.nodes[2].time.has_passed());

            cluster.nodes[0].up = true;
            cluster.pass(2);
            assert_eq!((cluster.standing(2), cluster.ahead(2)), (Standing::Confirmed, 0));
        }
    }

    #[test]
    fn a_restart_of_all_nodes_keeps_the_lag_that_any_of_them_knows() {
        let mut cluster = Cluster::start(&[-HOUR_MS; 3]);
        cluster.pass(2);
        cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = 0);
        cluster.pass(2);
        let (wall_ms, steady_ms) = cluster.clocks(0);
        let lag_ms = cluster.nodes[0].time.lag_ms(wall_ms, steady_ms).unwrap();
        let before = cluster.ahead(0);
        assert!(lag_ms > HOUR_MS - 1000);

        // Node 2 has a wrong clock, so its lag says nothing.
        cluster.nodes[2].wrong_ms = 50 * HOUR_MS;
        (0..3).for_each(|id| cluster.restart(id));
        cluster.nodes[1].time.note_lag(Some(lag_ms));
        cluster.nodes[2].time.note_lag(Some(51 * HOUR_MS));
        cluster.now_ms += 600_000;
        cluster.pass(2);
        for id in 0..3 {
            assert!((cluster.ahead(id) - before).abs() < 500, "node {id} is {} ms ahead", cluster.ahead(id));
        }
    }

    #[test]
    fn the_time_begins_when_one_agreeing_clock_is_confirmed() {
        let mut cluster = Cluster::start(&[0; 3]);
        cluster.pass(2);

        // All machines boot with a clock that is an hour ahead, and wait for their time service.
        for id in 0..3 {
            cluster.restart(id);
            cluster.nodes[id].wrong_ms = HOUR_MS;
            cluster.nodes[id].time.note_lag(None);
        }
        cluster.pass(5);
        assert_eq!([0, 1, 2].map(|id| (cluster.standing(id), cluster.ahead(id))), [(Standing::Silent, 0); 3]);

        // The first corrected clock is in the minority.
        cluster.nodes[0].wrong_ms = 0;
        cluster.nodes[0].time.note_lag(Some(0));
        cluster.pass(3);
        assert_eq!(cluster.standing(0), Standing::Silent);

        cluster.nodes[1].wrong_ms = 0;
        cluster.pass(2);
        assert_eq!([0, 1, 2].map(|id| (cluster.standing(id), cluster.ahead(id))), [(Standing::Confirmed, 0); 3]);
    }

    #[test]
    fn the_date_for_certificates_is_that_of_most_clocks_and_widens_without_them() {
        let mut cluster = Cluster::start(&[0, 0, 0]);
        cluster.pass(2);
        let hours_ahead = |cluster: &mut Cluster| {
            let (wall_ms, steady_ms) = cluster.clocks(0);
            let Present { earliest, likely, latest } = cluster.nodes[0].time.present(wall_ms, steady_ms);
            let now = ((START_MS + cluster.now_ms) / 1000).cast_signed();
            [earliest, likely, latest].map(|time| (time - now + 1800).div_euclid(3600))
        };

        cluster.nodes[0].wrong_ms = 9 * HOUR_MS;
        assert_eq!(hours_ahead(&mut cluster), [0; 3]);
        cluster.nodes[1].wrong_ms = 9 * HOUR_MS;
        cluster.pass(1);
        assert_eq!(hours_ahead(&mut cluster), [9; 3]);

        // The nodes lose their connections, and the clock is corrected.
        (1..3).for_each(|id| cluster.nodes[id].up = false);
        cluster.pass(40);
        cluster.nodes[0].wrong_ms = 0;
        assert_eq!(hours_ahead(&mut cluster), [0, 9, 9]);

        // The machine boots in 1970.
        cluster.restart(0);
        cluster.nodes[0].wrong_ms = -START_MS.cast_signed();
        assert_eq!(hours_ahead(&mut cluster), [0; 3]);
    }

    #[test]
    fn most_clocks_decide_when_all_nodes_start() {
        let mut cluster = Cluster::start(&[HOUR_MS, 200, -100]);
        cluster.pass(2);
        assert_eq!([0, 1, 2].map(|id| cluster.standing(id)), [Standing::Confirmed; 3]);
        assert!((0..3).all(|id| cluster.ahead(id).abs() <= 300));
        // Two clocks that differ: neither is known to be right, until they agree.
        let mut cluster = Cluster::start(&[HOUR_MS, 0]);
        cluster.pass(2);
        let fault = ClockFault { ahead_ms: HOUR_MS.cast_unsigned(), allowed_ms: DRIFT_MS };
        assert_eq!([0, 1].map(|id| cluster.standing(id)), [Standing::Disputed(fault); 2]);
        cluster.nodes[0].wrong_ms = 0;
        cluster.pass(2);
        assert_eq!([0, 1].map(|id| (cluster.standing(id), cluster.ahead(id))), [(Standing::Confirmed, 0); 2]);
    }

    #[test]
    fn clocks_that_are_wrong_one_after_the_other_are_no_majority() {
        let mut cluster = Cluster::start(&[0, HOUR_MS, 0]);
        cluster.nodes[2].up = false;
        cluster.pass(1);
        cluster.nodes[1].up = false;
        cluster.pass(2);
        assert!(matches!(cluster.standing(0), Standing::Disputed(_)));
        cluster.nodes[0].wrong_ms = HOUR_MS;
        cluster.pass(1);
        assert_eq!(cluster.standing(0), Standing::Silent);
        cluster.nodes[0].wrong_ms = 0;
        cluster.nodes[2].up = true;
        cluster.pass(2);
        assert_eq!([0, 2].map(|id| (cluster.standing(id), cluster.ahead(id))), [(Standing::Confirmed, 0); 2]);
    }

    #[test]
    fn a_lone_node_compares_in_vain() {
        let mut cluster = Cluster::start(&[0, 0, 0]);
        cluster.nodes[1].up = false;
        cluster.nodes[2].up = false;
        cluster.pass(1);
        assert_eq!(cluster.standing(0), Standing::Comparing);
        cluster.pass(60);
        assert_eq!(cluster.standing(0), Standing::Silent);
    }

    #[test]
    fn time_does_not_go_back_after_all_clocks_were_ahead() {
        let mut cluster = Cluster::start(&[HOUR_MS; 3]);
        cluster.pass(10);
        cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = 0);
        // Also if all nodes restart: their disks have the time.
        for restart in [false, true] {
            let before = cluster.ahead(0) + cluster.now_ms.cast_signed();
            if restart {
                (0..3).for_each(|id| cluster.restart(id));
            }
            cluster.pass(100);
            for id in 0..3 {
                let after = cluster.ahead(id) + cluster.now_ms.cast_signed();
                assert!((before + 99_000..=before + 100_000).contains(&after), "{before} {after}");
            }
        }
    }

    #[test]
    fn after_a_step_the_time_follows_small_corrections_again() {
        for wrong_ms in [HOUR_MS, -HOUR_MS] {
            let mut cluster = Cluster::start(&[wrong_ms; 3]);
            cluster.pass(2);
            assert_eq!(cluster.due_step(), None);

            cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = 0);
            cluster.pass(2);
            let step = cluster.due_step().unwrap();
            assert_eq!(step.offset_ms, -wrong_ms);
            (0..3).for_each(|id| cluster.set_step(id, step));

            cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = 2000);
            cluster.pass(45);
            assert_eq!(cluster.due_step(), None);
            assert!((0..3).all(|id| cluster.ahead(id) == wrong_ms + 2000));
        }
    }

    #[test]
    fn clocks_without_a_battery_cause_no_step() {
        let mut cluster = Cluster::start(&[0; 3]);
        cluster.pass(2);
        cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = -START_MS.cast_signed());
        cluster.pass(2);
        assert_eq!(cluster.due_step(), None);
    }

    #[test]
    fn a_node_that_continues_the_time_of_a_snapshot_does_not_return_to_that_of_its_peers() {
        let mut cluster = Cluster::start(&[0; 3]);
        cluster.pass(2);
        let from_ms = START_MS + cluster.now_ms + HOUR_MS.cast_unsigned();
        cluster.set_step(0, ClockStep { from_ms, offset_ms: -HOUR_MS });
        cluster.pass(3);
        assert_eq!([0, 1].map(|id| cluster.ahead(id)), [HOUR_MS, 0]);
    }

    #[test]
    fn the_lag_of_a_node_that_has_stopped_long_before_does_not_count() {
        let mut cluster = Cluster::start(&[0; 3]);
        cluster.pass(2);
        cluster.restart(0);
        cluster.nodes[0].up = false;
        cluster.pass(3600);

        // Node 0 takes the hour for a clock that was set. Node 2 stays down.
        cluster.nodes[0].time.note_lag(Some(HOUR_MS));
        cluster.nodes[0].up = true;
        cluster.restart(1);
        cluster.nodes[2].up = false;
        cluster.pass(2);
        assert_eq!([0, 1].map(|id| cluster.ahead(id)), [0, 0]);
    }

    #[test]
    fn a_machine_that_was_suspended_takes_over_the_time_of_its_peers() {
        for nodes in [2, 3] {
            let mut cluster = Cluster::start(&vec![0; nodes]);
            cluster.pass(5);
            cluster.nodes[0].up = false;
            cluster.pass(3600);
            // Its steady clock stood still.
            cluster.nodes[0].begun_ms -= HOUR_MS.cast_unsigned();
            cluster.nodes[0].up = true;
            cluster.pass(1);
            assert!((0..nodes).all(|id| cluster.ahead(id) == 0), "{nodes} nodes");
        }
    }

    proptest! {
        /// Whatever the wall clocks do, the times of all nodes stay close together and advance evenly.
        #[test]
        fn times_advance_evenly_and_stay_close(
            nodes in 1usize..6,
            steps in prop::collection::vec((any::<prop::sample::Index>(), -2 * HOUR_MS..2 * HOUR_MS, 0u8..4, 1u64..40), 1..40),
        ) {
            let mut cluster = Cluster::start(&vec![0; nodes]);
            cluster.pass(3);
            for (node, wrong_ms, kind, seconds) in steps {
                let id = node.index(nodes);
                match kind {
                    0 => cluster.nodes[id].wrong_ms = 0,
                    1 => cluster.nodes.iter_mut().for_each(|node| node.wrong_ms = wrong_ms),
                    // A node learns the time from the others, so one of them must run.
                    2 if nodes > 1 => cluster.restart(id),
                    _ => cluster.nodes[id].wrong_ms = wrong_ms,
                }
                let before: Vec<i64> = (0..nodes).map(|id| cluster.ahead(id)).collect();
                cluster.pass(seconds);
                // A node whose time differs a little more than allowed takes a small step.
                let most = (seconds * 1000 / SLEW + 2 * DRIFT_MS).cast_signed();
                for (other, before) in before.into_iter().enumerate() {
                    let moved = cluster.ahead(other) - before;
                    prop_assert!(moved.abs() <= most || kind == 2 && other == id, "{moved} in {seconds} s");
                    prop_assert!(cluster.ahead(other).abs_diff(cluster.ahead(0)) <= 2 * DRIFT_MS);
                }
            }
        }
    }
}
