//! The TTLs that waiting writes give counters, sets and maps.
//!
//! Such a TTL ends the whole value, also the elements of the replica. The next write then begins a new value:
//!
//! ```text
//!   number     5                  6         (the TTL is over)     7
//!   write      add x, TTL 2 s     add y                           add z
//!   shown      x                  x y       nothing               z        begun by 7
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{Action, Element, EpochId, Kind, TypedAction, frame, next_key, row};
use duet_store::{StoreError, View};
use duet_typed::{Fault, Rows as _, Stored};
use serde::{Deserialize, Serialize};

use super::{
    now::Now,
    overlay::{Effect, Shown, Target},
    rows::{Entry, Rows},
};

/// Stands for the entry that has not arrived yet, while a value has ended.
const NEXT_ENTRY: u64 = u64::MAX;

/// The TTL of a typed value after some waiting writes. It is the value of their effect on [`Target::Life`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WaitingLife {
    pub(super) end_ms: Option<u64>,
    /// The number of the entry that has set this end.
    pub(super) given_by: u64,
    /// The number of the entry that has begun a new value after an end, or 0.
    pub(super) begun_by: u64,
}

impl WaitingLife {
    pub(super) fn of(effect: &Effect) -> WaitingLife {
        // The effects of release 0.4.0 have only the end.
        let life = effect.value.as_ref().and_then(|value| frame::decode(value).ok());
        life.unwrap_or(WaitingLife { end_ms: effect.ends_ms, given_by: effect.replaced_by(), begun_by: 0 })
    }

    /// Returns the TTL of a value at a time, by the entries above a mark.
    pub(super) fn read(
        (rows, store, id): (&Rows, &dyn View, EpochId),
        key: &[u8],
        mark: u64,
        now: Now,
    ) -> Result<WaitingLife, StoreError> {
        let effects = rows.effects(store, id, &row::life_key(key), mark)?;
        let mut life = effects.map(|[_, last]| WaitingLife::of(&last)).unwrap_or_default();
        if life.end_ms.is_some() && life.given_by <= mark && !rows.has_run_as_shown(store, life.given_by)? {
            life = WaitingLife { begun_by: life.begun_by, ..WaitingLife::default() };
        }
        Ok(match life {
            _ if now.is_past(life.end_ms) => WaitingLife { begun_by: NEXT_ENTRY, ..WaitingLife::default() },
            // The replica has the new value.
            _ if life.begun_by <= mark => WaitingLife { begun_by: 0, ..life },
            _ => life,
        })
    }

    /// Returns whether an element has ended, given its last effect. The first write after an end replaces its element.
    pub(super) fn hides(self, last: Option<&Effect>) -> bool {
        last.map_or(0, Effect::replaced_by) < self.begun_by
    }

    /// Returns the TTL before the changes of a new entry.
    pub(super) fn continued_by(self, number: u64) -> WaitingLife {
        WaitingLife { begun_by: self.begun_by.min(number), ..self }
    }
}

/// The course of a waiting TTL through the changes of one entry.
pub(super) struct LifeChanges {
    life: WaitingLife,
    /// The number of the entry.
    number: u64,
    /// Whether the value had a TTL before the entry, which a window leaves alone.
    had_ttl: bool,
    /// Whether the entry removes its last element.
    is_emptied: bool,
    earlier: Effect,
    effect: Option<Effect>,
}

impl LifeChanges {
    /// The window of an eventual write [continues](super::immediate) the TTL of the copy, and takes its place.
    pub(super) fn new(shown: &Shown, number: u64, is_emptied: bool, is_eventual: bool) -> LifeChanges {
        LifeChanges {
            life: shown.life.continued_by(number),
            number,
            had_ttl: shown.deadline_ms.is_some() && (!is_eventual || shown.life.end_ms.is_some()),
            is_emptied,
            earlier: shown.effect.clone().unwrap_or_default(),
            effect: None,
        }
    }

    /// Notes a change of the value. `end_after` turns a TTL into its end.
    pub(super) fn apply(&mut self, change: &Action, end_after: impl Fn(u64) -> u64) {
        let begins = self.life.begun_by == self.number;
        let ends_ms = match *change {
            Action::Typed(TypedAction::Expire { renew: false, .. }) if self.had_ttl && !begins => return,
            Action::Typed(TypedAction::Expire { after_ms, renew, .. }) => {
                if renew || self.life.end_ms.is_none() {
                    self.life.end_ms = after_ms.map(&end_after);
                    self.life.given_by = self.number;
                }
                after_ms.map(&end_after)
            }
            // The removal of the last element also ends the TTL.
            Action::Typed(TypedAction::Remove(_)) => {
                self.life.end_ms.take_if(|_| self.is_emptied);
                None
            }
            // An addition changes the TTL only if it begins a new value.
            _ if begins && self.effect.is_none() => None,
            // The replay needs the end under which an addition was made.
            _ if self.life.end_ms.is_some() => {
                self.effect.get_or_insert_with(|| self.earlier.clone());
                return;
            }
            _ => return,
        };
        let effect = self.effect.get_or_insert_with(|| self.earlier.next());
        effect.replace(self.number, None);
        effect.ends_ms = ends_ms;
    }

