//! Applies committed entries to the state machine.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use duet_proto::{
    BatchResult, Conflict, Epoch, Error, History, Hlc, LeaseId, NodeId, Op, Outcome, Record, Rules, SessionId, Stamp,
    Token, WriteId, portion::Portion, receipt, row,
};
use duet_store::{Batch, Family, StoreError, Table, Update, View, conflicts};
use duet_typed::{Context, Editor, Stored};

use super::{
    Applied, Changeset, Command, Committed, Machine, MachineContext, MachineError, Position, Seal, State, Timeline,
    Write,
    batch::{Abort, BatchRun, record_of},
    history::{Replaced, put_replaced},
    leases::{Lease, Leases, ending},
    put,
    read::load,
    rows::{answer_key, drop_history, lease_key, leased_row, note_answers, timeline_key},
    sessions::{self, Bounds, Remembered, Sessions, Verdict},
    state_key,
    timeline::complete,
};

/// Tombstones that one [`Command::DropTombstones`] deletes, and values that one [`Command::Expire`]
/// deletes.
const DELETED_ROWS: Portion = Portion::new("deleted rows", if cfg!(test) { 2 } else { 1024 }, 1);

impl Machine {
    /// Applies entries in order and returns the results of their writes. The changes stay in memory
    /// until they are [written](Machine::write). Until then only gets see them.
    ///
    /// # Errors
    /// After an error the machine must neither be used nor written.
    pub fn apply(
        &mut self,
        view: &dyn View,
        entries: impl IntoIterator<Item = Committed>,
    ) -> Result<Vec<Applied>, MachineError> {
        let mut run = ApplyRun {
            view,
            group: &self.group,
            state: &mut self.state,
            sessions: &mut self.sessions,
            bounds: self.bounds,
            table: &mut self.table,
            timeline: &mut self.timeline,
            leases: &mut self.leases,
            expirations: &mut self.expirations,
            is_copy: &mut self.is_copy,
            rules: Rules::NEWEST,
            updates: Vec::new(),
            replaced: Vec::new(),
            commits: &mut self.commits,
            changes: &mut self.changes,
        };
        let mut applied = Vec::new();
        for entry in entries {
            run.entry(entry, &mut applied)?;
        }
        duet_typed::settle_tallies(view, &self.table);
        Ok(applied)
    }

    /// Adds all changes since the last call to `batch`. Each row appears once, with its latest
    /// value, however many entries changed it. The batch need not be synced, if the store's log
    /// orders it after the entries and the entries are kept until it is written. Returns whether it
    /// contains a record or the end of the epoch.
    pub fn write(&mut self, batch: &mut Batch) -> bool {
        let namespace = self.group.namespace;
        let changes = std::mem::take(&mut self.changes);
        let visible = changes.ends || self.table.has_changes();
        if changes.ends_history {
            drop_history(batch, namespace);
        }
        for rows in changes.compacted {
            batch.delete_range(Family::Namespace, rows.start, rows.end);
        }
        put_replaced(batch, namespace, &changes.history);
        self.table.write(&self.state.summary, batch);
        conflicts::put_found(batch, namespace, &changes.conflicts);
        for (position, row) in changes.answers {
            sessions::put_row(batch, answer_key(namespace, &position.to_bytes()), &row);
        }
        for position in changes.forgotten {
            batch.delete(Family::Namespace, answer_key(namespace, &position.to_bytes()));
        }
        for (lease, row) in changes.leases {
            match row {
                Some(row) => put(batch, lease_key(namespace, lease), &row),
                None => batch.delete(Family::Namespace, lease_key(namespace, lease)),
            }
        }
        if let Some(timeline) = &self.timeline {
            put(batch, timeline_key(namespace), timeline);
        }
        if changes.ends {
            note_answers(batch, namespace, self.state.applied.epoch, self.sessions.positions());
        }
        put(batch, state_key(namespace), &self.state);
        visible
    }

