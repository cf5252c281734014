//! The frames from and to peers, and the liveness of peers.
//!
//! A node that has sent nothing for a while sends an empty frame, a beat, no matter how many
//! replicas it has. If a peer is heard again after a silence, it may have missed messages. All
//! replicas that differ from it then report immediately, and so a healed partition is noticed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{Body, EpochId, Flow, FrameSink, NamespaceId, NodeId, origin, row};
use duet_store::{DiskFull, prefetch_soon};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::{
    Driver, LocalReplica, ReplicaState,
    wire::{self, Outbox},
};
use crate::{Envelope, Message, Metrics, ReplicaGossip};

/// The time between two beats to a peer that gets no other frames.
const BEAT: Duration = Duration::from_secs(1);
/// After this much silence, a peer may have been away.
const SILENCE: Duration = Duration::from_millis(1500);
/// After this much silence, a peer no longer counts as active.
const ABSENCE: Duration = Duration::from_millis(3500);

/// If gossip tells of different digests for this long, the members begin a session.
const DIFFERENCE: Duration = Duration::from_secs(15);
/// If a frame has at least `MANY_MESSAGES` messages, those that can wait do so `CROWDED_FACTOR`
/// times as long.
const MANY_MESSAGES: usize = 8;
const CROWDED_FACTOR: u32 = 5;
/// The size of peer messages that may always wait for a step of one replica, in bytes.
const MIN_ROOM: usize = 1 << 20;
/// The further room for one requested message, because a new member asks for two at once.
const REQUESTED_ROOM: usize = 4 << 20;

/// The other nodes that share a namespace with this node.
pub(super) struct Peers {
    out: FrameSink,
    outbox: Outbox,
    known: BTreeSet<NodeId>,
    /// The known nodes that seem to be away.
    pub(super) silent: BTreeSet<NodeId>,
    /// Whether replicas were added or removed, or changed their members, since `known` was
    /// computed.
    stale: bool,
    heard: BTreeMap<NodeId, Instant>,
    /// Since when gossip tells another digest than the own one, for each replica and member.
    differing: BTreeMap<(EpochId, NodeId), Instant>,
    /// When any driver last sent a frame to each node.
    sent: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    next_beat: Instant,
}

impl Peers {
    pub(super) fn new(out: FrameSink, sent: Arc<Mutex<BTreeMap<NodeId, Instant>>>, now: Instant) -> Peers {
        Peers {
            out,
            outbox: Outbox::default(),
            known: BTreeSet::new(),
            silent: BTreeSet::new(),
            stale: false,
            heard: BTreeMap::new(),
            differing: BTreeMap::new(),
            sent,
            next_beat: now,
        }
    }

    pub(super) fn changed(&mut self) {
        self.stale = true;
    }

    /// Returns whether a peer was heard recently.
    pub(super) fn is_active(&self, node: NodeId, now: Instant) -> bool {
        self.heard.get(&node).is_some_and(|at| now.saturating_duration_since(*at) <= ABSENCE)
    }

    /// Notes that a peer was heard. Returns whether it may have been away.
    fn note_heard(&mut self, node: NodeId, now: Instant) -> bool {
        let before = self.heard.insert(node, now);
        before.is_none_or(|at| now.saturating_duration_since(at) > SILENCE)
    }

    /// Queues a message to several peers, to be sent by `by`. Returns for how many peers it is too
    /// long.
    pub(super) fn send(&mut self, to: &[NodeId], flow: Flow, message: &[u8], by: Instant) -> u64 {
        to.iter().map(|node| u64::from(!self.outbox.push(origin::node(*node), flow, message, by))).sum()
    }

    fn sent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.sent.lock()
    }

    fn next_beat(&self) -> Option<Instant> {
        (self.stale || !self.known.is_empty()).then_some(self.next_beat)
    }

    /// Returns when the next frame or beat is due.
    pub(super) fn due(&self) -> Option<Instant> {
        [self.next_beat(), self.outbox.due()].into_iter().flatten().min()
    }

    /// Sends the frames that are due by `by`.
    pub(super) fn flush(&mut self, by: Instant, metrics: &mut Metrics) {
        let now = Instant::now();
        for (to, flow, frame) in self.outbox.take(by) {
            let bytes = frame.len() as u64;
            if !self.out.send(to, flow, frame) {
                metrics.dropped += 1;
                continue;
            }
            metrics.frames_out += 1;
            metrics.bytes_out += bytes;
            // Other frames may wait behind data, so they do not replace a beat.
            if matches!(flow, Flow::Control | Flow::Shared) {
                self.sent().insert(to, now);
            }
        }
    }
}

