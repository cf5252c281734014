//! The quotas of bytes and keys. The member that receives a write checks them, in both modes.
//!
//! The engines count the records in the same step in which they change them. A write passes if these counts, the writes under
//! way on this node, and its own growth fit the quota. Near the quota, the router reads what the write replaces, so a write
//! that frees space or needs none always passes. Nothing is remembered, so there is no alarm to reset.
//!
//! A write of several keys may pay for one with the space of another. Near the quota, such a write runs alone. Otherwise many
//! of them would count the same freed space.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Add, Sub},
    slice,
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Amount, Consistency, DataRequest, Element, Error, KeyRange, Kind, NamespaceId,
    NamespaceName, Op, Outcome, Quota, QuotaLimit, TypedAction,
    deferred::{Handling, Refusal, Replay, ReplayedWrite},
    parts, planted_bug, row,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard},
    time::Instant,
};

use super::{
    Serving,
    storage::{self, HiddenRows},
};
use crate::{
    catalog::NamespaceRecord,
    cluster::{Cluster, engines},
};

/// The size of an element's row beside its key, its name and its value, in bytes.
const ROW_BYTES: i64 = 32;

/// A change of the counts of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Growth {
    bytes: i64,
    keys: i64,
}

impl Add for Growth {
    type Output = Growth;

    fn add(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes + other.bytes, keys: self.keys + other.keys }
    }
}

impl Sub for Growth {
    type Output = Growth;

    fn sub(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes - other.bytes, keys: self.keys - other.keys }
    }
}

impl Growth {
    fn min(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes.min(other.bytes), keys: self.keys.min(other.keys) }
    }

    fn max(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes.max(other.bytes), keys: self.keys.max(other.keys) }
    }

    /// Returns the growth of a key or an element whose name has a size, from one size of its value to another.
    fn of(name: i64, old: Option<usize>, new: Option<usize>) -> Growth {
        let bytes = |value: Option<usize>| value.map_or(0, |value| name + value as i64);
        Growth { bytes: bytes(new) - bytes(old), keys: i64::from(new.is_some()) - i64::from(old.is_some()) }
    }
}

/// The growth of the writes under way, for each namespace.
#[derive(Debug, Default)]
pub(super) struct QuotaReservations(Mutex<BTreeMap<NamespaceId, Growth>>);

/// The space of a write under way.
struct Reserved<'a> {
    reservations: &'a QuotaReservations,
    id: NamespaceId,
    growth: Growth,
}

/// The turn of a write under way: beside others, or alone.
type WriteTurn = (Option<OwnedRwLockReadGuard<()>>, Option<OwnedRwLockWriteGuard<()>>);

/// The permission for a write, until it is dropped.
pub(super) struct Reservation<'a> {
    _space: Reserved<'a>,
    _turn: WriteTurn,
    /// The replay that must run in place of the requested one, which does not fit as a whole.
    pub(super) fitted: Option<Box<Replay>>,
}

impl QuotaReservations {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NamespaceId, Growth>> {
        self.0.lock()
    }

    /// Reserves space, or returns the quota that has none.
    fn reserve(
        &self,
        id: NamespaceId,
        quota: Quota,
        growth: Growth,
        stored: impl Fn() -> Amount,
    ) -> Result<Reserved<'_>, QuotaLimit> {
        let mut all = self.lock();
        let growth = growth.max(Growth::default());
        // Read under the lock: a write ends its reservation after the counts have it.
        let stored = stored();
        let then = all.get(&id).copied().unwrap_or_default() + growth;
        let exceeds = |own: i64, stored: u64, then: i64| {
            move |limit: &u64| own > 0 && stored.saturating_add_signed(then) > *limit
        };
        if let Some(limit) = quota.bytes.filter(exceeds(growth.bytes, stored.bytes.unwrap_or_default(), then.bytes)) {
            return Err(QuotaLimit::Bytes(limit));
        }
        if let Some(limit) = quota.keys.filter(exceeds(growth.keys, stored.keys, then.keys)) {
            return Err(QuotaLimit::Keys(limit));
        }
        all.insert(id, then);
        Ok(Reserved { reservations: self, id, growth })
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        let mut all = self.reservations.lock();
        let rest = all.remove(&self.id).unwrap_or_default() - self.growth;
        if rest != Growth::default() {
            all.insert(self.id, rest);
        }
    }
}

