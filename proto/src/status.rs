//! The status of a node.

use serde::{Deserialize, Serialize};

use crate::{Boot, ClockFault, Digest, Epoch, Hlc, Mode, NamespaceId, NamespaceName, NodeId, Phase};

/// The status of a node, as it reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Its address.
    pub address: String,
    /// The version of `duetd`.
    pub version: String,
    /// The number of its starts.
    pub boot: Boot,
    /// The time since its start, in milliseconds.
    pub uptime_ms: u64,
    /// The free bytes on its data disk.
    pub disk_free: u64,
    /// Whether it refuses writes because the free space has fallen to the reserve.
    pub disk_full: bool,
    /// The peers to which it is connected.
    pub connected: Vec<NodeId>,
    /// Its replicas.
    pub namespaces: Vec<NamespaceStatus>,
    /// The modes of namespaces that its configuration expects.
    pub expected: Vec<(NamespaceName, Mode)>,
    /// Its certificates.
    pub certificates: CertificateStatus,
    /// The requests that it has answered, for each namespace with requests.
    pub answered: Vec<Answered>,
}

/// The connection of a node to another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The other node.
    pub node: NodeId,
    /// Whether there is a connection.
    pub connected: bool,
    /// The reason why the node is refused for good, if it is: for example, because its disk has gone
    /// back in time.
    pub refused: Option<String>,
    /// The time of a packet there and back, in microseconds.
    pub rtt_us: u64,
    /// The packets sent in the last 10 to 20 seconds.
    pub sent: u64,
    /// The sent packets that were lost.
    pub lost: u64,
}

/// The reads and writes of a namespace that a node has answered since its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered {
    /// The namespace.
    pub namespace: NamespaceName,
    /// The requests that ended with an error.
    pub refused: u64,
    /// The writes that succeeded.
    pub written: u64,
    /// All requests by duration: up to each of [`Answered::BOUNDS_US`], and longer.
    pub took: [u64; Answered::BOUNDS_US.len() + 1],
}

impl Answered {
    /// The bounds of the durations, in microseconds.
    pub const BOUNDS_US: [u64; 17] = [
        50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000,
        2_000_000, 5_000_000, 10_000_000,
    ];
}

/// The current certificates of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// When its own certificate expires, in seconds since the Unix epoch.
    pub expires: i64,
    /// When the certificate of its authority expires, in seconds since the Unix epoch.
    pub authority_expires: i64,
    /// The number of certificates on its list of revoked ones.
    pub revoked: u64,
    /// The reason why the node cannot use the current contents of its files, if it cannot.
    pub fault: Option<String>,
}

/// One of the certificates of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certificate {
    /// The node's own.
    Node,
    /// The certificate of the authority that issued it.
    Authority,
}

impl CertificateStatus {
    /// The longest time before the expiry of a certificate in which there are warnings: 30 days, in
    /// seconds.
    pub const SOON_S: i64 = 30 * 24 * 3600;

    /// Returns in how many seconds each certificate expires, from a time in seconds since the Unix
    /// epoch. The number is negative after the expiry. Certificates without a known end are left
    /// out.
    pub fn ends(&self, now_s: i64) -> impl Iterator<Item = (Certificate, i64)> {
        let ends = [(Certificate::Node, self.expires), (Certificate::Authority, self.authority_expires)];
        ends.into_iter().filter(|(_, end)| *end != 0).map(move |(which, end)| (which, end.saturating_sub(now_s)))
    }
}

/// The end of a certificate's validity period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateEnd {
    /// The certificate that cannot be used from then on.
    pub certificate: Certificate,
    /// The name in the certificate that expires.
    pub name: String,
    /// Whether that is the certificate of an intermediate authority, and not the node's own.
    pub intermediate: bool,
    /// The beginning of the period, in seconds since the Unix epoch.
    pub from: i64,
    /// The end of the period, in seconds since the Unix epoch.
    pub until: i64,
}

impl CertificateEnd {
    /// Returns the length of the period in seconds.
    #[must_use]
    pub fn lifetime_s(&self) -> i64 {
        self.until.saturating_sub(self.from)
    }

    /// Returns whether the certificate should be replaced, at a time in seconds since the Unix
    /// epoch: less than a quarter of its lifetime is left, and less than 30 days. Tools that renew
    /// certificates do so when a third is left, so a quarter means that they have failed.
    #[must_use]
    pub fn is_near(&self, now_s: i64) -> bool {
        self.until.saturating_sub(now_s) < CertificateStatus::SOON_S.min(self.lifetime_s() / 4)
    }
}

