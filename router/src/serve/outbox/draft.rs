//! Turns a write into an entry: it checks the write against what the node shows, and notes what the write may replace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_proto::{
    Action, Check, Comparison, Condition, Element, Error, Expect, Hlc, KeyRange, Kind, Lifetime, Meta, Outcome,
    Resource, Rules, Stamp, Test, TypedAction,
    deferred::{Cause, Seen, Terms, cannot_defer},
    limits, number, planted_bug,
    readable::{count, quoted, size},
};
use duet_store::Standing;
use duet_typed::Fault;

use super::{
    Outbox,
    intake::Submission,
    lists::Overlaid,
    lives::LifeChanges,
    now::Now,
    overlay::{self, Effect, Shown, Target},
    rows::Entry,
};
use crate::serve::Serving;

/// An entry with its effects.
type Drafted = (Entry, Vec<(Target, Effect)>);

/// A write that becomes an entry. The caller has the turn.
pub(super) struct Draft<'a> {
    pub(super) serving: &'a Serving,
    pub(super) outbox: &'a Outbox,
    pub(super) write: &'a Submission,
    pub(super) number: u64,
    pub(super) has_terms: bool,
    /// Whether another copy of the write may be in the log.
    pub(super) may_have_run: bool,
}

/// All targets of a write as this node shows them.
#[derive(Default)]
struct Scene {
    targets: BTreeMap<Target, Shown>,
    /// The version of the replica.
    version: Stamp,
    /// The keys with a waiting TTL whose last element the write removes.
    emptied: BTreeSet<Bytes>,
    /// Whether the write is an eventual one of a site.
    is_eventual: bool,
}

