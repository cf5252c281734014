//! The settings that are explored, and the counterexample of each rule.

use std::{fmt::Debug, hash::Hash};

use crate::{
    deferred::{self, Deferred, Scenario},
    deferred_retry::{self, DeferredRetry},
    deferred_rivals::{self, DeferredRivals},
    explore::{self, Protocol, Verdict},
    late::{self, Late},
    range_deletes::{self, RangeDeletes},
    recovery,
    retry::{self, Retry},
    rules::{Rule, Rules},
    to_eventual::{self, ToEventual},
    to_strong,
    token::{self, Token},
    ttl_changes::{self, TtlChanges},
    unconfirmed_time::{self, UnconfirmedTime},
    voters,
};

/// A model with its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Eventual to strong: three members, one copy, C may be excluded.
    OneCopy,
    /// Eventual to strong: three members, two copies, a disk may be lost.
    TwoCopies,
    /// Eventual to strong: three members, three copies.
    ThreeCopies,
    /// Eventual to strong: five members, two copies, E may be excluded, one attempt.
    FiveMembers,
    /// Like `OneCopy`, with the short attempts of distant members.
    DistantOneCopy,
    /// The same for `TwoCopies`.
    DistantTwoCopies,
    /// Strong to eventual.
    ToEventual,
    /// Late writes and tombstones.
    Late,
    /// Exactly once.
    Retry,
    /// Tokens and cursors.
    Token,
    /// The voters of the catalog.
    Voters,
    /// The recovery of a group.
    Recovery,
    /// Deferred writes: the replay and local readers.
    DeferredReplay,
    /// Deferred writes: the node crashes.
    DeferredCrash,
    /// Deferred writes: a switch to eventual and back.
    DeferredSwitch,
    /// Deferred writes: a restore.
    DeferredRestore,
    /// Deferred writes: a recovery.
    DeferredRecover,
    /// Deferred writes: the retries of a client.
    DeferredRetry,
    /// Deferred writes: equal values, TTLs, and the mark of another cluster.
    DeferredRivals,
    /// The time of a node that restarts while it is cut off.
    UnconfirmedTime,
    /// Range deletes and late writes.
    RangeDeletes,
    /// Changes of a TTL beside other writes.
    TtlChanges,
}

/// The bounds of an exploration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// The bounds for continuous integration.
    Small,
    /// The bounds of `make model`.
    Whole,
}

impl Setting {
    /// All settings.
    pub const ALL: &[Setting] = &[
        Setting::OneCopy,
        Setting::TwoCopies,
        Setting::ThreeCopies,
        Setting::FiveMembers,
        Setting::DistantOneCopy,
        Setting::DistantTwoCopies,
        Setting::ToEventual,
        Setting::Late,
        Setting::Retry,
        Setting::Token,
        Setting::Voters,
        Setting::Recovery,
        Setting::DeferredReplay,
        Setting::DeferredCrash,
        Setting::DeferredSwitch,
        Setting::DeferredRestore,
        Setting::DeferredRecover,
        Setting::DeferredRetry,
        Setting::DeferredRivals,
        Setting::UnconfirmedTime,
        Setting::RangeDeletes,
        Setting::TtlChanges,
    ];

    /// Explores the setting with these rules.
    #[must_use]
    pub fn check(self, size: Size, rules: Rules, threads: usize) -> Verdict {
        self.ask(size, rules, Check { threads })
    }

    /// Returns a counterexample to a property without a rule, one event per line.
    #[must_use]
    pub fn hunt(self, without: Rule, property: &str) -> Option<Vec<String>> {
        self.ask(Size::Small, Rules::without(without), Hunt { property })
    }

    /// Returns the counterexample as indented text. The last line names the broken property.
    #[must_use]
    pub fn timeline(self, without: Rule, property: &str) -> Option<String> {
        let mut lines = self.hunt(without, property)?;
        lines.push(format!("broken: {property}"));
        Some(lines.iter().map(|line| format!("    {line}\n")).collect())
    }

