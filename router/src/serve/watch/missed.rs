//! The continuation of an eventual watch that has no position in this member's feed.

use duet_engine_eventual::{Missed, PageEnd, Watcher};
use duet_proto::{
    Consistency, EpochId, Error, LocalPlace, Token, WatchCursor, WatchPage, WatchPosition, planted_bug, row,
};
use duet_store::Commit;
use tokio::time::Instant;

use super::{Resumed, Run, compacted, note};

impl Run<'_> {
    /// Returns the changes after the frontier of a cursor, or its position in the feed if there are none.
    pub(super) async fn missed(
        &self,
        cursor: &WatchCursor,
        known: &Token,
        deadline: Instant,
    ) -> Result<Resumed, Error> {
        let (end, goal) = self.reach_watcher(cursor, known, deadline).await?;

        let range = &self.watch.range;
        let mut ends = self.feed.ends_after(known, range);
        planted_bug!(self.cluster, EndsUnnoticed, ends = Some(Vec::new()));
        let ends = ends.ok_or_else(|| self.gone())?;

        let id = EpochId { namespace: self.record.id, epoch: self.record.epoch };
        let watcher = Watcher { known, goal: &goal, range, bytes: self.bytes() };
        let missed = self.cluster.eventual.missed(id, &self.feed, watcher, ends);
        let mut next = cursor.clone();
        let mut is_bound = false;
        let (mut updates, local, reached) = match missed.map_err(|error| error.at(self.cluster.config.me))? {
            Missed::All(updates) => (updates, Some(end), goal),
            Missed::Page(updates, _) if self.cluster.has_planted(crate::Planted::OnePageOfMissed) => {
                (updates, Some(end), goal)
            }
            Missed::Page(updates, PageEnd { reached, remaining, has_inexact_end }) => {
                remaining.iter().for_each(|(node, hlc)| note(&mut next.seen, node, hlc));
                is_bound = has_inexact_end && !self.cluster.has_planted(crate::Planted::PagesPassEnds);
                (updates, None, reached)
            }
            Missed::Later => return Err(self.unavailable("it is still fetching writes from other members")),
            Missed::Gone => return Err(self.gone()),
        };
        if let Some(scanned) = &cursor.scanned {
            // The other keys follow as present entries: first the plain ones, then the typed ones.
            updates.retain(|update| match (row::is_reserved(&update.key), row::is_reserved(scanned)) {
                (true, is_at_types) => is_at_types && update.key < scanned,
                (false, is_at_types) => is_at_types || update.key <= scanned,
            });
        }

        let place = WatchPosition::Frontier(reached);
        let events = self.events(vec![Commit { place: place.clone(), updates }], &mut next, deadline).await?;
        if events.is_empty() && local.is_some() {
            return Ok(Resumed::At(local));
        }
        self.advance(&mut next, local.or(is_bound.then_some(LocalPlace::BOUND)), place, &events);
        Ok(Resumed::With(WatchPage { events, next }))
    }

    /// Waits for the writes that the watcher has seen. Without them, a key could go back to an earlier version. Returns the end
    /// of the feed.
    async fn reach_watcher(
        &self,
        cursor: &WatchCursor,
        known: &Token,
        deadline: Instant,
    ) -> Result<(u64, Token), Error> {
        let mut seen = known.clone();
        cursor.seen.iter().for_each(|(node, hlc)| seen.raise(*node, *hlc));
        let mut departed = Vec::from_iter(seen.seen.extract_if(.., |(node, _)| self.record.has_departed(*node)));
        planted_bug!(self.cluster, AwaitsLostWrites, {
            seen.seen.append(&mut departed);
            seen.seen.sort_unstable();
        });
        self.catch_up(Some(seen), Consistency::Local, deadline).await?;

        match self.end()? {
            (end, WatchPosition::Frontier(here))
                if departed.iter().all(|(node, hlc)| *hlc <= here.time_of(*node)) =>
            {
                Ok((end, here))
            }
            _ => Err(compacted("the watcher may know writes that were given up with their member")),
        }
    }
}
