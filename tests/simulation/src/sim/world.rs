//! The nodes of a simulation with their disks, clocks and network, and the faults that the plan
//! causes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use duet_client::{Client, Namespace, NewNamespace};
use duet_engine_strong::Offload;
use duet_etcd::KvService;
use duet_front::{Access, Users};
pub use duet_node::Planted as Bug;
use duet_node::{Api, ApiUsers, Node, Parts, config::Resolved};
use duet_proto::{Build, ClusterName, GroupRole, Mode, NamespaceStatus, NodeId, Present, Role, Site, WayInBug};
use duet_store::{Committer, Uptime, WallClock, memory::MemoryStore};
use duet_transport::{
    Calendar, CertificateAuthority, Identity, Principal, Tls, Validity,
    enrolment::Dialer,
    sim::{Link, SimNet},
};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    RECOVERY,
    disks::Disks,
    lone_start::LoneStart,
    pauses::{PausableHost, Pauses},
    plan::{Fault, Plan},
    text,
    watch::Watch,
};

/// The port of all nodes.
const PORT: u16 = 7400;
/// The simulated Unix time at which a run begins, in milliseconds.
pub(super) const BEGIN_MS: i64 = 1_900_000_000_000;
/// The longest duration of a clean stop.
const STOP: Duration = Duration::from_secs(10);
/// The time between two checks of the replicas.
const LOOK: Duration = Duration::from_millis(50);

/// The etcd service of each running node, by machine.
pub(super) type EtcdServices = Arc<Mutex<BTreeMap<u32, Arc<KvService>>>>;
/// The same for the HTTP API.
pub(super) type HttpServices = Arc<Mutex<BTreeMap<u32, Arc<Api>>>>;

/// A running simulation.
pub struct World {
    /// The network.
    pub net: SimNet,
    began: Instant,
    /// The offset of a clock that is right.
    ahead_ms: i64,
    pub(super) rng: ChaCha8Rng,
    cluster: ClusterName,
    pub(super) authority: CertificateAuthority,
    founders: BTreeMap<NodeId, String>,
    pub(super) machines: BTreeMap<u32, Machine>,
    pub(super) clients: u32,
    watch: Watch,
    pub(super) calm: Link,
    zones: &'static str,
    dead_after: Option<Duration>,
    sync: Duration,
    /// The duration of a sync on the machines with a slow disk.
    slow_disks: Arc<Mutex<BTreeMap<u32, Duration>>>,
    /// The machines whose disk returns errors until their next start.
    pub(super) failing_disks: BTreeSet<u32>,
    /// The machines with damaged records. Their replicas and nodes may stop.
    pub(super) damaged_disks: BTreeSet<u32>,
    pub(super) pauses: Pauses,
    pub(super) planted: Option<Bug>,
    disks: Disks,
    etcd: EtcdServices,
    pub(super) http: HttpServices,
    pub(super) lone_start: LoneStart,
    /// The task of [`LoneStart::observe`] for each running node that has restarted, by machine.
    observers: BTreeMap<u32, JoinSet<()>>,
}

/// A host: the parts that survive a crash, and its node while that runs.
pub(super) struct Machine {
    /// The identity of its node. A copy has that of another machine.
    identity: NodeId,
    /// The founders in its configuration.
    founders: BTreeMap<NodeId, String>,
    pub(super) disk: Arc<MemoryStore>,
    pub(super) tls: Tls,
    pub(super) clock: Arc<Clock>,
    pub(super) node: Option<Node>,
    starts: u64,
    build: Build,
}

/// A wall clock. It follows tokio's time with an offset that faults change, and with a small error
/// in its rate.
pub(super) struct Clock {
    began: Instant,
    pub(super) offset_ms: AtomicI64,
    /// The offset that it gets when the machine starts again.
    pub(super) ahead_at_start_ms: AtomicI64,
    /// How much too fast it is, in millionths.
    drift_ppm: AtomicI64,
    /// Whether the machine keeps running while its node is down.
    pub(super) tells_uptime: AtomicBool,
    /// Whether a time service vouches for the clock, even if it is wrong.
    pub(super) is_synchronized: AtomicBool,
}

impl Clock {
    fn new(began: Instant, ahead_ms: i64) -> Arc<Clock> {
        Arc::new(Clock {
            began,
            offset_ms: ahead_ms.into(),
            ahead_at_start_ms: ahead_ms.into(),
            drift_ppm: 0.into(),
            tells_uptime: false.into(),
            is_synchronized: true.into(),
        })
    }
}

