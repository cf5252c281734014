//! Deletes of a prefix, while an excluded member still owes the late writes of an earlier epoch.
//!
//! The excluded member has two late writes: one of a key inside the range, and one of a key outside. In the later epoch, one
//! session puts the inner key and deletes the range, in any order. A strong epoch is one replica. An eventual epoch has the
//! members A and B, which exchange all that they hold.
//!
//! A range delete leaves an ordinary tombstone for each key that its member shows. Those stay for ever here, because
//! [`late`](crate::late) covers their end. Writes of other sessions in the same epoch are concurrent, and may survive a delete.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
    set::{Set, node},
};

/// A property.
pub const DELETED: &str = "no earlier write survives the delete of its range";
/// A property.
pub const LATER_PUT: &str = "a put after the delete survives";
/// A property.
pub const OUTSIDE: &str = "a key outside the range survives";
/// A property.
pub const LISTED: &str = "a late write that loses to a range is listed as a conflict";
/// A property.
pub const FINISH: &str = "every tombstone of a range can be dropped";

/// The stamp of the late writes. The session's writes have the stamps 1, 2 and so on.
const LATE: u8 = 0;

/// The model.
#[derive(Clone, Debug)]
pub struct RangeDeletes {
    /// The number of the session's writes.
    pub writes: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The later epoch and its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    eventual: bool,
    replicas: [Replica; 2],
    owed: bool,
    /// The stamps of the session's puts.
    puts: Set,
    /// The stamps of the session's deletes.
    deletes: Set,
    listed: bool,
    /// For the properties: whether the tombstone of a range has superseded a late write.
    superseded: bool,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Put(u8),
    Delete(u8),
    MergeLate(u8),
    Exchange { from: u8, to: u8 },
    EndDebt,
    Drop(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    /// The stamps of all writes that have reached the replica.
    frontier: Set,
    /// The stamp of the inner key's value or tombstone.
    inner: Option<u8>,
    has_outer: bool,
    /// The stamp of the range's tombstone.
    range: Option<u8>,
}

impl State {
    fn members(&self) -> Set {
        Set::below(if self.eventual { 2 } else { 1 })
    }

    fn of(&self, member: u8) -> Replica {
        self.replicas[usize::from(member)]
    }

    fn all(&self, test: impl Fn(Replica) -> bool) -> bool {
        self.members().iter().all(|member| test(self.of(member)))
    }

    fn written(&self) -> Set {
        self.puts.or(self.deletes)
    }

    /// Returns the stamp of the value that a replica shows for the inner key.
    fn shown(&self, replica: Replica) -> Option<u8> {
        replica.inner.filter(|stamp| !self.deletes.has(*stamp))
    }
}

impl RangeDeletes {
    /// Merges records into a member's replica, and applies the tombstone of the range to the result.
    fn merge(&self, state: &mut State, member: u8, records: Replica) {
        let own = state.of(member);
        let mut merged = Replica {
            frontier: own.frontier.or(records.frontier),
            inner: own.inner.max(records.inner),
            has_outer: own.has_outer || records.has_outer,
            range: own.range.max(records.range),
        };

        if merged.range.is_some() {
            if merged.inner == Some(LATE) {
                merged.inner = None;
                state.superseded = true;
                state.listed |= self.rules.keep(Rule::RangeListsLoser);
            }
            if !self.rules.keep(Rule::RangeSparesOwnEpoch) {
                merged.inner = None;
            }
            merged.has_outer &= self.rules.keep(Rule::RangeHasBounds);
        }
        state.replicas[usize::from(member)] = merged;
    }

    fn may_drop(&self, state: &State, stamp: u8) -> bool {
        let is_everywhere = state.all(|replica| replica.frontier.has(stamp));
        (!state.owed || !self.rules.keep(Rule::RangeKeptWhileOwed))
            && (is_everywhere || !self.rules.keep(Rule::RangeKeptUntilShared))
    }

