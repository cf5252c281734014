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
    /// The level of a catalog or a disk that names none.
    pub const FIRST: Level = Level(1);
    /// The lowest level at which this build serves clients: that of the last release. It raises each lower one.
    pub const OLDEST_SERVED: Level = Level(5);
    /// The highest level that this build supports. New clusters begin with it.
    pub const NEWEST: Level = Level(6);

    /// Returns whether a node serves clients at this level.
    #[must_use]
    pub fn is_served(self) -> bool {
        self >= Level::OLDEST_SERVED
    }

    /// Returns the level to which a cluster rises from this one.
    #[must_use]
    pub fn next(self) -> Level {
        Level(self.0 + 1).max(Level::OLDEST_SERVED)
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
