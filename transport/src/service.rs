//! The node's side of connections with clients. Requests and answers share one stream in each
//! direction, and each large frame has a stream of its own.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU32, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    Role,
    founding::GreetingFields,
    frame::{self, Hello, Welcome},
    limits::{self, CLIENT_FRAME, INLINE_VALUE},
    recovery::Generation,
};
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, SendStream};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, SetOnce, mpsc, oneshot},
    task::JoinSet,
    time::{Instant, Sleep, sleep, sleep_until, timeout},
};

use crate::{
    Identity, Limits, Principal, Refusal, TimeSource, config,
    stats::{Counters, add},
    wire::{FrameReader, Outbox, UNMARKED, write_frame},
};

/// The largest greeting, in bytes.
pub(crate) const MAX_GREETING: usize = 1024;
/// More than the connections that can be open, or closing.
const SLOTS: u32 = 1 << 20;
/// One connection may use this part of the memory for large requests: an eighth.
const LARGE_SHARES: usize = 8;
/// The time for each part of a large frame, its length and its body, to arrive.
const LARGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for the last frames of a closing connection to arrive.
pub(crate) const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a stopping node still reads requests of a client that does not leave.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A client acknowledges the request to leave within a few round trips and this time. Otherwise its
/// process has ended without closing the connection.
const SILENCE: Duration = Duration::from_millis(400);

/// The state that all client connections of an endpoint share.
#[derive(Debug)]
pub(crate) struct ClientService {
    limits: Limits,
    /// One permit for each connection, until its last answer was sent.
    slots: Arc<Semaphore>,
    /// One permit for each KiB of large requests.
    large: Arc<Semaphore>,
    random: Mutex<ChaCha8Rng>,
    counters: Arc<Counters>,
    registry: Arc<Registry>,
    clock: TimeSource,
}

/// All open connections, so that the endpoint can close those of a revoked certificate, and ask all
/// clients to leave. They are numbered by arrival: an order by address would differ between two runs of a simulation.
#[derive(Debug, Default)]
struct Registry(Mutex<BTreeMap<usize, Registered>>, AtomicUsize);

#[derive(Debug)]
struct Registered {
    principal: Principal,
    connection: Connection,
    flow: Arc<FlowControl>,
    /// Dropped to tell the [`ClientConnection`] that the node stops.
    stay: Option<oneshot::Sender<()>>,
    /// Dropped to tell it that the time in its greeting no longer holds.
    greeting: Option<oneshot::Sender<()>>,
}

impl Registry {
    /// Adds a connection, and returns its number. At the limit, it replaces the latest connection of the client with the most.
    fn add(&self, registered: Registered, limit: usize) -> Result<usize, Refusal> {
        let mut all = self.lock();
        if all.len() >= limit {
            let number = displaced(&all, &registered.principal).ok_or(Refusal::TooMany)?;
            all.remove(&number).inspect(|other| Refusal::TooMany.close(&other.connection));
        }
        let number = self.1.fetch_add(1, Relaxed);
        all.insert(number, registered);
        Ok(number)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Registered>> {
        self.0.lock()
    }
}

/// Returns the connection that must make room for a new one. Administrators and nodes get their first connections even
/// if every other client has only one.
fn displaced(all: &BTreeMap<usize, Registered>, new: &Principal) -> Option<usize> {
    const RESERVED: usize = 4;
    let reserved = |principal: &Principal| {
        if matches!(principal, Principal::Client { role: Role::Client | Role::Site, .. }) { 0 } else { RESERVED }
    };
    // For each client, the number of its connections, and the latest one.
    let mut held = std::collections::HashMap::new();
    for (number, Registered { principal, .. }) in all {
        let (count, latest) = held.entry(principal).or_insert((0, 0));
        *count += 1;
        *latest = *number;
    }
    let beyond = |principal, count: usize| count.saturating_sub(reserved(principal));
    let own = beyond(new, held.get(new).map_or(0, |(count, _)| *count) + 1);
    let (most, latest) =
        held.iter().map(|(principal, (count, latest))| (beyond(principal, *count), *latest)).max()?;
    (most > own).then_some(latest)
}

impl ClientService {
    pub(crate) fn new(
        limits: Limits,
        seed: Option<u64>,
        counters: Arc<Counters>,
        clock: TimeSource,
    ) -> ClientService {
        ClientService {
            limits,
            slots: Arc::new(Semaphore::new(SLOTS as usize)),
            large: memory(limits.big_requests),
            random: config::random(seed, u64::MAX).into(),
            counters,
            registry: Arc::default(),
            clock,
        }
    }

