//! One cluster, as a client knows it: the connections, the topology and the namespaces.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use duet_proto::{
    ClockSteps, Error, NamespaceId, NamespaceName, NodeId, NodeReport, Query, Request, Response, SessionId, Topology,
    Zone, check_address, content, founding::Founding, recovery::Generation,
};
use duet_transport::{Connector, Limits, Network, Tls, Udp};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use crate::{
    ClientError, LocalNode, Options, Precondition,
    pool::Pool,
    retry::{backoff, short_pause},
    room,
    run::{NodeAnswer, RequestPolicy, RequestRun},
    state::{NamespaceState, SharedNamespace},
    zone::OwnZone,
};

/// The time for fetching the topology on behalf of another request.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest timeout. Clocks cannot represent `Duration::MAX` from now.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Returns the end of a timeout that begins now.
#[must_use]
pub fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(MAX_TIMEOUT)
}

/// The answer of each node, or the reason why it has given none.
pub type EachNode<T> = BTreeMap<NodeId, Result<T, ClientError>>;

/// The settings of a [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The addresses of some nodes.
    pub endpoints: Vec<String>,
    /// The certificates. Without them, all requests pass the local node.
    pub tls: Option<Tls>,
    /// The network.
    pub network: Arc<dyn Network>,
    /// The limits of the transport.
    pub transport: Limits,
    /// The seed of all random choices, for simulations.
    pub seed: Option<u64>,
    /// The zone of this process.
    pub zone: Option<Zone>,
    /// The timeouts and limits.
    pub options: Options,
    /// The node in this process.
    pub local: Option<(NodeId, Arc<dyn LocalNode>)>,
    /// Whether a read ends soon if it is refused as `Overloaded`, because the caller can ask elsewhere.
    pub sheds_reads: bool,
    /// Whether the times in answers do not become dates, because the caller is a node that passes them on.
    pub keeps_times: bool,
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        ClusterConfig {
            endpoints: Vec::new(),
            tls: None,
            network: Arc::new(Udp),
            transport: Limits::default(),
            seed: None,
            zone: None,
            options: Options::default(),
            local: None,
            sheds_reads: false,
            keeps_times: false,
        }
    }
}

/// One cluster, as a client knows it. Its locks are never held across an `await`.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) options: Options,
    pub(crate) pool: Arc<Pool>,
    /// The node in this process, if there is one.
    pub(crate) local: Option<Arc<dyn LocalNode>>,
    /// The position at which this client begins among equal members. It is random, so that clients
    /// spread over the members and each one stays with its own.
    pub(crate) rotation: usize,
    pub(crate) zone: Option<OwnZone>,
    pub(crate) sheds_reads: bool,
    pub(crate) keeps_times: bool,
    pub(crate) session: SessionId,
    /// One permit for each request in flight.
    pub(crate) permits: Semaphore,
    namespaces: Mutex<BTreeMap<NamespaceName, Arc<SharedNamespace>>>,
    topology: Mutex<Option<Arc<Topology>>>,
    /// Counts the fetched topologies. If many requests need a new one, only one of them fetches it.
    fetches: AtomicU64,
    /// The [successions](Connector::successions) before the cluster of the topology.
    successions: AtomicU64,
    fetching: Semaphore,
    random: Mutex<ChaCha8Rng>,
}

