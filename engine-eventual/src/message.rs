//! The messages between replicas, encoded as postcard after a version byte.

use bytes::Bytes;
use duet_proto::{Body, Digest, Epoch, Flow, Hlc, NamespaceId, NodeId, Record, Stamp, Summary, frame, origin};
use serde::{Deserialize, Serialize};

use crate::Frontier;

/// The version of the protocol between replicas.
pub const VERSION: u8 = 1;

/// A message with the sender's data that every message carries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch. Sessions require equal epochs.
    pub epoch: Epoch,
    /// The version of the members that the sender uses.
    pub version: u64,
    /// The time with which the sender stamps writes, in milliseconds.
    pub time_ms: u64,
    /// The message.
    pub message: Message,
    /// The origin of the sender, if that is not its node. Only then does it follow the message.
    #[serde(skip)]
    pub origin: Option<NodeId>,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// The sender's own writes, sent as soon as they are durable there.
    Push(Push),
    /// Confirms that the sender durably has the receiver's writes up to a time.
    Ack(Hlc),
    /// The sender's durable state.
    Report(Report),
    /// Requests every record beyond a frontier.
    Pull {
        /// The id of the session. A receiver never uses one twice.
        nonce: Nonce,
        /// The frontier of the requesting replica.
        frontier: Frontier,
    },
    /// Requests the next chunk.
    More {
        /// The session.
        nonce: Nonce,
        /// The walk of the previous chunk.
        walk: Nonce,
        /// The number of the requested chunk.
        sequence: u32,
    },
    /// A part of the records of a session.
    Chunk(Chunk),
    /// Requests the records after a key, for a new member.
    Copy {
        /// The id of the request.
        nonce: Nonce,
        /// The frontier that the copy will have at its end; `None` in the first request.
        target: Option<Frontier>,
        /// The last key that the new member has.
        after: Option<Bytes>,
    },
    /// A part of a copy.
    Copied(Copied),
    /// The sender cannot serve the session.
    Refused {
        /// The session.
        nonce: Nonce,
        /// The reason.
        why: Refusal,
    },
    /// Requests the records of some keys, to replace damaged ones.
    Fetch {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// The sender's records of these keys.
    Fetched {
        /// The sender's frontier when it read the records.
        frontier: Frontier,
        /// The keys and their records.
        items: Vec<(Bytes, Option<Record>)>,
    },
    /// Compares a range of keys between two replicas that have equal frontiers but different data.
    Compare(Compare),
    /// The sender's records in such a range, if they differ.
    Differs(Differs),
    /// The first copy of the sender cannot keep up with the writers.
    SlowDown {
        /// How often the rate of the writers should be halved.
        halvings: u8,
    },
}

impl Message {
    /// Returns whether no caller waits for this message, so that it may wait for others.
    pub(crate) fn can_wait(&self) -> bool {
        matches!(self, Message::Push(Push { ack: false, .. }) | Message::Report(_))
    }

    /// Returns the flow of the message, or `None` for that of the namespace's writes. A report travels behind the pushes
    /// that it covers; otherwise the receiver would request them.
    pub(crate) fn flow(&self) -> Option<Flow> {
        use Message as M;
        match self {
            M::Push(_) | M::Report(_) => None,
            M::Chunk(_) | M::Fetch { .. } | M::Fetched { .. } | M::Differs(_) => Some(Flow::Repair),
            M::Copied(_) => Some(Flow::Copy),
            M::Ack(_)
            | M::Pull { .. }
            | M::More { .. }
            | M::Copy { .. }
            | M::Refused { .. }
            | M::Compare(_)
            | M::SlowDown { .. } => Some(Flow::Control),
        }
    }

    /// Returns the size of a buffer in which most messages fit, so that it is allocated once.
    fn size_hint(&self) -> usize {
        const FIXED: usize = 192;
        let Message::Push(push) = self else { return FIXED };
        push.size() + FIXED
    }
}

impl Push {
    /// Returns the approximate size of the writes.
    pub(crate) fn size(&self) -> usize {
        self.writes.iter().map(|write| size_of_item(&write.key, &write.body)).sum()
    }
}

/// Returns the approximate size of a key and its record in a message.
pub(crate) fn size_of_item(key: &[u8], body: &Body) -> usize {
    const STAMP_AND_LENGTHS: usize = 32;
    key.len() + body.size() + STAMP_AND_LENGTHS
}

pub(crate) fn size_of_items(items: &[(Bytes, Record)]) -> usize {
    items.iter().map(|(key, record)| size_of_item(key, &record.body)).sum()
}

/// The id of a session or walk: the boot number of the node that created it, and a counter. A node
/// never uses an id twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Nonce(pub u64, pub u64);

/// Consecutive writes of one origin after `previous`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// The time of the write before the first one of these; zero if there is none.
    pub previous: Hlc,
    /// The origin's frontier before these writes.
    pub frontier: Frontier,
    /// Whether the origin waits for [`Message::Ack`].
    pub ack: bool,
    /// The writes, in order.
    pub writes: Vec<Written>,
}

/// A write of the sender's own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The time of the write.
    pub hlc: Hlc,
    /// The key.
    pub key: Bytes,
    /// The value, or the mark of a delete.
    pub body: Body,
}

/// A part of a walk through the index, all from one durable snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The session.
    pub nonce: Nonce,
    /// The id of the walk, chosen by its sender. A request that arrives twice begins two walks, and
    /// their chunks must not be mixed.
    pub walk: Nonce,
    /// The number of the chunk in the walk, from 0.
    pub sequence: u32,
    /// The sender's frontier in that snapshot.
    pub frontier: Frontier,
    /// The records, in order of origin and time.
    pub items: Vec<(Bytes, Record)>,
    /// In the last chunk: the summary of the sender's data in that snapshot.
    pub last: Option<Summary>,
}

