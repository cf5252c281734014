//! One connection to a node, and the requests on it that wait for their answers.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{ClockSteps, DataRequest, Error, Hlc, NodeId, Request, Response, StampWindow, frame, wire};
use duet_transport::{Connection, Departure, NotSent, Room};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use crate::{
    local::{LocalCall, LocalNode},
    unsettled::StampLimit,
};

/// How long a silent node stays suspect. The transport closes a dead connection in less time, so
/// afterwards the connection is either closed or deserves another chance.
const SUSPECT_TIME: Duration = Duration::from_secs(6);

/// Answers that are taken from the transport at a time.
const ANSWER_BATCH: usize = 64;

/// The first limit for the time until a node stamps an eventual write. It doubles each time that it
/// was too short.
const STAMP_TIMEOUT_MS: u64 = 1000;
const MAX_STAMP_TIMEOUT_MS: u64 = 32_000;

/// The connection ended before the answer arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLost;

/// The answer to a request, if one arrived.
pub(crate) type Reply = Result<Response, ConnectionLost>;

/// A connection to a node. It carries many requests at once, and one task hands out the answers.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    link: Link,
    pending: Arc<PendingRequests>,
    /// The node, as its certificate says.
    pub(crate) node: NodeId,
    pub(crate) address: Arc<str>,
    clock: Mutex<NodeClock>,
    left: AtomicBool,
}

/// The way to a node.
#[derive(Debug)]
enum Link {
    Remote(Connection),
    /// The node is in this process.
    Local(Arc<dyn LocalNode>),
}

/// The time with which the node stamps writes, as its refusals report it.
#[derive(Clone, Copy, Debug)]
struct NodeClock {
    /// The time in the latest refusal, and when that arrived.
    reported: Option<(u64, Instant)>,
    stamp_timeout_ms: u64,
}

/// The requests that wait for their answers.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests(Mutex<PendingState>);

#[derive(Debug, Default)]
struct PendingState {
    last_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Reply>>,
    ended: bool,
    /// Set if a request has waited too long, until the next answer.
    suspect_until: Option<Instant>,
}

impl PendingRequests {
    fn with<T>(&self, f: impl FnOnce(&mut PendingState) -> T) -> T {
        f(&mut self.0.lock())
    }

    /// Gives an answer to its request, if that still waits. Returns `false` if the answer does not
    /// say to which request it belongs.
    fn hand_out(&self, body: &[u8]) -> bool {
        let (id, response) = match wire::decode_response(body) {
            Ok(decoded) => decoded,
            Err(error) => match frame::id_of(body) {
                Some(id) => (id, Response::Error(unreadable(&error))),
                None => return false,
            },
        };
        let answer = self.with(|state| {
            state.suspect_until = None;
            state.waiting.remove(&id)
        });
        if let Some(answer) = answer {
            answer.send(Ok(response)).ok();
        }
        true
    }
}

/// A request that waits for its answer. Dropping it withdraws the request if it has not left yet,
/// and ignores a late answer.
#[derive(Debug)]
pub(crate) enum PendingRequest {
    /// To another process.
    Remote {
        id: u64,
        pending: Arc<PendingRequests>,
        /// `None` if it was never sent.
        departure: Option<Departure>,
        reply: oneshot::Receiver<Reply>,
    },
    Local(LocalCall),
}

impl PendingRequest {
    /// Withdraws the request. Returns `false` if the node may have it already; the answer can then
    /// still arrive.
    pub(crate) fn withdraw(&self) -> bool {
        match self {
            PendingRequest::Remote { departure, .. } => departure.as_ref().is_none_or(Departure::withdraw),
            PendingRequest::Local(_) => false,
        }
    }

    /// Polls the answer.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Reply> {
        match self {
            PendingRequest::Remote { reply, .. } => {
                Pin::new(reply).poll(cx).map(|reply| reply.unwrap_or(Err(ConnectionLost)))
            }
            PendingRequest::Local(call) => call.poll(cx).map(Ok),
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        let PendingRequest::Remote { id, pending, .. } = self else { return };
        if pending.with(|state| state.waiting.remove(id)).is_some() {
            self.withdraw();
        }
    }
}