    /// Returns the effect of the entry on the TTL, if it has one.
    pub(super) fn into_effect(self) -> Option<Effect> {
        let mut effect = self.effect?;
        effect.value = Some(frame::encode(&self.life));
        Some(effect)
    }
}

/// The TTLs of typed values after each write that a site runs a second time. Such writes have no effects any more.
#[derive(Default)]
pub(super) struct KeptLives(BTreeMap<Bytes, KeptValue>);

#[derive(Default)]
struct KeptValue {
    /// Its TTL after each entry, by their numbers.
    lives: BTreeMap<u64, WaitingLife>,
    /// The elements that these entries have left.
    elements: BTreeSet<Element>,
}

impl KeptLives {
    /// Follows some entries in their order. Of those up to a mark, it keeps only the values that go on.
    pub(super) fn above(
        mark: u64,
        entries: impl Iterator<Item = Result<Entry, StoreError>>,
    ) -> Result<KeptLives, StoreError> {
        let mut values = BTreeMap::<Bytes, KeptValue>::new();
        let mut room = 0;
        for entry in entries {
            let entry = entry?;
            for change in entry.shown_changes() {
                let Action::Typed(action) = change else { continue };
                if let TypedAction::Expire { key, .. } = action {
                    values.entry(key.clone()).or_default();
                }
                if let Some(value) = values.get_mut(action.key()) {
                    value.apply(&entry, action);
                    if entry.number <= mark {
                        value.lives.retain(|number, _| *number == entry.number);
                    }
                }
            }
            if entry.number <= mark && values.len() > room {
                let goes_on = |life: &WaitingLife| life.end_ms.is_some() && !entry.time().is_past(life.end_ms);
                values.retain(|_, value| value.lives.values().any(goes_on));
                room = 2 * values.len();
            }
        }
        Ok(KeptLives(values))
    }

    /// Returns the TTL of a value after an entry, and after the last one.
    pub(super) fn of(&self, key: &Bytes, number: u64) -> Option<[WaitingLife; 2]> {
        let lives = &self.0.get(key)?.lives;
        Some([*lives.get(&number)?, *lives.last_key_value()?.1])
    }
}

impl KeptValue {
    fn apply(&mut self, entry: &Entry, action: &TypedAction) {
        let mut life = self.lives.last_key_value().map(|(_, life)| *life).unwrap_or_default();
        if entry.time().is_past(life.end_ms) {
            life = WaitingLife { begun_by: entry.number, ..WaitingLife::default() };
            self.elements.clear();
        }
        match action {
            TypedAction::Expire { after_ms, renew, .. } if *renew || life.end_ms.is_none() => {
                life.end_ms = after_ms.map(|ms| entry.end_after(ms));
                life.given_by = entry.number;
            }
            TypedAction::Add(element, _) | TypedAction::AddOnce { element, .. } | TypedAction::Put(element, _) => {
                self.elements.insert(element.clone());
            }
            // The value may have further elements. In doubt, its TTL has ended with this one, so no later element is lost.
            TypedAction::Remove(element) => {
                self.elements.remove(element);
                life.end_ms.take_if(|_| self.elements.is_empty());
            }
            _ => {}
        }
        self.lives.insert(entry.number, life);
    }
}

/// Adds all elements that a typed value has had, in the replica or by waiting writes.
pub(super) fn add_elements(
    (rows, store, id): (&Rows, &dyn View, EpochId),
    key: &[u8],
    targets: &mut BTreeSet<Target>,
) -> Result<(), Fault> {
    let mut range = row::rows_of_kinds(key, Kind::Counter, Kind::Set);
    let mut add = |row: &Bytes| targets.extend(row::element_of(row).map(Target::Element));
    for found in Stored::new(store, id.namespace).range(&range)? {
        let (row, _) = found?;
        row::split_part(&row).into_iter().for_each(|(element, _)| add(&row.slice_ref(element)));
    }
    while let Some(target) = rows.outer_target(store, id, &range, false)? {
        add(&target);
        range.start = next_key(&target);
    }
    Ok(())
}
