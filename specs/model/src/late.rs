//! Late writes and tombstones: the fate of a write that only an excluded member has.
//!
//! The first switch, from the eventual epoch 0 to the strong epoch 1, is complete, and C was
//! outside the base set. C has one acknowledged write of the only key, a put or a delete, that no
//! other member has. Clients continue in epoch 1. A second switch may lead to the eventual epoch 2,
//! and a third one to the strong epoch 3. If C is still away then, the namespace also waits for
//! late writes of epoch 2, of which C has none. C returns at any time in any epoch. Before that, an
//! operator may give up its writes or remove it from the namespace.
//!
//! The strong group is one record and one list of members with late writes, changed in the order of
//! the log. A late write that was proposed may be committed at any later time. If C does not know
//! the result, it proposes the write again. In epoch 2, A, B and C each have a record and merge by
//! stamp. Epoch 3 begins when the records of the participating members are equal.

use stateright::{Model, Property};

use crate::explore::{Ending, Protocol};
use crate::rules::{Rule, Rules};
use crate::set::node;

const C: u8 = 2;

/// The model.
#[derive(Clone, Debug)]
pub struct Late {
    /// The number of writes in the epochs from 1 on.
    pub writes: u8,
    /// The maximum number of proposals of C's late write.
    pub proposals: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// An epoch and a time.
pub type Stamp = (u8, u8);

/// The record of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// Its version.
    pub stamp: Stamp,
    /// Whether it is a value. Otherwise it is a tombstone.
    pub alive: bool,
}

/// The state of C.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReturnStage {
    /// In epoch 0, without knowledge of later epochs.
    Old,
    /// With a fence. Its late write is set aside.
    Stashed,
    /// In the current epoch. Its late write is still set aside.
    Based,
    /// In the current epoch, without late writes.
    Paid,
}

/// The state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The epoch: 1 is strong, 2 is eventual, 3 is strong.
    pub epoch: u8,
    /// Whether the catalog waits for C's late writes.
    pub owed: bool,
    /// Whether the strong group's own list contains C.
    pub listed: bool,
    /// Whether both lists name epoch 2 for C.
    pub again: bool,
    /// Whether the operator has given up C's writes of epoch 0.
    pub forgotten: bool,
    /// Whether C was removed from the namespace.
    pub removed: bool,
    /// The record of the strong group.
    pub strong: Option<Record>,
    /// The records of A, B and C in epoch 2. For C also the record of epoch 0.
    pub members: [Option<Record>; 3],
    /// Where C is.
    pub stage: ReturnStage,
    /// C's late write.
    pub late: Record,
    /// The proposals of the late write that are not committed yet.
    pub flight: u8,
    /// The number of proposals so far.
    pub proposed: u8,
    /// The number of writes so far.
    pub written: u8,
    /// For the properties: the newest write acknowledged after the first switch.
    pub newest: Option<Record>,
    /// For the properties: the newest delete without a remaining tombstone.
    pub gone: Stamp,
}

/// An event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A client writes, a put or a delete, in epoch 2 on A.
    Write(bool),
    /// C learns of the switch, sets its fence, and sets its late write aside.
    Return,
    /// C gets the current data from the others.
    Install,
    /// C proposes its late write.
    Propose,
    /// A proposal is committed.
    Commit,
    /// In epoch 2, C merges its late write into its own data.
    Merge,
    /// A log entry ends the strong group's list.
    Release,
    /// The catalog's list ends.
    Clear,
    /// The operator gives up C's writes.
    Forget,
    /// The operator removes C from the namespace.
    Remove,
    /// The second switch.
    Switch,
    /// The third switch.
    Again,
    /// The first member sends its record to the second.
    Sync(u8, u8),
    /// A member deletes a tombstone.
    Collect(u8),
}

/// For every record that can be read.
pub const RESURRECTED: &str = "no delete is undone";
/// In every state.
pub const LOST: &str = "no acknowledged write is lost";
/// For the strong group.
pub const ORDER: &str = "an older write never takes the place of a newer one";
/// From every state.
pub const FINISH: &str = "late writes can always be settled";

