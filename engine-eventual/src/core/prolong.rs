//! The TTLs that a replica has given while its node did not know the time of the cluster.
//!
//! Such a node continues from the last time on its disk, so it is behind by its downtime. When it learns the time, those values
//! would end early by that lag. So the replica lists their keys, and writes them again with a later end before it ends any value.

use bytes::Bytes;
use duet_proto::{Attributes, Body, Expiry, Record, StampWindow, TypedAction, receipt::is_receipt, row};
use duet_store::{ReadError, Standing, StoreError, layout};

use super::{
    Step, postpone,
    write::{Writer, admit},
};

/// A TTL may be this part of its time shorter anyway.
const TOLERATED: u64 = 20;
/// The downtime for which a receipt has room.
const RECEIPT_MARGIN_MS: u64 = 7 * 24 * 3600 * 1000;

/// Gives the receipt of an addition a margin while the time is unconfirmed. It cannot be prolonged, because its stamp decides which run counts.
pub(super) fn with_margin(step: &Step<'_>, mut action: TypedAction) -> TypedAction {
    if let TypedAction::AddOnce { keep_ms, .. } = &mut action
        && step.cx.clock.standing() == Standing::Silent
    {
        *keep_ms = keep_ms.saturating_add(RECEIPT_MARGIN_MS);
    }
    action
}

/// Returns whether a fence or the removal of this member must wait, because no value can be prolonged afterwards.
pub(super) fn is_pending(step: &Step<'_>) -> bool {
    step.state.has_unconfirmed == Some(true) && !matches!(step.cx.clock.standing(), Standing::Disputed(_))
}

/// Lists a key if the record that the replica writes now has a TTL by an unconfirmed time.
pub(super) fn note(step: &mut Step<'_>, key: &[u8], body: &Body) {
    // The note of a removal repeats an earlier TTL.
    let gives_ttl = || !(is_receipt(key) || row::is_life(key) && row::Life::of(Some(body)).removed.is_some());
    if body.attributes().expiry.is_some() && step.cx.clock.standing() == Standing::Silent && gives_ttl() {
        step.registers
            .table
            .set_row(layout::unconfirmed_key(step.state.namespace, step.state.config.boot, key), true);
        step.state.has_unconfirmed = Some(true);
    }
}

/// Returns the time up to which values may end, by the list of this replica and the requests of its peers.
pub(super) fn limit_ms(step: &Step<'_>) -> u64 {
    limit_if(step, step.state.has_unconfirmed != Some(false) || postpone::is_asked(step))
}

/// The same for the values that arrive, which the list of this replica does not concern.
pub(super) fn arrival_limit_ms(step: &Step<'_>) -> u64 {
    limit_if(step, postpone::is_asked(step))
}

fn limit_if(step: &Step<'_>, is_limited: bool) -> u64 {
    // A fenced replica must end the same values as all others.
    if !is_limited || step.is_fenced() {
        return u64::MAX;
    }
    if step.cx.clock.standing() == Standing::Confirmed { 0 } else { step.cx.clock.now_ms() }
}

/// Prolongs some of the listed values, if the node knows the time by now.
pub(super) fn advance(writer: &mut Writer<'_, '_>) -> Result<(), StoreError> {
    let step = &mut *writer.step;
    let can_write = step.cx.clock.standing() == Standing::Confirmed && !step.is_fenced();
    if step.state.has_unconfirmed == Some(true) && !can_write {
        return Ok(());
    }
    let (from, to) = layout::prefix_range(layout::unconfirmed_prefix(step.state.namespace));
    let most = step.state.config.forget_rows;
    let rows = step.registers.table.rows(step.cx.view, &from, &to, most)?;
    step.state.has_unconfirmed = Some(if can_write { rows.len() == most } else { !rows.is_empty() });

    for row in rows.into_iter().filter(|_| can_write) {
        let (boot, key) = layout::split_unconfirmed_key(&row)?;
        // The lag of an earlier start is not known, so such a value gets its whole TTL again.
        let lag_ms = if boot == writer.step.state.config.boot { writer.step.cx.clock.lag_ms() } else { u64::MAX };
        prolong(writer, key, lag_ms)?;
        writer.step.registers.table.set_row(row, false);
    }
    Ok(())
}

fn prolong(writer: &mut Writer<'_, '_>, key: Bytes, lag_ms: u64) -> Result<(), StoreError> {
    let state = &writer.step.state;
    let is_own = |record: &Record| (record.stamp.epoch, record.stamp.node) == (state.epoch, state.config.node);
    let record = match writer.step.registers.get(&key) {
        Ok(Some(record)) if is_own(&record) => record,
        Ok(_) | Err(ReadError::Record(_)) => return Ok(()),
        Err(ReadError::Store(error)) => return Err(error),
    };
    let Some(deadline_ms) = record.deadline() else { return Ok(()) };
    let written_ms = record.stamp.hlc.millis();
    let lag_ms = lag_ms.min(writer.now_ms.saturating_sub(written_ms));
    if lag_ms <= deadline_ms.saturating_sub(written_ms) / TOLERATED || admit(writer.step).is_err() {
        return Ok(());
    }

    let body = ending_at(&key, record.body, deadline_ms.saturating_add(lag_ms));
    match writer.write_record(key, StampWindow::ANY, |_| body)? {
        Ok(_) => postpone::note_prolonged(writer.step),
        Err(error) => {
            tracing::warn!(%error, "cannot prolong a TTL that was given while the time of the cluster was not known");
        }
    }
    Ok(())
}

fn ending_at(key: &[u8], body: Body, at_ms: u64) -> Body {
    if row::is_life(key) {
        return row::Life { deadline_ms: Some(at_ms), ..row::Life::of(Some(&body)) }.body();
    }
    let attributes = body.attributes();
    let expiry = match attributes.expiry {
        Some(Expiry::Renewable { lease, ttl_ms, .. }) => Expiry::Renewable { at_ms, lease, ttl_ms },
        _ => Expiry::At(at_ms),
    };
    body.with(Attributes { expiry: Some(expiry), ..attributes })
}
