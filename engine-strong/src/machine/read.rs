//! Reads of the applied state. The core ensures that the state is new enough.

use bytes::Bytes;
use duet_proto::{Action, BatchResult, EpochId, Error, LeaseId, LeaseInfo, Mode, Op, Outcome, Record, WriteId};
use duet_store::{ReadError, Table, View, layout, scan_page};
use duet_typed::{Fault, Stored};

use super::{
    Machine, MachineError,
    batch::{Abort, BatchRun},
    rows::leased_key,
    sessions::Verdict,
};

impl Machine {
    /// Answers a get or one page of a scan. Scans see only [written](Machine::write) changes.
    ///
    /// # Errors
    /// [`Error::EpochChanged`] for a cursor of another epoch, [`Error::Corrupt`] for a damaged
    /// record, [`Error::InvalidRequest`] for a write.
    pub fn read(&self, view: &dyn View, op: &Op) -> Result<Outcome, Error> {
        self.read_at(view, op, 0)
    }

    /// Like [`Machine::read`], without the values whose TTL is over at a time. Only the log ends values, so a replica without a
    /// leader still has them.
    pub(crate) fn read_at(&self, view: &dyn View, op: &Op, time_ms: u64) -> Result<Outcome, Error> {
        let outcome = match op {
            Op::Get { key } => load(&self.table, view, key).map(|record| {
                let record = record.map(|record| record.at(key, time_ms));
                Outcome::Value(record.and_then(|record| Some((record.stamp, record.live()?.clone()))))
            }),
            Op::Scan { range, limit, cursor } => {
                let epoch = self.group.epoch;
                if cursor.as_ref().is_some_and(|cursor| cursor.epoch != epoch) {
                    let namespace = self.group.name.clone();
                    return Err(Error::EpochChanged { namespace, epoch, mode: Mode::Strong });
                }
                let id = EpochId { namespace: self.group.namespace, epoch };
                scan_page(view, id, (range, *limit, cursor.as_ref()), time_ms, |_| ())
                    .map_err(|(key, error)| unreadable(key, error))
            }
            Op::Items(_) | Op::List(_) => match duet_typed::list(&Stored::of(view, &self.table).at(time_ms), op) {
                Err(Fault::Refused(error)) => return Err(error),
                page => page.map_err(MachineError::from),
            },
            Op::Batch { actions } if !op.is_write() => return self.read_batch(view, actions, time_ms),
            Op::Leases { id } => self.list_leases(view, *id),
            _ => return Err(Error::InvalidRequest { why: "a write was sent as a read".into() }),
        };
        outcome.map_err(|error| error.at(self.group.node))
    }

    /// Returns the answer to a write, if the applied entries have decided it.
    pub(crate) fn answer_of(&self, view: &dyn View, attempt: &WriteId) -> Option<Result<Outcome, Error>> {
        match self.sessions.check(attempt, self.state.floor) {
            Verdict::Ran(position) => {
                let answer = self.changes.answer(view, self.group.namespace, position, attempt);
                Some(answer.unwrap_or_else(|error| Err(error.at(self.group.node))))
            }
            Verdict::Fresh | Verdict::Refused(Error::SessionExpired { .. }) => None,
            Verdict::Refused(error) => Some(Err(error)),
        }
    }

    /// Answers a batch that changes nothing.
    fn read_batch(&self, view: &dyn View, actions: &[Action], time_ms: u64) -> Result<Outcome, Error> {
        let stamp = self.state.last;
        let results = BatchRun::reading(view, self, time_ms).actions(actions).map_err(|abort| match abort {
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
}

/// Returns the latest record of a key.
pub(super) fn load(table: &Table, view: &dyn View, key: &Bytes) -> Result<Option<Record>, MachineError> {
    table.get(view, key).map_err(|error| unreadable(key.clone(), error))
}

fn unreadable(key: Bytes, error: ReadError) -> MachineError {
    match error {
        ReadError::Store(error) => error.into(),
        ReadError::Record(error) => MachineError::Record { key, error },
    }
}
