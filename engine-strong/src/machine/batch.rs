//! Batches: the actions run on top of the current records, and their changes are applied together at
//! the end. If one fails, nothing has changed.
//!
//! Compare-and-set and transactions run as batches, too. They keep their own answers and limits, because
//! members of earlier releases apply the same entries.

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Attributes, BatchWork, Body, Change, Compare, Comparison, Condition, Element, Error,
    Expect, Expiry, Hlc, KeyRange, Lifetime, Mutation, NamespaceId, Outcome, Record, Resource, Revisions, Rules,
    Stamp, Test, TxnResult, TypedAction,
    audit::{self, Chain},
    limits, parts,
    portion::PAGE_BYTES,
    row,
};
use duet_store::{Overlay, Table, View, plain_records};
use duet_typed::{Context, Deleted, Editor, Fault, Stored};

use super::{Machine, MachineError, Timeline, apply::ApplyRun, leases::Leases, read::load, timeline::complete};

/// The reason why a batch ends without changes.
#[derive(Debug, thiserror::Error)]
pub(super) enum Abort {
    /// The client gets this answer.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The records cannot be read.
    #[error(transparent)]
    Failed(#[from] MachineError),
}

impl From<Fault> for Abort {
    fn from(fault: Fault) -> Abort {
        match fault {
            Fault::Refused(error) => Abort::Refused(error),
            fault => Abort::Failed(fault.into()),
        }
    }
}

/// A batch that is running.
pub(super) struct BatchRun<'a> {
    view: &'a dyn View,
    namespace: NamespaceId,
    table: &'a Table,
    leases: &'a Leases,
    timeline: Option<Timeline>,
    stamp: Stamp,
    /// For a read: the time by which values count as ended, or 0.
    time_ms: u64,
    /// Whether some member may have late writes.
    owed: bool,
    rules: Rules,
    /// Whether there may be typed values.
    typed: bool,
    /// The changes of the batch.
    over: Overlay,
    /// The keys of a transaction. Watchers get its changes in this order, those of other batches by key.
    order: Vec<Bytes>,
    /// The stored records that the first change has deleted, by key. They need not be read again.
    deleted: Vec<(Bytes, Record)>,
    results: Vec<ActionResult>,
    /// The size of the entries in the results.
    size: usize,
    work: BatchWork,
    /// A later time with which the batch must run again, because a cut would hide some of its rows.
    pub(super) needed_time: Option<Hlc>,
}