    fn ask<Q: Question>(self, size: Size, rules: Rules, question: Q) -> Q::Answer {
        let of = |small: u8, whole: u8| if size == Size::Small { small } else { whole };
        let deferred = |scenario| Deferred { scenario, requests: of(2, 3), rules };
        match self {
            Setting::OneCopy => question.of(&to_strong::one_copy(of(1, 2), rules)),
            Setting::TwoCopies => question.of(&to_strong::two_copies(of(1, 2), rules)),
            Setting::ThreeCopies => question.of(&to_strong::three_copies(of(1, 2), rules)),
            Setting::FiveMembers => question.of(&to_strong::five_members(rules)),
            Setting::DistantOneCopy => {
                question.of(&to_strong::ToStrong { short_attempts: true, ..to_strong::one_copy(of(1, 2), rules) })
            }
            Setting::DistantTwoCopies => {
                question.of(&to_strong::ToStrong { short_attempts: true, ..to_strong::two_copies(1, rules) })
            }
            Setting::ToEventual => question.of(&ToEventual { writes: of(2, 3), rules }),
            Setting::Late => question.of(&Late { writes: of(2, 3), proposals: of(2, 3), rules }),
            Setting::Retry => question.of(&Retry { tries: of(3, 4), rules }),
            Setting::Token => question.of(&Token { rules }),
            Setting::Recovery => question.of(&recovery::Recovery { elections: of(3, 4), rules }),
            Setting::Voters => question.of(&voters::Voters { nodes: of(4, 6), rules }),
            Setting::DeferredReplay => question.of(&deferred(Scenario::Replay)),
            Setting::DeferredCrash => question.of(&deferred(Scenario::Crash)),
            Setting::DeferredSwitch => question.of(&deferred(Scenario::Switch)),
            Setting::DeferredRestore => question.of(&deferred(Scenario::Restore)),
            Setting::DeferredRecover => question.of(&deferred(Scenario::Recover)),
            Setting::DeferredRivals => question.of(&DeferredRivals { writes: of(2, 3), rules }),
            Setting::DeferredRetry => question.of(&DeferredRetry { retries: of(2, 4), rules }),
            Setting::UnconfirmedTime => question.of(&UnconfirmedTime { ticks: of(4, 8), rules }),
            Setting::RangeDeletes => question.of(&RangeDeletes { writes: of(2, 4), rules }),
            Setting::TtlChanges => question.of(&TtlChanges { writes: of(3, 4), rules }),
        }
    }
}

/// A question to any model.
trait Question {
    type Answer;
    fn of<M>(self, model: &M) -> Self::Answer
    where
        M: Protocol,
        M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + Debug + PartialEq + Send + Sync + 'static;
}

struct Check {
    threads: usize,
}

impl Question for Check {
    type Answer = Verdict;
    fn of<M>(self, model: &M) -> Verdict
    where
        M: Protocol,
        M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + Debug + PartialEq + Send + Sync + 'static,
    {
        explore::check(model, self.threads)
    }
}

struct Hunt<'a> {
    property: &'a str,
}

impl Question for Hunt<'_> {
    type Answer = Option<Vec<String>>;
    fn of<M>(self, model: &M) -> Option<Vec<String>>
    where
        M: Protocol,
        M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + Debug + PartialEq + Send + Sync + 'static,
    {
        explore::hunt(model, self.property)
    }
}

