//! The requests of clients, in the one form that clients and nodes work with. [`wire`](crate::wire) has their bytes.

use serde::{Deserialize, Serialize};

use crate::{
    Admin, Epoch, Error, Freshness, Hlc, NamespaceId, NamespaceName, NodeId,
    bounded::list,
    deferred::{Defer, OutboxRequest, Ticket},
    op::{MANY, Op},
    tagged::tagged,
};

/// A request of a client to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// An operation on the data of a namespace.
    Data(DataRequest),
    /// Administration. For the role admin, and in part for users with permissions in a namespace.
    Admin(Admin, RequestOptions),
    /// So many numbers that increase in the whole cluster, up to [`limits::TIMESTAMPS`](crate::limits::TIMESTAMPS).
    Timestamps(u32),
    /// A question about a node or the cluster.
    Query(Query),
}

tagged! {
    /// The options of a request. They travel as one value from the client to the engine.
    ///
    /// An option is mandatory if a node that ignored it would break a promise.
    pub struct RequestOptions {
        /// The only namespace that may answer. If a later one has its name, an operation on data ends with
        /// [`Error::Compacted`], and administration with [`Error::NamespaceNotFound`].
        mandatory 1 => namespace_id: Option<NamespaceId>,
        /// The limits for the stamp of an eventual write. Strong namespaces order writes by their log.
        mandatory 2 => stamp_window: StampWindow = StampWindow::ANY,
        /// The freshness of a read. With [`Freshness::IfPossible`], administration reads the view of a node without a quorum.
        mandatory 3 => freshness: Freshness,
        /// The members that must sync an eventual write, if the namespace asks for fewer. With 1, it awaits no second copy.
        mandatory 4 => copies: u32,
        /// Lets an eventual member decide the conditions at the beginning of a write by its own copy.
        mandatory 5 => compares_locally: bool,
        /// Whether the session has used counters, sets or maps. An eventual delete then waits for its additions.
        mandatory 6 => session_uses_types: bool,
        /// Whether the number of a write is [derived](crate::idempotency) from an idempotency key.
        optional 7 => has_idempotency_key: bool,
        /// The [owner](crate::idempotency::owner) of that key. Only the node that knows the client sets it.
        optional 8 => key_owner: Option<SessionId>,
        /// Whether the node that knows the client may defer a strong write.
        mandatory 9 => defer: Defer,
        /// Whether a read shows the node's own copy, with the deferred writes that wait there.
        mandatory 10 => with_deferred: bool,
        /// A time before which an eventual member must have the writes of all members, acknowledged or not.
        optional 11 => complete_before: crate::Hlc,
        /// The caller's trace, for the log of slow requests.
        optional 12 => traceparent: Option<Box<crate::TraceParent>>,
        /// Whether the client continues its session after [`Error::SessionRewound`]. Other clients would get that error for ever.
        optional 13 => can_rewind: bool,
        /// Whether a strong replica keeps the state in which it answers this read, for further reads.
        mandatory 14 => holds_state: bool,
        /// The kept state that answers this read.
        mandatory 15 => held_state: Option<Box<HeldState>>,
        /// Whether an eventual write waits for a second member, as long as one answers. The router of the replica sets it.
        optional 16 => awaits_second_copy: bool,
        /// For a local read of a strong replica: the time by which it leaves out values whose TTL is over. The router sets it.
        optional 17 => hides_ended_by_ms: u64,
        /// Whether a node may answer a request for the elements of a value with their number, as [`Outcome::Listed`](crate::Outcome::Listed).
        optional 18 => counts_items: bool,
        /// The refused write that this one runs again, from feature level 6 on. A site lets its centre run it, in both modes, and
        /// `namespace_id` is then the id at the centre.
        optional 19 => runs_again: Option<Box<Ticket>>,
        /// Whether a site will send no further write of the series whose mark it asks for.
        optional 20 => is_series_closed: bool,
    }
}

/// The state of a strong namespace that one node keeps, so that the pages of an export are of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HeldState {
    /// The node.
    pub node: NodeId,
    /// The epoch.
    pub epoch: Epoch,
    /// The last applied entry of the log.
    pub position: u64,
}

impl Request {
    /// Returns the operation on a namespace, if the request has one.
    #[must_use]
    pub fn data(&self) -> Option<&DataRequest> {
        if let Request::Data(data) = self { Some(data) } else { None }
    }

    /// Returns the options, if a request of this kind has any.
    pub fn options_mut(&mut self) -> Option<&mut RequestOptions> {
        match self {
            Request::Data(DataRequest { options, .. }) | Request::Admin(_, options) => Some(options),
            Request::Timestamps(_) | Request::Query(_) => None,
        }
    }

