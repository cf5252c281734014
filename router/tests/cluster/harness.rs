//! Complete routers with in-memory stores, on one thread and a paused clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use duet_engine_eventual::{
    EngineConfig as EventualConfig, EventualEngine, Handle as Eventual, PeerLink as EventualLink,
};
use duet_engine_strong::{Config as EngineConfig, Handle, PeerLink, StrongEngine};
use duet_proto::{
    Admin, Answer, Build, ClusterName, Consistency, DataRequest, DiskId, Epoch, EpochId, Error, Mode, Mutation,
    NamespaceInfo, NamespaceName, NodeId, Op, Outcome, Process, Requester, Response, limits,
};
use duet_router::{Config, Founder, PeerLink as RouterLink, Router};
use duet_store::{
    Batch, Committer, DiskGuard, Family, NodeClock, NodeIdentity, Start, Store, StoreError, View, WallClock, layout,
    memory::MemoryStore, open_node,
};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep},
};

/// This is long, because the clock is virtual and the limit only detects hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

type Lane = mpsc::Sender<(NodeId, Bytes)>;

/// The connections between nodes: the lanes of Raft, of snapshots, of eventual replicas and of
/// routers.
#[derive(Default)]
struct Board {
    lanes: BTreeMap<NodeId, [Lane; 4]>,
    /// These nodes are cut off.
    cut: BTreeSet<NodeId>,
}

type Switchboard = Arc<Mutex<Board>>;

struct VirtualClock(Instant);

impl WallClock for VirtualClock {
    fn now_ms(&self) -> u64 {
        1_700_000_000_000 + self.0.elapsed().as_millis() as u64
    }
}

pub(crate) struct Node {
    pub(crate) router: Router,
    pub(crate) engine: Handle,
    pub(crate) eventual: Eventual,
    pub(crate) peers: Arc<Mutex<BTreeMap<NodeId, Vec<String>>>>,
    store: Arc<MemoryStore>,
    tasks: Vec<JoinHandle<()>>,
    /// The error with which the router ended.
    pub(crate) ended: Arc<Mutex<Option<Error>>>,
}

pub(crate) struct Cluster {
    founders: Vec<Founder>,
    started: Instant,
    board: Switchboard,
    pub(crate) nodes: BTreeMap<u32, Node>,
    disks: BTreeMap<u32, Arc<MemoryStore>>,
    /// The number of disks so far.
    bought: u64,
    /// Returns the store of a strong engine.
    pub(crate) wrap_store: fn(Arc<MemoryStore>) -> Arc<dyn Store>,
    /// The bug in the nodes that start from now on.
    pub(crate) planted: Option<duet_router::Planted>,
}

impl Cluster {
    /// Returns a ready cluster with the founders 1 to `n`.
    pub(crate) async fn start(n: u32) -> Cluster {
        let mut cluster = Cluster::prepare(n);
        (1..=n).for_each(|id| cluster.run(id));
        for id in 1..=n {
            cluster.ready(id).await;
        }
        cluster
    }

    /// Returns a cluster with the founders 1 to `n`, without starting them.
    pub(crate) fn prepare(n: u32) -> Cluster {
        let mut cluster = Cluster {
            founders: Vec::new(),
            started: Instant::now(),
            board: Switchboard::default(),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            bought: 0,
            wrap_store: |store| store,
            planted: None,
        };
        cluster.name_founders(n);
        cluster
    }

    /// Configures nodes 1 to `n` as founders of all nodes that start from now on.
    pub(crate) fn name_founders(&mut self, n: u32) {
        self.founders = (1..=n).map(|id| Founder { id: NodeId(id), address: address(id) }).collect();
    }

