//! Bugs for testing the tests. In a release build, the compiler removes them.

use crate::Context;

/// A bug that a model or the simulation can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Lets a removal win against every addition with an earlier stamp, seen or not.
    RemovesUnseen,
    /// Does not note the sum that a removal has seen.
    ForgetsRemovedSum,
    /// Removes only the rows of the own writer, so that those of other nodes and earlier epochs stay.
    RemovesOwnRows,
    /// Continues a row that a late write may still replace.
    ContinuesOwedRow,
    /// Continues a sum after the end of its value.
    ContinuesEndedSum,
    /// Removes the lifetime with the value, although additions of other members may be left. Only the model of
    /// lifetimes finds it, so it is not in [`Planted::ALL`].
    RemovesLifetime,
    /// Runs an addition again although its id is known.
    IgnoresReceipts,
}

impl Planted {
    /// The bugs that the ledger finds.
    pub const ALL: [Planted; 5] = [
        Planted::RemovesUnseen,
        Planted::ForgetsRemovedSum,
        Planted::RemovesOwnRows,
        Planted::ContinuesOwedRow,
        Planted::ContinuesEndedSum,
    ];
}

impl Context {
    pub(crate) fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
