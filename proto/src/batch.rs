//! Batches: several reads and changes in one request, and the lifetimes of values.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Attributes, Check, Compare, Element, Entry, Error, Expect, Expiry, KeyRange, Kind, Record, Resource, Stamp,
    TypedAction,
    bounded::list,
    limits,
    op::{MANY, check, check_key},
};

/// The id of a lease: a number that its holder has chosen at random.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeaseId(pub u64);

impl std::fmt::Display for LeaseId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseInfo {
    /// The lease.
    pub id: LeaseId,
    /// Its full time, in milliseconds.
    pub ttl_ms: u64,
    /// When it was granted or renewed last, in milliseconds since 1970. A new leader gives each lease
    /// its full time again, without a new time here.
    pub renewed_ms: u64,
    /// Its keys, if the request asks for them.
    pub keys: Vec<Bytes>,
}

impl LeaseInfo {
    /// Returns what values with a deadline show of leases, ordered by id. With an `id`, only that one,
    /// with its keys. Eventual namespaces know nothing else of a lease.
    pub fn of_values<'a>(
        values: impl IntoIterator<Item = (&'a Bytes, Expiry)>,
        id: Option<LeaseId>,
    ) -> Vec<LeaseInfo> {
        let mut leases = BTreeMap::<LeaseId, LeaseInfo>::new();
        for (key, expiry) in values {
            let Expiry::Renewable { at_ms, lease, ttl_ms } = expiry else { continue };
            if id.is_some_and(|id| id != lease) {
                continue;
            }
            let new = || LeaseInfo { id: lease, ttl_ms, renewed_ms: 0, keys: Vec::new() };
            let info = leases.entry(lease).or_insert_with(new);
            info.renewed_ms = info.renewed_ms.max(at_ms.saturating_sub(ttl_ms));
            if id.is_some() {
                info.keys.push(key.clone());
            }
        }
        leases.into_values().collect()
    }
}

/// The time after which a value is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lifetime {
    /// The value stays until it is replaced or deleted.
    #[default]
    Unlimited,
    /// The value is deleted this many milliseconds after it was written.
    Millis(u64),
    /// The value is deleted with a lease. For strong namespaces.
    Lease(LeaseId),
    /// The value is deleted this long after it was written, unless the holder of a lease writes it
    /// again. For eventual namespaces, where the members know nothing else of a lease.
    Renewable {
        /// The lease.
        lease: LeaseId,
        /// The time in milliseconds.
        ttl_ms: u64,
    },
}

/// The history of a strong namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// How long earlier values are kept.
    pub keep: Retention,
    /// The history up to this revision is deleted at once.
    pub compact_to: u64,
}

/// How long a strong namespace keeps earlier values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retention {
    /// The changes of this time, in milliseconds.
    Millis(u64),
    /// The changes of this many revisions.
    Revisions(u64),
}

/// An action of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Reads the entries of a range, as the actions before it have left them.
    Read {
        /// The keys.
        range: KeyRange,
        /// The greatest number of entries. With 0, the batch fails unless all fit.
        limit: u32,
        /// Whether to return only keys and versions, without values.
        keys_only: bool,
    },
    /// Writes a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// When the value is deleted again.
        lifetime: Lifetime,
    },
    /// Changes only the value of a key, or only its lifetime. Without the key, the batch fails. For
    /// strong namespaces.
    Update {
        /// The key.
        key: Bytes,
        /// The new value, or `None` to keep it.
        value: Option<Bytes>,
        /// The new lifetime, or `None` to keep it.
        lifetime: Option<Lifetime>,
    },
    /// Deletes the keys of a range, including those of typed values.
    Delete {
        /// The keys.
        range: KeyRange,
        /// The greatest number of keys, up to [`limits::DELETED_KEYS`]. With 0, the batch fails if there
        /// are more than that. A higher number also lets the delete end after [`limits::RANGE_BYTES`].
        limit: u32,
    },
    /// Compares keys, and then runs one of the two parts that follow this action. For strong
    /// namespaces. The parts are in the same list, so that no request can be nested deeply enough
    /// to exhaust the stack of its reader.
    If {
        /// The conditions.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        conditions: Vec<Condition>,
        /// Whether the conditions are about the state before the batch. Otherwise, they see the changes of
        /// earlier actions.
        at_start: bool,
        /// The number of following actions that run only if all conditions hold.
        then: u32,
        /// The number of actions after those that run only if a condition fails.
        otherwise: u32,
    },
    /// Reads or changes a counter, a set or a map.
    Typed(TypedAction),
    /// Ends the batch with [`Error::Aborted`], and undoes the actions before it. It belongs into a part of an `If`. For
    /// strong namespaces.
    Abort {
        /// A number that the error repeats, so that the sender knows which abort was reached.
        reason: u32,
    },
}

