//! The connections to one peer, and the lanes that use them.
//!
//! Either side may connect. The node with the higher id first waits for the other one, so there is
//! usually only one connection. If there are two, each side sends on the newer one and receives on
//! both. If both were opened at the same time, the sides could disagree about the newer one, and
//! every acknowledgement would need a packet of its own. In that case, both keep the connection of
//! the node with the lower id.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use duet_proto::{
    Flow, NodeId, Process,
    founding::Founding,
    frame,
    limits::{NODES, PEER_FRAME},
};
use quinn::Connection;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, sleep_until},
};

use super::{
    Inner, Lane,
    dial::{DIAL_TIMEOUT, Introduction},
    disks::{Beginning, Position},
    loss::{Packets, RecentLoss},
    streams::{self, Streams},
};
use crate::{
    Limits, Refusal, config,
    service::MAX_GREETING,
    stats::add,
    tls,
    wire::{FrameReader, Outbox, position_mark, write_frame},
};

/// The time for which a replaced connection still delivers its messages: a full lane, over a slow
/// network.
const REPLACED_LINK_TIME: Duration = Duration::from_secs(5);

/// The part of the greatest age after which the certificates are checked again. If they pass, the age begins anew, so the
/// connection keeps its congestion window.
const CHECK_AGE: f64 = 0.5;
/// The part of the greatest age after which the connecting side opens a new connection.
const RENEW_AGE: f64 = 2.0 / 3.0;
/// The same for the other side, in case the first one failed to do so.
const RENEW_AGE_OTHER_SIDE: f64 = 5.0 / 6.0;
/// The silence after which the connecting side opens a new connection, in keep-alive intervals.
/// QUIC itself doubles its pauses while packets are lost. After an outage, it would need as long as
/// the outage lasted.
const RENEW_SILENCE: f64 = 1.5;
/// The same for the other side.
const RENEW_SILENCE_OTHER_SIDE: f64 = 1.75;

/// The time after which peers learn a new position of this node's disk, if no message goes to them.
const POSITION_INTERVAL: Duration = Duration::from_millis(200);

/// The first frame of a lane's stream.
#[derive(Debug, Serialize, Deserialize)]
struct LaneHello {
    lane: u8,
}

/// A peer and its connections.
///
/// Invariants: there is at most one link in each direction, and both lead to the same process. All
/// lanes are sent on the last link, and its serial number is the taker of every lane's outbox.
#[derive(Default)]
pub(super) struct Peer {
    /// Its addresses. Empty if only the peer has ever connected to this node.
    pub(super) addresses: Vec<String>,
    /// The start that its last greeting described.
    pub(super) start: Option<Beginning>,
    /// Its cluster, by the same greeting.
    pub(super) founding: Option<Founding>,
    /// The remote address of its last connection.
    pub(super) seen: Option<SocketAddr>,
    pub(super) streams: Streams,
    /// The tasks that send the lanes. Each ends when all of its messages have arrived.
    pumps: JoinSet<()>,
    pub(super) links: Vec<Link>,
    pub(super) changed: Arc<Notify>,
    pub(super) dial_task: Option<AbortHandle>,
}

pub(super) struct Link {
    serial: u64,
    pub(super) connection: Connection,
    called: bool,
    /// The process at the other end.
    process: Process,
    since: Instant,
    /// When the certificates last passed their check.
    checked: Instant,
    /// How often the certificates of this node had been replaced when the connection began.
    renewals: u64,
    /// The number of received datagrams, and when it last increased.
    heard: (u64, Instant),
    loss: RecentLoss,
}

impl Link {
    /// Returns the packets that were sent and lost recently.
    pub(super) fn measure_loss(&mut self) -> Packets {
        let path = self.connection.stats().path;
        self.loss.update(Packets { sent: path.sent_packets, lost: path.lost_packets }, Instant::now())
    }

