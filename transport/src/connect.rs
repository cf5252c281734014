//! The client's side of a connection to a node.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    ClockSteps, ClusterName, NodeId, Role,
    founding::{Founding, GreetingFields},
    frame::{self, ALPN_CLIENT, Hello, Welcome},
    limits::{CLIENT_FRAME, INLINE_VALUE},
    readable::moment,
    recovery::Generation,
};
use parking_lot::{Mutex, RwLock};
use quinn::{ConnectionError, SendStream};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    AbsentPorts, Departure, Identity, Limits, Network, Refusal, Revoked, Tls, TlsError,
    absent::Reports,
    config,
    departure::{Gate, Large, write_large},
    known_cluster::{KnownCluster, Server},
    resolver::Resolver,
    tls,
    wire::{FrameReader, Outbox, Refused, UNMARKED, write_frame},
};

/// Answers that wait for the caller. Beyond this number, nothing more is read from the connection.
const MAX_WAITING_ANSWERS: usize = 4096;
/// Requests that are queued on a connection, in bytes.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The time after which the next address of a name is tried as well (RFC 8305, section 5).
const ADDRESS_STAGGER: Duration = Duration::from_millis(250);

/// The reason if a node does not answer.
pub const NO_ANSWER: &str = "no answer in time; check that the node is running and that UDP reaches this port, as Duet \
                             does not use TCP";

/// The reason if the machine of a node says that no process has its port.
const NO_PROCESS: &str = "no process uses this UDP port; check that the node is running and that the port is right";

/// The reason if a node finds the certificate of a client outside its validity.
const OWN_NOT_VALID: &str = "by the node's clock, this client's certificate has expired or is not valid yet; check the \
                             clocks of both machines, and the certificate's validity";

/// Returns the reason if this side has ended a handshake because of the dates in a node's certificate.
pub(crate) fn node_not_valid(error: &ConnectionError) -> Option<String> {
    // An error of the transport is one that this side has found.
    if !matches!(error, ConnectionError::TransportError(_)) || Refusal::of(error) != Some(Refusal::Expired) {
        return None;
    }
    let now = moment(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    Some(format!(
        "by the clock of this machine, which shows {now} UTC, the node's certificate has expired or is not valid yet; \
         if this date is right, check the node's clock and its log"
    ))
}

/// The reason why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The certificates cannot be used, or belong to a node.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The address cannot be resolved, or no socket can be opened.
    #[error("{address}: {source}")]
    Address {
        /// As given.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// There was no answer in time.
    #[error("{address} cannot be reached: {why}")]
    Unreachable {
        /// As given.
        address: String,
        /// The cause.
        why: String,
    },
    /// One side refused the other.
    #[error("the connection to {address} was refused: {}", self.reason())]
    Refused {
        /// As given.
        address: String,
        /// Why.
        refusal: Refusal,
    },
    /// By the clock of this machine, the certificate of the node is not valid.
    #[error("the connection to {address} was refused: {why}")]
    NodeNotValidNow {
        /// As given.
        address: String,
        /// The cause, with the date of this machine.
        why: String,
    },
    /// Another node than the expected one has this address.
    #[error("{address} belongs to {found}, but {expected} was expected there")]
    WrongServer {
        /// As given.
        address: String,
        /// The expected node.
        expected: String,
        /// The node that answered.
        found: Identity,
    },
}

impl ConnectError {
    /// Returns the reason without the address.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            ConnectError::Tls(error) => error.to_string(),
            ConnectError::Address { source, .. } => source.to_string(),
            ConnectError::Unreachable { why, .. } | ConnectError::NodeNotValidNow { why, .. } => why.clone(),
            ConnectError::Refused { refusal: Refusal::Expired, .. } => OWN_NOT_VALID.into(),
            ConnectError::Refused { refusal, .. } => refusal.to_string(),
            ConnectError::WrongServer { expected, found, .. } => {
                format!("the address belongs to {found}, but {expected} was expected there")
            }
        }
    }
}