    /// Returns whether the request can change data or the catalog.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Request::Data(data) => data.op.is_write(),
            Request::Admin(admin, _) => admin.is_write(),
            Request::Timestamps(_) | Request::Query(_) => false,
        }
    }
}

impl From<Admin> for Request {
    fn from(admin: Admin) -> Request {
        Request::Admin(admin, RequestOptions::default())
    }
}

impl From<Query> for Request {
    fn from(query: Query) -> Request {
        Request::Query(query)
    }
}

/// A question about a node or the cluster. Any client may ask it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The nodes, namespaces and leaders.
    Topology,
    /// The state of the node.
    Status,
    /// The feature level, and the builds of all nodes.
    Upgrade,
    /// The expiry of the node's certificates.
    Certificates,
    /// The node's connections to the other nodes.
    Peers,
    /// The user of the client, and its rights.
    Whoami,
    /// The URLs at which the node serves etcd's API for a namespace.
    EtcdUrls(NamespaceName),
    /// The term of a namespace.
    Term(NamespaceName),
    /// The use of one namespace on the node, or of all.
    Usage(Option<NamespaceName>),
    /// The disk space of one namespace on the node, or of all.
    Storage(Option<NamespaceName>),
    /// The problems of the node.
    Problems,
    /// All nodes, as the node sees them.
    Nodes,
    /// The time of the last complete snapshot.
    LastSnapshot,
    /// The number of conflicts in each namespace of the node.
    ConflictCounts,
    /// The recent requests of a namespace on the node.
    RecentRequests(NamespaceName),
    /// The whole report of the node. Most other queries return a part of it.
    Report,
    /// The deferred writes of a namespace on the node.
    Outbox(NamespaceName, OutboxRequest),
    /// The same with all details, for the tickets of a node. Another node than that one answers from its replica, which has
    /// only the refusals.
    Tickets(NamespaceName, NodeId, OutboxRequest),
    /// A request of a site.
    Site(Box<crate::sites::SiteRequest>),
}

/// An operation on the data of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRequest {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The latest epoch that the client has seen; 0 if none. A node that lags behind first learns
    /// of this epoch, so that no client goes back in time. A write for an earlier epoch is answered
    /// with `EpochChanged`, unless its [`WriteId`] has an answer.
    pub epoch: Epoch,
    /// The operation.
    pub op: Op,
    /// The number of a strong write, which makes a retry safe. Without it, the client sends a write
    /// only once.
    pub attempt: Option<WriteId>,
    /// For eventual namespaces, everything that the session has seen: at most one token for each
    /// epoch, in the order of epochs. A read must see at least as much, and a write must get a
    /// later stamp.
    pub tokens: Vec<Token>,
    /// The consistency of a read.
    pub consistency: Consistency,
    /// The options.
    pub options: RequestOptions,
}

impl DataRequest {
    /// Returns a request without a session: a linearizable read, or a write that is sent only once.
    #[must_use]
    pub fn new(namespace: NamespaceName, op: Op) -> DataRequest {
        DataRequest {
            namespace,
            epoch: Epoch(0),
            op,
            attempt: None,
            tokens: Vec::new(),
            consistency: Consistency::Linearizable,
            options: RequestOptions::default(),
        }
    }

    /// Checks the operation against the limits, and the options against the operation. `value_max` is the configured
    /// limit for values.
    ///
    /// # Errors
    /// [`Error::TooLarge`] with the limit, or [`Error::InvalidRequest`].
    pub fn validate(&self, value_max: usize) -> Result<(), Error> {
        self.op.validate(value_max)?;
        let window = self.options.stamp_window;
        if window == StampWindow::ANY {
            return Ok(());
        }

        let invalid = |why: &str| Err(Error::InvalidRequest { why: why.into() });
        let writes_keys = matches!(self.op, Op::Write { .. } | Op::Batch { .. }) && self.op.is_write();
        if !writes_keys || self.op.is_conditional() || self.attempt.is_some() {
            return invalid("only an unnumbered, unconditional write has a stamp window");
        }
        if window.since.is_some() && !self.op.is_repeatable() {
            return invalid("only a write of one key can be repeated");
        }
        Ok(())
    }
}

