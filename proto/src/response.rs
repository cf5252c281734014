//! The answers of nodes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Age, Amount, Balance, BatchResult, Boot, CertificateEnd, ClusterName, Conflict, Cursor, DefaultQuota, Epoch,
    Error, ItemPage, KeyPage, LateWrite, LeaseInfo, Mode, NamedRightsTable, NamespaceId, NamespaceName,
    NamespacePolicy, NamespaceSettings, NodeFacts, NodeId, NodeReport, NodeStatus, PeerStatus, Placement, Problem,
    RecentClient, RecentRequests, Retention, Safeguards, Stamp, Storage, SwitchInfo, Token, Ungranted, UpgradeInfo,
    Usage, WatchPage, Whoami,
    deferred::{DetailedPage, FreshResults, OutboxPage, Ticket},
    recovery::Inventory,
    snapshot::SnapshotAnswer,
    tagged::tagged,
};

/// The answer to a [`Request`](crate::Request).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// To `Topology`.
    Topology(Topology),
    /// To `Data`.
    Data(Answer),
    /// To `Status`.
    Status(Box<NodeStatus>),
    /// To `ListNamespaces`.
    Namespaces(Vec<NamespaceInfo>),
    /// To `CreateNamespace`, `ShowNamespace`, `SetMembers`, `SetCopies`, `SwitchMode`,
    /// `AbortSwitch`, `Forget`.
    Namespace(NamespaceInfo),
    /// To `AddNode`.
    Node(NodeInfo),
    /// To all other requests that succeeded.
    Done,
    /// To requests that failed.
    Error(Error),
    /// To `ShowSwitch`.
    Switch(Box<SwitchInfo>),
    /// To `ListLate`.
    Late(Vec<LateWrite>),
    /// To `Timestamps`: as many consecutive numbers as were requested.
    Timestamps {
        /// The first number.
        first: u64,
    },
    /// To `Upgrade` and `SetLevel`.
    Upgrade(Box<UpgradeInfo>),
    /// To `Certificates`.
    Certificates(Vec<CertificateEnd>),
    /// To `ShowHistory`.
    History(Option<Retention>),
    /// To `EtcdUrls`.
    Urls(Vec<String>),
    /// To `Peers`: the nodes that the answering node wants to reach, and those that it refuses.
    Peers(Vec<PeerStatus>),
    /// To `Term`.
    Term(u64),
    /// To `ShowRights`.
    Rights(Vec<NamedRightsTable>),
    /// To `Whoami`.
    Whoami(Box<Whoami>),
    /// To `ListUngranted`.
    Ungranted(Vec<Ungranted>),
    /// To `ShowTerms`.
    Policy(Box<NamespacePolicy>),
    /// To `Usage`.
    Usage(Vec<Usage>),
    /// To `Recount`: the amount of the records, and then the amount that the node had stored with them.
    Recount(Box<[Amount; 2]>),
    /// To `SetRestoring`, `RaiseRevision` and `ShowSafeguards`.
    Safeguards(Safeguards),
    /// To `ListComparing`.
    Clients(Vec<RecentClient>),
    /// To `Storage`.
    Storage(Vec<Storage>),
    /// To `Problems`.
    Problems(Vec<Problem>),
    /// To `ChangeDefaultQuota` and `ShowDefaultQuotas`.
    DefaultQuotas(Vec<DefaultQuota>),
    /// To `Nodes`.
    Nodes(Vec<NodeFacts>),
    /// To `ShowBalance`.
    Balance(Box<Balance>),
    /// To `ShowPlacement`.
    Placement(Placement),
    /// To `Snapshot`.
    Snapshot(Box<SnapshotAnswer>),
    /// To the `Survey` of a recovery.
    Inventory(Box<Inventory>),
    /// To `LastSnapshot`, in milliseconds since 1970.
    LastSnapshot(Option<u64>),
    /// To `ConflictCounts`.
    ConflictCounts(Vec<(NamespaceName, u64)>),
    /// To `RecentRequests`.
    RecentRequests(RecentRequests),
    /// To `ShowSettings` and `ChangeSettings`.
    Settings(Box<NamespaceSettings>, Safeguards),
    /// To `Report`.
    Report(Box<NodeReport>),
    /// To `Outbox`.
    Outbox(OutboxPage),
    /// To `Enrolment`.
    Enrolments(Box<crate::enrolment::Enrolments>),
    /// To `ListLateHolders`.
    LateHolders(Vec<NodeId>),
    /// To `Tickets`.
    Tickets(Box<DetailedPage>),
    /// To `Site`.
    Site(Box<crate::sites::SiteAnswer>),
}

/// Returns a function that takes the content from a [`Response`] of one kind, such as `content!(Status)`.
#[macro_export]
macro_rules! content {
    ($kind:ident) => {
        |response| if let $crate::Response::$kind(content) = response { Some(content) } else { None }
    };
}

