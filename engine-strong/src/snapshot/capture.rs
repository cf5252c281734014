//! The sender of a snapshot: cuts a store snapshot into chunks.

use std::sync::Arc;

use bytes::Bytes;
use duet_proto::{Epoch, NamespaceId, Record, next_key};
use duet_store::{RowRange, Snapshot, Store, stored_size};

use super::{Body, CHUNK_BYTES, Chunk, Header, Part, Point, Section, SnapshotError, SnapshotId};
use crate::machine::{State, get, state_key};

/// Cuts a snapshot into chunks on demand. Its memory does not grow with the snapshot.
pub struct Capture {
    snapshot: Arc<dyn Snapshot>,
    header: Header,
    next: Point,
    /// The size of all rows, roughly.
    size: u64,
    /// The number of chunks that were cut at least once, and their size.
    cut: (u32, u64),
}

/// The progress of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    /// An estimate of the bytes that follow.
    pub(crate) left: u64,
}

/// The size of an encoded record beside its key and its value, roughly.
const RECORD_BYTES: u64 = 32;

impl Capture {
    /// Captures the state of a group. `host` contains the members as of the same store snapshot.
    ///
    /// # Errors
    /// If there is no state of that epoch, or it cannot be read.
    pub fn new(
        snapshot: Arc<dyn Snapshot>,
        namespace: NamespaceId,
        epoch: Epoch,
        host: Bytes,
    ) -> Result<Capture, SnapshotError> {
        let state: State = get(&*snapshot, &state_key(namespace))?.ok_or(SnapshotError::Nothing)?;
        if state.applied.epoch != epoch {
            return Err(SnapshotError::Nothing);
        }
        let id = SnapshotId { namespace, epoch, index: state.applied.index, term: state.term };
        let size = stored_size(&*snapshot, namespace).ok().flatten().unwrap_or(0) + state.summary.keys * RECORD_BYTES;
        Ok(Capture { snapshot, header: Header { id, state, host }, next: Point::START, size, cut: (0, 0) })
    }

    /// Adds the history to the expected size. Only the store's tables know its size.
    pub(crate) fn expect_history(&mut self, store: &dyn Store) {
        self.size += store.table_bytes(&Section::Extra.range(self.header.id.namespace, &[])).unwrap_or(0);
    }

    /// Returns the progress.
    pub(crate) fn sent(&self) -> Sent {
        let (_, bytes) = self.cut;
        Sent { bytes, left: self.size.saturating_sub(bytes).max(bytes / 100) }
    }

    /// Returns the header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Continues at the point that the receiver requests.
    ///
    /// # Errors
    /// If the receiver wants another snapshot.
    pub fn seek(&mut self, id: SnapshotId, point: Point) -> Result<(), SnapshotError> {
        if id != self.header.id {
            return Err(SnapshotError::Other { expected: self.header.id, found: id });
        }
        self.next = point;
        Ok(())
    }

    /// Returns the next chunk and its number, or `None` after the last one.
    ///
    /// # Errors
    /// If the store cannot be read or a record is damaged. Snapshots must then come from another
    /// replica.
    pub fn next_chunk(&mut self) -> Result<Option<(u32, Bytes)>, SnapshotError> {
        let number = self.next.number;
        let (body, part) = match self.next.part.clone() {
            Part::Header => (Body::Header(self.header.clone()), Part::first(Section::Records)),
            Part::Rows { section, after } => self.rows(section, after)?,
            Part::End if self.has_extra()? => self.rows(Section::Extra, None)?,
            Part::End => (Body::End, Part::Done),
            Part::Done => return Ok(None),
        };
        // Nothing follows the extra rows. A request for the end would begin them again.
        let is_last = matches!(body, Body::Rows { section: Section::Extra, more: false, .. });
        self.next = Point { number: number.saturating_add(1), part: if is_last { Part::Done } else { part } };
        let chunk = Chunk { id: self.header.id, number, body }.encode();
        let (chunks, bytes) = self.cut;
        if number >= chunks {
            self.cut = (self.next.number, bytes + chunk.len() as u64);
        }
        Ok(Some((number, chunk)))
    }

    /// Returns the rows that the next chunks will have, up to the end of their section.
    pub(crate) fn upcoming_rows(&self) -> Option<RowRange> {
        let Part::Rows { section, after } = &self.next.part else { return None };
        Some(self.rows_after(*section, after.as_deref()))
    }

    fn rows_after(&self, section: Section, last: Option<&[u8]>) -> RowRange {
        section.range(self.header.id.namespace, &last.map(next_key).unwrap_or_default())
    }

    fn has_extra(&self) -> Result<bool, SnapshotError> {
        let (family, from, to) = Section::Extra.range(self.header.id.namespace, &[]);
        Ok(self.snapshot.scan(family, &from, Some(&to))?.next().transpose()?.is_some())
    }

    /// Returns as many rows as fit into a chunk, and the part after them.
    fn rows(&self, section: Section, last: Option<Bytes>) -> Result<(Body, Part), SnapshotError> {
        let (family, from, to) = self.rows_after(section, last.as_deref());
        let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
        let mut size = 0;
        for row in self.snapshot.scan(family, &from, Some(&to))? {
            let (row, value) = row?;
            let (key, value) = section.split(&row, value)?;
            size += key.len() + value.len();
            if let Some((last, _)) = rows.last().filter(|_| size > CHUNK_BYTES.get()) {
                let after = Some(last.clone());
                return Ok((Body::Rows { section, more: true, rows }, Part::Rows { section, after }));
            }
            if section == Section::Records {
                // Do not send damaged records.
                Record::decode(&key, value.clone())
                    .map_err(|error| SnapshotError::Record { key: key.clone(), error })?;
            }
            rows.push((key, value));
        }
        Ok((Body::Rows { section, more: false, rows }, section.end()))
    }
}

impl Part {
    /// Returns the beginning of a section.
    pub(super) fn first(section: Section) -> Part {
        Part::Rows { section, after: None }
    }

    /// Returns whether this part comes later in a snapshot than `other`.
    pub(crate) fn is_after(&self, other: &Part) -> bool {
        self.order() > other.order()
    }

    fn order(&self) -> (u8, Option<&Bytes>) {
        match self {
            Part::Header => (0, None),
            Part::Rows { section: Section::Records, after } => (1, after.as_ref()),
            Part::Rows { section: Section::Answers, after } => (2, after.as_ref()),
            Part::End => (3, None),
            Part::Rows { section: Section::Extra, after } => (4, after.as_ref()),
            Part::Done => (5, None),
        }
    }
}

impl Section {
    /// Returns the part after the last row of the section.
    pub(super) fn end(self) -> Part {
        match self {
            Section::Records => Part::first(Section::Answers),
            Section::Answers | Section::Extra => Part::End,
        }
    }
}
