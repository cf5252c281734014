//! Watches: the changes of a namespace after a position, in both modes and through switches.
//!
//! ```text
//!   strong epoch    ──► Feed ──┬──► a request that waits for one of its keys
//!   eventual epoch  ──► Feed ──┘       │ known here: continue in the feed
//!                                      │ from another node: find the revision in the feed or the history,
//!                                      │ or read the writes beyond the frontier (`missed.rs`)
//!                                      └ else: Compacted, and the watcher asks another member, or begins again
//! ```
//!
//! `present.rs` returns the entries with which a watch begins, and `events.rs` turns changes into events.

mod events;
mod missed;
mod present;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duet_engine_strong::{Past, machine::Changeset};
use duet_proto::{
    Answer, Consistency, DataRequest, Epoch, Error, Hlc, KeyRange, LocalPlace, Meta, Mode, NodeId, Op, Outcome,
    Token, Watch, WatchCursor, WatchEvent, WatchPage, WatchPosition, WatchStart, limits, planted_bug,
    portion::PAGE_BYTES,
};
use duet_store::{Commit, Feed};
use tokio::time::{Instant, timeout_at};

use super::store_wait::StoreWait;
use crate::{
    catalog::NamespaceRecord,
    cluster::{Cluster, engines},
};

/// While a request waits, the node checks this often whether it still gets all changes.
const CHECK: Duration = Duration::from_secs(3);
/// The revision of a namespace without any change.
const NEW: u64 = 1;

/// A watch that is being answered.
struct Run<'a> {
    cluster: &'a Cluster,
    request: &'a DataRequest,
    record: &'a NamespaceRecord,
    watch: &'a Watch,
    feed: Arc<Feed>,
}

/// Answers a request for changes: at once if there are some, otherwise when there are, or when
/// the time for holding the request is over.
pub(super) async fn answer(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
    watch: &Watch,
    token: Option<Token>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let run = Run { cluster, request, record, watch, feed: cluster.strong.feed(record.id) };
    let page = run.answer(token, deadline).await?;
    let leader = cluster.strong.leader(record.id, record.epoch).and_then(|(leader, _)| leader);
    let meta = Meta { epoch: record.epoch, mode: record.mode, leader, ..Meta::default() };
    Ok(Answer { outcome: Outcome::Watched(Box::new(page)), meta })
}

pub(crate) fn has_contact(cluster: &Cluster, record: &NamespaceRecord) -> bool {
    if let Some(copy) = cluster.copy_by_id(record.id) {
        return copy.uplink.is_up();
    }
    let group = (record.mode == Mode::Strong).then(|| cluster.strong.leader(record.id, record.epoch)).flatten();
    group.is_none_or(|(leader, _)| leader.is_some())
}

