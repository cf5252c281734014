//! A simulated network: the real quinn and rustls, with queues in memory as sockets.
//!
//! Time comes from tokio, and the simulation keeps it paused. All choices (loss, delay, order,
//! duplicates) come from one seed. With one thread, and with a seed for each endpoint
//! ([`Config::rng_seed`](crate::Config)), the same seed gives the same packets: the same times,
//! addresses, sizes and fates. [`SimNet::fingerprint`] proves it. The ciphertext differs, because
//! TLS takes its keys from the system. So nothing here may depend on the bytes of a packet, and
//! signatures must have a fixed size.
//!
//! ```text
//!   quinn ── try_send ──► fate(seed) ──► due times ──► the receiver's queue ──► poll_recv ── quinn
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::{BoxFuture, Network};

/// Datagrams that can wait at one socket. Further ones are lost, as in a kernel.
const QUEUE: usize = 16_384;
/// The largest datagram that passes a bottleneck: that of Ethernet.
const ETHERNET: usize = 1472;
/// The first port for sockets that request port 0.
const FIRST_PORT: u16 = 40_000;

/// The behaviour of the network from one host to another. Probabilities are from 0 to 1.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    /// The time that a packet travels, drawn for each. So packets can overtake each other.
    pub delay: Range<Duration>,
    /// The probability that a packet is lost.
    pub loss: f64,
    /// The probability that a packet arrives twice. The second copy has a delay of its own.
    pub duplicate: f64,
    /// The probability that a packet is delayed by up to [`Link::HELD_BACK`] more, so that others
    /// overtake it.
    pub reorder: f64,
    /// The limit of the bandwidth, if there is one.
    pub bottleneck: Option<Bottleneck>,
}

/// The narrowest part of a link, with the queue before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bottleneck {
    /// The bandwidth.
    pub bits_per_second: u64,
    /// The longest wait in the queue. Packets that find it full are lost.
    pub queue: Duration,
}

impl Link {
    /// The greatest additional delay of a reordered packet.
    pub const HELD_BACK: Duration = Duration::from_millis(50);

    /// A local network without faults: one millisecond in each direction.
    pub const CALM: Link = Link {
        delay: Duration::from_millis(1)..Duration::from_millis(2),
        loss: 0.0,
        duplicate: 0.0,
        reorder: 0.0,
        bottleneck: None,
    };

    /// Returns a link between two sites. Its queue holds the traffic of one round trip.
    #[must_use]
    pub fn distant(round_trip: Duration, loss: f64, megabits: u64) -> Link {
        let bottleneck = Some(Bottleneck { bits_per_second: megabits * 1_000_000, queue: round_trip });
        Link { delay: round_trip / 2..round_trip / 2, loss, bottleneck, ..Link::CALM }
    }
}

impl Default for Link {
    fn default() -> Self {
        Link::CALM
    }
}

/// The fate of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// It arrives.
    Sent,
    /// It arrives twice.
    Doubled,
    /// It is lost by chance.
    Lost,
    /// It is lost to a partition.
    Blocked,
    /// There is no socket at the address, a queue is full, or the packet is too large for a bottleneck.
    Dropped,
}

/// A packet without its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// When it was sent, counted from the start of the network.
    pub at: Duration,
    /// The sender.
    pub from: SocketAddr,
    /// The receiver.
    pub to: SocketAddr,
    /// Its size in bytes.
    pub size: usize,
    /// Its fate.
    pub fate: Fate,
}

/// A network in memory. It is cheap to clone, and all clones are the same network.
#[derive(Clone)]
pub struct SimNet(Arc<Mutex<World>>);

struct World {
    random: ChaCha8Rng,
    began: Instant,
    link: Link,
    links: BTreeMap<(IpAddr, IpAddr), Link>,
    blocked: BTreeSet<(IpAddr, IpAddr)>,
    /// When each bottleneck will have passed on its last packet.
    busy: BTreeMap<(IpAddr, IpAddr), Instant>,
    names: BTreeMap<String, Vec<IpAddr>>,
    sockets: BTreeMap<SocketAddr, Inbox>,
    /// Counts sockets and datagrams, to order datagrams that arrive at the same time.
    serial: u64,
    packets: u64,
    fingerprint: u64,
    record: Option<Vec<Packet>>,
}

/// The queue of a socket.
struct Inbox {
    /// The number of the socket, as a later one can have the same address.
    serial: u64,
    due: BTreeMap<(Instant, u64), Datagram>,
    waker: Option<Waker>,
}

struct Datagram {
    from: SocketAddr,
    bytes: Vec<u8>,
}

impl fmt::Debug for SimNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimNet").field("packets", &self.world().packets).finish_non_exhaustive()
    }
}

