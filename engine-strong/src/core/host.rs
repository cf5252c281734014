//! All groups of one driver. Every input arrives here, and [`Host::step`] returns what to write and
//! send.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use duet_proto::{
    Consistency, DataRequest, EpochId, Error, Flow, Hlc, LeaseChange, LeaseId, NamespaceId, NamespaceName,
    NamespaceStatus, NodeId, Op, planted_bug, readable::size,
};
use duet_store::{Batch, DiskFull, Store, StoreError, stages::Reply};
use parking_lot::Mutex;
use raft::eraftpb::ConfState;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::Instant,
};

use super::{
    Job,
    commit_notices::CommitNotices,
    group::{Fault, Group, StepContext},
    members,
    peers::Peers,
    requests::{Read, WaitingWrite},
    snapshot_install,
    snapshot_send::{Ended, Sends},
    status,
    step::{Confirmation, Held, Persisted, Step, Unpersisted},
    wire::{self, Bulk, Outbox},
};
use crate::{
    Config, GroupError, GroupSpec, Metrics,
    driver::Share,
    handle::{Board, Command},
    log::{FOUNDED, Keep, Listed, Log, LogPosition, Row},
    machine::{self, Machine, RequestIds, State, drop_history, get, state_key},
    snapshot::{Installer, SnapshotId},
};

/// Each group may keep this much of its log in memory, however many groups there are.
const TAIL_MIN_BYTES: usize = 64 << 10;

/// One replica on this node.
pub(super) enum Slot {
    Running(Box<Group>),
    /// The replica has stopped until it is removed: its log or data is damaged, or it panicked.
    Failed {
        name: NamespaceName,
        why: String,
    },
    /// The deletion of its rows is not durable yet.
    Removing,
}

pub(crate) struct Host {
    config: Config,
    share: Share,
    store: Arc<dyn Store>,
    /// The state that handles can read without asking the driver.
    board: Arc<Mutex<Board>>,
    pub(super) groups: BTreeMap<EpochId, Slot>,
    /// Groups that have something to do in the next step.
    dirty: BTreeSet<EpochId>,
    /// Groups that the next tick looks at: all that need ticks, and all that may have changed since the last tick.
    ticking: BTreeSet<EpochId>,
    /// Whether a group has changed its state since the groups were counted.
    counts_changed: bool,
    peers: Peers,
    /// Whether `peers` must learn of changed members.
    members_changed: bool,
    sends: Sends,
    subscribers: BTreeMap<NamespaceId, Vec<mpsc::Sender<()>>>,
    notices: CommitNotices,
    intake_room: Arc<Semaphore>,

    // The output of the current step.
    out: Outbox,
    bulk: Vec<(NodeId, Bulk)>,
    jobs: Vec<Job>,
    batch: Batch,
    /// Groups and answers that wait until the batch is durable.
    unsynced: BTreeSet<EpochId>,
    confirmations: Vec<Confirmation>,
    /// Messages that wait for a write, by its ticket.
    held: BTreeMap<u64, Outbox>,

    requests: RequestIds,
    /// The last ticket and read round, and the number of ticks.
    tickets: u64,
    rounds: u64,
    ticks: u64,
    pub(crate) metrics: Metrics,
}

impl Host {
    /// Opens the listed groups that belong to the driver.
    pub(crate) fn open(
        config: Config,
        share: Share,
        listed: &[Listed],
        store: Arc<dyn Store>,
        board: Arc<Mutex<Board>>,
        now: Instant,
    ) -> Host {
        let requests = RequestIds::new(config.node, config.boot);
        let intake_bytes = (config.tails_bytes / share.drivers).min(Semaphore::MAX_PERMITS);
        let mut host = Host {
            peers: Peers::new(config.node, share.driver, share.neighbours.clone()),
            config,
            share,
            store,
            board,
            groups: BTreeMap::new(),
            dirty: BTreeSet::new(),
            ticking: BTreeSet::new(),
            counts_changed: false,
            members_changed: true,
            sends: Sends::default(),
            subscribers: BTreeMap::new(),
            notices: CommitNotices::default(),
            intake_room: Arc::new(Semaphore::new(intake_bytes)),
            out: Outbox::default(),
            bulk: Vec::new(),
            jobs: Vec::new(),
            batch: Batch::new(),
            unsynced: BTreeSet::new(),
            confirmations: Vec::new(),
            held: BTreeMap::new(),
            requests,
            tickets: 0,
            rounds: 0,
            ticks: 0,
            metrics: Metrics::default(),
        };
        host.open_listed(listed, now);
        host
    }

    /// Opens the stored groups that are still closed.
    pub(crate) fn open_stored(&mut self, now: Instant) -> Result<(), StoreError> {
        Row::list(&*self.store).map(|listed| self.open_listed(&listed, now))
    }

