//! Three engines with links in memory, on paused time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use duet_proto::{
    Answer, Boot, DataRequest, Digest, Epoch, EpochId, Expect, KeyRange, Mode, Mutation, NamespaceId,
    NamespaceStatus, Op, Outcome, ScanLimit, Stamp, Token,
};
use duet_store::{Family, WallClock, layout, memory::MemoryStore};

use super::*;
use crate::{EventualReplicaSpec, Members, Start};

mod data;
mod epoch_end;
mod lifecycle;
mod load;

const NS: NamespaceId = NamespaceId(1);
const E1: Epoch = Epoch(1);
const ID: EpochId = EpochId { namespace: NS, epoch: E1 };
const RESERVE: u64 = 1 << 20;

/// The cut links: from, to.
type Cuts = Arc<Mutex<BTreeSet<(u32, u32)>>>;
/// The way to the drivers of each node.
type Inlets = Arc<Mutex<BTreeMap<u32, (Sorter, Vec<Outgoing>)>>>;
type Clocks = Arc<Mutex<BTreeMap<u32, Arc<NodeClock>>>>;

/// A wall clock that a test can move. It advances with tokio's clock.
struct Wall {
    begin: Instant,
    ahead_ms: AtomicU64,
}

impl WallClock for Wall {
    fn now_ms(&self) -> u64 {
        let since = self.begin.elapsed().as_millis() as u64;
        1_700_000_000_000 + since + self.ahead_ms.load(Ordering::Relaxed)
    }
}

struct Node {
    store: Arc<MemoryStore>,
    handle: Handle,
    committer: Committer,
    task: tokio::task::JoinHandle<StoreError>,
    wall: Arc<Wall>,
    boot: u64,
}

struct Cluster {
    nodes: BTreeMap<u32, Node>,
    cuts: Cuts,
    inlets: Inlets,
    clocks: Clocks,
    configure: fn(&mut crate::EngineConfig),
    /// The duration of a sync.
    latency: Duration,
    begin: Instant,
    /// How far a node's clock is ahead when the node starts.
    wrong_ms: u64,
}

/// Delivers the frames of one node after a delay.
async fn carry(from: u32, mut out: mpsc::Receiver<(NodeId, Bytes)>, cuts: Cuts, inlets: Inlets) {
    while let Some((to, bytes)) = out.recv().await {
        tokio::time::sleep(Duration::from_micros(200)).await;
        if cuts.lock().unwrap().contains(&(from, to.0)) {
            continue;
        }
        let inlet = inlets.lock().unwrap().get(&to.0).cloned();
        let Some((sorter, queues)) = inlet else { continue };
        let drivers = sorter.sync(NodeId(from), &bytes);
        for (_, queue) in queues.iter().enumerate().filter(|(driver, _)| drivers >> driver & 1 == 1) {
            let _ = queue.send((NodeId(from), bytes.clone())).await;
        }
    }
}

/// Lets the nodes compare their clocks, as far as they are connected.
async fn compare_clocks(clocks: Clocks, cuts: Cuts, inlets: Inlets) {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let clocks = clocks.lock().unwrap().clone();
        for (id, clock) in &clocks {
            for (other, peer) in clocks.iter().filter(|(other, _)| *other != id) {
                if inlets.lock().unwrap().contains_key(other) && !cuts.lock().unwrap().contains(&(*other, *id)) {
                    clock.note(NodeId(*other), clock.steady_ms(), peer.reading());
                }
            }
            clock.compare();
        }
    }
}

