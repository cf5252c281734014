//! Writes frames to streams, and reads them: the hot path.
//!
//! A sender appends its frame to an [`Outbox`] and continues. One task for each stream hands all
//! queued frames to QUIC in one call. So they share the cost of a wakeup and of a packet.

use std::{fmt, future::poll_fn, task::Poll, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use duet_proto::{frame, limits::COUNTED_ANSWER};
use parking_lot::{Mutex, MutexGuard};
use quinn::{RecvStream, SendStream};
use tokio::{sync::Notify, time::timeout};

use crate::Refusal;

/// Bodies below this size are copied into one buffer. Larger ones are passed by reference.
const COPY_BELOW: usize = 8 << 10;
/// Behind a backlog of this size, an answer keeps its buffer, because a copy would escape the node's budget of memory.
const BACKLOG: usize = 256 << 10;
/// Chunks that are read from QUIC in one call.
const CHUNKS: usize = 32;
/// Stands for the length of a frame before the position of the sender's disk. No frame is so long.
const POSITION: [u8; frame::HEADER] = [0xff; frame::HEADER];

/// The marks of a stream to or from a client: none.
pub(crate) const UNMARKED: (fn() -> Option<Bytes>, Option<Duration>) = (|| None, None);

/// Returns the bytes that tell a peer the position up to which this node's disk is synced.
pub(crate) fn position_mark(synced: u64) -> Bytes {
    [&POSITION[..], &synced.to_le_bytes()].concat().into()
}

/// A queue of frames for one stream.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
    room: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    parts: Vec<Bytes>,
    tail: BytesMut,
    bytes: usize,
    /// The size of each queued frame, or 0 if it was withdrawn. `first` is the number of the first
    /// frame.
    sizes: Vec<usize>,
    first: u64,
    /// The only writer that may take frames. All others end.
    taker: u64,
    closed: bool,
}

impl Queue {
    /// Counts all frames as taken.
    fn emptied(&mut self) {
        self.bytes = 0;
        self.first += self.sizes.len() as u64;
        self.sizes.clear();
    }

    /// Removes `size` bytes from position `at` on.
    fn cut(&mut self, mut at: usize, mut size: usize) {
        let mut kept = Vec::with_capacity(self.parts.len() + 1);
        for part in self.parts.drain(..) {
            let from = at.min(part.len());
            let to = (from + size).min(part.len());
            at -= from;
            size -= to - from;
            kept.extend([part.slice(..from), part.slice(to..)].into_iter().filter(|piece| !piece.is_empty()));
        }
        self.parts = kept;
        if size > 0 {
            let rest = self.tail.split_off(at + size);
            self.tail.truncate(at);
            self.tail.extend_from_slice(&rest);
        }
    }
}

/// A frame that was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    /// The queued bytes, including this frame.
    pub(crate) waiting: usize,
    /// The frame's number, for [`Outbox::withdraw`].
    pub(crate) frame: u64,
}

