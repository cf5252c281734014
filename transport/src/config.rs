//! The configuration of an endpoint, and all of its limits.

use std::{
    fmt,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use duet_proto::{Build, ClockSteps, DiskId, Process, founding::ClusterIdentity, recovery::Generation};
use quinn::{
    ConnectionIdGenerator, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt, crypto::HmacKey,
};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{Identity, Network, Tls};

/// The configuration for [`Endpoint::start`](crate::Endpoint::start).
#[derive(Clone, Debug)]
pub struct Config {
    /// The identity of this node. It must match the certificate.
    pub me: Identity,
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The certificates.
    pub tls: Tls,
    /// The limits.
    pub limits: Limits,
    /// The seed for connection ids, jitter and quinn's choices. `None` takes randomness from the
    /// system. Simulations set another seed for each start of each node.
    pub rng_seed: Option<u64>,
    /// The network.
    pub network: Arc<dyn Network>,
    /// The build of this node, for its peers.
    pub build: Build,
    /// The process of this node, for its peers.
    pub process: Process,
    /// The clock whose time clients learn when they connect.
    pub clock: TimeSource,
}

/// The disk of a node. Its positions let the peers notice that it has gone back in time.
#[derive(Clone)]
pub struct Disk {
    /// The id of the disk.
    pub id: DiskId,
    /// The position of its log when the node started.
    pub opened: u64,
    /// The generation of the cluster that it has recorded.
    pub generation: Generation,
    /// Its cluster. With `None`, greetings wait for [`Peers::belong_to`](crate::Peers::belong_to).
    pub cluster: Option<ClusterIdentity>,
    /// Its earlier starts, each with the position at which the next one began.
    pub earlier_starts: Vec<(Process, u64)>,
    /// The positions of the other disks that it has [saved](crate::Peers::positions).
    pub known: Vec<crate::Position>,
    synced: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Disk {
    /// Describes a disk. `synced` returns the position up to which its log is durable.
    pub fn new(id: DiskId, opened: u64, synced: impl Fn() -> u64 + Send + Sync + 'static) -> Disk {
        Disk {
            id,
            opened,
            generation: Generation::default(),
            cluster: Some(ClusterIdentity::default()),
            earlier_starts: Vec::new(),
            known: Vec::new(),
            synced: Arc::new(synced),
        }
    }

    pub(crate) fn synced(&self) -> u64 {
        (self.synced)()
    }
}

/// A disk on which nothing is ever written, for tests without a store.
impl Default for Disk {
    fn default() -> Disk {
        Disk::new(DiskId(0), 0, || 0)
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("id", &self.id).field("opened", &self.opened).finish_non_exhaustive()
    }
}

/// The clock that a node stamps writes with, in milliseconds since 1970. The default is the
/// machine's clock.
#[derive(Clone)]
pub struct TimeSource(Arc<dyn Fn() -> (u64, ClockSteps) + Send + Sync>);

impl TimeSource {
    /// Reads the time from a function. Each time is its own date.
    pub fn new(now_ms: impl Fn() -> u64 + Send + Sync + 'static) -> TimeSource {
        TimeSource::with_steps(move || (now_ms(), ClockSteps::default()))
    }

    /// Reads the time, and the steps that give it its dates, from a function.
    pub fn with_steps(read: impl Fn() -> (u64, ClockSteps) + Send + Sync + 'static) -> TimeSource {
        TimeSource(Arc::new(read))
    }

    pub(crate) fn read(&self) -> (u64, ClockSteps) {
        (self.0)()
    }
}

impl Default for TimeSource {
    fn default() -> TimeSource {
        TimeSource::new(|| SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64))
    }
}

impl fmt::Debug for TimeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TimeSource").field(&self.read()).finish()
    }
}

/// The limits of an endpoint. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Client connections at the same time. Default 4096.
    pub client_connections: usize,
    /// Handshakes at the same time. Beyond half of this number, callers must first prove their
    /// address. Default 256.
    pub handshakes: usize,
    /// Requests of one client connection that wait for their answers. Default
    /// [`duet_proto::limits::IN_FLIGHT`].
    pub in_flight: usize,
    /// Answers of one client connection, queued and expected, above which the node reads no further
    /// request. Default 32 MiB.
    pub answers: usize,
    /// Queued answers of one client connection above which the node closes it. Default 256 MiB.
    pub answers_hard: usize,
    /// Memory for the requests of all clients that are too large for the shared stream. Default 512
    /// MiB.
    pub big_requests: usize,
    /// Messages that are queued for one peer in one flow. A single frame may be larger. Default 8
    /// MiB.
    pub lane: usize,
    /// Silence after which a connection ends. Default 5 s.
    pub idle: Duration,
    /// Silence after which a keep-alive packet is sent. Default 1 s.
    pub keep_alive: Duration,
    /// The time for a handshake, including the greetings. Default 3 s.
    pub handshake: Duration,
    /// The longest time between two checks of a connection's certificates. A client opens a new connection in time, so
    /// nothing is lost. Peers keep their connection until a certificate changes. Default 50 s.
    pub max_age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            client_connections: 4096,
            handshakes: 256,
            in_flight: duet_proto::limits::IN_FLIGHT,
            answers: 32 << 20,
            answers_hard: 256 << 20,
            big_requests: 512 << 20,
            lane: 8 << 20,
            idle: Duration::from_secs(5),
            keep_alive: Duration::from_secs(1),
            handshake: Duration::from_secs(3),
            max_age: Duration::from_secs(50),
        }
    }
}

