//! Records: the stored state of a key, in one format for both modes.
//!
//! Because of this common format, the cost of a switch depends on how much the replicas differ, not
//! on how much they store. On disk:
//!
//! | offset | bytes | content |
//! | --- | --- | --- |
//! | 0 | 1 | kind: 1 value, 2 tombstone, 3 value with attributes, 4 removal, 5 provisional value, 6 retimed value |
//! | 1 | 4 | CRC-32C of the kind, the key, the stamp and the rest, little-endian |
//! | 5 | 16 | stamp, big-endian |
//! | 21 | 2 to 63 | only in kinds 3 and 5: the [`Attributes`], in postcard |
//! | 21 | 4 to 21 | only in kind 4: the removed version and whether it was swept, in postcard |
//! | 21 | 6 to 84 | only in kind 6: the attributes, the version, and whether the deadline is provisional, in postcard |
//! | then | rest | the value; absent in a tombstone and a removal |
//!
//! Kind 3 exists from feature level 2 on, kind 4 from level 3 on, kind 5 from level 5 on, and kind 6 from level 6 on.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{LeaseId, Stamp};

const KIND_VALUE: u8 = 1;
const KIND_TOMBSTONE: u8 = 2;
const KIND_EXTENDED: u8 = 3;
const KIND_REMOVAL: u8 = 4;
const KIND_PROVISIONAL: u8 = 5;
const KIND_RETIMED: u8 = 6;
const HEADER: usize = 5 + Stamp::LEN;
/// The largest encoded [`Attributes`], with six numbers of at most ten bytes and three marks, and the further fields of [`Retimed`].
const ATTRIBUTES: usize = 63 + 21;

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// A value, possibly empty.
    Value(Bytes),
    /// A mark that the key was deleted.
    Tombstone,
    /// A value with attributes.
    Extended(Bytes, Attributes),
    /// The tombstone of a [row](crate::row) of a typed value, or the end of a [`Retimed`] value. It wins only against the versions that it has seen.
    Removal {
        /// The latest version that it removes.
        version: Stamp,
        /// Whether readers had already stopped seeing the row.
        swept: bool,
    },
    /// A value whose deadline was given by a time that may lag. It does not end until it has a final deadline. Only the replicas
    /// of an eventual epoch store such values.
    Provisional(Bytes, Attributes),
    /// A plain value whose TTL was changed while other writes of its key could still arrive.
    Retimed(Box<Retimed>),
}

/// A value with a changed TTL. It [ranks](Record::rank) right above the version that the change has seen, so every later write
/// or delete wins against it, whatever the two stamps are.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Retimed {
    /// The stamp of the write that has given the value.
    pub version: Stamp,
    /// The value.
    pub value: Bytes,
    /// Its attributes, with the new expiry.
    pub attributes: Attributes,
    /// Whether the deadline is [provisional](Body::Provisional).
    pub is_provisional: bool,
}

/// The attributes of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attributes {
    /// When the value will be deleted, if it will be.
    pub expiry: Option<Expiry>,
    /// The revisions of the key, if the value was written in a strong namespace with a history.
    pub revisions: Option<Revisions>,
}

/// The end of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Expiry {
    /// A time in milliseconds since 1970.
    At(u64),
    /// The end of a lease.
    Lease(LeaseId),
    /// A time that the holder of a lease moves. In eventual namespaces, the values themselves are all
    /// that the members know of a lease.
    Renewable {
        /// The time in milliseconds since 1970.
        at_ms: u64,
        /// The lease.
        lease: LeaseId,
        /// The time that a renewal gives, in milliseconds. A [barred](Expiry::barred) lease gets none.
        ttl_ms: u64,
    },
}

