//! Provisional values: those whose TTL was given while the writer did not know the time of the cluster (rule 14).
//!
//! Such a node continues from the last time on its disk, so it is behind by its downtime. The deadline in the record would end the
//! value early by that lag. So a provisional value does not end by itself. Each replica that stores one measures its TTL with the
//! steady clock, and *settles* it: it sends a final deadline in a [settlement](super::settlement).
//!
//! ```text
//!   the node knows the time      it settles at once:  its time + the rest of the TTL
//!   it still does not            it settles in the same way, just before the TTL is over
//! ```
//!
//! A replica counts from the moment at which it has stored the value, and only while it runs.
//! So its deadline can be late, but never early.

use bytes::Bytes;
use duet_proto::{NamespaceId, Record, StampWindow, frame, next_key};
use duet_store::{Family, ReadError, Standing, StoreError, Table, View, layout, layout::ProvisionalRow};

use super::{
    State, Step,
    registers::Unlisted,
    write::{Writer, admit},
};
use crate::marker;

/// Without the time of the cluster, a value is settled this long before its end. The other members then have its deadline in time.
const LEAD_MS: u64 = 250;
/// A crash loses at most this much of the uptime.
const SAVE_MS: u64 = 2000;
/// A step settles values with the size of this many chunks.
const CHUNKS_PER_STEP: usize = 16;

/// The list of a replica's provisional values, in the order of their ends.
#[derive(Debug, Default)]
pub(super) struct ProvisionalValues {
    /// The first row, unless the list is empty.
    first: Option<ProvisionalRow>,
    /// The uptime on the disk.
    saved_ms: u64,
    /// The [steady time](super::Cx::now_ms) at which it was saved, or that of the first step.
    saved_at_ms: Option<u64>,
    /// Whether more values are due than the last step has settled.
    pub(super) has_backlog: bool,
}

