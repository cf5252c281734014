//! The drivers: tasks that own the engine's input and output. Each has a part of the namespaces.

mod applying;
mod link;
mod outlet;
mod sorter;

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
};

use bytes::Bytes;
use duet_proto::{EpochId, Error, Hlc, NamespaceId, NodeId, Op};
use duet_store::{Busy, Committer, DiskGuard, NodeClock, Standing, Store, StoreError, pausable, stages::Reply};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, Sleep, sleep_until},
};
use tracing::Instrument;

pub(crate) use self::sorter::Share;
use self::{
    applying::Applying,
    link::{Incoming, Outgoing},
    outlet::Outlet,
};
pub use self::{link::PeerLink, sorter::Sorter};
use crate::{
    Config, Handle,
    core::{Host, Persisted, Step},
    handle::{Board, Command},
    log::Row,
    machine,
};

#[cfg(test)]
mod tests;

/// Items of one input that are taken before the other inputs get their turn.
const BURST: usize = 4096;
/// Chunks of snapshots that one step may send.
const CHUNKS: usize = 4;
/// Time limit for handing leaderships over before the end, in ticks.
const RESIGN_TICKS: u32 = 30;

/// The connection of one driver.
struct DriverLink {
    raft_in: Incoming,
    bulk_out: Outgoing,
    bulk_in: Incoming,
}

/// The engine. Its only function is [`StrongEngine::start`].
#[derive(Debug)]
pub struct StrongEngine;

impl StrongEngine {
    /// Opens all groups in the store. The future runs them and must be polled until it ends. It
    /// ends after [`Handle::shutdown`], or when the store has failed.
    ///
    /// # Errors
    /// If the list of groups cannot be read. A damaged group does not prevent the others from
    /// starting.
    pub fn start(
        config: Config,
        store: Arc<dyn Store>,
        committer: Committer,
        clock: Arc<NodeClock>,
        disk: DiskGuard,
        link: PeerLink,
    ) -> Result<(Handle, impl Future<Output = ()> + Send + 'static), StoreError> {
        let board = Arc::new(Mutex::new(Board::default()));
        let now = Instant::now();
        let mut listed = Row::list(&*store)?;
        listed.retain(|(id, _)| !config.opens_later || id.namespace == NamespaceId::SYSTEM);
        let PeerLink { raft_out, raft_in, bulk_out, bulk_in, sorter } = link;
        let outlet = Arc::new(Outlet::new(committer.clone(), raft_out));
        let mut inboxes = Vec::new();
        let mut appliers = Vec::new();
        let mut drivers = Vec::new();
        for (index, (raft_in, bulk_in)) in raft_in.into_iter().zip(bulk_in).enumerate() {
            let (to, inbox) = mpsc::unbounded_channel();
            let busy = Busy::default();
            let applier = Busy::default();
            appliers.push(applier.time());
            inboxes.push((to, busy.time()));
            let (told, done) = mpsc::unbounded_channel();
            let host = Host::open(config.clone(), sorter.share(index), &listed, store.clone(), board.clone(), now);
            clock.note_reached(host.last_time().millis());
            drivers.push(Driver {
                index,
                outlet: outlet.clone(),
                config: config.clone(),
                host,
                committer: committer.clone(),
                clock: clock.clone(),
                disk: disk.clone(),
                link: DriverLink { raft_in, bulk_out: bulk_out.clone(), bulk_in },
                inbox,
                told: told.clone(),
                done,
                // All drivers wake at the same time, so an idle node wakes as seldom as with one.
                next_tick: now + config.tick,
                busy,
                applying: Applying::start(config.offload.unwrap_or_default().delay, applier, told),
                disk_hangs: false,
                shutdown: None,
            });
        }
        let feeds = config.feeds.clone();
        let level = config.level.clone();
        let handle = Handle {
            node: config.node,
            drivers: inboxes.into_iter().collect(),
            appliers: appliers.into(),
            throttle: config.throttle.clone(),
            journal: config.journal.clone(),
            board,
            store,
            feeds,
            level,
            ended: Arc::default(),
        };
        Ok((handle, run_all(drivers)))
    }
}

async fn run_all(mut drivers: Vec<Driver>) {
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
        if let Err(error) = ended {
            return tracing::error!(%error, "a driver of the strong engine has failed");
        }
    }
}

/// Work that a driver has handed to others and that has ended.
enum Done {
    /// The committer has written a step, or has failed.
    Written(Result<Persisted, StoreError>),
    /// The other task has applied entries of a group.
    Applied(EpochId),
}

