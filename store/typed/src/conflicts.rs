//! The conflicts that a merge can cause. The engines know which writes have seen each other.

use bytes::Bytes;
use duet_proto::{
    Conflict, ConflictCause, ConflictWrite, Item, Kind, Record, Stamp, new_conflict,
    row::{self, Count, Row, Slot},
};

use crate::{
    Fault, Rows,
    parts::{Parts, life},
    read::first_item,
};

/// Returns the conflict between two records of a key that have not seen each other, if the loser differs from the winner.
#[must_use]
pub fn overwritten(
    key: &Bytes,
    loser: &Record,
    winner: &Record,
    cause: ConflictCause,
    now_ms: u64,
) -> Option<Conflict> {
    let writer = |record: &Record| (record.version().epoch, record.version().node);
    (row::is_plain(key) && writer(loser) != writer(winner) && loser.live() != winner.live())
        .then(|| new_conflict(key.clone(), cause, loser.into(), winner.into(), now_ms))
}

/// Returns the conflicts between a new value of a field or a counter, and the values of other writers. `have_met` tells whether the
/// writer of the new value knew a version, or the other way round.
///
/// # Errors
///
/// If the rows cannot be read.
pub fn rival_values(
    rows: &dyn Rows,
    row: &Bytes,
    new: &Record,
    have_met: impl Fn(Stamp) -> bool,
    cause: ConflictCause,
    now_ms: u64,
) -> Result<Vec<Conflict>, Fault> {
    let is_value = |row: &Bytes| row::split_part(row).is_some_and(|(_, part)| part.slot == Slot::Value);
    let Some(one) = contribution(row, new).filter(|one| one.element.kind != Kind::Set && is_value(row)) else {
        return Ok(Vec::new());
    };
    let parts = Parts::read(rows, &one.element)?;
    let others = parts.live.iter().filter(|other| other.key != *row && is_value(&other.key));
    let others = others.filter_map(|other| contribution(&other.key, &other.record));

    let mut conflicts = Vec::new();
    for other in others.filter(|other| other.value != one.value && !have_met(other.stamp)) {
        let (loser, winner) = if other.stamp < one.stamp { (other, one.clone()) } else { (one.clone(), other) };
        // An expired value has not lost to the other one.
        if loser.stamp.hlc >= life(rows, &one.element.key)?.cut {
            conflicts.push(new_conflict(one.element.key.clone(), cause, loser.into(), winner.into(), now_ms));
        }
    }
    Ok(conflicts)
}

/// Returns the conflict of a record that was written after a restore had replaced its namespace, if clients can see that record.
#[must_use]
pub fn lost_to_restore(key: &Bytes, record: &Record, restore: Stamp, now_ms: u64) -> Option<Conflict> {
    let (key, loser) = match Row::parse(key) {
        _ if row::is_plain(key) => (key.clone(), ConflictWrite::from(record)),
        _ if let Some(item) = contribution(key, record) => (item.element.key.clone(), item.into()),
        Some(Row::Part(element, part)) if part.slot == Slot::Value => {
            let mut removal = ConflictWrite::from(record);
            removal.element = Some((element.kind, element.name));
            (element.key, removal)
        }
        _ => return None,
    };
    // The node does not know the restored value.
    let mut winner = ConflictWrite::from(&Record::value(restore, Bytes::new()));
    winner.truncated = true;
    Some(new_conflict(key, ConflictCause::Restore, loser, winner, now_ms))
}

/// Returns a conflict if a record gives its key a second type. `has_seen` tells the versions that its sender knew.
///
/// # Errors
///
/// If the rows cannot be read.
pub fn second_type(
    rows: &dyn Rows,
    row: &Bytes,
    new: &Record,
    has_seen: impl Fn(Stamp) -> bool,
    now_ms: u64,
) -> Result<Option<Conflict>, Fault> {
    let (key, kind, one) = match contribution(row, new) {
        Some(item) => (item.element.key.clone(), Some(item.element.kind), ConflictWrite::from(item)),
        None if row::is_plain(row) && new.live().is_some() => (row.clone(), None, new.into()),
        None => return Ok(None),
    };
    let plain = if kind.is_some() { rows.get(&key)?.filter(|plain| plain.live().is_some()) } else { None };
    let mut other = plain.as_ref().map(ConflictWrite::from);
    for kinds in Kind::ALL.split(|other| Some(*other) == kind) {
        if let Some((first, last)) = kinds.first().zip(kinds.last())
            && let range = row::rows_of_kinds(&key, *first, *last)
            && other.is_none()
            && !rows.is_gap(&range)?
        {
            other = first_item(rows, range)?.map(ConflictWrite::from);
        }
    }
    let Some(other) = other.filter(|other| !has_seen(other.stamp)) else { return Ok(None) };
    if kind.is_some() && new.stamp.hlc < life(rows, &key)?.cut {
        return Ok(None);
    }
    let (earlier, later) = if one.stamp < other.stamp { (one, other) } else { (other, one) };
    Ok(Some(new_conflict(key, ConflictCause::TwoTypes, earlier, later, now_ms)))
}

/// Returns the part that a row gives to its element: a value, or the sum of one writer.
pub(crate) fn contribution(row: &Bytes, record: &Record) -> Option<Item> {
    let Row::Part(element, part) = Row::parse(row)? else { return None };
    let value = match part.slot {
        Slot::Value => record.live()?.clone(),
        Slot::Sum => Count::of(record)?.sum.to_string().into(),
        Slot::Removed | Slot::Reversal | Slot::Ended => return None,
    };
    Some(Item::new(element, value, record.stamp, None))
}
