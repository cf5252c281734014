//! Requests that leave a client, and their withdrawal.
//!
//! ```text
//! large frame   | waits or is being written | written, and on its way          | arrived
//! withdraw()    | true: it never arrives    | false: the stream is reset, and  | false: the node
//!               |                           | the node answers if data is missing | carries it out
//! ```

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering::SeqCst},
};

use bytes::Bytes;
use quinn::{SendStream, VarInt, WriteError};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
};

use crate::wire::{Outbox, write_frame_until_last_byte};

/// A request that was handed to a [`Connection`](crate::Connection).
#[derive(Debug)]
pub struct Departure(Path);

#[derive(Debug)]
enum Path {
    /// On the shared stream, with the number of its frame in the queue.
    Shared(Arc<Outbox>, u64),
    /// On a stream of its own.
    Alone(Arc<Gate>),
}

const WAITS: u8 = 0;
const WITHDRAWN: u8 = 1;
const LEFT: u8 = 2;

/// Decides whether the last byte of a large frame may leave.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    state: AtomicU8,
    withdrawn: Notify,
}

/// A frame that travels on a stream of its own.
#[derive(Debug)]
pub(crate) struct Large {
    pub(crate) body: Bytes,
    pub(crate) gate: Arc<Gate>,
}

impl Departure {
    pub(crate) fn shared(outbox: Arc<Outbox>, frame: u64) -> Departure {
        Departure(Path::Shared(outbox, frame))
    }

    pub(crate) fn alone(gate: Arc<Gate>) -> Departure {
        Departure(Path::Alone(gate))
    }

    /// Withdraws the request. Returns `true` if the node will never get it. If it returns `false`,
    /// the node may have the request, and its answer tells.
    pub fn withdraw(&self) -> bool {
        match &self.0 {
            Path::Shared(outbox, frame) => outbox.withdraw(*frame),
            Path::Alone(gate) => gate.withdraw(),
        }
    }
}

impl Gate {
    fn withdraw(&self) -> bool {
        let before = self.state.compare_exchange(WAITS, WITHDRAWN, SeqCst, SeqCst);
        self.withdrawn.notify_one();
        before != Err(LEFT)
    }

    /// Returns whether the last byte may leave. Afterwards, the frame cannot be withdrawn.
    fn leave(&self) -> bool {
        self.state.compare_exchange(WAITS, LEFT, SeqCst, SeqCst).is_ok()
    }
}

/// Sends frames on streams of their own, one after the other.
pub(crate) async fn write_large(connection: quinn::Connection, mut frames: mpsc::Receiver<Large>) {
    let mut arriving = JoinSet::new();
    while let Some(Large { body, gate }) = frames.recv().await {
        match write_one(&connection, body, &gate).await {
            Ok(Some(mut stream)) => drop(arriving.spawn(async move {
                tokio::select! {
                    biased;
                    _ = stream.stopped() => (),
                    () = gate.withdrawn.notified() => abandon(&mut stream),
                }
            })),
            Ok(None) => (),
            Err(_) => break,
        }
        while arriving.try_join_next().is_some() {}
    }
    while arriving.join_next().await.is_some() {}
}

/// Writes a frame to a stream of its own. Returns `None` if it was withdrawn before.
async fn write_one(
    connection: &quinn::Connection,
    body: Bytes,
    gate: &Gate,
) -> Result<Option<SendStream>, WriteError> {
    let mut stream = tokio::select! {
        biased;
        () = gate.withdrawn.notified() => return Ok(None),
        stream = connection.open_uni() => stream.map_err(WriteError::ConnectionLost)?,
    };
    let last = tokio::select! {
        biased;
        () = gate.withdrawn.notified() => {
            abandon(&mut stream);
            return Ok(None);
        }
        last = write_frame_until_last_byte(&mut stream, body) => last?,
    };
    if !gate.leave() {
        abandon(&mut stream);
        return Ok(None);
    }
    stream.write_chunk(last).await?;
    stream.finish().ok();
    Ok(Some(stream))
}

/// Stops sending a stream.
fn abandon(stream: &mut SendStream) {
    stream.reset(VarInt::from_u32(0)).ok();
}
