//! The errors of requests. The class of each error says how to react to it.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ClockFault, Denial, Epoch, InvalidName, Kind, LeaseId, Level, Mode, NamespaceName, NodeId, QuotaLimit,
    RightsFault, Role, Stamp,
    readable::{count, moment, quoted, size, span},
};

/// The class of an error, which says how to react to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// Nothing was done. The same request may succeed later, or on another node.
    Retry,
    /// Nothing was done. The request is wrong and will fail again.
    Caller,
    /// Nothing was done. An operator must intervene.
    Fatal,
    /// The request may have run, or may still run. Sending it again is safe only with a
    /// [`WriteId`](crate::WriteId).
    Unknown,
}

/// A quantity with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// The size of a key, in bytes.
    Key,
    /// The size of a value, in bytes.
    Value,
    /// The operations of a transaction.
    TransactionOps,
    /// The keys and values of a transaction, in bytes.
    TransactionBytes,
    /// The requested entries in one page of a scan.
    ScanEntries,
    /// The requested bytes in one page of a scan.
    ScanBytes,
    /// The size of a frame, in bytes.
    Frame,
    /// The namespaces of a cluster.
    Namespaces,
    /// The members of a namespace.
    Members,
    /// The nodes of a cluster.
    Nodes,
    /// The timestamps in one request.
    Timestamps,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Resource::Key => "key size in bytes",
            Resource::Value => "value size in bytes",
            Resource::TransactionOps => "number of operations in the transaction",
            Resource::TransactionBytes => "transaction size in bytes",
            Resource::ScanEntries => "number of entries in a scan page",
            Resource::ScanBytes => "scan page size in bytes",
            Resource::Frame => "message size in bytes",
            Resource::Namespaces => "number of namespaces in the cluster",
            Resource::Members => "number of members of the namespace",
            Resource::Nodes => "number of nodes in the cluster",
            Resource::Timestamps => "number of timestamps in one request",
        })
    }
}

/// The view of a replica that cannot reach a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumView {
    /// Its term.
    pub term: u64,
    /// The leader, if it knows one.
    pub leader: Option<NodeId>,
    /// The voters of the group.
    pub voters: Vec<NodeId>,
    /// The voters that it has recently heard from, including itself.
    pub reachable: Vec<NodeId>,
}