    #[cfg(test)]
    pub(crate) fn bounded(mut self, sessions: usize, answers: usize, positions: u64) -> Machine {
        self.bounds = Bounds { sessions, answers, positions };
        self
    }

    #[cfg(test)]
    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }
}

/// The changes of applied entries that are not written yet, beside those of the records.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Replaced records of the history, by revision and key.
    pub(super) history: BTreeMap<(u64, Bytes), Replaced>,
    /// The rows in the list of changes that compactions have deleted.
    pub(super) compacted: Vec<Range<Bytes>>,
    /// Whether the stored history must be deleted.
    ends_history: bool,
    /// New rows of leases, or `None` for those that have ended.
    pub(super) leases: BTreeMap<LeaseId, Option<Lease>>,
    /// New rows of answers.
    pub(super) answers: BTreeMap<Position, Vec<Remembered>>,
    /// The positions of stored answers that must be deleted.
    forgotten: Vec<Position>,
    /// The conflicts of late writes.
    conflicts: Vec<Conflict>,
    /// Whether the epoch has ended.
    ends: bool,
}

impl Changes {
    /// Returns an answer of the exactly-once table, whose row may not be written yet.
    pub(super) fn answer(
        &self,
        view: &dyn View,
        namespace: duet_proto::NamespaceId,
        position: Position,
        attempt: &WriteId,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        let answer = match self.answers.get(&position) {
            Some(row) => sessions::answer_in(row, attempt).cloned(),
            None => sessions::recall(view, namespace, position, attempt)?,
        };
        let missing = || StoreError::corrupt("the stored answer to an earlier request is missing");
        Ok(answer.ok_or_else(missing)?)
    }
}

/// One call of [`Machine::apply`].
pub(super) struct ApplyRun<'a> {
    pub(super) view: &'a dyn View,
    pub(super) group: &'a MachineContext,
    pub(super) state: &'a mut State,
    pub(super) sessions: &'a mut Sessions,
    bounds: Bounds,
    pub(super) table: &'a mut Table,
    pub(super) timeline: &'a mut Option<Timeline>,
    pub(super) leases: &'a mut Leases,
    expirations: &'a mut u64,
    is_copy: &'a mut bool,
    /// The rules of the current entry.
    pub(super) rules: Rules,
    /// The changes of the current command.
    pub(super) updates: Vec<Update>,
    /// The records that it has replaced, if the namespace has a history.
    pub(super) replaced: Vec<Option<Record>>,
    commits: &'a mut Vec<Changeset>,
    pub(super) changes: &'a mut Changes,
}

