//! Events for watchers. A watcher knows elements, not rows.
//!
//! In a feed, the change of an element has the prefix of its rows as its key. The key of a lifetime says that all
//! elements of the value have ended at once. Only sites need the renewals of lifetimes.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{
    Body, ItemPage, ItemScan, KeyRange, Stamp,
    row::{self, Life, Part, Slot, Writer},
};
use duet_store::Update;

use crate::{Fault, Rows, get, page};

/// Returns the change for the feed of an eventual epoch, if a watcher needs one. For an element, it has no values:
/// only a request of a watcher reads the other rows. So a member without watchers merges a row like any record.
#[must_use]
pub fn notice(update: Update) -> Option<Update> {
    if !row::is_reserved(&update.key) {
        return Some(update);
    }
    Some(Update { key: changed(&update)?, old: None, new: None, ..update })
}

/// Returns the changes of one revision for watchers: those of plain values, and then the new values of the changed
/// elements. `rows` are those after the revision. `exact` says that each write has replaced the rows of its element.
///
/// # Errors
/// If the rows cannot be read.
pub fn events(mut updates: Vec<Update>, rows: &dyn Rows, exact: bool) -> Result<Vec<Update>, Fault> {
    // The stamp of each change, and its value if that is known.
    let mut changes = BTreeMap::<Bytes, (Stamp, Option<Bytes>)>::new();
    for update in updates.extract_if(.., |update| row::is_reserved(&update.key)) {
        let Some(key) = changed(&update) else { continue };
        let only = Part { writer: Writer::default(), slot: Slot::Value };
        let whole = exact && row::split_part(&update.key).is_some_and(|(_, part)| part == only);
        match update.new.as_ref().and_then(Body::value).filter(|_| whole && !row::is_life(&key)) {
            Some(value) => drop(changes.insert(key, (update.stamp, Some(value.clone())))),
            None => drop(changes.entry(key).or_insert((update.stamp, None))),
        }
    }
    while let Some((key, (stamp, mut value))) = changes.pop_first() {
        match row::element_of(&key) {
            Some(element) if value.is_none() => value = get(rows, &element)?.map(|item| item.value),
            Some(_) => {}
            None if row::is_renewal(&key) => {}
            // Late writes can outlive the end of a value, or take it back.
            None => {
                let mut scan = Some(ItemScan::new(KeyRange::key(row::owner(&key).into_owned())));
                while let Some(rest) = scan {
                    let ItemPage { items, next } = page(rows, &rest)?;
                    let left = items.into_iter();
                    changes.extend(
                        left.map(|item| (row::element_prefix(&item.element), (item.stamp, Some(item.value)))),
                    );
                    scan = next.map(|from| ItemScan { from, ..rest });
                }
            }
        }
        updates.push(Update { key, stamp, old: None, new: value.map(Body::Value), expired: false });
    }
    Ok(updates)
}

/// Returns the key in a feed for the change of a row. `None` if readers cannot notice the change.
fn changed(update: &Update) -> Option<Bytes> {
    if update.expired {
        return None;
    }
    if row::is_life(&update.key) {
        let [old, new] = [&update.old, &update.new].map(|body| Life::of(body.as_ref()));
        return match old.cut == new.cut {
            false => Some(update.key.clone()),
            true => (old.deadline_ms != new.deadline_ms).then(|| row::renewal_key(&update.key)),
        };
    }
    row::split_part(&update.key).map(|(prefix, _)| update.key.slice_ref(prefix))
}