impl Driver {
    /// Handles a frame of the sync lane. Unreadable parts are counted, and later requested again
    /// from their sender.
    pub(super) fn frame(&mut self, from: NodeId, frame: Bytes, now: Instant) {
        if self.peers.note_heard(from, now) {
            self.peer_returned(from, now);
        }
        let size = frame.len() as u64;
        let items = wire::read(frame);
        // Several drivers may get the frame. One of them counts it: that of the first message.
        let first = items.as_ref().ok().and_then(|items| Envelope::namespace(items.first()?));
        if self.share.holds(first) {
            self.metrics.frames_in += 1;
            self.metrics.bytes_in += size;
        }
        let items = match items {
            Ok(items) => items,
            Err(_) if !self.share.holds(None) => return,
            Err(error) => {
                tracing::warn!(%from, %error, "refused a malformed frame from a peer");
                self.metrics.malformed += 1;
                return;
            }
        };
        // Writes of clients are refused when the free space falls below the reserve. Data from
        // peers may use up half of the reserve.
        let full = self.disk.check().err().filter(|full| full.free <= full.reserve / 2);
        // If each message is for a different replica, few messages share a step, so they wait
        // longer.
        let gather = self.config.gather * if items.len() >= MANY_MESSAGES { CROWDED_FACTOR } else { 1 };
        for item in items {
            if !self.share.holds(Envelope::namespace(&item)) {
                continue;
            }
            match Envelope::decode(&item) {
                Ok(envelope) if full.is_some_and(|full| needs_disk_space(&envelope.message, full)) => {
                    self.metrics.disk_refused += 1;
                }
                Ok(envelope) => self.envelope(from, envelope, item.len(), gather, now),
                Err(error) => {
                    tracing::warn!(%from, %error, "refused a malformed message from a peer");
                    self.metrics.malformed += 1;
                }
            }
        }
    }

    fn envelope(&mut self, from: NodeId, envelope: Envelope, size: usize, gather: Duration, now: Instant) {
        let id = EpochId { namespace: envelope.namespace, epoch: envelope.epoch };
        let room = (self.config.pending_bytes / self.share.drivers / self.replicas.len().max(1)).max(MIN_ROOM);
        let Ok((running, context)) = self.running(id, now) else {
            self.metrics.unknown += 1;
            return;
        };
        // Pushes must not crowd out the chunk that the replica has asked for.
        let is_requested = matches!(envelope.message, Message::Chunk(_) | Message::Copied(_));
        let is_surplus = matches!(envelope.message, Message::Push(_)) && running.is_congested(&context);
        if is_surplus || !running.has_room(size, if is_requested { room + REQUESTED_ROOM + size } else { room }) {
            self.metrics.dropped += 1;
            return;
        }
        // The step will read the records that these writes replace.
        match &envelope.message {
            // A replica that is far behind drops most pushes.
            Message::Push(push) if running.replica.remaining(context.now_ms()).is_none() => {
                prefetch_soon(context.store, id.namespace, push.writes.iter().map(|write| &write.key))
            }
            Message::Chunk(chunk) => {
                prefetch_soon(context.store, id.namespace, chunk.items.iter().map(|(key, _)| key))
            }
            _ => {}
        }
        let by = envelope.message.can_wait().then(|| now + gather);
        if running.receive(from, envelope, size, by, &context) {
            self.ready.insert(id);
        } else if let Some(by) = running.gather_until().filter(|by| *by < running.wake) {
            let before = std::mem::replace(&mut running.wake, by);
            self.wakes.remove(&(before, id));
            self.wakes.insert((by, id));
        }
    }

    /// Handles the return of a peer that was away: all replicas that differ from it report soon.
    fn peer_returned(&mut self, from: NodeId, now: Instant) {
        for (id, local) in &mut self.replicas {
            if let ReplicaState::Running(running) = &mut local.state
                && running.replica.members().origin_of(from).is_some()
                && running.replica.is_apart()
            {
                running.replica.report_soon();
                self.ready.insert(*id);
            }
        }
        // The peer learns just as soon that this node is reachable again.
        self.peers.outbox.beat(from, now);
    }

