//! Counters, sets and maps, for both engines.
//!
//! If two sides of a partition write one plain key, one write is lost. Typed values keep both. Each writer has a row of
//! its own for each element, and readers fold the rows:
//!
//! ```text
//!   visits · node 1   sum 7 ─┐
//!   visits · node 2   sum 5 ─┼─► 12
//! ```
//!
//! Rows are ordinary records under reserved keys ([`duet_proto::row`]). So anti-entropy sends only changed rows, and a
//! switch of the mode leaves them in place. Neither knows of types.
//!
//! **Removals.** A removal replaces the rows that it has seen by tombstones. Each one [ranks](duet_proto::Record::rank)
//! right above the version that it has seen, so a later addition of the writer wins. For a sum, the removal also notes
//! how much it has seen.
//!
//! **Lifetimes.** The end of a value only hides its earlier rows. They are swept later, when no member can prolong the
//! value any more.
//!
//! | file | job |
//! | --- | --- |
//! | `rows.rs` | [`Rows`]: the source of records |
//! | `parts.rs` | the rows of one element, and their fold |
//! | `read.rs` | reads |
//! | `edit.rs` | [`Editor`]: turns a write into changes of rows |
//! | `late.rs` | decides about late writes |
//! | `ranges.rs` | the tombstones of ranges, for late writes |
//! | `ends.rs` | keeps the end of a value against a later lifetime, and against a sum that goes on |
//! | `conflicts.rs` | describes the conflicts of a merge |
//! | `once.rs` | additions with an id |
//! | `sweep.rs` | removes the rows that no reader needs |
//! | `hidden.rs` | counts those rows until then |
//! | `events.rs` | turns changes of rows into events for watchers |
//! | `copy.rs` | the entries that a site holds, and their comparison with those of its centre |
//! | `list.rs` | lists of plain and typed keys, in either direction |
//! | `ledger.rs` | for tests: a workload, and the checks of its results |
//!
//! Everything here is pure. The engines choose stamps, store the changes, and decide when to sweep. Results depend only
//! on live rows, because the replicas of a strong epoch may differ in their tombstones. `specs/types.md` has the rules.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod conflicts;
pub mod copy;
mod edit;
mod ends;
mod events;
mod hidden;
mod late;
#[cfg(feature = "ledger")]
pub mod ledger;
mod list;
mod once;
mod parts;
mod planted;
mod ranges;
mod read;
mod rows;
mod size;
mod sweep;

pub use self::once::{check_retry, last_run};
pub use conflicts::{lost_to_restore, overwritten, rival_values, second_type};
pub use edit::{Changes, Context, Deleted, Editor};
pub use ends::{ended_part, kept_end};
pub use events::{events, notice};
pub use hidden::hidden;
pub use late::{LateVerdict, judge_late};
pub use list::{count, list};
pub use once::reversals;
pub use planted::Planted;
pub use ranges::range_tombstone;
pub use read::{check_plain, get, is_permanent, page, read};
pub use rows::{Fault, Observed, RowIter, Rows, Stored};
pub use size::settle_tallies;
