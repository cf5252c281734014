//! The messages between engines.
//!
//! A frame of the lane `raft` is a version byte and any number of items. A frame without items is a
//! beat: it shows that the node is alive. An item has these fields, with little-endian integers:
//!
//! | bytes | content |
//! | --- | --- |
//! | 8 | namespace |
//! | 4 | epoch |
//! | 1 | kind |
//! | 4 | length of the rest |
//!
//! | kind | meaning |
//! | --- | --- |
//! | 1 | a message of raft-rs (protobuf) |
//! | 2 | fall asleep |
//! | 3 | wake up |
//! | 4 | replicated on every member |
//! | 5 | the node's disk is full |
//! | 6 | a limit for writes |
//! | 7 | the state of a copy |
//! | 8 | the follower's store is behind |
//!
//! Each message of the lane `bulk` is a version byte and a [`Bulk`] in postcard.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use duet_proto::{Epoch, EpochId, Error, Flow, NamespaceId, NodeId};
use duet_store::DiskFull;
use prost::Message as _;
use raft::eraftpb::Message;
use serde::{Deserialize, Serialize};

use super::{backlogs::Backlog, copies::CopyNotice};
use crate::snapshot::{Point, Sent, SnapshotId};

const VERSION: u8 = 1;
const HEADER: usize = 17;
const RAFT: u8 = 1;
const SLEEP: u8 = 2;
const WAKE: u8 = 3;
const REPLICATED: u8 = 4;
const FULL: u8 = 5;
const THROTTLE: u8 = 6;
const COPY: u8 = 7;
const BACKLOG: u8 = 8;

/// Bytes of a frame, and of the entries in a message. A single item or entry may be larger.
const FRAME_BYTES: usize = 4 << 20;

/// Bytes that a new frame has room for. Most have one short item.
const FRAME_START: usize = 128;

/// One item of a frame.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Item {
    /// A message of Raft.
    Raft(Box<Message>),
    /// From the leader: every member has all entries up to `last`, so the group can sleep.
    Sleep { term: u64, last: u64 },
    /// From a follower to a leader that may be asleep.
    Wake,
    /// From the leader: every member has the log durably up to `index`, so it can be cut there.
    Replicated { term: u64, index: u64 },
    /// From the leader: each member may take only so many bytes of writes per second.
    Throttle { term: u64, rate: u64 },
    /// From the leader or the sender of a snapshot: the state of the copy to a node.
    Copy { to: NodeId, notice: CopyNotice },
    /// From a follower: its store is behind.
    Backlog(Backlog),
}

/// Messages to peers, packed into as few frames as possible.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The last frame to each node in each flow, in order. There are few, and each step begins without any.
    open: Vec<((NodeId, Flow), BytesMut)>,
    closed: Vec<(NodeId, Flow, Bytes)>,
}

impl Outbox {
    /// Adds an item without data.
    pub(crate) fn push(&mut self, to: NodeId, group: EpochId, item: &Item) {
        self.push_in(Flow::Control, to, group, item);
    }

    pub(crate) fn push_in(&mut self, flow: Flow, to: NodeId, group: EpochId, item: &Item) {
        let (kind, length) = match item {
            Item::Raft(message) => (RAFT, message.encoded_len()),
            Item::Sleep { .. } => (SLEEP, 16),
            Item::Wake => (WAKE, 0),
            Item::Replicated { .. } => (REPLICATED, 16),
            Item::Throttle { .. } => (THROTTLE, 16),
            Item::Copy { notice: CopyNotice::Ended, .. } => (COPY, 4),
            Item::Copy { notice: CopyNotice::Log { .. }, .. } => (COPY, 12),
            Item::Copy { notice: CopyNotice::Snapshot { .. }, .. } => (COPY, 28),
            Item::Backlog(_) => (BACKLOG, 9),
        };
        let frame = self.begin((to, flow), group, kind, length);
        match item {
            Item::Raft(message) => {
                // Encoding fails only if the buffer is full, and this one grows.
                let _ = message.encode(frame);
            }
            Item::Sleep { term, last: number }
            | Item::Replicated { term, index: number }
            | Item::Throttle { term, rate: number } => {
                frame.put_u64_le(*term);
                frame.put_u64_le(*number);
            }
            Item::Copy { to, notice } => {
                frame.put_u32_le(to.0);
                match notice {
                    CopyNotice::Ended => {}
                    CopyNotice::Log { index } => frame.put_u64_le(*index),
                    CopyNotice::Snapshot { index, sent } => {
                        frame.put_u64_le(*index);
                        frame.put_u64_le(sent.bytes);
                        frame.put_u64_le(sent.left);
                    }
                }
            }
            Item::Backlog(backlog) => {
                frame.put_u64_le(backlog.rate);
                frame.put_u8(backlog.has_writers.into());
            }
            Item::Wake => {}
        }
    }

