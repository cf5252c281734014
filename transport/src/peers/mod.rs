//! The connections to the other nodes, one for each. Each flow has a stream of its own. While a
//! peer is unreachable, a task keeps trying to connect.
//!
//! Each message arrives at most once, and in order as long as the connection lasts. If it breaks,
//! queued messages are dropped. The engines repeat those that still matter, and an old heartbeat
//! has no use.

mod dial;
mod disks;
mod distances;
mod link;
mod loss;
mod streams;
mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use duet_proto::{
    Build, ClusterName, DiskId, Flow, Level, NodeId, PeerStatus, Process, RoundTrips,
    founding::{ClusterIdentity, Founding, GreetingFields},
    limits::PEER_FRAME,
    recovery::Generation,
};
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, SendDatagramError};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

pub(crate) use self::dial::PeerTls;
pub use self::disks::Position;
use self::{
    disks::{Beginning, Disks},
    link::Peer,
    verdict::Verdict,
};
use crate::{
    Limits, Network, Refusal,
    config::Disk,
    resolver::Resolver,
    service::LAST_FRAMES_TIMEOUT,
    stats::{Counters, add},
    wire::{Outbox, Refused},
};

/// A class of messages between nodes. Each lane has its own streams and queues, so a slow lane does
/// not delay the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Messages of Raft.
    Raft,
    /// Snapshots.
    Bulk,
    /// Pushes and anti-entropy of eventual namespaces.
    Sync,
    /// Membership.
    Gossip,
    /// Requests of nodes with an empty disk to join the cluster.
    Admission,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Lane; 5] = [Lane::Raft, Lane::Bulk, Lane::Sync, Lane::Gossip, Lane::Admission];

    /// Returns the flow of a message whose sender names none.
    fn usual_flow(self) -> Flow {
        match self {
            Lane::Raft | Lane::Gossip | Lane::Admission => Flow::Control,
            Lane::Sync => Flow::Shared,
            Lane::Bulk => Flow::Copy,
        }
    }

    /// Returns how many received frames may wait for their reader. Beyond that, the stream is not
    /// read.
    fn depth(self) -> usize {
        match self {
            Lane::Raft | Lane::Gossip => 1024,
            Lane::Sync | Lane::Admission => 64,
            Lane::Bulk => 8,
        }
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Lane::Raft => "raft",
            Lane::Bulk => "bulk",
            Lane::Sync => "sync",
            Lane::Gossip => "gossip",
            Lane::Admission => "admission",
        })
    }
}

/// The reason why a message was not queued, and will not be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// No such peer was [set](Peers::set).
    #[error("the peer is unknown")]
    Unknown,
    /// There is no connection at the moment.
    #[error("the peer is not connected")]
    Down,
    /// The lane's queue is full.
    #[error("the queue of the lane is full")]
    Full,
    /// The message is larger than a frame may be.
    #[error("the message is larger than the limit for a frame")]
    TooLarge,
}

/// The connections to the other nodes. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Peers(Arc<Inner>);

pub(crate) struct PeersConfig {
    pub(crate) me: NodeId,
    pub(crate) cluster: ClusterName,
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) tls: Arc<PeerTls>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) limits: Limits,
    pub(crate) seed: Option<u64>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) build: Build,
    pub(crate) process: Process,
    pub(crate) disk: Disk,
}

type Outlet = mpsc::Receiver<(NodeId, Bytes)>;

/// Returns the queues for a message, each as a bit.
type Sort = dyn Fn(NodeId, &[u8]) -> u64 + Send + Sync;

/// Distributes the received messages of a lane.
struct Sorter {
    sort: Box<Sort>,
    queues: Vec<mpsc::Sender<(NodeId, Bytes)>>,
}

impl Sorter {
    /// Waits for room in the queues. Returns `false` if one of them is closed.
    async fn deliver(&self, node: NodeId, body: Bytes) -> bool {
        let wanted = (self.sort)(node, &body);
        let mut open = true;
        for (index, queue) in self.queues.iter().enumerate() {
            if wanted >> index & 1 == 1 {
                open &= queue.send((node, body.clone())).await.is_ok();
            }
        }
        open
    }
}

