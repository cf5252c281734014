//! The end of a value that meets a later lifetime. Of two lifetimes the later one wins, but it brings back only what it has prolonged:
//!
//! ```text
//!   node 3   add old, for 2 s ── ends ─────────────────────────────────┐
//!   node 1                                  add new, for an hour ──────┴─► only new
//! ```

use bytes::Bytes;
use duet_proto::{
    Body, Hlc, Record,
    row::{self, Life},
};

use crate::{Fault, Rows};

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
