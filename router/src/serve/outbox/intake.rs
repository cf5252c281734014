//! A write that may be deferred: it runs as usual if it can, and otherwise becomes an entry of the outbox.

use std::{collections::BTreeMap, time::Duration};

use duet_engine_strong::Recall;
use duet_proto::{
    Action, Answer, Check, Class, Comparison, Condition, DataRequest, EpochId, Error, Expect, Hlc, KeyRange, Kind,
    Lifetime, Meta, Outcome, Resource, Rules, Test, TypedAction, Who, WriteId,
    deferred::{Defer, Intent, Ticket, cannot_defer},
    limits, planted_bug,
    readable::{count, size},
};
use duet_store::{Batch, Standing, StoreError};
use duet_typed::Stored;
use tokio::time::{Instant, timeout_at};

use super::{
    Outbox, accepts,
    overlay::{self, Effect, Shown, Target},
    replay::REPLAYED,
    rows::Entry,
};
use crate::{cluster::Cluster, serve::Serving};

/// The longest time for which a write waits until the last entries have run. Otherwise a steady load would keep the outbox from
/// ever becoming empty.
const LAST_ENTRIES: Duration = Duration::from_secs(2);

/// Runs a write that allows a deferral. `ordinary` runs it without one.
pub(crate) async fn write(
    serving: &Serving,
    user: &Who,
    request: &DataRequest,
    ordinary: impl Future<Output = Result<Answer, Error>>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    request.validate(cluster.config.value_max)?;
    let intent = Intent::of(&request.op)?;
    let id = deferring_epoch(cluster, request);
    let name = &request.namespace;
    let Some(outbox) = id.map(|_| serving.outboxes.open(name)).or_else(|| serving.outboxes.get(name)) else {
        return ordinary.await;
    };
    let intake = Intake { serving, outbox: &outbox, user, request, intent, deadline };

    let is_repeated = request.options.defer == Defer::Repeated;
    if let Some(answer) = intake.recognize(is_repeated).await? {
        return Ok(answer);
    }
    // This copy can neither queue behind the waiting writes nor overtake them.
    if is_repeated && !intake.becomes_empty().await {
        let why = "its earlier deferred writes must run first".into();
        return Err(Error::Unavailable { node: cluster.config.me, why });
    }
    let id = id.filter(|_| !is_repeated);
    if let Some(id) = id
        && !intake.becomes_empty().await
        && let Some(answer) = intake.defer(id).await?
    {
        return Ok(answer);
    }

    match (ordinary.await, id) {
        (Err(error @ Error::NoQuorum { .. }), Some(id)) => intake.defer(id).await?.ok_or(error),
        (Err(error), Some(_)) if error.class() == Class::Unknown => {
            intake.recognize(true).await.ok().flatten().ok_or(error)
        }
        (answer, _) => answer,
    }
}

/// Returns the epoch in which this node may defer a request.
fn deferring_epoch(cluster: &Cluster, request: &DataRequest) -> Option<EpochId> {
    let view = cluster.view();
    let record = &view.namespace(&request.namespace)?.record;
    let is_current = [record.epoch, Default::default()].contains(&request.epoch)
        && request.attempt.is_none_or(|attempt| attempt.epoch == record.epoch);
    (is_current && accepts(cluster, &view, record)).then_some(EpochId { namespace: record.id, epoch: record.epoch })
}

struct Intake<'a> {
    serving: &'a Serving,
    outbox: &'a Outbox,
    user: &'a Who,
    request: &'a DataRequest,
    intent: Intent,
    deadline: Instant,
}

