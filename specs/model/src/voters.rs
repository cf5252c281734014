//! The voters of the catalog, while nodes are added, admitted and removed.
//!
//! Raft itself is left out: an entry is committed in one step, and a change of the voters takes two, with a joint
//! configuration between them. Three voters stand for five. The leader may choose any nodes that its view allows, which
//! covers all zones and all verdicts of the failure detector. A node fails only if the quorum survives that, so a lost quorum
//! is the protocol's fault.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
    set::{Set, node},
};

/// A property.
pub const QUORUM: &str = "a majority of the voters runs";
/// A property.
pub const NO_VOTE: &str = "a removed node has no vote";
/// A property.
pub const FINISH: &str = "every removal can finish";

const VOTERS: u8 = 3;

/// The model. Three of its nodes found the cluster.
#[derive(Clone, Debug)]
pub struct Voters {
    /// The number of nodes.
    pub nodes: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The catalog, its group and the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    added: Set,
    admitted: Set,
    /// The nodes whose removal was requested, also after it.
    leaving: Set,
    /// The removals that some leader has proposed. They may be committed at any later time.
    proposed: Set,
    removed: Set,
    running: Set,
    voters: Set,
    /// The voters of the earlier configuration, or the present ones.
    outgoing: Set,
    leader: u8,
    /// `leaving` in the leader's view.
    known: Set,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Add(u8),
    Admit(u8),
    Fail(u8),
    Restart(u8),
    Ask(u8),
    Elect(u8),
    Read,
    Enter(Set),
    Leave,
    Propose(u8),
    Commit(u8),
}

impl State {
    fn has_quorum(&self, running: Set) -> bool {
        is_majority(running, self.voters) && is_majority(running, self.outgoing)
    }
}

impl Voters {
    /// Returns the sets of voters that the leader may propose.
    fn targets(&self, state: &State) -> impl Iterator<Item = Set> {
        let nodes =
            if self.rules.keep(Rule::VotersAdmitted) { state.admitted } else { state.added }.minus(state.known);
        let subsets = (0..1u8 << self.nodes).map(|bits| Set::from_iter((0..8).filter(|at| bits >> at & 1 == 1)));
        subsets.filter(move |target| {
            nodes.covers(*target) && target.len() == nodes.len().min(VOTERS)
// A learner must catch up first.
&& state.running.covers(target.minus(state.voters))
&& (is_majority(state.running, *target) || !self.rules.keep(Rule::VotersAnswer))
        })
    }
}

impl Model for Voters {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let all = Set::below(VOTERS);
        vec![State { added: all, admitted: all, running: all, voters: all, outgoing: all, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(Set::below(self.nodes).minus(state.added).iter().take(1).map(Action::Add));
        for one in state.added.minus(state.removed).iter() {
            let without = |set: Set| set.minus(Set::of(one));
            let runs = state.running.has(one);
            actions.extend(
                [
                    (!state.admitted.has(one)).then_some(Action::Admit(one)),
                    (runs && state.has_quorum(without(state.running))).then_some(Action::Fail(one)),
                    (!runs && state.admitted.has(one)).then_some(Action::Restart(one)),
                    (!without(state.admitted).minus(state.leaving).is_empty()).then_some(Action::Ask(one)),
                    (runs && state.voters.or(state.outgoing).has(one)).then_some(Action::Elect(one)),
                    state.proposed.has(one).then_some(Action::Commit(one)),
                ]
                .into_iter()
                .flatten(),
            );
        }
        if !state.running.has(state.leader) {
            return;
        }
        actions.push(Action::Read);
        if state.outgoing != state.voters {
            return actions.push(Action::Leave);
        }
        actions.extend(self.targets(state).map(Action::Enter));
        let kept = if self.rules.keep(Rule::DemoteBeforeRemoval) { state.voters } else { Set::EMPTY };
        actions.extend(state.known.minus(kept).iter().map(Action::Propose));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let with = |set: Set, one| set.or(Set::of(one));
        match action {
            Action::Add(one) => next.added = with(state.added, one),
            Action::Admit(one) | Action::Restart(one) => {
                (next.admitted, next.running) = (with(state.admitted, one), with(state.running, one))
            }
            Action::Fail(one) => next.running = state.running.minus(Set::of(one)),
            Action::Ask(one) => next.leaving = with(state.leaving, one),
            Action::Elect(one) if self.rules.keep(Rule::ViewOfTerm) => {
                (next.leader, next.known) = (one, state.leaving)
            }
            Action::Elect(one) if one != state.leader => (next.leader, next.known) = (one, Set::EMPTY),
            Action::Elect(_) => {}
            Action::Read => next.known = state.leaving,
            Action::Enter(voters) => next.voters = voters,
            Action::Leave => next.outgoing = state.voters,
            Action::Propose(one) => next.proposed = with(state.proposed, one),
            Action::Commit(one) => {
                (next.removed, next.running) = (with(state.removed, one), state.running.minus(Set::of(one)))
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(QUORUM, |_, state: &State| state.has_quorum(state.running)),
            Property::always(NO_VOTE, |_, state: &State| {
                state.voters.or(state.outgoing).and(state.removed).is_empty()
            }),
            Property::sometimes("all founders are replaced", |_, state: &State| {
                state.removed.covers(Set::below(VOTERS))
            }),
        ]
    }
}

impl Protocol for Voters {
    fn describe(&self, _: &State, action: &Action, after: &State) -> String {
        let (leader, voters) = (node(after.leader), after.voters.named(node));
        match *action {
            Action::Add(one) => format!("an operator adds {}", node(one)),
            Action::Admit(one) => format!("{} starts, and is admitted", node(one)),
            Action::Fail(one) => format!("{} fails", node(one)),
            Action::Restart(one) => format!("{} starts again", node(one)),
            Action::Ask(one) => format!("an operator asks to remove {}", node(one)),
            Action::Elect(_) => format!("{leader} is elected"),
            Action::Read => format!("{leader} reads the catalog"),
            Action::Enter(_) => format!("{leader} begins the change to the voters {voters}"),
            Action::Leave => format!("the voters are {voters}"),
            Action::Propose(one) => format!("{leader} proposes to remove {}", node(one)),
            Action::Commit(one) => format!("{} is removed, and ends", node(one)),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        // A node that was added may never start, and the operator need not do anything more.
        vec![Ending {
            name: FINISH,
            reached: |_, state| state.removed == state.leaving,
            by: |_, action| !matches!(action, Action::Admit(_) | Action::Ask(_)),
        }]
    }
}

fn is_majority(running: Set, voters: Set) -> bool {
    2 * running.and(voters).len() > voters.len()
}
