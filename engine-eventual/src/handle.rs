//! The interface of the engine for the router.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    iter::Sum,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    Age, Answer, DataRequest, Epoch, EpochId, Error, Hlc, Mode, NamespaceId, NamespaceName, NamespaceStatus, NodeId,
    Op, Stage, Stamp, Token,
};
use duet_store::{Committer, DiskGuard, Drivers, End, Feed, NodeClock, Store, StoreError, prefetch, stages};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    Base, EngineConfig, Frontier, LateWrites, MachineGossip, Members, Order, Start,
    core::unsupported,
    gossip::{NodeGossip, ReplicaGossip},
    missed::{Missed, Watcher, indexed_writes},
    window::{ReadView, Window},
};

/// The description of a replica to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventualReplicaSpec {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
    /// The namespace's name.
    pub name: NamespaceName,
    /// Whether the replica is created together with the epoch, or joins later.
    pub start: Start,
    /// The members according to the catalog.
    pub members: Members,
    /// The data with which the epoch begins; `None` if it begins empty. A founder takes over the
    /// records on its disk, so they must match this.
    pub base: Option<Base>,
}

impl EventualReplicaSpec {
    /// Returns the id of the replica.
    #[must_use]
    pub fn id(&self) -> EpochId {
        EpochId { namespace: self.namespace, epoch: self.epoch }
    }
}

/// An error while a replica is created, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventualReplicaError {
    /// This node has no such replica.
    #[error("this node has no replica of {0}")]
    Unknown(EpochId),
    /// Another change is in progress. Try again.
    #[error("another change of the replica is in progress: {why}")]
    Busy {
        /// The other change.
        why: String,
    },
    /// The request is not possible in the replica's current state.
    #[error("{why}")]
    Invalid {
        /// The reason.
        why: String,
    },
    /// The replica has failed.
    #[error("the replica has failed: {why}")]
    Failed {
        /// The reason.
        why: String,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The engine has stopped.
    #[error("the engine has stopped")]
    Stopped,
}

/// The state of a replica on this node that is available without waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventualReplicaInfo {
    /// The id of the replica.
    pub id: EpochId,
    /// The namespace's name.
    pub name: NamespaceName,
    /// The version of the members that the replica uses, durably.
    pub version: u64,
    /// The replica's durable frontier when it adopted that version (rule 8).
    pub moved: Frontier,
    /// Whether it has received its first copy.
    pub whole: bool,
    /// The error that stopped the replica, if it has failed.
    pub failed: Option<String>,
    /// The origin with which it stamps its writes, unless it could not be opened.
    pub origin: Option<NodeId>,
}

/// The state of one member that is needed for a change of the members (rule 8) or the end of an
/// epoch (rule 9).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The version of the members that the replica uses, durably.
    pub version: u64,
    /// The replica's durable frontier when it adopted that version.
    pub moved: Frontier,
    /// The current durable frontier.
    pub frontier: Frontier,
    /// Whether it has received its first copy.
    pub whole: bool,
    /// The latest reports of the other members: the version and the durable frontier of each.
    pub others: BTreeMap<NodeId, (u64, Frontier)>,
    /// The attempt to end the epoch for which the replica is durably fenced.
    pub fence: Option<u64>,
    /// The attempt in which the replica has durably received all data of the other members of the
    /// base.
    pub converged: Option<u64>,
    /// Whether the replica lacks only very recent writes, as far as it knows. The epoch could then
    /// end quickly. This is only an estimate.
    pub near: bool,
    /// Whether the replica has no records beyond its frontier.
    pub clean: bool,
    /// The summary of its records. `last` covers all times of the frontier, so the summary is equal
    /// at replicas with equal frontiers and records.
    pub base: Base,
}

