//! The connections of a client, one for each node that it has needed, and the addresses of the
//! nodes.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{Arc, Weak},
    time::Duration,
};

use duet_proto::{Error, NodeId, NodeInfo, Request, Response};
use duet_transport::{ConnectError, Connection, Connector, Refusal, enrolment::EnrolError};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use crate::{
    connection::NodeConnection,
    local::LocalNode,
    renewal::{Need, Renewal},
    retry::{Candidate, Health, Target},
};

/// How long a node stays suspect after it could not be reached, or after its connection broke.
const TROUBLE_TIME: Duration = Duration::from_secs(1);
/// The pause between attempts to replace an old connection.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// The reason why a connection could not be opened.
#[derive(Clone, Debug)]
pub(crate) struct ConnectFailure {
    pub(crate) address: Arc<str>,
    pub(crate) why: String,
    /// Whether another attempt would fail as well, because certificates or versions do not match.
    pub(crate) refused: bool,
    /// Whether the address could not be resolved.
    pub(crate) unresolved: bool,
}

type ConnectResult = Result<Arc<NodeConnection>, ConnectFailure>;

/// A connection, or the result of an attempt to open one.
pub(crate) enum PoolConnection {
    Ready(Arc<NodeConnection>),
    Connecting(oneshot::Receiver<ConnectResult>),
}

/// The connections of a client. Its lock is never held across an `await`.
#[derive(Debug)]
pub(crate) struct Pool {
    /// `None` if all requests pass the local node.
    pub(crate) connector: Option<Connector>,
    local: Option<(NodeId, Arc<dyn LocalNode>)>,
    targets: Mutex<Targets>,
    renewal: Renewal,
}

type Targets = BTreeMap<Target, TargetState>;

#[derive(Debug, Default)]
struct TargetState {
    /// The possible addresses. After a failure, the next one is first.
    addresses: Vec<Arc<str>>,
    connection: ConnectionState,
    /// The task that opens a connection. If its runtime ends, it has no result.
    connect_task: Option<AbortHandle>,
    /// When that task began.
    dialled_at: Option<Instant>,
    /// Set after a failure, until the next success.
    trouble_until: Option<Instant>,
}

#[derive(Debug, Default)]
enum ConnectionState {
    #[default]
    Idle,
    /// With the requests that wait for the connection.
    Connecting(Vec<oneshot::Sender<ConnectResult>>),
    Ready(Arc<NodeConnection>),
}

impl TargetState {
    fn at(address: &str) -> TargetState {
        TargetState { addresses: vec![address.into()], ..TargetState::default() }
    }

    fn is_idle(&self) -> bool {
        match &self.connection {
            ConnectionState::Idle => true,
            ConnectionState::Connecting(_) => false,
            ConnectionState::Ready(connection) => connection.is_closed(),
        }
    }

    fn health(&self, now: Instant) -> Health {
        match &self.connection {
            ConnectionState::Ready(connection) if !connection.is_closed() => {
                if connection.is_suspect() {
                    Health::Suspect
                } else {
                    Health::Ready
                }
            }
            _ if self.trouble_until.is_some_and(|until| until > now) => Health::Suspect,
            _ => Health::Cold,
        }
    }
}

impl Pool {
    pub(crate) fn new(
        connector: Option<Connector>,
        endpoints: &[String],
        local: Option<(NodeId, Arc<dyn LocalNode>)>,
    ) -> Pool {
        let endpoint = |(at, address): (usize, &String)| (Target::Endpoint(at), TargetState::at(address));
        let own = local.clone().map(|(node, local)| {
            let connection = ConnectionState::Ready(Arc::new(NodeConnection::local(local, node)));
            (Target::Node(node), TargetState { connection, ..TargetState::default() })
        });
        let targets = Mutex::new(endpoints.iter().enumerate().map(endpoint).chain(own).collect());
        Pool { connector, local, targets, renewal: Renewal::default() }
    }

    fn with<T>(&self, f: impl FnOnce(&mut Targets) -> T) -> T {
        f(&mut self.targets.lock())
    }

    /// Returns the node that the client runs in.
    pub(crate) fn own_node(&self) -> Option<NodeId> {
        self.local.as_ref().map(|(node, _)| *node)
    }

    /// Returns the connection to a node, if there is one and the node answers.
    pub(crate) fn ready(&self, node: NodeId) -> Option<Arc<NodeConnection>> {
        self.with(|targets| match &targets.get(&Target::Node(node))?.connection {
            ConnectionState::Ready(connection) if !connection.is_suspect() && !connection.is_closed() => {
                Some(connection.clone())
            }
            _ => None,
        })
    }