    fn open_listed(&mut self, listed: &[Listed], now: Instant) {
        for (id, name) in listed {
            let id = *id;
            if !self.share.holds(id.namespace) || self.groups.contains_key(&id) {
                continue;
            }
            let opened = match name {
                Ok(name) => self.open_group(id, name.clone(), now).map_err(|fault| (name.clone(), fault)),
                Err(error) => Err((placeholder_name(id), error.clone().into())),
            };
            let slot = match opened {
                Ok(group) => Slot::Running(Box::new(group)),
                Err((name, fault)) => failed(id, name, fault),
            };
            self.groups.insert(id, slot);
            self.dirty.insert(id);
            self.publish(id);
        }
    }

    /// Begins a turn: learns which nodes were heard.
    pub(crate) fn begin_turn(&mut self) {
        self.peers.look();
    }

    fn open_group(&self, id: EpochId, name: NamespaceName, now: Instant) -> Result<Group, Fault> {
        let open = || {
            // An interrupted installation of a snapshot must be completed first: it replaces the
            // log.
            let mut log = Log::open(self.store.clone(), id, self.keep(), None)?;
            let download = snapshot_install::resume(&*self.store, id, &mut log, now)?;
            let group = self.machine_group(id, name.clone());
            let machine = Machine::open(&*self.store, group)?;
            let applied = machine.as_ref().map(|m| LogPosition { index: m.applied(), term: m.state().term });
            let log = Log::open(self.store.clone(), id, self.keep(), applied)?;
            if machine.is_none() && log.last() > 0 {
                return Err(Fault("the replica has a log, but its state is missing".into()));
            }
            let place = machine.as_ref().and_then(Machine::place);
            let mut group = Group::new(&self.config, id, name.clone(), log, machine, now)?;
            group.download = download;
            if let Some(place) = place {
                self.config.feeds.of(id.namespace).begin(place);
            }
            Ok(group)
        };
        contain(open)
    }

    fn keep(&self) -> Keep {
        let Config { keep_entries, keep_bytes, piece_bytes, tail_bytes, .. } = self.config;
        Keep {
            entries: keep_entries,
            bytes: keep_bytes,
            absence_bytes: 0,
            pursuit_bytes: u64::MAX,
            piece_bytes,
            tail_bytes,
        }
    }

    fn machine_group(&self, id: EpochId, name: NamespaceName) -> machine::MachineContext {
        machine::MachineContext { namespace: id.namespace, epoch: id.epoch, name, node: self.config.node }
    }