/// The reason why a request was not sent, and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSent {
    /// Too many requests are queued. [`Connection::room`] waits until there is room.
    #[error("too many requests are queued for this connection")]
    Full,
    /// The connection has closed.
    #[error("the connection is closed")]
    Closed,
}

/// Opens connections to nodes. It is cheap to clone, and all clones share one UDP port.
#[derive(Clone, Debug)]
pub struct Connector(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    tls: RwLock<Tls>,
    identity: Identity,
    network: Arc<dyn Network>,
    resolver: Resolver,
    limits: Limits,
    seed: Option<u64>,
    /// One for IPv4 and one for IPv6, opened when they are needed.
    endpoints: Mutex<[Option<RunningEndpoint>; 2]>,
    absent: AbsentPorts,
    known: watch::Sender<KnownCluster>,
}

/// The largest greeting of a node, with all founders and all survivors.
const MAX_WELCOME: usize = 16 << 10;

/// An endpoint, with a sign that its runtime still exists.
#[derive(Debug)]
struct RunningEndpoint {
    endpoint: quinn::Endpoint,
    /// Its receiver is in a task of the runtime, so it closes when the runtime ends.
    runtime: oneshot::Sender<()>,
}

impl Connector {
    /// Returns a connector for the client that the certificate names.
    #[must_use]
    pub fn new(tls: Tls, network: Arc<dyn Network>) -> Connector {
        Connector::with(tls, network, Limits::default(), None)
    }

    /// The same with limits, of which the idle, keep-alive and handshake times apply, and with a
    /// seed for simulations.
    #[must_use]
    pub fn with(tls: Tls, network: Arc<dyn Network>, limits: Limits, seed: Option<u64>) -> Connector {
        let identity = tls.identity().clone();
        let resolver = Resolver::new(network.clone());
        let tls = tls.into();
        let endpoints = Mutex::default();
        let absent = AbsentPorts::default();
        Connector(Arc::new(Inner {
            tls,
            identity,
            network,
            resolver,
            limits,
            seed,
            endpoints,
            absent,
            known: watch::Sender::default(),
        }))
    }

    /// Uses another certificate for new connections. Open connections remain.
    ///
    /// # Errors
    /// [`TlsError::WrongClient`] if the certificate belongs to another client.
    pub fn renew(&self, tls: Tls) -> Result<(), TlsError> {
        if tls.identity() != &self.0.identity {
            let [expected, found] = [&self.0.identity, tls.identity()].map(ToString::to_string);
            return Err(TlsError::WrongClient { expected, found });
        }
        *self.0.tls.write() = tls;
        Ok(())
    }

    /// Returns the certificates in use.
    #[must_use]
    pub fn tls(&self) -> Tls {
        self.0.tls.read().clone()
    }

    /// Returns a dialer on the same network.
    #[must_use]
    pub fn dialer(&self) -> crate::enrolment::Dialer {
        crate::enrolment::Dialer {
            network: self.0.network.clone(),
            seed: self.0.seed,
            calendar: self.tls().calendar().clone(),
        }
    }

    /// Disconnects and refuses the lost nodes of a generation, unless a later one is known.
    pub fn fence(&self, generation: &Generation) {
        self.0.known.send_if_modified(|known| known.advance(generation));
    }

    /// Refuses the nodes of other clusters with the same name.
    pub fn belong_to(&self, founding: &Founding) {
        self.0.known.send_modify(|known| known.fix(founding));
    }

    /// Returns the identity of the cluster, once a node has told it.
    #[must_use]
    pub fn founding(&self) -> Option<Founding> {
        self.0.known.borrow().founding.clone()
    }

    /// Returns how often the client has left its cluster for a later one with the same name.
    #[must_use]
    pub fn successions(&self) -> u64 {
        self.0.known.borrow().successions
    }

