//! The decisions of a request, as pure functions: which node to ask next, and what follows an
//! error.
//!
//! Two questions decide what follows an error. *Safe*: does a second copy of the request do no
//! harm, because it only reads, or because its [`WriteId`](duet_proto::WriteId) makes the cluster run it
//! once? *Uncertain*: may an earlier copy have run already? An uncertain request never ends with an
//! error that says that nothing was done.
//!
//! ```text
//! client           node 1            node 2
//!   | put(try 7) --> | applied
//!   |      (connection breaks: uncertain)
//!   | put(try 7) ----------------------> | no quorum: this copy does not run
//!   |   <- NoQuorum would be wrong, as the first copy ran. OutcomeUnknown is right.
//! ```
//!
//! If the namespace has changed its mode, a third question follows: may the write be sent as if for
//! the first time? [`after_switch`] allows it only if no copy has run or ever will.
//!
//! ```text
//! client           node 1, strong, e         node 2, eventual, e+1
//!   | put(try 7, e) --> | applied
//!   |      (connection breaks: uncertain)
//!   | put(no try, e+1) ----------------------> | runs a second time
//!   | put(try 7, e) -------------------------> | the table knows the answer, or that it never ran
//! ```

use std::{cmp::Reverse, time::Duration};

use duet_proto::{Class, Error, Mode, NodeId, Resource};
use rand::RngExt;

/// A node or an address that can be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Target {
    /// A node of the catalog.
    Node(NodeId),
    /// One of the caller's endpoints, by its position in the list. The node at this address is not
    /// known yet.
    Endpoint(usize),
}

/// The state of a target, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// Connected, and it answers.
    Ready,
    /// Not connected, and there is no sign of trouble.
    Cold,
    /// It held a request for too long, or was unreachable a moment ago.
    Suspect,
}

/// A target, with everything that speaks for or against it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) target: Target,
    /// Whether it is a member of the namespace. Other nodes only name the members.
    pub(crate) member: bool,
    /// Whether it should answer best: the leader, or the member that answered last.
    pub(crate) favourite: bool,
    pub(crate) health: Health,
    /// Whether this round has already asked it.
    pub(crate) tried: bool,
}

/// Returns the best target that this round has not asked, if there is one.
///
/// A connected member comes before a leader without a connection. The member forwards the request,
/// which costs less than a handshake, and much less than a dead leader. Among equal targets the
/// client takes the next one after `rotation`, so that clients spread over the members.
pub(crate) fn choose_target(candidates: &[Candidate], rotation: usize) -> Option<Target> {
    let count = candidates.len();
    candidates
        .iter()
        .enumerate()
        .filter(|(_, candidate)| !candidate.tried)
        .min_by_key(|(at, candidate)| {
            (
                candidate.health == Health::Suspect,
                Reverse(candidate.member),
                candidate.health,
                Reverse(candidate.favourite),
                (at + count - rotation % count) % count,
            )
        })
        .map(|(_, candidate)| candidate.target)
}

/// The state of a request when an error arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetryContext {
    /// Whether a second copy does no harm.
    pub(crate) safe: bool,
    /// Whether an earlier copy may have run.
    pub(crate) uncertain: bool,
    /// Whether this round has not asked all members yet.
    pub(crate) untried_members: bool,
    /// How many answers said that the namespace does not exist.
    pub(crate) not_found: u32,
    /// Whether the request has the cursor of an earlier page, which is valid in one epoch only.
    pub(crate) continues_scan: bool,
    /// Whether the request waits for the end of a change of its namespace.
    pub(crate) waits_for_change: bool,
    /// Whether the request waits for the end of an overload.
    pub(crate) waits_for_room: bool,
}

/// The reaction to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorAction {
    /// Return the error to the caller. [`final_error`] corrects it if the request is uncertain.
    Fail,
    /// Ask another member at once.
    AskAnother,
    /// Ask the other members for a short time, after one has reported `NoQuorum`.
    AskOthersBriefly,
    /// Ask the members that the error names.
    Redirect,
    /// Pause, then begin another round.
    Pause,
    /// Fetch the topology, pause, then begin another round.
    LearnTopology,
    /// Fetch the position of the namespace, then send the request as if for the first time.
    LearnPosition,
    /// Continue in the current epoch of the namespace, as [`after_switch`] says.
    FollowEpoch,
    /// Ask again after a short pause: the change that delays the request does not take long.
    WaitForChange,
}