    /// Returns when the client of a new connection is asked to leave it. The time is random, so
    /// that clients that connected together do not leave together.
    fn goodbye_time(&self, now: Instant, max_age: Duration) -> Instant {
        let mut random = self.random.lock();
        now + max_age.mul_f64(random.random_range(0.6..0.7))
    }

    /// Returns all open connections.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        self.registry.lock().values().map(|registered| registered.connection.clone()).collect()
    }

    /// Asks all clients to leave, because the node stops. It serves each of them until it has left,
    /// or until [`LEAVE_TIMEOUT`].
    pub(crate) fn ask_all_to_leave(&self) {
        for registered in self.registry.lock().values_mut() {
            registered.flow.end.store(Refusal::Stopping as u32, SeqCst);
            registered.stay = None;
        }
    }

    /// Asks all clients to replace their connections now, as they would because of their age.
    pub(crate) fn ask_all_to_reconnect(&self) {
        self.registry.lock().values_mut().for_each(|registered| registered.greeting = None);
    }

    /// Waits until all connections have ended.
    pub(crate) async fn all_left(&self) {
        self.slots.acquire_many(SLOTS).await.ok();
    }
}

/// The slot of a connection, until its last answer was sent.
#[derive(Debug)]
struct ConnectionSlot {
    connection: Connection,
    counters: Arc<Counters>,
    registry: Arc<Registry>,
    number: usize,
    _slot: OwnedSemaphorePermit,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.counters.clients.fetch_sub(1, Relaxed);
        self.registry.lock().remove(&self.number);
    }
}

/// A connected client. Dropping it stops reading requests. Outstanding answers are still sent.
#[derive(Debug)]
pub struct ClientConnection {
    /// The identity in its certificate.
    pub identity: Identity,
    /// Its address.
    pub remote: SocketAddr,
    reader: FrameReader,
    large: mpsc::Receiver<Request>,
    /// When the client is asked to leave. `None` afterwards.
    goodbye: Option<Instant>,
    ends: Instant,
    /// Stays set between requests, because its time seldom changes.
    timer: Pin<Box<Sleep>>,
    /// Whether the client has ended the shared stream. Large frames may still arrive.
    stream_ended: bool,
    /// Closed when the node stops.
    stay: oneshot::Receiver<()>,
    /// Closed when the client needs a new greeting.
    greeting: oneshot::Receiver<()>,
    /// When the client must have answered the request to leave, and how many datagrams had arrived
    /// before it.
    sign_of_life: Option<(Instant, u64)>,
    queue: Arc<AnswerQueue>,
}

/// A request, with the sender for its answer.
#[derive(Debug)]
pub struct Incoming {
    /// The body of its frame.
    pub body: Bytes,
    /// Whether the client withdrew the request before it had arrived. The body is then incomplete,
    /// and the answer must say that nothing was done.
    pub withdrawn: bool,
    /// Sends the answer.
    pub reply: ReplySender,
}

/// Sends the answer to one request. If it is dropped, the client gets no answer.
#[derive(Debug)]
pub struct ReplySender {
    queue: Arc<AnswerQueue>,
    held: bool,
    _memory: Option<Memory>,
}

