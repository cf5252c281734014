//! Snapshots: the parts of their files, and the requests that save and restore them. `specs/snapshots.md` has the format, which
//! depends on the order of all fields and variants here.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ClusterName, DefaultQuota, Digest, Epoch, Error, History, Hlc, LeaseId, Mode, NamespaceId, NamespaceInfo,
    NamespaceName, NamespacePolicy, NodeId, Outcome, Record, RightsTable, SessionId, Stamp, Summary, Token, Zone,
    enrolment::{EnrolledKey, Fingerprint},
    recovery::Recovered,
    tagged::tagged,
};

/// A restore that is not renewed for this long is given up, in milliseconds.
pub const RESTORE_LEASE_MS: u64 = 60_000;

/// The saved time can advance that of the cluster, so it may be only this far ahead, in milliseconds.
pub const AHEAD_MS: u64 = 60_000;

/// The beginning of a snapshot, with the settings of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster.
    pub cluster: ClusterName,
    /// The date at which the save began, in milliseconds since 1970.
    pub time_ms: u64,
    /// The highest timestamp that the cluster had given out.
    pub last_timestamp: Hlc,
    /// The users and roles of the cluster.
    pub rights: RightsTable,
    /// The quotas of new namespaces.
    pub default_quotas: Vec<DefaultQuota>,
    /// The namespaces, in order. One that is deleted during the save is missing later.
    pub namespaces: Vec<NamespaceName>,
}

tagged! {
    /// The facts that format 1 has no place for. They follow the header.
    pub struct Supplement {
        /// The protected namespaces.
        optional 1 => protected: Vec<NamespaceName>,
        /// Whether blocks may contain [`Row::Answer`], and provisional deadlines.
        mandatory 2 => has_answers: bool,
        /// The namespaces that defer writes.
        optional 3 => deferred: Vec<NamespaceName>,
        /// The fingerprints of the clients' enrolled and revoked keys.
        optional 4 => clients: Vec<(Fingerprint, EnrolledKey)>,
        /// The fingerprint of their authority.
        optional 5 => authority: Option<Fingerprint>,
        /// The namespaces whose writes await no second copy.
        optional 6 => one_copy: Vec<NamespaceName>,
        /// The namespaces with fixed replicas, and their nodes.
        optional 7 => fixed: Vec<(NamespaceName, Vec<NodeId>)>,
        /// The steps of the clocks, which give the saved stamps and deadlines their dates.
        mandatory 8 => clock_steps: crate::ClockSteps,
        /// The cluster in whose time they count.
        optional 9 => founding: Option<crate::founding::Founding>,
    }
}

/// A namespace without its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNamespace {
    /// Its name.
    pub name: NamespaceName,
    /// Its mode.
    pub mode: Mode,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its settings.
    pub settings: Settings,
    /// The member whose data was saved.
    pub source: NodeId,
    /// The date of the data, in milliseconds since 1970.
    pub time_ms: u64,
    /// The writes that this member had.
    pub coverage: Coverage,
    /// The members all of whose earlier writes it had for certain.
    pub covers: Vec<NodeId>,
    /// The other nodes that may have acknowledged writes.
    pub may_lack: Vec<NodeId>,
    /// Its revisions.
    pub timeline: SavedTimeline,
}

impl SavedNamespace {
    /// Checks that this may replace a namespace that is pinned to a mode.
    ///
    /// # Errors
    /// If it was saved in the other mode.
    pub fn check_mode(&self, name: &NamespaceName, pinned: Mode) -> Result<(), Error> {
        if self.mode == pinned {
            return Ok(());
        }
        let saved = self.mode;
        let why = format!(
            "{name} is pinned to {pinned}, but was saved as {saved}; to allow that, run: duet ns unpin {name}"
        );
        Err(Error::InvalidRequest { why })
    }
}