/// A write that was refused because its namespace is in another epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SwitchedWrite {
    /// Whether it has a [`WriteId`](duet_proto::WriteId) from a strong epoch.
    pub(crate) numbered: bool,
    /// The current mode of the namespace.
    pub(crate) mode: Mode,
    /// Whether another copy than the refused one may have run, or may still run.
    pub(crate) uncertain: bool,
    /// Whether it compares before it writes.
    pub(crate) conditional: bool,
}

/// How a write continues after a switch of its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterSwitch {
    /// No copy has run: send it as if for the first time.
    SendAgain,
    /// Fail: the write may have run.
    OutcomeUnknown,
    /// Fail: nothing was done, and the new mode does not support the write.
    Unsupported,
}

/// How many answers must say that a namespace does not exist. One node may not have heard of its
/// creation yet.
pub(crate) const NOT_FOUND_ANSWERS: u32 = 3;

/// Returns the reaction to an error.
pub(crate) fn decide(error: &Error, context: RetryContext) -> ErrorAction {
    match (error, error.class()) {
        (Error::NamespaceNotFound { .. }, _) if context.not_found < NOT_FOUND_ANSWERS => ErrorAction::LearnTopology,
        // While the limit for values is being changed, node by node, the highest one counts.
        // Otherwise the result would depend on the node that is asked.
        (Error::TooLarge { what: Resource::Value, .. }, _) if context.untried_members => ErrorAction::AskAnother,
        // Another member may have more changes in memory. All have the same history.
        (Error::Compacted { first: None, .. }, _) if context.untried_members => ErrorAction::AskAnother,
        (_, Class::Caller) => ErrorAction::Fail,
        // The caller must learn of its quota. But a scan of many pages would never end.
        (Error::QuotaExceeded { .. }, _) if context.continues_scan => ErrorAction::Pause,
        (Error::QuotaExceeded { .. }, _) => ErrorAction::Fail,
        (Error::Overloaded { .. }, _) if !context.waits_for_room && !context.continues_scan => ErrorAction::Fail,
        (Error::OutcomeUnknown { .. }, _) if context.safe && context.untried_members => ErrorAction::AskAnother,
        // The write may name an epoch that all members have forgotten. The next write must not name it again.
        (Error::OutcomeUnknown { .. }, _) if context.safe => ErrorAction::LearnTopology,
        (_, Class::Unknown) => ErrorAction::Fail,
        // Other members may have free disk space, and an undamaged copy of the record.
        (_, Class::Fatal) if context.untried_members => ErrorAction::AskAnother,
        (_, Class::Fatal) => ErrorAction::Fail,
        (Error::NoQuorum { .. }, _) => ErrorAction::AskOthersBriefly,
        (Error::NotHere { .. }, _) => ErrorAction::Redirect,
        (Error::EpochChanged { .. }, _) if context.continues_scan => ErrorAction::Fail,
        (Error::EpochChanged { .. }, _) => ErrorAction::FollowEpoch,
        (Error::Changing { .. }, _) if !context.waits_for_change => ErrorAction::Fail,
        (Error::Changing { .. }, _) => ErrorAction::WaitForChange,
        // The name may belong to a new namespace, which can never cover the token of the old one.
        (Error::TokenNotCovered { .. }, _) if !context.untried_members => ErrorAction::LearnTopology,
        // This member has no table of an earlier epoch, but another one may.
        (Error::SessionExpired { floor: 0, .. }, _) if context.uncertain && context.untried_members => {
            ErrorAction::AskAnother
        }
        (Error::SessionExpired { .. }, _) if context.uncertain => ErrorAction::Fail,
        (Error::SessionExpired { .. }, _) => ErrorAction::LearnPosition,
        (_, Class::Retry) if context.untried_members => ErrorAction::AskAnother,
        (_, Class::Retry) => ErrorAction::Pause,
    }
}