impl Expiry {
    /// Returns the time at which the value ends, if that is known.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        match self {
            Expiry::At(at_ms) | Expiry::Renewable { at_ms, .. } => Some(*at_ms),
            Expiry::Lease(_) => None,
        }
    }

    /// Returns the same end, which no renewal can move. A restore or a recovery bars leases, because their holders may have
    /// taken or released locks since.
    #[must_use]
    pub fn barred(self) -> Expiry {
        match self {
            Expiry::Renewable { at_ms, lease, .. } => Expiry::Renewable { at_ms, lease, ttl_ms: 0 },
            other => other,
        }
    }

    /// Returns whether both engines refuse to renew the lease of this value.
    #[must_use]
    pub fn is_barred(&self) -> bool {
        matches!(self, Expiry::Renewable { ttl_ms: 0, .. })
    }

    /// Returns the lease, if the value has one.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseId> {
        match self {
            Expiry::Lease(lease) | Expiry::Renewable { lease, .. } => Some(*lease),
            Expiry::At(_) => None,
        }
    }
}

/// The revisions of a key since it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Revisions {
    /// The revision in which the key was created.
    pub created: u64,
    /// The revision of the last write.
    pub changed: u64,
    /// The number of writes.
    pub writes: u64,
}

impl Body {
    /// Returns a value with attributes.
    #[must_use]
    pub fn new(value: Bytes, attributes: Attributes) -> Body {
        if attributes == Attributes::default() { Body::Value(value) } else { Body::Extended(value, attributes) }
    }

    /// Returns the value, unless this is a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Body::Value(value) | Body::Extended(value, _) | Body::Provisional(value, _) => Some(value),
            Body::Retimed(retimed) => Some(&retimed.value),
            Body::Tombstone | Body::Removal { .. } => None,
        }
    }

    /// Returns the attributes.
    #[must_use]
    pub fn attributes(&self) -> Attributes {
        match self {
            Body::Extended(_, attributes) | Body::Provisional(_, attributes) => *attributes,
            Body::Retimed(retimed) => retimed.attributes,
            Body::Value(_) | Body::Tombstone | Body::Removal { .. } => Attributes::default(),
        }
    }

    /// Returns the deadline that readers see, which may be provisional.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.attributes().expiry?.deadline()
    }

    /// Returns whether the deadline of the value is provisional.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        match self {
            Body::Retimed(retimed) => retimed.is_provisional,
            other => matches!(other, Body::Provisional(..)),
        }
    }

    /// Makes the deadline of the value provisional, if it has one.
    #[must_use]
    pub fn provisional(self) -> Body {
        match self {
            Body::Extended(value, attributes) if self.deadline().is_some() => Body::Provisional(value, attributes),
            Body::Retimed(ref retimed) if self.deadline().is_some() => {
                Body::Retimed(Box::new(Retimed { is_provisional: true, ..(**retimed).clone() }))
            }
            other => other,
        }
    }

    /// Returns the same value with other attributes, which are final. A tombstone has none.
    #[must_use]
    pub fn with(self, attributes: Attributes) -> Body {
        match self {
            Body::Value(value) | Body::Extended(value, _) | Body::Provisional(value, _) => {
                Body::new(value, attributes)
            }
            Body::Retimed(retimed) => {
                Body::Retimed(Box::new(Retimed { attributes, is_provisional: false, ..*retimed }))
            }
            tombstone => tombstone,
        }
    }

    /// Returns the same value as a change of the TTL of a version.
    #[must_use]
    pub fn retiming(self, version: Stamp) -> Body {
        let Some(value) = self.value().cloned() else { return self };
        let attributes = self.attributes();
        Body::Retimed(Box::new(Retimed { version, value, attributes, is_provisional: self.is_provisional() }))
    }

    /// Returns the same value as an ordinary write.
    #[must_use]
    pub fn unranked(self) -> Body {
        match self {
            Body::Retimed(retimed) if retimed.is_provisional => Body::Provisional(retimed.value, retimed.attributes),
            Body::Retimed(retimed) => Body::new(retimed.value, retimed.attributes),
            other => other,
        }
    }

    /// Returns the size of the value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.value().map_or(0, Bytes::len)
    }
}

/// The stored state of a key: its version, and a value or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// The version.
    pub stamp: Stamp,
    /// The value or tombstone.
    pub body: Body,
}