impl Cluster {
    /// Checks the settings. This sends nothing.
    ///
    /// # Errors
    /// [`ClientError::Configuration`].
    pub fn new(config: ClusterConfig) -> Result<Cluster, ClientError> {
        let ClusterConfig {
            endpoints,
            tls,
            network,
            transport,
            seed,
            options,
            local,
            zone,
            sheds_reads,
            keeps_times,
        } = config;
        options.check()?;
        let wrong = |why: &str| ClientError::Configuration { why: why.into() };
        if endpoints.is_empty() && local.is_none() {
            return Err(wrong("no endpoints are set; give at least one HOST:PORT"));
        }
        for endpoint in &endpoints {
            check_address(endpoint).map_err(|error| wrong(&error.to_string()))?;
        }
        if tls.is_none() && local.is_none() {
            return Err(wrong("no certificates are set"));
        }

        let mut random = match seed {
            Some(seed) => ChaCha8Rng::seed_from_u64(seed),
            None => ChaCha8Rng::from_rng(&mut rand::rng()),
        };
        let seed = seed.map(|_| random.next_u64());
        let connector = tls.map(|tls| Connector::with(tls, network, transport, seed));
        let session = SessionId(u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()));
        Ok(Cluster {
            zone: zone.map(OwnZone::new),
            sheds_reads,
            keeps_times,
            local: local.as_ref().map(|(_, node)| node.clone()),
            pool: Arc::new(Pool::new(connector, &endpoints, local)),
            session,
            rotation: random.next_u32() as usize,
            permits: room::shared(&options),
            namespaces: Mutex::default(),
            topology: Mutex::default(),
            fetches: AtomicU64::new(0),
            successions: AtomicU64::new(0),
            fetching: Semaphore::new(1),
            random: random.into(),
            options,
        })
    }

    /// Returns the timeouts and limits.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Fetches the topology from a node.
    ///
    /// # Errors
    /// [`ClientError`] if no node answers in time.
    pub async fn topology(&self) -> Result<Arc<Topology>, ClientError> {
        self.fetch_topology(self.default_policy()).await
    }

    /// Returns the newest topology that was fetched.
    pub fn last_topology(&self) -> Option<Arc<Topology>> {
        self.topology.lock().clone()
    }

    /// Sends a request that is safe to repeat to any node.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ask_any(&self, request: Request) -> Result<NodeAnswer, ClientError> {
        self.run(self.default_policy(), request).await
    }

    /// Sends a request that is safe to repeat to one node, which has [`Options::status_patience`] for it.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ask(&self, node: NodeId, request: Request) -> Result<Response, ClientError> {
        let patience = self.options.status_patience;
        let policy = RequestPolicy { only_node: Some(node), ..self.policy(deadline(patience), patience) };
        Ok(self.run(policy, request).await?.response)
    }

    /// Like [`Cluster::ask`]. `read` takes the content from an answer of the expected kind.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ask_for<T>(
        &self,
        node: NodeId,
        request: Request,
        read: fn(Response) -> Option<T>,
    ) -> Result<T, ClientError> {
        let unexpected =
            || ClientError::Unexpected { from: format!("node {node}"), what: "one of another kind".into() };
        read(self.ask(node, request).await?).ok_or_else(unexpected)
    }

    /// Like [`Cluster::ask_for`], for all nodes of a topology at the same time.
    pub async fn ask_each<T>(
        &self,
        topology: &Topology,
        request: Request,
        read: fn(Response) -> Option<T>,
    ) -> EachNode<T> {
        let nodes = Vec::from_iter(topology.nodes.iter().map(|node| node.id));
        let answers = join_all(nodes.iter().map(|node| self.ask_for(*node, request.clone(), read))).await;
        nodes.into_iter().zip(answers).collect()
    }

    /// Returns the whole report of a node, or none.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn report(&self, node: NodeId) -> Result<NodeReport, ClientError> {
        self.ask_for(node, Query::Report.into(), content!(Report)).await.map(|report| *report)
    }

    /// Sends a request to a node, once and unchanged. The caller must limit the wait.
    ///
    /// # Errors
    /// `Unavailable` if the request was not sent, and `OutcomeUnknown` if the connection ended before the answer.
    pub async fn relay(&self, node: NodeId, request: &Request, timeout: Duration) -> Result<Response, Error> {
        if !self.pool.knows(node) {
            // The addresses come with the topology.
            self.refresh(deadline(timeout)).await;
        }
        self.pool.send_once(node, request, timeout).await
    }

    /// Returns the date of the cluster in milliseconds since 1970. The times in answers are such dates.
    ///
    /// # Errors
    /// [`ClientError`] if there is no connection, and no node answers in time.
    pub async fn now_ms(&self) -> Result<u64, ClientError> {
        match self.pool.timekeeper() {
            Some(connection) => Ok(connection.date_ms()),
            None => Ok(self.ask_any(Query::Topology.into()).await?.from.date_ms()),
        }
    }

    /// Returns the steps that give the times of stamps their dates. Only a connected client knows them.
    pub fn clock_steps(&self) -> ClockSteps {
        match &self.local {
            Some(node) => node.clock_steps(),
            None => self.pool.timekeeper().map(|connection| connection.clock_steps()).unwrap_or_default(),
        }
    }

    /// Returns whether the client has a working way to a node.
    pub fn reaches(&self, node: NodeId) -> bool {
        if self.local.is_some() { !self.pool.is_cut_off_from(node) } else { self.pool.ready(node).is_some() }
    }

    /// Uses another certificate of the same holder for new connections.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if it has another holder.
    pub fn renew(&self, tls: Tls) -> Result<(), ClientError> {
        let Some(connector) = &self.pool.connector else { return Ok(()) };
        connector.renew(tls).map_err(|error| ClientError::Configuration { why: error.to_string() })
    }

    /// Waits for the renewal of the certificate, if one is due. A short process would end before it.
    ///
    /// # Errors
    /// The reason why the client keeps its certificate.
    pub async fn await_renewal(&self) -> Result<(), String> {
        self.pool.clone().renew_certificate().await.map_err(|error| error.to_string())
    }

    /// Sends nothing to other clusters with the same name.
    pub fn belong_to(&self, founding: &Founding) {
        if let Some(connector) = &self.pool.connector {
            connector.belong_to(founding);
        }
    }

    /// Returns the identity of the cluster, once a node has told it.
    pub fn founding(&self) -> Option<Founding> {
        self.pool.connector.as_ref()?.founding()
    }

    /// Sends nothing more to the lost nodes of a generation.
    pub fn fence(&self, generation: &Generation) {
        if let Some(connector) = &self.pool.connector {
            connector.fence(generation);
        }
    }

    /// Returns the policy for a read that any node can answer.
    pub(crate) fn policy(&self, deadline: Instant, timeout: Duration) -> RequestPolicy<'static> {
        RequestPolicy {
            namespace: None,
            prefers_leader: false,
            write: false,
            safe: true,
            repeatable: false,
            waits_for_change: true,
            precondition: Precondition::NONE,
            only_node: None,
            favourite: None,
            home: None,
            hold: Duration::ZERO,
            first_contact: !self.is_connected(),
            deadline,
            timeout,
        }
    }

    /// Returns the same policy with the timeout of the client.
    fn default_policy(&self) -> RequestPolicy<'static> {
        self.policy(deadline(self.options.timeout), self.options.timeout)
    }

    pub(crate) async fn run(&self, policy: RequestPolicy<'_>, request: Request) -> Result<NodeAnswer, ClientError> {
        RequestRun::new(self, policy, request).run().await
    }

    pub(crate) fn random_number(&self) -> u64 {
        self.random.lock().next_u64()
    }

    /// Returns the pause before a round of retries.
    pub fn backoff(&self, round: u32) -> Duration {
        let mut random = self.random.lock();
        backoff(round, self.options.backoff_min, self.options.backoff_max, &mut *random)
    }

    /// Returns the pause during a change of a namespace.
    pub(crate) fn short_pause(&self, delays: u32) -> Duration {
        short_pause(delays, &mut *self.random.lock())
    }

    /// Returns the state of a namespace.
    pub(crate) fn namespace(&self, name: &NamespaceName) -> Arc<SharedNamespace> {
        let mut namespaces = self.namespaces.lock();
        if let Some(namespace) = namespaces.get(name) {
            return namespace.clone();
        }
        // The clients of a service can invent any number of names.
        if namespaces.len().is_multiple_of(1024) {
            namespaces.retain(|_, namespace| !namespace.is_unused());
        }
        let namespace = Arc::new(SharedNamespace::new(name.clone(), &self.options));
        if let Some(topology) = self.last_topology() {
            let entries = topology.namespaces.iter().filter(|info| info.name == *name);
            entries.for_each(|info| namespace.with(|state| state.learn_entry(info)));
        }
        namespaces.insert(name.clone(), namespace.clone());
        namespace
    }

    /// Returns the id of the namespace that had a name in the latest topology.
    pub(crate) fn namespace_id(&self, name: &NamespaceName) -> Option<NamespaceId> {
        self.last_topology()?.namespaces.iter().find(|info| info.name == *name).map(|info| info.id)
    }

    /// Fetches the first topology, for a client that was built without connecting. If many requests
    /// wait for it, only one of them fetches it.
    ///
    /// # Errors
    /// [`ClientError`] if no node answers by the deadline.
    pub(crate) async fn first_contact(&self, deadline: Instant, timeout: Duration) -> Result<(), ClientError> {
        // If the time passes while another request tries, the caller's own attempt reports the
        // reason.
        let Ok(Ok(_permit)) = timeout_at(deadline, self.fetching.acquire()).await else { return Ok(()) };
        if self.is_connected() {
            return Ok(());
        }
        self.fetch_topology(self.policy(deadline, timeout)).await.map(drop)
    }

    /// Returns whether the client has ever reached the cluster.
    pub(crate) fn is_connected(&self) -> bool {
        self.fetches.load(Relaxed) > 0
    }

    /// Fetches the topology, unless another request does so meanwhile. If it fails, the request
    /// that needs the topology will fail too, and report the reason.
    pub(crate) async fn refresh(&self, deadline: Instant) {
        self.refresh_from(None, deadline).await;
    }

    /// Like [`Cluster::refresh`], but first asks a node that has just read the catalog. Another one may be cut off.
    pub(crate) async fn refresh_from(&self, favourite: Option<NodeId>, deadline: Instant) {
        let deadline = deadline.min(Instant::now() + TOPOLOGY_TIMEOUT);
        let before = self.fetches.load(SeqCst);
        let Ok(Ok(_permit)) = timeout_at(deadline, self.fetching.acquire()).await else { return };
        if self.fetches.load(SeqCst) == before
            && let Err(error) =
                self.fetch_topology(RequestPolicy { favourite, ..self.policy(deadline, TOPOLOGY_TIMEOUT) }).await
        {
            tracing::debug!(%error, "cannot fetch the cluster's topology");
        }
    }

    /// Forgets the topology and the namespaces if the client has gone on to a later cluster, whose numbers begin again.
    fn forget_earlier_cluster(&self) {
        let successions = self.pool.connector.as_ref().map_or(0, Connector::successions);
        if self.successions.swap(successions, SeqCst) != successions {
            *self.topology.lock() = None;
            self.namespaces.lock().values().for_each(|namespace| namespace.with(NamespaceState::clear));
        }
    }

    async fn fetch_topology(&self, policy: RequestPolicy<'_>) -> Result<Arc<Topology>, ClientError> {
        let (topology, from) = match self.run(policy, Query::Topology.into()).await? {
            NodeAnswer { response: Response::Topology(topology), from } => (Arc::new(topology), from.node),
            other => return Err(other.unexpected()),
        };
        // Without an answer about the zones, the client has no preference.
        let briefly = RequestPolicy {
            favourite: Some(from),
            deadline: policy.deadline.min(deadline(TOPOLOGY_TIMEOUT)),
            ..policy
        };
        if let Some(zone) = &self.zone
            && let Ok(NodeAnswer { response: Response::Nodes(nodes), .. }) =
                self.run(briefly, Query::Nodes.into()).await
        {
            zone.learn(&nodes);
        }
        self.forget_earlier_cluster();
        self.fetches.fetch_add(1, SeqCst);
        let mut latest = self.topology.lock();
        // A node may have an older view than the one that was asked before.
        if latest.as_ref().is_none_or(|latest| latest.version <= topology.version) {
            *latest = Some(topology.clone());
            drop(latest);
            self.pool.learn_nodes(&topology.nodes);
            let namespaces = self.namespaces.lock().clone();
            for info in &topology.namespaces {
                if let Some(namespace) = namespaces.get(&info.name) {
                    namespace.with(|state| state.learn_entry(info));
                }
            }
        }
        Ok(topology)
    }
}
