//! The receiver of a snapshot: stages the chunks, then moves the rows into place.

use bytes::Bytes;
use duet_proto::{NamespaceId, Record, Summary, next_key, portion::Portion};
use duet_store::{Batch, Family, StoreError, View, exact_size, layout, live_size, put_size};
use serde::{Deserialize, Serialize};

use super::{Body, Chunk, Header, Part, Point, Section, SnapshotError, SnapshotId};
use crate::machine::{
    MachineContext, Position, answer_key, answer_position, clear, decode_row, extra_range, get, in_place_key,
    install_key, leased_row, put, staging, state_key,
};

/// Bytes of keys and values that one step of the move copies.
const MOVE_BYTES: Portion = Portion::new("installed bytes", if cfg!(test) { 400 } else { 256 << 10 }, 100);

/// The phase of an installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The chunk at this point is next. The old data is still served.
    Receiving(Point),
    /// All chunks have arrived and match the header. The old data is still served.
    Staged,
    /// The rows from this part on must still be moved. The old data is deleted, so nothing can be
    /// served.
    Moving(Part),
}

impl Phase {
    fn name(&self) -> &'static str {
        match self {
            Phase::Receiving(_) => "receiving",
            Phase::Staged => "staged",
            Phase::Moving(_) => "moving",
        }
    }
}

/// The installation of a snapshot. Each step fills a batch, and the batches must be written in
/// order.
///
/// Invariants: the value is equal to the marker row of the last batch. The staged rows are those of
/// all chunks before the next one, and `tally` is their sum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installer {
    header: Header,
    phase: Phase,
    tally: Summary,
    /// Whether the records arrive in their final place. The key of the marker says so.
    #[serde(skip)]
    is_in_place: bool,
    /// The size of the records in `tally`, so that the replica need not read them all again. The stage has a row for it.
    /// `None` if an earlier release has begun the installation.
    #[serde(skip)]
    size: Option<u64>,
}

impl Installer {
    /// Begins an installation with the first chunk. Deletes the staged rows of an earlier one.
    ///
    /// # Errors
    /// If the chunk is not a header of this group.
    pub fn begin(group: &MachineContext, chunk: &[u8], batch: &mut Batch) -> Result<Installer, SnapshotError> {
        let Chunk { id, number, body } = Chunk::decode(chunk)?;
        let Body::Header(header) = body else {
            return Err(SnapshotError::OutOfOrder { expected: 0, found: number });
        };
        let of_group = (id.namespace, id.epoch) == (group.namespace, group.epoch);
        let applied = Position { epoch: id.epoch, index: id.index };
        if number != 0 || header.id != id || !of_group || header.state.applied != applied {
            let what = format!(
                "the header belongs to {id:?}, not to namespace {} in epoch {}",
                group.namespace, group.epoch
            );
            return Err(SnapshotError::Mismatch { what });
        }
        clear(batch, staging(id.namespace));
        Installer::disown_records(id.namespace, batch);
        let phase = Phase::Receiving(Point { number: 1, part: Part::first(Section::Records) });
        let installer = Installer { header, phase, tally: Summary::default(), is_in_place: false, size: Some(0) };
        installer.mark(batch);
        Ok(installer)
    }

