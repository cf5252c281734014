//! The replicated state machine: turns the committed entries of a group into the data of a
//! namespace.
//!
//! It is pure: it reads a [`View`] and fills a [`Batch`], without tasks, clocks or the log.
//! Replicas that have applied the same entries have equal rows, byte for byte, regardless of when
//! they were written:
//!
//! ```text
//!   entries ─► apply ─┬─► records      data       namespace | key → record     (visible to clients)
//!                     ├─► answers      namespace  namespace | 0x11 | position  (for retries)
//!                     ├─► state        namespace  namespace | 0x10             (applied, stamp, digest, counts)
//!                     └─► Vec<Applied>                                         (answers to waiting requests)
//! ```
//!
//! One batch contains all changes since the last one. A crash therefore never separates a record
//! from its digest or from the answer that protects it against a retry. Until the batch is written,
//! the changes are in memory, where later entries and gets see them. If ten entries change a key,
//! the batch contains it once.
//!
//! The rows belong to the namespace, not to the group. The group of a later epoch is created over
//! the existing data and the [`State`] that describes it.

mod apply;
mod batch;
mod command;
mod dates;
mod history;
pub mod image;
mod leases;
mod read;
mod replay;
mod rows;
mod sessions;
#[cfg(test)]
pub(crate) mod tests;
mod timeline;
mod unseen;

use duet_proto::{
    Epoch, Error, LeaseId, Level, NamespaceId, NamespaceName, NodeId, Op, Outcome, RecordError, Stamp, Summary,
    WatchPosition, WriteId,
};
use duet_store::{Batch, Family, StoreError, Table, View};
use duet_typed::Fault;
use raft::eraftpb::{Entry, EntryType};
use serde::{Deserialize, Serialize};

use self::{apply::Changes, leases::Leases, rows::clear_leases, sessions::Bounds};
pub use self::{
    command::{Command, CommandError, RequestId, Write},
    history::PastPage,
    rows::Position,
    timeline::{Changeset, Timeline},
};
pub(crate) use self::{
    command::{RequestIds, version_at},
    dates::revision_at,
    history::{AsOf, changes_after, compaction, gaps, page_at},
    leases::needed_leases,
    rows::{
        answer_key, answer_position, answers, clear, drop_answers, drop_history, extra_range, get, in_place_key,
        install_key, leased_row, put, staging, state_key, timeline_key,
    },
    sessions::{Sessions, Verdict, decode_row, recall},
};
use crate::snapshot::{Installer, Phase};

/// The group of a machine, and the node on which it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineContext {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
    /// The namespace's name, for errors.
    pub name: NamespaceName,
    /// The node that runs this replica, for errors.
    pub node: NodeId,
}

/// The state of a machine without its records and answers. It is equal on all replicas that have
/// applied the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The last applied entry. A new namespace starts with index 0.
    pub applied: Position,
    /// The term of that entry.
    pub term: u64,
    /// The highest stamp so far.
    pub last: Stamp,
    /// The summary of the records. Strong epochs have tombstones only while `keep_tombstones` is set, or
    /// from an eventual epoch.
    pub summary: Summary,
    /// The exactly-once table contains all writes from this position on, unless the client has
    /// received the answer.
    pub floor: Position,
    /// The end of the epoch, if it is applied.
    pub sealed: Option<Seal>,
    /// Whether some member may have late writes. Deletions then leave a tombstone, so that a late
    /// write cannot bring a deleted key back.
    pub keep_tombstones: bool,
}

/// The end of an epoch. Later entries have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The next epoch.
    pub next: Epoch,
    /// The index of the seal in the log.
    pub index: u64,
}

/// The data with which an epoch begins, left in place by the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The highest stamp.
    pub last: Stamp,
    /// The summary of the records.
    pub summary: Summary,
    /// Whether some member may have late writes.
    pub keep_tombstones: bool,
    /// Whether the exactly-once table is equal on all members. Otherwise it is deleted, and retries
    /// of earlier writes are refused.
    pub keep_answers: bool,
    /// The revision with which the last strong epoch ended, or 0 if it did not count them.
    pub revision: u64,
}