/// A condition of a batch. For a range of several keys, it must hold for each one that exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The keys, at most [`limits::DELETED_KEYS`].
    pub range: KeyRange,
    /// The property that is compared.
    pub test: Test,
}

/// A comparison of a key. The numbers of a key that does not exist are 0, and no comparison of its value
/// holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Test {
    /// Compares the state.
    State(Expect),
    /// Compares the value.
    Value(Comparison, Bytes),
    /// Compares the revision in which the key was created. This and the next two need a history.
    Created(Comparison, u64),
    /// Compares the revision of the last write.
    Changed(Comparison, u64),
    /// Compares the number of writes since the key was created.
    Writes(Comparison, u64),
    /// Compares the lease; 0 without one.
    Lease(Comparison, u64),
    /// Checks the element of this type and name. The range must be a single key.
    Element(Kind, Bytes, Check),
}

/// The expected order of the present property and the one in the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// They are equal.
    Equal,
    /// The present one is greater.
    Greater,
    /// The present one is less.
    Less,
    /// They are not equal.
    NotEqual,
}

impl Comparison {
    /// Returns whether the present property compares with the other one as expected.
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, present: &T, other: &T) -> bool {
        match self {
            Comparison::Equal => present == other,
            Comparison::Greater => present > other,
            Comparison::Less => present < other,
            Comparison::NotEqual => present != other,
        }
    }
}

impl Condition {
    /// Returns a condition on an element of a typed value.
    #[must_use]
    pub fn on(Element { key, kind, name }: Element, check: Check) -> Condition {
        Condition { range: KeyRange::key(key), test: Test::Element(kind, name, check) }
    }
}

impl From<Compare> for Condition {
    fn from(Compare { key, expect }: Compare) -> Condition {
        Condition { range: KeyRange::key(key), test: Test::State(expect) }
    }
}

/// The result of an action that ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActionResult {
    /// Of a `Read`.
    Read {
        /// The entries, ordered by key.
        entries: Vec<Entry>,
        /// The attributes of those entries that have some, by the position in the list.
        attributes: Vec<(u32, Attributes)>,
        /// Whether the range has more entries.
        more: bool,
        /// The number of all entries in the range, if the request asks for it.
        total: Option<u64>,
    },
    /// Of a `Put` or `Update`.
    Put,
    /// Of a `Delete`.
    Deleted {
        /// The number of deleted keys.
        keys: u32,
        /// Whether the range may have more keys.
        more: bool,
    },
    /// Of an `If`. The results of the part that ran follow.
    If {
        /// Whether all conditions held.
        held: bool,
    },
}

/// The result of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchResult {
    /// The version of the values that were written; in an eventual namespace, the highest one.
    /// Without changes, the version of the namespace when it was read.
    pub stamp: Stamp,
    /// In a strong namespace, the revision after the batch.
    pub revision: u64,
    /// In a namespace with a history, the first revision as of which clients can read.
    pub compacted: u64,
    /// The results of the actions that ran, in order.
    pub results: Vec<ActionResult>,
}

impl ActionResult {
    /// Returns the result of a `Read` that has found these records. `keys_only` leaves out the values.
    #[must_use]
    pub fn read(found: Vec<(Bytes, Record)>, more: bool, keys_only: bool) -> ActionResult {
        let mut entries = Vec::with_capacity(found.len());
        let mut attributes = Vec::new();
        for (key, record) in found {
            let known = record.body.attributes();
            if known != Attributes::default() {
                attributes.push((entries.len() as u32, known));
            }
            let value = record.live().filter(|_| !keys_only).cloned().unwrap_or_default();
            entries.push(Entry { key, stamp: record.stamp, value });
        }
        ActionResult::Read { entries, attributes, more, total: None }
    }
}

impl Action {
    /// Returns an action that reads one key.
    #[must_use]
    pub fn get(key: Bytes) -> Action {
        Action::Read { range: KeyRange::key(key), limit: 1, keys_only: false }
    }