    /// Lets a new installation write its records in place, unless the namespace has other data than that of an earlier attempt.
    /// `batch` is that of [`Installer::begin`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn try_in_place(&mut self, view: &dyn View, batch: &mut Batch) -> Result<(), StoreError> {
        let live = self.header.id.namespace;
        let (family, from, to) = Section::Records.range(live, &[]);
        let has_row = |key: Bytes| view.get(Family::Namespace, &key).map(|row| row.is_some());
        let has_records = view.scan(family, &from, Some(&to))?.next().is_some();
        if has_row(state_key(live))? || has_records && !has_row(in_place_key(live))? {
            return Ok(());
        }
        clear(batch, live);
        batch.delete(Family::Namespace, install_key(live));
        self.is_in_place = true;
        self.mark(batch);
        Ok(())
    }

    /// Ends the claim of an installation to the records in place. Without this, it could delete those of a later epoch.
    pub(crate) fn disown_records(namespace: NamespaceId, batch: &mut Batch) {
        batch.delete(Family::Namespace, in_place_key(namespace));
    }

    /// Returns the installation that the end of the process interrupted. In the phase
    /// [`Phase::Moving`] it must be [completed](Installer::advance) before the machine is opened.
    ///
    /// # Errors
    /// If the marker cannot be read.
    pub fn resume(view: &dyn View, namespace: NamespaceId) -> Result<Option<Installer>, StoreError> {
        let Some(installer) = Installer::read_marker(view, namespace)? else { return Ok(None) };
        Ok(Some(Installer { size: exact_size(view, staging(namespace), &installer.tally)?, ..installer }))
    }

    fn read_marker(view: &dyn View, namespace: NamespaceId) -> Result<Option<Installer>, StoreError> {
        if view.get(Family::Namespace, &state_key(namespace))?.is_none()
            && let Some(installer) = get::<Installer>(view, &in_place_key(namespace))?
        {
            return Ok(Some(Installer { is_in_place: true, ..installer }));
        }
        get(view, &install_key(namespace))
    }

    /// Returns the id of the snapshot.
    #[must_use]
    pub fn id(&self) -> SnapshotId {
        self.header.id
    }

    /// Returns the header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the phase.
    #[must_use]
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Stages a chunk.
    ///
    /// # Errors
    /// An error changes neither the installation nor `batch`. After [`SnapshotError::Damaged`],
    /// [`Other`](SnapshotError::Other) and [`OutOfOrder`](SnapshotError::OutOfOrder), the right
    /// chunk may still arrive. After [`Record`](SnapshotError::Record) and
    /// [`Mismatch`](SnapshotError::Mismatch), [abandon](Installer::abandon) the installation.
    pub fn accept(&mut self, chunk: &[u8], batch: &mut Batch) -> Result<&Phase, SnapshotError> {
        let Chunk { id, number, body } = Chunk::decode(chunk)?;
        if id != self.header.id {
            return Err(SnapshotError::Other { expected: self.header.id, found: id });
        }
        let Phase::Receiving(wanted) = &self.phase else {
            return Err(SnapshotError::Phase { phase: self.phase.name() });
        };
        if number != wanted.number {
            return Err(SnapshotError::OutOfOrder { expected: wanted.number, found: number });
        }
        let mut lists = Batch::new();
        let (phase, (tally, added_bytes), rows) = match (body, &wanted.part) {
            (Body::Rows { section, more, rows }, part) if part.continues(section) && (!more || !rows.is_empty()) => {
                let after = if let Part::Rows { after, .. } = part { after.as_ref() } else { None };
                let counted = self.check(section, after, &rows, &mut lists)?;
                let receiving = |part| Phase::Receiving(Point { number: number + 1, part });
                let phase = match rows.last().filter(|_| more) {
                    Some((last, _)) => receiving(Part::Rows { section, after: Some(last.clone()) }),
                    // No rows follow the extra rows, so the end is not needed.
                    None if section == Section::Extra => self.adds_up().map(|()| Phase::Staged)?,
                    None => receiving(section.end()),
                };
                (phase, counted, Some((section, rows)))
            }
            (Body::End, Part::End) => {
                self.adds_up()?;
                (Phase::Staged, (self.tally, 0), None)
            }
            (_, part) => {
                return Err(SnapshotError::Mismatch {
                    what: format!("chunk {number} does not match the expected part {part:?}"),
                });
            }
        };
        self.phase = phase;
        self.tally = tally;
        self.size = self.size.map(|size| size + added_bytes);
        if let Some((section, rows)) = rows {
            let is_final = self.is_in_place && section == Section::Records;
            let namespace = if is_final { id.namespace } else { staging(id.namespace) };
            for (key, value) in rows {
                put_row(batch, namespace, section, &key, value);
            }
        }
        batch.append(lists);
        self.mark(batch);
        Ok(&self.phase)
    }

    /// Moves some rows into place. Returns true with the last batch, which writes the new state and
    /// deletes the marker and the stage. The caller adds its own rows to that batch, and must sync
    /// it before it reports the installation.
    ///
    /// # Errors
    /// If chunks are missing, or the stage cannot be read.
    pub fn advance(&mut self, view: &dyn View, batch: &mut Batch) -> Result<bool, SnapshotError> {
        let live = self.header.id.namespace;
        let part = match &self.phase {
            Phase::Receiving(_) => return Err(SnapshotError::Phase { phase: self.phase.name() }),
            Phase::Staged if self.is_in_place => {
                self.is_in_place = false;
                Installer::disown_records(live, batch);
                Section::Records.end()
            }
            Phase::Staged => {
                batch.delete(Family::Namespace, state_key(live));
                clear(batch, live);
                Part::first(Section::Records)
            }
            Phase::Moving(part) => part.clone(),
        };
        let part = match part {
            Part::Rows { section, after } => self.move_rows(view, section, after, batch)?,
            other => other,
        };
        let done = part == Part::End;
        self.phase = Phase::Moving(part);
        if done {
            put(batch, state_key(live), &self.header.state);
            self.note_size(live, batch);
            self.clean(batch);
        } else {
            self.mark(batch);
        }
        Ok(done)
    }

    /// Deletes the rows that have arrived. The old data stays.
    ///
    /// # Errors
    /// If the move has begun, because the old data is already deleted.
    pub fn abandon(self, batch: &mut Batch) -> Result<(), SnapshotError> {
        if let Phase::Moving(_) = self.phase {
            return Err(SnapshotError::Phase { phase: self.phase.name() });
        }
        if self.is_in_place {
            clear(batch, self.header.id.namespace);
            Installer::disown_records(self.header.id.namespace, batch);
        }
        self.clean(batch);
        Ok(())
    }

    fn move_rows(
        &self,
        view: &dyn View,
        section: Section,
        last: Option<Bytes>,
        batch: &mut Batch,
    ) -> Result<Part, SnapshotError> {
        let live = self.header.id.namespace;
        let staged = staging(self.header.id.namespace);
        let first = last.as_deref().map(next_key).unwrap_or_default();
        let (family, from, to) = section.range(staged, &first);
        let mut size = 0;
        for row in view.scan(family, &from, Some(&to))? {
            let (row, value) = row?;
            let (key, value) = section.split(&row, value)?;
            size += key.len() + value.len();
            if section == Section::Records {
                let record = Record::decode(&key, value.clone())
                    .map_err(|error| SnapshotError::Record { key: key.clone(), error })?;
                list_record(batch, live, &key, &record);
            }
            put_row(batch, live, section, &key, value);
            if size >= MOVE_BYTES.get() {
                return Ok(Part::Rows { section, after: Some(key) });
            }
        }
        // On the disk, all extra rows are there, or none.
        Ok(if section == Section::Answers { Part::first(Section::Extra) } else { section.end() })
    }

    /// Checks the rows that follow the key `before`. Returns the tally with them, and the size that they add.
    /// Records in place are added to `lists`.
    fn check(
        &self,
        section: Section,
        before: Option<&Bytes>,
        rows: &[(Bytes, Bytes)],
        lists: &mut Batch,
    ) -> Result<(Summary, u64), SnapshotError> {
        let mut added_bytes = 0;
        let mut tally = self.tally;
        let mut before = before;
        for (key, value) in rows {
            if key.is_empty() || before.is_some_and(|before| before >= key) {
                return Err(SnapshotError::Mismatch { what: format!("key {} is out of order", key.escape_ascii()) });
            }
            before = Some(key);
            match section {
                Section::Records => {
                    let record = Record::decode(key, value.clone())
                        .map_err(|error| SnapshotError::Record { key: key.clone(), error })?;
                    tally.replace(key, None, Some(&record));
                    added_bytes += live_size(key, Some(&record));
                    if self.is_in_place {
                        list_record(lists, self.header.id.namespace, key, &record);
                    }
                }
                Section::Extra => {
                    let (from, to) = extra_range(self.header.id.namespace);
                    if !(from[8..] <= key[..] && key[..] < to[8..]) {
                        return Err(SnapshotError::Mismatch { what: "a row of another kind has arrived".into() });
                    }
                }
                Section::Answers => {
                    let in_place = Position::from_bytes(key).is_some_and(|at| at <= self.header.state.applied);
                    if !in_place || decode_row(value).is_err() {
                        return Err(SnapshotError::Mismatch { what: "a stored answer cannot be read".into() });
                    }
                }
            }
        }
        Ok((tally, added_bytes))
    }

    fn adds_up(&self) -> Result<(), SnapshotError> {
        let expected = self.header.state.summary;
        if self.tally == expected {
            return Ok(());
        }
        Err(SnapshotError::Mismatch { what: format!("{:?} arrived instead of {expected:?}", self.tally) })
    }

    fn mark(&self, batch: &mut Batch) {
        let key = if self.is_in_place { in_place_key } else { install_key };
        put(batch, key(self.header.id.namespace), self);
        self.note_size(staging(self.header.id.namespace), batch);
    }

    fn note_size(&self, namespace: NamespaceId, batch: &mut Batch) {
        if let Some(bytes) = self.size {
            put_size(batch, namespace, &self.tally, bytes);
        }
    }

    fn clean(&self, batch: &mut Batch) {
        let namespace = self.header.id.namespace;
        batch.delete(Family::Namespace, install_key(namespace));
        clear(batch, staging(namespace));
    }
}