/// The reason why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Full,
    Closed,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Queues a frame with `body`, unless the queue would exceed `limit` bytes. An empty queue
    /// takes any frame.
    pub(crate) fn push(&self, body: &Bytes, limit: usize) -> Result<Queued, Refused> {
        let mut queue = self.lock();
        if queue.closed {
            return Err(Refused::Closed);
        }
        let was_empty = queue.bytes == 0;
        let size = frame::HEADER + body.len();
        if !was_empty && queue.bytes + size > limit {
            return Err(Refused::Full);
        }
        let copy_below = if queue.bytes < BACKLOG { COPY_BELOW } else { COUNTED_ANSWER };
        if body.len() < copy_below {
            frame::put(body, &mut queue.tail);
        } else {
            let length = u32::try_from(body.len()).map_err(|_| Refused::Full)?;
            queue.tail.extend_from_slice(&length.to_le_bytes());
            let head = queue.tail.split().freeze();
            queue.parts.extend([head, body.clone()]);
        }
        let queued = Queued { waiting: queue.bytes + size, frame: queue.first + queue.sizes.len() as u64 };
        queue.bytes += size;
        queue.sizes.push(size);
        drop(queue);
        if was_empty {
            self.filled.notify_one();
        }
        Ok(queued)
    }

    /// Removes a frame from the queue. Returns `false` if it has left the queue.
    pub(crate) fn withdraw(&self, frame: u64) -> bool {
        let mut queue = self.lock();
        let Some(place) = frame.checked_sub(queue.first).map(|place| place as usize) else { return false };
        let Some(size) = queue.sizes.get_mut(place).map(std::mem::take) else { return false };
        let before = queue.sizes[..place].iter().sum();
        queue.cut(before, size);
        queue.bytes -= size;
        drop(queue);
        self.room.notify_waiters();
        true
    }

    /// Queues a frame like [`Outbox::push`], but waits for room.
    pub(crate) async fn push_wait(&self, body: &Bytes, limit: usize) -> Result<(), Refused> {
        loop {
            let room = self.room.notified();
            match self.push(body, limit) {
                Err(Refused::Full) => room.await,
                done => return done.map(|_| ()),
            }
        }
    }

    /// Waits until at most `bytes` are queued.
    pub(crate) async fn drained(&self, bytes: usize) {
        loop {
            let room = self.room.notified();
            if self.bytes() <= bytes {
                return;
            }
            room.await;
        }
    }

    /// Waits for a frame. Returns `false` if [`Outbox::take`] would return `None`.
    pub(crate) async fn filled(&self, taker: u64) -> bool {
        loop {
            let filled = self.filled.notified();
            {
                let queue = self.lock();
                if queue.taker != taker || queue.bytes > 0 || queue.closed {
                    return queue.taker == taker && queue.bytes > 0;
                }
            }
            filled.await;
        }
    }

    /// Waits for frames, and returns all of them. Returns `None` if the queue is closed and empty,
    /// or if another writer has replaced this one.
    async fn take(&self, taker: u64) -> Option<Vec<Bytes>> {
        loop {
            let filled = self.filled.notified();
            {
                let mut queue = self.lock();
                if queue.taker != taker {
                    return None;
                }
                if queue.bytes > 0 {
                    let mut parts = std::mem::take(&mut queue.parts);
                    if !queue.tail.is_empty() {
                        parts.push(queue.tail.split().freeze());
                    }
                    queue.emptied();
                    drop(queue);
                    self.room.notify_waiters();
                    return Some(parts);
                }
                if queue.closed {
                    return None;
                }
            }
            filled.await;
            // Other tasks that are ready to run can add their frames to the same write.
            yield_to_ready_tasks().await;
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Makes `taker` the only writer that may take frames.
    pub(crate) fn set_taker(&self, taker: u64) {
        self.lock().taker = taker;
        self.filled.notify_waiters();
        self.filled.notify_one();
    }

    /// Drops all queued frames.
    pub(crate) fn clear(&self) {
        let mut queue = self.lock();
        queue.parts.clear();
        queue.tail.clear();
        queue.emptied();
        drop(queue);
        self.room.notify_waiters();
    }

    /// Accepts no further frames. Queued frames are still sent.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.filled.notify_waiters();
        self.filled.notify_one();
        self.room.notify_waiters();
    }

    /// Writes all frames to `stream`, until [`Outbox::take`] returns `None` or the stream fails.
    /// Returns whether it has written all of them.
    ///
    /// The bytes of `mark`, if there are any, go before the frames that were queued when it is
    /// called. With an interval, they are also sent if there are no frames for that time.
    pub(crate) async fn pump(
        &self,
        taker: u64,
        stream: &mut SendStream,
        (mut mark, interval): (impl FnMut() -> Option<Bytes>, Option<Duration>),
        mut sent: impl FnMut(usize),
    ) -> bool {
        loop {
            let taken = match interval {
                Some(interval) => timeout(interval, self.take(taker)).await.unwrap_or_else(|_| Some(Vec::new())),
                None => self.take(taker).await,
            };
            let Some(mut parts) = taken else { return true };
            if let Some(mark) = mark() {
                parts.insert(0, mark);
            }
            let bytes = parts.iter().map(Bytes::len).sum();
            if stream.write_all_chunks(&mut parts).await.is_err() {
                return false;
            }
            sent(bytes);
        }
    }
}

