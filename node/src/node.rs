//! The composition root: [`Node::start`] connects a configuration and the parts of a machine to a
//! running node.

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    panic::AssertUnwindSafe,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duet_engine_eventual::{EventualEngine, Handle as EventualHandle};
use duet_engine_strong::{Handle as StrongHandle, Offload, StrongEngine};
use duet_proto::{
    Answer, Boot, Build, CopyProgress, DataRequest, DiskId, Epoch, Error, NamespaceId, NamespaceInfo, NamespaceName,
    NamespaceStatus, NodeId, NodeStatus, Problem, ProblemKind, Process, Request, Response, founding::ClusterIdentity,
    recovery::Generation,
};
use duet_router::{Router, Sensors, View};
use duet_routing::ClientError;
use duet_store::{
    Committer, Copies, DiskGuard, DiskLatencies, Feeds, NodeClock, NodeIdentity, Store, StoreError, WallClock,
    open_node, pausable, stored_size,
};
use duet_transport::{Calendar, CertificateAuthority, Endpoint, Network, Peers, TimeSource, Tls};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared, join},
};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    anchor::Downtime,
    certificates::Certificates,
    clocks,
    config::Resolved,
    contacts::{self, Contacts},
    daemon::{COMMIT, VERSION},
    disk_history, identity,
    metrics::{Backlog, Busy, CountedRequest, Deferred, Drivers, Durable, Metrics, Placement, Pressure, Seen, Teams},
    outage::{self, LastContact},
    quic, scrub,
    service::{Forwarder, Service, Turns},
    settings::{self, Settings},
    signals, signer,
    slow_requests::SlowRequests,
    uplink::Uplink,
    wiring,
};

/// If one sync takes longer than this, the node is sick: clients should use a better one, but a restart is too early.
const SLOW_DISK_TIME: Duration = Duration::from_secs(2);
/// A node that has found no majority in this time after its start is cut off, and serves what it can.
const STARTS_ALONE: Duration = Duration::from_secs(3);
/// The greatest number of late writes that the metrics count for one namespace.
const MAX_LATE_COUNTED: usize = 10_000;
/// The time for which metrics and the status line wait for the engines.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of tasks among which an engine divides its namespaces. With more, idle ones would cost more.
const DRIVERS: usize = 8;
const DISOWNED: &str =
    "another node disputes that this machine has the present data of its node; see the logs of both";

/// The surroundings of a node, from a machine or from a simulation.
pub struct Parts {
    /// The open store.
    pub store: Arc<dyn Store>,
    /// The committer of the store.
    pub committer: Committer,
    /// The network.
    pub network: Arc<dyn Network>,
    /// The wall clock.
    pub wall: Arc<dyn WallClock>,
    /// The node's certificate.
    pub tls: Tls,
    /// If the node is a site, the certificate that its centre has issued.
    pub site_tls: Option<Tls>,
    /// The seed for all randomness. Each start needs another one. `None` takes randomness from the
    /// system.
    pub seed: Option<u64>,
    /// The size of the pieces in which a log is cut once all members have them, in bytes. `None`
    /// means the usual size, which is larger than everything that a simulation writes.
    pub log_piece_bytes: Option<u64>,
    /// The number of tasks among which an engine divides its namespaces. `None` means the usual number.
    pub drivers: Option<usize>,
    /// When strong namespaces apply their entries in a second task. `None` means never.
    pub offload: Option<Offload>,
    /// The build that the node reports to the cluster. Simulations also run earlier builds.
    pub build: Build,
    /// A bug that the simulation must find. It has an effect only in development builds.
    pub planted: Option<crate::Planted>,
}

/// The reason why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store belongs to another node, is damaged, or has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The endpoint did not start.
    #[error(transparent)]
    Endpoint(#[from] duet_transport::StartError),
    /// The forwarder did not start.
    #[error(transparent)]
    Forwarder(#[from] ClientError),
}

/// A running node. Clones share it. It runs until [`Node::stop`] or [`Node::kill`]; dropping it
/// does not stop it.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    config: Resolved,
    boot: Boot,
    started: Instant,
    store: Arc<dyn Store>,
    committer: Committer,
    clock: Arc<NodeClock>,
    last_contact: LastContact,
    downtime: Downtime,
    disk: DiskGuard,
    disks: Arc<DiskLatencies>,
    feeds: Arc<Feeds>,
    copies: Arc<Copies>,
    slow_requests: Arc<SlowRequests>,
    endpoint: Endpoint,
    strong: StrongHandle,
    eventual: EventualHandle,
    router: Router,
    metrics: Metrics,
    certificates: Certificates,
    uplink: Option<Arc<Uplink>>,
    contacts: Contacts,
    site_turns: Turns,
    /// Set at the start. It refers to the node, so it is made after it.
    forwarder: OnceLock<Forwarder>,
    stopping: AtomicBool,
    /// Completes when the transport has received all messages of the engines.
    engines_drained: Shared<oneshot::Receiver<()>>,
    failure: OnceLock<String>,
    /// The callers of [`Node::failed`] that wait for the first failure.
    watchers: Mutex<Vec<oneshot::Sender<String>>>,
    tasks: Mutex<JoinSet<()>>,
}