/// The answer to an operation on a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The result.
    pub outcome: Outcome,
    /// The facts that come with it. They travel in the envelope.
    #[serde(skip)]
    pub meta: Meta,
}

tagged! {
    /// The facts that come with an answer. A client remembers most of them for its next request.
    pub struct Meta {
        /// The epoch of the namespace.
        optional 1 => epoch: Epoch,
        /// The mode in which the operation has run.
        optional 2 => mode: Mode = Mode::Strong,
        /// The log position (Raft index) that the replica has applied; 0 in eventual mode.
        optional 3 => position: u64,
        /// The leader, if another node than the one that answered.
        optional 4 => leader: Option<NodeId>,
        /// In eventual mode, everything that the client has seen now.
        optional 5 => token: Option<Token>,
        /// How old the answer to a read may be.
        optional 6 => age: Age,
        /// In eventual mode, whether the operation has written or found counters, sets or maps.
        optional 7 => used_types: bool,
        /// Whether the list of conflicts has reached a limit, so that older ones may be missing.
        optional 8 => is_list_full: bool,
        /// The stages of a slow request, for the node that has forwarded it.
        optional 9 => stages: Option<Box<crate::StageTimes>>,
        /// Whether the session must keep its tokens of earlier epochs, because they name writes that were given up.
        optional 10 => keeps_tokens: bool,
        /// Whether the replica has TTLs that were given without the time of the cluster. Their deadlines may be too early.
        optional 11 => has_provisional: bool,
        /// The state that the node keeps, if the request has asked for that.
        optional 12 => held_state: Option<Box<crate::HeldState>>,
    }
}

/// The result of an operation that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The value with its version, if the key exists.
    Value(Option<(Stamp, Bytes)>),
    /// A page of a scan.
    Page {
        /// The entries, ordered by key.
        entries: Vec<Entry>,
        /// The end of this page, if another one follows.
        next: Option<Cursor>,
    },
    /// The version that was written. A delete has one too, also if the key did not exist.
    Written(Stamp),
    /// The result of a transaction.
    Transaction(TxnResult),
    /// The result of a batch.
    Batch(BatchResult),
    /// Changes of a range.
    Watched(Box<WatchPage>),
    /// The state of a lease after its change.
    Lease {
        /// Its full time, in milliseconds. 0 if it has ended.
        ttl_ms: u64,
        /// The revision after the change.
        revision: u64,
    },
    /// Leases.
    Leases {
        /// The leases, ordered by id.
        leases: Vec<LeaseInfo>,
        /// The revision.
        revision: u64,
    },
    /// A page of elements.
    Items(ItemPage),
    /// A page of conflicts.
    Conflicts {
        /// The conflicts, the oldest first.
        conflicts: Vec<Conflict>,
        /// Whether there are more.
        more: bool,
    },
    /// The write has not run: a node has stored it for later. Only a request that allows this gets it.
    Deferred(Ticket),
    /// A page of a list of keys.
    Listed(Box<KeyPage>),
    /// To a `Replay` of fresh writes.
    Fresh(Box<FreshResults>),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    /// Whether all comparisons held. If so, the first list of changes ran, otherwise the second.
    pub held: bool,
    /// The version of all written keys.
    pub stamp: Stamp,
    /// The values that were read after the changes, in the order of the request.
    pub reads: Vec<Option<(Stamp, Bytes)>>,
}

/// An entry in a page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its version.
    pub stamp: Stamp,
    /// Its value. It is empty if only keys were requested.
    pub value: Bytes,
}

/// The nodes and namespaces of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The name of the cluster.
    pub cluster: ClusterName,
    /// The node that answered.
    pub me: NodeId,
    /// All nodes of the catalog.
    pub nodes: Vec<NodeInfo>,
    /// All namespaces of the catalog, including the system namespace.
    pub namespaces: Vec<NamespaceInfo>,
    /// The version of the catalog. Newer ones are higher.
    pub version: u64,
}

/// A node of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Its id.
    pub id: NodeId,
    /// The address for clients and other nodes: a host name or IP address, and a port.
    pub address: String,
    /// The number of its starts, according to the catalog.
    pub boot: Boot,
}

/// A namespace of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceInfo {
    /// Its id.
    pub id: NamespaceId,
    /// Its name.
    pub name: NamespaceName,
    /// Its mode.
    pub mode: Mode,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its phase.
    pub phase: Phase,
    /// Its members, ordered by id.
    pub members: Vec<NodeId>,
    /// In eventual mode, the number of members that must sync a write before it is acknowledged.
    pub copies: u32,
    /// The leader, according to the node that answered.
    pub leader: Option<NodeId>,
}

/// The phase of a namespace: whether it is being changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// It is not being changed.
    Stable,
    /// Its members are being changed. It still serves requests.
    Moving,
    /// Its mode is being changed.
    Switching,
    /// It is being deleted, and serves no requests.
    Deleting,
}
