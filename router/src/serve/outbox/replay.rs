//! Runs the entries of the outboxes through the log, in order.
//!
//! ```text
//!   read the mark ─► replay the next entries ─► store their refusals ─► delete the others, once the replica has them
//!                           ▲─────────────────────────┘
//! ```
//!
//! A replay runs only if the mark is still the one that it names, so it can be repeated after any failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duet_proto::{
    DataRequest, Error, Mode, NamespaceId, NodeId, Outcome, Recorded,
    deferred::{Era, Failed, Handling, Mark, MarkId, Refusal, Replay, ReplayedWrite},
    enrolment::Fingerprint,
    planted_bug,
    portion::Portion,
    sites::Series,
};
use duet_store::{Batch, ReadError, StoreError, read_record};
use futures::{StreamExt, future::join4, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    Outbox, Progress, intake, is_cut_off,
    lives::KeptLives,
    mark_id,
    rows::{self, Departure, Entry},
    second_runs::Rewritten,
    tickets,
    ttls::{self, Timed},
};
use crate::{
    catalog::{NamespaceRecord, NamespaceState},
    cluster::{
        Cluster,
        copies::SiteCopy,
        engines::{self, has_current_replica},
    },
    serve::Serving,
};

/// The entries in one replay, and their size. Other writes of the namespace wait while it is applied.
pub(super) const REPLAYED: Portion = Portion::new("deferred writes", duet_proto::limits::REPLAYED_WRITES, 2);
pub(super) const REPLAYED_BYTES: u64 = 1 << 20;
/// The time for a replay among nodes nearby, and the addition for each byte.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(10);
/// The addition for a site, whose centre may serve hundreds at once.
pub(super) const SITE_MARGIN: Duration = Duration::from_secs(12);
/// The pause after a failure, and that while the replica catches up.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const REPLICA_PAUSE: Duration = Duration::from_millis(20);
/// The pause in which a TTL of a millisecond ends, which is all that is left of one whose time is over.
const ENDING_PAUSE: Duration = Duration::from_millis(5);
/// The time for which a replay waits for the catalog, if only the namespace has a quorum.
const CATALOG_WAIT: Duration = Duration::from_secs(10);
/// The time for which no copy of a write is deferred if another one may be in the log.
const PROPOSALS_KEPT: Duration = Duration::from_secs(24 * 3600);

/// Drains all outboxes. Runs until the router ends.
pub(crate) async fn run(serving: &Serving) -> Error {
    let mut draining = FuturesUnordered::new();
    let mut next_clean_up = Instant::now();
    loop {
        draining.extend(std::mem::take(&mut *serving.outboxes.new.lock()).into_iter().map(|outbox| async move {
            let cluster = &*serving.cluster;
            let intake = intake::serve(serving, &outbox);
            join4(drain(cluster, &outbox), intake, outbox.clean_up(cluster), outbox.follow_dismissals(cluster)).await;
        }));
        tokio::select! {
            biased;
            () = serving.outboxes.wake.notified() => {}
            Some(()) = draining.next() => {}
            () = sleep_until(next_clean_up), if !draining.is_empty() => {
                next_clean_up = Instant::now() + PROPOSALS_KEPT / 24;
                if let Err(error) = forget_proposals(&serving.cluster) {
                    tracing::warn!(%error, "cannot delete the old notes of the outboxes");
                }
            }
        }
    }
}

fn forget_proposals(cluster: &Cluster) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    let before_ms = cluster.clock.now_ms().saturating_sub(PROPOSALS_KEPT.as_millis() as u64);
    rows::forget_proposals(&**cluster.strong.store(), before_ms, &mut batch)?;
    if !batch.is_empty() {
        cluster.committer.submit_with(batch, drop);
    }
    Ok(())
}

