//! The end of a value that meets a later lifetime. Of two lifetimes the later one wins, but it brings back only what it has prolonged:
//!
//! ```text
//!   node 3   add old, for 2 s ── ends ─────────────────────────────────┐
//!   node 1                                  add new, for an hour ──────┴─► only new
//! ```

use bytes::Bytes;
use duet_proto::{
    Body, Hlc, Record,
    row::{self, Count, Life, Part, Row, Slot},
};

use crate::{Fault, Rows, parts::life_record};

/// Returns the lifetime that a member must write when it merges a record, if the winner would otherwise undo an end.
/// It ranks right above the winner, so it replaces no other setting. A loser whose deadline is not after `time` has ended, too.
///
/// # Errors
/// If the rows cannot be read.
pub fn kept_end(rows: &dyn Rows, key: &Bytes, merged: &Record, time: Hlc) -> Result<Option<Body>, Fault> {
    if !row::is_life(key) {
        return Ok(None);
    }
    let Some(stored) = rows.get(key)? else { return Ok(None) };
    let (loser, winner) = if stored.rank(key) < merged.rank(key) { (&stored, merged) } else { (merged, &stored) };
    let end = Life::of(Some(&loser.body)).at(time).cut;

    let life = match winner.body {
        Body::Tombstone => Life { born: Some(winner.stamp.hlc), ..Life::default() },
        Body::Removal { version, swept: false } => Life { born: Some(version.hlc), ..Life::default() },
        // All members have swept the rows that it has hidden.
        Body::Removal { swept: true, .. } => return Ok(None),
        _ => Life::of(Some(&winner.body)),
    };
    let undoes = life.cut < end && life.born.is_some_and(|born| end <= born);
    Ok(undoes.then(|| Life { cut: end, removed: Some(winner.rank(key).0), ..life }.body()))
}

/// Returns the rows that a member must write when it merges a sum, if the writer has continued that sum after an end that it did
/// not know. The note has an effect only while the lifetime hides the noted version, because the writer may have prolonged the value.
///
/// ```text
///   node 3   add 5 ── cut off ──────────────── add 1: the sum is 6 ──┐
///   node 1         ── expire ── 5 has ended ─────────────────────────┴─► note (5): the counter is 1
/// ```
///
/// # Errors
/// If the rows cannot be read.
pub fn ended_part(rows: &dyn Rows, key: &Bytes, merged: &Record) -> Result<Vec<(Bytes, Body)>, Fault> {
    let Some(Row::Part(element, Part { writer, slot: Slot::Sum })) = Row::parse(key) else { return Ok(Vec::new()) };
    // Most values have no TTL, and the row cache does not know absent rows.
    let life_key = row::life_key(&element.key);
    if rows.keys_of(&life_key)?.is_some_and(|keys| keys.is_empty()) {
        return Ok(Vec::new());
    }
    let Some((setting, old)) = life_record(rows, &element.key)?.zip(rows.get(key)?) else { return Ok(Vec::new()) };
    let Some((before, after)) = Count::of(&old).zip(Count::of(merged)) else { return Ok(Vec::new()) };
    let life = Life::of(Some(&setting.body));
    let cut = life.clone().at(merged.stamp.hlc).cut;
    if before.stamp != after.stamp || old.stamp.hlc >= cut || merged.stamp.hlc < cut {
        return Ok(Vec::new());
    }

    let note = Count { stamp: old.stamp, ..before };
    let mut written = vec![(row::part_key(&element, Part { writer, slot: Slot::Ended }), note.body())];
    // A sweep that is under way would remove the lifetime without having seen the note. A new record makes it begin again.
    if old.stamp.hlc < life.cut {
        let removed = Some(setting.rank(&life_key).0);
        written.push((life_key, Life { removed, ..life }.body()));
    }
    Ok(written)
}
