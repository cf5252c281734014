//! Feeds: the latest changes of each namespace, in memory, for watchers.
//!
//! Both engines publish every change here once it may be shown, so a watcher on this node follows a
//! namespace through switches of its mode. A feed has a limited size. A watcher that is too slow
//! finds a [`Gap`], and the engine must then read what it missed from the disk.
//!
//! A watcher that has read everything waits for its own keys only. It is woken at the next change of
//! one of them, and need not read the changes before that. So thousands of idle watchers cost
//! nothing, however many other keys change.

mod ends;
mod packed;
mod saved;
mod waiting;
mod writes;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, HashMap, VecDeque},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use duet_proto::{
    Amount, Body, Epoch, Hidden, KeyRange, NamespaceId, Record, Stamp, Summary, Token, WatchPosition,
    portion::Portion, row,
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

pub use self::ends::End;
use self::{
    ends::Ends,
    packed::{Packed, Packer},
    saved::SavedFeed,
    waiting::Waiting,
    writes::Writes,
};
use crate::Table;

/// The memory of all feeds together, in bytes, unless the node has little.
const ALL_BYTES: usize = 64 << 20;
/// Each feed may use this much, however many there are.
const MIN_BYTES: usize = 64 << 10;
/// The most that one feed keeps, in bytes.
const FEED_BYTES: Portion = Portion::new("feed", ALL_BYTES, 2 * UPDATE_BYTES);
/// The memory of a change besides its key and values, in bytes.
const UPDATE_BYTES: usize = 256;
/// Changes that one read looks at.
const LOOKED_AT: Portion = Portion::new("updates of a feed", 4096, 1);

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The key.
    pub key: Bytes,
    /// The version that the change has created.
    pub stamp: Stamp,
    /// The value before, unless there was none.
    pub old: Option<Body>,
    /// The value after, or `None` if the key was deleted.
    pub new: Option<Body>,
    /// Whether the value was deleted at its end. For a row of a typed value: whether it was swept.
    pub expired: bool,
}

impl Update {
    /// Returns the change from one record to another, unless the key has no value before and after
    /// it. `stamp` is the version of a delete that leaves no record.
    #[must_use]
    pub fn between(key: &Bytes, old: Option<&Record>, new: Option<&Record>, stamp: Stamp) -> Option<Update> {
        let value = |record: Option<&Record>| record.filter(|record| record.live().is_some()).map(|r| r.body.clone());
        let before = value(old);
        let after = value(new);
        let stamp = new.map_or(stamp, |new| new.stamp);
        let changes = before.is_some() || after.is_some();
        let expired = new.is_some_and(|new| matches!(new.body, Body::Removal { swept: true, .. }));
        changes.then(|| Update { key: key.clone(), stamp, old: before, new: after, expired })
    }

    /// Returns whether the change only renews the lease of a value. An eventual epoch stores a new record for that.
    fn renews(&self) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else { return false };
        let lease = |body: &Body| body.attributes().expiry.and_then(|expiry| expiry.lease());
        lease(new).is_some() && lease(old) == lease(new) && old.value() == new.value()
    }

    /// Returns the size of the key and both values.
    fn size(&self) -> usize {
        let size = |value: &Option<Body>| value.as_ref().map_or(0, Body::size);
        self.key.len() + size(&self.old) + size(&self.new)
    }
}

/// Changes that belong together, and the position after them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The position.
    pub place: WatchPosition,
    /// The changes.
    pub updates: Vec<Update>,
}

/// Some changes between a watcher's position and the end of the feed are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap;

/// The feeds of a node.
#[derive(Default)]
pub struct Feeds {
    feeds: Mutex<FeedMap>,
    /// The size of each feed, in bytes.
    room: Arc<AtomicUsize>,
}

#[derive(Default)]
struct FeedMap {
    feeds: BTreeMap<NamespaceId, Arc<Feed>>,
    /// The last number of the feeds that were removed. New ones begin after it, so that no watcher
    /// continues in another feed than its own.
    used: u64,
    /// A lower limit for the memory of all feeds.
    limit: Option<usize>,
}