/// Counters since the start of the engine, and current numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The number of replicas.
    pub replicas: u64,
    /// Replicas that have failed.
    pub failed: u64,
    /// Replicas with unfinished work: a waiting write, a session, or a member that lacks data.
    pub open: u64,
    /// Writes received.
    pub writes: u64,
    /// Writes answered with `NotEnoughCopies`.
    pub not_enough_copies: u64,
    /// Writes refused because of a wrong clock.
    pub clock_skew: u64,
    /// Reads answered, including refused ones.
    pub reads: u64,
    /// Reads that had to wait for writes that their token names.
    pub token_waits: u64,
    /// Reads that waited for such writes in vain.
    pub token_not_covered: u64,
    /// Steps of replicas.
    pub steps: u64,
    /// Steps that wrote something.
    pub commits: u64,
    /// Frames sent to peers.
    pub frames_out: u64,
    /// Bytes in these frames.
    pub bytes_out: u64,
    /// Frames received from peers.
    pub frames_in: u64,
    /// Bytes in these frames.
    pub bytes_in: u64,
    /// Frames dropped because the lane to the peers was full, and messages dropped for lack of
    /// space. The receivers notice the missing data and request it.
    pub dropped: u64,
    /// Frames and messages of peers that could not be read.
    pub malformed: u64,
    /// Messages of peers for replicas that this node does not have.
    pub unknown: u64,
    /// Messages of peers ignored because they carry data and the disk is nearly full.
    pub disk_refused: u64,
    /// Restarts of the gossip task after a failure.
    pub gossip_restarts: u64,
    /// Gossip messages that could not be read.
    pub gossip_malformed: u64,
    /// Commands that arrived during the driver's latest step.
    pub waiting: u64,
}

impl Sum for Metrics {
    fn sum<I: Iterator<Item = Metrics>>(metrics: I) -> Metrics {
        metrics.fold(Metrics::default(), |sum, next| Metrics {
            replicas: sum.replicas + next.replicas,
            failed: sum.failed + next.failed,
            open: sum.open + next.open,
            writes: sum.writes + next.writes,
            not_enough_copies: sum.not_enough_copies + next.not_enough_copies,
            clock_skew: sum.clock_skew + next.clock_skew,
            reads: sum.reads + next.reads,
            token_waits: sum.token_waits + next.token_waits,
            token_not_covered: sum.token_not_covered + next.token_not_covered,
            steps: sum.steps + next.steps,
            commits: sum.commits + next.commits,
            frames_out: sum.frames_out + next.frames_out,
            bytes_out: sum.bytes_out + next.bytes_out,
            frames_in: sum.frames_in + next.frames_in,
            bytes_in: sum.bytes_in + next.bytes_in,
            dropped: sum.dropped + next.dropped,
            malformed: sum.malformed + next.malformed,
            unknown: sum.unknown + next.unknown,
            disk_refused: sum.disk_refused + next.disk_refused,
            gossip_restarts: sum.gossip_restarts + next.gossip_restarts,
            gossip_malformed: sum.gossip_malformed + next.gossip_malformed,
            waiting: sum.waiting + next.waiting,
        })
    }
}

pub(crate) type Reply<T> = oneshot::Sender<Result<T, EventualReplicaError>>;

/// A change of a replica's records.
pub(crate) enum Write {
    Client(Box<DataRequest>),
    Late(Box<LateWrites>),
}

pub(crate) enum Command {
    Write { id: EpochId, write: Write, deadline: Instant, reply: stages::Reply },
    Create { spec: EventualReplicaSpec, reply: Reply<()> },
    SetMembers { id: EpochId, members: Members, reply: Reply<()> },
    Remove { id: EpochId, reply: Reply<()> },
    Retire { id: EpochId, reply: Reply<()> },
    Order { id: EpochId, order: Order, reply: Reply<Option<Stamp>> },
    Recount { id: EpochId, reply: Reply<()> },
    Hurry { id: EpochId },
    Damaged { id: EpochId, key: Bytes },
    Standing { id: EpochId, reply: oneshot::Sender<Option<Standing>> },
    OpenReplicas { reply: oneshot::Sender<Result<(), StoreError>> },
    Statuses { reply: oneshot::Sender<Vec<NamespaceStatus>> },
    Shutdown { reply: oneshot::Sender<()> },
}

