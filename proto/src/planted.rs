//! The marks in product code for bugs that a test can plant.

use std::cell::Cell;

thread_local! {
    static PLANTED: Cell<Option<WayInBug>> = const { Cell::new(None) };
}

/// A bug of an API or of the command line. These have no settings that could name it, so it belongs to the thread. Only
/// the simulation plants one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WayInBug {
    /// Sends a change to a watcher of an eventual namespace before the other members have it.
    EventBeforeCopies,
    /// Lets no such change wait for a new member that has refused an earlier one.
    RefusalsAsSilence,
    /// Lets no such change wait for a member that has returned, until ten seconds have passed.
    SilenceLasts,
    /// Lets no such change wait for the replica on the node of the watcher.
    OwnReplicaUnasked,
    /// Imports a counter by an addition.
    ImportsAdd,
    /// Restores a closed cluster or namespace as an open one.
    RestoresOpen,
    /// Reads the records of a backup from a member that may be behind.
    BackupsReadLocally,
    /// Reads a backup from a member that has missed a switch.
    BackupsOfAnyEpoch,
    /// Reads an export from such a member.
    ExportsOfAnyEpoch,
    /// Saves a snapshot from any node that answers, and calls it complete.
    SavesFromAnyNode,
    /// Reads settings, changes them in the client, and writes them back.
    PatchesInTheClient,
    /// Forwards an operation without its options.
    ForwardsWithoutOptions,
    /// Leaves the problems out of the report of a node.
    ReportsNoProblems,
    /// Asks the survivors to delete a namespace that has only fallback copies.
    RecoversWithoutFallbacks,
    /// Continues an etcd watch that began in the future, although a recovery has skipped its revision.
    FutureRevisionsUnchecked,
    /// `duet rewind` writes without conditions.
    RewindsOverwrite,
    /// Ignores the session of an HTTP request.
    HttpForgetsSessions,
    /// Runs an HTTP request again although its `Idempotency-Key` is known.
    HttpRepeatsWrites,
    /// Ignores the time before which an HTTP client wants its write to be stamped.
    HttpStampsLate,
    /// Lets the holder of a lock not watch its key.
    LocksUnwatched,
    /// Orders the keys of a lock by their last write, although a client of etcd has written one again.
    LocksByStamps,
    /// Ends a list or a count after its first page.
    ListsHaveOnePage,
    /// Answers the size of a set or a map from its first count.
    SizesStand,
    /// Keeps the count of a part although a write has changed that part.
    CountsStand,
}

impl WayInBug {
    /// Sets the bug of this thread.
    pub fn plant(bug: Option<WayInBug>) {
        PLANTED.set(bug);
    }

    /// Returns whether this thread has the bug. In a release build it never has, so the compiler removes the bug.
    #[must_use]
    #[inline]
    pub fn is_planted(self) -> bool {
        cfg!(debug_assertions) && PLANTED.get() == Some(self)
    }
}

/// Runs the statement only if a test has planted this bug.
///
/// The calling crate has an enum `Planted` at its root, and `$at` has a method `has_planted`. In a release build,
/// that method returns `false`, so the compiler removes the statement.
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own list of bugs")]
macro_rules! planted_bug {
    ($at:expr, $bug:ident, $statement:expr) => {
        if $at.has_planted(crate::Planted::$bug) {
            $statement;
        }
    };
}
