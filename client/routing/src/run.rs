//! One request, from its first attempt to the answer that its caller gets.
//!
//! A [`RequestRun`] is a small state machine around a list of [`Attempt`]s: connections that are
//! being opened, and copies of the request that wait for an answer. It has one timer, for the next
//! attempt. A slow attempt does not end. If a second copy does no harm, the run also asks another
//! member, and the first answer counts.
//!
//! A request for data has a [`RequestPlan`] for one epoch of its namespace. In a strong epoch, the
//! plan gives a write a number, which makes its retries safe. Eventual replicas do not remember
//! writes, so there it has none. If the namespace is in another epoch,
//! [`retry::after_switch`](crate::retry::after_switch) decides whether the write gets a new plan.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use duet_proto::{
    Age, DataRequest, Epoch, Error, Freshness, Hlc, Meta, Mode, NamespaceId, NodeId, Op, Request, Response,
    StampWindow, deferred::Defer, readable::span,
};
use duet_transport::{NO_ANSWER, NotSent, Room};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::{
    ClientError, Cluster,
    connection::{ConnectionLost, NodeConnection, PendingRequest, Reply},
    data::Precondition,
    plan::{RequestPlan, replaced_keys},
    pool::{ConnectFailure, PoolConnection},
    quorum_search::{MEMBER_HOLD_TIME, QuorumSearch},
    retry::{
        AfterSwitch, ErrorAction, Health, RetryContext, SwitchedWrite, Target, after_switch, choose_target, decide,
        final_error,
    },
    state::{NamespaceState, SharedNamespace},
    unseen::UnseenWrite,
    unsettled::{Footprint, SentWrite},
};

/// Copies of one request that may be under way at the same time. Attempts to connect do not count,
/// so that many dead endpoints do not hide a live one.
const MAX_COPIES: usize = 4;
/// Redirects that are followed without a pause.
const MAX_FAST_REDIRECTS: u32 = 8;
/// These rounds take about 100 ms, in which clients read the answers of a short burst.
const ROUNDS_BEFORE_SHEDDING: u32 = 4;
/// The longest time that a slow namespace or a large value adds to the patience for a write.
const MAX_WRITE_TIME: Duration = Duration::from_secs(4);
/// The time between two endpoints when a client connects for the first time.
const ENDPOINT_STAGGER: Duration = Duration::from_millis(50);

/// The rules for the attempts of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestPolicy<'a> {
    /// The namespace of the request.
    pub(crate) namespace: Option<&'a SharedNamespace>,
    /// Whether the leader answers fastest. Otherwise any member does.
    pub(crate) prefers_leader: bool,
    /// Whether the request can change something.
    pub(crate) write: bool,
    /// Whether a second copy of the request does no harm.
    pub(crate) safe: bool,
    /// Whether the caller allows that an eventual write runs twice.
    pub(crate) repeatable: bool,
    /// Whether the request waits for the end of a change of its namespace.
    pub(crate) waits_for_change: bool,
    pub(crate) precondition: Precondition,
    /// The only node that can answer.
    pub(crate) only_node: Option<NodeId>,
    /// The node that can answer fastest, if that depends on the request.
    pub(crate) favourite: Option<NodeId>,
    /// The node that is asked first even if it was slow lately, such as the one with the position of an eventual watch.
    pub(crate) home: Option<NodeId>,
    /// How long a node may hold the request before it answers.
    pub(crate) hold: Duration,
    /// Whether the client has not reached any node yet. It then tries its endpoints in quick
    /// succession.
    pub(crate) first_contact: bool,
    /// When the time for the request is over.
    pub(crate) deadline: Instant,
    /// The time that the request had, for error messages.
    pub(crate) timeout: Duration,
}

/// An answer and the connection on which it arrived.
pub struct NodeAnswer {
    /// The answer. It is no error.
    pub response: Response,
    pub(crate) from: Arc<NodeConnection>,
}

impl NodeAnswer {
    /// Takes the content from an answer of the expected kind.
    ///
    /// # Errors
    /// [`ClientError::Unexpected`] if `read` returns nothing.
    pub fn content<T>(self, read: fn(Response) -> Option<T>) -> Result<T, ClientError> {
        let from = self.from.address.to_string();
        read(self.response).ok_or(ClientError::Unexpected { from, what: "one of another kind".into() })
    }

    /// Returns the error for an answer of the wrong kind.
    #[must_use]
    pub fn unexpected(&self) -> ClientError {
        let what = format!("{:?}", self.response).chars().take(80).collect();
        ClientError::Unexpected { from: self.from.address.to_string(), what }
    }
}

/// One way in which the request may get its answer.
enum Attempt<'a> {
    Connecting(Target, oneshot::Receiver<Result<Arc<NodeConnection>, ConnectFailure>>),
    /// Not sent yet: the connection has no room.
    Queued(Arc<NodeConnection>, Pin<Box<dyn Future<Output = Option<Room>> + Send + Sync>>),
    Sent {
        connection: Arc<NodeConnection>,
        request: SentRequest<'a>,
        since: Instant,
        epoch: Epoch,
    },
}

enum SentRequest<'a> {
    Plain(PendingRequest),
    /// An eventual write. The session remembers it if its outcome stays unknown.
    Write(SentWrite<'a>),
}

impl SentRequest<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Reply> {
        match self {
            SentRequest::Plain(pending) => pending.poll(cx),
            SentRequest::Write(write) => write.poll(cx),
        }
    }
}

