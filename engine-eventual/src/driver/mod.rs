//! The drivers: the tasks that do the engine's input and output. Each has a part of the namespaces.

mod config;
mod lag;
mod lifecycle;
mod peers;
mod rows;
mod running;
mod sorter;
mod status;
mod wire;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
pub use config::EngineConfig;
use duet_proto::{EpochId, Error, Flow, FrameSink, NamespaceName, NodeId};
use duet_store::{Batch, Busy, Committer, DiskGuard, NodeClock, Snapshot, Store, StoreError, pausable};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, Sleep, sleep_until},
};
use tracing::Instrument;

pub use self::sorter::Sorter;
use self::{
    peers::Peers,
    running::{Queued, Running, StepContext, Stepped},
    sorter::Share,
};
use crate::{
    Effects, EventualReplicaError, Handle, Metrics, Persisting, Replica, Ticket, gossip,
    handle::{Board, Command, Reply},
    window::Window,
};

/// The largest number of items taken from one input before the others get their turn.
const BURST: usize = 4096;
/// The size at which the shared batch of several steps is submitted, in bytes. The last step may
/// exceed it.
const TURN_BYTES: usize = 1 << 20;
/// The longest [`Drain`]. Within this time, a replica whose peers are silent begins to write alone.
const DRAIN_TIME: Duration = Duration::from_secs(2);

type Incoming = mpsc::Receiver<(NodeId, Bytes)>;
type Outgoing = mpsc::Sender<(NodeId, Bytes)>;

/// The channels between the engine and its peers. The transport does not interpret the frames. It
/// may lose, delay or reorder them, but it has authenticated the node that sent them.
#[derive(Debug)]
pub struct PeerLink {
    /// Pushes and anti-entropy to peers. If the lane is full, frames are dropped. The receivers
    /// notice the missing data and request it.
    pub sync_out: FrameSink,
    /// Pushes and anti-entropy from peers, for each driver.
    pub sync_in: Vec<Incoming>,
    /// Gossip to peers.
    pub gossip_out: Outgoing,
    /// Gossip from peers.
    pub gossip_in: Incoming,
    /// The sorter that has selected the drivers of the frames. It sets their number.
    pub sorter: Sorter,
}

impl PeerLink {
    /// Connects an engine with a single driver.
    #[must_use]
    pub fn single(sync_out: Outgoing, sync_in: Incoming, gossip_out: Outgoing, gossip_in: Incoming) -> PeerLink {
        let sync_out = FrameSink::new(move |to, _, frame| sync_out.try_send((to, frame)).is_ok());
        PeerLink { sync_out, sync_in: vec![sync_in], gossip_out, gossip_in, sorter: Sorter::new(1) }
    }
}

/// The eventual engine. [`EventualEngine::start`] is its only function.
#[derive(Debug)]
pub struct EventualEngine;