/// Received signals that may wait for their reader. Further ones are dropped.
const SIGNALS: usize = 256;

/// Its last argument has the earlier starts of the process, each with its end.
type IsSuperseded = dyn Fn(NodeId, DiskId, Process, &[(Process, u64)]) -> bool + Send + Sync;

struct Inner {
    config: PeersConfig,
    resolver: Resolver,
    state: Mutex<State>,
    incoming: [mpsc::Sender<(NodeId, Bytes)>; Lane::ALL.len()],
    outlets: Mutex<[Option<Outlet>; Lane::ALL.len()]>,
    sorters: [OnceLock<Sorter>; Lane::ALL.len()],
    signals: mpsc::Sender<(NodeId, Bytes)>,
    signal_outlet: Mutex<Option<Outlet>>,
    /// The cluster of this node, once it has read its disk.
    cluster: watch::Sender<Option<ClusterIdentity>>,
    /// The feature level that every peer must support.
    level: watch::Sender<Level>,
    /// The reason why this build cannot take part in the cluster, if a peer has given one.
    outdated: watch::Sender<Option<String>>,
    verdict: Verdict,
    /// Whether the catalog contains this start of the node.
    registered: AtomicBool,
    /// Tells whether the catalog contradicts a start of a node.
    is_superseded: OnceLock<Box<IsSuperseded>>,
    disks: Mutex<Disks>,
    distances: Arc<distances::Distances>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("me", &self.config.me).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct State {
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes whose latest start was refused for good.
    refused: BTreeMap<NodeId, Refusal>,
    generation: Generation,
    serial: u64,
    stopped: bool,
}

impl Peers {
    pub(crate) fn new(config: PeersConfig) -> Peers {
        let channels = Lane::ALL.map(|lane| mpsc::channel(lane.depth()));
        let incoming = channels.each_ref().map(|(sender, _)| sender.clone());
        let outlets = channels.map(|(_, receiver)| Some(receiver));
        let resolver = Resolver::new(config.network.clone());
        let (signals, signal_outlet) = mpsc::channel(SIGNALS);
        Peers(Arc::new(Inner {
            state: Mutex::new(State { generation: config.disk.generation.clone(), ..State::default() }),
            cluster: watch::Sender::new(config.disk.cluster.clone()),
            disks: Mutex::new(config.disk.known.iter().copied().collect()),
            config,
            resolver,
            incoming,
            outlets: outlets.into(),
            sorters: Default::default(),
            signals,
            signal_outlet: Some(signal_outlet).into(),
            level: watch::Sender::new(Level::FIRST),
            outdated: watch::Sender::default(),
            verdict: Verdict::new(),
            registered: AtomicBool::new(false),
            is_superseded: OnceLock::new(),
            distances: Arc::default(),
        }))
    }

    /// Keeps a connection to a node at this address (`host:port`) from now on. It replaces an
    /// earlier address.
    pub fn set(&self, node: NodeId, address: impl Into<String>) {
        self.set_any(node, vec![address.into()]);
    }

    /// The same for a node with several possible addresses. Each attempt tries them in order, and
    /// the certificate proves that the right node answers.
    pub fn set_any(&self, node: NodeId, addresses: Vec<String>) {
        let mut state = self.0.state();
        if state.stopped || node == self.0.config.me {
            return;
        }
        let peer = state.peers.entry(node).or_default();
        if peer.addresses == addresses {
            return;
        }
        peer.addresses.clone_from(&addresses);
        let dial_task = tokio::spawn(dial::keep_connected(self.0.clone(), node, addresses, peer.changed.clone()));
        if let Some(before) = peer.dial_task.replace(dial_task.abort_handle()) {
            before.abort();
        }
    }

    /// Forgets a node, and closes its connection. The node can still connect to this one, and the
    /// engines check whether it is a member.
    pub fn forget(&self, node: NodeId) {
        let mut state = self.0.state();
        state.peers.remove(&node);
        state.refused.remove(&node);
    }

    /// Refuses peers whose build does not support this feature level.
    pub fn require(&self, level: Level) {
        self.0.level.send_replace(level);
    }

