//! A namespace, as an etcd of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_front::{Call, Host, Origin, Route};
use duet_gate::{Charge, ClientContext};
use duet_proto::{
    Action, ActionResult, Admin, Answer, Attributes, BatchResult, Consistency, DataRequest, Entry, Epoch, Error,
    KeyRange, LeaseId, LocalTerm, Meta, Mode, NamespaceId, NamespaceName, NodeId, Op, Outcome, Query, Request,
    Response, Revisions, Stamp, TraceParent, Watch, WatchCursor, WatchPage, WatchPosition, revision,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    TIMEOUT, error,
    eventual::{self, Eventual, LeaseNumbers},
    header::{MemberIdentity, number},
    kv::Counts,
    shared_requests::{Part, SharedRequests},
    wire::{etcdserverpb::ResponseHeader, mvccpb::KeyValue},
};

/// A namespace and all that this node remembers of it, for one client. Cheap to clone.
///
/// It belongs to the namespace's id. If the namespace is deleted, and its name is given to another one, that has a
/// `EtcdNamespace` of its own, and nothing remains of this one.
#[derive(Clone, Debug)]
pub(crate) struct EtcdNamespace {
    state: Arc<State>,
    /// `None` for a monitor, which can learn no keys.
    call: Option<Arc<ClientCall>>,
}

/// One call of a client. It may need several operations.
#[derive(Debug)]
struct ClientCall {
    context: Arc<ClientContext>,
    /// Whether further operations are free of the quota of requests.
    is_charged: AtomicBool,
    traceparent: Option<TraceParent>,
}

impl ClientCall {
    /// Returns how an operation counts for the quotas. The first operation of a call is its request.
    fn charge(&self, op: &Op) -> Charge {
        match op.watch() {
            Some(_) => Charge::OpenWatch,
            None if self.is_charged.swap(true, Relaxed) => Charge::Part,
            None => Charge::Request,
        }
    }
}

#[derive(Debug)]
struct State {
    host: Arc<dyn Host>,
    name: NamespaceName,
    /// `None` if there was no such namespace.
    id: Option<NamespaceId>,
    identity: MemberIdentity,
    counts: Counts,
    snapshots: tokio::sync::Semaphore,
    eventual: Eventual,
    leases: Arc<LeaseNumbers>,
    term: Term,
    watches: SharedRequests<Result<WatchPage, Error>>,
}

/// The time that requests wait for the history. It begins a moment after a switch to strong, when the namespace has a leader.
const HISTORY_BEGINS: Duration = Duration::from_secs(7);
/// The pause between two looks for it.
const HISTORY_LOOK: Duration = Duration::from_millis(20);
/// The time for a member to report the term.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest term that this node knows of a namespace.
#[derive(Debug, Default)]
struct Term {
    /// 0 if the nodes do not tell terms yet.
    known: AtomicU64,
    /// When the last request to a member began. Answers that arrive meanwhile share the next one.
    asked: tokio::sync::Mutex<Option<Instant>>,
}

impl Term {
    fn note(&self, term: u64) {
        self.known.fetch_max(term, Relaxed);
    }

    /// Asks a member for the term, as it is at the time of this call or later. A request that was done does not fail if no
    /// member tells it: clients then ask another node.
    async fn fetch(&self, namespace: &EtcdNamespace) {
        let called = Instant::now();
        let mut asked = self.asked.lock().await;
        if asked.is_some_and(|asked| asked >= called) {
            return;
        }
        let begun = Instant::now();
        match namespace.query(Route::Member(None), Query::Term(namespace.name().clone()), TERM_TIMEOUT).await {
            Ok(Response::Term(term)) => {
                self.note(term);
                *asked = Some(begun);
            }
            answer => tracing::debug!(?answer, "no member reports the term"),
        }
    }

    /// Returns the term for an answer. Until a member has reported one, that is the epoch.
    fn latest(&self, epoch: Epoch) -> u64 {
        match self.known.load(Relaxed) {
            0 => epoch.0.into(),
            term => term,
        }
    }
}

/// The revision and the epoch of an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPoint {
    /// In an eventual namespace, the number of the present time.
    pub(crate) revision: u64,
    pub(crate) epoch: Epoch,
    pub(crate) mode: Mode,
    /// The first revision as of which clients can read, if the answer has it.
    pub(crate) compacted: u64,
    /// A number that rises with each leader.
    pub(crate) term: u64,
}

