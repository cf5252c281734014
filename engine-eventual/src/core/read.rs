//! Local reads of durable data, and the tokens in their answers.

use std::cell::RefCell;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Answer, BatchResult, BatchWork, EpochId, Error, LeaseId, LeaseInfo, Meta as AnswerMeta,
    Mode, NodeId, Op, Outcome, Record, Resource, Stamp, Token, limits,
};
use duet_store::{Overlay, ReadError, StoreError, View, expiring_keys, read_record, scan_page};
use duet_typed::{Fault, Observed, Rows, Stored};

use super::{
    Replica,
    batch::{complete, live_records, room, unsupported},
};
use crate::{Frontier, Planted, rows::CopyState};

/// The durable state of a replica at one point in time. With a view of the store from the same
/// time, it can answer reads in any thread.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    pub(crate) id: EpochId,
    pub(crate) node: NodeId,
    pub(crate) origin: NodeId,
    pub(crate) version: u64,
    pub(crate) moved: Frontier,
    pub(crate) whole: bool,
    pub(crate) frontier: Frontier,
    pub(crate) fenced: bool,
    /// For each origin, the time of its latest record.
    pub(crate) written: Frontier,
    markers: Frontier,
    has_provisional: bool,
    /// Whether a planted bug leaves stamps out of tokens.
    forgets_stamps: bool,
}

impl Replica {
    /// Returns the current durable state for reads.
    pub(crate) fn reader(&self) -> Reader {
        Reader {
            id: EpochId { namespace: self.state.namespace, epoch: self.state.epoch },
            node: duet_proto::origin::node(self.origin()),
            origin: self.origin(),
            version: self.state.synced.members.version,
            moved: self.state.synced.moved.clone(),
            whole: self.state.synced.copy_state == CopyState::Whole,
            frontier: self.state.synced.frontier.clone(),
            fenced: self.state.synced.fence.is_some(),
            written: self.written.all.clone(),
            markers: self.state.markers.clone(),
            has_provisional: !self.roles.provisional.is_empty(),
            forgets_stamps: self.state.config.has_planted(Planted::TokenWithoutStamps),
        }
    }

    /// Updates a reader to the result of [`Replica::reader`].
    pub(crate) fn refresh(&self, reader: &mut Reader) {
        reader.version = self.state.synced.members.version;
        reader.moved.copy(&self.state.synced.moved);
        reader.whole = self.state.synced.copy_state == CopyState::Whole;
        reader.frontier.copy(&self.state.synced.frontier);
        reader.written.join(&self.written.all);
        reader.markers.join(&self.state.markers);
        reader.has_provisional = !self.roles.provisional.is_empty();
        reader.fenced = self.state.synced.fence.is_some();
    }

    /// Answers a read from `view`. The view must show the durable data of the last persisted step,
    /// so it is the store between two steps or a snapshot from then. The read sees at least the
    /// writes in `token`. If some have not arrived, it returns an error, and the caller may try
    /// again after a later step.
    ///
    /// # Errors
    /// `TokenNotCovered`, or `Unavailable` before the first copy is complete. The router checks for
    /// `EpochChanged`.
    pub fn read(&self, view: &dyn View, op: &Op, token: Option<&Token>) -> Result<Answer, Error> {
        self.reader().read(view, op, token, &mut None)
    }
}

impl Reader {
    /// Answers a read like [`Replica::read`]. If a record cannot be read, its key is stored in
    /// `damaged`.
    pub(crate) fn read(
        &self,
        view: &dyn View,
        op: &Op,
        token: Option<&Token>,
        damaged: &mut Option<Bytes>,
    ) -> Result<Answer, Error> {
        let node = self.node;
        let EpochId { namespace, epoch } = self.id;
        if !self.whole {
            return Err(Error::Unavailable { node, why: "it is still receiving its first copy of the data".into() });
        }
        let mut seen = Token { epoch, seen: self.frontier.iter().collect() };
        if let Some(token) = token {
            self.check_token(token)?;
            token.seen.iter().for_each(|(origin, hlc)| seen.raise(*origin, *hlc));
        }
        // The client may also have seen records beyond the frontier. Records of earlier epochs are
        // part of every frontier.
        let mut returned = |stamp: Stamp| {
            if stamp.epoch == epoch && !self.forgets_stamps {
                seen.raise(stamp.node, stamp.hlc);
            } else if stamp.epoch < epoch {
                // It may be a late write.
                self.markers.iter().for_each(|(origin, hlc)| seen.raise(origin, hlc));
            }
        };
        let outcome = match op {
            Op::Get { key } => {
                let record = read_record(view, namespace, key).map_err(|e| self.unreadable(key, &e, damaged))?;
                record.iter().try_for_each(|record| self.of_this_epoch(record.stamp))?;
                record.iter().for_each(|record| returned(record.stamp));
                Outcome::Value(record.and_then(|r| r.live().cloned().map(|value| (r.stamp, value))))
            }
            Op::Scan { range, limit, cursor } => {
                let mut latest = Stamp::default();
                let page = scan_page(view, self.id, (range, *limit, cursor.as_ref()), 0, |record| {
                    latest = latest.max(record.stamp);
                    returned(record.stamp);
                });
                self.of_this_epoch(latest)?;
                page.map_err(|(key, error)| self.unreadable(&key, &error, damaged))?
            }
            Op::Items(_) | Op::List(_) => {
                if op.is_count() {
                    // It may count late writes without reading them.
                    returned(Stamp::default());
                }
                self.read_typed(view, &mut returned, damaged, |rows| duet_typed::list(rows, op))?
            }
            Op::Batch { actions } if !op.is_write() && !op.is_conditional() => {
                self.read_batch(view, actions, &mut returned, damaged)?
            }
            Op::Batch { .. } if !op.is_write() => return Err(unsupported()),
            Op::Leases { id } => self.list_leases(view, *id, damaged)?,
            _ => return Err(Error::InvalidRequest { why: "a write was sent as a read".into() }),
        };
        let meta = AnswerMeta {
            epoch,
            mode: Mode::Eventual,
            token: Some(seen),
            has_provisional: self.has_provisional,
            ..AnswerMeta::default()
        };
        Ok(Answer { outcome, meta })
    }