impl Run<'_> {
    async fn answer(&self, token: Option<Token>, deadline: Instant) -> Result<WatchPage, Error> {
        let (mut known, mut cursor) = match &self.watch.start {
            WatchStart::After(cursor) if cursor.namespace != self.record.id => {
                return Err(compacted(
                    "the cursor belongs to a namespace that was deleted, or replaced by a restore",
                ));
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
        let told = known;
        loop {
            let part = known.and_then(|known| self.feed.read(known, &self.watch.range, self.bytes()).ok());
            let Some(part) = part else {
                // Large values leave the feed soon.
                let (commits, place) = self.earlier(&cursor.place, &self.watch.range).await?;
                let events = self.events(commits, &mut cursor, deadline).await?;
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
            let events = self.events(part.commits, &mut cursor, deadline).await?;
            // Another member may have the changes that these have replaced, but would not return them.
            for stamp in part.replacing.iter().filter(|stamp| stamp.epoch == part.place.epoch()) {
                note(&mut cursor.seen, stamp.node, stamp.hlc);
            }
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
                // The node stops, or loses its replica. Other members may not have the changes since the older cursor.
                Ok(before) if let Some(place) = self.feed.dismissed_at(before) => {
                    self.advance(&mut cursor, Some(before), place, &[]);
                    return Ok(WatchPage { events: Vec::new(), next: cursor });
                }
                Ok(before) => known = Some(position.max(before)),
                Err(_) => {
                    if let Some((end, place)) = wait.give_up() {
                        known = Some(end);
                        self.advance(&mut cursor, known, place, &[]);
                        if self.has_moved() || told.is_none_or(|told| told < end && self.feed.is_fading(told)) {
                            return Ok(WatchPage { events: Vec::new(), next: cursor });
                        }
                        self.check_contact()?;
                    }
                }
            }
        }
    }

    /// Returns the size of an answer.
    fn bytes(&self) -> usize {
        (self.watch.bytes as usize).clamp(1, PAGE_BYTES.get())
    }

    /// Returns whether the watcher wants the changes of typed values.
    fn wants_types(&self) -> bool {
        matches!(self.request.op, Op::WatchAll(_))
    }

    /// Reads the data of this member.
    async fn read(&self, op: Op, deadline: Instant) -> Result<Answer, Error> {
        let request =
            DataRequest { consistency: Consistency::Local, ..DataRequest::new(self.request.namespace.clone(), op) };
        engines::call(self.cluster, self.record, request.into(), deadline).await
    }

    fn unexpected(&self) -> Error {
        self.unavailable("it gave an unexpected answer to a read")
    }

    /// Returns the end of the feed.
    fn end(&self) -> Result<(u64, WatchPosition), Error> {
        // The replica has not started, or it does not count revisions yet.
        let end = self.feed.end().filter(|(_, place)| place.epoch() >= self.record.epoch);
        end.ok_or_else(|| self.unavailable("its replica of the namespace is not ready for watches yet"))
    }

    /// Returns the error for a position before the feed.
    fn gone(&self) -> Error {
        compacted(match self.feed.has_overflowed() {
            true => "the watcher was too slow for the number of changes",
            false => "this replica was restarted or copied since then, and has only later changes",
        })
    }

    fn unavailable(&self, why: &str) -> Error {
        Error::Unavailable { node: self.cluster.config.me, why: why.into() }
    }

    /// Waits until the feed has every change up to a revision.
    async fn reach(&self, place: &WatchPosition, deadline: Instant) -> Result<(), Error> {
        let reached = timeout_at(deadline, self.feed.reached(place)).await;
        reached.map_err(|_| self.unavailable("it does not have the latest changes yet"))
    }

    /// Waits until the store has a revision of this epoch that the feed has. Only the store shows the jumps before it.
    async fn await_stored(&self, epoch: Epoch, revision: u64, deadline: Instant) -> Result<(), Error> {
        let stored =
            || self.cluster.strong.timeline(self.record.id).map_err(|error| error.at(self.cluster.config.me));
        let mut wait = StoreWait::new(self.cluster, self.record);
        while epoch == self.record.epoch && stored()?.is_some_and(|timeline| timeline.revision < revision) {
            if Instant::now() >= deadline || self.has_moved() {
                return Err(self.unavailable("it has not stored the latest changes yet"));
            }
            wait.next().await;
        }
        Ok(())
    }

    /// Returns whether the namespace has changed since the request began. The watcher then asks again,
    /// maybe another member.
    fn has_moved(&self) -> bool {
        let view = self.cluster.view();
        let current = view.by_id(self.record.id).map(|(_, record)| record);
        current.is_none_or(|record| record.epoch != self.record.epoch || record.members != self.record.members)
    }

    /// Checks that this member still gets the changes of others.
    fn check_contact(&self) -> Result<(), Error> {
        // A watcher of the waiting writes or at a site has no other member to ask. It hears the age of the copy instead.
        let is_bound = self.request.options.with_deferred || self.cluster.config.uplink.is_some();
        if is_bound || has_contact(self.cluster, self.record) {
            return Ok(());
        }
        Err(self.unavailable("it has no contact with a leader, so it may miss changes"))
    }

    async fn catch_up(&self, token: Option<Token>, consistency: Consistency, deadline: Instant) -> Result<(), Error> {
        engines::await_seen(self.cluster, self.record, &self.request.namespace, token, consistency, deadline).await
    }

    /// Finds the position of a cursor in the feed.
    async fn resume(&self, cursor: &WatchCursor, deadline: Instant) -> Result<Resumed, Error> {
        let config = &self.cluster.config;
        let record = self.record;
        let here = |local: &&LocalPlace| (local.node, local.boot) == (config.me, config.start.boot);
        if let Some(local) = cursor.local.as_ref().filter(here)
            && self.feed.read(local.sequence, &self.watch.range, 0).is_ok()
        {
            return Ok(Resumed::At(Some(local.sequence)));
        }
        if cursor.local.as_ref().is_some_and(|local| local.sequence == LocalPlace::BOUND && !here(&local)) {
            return Err(compacted("only the node that has answered before knows which expiries the watcher lacks"));
        }
        self.end()?;
        if cursor.place.epoch() > record.epoch && !record.extension.recoveries.is_empty() {
            self.cluster.catalog.refresh(deadline).await?;
            if !self.has_moved() {
                return Err(compacted("the watcher knows a switch that a recovery has given up"));
            }
        }
        match &cursor.place {
            WatchPosition::Revision { epoch, revision } => {
                self.check_compacted(*epoch, *revision)?;
                // This member may be behind the one that has answered before.
                self.reach(&cursor.place, deadline).await?;
                // A recovery may have jumped over the revision meanwhile.
                self.await_stored(*epoch, *revision, deadline).await?;
                self.check_compacted(*epoch, *revision)?;
                Ok(Resumed::At(self.feed.find(&cursor.place)))
            }
            WatchPosition::Frontier(token) if token.epoch == record.epoch => {
                self.missed(cursor, token, deadline).await
            }
            WatchPosition::Frontier(_) => {
                Err(compacted("the namespace was switched, and this member has only later changes"))
            }
        }
    }

    /// Refuses a position whose next changes were compacted, even if they are still in memory: every
    /// member must give the same answer.
    fn check_compacted(&self, epoch: Epoch, revision: u64) -> Result<(), Error> {
        let timeline =
            self.cluster.strong.timeline(self.record.id).map_err(|error| error.at(self.cluster.config.me))?;
        let Some(timeline) = timeline else { return Ok(()) };
        // All entries from before an epoch, or a history, count as changed in its first revision. A watch of this
        // epoch would not hear of them. Only a new namespace has none.
        let mut missed = epoch == self.record.epoch && timeline.begin > NEW && revision < timeline.begin;
        planted_bug!(self.cluster, RevisionsOfAnyEpoch, missed = false);
        let deleted = timeline.history.is_some() && timeline.compacted > revision + 1;
        if !missed && !deleted {
            return Ok(());
        }
        let first = if timeline.begin > NEW { timeline.begin + 1 } else { timeline.begin };
        Err(begins_later(first.max(timeline.compacted)))
    }

    /// Returns some changes of a range that are no longer in memory, from the history, and the position after them.
    async fn earlier(&self, known: &WatchPosition, range: &KeyRange) -> Result<(Vec<Commit>, WatchPosition), Error> {
        let WatchPosition::Revision { epoch, revision } = *known else { return Err(self.gone()) };
        if epoch != self.record.epoch || self.record.mode == Mode::Eventual {
            return Err(compacted("the namespace was switched, and this member has only later changes"));
        }
        let place = |revision| WatchPosition::Revision { epoch, revision };
        let until = Instant::now() + CHECK;
        let mut wait = StoreWait::new(self.cluster, self.record);
        loop {
            // The replica may have been removed meanwhile.
            self.end()?;
            let found = self.cluster.strong.changes_after(self.record.id, epoch, range, revision, self.bytes());
            match found.map_err(|error| error.at(self.cluster.config.me))? {
                Past::Found((commits, upto)) if upto > revision => {
                    let commit = |found: Changeset| Commit { place: place(found.revision), updates: found.updates };
                    return Ok((commits.into_iter().map(commit).collect(), place(upto)));
                }
                // Under load, the disk is a few changes behind the feed.
                Past::Found(_) | Past::Later if Instant::now() < until => wait.next().await,
                Past::Found(_) | Past::Later => return Err(self.unavailable("its replica is being replaced")),
                Past::Compacted(first) => return Err(begins_later(first)),
                Past::None => return Err(self.gone()),
            }
        }
    }

    /// Moves a cursor behind some events.
    fn advance(&self, cursor: &mut WatchCursor, known: Option<u64>, place: WatchPosition, events: &[WatchEvent]) {
        let config = &self.cluster.config;
        cursor.local = known.map(|sequence| LocalPlace { node: config.me, boot: config.start.boot, sequence });
        match (&place, &cursor.place) {
            (WatchPosition::Revision { revision: new, .. }, WatchPosition::Revision { revision: old, .. })
                if new < old => {}
            // While many values end, the position of this member can be behind its data, and behind the cursor.
            (WatchPosition::Frontier(new), WatchPosition::Frontier(old)) if new.epoch == old.epoch => {
                old.seen.iter().for_each(|(node, hlc)| note(&mut cursor.seen, *node, *hlc));
                cursor.place = place;
            }
            _ => cursor.place = place,
        }
        let WatchPosition::Frontier(frontier) = &cursor.place else {
            cursor.seen.clear();
            return;
        };
        // Some records arrive before the frontier reaches them.
        for stamp in events.iter().filter_map(WatchEvent::stamp).filter(|stamp| stamp.epoch == frontier.epoch) {
            note(&mut cursor.seen, stamp.node, stamp.hlc);
        }
        cursor.seen.retain(|(node, hlc)| *hlc > frontier.time_of(*node));
    }
}

enum Resumed {
    /// The watcher knows everything up to this commit of the feed, or (`None`) up to an earlier one.
    At(Option<u64>),
    /// These are the changes that it has missed.
    With(WatchPage),
}

fn note(seen: &mut Vec<(NodeId, Hlc)>, node: NodeId, hlc: Hlc) {
    let mut token = Token { seen: std::mem::take(seen), ..Token::default() };
    token.raise(node, hlc);
    *seen = token.seen;
}

pub(crate) fn compacted(why: &str) -> Error {
    Error::Compacted { why: why.into(), first: None }
}

fn begins_later(first: u64) -> Error {
    Error::Compacted { why: format!("the first revision is {first}"), first: Some(first) }
}