fn in_seconds(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn members(version: u64, nodes: &[u32], copies: u32) -> Members {
    let nodes = nodes.iter().copied().map(NodeId).collect();
    Members { version, nodes, copies, ..Members::default() }
}

fn spec(namespace: u64, start: Start, members: Members) -> EventualReplicaSpec {
    let name = NamespaceName::new(format!("ns{namespace}")).unwrap();
    EventualReplicaSpec { namespace: NamespaceId(namespace), epoch: E1, name, start, members, base: None }
}

fn put_op(key: &str, value: impl Into<Bytes>) -> Op {
    Op::Write { mutation: Mutation::put(key.to_owned(), value) }
}

fn stamp(answer: &Answer) -> Stamp {
    match answer.outcome {
        Outcome::Written(stamp) => stamp,
        ref other => panic!("{other:?}"),
    }
}

fn value(answer: &Answer) -> Option<Bytes> {
    match &answer.outcome {
        Outcome::Value(found) => found.as_ref().map(|(_, value)| value.clone()),
        other => panic!("{other:?}"),
    }
}

impl Cluster {
    fn start(ids: &[u32], configure: fn(&mut crate::EngineConfig)) -> Cluster {
        let cuts = Cuts::default();
        let inlets = Inlets::default();
        let latency = Duration::from_micros(300);
        let nodes = BTreeMap::new();
        let begin = Instant::now();
        let wrong_ms = 0;
        let clocks = Clocks::default();
        tokio::spawn(compare_clocks(clocks.clone(), cuts.clone(), inlets.clone()));
        let mut cluster = Cluster { nodes, cuts, inlets, clocks, configure, latency, begin, wrong_ms };
        for id in ids {
            cluster.boot(*id, MemoryStore::new(), 1);
        }
        cluster
    }

    fn boot(&mut self, id: u32, store: Arc<MemoryStore>, boot: u64) {
        let (sync_out, sync) = mpsc::channel(4096);
        // The nodes have different numbers of drivers.
        let sorter = Sorter::new(id as usize);
        let (sync_to, sync_in) = (0..sorter.drivers()).map(|_| mpsc::channel(64)).unzip();
        let (gossip_out, _) = mpsc::channel(1);
        let (_, gossip_in) = mpsc::channel(1);
        self.inlets.lock().unwrap().insert(id, (sorter.clone(), sync_to));
        tokio::spawn(carry(id, sync, self.cuts.clone(), self.inlets.clone()));
        let mut config = crate::EngineConfig::new(NodeId(id), Boot(boot));
        (self.configure)(&mut config);
        let latency = self.latency;
        let committer = Committer::start_task(store.clone(), move || latency);
        let wall = Arc::new(Wall { begin: self.begin, ahead_ms: self.wrong_ms.into() });
        let clock = NodeClock::new(wall.clone(), 500);
        let mut clocks = self.clocks.lock().unwrap();
        clocks.insert(id, clock.clone());
        // A new node needs no confirmation: no other one has written anything yet.
        let everyone: BTreeSet<NodeId> = clocks.keys().copied().map(NodeId).collect();
        for (node, clock) in clocks.iter() {
            let others = everyone.iter().copied().filter(|other| other.0 != *node).collect();
            if *node == id && boot > 1 { clock.start_comparing(&others) } else { clock.set_peers(&others) }
        }
        drop(clocks);
        let disk = DiskGuard::new(store.clone(), RESERVE);
        let sync_out = duet_proto::FrameSink::new(move |to, _, frame| sync_out.try_send((to, frame)).is_ok());
        let link = PeerLink { sync_out, sync_in, gossip_out, gossip_in, sorter };
        let (handle, driver) = EventualEngine::start(config, store.clone(), committer.clone(), clock, disk, link);
        let task = tokio::spawn(driver);
        self.nodes.insert(id, Node { store, handle, committer, task, wall, boot });
    }

    /// Cuts a node's power and returns its disk.
    fn crash(&mut self, id: u32, seed: u64) -> (Arc<MemoryStore>, u64) {
        let node = self.nodes.remove(&id).unwrap();
        self.inlets.lock().unwrap().remove(&id);
        node.task.abort();
        (node.store.crash(seed), node.boot)
    }

    fn restart(&mut self, id: u32, disk: (Arc<MemoryStore>, u64)) {
        self.boot(id, disk.0, disk.1 + 1);
    }

    fn isolate(&self, id: u32) {
        let mut cuts = self.cuts.lock().unwrap();
        for other in 1..=9 {
            cuts.extend([(id, other), (other, id)]);
        }
    }

    fn heal(&self) {
        self.cuts.lock().unwrap().clear();
    }

    fn handle(&self, id: u32) -> Handle {
        self.nodes[&id].handle.clone()
    }

    async fn found(&self, namespace: u64, nodes: &[u32], copies: u32) {
        for id in nodes {
            self.handle(*id).create(spec(namespace, Start::Founder, members(1, nodes, copies))).await.unwrap();
        }
    }

    async fn call(&self, at: u32, op: Op, token: Option<Token>) -> Result<Answer, Error> {
        self.handle(at).call(NS, E1, request(op, token), in_seconds(5)).await
    }

    async fn put(&self, at: u32, key: &str, value: impl Into<Bytes>) -> Result<Answer, Error> {
        self.call(at, put_op(key, value), None).await
    }

    /// Writes as soon as a member that has just started accepts it.
    async fn put_soon(&self, at: u32, key: &str, value: &'static str) {
        let until = in_seconds(5);
        while let Err(error) = self.put(at, key, value).await {
            assert!(matches!(error, Error::Unavailable { .. }) && Instant::now() < until, "{error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn delete(&self, at: u32, key: &str) -> Result<Answer, Error> {
        self.call(at, Op::Write { mutation: Mutation::delete(key.to_owned()) }, None).await
    }

    async fn get(&self, at: u32, key: &str) -> Result<Option<Bytes>, Error> {
        // The router tries this first, too.
        if let Some(answer) = self.handle(at).try_get(ID, &Op::Get { key: key.to_owned().into() }, None) {
            return Ok(value(&answer));
        }
        let answer = self.call(at, Op::Get { key: key.to_owned().into() }, None).await?;
        Ok(value(&answer))
    }

    async fn status(&self, at: u32) -> NamespaceStatus {
        self.handle(at).statuses().await.into_iter().find(|s| s.id == NS).unwrap()
    }

    /// Waits until all these replicas are whole and clean, and have the same frontier and data.
    async fn settle(&self, ids: &[u32]) {
        for _ in 0..3000 {
            let mut seen = Vec::new();
            let mut clean = true;
            for id in ids {
                let status = self.status(*id).await;
                let eventual = status.eventual.unwrap();
                clean &= eventual.whole && eventual.clean;
                seen.push((eventual.frontier, status.digest, status.keys));
            }
            if clean && seen.windows(2).all(|w| w[0] == w[1]) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for id in ids {
            println!("{id}: {:?} {:?}", self.status(*id).await, self.handle(*id).metrics());
        }
        panic!("the replicas do not converge");
    }
}

async fn three(copies: u32) -> Cluster {
    let cluster = Cluster::start(&[1, 2, 3], |_| {});
    cluster.found(1, &[1, 2, 3], copies).await;
    cluster
}

fn request(op: Op, token: Option<Token>) -> DataRequest {
    DataRequest { tokens: Vec::from_iter(token), ..DataRequest::new("test".parse().unwrap(), op) }
}
