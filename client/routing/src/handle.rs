//! One namespace of a cluster, with the options and the session for its requests.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    Age, Answer, Epoch, Error, HeldState, Hlc, LeaseChange, LeaseId, Mode, NamespaceId, NamespaceInfo, NamespaceName,
    NodeId, Op, Query, RequestOptions, Response, Token, TraceParent, WriteId, content,
    deferred::{OutboxPage, OutboxRequest},
};
use parking_lot::Mutex;

use crate::{
    CallOptions, ClientError, Cluster, NodeAnswer, Precondition, SessionToken, data, deadline, deferring,
    run::RequestPolicy,
    state::SharedNamespace,
    unseen::UnseenWrite,
    unsettled::{MEMORY, UnsettledLimit},
};

/// The time in which a node without a connection must answer a question about tickets.
const CONNECT_TIME: Duration = Duration::from_millis(1500);

/// One namespace of a cluster. Clones share its session.
#[derive(Clone, Debug)]
pub struct NamespaceHandle {
    /// The cluster.
    pub cluster: Arc<Cluster>,
    /// The options of each request.
    pub options: CallOptions,
    /// Whether reads show the copy of one node, with the deferred writes that wait there.
    pub with_deferred: bool,
    /// The kept state that answers all reads; see [`NamespaceHandle::hold_state`].
    pub(crate) held_state: Option<HeldState>,
    /// The trace to which the requests belong.
    pub traceparent: Option<TraceParent>,
    /// The time from which no write of this handle may begin. The client of a gateway sets it, because it may give a write up.
    pub stamp_before: Hlc,
    pub(crate) state: Arc<SharedNamespace>,
    /// The age of the oldest answer since [`NamespaceHandle::track_age`].
    oldest: Option<Arc<Mutex<Age>>>,
}

/// The latest state of a namespace that a client has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The id of the namespace.
    pub id: NamespaceId,
    /// Its mode.
    pub mode: Mode,
    /// Its epoch.
    pub epoch: Epoch,
    /// In strong mode, the index in its log.
    pub index: u64,
}

impl NamespaceHandle {
    /// Returns a handle with the usual options. This sends nothing.
    #[must_use]
    pub fn new(cluster: &Arc<Cluster>, name: &NamespaceName) -> NamespaceHandle {
        let state = cluster.namespace(name);
        NamespaceHandle {
            cluster: cluster.clone(),
            options: cluster.options.call,
            with_deferred: false,
            held_state: None,
            traceparent: None,
            stamp_before: Hlc::MAX,
            state,
            oldest: None,
        }
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &NamespaceName {
        &self.state.name
    }

    /// Returns a handle with other options.
    #[must_use]
    pub fn with(&self, options: CallOptions) -> NamespaceHandle {
        NamespaceHandle { options, ..self.clone() }
    }

    // Requests. The first three return the future of `data::run` itself, which keeps that of the caller small.

    /// Runs an operation.
    pub fn run(&self, op: Op) -> impl Future<Output = Result<Answer, ClientError>> {
        data::run(self, op, Precondition::NONE, None)
    }

    /// Runs an operation, unless the namespace is another one than the caller expects.
    pub fn run_if(&self, precondition: Precondition, op: Op) -> impl Future<Output = Result<Answer, ClientError>> {
        data::run(self, op, precondition, None)
    }

    /// Runs an operation with further options, all of which reach the member.
    pub fn run_with(&self, op: Op, options: &RequestOptions) -> impl Future<Output = Result<Answer, ClientError>> {
        data::run(self, op, Precondition::NONE, Some(options))
    }

    /// Runs a write. Without a quorum, a member may answer with [`Outcome::Deferred`](duet_proto::Outcome::Deferred) instead.
    ///
    /// # Errors
    /// [`ClientError`]; `Unsupported` for a write that can never be deferred.
    pub async fn run_or_defer(&self, op: Op) -> Result<Answer, ClientError> {
        Box::pin(deferring::run(self, op)).await
    }

    /// Lets a member of a strong namespace keep its present state, and returns a handle whose reads all see that state. Once
    /// the member has dropped the state, they end with `Compacted`.
    ///
    /// # Errors
    /// [`ClientError`]; `Unsupported` in an eventual namespace, and `NeedsUpgrade` if all members are too old.
    pub async fn hold_state(&self, first_read: Op) -> Result<NamespaceHandle, ClientError> {
        let options = RequestOptions { holds_state: true, ..RequestOptions::default() };
        let held = self.run_with(first_read, &options).await?.meta.held_state;
        let held =
            *held.ok_or(ClientError::Unexpected { from: "a node".into(), what: "one without a state".into() })?;
        let options = CallOptions { node: Some(held.node), session: false, ..self.options };
        Ok(NamespaceHandle { held_state: Some(held), ..self.with(options) })
    }

    /// Sends a request to the outbox of a node.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn outbox(&self, node: NodeId, of: NodeId, request: OutboxRequest) -> Result<OutboxPage, ClientError> {
        let has_node = |topology: Arc<duet_proto::Topology>| topology.nodes.iter().any(|info| info.id == node);
        if !self.cluster.last_topology().is_some_and(has_node) && !has_node(self.cluster.topology().await?) {
            return Err(Error::NodeNotFound { node }.into());
        }
        let mut policy = RequestPolicy { only_node: Some(node), namespace: None, ..self.policy(Duration::ZERO) };
        // A program at a site that is cut off must soon learn that other nodes are out of reach.
        if self.cluster.pool.is_cut_off_from(node) {
            let voters = self.cluster.last_topology().and_then(|topology| {
                Some(topology.namespaces.iter().find(|info| info.name == *self.name())?.members.clone())
            });
            let voters = voters.unwrap_or_default();
            let reachable =
                Vec::from_iter(voters.iter().copied().filter(|voter| !self.cluster.pool.is_cut_off_from(*voter)));
            // Clients keep retrying an unavailable node, which may be starting. They give up on a missing quorum.
            return Err(ClientError::Cluster(if 2 * reachable.len() < voters.len() {
                Error::NoQuorum {
                    namespace: self.name().clone(),
                    seen: duet_proto::QuorumView { voters, reachable, ..Default::default() },
                }
            } else {
                Error::Unavailable { node, why: "this node has no connection to it".into() }
            }));
        }
        if !self.cluster.reaches(node) && policy.timeout > CONNECT_TIME {
            policy.deadline = tokio::time::Instant::now() + CONNECT_TIME;
            policy.timeout = CONNECT_TIME;
        }

        match self.cluster.run(policy, Query::Tickets(self.name().clone(), of, request).into()).await {
            // The node still runs the last release.
            Err(ClientError::Cluster(Error::NeedsUpgrade { .. } | Error::Malformed { .. })) if node == of => {
                let query = Query::Outbox(self.name().clone(), request);
                self.cluster.run(policy, query.into()).await?.content(content!(Outbox))
            }
            answer => Ok((*answer?.content(content!(Tickets))?).into()),
        }
    }

