//! Opens connections to peers and accepts theirs, with a greeting on both sides. One task for each
//! peer keeps it connected.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Build, DiskId, Level, NodeId, Process,
    founding::{Founding, GreetingFields, KnownNodes},
    frame::{self, ALPN_PEER, PEER_VERSION},
};
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, ConnectionError};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Inner, Peers, PeersConfig,
    disks::{Beginning, Position},
    link::LinkState,
};
use crate::{
    Limits, NO_ANSWER, Refusal, Revoked, Tls, TlsError, config, tls,
    wire::{FrameReader, write_frame},
};

/// The pause before the second attempt. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// The longest pause between two attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// The time for which the node with the higher id waits for the other one to connect.
const HIGHER_ID_DELAY: Duration = Duration::from_millis(60);
/// After a connection of this duration, the pauses start again at [`BACKOFF_MIN`].
const STABLE_TIME: Duration = Duration::from_secs(2);
/// How often the task looks for packets of the peer in each keep-alive interval.
const SILENCE_CHECKS: u32 = 4;
/// The time in which an earlier process of a peer must show that it still runs.
const COPY_CHECK_TIME: Duration = Duration::from_millis(700);
/// The largest greeting of a peer, with all positions that it knows.
const PEER_GREETING: usize = 64 << 10;
/// The time for the first answer to an attempt. It is short, so that a healed network is noticed soon.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The greeting of both sides.
#[derive(Debug, Serialize, Deserialize)]
struct Greeting {
    version: u32,
    /// The sender. It must match the certificate.
    node: NodeId,
    /// The sender's build.
    build: Build,
    /// The cluster's feature level, as far as the sender knows.
    level: Level,
    /// The sender's process.
    process: Process,
}

/// The second part of a greeting.
#[derive(Debug, Serialize, Deserialize)]
struct DiskGreeting {
    /// The sender's disk.
    disk: DiskId,
    /// The position of its log when the sender started.
    opened: u64,
    /// Whether the catalog contains this start of the sender.
    registered: bool,
    /// The positions of disks that the sender knows.
    known: Vec<Position>,
}

/// What a peer has said about itself.
#[derive(Debug)]
pub(super) struct Introduction {
    pub(super) start: Beginning,
    /// The founding of its cluster, unless its disk is empty.
    pub(super) founding: Option<Founding>,
}

/// The certificates for connections to peers, and the list of revoked ones. Both can be replaced.
#[derive(Debug)]
pub(crate) struct PeerTls(Mutex<Certificates>);

#[derive(Debug)]
struct Certificates {
    client: quinn::ClientConfig,
    tls: Tls,
    renewals: u64,
}

impl PeerTls {
    pub(crate) fn new(tls: &Tls, limits: &Limits) -> Result<PeerTls, TlsError> {
        let client = PeerTls::config(tls, limits)?;
        Ok(PeerTls(Mutex::new(Certificates { client, tls: tls.clone(), renewals: 0 })))
    }

    pub(crate) fn renew(&self, tls: &Tls, limits: &Limits) -> Result<(), TlsError> {
        let client = PeerTls::config(tls, limits)?;
        let mut current = self.lock();
        *current = Certificates { client, tls: tls.clone(), renewals: current.renewals + 1 };
        Ok(())
    }

    pub(crate) fn revoked(&self) -> Revoked {
        self.lock().tls.revoked().clone()
    }

    pub(crate) fn current(&self) -> Tls {
        self.lock().tls.clone()
    }

    /// Returns how often the certificates were replaced.
    pub(super) fn renewals(&self) -> u64 {
        self.lock().renewals
    }

    /// See [`Tls::trusts`].
    pub(super) fn trusts(&self, connection: &Connection) -> bool {
        self.lock().tls.trusts(connection)
    }

    fn client(&self) -> quinn::ClientConfig {
        self.lock().client.clone()
    }

    fn config(tls: &Tls, limits: &Limits) -> Result<quinn::ClientConfig, TlsError> {
        let mut client = tls.client(&[ALPN_PEER])?;
        client.transport_config(config::transport(limits, true));
        Ok(client)
    }

    fn lock(&self) -> MutexGuard<'_, Certificates> {
        self.0.lock()
    }
}

