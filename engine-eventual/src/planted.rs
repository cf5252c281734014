//! Bugs for testing the tests. The model or the simulation plants one of them, and its checks must
//! find it.
//!
//! Product code marks each bug with the macro `planted_bug!`. In a release build, no bug
//! can be chosen, so the compiler removes them.

use crate::{Config, Handle};

/// A bug that a test can plant. It has an effect only in development builds. The
/// rules are those of `specs/eventual-engine.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Raises the frontier with each chunk of a session (rule 1).
    FrontierPerChunk,
    /// Continues an interrupted session with another sender (rule 3).
    ResumeWithAnother,
    /// Keeps the first target of a copy (rule 3).
    CopyEndsBehind,
    /// Raises the target of a copy beyond the parts that arrived during a session (rule 3).
    RefreshIgnoresParts,
    /// Sends a first copy although the sender is far behind another member (rule 3).
    CopyFromLaggard,
    /// Ignores that a new member asks the writers to slow down.
    WritersOutrunCopies,
    /// Leaves the writers half of their rate, even if a new member cannot follow that.
    WritersHalvedOnce,
    /// Leaves the writers their rate as long as the sessions beside a first copy are short.
    WritersCrowdCopies,
    /// Halves the rate of the writers that a first copy has already lowered.
    HalvesLoweredRate,
    /// Lets sessions take the whole link of a first copy that cannot follow the writers.
    SessionsStarveCopy,
    /// Takes all records of peers at once while the store is behind.
    PeersOutrunTheStore,
    /// Merges records again that the frontier already covers (rule 5).
    CoveredMergedAgain,
    /// Accepts data from replicas that have not seen the tombstones forgotten here (rule 5).
    FloorIgnored,
    /// Forgets tombstones because of their age (rule 5).
    ForgetByAge,
    /// Forgets tombstones after reports of any version of the members (rule 5).
    ForgetOnStaleView,
    /// Trims the index by its own frontier, regardless of the other members.
    TrimByOwnFrontier,
    /// Gives two writes the same stamp.
    MarkerTwice,
    /// Answers clients and acknowledges copies before the sync (rule 6).
    AcknowledgeBeforeSync,
    /// Pushes writes before the sync (rule 6).
    PushBeforeSync,
    /// Ignores that the predecessor of a push is missing (rule 2).
    PushWithGap,
    /// Leaves the stamps of returned records out of tokens.
    TokenWithoutStamps,
    /// Counts copies between members of different versions (rule 8).
    CopiesOfAnyVersion,
    /// Keeps a fence in memory only (rule 9).
    FenceForgets,
    /// Merges and acknowledges the pushes that a fenced replica receives (rule 9).
    MergeWhileFenced,
    /// Also converges with members outside the base (rule 9).
    ConvergeFromOutside,
    /// Lets a session continue after a fence (rule 9).
    SessionOutlivesFence,
    /// Lifts a fence for an older attempt (rule 9).
    LiftByOlder,
    /// Stamps writes after the end of their window.
    StampTooLate,
    /// Lets the second copy of a write undo newer writes.
    RepeatUndoes,
    /// Follows each jump of the wall clock.
    FollowJumps,
    /// Ends values by the node's clock instead of the frontier (rule 11).
    EndByOwnClock,
    /// Gives final deadlines by an unconfirmed time (rule 14).
    LaggingDeadlines,
    /// Leaves a provisional value to its writer (rule 14).
    OnlyWritersSettle,
    /// Takes the deadline of each settlement that arrives, also of an earlier one (rule 14).
    LastSettlementWins,
    /// Repairs a settled value with a peer's copy, whatever deadline that has (rule 14).
    RepairsWithAnyDeadline,
    /// Leaves the members before it has settled its provisional values (rule 14).
    LeavesBeforeSettling,
    /// Shows changes to watchers before the sync.
    WatchBeforeSync,
    /// Gives a forgotten tombstone the stamp of a missed write, although the watcher knows a later one.
    KnownWritesIgnored,
    /// Removes the record of a value that has ended, so that other members bring it back (rule 11).
    EndWithoutTombstone,
    /// Sweeps the rows of typed values without waiting for the other members (rule 12).
    SweepAlone,
    /// Reports a conflict only if the record that arrives wins.
    ArrivingLosersUnreported,
    /// Lets an addition count twice that two members have run with the same id.
    NoReversals,
    /// Pushes the marker of a late write without the write (rule 13).
    EmptyMarkers,
    /// Acknowledges a write with the copies of its namespace, although it asks for more.
    AskedCopiesIgnored,
    /// Keeps acknowledging writes alone after another member has returned (rule 15).
    StaysAlone,
    /// Changes a TTL by writing the value again (rule 16).
    TtlRewritesValue,
    /// Lets the expired part of a sum return, if its writer adds to it.
    ExpiredSumsReturn,
    /// Lists no conflict between two values of a field.
    FieldLosersUnreported,
    /// Renews the lease of a lock without a majority.
    LocksRenewedAlone,
    /// Leaves new rows out of the cached keys of a counter.
    StaleKeyLists,
    /// Breaks a rule of typed values.
    Typed(duet_typed::Planted),
}

impl Config {
    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }

    /// Returns the bug for typed values, if one is planted.
    pub(crate) fn typed_bug(&self) -> Option<duet_typed::Planted> {
        if let Some(Planted::Typed(bug)) = self.planted { Some(bug) } else { None }
    }
}

impl Handle {
    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
