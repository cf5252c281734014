//! The format of frames between engines on the sync lane.
//!
//! A frame is a version byte and any number of items. A frame without items is a beat, which shows
//! that the node lives. An item is its length, 4 bytes little-endian, and the bytes of one
//! [`Envelope`].

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use duet_proto::{Flow, NamespaceId, NodeId, limits};
use tokio::time::Instant;

use crate::{Envelope, MessageError};

const VERSION: u8 = 1;

/// A frame is closed once it has this length. One item always fits.
const FRAME_BYTES: usize = 1 << 20;

/// The longest item that fits into a frame between nodes.
const ITEM_BYTES: usize = limits::PEER_FRAME - FRAME_BYTES;

/// Messages to peers, collected into as few frames as possible.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    open: BTreeMap<(NodeId, Flow), Open>,
    closed: Vec<(NodeId, Flow, Bytes)>,
}

/// A frame that can take more messages.
#[derive(Debug)]
struct Open {
    frame: BytesMut,
    /// When the frame must leave: the earliest time of its messages.
    by: Instant,
}

impl Outbox {
    /// Adds a message that must leave by `by`. Returns whether it is short enough to be sent.
    pub(crate) fn push(&mut self, to: NodeId, flow: Flow, message: &[u8], by: Instant) -> bool {
        if message.len() > ITEM_BYTES {
            return false;
        }
        let frame = self.open(to, flow, by);
        frame.put_u32_le(message.len() as u32);
        frame.put_slice(message);
        if frame.len() >= FRAME_BYTES {
            let full = std::mem::take(frame).freeze();
            self.closed.push((to, flow, full));
            self.open.remove(&(to, flow));
        }
        true
    }

    /// Sends a sign of life, together with the next frame if one is open.
    pub(crate) fn beat(&mut self, to: NodeId, by: Instant) {
        self.open(to, Flow::Control, by);
    }

    fn open(&mut self, to: NodeId, flow: Flow, by: Instant) -> &mut BytesMut {
        let open = self.open.entry((to, flow)).or_insert_with(|| Open { frame: BytesMut::from(&[VERSION][..]), by });
        open.by = open.by.min(by);
        &mut open.frame
    }

    /// Returns when the next frame must leave.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.open.values().map(|open| open.by).min()
    }

    /// Returns the frames that are full or due by `now`. The frames of a flow stay in order.
    pub(crate) fn take(&mut self, now: Instant) -> Vec<(NodeId, Flow, Bytes)> {
        let mut frames = std::mem::take(&mut self.closed);
        let due = self.open.extract_if(.., |_, open| open.by <= now);
        frames.extend(due.map(|((to, flow), open)| (to, flow, open.frame.freeze())));
        frames
    }
}

/// Calls `take` with the namespace of each message, or `None` if it cannot be read. Returns `None` if the frame is
/// malformed.
pub(crate) fn namespaces(frame: &[u8], mut take: impl FnMut(Option<NamespaceId>)) -> Option<()> {
    let (_, mut items) = frame.split_first().filter(|(version, _)| **version == VERSION)?;
    while !items.is_empty() {
        let length = items.get(..4)?.get_u32_le() as usize;
        take(Envelope::namespace(items.get(4..4 + length)?));
        items = &items[4 + length..];
    }
    Some(())
}

/// Returns the messages in a frame.
///
/// # Errors
/// If the frame is cut off or has another version. The messages before the cut are then ignored
/// too.
pub(crate) fn read(mut frame: Bytes) -> Result<Vec<Bytes>, MessageError> {
    let malformed = |why: &str| MessageError::Malformed(why.to_owned());
    if !frame.has_remaining() {
        return Err(malformed("the frame is empty"));
    }
    let version = frame.get_u8();
    if version != VERSION {
        return Err(MessageError::Version(version));
    }
    let mut items = Vec::new();
    while frame.has_remaining() {
        if frame.remaining() < 4 {
            return Err(malformed("the length of an item is incomplete"));
        }
        let length = frame.get_u32_le() as usize;
        if frame.remaining() < length {
            return Err(malformed("an item of the frame is incomplete"));
        }
        items.push(frame.split_to(length));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_stay_in_order_and_frames_are_limited_in_size() {
        let mut outbox = Outbox::default();
        let now = Instant::now();
        let large = vec![7; FRAME_BYTES / 2];
        let messages = [&large[..], b"a", &large[..], b"b", b""];
        for message in messages {
            assert!(outbox.push(NodeId(2), Flow::Shared, message, now));
        }
        outbox.beat(NodeId(3), now);
        assert!(!outbox.push(NodeId(4), Flow::Shared, &vec![0; ITEM_BYTES + 1], now));
        let frames = outbox.take(now);
        assert_eq!(frames.iter().map(|(to, ..)| to.0).collect::<Vec<_>>(), [2, 2, 3]);
        assert!(frames.iter().all(|(.., frame)| frame.len() <= limits::PEER_FRAME));
        let found: Vec<Bytes> = frames.into_iter().flat_map(|(.., frame)| read(frame).unwrap()).collect();
        assert_eq!(found, messages);
        assert_eq!((outbox.take(now), outbox.due()), (vec![], None));
    }

    #[test]
    fn messages_that_can_wait_leave_with_urgent_ones() {
        let mut outbox = Outbox::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let leave = |outbox: &mut Outbox, now| {
            let frames = outbox.take(now).into_iter();
            frames.map(|(to, _, frame)| (to.0, read(frame).unwrap().concat())).collect::<Vec<_>>()
        };
        outbox.push(NodeId(2), Flow::Shared, b"a", at(2));
        outbox.push(NodeId(3), Flow::Shared, b"b", at(2));
        outbox.push(NodeId(2), Flow::Shared, b"c", at(3));
        assert_eq!((outbox.due(), leave(&mut outbox, at(1))), (Some(at(2)), vec![]));
        outbox.push(NodeId(3), Flow::Shared, b"d", at(1));
        assert_eq!((outbox.due(), leave(&mut outbox, at(1))), (Some(at(1)), vec![(3, b"bd".to_vec())]));
        assert_eq!(leave(&mut outbox, at(2)), [(2, b"ac".to_vec())], "by when the first of them is due");
        outbox.push(NodeId(2), Flow::Shared, &vec![7; FRAME_BYTES], at(9));
        outbox.push(NodeId(2), Flow::Shared, b"e", at(9));
        assert_eq!(leave(&mut outbox, at(3)).len(), 1, "a full frame waits for nothing");
        assert_eq!(leave(&mut outbox, at(9)), [(2, b"e".to_vec())]);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..64), version in any::<bool>()) {
            if version {
                bytes.insert(0, VERSION);
            }
            let whole = namespaces(&bytes, |_| ()).is_some();
            prop_assert_eq!(read(bytes.into()).is_ok(), whole);
        }
    }
}