/// The settings of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The numbers of members and copies.
    pub replication: Replication,
    /// The zone of its leader.
    pub leader_zone: Option<Zone>,
    /// The history that it keeps.
    pub history: Option<History>,
    /// Its quotas, and the record of its requests.
    pub policy: NamespacePolicy,
    /// Its quota of disk space, in bytes.
    pub disk_quota: Option<u64>,
    /// Whether it is pinned to its mode.
    pub pinned: bool,
    /// Its own users and roles.
    pub rights: RightsTable,
    /// Whether the rights table of the cluster has closed it.
    pub cluster_closed: bool,
}

/// The redundancy of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The number of members.
    pub members: u32,
    /// In eventual mode, the members that sync a write before it is acknowledged.
    pub copies: u32,
}

/// The revisions of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTimeline {
    /// The last counted revision.
    pub revision: u64,
    /// The revision of records that have none of their own.
    pub begin: u64,
    /// The first revision of the history, if its rows are saved.
    pub history_from: Option<u64>,
    /// The jumps of earlier restores in that history. The revisions between the two numbers do not exist.
    pub gaps: Vec<(u64, u64)>,
}

impl SavedTimeline {
    /// Makes a gap of all revisions before `end`. Reads and watches of them then end with [`Error::Compacted`].
    pub fn give_up_history(&mut self, end: u64) {
        if self.history_from.is_some() {
            // A watcher that knows the last saved revision asks for the one after it, which must be in the gap, too.
            self.gaps.insert(0, (0, end.max(self.revision.saturating_add(2))));
        }
    }
}

/// The writes that a replica has, or has replaced by later ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The latest write. It covers all earlier ones of epochs without a frontier.
    pub last: Stamp,
    /// The frontiers of eventual epochs.
    pub frontiers: Vec<Token>,
}

impl Coverage {
    /// Returns whether the write with this stamp is covered.
    #[must_use]
    pub fn includes(&self, stamp: Stamp) -> bool {
        match self.frontiers.iter().find(|frontier| frontier.epoch == stamp.epoch) {
            Some(frontier) => frontier.seen.iter().any(|(node, hlc)| *node == stamp.node && *hlc >= stamp.hlc),
            None => stamp <= self.last,
        }
    }
}

/// A row of a namespace. Records come first, by key, then leases, by id, then changes, by revision and key, and then answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// A value, a tombstone, or a row of a typed value.
    Record(Bytes, Record),
    /// A lease of a strong namespace.
    Lease {
        /// Its id.
        id: LeaseId,
        /// Its time, in milliseconds.
        ttl_ms: u64,
    },
    /// A change in the history.
    Change {
        /// Its revision.
        revision: u64,
        /// The changed key.
        key: Bytes,
        /// Its version.
        stamp: Stamp,
        /// Whether the value has expired.
        expired: bool,
        /// The value before.
        old: Option<Record>,
    },
    /// The answer to a write with an idempotency key. Only in format 2.
    Answer(Box<SavedAnswer>),
}

impl Row {
    /// Returns whether this is a record with a provisional deadline. Only format 2 has them, and a restore must make them final.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        matches!(self, Row::Record(_, record) if record.body.is_provisional())
    }
}

/// The answer that a strong namespace repeats if a write is sent again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedAnswer {
    /// Its place in the log.
    pub position: AnswerPosition,
    /// The session of the write.
    pub session: SessionId,
    /// The number of the write.
    pub sequence: u64,
    /// The answer.
    pub result: Result<Outcome, Error>,
}

/// The place of a write in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AnswerPosition {
    /// The epoch.
    pub epoch: Epoch,
    /// The index of the entry.
    pub index: u64,
    /// The number of the answer in that entry.
    pub number: u64,
}

/// The totals of the rows of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The number of blocks.
    pub blocks: u64,
    /// The digest and the number of the records.
    pub summary: Summary,
    /// The size of the live keys and values.
    pub bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of changes in the history.
    pub changes: u64,
}