impl State {
    /// Returns the state of an empty namespace before the first entry of `epoch`.
    #[must_use]
    pub fn empty(epoch: Epoch) -> State {
        let start = Position { epoch, index: 0 };
        State {
            applied: start,
            term: 0,
            last: Stamp::default(),
            summary: Summary::EMPTY,
            floor: start,
            sealed: None,
            keep_tombstones: false,
        }
    }

    /// Returns the base for the next epoch.
    #[must_use]
    pub fn base(&self) -> Base {
        let State { last, summary, keep_tombstones, .. } = *self;
        Base { last, summary, keep_tombstones, keep_answers: true, revision: 0 }
    }

    /// Returns the state of an epoch that begins with existing data. `before` is the state of the
    /// last strong epoch, whose exactly-once table continues.
    #[must_use]
    pub fn over(base: Base, epoch: Epoch, before: Option<&State>) -> State {
        let Base { last, summary, keep_tombstones, keep_answers, .. } = base;
        let empty = State::empty(epoch);
        let floor = before.filter(|_| keep_answers).map_or(empty.floor, |state| state.floor);
        State { last, summary, keep_tombstones, floor, ..empty }
    }
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its index, one more than that of the previous entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The feature level by whose rules it is applied.
    pub level: Level,
    /// Its commands. The first entry of a leader and changes of members have none.
    pub commands: Vec<Command>,
}

impl Committed {
    /// Reads the commands of an entry. A change of members has none.
    pub(crate) fn decode(entry: &Entry, newest: Level) -> Result<Committed, CommandError> {
        let commands = if entry.entry_type() == EntryType::EntryNormal {
            Command::decode(&entry.data, newest)?
        } else {
            Vec::new()
        };
        Ok(Committed { index: entry.index, term: entry.term, level: Command::level_of(&entry.data), commands })
    }
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The index of its entry.
    pub index: u64,
    /// The proposal.
    pub request: RequestId,
    /// The answer.
    pub result: Result<Outcome, Error>,
}

/// An error after which the replica must stop, because it could diverge from the others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MachineError {
    /// The store failed, or a row is damaged.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record is damaged, so the digest cannot be updated.
    #[error("the record of key {} is damaged: {error}", .key.escape_ascii())]
    Record {
        /// Its key.
        key: bytes::Bytes,
        /// The damage.
        error: RecordError,
    },
    /// An entry is missing or was repeated.
    #[error("entry {found} cannot be applied, because entry {expected} is next")]
    Gap {
        /// The next index.
        expected: u64,
        /// The actual index.
        found: u64,
    },
    /// The rows belong to another epoch.
    #[error("the stored state belongs to epoch {found}, not {expected}")]
    Epoch {
        /// The epoch of the group.
        expected: Epoch,
        /// The epoch of the rows.
        found: Epoch,
    },
    /// The end of the process interrupted the installation of a snapshot. Complete that first.
    #[error("the installation of a snapshot must be completed first")]
    Installing,
}

impl From<Fault> for MachineError {
    fn from(fault: Fault) -> MachineError {
        match fault {
            Fault::Damaged(key, error) => MachineError::Record { key, error },
            fault => MachineError::Store(fault.into()),
        }
    }
}

impl MachineError {
    /// Returns the error for a client of `node`.
    #[must_use]
    pub fn at(&self, node: NodeId) -> Error {
        match self {
            MachineError::Store(error) => error.at(node),
            MachineError::Record { .. } => Error::Corrupt { node, what: self.to_string() },
            _ => Error::Internal { node, why: self.to_string() },
        }
    }
}