impl SimNet {
    /// Creates an empty network that takes all choices from `seed`. This needs a tokio runtime with
    /// paused time.
    #[must_use]
    pub fn new(seed: u64) -> SimNet {
        SimNet(Arc::new(Mutex::new(World {
            random: ChaCha8Rng::seed_from_u64(seed),
            began: Instant::now(),
            link: Link::CALM,
            links: BTreeMap::new(),
            blocked: BTreeSet::new(),
            busy: BTreeMap::new(),
            names: BTreeMap::new(),
            sockets: BTreeMap::new(),
            serial: 0,
            packets: 0,
            fingerprint: 0xcbf2_9ce4_8422_2325,
            record: None,
        })))
    }

    /// Returns the network for a host. Its sockets get this address.
    #[must_use]
    pub fn host(&self, address: IpAddr) -> SimHost {
        SimHost { net: self.clone(), address }
    }

    /// Sets the behaviour between hosts that have no link of their own.
    pub fn set_default(&self, link: Link) {
        self.world().link = link;
    }

    /// Sets the behaviour from one host to another. `None` restores the default.
    pub fn set_link(&self, from: IpAddr, to: IpAddr, link: Option<Link>) {
        match link {
            Some(link) => self.world().links.insert((from, to), link),
            None => self.world().links.remove(&(from, to)),
        };
    }

    /// Sets the hosts of a name. A name without hosts is not found.
    pub fn set_name(&self, name: &str, hosts: &[IpAddr]) {
        self.world().names.insert(name.into(), hosts.into());
    }

    /// Loses all packets from one host to another, but not in the other direction.
    pub fn block(&self, from: IpAddr, to: IpAddr) {
        self.world().blocked.insert((from, to));
    }

    /// Undoes [`SimNet::block`].
    pub fn unblock(&self, from: IpAddr, to: IpAddr) {
        self.world().blocked.remove(&(from, to));
    }

    /// Loses all packets between the hosts of `left` and those of `right`.
    pub fn partition(&self, left: &[IpAddr], right: &[IpAddr]) {
        let mut world = self.world();
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            world.blocked.extend([(a, b), (b, a)]);
        }
    }

    /// Undoes all blocks and partitions.
    pub fn heal(&self) {
        self.world().blocked.clear();
    }

    /// Closes all sockets of a host, as a crash of its machine does. Packets that wait there or
    /// arrive later are lost, and endpoints on these sockets fail. The host can open new sockets.
    pub fn crash(&self, host: IpAddr) {
        let mut world = self.world();
        let gone: Vec<_> = world.sockets.keys().filter(|address| address.ip() == host).copied().collect();
        for waker in gone.iter().filter_map(|address| world.sockets.remove(address)?.waker).collect::<Vec<_>>() {
            waker.wake();
        }
    }

    /// Returns a number that depends on all packets so far: their times, addresses, sizes and
    /// fates.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.world().fingerprint
    }

    /// Returns the number of packets so far.
    #[must_use]
    pub fn packets(&self) -> u64 {
        self.world().packets
    }

    /// Starts to record packets for [`SimNet::trace`].
    pub fn record(&self) {
        self.world().record.get_or_insert_default();
    }

    /// Returns the packets since [`SimNet::record`].
    #[must_use]
    pub fn trace(&self) -> Vec<Packet> {
        self.world().record.clone().unwrap_or_default()
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock()
    }
}

impl World {
    fn send(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let ends = (from.ip(), to.ip());
        let link = self.links.get(&ends).unwrap_or(&self.link).clone();
        // Each packet takes the same number of random values, so that one setting does not change
        // the effect of others.
        let [lost, doubled, held] = [(); 3].map(|()| self.random.random::<f64>());
        let delays = [(); 2].map(|()| between(&link.delay, self.random.random()));
        let late = Link::HELD_BACK.mul_f64(self.random.random());
        let now = Instant::now();
        let leaves = link.bottleneck.map_or(Some(now), |bottleneck| self.pass(ends, bottleneck, bytes.len(), now));
        let fate = if self.blocked.contains(&ends) {
            Fate::Blocked
        } else if lost < link.loss {
            Fate::Lost
        } else if leaves.is_none() || self.sockets.get(&to).is_none_or(|inbox| inbox.due.len() + 2 > QUEUE) {
            Fate::Dropped
        } else if doubled < link.duplicate {
            Fate::Doubled
        } else {
            Fate::Sent
        };
        self.note(Packet { at: now - self.began, from, to, size: bytes.len(), fate });
        let copies = match fate {
            Fate::Sent => 1,
            Fate::Doubled => 2,
            Fate::Lost | Fate::Blocked | Fate::Dropped => 0,
        };
        let Some(inbox) = self.sockets.get_mut(&to).filter(|_| copies > 0) else { return };
        for delay in &delays[..copies] {
            let late = if held < link.reorder { late } else { Duration::ZERO };
            self.serial += 1;
            inbox.due.insert(
                (leaves.unwrap_or(now) + *delay + late, self.serial),
                Datagram { from, bytes: bytes.to_vec() },
            );
        }
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
    }