impl fmt::Display for QuorumView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        if *self == QuorumView::default() {
            return f.write_str("no voter can be reached; a site needs its link to the centre for that");
        }
        // A quorum read of an eventual namespace has no term.
        if self.term == 0 {
            return write!(f, "reachable [{}] of members [{}]", list(&self.reachable), list(&self.voters));
        }
        write!(f, "term {}, ", self.term)?;
        match self.leader {
            Some(leader) => write!(f, "leader {leader}, ")?,
            None => f.write_str("no leader, ")?,
        }
        write!(f, "reachable [{}] of voters [{}]", list(&self.reachable), list(&self.voters))
    }
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no quorum of the namespace's voters. The operation did not run, and never will.
    #[error("no quorum in namespace {namespace}: {seen}")]
    NoQuorum {
        /// The namespace.
        namespace: NamespaceName,
        /// The view of the replica that answered.
        seen: QuorumView,
    },
    /// The request may have run, or may still run.
    #[error("the outcome is unknown, so the change may have been made: {why}")]
    OutcomeUnknown {
        /// The cause.
        why: String,
    },
    /// A comparison failed.
    #[error("compare failed: the key {}", state_of(*.found))]
    CompareFailed {
        /// The current version of the key, if it exists. The value of a waiting deferred write has the default one.
        found: Option<Stamp>,
    },
    /// There is no such namespace in the catalog, as the node sees it.
    #[error("namespace {name} not found")]
    NamespaceNotFound {
        /// The requested name.
        name: NamespaceName,
    },
    /// There is already a namespace with this name.
    #[error("namespace {name} already exists")]
    NamespaceExists {
        /// The name.
        name: NamespaceName,
    },
    /// There is no such node.
    #[error("node {node} not found")]
    NodeNotFound {
        /// The requested id.
        node: NodeId,
    },
    /// The node is not a member of the namespace. The error names the members.
    #[error("this node has no replica of the namespace; use one of these nodes: \
             {}", .members.iter().map(|(n, a)| format!("{n} ({a})")).collect::<Vec<_>>().join(", "))]
    NotHere {
        /// The members with their addresses. The likely leader is first.
        members: Vec<(NodeId, String)>,
    },
    /// The namespace is in another epoch than the request.
    #[error("namespace {namespace} was switched and is now {mode} (epoch {epoch})")]
    EpochChanged {
        /// The namespace.
        namespace: NamespaceName,
        /// The current epoch.
        epoch: Epoch,
        /// The current mode.
        mode: Mode,
    },
    /// A change of the mode or members delays the request.
    #[error("{}: {why}", changing(.namespace))]
    Changing {
        /// The namespace.
        namespace: NamespaceName,
        /// The change.
        why: String,
    },
    /// The mode of the namespace does not support the request.
    #[error("this operation is not available in {mode} mode: {why}")]
    Unsupported {
        /// The mode of the namespace.
        mode: Mode,
        /// The reason, and the alternative.
        why: String,
    },
    /// A quantity is over its limit.
    #[error("too large: the {what} is {}, but the limit is {}", count(*.size), count(*.limit))]
    TooLarge {
        /// The quantity.
        what: Resource,
        /// The size or number in the request.
        size: u64,
        /// The greatest allowed size or number.
        limit: u64,
    },
    /// A name is not valid.
    #[error(transparent)]
    InvalidName(#[from] InvalidName),
    /// The request is not valid.
    #[error("invalid request: {why}")]
    InvalidRequest {
        /// The fault.
        why: String,
    },
    /// The role in the certificate does not allow the request.
    #[error(
        "not allowed: this operation needs a certificate with the role {needed}, but the client's has the role {has}"
    )]
    Unauthorized {
        /// The necessary role.
        needed: Role,
        /// The role in the certificate.
        has: Role,
    },
    /// The namespace no longer remembers answers from the time when the request was first sent.
    /// This copy did not run, but an earlier one may have.
    #[error(
        "the session has expired: answers are kept from position {floor} on, but the request was first sent at {seen}"
    )]
    SessionExpired {
        /// The lowest position whose answers are remembered.
        floor: u64,
        /// The position at which the request was first sent.
        seen: u64,
    },
    /// The node's clock differs too much from those of its peers, so it refuses eventual writes.
    #[error("the node refuses writes because of a clock difference: {0}")]
    ClockSkew(ClockFault),
    /// Fewer members have synced the write than `copies` demands. More may follow.
    #[error(
        "not enough copies: {have} of the required {need} members have synced the write in time; the others \
         may follow"
    )]
    NotEnoughCopies {
        /// The members that have synced it.
        have: u32,
        /// The necessary number of members.
        need: u32,
    },
    /// The member lacks writes that the session has already seen.
    #[error("this member lacks writes that the session has already seen: {why}")]
    TokenNotCovered {
        /// The missing writes.
        why: String,
    },
    /// The free disk space has fallen to the reserve. Reads continue, but writes are refused.
    #[error("the disk of node {node} is full: {} are free, and {} must remain free. Reads still work; free \
             some space", size(*.free), size(*.reserve))]
    DiskFull {
        /// The node.
        node: NodeId,
        /// Free bytes.
        free: u64,
        /// The bytes that must remain free.
        reserve: u64,
    },
    /// Too many requests are waiting.
    #[error("the node is overloaded: {why}")]
    Overloaded {
        /// The queue that is full.
        why: String,
    },
    /// The request did not run in time, and never will. A write that may have run ends with
    /// `OutcomeUnknown` instead.
    #[error("timed out after {}: {why}", span(*.after_ms))]
    TimedOut {
        /// The time for the request, in milliseconds.
        after_ms: u64,
        /// The event that did not happen in time.
        why: String,
    },
    /// The node is stopping or starting.
    #[error("node {node} cannot serve the request: {why}")]
    Unavailable {
        /// The node.
        node: NodeId,
        /// The reason.
        why: String,
    },
    /// The other side speaks no protocol version that this side supports.
    #[error(
        "the other side uses protocol version {theirs}, but this side supports only {ours}; upgrade the older side"
    )]
    Version {
        /// The version of the other side.
        theirs: u32,
        /// The version of this side.
        ours: u32,
    },
    /// The bytes are not a valid message.
    #[error("malformed message: {why}")]
    Malformed {
        /// The fault.
        why: String,
    },
    /// A record on disk does not match its checksum, so the node does not return it.
    #[error("corrupt data on node {node}: {what}")]
    Corrupt {
        /// The node.
        node: NodeId,
        /// The damage.
        what: String,
    },
    /// The node has an internal error: its store failed, or there is a bug.
    #[error("internal error on node {node}: {why}")]
    Internal {
        /// The node.
        node: NodeId,
        /// The cause.
        why: String,
    },
    /// The cluster's feature level is too low for the request.
    #[error(
        "{what} need feature level {needs}, and the cluster is at level {has}: upgrade every node; duet upgrade shows which"
    )]
    NeedsUpgrade {
        /// The requested feature.
        what: String,
        /// The necessary level.
        needs: Level,
        /// The level of the cluster, or of the nodes that answered.
        has: Level,
    },
    /// An eventual write arrived after its [`StampWindow`](crate::StampWindow), so it did not run.
    /// The client library then sends the write
    /// again.
    #[error("the write arrived too late: the node's time is {} UTC", moment(*.now_ms))]
    Late {
        /// The time of the node's clock, in milliseconds since 1970.
        now_ms: u64,
    },
    /// The lease has ended, or has never existed.
    #[error("lease {lease} not found: it has ended, or it was never granted")]
    LeaseNotFound {
        /// The lease.
        lease: LeaseId,
    },
    /// There is already a lease with this id.
    #[error("lease {lease} already exists")]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// The member no longer has the changes after a cursor, or the data as of a revision.
    #[error("this part of the namespace's history is no longer kept: {why}")]
    Compacted {
        /// The reason.
        why: String,
        /// The first revision that is still there, if the namespace counts them.
        first: Option<u64>,
    },
    /// The key has a value of another type than the request needs.
    #[error("the key {} has a {}, but the request is for another type; use another key, or delete this one before a write",
            quoted(.key), .found.map_or("plain value", Kind::name))]
    WrongType {
        /// The key.
        key: Bytes,
        /// The type of its value, or `None` for a plain value.
        found: Option<Kind>,
    },
    /// The client lacks a right.
    #[error("permission denied: {0}; {advice}", advice = .0.advice())]
    Denied(Box<Denial>),
    /// The request would exceed a quota of its namespace.
    #[error("namespace {namespace} would exceed its quota of {quota}")]
    QuotaExceeded {
        /// The namespace.
        namespace: NamespaceName,
        /// The quota.
        quota: QuotaLimit,
    },
    /// The table of rights cannot be changed in this way.
    #[error(transparent)]
    Rights(#[from] RightsFault),
    /// The batch has reached an [`Action::Abort`](crate::Action::Abort), and changed nothing.
    #[error("the batch has reached its abort with the reason {reason}, and changed nothing")]
    Aborted {
        /// The number in the action.
        reason: u32,
    },
    /// The session may have seen writes that were given up with their member. Nothing was done. The client removes these writes
    /// from the session, so the next request runs.
    #[error(
        "the session may have seen writes that were given up with their replica; it continues without them, so discard \
         the values that it has read, and send the request again"
    )]
    SessionRewound {
        /// For the origins of these writes, the time up to which the namespace has kept their writes.
        kept: Box<crate::Token>,
    },
}

