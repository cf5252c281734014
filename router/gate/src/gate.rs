//! The state of the gate on one node.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    Activity, Error, Guest, Missing, NamespaceId, NamespaceName, NodeId, Op, Outcome, Proof, RecentClient,
    RecentRequests, Requester, Ungranted, Who, audit::AuditEvent, limits::COUNTED_ANSWER,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::{
    ClientContext, Files, Planted, Policy,
    answers::{AnswerCounts, HeldAnswers},
    changes::Changes,
    comparisons::Comparisons,
    event::bounds,
    fair_queue::FairQueue,
    lease_shares::LeaseCount,
    rate::Rate,
    recent::Recent,
    recorder::Recorder,
    refusals::Refusals,
    write_window::WriteWindow,
};

/// The time for which a refusal waits for news of the catalog. A node that is cut off then decides by its last view.
const NEWS_WAIT: Duration = Duration::from_millis(300);

/// Makes the gate follow a catalog that is at least as new as the call, before a deadline.
pub type Refresh = Box<dyn Fn(Instant) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// A budget of memory.
pub trait Memory: fmt::Debug + Send + Sync {
    /// Returns the most bytes of writes that one namespace may have in flight.
    fn write_bytes(&self) -> usize;

    /// Returns the most bytes of answers that the node should hold for its clients.
    fn answer_bytes(&self) -> usize;

    /// Returns an explanation if the budget is nearly used up. The gate calls this for each request.
    fn shortage(&self) -> Option<String>;
}

/// The settings of a gate.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Whether busy namespaces take turns.
    pub fair: bool,

    /// The activity of the namespaces, including the writes that other nodes send.
    pub activity: Arc<Activity>,
    /// The node's budget of memory, if it has one.
    pub memory: Option<Arc<dyn Memory>>,
    /// The files for recorded requests. Without them, nothing is recorded.
    pub files: Option<Files>,
    /// The bug that the simulation has planted.
    pub planted: Option<Planted>,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requests that have waited for their turn.
    pub delayed: u64,
    /// Requests that should have been recorded, and were not.
    pub unrecorded: u64,
}

/// The gate of a node.
pub struct Gate {
    pub(crate) node: NodeId,
    pub(crate) config: Config,
    now_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) refresh: Refresh,
    /// When the last request for news began.
    asked: tokio::sync::Mutex<Option<Instant>>,
    pub(crate) policy: watch::Sender<Arc<dyn Policy>>,
    /// The revision of the policy.
    pub(crate) revision: AtomicU64,
    tenants: Mutex<BTreeMap<NamespaceName, Arc<Tenant>>>,
    answer_counts: Arc<AnswerCounts>,
    contexts: Mutex<Vec<Weak<ClientContext>>>,
    pub(crate) fair_queue: Arc<FairQueue>,
    pub(crate) catalog_margin: Mutex<Duration>,
    pub(crate) recorder: Recorder,

    /// The changes of the catalog that administrators of namespaces have made here.
    pub(crate) changes: Mutex<Rate>,
    refusals: Mutex<Refusals>,
    refused: Notify,
}