impl fmt::Debug for Feeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feeds").finish_non_exhaustive()
    }
}

impl Feeds {
    /// Limits the memory of all feeds together. Call this before the first feed is used.
    pub fn limit(&self, bytes: usize) {
        self.feeds.lock().limit = Some(bytes.min(ALL_BYTES));
    }

    /// Returns the feed of a namespace.
    #[must_use]
    pub fn of(&self, namespace: NamespaceId) -> Arc<Feed> {
        let mut map = self.feeds.lock();
        let FeedMap { feeds, used, limit } = &mut *map;
        let feed =
            feeds.entry(namespace).or_insert_with(|| Arc::new(Feed::new(*used + 1, self.room.clone()))).clone();
        let all = limit.unwrap_or(ALL_BYTES);
        self.room.store((all / feeds.len()).max(MIN_BYTES).min(FEED_BYTES.get()), Relaxed);
        feed
    }

    /// Answers all waiting watchers with their present positions, with which they can continue on another node.
    pub fn dismiss_watchers(&self) {
        self.feeds.lock().feeds.values().for_each(|feed| feed.lock().dismiss_watchers());
    }

    /// Ends the feed of a namespace that this node no longer has. Its watchers find a gap.
    pub fn remove(&self, namespace: NamespaceId) {
        let mut map = self.feeds.lock();
        if let Some(feed) = map.feeds.remove(&namespace) {
            map.used = map.used.max(feed.close());
        }
    }
}

/// The feed of one namespace.
pub struct Feed {
    state: Mutex<FeedState>,
    room: Arc<AtomicUsize>,
}

struct FeedState {
    /// The number of the first commit in the list. Numbers begin with 1.
    first: u64,
    commits: VecDeque<FeedCommit>,
    bytes: usize,
    packer: Packer,
    /// The position before the first commit in the list, and the one after the last.
    from: Option<WatchPosition>,
    place: Option<WatchPosition>,
    /// The last change of each key in an eventual epoch, among the commits up to `indexed`. Only
    /// readers extend it, so it costs nothing without watchers.
    /// Each epoch has its own: the strong epoch between two of them begins with the last changes of the first.
    latest: BTreeMap<Epoch, HashMap<Box<[u8]>, LatestChange>>,
    indexed: u64,
    waiting: Waiting,
    amount: Amount,
    freed: Hidden,
    ends: Ends,
    writes: Writes,
    /// Whether commits were dropped for lack of room, since the feed has begun.
    has_overflowed: bool,
    /// The last commit and its position when all waiting watchers were last sent away.
    dismissal: Option<(u64, WatchPosition)>,
    /// The feed of the start before, until the replica is opened.
    saved: Option<Box<SavedFeed>>,
}

/// The last change of a key.
#[derive(Clone, Copy)]
struct LatestChange {
    commit: u64,
    stamp: Stamp,
}

/// Changes that [`Feed::prepare`] has copied, and their size. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Prepared(Option<(Packed, usize)>);

/// A commit in the feed.
struct FeedCommit {
    place: WatchPosition,
    updates: Packed,
    bytes: usize,
}

/// The changes that one read returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The changes of keys in the range.
    pub commits: Vec<Commit>,
    /// The versions of the later changes for which some were left out.
    pub replacing: Vec<Stamp>,
    /// The number of the last commit that was looked at.
    pub next: u64,
    /// The position after it.
    pub place: WatchPosition,
    /// Whether that is the end of the feed.
    pub end: bool,
}

/// Returns whether a position in the log of a strong epoch, or its epoch, comes before another one.
/// Frontiers of one epoch are not ordered.
fn precedes(one: &WatchPosition, other: &WatchPosition) -> bool {
    match one.epoch().cmp(&other.epoch()) {
        Ordering::Less => true,
        Ordering::Greater => false,
        Ordering::Equal => match (one, other) {
            (WatchPosition::Revision { revision: one, .. }, WatchPosition::Revision { revision: other, .. }) => {
                one <= other
            }
            _ => false,
        },
    }
}