/// The state that the drivers, the handles and gossip share.
#[derive(Default)]
pub(crate) struct Board {
    windows: Mutex<BTreeMap<EpochId, Arc<Window>>>,
    /// The counters of each driver.
    metrics: Mutex<BTreeMap<usize, Metrics>>,
    pub(crate) counts: Counts,
    alive: Mutex<BTreeMap<NodeId, NodeGossip>>,
    own_state: Mutex<BTreeMap<NamespaceId, ReplicaGossip>>,
    pub(crate) machine: Mutex<Option<MachineGossip>>,
    peers: Mutex<BTreeSet<NodeId>>,
    /// The namespaces with new conflicts.
    pub(crate) conflicted: Mutex<BTreeSet<NamespaceId>>,
}

/// Counters that the drivers do not update.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) reads: AtomicU64,
    pub(crate) token_waits: AtomicU64,
    pub(crate) token_not_covered: AtomicU64,
    pub(crate) gossip_restarts: AtomicU64,
    pub(crate) gossip_malformed: AtomicU64,
}

/// Increments a counter.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Board {
    pub(crate) fn windows(&self) -> MutexGuard<'_, BTreeMap<EpochId, Arc<Window>>> {
        self.windows.lock()
    }

    pub(crate) fn metrics(&self) -> MutexGuard<'_, BTreeMap<usize, Metrics>> {
        self.metrics.lock()
    }

    /// Returns the state of the other nodes according to gossip.
    pub(crate) fn alive(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeGossip>> {
        self.alive.lock()
    }

    /// Returns the state of this node that gossip publishes.
    pub(crate) fn own_state(&self) -> MutexGuard<'_, BTreeMap<NamespaceId, ReplicaGossip>> {
        self.own_state.lock()
    }

    /// Returns the peers for gossip.
    pub(crate) fn peers(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.peers.lock()
    }
}

