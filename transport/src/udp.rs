//! A UDP socket for quinn with few system calls.
//!
//! quinn's own socket gets an event for every datagram that has left, although no task waits for
//! room. After each batch of datagrams, it calls the kernel once more to learn that there are none.
//! This costs time at every hop of a request that is alone on a node.

use std::{
    fmt,
    future::Future,
    io::{self, ErrorKind, IoSliceMut},
    net::{self, SocketAddr},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::AbortHandle,
};

use crate::absent::AbsentPorts;
#[cfg(target_os = "linux")]
use crate::absent::kernel;

/// Datagrams to ask for while few arrive, as each of them needs preparation. It is more than one,
/// so that a batch that is not full shows that there are no more.
const FEW: usize = 4;
/// Consecutive errors after which other tasks run first.
const ERRORS: u32 = 8;

#[derive(Debug)]
pub(crate) struct UdpSocket {
    state: UdpSocketState,
    socket: Arc<AsyncFd<net::UdpSocket>>,
    /// The task that reports closed ports.
    reports: Option<AbortHandle>,
    /// The same socket, for waiting until there is room to send. It is registered when there is
    /// none for the first time.
    blocked: OnceLock<Arc<AsyncFd<net::UdpSocket>>>,
    /// Datagrams to ask for next.
    batch: AtomicUsize,
}

#[expect(
    deprecated,
    reason = "the new function is unsafe, for types whose descriptor can change, which this one cannot"
)]
fn watched(socket: net::UdpSocket, interest: Interest) -> io::Result<AsyncFd<net::UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl UdpSocket {
    /// Registers a socket. This needs a tokio runtime.
    pub(crate) fn new(socket: net::UdpSocket) -> io::Result<UdpSocket> {
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        let socket = watched(socket, Interest::READABLE)?;
        Ok(UdpSocket { state, socket: socket.into(), reports: None, blocked: OnceLock::new(), batch: FEW.into() })
    }

    /// Reports destinations at which no process listens, if the system supports that.
    #[cfg(target_os = "linux")]
    pub(crate) fn reporting(mut self, absent: &AbsentPorts) -> UdpSocket {
        match kernel::ask(self.socket.get_ref()) {
            Ok(()) => {
                let reports = tokio::spawn(kernel::report(self.socket.clone(), absent.clone()));
                self.reports = Some(reports.abort_handle());
            }
            Err(error) => tracing::debug!(%error, "the system does not report closed ports"),
        }
        self
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn reporting(self, _: &AbsentPorts) -> UdpSocket {
        self
    }

    fn send(&self, socket: &net::UdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.reports.is_some() {
            // The error may be that of an earlier datagram, of which the kernel reports each once.
            match self.state.try_send(socket.into(), transmit) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => (),
                sent => return sent,
            }
        }
        self.state.send(socket.into(), transmit)
    }

    /// Asks the kernel to report from now on when there is room. If there is room already, it
    /// reports at once.
    fn notice_room(&self) -> io::Result<()> {
        let again = watched(self.socket.get_ref().try_clone()?, Interest::WRITABLE)?;
        // Another connection may have done the same at the same time.
        let _ = self.blocked.set(Arc::new(again));
        Ok(())
    }
}

impl Drop for UdpSocket {
    fn drop(&mut self) {
        if let Some(reports) = &self.reports {
            reports.abort();
        }
    }
}