/// One replica's state machine.
///
/// Invariant: after `changes` are written, [`Machine::open`] returns an equal `state` and equal
/// `sessions`.
#[derive(Debug)]
pub struct Machine {
    group: MachineContext,
    state: State,
    sessions: Sessions,
    bounds: Bounds,
    table: Table,
    /// The revisions, if the namespace counts them.
    timeline: Option<Timeline>,
    leases: Leases,
    /// Whether it is the copy of a site. Its values then stay beyond their deadlines, because the centre may have moved those.
    is_copy: bool,
    /// The number of applied [`Command::Expire`] since the machine was opened.
    expirations: u64,
    /// The changes of applied entries that nobody has taken yet.
    commits: Vec<Changeset>,
    changes: Changes,
}

impl Machine {
    /// Creates a machine over existing data that `base` describes. For a new namespace, `base` is
    /// [`State::empty`]. `blank` deletes the existing answers.
    ///
    /// # Errors
    /// If the existing answers cannot be read, or `base` belongs to another epoch.
    pub fn create(
        view: &dyn View,
        group: MachineContext,
        base: State,
        blank: bool,
        batch: &mut Batch,
    ) -> Result<Machine, MachineError> {
        if base.applied.epoch != group.epoch {
            return Err(MachineError::Epoch { expected: group.epoch, found: base.applied.epoch });
        }
        let sessions = if blank {
            drop_answers(batch, group.namespace);
            Sessions::default()
        } else {
            Sessions::open(view, group.namespace)?
        };
        put(batch, state_key(group.namespace), &base);
        clear_leases(batch, group.namespace);
        let table = Table::open(view, group.namespace, &base.summary)?;
        Ok(Machine {
            is_copy: false,
            expirations: 0,
            group,
            state: base,
            sessions,
            bounds: Bounds::default(),
            timeline: None,
            leases: Leases::new(table.next_deadline().is_some()),
            table,
            commits: Vec::new(),
            changes: Changes::default(),
        })
    }

    /// Continues to count revisions after the last one of an earlier strong epoch.
    pub(crate) fn continue_revisions(&mut self, revision: u64, batch: &mut Batch) {
        let timeline = Timeline::after(revision);
        put(batch, timeline_key(self.group.namespace), &timeline);
        self.timeline = Some(timeline);
    }

    /// Opens the machine that is stored. Returns `None` if there is none.
    ///
    /// # Errors
    /// If the rows cannot be read or belong to another epoch, or an installation was interrupted
    /// ([`MachineError::Installing`]).
    pub fn open(view: &dyn View, group: MachineContext) -> Result<Option<Machine>, MachineError> {
        let Some(state) = get::<State>(view, &state_key(group.namespace))? else {
            // An installation deletes the old state first and writes the new one last.
            return match Installer::resume(view, group.namespace)? {
                Some(installer) if matches!(installer.phase(), Phase::Moving(_)) => Err(MachineError::Installing),
                _ => Ok(None),
            };
        };
        if state.applied.epoch != group.epoch {
            return Err(MachineError::Epoch { expected: group.epoch, found: state.applied.epoch });
        }
        let sessions = Sessions::open(view, group.namespace)?;
        let table = Table::open(view, group.namespace, &state.summary)?;
        let copy_state = duet_store::layout::data_key(group.namespace, &duet_proto::row::copy_state_key());
        Ok(Some(Machine {
            is_copy: view.get(Family::Data, &copy_state)?.is_some(),
            timeline: get(view, &timeline_key(group.namespace))?,
            leases: Leases::open(view, group.namespace, table.next_deadline().is_some())?,
            expirations: 0,
            group,
            state,
            sessions,
            bounds: Bounds::default(),
            table,
            commits: Vec::new(),
            changes: Changes::default(),
        }))
    }

    /// Deletes the state that an earlier epoch has left, for a replica that joins and gets a
    /// snapshot.
    pub(crate) fn forget(namespace: NamespaceId, batch: &mut Batch) {
        batch.delete(Family::Namespace, state_key(namespace));
    }