    fn is(&self, connection: &Connection) -> bool {
        self.connection.stable_id() == connection.stable_id()
    }

    /// Returns when a datagram of the peer was last noticed.
    pub(super) fn last_heard(&mut self) -> Instant {
        let received = self.connection.stats().udp_rx.datagrams;
        if received > self.heard.0 {
            self.heard = (received, Instant::now());
        }
        self.heard.1
    }

    /// Returns when to replace the connection because it is old, or because the peer is silent.
    fn renewal_time(&mut self, limits: &Limits, round_trip: Duration) -> Instant {
        let (age, silence) =
            if self.called { (RENEW_AGE, RENEW_SILENCE) } else { (RENEW_AGE_OTHER_SIDE, RENEW_SILENCE_OTHER_SIDE) };
        let silence = limits.keep_alive.mul_f64(silence) + 3 * round_trip;
        (self.checked + limits.max_age.mul_f64(age)).min(self.last_heard() + silence)
    }

    /// Closes a replaced connection after the messages under way have arrived.
    fn close_later(self) {
        tokio::spawn(async move {
            sleep(REPLACED_LINK_TIME).await;
            Refusal::Replaced.close(&self.connection);
        });
    }
}

impl Peer {
    /// Returns the connection in use if it leads to another process than this one.
    pub(super) fn other_process(&self, process: Process) -> Option<Connection> {
        let link = self.links.last().filter(|link| link.process != process)?;
        Some(link.connection.clone())
    }

    /// Accepts no further messages. The returned tasks end when all queued messages have arrived.
    pub(super) fn finish(&mut self) -> JoinSet<()> {
        self.streams.queues().for_each(|queue| queue.close());
        std::mem::take(&mut self.pumps)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if let Some(dial_task) = &self.dial_task {
            dial_task.abort();
        }
        self.streams.queues().for_each(|queue| queue.close());
        self.links.iter().for_each(|link| Refusal::Done.close(&link.connection));
    }
}

/// The state of the connection to a peer.
pub(super) enum LinkState {
    Gone,
    Down,
    Up { renew: Instant },
}

impl Inner {
    /// Uses a new connection.
    pub(super) fn install(
        self: &Arc<Self>,
        node: NodeId,
        connection: Connection,
        called: bool,
        Introduction { start, founding }: Introduction,
    ) -> Result<(), Refusal> {
        let mut state = self.state();
        if state.stopped {
            return Err(Refusal::Stopping);
        }
        // This node may have joined a cluster during the greeting.
        self.check_founding(founding.as_ref())?;
        if state.generation.is_lost(node) {
            return Err(Refusal::Lost);
        }
        if state.peers.len() >= NODES && !state.peers.contains_key(&node) {
            return Err(Refusal::TooMany);
        }
        state.serial += 1;
        let serial = state.serial;
        state.refused.remove(&node);
        let peer = state.peers.entry(node).or_default();
        peer.seen = Some(connection.remote_address());
        peer.start = Some(start);
        peer.founding = founding;
        config::allow_streams(&connection, peer.streams.queues().len());
        self.distances.note(node, connection.rtt());
        let since = Instant::now();
        let process = start.process;
        let link = Link {
            serial,
            connection: connection.clone(),
            called,
            process,
            since,
            checked: since,
            renewals: self.config.tls.renewals(),
            heard: (0, since),
            loss: RecentLoss::new(since),
        };
        peer.links.extract_if(.., |old| old.process != process).for_each(Link::close_later);
        let dial_time = DIAL_TIMEOUT + 2 * self.distances.to(node);
        let crossed = |other: &Link| other.called != called && other.since.elapsed() < dial_time;
        if called == (self.config.me > node) && peer.links.last().is_some_and(crossed) {
            link.close_later();
        } else {
            peer.links.extract_if(.., |old| old.called == called || crossed(old)).for_each(Link::close_later);
            peer.links.push(link);
            self.send_on(node, peer);
        }
        drop(state);
        add(&self.config.counters.links, 1);
        tracing::info!(peer = %node, remote = %connection.remote_address(), called, "connected to a peer");
        tokio::spawn(receive(self.clone(), node, connection.clone(), start));
        tokio::spawn(receive_signals(self.clone(), node, connection.clone()));
        tokio::spawn(watch(self.clone(), node, connection.clone(), since));
        // `Endpoint::renew` does not see peers whose greeting was still under way.
        if tls::is_revoked(&connection, &self.config.tls.revoked()) { Err(Refusal::Revoked) } else { Ok(()) }
    }

