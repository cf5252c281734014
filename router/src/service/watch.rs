//! Watches: the changes of a namespace after a position, in both modes and through switches.
//!
//! ```text
//!   strong epoch    ──► Feed ──┬──► a request that waits for one of its keys
//!   eventual epoch  ──► Feed ──┘       │ known here: continue in the feed
//!                                      │ from another node: find the revision in the feed or the history,
//!                                      │ or read the writes beyond the frontier from the index
//!                                      └ else: Compacted, and the watcher asks another member, or begins again
//! ```
//!
//! **Present entries.** A watch may begin with the entries that exist. They are read page by page,
//! and each page has a position of its own. So each answer also contains the changes since the page
//! before, but only of the keys that were already returned. Then everything up to the last key is as
//! of one position again, and no change is missing or repeated.

use bytes::Bytes;
use duet_engine_strong::{Past, Present, machine::Changeset};
use duet_proto::{
    Answer, Body, Consistency, Cursor, DataRequest, Epoch, EpochId, Error, Hlc, KeyChange, KeyRange, LocalPlace,
    Meta, Mode, NamespaceId, NamespaceName, NodeId, Op, Outcome, Place, ScanLimit, Token, Watch, WatchCursor,
    WatchEvent, WatchPage, WatchStart, limits, next_key,
};
use duet_store::{Commit, Feed, Gap, Update};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Inner, router::Router};
use crate::{catalog::NamespaceRecord, planted::planted_bug};

/// While a request waits, the node checks this often whether it still gets all changes.
const CHECK: Duration = Duration::from_secs(3);
/// The revision of a namespace without any change.
const NEW: u64 = 1;
/// The pause between two looks at the disk.
const DISK_WAIT: Duration = Duration::from_millis(1);

impl Router {
    /// Returns the term of Raft in a strong epoch of a namespace, if this node has a replica.
    #[must_use]
    pub fn term(&self, namespace: NamespaceId, epoch: Epoch) -> Option<u64> {
        self.inner.strong.leader(namespace, epoch).map(|(_, term)| term)
    }

    /// Returns `false` if this node has a strong replica of a namespace that has no contact with a leader. Its watches
    /// may then miss changes.
    #[must_use]
    pub fn in_contact(&self, name: &NamespaceName) -> bool {
        self.inner.view().namespace(name).is_none_or(|entry| self.inner.has_contact(&entry.record))
    }
}

/// A watch that is being answered.
struct Run<'a> {
    inner: &'a Inner,
    request: &'a DataRequest,
    record: &'a NamespaceRecord,
    watch: &'a Watch,
    feed: Arc<Feed>,
}

impl Inner {
    /// Answers a request for changes: at once if there are some, otherwise when there are, or when
    /// the time for holding the request is over.
    pub(super) async fn watch(
        &self,
        record: &NamespaceRecord,
        request: &DataRequest,
        watch: &Watch,
        token: Option<Token>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let run = Run { inner: self, request, record, watch, feed: self.strong.feed(record.id) };
        let page = run.answer(token, deadline).await?;
        let leader = self.strong.leader(record.id, record.epoch).and_then(|(leader, _)| leader);
        let meta = Meta { epoch: record.epoch, position: 0, leader, token: None };
        Ok(Answer { outcome: Outcome::Watched(Box::new(page)), meta })
    }

    fn has_contact(&self, record: &NamespaceRecord) -> bool {
        let group = (record.mode == Mode::Strong).then(|| self.strong.leader(record.id, record.epoch)).flatten();
        group.is_none_or(|(leader, _)| leader.is_some())
    }
}