/// Decides how a write continues after `EpochChanged`.
///
/// The refused copy did not run. If the write has a number, this holds for all of its copies: the
/// member looked the number up in the table that the strong epoch left behind, and no later epoch
/// runs it.
pub(crate) fn after_switch(write: SwitchedWrite) -> AfterSwitch {
    match (write.numbered, write.mode) {
        // Without a number, the cluster does not remember the write.
        (false, _) if write.uncertain => AfterSwitch::OutcomeUnknown,
        (_, Mode::Eventual) if write.conditional => AfterSwitch::Unsupported,
        _ => AfterSwitch::SendAgain,
    }
}

/// Returns the error for the caller. If a copy may have run, it never says that nothing was done.
/// The only exception is the verdict on a `numbered` write, which holds for all of its copies.
pub(crate) fn final_error(error: Error, uncertain: bool, numbered: bool) -> Error {
    match error {
        error if error.class() == Class::Unknown || (numbered && error.is_verdict()) => error,
        error if uncertain => {
            Error::OutcomeUnknown { why: format!("an earlier attempt was sent but not answered, and then: {error}") }
        }
        error => error,
    }
}

/// Returns the pause before the request is sent again during a change of mode or members, after
/// `delays` earlier ones: 5 to 50 ms, half of it random. It is rarely needed, as members hold
/// writes during a change.
pub(crate) fn short_pause(delays: u32, rng: &mut impl RngExt) -> Duration {
    backoff(delays, Duration::from_millis(10), Duration::from_millis(50), rng)
}

/// Returns the pause before a round, counted from 0. It doubles each time, up to `max`. Half of it
/// is random, so that clients that failed together do not return together.
pub(crate) fn backoff(round: u32, min: Duration, max: Duration, rng: &mut impl RngExt) -> Duration {
    let full = min.saturating_mul(1u32.checked_shl(round).unwrap_or(u32::MAX)).min(max);
    let half = full / 2;
    half + half.mul_f64(rng.random_range(0.0..=1.0))
}

#[cfg(test)]
mod tests {
    use duet_proto::{ClockFault, Epoch, LeaseId, Level, Mode, NamespaceName, NodeId, QuorumView, Role};
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    const CLEAN: RetryContext = RetryContext {
        safe: true,
        uncertain: false,
        untried_members: true,
        not_found: 1,
        continues_scan: false,
        waits_for_change: true,
        waits_for_room: true,
    };

    fn name() -> NamespaceName {
        NamespaceName::new("orders").unwrap()
    }

    /// Returns an error of every kind.
    fn errors() -> Vec<Error> {
        let why = || "why".to_string();
        let node = NodeId(1);
        let namespace = name();
        vec![
            Error::NoQuorum { namespace: name(), seen: QuorumView::default() },
            Error::OutcomeUnknown { why: why() },
            Error::CompareFailed { found: None },
            Error::NamespaceNotFound { name: name() },
            Error::NamespaceExists { name: name() },
            Error::NodeNotFound { node },
            Error::NotHere { members: vec![] },
            Error::EpochChanged { namespace: name(), epoch: Epoch(2), mode: Mode::Strong },
            Error::Changing { namespace, why: why() },
            Error::Unsupported { mode: Mode::Eventual, why: why() },
            Error::TooLarge { what: Resource::Key, size: 2, limit: 1 },
            Error::InvalidRequest { why: why() },
            Error::Unauthorized { needed: Role::Admin, has: Role::Client },
            Error::SessionExpired { floor: 2, seen: 1 },
            Error::ClockSkew(ClockFault { ahead_ms: 2, allowed_ms: 1 }),
            Error::NotEnoughCopies { have: 1, need: 2 },
            Error::TokenNotCovered { why: why() },
            Error::DiskFull { node, free: 1, reserve: 2 },
            Error::Overloaded { why: why() },
            Error::TimedOut { after_ms: 1, why: why() },
            Error::Unavailable { node, why: why() },
            Error::Version { theirs: 2, ours: 1 },
            Error::Malformed { why: why() },
            Error::Corrupt { node, what: why() },
            Error::Internal { node, why: why() },
            Error::NeedsUpgrade { what: why(), needs: Level(2), has: Level(1) },
            Error::LeaseNotFound { lease: LeaseId(1) },
            Error::LeaseExists { lease: LeaseId(1) },
            Error::Compacted { why: why(), first: None },
            Error::SessionRewound { kept: Box::default() },
        ]
    }