    /// Waits until a peer reports that the cluster has a feature level that this build does not
    /// support. Returns the explanation.
    pub async fn outdated(&self) -> String {
        let mut outdated = self.0.outdated.subscribe();
        match outdated.wait_for(Option::is_some).await.map(|why| why.clone()) {
            Ok(Some(why)) => why,
            _ => std::future::pending().await,
        }
    }

    /// Waits until a peer refuses this node because another process with its identity is running.
    pub async fn copied(&self) {
        self.0.verdict.copied.wait().await;
    }

    /// Waits until it turns out that the disk of this node has gone back in time: it lacks data that
    /// the node had stored before.
    pub async fn behind(&self) {
        self.0.verdict.behind.wait().await;
    }

    /// Waits until a peer refuses this node because it was removed or declared lost.
    pub async fn lost(&self) {
        self.0.verdict.lost.wait().await;
    }

    /// Waits until it turns out that most nodes have gone back in time, and have continued without this node.
    pub async fn outvoted(&self) {
        self.0.verdict.outvoted.wait().await;
    }

    /// Returns whether a peer disputes that this process is its node. It must then serve no requests.
    #[must_use]
    pub fn is_doubted(&self) -> bool {
        self.0.verdict.is_doubted()
    }

    /// Returns the known positions of all disks, for the next start of this node.
    #[must_use]
    pub fn positions(&self) -> Vec<Position> {
        self.0.disks().positions()
    }

    /// Returns the generation of the cluster.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.0.state().generation.clone()
    }

    /// Disconnects and refuses the lost nodes of a generation. Returns whether it is a later one.
    pub(crate) fn fence(&self, generation: &Generation) -> bool {
        let mut state = self.0.state();
        let is_later = state.generation.advance(generation);
        let lost = state.peers.iter().filter(|(node, _)| state.generation.is_lost(**node));
        lost.flat_map(|(_, peer)| &peer.links).for_each(|link| Refusal::Lost.close(&link.connection));
        is_later
    }

    /// Disconnects and refuses the nodes of other clusters.
    pub fn belong_to(&self, cluster: &ClusterIdentity) {
        let before = self.0.cluster.send_replace(Some(cluster.clone()));
        if cluster.founding.is_none() || before.is_some_and(|before| before.founding.is_some()) {
            return;
        }
        for (node, peer) in &self.0.state().peers {
            let has_other_disk = peer.start.is_some_and(|start| cluster.disks.get(node) != Some(&start.disk));
            let refusal = match &peer.founding {
                theirs if cluster.is_foreign(theirs.as_ref()) => Refusal::OtherFounding,
                // It may have joined another cluster since its greeting, so both must greet again.
                None if has_other_disk => Refusal::Done,
                _ => continue,
            };
            peer.links.iter().for_each(|link| refusal.close(&link.connection));
        }
    }

    /// Waits until this node knows whether it belongs to a cluster.
    pub(crate) async fn knows_cluster(&self) {
        // This has the sender, so the wait cannot fail.
        self.0.cluster.subscribe().wait_for(Option::is_some).await.ok();
    }

    pub(crate) fn greeting_fields(&self) -> GreetingFields {
        self.0.greeting_fields()
    }

    /// Tells the peers from now on that the catalog contains this start of the node.
    pub fn set_registered(&self) {
        self.0.registered.store(true, Ordering::Relaxed);
    }

    /// Refuses from now on the processes for which `is_superseded` holds, unless they are registered. Their disks lack a
    /// start that the catalog has. Only the first call counts.
    pub fn refuse_superseded(
        &self,
        is_superseded: impl Fn(NodeId, DiskId, Process, &[(Process, u64)]) -> bool + Send + Sync + 'static,
    ) {
        let _ = self.0.is_superseded.set(Box::new(is_superseded));
    }

    /// Queues a message without waiting.
    ///
    /// # Errors
    /// [`SendError`]. The message is then dropped.
    pub fn try_send(&self, node: NodeId, lane: Lane, body: Bytes) -> Result<(), SendError> {
        self.try_send_in(node, lane, lane.usual_flow(), body)
    }