    /// Returns whether the action can change something.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Action::Put { .. } | Action::Update { .. } | Action::Delete { .. } => true,
            Action::Read { .. } | Action::If { .. } | Action::Abort { .. } => false,
            Action::Typed(action) => action.is_write(),
        }
    }

    /// Returns the TTL that the action gives, in milliseconds.
    pub fn ttl_ms_mut(&mut self) -> Option<&mut u64> {
        match self {
            Action::Put { lifetime: Lifetime::Millis(ms), .. }
            | Action::Update { lifetime: Some(Lifetime::Millis(ms)), .. }
            | Action::Typed(TypedAction::Expire { after_ms: Some(ms), .. }) => Some(ms),
            _ => None,
        }
    }

    /// Returns whether the action only reads.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self, Action::Read { .. } | Action::Typed(_)) && !self.is_write()
    }

    /// Returns the size of the key and the value that the action writes, in bytes.
    pub(crate) fn written_bytes(&self) -> usize {
        match self {
            Action::Put { key, value, .. } | Action::Update { key, value: Some(value), .. } => {
                key.len() + value.len()
            }
            Action::Typed(TypedAction::Put(element, value) | TypedAction::Restore(element, value)) => {
                element.key.len() + element.name.len() + value.len()
            }
            Action::Typed(TypedAction::Add(Element { key, name, .. }, _)) => key.len() + name.len(),
            Action::Typed(TypedAction::AddOnce { element, id, .. }) => {
                element.key.len() + element.name.len() + id.len()
            }
            _ => 0,
        }
    }

    /// Returns the keys that the action certainly needs. A range may need more.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (key, conditions): (_, &[Condition]) = match self {
            Action::Read { range, .. } | Action::Delete { range, .. } => (range.only_key(), &[]),
            Action::Put { key, .. } | Action::Update { key, .. } => (Some(key), &[]),
            Action::If { conditions, .. } => (None, conditions),
            Action::Typed(action) => (Some(action.key()), &[]),
            Action::Abort { .. } => (None, &[]),
        };
        key.into_iter().chain(conditions.iter().filter_map(|condition| condition.range.only_key()))
    }
}

/// The parts of an `If` in the list of actions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts<'a> {
    /// The actions if the comparisons hold.
    pub then: &'a [Action],
    /// The actions if a comparison fails.
    pub otherwise: &'a [Action],
    /// The actions after both parts.
    pub after: &'a [Action],
}

/// Splits the actions that follow an `If`. Returns `None` if there are too few.
#[must_use]
pub fn parts(actions: &[Action], then: u32, otherwise: u32) -> Option<Parts<'_>> {
    let (then, rest) = actions.split_at_checked(then as usize)?;
    let (otherwise, after) = rest.split_at_checked(otherwise as usize)?;
    Some(Parts { then, otherwise, after })
}

/// How deeply `If` can be nested.
const DEPTH: usize = 16;

/// Checks a batch against the limits.
pub(crate) fn validate(actions: &[Action], value_max: usize) -> Result<(), Error> {
    let conditions = |action: &Action| if let Action::If { conditions, .. } = action { conditions.len() } else { 0 };
    let count = actions.len() + actions.iter().map(conditions).sum::<usize>();
    check(Resource::TransactionOps, count, limits::TXN_OPS)?;
    let mut bytes = 0;
    for action in actions {
        bytes += action.keys().map(Bytes::len).sum::<usize>();
        match action {
            Action::Read { range, .. } | Action::Delete { range, .. } => range.validate()?,
            Action::Put { key, value, lifetime } => {
                check_key(key)?;
                check(Resource::Value, value.len(), value_max)?;
                bytes += value.len();
                check_lifetime(lifetime)?;
            }
            Action::Update { key, value, lifetime } => {
                check_key(key)?;
                check(Resource::Value, value.as_ref().map_or(0, Bytes::len), value_max)?;
                bytes += value.as_ref().map_or(0, Bytes::len);
                lifetime.iter().try_for_each(check_lifetime)?;
            }
            Action::Typed(action) => bytes += action.validate(value_max)?,
            Action::Abort { .. } => {}
            Action::If { conditions, .. } => {
                for Condition { range, test } in conditions {
                    range.only_key().map_or_else(|| range.validate(), check_key)?;
                    if let Test::Element(kind, name, _) = test {
                        let key = range.only_key().cloned().unwrap_or_default();
                        Element { key, kind: *kind, name: name.clone() }.validate()?;
                        bytes += name.len();
                    }
                    if let Test::Value(_, value) | Test::Element(_, _, Check::Is(value)) = test {
                        check(Resource::Value, value.len(), value_max)?;
                        bytes += value.len();
                    }
                }
            }
        }
    }
    // A single value may be larger than a transaction with several.
    check(Resource::TransactionBytes, bytes, limits::TXN_BYTES.max(value_max + limits::KEY_MAX))?;
    nests(actions, 0)
}