    /// Returns the identity of the client.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// Returns the reports of the network about nodes whose process has ended.
    #[must_use]
    pub fn absent_ports(&self) -> &AbsentPorts {
        &self.0.absent
    }

    /// Returns the cluster of the client.
    #[must_use]
    pub fn cluster(&self) -> &ClusterName {
        &self.0.identity.cluster
    }

    /// Connects to the node at `address` (`host:port`), and checks that it is `node` if that is
    /// given. Returns when both sides have accepted each other. If a name has several addresses,
    /// the first one that answers counts.
    ///
    /// # Errors
    /// [`ConnectError`] of the last address that failed.
    pub async fn connect(&self, address: &str, node: Option<NodeId>) -> Result<Connection, ConnectError> {
        let failed = |source| ConnectError::Address { address: address.to_owned(), source };
        let tls = self.0.tls.read().clone();
        let mut client = tls.client(&[ALPN_CLIENT])?;
        client.transport_config(config::transport(&self.0.limits, false));
        if self.0.identity.role() == Some(Role::Site) {
            let marked = || quinn::ConnectionId::new(&[&config::SITE_MARK[..], &rand::random::<[u8; 12]>()].concat());
            client
                .transport_config(config::quiet_transport(&self.0.limits, true))
                .initial_dst_cid_provider(Arc::new(marked));
        }
        let mut left = self.0.resolver.resolve(address, None).await.map_err(failed)?.into_iter();
        let mut last = failed(io::Error::from(io::ErrorKind::NotFound));
        let mut attempts = JoinSet::new();
        loop {
            if let Some(to) = left.next() {
                let connector = self.clone();
                let client = client.clone();
                let revoked = tls.revoked().clone();
                let address = address.to_owned();
                attempts.spawn(async move {
                    let attempt = connector.attempt((client, &revoked), to, &address, node);
                    let late = |_| Err(ConnectError::Unreachable { address: address.clone(), why: NO_ANSWER.into() });
                    timeout(connector.0.limits.handshake, attempt).await.unwrap_or_else(late)
                });
            }
            match timeout(ADDRESS_STAGGER, attempts.join_next()).await {
                Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
                Ok(Some(Ok(Err(error)))) => last = error,
                Ok(None) => return Err(last),
                Ok(Some(Err(_))) | Err(_) => (),
            }
        }
    }

