//! The service of one connection. It limits the memory that a client can use by hanging, and counts the calls.
//!
//! HTTP/2 limits the data that the node has not read, but neither requests that are half there nor answers that the
//! client does not read. So some calls wait for earlier ones of the same connection:
//!
//! | what waits | until |
//! | --- | --- |
//! | the rest of a large request | few other large ones are under way |
//! | a read | few other reads run |
//! | any call for keys | the client has read most of its answers |
//! | an answer of a stream | there is room for it (`stream_budget.rs`) |

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderMap, Response},
};
use bytes::Bytes;
use duet_front::Caller;
use duet_proto::limits::COUNTED_ANSWER;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};
use tower::ServiceExt;

use crate::{
    json,
    metrics::{Call, Counts, Method},
    service::{Api, unknown},
    stream_budget::{ConnectionBudget, StreamBudget},
    unary::Unary,
    unread::Unread,
};

/// The size from which a request is large.
const LARGE: usize = 16 << 10;
/// Large requests that are under way at the same time.
const LARGE_REQUESTS: usize = 64;
/// Open streams of a connection that has shown no right to any namespace.
const UNKNOWN_STREAMS: usize = 16;
/// Reads that run at the same time.
const READS: usize = 128;

/// The service of a connection. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<State>);

#[derive(Debug)]
struct State {
    router: Router,
    api: Api,
    caller: Caller,
    counts: Arc<Counts>,
    large: Arc<Semaphore>,
    reads: Semaphore,
    unknown_streams: Arc<Semaphore>,
    unread: Arc<Unread>,
    streams: Arc<ConnectionBudget>,
}

impl Connection {
    pub(crate) fn new(router: Router, api: Api, caller: Caller) -> Connection {
        Connection(Arc::new(State {
            router,
            counts: api.counts(&caller),
            api,
            caller,
            large: Arc::new(Semaphore::new(LARGE_REQUESTS)),
            reads: Semaphore::new(READS),
            unknown_streams: Arc::new(Semaphore::new(UNKNOWN_STREAMS)),
            unread: Arc::default(),
            streams: Arc::default(),
        }))
    }

    /// Returns when the client has left an answer unread for long, while the node lacks the memory for other answers.
    pub(crate) async fn hinders_others(&self) {
        let State { api, caller, unread, .. } = &*self.0;
        let gate = api.gate();
        unread.hinders_others(|| gate.answer_counts().refused(), || caller.has_crowded_namespace(gate)).await;
        tracing::warn!(address = %caller.address, "closed the connection of an etcd client that does not read its answers");
    }

    /// Answers a request.
    pub(crate) async fn answer(self, mut request: Request<Incoming>) -> Result<Response<Answer>, Infallible> {
        let state = &*self.0;
        let path = request.uri().path();
        // A load balancer checks health with any `Host`. A token is no exception: an open namespace ignores a false one.
        let is_probe = ["/health", "/livez", "/readyz", "/version"].iter().any(|probe| path.starts_with(probe));
        if let Err(why) = duet_origin::check(&request, state.caller.has_tls, is_probe) {
            let refusal = json::other_origin(why);
            return Ok(refusal.map(|body| Answer {
                body,
                first: None,
                call: None,
                connection: self,
                budget: None,
                _place: None,
            }));
        }

        let method = Method::of(path);
        let for_keys = path.starts_with("/etcdserverpb.KV/") || path.starts_with("/v3/kv/");
        // The answer of a read counts as unread before the next read begins.
        let read = match method {
            Some(method) if method.is_read() => state.reads.acquire().await.ok(),
            _ => None,
        };
        if for_keys {
            state.unread.wait_for_room().await;
        }
        let mut call = method.map(|method| state.counts.begin(method));
        let is_unary = method.is_some_and(Method::is_unary);
        let uri = request.uri().clone();
        let first = if is_unary && for_keys { next_part(request.body_mut()).await } else { None };
        let budget = (!is_unary).then(|| StreamBudget::new(&state.streams));
        let mut response = match state.short_message(&request, &first) {
            Some(message) => Box::pin(state.run_short(message, request)).await.unwrap_or_else(Status::into_http),
            None => Box::pin(state.route(request, first, method, budget.clone())).await,
        };
        let is_unknown =
            budget.is_some() && !state.caller.is_known() && response.body().size_hint().exact().is_none();
        let place = is_unknown.then(|| state.unknown_streams.clone().try_acquire_owned().ok());
        if let Some(None) = place {
            response = too_many_streams(uri.path());
        }
        if let Some(status) = Status::from_header_map(response.headers()) {
            let better = explain(&status, uri.path());
            if let Some(call) = &mut call {
                call.end(better.as_ref().unwrap_or(&status).code());
            }
            if let Some(better) = better {
                response = better.into_http();
            }
        }
        let connection = self.clone();
        let mut answer =
            response.map(|body| Answer { body, first: None, call, connection, budget, _place: place.flatten() });
        if is_unary || answer.body().size_hint().exact().is_some() {
            answer.body_mut().prepare().await;
        }
        drop(read);
        Ok(answer)
    }
}