impl Peers {
    /// Exchanges greetings with a peer that has connected. Its certificate names `node`.
    pub(crate) async fn admit(&self, connection: &Connection, node: NodeId) -> Result<(), Refusal> {
        let (mut send, receive) = connection.accept_bi().await.map_err(|_| Refusal::Interrupted)?;
        let hello = FrameReader::new(receive, PEER_GREETING).next().await?.ok_or(Refusal::Malformed)?;
        if node == self.0.config.me {
            return Err(self.0.answer_own_call(&hello));
        }

        // A node whose build is too old gets an answer too, as it names the level that the cluster
        // needs. A node that has found its own disk to be old answers as well, so that the status can name the cause.
        let checked = self.0.check(&hello, node).await;
        if !matches!(checked, Ok(_) | Err(Refusal::Outdated | Refusal::Stopping)) {
            return checked.map(drop);
        }
        write_frame(&mut send, self.0.greeting()).await.map_err(|_| Refusal::Interrupted)?;
        send.finish().ok();
        match checked {
            Ok(introduction) => self.0.install(node, connection.clone(), false, introduction),
            Err(refusal) => {
                // If the connection closed at once, its end could arrive before the answer.
                timeout(DIAL_TIMEOUT, send.stopped()).await.ok();
                Err(refusal)
            }
        }
    }

    /// Returns whether an address leads to another process with the identity of this node. Silence is no such sign.
    pub async fn finds_other_process(&self, address: &str) -> bool {
        let inner = &self.0;
        let call = async |to| {
            let connection =
                inner.config.endpoint.connect_with(inner.config.tls.client(), to, "duet").ok()?.await.ok()?;
            let identity = tls::remote_identity(&connection, &Revoked::default()).ok()?;
            if identity != *inner.config.tls.current().identity() {
                return None;
            }
            let (mut send, _receive) = connection.open_bi().await.ok()?;
            write_frame(&mut send, inner.greeting()).await.ok()?;
            Refusal::of(&connection.closed().await)
        };
        let any = async {
            for to in inner.resolver.resolve(address, None).await.unwrap_or_default() {
                if call(to).await == Some(Refusal::ClaimedId) {
                    return true;
                }
            }
            false
        };
        timeout(DIAL_TIMEOUT, any).await == Ok(true)
    }

    /// Returns whether an address is one of this machine, so that no other machine can answer there.
    pub async fn is_on_this_machine(&self, address: &str) -> bool {
        let resolved = timeout(DIAL_TIMEOUT, self.0.resolver.resolve(address, None)).await;
        let can_bind = |to: &SocketAddr| self.0.config.network.bind(SocketAddr::new(to.ip(), 0)).is_ok();
        matches!(resolved, Ok(Ok(addresses)) if addresses.iter().any(can_bind))
    }
}

impl Inner {
    /// Returns the answer to a call with this node's own certificate. It comes from [`Peers::finds_other_process`].
    fn answer_own_call(&self, greeting: &[u8]) -> Refusal {
        let Ok((theirs, _, fields)) = frame::decode::<(Greeting, DiskGreeting, GreetingFields)>(greeting) else {
            return Refusal::Malformed;
        };
        match self.check_founding(fields.founding.as_ref()) {
            Err(refusal) => refusal,
            Ok(()) if theirs.process == self.config.process => Refusal::Done,
            Ok(()) => Refusal::ClaimedId,
        }
    }

    fn greeting(&self) -> Bytes {
        let PeersConfig { me: node, build, process, .. } = &self.config;
        let level = *self.level.borrow();
        let greeting =
            Greeting { version: PEER_VERSION, node: *node, build: build.clone(), level, process: *process };
        let Beginning { disk, opened, registered, .. } = self.start();
        let disk = DiskGreeting { disk, opened, registered, known: self.disks().positions() };

        // This is read after `registered`, so it has all nodes that had started before the registration.
        let generation = self.state().generation.number;
        let known =
            self.cluster.borrow().as_ref().map(|cluster| KnownNodes { generation, disks: cluster.disks.clone() });
        let earlier_starts = self.config.disk.earlier_starts.clone();
        frame::encode(&(greeting, disk, GreetingFields { known, earlier_starts, ..self.greeting_fields() }))
    }

