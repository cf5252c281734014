//! The macro with which product code marks a bug that a test can plant.

/// Runs the statement only if a test has planted this bug.
///
/// The calling crate has an enum `Planted` at its root, and `$at` has a method `has_planted`. Without the crate's feature
/// `planted`, that method returns `false`, so the compiler removes the statement.
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own list of bugs")]
macro_rules! planted_bug {
    ($at:expr, $bug:ident, $statement:expr) => {
        if $at.has_planted(crate::Planted::$bug) {
            $statement;
        }
    };
}
