//! A running replica: the input for its next step, and the callers that wait for answers.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    Answer, DataRequest, Error, Flow, FlowMeter, NodeId, Stage, StageTimes, Stamp, planted_bug, readable,
};
use duet_store::{
    Batch, Feed, Prepared, Snapshot, Store, StoreError, intake::Intake, prefetch_soon, read_ahead, stages,
};
use tokio::time::Instant;

use super::lag::Lag;
use crate::{
    Clock, Cx, Effects, EngineConfig, Envelope, EventualReplicaError, Input, Members, Message, Order, Persisting,
    Refused, Replica, Ticket,
    handle::{Reply, Write},
    window::Window,
};

/// A write that waits for copies is answered at most this long before its deadline.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Returns the bytes per second that a replica may take from its peers, if the store is behind.
fn intake_rate(context: &StepContext<'_>) -> Option<u64> {
    planted_bug!(context.config.replica, PeersOutrunTheStore, return None);
    context.store.write_rate()
}

/// A running replica.
///
/// Invariant: between [`Running::step`] and [`Running::persisted`], no other step begins.
pub(crate) struct Running {
    pub(crate) replica: Replica,
    pub(crate) window: Arc<Window>,
    pub(crate) lag: Lag,
    pub(crate) traffic: FlowMeter,
    queue: VecDeque<(Queued, usize)>,
    /// Orders are handled before the queue. While an epoch ends, they need not wait behind writes.
    orders: Vec<(Ticket, Order, Reply<Option<Stamp>>)>,
    /// The size of the writes in the queue, in bytes. `heard_bytes` is the size of the peer
    /// messages.
    queued_bytes: usize,
    heard_bytes: usize,
    /// Whether the queue has input that must not wait for more.
    urgent: bool,
    /// When the rest of the queue must be handled.
    gather_until: Option<Instant>,
    /// Whether a reader waits for data that has not arrived. The next message of a peer is then
    /// handled immediately.
    reader_waits: bool,
    waiting: BTreeMap<Ticket, Waiter>,
    /// The writes that wait for copies, by the time at which they must be answered.
    deadlines: BTreeSet<(Instant, Ticket)>,
    /// The callers that wait until the current step is durable.
    step_replies: Vec<Reply<()>>,
    /// The callers whose orders the current step carries out.
    order_replies: BTreeMap<Ticket, Reply<Option<Stamp>>>,
    /// The beginning of the step that is being written.
    in_flight: Option<Instant>,
    /// The time for which all earlier steps have waited for the disk.
    disk_time: Duration,
    /// The first and the last write of the step that is being written.
    stepping: Option<(Ticket, Ticket)>,
    /// The peer messages that wait for a store that is behind. They count for `heard_bytes`.
    intake: Intake<Queued>,
    /// The changes for watchers.
    feed: Arc<Feed>,
    /// The changes of the step that is being written. The feed gets them when they are durable. `None` during
    /// the first copy, after which the feed only begins.
    unpublished: Option<Prepared>,
    forgotten: u64,
    next_tick: Instant,
    /// Whether the last step was a scheduled one.
    ticked: bool,
    /// The version of the members at the last step.
    version: u64,
    /// When the replica needs its next step, as noted in the driver's schedule.
    pub(crate) wake: Instant,
}

/// An input that waits for a step.
pub(crate) enum Queued {
    Write(Ticket, Write),
    Peer(NodeId, Envelope),
    Members(Members, Reply<()>),
    Recount(Reply<()>),
}

struct Waiter {
    reply: stages::Reply,
    arrived: Instant,
    deadline: Instant,
    /// The latest time for the answer. It is set when a step takes the write, so from then on the
    /// write may have been done.
    answer_by: Option<Instant>,
    /// The replica's time of waiting for the disk at the arrival.
    disk_time: Duration,
    /// When the write became durable, and the replica's time of waiting for the disk then.
    durable: Option<(Instant, Duration)>,
}

/// The result of a step.
pub(crate) struct Stepped {
    pub(crate) batch: Batch,
    pub(crate) persisting: Persisting,
    /// The effects that a planted bug performs too early.
    pub(crate) early: Option<Effects>,
}