    /// Like [`Peers::try_send`], in one of the lane's flows.
    ///
    /// # Errors
    /// [`SendError`]. The message is then dropped.
    pub fn try_send_in(&self, node: NodeId, lane: Lane, flow: Flow, body: Bytes) -> Result<(), SendError> {
        let outbox = self.outbox(node, lane, flow, &body)?;
        outbox.push(&body, self.0.config.limits.lane).map(|_| ()).map_err(|refused| match refused {
            Refused::Closed => SendError::Unknown,
            Refused::Full => self.dropped(lane, SendError::Full),
        })
    }

    /// Queues a message, and waits for room. This suits senders that can slow down, as those of
    /// snapshots.
    ///
    /// # Errors
    /// [`SendError`], except [`SendError::Full`].
    pub async fn send(&self, node: NodeId, lane: Lane, body: Bytes) -> Result<(), SendError> {
        let outbox = self.outbox(node, lane, lane.usual_flow(), &body)?;
        outbox.push_wait(&body, self.0.config.limits.lane).await.map_err(|_| SendError::Unknown)
    }

    /// Returns the receiver for all messages of a lane, each with the node that sent it. Returns
    /// `None` if the receiver was taken before.
    #[must_use]
    pub fn take_incoming(&self, lane: Lane) -> Option<mpsc::Receiver<(NodeId, Bytes)>> {
        self.0.outlets.lock()[lane as usize].take()
    }

