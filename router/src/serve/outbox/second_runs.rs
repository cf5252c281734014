//! A site keeps its decided writes for a week, because a recovery or a restore of its centre may lose them.
//!
//! ```text
//!   the centre has another history ─► read the mark of each series ─► the kept writes above it are lost
//!                                                                      ├─ by a recovery: they run again, under their numbers
//!                                                                      └─ by a restore: they are refused as `replaced`
//! ```

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{
    Action, Comparison, Condition, Error, Expect, KeyRange, NodeId, Stamp, Test,
    deferred::{Cause, MarkId, Refusal},
    planted_bug,
    sites::Series,
};
use duet_store::{Batch, StoreError};
use itertools::Itertools;
use tokio::time::{sleep, timeout};

use super::{
    Outbox,
    lives::KeptLives,
    replay::{Drain, Place, TIMEOUT, first_entries},
    rows::{Entry, Rows},
    tickets,
};
use crate::{
    catalog::NamespaceRecord,
    cluster::{
        Cluster,
        copies::{History, SiteCopy},
        engines,
    },
};

/// The time for which a site keeps a decided write.
const KEPT: Duration = Duration::from_secs(7 * 24 * 3600);
/// With less free space, each namespace keeps only this many bytes of them. A full disk would refuse new writes.
const SCARCE_BYTES: u64 = 1 << 30;
const KEPT_BYTES_IF_SCARCE: u64 = 64 << 20;
/// The time between two deletions of older ones. A site that has not heard of its centre since may have missed a recovery.
const CLEAN_UP: Duration = Duration::from_secs(600);

/// The plain values that second runs leave, by their keys and numbers.
#[derive(Default)]
pub(super) struct Rewritten(BTreeMap<(Bytes, u64), Option<Bytes>>);

impl Rewritten {
    fn note(&mut self, entry: &Entry) {
        for change in entry.shown_changes() {
            match change {
                Action::Put { key, value, .. } => self.0.insert((key.clone(), entry.number), Some(value.clone())),
                Action::Delete { range, .. } => self.0.insert((range.start.clone(), entry.number), None),
                _ => None,
            };
        }
    }

    /// Lets a write expect the value of an earlier one that runs again. The version that it has seen will not return.
    pub(super) fn adapt(&self, entry: &mut Entry) {
        for seen in entry.terms.iter_mut().flat_map(|terms| &mut terms.seen) {
            if let Some(Condition { range: KeyRange { start: key, .. }, test: test @ Test::State(_) }) =
                &mut seen.unchanged
                && let Some((_, value)) = self.0.range((key.clone(), 0)..(key.clone(), entry.number)).next_back()
                && (value.is_none() || *test != Test::State(Expect::Absent))
            {
                *test = value.clone().map_or(Test::State(Expect::Absent), |it| Test::Value(Comparison::Equal, it));
                seen.version = Stamp::default();
            }
        }
    }
}

impl Outbox {
    /// Returns the history of the centre, if the kept writes were decided in another one.
    pub(super) fn doubt(&self, cluster: &Cluster, checked: Option<History>) -> Option<History> {
        let present = cluster.copy(&self.rows.name)?.history()?;
        (present != checked?).then_some(present)
    }

    pub(super) fn is_in_doubt(&self, cluster: &Cluster) -> bool {
        let checked = self.progress.borrow().history;
        self.doubt(cluster, checked).is_some()
    }

    /// Notes that a history has all kept writes.
    pub(super) fn note_history(&self, cluster: &Cluster, history: History) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        self.rows.put_history(&mut batch, history);
        cluster.strong.store().write(batch)?;
        self.progress.send_modify(|progress| progress.history = Some(history));
        Ok(())
    }

    /// At a site, deletes the kept writes that are too old or fill the disk.
    pub(super) async fn clean_up(&self, cluster: &Cluster) {
        while cluster.config.uplink.is_some() {
            sleep(CLEAN_UP).await;
            if let Err(error) = self.forget_kept(cluster).await {
                tracing::warn!(namespace = %self.rows.name, %error, "cannot delete the old writes of an outbox");
            }
        }
    }

    async fn forget_kept(&self, cluster: &Cluster) -> Result<(), Error> {
        let has_contact = |copy: &SiteCopy| copy.known().confirmed.is_some_and(|at| at.elapsed() < CLEAN_UP);
        if self.is_in_doubt(cluster) || cluster.copy(&self.rows.name).is_some_and(|copy| !has_contact(&copy)) {
            return Ok(());
        }
        let rows = Rows::new(self.rows.name.clone());
        let before_ms = cluster.clock.now_ms().saturating_sub(KEPT.as_millis() as u64);
        let is_scarce = cluster.monitor.sensors.get().is_some_and(|sensors| sensors.free() < SCARCE_BYTES);
        let room = is_scarce.then_some(KEPT_BYTES_IF_SCARCE);
        let batch =
            engines::off_thread(cluster, move |strong| rows.forget_kept(&**strong.store(), before_ms, room)).await?;
        if !batch.is_empty() {
            cluster.committer.submit_with(batch, drop);
        }
        Ok(())
    }
}

