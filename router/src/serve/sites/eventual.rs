//! The writes of a site in an eventual epoch. The member judges each by its own copy, and writes it together with its mark.
//!
//! | the member has | a put or a delete |
//! | --- | --- |
//! | what the site had shown, or what the write would leave | runs |
//! | another value, older than an eventual write | runs; the other value becomes a conflict |
//! | another value otherwise, or none before the end of a TTL | is refused as `changed` |
//!
//! A write that another member has run already only *mends*: it replaces the value that a repetition of an earlier write has left.
//! That also happens after a switch to strong.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Check, Condition, Conflict, ConflictCause, ConflictWrite, Element, EpochId, Error, Expect,
    Freshness, Hlc, KeyRange, Kind, Lifetime, Mode, NamespaceName, NodeId, Outcome, Record, Rules, Stamp, Test,
    TypedAction,
    deferred::{Cause, Failed, Handling, Mark, Refusal, Replay, ReplayedWrite, Seen, Ticket},
    new_conflict, number, planted_bug,
    row::{self, Life},
    sites::Series,
};
use duet_store::{Batch, conflicts};
use duet_typed::{Fault, Rows, Stored};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    marks::{self, Marks},
    replays::batch,
};
use crate::{
    catalog::NamespaceRecord,
    cluster::{Cluster, engines},
    serve::{Serving, dispatch, outbox::error_of},
};

type Refused = (Refusal, Cause);

/// The series whose replays run on this node. Two copies of one replay would both find the old mark.
#[derive(Default)]
pub(crate) struct Running(Mutex<BTreeSet<(NamespaceName, NodeId, Series)>>);

pub(super) struct Turn<'a>(&'a Running, (NamespaceName, NodeId, Series));

impl Running {
    pub(super) fn begin(&self, cluster: &Cluster, name: &NamespaceName, replay: &Replay) -> Result<Turn<'_>, Error> {
        // Copies of refusals share one quota, so they take turns, too.
        let series = if replay.copies_refusals() { Series::default() } else { replay.mark.series() };
        let key = (name.clone(), replay.node, series);
        if !self.0.lock().insert(key.clone()) {
            return Err(Error::Unavailable {
                node: cluster.config.me,
                why: "it still runs an earlier replay".into(),
            });
        }
        Ok(Turn(self, key))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Runs the first writes of a replay, for half of the time that is left. Returns the new mark. The old one has the version `marked_at`.
pub(super) async fn run(
    serving: &Serving,
    name: &NamespaceName,
    record: &NamespaceRecord,
    replay: Replay,
    marked_at: Stamp,
    deadline: Instant,
) -> Result<Mark, Error> {
    let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let member = Member { serving, name, record, replay: &replay, deadline };

    let mut mark = Mark { number: replay.after, ..Mark::default() };
    let mut repeated = Repeated { until: marked_at, keys: BTreeSet::new() };
    let mut has_all = None;
    for write in &replay.writes {
        loop {
            if let Some(after) = member.write(write, &mark, &mut repeated, &mut has_all).await? {
                mark = after;
                break;
            }
        }
        if Instant::now() >= until {
            break;
        }
    }
    Ok(mark)
}

/// Writes a mark once more, and waits for its copies.
pub(super) async fn write_again(
    serving: &Serving,
    name: &NamespaceName,
    record: &NamespaceRecord,
    replay: &Replay,
    mark: &Mark,
    deadline: Instant,
) -> Result<(), Error> {
    Member { serving, name, record, replay, deadline }.write_mark(mark).await
}

/// The values that repetitions may have left: those up to the mark before a replay, and those of the keys that it has changed.
struct Repeated {
    until: Stamp,
    keys: BTreeSet<Bytes>,
}

struct Member<'a> {
    serving: &'a Serving,
    name: &'a NamespaceName,
    record: &'a NamespaceRecord,
    replay: &'a Replay,
    deadline: Instant,
}

