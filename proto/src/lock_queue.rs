//! The queue of a lock, for the library and for etcd's API. Each client in the queue has a key: the name of the lock, `/`, and its lease as a hexadecimal number.
//!
//! The ids of etcd are signed, so its clients write the upper half of the ids with a minus sign, and all without leading zeros.

use crate::{LeaseId, Stamp};

/// The first byte with which the number of a lease can begin.
pub const FIRST_BYTE: u8 = b'-';

/// Returns the name of the lock with its `/`, and the lease, if a key has that form.
#[must_use]
pub fn split(key: &[u8]) -> Option<(&[u8], LeaseId)> {
    let (name, lease) = key.split_at(key.iter().rposition(|byte| *byte == b'/')? + 1);
    let lease = str::from_utf8(lease).ok()?;
    let signed = || i64::from_str_radix(lease, 16).map(i64::cast_unsigned);
    Some((name, LeaseId(u64::from_str_radix(lease, 16).or_else(|_| signed()).ok()?)))
}

/// The facts about a key that decide its rank in the queue.
#[derive(Clone, Copy, Debug)]
pub struct Rank<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its version.
    pub stamp: Stamp,
    /// The revision in which it was created, if the namespace has a history.
    pub created: Option<u64>,
    /// Whether it may have been written again since then.
    pub is_rewritten: bool,
}

impl Rank<'_> {
    /// Returns the rank of a key as etcd's API shows it.
    #[must_use]
    pub fn of_creation(key: &[u8], revision: u64) -> Rank<'_> {
        Rank { key, stamp: Stamp::default(), created: Some(revision), is_rewritten: true }
    }

    /// Returns whether this key is ahead of another one.
    ///
    /// The library writes its key once, so the stamp is its rank. Clients of etcd go by the revision of the creation,
    /// and keep their rank if they write the key again.
    #[must_use]
    pub fn precedes(&self, other: &Rank<'_>) -> bool {
        match self.created.zip(other.created) {
            Some((own, others)) if (self.is_rewritten || other.is_rewritten) && own != others => own < others,
            _ => (self.stamp, self.key) < (other.stamp, other.key),
        }
    }
}

/// Returns the place that holds the lock.
pub fn holder<P>(places: &[P], rank: impl Fn(&P) -> Rank<'_>) -> Option<&P> {
    places.iter().reduce(|first, next| if rank(next).precedes(&rank(first)) { next } else { first })
}

/// Returns the place of a key, and the one for whose end it waits. Without such a one, the key holds the lock.
///
/// Each client watches only the key before its own, so a release wakes only one of them.
pub fn position<'p, P>(places: &'p [P], key: &[u8], rank: impl Fn(&P) -> Rank<'_>) -> Option<(&'p P, Option<&'p P>)> {
    let own = places.iter().find(|place| rank(place).key == key)?;
    let earlier = places.iter().filter(|place| rank(place).precedes(&rank(own)));
    Some((own, earlier.reduce(|last, next| if rank(last).precedes(&rank(next)) { next } else { last })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank<'a>(place: &'a (&str, u64)) -> Rank<'a> {
        Rank::of_creation(place.0.as_bytes(), place.1)
    }

    #[test]
    fn only_one_key_has_no_other_before_it() {
        // One transaction has created `a` and `c`.
        let places = [("c", 4), ("b", 9), ("a", 4)];
        let awaited =
            |key: &str| position(&places, key.as_bytes(), rank).map(|(_, before)| before.map(|place| place.0));

        assert_eq!(holder(&places, rank), Some(&("a", 4)));
        assert_eq!(["a", "c", "b", "d"].map(awaited), [Some(None), Some(Some("a")), Some(Some("c")), None]);
    }
}