    /// Starts a node with its disk, or with a new one.
    pub(crate) fn run(&mut self, id: u32) {
        let start = self.open(id).unwrap();
        let me = NodeId(id);
        let boot = start.boot;
        let store = self.disks.remove(&id).unwrap();
        let committer = Committer::start_task(store.clone(), || Duration::from_micros(200));
        let clock = NodeClock::new(Arc::new(VirtualClock(self.started)), 500);
        let (raft_out, raft_sent) = mpsc::channel(4096);
        let (bulk_out, bulk_sent) = mpsc::channel(4096);
        let (sync_out, sync_sent) = mpsc::channel(4096);
        let (raft_to, raft_in) = mpsc::channel(4096);
        let (bulk_to, bulk_in) = mpsc::channel(4096);
        let (sync_to, sync_in) = mpsc::channel(4096);
        let (words_out, words_sent) = mpsc::channel(64);
        let (words_to, words_in) = mpsc::channel(64);
        self.board.lock().unwrap().lanes.insert(me, [raft_to, bulk_to, sync_to, words_to]);
        let (engine, driver) = StrongEngine::start(
            EngineConfig::new(me, boot),
            (self.wrap_store)(store.clone()),
            committer.clone(),
            clock.clone(),
            DiskGuard::new(store.clone(), 0),
            PeerLink::single(raft_out, raft_in, bulk_out, bulk_in),
        )
        .unwrap();
        let (gossip_out, gossip_in) = mpsc::channel(1);
        let (eventual, eventual_driver) = EventualEngine::start(
            EventualConfig::new(me, boot),
            store.clone(),
            committer.clone(),
            clock.clone(),
            DiskGuard::new(store.clone(), 0),
            EventualLink::single(sync_out, sync_in, gossip_out, gossip_in),
        );
        let config = Config {
            cluster: cluster(),
            me,
            start: start.clone(),
            address: address(id),
            founders: self.founders.clone(),
            founds_open: true,
            uplink: None,
            is_enrolled: false,
            site: Default::default(),
            dead_after: Duration::from_secs(1800),
            value_max: limits::VALUE_DEFAULT,
            build: Build::new("test"),
            process: Process { boot: start.boot, word: self.bought },
            secret: Default::default(),
            gate: Default::default(),
            round_trips: Default::default(),
            planted: self.planted,
        };
        let peers = Arc::new(Mutex::new(BTreeMap::new()));
        let told = peers.clone();
        let link = RouterLink { out: words_out, incoming: words_in };
        let (router, follow) =
            Router::start(config, engine.clone(), eventual.clone(), clock, committer, link, move |now| {
                *told.lock().unwrap() = now.clone()
            });
        let ended = Arc::new(Mutex::new(None));
        let end = ended.clone();
        let tasks = vec![
            tokio::spawn(driver),
            tokio::spawn(async move { drop(eventual_driver.await) }),
            tokio::spawn(async move { *end.lock().unwrap() = Some(follow.await) }),
            tokio::spawn(carry(me, raft_sent, self.board.clone(), 0)),
            tokio::spawn(carry(me, bulk_sent, self.board.clone(), 1)),
            tokio::spawn(carry(me, sync_sent, self.board.clone(), 2)),
            tokio::spawn(spread(me, words_sent, self.board.clone())),
        ];
        self.nodes.insert(id, Node { router, engine, eventual, peers, store, tasks, ended });
    }

    /// Opens the disk of a stopped node, or a new one.
    pub(crate) fn open(&mut self, id: u32) -> Result<Start, StoreError> {
        self.bought += 1;
        let store = self.disks.entry(id).or_insert_with(MemoryStore::new);
        open_node(
            &**store,
            &NodeIdentity { cluster: cluster(), node: NodeId(id) },
            DiskId(self.bought),
            &Build::new("test"),
        )
    }

    /// Cuts the power of a node.
    pub(crate) fn crash(&mut self, id: u32) {
        let node = self.nodes.remove(&id).unwrap();
        node.tasks.iter().for_each(JoinHandle::abort);
        self.board.lock().unwrap().lanes.remove(&NodeId(id));
        self.disks.insert(id, node.store.crash(u64::from(id)));
    }

    /// Disconnects a node from all others, or connects it again.
    pub(crate) fn isolate(&self, id: u32, cut: bool) {
        let cuts = &mut self.board.lock().unwrap().cut;
        let _ = if cut { cuts.insert(NodeId(id)) } else { cuts.remove(&NodeId(id)) };
    }

    /// Flips a bit on the disk of a stopped node. A second call restores it.
    pub(crate) fn damage(&mut self, id: u32, key: &[u8]) {
        assert!(self.disks[&id].damage(Family::Namespace, key));
    }