/// The sending side of a connection. Its [`ClientConnection`] and all outstanding answers share it.
#[derive(Debug)]
struct AnswerQueue {
    connection: Connection,
    limits: Limits,
    small: Arc<Outbox>,
    large: mpsc::UnboundedSender<Bytes>,
    flow: Arc<FlowControl>,
    /// Whether all answers are due, because the client leaves. A `watch` channel would wake the held requests in a random
    /// order, and a simulation could not be repeated.
    leaving: SetOnce<()>,
    counters: Arc<Counters>,
    /// Dropped with the queue, to tell the writer that no further answer will come.
    _more: oneshot::Sender<()>,
}

/// The load of a connection, which decides whether its reader must wait.
#[derive(Debug, Default)]
struct FlowControl {
    in_flight: AtomicUsize,
    held: AtomicUsize,
    large_bytes: AtomicUsize,
    /// The usual size of an answer: a moving average over about eight.
    usual: AtomicUsize,
    waiting: AtomicBool,
    room: Notify,
    /// The [`Refusal`] to close with, as its code.
    end: AtomicU32,
}

impl FlowControl {
    fn eased(&self) {
        if self.waiting.swap(false, SeqCst) {
            self.room.notify_one();
        }
    }
}

impl ReplySender {
    /// Queues the answer, and returns at once. Queued answers are written together.
    pub fn send(self, body: Bytes) {
        self.queue.answer(body);
    }

    /// Says that the request waits for an event, and may do so for long. The connection then does not
    /// count it among the requests that are under way. Returns `false` if the client already has
    /// [`limits::HELD_REQUESTS`] such requests on this connection.
    pub fn hold(&mut self) -> bool {
        let flow = &self.queue.flow;
        if flow.held.fetch_add(1, SeqCst) >= limits::HELD_REQUESTS {
            flow.held.fetch_sub(1, SeqCst);
            return false;
        }
        self.held = true;
        flow.in_flight.fetch_sub(1, SeqCst);
        flow.eased();
        true
    }

    /// Returns when a held request must be answered, because its client leaves.
    pub async fn due(&self) {
        self.queue.leaving.wait().await;
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        let flow = &self.queue.flow;
        let count = if self.held { &flow.held } else { &flow.in_flight };
        count.fetch_sub(1, SeqCst);
        flow.eased();
    }
}

impl AnswerQueue {
    fn answer(&self, body: Bytes) {
        let flow = &self.flow;
        let usual = flow.usual.load(Relaxed);
        flow.usual.store(usual - usual / 8 + body.len() / 8, Relaxed);
        let waiting = if body.len() > INLINE_VALUE {
            let before = flow.large_bytes.fetch_add(body.len(), SeqCst);
            self.large.send(body).ok();
            before
        } else {
            self.small.push(&body, usize::MAX).map_or(0, |queued| queued.waiting)
        };
        if waiting > self.limits.answers_hard {
            self.end(Refusal::TooSlow);
        }
    }

    fn has_room(&self) -> bool {
        let flow = &self.flow;
        let in_flight = flow.in_flight.load(SeqCst);
        let queued = self.small.bytes() + flow.large_bytes.load(SeqCst);
        in_flight < self.limits.in_flight
            && (in_flight == 0 || queued + in_flight * flow.usual.load(Relaxed) < self.limits.answers)
            && queued < self.limits.answers
    }

    fn end(&self, refusal: Refusal) {
        if self.connection.close_reason().is_none() {
            tracing::warn!(
                remote = %self.connection.remote_address(), reason = refusal.label(),
                "closed the connection of a client: {refusal}"
            );
            self.counters.refused(refusal);
            refusal.close(&self.connection);
        }
    }
}

impl Drop for AnswerQueue {
    fn drop(&mut self) {
        self.small.close();
    }
}

impl ClientConnection {
    /// Returns the certificates that the client has shown, its own first.
    #[must_use]
    pub fn certificates(&self) -> Arc<[Bytes]> {
        let chain = crate::tls::remote_certificates(&self.queue.connection);
        chain.iter().map(|der| Bytes::copy_from_slice(der)).collect()
    }