impl WallClock for Clock {
    fn now_ms(&self) -> u64 {
        let elapsed = i64::try_from(self.began.elapsed().as_millis()).unwrap_or(i64::MAX);
        let drift = elapsed.saturating_mul(self.drift_ppm.load(Ordering::Relaxed)) / 1_000_000;
        u64::try_from(BEGIN_MS + elapsed + drift + self.offset_ms.load(Ordering::Relaxed)).unwrap_or_default()
    }

    fn uptime(&self) -> Option<Uptime> {
        let ms = self.began.elapsed().as_millis() as u64;
        self.tells_uptime.load(Ordering::Relaxed).then(|| Uptime { boot: "first".into(), ms })
    }

    fn is_synchronized(&self) -> bool {
        self.is_synchronized.load(Ordering::Relaxed)
    }
}

/// The part of a fault that has to be undone later.
#[derive(Debug)]
pub(super) enum Undo {
    Restart(u32),
    Power(Vec<u32>),
    Reopen { side: Vec<u32>, one_way: bool },
    Calm,
    FastDisk(u32),
    EmptyDisk(u32),
    Reboot(u32),
    Resume(u32),
    SetClocksRight,
}

impl World {
    /// Without jitter, packets stay in order.
    pub(super) const ORDERED_LINK: Link =
        Link { delay: Link::CALM.delay.start..Link::CALM.delay.start, ..Link::CALM };

    /// Starts all nodes of a plan.
    ///
    /// # Errors
    /// If a node does not start.
    pub async fn start(plan: &Plan, planted: Option<Bug>) -> Result<World, String> {
        World::start_at(plan, planted, Instant::now(), 0).await
    }

    /// Starts another cluster with a network of its own. Its clocks show a minute later than those of this one.
    pub(super) async fn successor(&self, plan: &Plan) -> Result<World, String> {
        World::start_at(plan, self.planted, self.began, 60_000).await
    }

    async fn start_at(plan: &Plan, planted: Option<Bug>, began: Instant, ahead_ms: i64) -> Result<World, String> {
        if planted.is_some() && !cfg!(debug_assertions) {
            return Err("bugs are planted only in development builds".into());
        }
        WayInBug::plant(if let Some(Bug::WayIn(bug)) = planted { Some(bug) } else { None });
        let cluster = ClusterName::new("sim").map_err(|e| e.to_string())?;
        let mut authority = CertificateAuthority::from_seed(&cluster, plan.seed).map_err(|e| e.to_string())?;
        let net = SimNet::new(plan.seed);
        let calm = Link {
            delay: plan.delay.0..plan.delay.1,
            loss: f64::from(plan.loss_permille) / 1000.0,
            duplicate: f64::from(plan.duplicate_permille) / 1000.0,
            reorder: f64::from(plan.reorder_permille) / 1000.0,
            bottleneck: plan.bottleneck,
        };
        net.set_default(calm.clone());
        let build = plan.build();
        let founders = first_nodes(plan.nodes);
        let (mut machines, disks) = (BTreeMap::new(), Disks::default());
        for id in 1..=plan.nodes {
            let tls = tls(&mut authority, &cluster, Principal::Node(NodeId(id)))?;
            let clock = Clock::new(began, ahead_ms);
            let disk = MemoryStore::new();
            disks.put(NodeId(id), disk.clone());
            let (identity, build) = (NodeId(id), build.clone());
            let founders = founders.clone();
            machines.insert(id, Machine { identity, founders, disk, tls, clock, node: None, starts: 0, build });
        }
        let rng = ChaCha8Rng::seed_from_u64(plan.seed ^ 0x5eed);
        let sync = plan.sync;
        let mut world = World {
            net,
            began,
            ahead_ms,
            rng,
            cluster,
            authority,
            founders,
            machines,
            clients: plan.clients,
            watch: Watch::default(),
            calm,
            sync,
            zones: plan.zones,
            dead_after: plan.dead_after,
            slow_disks: Arc::default(),
            failing_disks: BTreeSet::new(),
            damaged_disks: BTreeSet::new(),
            pauses: Pauses::default(),
            planted,
            disks,
            etcd: EtcdServices::default(),
            http: HttpServices::default(),
            lone_start: LoneStart::default(),
            observers: BTreeMap::new(),
        };
        for id in 1..=plan.nodes {
            world.boot(id).await?;
        }
        Ok(world)
    }