impl Late {
    fn keep(&self, rule: Rule) -> bool {
        self.rules.keep(rule)
    }

    /// Returns whether C may deliver its late write: the list contains C with that epoch.
    fn owes(&self, state: &State) -> bool {
        self.waits(state) && !(state.again && self.keep(Rule::OwedByEpoch))
    }

    /// Returns whether the list contains C. With the rule it is the list in the data. Without it,
    /// it is the catalog's list, which may be older or newer than the data.
    fn waits(&self, state: &State) -> bool {
        if self.keep(Rule::OwedInLog) { state.listed } else { state.owed }
    }

    fn write(&self, state: &mut State, put: bool) -> Option<()> {
        (state.written < self.writes).then_some(())?;
        state.written += 1;
        let record = Record { stamp: (state.epoch, state.written), alive: put };
        state.newest = Some(record);
        if state.epoch == 2 {
            state.members[0] = Some(record);
            return Some(());
        }
        let absent = state.strong.is_none_or(|record| !record.alive);
        let tombstone = self.waits(state)
            && self.keep(Rule::OwedKeepsTombstones)
            && (!absent || self.keep(Rule::OwedMarksAbsent));
        if put || tombstone {
            state.strong = Some(record);
        } else {
            state.strong = None;
            state.gone = record.stamp;
        }
        Some(())
    }