impl Feed {
    fn new(first: u64, room: Arc<AtomicUsize>) -> Feed {
        let state = FeedState {
            first,
            commits: VecDeque::new(),
            bytes: 0,
            packer: Packer::default(),
            from: None,
            place: None,
            latest: BTreeMap::new(),
            indexed: 0,
            waiting: Waiting::default(),
            amount: Amount::default(),
            freed: Hidden::default(),
            ends: Ends::default(),
            writes: Writes::default(),
            has_overflowed: false,
            dismissal: None,
            saved: None,
        };
        Feed { state: state.into(), room }
    }

    fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock()
    }

    /// Notes how much data the replica has. An engine calls this before it answers the writes that the numbers include.
    pub fn set_amount(&self, summary: &Summary, table: Option<&Table>) {
        let mut state = self.lock();
        state.amount = Amount { digest: summary.digest, keys: summary.keys, bytes: table.and_then(Table::size) };
        state.freed = table.map_or(state.freed, Table::freed);
    }

    /// Returns [`Table::freed`] as of the amount.
    #[must_use]
    pub fn freed(&self) -> Hidden {
        self.lock().freed
    }

    /// Returns how much data the replica has.
    #[must_use]
    pub fn amount(&self) -> Amount {
        self.lock().amount
    }

    /// Notes the writes of an eventual step, and the ends of values. An engine calls this before it publishes them.
    pub fn note_step(&self, writes: &[(Stamp, Bytes)], ends: &[End]) {
        let room = self.room.load(Relaxed);
        let mut state = self.lock();
        ends.iter().for_each(|end| state.ends.add(end, room / 4));
        for (stamp, key) in writes {
            state.writes.add(*stamp, key, room / 8);
            state.ends.note_write(*stamp, key);
        }
    }

    /// Notes that the feed lacks the writes up to `held`, and the ends up to a time.
    pub fn note_unknown_steps(&self, held: Token, time_ms: u64) {
        let mut state = self.lock();
        // Later writes may have replaced the values of an earlier epoch, and the strong epoch in between lists none.
        if held.epoch > state.writes.epoch() {
            state.ends = Ends::default();
        }
        state.writes = Writes::after(held);
        state.ends.forget(time_ms);
    }

    /// Returns the stamps and keys of all writes since the first one beyond a frontier, unless the feed has forgotten some.
    #[must_use]
    pub fn writes_since<'a>(&self, frontier: &'a Token) -> Option<impl Iterator<Item = (Stamp, Bytes)> + use<'a>> {
        self.lock().writes.since(frontier)
    }

    /// Returns the values of a range that may have ended after the time of a frontier, unless the feed has forgotten some.
    #[must_use]
    pub fn ends_after(&self, frontier: &Token, range: &KeyRange) -> Option<Vec<End>> {
        let time_ms = frontier.seen.iter().map(|(_, hlc)| hlc.millis()).max();
        self.lock().ends.after(time_ms.unwrap_or(0), range)
    }

    /// Adds changes, and wakes the watchers of their keys.
    pub fn publish(&self, place: WatchPosition, updates: Vec<Update>) {
        if let WatchPosition::Frontier(_) = place {
            return self.publish_prepared(place, self.prepare(updates));
        }
        let state = &mut *self.lock();
        let (updates, bytes) = state.pack(&updates);
        self.push(state, FeedCommit { place, updates, bytes });
    }

    /// Copies the changes of an eventual step, while they are still in the processor's cache. Watchers see none of them
    /// yet. The renewal of a lease is no change, as in a strong epoch.
    #[must_use]
    pub fn prepare(&self, mut updates: Vec<Update>) -> Prepared {
        updates.retain(|update| !update.renews());
        Prepared((!updates.is_empty()).then(|| self.lock().pack(&updates)))
    }

    /// Does the rest of [`Feed::publish`]. Without changes, it only notes the position.
    pub fn publish_prepared(&self, place: WatchPosition, prepared: Prepared) {
        let Some((updates, bytes)) = prepared.0 else { return self.reach(place) };
        self.push(&mut self.lock(), FeedCommit { place, updates, bytes });
    }

    /// Adds a commit, wakes its watchers, and drops the oldest commits that no longer fit.
    fn push(&self, state: &mut FeedState, commit: FeedCommit) {
        if state.waiting.has_watchers() {
            let known = state.end();
            commit.updates.iter().for_each(|update| state.waiting.wake(&row::owner(update.key), known));
        }
        state.bytes += commit.bytes;
        state.place = Some(commit.place.clone());
        state.commits.push_back(commit);
        let room = self.room.load(Relaxed);
        while state.bytes > room && state.commits.len() > 1 {
            state.drop_first();
        }
    }

    /// Notes a later position without any changes before it. The replica of an earlier epoch may still
    /// report its own.
    pub fn reach(&self, place: WatchPosition) {
        let mut state = self.lock();
        if state.place.as_ref().is_some_and(|last| last.epoch() > place.epoch()) {
            return;
        }
        if state.from.is_none() {
            state.from = Some(place.clone());
        }
        state.place = Some(place);
    }

    /// Begins at the position of a replica that was opened from the disk. The feed lacks what the replica has got
    /// before, even if it knows the end of the epoch before, unless a clean stop has saved that.
    pub fn begin(&self, place: WatchPosition) {
        let mut state = self.lock();
        if state.place.as_ref().is_none_or(|last| last.epoch() <= place.epoch()) {
            state.clear(Some(place.clone()));
            if let Some(saved) = state.saved.take_if(|saved| saved.end().epoch() <= place.epoch()) {
                saved.restore(&mut state, &place);
            }
        }
    }

    /// Forgets everything, because the data of the namespace was replaced by a copy. All watchers
    /// find a gap.
    pub fn restart(&self, place: WatchPosition) {
        self.lock().clear(Some(place));
    }

    /// Returns the last number that was used.
    fn close(&self) -> u64 {
        let mut state = self.lock();
        state.clear(None);
        state.first
    }

    /// Returns the number of the last commit and the position after it. `None` if the node has no
    /// replica of the namespace, or one that does not report its position.
    #[must_use]
    pub fn end(&self) -> Option<(u64, WatchPosition)> {
        let state = self.lock();
        Some((state.end(), state.place.clone()?))
    }

    /// Returns the number of the last commit that a watcher with a position in a strong epoch knows.
    /// `None` if there is a gap.
    #[must_use]
    pub fn find(&self, known: &WatchPosition) -> Option<u64> {
        let state = self.lock();
        if !state.from.as_ref().is_some_and(|from| precedes(from, known)) {
            return None;
        }
        let after = state.commits.partition_point(|commit| precedes(&commit.place, known));
        Some(state.first - 1 + after as u64)
    }

    /// Returns whether a watcher waits for a change.
    #[must_use]
    pub fn has_watchers(&self) -> bool {
        self.lock().waiting.has_watchers()
    }

    /// Returns whether the feed has dropped changes for lack of room. Otherwise it has all since its replica was opened or copied.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.lock().has_overflowed
    }

    /// Returns whether a commit is half way to leaving the feed, and so those of the other members.
    #[must_use]
    pub fn is_fading(&self, commit: u64) -> bool {
        let state = self.lock();
        state.bytes > self.room.load(Relaxed) / 2 && commit < state.first + state.commits.len() as u64 / 2
    }

    /// Returns the position after the commit `known`, if all waiting watchers were sent away there.
    #[must_use]
    pub fn dismissed_at(&self, known: u64) -> Option<WatchPosition> {
        self.lock().dismissal.as_ref().filter(|(end, _)| *end == known).map(|(_, place)| place.clone())
    }

    /// Waits until the feed has every change up to a position in a strong epoch.
    pub async fn reached(self: &Arc<Feed>, place: &WatchPosition) {
        loop {
            let Some((end, last)) = self.end() else { return };
            if precedes(place, &last) {
                return;
            }
            if let Some(mut next) = self.wait(end, &KeyRange::all()) {
                next.woken().await;
            }
        }
    }

    /// Returns the changes of a range after the commit `known`, up to `bytes`. The changes of a
    /// commit stay together. Of a key in an eventual epoch, only the latest change is returned.
    ///
    /// # Errors
    /// [`Gap`].
    pub fn read(&self, known: u64, range: &KeyRange, bytes: usize) -> Result<Part, Gap> {
        let mut state = self.lock();
        let place = state.place.clone().ok_or(Gap)?;
        let skip = known.saturating_add(1).checked_sub(state.first).ok_or(Gap)? as usize;
        if known > state.end() {
            return Err(Gap);
        }
        let mut part = Part { commits: Vec::new(), replacing: Vec::new(), next: known, place, end: true };
        let mut size = 0;
        let mut looked = 0;
        let mut found = Vec::new();
        state.index();
        for commit in state.commits.range(skip.min(state.commits.len())..) {
            if size >= bytes || looked >= LOOKED_AT.get() {
                part.end = false;
                break;
            }
            part.next += 1;
            let mut updates = Vec::new();
            let latest = state.latest.get(&commit.place.epoch());
            for update in commit.updates.iter() {
                looked += 1;
                if !range.contains(&row::owner(update.key)) {
                    continue;
                }
                match latest.and_then(|latest| latest.get(update.key)) {
                    Some(latest) if latest.commit > part.next => part.replacing.push(latest.stamp),
                    _ => {
                        size += UPDATE_BYTES + update.key.len() + update.rest.len();
                        updates.push(commit.updates.unpacker(&update));
                    }
                }
            }
            if !updates.is_empty() {
                found.push((commit.place.clone(), updates));
            }
        }
        if !part.end {
            // The last commit that was looked at, or the one before the list.
            let last = (part.next + 1 - state.first) as usize;
            let place = match last.checked_sub(1) {
                Some(last) => state.commits.get(last).map(|commit| commit.place.clone()),
                None => state.from.clone(),
            };
            part.place = place.unwrap_or(part.place);
        }
        drop(state);
        for (place, updates) in found {
            part.commits.push(Commit { place, updates: updates.into_iter().map(|unpack| unpack()).collect() });
        }
        Ok(part)
    }

    /// Waits for a change of a key in the range after the commit `known`, which must be the last one.
    /// Returns `None` if it is not.
    #[must_use]
    pub fn wait(self: &Arc<Feed>, known: u64, range: &KeyRange) -> Option<Wait> {
        let mut state = self.lock();
        if known != state.end() {
            return None;
        }
        let (id, woken) = state.waiting.add(range.clone());
        Some(Wait { feed: self.clone(), id, woken })
    }
}

