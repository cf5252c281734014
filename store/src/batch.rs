//! Batches of changes.

use bytes::Bytes;

/// The column families. [`layout`](crate::layout) has the format of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    /// The identity of the node, the number of its starts, and the clock's bound.
    Node,
    /// The entries of Raft logs.
    RaftLog,
    /// The state of Raft groups except for logs and records: hard state, configuration, applied
    /// position and sessions.
    RaftState,
    /// The records.
    Data,
    /// The index of live records by origin and time, for eventual mode.
    Origin,
    /// The state of a namespace, such as frontier, digest, counts and fence.
    Namespace,
}

impl Family {
    /// All families, in order.
    pub const ALL: [Family; 6] =
        [Family::Node, Family::RaftLog, Family::RaftState, Family::Data, Family::Origin, Family::Namespace];

    /// Returns the name of the family on disk and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Family::Node => "node",
            Family::RaftLog => "raft_log",
            Family::RaftState => "raft_state",
            Family::Data => "data",
            Family::Origin => "origin",
            Family::Namespace => "namespace",
        }
    }
}

/// A change in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Sets a key.
    Put(Family, Bytes, Bytes),
    /// Removes a key if it exists.
    Delete(Family, Bytes),
    /// Removes every key from the first, inclusive, to the second, exclusive.
    DeleteRange(Family, Bytes, Bytes),
}

impl Edit {
    pub(crate) fn family(&self) -> Family {
        let (Edit::Put(family, ..) | Edit::Delete(family, _) | Edit::DeleteRange(family, ..)) = self;
        *family
    }
}

/// A list of changes that is applied atomically and in order. If two changes concern the same key,
/// the later one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    edits: Vec<Edit>,
    bytes: usize,
}

impl Batch {
    /// Returns an empty batch.
    #[must_use]
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Makes room for a number of further changes.
    pub fn reserve(&mut self, changes: usize) {
        self.edits.reserve(changes);
    }

    /// Sets a key.
    pub fn put(&mut self, family: Family, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        self.bytes += key.len() + value.len();
        self.edits.push(Edit::Put(family, key, value));
    }

    /// Removes a key if it exists.
    pub fn delete(&mut self, family: Family, key: impl Into<Bytes>) {
        let key = key.into();
        self.bytes += key.len();
        self.edits.push(Edit::Delete(family, key));
    }

    /// Removes every key in `from..to`. The cost does not depend on the number of keys. An empty
    /// range adds no change.
    pub fn delete_range(&mut self, family: Family, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        let from = from.into();
        let to = to.into();
        if from < to {
            self.bytes += from.len() + to.len();
            self.edits.push(Edit::DeleteRange(family, from, to));
        }
    }

    /// Appends the changes of `later`.
    pub fn append(&mut self, mut later: Batch) {
        if self.edits.is_empty() {
            *self = later;
            return;
        }
        self.bytes += later.bytes;
        self.edits.append(&mut later.edits);
    }

    /// Returns the batch without its puts to one family.
    #[must_use]
    pub fn without_puts(mut self, family: Family) -> Batch {
        self.edits.retain(|edit| match edit {
            Edit::Put(of, key, value) if *of == family => {
                self.bytes -= key.len() + value.len();
                false
            }
            _ => true,
        });
        self
    }

    /// Returns the changes, in order.
    #[must_use]
    pub fn edits(&self) -> &[Edit] {
        &self.edits
    }

    /// Returns the number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.edits.len()
    }

    /// Returns whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Returns the size of all keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
