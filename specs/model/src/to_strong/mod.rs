//! The switch from eventual to strong: seal, freeze, converge, activate, elect, and abort at any
//! step.
//!
//! The model contains the namespace's catalog entry, changed by compare-and-set, and the members'
//! disks with their writes, fence and late writes. One answer to a pull may be on its way while
//! other events happen. Members leave, return or lose their disk. An operator aborts the switch or
//! excludes a member. The first election of the strong group compares positions, and some voters
//! have no data.
//!
//! These simplifications lose nothing:
//!
//! - *A coordinator has no state.* Its next step is a function of the entry ([`Catalog::after`]) and
//!   fails if the entry has changed. So a crash, a restart and any number of racing coordinators are
//!   equivalent to a single one that takes any possible step at any time. Only without
//!   [`Cas`](crate::rules::Rule::Cas) the model contains a second coordinator with an old view.
//! - *A member's view of the catalog* is the one on which it acted last. To read the catalog late is
//!   the same as not having read it yet. To act late on a view is the same as having acted at once,
//!   because the action (set or lift a fence) reads nothing else. A pull that began with an old view
//!   changes a member that must still renew its fence, like a push.
//! - *Attempts* are only compared. After each step they are renumbered in their order, so that any
//!   number of attempts gives a finite number of states.
//! - *Each write has its own key.* [`late`](crate::late) and [`to_eventual`](crate::to_eventual) cover
//!   two writes of one key.
//! - *Raft is atomic once it has a leader.* Before that, only the log positions matter, as in its
//!   election restriction.
//!
//! There are no durations: a timeout may happen at any time.

mod state;
mod steps;

use stateright::{Model, Property};

pub use state::{Action, Catalog, Member, Phase, Pull, Stage, State, Step};

use crate::explore::{Ending, Protocol};
use crate::rules::Rules;
use crate::set::{Set, node, write};

/// The model with `N` members.
#[derive(Clone, Debug)]
pub struct ToStrong<const N: usize> {
    /// The number of members that must have a write before it is acknowledged.
    pub copies: u8,
    /// The number of writes.
    pub writes: u8,
    /// The members that the operator may exclude with `--without`.
    pub excludable: Set,
    /// The number of members that may be away at the same time.
    pub absences: u8,
    /// The number of disks that may be lost, less than `copies`.
    pub wipes: u8,
    /// Whether an attempt may end without success, also by the operator.
    pub attempts: bool,
    /// Whether an attempt may fix its base set at once. A report to another member is then modelled as one to the catalog:
    /// both can be used only within their attempt.
    pub short_attempts: bool,
    /// The rules that apply.
    pub rules: Rules,
}

/// Returns the model with three members and one copy. C may be excluded.
#[must_use]
pub fn one_copy(writes: u8, rules: Rules) -> ToStrong<3> {
    ToStrong {
        copies: 1,
        writes,
        excludable: Set::of(2),
        absences: 1,
        wipes: 0,
        attempts: true,
        short_attempts: false,
        rules,
    }
}

/// Returns the model with three members and two copies. A disk may be lost.
#[must_use]
pub fn two_copies(writes: u8, rules: Rules) -> ToStrong<3> {
    ToStrong { copies: 2, excludable: Set::EMPTY, wipes: 1, ..one_copy(writes, rules) }
}

/// Returns the model with three members and three copies.
#[must_use]
pub fn three_copies(writes: u8, rules: Rules) -> ToStrong<3> {
    ToStrong { copies: 3, excludable: Set::EMPTY, ..one_copy(writes, rules) }
}

/// Returns the model with five members and two copies. E may be excluded. This is the smallest
/// setting in which it matters whether excluded members count.
#[must_use]
pub fn five_members(rules: Rules) -> ToStrong<5> {
    ToStrong {
        copies: 2,
        writes: 1,
        excludable: Set::of(4),
        absences: 0,
        wipes: 0,
        attempts: false,
        short_attempts: false,
        rules,
    }
}

