//! Deferred writes: a node that is cut off stores requests in its outbox, and replays them through the log later.
//!
//! The namespace has one replicated record for the node's disk, the *mark*. It holds the last number that was handled,
//! and the refusals of the last replay command. To *settle* entries is to end them without a replay, because their
//! namespace is eventual or was replaced.
//!
//! Raft is left out: the log is one state, and the node's replica is an earlier one. The link is left out, too, because a
//! node that is cut off merely takes no step for a while. A command runs at once and its answer is lost; the node learns the
//! mark in a step of its own, as with an empty command.
//!
//! One copy of a command or an answer at a time may arrive arbitrarily late. A delete is a put of the value "absent".
//! Other disks have their own marks, so they are just other writers.
//!
//! Each [`Scenario`] adds one kind of trouble. [`deferred_retry`](crate::deferred_retry) covers the retries of clients.

use stateright::{Model, Property};

use crate::{
    explore::{Ending, Protocol},
    rules::{Rule, Rules},
    set::{Set, write},
};

/// A property.
pub const ONCE: &str = "no request takes effect twice";
/// A property.
pub const KEPT: &str = "each ticket is in the data, waiting or refused";
/// A property.
pub const NOT_BOTH: &str = "no write is both refused and in effect";
/// A property.
pub const UNSEEN: &str = "no unseen value is replaced";
/// A property.
pub const SUM: &str = "a local reader counts each addition once";
/// A property.
pub const CAUSE: &str = "no write is refused without a cause";
/// A property.
pub const OWN_NAMESPACE: &str = "no write runs in the namespace that replaced its own";
/// A property.
pub const DRAIN: &str = "the outbox can become empty";

const MAX_REQUESTS: usize = 3;
/// The value that another client puts. The key begins with 0, and each deferred put writes its own number.
const OTHER_VALUE: u8 = 9;

/// The model.
#[derive(Clone, Debug)]
pub struct Deferred {
    /// The kind of trouble.
    pub scenario: Scenario,
    /// The number of requests, three at most.
    pub requests: u8,
    /// The rules that apply.
    pub rules: Rules,
}

/// A kind of trouble, in addition to late copies and lost answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Puts and additions come in any order, and repair moves the node's replica.
    Replay,
    /// The node crashes, and loses the entries that are not synced.
    Crash,
    /// The namespace becomes eventual, and then strong again.
    Switch,
    /// A restore replaces the namespace by an earlier state.
    Restore,
    /// A recovery sets the log back to the state of a survivor. The node survives, with or without a replica.
    Recover,
}

/// The log, the node and the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    log: Data,
    /// The state to which a restore or a recovery goes back.
    earlier: Data,
    /// The number of switches, restores and recoveries so far. It stands for the id, the epoch and the recovery of a log.
    era: u8,
    /// Whether the check before a switch has passed.
    may_switch: bool,
    node: Node,
    late: Option<Message>,
    /// Whether another client has put the key.
    overwritten: bool,
    /// For the properties: the requests whose effects a restore or a recovery has given up.
    given_up: Set,
    /// For the properties: the requests that waited during the check before the switch. The switch must not refuse them.
    protected: Set,
    /// For the properties: the property that a step has broken.
    fault: Option<&'static str>,
}