impl Drain<'_> {
    /// Brings back the kept writes that a history of the centre lacks.
    pub(super) async fn review(&mut self, copy: &SiteCopy, history: History) -> Result<(), Error> {
        let Drain { cluster, outbox, .. } = *self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        let store = &**cluster.strong.store();
        let record = self.record().ok_or_else(|| engines::changing(&copy.name, "this site is creating its copy"))?;
        self.check_links(&record)?;
        // Fresh writes are kept at the end of their turn.
        drop(outbox.turn.lock().await);
        let place = |series, is_closed| Place {
            origin: record.id,
            present: record.id,
            era: record.era(),
            mark: MarkId::of_series(NodeId(0), series),
            addressed: history.namespace,
            is_closed,
        };
        outbox.undo_lost_dismissals(cluster, copy).await?;
        self.book_restored(|series| place(series, true)).await?;
        self.copy_listed(copy, &record, history).await?;

        let mut knows_lives = false;
        let mut from = 0;
        while let Some(first) =
            outbox.rows.kept(store, from).and_then(|mut kept| kept.next().transpose()).map_err(fault)?
        {
            let series = Series::of(first.number);
            let closed = |entry: &Entry| match entry.namespace == record.id {
                true => copy.refusal_of(entry.number),
                false => Some(Refusal::Replaced),
            };
            let place = place(series, closed(&first).is_some());

            let mark = self.read_mark(place).await?;
            self.refuse_skipped(place, mark).await?;
            self.mend(copy, place).await?;
            while let Some(mark) = self.known.map(|known| known.number)
                && let lost = self.lost(series, mark).map_err(fault)?
                && let Some(refusal) = lost.first().map(closed)
            {
                let lost = Vec::from_iter(lost.into_iter().take_while(|entry| closed(entry) == refusal));
                if let Some(refusal) = refusal {
                    self.refuse_lost(place, lost, refusal).await?;
                } else {
                    tracing::info!(namespace = %copy.name, writes = lost.len(), "the centre has lost writes, which run again");
                    if !std::mem::replace(&mut knows_lives, true) {
                        self.kept_lives = self.lives_above(mark.max(series.base())).await?;
                    }
                    lost.iter().for_each(|entry| self.rewritten.note(entry));
                    self.replay(Place { is_closed: false, ..place }, mark, lost).await?;
                }
                *outbox.stall.lock() = None;
            }
            from = series.end();
        }

        // This history may have a second run of a write that was just listed.
        outbox.ask_for_dismissals(cluster, copy).await?;
        self.known = None;
        self.kept_lives = KeptLives::default();
        copy.wanted.notify_one();
        outbox.note_history(cluster, history).map_err(fault)
    }

    /// Sends the writes between the latest and the highest mark of a closed series once more. A snapshot from the middle of a
    /// repetition has them, but the repeated puts of earlier writes hide theirs.
    pub(super) async fn mend(&mut self, copy: &SiteCopy, place: Place) -> Result<(), Error> {
        let Drain { cluster, outbox, known, .. } = *self;
        let highest = known.map_or(0, |known| known.number);
        if !place.is_closed || highest == 0 || copy.known().granted.is_none() {
            return Ok(());
        }
        planted_bug!(cluster, RestoresKeepPutsHidden, return Ok(()));
        let open = Place { is_closed: false, ..place };
        self.read_mark(open).await?;
        while let Some(latest) = self.known.map(|known| known.number)
            && let from = place.mark.series().base().max(latest + 1)
            && let hidden = self
                .sent_between(from, highest)
                .and_then(|sent| first_entries(sent.filter_ok(|entry| entry.refusal.is_none()), self.most, |_| true))
                .map_err(|error| error.at(cluster.config.me))?
            && !hidden.is_empty()
        {
            self.replay(open, latest, hidden).await?;
            *outbox.stall.lock() = None;
        }
        self.known = known;
        Ok(())
    }

    /// Follows the TTLs of typed values through all kept and waiting writes.
    async fn lives_above(&self, mark: u64) -> Result<KeptLives, Error> {
        planted_bug!(self.cluster, SecondRunsEndRenewedValues, return Ok(KeptLives::default()));
        let rows = Rows::new(self.outbox.rows.name.clone());
        let followed = engines::off_thread(self.cluster, move |strong| {
            let store = &**strong.store();
            KeptLives::above(mark, in_order(rows.kept(store, 0)?, rows.waiting(store, 0)?))
        });
        followed.await
    }

    /// Returns whether the next writes may follow a mark. If it does not cover all kept writes, the copy must first tell whether the
    /// centre has another history. If not, they belong to earlier series, or an eventual member lacks them for now.
    pub(super) async fn may_follow(&self, copy: &SiteCopy, series: Series, mark: u64) -> Result<bool, Error> {
        let Drain { cluster, outbox, .. } = *self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        let later = outbox.rows.kept(&**cluster.strong.store(), mark + 1).map(|mut kept| kept.next().is_some());
        if later.map_err(fault)? {
            let late = |_| engines::changing(&copy.name, "this site is updating its copy");
            timeout(TIMEOUT, copy.refresh()).await.map_err(late)?;
        }
        if outbox.is_in_doubt(cluster) {
            return Ok(false);
        }

        // The next mark of this member will cover these writes without their data.
        planted_bug!(cluster, SitesTrustMarksWithGaps, return Ok(true));
        let mut from = mark + 1;
        loop {
            let unnoted = |entry: &Entry| entry.refusal.is_none() && !entry.is_skipped;
            let skipped = self
                .kept_of(series, from)
                .and_then(|kept| first_entries(kept.filter_ok(unnoted), self.most, |_| true));
            let skipped = skipped.map_err(fault)?;
            let Some(last) = skipped.last() else { return Ok(true) };
            from = last.number + 1;

            let mut batch = Batch::new();
            for entry in skipped {
                outbox.rows.keep(&mut batch, &Entry { is_skipped: true, ..entry }, cluster.clock.latest_ms());
            }
            cluster.strong.store().write(batch).map_err(fault)?;
            outbox.sync(cluster).await.map_err(fault)?;
        }
    }

    /// Returns the kept writes of a series from a number on.
    fn kept_of(
        &self,
        series: Series,
        from: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>>, StoreError> {
        let kept = self.outbox.rows.kept(&**self.cluster.strong.store(), from.max(series.base()))?;
        Ok(kept.take_while(move |entry| !entry.as_ref().is_ok_and(|entry| Series::of(entry.number) != series)))
    }

    /// Lists the writes that a mark covers although its member had lacked them. No survivor can tell whether it has them.
    async fn refuse_skipped(&self, place: Place, mark: u64) -> Result<(), Error> {
        loop {
            let skipped = self.kept_of(place.mark.series(), 0).and_then(|kept| {
                first_entries(kept.filter_ok(|entry| entry.is_skipped), self.most, |entry| entry.number <= mark)
            });
            match skipped.map_err(|error| error.at(self.cluster.config.me))? {
                skipped if skipped.is_empty() => return Ok(()),
                skipped => self.refuse_lost(place, skipped, Refusal::MayHaveRun).await?,
            }
        }
    }

    /// Returns the next kept writes above a mark, with those between them that still wait.
    fn lost(&self, series: Series, mark: u64) -> Result<Vec<Entry>, StoreError> {
        let last = self.outbox.rows.last_kept(&**self.cluster.strong.store(), series)?;
        first_entries(self.sent_between(series.base().max(mark + 1), last)?, self.most, |_| true)
    }

    /// Returns the kept and the waiting writes from one number to another.
    fn sent_between(
        &self,
        from: u64,
        to: u64,
    ) -> Result<impl Iterator<Item = Result<Entry, StoreError>>, StoreError> {
        let rows = &self.outbox.rows;
        let store = &**self.cluster.strong.store();
        let both = in_order(rows.kept(store, from)?, rows.waiting(store, from.max(self.outbox.totals().first))?);
        Ok(both.take_while(move |entry| !entry.as_ref().is_ok_and(|entry| entry.number > to)))
    }

    /// Returns the next refused writes from a number on.
    fn listed(&self, from: u64) -> Result<Vec<Entry>, Error> {
        let last_refused = self.outbox.totals().last_refused;
        let listed = self.outbox.rows.entries(&**self.cluster.strong.store(), from).and_then(|entries| {
            let entries = entries.take_while(|entry| !entry.as_ref().is_ok_and(|entry| entry.number > last_refused));
            first_entries(entries.filter_ok(|entry| entry.refusal.is_some()), self.most, |_| true)
        });
        listed.map_err(|error| error.at(self.cluster.config.me))
    }

    /// Takes the writes off the list that an earlier restore had undone, and that this one has brought back. Their series had
    /// ended with that restore, so its mark covers only writes that were decided before.
    async fn book_restored(&mut self, place: impl Fn(Series) -> Place) -> Result<(), Error> {
        let Drain { cluster, outbox, .. } = *self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        planted_bug!(cluster, SitesListRestoredWrites, return Ok(()));
        let mut asked = None;
        let mut mark = 0;
        let mut from = 0;
        while let listed = self.listed(from)?
            && let Some(last) = listed.last()
        {
            from = last.number + 1;
            for entry in listed.into_iter().filter(|entry| entry.refusal == Some(Refusal::Replaced)) {
                let series = Series::of(entry.number);
                if asked.replace(series) != Some(series) {
                    mark = self.read_mark(place(series)).await?;
                }
                if mark < entry.number {
                    continue;
                }
                if entry.is_skipped {
                    self.refuse(place(series).addressed, vec![(entry, Some(Refusal::MayHaveRun))], false).await?;
                    continue;
                }

                let _turn = outbox.turn.lock().await;
                // The answer may have had another refusal of it.
                if outbox.rows.entry(&**cluster.strong.store(), entry.number).map_err(fault)?.as_ref() == Some(&entry)
                {
                    let mut batch = Batch::new();
                    let mut totals = outbox.totals();
                    outbox.rows.delete(&mut batch, &entry, &mut totals);
                    outbox.rows.keep(&mut batch, &Entry { refusal: None, ..entry }, cluster.clock.latest_ms());
                    outbox.write(cluster, batch, totals).map_err(fault)?;
                }
            }
        }
        Ok(())
    }

    /// Gives the centre the copies of the refusals that the site lists. The new history may lack any of them.
    async fn copy_listed(&self, copy: &SiteCopy, record: &NamespaceRecord, history: History) -> Result<(), Error> {
        let Drain { cluster, outbox, .. } = *self;
        let me = cluster.config.me;
        outbox.ask_for_dismissals(cluster, copy).await?;
        let mut from = 0;
        while let listed = self.listed(from)?
            && let Some(last) = listed.last()
        {
            from = last.number + 1;
            let copies = listed.into_iter().map(|entry| tickets::copy_of(entry, me)).collect();
            tickets::send_copies(cluster, &outbox.rows.name, record, history.namespace, me, copies).await?;
        }
        Ok(())
    }

    /// Lists the lost writes that must not run again, and forgets them. A refusal that has changed nothing stays as it is.
    async fn refuse_lost(&self, place: Place, lost: Vec<Entry>, refusal: Refusal) -> Result<(), Error> {
        let Drain { cluster, outbox, .. } = *self;
        let mut forgotten = Batch::new();
        lost.iter().for_each(|entry| outbox.rows.forget(&mut forgotten, entry.number));
        let undone = lost.into_iter().filter(|entry| entry.refusal.is_none() || entry.cause.otherwise_ran);
        let refuse = |entry| (Entry { cause: Cause::default(), ..entry }, Some(refusal));
        self.refuse(place.addressed, undone.map(refuse).collect(), false).await?;
        cluster.strong.store().write(forgotten).map_err(|error| error.at(cluster.config.me))
    }

    /// Returns a refused write if its first run had left more. Only the answer to a replay has the cause of each refusal.
    pub(super) fn undone(&self, number: u64, cause: Option<Cause>) -> Result<Option<Entry>, StoreError> {
        let kept = self.outbox.rows.kept(&**self.cluster.strong.store(), number)?.next().transpose()?;
        let has_left_more = |kept: &Entry| {
            kept.refusal.is_none() || kept.cause.otherwise_ran && cause.is_some_and(|cause| !cause.otherwise_ran)
        };
        Ok(kept.filter(|kept| kept.number == number && has_left_more(kept)))
    }
}

fn in_order(
    kept: impl Iterator<Item = Result<Entry, StoreError>>,
    waiting: impl Iterator<Item = Result<Entry, StoreError>>,
) -> impl Iterator<Item = Result<Entry, StoreError>> {
    let number = |entry: &Result<Entry, StoreError>| entry.as_ref().map_or(0, |entry| entry.number);
    kept.merge_by(waiting, move |one, other| number(one) <= number(other))
}
