//! Serving clients: a frame in, a check of the client's rights, the router, a frame out.
//!
//! One task per connection holds the futures of all its requests, so that requests overlap without a task for each,
//! and they end with the connection. The transport reads no further from a connection that has too
//! many requests waiting: the client feels QUIC's flow control instead of a growing queue.

use bytes::Bytes;
use duet_proto::{
    Error, IdentifiedRequest, Op, RepeatedWrite, Request, Requester, Resource, Response, StampWindow, TimedWrite,
    frame::{self, RequestFrame, ResponseFrame},
    limits,
    readable::span,
};
use duet_transport::{ClientConnection, ReplySender};
use futures::{StreamExt, stream::FuturesUnordered};
use prometheus_client::metrics::gauge::Gauge;
use tokio::{
    task::JoinSet,
    time::{Duration, Instant, timeout_at},
};

use crate::node::Node;

/// The engines answer by a request's deadline. If one does not, the node answers this much later, so that a fault
/// behind the router leaves no client waiting.
const GRACE: Duration = Duration::from_millis(500);

/// Accepts client connections until the endpoint closes.
pub(crate) async fn accept(node: Node) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "a task that served a connection has failed");
                }
            }
            next = node.endpoint().accept() => match next {
                Some(connection) => drop(connections.spawn(serve(node.clone(), connection))),
                None => return,
            },
        }
    }
}

async fn serve(node: Node, mut connection: ClientConnection) {
    let requester = Requester { who: (&connection.identity).into(), address: Some(connection.remote) };
    let (version, mut waiting) = (connection.version, FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(()) = waiting.next(), if !waiting.is_empty() => {}
            next = connection.next() => match next {
                Some(request) if request.withdrawn => refuse_withdrawn(&request.body, request.reply),
                Some(request) => waiting.push(answer(&node, &requester, version, request.body, request.reply)),
                None => break,
            },
        }
    }
    // The client sends no more requests. Answer the open ones.
    while waiting.next().await.is_some() {}
}

/// Refuses a request that its client has withdrawn before it was complete.
fn refuse_withdrawn(beginning: &[u8], reply: ReplySender) {
    if let Some(id) = frame::id_of(beginning) {
        let error = Error::TimedOut { after_ms: 0, why: "the client has taken the request back".into() };
        reply.send(frame::encode(&ResponseFrame { id, response: Response::Error(error) }));
    }
}

async fn answer(node: &Node, requester: &Requester, version: u32, body: Bytes, mut reply: ReplySender) {
    let arrived = Instant::now();
    let requests = &node.counters().requests;
    // Borrow the request: futures would store a moved value twice.
    let (id, asked, response) = match &frame::decode::<RequestFrame>(&body) {
        Ok(RequestFrame { id, timeout_ms, request }) => {
            let asked = requests.asked(request, |name| node.router().view().namespace(name).is_some());
            let wait = Duration::from_millis((*timeout_ms).into()).min(node.config().timing.request);
            let counters = node.counters();
            let under_way = if held(request).is_some() { &counters.watches } else { &counters.in_flight };
            under_way.inc();
            let response = match held(request) {
                Some(_) => Box::pin(hold(node, requester, request, arrived, wait, &mut reply)).await,
                None => perform(node, requester, request, arrived, wait).await,
            };
            under_way.dec();
            (*id, asked, response.unwrap_or_else(|error| Response::Error(error.for_version(version))))
        }
        // The frame's length was right, so the next one can be read: this one alone is refused.
        Err(error) => (frame::id_of(&body).unwrap_or_default(), requests.malformed(), Response::Error(error.clone())),
    };
    requests.answered(&asked, &response, arrived.elapsed());
    let mut body = frame::encode(&ResponseFrame { id, response });
    if body.len() > limits::CLIENT_FRAME {
        // Only listings become that long. The receiver would close the connection, with all its
        // other requests.
        let (what, size, limit) = (Resource::Frame, body.len() as u64, limits::CLIENT_FRAME as u64);
        body = frame::encode(&ResponseFrame { id, response: Response::Error(Error::TooLarge { what, size, limit }) });
    }
    reply.send(body);
}

/// Counts a request until it is answered or dropped.
struct UnderWay<'a>(&'a Gauge);