    /// Returns the connection whose date is in the middle of all. Of two dates, the earlier one ends no value early.
    pub(crate) fn timekeeper(&self) -> Option<Arc<NodeConnection>> {
        let ready = |state: &TargetState| match &state.connection {
            ConnectionState::Ready(connection) => Some(connection.clone()),
            _ => None,
        };
        let mut all: Vec<_> = self.with(|targets| targets.values().filter_map(ready).collect());
        // A closed connection has missed the latest steps of the clocks.
        if all.iter().any(|connection| !connection.is_closed()) {
            all.retain(|connection| !connection.is_closed());
        }
        all.sort_by_cached_key(|connection| connection.date_ms());
        all.get(all.len().saturating_sub(1) / 2).cloned()
    }

    /// Returns whether this pool belongs to a node that has lost its link to another one.
    pub(crate) fn is_cut_off_from(&self, node: NodeId) -> bool {
        self.local.as_ref().is_some_and(|(own, local)| *own != node && !local.hears(node))
    }

    /// Returns when the present attempt to connect began, unless the target has failed before.
    pub(crate) fn first_dial(&self, target: Target) -> Option<Instant> {
        self.with(|targets| targets.get(&target).filter(|state| state.trouble_until.is_none())?.dialled_at)
    }

    /// Returns all nodes and endpoints.
    pub(crate) fn candidates(
        &self,
        members: &[NodeId],
        favourite: Option<NodeId>,
        tried: &[Target],
    ) -> Vec<Candidate> {
        let now = Instant::now();
        self.with(|targets| {
            let candidate = |(&target, state): (&Target, &TargetState)| {
                let is = |node: &NodeId| target == Target::Node(*node);
                Candidate {
                    target,
                    member: members.iter().any(is),
                    favourite: favourite.as_ref().is_some_and(is),
                    health: state.health(now),
                    tried: tried.contains(&target),
                }
            };
            targets.iter().map(candidate).collect()
        })
    }

    /// Starts to connect to a node that later requests will need, unless it is suspect.
    pub(crate) fn connect_in_advance(self: &Arc<Self>, node: NodeId) {
        let target = Target::Node(node);
        let cold = |state: &TargetState| state.is_idle() && state.health(Instant::now()) == Health::Cold;
        if self.with(|targets| targets.get(&target).is_some_and(cold)) {
            self.connection(target);
        }
    }

    /// Returns the connection to a target, or starts to open one. `None` if the target is gone.
    pub(crate) fn connection(self: &Arc<Self>, target: Target) -> Option<PoolConnection> {
        self.with(|targets| {
            let state = targets.get_mut(&target)?;
            if let ConnectionState::Ready(connection) = &state.connection
                && !connection.is_closed()
            {
                return Some(PoolConnection::Ready(connection.clone()));
            }
            if let Target::Node(node) = target
                && let Some(way) = self.local.as_ref().and_then(|(_, local)| local.way_to(node))
            {
                let connection = Arc::new(NodeConnection::local(way, node));
                state.connection = ConnectionState::Ready(connection.clone());
                return Some(PoolConnection::Ready(connection));
            }
            self.connector.as_ref()?;
            let (waiter, result) = oneshot::channel();
            let is_running = state.connect_task.as_ref().is_some_and(|task| !task.is_finished());
            if let ConnectionState::Connecting(waiters) = &mut state.connection
                && is_running
            {
                waiters.retain(|waiter| !waiter.is_closed());
                waiters.push(waiter);
            } else {
                state.connection = ConnectionState::Connecting(vec![waiter]);
                state.dialled_at = Some(Instant::now());
                let address = state.addresses.first()?.clone();
                state.connect_task = Some(tokio::spawn(self.clone().connect(target, address)).abort_handle());
            }
            Some(PoolConnection::Connecting(result))
        })
    }

    /// Opens a connection. This runs in a task of its own, as other requests may wait for it, too.
    async fn connect(self: Arc<Self>, target: Target, address: Arc<str>) {
        let Some(connector) = &self.connector else { return };
        let expected = if let Target::Node(node) = target { Some(node) } else { None };
        let result = match self.prepare_certificate().await {
            Ok(()) => self.open(connector, expected, address).await,
            Err(error) => Err(ConnectFailure {
                address,
                why: format!("the client's certificate has expired, and cannot be renewed: {error}"),
                refused: matches!(*error, EnrolError::Refused(_)),
                unresolved: false,
            }),
        };
        for waiter in self.with(|targets| store_result(targets, target, &result)) {
            waiter.send(result.clone()).ok();
        }
    }

