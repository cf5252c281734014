//! Feature levels: the features that all nodes of a cluster support.
//!
//! A new release may write log commands, records and messages that an older one cannot read. It
//! does so only when the cluster's *feature level*, an entry of the catalog, says that every node
//! can read them. Until then, old and new builds work together, and a node can return to its
//! earlier build.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of the first release. A cluster whose catalog has no level is at this one.
    pub const FIRST: Level = Level(1);
    /// Nodes issue [timestamps](crate::Request::Timestamps), with a log command of the system
    /// namespace. Strong namespaces count revisions. Values can have a lifetime, several keys can
    /// be changed in one request, and changes can be watched.
    pub const TIMESTAMPS: Level = Level(2);
    /// The same level, for everything but timestamps.
    pub const REVISIONS: Level = Level::TIMESTAMPS;
    /// Nodes compare their clocks with each other, and refuse a disk that went back in time.
    pub const CLOCKS: Level = Level(3);
    /// The same level, for counters, sets and maps.
    pub const TYPES: Level = Level::CLOCKS;
    /// The same level, for rights, quotas and the audit log.
    pub const TEAMS: Level = Level::CLOCKS;
    /// A batch can [abort](crate::Action::Abort).
    pub const ABORTS: Level = Level(4);
    /// The same level, for [safeguards](crate::Safeguards), the secret of tokens, and revisions that never fall.
    pub const SAFEGUARDS: Level = Level::ABORTS;
    /// The same level, for counters that are set, and for deletes of typed values that hold against late writes.
    pub const FINAL_DELETES: Level = Level::ABORTS;
    /// A user can be tied to the key of a certificate.
    pub const TIED_USERS: Level = Level::ABORTS;
    /// The same level, for switches in which distant members report to each other.
    pub const DISTANT_SITES: Level = Level::ABORTS;
    /// The same level, for quotas of disk space, and default quotas.
    pub const DISK_QUOTAS: Level = Level::ABORTS;
    /// The same level, for the placement driver, learners of the catalog, and members that return.
    pub const PLACEMENT: Level = Level::ABORTS;
    /// Restores of snapshots, and recoveries without a majority.
    pub const DISASTERS: Level = Level::ABORTS;
    /// Lists of conflicts, the freshness of reads, additions with an id, and late writes in eventual epochs.
    pub const CONFLICTS: Level = Level::ABORTS;
    /// A namespace has one record of settings. Builds with this level speak protocol 5.
    pub const TAGGED: Level = Level(5);
    /// A change of a TTL ranks by the version that it has seen: [`Retimed`](crate::Retimed).
    pub const SAFE_DEFAULTS: Level = Level(6);
    /// The highest level that this build supports.
    pub const NEWEST: Level = Level::SAFE_DEFAULTS;

    /// Returns the next level.
    #[must_use]
    pub fn next(self) -> Level {
        Level(self.0 + 1)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A build of `duetd`, as nodes report it to each other and to the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The version, as `duetd --version` prints it, with the commit if that is known.
    pub version: String,
    /// The lowest cluster level that it supports.
    pub oldest: Level,
    /// The highest cluster level that it supports.
    pub newest: Level,
}

impl Build {
    /// Returns this build, with the levels that it supports.
    #[must_use]
    pub fn new(version: impl Into<String>) -> Build {
        Build { version: version.into(), oldest: Level::FIRST, newest: Level::NEWEST }
    }

    /// Returns the first release. Its nodes do not report their build.
    #[must_use]
    pub fn first() -> Build {
        Build { version: "0.1.0".into(), oldest: Level::FIRST, newest: Level::FIRST }
    }

    /// Returns whether a node with this build can be part of a cluster at this level.
    #[must_use]
    pub fn supports(&self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Duet {} (feature levels {} to {})", self.version, self.oldest, self.newest)
    }
}

/// The feature level of a cluster, and the nodes that block the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeInfo {
    /// The current level.
    pub level: Level,
    /// The next level, if the nodes are preparing for it.
    pub raising: Option<Level>,
    /// Whether an operator holds the cluster at its level.
    pub held: bool,
    /// All nodes of the cluster, ordered by id.
    pub nodes: Vec<NodeBuild>,
}

/// The build of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBuild {
    /// The node.
    pub node: crate::NodeId,
    /// Its build, according to the catalog. `None` if its latest start has not reported one.
    pub build: Option<Build>,
    /// The reason why this node blocks the next level, if it does.
    pub blocks: Option<String>,
}
