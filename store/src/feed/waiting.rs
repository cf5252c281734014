//! The watchers that wait for a change of their keys.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use duet_proto::KeyRange;
use tokio::sync::oneshot;

/// The watchers that wait.
///
/// Most ranges are single keys or prefixes. Such a range begins with a prefix of every key in it, so
/// the watchers of a key are found by looking up its prefixes. The few other ranges are compared one
/// by one.
#[derive(Default)]
pub(super) struct Waiting {
    last: u64,
    watchers: HashMap<u64, (KeyRange, oneshot::Sender<u64>)>,
    by_start: HashMap<Bytes, Vec<u64>>,
    /// How many ranges begin with a prefix of each length.
    lengths: BTreeMap<usize, usize>,
    others: Vec<u64>,
}

/// Returns whether every key of a range begins with its start.
fn begins_with_start(range: &KeyRange) -> bool {
    range.only_key().is_some() || *range == KeyRange::prefix(range.start.clone())
}

impl Waiting {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty() && self.by_start.is_empty() && self.lengths.is_empty() && self.others.is_empty()
    }

    pub(super) fn has_watchers(&self) -> bool {
        !self.watchers.is_empty()
    }

    pub(super) fn add(&mut self, range: KeyRange) -> (u64, oneshot::Receiver<u64>) {
        let (tell, woken) = oneshot::channel();
        self.last += 1;
        if begins_with_start(&range) {
            *self.lengths.entry(range.start.len()).or_default() += 1;
            self.by_start.entry(range.start.clone()).or_default().push(self.last);
        } else {
            self.others.push(self.last);
        }
        self.watchers.insert(self.last, (range, tell));
        (self.last, woken)
    }

    /// Removes a watcher. Returns whether it was still waiting.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        self.take(id).is_some()
    }

    fn take(&mut self, id: u64) -> Option<oneshot::Sender<u64>> {
        let (range, tell) = self.watchers.remove(&id)?;
        if !begins_with_start(&range) {
            self.others.retain(|other| *other != id);
            return Some(tell);
        }
        if let Some(ids) = self.by_start.get_mut(&range.start) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_start.remove(&range.start);
            }
        }
        if let Some(count) = self.lengths.get_mut(&range.start.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&range.start.len());
            }
        }
        Some(tell)
    }

    /// Wakes the watchers of a key. They need not read up to the commit `known`.
    pub(super) fn wake(&mut self, key: &[u8], known: u64) {
        if self.watchers.is_empty() {
            return;
        }
        let prefixes = self.lengths.range(..=key.len()).filter_map(|(length, _)| self.by_start.get(&key[..*length]));
        let candidates = prefixes.flatten().chain(&self.others);
        let contains = |id: &&u64| self.watchers.get(id).is_some_and(|(range, _)| range.contains(key));
        let woken: Vec<u64> = candidates.filter(contains).copied().collect();
        for id in woken {
            if let Some(tell) = self.take(id) {
                // The watcher may have left.
                let _ = tell.send(known);
            }
        }
    }

    pub(super) fn wake_all(&mut self, known: u64) {
        // In the order of their arrival: that of the map differs between two runs of a simulation.
        let mut ids: Vec<u64> = self.watchers.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            if let Some(tell) = self.take(id) {
                let _ = tell.send(known);
            }
        }
    }
}
