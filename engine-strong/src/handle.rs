//! The interface of the engine for the router.

mod reads;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Sum,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use duet_proto::{
    Answer, DataRequest, Epoch, EpochId, Error, Level, NamespaceId, NamespaceName, NamespaceStatus, NodeId, Outcome,
    Stage, Stamp, WriteId, recovery::LogState,
};
use duet_store::{
    Batch, BusyTime, Drivers, Feed, Feeds, Store, StoreError, prefetch,
    stages::{self, Reply},
    throttle::Throttle,
};
use parking_lot::Mutex;
pub use reads::{Answers, Past, Recall, StoredReplica};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use crate::{
    log::Row,
    machine::{self, Base, RequestId, Sessions},
};

/// A replica to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
    /// The namespace's name.
    pub name: NamespaceName,
    /// The first voters of a new group. Empty if the replica joins an existing group: it then waits
    /// until the leader adds it ([`Handle::set_members`]) and sends a snapshot. A replica that was
    /// removed and returns must join. With the list of voters it would vote with an empty log.
    pub voters: BTreeSet<NodeId>,
    /// The first learners of a new group.
    pub learners: BTreeSet<NodeId>,
    /// The existing data with which a new group begins, if any.
    pub base: Option<Base>,
    /// Whether a new group without existing data counts revisions from its first write on. Otherwise a
    /// command begins it.
    pub counts: bool,
}

impl GroupSpec {
    /// Returns the id of the group.
    #[must_use]
    pub fn id(&self) -> EpochId {
        EpochId { namespace: self.namespace, epoch: self.epoch }
    }
}

/// The reason why a group could not be created, removed or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// This node has no replica of the group.
    #[error("this node has no replica of group {0}")]
    Unknown(EpochId),
    /// The operation needs the leader.
    #[error("this replica is not the leader of the \
             group{}", .leader.map_or(String::new(), |l| format!("; node {l} is")))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// Another change is in progress. Try again later.
    #[error("another change of the group is in progress: {why}")]
    Busy {
        /// The other change.
        why: String,
    },
    /// The request is not valid.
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

/// The members that a group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The members with a vote.
    pub voters: BTreeSet<NodeId>,
    /// The members that only follow the log.
    pub learners: BTreeSet<NodeId>,
    /// The term in which the members were chosen, if the choice rests on the group's own log. It holds only in that term, and
    /// waits until a majority of the new voters has that log, which proves that they have run since.
    pub term: Option<u64>,
}

impl From<BTreeSet<NodeId>> for Membership {
    fn from(voters: BTreeSet<NodeId>) -> Membership {
        Membership { voters, ..Membership::default() }
    }
}

/// A step in the recovery of a group that has lost its majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Raises the term, and keeps the replica from standing for election until it has applied an entry of that term.
    Suspend,
    /// Commits the log of a replica that was suspended in this term, and makes it the only voter.
    Force {
        /// The other members.
        learners: BTreeSet<NodeId>,
        /// A revision above those that the lost members may have given out.
        revision: u64,
        /// Whether the leases end after one more TTL.
        bars_renewals: bool,
    },
}

/// The progress of a change of members. Each call of [`Handle::set_members`] takes the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersChange {
    /// The group has the requested members.
    Done,
    /// New members are catching up, or a configuration is in the log and not applied yet.
    Underway,
}

/// The state of a group that is available without asking the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// The group.
    pub id: EpochId,
    /// The namespace's name.
    pub name: NamespaceName,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// The term of the leader, or the one in which there is none yet.
    pub term: u64,
    /// The voters as of the applied position, during a change those of both configurations.
    pub voters: BTreeSet<NodeId>,
    /// The learners.
    pub learners: BTreeSet<NodeId>,
    /// The reason why the replica has failed, if it has.
    pub failed: Option<String>,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Groups on this node.
    pub groups: u64,
    /// Groups that this node leads.
    pub leading: u64,
    /// Groups that sleep.
    pub quiet: u64,
    /// Groups that have failed.
    pub failed: u64,
    /// Writes proposed.
    pub proposed: u64,
    /// Writes proposed again after a loss or a change of leader.
    pub reproposed: u64,
    /// Entries applied.
    pub applied: u64,
    /// Entries appended.
    pub appended: u64,
    /// ReadIndex rounds that this node has requested.
    pub read_rounds: u64,
    /// Reads answered.
    pub reads: u64,
    /// Requests answered with `NoQuorum`.
    pub no_quorum: u64,
    /// Writes answered with `OutcomeUnknown`.
    pub unknown: u64,
    /// Elections that this node has started.
    pub elections: u64,
    /// Snapshots sent completely.
    pub snapshots_sent: u64,
    /// Snapshots installed.
    pub snapshots_installed: u64,
    /// Refused messages of peers, for example from non-members or for unknown groups.
    pub refused: u64,
    /// Frames sent to peers.
    pub frames: u64,
    /// Steps of the driver with a write.
    pub steps: u64,
    /// Commands that arrived during the latest step of the driver.
    pub waiting: u64,
}