/// The context that the driver lends to a step.
pub(crate) struct StepContext<'a> {
    pub(crate) config: &'a EngineConfig,
    pub(crate) store: &'a Arc<dyn Store>,
    pub(crate) clock: &'a dyn Clock,
    pub(crate) origin: Instant,
    pub(crate) now: Instant,
}

impl StepContext<'_> {
    /// Returns a time in milliseconds that never decreases.
    pub(crate) fn now_ms(&self) -> u64 {
        self.ms(self.now)
    }

    fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_millis() as u64
    }
}

impl Running {
    pub(crate) fn new(replica: Replica, window: Arc<Window>, feed: Arc<Feed>, now: Instant) -> Running {
        let lag = Lag::new(replica.written());
        replica.publish_amount(&feed);
        replica.publish_unknown_steps(&feed);
        if let Some(place) = replica.place() {
            feed.reach(place);
        }
        Running {
            version: replica.members().version,
            replica,
            window,
            lag,
            traffic: FlowMeter::default(),
            queue: VecDeque::new(),
            orders: Vec::new(),
            queued_bytes: 0,
            heard_bytes: 0,
            urgent: false,
            gather_until: None,
            reader_waits: false,
            waiting: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            step_replies: Vec::new(),
            order_replies: BTreeMap::new(),
            in_flight: None,
            disk_time: Duration::ZERO,
            stepping: None,
            intake: Intake::new(now),
            feed,
            unpublished: None,
            forgotten: 0,
            next_tick: now,
            ticked: false,
            wake: now,
        }
    }

    /// Returns whether a step may begin.
    pub(crate) fn is_free(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.in_flight.is_some() || self.has_more() || !self.waiting.is_empty() || self.replica.is_open()
    }

    /// Returns whether a write has not been answered yet.
    pub(crate) fn has_writes(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether input waits for the next step.
    fn has_more(&self) -> bool {
        !self.queue.is_empty() || !self.orders.is_empty() || !self.intake.is_empty()
    }

    /// Queues an order. It gets exactly one answer.
    pub(crate) fn order(&mut self, ticket: Ticket, order: Order, reply: Reply<Option<Stamp>>) {
        self.orders.push((ticket, order, reply));
    }

    /// Queues a write. It gets exactly one answer.
    pub(crate) fn write(
        &mut self,
        ticket: Ticket,
        write: Write,
        deadline: Instant,
        reply: stages::Reply,
        context: &StepContext<'_>,
    ) {
        let size = size_of_write(&write);
        if self.queued_bytes + size > context.config.pending_bytes {
            let why = format!(
                "{} of writes to this namespace are waiting for the disk; send fewer at the same time",
                readable::size(self.queued_bytes as u64)
            );
            reply.send(Err(Error::Overloaded { why }));
            return;
        }
        let disk_time = self.disk_time(context.now);
        let waiter = Waiter { reply, arrived: context.now, deadline, answer_by: None, disk_time, durable: None };
        self.waiting.insert(ticket, waiter);
        self.push(Queued::Write(ticket, write), size);
    }

    /// Queues a peer's message. With `by`, the message may wait until then. Returns whether it
    /// needs a step immediately.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        envelope: Envelope,
        size: usize,
        by: Option<Instant>,
        context: &StepContext<'_>,
    ) -> bool {
        let by = by.filter(|_| !std::mem::take(&mut self.reader_waits));
        match by {
            Some(by) => self.gather_until = Some(self.gather_until.map_or(by, |at| at.min(by))),
            None => self.urgent = true,
        }
        self.heard_bytes += size;
        if self.intake.is_clear(intake_rate(context)) || envelope.message.flow() == Some(Flow::Control) {
            self.queue.push_back((Queued::Peer(from, envelope), size));
        } else {
            self.intake.hold(Queued::Peer(from, envelope), size);
        }
        by.is_none()
    }

    /// Returns whether the store needs more than a second for the peer messages that wait for it.
    pub(crate) fn is_congested(&self, context: &StepContext<'_>) -> bool {
        intake_rate(context).is_some_and(|rate| self.intake.bytes() as u64 > rate)
    }

    /// Returns whether another peer message may wait. One message always may, whatever its size.
    /// Otherwise a large one would never arrive.
    pub(crate) fn has_room(&self, size: usize, room: usize) -> bool {
        self.heard_bytes == 0 || self.heard_bytes + size <= room
    }

