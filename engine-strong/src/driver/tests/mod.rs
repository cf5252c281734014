//! Three engines with in-memory connections and a paused clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_proto::{
    Action, Answer, Boot, Consistency, DataRequest, Epoch, Expect, GroupRole, KeyRange, LeaseChange, LeaseId,
    Lifetime, Mutation, NamespaceId, NamespaceName, Op, Outcome, QuorumHealth, ScanLimit, SessionId, Stamp, WriteId,
};
use duet_store::{Family, View, WallClock, layout, memory::MemoryStore};

use super::*;
use crate::GroupSpec;

mod epochs;
mod offloading;
mod replicas;
mod requests;

const NS: NamespaceId = NamespaceId(1);
const E1: Epoch = Epoch(1);
const RESERVE: u64 = 1 << 20;

/// The connections that are cut, as sender and receiver.
type Cuts = Arc<Mutex<BTreeSet<(u32, u32)>>>;
/// Nodes whose disks do not answer.
type Hung = Arc<Mutex<BTreeSet<u32>>>;
type Inlets = Arc<Mutex<BTreeMap<u32, Inlet>>>;

/// The way to the drivers of a node.
#[derive(Clone)]
struct Inlet {
    sorter: Sorter,
    raft: Vec<Outgoing>,
    bulk: Vec<Outgoing>,
}

struct Wall;

impl WallClock for Wall {
    fn now_ms(&self) -> u64 {
        1_700_000_000_000
    }
}

struct Node {
    store: Arc<MemoryStore>,
    handle: Handle,
    committer: Committer,
    task: tokio::task::JoinHandle<()>,
    boot: u64,
}

struct Cluster {
    nodes: BTreeMap<u32, Node>,
    cuts: Cuts,
    inlets: Inlets,
    hung: Hung,
    configure: fn(&mut Config),
    sequence: u64,
}

/// Delivers the messages of a node with a delay.
async fn carry(from: u32, bulk: bool, mut out: mpsc::Receiver<(NodeId, Bytes)>, cuts: Cuts, inlets: Inlets) {
    while let Some((to, bytes)) = out.recv().await {
        tokio::time::sleep(Duration::from_micros(200)).await;
        if cuts.lock().contains(&(from, to.0)) {
            continue;
        }
        let inlet = inlets.lock().get(&to.0).cloned();
        if let Some(Inlet { sorter, raft, bulk: pieces }) = inlet {
            let (drivers, queues) =
                if bulk { (sorter.bulk(&bytes), pieces) } else { (sorter.raft(NodeId(from), &bytes), raft) };
            for (_, queue) in queues.iter().enumerate().filter(|(driver, _)| drivers >> driver & 1 == 1) {
                let _ = queue.send((NodeId(from), bytes.clone())).await;
            }
        }
    }
}