impl Member<'_> {
    /// Runs or refuses a write, and returns the mark after it. `None` means that a value has changed since its judgement.
    /// `has_all` is the result of this replay's wait for the writes of the other members.
    async fn write(
        &self,
        write: &ReplayedWrite,
        before: &Mark,
        repeated: &mut Repeated,
        has_all: &mut Option<Result<(), Error>>,
    ) -> Result<Option<Mark>, Error> {
        let Member { serving, name, record, replay, deadline } = *self;
        let cluster = &*serving.cluster;
        let id = EpochId { namespace: record.id, epoch: record.epoch };
        let (plan, refused) = {
            let view = match record.mode {
                Mode::Eventual => cluster.eventual.stored(id).map(|(view, _)| view),
                Mode::Strong => {
                    cluster.strong.write_applied(id).await;
                    cluster.strong.stored(id).map_err(|error| error.at(cluster.config.me))?.map(|stored| stored.view)
                }
            };
            let view = view.ok_or_else(|| engines::changing(name, "its replica on this node has ended"))?;
            let now =
                Stamp { epoch: id.epoch, hlc: Hlc::from_millis(cluster.clock.now_ms()), node: cluster.config.me };
            let judge = Judge { cluster, rows: &Stored::new(&*view, id.namespace), now };
            judge.write_once(replay, write, repeated).map_err(|fault| error_of(cluster, fault))?
        };

        // Another member may have run this write. An operator would then run its additions a second time.
        let is_judged = refused
            .is_some_and(|(refusal, _)| matches!(refusal, Refusal::Changed | Refusal::WrongType | Refusal::Invalid));
        if is_judged && !cluster.has_planted(crate::Planted::SitesRefusedByOneMember) {
            let Some(waited) = has_all else {
                *has_all = Some(self.await_others().await);
                return Ok(None);
            };
            if write
                .intent
                .changes
                .iter()
                .any(|change| matches!(change, Action::Typed(TypedAction::Add(..) | TypedAction::AddOnce { .. })))
            {
                waited.clone()?;
            }
        }

        // The store's log is ordered, so the list has a loser before the write has replaced it.
        if !plan.conflicts.is_empty() {
            let mut found = Batch::new();
            conflicts::put_found(&mut found, id.namespace, &plan.conflicts);
            cluster.strong.store().write(found).map_err(|error| error.at(cluster.config.me))?;
            serving.expect_conflicts(id.namespace);
        }

        let mark = after(before, write.number, refused);
        let is_plain = plan.changes.is_empty();
        repeated.keys.extend(plan.changes.iter().filter_map(key_of).cloned());
        let then = plan.changes.len() as u32 + 1;
        let head = Action::If { conditions: plan.judged, at_start: false, then, otherwise: 0 };
        let mut request = batch(name, id, [vec![head], plan.changes, vec![self.put(&mark)?]].concat());
        request.options.compares_locally = true;

        // No quota may refuse a mark.
        let answer = match is_plain {
            true => engines::call(cluster, record, request.into(), deadline).await,
            false => dispatch::run(serving, &request, deadline).await,
        };
        match answer.map(|answer| answer.outcome) {
            Ok(Outcome::Batch(done)) if done.results.first() == Some(&ActionResult::If { held: false }) => Ok(None),
            Ok(_) => Ok(Some(mark)),
            // A write that can never run must not hold up the later ones.
            Err(
                error @ (Error::QuotaExceeded { .. }
                | Error::InvalidRequest { .. }
                | Error::WrongType { .. }
                | Error::TooLarge { .. }),
            ) if !is_plain => {
                let refusal = if let Error::QuotaExceeded { .. } = error { Refusal::Quota } else { Refusal::Invalid };
                let mark = after(before, write.number, Some((refusal, Cause::default())));
                self.write_mark(&mark).await.map(|()| Some(mark))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until this member has all that the others have acknowledged.
    async fn await_others(&self) -> Result<(), Error> {
        let mut read = super::barrier(self.name);
        read.options.freshness = Freshness::Quorum;
        let until = Instant::now() + self.deadline.saturating_duration_since(Instant::now()) / 4;
        let why = |error| format!("it refuses a write with additions only if all replicas answer: {error}");
        let waited = dispatch::run(self.serving, &read, until).await;
        waited.map(drop).map_err(|error| engines::changing(self.name, &why(error)))
    }

    async fn write_mark(&self, mark: &Mark) -> Result<(), Error> {
        let Member { serving, name, record, deadline, .. } = *self;
        let request = batch(name, EpochId { namespace: record.id, epoch: record.epoch }, vec![self.put(mark)?]);
        engines::call(&serving.cluster, record, request.into(), deadline).await.map(drop)
    }

    /// Returns the put of a mark. One that is behind gets a second record, because this member's first one may be the highest.
    fn put(&self, mark: &Mark) -> Result<Action, Error> {
        let Member { serving, record, replay, .. } = *self;
        let cluster = &*serving.cluster;
        let marks = marks::read(&Stored::new(&**cluster.strong.store(), record.id), replay.mark, replay.node);
        let is_behind = mark.number < marks.map_err(|fault| error_of(cluster, fault))?.highest.number;
        let mut member = NodeId(cluster.config.me.0 | u32::from(is_behind) << 31);
        planted_bug!(cluster, OneMarkForAllMembers, member = NodeId(0));
        let key = Mark::key_of_member(replay.mark, replay.node, member);
        Ok(Action::Put { key, value: mark.value(), lifetime: Lifetime::Unlimited })
    }
}

fn key_of(change: &Action) -> Option<&Bytes> {
    match change {
        Action::Put { key, .. } | Action::Delete { range: KeyRange { start: key, .. }, .. } => Some(key),
        Action::Typed(action) => Some(action.key()),
        _ => None,
    }
}

fn after(before: &Mark, number: u64, refused: Option<Refused>) -> Mark {
    let mut mark = Mark { number, ..before.clone() };
    if let Some((refusal, cause)) = refused {
        mark.refused.push((number, refusal));
        mark.causes.push((number, cause));
    }
    mark
}

/// The changes of a write that may run.
#[derive(Default)]
struct Plan {
    /// The conditions that the judged values are still in place.
    judged: Vec<Condition>,
    changes: Vec<Action>,
    conflicts: Vec<Conflict>,
}

struct Judge<'a> {
    cluster: &'a Cluster,
    rows: &'a dyn Rows,
    now: Stamp,
}

impl Judge<'_> {
    /// The writes of another member can arrive in the middle of a replay, so each write reads the marks again.
    fn write_once(
        &self,
        replay: &Replay,
        write: &ReplayedWrite,
        repeated: &Repeated,
    ) -> Result<(Plan, Option<Refused>), Fault> {
        let Marks { highest, highest_at, latest_at, .. } = marks::read(self.rows, replay.mark, replay.node)?;
        if write.number > highest.number {
            return self.write(write);
        }
        let refused = marks::refusal_of(self.rows, &highest, Ticket { node: replay.node, number: write.number })?;
        let mut plan = Plan::default();
        let Handling::Checked { terms, .. } = &write.handling else { return Ok((plan, refused)) };
        planted_bug!(self.cluster, SiteRepetitionsHidePuts, return Ok((plan, refused)));

        for (change, seen) in write.intent.changes.iter().zip(&terms.seen).filter(|_| refused.is_none()) {
            let written_at = match change {
                Action::Put { key, .. } | Action::Delete { range: KeyRange { start: key, .. }, .. } => {
                    self.rows.get(key)?.map(|record| record.stamp)
                }
                Action::Typed(TypedAction::Put(element, _) | TypedAction::Remove(element))
                    if element.kind != Kind::Counter =>
                {
                    duet_typed::get(self.rows, element)?.map(|item| item.stamp)
                }
                _ => None,
            };
            // Each repeated write has left a mark. A later version is that of another client, and so is the value of a key that
            // no waiting write had replaced.
            let until = if key_of(change).is_some_and(|key| repeated.keys.contains(key)) {
                latest_at
            } else {
                repeated.until
            };
            if seen.version == Stamp::default() && written_at.is_some_and(|at| highest_at < at && at <= until) {
                self.add(&mut plan, change, seen, None)?;
            }
        }
        Ok((plan, refused))
    }

    fn write(&self, write: &ReplayedWrite) -> Result<(Plan, Option<Refused>), Fault> {
        let refuse = |refusal| Ok((Plan::default(), Some((refusal, Cause::default()))));
        let (terms, otherwise) = match &write.handling {
            Handling::Checked { terms, .. } if terms.may_have_run => return refuse(Refusal::MayHaveRun),
            Handling::Checked { terms, otherwise } => (terms, otherwise),
            Handling::Refused(refusal) => return refuse(*refusal),
            _ => return refuse(Refusal::Invalid),
        };

        let changes = &write.intent.changes;
        let (seen, seen_otherwise) = terms.seen.split_at(changes.len().min(terms.seen.len()));
        let (refusal, failed) = match terms.failed {
            Some(at) => (Refusal::Condition, Some(Failed::Condition(at))),
            // No single member can decide the condition of a client.
            None if !write.intent.conditions.is_empty() => (Refusal::Switched, None),
            None => match self.changes(changes, seen, terms.written_ms)? {
                Ok(plan) => return Ok((plan, None)),
                Err(refused) => refused,
            },
        };
        let plan = self.changes(otherwise, seen_otherwise, None)?.ok().filter(|_| !otherwise.is_empty());
        let cause = Cause { failed, otherwise_ran: plan.is_some() };
        Ok((plan.unwrap_or_default(), Some((refusal, cause))))
    }

    fn changes(
        &self,
        changes: &[Action],
        seen: &[Seen],
        written_ms: Option<u64>,
    ) -> Result<Result<Plan, (Refusal, Option<Failed>)>, Fault> {
        let mut plan = Plan::default();
        let mut may_be_freed = BTreeSet::new();
        for (at, (change, seen)) in (0..).zip(changes.iter().zip(seen)) {
            match self.check_type(change, &mut may_be_freed) {
                Err(Fault::Refused(Error::WrongType { .. })) => return Ok(Err((Refusal::WrongType, None))),
                Err(Fault::Refused(_)) => return Ok(Err((Refusal::Invalid, None))),
                checked => checked?,
            }
            if !self.add(&mut plan, change, seen, written_ms)? {
                return Ok(Err((Refusal::Changed, Some(Failed::Change(at)))));
            }
        }
        Ok(Ok(plan))
    }

    /// Finds the errors that would end a batch half way.
    fn check_type<'c>(&self, change: &'c Action, may_be_freed: &mut BTreeSet<&'c Bytes>) -> Result<(), Fault> {
        match change {
            Action::Put { key, .. } if may_be_freed.contains(key) => Ok(()),
            Action::Typed(action) if may_be_freed.contains(action.key()) => Ok(()),
            Action::Put { key, .. } => duet_typed::check_plain(self.rows, key, self.now.hlc, Rules::NEWEST),
            // A delete would also remove a typed value that the site has not seen.
            Action::Delete { range, .. } => {
                may_be_freed.insert(&range.start);
                duet_typed::check_plain(self.rows, &range.start, self.now.hlc, Rules::NEWEST)
            }
            Action::Typed(TypedAction::Remove(element)) => {
                may_be_freed.insert(&element.key);
                Ok(())
            }
            Action::Typed(TypedAction::Put(element, _)) => {
                duet_typed::read(self.rows, &TypedAction::Get(element.clone())).map(drop)
            }
            Action::Typed(TypedAction::AddOnce { element, amount, id, .. })
                if let Some((_, first)) = duet_typed::last_run(self.rows, element, id)? =>
            {
                duet_typed::check_retry(id, first, *amount)
            }
            Action::Typed(TypedAction::Add(element, amount) | TypedAction::AddOnce { element, amount, .. }) => {
                duet_typed::read(self.rows, &TypedAction::Get(element.clone()))?;
                let sum = duet_typed::get(self.rows, element)?.map_or(Some(0), |item| number(&item.value));
                match sum.is_some_and(|sum| i64::try_from(sum + i128::from(*amount)).is_ok()) {
                    true => Ok(()),
                    false => Err(Error::InvalidRequest { why: "the sum does not fit".into() }.into()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Adds a change to a plan, or returns `false` if it would replace a value that must stay.
    fn add(&self, plan: &mut Plan, change: &Action, seen: &Seen, written_ms: Option<u64>) -> Result<bool, Fault> {
        let now_ms = self.now.hlc.millis();
        let (key, element, new) = match change {
            Action::Put { key, value, .. } => (key, None, Some(value)),
            Action::Delete { range, .. } => (&range.start, None, None),
            Action::Typed(TypedAction::Put(element, value)) => (&element.key, Some(element), Some(value)),
            Action::Typed(TypedAction::Remove(element)) => (&element.key, Some(element), None),
            // Another client has removed the TTL that this one continues.
            Action::Typed(TypedAction::Expire { key, renew: false, .. })
                if seen.deadline_ms.is_some() && duet_typed::is_permanent(self.rows, key, self.now.hlc)? =>
            {
                return Ok(true);
            }
            Action::Typed(TypedAction::Expire { key, after_ms: Some(ms), .. }) => {
                // Two sites often renew the same value, so the later end wins.
                let end_ms = Life::of(self.rows.get(&row::life_key(key))?.as_ref().map(|it| &it.body)).deadline_ms;
                if end_ms == seen.deadline_ms || end_ms.is_none_or(|end_ms| end_ms <= now_ms.saturating_add(*ms)) {
                    plan.changes.push(change.clone());
                }
                return Ok(true);
            }
            _ => (&Bytes::new(), None, None),
        };
        let Some(Condition { test, .. }) = &seen.unchanged else {
            plan.changes.push(change.clone());
            return Ok(true);
        };

        let (present, judged) = self.present(key, element)?;
        plan.judged.push(judged);
        let value = present.as_ref().and_then(|present| present.value.as_ref());
        let is_as_shown = match test {
            Test::State(Expect::Stamp(stamp)) => present.as_ref().is_some_and(|present| present.stamp == *stamp),
            Test::Value(_, shown) => value == Some(shown),
            Test::Element(_, _, check) => check.holds(value),
            _ => value.is_none(),
        };
        let has_expired = value.is_none() && seen.deadline_ms.is_some_and(|end_ms| end_ms <= now_ms);
        let mut may_run = is_as_shown || has_expired || value == new;
        planted_bug!(self.cluster, SitePutsUndoDeletes, may_run |= value.is_none());

        // The delete of a counter takes away only what the site has seen.
        if let (false, None, Some(counter @ Element { kind: Kind::Counter, .. })) = (may_run, new, element)
            && let Test::Element(_, _, Check::Is(shown)) = test
            && let Some(amount) = number(shown).and_then(|shown| i64::try_from(shown.checked_neg()?).ok())
        {
            let id = duet_proto::frame::encode(&(seen.version, written_ms, shown));
            plan.changes.push(Action::Typed(TypedAction::addition(counter.clone(), amount, Some(id))));
            return Ok(true);
        }

        if !may_run {
            let is_older =
                |loser: &ConflictWrite| written_ms.is_some_and(|ms| loser.stamp.hlc.millis() < ms.min(now_ms));
            // The other value of a counter may contain additions, which must count.
            let is_counter = element.is_some_and(|element| element.kind == Kind::Counter);
            let Some(loser) = present.filter(is_older).filter(|_| !is_counter) else { return Ok(false) };
            let mut winner = loser.clone();
            (winner.stamp, winner.value, winner.deadline_ms) = (self.now, new.cloned(), None);
            plan.conflicts.push(new_conflict(key.clone(), ConflictCause::Concurrent, loser, winner, now_ms));
        }
        plan.changes.push(change.clone());
        Ok(true)
    }

    /// Returns the value of a key or an element, and the condition that it is still in place.
    fn present(&self, key: &Bytes, element: Option<&Element>) -> Result<(Option<ConflictWrite>, Condition), Fault> {
        if let Some(element) = element {
            let item = duet_typed::get(self.rows, element)?;
            let check = item.as_ref().map_or(Check::Absent, |item| Check::Version(item.stamp));
            return Ok((item.map(ConflictWrite::from), Condition::on(element.clone(), check)));
        }
        let stored = self.rows.get(key)?.filter(|record| record.live().is_some());
        let test = Test::State(stored.as_ref().map(|record| record.stamp).into());
        let goes_on = |record: &Record| record.deadline().is_none_or(|end_ms| end_ms > self.now.hlc.millis());
        Ok((
            stored.filter(goes_on).as_ref().map(ConflictWrite::from),
            Condition { range: KeyRange::key(key.clone()), test },
        ))
    }
}
