//! The values that this node shows: those of its replica, with the waiting writes above the replica's mark on top.
//!
//! Each entry leaves an [`Effect`] for each of its targets, which includes the earlier ones. So a read needs two rows, however many wait:
//!
//! ```text
//!   number     5        6        7        8           mark 6, and the replica has 10
//!   write      +2       +1       −3       −2
//!   sum        0 → 2    2 → 3    3 → 0    0 → −2      10 + (−2 − 3) = 5
//! ```

use std::{cell::Cell, convert::Infallible};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Answer, Attributes, Body, Condition, Consistency, DataRequest, Element, Entry, Epoch,
    EpochId, Error, Expiry, Hlc, KeyRange, Meta, Mode, NamespaceId, NodeId, Op, Outcome, Record, Stamp, Test,
    TypedAction,
    deferred::Mark,
    number, receipt,
    row::{self, Writer},
};
use duet_store::StoreError;
use duet_typed::Fault;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Outbox, lists,
    lives::WaitingLife,
    mark_id,
    now::{Now, RUNNING_MS, UNKNOWN_MS},
    watches,
};
use crate::{
    cluster::Cluster,
    serve::{Serving, dispatch},
};

/// The version of a value that a waiting write has changed, as long as it is a row. It is later than the end of each TTL.
pub(super) const WAITING: Stamp = Stamp { epoch: Epoch(u32::MAX), hlc: Hlc::MAX, node: NodeId(0) };

/// The subject of a condition or a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Target {
    Key(Bytes),
    Element(Element),
    /// The id of an addition.
    Receipt(Element, Bytes),
    /// The TTL of the typed value with this key.
    Life(Bytes),
}

