//! Links between nodes that can be cut without privileges. Every node is reached through a *relay*,
//! a UDP port of this process. It forwards datagrams, or drops them between the two sides of a
//! partition.
//!
//! ```text
//! node 1 ─────▶ relay of node 2 ─┬─ socket for node 1 ──▶ node 2
//! a client ───▶                  └─ socket for it ──────▶
//! ```
//!
//! The port identifies a sender: nodes send from the port that they listen on, and a client on one
//! side of a partition uses a [`Beside`]. A node forwards requests from a further port, which Linux tells
//! for its [process](Links::add_process). All traffic stays on loopback. The sender of a dropped
//! datagram gets no error, as on a network that is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use duet_proto::NodeId;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    net::UdpSocket,
    runtime::{Builder, Runtime},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{AsyncUdpSocket, BoxFuture, Network, Udp};

/// A sender is forgotten after this silence. QUIC gives up a connection much sooner.
const SILENT: Duration = Duration::from_secs(60);
/// The number of senders that a relay serves at a time. Others are ignored.
const SENDERS: usize = 1024;
/// The requested size of each socket's buffers. The kernel may allow less.
const BUFFER: usize = 4 << 20;
/// The largest size of a datagram.
const DATAGRAM: usize = 65_536;

/// The relays of a cluster's nodes. Dropping it closes them.
#[derive(Debug)]
pub struct Links {
    sides: Arc<Sides>,
    /// The relays have a thread of their own. Otherwise heartbeats would wait behind the clients of this process.
    runtime: Option<Runtime>,
}

impl Drop for Links {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The node behind each port, and the nodes on one side of the partition.
#[derive(Debug, Default)]
struct Sides {
    ports: Mutex<BTreeMap<u16, NodeId>>,
    processes: Mutex<BTreeMap<NodeId, Process>>,
    cut: Mutex<BTreeSet<NodeId>>,
}

/// The process that listens on a port, whoever has started it.
#[derive(Debug)]
struct Process {
    port: u16,
    /// Its last known id. That spares the search among all processes.
    pid: Option<u32>,
}

impl Sides {
    /// Whether datagrams pass between a port and a node, in both directions.
    fn pass(&self, port: u16, node: NodeId) -> bool {
        let sender = self.ports.lock().get(&port).copied();
        let cut = self.cut.lock();
        sender.is_none_or(|sender| cut.contains(&sender) == cut.contains(&node))
    }

    fn place(&self, port: u16, node: NodeId) {
        self.ports.lock().insert(port, node);
    }

    /// Places a new sender beside the node whose process has its port, if there is one.
    fn identify(&self, port: u16) {
        let mut processes = self.processes.lock();
        if processes.is_empty() || self.ports.lock().contains_key(&port) {
            return;
        }
        let table = ["/proc/net/udp", "/proc/net/udp6"].map(|it| fs::read_to_string(it).unwrap_or_default()).concat();
        let sending = sockets_with_port(&table, port);
        for (node, process) in &mut *processes {
            let listening = sockets_with_port(&table, process.port);
            if listening.is_empty() {
                continue;
            }
            process.pid = process.pid.into_iter().chain(all_pids()).find(|pid| has_any_open(*pid, &listening));
            if process.pid.is_some_and(|pid| has_any_open(pid, &sending)) {
                return self.place(port, *node);
            }
        }
    }
}

/// Returns the UDP sockets with a port, by the names that Linux gives them among the files of a process.
fn sockets_with_port(table: &str, port: u16) -> Vec<PathBuf> {
    let socket = |line: &str| {
        let columns = Vec::from_iter(line.split_whitespace());
        let (address, inode) = (columns.get(1)?, columns.get(9)?);
        address.ends_with(&format!(":{port:04X}")).then(|| format!("socket:[{inode}]").into())
    };
    table.lines().filter_map(socket).collect()
}

fn all_pids() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn has_any_open(pid: u32, files: &[PathBuf]) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    open.filter_map(|file| fs::read_link(file.path()).ok()).any(|file| files.contains(&file))
}