/// The limits for the stamp of an eventual write.
///
/// With them, an earlier write of a session never undoes a later one, whichever members get the
/// two, and however late:
///
/// ```text
/// client                      node 1                        node 2
///   | put(k, old) before 900 --> (under way)
///   |  the caller stops waiting
///   | put(k, new) after 900 -------------------------------> | stamp 901
///   |                           | arrives at 850: stamp 850, loses to 901
///   |                           | arrives at 950: refused
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampWindow {
    /// The stamp must be later than this.
    pub after: Hlc,
    /// The stamp must be earlier than this. Otherwise, the write is refused with [`Error::Late`].
    pub before: Hlc,
    /// For the second copy of a write, a time before the stamp of the first copy, which may have run. If the key has a
    /// record with a later stamp, nothing is written, and the answer has that stamp.
    ///
    /// If another client has overwritten the first copy, the second one must not undo that:
    ///
    /// ```text
    /// client 1                     node 1                   node 2                   client 2
    ///   | put(k, old) at 800 ------> | stamp 801 ----------> |
    ///   |      (node 1 is killed)                            | <------------------ put(k, new)
    ///   |                                                    | stamp 850
    ///   | put(k, old) again, since 800 --------------------> | 850 is later than 800: nothing to do
    /// ```
    pub since: Option<Hlc>,
}

impl StampWindow {
    /// Allows any stamp.
    pub const ANY: StampWindow = StampWindow { after: Hlc::ZERO, before: Hlc::MAX, since: None };
}

/// The consistency of reads in a strong namespace. Eventual namespaces always read locally.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it (ReadIndex).
    #[default]
    Linearizable,
    /// The read sees the data of the member that answers, which may be old.
    Local,
}

/// The id of a client's session: a random number of 128 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u128);

/// The number of a strong write in its session. It makes a retry safe: the write runs only once.
///
/// A strong namespace remembers the answer to each `(session, sequence)` for
/// [`SESSION_POSITIONS`](crate::limits::SESSION_POSITIONS) log positions, and at most
/// [`SESSION_ANSWERS`](crate::limits::SESSION_ANSWERS) of them. If a retry finds the answer, it gets it.
/// If not, the write has never run. The exception is a write with `seen` below the remembered positions:
/// it gets `SessionExpired`, and this copy does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteId {
    /// The session.
    pub session: SessionId,
    /// The number of the request in its session, from 1 on. Each number is used only once.
    pub sequence: u64,
    /// All requests with lower numbers have been answered, so the namespace may forget their
    /// answers.
    pub answered_below: u64,
    /// The latest log position that the client knew when it first sent this request.
    pub seen: u64,
    /// The epoch in which the client first sent this request.
    pub epoch: Epoch,
}

/// The part of an eventual namespace that a session has seen: the frontier of a member, joined with
/// the stamps that it returned.
///
/// It follows Terry et al., "Session Guarantees for Weakly Consistent Replicated Data" (PDIS 1994).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The epoch.
    pub epoch: Epoch,
    /// For each node, the latest time of its writes that the session has seen, ordered by node.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub seen: Vec<(NodeId, Hlc)>,
}

impl Token {
    /// Adds the times of another token of the same epoch.
    pub fn join(&mut self, other: &Token) {
        other.seen.iter().for_each(|(node, hlc)| self.raise(*node, *hlc));
    }

    /// Adds the writes of a node up to a time.
    pub fn raise(&mut self, node: NodeId, hlc: Hlc) {
        match self.seen.binary_search_by_key(&node, |(known, _)| *known) {
            Ok(at) => self.seen[at].1 = self.seen[at].1.max(hlc),
            Err(at) => self.seen.insert(at, (node, hlc)),
        }
    }

    /// Returns the time up to which it has the writes of a node.
    #[must_use]
    pub fn time_of(&self, node: NodeId) -> Hlc {
        self.seen.iter().find(|(known, _)| *known == node).map_or(Hlc::ZERO, |(_, hlc)| *hlc)
    }

    /// Returns whether it has all writes of another token of the same epoch.
    #[must_use]
    pub fn covers(&self, other: &Token) -> bool {
        other.seen.iter().all(|(node, hlc)| *hlc <= self.time_of(*node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Lifetime};

    fn validate(op: Op, since: Option<Hlc>) -> Result<(), &'static str> {
        let mut request = DataRequest::new(NamespaceName::new("orders").unwrap(), op);
        request.options.stamp_window = StampWindow { after: Hlc(5), before: Hlc(9), since };
        request.validate(100).map_err(|error| error.code())
    }

    fn puts(keys: &[&'static str]) -> Op {
        let put =
            |key: &'static str| Action::Put { key: key.into(), value: "v".into(), lifetime: Lifetime::Unlimited };
        Op::Batch { actions: keys.iter().copied().map(put).collect() }
    }

    #[test]
    fn a_stamp_window_needs_a_write_that_fits() {
        assert_eq!(validate(puts(&["a", "b"]), None), Ok(()));
        assert_eq!(validate(puts(&["a"]), Some(Hlc(3))), Ok(()));
        assert_eq!(validate(puts(&["a", "b"]), Some(Hlc(3))), Err("invalid_request"));
        assert_eq!(validate(Op::Get { key: "k".into() }, None), Err("invalid_request"));
    }
}