impl ProvisionalValues {
    /// Reads the list. The uptime continues from its value on the disk.
    pub(super) fn open(table: &Table, view: &dyn View) -> Result<ProvisionalValues, StoreError> {
        let namespace = table.namespace();
        let first = first_from(table, view, &layout::provisional_prefix(namespace))?;
        let saved_ms = if first.is_some() { read_uptime(view, namespace)? } else { 0 };
        Ok(ProvisionalValues { first, saved_ms, saved_at_ms: None, has_backlog: false })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns whether the replica has values that it will have to settle.
    pub(super) fn are_open(&self, state: &State) -> bool {
        self.first.is_some() && state.may_write()
    }

    /// Returns whether a fence or the removal of this member must wait, because the replica could not settle its values afterwards.
    pub(super) fn are_pending(&self, step: &Step<'_>) -> bool {
        (self.first.is_some() || !step.registers.provisional.is_empty()) && step.state.may_write()
    }

    /// Returns whether a peer with this time must wait for its session, because the replica is about to settle its values. The peer
    /// would otherwise settle all of them, too, and with their whole TTL.
    pub(super) fn must_wait(&self, step: &Step<'_>, peer_time_ms: u64) -> bool {
        let clock = step.cx.clock;
        self.are_pending(step)
            && match clock.standing() {
                Standing::Confirmed => true,
                Standing::Comparing | Standing::Silent => peer_time_ms > clock.now_ms() + clock.reach_ms(),
                Standing::Disputed(_) => false,
            }
    }

    /// Lists the provisional values that this step has stored, and settles some of those that are due.
    pub(super) fn advance(&mut self, writer: &mut Writer<'_, '_>) -> Result<(), StoreError> {
        self.list_stored(writer.step);
        self.has_backlog = false;
        let Some(first) = self.first_due(writer.step) else { return Ok(()) };

        let namespace = writer.step.state.namespace;
        let config = &writer.step.state.config;
        let most_bytes = CHUNKS_PER_STEP * config.chunk_bytes;
        let mut from = first.encode(namespace);
        let mut bytes = 0;
        let mut can_write = true;
        for stored in rows_from(writer.step.registers.table, writer.step.cx.view, &from, config.forget_rows)? {
            let row = ProvisionalRow::decode(&stored)?;
            if bytes >= most_bytes || !self.is_due(writer.step, &row) {
                break;
            }
            let Some(size) = settle(writer, &row, self.rest_ms(writer.step, &row))? else {
                can_write = false;
                break;
            };
            bytes += size;
            from = next_key(&stored);
            writer.step.registers.table.set_row(stored, false);
        }

        self.first = first_from(writer.step.registers.table, writer.step.cx.view, &from)?;
        self.has_backlog = can_write && self.first_due(writer.step).is_some();
        Ok(())
    }

    fn list_stored(&mut self, step: &mut Step<'_>) {
        self.saved_at_ms.get_or_insert(step.cx.now_ms);
        let namespace = step.state.namespace;
        let uptime_ms = self.uptime_ms(step);
        let was_empty = self.first.is_none();
        for Unlisted { key, version, ttl_ms } in std::mem::take(&mut step.registers.provisional) {
            let row = ProvisionalRow { due_ms: uptime_ms.saturating_add(ttl_ms), version, key };
            step.registers.table.set_row(row.encode(namespace), true);
            if self.first.as_ref().is_none_or(|first| row < *first) {
                self.first = Some(row);
            }
        }

        if self.first.is_some() && (was_empty || uptime_ms >= self.saved_ms + SAVE_MS) {
            let key = layout::uptime_key(namespace);
            step.registers.batch.put(Family::Namespace, key.clone(), layout::guard(&key, &frame::encode(&uptime_ms)));
            self.saved_ms = uptime_ms;
            self.saved_at_ms = Some(step.cx.now_ms);
        }
    }

    fn first_due(&self, step: &Step<'_>) -> Option<&ProvisionalRow> {
        self.first.as_ref().filter(|first| !step.is_fenced() && self.is_due(step, first) && admit(step).is_ok())
    }

    fn is_due(&self, step: &Step<'_>, row: &ProvisionalRow) -> bool {
        self.rest_ms(step, row) <= LEAD_MS || step.cx.clock.standing() == Standing::Confirmed
    }

    fn rest_ms(&self, step: &Step<'_>, row: &ProvisionalRow) -> u64 {
        row.due_ms.saturating_sub(self.uptime_ms(step))
    }

    /// Returns a time that advances while the replica runs, and continues after a restart.
    fn uptime_ms(&self, step: &Step<'_>) -> u64 {
        self.saved_ms + self.saved_at_ms.map_or(0, |at_ms| step.cx.now_ms - at_ms)
    }
}

/// Returns the time of the replica's next stamp.
pub(super) fn time_ms(step: &Step<'_>) -> u64 {
    step.cx.clock.now_ms().max(step.state.stamps.last().millis())
}

/// Settles the value of a row, unless it was replaced or settled since. Returns its size, or `None` if the replica cannot write now.
fn settle(writer: &mut Writer<'_, '_>, row: &ProvisionalRow, rest_ms: u64) -> Result<Option<usize>, StoreError> {
    let key = &row.key;
    let step = &mut *writer.step;
    let record = match step.registers.get(key) {
        Ok(Some(record)) => record,
        Ok(None) => return Ok(Some(0)),
        // The repair lists the value again.
        Err(ReadError::Record(_)) => {
            step.damaged(key);
            return Ok(Some(0));
        }
        Err(ReadError::Store(error)) => return Err(error),
    };
    let size = Some(record.body.size());
    let Some(ttl_ms) = record.provisional_ttl_ms(key).filter(|_| record.ttl_stamp(key) == row.version) else {
        return Ok(size);
    };
    if step.state.config.has_planted(crate::Planted::OnlyWritersSettle) && record.stamp.node != step.state.config.node
    {
        return Ok(size);
    }

    // Additions have found a typed value alive up to now, so it must not end in the past.
    let rest_ms = rest_ms.max(LEAD_MS).min(ttl_ms).max(1);
    let body = record.body.clone().ending_at(key, time_ms(step).saturating_add(rest_ms));
    let settled = Record { stamp: record.stamp, body };
    if writer.write_record(marker::key(key, record.stamp), StampWindow::ANY, |_| marker::pack(&settled))?.is_err() {
        return Ok(None);
    }
    writer.step.registers.replace(&mut writer.step.state.meta, key, Some(&record), Some(settled));
    Ok(size)
}

fn first_from(table: &Table, view: &dyn View, from: &Bytes) -> Result<Option<ProvisionalRow>, StoreError> {
    rows_from(table, view, from, 1)?.first().map(ProvisionalRow::decode).transpose()
}

fn rows_from(table: &Table, view: &dyn View, from: &Bytes, most: usize) -> Result<Vec<Bytes>, StoreError> {
    let (_, end) = layout::prefix_range(layout::provisional_prefix(table.namespace()));
    table.rows(view, from, &end, most)
}

fn read_uptime(view: &dyn View, namespace: NamespaceId) -> Result<u64, StoreError> {
    let key = layout::uptime_key(namespace);
    let missing = || StoreError::corrupt("a replica has provisional values, but no readable uptime");
    let stored = view.get(Family::Namespace, &key)?.ok_or_else(missing)?;
    frame::decode(&layout::unguard(&key, &stored)?).map_err(|_| missing())
}