    /// Runs `work` on a group. A fault or a panic stops only this group.
    fn with<R>(
        &mut self,
        id: EpochId,
        now: Instant,
        work: impl FnOnce(&mut Group, &mut StepContext<'_>) -> Result<R, Fault>,
    ) -> Option<R> {
        let Some(Slot::Running(group)) = self.groups.get_mut(&id) else { return None };
        self.ticking.insert(id);
        let was_asleep = group.asleep;
        let mut need_snapshot = Vec::new();
        let mut changed = Vec::new();
        let mut cx = StepContext {
            config: &self.config,
            store: &self.store,
            peers: &self.peers,
            requests: &self.requests,
            intake_room: &self.intake_room,
            now,
            ticket: self.tickets + 1,
            batch: &mut self.batch,
            held: &mut self.held,
            unsynced: &mut self.unsynced,
            out: &mut self.out,
            need_snapshot: &mut need_snapshot,
            bulk: &mut self.bulk,
            jobs: &mut self.jobs,
            notices: &mut self.notices,
            changed: &mut changed,
            metrics: &mut self.metrics,
            rounds: &mut self.rounds,
        };
        let result = contain(|| work(group, &mut cx));
        group.update_leadership();
        self.counts_changed |= group.asleep != was_asleep;
        let info_changed = std::mem::take(&mut group.info_changed);
        for (id, to) in need_snapshot {
            self.send_snapshot(id, to, now);
        }
        for id in changed {
            self.wake_subscribers(id.namespace);
        }
        match result {
            Ok(result) => {
                if info_changed {
                    self.publish(id);
                }
                Some(result)
            }
            Err(fault) => {
                self.fail(id, fault);
                None
            }
        }
    }

    fn fail(&mut self, id: EpochId, fault: Fault) {
        if let Some(Slot::Running(group)) = self.groups.remove(&id) {
            let why = format!("the replica of {} has failed: {fault}", group.name);
            let slot = failed(id, group.name.clone(), fault);
            group.stop(&why);
            self.groups.insert(id, slot);
            self.sends.forget(id);
            self.publish(id);
        }
    }

    /// Updates the information that handles read.
    fn publish(&mut self, id: EpochId) {
        let info = match self.groups.get(&id) {
            Some(Slot::Running(group)) => Some(status::info(group)),
            Some(Slot::Failed { name, why }) => Some(status::failed_info(id, name.clone(), why.clone())),
            Some(Slot::Removing) | None => None,
        };
        let mut board = self.board.lock();
        match info {
            Some(info) => board.groups.insert(id, info),
            None => board.groups.remove(&id),
        };
        drop(board);
        self.members_changed = true;
        self.counts_changed = true;
        self.ticking.insert(id);
    }

    fn wake_subscribers(&mut self, namespace: NamespaceId) {
        if let Some(list) = self.subscribers.get_mut(&namespace) {
            list.retain(|wake| !matches!(wake.try_send(()), Err(mpsc::error::TrySendError::Closed(()))));
        }
    }

    fn running(&self) -> Vec<EpochId> {
        self.groups.iter().filter(|(_, slot)| matches!(slot, Slot::Running(_))).map(|(id, _)| *id).collect()
    }

    /// Returns the groups of this tick for which `filter` is true.
    fn ticking_if(&self, filter: impl Fn(&Group) -> bool) -> Vec<EpochId> {
        let selected = |id: &EpochId| matches!(self.groups.get(id), Some(Slot::Running(group)) if filter(group));
        debug_assert!(
            self.groups.keys().all(|id| self.ticking.contains(id) || !selected(id)),
            "a tick misses a group"
        );
        self.ticking.iter().copied().filter(selected).collect()
    }

    // --- time

    /// Advances Raft's clock. Groups that sleep and have no requests are skipped. `full`: the disk
    /// of this node has reached its reserve. `time_ms`: the time of the cluster, if the node knows it.
    pub(crate) fn tick(&mut self, full: Option<DiskFull>, time_ms: Option<u64>, now: Instant) {
        self.ticks += 1;
        self.peers.measure(&self.config.round_trips);
        self.peers.forget_full_disks(now, self.config.doubt_after);
        if let Some(full) = full {
            self.peers.set_full(self.config.node, full, now);
        }
        if std::mem::take(&mut self.members_changed) {
            self.update_peers();
        }
        for node in self.peers.take_changes(now, self.config.tick * self.config.election.start) {
            for id in self.running() {
                self.with(id, now, |group, cx| {
                    if members::all(group.conf()).any(|member| member == node) {
                        group.wake(cx, false);
                        group.miss_leader(cx);
                        // Messages that were on their way to the node are lost. Without this call,
                        // Raft would wait for their answers and retry only one of them per
                        // heartbeat.
                        group.unreachable(node);
                    }
                    Ok(())
                });
            }
        }
        for id in self.ticking_if(|group| !group.is_idle()) {
            if self.with(id, now, Group::tick).is_some() {
                self.dirty.insert(id);
            }
        }
        for id in self.ticking_if(|group| group.may_end(time_ms, now)) {
            for command in self.with(id, now, |group, cx| Ok(group.due_ends(time_ms, cx))).unwrap_or_default() {
                // Nobody waits for the answer. The leader sees the effect, or proposes it again.
                self.propose(id, &command, now + self.config.no_quorum_after, Reply::unheard(), now);
            }
        }
        if self.ticks.is_multiple_of(u64::from(self.config.heartbeat)) {
            for node in self.peers.beat_targets(now, self.config.no_quorum_after) {
                match full {
                    Some(full) => self.out.full(node, full),
                    None => self.out.beat(node),
                }
            }
        }
        let is_awaited = |to, id: SnapshotId| {
            matches!(self.groups.get(&id.group()), Some(Slot::Running(group)) if group.awaits_snapshot(to, id))
                && !self.config.has_planted(crate::Planted::CopiesStartOver)
        };
        for ended in self.sends.tick(now, is_awaited) {
            self.snapshot_ended(ended, now);
        }
        self.bulk.extend(self.sends.repeat_offers(now));
        self.update_metrics();
        self.ticking.retain(|id| matches!(self.groups.get(id), Some(Slot::Running(group)) if group.needs_ticks()));
    }

    /// Keeps the log for followers that are behind, and slows down the writers of those that cannot keep up. `spare` is the
    /// free space of the disk beyond its reserve.
    pub(crate) fn pace(&mut self, spare: u64, now: Instant) {
        for id in self.ticking_if(|group| !group.is_idle()) {
            let sends = self.sends.states(id);
            self.with(id, now, |group, cx| {
                group.pace(&sends, spare, cx);
                Ok(())
            });
        }
    }

    /// Tells `peers` which nodes share a group with this one.
    fn update_peers(&mut self) {
        let mut nodes = BTreeSet::new();
        let mut joining = false;
        for slot in self.groups.values() {
            if let Slot::Running(group) = slot {
                // The catalog has many learners, and they need not hear each other.
                let is_learner = |node: NodeId| group.conf().learners.contains(&node.0.into());
                let only_voters = group.id.namespace == NamespaceId::SYSTEM && is_learner(self.config.node);
                nodes.extend(members::all(group.conf()).filter(|node| !(only_voters && is_learner(*node))));
                joining |= group.conf().voters.is_empty();
            }
        }
        self.peers.set_known(nodes, joining);
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self, id: EpochId) -> bool {
        matches!(self.groups.get(&id), Some(Slot::Running(group)) if group.is_idle())
    }

    fn update_metrics(&mut self) {
        if std::mem::take(&mut self.counts_changed) || self.metrics.groups != self.groups.len() as u64 {
            self.count_groups();
        }
        self.board.lock().metrics.insert(self.share.driver, self.metrics);
    }

    /// Counts the groups by their state, and gives each its part of the memory for entries.
    fn count_groups(&mut self) {
        let metrics = &mut self.metrics;
        metrics.groups = 0;
        metrics.leading = 0;
        metrics.quiet = 0;
        metrics.failed = 0;
        let tail = self
            .config
            .tail_bytes
            .min((self.config.tails_bytes / self.share.drivers / self.groups.len().max(1)).max(TAIL_MIN_BYTES));
        for slot in self.groups.values_mut() {
            metrics.groups += 1;
            match slot {
                Slot::Running(group) => {
                    group.raw.mut_store().keep_in_memory(tail);
                    metrics.leading += u64::from(group.is_leader());
                    metrics.quiet += u64::from(group.asleep);
                }
                Slot::Failed { .. } => metrics.failed += 1,
                Slot::Removing => {}
            }
        }
    }

    /// Returns when to call [`Host::announce`], if that is necessary before the next tick.
    pub(crate) fn next_notice(&self) -> Option<Instant> {
        self.notices.alarm()
    }

    /// Tells followers what is committed, where that is due.
    pub(crate) fn announce(&mut self, now: Instant) {
        for id in self.notices.due(now, self.config.announce_after) {
            self.with(id, now, |group, cx| {
                group.announce(cx);
                Ok(())
            });
            self.dirty.insert(id);
        }
    }

    /// Returns the error of the store if it has failed. Nothing can be applied then.
    pub(crate) fn store_failure(&self) -> Option<StoreError> {
        self.store.poisoned()
    }

    // --- messages

    /// Takes a frame of the lane `raft`.
    pub(crate) fn frame(&mut self, from: NodeId, frame: Bytes, now: Instant) {
        self.peers.hear(from, now);
        let wire::Frame { items, full } = match wire::read(frame, |namespace| self.share.holds(namespace)) {
            Ok(frame) => frame,
            Err(error) => {
                tracing::warn!(%from, %error, "refused a malformed frame from a peer");
                self.metrics.refused += 1;
                return;
            }
        };
        if let Some(full) = full {
            self.peers.set_full(from, full, now);
        }
        for (id, item) in items {
            if self.with(id, now, |group, cx| group.receive(from, item, cx)).is_some() {
                self.dirty.insert(id);
            } else {
                self.metrics.refused += 1;
            }
        }
    }

    /// Takes a message of the lane `bulk`.
    pub(crate) fn bulk(&mut self, from: NodeId, message: &[u8], now: Instant) {
        let message = match Bulk::decode(message) {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(%from, %error, "refused a malformed part of a snapshot");
                self.metrics.refused += 1;
                return;
            }
        };
        let group = message.id().group();
        let ended = match message {
            Bulk::Want { id, point, chunks } => {
                let answer = self.sends.wanted(from, id, point, chunks, now);
                self.bulk.extend(answer.map(|answer| (from, answer)));
                None
            }
            Bulk::Offer { id } => {
                self.with(group, now, |group, cx| {
                    group.snapshot_offered(from, id, cx);
                    Ok(())
                });
                None
            }
            Bulk::Chunk { id, chunk } => {
                self.with(group, now, |group, cx| group.snapshot_chunk(from, id, &chunk, cx));
                self.dirty.insert(group);
                None
            }
            Bulk::Done { id } => self.sends.ended(from, id, true),
            Bulk::Stop { id } => {
                self.with(group, now, |group, cx| group.snapshot_stopped(id, cx));
                self.sends.ended(from, id, false)
            }
        };
        if let Some(ended) = ended {
            self.snapshot_ended(ended, now);
        }
    }

