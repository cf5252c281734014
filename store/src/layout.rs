//! The layout of all keys, byte by byte. Integers are big-endian, so that keys sort by their
//! meaning. Each crate defines the values of its rows; see `specs/data-layout.md`.
//!
//! | family | key |
//! | --- | --- |
//! | `node` | an ASCII name |
//! | `raft_log` | namespace 8, epoch 4, index 8 |
//! | `raft_state` | namespace 8, epoch 4, kind 1, the rest depends on the kind |
//! | `data` | namespace 8, the user's key |
//! | `origin` | namespace 8, epoch 4, origin node 4, hlc 8 |
//! | `namespace` | namespace 8, kind 1, the rest depends on the kind |

use bytes::{BufMut, Bytes, BytesMut};
use duet_proto::{Epoch, Hlc, NamespaceId, NodeId, Record, Stamp, limits};

use crate::StoreError;

/// The version of the layout as a whole, kept in the identity record.
pub const VERSION: u8 = 6;
/// The same layout, but with an identity record that includes the cluster's feature level. Builds
/// of the first release refuse such a directory.
pub const VERSION_WITH_LEVEL: u8 = 7;
/// In `node`: the identity of the node that owns the directory.
pub const IDENTITY: &[u8] = b"identity";
/// In `node`: the id of the disk.
pub const DISK: &[u8] = b"disk";
/// In `node`: the disks from which the cluster was founded.
pub const FOUNDERS: &[u8] = b"founders";
/// In `node`: the reason why the cluster has refused the directory.
pub const REFUSED: &[u8] = b"refused";
/// In `node`: the number of the node's starts.
pub const BOOT: &[u8] = b"boot";
/// In `node`: an upper bound for all stamps in this directory.
pub const CLOCK: &[u8] = b"clock";
/// In `node`: the generation of the cluster, after a recovery.
pub const GENERATION: &[u8] = b"generation";
/// In `node`: the founding of the cluster that has admitted this disk.
pub const FOUNDING: &[u8] = b"founding";
/// In `node`, before the id of a namespace: the progress of its restore.
pub const STAGED: &[u8] = b"staged/";
/// In `node`, before the id of a namespace: the description of its fallback copy.
pub const FALLBACK: &[u8] = b"fallback/";
/// In `node`: the last time that had passed, and that of the last contact with a majority.
pub const TIME: &[u8] = b"time";
/// In `node`: the time of the cluster beside the clocks of the machine.
pub const ANCHOR: &[u8] = b"anchor";
/// In `node`: the time for which the node has run, in all its starts.
pub const RUNNING: &[u8] = b"running";
/// The key of the node's latest starts.
pub const STARTS: &[u8] = b"starts";
/// The key of the known positions of the other nodes' disks.
pub const POSITIONS: &[u8] = b"positions";
/// In `node`, before the rows of deferred writes.
pub const OUTBOX: &[u8] = b"outbox/";
/// The prefix of the rows in which a site keeps its grants, and the pages that it cannot show yet.
pub const SITE: &[u8] = b"site/";
/// In `node`: the last contacts with the sites of this cluster.
pub const CONTACTS: &[u8] = b"contacts";
/// The prefix of the feeds that a clean stop has saved.
pub const FEED: &[u8] = b"feed/";

/// A key that is greater than every key of every family.
static TOP: [u8; limits::KEY_MAX + 64] = [0xff; limits::KEY_MAX + 64];

/// Returns the first key after all keys that begin with `prefix`.
#[must_use]
pub fn after_prefix(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|b| *b != 0xff) {
        None => Bytes::from_static(&TOP),
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
    }
}

/// Returns the range `from..to` of all keys that begin with `prefix`.
#[must_use]
pub fn prefix_range(prefix: impl Into<Bytes>) -> (Bytes, Bytes) {
    let prefix = prefix.into();
    let end = after_prefix(&prefix);
    (prefix, end)
}

/// Returns the prefix of a namespace's keys, for every family except `node`.
#[must_use]
pub fn namespace_prefix(namespace: NamespaceId) -> Bytes {
    Bytes::copy_from_slice(&namespace.0.to_be_bytes())
}