impl ReadPoint {
    /// Returns the moment before a batch that has changed something.
    pub(crate) fn before(self) -> ReadPoint {
        ReadPoint { revision: self.revision.saturating_sub(1), ..self }
    }
}

/// The results of a batch, and the moment after it.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) results: Vec<ActionResult>,
    pub(crate) at: ReadPoint,
}

impl EtcdNamespace {
    /// Returns a namespace for a monitor.
    pub(crate) fn new(host: Arc<dyn Host>, name: &NamespaceName, leases: Arc<LeaseNumbers>) -> EtcdNamespace {
        let known = host.namespace(name);
        let eventual = Eventual::default();
        if let Some(known) = &known {
            eventual.note(known.mode);
        }
        let state = State {
            name: name.clone(),
            id: known.map(|known| known.id),
            identity: MemberIdentity::new(host.cluster().as_str(), name, host.id()),
            counts: Counts::default(),
            snapshots: tokio::sync::Semaphore::new(crate::backup::SNAPSHOTS),
            eventual,
            leases,
            term: Term::default(),
            watches: SharedRequests::new(),
            host,
        };
        EtcdNamespace { state: Arc::new(state), call: None }
    }

    /// Returns the same namespace for a call of a client.
    pub(crate) fn on_behalf_of(self, context: Arc<ClientContext>, traceparent: Option<TraceParent>) -> EtcdNamespace {
        EtcdNamespace { call: Some(Arc::new(ClientCall { context, is_charged: false.into(), traceparent })), ..self }
    }

    /// Returns the same namespace for the call that has used another one.
    pub(crate) fn in_place_of(self, other: &EtcdNamespace) -> EtcdNamespace {
        EtcdNamespace { call: other.call.clone(), ..self }
    }

    /// Returns the same namespace for a monitor: it needs no rights, and can only learn revisions and positions.
    pub(crate) fn as_monitor(&self) -> EtcdNamespace {
        EtcdNamespace { state: self.state.clone(), call: None }
    }

    /// Returns the same namespace for a call that the quota of requests must not refuse.
    pub(crate) fn exempt_from_rate_limit(&self) -> EtcdNamespace {
        self.call.iter().for_each(|call| call.is_charged.store(true, Relaxed));
        self.clone()
    }

    pub(crate) fn context(&self) -> Result<&Arc<ClientContext>, Status> {
        self.call.as_ref().map(|call| &call.context).ok_or_else(|| Status::internal("the call has no client"))
    }

    /// Returns `false` if this node has a replica that has no contact with a leader.
    pub(crate) fn in_contact(&self) -> bool {
        self.state.host.in_contact(self.name())
    }

    /// Returns the reason if this node is sick.
    pub(crate) fn sickness(&self) -> Option<String> {
        self.state.host.sickness()
    }

    /// Returns the turns for snapshots of the namespace.
    pub(crate) fn snapshots(&self) -> &tokio::sync::Semaphore {
        &self.state.snapshots
    }

    /// Returns whether the name still belongs to this namespace.
    pub(crate) fn is_current(&self) -> bool {
        self.state.host.namespace(self.name()).map(|known| known.id) == self.state.id
    }

    pub(crate) fn name(&self) -> &NamespaceName {
        &self.state.name
    }

    pub(crate) fn node(&self) -> NodeId {
        self.state.host.id()
    }

    pub(crate) fn has_node(&self, node: NodeId) -> bool {
        self.state.host.has_node(node)
    }

