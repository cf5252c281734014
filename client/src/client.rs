//! The client of one cluster, and the state that all its clones share.

use std::{
    collections::BTreeMap,
    ops::Range,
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
    CertificateEnd, NamespaceId, NamespaceName, NodeId, NodeInfo, NodeStatus, Request, Response, SessionId, Topology,
    UpgradeInfo, check_address,
};
use duet_transport::{Connector, Tls};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use crate::{
    Admin, Builder, ClientError, LocalNamespace, LocalNode, LocalTerm, Namespace, Options,
    data::Precondition,
    large::LargeWrites,
    pool::Pool,
    request::{NodeAnswer, RequestPolicy, RequestRun},
    retry::{backoff, short_pause},
    state::SharedNamespace,
    zone::OwnZone,
};

/// The time for fetching the topology on behalf of another request.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest timeout. Clocks cannot represent `Duration::MAX` from now.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Returns the end of a timeout that begins now.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(MAX_TIMEOUT)
}

/// A client of one cluster. It is cheap to clone, and all clones share their connections, session
/// and limits.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

/// The state of a cluster, as its nodes report it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The catalog, as one node sees it.
    pub topology: Topology,
    /// All nodes of the catalog, ordered by id.
    pub nodes: Vec<NodeReport>,
}

/// One node of a [`ClusterStatus`].
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node's entry in the catalog.
    pub info: NodeInfo,
    /// The node's own report, or the reason why there is none.
    pub status: Result<NodeStatus, ClientError>,
}

impl Client {
    /// Starts to build a client.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Creates a client from the environment variables that the command `duet` uses; see
    /// [`Builder::from_env`]. It connects with the first request.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), duet_client::ClientError> {
    /// let client = duet_client::Client::from_env()?;
    /// client.namespace("orders")?.put("o/1", "new").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Configuration`] names the missing variables, or the file that cannot be used.
    pub fn from_env() -> Result<Client, ClientError> {
        Builder::from_env()?.build()
    }

    /// Returns a namespace for reading and writing. This sends nothing, so only the first request
    /// shows whether the namespace exists.
    ///
    /// # Errors
    /// [`Error::InvalidName`](crate::Error::InvalidName) if `name` is not a valid name.
    pub fn namespace(&self, name: impl AsRef<str>) -> Result<Namespace, ClientError> {
        let state = self.shared.namespace(&NamespaceName::new(name)?);
        Ok(Namespace { shared: self.shared.clone(), state, options: self.shared.options.call, oldest: None })
    }