impl Intake<'_> {
    /// Returns the ticket of an earlier copy. Without one, `may_run` notes that this copy may be in the log: no other may be deferred then.
    async fn recognize(&self, may_run: bool) -> Result<Option<Answer>, Error> {
        let Intake { serving, outbox, .. } = self;
        let Some(attempt) = &self.request.attempt else { return Ok(None) };
        let turn = outbox.turn.lock().await;
        let number =
            outbox.rows.number_of(&**serving.cluster.strong.store(), attempt).map_err(|error| self.fault(error))?;
        if number.is_none() {
            if !may_run {
                return Ok(None);
            }
            let mut batch = Batch::new();
            outbox.rows.note_proposal(&mut batch, attempt, serving.cluster.clock.latest_ms());
            serving.cluster.strong.store().write(batch).map_err(|error| self.fault(error))?;
        }
        drop(turn);

        outbox.sync(&serving.cluster).await.map_err(unknown)?;
        Ok(number.map(|number| self.ticket(number)))
    }

    /// Returns whether no entry waits. If the last ones are about to run, it waits for them.
    async fn becomes_empty(&self) -> bool {
        let mut progress = self.outbox.progress.subscribe();
        let decided = progress.wait_for(|progress| {
            !progress.is_draining || !(1..=REPLAYED.get() as u64).contains(&progress.totals.waiting)
        });
        let patience = LAST_ENTRIES.min(self.deadline.saturating_duration_since(Instant::now()) / 2);
        let _ = timeout_at(Instant::now() + patience, decided).await;
        self.outbox.totals().waiting == 0
    }

    /// Stores the write. Returns `None` if it must take the ordinary way.
    async fn defer(&self, id: EpochId) -> Result<Option<Answer>, Error> {
        let Intake { serving, outbox, .. } = self;
        let turn = outbox.turn.lock().await;
        let number = match self.earlier_copy(id).map_err(|error| self.fault(error))? {
            EarlierCopy::Ran(result) => return result.map(|outcome| Some(self.answer(outcome))),
            EarlierCopy::MayRun => return Ok(None),
            EarlierCopy::Waits(number) => number,
            // The ordinary way has the error for a full disk.
            EarlierCopy::None if serving.cluster.monitor.sensors.get().is_some_and(|sensors| sensors.free() == 0) => {
                return Ok(None);
            }
            EarlierCopy::None => self.add(id).await?,
        };
        drop(turn);

        planted_bug!(serving.cluster, TicketsBeforeSync, {
            outbox.progress.send_modify(|progress| progress.synced = number);
            return Ok(Some(self.ticket(number)));
        });
        outbox.sync(&serving.cluster).await.map_err(unknown)?;
        Ok(Some(self.ticket(number)))
    }

    fn earlier_copy(&self, id: EpochId) -> Result<EarlierCopy, StoreError> {
        let Intake { serving, outbox, .. } = self;
        let Some(attempt) = self.request.attempt else { return Ok(EarlierCopy::None) };
        let store = &**serving.cluster.strong.store();
        if let Some(number) = outbox.rows.number_of(store, &attempt)? {
            return Ok(EarlierCopy::Waits(number));
        }
        // Only an idempotency key can come again as a first copy. The replica has the answer once its entry is deleted.
        if self.request.options.has_idempotency_key
            && let Recall::Ran(result) =
                serving.cluster.strong.recall(id.namespace, id.epoch, &WriteId { seen: u64::MAX, ..attempt })?
        {
            return Ok(EarlierCopy::Ran(result));
        }
        Ok(if outbox.rows.was_proposed(store, &attempt)? { EarlierCopy::MayRun } else { EarlierCopy::None })
    }

    /// Adds an entry, and returns its number. The caller has the turn.
    async fn add(&self, id: EpochId) -> Result<u64, Error> {
        let Intake { serving, outbox, intent, .. } = self;
        let shown = self.show(id).await?;
        for condition in &intent.conditions {
            let shown = &shown[&Target::of_condition(condition)];
            if !holds(&condition.test, shown) {
                let version = shown.stamp.filter(|_| shown.effect.is_none()).unwrap_or_default();
                return Err(Error::CompareFailed { found: shown.value.is_some().then_some(version) });
            }
        }

        let (unchanged_or_ended, unchanged) =
            intent.changes.iter().filter_map(|change| unchanged(change, &shown)).partition(
                |condition| matches!(Target::of_condition(condition), key @ Target::Key(_) if shown[&key].has_ttl),
            );
        let mut totals = outbox.totals();
        let entry = Entry {
            number: totals.last + 1,
            namespace: id.namespace,
            epoch: id.epoch,
            user: self.user.clone(),
            deferred_ms: serving.cluster.clock.latest_ms(),
            is_time_confirmed: serving.cluster.clock.standing() == Standing::Confirmed,
            attempt: self.request.attempt,
            owner: self.request.options.key_owner,
            unchanged,
            unchanged_or_ended,
            intent: intent.clone(),
            refusal: None,
        };
        self.check_plain_keys(id)?;
        self.check_room(&entry)?;

        let mut batch = Batch::new();
        outbox.rows.add(&mut batch, &entry, &effects(&entry, &shown), &mut totals);
        outbox.write(&serving.cluster, batch, totals).map_err(unknown)?;
        Ok(entry.number)
    }

    /// Returns all targets of the write as this node shows them.
    async fn show(&self, id: EpochId) -> Result<BTreeMap<Target, Shown>, Error> {
        let Intake { serving, outbox, request, intent, deadline, .. } = self;
        let changed = intent.changes.iter().flat_map(Target::of_change);
        let mut needs_value = BTreeMap::from_iter(changed.map(|target| (target, false)));
        for condition in &intent.conditions {
            *needs_value.entry(Target::of_condition(condition)).or_default() |=
                matches!(condition.test, Test::Value(..));
        }

        let reads = needs_value.iter().map(|(target, needs_value)| (target.clone(), target.read(!needs_value)));
        let reading = overlay::show(serving, outbox, id.namespace, request, reads.collect(), *deadline).await?;
        let Meta { epoch, mode, .. } = reading.answer.meta;
        if epoch != id.epoch {
            return Err(Error::EpochChanged { namespace: request.namespace.clone(), epoch, mode });
        }
        Ok(needs_value.into_keys().zip(reading.shown).collect())
    }

    /// Refuses at once what the replay would refuse: a put or a delete of a key with a typed value.
    fn check_plain_keys(&self, id: EpochId) -> Result<(), Error> {
        let rows = Stored::new(&**self.serving.cluster.strong.store(), id.namespace);
        let now = Hlc::from_millis(self.serving.cluster.clock.now_ms());
        for change in &self.intent.changes {
            let [Target::Key(key)] = &Target::of_change(change)[..] else { continue };
            match (duet_typed::check_plain(&rows, key, now, Rules::NEWEST), change) {
                (Ok(()), _) => {}
                (Err(duet_typed::Fault::Refused(_)), Action::Delete { .. }) => {
                    return Err(cannot_defer("deletes of a counter, a set or a map"));
                }
                (Err(duet_typed::Fault::Refused(error)), _) => return Err(error),
                (Err(fault), _) => return Err(self.fault(fault.into())),
            }
        }
        Ok(())
    }

    fn check_room(&self, entry: &Entry) -> Result<(), Error> {
        let limit = limits::TXN_BYTES as u64;
        if entry.size() > limit {
            return Err(Error::TooLarge { what: Resource::TransactionBytes, size: entry.size(), limit });
        }

        let all = self.serving.outboxes.all.lock();
        let totals = || all.values().map(|outbox| outbox.totals());
        let writes: u64 = totals().map(|totals| totals.waiting + totals.refused).sum();
        let bytes: u64 = totals().map(|totals| totals.bytes).sum();
        if writes >= limits::OUTBOX_WRITES || bytes + entry.size() > limits::OUTBOX_BYTES {
            let why = format!("its outbox is full, with {} deferred writes in {}", count(writes), size(bytes));
            return Err(Error::Overloaded { why });
        }
        Ok(())
    }

    fn ticket(&self, number: u64) -> Answer {
        self.answer(Outcome::Deferred(Ticket { node: self.serving.cluster.config.me, number }))
    }

    fn answer(&self, outcome: Outcome) -> Answer {
        Answer { outcome, meta: Meta { epoch: self.request.epoch, ..Meta::default() } }
    }

    fn fault(&self, error: StoreError) -> Error {
        error.at(self.serving.cluster.config.me)
    }
}

