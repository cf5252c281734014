//! The network between one client and the nodes. It decides which node the client reaches, delays requests, and loses
//! answers.
//!
//! A wire has one *entrance* on loopback for each node. A proxy stands in front of the entrances, so it meets the
//! faults itself. After `reach 2`, all TCP entrances lead to node 2, as if a load balancer had chosen that node.
//! The Rust library checks the identity of a node, so the UDP entrances of the other nodes drop all datagrams instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use duet_client::{AsyncUdpSocket, BoxFuture, Network, Udp};
use duet_kit::{Port, until};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    runtime::Handle,
    select,
    sync::watch,
    time::timeout,
};

use super::testbed::{NODES, Testbed};

const BUFFER_BYTES: usize = 65_536;
/// The first byte of a record of the TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The silence after which a held request counts as complete. Its head and its body can arrive separately.
const END_OF_REQUEST: Duration = Duration::from_millis(200);
/// The longest wait for the answer to a late request. An incomplete request gets none.
const LATE_ANSWER: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub(super) struct Wire {
    state: watch::Sender<State>,
    held: Arc<Mutex<Vec<Held>>>,
    /// The time at which a TCP connection has last held some bytes.
    last_held: Arc<Mutex<Option<Instant>>>,
}

#[derive(Clone, Copy, Default)]
struct State {
    only_node: Option<u32>,
    holds_requests: bool,
    loses_answers: bool,
}

/// Bytes that have not reached their node yet, with the socket that leads there.
enum Held {
    Request(TcpStream, Vec<u8>),
    Datagram(Arc<UdpSocket>, Vec<u8>),
}

impl Wire {
    /// Opens the entrances to the HTTP API, and returns their URLs.
    pub(super) fn open_tcp(&self, testbed: &Testbed) -> Result<Vec<String>> {
        let mut addresses = BTreeMap::new();
        let mut urls = Vec::new();
        let mut ports = Vec::new();
        for (node, url) in NODES.into_iter().zip(&testbed.served.urls) {
            let (scheme, address) = url.split_once("://").unwrap();
            let port = Port::claim()?;
            addresses.insert(node, address.parse()?);
            urls.push(format!("{scheme}://127.0.0.1:{}", port.number()));
            ports.push(port);
        }

        for (entrance, port) in NODES.into_iter().zip(ports) {
            let listener = testbed.runtime.block_on(listen(&port));
            let down = testbed.down.subscribe();
            testbed.runtime.spawn(self.clone().accept(entrance, port, listener, addresses.clone(), down));
        }
        Ok(urls)
    }

    /// Opens the entrances for Duet's own protocol, and returns a network for one client that uses them.
    pub(super) async fn open_udp(&self, endpoints: Vec<String>) -> Result<Arc<dyn Network>> {
        let mut entrances = BTreeMap::new();
        for (node, endpoint) in NODES.into_iter().zip(endpoints) {
            let entrance = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let exit = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            exit.connect(&endpoint).await?;

            entrances.insert(endpoint, entrance.local_addr()?);
            tokio::spawn(self.clone().forward_datagrams(node, entrance, Arc::new(exit)));
        }
        Ok(Arc::new(UdpEntrances(entrances)))
    }

    /// Runs the rest of a line that begins with `wire`.
    pub(super) fn apply(&self, command: &str, runtime: &Handle) -> Result<()> {
        match command.split_once(' ').unwrap_or((command, "")) {
            ("reach", "all") => self.reach(None),
            ("reach", node) => self.reach(Some(node.parse()?)),
            ("hold_requests", _) => {
                self.held.lock().clear();
                *self.last_held.lock() = None;
                self.state.send_modify(|state| state.holds_requests = true);
            }
            ("lose_answers", _) => self.state.send_modify(|state| state.loses_answers = true),
            ("await_request", _) => until("the wire holds a request", || {
                Ok(self.last_held.lock().is_some_and(|time| time.elapsed() > END_OF_REQUEST))
            })?,
            ("deliver", _) => {
                until("the client abandons a request", || Ok(!self.held.lock().is_empty()))?;
                runtime.block_on(self.deliver())?;
            }
            _ => bail!("the wire has no such command"),
        }
        Ok(())
    }

    fn reach(&self, only_node: Option<u32>) {
        self.state.send_replace(State { only_node, ..State::default() });
    }