impl NodeConnection {
    /// Starts to hand out the answers that arrive on a connection.
    pub(crate) fn start(connection: Connection, node: NodeId, address: Arc<str>) -> NodeConnection {
        let pending: Arc<PendingRequests> = Arc::default();
        match connection.incoming() {
            Some(incoming) => drop(tokio::spawn(receive(incoming, EndGuard(pending.clone())))),
            None => pending.with(|state| state.ended = true),
        }
        NodeConnection::new(Link::Remote(connection), pending, node, address)
    }

    /// Returns the way to a node in this process.
    pub(crate) fn local(local: Arc<dyn LocalNode>, node: NodeId) -> NodeConnection {
        NodeConnection::new(Link::Local(local), Arc::default(), node, "this process".into())
    }

    fn new(link: Link, pending: Arc<PendingRequests>, node: NodeId, address: Arc<str>) -> NodeConnection {
        let clock = NodeClock { reported: None, stamp_timeout_ms: STAMP_TIMEOUT_MS }.into();
        NodeConnection { link, pending, node, address, clock, left: AtomicBool::new(false) }
    }

    /// Sends a request under a new id. `room` comes from [`NodeConnection::room`], if the caller
    /// had to wait for it.
    ///
    /// # Errors
    /// [`NotSent`] if the request was not sent and never will be.
    pub(crate) fn send(
        &self,
        request: &Request,
        timeout_ms: u32,
        room: Option<Room>,
    ) -> Result<PendingRequest, NotSent> {
        let connection = match &self.link {
            Link::Remote(connection) => connection,
            Link::Local(node) => {
                let timeout = Duration::from_millis(timeout_ms.into());
                return Ok(PendingRequest::Local(LocalCall::new(node, request.clone(), timeout)));
            }
        };
        let (answer, reply) = oneshot::channel();
        let id = self.pending.with(|state| {
            if state.ended {
                return Err(NotSent::Closed);
            }
            state.last_id += 1;
            state.waiting.insert(state.last_id, answer);
            Ok(state.last_id)
        })?;
        let pending = |departure| PendingRequest::Remote { id, pending: self.pending.clone(), departure, reply };

        match connection.send_into(room, wire::encode_request(id, timeout_ms, request)) {
            Ok(departure) => Ok(pending(Some(departure))),
            Err(error) => {
                drop(pending(None));
                Err(error)
            }
        }
    }

    /// Returns a time before the stamp that the node would give a write now.
    pub(crate) fn before_stamps(&self, data: &DataRequest, after: Hlc) -> Hlc {
        Hlc::from_millis(self.stamping_ms()).max(after).max(seen(data))
    }

    /// Sets the stamp window of an eventual write. The node must stamp it within the given window, and soon: the returned limit
    /// says by when. If an earlier copy may have run, `since` is a time before its stamp.
    pub(crate) fn limit_stamp(
        &self,
        data: &mut DataRequest,
        timeout_ms: u32,
        StampWindow { after, before, since }: StampWindow,
    ) -> StampLimit {
        let now = Instant::now();
        let node_ms = self.stamping_ms();

        // Large values get more time: one millisecond for each kilobyte, as on a slow network.
        // After the timeout of the request, the node does not begin it any more.
        let size = data.op.written_bytes() as u64;
        let timeout_ms = (self.clock().stamp_timeout_ms + size / 1000).min(timeout_ms.into());
        let timeout_ms = timeout_ms + 2 * self.rtt().as_millis() as u64 + 1;
        let before = Hlc::from_millis(node_ms.max(after.max(seen(data)).millis()) + timeout_ms).min(before);

        data.options.stamp_window = StampWindow { after, before, since };
        StampLimit { before, passes: now + Duration::from_millis(timeout_ms) }
    }