/// Reserves the space of a write until its answer.
pub(super) async fn reserve<'a>(
    serving: &'a Serving,
    record: &NamespaceRecord,
    quota: Quota,
    request: &DataRequest,
    deadline: Instant,
) -> Result<Reservation<'a>, Error> {
    let cluster = &*serving.cluster;
    let meter = serving.meters.of(record.id);
    let writes = meter.writes.clone();
    let mut turn = (Some(writes.clone().read_owned().await), None);
    let stored = || {
        let amount = engines::amount(cluster, record.id);
        // While the replica measures its size, the last known one must do.
        Amount { bytes: amount.bytes.or_else(|| cluster.strong.stored_size(record.id)), ..amount }
    };
    let mut replaced = Vec::new();
    let most = growth(&request.op, &mut |read| {
        replaced.push(read);
        None
    });
    if matches!(request.op, Op::Replay(_)) || replaced.iter().any(|read| matches!(read, Replaced::Receipt(..))) {
        meter.has_new_receipts.store(true, Relaxed);
    }
    if let Ok(space) = serving.reservations.reserve(record.id, quota, most, stored) {
        planted_bug!(cluster, SpaceNotReserved, {
            let space = Reserved { reservations: &serving.reservations, id: record.id, growth: Growth::default() };
            return Ok(Reservation { _space: space, _turn: turn, fitted: None });
        });
        return Ok(Reservation { _space: space, _turn: turn, fitted: None });
    }
    let mut values = replaced.iter().filter(|read| !matches!(read, Replaced::Lifetime(_) | Replaced::Receipt(..)));
    if values.next().is_some_and(|first| values.any(|other| other != first)) {
        drop(turn);
        turn = (None, Some(writes.write_owned().await));
    }

    // Only the first read needs a quorum. The replica has all earlier writes from then on.
    let mut consistency = Consistency::Linearizable;
    let mut sizes = BTreeMap::new();
    for read in BTreeSet::from_iter(replaced) {
        let reader = Reader { cluster, record, name: &request.namespace, consistency, deadline };
        sizes.insert(read.clone(), reader.size(read).await?);
        consistency = Consistency::Local;
    }
    let size = &mut |read| sizes.get(&read).copied().flatten();
    let exact = growth(&request.op, size);
    let reserve = |growth, hidden: HiddenRows| {
        let counted = || stored().without(hidden.at_least(cluster, record.id));
        serving.reservations.reserve(record.id, quota, growth, counted)
    };
    let mut hidden = storage::hidden(serving, record, false).await?;
    let mut space = reserve(exact, hidden);
    if space.is_err() && (meter.has_new_receipts.swap(false, Relaxed) || hidden.are_uncertain(cluster, record.id)) {
        hidden = storage::hidden(serving, record, true).await?;
        space = reserve(exact, hidden);
    }

    let mut fitted = None;
    if let (Err(_), Op::Replay(replay)) = (&space, &request.op) {
        let (part, growth) = fit(replay, size, |growth| reserve(growth, hidden).is_ok());
        if !part.writes.is_empty() {
            space = reserve(growth, hidden);
            fitted = Some(part.into());
        }
    }
    let space = space.map_err(|quota| Error::QuotaExceeded { namespace: request.namespace.clone(), quota })?;
    Ok(Reservation { _space: space, _turn: turn, fitted })
}