    /// Returns when the waiting peer messages need a step, unless a step is in progress.
    pub(crate) fn gather_until(&self) -> Option<Instant> {
        self.gather_until.filter(|_| self.in_flight.is_none())
    }

    /// Handles the queue immediately, because a reader waits for new data.
    pub(crate) fn hurry(&mut self) {
        self.window.clear_hurry();
        self.reader_waits = true;
        self.urgent |= !self.queue.is_empty();
    }

    pub(crate) fn push(&mut self, queued: Queued, size: usize) {
        self.urgent = true;
        self.queued_bytes += size;
        self.queue.push_back((queued, size));
    }

    /// Takes a step over a bounded part of the queue. The rest waits for the next step. `before` is
    /// a snapshot of the store from before this turn. It is created when the first step needs it.
    ///
    /// # Errors
    /// If the store cannot be read, or the replica panicked. The replica must then not be used
    /// again.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        before: &mut Option<Arc<dyn Snapshot>>,
    ) -> Result<Stepped, StoreError> {
        let mut inputs = self.take_inputs(context);
        self.ticked = context.now >= self.next_tick;
        if self.ticked {
            inputs.push(Input::Tick);
        }
        let snapshot = || context.store.snapshot();
        let namespace = self.window.id().namespace;
        let prefetch = |keys: &mut dyn Iterator<Item = Bytes>| prefetch_soon(context.store, namespace, keys);
        let read_ahead = |range, bytes| read_ahead(context.store, range, bytes);
        let cx = Cx {
            view: &**context.store,
            snapshot: &snapshot,
            prefetch: &prefetch,
            read_ahead: &read_ahead,
            clock: context.clock,
            now_ms: context.now_ms(),
        };
        let replica = &mut self.replica;
        let step = catch_unwind(AssertUnwindSafe(|| replica.step(inputs, &cx)));
        let step = step.unwrap_or_else(|panic| {
            let why = panic.downcast_ref::<&str>().map(ToString::to_string);
            let why = why.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(StoreError::Io { what: format!("the replica panicked: {why}") })
        })?;
        let early = step.early_effects(&context.config.replica);
        let (batch, mut persisting) = step.take_batch();
        self.in_flight = Some(context.now);
        let changed = persisting.take_changed();
        self.unpublished = self.replica.place().map(|_| self.feed.prepare(changed));
        planted_bug!(
            context.config.replica,
            WatchBeforeSync,
            self.publish(true, self.unpublished.clone().unwrap_or_default())
        );
        if !batch.is_empty() {
            // The snapshot is taken before the batch is submitted, so it shows none of the batch.
            self.window.close(before.get_or_insert_with(snapshot).clone());
        }
        Ok(Stepped { batch, persisting, early })
    }

    fn take_inputs(&mut self, context: &StepContext<'_>) -> Vec<Input> {
        while let Some(due) = self.intake.release(intake_rate(context), context.now) {
            self.queue.push_back(due);
        }
        let mut inputs = Vec::with_capacity(self.queue.len() + 2);
        let mut bytes = 0;
        for (ticket, order, reply) in self.orders.drain(..) {
            inputs.push(Input::Order(ticket, order));
            self.order_replies.insert(ticket, reply);
        }
        while bytes < context.config.step_bytes
            && let Some((queued, size)) = self.queue.pop_front()
        {
            bytes += size;
            let heard = matches!(queued, Queued::Peer(..));
            *(if heard { &mut self.heard_bytes } else { &mut self.queued_bytes }) -= size;
            match queued {
                Queued::Write(ticket, write) => {
                    let deadline_ms = self.begin_write(ticket, context);
                    inputs.extend(deadline_ms.map(|deadline_ms| match write {
                        Write::Client(request) => {
                            let DataRequest { op, mut tokens, options, .. } = *request;
                            Input::Write { ticket, op, token: tokens.pop(), options, deadline_ms }
                        }
                        Write::Late(late) => Input::Late(ticket, late, deadline_ms),
                    }));
                }
                Queued::Peer(from, envelope) => inputs.push(Input::Peer(from, envelope)),
                Queued::Members(members, reply) => {
                    inputs.push(Input::Members(members));
                    self.step_replies.push(reply);
                }
                Queued::Recount(reply) => {
                    inputs.push(Input::Scrub);
                    self.step_replies.push(reply);
                }
            }
        }
        self.urgent = !self.queue.is_empty();
        self.gather_until = None;
        inputs
    }

    /// Marks a write as begun, and returns until when it may wait for copies. If its deadline has
    /// passed or its client is gone, the write is not begun.
    fn begin_write(&mut self, ticket: Ticket, context: &StepContext<'_>) -> Option<u64> {
        let waiter = self.waiting.get_mut(&ticket)?;
        if waiter.deadline <= context.now {
            let after_ms = context.now.saturating_duration_since(waiter.arrived).as_millis() as u64;
            let why = "the disk was busy with other writes".to_owned();
            self.answer(ticket, Err(Error::TimedOut { after_ms, why }), context.now);
            return None;
        }
        let left = waiter.deadline - context.now;
        let answer_by = waiter.deadline - ANSWER_MARGIN.min(left / 8);
        waiter.answer_by = Some(answer_by);
        self.deadlines.insert((answer_by, ticket));
        self.stepping = Some((self.stepping.map_or(ticket, |(first, _)| first), ticket));
        Some(context.ms(answer_by))
    }

    /// Finishes a durable step, and returns its effects.
    pub(crate) fn persisted(&mut self, persisting: Persisting, wrote: bool, now: Instant) -> Effects {
        let news = wrote || persisting.converges(&self.replica);
        let was_whole = self.unpublished.is_some() && self.replica.place().is_some();
        let effects = persisting.persisted(&mut self.replica);
        let changes = self.unpublished.take().unwrap_or_default();
        self.disk_time = self.disk_time(now);
        self.in_flight = None;
        if let Some((first, last)) = self.stepping.take() {
            self.waiting.range_mut(first..=last).for_each(|(_, waiter)| waiter.durable = Some((now, self.disk_time)));
        }
        self.replica.publish_amount(&self.feed);
        if news {
            self.window.open(&self.replica, || {
                if was_whole {
                    self.feed.note_step(&effects.indexed, &effects.ends);
                } else {
                    self.replica.publish_unknown_steps(&self.feed);
                }
                self.publish(was_whole, changes);
            });
        }
        self.window.complete_ms.store(self.replica.complete_ms().unwrap_or(0), Ordering::Release);
        for (_, envelope) in &effects.messages {
            if let Message::Push(push) = &envelope.message
                && let (Some(first), Some(last)) = (push.writes.first(), push.writes.last())
            {
                self.lag.add(first.hlc, last.hlc, push.writes.len() as u64, now);
            }
        }
        self.lag.remove_up_to(self.replica.held_everywhere(), now);
        for reply in self.step_replies.drain(..) {
            let _ = reply.send(Ok(()));
        }
        effects
    }

    /// Shows durable changes to watchers.
    fn publish(&self, was_whole: bool, changes: Prepared) {
        // Before the first copy is complete, nobody may rely on this replica.
        let Some(mut place) = self.replica.place() else { return };
        if !was_whole {
            return self.feed.restart(place);
        }
        // A watcher with a position has heard of all ends up to its time.
        if self.replica.has_ends_left() {
            place =
                self.feed.end().map(|(_, last)| last).filter(|last| last.epoch() == place.epoch()).unwrap_or(place);
        }
        self.feed.publish_prepared(place, changes);
    }

    /// Returns whether the replica has no durable data beyond its frontier.
    pub(crate) fn is_clean(&self, context: &StepContext<'_>) -> bool {
        let look = self.window.read_view(&**context.store);
        look.is_ok_and(|look| self.replica.is_clean(&*look.view).unwrap_or(false))
    }

    /// Returns whether the members have changed since the last call.
    pub(crate) fn has_new_members(&mut self) -> bool {
        let version = self.replica.members().version;
        std::mem::replace(&mut self.version, version) != version
    }

    /// Answers the client that waits for `ticket`.
    pub(crate) fn answer(&mut self, ticket: Ticket, answer: Result<Answer, Error>, now: Instant) {
        let Some(waiter) = self.waiting.remove(&ticket) else { return };
        waiter.answer_by.map(|at| self.deadlines.remove(&(at, ticket)));
        let (durable, disk_time) = waiter.durable.unwrap_or_else(|| (now, self.disk_time(now)));
        let waits = StageTimes::default().with(Stage::Disk, disk_time.saturating_sub(waiter.disk_time));
        waiter.reply.send_after(waits.with(Stage::Replicas, now - durable), answer);
    }

    /// Returns the time for which the replica has waited for the disk since it was opened.
    fn disk_time(&self, now: Instant) -> Duration {
        self.disk_time + self.in_flight.map_or(Duration::ZERO, |began| now - began)
    }

    /// Answers the caller that gave an order.
    pub(crate) fn answer_order(&mut self, ticket: Ticket, result: Result<Option<Stamp>, Refused>) {
        if let Some(reply) = self.order_replies.remove(&ticket) {
            let _ = reply.send(result.map_err(|Refused { why }| EventualReplicaError::Invalid { why }));
        }
    }

    /// Returns when the replica needs its next step if no input arrives.
    pub(crate) fn schedule(&mut self, context: &StepContext<'_>) -> Instant {
        let forgotten = self.replica.counters().forgotten;
        // Many tombstones were forgotten, so there are probably more, or other work waits for a tick. The replica
        // looks ten times as often.
        let full =
            forgotten - self.forgotten > context.config.replica.forget_rows as u64 / 2 || self.replica.has_backlog();
        let grid = context.config.tick / if full { 10 } else { 1 };
        let pace = if full {
            grid
        } else if self.is_open() || forgotten != self.forgotten {
            context.config.tick
        } else if self.replica.is_apart_within_reach() {
            Duration::from_millis(context.config.replica.apart_report_ms)
        } else if self.replica.is_apart() {
            Duration::from_millis(context.config.replica.idle_report_ms)
        } else {
            context.config.idle_tick
        };
        self.forgotten = forgotten;
        let next_tick = on_grid(context.now + pace, context.origin, grid);
        self.next_tick = if self.ticked { next_tick } else { next_tick.min(self.next_tick) };
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        // Values that end at about the same time share a step.
        let end = self.replica.next_deadline().map(|deadline_ms| {
            let wait = Duration::from_millis(deadline_ms.saturating_sub(context.clock.now_ms()).min(DAY_MS));
            on_grid(context.now + wait, context.origin, context.config.tick)
                .max(context.now + context.config.tick / 10)
        });
        let more = if self.urgent || !self.orders.is_empty() { Some(context.now) } else { self.gather_until };
        [Some(self.next_tick), deadline, end, more].into_iter().flatten().min().unwrap_or(self.next_tick)
    }

    /// Stops the replica, and answers all callers that wait.
    pub(crate) fn stop(&mut self, node: NodeId, why: &str, error: &EventualReplicaError) {
        self.window.fail(why.to_owned());
        for (_, waiter) in std::mem::take(&mut self.waiting) {
            let why = why.to_owned();
            let error = if waiter.answer_by.is_some() {
                Error::OutcomeUnknown { why }
            } else {
                Error::Unavailable { node, why }
            };
            waiter.reply.send(Err(error));
        }
        for (queued, _) in self.queue.drain(..) {
            if let Queued::Members(_, reply) | Queued::Recount(reply) = queued {
                self.step_replies.push(reply);
            }
        }
        let order_replies = std::mem::take(&mut self.order_replies).into_values();
        for reply in order_replies.chain(self.orders.drain(..).map(|(_, _, reply)| reply)) {
            let _ = reply.send(Err(error.clone()));
        }
        for reply in self.step_replies.drain(..) {
            let _ = reply.send(Err(error.clone()));
        }
    }
}

/// Returns the next point in time on a grid, so that one wake-up serves many replicas.
fn on_grid(at: Instant, origin: Instant, tick: Duration) -> Instant {
    let tick_us = tick.as_micros().max(1);
    let us = at.saturating_duration_since(origin).as_micros().div_ceil(tick_us) * tick_us;
    origin + Duration::from_micros(us as u64)
}

fn size_of_write(write: &Write) -> usize {
    match write {
        Write::Client(request) => 64 * (1 + request.op.actions().len()) + request.op.written_bytes(),
        Write::Late(late) => late.records.iter().map(|(key, record)| 64 + key.len() + record.body.size()).sum(),
    }
}