impl Sum for Metrics {
    fn sum<I: Iterator<Item = Metrics>>(metrics: I) -> Metrics {
        metrics.fold(Metrics::default(), |sum, next| Metrics {
            groups: sum.groups + next.groups,
            leading: sum.leading + next.leading,
            quiet: sum.quiet + next.quiet,
            failed: sum.failed + next.failed,
            proposed: sum.proposed + next.proposed,
            reproposed: sum.reproposed + next.reproposed,
            applied: sum.applied + next.applied,
            appended: sum.appended + next.appended,
            read_rounds: sum.read_rounds + next.read_rounds,
            reads: sum.reads + next.reads,
            no_quorum: sum.no_quorum + next.no_quorum,
            unknown: sum.unknown + next.unknown,
            elections: sum.elections + next.elections,
            snapshots_sent: sum.snapshots_sent + next.snapshots_sent,
            snapshots_installed: sum.snapshots_installed + next.snapshots_installed,
            refused: sum.refused + next.refused,
            frames: sum.frames + next.frames,
            steps: sum.steps + next.steps,
            waiting: sum.waiting + next.waiting,
        })
    }
}

/// Notifies of changes of a namespace's data on this node. Several changes may cause one
/// notification.
#[derive(Debug)]
pub struct Changes {
    pub(crate) wake: mpsc::Receiver<()>,
}

impl Changes {
    /// Waits for a change. Returns `None` when the engine has stopped.
    pub async fn changed(&mut self) -> Option<()> {
        self.wake.recv().await
    }
}

#[derive(Debug)]
pub(crate) enum Command {
    Call { id: EpochId, request: Box<DataRequest>, deadline: Instant, reply: Reply },
    Propose { id: EpochId, command: Proposal, deadline: Instant, reply: Reply },
    Create { spec: Box<GroupSpec>, reply: oneshot::Sender<Result<(), GroupError>> },
    Remove { id: EpochId, keep_data: bool, reply: oneshot::Sender<Result<(), GroupError>> },
    Halt { id: EpochId, reply: oneshot::Sender<Result<(), GroupError>> },
    SetMembers { id: EpochId, target: Membership, reply: oneshot::Sender<Result<MembersChange, GroupError>> },
    Campaign { id: EpochId, reply: oneshot::Sender<Result<(), GroupError>> },
    Transfer { id: EpochId, to: NodeId, reply: oneshot::Sender<Result<(), GroupError>> },
    Recover { id: EpochId, term: u64, step: RecoveryStep, reply: oneshot::Sender<Result<(), GroupError>> },
    AnswerOf { id: EpochId, attempt: WriteId, reply: oneshot::Sender<Option<Result<Answer, Error>>> },
    WriteApplied { id: EpochId, reply: oneshot::Sender<()> },
    Logs { reply: oneshot::Sender<Vec<(EpochId, LogState)>> },
    Subscribe { namespace: NamespaceId, wake: mpsc::Sender<()> },
    Statuses { reply: oneshot::Sender<Vec<NamespaceStatus>> },
    OpenGroups { reply: oneshot::Sender<Result<(), StoreError>> },
    Shutdown { reply: oneshot::Sender<()> },
}

/// A command of the node itself. The driver numbers it when it arrives, so that the log has it after earlier ones.
pub(crate) struct Proposal(pub(crate) Box<dyn FnOnce(RequestId) -> machine::Command + Send>);

impl std::fmt::Debug for Proposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposal").finish_non_exhaustive()
    }
}

