//! The one way into a node. QUIC, etcd's API and the console all call [`Service::call`].
//!
//! ```text
//!  QUIC ────────── Route::Local ──┐                           ┌──────────────────────────────► local ─► router ─► engine
//!  HTTP, console ─ Route::Node ───┼─► call: rights, quotas ───┤  Member: it chooses a member ──┘
//!  etcd's API ──── Route::Member ─┘                           └─► forwarder ─────────────────► another member
//! ```
//!
//! The node that knows the client checks a call, once. Another member gets it from this node, and trusts that check. A call
//! never returns to an earlier part.

mod deadline;
mod forwarder;
mod host;
mod key_owner;
mod local;
mod outbox;
mod queries;
mod sites;
mod timing;

use std::pin::pin;

use bytes::Bytes;
use duet_front::{Call, Origin, Route};
use duet_gate::{Charge, ClientContext};
use duet_proto::{
    Admin, Answer, Class, Consistency, DataRequest, Error, LeaseId, LeaseInfo, Mode, NamespaceName, Op, Outcome,
    Query, Request, Response, Role, Stage, StageTimes, WatchStart, deferred::Defer, limits,
};
use duet_router::NamespaceState;
use duet_store::stages;
use futures::future::BoxFuture;
use tokio::time::{Duration, Instant, timeout, timeout_at};

use self::outbox::OutboxCall;
use self::{
    deadline::{Deadline, GRACE, late},
    local::{Local, internal},
};
pub(crate) use self::{forwarder::Forwarder, sites::Turns};
use crate::Node;

/// The time in which a namespace must show its quorum before a switch. It suffices for an election.
const QUORUM_WAIT: Duration = Duration::from_secs(3);

/// The time that this node's replica gets for a read, before the forwarder may ask other members.
const DIRECT_READ: Duration = Duration::from_millis(250);

/// The service of a node for its clients.
#[derive(Clone, Copy, Debug)]
pub struct Service<'a> {
    node: &'a Node,
}

impl<'a> Service<'a> {
    pub(crate) fn new(node: &'a Node) -> Service<'a> {
        Service { node }
    }

    /// Checks the rights and quotas of a call. Then runs it on this node, or forwards it.
    ///
    /// # Errors
    /// The refusals of the gate, and the errors of the request.
    pub async fn call(self, origin: Origin<'_>, call: &Call) -> Result<Response, Error> {
        let request = &call.request;
        let route = self.route(call);
        let deadline =
            if route == Route::Local { self.local().deadline(call.timeout) } else { Deadline::after(call.timeout) };
        // Only what runs here is counted. Other members still serve the clients of a node that is stopping.
        let counted = if route == Route::Local { Some(self.local().admit(request, deadline)?) } else { None };
        let mut times = StageTimes::default();
        let mut result = match origin {
            Origin::Client(client, charge) => {
                stages::measure(&mut times, pin!(self.call_for_client(client, charge, request, route, deadline)))
                    .await
            }
            Origin::Monitor => Box::pin(self.call_for_monitor(request, route, deadline)).await,
        };

        let took = deadline.began().elapsed();
        if let Origin::Client(client, _) = origin {
            timing::end(self.node, &client.requester().who, request, took, times, &mut result);
        }
        if let Some(counted) = counted {
            counted.end_after(took, result.as_ref().err());
        }
        result
    }

    fn local(self) -> Local<'a> {
        Local { node: self.node }
    }

    /// Returns the route that a call takes.
    fn route(self, call: &Call) -> Route {
        let route = match (&call.request, call.route) {
            // Each node knows the catalog, and only this one knows the client.
            (Request::Admin(..) | Request::Timestamps(_) | Request::Query(Query::Whoami), _) => Route::Local,
            (Request::Data(..) | Request::Query(Query::Term(_)), route) => route,
            (Request::Query(_), Route::Member(node)) => node.map_or(Route::Local, Route::Node),
            (Request::Query(_), route) => route,
        };
        if route == Route::Node(self.node.config().node) { Route::Local } else { route }
    }

