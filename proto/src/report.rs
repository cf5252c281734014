//! The report of a node about itself. Everything that judges a node reads this one report, or its list of problems.

use serde::{Deserialize, Serialize};

use crate::{
    CertificateEnd, NamespaceName, NodeFacts, NodeId, NodeStatus, PeerStatus, SlowRequest, Storage, Topology,
    UpgradeInfo, Usage, deferred::OutboxStatus, tagged::tagged,
};

tagged! {
    /// Everything that a node tells about itself, in one answer.
    pub struct NodeReport {
        /// Its state, and that of its replicas.
        optional 1 => status: NodeStatus,
        /// Its problems, the most basic one first.
        optional 2 => problems: Vec<Problem>,
        /// The catalog, as it knows it.
        optional 3 => topology: Option<Topology>,
        /// The feature level and the builds in that catalog.
        optional 4 => upgrade: Option<UpgradeInfo>,
        /// Its connections to the other nodes.
        optional 5 => peers: Vec<PeerStatus>,
        /// All nodes, as it sees them.
        optional 6 => nodes: Vec<NodeFacts>,
        /// The expiry of its certificates.
        optional 7 => certificates: Vec<CertificateEnd>,
        /// The use of the namespaces that have quotas, or record their requests.
        optional 8 => usage: Vec<Usage>,
        /// Their disk space.
        optional 9 => storage: Vec<Storage>,
        /// The number of conflicts in each of its namespaces.
        optional 10 => conflicts: Vec<(NamespaceName, u64)>,
        /// The time of the last complete snapshot, in milliseconds since 1970.
        optional 11 => last_snapshot_ms: Option<u64>,
        /// The reason why `storage` has earlier measurements, or lacks some.
        optional 12 => storage_error: Option<String>,
        /// The namespaces that serve no clients because of a restore, each with the reason.
        optional 13 => held_back: Vec<(NamespaceName, String)>,
        /// The outboxes that have writes, or would get some without a quorum.
        optional 14 => outboxes: Vec<OutboxStatus>,
        /// If it is cut off, the time of its last contact with a majority, in milliseconds since 1970.
        optional 15 => cut_off_since_ms: Option<u64>,
        /// The namespaces that should have more members than they have, each with that number.
        optional 16 => wanted_members: Vec<(NamespaceName, u32)>,
        /// Whether it can issue certificates.
        optional 17 => signs: bool,
        /// The reason why it cannot renew certificates, although it should.
        optional 18 => renewal_fault: Option<String>,
        /// The copies whose progress it knows.
        optional 19 => copies: Vec<(NamespaceName, CopyProgress)>,
        /// The slowest requests of the last minute.
        optional 20 => slow_requests: Vec<SlowRequest>,
        /// Whether its catalog lets clients without a grant use the cluster.
        optional 21 => is_open: bool,
        /// The URL of its HTTP API, if it serves one.
        optional 22 => api_url: Option<String>,
        /// The date of the cluster, if the node knows it, in milliseconds since 1970.
        optional 23 => date_ms: Option<u64>,
        /// If the clocks of most nodes were set: the date of the last change, and the milliseconds by which it has set them forward.
        optional 24 => clock_change: Option<(u64, i64)>,
        /// If it is a site, the state of its link.
        optional 25 => uplink: Option<crate::sites::UplinkStatus>,
        /// The sites that it has served. Only administrators get them.
        optional 26 => sites: Vec<crate::sites::Contact>,
        /// The address of its tunnel for sites, if it has one.
        optional 27 => tunnel: Option<String>,
    }
}

tagged! {
    /// The progress of a replica that receives its data.
    pub struct CopyProgress {
        /// The node of the replica.
        optional 1 => node: NodeId,
        /// Whether the replica has the copy, and now receives the writes since its beginning.
        optional 2 => is_catching_up: bool,
        /// The part of this step that is done.
        optional 3 => percent: u8,
        /// The time that this step still needs at its recent speed, in milliseconds. `None` if it does not advance.
        optional 4 => left_ms: Option<u64>,
    }
}

tagged! {
    /// A problem of a node. It states its own effects, so a reader judges it correctly without knowing its kind.
    pub struct Problem {
        /// The kind.
        optional 1 => kind: ProblemKind = ProblemKind::Other,
        /// The problem in words.
        optional 2 => message: String,
        /// Whether writes cannot count on the node.
        optional 3 => stops_writes: bool,
        /// Whether a load balancer should send its clients to other nodes.
        optional 4 => unready: bool,
    }
}

/// The kind of a [`Problem`]. New kinds go before `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProblemKind {
    /// A task or the store has failed.
    Failed,
    /// A sync of the disk takes too long.
    SlowDisk,
    /// The node is stopping.
    Stopping,
    /// Its certificate cannot be used.
    Certificate,
    /// It is not admitted yet, or has not read the catalog.
    Starting,
    /// It knows no leader of the catalog.
    NoMajority,
    /// The free disk space has fallen to the reserve.
    DiskFull,
    /// It is short of memory.
    Memory,
    /// Its clock differs from the time of the cluster.
    Clock,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl Problem {
    /// Returns a problem with the usual effects of its kind.
    #[must_use]
    pub fn new(kind: ProblemKind, message: impl Into<String>) -> Problem {
        use ProblemKind::*;
        Problem {
            kind,
            message: message.into(),
            // Without the catalog, the replicas that a node has still work.
            stops_writes: !matches!(kind, Starting | NoMajority | Clock),
            // These nodes still serve reads.
            unready: !matches!(kind, DiskFull | Memory | Clock),
            ..Problem::default()
        }
    }
}

impl NodeReport {
    /// Returns the first problem because of which writes cannot count on the node.
    #[must_use]
    pub fn write_stopper(&self) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.stops_writes)
    }
}
