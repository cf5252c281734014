//! Retries of a write that may be deferred: a client sends one request to one node, several times.
//!
//! The first copy allows the node to defer the write. Each retry says that an earlier copy has an unknown fate. Copies arrive
//! in any order or never, and each answer may be lost. The node is cut off whenever that matters. [`deferred`](crate::deferred)
//! shows that an entry is replayed once, so the replay is one step here.
//!
//! Two memories protect a write whose first copy arrives after a retry: the node's note of the ids that it has proposed, and
//! the exactly-once table. A restart loses the note, and the table forgets old answers. **The model assumes that only one of
//! them happens.** If the first copy outlives a restart of the node, and its entry then outlives the answer, the write runs twice.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
};

/// A property.
pub const ONCE: &str = "no request takes effect twice";
/// A property.
pub const KEPT: &str = "each ticket is in the data, waiting or refused";
/// A property.
pub const NOT_BOTH: &str = "no write is both refused and in effect";
/// A property.
pub const ORDER: &str = "no copy overtakes a waiting write";
/// A property.
pub const DRAIN: &str = "the outbox can become empty";

/// The model.
#[derive(Clone, Debug)]
pub struct DeferredRetry {
    /// The number of retries.
    pub retries: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The request, at the node and in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    first_arrived: bool,
    retries: u8,
    /// Whether an earlier write waits in the outbox.
    earlier_waits: bool,
    entry: Entry,
    /// Whether the entry says that another copy may have run.
    is_uncertain: bool,
    /// Whether the node remembers that a copy of the request may be in the log.
    noted: bool,
    /// The number of ordinary proposals that may still be committed.
    proposals: u8,
    /// Whether the exactly-once table has an answer for the id.
    in_table: bool,
    loss: Option<Loss>,
    /// For the properties: how often the request has taken effect.
    effects: u8,
    /// For the properties: whether the first copy was proposed while an earlier write waited.
    overtook: bool,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Arrive { is_retry: bool, cut_off: bool },
    Commit,
    ReplayEarlier,
    Replay { condition_holds: bool },
    Trim,
    Restart,
    Forget,
}

/// The request's entry in the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Entry {
    #[default]
    Absent,
    Waiting,
    /// The log has handled the entry, and the node still has it.
    Handled,
    Refused,
    /// The entry is listed, because the table cannot tell whether another copy has run.
    MayHaveRun,
    Deleted,
}

/// The memory that was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Loss {
    Note,
    Table,
}

impl DeferredRetry {
    fn knows_ticket(&self, state: &State) -> bool {
        !matches!(state.entry, Entry::Absent | Entry::Deleted) && self.rules.keep(Rule::KnownTicket)
    }

    fn arrive(&self, state: &mut State, is_retry: bool, cut_off: bool) {
        if is_retry {
            state.retries += 1;
        } else {
            state.first_arrived = true;
        }
        if self.knows_ticket(state) {
            return;
        }

        let must_queue = state.earlier_waits && self.rules.keep(Rule::QueueBehindOutbox);
        if cut_off || must_queue {
            state.entry = Entry::Waiting;
            state.is_uncertain = (is_retry && self.rules.keep(Rule::RetryIsUncertain))
                || (state.noted && self.rules.keep(Rule::ProposedIsUncertain));
            state.noted |= is_retry;
        } else {
            state.overtook |= state.earlier_waits;
            state.noted = true;
            state.proposals += 1;
        }
    }

    fn replay(&self, state: &mut State, condition_holds: bool) {
        if state.in_table && self.rules.keep(Rule::ReplaySkipsKnownId) {
            state.entry = Entry::Handled;
        } else if state.is_uncertain && state.loss == Some(Loss::Table) {
            state.entry = Entry::MayHaveRun;
        } else if condition_holds {
            state.entry = Entry::Handled;
            state.effects += 1;
            state.in_table |= self.rules.keep(Rule::ReplayRemembersId);
        } else {
            state.entry = Entry::Refused;
            state.in_table |= self.rules.keep(Rule::ReplayRemembersRefusal);
        }
    }
}

impl Model for DeferredRetry {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        [false, true].map(|earlier_waits| State { earlier_waits, ..State::default() }).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for cut_off in [false, true] {
            if !state.first_arrived {
                actions.push(Action::Arrive { is_retry: false, cut_off });
            }
            if state.retries < self.retries {
                actions.push(Action::Arrive { is_retry: true, cut_off });
            }
        }
        if state.proposals > 0 {
            actions.push(Action::Commit);
        }
        if state.earlier_waits {
            actions.push(Action::ReplayEarlier);
        } else if state.entry == Entry::Waiting {
            actions.extend([true, false].map(|condition_holds| Action::Replay { condition_holds }));
        }
        if state.entry == Entry::Handled {
            actions.push(Action::Trim);
        }
        if state.loss != Some(Loss::Table) {
            actions.push(Action::Restart);
        }
        if state.loss != Some(Loss::Note) {
            actions.push(Action::Forget);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Arrive { is_retry, cut_off } => self.arrive(&mut next, is_retry, cut_off),
            Action::Commit => {
                next.proposals -= 1;
                let is_expired = state.loss == Some(Loss::Table) && self.rules.keep(Rule::TableByPosition);
                if !state.in_table && !is_expired {
                    next.effects += 1;
                    next.in_table = true;
                }
            }
            Action::ReplayEarlier => next.earlier_waits = false,
            Action::Replay { condition_holds } => self.replay(&mut next, condition_holds),
            Action::Trim => next.entry = Entry::Deleted,
            Action::Restart => {
                next.noted = false;
                next.loss = Some(Loss::Note);
            }
            Action::Forget => {
                next.in_table = false;
                next.loss = Some(Loss::Table);
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &State| state.effects <= 1),
            Property::always(KEPT, |_, state: &State| state.entry != Entry::Deleted || state.effects > 0),
            Property::always(NOT_BOTH, |_, state: &State| state.entry != Entry::Refused || state.effects == 0),
            Property::always(ORDER, |_, state: &State| !state.overtook),
            Property::sometimes("an entry runs after the table has forgotten its time", |_, state: &State| {
                state.entry == Entry::Handled && state.loss == Some(Loss::Table) && state.in_table
            }),
        ]
    }
}

impl Protocol for DeferredRetry {
    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let effect = if after.effects > before.effects { "takes effect" } else { "has no effect" };
        match *action {
            Action::Arrive { is_retry, .. } => {
                let copy = if is_retry { "a retry" } else { "the first copy" };
                let fate = if self.knows_ticket(before) {
                    "gets the known ticket"
                } else if after.proposals > before.proposals {
                    "is proposed"
                } else {
                    "is deferred"
                };
                format!("{copy} arrives, and {fate}")
            }
            Action::Commit => format!("a proposal is committed, and {effect}"),
            Action::ReplayEarlier => "the earlier write is replayed".to_owned(),
            Action::Replay { .. } if matches!(after.entry, Entry::Refused | Entry::MayHaveRun) => {
                "the entry is replayed, and refused".to_owned()
            }
            Action::Replay { .. } => format!("the entry is replayed, and {effect}"),
            Action::Trim => "the node deletes the entry".to_owned(),
            Action::Restart => "the node restarts".to_owned(),
            Action::Forget => "the table forgets the answers of that time".to_owned(),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: DRAIN,
            reached: |_, state| !matches!(state.entry, Entry::Waiting | Entry::Handled),
            by: |_, action| matches!(action, Action::ReplayEarlier | Action::Replay { .. } | Action::Trim),
        }]
    }
}