    #[test]
    fn every_error_has_its_action() {
        for error in errors() {
            let action = decide(&error, CLEAN);
            let expected = match error.code() {
                "namespace_not_found" => ErrorAction::LearnTopology,
                "epoch_changed" => ErrorAction::FollowEpoch,
                "changing" => ErrorAction::WaitForChange,
                "no_quorum" => ErrorAction::AskOthersBriefly,
                "not_here" => ErrorAction::Redirect,
                "session_expired" => ErrorAction::LearnPosition,
                "outcome_unknown" | "clock_skew" | "token_not_covered" | "overloaded" | "timed_out"
                | "unavailable" | "disk_full" | "corrupt" | "internal" | "needs_upgrade" | "compacted" => {
                    ErrorAction::AskAnother
                }
                _ => ErrorAction::Fail,
            };
            assert_eq!(action, expected, "{error}");
        }
    }

    #[test]
    fn the_highest_limit_for_values_counts() {
        let large = Error::TooLarge { what: Resource::Value, size: 2, limit: 1 };
        assert_eq!(decide(&large, CLEAN), ErrorAction::AskAnother);
        assert_eq!(decide(&large, RetryContext { untried_members: false, ..CLEAN }), ErrorAction::Fail);
    }

    #[test]
    fn a_read_is_shed_unless_it_continues_a_scan() {
        let overloaded = Error::Overloaded { why: "why".into() };
        let shed = RetryContext { waits_for_room: false, ..CLEAN };
        assert_eq!(decide(&overloaded, shed), ErrorAction::Fail);
        assert_eq!(decide(&overloaded, RetryContext { continues_scan: true, ..shed }), ErrorAction::AskAnother);
    }

    #[test]
    fn without_another_member_it_pauses_or_fails() {
        for error in errors() {
            let action = decide(&error, RetryContext { untried_members: false, ..CLEAN });
            match error.class() {
                Class::Fatal => assert_eq!(action, ErrorAction::Fail, "{error}"),
                _ => assert_ne!(action, ErrorAction::AskAnother, "{error}"),
            }
        }
    }

    #[test]
    fn a_write_that_may_have_run_is_repeated_only_if_that_is_safe() {
        let unsafe_write = RetryContext { safe: false, ..CLEAN };
        for error in errors().iter().filter(|e| e.class() == Class::Unknown) {
            assert_eq!(decide(error, unsafe_write), ErrorAction::Fail, "{error}");
        }
        let expired = Error::SessionExpired { floor: 2, seen: 1 };
        assert_eq!(decide(&expired, RetryContext { uncertain: true, ..CLEAN }), ErrorAction::Fail);
    }

    #[test]
    fn an_uncertain_request_never_says_that_nothing_was_done() {
        for error in errors() {
            let code = error.code();
            assert_eq!(final_error(error.clone(), true, false).class(), Class::Unknown, "{code}");
            assert_eq!(final_error(error.clone(), false, false), error);
        }
    }

    #[test]
    fn a_cursor_ends_with_its_epoch_and_an_operator_is_told_of_a_change() {
        let changed = Error::EpochChanged { namespace: name(), epoch: Epoch(2), mode: Mode::Strong };
        assert_eq!(decide(&changed, RetryContext { continues_scan: true, ..CLEAN }), ErrorAction::Fail);
        let changing = Error::Changing { namespace: name(), why: "its members".into() };
        assert_eq!(decide(&changing, RetryContext { waits_for_change: false, ..CLEAN }), ErrorAction::Fail);
        assert_eq!(decide(&changing, RetryContext { untried_members: false, ..CLEAN }), ErrorAction::WaitForChange);
    }