/// Returns the first writes of a replay whose fate under a quota is certain, and their greatest growth.
///
/// Each write may be refused by its conditions. So a write passes if it fits even if all earlier ones take space and free none. It
/// is refused if it does not fit even in the opposite case. Otherwise the replay ends before it, and the next one decides.
fn fit(
    replay: &Replay,
    size: &mut dyn FnMut(Replaced) -> Option<usize>,
    fits: impl Fn(Growth) -> bool,
) -> (Replay, Growth) {
    let zero = Growth::default();
    let mut writes = Vec::new();
    let mut most = zero;
    let mut least = zero;
    // The growth that `most` contains for each value. A thousand additions to a new counter need one key.
    let mut counted = BTreeMap::new();

    for write in &replay.writes {
        let alone = of_write(write, &mut Old { size, taken: BTreeSet::new() });
        let mut parts = Vec::new();
        for change in write.changes() {
            let mut value = None;
            let mut size = |read: Replaced| size(value.insert(read).clone());
            let growth = of_actions(slice::from_ref(change), &mut Old { size: &mut size, taken: BTreeSet::new() });
            parts.extend(value.map(|value| (value, growth)));
        }
        let beyond_counted =
            |(value, growth): &(Replaced, Growth)| (*growth - counted.get(value).copied().unwrap_or(zero)).max(zero);
        let further = match parts.iter().any(|(value, _)| counted.contains_key(value)) {
            true => parts.iter().map(beyond_counted).fold(zero, Growth::add),
            false => alone.max(zero),
        };

        if fits(most + further) {
            most = most + further;
            least = least + alone.min(zero);
            for (value, growth) in parts {
                counted
                    .entry(value)
                    .and_modify(|earlier: &mut Growth| *earlier = earlier.max(growth))
                    .or_insert(growth);
            }
            writes.push(write.clone());
        } else if fits(least + alone) || matches!(write.handling, Handling::Fresh { .. }) {
            break;
        } else {
            let ReplayedWrite { number, attempt, owner, .. } = *write;
            let handling = Handling::Refused(Refusal::Quota);
            writes.push(ReplayedWrite { number, attempt, owner, handling, ..ReplayedWrite::default() });
        }
    }
    (Replay { writes, ..*replay }, most)
}

/// Returns whether a write only repeats additions that have counted. Its refusal would tell the caller that they have not.
pub(super) async fn is_retry(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: &DataRequest,
    deadline: Instant,
) -> Result<bool, Error> {
    let mut repeats = false;
    for action in request.op.typed_actions().filter(|_| request.op.is_idempotent()) {
        if let TypedAction::AddOnce { element, id, .. } = action {
            let receipt = Replaced::Receipt(element.clone(), id.clone());
            let reader = Reader {
                cluster,
                record,
                name: &request.namespace,
                consistency: Consistency::Linearizable,
                deadline,
            };
            repeats = reader.size(receipt).await?.is_some();
            if !repeats {
                break;
            }
        }
    }
    Ok(repeats)
}

/// Reads the values that a write replaces.
struct Reader<'a> {
    cluster: &'a Cluster,
    record: &'a NamespaceRecord,
    name: &'a NamespaceName,
    /// A linearizable read also lets this replica catch up with earlier deletes.
    consistency: Consistency,
    deadline: Instant,
}