/// Reads frames from a stream. [`FrameReader::next`] is safe to cancel.
pub(crate) struct FrameReader {
    stream: RecvStream,
    buffer: BytesMut,
    /// Room for the chunks of one call. All are empty between calls.
    chunks: Box<[Bytes; CHUNKS]>,
    limit: usize,
    on_position: Option<Box<dyn Fn(u64) + Send + Sync>>,
}

impl fmt::Debug for FrameReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameReader").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl FrameReader {
    pub(crate) fn new(stream: RecvStream, limit: usize) -> FrameReader {
        FrameReader {
            stream,
            buffer: BytesMut::with_capacity(64 << 10),
            chunks: Box::default(),
            limit,
            on_position: None,
        }
    }

    /// Passes the positions of the sender's disk to a function. Without it, a position is an error.
    pub(crate) fn on_position(&mut self, tell: impl Fn(u64) + Send + Sync + 'static) {
        self.on_position = Some(Box::new(tell));
    }

    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns the next frame if it has already arrived.
    pub(crate) fn ready(&mut self) -> Result<Option<Bytes>, Refusal> {
        if let Some(tell) = &self.on_position {
            while self.buffer.starts_with(&POSITION) {
                let Some((_, synced)) = self.buffer.first_chunk::<12>().and_then(|mark| mark.split_last_chunk::<8>())
                else {
                    return Ok(None);
                };
                tell(u64::from_le_bytes(*synced));
                self.buffer.advance(POSITION.len() + size_of::<u64>());
            }
        }
        frame::take(&mut self.buffer, self.limit).map_err(|_| Refusal::TooLarge)
    }

    /// Returns the next frame, or `None` at the end of the stream or connection.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        loop {
            if let Some(body) = self.ready()? {
                return Ok(Some(body));
            }
            match self.stream.read_chunks(&mut *self.chunks).await {
                Ok(Some(count)) => {
                    for chunk in &mut self.chunks[..count] {
                        self.buffer.extend_from_slice(&std::mem::take(chunk));
                    }
                }
                Ok(None) if self.buffer.is_empty() => return Ok(None),
                Ok(None) => return Err(Refusal::Malformed),
                Err(_) => return Ok(None),
            }
        }
    }

    /// Returns the part of the next frame's body that has arrived.
    pub(crate) fn partial(self) -> Bytes {
        self.buffer.freeze().slice(frame::HEADER..)
    }

    /// Returns the length of the next frame, as soon as its header has arrived.
    pub(crate) async fn length(&mut self) -> Result<Option<usize>, Refusal> {
        let mut header = [0; frame::HEADER];
        if self.stream.read_exact(&mut header).await.is_err() {
            return Ok(None);
        }
        self.buffer.extend_from_slice(&header);
        let length = u32::from_le_bytes(header) as usize;
        if length > self.limit { Err(Refusal::TooLarge) } else { Ok(Some(length)) }
    }
}