    async fn deliver(&self) -> Result<()> {
        let all = mem::take(&mut *self.held.lock());
        for held in all {
            match held {
                Held::Datagram(node, bytes) => _ = node.send(&bytes).await?,
                Held::Request(mut node, bytes) => {
                    node.write_all(&bytes).await?;
                    timeout(LATE_ANSWER, node.read_u8()).await.ok();
                }
            }
        }
        Ok(())
    }

    /// Returns the node to which an entrance leads.
    fn target(&self, entrance: u32) -> u32 {
        self.state.borrow().only_node.unwrap_or(entrance)
    }

    /// Serves a TCP entrance. While its node is down, the entrance refuses connections, like the node's own port.
    async fn accept(
        self,
        entrance: u32,
        port: Port,
        mut listener: TcpListener,
        addresses: BTreeMap<u32, SocketAddr>,
        mut down: watch::Receiver<BTreeSet<u32>>,
    ) -> Result<()> {
        let is_closed = |down: &BTreeSet<u32>| down.contains(&self.target(entrance));
        loop {
            select! {
                accepted = listener.accept() => {
                    let node = self.target(entrance);
                    tokio::spawn(self.clone().forward_stream(entrance, accepted?.0, node, addresses[&node]));
                }
                changed = down.changed() => changed?,
            }

            if is_closed(&down.borrow()) {
                drop(listener);
                down.wait_for(|down| !is_closed(down)).await?;
                listener = listen(&port).await;
            }
        }
    }

    /// Forwards a connection until one side closes it, or the entrance leads to another node.
    async fn forward_stream(
        self,
        entrance: u32,
        mut client: TcpStream,
        node: u32,
        address: SocketAddr,
    ) -> Result<()> {
        let mut server = TcpStream::connect(address).await?;
        server.set_nodelay(true)?;
        client.set_nodelay(true)?;

        let mut state = self.state.subscribe();
        let mut request = vec![0; BUFFER_BYTES];
        let mut answer = vec![0; BUFFER_BYTES];
        let mut held = Vec::new();
        let mut is_established = false;
        let mut has_lost_answer = false;

        while self.target(entrance) == node {
            select! {
                biased;
                changed = state.changed() => changed?,
                read = client.read(&mut request) => {
                    let Ok(length @ 1..) = read else { break };
                    is_established |= request[0] != TLS_HANDSHAKE;
                    if is_established && state.borrow().holds_requests {
                        held.extend(&request[..length]);
                        *self.last_held.lock() = Some(Instant::now());
                    } else {
                        server.write_all(&request[..length]).await?;
                    }
                }
                read = server.read(&mut answer), if !has_lost_answer => {
                    let Ok(length @ 1..) = read else { break };
                    has_lost_answer = is_established && state.borrow().loses_answers;
                    if !has_lost_answer {
                        client.write_all(&answer[..length]).await?;
                    }
                }
            }
        }

        if !held.is_empty() {
            self.held.lock().push(Held::Request(server, held));
        }
        Ok(())
    }

    async fn forward_datagrams(self, node: u32, entrance: UdpSocket, exit: Arc<UdpSocket>) -> Result<()> {
        let client = entrance.peek_sender().await?;
        let mut request = vec![0; BUFFER_BYTES];
        let mut answer = vec![0; BUFFER_BYTES];

        // The exit reports errors while its node is down. QUIC repeats the datagrams that are lost then.
        loop {
            select! {
                received = entrance.recv(&mut request) => {
                    let datagram = &request[..received?];
                    if self.target(node) != node {
                        continue;
                    }
                    if self.state.borrow().holds_requests {
                        self.held.lock().push(Held::Datagram(exit.clone(), datagram.into()));
                    } else {
                        exit.send(datagram).await.ok();
                    }
                }
                received = exit.recv(&mut answer) => {
                    let Ok(length) = received else { continue };
                    if !self.state.borrow().loses_answers && self.target(node) == node {
                        entrance.send_to(&answer[..length], client).await?;
                    }
                }
            }
        }
    }
}

async fn listen(port: &Port) -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port.number())).await.expect("the port is reserved")
}

/// A network that resolves the address of each node to its entrance.
#[derive(Debug)]
struct UdpEntrances(BTreeMap<String, SocketAddr>);

impl Network for UdpEntrances {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Udp.bind(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(vec![self.0[address]]) })
    }
}
