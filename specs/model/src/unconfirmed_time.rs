//! The time of a node that restarts while it is cut off, so that no peer can confirm its clock.
//!
//! The cluster's time is the real time, and the steady clock does not drift. The wall clock may be right, ahead or behind
//! whenever the node looks at it. The node may restart any number of times, after any downtime. Values do not affect each
//! other, so there is one. A stamp is a time with a counter, so the node can write unless its time is below that on its disk.
//! Once the link is back, the peers hold the same value and have the same time as the node.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
};

/// A property.
pub const WRITES: &str = "the node can write with a stamp above those on its disk";
/// A property.
pub const ACCEPTED: &str = "no stamp is ahead of the cluster's time";
/// A property.
pub const NOT_EARLY: &str = "no value ends before its TTL has passed";
/// A property.
pub const ENDS: &str = "a value ends when the node has run for its TTL";
/// A property.
pub const STAYS_ENDED: &str = "a value that has ended does not return";
/// A property.
pub const CONFIRM: &str = "the node's time can be confirmed";

const TTL: u8 = 2;
/// The error of a wrong wall clock.
const ERROR: u8 = 2;
/// The first time. A clock that is behind shows 0 then.
const START: u8 = ERROR;

/// The model.
#[derive(Clone, Debug)]
pub struct UnconfirmedTime {
    /// The units of time that pass.
    pub ticks: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The cluster's time and the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    now: u8,
    /// The node's time, while the node runs.
    time: Option<u8>,
    confirmed: bool,
    /// The latest time on the disk.
    disk: u8,
    value: Option<Value>,
    /// The lag by which the node has yet to move the deadline, so that the value gets the rest of its TTL.
    pending_lag: u8,
    /// For the properties: the property that a read has broken.
    fault: Option<&'static str>,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Tick,
    Crash,
    Start(WallClock),
    Write,
    WriteOther,
    Read(WallClock),
    Confirm,
    Settle,
}

/// The state of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WallClock {
    /// It shows the cluster's time.
    Right,
    /// It shows a later time.
    Ahead,
    /// It shows an earlier time.
    Behind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Value {
    deadline: u8,
    /// Whether the deadline comes from an unconfirmed time.
    unconfirmed: bool,
    /// For the properties: the real time since the write, up to the TTL.
    age: u8,
    /// For the properties: the part of that age since the node's last start.
    uptime: u8,
    /// For the properties: whether a reader has found the value ended.
    ended: bool,
}

impl WallClock {
    const ALL: [WallClock; 3] = [WallClock::Right, WallClock::Ahead, WallClock::Behind];

    fn shows(self, now: u8) -> u8 {
        match self {
            WallClock::Right => now,
            WallClock::Ahead => now + ERROR,
            WallClock::Behind => now - ERROR,
        }
    }
}

impl UnconfirmedTime {
    fn has_ended(&self, state: &State, wall: WallClock) -> Option<bool> {
        let deadline = state.value?.deadline;
        let trusts_wall = !state.confirmed && !self.rules.keep(Rule::ExpiryIgnoresWallClock);
        let time = if trusts_wall { wall.shows(state.now) } else { state.time? };
        Some(time >= deadline && (state.confirmed || self.rules.keep(Rule::ExpiryWhileUnconfirmed)))
    }

    fn read(&self, state: &mut State, wall: WallClock) -> Option<()> {
        let has_ended = self.has_ended(state, wall)?;
        let value = state.value.as_mut()?;
        if has_ended && value.age < TTL {
            state.fault = Some(NOT_EARLY);
        } else if !has_ended && value.ended {
            state.fault = Some(STAYS_ENDED);
        } else if !has_ended && value.uptime == TTL {
            state.fault = Some(ENDS);
        }

        value.ended |= has_ended;
        if has_ended && self.rules.keep(Rule::ExpirySavesTime) {
            state.disk = state.disk.max(state.time?);
        }
        Some(())
    }

    fn confirm(&self, state: &mut State) -> Option<()> {
        if let Some(value) = state.value.as_mut().filter(|value| value.unconfirmed) {
            value.unconfirmed = false;
            if self.rules.keep(Rule::SettleWithRest) {
                state.pending_lag = state.now.saturating_sub(state.time?);
            }
        }
        if self.rules.keep(Rule::SettleFirst) {
            state.settle();
        }

        state.time = Some(state.now);
        state.disk = state.disk.max(state.now);
        state.confirmed = true;
        Some(())
    }
}