    /// Queues a packet at a bottleneck. Returns when it leaves, or `None` if it is lost there.
    fn pass(&mut self, ends: (IpAddr, IpAddr), at: Bottleneck, size: usize, now: Instant) -> Option<Instant> {
        let busy = self.busy.entry(ends).or_insert(now);
        if size > ETHERNET || *busy > now + at.queue {
            return None;
        }
        *busy = now.max(*busy) + Duration::from_nanos(size as u64 * 8_000_000_000 / at.bits_per_second.max(1));
        Some(*busy)
    }

    fn note(&mut self, packet: Packet) {
        self.packets += 1;
        let port = |address: &SocketAddr| u64::from(address.port());
        let host = |address: &SocketAddr| match address.ip() {
            IpAddr::V4(ip) => u64::from(u32::from(ip)),
            IpAddr::V6(ip) => u128::from(ip) as u64 ^ (u128::from(ip) >> 64) as u64,
        };
        let from = &packet.from;
        let to = &packet.to;
        let at = u64::try_from(packet.at.as_nanos()).unwrap_or(u64::MAX);
        let words = [at, host(from), port(from), host(to), port(to), packet.size as u64, packet.fate as u64];
        for byte in words.iter().flat_map(|word| word.to_le_bytes()) {
            // FNV-1a.
            self.fingerprint = (self.fingerprint ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if let Some(record) = &mut self.record {
            record.push(packet);
        }
    }

    fn look_up(&self, address: &str) -> Option<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Some(vec![address]);
        }
        let (name, port) = address.rsplit_once(':')?;
        let port = port.parse().ok()?;
        let hosts = self.names.get(name).filter(|hosts| !hosts.is_empty())?;
        Some(hosts.iter().map(|host| SocketAddr::new(*host, port)).collect())
    }

    fn bind(&mut self, address: SocketAddr) -> io::Result<(SocketAddr, u64)> {
        let mut address = address;
        if address.port() == 0 {
            let free = (FIRST_PORT..=u16::MAX).find(|port| {
                address.set_port(*port);
                !self.sockets.contains_key(&address)
            });
            free.ok_or(io::ErrorKind::AddrInUse)?;
        } else if self.sockets.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.serial += 1;
        let serial = self.serial;
        self.sockets.insert(address, Inbox { serial, due: BTreeMap::new(), waker: None });
        Ok((address, serial))
    }
}

fn between(range: &Range<Duration>, chance: f64) -> Duration {
    range.start + range.end.saturating_sub(range.start).mul_f64(chance)
}

/// A host of a [`SimNet`].
#[derive(Clone, Debug)]
pub struct SimHost {
    net: SimNet,
    address: IpAddr,
}

impl SimHost {
    /// Returns the address of the host.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns the network of the host.
    #[must_use]
    pub fn net(&self) -> &SimNet {
        &self.net
    }
}

impl Network for SimHost {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let mine = address.ip().is_unspecified() && address.is_ipv4() == self.address.is_ipv4();
        if !mine && address.ip() != self.address {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let (address, serial) = self.net.world().bind(SocketAddr::new(self.address, address.port()))?;
        let timer = Mutex::new(Box::pin(sleep_until(Instant::now())));
        Ok(Arc::new(SimSocket { net: self.net.clone(), address, serial, timer }))
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        let found = self.net.world().look_up(address).ok_or(io::ErrorKind::NotFound.into());
        Box::pin(std::future::ready(found))
    }
}

struct SimSocket {
    net: SimNet,
    address: SocketAddr,
    serial: u64,
    timer: Mutex<Pin<Box<Sleep>>>,
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimSocket").field(&self.address).finish()
    }
}

impl SimSocket {
    /// Returns whether the socket still exists.
    fn is_open(&self, world: &World) -> bool {
        world.sockets.get(&self.address).is_some_and(|inbox| inbox.serial == self.serial)
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        let mut world = self.net.world();
        if self.is_open(&world) {
            world.sockets.remove(&self.address);
        }
    }
}

impl AsyncUdpSocket for SimSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut world = self.net.world();
        if !self.is_open(&world) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for datagram in transmit.contents.chunks(size) {
            world.send(self.address, transmit.destination, datagram);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut world = self.net.world();
            if !self.is_open(&world) {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            }
            let Some(inbox) = world.sockets.get_mut(&self.address) else { return Poll::Pending };
            let now = Instant::now();
            let mut count = 0;
            while count < bufs.len().min(meta.len()) {
                let Some(first) = inbox.due.first_entry().filter(|first| first.key().0 <= now) else { break };
                let Datagram { from, bytes } = first.remove();
                let size = bytes.len().min(bufs[count].len());
                bufs[count][..size].copy_from_slice(&bytes[..size]);
                meta[count] =
                    RecvMeta { addr: from, len: size, stride: size, ecn: None, dst_ip: Some(self.address.ip()) };
                count += 1;
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            inbox.waker = Some(cx.waker().clone());
            let Some(((due, _), _)) = inbox.due.first_key_value() else { return Poll::Pending };
            let due = *due;
            drop(world);
            let mut timer = self.timer.lock();
            timer.as_mut().reset(due);
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