/// The result of an attempt.
enum Event {
    Connected(Result<Arc<NodeConnection>, ConnectFailure>),
    /// The connection has room, or (`None`) it has closed.
    Room(Arc<NodeConnection>, Option<Room>),
    Replied(Arc<NodeConnection>, Reply, Epoch),
}

impl Attempt<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        match self {
            Attempt::Connecting(_, result) => Pin::new(result).poll(cx).map(|result| {
                let cancelled = || ConnectFailure {
                    address: "".into(),
                    why: "the connection attempt was cancelled".into(),
                    refused: false,
                    unresolved: false,
                };
                Event::Connected(result.unwrap_or_else(|_| Err(cancelled())))
            }),
            Attempt::Queued(connection, room) => {
                room.as_mut().poll(cx).map(|room| Event::Room(connection.clone(), room))
            }
            Attempt::Sent { connection, request, epoch, .. } => {
                request.poll(cx).map(|reply| Event::Replied(connection.clone(), reply, *epoch))
            }
        }
    }
}

/// The result of a request, once there is one.
type Finished = Option<Result<NodeAnswer, ClientError>>;

/// A request under way.
pub(crate) struct RequestRun<'a> {
    cluster: &'a Cluster,
    pub(crate) policy: RequestPolicy<'a>,
    request: Request,
    /// Only requests for data have one.
    plan: Option<RequestPlan<'a>>,
    /// An eventual write must get a stamp above this time.
    pub(crate) stamp_after: Hlc,
    /// A write must not begin at this time or later, because its client may have given it up.
    pub(crate) stamp_before: Hlc,
    /// A time before the stamp of the first copy of an eventual write.
    first_copy: Option<Hlc>,
    attempts: Vec<Attempt<'a>>,
    /// The targets of this round.
    tried: Vec<Target>,
    /// Whether an earlier copy of the request may have run.
    uncertain: bool,
    round: u32,
    /// How often a change of the namespace has delayed the request.
    delays: u32,
    redirects: u32,
    /// How many answers said that the namespace does not exist.
    not_found: u32,
    /// The time of the next attempt. `None` while only waiting helps.
    next_attempt: Option<Instant>,
    give_up: Instant,
    /// Set once a member has reported that it has no quorum.
    no_quorum: Option<Box<QuorumSearch>>,
    /// Whether the connection to the home has broken, and the home was asked again.
    home_again: bool,
    /// The local copy of a member without a quorum. It counts unless another member has a quorum.
    fallback: Option<Box<NodeAnswer>>,
    /// Whether a copy of a repeatable write may have run in an earlier epoch.
    ran_before: bool,
    last_error: Option<Error>,
    connect_failures: Vec<ConnectFailure>,
}

