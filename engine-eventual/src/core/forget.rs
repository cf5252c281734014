//! Forgetting tombstones and trimming the index. Both depend on the reports of all members, never
//! on a timer.

use bytes::Bytes;
use duet_proto::{Stamp, planted_bug};
use duet_store::{ReadError, StoreError};

use super::{Refused, Step, fence::refused};
use crate::{Frontier, marker, rows::CopyState};

/// The shortest time between two computations of the horizon for trimming, in milliseconds.
const TRIM_MS: u64 = 10;

/// The list of tombstones, as far as it was searched for those that can be forgotten.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// The common frontier of all members when the last search found nothing. A new search is useful
    /// only when this frontier has risen.
    settled: Option<Frontier>,
}

impl Tombstones {
    /// Forgets the tombstones that every member has durably seen, including joining and leaving
    /// ones. Each member must have confirmed this in a report of exactly this version of the members.
    pub(super) fn forget(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        let Some(horizon) = horizon(step) else { return Ok(()) };
        if step.state.synced.summary.tombstones == 0 || self.settled.as_ref() == Some(&horizon) {
            return Ok(());
        }
        let mut by_age = false;
        planted_bug!(step.state.config, ForgetByAge, by_age = true);
        let mut seen =
            step.registers.table.tombstones(step.cx.view, Stamp::default(), step.state.config.forget_rows)?;
        seen.retain(|(stamp, key)| match by_age {
            true => stamp.hlc.millis() < step.cx.clock.now_ms().saturating_sub(500),
            false if stamp.epoch == step.state.epoch => horizon.includes(*stamp),
            false => marker_of(step, key, *stamp).is_none_or(|marker| horizon.includes(marker)),
        });
        // Later tombstones are beyond this horizon.
        self.settled = (seen.is_empty() && !by_age).then_some(horizon);
        for (stamp, key) in seen {
            if !forget_one(step, stamp, &key)? {
                step.damaged(&key);
            }
        }
        Ok(())
    }

    /// Searches again although the common frontier has not risen: a tombstone was added whose stamp
    /// every member may have already.
    pub(super) fn search_again(&mut self) {
        self.settled = None;
    }
}

/// Forgets tombstones, one part per step, even if some member has not seen them. If the epoch should
/// continue unexpectedly, such a member is refused and cannot bring deleted keys back. Returns where the
/// next part begins.
pub(super) fn drop_tombstones(
    step: &mut Step<'_>,
    from: Stamp,
) -> Result<Result<Option<Stamp>, Refused>, StoreError> {
    let most = step.state.config.forget_rows;
    for (at, (stamp, key)) in step.registers.table.tombstones(step.cx.view, from, most + 1)?.into_iter().enumerate() {
        if at == most {
            return Ok(Ok(Some(stamp)));
        }
        if !forget_one(step, stamp, &key)? {
            step.state.counters.damaged += 1;
        }
    }
    Ok(match step.state.meta.summary.tombstones {
        0 => Ok(None),
        left => refused(format!("{left} tombstones are damaged or not listed")),
    })
}

/// Forgets a listed tombstone. Its stamp is added to the floor, so that this replica merges nothing from a
/// replica that has not seen it. Returns false if the record is damaged.
fn forget_one(step: &mut Step<'_>, stamp: Stamp, key: &Bytes) -> Result<bool, StoreError> {
    match step.registers.get(key) {
        Ok(Some(record)) if record.stamp == stamp && record.live().is_none() => {
            step.registers.replace(&mut step.state.meta, key, Some(&record), None);
            step.state.counters.forgotten += 1;
            planted_bug!(step.state.config, ForgetByAge, return Ok(true));
            if let Some(stamp) =
                Some(stamp).filter(|stamp| stamp.epoch == step.state.epoch).or_else(|| marker_of(step, key, stamp))
            {
                step.state.meta.floor.raise(stamp.node, stamp.hlc);
            }
        }
        // A repair has replaced the record.
        Ok(_) => step.registers.unlist_tombstone(stamp, key),
        Err(ReadError::Record(_)) => return Ok(false),
        Err(ReadError::Store(error)) => return Err(error),
    }
    Ok(true)
}

/// Returns the stamp of the marker, if a record of an earlier epoch has come as a late write. Members may still lack it.
fn marker_of(step: &Step<'_>, key: &[u8], stamp: Stamp) -> Option<Stamp> {
    let marker = step.registers.get(&marker::key(key, stamp)).ok()??;
    Some(marker.stamp).filter(|marker| marker.epoch == step.state.epoch)
}

/// The rows of the index that are no longer needed.
#[derive(Debug, Default)]
pub(super) struct IndexRows {
    /// The number of rows added since the index was last cleared, or since the start.
    pub(super) added: usize,
    /// The frontier up to which trimmed rows were removed since the start, and the time of the last
    /// removal.
    cleared: Frontier,
    cleared_ms: u64,
    /// The time of the last trimming.
    trimmed_ms: u64,
}

impl IndexRows {
    /// Trims the index by the data that every member has according to its reports.
    pub(super) fn trim(&mut self, step: &mut Step<'_>) {
        if step.state.meta.fence.is_some() || step.cx.now_ms < self.trimmed_ms + TRIM_MS {
            return;
        }
        self.trimmed_ms = step.cx.now_ms;
        let mut horizon = horizon(step);
        planted_bug!(step.state.config, TrimByOwnFrontier, horizon = Some(step.state.synced.frontier.clone()));
        if let Some(horizon) = horizon {
            step.state.meta.trimmed.join(&horizon);
        }
    }

    /// Removes trimmed rows from the index, once there may be many of them or some time has passed.
    pub(super) fn clear(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        let due = step.cx.now_ms >= self.cleared_ms + step.state.config.idle_report_ms;
        if !due && self.added < step.state.config.clear_rows {
            return Ok(());
        }
        self.trim(step);
        let trimmed = &step.state.meta.trimmed;
        if !self.cleared.covers(trimmed) {
            // A scan would have to pass the markers of deleted rows, so it is avoided here.
            let few = if self.added > step.state.config.few_rows { 0 } else { step.state.config.few_rows };
            step.registers.clear(&self.cleared, trimmed, few)?;
            self.added = 0;
            self.cleared_ms = step.cx.now_ms;
            self.cleared = trimmed.clone();
        }
        Ok(())
    }
}

/// Returns the frontier that every member has durably reached, or `None` if a member has not
/// reported it in this version of the members.
pub(super) fn horizon(step: &Step<'_>) -> Option<Frontier> {
    let members = &step.state.synced.members;
    let mut horizon = step.state.synced.frontier.clone();
    if members.keep_tombstones
        || step.state.synced.copy_state != CopyState::Whole
        || step.state.meta.members != *members
    {
        return None;
    }
    let mut any_version = false;
    planted_bug!(step.state.config, ForgetOnStaleView, any_version = true);
    for node in members.everyone().filter(|node| *node != step.state.config.node) {
        match step.state.peers.get(&node) {
            Some(peer) if peer.version == members.version || any_version => horizon.meet(&peer.frontier),
            _ => return None,
        }
    }
    Some(horizon)
}