    /// All rows: numbered, the current mode, whether another copy is uncertain, whether it
    /// compares.
    #[test]
    fn a_write_follows_its_namespace_only_if_it_cannot_run_twice() {
        use AfterSwitch::{OutcomeUnknown, SendAgain, Unsupported};
        use Mode::{Eventual, Strong};
        for (numbered, mode, uncertain, conditional, expected) in [
            // From strong to eventual: the number was looked up, so no copy has run.
            (true, Eventual, false, false, SendAgain),
            (true, Eventual, true, false, SendAgain),
            (true, Eventual, false, true, Unsupported),
            (true, Eventual, true, true, Unsupported),
            // From strong to strong, two switches later: the table still exists.
            (true, Strong, false, false, SendAgain),
            (true, Strong, true, false, SendAgain),
            (true, Strong, false, true, SendAgain),
            (true, Strong, true, true, SendAgain),
            // From eventual, or without a number: the cluster does not remember the write.
            (false, Eventual, false, false, SendAgain),
            (false, Eventual, true, false, OutcomeUnknown),
            (false, Eventual, false, true, Unsupported),
            (false, Eventual, true, true, OutcomeUnknown),
            (false, Strong, false, false, SendAgain),
            (false, Strong, true, false, OutcomeUnknown),
            (false, Strong, false, true, SendAgain),
            (false, Strong, true, true, OutcomeUnknown),
        ] {
            let write = SwitchedWrite { numbered, mode, uncertain, conditional };
            assert_eq!(after_switch(write), expected, "{write:?}");
        }
    }

    #[test]
    fn during_a_change_pauses_are_short() {
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        for n in 0..100 {
            let pause = short_pause(n, &mut rng).as_millis();
            assert!((5..=50).contains(&pause), "{n}: {pause} ms");
        }
    }

    #[test]
    fn several_answers_make_a_namespace_missing() {
        let error = Error::NamespaceNotFound { name: name() };
        assert_eq!(decide(&error, RetryContext { not_found: NOT_FOUND_ANSWERS, ..CLEAN }), ErrorAction::Fail);
    }

    #[test]
    fn pauses_grow_within_their_bounds() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let min = Duration::from_millis(10);
        let max = Duration::from_millis(500);
        for round in 0..100 {
            let pause = backoff(round, min, max, &mut rng);
            let full = (10u128 << round.min(20)).min(500);
            assert!((full / 2..=full).contains(&pause.as_millis()), "round {round}: {pause:?}");
        }
    }

    fn member(node: u32, health: Health) -> Candidate {
        Candidate { target: Target::Node(NodeId(node)), member: true, favourite: false, health, tried: false }
    }

    fn node(node: u32) -> Option<Target> {
        Some(Target::Node(NodeId(node)))
    }

    #[test]
    fn connected_members_come_first_and_the_leader_before_them() {
        let mut all = [
            member(1, Health::Cold),
            member(2, Health::Ready),
            Candidate { favourite: true, ..member(3, Health::Ready) },
            Candidate { member: false, ..member(4, Health::Ready) },
        ];
        for expected in [3, 2, 1, 4] {
            let chosen = choose_target(&all, 0);
            assert_eq!(chosen, node(expected));
            all.iter_mut().filter(|c| Some(c.target) == chosen).for_each(|c| c.tried = true);
        }
        assert_eq!(choose_target(&all, 0), None);
    }

    #[test]
    fn a_suspect_leader_comes_last() {
        let all = [
            Candidate { favourite: true, ..member(1, Health::Suspect) },
            member(2, Health::Cold),
            Candidate { member: false, ..member(3, Health::Ready) },
        ];
        assert_eq!(choose_target(&all, 0), node(2));
        assert_eq!(choose_target(&all[..1], 0), node(1), "but is asked if there is nobody else");
    }

    #[test]
    fn equals_take_turns() {
        let all = [member(1, Health::Ready), member(2, Health::Ready), member(3, Health::Ready)];
        let chosen: Vec<_> = (0..4).map(|turn| choose_target(&all, turn)).collect();
        assert_eq!(chosen, [node(1), node(2), node(3), node(1)]);
        assert_eq!(choose_target(&[], 7), None);
    }
}