impl FeedState {
    /// Copies changes, and returns them with their size.
    fn pack(&mut self, updates: &[Update]) -> (Packed, usize) {
        let bytes = updates.iter().map(|update| UPDATE_BYTES + update.size()).sum();
        (self.packer.pack(updates, self.bytes), bytes)
    }

    fn end(&self) -> u64 {
        self.first - 1 + self.commits.len() as u64
    }

    fn dismiss_watchers(&mut self) {
        let end = self.end();
        self.dismissal = self.place.clone().map(|place| (end, place));
        self.waiting.wake_all(end);
    }

    fn clear(&mut self, place: Option<WatchPosition>) {
        self.dismiss_watchers();
        self.first = self.end() + 2;
        self.commits.clear();
        self.latest.clear();
        self.bytes = 0;
        self.packer = Packer::default();
        self.from = place.clone();
        self.place = place;
        self.has_overflowed = false;
    }

    /// Extends `latest` to all commits.
    fn index(&mut self) {
        let from = self.first.max(self.indexed + 1);
        for (commit, number) in self.commits.range((from - self.first) as usize..).zip(from..) {
            if matches!(commit.place, WatchPosition::Frontier(_)) {
                let latest = self.latest.entry(commit.place.epoch()).or_default();
                for update in commit.updates.iter() {
                    latest.insert(update.key.into(), LatestChange { commit: number, stamp: update.stamp() });
                }
            }
        }
        self.indexed = self.end();
    }