    /// Returns the content of a stopped node's disk.
    pub(crate) fn copy(&self, id: u32) -> Arc<MemoryStore> {
        let copy = MemoryStore::new();
        let mut rows = Batch::new();
        for family in Family::ALL {
            for row in self.disks[&id].scan(family, &[], None).unwrap() {
                let (key, value) = row.unwrap();
                rows.put(family, key, value);
            }
        }
        copy.write(rows).unwrap();
        copy.sync().unwrap();
        copy
    }

    /// Gives this disk to a stopped node.
    pub(crate) fn restore(&mut self, id: u32, disk: Arc<MemoryStore>) {
        self.disks.insert(id, disk);
    }

    /// Gives a new disk to a stopped node.
    pub(crate) fn wipe(&mut self, id: u32) {
        self.disks.remove(&id);
    }

    /// Resets the boot counter of a stopped node.
    pub(crate) fn rewind(&mut self, id: u32) {
        let mut batch = Batch::new();
        batch.put(Family::Node, layout::BOOT, layout::guard(layout::BOOT, &0u64.to_be_bytes()));
        self.disks[&id].write(batch).unwrap();
    }

    pub(crate) async fn ready(&self, id: u32) {
        self.until(|cluster| cluster.nodes[&id].router.ready()).await;
    }

