//! Late writes: records of an earlier epoch that arrive after the writes of a later one.

use bytes::Bytes;
use duet_proto::{
    Conflict, ConflictCause, ConflictWrite, KeyRange, Record, Stamp, Token, new_conflict,
    row::{self, Row, Slot},
};

use crate::{
    conflicts::{contribution, overwritten, rival_values, second_type},
    ranges::covering,
    rows::{Fault, Rows},
};

/// The fate of a late write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateVerdict {
    /// Whether it becomes the record of its key, or is that record already.
    pub wins: bool,
    /// The conflict that it causes.
    pub conflict: Option<Conflict>,
}

/// Decides about a late write, in either mode. `seen` has the frontiers of its member.
///
/// # Errors
///
/// If the rows cannot be read.
pub fn judge_late(
    rows: &dyn Rows,
    key: &Bytes,
    late: &Record,
    seen: &[Token],
    now_ms: u64,
) -> Result<LateVerdict, Fault> {
    if let Some((row, winner)) = superseded_by(rows, key, late)? {
        let winner = contribution(&row, &winner).map_or_else(|| ConflictWrite::from(&winner), ConflictWrite::from);
        let loser = contribution(key, late).filter(|loser| Some(&loser.value) != winner.value.as_ref());
        let conflict = loser
            .map(|loser| new_conflict(loser.element.key.clone(), ConflictCause::Late, loser.into(), winner, now_ms));
        return Ok(LateVerdict { wins: false, conflict });
    }
    let has_seen = |stamp: Stamp| {
        let mut frontier = seen.iter().filter(|token| token.epoch == stamp.epoch).flat_map(|token| &token.seen);
        stamp.epoch < late.stamp.epoch || frontier.any(|(node, hlc)| *node == stamp.node && stamp.hlc <= *hlc)
    };
    let old = rows.get(key)?;
    if let Some(old) = old.as_ref().filter(|old| old.rank(key) > late.rank(key)) {
        // A change of a TTL stands for its value only if no other member has written that.
        let conflict = overwritten(key, late, old, ConflictCause::Late, now_ms);
        return Ok(LateVerdict {
            wins: false,
            conflict: conflict.filter(|_| late.version().node == late.stamp.node),
        });
    }
    if row::is_plain(key)
        && late.live().is_some()
        && let Some(range) = covering(rows, key, late.stamp.epoch)?
    {
        return Ok(LateVerdict {
            wins: false,
            conflict: overwritten(key, late, &range, ConflictCause::Late, now_ms),
        });
    }
    let conflict = match old
        .filter(|old| !has_seen(old.version()))
        .and_then(|old| overwritten(key, &old, late, ConflictCause::Late, now_ms))
    {
        None => second_type(rows, key, late, has_seen, now_ms)?,
        found => found,
    };
    let conflict = match conflict {
        None => rival_values(rows, key, late, has_seen, ConflictCause::Late, now_ms)?.pop(),
        found => found,
    };
    Ok(LateVerdict { wins: true, conflict })
}

/// Returns the record with which a later epoch has deleted the key of a late row, or has removed or set its element.
///
/// Such a write could not see the row, so its removals do not name it. Instead, it has left a record on the plain key, on its
/// range, or in its own value of the element. All replicas keep these records as long as late writes are owed.
fn superseded_by(rows: &dyn Rows, key: &Bytes, late: &Record) -> Result<Option<(Bytes, Record)>, Fault> {
    let epoch = late.stamp.epoch;
    let deletion = |key: Bytes| {
        let winner = match rows.get(&key)?.filter(|plain| plain.version().epoch > epoch) {
            None => covering(rows, &key, epoch)?,
            plain => plain,
        };
        Ok(winner.map(|winner| (key, winner)))
    };
    match Row::parse(key).filter(|_| late.live().is_some()) {
        Some(Row::Life(key)) => deletion(key),
        Some(Row::Part(element, part)) if !part.slot.is_note() => {
            for found in rows.range(&KeyRange::prefix(row::element_prefix(&element)))? {
                let (other, record) = found?;
                if row::split_part(&other)
                    .is_some_and(|(_, other)| other.slot == Slot::Value && other.writer.epoch > epoch)
                {
                    return Ok(Some((other, record)));
                }
            }
            deletion(element.key)
        }
        _ => Ok(None),
    }
}
