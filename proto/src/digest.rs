//! The summary of a namespace: equal data gives equal digests, and each write updates it in O(1).

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::Record;

/// A wrapping sum of 128-bit hashes of `(key, stamp, value)` over the live values of a namespace.
///
/// Addition is commutative, so replicas with the same records have the same digest, whatever the
/// order in which these arrived. Tombstones do not count, so a replica can forget them. The digest
/// follows Bellare and Micciancio's AdHash (Eurocrypt 1997). It detects faults, but does not
/// protect against an adversary who chooses values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(pub u128);

impl Digest {
    /// The digest of an empty namespace.
    pub const EMPTY: Digest = Digest(0);

    /// Returns the part of one record. It is zero for a tombstone.
    #[must_use]
    pub fn of(key: &[u8], record: &Record) -> Digest {
        let Some(value) = record.live() else { return Digest::EMPTY };
        let len = (key.len() as u32).to_le_bytes();
        let stamp = record.stamp.to_bytes();
        let parts: [&[u8]; 4] = [&len, key, &stamp, value];
        Digest(if parts.iter().map(|part| part.len()).sum::<usize>() <= SHORT {
            at_once(parts)
        } else {
            in_turn(parts)
        })
    }

    /// Replaces the record of a key. `None` stands for no record.
    pub fn replace(&mut self, key: &[u8], old: Option<&Record>, new: Option<&Record>) {
        let old = old.map_or(Digest::EMPTY, |r| Digest::of(key, r));
        let new = new.map_or(Digest::EMPTY, |r| Digest::of(key, r));
        self.0 = self.0.wrapping_sub(old.0).wrapping_add(new.0);
    }
}

/// The digest of the records of a namespace, and their number. Both engines update it with each change of
/// a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The digest of the live values.
    pub digest: Digest,
    /// The number of live values.
    pub keys: u64,
    /// The number of tombstones. Replicas with the same values may differ in it.
    pub tombstones: u64,
}

impl Summary {
    /// The summary of an empty namespace.
    pub const EMPTY: Summary = Summary { digest: Digest::EMPTY, keys: 0, tombstones: 0 };

    /// Replaces the record of a key. `None` stands for no record.
    pub fn replace(&mut self, key: &[u8], old: Option<&Record>, new: Option<&Record>) {
        self.digest.replace(key, old, new);
        if let Some(old) = old {
            let count = self.count(old);
            *count = count.saturating_sub(1);
        }
        if let Some(new) = new {
            *self.count(new) += 1;
        }
    }

    fn count(&mut self, record: &Record) -> &mut u64 {
        if record.live().is_some() { &mut self.keys } else { &mut self.tombstones }
    }
}

/// Records up to this size, in bytes, are copied together and hashed at once. For them, the state
/// of an incremental hash would cost more than the copy.
const SHORT: usize = 512;

fn at_once(parts: [&[u8]; 4]) -> u128 {
    let mut bytes = [0; SHORT];
    let mut end = 0;
    for part in parts {
        bytes[end..end + part.len()].copy_from_slice(part);
        end += part.len();
    }
    xxh3_128(&bytes[..end])
}

fn in_turn(parts: [&[u8]; 4]) -> u128 {
    let mut hash = Xxh3::new();
    parts.iter().for_each(|part| hash.update(part));
    hash.digest128()
}

/// Thirty-two hexadecimal digits.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Returns the 64-bit FNV-1a hash, which the files of etcd use.
#[must_use]
pub fn fnv64a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// Returns a hash in hexadecimal digits.
pub(crate) fn hex(hash: &[u8]) -> String {
    use std::fmt::Write;

    hash.iter().fold(String::with_capacity(2 * hash.len()), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, Hlc, NodeId, Stamp};

    #[test]
    fn it_does_not_matter_how_it_is_hashed() {
        let bytes: Vec<u8> = (0..SHORT).map(|n| (n * n) as u8).collect();
        for len in [0, 1, 100, 240, 241, 256, 300, SHORT - 20, SHORT - 16] {
            let parts: [&[u8]; 4] = [b"key", &bytes[..len], b"", b"and the stamp"];
            assert_eq!(at_once(parts), in_turn(parts), "{len}");
        }
    }

    #[test]
    fn a_summary_counts_values_and_tombstones() {
        let at = |hlc| Stamp { epoch: Epoch(1), hlc: Hlc(hlc), node: NodeId(1) };
        let value = Record::value(at(1), "1".into());
        let gone = Record::tombstone(at(2));
        let mut summary = Summary::EMPTY;
        summary.replace(b"a", None, Some(&value));
        summary.replace(b"b", None, Some(&value));
        summary.replace(b"b", Some(&value), Some(&gone));
        assert_eq!((summary.digest, summary.keys, summary.tombstones), (Digest::of(b"a", &value), 1, 1));
        summary.replace(b"a", Some(&value), None);
        summary.replace(b"b", Some(&gone), None);
        assert_eq!(summary, Summary::EMPTY);
    }

    #[test]
    fn order_and_tombstones_do_not_matter() {
        let at = |hlc| Stamp { epoch: Epoch(1), hlc: Hlc(hlc), node: NodeId(1) };
        let a = Record::value(at(1), "1".into());
        let b = Record::value(at(2), "2".into());
        let gone = Record::tombstone(at(3));
        let mut one = Digest::EMPTY;
        one.replace(b"a", None, Some(&a));
        one.replace(b"b", None, Some(&b));
        one.replace(b"b", Some(&b), Some(&gone));
        one.replace(b"b", Some(&gone), None);
        let mut two = Digest::EMPTY;
        two.replace(b"a", None, Some(&a));
        assert_eq!(one, two);
        two.replace(b"a", Some(&a), None);
        assert_eq!(two, Digest::EMPTY);
    }
}
