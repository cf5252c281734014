//! Serving clients: a frame in, the gate, the router, a frame out.
//!
//! One task per connection holds the futures of all its requests, so that requests overlap without a task for each,
//! and they end with the connection. The transport reads no further from a connection that has too
//! many requests waiting: the client feels QUIC's flow control instead of a growing queue.

use bytes::Bytes;
use duet_gate::{Charge, ClientContext, Permit};
use duet_proto::{
    Answer, DataRequest, Error, IdentifiedRequest, LeaseId, Op, Outcome, RepeatedWrite, Request, Requester, Resource,
    Response, StampWindow, TimedWrite, Topology,
    frame::{self, RequestFrame, ResponseFrame},
    limits,
    readable::span,
};
use duet_transport::{ClientConnection, ReplySender};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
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
    let context = node.router().gate().context(requester);
    let (version, mut waiting) = (connection.version, FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(()) = waiting.next(), if !waiting.is_empty() => {}
            next = connection.next() => match next {
                Some(request) if request.withdrawn => refuse_withdrawn(&request.body, request.reply),
                Some(request) => waiting.push(answer(&node, &context, version, request.body, request.reply)),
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

async fn answer(node: &Node, context: &ClientContext, version: u32, body: Bytes, mut reply: ReplySender) {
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
                Some(_) => Box::pin(hold(node, context, request, arrived, wait, &mut reply)).await,
                None => perform(node, context, request, arrived, wait).await,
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

/// Answers a request of a service within this process. Usually `context` is the node itself, and the service has passed the
/// gate for its own client.
pub(crate) async fn answer_within(
    node: &Node,
    context: &ClientContext,
    request: &Request,
    timeout: Duration,
) -> Response {
    let arrived = Instant::now();
    let counters = node.counters();
    let asked = counters.requests.asked(request, |name| node.router().view().namespace(name).is_some());
    let _under_way = UnderWay::new(if held(request).is_some() { &counters.watches } else { &counters.in_flight });
    let wait = timeout.min(node.config().timing.request);
    let response = perform(node, context, request, arrived, wait).await.unwrap_or_else(Response::Error);
    counters.requests.answered(&asked, &response, arrived.elapsed());
    response
}

/// Returns how long a request may wait for changes.
fn held(request: &Request) -> Option<Duration> {
    let (Request::Data(data) | Request::Identified(IdentifiedRequest { data, .. })) = request else { return None };
    Some(Duration::from_millis(data.op.watch()?.hold_ms.min(limits::WATCH_HOLD_MS).into()))
}

/// Performs a request that is held, but not longer than its client stays and has the right.
async fn hold(
    node: &Node,
    context: &ClientContext,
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
        response = perform(node, context, request, arrived, wait) => response,
        () = reply.due() => {
            let why = "the connection is about to close; the watch can continue on another one".into();
            Err(Error::Unavailable { node: node.config().node, why })
        }
    }
}

async fn perform(
    node: &Node,
    context: &ClientContext,
    request: &Request,
    arrived: Instant,
    wait: Duration,
) -> Result<Response, Error> {
    node.admit()?;
    let deadline = arrived + wait;
    let Some(data) = request.data() else {
        // Rare requests are boxed, because each request's future has room for the largest of them.
        return Box::pin(handle_control(node, context, request, deadline, wait))
            .await
            .map(|response| filter_visible(context, response));
    };
    let lease_keys = |lease| -> BoxFuture<'_, _> { Box::pin(lease_keys(node, data, lease, deadline)) };
    let permit = context.enter(&data.namespace, &data.op, Charge::Request, &lease_keys, deadline).await?;
    let end = deadline + GRACE + held(request).unwrap_or_default();
    let called = timeout_at(end, call(node, request, data, deadline));
    let called = match data.op.watch() {
        Some(watch) => Box::pin(context.while_readable(&data.namespace, &watch.range, called)).await?,
        None => called.await,
    };
    let answer = called.unwrap_or_else(|_| Err(late(data.op.is_write(), wait)));
    permit.end(answer.as_ref().err());
    answer.map(Response::Data)
}

fn late(writes: bool, wait: Duration) -> Error {
    let after_ms = wait.as_millis() as u64;
    match writes {
        true => Error::OutcomeUnknown { why: format!("no confirmation within {}", span(after_ms)) },
        false => Error::TimedOut { after_ms, why: "the namespace did not answer".into() },
    }
}

/// Runs the operation of a request.
async fn call(node: &Node, request: &Request, data: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let router = node.router();
    let window = match request {
        Request::Identified(IdentifiedRequest { id, .. }) => {
            return router.call_identified(*id, data, deadline).await;
        }
        Request::TimedWrite(TimedWrite { window, .. }) => {
            let timed = matches!(data.op, Op::Write { .. } | Op::Batch { .. }) && data.op.is_write();
            if !timed || data.op.is_conditional() || data.attempt.is_some() {
                let why = "only an unnumbered, unconditional write has a stamp window".into();
                return Err(Error::InvalidRequest { why });
            }
            *window
        }
        Request::RepeatedWrite(RepeatedWrite { write, since }) => {
            if !data.op.is_repeatable() || data.attempt.is_some() {
                let why = "only an unnumbered write of one key can be repeated".into();
                return Err(Error::InvalidRequest { why });
            }
            StampWindow { since: *since, ..write.window }
        }
        _ => StampWindow::ANY,
    };
    router.call_within(data, window, deadline).await
}

/// Returns the keys of a lease in the namespace of a request.
async fn lease_keys(node: &Node, data: &DataRequest, lease: LeaseId, deadline: Instant) -> Result<Vec<Bytes>, Error> {
    let request =
        DataRequest { epoch: data.epoch, ..DataRequest::new(data.namespace.clone(), Op::Leases { id: Some(lease) }) };
    match node.router().call(&request, deadline).await?.outcome {
        Outcome::Leases { leases, .. } => Ok(leases.into_iter().flat_map(|lease| lease.keys).collect()),
        _ => {
            Err(Error::Internal { node: node.config().node, why: "a request for a lease has another answer".into() })
        }
    }
}

/// Removes the namespaces that a client may not know of.
fn filter_visible(context: &ClientContext, mut response: Response) -> Response {
    match &mut response {
        Response::Topology(Topology { namespaces, .. }) | Response::Namespaces(namespaces) => {
            namespaces.retain(|info| context.sees(&info.name));
        }
        Response::Status(status) => {
            status.namespaces.retain(|replica| context.sees(&replica.name));
            status.expected.retain(|(name, _)| context.sees(name));
            status.answered.retain(|answered| context.sees(&answered.namespace));
        }
        Response::Usage(usage) => usage.retain(|usage| context.sees(&usage.namespace)),
        _ => {}
    }
    response
}

/// Answers a request of a service's client that is meant for another node. It passes the gate here, and travels on with the
/// rights of this node.
pub(crate) async fn pass_on<F: Future<Output = Result<Response, Error>>>(
    node: &Node,
    context: &ClientContext,
    request: Request,
    timeout: Duration,
    send: impl FnOnce(Request) -> F,
) -> Result<Response, Error> {
    let deadline = Instant::now() + timeout;
    let is_state = matches!(
        request,
        Request::Topology | Request::Status | Request::Usage { .. } | Request::Certificates | Request::Peers
    );
    let (permit, writes) = match request.data() {
        Some(data) if held(&request).is_none() => {
            let lease_keys = |lease| -> BoxFuture<'_, _> { Box::pin(lease_keys(node, data, lease, deadline)) };
            (
                context.enter(&data.namespace, &data.op, Charge::Request, &lease_keys, deadline).await?,
                data.op.is_write(),
            )
        }
        None if is_state => (Permit::default(), false),
        // Each node knows the catalog, and only this one knows the client.
        _ => return Ok(answer_within(node, context, &request, timeout).await),
    };
    let sent = timeout_at(deadline + GRACE, send(request)).await.unwrap_or_else(|_| Err(late(writes, timeout)));
    let response = sent.unwrap_or_else(Response::Error);
    permit.end(if let Response::Error(error) = &response { Some(error) } else { None });
    Ok(filter_visible(context, response))
}

/// Answers a request that is not for data.
async fn handle_control(
    node: &Node,
    context: &ClientContext,
    request: &Request,
    deadline: Instant,
    wait: Duration,
) -> Result<Response, Error> {
    let router = node.router();
    match request {
        Request::Topology => Ok(Response::Topology(router.topology())),
        Request::Status => Ok(Response::Status(Box::new(node.status().await))),
        Request::Usage { namespace } => Ok(Response::Usage(router.usage(namespace.as_ref()))),
        Request::Whoami => {
            router.gate().catch_up().await;
            Ok(Response::Whoami(Box::new(duet_gate::whoami(&*router.gate().policy(), context.requester()))))
        }
        Request::Certificates => Ok(Response::Certificates(node.certificates().ends())),
        Request::Peers => Ok(Response::Peers(node.endpoint().peers().status())),
        Request::EtcdUrls { namespace } => context.see(namespace).map(|()| Response::Urls(node.etcd_urls(namespace))),
        Request::Term { namespace } => {
            context.see(namespace).and_then(|()| node.term_for_peer(namespace)).map(Response::Term)
        }
        Request::Timestamps { count } => {
            let taken = timeout_at(deadline + GRACE, router.timestamps(*count, deadline)).await;
            taken.map_err(|_| late(false, wait))?.map(|first| Response::Timestamps { first })
        }
        Request::Upgrade => Ok(Response::Upgrade(Box::new(router.upgrade()))),
        Request::Admin(admin) | Request::IdentifiedAdmin { admin, .. } => {
            context.permit(admin, deadline).await?;
            let id = if let Request::IdentifiedAdmin { id, .. } = request { Some(*id) } else { None };
            let done = router.admin_identified(context.requester(), admin.clone(), id, deadline);
            timeout_at(deadline + GRACE, done).await.map_err(|_| late(admin.is_write(), wait))?
        }
        Request::Data(_) | Request::Identified(_) | Request::TimedWrite(_) | Request::RepeatedWrite(_) => {
            Err(Error::Internal { node: node.config().node, why: "a request for data has taken another way".into() })
        }
    }
}
