//! Feeds between a clean stop and the next start, so that watches outlast a restart of every replica.

use std::sync::atomic::Ordering::Relaxed;

use duet_proto::{Boot, NamespaceId, WatchPosition, frame};
use serde::{Deserialize, Serialize};

use super::{FeedCommit, FeedState, Feeds, Update, ends::Ends, precedes, writes::Writes};
use crate::{Batch, Family, Store, StoreError, layout};

/// The part of a feed that a watcher from another start or node can use.
#[derive(Serialize, Deserialize)]
pub(super) enum SavedFeed {
    Strong { from: WatchPosition, commits: Vec<(WatchPosition, Vec<Update>)>, end: WatchPosition },
    Eventual { writes: Writes, ends: Ends, end: WatchPosition },
}

impl Feeds {
    /// Returns the rows for the start after `boot`. Both engines must have ended.
    #[must_use]
    pub fn save(&self, boot: Boot) -> Batch {
        let mut batch = Batch::new();
        // Watchers are near the end of a feed, and a stop must be quick.
        let room = self.room.load(Relaxed) / 4;
        for (namespace, feed) in self.feeds.lock().feeds.iter().filter(|(id, _)| **id != NamespaceId::SYSTEM) {
            let Some(saved) = SavedFeed::of(&feed.lock(), room) else { continue };
            let key = [layout::FEED, &layout::namespace_prefix(*namespace)].concat();
            let value = layout::guard(&key, &frame::encode(&(boot, namespace, saved)));
            batch.put(Family::Node, key, value);
        }
        batch
    }

    /// Takes the feeds of the start before `boot` out of the store. Call this before the engines start.
    ///
    /// # Errors
    /// If the store fails. A damaged row only costs its watchers their positions.
    pub fn load(&self, store: &dyn Store, boot: Boot) -> Result<(), StoreError> {
        let (from, to) = layout::prefix_range(layout::FEED);
        let mut batch = Batch::new();
        for row in store.scan(Family::Node, &from, Some(&to))? {
            let (key, value) = row?;
            let saved = layout::unguard(&key, &value).ok().and_then(|bytes| frame::decode(&bytes).ok());
            if let Some((Boot(earlier), namespace, saved)) = saved
                && earlier.checked_add(1) == Some(boot.0)
            {
                self.of(namespace).lock().saved = Some(saved);
            }
            batch.delete(Family::Node, key);
        }
        if batch.is_empty() { Ok(()) } else { store.write(batch) }
    }
}

impl SavedFeed {
    fn of(state: &FeedState, room: usize) -> Option<SavedFeed> {
        let end = state.place.clone()?;
        if let WatchPosition::Frontier(_) = end {
            let is_empty = state.writes.is_empty() && state.ends.is_empty();
            return (!is_empty).then(|| SavedFeed::Eventual {
                writes: state.writes.clone(),
                ends: state.ends.clone(),
                end,
            });
        }

        let mut from = state.from.clone()?;
        let mut commits = Vec::new();
        let mut size = 0;
        for FeedCommit { place, updates, bytes } in state.commits.iter().rev() {
            size += bytes;
            if size > room || matches!(place, WatchPosition::Frontier(_)) {
                from = place.clone();
                break;
            }
            commits.push((place.clone(), updates.iter().map(|update| updates.unpacker(&update)()).collect()));
        }
        commits.reverse();
        (!commits.is_empty()).then_some(SavedFeed::Strong { from, commits, end })
    }

    pub(super) fn end(&self) -> &WatchPosition {
        let (SavedFeed::Strong { end, .. } | SavedFeed::Eventual { end, .. }) = self;
        end
    }

    /// Fills an empty feed, if these changes lead up to the position at which its replica was opened.
    pub(super) fn restore(self, state: &mut FeedState, opened: &WatchPosition) {
        match self {
            SavedFeed::Eventual { writes, ends, end } if end == *opened => {
                state.writes = writes;
                state.ends = ends;
            }
            // The stored state can be behind the feed. The replica then applies the rest again.
            SavedFeed::Strong { from, commits, end } if precedes(&from, opened) && precedes(opened, &end) => {
                state.from = Some(from);
                for (place, updates) in commits.into_iter().take_while(|(place, _)| precedes(place, opened)) {
                    let (updates, bytes) = state.pack(&updates);
                    state.bytes += bytes;
                    state.commits.push_back(FeedCommit { place, updates, bytes });
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, KeyRange, Stamp};

    use super::*;
    use crate::{View, memory::MemoryStore};

    const ID: NamespaceId = NamespaceId(7);

    fn at(revision: u64) -> WatchPosition {
        WatchPosition::Revision { epoch: Epoch(1), revision }
    }

    /// Saves the revisions 2 to 5 in the first start. Returns those that a watcher of revision 2 gets in a later one.
    fn after_restart(boot: Boot, opened: u64) -> Option<Vec<WatchPosition>> {
        let store = MemoryStore::new();
        let before = Feeds::default();
        before.of(ID).begin(at(1));
        for revision in 2..=5 {
            let update = Update { key: "k".into(), stamp: Stamp::default(), old: None, new: None, expired: false };
            before.of(ID).publish(at(revision), vec![update]);
        }
        store.write(before.save(Boot(1))).unwrap();

        let after = Feeds::default();
        after.load(&*store, boot).unwrap();
        assert_eq!(store.scan(Family::Node, b"", None).unwrap().count(), 0);
        let feed = after.of(ID);
        feed.begin(at(opened));
        let part = feed.read(feed.find(&at(2))?, &KeyRange::all(), usize::MAX).unwrap();
        Some(part.commits.into_iter().map(|commit| commit.place).collect())
    }

    #[test]
    fn a_saved_feed_counts_only_up_to_the_stored_state_and_without_a_gap() {
        assert_eq!(after_restart(Boot(2), 5), Some(vec![at(3), at(4), at(5)]));
        assert_eq!(after_restart(Boot(2), 4), Some(vec![at(3), at(4)]));
        assert_eq!(after_restart(Boot(2), 6), None);
        assert_eq!(after_restart(Boot(3), 5), None);
    }
}