    /// Returns the leases of all values that end.
    fn list_leases(
        &self,
        view: &dyn View,
        id: Option<LeaseId>,
        damaged: &mut Option<Bytes>,
    ) -> Result<Outcome, Error> {
        let broken = |error: StoreError| error.at(self.node);
        let mut values = Vec::new();
        for key in expiring_keys(view, self.id.namespace).map_err(broken)? {
            let key = key.map_err(broken)?;
            let record =
                read_record(view, self.id.namespace, &key).map_err(|e| self.unreadable(&key, &e, damaged))?;
            let expiry = record.and_then(|record| record.body.attributes().expiry);
            values.extend(expiry.map(|expiry| (key, expiry)));
        }
        let leases = LeaseInfo::of_values(values.iter().map(|(key, expiry)| (key, *expiry)), id);
        Ok(Outcome::Leases { leases, revision: 0 })
    }

    fn read_batch(
        &self,
        view: &dyn View,
        actions: &[Action],
        returned: &mut dyn FnMut(Stamp),
        damaged: &mut Option<Bytes>,
    ) -> Result<Outcome, Error> {
        let mut results = Vec::with_capacity(actions.len());
        let mut size = 0;
        let mut work = BatchWork::default();
        for action in actions {
            let result = match action {
                Action::Read { range, limit, keys_only } => {
                    let found = live_records(view, self.id, range, Overlay::new(), room(*limit), returned)
                        .map_err(|(key, error)| self.unreadable(&key, &error, damaged))?;
                    let (found, more) = complete(*limit, &mut work)(found)?;
                    found.iter().try_for_each(|(_, record)| self.of_this_epoch(record.stamp))?;
                    ActionResult::read(found, more, *keys_only)
                }
                Action::Typed(action) => {
                    self.read_typed(view, returned, damaged, |rows| duet_typed::read(rows, action))?
                }
                _ => continue,
            };
            let entries = if let ActionResult::Read { entries, .. } = &result { &entries[..] } else { &[] };
            let bytes = entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum::<usize>();
            size += bytes;
            if size > limits::TXN_BYTES && bytes < size {
                let what = Resource::TransactionBytes;
                let limit = limits::TXN_BYTES as u64;
                return Err(Error::TooLarge { what, size: size as u64, limit });
            }
            results.push(result);
        }
        let last = self.frontier.iter().max_by_key(|(_, hlc)| *hlc).unwrap_or_default();
        let stamp = Stamp { epoch: self.id.epoch, hlc: last.1, node: last.0 };
        Ok(Outcome::Batch(BatchResult { stamp, revision: 0, compacted: 0, results }))
    }

    /// Checks that a record does not belong to the next epoch, which changes the same records in
    /// place. After a restart, the replica may not know about that epoch yet and must not serve its
    /// records.
    fn of_this_epoch(&self, stamp: Stamp) -> Result<(), Error> {
        if stamp.epoch <= self.id.epoch {
            return Ok(());
        }
        let why = format!("it is still in epoch {}, which has ended", self.id.epoch);
        Err(Error::Unavailable { node: self.node, why })
    }

    pub(crate) fn check_token(&self, token: &Token) -> Result<(), Error> {
        if token.seen.is_empty() {
            return Ok(());
        }
        let not_covered = |why: String| Err(Error::TokenNotCovered { why });
        if token.epoch != self.id.epoch {
            return not_covered(format!(
                "the session has seen epoch {}, but the member is in epoch {}",
                token.epoch, self.id.epoch
            ));
        }
        let lacking = token.seen.iter().find(|(origin, hlc)| *hlc > self.frontier.get(*origin));
        lacking.map_or(Ok(()), |(origin, hlc)| {
            let have = self.frontier.get(*origin);
            not_covered(format!(
                "the session has seen writes of node {origin} up to {hlc}, but the member has them only up to {have}"
            ))
        })
    }

    /// Runs a read of typed values.
    fn read_typed<T>(
        &self,
        view: &dyn View,
        returned: &mut dyn FnMut(Stamp),
        damaged: &mut Option<Bytes>,
        read: impl FnOnce(&dyn Rows) -> Result<T, Fault>,
    ) -> Result<T, Error> {
        let returned = RefCell::new(returned);
        let observe = |record: &Record| {
            returned.borrow_mut()(record.stamp);
            self.of_this_epoch(record.stamp)
        };
        // A known count shows no stamps. The token begins with the frontier, so it needs none if the frontier covers all records.
        let counts_in = self.frontier.covers(&self.written).then_some(self.id.epoch);
        let rows = Observed { rows: Stored::new(view, self.id.namespace), observe, counts_in };
        read(&rows).map_err(|fault| match fault {
            Fault::Refused(error) => error,
            Fault::Store(error) => error.at(self.node),
            Fault::Damaged(key, error) => self.unreadable(&key, &error.into(), damaged),
        })
    }

    fn unreadable(&self, key: &Bytes, error: &ReadError, damaged: &mut Option<Bytes>) -> Error {
        let node = self.node;
        match error {
            ReadError::Store(error) => error.at(node),
            ReadError::Record(error) => {
                *damaged = Some(key.clone());
                Error::Corrupt { node, what: format!("key {}: {error}", key.escape_ascii()) }
            }
        }
    }
}