impl Reader<'_> {
    /// Returns the size of a replaced value, if it exists.
    async fn size(&self, replaced: Replaced) -> Result<Option<usize>, Error> {
        let action = match replaced {
            Replaced::Key(key) => Action::get(key),
            Replaced::Element(element) => Action::Typed(TypedAction::Get(element)),
            Replaced::Receipt(element, id) => Action::Typed(TypedAction::Receipt(element, id)),
            Replaced::Lifetime(key) => return Ok(self.has_lifetime(key).await?.then_some(0)),
        };
        match self.read(action).await {
            Ok(Some(ActionResult::Read { entries, .. })) => Ok(entries.first().map(|entry| entry.value.len())),
            // The engine refuses such a write. An error here would stop all other writes of a replay, too.
            Ok(_) | Err(Error::WrongType { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a typed value has a lifetime. Each of its elements tells that.
    async fn has_lifetime(&self, key: Bytes) -> Result<bool, Error> {
        for kind in Kind::ALL {
            let first = TypedAction::List { from: Element { key: key.clone(), kind, name: Bytes::new() }, limit: 1 };
            match self.read(Action::Typed(first)).await {
                Ok(Some(ActionResult::Read { entries, attributes, .. })) if !entries.is_empty() => {
                    return Ok(attributes.iter().any(|(_, known)| known.expiry.is_some()));
                }
                Ok(_) | Err(Error::WrongType { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn read(&self, read: Action) -> Result<Option<ActionResult>, Error> {
        let request = DataRequest {
            consistency: self.consistency,
            ..DataRequest::new(self.name.clone(), Op::Batch { actions: vec![read] })
        };
        Ok(match engines::call(self.cluster, self.record, request.into(), self.deadline).await?.outcome {
            Outcome::Batch(mut result) => result.results.pop(),
            _ => None,
        })
    }
}

/// A value that a write replaces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Replaced {
    Key(Bytes),
    Element(Element),
    /// The lifetime of the typed value with this key.
    Lifetime(Bytes),
    /// The receipt of an element's addition with this id.
    Receipt(Element, Bytes),
}

/// The values that the writes of an operation replace.
struct Old<'a> {
    /// Returns the size of a value, if it exists.
    size: &'a mut dyn FnMut(Replaced) -> Option<usize>,
    /// The values that earlier writes may have replaced.
    taken: BTreeSet<Replaced>,
}

impl Old<'_> {
    /// Returns the size that a write frees. A second write of a key must not count it again.
    fn take(&mut self, value: Replaced) -> Option<usize> {
        (self.size)(value.clone()).filter(|_| self.taken.insert(value))
    }

    /// Returns the greater growth of two parts. Only one of them runs, so each can free the same space.
    fn either(&mut self, then: &[Action], otherwise: &[Action]) -> Growth {
        let earlier = self.taken.clone();
        let first = of_actions(then, self);
        let taken_by_first = std::mem::replace(&mut self.taken, earlier);
        let second = of_actions(otherwise, self);
        self.taken.extend(taken_by_first);
        first.max(second)
    }
}

/// Returns the greatest growth that an operation can cause.
fn growth(op: &Op, size: &mut dyn FnMut(Replaced) -> Option<usize>) -> Growth {
    let old = &mut Old { size, taken: BTreeSet::new() };
    match op {
        // A write that frees space may be refused, so it pays for no other.
        Op::Replay(replay) => {
            let growths = replay.writes.iter().map(|write| of_write(write, old).max(Growth::default()));
            growths.fold(Growth::default(), Growth::add)
        }
        op => of_actions(&op.as_batch(), old),
    }
}

fn of_write(write: &ReplayedWrite, old: &mut Old<'_>) -> Growth {
    match &write.handling {
        Handling::Checked { otherwise, .. } if !otherwise.is_empty() => old.either(&write.intent.changes, otherwise),
        _ => of_actions(&write.intent.changes, old),
    }
}

fn of_key(key: &Bytes, new: Option<&Bytes>, old: &mut Old<'_>) -> Growth {
    Growth::of(key.len() as i64, old.take(Replaced::Key(key.clone())), new.map(Bytes::len))
}

fn of_actions(mut actions: &[Action], old: &mut Old<'_>) -> Growth {
    let mut sum = Growth::default();
    while let Some((action, rest)) = actions.split_first() {
        actions = rest;
        let growth = match action {
            Action::If { then, otherwise, .. } => {
                let Some(parts) = parts(rest, *then, *otherwise) else { break };
                actions = parts.after;
                old.either(parts.then, parts.otherwise)
            }
            // The marks and refusals of outboxes count for no quota.
            Action::Put { key, .. } if row::is_bookkeeping(key) => Growth::default(),
            Action::Put { key, value, .. } | Action::Update { key, value: Some(value), .. } => {
                of_key(key, Some(value), old)
            }
            Action::Delete { range, .. } => {
                KeyRange::only_key(range).map(|key| of_key(key, None, old)).unwrap_or_default()
            }
            Action::Typed(action) => of_typed(action, old),
            Action::Read { .. } | Action::Update { .. } | Action::Abort { .. } => Growth::default(),
        };
        sum = sum + growth;
    }
    sum
}

fn of_typed(action: &TypedAction, old: &mut Old<'_>) -> Growth {
    match action {
        TypedAction::Put(element, _) | TypedAction::Restore(element, _) | TypedAction::Add(element, _) => {
            let name = ROW_BYTES + (element.key.len() + element.name.len()) as i64;
            let old = old.take(Replaced::Element(element.clone()));
            let new = if let TypedAction::Put(_, value) | TypedAction::Restore(_, value) = action {
                value.len()
            } else {
                old.unwrap_or_default()
            };
            Growth::of(name, old, Some(new))
        }
        // The key and the value of the receipt each name the element.
        TypedAction::AddOnce { element, amount, id, .. } => {
            let receipt = 2 * ROW_BYTES + (2 * (element.key.len() + element.name.len()) + id.len()) as i64;
            let first =
                of_typed(&TypedAction::Add(element.clone(), *amount), old) + Growth { bytes: receipt, keys: 0 };
            // A retry writes nothing. Its refusal would tell the caller that the addition has not counted.
            old.take(Replaced::Receipt(element.clone(), id.clone())).map_or(first, |_| Growth::default())
        }
        // A lifetime is a row, even if the value has no element yet.
        TypedAction::Expire { key, after_ms: Some(_), .. } => {
            Growth::of(ROW_BYTES + key.len() as i64, old.take(Replaced::Lifetime(key.clone())), Some(0))
        }
        _ => Growth::default(),
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{
        Epoch, Lifetime, NodeId,
        deferred::{Era, Intent, MarkId},
    };

    use super::*;

    #[test]
    fn a_replay_passes_or_refuses_each_write_whose_fate_is_certain() {
        let put =
            |key: &'static str| Action::Put { key: key.into(), value: "v".into(), lifetime: Lifetime::Unlimited };
        let delete = Action::Delete { range: KeyRange::key("old"), limit: 0 };
        // Only the key `old` exists. Returns whether each write passes, with room for some keys.
        let passed = |changes: &[Action], room| {
            let intent = |change: &Action| Intent { changes: vec![change.clone()], ..Intent::default() };
            let writes = changes.iter().map(|change| ReplayedWrite { intent: intent(change), ..Default::default() });
            let era = Era { epoch: Epoch(1), generation: 0 };
            let replay = Replay {
                node: NodeId(3),
                mark: MarkId::of(NamespaceId(1), None),
                era,
                after: 0,
                writes: writes.collect(),
            };
            let size = &mut |read| (read == Replaced::Key("old".into())).then_some(1);
            let (part, _) = fit(&replay, size, |growth| growth.keys <= room);
            Vec::from_iter(part.writes.iter().map(|write| write.handling == Handling::Plain))
        };
        assert_eq!(passed(&[put("old"), put("a"), put("old"), put("b")], 0), [true, false, true, false]);
        assert_eq!(passed(&[put("a"), put("a"), put("b"), put("old")], 1), [true, true]);
        assert_eq!(passed(&[delete, put("a")], 0), [true]);
    }

    #[test]
    fn each_part_of_a_condition_frees_the_old_value_but_no_later_write_does() {
        let put = Action::Put { key: "k".into(), value: "v".into(), lifetime: Lifetime::Unlimited };
        let condition = Action::If { conditions: Vec::new(), at_start: false, then: 1, otherwise: 1 };
        let of_puts = |count| {
            let actions = [vec![condition.clone()], vec![put.clone(); count]].concat();
            growth(&Op::Batch { actions }, &mut |_| Some(10))
        };
        assert_eq!(of_puts(2), Growth { bytes: -9, keys: 0 });
        assert_eq!(of_puts(3), Growth { bytes: -7, keys: 1 });
    }
}
