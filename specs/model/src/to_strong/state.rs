//! The states and the events of the model.

use crate::set::{Set, node, write};

/// The state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State<const N: usize> {
    /// The namespace's entry.
    pub catalog: Catalog<N>,
    /// The old view of a second coordinator. Only without the compare-and-set.
    pub stale: Option<Catalog<N>>,
    /// Whether the operator still wants the switch.
    pub wanted: bool,
    /// The members.
    pub members: [Member; N],
    /// The members that are unreachable.
    pub away: Set,
    /// The answer to a pull that is on its way.
    pub pull: Option<Pull>,
    /// The data of the strong group, once it has had a leader.
    pub group: Option<Set>,
    /// The number of writes so far.
    pub written: u8,
    /// The writes that were acknowledged.
    pub acked: Set,
    /// For the properties: the acknowledged writes that strong reads must see.
    pub must: Set,
    /// For the properties: whether a member wrote in spite of its fence.
    pub behind_fence: bool,
}

/// The namespace's entry in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Catalog<const N: usize> {
    /// How far the switch is.
    pub phase: Phase,
    /// The attempt. It rises with each new attempt and with each failed one.
    pub attempt: u8,
    /// The data that each member has reported in this attempt.
    pub acks: [Option<Set>; N],
    /// The members that the operator has excluded.
    pub without: Set,
    /// The members that may have late writes.
    pub owed: Set,
}

/// How far the switch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The eventual epoch accepts writes.
    Open,
    /// The members set their fences.
    Sealing,
    /// The base set is fixed, and its members exchange their data.
    Frozen {
        /// The base set.
        base: Set,
    },
    /// The strong epoch is active.
    Strong {
        /// The base set.
        base: Set,
        /// The data of its members.
        content: Set,
    },
}

/// A member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// Its durable writes.
    pub held: Set,
    /// The attempt of its fence, or 0 without a fence.
    pub fence: u8,
    /// Its epoch and its data.
    pub stage: Stage,
    /// Its late writes.
    pub stash: Set,
    /// Whether it has lost its disk, and thereby its membership.
    pub wiped: bool,
    /// The frontier that it read before it set its fence. Only without the rule that these are one
    /// batch.
    pub noted: Option<Set>,
    /// A write that it has admitted and not executed. Only without the rule that these are one
    /// step.
    pub admitted: Option<u8>,
}

/// The epoch and the data of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Stage {
    /// In the eventual epoch.
    #[default]
    Old,
    /// In the strong epoch, with an empty log.
    Blank,
    /// In the strong epoch, with the base.
    Based,
}

/// An answer to a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pull {
    /// The member that requested it.
    pub to: u8,
    /// The attempt of the request.
    pub attempt: u8,
    /// The data in the answer.
    pub content: Set,
}

/// A step of a coordinator, which depends only on the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Start an attempt.
    Begin,
    /// Start a short attempt, whose base set is fixed before its members have set their fences.
    BeginWith(Set),
    /// Fix the base set.
    Freeze,
    /// Activate the strong epoch with the frozen base set.
    Activate,
    /// Activate the strong epoch with a base set that was never frozen.
    ActivateWith(Set),
    /// Start the next attempt without lifting the fences.
    Restart,
    /// End the attempt and lift its fences.
    GiveUp,
}