    /// Checks the greeting of a peer whose certificate names `node`.
    async fn check(&self, greeting: &[u8], node: NodeId) -> Result<Introduction, Refusal> {
        let (theirs, disk, GreetingFields { founding, known, earlier_starts, .. }): (Greeting, DiskGreeting, _) =
            frame::decode(greeting).map_err(|_| Refusal::Malformed)?;
        if theirs.version != PEER_VERSION {
            return Err(Refusal::Version);
        }
        if theirs.node != node {
            return Err(Refusal::ClaimedId);
        }
        // This comes first, because each later refusal can end a node.
        self.check_founding(founding.as_ref())?;
        if self.has_left(node) {
            return Err(Refusal::Lost);
        }
        let ours = &self.config.build;
        if !ours.supports(theirs.level) {
            let why = format!(
                "the cluster is at feature level {}, and node {node} runs {}; this is {ours}: install a build that \
                 supports the cluster's level",
                theirs.level, theirs.build
            );
            self.outdated.send_replace(Some(why));
            return Err(Refusal::Outdated);
        }
        let level = *self.level.borrow();
        if !theirs.build.supports(level) {
            tracing::warn!(peer = %node, build = %theirs.build, %level, "the peer's build does not support the cluster's level");
            return Err(Refusal::Outdated);
        }
        self.check_process(node, theirs.process).await?;
        let start = self.check_disk(node, theirs.process, disk, &earlier_starts)?;
        if let Some(refusal) = known.and_then(|known| self.divergence(node, &start, &known)) {
            if self.state().refused.insert(node, refusal) != Some(refusal) {
                tracing::error!(peer = %node, "the catalog of a node lacks this node, so the node is refused");
            }
            return Err(refusal);
        }
        Ok(Introduction { start, founding })
    }

    /// Returns the refusal of a peer that has continued from a time before this node joined.
    ///
    /// Node 1 founds a cluster, and nodes 2 and 3 join. All stop, and node 1 returns to a copy of its disk from its time alone.
    /// It is its own majority there, so it registers each new start, and the boots reveal nothing.
    fn divergence(&self, node: NodeId, start: &Beginning, known: &KnownNodes) -> Option<Refusal> {
        let me = self.config.me;
        let own = self.start();
        let generation = self.state().generation.number;
        let cluster = self.cluster.borrow().clone()?;
        let lacks_this_node = cluster.disks.get(&me) == Some(&own.disk) && known.disks.get(&me) != Some(&own.disk);
        if !lacks_this_node || known.generation != generation {
            return None;
        }

        // A peer that only lags has registered its start before this node joined, so this node's catalog has that start.
        let is_later_start = cluster.boots.get(&node).is_none_or(|boot| *boot < start.process.boot)
            || self.is_superseded(node, start, &[]);
        let is_certain = start.registered && is_later_start;
        match is_certain {
            // Only a majority may end a node. This node could be the last one of a cluster that was given up.
            true if own.registered => Some(Refusal::Behind),
            true => Some(Refusal::Diverged),
            false => known.disks.keys().eq([&node]).then_some(Refusal::Diverged),
        }
    }

    /// Learns the positions that a peer knows, and refuses the peer if its disk has gone back in
    /// time. The positions may also show that of another peer, or of this node.
    fn check_disk(
        &self,
        node: NodeId,
        process: Process,
        theirs: DiskGreeting,
        earlier_starts: &[(Process, u64)],
    ) -> Result<Beginning, Refusal> {
        let DiskGreeting { disk, opened, registered, known } = theirs;
        let start = Beginning { disk, process, opened, registered };
        let is_registered = self.start().registered;
        if self.has_other_history(node, &start, earlier_starts) {
            if registered && !is_registered {
                return Err(self.note_other_history(node));
            }
            if !registered {
                if self.state().refused.insert(node, Refusal::Behind).is_none() {
                    tracing::error!(
                        peer = %node, boot = %process.boot,
                        "the disk of a node lacks a start or data that the node had stored before, so the node is refused"
                    );
                }
                return Err(Refusal::Behind);
            }
        }

        let mut disks = self.disks();
        // A node that starts must not end a majority that has run on without it. It ends itself then.
        if registered || !is_registered {
            known.into_iter().for_each(|position| disks.note(position));
        }
        if disks.lost(self.config.me, &self.start()).is_some() {
            self.learn_from_refusal(Refusal::Behind);
            return Err(Refusal::Stopping);
        }
        let mut state = self.state();
        // A process without a link may have ended, and a later one has synced more.
        let others = state.peers.iter().filter(|(other, peer)| **other != node && !peer.links.is_empty());
        let starts = others.filter_map(|(other, peer)| Some((*other, peer.start?)));
        let starts: Vec<_> = starts.chain([(node, start)]).collect();
        for (other, start) in starts {
            let Some(synced) = disks.lost(other, &start) else { continue };
            if state.refused.insert(other, Refusal::Behind).is_none() {
                tracing::error!(
                    peer = %other, opened = start.opened, synced,
                    "the disk of a node lacks data that the node had stored before, so the node is refused"
                );
            }
            if let Some(peer) = state.peers.get(&other).filter(|_| other != node) {
                peer.links.iter().for_each(|link| Refusal::Behind.close(&link.connection));
            }
        }
        let is_behind = disks.lost(node, &start).is_some() || disks.contradict(node, disk, earlier_starts);
        if is_behind { Err(Refusal::Behind) } else { Ok(start) }
    }