impl State {
    fn tick(&mut self) {
        self.now += 1;
        self.time = self.time.map(|time| time + 1);
        if let Some(value) = &mut self.value {
            value.age = TTL.min(value.age + 1);
            value.uptime = TTL.min(value.uptime + u8::from(self.time.is_some()));
        }
    }

    fn settle(&mut self) {
        if let Some(value) = &mut self.value {
            value.deadline += std::mem::take(&mut self.pending_lag);
        }
    }
}

impl Model for UnconfirmedTime {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let time = Some(START);
        vec![State { now: START, time, confirmed: true, disk: START, value: None, pending_lag: 0, fault: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.now < START + self.ticks {
            actions.push(Action::Tick);
        }
        let Some(time) = state.time else { return actions.extend(WallClock::ALL.map(Action::Start)) };

        actions.push(Action::Crash);
        if time >= state.disk {
            actions.push(Action::WriteOther);
            actions.extend(state.value.is_none().then_some(Action::Write));
        }
        actions.extend(WallClock::ALL.map(Action::Read));
        actions.extend((!state.confirmed).then_some(Action::Confirm));
        actions.extend((state.pending_lag > 0).then_some(Action::Settle));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => next.tick(),
            Action::Crash => {
                next.time = None;
                next.confirmed = false;
                if let Some(value) = &mut next.value {
                    value.uptime = 0;
                    value.unconfirmed &= self.rules.keep(Rule::UnconfirmedWritesDurable);
                }
            }
            Action::Start(_) if self.rules.keep(Rule::TimeFromDisk) => next.time = Some(state.disk),
            Action::Start(wall) => next.time = Some(wall.shows(state.now)),
            Action::Write => {
                let deadline = state.time? + TTL;
                next.value = Some(Value { deadline, unconfirmed: !state.confirmed, age: 0, uptime: 0, ended: false });
                next.disk = state.time?;
            }
            Action::WriteOther => next.disk = state.time?,
            Action::Read(wall) => self.read(&mut next, wall)?,
            Action::Confirm => self.confirm(&mut next)?,
            Action::Settle => next.settle(),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(WRITES, |_, state: &State| state.time.is_none_or(|time| time >= state.disk)),
            Property::always(ACCEPTED, |_, state: &State| state.disk <= state.now),
            Property::always(NOT_EARLY, |_, state: &State| state.fault != Some(NOT_EARLY)),
            Property::always(ENDS, |_, state: &State| state.fault != Some(ENDS)),
            Property::always(STAYS_ENDED, |_, state: &State| state.fault != Some(STAYS_ENDED)),
            Property::sometimes("a value ends by a time that lags", |_, state: &State| {
                let lags = state.time.is_some_and(|time| time < state.now);
                lags && state.value.is_some_and(|value| value.unconfirmed && value.ended)
            }),
        ]
    }
}

impl Protocol for UnconfirmedTime {
    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let time = after.time.unwrap_or_default();
        let deadline = after.value.map_or(0, |value| value.deadline);
        match *action {
            Action::Tick => format!("the cluster's time becomes {}", after.now),
            Action::Crash => format!("the node crashes with the time {} on its disk", after.disk),
            Action::Start(wall) => {
                format!(
                    "the node starts cut off; its wall clock shows {}, and its time is {time}",
                    wall.shows(after.now)
                )
            }
            Action::Write => format!("the node writes a value with a TTL of {TTL}, until {deadline}"),
            Action::WriteOther => format!("the node writes with the stamp {time}"),
            Action::Read(wall) => {
                let found = if self.has_ended(before, wall) == Some(true) { "has ended" } else { "is there" };
                format!("the wall clock shows {}, and a reader finds that the value {found}", wall.shows(after.now))
            }
            Action::Confirm => format!("the node learns the cluster's time {time}"),
            Action::Settle => format!("the node settles the value with the deadline {deadline}"),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: CONFIRM,
            reached: |_, state| state.confirmed,
            by: |_, action| matches!(action, Action::Start(_) | Action::Confirm),
        }]
    }
}