impl<'a> RequestRun<'a> {
    pub(crate) fn new(cluster: &'a Cluster, policy: RequestPolicy<'a>, request: Request) -> RequestRun<'a> {
        RequestRun {
            cluster,
            request,
            plan: None,
            stamp_after: Hlc::ZERO,
            stamp_before: Hlc::MAX,
            first_copy: None,
            attempts: Vec::new(),
            tried: Vec::new(),
            uncertain: false,
            round: 0,
            delays: 0,
            redirects: 0,
            not_found: 0,
            next_attempt: Some(Instant::now()),
            give_up: policy.deadline,
            no_quorum: None,
            home_again: false,
            fallback: None,
            ran_before: false,
            last_error: None,
            connect_failures: Vec::new(),
            policy,
        }
    }

    pub(crate) fn for_data(
        cluster: &'a Cluster,
        policy: RequestPolicy<'a>,
        plan: RequestPlan<'a>,
        request: DataRequest,
    ) -> RequestRun<'a> {
        let mut run = RequestRun::new(cluster, policy, Request::Data(request));
        run.plan = Some(plan);
        run.apply_plan();
        run
    }

    /// Runs until there is an answer, an error that ends the request, or no more time.
    pub(crate) async fn run(&mut self) -> Result<NodeAnswer, ClientError> {
        self.run_attempts().await.map(|answer| self.dated(answer))
    }

    fn dated(&self, mut answer: NodeAnswer) -> NodeAnswer {
        if !self.cluster.keeps_times {
            answer.from.clock_steps().date_answer(&mut answer.response);
        }
        answer
    }

    async fn run_attempts(&mut self) -> Result<NodeAnswer, ClientError> {
        if let Some(node) = self.policy.only_node
            && self.cluster.last_topology().is_some_and(|known| known.nodes.iter().all(|info| info.id != node))
        {
            // The node may be newer than this client.
            self.learn_topology(None).await;
        }
        loop {
            let now = Instant::now();
            if self.next_attempt.is_some_and(|next| next <= now)
                && let Some(result) = self.start_attempt(now)
            {
                return result;
            }
            let end = self.end();
            let wake = self.next_attempt.map_or(end, |next| next.min(end));
            match timeout_at(wake, poll_fn(|cx| self.poll(cx))).await {
                // The usual end needs no further future.
                Ok(Event::Replied(from, Ok(response), epoch)) if self.is_final(&response, epoch) => {
                    return Ok(NodeAnswer { response, from });
                }
                Ok(event) => {
                    if let Some(result) = Box::pin(self.on_event(event)).await {
                        return result;
                    }
                }
                Err(_) if Instant::now() >= self.end() => return Err(self.time_is_up()),
                Err(_) => self.mark_slow_members(),
            }
        }
    }

    /// Returns when the request ends without an answer. After `NoQuorum`, that is when all other nodes count as silent.
    fn end(&self) -> Instant {
        let Some(search) = &self.no_quorum else { return self.give_up };
        let ends = self.attempts.iter().filter_map(|attempt| match attempt {
            Attempt::Connecting(target, _) => {
                self.cluster.pool.first_dial(*target).map(|began| search.end_for_handshake(began))
            }
            // A connection is full because its node has much to do.
            Attempt::Queued(connection, _) => {
                (!connection.is_suspect()).then(|| search.refused_at() + MEMBER_HOLD_TIME)
            }
            Attempt::Sent { connection, .. } => search.end_for_copy(connection.node, self.give_up),
        });
        let grace = search.refused_at() + self.cluster.options.no_quorum_grace;
        ends.fold(grace, Instant::max).min(self.give_up)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Some(search) = &mut self.no_quorum {
            search.poll(cx);
        }
        for at in 0..self.attempts.len() {
            if let Poll::Ready(event) = self.attempts[at].poll(cx) {
                if let Attempt::Sent { since, .. } = self.attempts.remove(at)
                    && let Event::Replied(_, Ok(Response::Data(_)), _) = event
                    && let Some(namespace) = self.policy.namespace.filter(|_| self.policy.write)
                {
                    namespace.with(|state| state.write_time = (3 * state.write_time + since.elapsed()) / 4);
                }
                return Poll::Ready(event);
            }
        }
        Poll::Pending
    }

    // Attempts.

    /// Asks the best target that this round has not asked yet.
    fn start_attempt(&mut self, now: Instant) -> Finished {
        if !self.policy.safe && self.waits_for_answer() {
            self.next_attempt = None;
            return None;
        }
        // A copy without enough time would turn a certain refusal into an unknown outcome.
        let usual =
            || self.policy.namespace.map_or(Duration::ZERO, |namespace| namespace.with(|state| state.write_time));
        let is_late = || now + (self.policy.timeout / 2).max(4 * usual()) > self.give_up;
        if matches!(self.last_error, Some(Error::Overloaded { .. })) && self.policy.write && is_late() {
            self.next_attempt = None;
            return (!self.waits_for_answer()).then(|| Err(self.time_is_up()));
        }
        if let Some((needed, namespace)) = self.policy.precondition.mode.zip(self.policy.namespace)
            && let Some(mode) = namespace.with(|state| state.mode).filter(|mode| *mode != needed)
        {
            let why = format!("this request needs {needed} mode");
            return Some(Err(Error::Unsupported { mode, why }.into()));
        }
        let for_leader = self.policy.prefers_leader;
        let near = |state: &mut NamespaceState| {
            self.cluster.zone.as_ref()?.member(self.cluster, state, !self.tried.is_empty(), now)
        };
        let best =
            |state: &mut NamespaceState| if for_leader { state.leader } else { near(state).or(state.last_answered) };
        let best = || self.policy.namespace.and_then(|namespace| namespace.with(best));
        let favourite = self.policy.favourite.or_else(best);
        // The usual case: the best member is known, and connected, and answers.
        if self.tried.is_empty()
            && self.policy.only_node.is_none()
            && let Some(connection) = favourite.and_then(|node| self.cluster.pool.ready(node))
        {
            self.tried.push(Target::Node(connection.node));
            return self.send(connection, None, now);
        }
        let members = self.members();
        let mut candidates = self.cluster.pool.candidates(&members, favourite, &self.tried);
        if let Some(node) = self.policy.only_node {
            candidates.retain(|candidate| candidate.target == Target::Node(node));
        }
        // While a live member may still answer, no suspect one is asked. A write that is sent into a dead connection has an
        // uncertain outcome.
        let holds_request = self.oldest_sent().is_some_and(|since| now < since + MEMBER_HOLD_TIME + self.policy.hold);
        if holds_request || (self.no_quorum.is_some() && self.policy.write) || self.fallback.is_some() {
            candidates.retain(|candidate| candidate.health != Health::Suspect);
        }
        let home = self.policy.home.map(Target::Node).filter(|_| self.round == 0);
        let home = home.filter(|home| candidates.iter().any(|known| known.target == *home && !known.tried));
        let target = home.or_else(|| choose_target(&candidates, self.cluster.rotation));
        let copies = self.attempts.iter().filter(|attempt| !matches!(attempt, Attempt::Connecting(..))).count();
        let Some(target) = target.filter(|_| copies < MAX_COPIES) else { return self.next_round(now) };
        self.tried.push(target);
        if let Some(node) = favourite.filter(|node| for_leader && target != Target::Node(*node)) {
            self.cluster.pool.connect_in_advance(node);
        }
        match self.cluster.pool.connection(target) {
            Some(PoolConnection::Ready(connection)) => return self.send(connection, None, now),
            Some(PoolConnection::Connecting(result)) => {
                self.attempts.push(Attempt::Connecting(target, result));
                let patience = self.cluster.options.dial_patience;
                let patience = if self.policy.first_contact { patience.min(ENDPOINT_STAGGER) } else { patience };
                self.next_attempt = Some(now + patience);
            }
            None => (),
        }
        None
    }

    /// Begins another round, as every target was asked.
    fn next_round(&mut self, now: Instant) -> Finished {
        if self.attempts.is_empty() {
            // Every member that can be reached lacks the changes, and no later round finds them.
            if self.no_quorum.is_some() || matches!(self.last_error, Some(Error::Compacted { .. })) {
                return Some(Err(self.time_is_up()));
            }
            let unreachable = self.last_error.is_none() && !self.connect_failures.is_empty();
            // An unknown host name is probably mistyped if the client has never reached the
            // cluster.
            let hopeless =
                |failure: &ConnectFailure| failure.refused || (failure.unresolved && self.policy.first_contact);
            if unreachable && self.connect_failures.iter().all(hopeless) {
                return Some(Err(self.unreachable()));
            }
        }
        // After `NoQuorum`, each member is asked only once, too.
        if self.no_quorum.is_some() && !self.attempts.is_empty() {
            self.next_attempt = None;
            return None;
        }
        self.tried.clear();
        for attempt in &self.attempts {
            self.tried.push(match attempt {
                Attempt::Connecting(target, _) => *target,
                Attempt::Queued(connection, _) | Attempt::Sent { connection, .. } => Target::Node(connection.node),
            });
        }
        self.pause(now);
        None
    }

    fn pause(&mut self, now: Instant) {
        self.next_attempt = Some(now + self.cluster.backoff(self.round));
        self.round += 1;
    }

    /// Sends the request, unless another copy waits for its answer and a second one could do harm.
    fn send(&mut self, connection: Arc<NodeConnection>, room: Option<Room>, now: Instant) -> Finished {
        if !self.policy.safe && self.waits_for_answer() {
            self.next_attempt = None;
            return None;
        }
        if self.policy.write && self.cluster.pool.is_cut_off_from(connection.node) {
            self.last_error
                .get_or_insert_with(|| Error::Unavailable { node: connection.node, why: NO_ANSWER.into() });
            self.next_attempt = Some(now);
            return None;
        }
        if self.stamp_before < Hlc::MAX
            && !self.is_uncertain()
            && let Some(late) = self.too_late(connection.stamping_ms())
        {
            return Some(Err(late));
        }
        // The node's own timeout error says more than ours, so it gets the time to arrive.
        let left = self.give_up.saturating_duration_since(now);
        let margin = (left / 10).min(Duration::from_millis(50));
        let timeout_ms = u32::try_from((left - margin).as_millis()).unwrap_or(u32::MAX).max(1);
        let epoch = self.set_epoch();
        match self.send_copy(&connection, timeout_ms, room) {
            Ok(request) => {
                if let Some(search) = &mut self.no_quorum
                    && !self.cluster.pool.is_cut_off_from(connection.node)
                {
                    search.probe(&connection, now, connection.is_suspect());
                }
                self.attempts.push(Attempt::Sent { connection, request, since: now, epoch });
                self.next_attempt = Some(now + self.patience());
            }
            Err(NotSent::Full) => {
                let full = connection.clone();
                self.attempts.push(Attempt::Queued(connection, Box::pin(async move { full.room().await })));
                self.next_attempt = Some(now + self.cluster.options.patience);
            }
            Err(NotSent::Closed) => {
                self.cluster.pool.lost(&connection);
                // If a new connection has replaced an old one, the node itself is healthy.
                if self.cluster.pool.ready(connection.node).is_some() {
                    self.tried.retain(|target| *target != Target::Node(connection.node));
                }
                self.next_attempt = Some(now);
            }
        }
        None
    }

    /// Sends one copy, with the options that depend on its connection.
    fn send_copy(
        &mut self,
        connection: &NodeConnection,
        timeout_ms: u32,
        room: Option<Room>,
    ) -> Result<SentRequest<'a>, NotSent> {
        if let Some(id) = self.policy.precondition.id
            && let Some(options) = self.request.options_mut()
        {
            options.namespace_id = Some(id);
        }
        if self.is_uncertain()
            && let Some(options) = self.request.options_mut().filter(|options| options.defer == Defer::Allowed)
        {
            options.defer = Defer::Repeated;
        }
        let since = self.earlier_copy();
        let (Some((namespace, footprint)), Request::Data(data)) = (self.eventual_write(), &mut self.request) else {
            return connection.send(&self.request, timeout_ms, room).map(SentRequest::Plain);
        };

        // Other writes never have a second copy.
        if self.policy.repeatable && since.is_none() {
            self.first_copy = Some(connection.before_stamps(data, self.stamp_after));
        }
        let limit = connection.limit_stamp(
            data,
            timeout_ms,
            StampWindow { after: self.stamp_after, before: self.stamp_before, since },
        );
        let pending = connection.send(&self.request, timeout_ms, room);

        // The next copy may go to a strong epoch, or to a node that knows no windows.
        if let Some(options) = self.request.options_mut() {
            options.stamp_window = StampWindow::ANY;
        }
        Ok(SentRequest::Write(SentWrite::new(pending?, namespace, footprint, limit)))
    }

    fn waits_for_answer(&self) -> bool {
        self.oldest_sent().is_some()
    }

    /// Returns whether the home is about to answer, or to be connected.
    fn waits_for_home(&self) -> bool {
        self.attempts.iter().any(|attempt| match attempt {
            Attempt::Connecting(target, _) => self.policy.home.map(Target::Node) == Some(*target),
            Attempt::Queued(connection, _) | Attempt::Sent { connection, .. } => {
                self.policy.home == Some(connection.node)
            }
        })
    }

    /// Returns when the oldest copy that still waits was sent.
    fn oldest_sent(&self) -> Option<Instant> {
        self.attempts.iter().find_map(|attempt| match attempt {
            Attempt::Sent { since, .. } => Some(*since),
            _ => None,
        })
    }

    /// Returns how long a member may take before another one is asked as well. Each copy of a write crosses the links between
    /// the members. So a write gets twice its usual time, and four microseconds for each byte.
    fn patience(&self) -> Duration {
        let expected = self.policy.namespace.filter(|_| self.policy.write).map_or(Duration::ZERO, |namespace| {
            let bytes = self.data_request().map_or(0, |request| request.op.written_bytes());
            2 * namespace.with(|state| state.write_time) + Duration::from_micros(4 * bytes as u64)
        });
        self.cluster.options.patience.max(expected.min(MAX_WRITE_TIME)) + self.policy.hold
    }

    /// Marks the members that have held the request for too long as suspect. The next attempt asks
    /// another one.
    fn mark_slow_members(&mut self) {
        let now = Instant::now();
        let patience = self.patience();
        for attempt in &self.attempts {
            match attempt {
                Attempt::Sent { connection, since, .. } if now >= *since + patience => connection.suspect(),
                // This member answers other requests, so it is only busy. Another one would be,
                // too.
                Attempt::Queued(connection, _) if !connection.is_suspect() => {
                    self.next_attempt = Some(now + patience);
                }
                _ => (),
            }
        }
    }

    // Events.

    async fn on_event(&mut self, event: Event) -> Finished {
        match event {
            Event::Connected(Ok(connection)) => {
                let target = Target::Node(connection.node);
                if !self.tried.contains(&target) {
                    self.tried.push(target);
                }
                if self.policy.only_node.is_some_and(|node| node != connection.node) {
                    return None;
                }
                self.send(connection, None, Instant::now())
            }
            Event::Room(connection, room) => self.send(connection, room, Instant::now()),
            Event::Connected(Err(failure)) => {
                self.connect_failures.retain(|known| known.address != failure.address);
                self.connect_failures.push(failure);
                self.try_next_at_once();
                None
            }
            Event::Replied(connection, Err(ConnectionLost), _) => {
                self.cluster.pool.lost(&connection);
                self.ask_again(&connection);
                self.uncertain |= self.policy.write;
                if self.policy.write && !self.policy.safe {
                    let why = format!("the connection to {} ended before the answer came", connection.address);
                    return Some(Err(Error::OutcomeUnknown { why }.into()));
                }
                self.try_next_at_once();
                None
            }
            Event::Replied(connection, Ok(Response::Error(Error::Late { now_ms })), _) => {
                if let Some(late) = self.too_late(now_ms) {
                    return Some(Err(late));
                }
                connection.was_late(now_ms);
                self.tried.retain(|target| *target != Target::Node(connection.node));
                self.try_next_at_once();
                None
            }
            Event::Replied(connection, Ok(Response::Error(error)), epoch) => {
                self.on_error(&connection, error, epoch).await
            }
            Event::Replied(from, Ok(Response::Data(answer)), epoch) if self.is_stale(&answer.meta, epoch) => {
                tracing::trace!(
                    node = %from.node, epoch = %answer.meta.epoch,
                    "ignored an answer from an earlier epoch"
                );
                self.wait_for_change().await;
                None
            }
            Event::Replied(from, Ok(response), _) if self.is_fallback(&response) => {
                self.fallback.get_or_insert_with(|| Box::new(NodeAnswer { response, from }));
                self.ask_others_briefly(Instant::now());
                None
            }
            Event::Replied(from, Ok(response), _) => Some(Ok(NodeAnswer { response, from })),
        }
    }

    /// Returns whether an answer to a copy of this epoch has data that ends the request.
    fn is_final(&self, response: &Response, epoch: Epoch) -> bool {
        matches!(response, Response::Data(answer) if !self.is_stale(&answer.meta, epoch))
            && !self.is_fallback(response)
    }

    fn is_fallback(&self, response: &Response) -> bool {
        matches!(response, Response::Data(answer) if answer.meta.age != Age::Current)
            && !self.policy.write
            && self.data_request().is_some_and(|request| request.options.freshness == Freshness::IfPossible)
    }

    /// Returns the answer of a member without a quorum in the place of an error.
    pub(crate) fn or_fallback(&mut self, result: Result<NodeAnswer, ClientError>) -> Result<NodeAnswer, ClientError> {
        result.or_else(|error| self.fallback.take().map(|answer| self.dated(*answer)).ok_or(error))
    }

    fn ask_others_briefly(&mut self, now: Instant) {
        self.next_attempt = Some(now);
        if self.no_quorum.is_some() {
            return;
        }
        let mut search = QuorumSearch::new(now);
        for attempt in &self.attempts {
            if let Attempt::Sent { connection, since, .. } = attempt
                && !self.cluster.pool.is_cut_off_from(connection.node)
            {
                search.probe(connection, *since, false);
            }
        }
        self.no_quorum = Some(search.into());
    }

    /// Returns a time before the stamp of the first copy of an eventual write, if that copy may have run. The
    /// next copy gives way to newer records.
    fn earlier_copy(&self) -> Option<Hlc> {
        let first = self.first_copy.filter(|_| self.is_uncertain())?;
        let eventual = self.policy.namespace?.with(|state| state.mode) == Some(Mode::Eventual);
        (eventual && self.data_request()?.op.is_repeatable()).then_some(first)
    }

    /// Starts the next attempt at once, unless it would be an unsafe second copy.
    fn try_next_at_once(&mut self) {
        if self.policy.safe || !self.waits_for_answer() {
            self.next_attempt = Some(Instant::now());
        }
    }

    /// Lets the node of a connection that has ended be asked again, if the fault was only the connection's.
    /// Returns whether it can be.
    fn ask_again(&mut self, ended: &Arc<NodeConnection>) -> bool {
        let replaced = self.cluster.pool.ready(ended.node).is_some_and(|current| !Arc::ptr_eq(&current, ended));
        let home = self.policy.home == Some(ended.node) && !self.home_again;
        self.home_again |= home;
        if replaced || home {
            self.tried.retain(|target| *target != Target::Node(ended.node));
        }
        replaced || home
    }

    async fn on_error(&mut self, connection: &Arc<NodeConnection>, error: Error, epoch: Epoch) -> Finished {
        tracing::trace!(node = %connection.node, %error, "a node answered with an error");
        // A node answers the requests that it holds when their client leaves an old connection.
        if matches!(error, Error::Unavailable { .. }) && connection.was_left() && self.ask_again(connection) {
            self.last_error = Some(error);
            self.try_next_at_once();
            return None;
        }
        // The home can still be reached, and then has the changes.
        if matches!(error, Error::Compacted { first: None, .. }) && self.waits_for_home() {
            self.last_error = Some(error);
            self.next_attempt = None;
            return None;
        }
        self.not_found += u32::from(matches!(error, Error::NamespaceNotFound { .. }));
        self.uncertain |= self.policy.write && matches!(error, Error::OutcomeUnknown { .. });
        if matches!(error, Error::SessionExpired { .. }) && !self.uncertain && self.waits_for_answer() {
            // The answer to the other copy decides: if that one is refused as well, the write did
            // not run.
            self.last_error = Some(error);
            self.next_attempt = None;
            return None;
        }
        self.learn_from_refusal(connection.node, &error);
        let action = decide(&error, self.retry_context());
        let now = Instant::now();
        match action {
            ErrorAction::Fail | ErrorAction::LearnPosition => return Some(Err(self.final_error(error).into())),
            ErrorAction::Redirect if self.policy.only_node.is_some() => {
                return Some(Err(self.final_error(error).into()));
            }
            ErrorAction::AskAnother => self.next_attempt = Some(now),
            ErrorAction::AskOthersBriefly if !self.has_untried_members() && self.attempts.is_empty() => {
                // A member with a quorum refused another copy only because of its old position.
                let expired = self.last_error.take().filter(|last| matches!(last, Error::SessionExpired { .. }));
                return Some(Err(self.final_error(expired.unwrap_or(error)).into()));
            }
            ErrorAction::AskOthersBriefly => self.ask_others_briefly(now),
            ErrorAction::Redirect => {
                self.follow_redirect(&error);
                self.next_attempt = Some(now);
                if self.redirects > MAX_FAST_REDIRECTS {
                    self.pause(now);
                    self.tried.clear();
                }
            }
            // Another round could end with a copy under way, and turn the refusal into an unknown outcome.
            ErrorAction::Pause if self.no_quorum.is_some() && matches!(error, Error::Unavailable { .. }) => {
                self.next_attempt = Some(now);
            }
            ErrorAction::Pause => {
                self.tried.clear();
                self.pause(now);
            }
            ErrorAction::LearnTopology => {
                let is_missing = matches!(error, Error::NamespaceNotFound { .. });
                let forgotten = is_missing && self.forget_namespace(epoch);
                self.learn_topology(is_missing.then_some(connection.node)).await;
                if forgotten && !self.is_uncertain() {
                    self.restart_with_new_plan();
                }
                if !self.has_untried_members() {
                    self.tried.clear();
                }
                self.pause(Instant::now());
            }
            ErrorAction::WaitForChange => self.wait_for_change().await,
            ErrorAction::FollowEpoch => {
                if let Some(result) = self.follow_epoch(&error, epoch).await {
                    return Some(result);
                }
            }
        }
        // A node without a replica says less than a member did. A dead member is only the cause of a lost quorum.
        let says_less = matches!(error, Error::NotHere { .. })
            || self.no_quorum.is_some() && matches!(error, Error::Unavailable { .. });
        if self.last_error.is_none() || !says_less {
            self.last_error = Some(error);
        }
        None
    }

    /// Learns which members are behind, for the next choice.
    fn learn_from_refusal(&self, node: NodeId, error: &Error) {
        let epoch = match error {
            Error::EpochChanged { epoch, .. } => Some(*epoch),
            Error::Changing { .. } | Error::Unavailable { .. } | Error::TokenNotCovered { .. } => None,
            Error::NoQuorum { .. } if let Some(namespace) = self.policy.namespace => {
                return namespace.with(|state| state.without_quorum = Some(node));
            }
            _ => return,
        };
        if let Some(namespace) = self.policy.namespace {
            namespace.with(|state| state.refused(node, epoch));
        }
    }

    fn follow_redirect(&mut self, error: &Error) {
        let Error::NotHere { members } = error else { return };
        self.redirects += 1;
        for (node, address) in members {
            self.cluster.pool.learn_address(*node, address);
        }
        if let Some(namespace) = self.policy.namespace {
            namespace.with(|state| state.learn_members(members.iter().map(|(node, _)| *node).collect()));
        }
    }

    async fn learn_topology(&mut self, from: Option<NodeId>) {
        // Boxed: the topology is fetched by a request like this one.
        Box::pin(self.cluster.refresh_from(from, self.end())).await;
        self.restart_if_replaced();
    }

    /// Waits for a change of the namespace's mode or members. Another member may already have
    /// completed it, and soon all of them will.
    async fn wait_for_change(&mut self) {
        if !self.has_untried_members() {
            self.learn_topology(None).await;
            self.tried.clear();
        }
        self.next_attempt = Some(Instant::now() + self.cluster.short_pause(self.delays));
        self.delays += 1;
    }

    /// Follows the namespace from the epoch in which a copy was sent to the current one.
    async fn follow_epoch(&mut self, error: &Error, sent: Epoch) -> Finished {
        let (&Error::EpochChanged { epoch, mode, .. }, Some(namespace)) = (error, self.policy.namespace) else {
            self.wait_for_change().await;
            return None;
        };
        namespace.with(|state| state.switched(epoch, mode));
        if self.plan.as_ref().is_some_and(|plan| plan.is_fixed) && epoch >= sent {
            return Some(Err(error.clone().into()));
        }
        let current = self.data_request().map_or(sent, |request| request.epoch);
        // A node that names no later epoch lags behind. An answer to a copy from an earlier plan
        // says nothing about the current plan.
        if epoch <= sent || sent < current {
            self.wait_for_change().await;
            return None;
        }
        if !self.policy.write {
            self.next_attempt = Some(Instant::now());
            self.tried.clear();
            return None;
        }
        let request = self.data_request();
        let write = SwitchedWrite {
            numbered: request.is_some_and(|request| request.attempt.is_some()),
            mode,
            uncertain: self.is_uncertain() && !self.policy.repeatable,
            conditional: request
                .is_some_and(|request| request.op.is_conditional() && !request.options.compares_locally),
        };
        self.ran_before |= !write.numbered && self.is_uncertain();
        match after_switch(write) {
            AfterSwitch::SendAgain => self.restart_with_new_plan(),
            AfterSwitch::OutcomeUnknown => return Some(Err(final_error(error.clone(), true, false).into())),
            AfterSwitch::Unsupported => {
                let why = "the namespace was switched, but conditional writes need strong mode".into();
                return Some(Err(Error::Unsupported { mode: Mode::Eventual, why }.into()));
            }
        }
        None
    }

    // The plan of a request for data.

    pub(crate) fn data_request(&self) -> Option<&DataRequest> {
        self.request.data()
    }

    /// Returns the namespace and keys of an eventual write in a session. It must not undo a later
    /// write of the session.
    fn eventual_write(&self) -> Option<(&'a SharedNamespace, Footprint)> {
        let plan = self.plan.as_ref().filter(|plan| plan.in_session)?;
        let request = self.data_request().filter(|request| request.attempt.is_none())?;
        let replaced = replaced_keys(&request.op);
        let stored = UnseenWrite::all_of(&request.op);
        (replaced.len() + stored.len() > 0).then_some((plan.namespace, Footprint { replaced, stored }))
    }

    fn continues_scan(&self) -> bool {
        matches!(self.data_request(), Some(DataRequest { op: Op::Scan { cursor: Some(_), .. }, .. }))
    }

    /// Sets the rules that depend on the plan.
    fn apply_plan(&mut self) {
        if let (Some(plan), Request::Data(request)) = (&self.plan, &self.request) {
            // A node in this process forwards what it must more cheaply than this client could.
            self.policy.prefers_leader = self.cluster.local.is_none() && plan.prefers_leader(request);
            // Only a strong namespace remembers its writes.
            self.policy.safe = !self.policy.write || request.attempt.is_some() || self.policy.repeatable;
        }
    }

    /// Sends the request again with a new plan: no copy of it has run.
    fn restart_with_new_plan(&mut self) {
        if let (Some(plan), Request::Data(request)) = (&mut self.plan, &mut self.request) {
            plan.renew(request);
        }
        self.restart();
    }

    /// Sends the request again, after the client has learned the position of the namespace.
    pub(crate) fn restart_at_new_position(&mut self) {
        if let (Some(plan), Request::Data(request)) = (&mut self.plan, &mut self.request) {
            plan.renew_position(request);
        }
        self.restart();
    }

    fn restart(&mut self) {
        self.apply_plan();
        // The answers to the copies that wait are known.
        self.attempts.retain(|attempt| matches!(attempt, Attempt::Connecting(..)));
        self.uncertain = false;
        self.first_copy = None;
        self.no_quorum = None;
        self.give_up = self.policy.deadline;
        self.last_error = None;
        self.tried.clear();
        self.next_attempt = Some(Instant::now());
    }

    /// Starts again if the name now belongs to another namespace. If the write may have run in the
    /// deleted one, it must not run in this one too: the request then ends.
    fn restart_if_replaced(&mut self) {
        let Some(plan) = self.plan.as_ref().filter(|plan| plan.is_replaced()) else { return };
        if !self.is_uncertain() {
            self.restart_with_new_plan();
        } else if plan.id != NamespaceId::default() {
            self.give_up = Instant::now();
        }
    }

    /// Forgets the namespace if the catalog has none with this name that has reached `epoch`.
    fn forget_namespace(&self, epoch: Epoch) -> bool {
        let Some((namespace, plan)) = self.policy.namespace.zip(self.plan.as_ref()) else { return false };
        namespace.with(|state| state.forget(plan.id, epoch))
    }

    /// Sets the epoch for the next copy, and returns it. A read always uses the latest epoch. A
    /// write uses the epoch of its plan, as more than this number depends on it.
    fn set_epoch(&mut self) -> Epoch {
        let Request::Data(request) = &mut self.request else { return Epoch::default() };
        if let (false, Some(namespace)) = (self.policy.write, self.policy.namespace) {
            request.epoch = request.epoch.max(namespace.with(|state| state.epoch));
        }
        request.epoch
    }

    /// Returns whether a read was answered in an earlier epoch than the session has already seen.
    /// For a write, such an answer is good news: it ran.
    fn is_stale(&self, meta: &Meta, sent: Epoch) -> bool {
        !self.policy.write && meta.epoch < sent
    }

    /// Returns whether a write has a lower position in the log than the client had seen before it. Logs only grow.
    pub(crate) fn went_back(&self, meta: &Meta) -> bool {
        let attempt = self.data_request().and_then(|request| request.attempt);
        attempt.is_some_and(|attempt| attempt.epoch == meta.epoch && (1..attempt.seen).contains(&meta.position))
    }

    // The state that decisions depend on.

    fn members(&self) -> Vec<NodeId> {
        let members = |state: &mut NamespaceState| state.members.clone();
        self.policy.namespace.map(|namespace| namespace.with(members)).unwrap_or_default()
    }

    fn has_untried_members(&self) -> bool {
        if self.policy.only_node.is_some() {
            return false;
        }
        let members = self.members();
        let candidates = self.cluster.pool.candidates(&members, None, &self.tried);
        candidates.iter().any(|candidate| !candidate.tried && (candidate.member || members.is_empty()))
    }

    fn retry_context(&self) -> RetryContext {
        RetryContext {
            safe: self.policy.safe,
            uncertain: self.is_uncertain(),
            untried_members: self.has_untried_members(),
            not_found: self.not_found,
            continues_scan: self.continues_scan(),
            waits_for_change: self.policy.waits_for_change,
            waits_for_room: !self.cluster.sheds_reads || self.policy.write || self.round < ROUNDS_BEFORE_SHEDDING,
        }
    }

    /// Returns whether a copy of this write may have run.
    fn is_uncertain(&self) -> bool {
        self.uncertain || (self.policy.write && self.waits_for_answer())
    }

    // Errors for the caller.

    fn final_error(&self, error: Error) -> Error {
        // An old position ends no request: it is sent again with a new one.
        let ran_before = self.ran_before && !matches!(error, Error::SessionExpired { .. });
        // A copy from an earlier epoch had no number, so no verdict covers it.
        let numbered = !ran_before && self.data_request().is_some_and(|request| request.attempt.is_some());
        final_error(error, self.is_uncertain() || ran_before, numbered)
    }

    /// Returns the error for a write whose caller allows no stamp at this time.
    fn too_late(&self, now_ms: u64) -> Option<ClientError> {
        let is_late = self.policy.write && now_ms >= self.stamp_before.millis();
        is_late.then(|| self.final_error(Error::Late { now_ms }).into())
    }

    fn time_is_up(&mut self) -> ClientError {
        let after = self.policy.timeout;
        self.uncertain |= self.ran_before;
        match self.last_error.take() {
            // A node has named the members, but they cannot be reached.
            Some(Error::NotHere { .. })
                if !self.waits_for_answer() && !self.uncertain && self.lacks_connections() =>
            {
                self.unreachable()
            }
            // One of them holds the request.
            Some(Error::NotHere { .. }) if self.waits_for_answer() && !self.is_uncertain() => self.silence(),
            Some(error) => self.final_error(error).into(),
            None if self.is_uncertain() => {
                Error::OutcomeUnknown { why: format!("no answer within {}", span(after.as_millis() as u64)) }.into()
            }
            None if !self.waits_for_answer() && !self.uncertain && self.lacks_connections() => self.unreachable(),
            None => self.silence(),
        }
    }

    fn silence(&self) -> ClientError {
        ClientError::TimedOut { after: self.policy.timeout, why: "no node answered".into() }
    }

    fn lacks_connections(&self) -> bool {
        !self.connect_failures.is_empty() || self.attempts.iter().any(|a| matches!(a, Attempt::Connecting(..)))
    }

    fn unreachable(&mut self) -> ClientError {
        let refused = self.attempts.is_empty() && self.connect_failures.iter().all(|failure| failure.refused);
        let failures = self.connect_failures.drain(..);
        let mut tried: Vec<_> = failures.map(|failure| (failure.address.to_string(), failure.why)).collect();
        for attempt in &self.attempts {
            if let Attempt::Connecting(target, _) = attempt {
                let address = self.cluster.pool.address(*target);
                if tried.iter().all(|(known, _)| *known != address) {
                    tried.push((address, NO_ANSWER.into()));
                }
            }
        }
        let error = if refused { ClientError::Refused { tried } } else { ClientError::Unreachable { tried } };
        if self.is_uncertain() {
            let why = format!("an earlier attempt was sent but not answered, and then: {error}");
            return Error::OutcomeUnknown { why }.into();
        }
        error
    }
}