    /// Returns whether the catalog contradicts a start of a peer.
    fn is_superseded(&self, node: NodeId, start: &Beginning, earlier_starts: &[(Process, u64)]) -> bool {
        self.is_superseded.get().is_some_and(|ask| ask(node, start.disk, start.process, earlier_starts))
    }

    /// Returns whether the catalog or the known positions contradict a start of a peer, or one of its earlier starts.
    fn has_other_history(&self, node: NodeId, start: &Beginning, earlier_starts: &[(Process, u64)]) -> bool {
        if self.is_superseded(node, start, earlier_starts) {
            return true;
        }
        let disks = self.disks();
        disks.lost(node, start).is_some() || disks.contradict(node, start.disk, earlier_starts)
    }

    /// Refuses a peer that has registered a start from another history.
    ///
    /// Nodes 2 and 3 return to earlier disks while node 1 is off, and continue as a majority. If node 1 joined them, their logs
    /// would have different entries at equal positions. So node 1 ends as soon as it has met most nodes like that.
    fn note_other_history(&self, node: NodeId) -> Refusal {
        let nodes = self.cluster.borrow().as_ref().map_or(usize::MAX, |cluster| cluster.disks.len());
        let mut state = self.state();
        if state.refused.insert(node, Refusal::Diverged).is_none() {
            tracing::error!(peer = %node, "a node has continued from an earlier disk, so the node is refused");
        }
        if state.refused.values().filter(|refusal| **refusal == Refusal::Diverged).count() > nodes / 2 {
            self.verdict.outvoted.set(()).ok();
        }
        Refusal::Diverged
    }

    /// Refuses a second process with the same identity. A restarted node has a new process too, but
    /// its earlier one no longer answers.
    async fn check_process(&self, node: NodeId, process: Process) -> Result<(), Refusal> {
        let Some(earlier) = self.state().peers.get(&node).and_then(|peer| peer.other_process(process)) else {
            return Ok(());
        };
        if timeout(COPY_CHECK_TIME + 2 * self.distances.to(node), answers(&earlier)).await == Ok(true) {
            tracing::error!(peer = %node, "two processes run with the identity of this node; the later one is refused");
            return Err(Refusal::Copied);
        }
        Ok(())
    }

    /// Learns from the reason for which a peer refused this node.
    pub(super) fn learn_from_refusal(&self, refusal: Refusal) {
        self.verdict.note(refusal, self.start().registered);
    }

    /// Connects to a peer at one of its addresses.
    async fn dial(self: &Arc<Self>, node: NodeId, addresses: &[String]) -> Result<(), String> {
        let mut reasons = Vec::new();
        for address in addresses {
            match self.dial_address(node, address).await {
                Ok(()) => return Ok(()),
                Err(why) if addresses.len() > 1 => reasons.push(format!("{address}: {why}")),
                Err(why) => reasons.push(why),
            }
        }
        Err(reasons.join("; "))
    }