    /// Like [`Peers::take_incoming`], with several receivers. `sort` returns the receivers of a message, each as a
    /// bit. It runs where the message arrives, so it must be quick.
    #[must_use]
    pub fn sort_incoming(
        &self,
        lane: Lane,
        receivers: usize,
        sort: impl Fn(NodeId, &[u8]) -> u64 + Send + Sync + 'static,
    ) -> Option<Vec<mpsc::Receiver<(NodeId, Bytes)>>> {
        let mut early = self.take_incoming(lane)?;
        let (queues, receivers) = (0..receivers).map(|_| mpsc::channel(lane.depth())).unzip();
        let _ = self.0.sorters[lane as usize].set(Sorter { sort: Box::new(sort), queues });
        let inner = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            // Messages that have arrived before.
            while let Some((node, body)) = early.recv().await {
                let Some(inner) = inner.upgrade() else { return };
                if let Some(sorter) = inner.sorters[lane as usize].get() {
                    sorter.deliver(node, body).await;
                }
            }
        });
        Some(receivers)
    }

    /// Sends a short message past all queues. It leaves at once, or it is lost. This suits messages
    /// whose value is their time.
    ///
    /// # Errors
    /// [`SendError`].
    pub fn signal(&self, node: NodeId, body: Bytes) -> Result<(), SendError> {
        let state = self.0.state();
        let peer = state.peers.get(&node).ok_or(SendError::Unknown)?;
        let link = peer.links.last().ok_or(SendError::Down)?;
        link.connection.send_datagram(body).map_err(|error| match error {
            SendDatagramError::TooLarge => SendError::TooLarge,
            _ => SendError::Down,
        })
    }

    /// Returns the receiver for all signals, each with the node that sent it. Returns `None` if the
    /// receiver was taken before.
    #[must_use]
    pub fn take_signals(&self) -> Option<mpsc::Receiver<(NodeId, Bytes)>> {
        self.0.signal_outlet.lock().take()
    }

    /// Returns the round trips to the other nodes. They stay up to date.
    #[must_use]
    pub fn round_trips(&self) -> RoundTrips {
        let distances = self.0.distances.clone();
        RoundTrips::new(move |node| distances.to(node))
    }

    /// Returns the connected nodes, ordered by id.
    #[must_use]
    pub fn connected(&self) -> Vec<NodeId> {
        let state = self.0.state();
        state.peers.iter().filter(|(_, peer)| !peer.links.is_empty()).map(|(node, _)| *node).collect()
    }

    /// Returns whether a node is connected, and has not missed two keep-alives.
    #[must_use]
    pub fn hears(&self, node: NodeId) -> bool {
        let silence = 2 * self.0.config.limits.keep_alive + 3 * self.0.distances.to(node);
        let mut state = self.0.state();
        let link = state.peers.get_mut(&node).and_then(|peer| peer.links.last_mut());
        link.is_some_and(|link| link.last_heard().elapsed() < silence)
    }

    /// Returns the state of the connection to each other node, ordered by id. Nodes whose latest start
    /// was refused for good are included, unless a later start has been accepted.
    #[must_use]
    pub fn status(&self) -> Vec<PeerStatus> {
        let mut state = self.0.state();
        let nodes: BTreeSet<_> = state.peers.keys().chain(state.refused.keys()).copied().collect();
        let status = |node: NodeId| {
            let Some(link) = state.peers.get_mut(&node).and_then(|peer| peer.links.last_mut()) else {
                let refused = state.refused.get(&node).map(ToString::to_string);
                return PeerStatus { node, refused, ..PeerStatus::default() };
            };
            let rtt_us = u64::try_from(link.connection.rtt().as_micros()).unwrap_or(u64::MAX);
            let loss::Packets { sent, lost } = link.measure_loss();
            PeerStatus { node, connected: true, refused: None, rtt_us, sent, lost }
        };
        nodes.into_iter().map(status).collect()
    }

    fn outbox(&self, node: NodeId, lane: Lane, flow: Flow, body: &Bytes) -> Result<Arc<Outbox>, SendError> {
        if body.len() > PEER_FRAME {
            return Err(self.dropped(lane, SendError::TooLarge));
        }
        let state = self.0.state();
        let peer = state.peers.get(&node).ok_or(SendError::Unknown)?;
        peer.streams.queue(lane, flow).filter(|_| !peer.links.is_empty()).cloned().ok_or(SendError::Down)
    }

    fn dropped(&self, lane: Lane, why: SendError) -> SendError {
        add(&self.0.config.counters.lanes[lane as usize].dropped, 1);
        why
    }

    /// Returns all connections that are in use.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        let state = self.0.state();
        state.peers.values().flat_map(|peer| &peer.links).map(|link| link.connection.clone()).collect()
    }

    /// Accepts no further messages, and waits for a limited time until the queued ones have
    /// arrived.
    pub(crate) async fn finish(&self) {
        let pumps: Vec<_> = {
            let mut state = self.0.state();
            state.stopped = true;
            state.peers.values_mut().map(Peer::finish).collect()
        };
        let arrived = async {
            for mut pumps in pumps {
                while pumps.join_next().await.is_some() {}
            }
        };
        timeout(LAST_FRAMES_TIMEOUT, arrived).await.ok();
    }

    /// Closes all connections.
    pub(crate) fn stop(&self) {
        let mut state = self.0.state();
        state.stopped = true;
        state.peers.clear();
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Locks the known positions. Whoever needs both locks takes this one first.
    fn disks(&self) -> MutexGuard<'_, Disks> {
        self.disks.lock()
    }

    fn greeting_fields(&self) -> GreetingFields {
        let of = |cluster: &ClusterIdentity| (cluster.founding.clone(), cluster.founded_ms);
        let (founding, founded_ms) = self.cluster.borrow().as_ref().map(of).unwrap_or_default();
        GreetingFields { founding, founded_ms, ..GreetingFields::default() }
    }

    /// Returns whether the cluster has continued without a node.
    fn has_left(&self, node: NodeId) -> bool {
        let is_removed = self.cluster.borrow().as_ref().is_some_and(|cluster| cluster.removed.contains(&node));
        is_removed || self.state().generation.is_lost(node)
    }

    /// Refuses a node of another cluster.
    fn check_founding(&self, theirs: Option<&Founding>) -> Result<(), Refusal> {
        let is_foreign = self.cluster.borrow().as_ref().is_some_and(|cluster| cluster.is_foreign(theirs));
        if is_foreign { Err(Refusal::OtherFounding) } else { Ok(()) }
    }

    /// Returns this start of the node.
    fn start(&self) -> Beginning {
        let PeersConfig { process, disk: Disk { id: disk, opened, .. }, .. } = &self.config;
        let registered = self.registered.load(Ordering::Relaxed);
        Beginning { disk: *disk, process: *process, opened: *opened, registered }
    }
}