    fn drop_first(&mut self) {
        let Some(commit) = self.commits.pop_front() else { return };
        let epoch = commit.place.epoch();
        self.latest.retain(|of, _| *of >= epoch);
        if let Some(latest) = self.latest.get_mut(&epoch).filter(|_| self.first <= self.indexed) {
            for update in commit.updates.iter() {
                if latest.get(update.key).is_some_and(|latest| latest.commit == self.first) {
                    latest.remove(update.key);
                }
            }
        }
        self.bytes -= commit.bytes;
        self.has_overflowed = true;
        self.first += 1;
        self.from = Some(commit.place);
    }
}

/// A watcher that waits. Dropping it ends the wait.
pub struct Wait {
    feed: Arc<Feed>,
    id: u64,
    woken: oneshot::Receiver<u64>,
}

impl Wait {
    /// Waits for a change. Returns the number of the commit before it: everything up to there does
    /// not concern the watcher.
    pub async fn woken(&mut self) -> u64 {
        match (&mut self.woken).await {
            Ok(known) => known,
            // The sender is dropped only when it has told, or with the feed.
            Err(_) => std::future::pending().await,
        }
    }

    /// Ends the wait without a change. Returns the last commit and the position after it. `None` if
    /// the watcher was woken meanwhile.
    #[must_use]
    pub fn give_up(self) -> Option<(u64, WatchPosition)> {
        let mut state = self.feed.lock();
        let waits = state.waiting.remove(self.id);
        let end = (state.end(), state.place.clone()?);
        drop(state);
        waits.then_some(end)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.feed.lock().waiting.remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Attributes, Epoch, Expiry, LeaseId, Token};
    use proptest::prelude::*;