    async fn dial_address(self: &Arc<Self>, node: NodeId, address: &str) -> Result<(), String> {
        let seen = self.state().peers.get(&node).and_then(|peer| peer.seen);
        let addresses = self.resolver.resolve(address, seen).await.map_err(|e| format!("{address}: {e}"))?;
        let mut why = format!("the name {address} has no IP address");
        for to in addresses {
            let connecting = match self.config.endpoint.connect_with(self.config.tls.client(), to, "duet") {
                Ok(connecting) => connecting,
                Err(quinn::ConnectError::InvalidRemoteAddress(_)) if to.is_ipv6() => {
                    why =
                        format!("{to} is an IPv6 address, but `listen` is one of IPv4; listen on [::] to reach both");
                    continue;
                }
                Err(error) => {
                    why = error.to_string();
                    continue;
                }
            };
            match self.greet_in_time(node, connecting).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(refusal)) => {
                    self.config.counters.refused(refusal);
                    why = refusal.to_string();
                }
                Err(_) => why = NO_ANSWER.into(),
            }
        }
        Err(why)
    }

    /// Greets a peer. The time until its first answer shows how long the rest may take.
    async fn greet_in_time(
        self: &Arc<Self>,
        node: NodeId,
        mut connecting: quinn::Connecting,
    ) -> Result<Result<(), Refusal>, tokio::time::error::Elapsed> {
        let began = Instant::now();
        let longest = self.config.limits.handshake;
        // The greeting reports a failure.
        drop(timeout(longest.min(DIAL_TIMEOUT + 2 * self.distances.to(node)), connecting.handshake_data()).await?);
        timeout(longest.min(DIAL_TIMEOUT + 6 * began.elapsed()), self.greet(node, connecting)).await
    }

    async fn greet(self: &Arc<Self>, node: NodeId, connecting: quinn::Connecting) -> Result<(), Refusal> {
        let refusal_of = |error: ConnectionError| Refusal::of(&error).unwrap_or(Refusal::Timeout);
        let connection = connecting.await.map_err(refusal_of)?;
        let greeting = async {
            let identity = tls::remote_identity(&connection, &self.config.tls.revoked())?;
            if identity.cluster != self.config.cluster {
                return Err(Refusal::WrongCluster);
            }
            if identity.node_id() != Some(node) {
                return Err(Refusal::WrongNode);
            }
            if self.state().generation.is_lost(node) {
                return Err(Refusal::Lost);
            }
            let reason = |error| {
                let refusal = refusal_of(error);
                self.learn_from_refusal(refusal);
                refusal
            };
            let (mut send, receive) = connection.open_bi().await.map_err(reason)?;
            write_frame(&mut send, self.greeting()).await.map_err(|_| Refusal::Interrupted)?;
            send.finish().ok();
            let Some(hello) = FrameReader::new(receive, PEER_GREETING).next().await? else {
                return Err(connection.close_reason().map_or(Refusal::Malformed, reason));
            };
            self.check(&hello, node).await
        };
        let result = greeting.await.and_then(|theirs| self.install(node, connection.clone(), true, theirs));
        if let Err(refusal) = result {
            refusal.close(&connection);
        }
        result
    }
}

/// Sends an empty stream, and waits until the other side acknowledges it. Returns `false` if the
/// connection ends first.
///
/// Other packets prove nothing, because the network can deliver them long after their sender has
/// ended.
async fn answers(connection: &Connection) -> bool {
    let Ok(mut probe) = connection.open_uni().await else { return false };
    probe.set_priority(i32::MAX).is_ok() && probe.finish().is_ok() && probe.stopped().await.is_ok()
}

/// Keeps one peer connected.
pub(super) async fn keep_connected(inner: Arc<Inner>, node: NodeId, addresses: Vec<String>, changed: Arc<Notify>) {
    let mut random = config::random(inner.config.seed, u64::from(node.0));
    let mut backoff = BACKOFF_MIN;
    let mut up_since = None;
    let mut logged = String::new();
    if inner.config.me > node {
        sleep(HIGHER_ID_DELAY).await;
    }
    loop {
        match inner.link_state(node) {
            LinkState::Gone => return,
            LinkState::Up { renew } if renew > Instant::now() => {
                if up_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_TIME {
                    backoff = BACKOFF_MIN;
                }
                logged.clear();
                let look = renew.min(Instant::now() + inner.config.limits.keep_alive / SILENCE_CHECKS);
                tokio::select! { biased; () = changed.notified() => (), () = sleep_until(look) => () }
                continue;
            }
            LinkState::Up { .. } => (),
            LinkState::Down => {
                if let Some(since) = up_since.take() {
                    tracing::warn!(peer = %node, "lost the connection to a peer");
                    if since.elapsed() >= STABLE_TIME {
                        backoff = BACKOFF_MIN;
                    }
                    let delay = if inner.config.me > node { HIGHER_ID_DELAY } else { Duration::ZERO };
                    sleep(delay + backoff.mul_f64(random.random_range(0.5..1.0))).await;
                    backoff = BACKOFF_MAX.min(backoff * 2);
                    continue;
                }
            }
        }
        if let Err(why) = inner.dial(node, &addresses).await {
            if why != logged {
                tracing::info!(peer = %node, address = addresses.join(" or "), %why, "cannot reach a peer; the node keeps trying");
                logged = why;
            }
            sleep(backoff.mul_f64(random.random_range(0.5..1.0))).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }
}