    /// Learns the node's time from its refusal of a write that arrived too late.
    pub(crate) fn was_late(&self, now_ms: u64) {
        let mut clock = self.clock();
        clock.reported = Some((now_ms, Instant::now()));
        clock.stamp_timeout_ms = (clock.stamp_timeout_ms * 2).min(MAX_STAMP_TIMEOUT_MS);
    }

    fn clock(&self) -> MutexGuard<'_, NodeClock> {
        self.clock.lock()
    }

    /// Returns the time with which the node would stamp a write now.
    pub(crate) fn stamping_ms(&self) -> u64 {
        let reported = self.clock().reported;
        reported.map_or_else(|| self.node_ms(), |(then_ms, then)| then_ms + then.elapsed().as_millis() as u64)
    }

    /// Returns the time of the node's clock.
    pub(crate) fn node_ms(&self) -> u64 {
        match &self.link {
            Link::Remote(connection) => connection.node_ms(),
            Link::Local(node) => node.now_ms(),
        }
    }

    /// Returns the steps that give that time its dates.
    pub(crate) fn clock_steps(&self) -> ClockSteps {
        match &self.link {
            Link::Remote(connection) => connection.clock_steps().clone(),
            Link::Local(node) => node.clock_steps(),
        }
    }

    pub(crate) fn date_ms(&self) -> u64 {
        self.clock_steps().date_of(self.node_ms())
    }

    pub(crate) fn rtt(&self) -> Duration {
        if let Link::Remote(connection) = &self.link { connection.rtt() } else { Duration::ZERO }
    }

    /// Waits for room after [`NotSent::Full`]. Returns `None` if the connection has closed.
    pub(crate) async fn room(&self) -> Option<Room> {
        if let Link::Remote(connection) = &self.link { connection.room().await } else { None }
    }

    pub(crate) fn is_closed(&self) -> bool {
        match &self.link {
            Link::Remote(connection) => connection.is_closed() || self.pending.with(|state| state.ended),
            Link::Local(_) => false,
        }
    }

    /// Sends no more requests. The answers to earlier ones still arrive.
    pub(crate) fn leave(&self) {
        if let Link::Remote(connection) = &self.link {
            self.left.store(true, Relaxed);
            connection.leave();
        }
    }

    /// Returns whether this client has left the connection.
    pub(crate) fn was_left(&self) -> bool {
        self.left.load(Relaxed)
    }

    /// Notes that a request has waited too long. The next answer clears this.
    pub(crate) fn suspect(&self) {
        self.pending.with(|state| state.suspect_until = Some(Instant::now() + SUSPECT_TIME));
    }

    /// Returns whether a request has waited too long since the last answer.
    pub(crate) fn is_suspect(&self) -> bool {
        self.pending.with(|state| state.suspect_until).is_some_and(|until| until > Instant::now())
    }
}

/// Returns the latest stamp that the session of a request has seen.
fn seen(data: &DataRequest) -> Hlc {
    data.tokens.iter().flat_map(|token| &token.seen).map(|(_, hlc)| *hlc).max().unwrap_or_default()
}

/// Ends all pending requests when it is dropped: the connection has ended, or the runtime of its
/// task.
struct EndGuard(Arc<PendingRequests>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let waiting = self.0.with(|state| {
            state.ended = true;
            std::mem::take(&mut state.waiting)
        });
        for answer in waiting.into_values() {
            answer.send(Err(ConnectionLost)).ok();
        }
    }
}

/// Hands out answers until the connection ends.
async fn receive(mut incoming: mpsc::Receiver<Bytes>, pending: EndGuard) {
    let mut bodies = Vec::with_capacity(ANSWER_BATCH);
    while incoming.recv_many(&mut bodies, ANSWER_BATCH).await > 0 {
        if !bodies.drain(..).all(|body| pending.0.hand_out(&body)) {
            break;
        }
    }
}

/// Returns the error for a request whose answer is damaged. The request may have run.
fn unreadable(error: &Error) -> Error {
    Error::OutcomeUnknown { why: format!("the node's answer cannot be read: {error}") }
}