    fn late(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Return => {
                (state.stage == ReturnStage::Old).then_some(())?;
                state.members[usize::from(C)] = None;
                state.stage = ReturnStage::Stashed;
            }
            Action::Install => {
                (state.stage == ReturnStage::Stashed).then_some(())?;
                state.members[usize::from(C)] = state.members[0];
                // If the list does not contain C any more, its late write stays only for the audit.
                state.stage = if self.owes(state) { ReturnStage::Based } else { ReturnStage::Paid };
            }
            Action::Propose => {
                let may = state.epoch != 2 && state.stage == ReturnStage::Based && state.proposed < self.proposals;
                may.then_some(())?;
                state.proposed += 1;
                state.flight += 1;
            }
            Action::Commit => {
                (state.epoch != 2 && state.flight > 0).then_some(())?;
                state.flight -= 1;
                // C learns the result, merged or refused, and is done.
                if state.listed || !self.keep(Rule::OwedInLog) {
                    state.strong = newer(state.strong, Some(state.late));
                }
                state.stage = ReturnStage::Paid;
            }
            Action::Merge => {
                (state.epoch == 2 && state.stage == ReturnStage::Based).then_some(())?;
                // The list contained C when it got the data. C need not know whether it still does.
                let mine = &mut state.members[usize::from(C)];
                *mine = newer(*mine, Some(state.late));
                state.stage = ReturnStage::Paid;
            }
            _ => return None,
        }
        Some(())
    }

    fn administer(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Release => {
                (due(state) && state.epoch != 2 && state.listed && self.keep(Rule::OwedInLog)).then_some(())?;
                state.listed = false;
                drop_tombstone(&mut state.strong, &mut state.gone);
            }
            Action::Clear => {
                // In epoch 2 there is no log, so no proposal can arrive late.
                let released = state.epoch == 2 || !state.listed || !self.keep(Rule::OwedInLog);
                (due(state) && state.owed && released).then_some(())?;
                (state.owed, state.listed) = (false, false);
                if state.epoch != 2 {
                    drop_tombstone(&mut state.strong, &mut state.gone);
                }
            }
            Action::Forget => {
                (state.owed && !state.forgotten && state.stage == ReturnStage::Old).then_some(())?;
                state.forgotten = true;
            }
            Action::Remove => {
                (!state.removed && state.stage == ReturnStage::Old).then_some(())?;
                state.removed = true;
            }
            Action::Switch => {
                (state.epoch == 1).then_some(())?;
                state.epoch = 2;
                state.flight = 0;
                state.members[0] = state.strong;
                state.members[1] = state.strong;
                // C begins the epoch when it has applied the seal. In epoch 0 it does not know of
                // it.
                if state.stage != ReturnStage::Old {
                    state.members[usize::from(C)] = state.strong;
                }
                if state.stage == ReturnStage::Based && !self.owes(state) {
                    state.stage = ReturnStage::Paid;
                }
                state.strong = None;
            }
            Action::Again => {
                let [a, b, c] = state.members;
                let away = matches!(state.stage, ReturnStage::Old | ReturnStage::Stashed);
                (state.epoch == 2 && a == b && (away || b == c)).then_some(())?;
                state.epoch = 3;
                if away && !state.removed {
                    state.again = !self.waits(state);
                    (state.owed, state.listed) = (true, true);
                }
                state.proposed = 0;
                state.strong = a;
                state.members = [None, None, c.filter(|_| state.stage == ReturnStage::Old)];
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns whether a member takes part in anti-entropy in epoch 2.
    fn in_step(&self, state: &State, at: u8) -> bool {
        at != C
            || matches!(state.stage, ReturnStage::Based | ReturnStage::Paid)
            || (state.stage == ReturnStage::Old && !self.keep(Rule::EqualEpochs))
    }

    fn collect(&self, state: &mut State, at: u8) -> Option<()> {
        (state.epoch == 2 && self.in_step(state, at)).then_some(())?;
        let tombstone = state.members[usize::from(at)].filter(|record| !record.alive)?;
        // Every member must have reported it, and C counts as a member after its return.
        let gone = state.removed && matches!(state.stage, ReturnStage::Old | ReturnStage::Stashed);
        let needed = (0..3u8).filter(|at| *at != C || !gone);
        let seen = |at: u8| {
            let early = state.stage == ReturnStage::Based && !self.keep(Rule::ReportAfterMerge);
            let settled = at != C || state.stage == ReturnStage::Paid || early;
            let has = state.members[usize::from(at)].map_or(state.gone, |record| record.stamp.max(state.gone));
            settled && has >= tombstone.stamp
        };
        (needed.into_iter().all(seen) && !(state.owed && self.keep(Rule::OwedStopsForgetting))).then_some(())?;
        drop_tombstone(&mut state.members[usize::from(at)], &mut state.gone);
        Some(())
    }

    /// Returns the records that clients can read.
    fn read(state: &State) -> impl Iterator<Item = Record> {
        let joined = matches!(state.stage, ReturnStage::Based | ReturnStage::Paid);
        let members = if state.epoch == 2 { if joined { 3 } else { 2 } } else { 0 };
        state.strong.into_iter().chain(state.members.into_iter().take(members).flatten())
    }

    fn nothing_lost(&self, state: &State) -> bool {
        let covered = |stamp: Stamp| state.gone >= stamp || Self::read(state).any(|record| record.stamp >= stamp);
        let waiting = state.stage != ReturnStage::Paid;
        (state.forgotten || waiting || covered(state.late.stamp))
            && state.newest.is_none_or(|record| covered(record.stamp))
    }
}

/// Returns whether the wait for C can end.
fn due(state: &State) -> bool {
    state.stage == ReturnStage::Paid || state.forgotten && !state.again
}

fn newer(left: Option<Record>, right: Option<Record>) -> Option<Record> {
    [left, right].into_iter().flatten().max_by_key(|record| record.stamp)
}

fn drop_tombstone(record: &mut Option<Record>, gone: &mut Stamp) {
    if let Some(tombstone) = record.take_if(|record| !record.alive) {
        *gone = (*gone).max(tombstone.stamp);
    }
}

impl Model for Late {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let before = Record { stamp: (0, 1), alive: true };
        let starts = [(None, true), (Some(before), true), (Some(before), false)];
        let state = |(strong, alive): (Option<Record>, bool)| {
            let late = Record { stamp: (0, 2), alive };
            State {
                epoch: 1,
                owed: true,
                listed: true,
                again: false,
                forgotten: false,
                removed: false,
                strong,
                members: [None, None, Some(late)],
                stage: ReturnStage::Old,
                late,
                flight: 0,
                proposed: 0,
                written: 0,
                newest: None,
                gone: (0, 0),
            }
        };
        starts.into_iter().map(state).collect()
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{
            Again, Clear, Collect, Commit, Forget, Install, Merge, Propose, Release, Remove, Return, Switch, Sync,
            Write,
        };
        actions.extend([Write(true), Write(false), Return, Install, Propose, Commit, Merge]);
        actions.extend([Release, Clear, Forget, Remove, Switch, Again]);
        for at in 0..3 {
            actions.push(Collect(at));
            actions.extend((0..3).filter(|to| *to != at).map(|to| Sync(at, to)));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Write(put) => self.write(&mut state, put)?,
            Action::Sync(from, to) => {
                let both = self.in_step(&state, from) && self.in_step(&state, to);
                (state.epoch == 2 && both).then_some(())?;
                state.members[usize::from(to)] =
                    newer(state.members[usize::from(to)], state.members[usize::from(from)]);
            }
            Action::Collect(at) => self.collect(&mut state, at)?,
            Action::Return | Action::Install | Action::Propose | Action::Commit | Action::Merge => {
                self.late(&mut state, action)?;
            }
            _ => self.administer(&mut state, action)?,
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(RESURRECTED, |_, state: &State| {
                Self::read(state).all(|record| !record.alive || record.stamp > state.gone)
            }),
            Property::always(LOST, Self::nothing_lost),
            Property::always(ORDER, |_, state: &State| {
                let newest = state.newest.map_or((0, 0), |record| record.stamp);
                state.epoch == 2 || state.strong.is_none_or(|record| record.stamp >= newest)
            }),
            Property::sometimes("a late write is read", |_, state: &State| {
                Self::read(state).any(|record| record == state.late)
            }),
            Property::sometimes("a tombstone is forgotten", |_, state: &State| state.gone.0 == 2),
        ]
    }
}

