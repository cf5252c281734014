//! The recovery of one Raft group whose nodes an operator has declared lost.
//!
//! A, B and C vote, and D is a learner. An entry is the term of its leader, and each leader writes one. The lost nodes keep
//! running, because the operator may be wrong about them. The coordinator may also be wrong that the survivors lack a quorum.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
    set::{Set, node},
};

/// A property.
pub const AGREE: &str = "the survivors apply the same entries";
/// A property.
pub const FINISH: &str = "the recovery can finish";

const VOTERS: Set = Set::below(3);
const ALL: Set = Set::below(4);
/// The entry that makes the source the only voter. It stands above all terms.
const FORCED: u8 = 7;

/// The model.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The number of elections.
    pub elections: u8,
    /// The rules that apply.
    pub rules: Rules,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    term: u8,
    leads: bool,
    log: Set,
    applied: Set,
}

/// The group, and the progress of the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; 4],
    elections: u8,
    survivors: Set,
    fenced: Set,
    suspended: Set,
    source: Option<u8>,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Elect(u8, u8),
    Append(u8, u8),
    Fence(u8),
    Suspend(u8),
    Force(u8),
    Follow(u8),
}

impl Replica {
    fn rank(&self) -> (Option<u8>, u8) {
        (self.log.iter().last(), self.log.len())
    }

    /// Returns whether the log begins with these entries.
    fn continues(&self, entries: Set) -> bool {
        self.log.iter().take(entries.len().into()).eq(entries.iter())
    }
}

impl State {
    fn of(&self, one: u8) -> Replica {
        self.replicas[usize::from(one)]
    }
}

impl Recovery {
    fn connects(&self, state: &State, one: u8, other: u8) -> bool {
        let refuses =
            |one, other| state.fenced.has(one) && !state.survivors.has(other) && self.rules.keep(Rule::LostRefused);
        one != other && !refuses(one, other) && !refuses(other, one)
    }

    fn source(&self, state: &State) -> Option<u8> {
        let is_fit = |one: &u8| {
            !self.rules.keep(Rule::SourceHasApplied)
                || state.survivors.iter().all(|other| state.of(*one).continues(state.of(other).applied))
        };
        state.survivors.iter().filter(is_fit).max_by_key(|one| state.of(*one).rank())
    }
}

impl Model for Recovery {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        [1, 2].map(|lost| State { survivors: ALL.minus(Set::below(lost)), ..State::default() }).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let unforced = Set::from_iter(ALL.iter().filter(|one| !state.of(*one).log.has(FORCED)));
        for one in unforced.and(VOTERS).iter() {
            let is_suspended = state.suspended.has(one) && self.rules.keep(Rule::SuspendedDoNotStand);
            for other in unforced.iter().filter(|other| self.connects(state, one, *other)) {
                let (own, theirs) = (state.of(one), state.of(other));
                if state.elections < self.elections
                    && !is_suspended
                    && VOTERS.has(other)
                    && own.rank() >= theirs.rank()
                {
                    actions.push(Action::Elect(one, other));
                }
                if own.leads && own.term >= theirs.term {
                    actions.push(Action::Append(one, other));
                }
            }
        }
        let waiting = |done: Set| state.survivors.minus(done).iter().next();
        match (waiting(state.fenced), waiting(state.suspended), state.source) {
            (Some(one), ..) => actions.push(Action::Fence(one)),
            (_, Some(one), _) => actions.push(Action::Suspend(one)),
            (.., None) => actions.extend(self.source(state).map(Action::Force)),
            _ => actions.extend(state.survivors.and(unforced).iter().map(Action::Follow)),
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let mut set = |one: u8, replica| next.replicas[usize::from(one)] = replica;
        match action {
            Action::Elect(one, voter) => {
                let term = state.elections + 1;
                set(one, Replica { term, leads: true, log: state.of(one).log.or(Set::of(term)), ..state.of(one) });
                set(voter, Replica { term, leads: false, ..state.of(voter) });
                next.elections = term;
            }
            Action::Append(one, to) => {
                let (leader, follower) = (state.of(one), state.of(to));
                let common =
                    leader.log.iter().zip(follower.log.iter()).take_while(|(own, theirs)| own == theirs).count();
                let log = Set::from_iter(leader.log.iter().take(common + 1));
                set(
                    to,
                    Replica {
                        term: leader.term,
                        leads: false,
                        log,
                        applied: follower.applied.or(log.and(leader.applied)),
                    },
                );
                if VOTERS.has(to) && log == leader.log {
                    set(one, Replica { applied: log, ..leader });
                }
            }
            Action::Fence(one) => next.fenced = state.fenced.or(Set::of(one)),
            Action::Suspend(one) => {
                set(one, Replica { term: state.elections + 1, leads: false, ..state.of(one) });
                next.suspended = state.suspended.or(Set::of(one));
            }
            Action::Force(one) | Action::Follow(one) => {
                let log = state.of(*next.source.get_or_insert(one)).log.or(Set::of(FORCED));
                set(one, Replica { term: FORCED, leads: false, log, applied: log });
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(AGREE, |_, state: &State| {
                state.source.is_none_or(|source| {
                    state.survivors.iter().all(|one| state.of(source).continues(state.of(one).applied))
                })
            }),
            Property::sometimes("a committed entry is given up", |_, state: &State| {
                state.source.is_some_and(|source| !state.of(source).continues(state.of(0).applied))
            }),
        ]
    }
}

impl Protocol for Recovery {
    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let entries = |set: Set| set.named(|term| char::from(b'0' + term));
        match *action {
            Action::Elect(one, voter) => {
                format!("{} is elected by {}, and has the log {}", node(one), node(voter), entries(after.of(one).log))
            }
            Action::Append(one, to) => format!(
                "{} gets {} from {}, and applies {}",
                node(to),
                entries(after.of(to).log),
                node(one),
                entries(after.of(to).applied)
            ),
            Action::Fence(one) => format!("{} learns the survivors {}", node(one), after.survivors.named(node)),
            Action::Suspend(one) => format!("{} is suspended", node(one)),
            Action::Force(one) => {
                format!("{} becomes the only voter, and applies {}", node(one), entries(before.of(one).log))
            }
            Action::Follow(one) => format!("{} follows it", node(one)),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: FINISH,
            reached: |_, state| state.survivors.iter().all(|one| state.of(one).applied.has(FORCED)),
            by: |_, action| !matches!(action, Action::Elect(..) | Action::Append(..)),
        }]
    }
}