async fn drain(cluster: &Cluster, outbox: &Outbox) {
    let mut progress = outbox.progress.subscribe();
    let has_work =
        |progress: &Progress| progress.totals.waiting > 0 || outbox.doubt(cluster, progress.history).is_some();
    while progress.wait_for(has_work).await.is_ok() {
        let mut drain = Drain {
            cluster,
            outbox,
            known: None,
            knows_rules: false,
            most: REPLAYED.get(),
            unfit: None,
            copies: BTreeSet::new(),
            rewritten: Rewritten::default(),
            kept_lives: KeptLives::default(),
        };
        while outbox.totals().waiting > 0 || outbox.is_in_doubt(cluster) {
            let first = outbox.totals().first;
            let is_linked = drain.record().is_none_or(|record| !is_cut_off(cluster, &record));
            outbox.stall.lock().get_or_insert_with(|| (Instant::now(), "the log does not answer".into()));
            let stepped = Box::pin(drain.step()).await;
            drain.note_progress(!is_linked || outbox.totals().first > first, &stepped);
            outbox
                .progress
                .send_modify(|progress| progress.is_draining = stepped.is_ok() && progress.totals.waiting > 0);
            match stepped {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) => {
                    drain.known = None;
                    drain.knows_rules = false;
                    match error {
                        Error::Corrupt { .. } | Error::Internal { .. } => {
                            tracing::error!(namespace = %outbox.rows.name, %error, "cannot run the deferred writes");
                        }
                        _ => tracing::debug!(namespace = %outbox.rows.name, %error, "the deferred writes must wait"),
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        *outbox.stall.lock() = None;
        let refused = outbox.totals().refused;
        tracing::info!(namespace = %outbox.rows.name, refused, "no deferred write waits any more");
    }
}

/// The work on one outbox, until it is empty.
pub(super) struct Drain<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) outbox: &'a Outbox,
    /// The last mark whose refusals are durable.
    pub(super) known: Option<KnownMark>,
    /// Whether the node has read the catalog since its last failure.
    knows_rules: bool,
    /// The entries for the next replay. It shrinks until it has found those that a quota refuses.
    pub(super) most: usize,
    /// The entry that has exceeded a quota alone.
    unfit: Option<u64>,
    /// The entries that the log has skipped, because another copy had run.
    copies: BTreeSet<u64>,
    pub(super) rewritten: Rewritten,
    pub(super) kept_lives: KeptLives,
}

#[derive(Clone, Copy)]
pub(super) struct KnownMark {
    place: Place,
    pub(super) number: u64,
}

/// The place of a mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    /// The namespace in which the entries were deferred, and the one that has its name now.
    pub(super) origin: NamespaceId,
    pub(super) present: NamespaceId,
    pub(super) era: Era,
    pub(super) mark: MarkId,
    /// The id in the requests. For a site, it is that of the namespace at the centre.
    pub(super) addressed: NamespaceId,
    /// Whether the writes above the mark will be refused.
    pub(super) is_closed: bool,
}

/// Sends a replay of some size to a member.
pub(super) async fn forward(cluster: &Cluster, request: DataRequest, bytes: u64) -> Result<Outcome, Error> {
    let starting = || Error::Unavailable { node: cluster.config.me, why: "it is starting".into() };
    let sensors = cluster.monitor.sensors.get().ok_or_else(starting)?;
    let timeout =
        TIMEOUT + 2 * cluster.catalog.margin() + TIMEOUT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    let answer = match cluster.copy(&request.namespace) {
        Some(copy) => copy.send(request, timeout + SITE_MARGIN).await,
        None => sensors.forward(request, timeout).await,
    };
    Ok(answer?.outcome)
}

/// Returns the entries for one replay, as long as they pass a test.
pub(super) fn first_entries(
    all: impl Iterator<Item = Result<Entry, StoreError>>,
    most: usize,
    test: impl Fn(&Entry) -> bool,
) -> Result<Vec<Entry>, StoreError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for entry in all.take(most) {
        let entry = entry?;
        bytes += entry.size();
        if !test(&entry) || bytes > REPLAYED_BYTES && !entries.is_empty() {
            break;
        }
        entries.push(entry);
    }
    Ok(entries)
}