    /// Sends all lanes on the last link.
    fn send_on(self: &Arc<Self>, node: NodeId, peer: &mut Peer) {
        peer.changed.notify_one();
        let Some(link) = peer.links.last() else {
            peer.streams.queues().for_each(|queue| queue.clear());
            return;
        };
        while peer.pumps.try_join_next().is_some() {}
        for (stream, outbox) in peer.streams.all() {
            outbox.set_taker(link.serial);
            let connection = link.connection.clone();
            peer.pumps.spawn(pump(self.clone(), node, *stream, outbox.clone(), link.serial, connection));
        }
    }

    /// Removes a connection that has ended.
    fn lost(self: &Arc<Self>, node: NodeId, connection: &Connection) {
        let mut state = self.state();
        state.serial += 1;
        let fresh = state.serial;
        let Some(peer) = state.peers.get_mut(&node) else { return };
        let was_last = peer.links.last().is_some_and(|link| link.is(connection));
        peer.links.retain(|link| !link.is(connection));
        if !was_last {
            return;
        }
        if let Some(link) = peer.links.last_mut() {
            // The first writers of this link have ended. New ones need a new serial number.
            link.serial = fresh;
        }
        self.send_on(node, peer);
        if peer.links.is_empty() && peer.addresses.is_empty() {
            state.peers.remove(&node);
        }
    }

    /// Checks the certificates of a connection again. Returns `false` if a new connection must take its place, or has.
    fn check_again(&self, node: NodeId, connection: &Connection) -> bool {
        let trusted = self.config.tls.trusts(connection);
        let renewals = self.config.tls.renewals();
        let mut state = self.state();
        let link = state.peers.get_mut(&node).and_then(|peer| peer.links.last_mut());
        let Some(link) = link.filter(|link| trusted && link.is(connection) && link.renewals == renewals) else {
            return false;
        };
        link.checked = Instant::now();
        true
    }

    /// Measures the connection to a peer, and returns its state.
    pub(super) fn link_state(&self, node: NodeId) -> LinkState {
        let mut state = self.state();
        let Some(peer) = state.peers.get_mut(&node) else { return LinkState::Gone };
        match peer.links.last_mut() {
            None => LinkState::Down,
            Some(link) => {
                self.distances.note(node, link.connection.rtt());
                link.measure_loss();
                LinkState::Up { renew: link.renewal_time(&self.config.limits, self.distances.to(node)) }
            }
        }
    }
}

/// Sends a flow over one connection, until another one replaces it.
async fn pump(
    inner: Arc<Inner>,
    node: NodeId,
    (lane, flow): (Lane, Flow),
    outbox: Arc<Outbox>,
    serial: u64,
    connection: Connection,
) {
    let interval = (lane == Lane::Gossip).then_some(POSITION_INTERVAL);
    if interval.is_none() && !outbox.filled(serial).await {
        return;
    }
    let Ok(mut stream) = connection.open_uni().await else { return };
    stream.set_priority(streams::priority(flow)).ok();
    if write_frame(&mut stream, frame::encode(&LaneHello { lane: lane as u8 })).await.is_err() {
        return;
    }
    let sent = &inner.config.counters.lanes[lane as usize].sent_bytes;
    let mut told = 0;
    // Messages promise only what is synced. So their receiver knows a position that covers them.
    let position = || {
        let synced = inner.config.disk.synced();
        (std::mem::replace(&mut told, synced) < synced).then(|| position_mark(synced))
    };

    if outbox.pump(serial, &mut stream, (position, interval), |bytes| add(sent, bytes as u64)).await {
        stream.finish().ok();
        stream.stopped().await.ok();
    } else if connection.close_reason().is_none() {
        // The peer stopped only this stream, which no build of Duet does. A new connection has all
        // lanes again.
        tracing::warn!(peer = %node, %lane, "a peer stopped reading one of the lanes; connecting again");
        Refusal::Malformed.close(&connection);
    }
}

