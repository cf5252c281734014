//! A request whose user is known: its path, parameters, session and body.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt::Display,
    str::FromStr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, Method, Uri, header},
};
use bytes::Bytes;
use duet_client::{
    Admin, BatchResult, CallOptions, Consistency, Freshness, KeyRange, Namespace, TraceParent, limits,
};
use duet_proto::{
    Action, Op, Outcome, RequestOptions,
    deferred::{Defer, Intent},
    readable::{parse_span, quoted},
};
use duet_routing::Routed;
use percent_encoding::percent_decode_str;

use crate::{
    ServingNode, User,
    answer::add_header,
    body::{self, Content},
    idempotency,
    parameters::is_header,
    problem::Problem,
    proxies,
    resources::conflicts::LastConflicts,
    routes::Route,
    session::{self, Session},
    users::Users,
    values,
};

/// The headers that change the meaning of a write. A route that cannot obey one refuses it.
static BINDING: [HeaderName; 8] = [
    session::BEFORE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_UNMODIFIED_SINCE,
    header::CONTENT_ENCODING,
    header::CONTENT_RANGE,
    idempotency::KEY,
    idempotency::ATTEMPT,
];

/// The longest time that a request may ask for.
const LONGEST: Duration = Duration::from_secs(60);

pub(crate) struct Call {
    pub(crate) user: User,
    pub(crate) users: Arc<Users>,
    pub(crate) last_conflicts: Arc<LastConflicts>,
    pub(crate) body: Content,
    uri: Uri,
    pub(crate) headers: HeaderMap,
    parameters: BTreeMap<&'static str, Bytes>,
    /// The request's session, once the route has needed it.
    session: OnceLock<Session>,
}

