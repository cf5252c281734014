//! The source of rows.

use bytes::Bytes;
use duet_proto::{Epoch, Error, KeyRange, NamespaceId, Record, RecordError, limits};
use duet_store::{
    Count, Counts, Overlay, ReadError, Records, StoreError, Table, View, count_first, read_record, records,
    records_reverse,
};

/// The reason why an operation has ended without changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The client gets this answer.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The record of this key is damaged.
    #[error("the record of key {} is damaged: {}", .0.escape_ascii(), .1)]
    Damaged(Bytes, RecordError),
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> StoreError {
        match fault {
            Fault::Store(error) => error,
            fault => StoreError::corrupt(fault.to_string()),
        }
    }
}

/// Keys and records, in the order of the keys.
pub type RowIter<'a> = Box<dyn Iterator<Item = Result<(Bytes, Record), Fault>> + 'a>;

/// The records of a namespace at one moment, including tombstones.
pub trait Rows {
    /// Returns the record of a key.
    ///
    /// # Errors
    /// If it cannot be read.
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault>;

    /// Returns the records of a range.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault>;

    /// Returns the records of a range, the last key first.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault>;

    /// Returns `true` if a range certainly has no record. It is cheap for a range that is asked for again.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn is_gap(&self, _range: &KeyRange) -> Result<bool, Fault> {
        Ok(false)
    }

    /// Returns the keys that may have a row of an element or a TTL, in order, if this is cheap for a prefix that is asked for again.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn keys_of(&self, _prefix: &Bytes) -> Result<Option<Vec<Bytes>>, Fault> {
        Ok(None)
    }

    /// Counts the live records among the first records of a range. Large values may end the count earlier.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn count_first(&self, range: &KeyRange, most: u64) -> Result<Count, Fault> {
        count_by_reading(self.range(range)?, most)
    }

    /// Returns the counts that earlier readers have left, if the rows in a range are exactly those of the store.
    fn counts(&self, _range: &KeyRange) -> Option<(Counts, NamespaceId)> {
        None
    }

    /// Returns the table whose present rows these are, if there is one.
    fn table(&self) -> Option<&Table> {
        None
    }

    /// Returns the keys in a range that the current transaction has written.
    fn written(&self, _range: &KeyRange) -> Vec<Bytes> {
        Vec::new()
    }
}

/// The records in a store, with the changes that are not written yet.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    view: &'a dyn View,
    namespace: NamespaceId,
    table: Option<&'a Table>,
    transaction: Option<&'a Overlay>,
    time_ms: u64,
}

impl<'a> Stored<'a> {
    /// Returns the records in a view.
    #[must_use]
    pub fn new(view: &'a dyn View, namespace: NamespaceId) -> Stored<'a> {
        Stored { view, namespace, table: None, transaction: None, time_ms: 0 }
    }

    /// Returns the records of a table.
    #[must_use]
    pub fn of(view: &'a dyn View, table: &'a Table) -> Stored<'a> {
        Stored { table: Some(table), ..Stored::new(view, table.namespace()) }
    }

    /// Adds the changes of a transaction.
    #[must_use]
    pub fn with(self, transaction: &'a Overlay) -> Stored<'a> {
        Stored { transaction: Some(transaction), ..self }
    }

    /// Ends each record whose deadline has passed at a time, although the store still has it.
    #[must_use]
    pub fn at(self, time_ms: u64) -> Stored<'a> {
        Stored { time_ms, ..self }
    }

    fn own<'r>(&self, range: &'r KeyRange) -> impl Iterator<Item = (&'a Bytes, &'a Option<Record>)> + use<'a, 'r> {
        let changes = self.transaction.into_iter().flat_map(|changes| changes.range(range.start.clone()..));
        changes.take_while(|(key, _)| range.contains(key))
    }

    fn unwritten(&self, range: &KeyRange) -> Overlay {
        let mut over = self.table.map(|table| table.changes(range)).unwrap_or_default();
        over.extend(self.own(range).map(|(key, record)| (key.clone(), record.clone())));
        over
    }

    fn is_as_stored(&self, range: &KeyRange) -> bool {
        self.time_ms == 0 && self.unwritten(range).is_empty()
    }
}