fn state_of(found: Option<Stamp>) -> String {
    match found {
        None => "does not exist".into(),
        Some(stamp) if stamp == Stamp::default() => "has a value from a deferred write".into(),
        Some(stamp) => format!("has version {stamp}"),
    }
}

fn changing(namespace: &NamespaceName) -> String {
    if namespace.is_system() {
        "this is not possible yet".into()
    } else {
        format!("namespace {namespace} is changing")
    }
}

impl Error {
    /// Returns the error for a key whose value has the type `found`.
    #[must_use]
    pub fn wrong_type(key: &Bytes, found: Option<Kind>) -> Error {
        Error::WrongType { key: key.clone(), found }
    }

    /// Returns the class of the error.
    #[must_use]
    pub fn class(&self) -> Class {
        use Error as E;
        match self {
            E::NoQuorum { .. }
            | E::NotHere { .. }
            | E::EpochChanged { .. }
            | E::Changing { .. }
            | E::SessionExpired { .. }
            | E::ClockSkew(_)
            | E::TokenNotCovered { .. }
            | E::Overloaded { .. }
            | E::TimedOut { .. }
            | E::Late { .. }
            | E::QuotaExceeded { quota: QuotaLimit::Requests(_) | QuotaLimit::Changes(_), .. }
            | E::Unavailable { .. } => Class::Retry,
            E::CompareFailed { .. }
            | E::NamespaceNotFound { .. }
            | E::NamespaceExists { .. }
            | E::NodeNotFound { .. }
            | E::Unsupported { .. }
            | E::TooLarge { .. }
            | E::InvalidName(_)
            | E::InvalidRequest { .. }
            | E::Unauthorized { .. }
            | E::Version { .. }
            | E::LeaseNotFound { .. }
            | E::LeaseExists { .. }
            | E::Compacted { .. }
            | E::WrongType { .. }
            | E::Denied(_)
            | E::QuotaExceeded { .. }
            | E::Rights(_)
            | E::Aborted { .. }
            | E::SessionRewound { .. }
            | E::Malformed { .. } => Class::Caller,
            E::DiskFull { .. } | E::Corrupt { .. } | E::Internal { .. } | E::NeedsUpgrade { .. } => Class::Fatal,
            E::OutcomeUnknown { .. } | E::NotEnoughCopies { .. } => Class::Unknown,
        }
    }

