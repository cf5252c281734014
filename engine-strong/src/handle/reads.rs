//! Reads that go to the store directly, without waiting for the driver.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::{
    Cursor, Epoch, EpochId, Error, ItemScan, KeyRange, NamespaceId, Op, Outcome, Record, ScanLimit, WriteId,
};
use duet_store::{Family, ReadError, StoreError, View, layout, scan_page};
use duet_typed::{Fault, Stored};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::Handle;
use crate::machine::{
    self, AsOf, Changeset, PastPage, Position, Sessions, State, Timeline, Verdict, get, state_key, timeline_key,
};

/// The answer to a question about the history of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past<T> {
    /// The answer.
    Found(T),
    /// This node has not stored the revision yet.
    Later,
    /// The history begins at this later revision.
    Compacted(u64),
    /// The namespace has no history.
    None,
}

/// A summary of an exactly-once table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answers {
    /// Answers below this position have expired.
    pub floor: Position,
    /// A hash of all rows.
    pub digest: u128,
}

/// The result of a write whose epoch has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recall {
    /// The write was executed, with this answer.
    Ran(Box<Result<Outcome, Error>>),
    /// The write was not executed and never will be.
    Never,
    /// No member knows any more.
    Forgotten,
    /// This node does not know.
    Unknown,
}

/// A replica at one moment.
#[allow(missing_debug_implementations, reason = "a view has no text")]
pub struct StoredReplica {
    /// The store.
    pub view: std::sync::Arc<dyn duet_store::Snapshot>,
    /// The applied state.
    pub state: State,
    /// The revision.
    pub revision: u64,
}

