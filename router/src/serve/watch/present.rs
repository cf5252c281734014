//! The entries with which a watch begins: the plain ones, and then the elements of typed values.
//!
//! They are read page by page, and each page has a position of its own. So each answer also contains the changes since
//! the page before, but only of the keys that were already returned. Then everything up to the last key is as of one
//! position again, and no change is missing or repeated.

use bytes::Bytes;
use duet_proto::{
    Cursor, EpochId, Error, ItemScan, KeyRange, Mode, Op, Outcome, ScanLimit, WatchCursor, WatchEvent, WatchPage,
    WatchPosition, next_key, planted_bug, row,
};
use duet_store::{Commit, Gap};
use tokio::time::Instant;

use super::{Run, StoreWait};

impl Run<'_> {
    /// Returns the next page of present entries, and the changes of those that were returned before. `scanned` is the last
    /// plain key that was returned, or the position of the next element.
    pub(super) async fn present(
        &self,
        known: Option<u64>,
        cursor: &WatchCursor,
        scanned: &Bytes,
        deadline: Instant,
    ) -> Result<WatchPage, Error> {
        let range = &self.watch.range;
        let epoch = self.record.epoch;
        let typed = row::is_reserved(scanned);
        let limit = ScanLimit { bytes: self.bytes() as u32, ..ScanLimit::default() };
        let op = match typed {
            true => Op::Items(Box::new(ItemScan { from: scanned.clone(), limit, ..ItemScan::new(range.clone()) })),
            false => {
                let cursor = (!scanned.is_empty()).then(|| Cursor { epoch, last: scanned.clone() });
                Op::Scan { range: range.clone(), limit, cursor }
            }
        };
        let (page, place, end) = match self.record.mode {
            Mode::Strong => {
                let (revision, page) = self.page(&op, &cursor.place, deadline).await?;
                let place = WatchPosition::Revision { epoch, revision };
                // The page may have changes that are not in the feed yet. Those of earlier pages would
                // be missed.
                self.reach(&place, deadline).await?;
                let end = self.feed.find(&place);
                (page, place, end)
            }
            Mode::Eventual => {
                // Changes after this position may be in the page already. They are repeated, but no
                // key goes back: the feed returns only the latest change of each.
                let (end, place) = self.end()?;
                (self.read(op, deadline).await?.outcome, place, Some(end))
            }
        };
        let mut missed = Vec::new();
        if !scanned.is_empty() {
            // A client can send any cursor. It must not widen the range, to which the client's rights apply.
            let until = range.end.clone().into_iter().chain((!typed).then(|| next_key(scanned))).min();
            let done = KeyRange { start: range.start.clone(), end: until };
            missed = match known.zip(end).and_then(|(known, end)| self.between(known, end, &done).ok()) {
                Some(missed) => missed,
                None => self.earlier_between(&cursor.place, &place, &done).await?,
            };
        }
        planted_bug!(self.cluster, GapAfterSnapshot, missed.clear());
        if let WatchPosition::Revision { revision: last, .. } = place {
            missed.retain(
                |commit| !matches!(commit.place, WatchPosition::Revision { revision, .. } if revision > last),
            );
        }
        for commit in &mut missed {
            commit.updates.retain(|update| !row::is_reserved(&update.key) || typed && update.key < scanned);
        }
        let mut next = cursor.clone();
        let mut events = self.events(missed, &mut next, deadline).await?;
        next.scanned = match page {
            Outcome::Page { entries, next } => {
                events.extend(entries.into_iter().map(WatchEvent::Present));
                next.map(|next| next.last).or(self.wants_types().then(|| Bytes::from_static(row::RESERVED)))
            }
            // The cursor belongs to another kind of watch.
            Outcome::Items(_) if !self.wants_types() => None,
            Outcome::Items(page) => {
                events.extend(page.items.into_iter().map(WatchEvent::PresentItem));
                page.next
            }
            _ => return Err(self.unexpected()),
        };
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
    async fn earlier_between(
        &self,
        known: &WatchPosition,
        end: &WatchPosition,
        range: &KeyRange,
    ) -> Result<Vec<Commit>, Error> {
        let mut known = known.clone();
        let mut commits = Vec::new();
        loop {
            if let (WatchPosition::Revision { revision: known, .. }, WatchPosition::Revision { revision: end, .. }) =
                (&known, end)
                && known >= end
            {
                return Ok(commits);
            }
            let (more, place) = self.earlier(&known, range).await?;
            commits.extend(more);
            known = place;
        }
    }

    /// Reads a page of a strong epoch, as of `known` or later. Returns it with its revision.
    async fn page(&self, op: &Op, known: &WatchPosition, deadline: Instant) -> Result<(u64, Outcome), Error> {
        let id = EpochId { namespace: self.record.id, epoch: self.record.epoch };
        let least = match known {
            WatchPosition::Revision { epoch, revision } if *epoch >= id.epoch => *revision,
            _ => 0,
        };
        let mut wait = StoreWait::new(self.cluster, self.record);
        loop {
            let page = match op {
                Op::Items(scan) => self.cluster.strong.present_items(id, scan),
                Op::Scan { range, limit, cursor } => {
                    self.cluster.strong.present(id, (range, *limit, cursor.as_ref()))
                }
                _ => return Err(self.unexpected()),
            };
            // Under load, the disk is a few changes behind the feed.
            match page.map_err(|error| error.at(self.cluster.config.me))? {
                Some(page) if page.0 >= least => return Ok(page),
                _ if Instant::now() < deadline => wait.next().await,
                _ => return Err(self.unavailable("its replica is being replaced")),
            }
        }
    }
}