/// For the first states with a running strong group.
pub const READS: &str = "strong reads after activation see every write acknowledged before";
/// In every state.
pub const LOST: &str = "no acknowledged write is lost";
/// For the base set.
pub const AGREE: &str = "replicas of a strong epoch agree on the base";
/// For every member.
pub const FENCED: &str = "no operation takes effect in an epoch that is sealed at the replica";
/// For every member.
pub const EPOCHS: &str =
    "once the next epoch is active, only members that the catalog waits for take writes of the old one";
/// From every state.
pub const FINISH: &str = "every switch can finish";
/// From every state, without the return of a member.
pub const GO_ON: &str = "while a needed member is away, writes go on";

impl<const N: usize> ToStrong<N> {
    /// More than half of the members.
    pub(crate) const MAJORITY: u8 = (N / 2 + 1) as u8;

    /// Returns the data of the strong epoch, if it is active.
    fn visible(state: &State<N>) -> Option<Set> {
        match state.catalog.phase {
            Phase::Strong { content, .. } => Some(state.group.unwrap_or(content)),
            _ => None,
        }
    }

    /// Returns the writes of the members that may have late writes.
    fn owed(state: &State<N>) -> Set {
        state.live().filter(|(at, _)| state.catalog.owed.has(*at)).fold(Set::EMPTY, |all, (_, m)| all.or(m.all()))
    }

    fn nothing_lost(&self, state: &State<N>) -> bool {
        let found = match Self::visible(state) {
            Some(visible) => visible.or(Self::owed(state)),
            None => state.live().fold(Set::EMPTY, |all, (_, member)| all.or(member.all())),
        };
        found.covers(state.acked)
    }

    fn base_agrees(&self, state: &State<N>) -> bool {
        let Phase::Strong { base, content } = state.catalog.phase else { return true };
        state.live().all(|(at, member)| !base.has(at) || member.held == content)
    }

    fn finished(&self, state: &State<N>) -> bool {
        match state.catalog.phase {
            Phase::Open => !state.wanted && state.live().all(|(_, member)| member.fence == 0),
            Phase::Strong { .. } => {
                state.group.is_some()
                    && state.catalog.owed.is_empty()
                    && state.live().all(|(_, member)| member.stage == Stage::Based)
            }
            _ => false,
        }
    }

    /// Returns whether a reachable member accepts writes. For a strong namespace, it is enough that
    /// no majority is reachable.
    fn takes_writes(&self, state: &State<N>) -> bool {
        let here = || state.live().filter(|(at, _)| !state.away.has(*at));
        match state.catalog.phase {
            Phase::Strong { .. } => state.group.is_some() || here().count() < usize::from(Self::MAJORITY),
            _ => here().any(|(_, member)| member.fence == 0),
        }
    }
}

impl<const N: usize> Model for ToStrong<N> {
    type State = State<N>;
    type Action = Action;

    fn init_states(&self) -> Vec<State<N>> {
        vec![State::new()]
    }

    fn actions(&self, state: &State<N>, actions: &mut Vec<Action>) {
        self.enabled(state, actions);
    }

    fn next_state(&self, last: &State<N>, action: Action) -> Option<State<N>> {
        let mut state = last.clone();
        self.apply(&mut state, &action)?;
        state.renumber_attempts();
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(READS, |_, state: &State<N>| {
                Self::visible(state).is_none_or(|visible| visible.covers(state.must))
            }),
            Property::always(LOST, Self::nothing_lost),
            Property::always(AGREE, Self::base_agrees),
            Property::always(EPOCHS, |_, state: &State<N>| {
                let stray = |at: u8, member: &Member| member.open() && !state.catalog.owed.has(at);
                Self::visible(state).is_none() || !state.live().any(|(at, member)| stray(at, member))
            }),
            Property::always(FENCED, |_, state: &State<N>| !state.behind_fence),
            Property::sometimes("a switch ends with a running group", |_, state: &State<N>| state.group.is_some()),
        ]
    }
}

