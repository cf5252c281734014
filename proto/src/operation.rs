//! A request inside a node.
//!
//! The wire has four envelopes for an operation on data, and two for administration, because each protocol version has
//! added one. A node converts them once, where the request arrives. Behind that, code matches on an [`Operation`].

use crate::{
    Admin, DataRequest, Error, Hlc, IdentifiedRequest, Mode, NamespaceId, NamespaceName, Op, RepeatedWrite, Request,
    StampWindow, TimedWrite,
};

/// A request without its envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all operations are for data")]
pub enum Operation {
    /// An operation on the data of a namespace.
    Data(DataRequest, Constraint),
    /// Administration. With an id, it changes no later namespace of the same name.
    Admin(Admin, Option<NamespaceId>),
    /// [`Request::Timestamps`], with their number.
    Timestamps(u32),
    /// A question about a node or the cluster.
    Query(Query),
}

/// A question about a node or the cluster. Each has the meaning of the [`Request`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// The reasons for which the node turns requests away.
    Problems,
    /// All nodes, as the node sees them.
    Nodes,
    /// The time of the last complete snapshot.
    LastSnapshot,
    /// The number of conflicts in each namespace of the node.
    ConflictCounts,
    /// The recent requests of a namespace on the node.
    RecentRequests(NamespaceName),
}

/// A condition that a client has put on an operation on data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Constraint {
    /// There is none.
    #[default]
    None,
    /// Only the namespace with this id may answer. A later one with the same name refuses with [`Error::Compacted`].
    Namespace(NamespaceId),
    /// The stamp of an eventual write must be in this window. Otherwise the write is refused with [`Error::Late`].
    Stamp(StampWindow),
}

impl Constraint {
    /// Returns the only namespace that may answer.
    #[must_use]
    pub fn id(self) -> Option<NamespaceId> {
        if let Constraint::Namespace(id) = self { Some(id) } else { None }
    }

    /// Returns the limits for the stamp of an eventual write.
    #[must_use]
    pub fn window(self) -> StampWindow {
        if let Constraint::Stamp(window) = self { window } else { StampWindow::ANY }
    }
}

impl Operation {
    /// Returns the operation on a namespace, if this is one.
    #[must_use]
    pub fn data(&self) -> Option<&DataRequest> {
        if let Operation::Data(data, _) = self { Some(data) } else { None }
    }

    /// Returns whether the operation can change data or the catalog.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Operation::Data(data, _) => data.op.is_write(),
            Operation::Admin(admin, _) => admin.is_write(),
            Operation::Timestamps(_) | Operation::Query(_) => false,
        }
    }
}

impl TryFrom<Request> for Operation {
    type Error = Error;

    /// Removes the envelope. Fails if the envelope cannot have the operation that it contains.
    fn try_from(request: Request) -> Result<Operation, Error> {
        let invalid = |why: &str| Err(Error::InvalidRequest { why: why.into() });
        Ok(match request {
            Request::Data(data) => Operation::Data(data, Constraint::None),
            Request::Identified(IdentifiedRequest { id, data }) => Operation::Data(data, Constraint::Namespace(id)),
            Request::TimedWrite(TimedWrite { data, window }) => {
                let is_timed = matches!(data.op, Op::Write { .. } | Op::Batch { .. }) && data.op.is_write();
                if !is_timed || data.op.is_conditional() || data.attempt.is_some() {
                    return invalid("only an unnumbered, unconditional write has a stamp window");
                }
                Operation::Data(data, Constraint::Stamp(window))
            }
            Request::RepeatedWrite(RepeatedWrite { write: TimedWrite { data, window }, since }) => {
                if !data.op.is_repeatable() || data.attempt.is_some() {
                    return invalid("only an unnumbered write of one key can be repeated");
                }
                Operation::Data(data, Constraint::Stamp(StampWindow { since, ..window }))
            }
            Request::Admin(admin) => Operation::Admin(admin, None),
            Request::IdentifiedAdmin { id, admin } => Operation::Admin(admin, Some(id)),
            Request::Timestamps { count } => Operation::Timestamps(count),
            Request::Topology => Operation::Query(Query::Topology),
            Request::Status => Operation::Query(Query::Status),
            Request::Upgrade => Operation::Query(Query::Upgrade),
            Request::Certificates => Operation::Query(Query::Certificates),
            Request::Peers => Operation::Query(Query::Peers),
            Request::Storage { namespace } => Operation::Query(Query::Storage(namespace)),
            Request::Problems => Operation::Query(Query::Problems),
            Request::LastSnapshot => Operation::Query(Query::LastSnapshot),
            Request::ConflictCounts => Operation::Query(Query::ConflictCounts),
            Request::RecentRequests { namespace } => Operation::Query(Query::RecentRequests(namespace)),
            Request::Nodes => Operation::Query(Query::Nodes),
            Request::Whoami => Operation::Query(Query::Whoami),
            Request::EtcdUrls { namespace } => Operation::Query(Query::EtcdUrls(namespace)),
            Request::Term { namespace } => Operation::Query(Query::Term(namespace)),
            Request::Usage { namespace } => Operation::Query(Query::Usage(namespace)),
        })
    }
}