    fn send_snapshot(&mut self, id: EpochId, to: NodeId, now: Instant) {
        if let Some(ended) = self.sends.make_room(now) {
            self.snapshot_ended(ended, now);
        }
        match self.sends.offer(&self.store, id, to, now) {
            Ok(offer) => self.bulk.push((to, offer)),
            Err(ended) => self.snapshot_ended(ended, now),
        }
    }

    fn snapshot_ended(&mut self, ended: Ended, now: Instant) {
        self.metrics.snapshots_sent += u64::from(ended.done);
        self.with(ended.group, now, |group, _| {
            group.snapshot_sent(ended.to, ended.done);
            Ok(())
        });
        self.dirty.insert(ended.group);
    }

    // --- requests

    /// Takes a read or a write. `stamp` is the time of a write according to the node's clock.
    pub(crate) fn call(
        &mut self,
        id: EpochId,
        request: DataRequest,
        stamp: Hlc,
        deadline: Instant,
        reply: Reply,
        now: Instant,
    ) {
        let DataRequest { op, attempt, consistency, options, .. } = request;
        if let Err(error) = self.admit(id, op.is_write()) {
            reply.send(Err(error));
            return;
        }
        let first = self.requests.next();
        let request = self.requests.next();
        self.with(id, now, |group, cx| {
            if op.is_write() {
                if let Some(full) = group.disk_full(cx, &op) {
                    reply.send(Err(full));
                    return Ok(());
                }
                group.wake(cx, true);
                group.last_client_write = Some(now);
                // The saved answer of an idempotency key is in another session.
                let expired = || group.position_refusal(&attempt.filter(|_| options.key_owner.is_none())?);
                if let Some(refusal) = group.lag_refusal(&op, cx).or_else(expired) {
                    reply.send(Err(refusal));
                    return Ok(());
                }
                if group.lacks_lease(&op, cx)? {
                    // No lease has this id. Its renewal fails, but before that, the leases of the earlier
                    // epoch become known.
                    let op = Op::Lease { id: LeaseId::default(), change: LeaseChange::Renew };
                    let renewal = machine::Write { request: first, proposed: stamp, attempt: None, op };
                    let reply = Reply::unheard();
                    let renewal = WaitingWrite::of_engine(&machine::Command::Write(renewal), now, deadline, reply);
                    group.write(first.counter, renewal);
                }
                let write = machine::Write { request, proposed: stamp, attempt, op };
                group.write(request.counter, WaitingWrite::of_client(write, options.key_owner, now, deadline, reply));
                return Ok(());
            }
            let read =
                Read { op, time_ms: options.hides_ended_by_ms, arrived: now, confirmed: None, deadline, reply };
            match consistency {
                Consistency::Linearizable => {
                    group.wake(cx, true);
                    group.read(cx, read)
                }
                Consistency::Local => group.read_locally(cx, read),
            }
        });
        self.dirty.insert(id);
    }