    /// Returns a function that returns the simulated microseconds since the beginning of the run.
    pub fn clock(&self) -> impl Fn() -> i64 + Send + Sync + Clone + 'static {
        let began = self.began;
        move || i64::try_from(began.elapsed().as_micros()).unwrap_or(i64::MAX)
    }

    /// Returns the true date of the simulation.
    pub(super) fn calendar(&self) -> Calendar {
        let clock = Clock::new(self.began, self.ahead_ms);
        Calendar::new(move || Present::at(clock.now_ms()))
    }

    /// Returns a right clock for a machine outside of the cluster.
    pub(super) fn new_clock(&self) -> Arc<Clock> {
        Clock::new(self.began, self.ahead_ms)
    }

    /// Returns the dialer of enrolment on a host with a right clock.
    pub(super) fn dialer(&self, host: IpAddr) -> Dialer {
        Dialer { network: Arc::new(self.net.host(host)), seed: Some(1), calendar: self.calendar() }
    }

    /// Returns a client on a host of its own.
    ///
    /// # Errors
    /// If it has no certificate, or its settings are refused.
    pub async fn client(&mut self, number: u32, role: Role) -> Result<Client, String> {
        let name = format!("client-{number}");
        let tls = tls(&mut self.authority, &self.cluster, Principal::Client { name, role })?;
        self.client_with(number, tls).await
    }

    /// Connects a client that has its certificate already.
    pub(super) async fn client_with(&mut self, number: u32, tls: Tls) -> Result<Client, String> {
        // Every other client knows a zone.
        let zone = self.zones.chars().cycle().nth(number as usize / 2).filter(|_| number.is_multiple_of(2));
        let builder = zone
            .and_then(|zone| zone.to_string().parse().ok())
            .into_iter()
            .fold(Client::builder(), duet_client::Builder::zone);
        let tls = tls.with_calendar(self.calendar());
        let host = self.net.host(client_address(number));
        builder
            .endpoints(self.founders.values().cloned())
            .tls(tls)
            .network(Arc::new(host))
            .seed(self.rng.random())
            .timeout(Duration::from_secs(4))
            .connect()
            .await
            .map_err(|error| format!("client {number} cannot connect: {error}"))
    }

    /// Creates a namespace with client 1, an administrator. Returns that client, and the namespace for it.
    pub(super) async fn create(&mut self, name: &str, new: NewNamespace) -> Result<(Client, Namespace), String> {
        let client = self.client(1, Role::Admin).await?;
        let created = client.admin().timeout(RECOVERY).create_namespace(name, new).await;
        created.map_err(|error| format!("create {name}: {error}"))?;
        let namespace = client.namespace(name).map_err(text)?;
        Ok((client, namespace))
    }

    pub(super) async fn boot(&mut self, id: u32) -> Result<(), String> {
        let seed: u64 = self.rng.random();
        let Some(machine) = self.machines.get_mut(&id).filter(|machine| machine.node.is_none()) else {
            return Ok(());
        };
        let mut config =
            Resolved::in_memory(machine.identity, self.cluster.clone(), address(id), machine.founders.clone());
        config.timing.dead_after = self.dead_after.unwrap_or(config.timing.dead_after);
        if let Some(zone) = self.zones.chars().cycle().nth(id as usize - 1) {
            config.site = Site { zone: zone.to_string().parse().ok(), tie_breaker: zone == 't' };
        }
        if machine.starts > 0 {
            // A machine asks a time server when it starts, but the answer can be wrong.
            let ahead_ms = machine.clock.ahead_at_start_ms.swap(self.ahead_ms, Ordering::Relaxed);
            machine.clock.offset_ms.store(ahead_ms, Ordering::Relaxed);
        }
        machine.starts += 1;
        let (usual, slow_disks) = (self.sync, self.slow_disks.clone());
        let sync = move || slow_disks.lock().get(&id).copied().unwrap_or(usual);
        // Half of the nodes work as if they had several threads.
        let parallel = seed & 4 != 0;
        let pause = self.pauses.of(id);
        let parts = Parts {
            site_tls: None,
            store: machine.disk.clone(),
            committer: Committer::start_task(machine.disk.clone(), sync).submitters_write(parallel),
            network: Arc::new(PausableHost { host: self.net.host(address(id).ip()), pause: pause.clone() }),
            wall: machine.clock.clone(),
            tls: machine.tls.clone(),
            seed: Some(seed),
            log_piece_bytes: Some(1 << 10),
            // Nodes with different numbers understand each other.
            drivers: Some(1 + (seed % 4) as usize),
            offload: parallel.then(|| Offload { bytes: 0, delay: Duration::from_millis(seed >> 3 & 7) }),
            build: machine.build.clone(),
            planted: self.planted,
        };
        let node = match pause.run(Node::start(config, parts)).await {
            Ok(node) => node,
            Err(_) if self.damaged_disks.contains(&id) => return Ok(()),
            Err(error) => return Err(format!("node {id} did not start: {error}")),
        };
        node.sign_with(Some(CertificateAuthority::load(self.authority.cert(), &self.authority.key()).map_err(text)?));
        self.etcd.lock().insert(id, Arc::new(KvService::new(node.host())));
        let users = Arc::new(Users::new(Access::default()));
        self.http.lock().insert(id, Api::new(&node, users, ApiUsers::default(), Some(!seed)));
        if machine.starts > 1 {
            self.observers.entry(id).or_default().spawn(self.lone_start.clone().observe(node.clone()));
        }
        machine.node = Some(node);
        Ok(())
    }

    /// Starts a new machine with an empty disk, for a node that was added to the cluster.
    pub(super) async fn add(&mut self, id: u32, identity: NodeId) -> Result<(), String> {
        let tls = tls(&mut self.authority, &self.cluster, Principal::Node(identity))?;
        self.add_with(id, tls).await
    }

    /// The same for a node that has its certificate.
    pub(super) async fn add_with(&mut self, id: u32, tls: Tls) -> Result<(), String> {
        let identity = tls.identity().node_id().ok_or("the certificate is not for a node")?;
        let (disk, clock, build) = (MemoryStore::new(), Clock::new(self.began, 0), Build::new("new"));
        self.disks.put(identity, disk.clone());
        let founders = self.founders.clone();
        self.machines.insert(id, Machine { identity, founders, disk, tls, clock, node: None, starts: 0, build });
        self.boot(id).await
    }

    /// Founds another cluster on the first machines, with empty disks and the same name and authority. New clients use that one.
    pub(super) async fn found_again(&mut self, nodes: u32) -> Result<(), String> {
        self.founders = first_nodes(nodes);
        self.watch = Watch::default();
        for id in 1..=nodes {
            self.add(id, NodeId(id)).await?;
        }
        Ok(())
    }

    /// Returns etcd's API of the nodes.
    pub(super) fn etcd(&self) -> EtcdServices {
        self.etcd.clone()
    }

    /// Starts a machine from a snapshot of another one, which continues to run.
    ///
    /// # Errors
    /// If its node does not start.
    pub(super) async fn copy(&mut self, original: u32, to: u32) -> Result<(), String> {
        let Some(machine) = self.machines.get(&original) else { return Err(format!("there is no node {original}")) };
        let copy = Machine {
            identity: machine.identity,
            founders: machine.founders.clone(),
            disk: machine.disk.copy(),
            tls: machine.tls.clone(),
            clock: machine.clock.clone(),
            node: None,
            starts: machine.starts,

            build: machine.build.clone(),
        };
        self.machines.insert(to, copy);
        self.boot(to).await
    }

    /// Returns a copy of the disk of a machine while its node runs, like a snapshot of a virtual
    /// machine.
    pub(super) fn copy_disk(&self, id: u32) -> Option<Arc<MemoryStore>> {
        self.machines.get(&id).map(|machine| machine.disk.copy())
    }

    /// Replaces the disk of a machine. Its node must not be running.
    pub(super) fn replace_disk(&mut self, id: u32, disk: Arc<MemoryStore>) {
        if let Some(machine) = self.machines.get_mut(&id) {
            self.disks.put(NodeId(id), disk.clone());
            machine.disk = disk;
        }
    }

    /// Sets the duration of a machine's syncs. `None` makes its disk as fast as the others.
    pub(super) fn set_sync(&self, id: u32, sync: Option<Duration>) {
        self.slow_disks.lock().insert(id, sync.unwrap_or(self.sync));
    }

    /// Sets the links between all nodes. Clients stay near each of them.
    pub(super) fn set_links(&self, link: &Link) {
        for from in self.machines.keys() {
            for to in self.machines.keys() {
                self.net.set_link(address(*from).ip(), address(*to).ip(), Some(link.clone()));
            }
        }
    }

    /// Removes the jitter between the nodes. Packets that overtake each other count as lost.
    pub(super) fn keep_packets_in_order(&self) {
        self.set_links(&World::ORDERED_LINK);
    }

    /// Does the same between a client and the nodes.
    pub(super) fn keep_packets_of_client_in_order(&self, client: u32) {
        for node in self.machines.keys().map(|node| address(*node).ip()) {
            self.net.set_link(client_address(client), node, Some(World::ORDERED_LINK));
            self.net.set_link(node, client_address(client), Some(World::ORDERED_LINK));
        }
    }

    /// Sets the links from all other nodes to one. `None` makes them as fast as the others.
    pub(super) fn set_links_to(&self, node: u32, link: Option<&Link>) {
        for from in self.machines.keys() {
            self.net.set_link(address(*from).ip(), address(node).ip(), link.cloned());
        }
    }

    /// Returns the bytes that each node keeps free on its disk.
    pub(super) fn disk_reserve(&self) -> u64 {
        Resolved::in_memory(NodeId(1), self.cluster.clone(), address(1), self.founders.clone()).disk.reserve_bytes
    }

    /// Cuts the link between two nodes, or connects them again.
    pub(super) fn cut_link(&self, one: u32, other: u32, cut: bool) {
        let (one, other) = (address(one).ip(), address(other).ip());
        for (from, to) in [(one, other), (other, one)] {
            if cut { self.net.block(from, to) } else { self.net.unblock(from, to) }
        }
    }

    /// Returns the reason why the node of a machine has failed, if it has.
    pub(super) fn failure(&self, id: u32) -> Option<String> {
        self.machines.get(&id).and_then(|machine| machine.node.as_ref()?.healthy().err())
    }

    /// Removes a machine for good.
    pub(super) fn remove(&mut self, id: u32) {
        self.crash(id);
        self.machines.remove(&id);
        self.damaged_disks.remove(&id);
    }

    /// Sets the build that a node runs from its next start on.
    pub(super) fn install(&mut self, id: u32, build: Build) {
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.build = build;
        }
    }

    pub(super) fn crash(&mut self, id: u32) -> bool {
        let seed = self.rng.random();
        let Some(machine) = self.machines.get_mut(&id) else { return false };
        let Some(node) = machine.node.take() else { return false };
        node.kill();
        self.pauses.of(id).end();
        self.failing_disks.remove(&id);
        self.observers.remove(&id);
        self.etcd.lock().remove(&id);
        self.http.lock().remove(&id);
        self.net.crash(address(id).ip());
        machine.disk = machine.disk.crash(seed);
        self.disks.put(machine.identity, machine.disk.clone());
        true
    }

    /// Stops a node cleanly, and then turns its machine off.
    pub(super) async fn shut_down(&mut self, id: u32) {
        if let Some(node) = self.machines.get(&id).and_then(|machine| machine.node.clone()) {
            self.pauses.of(id).end();
            node.stop(Instant::now() + STOP).await;
        }
        self.crash(id);
    }

    /// Causes the faults of the plan until its end.
    ///
    /// # Errors
    /// If a node fails by itself or does not start again.
    pub async fn run_faults(&mut self, plan: &Plan) -> Result<(), String> {
        let mut agenda: BTreeMap<(Duration, u64), Step> = BTreeMap::new();
        let mut order = 0..;
        let mut note = |agenda: &mut BTreeMap<_, _>, at: Duration, step: Step| {
            agenda.insert((at, order.next().unwrap_or(u64::MAX)), step);
        };
        for (at, fault) in &plan.faults {
            note(&mut agenda, *at, Step::Fault(fault.clone()));
        }
        let start = Instant::now();
        while let Some(((at, _), step)) = agenda.pop_first() {
            // `heal` ends all other faults.
            if at >= plan.work && !matches!(step, Step::Undo(Undo::EmptyDisk(_) | Undo::Reboot(_) | Undo::Resume(_)))
            {
                continue;
            }
            self.run_until(start + at).await?;
            match step {
                Step::Fault(fault) => {
                    if let Some((after, undo)) = self.cause(fault).await? {
                        note(&mut agenda, at + after, Step::Undo(undo));
                    }
                }
                Step::Undo(undo) => self.undo(undo).await?,
            }
        }
        self.run_until(start + plan.work).await?;
        self.failures()
    }

    /// Waits until a time, and checks the replicas meanwhile.
    ///
    /// # Errors
    /// If the report of a replica contradicts an earlier one.
    pub(super) async fn run_until(&mut self, until: Instant) -> Result<(), String> {
        while Instant::now() < until {
            sleep_until(until.min(Instant::now() + LOOK)).await;
            self.look().await?;
        }
        Ok(())
    }

    /// Checks all replicas once. Returns the terms and leaders of the user's namespaces.
    pub(super) async fn look(&mut self) -> Result<Vec<(u64, u32)>, String> {
        for id in self.damaged_disks.clone() {
            if self.failure(id).is_some() {
                self.crash(id);
            }
        }

        let mut leaders = Vec::new();
        for (id, machine) in self.machines.iter().filter(|(id, _)| !self.pauses.of(**id).is_on()) {
            let may_fail = self.failing_disks.contains(id) || self.damaged_disks.contains(id);
            let Some(node) = &machine.node else { continue };
            for status in node.status().await.namespaces {
                if status.role == GroupRole::Failed && may_fail {
                    continue;
                }
                self.watch.note(*id, &status)?;
                if status.role == GroupRole::Leader && !status.name.is_system() {
                    leaders.push((status.term, *id));
                }
            }
        }
        leaders.sort_unstable();
        Ok(leaders)
    }

    async fn undo(&mut self, undo: Undo) -> Result<(), String> {
        match undo {
            Undo::Restart(node) => self.boot(node).await,
            Undo::Power(nodes) => {
                for node in nodes {
                    self.boot(node).await?;
                    self.run_until(Instant::now() + LOOK).await?;
                }
                Ok(())
            }
            Undo::Reopen { side, one_way } => {
                self.cut(&side, one_way, false);
                Ok(())
            }
            Undo::SetClocksRight => {
                let clocks = self.machines.values().map(|machine| &machine.clock);
                clocks.for_each(|clock| clock.offset_ms.store(self.ahead_ms, Ordering::Relaxed));
                Ok(())
            }
            Undo::FastDisk(node) => {
                self.set_sync(node, None);
                Ok(())
            }
            Undo::EmptyDisk(node) => {
                self.machines[&node].disk.set_free_space(MemoryStore::FREE);
                Ok(())
            }
            Undo::Reboot(node) => {
                self.crash(node);
                self.boot(node).await
            }
            Undo::Resume(node) => {
                self.pauses.of(node).end();
                Ok(())
            }
            Undo::Calm => {
                self.net.set_default(self.calm.clone());
                Ok(())
            }
        }
    }

    /// Cuts the nodes of `side` from the other nodes, or connects them again. Clients still reach
    /// all nodes.
    pub(super) fn cut(&mut self, side: &[u32], one_way: bool, cut: bool) {
        for inner in side {
            for outer in self.machines.keys().filter(|id| !side.contains(id)) {
                let (inner, outer) = (address(*inner).ip(), address(*outer).ip());
                let ways = [Some((inner, outer)), (!one_way).then_some((outer, inner))];
                for (from, to) in ways.into_iter().flatten() {
                    if cut { self.net.block(from, to) } else { self.net.unblock(from, to) }
                }
            }
        }
    }

    /// Ends all faults: connects all links, starts all nodes and corrects all clocks.
    ///
    /// # Errors
    /// If a node does not start, or has failed by itself.
    pub async fn heal(&mut self) -> Result<(), String> {
        self.net.heal();
        self.slow_disks.lock().clear();
        self.net.set_default(Link::CALM);
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            if self.machines.get(&id).is_some_and(|machine| machine.node.is_none()) {
                self.boot(id).await?;
            }
        }
        self.failures()
    }

    /// Returns the disks of all nodes.
    #[must_use]
    pub fn disks(&self) -> Disks {
        self.disks.clone()
    }

    /// Sets the error of a node's wall clock. A positive value makes it too fast, in millionths.
    pub fn drift(&self, node: u32, ppm: i64) {
        if let Some(machine) = self.machines.get(&node) {
            machine.clock.drift_ppm.store(ppm, Ordering::Relaxed);
        }
    }

    /// Sets the wall clock of a node to the simulated time plus this number of milliseconds.
    pub(super) fn set_clock(&self, node: u32, ahead_ms: i64) {
        if let Some(machine) = self.machines.get(&node) {
            machine.clock.offset_ms.store(ahead_ms, Ordering::Relaxed);
        }
    }

    /// Sets all wall clocks to the simulated time plus this number of milliseconds. From now on,
    /// their rate is right.
    pub fn set_clocks(&self, ahead_ms: i64) {
        for node in self.machines.keys() {
            self.set_clock(*node, ahead_ms);
            self.drift(*node, 0);
        }
    }

    /// Returns the status of the replicas of each running node.
    pub async fn statuses(&self) -> BTreeMap<NodeId, Vec<NamespaceStatus>> {
        let mut statuses = BTreeMap::new();
        for machine in self.machines.values() {
            if let Some(node) = &machine.node {
                statuses.insert(machine.identity, node.status().await.namespaces);
            }
        }
        statuses
    }

    /// Waits until all members of each strong namespace have applied the same position and have the
    /// same digest.
    ///
    /// # Errors
    /// The difference, if it remains until the deadline. Different digests at the same position are
    /// an error at once.
    pub async fn agree(&mut self, deadline: Instant) -> Result<(), String> {
        loop {
            let disagreement = match self.disagreement().await {
                Ok(()) => return self.failures(),
                Err(what) => what,
            };
            if disagreement.starts_with("diverged") || Instant::now() >= deadline {
                return Err(disagreement);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn disagreement(&self) -> Result<(), String> {
        let mut replicas: BTreeMap<String, Vec<(u32, NamespaceStatus)>> = BTreeMap::new();
        for (id, machine) in &self.machines {
            let Some(node) = &machine.node else { return Err(format!("node {id} is down")) };
            for status in node.status().await.namespaces.into_iter().filter(|s| s.mode == Mode::Strong) {
                replicas.entry(format!("{} ({})", status.name, status.id)).or_default().push((*id, status));
            }
        }
        for (name, members) in &replicas {
            for (id, status) in members {
                if let Some((other, it)) =
                    members.iter().find(|(_, it)| it.applied == status.applied && it.digest != status.digest)
                {
                    let position = status.applied;
                    return Err(format!(
                        "diverged: {name} at position {position} is {} on node {id} and {} on node {other}",
                        status.digest, it.digest
                    ));
                }
            }
            let applied: Vec<_> = members.iter().map(|(id, status)| (*id, status.applied)).collect();
            if applied.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                return Err(format!("{name}: members have applied (node, position) {applied:?}"));
            }
        }
        Ok(())
    }

    /// Checks that no node has ended by itself.
    fn failures(&self) -> Result<(), String> {
        for (id, machine) in self.machines.iter().filter(|(id, _)| !self.damaged_disks.contains(id)) {
            if let Some(Err(why)) = machine.node.as_ref().map(Node::healthy) {
                return Err(format!("node {id} has failed: {why}"));
            }
        }
        Ok(())
    }

    /// Returns a number that depends on all packets so far.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.net.fingerprint()
    }

    /// Ends all nodes at once.
    pub fn stop(&mut self) {
        self.observers.clear();
        for machine in self.machines.values_mut() {
            if let Some(node) = machine.node.take() {
                node.kill();
            }
        }
    }
}

enum Step {
    Fault(Fault),
    Undo(Undo),
}

fn first_nodes(count: u32) -> BTreeMap<NodeId, String> {
    (1..=count).map(|id| (NodeId(id), address(id).to_string())).collect()
}

pub(super) fn client_address(number: u32) -> IpAddr {
    IpAddr::V4(Ipv4Addr::from([10, 0, 1, number as u8]))
}

pub(super) fn address(node: u32) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::from([10, 0, 0, node as u8])), PORT)
}

pub(super) fn tls(
    authority: &mut CertificateAuthority,
    cluster: &ClusterName,
    principal: Principal,
) -> Result<Tls, String> {
    let identity = Identity { cluster: cluster.clone(), principal };
    let issued = authority.issue(&identity, Validity::days(3650), &[]).map_err(|e| e.to_string())?;
    Tls::from_pem(authority.cert().as_bytes(), issued.cert.as_bytes(), issued.key.as_bytes())
        .map_err(|e| e.to_string())
}