/// The interface to the engine. It is cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(crate) node: NodeId,
    pub(crate) token_wait: Duration,
    pub(crate) drivers: Drivers<Command>,
    pub(crate) board: Arc<Board>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) disk: DiskGuard,
    pub(crate) committer: Committer,
    clock: Arc<NodeClock>,
    /// Serializes changes of rows that outlive replicas, because each change reads the result of
    /// the previous one.
    pub(crate) retained_rows: Arc<tokio::sync::Mutex<()>>,
    pub(crate) planted: Option<crate::Planted>,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Handle {
    pub(crate) fn new(
        config: &EngineConfig,
        drivers: Drivers<Command>,
        board: Arc<Board>,
        store: Arc<dyn Store>,
        committer: Committer,
        disk: DiskGuard,
        clock: Arc<NodeClock>,
    ) -> Handle {
        let node = config.replica.node;
        let token_wait = config.token_wait;
        let retained_rows = Arc::default();
        let planted = config.replica.planted;
        Handle { node, token_wait, drivers, board, store, disk, committer, clock, retained_rows, planted }
    }

    /// Reads or writes. Always answers by `deadline`.
    ///
    /// A read is served immediately from the local durable data. With a token, it sees at least the
    /// writes that the token names. If they have not arrived yet, the read waits until the deadline
    /// or for [`EngineConfig::token_wait`], whichever ends first.
    ///
    /// Only the last token of the request counts; the router checks those of earlier epochs.
    ///
    /// # Errors
    /// - `Late` for a write that has missed its stamp window
    /// - `NotHere` without members if this node has no replica of the namespace in that epoch
    /// - `TokenNotCovered` if the writes of the token have not arrived in time
    /// - `NotEnoughCopies` if too few members have synced a write in time
    /// - `Unsupported` for conditional writes
    /// - `Changing` for a write while the epoch is about to end
    /// - `EpochChanged` for a cursor of another epoch
    /// - `ClockSkew`, `DiskFull` and others, as described at [`Error`]
    pub async fn call(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        request: impl Into<Box<DataRequest>>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let id = EpochId { namespace, epoch };
        let request = request.into();
        let window = self.board.windows().get(&id).cloned();
        let window = window.ok_or(Error::NotHere { members: Vec::new() })?;
        // The step reads the records that this write replaces, and other writes wait for the step.
        // A read from the disk would block its thread.
        prefetch(&self.store, namespace, request.op.keys(), deadline).await;
        if request.op.is_write() {
            self.write(id, request, deadline).await
        } else {
            let complete_ms = window.complete_ms.load(Ordering::Acquire);
            let mut answer = self.read(&window, &request, deadline).await;
            if let Ok(answer) = &mut answer {
                answer.meta.age = self.age(complete_ms);
            }
            let counts = &self.board.counts;
            count(&counts.reads);
            if matches!(answer, Err(Error::TokenNotCovered { .. })) {
                count(&counts.token_not_covered);
            }
            answer
        }
    }

    /// Answers a get at once. Returns `None` for other operations, and for a get that fails or may have to wait. These need
    /// [`Handle::call`].
    pub fn try_get(&self, id: EpochId, op: &Op, token: Option<&Token>) -> Option<Answer> {
        if !matches!(op, Op::Get { .. }) || self.store.is_cold() {
            return None;
        }
        let window = self.board.windows().get(&id)?.clone();
        let complete_ms = window.complete_ms.load(Ordering::Acquire);
        let mut answer = window.between_steps(|reader| reader.read(&*self.store, op, token, &mut None))?.ok()?;
        answer.meta.age = self.age(complete_ms);
        count(&self.board.counts.reads);
        Some(answer)
    }

    /// Returns the age of a read from a replica that had all writes up to a time.
    fn age(&self, complete_ms: u64) -> Age {
        match self.clock.confirmed_ms() {
            Some(now_ms) if complete_ms > 0 => Age::AtMost(Duration::from_millis(now_ms.saturating_sub(complete_ms))),
            _ => Age::Unknown,
        }
    }

    async fn write(&self, id: EpochId, request: Box<DataRequest>, deadline: Instant) -> Result<Answer, Error> {
        if request.op.is_conditional() && !request.options.compares_locally {
            return Err(unsupported());
        }
        self.disk.check_write(&request.op).map_err(|full| full.at(self.node))?;
        self.submit(id, Write::Client(request), deadline).await
    }

    /// Merges late writes of this node, and waits for their copies.
    ///
    /// # Errors
    ///
    /// Those of a write, and `InvalidRequest` if the namespace does not wait for late writes.
    pub async fn merge_late(&self, id: EpochId, late: LateWrites, deadline: Instant) -> Result<(), Error> {
        self.submit(id, Write::Late(Box::new(late)), deadline).await.map(drop)
    }

    fn submit(&self, id: EpochId, write: Write, deadline: Instant) -> impl Future<Output = Result<Answer, Error>> {
        let (reply, answer) = stages::Reply::channel();
        // Sent at once, so that the future need not hold the write.
        let is_sent = self.drivers.of(id.namespace).send(Command::Write { id, write, deadline, reply }).is_ok();
        async move {
            if !is_sent {
                return Err(self.stopped());
            }
            let mut stage = stages::enter(Stage::Log);
            let why = match tokio::time::timeout_at(deadline, answer.wait()).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(_)) => "the node stopped while it processed the write",
                Err(_) => {
                    stage.turn_into(Stage::Disk);
                    "the disk has not stored the write in time"
                }
            };
            Err(Error::OutcomeUnknown { why: why.into() })
        }
    }

    async fn read(&self, window: &Window, request: &DataRequest, mut deadline: Instant) -> Result<Answer, Error> {
        let mut waited = false;
        loop {
            // The notification is requested before the read, so that later changes are not missed.
            let news = window.news();
            let early = request.tokens.last().filter(|_| waited).and_then(|token| window.covers(token).err());
            let error = match early.map_or_else(|| self.read_once(window, request), |error| Ok(Err(error)))? {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !waited {
                waited = true;
                deadline = deadline.min(Instant::now() + self.token_wait);
                count(&self.board.counts.token_waits);
            }
            if window.hurry() {
                let _ = self.drivers.of(window.id().namespace).send(Command::Hurry { id: window.id() });
            }
            let _stage = stages::enter(Stage::Replicas);
            if tokio::time::timeout_at(deadline, news).await.is_err() {
                return Err(error);
            }
        }
    }

    /// Reads the durable data once. The inner error may disappear with time.
    fn read_once(&self, window: &Window, request: &DataRequest) -> Result<Result<Answer, Error>, Error> {
        let read_view = window.read_view(&*self.store);
        let ReadView { reader, view } = read_view.map_err(|why| Error::Unavailable { node: self.node, why })?;
        let id = reader.id;
        if let Op::Scan { cursor: Some(cursor), .. } = &request.op
            && cursor.epoch != id.epoch
        {
            let namespace = window.name().clone();
            return Err(Error::EpochChanged { namespace, epoch: id.epoch, mode: Mode::Eventual });
        }
        let mut damaged = None;
        let answer = reader.read(&*view, &request.op, request.tokens.last(), &mut damaged);
        if let Some(key) = damaged {
            // The replica requests the record from a peer.
            let _ = self.drivers.of(id.namespace).send(Command::Damaged { id, key });
        }
        let same_epoch = request.tokens.last().is_some_and(|token| token.epoch == id.epoch);
        match answer {
            Err(error @ Error::TokenNotCovered { .. }) if same_epoch => Ok(Err(error)),
            answer => answer.map(Ok),
        }
    }

    /// Returns the changes that a watcher has missed, with those of `ends`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn missed(
        &self,
        id: EpochId,
        feed: &Feed,
        watcher: Watcher<'_>,
        ends: Vec<End>,
    ) -> Result<Missed, StoreError> {
        // The view must be at least as new, or a written key would seem deleted.
        let recent = feed.writes_since(watcher.known);
        let Some(window) = self.board.windows().get(&id).cloned() else { return Ok(Missed::Gone) };
        let Ok(ReadView { view, reader }) = window.read_view(&*self.store) else { return Ok(Missed::Gone) };
        if let Some(writes) = recent {
            let ignores_known = self.has_planted(crate::Planted::KnownWritesIgnored);
            let writes = writes.filter(|(stamp, _)| !(ignores_known && watcher.knows(*stamp)));
            return watcher.page(&*view, id, writes, ends);
        }
        match indexed_writes(&*view, id, watcher.known, &reader.written)? {
            Some(writes) => watcher.page(&*view, id, writes, ends),
            None => Ok(Missed::Gone),
        }
    }

    /// Returns the durable frontier of a replica. Does not wait for the driver.
    #[must_use]
    pub fn frontier(&self, id: EpochId) -> Option<Frontier> {
        self.board.windows().get(&id).cloned()?.frontier()
    }

    /// Returns the durable records of a whole replica, and whether its frontier covers all of them. Its feed has their changes.
    #[must_use]
    pub fn stored(&self, id: EpochId) -> Option<(Arc<dyn duet_store::Snapshot>, bool)> {
        let window = self.board.windows().get(&id).cloned()?;
        let ReadView { reader, view } = window.read_view(&*self.store).ok()?;
        let is_clean = reader.written.iter().all(|(origin, time)| time <= reader.frontier.get(origin));
        reader.whole.then_some((view, is_clean))
    }

    /// Returns a durable frontier with all writes that this node will ever stamp before a time, or `None` until that time.
    pub async fn frontier_after(&self, id: EpochId, time: Hlc) -> Option<Frontier> {
        let window = self.board.windows().get(&id).cloned().filter(|_| self.clock.now_ms() > time.millis())?;
        let end_of_step = window.news();
        if window.between_steps(|_| ()).is_none() {
            tokio::time::timeout(Duration::from_secs(1), end_of_step).await.ok()?;
        }
        window.frontier()
    }

    /// Returns whether the reports of all other members show that a replica has their writes before a time.
    #[must_use]
    pub fn is_complete_before(&self, id: EpochId, time: Hlc) -> bool {
        self.board.windows().get(&id).is_some_and(|window| window.complete_ms.load(Ordering::Acquire) > time.millis())
    }

    /// Returns the namespaces that have stored conflicts since the last call.
    #[must_use]
    pub fn take_conflicted(&self) -> BTreeSet<NamespaceId> {
        std::mem::take(&mut self.board.conflicted.lock())
    }

    fn stopped(&self) -> Error {
        Error::Unavailable { node: self.node, why: "the engine has stopped".into() }
    }

    /// Creates a replica, or does nothing if it exists. The change is durable when this returns.
    ///
    /// # Errors
    /// If the replica's rows cannot be written, or there is a replica of another epoch.
    pub async fn create(&self, spec: EventualReplicaSpec) -> Result<(), EventualReplicaError> {
        self.ask(spec.namespace, |reply| Command::Create { spec, reply }).await
    }

    /// Moves a replica to a later version of the members; an older version is ignored. The change
    /// is durable when this returns. [`EventualReplicaInfo::moved`] is then the replica's frontier
    /// at the time of the change.
    ///
    /// # Errors
    /// If the replica does not exist or has failed.
    pub async fn set_members(&self, id: EpochId, members: Members) -> Result<(), EventualReplicaError> {
        self.ask(id.namespace, |reply| Command::SetMembers { id, members, reply }).await
    }

    /// Removes a replica with its data, or does nothing if it does not exist. The change is durable
    /// when this returns. It is atomic, and its cost does not depend on the amount of data.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn remove(&self, id: EpochId) -> Result<(), EventualReplicaError> {
        self.ask(id.namespace, |reply| Command::Remove { id, reply }).await
    }

    /// Reads every record of a replica. Unreadable records are requested from the other members. If
    /// the digest or the counts do not match the records, they are computed again. Returns when all
    /// records were read. Damaged records are replaced later, which the counters in
    /// [`Handle::statuses`] show. A fenced replica is skipped, because its records may already
    /// belong to the next epoch.
    ///
    /// # Errors
    /// If the replica does not exist or has failed, or the store cannot be read.
    pub async fn scrub(&self, id: EpochId) -> Result<(), EventualReplicaError> {
        let window = self.board.windows().get(&id).cloned().ok_or(EventualReplicaError::Unknown(id))?;
        let ReadView { reader, view } =
            window.read_view(&*self.store).map_err(|why| EventualReplicaError::Failed { why })?;
        if reader.fenced {
            return Ok(());
        }
        let found = crate::scrub::scrub(view, id, |key| {
            let _ = self.drivers.of(id.namespace).send(Command::Damaged { id, key });
        });
        if found.await? { Ok(()) } else { self.ask(id.namespace, |reply| Command::Recount { id, reply }).await }
    }

    pub(crate) async fn ask<T>(
        &self,
        namespace: NamespaceId,
        command: impl FnOnce(Reply<T>) -> Command,
    ) -> Result<T, EventualReplicaError> {
        let (reply, answer) = oneshot::channel();
        self.drivers.of(namespace).send(command(reply)).map_err(|_| EventualReplicaError::Stopped)?;
        answer.await.unwrap_or(Err(EventualReplicaError::Stopped))
    }

    /// Returns a future that completes at the next change of a replica's durable state, or `None`
    /// if the replica does not exist.
    pub fn news(&self, id: EpochId) -> Option<impl Future<Output = ()> + use<>> {
        self.board.windows().get(&id).map(|window| window.news())
    }

    /// Returns the state of a replica for a change of the members or the end of its epoch, or
    /// `None` if it does not exist or has failed.
    pub async fn standing(&self, id: EpochId) -> Option<Standing> {
        let (reply, answer) = oneshot::channel();
        self.drivers.of(id.namespace).send(Command::Standing { id, reply }).ok()?;
        answer.await.ok().flatten()
    }

    /// Returns the status of every replica, in order of namespace. `phase` is always `Stable`,
    /// because only the catalog knows the phase.
    pub async fn statuses(&self) -> Vec<NamespaceStatus> {
        let statuses = self.drivers.ask_all(|reply| Command::Statuses { reply }).await;
        let mut statuses: Vec<_> = statuses.into_iter().flatten().collect();
        statuses.sort_by_key(|status| (status.id, status.epoch));
        statuses
    }

    /// Opens the stored replicas, if the engine has started without them.
    ///
    /// # Errors
    /// If the list of replicas cannot be read.
    pub async fn open_replicas(&self) -> Result<(), StoreError> {
        self.drivers.ask_all(|reply| Command::OpenReplicas { reply }).await.into_iter().collect()
    }

    /// Returns the state of every replica, in order. Does not wait for the driver.
    #[must_use]
    pub fn replicas(&self) -> Vec<EventualReplicaInfo> {
        let windows: Vec<_> = self.board.windows().values().cloned().collect();
        windows.iter().map(|window| window.info()).collect()
    }

    /// Returns the state of the replicas of one namespace, in order of epoch. Does not wait for the
    /// driver.
    #[must_use]
    pub fn replicas_of(&self, namespace: NamespaceId) -> Vec<EventualReplicaInfo> {
        let windows: Vec<_> =
            self.board.windows().range(EpochId::all_of(namespace)).map(|(_, window)| window.clone()).collect();
        windows.iter().map(|window| window.info()).collect()
    }

    /// Returns the state of one replica. Does not wait for the driver.
    #[must_use]
    pub fn replica(&self, id: EpochId) -> Option<EventualReplicaInfo> {
        let window = self.board.windows().get(&id).cloned();
        window.map(|window| window.info())
    }

    /// Returns the state of the other nodes according to gossip, or nothing if gossip is off.
    /// Correctness must not depend on it.
    #[must_use]
    pub fn alive(&self) -> BTreeMap<NodeId, NodeGossip> {
        self.board.alive().clone()
    }

    /// Returns whether gossip takes a node for alive, and what the node has told of itself.
    #[must_use]
    pub fn heard_of(&self, node: NodeId) -> (bool, Option<MachineGossip>) {
        self.board.alive().get(&node).map(|known| (known.alive, known.machine.clone())).unwrap_or_default()
    }

    /// Sets the nodes with which this one gossips, and what it tells of itself.
    pub fn set_gossip(&self, peers: BTreeSet<NodeId>, machine: MachineGossip) {
        *self.board.peers() = peers;
        *self.board.machine.lock() = Some(machine);
    }

    /// Returns the metrics. Does not wait for the driver.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let counts = &self.board.counts;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Metrics {
            reads: read(&counts.reads),
            token_waits: read(&counts.token_waits),
            token_not_covered: read(&counts.token_not_covered),
            gossip_restarts: read(&counts.gossip_restarts),
            gossip_malformed: read(&counts.gossip_malformed),
            ..self.board.metrics().values().copied().sum()
        }
    }

    /// Returns the processor time of each driver in microseconds.
    #[must_use]
    pub fn busy_us(&self) -> Vec<u64> {
        self.drivers.busy_us()
    }

    /// Lets the begun writes get their copies. Then waits until all submitted batches are durable, answers the waiting callers, and ends the
    /// drivers.
    pub async fn shutdown(&self) {
        self.drivers.ask_all(|reply| Command::Shutdown { reply }).await;
    }
}