/// A reference to a node that does not keep it alive.
#[derive(Clone)]
pub(crate) struct WeakNode {
    inner: Weak<Inner>,
    id: NodeId,
}

impl fmt::Debug for WeakNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WeakNode").field(&self.id).finish()
    }
}

impl WeakNode {
    pub(crate) fn upgrade(&self) -> Result<Node, Error> {
        let stopped = || Error::Unavailable { node: self.id, why: "it has stopped".into() };
        self.inner.upgrade().map(|inner| Node { inner }).ok_or_else(stopped)
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Returns whether the node has a link to another one.
    pub(crate) fn hears(&self, other: NodeId) -> bool {
        self.upgrade().is_ok_and(|node| node.endpoint().peers().hears(other))
    }
}

impl Sensors for WeakNode {
    fn refuses(&self, chain: &[bytes::Bytes]) -> bool {
        let Some(node) = self.inner.upgrade() else { return false };
        let chain = Vec::from_iter(chain.iter().map(|der| der.to_vec().into()));
        // The transport learns of a revoked key a moment after the catalog.
        let key =
            chain.first().and_then(duet_transport::WebTls::public_key).map(duet_proto::enrolment::Fingerprint::of);
        let is_revoked = |key| node.router.view().enrolled.get(&key).is_some_and(|entry| entry.record.revoked);
        key.is_some_and(is_revoked) || node.endpoint.refused_keys().refuses(&chain)
    }

    fn belong_to(&self, cluster: &ClusterIdentity) {
        let Some(node) = self.inner.upgrade() else { return };
        node.endpoint.peers().belong_to(cluster);
        if let Some((forwarder, founding)) = node.forwarder.get().zip(cluster.founding.as_ref()) {
            forwarder.belong_to(founding);
        }
    }

    fn fence(&self, generation: &Generation) {
        let Some(node) = self.inner.upgrade() else { return };
        node.endpoint.fence(generation);
        node.forwarder.get().inspect(|forwarder| forwarder.fence(generation));
    }

    fn forward(&self, request: DataRequest, timeout: Duration) -> BoxFuture<'static, Result<Answer, Error>> {
        let node = self.upgrade();
        Box::pin(async move {
            let node = node?;
            match node.forwarder()?.send(None, &Request::Data(request), timeout).await? {
                Response::Data(answer) => Ok(answer),
                _ => Err(Error::Internal { node: node.config().node, why: "an operation has another answer".into() }),
            }
        })
    }

    fn connected(&self) -> Vec<NodeId> {
        self.inner.upgrade().map(|node| node.endpoint.peers().connected()).unwrap_or_default()
    }

    fn free(&self) -> u64 {
        self.inner.upgrade().map_or(0, |node| node.disk.spare())
    }

    fn problems(&self) -> Vec<Problem> {
        match self.upgrade() {
            Ok(node) => node.problems(),
            Err(_) => vec![Problem::new(ProblemKind::Stopping, "stopping")],
        }
    }

    fn requests(&self) -> Vec<(NamespaceName, u64)> {
        let Some(node) = self.inner.upgrade() else { return Vec::new() };
        let view = node.router.view();
        let answered = node.metrics.requests.summary(|name| view.namespace(name).is_some());
        answered.into_iter().map(|answered| (answered.namespace, answered.took.iter().sum())).collect()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("node", &self.inner.config.node).field("boot", &self.inner.boot).finish()
    }
}