impl EventualEngine {
    /// Opens all replicas in the store. The returned future drives them and must be polled until it
    /// ends. It returns [`StoreError::Closed`] after [`Handle::shutdown`]. If the store fails or
    /// the list of replicas cannot be read, it returns that error. A damaged replica does not
    /// prevent the others from starting.
    pub fn start(
        config: EngineConfig,
        store: Arc<dyn Store>,
        committer: Committer,
        clock: Arc<NodeClock>,
        disk: DiskGuard,
        link: PeerLink,
    ) -> (Handle, impl Future<Output = StoreError> + Send + 'static) {
        let board = Arc::new(Board::default());
        let PeerLink { sync_out, sync_in, gossip_out, mut gossip_in, sorter } = link;
        let gossip = config.gossip.clone();
        let identity = (config.replica.node, config.replica.boot);
        let origin = Instant::now();
        let sent = Arc::default();
        let listed = if config.opens_later { Ok(Vec::new()) } else { rows::list(&*store) };
        let mut inboxes = Vec::new();
        let mut drivers = Vec::new();
        for (index, sync_in) in sync_in.into_iter().enumerate() {
            let (to, inbox) = mpsc::unbounded_channel();
            let busy = Busy::default();
            inboxes.push((to, busy.time()));
            let (durable_tx, durable_rx) = mpsc::unbounded_channel();
            drivers.push(Driver {
                share: sorter.share(index),
                peers: Peers::new(sync_out.clone(), Arc::clone(&sent), origin),
                config: config.clone(),
                store: store.clone(),
                committer: committer.clone(),
                clock: clock.clone(),
                disk: disk.clone(),
                board: board.clone(),
                sync_in,
                inbox,
                durable_tx,
                durable_rx,
                origin,
                timer: None,
                replicas: BTreeMap::new(),
                removing: BTreeMap::new(),
                ready: BTreeSet::new(),
                wakes: BTreeSet::new(),
                tickets: 0,
                serial: 0,
                pending_batches: 0,
                metrics: Metrics::default(),
                busy,
                drain: None,
                shutdown_replies: Vec::new(),
            });
        }
        let handle =
            Handle::new(&config, inboxes.into_iter().collect(), board.clone(), store, committer, disk, clock);
        let opened = listed.and_then(|listed| drivers.iter_mut().try_for_each(|one| one.open_all(&listed, origin)));
        let run = async move {
            // These tasks end when the drivers end, for any reason.
            let mut side = JoinSet::new();
            match gossip {
                Some(gossip) => side.spawn(gossip::run(gossip, identity, gossip_out, gossip_in, board)),
                // The transport would close a lane that is never read.
                None => side.spawn(async move { while gossip_in.recv().await.is_some() {} }),
            };
            run_all(drivers, opened).await
        };
        (handle, run)
    }
}

/// Runs the drivers until all have ended. Returns the failure of the store, if there was one.
async fn run_all(mut drivers: Vec<Driver>, opened: Result<(), StoreError>) -> StoreError {
    if let Err(error) = opened {
        drivers.into_iter().for_each(|driver| drop(driver.end(error.clone())));
        return error;
    }
    if drivers.len() == 1
        && let Some(driver) = drivers.pop()
    {
        return driver.run().await;
    }
    // If the future is dropped, the tasks end.
    let mut tasks = JoinSet::new();
    for driver in drivers {
        tasks.spawn(pausable(driver.run().in_current_span()));
    }
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(StoreError::Closed) => {}
            Ok(failure) => return failure,
            Err(error) => {
                return StoreError::Io { what: format!("a driver of the eventual engine has failed: {error}") };
            }
        }
    }
    StoreError::Closed
}

/// A part of a batch that the committer has made durable.
struct PersistedPart {
    id: EpochId,
    /// Identifies the replica if another one with the same id was removed in the meantime.
    serial: u64,
    change: PersistedChange,
}

/// The content of such a part.
enum PersistedChange {
    Step(Box<Persisting>),
    Created,
    Removed,
}

/// The results of all steps of one turn.
#[derive(Default)]
struct StepResults {
    batch: Batch,
    parts: Vec<PersistedPart>,
    /// A snapshot of the store before this turn. It fits every replica that takes a step now,
    /// because none of them has an earlier step that is still being written.
    before: Option<Arc<dyn Snapshot>>,
}

/// A replica of this node.
struct LocalReplica {
    name: NamespaceName,
    serial: u64,
    state: ReplicaState,
}

enum ReplicaState {
    /// Its first state is being written.
    Creating(Box<Replica>, Vec<Reply<()>>),
    Running(Box<Running>),
    /// It cannot be read, or it panicked. The other replicas continue.
    Failed(String),
}

