//! The network under QUIC: real UDP, or a simulated one with the same interface ([`crate::sim`]).

use std::{fmt, future::Future, io, net::SocketAddr, pin::Pin, sync::Arc};

use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};

use crate::{absent::AbsentPorts, udp::UdpSocket};

/// The buffer size that each socket requests, in bytes. The kernel may grant less.
const SOCKET_BUFFER: usize = 4 << 20;
/// The smallest size that is requested. A smaller one could be below the default of the system.
const LEAST_SOCKET_BUFFER: usize = 1 << 20;

/// A future that any [`Network`] can return.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The source of sockets and timers.
pub trait Network: fmt::Debug + Send + Sync + 'static {
    /// Opens a UDP socket. Port 0 selects a free port. This needs a tokio runtime.
    ///
    /// # Errors
    /// The error of the system.
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// The same. If the network can tell that no process listens at a destination, it also reports
    /// that to `absent`.
    ///
    /// # Errors
    /// The error of the system.
    fn bind_reporting(&self, address: SocketAddr, absent: &AbsentPorts) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _ = absent;
        self.bind(address)
    }

    /// Returns the runtime for quinn's tasks and timers.
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime)
    }

    /// Returns the addresses of `host:port`.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
}

/// Real UDP sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Udp;

impl Udp {
    fn open(address: SocketAddr) -> io::Result<UdpSocket> {
        use socket2::{Domain, Protocol, Socket, Type};
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        if address.is_ipv6() {
            socket.set_only_v6(false).ok();
        }
        // The kernel has its own limits. Smaller buffers are slower, but correct.
        enlarge_buffer(|size| socket.set_recv_buffer_size(size));
        enlarge_buffer(|size| socket.set_send_buffer_size(size));
        socket.bind(&address.into())?;
        UdpSocket::new(socket.into())
    }
}

impl Network for Udp {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Udp::open(address)?))
    }

    fn bind_reporting(&self, address: SocketAddr, absent: &AbsentPorts) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Udp::open(address)?.reporting(absent)))
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }
}

/// Requests a large buffer. Linux lowers a size to its limit, but macOS and the BSDs can refuse the size instead.
fn enlarge_buffer(mut set_size: impl FnMut(usize) -> io::Result<()>) {
    let mut size = SOCKET_BUFFER;
    while size >= LEAST_SOCKET_BUFFER && set_size(size).is_err() {
        size /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_buffer_size_is_halved() {
        let requested_mib = |limit: usize| {
            let mut requested = Vec::new();
            enlarge_buffer(|size| {
                requested.push(size >> 20);
                if size <= limit { Ok(()) } else { Err(io::Error::other("no buffer space")) }
            });
            requested
        };
        assert_eq!(requested_mib(8 << 20), [4]);
        assert_eq!(requested_mib(3 << 20), [4, 2]);
        assert_eq!(requested_mib(0), [4, 2, 1]);
    }
}