    /// Deletes the records of a namespace and all rows of its machine and of installations. The
    /// rows of the other engine stay: they may contain late writes that no other member has.
    pub fn destroy(namespace: NamespaceId, batch: &mut Batch) {
        for namespace in [namespace, staging(namespace)] {
            clear(batch, namespace);
            batch.delete(Family::Namespace, state_key(namespace));
            batch.delete(Family::Namespace, install_key(namespace));
        }
        Installer::disown_records(namespace, batch);
    }

    /// Returns the group.
    #[must_use]
    pub fn group(&self) -> &MachineContext {
        &self.group
    }

    /// Returns the state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the revisions, if the namespace counts them.
    #[must_use]
    pub fn timeline(&self) -> Option<Timeline> {
        self.timeline
    }

    /// Returns the position for watchers, if the namespace counts revisions.
    #[must_use]
    pub fn place(&self) -> Option<WatchPosition> {
        self.timeline.map(|timeline| WatchPosition::Revision { epoch: self.group.epoch, revision: timeline.revision })
    }

    /// Returns a time before which [`Command::Expire`] has nothing to do, in milliseconds since 1970.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let sweeps = self.table.may_have_litter() && !self.state.keep_tombstones;
        if sweeps { Some(0) } else { self.table.next_deadline() }.filter(|_| !self.is_copy)
    }

    /// Returns whether the size of the records must still be measured. After the seal, the records belong to
    /// the next epoch.
    pub(crate) fn is_measuring(&self) -> bool {
        self.table.size().is_none() && self.state.sealed.is_none()
    }

    /// Tells the feed how much data there is, unless the records belong to the next epoch.
    pub(crate) fn publish_amount(&self, feed: &duet_store::Feed) {
        if self.state.sealed.is_none() {
            feed.set_amount(&self.state.summary, Some(&self.table));
        }
    }

    /// Measures a further page of the records, and adds their size to `batch` after the last one. All changes
    /// must be [written](Machine::write).
    pub(crate) fn measure(&mut self, view: &dyn View, batch: &mut Batch) -> Result<(), StoreError> {
        self.table.measure(view)?;
        self.table.write(&self.state.summary, batch);
        Ok(())
    }

    /// Returns whether an operation needs a lease of an earlier epoch that the machine does not know as
    /// one yet. A renewal of any lease makes all of them known.
    pub(crate) fn lacks_lease(&self, op: &Op) -> bool {
        self.leases.lacks(op)
    }

    /// Returns whether values may belong to such leases.
    pub(crate) fn may_inherit_leases(&self) -> bool {
        self.leases.may_inherit()
    }

    /// Returns `SessionExpired` if a write gets that answer. It then gets it in every later state, too, because the floor only rises.
    pub(crate) fn expiry_of(&self, attempt: &WriteId) -> Option<Error> {
        match self.sessions.check(attempt, self.state.floor) {
            Verdict::Refused(expired @ Error::SessionExpired { .. }) => Some(expired),
            _ => None,
        }
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.leases().next().is_some()
    }

    /// Returns how many commands that delete ended values were applied since the machine was opened.
    pub(crate) fn expirations(&self) -> u64 {
        self.expirations
    }

    /// Returns the leases: their times in milliseconds, and the indices of their last renewals.
    pub(crate) fn leases(&self) -> impl Iterator<Item = (LeaseId, u64, u64)> {
        self.leases.iter()
    }

    /// Removes and returns the changes of applied entries, in order.
    pub fn take_changesets(&mut self) -> Vec<Changeset> {
        std::mem::take(&mut self.commits)
    }

    /// Returns the changes of the keys before `end` that are not written yet.
    pub(crate) fn unwritten_before(&self, end: &'static str) -> duet_store::Overlay {
        self.table.changes(&duet_proto::KeyRange { start: Default::default(), end: Some(end.into()) })
    }

    /// Returns the last applied index.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.state.applied.index
    }

    /// Returns the numbers of sessions and answers.
    #[must_use]
    pub fn remembered(&self) -> (usize, usize) {
        self.sessions.len()
    }
}
