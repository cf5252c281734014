//! Bugs for testing the tests. The simulation plants one of them, and its checkers must find it.
//!
//! Product code marks each bug with the macro `planted_bug!`.

use crate::catalog::plan::ReportTime;

/// A bug that the simulation can plant. Each one breaks a rule of `specs/switch-rules.md`. It has an effect only in development builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Answers reads of an epoch with data that the next epoch has written.
    ReadsOfNextEpoch,
    /// Lets a read of the history wait until a tick writes the applied changes.
    ReadersWaitForTick,
    /// Acknowledges an eventual write on one disk, although a second member answers.
    NoSecondCopy,
    /// Opens an eventual epoch over the local data, even if the seal is not applied here.
    OpenBeforeSeal,
    /// Accepts any majority as the base set, without regard to `copies` (rule 1).
    MajorityIsEnough,
    /// Does not record which members may still have late writes (rule 7).
    OwedForgotten,
    /// Assumes that late writes have as many copies as the namespace demands now.
    LateWritesByPresentCopies,
    /// Keeps no tombstones for members that may have late writes (rule 7).
    TombstonesForgotten,
    /// Runs a write of an earlier strong epoch if the exactly-once table does not contain it (rule
    /// 9).
    EarlierTriesRun,
    /// Accepts tokens of earlier epochs without a check (rule 10).
    TokenOfAnyEpoch,
    /// Leaves the settings of a strong epoch to its first leader.
    SettingsOfFirstLeader,
    /// Proposes log entries of the newest feature level before the cluster has it.
    CommandsBeforeLevel,
    /// Raises an old feature level although an operator holds it.
    LiftsHeldLevel,
    /// Takes the steps of a recovery without a survey of its own.
    SurvivorsTrustTheCommand,
    /// Lets a node run that was started from a copy of another one's disk.
    CopiesRun,
    /// Lets a node run whose disk has gone back in time.
    RestoredDisksRun,
    /// Leaves out the changes between two pages of the entries with which a watch begins.
    GapAfterSnapshot,
    /// Continues watches of a strong epoch after a revision from before it.
    RevisionsOfAnyEpoch,
    /// Lets a new namespace use the revisions of a deleted one with its name.
    RevisionsAgain,
    /// Continues an eventual watch of another member although values have ended after its position.
    EndsUnnoticed,
    /// Gives a watcher from another member only the first page of its missed changes.
    OnePageOfMissed,
    /// Lets another member continue such a page, although it may list an end before the frontier of the page.
    PagesPassEnds,
    /// Lets an eventual watch wait for writes that were given up with their member.
    AwaitsLostWrites,
    /// Serves a session that has seen such writes as if nothing had happened.
    SilentRewind,
    /// Admits a node whose disk lacks a registered start, until that node has read the catalog itself.
    SupersededStartsSpeak,
    /// Lets an administrator's change reach whichever namespace has the name by now.
    ChangesByName,
    /// Changes the catalog for an administrator without an entry in the audit log.
    ChangesWithoutEntry,
    /// Checks a quota without regard to the writes under way.
    SpaceNotReserved,
    /// Applies all log entries by the rules of feature level 3, so that late writes undo deletes.
    RulesOfEarlierLevel,
    /// Compares the quota of disk space with the present values only.
    HistoryNotCounted,
    /// Lets the placement driver give up the writes of a dead member.
    DeadMembersForgotten,
    /// Lets the placement driver move members that an operator has chosen.
    FixedMembersMove,
    /// Removes a node before it has lost its vote in the catalog, whether or not the others are a majority.
    RemovedWithVote,
    /// Lets a node that has left an eventual namespace and returned keep its old replica.
    ReturnsWithOldReplica,
    /// Reads each block of a snapshot from the present data.
    SnapshotsOfManyMoments,
    /// Lets a restored namespace continue at its saved revision.
    RestoresKeepRevisions,
    /// Keeps the generation from the transport, so lost nodes are not refused.
    LostNodesAccepted,
    /// Lets a recovered namespace continue at the revision of its survivor.
    RecoveriesKeepRevisions,
    /// Deletes an outdated replica without a fallback copy.
    DeletesBeforeCopy,
    /// Answers a bounded read from a copy that was confirmed at any time.
    BoundIgnored,
    /// Calls the local copy current when a read finds no quorum.
    FallbackUnmarked,
    /// Computes the age of an answer by the time of a node that has started alone.
    AgeByUnconfirmedTime,
    /// Asks one member too few for a quorum read.
    ReadQuorumTooSmall,
    /// Lets a removal run without the unanswered writes of its session.
    UnansweredWritesMissed,
    /// Renews the certificate of a revoked key.
    RevokedKeysRenew,
    /// Accepts an invitation after its expiry.
    InvitationsLast,
    /// Lets the time jump to the wall clocks when all nodes start, although it was behind them.
    LagForgotten,
    /// Counts the downtime that a clock claims after a boot, although no time service has confirmed it.
    AnyClockBelieved,
    /// Notes no step of the clocks.
    DatesStayWrong,
    /// Starts without the saved positions of the other disks.
    PositionsForgotten,
    /// Replays a deferred retry although the log has forgotten whether its first copy has run.
    RetriesAreFirstCopies,
    /// Replays the writes before and after the end of a typed value in one step.
    ReplaysSpanEnds,
    /// Ends the deferred additions to a typed value by a TTL whose write was refused.
    RefusedTtlsEnd,
    /// Lets a watcher keep the end of a typed value that its cut-off node has only assumed.
    AssumedEndsStay,
    /// Leaves hidden rows out of a quota although they have gone since their count.
    HiddenRowsStay,
    /// Gives a value its plain TTL while the time runs fast.
    TtlsNotStretched,
    /// Lets a node that is its own majority serve before a peer or its original could refuse it.
    LoneNodeServesAtOnce,
    /// Keeps a certificate that a clock has issued while it was ahead.
    FutureCertificatesStay,
    /// Deletes the replica of a former member that has late writes.
    OwedReplicaRemoved,
    /// Keeps each conflict on the member that has found it.
    ConflictsNotSpread,
    /// Assumes that a member still has the list of conflicts after it has left and returned.
    ListsIgnoreMembers,
    /// Takes each node with the name of the cluster for a peer.
    NameIsIdentity,
    /// Lets a restored namespace serve while the replaced one may still have a quorum.
    SuccessorWithoutFence,
    /// Lets the holder of a lease renew it after a restore or a recovery, with the locks that it had earlier.
    RestoredLeasesRenewed,
    /// Saves a snapshot without the answers to writes with an idempotency key.
    AnswersNotSaved,
    /// Gives the provisional values in a snapshot deadlines by the wall clock.
    SavesWallDeadlines,
    /// Gives out the locks of a deleted or replaced namespace at once.
    EarlierLocksForgotten,
    /// Drops the writes that a cut-off replica has taken after a restore has replaced it.
    ReplacedWritesDropped,
    /// Replays deferred writes that have run already.
    ReplaysIgnoreMark,
    /// Lets a deferred write replace a value that its node has not seen.
    ReplaysWithoutConditions,
    /// Lets a deferred write replace each value that equals the one that its node has shown.
    ValuesAreIdentities,
    /// Takes a value for expired although it was deleted before its time.
    AbsenceIsExpiry,
    /// Lets the mark of another cluster's outbox cover the writes of this one.
    MarksOfAnyDisk,
    /// Runs a write before the waiting ones if the node may not defer it.
    OvertakesOutbox,
    /// Defers a fresh write whose answer is lost under a new number.
    FreshWritesRenumbered,
    /// Deletes a refused write as if it had run.
    RefusalsForgotten,
    /// Gives out a ticket before its write is durable.
    TicketsBeforeSync,
    /// Lets a new eventual member serve reads as soon as it has its first copy.
    NewMembersReadAtOnce,
    /// Counts each page of a large strong range at another moment.
    CountsInPages,
    /// Moves replicas to a new zone, although another zone loses its majority or a node that defers loses its replica.
    NewZonesTakeReplicas,
    /// Gives a new zone a vote in the catalog, although another zone loses its majority.
    NewZonesTakeVotes,
    /// Continues the copy of a site at the present, although the feed has lost the changes in between.
    SitesSkipGaps,
    /// Answers a site from any replica, even if that is behind the site's copy.
    SitesGoBack,
    /// Lets a site forget the writes that its centre has decided.
    SitesForgetBookedWrites,
    /// Serves a copy after a crash as the store has it, without the last entries of the log.
    SitesForgetTheirLog,
    /// Lets the eventual addition of a site begin a new value, if the TTL of the shown one ends before its replay.
    SiteAdditionsOutliveTtls,
    /// Counts a waiting TTL from a time that is behind by the downtime of its node.
    TtlsCountByLaggingTime,
    /// Leaves a write that a client has run again as booked, although a restore has undone that.
    SitesForgetWritesRunAgain,
    /// Leaves a write as refused, although a later restore has brought it back.
    SitesListRestoredWrites,
    /// Continues the series of a site after a restore, so that its mark passes the writes which that restore has undone.
    SeriesSpanRestores,
    /// Takes the second run of an eventual write for a new write of the outbox.
    SitesQueueRunsAgain,
    /// Dismisses a write as run although a restore has undone that run.
    DismissalsSpanRestores,
    /// Tells a site the latest mark of a series whose later writes it will refuse.
    ClosedSeriesGetLatestMark,
    /// Leaves the puts hidden that a snapshot from the middle of a repetition has.
    RestoresKeepPutsHidden,
    /// Takes a write for dismissed if a restore has undone both its second run and its refusal.
    UndoneRunsSucceed,
    /// Runs a refused write again without a look at the copy of its refusal, and leaves that copy.
    RunsLeaveTheirRefusals,
    /// Lets a site say whose refusal it runs again.
    SitesNameTheirTickets,
    /// Deletes the stub of a second run while the node still lists its write.
    StubsGoFirst,
    /// Shows a watcher the elements that a replay brings only to let them end.
    WatchersSeeEndedValues,
    /// Answers the fresh write of a site before its kept row is synced.
    SitesAnswerBeforeKeeping,
    /// Ends a typed value between the second runs of its renewals.
    SecondRunsEndRenewedValues,
    /// Lets an eventual member refuse the write of a site without asking the others.
    SitesRefusedByOneMember,
    /// Lets a site trust a mark whose member has lacked earlier writes.
    SitesTrustMarksWithGaps,
    /// Shows each page of a comparison at once.
    SitesShowPages,
    /// Numbers the writes of a site on from those on its disk.
    SitesKeepTheirSeries,
    /// Answers the write of a site before its copy has it.
    SiteSalesVanish,
    /// Tells a site only the refusals of the last replay.
    SiteRefusalsOfLastReplay,
    /// Replays the additions of a site without ids.
    SiteAdditionsWithoutIds,
    /// Ignores the marks that eventual members have written for a site, once the namespace is strong.
    SiteMarksOfOneMode,
    /// Lets all eventual members write the same record for the mark of a site.
    OneMarkForAllMembers,
    /// Lets the put of a site bring a value back that the centre has deleted.
    SitePutsUndoDeletes,
    /// Leaves the value that a second member has written when it repeated only the first writes of a site.
    SiteRepetitionsHidePuts,
    /// Takes the writes of a site for booked if a mark covers them, although the process has never sent them.
    SitesTrustAnyMark,
    /// Takes the name of a mark from the replay of a site.
    SitesNameTheirMarks,
    /// A bug of the gate.
    Gate(duet_gate::Planted),
}

impl ReportTime {
    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
