//! Decides whether a deferred change would destroy something that its node has never seen.
//!
//! A row is *unseen* if another writer has changed it after the version that the node had. Equal values say nothing about that:
//!
//! ```text
//!   cut-off site:  put seat = taken (refused later),  delete seat
//!   other side:    put seat = taken                                  the delete must not remove this one
//! ```

use bytes::Bytes;
use duet_proto::{Action, Hlc, KeyRange, Kind, NodeId, Record, Stamp, TypedAction, deferred::Seen, row};
use duet_typed::{Rows, Stored};

use super::{MachineError, apply::ApplyRun};

/// The decision about one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// It runs if [`Seen::unchanged`] holds.
    IfUnchanged,
    /// It runs: its target has expired, so nothing is left to compare.
    Run,
    /// It is left out, and the rest of its write runs.
    Skip,
    /// Its write is refused.
    Refuse,
}

impl ApplyRun<'_> {
    /// Judges a change of the outbox whose versions name `writer`.
    pub(super) fn judge(
        &self,
        change: &Action,
        seen: &Seen,
        writer: NodeId,
        now_ms: u64,
    ) -> Result<Judgement, MachineError> {
        let is_unseen = |version: Stamp| version > seen.version && version.node != writer;
        let rows = Stored::of(self.view, self.table);
        let version = match change {
            Action::Put { key, .. } | Action::Delete { range: KeyRange { start: key, .. }, .. } => {
                let present = self.load(key)?.filter(|record| record.live().is_some());
                if present.is_none() && seen.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) {
                    return Ok(Judgement::Run);
                }
                present.map(|record| record.version())
            }
            // A new member replaces nothing.
            Action::Typed(TypedAction::Put(element, _)) if element.kind == Kind::Set => None,
            Action::Typed(TypedAction::Put(element, _) | TypedAction::Remove(element)) => {
                duet_typed::get(&rows, element)?.map(|item| item.stamp)
            }
            // Another client has removed the TTL that this one continues.
            Action::Typed(TypedAction::Expire { key, renew: false, .. })
                if seen.deadline_ms.is_some() && duet_typed::is_permanent(&rows, key, Hlc::from_millis(now_ms))? =>
            {
                return Ok(Judgement::Skip);
            }
            Action::Typed(TypedAction::Expire { key, after_ms, renew }) => {
                let life = self.load(&row::life_key(key))?;
                let judgement = judge_ttl(life.as_ref(), *after_ms, *renew, seen.deadline_ms, now_ms, is_unseen);
                // A TTL whose time is over ends the whole value, also the elements that were added after that time.
                let ends_at_once = judgement == Judgement::Run && after_ms.is_some_and(|ms| ms <= 1);
                return Ok(match ends_at_once && has_row(&rows, key, is_unseen)? {
                    true if *renew => Judgement::Refuse,
                    // This TTL was meant only for a new value.
                    true => Judgement::Skip,
                    false => judgement,
                });
            }
            _ => None,
        };
        Ok(if version.is_some_and(is_unseen) { Judgement::Refuse } else { Judgement::IfUnchanged })
    }
}

/// Judges a new TTL of a typed value. Two sites often renew the same value, so the later end wins instead of a refusal.
fn judge_ttl(
    life: Option<&Record>,
    after_ms: Option<u64>,
    renews: bool,
    seen_end_ms: Option<u64>,
    now_ms: u64,
    is_unseen: impl Fn(Stamp) -> bool,
) -> Judgement {
    let Some((life, end_ms)) = life.and_then(|life| Some((life, life.deadline()?))) else {
        // A TTL that is missing before its time was removed, or its value was deleted.
        let was_removed = renews && seen_end_ms.is_some_and(|seen_end_ms| seen_end_ms > now_ms);
        return if was_removed { Judgement::Refuse } else { Judgement::Run };
    };
    if !renews && end_ms > now_ms {
        Judgement::Skip
    } else if !is_unseen(life.stamp) {
        Judgement::Run
    } else if seen_end_ms.is_some_and(|seen_end_ms| end_ms < seen_end_ms) {
        // Another client has shortened the TTL, perhaps to end a login.
        Judgement::Refuse
    } else if after_ms.is_some_and(|ms| now_ms.saturating_add(ms) < end_ms) {
        Judgement::Skip
    } else {
        Judgement::Run
    }
}

/// Returns whether an element of a typed value has a version that passes a test.
fn has_row(rows: &dyn Rows, key: &Bytes, test: impl Fn(Stamp) -> bool) -> Result<bool, MachineError> {
    for found in rows.range(&row::rows_of_kinds(key, Kind::Counter, Kind::Set))? {
        let (_, record) = found?;
        if record.live().is_some() && test(record.stamp) {
            return Ok(true);
        }
    }
    Ok(false)
}
