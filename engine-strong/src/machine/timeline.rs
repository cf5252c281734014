//! Revisions: each command that changes something raises a counter by one, and its changes have the
//! new revision.

use duet_proto::{Attributes, History, Record, Revisions, revision};
use duet_store::Update;
use serde::{Deserialize, Serialize};

/// The revisions of a namespace. They continue through all strong epochs.
///
/// A namespace of the first release has none until a command in its log starts to count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// The last revision.
    pub revision: u64,
    /// The revision with which counting began in this epoch, or the history. All records from before have
    /// this one.
    pub begin: u64,
    /// The history, or `None` if the namespace keeps none.
    pub history: Option<History>,
    /// The first revision as of which clients can read, if there is a history.
    pub compacted: u64,
    /// The first revision whose replaced records are still stored. Compaction deletes them in steps.
    pub stored_from: u64,
}

impl Timeline {
    /// The first revision of a namespace. Its first change has the next one.
    const FIRST: u64 = 1;

    /// Begins to count after the revision with which an earlier strong epoch ended; 0 if there was
    /// none. The changes of an eventual epoch in between appear at the first revision.
    pub(super) fn after(revision: u64) -> Timeline {
        let begin = if revision == 0 { Timeline::FIRST } else { revision + 1 };
        Timeline { revision: begin, begin, history: None, compacted: begin, stored_from: begin }
    }

    /// Returns the first revision as of which clients can read, or 0 without a history.
    pub(super) fn first(&self) -> u64 {
        self.history.map_or(0, |_| self.compacted)
    }

    /// Returns the first revision whose changes the history has, if earlier ones had any. The history has the data of the
    /// revision with which it began, but not the changes that led to it.
    pub(crate) fn first_change(&self) -> Option<u64> {
        (self.begin > Timeline::FIRST).then_some(self.begin + 1)
    }

    /// Begins a history.
    pub(super) fn begin_history(&mut self) {
        (self.begin, self.compacted, self.stored_from) = (self.revision, self.revision, self.revision);
    }

    /// Returns a record with its revisions, if the namespace has a history.
    pub(crate) fn complete(&self, record: Record) -> Record {
        let attributes = record.body.attributes();
        let revisions = match attributes.revisions {
            _ if self.history.is_none() || record.live().is_none() => return record,
            None => Some(Revisions { created: self.begin, changed: self.begin, writes: 1 }),
            // Clients have seen the key with a time as its revision. Only feature level 4 has such a beginning.
            Some(old) if old.changed < self.begin && self.begin >= revision::FIRST => {
                Some(Revisions { changed: self.begin, ..old })
            }
            Some(_) => return record,
        };
        Record { stamp: record.stamp, body: record.body.with(Attributes { revisions, ..attributes }) }
    }

    /// Returns the record that the current command writes in the place of `old`, which must be complete.
    pub(super) fn revise(&self, old: Option<&Record>, new: Record) -> Record {
        let attributes = new.body.attributes();
        let changed = self.revision + 1;
        let revisions = self.history.map(|_| match old.and_then(|old| old.body.attributes().revisions) {
            Some(old) => Revisions { created: old.created, changed, writes: old.writes + 1 },
            None => Revisions { created: changed, changed, writes: 1 },
        });
        Record { stamp: new.stamp, body: new.body.with(Attributes { revisions, ..attributes }) }
    }
}

/// Returns a record with its revisions, if the namespace has a timeline with a history.
pub(super) fn complete(timeline: Option<&Timeline>, record: Record) -> Record {
    match timeline {
        Some(timeline) => timeline.complete(record),
        None => record,
    }
}

/// The changes of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changeset {
    /// Their revision, or 0 if the namespace does not count revisions yet.
    pub revision: u64,
    /// The changes, each key once.
    pub updates: Vec<Update>,
}