impl Protocol for Late {
    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: FINISH,
            reached: |_, state| {
                let joined =
                    matches!(state.stage, ReturnStage::Paid) || (state.forgotten && state.stage == ReturnStage::Old);
                let [a, b, c] = state.members;
                !state.owed
                    && joined
                    && state.flight == 0
                    && (state.epoch != 2 || a == b && (b == c || state.stage == ReturnStage::Old))
            },
            by: |_, _| true,
        }]
    }

    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let shown = |record: Option<Record>| match record {
            None => "nothing".to_owned(),
            Some(Record { stamp: (epoch, time), alive }) => {
                let epoch = ["e", "e+1", "e+2", "e+3"][usize::from(epoch)];
                format!("a {} of ({epoch}, {time})", if alive { "value" } else { "tombstone" })
            }
        };
        match *action {
            Action::Write(put) => {
                let what = if put { "put" } else { "delete" };
                let place = if after.epoch == 2 { after.members[0] } else { after.strong };
                let who = if after.epoch == 2 { "A" } else { "the strong group" };
                format!("a {what} is acknowledged; {who} holds {}", shown(place))
            }
            Action::Return => format!("C returns, fences, stashes {}", shown(Some(after.late))),
            Action::Install => "C installs what is current".to_owned(),
            Action::Propose => format!("C proposes its late write, {}", shown(Some(after.late))),
            Action::Commit => {
                format!("a proposal of it is committed; the strong group holds {}", shown(after.strong))
            }
            Action::Merge => format!("C merges its late write, and holds {}", shown(after.members[2])),
            Action::Release => {
                format!("an entry of the log ends the waiting; the strong group holds {}", shown(after.strong))
            }
            Action::Clear if before.epoch != 2 => {
                format!("the catalog no longer waits for C; the strong group holds {}", shown(after.strong))
            }
            Action::Clear => "the catalog no longer waits for C".to_owned(),
            Action::Remove => "operator: C is taken out of the namespace".to_owned(),
            Action::Forget => "operator: forget C".to_owned(),
            Action::Switch => format!("STABLE(eventual, e+2) on {}", shown(before.strong)),
            Action::Again => {
                let owed = if after.again { ", without C, which is owed e+2" } else { "" };
                format!("STABLE(strong, e+3) on {}{owed}", shown(after.strong))
            }
            Action::Sync(from, to) => {
                format!("{} sends to {}, which holds {}", node(from), node(to), shown(after.members[usize::from(to)]))
            }
            Action::Collect(at) => format!("{} forgets the tombstone", node(at)),
        }
    }
}