    /// Renews the certificate if that is due, but waits only if a handshake could fail otherwise.
    async fn prepare_certificate(self: &Arc<Self>) -> Result<(), Arc<EnrolError>> {
        match self.connector.as_ref().map_or(Need::None, Need::of) {
            Need::None => {}
            Need::Soon => drop(tokio::spawn(self.clone().renew_certificate())),
            Need::Now => self.clone().renew_certificate().await?,
        }
        Ok(())
    }

    pub(crate) async fn renew_certificate(self: Arc<Self>) -> Result<(), Arc<EnrolError>> {
        let Some(connector) = &self.connector else { return Ok(()) };
        let nodes = self.with(|targets| {
            Vec::from_iter(targets.values().flat_map(|state| &state.addresses).map(ToString::to_string))
        });
        self.renewal.run(connector, &nodes).await
    }

    async fn open(
        self: &Arc<Self>,
        connector: &Connector,
        expected: Option<NodeId>,
        address: Arc<str>,
    ) -> ConnectResult {
        match connector.connect(&address, expected).await {
            Ok(connection) => match connection.server().node_id() {
                Some(node) => {
                    let goodbye = connection.goodbye();
                    let connection = Arc::new(NodeConnection::start(connection, node, address));
                    tokio::spawn(keep_young(Arc::downgrade(self), Arc::downgrade(&connection), goodbye));
                    Ok(connection)
                }
                None => Err(ConnectFailure {
                    address,
                    why: "its certificate does not belong to a node".into(),
                    refused: true,
                    unresolved: false,
                }),
            },
            Err(error) => {
                // If another node of the cluster has this address now, the next attempt finds it
                // there.
                let moved = if let ConnectError::WrongServer { found, .. } = &error
                    && found.cluster == *connector.cluster()
                    && let Some(node) = found.node_id()
                {
                    self.learn_address(node, &address)
                } else {
                    false
                };
                Err(ConnectFailure {
                    refused: is_refusal(&error) && !moved,
                    unresolved: matches!(error, ConnectError::Address { .. }),
                    why: error.reason(),
                    address,
                })
            }
        }
    }

    /// Returns whether the pool has the address of a node.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.with(|targets| targets.contains_key(&Target::Node(node)))
    }

    /// Sends a request to a node without any retry.
    pub(crate) async fn send_once(
        self: &Arc<Self>,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, Error> {
        let unavailable = |why: String| Error::Unavailable { node, why };
        // While this node starts or stops, it cannot read the addresses.
        let unknown = || unavailable("its address is not known here".into());
        let connection = match self.connection(Target::Node(node)).ok_or_else(unknown)? {
            PoolConnection::Ready(connection) => connection,
            PoolConnection::Connecting(result) => {
                let connected = result.await.map_err(|error| unavailable(error.to_string()))?;
                connected.map_err(|failure| unavailable(failure.why))?
            }
        };

        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX);
        let Ok(mut sent) = connection.send(request, timeout_ms, None) else {
            return Err(unavailable("its connection is full or closed".into()));
        };
        poll_fn(|cx| sent.poll(cx)).await.map_err(|_| {
            self.lost(&connection);
            let why = "the connection ended before the answer came".to_owned();
            if request.is_write() { Error::OutcomeUnknown { why } } else { unavailable(why) }
        })
    }

    /// Replaces an old connection, if it is still in use. Without a new one, the next request opens
    /// it.
    fn replace(&self, old: &Arc<NodeConnection>, new: Option<Arc<NodeConnection>>) {
        self.with(|targets| {
            if let Some(state) = targets.get_mut(&Target::Node(old.node))
                && matches!(&state.connection, ConnectionState::Ready(current) if Arc::ptr_eq(current, old))
            {
                state.connection = new.map_or(ConnectionState::Idle, ConnectionState::Ready);
            }
        });
    }

    /// Returns the address of a target, for messages.
    pub(crate) fn address(&self, target: Target) -> String {
        let first = |targets: &mut Targets| targets.get(&target)?.addresses.first().map(ToString::to_string);
        self.with(first).unwrap_or_default()
    }

    /// Notes that a connection broke.
    pub(crate) fn lost(&self, connection: &Arc<NodeConnection>) {
        self.with(|targets| {
            if let Some(state) = targets.get_mut(&Target::Node(connection.node))
                && matches!(&state.connection, ConnectionState::Ready(current) if Arc::ptr_eq(current, connection))
            {
                state.connection = ConnectionState::Idle;
                state.trouble_until = Some(Instant::now() + TROUBLE_TIME);
            }
        });
    }

    /// Learns an address of a node. Returns whether it is new.
    pub(crate) fn learn_address(&self, node: NodeId, address: &str) -> bool {
        self.with(|targets| learn_address(targets, node, address))
    }

    /// Learns the nodes of the catalog, and forgets all others.
    pub(crate) fn learn_nodes(&self, nodes: &[NodeInfo]) {
        self.with(|targets| {
            targets.retain(|target, _| match target {
                Target::Node(id) => nodes.iter().any(|node| node.id == *id),
                Target::Endpoint(_) => true,
            });
            for node in nodes {
                learn_address(targets, node.id, &node.address);
            }
        });
    }
}