    /// Returns the frame for the next item, with the item's header.
    fn begin(&mut self, to: (NodeId, Flow), group: EpochId, kind: u8, length: usize) -> &mut BytesMut {
        let place = self.place(to);
        if self.open[place].1.len() + length > FRAME_BYTES {
            self.close(place);
        }
        let frame = &mut self.open[place].1;
        if frame.is_empty() {
            *frame = BytesMut::with_capacity(FRAME_START.max(1 + HEADER + length));
            frame.put_u8(VERSION);
        }
        frame.reserve(HEADER + length);
        frame.put_u64_le(group.namespace.0);
        frame.put_u32_le(group.epoch.0);
        frame.put_u8(kind);
        frame.put_u32_le(length as u32);
        frame
    }

    /// Returns the place of the last frame to a node. A new one is empty.
    fn place(&mut self, to: (NodeId, Flow)) -> usize {
        self.open.binary_search_by_key(&to, |(node, _)| *node).unwrap_or_else(|place| {
            self.open.insert(place, (to, BytesMut::new()));
            place
        })
    }

    /// Lets the next item begin a new frame.
    fn close(&mut self, place: usize) {
        let ((to, flow), frame) = &mut self.open[place];
        if !frame.is_empty() {
            self.closed.push((*to, *flow, std::mem::take(frame).freeze()));
        }
    }

    /// Reports that the disk of this node has reached its reserve. Peers forget the report after a
    /// while.
    pub(crate) fn full(&mut self, to: NodeId, full: DiskFull) {
        let no_group = EpochId { namespace: NamespaceId::SYSTEM, epoch: Epoch(0) };
        let frame = self.begin((to, Flow::Control), no_group, FULL, 16);
        frame.put_u64_le(full.free);
        frame.put_u64_le(full.reserve);
    }

    /// Shows that this node is alive, unless another message to that node does.
    pub(crate) fn beat(&mut self, to: NodeId) {
        let place = self.place((to, Flow::Control));
        let frame = &mut self.open[place].1;
        if frame.is_empty() {
            frame.put_u8(VERSION);
        }
    }

    /// Returns the bytes of all messages to a node.
    pub(crate) fn bytes(&self, to: NodeId) -> u64 {
        let closed = self.closed.iter().filter(|(node, ..)| *node == to).map(|(.., frame)| frame.len());
        let open = self.open.iter().filter(|((node, _), _)| *node == to).map(|(_, frame)| frame.len());
        closed.chain(open).sum::<usize>() as u64
    }

    pub(crate) fn append(&mut self, other: Outbox) {
        for (to, flow, frame) in other.into_frames() {
            let place = self.place((to, flow));
            self.close(place);
            self.closed.push((to, flow, frame));
        }
    }

    pub(crate) fn into_frames(self) -> Vec<(NodeId, Flow, Bytes)> {
        let Outbox { open, mut closed } = self;
        closed.extend(open.into_iter().filter(|(_, f)| !f.is_empty()).map(|((to, flow), f)| (to, flow, f.freeze())));
        closed
    }
}

/// Splits an append that is too large for a frame, and returns the second part. Raft joins all
/// entries for a follower into one append, and the transport drops frames that are too long.
pub(crate) fn split(append: &mut Message) -> Option<Message> {
    split_after(append, FRAME_BYTES)
}

/// Leaves an append at most `bytes` of entries, but at least one. Returns an append with the others.
pub(super) fn split_after(append: &mut Message, bytes: usize) -> Option<Message> {
    let mut size = 0;
    let over = append.entries.iter().position(|entry| {
        size += entry.data.len();
        size > bytes
    });
    let entries = append.entries.split_off(over?.max(1));
    let last = append.entries.last().filter(|_| !entries.is_empty())?;
    let Message { msg_type, to, from, term, commit, .. } = *append;
    let index = last.index;
    let log_term = last.term;
    Some(Message { msg_type, to, from, term, commit, index, log_term, entries, ..Message::default() })
}

/// The content of a frame.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    pub(crate) items: Vec<(EpochId, Item)>,
    /// The sender's disk has reached its reserve.
    pub(crate) full: Option<DiskFull>,
}