    /// Returns whether the error is the result of running a write on the data. A strong namespace remembers such a result, and
    /// gives it to every copy of a write with a [`WriteId`](crate::WriteId).
    #[must_use]
    pub fn is_verdict(&self) -> bool {
        use Error as E;
        // Without a wildcard, each new error needs a decision.
        match self {
            E::CompareFailed { .. }
            | E::WrongType { .. }
            | E::Aborted { .. }
            | E::LeaseNotFound { .. }
            | E::LeaseExists { .. } => true,
            // Each node has its own limit for values.
            E::TooLarge { what, .. } => *what != Resource::Value,
            E::NoQuorum { .. }
            | E::OutcomeUnknown { .. }
            | E::NamespaceNotFound { .. }
            | E::NamespaceExists { .. }
            | E::NodeNotFound { .. }
            | E::NotHere { .. }
            | E::EpochChanged { .. }
            | E::Changing { .. }
            | E::Unsupported { .. }
            | E::InvalidName(_)
            | E::InvalidRequest { .. }
            | E::Unauthorized { .. }
            | E::SessionExpired { .. }
            | E::ClockSkew(_)
            | E::NotEnoughCopies { .. }
            | E::TokenNotCovered { .. }
            | E::DiskFull { .. }
            | E::Overloaded { .. }
            | E::TimedOut { .. }
            | E::Unavailable { .. }
            | E::Version { .. }
            | E::Malformed { .. }
            | E::Corrupt { .. }
            | E::Internal { .. }
            | E::NeedsUpgrade { .. }
            | E::Late { .. }
            | E::Compacted { .. }
            | E::Denied(_)
            | E::QuotaExceeded { .. }
            | E::Rights(_)
            | E::SessionRewound { .. } => false,
        }
    }

    /// Returns a short name for scripts and metrics, which is the same in all versions.
    #[must_use]
    pub fn code(&self) -> &'static str {
        use Error as E;
        match self {
            E::NoQuorum { .. } => "no_quorum",
            E::OutcomeUnknown { .. } => "outcome_unknown",
            E::CompareFailed { .. } => "compare_failed",
            E::NamespaceNotFound { .. } => "namespace_not_found",
            E::NamespaceExists { .. } => "namespace_exists",
            E::NodeNotFound { .. } => "node_not_found",
            E::NotHere { .. } => "not_here",
            E::EpochChanged { .. } => "epoch_changed",
            E::Changing { .. } => "changing",
            E::Unsupported { .. } => "unsupported",
            E::TooLarge { .. } => "too_large",
            E::InvalidName(_) => "invalid_name",
            E::InvalidRequest { .. } => "invalid_request",
            E::Unauthorized { .. } => "unauthorized",
            E::SessionExpired { .. } => "session_expired",
            E::ClockSkew(_) => "clock_skew",
            E::NotEnoughCopies { .. } => "not_enough_copies",
            E::TokenNotCovered { .. } => "token_not_covered",
            E::DiskFull { .. } => "disk_full",
            E::Overloaded { .. } => "overloaded",
            E::TimedOut { .. } => "timed_out",
            E::Unavailable { .. } => "unavailable",
            E::Version { .. } => "version",
            E::Malformed { .. } => "malformed",
            E::Corrupt { .. } => "corrupt",
            E::Internal { .. } => "internal",
            E::NeedsUpgrade { .. } => "needs_upgrade",
            E::Late { .. } => "late",
            E::LeaseNotFound { .. } => "lease_not_found",
            E::LeaseExists { .. } => "lease_exists",
            E::Compacted { .. } => "compacted",
            E::WrongType { .. } => "wrong_type",
            E::Denied(_) => "permission_denied",
            E::QuotaExceeded { .. } => "quota_exceeded",
            E::Rights(fault) => fault.code(),
            E::Aborted { .. } => "aborted",
            E::SessionRewound { .. } => "session_rewound",
        }
    }
}
