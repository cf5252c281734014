//! The errors of a store.

use std::path::PathBuf;

use duet_proto::{Build, Class, Error, Level, NodeId};

use crate::NodeIdentity;

/// An error of the store. It is cheap to clone, because one failure is reported to all waiting
/// callers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process, or another part of this one, has opened the directory.
    #[error("the data directory {} is in use by another process; stop that process first", .path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "the data directory belongs to {found}, but this is {expected}; mount the right disk, or correct `data_dir`"
    )]
    Foreign {
        /// The node that owns the directory.
        found: NodeIdentity,
        /// The node that tried to open it.
        expected: NodeIdentity,
    },
    /// The cluster has refused the directory permanently.
    #[error("the cluster has refused this data directory: {why}")]
    Refused {
        /// The reason.
        why: String,
    },
    /// This release does not support the layout of the directory.
    #[error(
        "the data directory has layout version {found}, but this release supports only {ours}; use the \
         release that wrote it"
    )]
    Layout {
        /// The version of the directory.
        found: u8,
        /// The latest supported version.
        ours: u8,
    },
    /// The cluster has a feature level that this build does not support.
    #[error(
        "the data directory belongs to a cluster at feature level {level}, last opened by Duet {by}; this is {ours}: install \
         a build that supports level {level}"
    )]
    Outdated {
        /// The cluster's level.
        level: Level,
        /// The version of the build that recorded the level.
        by: String,
        /// This build.
        ours: Build,
    },
    /// The processor lacks instructions for which the store was compiled.
    #[error("this program needs a processor with {needs}")]
    Processor {
        /// The missing instructions, possibly among others.
        needs: &'static str,
    },
    /// Stored data is damaged.
    #[error("the store is corrupt: {what}")]
    Corrupt {
        /// The damage and its place.
        what: String,
    },
    /// The disk has no free space.
    #[error("the disk is full: {what}")]
    Full {
        /// The operation that failed.
        what: String,
    },
    /// The operating system returned an error.
    #[error("the store cannot read or write its files: {what}")]
    Io {
        /// The operation that failed, and the system's error.
        what: String,
    },
    /// An earlier write or sync has failed. The state of the disk is unknown since then, so nothing
    /// more is written to it.
    #[error("the store refuses writes because of an earlier failure: {by}")]
    Poisoned {
        /// The earlier failure.
        by: String,
    },
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Returns the class of the error, which says how to react. After [`Io`](Self::Io) or
    /// [`Full`](Self::Full), a write may be on disk or not. After every other error, nothing was
    /// written.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            StoreError::Io { .. } | StoreError::Full { .. } => Class::Unknown,
            StoreError::Closed => Class::Retry,
            StoreError::InUse { .. }
            | StoreError::Foreign { .. }
            | StoreError::Refused { .. }
            | StoreError::Layout { .. }
            | StoreError::Outdated { .. }
            | StoreError::Processor { .. }
            | StoreError::Corrupt { .. }
            | StoreError::Poisoned { .. } => Class::Fatal,
        }
    }

    /// Converts this into the error for a client of `node`.
    #[must_use]
    pub fn at(&self, node: NodeId) -> Error {
        match self {
            StoreError::Corrupt { what } => Error::Corrupt { node, what: what.clone() },
            StoreError::Closed => Error::Unavailable { node, why: self.to_string() },
            other => Error::Internal { node, why: other.to_string() },
        }
    }

    /// Returns an error for damaged data.
    pub fn corrupt(what: impl Into<String>) -> StoreError {
        StoreError::Corrupt { what: what.into() }
    }

    /// Returns the error for all later writes.
    pub(crate) fn poison(&self) -> StoreError {
        match self {
            StoreError::Poisoned { .. } | StoreError::Closed => self.clone(),
            other => StoreError::Poisoned { by: other.to_string() },
        }
    }
}