impl Target {
    /// Returns the targets whose value a change may alter.
    pub(super) fn of_change(change: &Action) -> Vec<Target> {
        match change {
            Action::Put { key, .. } => vec![Target::Key(key.clone())],
            Action::Delete { range, .. } => vec![Target::Key(range.start.clone())],
            Action::Typed(
                TypedAction::Add(element, _) | TypedAction::Put(element, _) | TypedAction::Remove(element),
            ) => {
                vec![Target::Element(element.clone()), Target::Life(element.key.clone())]
            }
            Action::Typed(TypedAction::Expire { key, .. }) => vec![Target::Life(key.clone())],
            Action::Typed(TypedAction::AddOnce { element, id, .. }) => {
                vec![
                    Target::Element(element.clone()),
                    Target::Receipt(element.clone(), id.clone()),
                    Target::Life(element.key.clone()),
                ]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn of_condition(Condition { range, test }: &Condition) -> Target {
        let key = range.start.clone();
        match test {
            Test::Element(kind, name, _) => Target::Element(Element { key, kind: *kind, name: name.clone() }),
            _ => Target::Key(key),
        }
    }

    fn of_read(read: &Action) -> Option<Target> {
        match read {
            Action::Read { range, .. } => range.only_key().cloned().map(Target::Key),
            Action::Typed(TypedAction::Get(element)) => Some(Target::Element(element.clone())),
            _ => None,
        }
    }

    /// Returns the action that reads it.
    pub(super) fn read(&self, keys_only: bool) -> Action {
        match self.clone() {
            Target::Key(key) => Action::Read { range: KeyRange::key(key), limit: 1, keys_only },
            Target::Element(element) => Action::Typed(TypedAction::Get(element)),
            Target::Receipt(element, id) => Action::Typed(TypedAction::Receipt(element, id)),
            Target::Life(key) => Action::get(row::life_key(&key)),
        }
    }

    /// Returns bytes that no other target has.
    pub(super) fn bytes(&self) -> Bytes {
        match self {
            Target::Key(key) => key.clone(),
            Target::Element(element) => row::element_prefix(element),
            Target::Receipt(element, id) => receipt::key(element, id, Writer::default()),
            Target::Life(key) => row::life_key(key),
        }
    }
}

/// The effect of an entry on a target, together with the earlier entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Effect {
    /// The sum of the additions before the entry, and with it.
    before: i128,
    after: i128,
    /// The number of the last entry that has replaced the value, or 0.
    replaced_by: u64,
    /// The value after the entry, if one has replaced it.
    pub(super) value: Option<Bytes>,
    /// The end of that value, if it has a TTL. It may be one of the [running time](super::now).
    pub(super) ends_ms: Option<u64>,
}

impl Effect {
    /// Returns the effect of a next entry, before its first change.
    pub(super) fn next(&self) -> Effect {
        Effect { before: self.after, ..self.clone() }
    }

    pub(super) fn replaced_by(&self) -> u64 {
        self.replaced_by
    }

    pub(super) fn replace(&mut self, number: u64, value: Option<Bytes>) {
        self.replaced_by = number;
        self.value = value;
        self.ends_ms = None;
    }

    pub(super) fn add(&mut self, amount: i64) {
        self.after = self.after.wrapping_add(amount.into());
        if self.replaced_by > 0 {
            self.value = plus(self.value.take(), amount.into());
        }
    }
}

/// Returns the value of a target after the first and the last effect above a mark. `replica` returns the value below them.
pub(super) fn value_after<E>(
    [first, last]: &[Effect; 2],
    mark: u64,
    now: Now,
    replica: impl FnOnce() -> Result<Option<Bytes>, E>,
) -> Result<Option<Bytes>, E> {
    Ok(match last.replaced_by > mark {
        true => last.value.clone().filter(|_| !now.is_past(last.ends_ms)),
        false => plus(replica()?, last.after.wrapping_sub(first.before)),
    })
}

/// The ends of waiting TTLs, as readers see them.
pub(super) struct ShownEnds {
    pub(super) now: Now,
    /// Whether one of them rests on this node's time, which may be behind that of the cluster.
    pub(super) has_provisional: Cell<bool>,
}

impl ShownEnds {
    pub(super) fn new(cluster: &Cluster) -> ShownEnds {
        ShownEnds { now: Now::of(&cluster.clock), has_provisional: Cell::new(false) }
    }

    /// Returns an end, if it is known. Without it, an export or a write that keeps the TTL would make its value permanent.
    pub(super) fn of(&self, end_ms: Option<u64>) -> Option<u64> {
        let end_ms = end_ms.filter(|end_ms| *end_ms != UNKNOWN_MS)?;
        self.has_provisional.update(|has| has || end_ms >= RUNNING_MS);
        Some(self.now.in_cluster_time(end_ms))
    }
}

/// Returns the record of a value that a waiting write has changed. It has no version yet.
pub(super) fn waiting_record(value: Bytes, end_ms: Option<u64>) -> Record {
    let attributes = Attributes { expiry: end_ms.map(Expiry::At), revisions: None };
    Record { stamp: Stamp::default(), body: Body::new(value, attributes) }
}

pub(crate) fn error_of(cluster: &Cluster, fault: Fault) -> Error {
    match fault {
        Fault::Refused(error) => error,
        fault => StoreError::from(fault).at(cluster.config.me),
    }
}

/// Adds to a number. Another value stays, because the addition will be refused.
fn plus(value: Option<Bytes>, amount: i128) -> Option<Bytes> {
    match value.as_ref().map_or(Some(0), |value| number(value)) {
        Some(number) => Some(number.saturating_add(amount).to_string().into()),
        None => value,
    }
}

/// A target as this node shows it.
#[derive(Clone, Debug)]
pub(super) struct Shown {
    pub(super) value: Option<Bytes>,
    /// The version of the replica's value, if it has one.
    pub(super) stamp: Option<Stamp>,
    /// The last effect, if waiting entries change the target.
    pub(super) effect: Option<Effect>,
    /// Whether a waiting entry has replaced the value of the replica.
    pub(super) is_replaced: bool,
    /// The end of the value, also if it has passed. It is the greatest time if it is not known.
    pub(super) deadline_ms: Option<u64>,
    /// For an element or a TTL: the TTL that waiting writes have given its value.
    pub(super) life: WaitingLife,
}

/// The answer of the replica to some reads, and their targets with the waiting writes.
pub(super) struct Reading {
    pub(super) answer: Answer,
    pub(super) shown: Vec<Shown>,
}

/// Reads targets. The reads take the place of the operation in `request`.
pub(super) async fn show(
    serving: &Serving,
    outbox: &Outbox,
    namespace: NamespaceId,
    request: &DataRequest,
    reads: Vec<(Target, Action)>,
    deadline: Instant,
) -> Result<Reading, Error> {
    let cluster = &*serving.cluster;
    let me = cluster.config.me;
    // An entry is deleted only after the replica has it, so the outbox is read first.
    let mark = mark_id(cluster, namespace, outbox.has_terms(cluster));
    let store = cluster.strong.store().snapshot();
    let (targets, mut actions): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
    actions.push(Action::get(Mark::key(mark, me)));
    let mut local = local_read(request, Op::Batch { actions });
    local.options.namespace_id.get_or_insert(namespace);

    let mut answer = dispatch::run(serving, &local, deadline).await?;
    let Outcome::Batch(batch) = &mut answer.outcome else {
        return Err(Error::Internal { node: me, why: "a batch has another answer".into() });
    };
    let mark = Mark::of(batch.results.pop().as_ref().and_then(first).map(|entry| &entry.value))?.number;
    let id = EpochId { namespace, epoch: answer.meta.epoch };

    let now = Now::of(&cluster.clock);
    let mut shown = Vec::with_capacity(targets.len());
    for (target, result) in targets.iter().zip(&batch.results) {
        let stamp = first(result).map(|entry| entry.stamp);
        let deadline_ms = deadline_of(result);
        let value = first(result).map(|entry| entry.value.clone()).filter(|_| !now.is_past(deadline_ms));
        let effects = outbox.rows.effects(&*store, id, &target.bytes(), mark).map_err(|error| error.at(me))?;
        let life = match target {
            Target::Element(Element { key, .. }) | Target::Life(key) if outbox.totals().last > mark => {
                WaitingLife::read((&outbox.rows, &*store, id), key, mark, now).map_err(|error| error.at(me))?
            }
            _ => WaitingLife::default(),
        };
        let is_element = matches!(target, Target::Element(_));
        if is_element && life.hides(effects.as_ref().map(|[_, last]| last)) {
            let effect = effects.map(|[_, last]| last);
            shown.push(Shown { value: None, stamp: None, effect, is_replaced: false, deadline_ms: None, life });
            continue;
        }
        let Some(effects) = effects else {
            shown.push(Shown { value, stamp, effect: None, is_replaced: false, deadline_ms, life });
            continue;
        };

        let Ok(value) = value_after(&effects, mark, now, || Ok::<_, Infallible>(value));
        let [_, last] = effects;
        let is_replaced = last.replaced_by > mark;
        let deadline_ms = match target {
            // If the write that gives a value its first TTL is refused, its successor may give that TTL.
            Target::Life(_) => deadline_ms.and(last.ends_ms),
            Target::Element(_) if life != WaitingLife::default() => life.end_ms,
            _ if is_replaced => last.ends_ms,
            _ => deadline_ms,
        };
        shown.push(Shown { value, stamp, effect: Some(last), is_replaced, deadline_ms, life });
    }
    Ok(Reading { answer, shown })
}

pub(super) fn local_read(request: &DataRequest, op: Op) -> DataRequest {
    DataRequest {
        namespace: request.namespace.clone(),
        op,
        attempt: None,
        tokens: request.tokens.clone(),
        consistency: Consistency::Local,
        options: request.options.clone(),
        ..*request
    }
}

fn first(result: &ActionResult) -> Option<&Entry> {
    if let ActionResult::Read { entries, .. } = result { entries.first() } else { None }
}

fn deadline_of(result: &ActionResult) -> Option<u64> {
    let ActionResult::Read { attributes, .. } = result else { return None };
    attributes.first()?.1.expiry.map(|expiry| expiry.deadline().unwrap_or(UNKNOWN_MS))
}

/// Answers a read that asks for the waiting writes.
pub(crate) async fn read(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    let name = &request.namespace;
    let strong = serving
        .cluster
        .view()
        .namespace(name)
        .filter(|entry| entry.record.mode == Mode::Strong)
        .map(|entry| entry.record.id);
    if let Some(watch) = request.op.watch() {
        return Box::pin(watches::answer(serving, strong, request, watch, deadline)).await;
    }
    let Some(id) = strong else {
        return dispatch::run(serving, &local_read(request, request.op.clone()), deadline).await;
    };
    let outbox = serving.outboxes.open(name);
    let Some(reads) = reads_of(&request.op) else {
        return Box::pin(lists::answer(serving, &outbox, id, request, deadline)).await;
    };

    let Reading { answer: Answer { outcome, meta }, shown } =
        show(serving, &outbox, id, request, reads.clone(), deadline).await?;
    let shown = reads.into_iter().map(|(target, _)| target).zip(shown);
    Ok(answer_with(&request.op, outcome, meta, &ShownEnds::new(&serving.cluster), shown))
}

fn reads_of(op: &Op) -> Option<Vec<(Target, Action)>> {
    match op {
        Op::Get { key } => Some(vec![(Target::Key(key.clone()), Action::get(key.clone()))]),
        Op::Batch { actions } => actions.iter().map(|read| Some((Target::of_read(read)?, read.clone()))).collect(),
        _ => None,
    }
}

/// Puts the shown values into the answer of the replica. A changed value has no version yet.
fn answer_with(
    op: &Op,
    mut outcome: Outcome,
    mut meta: Meta,
    ends: &ShownEnds,
    mut shown: impl Iterator<Item = (Target, Shown)>,
) -> Answer {
    match (op, &mut outcome) {
        (Op::Batch { .. }, Outcome::Batch(batch)) => {
            let changed = batch
                .results
                .iter_mut()
                .zip(shown)
                .filter(|(_, (_, shown))| shown.effect.is_some() || shown.value.is_none());
            for (result, (target, shown)) in changed {
                let key = match target {
                    Target::Key(key) | Target::Life(key) => key,
                    Target::Element(element) | Target::Receipt(element, _) => element.name,
                };
                let found = shown.value.map(|value| (key, waiting_record(value, ends.of(shown.deadline_ms))));
                *result = ActionResult::read(found.into_iter().collect(), false, false);
            }
        }
        _ => {
            outcome = Outcome::Value(shown.next().and_then(|(_, shown)| {
                Some((shown.stamp.filter(|_| shown.effect.is_none()).unwrap_or_default(), shown.value?))
            }));
        }
    }
    meta.has_provisional |= ends.has_provisional.get();
    Answer { outcome, meta }
}