    async fn call_for_client(
        self,
        client: &ClientContext,
        charge: Charge,
        request: &Request,
        route: Route,
        deadline: Deadline,
    ) -> Result<Response, Error> {
        if let Some(site) = client.requester().site() {
            return Box::pin(sites::SiteCall { service: self, client, site, deadline }.run(request)).await;
        }
        let Request::Data(data) = request else {
            // Rare steps are boxed, because the future of each request has room for the largest step.
            let response = Box::pin(self.handle_control(client, request, route, deadline)).await?;
            return Ok(queries::filter_visible(client, response));
        };
        let with_owner = key_owner::add(client.requester(), data)?;
        let request = with_owner.as_deref().unwrap_or(request);

        let read_leases = |lease| -> BoxFuture<'_, _> { Box::pin(self.read_leases(data, lease, route, deadline)) };
        let permit = {
            let entering = pin!(client.enter(&data.namespace, &data.op, charge, &read_leases, deadline.at));
            stages::if_waiting(Stage::Gate, deadline.began(), entering).await?
        };
        // A future in a variable would be copied when it is awaited.
        let run = || self.run(request, route, deadline);
        let mut result = match data.op.watch() {
            Some(watch) => Box::pin(client.while_readable(&data.namespace, &watch.range, run())).await?,
            None if let Some(ticket) = data.options.runs_again.as_deref() => {
                let (name, of) = (&data.namespace, ticket.node);
                let call = OutboxCall { service: self, client, name, of, route, deadline };
                Box::pin(call.run_again(ticket.number, request, data)).await
            }
            None if route == Route::Local && self.may_defer(data) => {
                Box::pin(self.local().run_or_defer(client, request, deadline)).await
            }
            None => run().await,
        };
        if let Ok(Response::Data(answer)) = &mut result
            && let Err(refusal) =
                self.node.router().gate().hold_answer(&data.namespace, &data.op, &mut answer.outcome)
        {
            result = Err(refusal);
        }
        match &result {
            Ok(Response::Data(Answer { outcome: Outcome::Deferred(_), .. })) => permit.end_deferred(),
            result => permit.end(result.as_ref().err()),
        }
        result
    }

    /// Returns whether a request may end in an outbox. At a site, each eventual write does.
    fn may_defer(self, data: &DataRequest) -> bool {
        data.options.defer != Defer::Never || self.node.router().is_copy(&data.namespace) && data.op.is_write()
    }

    /// Checks and runs a request that is not for data.
    async fn handle_control(
        self,
        client: &ClientContext,
        request: &Request,
        route: Route,
        deadline: Deadline,
    ) -> Result<Response, Error> {
        let router = self.node.router();
        match request {
            Request::Admin(admin, options) => {
                client.permit(admin, deadline.at).await?;
                let mut admin = admin.clone();
                match &mut admin {
                    Admin::SwitchMode { name, to: Mode::Eventual, .. } => self.check_quorum(name, deadline).await?,
                    // The catalog keeps the revision, so a future one would also delete what is written later.
                    Admin::Compact { name, revision } => {
                        *revision = self.revision(name, deadline).await?.min(*revision)
                    }
                    _ => {}
                }
                let done = router.admin_with(client.requester(), admin, options, deadline.at);
                return timeout_at(deadline.at + GRACE, done).await.map_err(|_| late(request, deadline))?;
            }
            Request::Query(Query::Whoami) => {
                router.gate().catch_up().await;
                let whoami = duet_gate::whoami(&*router.gate().policy(), client.requester());
                return Ok(Response::Whoami(Box::new(whoami)));
            }
            Request::Query(Query::Outbox(name, request)) => {
                let of = if let Route::Node(node) = route { node } else { self.node.config().node };
                return OutboxCall { service: self, client, name, of, route, deadline }
                    .run(*request)
                    .await
                    .map(Response::Outbox);
            }
            Request::Query(Query::Tickets(name, of, request)) => {
                let page = OutboxCall { service: self, client, name, of: *of, route, deadline }.run(*request).await?;
                return Ok(Response::Tickets(Box::new(page.into())));
            }
            Request::Query(Query::Site(_)) if !matches!(client.requester().who, duet_proto::Who::Node(_)) => {
                return Err(Error::Unauthorized { needed: Role::Site, has: Role::Client });
            }
            Request::Query(Query::EtcdUrls(name) | Query::Term(name) | Query::RecentRequests(name)) => {
                client.see(name)?
            }
            _ => {}
        }
        self.run(request, route, deadline).await
    }

