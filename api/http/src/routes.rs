//! The table of all routes.

use axum::http::{Method, StatusCode};
use duet_client::BoxFuture;

use crate::{
    answer::Answer,
    call::Call,
    openapi::{
        Shape::{self, AnyJson, Bytes, Events, Number, Version},
        json,
    },
    resources::{
        batch, cluster, conflicts, deferred, history, keys, leases, lists, quotas, rights, switches, typed, watch,
    },
    users,
};

pub(crate) const LOGIN: &str = "/v1/login";
pub(crate) const READY: &str = "/v1/ready";
pub(crate) const HEALTH: &str = "/v1/health";
const READ: &str = "Duet-Session Duet-Node revision local freshness";
const WRITE: &str = "Duet-Session Duet-Before-Ms Idempotency-Key Duet-Attempt Duet-Node Duet-Compare copies defer";
const PAGE: &str = "limit cursor";
const RANGE: &str = "prefix from to";

macro_rules! route {
    ($method:ident $path:literal, $handler:path, $summary:literal) => {
        Route::new(Method::$method, $path, Handler::ForUsers(|call| boxed(|| $handler(call))), $summary)
    };
}

/// Builds a future in its box. It has kilobytes, which `Box::pin` would copy there.
fn boxed<'a, F: Future<Output = Answer> + Send + 'a>(future: impl FnOnce() -> F) -> BoxFuture<'a, Answer> {
    Box::<F>::into_pin(Box::write(Box::new_uninit(), future()))
}

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = &[
    Route::new(Method::GET, "/v1/openapi.json", Handler::Document, "Returns this document")
        .answers(StatusCode::OK, &[AnyJson]),
    Route::new(Method::POST, LOGIN, Handler::Login, "Returns a token that all nodes accept for an hour")
        .body(json::<users::Login>()).answers(StatusCode::OK, &[json::<users::Token>()]),
    Route::new(Method::GET, READY, Handler::Probe { needs_majority: false }, "Checks that this node serves requests, for a load balancer")
        .answers(StatusCode::OK, &[AnyJson]),
    Route::new(Method::GET, HEALTH, Handler::Probe { needs_majority: true }, "Checks that this node also reaches a majority")
        .answers(StatusCode::OK, &[AnyJson]),

    // The cluster.
    route!(GET "/v1/status", cluster::status, "Tells whether the cluster is healthy")
        .answers(StatusCode::OK, &[json::<cluster::Status>()]),
    route!(GET "/v1/ns", cluster::namespaces, "Lists the namespaces")
        .answers(StatusCode::OK, &[json::<cluster::Namespaces>()]),
    route!(GET "/v1/ns/{namespace}", cluster::namespace, "Shows a namespace")
        .answers(StatusCode::OK, &[json::<cluster::Namespace>()]),
    route!(PUT "/v1/ns/{namespace}", cluster::create, "Creates a namespace")
        .body(json::<cluster::Creation>()).answers(StatusCode::CREATED, &[json::<cluster::Namespace>()]),
    route!(DELETE "/v1/ns/{namespace}", cluster::delete, "Deletes a namespace with all its data")
        .takes(&["confirm!"]),
    route!(GET "/v1/ns/{namespace}/switch", switches::show, "Shows the present switch and earlier ones")
        .answers(StatusCode::OK, &[json::<switches::Switches>()]),
    route!(POST "/v1/ns/{namespace}/switch", switches::begin, "Begins a switch of the mode")
        .body(json::<switches::Switch>()).answers(StatusCode::ACCEPTED, &[json::<cluster::Namespace>()]),
    route!(DELETE "/v1/ns/{namespace}/switch", switches::abort, "Aborts a switch")
        .answers(StatusCode::OK, &[json::<cluster::Namespace>()]),
    route!(POST "/v1/ns/{namespace}/switch/plan", switches::plan, "Predicts a switch, and changes nothing")
        .body(json::<switches::Switch>()).answers(StatusCode::OK, &[json::<switches::Plan>()]),
    route!(GET "/v1/ns/{namespace}/quota", quotas::show, "Shows the quotas and their use")
        .answers(StatusCode::OK, &[json::<quotas::Quotas>()]),
    route!(PUT "/v1/ns/{namespace}/quota", quotas::set, "Replaces all quotas")
        .body(json::<quotas::Amounts>()),
    route!(GET "/v1/ns/{namespace}/retention", history::retention, "Shows how much history is kept")
        .answers(StatusCode::OK, &[json::<history::Kept>()]),
    route!(PUT "/v1/ns/{namespace}/retention", history::keep, "Sets how much history is kept")
        .body(json::<history::Kept>()),

    // Plain keys.
    route!(GET "/v1/ns/{namespace}/keys", lists::keys, "Lists plain keys in order")
        .takes(&[READ, PAGE, RANGE, "keys_only reverse after folders deferred typed"]).answers(StatusCode::OK, &[json::<lists::Page>()]),
    route!(GET "/v1/ns/{namespace}/count", lists::count, "Counts plain keys")
        .takes(&[READ, RANGE, "cursor deferred typed"]).answers(StatusCode::OK, &[json::<lists::Count>()]),
    route!(GET "/v1/ns/{namespace}/keys/{key}", keys::get, "Reads a value")
        .takes(&[READ, "deferred If-Match If-None-Match"]).answers(StatusCode::OK, &[Bytes]),
    route!(PUT "/v1/ns/{namespace}/keys/{key}", keys::put, "Writes a value")
        .takes(&[WRITE, "ttl lease If-Match If-None-Match"]).body(Bytes).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(PATCH "/v1/ns/{namespace}/keys/{key}", keys::expire, "Sets the TTL of a key of any type")
        .takes(&["Duet-Session Duet-Before-Ms ttl! copies"]),
    route!(DELETE "/v1/ns/{namespace}/keys/{key}", keys::delete, "Deletes a key of any type")
        .takes(&[WRITE, "If-Match"]),
    route!(GET "/v1/ns/{namespace}/history/{key}", history::versions, "Lists the values of a key, the newest first")
        .takes(&[PAGE]).answers(StatusCode::OK, &[json::<history::Versions>()]),
    route!(GET "/v1/ns/{namespace}/revision", history::revision, "Returns the present revision, or that of a time")
        .takes(&["time_ms"]).answers(StatusCode::OK, &[json::<history::Revision>()]),
    route!(POST "/v1/ns/{namespace}/batch", batch::run, "Runs a batch or a transaction")
        .takes(&[WRITE, "freshness deferred"]).body(json::<batch::Batch>()).answers(StatusCode::OK, &[json::<batch::BatchResult>()]),
    route!(GET "/v1/ns/{namespace}/watch", watch::follow, "Follows changes")
        .takes(&[RANGE, "Duet-Session Last-Event-ID key present previous local deferred Duet-Node"]).answers(StatusCode::OK, &[Events]),

    // Counters, sets and maps.
    route!(GET "/v1/ns/{namespace}/elements", lists::elements, "Lists counters, members and fields in order")
        .takes(&[READ, PAGE, RANGE, "key keys_only deferred"]).answers(StatusCode::OK, &[json::<lists::Page>()]),
    route!(GET "/v1/ns/{namespace}/counters/{key}", typed::get, "Reads a counter")
        .takes(&[READ, "deferred"]).answers(StatusCode::OK, &[Number]),
    route!(PUT "/v1/ns/{namespace}/counters/{key}", typed::put, "Sets a counter")
        .takes(&[WRITE, "ttl"]).body(Number).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(POST "/v1/ns/{namespace}/counters/{key}", typed::add, "Adds a number, or 1, and returns the sum")
        .takes(&[WRITE, "ttl window id"]).body(Number).answers(StatusCode::OK, &[Number]),
    route!(GET "/v1/ns/{namespace}/sets/{key}", typed::get, "Lists or counts the members, or looks for one")
        .takes(&[READ, PAGE, "member size deferred"]).answers(StatusCode::OK, &[json::<typed::Elements>(), Bytes]),
    route!(PUT "/v1/ns/{namespace}/sets/{key}", typed::put, "Adds a member, without the permission to read")
        .takes(&[WRITE, "member! ttl"]).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(POST "/v1/ns/{namespace}/sets/{key}", typed::insert, "Adds a member, and tells whether it is new")
        .takes(&[WRITE, "member! ttl"]).answers(StatusCode::OK, &[json::<typed::Inserted>()]),
    route!(DELETE "/v1/ns/{namespace}/sets/{key}", typed::remove, "Removes a member")
        .takes(&[WRITE, "member!"]).answers(StatusCode::OK, &[json::<typed::Removed>()]),
    route!(GET "/v1/ns/{namespace}/maps/{key}", typed::get, "Lists or counts the fields, or reads one")
        .takes(&[READ, PAGE, "field size deferred"]).answers(StatusCode::OK, &[json::<typed::Elements>(), Bytes]),
    route!(PUT "/v1/ns/{namespace}/maps/{key}", typed::put, "Sets a field")
        .takes(&[WRITE, "field! ttl"]).body(Bytes).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(POST "/v1/ns/{namespace}/maps/{key}", typed::add, "Adds a number, or 1, to a field")
        .takes(&[WRITE, "field! ttl window id"]).body(Number).answers(StatusCode::OK, &[Number]),
    route!(DELETE "/v1/ns/{namespace}/maps/{key}", typed::remove, "Removes a field")
        .takes(&[WRITE, "field!"]).answers(StatusCode::OK, &[json::<typed::Removed>()]),

    // Conflicts.
    route!(GET "/v1/ns/{namespace}/conflicts", conflicts::list, "Lists the writes that have lost a conflict, the oldest first")
        .takes(&[RANGE, "key If-None-Match"]).answers(StatusCode::OK, &[json::<conflicts::Conflicts>()]),
    route!(POST "/v1/ns/{namespace}/conflicts/{key}", conflicts::put_back, "Writes the loser again, if the key still has the winner")
        .takes(&["Duet-Session Duet-Before-Ms conflict! copies If-Match If-None-Match"]).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(DELETE "/v1/ns/{namespace}/conflicts/{key}", conflicts::dismiss, "Removes a conflict from the list")
        .takes(&["conflict!"]),

    // Deferred writes.
    route!(GET "/v1/ns/{namespace}/deferring", deferred::setting, "Shows whether the namespace allows deferred writes")
        .answers(StatusCode::OK, &[json::<deferred::Deferring>()]),
    route!(PUT "/v1/ns/{namespace}/deferring", deferred::set, "Allows or forbids deferred writes")
        .body(json::<deferred::Deferring>()),
    route!(GET "/v1/ns/{namespace}/deferred", deferred::list, "Lists the deferred writes that wait or were refused")
        .takes(&[PAGE, "refused"]).answers(StatusCode::OK, &[json::<deferred::DeferredWrites>()]),
    route!(GET "/v1/ns/{namespace}/deferred/{ticket}", deferred::show, "Shows a deferred write, unless it has run or was dismissed")
        .answers(StatusCode::OK, &[json::<deferred::DeferredWrite>()]),
    route!(GET "/v1/ns/{namespace}/tickets/{ticket}", deferred::fate, "Shows what has become of a ticket, or waits for that")
        .takes(&["wait"]).answers(StatusCode::OK, &[json::<deferred::TicketFate>()]),
    route!(GET "/v1/ns/{namespace}/refusals", deferred::refusals, "Waits for the next refused writes")
        .takes(&["since wait"]).answers(StatusCode::OK, &[json::<deferred::Refusals>()]),
    route!(POST "/v1/ns/{namespace}/deferred/{ticket}", deferred::run_again, "Runs a refused write on the present values, and dismisses it")
        .takes(&["Duet-Session"]).body(json::<batch::Conditions>()).answers(StatusCode::NO_CONTENT, &[Version]),
    route!(DELETE "/v1/ns/{namespace}/deferred/{ticket}", deferred::dismiss, "Removes a refused write from the list"),

    // Leases and locks. A repetition does no harm, with or without a key.
    route!(POST "/v1/ns/{namespace}/leases", leases::grant, "Creates a lease")
        .takes(&["Idempotency-Key ttl!"]).answers(StatusCode::CREATED, &[json::<leases::Lease>()]),
    route!(GET "/v1/ns/{namespace}/leases/{lease}", leases::show, "Shows a lease and its keys")
        .answers(StatusCode::OK, &[json::<leases::Lease>()]),
    route!(PUT "/v1/ns/{namespace}/leases/{lease}", leases::renew, "Renews a lease")
        .takes(&["Idempotency-Key"]),
    route!(DELETE "/v1/ns/{namespace}/leases/{lease}", leases::revoke, "Ends a lease with its keys and locks")
        .takes(&["Idempotency-Key"]),
    route!(GET "/v1/ns/{namespace}/locks/{key}", leases::holder, "Shows the holder of a lock")
        .answers(StatusCode::OK, &[json::<leases::Holder>()]),
    route!(POST "/v1/ns/{namespace}/locks/{key}", leases::lock, "Acquires a lock")
        .takes(&["Idempotency-Key lease! wait stay"]).body(Bytes).answers(StatusCode::OK, &[json::<leases::Holder>()]),
    route!(DELETE "/v1/ns/{namespace}/locks/{key}", leases::unlock, "Releases a lock, or leaves its queue")
        .takes(&["Idempotency-Key lease!"]),

    // Rights.
    route!(GET "/v1/whoami", rights::whoami, "Shows the user and its grants")
        .answers(StatusCode::OK, &[json::<rights::Whoami>()]),
    route!(GET "/v1/rights", rights::tables, "Shows the tables of permissions")
        .takes(&["in"]).answers(StatusCode::OK, &[json::<rights::Tables>()]),
    route!(PATCH "/v1/rights", rights::close, "Closes or opens the cluster or a namespace")
        .takes(&["in"]).body(json::<rights::Closing>()),
    route!(POST "/v1/grant", rights::grant, "Adds permissions")
        .body(json::<rights::Change>()),
    route!(POST "/v1/revoke", rights::revoke, "Removes permissions")
        .body(json::<rights::Change>()),
    route!(PUT "/v1/users/{user}", rights::put_user, "Creates a user, or replaces its password")
        .takes(&["in"]).body(json::<rights::Password>()),
    route!(DELETE "/v1/users/{user}", rights::delete_user, "Deletes a user")
        .takes(&["in"]),
    route!(PUT "/v1/users/{user}/roles/{role}", rights::give, "Gives a role to a user")
        .takes(&["in"]),
    route!(DELETE "/v1/users/{user}/roles/{role}", rights::take, "Takes a role from a user")
        .takes(&["in"]),
    route!(PUT "/v1/roles/{role}", rights::add_role, "Creates a role")
        .takes(&["in"]),
    route!(DELETE "/v1/roles/{role}", rights::delete_role, "Deletes a role")
        .takes(&["in"]),
];