    async fn attempt(
        &self,
        (client, revoked): (quinn::ClientConfig, &Revoked),
        to: SocketAddr,
        address: &str,
        node: Option<NodeId>,
    ) -> Result<Connection, ConnectError> {
        let failed = |error: ConnectionError| match Refusal::of(&error) {
            _ if let Some(why) = node_not_valid(&error) => {
                ConnectError::NodeNotValidNow { address: address.to_owned(), why }
            }
            Some(refusal) => ConnectError::Refused { address: address.to_owned(), refusal },
            None => ConnectError::Unreachable { address: address.to_owned(), why: error.to_string() },
        };
        let refused = |refusal| ConnectError::Refused { address: address.to_owned(), refusal };
        let no_socket = |source| ConnectError::Address { address: address.to_owned(), source };
        let mut absent = self.0.absent.of(to);
        let connecting = self
            .0
            .endpoint(to)
            .map_err(no_socket)?
            .connect_with(client, to, "duet")
            .map_err(|e| ConnectError::Unreachable { address: address.to_owned(), why: e.to_string() })?;
        let connection = tokio::select! {
            biased;
            connection = connecting => CloseOnDrop(connection.map_err(failed)?),
            () = absent.next() => {
                return Err(ConnectError::Unreachable { address: address.to_owned(), why: NO_PROCESS.into() });
            }
        };
        let found = match tls::remote_identity(&connection.0, revoked) {
            Ok(found) => found,
            Err(refusal) => {
                refusal.close(&connection.0);
                return Err(refused(refusal));
            }
        };
        if &found.cluster != self.cluster() || found.node_id().is_none_or(|id| node.is_some_and(|n| n != id)) {
            Refusal::WrongNode.close(&connection.0);
            let expected = match node {
                Some(node) => Identity::node(self.cluster().clone(), node).to_string(),
                None => format!("a node of cluster {}", self.cluster()),
            };
            return Err(ConnectError::WrongServer { address: address.to_owned(), expected, found });
        }
        let (mut send, receive) = connection.0.open_bi().await.map_err(failed)?;
        let mut reader = FrameReader::new(receive, MAX_WELCOME);
        let lost = |quic: &quinn::Connection| quic.close_reason().map_or(refused(Refusal::Malformed), failed);
        if write_frame(&mut send, frame::encode(&Hello { version: frame::VERSION })).await.is_err() {
            return Err(lost(&connection.0));
        }
        let Some(hello) = reader.next().await.map_err(refused)? else {
            // The reason arrives a moment after the end of the stream.
            return Err(failed(connection.0.closed().await));
        };
        let (welcome, generation, fields): (Welcome, Generation, GreetingFields) =
            frame::decode(&hello).map_err(|_| refused(Refusal::Malformed))?;
        if welcome.version != frame::VERSION {
            return Err(refused(Refusal::Version));
        }
        let server = Server { node: found.node_id().unwrap_or_default(), fields };
        self.0.known.send_modify(|known| known.learn(&server, &generation));
        if let Some(refusal) = self.0.known.borrow().refusal(&server) {
            return Err(refused(refusal));
        }

        let time =
            ToldTime { then_ms: welcome.now_ms, then: Instant::now(), steps: server.fields.clock_steps.clone() };
        reader.set_limit(CLIENT_FRAME);
        tokio::spawn(end_if_gone(connection.0.clone(), absent, server, self.0.known.clone()));
        Ok(Connection::start(connection, (found, time), send, reader))
    }
}

impl Inner {
    fn endpoint(&self, to: SocketAddr) -> io::Result<quinn::Endpoint> {
        let mut endpoints = self.endpoints.lock();
        let slot = &mut endpoints[usize::from(to.is_ipv6())];
        // A client may outlive the runtime in which it was created, for example if each test has
        // its own.
        if let Some(RunningEndpoint { endpoint, .. }) = slot.as_ref().filter(|running| !running.runtime.is_closed()) {
            return Ok(endpoint.clone());
        }
        let any = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let socket = self.network.bind_reporting(SocketAddr::new(any, 0), &self.absent)?;
        let config = config::endpoint(self.seed, None);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, None, socket, self.network.runtime())?;
        let (runtime, dropped) = oneshot::channel();
        tokio::spawn(dropped);
        *slot = Some(RunningEndpoint { endpoint: endpoint.clone(), runtime });
        Ok(endpoint)
    }
}

/// A connection to a node. Dropping the last clone closes it, and discards queued requests.
#[derive(Clone, Debug)]
pub struct Connection(Arc<ConnectionState>);

/// The node's time in its greeting, and when the greeting arrived.
#[derive(Debug)]
struct ToldTime {
    then_ms: u64,
    then: Instant,
    steps: ClockSteps,
}

#[derive(Debug)]
struct ConnectionState {
    quic: CloseOnDrop,
    server: Identity,
    time: ToldTime,
    /// The frames for the shared stream.
    small: Arc<Outbox>,
    /// The frames with a stream of their own. `None` after [`Connection::leave`].
    large: Mutex<Option<mpsc::Sender<Large>>>,
    answers: Mutex<Option<mpsc::Receiver<Bytes>>>,
    /// Whether the node has asked the client to leave.
    goodbye: watch::Receiver<bool>,
}

/// Room for one request on a [`Connection`].
#[derive(Debug)]
pub struct Room(mpsc::OwnedPermit<Large>);

/// Closes the connection when it is dropped.
#[derive(Debug)]
struct CloseOnDrop(quinn::Connection);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        Refusal::Done.close(&self.0);
    }
}

