//! Batches of a client. They run in one step, so they are durable together, but each change has a
//! stamp of its own. Other members may see a part of them first.

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, BatchResult, BatchWork, Body, EpochId, Error, Hlc, KeyRange, Lifetime, Mode, NodeId,
    Outcome, Record, Resource, Stamp, StampWindow, TypedAction, limits, next_key, portion::PAGE_BYTES, row,
};
use duet_store::{Overlay, ReadError, StoreError, View, plain_records};

use super::{
    Step,
    typed::Clearing,
    write::{Value, Writer},
};

/// Live records, and whether there are more.
pub(super) type Live = (Vec<(Bytes, Record)>, bool);

/// Returns the live records of a range, up to a number and a size, and whether there are more. One
/// record always fits.
pub(super) fn live_records(
    view: &dyn View,
    id: EpochId,
    range: &KeyRange,
    over: Overlay,
    (most, bytes): (usize, usize),
    seen: &mut dyn FnMut(Stamp),
) -> Result<Live, (Bytes, ReadError)> {
    let unreadable = |error: StoreError| (Bytes::new(), error.into());
    let mut found = Vec::new();
    let mut size = 0;
    for next in plain_records(view, id.namespace, range, over) {
        let (key, record) = next.map_err(unreadable)?;
        let record = record.map_err(|error| (key.clone(), error.into()))?;
        let Some(value) = record.live() else {
            seen(record.stamp);
            continue;
        };
        size += key.len() + value.len();
        if found.len() == most || size > bytes && !found.is_empty() {
            return Ok((found, true));
        }
        seen(record.stamp);
        found.push((key, record));
    }
    Ok((found, false))
}

/// Returns the number and size of entries that a read may return.
pub(super) fn room(limit: u32) -> (usize, usize) {
    match limit {
        0 => (limits::SCAN_ENTRIES as usize, limits::TXN_BYTES),
        limit => (limit.min(limits::SCAN_ENTRIES) as usize, PAGE_BYTES.get()),
    }
}

/// Returns the same for a delete.
fn deleted(limit: u32) -> (usize, usize) {
    let most = if limit == 0 { limits::DELETED_KEYS } else { limits::DELETED_KEYS.min(limit as usize) };
    (most, if limit as usize > limits::DELETED_KEYS { limits::RANGE_BYTES } else { usize::MAX })
}

/// Refuses a part of a range if the action asks for all of it.
fn whole(limit: u32, (found, more): Live) -> Result<Live, Error> {
    if limit == 0 && more {
        let what = Resource::TransactionOps;
        let size = found.len() as u64;
        return Err(Error::TooLarge { what, size: size + 1, limit: size });
    }
    Ok((found, more))
}

/// Does the same for a read, and also refuses it if its batch has read too much.
pub(super) fn complete(limit: u32, work: &mut BatchWork) -> impl FnOnce(Live) -> Result<Live, Error> {
    move |live| work.add(&live.0).and_then(|()| whole(limit, live))
}