impl Draft<'_> {
    /// Returns the entry, or the error with which the replay would refuse it.
    pub(super) async fn checked(&self) -> Result<Drafted, Error> {
        let intent = &self.write.intent;
        if !self.has_terms && !intent.otherwise.is_empty() {
            let why = "its deferred writes from before the upgrade must run first".into();
            return Err(Error::Unavailable { node: self.serving.cluster.config.me, why });
        }
        if self.may_have_run {
            // An error of this node would say that the write has not run.
            let drafted = self.of_sent().await;
            return self.check_room(&drafted.0).map(|()| drafted);
        }
        let scene = self.show().await?;
        let failed = self.failed_condition(&scene);
        if let Some(at) = failed.filter(|_| intent.otherwise.is_empty()) {
            let shown = &scene.targets[&Target::of_condition(&intent.conditions[at])];
            let version = shown.stamp.filter(|_| shown.effect.is_none()).unwrap_or_default();
            return Err(Error::CompareFailed { found: shown.value.is_some().then_some(version) });
        }

        let changes = if failed.is_some() { &intent.otherwise } else { &intent.changes };
        self.check_types(changes)?;
        check_sums(changes, &scene)?;
        let mut entry = self.entry(&scene);
        if let Some(terms) = &mut entry.terms {
            terms.failed = failed.map(|at| at as u32);
        }
        self.check_room(&entry)?;
        let effects = effects(&entry, changes, &scene);
        Ok((entry, effects))
    }

    /// Returns the entry of a write that may have run. Only the log can refuse it.
    pub(super) async fn of_sent(&self) -> Drafted {
        let intent = &self.write.intent;
        let Ok(scene) = self.show().await else { return (self.entry(&Scene::default()), Vec::new()) };
        let entry = self.entry(&scene);
        let changes = if self.failed_condition(&scene).is_some() { &intent.otherwise } else { &intent.changes };
        let effects = effects(&entry, changes, &scene);
        (entry, effects)
    }

    fn entry(&self, scene: &Scene) -> Entry {
        let cluster = &*self.serving.cluster;
        let Submission { id, user, request, intent, .. } = self.write;
        let mut entry = Entry {
            number: self.number,
            namespace: id.namespace,
            epoch: id.epoch,
            user: user.clone(),
            deferred_ms: cluster.clock.latest_ms(),
            is_time_confirmed: cluster.clock.standing() == Standing::Confirmed || self.write.only_keeps_ttls,
            attempt: request.attempt,
            owner: request.options.key_owner,
            unchanged: Vec::new(),
            unchanged_or_ended: Vec::new(),
            intent: intent.clone(),
            refusal: None,
            terms: None,
            cause: Cause::default(),
            certificate: None,
            running_ms: cluster.clock.running_ms(),
            is_skipped: false,
        };
        planted_bug!(cluster, TtlsCountByLaggingTime, entry.is_time_confirmed = true);

        let mut seen = Vec::from_iter(intent.all_changes().map(|change| seen(change, scene, entry.time())));
        planted_bug!(cluster, ValuesAreIdentities, seen.iter_mut().for_each(|seen| seen.version = overlay::WAITING));
        planted_bug!(
            cluster,
            AbsenceIsExpiry,
            seen.iter_mut().for_each(|seen| seen.deadline_ms = seen.deadline_ms.and(Some(0)))
        );
        let mut may_have_run = self.may_have_run;
        planted_bug!(cluster, RetriesAreFirstCopies, may_have_run = false);
        if self.has_terms {
            // A new TTL travels as a put of the shown value, which must not replace any other one.
            let renews =
                || request.op.actions().iter().any(|action| matches!(action, Action::Update { value: None, .. }));
            let written_ms = (self.write.is_eventual && !renews()).then_some(entry.deferred_ms);
            entry.terms = Some(Terms { seen, failed: None, may_have_run, written_ms });
        } else {
            for Seen { unchanged, deadline_ms, .. } in seen {
                let conditions =
                    if deadline_ms.is_some() { &mut entry.unchanged_or_ended } else { &mut entry.unchanged };
                conditions.extend(unchanged);
            }
        }
        entry
    }

    async fn show(&self) -> Result<Scene, Error> {
        let Submission { id, request, intent, deadline, .. } = self.write;
        let copy = self.serving.cluster.copy(&request.namespace);
        let _whole = futures::future::OptionFuture::from(copy.as_ref().map(|copy| copy.whole())).await.transpose()?;
        let changed = intent.all_changes().flat_map(Target::of_change);
        let mut needs_value = BTreeMap::from_iter(changed.map(|target| (target, false)));
        for condition in &intent.conditions {
            *needs_value.entry(Target::of_condition(condition)).or_default() |=
                matches!(condition.test, Test::Value(..));
        }

        let reads = needs_value.iter().map(|(target, needs_value)| (target.clone(), target.read(!needs_value)));
        let reading =
            overlay::show(self.serving, self.outbox, id.namespace, request, reads.collect(), *deadline).await?;
        let Meta { epoch, mode, .. } = reading.answer.meta;
        if epoch != id.epoch {
            return Err(Error::EpochChanged { namespace: request.namespace.clone(), epoch, mode });
        }
        let version =
            if let Outcome::Batch(batch) = &reading.answer.outcome { batch.stamp } else { Stamp::default() };
        let mut targets = BTreeMap::from_iter(needs_value.into_keys().zip(reading.shown));
        let cluster = &*self.serving.cluster;
        for (target, shown) in targets.iter_mut().filter(|_| copy.is_some()) {
            if let Target::Receipt(element, id) = target {
                let noted =
                    self.outbox.rows.addition(&**cluster.strong.store(), element, id, cluster.clock.latest_ms());
                let noted = noted.map_err(|error| error.at(cluster.config.me))?;
                shown.value = shown.value.take().or(noted.map(|_| Bytes::new()));
            }
        }
        let emptied = self.emptied(&targets)?;
        Ok(Scene { targets, version, emptied, is_eventual: self.write.is_eventual })
    }

    fn emptied(&self, targets: &BTreeMap<Target, Shown>) -> Result<BTreeSet<Bytes>, Error> {
        let cluster = &*self.serving.cluster;
        let mut removed = BTreeMap::<&Bytes, BTreeSet<&Element>>::new();
        for change in self.write.intent.all_changes() {
            if let Action::Typed(TypedAction::Remove(element)) = change
                && targets[&Target::Life(element.key.clone())].life.end_ms.is_some()
            {
                removed.entry(&element.key).or_default().insert(element);
            }
        }

        let mut emptied = BTreeSet::new();
        for (key, elements) in removed {
            let rows = Overlaid::open(cluster, self.outbox, &**cluster.strong.store(), self.write.id)?;
            if rows.is_empty_without(key, &elements).map_err(|fault| overlay::error_of(cluster, fault))? {
                emptied.insert(key.clone());
            }
        }
        Ok(emptied)
    }

    fn failed_condition(&self, scene: &Scene) -> Option<usize> {
        let fails = |condition: &Condition| !holds(&condition.test, &scene.targets[&Target::of_condition(condition)]);
        self.write.intent.conditions.iter().position(fails)
    }

    /// Refuses a second type for a key, also if only a waiting write gives it the first one.
    fn check_types(&self, changes: &[Action]) -> Result<(), Error> {
        let cluster = &*self.serving.cluster;
        let rows = Overlaid::open(cluster, self.outbox, &**cluster.strong.store(), self.write.id)?;
        let now = Hlc::from_millis(cluster.clock.now_ms());
        // An earlier change of the same write may free the key.
        let is_removal =
            |change: &Action| matches!(change, Action::Delete { .. } | Action::Typed(TypedAction::Remove(_)));
        let unfreed = changes.iter().position(is_removal).map_or(changes.len(), |at| at + 1);
        for (at, change) in changes.iter().enumerate() {
            let is_delete = matches!(change, Action::Delete { .. });
            let checked = match Target::of_change(change).into_iter().next() {
                _ if at >= unfreed && !is_delete => Ok(()),
                Some(Target::Key(key)) => duet_typed::check_plain(&rows, &key, now, Rules::NEWEST),
                Some(Target::Element(element)) => duet_typed::read(&rows, &TypedAction::Get(element)).map(drop),
                _ => Ok(()),
            };
            match checked {
                Err(Fault::Refused(_)) if is_delete => {
                    return Err(cannot_defer("deletes of a counter, a set or a map"));
                }
                checked => checked.map_err(|fault| overlay::error_of(cluster, fault))?,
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

/// Refuses an addition to a value that is no number, or whose sum would not fit.
fn check_sums(changes: &[Action], scene: &Scene) -> Result<(), Error> {
    let mut earlier = BTreeSet::new();
    for change in changes {
        let Some(target) =
            Target::of_change(change).into_iter().next().filter(|target| earlier.insert(target.clone()))
        else {
            continue;
        };
        if let Action::Typed(TypedAction::Add(element, amount)) = change
            && let Some(value) = &scene.targets[&target].value
            && number(value).is_none_or(|sum| i64::try_from(sum).is_ok_and(|sum| sum.checked_add(*amount).is_none()))
        {
            let key = quoted(&element.key);
            return Err(Error::InvalidRequest {
                why: format!("{key} has no number to which {amount} can be added within 64 bits"),
            });
        }
    }
    Ok(())
}

/// Returns what a change may replace. Without a scene, it may replace only the values of this outbox.
fn seen(change: &Action, scene: &Scene, now: Now) -> Seen {
    let target = Target::of_change(change).into_iter().next();
    let Some((target, shown)) = target.and_then(|target| scene.targets.get_key_value(&target)) else {
        return Seen::default();
    };
    Seen {
        unchanged: unchanged(change, target.clone(), shown.clone()),
        // A waiting write hides the value of the replica, so the client has not seen that one.
        version: if shown.is_replaced && !matches!(target, Target::Life(_)) {
            Stamp::default()
        } else {
            scene.version
        },
        deadline_ms: match change {
            Action::Typed(TypedAction::Expire { renew: false, .. }) => shown
                .life
                .end_ms
                .or(shown.deadline_ms)
                .filter(|end_ms| scene.is_eventual && !now.is_past(Some(*end_ms))),
            _ => shown.deadline_ms.filter(|_| !matches!(target, Target::Element(_))),
        },
    }
}

/// Returns the condition that a change replaces only what this node shows. Additions and new members replace nothing.
fn unchanged(change: &Action, target: Target, Shown { value, stamp, effect, .. }: Shown) -> Option<Condition> {
    match (change, target) {
        (_, Target::Key(key)) => {
            // A value that has ended here may not have ended in the log yet.
            let test = match (effect.map(|effect| effect.value), stamp) {
                (None, Some(stamp)) => Test::State(Expect::Stamp(stamp)),
                // The value of a waiting write has no version yet.
                (Some(Some(value)), _) => Test::Value(Comparison::Equal, value),
                _ => Test::State(Expect::Absent),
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

/// Returns the effects of some changes of an entry on their targets.
fn effects(entry: &Entry, changes: &[Action], scene: &Scene) -> Vec<(Target, Effect)> {
    let shown = &scene.targets;
    let end_after = |ms| entry.end_after(ms);
    let mut effects = BTreeMap::new();
    let mut lives = BTreeMap::new();
    for change in changes {
        let targets = Target::of_change(change);
        let is_known = |receipt: &Target| effects.contains_key(receipt) || shown[receipt].value.is_some();
        if matches!(change, Action::Typed(TypedAction::AddOnce { .. })) && targets.get(1).is_some_and(is_known) {
            continue;
        }
        for target in targets {
            let Shown { effect: earlier, life, .. } = &shown[&target];
            if let Target::Life(key) = &target {
                let new = || {
                    LifeChanges::new(&shown[&target], entry.number, scene.emptied.contains(key), scene.is_eventual)
                };
                lives.entry(key.clone()).or_insert_with(new).apply(change, end_after);
                continue;
            }

            let is_receipt = matches!(target, Target::Receipt(..));
            let is_element = matches!(target, Target::Element(_));
            let effect =
                effects.entry(target).or_insert_with(|| earlier.as_ref().map(Effect::next).unwrap_or_default());
            if is_element && life.continued_by(entry.number).hides(Some(effect)) {
                effect.replace(entry.number, None);
            }
            match change {
                _ if is_receipt => effect.replace(entry.number, Some(Default::default())),
                Action::Typed(TypedAction::Add(_, amount) | TypedAction::AddOnce { amount, .. }) => {
                    effect.add(*amount)
                }
                Action::Put { value, lifetime: Lifetime::Millis(ms), .. } => {
                    effect.replace(entry.number, Some(value.clone()));
                    effect.ends_ms = Some(end_after(*ms));
                }
                Action::Put { value, .. } | Action::Typed(TypedAction::Put(_, value)) => {
                    effect.replace(entry.number, Some(value.clone()));
                }
                _ => effect.replace(entry.number, None),
            }
        }
    }
    let of_lives = lives.into_iter().filter_map(|(key, changes)| Some((Target::Life(key), changes.into_effect()?)));
    effects.into_iter().chain(of_lives).collect()
}
