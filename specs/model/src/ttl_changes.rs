//! Changes of a TTL that race with puts, deletes and the end of the value.
//!
//! Three members hold one key, with a value from the stamp 0. Each member may write, sees its value end, and merges the record
//! of any other member. The stamps rise in the order of the writes, so a later change of a TTL always has the higher stamp: that
//! is the worst case. A late write is the same race, with a member that is left out for a while. Tombstones stay for ever here,
//! because [`late`](crate::late) covers their end.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
    set::{Set, node},
};

/// A property.
pub const WRITES_WIN: &str =
    "a member shows the latest put or delete that has reached it, unless the value has ended";
/// A property.
pub const NOT_CREATED: &str = "a change of a TTL creates no value";
/// A property.
pub const LATEST_TTL: &str = "a value has the latest TTL that was given to it";
/// A property.
pub const FINISH: &str = "the members can become equal";

const MEMBERS: u8 = 3;

/// The model.
#[derive(Clone, Debug)]
pub struct TtlChanges {
    /// The number of writes after the first value.
    pub writes: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The members, and the writes so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; MEMBERS as usize],
    last: u8,
    /// The stamps of puts and deletes.
    versions: Set,
    /// For each version, the stamps of the changes of its TTL.
    changes: [Set; 8],
    has_created: bool,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Put(u8),
    Delete(u8),
    ChangeTtl(u8),
    End(u8),
    Merge { from: u8, to: u8 },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    /// The stamps of all writes that have reached the member.
    frontier: Set,
    record: Record,
}

/// The fields are in the order of the merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Record {
    rank: u8,
    stamp: u8,
    is_gone: bool,
    /// For the properties: the put or the delete from which the content comes.
    version: u8,
}

impl Model for TtlChanges {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let replica = Replica { frontier: Set::of(0), ..Replica::default() };
        vec![State { replicas: [replica; MEMBERS as usize], versions: Set::of(0), ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (member, replica) in (0..).zip(state.replicas) {
            if state.last < self.writes {
                actions.extend([Action::Put(member), Action::Delete(member)]);
                if !replica.record.is_gone || !self.rules.keep(Rule::TtlNeedsValue) {
                    actions.push(Action::ChangeTtl(member));
                }
            }
            if !replica.record.is_gone {
                actions.push(Action::End(member));
            }
            actions.extend((0..MEMBERS).filter(|to| *to != member).map(|to| Action::Merge { from: member, to }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        let stamp = state.last + 1;
        let of = |member: u8| state.replicas[usize::from(member)];
        let (member, record, reached) = match action {
            Action::Put(member) | Action::Delete(member) => {
                next.last = stamp;
                next.versions = state.versions.or(Set::of(stamp));
                let is_gone = action == Action::Delete(member);
                (member, Record { rank: stamp, stamp, is_gone, version: stamp }, Set::of(stamp))
            }
            Action::ChangeTtl(member) => {
                let seen = of(member).record;
                let changes = &mut next.changes[usize::from(seen.version)];
                *changes = changes.or(Set::of(stamp));
                next.last = stamp;
                next.has_created |= seen.is_gone;
                let rank = if self.rules.keep(Rule::TtlRanksByVersion) { seen.rank } else { stamp };
                let own = if self.rules.keep(Rule::TtlHasOwnStamp) { stamp } else { seen.stamp };
                (member, Record { rank, stamp: own, is_gone: false, ..seen }, Set::of(stamp))
            }
            Action::End(member) => {
                let ended = of(member).record;
                let rank = if self.rules.keep(Rule::EndKeepsRank) { ended.rank } else { ended.stamp };
                (member, Record { rank, is_gone: true, ..ended }, Set::EMPTY)
            }
            Action::Merge { from, to } => (to, of(to).record.max(of(from).record), of(from).frontier),
        };
        next.replicas[usize::from(member)] = Replica { frontier: of(member).frontier.or(reached), record };
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(WRITES_WIN, |_, state: &State| {
                let latest = |replica: &Replica| replica.frontier.and(state.versions).iter().last();
                state.replicas.iter().all(|replica| latest(replica) == Some(replica.record.version))
            }),
            Property::always(NOT_CREATED, |_, state: &State| !state.has_created),
            Property::always(LATEST_TTL, |_, state: &State| {
                state.replicas.iter().all(|Replica { frontier, record }| {
                    let latest = frontier.and(state.changes[usize::from(record.version)]).iter().last();
                    record.stamp == latest.unwrap_or(record.version)
                })
            }),
            Property::sometimes("a write wins against a later change of the TTL", |_, state: &State| {
                state.replicas.iter().any(|replica| replica.frontier.iter().last() > Some(replica.record.stamp))
            }),
        ]
    }
}

impl Protocol for TtlChanges {
    fn describe(&self, _: &State, action: &Action, _: &State) -> String {
        match *action {
            Action::Put(member) => format!("{} puts a new value", node(member)),
            Action::Delete(member) => format!("{} deletes the key", node(member)),
            Action::ChangeTtl(member) => format!("{} changes the TTL", node(member)),
            Action::End(member) => format!("the value ends on {}", node(member)),
            Action::Merge { from, to } => format!("{} merges from {}", node(to), node(from)),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: FINISH,
            reached: |_, state| state.replicas.iter().all(|replica| *replica == state.replicas[0]),
            by: |_, action| matches!(action, Action::Merge { .. }),
        }]
    }
}