/// The counterexample of each rule: the setting and the property that breaks without the rule.
pub const COUNTEREXAMPLES: &[(Rule, Setting, &str)] = &[
    (Rule::EpochAtReplica, Setting::OneCopy, to_strong::FENCED),
    (Rule::EpochAtReplica, Setting::ToEventual, to_eventual::READS),
    (Rule::Cas, Setting::TwoCopies, to_strong::AGREE),
    (Rule::OpenAfterSeal, Setting::ToEventual, to_eventual::READS),
    (Rule::SealAtMajority, Setting::ToEventual, to_eventual::KEPT),
    (Rule::InstallReplaces, Setting::ToEventual, to_eventual::RESURRECTED),
    (Rule::EnoughForCopies, Setting::OneCopy, to_strong::READS),
    (Rule::EnoughForCopies, Setting::DistantOneCopy, to_strong::READS),
    (Rule::Cas, Setting::DistantTwoCopies, to_strong::AGREE),
    (Rule::EnoughForMajority, Setting::ThreeCopies, to_strong::LOST),
    (Rule::WithoutKeepsCount, Setting::FiveMembers, to_strong::READS),
    (Rule::FenceDurable, Setting::OneCopy, to_strong::LOST),
    (Rule::FenceDurable, Setting::OneCopy, to_strong::EPOCHS),
    (Rule::FenceReadsFrontier, Setting::OneCopy, to_strong::LOST),
    (Rule::FenceRefusesCopies, Setting::TwoCopies, to_strong::AGREE),
    (Rule::Incarnation, Setting::TwoCopies, to_strong::READS),
    (Rule::BaseFrozen, Setting::TwoCopies, to_strong::AGREE),
    (Rule::BaseClosed, Setting::TwoCopies, to_strong::AGREE),
    (Rule::PullOfAttempt, Setting::TwoCopies, to_strong::AGREE),
    (Rule::ElectAfterActivation, Setting::TwoCopies, to_strong::LOST),
    (Rule::AcksOfAttempt, Setting::OneCopy, to_strong::LOST),
    (Rule::FenceAgain, Setting::OneCopy, to_strong::LOST),
    (Rule::LiftByNewer, Setting::OneCopy, to_strong::LOST),
    (Rule::SealBeforeAbort, Setting::ToEventual, to_eventual::FINISH),
    (Rule::OwedKeepsTombstones, Setting::Late, late::RESURRECTED),
    (Rule::OwedMarksAbsent, Setting::Late, late::RESURRECTED),
    (Rule::OwedStopsForgetting, Setting::Late, late::RESURRECTED),
    (Rule::ReportAfterMerge, Setting::Late, late::RESURRECTED),
    (Rule::OwedInLog, Setting::Late, late::RESURRECTED),
    (Rule::OwedByEpoch, Setting::Late, late::RESURRECTED),
    (Rule::EqualEpochs, Setting::Late, late::RESURRECTED),
    (Rule::StampAtApply, Setting::ToEventual, to_eventual::RISE),
    (Rule::NoClockAtApply, Setting::ToEventual, to_eventual::AGREE),
    (Rule::TableInBase, Setting::Retry, retry::ONCE),
    (Rule::TableInCheck, Setting::Retry, retry::ONCE),
    (Rule::TableByPosition, Setting::Retry, retry::ONCE),
    (Rule::RetryKeepsEpoch, Setting::Retry, retry::ONCE),
    (Rule::RetryRemembersEventual, Setting::Retry, retry::ONCE),
    (Rule::TokenOfEpoch, Setting::Token, token::SEES),
    (Rule::TokenCountsLate, Setting::Token, token::GOES_ON),
    (Rule::ShowsAll, Setting::Token, token::OWN),
    (Rule::CursorOfEpoch, Setting::Token, token::ONE_EPOCH),
    (Rule::WritesGoOn, Setting::OneCopy, to_strong::GO_ON),
    (Rule::VotersAdmitted, Setting::Voters, voters::FINISH),
    (Rule::VotersAnswer, Setting::Voters, voters::QUORUM),
    (Rule::DemoteBeforeRemoval, Setting::Voters, voters::QUORUM),
    (Rule::ViewOfTerm, Setting::Voters, voters::NO_VOTE),
    (Rule::LostRefused, Setting::Recovery, recovery::AGREE),
    (Rule::SuspendedDoNotStand, Setting::Recovery, recovery::AGREE),
    (Rule::SourceHasApplied, Setting::Recovery, recovery::AGREE),
    (Rule::SyncBeforeReplay, Setting::DeferredCrash, deferred::KEPT),
    (Rule::LastNumberDurable, Setting::DeferredCrash, deferred::KEPT),
    (Rule::OutboxApart, Setting::DeferredReplay, deferred::KEPT),
    (Rule::ReplayNotBehindMark, Setting::DeferredReplay, deferred::ONCE),
    (Rule::ReplayNotAheadOfMark, Setting::DeferredRecover, deferred::KEPT),
    (Rule::RefusalsBeforeNextCommand, Setting::DeferredReplay, deferred::KEPT),
    (Rule::RefusalsBeforeTrim, Setting::DeferredReplay, deferred::KEPT),
    (Rule::PutHasCondition, Setting::DeferredReplay, deferred::UNSEEN),
    (Rule::ConditionSeesOwnWrites, Setting::DeferredReplay, deferred::CAUSE),
    (Rule::ReadAboveMark, Setting::DeferredReplay, deferred::SUM),
    (Rule::TrimByLocalMark, Setting::DeferredReplay, deferred::SUM),
    (Rule::SwitchNeedsEmptyOutbox, Setting::DeferredSwitch, deferred::CAUSE),
    (Rule::SwitchNeedsAnswer, Setting::DeferredSwitch, deferred::CAUSE),
    (Rule::SettleSparesCovered, Setting::DeferredSwitch, deferred::NOT_BOTH),
    (Rule::SettleSparesCovered, Setting::DeferredRestore, deferred::NOT_BOTH),
    (Rule::SettleByFinalMark, Setting::DeferredSwitch, deferred::NOT_BOTH),
    (Rule::SettleByFinalMark, Setting::DeferredRestore, deferred::NOT_BOTH),
    (Rule::RestoreEndsEntries, Setting::DeferredRestore, deferred::OWN_NAMESPACE),
    (Rule::SettleBeforeReplay, Setting::DeferredRestore, deferred::KEPT),
    (Rule::CommandOfEra, Setting::DeferredSwitch, deferred::NOT_BOTH),
    (Rule::CommandOfEra, Setting::DeferredRestore, deferred::OWN_NAMESPACE),
    (Rule::CommandOfEra, Setting::DeferredRecover, deferred::NOT_BOTH),
    (Rule::AnswerOfEra, Setting::DeferredRecover, deferred::NOT_BOTH),
    (Rule::FollowMarkBack, Setting::DeferredRecover, deferred::DRAIN),
    (Rule::RefusedStaysRefused, Setting::DeferredRecover, deferred::NOT_BOTH),
    (Rule::VersionNotValue, Setting::DeferredRivals, deferred_rivals::UNSEEN),
    (Rule::ExpiryAfterDeadline, Setting::DeferredRivals, deferred_rivals::UNSEEN),
    (Rule::MarkOfDisk, Setting::DeferredRivals, deferred_rivals::KEPT),
    (Rule::QueueBehindOutbox, Setting::DeferredRetry, deferred_retry::ORDER),
    (Rule::KnownTicket, Setting::DeferredRetry, deferred_retry::ONCE),
    (Rule::RetryIsUncertain, Setting::DeferredRetry, deferred_retry::ONCE),
    (Rule::ProposedIsUncertain, Setting::DeferredRetry, deferred_retry::ONCE),
    (Rule::ReplaySkipsKnownId, Setting::DeferredRetry, deferred_retry::ONCE),
    (Rule::ReplayRemembersId, Setting::DeferredRetry, deferred_retry::ONCE),
    (Rule::ReplayRemembersRefusal, Setting::DeferredRetry, deferred_retry::NOT_BOTH),
    (Rule::TimeFromDisk, Setting::UnconfirmedTime, unconfirmed_time::WRITES),
    (Rule::TimeFromDisk, Setting::UnconfirmedTime, unconfirmed_time::ACCEPTED),
    (Rule::ExpiryWhileUnconfirmed, Setting::UnconfirmedTime, unconfirmed_time::ENDS),
    (Rule::ExpiryIgnoresWallClock, Setting::UnconfirmedTime, unconfirmed_time::NOT_EARLY),
    (Rule::ExpirySavesTime, Setting::UnconfirmedTime, unconfirmed_time::STAYS_ENDED),
    (Rule::SettleWithRest, Setting::UnconfirmedTime, unconfirmed_time::NOT_EARLY),
    (Rule::SettleFirst, Setting::UnconfirmedTime, unconfirmed_time::NOT_EARLY),
    (Rule::UnconfirmedWritesDurable, Setting::UnconfirmedTime, unconfirmed_time::NOT_EARLY),
    (Rule::RangeLeavesTombstone, Setting::RangeDeletes, range_deletes::DELETED),
    (Rule::RangeSparesOwnEpoch, Setting::RangeDeletes, range_deletes::LATER_PUT),
    (Rule::RangeHasBounds, Setting::RangeDeletes, range_deletes::OUTSIDE),
    (Rule::RangeListsLoser, Setting::RangeDeletes, range_deletes::LISTED),
    (Rule::RangeKeptWhileOwed, Setting::RangeDeletes, range_deletes::DELETED),
    (Rule::RangeKeptUntilShared, Setting::RangeDeletes, range_deletes::DELETED),
    (Rule::OwedUntilAllMerged, Setting::RangeDeletes, range_deletes::DELETED),
    (Rule::RangeWaitsForSession, Setting::RangeDeletes, range_deletes::DELETED),
    (Rule::TtlNeedsValue, Setting::TtlChanges, ttl_changes::NOT_CREATED),
    (Rule::TtlRanksByVersion, Setting::TtlChanges, ttl_changes::WRITES_WIN),
    (Rule::TtlHasOwnStamp, Setting::TtlChanges, ttl_changes::LATEST_TTL),
    (Rule::EndKeepsRank, Setting::TtlChanges, ttl_changes::WRITES_WIN),
    (Rule::TableByPosition, Setting::DeferredRetry, deferred_retry::ONCE),
];