/// The fate of another copy of a write.
enum EarlierCopy {
    None,
    Waits(u64),
    MayRun,
    Ran(Box<Result<Outcome, Error>>),
}

fn unknown(error: StoreError) -> Error {
    Error::OutcomeUnknown { why: format!("the outbox cannot be written: {error}") }
}

fn holds(test: &Test, shown: &Shown) -> bool {
    match test {
        Test::State(Expect::Absent) => shown.value.is_none(),
        Test::State(Expect::Present) => shown.value.is_some(),
        Test::State(Expect::Stamp(stamp)) => shown.effect.is_none() && shown.stamp == Some(*stamp),
        Test::Value(comparison, other) => shown.value.as_ref().is_some_and(|value| comparison.holds(value, other)),
        Test::Element(_, _, check) => {
            check.holds_for(shown.value.as_ref(), shown.stamp.filter(|_| shown.effect.is_none()))
        }
        _ => false,
    }
}

/// Returns the condition that a change replaces only what this node shows. Additions and new members replace nothing.
fn unchanged(change: &Action, shown: &BTreeMap<Target, Shown>) -> Option<Condition> {
    let target = Target::of_change(change).into_iter().next()?;
    let Shown { value, stamp, effect, has_ttl } = shown.get(&target)?.clone();
    match (change, target) {
        (_, Target::Key(key)) => {
            // A value that has ended here may not have ended in the log yet.
            let value = value.or(effect.as_ref().filter(|_| has_ttl).and_then(|effect| effect.value.clone()));
            let test = match (value, stamp.filter(|_| effect.is_none())) {
                (None, _) => Test::State(Expect::Absent),
                (Some(_), Some(stamp)) => Test::State(Expect::Stamp(stamp)),
                // The value of a waiting write has no version yet.
                (Some(value), None) => Test::Value(Comparison::Equal, value),
            };
            Some(Condition { range: KeyRange::key(key), test })
        }
        (Action::Typed(TypedAction::Put(..)), Target::Element(element)) if element.kind == Kind::Set => None,
        (Action::Typed(TypedAction::Remove(_)), Target::Element(element)) if element.kind == Kind::Set => {
            value.is_none().then(|| Condition::on(element, Check::Absent))
        }
        (Action::Typed(TypedAction::Put(..) | TypedAction::Remove(_)), Target::Element(element)) => {
            Some(Condition::on(element, value.map_or(Check::Absent, Check::Is)))
        }
        _ => None,
    }
}

