//! One change of a rewind, and the conditional write that makes it.

use bytes::Bytes;
use duet_proto::{
    Action, Check, Comparison, Condition, Expect, KeyRange, Lifetime, Stamp, Test, TypedAction, WayInBug,
};
use serde::{Deserialize, Serialize};

use crate::records::Name;

/// Two expiries within this time count as equal. A write names its TTL, so a rewind moves an expiry by its latency.
const SAME_EXPIRY_MS: u64 = 2000;

/// A plain value or an element at some revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) value: Bytes,
    /// Without a stamp, a condition compares the value.
    pub(super) stamp: Option<Stamp>,
    pub(super) expires_ms: Option<u64>,
    pub(super) is_leased: bool,
}

impl Version {
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }
}

/// The replacement of one version by another. `None` stands for an absent value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) name: Name,
    pub(super) from: Option<Version>,
    pub(super) to: Option<Version>,
}

impl Change {
    /// Returns whether a reader could tell the two versions apart by more than their stamps.
    pub(super) fn is_needed(&self) -> bool {
        let (Some(from), Some(to)) = (&self.from, &self.to) else { return true };
        let end = |version: &Version| version.expires_ms.unwrap_or(u64::MAX);
        from.value != to.value || from.is_leased != to.is_leased || end(from).abs_diff(end(to)) > SAME_EXPIRY_MS
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = &Version> {
        self.from.iter().chain(&self.to)
    }

    /// Returns whether the value that would come back has expired.
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.to.as_ref().is_some_and(|to| to.has_expired(now_ms))
    }

    /// Returns the change that undoes this one.
    pub(super) fn reversed(self) -> Change {
        let from = self.to.map(|written| Version { stamp: None, ..written });
        Change { name: self.name, from, to: self.from }
    }

    /// Returns the actions that make the change, unless another client was faster.
    pub(super) fn write(&self, now_ms: u64) -> Vec<Action> {
        let ttl_ms = self.to.as_ref().and_then(|to| to.expires_ms).map(|at_ms| at_ms.saturating_sub(now_ms));
        let value = self.to.as_ref().map(|to| to.value.clone());
        let mut actions = match (self.name.clone(), value) {
            (Name::Key(key), None) => vec![Action::Delete { range: KeyRange::key(key), limit: 1 }],
            (Name::Key(key), Some(value)) => {
                vec![Action::Put { key, value, lifetime: ttl_ms.map_or(Lifetime::Unlimited, Lifetime::Millis) }]
            }
            (Name::Element(element), None) => vec![Action::Typed(TypedAction::Remove(element))],
            (Name::Element(element), Some(value)) => {
                let key = element.key.clone();
                let mut actions = vec![Action::Typed(TypedAction::Put(element, value))];
                if self.versions().any(|version| version.expires_ms.is_some()) {
                    actions.push(Action::Typed(TypedAction::Expire { key, after_ms: ttl_ms, renew: true }));
                }
                actions
            }
        };
        let conditions = if WayInBug::RewindsOverwrite.is_planted() { Vec::new() } else { vec![self.condition()] };
        actions.insert(0, Action::If { conditions, at_start: false, then: actions.len() as u32, otherwise: 0 });
        actions
    }

    /// Returns an action that tests whether the change is already made.
    pub(super) fn test(&self) -> Action {
        let conditions = vec![self.clone().reversed().condition()];
        Action::If { conditions, at_start: false, then: 0, otherwise: 0 }
    }

    fn condition(&self) -> Condition {
        let on_key = |test| Condition { range: KeyRange::key(self.name.key().clone()), test };
        match (self.name.clone(), self.from.clone()) {
            (Name::Key(_), None) => on_key(Test::State(Expect::Absent)),
            (Name::Key(_), Some(Version { stamp: Some(stamp), .. })) => on_key(Test::State(Expect::Stamp(stamp))),
            (Name::Key(_), Some(from)) => on_key(Test::Value(Comparison::Equal, from.value)),
            (Name::Element(element), None) => Condition::on(element, Check::Absent),
            (Name::Element(element), Some(from)) => Condition::on(element, Check::Is(from.value)),
        }
    }
}