impl Handle {
    /// Returns the revisions that this node has stored, or `None` if the namespace does not count
    /// revisions. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn timeline(&self, namespace: NamespaceId) -> Result<Option<Timeline>, StoreError> {
        get(&*self.store, &timeline_key(namespace))
    }

    /// Returns the entries of a range as of a revision. `count` asks for the number of all of them. Does not
    /// wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn page_at(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        range: &KeyRange,
        revision: u64,
        limit: ScanLimit,
        count: bool,
    ) -> Result<Past<PastPage>, StoreError> {
        self.past(namespace, epoch, revision, revision, |view, timeline| {
            machine::page_at(view, namespace, timeline, range, revision, limit, count)
        })
    }

    /// Returns the revision that was the latest one at a time, once this replica has stored the revision `present`. If the
    /// history lacks that time, the inner error is the first revision after it. The history is on since `kept_since_ms` at least.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn revision_at(
        &self,
        id: EpochId,
        present: u64,
        time_ms: u64,
        kept_since_ms: u64,
    ) -> Result<Past<Result<u64, u64>>, StoreError> {
        self.past(id.namespace, id.epoch, present, u64::MAX, |view, timeline| {
            machine::revision_at(view, id, timeline, time_ms, kept_since_ms)
        })
    }

    /// Returns a page of keys or of elements as of a revision, or the refusal of the scan. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn list_at(&self, id: EpochId, op: &Op, revision: u64) -> Result<Past<Result<Outcome, Error>>, StoreError> {
        self.past(id.namespace, id.epoch, revision, revision, |view, _| {
            match duet_typed::list(&AsOf { view, namespace: id.namespace, revision }, op) {
                Err(Fault::Refused(error)) => Ok(Err(error)),
                page => Ok(Ok(page?)),
            }
        })
    }

    /// Returns the changes of a range after a revision, and the revision up to which they are
    /// complete. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn changes_after(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        range: &KeyRange,
        revision: u64,
        bytes: usize,
    ) -> Result<Past<(Vec<Changeset>, u64)>, StoreError> {
        let mut first = None;
        let found = self.past(namespace, epoch, revision, revision + 1, |view, timeline| {
            first = timeline.first_change().filter(|first| revision + 1 < *first);
            machine::changes_after(view, namespace, timeline, range, revision, bytes)
        })?;
        Ok(first.map_or(found, Past::Compacted))
    }

    /// Reads the history, if it reaches a revision and begins at `first` or before.
    fn past<T>(
        &self,
        namespace: NamespaceId,
        epoch: Epoch,
        revision: u64,
        first: u64,
        read: impl FnOnce(&dyn View, Timeline) -> Result<T, StoreError>,
    ) -> Result<Past<T>, StoreError> {
        let snapshot = self.store.snapshot();
        let view: &dyn View = &*snapshot;
        let state = get::<State>(view, &state_key(namespace))?.filter(|state| state.applied.epoch == epoch);
        // A retired group leaves its state, but no history.
        let state = state.filter(|state| state.sealed.is_none() || !self.groups_of(namespace).is_empty());
        let timeline = get::<Timeline>(view, &timeline_key(namespace))?.filter(|_| state.is_some());
        Ok(match timeline {
            None => Past::Later,
            Some(timeline) if timeline.history.is_none() => Past::None,
            Some(timeline) if timeline.compacted > first => Past::Compacted(timeline.compacted),
            Some(timeline) if timeline.revision < revision => Past::Later,
            Some(_)
                if let Some((_, to)) = machine::gaps(view, namespace)?
                    .into_iter()
                    .find(|(from, to)| *from < revision && first < *to) =>
            {
                Past::Compacted(to)
            }
            Some(timeline) => Past::Found(read(view, timeline)?),
        })
    }

    /// Returns the first entries of a range and the revision that they belong to, or `None` if this
    /// node has no replica of the epoch that counts revisions. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn present(
        &self,
        id: EpochId,
        (range, limit, cursor): (&KeyRange, ScanLimit, Option<&Cursor>),
    ) -> Result<Option<(u64, Outcome)>, StoreError> {
        self.at_present(id, |view| {
            scan_page(view, id, (range, limit, cursor), 0, |_| ()).map_err(|(_, error)| match error {
                ReadError::Store(error) => error,
                ReadError::Record(error) => StoreError::corrupt(error.to_string()),
            })
        })
    }

    /// Like [`Handle::present`], for the elements of typed values.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn present_items(&self, id: EpochId, scan: &ItemScan) -> Result<Option<(u64, Outcome)>, StoreError> {
        self.at_present(id, |view| Ok(Outcome::Items(duet_typed::page(&Stored::new(view, id.namespace), scan)?)))
    }

    /// Like [`Handle::present`], for a count of keys or of elements. It takes long for a large range.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn present_count(&self, id: EpochId, op: Op) -> Result<Option<(u64, Outcome)>, StoreError> {
        self.at_present(id, |view| Ok(duet_typed::count(&Stored::new(view, id.namespace), op)?))
    }

    /// Returns a view of the store, with the state and the revision that a replica has in it.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn stored(&self, EpochId { namespace, epoch }: EpochId) -> Result<Option<StoredReplica>, StoreError> {
        let view = self.store.snapshot();
        let state = get::<State>(&*view, &state_key(namespace))?.filter(|state| state.applied.epoch == epoch);
        let timeline = get::<Timeline>(&*view, &timeline_key(namespace))?;
        Ok(state.zip(timeline).map(|(state, timeline)| StoredReplica { view, state, revision: timeline.revision }))
    }

    fn at_present(
        &self,
        id: EpochId,
        read: impl FnOnce(&dyn View) -> Result<Outcome, StoreError>,
    ) -> Result<Option<(u64, Outcome)>, StoreError> {
        self.stored(id)?.map(|stored| Ok((stored.revision, read(&*stored.view)?))).transpose()
    }

    /// Returns the applied state of an epoch, or `None` if this node has none. For an epoch that
    /// has ended, it is the final state. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn state(&self, namespace: NamespaceId, epoch: Epoch) -> Result<Option<State>, StoreError> {
        let state = get::<State>(&*self.store, &state_key(namespace))?;
        Ok(state.filter(|state| state.applied.epoch == epoch))
    }

    /// Returns a summary of the exactly-once table, or `None` if this node has never had one.
    /// Members with equal summaries decide equally about every retry. Reads the whole table.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn answers(&self, namespace: NamespaceId) -> Result<Option<Answers>, StoreError> {
        let snapshot = self.store.snapshot();
        let view: &dyn View = &*snapshot;
        let Some(state) = get::<State>(view, &state_key(namespace))? else { return Ok(None) };
        let mut hash = Xxh3::new();
        for row in machine::answers(view, namespace)? {
            let (key, value) = row?;
            hash.update(&key);
            hash.update(&value);
        }
        Ok(Some(Answers { floor: state.floor, digest: hash.digest128() }))
    }

    /// Looks up a write whose epoch has ended, in the exactly-once table of `epoch`. Reads the
    /// whole table. That is acceptable because few writes have an unknown outcome at the end of an
    /// epoch.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn recall(&self, namespace: NamespaceId, epoch: Epoch, attempt: &WriteId) -> Result<Recall, StoreError> {
        let snapshot = self.store.snapshot();
        let view: &dyn View = &*snapshot;
        let Some(state) = get::<State>(view, &state_key(namespace))? else { return Ok(Recall::Unknown) };
        let over = attempt.epoch < epoch || state.sealed.is_some();
        if state.applied.epoch != epoch || !over {
            return Ok(Recall::Unknown);
        }
        let sessions = match state.sealed {
            Some(_) => self.ended(view, EpochId { namespace, epoch })?,
            None => Arc::new(Sessions::open(view, namespace)?),
        };
        Ok(match sessions.check(attempt, state.floor) {
            Verdict::Fresh => Recall::Never,
            Verdict::Refused(Error::SessionExpired { .. }) => Recall::Forgotten,
            Verdict::Refused(_) => Recall::Unknown,
            Verdict::Ran(position) => {
                let answer = machine::recall(view, namespace, position, attempt)?;
                answer.map_or(Recall::Unknown, |answer| Recall::Ran(Box::new(answer)))
            }
        })
    }

    /// Returns the table of an epoch that has ended. It does not change any more, and many writes
    /// need it at the same time, so it is kept.
    fn ended(&self, view: &dyn View, id: EpochId) -> Result<Arc<Sessions>, StoreError> {
        let mut ended = self.ended.lock();
        match &*ended {
            Some((known, sessions)) if *known == id => Ok(sessions.clone()),
            _ => {
                let sessions = Arc::new(Sessions::open(view, id.namespace)?);
                *ended = Some((id, sessions.clone()));
                Ok(sessions)
            }
        }
    }

    /// Returns the store, which both engines share.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn duet_store::Store> {
        &self.store
    }

    /// Counts the rows of typed values that wait for their sweep, in either mode. See [`duet_typed::hidden`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn hidden(&self, namespace: NamespaceId) -> Result<duet_proto::Hidden, StoreError> {
        Ok(duet_typed::hidden(&*self.store.snapshot(), namespace)?)
    }

    /// Returns the size that a namespace's table has stored last, in either mode.
    #[must_use]
    pub fn stored_size(&self, namespace: NamespaceId) -> Option<u64> {
        duet_store::stored_size(&*self.store, namespace).ok().flatten()
    }

    /// Reads all records of a namespace, in either mode, which takes long. See [`duet_store::recount`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn recount(&self, namespace: NamespaceId) -> Result<[duet_proto::Amount; 2], StoreError> {
        duet_store::recount(&*self.store.snapshot(), namespace)
    }

    /// Returns all live records of a namespace and their position, without the catalog's audit log. The position is 0 if there is no
    /// replica. Use this only for small namespaces like the catalog. Does not wait for the driver.
    ///
    /// # Errors
    /// If the store cannot be read, or a record is damaged.
    pub fn records(&self, namespace: NamespaceId) -> Result<(u64, Vec<(Bytes, Record)>), StoreError> {
        let snapshot = self.store.snapshot();
        let view: &dyn View = &*snapshot;
        let Some(state) = get::<State>(view, &state_key(namespace))? else { return Ok((0, Vec::new())) };
        let (from, to) = layout::prefix_range(layout::namespace_prefix(namespace));
        let to = if namespace == NamespaceId::SYSTEM {
            layout::data_key(namespace, duet_proto::audit::PREFIX.as_bytes())
        } else {
            to
        };
        let mut records = Vec::new();
        for row in view.scan(Family::Data, &from, Some(&to))? {
            let (row, bytes) = row?;
            let (_, key) = layout::split_data_key(&row)?;
            let record = Record::decode(&key, bytes).map_err(|e| StoreError::corrupt(e.to_string()))?;
            if record.live().is_some() {
                records.push((key, record));
            }
        }
        Ok((state.applied.index, records))
    }
}