/// Returns the prefix of the keys of one epoch, for `raft_log`, `raft_state` and `origin`.
#[must_use]
pub fn group_prefix(namespace: NamespaceId, epoch: Epoch) -> Bytes {
    group(namespace, epoch, 0).freeze()
}

fn group(namespace: NamespaceId, epoch: Epoch, more: usize) -> BytesMut {
    let mut key = BytesMut::with_capacity(12 + more);
    key.put_u64(namespace.0);
    key.put_u32(epoch.0);
    key
}

/// In `data`: returns the key of a record.
#[must_use]
pub fn data_key(namespace: NamespaceId, key: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + key.len());
    bytes.put_u64(namespace.0);
    bytes.put_slice(key);
    bytes.freeze()
}

/// Lends the key of [`data_key`] to a function. A short key needs no allocation.
pub(crate) fn with_data_key<T>(namespace: NamespaceId, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> T {
    let mut buffer = [0; 128];
    let Some(row) = buffer.get_mut(..8 + key.len()) else { return read(&data_key(namespace, key)) };
    row[..8].copy_from_slice(&namespace.0.to_be_bytes());
    row[8..].copy_from_slice(key);
    read(row)
}

/// Splits a key of [`data_key`]. The user's key shares the memory of `bytes`.
///
/// # Errors
/// If there are too few bytes.
pub fn split_data_key(bytes: &Bytes) -> Result<(NamespaceId, Bytes), StoreError> {
    let namespace = NamespaceId(u64::from_be_bytes(fixed(bytes, 0)?));
    Ok((namespace, bytes.slice(8..)))
}

/// Returns whether a row of [`Family::Data`](crate::Family::Data) is a tombstone, judging only by
/// its first byte.
#[must_use]
pub fn is_tombstone(row: &[u8]) -> bool {
    matches!(row.first(), Some(2 | 4))
}

/// In `raft_log`: returns the key of a log entry.
#[must_use]
pub fn log_key(namespace: NamespaceId, epoch: Epoch, index: u64) -> Bytes {
    let mut key = group(namespace, epoch, 8);
    key.put_u64(index);
    key.freeze()
}

/// Splits a key of [`log_key`].
///
/// # Errors
/// If there are not exactly 20 bytes.
pub fn split_log_key(bytes: &[u8]) -> Result<(NamespaceId, Epoch, u64), StoreError> {
    exactly(bytes, 20)?;
    let (namespace, epoch) = split_group(bytes)?;
    Ok((namespace, epoch, u64::from_be_bytes(fixed(bytes, 12)?)))
}

/// In `raft_state`: returns the key of a group's row.
#[must_use]
pub fn state_key(namespace: NamespaceId, epoch: Epoch, what: u8, rest: &[u8]) -> Bytes {
    let mut key = group(namespace, epoch, 1 + rest.len());
    key.put_u8(what);
    key.put_slice(rest);
    key.freeze()
}

/// In `namespace`: returns the key of a namespace's row.
#[must_use]
pub fn namespace_key(namespace: NamespaceId, what: u8, rest: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(9 + rest.len());
    key.put_u64(namespace.0);
    key.put_u8(what);
    key.put_slice(rest);
    key.freeze()
}

const TOMBSTONE: u8 = 0x21;

/// In `namespace`: returns the key that lists a tombstone, so that both engines find all tombstones
/// without reading every record. It includes the user's key, because the changes of a transaction
/// share a stamp. The row has an empty value.
#[must_use]
pub fn tombstone_key(namespace: NamespaceId, stamp: Stamp, key: &[u8]) -> Bytes {
    namespace_key(namespace, TOMBSTONE, &[&stamp.to_bytes(), key].concat())
}

/// Returns the prefix of a namespace's list of tombstones.
#[must_use]
pub fn tombstone_prefix(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, TOMBSTONE, &[])
}