fn count_by_reading(rows: RowIter<'_>, most: u64) -> Result<Count, Fault> {
    let mut count = Count::default();
    let mut loaded = 0;
    for row in rows {
        let (key, record) = row?;
        if count.passed == most || loaded >= limits::RANGE_BYTES {
            return Ok(Count { next: Some(key), ..count });
        }
        count.passed += 1;
        count.found += u64::from(record.live().is_some());
        loaded += record.body.size();
    }
    Ok(count)
}

fn readable(records: Records<'_>, time_ms: u64) -> RowIter<'_> {
    Box::new(records.map(move |found| match found? {
        (key, Ok(record)) => {
            let record = record.at(&key, time_ms);
            Ok((key, record))
        }
        (key, Err(error)) => Err(Fault::Damaged(key, error)),
    }))
}

impl Rows for Stored<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        let found = match (self.transaction.and_then(|changes| changes.get(key)), self.table) {
            (Some(record), _) => Ok(record.clone()),
            (None, Some(table)) => table.get(self.view, key),
            (None, None) => read_record(self.view, self.namespace, key),
        };
        found.map(|record| record.map(|record| record.at(key, self.time_ms))).map_err(|error| match error {
            ReadError::Store(error) => error.into(),
            ReadError::Record(error) => Fault::Damaged(key.clone(), error),
        })
    }

    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(readable(records(self.view, self.namespace, range, self.unwritten(range))?, self.time_ms))
    }

    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(readable(records_reverse(self.view, self.namespace, range, self.unwritten(range))?, self.time_ms))
    }

    fn is_gap(&self, range: &KeyRange) -> Result<bool, Fault> {
        let table = self.table.filter(|_| self.own(range).next().is_none());
        Ok(table.map_or(Ok(false), |table| table.is_gap(self.view, range))?)
    }

    fn keys_of(&self, prefix: &Bytes) -> Result<Option<Vec<Bytes>>, Fault> {
        let first_own = self.transaction.and_then(|changes| changes.range::<Bytes, _>(prefix..).next());
        let table = self.table.filter(|_| first_own.is_none_or(|(key, _)| !key.starts_with(prefix)));
        Ok(table.map_or(Ok(None), |table| table.keys_of(self.view, prefix))?)
    }

    fn count_first(&self, range: &KeyRange, most: u64) -> Result<Count, Fault> {
        if self.is_as_stored(range) {
            return Ok(count_first(self.view, self.namespace, range, most)?);
        }
        count_by_reading(self.range(range)?, most)
    }

    fn counts(&self, range: &KeyRange) -> Option<(Counts, NamespaceId)> {
        self.view.counts().filter(|_| self.is_as_stored(range)).map(|counts| (counts, self.namespace))
    }

    fn table(&self) -> Option<&Table> {
        self.table.filter(|_| self.transaction.is_none())
    }

    fn written(&self, range: &KeyRange) -> Vec<Bytes> {
        self.own(range).filter(|(_, record)| record.is_some()).map(|(key, _)| key.clone()).collect()
    }
}

/// Rows that show each record to a function before a reader gets it.
pub struct Observed<R, F> {
    /// The source.
    pub rows: R,
    /// The function. Its error ends the read.
    pub observe: F,
    /// The epoch of the reader, if the function needs the records of a count only to refuse those of later epochs.
    pub counts_in: Option<Epoch>,
}

impl<R, F: Fn(&Record) -> Result<(), Error>> Observed<R, F> {
    fn observed<'a>(&'a self, rows: RowIter<'a>) -> RowIter<'a> {
        Box::new(rows.map(|row| {
            let (key, record) = row?;
            (self.observe)(&record)?;
            Ok((key, record))
        }))
    }
}

impl<R: Rows, F: Fn(&Record) -> Result<(), Error>> Rows for Observed<R, F> {
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        let record = self.rows.get(key)?;
        record.iter().try_for_each(&self.observe)?;
        Ok(record)
    }

    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(self.observed(self.rows.range(range)?))
    }

    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(self.observed(self.rows.range_reverse(range)?))
    }

    fn counts(&self, range: &KeyRange) -> Option<(Counts, NamespaceId)> {
        let (counts, namespace) = self.rows.counts(range)?;
        Some((counts.checked_for(self.counts_in?), namespace))
    }

    fn written(&self, range: &KeyRange) -> Vec<Bytes> {
        self.rows.written(range)
    }
}
