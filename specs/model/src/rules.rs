//! The rules of the protocol. Each one can be removed from a model.

macro_rules! rules {
    ($($(#[doc = $text:literal])+ $rule:ident = $number:literal;)*) => {
        /// A rule of the protocol. One rule of `specs/switch-rules.md` may be several here, each of
        /// which is necessary.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Rule { $($(#[doc = $text])+ $rule,)* }

        impl Rule {
            /// All rules.
            pub const ALL: &[Rule] = &[$(Rule::$rule,)*];

            /// The rules that only save time. Another rule covers each of them.
            pub const FOR_SPEED: &[Rule] = &[Rule::RestartAtOnce, Rule::BeginWhenReachable];

            /// Returns the number in `specs/switch-rules.md`. The rules before the numbered ones
            /// have the number 0, those of `specs/catalog.md` have 12, and those of `specs/recovery.md` 13.
            #[must_use]
            pub fn number(self) -> u8 {
                match self { $(Rule::$rule => $number,)* }
            }

            /// Returns the rule as a sentence.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Rule::$rule => concat!($($text),+).trim_ascii(),)* }
            }
        }
    };
}

rules! {
    /// Every operation is checked against the epoch at the replica, in the same critical section as its effect.
    EpochAtReplica = 0;
    /// Every step of a coordinator is a compare-and-set on the namespace's entry.
    Cas = 0;
    /// A member opens an eventual epoch only when it has applied the seal, or holds the base.
    OpenAfterSeal = 0;
    /// An eventual epoch begins when a majority has applied the seal.
    SealAtMajority = 0;
    /// A member that gets the base from another one replaces its data and does not merge.
    InstallReplaces = 0;

    /// More than `members - copies` members have acknowledged the seal.
    EnoughForCopies = 1;
    /// A majority of the original members has acknowledged the seal.
    EnoughForMajority = 1;
    /// `--without` never lowers the count of copies.
    WithoutKeepsCount = 1;

    /// The fence is durable before it is acknowledged.
    FenceDurable = 2;
    /// The fence is set in the same batch that reads the frontier.
    FenceReadsFrontier = 2;
    /// A fenced member does not count as a copy.
    FenceRefusesCopies = 2;
    /// A member that has lost its disk is no longer a member.
    Incarnation = 2;

    /// The base set is frozen by a compare-and-set before its members converge.
    BaseFrozen = 3;
    /// No member of the base set merges data from outside of it.
    BaseClosed = 3;
    /// Data that was requested in one attempt is not merged in another one.
    PullOfAttempt = 3;

    /// No election before activation.
    ElectAfterActivation = 4;

    /// Each new attempt voids the acknowledgements of earlier ones.
    AcksOfAttempt = 5;
    /// A member with the fence of an older attempt sets it again.
    FenceAgain = 5;
    /// Only a newer attempt lifts a fence. After a crash, a member's view of the catalog may be
    /// older than its fence.
    LiftByNewer = 5;
    /// If a member of the base set is lost, a new attempt starts at once.
    RestartAtOnce = 5;

    /// A switch to eventual cannot be aborted before its seal is committed.
    SealBeforeAbort = 6;

    /// While some member may have late writes, a strong delete leaves a tombstone.
    OwedKeepsTombstones = 7;
    /// While some member may have late writes, the delete of an absent key leaves a tombstone, too.
    OwedMarksAbsent = 7;
    /// While some member may have late writes, an eventual epoch deletes no tombstone.
    OwedStopsForgetting = 7;
    /// A member with late writes reports no frontier of an eventual epoch before it has merged
    /// them.
    ReportAfterMerge = 7;
    /// The list of members that may have late writes is replicated. A log entry ends it, and late
    /// writes after that entry are refused.
    OwedInLog = 7;
    /// A member delivers a late write only while the list contains the member with the epoch of the
    /// write.
    OwedByEpoch = 7;
    /// Anti-entropy sessions need equal epochs.
    EqualEpochs = 7;

    /// A strong stamp is assigned when the entry is applied, above the previous one.
    StampAtApply = 8;
    /// Applying reads no clock.
    NoClockAtApply = 8;

    /// The exactly-once table is part of the base.
    TableInBase = 9;
    /// Members agree only if their exactly-once tables are equal.
    TableInCheck = 9;
    /// Answers expire only by log position, and a retry names the position that its client had
    /// seen.
    TableByPosition = 9;
    /// A retry names the epoch of its first attempt.
    RetryKeepsEpoch = 9;
    /// A retry that was once sent in an eventual epoch counts as possibly executed there.
    RetryRemembersEventual = 9;

    /// Tokens name their epoch. A later epoch accepts a token only if it covers the token.
    TokenOfEpoch = 10;
    /// Merged late writes count as covered.
    TokenCountsLate = 10;
    /// A client with tokens of several epochs sends all of them.
    ShowsAll = 10;
    /// Cursors name their epoch.
    CursorOfEpoch = 10;

    /// An attempt that takes too long lifts its fences.
    WritesGoOn = 11;
    /// No fence is set while a necessary member is unreachable.
    BeginWhenReachable = 11;
    /// Only nodes that were admitted are chosen as voters of the catalog.
    VotersAdmitted = 12;
    /// A leader proposes new voters only while a majority of them answers.
    VotersAnswer = 12;
    /// A node is removed only after it has lost its vote.
    DemoteBeforeRemoval = 12;
    /// A leader reads the catalog in its own term before it changes the voters.
    ViewOfTerm = 12;
    /// A survivor refuses the lost nodes before its log is compared.
    LostRefused = 13;
    /// A suspended replica does not stand for election.
    SuspendedDoNotStand = 13;
    /// The source has all entries that any survivor knows to be committed.
    SourceHasApplied = 13;
}

/// The rules that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules(u64);

impl Rules {
    /// Returns all rules.
    #[must_use]
    pub const fn all() -> Rules {
        Rules(u64::MAX)
    }

    /// Returns all rules except for one.
    #[must_use]
    pub const fn without(rule: Rule) -> Rules {
        Rules(!(1 << rule as u32))
    }

    /// Returns whether a rule applies.
    #[must_use]
    pub const fn keep(self, rule: Rule) -> bool {
        self.0 & (1 << rule as u32) != 0
    }
}