/// The use of one namespace.
#[derive(Debug)]
pub(crate) struct Tenant {
    pub(crate) id: NamespaceId,
    /// The cost of the requests that run or wait for their turn.
    pub(crate) in_flight: AtomicU64,
    pub(crate) writes: WriteWindow,
    pub(crate) answers: Arc<HeldAnswers>,
    pub(crate) leases: LeaseCount,
    pub(crate) requests: Mutex<Rate>,
    pub(crate) changes: Mutex<Changes>,
    pub(crate) watches: AtomicU64,
    pub(crate) comparisons: Mutex<Comparisons>,
    pub(crate) recent: Recent,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Gate {
    /// Opens a gate. `now_ms` returns the time of the cluster.
    pub fn new(
        node: NodeId,
        config: Config,
        policy: Arc<dyn Policy>,
        now_ms: impl Fn() -> u64 + Send + Sync + 'static,
        refresh: Refresh,
    ) -> Arc<Gate> {
        Arc::new(Gate {
            node,
            now_ms: Box::new(now_ms),
            refresh,
            asked: tokio::sync::Mutex::default(),
            revision: AtomicU64::new(policy.revision()),
            policy: watch::Sender::new(policy),
            tenants: Mutex::default(),
            answer_counts: Arc::default(),
            contexts: Mutex::default(),
            fair_queue: FairQueue::new(config.activity.clone()),
            catalog_margin: Mutex::default(),
            recorder: Recorder::new(config.files.clone()),

            changes: Mutex::default(),
            refusals: Mutex::default(),
            refused: Notify::new(),
            config,
        })
    }

    /// Decides by this policy from now on, if it is newer.
    pub fn follow(&self, policy: Arc<dyn Policy>) {
        self.policy.send_if_modified(|known| {
            if policy.revision() <= known.revision() {
                return false;
            }
            self.tenants.lock().retain(|name, tenant| policy.id(name) == Some(tenant.id));
            self.revision.store(policy.revision(), Relaxed);
            // In a cluster without rights, no watch needs to wake.
            let may_refuse = policy.cluster().is_some() || !policy.rights_tables().is_empty();
            *known = policy;
            may_refuse
        });
    }

    /// Returns the present policy.
    #[must_use]
    pub fn policy(&self) -> Arc<dyn Policy> {
        self.policy.borrow().clone()
    }

    /// Waits a moment for the latest policy. Another node may have just changed it. Callers that arrive meanwhile share one
    /// request to the catalog.
    pub async fn catch_up(&self) {
        let called = Instant::now();
        let deadline = called + NEWS_WAIT + *self.catalog_margin.lock();
        let ask = async {
            let mut asked = self.asked.lock().await;
            if asked.is_none_or(|asked| asked <= called) {
                let begun = Instant::now();
                *asked = (self.refresh)(deadline).await.ok().map(|()| begun);
            }
        };
        timeout_at(deadline, ask).await.ok();
    }

    /// Admits a connection. Its requests pass through the returned context.
    #[must_use]
    pub fn context(self: &Arc<Gate>, requester: Requester) -> Arc<ClientContext> {
        let context = Arc::new(ClientContext::new(self.clone(), requester));
        let mut contexts = self.contexts.lock();
        if contexts.len() == contexts.capacity() {
            contexts.retain(|context| context.strong_count() > 0);
            let left = contexts.len();
            contexts.reserve(left);
        }
        contexts.push(Arc::downgrade(&context));
        context
    }

    /// Returns the connected clients that would lose access if a namespace, or the cluster, were closed.
    #[must_use]
    pub fn ungranted(&self, only: Option<&NamespaceName>) -> Vec<Ungranted> {
        let contexts: Vec<_> = self.contexts.lock().iter().filter_map(Weak::upgrade).collect();
        contexts.iter().flat_map(|context| context.ungranted(only)).collect()
    }

    pub(crate) fn tenant(&self, name: &NamespaceName, id: NamespaceId) -> Arc<Tenant> {
        let mut tenants = self.tenants.lock();
        if let Some(tenant) = tenants.get(name).filter(|tenant| tenant.id == id) {
            return tenant.clone();
        }
        let (in_flight, leases, requests, changes, watches, comparisons, recent) = Default::default();
        let writes = WriteWindow::new(self.config.memory.as_ref().map_or(usize::MAX, |memory| memory.write_bytes()));
        let answers = HeldAnswers::new(self.answer_counts.clone());
        let tenant = Arc::new(Tenant {
            id,
            in_flight,
            writes,
            answers,
            leases,
            requests,
            changes,
            watches,
            comparisons,
            recent,
        });
        tenants.insert(name.clone(), tenant.clone());
        tenant
    }

    /// Counts the rows of an answer among the memory of their namespace, until they are dropped.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no room for it. A write has run already, so its answer always passes.
    pub fn hold_answer(&self, name: &NamespaceName, op: &Op, outcome: &mut Outcome) -> Result<(), Error> {
        let bytes = outcome.row_bytes();
        let Some(answers) = self.answers(name, bytes) else { return Ok(()) };
        if !op.is_write() {
            self.check_room_for_answers(name, &answers, bytes)?;
        }
        answers.hold_rows(outcome);
        Ok(())
    }

    /// Returns the same encoded answer. It counts among the memory of its namespace, until it is dropped.
    #[must_use]
    pub fn hold_encoded(&self, name: &NamespaceName, encoded: Bytes) -> Bytes {
        let bytes = encoded.len();
        match self.answers(name, bytes) {
            Some(answers) => answers.hold(encoded, bytes),
            None => encoded,
        }
    }

    pub(crate) fn check_room_for_answers(
        &self,
        name: &NamespaceName,
        answers: &HeldAnswers,
        bytes: usize,
    ) -> Result<(), Error> {
        self.config.memory.as_ref().map_or(Ok(()), |memory| answers.check_room(name, bytes, &**memory))
    }

    /// Returns the account for an answer of some size, unless the answer is small.
    fn answers(&self, name: &NamespaceName, bytes: usize) -> Option<Arc<HeldAnswers>> {
        if bytes < COUNTED_ANSWER {
            return None;
        }
        Some(self.tenant(name, self.policy().id(name)?).answers.clone())
    }

    /// Returns the counters of the answers that wait for their clients.
    #[must_use]
    pub fn answer_counts(&self) -> &Arc<AnswerCounts> {
        &self.answer_counts
    }

    /// Returns whether the unread answers of a namespace can be a cause of a shortage.
    #[must_use]
    pub fn is_crowded(&self, name: &NamespaceName) -> bool {
        self.tenants.lock().get(name).is_some_and(|tenant| tenant.answers.is_crowded())
    }

    /// Returns the number of open watches of a namespace.
    #[must_use]
    pub fn watches(&self, name: &NamespaceName) -> u64 {
        self.tenants.lock().get(name).map_or(0, |tenant| tenant.watches.load(Relaxed))
    }

    /// Returns the requests of a namespace in this period and the last one.
    #[must_use]
    pub fn recent_requests(&self, name: &NamespaceName) -> RecentRequests {
        self.tenants.lock().get(name).map(|tenant| tenant.recent.counts()).unwrap_or_default()
    }

    /// Begins the next [period](crate::RECENT_PERIOD) for the recent requests.
    pub fn begin_period(&self) {
        self.tenants.lock().values().for_each(|tenant| tenant.recent.begin_period());
    }

    /// Returns the clients that have lately used comparisons in a namespace.
    #[must_use]
    pub fn comparing(&self, name: &NamespaceName) -> Vec<RecentClient> {
        self.tenants.lock().get(name).map_or(Vec::new(), |tenant| tenant.comparisons.lock().recent(Instant::now()))
    }

    /// Returns the time of the cluster, in milliseconds since 1970.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        (self.now_ms)()
    }