impl State {
    /// Returns the message of a request that can take the short way.
    fn short_message(&self, request: &Request<Incoming>, first: &Received) -> Option<Unary> {
        let body = first.as_ref()?.as_ref().ok()?.data_ref().filter(|body| body.len() <= LARGE)?;
        Unary::decode(request.uri().path(), request.headers(), body).inspect(|_| self.counts.received(body.len()))
    }

    async fn run_short(&self, message: Unary, mut request: Request<Incoming>) -> Result<Response<Body>, Status> {
        // As on the libraries' way, a call runs only after its request has ended.
        while let Some(part) = next_part(request.body_mut()).await {
            part.map_err(|error| Status::from_error(error.into()))?;
        }
        let headers = request.into_parts().0.headers;
        message.answer(&self.api, &self.caller, headers).await
    }

    /// Passes a request to its service. `first` was read from its body already.
    async fn route(
        &self,
        mut request: Request<Incoming>,
        first: Received,
        method: Option<&Method>,
        budget: Option<StreamBudget>,
    ) -> Response<Body> {
        request.extensions_mut().insert(self.caller.clone());
        compress_as_asked(request.headers_mut());
        // Streams may be long, but consist of short messages.
        let permit = budget.is_none().then(UploadPermit::default);
        if let Some(budget) = budget {
            request.extensions_mut().insert(budget);
        }
        let upload = |body| Upload {
            body,
            first,
            size: 0,
            counts: method.map(|_| self.counts.clone()),
            large: self.large.clone(),
            waiting: None,
            permit: permit.clone(),
        };
        let Ok(response) = self.router.clone().oneshot(request.map(|body| Body::new(upload(body)))).await;
        response
    }
}

async fn next_part(body: &mut Incoming) -> Received {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

fn too_many_streams(path: &str) -> Response<Body> {
    let why = format!("a connection without any permission may have {UNKNOWN_STREAMS} streams; log in first");
    match path.starts_with("/v3") {
        true => axum::response::IntoResponse::into_response((hyper::StatusCode::TOO_MANY_REQUESTS, why)),
        false => Status::resource_exhausted(why).into_http(),
    }
}

/// Lets the answer be compressed if the request is, as etcd does. Many clients only say that they could read it.
fn compress_as_asked(headers: &mut HeaderMap) {
    if headers.get("grpc-encoding").is_none_or(|encoding| encoding != "gzip") {
        headers.remove("grpc-accept-encoding");
    }
}

/// Returns a better error than the one of the gRPC library, if there is one.
fn explain(status: &Status, path: &str) -> Option<Status> {
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => Some(unknown(path)),
        // The code of etcd, on which clients act.
        Code::OutOfRange if status.message().contains("message length too large") => {
            let why = status.message().trim_start_matches("Error, ");
            Some(Status::resource_exhausted(format!("grpc: received message larger than max: {why}")))
        }
        _ => None,
    }
}