impl From<Operation> for Request {
    /// Puts the operation into the oldest envelope that fits.
    fn from(operation: Operation) -> Request {
        match operation {
            Operation::Data(data, Constraint::None) => Request::Data(data),
            Operation::Data(data, Constraint::Namespace(id)) => Request::Identified(IdentifiedRequest { id, data }),
            Operation::Data(data, Constraint::Stamp(window)) => {
                let write = TimedWrite { data, window: StampWindow { since: Hlc::MAX, ..window } };
                match window.since {
                    Hlc::MAX => Request::TimedWrite(write),
                    since => Request::RepeatedWrite(RepeatedWrite { write, since }),
                }
            }
            Operation::Admin(admin, None) => Request::Admin(admin),
            Operation::Admin(admin, Some(id)) => Request::IdentifiedAdmin { id, admin },
            Operation::Timestamps(count) => Request::Timestamps { count },
            Operation::Query(Query::Topology) => Request::Topology,
            Operation::Query(Query::Status) => Request::Status,
            Operation::Query(Query::Upgrade) => Request::Upgrade,
            Operation::Query(Query::Certificates) => Request::Certificates,
            Operation::Query(Query::Peers) => Request::Peers,
            Operation::Query(Query::Storage(namespace)) => Request::Storage { namespace },
            Operation::Query(Query::Problems) => Request::Problems,
            Operation::Query(Query::LastSnapshot) => Request::LastSnapshot,
            Operation::Query(Query::ConflictCounts) => Request::ConflictCounts,
            Operation::Query(Query::RecentRequests(namespace)) => Request::RecentRequests { namespace },
            Operation::Query(Query::Nodes) => Request::Nodes,
            Operation::Query(Query::Whoami) => Request::Whoami,
            Operation::Query(Query::EtcdUrls(namespace)) => Request::EtcdUrls { namespace },
            Operation::Query(Query::Term(namespace)) => Request::Term { namespace },
            Operation::Query(Query::Usage(namespace)) => Request::Usage { namespace },
        }
    }
}

/// The term of a namespace, as one node knows it without asking another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalTerm {
    /// The term.
    Known(u64),
    /// Only the members of the namespace know it.
    Elsewhere,
    /// The feature level of the cluster is too low for terms.
    Untold,
}

/// A namespace, as one node knows it without asking another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNamespace {
    /// Its id. A later namespace with the same name has another one.
    pub id: NamespaceId,
    /// Its mode.
    pub mode: Mode,
    /// Whether it keeps a history while it is strong.
    pub history: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Lifetime};

    fn data(op: Op) -> DataRequest {
        DataRequest::new(NamespaceName::new("orders").unwrap(), op)
    }

    fn puts(count: usize) -> Op {
        let put = Action::Put { key: "k".into(), value: "v".into(), lifetime: Lifetime::Unlimited };
        Op::Batch { actions: vec![put; count] }
    }

    fn timed(op: Op) -> TimedWrite {
        TimedWrite { data: data(op), window: StampWindow { after: Hlc(5), before: Hlc(9), ..StampWindow::ANY } }
    }

    #[test]
    fn a_forwarded_request_has_the_envelope_in_which_it_came() {
        let (get, name) = (data(Op::Get { key: "k".into() }), NamespaceName::new("orders").unwrap());
        for request in [
            Request::Data(get.clone()),
            Request::Identified(IdentifiedRequest { id: NamespaceId(7), data: get }),
            Request::TimedWrite(timed(puts(2))),
            Request::RepeatedWrite(RepeatedWrite { write: timed(puts(1)), since: Hlc(3) }),
            Request::Admin(Admin::ShowHistory { name: name.clone() }),
            Request::IdentifiedAdmin { id: NamespaceId(7), admin: Admin::ShowHistory { name: name.clone() } },
            Request::Timestamps { count: 3 },
            Request::Topology,
            Request::Status,
            Request::Upgrade,
            Request::Certificates,
            Request::Peers,
            Request::Whoami,
            Request::EtcdUrls { namespace: name.clone() },
            Request::Term { namespace: name.clone() },
            Request::Usage { namespace: Some(name) },
        ] {
            assert_eq!(Request::from(Operation::try_from(request.clone()).unwrap()), request);
        }
    }

    #[test]
    fn an_envelope_with_the_wrong_operation_is_refused() {
        for request in [
            Request::TimedWrite(timed(Op::Get { key: "k".into() })),
            Request::RepeatedWrite(RepeatedWrite { write: timed(puts(2)), since: Hlc(3) }),
        ] {
            assert!(matches!(Operation::try_from(request), Err(Error::InvalidRequest { .. })));
        }
    }
}
