//! The memory and the files for the streams of a connection. A client may open thousands of them and read none.
//!
//! Each answer of a watch or of another stream needs a share of this memory until it is sent. If there is none, the watch
//! forgets the changes that it has found, and asks for them again as soon as there is room:
//!
//! ```text
//!   changes ──► try_take ──► answer waits for the client ──► frame ──► socket
//!                  │ no room                                             │
//!                  └──► take: waits for a share, then reads again        └──► the share is free
//! ```
//!
//! Streams that the client does read must not stop because of the others. So a part of the memory has only one answer of
//! each stream.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::limits;
use futures::stream;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use crate::service::Answers;

/// Memory is counted in units of this size, in bytes.
const UNIT: usize = 1 << 10;
/// For the answers of all streams.
const COMMON: usize = 16 << 20;
/// For one more answer of each stream.
const FIRST: usize = 48 << 20;
/// For the watches themselves, and their keys.
const WATCHES: usize = 384 << 20;
/// The size of a watch without its keys, rounded up.
const WATCH: usize = 12 << 10;
/// Snapshots that are made and sent at the same time. Each needs a file.
const SNAPSHOTS: usize = 2;
/// The room for an answer that was not read yet. Most are smaller.
const ANSWER: usize = limits::SCAN_BYTES as usize;
/// Answers of a stream that wait for a client which reads slowly.
const ANSWERS: usize = 4;

/// The memory for all streams of a connection.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    common: Arc<Semaphore>,
    first: Arc<Semaphore>,
    watches: Arc<Semaphore>,
    snapshots: Arc<Semaphore>,
}

impl Default for ConnectionBudget {
    fn default() -> ConnectionBudget {
        let memory = |size: usize| Arc::new(Semaphore::new(size / UNIT));
        ConnectionBudget {
            common: memory(COMMON),
            first: memory(FIRST),
            watches: memory(WATCHES),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS)),
        }
    }
}

/// The memory for a stream. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct StreamBudget(Arc<Stream>);

#[derive(Debug)]
struct Stream {
    connection: Arc<ConnectionBudget>,
    /// Belongs to the answer of the stream that uses [`FIRST`].
    turn: Arc<Semaphore>,
    /// The shares of answers that the next frame contains. `None` if the answers do not leave the node.
    framed: Option<Mutex<Vec<Share>>>,
}

/// The memory for an answer. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    memory: OwnedSemaphorePermit,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Share {
    /// Returns what an answer of this size does not need.
    pub(crate) fn shrink(mut self, size: usize) -> Share {
        drop(self.memory.split(self.memory.num_permits().saturating_sub(units(size))));
        self
    }
}

fn units(size: usize) -> usize {
    size.clamp(1, COMMON).div_ceil(UNIT)
}

impl Default for StreamBudget {
    /// Returns the memory for a stream without a connection.
    fn default() -> StreamBudget {
        StreamBudget::new(&Arc::default()).within()
    }
}

impl StreamBudget {
    /// Returns the memory for another stream of a connection.
    pub(crate) fn new(connection: &Arc<ConnectionBudget>) -> StreamBudget {
        let connection = connection.clone();
        let turn = Arc::new(Semaphore::new(1));
        StreamBudget(Arc::new(Stream { connection, turn, framed: Some(Mutex::default()) }))
    }

    /// Returns the memory for a watch that the node itself reads.
    pub(crate) fn within(&self) -> StreamBudget {
        let connection = self.0.connection.clone();
        let turn = Arc::new(Semaphore::new(1));
        StreamBudget(Arc::new(Stream { connection, turn, framed: None }))
    }

    /// Returns memory for a watch with keys of this size, or `None` if the connection has too many watches.
    pub(crate) fn watch(&self, keys: usize) -> Option<OwnedSemaphorePermit> {
        let units = (WATCH + keys).div_ceil(UNIT) as u32;
        self.0.connection.watches.clone().try_acquire_many_owned(units).ok()
    }

    /// Waits until the stream may send a snapshot.
    pub(crate) async fn snapshot(&self) -> Option<OwnedSemaphorePermit> {
        self.0.connection.snapshots.clone().acquire_owned().await.ok()
    }

    /// Returns memory for an answer that is already there, or `None` if it must go.
    pub(crate) fn try_take(&self, size: usize) -> Option<Share> {
        let connection = &self.0.connection;
        let units = units(size) as u32;
        if let Ok(memory) = connection.common.clone().try_acquire_many_owned(units) {
            return Some(Share { memory, _turn: None });
        }
        let turn = self.0.turn.clone().try_acquire_owned().ok()?;
        let memory = connection.first.clone().try_acquire_many_owned(units).ok()?;
        Some(Share { memory, _turn: Some(turn) })
    }