/// The reason why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Ended {
    /// The reason that one side gave. `None` if the other side fell silent.
    pub refusal: Option<Refusal>,
    /// The same in words.
    pub why: String,
}

impl Connection {
    fn start(
        quic: CloseOnDrop,
        (server, time): (Identity, ToldTime),
        send: SendStream,
        reader: FrameReader,
    ) -> Connection {
        let (into, answers) = mpsc::channel(MAX_WAITING_ANSWERS);
        let (large, large_frames) = mpsc::channel(config::STREAMS as usize);
        let small: Arc<Outbox> = Arc::default();
        let (say_goodbye, goodbye) = watch::channel(false);
        tokio::spawn(write(send, small.clone()));
        tokio::spawn(write_large(quic.0.clone(), large_frames));
        tokio::spawn(receive(quic.0.clone(), reader, into.clone(), small.clone(), say_goodbye));
        tokio::spawn(receive_large(quic.0.clone(), into));
        let large = Some(large).into();
        let answers = Some(answers).into();
        Connection(Arc::new(ConnectionState { quic, server, time, small, large, answers, goodbye }))
    }

    /// Queues a frame with `body`, and returns at once. Queued frames are written together.
    ///
    /// # Errors
    /// [`NotSent`].
    pub fn send(&self, body: Bytes) -> Result<Departure, NotSent> {
        self.send_into(None, body)
    }

    /// The same, with the result of [`Connection::room`] if the caller had to wait for it.
    ///
    /// # Errors
    /// [`NotSent`].
    pub fn send_into(&self, room: Option<Room>, body: Bytes) -> Result<Departure, NotSent> {
        if body.len() > INLINE_VALUE {
            // A node that stops might not read it any more.
            if self.0.small.is_closed() {
                return Err(NotSent::Closed);
            }
            let gate: Arc<Gate> = Arc::default();
            let large = Large { body, gate: gate.clone() };
            if let Some(Room(place)) = room {
                place.send(large);
                return Ok(Departure::alone(gate));
            }
            let queue = self.0.large.lock();
            let sent = queue.as_ref().ok_or(NotSent::Closed)?.try_send(large).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => NotSent::Full,
                mpsc::error::TrySendError::Closed(_) => NotSent::Closed,
            });
            return sent.map(|()| Departure::alone(gate));
        }
        match self.0.small.push(&body, MAX_QUEUED_BYTES) {
            Ok(queued) => Ok(Departure::shared(self.0.small.clone(), queued.frame)),
            Err(Refused::Full) => Err(NotSent::Full),
            Err(Refused::Closed) => Err(NotSent::Closed),
        }
    }

    /// Waits for room after [`NotSent::Full`]. The request that has waited for the longest time is
    /// first. Returns `None` if the connection sends nothing more.
    pub async fn room(&self) -> Option<Room> {
        let large = self.0.large.lock().clone();
        let place = large?.reserve_owned().await.ok()?;
        self.0.small.drained(MAX_QUEUED_BYTES / 2).await;
        Some(Room(place))
    }

    /// Returns the receiver for the bodies of all frames that arrive, in no particular order. It
    /// ends with the connection. Returns `None` if the receiver was taken before.
    #[must_use]
    pub fn incoming(&self) -> Option<mpsc::Receiver<Bytes>> {
        self.0.answers.lock().take()
    }

    /// Returns a value that becomes `true` when the node asks the client to leave because the
    /// connection is old. The node still reads requests for a third of [`Limits::max_age`]. In this
    /// time, the client can open a new connection and then [leave](Connection::leave) this one. The
    /// value's sender is dropped with the connection.
    #[must_use]
    pub fn goodbye(&self) -> watch::Receiver<bool> {
        self.0.goodbye.clone()
    }

    /// Accepts no further requests. Queued requests are still sent, and their answers still arrive.
    /// After the last answer, the connection can be dropped without loss.
    pub fn leave(&self) {
        self.0.large.lock().take();
        self.0.small.close();
    }

    /// Waits for the end of the connection, and returns the reason.
    pub async fn closed(&self) -> Ended {
        let error = self.0.quic.0.closed().await;
        Ended { refusal: Refusal::of(&error), why: error.to_string() }
    }

    /// Returns whether the connection has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.quic.0.close_reason().is_some()
    }

    /// Returns the identity of the node.
    #[must_use]
    pub fn server(&self) -> &Identity {
        &self.0.server
    }

    /// Returns the current time of the node's clock, in milliseconds since 1970, according to its
    /// greeting. The real time is later by the time that the greeting took to arrive.
    #[must_use]
    pub fn node_ms(&self) -> u64 {
        let ToldTime { then_ms, then, .. } = self.0.time;
        then_ms + then.elapsed().as_millis() as u64
    }

    /// Returns the steps that give that time its dates. If they change, the node asks the client to connect again.
    #[must_use]
    pub fn clock_steps(&self) -> &ClockSteps {
        &self.0.time.steps
    }

    /// Returns the number of datagrams that have arrived.
    #[must_use]
    pub fn datagrams(&self) -> u64 {
        self.0.quic.0.stats().udp_rx.datagrams
    }

    /// Ends the connection for all clones, because the node has fallen silent.
    pub fn give_up(&self) {
        Refusal::Timeout.close(&self.0.quic.0);
    }

    /// Returns QUIC's estimate of the round-trip time.
    #[must_use]
    pub fn rtt(&self) -> std::time::Duration {
        self.0.quic.0.rtt()
    }
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.small.close();
    }
}