    /// Runs a write with a number that the caller has chosen, and only in the epoch of that number.
    ///
    /// # Errors
    /// After `EpochChanged`, no copy with this number has run or will run. After `SessionExpired`, this copy has not run.
    /// In both cases, [`NamespaceHandle::position`] then has a newer position.
    pub async fn run_numbered(
        &self,
        op: Op,
        number: WriteId,
        options: Option<&RequestOptions>,
    ) -> Result<Answer, ClientError> {
        data::run_numbered(self, op, number, options).await
    }

    /// Returns a random id for a new lease.
    #[must_use]
    pub fn new_lease_id(&self) -> LeaseId {
        LeaseId(self.cluster.random_number())
    }

    /// Changes a lease, unless the namespace is eventual. A member would then write the values of the lease as it knows
    /// them, and so undo a newer write that has not reached it yet.
    ///
    /// # Errors
    /// [`ClientError`]; `Unsupported` in an eventual namespace.
    pub async fn change_lease(&self, id: LeaseId, change: LeaseChange) -> Result<(), ClientError> {
        if self.mode() == Some(Mode::Eventual) {
            // The answer tells whether it is still eventual.
            let without_session = self.with(CallOptions { session: false, ..self.options });
            without_session.run(Op::Batch { actions: Vec::new() }).await?;
        }
        match self.run_if(Precondition::mode(Mode::Strong), Op::Lease { id, change }).await {
            Ok(answer) if answer.meta.mode == Mode::Strong => Ok(()),
            Ok(_) | Err(ClientError::Cluster(Error::Unsupported { mode: Mode::Eventual, .. })) => {
                let why = "leases need a strong namespace".into();
                Err(Error::Unsupported { mode: Mode::Eventual, why }.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the term of the namespace, as a member knows it: a number that rises with each leader.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn term(&self) -> Result<u64, ClientError> {
        match self.cluster.run(self.policy(Duration::ZERO), Query::Term(self.name().clone()).into()).await? {
            NodeAnswer { response: Response::Term(term), .. } => Ok(term),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the policy for a read that begins now, and that a member may hold for some time.
    pub(crate) fn policy(&self, hold: Duration) -> RequestPolicy<'_> {
        let timeout = self.options.timeout.unwrap_or(self.cluster.options.timeout);
        let policy = self.cluster.policy(deadline(timeout.saturating_add(hold)), timeout);
        RequestPolicy { namespace: Some(&self.state), hold, ..policy }
    }

    // The knowledge of the namespace.

    /// Returns the id of the namespace, if the topology has it. `outdated` is one that a node has refused.
    ///
    /// # Errors
    /// [`ClientError`] if the client has not reached the cluster yet, and cannot.
    pub async fn identify(&self, outdated: Option<NamespaceId>) -> Result<Option<NamespaceId>, ClientError> {
        let known = || Some(self.state.with(|state| state.id)).filter(|id| *id != NamespaceId::default());
        let RequestPolicy { deadline, timeout, .. } = self.policy(Duration::ZERO);
        if !self.cluster.is_connected() {
            self.cluster.first_contact(deadline, timeout).await?;
        } else if known() == outdated {
            self.cluster.refresh(deadline).await;
        }
        Ok(known())
    }

    /// Learns an entry of the catalog. From then on, no answer of an earlier epoch counts.
    pub fn learn(&self, info: &NamespaceInfo) {
        self.state.with(|state| state.learn_entry(info));
    }

    /// Returns the mode, unless the client does not know the namespace yet.
    #[must_use]
    pub fn mode(&self) -> Option<Mode> {
        self.state.with(|state| state.mode)
    }

    /// Returns the latest epoch that the session knows; 0 if none.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.state.with(|state| state.epoch)
    }

    /// Returns the position, unless the client does not know the namespace yet.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.state.with(|state| {
            Some(Position { id: state.id, mode: state.mode?, epoch: state.epoch, index: state.position })
        })
    }

    // The session.

    /// Returns everything that the session has seen in eventual mode, and its latest epoch.
    #[must_use]
    pub fn tokens(&self) -> Vec<Token> {
        self.state.with(|state| state.export())
    }

    /// Adds a token to everything that the session has seen.
    pub fn resume(&self, token: &Token) {
        self.state.with(|state| state.seen.import(token));
    }

    /// Returns the session, for another process.
    #[must_use]
    pub fn session_token(&self) -> SessionToken {
        self.state.with(|state| {
            state.resumed.last().cloned().unwrap_or_else(|| SessionToken {
                namespace: state.id,
                tokens: state.export(),
                unsettled: state.unsettled.limit(),
                unseen: state.unsettled.unseen.for_text(),
            })
        })
    }

    /// Continues another session of the same namespace.
    pub fn resume_session(&self, token: &SessionToken) {
        self.state.with(|state| state.resume(token));
    }

    /// Lets the writes of the session wait until a time of the cluster, and get later stamps.
    pub fn write_after(&self, time_ms: u64, now_ms: u64) {
        if Duration::from_millis(now_ms.saturating_sub(time_ms)) >= MEMORY {
            return;
        }
        let limit = UnsettledLimit { before: Hlc::from_millis(time_ms), wait_ms: time_ms.saturating_sub(now_ms) };
        self.state.with(|state| state.unsettled.inherit(Some(limit)));
    }

    /// Notes a write of the session that got no answer, and is stamped before a time or never.
    pub fn note_unanswered(&self, write: UnseenWrite, before_ms: u64) {
        self.state.with(|state| state.unsettled.unseen.add(write, Hlc::from_millis(before_ms)));
    }

    /// Returns a handle with a session of its own, which continues some tokens. A gateway keeps no state for its
    /// clients, so their sessions come with each request.
    #[must_use]
    pub fn separate_session(&self, tokens: &[SessionToken]) -> NamespaceHandle {
        if let Some(known) = self.cluster.local.as_ref().and_then(|local| local.namespace(self.name())) {
            let own = self.cluster.pool.own_node();
            self.state.with(|state| {
                // Without a mode, the next request fetches the topology. Other nodes would ignore a token with an old id.
                state.mode.take_if(|_| known.id > state.id);
                // The own replica needs no further hop.
                state.last_answered = own.filter(|own| state.members.contains(own)).or(state.last_answered);
            });
        }
        NamespaceHandle {
            cluster: self.cluster.clone(),
            state: Arc::new(self.state.separate(tokens)),
            options: self.options,
            with_deferred: self.with_deferred,
            held_state: self.held_state,
            traceparent: self.traceparent,
            stamp_before: self.stamp_before,
            oldest: None,
        }
    }

    /// Returns the node of a gateway if it has an eventual replica. That replica is asked first, however slow other namespaces
    /// are there. A write to another member would have an unknown outcome if that member has died.
    pub(crate) fn gateway_replica(&self) -> Option<NodeId> {
        let own = self.cluster.pool.own_node().filter(|_| self.state.is_separate())?;
        self.state.with(|state| state.mode == Some(Mode::Eventual) && state.members.contains(&own)).then_some(own)
    }

    // The age of answers.

    /// Returns a handle that remembers the age of its reads, and of those of its clones.
    #[must_use]
    pub fn track_age(self) -> NamespaceHandle {
        NamespaceHandle { oldest: Some(Arc::default()), ..self }
    }

    /// Returns the age of the oldest answer since [`NamespaceHandle::track_age`].
    #[must_use]
    pub fn age(&self) -> Age {
        self.oldest.as_ref().map_or(Age::Unknown, |oldest| *oldest.lock())
    }

    pub(crate) fn note_age(&self, age: Age) {
        if let Some(mut oldest) = self.oldest.as_ref().map(|oldest| oldest.lock()) {
            *oldest = age.max(*oldest);
        }
    }
}