    /// Tells the replicas which members to ask last: those that neither sent a frame recently nor
    /// are alive according to gossip.
    fn note_silence(&mut self, now: Instant) {
        let alive = self.board.alive();
        let lives = |node: &NodeId| {
            self.peers.is_active(*node, now) || alive.get(node).is_some_and(|node_state| node_state.alive)
        };
        let silent: BTreeSet<NodeId> = self.peers.known.iter().filter(|node| !lives(node)).copied().collect();
        drop(alive);
        if silent != self.peers.silent {
            for local in self.replicas.values_mut() {
                if let ReplicaState::Running(running) = &mut local.state {
                    running.replica.set_silent(&silent);
                }
            }
            self.peers.silent = silent;
        }
    }

    /// Begins anti-entropy with the members whose digests have differed for long. Their reports may be stuck behind writes.
    fn repair_differences(&mut self, own: &BTreeMap<NamespaceId, ReplicaGossip>, now: Instant) {
        let nodes = self.board.alive();
        let before = std::mem::take(&mut self.peers.differing);
        for (id, local) in &mut self.replicas {
            let (ReplicaState::Running(running), Some(own)) = (&mut local.state, own.get(&id.namespace)) else {
                continue;
            };
            let differs = |member: &NodeId| {
                let node = nodes.get(&origin::node(*member)).filter(|node| node.alive);
                node.and_then(|node| node.namespaces.get(&id.namespace))
                    .is_some_and(|other| other.epoch == own.epoch && other.digest != own.digest)
            };
            for member in Vec::from_iter(running.replica.members().nodes.iter().copied().filter(differs)) {
                let since = before.get(&(*id, member)).copied().unwrap_or(now);
                if now - since < DIFFERENCE {
                    self.peers.differing.insert((*id, member), since);
                } else {
                    running.replica.repair_with(member);
                    self.ready.insert(*id);
                }
            }
        }
    }

    /// Sends a beat to the peers that got no frame recently.
    pub(super) fn send_beats(&mut self, now: Instant) {
        if now < self.peers.next_beat || self.peers.next_beat().is_none() {
            return;
        }
        self.peers.next_beat = now + BEAT;
        if std::mem::take(&mut self.peers.stale) {
            let me = self.config.replica.node;
            let running = self.replicas.values().filter_map(|local| match &local.state {
                ReplicaState::Running(running) => Some(running.replica.members()),
                _ => None,
            });
            self.peers.known =
                running.flat_map(|members| members.everyone()).map(origin::node).filter(|node| *node != me).collect();
        }
        for node in &self.peers.known {
            let sent = self.peers.sent().get(node).copied();
            if sent.is_none_or(|at| now.saturating_duration_since(at) >= BEAT / 2) {
                self.peers.outbox.beat(*node, now);
            }
        }
        self.note_silence(now);
        let open = |local: &LocalReplica| matches!(&local.state, ReplicaState::Running(running) if running.is_open());
        self.metrics.open = self.replicas.values().filter(|local| open(local)).count() as u64;
        if self.config.gossip.is_some() {
            let state = self.gossip_state();
            self.repair_differences(&state, now);
            let mut own = self.board.own_state();
            own.retain(|id, _| !self.share.holds(Some(*id)));
            own.extend(state);
        }
    }
}

/// Returns whether the message needs disk space that a full disk lacks. Deletes free space.
fn needs_disk_space(message: &Message, full: DiskFull) -> bool {
    // The removal of a sum leaves a small note.
    let is_note =
        |key: &[u8]| row::is_reserved(key) && row::split_part(key).is_some_and(|(_, part)| part.slot.is_note());
    let deletes = |key: &[u8], body: &Body| body.value().is_none() || is_note(key);
    let only_deletes = match message {
        Message::Push(push) => push.writes.iter().all(|write| deletes(&write.key, &write.body)),
        Message::Chunk(chunk) => chunk.items.iter().all(|(key, record)| deletes(key, &record.body)),
        Message::Copied(_) | Message::Fetched { .. } | Message::Differs(_) => false,
        _ => return false,
    };
    !(only_deletes && full.has_room_for_deletes())
}