impl Links {
    /// Opens a relay for each node: its port, and the port behind it that the node listens on.
    ///
    /// # Errors
    /// If a port is taken.
    pub fn open(relays: impl IntoIterator<Item = (NodeId, u16, u16)>) -> io::Result<Links> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("relays").enable_all().build()?;
        let handle = runtime.handle().clone();
        let links = Links { sides: Arc::default(), runtime: Some(runtime) };
        let _entered = handle.enter();
        relays.into_iter().try_for_each(|(node, port, inside)| links.spawn(node, port, inside))?;
        Ok(links)
    }

    /// Runs a relay on the current runtime.
    fn spawn(&self, node: NodeId, port: u16, inside: u16) -> io::Result<()> {
        self.sides.place(inside, node);
        let relay =
            Relay { node, inside, outside: socket(port)?, sides: self.sides.clone(), senders: Mutex::default() };
        tokio::spawn(Arc::new(relay).serve());
        Ok(())
    }

    /// Drops all datagrams between these nodes and the others. Replaces an earlier partition.
    pub fn cut(&self, nodes: impl IntoIterator<Item = NodeId>) {
        *self.sides.cut.lock() = nodes.into_iter().collect();
    }

    /// Lets a partition separate all sockets of the process that listens on `port` together with `node`. This needs Linux.
    pub fn add_process(&self, node: NodeId, port: u16) {
        self.sides.processes.lock().insert(node, Process { port, pid: None });
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.cut([]);
    }

    /// The network of a client that a partition separates together with `node`.
    #[must_use]
    pub fn beside(&self, node: NodeId) -> Beside {
        Beside { sides: self.sides.clone(), node }
    }
}

/// A client's network; see [`Links::beside`].
#[derive(Clone, Debug)]
pub struct Beside {
    sides: Arc<Sides>,
    node: NodeId,
}

impl Network for Beside {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Udp.bind(address)?;
        self.sides.place(socket.local_addr()?.port(), self.node);
        Ok(socket)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Udp.resolve(address)
    }
}

#[derive(Debug)]
struct Relay {
    node: NodeId,
    inside: u16,
    outside: UdpSocket,
    sides: Arc<Sides>,
    senders: Mutex<BTreeMap<SocketAddr, Sender>>,
}

/// A sender, with the socket that forwards its datagrams to the node.
#[derive(Clone, Debug)]
struct Sender {
    socket: Arc<UdpSocket>,
    heard: Instant,
}

impl Relay {
    async fn serve(self: Arc<Self>) {
        let mut answers = JoinSet::new();
        let mut buffer = vec![0; DATAGRAM];
        loop {
            let Ok((len, from)) = self.outside.recv_from(&mut buffer).await else {
                // An earlier sender is gone. The pause keeps repeated errors from using a whole
                // processor.
                sleep(Duration::from_millis(1)).await;
                continue;
            };
            while answers.try_join_next().is_some() {}
            if !self.sides.pass(from.port(), self.node) {
                continue;
            }
            let socket = match self.known(from) {
                Some(socket) => socket,
                None => match self.welcome(from).await {
                    Some(socket) => {
                        answers.spawn(self.clone().answer(from, socket.clone()));
                        socket
                    }
                    None => continue,
                },
            };
            // QUIC repeats a datagram that cannot be forwarded.
            socket.send(&buffer[..len]).await.ok();
        }
    }

    fn known(&self, from: SocketAddr) -> Option<Arc<UdpSocket>> {
        let mut senders = self.senders.lock();
        let sender = senders.get_mut(&from)?;
        sender.heard = Instant::now();
        Some(sender.socket.clone())
    }

    async fn welcome(&self, from: SocketAddr) -> Option<Arc<UdpSocket>> {
        if self.senders.lock().len() >= SENDERS {
            return None;
        }
        self.sides.identify(from.port());
        let socket = Arc::new(socket(0).ok()?);
        socket.connect((Ipv4Addr::LOCALHOST, self.inside)).await.ok()?;
        let sender = Sender { socket: socket.clone(), heard: Instant::now() };
        self.senders.lock().insert(from, sender);
        Some(socket)
    }

    /// Forwards the answers of the node until the sender has been silent for too long.
    async fn answer(self: Arc<Self>, to: SocketAddr, socket: Arc<UdpSocket>) {
        let mut buffer = vec![0; DATAGRAM];
        loop {
            match timeout(SILENT, socket.recv(&mut buffer)).await {
                Ok(Ok(len)) if self.sides.pass(to.port(), self.node) => {
                    self.outside.send_to(&buffer[..len], to).await.ok();
                }
                Ok(Ok(_)) => {}
                // The node is down, but may return.
                Ok(Err(_)) => sleep(Duration::from_millis(1)).await,
                Err(_) => {
                    let mut senders = self.senders.lock();
                    if senders.get(&to).is_none_or(|sender| sender.heard.elapsed() >= SILENT) {
                        senders.remove(&to);
                        return;
                    }
                }
            }
        }
    }
}

