//! The description of a load, which is the same for all interfaces and peers.

use serde::Serialize;

/// An operation. It works on the record of the present turn, or on the name or the prefix of its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Op {
    Put,
    Get,
    Delete,
    /// Reads a key and writes it if it is unchanged, until that succeeds.
    Update,
    /// Writes a key, and waits until a watcher of the prefix has the change.
    WatchedPut,

    /// Reads the first record with the prefix.
    First,
    Scan,
    ScanBackwards,
    Count,
    DeletePrefix,
    /// Watches the prefix from before its history, until all changes have arrived.
    Replay,

    /// Takes the lock, and releases it.
    Lock,
    /// Grants a lease, and revokes it.
    Lease,
    /// Renews the lease of the client.
    Renew,

    /// Adds 1 to a counter.
    Add,
    AddMember,
    RemoveMember,
    SetSize,
    Members,
    DeleteSet,
    SetField,
    Fields,

    /// Writes the file that [`Op::Import`] reads.
    WriteFile,
    Import,
    Export,
    SaveSnapshot,
    RestoreSnapshot,
    Backup,
    RestoreBackup,
    DeleteNamespace,
    CreateNamespace,
}

impl Op {
    /// Returns how many records the operation must find among `size` records. A wrong answer may be a fast one.
    pub(super) fn expected(self, size: u64) -> Option<u64> {
        match self {
            Op::Get | Op::First => Some(1),
            Op::DeletePrefix => Some(size),
            _ => self.reads_all().then_some(size),
        }
    }

    /// Returns whether the operation reads or counts all data of its load.
    pub(super) fn reads_all(self) -> bool {
        matches!(self, Op::Scan | Op::ScanBackwards | Op::Count | Op::Replay | Op::SetSize | Op::Members | Op::Fields)
    }

    /// Returns whether the operation deletes the data of its load.
    pub(super) fn deletes_all(self) -> bool {
        matches!(self, Op::DeletePrefix | Op::DeleteSet)
    }

    /// Returns whether the operation moves all data to or from a file.
    pub(super) fn transfers_all(self) -> bool {
        matches!(
            self,
            Op::Import | Op::Export | Op::SaveSnapshot | Op::RestoreSnapshot | Op::Backup | Op::RestoreBackup
        )
    }
}

/// The data that exists before a load begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Data {
    Nothing,
    Keys,
    Set,
    Map,
    /// Changes of a few keys.
    History,
    /// Keys that were written and deleted.
    DeletedKeys,
    /// Members that were added and removed.
    RemovedMembers,
}

/// The kind of Duet's namespace. Peers have only one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Space {
    Strong,
    /// Strong, with the history that etcd's API needs.
    History,
    Eventual,
    /// Eventual, where one synced copy acknowledges a write.
    OneCopy,
}

impl Space {
    /// Returns the name of the namespace.
    pub(super) fn name(self) -> &'static str {
        match self {
            Space::Strong => "strong",
            Space::History => "history",
            Space::Eventual => "eventual",
            Space::OneCopy => "one-copy",
        }
    }
}

/// A load. In each turn, a client chooses a record, and runs the steps with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Load {
    /// The operations before the steps of each turn. They are not timed, which works only with one client.
    pub(super) before: &'static [Op],
    pub(super) steps: &'static [Op],
    pub(super) clients: u32,
    pub(super) space: Space,
    pub(super) data: Data,
    /// The number of records in the data, and of the keys that a turn chooses from. Each run draws a size near it.
    pub(super) size: u64,
    /// Whether each turn takes a new key instead, which sorts after all earlier keys.
    pub(super) has_new_keys: bool,
    /// The size of a value, unless the run draws it.
    pub(super) value_bytes: Option<usize>,
}

impl Load {
    /// Returns a load of one client on one key of an empty strong namespace.
    pub(super) fn of(steps: &'static [Op]) -> Load {
        Load {
            before: &[],
            steps,
            clients: 1,
            space: Space::Strong,
            data: Data::Nothing,
            size: 1,
            has_new_keys: false,
            value_bytes: None,
        }
    }

    pub(super) fn after(self, before: &'static [Op]) -> Load {
        Load { before, ..self }
    }

    pub(super) fn clients(self, clients: u32) -> Load {
        Load { clients, ..self }
    }

    pub(super) fn space(self, space: Space) -> Load {
        Load { space, ..self }
    }

    pub(super) fn on(self, data: Data, size: u64) -> Load {
        Load { data, size, ..self }
    }

    pub(super) fn new_keys(self) -> Load {
        Load { has_new_keys: true, ..self }
    }

    pub(super) fn value_bytes(self, bytes: usize) -> Load {
        Load { value_bytes: Some(bytes), ..self }
    }

    /// Returns whether any step has a property.
    pub(super) fn has_step(&self, property: fn(Op) -> bool) -> bool {
        self.steps.iter().copied().any(property)
    }
}