    /// Returns the source of the ids of proposals.
    pub(crate) fn requests(&self) -> &RequestIds {
        &self.requests
    }

    /// Returns the latest time of all groups.
    pub(crate) fn last_time(&self) -> Hlc {
        let last = |slot: &Slot| match slot {
            Slot::Running(group) => group.applier.machine().map(|machine| machine.state().last.hlc),
            Slot::Failed { .. } | Slot::Removing => None,
        };
        self.groups.values().filter_map(last).max().unwrap_or_default()
    }

    /// Returns whether a group has leases.
    pub(crate) fn has_leases(&self, id: EpochId) -> bool {
        matches!(self.groups.get(&id), Some(Slot::Running(group)) if group.has_leases())
    }

    /// Takes a proposal of the node itself. It is repeated until it is applied, because applying it
    /// twice does no harm.
    pub(crate) fn propose(
        &mut self,
        id: EpochId,
        command: &machine::Command,
        deadline: Instant,
        reply: Reply,
        now: Instant,
    ) {
        if let Err(error) = self.admit(id, true) {
            reply.send(Err(error));
            return;
        }
        // Each member begins its part of a switch when it learns that the epoch has ended.
        let announce = matches!(command, machine::Command::Seal { .. } | machine::Command::Timestamps { .. });
        self.with(id, now, |group, cx| {
            group.wake(cx, true);
            if announce {
                group.announce_until(u64::MAX);
            }
            group.write(command.request().counter, WaitingWrite::of_engine(command, now, deadline, reply));
            Ok(())
        });
        self.dirty.insert(id);
    }