    /// Returns a handle for administration, which needs a certificate with the role admin.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin { shared: self.shared.clone(), timeout: self.shared.options.timeout }
    }

    /// Fetches the topology from a node.
    ///
    /// # Errors
    /// [`ClientError`] if no node answers in time.
    pub async fn topology(&self) -> Result<Arc<Topology>, ClientError> {
        self.shared.fetch_topology(self.shared.default_policy()).await
    }

    /// Returns the topology that the client learned last. This sends nothing.
    #[must_use]
    pub fn last_topology(&self) -> Option<Arc<Topology>> {
        self.shared.topology()
    }

    /// Takes `count` consecutive numbers that are unique in the whole cluster and increase over
    /// time. A call that begins after another one has ended gets higher numbers, whichever clients
    /// and nodes were involved, and through failovers and restarts. Use them as fencing tokens, as
    /// ids, or to order events of several namespaces.
    ///
    /// The upper 48 bits of a number are milliseconds since 1970, as far as the nodes' clocks
    /// allow. Some numbers may be skipped.
    ///
    /// ```no_run
    /// # async fn example(client: duet_client::Client) -> Result<(), duet_client::ClientError> {
    /// let token = client.timestamps(1).await?.start;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - `NoQuorum` if the cluster has no majority,
    /// - `NeedsUpgrade` if its feature level is below 2,
    /// - `TooLarge` for more than [`limits::TIMESTAMPS`](crate::limits::TIMESTAMPS), and
    ///   `InvalidRequest` for 0.
    pub async fn timestamps(&self, count: u32) -> Result<Range<u64>, ClientError> {
        match self.shared.run(self.shared.default_policy(), Request::Timestamps { count }).await? {
            NodeAnswer { response: Response::Timestamps { first }, .. } => Ok(first..first + u64::from(count)),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the cluster's feature level, and the build of each node.
    ///
    /// # Errors
    /// `NeedsUpgrade` if every node that answers has the first release.
    pub async fn upgrade(&self) -> Result<UpgradeInfo, ClientError> {
        match self.shared.run(self.shared.default_policy(), Request::Upgrade).await? {
            NodeAnswer { response: Response::Upgrade(info), .. } => Ok(*info),
            other => Err(unexpected(&other)),
        }
    }

    /// Asks all nodes for their status at the same time. If a node does not answer within
    /// [`Options::status_patience`], its report has the reason.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        let topology = self.topology().await?;
        let answers = self.ask_each(&topology, &Request::Status).await.into_iter();
        let mut nodes: Vec<_> = answers
            .map(|(info, answer)| {
                let status = answer.and_then(|answer| match answer {
                    NodeAnswer { response: Response::Status(status), .. } => Ok(*status),
                    other => Err(unexpected(&other)),
                });
                NodeReport { info: info.clone(), status }
            })
            .collect();
        nodes.sort_by_key(|report| report.info.id);
        Ok(ClusterStatus { topology: Topology::clone(&topology), nodes })
    }

    /// Asks all nodes at the same time when their certificates expire. Nodes that do not answer are
    /// left out, and so are nodes of earlier versions, which cannot tell.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn certificates(&self) -> Result<BTreeMap<NodeId, Vec<CertificateEnd>>, ClientError> {
        let topology = self.topology().await?;
        let answers = self.ask_each(&topology, &Request::Certificates).await.into_iter();
        Ok(answers
            .filter_map(|(info, answer)| match answer {
                Ok(NodeAnswer { response: Response::Certificates(ends), .. }) => Some((info.id, ends)),
                _ => None,
            })
            .collect())
    }

    /// Sends a request of the protocol to one node. Services in front of a cluster need this; programs use the
    /// other functions.
    ///
    /// # Errors
    /// [`ClientError`].
    #[doc(hidden)]
    pub async fn ask(&self, node: NodeId, request: Request) -> Result<Response, ClientError> {
        let patience = self.shared.options.status_patience;
        let policy = RequestPolicy { only_node: Some(node), ..self.shared.policy(deadline(patience), patience) };
        Ok(self.shared.run(policy, request).await?.response)
    }

    /// Returns what the node in this process knows of a namespace.
    #[doc(hidden)]
    #[must_use]
    pub fn known_here(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        self.shared.local.as_ref()?.namespace(name)
    }

    /// Returns what the node in this process knows of the term of a namespace.
    #[doc(hidden)]
    #[must_use]
    pub fn term_here(&self, name: &NamespaceName) -> LocalTerm {
        self.shared.local.as_ref().map_or(LocalTerm::Untold, |local| local.term(name))
    }

    /// Returns `false` if the node in this process has a strong replica of a namespace without contact to a leader.
    #[doc(hidden)]
    #[must_use]
    pub fn in_contact(&self, name: &NamespaceName) -> bool {
        self.shared.local.as_ref().is_none_or(|local| local.in_contact(name))
    }

    /// Returns the clock of the node in this process, in milliseconds since 1970.
    #[doc(hidden)]
    #[must_use]
    pub fn local_ms(&self) -> Option<u64> {
        Some(self.shared.local.as_ref()?.now_ms())
    }

    /// Sends a request to all nodes at the same time. Returns the answer of each.
    pub(crate) async fn ask_each<'a>(
        &self,
        topology: &'a Topology,
        request: &Request,
    ) -> Vec<(&'a NodeInfo, Result<NodeAnswer, ClientError>)> {
        let (shared, patience) = (&self.shared, self.shared.options.status_patience);
        let deadline = deadline(patience);
        let ask = |info: &'a NodeInfo| {
            let policy = RequestPolicy { only_node: Some(info.id), ..shared.policy(deadline, patience) };
            async move { (info, shared.run(policy, request.clone()).await) }
        };
        join_all(topology.nodes.iter().map(ask)).await
    }

    /// Uses another certificate of the same client for new connections. The client replaces open
    /// connections as they grow old, so no request fails or waits.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if the certificate belongs to another client. The client then
    /// keeps the one that it has.
    pub fn renew(&self, tls: Tls) -> Result<(), ClientError> {
        self.shared.pool.renew(tls).map_err(|error| ClientError::Configuration { why: error.to_string() })
    }

    /// Returns the options of the client.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.shared.options
    }
}

/// The state that all clones of a client share. Its locks are never held across an `await`.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) pool: Arc<Pool>,
    /// The node in this process, if there is one.
    pub(crate) local: Option<Arc<dyn LocalNode>>,
    /// The position at which this client begins among equal members. It is random, so that clients
    /// spread over the members and each one stays with its own.
    pub(crate) rotation: usize,
    pub(crate) zone: Option<OwnZone>,
    pub(crate) session: SessionId,
    /// One permit for each request in flight.
    pub(crate) permits: Semaphore,
    pub(crate) large_writes: LargeWrites,
    namespaces: Mutex<BTreeMap<NamespaceName, Arc<SharedNamespace>>>,
    topology: Mutex<Option<Arc<Topology>>>,
    /// Counts the fetched topologies. If many requests need a new one, only one of them fetches it.
    fetches: AtomicU64,
    fetching: Semaphore,
    random: Mutex<ChaCha8Rng>,
}