    /// Returns the next request, or `None` at the end of the connection. It stops reading while too
    /// many requests are under way, or too many answers wait for the client. QUIC's flow control
    /// then slows the client down.
    ///
    /// This is safe to cancel.
    pub async fn next(&mut self) -> Option<Incoming> {
        let next = self.read().await;
        if !matches!(next, Ok(Some(_))) {
            self.queue.leaving.set(()).ok();
        }
        match next {
            Ok(Some(Request { body, memory, withdrawn })) => {
                self.queue.flow.in_flight.fetch_add(1, SeqCst);
                add(&self.queue.counters.requests, 1);
                Some(Incoming {
                    body,
                    withdrawn,
                    reply: ReplySender { queue: self.queue.clone(), held: false, _memory: memory },
                })
            }
            Ok(None) => None,
            Err(refusal) => {
                self.queue.end(refusal);
                None
            }
        }
    }

    async fn read(&mut self) -> Result<Option<Request>, Refusal> {
        loop {
            let room = self.queue.has_room() || {
                self.queue.flow.waiting.store(true, SeqCst);
                self.queue.has_room()
            };
            if room {
                if let Ok(large) = self.large.try_recv() {
                    return Ok(Some(large));
                }
                if let Some(body) = self.reader.ready()? {
                    return Ok(Some(Request::small(body)));
                }
            }
            // This runs for each batch of requests, so it also ends the connection of a client that
            // never pauses or never reads.
            let Some(wake) = self.age() else { return Ok(None) };
            if self.timer.deadline() != wake {
                self.timer.as_mut().reset(wake);
            }
            tokio::select! {
                biased;
                _ = &mut self.stay, if !self.stay.is_terminated() => self.ask_to_leave(),
                _ = &mut self.greeting, if !self.greeting.is_terminated() => {
                    self.goodbye = self.goodbye.map(|_| Instant::now());
                }
                () = self.queue.flow.room.notified(), if !room => (),
                body = self.reader.next(), if room && !self.stream_ended => match body? {
                    Some(body) => return Ok(Some(Request::small(body))),
                    None => {
                        self.stream_ended = true;
                        self.queue.leaving.set(()).ok();
                    }
                },
                Some(large) = self.large.recv(), if room => return Ok(Some(large)),
                _ = self.queue.connection.closed(), if !room || self.stream_ended => return Ok(None),
                () = &mut self.timer => (),
            }
        }
    }

    /// Asks the client to leave now, because the node stops.
    fn ask_to_leave(&mut self) {
        let now = Instant::now();
        let connection = &self.queue.connection;
        self.queue.leaving.set(()).ok();
        self.goodbye = None;
        self.ends = self.ends.min(now + LEAVE_TIMEOUT);
        self.sign_of_life = Some((now + SILENCE + 4 * connection.rtt(), connection.stats().udp_rx.datagrams));
        // Asking twice means that the node stops, so the client does not try to connect to it
        // again.
        for _ in 0..2 {
            self.queue.small.push(&Bytes::new(), usize::MAX).ok();
        }
    }

    /// Asks the client to leave when it is time. Returns when to call this again, or `None` if the
    /// connection has reached its greatest age.
    ///
    /// The node still reads everything that the client has sent before it left, so nothing is lost.
    fn age(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if now >= self.ends {
            // If the node stops, that remains the reason.
            let end = &self.queue.flow.end;
            end.compare_exchange(Refusal::Done as u32, Refusal::Aged as u32, SeqCst, SeqCst).ok();
            return None;
        }
        if self.goodbye.is_some_and(|at| now >= at) {
            self.goodbye = None;
            // An empty frame means goodbye. No message is empty.
            self.queue.small.push(&Bytes::new(), usize::MAX).ok();
        }
        if let Some((_, before)) = self.sign_of_life.take_if(|(at, _)| now >= *at)
            && self.queue.connection.stats().udp_rx.datagrams == before
        {
            // No answer can arrive there, so the stop need not wait for that.
            Refusal::Stopping.close(&self.queue.connection);
            return None;
        }
        let answer_due = self.sign_of_life.map_or(self.ends, |(at, _)| at.min(self.ends));
        Some(self.goodbye.unwrap_or(answer_due))
    }
}