struct Driver {
    share: Share,
    config: crate::EngineConfig,
    store: Arc<dyn Store>,
    committer: Committer,
    clock: Arc<NodeClock>,
    disk: DiskGuard,
    board: Arc<Board>,
    peers: Peers,
    sync_in: mpsc::Receiver<(NodeId, Bytes)>,
    inbox: mpsc::UnboundedReceiver<Command>,
    durable_tx: mpsc::UnboundedSender<Result<Vec<PersistedPart>, StoreError>>,
    durable_rx: mpsc::UnboundedReceiver<Result<Vec<PersistedPart>, StoreError>>,
    /// The zero point of the time that replicas see.
    origin: Instant,
    /// The timer of [`Driver::next`]. It lasts, because most waits have the deadline of the one before.
    timer: Option<Pin<Box<Sleep>>>,
    replicas: BTreeMap<EpochId, LocalReplica>,
    removing: BTreeMap<EpochId, Vec<Reply<()>>>,
    /// The replicas with input for a step.
    ready: BTreeSet<EpochId>,
    /// The times at which replicas need a step even without input.
    wakes: BTreeSet<(Instant, EpochId)>,
    tickets: u64,
    serial: u64,
    /// The number of batches that are being written.
    pending_batches: usize,
    metrics: Metrics,
    busy: Busy,
    drain: Option<Drain>,
    /// The callers that wait for the engine's end, once the drain is over.
    shutdown_replies: Vec<oneshot::Sender<()>>,
}

/// The first phase of a clean stop. New writes are refused, and the earlier ones get their copies. Otherwise their outcome
/// would be unknown.
struct Drain {
    until: Instant,
    replies: Vec<oneshot::Sender<()>>,
}

/// All events that the driver handles.
enum Event {
    Durable(Result<Vec<PersistedPart>, StoreError>),
    Frame(NodeId, Bytes),
    Command(Command),
    /// A replica is due, or it has more work.
    Wake,
    /// All handles are dropped.
    Abandoned,
}

impl Driver {
    async fn run(mut self) -> StoreError {
        loop {
            let event = self.next().await;
            self.busy.begin();
            self.metrics.waiting = self.inbox.len() as u64;
            let now = Instant::now();
            if matches!(event, Event::Abandoned) {
                return self.end(StoreError::Closed);
            }
            if let Err(error) = self.take(event, now).and_then(|()| self.take_all(now)) {
                tracing::error!(%error, "the store has failed, so the eventual engine stops");
                return self.end(error);
            }
            if self.shutdown_replies.is_empty() {
                while let Some((at, id)) = self.wakes.first().copied().filter(|(at, _)| *at <= now) {
                    self.wakes.remove(&(at, id));
                    self.ready.insert(id);
                }
                self.step_all(now);
                self.send_beats(now);
                self.flush(now);
            }
            self.finish_drain(now);
            if !self.shutdown_replies.is_empty() && self.pending_batches == 0 {
                return self.end(StoreError::Closed);
            }
            self.busy.end();
        }
    }

    /// Begins the shutdown once no write waits any more.
    fn finish_drain(&mut self, now: Instant) {
        let has_writes =
            |local: &LocalReplica| matches!(&local.state, ReplicaState::Running(running) if running.has_writes());
        if let Some(drain) = self.drain.take_if(|drain| now >= drain.until || !self.replicas.values().any(has_writes))
        {
            self.shutdown_replies.extend(drain.replies);
        }
    }

    async fn next(&mut self) -> Event {
        let wake = self.wakes.first().map(|(at, _)| *at);
        let wake = [wake, self.peers.due(), self.drain.as_ref().map(|drain| drain.until)].into_iter().flatten().min();
        let wake = async {
            let Some(at) = wake else { return std::future::pending().await };
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
            if timer.deadline() != at {
                timer.as_mut().reset(at);
            }
            timer.await;
        };
        // During shutdown, the driver waits only for batches that are being written.
        let stepping = self.shutdown_replies.is_empty();
        tokio::select! {
            biased;
            Some(parts) = self.durable_rx.recv() => Event::Durable(parts),
            Some((from, frame)) = self.sync_in.recv() => Event::Frame(from, frame),
            command = self.inbox.recv() => command.map_or(Event::Abandoned, Event::Command),
            () = wake, if stepping => Event::Wake,
            () = tokio::task::yield_now(), if stepping && !self.ready.is_empty() => Event::Wake,
        }
    }