/// An event. Numbers are members, unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A client's write arrives and takes effect.
    Write(u8),
    /// A write arrives and takes effect later.
    Admit(u8),
    /// The write that arrived takes effect.
    Effect(u8),
    /// The first member sends its data to the second.
    Push(u8, u8),
    /// A write (by number) is acknowledged.
    Acknowledge(u8),
    /// A member reads its frontier before it sets its fence.
    Note(u8),
    /// A member reads the catalog and acts on it.
    Follow(u8),
    /// A member lifts the fence of an older attempt.
    Lift(u8),
    /// A member's seal acknowledgement reaches the catalog.
    Ack(u8),
    /// The first member requests missing data from the second.
    Fetch(u8, u8),
    /// The answer arrives.
    Deliver,
    /// The answer is lost.
    Lose,
    /// A member reports its current data to the catalog.
    Report(u8),
    /// A coordinator's step.
    Step(Step),
    /// The second coordinator reads the entry.
    Look,
    /// The second coordinator takes a step based on its old view.
    Blind(Step),
    /// The operator aborts the switch.
    Abort,
    /// The operator excludes a member.
    Exclude(u8),
    /// The operator gives up a member's late writes.
    Forget(u8),
    /// A member becomes unreachable.
    GoAway(u8),
    /// The member returns.
    Return(u8),
    /// A member restarts from its disk.
    Crash(u8),
    /// A member restarts with a view of the catalog from before its fence, and lifts the fence.
    LookBack(u8),
    /// A member loses its disk.
    Wipe(u8),
    /// A member becomes the strong group's first leader.
    Elect(u8),
    /// A member gets the base or later data from the group.
    Install(u8),
    /// A member's late writes are committed.
    Offer(u8),
    /// The catalog no longer waits for a member.
    Paid(u8),
}

impl Action {
    /// Returns whether the event is a fault, a repair or an action of the operator. No promise may
    /// depend on those.
    #[must_use]
    pub fn is_of_luck(&self) -> bool {
        use Action::{Abort, Crash, Exclude, Forget, GoAway, LookBack, Return, Wipe};
        matches!(self, Abort | Crash(_) | Exclude(_) | Forget(_) | GoAway(_) | LookBack(_) | Return(_) | Wipe(_))
    }
}

impl Member {
    /// Returns all writes on its disk.
    #[must_use]
    pub fn all(&self) -> Set {
        self.held.or(self.stash)
    }
}

impl Step {
    /// Describes the step and the entry after it.
    pub(super) fn describe<const N: usize>(self, after: &Catalog<N>) -> String {
        match (self, after.phase) {
            (_, Phase::Frozen { base }) => format!("the base set is {}", base.named(node)),
            (_, Phase::Strong { base, content }) => {
                format!("STABLE(strong, e+1), base set {}, base {}", base.named(node), content.named(write))
            }
            (Step::Restart, _) => "SEALING(e), the next attempt".to_owned(),
            (_, Phase::Sealing) => "SEALING(e)".to_owned(),
            (_, Phase::Open) => "STABLE(eventual, e): the attempt is given up".to_owned(),
        }
    }
}

impl<const N: usize> State<N> {
    pub(super) fn new() -> State<N> {
        State {
            catalog: Catalog {
                phase: Phase::Open,
                attempt: 0,
                acks: [None; N],
                without: Set::EMPTY,
                owed: Set::EMPTY,
            },
            stale: None,
            wanted: true,
            members: [Member::default(); N],
            away: Set::EMPTY,
            pull: None,
            group: None,
            written: 0,
            acked: Set::EMPTY,
            must: Set::EMPTY,
            behind_fence: false,
        }
    }

    /// Returns the members that still have their disk.
    pub(super) fn live(&self) -> impl Iterator<Item = (u8, &Member)> {
        (0u8..).zip(&self.members).filter(|(_, member)| !member.wiped)
    }

    /// Renumbers the attempts in their order, so that states that differ only in the number of
    /// attempts become equal.
    pub(super) fn renumber_attempts(&mut self) {
        let mut used = Set::of(0).or(Set::of(self.catalog.attempt));
        self.each_attempt(|attempt| used = used.or(Set::of(*attempt)));
        let rank = |attempt: u8| used.and(Set::below(attempt)).len();
        self.catalog.attempt = rank(self.catalog.attempt);
        self.each_attempt(|attempt| *attempt = rank(*attempt));
    }

    fn each_attempt(&mut self, mut visit: impl FnMut(&mut u8)) {
        self.members.iter_mut().for_each(|member| visit(&mut member.fence));
        self.pull.iter_mut().for_each(|pull| visit(&mut pull.attempt));
        self.stale.iter_mut().for_each(|stale| visit(&mut stale.attempt));
    }
}