/// A step of a save or of a restore. Each one can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Returns the header and the namespaces.
    Describe,
    /// Returns the frontier of this node's eventual replica.
    Frontier(NamespaceName),
    /// Captures this node's replica as it is now.
    Open {
        /// The namespace.
        name: NamespaceName,
        /// Whether its history is wanted.
        history: bool,
        /// Whether a strong replica may answer without a quorum.
        local: bool,
        /// The frontiers of the eventual members, for which the replica waits briefly.
        frontiers: Vec<(NodeId, Token)>,
    },
    /// Returns the block at a cursor. The last one ends the capture.
    Read(Bytes),
    /// Notes that a snapshot of all namespaces, begun at this time, is complete.
    NoteSaved(u64),
    /// Reserves ids for the namespaces of a restore. The first one names the restore.
    Begin {
        /// Their number.
        namespaces: u32,
        /// The timestamp above which the cluster continues.
        last_timestamp: Hlc,
        /// The time of the snapshot, which the cluster must have reached, or 0.
        saved_ms: u64,
    },
    /// Keeps a restore alive for [`RESTORE_LEASE_MS`].
    Renew(NamespaceId),
    /// Chooses the members of a namespace.
    Place {
        /// Its name.
        name: NamespaceName,
        /// Their wanted number.
        members: u32,
        /// The replicas that this restore has given to each node so far.
        staged: BTreeMap<NodeId, u32>,
    },
    /// Stores a block on this node, where no client sees it.
    Load {
        /// The reserved id.
        id: NamespaceId,
        /// The number of the block, from 0.
        number: u64,
        /// The block.
        block: Bytes,
    },
    /// Gives loaded data its name, in one step.
    Publish(Box<Publication>),
    /// Restores the settings of the cluster.
    RestoreSettings {
        /// The saved settings.
        header: Header,
        /// Whether the saved rights also replace ones that were changed.
        replace_rights: bool,
    },
    /// Ends a restore. The nodes delete its unpublished data.
    End(NamespaceId),
    /// Returns the supplement of the header. From protocol 5 on.
    Supplement,
    /// Like `Read`, but provisional deadlines stay so, and the last blocks have the answers. From protocol 5 on.
    ReadWithAnswers(Bytes),
    /// Relates the time of a snapshot to that of the cluster, before a restore. A cluster without namespaces continues the saved time.
    Align {
        /// The saved steps of the clocks.
        steps: crate::ClockSteps,
        /// The date of the snapshot.
        saved_ms: u64,
    },
}

impl SnapshotRequest {
    /// Returns the name that the request gives to restored data.
    #[must_use]
    pub fn restored(&self) -> Option<&NamespaceName> {
        match self {
            SnapshotRequest::Place { name, .. } => Some(name),
            SnapshotRequest::Publish(publication) => Some(&publication.name),
            _ => None,
        }
    }
}

/// A namespace that is loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// Its reserved id.
    pub id: NamespaceId,
    /// Its new name.
    pub name: NamespaceName,
    /// The namespace that may have this name now.
    pub replaces: Option<NamespaceId>,
    /// Whether the saved rights also replace ones that were changed.
    pub replace_rights: bool,
    /// Its saved state.
    pub saved: SavedNamespace,
    /// The totals of its rows.
    pub contents: Contents,
    /// Its members.
    pub members: Vec<NodeId>,
    /// The minority of them that lacks some blocks.
    pub absent: Vec<NodeId>,
}

/// The answer to a [`SnapshotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// To all requests without another answer.
    Done,
    /// To `Describe`. The header lacks the namespaces that `duet restore` is filling.
    Description(Header, Vec<NamespaceInfo>),
    /// To `Frontier`.
    Frontier(Token),
    /// To `Open`.
    Opened(Box<Capture>),
    /// To `Read`: a block, and the cursor of the next one.
    Block(Bytes, Option<Bytes>),
    /// To `Begin`.
    Begun(NamespaceId),
    /// To `Place`.
    Members(Vec<NodeId>),
    /// To `Supplement`.
    Supplement(Supplement),
    /// The milliseconds by which the saved deadlines must move, so that they keep their dates.
    Aligned(i64),
}

/// A replica that a node keeps as of one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    /// Its state.
    pub saved: SavedNamespace,
    /// The digest that its records must have, if the node knows it.
    pub digest: Option<Digest>,
    /// Its latest recoveries.
    pub recoveries: Vec<Recovered>,
    /// The cursor of the first block.
    pub cursor: Bytes,
}
