//! The rules by which a write is applied.
//!
//! A feature level may correct the result of a write. But a log can hold entries of several levels: a follower that was
//! killed before an upgrade applies them years later. It must reach the same bytes as the replicas that have applied them at
//! once. So each entry names its level, and is applied by the rules of that level for ever.
//!
//! These are all differences between the levels. No other code for data compares a level with a number.

use crate::Level;

/// The rules of one feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules(Level);

impl Rules {
    /// The rules of the newest level.
    pub const NEWEST: Rules = Rules(Level::NEWEST);

    /// Returns the rules of a level.
    #[must_use]
    pub const fn of(level: Level) -> Rules {
        Rules(level)
    }

    fn since(self, level: u32) -> bool {
        self.0 >= Level(level)
    }

    /// Returns whether a batch is limited in the bytes that it reads and deletes.
    #[must_use]
    pub fn limits_work(self) -> bool {
        self.since(4)
    }

    /// Returns whether the delete of a key or an element holds against late writes.
    #[must_use]
    pub fn deletes_are_final(self) -> bool {
        self.since(4)
    }

    /// Returns whether the TTL of a typed value ends with its last element, and moves the time of its epoch.
    #[must_use]
    pub fn ttls_follow_values(self) -> bool {
        self.since(4)
    }

    /// Returns whether reads check the type of a key, and whether the search for that type passes any number of ended elements.
    #[must_use]
    pub fn checks_types_fully(self) -> bool {
        self.since(4)
    }

    /// Returns whether the delete of a range holds against late writes.
    #[must_use]
    pub fn range_deletes_are_final(self) -> bool {
        self.since(5)
    }

    /// Returns whether the expiry of a value loses against the late write that has replaced the value.
    #[must_use]
    pub fn expiries_yield(self) -> bool {
        self.since(5)
    }

    /// Returns whether a typed value that has expired stays so, if another replica begins a new value under its key.
    #[must_use]
    pub fn ends_are_kept(self) -> bool {
        self.since(5)
    }

    /// Returns whether values with a lease keep their revisions when a history ends.
    #[must_use]
    pub fn leases_keep_revisions(self) -> bool {
        self.since(5)
    }

    /// Returns whether a change of a TTL ranks by the version that it has seen: [`Retimed`](crate::Retimed).
    #[must_use]
    pub fn ranks_ttl_changes(self) -> bool {
        self.since(6)
    }

    /// Returns whether the expired part of a sum is noted, so that it never counts again.
    #[must_use]
    pub fn notes_expired_sums(self) -> bool {
        self.since(6)
    }
}