    /// Returns the revision of a namespace, or 0 if it is eventual.
    async fn revision(self, name: &NamespaceName, deadline: Deadline) -> Result<u64, Error> {
        let read = DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() });
        match self.run(&Request::Data(read), Route::Member(None), deadline).await? {
            Response::Data(Answer { outcome: Outcome::Batch(result), .. }) => Ok(result.revision),
            _ => Err(internal(self.node, "a batch has another answer")),
        }
    }

    /// Refuses to begin a switch to eventual without a quorum. Such a switch cannot be taken back, and would surprise the
    /// clients when the members return, perhaps days later.
    async fn check_quorum(self, name: &NamespaceName, deadline: Deadline) -> Result<(), Error> {
        self.node.router().gate().catch_up().await;
        let view = self.node.router().view();
        let record = view.namespace(name).map(|entry| &entry.record);
        if !record.is_some_and(|record| record.mode == Mode::Strong && record.state == NamespaceState::Stable) {
            return Ok(());
        }
        let read = DataRequest::new(name.clone(), Op::Get { key: Bytes::from_static(&[0]) });
        let timeout = QUORUM_WAIT.min(deadline.timeout / 2);
        let read = Request::Data(read);
        match self.run(&read, Route::Member(None), Deadline::after(timeout)).await {
            Ok(_) => Ok(()),
            Err(error @ (Error::NoQuorum { .. } | Error::NamespaceNotFound { .. })) => Err(error),
            Err(error) => {
                let why =
                    format!("a switch to eventual needs a quorum of its members, and none has answered: {error}");
                Err(Error::Changing { namespace: name.clone(), why })
            }
        }
    }

    async fn call_for_monitor(self, request: &Request, route: Route, deadline: Deadline) -> Result<Response, Error> {
        if !reveals_no_data(request) {
            return Err(Error::Unauthorized { needed: Role::Admin, has: Role::Client });
        }
        let mut response = self.run(request, route, deadline).await?;
        if let Response::Data(Answer { outcome: Outcome::Watched(page), .. }) = &mut response {
            page.events.clear();
        }
        Ok(response)
    }

    /// Runs or forwards a request that has passed the gate.
    async fn run(self, request: &Request, route: Route, deadline: Deadline) -> Result<Response, Error> {
        let left = || deadline.at.saturating_duration_since(Instant::now());
        match route {
            Route::Local => self.local().run(request, deadline).await,
            // The client would take the wait for a connection for a write that may have run.
            Route::Node(node) if request.is_write() && !self.node.endpoint().peers().hears(node) => {
                Err(Error::Unavailable {
                    node,
                    why: format!("node {} has no connection to it", self.node.config().node),
                })
            }
            Route::Node(node) => {
                let relayed = timing::forward(self.node.forwarder()?.relay(node, request, left()));
                let answer = timeout_at(deadline.end(request), relayed).await;
                answer.unwrap_or_else(|_| Err(late(request, deadline)))
            }
            Route::Member(None) if let Some(answer) = self.read_directly(request, deadline).await => answer,
            // The forwarder has a timer of its own.
            Route::Member(only) => timing::forward(self.node.forwarder()?.send(only, request, left())).await,
        }
    }

    /// Answers a linearizable read from this node's replica, or returns `None` if the forwarder must choose a member. Each
    /// member gives the same answer, so such a read needs the forwarder only after a failure.
    async fn read_directly(self, request: &Request, deadline: Deadline) -> Option<Result<Response, Error>> {
        let Request::Data(data @ DataRequest { op: Op::Batch { .. }, .. }) = request else {
            return None;
        };
        if data.op.is_write() || data.consistency != Consistency::Linearizable {
            return None;
        }
        let router = self.node.router();
        let forwarder = self.node.forwarder().ok()?;
        let is_member = router.view().namespace(&data.namespace).is_some_and(|entry| {
            entry.record.mode == Mode::Strong && entry.record.members.contains(&self.node.config().node)
        });
        if !is_member || forwarder.takes_all_reads() {
            return None;
        }
        let counted = self.local().admit(request, deadline).ok()?;
        let answer = timeout(DIRECT_READ, pin!(router.call(data, deadline.at))).await;
        if let Ok(result) = answer {
            counted.end(result.as_ref().err());
            if result.as_ref().err().is_none_or(|error| error.class() == Class::Caller) {
                return Some(result.map(Response::Data));
            }
        }
        forwarder.note_failed_read();
        None
    }

    /// Returns one lease or all leases in the namespace of a request.
    async fn read_leases(
        self,
        data: &DataRequest,
        id: Option<LeaseId>,
        route: Route,
        deadline: Deadline,
    ) -> Result<Vec<LeaseInfo>, Error> {
        let request = DataRequest::new(data.namespace.clone(), Op::Leases { id });
        let request = Request::Data(DataRequest { epoch: data.epoch, ..request });
        let route = if let Route::Member(_) = route { Route::Member(None) } else { route };
        match self.run(&request, route, deadline).await? {
            Response::Data(Answer { outcome: Outcome::Leases { leases, .. }, .. }) => Ok(leases),
            _ => Err(internal(self.node, "a request for a lease has another answer")),
        }
    }
}

/// Returns how long a watch or a site may wait for changes, and `None` for other requests.
pub(crate) fn hold(request: &Request) -> Option<Duration> {
    let hold_ms = match request {
        Request::Query(Query::Site(request)) => Some(request.hold_ms()).filter(|hold_ms| *hold_ms > 0)?,
        _ => request.data()?.op.watch()?.hold_ms,
    };
    Some(Duration::from_millis(hold_ms.min(limits::WATCH_HOLD_MS).into()))
}

/// Returns whether a request changes nothing, and its answer has neither keys nor users.
fn reveals_no_data(request: &Request) -> bool {
    match request {
        Request::Query(query) => {
            !matches!(query, Query::Whoami | Query::Outbox(..) | Query::Tickets(..) | Query::Site(_))
        }
        Request::Data(DataRequest { op: Op::Batch { actions }, .. }) => actions.is_empty(),
        // It asks for the current position. A change that comes just then is removed from the answer.
        Request::Data(DataRequest { op: Op::Watch(watch), .. }) => watch.start == WatchStart::Now,
        Request::Data(..) | Request::Admin(..) | Request::Timestamps(_) => false,
    }
}