/// Exchanges greetings with a client whose certificate was checked.
pub(crate) async fn admit(
    service: &ClientService,
    connection: &Connection,
    identity: Identity,
    generation: &Generation,
    fields: &GreetingFields,
) -> Result<ClientConnection, Refusal> {
    let slot = service.slots.clone().try_acquire_owned().map_err(|_| Refusal::TooMany)?;
    let (mut send, receive) = connection.accept_bi().await.map_err(|_| Refusal::Interrupted)?;
    let mut reader = FrameReader::new(receive, MAX_GREETING);
    let hello = reader.next().await?.ok_or(Refusal::Malformed)?;
    let hello: Hello = frame::decode(&hello).map_err(|_| Refusal::Malformed)?;
    if hello.version != frame::VERSION {
        return Err(Refusal::Version);
    }
    let (now_ms, clock_steps) = service.clock.read();
    let welcome = Welcome { version: frame::VERSION, now_ms };
    let greeting = frame::encode(&(welcome, generation, GreetingFields { clock_steps, ..fields.clone() }));

    // Larger requests arrive on streams of their own, which have limited memory.
    reader.set_limit(INLINE_VALUE);
    let (large_out, large_answers) = mpsc::unbounded_channel();
    let (large_in, large) = mpsc::channel(1);
    let (more, no_more) = oneshot::channel();
    let queue = Arc::new(AnswerQueue {
        connection: connection.clone(),
        limits: service.limits,
        small: Arc::default(),
        large: large_out,
        flow: Arc::default(),
        leaving: SetOnce::new(),
        counters: service.counters.clone(),
        _more: more,
    });
    let (stay, told) = oneshot::channel();
    let (holds, outdated) = oneshot::channel();
    let registered = Registered {
        principal: identity.principal.clone(),
        connection: connection.clone(),
        flow: queue.flow.clone(),
        stay: Some(stay),
        greeting: Some(holds),
    };
    let number = service.registry.add(registered, service.limits.client_connections)?;
    add(&service.counters.clients, 1);
    let slot = ConnectionSlot {
        connection: connection.clone(),
        counters: service.counters.clone(),
        registry: service.registry.clone(),
        number,
        _slot: slot,
    };
    write_frame(&mut send, greeting).await.map_err(|_| Refusal::Interrupted)?;
    let began = Instant::now();
    let limits = if identity.role() == Some(Role::Site) { service.limits.for_sites() } else { service.limits };
    tokio::spawn(write(slot, send, queue.small.clone(), large_answers, queue.flow.clone(), no_more));
    let both = [memory(service.limits.big_requests / LARGE_SHARES), service.large.clone()];
    tokio::spawn(receive_large(connection.clone(), both, large_in, service.counters.clone()));
    Ok(ClientConnection {
        identity,
        remote: connection.remote_address(),
        reader,
        large,
        goodbye: Some(service.goodbye_time(began, limits.max_age)),
        ends: began + limits.max_age,
        timer: Box::pin(sleep_until(began)),
        stream_ended: false,
        stay: told,
        greeting: outdated,
        sign_of_life: None,
        queue,
    })
}

