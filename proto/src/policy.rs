//! The policy of a namespace: its quotas, and the record of its requests.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Digest, NamespaceName, Pattern,
    readable::{count, counted, size},
};

/// The policy of a namespace. Only an administrator of the cluster changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespacePolicy {
    /// The quotas.
    pub quota: Quota,
    /// The record of requests.
    pub recording: Recording,
}

/// The settings that protect the clients of a namespace from its operators' work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safeguards {
    /// Whether switches of the mode are refused.
    pub pinned: bool,
    /// Whether a restore is under way. Until its end, only the administrators of the cluster are served.
    pub restoring: bool,
    /// The revision to which the namespace is raised, or 0.
    pub first_revision: u64,
    /// How often the rights table was opened. Each time ends the tokens of its users.
    pub token_generation: u64,
}

/// A client that has lately made some kind of request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecentClient {
    /// The user, if the client has proved to be one.
    pub user: Option<String>,
    /// Its host.
    pub host: Option<std::net::IpAddr>,
}

/// The quotas of a namespace. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The size of the present keys and values.
    pub bytes: Option<u64>,
    /// The number of keys.
    pub keys: Option<u64>,
    /// The requests per second, on each node.
    pub requests: Option<u64>,
    /// The open watches, on each node.
    pub watches: Option<u64>,
}

/// A quota with its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QuotaLimit {
    /// [`Quota::bytes`].
    Bytes(u64),
    /// [`Quota::keys`].
    Keys(u64),
    /// [`Quota::requests`].
    Requests(u64),
    /// [`Quota::watches`].
    Watches(u64),
    /// The changes that the namespace's own administrators make in a row.
    Changes(u64),
    /// The disk space on each member, with history and tombstones.
    Disk(u64),
}

impl fmt::Display for QuotaLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            QuotaLimit::Bytes(limit) => write!(f, "bytes, {}: write less, or delete some data", size(limit)),
            QuotaLimit::Keys(limit) => write!(f, "keys, {}: write fewer keys, or delete some", count(limit)),
            QuotaLimit::Disk(limit) => {
                write!(f, "disk space, {}: compact its history, or delete some data", size(limit))
            }
            QuotaLimit::Requests(limit) => write!(f, "requests, {} per second: try again later", count(limit)),
            QuotaLimit::Watches(limit) => write!(f, "watches, {} on each node: end another watch", count(limit)),
            QuotaLimit::Changes(limit) => {
                write!(
                    f,
                    "administration, {} and then at most one per second: try again later",
                    counted(limit, "change")
                )
            }
        }
    }
}

/// Which requests for the data of a namespace the nodes record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// The requests.
    pub requests: Recorded,
    /// What happens to them while they cannot be recorded.
    pub when_full: WhenFull,
}

/// The requests that are recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Recorded {
    /// None.
    #[default]
    Off,
    /// Those that can change something.
    Writes,
    /// All.
    All,
}

/// The reaction to a full or failing disk for the record of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WhenFull {
    /// Requests run, and the node counts the lost entries.
    #[default]
    Count,
    /// The node refuses requests that it would have to record.
    Refuse,
}

/// The amount of data in one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The digest of the data. Replicas with the same one must have the same numbers.
    pub digest: Digest,
    /// The number of keys.
    pub keys: u64,
    /// The size of keys and values. `None` while the replica measures it.
    pub bytes: Option<u64>,
}

/// The use of a namespace on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Its policy.
    pub terms: NamespacePolicy,
    /// The data, if the node is a member.
    pub amount: Option<Amount>,
    /// The open watches.
    pub watches: u64,
    /// Whether the node fails to record requests.
    pub unrecorded: bool,
}

/// The space that a namespace takes on one node, beyond what its [`Usage`] tells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Its quota of disk space, in bytes.
    pub quota: Option<u64>,
    /// Its disk space in bytes, with history, tombstones and leases. `None` if the node is no member.
    pub disk: Option<u64>,
    /// The part of its [`Amount`] that no quota counts.
    pub hidden: Hidden,
}

/// Rows of counters, sets and maps that have ended or were removed. They stay until all members have seen that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hidden {
    /// Their number.
    pub keys: u64,
    /// Their size.
    pub bytes: u64,
}

impl Amount {
    /// Returns the amount that quotas count.
    #[must_use]
    pub fn without(self, hidden: Hidden) -> Amount {
        let bytes = self.bytes.map(|bytes| bytes.saturating_sub(hidden.bytes));
        Amount { keys: self.keys.saturating_sub(hidden.keys), bytes, ..self }
    }
}

/// The quotas with which new namespaces begin. Of several patterns that match a name, the longest one counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultQuota {
    /// The names of the namespaces.
    pub pattern: Pattern,
    /// Their quotas.
    pub quota: Quota,
    /// Their quota of disk space, in bytes.
    pub disk: Option<u64>,
}

/// The requests that clients have sent to a namespace on one node in the last five to ten minutes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentRequests {
    /// Reads of the present data.
    pub reads: u64,
    /// Writes without a condition.
    pub writes: u64,
    /// Requests with a condition.
    pub conditional: u64,
    /// Requests that grant, renew, end or use a lease.
    pub leases: u64,
    /// Reads as of a revision.
    pub historical: u64,
}

impl std::ops::Add for RecentRequests {
    type Output = RecentRequests;

    fn add(self, other: RecentRequests) -> RecentRequests {
        RecentRequests {
            reads: self.reads + other.reads,
            writes: self.writes + other.writes,
            conditional: self.conditional + other.conditional,
            leases: self.leases + other.leases,
            historical: self.historical + other.historical,
        }
    }
}
