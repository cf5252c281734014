//! Unanswered eventual writes that a later removal of their session must not miss.
//!
//! A later stamp is enough to replace a plain value ([`crate::unsettled`]). But the delete of a range removes only the keys that its
//! member has, and the removal of a typed value only the additions that its member has:
//!
//! ```text
//!   put cart/cake ──► member 1 runs it, and is cut off before it answers
//!   delete cart/  ──► member 2 knows no cart/cake, so that key would return with member 1
//! ```
//!
//! So a session remembers the keys of such writes, also in its text, for as long as a member may lack them.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{Action, Change, Hlc, KeyRange, Kind, Op, TypedAction};
use serde::{Deserialize, Serialize};

/// The most writes in memory.
const IN_MEMORY: usize = 4096;
/// The most writes in a text, which must fit into a cookie.
const IN_TEXT: usize = 16;
/// In a text, a key of this length stands for all keys that begin with it.
const KEY_BYTES: usize = 64;

/// The data that an unanswered write may have stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnseenWrite {
    key: Bytes,
    is_prefix: bool,
    /// Whether it may have added to a counter, a set or a map.
    is_typed: bool,
}

impl UnseenWrite {
    /// Returns the write of a key as a text has it. An empty or a long key is a prefix.
    #[must_use]
    pub fn in_text(key: &[u8], is_typed: bool) -> UnseenWrite {
        let key = Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES)]);
        UnseenWrite { is_prefix: matches!(key.len(), 0 | KEY_BYTES), key, is_typed }
    }

    /// Returns all that an unconditional operation stores.
    pub(crate) fn all_of(op: &Op) -> Vec<UnseenWrite> {
        use TypedAction::{Add, AddOnce, Put};
        let stored = |action: &Action| match action {
            Action::Put { key, .. } => Some(UnseenWrite::of_key(key, false)),
            Action::Typed(action @ (Add(..) | AddOnce { .. } | Put(..))) => {
                Some(UnseenWrite::of_key(action.key(), true))
            }
            _ => None,
        };
        match op {
            Op::Write { mutation } if mutation.change != Change::Delete => {
                vec![UnseenWrite::of_key(&mutation.key, false)]
            }
            Op::Batch { actions } if !op.is_conditional() => actions.iter().filter_map(stored).collect(),
            _ => Vec::new(),
        }
    }

    fn of_key(key: &Bytes, is_typed: bool) -> UnseenWrite {
        UnseenWrite { key: key.clone(), is_prefix: false, is_typed }
    }

    fn overlaps(&self, range: &KeyRange) -> bool {
        range.contains(&self.key) || self.is_prefix && range.start.starts_with(&self.key)
    }

    /// Returns a write that covers both.
    fn join(&self, other: &UnseenWrite) -> UnseenWrite {
        let common = self.key.iter().zip(&other.key).take_while(|(own, other)| own == other).count();
        UnseenWrite { key: self.key.slice(..common), is_prefix: true, is_typed: self.is_typed || other.is_typed }
    }
}

/// The steps without which a removal could miss unanswered writes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Preparation {
    /// The member must have all writes of all members that were stamped before this.
    pub(crate) complete_before: Option<Hlc>,
    /// These plain keys must be deleted by name, which needs no other member.
    pub(crate) deletes: Vec<Bytes>,
}

/// The unanswered writes of a session, each with a time above its stamp.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnseenWrites(BTreeMap<UnseenWrite, Hlc>);