    use super::*;

    const EPOCH: Epoch = Epoch(1);

    fn strong(revision: u64) -> WatchPosition {
        WatchPosition::Revision { epoch: EPOCH, revision }
    }

    fn update(key: &str) -> Update {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let new = Some(Body::Value("v".into()));
        Update { key, stamp: Stamp::default(), old: None, new, expired: false }
    }

    fn feed() -> Arc<Feed> {
        let feed = Feeds::default().of(NamespaceId(1));
        feed.reach(strong(1));
        feed
    }

    fn keys(part: &Part) -> Vec<String> {
        let updates = part.commits.iter().flat_map(|commit| &commit.updates);
        updates.map(|update| String::from_utf8(update.key.to_vec()).unwrap()).collect()
    }

    #[test]
    fn a_reader_gets_whole_commits_of_its_range() {
        let feed = feed();
        feed.publish(strong(2), vec![update("a/1"), update("b/1"), update("a/2")]);
        feed.publish(strong(3), vec![update("b/2")]);
        feed.publish(strong(4), vec![update("a/3")]);
        let range = KeyRange::prefix("a/");
        let first = feed.read(0, &range, 1).unwrap();
        assert_eq!(
            (keys(&first), first.place.clone(), first.end),
            (vec!["a/1".into(), "a/2".into()], strong(2), false)
        );
        let rest = feed.read(first.next, &range, usize::MAX).unwrap();
        assert_eq!((keys(&rest), rest.place, rest.end), (vec!["a/3".to_owned()], strong(4), true));
        let none = feed.read(0, &range, 0).unwrap();
        assert_eq!((keys(&none), none.next, none.place), (Vec::new(), 0, strong(1)));
        assert_eq!(feed.find(&strong(2)), Some(1));
        assert_eq!(feed.find(&strong(0)), None, "the feed began later");
    }

    #[test]
    fn after_a_restart_a_feed_begins_with_the_latest_epoch() {
        let eventual = WatchPosition::Frontier(Token { epoch: Epoch(2), seen: Vec::new() });
        let feeds = Feeds::default();
        // The replicas of both epochs are on the disk, and the order in which they are opened does not matter.
        for (namespace, order) in [(1, [strong(7), eventual.clone()]), (2, [eventual.clone(), strong(7)])] {
            let feed = feeds.of(NamespaceId(namespace));
            order.into_iter().for_each(|place| feed.begin(place));
            assert_eq!(feed.find(&strong(7)), None, "changes of the eventual epoch may be missing");
            feed.publish(eventual.clone(), vec![update("a")]);
            let (end, _) = feed.end().unwrap();
            assert!(feed.read(end - 1, &KeyRange::all(), usize::MAX).is_ok());
        }
    }