/// Adds a record to the lists of tombstones, deadlines and leased keys.
fn list_record(batch: &mut Batch, namespace: NamespaceId, key: &Bytes, record: &Record) {
    for row in layout::lists(namespace, key, record).chain(leased_row(namespace, key, record)) {
        batch.put(Family::Namespace, row, Bytes::new());
    }
}

fn put_row(batch: &mut Batch, namespace: NamespaceId, section: Section, key: &[u8], value: Bytes) {
    match section {
        Section::Records => batch.put(Family::Data, layout::data_key(namespace, key), value),
        Section::Answers => {
            let row = answer_key(namespace, key);
            let value = layout::guard(&row, &value);
            batch.put(Family::Namespace, row, value);
        }
        Section::Extra => {
            let row = layout::data_key(namespace, key);
            let value = layout::guard(&row, &value);
            batch.put(Family::Namespace, row, value);
        }
    }
}

impl Part {
    /// Returns whether rows of `section` may arrive at this part.
    fn continues(&self, section: Section) -> bool {
        match self {
            Part::Rows { section: expected, .. } => section == *expected,
            // Only the sender knows whether there are extra rows.
            Part::End => section == Section::Extra,
            Part::Header | Part::Done => false,
        }
    }
}

impl Section {
    /// Returns the range of the rows in `namespace`, from the key `first` on.
    pub(super) fn range(self, namespace: NamespaceId, first: &[u8]) -> (Family, Bytes, Bytes) {
        match self {
            Section::Records => {
                let to = layout::after_prefix(&layout::namespace_prefix(namespace));
                (Family::Data, layout::data_key(namespace, first), to)
            }
            Section::Answers => {
                let to = layout::after_prefix(&answer_key(namespace, &[]));
                (Family::Namespace, answer_key(namespace, first), to)
            }
            Section::Extra => {
                let (from, to) = extra_range(namespace);
                (Family::Namespace, from.max(layout::data_key(namespace, first)), to)
            }
        }
    }

    /// Returns the key and the value of a row as a chunk contains them: without the namespace and
    /// the store's checksum.
    pub(super) fn split(self, row: &Bytes, value: Bytes) -> Result<(Bytes, Bytes), StoreError> {
        match self {
            Section::Records => Ok((layout::split_data_key(row)?.1, value)),
            Section::Answers => Ok((answer_position(row)?, layout::unguard(row, &value)?)),
            Section::Extra => Ok((layout::split_data_key(row)?.1, layout::unguard(row, &value)?)),
        }
    }
}
