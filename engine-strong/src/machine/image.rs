//! The state of a machine for the file of a snapshot, and a new machine from such a file.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use duet_proto::{
    Epoch, EpochId, Error, History, KeyRange, LeaseId, Level, NamespaceId, NamespaceName, NodeId, Stamp, Summary,
    snapshot::{AnswerPosition, Row, SavedAnswer, SavedTimeline},
};
use duet_store::{Batch, Family, Overlay, StoreError, Table, View, layout};

pub use super::history::changes_from;
use super::{
    Committed, Machine, MachineContext, MachineError, Position, Seal, State, Timeline,
    history::{Replaced, gaps, put_replaced},
    leases::{BARRED, Lease, Leases, ending},
    rows::{answer_key, gaps_key, get, lease_key, leased_key, leased_row, put, state_key, timeline_key},
    sessions::{self, Remembered},
};
use crate::log::{FOUNDED, entries_after, stored_conf};

/// The weight of the largest answer in a file. That is about a megabyte.
const SAVED_WEIGHT: usize = 1024;

/// A replica without its stored records and its history.
#[derive(Debug)]
pub struct Image {
    /// The state.
    pub state: State,
    /// The revisions.
    pub timeline: SavedTimeline,
    /// The time of each lease, in milliseconds.
    pub leases: BTreeMap<LeaseId, u64>,
    /// The records that differ from the stored ones.
    pub unwritten: Overlay,
    /// The answers after the stored ones.
    pub unwritten_answers: Vec<SavedAnswer>,
}

impl Image {
    /// Returns the applied state of an epoch, if the view has it.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn applied(view: &dyn View, id: EpochId, with_history: bool) -> Result<Option<Image>, StoreError> {
        let Some(state) = state_of(view, id)? else { return Ok(None) };
        let timeline: Option<Timeline> = get(view, &timeline_key(id.namespace))?;
        let mut image = Image::new(state, timeline, &Leases::open(view, id.namespace, false)?, Overlay::new());
        if let Some(timeline) = timeline.filter(|timeline| with_history && timeline.history.is_some()) {
            image.timeline.history_from = Some(timeline.compacted);
            image.timeline.gaps =
                gaps(view, id.namespace)?.into_iter().filter(|(_, to)| *to > timeline.compacted).collect();
        }
        Ok(Some(image))
    }

    /// Returns the state after all entries in the log of a stopped replica. Some of them may never have been committed.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn replayed(
        view: &dyn View,
        id: EpochId,
        name: &NamespaceName,
        node: NodeId,
    ) -> Result<Option<Image>, MachineError> {
        // A retired group leaves its state behind.
        if state_of(view, id)?.is_none() || stored_conf(view, id).is_err() {
            return Ok(None);
        }
        let group = MachineContext { namespace: id.namespace, epoch: id.epoch, name: name.clone(), node };
        let Some(mut machine) = Machine::open(view, group)? else { return Ok(None) };
        for entry in entries_after(view, id, machine.applied())? {
            machine.apply(
                view,
                [Committed::decode(&entry?, Level::NEWEST)
                    .map_err(|error| StoreError::corrupt(error.to_string()))?],
            )?;
        }
        let unwritten = machine.table.changes(&KeyRange::all());
        let answers = machine.changes.answers.into_iter().flat_map(|(entry, answers)| keyed(entry, answers));
        let image = Image::new(machine.state, machine.timeline, &machine.leases, unwritten);
        Ok(Some(Image { unwritten_answers: answers.collect(), ..image }))
    }

    /// Returns the keys of all values that may have a lease.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn expiring_keys<'a>(
        &'a self,
        view: &'a dyn View,
        namespace: NamespaceId,
    ) -> Result<impl Iterator<Item = Result<Bytes, StoreError>> + 'a, StoreError> {
        let with_deadline = duet_store::expiring_keys(view, namespace)?;

        let from = leased_key(namespace, LeaseId(0), &[]);
        let to = layout::after_prefix(&leased_key(namespace, LeaseId(u64::MAX), &[]));
        let leased = view.scan(Family::Namespace, &from, Some(&to))?;
        let leased = leased.map(move |row| row.map(|(row, _)| row.slice(from.len().min(row.len())..)));
        Ok(with_deadline.chain(leased).chain(self.unwritten.keys().cloned().map(Ok)))
    }

    fn new(state: State, timeline: Option<Timeline>, leases: &Leases, unwritten: Overlay) -> Image {
        let Timeline { revision, begin, .. } = timeline.unwrap_or(Timeline::after(0));
        Image {
            state,
            timeline: SavedTimeline { revision, begin, ..SavedTimeline::default() },
            leases: leases.iter().map(|(id, ttl_ms, _)| (id, ttl_ms)).collect(),
            unwritten,
            unwritten_answers: Vec::new(),
        }
    }
}

/// Returns the answers to writes with an idempotency key. Clients that number their writes notice a restore, and need none.
///
/// # Errors
/// If the store cannot be read.
pub fn answers_from(
    view: &dyn View,
    namespace: NamespaceId,
    first: AnswerPosition,
) -> Result<impl Iterator<Item = Result<SavedAnswer, StoreError>>, StoreError> {
    let from = answer_key(namespace, &Position { epoch: first.epoch, index: first.index }.to_bytes());
    let to = layout::after_prefix(&answer_key(namespace, &[]));
    let rows = view.scan(Family::Namespace, &from, Some(&to))?;
    Ok(rows.flat_map(move |row| match row.and_then(|(key, value)| sessions::decode(&key, &value)) {
        Ok((entry, answers)) => keyed(entry, answers).filter(|answer| answer.position >= first).map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }))
}