impl Shared {
    /// Checks the settings of a builder. This sends nothing.
    pub(crate) fn new(builder: Builder) -> Result<Shared, ClientError> {
        let Builder { endpoints, tls, network, transport, seed, options, local, zone } = builder;
        options.check()?;
        let wrong = |why: &str| ClientError::Configuration { why: why.into() };
        if endpoints.is_empty() && local.is_none() {
            return Err(wrong("no endpoints are set; give at least one HOST:PORT"));
        }
        for endpoint in &endpoints {
            check_address(endpoint).map_err(|error| wrong(&error.to_string()))?;
        }
        let tls = tls.ok_or_else(|| wrong("no certificates are set"))?;
        let mut random = match seed {
            Some(seed) => ChaCha8Rng::seed_from_u64(seed),
            None => ChaCha8Rng::from_os_rng(),
        };
        let seed = seed.map(|_| random.next_u64());
        let connector = Connector::with(tls, network, transport, seed);
        let session = SessionId(u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()));
        Ok(Shared {
            zone: zone.map(OwnZone::new),
            local: local.as_ref().map(|(_, node)| node.clone()),
            pool: Arc::new(Pool::new(connector, &endpoints, local)),
            session,
            rotation: random.next_u32() as usize,
            permits: Semaphore::new(options.in_flight),
            large_writes: LargeWrites::new(options.write_bytes),
            namespaces: Mutex::default(),
            topology: Mutex::default(),
            fetches: AtomicU64::new(0),
            fetching: Semaphore::new(1),
            random: random.into(),
            options,
        })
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
    pub(crate) fn default_policy(&self) -> RequestPolicy<'static> {
        self.policy(deadline(self.options.timeout), self.options.timeout)
    }

    pub(crate) async fn run(&self, policy: RequestPolicy<'_>, request: Request) -> Result<NodeAnswer, ClientError> {
        RequestRun::new(self, policy, request).run().await
    }

    pub(crate) fn random_number(&self) -> u64 {
        self.random.lock().next_u64()
    }

    /// Returns the pause before a round of retries.
    pub(crate) fn backoff(&self, round: u32) -> Duration {
        let mut random = self.random.lock();
        backoff(round, self.options.backoff_min, self.options.backoff_max, &mut *random)
    }

    /// Returns the pause during a change of a namespace.
    pub(crate) fn short_pause(&self, delays: u32) -> Duration {
        short_pause(delays, &mut *self.random.lock())
    }

    /// Returns the state of a namespace.
    fn namespace(&self, name: &NamespaceName) -> Arc<SharedNamespace> {
        let mut namespaces = self.namespaces.lock();
        if let Some(namespace) = namespaces.get(name) {
            return namespace.clone();
        }
        // The clients of a service can invent any number of names.
        if namespaces.len().is_multiple_of(1024) {
            namespaces.retain(|_, namespace| !namespace.is_unused());
        }
        let namespace = Arc::new(SharedNamespace::new(name.clone()));
        if let Some(topology) = self.topology() {
            let entries = topology.namespaces.iter().filter(|info| info.name == *name);
            entries.for_each(|info| namespace.with(|state| state.learn_entry(info)));
        }
        namespaces.insert(name.clone(), namespace.clone());
        namespace
    }

    /// Returns the state of the catalog's namespace, whose leader answers administration fastest.
    pub(crate) fn system(&self) -> Option<Arc<SharedNamespace>> {
        NamespaceName::new(NamespaceName::SYSTEM).ok().map(|name| self.namespace(&name))
    }

    /// Returns the id of the namespace that had a name in the latest topology.
    pub(crate) fn namespace_id(&self, name: &NamespaceName) -> Option<NamespaceId> {
        self.topology()?.namespaces.iter().find(|info| info.name == *name).map(|info| info.id)
    }

    pub(crate) fn topology(&self) -> Option<Arc<Topology>> {
        self.topology.lock().clone()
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
        let deadline = deadline.min(Instant::now() + TOPOLOGY_TIMEOUT);
        let before = self.fetches.load(SeqCst);
        let Ok(Ok(_permit)) = timeout_at(deadline, self.fetching.acquire()).await else { return };
        if self.fetches.load(SeqCst) == before
            && let Err(error) = self.fetch_topology(self.policy(deadline, TOPOLOGY_TIMEOUT)).await
        {
            tracing::debug!(%error, "cannot fetch the cluster's topology");
        }
    }

    pub(crate) async fn fetch_topology(&self, policy: RequestPolicy<'_>) -> Result<Arc<Topology>, ClientError> {
        let (topology, from) = match self.run(policy, Request::Topology).await? {
            NodeAnswer { response: Response::Topology(topology), from } => (Arc::new(topology), from.node),
            other => return Err(unexpected(&other)),
        };
        // Earlier releases know no zones. The client then has no preference.
        let briefly = RequestPolicy {
            favourite: Some(from),
            deadline: policy.deadline.min(deadline(TOPOLOGY_TIMEOUT)),
            ..policy
        };
        if let Some(zone) = &self.zone
            && let Ok(NodeAnswer { response: Response::Nodes(nodes), .. }) = self.run(briefly, Request::Nodes).await
        {
            zone.learn(&nodes);
        }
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

/// Returns the error for an answer of the wrong kind.
pub(crate) fn unexpected(answer: &NodeAnswer) -> ClientError {
    let what = format!("{:?}", answer.response).chars().take(80).collect();
    ClientError::Unexpected { from: answer.from.address.to_string(), what }
}
