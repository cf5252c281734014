//! Runs the entries of the outboxes through the log, in order.
//!
//! ```text
//!   read the mark ─► replay the next entries ─► store their refusals ─► delete the others, once the replica has them
//!                           ▲─────────────────────────┘
//! ```
//!
//! A replay runs only if the mark is still the one that it names, so it can be repeated after any failure.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_proto::{
    Action, DataRequest, EpochId, Error, KeyRange, Lifetime, Mode, NamespaceId, Op, Outcome, Recorded, TypedAction,
    deferred::{Era, Mark, Refusal, Replay, ReplayedWrite},
    planted_bug,
    portion::Portion,
};
use duet_store::{Batch, ReadError, StoreError, read_record};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Outbox,
    rows::{self, Entry},
};
use crate::{
    catalog::{NamespaceRecord, NamespaceState},
    cluster::{
        Cluster,
        engines::{self, has_current_replica},
        monitor,
    },
    serve::Serving,
};

/// The entries in one replay, and their size. Other writes of the namespace wait while it is applied.
pub(super) const REPLAYED: Portion = Portion::new("deferred writes", 1024, 2);
const REPLAYED_BYTES: u64 = 1 << 20;
/// The time for a replay among nodes nearby, and the addition for each byte.
const TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(10);
/// The pause after a failure, and that while the replica catches up.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const REPLICA_PAUSE: Duration = Duration::from_millis(20);
/// The time for which a replay waits for the catalog, if only the namespace has a quorum.
const CATALOG_WAIT: Duration = Duration::from_secs(10);
/// The time for which no copy of a write is deferred if another one may be in the log.
const PROPOSALS_KEPT: Duration = Duration::from_secs(24 * 3600);