impl Cluster {
    async fn start(ids: &[u32], configure: fn(&mut Config)) -> Cluster {
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            cuts: Cuts::default(),
            inlets: Inlets::default(),
            hung: Hung::default(),
            configure,
            sequence: 0,
        };
        for id in ids {
            cluster.boot(*id, MemoryStore::new(), 1);
        }
        cluster
    }

    fn boot(&mut self, id: u32, store: Arc<MemoryStore>, boot: u64) {
        let (raft_out, raft) = mpsc::channel(4096);
        let (bulk_out, bulk) = mpsc::channel(16);
        // The nodes have different numbers of drivers.
        let sorter = Sorter::new(id as usize);
        let (raft_to, raft_in) = (0..sorter.drivers()).map(|_| mpsc::channel(4096)).unzip();
        let (bulk_to, bulk_in) = (0..sorter.drivers()).map(|_| mpsc::channel(16)).unzip();
        let inlet = Inlet { sorter: sorter.clone(), raft: raft_to, bulk: bulk_to };
        self.inlets.lock().insert(id, inlet);
        tokio::spawn(carry(id, false, raft, self.cuts.clone(), self.inlets.clone()));
        tokio::spawn(carry(id, true, bulk, self.cuts.clone(), self.inlets.clone()));
        let mut config = Config::new(NodeId(id), Boot(boot));
        config.piece_bytes = 400;
        (self.configure)(&mut config);
        let hung = self.hung.clone();
        let committer = Committer::start_task(store.clone(), move || {
            Duration::from_micros(if hung.lock().contains(&id) { u64::from(u32::MAX) } else { 300 })
        });
        let clock = NodeClock::new(Arc::new(Wall), 500);
        let disk = DiskGuard::new(store.clone(), RESERVE);
        let raft_out = duet_proto::FrameSink::new(move |to, _, frame| raft_out.try_send((to, frame)).is_ok());
        let link = PeerLink { raft_out, raft_in, bulk_out, bulk_in, sorter };
        let (handle, driver) =
            StrongEngine::start(config, store.clone(), committer.clone(), clock, disk, link).unwrap();
        let task = tokio::spawn(driver);
        self.nodes.insert(id, Node { store, handle, committer, task, boot });
    }

    /// Cuts the power of a node and returns its disk.
    fn crash(&mut self, id: u32, seed: u64) -> (Arc<MemoryStore>, u64) {
        let node = self.nodes.remove(&id).unwrap();
        self.inlets.lock().remove(&id);
        node.task.abort();
        (node.store.crash(seed), node.boot)
    }

    fn restart(&mut self, id: u32, disk: (Arc<MemoryStore>, u64)) {
        self.boot(id, disk.0, disk.1 + 1);
    }

    fn isolate(&self, id: u32) {
        let mut cuts = self.cuts.lock();
        for other in 1..=9 {
            cuts.extend([(id, other), (other, id)]);
        }
    }

    fn heal(&self) {
        self.cuts.lock().clear();
    }

    fn handle(&self, id: u32) -> Handle {
        self.nodes[&id].handle.clone()
    }

    async fn found(&self, namespace: u64, voters: &[u32]) {
        for id in voters {
            self.handle(*id).create(spec(namespace, voters)).await.unwrap();
        }
    }

    /// Waits for a leader and returns it.
    async fn leader(&self, namespace: u64) -> u32 {
        for _ in 0..2000 {
            for (id, node) in &self.nodes {
                let status = node.handle.status(NamespaceId(namespace)).await;
                if status.is_some_and(|s| s.role == GroupRole::Leader && s.quorum != QuorumHealth::Lost) {
                    return *id;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("no leader");
    }

    /// Returns a numbered write, which can be repeated.
    async fn put(&mut self, at: u32, key: &str, value: impl Into<Bytes>) -> Result<Answer, Error> {
        self.sequence += 1;
        let attempt = WriteId {
            session: SessionId(7),
            sequence: self.sequence,
            answered_below: self.sequence,
            seen: 0,
            epoch: E1,
        };
        let op = Op::Write { mutation: Mutation::put(key.to_owned(), value) };
        let call = DataRequest { attempt: Some(attempt), ..request(op) };
        self.handle(at).call(NS, E1, call, in_seconds(20)).await
    }

    async fn get(&self, at: u32, key: &str) -> Result<Option<Bytes>, Error> {
        let call = request(Op::Get { key: key.to_owned().into() });
        match self.handle(at).call(NS, E1, call, in_seconds(20)).await?.outcome {
            Outcome::Value(found) => Ok(found.map(|(_, value)| value)),
            other => panic!("{other:?}"),
        }
    }

    /// Waits until these replicas have applied the same entries.
    async fn settle(&self, ids: &[u32]) {
        for _ in 0..3000 {
            let mut seen = BTreeSet::new();
            for id in ids {
                let status = self.handle(*id).status(NS).await.unwrap();
                seen.insert((status.applied, status.digest.0, status.last));
            }
            if seen.len() == 1 && seen.iter().all(|(applied, _, last)| applied == last && *applied > 0) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for id in ids {
            println!("{id}: {:?}", self.handle(*id).status(NS).await);
        }
        panic!("the replicas do not come together");
    }
}

fn spec(namespace: u64, voters: &[u32]) -> GroupSpec {
    GroupSpec {
        namespace: NamespaceId(namespace),
        epoch: E1,
        name: NamespaceName::new(format!("ns{namespace}")).unwrap(),
        voters: voters.iter().copied().map(NodeId).collect(),
        learners: BTreeSet::new(),
        base: None,
        counts: false,
    }
}

fn in_seconds(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn others(leader: u32) -> [u32; 2] {
    match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    }
}

async fn three(configure: fn(&mut Config)) -> (Cluster, u32) {
    let cluster = Cluster::start(&[1, 2, 3], configure).await;
    cluster.found(1, &[1, 2, 3]).await;
    let leader = cluster.leader(1).await;
    (cluster, leader)
}

fn small(config: &mut Config) {
    config.keep_entries = 50;
    config.tail_bytes = 1000;
}

fn request(op: Op) -> DataRequest {
    DataRequest::new("test".parse().unwrap(), op)
}