/// The reason why bytes are not a valid record of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// There are fewer bytes than in a header.
    #[error("the record has only {0} bytes, fewer than its header")]
    Short(usize),
    /// This version does not know the kind.
    #[error("the record has the unknown kind {0}")]
    Kind(u8),
    /// The attributes cannot be read.
    #[error("the attributes of the record cannot be read")]
    Attributes,
    /// The checksum differs: the bytes are damaged, or belong to another key.
    #[error("the record's checksum is {found:08x}, but {expected:08x} is stored")]
    Checksum {
        /// The computed checksum.
        found: u32,
        /// The stored checksum.
        expected: u32,
    },
}

impl Record {
    /// Returns a record with a value.
    #[must_use]
    pub fn value(stamp: Stamp, value: Bytes) -> Record {
        Record { stamp, body: Body::Value(value) }
    }

    /// Returns a tombstone.
    #[must_use]
    pub fn tombstone(stamp: Stamp) -> Record {
        Record { stamp, body: Body::Tombstone }
    }

    /// Returns the value, unless this is a tombstone.
    #[must_use]
    pub fn live(&self) -> Option<&Bytes> {
        self.body.value()
    }

    /// Returns the stamp of the write that has given a plain key its value, or has deleted it. A change of the TTL keeps it.
    #[must_use]
    pub fn version(&self) -> Stamp {
        match &self.body {
            Body::Retimed(retimed) => retimed.version,
            Body::Removal { version, .. } => *version,
            _ => self.stamp,
        }
    }

    /// Returns the time at which the value ends, if it has a final one.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.body.deadline().filter(|_| !self.body.is_provisional())
    }

    /// Encodes the record for `key`, as it is stored.
    #[must_use]
    pub fn encode(&self, key: &[u8]) -> Bytes {
        let mut space = [0; ATTRIBUTES];
        let (kind, attributes) = match &self.body {
            Body::Value(_) => (KIND_VALUE, Ok(&mut space[..0])),
            Body::Tombstone => (KIND_TOMBSTONE, Ok(&mut space[..0])),
            Body::Extended(_, attributes) => (KIND_EXTENDED, postcard::to_slice(attributes, &mut space)),
            Body::Provisional(_, attributes) => (KIND_PROVISIONAL, postcard::to_slice(attributes, &mut space)),
            Body::Removal { version, swept } => (KIND_REMOVAL, postcard::to_slice(&(version, swept), &mut space)),
            Body::Retimed(retimed) => {
                let head = (retimed.attributes, retimed.version, retimed.is_provisional);
                (KIND_RETIMED, postcard::to_slice(&head, &mut space))
            }
        };
        let attributes: &[u8] = attributes.expect("they fit the space");
        let value = self.live().map_or(&[][..], |value| value);
        let stamp = self.stamp.to_bytes();
        let mut bytes = BytesMut::with_capacity(HEADER + attributes.len() + value.len());
        bytes.put_u8(kind);
        bytes.put_u32_le(checksum(kind, key, &stamp, &[attributes, value]));
        bytes.put_slice(&stamp);
        bytes.put_slice(attributes);
        bytes.put_slice(value);
        bytes.freeze()
    }

    /// Decodes the stored record of `key`. The value shares the memory of `bytes`.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn decode(key: &[u8], bytes: Bytes) -> Result<Record, RecordError> {
        if bytes.len() < HEADER {
            return Err(RecordError::Short(bytes.len()));
        }
        let kind = bytes[0];
        let expected = u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]);
        let mut stamp = [0; Stamp::LEN];
        stamp.copy_from_slice(&bytes[5..HEADER]);
        let value = bytes.slice(HEADER..);
        let found = checksum(kind, key, &stamp, &[&value]);
        if found != expected {
            return Err(RecordError::Checksum { found, expected });
        }
        let body = match kind {
            KIND_VALUE => Body::Value(value),
            KIND_TOMBSTONE if value.is_empty() => Body::Tombstone,
            KIND_EXTENDED | KIND_PROVISIONAL => {
                let (attributes, rest) = postcard::take_from_bytes(&value).map_err(|_| RecordError::Attributes)?;
                let value = value.slice(value.len() - rest.len()..);
                if kind == KIND_EXTENDED {
                    Body::Extended(value, attributes)
                } else {
                    Body::Provisional(value, attributes)
                }
            }
            KIND_RETIMED => {
                let ((attributes, version, is_provisional), rest) =
                    postcard::take_from_bytes(&value).map_err(|_| RecordError::Attributes)?;
                let value = value.slice(value.len() - rest.len()..);
                Body::Retimed(Box::new(Retimed { version, value, attributes, is_provisional }))
            }
            KIND_REMOVAL => {
                let (version, swept) = postcard::from_bytes(&value).map_err(|_| RecordError::Attributes)?;
                Body::Removal { version, swept }
            }
            other => return Err(RecordError::Kind(other)),
        };
        Ok(Record { stamp: Stamp::from_bytes(stamp), body })
    }
}