/// Lets other tasks run first that are ready. Unlike [`tokio::task::yield_now`], it does not make
/// the runtime poll the kernel for events first.
async fn yield_to_ready_tasks() {
    let mut first = true;
    poll_fn(|cx| {
        if std::mem::take(&mut first) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
    .await;
}

/// Writes a single frame without its last byte. Returns that byte.
pub(crate) async fn write_frame_until_last_byte(
    stream: &mut SendStream,
    mut body: Bytes,
) -> Result<Bytes, quinn::WriteError> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
    let last = body.split_off(body.len().saturating_sub(1));
    stream.write_all_chunks(&mut [Bytes::copy_from_slice(&length), body]).await?;
    Ok(last)
}

/// Writes a single frame.
pub(crate) async fn write_frame(stream: &mut SendStream, body: Bytes) -> Result<(), quinn::WriteError> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
    stream.write_all_chunks(&mut [Bytes::copy_from_slice(&length), body]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(size: usize) -> Bytes {
        vec![7; size].into()
    }

    #[test]
    fn a_backlog_keeps_the_buffers_of_its_answers() {
        let outbox = Outbox::default();
        let answers = Vec::from_iter((0..1000).map(|_| body(4096)));
        for answer in &answers {
            outbox.push(answer, usize::MAX).unwrap();
        }
        assert_eq!(answers.iter().filter(|answer| answer.is_unique()).count(), BACKLOG / 4096);
    }

    #[tokio::test]
    async fn what_gathers_goes_out_together_and_in_order() {
        let outbox = Outbox::default();
        let bodies: Vec<Bytes> = [3, COPY_BELOW, 5, 0, COPY_BELOW * 3].map(body).into();
        for body in &bodies {
            outbox.push(body, usize::MAX).unwrap();
        }
        let mut wire = BytesMut::new();
        outbox.take(0).await.unwrap().iter().for_each(|part| wire.extend_from_slice(part));
        for body in &bodies {
            assert_eq!(frame::take(&mut wire, usize::MAX).unwrap().as_ref(), Some(body));
        }
        assert!(wire.is_empty());
    }

    #[tokio::test]
    async fn a_withdrawn_frame_is_missing_and_the_others_are_whole() {
        let sizes = [3, COPY_BELOW, 5, 0, COPY_BELOW * 3, 7];
        for withdrawn in 0..sizes.len() {
            let outbox = Outbox::default();
            outbox.push(&body(1), usize::MAX).unwrap();
            outbox.take(0).await.unwrap();
            let bodies: Vec<Bytes> = sizes.map(body).into();
            let frames: Vec<u64> = bodies.iter().map(|b| outbox.push(b, usize::MAX).unwrap().frame).collect();
            assert!(outbox.withdraw(frames[withdrawn]));
            assert!(outbox.withdraw(frames[0]), "twice does no harm");
            let mut wire = BytesMut::new();
            outbox.take(0).await.unwrap().iter().for_each(|part| wire.extend_from_slice(part));
            for (at, body) in bodies.iter().enumerate().filter(|(at, _)| *at != withdrawn && *at != 0) {
                assert_eq!(frame::take(&mut wire, usize::MAX).unwrap().as_ref(), Some(body), "{at}");
            }
            assert!(wire.is_empty() && outbox.bytes() == 0);
            assert!(!outbox.withdraw(frames[5]), "it has left");
        }
    }

    #[tokio::test]
    async fn a_full_queue_refuses_and_room_wakes() {
        let outbox = std::sync::Arc::new(Outbox::default());
        outbox.push(&body(100), 50).expect("an empty queue takes any frame");
        assert_eq!(outbox.push(&body(1), 50), Err(Refused::Full));
        let waiting = tokio::spawn({
            let outbox = outbox.clone();
            async move { outbox.push_wait(&body(1), 50).await }
        });
        tokio::task::yield_now().await;
        outbox.take(0).await.unwrap();
        waiting.await.unwrap().unwrap();
        assert_eq!(outbox.bytes(), 5);
        outbox.close();
        assert_eq!(outbox.push(&body(1), 50), Err(Refused::Closed));
        assert!(outbox.take(0).await.is_some(), "what was queued still goes out");
        assert!(outbox.take(0).await.is_none());
    }

    #[tokio::test]
    async fn only_the_present_taker_takes() {
        let outbox = std::sync::Arc::new(Outbox::default());
        let old = tokio::spawn({
            let outbox = outbox.clone();
            async move { outbox.take(0).await }
        });
        tokio::task::yield_now().await;
        outbox.set_taker(1);
        assert!(old.await.unwrap().is_none());
        outbox.push(&body(1), 50).unwrap();
        assert!(outbox.take(1).await.is_some());
    }
}