impl Run<'_> {
    async fn answer(&self, token: Option<Token>, deadline: Instant) -> Result<WatchPage, Error> {
        let (mut known, mut cursor) = match &self.watch.start {
            WatchStart::After(cursor) if cursor.namespace != self.record.id => {
                return Err(compacted("the cursor belongs to a namespace that was deleted"));
            }
            WatchStart::After(cursor) => match self.resume(cursor, deadline).await? {
                Resumed::At(known) => (known, cursor.clone()),
                Resumed::With(page) => return Ok(page),
            },
            start => {
                self.catch_up(token, self.request.consistency, deadline).await?;
                let (known, place) = self.end()?;
                let scanned = matches!(start, WatchStart::Snapshot).then(Bytes::new);
                (
                    Some(known),
                    WatchCursor { namespace: self.record.id, place, local: None, seen: Vec::new(), scanned },
                )
            }
        };
        if let Some(scanned) = &cursor.scanned {
            return self.present(known, &cursor, scanned, deadline).await;
        }
        let hold = Duration::from_millis(self.watch.hold_ms.min(limits::WATCH_HOLD_MS).into());
        // A watcher must have a position before anything that it wants to see is written.
        let hold = if self.watch.start == WatchStart::Now { Duration::ZERO } else { hold };
        let until = Instant::now() + hold;
        loop {
            let part = known.and_then(|known| self.feed.read(known, &self.watch.range, self.bytes()).ok());
            let Some(part) = part else {
                // Large values leave the feed soon.
                let (commits, place) = self.earlier(&cursor.place, &self.watch.range).await?;
                let events = self.events(commits, &cursor.place);
                known = self.feed.find(&place);
                self.advance(&mut cursor, known, place, &events);
                if !events.is_empty() || Instant::now() >= until {
                    return Ok(WatchPage { events, next: cursor });
                }
                tokio::task::yield_now().await;
                continue;
            };
            let position = part.next;
            known = Some(position);
            let events = self.events(part.commits, &cursor.place);
            self.advance(&mut cursor, known, part.place, &events);
            if !events.is_empty() || (part.end && Instant::now() >= until) {
                return Ok(WatchPage { events, next: cursor });
            }
            if !part.end {
                tokio::task::yield_now().await;
                continue;
            }
            let Some(mut wait) = self.feed.wait(position, &self.watch.range) else { continue };
            match timeout_at(until.min(Instant::now() + CHECK), wait.woken()).await {
                Ok(before) => known = Some(position.max(before)),
                Err(_) => {
                    if let Some((end, place)) = wait.give_up() {
                        known = Some(end);
                        self.advance(&mut cursor, known, place, &[]);
                        self.check_contact()?;
                        if self.has_moved() {
                            return Ok(WatchPage { events: Vec::new(), next: cursor });
                        }
                    }
                }
            }
        }
    }

    /// Returns the size of an answer.
    fn bytes(&self) -> usize {
        self.watch.bytes.clamp(1, limits::SCAN_BYTES) as usize
    }

    /// Returns the end of the feed.
    fn end(&self) -> Result<(u64, Place), Error> {
        // The replica has not started, or it does not count revisions yet.
        let end = self.feed.end().filter(|(_, place)| place.epoch() >= self.record.epoch);
        end.ok_or_else(|| self.unavailable("its replica of the namespace is not ready for watches yet"))
    }

    fn unavailable(&self, why: &str) -> Error {
        Error::Unavailable { node: self.inner.config.me, why: why.into() }
    }

    /// Waits until the feed has every change up to a revision.
    async fn reach(&self, place: &Place, deadline: Instant) -> Result<(), Error> {
        let reached = timeout_at(deadline, self.feed.reached(place)).await;
        reached.map_err(|_| self.unavailable("it does not have the latest changes yet"))
    }

    /// Returns whether the namespace has changed since the request began. The watcher then asks again,
    /// maybe another member.
    fn has_moved(&self) -> bool {
        let view = self.inner.view();
        let current = view.by_id(self.record.id).map(|(_, record)| record);
        current.is_none_or(|record| record.epoch != self.record.epoch || record.members != self.record.members)
    }

    /// Checks that this member still gets the changes of others.
    fn check_contact(&self) -> Result<(), Error> {
        if self.inner.has_contact(self.record) {
            return Ok(());
        }
        Err(self.unavailable("it has no contact with a leader, so it may miss changes"))
    }

    /// Waits until this member has everything that was acknowledged before the request, or that the
    /// session has seen.
    async fn catch_up(&self, token: Option<Token>, consistency: Consistency, deadline: Instant) -> Result<(), Error> {
        let (id, epoch, op) = (self.record.id, self.record.epoch, Op::Batch { actions: Vec::new() });
        let request = DataRequest {
            tokens: Vec::from_iter(token),
            consistency,
            ..DataRequest::new(self.request.namespace.clone(), op)
        };
        match self.record.mode {
            Mode::Strong => self.inner.strong.call(id, epoch, request, deadline).await.map(drop),
            Mode::Eventual => self.inner.eventual.call(id, epoch, request, deadline).await.map(drop),
        }
    }

    /// Finds the position of a cursor in the feed.
    async fn resume(&self, cursor: &WatchCursor, deadline: Instant) -> Result<Resumed, Error> {
        let (config, record) = (&self.inner.config, self.record);
        let here = |local: &&LocalPlace| (local.node, local.boot) == (config.me, config.start.boot);
        if let Some(local) = cursor.local.as_ref().filter(here)
            && self.feed.read(local.sequence, &self.watch.range, 0).is_ok()
        {
            return Ok(Resumed::At(Some(local.sequence)));
        }
        self.end()?;
        match &cursor.place {
            Place::Revision { epoch, revision } => {
                self.check_compacted(*epoch, *revision)?;
                // This member may be behind the one that has answered before.
                self.reach(&cursor.place, deadline).await?;
                Ok(Resumed::At(self.feed.find(&cursor.place)))
            }
            Place::Frontier(token) if token.epoch == record.epoch && cursor.scanned.is_none() => {
                // The watcher may have seen writes that this member lacks. Without them, a key could
                // go back to an earlier version.
                let mut seen = token.clone();
                cursor.seen.iter().for_each(|(node, hlc)| note(&mut seen.seen, *node, *hlc));
                self.catch_up(Some(seen), Consistency::Local, deadline).await?;
                let (known, place) = self.end()?;
                let id = EpochId { namespace: record.id, epoch: record.epoch };
                let found = self.inner.eventual.beyond(id, token, &self.watch.range, self.bytes());
                let found = found.map_err(|error| error.at(config.me))?;
                let updates = found.ok_or_else(|| compacted("every member has the writes after it"))?;
                let events = self.events(vec![Commit { place: place.clone(), updates }], &cursor.place);
                if events.is_empty() {
                    return Ok(Resumed::At(Some(known)));
                }
                let mut next = cursor.clone();
                self.advance(&mut next, Some(known), place, &events);
                Ok(Resumed::With(WatchPage { events, next }))
            }
            Place::Frontier(_) => {
                Err(compacted("the namespace was switched, and this member has only later changes"))
            }
        }
    }

    /// Refuses a position whose next changes were compacted, even if they are still in memory: every
    /// member must give the same answer.
    fn check_compacted(&self, epoch: Epoch, revision: u64) -> Result<(), Error> {
        let timeline = self.inner.strong.timeline(self.record.id).map_err(|error| error.at(self.inner.config.me))?;
        let Some(timeline) = timeline else { return Ok(()) };
        // All entries from before an epoch, or a history, count as changed in its first revision. A watch of this
        // epoch would not hear of them. Only a new namespace has none.
        let mut missed = epoch == self.record.epoch && timeline.begin > NEW && revision < timeline.begin;
        planted_bug!(self.inner, RevisionsOfAnyEpoch, missed = false);
        let deleted = timeline.history.is_some() && timeline.compacted > revision + 1;
        if !missed && !deleted {
            return Ok(());
        }
        let first = if timeline.begin > NEW { timeline.begin + 1 } else { timeline.begin };
        Err(begins_later(first.max(timeline.compacted)))
    }

    /// Returns some changes of a range that are no longer in memory, from the history, and the position after them.
    async fn earlier(&self, known: &Place, range: &KeyRange) -> Result<(Vec<Commit>, Place), Error> {
        let Place::Revision { epoch, revision } = *known else { return Err(too_slow()) };
        if epoch != self.record.epoch || self.record.mode == Mode::Eventual {
            return Err(compacted("the namespace was switched, and this member has only later changes"));
        }
        let place = |revision| Place::Revision { epoch, revision };
        let until = Instant::now() + CHECK;
        loop {
            // The replica may have been removed meanwhile.
            self.end()?;
            let found = self.inner.strong.changes_after(self.record.id, epoch, range, revision, self.bytes());
            match found.map_err(|error| error.at(self.inner.config.me))? {
                Past::Found((commits, upto)) if upto > revision => {
                    let commit = |found: Changeset| Commit { place: place(found.revision), updates: found.updates };
                    return Ok((commits.into_iter().map(commit).collect(), place(upto)));
                }
                // Under load, the disk is a few changes behind the feed.
                Past::Found(_) | Past::Later if Instant::now() < until => sleep(DISK_WAIT).await,
                Past::Found(_) | Past::Later => return Err(self.unavailable("its replica is being replaced")),
                Past::Compacted(first) => return Err(begins_later(first)),
                Past::None => return Err(too_slow()),
            }
        }
    }

    /// Returns the next page of present entries, and the changes of those that were returned before.
    async fn present(
        &self,
        known: Option<u64>,
        cursor: &WatchCursor,
        scanned: &Bytes,
        deadline: Instant,
    ) -> Result<WatchPage, Error> {
        let range = &self.watch.range;
        let start = if scanned.is_empty() { range.start.clone() } else { next_key(scanned) };
        let rest = KeyRange { start: start.clone(), end: range.end.clone() };
        let done = KeyRange { start: range.start.clone(), end: Some(start) };
        let (id, epoch) = (self.record.id, self.record.epoch);
        let (entries, more, place, end) = match self.record.mode {
            Mode::Strong => {
                let page = self.page(&rest, &cursor.place, deadline).await?;
                let place = Place::Revision { epoch, revision: page.revision };
                // The page may have changes that are not in the feed yet. Those of earlier pages would
                // be missed.
                self.reach(&place, deadline).await?;
                let end = self.feed.find(&place);
                (page.entries, page.more, place, end)
            }
            Mode::Eventual => {
                // Changes after this position may be in the page already. They are repeated, but no
                // key goes back: the feed returns only the latest change of each.
                let (end, place) = self.end()?;
                let limit = ScanLimit { bytes: self.bytes() as u32, ..ScanLimit::default() };
                let cursor = (!scanned.is_empty()).then(|| Cursor { epoch, last: scanned.clone() });
                let op = Op::Scan { range: range.clone(), limit, cursor };
                let request = DataRequest::new(self.request.namespace.clone(), op);
                let answer = self.inner.eventual.call(id, epoch, request, deadline).await?;
                let Outcome::Page { entries, next } = answer.outcome else {
                    return Err(self.unavailable("it gave an unexpected answer to a scan"));
                };
                (entries, next.map(|next| next.last), place, Some(end))
            }
        };
        let mut missed = Vec::new();
        if !scanned.is_empty() {
            missed = match known.zip(end).and_then(|(known, end)| self.between(known, end, &done).ok()) {
                Some(missed) => missed,
                None => self.earlier_between(&cursor.place, &place, &done).await?,
            };
        }
        planted_bug!(self.inner, GapAfterSnapshot, missed.clear());
        let mut events = self.events(missed, &cursor.place);
        if let Place::Revision { revision: last, .. } = &place {
            events.retain(|event| !matches!(event, WatchEvent::Changed(change) if change.revision > *last));
        }
        events.extend(entries.into_iter().map(WatchEvent::Present));
        let mut next = WatchCursor { scanned: more, ..cursor.clone() };
        self.advance(&mut next, end, place, &events);
        Ok(WatchPage { events, next })
    }

    /// Returns the changes of a range between two positions in the feed.
    fn between(&self, mut known: u64, end: u64, range: &KeyRange) -> Result<Vec<Commit>, Gap> {
        let mut commits = Vec::new();
        while known < end {
            let part = self.feed.read(known, range, usize::MAX)?;
            known = part.next;
            commits.extend(part.commits);
        }
        Ok(commits)
    }

    /// Returns the same changes from the history.
    async fn earlier_between(&self, known: &Place, end: &Place, range: &KeyRange) -> Result<Vec<Commit>, Error> {
        let (mut known, mut commits) = (known.clone(), Vec::new());
        loop {
            if let (Place::Revision { revision: known, .. }, Place::Revision { revision: end, .. }) = (&known, end)
                && known >= end
            {
                return Ok(commits);
            }
            let (more, place) = self.earlier(&known, range).await?;
            commits.extend(more);
            known = place;
        }
    }

    /// Reads present entries of a strong epoch, as of `known` or later.
    async fn page(&self, range: &KeyRange, known: &Place, deadline: Instant) -> Result<Present, Error> {
        let Place::Revision { epoch, revision: least } = known else {
            return self.read_page(range)?.ok_or_else(|| self.unavailable("its replica is being replaced"));
        };
        loop {
            // Under load, the disk is a few changes behind the feed.
            match self.read_page(range)? {
                Some(page) if *epoch < self.record.epoch || page.revision >= *least => return Ok(page),
                _ if Instant::now() < deadline => sleep(DISK_WAIT).await,
                _ => return Err(self.unavailable("its replica is being replaced")),
            }
        }
    }

    fn read_page(&self, range: &KeyRange) -> Result<Option<Present>, Error> {
        let page = self.inner.strong.present(self.record.id, self.record.epoch, range, self.bytes());
        page.map_err(|error| error.at(self.inner.config.me))
    }

    /// Returns the events of some commits, except for those that the watcher knows.
    fn events(&self, commits: Vec<Commit>, known: &Place) -> Vec<WatchEvent> {
        let event = |revision: u64, update: Update| {
            let Update { key, stamp, old, new, expired } = update;
            let value = new.as_ref().and_then(Body::value).cloned();
            let attributes = new.map(|new| new.attributes()).unwrap_or_default();
            let old = old.filter(|_| self.watch.previous);
            let previous = old.as_ref().and_then(Body::value).cloned();
            let previous_attributes = old.map(|old| old.attributes()).unwrap_or_default();
            let change =
                KeyChange { key, stamp, value, attributes, expired, previous, previous_attributes, revision };
            WatchEvent::Changed(change)
        };
        let new = |commit: &Commit| match (&commit.place, known) {
            // Another member may have been ahead of this one.
            (Place::Revision { revision, .. }, Place::Revision { revision: known, .. }) => revision > known,
            _ => true,
        };
        let commits = commits.into_iter().filter(new);
        commits
            .flat_map(|Commit { place, updates }| {
                let revision = if let Place::Revision { revision, .. } = place { revision } else { 0 };
                updates.into_iter().map(move |update| event(revision, update))
            })
            .collect()
    }

    /// Moves a cursor behind some events.
    fn advance(&self, cursor: &mut WatchCursor, known: Option<u64>, place: Place, events: &[WatchEvent]) {
        let config = &self.inner.config;
        cursor.local = known.map(|sequence| LocalPlace { node: config.me, boot: config.start.boot, sequence });
        match (&place, &cursor.place) {
            (Place::Revision { revision: new, .. }, Place::Revision { revision: old, .. }) if new < old => {}
            _ => cursor.place = place,
        }
        let Place::Frontier(frontier) = &cursor.place else {
            cursor.seen.clear();
            return;
        };
        // Some records arrive before the frontier reaches them.
        let stamps = events.iter().map(|event| match event {
            WatchEvent::Present(entry) => entry.stamp,
            WatchEvent::Changed(change) => change.stamp,
        });
        for stamp in stamps.filter(|stamp| stamp.epoch == frontier.epoch) {
            note(&mut cursor.seen, stamp.node, stamp.hlc);
        }
        let covered = |(node, hlc): &(NodeId, Hlc)| frontier.seen.iter().any(|(of, upto)| of == node && upto >= hlc);
        cursor.seen.retain(|seen| !covered(seen));
    }
}

enum Resumed {
    /// The watcher knows everything up to this commit of the feed, or (`None`) up to an earlier one.
    At(Option<u64>),
    /// These are the changes that it has missed.
    With(WatchPage),
}

fn note(seen: &mut Vec<(NodeId, Hlc)>, node: NodeId, hlc: Hlc) {
    match seen.binary_search_by_key(&node, |(node, _)| *node) {
        Ok(at) => seen[at].1 = seen[at].1.max(hlc),
        Err(at) => seen.insert(at, (node, hlc)),
    }
}

fn compacted(why: &str) -> Error {
    Error::Compacted { why: why.into(), first: None }
}

fn begins_later(first: u64) -> Error {
    Error::Compacted { why: format!("the first revision is {first}"), first: Some(first) }
}

fn too_slow() -> Error {
    compacted("the watcher was too slow for the number of changes")
}