struct Driver {
    index: usize,
    outlet: Arc<Outlet>,
    config: Config,
    host: Host,
    committer: Committer,
    clock: Arc<NodeClock>,
    disk: DiskGuard,
    link: DriverLink,
    inbox: mpsc::UnboundedReceiver<Command>,
    told: mpsc::UnboundedSender<Done>,
    done: mpsc::UnboundedReceiver<Done>,
    next_tick: Instant,
    busy: Busy,
    applying: Applying,
    /// Whether the disk does not answer.
    disk_hangs: bool,
    shutdown: Option<Shutdown>,
}

/// A shutdown in progress.
struct Shutdown {
    replies: Vec<oneshot::Sender<()>>,
    until: Instant,
}

/// An input of the driver.
enum Event {
    Done(Done),
    Frame(NodeId, Bytes),
    Bulk(NodeId, Bytes),
    Command(Command),
    /// A timer has expired: a tick of Raft's clock or a commit notice is due.
    Due,
    /// A group has more to do without input.
    More,
    /// All handles are dropped.
    Abandoned,
}

impl Driver {
    async fn run(mut self) {
        let mut timer = pin!(sleep_until(self.next_tick));
        loop {
            let event = self.next(timer.as_mut()).await;
            self.busy.begin();
            self.host.begin_turn();
            self.host.metrics.waiting = self.inbox.len() as u64;
            let now = Instant::now();
            if matches!(event, Event::Abandoned) || !self.take(event, now) || !self.take_all(now) {
                break;
            }
            if now >= self.next_tick {
                if let Some(error) = self.host.store_failure() {
                    tracing::error!(%error, "the store has failed, so the strong engine stops");
                    break;
                }
                self.host.tick(self.disk.check().err(), self.clock.passed_ms(), now);
                self.host.pace(self.disk.spare(), now);
                // After a pause of the process, do not repeat the missed ticks. No peer could be
                // heard in that time.
                self.next_tick = (self.next_tick + self.config.tick).max(now);
                self.check_disk(now);
            }
            self.host.announce(now);
            let step = self.host.step(CHUNKS.min(self.link.bulk_out.capacity()), now);
            let gathers = self.perform(step, now);
            self.busy.end();
            if gathers {
                tokio::task::yield_now().await;
                self.outlet.release();
            } else if self.host.has_postponed_reads() {
                tokio::task::yield_now().await;
            }
            if self.shutdown.is_some() && self.has_ended(now) {
                break;
            }
        }
        let why = match self.committer.failure() {
            Some(failure) => format!("the node's store has failed: {failure}"),
            None => "the node is stopping".to_owned(),
        };
        self.host.stop(&why);
        for reply in self.shutdown.into_iter().flat_map(|shutdown| shutdown.replies) {
            let _ = reply.send(());
        }
    }

