//! The state of a machine for the file of a snapshot, and a new machine from such a file.

use std::collections::BTreeMap;

use duet_proto::{
    EpochId, History, KeyRange, LeaseId, Level, NamespaceId, NamespaceName, NodeId, Stamp, Summary,
    snapshot::{Row, SavedTimeline},
};
use duet_store::{Batch, Overlay, StoreError, Table, View};

pub use super::history::changes_from;
use super::{
    Committed, Machine, MachineContext, MachineError, Position, State, Timeline,
    history::{Replaced, gaps, put_replaced},
    leases::{Lease, Leases},
    rows::{gaps_key, get, lease_key, leased_row, put, state_key, timeline_key},
};
use crate::log::{FOUNDED, entries_after, stored_conf};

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
        Ok(Some(Image::new(
            machine.state,
            machine.timeline,
            &machine.leases,
            machine.table.changes(&KeyRange::all()),
        )))
    }

    fn new(state: State, timeline: Option<Timeline>, leases: &Leases, unwritten: Overlay) -> Image {
        let Timeline { revision, begin, .. } = timeline.unwrap_or(Timeline::after(0));
        Image {
            state,
            timeline: SavedTimeline { revision, begin, ..SavedTimeline::default() },
            leases: leases.iter().map(|(id, ttl_ms, _)| (id, ttl_ms)).collect(),
            unwritten,
        }
    }
}

/// Adds the next rows of a file to a namespace that has no replica yet, in either mode. All members begin with the same data, so
/// they need no tombstones. Leases count as renewed at `time_ms`.
///
/// # Errors
/// If the store cannot be read.
pub fn load(
    view: &dyn View,
    namespace: NamespaceId,
    summary: &mut Summary,
    rows: Vec<Row>,
    time_ms: u64,
) -> Result<Batch, StoreError> {
    let mut table = Table::open(view, namespace, summary)?;
    let mut history = BTreeMap::new();
    let mut batch = Batch::new();
    for row in rows {
        match row {
            Row::Record(_, record) if record.live().is_none() => {}
            Row::Record(key, record) => {
                leased_row(namespace, &key, &record).into_iter().for_each(|row| table.set_row(row, true));
                table.replace(summary, key, None, Some(record));
            }
            Row::Lease { id, ttl_ms } => put(
                &mut batch,
                lease_key(namespace, id),
                &Lease { ttl_ms, renewed: FOUNDED.index, renewed_ms: time_ms },
            ),
            Row::Change { revision, key, stamp, expired, old } => {
                drop(history.insert((revision, key), Replaced { old, stamp, expired }))
            }
        }
    }
    table.write(summary, &mut batch);
    put_replaced(&mut batch, namespace, &history);
    Ok(batch)
}

/// Completes the loaded rows of a strong namespace. A new group of this epoch then begins with them, at `revision`.
#[must_use]
pub fn prepare(
    id: EpochId,
    last: Stamp,
    summary: Summary,
    saved: &SavedTimeline,
    history: Option<History>,
    revision: u64,
) -> Batch {
    let mut batch = Batch::new();
    let first = saved.history_from.unwrap_or(revision);
    let applied = Position { epoch: id.epoch, index: FOUNDED.index };
    put(
        &mut batch,
        state_key(id.namespace),
        &State { applied, term: FOUNDED.term, last, summary, ..State::empty(id.epoch) },
    );
    put(
        &mut batch,
        timeline_key(id.namespace),
        &Timeline { revision, begin: saved.begin.min(revision), history, compacted: first, stored_from: first },
    );
    put(&mut batch, gaps_key(id.namespace), &[&saved.gaps[..], &[(saved.revision, revision)]].concat());
    batch
}

/// Returns whether a lease comes from a file, and no entry of the log has renewed it. Returns `None` if the view has no state
/// of the epoch.
///
/// # Errors
/// If the store cannot be read.
pub fn is_restored_lease(view: &dyn View, id: EpochId, lease: LeaseId) -> Result<Option<bool>, StoreError> {
    let found: Option<Lease> = get(view, &lease_key(id.namespace, lease))?;
    Ok(state_of(view, id)?.map(|_| found.is_some_and(|found| found.renewed == FOUNDED.index)))
}

/// Returns whether [`prepare`] has written the state with which a new group begins.
pub(crate) fn is_prepared(view: &dyn View, id: EpochId) -> Result<bool, StoreError> {
    Ok(view.get(duet_store::Family::Namespace, &gaps_key(id.namespace))?.is_some() && state_of(view, id)?.is_some())
}

fn state_of(view: &dyn View, id: EpochId) -> Result<Option<State>, StoreError> {
    Ok(get::<State>(view, &state_key(id.namespace))?.filter(|state| state.applied.epoch == id.epoch))
}