/// The turn of a large request. It ends with the call, and not with the body, because the message is still there.
type UploadPermit = Arc<Mutex<Option<OwnedSemaphorePermit>>>;
type Waiting = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// A part of a request's body.
type Received = Option<Result<Frame<Bytes>, hyper::Error>>;

/// The body of a request. If it is large, the rest waits for a turn.
struct Upload {
    body: Incoming,
    /// A part that was read ahead.
    first: Received,

    size: usize,
    /// `None` for requests that are not gRPC.
    counts: Option<Arc<Counts>>,
    large: Arc<Semaphore>,
    waiting: Option<Waiting>,
    /// `None` for streams.
    permit: Option<UploadPermit>,
}

impl Upload {
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(permit) = self.permit.as_ref().filter(|_| self.size > LARGE) else { return Poll::Ready(()) };
        let mut permit = permit.lock();
        if permit.is_none() {
            let large = &self.large;
            let waiting = self.waiting.get_or_insert_with(|| Box::pin(large.clone().acquire_owned()));
            *permit = ready!(waiting.as_mut().poll(context)).ok();
            self.waiting = None;
        }
        Poll::Ready(())
    }
}

impl hyper::body::Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Received> {
        ready!(self.poll_turn(context));
        let frame = match self.first.take() {
            None => ready!(Pin::new(&mut self.body).poll_frame(context)),
            first => first,
        };
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.size += data.len();
            if let Some(counts) = &self.counts {
                counts.received(data.len());
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.first.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}

type Next = Option<Result<Frame<Bytes>, axum::Error>>;

/// The body of an answer.
#[derive(Debug)]
pub(crate) struct Answer {
    body: Body,
    /// The first part, if it was made before the client could receive it.
    first: Option<Next>,
    call: Option<Call>,
    connection: Connection,
    /// `None` for calls with a single answer.
    budget: Option<StreamBudget>,
    /// The place among the streams of an unknown client.
    _place: Option<OwnedSemaphorePermit>,
}

impl Answer {
    /// Makes the first part of the answer now, if it is ready. Until then, its size is not known.
    async fn prepare(&mut self) {
        if !self.body.is_end_stream() {
            self.first = poll_fn(|context| {
                Poll::Ready(match self.poll_next(context) {
                    Poll::Ready(next) => Some(next),
                    Poll::Pending => None,
                })
            })
            .await;
        }
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        let Some(Ok(frame)) = next else { return Poll::Ready(next) };
        if let (Some(trailers), Some(call)) = (frame.trailers_ref(), &mut self.call) {
            call.end(Status::from_header_map(trailers).map_or(Code::Unknown, |status| status.code()));
        }
        let State { api, caller, unread, .. } = &*self.connection.0;
        let call = &self.call;
        let budget = &self.budget;
        Poll::Ready(Some(Ok(frame.map_data(|data| {
            if let Some(call) = call {
                call.sent(data.len());
            }
            let framed = match budget {
                Some(budget) => budget.frame(data),
                None => Err(data),
            };
            let delays_calls = framed.is_err();
            let (Ok(data) | Err(data)) = framed;
            if data.len() < COUNTED_ANSWER {
                return data;
            }
            unread.hold(caller.hold(api.gate(), data), delays_calls)
        }))))
    }
}

impl hyper::body::Body for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Next> {
        match self.first.take() {
            Some(first) => Poll::Ready(first),
            None => self.poll_next(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.first {
            Some(first) => first.is_none(),
            None => self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let first = match &self.first {
            Some(Some(Ok(frame))) => frame.data_ref().map_or(0, Bytes::len),
            _ => 0,
        };
        match self.body.size_hint().exact() {
            Some(rest) => SizeHint::with_exact(rest + first as u64),
            None => SizeHint::default(),
        }
    }
}