impl Call {
    /// Reads a request. It refuses all that the route would ignore: a write with a mistyped lifetime would do harm.
    pub(crate) async fn read(
        route: &Route,
        user: User,
        users: Arc<Users>,
        last_conflicts: Arc<LastConflicts>,
        request: Request,
    ) -> Result<Call, Problem> {
        let (head, body) = request.into_parts();
        let mut parameters = BTreeMap::new();
        let mut binding = head.headers.keys().filter(|name| route.method != Method::GET && BINDING.contains(name));
        if let Some(name) = binding.find(|name| !route.parameters().any(|(known, _)| *name == known)) {
            return Err(Problem::invalid(format!("this route does not support the header {name}")));
        }
        // hyper removes only `chunked`, so a value would be stored with its other codings.
        if head
            .headers
            .get_all(header::TRANSFER_ENCODING)
            .iter()
            .any(|codings| !codings.as_bytes().eq_ignore_ascii_case(b"chunked"))
        {
            return Err(Problem::invalid(
                "the only supported Transfer-Encoding is chunked; send the body uncompressed",
            ));
        }
        let key = route.path.ends_with("{key}").then_some("key");
        let known = || route.parameters().map(|(name, _)| name).filter(|name| !is_header(name)).chain(key);
        for pair in head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if name == proxies::METHOD {
                continue;
            }
            let Some(name) = known().find(|known| *known == name) else {
                let name = quoted(name.as_bytes());
                let known = Vec::from_iter(known()).join(", ");
                return Err(Problem::invalid(format!("this route has no parameter {name}; it takes: {known}")));
            };
            if parameters.insert(name, decode(&value.replace('+', " "))).is_some() {
                return Err(Problem::invalid(format!("the parameter {name} is given twice")));
            }
        }
        let body = body::read(body, limits::VALUE_MAX).await?;
        if route.body.is_none() && !body.bytes.is_empty() {
            return Err(Problem::invalid(format!(
                "this route takes no body, but the parameters: {}",
                Vec::from_iter(known()).join(", ")
            )));
        }
        Ok(Call {
            user,
            users,
            last_conflicts,
            body,
            uri: head.uri,
            headers: head.headers,
            parameters,
            session: OnceLock::new(),
        })
    }

    /// Adds the session, the time and the node to an answer.
    pub(crate) fn add_session(&self, headers: &mut HeaderMap) {
        if !self.session.get().is_some_and(|session| session.add_to(headers)) {
            headers
                .extend(self.headers.get_all(session::HEADER).iter().map(|token| (session::HEADER, token.clone())));
        }
        if let Some(node) = self.node() {
            let now_ms = node.now_ms();
            add_header(headers, session::TIME, now_ms);
            if let Some(session) = self.session.get().filter(|_| headers.contains_key(crate::answer::EXPIRES)) {
                let date_ms = session.namespace.routing().cluster.clock_steps().date_of(now_ms);
                add_header(headers, const { HeaderName::from_static("duet-date-ms") }, date_ms);
            }
            add_header(headers, proxies::NODE, node.id().0);
        }
    }

    /// Returns the node that serves the request, unless the API runs in a client.
    pub(crate) fn node(&self) -> Option<&dyn ServingNode> {
        self.users.authenticator.node()
    }

    /// Runs an operation in the namespace and the session of the request. A deferred write ends the handler, with the status 202.
    pub(crate) async fn run(&self, op: Op) -> Result<Outcome, Problem> {
        let has_key = idempotency::attempt(self)?.is_some() || self.headers.contains_key(idempotency::KEY);
        if op.is_write() && self.flag("deferred")? {
            return Err(Problem::invalid("the parameter deferred is for reads; a write takes defer"));
        }
        let defer = self.defer()?;
        if defer != Defer::Never {
            Intent::of(&op)?;
        }
        let local = (op.is_write() && self.compares_locally()? && op.is_conditional()).then(|| op.clone());
        let outcome = match defer {
            Defer::Never if !op.is_write() || !has_key || op.is_idempotent() => {
                self.namespace()?.routing().run(op).await.map(|answer| answer.outcome).map_err(Problem::from)
            }
            Defer::Allowed if !has_key => Ok(Box::pin(self.namespace()?.routing().run_or_defer(op)).await?.outcome),
            _ => Box::pin(idempotency::run(self, op, RequestOptions { defer, ..RequestOptions::default() })).await,
        };
        let outcome = match (outcome, local) {
            (Err(refusal), Some(op)) if refusal.code() == "unsupported" => {
                let options = RequestOptions { compares_locally: true, ..RequestOptions::default() };
                let routing = self.namespace()?.routing();
                // The copy of a site looks strong, so its clients retry such a write.
                match has_key && routing.mode() == Some(duet_proto::Mode::Strong) {
                    true => Box::pin(idempotency::run(self, op, options)).await?,
                    false => Box::pin(routing.run_with(op, &options)).await?.outcome,
                }
            }
            (outcome, _) => outcome?,
        };
        match outcome {
            Outcome::Deferred(ticket) => Err(Problem::deferred(ticket)),
            outcome => Ok(outcome),
        }
    }

    /// Returns whether one replica of an eventual namespace may decide the conditions of the write.
    fn compares_locally(&self) -> Result<bool, Problem> {
        match self.header(&HeaderName::from_static("duet-compare"))?.as_deref() {
            None => Ok(false),
            Some("replica") => Ok(true),
            Some(_) => Err(Problem::invalid("the header Duet-Compare takes only the value replica")),
        }
    }

    /// Returns whether the write may be deferred.
    pub(crate) fn defer(&self) -> Result<Defer, Problem> {
        if self.bytes("defer").is_some_and(|text| text == "repeated") {
            return match self.headers.contains_key(idempotency::KEY) {
                true => Ok(Defer::Repeated),
                false => Err(Problem::invalid("defer=repeated needs the Idempotency-Key of the earlier request")),
            };
        }
        match self.flag("defer") {
            Ok(true) => Ok(Defer::Allowed),
            Ok(false) => Ok(Defer::Never),
            Err(_) => Err(Problem::invalid("the parameter defer must be true, false or repeated")),
        }
    }

    pub(crate) async fn batch(&self, actions: Vec<Action>) -> Result<BatchResult, Problem> {
        match self.run(Op::Batch { actions }).await? {
            Outcome::Batch(result) => Ok(result),
            _ => Err(Problem::unexpected()),
        }
    }

    /// Returns the last three parts of a path such as `/v1/ns/NAMESPACE/KIND/KEY`, still encoded.
    pub(crate) fn path(&self) -> [&str; 3] {
        let mut parts = self.uri.path().splitn(6, '/').skip(3);
        [(); 3].map(|()| parts.next().unwrap_or_default())
    }

    /// Returns the name of the namespace.
    pub(crate) fn name(&self) -> &str {
        self.path()[0]
    }

    pub(crate) fn namespace(&self) -> Result<&Namespace, Problem> {
        if let Some(session) = self.session.get() {
            return Ok(&session.namespace);
        }
        let consistency = if self.flag("local")? { Consistency::Local } else { Consistency::Linearizable };
        let freshness = self.parsed("freshness")?.unwrap_or_default();
        if consistency == Consistency::Local && freshness != Freshness::Default {
            return Err(Problem::invalid("a read takes either local or freshness"));
        }
        let options = CallOptions {
            timeout: Some(self.timeout()?),
            revision: self.parsed("revision")?,
            consistency,
            freshness,
            copies: self.parsed("copies")?.unwrap_or_default(),
            ..CallOptions::default()
        };
        let mut shared = self.user.client.namespace(self.name())?.with(options);
        if self.flag("deferred")? {
            shared = shared.with_deferred();
        }
        if let Some(parent) = self.headers.get(TraceParent::HEADER).and_then(TraceParent::from_header) {
            shared = shared.traced(parent);
        }
        let session = Session::of(self, &shared)?;
        Ok(&self.session.get_or_init(|| session).namespace)
    }

    pub(crate) fn admin(&self) -> Result<Admin, Problem> {
        Ok(self.user.client.admin().timeout(self.timeout()?))
    }

    /// Returns the key. It can be a parameter, because clients remove `.` and `..` from a path.
    pub(crate) fn key(&self) -> Result<Bytes, Problem> {
        match (self.path()[2], self.bytes("key")) {
            ("", Some(key)) if !key.is_empty() => Ok(key),
            (key, None) if !key.is_empty() => Ok(decode(key)),
            _ => Err(Problem::invalid("name one key that is not empty, either in the path or as the parameter key")),
        }
    }

    pub(crate) fn range(&self) -> Result<KeyRange, Problem> {
        values::range(["key", "prefix", "from", "to"].map(|name| self.bytes(name)))
    }

    /// Returns a header. Several lines are joined into a list.
    pub(crate) fn header(&self, name: &HeaderName) -> Result<Option<String>, Problem> {
        let lines: Result<Vec<_>, _> = self.headers.get_all(name).iter().map(|line| line.to_str()).collect();
        let lines = lines.map_err(|_| Problem::invalid(format!("the header {name} must be ASCII")))?;
        Ok((!lines.is_empty()).then(|| lines.join(",")))
    }

    /// Returns whether `If-None-Match` says that the client has the answer with this `ETag`.
    pub(crate) fn has_cached(&self, tag: &str) -> Result<bool, Problem> {
        Ok(self.header(&header::IF_NONE_MATCH)?.is_some_and(|tags| lists_tag(&tags, tag)))
    }

    pub(crate) fn bytes(&self, name: &str) -> Option<Bytes> {
        self.parameters.get(name).cloned()
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.bytes(name).map(|text| text.to_ascii_lowercase()).as_deref() {
            Some(b"" | b"true" | b"1") => Ok(true),
            Some(b"false" | b"0") | None => Ok(false),
            Some(_) => Err(Problem::invalid(format!("the parameter {name} must be true or false"))),
        }
    }

    pub(crate) fn parsed<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Problem> {
        let value = self.parameters.get(name).map(|text| String::from_utf8_lossy(text).parse()).transpose();
        value.map_err(|error| Problem::invalid(format!("the parameter {name} is wrong: {error}")))
    }

    pub(crate) fn required<T: FromStr<Err: Display>>(&self, name: &str) -> Result<T, Problem> {
        self.parsed(name)?.ok_or_else(|| Problem::invalid(format!("the parameter {name} is missing")))
    }

    /// Returns a time to wait.
    pub(crate) fn time(&self, name: &str) -> Result<Option<Duration>, Problem> {
        match self.parsed::<String>(name)?.as_deref().map(parse_span).transpose().map_err(Problem::invalid)? {
            Some(time) if time > LONGEST => {
                Err(Problem::invalid(format!("the parameter {name} must be at most {LONGEST:?}")))
            }
            time => Ok(time),
        }
    }

    pub(crate) fn timeout(&self) -> Result<Duration, Problem> {
        Ok(self.time("timeout")?.unwrap_or(self.user.client.options().timeout))
    }
}

/// Returns whether the list in `If-Match` or `If-None-Match` includes an `ETag`.
pub(crate) fn lists_tag(tags: &str, tag: &str) -> bool {
    proxies::versions(tags).any(|listed| listed == "*" || listed == tag.trim_matches('"'))
}

pub(crate) fn decode(text: &str) -> Bytes {
    Cow::from(percent_decode_str(text)).into_owned().into()
}
