//! Finds the revision of a time in the history.
//!
//! The stamps of writes rise with their revisions, which allows a binary search. Other changes only have a time before
//! which they did not happen: an expiry has the stamp of the write before it, and a late write keeps its own.

use std::ops::Range;

use duet_proto::{Epoch, EpochId, Record, revision};
use duet_store::{Family, StoreError, View};

use super::{
    history::{Replaced, gaps, replaced},
    rows::{revision_key, split_revision_key},
    timeline::Timeline,
};

/// Returns the revision that was the latest one at a time. If the history lacks that time, the inner error is the first
/// revision after it. `kept_since_ms` is a time since which the namespace has certainly been set to keep a history.
pub(crate) fn revision_at(
    view: &dyn View,
    id: EpochId,
    timeline: Timeline,
    time_ms: u64,
    kept_since_ms: u64,
) -> Result<Result<u64, u64>, StoreError> {
    let first = timeline.compacted;
    let mut unsearched = first..timeline.revision + 1;
    let mut first_after = unsearched.end;
    let mut has_earlier_write = false;
    while !unsearched.is_empty() {
        let middle = unsearched.start.midpoint(unsearched.end);
        match first_certain(view, id, middle..unsearched.end, time_ms)? {
            Some((revision, Side::Before)) => {
                has_earlier_write = true;
                unsearched.start = revision + 1;
            }
            Some((revision, Side::After)) => {
                first_after = revision;
                unsearched.end = middle;
            }
            None => unsearched.end = middle,
        }
    }

    // The data with which a history begins has no time.
    let found = first_after.saturating_sub(1);
    if found < first || found == first && !has_earlier_write && time_ms < kept_since_ms {
        return Ok(Err(first));
    }

    // A switch, a restore and a recovery jump to the revision of their time. The history lacks the data just before them.
    let jumps = gaps(view, id.namespace)?.into_iter().map(|(_, to)| to).chain([timeline.begin]);
    let jump = jumps.filter(|to| (unsearched.start..=found).contains(to)).max();
    Ok(jump.filter(|to| *to > revision::above(0, time_ms)).map_or(Ok(found), Err))
}

/// The order of a change and the wanted time.
enum Side {
    Before,
    After,
}

/// Returns the first of some revisions whose side is certain.
fn first_certain(
    view: &dyn View,
    id: EpochId,
    revisions: Range<u64>,
    time_ms: u64,
) -> Result<Option<(u64, Side)>, StoreError> {
    let from = revision_key(id.namespace, revisions.start, &[]);
    let to = revision_key(id.namespace, revisions.end, &[]);
    for row in view.scan(Family::Namespace, &from, Some(&to))? {
        let (row, value) = row?;
        if let Some(side) = side_of(&replaced(view, id.namespace, &row, &value)?, id.epoch, time_ms) {
            let (revision, _) = split_revision_key(&row)?;
            return Ok(Some((revision, side)));
        }
    }
    Ok(None)
}

fn side_of(change: &Replaced, epoch: Epoch, time_ms: u64) -> Option<Side> {
    let old = change.old.as_ref();
    // The TTL of a typed value keeps its stamp when it ends.
    let is_expiry = change.expired || old.is_some_and(|old| old.stamp == change.stamp);
    let deadline_ms = old.and_then(Record::deadline).filter(|_| is_expiry);
    let earliest_ms = change.stamp.hlc.millis().max(deadline_ms.unwrap_or(0));
    if earliest_ms > time_ms {
        return Some(Side::After);
    }
    (!is_expiry && change.stamp.epoch == epoch).then_some(Side::Before)
}
