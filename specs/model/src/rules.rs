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
            /// Deferred writes have 14, the unconfirmed time has 15, range deletes have 16, and changes of TTLs 17.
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

    /// An entry is replayed only after it is synced.
    SyncBeforeReplay = 14;
    /// The last number stays on the disk when the outbox is empty.
    LastNumberDurable = 14;
    /// The outbox is stored apart from the replica.
    OutboxApart = 14;
    /// The log ignores a command whose `after` is below the mark.
    ReplayNotBehindMark = 14;
    /// The log ignores a command whose `after` is above the mark.
    ReplayNotAheadOfMark = 14;
    /// The node stores the refusals of a mark before it sends the next command.
    RefusalsBeforeNextCommand = 14;
    /// The node stores the refusals of a mark before it deletes the entries that the mark covers.
    RefusalsBeforeTrim = 14;
    /// A deferred put or delete runs only if the key still has the value that the node showed.
    PutHasCondition = 14;
    /// The value in that condition includes the node's own waiting writes.
    ConditionSeesOwnWrites = 14;
    /// A deferred write replaces only a version that its node has seen, or one of its own outbox.
    VersionNotValue = 14;
    /// A missing value counts as expired only after its deadline.
    ExpiryAfterDeadline = 14;
    /// The name of a mark contains the id of its disk.
    MarkOfDisk = 14;
    /// A local reader sees only the waiting entries above the local replica's mark.
    ReadAboveMark = 14;
    /// A node with a replica deletes an entry only when that replica's mark covers the entry.
    TrimByLocalMark = 14;
    /// A switch to eventual is refused while a member has waiting writes, unless the operator excludes the member.
    SwitchNeedsEmptyOutbox = 14;
    /// A switch to eventual is refused while a member is silent, unless the operator excludes the member.
    SwitchNeedsAnswer = 14;
    /// After a switch to eventual or a restore, the entries that the mark covers count as handled.
    SettleSparesCovered = 14;
    /// That mark comes from the sealed or restored data, not from the node's old replica.
    SettleByFinalMark = 14;
    /// The entries of a namespace that a restore has replaced are never replayed.
    RestoreEndsEntries = 14;
    /// The node settles the entries of a replaced namespace before it replays any entry in the new one.
    SettleBeforeReplay = 14;
    /// A command names the namespace's id, its epoch and the last recovery. The log ignores it if one of them differs.
    CommandOfEra = 14;
    /// The node ignores an answer from before the last switch, restore or recovery that it knows.
    AnswerOfEra = 14;
    /// The node sends the waiting entries above the present mark, even if the mark has gone back.
    FollowMarkBack = 14;
    /// An entry in the list of refused writes is never replayed.
    RefusedStaysRefused = 14;
    /// While the outbox is not empty, the node defers each first copy that allows it.
    QueueBehindOutbox = 14;
    /// A copy of a request that is waiting or refused gets the known ticket.
    KnownTicket = 14;
    /// The entry of a retry runs only if the exactly-once table still covers the time of the first copy.
    RetryIsUncertain = 14;
    /// The same holds for a first copy that arrives after a retry.
    ProposedIsUncertain = 14;
    /// The replay skips an entry whose id the exactly-once table knows.
    ReplaySkipsKnownId = 14;
    /// The replay adds the id of each entry that it runs to the exactly-once table.
    ReplayRemembersId = 14;
    /// The replay adds each refusal to the exactly-once table, too.
    ReplayRemembersRefusal = 14;

    /// An unconfirmed time continues from the latest time on the disk, by the steady clock.
    TimeFromDisk = 15;
    /// A node ends values while its time is unconfirmed, too.
    ExpiryWhileUnconfirmed = 15;
    /// A node ends values by its unconfirmed time, not by the wall clock.
    ExpiryIgnoresWallClock = 15;
    /// Before a node shows that a value has ended, its disk has a time at or after the deadline.
    ExpirySavesTime = 15;
    /// A node that learns the cluster's time gives the values that it wrote meanwhile the rest of their TTL.
    SettleWithRest = 15;
    /// The cluster's time does not end those values before they are settled.
    SettleFirst = 15;
    /// The disk records which values were written with an unconfirmed time.
    UnconfirmedWritesDurable = 15;

    /// While late writes are owed, a range delete leaves a tombstone for the whole range.
    RangeLeavesTombstone = 16;
    /// The tombstone of a range supersedes only writes of earlier epochs.
    RangeSparesOwnEpoch = 16;
    /// The tombstone of a range supersedes only keys in that range.
    RangeHasBounds = 16;
    /// A late write that loses to the tombstone of a range is listed as a conflict.
    RangeListsLoser = 16;
    /// The tombstone of a range is kept while late writes are owed.
    RangeKeptWhileOwed = 16;
    /// In an eventual epoch, the tombstone of a range is kept until every member has it.
    RangeKeptUntilShared = 16;
    /// In an eventual epoch, late writes count as owed until every member has merged them.
    OwedUntilAllMerged = 16;
    /// In an eventual epoch, a range delete waits until its member has the session's earlier writes.
    RangeWaitsForSession = 16;
    /// A member changes a TTL only if it has a value.
    TtlNeedsValue = 17;
    /// A change of a TTL ranks right above the version that it has seen.
    TtlRanksByVersion = 17;
    /// A change of a TTL has a stamp of its own, which orders it among the changes of one version.
    TtlHasOwnStamp = 17;
    /// The end of a value keeps its rank.
    EndKeepsRank = 17;
}

/// The rules that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules(u128);

impl Rules {
    /// Returns all rules.
    #[must_use]
    pub const fn all() -> Rules {
        Rules(u128::MAX)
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
