//! The clients of `duet-kit` on simulated machines, and a [workload](Workload) that chooses a way for each.

mod workload;

use std::{sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{Request, Response, request::Builder},
};
use duet_client::{Class, Namespace};
use duet_front::Caller;
pub(super) use duet_kit::ways::{Call, Failure, LOCK, Reply};
use duet_kit::ways::{Values, etcd, http, library};
use duet_proto::Role;
use rand::{RngExt, seq::IteratorRandom};
use serde_json::Value as Json;

pub(super) use self::workload::{Promises, Workload};
use super::{
    World,
    pauses::Pauses,
    text,
    world::{EtcdServices, HttpServices},
};

const VALUES: Values = Values::Decimal;
/// The time in which a node must answer an HTTP request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(4);

/// A way in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Library,
    /// The library in a process that has only the token of a session.
    Session,
    Http,
    Etcd,
}

/// The path of one request.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) way: Way,
    /// The machine that gets a request of HTTP or etcd.
    pub(super) machine: u32,
    /// The token of an exported session, or the header `Duet-Session`.
    pub(super) session: String,
    pub(super) idempotency_key: Option<u64>,
    /// The header `Duet-Before-Ms`.
    pub(super) before_ms: Option<u64>,
}

/// One user of a namespace. Cheap to clone.
#[derive(Clone)]
pub(super) struct Ways {
    pub(super) namespace: Namespace,
    caller: Caller,
    etcd: EtcdServices,
    http: HttpServices,
    pauses: Pauses,
}

impl Route {
    pub(super) fn new(way: Way, machine: u32) -> Route {
        Route { way, machine, session: String::new(), idempotency_key: None, before_ms: None }
    }
}

impl Ways {
    pub(super) async fn open(world: &mut World, client: u32, name: &str) -> Result<Ways, String> {
        let namespace = world.client(client, Role::Client).await?.namespace(name).map_err(text)?;
        let mut caller = Caller::new(([10, 0, 2, 1], 50_000).into(), Some(namespace.name().clone()));
        caller.certified = Some(format!("client-{client}").into());
        Ok(Ways { namespace, caller, etcd: world.etcd(), http: world.http.clone(), pauses: world.pauses.clone() })
    }

    /// Returns a route through any running node, on either side of a partition.
    pub(super) fn any_route(&self, way: Way, rng: &mut impl RngExt) -> Route {
        Route::new(way, self.http.lock().keys().copied().choose(rng).unwrap_or(1))
    }

    pub(super) async fn send(&self, route: &Route, call: Call) -> Result<Reply, Failure> {
        match route.way {
            Way::Library => Box::pin(library::send(&self.namespace, VALUES, call)).await,
            Way::Session => Box::pin(library::send_in_session(&self.namespace, &route.session, VALUES, call)).await,
            Way::Http => {
                let head = self.head(route);
                let (request, body) = http::request(&head, VALUES, &call)?;
                http::reply(&head, VALUES, &call, self.exchange(route.machine, request, body).await?).await
            }
            Way::Etcd => {
                let service = self.etcd.lock().get(&route.machine).cloned().ok_or_else(is_down)?;
                let line = service.connection(self.caller.clone());
                self.on_machine(route.machine, Box::pin(etcd::send(line, VALUES, call))).await?
            }
        }
    }

    /// Sends any HTTP request. Returns the body and the session.
    pub(super) async fn request(
        &self,
        route: &Route,
        method: &str,
        path: &str,
        body: Option<Json>,
    ) -> Result<(Json, String), Failure> {
        let head = self.head(route);
        let body = body.map_or_else(Body::empty, |body| body.to_string().into());
        let response = self.exchange(route.machine, head.to(method, path), body).await?;
        let (response, session) = http::read(&head, response).await?;
        Ok((serde_json::from_slice(response.body()).unwrap_or_default(), session))
    }

    /// Returns the time that a machine tells its HTTP clients.
    pub(super) async fn time_ms(&self, machine: u32) -> Option<u64> {
        let request = Request::get(format!("/v1/ns/{}/keys/any", self.namespace.name()));
        let answer = self.exchange(machine, request, Body::empty()).await.ok()?;
        answer.headers().get("duet-time-ms")?.to_str().ok()?.parse().ok()
    }

    fn head<'a>(&'a self, route: &'a Route) -> http::Head<'a> {
        http::Head {
            namespace: self.namespace.name(),
            timeout: HTTP_TIMEOUT,
            session: &route.session,
            idempotency_key: route.idempotency_key,
            before_ms: route.before_ms,
        }
    }

    async fn exchange(&self, machine: u32, request: Builder, body: Body) -> Result<Response<Body>, Failure> {
        let request = request.body(body).map_err(|error| Failure::new(Class::Fatal, "invalid_request", error))?;
        let api = self.http.lock().get(&machine).cloned().ok_or_else(is_down)?;
        let service = api.service(self.caller.clone(), true);
        self.on_machine(machine, service.answer(request)).await
    }

    /// Runs the work of a node. It waits during a pause, and its answer is lost in a crash.
    async fn on_machine<T>(&self, machine: u32, work: impl Future<Output = T>) -> Result<T, Failure> {
        let process = || self.http.lock().get(&machine).cloned();
        let before = process().ok_or_else(is_down)?;
        let answer = self.pauses.of(machine).run(work).await;
        match process() {
            Some(after) if Arc::ptr_eq(&before, &after) => Ok(answer),
            _ => Err(Failure::new(Class::Unknown, "crashed", "the node has crashed")),
        }
    }
}

fn is_down() -> Failure {
    Failure::new(Class::Retry, "unreachable", "the node is down")
}