impl UnseenWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, write: UnseenWrite, before: Hlc) {
        let known = self.0.entry(write).or_default();
        *known = before.max(*known);
        if self.0.len() > IN_MEMORY {
            self.shrink_to(IN_MEMORY / 2);
        }
    }

    pub(crate) fn inherit(&mut self, other: &UnseenWrites) {
        other.0.iter().for_each(|(write, before)| self.add(write.clone(), *before));
    }

    /// Returns a few short entries that cover all writes.
    pub(crate) fn for_text(&self) -> UnseenWrites {
        let mut short = UnseenWrites::default();
        for (write, before) in &self.0 {
            let mut cut = UnseenWrite::in_text(&write.key, write.is_typed);
            cut.is_prefix |= write.is_prefix;
            short.add(cut, *before);
        }
        short.shrink_to(IN_TEXT);
        short
    }

    pub(crate) fn preparation_for(&self, op: &Op) -> Preparation {
        let mut preparation = Preparation::default();
        if self.is_empty() || op.is_conditional() {
            return preparation;
        }

        for range in removed_by(op) {
            let is_missed =
                |write: &UnseenWrite| write.overlaps(&range) && (write.is_typed || range.only_key().is_none());
            for (write, before) in self.0.iter().filter(|(write, _)| is_missed(write)) {
                if write.is_typed || write.is_prefix {
                    preparation.complete_before = preparation.complete_before.max(Some(*before));
                } else {
                    preparation.deletes.push(write.key.clone());
                }
            }
        }
        preparation
    }

    /// Forgets the puts that an acknowledged write has replaced.
    pub(crate) fn replaced(&mut self, op: &Op, stamp: Hlc) {
        let Op::Write { mutation } = op else { return };
        if !self.is_empty() {
            let write = UnseenWrite::of_key(&mutation.key, false);
            if self.0.get(&write).is_some_and(|before| *before <= stamp) {
                self.0.remove(&write);
            }
        }
    }

    /// Forgets the writes before a time, and returns whether one of them was typed.
    pub(crate) fn seen_before(&mut self, time: Hlc) -> bool {
        let was_typed = self.0.iter().any(|(write, before)| write.is_typed && *before <= time);
        self.0.retain(|_, before| *before > time);
        was_typed
    }

    /// Joins the oldest writes, because a member most likely has those.
    fn shrink_to(&mut self, count: usize) {
        if self.0.len() <= count {
            return;
        }
        let mut oldest = Vec::from_iter(std::mem::take(&mut self.0));
        oldest.sort_by_key(|(_, before)| *before);
        self.0.extend(oldest.split_off(oldest.len() + 1 - count));

        let joined = oldest.into_iter().reduce(|(joined, _), (write, before)| (joined.join(&write), before));
        if let Some((write, before)) = joined {
            self.add(write, before);
        }
    }
}

/// Returns the ranges in which an operation removes what its member has.
fn removed_by(op: &Op) -> Vec<KeyRange> {
    let removed = |action: &Action| match action {
        Action::Delete { range, .. } => Some(range.clone()),
        Action::Typed(action) => {
            let sets_counter = matches!(action, TypedAction::Put(element, _) if element.kind == Kind::Counter);
            (action.removes() || sets_counter).then(|| KeyRange::key(action.key().clone()))
        }
        _ => None,
    };
    match op {
        Op::Write { mutation } if mutation.change == Change::Delete => vec![KeyRange::key(mutation.key.clone())],
        op => op.actions().iter().filter_map(removed).collect(),
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Mutation;

    use super::*;

    fn delete(range: KeyRange) -> Op {
        Op::Batch { actions: vec![Action::Delete { range, limit: 0 }] }
    }

    fn waits_for(time_ms: u64) -> Preparation {
        Preparation { complete_before: Some(Hlc::from_millis(time_ms)), deletes: Vec::new() }
    }

    #[test]
    fn only_a_removal_that_could_miss_a_write_needs_a_preparation() {
        let mut unseen = UnseenWrites::default();
        unseen.add(UnseenWrite::in_text(b"cart/cake", false), Hlc::from_millis(10));
        unseen.add(UnseenWrite::in_text(b"visits", true), Hlc::from_millis(20));

        assert_eq!(unseen.preparation_for(&delete(KeyRange::prefix("cart/"))).deletes, ["cart/cake"]);
        assert_eq!(unseen.preparation_for(&delete(KeyRange::key("visits"))), waits_for(20));
        assert_eq!(unseen.preparation_for(&delete(KeyRange::key("cart/cake"))), Preparation::default());
        assert_eq!(unseen.preparation_for(&delete(KeyRange::prefix("other/"))), Preparation::default());

        unseen.replaced(&Op::Write { mutation: Mutation::delete("cart/cake") }, Hlc::from_millis(11));
        assert_eq!(unseen.preparation_for(&delete(KeyRange::prefix("cart/"))), Preparation::default());
        unseen.seen_before(Hlc::from_millis(20));
        assert!(unseen.is_empty());
    }

    #[test]
    fn a_short_text_covers_many_writes_and_long_keys() {
        let long = "k".repeat(500);
        let mut unseen = UnseenWrites::default();
        for number in 1..=10_000 {
            unseen.add(UnseenWrite::of_key(&format!("cart/{number}/tea").into(), false), Hlc::from_millis(number));
        }
        unseen.add(UnseenWrite::of_key(&long.clone().into(), false), Hlc::from_millis(20_000));

        let text = unseen.for_text();
        assert!(duet_proto::frame::encode(&text).len() < 600);
        assert_eq!(text.preparation_for(&delete(KeyRange::prefix("cart/7/"))), waits_for(9_986));
        assert_eq!(text.preparation_for(&delete(KeyRange::prefix(long))), waits_for(20_000));
        assert_eq!(text.preparation_for(&delete(KeyRange::prefix("other/"))), Preparation::default());
    }
}