fn check_lifetime(lifetime: &Lifetime) -> Result<(), Error> {
    match lifetime {
        Lifetime::Millis(ms) | Lifetime::Renewable { ttl_ms: ms, .. } => check_lifetime_ms(*ms),
        Lifetime::Unlimited | Lifetime::Lease(_) => Ok(()),
    }
}

pub(crate) fn check_lifetime_ms(ms: u64) -> Result<(), Error> {
    if (1..=limits::LIFETIME_MS).contains(&ms) {
        return Ok(());
    }
    Err(Error::InvalidRequest { why: "the TTL of a value must be from 1 millisecond to 100 years".into() })
}

fn nests(mut actions: &[Action], depth: usize) -> Result<(), Error> {
    while let Some((first, rest)) = actions.split_first() {
        actions = rest;
        if let Action::If { then, otherwise, .. } = first {
            let parts = parts(rest, *then, *otherwise).filter(|_| depth < DEPTH).ok_or_else(|| {
                let why = format!("a condition names more actions than follow, or is nested more than {DEPTH} times");
                Error::InvalidRequest { why }
            })?;
            nests(parts.then, depth + 1)?;
            nests(parts.otherwise, depth + 1)?;
            actions = parts.after;
        }
    }
    Ok(())
}

/// The records that a batch has read from ranges so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchWork {
    keys: usize,
    bytes: usize,
}

impl BatchWork {
    /// Counts more records.
    ///
    /// # Errors
    /// [`Error::TooLarge`] beyond [`limits::BATCH_KEYS`] or [`limits::BATCH_BYTES`].
    pub fn add(&mut self, found: &[(Bytes, Record)]) -> Result<(), Error> {
        self.keys += found.len();
        self.bytes +=
            found.iter().map(|(key, record)| key.len() + record.live().map_or(0, Bytes::len)).sum::<usize>();
        let (what, size, limit) = match *self {
            BatchWork { keys, .. } if keys > limits::BATCH_KEYS => {
                (Resource::TransactionOps, keys, limits::BATCH_KEYS)
            }
            BatchWork { bytes, .. } if bytes > limits::BATCH_BYTES => {
                (Resource::TransactionBytes, bytes, limits::BATCH_BYTES)
            }
            _ => return Ok(()),
        };
        Err(Error::TooLarge { what, size: size as u64, limit: limit as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn when(then: u32, otherwise: u32) -> Action {
        Action::If { conditions: vec![], at_start: false, then, otherwise }
    }

    #[test]
    fn conditions_are_nested_within_the_list() {
        let get = || Action::get("k".into());
        assert_eq!(validate(&[when(2, 1), when(1, 0), get(), get(), get()], 10), Ok(()));
        for wrong in [vec![when(1, 0)], vec![when(2, 0), when(2, 0), get()], vec![when(u32::MAX, u32::MAX), get()]] {
            assert!(matches!(validate(&wrong, 10), Err(Error::InvalidRequest { .. })), "{wrong:?}");
        }
        let nested = |depth: u32| (0..depth).rev().map(|inner| when(inner, 0)).collect::<Vec<_>>();
        assert_eq!(validate(&nested(DEPTH as u32), 10), Ok(()));
        assert!(matches!(validate(&nested(DEPTH as u32 + 1), 10), Err(Error::InvalidRequest { .. })));
    }

    #[test]
    fn a_lifetime_has_limits() {
        let put = |ms| Action::Put { key: "k".into(), value: "v".into(), lifetime: Lifetime::Millis(ms) };
        assert_eq!(validate(&[put(1), put(limits::LIFETIME_MS)], 10), Ok(()));
        assert!(validate(&[put(0)], 10).is_err() && validate(&[put(u64::MAX)], 10).is_err());
    }
}