impl<'a> UnderWay<'a> {
    fn new(gauge: &'a Gauge) -> UnderWay<'a> {
        gauge.inc();
        UnderWay(gauge)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Answers a request of a service within this process. It has the node's rights, and checks those of its own clients
/// with [`Router::permit_op`](duet_router::Router::permit_op).
pub(crate) async fn answer_within(node: &Node, request: &Request, timeout: Duration) -> Response {
    let arrived = Instant::now();
    let counters = node.counters();
    let asked = counters.requests.asked(request, |name| node.router().view().namespace(name).is_some());
    let _under_way = UnderWay::new(if held(request).is_some() { &counters.watches } else { &counters.in_flight });
    let wait = timeout.min(node.config().timing.request);
    let response = perform(node, &Requester::node(node.config().node), request, arrived, wait)
        .await
        .unwrap_or_else(Response::Error);
    counters.requests.answered(&asked, &response, arrived.elapsed());
    response
}

/// Returns how long a request may wait for changes.
fn held(request: &Request) -> Option<Duration> {
    let (Request::Data(data) | Request::Identified(IdentifiedRequest { data, .. })) = request else { return None };
    Some(Duration::from_millis(data.op.watch()?.hold_ms.min(limits::WATCH_HOLD_MS).into()))
}

/// Performs a request that is held, but not longer than its client stays.
async fn hold(
    node: &Node,
    requester: &Requester,
    request: &Request,
    arrived: Instant,
    wait: Duration,
    reply: &mut ReplySender,
) -> Result<Response, Error> {
    if !reply.hold() {
        let why = format!("the connection has {} watches; open another one", limits::HELD_REQUESTS);
        return Err(Error::Overloaded { why });
    }
    tokio::select! {
        biased;
        response = perform(node, requester, request, arrived, wait) => response,
        () = reply.due() => {
            let why = "the connection is about to close; the watch can continue on another one".into();
            Err(Error::Unavailable { node: node.config().node, why })
        }
    }
}

async fn perform(
    node: &Node,
    requester: &Requester,
    request: &Request,
    arrived: Instant,
    wait: Duration,
) -> Result<Response, Error> {
    node.admit()?;
    let router = node.router();
    router.permit(requester, request)?;
    let deadline = arrived + wait;
    let after_ms = wait.as_millis() as u64;
    let late = |writes: bool| match writes {
        true => Error::OutcomeUnknown { why: format!("no confirmation within {}", span(after_ms)) },
        false => Error::TimedOut { after_ms, why: "the namespace did not answer".into() },
    };
    match request {
        Request::Topology => Ok(Response::Topology(router.topology())),
        // Rare requests are boxed, because each request's future has room for the largest of them.
        Request::Status => Ok(Response::Status(Box::new(Box::pin(node.status()).await))),
        Request::Certificates => Ok(Response::Certificates(node.certificates().ends())),
        Request::Peers => Ok(Response::Peers(node.endpoint().peers().status())),
        Request::EtcdUrls { namespace } => Ok(Response::Urls(node.etcd_urls(namespace))),
        Request::Term { namespace } => node.tell_term(namespace).map(Response::Term),
        Request::Data(data) => {
            let writes = data.op.is_write();
            let end = deadline + GRACE + held(request).unwrap_or_default();
            let called = timeout_at(end, router.call(data, deadline)).await;
            called.map_err(|_| late(writes))?.map(Response::Data)
        }
        Request::Identified(IdentifiedRequest { id, data }) => {
            let end = deadline + GRACE + held(request).unwrap_or_default();
            let called = timeout_at(end, router.call_identified(*id, data, deadline)).await;
            called.map_err(|_| late(data.op.is_write()))?.map(Response::Data)
        }
        Request::TimedWrite(TimedWrite { data, window }) => {
            let timed = matches!(data.op, Op::Write { .. } | Op::Batch { .. }) && data.op.is_write();
            if !timed || data.op.is_conditional() || data.attempt.is_some() {
                let why = "only an unnumbered, unconditional write has a stamp window".into();
                return Err(Error::InvalidRequest { why });
            }
            let called = timeout_at(deadline + GRACE, router.call_within(data, *window, deadline)).await;
            called.map_err(|_| late(true))?.map(Response::Data)
        }
        Request::RepeatedWrite(RepeatedWrite { write: TimedWrite { data, window }, since }) => {
            if !data.op.is_repeatable() || data.attempt.is_some() {
                let why = "only an unnumbered write of one key can be repeated".into();
                return Err(Error::InvalidRequest { why });
            }
            let window = StampWindow { since: *since, ..*window };
            let called = timeout_at(deadline + GRACE, router.call_within(data, window, deadline)).await;
            called.map_err(|_| late(true))?.map(Response::Data)
        }
        Request::Timestamps { count } => {
            let taken = timeout_at(deadline + GRACE, Box::pin(router.timestamps(*count, deadline))).await;
            taken.map_err(|_| late(false))?.map(|first| Response::Timestamps { first })
        }
        Request::Upgrade => Ok(Response::Upgrade(Box::new(router.upgrade()))),
        Request::Admin(admin) => {
            let done = Box::pin(router.admin(requester, admin.clone(), deadline));
            timeout_at(deadline + GRACE, done).await.map_err(|_| late(admin.is_write()))?
        }
    }
}