    fn may_end_debt(&self, state: &State) -> bool {
        let merged: Set = state.members().iter().filter(|member| state.of(*member).frontier.has(LATE)).collect();
        if self.rules.keep(Rule::OwedUntilAllMerged) { merged == state.members() } else { !merged.is_empty() }
    }
}

impl Model for RangeDeletes {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        [false, true].map(|eventual| State { eventual, owed: true, ..State::default() }).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for member in state.members().iter() {
            let replica = state.of(member);
            if state.written().len() < self.writes {
                actions.push(Action::Put(member));
                if replica.frontier.covers(state.written()) || !self.rules.keep(Rule::RangeWaitsForSession) {
                    actions.push(Action::Delete(member));
                }
            }
            if state.owed {
                actions.push(Action::MergeLate(member));
            }
            if state.eventual {
                actions.push(Action::Exchange { from: member, to: 1 - member });
            }
            if replica.range.is_some_and(|stamp| self.may_drop(state, stamp)) {
                actions.push(Action::Drop(member));
            }
        }
        if state.owed && self.may_end_debt(state) {
            actions.push(Action::EndDebt);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        let stamp = state.written().len() + 1;
        let write = Replica { frontier: Set::of(stamp), ..Replica::default() };
        match action {
            Action::Put(member) => {
                next.puts = state.puts.or(Set::of(stamp));
                self.merge(&mut next, member, Replica { inner: Some(stamp), ..write });
            }
            Action::Delete(member) => {
                let inner = state.shown(state.of(member)).and(Some(stamp));
                let range = (state.owed && self.rules.keep(Rule::RangeLeavesTombstone)).then_some(stamp);
                next.deletes = state.deletes.or(Set::of(stamp));
                self.merge(&mut next, member, Replica { inner, range, ..write });
            }
            Action::MergeLate(member) => {
                let late = Replica { frontier: Set::of(LATE), inner: Some(LATE), has_outer: true, range: None };
                self.merge(&mut next, member, late);
            }
            Action::Exchange { from, to } => {
                // A member sends only the records that are new to the other member.
                let is_new = |stamp: &u8| !state.of(to).frontier.has(*stamp);
                let held = state.of(from);
                let news = Replica { inner: held.inner.filter(is_new), range: held.range.filter(is_new), ..held };
                self.merge(&mut next, to, news);
            }
            Action::EndDebt => next.owed = false,
            Action::Drop(member) => next.replicas[usize::from(member)].range = None,
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(DELETED, |_, state: &State| {
                state.all(|replica| {
                    let delete = replica.frontier.and(state.deletes).iter().last();
                    state.shown(replica).is_none_or(|stamp| Some(stamp) > delete)
                })
            }),
            Property::always(LATER_PUT, |_, state: &State| {
                let last = state.written().len();
                !state.puts.has(last)
                    || state.all(|replica| !replica.frontier.has(last) || state.shown(replica) == Some(last))
            }),
            Property::always(OUTSIDE, |_, state: &State| {
                state.all(|replica| replica.has_outer == replica.frontier.has(LATE))
            }),
            Property::always(LISTED, |_, state: &State| state.listed == state.superseded),
            Property::sometimes("a late write loses to a range", |_, state: &State| state.superseded),
        ]
    }
}

impl Protocol for RangeDeletes {
    fn describe(&self, _: &State, action: &Action, after: &State) -> String {
        let shows = |member| match after.shown(after.of(member)) {
            None => "shows no key in the range",
            Some(LATE) => "shows the late write",
            Some(_) => "shows the session's put",
        };
        match *action {
            Action::Put(member) => format!("the session puts a key of the range at {}", node(member)),
            Action::Delete(member) => format!("the session deletes the range at {}", node(member)),
            Action::MergeLate(member) => format!("{} merges the late writes, and {}", node(member), shows(member)),
            Action::Exchange { from, to } => format!("{} merges from {}, and {}", node(to), node(from), shows(to)),
            Action::EndDebt => "nothing is owed any more".to_owned(),
            Action::Drop(member) => format!("{} drops the tombstone of the range", node(member)),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: FINISH,
            reached: |_, state| !state.owed && state.all(|replica| replica.range.is_none()),
            by: |_, action| !matches!(action, Action::Put(_) | Action::Delete(_)),
        }]
    }
}