/// A step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`describe` has a sentence for each")]
pub enum Action {
    DeferPut,
    DeferAddition,
    Sync,
    Crash,
    Overwrite,
    Replay(Set),
    DelayCommand(Set),
    DelayAnswer,
    Arrive,
    Hear,
    CatchUp,
    Trim,
    LoseReplica,
    Check { silent: bool },
    ToEventual { excluded: bool },
    ToStrong,
    Save,
    GoBack,
    Learn,
    Settle,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Data {
    value: u8,
    mark: Mark,
    /// The requests that have taken effect.
    effects: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Mark {
    number: u8,
    /// The numbers that the last command refused.
    refusals: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// The entry of each request. It stays here after its deletion, for late copies and for the properties.
    entries: [Entry; MAX_REQUESTS],
    requests: u8,
    last_number: u8,
    waiting: Set,
    /// The waiting requests that a crash would lose.
    unsynced: Set,
    refused: Set,
    /// The requests whose client has a ticket.
    tickets: Set,
    /// The waiting requests of a namespace that a restore has replaced, once the node knows that.
    orphans: Set,
    /// The number of the mark, as the node last heard it.
    heard: u8,
    era: u8,
    replica: Option<Data>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Entry {
    number: u8,
    /// The value that a put expects. An addition has none.
    expects: Option<u8>,
    /// Whether the node had learnt of a restore when it stored the entry.
    after_restore: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    Command(Command),
    Answer { era: u8, mark: Mark },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Command {
    era: u8,
    after: u8,
    requests: Set,
}

impl Node {
    fn entry(&self, request: u8) -> Entry {
        self.entries[usize::from(request)]
    }

    /// Returns those of the requests whose numbers are above this one.
    fn above(&self, requests: Set, number: u8) -> Set {
        requests.iter().filter(|request| self.entry(*request).number > number).collect()
    }

    fn command(&self, requests: Set) -> Command {
        Command { era: self.era, after: self.heard, requests }
    }

    fn refuse(&mut self, requests: Set) {
        self.waiting = self.waiting.minus(requests);
        self.refused = self.refused.or(requests);
    }

    fn store_refusals(&mut self, mark: Mark) {
        let refused = self.waiting.iter().filter(|request| mark.refusals.has(self.entry(*request).number));
        self.refuse(refused.collect());
    }
}

impl Deferred {
    fn is_eventual(&self, era: u8) -> bool {
        self.scenario == Scenario::Switch && era == 1
    }

    /// Returns the waiting requests that a local reader sees on top of the replica.
    fn overlay(&self, node: &Node, replica: Data) -> Set {
        let floor = if self.rules.keep(Rule::ReadAboveMark) { replica.mark.number } else { 0 };
        node.above(node.waiting.minus(node.orphans), floor)
    }

    /// Returns the value that a new put expects.
    fn expected(&self, node: &Node, replica: Data) -> u8 {
        let mut value = replica.value;
        if self.rules.keep(Rule::ConditionSeesOwnWrites) {
            for entry in self.overlay(node, replica).iter().map(|request| node.entry(request)) {
                if entry.expects == Some(value) {
                    value = entry.number;
                }
            }
        }
        value
    }

    fn defer(&self, node: &mut Node, expects: Option<u8>) {
        let request = Set::of(node.requests);
        let after_restore = self.scenario == Scenario::Restore && node.era > 0;
        node.last_number += 1;
        node.entries[usize::from(node.requests)] = Entry { number: node.last_number, expects, after_restore };
        node.requests += 1;
        node.waiting = node.waiting.or(request);

        if self.scenario == Scenario::Crash {
            node.unsynced = node.unsynced.or(request);
        } else {
            node.tickets = node.tickets.or(request);
        }
    }

    fn crash(&self, node: &mut Node) {
        node.waiting = node.waiting.minus(node.unsynced);
        node.unsynced = Set::EMPTY;
        node.heard = 0;

        let on_disk = if self.rules.keep(Rule::LastNumberDurable) { node.tickets } else { node.waiting };
        node.last_number = on_disk.iter().map(|request| node.entry(request).number).max().unwrap_or(0);
    }

    /// Returns the requests that the node may replay. A command has the first few of them.
    fn sendable(&self, node: &Node) -> Set {
        let mut requests = node.waiting.minus(node.orphans);
        if self.rules.keep(Rule::SyncBeforeReplay) {
            requests = requests.minus(node.unsynced);
        }
        if !self.rules.keep(Rule::RefusedStaysRefused) {
            requests = requests.or(node.refused);
        }
        node.above(requests, node.heard)
    }

    fn accepts(&self, state: &State, command: Command) -> bool {
        let mark = state.log.mark.number;
        !self.is_eventual(state.era)
            && (command.era == state.era || !self.rules.keep(Rule::CommandOfEra))
            && (command.after >= mark || !self.rules.keep(Rule::ReplayNotBehindMark))
            && (command.after <= mark || !self.rules.keep(Rule::ReplayNotAheadOfMark))
    }

    /// Applies a replay command to the log.
    fn run(&self, state: &mut State, command: Command) {
        if !self.accepts(state, command) {
            return;
        }

        let went_back = state.era > 0 && self.scenario != Scenario::Switch;
        state.log.mark.refusals = Set::EMPTY;
        for request in command.requests.iter() {
            let entry = state.node.entry(request);
            let differs = entry.expects.is_some_and(|value| value != state.log.value);
            state.log.mark.number = entry.number;

            if differs && self.rules.keep(Rule::PutHasCondition) {
                state.log.mark.refusals = state.log.mark.refusals.or(Set::of(entry.number));
                if !state.overwritten && !went_back {
                    state.fault = Some(CAUSE);
                }
                continue;
            }

            if state.log.effects.has(request) {
                state.fault = Some(ONCE);
            } else if differs {
                state.fault = Some(UNSEEN);
            } else if self.scenario == Scenario::Restore && went_back && !entry.after_restore {
                state.fault = Some(OWN_NAMESPACE);
            }
            state.log.effects = state.log.effects.or(Set::of(request));
            if entry.expects.is_some() {
                state.log.value = entry.number;
            }
        }
    }

    /// Handles the answer to a command.
    fn hear(&self, node: &mut Node, mark: Mark) {
        if self.rules.keep(Rule::RefusalsBeforeNextCommand) {
            node.store_refusals(mark);
        }
        if mark.number > node.heard || self.rules.keep(Rule::FollowMarkBack) {
            node.heard = mark.number;
        }
        if node.replica.is_none() || !self.rules.keep(Rule::TrimByLocalMark) {
            self.trim(node, mark);
        }
    }

    /// Deletes the waiting entries that a mark covers.
    fn trim(&self, node: &mut Node, mark: Mark) {
        if self.rules.keep(Rule::RefusalsBeforeTrim) {
            node.store_refusals(mark);
        }
        node.waiting = node.above(node.waiting, mark.number).or(node.orphans);
    }

    /// Ends these waiting requests. Those that the mark does not cover become refused.
    fn settle(&self, state: &mut State, requests: Set) {
        let node = &mut state.node;
        let mark = match node.replica {
            Some(replica) if !self.rules.keep(Rule::SettleByFinalMark) => replica.mark,
            _ => state.log.mark,
        };
        node.orphans = Set::EMPTY;
        if self.rules.keep(Rule::SettleSparesCovered) {
            self.trim(node, mark);
        }

        let left = node.waiting.and(requests);
        node.refuse(left);
        if !left.and(state.protected).is_empty() {
            state.fault = Some(CAUSE);
        }
    }

    /// Tells the node of a switch, a restore or a recovery.
    fn learn(&self, state: &mut State) {
        let is_replaced = self.scenario == Scenario::Restore && self.rules.keep(Rule::RestoreEndsEntries);
        if is_replaced && !self.rules.keep(Rule::SettleBeforeReplay) {
            state.node.orphans = state.node.waiting;
        } else if is_replaced || self.is_eventual(state.era) {
            self.settle(state, state.node.waiting);
        }
        state.node.era = state.era;
        state.node.replica = state.node.replica.and(Some(state.log));
    }

    fn go_back(&self, state: &mut State) {
        // A recovery keeps all that a surviving replica has applied. So a node with a replica still has each lost entry.
        if self.scenario == Scenario::Restore || state.node.replica.is_none() {
            state.given_up = state.log.effects.minus(state.earlier.effects);
        }
        state.log = std::mem::take(&mut state.earlier);
        state.era = 1;
    }

    fn client_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let node = &state.node;
        if node.requests < self.requests && !self.is_eventual(node.era) {
            // In the scenarios with an operator, one put is enough to bring a refusal into the mark.
            let (puts, adds) = match self.scenario {
                Scenario::Replay => (true, true),
                Scenario::Crash => (false, true),
                _ => (node.requests == 0, node.requests > 0),
            };
            if puts && node.replica.is_some() {
                actions.push(Action::DeferPut);
            }
            if adds || node.replica.is_none() {
                actions.push(Action::DeferAddition);
            }
        }

        // Another client puts the key once at most, at a time when that can refuse a waiting put.
        let unhandled = node.above(node.waiting, state.log.mark.number);
        if !state.overwritten && state.era == 0 && unhandled.iter().any(|one| node.entry(one).expects.is_some()) {
            actions.push(Action::Overwrite);
        }
    }

    fn replay_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let node = &state.node;
        let is_current = node.era == state.era;
        let may_delay = state.late.is_none();

        if !self.is_eventual(node.era) {
            let mut batch = Set::EMPTY;
            for request in self.sendable(node).iter() {
                batch = batch.or(Set::of(request));
                actions.push(Action::Replay(batch));
                actions.extend((may_delay && is_current).then_some(Action::DelayCommand(batch)));
            }
            if is_current {
                actions.push(Action::Hear);
                actions.extend((may_delay && state.log.mark.number != node.heard).then_some(Action::DelayAnswer));
            }
        }
        actions.extend(state.late.and(Some(Action::Arrive)));
        actions.extend(node.replica.and(Some(Action::Trim)));
        if !is_current {
            actions.push(Action::Learn);
        } else if node.replica.is_some() || self.scenario == Scenario::Replay {
            actions.push(Action::CatchUp);
        }
        actions.extend((!node.orphans.is_empty()).then_some(Action::Settle));
    }

    fn trouble_actions(&self, state: &State, actions: &mut Vec<Action>) {
        match (self.scenario, state.era) {
            (Scenario::Replay, _) => actions.push(Action::LoseReplica),
            (Scenario::Crash, _) => actions.extend([Action::Sync, Action::Crash]),
            (Scenario::Switch, 0) if state.may_switch => actions.push(Action::ToEventual { excluded: false }),
            (Scenario::Switch, 0) => {
                actions.push(Action::ToEventual { excluded: true });
                if state.node.waiting.is_empty() || !self.rules.keep(Rule::SwitchNeedsEmptyOutbox) {
                    actions.push(Action::Check { silent: false });
                }
                if !self.rules.keep(Rule::SwitchNeedsAnswer) {
                    actions.push(Action::Check { silent: true });
                }
            }
            (Scenario::Switch, 1) => actions.push(Action::ToStrong),
            (Scenario::Restore | Scenario::Recover, 0) => actions.extend([Action::Save, Action::GoBack]),
            _ => {}
        }
    }

    fn counts_additions_once(&self, state: &State) -> bool {
        let node = &state.node;
        let Some(replica) = node.replica else { return true };
        let overlay = self.overlay(node, replica);
        let seen_once = replica.effects.or(overlay).minus(replica.effects.and(overlay));
        let due = node.tickets.minus(node.refused).minus(state.given_up);
        let wrong = due.minus(seen_once);
        wrong.is_empty() || wrong.iter().all(|request| node.entry(request).expects.is_some())
    }
}

impl Model for Deferred {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = Node { replica: Some(Data::default()), ..Node::default() };
        let mut states = vec![State { node, ..State::default() }];
        if self.scenario == Scenario::Recover {
            states.push(State::default());
        }
        states
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.client_actions(state, actions);
        self.replay_actions(state, actions);
        self.trouble_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        let node = &state.node;
        match action {
            Action::DeferPut => self.defer(&mut next.node, Some(self.expected(node, node.replica?))),
            Action::DeferAddition => self.defer(&mut next.node, None),
            Action::Sync => {
                next.node.tickets = node.tickets.or(node.unsynced);
                next.node.unsynced = Set::EMPTY;
            }
            Action::Crash => self.crash(&mut next.node),
            Action::Overwrite => {
                next.log.value = OTHER_VALUE;
                next.overwritten = true;
            }
            Action::Replay(requests) => self.run(&mut next, node.command(requests)),
            Action::DelayCommand(requests) => next.late = Some(Message::Command(node.command(requests))),
            Action::DelayAnswer => next.late = Some(Message::Answer { era: state.era, mark: state.log.mark }),
            Action::Arrive => match next.late.take()? {
                Message::Command(command) => self.run(&mut next, command),
                Message::Answer { era, .. } if era != node.era && self.rules.keep(Rule::AnswerOfEra) => {}
                Message::Answer { mark, .. } => self.hear(&mut next.node, mark),
            },
            Action::Hear => self.hear(&mut next.node, state.log.mark),
            Action::CatchUp => {
                next.node.replica = Some(state.log);
                if self.scenario == Scenario::Recover && state.era == 0 {
                    next.earlier = state.log;
                }
            }
            Action::Trim => self.trim(&mut next.node, node.replica?.mark),
            Action::LoseReplica => {
                next.node.replica = None;
                if !self.rules.keep(Rule::OutboxApart) {
                    next.node.waiting = Set::EMPTY;
                }
            }
            Action::Check { .. } => {
                next.may_switch = true;
                next.protected = node.waiting;
            }
            Action::ToEventual { .. } | Action::ToStrong => {
                next.may_switch = false;
                next.era += 1;
            }
            Action::Save => next.earlier = state.log,
            Action::GoBack => self.go_back(&mut next),
            Action::Learn => self.learn(&mut next),
            Action::Settle => self.settle(&mut next, node.orphans),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &State| state.fault != Some(ONCE)),
            Property::always(KEPT, |_, state: &State| {
                let node = &state.node;
                state.log.effects.or(node.waiting).or(node.refused).or(state.given_up).covers(node.tickets)
            }),
            Property::always(NOT_BOTH, |_, state: &State| state.log.effects.and(state.node.refused).is_empty()),
            Property::always(UNSEEN, |_, state: &State| state.fault != Some(UNSEEN)),
            Property::always(SUM, Deferred::counts_additions_once),
            Property::always(CAUSE, |_, state: &State| state.fault != Some(CAUSE)),
            Property::always(OWN_NAMESPACE, |_, state: &State| state.fault != Some(OWN_NAMESPACE)),
            Property::sometimes("a write runs after an earlier one has failed", |_, state: &State| {
                !state.log.effects.has(0) && state.log.effects.has(1) && state.node.waiting.is_empty()
            }),
        ]
    }
}