fn checksum(kind: u8, key: &[u8], stamp: &[u8], rest: &[&[u8]]) -> u32 {
    let parts = [key, stamp].into_iter().chain(rest.iter().copied());
    parts.fold(crc32c::crc32c(&[kind]), crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Epoch, Hlc, NodeId};

    fn records() -> impl Strategy<Value = Record> {
        let value = || prop::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from);
        let expiry = prop_oneof![
            any::<u64>().prop_map(Expiry::At),
            any::<u64>().prop_map(|lease| Expiry::Lease(LeaseId(lease))),
            any::<(u64, u64, u64)>().prop_map(|(at_ms, lease, ttl_ms)| Expiry::Renewable {
                at_ms,
                lease: LeaseId(lease),
                ttl_ms
            }),
        ];
        let revisions =
            any::<(u64, u64, u64)>().prop_map(|(created, changed, writes)| Revisions { created, changed, writes });
        let attributes = (prop::option::of(expiry), prop::option::of(revisions))
            .prop_map(|(expiry, revisions)| Attributes { expiry, revisions });
        let body = prop_oneof![
            value().prop_map(Body::Value),
            Just(Body::Tombstone),
            any::<([u8; Stamp::LEN], bool)>()
                .prop_map(|(version, swept)| Body::Removal { version: Stamp::from_bytes(version), swept }),
            (value(), attributes.clone()).prop_map(|(value, attributes)| Body::new(value, attributes)),
            (value(), attributes.clone(), any::<([u8; Stamp::LEN], bool)>()).prop_map(
                |(value, attributes, (version, is_provisional))| {
                    let body = Body::new(value, attributes).retiming(Stamp::from_bytes(version));
                    if is_provisional { body.provisional() } else { body }
                }
            ),
            (value(), attributes).prop_map(|(value, attributes)| Body::new(value, attributes).provisional())
        ];
        (any::<u32>(), any::<u64>(), any::<u32>(), body).prop_map(|(epoch, hlc, node, body)| Record {
            stamp: Stamp { epoch: Epoch(epoch), hlc: Hlc(hlc), node: NodeId(node) },
            body,
        })
    }

    proptest! {
        #[test]
        fn reads_back(key in prop::collection::vec(any::<u8>(), 1..32), record in records()) {
            prop_assert_eq!(Record::decode(&key, record.encode(&key)), Ok(record));
        }

        #[test]
        fn every_flipped_bit_is_found(record in records(), at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut bytes = record.encode(b"key").to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(Record::decode(b"key", bytes.into()).is_err());
        }

        #[test]
        fn no_bytes_panic(key in prop::collection::vec(any::<u8>(), 0..8), bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = Record::decode(&key, bytes.into());
        }
    }

    #[test]
    fn the_largest_attributes_fit() {
        let expiry = Expiry::Renewable { at_ms: u64::MAX, lease: LeaseId(u64::MAX), ttl_ms: u64::MAX };
        let revisions = Revisions { created: u64::MAX, changed: u64::MAX, writes: u64::MAX };
        let attributes = Attributes { expiry: Some(expiry), revisions: Some(revisions) };
        let record = Record { stamp: Stamp::default(), body: Body::new("v".into(), attributes) };
        assert_eq!(Record::decode(b"k", record.encode(b"k")), Ok(record));
    }

    #[test]
    fn a_record_under_another_key_is_damaged() {
        let bytes = Record::value(Stamp::default(), "v".into()).encode(b"a");
        assert!(matches!(Record::decode(b"b", bytes), Err(RecordError::Checksum { .. })));
    }
}