impl Node {
    /// Starts a node. It binds the store to this node and counts the start, both durably. Then it
    /// opens its port and its replicas, and follows the catalog. It accepts clients when this returns;
    /// [`Node::ready`] says when it can serve them.
    ///
    /// # Errors
    /// [`StartError`]. Nothing is left running then.
    pub async fn start(config: Resolved, parts: Parts) -> Result<Node, StartError> {
        let Parts { store, committer, network, wall, tls, seed, log_piece_bytes, drivers, build, .. } = parts;
        let owner = NodeIdentity { cluster: config.cluster.clone(), node: config.node };
        let start = open_node(&*store, &owner, DiskId(seed.unwrap_or_else(rand::random)), &build)?;
        let boot = start.boot;
        let mut known_disk = settings::disk(start.disk, &store);
        known_disk.generation.clone_from(&start.generation);
        // The router tells it, once it has read the catalog.
        known_disk.cluster = None;
        let process = Process { boot, word: seed.unwrap_or_else(rand::random) };
        disk_history::continue_with(&*store, process, &mut known_disk)?;
        let known_disk = settings::plant_disk(known_disk, parts.planted);
        let mut settings = Settings::new(&config, start, &build, process, seed);
        if seed.is_some() {
            // A simulation repeats every byte.
            settings.router.secret = duet_router::Secret::default();
        }
        settings.strong.offload = parts.offload;
        settings.strong.piece_bytes = log_piece_bytes.unwrap_or(settings.strong.piece_bytes);
        let mut settings = if cfg!(debug_assertions) { settings.plant(parts.planted) } else { settings };
        let clock = NodeClock::new(wall, config.timing.clock_drift_ms);
        clock.start_comparing(&clocks::others(&config, &View::default()));
        let last_contact = LastContact::load(&*store, &clock)?;
        settings::plant_clock(&clock, parts.planted);
        let disk = DiskGuard::new(store.clone(), config.disk.reserve_bytes);
        let dates = clock.clone();
        let tls = tls.with_calendar(Calendar::new(move || dates.present()));
        let uplink = parts.site_tls.zip(config.centre.as_ref()).map(|(own, centre)| {
            let own = own.with_calendar(tls.calendar().clone());
            Arc::new(Uplink::new(own, centre.addresses.clone(), network.clone(), seed))
        });
        if let Some(uplink) = &uplink {
            clock.await_centre();
            settings.router.uplink = Some(uplink.clone());
        }
        let contacts = Contacts::load(&*store)?;
        let certificates = Certificates::new(&tls, clock.clone());
        let time = clock.clone();
        let time = TimeSource::with_steps(move || (time.now_ms(), time.steps()));
        let endpoint = settings::endpoint(&config, tls.clone(), seed, network.clone(), build, process, time);
        let endpoint = Endpoint::with_disk(endpoint, known_disk)?;
        let settings = settings.follow(endpoint.peers().round_trips());
        let disks = settings.strong.disks.clone();
        let feeds = settings.strong.feeds.clone();
        let copies = settings.strong.copies.clone();
        let throttle = settings.strong.throttle.clone();
        feeds.load(&*store, boot)?;
        let drivers = drivers.unwrap_or(DRIVERS);
        let (link, strong_pumps) = wiring::strong(endpoint.peers(), drivers);
        let (strong, strong_driver) = StrongEngine::start(
            settings.strong,
            store.clone(),
            committer.clone(),
            clock.clone(),
            disk.clone(),
            link,
        )?;
        let (link, eventual_pumps) = wiring::eventual(endpoint.peers(), drivers);
        let (eventual, eventual_driver) = EventualEngine::start(
            settings.eventual,
            store.clone(),
            committer.clone(),
            clock.clone(),
            disk.clone(),
            link,
        );
        let (link, router_pump) = wiring::router(endpoint.peers());
        let (router, follow) = Router::start(
            settings.router,
            strong.clone(),
            eventual.clone(),
            clock.clone(),
            committer.clone(),
            link,
            follow_peers(endpoint.peers().clone()),
        );
        // A node that has founded its cluster alone may have got peers since.
        let others = clocks::others(&config, &router.view());
        let registered_at = router.view().nodes.get(&config.node).map(|entry| entry.record.address.clone());
        clock.start_comparing(&others);
        if uplink.is_none() {
            clock.set_steps(router.view().clock_steps());
        }
        let downtime = Downtime::load(&*store, &clock, &router)?;
        if others.is_empty() {
            clock.compare();
        }
        endpoint.peers().refuse_superseded(router.superseded_starts());
        let mut metrics = Metrics::new(VERSION, COMMIT, config.node.0, config.cluster.as_str());
        metrics.collect(Durable { store: store.clone(), committer: committer.clone() });
        metrics.collect(certificates.clone());
        metrics.collect(clocks::ClockMetrics(clock.clone()));
        let slow_requests = Arc::<SlowRequests>::default();
        metrics.collect(Pressure {
            slow_requests: slow_requests.clone(),
            throttle,
            answers: router.gate().answer_counts().clone(),
        });
        let of_moves = router.clone();
        metrics.collect(Placement(move || of_moves.metrics()));
        let of_conflicts = router.clone();
        metrics.collect(crate::metrics::Conflicts(move || of_conflicts.conflict_counts()));
        let of_teams = router.clone();
        metrics.collect(Teams(move || (of_teams.gate().counts(), of_teams.usage(None), of_teams.last_storage())));
        let engines = (strong.clone(), eventual.clone());
        metrics.collect(Busy(move || Drivers {
            strong: engines.0.busy_us(),
            strong_apply: engines.0.applying_us(),
            eventual: engines.1.busy_us(),
        }));
        let (draining, engines_drained) = oneshot::channel();
        let id = config.node;
        let node = Node {
            inner: Arc::new_cyclic(|inner| {
                let node = WeakNode { inner: inner.clone(), id };
                let of_sites = node.clone();
                metrics.collect(crate::metrics::Sites(move || {
                    let node = of_sites.upgrade().ok()?;
                    Some((node.contacts().list(&node.router().view()), node.uplink_status()))
                }));
                metrics.collect(Deferred(move || node.upgrade().ok().map(|node| node.backlog())));
                Inner {
                    started: Instant::now(),
                    boot,
                    store,
                    committer,
                    clock,
                    disk,
                    disks,
                    feeds,
                    copies,
                    slow_requests,
                    endpoint,
                    strong,
                    eventual,
                    router,
                    metrics,
                    certificates,
                    uplink,
                    contacts,
                    site_turns: Turns::default(),
                    forwarder: OnceLock::new(),
                    stopping: AtomicBool::new(false),
                    engines_drained: engines_drained.shared(),
                    failure: OnceLock::new(),
                    watchers: Mutex::default(),
                    tasks: Mutex::default(),
                    last_contact,
                    downtime,
                    config,
                }
            }),
        };

        let forwarder = Forwarder::new(node.downgrade(), tls, network, seed, node.config().site.zone.clone())?;
        node.inner.forwarder.get_or_init(|| forwarder);
        node.inner.router.set_sensors(node.downgrade());
        let engines = async move {
            join(strong_pumps, eventual_pumps).await;
            drop(draining);
        };
        node.run("the connections to the peers", join(engines, router_pump).map(|_| "it ended unexpectedly".into()));
        node.run("the strong engine", strong_driver.map(|()| "it ended unexpectedly".into()));
        node.run("the eventual engine", eventual_driver.map(|error| error.to_string()));
        node.run("the router", follow.map(|error| error.to_string()));
        node.run("the cluster's feature level", keep_out_old_builds(node.clone()));
        node.run("the comparison of clocks", clocks::compare(node.clone()));
        node.run("the record of the time", outage::keep_times(node.clone()));
        node.run("the record of the peers' disks", disk_history::keep_positions(node.clone()));
        node.run("the report of a slow disk", signals::report_slow_disk(node.clone()));
        node.run("the node's identity", identity::stop_if_copied(node.clone()));
        node.run("the node's disk", identity::refuse_old_disk(node.clone()));
        node.run("the store", {
            let committer = node.inner.committer.clone();
            async move { committer.failed().await.to_string() }
        });
        node.run("the scrubber", scrub::run(node.inner.eventual.clone(), node.inner.config.timing.scrub));
        node.run("the revoked keys", refuse_revoked_keys(node.clone()));
        node.run("the record of the sites", contacts::keep(node.clone()));
        if let Some(uplink) = node.inner.uplink.clone() {
            node.run("the link to the centre", uplink.run());
        }

        if let Some(why) = identity::check_at_start(&node, registered_at).await {
            node.fail(format!("the node's identity: {why}"));
            return Ok(node);
        }
        node.run("the signer", signer::run(node.clone()).map(|()| "it ended unexpectedly".into()));
        node.run("the client service", quic::accept(node.clone()).map(|()| "it ended unexpectedly".into()));
        let address = node.inner.config.advertise.as_str();
        tracing::info!(node = node.inner.config.node.0, boot = boot.0, listen = %node.listen(), address, "serving");
        Ok(node)
    }