/// The state that the drivers publish for all handles.
#[derive(Debug, Default)]
pub(crate) struct Board {
    pub(crate) groups: BTreeMap<EpochId, GroupInfo>,
    /// The counters of each driver.
    pub(crate) metrics: BTreeMap<usize, Metrics>,
}

/// The exactly-once table of an epoch that has ended.
type Ended = Option<(EpochId, Arc<Sessions>)>;

/// The interface of a running engine. Clones share the engine.
#[derive(Clone)]
pub struct Handle {
    pub(crate) node: NodeId,
    pub(crate) drivers: Drivers<Command>,
    pub(crate) appliers: Arc<[BusyTime]>,
    pub(crate) board: Arc<Mutex<Board>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) journal: Arc<crate::Journal>,
    pub(crate) level: Arc<AtomicU32>,
    /// The table that was needed last.
    pub(crate) ended: Arc<Mutex<Ended>>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Handle {
    /// Executes a read or a write. There is always an answer by `deadline`.
    ///
    /// # Errors
    /// [`Error::NotHere`] without members if this node has no replica of the group, and the errors
    /// of the operation.
    pub async fn call(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        request: impl Into<Box<DataRequest>>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let id = EpochId { namespace, epoch };
        let request = request.into();
        let write = request.op.is_write();
        // Load the rows here, because all groups wait while the driver reads from the disk.
        prefetch(&self.store, namespace, request.op.keys(), deadline).await;
        let _stage = write.then(|| stages::enter(Stage::Log));
        let (reply, answer) = Reply::channel();
        if self.drivers.of(namespace).send(Command::Call { id, request, deadline, reply }).is_err() {
            return Err(Error::Unavailable { node: self.node, why: "the engine has stopped".into() });
        }
        // The driver answers every command. If it has ended without an answer, a write may still
        // take effect.
        answer.wait().await.unwrap_or_else(|_| {
            let why = "the node stopped while it processed the request".to_owned();
            Err(if write { Error::OutcomeUnknown { why } } else { Error::Unavailable { node: self.node, why } })
        })
    }

    /// Creates a replica durably. Does nothing if it exists.
    ///
    /// # Errors
    /// If its rows cannot be written, or this node has a replica of another epoch.
    pub async fn create(&self, spec: GroupSpec) -> Result<(), GroupError> {
        self.ask(spec.namespace, |reply| Command::Create { spec: spec.into(), reply }).await
    }

    /// Stops a replica until it is removed, or the node restarts. Afterwards, the store has each entry that it has acknowledged.
    ///
    /// # Errors
    /// If the engine has stopped.
    pub async fn halt(&self, id: EpochId) -> Result<(), GroupError> {
        self.ask(id.namespace, |reply| Command::Halt { id, reply }).await
    }

    /// Removes a replica durably, with its log and its data. Does nothing if there is none.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn remove(&self, namespace: NamespaceId, epoch: Epoch) -> Result<(), GroupError> {
        self.ask(namespace, |reply| Command::Remove { id: EpochId { namespace, epoch }, keep_data: false, reply })
            .await
    }

    /// Removes a replica durably, with its log. Its data and its exactly-once table stay for the
    /// next epoch. Does nothing if there is no replica.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn retire(&self, namespace: NamespaceId, epoch: Epoch) -> Result<(), GroupError> {
        self.ask(namespace, |reply| Command::Remove { id: EpochId { namespace, epoch }, keep_data: true, reply })
            .await
    }

    /// Gives the records of an epoch that has ended to the next one, which may change them. Until
    /// then, this replica still sends snapshots to members that lack the end of the epoch.
    /// Afterwards it sends none.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub fn hand_over(&self, namespace: NamespaceId, epoch: Epoch) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        Row::hand_over(&mut batch, EpochId { namespace, epoch });
        self.store.write(batch)
    }

    /// Proposes a command of the node itself and waits until it is applied here. Returns the stamp
    /// of the answer. Lost proposals are repeated, because applying them twice does no harm. Commands
    /// of a later [`Level`] than that of the cluster stop replicas of older builds.
    ///
    /// # Errors
    /// Those of [`Handle::call`] for a write.
    pub async fn propose(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        command: impl FnOnce(RequestId) -> machine::Command + Send + 'static,
        deadline: Instant,
    ) -> Result<Stamp, Error> {
        let id = EpochId { namespace, epoch };
        let (reply, answer) = Reply::channel();
        let command = Proposal(Box::new(command));
        if self.drivers.of(namespace).send(Command::Propose { id, command, deadline, reply }).is_err() {
            return Err(Error::Unavailable { node: self.node, why: "the engine has stopped".into() });
        }
        let stopped = || Err(Error::OutcomeUnknown { why: "the node stopped while it processed the change".into() });
        match answer.wait().await.unwrap_or_else(|_| stopped())?.outcome {
            Outcome::Written(stamp) => Ok(stamp),
            other => {
                let why = format!("a proposal of the engine was answered with {other:?}");
                Err(Error::Internal { node: self.node, why })
            }
        }
    }

    /// Returns the answer to a write, if this node's replica has applied a copy of it. It needs no quorum.
    pub async fn answer_of(&self, id: EpochId, attempt: WriteId) -> Option<Result<Answer, Error>> {
        let (reply, answer) = oneshot::channel();
        self.drivers.of(id.namespace).send(Command::AnswerOf { id, attempt, reply }).ok()?;
        answer.await.ok()?
    }

    /// Writes the applied changes of a replica to the store now. Otherwise they wait for more entries or for a tick, and so
    /// does a read that goes to the store directly.
    pub async fn write_applied(&self, id: EpochId) {
        let (reply, written) = oneshot::channel();
        let _ = self.drivers.of(id.namespace).send(Command::WriteApplied { id, reply });
        let _ = written.await;
    }

    /// Returns the changes of a namespace on this node, for watchers.
    #[must_use]
    pub fn feed(&self, namespace: NamespaceId) -> Arc<Feed> {
        self.feeds.of(namespace)
    }

    /// Returns the limits for the writes of all namespaces. The caller of [`Handle::call`] must keep to them.
    #[must_use]
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Tells the engine the feature level of the cluster. Later proposals are applied by its rules.
    pub fn set_level(&self, level: Level) {
        self.level.fetch_max(level.0, Ordering::Relaxed);
    }

    /// Opens the stored groups, if the engine has started with only that of the catalog.
    ///
    /// # Errors
    /// If the list of groups cannot be read.
    pub async fn open_groups(&self) -> Result<(), StoreError> {
        self.drivers.ask_all(|reply| Command::OpenGroups { reply }).await.into_iter().collect()
    }

    /// Ends the watches of a namespace that this node no longer has.
    pub fn end_feed(&self, namespace: NamespaceId) {
        self.feeds.remove(namespace);
    }

    /// Takes the next step towards these voters. New members first follow as learners. When they
    /// have caught up, one joint change completes the set. Call this on the leader until it returns
    /// [`MembersChange::Done`].
    ///
    /// # Errors
    /// If this replica does not lead, or the set is empty.
    pub async fn set_members(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        voters: BTreeSet<NodeId>,
    ) -> Result<MembersChange, GroupError> {
        self.set_membership(EpochId { namespace, epoch }, voters.into()).await
    }

    /// Like [`Handle::set_members`], for a group that keeps learners.
    ///
    /// # Errors
    /// Also if the term is over.
    pub async fn set_membership(&self, id: EpochId, target: Membership) -> Result<MembersChange, GroupError> {
        self.ask(id.namespace, |reply| Command::SetMembers { id, target, reply }).await
    }

    /// Takes the changes of the catalog after a position, without the audit log, and returns them with their position. After
    /// `None`, the caller must read [all records](Handle::records).
    #[must_use]
    pub fn catalog_changes(&self, known: u64) -> Option<(u64, crate::ChangedRecords)> {
        self.journal.take(known)
    }

    /// Starts an election at once, unless this replica already waits for votes.
    ///
    /// # Errors
    /// If this node has no replica of the group.
    pub async fn campaign(&self, namespace: NamespaceId, epoch: Epoch) -> Result<(), GroupError> {
        self.ask(namespace, |reply| Command::Campaign { id: EpochId { namespace, epoch }, reply }).await
    }

    /// Lets the leader on this node hand over to `to`. Returns when that has begun.
    ///
    /// # Errors
    /// If this replica does not lead.
    pub async fn transfer(&self, namespace: NamespaceId, epoch: Epoch, to: NodeId) -> Result<(), GroupError> {
        self.ask(namespace, |reply| Command::Transfer { id: EpochId { namespace, epoch }, to, reply }).await
    }

    /// Takes a step of a recovery, durably. It gives up the entries that only lost members have.
    ///
    /// # Errors
    /// If the replica has changed since its log was read.
    pub async fn recover(&self, id: EpochId, term: u64, step: RecoveryStep) -> Result<(), GroupError> {
        self.ask(id.namespace, |reply| Command::Recover { id, term, step, reply }).await
    }

    /// Returns the logs of all replicas that have not failed.
    pub async fn logs(&self) -> BTreeMap<EpochId, LogState> {
        self.drivers.ask_all(|reply| Command::Logs { reply }).await.into_iter().flatten().collect()
    }

    async fn ask<T>(
        &self,
        namespace: NamespaceId,
        command: impl FnOnce(oneshot::Sender<Result<T, GroupError>>) -> Command,
    ) -> Result<T, GroupError> {
        let (reply, answer) = oneshot::channel();
        self.drivers.of(namespace).send(command(reply)).map_err(|_| GroupError::Stopped)?;
        answer.await.unwrap_or(Err(GroupError::Stopped))
    }

    /// Returns the status of a replica. The engine does not know the phase of the namespace, so it
    /// is `Stable`.
    pub async fn status(&self, namespace: NamespaceId) -> Option<NamespaceStatus> {
        self.statuses().await.into_iter().find(|s| s.id == namespace)
    }

    /// Returns the status of all replicas, sorted by namespace.
    pub async fn statuses(&self) -> Vec<NamespaceStatus> {
        let statuses = self.drivers.ask_all(|reply| Command::Statuses { reply }).await;
        let mut statuses: Vec<_> = statuses.into_iter().flatten().collect();
        statuses.sort_by_key(|status| (status.id, status.epoch));
        statuses
    }

    /// Returns all groups, in order. Does not wait for the driver.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupInfo> {
        self.board.lock().groups.values().cloned().collect()
    }

    /// Returns the groups of a namespace, sorted by epoch. Does not wait for the driver.
    #[must_use]
    pub fn groups_of(&self, namespace: NamespaceId) -> Vec<GroupInfo> {
        let board = self.board.lock();
        board.groups.range(EpochId::all_of(namespace)).map(|(_, group)| group.clone()).collect()
    }

    /// Returns a group. Does not wait for the driver.
    #[must_use]
    pub fn group(&self, namespace: NamespaceId, epoch: Epoch) -> Option<GroupInfo> {
        let board = self.board.lock();
        board.groups.get(&EpochId { namespace, epoch }).cloned()
    }

    /// Returns the leader of a group, if it is known, and the term. Does not wait for the driver.
    #[must_use]
    pub fn leader(&self, namespace: NamespaceId, epoch: Epoch) -> Option<(Option<NodeId>, u64)> {
        let board = self.board.lock();
        board.groups.get(&EpochId { namespace, epoch }).map(|group| (group.leader, group.term))
    }

    /// Returns the counters, which are at most one tick old. Does not wait for the driver.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.board.lock().metrics.values().copied().sum()
    }

    /// Returns the processor time of each driver in microseconds.
    #[must_use]
    pub fn busy_us(&self) -> Vec<u64> {
        self.drivers.busy_us()
    }

    /// Returns the same for the task that applies entries beside each driver.
    #[must_use]
    pub fn applying_us(&self) -> Vec<u64> {
        self.appliers.iter().map(BusyTime::micros).collect()
    }

    /// Subscribes to changes of a namespace's data on this node. The replica need not exist yet.
    /// Read the data with [`Handle::records`] once at the beginning, and after each notification.
    #[must_use]
    pub fn subscribe(&self, namespace: NamespaceId) -> Changes {
        let (sender, wake) = mpsc::channel(1);
        let _ = self.drivers.of(namespace).send(Command::Subscribe { namespace, wake: sender });
        Changes { wake }
    }

    /// Hands over all leaderships, answers all requests, and ends the driver.
    pub async fn shutdown(&self) {
        self.drivers.ask_all(|reply| Command::Shutdown { reply }).await;
    }
}