/// Receives the lanes of a connection.
async fn receive(inner: Arc<Inner>, node: NodeId, connection: Connection, start: Beginning) {
    while let Ok(stream) = connection.accept_uni().await {
        let inner = inner.clone();
        let connection = connection.clone();
        tokio::spawn(async move {
            if let Err(refusal) = receive_lane(&inner, node, start, FrameReader::new(stream, MAX_GREETING)).await {
                inner.config.counters.refused(refusal);
                tracing::warn!(peer = %node, reason = refusal.label(), "closed the connection to a peer: {refusal}");
                refusal.close(&connection);
            }
        });
    }
}

/// Receives the signals of a connection.
async fn receive_signals(inner: Arc<Inner>, node: NodeId, connection: Connection) {
    while let Ok(body) = connection.read_datagram().await {
        // A late signal is worth nothing, so it does not wait for a slow reader.
        let _ = inner.signals.try_send((node, body));
    }
}

async fn receive_lane(
    inner: &Arc<Inner>,
    node: NodeId,
    start: Beginning,
    mut reader: FrameReader,
) -> Result<(), Refusal> {
    let Some(hello) = reader.next().await? else { return Ok(()) };
    let hello: LaneHello = frame::decode(&hello).map_err(|_| Refusal::Malformed)?;
    let lane = usize::from(hello.lane);
    let into = inner.incoming.get(lane).ok_or(Refusal::Malformed)?;
    let counters = &inner.config.counters.lanes[lane];
    reader.set_limit(PEER_FRAME);
    let Beginning { disk, process, .. } = start;
    let listener = inner.clone();
    reader.on_position(move |synced| listener.disks().note(Position { node, disk, process, synced }));
    while let Some(body) = reader.next().await? {
        add(&counters.received, 1);
        add(&counters.received_bytes, body.len() as u64);
        let delivered = match inner.sorters[lane].get() {
            Some(sorter) => sorter.deliver(node, body).await,
            None => into.send((node, body)).await.is_ok(),
        };
        if !delivered {
            // The engine has dropped the lane's receiver, because this node is stopping. If it
            // stopped reading too, the connection would end before its last messages were sent.
            while reader.next().await?.is_some() {}
        }
    }
    Ok(())
}

/// Waits for the end of a connection. Ends it if its certificates have not passed a check within the greatest age.
async fn watch(inner: Arc<Inner>, node: NodeId, connection: Connection, mut checked: Instant) {
    let max_age = inner.config.limits.max_age;
    let aged = async {
        loop {
            sleep_until(checked + max_age.mul_f64(CHECK_AGE)).await;
            if !inner.check_again(node, &connection) {
                return sleep_until(checked + max_age).await;
            }
            checked = Instant::now();
        }
    };
    let error = tokio::select! {
        biased;
        error = connection.closed() => error,
        () = aged => {
            if connection.close_reason().is_none() {
                inner.config.counters.refused(Refusal::Aged);
                Refusal::Aged.close(&connection);
            }
            connection.closed().await
        }
    };
    if let Some(refusal) = Refusal::of(&error) {
        inner.config.counters.refused(refusal);
        inner.learn_from_refusal(refusal);
    }
    tracing::info!(peer = %node, %error, "the connection to a peer has ended");
    inner.lost(node, &connection);
}
