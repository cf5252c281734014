//! The quotas of bytes and keys. The member that receives a write checks them, in both modes.
//!
//! The engines count the records in the same step in which they change them. A write passes if these counts, the writes under
//! way on this node, and its own growth fit the quota. Near the quota, the router reads what the write replaces, so a write
//! that frees space or needs none always passes. Nothing is remembered, so there is no alarm to reset.
//!
//! A write of several keys may pay for one with the space of another. Near the quota, such a write runs alone. Otherwise many
//! of them would count the same freed space.

use std::{collections::BTreeMap, ops::Add, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, Amount, Consistency, DataRequest, Element, Error, KeyRange, Kind, NamespaceId,
    NamespaceName, Op, Outcome, Quota, QuotaLimit, TypedAction, parts, planted_bug,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard},
    time::Instant,
};

use super::{Serving, storage};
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

impl Growth {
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
pub(super) struct Reserved<'a> {
    reservations: &'a QuotaReservations,
    id: NamespaceId,
    growth: Growth,
}

/// The turn of a write under way: beside others, or alone.
pub(super) type WriteTurn = (Option<OwnedRwLockReadGuard<()>>, Option<OwnedRwLockWriteGuard<()>>);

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
        let rest =
            all.remove(&self.id).unwrap_or_default() + Growth { bytes: -self.growth.bytes, keys: -self.growth.keys };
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
) -> Result<(Reserved<'a>, WriteTurn), Error> {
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
    if let Ok(reserved) = serving.reservations.reserve(record.id, quota, most, stored) {
        planted_bug!(
            cluster,
            SpaceNotReserved,
            return Ok((
                Reserved { reservations: &serving.reservations, id: record.id, growth: Growth::default() },
                turn
            ))
        );
        return Ok((reserved, turn));
    }
    let mut values = replaced.iter().filter(|read| !matches!(read, Replaced::Lifetime(_) | Replaced::Receipt(..)));
    if values.next().is_some_and(|first| values.any(|other| other != first)) {
        drop(turn);
        turn = (None, Some(writes.write_owned().await));
    }
    let mut sizes = Vec::with_capacity(replaced.len());
    for (at, read) in replaced.iter().enumerate() {
        sizes.push(match replaced[..at].iter().position(|earlier| earlier == read) {
            Some(earlier) => sizes[earlier],
            None => size(cluster, record, &request.namespace, read.clone(), deadline).await?,
        });
    }
    let mut sizes = sizes.into_iter();
    let exact = growth(&request.op, &mut |_| sizes.next().flatten());
    let reserve = |hidden| serving.reservations.reserve(record.id, quota, exact, || stored().without(hidden));
    let mut reserved = reserve(storage::hidden(serving, record, false).await?);
    if matches!(reserved, Err(QuotaLimit::Keys(_))) && meter.has_new_receipts.swap(false, Relaxed) {
        reserved = reserve(storage::hidden(serving, record, true).await?);
    }
    reserved
        .map(|reserved| (reserved, turn))
        .map_err(|quota| Error::QuotaExceeded { namespace: request.namespace.clone(), quota })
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
            repeats = size(cluster, record, &request.namespace, receipt, deadline).await?.is_some();
            if !repeats {
                break;
            }
        }
    }
    Ok(repeats)
}

/// Returns the size of a replaced value, if it exists.
async fn size(
    cluster: &Cluster,
    record: &NamespaceRecord,
    name: &NamespaceName,
    replaced: Replaced,
    deadline: Instant,
) -> Result<Option<usize>, Error> {
    let action = match replaced {
        Replaced::Key(key) => Action::get(key),
        Replaced::Element(element) => Action::Typed(TypedAction::Get(element)),
        Replaced::Receipt(element, id) => Action::Typed(TypedAction::Receipt(element, id)),
        Replaced::Lifetime(key) => return Ok(has_lifetime(cluster, record, name, key, deadline).await?.then_some(0)),
    };
    Ok(match read_latest(cluster, record, name, action, deadline).await? {
        Some(ActionResult::Read { entries, .. }) => entries.first().map(|entry| entry.value.len()),
        _ => None,
    })
}

/// Returns whether a typed value has a lifetime. Each of its elements tells that.
async fn has_lifetime(
    cluster: &Cluster,
    record: &NamespaceRecord,
    name: &NamespaceName,
    key: Bytes,
    deadline: Instant,
) -> Result<bool, Error> {
    for kind in Kind::ALL {
        let first = TypedAction::List { from: Element { key: key.clone(), kind, name: Bytes::new() }, limit: 1 };
        match read_latest(cluster, record, name, Action::Typed(first), deadline).await {
            Ok(Some(ActionResult::Read { entries, attributes, .. })) if !entries.is_empty() => {
                return Ok(attributes.iter().any(|(_, known)| known.expiry.is_some()));
            }
            Ok(_) | Err(Error::WrongType { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Runs one read. It also lets this replica catch up with earlier deletes.
async fn read_latest(
    cluster: &Cluster,
    record: &NamespaceRecord,
    name: &NamespaceName,
    read: Action,
    deadline: Instant,
) -> Result<Option<ActionResult>, Error> {
    let request = DataRequest {
        consistency: Consistency::Linearizable,
        ..DataRequest::new(name.clone(), Op::Batch { actions: vec![read] })
    };
    Ok(match engines::call(cluster, record, request.into(), deadline).await?.outcome {
        Outcome::Batch(mut result) => result.results.pop(),
        _ => None,
    })
}

/// A value that a write replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    taken: Vec<Replaced>,
}

impl Old<'_> {
    /// Returns the size that a write frees. A second write of a key must not count it again.
    fn take(&mut self, value: Replaced) -> Option<usize> {
        let size = (self.size)(value.clone()).filter(|_| !self.taken.contains(&value))?;
        self.taken.push(value);
        Some(size)
    }

    /// Returns the greater growth of two parts. Only one of them runs, so each can free the same space.
    fn either(&mut self, then: &[Action], otherwise: &[Action]) -> Growth {
        let earlier = self.taken.len();
        let first = of_actions(then, self);
        let taken_by_first = self.taken.split_off(earlier);
        let second = of_actions(otherwise, self);
        self.taken.extend(taken_by_first);
        first.max(second)
    }
}

/// Returns the greatest growth that an operation can cause.
fn growth(op: &Op, size: &mut dyn FnMut(Replaced) -> Option<usize>) -> Growth {
    let old = &mut Old { size, taken: Vec::new() };
    match op {
        // A write that frees space may be refused, so it pays for no other.
        Op::Replay(replay) => replay.writes.iter().fold(Growth::default(), |sum, write| {
            sum + of_actions(&write.intent.changes, old).max(Growth::default())
        }),
        op => of_actions(&op.as_batch(), old),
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
    use duet_proto::Lifetime;

    use super::*;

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
