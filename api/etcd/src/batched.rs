//! A stream that writes the messages of several tasks with one call of the system.

use std::{
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::yield_now,
};

/// From this size on, the stream sends at once.
const FULL: usize = 64 << 10;

/// Collects data until the other ready tasks of the runtime have run.
///
/// HTTP/2 flushes its connection whenever a message is added, and the runtime runs the connection's
/// task right after the one that has added it. Each message would then take a call and a packet of its
/// own. gRPC for Go yields for the same reason before it sends.
#[derive(Debug)]
pub struct Batched<T> {
    stream: T,
    buffer: BytesMut,
    delay: Option<Arc<FlushDelay>>,
}

/// The time until the other tasks have run.
#[derive(Debug)]
struct FlushDelay {
    over: AtomicBool,
    connection: Waker,
}

impl Wake for FlushDelay {
    fn wake(self: Arc<Self>) {
        self.over.store(true, Relaxed);
        self.connection.wake_by_ref();
    }
}

impl<T> Batched<T> {
    /// Returns a stream that writes to another one.
    pub fn new(stream: T) -> Batched<T> {
        Batched { stream, buffer: BytesMut::new(), delay: None }
    }
}

impl<T: AsyncWrite + Unpin> Batched<T> {
    fn send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.buffer.advance(sent),
            }
        }
        self.delay = None;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Batched<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Batched<T> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() >= FULL {
            ready!(self.send(context))?;
        }
        self.buffer.extend_from_slice(data);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.buffer.len() >= FULL {
            ready!(self.send(context))?;
        }
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.buffer.is_empty() {
            match &self.delay {
                Some(delay) if delay.over.load(Relaxed) => ready!(self.send(context))?,
                Some(_) => return Poll::Pending,
                None => {
                    let delay =
                        Arc::new(FlushDelay { over: AtomicBool::new(false), connection: context.waker().clone() });
                    self.delay = Some(delay.clone());
                    // The runtime keeps the waker until the ready tasks have run.
                    let _ = pin!(yield_now()).poll(&mut Context::from_waker(&Waker::from(delay)));
                    return Poll::Pending;
                }
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn everything_arrives_in_order() {
        let (near, mut far) = duplex(1000);
        let sent: Vec<u8> = (0..300_000u32).map(|number| number as u8).collect();
        let mut batched = Batched::new(near);
        let expected = sent.clone();
        let writer = tokio::spawn(async move {
            for part in sent.chunks(7000) {
                batched.write_all(part).await.unwrap();
                batched.flush().await.unwrap();
            }
            batched.shutdown().await.unwrap();
        });
        let mut received = Vec::new();
        far.read_to_end(&mut received).await.unwrap();
        writer.await.unwrap();
        assert_eq!(received, expected);
    }
}