    fn take(&mut self, event: Event, now: Instant) -> Result<(), StoreError> {
        match event {
            Event::Durable(parts) => self.persisted(parts?, now),
            Event::Frame(from, frame) => self.frame(from, frame, now),
            Event::Command(command) => self.command(command, now),
            Event::Wake | Event::Abandoned => {}
        }
        Ok(())
    }

    /// Handles everything else that has arrived, so that it shares steps.
    fn take_all(&mut self, now: Instant) -> Result<(), StoreError> {
        for _ in 0..BURST {
            let Ok(parts) = self.durable_rx.try_recv() else { break };
            self.persisted(parts?, now);
        }
        for _ in 0..BURST {
            let Ok((from, frame)) = self.sync_in.try_recv() else { break };
            self.frame(from, frame, now);
        }
        for _ in 0..BURST {
            let Ok(command) = self.inbox.try_recv() else { break };
            self.command(command, now);
        }
        Ok(())
    }

    fn command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Write { id, reply, .. } if self.drain.is_some() => reply.send(Err(self.not_running(id))),
            Command::Write { id, write, deadline, reply } => {
                let ticket = self.next_ticket();
                let Ok((running, context)) = self.running(id, now) else {
                    reply.send(Err(self.not_running(id)));
                    return;
                };
                running.write(ticket, write, deadline, reply, &context);
                self.metrics.writes += 1;
                self.ready.insert(id);
            }
            Command::Create { spec, reply } => self.create(spec, reply),
            Command::Remove { id, reply } => self.remove(id, reply),
            Command::Retire { id, reply } => self.retire(id, reply),
            Command::Order { id, order, reply } => {
                let ticket = self.next_ticket();
                match self.running(id, now) {
                    Ok((running, _)) => {
                        running.order(ticket, order, reply);
                        self.ready.insert(id);
                    }
                    Err(error) => drop(reply.send(Err(error))),
                }
            }
            Command::SetMembers { id, members, reply } => self.queue(id, now, reply, |r| Queued::Members(members, r)),
            Command::Recount { id, reply } => self.queue(id, now, reply, Queued::Recount),
            Command::Hurry { id } => {
                if let Ok((running, _)) = self.running(id, now) {
                    running.hurry();
                    self.ready.insert(id);
                }
            }
            Command::Damaged { id, key } => {
                if let Ok((running, _)) = self.running(id, now) {
                    running.replica.report_damage(key);
                    self.ready.insert(id);
                }
            }
            Command::Standing { id, reply } => {
                let running = self.running(id, now).ok();
                let _ = reply.send(running.and_then(|(running, context)| status::standing(running, &context)));
            }
            Command::OpenReplicas { reply } => {
                let _ = reply.send(rows::list(&*self.store).and_then(|listed| self.open_all(&listed, now)));
            }
            Command::Statuses { reply } => {
                let _ = reply.send(self.statuses(now));
            }
            Command::Shutdown { reply } => {
                self.drain.get_or_insert(Drain { until: now + DRAIN_TIME, replies: Vec::new() }).replies.push(reply);
            }
        }
    }

    fn next_ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn queue(&mut self, id: EpochId, now: Instant, reply: Reply<()>, queued: impl FnOnce(Reply<()>) -> Queued) {
        match self.running(id, now) {
            Ok((running, _)) => {
                running.push(queued(reply), 64);
                self.ready.insert(id);
            }
            Err(error) => {
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Returns a running replica and the context for its steps.
    fn running(
        &mut self,
        id: EpochId,
        now: Instant,
    ) -> Result<(&mut Running, StepContext<'_>), EventualReplicaError> {
        if !self.shutdown_replies.is_empty() {
            return Err(EventualReplicaError::Stopped);
        }
        let context =
            StepContext { config: &self.config, store: &self.store, clock: &*self.clock, origin: self.origin, now };
        match self.replicas.get_mut(&id).map(|local| &mut local.state) {
            Some(ReplicaState::Running(running)) => Ok((running, context)),
            Some(ReplicaState::Failed(why)) => Err(EventualReplicaError::Failed { why: why.clone() }),
            Some(ReplicaState::Creating(..)) => Err(EventualReplicaError::Busy { why: "it is being created".into() }),
            None => Err(EventualReplicaError::Unknown(id)),
        }
    }

    /// Returns the error for a write to a replica that does not run.
    fn not_running(&self, id: EpochId) -> Error {
        let unavailable = |why: &str| Error::Unavailable { node: self.config.replica.node, why: why.to_owned() };
        match self.replicas.get(&id).map(|local| &local.state) {
            _ if self.drain.is_some() || !self.shutdown_replies.is_empty() => unavailable("the node is stopping"),
            Some(ReplicaState::Failed(why)) => unavailable(why),
            Some(_) => unavailable("its replica is being created"),
            None => Error::NotHere { members: Vec::new() },
        }
    }

    /// Takes a step for each replica that has input and is not waiting for the disk. A failure
    /// affects only its own replica. All steps share one batch, and readers share one snapshot of
    /// the store until the batch is durable.
    fn step_all(&mut self, now: Instant) {
        let mut again = BTreeSet::new();
        let mut turn = StepResults::default();
        while let Some(id) = self.ready.pop_first() {
            let Some(LocalReplica { serial, state: ReplicaState::Running(running), .. }) = self.replicas.get_mut(&id)
            else {
                continue;
            };
            if !running.is_free() {
                // It gets its turn when its current step is durable.
                continue;
            }
            let serial = *serial;
            let context = StepContext {
                config: &self.config,
                store: &self.store,
                clock: &*self.clock,
                origin: self.origin,
                now,
            };
            self.metrics.steps += 1;
            match running.step(&context, &mut turn.before) {
                Ok(Stepped { batch, persisting, early }) => {
                    if let Some(early) = early {
                        self.perform(id, early, now);
                    }
                    if batch.is_empty() {
                        // The step wrote nothing, so its effects depend only on durable data.
                        self.finish_step(id, persisting, false, now, &mut again);
                    } else {
                        self.metrics.commits += 1;
                        turn.batch.append(batch);
                        turn.parts.push(PersistedPart {
                            id,
                            serial,
                            change: PersistedChange::Step(Box::new(persisting)),
                        });
                    }
                    if turn.batch.bytes() >= TURN_BYTES {
                        self.submit_turn(&mut turn);
                    }
                }
                Err(error) => self.fail(id, &error),
            }
        }
        self.submit_turn(&mut turn);
        self.ready = again;
    }

    fn submit_turn(&mut self, turn: &mut StepResults) {
        let StepResults { batch, parts, before: _ } = std::mem::take(turn);
        if !parts.is_empty() {
            self.submit(batch, parts);
        }
    }

    /// Submits a batch. `parts` comes back when the batch is durable.
    fn submit(&mut self, batch: Batch, parts: Vec<PersistedPart>) {
        self.pending_batches += 1;
        let durable_tx = self.durable_tx.clone();
        self.committer.submit_with(batch, move |result| {
            let _ = durable_tx.send(result.map(|()| parts));
        });
    }

    fn persisted(&mut self, parts: Vec<PersistedPart>, now: Instant) {
        self.pending_batches -= 1;
        let mut again = BTreeSet::new();
        for PersistedPart { id, serial, change } in parts {
            let current = self.replicas.get(&id).is_some_and(|local| local.serial == serial);
            match change {
                PersistedChange::Removed => self.removed(id),
                PersistedChange::Created if current => self.created(id, now),
                PersistedChange::Step(persisting) if current => {
                    self.finish_step(id, *persisting, true, now, &mut again)
                }
                // The replica was removed or has failed in the meantime.
                PersistedChange::Created | PersistedChange::Step(_) => {}
            }
        }
        self.ready.append(&mut again);
    }

    /// Performs the effects of a durable step and schedules the next one. If the next step is due
    /// now, adds the replica to `again`.
    fn finish_step(
        &mut self,
        id: EpochId,
        persisting: Persisting,
        wrote: bool,
        now: Instant,
        again: &mut BTreeSet<EpochId>,
    ) {
        let Some(LocalReplica { state: ReplicaState::Running(running), .. }) = self.replicas.get_mut(&id) else {
            return;
        };
        let effects = running.persisted(persisting, wrote, now);
        self.perform(id, effects, now);
        let Ok((running, context)) = self.running(id, now) else { return };
        if let Some(remaining) = running.replica.remaining(context.now_ms()) {
            context.config.copies.note(id.namespace, context.config.replica.node, remaining, now);
        }
        let before = running.wake;
        let wake = running.schedule(&context);
        running.wake = wake;
        let moved = running.has_new_members();
        self.wakes.remove(&(before, id));
        if wake <= now {
            again.insert(id);
        } else {
            self.wakes.insert((wake, id));
        }
        if moved {
            self.peers.changed();
        }
    }

    /// Counts a message with the writes of a replica, and returns its flow.
    fn flow_of_writes(&mut self, id: EpochId, bytes: usize, now: Instant) -> Flow {
        let Ok((running, context)) = self.running(id, now) else { return Flow::Shared };
        running.traffic.count(id.namespace, bytes, context.now_ms())
    }

    fn perform(&mut self, id: EpochId, effects: Effects, now: Instant) {
        if let Some(rate) = effects.write_limit {
            self.config.throttle.limit(id.namespace, rate, now);
        }
        if !effects.conflicts.is_empty() {
            self.board.conflicted.lock().insert(id.namespace);
        }
        for (to, envelope) in effects.messages {
            let by = if envelope.message.can_wait() { now + self.config.hold } else { now };
            let bytes = envelope.encode();
            let flow = envelope.message.flow().unwrap_or_else(|| self.flow_of_writes(id, bytes.len(), now));
            self.metrics.dropped += self.peers.send(&to, flow, &bytes, by);
        }
        let Some(LocalReplica { state: ReplicaState::Running(running), name, .. }) = self.replicas.get_mut(&id)
        else {
            return;
        };
        for (ticket, result) in effects.orders {
            running.answer_order(ticket, result);
        }
        for ticket in effects.fenced {
            let namespace = name.clone();
            let why = "its epoch is ending for a switch".to_owned();
            running.answer(ticket, Err(Error::Changing { namespace, why }), now);
        }
        for (ticket, answer) in effects.answers {
            match &answer {
                Err(Error::NotEnoughCopies { .. }) => self.metrics.not_enough_copies += 1,
                Err(Error::ClockSkew(_)) => self.metrics.clock_skew += 1,
                _ => {}
            }
            running.answer(ticket, answer, now);
        }
    }

    /// Sends the frames that are due by `by`, and publishes the metrics.
    fn flush(&mut self, by: Instant) {
        self.peers.flush(by, &mut self.metrics);
        self.metrics.replicas = self.replicas.len() as u64;
        self.board.metrics().insert(self.share.driver, self.metrics);
    }

    fn end(mut self, error: StoreError) -> StoreError {
        let why = match &error {
            StoreError::Closed => "the node is stopping".to_owned(),
            error => format!("the node's store has failed: {error}"),
        };
        let node = self.config.replica.node;
        for (_, local) in std::mem::take(&mut self.replicas) {
            match local.state {
                ReplicaState::Running(mut running) => running.stop(node, &why, &EventualReplicaError::Stopped),
                ReplicaState::Creating(_, replies) => reply_all(replies, &Err(EventualReplicaError::Stopped)),
                ReplicaState::Failed(_) => {}
            }
        }
        for (_, replies) in std::mem::take(&mut self.removing) {
            reply_all(replies, &Err(EventualReplicaError::Stopped));
        }
        self.flush(Instant::now() + self.config.hold);
        for reply in self.shutdown_replies {
            let _ = reply.send(());
        }
        error
    }
}

fn reply_all(replies: Vec<Reply<()>>, result: &Result<(), EventualReplicaError>) {
    for reply in replies {
        let _ = reply.send(result.clone());
    }
}