/// Opens a new connection when the node says that the current one is old, and only then leaves the
/// old one. So no request arrives too late on it, and none waits for a handshake. The connection
/// ends with the client, which this task does not keep alive.
async fn keep_young(pool: Weak<Pool>, mut connection: Weak<NodeConnection>, mut goodbye: watch::Receiver<bool>) {
    let mut began = Instant::now();
    while goodbye.wait_for(|said| *said).await.is_ok() {
        // The node says so after 0.6 to 0.7 of the greatest age. A third more is at most 0.94 of
        // it.
        let new = timeout(began.elapsed() / 3, connect_again(&pool, &connection)).await.ok().flatten();
        let (Some(pool), Some(old)) = (pool.upgrade(), connection.upgrade()) else { return };
        began = Instant::now();
        let new = new.map(|connection| {
            goodbye = connection.goodbye();
            Arc::new(NodeConnection::start(connection, old.node, old.address.clone()))
        });
        connection = new.as_ref().map(Arc::downgrade).unwrap_or_default();
        pool.replace(&old, new);
        // Queued requests are still sent, and requests that wait for answers keep the connection
        // open.
        old.leave();
        if connection.strong_count() == 0 {
            return;
        }
    }
}

/// Opens a second connection to the same node, with as many attempts as that takes. Returns `None`
/// if the first one has ended meanwhile.
async fn connect_again(pool: &Weak<Pool>, connection: &Weak<NodeConnection>) -> Option<Connection> {
    loop {
        let pool = pool.upgrade()?;
        let old = connection.upgrade().filter(|old| !old.is_closed())?;
        if pool.prepare_certificate().await.is_ok()
            && let Ok(connection) = pool.connector.as_ref()?.connect(&old.address, Some(old.node)).await
        {
            return Some(connection);
        }
        drop((pool, old));
        sleep(RECONNECT_PAUSE).await;
    }
}

fn learn_address(targets: &mut Targets, node: NodeId, address: &str) -> bool {
    // An endpoint is no longer a target of its own once its node is known, unless a connection to
    // it is being opened.
    targets.retain(|target, state| {
        let same = matches!(target, Target::Endpoint(_)) && state.addresses.iter().any(|a| &**a == address);
        !same || matches!(state.connection, ConnectionState::Connecting(_))
    });
    let state = targets.entry(Target::Node(node)).or_default();
    let is_new = !state.addresses.iter().any(|known| &**known == address);
    if is_new {
        state.addresses.push(address.into());
    }
    is_new
}

/// Stores the result of an attempt to connect. Returns the requests that wait for it.
fn store_result(
    targets: &mut Targets,
    target: Target,
    result: &ConnectResult,
) -> Vec<oneshot::Sender<ConnectResult>> {
    let Some(state) = targets.get_mut(&target) else { return Vec::new() };
    let ConnectionState::Connecting(waiters) = std::mem::take(&mut state.connection) else { return Vec::new() };
    match result {
        Ok(connection) => {
            if let Target::Endpoint(_) = target {
                targets.remove(&target);
            }
            let state = targets.entry(Target::Node(connection.node)).or_default();
            // The address that worked comes first: the catalog's may not be reachable from this
            // client.
            state.addresses.retain(|address| *address != connection.address);
            state.addresses.insert(0, connection.address.clone());
            state.trouble_until = None;
            // If there is another connection, only the requests that waited for this one use it.
            if state.is_idle() {
                state.connection = ConnectionState::Ready(connection.clone());
            }
        }
        Err(_) => {
            state.addresses.rotate_left(1);
            state.trouble_until = Some(Instant::now() + TROUBLE_TIME);
        }
    }
    waiters
}

/// Returns whether another attempt cannot help.
fn is_refusal(error: &ConnectError) -> bool {
    match error {
        ConnectError::Tls(_) | ConnectError::WrongServer { .. } | ConnectError::NodeNotValidNow { .. } => true,
        ConnectError::Refused { refusal, .. } => matches!(
            refusal,
            Refusal::WrongCluster
                | Refusal::WrongRole
                | Refusal::Version
                | Refusal::NoIdentity
                | Refusal::NoCertificate
                | Refusal::UnknownAuthority
                | Refusal::Expired
                | Refusal::Revoked
        ),
        _ => false,
    }
}