    /// Returns whether this node has a live connection to another one.
    pub(crate) fn hears(&self, node: NodeId) -> bool {
        self.state.host.hears(node)
    }

    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.state.host.members(self.name())
    }

    /// Returns whether the namespace is eventual in this node's catalog.
    pub(crate) fn is_eventual(&self) -> bool {
        self.state.host.namespace(self.name()).is_some_and(|known| known.mode == Mode::Eventual)
    }

    /// Returns the first time whose revisions are above those of earlier epochs. A strong epoch begins a little ahead of
    /// the clock, so this time may not have come yet.
    pub(crate) fn first_time(&self) -> u64 {
        revision::time_of(self.state.host.last_revision(self.name())) + 1
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.state.counts
    }

    pub(crate) fn eventual(&self) -> &Eventual {
        &self.state.eventual
    }

    /// Returns the time of the node's clock, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.state.host.now_ms()
    }

    /// Returns the time for the answer to a request that was not sent yet. Eventual namespaces make revisions of it.
    pub(crate) fn issue_revision_time(&self) -> u64 {
        self.eventual().positions().issue(self.now_ms())
    }

    /// Returns an id for a lease that no other client has.
    pub(crate) fn new_lease(&self, ttl_s: u64) -> LeaseId {
        self.state.leases.next(self.now_ms(), ttl_s, self.node())
    }

    pub(crate) fn header(&self, at: ReadPoint) -> Option<ResponseHeader> {
        Some(self.state.identity.header(at.revision, at.term))
    }

    /// Returns the header of an answer that must have one, also if no member can tell the present moment.
    pub(crate) fn header_at(&self, at: Option<ReadPoint>) -> Option<ResponseHeader> {
        let term = self.state.term.latest(Epoch::default());
        let unknown = ReadPoint { revision: 0, epoch: Epoch::default(), mode: Mode::Strong, compacted: 0, term };
        self.header(at.unwrap_or(unknown))
    }

    /// Runs a batch.
    pub(crate) async fn batch(&self, consistency: Consistency, actions: Vec<Action>) -> Result<Done, Status> {
        self.try_batch(consistency, actions).await.map_err(|error| error::status(&error))
    }

    /// Runs a batch, for callers that must know the error.
    pub(crate) fn try_batch(
        &self,
        consistency: Consistency,
        actions: Vec<Action>,
    ) -> impl Future<Output = Result<Done, Error>> {
        self.try_batch_on(None, consistency, actions)
    }

    /// Runs a batch on any member, or `only` on one.
    pub(crate) async fn try_batch_on(
        &self,
        only: Option<NodeId>,
        consistency: Consistency,
        actions: Vec<Action>,
    ) -> Result<Done, Error> {
        if self.eventual().is_known() {
            // A watch may continue from the revision of this answer.
            Box::pin(self.remember()).await;
        }
        let began = self.issue_revision_time();
        let answer = self.ask_member(only, consistency, Op::Batch { actions }).await?;
        match answer.outcome {
            Outcome::Batch(BatchResult { revision, compacted, results, .. }) => {
                let at = ReadPoint { compacted, ..self.read_point(revision, &answer.meta, began) };
                Ok(Done { results, at })
            }
            other => Err(unexpected_answer(&other)),
        }
    }

    /// Runs an operation.
    pub(crate) async fn run(&self, consistency: Consistency, op: Op) -> Result<Answer, Status> {
        self.ask(consistency, op).await.map_err(|error| error::status(&error))
    }

    /// Runs an operation, for callers that must know the error.
    pub(crate) async fn ask(&self, consistency: Consistency, op: Op) -> Result<Answer, Error> {
        self.ask_member(None, consistency, op).await
    }

    /// Waits for the next changes of a watch. Equal watches of the same user share their request.
    pub(crate) async fn changes(&self, watch: Watch) -> Result<WatchPage, Error> {
        let who = self.call.as_ref().map(|call| &call.context.requester().who);
        // A request that does not wait asks for the present position. An earlier request may have read an older one.
        let Some(key) = postcard::to_allocvec(&(who, &watch)).ok().filter(|_| watch.hold_ms > 0) else {
            return Box::pin(self.clone().ask_for_changes(watch)).await;
        };
        match self.state.watches.join(key, || Box::pin(self.clone().ask_for_changes(watch.clone()))) {
            Part::Begun(request) => request.await,
            Part::Joined(request) => {
                let counted = self.state.host.count_watch();
                let answer = request.await;
                drop(counted);
                if matches!(answer, Err(Error::Denied(_))) {
                    // The audit must name the address of each client that is denied.
                    return Box::pin(self.clone().ask_for_changes(watch)).await;
                }
                answer
            }
        }
    }

    async fn ask_for_changes(self, watch: Watch) -> Result<WatchPage, Error> {
        match self.ask(Consistency::Local, Op::Watch(Box::new(watch))).await?.outcome {
            Outcome::Watched(page) => Ok(*page),
            other => Err(unexpected_answer(&other)),
        }
    }

    /// Runs an operation on any member, or `only` on one. All operations on data pass here, because clients compare the
    /// terms in the headers of all answers.
    pub(crate) async fn ask_member(
        &self,
        only: Option<NodeId>,
        consistency: Consistency,
        op: Op,
    ) -> Result<Answer, Error> {
        let origin =
            self.call.as_ref().map_or(Origin::Monitor, |call| Origin::Client(&call.context, call.charge(&op)));
        let mut request = DataRequest { consistency, ..DataRequest::new(self.name().clone(), op) };
        request.options.traceparent = self.call.as_ref().and_then(|call| call.traceparent).map(Box::new);
        let request = Request::Data(request);
        let call = Call { request, route: Route::Member(only), timeout: TIMEOUT };
        let Response::Data(answer) = self.state.host.call(origin, call).await? else {
            return Err(Error::Internal { node: self.node(), why: "an operation on data has another answer".into() });
        };
        match self.state.host.term(self.name()) {
            LocalTerm::Known(term) => self.state.term.note(term),
            // Boxed, because usually this node is a member.
            LocalTerm::Elsewhere => Box::pin(self.state.term.fetch(self)).await,
        }
        Ok(answer)
    }

    /// Asks a node about its state. Every etcd client may know the members of its namespace and their state.
    pub(crate) async fn query(&self, route: Route, query: Query, timeout: Duration) -> Result<Response, Error> {
        self.monitor(route, Request::Query(query), timeout).await
    }

    /// Runs an operation that needs no right, because it reveals no data.
    pub(crate) async fn monitor(&self, route: Route, request: Request, timeout: Duration) -> Result<Response, Error> {
        self.state.host.call(Origin::Monitor, Call { request, route, timeout }).await
    }

    /// Runs an operation of administration for the client.
    pub(crate) async fn administer(&self, admin: Admin) -> Result<Response, Error> {
        let origin =
            self.call.as_ref().map_or(Origin::Monitor, |call| Origin::Client(&call.context, Charge::Request));
        let call = Call { request: admin.into(), route: Route::Local, timeout: TIMEOUT };
        self.state.host.call(origin, call).await
    }

    /// Returns the present moment.
    pub(crate) async fn now(&self, consistency: Consistency) -> Result<ReadPoint, Status> {
        Ok(self.batch(consistency, Vec::new()).await?.at)
    }

    /// Returns whether the namespace has a history while it is strong.
    pub(crate) fn keeps_history(&self) -> bool {
        self.state.host.namespace(self.name()).is_some_and(|known| known.history)
    }

    /// Returns the present moment. Right after a switch to strong, this waits until the history begins.
    pub(crate) async fn with_history(&self, serializable: bool) -> Result<ReadPoint, Status> {
        let consistency = read_consistency(serializable);
        let deadline = Instant::now() + HISTORY_BEGINS;
        loop {
            let now = self.now(consistency).await?;
            let begins = now.mode == Mode::Strong && now.compacted == 0 && self.keeps_history();
            if !begins || Instant::now() >= deadline {
                return Ok(now);
            }
            sleep(HISTORY_LOOK).await;
        }
    }

    /// Returns the moment of an answer with this revision, whose request began at a time of [`EtcdNamespace::issue_revision_time`].
    pub(crate) fn read_point(&self, revision: u64, meta: &Meta, began: u64) -> ReadPoint {
        self.read_point_in(meta.mode, revision, meta.epoch, began)
    }

    /// Returns the moment up to which a watcher with this position knows all changes.
    pub(crate) fn read_point_of(&self, cursor: &WatchCursor) -> ReadPoint {
        match &cursor.place {
            WatchPosition::Revision { epoch, revision } => self.read_point_in(Mode::Strong, *revision, *epoch, 0),
            WatchPosition::Frontier(token) => {
                let known_ms = self.eventual().positions().issue_known(self.now_ms(), cursor);
                self.read_point_in(Mode::Eventual, 0, token.epoch, known_ms)
            }
        }
    }

    fn read_point_in(&self, mode: Mode, revision: u64, epoch: Epoch, time_ms: u64) -> ReadPoint {
        self.state.eventual.note(mode);
        let revision = match mode {
            Mode::Strong => revision,
            Mode::Eventual => {
                let first_ms = self.first_time();
                self.eventual().first_ms.store(first_ms, Relaxed);
                self.eventual().positions().issue(first_ms);
                eventual::revision(time_ms.max(first_ms), self.node())
            }
        };
        ReadPoint { revision, epoch, mode, compacted: 0, term: self.state.term.latest(epoch) }
    }

    /// Translates the entries that a batch has read.
    ///
    /// Right after a switch to strong, the history has not begun, so entries have no revisions. They get the one of the
    /// answer. The history begins with this revision if nothing changes until then, and otherwise with a later one. So a
    /// client that compares revisions never overlooks a change.
    pub(crate) fn present_values(&self, read: ActionResult, at: ReadPoint) -> Result<Vec<KeyValue>, Status> {
        let begins = at.mode == Mode::Strong && at.compacted == 0 && self.keeps_history();
        let created = at.revision;
        let changed = at.revision;
        self.translate(read, at.mode, begins.then_some(Revisions { created, changed, writes: 1 }))
    }

    /// Translates the entries that a batch with writes has read. Its answer must not fail, because the writes are done. So
    /// entries without revisions get that of the answer, also in a namespace without a history.
    pub(crate) fn values_beside_writes(&self, read: ActionResult, at: ReadPoint) -> Result<Vec<KeyValue>, Status> {
        self.translate(read, at.mode, Some(Revisions { created: at.revision, changed: at.revision, writes: 1 }))
    }

    /// Translates the entries of a read as of a revision, or of an eventual namespace.
    pub(crate) fn key_values(&self, read: ActionResult, mode: Mode) -> Result<Vec<KeyValue>, Status> {
        self.translate(read, mode, None)
    }

    /// Translates the entries of a read. Those without revisions get `unknown`.
    fn translate(&self, read: ActionResult, mode: Mode, unknown: Option<Revisions>) -> Result<Vec<KeyValue>, Status> {
        let ActionResult::Read { entries, attributes, .. } = read else {
            return Err(Status::internal("a read has no entries"));
        };
        let mut attributes = attributes.into_iter().peekable();
        let translate = |(at, Entry { key, stamp, value }): (u32, Entry)| {
            let known = attributes.next_if(|(of, _)| *of == at).map(|(_, known)| known).unwrap_or_default();
            let known = Attributes { revisions: known.revisions.or(unknown), ..known };
            self.key_value(key, value, stamp, known, mode)
        };
        (0..).zip(entries).map(translate).collect()
    }

    /// Translates an entry.
    pub(crate) fn key_value(
        &self,
        key: Bytes,
        value: Bytes,
        stamp: Stamp,
        attributes: Attributes,
        mode: Mode,
    ) -> Result<KeyValue, Status> {
        let lease = attributes.expiry.and_then(|expiry| expiry.lease()).map_or(0, |lease| lease.0.cast_signed());
        let (created, changed, writes) = match (attributes.revisions, mode) {
            (Some(revisions), Mode::Strong) => (revisions.created, revisions.changed, revisions.writes),
            (None, Mode::Strong) => return Err(self.without_history()),
            (_, Mode::Eventual) => {
                let revision = eventual::revision(
                    stamp.hlc.millis().max(self.eventual().first_ms.load(Relaxed)),
                    duet_proto::origin::node(stamp.node),
                );
                (revision, revision, 1)
            }
        };
        Ok(KeyValue {
            key,
            create_revision: number(created),
            mod_revision: number(changed),
            version: number(writes),
            value,
            lease,
        })
    }

    fn without_history(&self) -> Status {
        let name = self.name();
        Status::failed_precondition(format!(
            "namespace {name} keeps no history, which etcd's API needs; an administrator turns it on with: \
             duet ns set-history {name} 10m"
        ))
    }
}

/// Returns the consistency of a read. A serializable read sees the data of this node, however old.
pub(crate) fn read_consistency(serializable: bool) -> Consistency {
    if serializable { Consistency::Local } else { Consistency::Linearizable }
}

/// Returns the range of etcd's two keys: one key without an end, and all from `key` on with an end of one zero byte.
pub(crate) fn key_range(key: &Bytes, end: &Bytes) -> KeyRange {
    match &end[..] {
        [] => KeyRange::key(key.clone()),
        [0] => KeyRange { start: key.clone(), end: None },
        _ => KeyRange { start: key.clone(), end: Some(end.clone()) },
    }
}

pub(crate) fn unexpected(outcome: &Outcome) -> Status {
    error::status(&unexpected_answer(outcome))
}

pub(crate) fn unexpected_answer(outcome: &Outcome) -> Error {
    let why = format!("an unexpected answer: {outcome:?}").chars().take(200).collect();
    Error::InvalidRequest { why }
}