    #[test]
    fn only_the_latest_change_of_a_key_counts_in_an_eventual_epoch() {
        let feed = feed();
        let place = || WatchPosition::Frontier(Token { epoch: Epoch(2), seen: Vec::new() });
        feed.publish(place(), vec![update("a"), update("b")]);
        feed.publish(place(), vec![update("a")]);
        let part = feed.read(0, &KeyRange::all(), usize::MAX).unwrap();
        assert_eq!(keys(&part), ["b", "a"]);
        let first = feed.read(0, &KeyRange::all(), 1).unwrap();
        assert_eq!(keys(&first), ["b"]);
        assert_eq!(first.replacing, [update("a").stamp], "a page passes the first change of a");
        feed.publish(place(), vec![update("b")]);
        assert_eq!(keys(&feed.read(0, &KeyRange::all(), usize::MAX).unwrap()), ["a", "b"], "also after a read");
        feed.room.store(0, Relaxed);
        feed.publish(place(), vec![update("b"), update("c")]);
        assert_eq!(feed.read(3, &KeyRange::key("b"), usize::MAX).unwrap().commits[0].updates, [update("b")]);
        assert_eq!(feed.lock().latest.values().flatten().count(), 2, "keys leave with their commits");
    }

    #[test]
    fn an_eventual_epoch_lists_no_end_of_an_earlier_one() {
        let feed = feed();
        let start = |epoch| Token { epoch: Epoch(epoch), seen: Vec::new() };
        let end = End { key: "a".into(), stamp: Stamp::default(), time_ms: 5, is_exact: true };
        feed.note_unknown_steps(start(2), 0);
        feed.note_step(&[], std::slice::from_ref(&end));
        assert_eq!(feed.ends_after(&start(2), &KeyRange::all()), Some(vec![end]));

        feed.note_unknown_steps(start(4), 0);
        assert_eq!(feed.ends_after(&start(4), &KeyRange::all()), Some(Vec::new()));
    }

    #[test]
    fn a_change_of_a_later_eventual_epoch_hides_none_of_an_earlier_one() {
        let feed = feed();
        for epoch in [2, 2, 4].map(Epoch) {
            feed.publish(WatchPosition::Frontier(Token { epoch, seen: Vec::new() }), vec![update("a")]);
        }
        assert_eq!(keys(&feed.read(0, &KeyRange::all(), usize::MAX).unwrap()), ["a", "a"]);
    }

    #[tokio::test]
    async fn the_renewal_of_a_lease_is_no_change() {
        let feed = feed();
        let place = || WatchPosition::Frontier(Token { epoch: Epoch(2), seen: Vec::new() });
        let leased = |value: &str, lease, at_ms| {
            let expiry = Some(Expiry::Renewable { at_ms, lease: LeaseId(lease), ttl_ms: 5000 });
            Some(Body::Value(value.to_owned().into()).with(Attributes { expiry, ..Attributes::default() }))
        };
        let change = |old, new| vec![Update { old, new, ..update("k") }];
        feed.publish(place(), change(None, leased("a", 1, 5000)));
        let mut wait = feed.wait(1, &KeyRange::key("k")).unwrap();
        feed.publish(place(), change(leased("a", 1, 5000), leased("a", 1, 9000)));
        tokio::select! {
            biased;
            known = wait.woken() => panic!("woken after {known}"),
            () = std::future::ready(()) => {}
        }
        // A reader that has missed the first change still gets it.
        assert_eq!(keys(&feed.read(0, &KeyRange::all(), usize::MAX).unwrap()), ["k"]);
        assert_eq!(keys(&feed.read(1, &KeyRange::all(), usize::MAX).unwrap()), [""; 0]);
        feed.publish(place(), change(leased("a", 1, 9000), leased("a", 2, 9000)));
        feed.publish(place(), change(leased("a", 2, 9000), leased("b", 2, 9000)));
        assert_eq!(feed.read(1, &KeyRange::all(), usize::MAX).unwrap().commits.len(), 1);
        assert_eq!(wait.woken().await, 1);
    }