/// Calls `take` with the namespace of each item. Returns `None` if the frame is malformed.
pub(crate) fn namespaces(frame: &[u8], mut take: impl FnMut(NamespaceId)) -> Option<()> {
    let (_, mut items) = frame.split_first().filter(|(version, _)| **version == VERSION)?;
    while !items.is_empty() {
        let mut namespace = items;
        let mut length = items.get(HEADER - 4..HEADER)?;
        take(NamespaceId(namespace.get_u64_le()));
        items = items.get(HEADER + length.get_u32_le() as usize..)?;
    }
    Some(())
}

/// Reads the items of some namespaces in a frame. A malformed item makes the whole frame unreadable.
pub(crate) fn read(mut frame: Bytes, wanted: impl Fn(NamespaceId) -> bool) -> Result<Frame, Error> {
    let malformed = |why: &str| Error::Malformed { why: why.to_owned() };
    if !frame.has_remaining() {
        return Err(malformed("the frame is empty"));
    }
    let version = frame.get_u8();
    if version != VERSION {
        return Err(Error::Version { theirs: u32::from(version), ours: u32::from(VERSION) });
    }
    let mut read = Frame::default();
    while frame.has_remaining() {
        if frame.remaining() < HEADER {
            return Err(malformed("an item of the frame is incomplete"));
        }
        let group = EpochId { namespace: NamespaceId(frame.get_u64_le()), epoch: Epoch(frame.get_u32_le()) };
        let kind = frame.get_u8();
        let length = frame.get_u32_le() as usize;
        if frame.remaining() < length {
            return Err(malformed("an item of the frame is incomplete"));
        }
        let mut body = frame.split_to(length);
        if kind != FULL && !wanted(group.namespace) {
            continue;
        }
        let item = match (kind, length) {
            (RAFT, _) => Item::Raft(Box::new(Message::decode(body).map_err(|e| malformed(&e.to_string()))?)),
            (SLEEP, 16) => Item::Sleep { term: body.get_u64_le(), last: body.get_u64_le() },
            (WAKE, 0) => Item::Wake,
            (REPLICATED, 16) => Item::Replicated { term: body.get_u64_le(), index: body.get_u64_le() },
            (THROTTLE, 16) => Item::Throttle { term: body.get_u64_le(), rate: body.get_u64_le() },
            (COPY, 4 | 12 | 28) => {
                let to = NodeId(body.get_u32_le());
                let notice = match body.remaining() {
                    0 => CopyNotice::Ended,
                    8 => CopyNotice::Log { index: body.get_u64_le() },
                    _ => CopyNotice::Snapshot {
                        index: body.get_u64_le(),
                        sent: Sent { bytes: body.get_u64_le(), left: body.get_u64_le() },
                    },
                };
                Item::Copy { to, notice }
            }
            (BACKLOG, 9) => Item::Backlog(Backlog { rate: body.get_u64_le(), has_writers: body.get_u8() != 0 }),
            (FULL, 16) => {
                read.full = Some(DiskFull { free: body.get_u64_le(), reserve: body.get_u64_le() });
                continue;
            }
            _ => return Err(malformed("the frame contains an unknown item")),
        };
        read.items.push((group, item));
    }
    Ok(read)
}

/// A message about a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Bulk {
    /// From the sender: a snapshot is available.
    Offer { id: SnapshotId },
    /// From the receiver: requests this many chunks from this point on.
    Want { id: SnapshotId, point: Point, chunks: u32 },
    /// From the sender: one chunk.
    Chunk { id: SnapshotId, chunk: Bytes },
    /// From the receiver: the snapshot is in place, or was not needed.
    Done { id: SnapshotId },
    /// From either side: the transfer cannot continue.
    Stop { id: SnapshotId },
}

impl Bulk {
    pub(crate) fn id(&self) -> SnapshotId {
        match self {
            Bulk::Offer { id }
            | Bulk::Want { id, .. }
            | Bulk::Chunk { id, .. }
            | Bulk::Done { id }
            | Bulk::Stop { id } => *id,
        }
    }