    /// Waits until there is room for an answer of the usual size.
    pub(crate) async fn take(&self) -> Share {
        let connection = &self.0.connection;
        let units = units(ANSWER) as u32;
        let common = async {
            let memory = connection.common.clone().acquire_many_owned(units).await.ok()?;
            Some(Share { memory, _turn: None })
        };
        let first = async {
            let turn = self.0.turn.clone().acquire_owned().await.ok()?;
            let memory = connection.first.clone().acquire_many_owned(units).await.ok()?;
            Some(Share { memory, _turn: Some(turn) })
        };
        tokio::select! {
            biased;
            Some(share) = common => share,
            Some(share) = first => share,
            // Nobody closes the semaphores.
            else => std::future::pending().await,
        }
    }

    /// Keeps the share of an answer until the next frame is sent.
    pub(crate) fn framed(&self, share: Share) {
        if let Some(framed) = &self.0.framed {
            framed.lock().push(share);
        }
    }

    /// Returns a frame that keeps the shares of its answers. The connection drops it when it is sent.
    pub(crate) fn frame(&self, data: Bytes) -> Result<Bytes, Bytes> {
        let framed = self.0.framed.as_ref().map(|framed| framed.lock());
        match framed.map(|mut framed| std::mem::take(&mut *framed)) {
            Some(shares) if !shares.is_empty() => Ok(Bytes::from_owner(Frame { data, _shares: shares })),
            _ => Err(data),
        }
    }

    /// Returns a channel for the answers of the stream.
    pub(crate) fn channel<T: Send + 'static>(&self) -> (Outbox<T>, Answers<T>) {
        let (sender, receiver) = mpsc::channel::<(Result<T, Status>, Option<Share>)>(ANSWERS);
        let answers = stream::unfold((receiver, self.clone()), async |(mut receiver, budget)| {
            let (answer, share) = receiver.recv().await?;
            share.into_iter().for_each(|share| budget.framed(share));
            Some((answer, (receiver, budget)))
        });
        (Outbox { sender, budget: self.clone() }, Box::pin(answers))
    }
}

struct Frame {
    data: Bytes,
    _shares: Vec<Share>,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Sends the answers of a stream.
#[derive(Debug)]
pub(crate) struct Outbox<T> {
    sender: mpsc::Sender<(Result<T, Status>, Option<Share>)>,
    pub(crate) budget: StreamBudget,
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Outbox<T> {
        Outbox { sender: self.sender.clone(), budget: self.budget.clone() }
    }
}

/// The client has left.
#[derive(Debug)]
pub(crate) struct Gone;

impl<T> Outbox<T> {
    /// Sends a small answer, or an error.
    pub(crate) async fn send(&self, answer: Result<T, Status>) -> Result<(), Gone> {
        self.sender.send((answer, None)).await.map_err(|_| Gone)
    }

    /// Sends an answer with its share of the memory.
    pub(crate) async fn send_large(&self, answer: T, share: Option<Share>) -> Result<(), Gone> {
        self.sender.send((Ok(answer), share)).await.map_err(|_| Gone)
    }

    /// Waits until the client has left.
    pub(crate) async fn closed(&self) {
        self.sender.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn unread_streams_leave_room_for_others() {
        let connection = Arc::default();
        let unread: Vec<StreamBudget> = (0..1000).map(|_| StreamBudget::new(&connection)).collect();
        let mut held = Vec::new();
        for budget in &unread {
            held.extend(std::iter::from_fn(|| budget.try_take(ANSWER)).take(100));
        }
        assert_eq!(held.len() * ANSWER, COMMON + FIRST, "a client has a limited amount of memory");
        // With fewer hanging streams, one answer of each other stream fits.
        held.pop();
        let read = StreamBudget::new(&connection);
        let first = read.try_take(ANSWER).unwrap();
        assert!(read.try_take(ANSWER).is_none() && read.take().now_or_never().is_none());
        drop(first);
        assert!(read.take().now_or_never().is_some());
    }

    #[test]
    fn an_answer_needs_memory_until_its_frame_is_sent() {
        let budget = StreamBudget::new(&Arc::default());
        let free = || budget.0.connection.common.available_permits() * UNIT;
        let share = budget.try_take(ANSWER).unwrap().shrink(10 * UNIT);
        assert_eq!(free(), COMMON - 10 * UNIT);
        budget.framed(share);
        let frame = budget.frame(Bytes::from_static(b"answer")).unwrap();
        assert_eq!((&frame[..], free()), (&b"answer"[..], COMMON - 10 * UNIT));
        drop(frame);
        assert_eq!(free(), COMMON);
        assert_eq!(budget.frame(Bytes::from_static(b"small")), Err(Bytes::from_static(b"small")));
    }

    #[test]
    fn a_connection_has_a_limited_number_of_watches() {
        let budget = StreamBudget::new(&Arc::default());
        let watches: Vec<_> = std::iter::from_fn(|| budget.watch(0)).collect();
        assert_eq!(watches.len(), WATCHES / WATCH);
        drop(watches);
        let long: Vec<_> = std::iter::from_fn(|| budget.watch(2 * limits::KEY_MAX)).collect();
        assert!(long.len() * 2 * limits::KEY_MAX <= WATCHES);
    }
}