impl Limits {
    /// Returns the limits for the connection of a site. Its link may be metered, so an idle one sends only enough to keep a NAT
    /// open. A node ends such a connection at once if its key is revoked.
    #[must_use]
    pub fn for_sites(self) -> Limits {
        let max_age = Duration::from_secs(12 * 3600);
        Limits { idle: Duration::from_secs(80), keep_alive: Duration::from_secs(25), max_age, ..self }
    }
}

/// The beginning of a site's first connection id. A node must choose the idle time before it knows the client.
pub(crate) const SITE_MARK: &[u8; 8] = b"duetsite";

/// Returns quinn's settings for one side of a site's connection. Only the site sends keep-alives, and no side probes the path.
pub(crate) fn quiet_transport(limits: &Limits, is_site: bool) -> Arc<TransportConfig> {
    let limits = limits.for_sites();
    let mut config = usual_transport(&limits, false);
    config.keep_alive_interval(is_site.then_some(limits.keep_alive)).mtu_discovery_config(None);
    Arc::new(config)
}

/// One-way streams that each side of a new connection may have open. They carry flows, or large frames.
pub(crate) const STREAMS: u32 = 16;
/// The flow-control window of each stream.
const STREAM_WINDOW: u32 = 4 << 20;
/// The flow-control window of a new connection.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// Received signals of a connection that nobody has read yet, in bytes. Beyond that, the oldest are
/// dropped.
const SIGNALS: usize = 16 << 10;
/// The largest datagram. quinn finds by probing whether the path takes it, as loopback does. quinn
/// hands the kernel up to ten datagrams in one call, which takes less than 64 KiB. Above 6550
/// bytes, every full batch would be lost.
const DATAGRAM: u16 = 6500;

const _: () = assert!(DATAGRAM as usize * 10 <= 65_507, "ten datagrams fit one call");

/// Gives the connection of a peer room for so many streams. Its windows exceed those of all streams together, so that a
/// full stream never stops another one.
pub(crate) fn allow_streams(connection: &quinn::Connection, streams: usize) {
    let window = (streams as u32 + 1) * STREAM_WINDOW;
    connection.set_max_concurrent_uni_streams((streams as u32 + STREAMS).into());
    connection.set_receive_window(window.into());
    connection.set_send_window(window.into());
}

/// Returns quinn's settings. By default, quinn leaves some of them unlimited. `signals` says whether
/// this side accepts datagrams.
pub(crate) fn transport(limits: &Limits, signals: bool) -> Arc<TransportConfig> {
    Arc::new(usual_transport(limits, signals))
}

fn usual_transport(limits: &Limits, signals: bool) -> TransportConfig {
    let mut config = TransportConfig::default();
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM);
    let idle = IdleTimeout::try_from(limits.idle).unwrap_or_else(|_| VarInt::from_u32(5000).into());
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(limits.keep_alive))
        .congestion_controller_factory(Arc::new(crate::congestion::Factory))
        .initial_rtt(Duration::from_millis(50))
        .mtu_discovery_config(Some(mtu))
        .datagram_receive_buffer_size(signals.then_some(SIGNALS));
    config
}

/// Returns the settings of a socket. A node signs stateless resets with the key `resets`. After a
/// restart, it does not know its earlier connections. With the same key it can reset them, so the
/// other ends need not wait for the idle timeout.
pub(crate) fn endpoint(seed: Option<u64>, resets: Option<Arc<dyn HmacKey>>) -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM).ok();
    if let Some(key) = resets {
        config.reset_key(key);
    }
    let Some(seed) = seed else {
        // quinn's own ids depend on the start of the process, so a node would not reset earlier
        // connections.
        config.cid_generator(|| Box::new(Ids(ChaCha8Rng::from_rng(&mut rand::rng()))));
        return config;
    };
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut bytes = [0; 32];
    random.fill_bytes(&mut bytes);
    config.rng_seed(Some(bytes));
    let ids = random.next_u64();
    config.cid_generator(move || Box::new(Ids(ChaCha8Rng::seed_from_u64(ids))));
    config
}

/// Random connection ids.
struct Ids(ChaCha8Rng);

impl ConnectionIdGenerator for Ids {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        let mut id = [0; 8];
        self.0.fill_bytes(&mut id);
        quinn::ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Returns a random generator from a seed, or from the system.
pub(crate) fn random(seed: Option<u64>, stream: u64) -> ChaCha8Rng {
    let mut random = ChaCha8Rng::seed_from_u64(seed.unwrap_or_else(|| rand::rng().next_u64()));
    random.set_stream(stream);
    random
}