fn keyed(Position { epoch, index }: Position, answers: Vec<Remembered>) -> impl Iterator<Item = SavedAnswer> {
    // A client with keys never reports that it has an answer.
    let keyed = answers.into_iter().filter(|answer| answer.answered_below == 0);
    keyed.zip(0..).map(move |(Remembered { session, sequence, answer, owner, .. }, number)| {
        let result = match sessions::weight(&answer) {
            ..=SAVED_WEIGHT => answer,
            _ => Err(Error::OutcomeUnknown { why: "it has run, but its answer was too large for a snapshot".into() }),
        };
        let session = owner.unwrap_or(session);
        SavedAnswer { position: AnswerPosition { epoch, index, number }, session, sequence, result }
    })
}

/// Adds the next rows of a file to a namespace that has no replica yet, in either mode. All members begin with the same data, so
/// they need no tombstones. Leases count as renewed at `time_ms`, and with `bars_leases` for the last time.
///
/// # Errors
/// If the store cannot be read.
pub fn load(
    view: &dyn View,
    namespace: NamespaceId,
    summary: &mut Summary,
    rows: Vec<Row>,
    time_ms: u64,
    bars_leases: bool,
) -> Result<Batch, StoreError> {
    let mut table = Table::open(view, namespace, summary)?;
    let mut history = BTreeMap::new();
    let mut answers = BTreeMap::<_, Vec<Remembered>>::new();
    let mut batch = Batch::new();
    for row in rows {
        match row {
            Row::Record(_, record) if record.live().is_none() => {}
            Row::Record(key, mut record) => {
                if bars_leases && let Some(expiry) = record.body.attributes().expiry {
                    record = ending(&record, expiry.barred());
                }
                leased_row(namespace, &key, &record).into_iter().for_each(|row| table.set_row(row, true));
                table.replace(summary, key, None, Some(record));
            }
            Row::Lease { id, ttl_ms } => {
                let renewed = if bars_leases { BARRED } else { FOUNDED.index };
                put(&mut batch, lease_key(namespace, id), &Lease { ttl_ms, renewed, renewed_ms: time_ms });
            }
            Row::Change { revision, key, stamp, expired, old } => {
                drop(history.insert((revision, key), Replaced { old, stamp, expired }))
            }
            Row::Answer(saved) => {
                let SavedAnswer { position: AnswerPosition { epoch, index, .. }, session, sequence, result } = *saved;
                let row = match answers.entry(answer_key(namespace, &Position { epoch, index }.to_bytes())) {
                    Entry::Occupied(row) => row.into_mut(),
                    // The block before may have ended within this entry.
                    Entry::Vacant(row) => {
                        let stored = sessions::get_row(view, row.key())?;
                        row.insert(stored)
                    }
                };
                row.push(Remembered { session, sequence, answered_below: 0, answer: result, owner: None });
            }
        }
    }
    for (key, row) in answers {
        sessions::put_row(&mut batch, key, &row);
    }
    table.write(summary, &mut batch);
    put_replaced(&mut batch, namespace, &history);
    Ok(batch)
}

/// Completes the loaded rows of a strong namespace. A new group of this epoch then begins with them, at `revision`.
///
/// # Errors
/// If the store cannot be read.
pub fn prepare(
    view: &dyn View,
    id: EpochId,
    last: Stamp,
    summary: Summary,
    saved: &SavedTimeline,
    history: Option<History>,
    revision: u64,
) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    let first = saved.history_from.unwrap_or(revision);
    let applied = Position { epoch: id.epoch, index: FOUNDED.index };
    let mut state = State { applied, term: FOUNDED.term, last, summary, ..State::empty(id.epoch) };
    if has_answers(view, id.namespace)? {
        // Answers below the floor expire.
        state.floor = Position::default();
    }
    put(&mut batch, state_key(id.namespace), &state);
    put(
        &mut batch,
        timeline_key(id.namespace),
        &Timeline { revision, begin: saved.begin.min(revision), history, compacted: first, stored_from: first },
    );
    put(&mut batch, gaps_key(id.namespace), &[&saved.gaps[..], &[(saved.revision, revision)]].concat());
    Ok(batch)
}

/// Completes the loaded rows of an eventual namespace. Its answers become those of a strong epoch that has just ended, so the next
/// one continues them.
///
/// # Errors
/// If the store cannot be read.
pub fn prepare_eventual(view: &dyn View, id: EpochId) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    if has_answers(view, id.namespace)? {
        let before = State::empty(Epoch(id.epoch.0.saturating_sub(1)));
        let sealed = Some(Seal { next: id.epoch, index: 0 });
        put(&mut batch, state_key(id.namespace), &State { sealed, floor: Position::default(), ..before });
    }
    Ok(batch)
}

fn has_answers(view: &dyn View, namespace: NamespaceId) -> Result<bool, StoreError> {
    Ok(answers_from(view, namespace, AnswerPosition::default())?.next().transpose()?.is_some())
}

/// Returns whether [`prepare`] has written the state with which a new group begins.
pub(crate) fn is_prepared(view: &dyn View, id: EpochId) -> Result<bool, StoreError> {
    Ok(view.get(Family::Namespace, &gaps_key(id.namespace))?.is_some() && state_of(view, id)?.is_some())
}

fn state_of(view: &dyn View, id: EpochId) -> Result<Option<State>, StoreError> {
    Ok(get::<State>(view, &state_key(id.namespace))?.filter(|state| state.applied.epoch == id.epoch))
}
