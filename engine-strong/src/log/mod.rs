//! The Raft log of one group, on the store.
//!
//! These are the rows of a group. Each has a checksum over its key and its value:
//!
//! | family | key | value |
//! | --- | --- | --- |
//! | `raft_log` | namespace, epoch, index | the entry (protobuf) |
//! | `raft_state` | namespace, epoch, 1 | the group: its name |
//! | `raft_state` | namespace, epoch, 2 | hard state (protobuf): term, vote, commit |
//! | `raft_state` | namespace, epoch, 3 | the members (protobuf), as of the applied position |
//! | `raft_state` | namespace, epoch, 4 | the position before the first entry: index 8, term 8 |
//! | `raft_state` | namespace, epoch, 5 | empty; the row exists if the records belong to the next epoch |
//! | `raft_state` | namespace, epoch, 6 | the term in which a recovery has suspended the replica: 8 |
//!
//! The newest entries are in memory, up to a limit in bytes. Applying them, and sending them to a
//! follower that keeps up, needs no read. Entries that are not durable yet are always in memory,
//! because the committer may not have written them. So are the terms of all entries, stored as
//! runs.
//!
//! A log with a gap or a damaged entry cannot be opened. Its replica may have lost its promises, so
//! it must not vote.

mod rows;

use std::{collections::VecDeque, sync::Arc};

use duet_proto::EpochId;
use duet_store::{Batch, Family, Store, StoreError, layout};
use raft::{
    GetEntriesContext, RaftState, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot},
};

pub(crate) use self::rows::{Listed, Row, decode_conf, entries_after, stored_conf};

/// A position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// The first position of a new group's log. A replica that joins later begins with position 0, so
/// it needs a snapshot.
pub(crate) const FOUNDED: LogPosition = LogPosition { index: 1, term: 1 };

/// How much of the log is kept for followers that are behind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keep {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// Until the log has cut entries that a member lacks, it may have this size in spite of `entries` and `bytes`.
    pub(crate) absence_bytes: u64,
    /// Bytes that are kept for a follower that is catching up. Each member sets them by its free disk space.
    pub(crate) pursuit_bytes: u64,
    /// The log is cut in pieces of at least this size.
    pub(crate) piece_bytes: u64,
    pub(crate) tail_bytes: usize,
}

/// The log of a group, its members and Raft's hard state.
///
/// Invariants: the log contains the indices `base.index + 1 ..= last`. Those from `tail_first` on
/// are in memory, and those up to `durable` in the store. `tail_first <= durable + 1`. `terms`
/// covers all indices.
pub(crate) struct Log {
    id: EpochId,
    store: Arc<dyn Store>,
    keep: Keep,
    pub(crate) hard: HardState,
    pub(crate) conf: ConfState,
    /// The replica does not stand for election before it has applied an entry of this term.
    pub(crate) suspended: u64,
    /// The applied position in the store. A snapshot would contain the state at this position.
    pub(crate) applied: LogPosition,
    /// Every member has the log durably up to this index, according to the leader. No member will
    /// need that part again.
    replicated: u64,
    /// The end of the last cut since the log was opened. A member that lacks this index needs a snapshot.
    cut: u64,
    base: LogPosition,
    last: u64,
    durable: u64,
    terms: VecDeque<LogPosition>,
    tail: VecDeque<Entry>,
    tail_first: u64,
    tail_bytes: usize,
    /// Runs of entries by their last index, with their bytes.
    pieces: VecDeque<(u64, u64)>,
    bytes: u64,
    /// The bytes that were appended since the log was opened.
    appended: u64,
}

impl Log {
    /// Creates a log that begins after `base`.
    pub(crate) fn create(
        store: Arc<dyn Store>,
        id: EpochId,
        keep: Keep,
        base: LogPosition,
        conf: ConfState,
        batch: &mut Batch,
    ) -> Log {
        let hard = HardState { term: base.term, vote: 0, commit: base.index };
        rows::put_hard(batch, id, &hard);
        rows::put_conf(batch, id, &conf);
        rows::put_base(batch, id, base);
        Log::empty(store, id, keep, base, hard, conf)
    }