impl<'a> BatchRun<'a> {
    pub(super) fn new(run: &'a ApplyRun<'_>, stamp: Stamp) -> BatchRun<'a> {
        BatchRun {
            view: run.view,
            namespace: run.group.namespace,
            table: run.table,
            leases: run.leases,
            timeline: *run.timeline,
            stamp,
            time_ms: 0,
            owed: run.state.keep_tombstones,
            rules: run.rules,
            typed: run.table.may_have_types(),
            over: Overlay::new(),
            order: Vec::new(),
            deleted: Vec::new(),
            results: Vec::new(),
            size: 0,
            work: BatchWork::default(),
            needed_time: None,
        }
    }

    /// Prepares a batch that changes nothing.
    pub(super) fn reading(view: &'a dyn View, machine: &'a Machine, time_ms: u64) -> BatchRun<'a> {
        BatchRun {
            view,
            namespace: machine.group.namespace,
            table: &machine.table,
            leases: &machine.leases,
            timeline: machine.timeline,
            stamp: machine.state.last,
            time_ms,
            owed: machine.state.keep_tombstones,
            rules: Rules::NEWEST,
            typed: machine.table.may_have_types(),
            over: Overlay::new(),
            order: Vec::new(),
            deleted: Vec::new(),
            results: Vec::new(),
            size: 0,
            work: BatchWork::default(),
            needed_time: None,
        }
    }

    /// Runs actions in order, and returns their results.
    pub(super) fn actions(&mut self, actions: &[Action]) -> Result<Vec<ActionResult>, Abort> {
        self.run(actions)?;
        Ok(std::mem::take(&mut self.results))
    }

    /// Changes a key if it has the expected state.
    pub(super) fn compare_and_set(&mut self, expect: Expect, mutation: Mutation) -> Result<Outcome, Abort> {
        holds(expect, self.get(&mutation.key)?.as_ref()).map_err(|found| Error::CompareFailed { found })?;
        self.write(mutation)
    }

    /// Changes a key. A put does not replace a typed value, and a delete removes it.
    pub(super) fn write(&mut self, Mutation { key, change }: Mutation) -> Result<Outcome, Abort> {
        match change {
            Change::Put(events) if self.namespace == NamespaceId::SYSTEM && key == audit::HEAD => {
                return self.audit(key, &events);
            }
            Change::Put(_) => self.check_plain(&key)?,
            Change::Delete if self.delete_typed(&KeyRange::key(key.clone()), 1)?.rest.is_some() => {
                return Err(too_many(limits::DELETED_KEYS).into());
            }
            Change::Delete => {}
        }
        self.over.insert(key, record_of(change, self.stamp));
        Ok(Outcome::Written(self.stamp))
    }

    /// Compares keys, makes one of two lists of changes, and then reads keys.
    pub(super) fn transaction(
        &mut self,
        compares: &[Compare],
        then: Vec<Mutation>,
        otherwise: Vec<Mutation>,
        keys: &[Bytes],
    ) -> Result<Outcome, Abort> {
        let mut held = true;
        for Compare { key, expect } in compares {
            held = held && holds(*expect, self.get(key)?.as_ref()).is_ok();
        }
        for mutation in if held { then } else { otherwise } {
            self.order.push(mutation.key.clone());
            self.write(mutation)?;
        }
        let mut reads = Vec::with_capacity(keys.len());
        for key in keys {
            let record = self.get(key)?;
            self.size += record.as_ref().map_or(0, |record| record.body.size());
            self.check_size()?;
            reads.push(record.and_then(|record| Some((record.stamp, record.live()?.clone()))));
        }
        Ok(Outcome::Transaction(TxnResult { held, stamp: self.stamp, reads }))
    }

    /// Returns each changed key with its stored record, if that is known, and with its new record, unless it is deleted.
    pub(super) fn into_changes(mut self) -> impl Iterator<Item = (Bytes, Option<Record>, Option<Record>)> + use<> {
        let ordered: Vec<_> = self.order.iter().filter_map(|key| self.over.remove_entry(key)).collect();
        let mut deleted = self.deleted.into_iter().peekable();
        ordered.into_iter().chain(self.over).map(move |(key, new)| {
            let old = deleted.next_if(|(known, _)| *known == key).map(|(_, old)| old);
            (key, old, new)
        })
    }

    fn run(&mut self, mut actions: &[Action]) -> Result<(), Abort> {
        while let Some((action, rest)) = actions.split_first() {
            actions = rest;
            match action {
                Action::Read { range, limit, keys_only } => self.read(range, *limit, *keys_only)?,
                Action::Put { key, value, lifetime } => {
                    self.check_plain(key)?;
                    self.put(key, value.clone(), self.expiry(lifetime)?)?;
                }
                Action::Typed(action) => self.typed(action)?,
                Action::Update { key, value, lifetime } => {
                    let old = self.get(key)?.filter(|old| old.live().is_some());
                    let old = old.ok_or(Error::CompareFailed { found: None })?;
                    let expiry = match lifetime {
                        Some(lifetime) => self.expiry(lifetime)?,
                        None => old.body.attributes().expiry,
                    };
                    self.put(key, value.clone().or_else(|| old.live().cloned()).unwrap_or_default(), expiry)?;
                    // A late write must win against a change of the TTL, which has not seen it.
                    if value.is_none()
                        && self.owed
                        && self.rules.ranks_ttl_changes()
                        && old.version().epoch < self.stamp.epoch
                        && let Some(Some(new)) = self.over.get_mut(key)
                    {
                        new.body = new.body.clone().retiming(old.version());
                    }
                }
                Action::Delete { range, limit } => self.delete(range, *limit)?,
                Action::Abort { reason } => return Err(Error::Aborted { reason: *reason }.into()),
                Action::If { conditions, at_start, then, otherwise } => {
                    let changes = if *at_start { std::mem::take(&mut self.over) } else { Overlay::new() };
                    let mut held = true;
                    for condition in conditions {
                        held = held && self.holds(condition)?;
                    }
                    if *at_start {
                        self.over = changes;
                    }
                    self.results.push(ActionResult::If { held });
                    // The proposer has validated the parts.
                    let Some(parts) = parts(rest, *then, *otherwise) else { break };
                    self.run(if held { parts.then } else { parts.otherwise })?;
                    actions = parts.after;
                }
            }
        }
        Ok(())
    }

    /// Appends events to the catalog's audit log, and deletes as many old entries. The events are lines. If the proposer
    /// computed the hashes, all changes of the catalog would exclude each other.
    fn audit(&mut self, head: Bytes, events: &[u8]) -> Result<Outcome, Abort> {
        let mut chain = self.get(&head)?.and_then(|head| Chain::decode(head.live()?)).unwrap_or_default();
        for event in events.split(|byte| *byte == b'\n') {
            let line = chain.append(event);
            self.over.insert(audit::key(chain.number), record_of(Change::Put(line.into()), self.stamp));
            self.over.extend(chain.number.checked_sub(audit::KEPT).map(|old| (audit::key(old), None)));
        }
        self.over.insert(head, record_of(Change::Put(chain.encode()), self.stamp));
        Ok(Outcome::Written(self.stamp))
    }

    fn rows(&self) -> Stored<'_> {
        Stored::of(self.view, self.table).with(&self.over).at(self.time_ms)
    }

    /// Runs a write of typed values, and adds its changes.
    fn edit<T>(&mut self, write: impl FnOnce(&mut Editor<'_>) -> Result<T, Fault>) -> Result<T, Abort> {
        let rows = self.rows();
        let mut editor = Editor::new(&rows, Context::strong(self.stamp, self.owed, self.rules));
        let result = write(&mut editor)?;
        let needed_time = editor.needed_time().filter(|_| self.rules.ttls_follow_values());
        let changes = editor.into_changes();
        self.needed_time = self.needed_time.max(needed_time);
        self.over.extend(changes);
        Ok(result)
    }

    fn typed(&mut self, action: &TypedAction) -> Result<(), Abort> {
        let result = self.edit(|editor| editor.run(action))?;
        if let ActionResult::Read { entries, .. } = &result {
            self.count_read(entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum())?;
        }
        self.typed = true;
        self.results.push(result);
        Ok(())
    }

    fn check_plain(&self, key: &Bytes) -> Result<(), Fault> {
        if self.typed { duet_typed::check_plain(&self.rows(), key, self.stamp.hlc, self.rules) } else { Ok(()) }
    }

    fn delete_typed(&mut self, range: &KeyRange, most: usize) -> Result<Deleted, Abort> {
        if !self.typed {
            return Ok(Deleted::default());
        }
        self.edit(|editor| editor.delete(range, most, Bytes::new()))
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, MachineError> {
        match self.over.get(key) {
            Some(record) => Ok(record.clone()),
            None => Ok(load(self.table, self.view, key)?
                .map(|record| complete(self.timeline.as_ref(), record.at(key, self.time_ms)))),
        }
    }

    fn put(&mut self, key: &Bytes, value: Bytes, expiry: Option<Expiry>) -> Result<(), MachineError> {
        let body = Body::new(value, Attributes { expiry, revisions: None });
        let mut record = Record { stamp: self.stamp, body };
        if let Some(timeline) = self.timeline.filter(|timeline| timeline.history.is_some()) {
            // All changes of a key in one batch are one write.
            let before = load(self.table, self.view, key)?;
            record = timeline.revise(before.map(|before| timeline.complete(before)).as_ref(), record);
        }
        self.over.insert(key.clone(), Some(record));
        self.results.push(ActionResult::Put);
        Ok(())
    }

    fn expiry(&self, lifetime: &Lifetime) -> Result<Option<Expiry>, Error> {
        let after = |ms| self.stamp.hlc.millis().saturating_add(ms);
        match *lifetime {
            Lifetime::Unlimited => Ok(None),
            Lifetime::Millis(ms) => Ok(Some(Expiry::At(after(ms)))),
            Lifetime::Renewable { lease, ttl_ms } => {
                Ok(Some(self.leases.end(Expiry::Renewable { at_ms: after(ttl_ms), lease, ttl_ms })))
            }
            Lifetime::Lease(lease) if self.leases.contains(lease) => Ok(Some(Expiry::Lease(lease))),
            Lifetime::Lease(lease) => Err(Error::LeaseNotFound { lease }),
        }
    }

    /// Checks a condition.
    fn holds(&mut self, condition: &Condition) -> Result<bool, Abort> {
        let Condition { range, test } = condition;
        if let (Some(key), Test::Element(kind, name, check)) = (range.only_key(), test) {
            let item = duet_typed::get(&self.rows(), &Element { key: key.clone(), kind: *kind, name: name.clone() })?;
            return Ok(check.holds_for(item.as_ref().map(|item| &item.value), item.as_ref().map(|item| item.stamp)));
        }
        if let Some(key) = range.only_key() {
            return Ok(self.test(test, self.get(key)?.as_ref())?);
        }
        let (found, more) = self.entries(range, (limits::DELETED_KEYS, false), |_, _| true)?;
        if more {
            let why = format!("a condition compares more than {} keys", limits::DELETED_KEYS);
            return Err(Error::InvalidRequest { why }.into());
        }
        if found.is_empty() {
            return Ok(self.test(test, None)?);
        }
        found.iter().try_fold(true, |held, (_, record)| Ok(held && self.test(test, Some(record))?))
    }

    fn test(&self, test: &Test, record: Option<&Record>) -> Result<bool, Error> {
        let record = record.filter(|record| record.live().is_some());
        let attributes = record.map(|record| record.body.attributes()).unwrap_or_default();
        let compare = |comparison: &Comparison, other: u64, number: fn(Revisions) -> u64| {
            if self.timeline.is_none_or(|timeline| timeline.history.is_none()) {
                let why = "only namespaces with a history know the revisions of keys".into();
                return Err(Error::InvalidRequest { why });
            }
            Ok(comparison.holds(&attributes.revisions.map_or(0, number), &other))
        };
        match test {
            Test::State(expect) => Ok(holds(*expect, record).is_ok()),
            Test::Value(comparison, other) => {
                Ok(record.and_then(Record::live).is_some_and(|value| comparison.holds(value, other)))
            }
            Test::Created(comparison, other) => compare(comparison, *other, |revisions| revisions.created),
            Test::Changed(comparison, other) => compare(comparison, *other, |revisions| revisions.changed),
            Test::Writes(comparison, other) => compare(comparison, *other, |revisions| revisions.writes),
            Test::Element(..) => Err(Error::InvalidRequest { why: "an element belongs to a single key".into() }),
            Test::Lease(comparison, other) => {
                let lease = attributes.expiry.and_then(|expiry| expiry.lease());
                Ok(comparison.holds(&lease.map_or(0, |lease| lease.0), other))
            }
        }
    }

    /// Like [`BatchRun::find`], within the limits for the work of a batch. `is_part` says that the client asks for the rest.
    fn entries(
        &mut self,
        range: &KeyRange,
        (most, is_part): (usize, bool),
        mut fits: impl FnMut(&Bytes, &Bytes) -> bool,
    ) -> Result<(Vec<(Bytes, Record)>, bool), Abort> {
        if !self.rules.limits_work() {
            return Ok(self.find(range, most, fits)?);
        }
        let mut has_room = up_to(if is_part { limits::RANGE_BYTES } else { limits::BATCH_BYTES });
        let (found, more) = self.find(range, most, |key, value| has_room(key, value) && fits(key, value))?;
        self.work.add(&found)?;
        Ok((found, more))
    }

    /// Returns the live entries of a range, and whether there are more.
    fn find(
        &self,
        range: &KeyRange,
        most: usize,
        mut fits: impl FnMut(&Bytes, &Bytes) -> bool,
    ) -> Result<(Vec<(Bytes, Record)>, bool), MachineError> {
        if let Some(key) = range.only_key() {
            let record = self.get(key)?.filter(|record| record.live().is_some());
            return Ok((record.into_iter().map(|record| (key.clone(), record)).collect(), false));
        }
        let in_range = |(key, _): &(&Bytes, &Option<Record>)| range.contains(key);
        let own = self.over.range(range.start.clone()..).take_while(in_range);
        let mut over = self.table.changes(range);
        over.extend(own.map(|(key, record)| (key.clone(), record.clone())));
        let mut entries = Vec::new();
        for found in plain_records(self.view, self.namespace, range, over) {
            let (key, record) = found?;
            let record =
                record.map_err(|error| MachineError::Record { key: key.clone(), error })?.at(&key, self.time_ms);
            let Some(value) = record.live() else { continue };
            // One entry always fits.
            if entries.len() == most || !(fits(&key, value) || entries.is_empty()) {
                return Ok((entries, true));
            }
            entries.push((key, complete(self.timeline.as_ref(), record)));
        }
        Ok((entries, false))
    }

    fn read(&mut self, range: &KeyRange, limit: u32, keys_only: bool) -> Result<(), Abort> {
        let (most, bytes) = match limit {
            0 => (limits::SCAN_ENTRIES, limits::TXN_BYTES),
            limit => (limit.min(limits::SCAN_ENTRIES), PAGE_BYTES.get()),
        };
        let mut size = 0;
        let (found, more) = self.entries(range, (most as usize, limit > 0), |key, value| {
            size += key.len() + if keys_only { 0 } else { value.len() };
            size <= bytes
        })?;
        if limit == 0 && more {
            return Err(too_many(found.len()).into());
        }
        self.count_read(size)?;
        self.results.push(ActionResult::read(found, more, keys_only));
        Ok(())
    }

    /// Adds to the size of the results. The first read always fits.
    fn count_read(&mut self, size: usize) -> Result<(), Error> {
        let before = self.size;
        self.size += size;
        if before > 0 { self.check_size() } else { Ok(()) }
    }

    fn check_size(&self) -> Result<(), Error> {
        let what = Resource::TransactionBytes;
        let size = self.size as u64;
        let limit = limits::TXN_BYTES as u64;
        if size > limit { Err(Error::TooLarge { what, size, limit }) } else { Ok(()) }
    }

    fn delete(&mut self, range: &KeyRange, limit: u32) -> Result<(), Abort> {
        let most = if limit == 0 { limits::DELETED_KEYS } else { limits::DELETED_KEYS.min(limit as usize) };
        let in_parts = limit as usize > limits::DELETED_KEYS && self.rules.limits_work();
        let (found, more) = self.find(range, most, up_to(if in_parts { limits::RANGE_BYTES } else { usize::MAX }))?;
        let is_first_change = self.over.is_empty();
        let typed = self.delete_typed(range, most - found.len())?;
        let more = more || typed.rest.is_some();
        if limit == 0 && more {
            return Err(too_many(most).into());
        }
        let keys = (found.len() + typed.keys) as u32;
        // The tombstone of a single key must also win against a late write.
        let unseen = range.only_key().filter(|key| self.owed && self.rules.deletes_are_final() && row::is_plain(key));
        self.over.extend(found.iter().map(|(key, _)| key).chain(unseen).map(|key| (key.clone(), None)));
        if is_first_change {
            self.deleted = found;
        }
        if self.owed && self.rules.range_deletes_are_final() && range.only_key().is_none() && !more {
            self.over.insert(duet_typed::range_tombstone(range), None);
        }
        self.results.push(ActionResult::Deleted { keys, more });
        Ok(())
    }
}

/// Returns a test that accepts entries until their values have more than this size.
fn up_to(bytes: usize) -> impl FnMut(&Bytes, &Bytes) -> bool {
    let mut loaded = 0;
    move |_, value| {
        let has_room = loaded <= bytes;
        loaded += value.len();
        has_room
    }
}

/// Returns the error for an action that must have all entries of a range with more than this.
fn too_many(found: usize) -> Error {
    let what = Resource::TransactionOps;
    let limit = found as u64;
    Error::TooLarge { what, size: limit + 1, limit }
}

/// Returns the record after a change, or `None` after a delete.
pub(super) fn record_of(change: Change, stamp: Stamp) -> Option<Record> {
    match change {
        Change::Put(value) => Some(Record::value(stamp, value)),
        Change::Delete => None,
    }
}

/// Checks the condition of a compare. The error is the current version of the key.
fn holds(expect: Expect, record: Option<&Record>) -> Result<(), Option<Stamp>> {
    let found = record.filter(|record| record.live().is_some()).map(|record| record.stamp);
    let held = match expect {
        Expect::Stamp(stamp) => found == Some(stamp),
        Expect::Absent => found.is_none(),
        Expect::Present => found.is_some(),
    };
    if held { Ok(()) } else { Err(found) }
}