    /// Waits for an input. The timer stays set between the turns, because its time seldom changes.
    async fn next(&mut self, mut timer: Pin<&mut Sleep>) -> Event {
        let more = self.host.has_more(self.link.bulk_out.capacity());
        let due = self.host.next_notice().map_or(self.next_tick, |alarm| alarm.min(self.next_tick));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }
        tokio::select! {
            biased;
            Some(done) = self.done.recv() => Event::Done(done),
            Some((from, frame)) = self.link.raft_in.recv() => Event::Frame(from, frame),
            command = self.inbox.recv() => command.map_or(Event::Abandoned, Event::Command),
            Some((from, piece)) = self.link.bulk_in.recv() => Event::Bulk(from, piece),
            () = timer => Event::Due,
            () = tokio::task::yield_now(), if more => Event::More,
        }
    }

    /// Handles an event. Returns false if the driver must end.
    fn take(&mut self, event: Event, now: Instant) -> bool {
        match event {
            Event::Done(Done::Written(Ok(persisted))) => self.host.persisted(persisted, now),
            Event::Done(Done::Written(Err(error))) => {
                tracing::error!(%error, "the store has failed, so the strong engine stops");
                return false;
            }
            Event::Done(Done::Applied(id)) => self.host.job_done(id),
            Event::Frame(from, frame) => self.host.frame(from, frame, now),
            Event::Bulk(from, piece) => self.host.bulk(from, &piece, now),
            Event::Command(command) => self.command(command, now),
            Event::Due | Event::More => {}
            Event::Abandoned => return false,
        }
        true
    }

    /// Handles everything else that has arrived, so that it shares a step.
    fn take_all(&mut self, now: Instant) -> bool {
        for _ in 0..BURST {
            let Ok(done) = self.done.try_recv() else { break };
            if !self.take(Event::Done(done), now) {
                return false;
            }
        }
        for _ in 0..BURST {
            let Ok((from, frame)) = self.link.raft_in.try_recv() else { break };
            self.host.frame(from, frame, now);
        }
        for _ in 0..BURST {
            let Ok(command) = self.inbox.try_recv() else { break };
            self.command(command, now);
        }
        for _ in 0..BURST {
            let Ok((from, piece)) = self.link.bulk_in.try_recv() else { break };
            self.host.bulk(from, &piece, now);
        }
        true
    }

    fn command(&mut self, command: Command, now: Instant) {
        match command {
            Command::OpenGroups { reply } => {
                let _ = reply.send(self.host.open_stored(now));
                self.clock.note_reached(self.host.last_time().millis());
            }
            Command::Shutdown { reply } => {
                let until = now + self.config.tick * RESIGN_TICKS;
                self.shutdown.get_or_insert(Shutdown { replies: Vec::new(), until }).replies.push(reply);
            }
            Command::Call { id, request, deadline, reply } if self.shutdown.is_none() => {
                match if request.op.is_write() { self.check_write(id, &request.op) } else { Ok(Hlc::ZERO) } {
                    Ok(stamp) => self.host.call(id, *request, stamp, deadline, reply, now),
                    Err(error) => reply.send(Err(error)),
                }
            }
            Command::Propose { id, command, deadline, reply } if self.shutdown.is_none() => {
                let first = self.host.requests().next();
                let request = self.host.requests().next();
                let command = (command.0)(request);
                if matches!(command, machine::Command::Seal { .. }) && self.host.has_leases(id) {
                    // From the end of the epoch on, the values of leases have a deadline. It counts from
                    // the group's last time, which may be that of an old write.
                    let proposed = Hlc::from_millis(self.clock.now_ms());
                    let time = machine::Command::Timestamps { request: first, proposed, count: 1 };
                    self.host.propose(id, &time, deadline, Reply::unheard(), now);
                }
                self.host.propose(id, &command, deadline, reply, now);
            }
            other => self.host.command(other, now),
        }
    }

    /// Returns the time that a write proposes for its stamp, or an error if the node cannot take the
    /// write.
    fn check_write(&self, id: EpochId, op: &Op) -> Result<Hlc, Error> {
        self.check_room(id, op)?;
        let node = self.config.node;
        match self.clock.standing() {
            Standing::Confirmed | Standing::Silent => Ok(Hlc::from_millis(self.clock.now_ms())),
            // The state machine makes stamps rise in any case, but a lifetime needs the right time.
            _ if !op.has_lifetime() => Ok(Hlc::ZERO),
            Standing::Comparing => {
                let why = "it has just started, and compares its clock with those of the other nodes".into();
                Err(Error::Unavailable { node, why })
            }
            Standing::Disputed(fault) => Err(Error::ClockSkew(fault)),
        }
    }

    /// Returns an error if the disk has no room for a write.
    fn check_room(&self, id: EpochId, op: &Op) -> Result<(), Error> {
        // The cluster's own writes are small and may be what frees space.
        if id.namespace == NamespaceId::SYSTEM {
            return Ok(());
        }
        self.disk.check_write(op).map_err(|full| full.at(self.config.node))
    }

    /// Performs a step. Returns whether this driver must release the outlet after the other ready tasks.
    fn perform(&mut self, step: Step, now: Instant) -> bool {
        step.jobs.into_iter().for_each(|job| self.applying.add(job));
        let write = step.write.map(|write| {
            let (batch, held) = write.into_parts();
            let told = self.told.clone();
            self.committer.prepare(batch, move |result| {
                let _ = told.send(Done::Written(result.map(|()| held.durable())));
            })
        });
        for piece in step.bulk {
            // The receiver requests lost parts again.
            let _ = self.link.bulk_out.try_send(piece);
        }
        self.outlet.add(self.index, write, step.frames, now)
    }

    /// Hands all leaderships over if the disk does not answer. The leader applies only entries that
    /// its own disk has, and the other members do not campaign while they get its heartbeats. So
    /// without this, writes would stop.
    fn check_disk(&mut self, now: Instant) {
        let waited = self.committer.under_way();
        let hangs = waited > self.config.no_quorum_after;
        if hangs && !self.disk_hangs && self.index == 0 {
            tracing::warn!(
                ms = waited.as_millis() as u64,
                "the disk does not answer; handing leadership over to other nodes, if theirs are faster"
            );
        }
        if hangs {
            self.host.hand_over(now, waited);
        }
        self.disk_hangs = hangs;
    }

    fn has_ended(&mut self, now: Instant) -> bool {
        let in_progress = self.host.resign(now);
        !in_progress || self.shutdown.as_ref().is_some_and(|shutdown| now >= shutdown.until)
    }
}
