//! Bugs for testing the tests. The simulation plants one of them, and its checkers must find it.
//!
//! Product code marks each bug with the macro `planted_bug!`. In a release build, no bug
//! can be chosen, so the compiler removes them.

use crate::Config;

/// A bug that the simulation can plant. It has an effect only in development builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Confirms entries and votes to peers before they are durable.
    AnswerBeforeSync,
    /// Serves linearizable reads from the local state, without asking a quorum.
    ReadWithoutReadIndex,
    /// Uses the same context for every ReadIndex round.
    ReuseReadContext,
    /// Does not store votes.
    ForgetVote,
    /// Ends leases as soon as another replica leads.
    LeasesEndEarly,
    /// Ends values long before their deadlines, as those of leases from before a switch have them.
    DeadlinesEndEarly,
    /// Sends the messages of all groups in one flow, so that heartbeats wait behind entries.
    HeartbeatsBehindEntries,
    /// Hands the leadership to a node whose disk is as slow as the own one.
    HandsOverToAnyNode,
    /// Lets writers keep their rate while a new replica falls behind.
    WritersOutrunCopies,
    /// Begins a copy again after a broken link.
    CopiesStartOver,
    /// Lets only the leader know of a copy, so that the next leader begins it again.
    ElectionsEndCopies,
    /// Does not measure how long writes wait for the disk.
    DiskTimeForgotten,
    /// Lets a follower take all entries at once while its store is behind.
    AppendsOutrunTheStore,
    /// Does not tell the followers that the leader's store is behind.
    ProposalsOutrunTheStore,
    /// Does not tell the leader that a follower's store is behind.
    BacklogsUnreported,
    /// Takes the renewal of a lease on a follower whose appends wait for its store.
    RenewalsWaitForTheStore,
    /// Takes writes on a follower that is far behind.
    WritesWaitForACatchUp,
}

impl Config {
    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
