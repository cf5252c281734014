//! From the changes in a feed to the events of a watcher.
//!
//! An eventual epoch only notes *that* an element of a typed value has changed. Its value is read here.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Body, Cleared, Element, ElementChange, Error, Item, ItemPage, ItemScan, KeyChange,
    KeyRange, Op, Outcome, Stamp, TypedAction, WatchCursor, WatchEvent, WatchPosition, row,
};
use duet_store::{Commit, Update};
use tokio::time::Instant;

use super::{Run, compacted, note};

impl Run<'_> {
    /// Returns the events of some commits, except for those that the watcher knows. Notes in its cursor what else the
    /// events have seen.
    pub(super) async fn events(
        &self,
        commits: Vec<Commit>,
        cursor: &mut WatchCursor,
        deadline: Instant,
    ) -> Result<Vec<WatchEvent>, Error> {
        let mut events = Vec::new();
        let mut noted = BTreeMap::new();
        for Commit { place, updates } in commits {
            let revision = match (&place, &cursor.place) {
                // Another member may have been ahead of this one.
                (WatchPosition::Revision { revision, .. }, WatchPosition::Revision { revision: known, .. })
                    if revision <= known =>
                {
                    continue;
                }
                (WatchPosition::Revision { revision, .. }, _) => Some(*revision),
                (WatchPosition::Frontier(_), _) => None,
            };
            for update in updates {
                match revision {
                    _ if !row::is_reserved(&update.key) => events.push(self.plain(update, revision.unwrap_or(0))),
                    _ if !self.wants_types() || row::is_renewal(&update.key) => {}
                    Some(revision) => events.push(typed(update, revision)),
                    None => drop(noted.insert(update.key, (place.epoch(), update.stamp))),
                }
            }
        }
        // The present values are at least as new as all other events. Those of later epochs have events of their own.
        while let Some((key, (epoch, stamp))) = noted.pop_first() {
            let changes = match row::element_of(&key) {
                Some(element) => vec![self.read_element(element, stamp, cursor, deadline).await?],
                None => {
                    let owner = Bytes::from(row::owner(&key).into_owned());
                    let left = self.read_value(&owner, cursor, deadline).await?;
                    let rows = row::rows_of(&KeyRange::key(owner.clone()));
                    if left.iter().any(|change| change.stamp.epoch > epoch) {
                        return Err(compacted("a typed value has ended, and was changed again after a switch"));
                    }
                    while noted.first_key_value().is_some_and(|(next, _)| rows.contains(next)) {
                        noted.pop_first();
                    }
                    events.push(WatchEvent::Cleared(Cleared::new(owner, 0)));
                    left
                }
            };
            events.extend(
                changes.into_iter().filter(|change| change.stamp.epoch <= epoch).map(WatchEvent::ElementChanged),
            );
        }
        Ok(events)
    }

    fn plain(&self, Update { key, stamp, old, new, expired }: Update, revision: u64) -> WatchEvent {
        let value = new.as_ref().and_then(Body::value).cloned();
        let attributes = new.map(|new| new.attributes()).unwrap_or_default();
        let old = old.filter(|_| self.watch.previous);
        let previous = old.as_ref().and_then(Body::value).cloned();
        let previous_attributes = old.map(|old| old.attributes()).unwrap_or_default();
        WatchEvent::Changed(KeyChange {
            key,
            stamp,
            value,
            attributes,
            expired,
            previous,
            previous_attributes,
            revision,
        })
    }

    /// Returns the present state of an element that was changed at `stamp`.
    async fn read_element(
        &self,
        element: Element,
        stamp: Stamp,
        cursor: &mut WatchCursor,
        deadline: Instant,
    ) -> Result<ElementChange, Error> {
        let actions = vec![Action::Typed(TypedAction::Get(element.clone()))];
        let Outcome::Batch(mut result) = self.read_present(Op::Batch { actions }, cursor, deadline).await? else {
            return Err(self.unexpected());
        };
        let Some(ActionResult::Read { mut entries, .. }) = result.results.pop() else {
            return Err(self.unexpected());
        };
        let (value, stamp) = entries.pop().map_or((None, stamp), |entry| (Some(entry.value), entry.stamp.max(stamp)));
        Ok(ElementChange::new(element, value, stamp, 0))
    }

    /// Returns the present elements of a key whose lifetime has changed.
    async fn read_value(
        &self,
        key: &Bytes,
        cursor: &mut WatchCursor,
        deadline: Instant,
    ) -> Result<Vec<ElementChange>, Error> {
        let scan = Box::new(ItemScan::new(KeyRange::key(key.clone())));
        let change = |Item { element, value, stamp, .. }| ElementChange::new(element, Some(value), stamp, 0);
        match self.read_present(Op::Items(scan), cursor, deadline).await? {
            Outcome::Items(ItemPage { items, next: None }) => Ok(items.into_iter().map(change).collect()),
            _ => Err(compacted("the TTL of a large set or map has ended")),
        }
    }

    /// Reads the present state, which may be newer than the position of the watcher. Another member must have as much
    /// before it continues the watch.
    async fn read_present(&self, op: Op, cursor: &mut WatchCursor, deadline: Instant) -> Result<Outcome, Error> {
        let answer = self.read(op, deadline).await?;
        for (node, hlc) in answer.meta.token.into_iter().flat_map(|token| token.seen) {
            note(&mut cursor.seen, node, hlc);
        }
        Ok(answer.outcome)
    }
}

/// Returns the event for the change of a typed value in a strong epoch.
fn typed(Update { key, stamp, new, .. }: Update, revision: u64) -> WatchEvent {
    match row::element_of(&key) {
        Some(element) => {
            let value = new.as_ref().and_then(Body::value).cloned();
            WatchEvent::ElementChanged(ElementChange::new(element, value, stamp, revision))
        }
        None => WatchEvent::Cleared(Cleared::new(row::owner(&key).into_owned().into(), revision)),
    }
}