/// Sends all answers, and closes the connection when the last one has arrived. After `no_more`, a
/// client that does not read its answers has only [`LAST_FRAMES_TIMEOUT`].
async fn write(
    slot: ConnectionSlot,
    mut send: SendStream,
    small: Arc<Outbox>,
    mut large: mpsc::UnboundedReceiver<Bytes>,
    flow: Arc<FlowControl>,
    no_more: oneshot::Receiver<()>,
) {
    send.set_priority(1).ok();
    let large_frames = async {
        let mut arriving = JoinSet::new();
        while let Some(body) = large.recv().await {
            let size = body.len();
            match send_large(&slot.connection, body).await {
                Ok(stream) => arriving.spawn(stream.stopped()),
                Err(_) => break,
            };
            flow.large_bytes.fetch_sub(size, SeqCst);
            flow.eased();
            while arriving.try_join_next().is_some() {}
        }
        arriving
    };
    let paid = async {
        let (all_sent, mut arriving) =
            tokio::join!(small.pump(0, &mut send, UNMARKED, |_| flow.eased()), large_frames);
        if all_sent && send.finish().is_ok() {
            send.stopped().await.ok();
            while arriving.join_next().await.is_some() {}
        }
    };
    let patience = async {
        no_more.await.ok();
        sleep(LAST_FRAMES_TIMEOUT).await;
    };
    tokio::select! { biased; () = paid => (), () = patience => () }
    let end = flow.end.load(SeqCst);
    let refusal = Refusal::ALL.iter().copied().find(|r| *r as u32 == end).unwrap_or(Refusal::Done);
    refusal.close(&slot.connection);
}

/// Sends one frame on a stream of its own.
async fn send_large(connection: &Connection, body: Bytes) -> Result<SendStream, quinn::WriteError> {
    let mut stream = connection.open_uni().await.map_err(quinn::WriteError::ConnectionLost)?;
    write_frame(&mut stream, body).await?;
    stream.finish().ok();
    Ok(stream)
}

/// Returns a semaphore with one permit for each KiB. The largest frame always fits.
fn memory(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((bytes / 1024).max(CLIENT_FRAME / 1024 + 1)))
}

/// The memory of a large request: its part of the connection's memory, and of the memory of all.
type Memory = (OwnedSemaphorePermit, OwnedSemaphorePermit);

/// A request. It has memory if it arrived on a stream of its own.
#[derive(Debug)]
struct Request {
    body: Bytes,
    memory: Option<Memory>,
    withdrawn: bool,
}

impl Request {
    fn small(body: Bytes) -> Request {
        Request { body, memory: None, withdrawn: false }
    }
}

/// Receives frames that arrive on streams of their own, within the memory that all of them share.
/// One connection gets only a part of it, also if it never sends the frames that it has announced.
async fn receive_large(
    connection: Connection,
    memory: [Arc<Semaphore>; 2],
    into: mpsc::Sender<Request>,
    counters: Arc<Counters>,
) {
    while let Ok(stream) = connection.accept_uni().await {
        add(&counters.streams, 1);
        let connection = connection.clone();
        let memory = memory.clone();
        let into = into.clone();
        let counters = counters.clone();
        tokio::spawn(async move {
            let mut reader = FrameReader::new(stream, CLIENT_FRAME);
            let mut began = false;
            let taken = async {
                let Some(length) = in_time(reader.length()).await? else { return Ok(None) };
                began = true;
                let permits = u32::try_from(length / 1024 + 1).unwrap_or(u32::MAX);
                // Waiting for other clients has no time limit. The memory is taken until the
                // request is complete.
                let [own, all] = memory;
                let both = async {
                    Some((own.acquire_many_owned(permits).await.ok()?, all.acquire_many_owned(permits).await.ok()?))
                };
                let permit = tokio::select! {
                    biased;
                    Some(permit) = both => permit,
                    _ = connection.closed() => return Ok(None),
                };
                let body = in_time(reader.next()).await?;
                Ok(body.map(|body| Request { body, memory: Some(permit), withdrawn: false }))
            };
            let refusal = match taken.await {
                Ok(Some(request)) => return drop(into.send(request).await),
                // The client has reset the stream, or has disconnected.
                Ok(None) if began => {
                    return drop(into.send(Request { body: reader.partial(), memory: None, withdrawn: true }).await);
                }
                Ok(None) => return,
                Err(refusal) => refusal,
            };
            counters.refused(refusal);
            refusal.close(&connection);
        });
    }
}

/// Limits the time for a part of a large frame.
async fn in_time<T>(part: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    timeout(LARGE_TIMEOUT, part).await.unwrap_or(Err(Refusal::Timeout))
}