    /// Returns the address on which the node listens.
    #[must_use]
    pub fn listen(&self) -> std::net::SocketAddr {
        self.inner.endpoint.local_addr().unwrap_or(self.inner.config.listen)
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode { inner: Arc::downgrade(&self.inner), id: self.inner.config.node }
    }

    /// Returns the time of the node's clock, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.inner.clock.now_ms()
    }

    /// Returns whether the node has agreed with its peers on the time of the cluster.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.inner.clock.standing() == duet_store::Standing::Confirmed
    }

    /// Returns the URLs at which this node serves etcd's API for a namespace.
    pub(crate) fn etcd_urls(&self, namespace: &NamespaceName) -> Vec<String> {
        self.inner.config.etcd.as_ref().map(|settings| settings.urls(namespace)).unwrap_or_default()
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &Resolved {
        &self.inner.config
    }

    /// Checks that the node serves: a quorum knows of this start, the node has applied the catalog,
    /// and the catalog has a leader.
    ///
    /// A node that accepts eventual or deferred writes also counts as ready without a leader, also if it has started so.
    /// Otherwise a load balancer would leave out the nodes that still accept writes in a network partition.
    ///
    /// # Errors
    /// The missing condition.
    pub fn ready(&self) -> Result<(), String> {
        self.check(|problem| problem.unready)
    }

    /// Checks that the node is [ready](Node::ready), and on the side of the majority, whichever namespaces it has. A disruption
    /// budget must not count a node that is cut off.
    ///
    /// # Errors
    /// The missing condition.
    pub fn connected(&self) -> Result<(), String> {
        self.check(|problem| problem.unready || problem.kind == ProblemKind::NoMajority)
    }

    /// Checks that the disk answers, the store accepts writes and all tasks run.
    ///
    /// # Errors
    /// The part that has failed.
    pub fn healthy(&self) -> Result<(), String> {
        self.fault(DiskLatencies::HANGING).map_or(Ok(()), |problem| Err(problem.message))
    }

    /// Returns the reason if writes should go to another node, or to another member of a namespace.
    pub(crate) fn sickness(&self, namespace: Option<&NamespaceName>) -> Option<String> {
        self.disk_problem(namespace).filter(|problem| problem.unready).map(|problem| problem.message)
    }

    /// Returns the fault of the node or its disk. A disk that is only slow sends no clients away unless another node has a better one.
    fn disk_problem(&self, namespace: Option<&NamespaceName>) -> Option<Problem> {
        let problem = self.fault(SLOW_DISK_TIME)?;
        let view = self.router().view();
        let entry = namespace.and_then(|name| view.namespace(name));
        // A tie-breaker would send the clients back.
        let serves = |node: NodeId| {
            entry.is_none_or(|entry| entry.record.members.contains(&node))
                && !view.placement_of(node).site.tie_breaker
        };
        let waited = self.inner.committer.under_way();
        let mut others = self.endpoint().peers().connected().into_iter();
        let has_better = others.any(|node| serves(node) && self.disks().is_better(node, waited));
        Some(Problem { unready: has_better || self.healthy().is_err(), ..problem })
    }

    pub(crate) fn disks(&self) -> &DiskLatencies {
        &self.inner.disks
    }

    pub(crate) fn disk_latency(&self) -> Duration {
        self.inner.committer.latency()
    }

    /// Returns all problems of the node, the most basic one first. Readiness, the report and the placement driver follow
    /// this list.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        use ProblemKind::{Certificate, DiskFull, Memory, Stopping};
        let inner = &*self.inner;
        let found = [
            self.disk_problem(None),
            inner.stopping.load(Ordering::Relaxed).then(|| Problem::new(Stopping, "stopping")),
            self.is_disowned().then(|| Problem::new(ProblemKind::Other, DISOWNED)),
            inner.certificates.usable().err().map(|why| Problem::new(Certificate, why)),
            self.catalog_problem(),
            inner.disk.check().err().map(|_| Problem::new(DiskFull, "the disk is full")),
            inner.router.gate().memory_shortage().map(|why| Problem::new(Memory, why)),
            inner
                .router
                .gate()
                .answer_shortage()
                .map(|why| Problem { stops_writes: false, ..Problem::new(Memory, why) }),
            clocks::problem(&inner.clock),
        ];
        found.into_iter().flatten().chain(inner.router.problems()).collect()
    }

    fn check(&self, matters: fn(&Problem) -> bool) -> Result<(), String> {
        self.problems().into_iter().find(matters).map_or(Ok(()), |problem| Err(problem.message))
    }

    fn fault(&self, sync_limit: Duration) -> Option<Problem> {
        if let Some(why) = self.inner.failure.get() {
            return Some(Problem::new(ProblemKind::Failed, why));
        }
        let waited = self.inner.committer.under_way();
        let why = || format!("the disk has not completed a write for {} s", waited.as_secs());
        (waited > sync_limit).then(|| Problem::new(ProblemKind::SlowDisk, why()))
    }

    fn catalog_problem(&self) -> Option<Problem> {
        use ProblemKind::{NoMajority, Starting};
        let Some(group) = self.inner.strong.group(NamespaceId::SYSTEM, Epoch::FIRST) else {
            return Some(Problem::new(Starting, "waiting for the other nodes to admit this node"));
        };
        if let Some(why) = self.inner.router.level_obstacle() {
            return Some(Problem::new(Starting, why));
        }
        let is_registered = self.inner.router.ready();
        match group.leader {
            Some(_) if is_registered => None,
            Some(_) => Some(Problem::new(Starting, "reading the latest changes of the catalog")),
            None if (is_registered || self.inner.started.elapsed() >= STARTS_ALONE) && self.writes_alone() => {
                let problem = Problem::new(NoMajority, "the node does not reach a majority of the cluster");
                Some(Problem { unready: false, ..problem })
            }
            None => Some(Problem::new(NoMajority, "waiting until the catalog has a leader")),
        }
    }

    /// Returns whether the node accepts some writes without a majority.
    fn writes_alone(&self) -> bool {
        !self.inner.eventual.replicas().is_empty() || self.router().outboxes().iter().any(|outbox| outbox.accepts)
    }

    /// Returns whether the node knows a leader of the catalog.
    pub(crate) fn has_majority(&self) -> bool {
        self.inner.strong.leader(NamespaceId::SYSTEM, Epoch::FIRST).is_some_and(|(leader, _)| leader.is_some())
    }

    fn backlog(&self) -> Backlog {
        Backlog {
            now_ms: self.clock().latest_ms(),
            cut_off_since_ms: self.cut_off_since_ms(),
            outboxes: self.router().outboxes(),
        }
    }

    /// Returns the time of the last contact with a majority, if the node is cut off. An election is no outage.
    pub(crate) fn cut_off_since_ms(&self) -> Option<u64> {
        let voters =
            self.inner.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).filter(|group| group.leader.is_none())?.voters;
        let connected = self.endpoint().peers().connected();
        let reached =
            voters.iter().filter(|voter| **voter == self.config().node || connected.contains(voter)).count();
        (2 * reached <= voters.len() && self.inner.started.elapsed() >= STARTS_ALONE)
            .then(|| self.inner.last_contact.time_ms())
    }

    /// Returns the state of the link to the centre, if the node is a site.
    #[must_use]
    pub fn uplink_status(&self) -> Option<duet_proto::sites::UplinkStatus> {
        Some(self.inner.uplink.as_ref()?.status(self.router().site_copies()))
    }

    pub(crate) fn site_turns(&self) -> &Turns {
        &self.inner.site_turns
    }

    pub(crate) fn contacts(&self) -> &Contacts {
        &self.inner.contacts
    }

    pub(crate) fn downtime(&self) -> &Downtime {
        &self.inner.downtime
    }

    pub(crate) fn last_contact(&self) -> &LastContact {
        &self.inner.last_contact
    }

    pub(crate) fn committer(&self) -> &Committer {
        &self.inner.committer
    }

    /// Returns the reason if the node has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.inner.failure.get().cloned()
    }

    /// Waits for a failure that the node cannot recover from, and returns the reason. The node
    /// answers requests until it is killed.
    pub async fn failed(&self) -> String {
        let failed = {
            let mut watchers = self.inner.watchers.lock();
            if let Some(why) = self.inner.failure.get() {
                return why.clone();
            }
            let (tell, failed) = oneshot::channel();
            watchers.retain(|watcher| !watcher.is_closed());
            watchers.push(tell);
            failed
        };
        match failed.await {
            Ok(why) => why,
            // A sender is dropped without a value only if the node was dropped.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns the node's own status.
    pub async fn status(&self) -> NodeStatus {
        self.status_with(self.inner.router.status().await)
    }

    /// Returns the status within [`STATUS_TIMEOUT`], if necessary without the replicas. This
    /// happens while the store delays writes. Also returns whether the engines have answered.
    pub(crate) async fn status_at_once(&self) -> (NodeStatus, bool) {
        let replicas = timeout(STATUS_TIMEOUT, self.inner.router.status()).await;
        let answered = replicas.is_ok();
        (self.status_with(replicas.unwrap_or_default()), answered)
    }

    fn status_with(&self, namespaces: Vec<NamespaceStatus>) -> NodeStatus {
        let inner = &*self.inner;
        NodeStatus {
            node: inner.config.node,
            address: inner.config.advertise.clone(),
            version: VERSION.into(),
            boot: inner.boot,
            uptime_ms: inner.started.elapsed().as_millis() as u64,
            disk_free: inner.disk.free(),
            disk_full: inner.disk.check().is_err(),
            connected: inner.endpoint.peers().connected(),
            namespaces,
            expected: inner.config.expect.iter().map(|(name, mode)| (name.clone(), *mode)).collect(),
            certificates: inner.certificates.status(),
            answered: inner.metrics.requests.summary(|name| inner.router.view().namespace(name).is_some()),
        }
    }

    /// Uses other certificates from now on. Nothing restarts, and requests under way continue.
    ///
    /// # Errors
    /// If the certificates belong to another node. The node then keeps the previous ones.
    pub fn renew(&self, tls: &Tls) -> Result<(), duet_transport::StartError> {
        let tls = &tls.clone().with_calendar(self.calendar());
        self.inner.endpoint.renew(tls)?;
        self.inner.certificates.renewed(tls);
        if let Err(error) = self.forwarder().and_then(|forwarder| forwarder.renew(tls.clone())) {
            tracing::error!(%error, "the services for etcd clients and browsers keep the old certificate for other members");
        }
        Ok(())
    }

    /// Returns the source of the date by which this node checks certificates.
    pub(crate) fn calendar(&self) -> Calendar {
        self.inner.endpoint.tls().calendar().clone()
    }

    /// Lets the node issue certificates with an authority, or no longer.
    pub fn sign_with(&self, authority: Option<CertificateAuthority>) {
        self.inner.endpoint.accept_applicants(authority.is_some());
        self.inner.certificates.set_authority(authority);
    }

    /// Returns the service for clients.
    #[must_use]
    pub fn service(&self) -> Service<'_> {
        Service::new(self)
    }

    pub(crate) fn forwarder(&self) -> Result<&Forwarder, Error> {
        let starting = || Error::Unavailable { node: self.inner.config.node, why: "it is starting".into() };
        self.inner.forwarder.get().ok_or_else(starting)
    }

    /// Begins to count a request in the metrics.
    pub(crate) fn count_request(&self, request: &Request, arrived: Instant) -> CountedRequest<'_> {
        self.inner.metrics.count_request(request, arrived, |name| self.router().view().namespace(name).is_some())
    }

    pub(crate) fn slow_requests(&self) -> &SlowRequests {
        &self.inner.slow_requests
    }

    /// Returns the copies that this node sends as a leader, or receives as an eventual member.
    pub(crate) fn copies(&self) -> Vec<(NamespaceName, CopyProgress)> {
        let view = self.router().view();
        let named = |(id, progress)| view.by_id(id).map(|(name, _)| (name.clone(), progress));
        self.inner.copies.list().into_iter().filter_map(named).collect()
    }

    /// Returns the state of the certificates.
    pub(crate) fn certificates(&self) -> &Certificates {
        &self.inner.certificates
    }

    /// Returns the number of late writes on this node's disk for each namespace that has some, up
    /// to [`MAX_LATE_COUNTED`].
    fn late_waiting(&self) -> Vec<(NamespaceName, u64)> {
        let inner = &*self.inner;
        let count = |info: NamespaceInfo| {
            (info.name, inner.eventual.count_stashed(info.id, MAX_LATE_COUNTED).unwrap_or_default() as u64)
        };
        inner.router.topology().namespaces.into_iter().map(count).filter(|(_, waiting)| *waiting > 0).collect()
    }

    /// Returns the metrics in the OpenMetrics text format.
    ///
    /// # Errors
    /// If a metric cannot be formatted.
    pub async fn metrics(&self) -> Result<String, fmt::Error> {
        let inner = &*self.inner;
        let (status, _) = self.status_at_once().await;
        // Gossip remembers removed nodes for a day, and forgets silent ones after a day. The
        // metrics need the nodes of the catalog.
        let view = inner.router.view();
        let mut gossip = inner.eventual.alive();
        gossip.retain(|node, _| view.is_active(*node));
        if inner.config.gossip.is_some() {
            let others = inner.router.topology().nodes;
            for node in others.iter().filter(|node| node.boot > Boot(0) && node.id != inner.config.node) {
                gossip.entry(node.id).or_default();
            }
        }
        let frontiers = status.namespaces.iter().filter_map(|namespace| namespace.eventual.as_ref());
        let stamps = frontiers.flat_map(|eventual| &eventual.frontier).map(|(_, hlc)| hlc.millis());
        let stamped_ms = stamps.chain([inner.clock.now_ms()]).max().unwrap_or_default();
        let sizes = status.namespaces.iter().filter_map(|namespace| {
            let stored = stored_size(&*inner.store, namespace.id).ok()?;
            Some((namespace.id, stored.or((namespace.keys == 0).then_some(0))?))
        });
        inner.metrics.render(&Seen {
            ready: self.ready().is_ok(),
            disk_reserve: inner.disk.reserve(),
            hlc_drift_ms: inner.clock.steps().date_of(stamped_ms).saturating_sub(inner.clock.wall_ms()),
            catalog: &inner.router.topology().namespaces,
            late: &self.late_waiting(),
            status: &status,
            sizes: &sizes.collect(),
            strong: &inner.strong.metrics(),
            eventual: &inner.eventual.metrics(),
            switches: &inner.router.metrics(),
            gossip: &gossip,
            transport: &inner.endpoint.stats(),
        })
    }

    /// Returns the router, which knows the catalog and passes requests to the engines.
    #[must_use]
    pub fn router(&self) -> &Router {
        &self.inner.router
    }

    /// Stops cleanly: refuses new clients, hands over leaderships, answers running requests, lets
    /// the peers receive their data, makes everything durable and releases the store. Work that is
    /// not done by `deadline` is abandoned.
    pub async fn stop(&self, deadline: Instant) {
        let inner = &*self.inner;
        inner.stopping.store(true, Ordering::SeqCst);
        inner.endpoint.stop_accepting();
        self.dismiss_watchers();
        let orderly = async {
            tokio::join!(inner.strong.shutdown(), inner.eventual.shutdown());
            inner.engines_drained.clone().await.ok();
            inner.endpoint.shutdown().await;
            self.kill();
            inner.committer.stop().await;
            self.save_notes();
        };
        if timeout_at(deadline, orderly).await.is_err() {
            tracing::warn!("the clean stop exceeded its time limit (`timing.stop_ms`) and was aborted");
            self.kill();
        }
        inner.router.gate().close();
        if let Err(error) = inner.store.sync() {
            tracing::error!(%error, "the last sync of the store failed");
        }
    }

    /// Tells all waiting watchers their present positions, with which other nodes can continue.
    pub(crate) fn dismiss_watchers(&self) {
        self.inner.feeds.dismiss_watchers();
    }

    fn save_notes(&self) {
        let inner = &*self.inner;
        if self.router().level_obstacle().is_some() || inner.disk.check().is_err() {
            return;
        }
        let mut batch = inner.feeds.save(inner.boot);
        disk_history::save_positions(inner.endpoint.peers(), &mut batch);
        inner.contacts.save(&inner.router.view(), &mut batch);
        if let Err(error) = inner.store.write(batch) {
            tracing::warn!(%error, "cannot save the latest changes, so watchers may have to read everything again");
        }
    }

    /// Ends all tasks at once, as in a crash: no leadership is handed over, no request answered and
    /// no write synced.
    pub fn kill(&self) {
        self.inner.stopping.store(true, Ordering::SeqCst);
        self.inner.tasks.lock().abort_all();
    }

    /// Refuses a request if the node is stopping or refused by a peer, and a write if the node is sick.
    pub(crate) fn admit(&self, request: &Request) -> Result<(), Error> {
        let why = match self.inner.stopping.load(Ordering::Relaxed) {
            true => Some("it is stopping".into()),
            false if self.is_disowned() && (request.is_write() || request.data().is_some()) => Some(DISOWNED.into()),
            false => request.is_write().then(|| self.sickness(request.data().map(|data| &data.namespace))).flatten(),
        };
        why.map_or(Ok(()), |why| {
            Err(Error::Unavailable { node: self.inner.config.node, why: format!("{why}; use another node") })
        })
    }

    fn is_disowned(&self) -> bool {
        self.inner.endpoint.peers().is_doubted()
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.inner.endpoint
    }

    pub(crate) fn clock(&self) -> &Arc<NodeClock> {
        &self.inner.clock
    }

    pub(crate) fn counters(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Runs a task that must not end as long as the node runs. If it ends or panics, the node has
    /// failed.
    fn run(&self, name: &'static str, task: impl Future<Output = String> + Send + 'static) {
        let node = self.clone();
        let watched = async move {
            let why = AssertUnwindSafe(task).catch_unwind().await.unwrap_or_else(|_| "it panicked".into());
            if !node.inner.stopping.load(Ordering::SeqCst) {
                node.fail(format!("{name}: {why}"));
            }
        };
        self.inner.tasks.lock().spawn(pausable(watched));
    }

    fn fail(&self, why: String) {
        let mut watchers = self.inner.watchers.lock();
        if self.inner.failure.set(why.clone()).is_ok() {
            tracing::error!(why, "the node has failed");
            for watcher in watchers.drain(..) {
                let _ = watcher.send(why.clone());
            }
        }
    }
}

/// Makes the transport refuse peers whose build does not support the cluster's feature level. Ends
/// if this node's own build does not support it.
async fn keep_out_old_builds(node: Node) -> String {
    let peers = node.endpoint().peers().clone();
    let mut required = node.router().required_level();
    let follow = async {
        loop {
            peers.require(*required.borrow_and_update());
            if required.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! { biased; why = peers.outdated() => why, why = follow => why }
}

async fn refuse_revoked_keys(node: Node) -> String {
    match node.router().keys().follow_refused(|keys| node.endpoint().refuse_keys(keys)).await {}
}

/// Returns a function that gives the nodes and addresses of the catalog to the transport.
fn follow_peers(peers: Peers) -> impl FnMut(&BTreeMap<NodeId, Vec<String>>) + Send + 'static {
    let mut known: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    move |now| {
        for gone in known.keys().filter(|node| !now.contains_key(node)) {
            peers.forget(*gone);
        }
        for (node, addresses) in now {
            peers.set_any(*node, addresses.clone());
        }
        known.clone_from(now);
    }
}