    fn empty(
        store: Arc<dyn Store>,
        id: EpochId,
        keep: Keep,
        base: LogPosition,
        hard: HardState,
        conf: ConfState,
    ) -> Log {
        Log {
            id,
            store,
            keep,
            hard,
            conf,
            suspended: 0,
            applied: base,
            replicated: 0,
            cut: 0,
            base,
            last: base.index,
            durable: base.index,
            terms: VecDeque::new(),
            tail: VecDeque::new(),
            tail_first: base.index + 1,
            tail_bytes: 0,
            pieces: VecDeque::new(),
            bytes: 0,
            appended: 0,
        }
    }

    /// Reads the log and checks every entry. `applied` is the position of the state machine.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        id: EpochId,
        keep: Keep,
        applied: Option<LogPosition>,
    ) -> Result<Log, StoreError> {
        let (mut hard, conf, base) = rows::state(&*store, id)?;
        let (from, to) = layout::prefix_range(layout::group_prefix(id.namespace, id.epoch));
        let mut log = Log::empty(store.clone(), id, keep, base, hard.clone(), conf);
        for row in store.scan(Family::RaftLog, &from, Some(&to))? {
            let (key, value) = row?;
            let entry = rows::decode_entry(&key, &value)?;
            if entry.index != log.last + 1 {
                let what =
                    format!("the log of group {id} has a gap: entry {} follows entry {}", entry.index, log.last);
                return Err(StoreError::corrupt(what));
            }
            log.push(entry, value.len());
            log.persisted(log.last);
        }
        let applied = applied.unwrap_or(base);
        if applied.index < base.index || applied.index > log.last || hard.commit > log.last {
            let what = format!(
                "the log of group {id} contains the entries {} to {}, but entry {} is committed and entry {} \
                 is applied",
                base.index + 1,
                log.last,
                hard.commit,
                applied.index
            );
            return Err(StoreError::corrupt(what));
        }
        // Applied entries are committed, even if the hard state is older.
        hard.commit = hard.commit.max(applied.index);
        hard.term = hard.term.max(log.term_of(log.last).unwrap_or(base.term));
        (log.hard, log.applied, log.suspended) = (hard, applied, rows::suspended(&*store, id)?);
        Ok(log)
    }

    pub(crate) fn first(&self) -> u64 {
        self.base.index + 1
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Appends entries. They replace existing ones from the first index on.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, batch: &mut Batch) -> Result<(), StoreError> {
        let Some(first) = entries.first().map(|e| e.index) else { return Ok(()) };
        if first <= self.base.index || first > self.last + 1 {
            let what = format!(
                "entry {first} does not follow the entries {} to {} of group {}",
                self.first(),
                self.last,
                self.id
            );
            return Err(StoreError::corrupt(what));
        }
        if first <= self.last {
            let key = |index| layout::log_key(self.id.namespace, self.id.epoch, index);
            batch.delete_range(Family::RaftLog, key(first), key(self.last + 1));
            self.truncate(first);
        }
        for entry in entries {
            let (key, value) = rows::encode_entry(self.id, &entry);
            let size = value.len();
            batch.put(Family::RaftLog, key, value);
            self.push(entry, size);
        }
        Ok(())
    }

    /// The entries up to `index` are in the store, so memory need not keep them.
    pub(crate) fn persisted(&mut self, index: u64) {
        self.durable = self.durable.max(index.min(self.last));
        self.trim();
    }

    pub(crate) fn set_hard(&mut self, hard: HardState, batch: &mut Batch) {
        rows::put_hard(batch, self.id, &hard);
        self.hard = hard;
    }

    pub(crate) fn suspend(&mut self, term: u64, batch: &mut Batch) {
        rows::put_suspended(batch, self.id, term);
        self.suspended = term;
    }

    pub(crate) fn set_conf(&mut self, conf: ConfState, batch: &mut Batch) {
        rows::put_conf(batch, self.id, &conf);
        self.conf = conf;
    }

    /// Replaces the log by an empty one that begins after a snapshot.
    pub(crate) fn reset(&mut self, base: LogPosition, conf: ConfState, batch: &mut Batch) {
        let (from, to) = layout::prefix_range(layout::group_prefix(self.id.namespace, self.id.epoch));
        batch.delete_range(Family::RaftLog, from, to);
        rows::put_base(batch, self.id, base);
        let mut hard = self.hard.clone();
        hard.commit = hard.commit.max(base.index);
        hard.term = hard.term.max(base.term);
        let mut fresh = Log::empty(self.store.clone(), self.id, self.keep, base, HardState::default(), conf.clone());
        fresh.set_hard(hard, batch);
        fresh.set_conf(conf, batch);
        *self = Log { suspended: self.suspended, ..fresh };
    }

    /// Returns the end of the last complete piece up to `index`, or 0 if there is none.
    fn whole_until(&self, index: u64) -> u64 {
        let whole = self.pieces.iter().take_while(|(last, size)| *last <= index && *size >= self.keep.piece_bytes);
        whole.last().map_or(0, |(last, _)| *last)
    }

    /// Returns where the log can be cut if every member has it up to `matched`, unless that was
    /// known before.
    pub(crate) fn newly_replicated(&self, matched: u64) -> Option<u64> {
        Some(self.whole_until(matched)).filter(|end| *end > self.replicated)
    }

    /// Every member has the log up to `index`.
    pub(crate) fn set_replicated(&mut self, index: u64) {
        self.replicated = self.replicated.max(index);
    }

    /// Returns whether the log has all that a member lacks, if that member has at least the entries up to `index`.
    pub(crate) fn continues(&self, index: u64) -> bool {
        index.max(self.replicated) >= self.base.index
    }

    /// Returns the size of the log.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended
    }

    /// Returns the size of the entries after `index`, in whole pieces.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.pieces.iter().rev().take_while(|(last, _)| *last > index).map(|(_, size)| size).sum()
    }

    /// Sets the bytes that are kept for an absent follower, and for one that is catching up.
    pub(crate) fn keep_bytes(&mut self, for_absence: u64, for_pursuit: u64) {
        self.keep.absence_bytes = for_absence;
        self.keep.pursuit_bytes = for_pursuit;
    }

    /// Returns how many pieces after `index` fit into `room` bytes, or `None` if all do.
    pub(crate) fn pieces_within(&self, index: u64, mut room: u64) -> Option<usize> {
        let after = self.pieces.partition_point(|(last, _)| *last <= index);
        self.pieces.range(after..).position(|(_, size)| {
            let over = *size > room;
            room = room.saturating_sub(*size);
            over
        })
    }

    /// Returns whether the log is longer than what is kept for an absent member.
    pub(crate) fn is_long(&self) -> bool {
        self.bytes > self.keep.bytes || self.last - self.base.index > self.keep.entries
    }

    /// Returns where the log must be cut to leave at most `keep` bytes, but not after `index`.
    /// Returns 0 if it is short enough.
    fn surplus_until(&self, index: u64, keep: u64) -> u64 {
        let mut bytes = self.bytes;
        let surplus = self.pieces.iter().take_while(|(last, size)| {
            let over = bytes > keep && *last <= index;
            bytes -= size;
            over
        });
        surplus.last().map_or(0, |(last, _)| *last)
    }

    /// Deletes the entries that every member has, and those that exceed the bounds of [`Keep`].
    /// Followers that are catching up need the entries after `unneeded`, for which a higher bound
    /// applies.
    pub(crate) fn compact(&mut self, unneeded: u64, batch: &mut Batch) {
        let durable = self.applied.index.min(self.durable);
        let spares_a_snapshot = self.cut <= self.replicated && self.bytes <= self.keep.absence_bytes;
        let spare = if spares_a_snapshot { 0 } else { durable.min(unneeded) };
        let mut to = self.whole_until(self.replicated.min(durable)).max(self.base.index);
        if durable.saturating_sub(self.base.index) > self.keep.entries {
            // Cut half of it at once, because each cut is a range deletion.
            let half = durable - self.keep.entries / 2;
            to = to.max(if half <= spare { half } else { self.whole_until(spare) });
        }
        to = to.max(self.surplus_until(spare, self.keep.bytes));
        to = to.max(self.surplus_until(durable, self.keep.pursuit_bytes));
        let Some(term) = self.term_of(to).filter(|_| to > self.base.index) else { return };
        let key = |index| layout::log_key(self.id.namespace, self.id.epoch, index);
        batch.delete_range(Family::RaftLog, key(self.first()), key(to + 1));
        self.base = LogPosition { index: to, term };
        self.cut = to;
        rows::put_base(batch, self.id, self.base);
        while self.terms.len() > 1 && self.terms[1].index <= to + 1 {
            self.terms.pop_front();
        }
        while let Some((_, size)) = self.pieces.pop_front_if(|(last, _)| *last <= to) {
            self.bytes -= size;
        }
        while self.tail_first <= to {
            self.pop_tail();
        }
    }

    fn push(&mut self, entry: Entry, size: usize) {
        self.last = entry.index;
        if self.terms.back().is_none_or(|run| run.term != entry.term) {
            self.terms.push_back(LogPosition { index: entry.index, term: entry.term });
        }
        match self.pieces.back_mut().filter(|(_, bytes)| *bytes < self.keep.piece_bytes) {
            Some((last, bytes)) => (*last, *bytes) = (entry.index, *bytes + size as u64),
            None => self.pieces.push_back((entry.index, size as u64)),
        }
        self.bytes += size as u64;
        self.appended += size as u64;
        self.tail_bytes += weight(&entry);
        self.tail.push_back(entry);
        self.trim();
    }

    fn truncate(&mut self, first: u64) {
        while let Some(entry) = self.tail.pop_back_if(|e| e.index >= first) {
            self.tail_bytes -= weight(&entry);
        }
        while self.terms.pop_back_if(|run| run.index >= first).is_some() {}
        // A shortened piece keeps its size. The sum only decides when to compact.
        while self.pieces.len() > 1 && self.pieces[self.pieces.len() - 2].0 >= first - 1 {
            self.bytes -= self.pieces.pop_back().map_or(0, |(_, size)| size);
        }
        if let Some((last, _)) = self.pieces.back_mut() {
            *last = (*last).min(first - 1);
        }
        self.last = first - 1;
        self.durable = self.durable.min(self.last);
        self.tail_first = self.tail_first.min(first);
    }

    /// Sets the limit for entries in memory, in bytes.
    pub(crate) fn keep_in_memory(&mut self, tail_bytes: usize) {
        self.keep.tail_bytes = tail_bytes;
        self.trim();
    }

    fn trim(&mut self) {
        while self.tail_bytes > self.keep.tail_bytes && self.tail_first <= self.durable {
            self.pop_tail();
        }
    }

    fn pop_tail(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.tail_bytes -= weight(&entry);
        }
        self.tail_first += 1;
    }

    fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        let after = self.terms.partition_point(|run| run.index <= index);
        self.terms.get(after.checked_sub(1)?).map(|run| run.term)
    }

    /// Returns the entries `low..high`, at most `room` bytes but at least one entry.
    fn read(&self, low: u64, high: u64, room: u64) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::new();
        let mut size = 0;
        let mut fits = |entry: &Entry, empty: bool| {
            size += weight(entry) as u64;
            empty || size <= room
        };
        if low < self.tail_first {
            let key = |index| layout::log_key(self.id.namespace, self.id.epoch, index);
            let from = key(low);
            let to = key(high.min(self.tail_first));
            for row in self.store.scan(Family::RaftLog, &from, Some(&to))? {
                let (key, value) = row?;
                let entry = rows::decode_entry(&key, &value)?;
                if entry.index != low + entries.len() as u64 {
                    return Err(StoreError::corrupt(format!(
                        "the log has a gap at entry {} of group {}",
                        entry.index, self.id
                    )));
                }
                if !fits(&entry, entries.is_empty()) {
                    return Ok(entries);
                }
                entries.push(entry);
            }
        }
        let next = low + entries.len() as u64;
        if next >= high {
            // The store had all of them.
            return Ok(entries);
        }
        if next < self.tail_first {
            return Err(StoreError::corrupt(format!("entry {next} of group {} is missing", self.id)));
        }
        let cached = (next - self.tail_first) as usize..(high - self.tail_first) as usize;
        for entry in self.tail.range(cached) {
            if !fits(entry, entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

/// Returns the approximate size of an entry in memory and in a message.
fn weight(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + 32
}

impl raft::Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let room = max_size.into().unwrap_or(u64::MAX);
        self.read(low, high, room).map_err(|e| raft::Error::Store(StorageError::Other(Box::new(e))))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_of(index).ok_or(raft::Error::Store(if index < self.base.index {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        }))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    /// Returns only the metadata. The content is sent apart and may be newer.
    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        if self.applied.index < request_index || self.applied.index == 0 {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.index;
        metadata.term = self.applied.term;
        metadata.conf_state = Some(self.conf.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests;