/// The status of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceStatus {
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
    /// The role of this replica.
    pub role: GroupRole,
    /// Whether this replica sees a quorum.
    pub quorum: QuorumHealth,
    /// Its Raft term.
    pub term: u64,
    /// The leader, if it knows one.
    pub leader: Option<NodeId>,
    /// The last index of its log.
    pub last: u64,
    /// The highest index that it knows to be committed.
    pub committed: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// The first index of its log. Earlier entries are only in snapshots.
    pub first: u64,
    /// The number of keys with a value.
    pub keys: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// The digest of its values, at `applied`.
    pub digest: Digest,
    /// The progress of the other members. In strong mode, only the leader reports it. In eventual
    /// mode, each member reports how many of its own writes the others have.
    pub members: Vec<MemberProgress>,
    /// More about a replica in eventual mode.
    pub eventual: Option<EventualStatus>,
}

/// The status of a member of an eventual namespace. It counts from the start of its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventualStatus {
    /// Whether it has received its first copy of the data. Before that, it serves no requests.
    pub whole: bool,
    /// Whether it has no records beyond its frontier. Only clean members with equal frontiers must
    /// have equal digests.
    pub clean: bool,
    /// The version of the member list that it uses.
    pub version: u64,
    /// The number of members that must sync a write before it is acknowledged.
    pub copies: u32,
    /// For each node, the time up to which this replica has all of that node's writes on disk.
    pub frontier: Vec<(NodeId, Hlc)>,
    /// The age of its oldest write that some member may lack, in milliseconds.
    pub lag_ms: u64,
    /// The number of its writes that some member may lack. Those from before its start count as
    /// one.
    pub lag_writes: u64,
    /// Its writes by the time until all members had them: up to 1, 2, 4, … 2^14 milliseconds, and
    /// longer.
    pub converged_ms: [u64; 16],
    /// The sum of those times, in milliseconds.
    pub converged_sum_ms: u64,
    /// The clock difference because of which it refuses writes, if there is one.
    pub clock: Option<ClockFault>,
    /// The switch attempt for which it accepts no writes, if there is one.
    pub fence: Option<u64>,
    /// Its counters.
    pub counters: EventualCounters,
}

/// The counters of a member of an eventual namespace, from the start of its node on. Alarms should
/// remain zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventualCounters {
    /// Conflicts in which a received write has won.
    pub conflicts_won: u64,
    /// Conflicts in which a received write has lost.
    pub conflicts_lost: u64,
    /// Alarm: replicas that should be equal have different digests.
    pub digest_mismatches: u64,
    /// Alarm: two values have the same stamp.
    pub conflicting_markers: u64,
    /// Alarm: records that could not be read.
    pub damaged: u64,
    /// Damaged or missing records that were replaced, by the copy of a peer or by a later write.
    pub healed: u64,
    /// Refused stamps that were too far ahead of this node's clock.
    pub clock_refused: u64,
    /// Refused messages that came from other nodes than the members, or from another epoch.
    pub strangers: u64,
    /// Refused messages whose senders had not seen tombstones that this replica has forgotten.
    pub below_floor: u64,
    /// Pushes that arrived before an earlier one.
    pub gaps: u64,
    /// Completed anti-entropy sessions.
    pub sessions: u64,
    /// Interrupted anti-entropy sessions.
    pub interrupted: u64,
    /// Forgotten tombstones.
    pub forgotten: u64,
}

/// The progress of a member, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The member.
    pub node: NodeId,
    /// The highest index that it is known to have.
    pub matched: u64,
    /// The number of entries that it lacks.
    pub lag: u64,
    /// Whether the leader has recently heard from it. While it is receiving a snapshot: whether the transfer has
    /// advanced within the last minute.
    pub active: bool,
    /// Whether it is receiving a snapshot.
    pub snapshot: bool,
    /// Whether it has no vote.
    pub learner: bool,
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupRole {
    /// It leads its Raft group.
    Leader,
    /// It follows a leader, or waits for one.
    Follower,
    /// It is a candidate in an election.
    Candidate,
    /// It has no vote.
    Learner,
    /// It is a member of an eventual namespace.
    Member,
    /// It has stopped, because its data is damaged or because of an internal error.
    Failed,
}

/// The state of a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QuorumHealth {
    /// All voters answer.
    Healthy,
    /// A quorum answers, but not every voter.
    Degraded,
    /// There is no quorum.
    Lost,
    /// The mode needs no quorum.
    NotNeeded,
}