    /// Returns whether the requests of a namespace cannot be recorded now.
    #[must_use]
    pub fn fails_to_record(&self, name: &NamespaceName) -> bool {
        self.recorder.fault(name).is_some()
    }

    /// Returns an explanation if the gate refuses requests for lack of memory.
    #[must_use]
    pub fn memory_shortage(&self) -> Option<String> {
        self.config.memory.as_ref()?.shortage()
    }

    /// Returns an explanation if the gate refuses reads because of unread answers.
    #[must_use]
    pub fn answer_shortage(&self) -> Option<String> {
        self.answer_counts.shortage(self.config.memory.as_deref()?)
    }

    /// Returns the counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { delayed: self.fair_queue.delayed(), unrecorded: self.recorder.lost() }
    }

    /// Writes the recorded requests that still wait. This blocks the thread.
    pub fn close(&self) {
        self.recorder.close();
    }

    /// Sets the time by which news of the catalog take longer because nodes are distant.
    pub fn set_catalog_margin(&self, margin: Duration) {
        *self.catalog_margin.lock() = margin;
    }

    /// Returns the beginning of an entry for the audit log.
    #[must_use]
    pub fn event(&self, requester: &Requester, namespace: Option<&NamespaceName>, action: &str) -> AuditEvent {
        AuditEvent {
            time_ms: self.policy().date_of(self.now_ms()),
            node: self.node,
            user: self.account(requester),
            address: requester.address.map(|address| address.to_string()),
            namespace: namespace.cloned(),
            action: action.into(),
            outcome: "ok".into(),
            ..AuditEvent::default()
        }
    }

    /// Returns the name of a requester in logs. The administrator of a namespace can create an account with any name, so
    /// such an account is `NAMESPACE/USER`.
    pub(crate) fn account(&self, requester: &Requester) -> Option<String> {
        match &requester.who {
            Who::Node(node) => Some(format!("node {node}")),
            Who::Guest(Guest { namespace, user: Some((name, Proof::Password(proved))) }) => {
                let policy = self.policy();
                let shared = policy.cluster().and_then(|table| table.users.get(name)?.password.as_ref());
                let is_shared = shared.is_some_and(|hash| hash.fingerprint() == *proved);
                Some(if is_shared { name.clone() } else { format!("{namespace}/{name}") })
            }
            _ => requester.user().map(ToOwned::to_owned),
        }
    }

    /// Notes a refusal for the audit log, and returns it.
    pub(crate) fn refuse(
        &self,
        requester: &Requester,
        namespace: Option<&NamespaceName>,
        action: &str,
        error: Error,
    ) -> Error {
        self.note(requester, namespace, error.code(), || {
            let detail = match &error {
                // The advice in the message is for the client.
                Error::Denied(denial) => format!("permission denied: {denial}"),
                error => error.to_string(),
            };
            let mut event = AuditEvent { detail: Some(detail), ..self.event(requester, namespace, action) };
            if let Error::Denied(denial) = &error
                && let Missing::Keys(_, range) = &denial.missing
            {
                let (key, range_end) = bounds(range);
                event.key = Some(key);
                event.range_end = range_end;
            }
            event
        });
        error
    }

    /// Notes a refusal or a login for the audit log. A flood of one user or host in one namespace is only counted.
    pub fn note(
        &self,
        requester: &Requester,
        namespace: Option<&NamespaceName>,
        code: &str,
        event: impl FnOnce() -> AuditEvent,
    ) {
        let host = requester.address.map(|address| address.ip().to_string());
        let source = match (&requester.who, requester.user()) {
            (Who::Client { name, .. }, _) => name.clone(),
            // An administrator of a namespace can invent any number of users.
            (Who::Guest(guest), Some(_)) => format!("{} {}", guest.namespace, host.unwrap_or_default()),
            _ => format!(" {}", host.unwrap_or_default()),
        };
        let event = || AuditEvent { outcome: code.into(), ..event() };
        // A client can invent any number of names.
        let namespace = namespace.filter(|name| self.policy().id(name).is_some());
        if self.refusals.lock().add(source, code, namespace, event, Instant::now()) {
            self.refused.notify_one();
        }
    }

    /// Waits for refusals, and returns their entries for the catalog.
    pub async fn refusals(&self) -> Vec<AuditEvent> {
        loop {
            let (due, next) = self.refusals.lock().take(Instant::now());
            match next {
                _ if !due.is_empty() => return due,
                Some(next) => _ = timeout_at(next, self.refused.notified()).await,
                None => self.refused.notified().await,
            }
        }
    }

    /// Returns whether the simulation has planted a bug.
    #[must_use]
    pub fn has_planted(&self, bug: Planted) -> bool {
        cfg!(debug_assertions) && self.config.planted == Some(bug)
    }
}