fn socket(port: u16) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_recv_buffer_size(BUFFER).ok();
    socket.set_send_buffer_size(BUFFER).ok();
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn hears(socket: &UdpSocket) -> Option<(Vec<u8>, SocketAddr)> {
        let mut buffer = [0; 16];
        let (len, from) = timeout(Duration::from_secs(30), socket.recv_from(&mut buffer)).await.ok()?.ok()?;
        Some((buffer[..len].to_vec(), from))
    }

    /// Two nodes behind relays, and what one hears of the other and of a client is told by sequence:
    /// a datagram that was dropped is one that does not come before the next.
    #[tokio::test]
    async fn a_cut_link_drops_what_is_sent_and_a_healed_one_does_not() {
        let one = socket(0).unwrap();
        let two = socket(0).unwrap();
        let port = |s: &UdpSocket| s.local_addr().unwrap().port();
        let relay = port(&socket(0).unwrap());
        // On the thread of the test, the relay has seen both lost datagrams before the link heals.
        let links = Links { sides: Arc::default(), runtime: None };
        links.spawn(NodeId(2), relay, port(&two)).unwrap();
        links.sides.place(port(&one), NodeId(1));
        let client = socket(0).unwrap();
        let say = async |from: &UdpSocket, text: &str| {
            from.send_to(text.as_bytes(), (Ipv4Addr::LOCALHOST, relay)).await.unwrap();
        };
        say(&one, "a").await;
        let (text, via) = hears(&two).await.unwrap();
        assert_eq!(text, b"a");
        two.send_to(b"b", via).await.unwrap();
        assert_eq!(hears(&one).await.unwrap().0, b"b");
        links.cut([NodeId(2)]);
        say(&one, "lost").await;
        two.send_to(b"lost", via).await.unwrap();
        say(&client, "passes").await;
        assert_eq!(hears(&two).await.unwrap().0, b"passes", "whoever is on no side is heard on both");
        links.heal();
        say(&one, "c").await;
        assert_eq!(hears(&two).await.unwrap().0, b"c");
        two.send_to(b"d", via).await.unwrap();
        assert_eq!(hears(&one).await.unwrap().0, b"d");
    }

    #[tokio::test]
    async fn datagrams_pass_while_the_tasks_of_the_process_are_busy() {
        let node = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        node.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let relay = socket(0).unwrap().local_addr().unwrap();
        let _links = Links::open([(NodeId(1), relay.port(), node.local_addr().unwrap().port())]).unwrap();
        node.send_to(b"beat", relay).unwrap();
        // This blocks the only thread of the test's runtime.
        assert_eq!(node.recv(&mut [0; 16]).unwrap(), 4);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn each_socket_of_a_node_is_cut_off_with_it() {
        let links = Links::open([(NodeId(1), 0, 1), (NodeId(2), 0, 2)]).unwrap();
        let forwarder = socket(0).unwrap();
        let port = forwarder.local_addr().unwrap().port();
        let listener = socket(0).unwrap();
        links.cut([NodeId(2)]);
        for (listening, passes) in [(2, true), (listener.local_addr().unwrap().port(), false)] {
            links.add_process(NodeId(2), listening);
            links.sides.identify(port);
            assert_eq!(links.sides.pass(port, NodeId(1)), passes);
        }
    }

    #[tokio::test]
    async fn a_client_is_cut_off_with_the_node_it_is_beside() {
        let links = Links::open([(NodeId(1), 0, 1), (NodeId(2), 0, 2)]).unwrap();
        let beside = links.beside(NodeId(2));
        let socket = beside.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        links.cut([NodeId(2)]);
        assert!(links.sides.pass(port, NodeId(2)) && !links.sides.pass(port, NodeId(1)));
        links.cut([NodeId(1)]);
        assert!(links.sides.pass(port, NodeId(2)) && !links.sides.pass(port, NodeId(1)));
        links.heal();
        assert!(links.sides.pass(port, NodeId(1)));
    }
}