/// Runs a batch. An inner error means that nothing was done, unless it is `OutcomeUnknown`.
pub(super) fn run(
    writer: &mut Writer<'_, '_>,
    actions: Vec<Action>,
    window: StampWindow,
) -> Result<Result<(Stamp, Outcome), Error>, StoreError> {
    let node = writer.step.state.config.node;
    let epoch = writer.step.state.epoch;
    let mut stamp = Stamp { epoch, hlc: Hlc::ZERO, node };
    let mut results = Vec::with_capacity(actions.len());
    let work = &mut BatchWork::default();
    for action in actions {
        let result = match action {
            Action::Read { range, limit, keys_only } => {
                let found = live(writer.step, &range, room(limit));
                found.and_then(complete(limit, work)).map(|(found, more)| ActionResult::read(found, more, keys_only))
            }
            Action::Put { lifetime: Lifetime::Lease(_), .. }
            | Action::Update { lifetime: Some(Lifetime::Lease(_)), .. } => Err(unsupported()),
            Action::Update { key, value: None, lifetime: Some(lifetime) } => {
                change_ttl(writer, key, lifetime, window)?.map(|written| {
                    stamp = written;
                    ActionResult::Put
                })
            }
            Action::Put { key, value, lifetime } => {
                writer.stamp_and_merge(key, Some(Value::new(value, lifetime)), window)?.map(|written| {
                    stamp = written;
                    ActionResult::Put
                })
            }
            Action::Delete { range, limit } => delete(writer, &range, limit, window, &mut stamp)?,
            Action::Typed(TypedAction::Clear { key }) => {
                writer.delete_typed(&KeyRange::key(key), Some(1), window)?.map(|(written, deleted)| {
                    stamp = written.unwrap_or(stamp);
                    ActionResult::Deleted { keys: deleted.keys as u32, more: deleted.rest.is_some() }
                })
            }
            Action::Typed(action) => {
                let action = super::unconfirmed::with_margin(writer.step, action);
                writer.edit(window, |editor| editor.run(&action))?.map(|(written, result)| {
                    stamp = written.unwrap_or(stamp);
                    result
                })
            }
            Action::If { .. } | Action::Update { .. } | Action::Abort { .. } => Err(unsupported()),
        };
        match result {
            Ok(result) => results.push(result),
            Err(error) if stamp.hlc > Hlc::ZERO => {
                let why = format!("a part of the batch was written, and then: {error}");
                return Ok(Err(Error::OutcomeUnknown { why }));
            }
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok((stamp, Outcome::Batch(BatchResult { stamp, revision: 0, compacted: 0, results }))))
}

/// Changes the TTL of a plain value, if this member has one.
fn change_ttl(
    writer: &mut Writer<'_, '_>,
    key: Bytes,
    lifetime: Lifetime,
    window: StampWindow,
) -> Result<Result<Stamp, Error>, StoreError> {
    // The frontier may not have reached the deadline yet, but readers no longer see the value.
    let now_ms = writer.now_ms;
    let goes_on = |(_, record): &(Bytes, Record)| record.deadline().is_none_or(|deadline_ms| deadline_ms > now_ms);
    match live(writer.step, &KeyRange::key(key), (1, usize::MAX)).map(|(found, _)| found.into_iter().find(goes_on)) {
        Ok(Some((key, stored))) => writer.retime(key, stored, lifetime, window),
        Ok(None) => Ok(Err(Error::CompareFailed { found: None })),
        Err(error) => Ok(Err(error)),
    }
}

/// Deletes the plain and the typed values of a range. `stamp` becomes that of the last change.
fn delete(
    writer: &mut Writer<'_, '_>,
    range: &KeyRange,
    limit: u32,
    window: StampWindow,
    stamp: &mut Stamp,
) -> Result<Result<ActionResult, Error>, StoreError> {
    let (most, _) = deleted(limit);
    let (found, more) = match next_part(writer, range, limit) {
        Ok(found) => found,
        Err(error) => return Ok(Err(error)),
    };
    let typed = match writer.delete_typed(range, (limit > 0).then(|| most - found.len()), window)? {
        Ok((written, typed)) => {
            *stamp = written.unwrap_or(*stamp);
            typed
        }
        Err(error) => return Ok(Err(error)),
    };
    let keys = (found.len() + typed.keys) as u32;
    // Another member may have acknowledged a put of a single key that has not arrived here.
    let unseen = range.only_key().filter(|key| found.is_empty() && row::is_plain(key)).cloned();
    for key in found.into_iter().map(|(key, _)| key).chain(unseen) {
        match writer.stamp_and_merge(key, None, window)? {
            Ok(written) => *stamp = written,
            Err(error) => return Ok(Err(error)),
        }
    }
    let more = more || typed.rest.is_some();
    let is_owed = writer.step.state.meta.members.keep_tombstones;
    if is_owed && range.only_key().is_none() && !more {
        match writer.write_record(duet_typed::range_tombstone(range), window, |_| Body::Tombstone)? {
            Ok(written) => *stamp = written,
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(ActionResult::Deleted { keys, more }))
}

/// Returns the plain values that a delete removes now. A further part of a large range begins behind the tombstones of the earlier ones.
fn next_part(writer: &mut Writer<'_, '_>, range: &KeyRange, limit: u32) -> Result<Live, Error> {
    let earlier = writer.own.deleting.take_if(|last| limit as usize > limits::DELETED_KEYS && last.range == *range);
    let rest = earlier.as_ref().map(|last| KeyRange { start: last.rest.clone(), end: range.end.clone() });
    let mut part = live(writer.step, rest.as_ref().unwrap_or(range), deleted(limit))?;
    // The earlier parts may belong to a delete that was given up long ago. So the last part reads the whole range.
    if rest.is_some() && !part.1 {
        part = live(writer.step, range, deleted(limit))?;
    }

    let (found, more) = whole(limit, part)?;
    if let Some((last, _)) = found.last().filter(|_| more) {
        writer.own.deleting = Some(Clearing { range: range.clone(), rest: next_key(last) });
    }
    Ok((found, more))
}

/// Returns the live records of a range within the step.
pub(super) fn live(step: &mut Step<'_>, range: &KeyRange, room: (usize, usize)) -> Result<Live, Error> {
    let id = EpochId { namespace: step.state.namespace, epoch: step.state.epoch };
    let over = step.registers.table.changes(range);
    live_records(step.cx.view, id, range, over, room, &mut |_| ()).map_err(|(key, error)| match error {
        ReadError::Store(error) => error.at(step.state.config.node),
        ReadError::Record(error) => {
            step.damaged(&key);
            corrupt(step.state.config.node, &key, error)
        }
    })
}

pub(super) fn corrupt(node: NodeId, key: &Bytes, error: duet_proto::RecordError) -> Error {
    Error::Corrupt { node, what: format!("key {}: {error}", key.escape_ascii()) }
}

/// Returns the error for conditions and leases.
pub(crate) fn unsupported() -> Error {
    let why = "each member accepts writes on its own, so no member can check a condition or a lease; \
               transactions, conditional writes and the leases of Duet's client library need a strong namespace";
    Error::Unsupported { mode: Mode::Eventual, why: why.into() }
}
