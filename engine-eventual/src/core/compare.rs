//! Replicas with equal frontiers but different data compare their keys range by range (rule 4).

use bytes::Bytes;
use duet_proto::{Hlc, NodeId};
use duet_store::{ReadError, StoreError};

use super::{Step, recount::Recount, serve::range};
use crate::{
    Frontier,
    message::{Compare, Differs, Message},
};

/// The comparisons that this replica asks for, one at a time.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    comparison: Option<Comparison>,
}

/// A comparison in progress with a peer.
#[derive(Debug)]
struct Comparison {
    peer: NodeId,
    /// The current range.
    range: Compare,
    /// The time limit for the peer's answer.
    until_ms: u64,
}

impl Comparisons {
    /// Returns whether a comparison is in progress.
    pub(super) fn are_open(&self, now_ms: u64) -> bool {
        self.comparison.as_ref().is_some_and(|asked| now_ms < asked.until_ms)
    }

    pub(super) fn stop(&mut self) {
        self.comparison = None;
    }

    /// Starts a comparison with a peer that has an equal frontier but different data.
    pub(super) fn begin(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if !self.are_open(step.cx.now_ms)
            && let Ok(Some(range)) = range(step, None)
        {
            self.request_comparison(step, peer, range);
        }
    }

    fn request_comparison(&mut self, step: &mut Step<'_>, peer: NodeId, range: Compare) {
        let until_ms = step.cx.now_ms + step.state.config.stall_ms;
        self.comparison = Some(Comparison { peer, range: range.clone(), until_ms });
        step.send([peer], Message::Compare(range));
    }

    /// Adds the records that this replica lacks in a range, unless they may have been deleted by a
    /// forgotten tombstone. Then continues with the next range.
    pub(super) fn differs(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        differs: Differs,
        recount: &mut Recount,
    ) -> Result<(), StoreError> {
        let Differs { frontier, after, to, items } = differs;
        if !self.accepts_answer(from, after.as_ref(), &frontier) {
            return Ok(());
        }
        if !step.above_floor(&frontier) || frontier != step.state.synced.frontier {
            return Ok(());
        }
        let forgotten = step.state.meta.floor.last();
        for (key, theirs) in items.into_iter().flatten() {
            let mine = match step.registers.get(&key) {
                Ok(mine) => mine,
                Err(ReadError::Record(_)) => {
                    step.damaged(&key);
                    continue;
                }
                Err(ReadError::Store(error)) => return Err(error),
            };
            let take = match &mine {
                None if theirs.stamp.epoch < step.state.epoch => forgotten == Hlc::ZERO,
                None => theirs.stamp.hlc > forgotten && theirs.stamp.epoch == step.state.epoch,
                // If two values have the same stamp, both replicas keep the greater value.
                Some(mine) if mine.stamp == theirs.stamp => theirs.live() > mine.live(),
                Some(mine) => theirs.rank(&key) > mine.rank(&key),
            };
            if take {
                step.state.counters.healed += 1;
                step.registers.replace(&mut step.state.meta, &key, mine.as_ref(), Some(theirs));
            }
        }
        match to.map(|to| range(step, Some(&to))).transpose()?.flatten() {
            Some(range) => self.request_comparison(step, from, range),
            // The summary itself may be wrong.
            None => recount.begin(step),
        }
        Ok(())
    }

    /// Ends the comparison if this answer belongs to it. Returns whether it does.
    fn accepts_answer(&mut self, from: NodeId, after: Option<&Bytes>, frontier: &Frontier) -> bool {
        let asked = |asked: &mut Comparison| {
            (asked.peer, asked.range.after.as_ref(), &asked.range.frontier) == (from, after, frontier)
        };
        self.comparison.take_if(asked).is_some()
    }
}