/// Splits a key of [`tombstone_key`] into the stamp and the user's key, which shares the memory of
/// `bytes`.
///
/// # Errors
/// If there are too few bytes.
pub fn split_tombstone_key(bytes: &Bytes) -> Result<(Stamp, Bytes), StoreError> {
    let stamp = Stamp::from_bytes(fixed(bytes, 9)?);
    Ok((stamp, bytes.slice(9 + Stamp::LEN..)))
}

/// Returns the range of a namespace's list of tombstones that begins at a stamp.
#[must_use]
pub fn tombstones_from(namespace: NamespaceId, from: Stamp) -> (Bytes, Bytes) {
    (tombstone_key(namespace, from, &[]), after_prefix(&tombstone_prefix(namespace)))
}

const EXPIRY: u8 = 0x23;

/// In `namespace`: returns the key that lists a value with a deadline, so that both engines find the
/// values that end next. The row has an empty value.
#[must_use]
pub fn expiry_key(namespace: NamespaceId, deadline_ms: u64, key: &[u8]) -> Bytes {
    namespace_key(namespace, EXPIRY, &[&deadline_ms.to_be_bytes(), key].concat())
}

/// Returns the rows that list a record: a tombstone by its stamp, a value with a deadline by that, and a row that calls
/// for a sweep by its time.
pub fn lists(namespace: NamespaceId, key: &[u8], record: &Record) -> impl Iterator<Item = Bytes> {
    let tombstone = record.live().is_none().then(|| tombstone_key(namespace, record.stamp, key));
    let deadline = record.deadline().map(|deadline_ms| expiry_key(namespace, deadline_ms, key));
    let litter = record.litter(key).map(|time| litter_key(namespace, time, key));
    tombstone.into_iter().chain(deadline).chain(litter)
}

/// Returns the prefix of a namespace's list of deadlines.
#[must_use]
pub fn expiry_prefix(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, EXPIRY, &[])
}

/// Splits a key of [`expiry_key`] into the deadline and the user's key, which shares the memory of
/// `bytes`.
///
/// # Errors
/// If there are too few bytes.
pub fn split_expiry_key(bytes: &Bytes) -> Result<(u64, Bytes), StoreError> {
    let deadline = u64::from_be_bytes(fixed(bytes, 9)?);
    Ok((deadline, bytes.slice(17..)))
}

const SIZE: u8 = 0x24;

/// In `namespace`: returns the key of the size of a namespace's records.
#[must_use]
pub fn size_key(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, SIZE, &[])
}

const PROVISIONAL: u8 = 0x26;

/// In `namespace`: the key that lists a value with a provisional deadline. Keys sort as these do, and their rows have an empty value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProvisionalRow {
    /// The [uptime](uptime_key) at which the TTL is over.
    pub due_ms: u64,
    /// The write that has given the TTL.
    pub version: Stamp,
    /// The key of the value.
    pub key: Bytes,
}

impl ProvisionalRow {
    /// Returns the key of the row.
    #[must_use]
    pub fn encode(&self, namespace: NamespaceId) -> Bytes {
        let parts: [&[u8]; 3] = [&self.due_ms.to_be_bytes(), &self.version.to_bytes(), &self.key];
        namespace_key(namespace, PROVISIONAL, &parts.concat())
    }

    /// Reads the key of a row.
    ///
    /// # Errors
    /// If the key is too short.
    pub fn decode(bytes: &Bytes) -> Result<ProvisionalRow, StoreError> {
        Ok(ProvisionalRow {
            due_ms: u64::from_be_bytes(fixed(bytes, 9)?),
            version: Stamp::from_bytes(fixed(bytes, 17)?),
            key: bytes.slice(17 + Stamp::LEN..),
        })
    }
}

/// Returns the prefix of a namespace's list of provisional values.
#[must_use]
pub fn provisional_prefix(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, PROVISIONAL, &[])
}

const UPTIME: u8 = 0x27;

/// In `namespace`: returns the key of the time with which a replica measures the TTLs of that list.
/// The time stands still while the node is down.
#[must_use]
pub fn uptime_key(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, UPTIME, &[])
}