impl Protocol for Deferred {
    fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let node = &after.node;
        let request = write(before.node.requests);
        let outbox = format!("waiting {}, refused {}", node.waiting.named(write), node.refused.named(write));
        let log = format!("mark {}, in effect {}", after.log.mark.number, after.log.effects.named(write));
        let restores = self.scenario == Scenario::Restore;
        match *action {
            Action::DeferPut => format!("the node defers the put {request} as number {}", node.last_number),
            Action::DeferAddition => format!("the node defers the addition {request} as number {}", node.last_number),
            Action::Sync => format!("the node syncs, and gives tickets for {}", before.node.unsynced.named(write)),
            Action::Crash => format!("the node crashes; {outbox}"),
            Action::Overwrite => "another client puts the key".to_owned(),
            Action::Replay(requests) => format!("the log gets {} after {}; {log}", requests.named(write), node.heard),
            Action::DelayCommand(requests) => {
                format!("a copy of {} after {} is delayed", requests.named(write), node.heard)
            }
            Action::DelayAnswer => format!("an answer with the mark {} is delayed", after.log.mark.number),
            Action::Arrive if matches!(before.late, Some(Message::Command(_))) => format!("the copy arrives; {log}"),
            Action::Arrive => format!("the answer arrives; {outbox}"),
            Action::Hear => format!("the node hears the mark {}; {outbox}", after.log.mark.number),
            Action::CatchUp => "the node's replica catches up".to_owned(),
            Action::Trim => format!("the node deletes the entries that its replica covers; {outbox}"),
            Action::LoseReplica => format!("repair takes the node's replica away; {outbox}"),
            Action::Check { silent: true } => "the node is silent, and the check of the switch passes".to_owned(),
            Action::Check { silent: false } => format!("the check of the switch passes; {outbox}"),
            Action::ToEventual { excluded: true } => "the namespace becomes eventual without the node".to_owned(),
            Action::ToEventual { excluded: false } => "the namespace becomes eventual".to_owned(),
            Action::ToStrong => "the namespace becomes strong again".to_owned(),
            Action::Save if restores => "an operator takes a snapshot".to_owned(),
            Action::Save => "a survivor catches up".to_owned(),
            Action::GoBack if restores => format!("an operator restores the namespace; {log}"),
            Action::GoBack => format!("an operator recovers the log; {log}"),
            Action::Learn => format!("the node learns of that; {outbox}"),
            Action::Settle => format!("the node settles the entries of the old namespace; {outbox}"),
        }
    }

    fn endings(&self) -> Vec<Ending<Self>> {
        vec![Ending {
            name: DRAIN,
            reached: |_, state| state.node.waiting.is_empty(),
            by: |_, action| {
                use Action::{CatchUp, Hear, Learn, Replay, Settle, Sync, Trim};
                matches!(action, Sync | Replay(_) | Hear | CatchUp | Trim | Learn | Settle)
            },
        }]
    }
}