    /// Returns the namespace of an encoded message, if it can be read.
    pub(crate) fn namespace(message: &[u8]) -> Option<NamespaceId> {
        // The beginning of each kind: its number, and the group of the snapshot.
        let (_, body) = message.split_first().filter(|(version, _)| **version == VERSION)?;
        let (_, namespace): (u32, NamespaceId) = postcard::take_from_bytes(body).ok()?.0;
        Some(namespace)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let body = duet_proto::frame::encode(self);
        let mut bytes = BytesMut::with_capacity(1 + body.len());
        bytes.put_u8(VERSION);
        bytes.put_slice(&body);
        bytes.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Bulk, Error> {
        match bytes.split_first() {
            Some((&VERSION, body)) => duet_proto::frame::decode(body),
            Some((version, _)) => Err(Error::Version { theirs: u32::from(*version), ours: u32::from(VERSION) }),
            None => Err(Error::Malformed { why: "the message is empty".into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: EpochId = EpochId { namespace: NamespaceId(3), epoch: Epoch(2) };

    #[test]
    fn items_read_back_in_order_and_large_frames_are_cut() {
        let mut outbox = Outbox::default();
        let append = Message { to: 2, from: 1, index: 9, context: vec![7; FRAME_BYTES / 2], ..Message::default() };
        let items = [
            Item::Raft(Box::new(append.clone())),
            Item::Wake,
            Item::Raft(Box::new(append)),
            Item::Sleep { term: 4, last: 5 },
            Item::Replicated { term: 4, index: 3 },
            Item::Copy { to: NodeId(5), notice: CopyNotice::Snapshot { index: 6, sent: Sent { bytes: 7, left: 8 } } },
            Item::Copy { to: NodeId(5), notice: CopyNotice::Log { index: 6 } },
            Item::Copy { to: NodeId(5), notice: CopyNotice::Ended },
        ];
        for item in &items {
            outbox.push(NodeId(2), ID, item);
        }
        outbox.beat(NodeId(2));
        outbox.beat(NodeId(3));
        let full = DiskFull { free: 1, reserve: 2 };
        outbox.full(NodeId(4), full);
        let frames: Vec<_> = outbox.into_frames().into_iter().map(|(to, _, frame)| (to, frame)).collect();
        assert_eq!(frames.iter().map(|(to, _)| to.0).collect::<Vec<_>>(), [2, 2, 3, 4]);
        let mut found = Vec::new();
        for (to, frame) in frames {
            let mut ids = Vec::new();
            namespaces(&frame, |id| ids.push(id)).unwrap();
            assert!(read(frame.clone(), |_| false).unwrap().items.is_empty());
            let frame = read(frame, |_| true).unwrap();
            assert_eq!(frame.full, (to.0 == 4).then_some(full));
            assert!(to.0 == 4 || ids == vec![ID.namespace; frame.items.len()]);
            found.extend(frame.items.into_iter().map(|(id, item)| {
                assert_eq!(id, ID);
                item
            }));
        }
        assert_eq!(found, items);
    }

    #[test]
    fn appended_frames_keep_their_place_among_the_items_for_a_node() {
        let item = |index| Item::Replicated { term: 1, index };
        let mut outbox = Outbox::default();
        let mut held = Outbox::default();
        outbox.push(NodeId(3), ID, &item(1));
        outbox.push(NodeId(2), ID, &item(2));
        held.push(NodeId(3), ID, &item(3));
        outbox.append(held);
        outbox.push(NodeId(3), ID, &item(4));
        outbox.push(NodeId(2), ID, &item(5));
        assert_eq!([2, 3, 4].map(|node| outbox.bytes(NodeId(node))), [1 + 2 * 33, 3 * (1 + 33), 0]);
        let items = |frame| read(frame, |_| true).unwrap().items.into_iter().map(|(_, item)| item).collect();
        let frames: Vec<(_, Vec<_>)> =
            outbox.into_frames().into_iter().map(|(to, _, frame)| (to.0, items(frame))).collect();
        assert_eq!(frames, [(3, vec![item(1)]), (3, vec![item(3)]), (2, vec![item(2), item(5)]), (3, vec![item(4)])]);
    }

    #[test]
    fn the_namespace_of_a_message_about_a_snapshot_is_found() {
        let id = SnapshotId { namespace: ID.namespace, epoch: ID.epoch, index: 9, term: 2 };
        for message in [Bulk::Offer { id }, Bulk::Chunk { id, chunk: vec![7; 9].into() }, Bulk::Stop { id }] {
            assert_eq!(Bulk::namespace(&message.encode()), Some(ID.namespace));
        }
        assert_eq!(Bulk::namespace(b"\x01"), None);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Bulk::decode(&bytes);
            let mut frame = vec![VERSION];
            frame.extend_from_slice(&bytes);
            let whole = namespaces(&frame, |_| ()).is_some();
            let _ = read(bytes.into(), |_| true);
            prop_assert!(whole || read(frame.into(), |_| true).is_err());
        }
    }
}