/// Returns the effects of an entry on its targets.
fn effects(entry: &Entry, shown: &BTreeMap<Target, Shown>) -> Vec<(Target, Effect)> {
    let mut effects = BTreeMap::new();
    for change in &entry.intent.changes {
        let targets = Target::of_change(change);
        let is_known = |receipt: &Target| effects.contains_key(receipt) || shown[receipt].value.is_some();
        if targets.get(1).is_some_and(is_known) {
            continue;
        }
        for target in targets {
            let is_receipt = matches!(target, Target::Receipt(..));
            let earlier = shown[&target].effect.as_ref();
            let effect = effects.entry(target).or_insert_with(|| earlier.map(Effect::next).unwrap_or_default());
            match change {
                _ if is_receipt => effect.replace(entry.number, Some(Default::default())),
                Action::Typed(TypedAction::Add(_, amount) | TypedAction::AddOnce { amount, .. }) => {
                    effect.add(*amount)
                }
                Action::Put { value, lifetime: Lifetime::Millis(ms), .. } => {
                    effect.replace(entry.number, Some(value.clone()));
                    effect.ends_ms =
                        Some(if entry.is_time_confirmed { entry.deferred_ms.saturating_add(*ms) } else { u64::MAX });
                }
                Action::Put { value, .. } | Action::Typed(TypedAction::Put(_, value)) => {
                    effect.replace(entry.number, Some(value.clone()));
                }
                _ => effect.replace(entry.number, None),
            }
        }
    }
    effects.into_iter().collect()
}