const LITTER: u8 = 0x25;

/// In `namespace`: returns the key that lists a row of a typed value that [calls for a sweep](Record::litter). The row
/// has an empty value.
#[must_use]
pub fn litter_key(namespace: NamespaceId, time: Hlc, key: &[u8]) -> Bytes {
    namespace_key(namespace, LITTER, &[&time.0.to_be_bytes(), key].concat())
}

/// Returns the prefix of a namespace's list of rows that call for a sweep.
#[must_use]
pub fn litter_prefix(namespace: NamespaceId) -> Bytes {
    namespace_key(namespace, LITTER, &[])
}

/// Splits a key of [`litter_key`] into the time and the key of the row.
///
/// # Errors
/// If there are too few bytes.
pub fn split_litter_key(bytes: &Bytes) -> Result<(Hlc, Bytes), StoreError> {
    split_expiry_key(bytes).map(|(time, key)| (Hlc(time), key))
}

const FALLBACK_BLOCK: u8 = 0x40;
/// Marks the id of a namespace, so that its fallback copy outlives its other rows, and counts against no quota.
const FALLBACK_BIT: u64 = 1 << 62;

/// In `namespace`: returns the key of a block of a fallback copy.
#[must_use]
pub fn fallback_block_key(namespace: NamespaceId, number: u64) -> Bytes {
    namespace_key(NamespaceId(namespace.0 | FALLBACK_BIT), FALLBACK_BLOCK, &number.to_be_bytes())
}

/// In `origin`: returns the key of a write of a node.
#[must_use]
pub fn origin_key(namespace: NamespaceId, epoch: Epoch, origin: NodeId, hlc: Hlc) -> Bytes {
    let mut key = group(namespace, epoch, 12);
    key.put_u32(origin.0);
    key.put_u64(hlc.0);
    key.freeze()
}

/// Splits a key of [`origin_key`].
///
/// # Errors
/// If there are not exactly 24 bytes.
pub fn split_origin_key(bytes: &[u8]) -> Result<(NamespaceId, Epoch, NodeId, Hlc), StoreError> {
    exactly(bytes, 24)?;
    let (namespace, epoch) = split_group(bytes)?;
    let origin = NodeId(u32::from_be_bytes(fixed(bytes, 12)?));
    Ok((namespace, epoch, origin, Hlc(u64::from_be_bytes(fixed(bytes, 16)?))))
}

/// Returns the namespace and epoch at the beginning of a key of `raft_log`, `raft_state` or
/// `origin`.
///
/// # Errors
/// If there are fewer than 12 bytes.
pub fn split_group(bytes: &[u8]) -> Result<(NamespaceId, Epoch), StoreError> {
    let namespace = NamespaceId(u64::from_be_bytes(fixed(bytes, 0)?));
    Ok((namespace, Epoch(u32::from_be_bytes(fixed(bytes, 8)?))))
}

/// Returns a small value with its checksum: the CRC-32C of key and payload in 4 bytes, then the
/// payload.
#[must_use]
pub fn guard(key: &[u8], payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(4 + payload.len());
    bytes.put_u32(crc32c::crc32c_append(crc32c::crc32c(key), payload));
    bytes.put_slice(payload);
    bytes.freeze()
}

/// Checks a value of [`guard`] and returns its payload.
///
/// # Errors
/// [`StoreError::Corrupt`] if the key or the bytes are different.
pub fn unguard(key: &[u8], bytes: &Bytes) -> Result<Bytes, StoreError> {
    let expected = u32::from_be_bytes(fixed(bytes, 0)?);
    let payload = bytes.slice(4..);
    let found = crc32c::crc32c_append(crc32c::crc32c(key), &payload);
    if found == expected {
        return Ok(payload);
    }
    Err(StoreError::corrupt(format!(
        "the row {} is damaged: its checksum is {found:08x} instead of {expected:08x}",
        key.escape_ascii()
    )))
}

fn exactly(bytes: &[u8], len: usize) -> Result<(), StoreError> {
    if bytes.len() == len { Ok(()) } else { Err(malformed(bytes)) }
}