/// Closes a connection if the process of its node has gone, or the node is declared lost.
async fn end_if_gone(
    connection: quinn::Connection,
    mut absent: Reports,
    server: Server,
    known: watch::Sender<KnownCluster>,
) {
    let mut news = known.subscribe();
    let refusal = async { news.wait_for(|known| known.refusal(&server).is_some()).await.ok()?.refusal(&server) };
    tokio::select! {
        biased;
        _ = connection.closed() => (),
        () = absent.gone(&connection) => Refusal::Timeout.close(&connection),
        Some(refusal) = refusal => refusal.close(&connection),
    }
}

async fn write(mut send: SendStream, small: Arc<Outbox>) {
    send.set_priority(1).ok();
    if !small.pump(0, &mut send, UNMARKED, |_| ()).await {
        // The node reads nothing more. Its outstanding answers and the reason still arrive.
        small.close();
        small.clear();
    }
}

async fn receive(
    connection: quinn::Connection,
    mut reader: FrameReader,
    into: mpsc::Sender<Bytes>,
    small: Arc<Outbox>,
    goodbye: watch::Sender<bool>,
) {
    let refusal = loop {
        match reader.next().await {
            Ok(Some(body)) if body.is_empty() => {
                // The second request to leave means that the node stops. It might not read later
                // requests.
                if goodbye.send_replace(true) {
                    small.close();
                }
            }
            Ok(Some(body)) => {
                if into.send(body).await.is_err() {
                    break Refusal::Done;
                }
            }
            Ok(None) => break Refusal::Done,
            Err(refusal) => break refusal,
        }
    };
    small.close();
    // This stream has ended, but answers on other streams may still arrive.
    if refusal != Refusal::Done {
        refusal.close(&connection);
    }
}

async fn receive_large(connection: quinn::Connection, into: mpsc::Sender<Bytes>) {
    while let Ok(stream) = connection.accept_uni().await {
        let connection = connection.clone();
        let into = into.clone();
        tokio::spawn(async move {
            match FrameReader::new(stream, CLIENT_FRAME).next().await {
                Ok(Some(body)) => drop(into.send(body).await),
                Ok(None) => (),
                Err(refusal) => refusal.close(&connection),
            }
        });
    }
}