impl ApplyRun<'_> {
    fn entry(&mut self, entry: Committed, applied: &mut Vec<Applied>) -> Result<(), MachineError> {
        let expected = self.state.applied.index + 1;
        if entry.index != expected {
            return Err(MachineError::Gap { expected, found: entry.index });
        }
        self.state.applied.index = entry.index;
        self.state.term = entry.term;
        self.rules = Rules::of(entry.level);
        if self.state.sealed.is_none() {
            // Answers expire with every entry, because expiry depends only on positions. After the
            // seal nothing expires: the next epoch gets the same table on every replica, however
            // many entries follow the seal here.
            let forgotten = self.sessions.expire(self.state.applied, self.bounds, &mut self.state.floor);
            self.forget(forgotten);
        }
        let ops = entry.commands.iter().filter_map(Command::write).map(|write| &write.op);
        self.view.warm(self.group.namespace, &mut ops.flat_map(Op::keys));
        for command in entry.commands {
            let (request, result) = match command {
                Command::Write(write) => (write.request, self.write(write, None)?),
                Command::KeyedWrite { write, owner } => (write.request, self.write(write, Some(owner))?),
                Command::Seal { request, next } => (request, self.seal(next)?),
                Command::Late { request, records } => (request, self.late(records, request.node, None)?),
                Command::JudgedLate { request, records, seen, now_ms } => {
                    (request, self.late(records, request.node, Some((&seen, now_ms)))?)
                }
                Command::DropTombstones { request } => (request, self.drop_tombstones()?),
                Command::Timestamps { request, proposed, count } => {
                    (request, self.timestamps(proposed, count, request.node))
                }
                Command::Configure { request, history } => (request, self.configure(history)?),
                Command::Compact { request, revision } => {
                    self.compact(revision)?;
                    (request, Ok(Outcome::Written(self.state.last)))
                }
                Command::RaiseRevision { request, revision } => (request, self.raise_revision(revision)),
                Command::Install { request, records, version, is_part, time_ms } => {
                    (request, Ok(self.install(records, version, is_part, time_ms)?))
                }
                Command::BarRenewals { request } => (request, self.bar_renewals()?),
                Command::Expire { request, proposed } => (request, self.expire(proposed, request.node)?),
                Command::EndLease { request, lease, renewed } => {
                    (request, self.end_lease_unless_renewed(lease, renewed, request.node)?)
                }
            };
            self.commit()?;
            applied.push(Applied { index: entry.index, request, result });
        }
        Ok(())
    }

    /// Gives the changes of a command their revision.
    pub(super) fn commit(&mut self) -> Result<(), MachineError> {
        if self.updates.is_empty() {
            self.replaced.clear();
            return Ok(());
        }
        let revision = self.timeline.as_mut().map_or(0, |timeline| {
            timeline.revision += 1;
            timeline.revision
        });
        self.keep_replaced(revision);
        let mut updates = std::mem::take(&mut self.updates);
        if self.table.may_have_types() {
            updates = duet_typed::events(updates, &Stored::of(self.view, self.table), !self.state.keep_tombstones)?;
        }
        self.commits.push(Changeset { revision, updates });
        Ok(())
    }

    /// Starts to count revisions, and begins or ends the history. A repetition changes nothing.
    fn configure(&mut self, history: Option<History>) -> Result<Result<Outcome, Error>, MachineError> {
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        let has_history = self.timeline.is_some_and(|timeline| timeline.history.is_some());
        if has_history && history.is_none() && self.rules.leases_keep_revisions() {
            self.store_leased_revisions()?;
        }
        let timeline = self.timeline.get_or_insert_with(|| Timeline::after(0));
        if timeline.history.is_none() && history.is_some() {
            timeline.begin_history();
        } else if timeline.history.is_some() && history.is_none() {
            self.changes.history.clear();
            self.changes.ends_history = true;
        }
        timeline.history = history;
        Ok(Ok(Outcome::Written(self.state.last)))
    }

    /// Skips the revisions up to this one. A repetition changes nothing.
    fn raise_revision(&mut self, revision: u64) -> Result<Outcome, Error> {
        self.sealed()?;
        if let Some(timeline) = self.timeline.as_mut().filter(|timeline| timeline.revision < revision) {
            // Clients may know the skipped revisions from another store, so no watch may continue from them.
            timeline.revision = revision;
            timeline.begin = revision;
            timeline.compacted = revision;
        }
        Ok(Outcome::Written(self.state.last))
    }

    /// Ends the epoch. A repetition changes nothing.
    fn seal(&mut self, next: Epoch) -> Result<Result<Outcome, Error>, MachineError> {
        if self.state.sealed.is_none() && next > self.state.applied.epoch {
            // Nobody can renew a lease in the next epoch.
            self.turn_leases_into_deadlines()?;
        }
        Ok(self.end_epoch(next))
    }

    fn end_epoch(&mut self, next: Epoch) -> Result<Outcome, Error> {
        let Position { epoch, index } = self.state.applied;
        match self.state.sealed {
            None if next > epoch => (self.state.sealed, self.changes.ends) = (Some(Seal { next, index }), true),
            Some(seal) if seal.next == next => {}
            other => {
                let other = other
                    .map_or_else(String::new, |seal| format!(", because it already ended for epoch {}", seal.next));
                let why = format!("epoch {epoch} cannot end for epoch {next}{other}");
                return Err(Error::InvalidRequest { why });
            }
        }
        Ok(Outcome::Written(self.state.last))
    }

    pub(super) fn sealed(&self) -> Result<(), Error> {
        let Some(Seal { next, .. }) = self.state.sealed else { return Ok(()) };
        let why = format!(
            "epoch {} has ended, and epoch {next} has not started on this node yet",
            self.state.applied.epoch
        );
        Err(Error::Changing { namespace: self.group.name.clone(), why })
    }

    /// Merges writes of earlier epochs by their ranks. With the frontiers of their member and the time, it notes conflicts.
    fn late(
        &mut self,
        records: Vec<(Bytes, Record)>,
        node: NodeId,
        judged: Option<(&[Token], u64)>,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        let epoch = self.state.applied.epoch;
        if !self.state.keep_tombstones || records.iter().any(|(_, record)| record.stamp.epoch >= epoch) {
            return Ok(Err(Error::InvalidRequest {
                why: "the namespace does not wait for these late writes".into(),
            }));
        }
        for (key, record) in records {
            if self.rules.deletes_are_final() {
                let rows = Stored::of(self.view, self.table);
                let (seen, now_ms) = judged.unwrap_or_default();
                let verdict = duet_typed::judge_late(&rows, &key, &record, seen, now_ms)?;
                self.changes.conflicts.extend(verdict.conflict.filter(|_| judged.is_some()));
                let mut own = if verdict.wins { duet_typed::reversals(&rows, &key, &record)? } else { Vec::new() };
                if self.rules.ends_are_kept() {
                    let end = duet_typed::kept_end(&rows, &key, &record, Hlc::from_millis(now_ms))?;
                    own.extend(end.map(|life| (key.clone(), life)));
                }
                if self.rules.notes_expired_sums() && verdict.wins {
                    own.extend(duet_typed::ended_part(&rows, &key, &record)?);
                }
                for (row, body) in own {
                    let stamp = self.next_stamp(Hlc::ZERO, node);
                    self.state.last = stamp;
                    self.change(row, Some(Record { stamp, body }), stamp)?;
                }
                if !verdict.wins {
                    continue;
                }
            }
            let old = self.load(&key)?;
            if old.as_ref().is_none_or(|old| old.rank(&key) < record.rank(&key)) {
                let record = match record.body.attributes().expiry {
                    Some(expiry) => ending(&record, self.leases.end(expiry)),
                    None => record,
                };
                self.replace(key, old, Some(record));
            }
        }
        Ok(Ok(Outcome::Written(self.state.last)))
    }

    /// Replaces records by those of the centre.
    fn install(
        &mut self,
        records: Vec<(Bytes, Option<Record>)>,
        version: Stamp,
        is_part: bool,
        time_ms: u64,
    ) -> Result<Outcome, MachineError> {
        *self.is_copy = true;
        self.state.last = version;
        for (key, new) in records {
            match self.load(&key)? {
                old if old == new => {}
                old if is_part || row::is_bookkeeping(&key) => self.replace_silently(key, old, new),
                Some(old)
                    if new.is_none() && row::is_plain(&key) && old.deadline().is_some_and(|end| end <= time_ms) =>
                {
                    self.delete(key, Some(old), version, true);
                }
                old => self.replace(key, old, new),
            }
        }
        Ok(Outcome::Written(version))
    }

    /// Stops keeping tombstones and deletes some of the oldest.
    fn drop_tombstones(&mut self) -> Result<Result<Outcome, Error>, MachineError> {
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        self.state.keep_tombstones = false;
        for (_, key) in self.table.tombstones(self.view, Stamp::default(), DELETED_ROWS.get())? {
            let old = self.load(&key)?;
            if old.as_ref().is_some_and(|old| old.live().is_none()) {
                self.replace(key, old, None);
            }
        }
        Ok(Ok(Outcome::Written(self.state.last)))
    }

    pub(super) fn listed(&self, from: &Bytes, to: &Bytes, most: usize) -> Result<Vec<Bytes>, MachineError> {
        Ok(self.table.rows(self.view, from, to, most)?)
    }

    /// Deletes the values whose deadline has passed at the proposer's time, the oldest first. Until
    /// then they are ordinary values: no clock is read when entries are applied, and the stamps of
    /// the log may follow a wrong clock. If no value has ended, sweeps the rows of typed values.
    fn expire(&mut self, proposed: Hlc, node: NodeId) -> Result<Result<Outcome, Error>, MachineError> {
        *self.expirations += 1;
        if let Err(error) = self.sealed() {
            return Ok(Err(error));
        }
        let stamp = self.next_stamp(self.state.last.hlc, node);
        self.state.last = stamp;
        let ended = self.table.ended(self.view, proposed.millis(), DELETED_ROWS.get())?;
        if ended.is_empty() && !self.state.keep_tombstones {
            self.sweep(stamp)?;
        }
        for (deadline_ms, key) in ended {
            let Some(old) = self.load(&key)?.filter(|old| old.deadline() == Some(deadline_ms)) else { continue };
            // A receipt must stay as long as a late write may repeat its addition.
            if row::is_life(&key) || receipt::is_receipt(&key) && self.state.keep_tombstones {
                // Later writes must not count as ended.
                self.state.last.hlc = self.state.last.hlc.max(Hlc::from_millis(deadline_ms));
                let ended = old.ended(&key);
                self.replace(key, Some(old), Some(ended));
            } else {
                self.delete(key, Some(old), stamp, true);
            }
        }
        Ok(Ok(Outcome::Written(stamp)))
    }

    /// Removes some rows of typed values that no reader needs. Watchers do not hear of it, but the history keeps the rows.
    fn sweep(&mut self, stamp: Stamp) -> Result<(), MachineError> {
        let mut budget = DELETED_ROWS.get();
        for (_, row) in self.table.litter(self.view, DELETED_ROWS.get())? {
            if budget == 0 {
                break;
            }
            let rows = Stored::of(self.view, self.table);
            let mut editor = Editor::new(&rows, Context::strong(stamp, false, self.rules));
            editor.sweep_exactly(&row, &mut budget)?;
            for (key, new) in editor.into_changes() {
                self.change(key, new, stamp)?;
            }
        }
        self.updates.iter_mut().for_each(|update| update.expired = true);
        self.table.litter(self.view, 1)?;
        Ok(())
    }

    /// Reserves a range of timestamps. The stamp of the answer is the first one.
    fn timestamps(&mut self, proposed: Hlc, count: u32, node: NodeId) -> Result<Outcome, Error> {
        self.sealed()?;
        let first = proposed.max(self.state.last.hlc.next());
        let stamp = |hlc| Stamp { epoch: self.group.epoch, hlc, node };
        self.state.last = stamp(Hlc(first.0.saturating_add(u64::from(count.saturating_sub(1)))));
        Ok(Outcome::Written(stamp(first)))
    }

    /// Executes a write unless it was executed before.
    pub(super) fn write(
        &mut self,
        write: Write,
        owner: Option<SessionId>,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        let Write { request, proposed, attempt, op } = write;
        let Some(attempt) = attempt else {
            return self.sealed().map_or_else(|error| Ok(Err(error)), |()| self.run(op, proposed, request.node));
        };
        if let Some(saved) = owner.map(|session| WriteId { session, ..attempt })
            && let Verdict::Ran(position) = self.sessions.check(&saved, self.state.floor)
        {
            return self.recall(position, &saved);
        }
        match self.sessions.check(&attempt, self.state.floor) {
            Verdict::Fresh => {
                // The refusal is not remembered, because the next epoch must execute the write.
                if let Err(error) = self.sealed() {
                    return Ok(Err(error));
                }
                let answer = self.run(op, proposed, request.node)?;
                self.remember(&attempt, owner, answer.clone());
                Ok(answer)
            }
            Verdict::Ran(position) => self.recall(position, &attempt),
            Verdict::Refused(error) => Ok(Err(error)),
        }
    }

    pub(super) fn run(
        &mut self,
        op: Op,
        proposed: Hlc,
        node: NodeId,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        if let Some(lease) = self.leases.barred_in(&op) {
            return Ok(Err(Error::LeaseNotFound { lease }));
        }
        let stamp = self.next_stamp(proposed, node);
        match op {
            Op::Write { mutation } if self.table.may_have_types() => {
                return self.batch(stamp, |run| run.write(mutation));
            }
            Op::Write { mutation } => self.change(mutation.key, record_of(mutation.change, stamp), stamp)?,
            Op::CompareAndSet { expect, mutation } => {
                return self.batch(stamp, |run| run.compare_and_set(expect, mutation));
            }
            Op::Transaction { compares, then, otherwise, reads } => {
                return self.batch(stamp, |run| run.transaction(&compares, then, otherwise, &reads));
            }
            Op::Batch { actions } => {
                let results = match self.batch(stamp, |run| Ok((run.actions(&actions)?, run.needed_time)))? {
                    Ok((results, None)) => results,
                    Ok((_, Some(later))) => return self.run(Op::Batch { actions }, later, node),
                    Err(error) => return Ok(Err(error)),
                };
                return Ok(Ok(Outcome::Batch(BatchResult {
                    stamp,
                    revision: self.next_revision(),
                    compacted: self.timeline.map_or(0, |timeline| timeline.first()),
                    results,
                })));
            }
            Op::Lease { id, change } => {
                let ttl_ms = match self.change_lease(id, change, stamp)? {
                    Ok(ttl_ms) => ttl_ms,
                    Err(error) => return Ok(Err(error)),
                };
                self.state.last = stamp;
                return Ok(Ok(Outcome::Lease { ttl_ms, revision: self.next_revision() }));
            }
            Op::Replay(replay) => return self.replay(*replay, proposed, node).map(Ok),
            Op::Compact { revision } => {
                if let Err(error) = self.forget_before(revision) {
                    return Ok(Err(error));
                }
            }
            Op::Get { .. }
            | Op::Scan { .. }
            | Op::Past { .. }
            | Op::RevisionAt { .. }
            | Op::Leases { .. }
            | Op::Items(_)
            | Op::List(_)
            | Op::Watch(_)
            | Op::WatchAll(_)
            | Op::Conflicts(_)
            | Op::Dismiss { .. } => {
                return Ok(Err(Error::InvalidRequest { why: "a read was sent as a write".into() }));
            }
        }
        self.state.last = stamp;
        Ok(Ok(Outcome::Written(stamp)))
    }

    /// Returns the revision after the current command, or 0 if the namespace does not count them.
    fn next_revision(&self) -> u64 {
        self.timeline.map_or(0, |timeline| timeline.revision + u64::from(!self.updates.is_empty()))
    }

    /// Returns the stamp for a command. The proposer's clock may be behind, but stamps must rise with
    /// the log.
    pub(super) fn next_stamp(&self, proposed: Hlc, node: NodeId) -> Stamp {
        Stamp { epoch: self.group.epoch, hlc: proposed.max(self.state.last.hlc.next()), node }
    }

    /// Runs a batch, and applies its changes unless it is refused.
    fn batch<T>(
        &mut self,
        stamp: Stamp,
        work: impl FnOnce(&mut BatchRun<'_>) -> Result<T, Abort>,
    ) -> Result<Result<T, Error>, MachineError> {
        let mut run = BatchRun::new(self, stamp);
        let result = match work(&mut run) {
            Ok(result) => result,
            Err(Abort::Refused(error)) => return Ok(Err(error)),
            Err(Abort::Failed(error)) => return Err(error),
        };
        if run.needed_time.is_none() {
            for (key, old, new) in run.into_changes() {
                match (old, new) {
                    (Some(old), None) => self.delete(key, Some(old), stamp, false),
                    (_, new) => self.change(key, new, stamp)?,
                }
            }
            self.state.last = stamp;
        }
        Ok(Ok(result))
    }

    pub(super) fn load(&self, key: &Bytes) -> Result<Option<Record>, MachineError> {
        Ok(load(self.table, self.view, key)?.map(|record| complete(self.timeline.as_ref(), record)))
    }

    /// Writes the value of a key, or deletes the key.
    fn change(&mut self, key: Bytes, new: Option<Record>, stamp: Stamp) -> Result<(), MachineError> {
        let old = self.load(&key)?;
        match new {
            Some(new) => self.replace(key, old, Some(new)),
            None => self.delete(key, old, stamp, false),
        }
        Ok(())
    }

    /// Deletes a key whose current record is `old`.
    pub(super) fn delete(&mut self, key: Bytes, old: Option<Record>, stamp: Stamp, expired: bool) {
        // A late write may have replaced a value of an earlier epoch. The expiry of that value must not win against it.
        let may_be_replaced = expired && self.state.keep_tombstones && self.rules.expiries_yield();
        let inherited = old.as_ref().filter(|old| may_be_replaced && old.version().epoch < stamp.epoch);
        let stamp = inherited.map_or(stamp, |old| old.stamp);
        let ranked = inherited.filter(|old| old.version() != old.stamp).map(|old| old.ended(&key));
        let new = ranked.or_else(|| self.state.keep_tombstones.then(|| Record::tombstone(stamp)));
        let update = Update::between(&key, old.as_ref(), new.as_ref(), stamp);
        self.note(&old, update.map(|update| Update { expired, ..update }));
        self.replace_silently(key, old, new);
    }

    /// Replaces the record of a key, and notes the change.
    fn replace(&mut self, key: Bytes, old: Option<Record>, new: Option<Record>) {
        let new = match self.timeline {
            Some(timeline) if !row::is_reserved(&key) => new.map(|new| timeline.revise(old.as_ref(), new)),
            _ => new,
        };
        let update = Update::between(&key, old.as_ref(), new.as_ref(), self.state.last);
        self.note(&old, update);
        self.replace_silently(key, old, new);
    }

    fn note(&mut self, old: &Option<Record>, update: Option<Update>) {
        if update.is_some() && self.timeline.as_ref().is_some_and(|timeline| timeline.history.is_some()) {
            self.replaced.push(old.clone());
        }
        self.updates.extend(update);
    }

    /// Replaces the record of a key and updates the summary and the lists.
    pub(super) fn replace_silently(&mut self, key: Bytes, old: Option<Record>, new: Option<Record>) {
        if old.is_none() && new.is_none() {
            return;
        }
        let namespace = self.group.namespace;
        for (record, exists) in [(&old, false), (&new, true)] {
            if let Some(row) = record.as_ref().and_then(|record| leased_row(namespace, &key, record)) {
                self.table.set_row(row, exists);
            }
        }
        if let Some(new) = &new {
            self.leases.note(new.body.attributes().expiry);
        }
        self.table.replace(&mut self.state.summary, key, old.as_ref(), new);
    }

    pub(super) fn remember(&mut self, attempt: &WriteId, owner: Option<SessionId>, answer: Result<Outcome, Error>) {
        let position = self.state.applied;
        let (remembered, forgotten) =
            self.sessions.remember(attempt, position, answer, self.bounds, &mut self.state.floor);
        self.forget(forgotten);
        self.changes.answers.entry(position).or_default().push(Remembered { owner, ..remembered });
    }

    pub(super) fn recall(
        &self,
        position: Position,
        attempt: &WriteId,
    ) -> Result<Result<Outcome, Error>, MachineError> {
        self.changes.answer(self.view, self.group.namespace, position, attempt)
    }

    fn forget(&mut self, positions: Vec<Position>) {
        for position in positions {
            if self.changes.answers.remove(&position).is_none() {
                self.changes.forgotten.push(position);
            }
        }
    }
}