fn fixed<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], StoreError> {
    let slice = bytes.get(at..at + N).ok_or_else(|| malformed(bytes))?;
    slice.try_into().map_err(|_| malformed(bytes))
}

fn malformed(bytes: &[u8]) -> StoreError {
    StoreError::corrupt(format!(
        "a row has an invalid key or value of {} bytes: {}",
        bytes.len(),
        bytes.escape_ascii()
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_lent_key_equals_the_stored_one() {
        for key in (0..200).map(|length| Vec::from_iter(0..length)) {
            with_data_key(NamespaceId(258), &key, |row| assert_eq!(row, data_key(NamespaceId(258), &key)));
        }
    }

    proptest! {
        #[test]
        fn keys_can_be_split_and_sort_by_meaning(a in any::<(u64, u32, u32, u64)>(), b in any::<(u64, u32, u32, u64)>()) {
            let origin = |t: (u64, u32, u32, u64)| origin_key(NamespaceId(t.0), Epoch(t.1), NodeId(t.2), Hlc(t.3));
            prop_assert_eq!(origin(a).cmp(&origin(b)), a.cmp(&b));
            prop_assert_eq!(
                split_origin_key(&origin(a)),
                Ok((NamespaceId(a.0), Epoch(a.1), NodeId(a.2), Hlc(a.3)))
            );
            let log = |t: (u64, u32, u32, u64)| log_key(NamespaceId(t.0), Epoch(t.1), t.3);
            prop_assert_eq!(log(a).cmp(&log(b)), (a.0, a.1, a.3).cmp(&(b.0, b.1, b.3)));
            prop_assert_eq!(split_log_key(&log(a)), Ok((NamespaceId(a.0), Epoch(a.1), a.3)));
            let stamp = |t: (u64, u32, u32, u64)| Stamp { epoch: Epoch(t.1), hlc: Hlc(t.3), node: NodeId(t.2) };
            let listed = |t: (u64, u32, u32, u64), key: &[u8]| tombstone_key(NamespaceId(t.0), stamp(t), key);
            prop_assert_eq!(listed(a, b"x").cmp(&listed(b, b"x")), (a.0, stamp(a)).cmp(&(b.0, stamp(b))));
            prop_assert!(listed(a, b"x") < listed(a, b"xy"));
            prop_assert_eq!(split_tombstone_key(&listed(a, b"x")), Ok((stamp(a), Bytes::from_static(b"x"))));
            let ends = |t: (u64, u32, u32, u64)| expiry_key(NamespaceId(t.0), t.3, b"x");
            prop_assert_eq!(ends(a).cmp(&ends(b)), (a.0, a.3).cmp(&(b.0, b.3)));
            prop_assert_eq!(split_expiry_key(&ends(a)), Ok((a.3, Bytes::from_static(b"x"))));
            let (from, to) = tombstones_from(NamespaceId(a.0), stamp(a));
            prop_assert_eq!((from..to).contains(&listed(b, b"x")), a.0 == b.0 && stamp(a) <= stamp(b));
        }

        #[test]
        fn a_prefix_range_has_exactly_the_keys_with_the_prefix(
            prefix in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..6),
            key in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..9),
        ) {
            let (from, to) = prefix_range(prefix.clone());
            prop_assert_eq!(key.starts_with(&prefix), (from..to).contains(&Bytes::from(key)));
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..32)) {
            let bytes = Bytes::from(bytes);
            let _ = (split_data_key(&bytes), split_log_key(&bytes), split_origin_key(&bytes), unguard(b"k", &bytes));
            let _ = (split_tombstone_key(&bytes), split_expiry_key(&bytes));
        }
    }

    #[test]
    fn a_checksum_includes_the_key() {
        let bytes = guard(BOOT, b"payload");
        assert_eq!(unguard(BOOT, &bytes), Ok(Bytes::from_static(b"payload")));
        assert!(matches!(unguard(CLOCK, &bytes), Err(StoreError::Corrupt { .. })));
    }
}