impl AsyncUdpSocket for UdpSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Room { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(socket) = self.blocked.get() {
            return socket.try_io(Interest::WRITABLE, |socket| self.send(socket, transmit));
        }
        let sent = self.send(self.socket.get_ref(), transmit);
        if sent.as_ref().is_err_and(|e| e.kind() == ErrorKind::WouldBlock) {
            self.notice_room()?;
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut errors = 0;
        loop {
            let mut ready = ready!(self.socket.poll_read_ready(cx))?;
            let asked = self.batch.load(Relaxed).min(bufs.len());
            match self.state.recv(ready.get_inner().into(), &mut bufs[..asked], meta) {
                Ok(count) => {
                    // After a batch that is not full, Linux reports the next datagram. On other systems, quinn
                    // may read one datagram at a time, so a short batch does not prove an empty queue.
                    if cfg!(target_os = "linux") && count < asked {
                        ready.clear_ready();
                    }
                    self.batch.store(if count < FEW { FEW } else { BATCH_SIZE }, Relaxed);
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready.clear_ready(),
                // An error would end quinn's endpoint, and the node would receive nothing more. But
                // these errors are temporary: they concern one datagram, short memory, or an ICMP
                // message that any host can send.
                Err(error) if errors < ERRORS => {
                    if self.reports.is_none() {
                        tracing::warn!(%error, "a datagram could not be received");
                    }
                    errors += 1;
                }
                Err(_) => {
                    // Other tasks run first, so that a lasting error does not block this thread.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Waits on behalf of one connection until there is room to send.
struct Room {
    socket: Arc<UdpSocket>,
    waiting: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Room").finish_non_exhaustive()
    }
}

impl UdpPoller for Room {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Room { socket, waiting } = &mut *self;
        let Some(blocked) = socket.blocked.get() else { return Poll::Ready(Ok(())) };
        let room = waiting.get_or_insert_with(|| {
            let blocked = blocked.clone();
            Box::pin(async move { blocked.writable().await.map(drop) })
        });
        let done = ready!(room.as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(done)
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, net::Ipv4Addr, time::Duration};

    use tokio::time::timeout;

    use super::*;

    fn bound() -> Arc<UdpSocket> {
        Arc::new(UdpSocket::new(net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()).unwrap())
    }

    fn send(from: &UdpSocket, to: &UdpSocket, byte: u8) {
        let destination = to.local_addr().unwrap();
        let contents = &[byte];
        from.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }).unwrap();
    }

    /// Receives the next batch.
    async fn receive(socket: &UdpSocket) -> Vec<u8> {
        let mut space = vec![[0; 2048]; BATCH_SIZE];
        let mut meta = [RecvMeta::default(); BATCH_SIZE];
        let count = poll_fn(|cx| {
            let mut bufs: Vec<_> = space.iter_mut().map(|buf| IoSliceMut::new(buf)).collect();
            socket.poll_recv(cx, &mut bufs, &mut meta)
        });
        let count = timeout(Duration::from_secs(10), count).await.expect("something has come").unwrap();
        assert!(meta[..count].iter().all(|meta| meta.len == 1));
        space[..count].iter().map(|buf| buf[0]).collect()
    }

    #[tokio::test]
    async fn whatever_comes_between_batches_is_received() {
        let from = bound();
        let to = bound();
        let mut got = Vec::new();
        for burst in [1, FEW - 1, FEW, FEW + 1, 2 * FEW, BATCH_SIZE, BATCH_SIZE + FEW, 1, 100] {
            let before = got.len();
            (before..before + burst).for_each(|i| send(&from, &to, i as u8));
            while got.len() < before + burst {
                got.extend(receive(&to).await);
            }
        }
        assert!(got.iter().enumerate().all(|(i, byte)| *byte == i as u8), "{got:?}");
        let nothing = timeout(Duration::from_millis(20), receive(&to)).await;
        assert!(nothing.is_err());
    }

    /// A connected socket gets an error if its destination has no socket.
    #[tokio::test]
    async fn an_error_does_not_end_it() {
        let socket = net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let nowhere = net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        socket.connect(nowhere).unwrap();
        socket.send(&[1]).unwrap();
        let at = socket.local_addr().unwrap();
        let socket = UdpSocket::new(socket).unwrap();
        let there = net::UdpSocket::bind(nowhere).unwrap();
        there.send_to(&[7], at).unwrap();
        assert_eq!(receive(&socket).await, [7]);
    }

    #[tokio::test]
    async fn after_there_was_no_room_it_is_waited_for() {
        let from = bound();
        let to = bound();
        let mut one = from.clone().create_io_poller();
        let mut other = from.clone().create_io_poller();
        poll_fn(|cx| one.as_mut().poll_writable(cx)).await.unwrap();
        // A local socket always has room, so the test asks for reports itself.
        from.notice_room().unwrap();
        from.notice_room().unwrap();
        let mut waiting = std::pin::pin!(poll_fn(|cx| one.as_mut().poll_writable(cx)));
        let not_yet = poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx).is_pending())).await;
        assert!(not_yet, "room is not known before the kernel has told");
        let (one, other) = tokio::join!(waiting, poll_fn(|cx| other.as_mut().poll_writable(cx)));
        one.and(other).unwrap();
        send(&from, &to, 7);
        assert_eq!(receive(&to).await, [7]);
    }
}