/// A part of a copy, in order of key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The request.
    pub nonce: Nonce,
    /// The sender's frontier when it read the records.
    pub frontier: Frontier,
    /// The stamps of the tombstones that the sender has forgotten.
    pub floor: Frontier,
    /// The frontier that the copy will have at its end: the requested one, as far as the sender has
    /// reached it.
    pub target: Frontier,
    /// The highest stamp of earlier epochs in the base of this epoch.
    pub begin: Stamp,
    /// The key after which this part begins.
    pub after: Option<Bytes>,
    /// The records, tombstones included.
    pub items: Vec<(Bytes, Record)>,
    /// Whether this is the last part.
    pub last: bool,
}

/// The durable state of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The replica's frontier.
    pub frontier: Frontier,
    /// Whether the replica has no records beyond its frontier.
    pub clean: bool,
    /// The summary of its data. If two clean replicas have equal frontiers but different values, one of them is
    /// wrong.
    pub summary: Summary,
    /// Always empty. It keeps the bytes that 0.4.0 reads.
    pub ahead: Vec<(NodeId, u64)>,
}

/// The content of a range of keys at one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The sender's frontier. A receiver with another frontier does not answer.
    pub frontier: Frontier,
    /// The key after which the range begins.
    pub after: Option<Bytes>,
    /// The last key of the range; `None` for the end of the namespace.
    pub to: Option<Bytes>,
    /// The digest of the live values in the range.
    pub digest: Digest,
}

/// The records of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Differs {
    /// The sender's frontier when it read the records.
    pub frontier: Frontier,
    /// The key after which the range begins.
    pub after: Option<Bytes>,
    /// The last key of the range; `None` for the end of the namespace. The range may be shorter
    /// than the requested one.
    pub to: Option<Bytes>,
    /// The sender's records in the range, or `None` if the digests are equal.
    pub items: Option<Vec<(Bytes, Record)>>,
}

/// The reason why a session is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The sender does not have the session, or has it no longer.
    Unknown,
    /// The sender is still receiving its first copy, is moving to another version of the
    /// members, leaves a copy to a more current member, or is about to settle provisional values.
    Behind,
    /// The sender has forgotten tombstones that the requesting replica has not seen. That replica
    /// would keep deleted keys.
    BelowFloor,
    /// The sender's data is damaged.
    Damaged,
}

/// An error while decoding a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message has another version of the protocol.
    #[error("the other replica uses protocol version {0}, but this release supports only {VERSION}")]
    Version(u8),
    /// The message is incomplete, too long or damaged.
    #[error("malformed message between replicas: {0}")]
    Malformed(String),
}

impl Envelope {
    /// Returns the bytes to send.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = Vec::with_capacity(self.message.size_hint());
        buffer.push(VERSION);
        let bytes = match self.origin {
            None => frame::append(self, buffer),
            Some(origin) => frame::append(&(self, origin), buffer),
        };
        bytes.into()
    }

    /// Returns the namespace of an encoded message, if it can be read.
    pub(crate) fn namespace(bytes: &[u8]) -> Option<NamespaceId> {
        let (_, rest) = bytes.split_first().filter(|(version, _)| **version == VERSION)?;
        Some(postcard::take_from_bytes(rest).ok()?.0)
    }

    /// Decodes the bytes of [`Envelope::encode`].
    ///
    /// # Errors
    /// If the bytes are no such message.
    pub fn decode(bytes: &[u8]) -> Result<Envelope, MessageError> {
        match bytes.split_first() {
            None => Err(MessageError::Malformed("it is empty".into())),
            Some((&VERSION, rest)) => match postcard::take_from_bytes(rest) {
                Ok((envelope, [])) => Ok(envelope),
                Ok((envelope, rest))
                    if let Ok((sender, [])) = postcard::take_from_bytes(rest)
                        && origin::node(sender) != sender =>
                {
                    Ok(Envelope { origin: Some(sender), ..envelope })
                }
                Ok((_, rest)) => Err(MessageError::Malformed(format!("it has {} extra bytes", rest.len()))),
                Err(error) => Err(MessageError::Malformed(error.to_string())),
            },
            Some((&version, _)) => Err(MessageError::Version(version)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn envelope() -> Envelope {
        let push = Push {
            previous: Hlc(7),
            frontier: Frontier::from_iter([(NodeId(2), Hlc(7))]),
            ack: true,
            writes: vec![Written { hlc: Hlc(9), key: "k".into(), body: Body::Value("v".into()) }],
        };
        let namespace = NamespaceId(3);
        let epoch = Epoch(1);
        let version = 5;
        let time_ms = 1000;
        Envelope { namespace, epoch, version, time_ms, message: Message::Push(push), origin: None }
    }

    #[test]
    fn bytes_on_the_wire() {
        let bytes = envelope().encode();
        assert_eq!(bytes[..], [1, 3, 1, 5, 232, 7, 0, 7, 1, 2, 7, 1, 1, 9, 1, b'k', 0, 1, b'v']);
        assert_eq!(Envelope::decode(&bytes), Ok(envelope()));
        assert_eq!(Envelope::decode(&[9, 0]), Err(MessageError::Version(9)));
        assert!(matches!(Envelope::decode(&[&bytes[..], &[0]].concat()), Err(MessageError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn no_bytes_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..64), version in any::<bool>()) {
            if version {
                bytes.insert(0, VERSION);
            }
            let _ = Envelope::decode(&bytes);
        }

        #[test]
        fn damage_is_an_error_or_another_message(at in 0usize..19, byte in any::<u8>()) {
            let mut bytes = envelope().encode().to_vec();
            bytes[at] = byte;
            let _ = Envelope::decode(&bytes);
        }
    }
}