/// A method on a path.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) handler: Handler,
    pub(crate) summary: &'static str,
    /// Names of parameters and headers, with spaces between them. A required one ends with `!`.
    takes: &'static [&'static str],
    pub(crate) body: Option<Shape>,
    /// The status of a success, and the answers that it can have.
    pub(crate) status: StatusCode,
    pub(crate) answers: &'static [Shape],
}

pub(crate) enum Handler {
    Document,
    Login,
    Probe { needs_majority: bool },
    ForUsers(for<'a> fn(&'a Call) -> BoxFuture<'a, Answer>),
}

impl Route {
    const fn new(method: Method, path: &'static str, handler: Handler, summary: &'static str) -> Route {
        Route { method, path, handler, summary, takes: &[], body: None, status: StatusCode::NO_CONTENT, answers: &[] }
    }

    const fn takes(mut self, names: &'static [&'static str]) -> Route {
        self.takes = names;
        self
    }

    const fn body(mut self, shape: Shape) -> Route {
        self.body = Some(shape);
        self
    }

    const fn answers(mut self, status: StatusCode, shapes: &'static [Shape]) -> Route {
        self.status = status;
        self.answers = shapes;
        self
    }

    pub(crate) fn needs_user(&self) -> bool {
        matches!(self.handler, Handler::ForUsers(_))
    }

    /// Returns the names of the parameters and headers, and whether each is required.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = (&'static str, bool)> {
        let names =
            self.takes.iter().flat_map(|names| names.split(' ')).chain(self.needs_user().then_some("timeout"));
        names.map(|name| (name.trim_end_matches('!'), name.ends_with('!')))
    }
}
