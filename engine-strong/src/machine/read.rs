//! Reads of the applied state. The core ensures that the state is new enough.

use bytes::Bytes;
use duet_proto::{
    Action, BatchResult, Cursor, Entry, Error, KeyRange, LeaseId, LeaseInfo, Mode, Op, Outcome, Record, ScanLimit,
    limits, next_key,
};
use duet_store::{Family, ReadError, Table, View, layout};

use super::{
    Machine, MachineError,
    batch::{Abort, BatchRun},
    rows::leased_key,
};

impl Machine {
    /// Answers a get or one page of a scan. Scans see only [written](Machine::write) changes.
    ///
    /// # Errors
    /// [`Error::EpochChanged`] for a cursor of another epoch, [`Error::Corrupt`] for a damaged
    /// record, [`Error::InvalidRequest`] for a write.
    pub fn read(&self, view: &dyn View, op: &Op) -> Result<Outcome, Error> {
        let outcome = match op {
            Op::Get { key } => load(&self.table, view, key)
                .map(|record| Outcome::Value(record.and_then(|record| Some((record.stamp, record.live()?.clone()))))),
            Op::Scan { range, limit, cursor } => {
                let epoch = self.group.epoch;
                if cursor.as_ref().is_some_and(|cursor| cursor.epoch != epoch) {
                    let namespace = self.group.name.clone();
                    return Err(Error::EpochChanged { namespace, epoch, mode: Mode::Strong });
                }
                self.page(view, range, *limit, cursor.as_ref())
            }
            Op::Batch { actions } if !op.is_write() => return self.read_batch(view, actions),
            Op::Leases { id } => self.list_leases(view, *id),
            _ => return Err(Error::InvalidRequest { why: "a write was sent as a read".into() }),
        };
        outcome.map_err(|error| error.at(self.group.node))
    }

    /// Answers a batch that changes nothing.
    fn read_batch(&self, view: &dyn View, actions: &[Action]) -> Result<Outcome, Error> {
        let stamp = self.state.last;
        let results = BatchRun::reading(view, self).actions(actions).map_err(|abort| match abort {
            Abort::Refused(error) => error,
            Abort::Failed(error) => error.at(self.group.node),
        })?;
        let revision = self.timeline.map_or(0, |timeline| timeline.revision);
        let compacted = self.timeline.map_or(0, |timeline| timeline.first());
        Ok(Outcome::Batch(BatchResult { stamp, revision, compacted, results }))
    }

    /// Returns leases, and the keys of a single one.
    fn list_leases(&self, view: &dyn View, id: Option<LeaseId>) -> Result<Outcome, MachineError> {
        let mut leases = self.leases.list(id);
        if self.leases.may_inherit() && (id.is_none() || leases.is_empty()) {
            // The values are those of leases of an earlier epoch, which nobody has renewed yet.
            let (from, to) = layout::prefix_range(layout::expiry_prefix(self.group.namespace));
            let mut values = Vec::new();
            for row in self.table.rows(view, &from, &to, usize::MAX)? {
                let (_, key) = layout::split_expiry_key(&row)?;
                let record = load(&self.table, view, &key)?;
                let expiry = record.and_then(|record| record.body.attributes().expiry);
                values.extend(expiry.map(|expiry| (key, expiry)));
            }
            let inherited = LeaseInfo::of_values(values.iter().map(|(key, expiry)| (key, *expiry)), id);
            leases.extend(inherited.into_iter().filter(|lease| !self.leases.contains(lease.id)));
            leases.sort_by_key(|lease| lease.id);
        } else if id.is_some() {
            for lease in &mut leases {
                let (from, to) = layout::prefix_range(leased_key(self.group.namespace, lease.id, &[]));
                let rows = self.table.rows(view, &from, &to, usize::MAX)?;
                lease.keys = rows.into_iter().map(|row| row.slice(from.len()..)).collect();
            }
        }
        Ok(Outcome::Leases { leases, revision: self.timeline.map_or(0, |timeline| timeline.revision) })
    }

    fn page(
        &self,
        view: &dyn View,
        range: &KeyRange,
        limit: ScanLimit,
        cursor: Option<&Cursor>,
    ) -> Result<Outcome, MachineError> {
        let namespace = self.group.namespace;
        let after = cursor.filter(|cursor| cursor.last >= range.start).map(|cursor| next_key(&cursor.last));
        let from = layout::data_key(namespace, after.as_ref().unwrap_or(&range.start));
        let to = match &range.end {
            Some(end) => layout::data_key(namespace, end),
            None => layout::after_prefix(&layout::namespace_prefix(namespace)),
        };
        let mut entries: Vec<Entry> = Vec::new();
        let mut next = None;
        let room = limit.bytes.min(limits::SCAN_BYTES) as usize;
        let most = limit.entries.min(limits::SCAN_ENTRIES) as usize;
        let (mut size, mut passed) = (0, 0);
        if from < to {
            for row in view.scan(Family::Data, &from, Some(&to))? {
                let (row, bytes) = row?;
                let (_, key) = layout::split_data_key(&row)?;
                let record = decode(&key, bytes)?;
                let Some(value) = record.live() else {
                    passed += 1;
                    if passed == limits::SCAN_PASSED {
                        next = Some(Cursor { epoch: self.group.epoch, last: key });
                        break;
                    }
                    continue;
                };
                let value = if limit.keys_only { Bytes::new() } else { value.clone() };
                size += key.len() + value.len();
                // A page contains at least one entry, so that the scan progresses.
                if let Some(last) = entries.last().filter(|_| entries.len() >= most || size > room) {
                    next = Some(Cursor { epoch: self.group.epoch, last: last.key.clone() });
                    break;
                }
                entries.push(Entry { key, stamp: record.stamp, value });
            }
        }
        Ok(Outcome::Page { entries, next })
    }
}

/// Returns the latest record of a key.
pub(super) fn load(table: &Table, view: &dyn View, key: &Bytes) -> Result<Option<Record>, MachineError> {
    table.get(view, key).map_err(|error| match error {
        ReadError::Store(error) => error.into(),
        ReadError::Record(error) => MachineError::Record { key: key.clone(), error },
    })
}

fn decode(key: &Bytes, bytes: Bytes) -> Result<Record, MachineError> {
    Record::decode(key, bytes).map_err(|error| MachineError::Record { key: key.clone(), error })
}