impl<const N: usize> Protocol for ToStrong<N> {
    fn endings(&self) -> Vec<Ending<Self>> {
        vec![
            Ending { name: FINISH, reached: Self::finished, by: |_, _| true },
            Ending { name: GO_ON, reached: Self::takes_writes, by: |_, action| !action.is_of_luck() },
        ]
    }

    fn describe(&self, before: &State<N>, action: &Action, after: &State<N>) -> String {
        let held = |at: u8| after.members[usize::from(at)].held.named(write);
        match *action {
            Action::Write(at) if self.copies == 1 => {
                format!("{} takes {}, syncs it, acknowledges it", node(at), write(before.written))
            }
            Action::Write(at) => format!("{} takes {} and syncs it", node(at), write(before.written)),
            Action::Admit(at) => {
                format!("{} checks the epoch for {}, and has not yet written it", node(at), write(before.written))
            }
            Action::Effect(at) => format!("{} writes it, fenced by now: {}", node(at), held(at)),
            Action::Push(from, to) => format!("{} pushes to {}, which syncs: {}", node(from), node(to), held(to)),
            Action::Acknowledge(item) => format!("{} is acknowledged: enough copies", write(item)),
            Action::Note(at) => format!("{} reads its frontier: {}", node(at), held(at)),
            Action::Follow(at) => self.describe_follow(at, after),
            Action::Lift(at) => format!("{} sees the newer attempt and lifts its fence", node(at)),
            Action::Ack(at) => format!(
                "{} acknowledges the seal: {}",
                node(at),
                after.catalog.acks[usize::from(at)].unwrap_or_default().named(write)
            ),
            Action::Fetch(to, from) => {
                format!("{} asks {} for what it lacks; the answer is under way", node(to), node(from))
            }
            Action::Deliver => {
                let to = before.pull.map_or(0, |pull| pull.to);
                format!("the answer reaches {}, which now holds {}", node(to), held(to))
            }
            Action::Lose => "the answer is lost".to_owned(),
            Action::Report(at) => format!("{} reports {}", node(at), held(at)),
            Action::Step(step) => format!("coordinator: {}", step.describe(&after.catalog)),
            Action::Look => "a second coordinator reads the entry, and is slow".to_owned(),
            Action::Blind(step) => {
                format!("the second coordinator, from what it read: {}", step.describe(&after.catalog))
            }
            Action::Abort => "operator: --abort".to_owned(),
            Action::Exclude(at) => format!("operator: --without {}", node(at)),
            Action::Forget(at) => format!("operator: forget {}", node(at)),
            Action::GoAway(at) => format!("{} is cut off", node(at)),
            Action::Return(at) => format!("{} is back", node(at)),
            Action::Crash(at) => format!("{} crashes and starts again, its fence forgotten", node(at)),
            Action::LookBack(at) => {
                format!("{} crashes, sees the catalog as it was before it fenced, and lifts its fence", node(at))
            }
            Action::Wipe(at) => format!("{} loses its disk", node(at)),
            Action::Elect(at) => {
                format!(
                    "{} is elected; the strong group holds {}",
                    node(at),
                    after.group.unwrap_or_default().named(write)
                )
            }
            Action::Install(at) => format!("{} installs {}", node(at), held(at)),
            Action::Offer(at) => {
                format!(
                    "{} offers its late writes: the group holds {}",
                    node(at),
                    after.group.unwrap_or_default().named(write)
                )
            }
            Action::Paid(at) => format!("{} owes nothing any more", node(at)),
        }
    }
}

impl<const N: usize> ToStrong<N> {
    fn describe_follow(&self, at: u8, after: &State<N>) -> String {
        let member = &after.members[usize::from(at)];
        match member.stage {
            Stage::Based => format!("{} sees the activation: {} is its base", node(at), member.held.named(write)),
            Stage::Blank => {
                format!("{} fences itself, stashes {}, starts with nothing", node(at), member.stash.named(write))
            }
            Stage::Old if member.fence == 0 => format!("{} lifts its fence", node(at)),
            Stage::Old => format!("{} fences, holding {}", node(at), member.held.named(write)),
        }
    }
}
