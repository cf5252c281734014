//! A cut-off site and an office write one key, with equal values and TTLs. [`deferred`](crate::deferred) shows that each entry is
//! replayed once, so the replay is one step here.
//!
//! The site's copy stays as it was at the beginning. Its waiting writes form a chain on top of it. A restore may bring the mark
//! of another cluster's outbox.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
};

/// A property.
pub const UNSEEN: &str = "no write of the office is undone unseen";
/// A property.
pub const KEPT: &str = "each ticket has run, waits or is refused";
/// A property.
pub const CAUSE: &str = "no write is refused without a cause";
/// A property.
pub const DRAIN: &str = "the outbox can become empty";

const MAX_WRITES: usize = 3;

/// The model.
#[derive(Clone, Debug)]
pub struct DeferredRivals {
    /// The number of deferred writes, three at most.
    pub writes: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// The content of the key. All values are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Content {
    /// No value.
    #[default]
    Absent,
    /// A value without a TTL.
    Lasting,
    /// A value with a TTL. All TTLs end at the same time.
    Ending,
}

/// The log and the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    log: Content,
    /// The content that the site shows before each of its writes, and after the last one.
    shown: [Content; MAX_WRITES + 1],
    deferred: u8,
    decided: u8,
    office_has_written: bool,
    /// Whether the last write of the key was that of the office.
    is_of_office: bool,
    is_late: bool,
    is_replaced: bool,
    fault: Option<&'static str>,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    Defer(Content),
    Office(Content),
    Expire,
    RestoreForeign,
    Replay,
}

impl DeferredRivals {
    fn replay(&self, state: &mut State) {
        let at = usize::from(state.decided);
        let (seen, new) = (state.shown[at], state.shown[at + 1]);
        state.decided += 1;
        if state.is_replaced {
            // The foreign mark is above all numbers.
            state.fault = (!self.rules.keep(Rule::MarkOfDisk)).then_some(KEPT);
            return;
        }

        let has_expired = seen == Content::Ending && (state.is_late || !self.rules.keep(Rule::ExpiryAfterDeadline));
        let passes = match state.log {
            Content::Absent => seen == Content::Absent || has_expired,
            _ => seen != Content::Absent && !(state.is_of_office && self.rules.keep(Rule::VersionNotValue)),
        };
        // After the deadline, a delete and an expiry look alike. A site that expects no value replaces none.
        let is_excused =
            state.log == Content::Absent && (seen == Content::Absent || seen == Content::Ending && state.is_late);
        if !passes {
            state.fault = (!state.office_has_written).then_some(CAUSE);
        } else if state.is_of_office && !is_excused {
            state.fault = Some(UNSEEN);
        } else {
            state.log = if new == Content::Ending && state.is_late { Content::Absent } else { new };
            state.is_of_office = false;
        }
    }
}

impl Model for DeferredRivals {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let begin = |log| State { log, shown: [log; MAX_WRITES + 1], ..State::default() };
        [Content::Absent, Content::Lasting, Content::Ending].map(begin).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for content in [Content::Absent, Content::Lasting, Content::Ending] {
            actions.extend((state.deferred < self.writes).then_some(Action::Defer(content)));
            actions
                .extend((!state.office_has_written && content != Content::Ending).then_some(Action::Office(content)));
        }
        actions.extend((state.decided < state.deferred).then_some(Action::Replay));
        actions.extend([Action::Expire, Action::RestoreForeign]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Defer(content) => {
                next.deferred += 1;
                next.shown[usize::from(next.deferred)] = content;
            }
            Action::Office(content) => {
                next.log = content;
                next.office_has_written = true;
                next.is_of_office = true;
            }
            Action::Expire => {
                next.is_late = true;
                next.log = if state.log == Content::Ending { Content::Absent } else { state.log };
            }
            Action::RestoreForeign => next.is_replaced = true,
            Action::Replay => self.replay(&mut next),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(UNSEEN, |_, state: &State| state.fault != Some(UNSEEN)),
            Property::always(KEPT, |_, state: &State| state.fault != Some(KEPT)),
            Property::always(CAUSE, |_, state: &State| state.fault != Some(CAUSE)),
        ]
    }
}

impl Protocol for DeferredRivals {
    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let write = |content| match content {
            Content::Absent => "a delete",
            Content::Lasting => "a put",
            Content::Ending => "a put with a TTL",
        };
        match *action {
            Action::Defer(content) => format!(
                "the site shows {:?}, and defers {}",
                before.shown[usize::from(before.deferred)],
                write(content)
            ),
            Action::Office(content) => format!("the office runs {}", write(content)),
            Action::Expire => "the time of the TTLs is over".to_owned(),
            Action::RestoreForeign => "a snapshot of another cluster replaces the namespace".to_owned(),
            Action::Replay => format!("the node decides write {}", after.decided),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: DRAIN,
            reached: |_, state| state.decided == state.deferred,
            by: |_, action| *action == Action::Replay,
        }]
    }
}