impl Drain<'_> {
    /// Notes the obstacle of a step for the status. A node that is cut off has a problem of its own.
    fn note_progress(&self, is_well: bool, stepped: &Result<(), Error>) {
        match (&mut *self.outbox.stall.lock(), stepped) {
            (stall, _) if is_well => *stall = None,
            (Some((_, why)), Err(error)) => *why = error.to_string(),
            _ => {}
        }
    }

    async fn step(&mut self) -> Result<(), Error> {
        let cluster = self.cluster;
        let copy = cluster.copy(&self.outbox.rows.name);
        // A restore after this moment makes the requests of this step fail.
        let origin = copy.as_ref().map(|copy| copy.origin());
        let checked = self.outbox.progress.borrow().history;
        if let Some((copy, history)) = copy.as_ref().zip(self.outbox.doubt(cluster, checked)) {
            return self.review(copy, history).await;
        }
        let Some(first) = self.waiting(0, 1, |_| true)?.pop() else {
            return Err(StoreError::corrupt("an outbox lacks its entries").at(cluster.config.me));
        };
        let id = first.id();
        let Some(record) = self.record() else {
            return self.refuse_all(id.namespace, |entry| entry.id() == id, Refusal::Replaced).await;
        };
        if (record.id, record.epoch) < (id.namespace, id.epoch) {
            return Err(engines::changing(&self.outbox.rows.name, "this node is reading the catalog"));
        }

        let own = mark_id(cluster, id.namespace, first.terms.is_some());
        let series = Series::of(first.number);
        let (mark, addressed) = match origin {
            Some(origin) => (MarkId::of_series(NodeId(0), series), origin?),
            None => (own, record.id),
        };
        let closed = match &copy {
            _ if record.id != id.namespace => Some(Refusal::Replaced),
            _ if record.epoch != id.epoch || record.mode != Mode::Strong => Some(Refusal::Switched),
            copy => copy.as_ref().and_then(|copy| copy.refusal_of(first.number)),
        };
        // The entries that share the mark and the fate of the first one.
        let is_alike = |entry: &Entry| {
            let is_alike = |copy: &Arc<SiteCopy>| {
                Series::of(entry.number) == series && copy.refusal_of(entry.number) == copy.refusal_of(first.number)
            };
            entry.id() == id && copy.as_ref().is_none_or(is_alike)
        };

        let is_closed = copy.is_some() && closed.is_some();
        let place = Place { origin: id.namespace, present: record.id, era: record.era(), mark, addressed, is_closed };
        let Some(KnownMark { number: mark, .. }) = self.known.filter(|known| known.place == place) else {
            self.check_links(&record)?;
            return match (self.read_mark(place).await, &copy) {
                (Err(Error::NamespaceNotFound { .. }), _) if is_closed => {
                    self.refuse_all(addressed, is_alike, Refusal::Replaced).await
                }
                (Ok(_), Some(copy)) => self.mend(copy, place).await,
                (read, _) => read.map(drop),
            };
        };
        let deletable = if closed.is_none() { mark.min(self.mark_of_replica(&record, own)?) } else { mark };
        if first.number <= deletable {
            let ran = self.waiting(0, REPLAYED.get(), |entry| is_alike(entry) && entry.number <= deletable)?;
            return self.settle(ran.into_iter().map(|entry| (entry, None)).collect(), true).await;
        }
        if let Some(refusal) = closed {
            return self.refuse_all(addressed, is_alike, refusal).await;
        }

        let synced = self.outbox.progress.borrow().synced;
        let entries = self.waiting(mark + 1, self.most, |entry| is_alike(entry) && entry.number <= synced)?;
        if entries.is_empty() {
            match &copy {
                Some(copy) if first.number <= mark => {
                    let _ = timeout(TIMEOUT, copy.refresh()).await;
                    // A recovery may have undone these writes, or their member is gone. Then they must run again.
                    if self.mark_of_replica(&record, own)? < first.number {
                        self.known = None;
                        sleep(RETRY_PAUSE).await;
                    }
                }
                _ => sleep(REPLICA_PAUSE).await,
            }
            return self.check_links(&record);
        }
        if !self.knows_rules {
            return self.learn_rules(&record).await;
        }
        self.check_links(&record)?;
        if let Some(copy) = &copy
            && !self.may_follow(copy, series, mark).await?
        {
            return Ok(());
        }
        self.replay(place, mark, entries).await
    }

    /// Learns the permissions and quotas that have changed during the outage. Without the catalog, the known ones count, as for any write.
    async fn learn_rules(&mut self, record: &NamespaceRecord) -> Result<(), Error> {
        let deadline = Instant::now() + CATALOG_WAIT + 4 * self.cluster.catalog.margin();
        while self.cluster.catalog.refresh(deadline).await.is_err() && Instant::now() < deadline {
            self.check_links(record)?;
            sleep(RETRY_PAUSE).await;
        }
        self.knows_rules = true;
        Ok(())
    }

    /// Returns the namespace that has the name now.
    pub(super) fn record(&self) -> Option<Arc<NamespaceRecord>> {
        let record = self.cluster.view().namespace(&self.outbox.rows.name)?.record.clone();
        (!matches!(record.state, NamespaceState::Deleting { .. })).then_some(record)
    }

    /// Spares a node that is cut off the attempts to connect.
    pub(super) fn check_links(&self, record: &NamespaceRecord) -> Result<(), Error> {
        match is_cut_off(self.cluster, record) {
            true => Err(Error::Unavailable { node: self.cluster.config.me, why: "it is cut off".into() }),
            false => Ok(()),
        }
    }

    /// Returns the mark of this node's replica. Until it covers an entry, local readers need that entry.
    fn mark_of_replica(&self, record: &NamespaceRecord, mark: MarkId) -> Result<u64, Error> {
        let cluster = self.cluster;
        if !engines::serves(cluster, record) || !has_current_replica(cluster, record) {
            return Ok(u64::MAX);
        }
        match read_record(&**cluster.strong.store(), record.id, &Mark::key(mark, cluster.config.me)) {
            Ok(found) => Ok(Mark::of(found.as_ref().and_then(|record| record.live()))?.number),
            Err(ReadError::Store(error)) => Err(error.at(cluster.config.me)),
            Err(ReadError::Record(_)) => Ok(u64::MAX),
        }
    }

    /// Returns the first waiting entries from a number on, as long as they pass a test.
    fn waiting(&self, from: u64, most: usize, test: impl Fn(&Entry) -> bool) -> Result<Vec<Entry>, Error> {
        let waiting = self.outbox.rows.waiting(&**self.cluster.strong.store(), from.max(self.outbox.totals().first));
        waiting
            .and_then(|waiting| first_entries(waiting, most, test))
            .map_err(|error| error.at(self.cluster.config.me))
    }

    pub(super) async fn replay(&mut self, place: Place, mark: u64, entries: Vec<Entry>) -> Result<(), Error> {
        let cluster = self.cluster;
        let entries = ttls::until_new_value(cluster, &self.outbox.rows, &self.kept_lives, entries)
            .map_err(|error| error.at(cluster.config.me))?;
        let has_ttls = entries.iter().any(Timed::has_ttl);
        let count = entries.len();
        let first = entries.first().map(|timed| timed.entry.number);
        let bytes = entries.iter().map(|timed| timed.entry.size()).sum();
        let writes = self.prepare(mark, entries)?;
        planted_bug!(self.cluster, ReplaysIgnoreMark, {
            self.send(place, mark, writes.clone(), bytes).await?;
            let again = writes.into_iter().map(|write| ReplayedWrite { attempt: None, ..write }).collect();
            return self.send(place, self.known.map_or(mark, |known| known.number), again, bytes).await;
        });

        match self.send(place, mark, writes, bytes).await {
            Err(Error::QuotaExceeded { .. }) if count > 1 => self.most = count / 2,
            Err(Error::QuotaExceeded { .. }) => self.unfit = first,
            Ok(()) if self.unfit == first => self.unfit = None,
            Ok(()) => self.most = REPLAYED.get().min(2 * self.most),
            Err(error) => return Err(error),
        }
        if has_ttls {
            sleep(ENDING_PAUSE).await;
        }
        Ok(())
    }

    /// Checks the permissions of entries again, and takes the time that they have waited off their TTLs.
    fn prepare(&self, mark: u64, entries: Vec<Timed>) -> Result<Vec<ReplayedWrite>, Error> {
        let cluster = self.cluster;
        let mut client = None;
        let mut revoked = BTreeMap::new();
        let mut writes = Vec::with_capacity(entries.len());
        for timed in entries {
            let entry = &timed.entry;
            client.take_if(|(client, _): &mut (Arc<duet_gate::ClientContext>, bool)| {
                client.requester().who != entry.user
            });
            let (client, is_withdrawn) = client.get_or_insert_with(|| {
                (cluster.gate().context(entry.requester()), cluster.view().is_withdrawn(&entry.user))
            });
            let is_revoked = match entry.certificate {
                Some(certificate) if let Some(known) = revoked.get(&certificate) => *known,
                Some(certificate) => *revoked.entry(certificate).or_insert(self.is_revoked(certificate)?),
                None => false,
            };
            let refusal = match client.check(&self.outbox.rows.name, &entry.intent.to_op()) {
                Ok(()) if *is_withdrawn || is_revoked => Some(Refusal::Denied),
                Ok(()) => (self.unfit == Some(entry.number)).then_some(Refusal::Quota),
                Err(Error::Denied(_) | Error::Unauthorized { .. }) => Some(Refusal::Denied),
                Err(error) => return Err(error),
            };
            let write = ReplayedWrite {
                number: entry.number,
                attempt: entry.attempt,
                owner: entry.owner,
                ..ReplayedWrite::default()
            };
            // A second run must not book what the first one has refused.
            if let Some(refusal) = entry.refusal.filter(|_| !entry.cause.otherwise_ran).or(refusal) {
                writes.push(ReplayedWrite { handling: Handling::Refused(refusal), ..write });
                continue;
            }

            let mut entry = ttls::shorten(cluster, &self.outbox.rows, mark, timed)
                .map_err(|error| error.at(cluster.config.me))?;
            self.rewritten.adapt(&mut entry);
            if let Some(terms) = entry.terms.as_mut().filter(|_| entry.cause.otherwise_ran) {
                terms.failed = Some(if let Some(Failed::Condition(at)) = entry.cause.failed { at } else { 0 });
            }
            planted_bug!(cluster, ReplaysWithoutConditions, entry.terms = None);
            let otherwise = std::mem::take(&mut entry.intent.otherwise);
            writes.push(ReplayedWrite {
                unchanged: entry.unchanged,
                unchanged_or_ended: entry.unchanged_or_ended,
                intent: entry.intent,
                handling: entry.terms.map_or(Handling::Plain, |terms| Handling::Checked { terms, otherwise }),
                ..write
            });
        }
        Ok(writes)
    }

    /// Returns whether the node would now refuse the certificate with which a client has deferred a write.
    fn is_revoked(&self, certificate: Fingerprint) -> Result<bool, Error> {
        let cluster = self.cluster;
        let chain = self.outbox.rows.certificates(&**cluster.strong.store(), certificate);
        let chain = chain.map_err(|error| error.at(cluster.config.me))?;
        Ok(cluster.monitor.sensors.get().zip(chain).is_some_and(|(sensors, chain)| sensors.refuses(&chain)))
    }

    /// Asks for a mark, stores its refusals, and returns its number.
    pub(super) async fn read_mark(&mut self, place: Place) -> Result<u64, Error> {
        self.known = None;
        self.send(place, 0, Vec::new(), 0).await?;
        Ok(self.known.map_or(0, |known| known.number))
    }

    /// Sends a replay, and stores the refusals in the mark of its answer.
    async fn send(&mut self, place: Place, after: u64, writes: Vec<ReplayedWrite>, bytes: u64) -> Result<(), Error> {
        let cluster = self.cluster;
        let me = cluster.config.me;
        let name = &self.outbox.rows.name;
        let is_question = writes.is_empty();
        let sent = self.outbox.note_sent(writes.last().map_or(0, |write| write.number));
        let replay = Replay { node: me, mark: place.mark, era: place.era, after, writes };
        let mut request = replay.into_request(name.clone(), place.addressed);
        request.options.is_series_closed = place.is_closed;

        let Outcome::Value(found) = forward(cluster, request, bytes).await? else {
            return Err(Error::Internal { node: me, why: "a replay has another answer".into() });
        };
        // A recovery may have undone the replay since.
        if self.record().is_none_or(|record| (record.id, record.era()) != (place.present, place.era)) {
            return Err(engines::changing(name, "its history has just changed"));
        }

        let mark = Mark::of(found.as_ref().map(|(_, value)| value))?;
        if self.outbox.leave_series_behind(cluster, mark.number, sent).await {
            // These entries may be older than the image, and have run, or newer, and only share their numbers.
            let unsure =
                self.waiting(sent + 1, usize::MAX, |entry| (sent + 1..=mark.number).contains(&entry.number))?;
            if !unsure.is_empty() {
                let unsure = unsure.into_iter().map(|entry| (entry, Some(Refusal::MayHaveRun))).collect();
                return self.refuse(place.addressed, unsure, false).await;
            }
        }
        let causes = BTreeMap::from_iter(mark.causes);
        let mut refused = Vec::new();
        for (number, refusal) in mark.refused {
            let entry = self.outbox.rows.entry(&**cluster.strong.store(), number).map_err(|error| error.at(me))?;
            let cause = causes.get(&number).copied().unwrap_or_default();
            // A further restore may bring back a state in which the write had been refused for another reason.
            let is_outdated =
                |listed| listed == Refusal::Replaced && refusal != listed && self.outbox.is_in_doubt(cluster);
            let mut entry = entry.filter(|entry| entry.refusal.is_none_or(is_outdated));
            if entry.is_none() && self.outbox.is_in_doubt(cluster) {
                let is_new = !is_question && number > after;
                entry = self.undone(number, is_new.then_some(cause)).map_err(|error| error.at(me))?;
            }
            refused.extend(entry.map(|entry| (Entry { cause, ..entry }, Some(refusal))));
        }
        planted_bug!(cluster, RefusalsForgotten, refused.clear());
        // Readers at a site would lose the other part of such a write until the copy has it, perhaps for a whole outage.
        let has_other = |entry: &&Entry| entry.cause.otherwise_ran && entry.namespace == place.present;
        let last_other = refused.iter().map(|(entry, _)| entry).filter(has_other).map(|entry| entry.number).max();
        if let Some((copy, last)) = cluster.copy(name).zip(last_other)
            && copy.refusal_of(last).is_none()
            && copy.held()?.mark < last
        {
            let _ = timeout(TIMEOUT, copy.refresh()).await;
            if copy.held()?.mark < last {
                return Err(engines::changing(name, "this site is updating its copy"));
            }
        }
        if !refused.is_empty() {
            // After a crash, the mark still has these refusals, so their copies are sent again.
            self.refuse(place.addressed, refused, true).await?;
            self.outbox.sync(cluster).await.map_err(|error| error.at(me))?;
        }
        let copies = causes.into_iter().filter(|(_, cause)| cause.failed == Some(Failed::AsCopy));
        self.copies.extend(copies.map(|(number, _)| number));
        self.known = Some(KnownMark { place, number: mark.number });
        Ok(())
    }

    /// Refuses the next entries of an epoch that has ended.
    async fn refuse_all(
        &self,
        addressed: NamespaceId,
        has_ended: impl Fn(&Entry) -> bool,
        refusal: Refusal,
    ) -> Result<(), Error> {
        let entries = self.waiting(0, REPLAYED.get(), has_ended)?;
        self.refuse(addressed, entries.into_iter().map(|entry| (entry, Some(refusal))).collect(), false).await
    }

    /// Stores refusals. The `addressed` namespace gets their copies first, if the name still has one.
    pub(super) async fn refuse(
        &self,
        addressed: NamespaceId,
        refused: Vec<(Entry, Option<Refusal>)>,
        is_marked: bool,
    ) -> Result<(), Error> {
        let me = self.cluster.config.me;
        if let Some(record) = self.record() {
            let copy =
                |(entry, refusal): &(Entry, _)| tickets::copy_of(Entry { refusal: *refusal, ..entry.clone() }, me);
            let copies = refused.iter().filter(|(entry, _)| entry.terms.is_some()).map(copy).collect();
            tickets::send_copies(self.cluster, &self.outbox.rows.name, &record, addressed, me, copies).await?;
        }
        self.settle(refused, is_marked).await
    }

    /// Ends the wait of entries. Those without a refusal have run. A site keeps those whose fate a mark has told.
    async fn settle(&self, fates: Vec<(Entry, Option<Refusal>)>, is_marked: bool) -> Result<(), Error> {
        let Drain { cluster, outbox, .. } = self;
        let fault = |error: StoreError| error.at(cluster.config.me);
        let _turn = outbox.turn.lock().await;
        let mut totals = outbox.totals();
        let settled = BTreeSet::from_iter(fates.iter().map(|(entry, _)| entry.number));
        let is_left =
            |entry: &Result<Entry, StoreError>| !entry.as_ref().is_ok_and(|entry| settled.contains(&entry.number));
        let next = outbox.rows.waiting(&**cluster.strong.store(), totals.first).map_err(fault)?.find(is_left);
        let next = next.transpose().map_err(fault)?;
        totals.first = next.as_ref().map_or(totals.last + 1, |entry| entry.number);
        totals.oldest_ms = next.map(|entry| entry.deferred_ms);

        let mut batch = Batch::new();
        let mut keeps = is_marked && cluster.copy(&outbox.rows.name).is_some();
        planted_bug!(cluster, SitesForgetBookedWrites, keeps = false);
        for (entry, refusal) in fates {
            self.audit(&entry, refusal);
            let entry = Entry { refusal, ..entry };
            if keeps {
                outbox.rows.keep(&mut batch, &entry, cluster.clock.latest_ms());
            }
            match refusal {
                Some(refusal) => match outbox.rows.entry(&**cluster.strong.store(), entry.number).map_err(fault)? {
                    Some(Entry { refusal: None, .. }) => outbox.rows.refuse(&mut batch, entry, refusal, &mut totals),
                    listed => outbox.rows.refuse_kept(&mut batch, &entry, listed.as_ref(), &mut totals),
                },
                None => {
                    // The node has shown a write twice, or its wrong part. No event of the replica would undo that.
                    if self.copies.contains(&entry.number)
                        || outbox.rows.shows_otherwise(&**cluster.strong.store(), &entry).map_err(fault)?
                    {
                        let departure = Departure::new(&entry.intent, entry.deferred_ms, entry.namespace, true);
                        outbox.rows.note_departure(&mut batch, entry.number, &departure);
                    }
                    outbox.rows.delete(&mut batch, &entry, &mut totals);
                }
            }
        }
        if totals.waiting == 0 {
            outbox.rows.forget_certificates(&**cluster.strong.store(), &mut batch).map_err(fault)?;
        }
        outbox.write(cluster, batch, totals).map_err(fault)
    }

    fn audit(&self, entry: &Entry, refusal: Option<Refusal>) {
        if self.cluster.view().settings_of(entry.namespace).recorded != Recorded::Off {
            let client = self.cluster.gate().context(entry.requester());
            client.record_replay(&self.outbox.rows.name, &entry.intent.to_op(), refusal.map_or("ok", Refusal::code));
        }
    }
}
