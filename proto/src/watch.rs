//! Watches: the changes of a range of keys, from a position in the history of a namespace on.
//!
//! A watch is a sequence of requests. A node holds each one until there is a change, and its answer
//! has the cursor for the next one. So a watcher decides how fast it reads, and nothing on a node
//! belongs to it between two requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Attributes, Boot, Cleared, ElementChange, Entry, Epoch, Hlc, Item, KeyRange, NamespaceId, NodeId, Stamp, Token,
    bounded::list, op::MANY,
};

/// A request for changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The keys.
    pub range: KeyRange,
    /// Where to begin.
    pub start: WatchStart,
    /// Whether to return the values that were replaced.
    pub previous: bool,
    /// The size of an answer in bytes, up to [`limits::SCAN_BYTES`]. Changes that belong together may
    /// exceed it.
    ///
    /// [`limits::SCAN_BYTES`]: crate::limits::SCAN_BYTES
    pub bytes: u32,
    /// How long the node may hold the request if there is no change, in milliseconds.
    pub hold_ms: u32,
}

/// The position at which a request for changes begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchStart {
    /// Only changes after the request.
    Now,
    /// First the present entries, then the changes after them.
    Snapshot,
    /// Everything after an earlier answer.
    After(WatchCursor),
}

/// A position in the history of a namespace, up to which a watcher knows everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// The namespace. A later one with the same name has another history.
    pub namespace: NamespaceId,
    /// The position.
    pub place: WatchPosition,
    /// The same position in the memory of the node that answered.
    pub local: Option<LocalPlace>,
    /// In an eventual epoch: for each node, the time of its latest write that the watcher has seen,
    /// if `place` does not include it.
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    pub seen: Vec<(NodeId, Hlc)>,
    /// While the present entries are being read: the last key that was returned, which is empty at
    /// the beginning.
    pub scanned: Option<Bytes>,
}

/// A position that every member understands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchPosition {
    /// In a strong epoch: a revision.
    Revision {
        /// The epoch.
        epoch: Epoch,
        /// The last revision that the watcher knows.
        revision: u64,
    },
    /// In an eventual epoch: for each node, the time up to which the watcher knows its writes.
    Frontier(Token),
}

impl WatchPosition {
    /// Returns the epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match self {
            WatchPosition::Revision { epoch, .. } => *epoch,
            WatchPosition::Frontier(token) => token.epoch,
        }
    }
}

/// A position in the memory of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalPlace {
    /// The node.
    pub node: NodeId,
    /// Its boot.
    pub boot: Boot,
    /// The number of the last change that the watcher knows.
    pub sequence: u64,
}

impl LocalPlace {
    /// The sequence of a watcher that has no place in the feed yet, but that only this node can continue.
    pub const BOUND: u64 = u64::MAX;
}

/// The answer to a request for changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPage {
    /// The events, in order. Without any, the watcher knows that nothing has changed up to `next`.
    pub events: Vec<WatchEvent>,
    /// The position after them.
    pub next: WatchCursor,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchEvent {
    /// An entry that existed when the watch began.
    Present(Entry),
    /// A key was changed.
    Changed(KeyChange),
    /// An element that existed when the watch began. This and the next two answer only
    /// [`Op::WatchAll`](crate::Op::WatchAll).
    PresentItem(Item),
    /// An element was changed.
    ElementChanged(ElementChange),
    /// All elements of a key have ended.
    Cleared(Cleared),
}

impl WatchEvent {
    /// Returns the version that the event shows, if it has one.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            WatchEvent::Present(Entry { stamp, .. })
            | WatchEvent::Changed(KeyChange { stamp, .. })
            | WatchEvent::PresentItem(Item { stamp, .. })
            | WatchEvent::ElementChanged(ElementChange { stamp, .. }) => Some(*stamp),
            WatchEvent::Cleared(_) => None,
        }
    }
}

/// The change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The version that the change has created.
    pub stamp: Stamp,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// The attributes of the new value.
    pub attributes: Attributes,
    /// Whether the key was deleted because its lifetime has ended.
    pub expired: bool,
    /// The value before the change, if the watch asks for it and the node still has it.
    pub previous: Option<Bytes>,
    /// The attributes of that value.
    pub previous_attributes: Attributes,
    /// In a strong namespace, the revision of the change. All changes of a transaction have the
    /// same one.
    pub revision: u64,
}