    #[tokio::test]
    async fn prepared_changes_are_shown_only_when_they_are_published() {
        let feed = feed();
        let prepared = feed.prepare(vec![update("a"), update("k")]);
        assert_eq!(keys(&feed.read(0, &KeyRange::all(), usize::MAX).unwrap()), [""; 0]);
        // This watcher comes while the step is being written.
        let mut wait = feed.wait(0, &KeyRange::key("k")).unwrap();
        feed.publish_prepared(WatchPosition::Frontier(Token { epoch: Epoch(2), seen: Vec::new() }), prepared);
        assert!(feed.lock().waiting.is_empty());
        assert_eq!(wait.woken().await, 0);
        assert_eq!(keys(&feed.read(0, &KeyRange::all(), usize::MAX).unwrap()), ["a", "k"]);
    }

    #[test]
    fn a_slow_reader_finds_a_gap() {
        let feed = feed();
        for revision in 2..2000 {
            let large = Body::Value(vec![0; 64 << 10].into());
            feed.publish(strong(revision), vec![Update { new: Some(large), ..update("k") }]);
        }
        assert_eq!(feed.read(0, &KeyRange::all(), 1), Err(Gap));
        assert!(feed.lock().bytes <= ALL_BYTES);
        let (end, _) = feed.end().unwrap();
        assert!(feed.read(end - 1, &KeyRange::all(), 1).is_ok());
        feed.restart(strong(9));
        assert_eq!(feed.read(end, &KeyRange::all(), 1), Err(Gap), "the data is another one");
    }

    #[tokio::test]
    async fn a_reader_can_wait_for_a_revision() {
        let feed = feed();
        feed.reached(&strong(1)).await;
        let next = strong(2);
        let publish = async { feed.publish(strong(2), vec![update("a")]) };
        tokio::join!(feed.reached(&next), publish);
    }

    #[tokio::test]
    async fn no_watcher_continues_in_a_later_feed() {
        let feeds = Feeds::default();
        let feed = feeds.of(NamespaceId(1));
        feed.reach(strong(1));
        feed.publish(strong(2), vec![update("a")]);
        let mut wait = feed.wait(1, &KeyRange::all()).unwrap();
        feeds.remove(NamespaceId(1));
        wait.woken().await;
        assert_eq!(feed.read(1, &KeyRange::all(), 1), Err(Gap));
        let later = feeds.of(NamespaceId(1));
        later.reach(strong(9));
        assert_eq!(later.read(1, &KeyRange::all(), 1), Err(Gap));
    }

    #[tokio::test]
    async fn a_waiter_passes_over_the_changes_of_others() {
        let feed = feed();
        let mut wait = feed.wait(0, &KeyRange::key("k")).unwrap();
        let idle = feed.wait(0, &KeyRange::prefix("x")).unwrap();
        feed.publish(strong(2), vec![update("a")]);
        feed.publish(strong(3), vec![update("k")]);
        assert_eq!(wait.woken().await, 1);
        assert_eq!(wait.give_up(), None);
        assert_eq!(idle.give_up(), Some((2, strong(3))));
        assert!(feed.wait(1, &KeyRange::key("k")).is_none(), "there is something to read");
        let state = feed.lock();
        assert!(state.waiting.is_empty());
    }

    proptest! {
        #[test]
        fn exactly_the_watchers_of_a_key_are_woken(
            ranges in prop::collection::vec(("[ab]{0,3}", prop::option::of("[ab]{0,3}"), 0u8..3), 1..20),
            key in "[ab]{1,4}",
        ) {
            let mut waiting = Waiting::default();
            let mut watchers: Vec<_> = ranges
                .into_iter()
                .map(|(start, end, kind)| match kind {
                    0 => KeyRange::prefix(start),
                    1 => KeyRange::key(start),
                    _ => KeyRange { start: start.into(), end: end.map(Into::into) },
                })
                .map(|range| (waiting.add(range.clone()).1, range))
                .collect();
            waiting.wake(&Bytes::from(key.clone()), 7);
            for (woken, range) in &mut watchers {
                prop_assert_eq!(woken.try_recv().is_ok(), range.contains(key.as_bytes()), "{:?}", range);
            }
        }
    }
}