    /// Returns an error if the node cannot take a request for this group.
    fn admit(&self, id: EpochId, write: bool) -> Result<(), Error> {
        let node = self.config.node;
        match self.groups.get(&id) {
            Some(Slot::Running(group)) if write && group.waiting_bytes() > self.config.pending_bytes => {
                let why = format!(
                    "{} of writes are waiting in namespace {}; send fewer at the same time",
                    size(group.waiting_bytes() as u64),
                    group.name
                );
                Err(Error::Overloaded { why })
            }
            Some(Slot::Running(_)) => Ok(()),
            Some(Slot::Failed { why, .. }) => {
                Err(Error::Unavailable { node, why: format!("the replica has failed: {why}") })
            }
            Some(Slot::Removing) | None => Err(Error::NotHere { members: Vec::new() }),
        }
    }

    // --- administration

    /// Executes a command, except for requests and the end of the node.
    pub(crate) fn command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Create { spec, reply } => self.create(*spec, reply, now),
            Command::Remove { id, keep_data, reply } => self.remove(id, keep_data, reply),
            Command::Halt { id, reply } => {
                self.halt(id);
                self.confirmations.push(Confirmation::Stored(reply));
            }
            Command::SetMembers { id, target, reply } => {
                let result = self.administer(id, now, |group, cx| group.set_members(&target, cx));
                let _ = reply.send(result);
            }
            Command::Campaign { id, reply } => {
                let result = self.administer(id, now, Group::campaign);
                let _ = reply.send(result);
            }
            Command::Transfer { id, to, reply } => {
                let result = self.administer(id, now, |group, cx| group.transfer(to, cx));
                let _ = reply.send(result);
            }
            Command::Recover { id, term, step, reply } => {
                match self.administer(id, now, |group, cx| group.recover(term, &step, cx)) {
                    Ok(()) => self.confirmations.push(Confirmation::Stored(reply)),
                    refused => drop(reply.send(refused)),
                }
            }
            Command::AnswerOf { id, attempt, reply } => {
                self.dirty.insert(id);
                let _ = reply.send(self.with(id, now, |group, cx| group.answer_of(cx, &attempt)).flatten());
            }
            Command::WriteApplied { id, reply } => {
                self.dirty.insert(id);
                self.with(id, now, Group::write_for_reader);
                let _ = reply.send(());
            }
            Command::Logs { reply } => {
                let logs = self
                    .running()
                    .into_iter()
                    .filter_map(|id| self.with(id, now, |group, _| Ok((id, group.log_state()))));
                let _ = reply.send(logs.collect());
            }
            Command::Subscribe { namespace, wake } => self.subscribers.entry(namespace).or_default().push(wake),
            Command::Statuses { reply } => {
                let _ = reply.send(self.statuses(now));
            }
            Command::Call { reply, .. } | Command::Propose { reply, .. } => {
                let why = "the node is stopping".to_owned();
                reply.send(Err(Error::Unavailable { node: self.config.node, why }));
            }
            Command::OpenGroups { .. } | Command::Shutdown { .. } => {}
        }
    }

    fn administer<T>(
        &mut self,
        id: EpochId,
        now: Instant,
        work: impl FnOnce(&mut Group, &mut StepContext<'_>) -> Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        if let Some(Slot::Failed { why, .. }) = self.groups.get(&id) {
            return Err(GroupError::Failed { why: why.clone() });
        }
        self.dirty.insert(id);
        self.with(id, now, |group, cx| Ok(work(group, cx))).unwrap_or(Err(GroupError::Unknown(id)))
    }

    fn create(&mut self, spec: GroupSpec, reply: oneshot::Sender<Result<(), GroupError>>, now: Instant) {
        let id = spec.id();
        let existing = self.groups.range(EpochId::all_of(id.namespace)).next();
        match existing {
            Some((_, Slot::Removing)) => {
                let why = "an earlier replica is being removed".to_owned();
                let _ = reply.send(Err(GroupError::Busy { why }));
                return;
            }
            Some((existing, _)) if *existing == id => {
                // Its creation may not be durable yet.
                self.confirmations.push(Confirmation::Stored(reply));
                return;
            }
            Some((existing, _)) => {
                let why = format!("this node already has a replica of group {existing}");
                let _ = reply.send(Err(GroupError::Invalid { why }));
                return;
            }
            None => {}
        }
        let mut batch = Batch::new();
        match contain(|| self.create_group(&spec, &mut batch, now)) {
            Ok(group) => {
                self.batch.append(batch);
                self.groups.insert(id, Slot::Running(Box::new(group)));
                self.dirty.insert(id);
                self.confirmations.push(Confirmation::Stored(reply));
                self.publish(id);
            }
            Err(fault) => {
                let _ = reply.send(Err(GroupError::Invalid { why: fault.to_string() }));
            }
        }
    }

    /// Creates a replica of a new group, or one that joins an existing group if `spec` names no
    /// voters.
    fn create_group(&self, spec: &GroupSpec, batch: &mut Batch, now: Instant) -> Result<Group, Fault> {
        let id = spec.id();
        let node = self.config.node;
        let is_new = !spec.voters.is_empty();
        if is_new && !spec.voters.contains(&node) && !spec.learners.contains(&node) {
            return Err(Fault("this node is not a member of the group".into()));
        }
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|n| u64::from(n.0)).collect::<Vec<_>>();
        let conf = ConfState::from((ids(&spec.voters), ids(&spec.learners)));
        let base = if is_new { FOUNDED } else { LogPosition::default() };
        Row::put(batch, id, &spec.name);
        let log = Log::create(self.store.clone(), id, self.keep(), base, conf, batch);
        let machine = if is_new && machine::image::is_prepared(&*self.store, id)? {
            Machine::open(&*self.store, self.machine_group(id, spec.name.clone()))?
        } else if is_new {
            let mut state = match spec.base {
                Some(base) => {
                    let before = get::<State>(&*self.store, &state_key(id.namespace))?;
                    State::over(base, id.epoch, before.as_ref())
                }
                None => State::empty(id.epoch),
            };
            state.applied.index = base.index;
            state.term = base.term;
            let blank = spec.base.is_none_or(|base| !base.keep_answers);
            let group = self.machine_group(id, spec.name.clone());
            let mut machine = Machine::create(&*self.store, group, state, blank, batch)?;
            let counted = match spec.base {
                Some(base) => Some(base.revision).filter(|revision| *revision > 0),
                None => spec.counts.then_some(0),
            };
            if let Some(revision) = counted {
                machine.continue_revisions(revision, batch);
            }
            Some(machine)
        } else {
            Machine::forget(id.namespace, batch);
            None
        };
        Group::new(&self.config, id, spec.name.clone(), log, machine, now)
    }

    /// Stops a replica, and returns whether there is one. Handles list it until its removal.
    fn halt(&mut self, id: EpochId) -> bool {
        let Some(slot) = self.groups.get_mut(&id) else { return false };
        if let Slot::Running(group) = std::mem::replace(slot, Slot::Removing) {
            group.stop("the replica is being removed");
        }
        self.sends.forget(id);
        true
    }

    fn remove(&mut self, id: EpochId, keep_data: bool, reply: oneshot::Sender<Result<(), GroupError>>) {
        if !self.halt(id) {
            let _ = reply.send(Ok(()));
            return;
        }
        Row::destroy(&mut self.batch, id);
        if keep_data {
            // The history ends with its epoch, and would count against the quota of disk space.
            drop_history(&mut self.batch, id.namespace);
            Installer::disown_records(id.namespace, &mut self.batch);
        } else {
            Machine::destroy(id.namespace, &mut self.batch);
        }
        self.confirmations.push(Confirmation::Removed(id, reply));
        self.publish(id);
        self.wake_subscribers(id.namespace);
    }

    pub(super) fn statuses(&mut self, now: Instant) -> Vec<NamespaceStatus> {
        let mut statuses = Vec::new();
        let ids: Vec<EpochId> = self.groups.keys().copied().collect();
        for id in ids {
            if matches!(self.groups.get(&id), Some(Slot::Running(group)) if group.applier.offload().is_some()) {
                self.with(id, now, Group::take_back);
                self.job_done(id);
            }
            if let Some(mut status) = self.with(id, now, |group, cx| Ok(status::status(group, cx))) {
                status.members.iter_mut().for_each(|member| self.sends.describe(id, member, now));
                statuses.push(status);
            } else if let Some(Slot::Failed { name, .. }) = self.groups.get(&id) {
                statuses.push(status::failed_status(id, name.clone()));
            }
        }
        statuses
    }

    // --- the end of leaderships and of the node

    /// Hands leaderships to nodes with better disks, because a sync of this node has taken `waited` so far.
    pub(crate) fn hand_over(&mut self, now: Instant, waited: std::time::Duration) {
        self.end_leaderships(now, |group, cx| {
            let config = cx.config;
            group.hand_over(cx, |node| {
                config.disks.is_better(node, waited) || config.has_planted(crate::Planted::HandsOverToAnyNode)
            })
        });
    }

    /// Hands all leaderships over, because the node is stopping. Returns whether some are still in
    /// progress.
    pub(crate) fn resign(&mut self, now: Instant) -> bool {
        self.end_leaderships(now, Group::resign)
    }

    /// Calls `end` for each group and returns whether any call returned true.
    fn end_leaderships(&mut self, now: Instant, end: impl Fn(&mut Group, &mut StepContext<'_>) -> bool) -> bool {
        let mut any = false;
        for id in self.running() {
            let (ended, ready) =
                self.with(id, now, |group, cx| Ok((end(group, cx), group.raw.has_ready()))).unwrap_or_default();
            any |= ended;
            if ready {
                self.dirty.insert(id);
            }
        }
        any
    }

    /// Ends all groups and answers all requests that wait.
    pub(crate) fn stop(&mut self, why: &str) {
        for slot in std::mem::take(&mut self.groups).into_values() {
            if let Slot::Running(group) = slot {
                group.stop(why);
            }
        }
        let mut board = self.board.lock();
        board.groups.retain(|id, _| !self.share.holds(id.namespace));
    }

    // --- output

    /// Does everything that is possible now. `room` is the number of snapshot chunks that the lane
    /// `bulk` can take.
    pub(crate) fn step(&mut self, room: usize, now: Instant) -> Step {
        let mut more = Vec::new();
        while let Some(id) = self.dirty.pop_first() {
            self.with(id, now, Group::process);
            if matches!(self.groups.get(&id), Some(Slot::Running(group)) if group.has_more()) {
                more.push(id);
            }
        }
        // These groups continue in the next step, so that the others need not wait for them.
        self.dirty.extend(more);
        let (chunks, broken) = self.sends.chunks(&self.store, room);
        for ended in broken {
            self.snapshot_ended(ended, now);
        }
        self.bulk.extend(chunks);
        let write = self.take_write();
        let mut frames = std::mem::take(&mut self.out).into_frames();
        planted_bug!(
            self.config,
            HeartbeatsBehindEntries,
            frames.iter_mut().for_each(|frame| frame.1 = Flow::Shared)
        );
        self.metrics.frames += frames.len() as u64;
        let bulk = std::mem::take(&mut self.bulk).into_iter().map(|(to, message)| (to, message.encode())).collect();
        Step { frames, bulk, write, jobs: std::mem::take(&mut self.jobs) }
    }

    /// Returns whether a group has left reads for the next step, so that other tasks can run in between.
    pub(crate) fn has_postponed_reads(&self) -> bool {
        self.dirty
            .iter()
            .any(|id| matches!(self.groups.get(id), Some(Slot::Running(group)) if group.has_postponed_reads()))
    }

    /// Returns whether the next step has something to do even without input.
    pub(crate) fn has_more(&self, room: usize) -> bool {
        !self.dirty.is_empty() || (room > 0 && self.sends.is_due())
    }

    fn take_write(&mut self) -> Option<Unpersisted> {
        if self.batch.is_empty() && self.unsynced.is_empty() && self.confirmations.is_empty() {
            return None;
        }
        self.tickets += 1;
        self.metrics.steps += 1;
        let held = Held {
            ticket: self.tickets,
            groups: std::mem::take(&mut self.unsynced),
            confirmations: std::mem::take(&mut self.confirmations),
        };
        Some(Unpersisted { batch: std::mem::take(&mut self.batch), held })
    }

    /// The job of a group is done, so its next entries can be applied.
    pub(crate) fn job_done(&mut self, id: EpochId) {
        self.dirty.insert(id);
    }

    /// A batch is durable. Releases everything that waited for it.
    pub(crate) fn persisted(&mut self, persisted: Persisted, now: Instant) {
        let Held { ticket, groups, confirmations } = persisted.0;
        while let Some(held) = self.held.first_entry().filter(|held| *held.key() <= ticket) {
            self.out.append(held.remove());
        }
        for id in groups {
            self.with(id, now, |group, cx| group.persisted(ticket, cx));
            self.dirty.insert(id);
        }
        for confirmation in confirmations {
            match confirmation {
                Confirmation::Stored(reply) => {
                    let _ = reply.send(Ok(()));
                }
                Confirmation::Removed(id, reply) => {
                    self.groups.remove(&id);
                    let _ = reply.send(Ok(()));
                }
            }
        }
    }
}

/// Turns a panic of `work` into a fault. The group is not used again, so it does not matter that
/// its state may be inconsistent.
pub(super) fn contain<R>(work: impl FnOnce() -> Result<R, Fault>) -> Result<R, Fault> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(Fault(format!("the replica panicked: {text}")))
    })
}

/// Names a replica whose stored name is damaged. The catalog still has the real one.
fn placeholder_name(id: EpochId) -> NamespaceName {
    NamespaceName::new(format!("damaged-{}", id.namespace)).unwrap_or_else(|_| NamespaceName::system())
}

fn failed(id: EpochId, name: NamespaceName, fault: Fault) -> Slot {
    tracing::error!(group = %id, %name, why = %fault, "a replica has failed; it no longer votes or serves requests");
    Slot::Failed { name, why: fault.to_string() }
}