/// Drains all outboxes. Runs until the router ends.
pub(crate) async fn run(serving: &Serving) -> Error {
    let mut draining = FuturesUnordered::new();
    let mut next_clean_up = Instant::now();
    loop {
        draining.extend(
            std::mem::take(&mut *serving.outboxes.new.lock())
                .into_iter()
                .map(|outbox| drain(&serving.cluster, outbox)),
        );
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

async fn drain(cluster: &Cluster, outbox: Arc<Outbox>) {
    let mut progress = outbox.progress.subscribe();
    while progress.wait_for(|progress| progress.totals.waiting > 0).await.is_ok() {
        let mut drain =
            Drain { cluster, outbox: &outbox, known: None, knows_rules: false, most: REPLAYED.get(), unfit: None };
        while outbox.totals().waiting > 0 {
            let stepped = Box::pin(drain.step()).await;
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
        let refused = outbox.totals().refused;
        tracing::info!(namespace = %outbox.rows.name, refused, "no deferred write waits any more");
    }
}

/// The work on one outbox, until it is empty.
struct Drain<'a> {
    cluster: &'a Cluster,
    outbox: &'a Outbox,
    /// The last mark whose refusals are durable.
    known: Option<KnownMark>,
    /// Whether the node has read the catalog since its last failure.
    knows_rules: bool,
    /// The entries for the next replay. It shrinks until it has found those that a quota refuses.
    most: usize,
    /// The entry that has exceeded a quota alone.
    unfit: Option<u64>,
}

#[derive(Clone, Copy)]
struct KnownMark {
    place: Place,
    number: u64,
}

/// The place of a mark.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    /// The namespace in which the entries were deferred, and the one that has its name now.
    origin: NamespaceId,
    present: NamespaceId,
    era: Era,
}

impl Drain<'_> {
    async fn step(&mut self) -> Result<(), Error> {
        let cluster = self.cluster;
        let Some(first) = self.waiting(0, 1, |_| true)?.pop() else {
            return Err(StoreError::corrupt("an outbox lacks its entries").at(cluster.config.me));
        };
        let id = first.id();
        let Some(record) = self.record() else { return self.refuse_all(id, Refusal::Replaced).await };
        if (record.id, record.epoch) < (id.namespace, id.epoch) {
            return Err(engines::changing(&self.outbox.rows.name, "this node is reading the catalog"));
        }

        let place = Place { origin: id.namespace, present: record.id, era: record.era() };
        let Some(KnownMark { number: mark, .. }) = self.known.filter(|known| known.place == place) else {
            self.check_links(&record)?;
            return self.send(place, 0, Vec::new(), 0).await;
        };
        let is_open = record.id == id.namespace && record.epoch == id.epoch && record.mode == Mode::Strong;
        let deletable = if is_open { mark.min(self.mark_of_replica(&record)?) } else { mark };
        if first.number <= deletable {
            let ran = self.waiting(0, REPLAYED.get(), |entry| entry.id() == id && entry.number <= deletable)?;
            return self.settle(ran.into_iter().map(|entry| (entry, None)).collect()).await;
        }
        if !is_open {
            return self
                .refuse_all(id, if record.id == id.namespace { Refusal::Switched } else { Refusal::Replaced })
                .await;
        }

        let synced = self.outbox.progress.borrow().synced;
        let entries = self.waiting(mark + 1, self.most, |entry| entry.id() == id && entry.number <= synced)?;
        if entries.is_empty() {
            sleep(REPLICA_PAUSE).await;
            return self.check_links(&record);
        }
        if !self.knows_rules {
            return self.learn_rules(&record).await;
        }
        self.check_links(&record)?;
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
    fn record(&self) -> Option<Arc<NamespaceRecord>> {
        let record = self.cluster.view().namespace(&self.outbox.rows.name)?.record.clone();
        (!matches!(record.state, NamespaceState::Deleting { .. })).then_some(record)
    }

    /// Spares a node that is cut off the attempts to connect.
    fn check_links(&self, record: &NamespaceRecord) -> Result<(), Error> {
        let away = monitor::away(self.cluster, &self.cluster.view());
        if 2 * record.members.iter().filter(|member| away.contains(member)).count() > record.members.len() {
            let me = self.cluster.config.me;
            let reaches_other = record.members.iter().any(|member| *member != me && !away.contains(member));
            if !reaches_other {
                return Err(Error::Unavailable { node: me, why: "it reaches no other member".into() });
            }
        }
        Ok(())
    }

    /// Returns the mark of this node's replica. Until it covers an entry, local readers need that entry.
    fn mark_of_replica(&self, record: &NamespaceRecord) -> Result<u64, Error> {
        let cluster = self.cluster;
        if !engines::serves(cluster, record) || !has_current_replica(cluster, record) {
            return Ok(u64::MAX);
        }
        match read_record(&**cluster.strong.store(), record.id, &Mark::key(record.id, cluster.config.me)) {
            Ok(found) => Ok(Mark::of(found.as_ref().and_then(|record| record.live()))?.number),
            Err(ReadError::Store(error)) => Err(error.at(cluster.config.me)),
            Err(ReadError::Record(_)) => Ok(u64::MAX),
        }
    }

    /// Returns the first waiting entries from a number on, as long as they pass a test.
    fn waiting(&self, from: u64, most: usize, test: impl Fn(&Entry) -> bool) -> Result<Vec<Entry>, Error> {
        let read = || -> Result<_, StoreError> {
            let mut entries = Vec::new();
            let mut bytes = 0;
            for entry in
                self.outbox.rows.waiting(&**self.cluster.strong.store(), from.max(self.outbox.totals().first))?
            {
                let entry = entry?;
                bytes += entry.size();
                if !test(&entry) || bytes > REPLAYED_BYTES && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
                if entries.len() == most {
                    break;
                }
            }
            Ok(entries)
        };
        read().map_err(|error| error.at(self.cluster.config.me))
    }

    async fn replay(&mut self, place: Place, mark: u64, entries: Vec<Entry>) -> Result<(), Error> {
        let count = entries.len();
        let first = entries.first().map(|entry| entry.number);
        let bytes = entries.iter().map(Entry::size).sum();
        let writes = self.prepare(entries)?;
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
        Ok(())
    }

    /// Checks the permissions of entries again, and takes the time that they have waited off their TTLs.
    fn prepare(&self, entries: Vec<Entry>) -> Result<Vec<ReplayedWrite>, Error> {
        let cluster = self.cluster;
        let mut client = None;
        let mut writes = Vec::with_capacity(entries.len());
        for mut entry in entries {
            client.take_if(|client: &mut Arc<duet_gate::ClientContext>| client.requester().who != entry.user);
            let client = client.get_or_insert_with(|| cluster.gate().context(entry.requester()));
            let refusal = match client.check(&self.outbox.rows.name, &entry.intent.to_op()) {
                Ok(()) => (self.unfit == Some(entry.number)).then_some(Refusal::Quota),
                Err(Error::Denied(_) | Error::Unauthorized { .. }) => Some(Refusal::Denied),
                Err(error) => return Err(error),
            };
            let mut write = ReplayedWrite {
                number: entry.number,
                attempt: entry.attempt,
                owner: entry.owner,
                refusal,
                ..ReplayedWrite::default()
            };
            if refusal.is_none() {
                // An unconfirmed time must not end a value early.
                if let Some(now_ms) = cluster.clock.passed_ms().filter(|_| entry.is_time_confirmed) {
                    let waited_ms = now_ms.saturating_sub(entry.deferred_ms);
                    entry.intent.changes.iter_mut().for_each(|change| shorten(change, waited_ms));
                }
                planted_bug!(cluster, ReplaysWithoutConditions, entry.unchanged.clear());
                write.unchanged = entry.unchanged;
                write.unchanged_or_ended = entry.unchanged_or_ended;
                write.intent = entry.intent;
            }
            writes.push(write);
        }
        Ok(writes)
    }

    /// Sends a replay, and stores the refusals in the mark of its answer.
    async fn send(&mut self, place: Place, after: u64, writes: Vec<ReplayedWrite>, bytes: u64) -> Result<(), Error> {
        let cluster = self.cluster;
        let me = cluster.config.me;
        let name = &self.outbox.rows.name;
        let replay = Replay { node: me, origin: place.origin, era: place.era, after, writes };
        let mut request = DataRequest::new(name.clone(), Op::Replay(Box::new(replay)));
        request.options.namespace_id = Some(place.present);

        let sensors =
            cluster.monitor.sensors.get().ok_or(Error::Unavailable { node: me, why: "it is starting".into() })?;
        let timeout =
            TIMEOUT + 2 * cluster.catalog.margin() + TIMEOUT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let Outcome::Value(found) = sensors.forward(request, timeout).await?.outcome else {
            return Err(Error::Internal { node: me, why: "a replay has another answer".into() });
        };
        // A recovery may have undone the replay since.
        if self.record().is_none_or(|record| (record.id, record.era()) != (place.present, place.era)) {
            return Err(engines::changing(name, "its history has just changed"));
        }

        let mark = Mark::of(found.as_ref().map(|(_, value)| value))?;
        let mut refused = Vec::new();
        for (number, refusal) in mark.refused {
            let entry = self.outbox.rows.entry(&**cluster.strong.store(), number).map_err(|error| error.at(me))?;
            refused.extend(entry.filter(|entry| entry.refusal.is_none()).map(|entry| (entry, Some(refusal))));
        }
        planted_bug!(cluster, RefusalsForgotten, refused.clear());
        if !refused.is_empty() {
            self.settle(refused).await?;
            self.outbox.sync(cluster).await.map_err(|error| error.at(me))?;
        }
        self.known = Some(KnownMark { place, number: mark.number });
        Ok(())
    }

    /// Refuses the next entries of an epoch that has ended.
    async fn refuse_all(&self, id: EpochId, refusal: Refusal) -> Result<(), Error> {
        let entries = self.waiting(0, REPLAYED.get(), |entry| entry.id() == id)?;
        self.settle(entries.into_iter().map(|entry| (entry, Some(refusal))).collect()).await
    }

    /// Ends the wait of entries. Those without a refusal have run.
    async fn settle(&self, fates: Vec<(Entry, Option<Refusal>)>) -> Result<(), Error> {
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
        for (entry, refusal) in fates {
            self.audit(&entry, refusal);
            match refusal {
                Some(refusal) => outbox.rows.refuse(&mut batch, entry, refusal, &mut totals),
                None => outbox.rows.delete(&mut batch, &entry, &mut totals),
            }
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

/// Shortens the TTL of a change. A put whose time is over only deletes the value that it has replaced.
fn shorten(change: &mut Action, waited_ms: u64) {
    match change {
        Action::Put { key, lifetime: Lifetime::Millis(ms), .. } if *ms <= waited_ms => {
            *change = Action::Delete { range: KeyRange::key(key.clone()), limit: 0 };
        }
        Action::Put { lifetime: Lifetime::Millis(ms), .. }
        | Action::Typed(TypedAction::Expire { after_ms: Some(ms), .. }) => *ms = ms.saturating_sub(waited_ms).max(1),
        _ => {}
    }
}