    /// Waits in virtual time.
    pub(crate) async fn until(&self, holds: impl Fn(&Cluster) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !holds(self) {
            assert!(Instant::now() < deadline, "this never came about; the nodes: {}", self.picture());
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn picture(&self) -> String {
        let node = |(id, node): (&u32, &Node)| {
            let groups = node.engine.groups();
            let spaces = node.eventual.replicas();
            format!("\n{id}: {:?}\n  {groups:?}\n  {spaces:?}", node.router.view())
        };
        self.nodes.iter().map(node).collect()
    }

    pub(crate) async fn admin(&self, at: u32, admin: Admin) -> Result<Response, Error> {
        self.nodes[&at].router.admin(&Requester::node(NodeId(at)), admin, Instant::now() + PATIENCE).await
    }

    pub(crate) async fn create(&self, at: u32, namespace: &str, members: &[u32]) -> Result<NamespaceInfo, Error> {
        let members = members.iter().copied().map(NodeId).collect();
        let create =
            Admin::CreateNamespace { name: name(namespace), mode: Mode::Strong, replicas: None, members, copies: 1 };
        self.info(at, create).await
    }

    pub(crate) async fn create_eventual(
        &self,
        at: u32,
        namespace: &str,
        members: &[u32],
        copies: u32,
    ) -> NamespaceInfo {
        let members = members.iter().copied().map(NodeId).collect();
        let name = name(namespace);
        let mode = Mode::Eventual;
        let create = Admin::CreateNamespace { name, mode, replicas: None, members, copies };
        self.info(at, create).await.unwrap()
    }

    pub(crate) async fn set_members(
        &self,
        at: u32,
        namespace: &str,
        members: &[u32],
    ) -> Result<NamespaceInfo, Error> {
        let members = members.iter().copied().map(NodeId).collect();
        self.info(at, Admin::SetMembers { name: name(namespace), members }).await
    }

    pub(crate) async fn info(&self, at: u32, admin: Admin) -> Result<NamespaceInfo, Error> {
        match self.admin(at, admin).await? {
            Response::Namespace(info) => Ok(info),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn names(&self, at: u32) -> Vec<String> {
        match self.admin(at, Admin::ListNamespaces).await.unwrap() {
            Response::Namespaces(infos) => infos.iter().map(|info| info.name.to_string()).collect(),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn call(&self, at: u32, namespace: &str, op: Op) -> Result<Answer, Error> {
        self.call_within(at, namespace, op, PATIENCE).await
    }

    async fn call_within(&self, at: u32, namespace: &str, op: Op, patience: Duration) -> Result<Answer, Error> {
        self.nodes[&at].router.call(&request(namespace, op), Instant::now() + patience).await
    }

    /// Reads a key of the namespace with this id.
    pub(crate) async fn get_of(&self, at: u32, info: &NamespaceInfo, key: &str) -> Result<Answer, Error> {
        let mut read = request(info.name.as_str(), Op::Get { key: key.to_owned().into() });
        read.options.namespace_id = Some(info.id);
        self.nodes[&at].router.call(&read, Instant::now() + PATIENCE).await
    }

    /// Returns a request of a client session.
    pub(crate) async fn ask(&self, at: u32, request: DataRequest) -> Result<Answer, Error> {
        self.nodes[&at].router.call(&request, Instant::now() + PATIENCE).await
    }

    /// Writes a value and repeats that until it succeeds. A write that was on its way to a failed
    /// leader keeps an unknown result.
    pub(crate) async fn put(&self, at: u32, namespace: &str, key: &str, value: &str) {
        let deadline = Instant::now() + PATIENCE;
        let mutation = Mutation::put(key.to_owned(), value.to_owned());
        let op = Op::Write { mutation };
        while let Err(error) = self.call_within(at, namespace, op.clone(), PATIENCE / 10).await {
            assert!(Instant::now() < deadline, "{error}");
            // Some refusals come at once, and time passes only while a test sleeps.
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn get(&self, at: u32, namespace: &str, key: &str) -> Result<Option<String>, Error> {
        let answer = self.call(at, namespace, Op::Get { key: key.to_owned().into() }).await?;
        match answer.outcome {
            Outcome::Value(value) => Ok(value.map(|(_, bytes)| String::from_utf8(bytes.to_vec()).unwrap())),
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether a node has a replica of the namespace with this id.
    pub(crate) fn holds(&self, at: u32, info: &NamespaceInfo) -> bool {
        let space = EpochId { namespace: info.id, epoch: info.epoch };
        self.nodes[&at].engine.group(info.id, info.epoch).is_some()
            || self.nodes[&at].eventual.replica(space).is_some()
    }

    /// Waits until a read on this node returns the value.
    pub(crate) async fn reads(&self, at: u32, namespace: &str, key: &str, value: &str) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let read = self.get(at, namespace, key).await;
            if read == Ok(Some(value.into())) {
                return;
            }
            assert!(Instant::now() < deadline, "node {at} reads {read:?} of {key}, not {value}; {}", self.picture());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Returns a request of a new client.
pub(crate) fn request(namespace: &str, op: Op) -> DataRequest {
    DataRequest {
        options: Default::default(),
        namespace: name(namespace),
        epoch: Epoch::default(),
        op,
        attempt: None,
        tokens: Vec::new(),
        consistency: Consistency::Linearizable,
    }
}

pub(crate) fn name(text: &str) -> NamespaceName {
    text.parse().unwrap()
}

fn cluster() -> ClusterName {
    "test".parse().unwrap()
}

fn address(id: u32) -> String {
    format!("node{id}:7000")
}

/// Delivers the messages of a node, unless it is disconnected.
async fn carry(me: NodeId, mut sent: mpsc::Receiver<(NodeId, Bytes)>, board: Switchboard, lane: usize) {
    while let Some((to, bytes)) = sent.recv().await {
        pass(me, to, bytes, &board, lane).await;
    }
}

/// The same for the messages of its router, to one node or to all.
async fn spread(me: NodeId, mut sent: mpsc::Receiver<(Option<NodeId>, Bytes)>, board: Switchboard) {
    while let Some((to, bytes)) = sent.recv().await {
        let others: Vec<_> = board.lock().unwrap().lanes.keys().copied().filter(|node| *node != me).collect();
        for to in to.map_or(others, |to| vec![to]) {
            pass(me, to, bytes.clone(), &board, 3).await;
        }
    }
}

async fn pass(me: NodeId, to: NodeId, bytes: Bytes, board: &Switchboard, lane: usize) {
    let lane = {
        let board = board.lock().unwrap();
        let cut = board.cut.contains(&me) || board.cut.contains(&to);
        board.lanes.get(&to).filter(|_| !cut).map(|lanes| lanes[lane].clone())
    };
    if let Some(lane) = lane {
        let _ = lane.send((me, bytes)).await;
    }
}
