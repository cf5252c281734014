//! The end of values (rule 11).
//!
//! A value ends when the replica's frontier reaches its deadline, not when a clock does. It then
//! becomes a tombstone with the same stamp, so it disappears like any other deleted key. Replicas
//! with equal frontiers therefore have equal data and digests, also at the end of the epoch:
//!
//! ```text
//!   deadline 900      frontier {1: 870, 2: 880}   node 1 ticks at 900: {1: 900, 2: 880}
//!   node 1            value                       tombstone
//!   node 2            value                       value ── session ──► {1: 900, 2: 880}: tombstone
//! ```
//!
//! Writes raise the frontier. If there are none, a member whose clock has reached the next deadline
//! raises its own part: it has made no write up to then.

use duet_proto::{HlcState, planted_bug};
use duet_store::{ReadError, StoreError, Table, layout};

use super::Step;
use crate::rows::Meta;

/// Returns whether values may have ended by the time of a frontier that are not deleted yet.
pub(super) fn are_left(table: &Table, meta: &Meta) -> bool {
    table.next_deadline().is_some_and(|next| next <= meta.frontier.last().millis())
}

/// Deletes the values that have ended, in steps of limited size. Returns whether there were any.
pub(super) fn end_values(step: &mut Step<'_>) -> Result<bool, StoreError> {
    let Some(next) = step.registers.table.next_deadline() else { return Ok(false) };
    reach_deadline(step, next);
    let mut time_ms = step.state.meta.frontier.last().millis();
    planted_bug!(step.state.config, EndByOwnClock, time_ms = step.cx.clock.now_ms());
    if next > time_ms {
        return Ok(false);
    }
    let ended = step.registers.table.ended(step.cx.view, time_ms, step.state.config.forget_rows)?;
    for (deadline_ms, key) in &ended {
        end_value(step, key, *deadline_ms)?;
    }
    Ok(!ended.is_empty())
}

fn end_value(step: &mut Step<'_>, key: &bytes::Bytes, deadline_ms: u64) -> Result<(), StoreError> {
    match step.registers.get(key) {
        Ok(Some(record)) if record.deadline() == Some(deadline_ms) => {
            let mut end = Some(record.ended(key));
            planted_bug!(step.state.config, EndWithoutTombstone, end = None);
            step.registers.end(&mut step.state.meta, key, &record, end, deadline_ms);
        }
        // A peer's copy will replace the record, and its end is found again.
        Err(ReadError::Record(_)) => step.damaged(key),
        Err(ReadError::Store(error)) => return Err(error),
        // A repair has replaced the record.
        Ok(_) => {
            let row = layout::expiry_key(step.state.namespace, deadline_ms, key);
            step.registers.table.set_row(row, false);
        }
    }
    Ok(())
}

/// Raises the replica's own part of the frontier if its clock has reached the next deadline.
fn reach_deadline(step: &mut Step<'_>, next: u64) {
    let now_ms = step.cx.clock.now_ms();
    let node = step.state.config.node;
    if next > now_ms || next <= step.state.meta.frontier.last().millis() || !step.state.may_write() {
        return;
    }
    // A node with a wrong clock may not write, and may not end values either.
    let mut stamps = HlcState::above(step.state.stamps.last());
    let hlc = stamps.tick(now_ms);
    let right =
        (step.cx.clock.has_passed() || step.others().is_empty()) && step.state.reaches(hlc, step.cx.clock).is_ok();
    if right {
        step.state.stamps = stamps;
        step.state.meta.frontier.raise(node, hlc);
    }
}
