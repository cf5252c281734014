//! Ports at which no process listens.
//!
//! If a process is killed, its peers get no last packet. QUIC notices the silence after
//! [`Limits::idle`](crate::Limits::idle), but the machine of the process answers each datagram for a
//! closed port with an ICMP message. Linux hands these messages over if a socket asks for them.
//!
//! ```text
//!  client            machine of node 1
//!    | put(k, v) -------> | (the process is killed)
//!    | <---- ICMP: closed |           the client checks whether node 1 still answers
//!    | put, again ------> |
//!    | <---- ICMP: closed |           no answer: the connection ends after 0.2 s, not 5 s
//! ```
//!
//! Everybody can send such messages. So a message ends no open connection by itself: a node that
//! acknowledges packets keeps its connections.

use std::{net::SocketAddr, time::Duration};

use tokio::{
    sync::broadcast,
    time::{Instant, sleep},
};

/// Reports that can wait for a connection. Later ones replace earlier ones.
const REPORTS: usize = 64;
/// For how long a node must be silent after a report.
const SILENCE: Duration = Duration::from_millis(200);
/// The datagrams that must be sent in that time. An idle connection sends one in each
/// [`Limits::keep_alive`](crate::Limits::keep_alive), and a node acknowledges them within 25 ms.
const UNANSWERED: u64 = 2;
/// The pause between two looks at the counters of a connection.
const LOOK: Duration = Duration::from_millis(20);

/// The destinations at which no process listens, as far as the network says so.
#[derive(Clone, Debug)]
pub struct AbsentPorts(broadcast::Sender<SocketAddr>);

impl Default for AbsentPorts {
    fn default() -> AbsentPorts {
        AbsentPorts(broadcast::Sender::new(REPORTS))
    }
}

/// The reports about one address.
#[derive(Debug)]
pub(crate) struct Reports {
    of: SocketAddr,
    all: broadcast::Receiver<SocketAddr>,
}

impl AbsentPorts {
    /// Reports that a datagram to this address found no process.
    pub fn report(&self, address: SocketAddr) {
        // Without connections, there is no receiver.
        self.0.send(plain(address)).ok();
    }

    /// Returns the reports about an address from now on.
    pub(crate) fn of(&self, address: SocketAddr) -> Reports {
        Reports { of: plain(address), all: self.0.subscribe() }
    }
}

impl Reports {
    /// Waits for the next report.
    pub(crate) async fn next(&mut self) {
        loop {
            match self.all.recv().await {
                Ok(address) if address == self.of => return,
                Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => (),
                Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    /// Waits until the node at the other end of a connection has gone: a report has arrived, and
    /// then the node was silent although it was asked.
    pub(crate) async fn gone(&mut self, connection: &quinn::Connection) {
        loop {
            self.next().await;
            if is_silent(connection).await {
                return;
            }
        }
    }
}

/// Waits until a node answers or should have answered. Returns whether it was silent.
async fn is_silent(connection: &quinn::Connection) -> bool {
    let began = Instant::now();
    let then = connection.stats();
    loop {
        sleep(LOOK).await;
        let now = connection.stats();
        if now.udp_rx.datagrams > then.udp_rx.datagrams {
            return false;
        }
        if began.elapsed() >= SILENCE && now.udp_tx.datagrams >= then.udp_tx.datagrams + UNANSWERED {
            return true;
        }
    }
}

/// Returns an IPv4 address as such, also if a socket for both families writes it as IPv6.
fn plain(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Reads the kernel's messages about datagrams that a socket has sent.
#[cfg(target_os = "linux")]
pub(crate) mod kernel {
    use std::{
        io::{self, IoSliceMut},
        net::{SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket},
        os::fd::AsRawFd,
        sync::Arc,
    };

    use nix::{
        libc::ECONNREFUSED,
        sys::socket::{
            ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt,
            sockopt::{Ipv4RecvErr, Ipv6RecvErr},
        },
    };
    use tokio::io::{Interest, Ready, unix::AsyncFd};

    use super::AbsentPorts;

    /// Room for all that the kernel says of a datagram, in bytes.
    const ANCILLARY: usize = 512;

    /// Asks the kernel for its messages.
    pub(crate) fn ask(socket: &UdpSocket) -> io::Result<()> {
        if socket.local_addr()?.is_ipv6() {
            setsockopt(socket, Ipv6RecvErr, &true)?;
        }
        // A socket for both families needs this as well. One for IPv6 alone refuses it.
        let ipv4 = setsockopt(socket, Ipv4RecvErr, &true);
        if socket.local_addr()?.is_ipv4() { Ok(ipv4?) } else { Ok(()) }
    }

    /// Reports closed ports until the socket fails.
    pub(crate) async fn report(socket: Arc<AsyncFd<UdpSocket>>, absent: AbsentPorts) {
        while let Ok(mut ready) = socket.ready(Interest::ERROR).await {
            while let Ok(message) = next(socket.get_ref()) {
                if let Some(address) = message {
                    absent.report(address);
                }
            }
            ready.clear_ready_matching(Ready::ERROR);
        }
    }

    /// Takes the next message. Returns the destination if its port was closed.
    fn next(socket: &UdpSocket) -> nix::Result<Option<SocketAddr>> {
        let mut datagram = [0; 64];
        let mut datagram = [IoSliceMut::new(&mut datagram)];
        // quinn has asked for the address and the congestion mark of each datagram, too.
        let mut space = vec![0; ANCILLARY];
        let message = recvmsg::<SockaddrStorage>(
            socket.as_raw_fd(),
            &mut datagram,
            Some(&mut space),
            MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT,
        )?;
        let refused = message.cmsgs()?.any(|part| match part {
            ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
                error.ee_errno == ECONNREFUSED as u32
            }
            _ => false,
        });
        let address = message.address.as_ref();
        let ipv4 = address.and_then(SockaddrStorage::as_sockaddr_in).map(|to| SocketAddrV4::from(*to).into());
        let ipv6 = address.and_then(SockaddrStorage::as_sockaddr_in6).map(|to| SocketAddrV6::from(*to).into());
        Ok(ipv4.or(ipv6).filter(|_| refused))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::{net::Ipv4Addr, sync::Arc, time::Duration};

    use quinn::{AsyncUdpSocket, udp::Transmit};
    use tokio::time::timeout;

    use crate::{AbsentPorts, Network, Udp};

    fn send(socket: &Arc<dyn AsyncUdpSocket>, destination: std::net::SocketAddr) {
        socket
            .try_send(&Transmit { destination, ecn: None, contents: &[1], segment_size: None, src_ip: None })
            .unwrap();
    }

    #[tokio::test]
    async fn a_datagram_to_a_closed_port_is_reported() {
        let absent = AbsentPorts::default();
        let socket = Udp.bind_reporting((Ipv4Addr::UNSPECIFIED, 0).into(), &absent).unwrap();
        let closed = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        let mut reports = absent.of(closed);
        for _ in 0..3 {
            send(&socket, closed);
            timeout(Duration::from_secs(10), reports.next()).await.expect("a report");
        }
    }
}
