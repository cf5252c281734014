//! Operations on the data of a namespace, and their limits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Action, ConflictId, ConflictScan, Epoch, Error, IntoBytes, ItemScan, KeyScan, LeaseId, Lifetime, Resource, Stamp,
    TypedAction, Watch, batch, bounded::list, deferred::Replay, limits, next_key, row,
};

/// The longest list in a request. A frame with a longer one is malformed. For shorter ones,
/// [`Op::validate`] names the limit.
pub(crate) const MANY: usize = 2 * limits::TXN_OPS;

/// An operation on a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Returns the value of a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Returns a page of entries, ordered by key.
    Scan {
        /// The keys.
        range: KeyRange,
        /// The limits for the page.
        limit: ScanLimit,
        /// The end of the previous page.
        cursor: Option<Cursor>,
    },
    /// Changes one key.
    Write {
        /// The change.
        mutation: Mutation,
    },
    /// Changes one key if it has the expected state. For strong namespaces.
    CompareAndSet {
        /// The expected state.
        expect: Expect,
        /// The change.
        mutation: Mutation,
    },
    /// Compares keys, and then makes one of two lists of changes, in one step. For strong
    /// namespaces.
    Transaction {
        /// The comparisons. `then` runs if all of them hold.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        compares: Vec<Compare>,
        /// The changes if all comparisons hold. They may change each key only once.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        then: Vec<Mutation>,
        /// The changes if a comparison fails. They may change each key only once.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        otherwise: Vec<Mutation>,
        /// The keys to read after the changes.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        reads: Vec<Bytes>,
    },
    /// Reads and changes several keys in one step.
    Batch {
        /// The actions, in order.
        #[serde(deserialize_with = "list::<_, _, MANY>")]
        actions: Vec<Action>,
    },
    /// Waits for changes.
    Watch(Box<Watch>),
    /// Grants, renews or revokes a lease. For strong namespaces.
    Lease {
        /// The lease.
        id: LeaseId,
        /// The change.
        change: LeaseChange,
    },
    /// Returns the entries of a range as of a revision, ordered by key. For strong namespaces with a
    /// history.
    Past {
        /// The keys.
        range: KeyRange,
        /// The limits of a page.
        limit: ScanLimit,
        /// The revision.
        revision: u64,
        /// Whether to count all entries of the range.
        count: bool,
    },
    /// Returns leases. For strong namespaces.
    Leases {
        /// The only lease to return, with its keys. `None` for all, without them.
        id: Option<LeaseId>,
    },
    /// Lets nobody read as of earlier revisions than this one. For strong namespaces with a history, and for the
    /// role admin.
    Compact {
        /// The revision.
        revision: u64,
    },
    /// Returns a page of the elements of counters, sets and maps.
    Items(Box<ItemScan>),
    /// Waits for changes, including those of typed values.
    WatchAll(Box<Watch>),
    /// Returns a page of conflicts.
    Conflicts(Box<ConflictScan>),
    /// Removes a conflict from the list.
    Dismiss {
        /// Its key, to which the client needs the right to write.
        key: Bytes,
        /// The conflict.
        id: ConflictId,
    },
    /// Returns an empty batch with the revision that was the latest one at a time. For strong namespaces with a history.
    ///
    RevisionAt {
        /// The time, in milliseconds since 1970.
        time_ms: u64,
    },
    /// Runs deferred writes, and returns the value of their mark. Only nodes may send it.
    Replay(Box<Replay>),
    /// Returns a page of a list of keys, or its count.
    List(Box<KeyScan>),
}

/// The change of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// Creates the lease, or gives it another time.
    Grant {
        /// The time after which it ends unless it is renewed, in milliseconds.
        ttl_ms: u64,
    },
    /// Gives the lease its full time again.
    Renew,
    /// Ends the lease, and deletes its values.
    Revoke,
    /// Creates the lease. It must not exist.
    Create {
        /// The time after which it ends unless it is renewed, in milliseconds.
        ttl_ms: u64,
    },
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mutation {
    /// The key.
    pub key: Bytes,
    /// The change.
    pub change: Change,
}

/// The change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Writes a value.
    Put(Bytes),
    /// Deletes the key, also if it has a typed value. This succeeds if the key does not exist.
    Delete,
}

impl Change {
    /// Returns a change that writes a value.
    pub fn put(value: impl IntoBytes) -> Change {
        Change::Put(value.into_bytes())
    }
}

/// The expected state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Expect {
    /// The key has exactly this version.
    Stamp(Stamp),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
}

/// Expects the version that an earlier read has found, or no value if there was none.
impl From<Option<Stamp>> for Expect {
    fn from(found: Option<Stamp>) -> Expect {
        found.map_or(Expect::Absent, Expect::Stamp)
    }
}

/// A comparison in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: Bytes,
    /// The expected state.
    pub expect: Expect,
}

/// A range of keys, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key. If it is empty, the range starts with the first key of the namespace.
    pub start: Bytes,
    /// The first key after the range. `None` means that the range has no end.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange::default()
    }

    /// Returns the range of all keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl IntoBytes) -> KeyRange {
        let start = prefix.into_bytes();
        // To get the first key after the range, increment the last byte that is not 0xff, and cut
        // the rest.
        let end = start.iter().rposition(|b| *b != 0xff).map(|at| {
            let mut end = start[..=at].to_vec();
            end[at] += 1;
            end.into()
        });
        KeyRange { start, end }
    }

    /// Returns the range of a single key.
    #[must_use]
    pub fn key(key: impl IntoBytes) -> KeyRange {
        let start = key.into_bytes();
        let end = Some(next_key(&start));
        KeyRange { start, end }
    }

    /// Returns the key if this is the range of a single one.
    #[must_use]
    pub fn only_key(&self) -> Option<&Bytes> {
        let end = self.end.as_ref()?;
        (end.len() == self.start.len() + 1 && end.ends_with(&[0]) && end.starts_with(&self.start))
            .then_some(&self.start)
    }

    /// Checks the bounds against the limits.
    ///
    /// # Errors
    /// [`Error::TooLarge`], or [`Error::InvalidRequest`] for a reserved key.
    pub fn validate(&self) -> Result<(), Error> {
        check(Resource::Key, self.start.len(), limits::KEY_MAX)?;
        self.only_key().map_or(Ok(()), check_unreserved)?;
        // The end may be the first key after one of the greatest length.
        check(Resource::Key, self.end.as_ref().map_or(0, Bytes::len), limits::KEY_MAX + 1)
    }

    /// Returns whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }
}

/// The limits for one page of a scan. One entry always fits, whatever its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanLimit {
    /// The number of entries, up to [`limits::SCAN_ENTRIES`].
    pub entries: u32,
    /// The size of keys and values in bytes, up to [`limits::SCAN_BYTES`].
    pub bytes: u32,
    /// Whether to return only keys and versions, without values.
    pub keys_only: bool,
}

impl ScanLimit {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        check(Resource::ScanEntries, self.entries as usize, limits::SCAN_ENTRIES as usize)?;
        check(Resource::ScanBytes, self.bytes as usize, limits::SCAN_BYTES as usize)?;
        if self.entries == 0 {
            return Err(Error::InvalidRequest { why: "a scan must ask for at least 1 entry".into() });
        }
        Ok(())
    }
}

impl Default for ScanLimit {
    fn default() -> Self {
        ScanLimit { entries: limits::SCAN_ENTRIES, bytes: limits::SCAN_BYTES, keys_only: false }
    }
}

/// The end of a page of a scan, from which the next page continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The epoch of the page. In another epoch, the cursor gives `EpochChanged`, and a new scan can
    /// start after `last`.
    pub epoch: Epoch,
    /// The last key of the page.
    pub last: Bytes,
}

impl Op {
    /// Returns the keys that the operation reads or changes, but none for a scan. A key may appear
    /// twice.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (key, compares, then, otherwise, reads): (_, &[Compare], &[Mutation], &[Mutation], &[Bytes]) = match self
        {
            Op::Get { key } | Op::Dismiss { key, .. } => (Some(key), &[], &[], &[], &[]),
            Op::Write { mutation } | Op::CompareAndSet { mutation, .. } => (Some(&mutation.key), &[], &[], &[], &[]),
            Op::Transaction { compares, then, otherwise, reads } => (None, compares, then, otherwise, reads),
            Op::Scan { .. }
            | Op::Past { .. }
            | Op::RevisionAt { .. }
            | Op::Batch { .. }
            | Op::Items(_)
            | Op::List(_)
            | Op::Watch(_)
            | Op::WatchAll(_)
            | Op::Lease { .. }
            | Op::Leases { .. }
            | Op::Conflicts(_)
            | Op::Replay(_)
            | Op::Compact { .. } => (None, &[], &[], &[], &[]),
        };
        let compared = compares.iter().map(|compare| &compare.key);
        let changed = then.iter().chain(otherwise).map(|mutation| &mutation.key);
        let acted = self.actions().iter().chain(self.replayed()).flat_map(Action::keys);
        key.into_iter().chain(compared).chain(changed).chain(reads).chain(acted)
    }

    /// Returns the actions of a batch, and none for other operations.
    #[must_use]
    pub fn actions(&self) -> &[Action] {
        if let Op::Batch { actions } = self { actions } else { &[] }
    }

    /// Returns the changes of a replay, and none for other operations.
    fn replayed(&self) -> impl Iterator<Item = &Action> {
        if let Op::Replay(replay) = self { Some(replay.changes()) } else { None }.into_iter().flatten()
    }

    /// Returns whether the operation returns data that it does not write itself.
    #[must_use]
    pub fn has_reads(&self) -> bool {
        !self.is_write() || self.actions().iter().any(Action::is_read)
    }

    /// Returns the actions on typed values.
    pub fn typed_actions(&self) -> impl Iterator<Item = &TypedAction> {
        self.actions()
            .iter()
            .filter_map(|action| if let Action::Typed(action) = action { Some(action) } else { None })
    }

    /// Returns the request for changes, if this is one.
    #[must_use]
    pub fn watch(&self) -> Option<&Watch> {
        if let Op::Watch(watch) | Op::WatchAll(watch) = self { Some(watch) } else { None }
    }

    /// Returns whether the operation asks only for the number of keys or elements.
    #[must_use]
    pub fn is_count(&self) -> bool {
        matches!(self, Op::List(scan) if scan.count_only) || matches!(self, Op::Items(scan) if scan.count_only)
    }

    /// Returns the size of the keys and values that the operation may write, in bytes.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        match self {
            Op::Write { mutation } | Op::CompareAndSet { mutation, .. } => mutation.bytes(),
            Op::Transaction { then, otherwise, .. } => then.iter().chain(otherwise).map(Mutation::bytes).sum(),
            op => op.actions().iter().chain(op.replayed()).map(Action::written_bytes).sum(),
        }
    }

    /// Returns whether the operation can change something.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Op::Get { .. }
            | Op::Scan { .. }
            | Op::Past { .. }
            | Op::RevisionAt { .. }
            | Op::Leases { .. }
            | Op::Items(_)
            | Op::List(_)
            | Op::Watch(_)
            | Op::WatchAll(_)
            | Op::Conflicts(_) => false,
            Op::Batch { actions } => actions.iter().any(Action::is_write),
            Op::Replay(replay) => !replay.writes.is_empty(),
            Op::Write { .. }
            | Op::CompareAndSet { .. }
            | Op::Transaction { .. }
            | Op::Lease { .. }
            | Op::Dismiss { .. }
            | Op::Compact { .. } => true,
        }
    }

    /// Returns whether the operation writes a value that ends after some time.
    #[must_use]
    pub fn has_lifetime(&self) -> bool {
        let ends = |lifetime: &Lifetime| matches!(lifetime, Lifetime::Millis(_) | Lifetime::Renewable { .. });
        self.actions().iter().chain(self.replayed()).any(|action| match action {
            Action::Put { lifetime, .. } => ends(lifetime),
            Action::Update { lifetime, .. } => lifetime.as_ref().is_some_and(ends),
            Action::Typed(action) => {
                matches!(action, TypedAction::Expire { after_ms: Some(_), .. } | TypedAction::AddOnce { .. })
            }
            Action::Read { .. } | Action::Delete { .. } | Action::If { .. } | Action::Abort { .. } => false,
        })
    }

    /// Returns whether the operation writes one key without reading, so that a second copy writes the same.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match self {
            Op::Write { .. } => true,
            Op::Batch { actions } => matches!(&actions[..], [Action::Put { .. }]),
            _ => false,
        }
    }

    /// Returns whether a second copy of the write changes nothing, in any epoch and on any member.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        let adds_once = |action: &Action| matches!(action, Action::Typed(TypedAction::AddOnce { .. }));
        let is_harmless = |action: &Action| {
            !action.is_write() || matches!(action, Action::Typed(TypedAction::Expire { renew: false, .. }))
        };
        matches!(self, Op::Dismiss { .. } | Op::Replay(_))
            || self.actions().iter().any(adds_once)
                && self.actions().iter().all(|action| adds_once(action) || is_harmless(action))
                && !self.is_conditional()
    }

    /// Returns whether the operation changes the TTL of one plain key, and nothing else. Both modes support that.
    #[must_use]
    pub fn changes_only_ttl(&self) -> bool {
        matches!(self.actions(), [Action::Update { value: None, lifetime: Some(_), .. }])
    }

    /// Returns whether the operation compares before it writes. Only strong namespaces support
    /// that.
    #[must_use]
    pub fn is_conditional(&self) -> bool {
        match self {
            Op::CompareAndSet { .. } | Op::Transaction { .. } | Op::Compact { .. } => true,
            Op::Batch { .. } if self.changes_only_ttl() => false,
            Op::Batch { actions } => actions
                .iter()
                .any(|action| matches!(action, Action::If { .. } | Action::Update { .. } | Action::Abort { .. })),
            Op::Get { .. }
            | Op::Scan { .. }
            | Op::Past { .. }
            | Op::RevisionAt { .. }
            | Op::Write { .. }
            | Op::Items(_)
            | Op::List(_)
            | Op::Watch(_)
            | Op::WatchAll(_)
            | Op::Lease { .. }
            | Op::Leases { .. }
            | Op::Conflicts(_)
            | Op::Replay(_)
            | Op::Dismiss { .. } => false,
        }
    }

    /// Checks keys, values and counts against the limits. `value_max` is the configured limit for
    /// values.
    ///
    /// # Errors
    /// [`Error::TooLarge`] with the limit, or [`Error::InvalidRequest`].
    pub fn validate(&self, value_max: usize) -> Result<(), Error> {
        match self {
            Op::Get { key } | Op::Dismiss { key, .. } => check_key(key),
            Op::Conflicts(scan) => scan.range.validate(),
            Op::Scan { range, limit, cursor } => {
                check(Resource::Key, range.start.len(), limits::KEY_MAX)?;
                check(Resource::Key, range.end.as_ref().map_or(0, Bytes::len), limits::KEY_MAX)?;
                check(Resource::Key, cursor.as_ref().map_or(0, |c| c.last.len()), limits::KEY_MAX)?;
                limit.validate()
            }
            Op::Items(scan) => scan.validate(),
            Op::List(scan) => scan.validate(),
            Op::Write { mutation } | Op::CompareAndSet { mutation, .. } => mutation.validate(value_max),
            Op::Transaction { compares, then, otherwise, reads } => {
                let ops = compares.len() + then.len() + otherwise.len() + reads.len();
                check(Resource::TransactionOps, ops, limits::TXN_OPS)?;
                compares.iter().map(|c| &c.key).chain(reads).try_for_each(check_key)?;
                for list in [then, otherwise] {
                    list.iter().try_for_each(|m| m.validate(value_max))?;
                    let mut keys: Vec<_> = list.iter().map(|m| &m.key).collect();
                    keys.sort_unstable();
                    if keys.windows(2).any(|w| w[0] == w[1]) {
                        return Err(Error::InvalidRequest {
                            why: "a transaction can change each key only once".into(),
                        });
                    }
                }
                let bytes = compares.iter().map(|c| c.key.len()).chain(reads.iter().map(Bytes::len)).sum::<usize>()
                    + then.iter().chain(otherwise).map(Mutation::bytes).sum::<usize>();
                check(Resource::TransactionBytes, bytes, limits::TXN_BYTES)
            }
            Op::Batch { actions } => batch::validate(actions, value_max),
            Op::Watch(watch) | Op::WatchAll(watch) => watch.range.validate(),
            Op::Past { range, .. } => range.validate(),
            Op::Lease { change: LeaseChange::Grant { ttl_ms } | LeaseChange::Create { ttl_ms }, .. } => {
                if (limits::LEASE_MIN_MS..=limits::LEASE_MS).contains(ttl_ms) {
                    return Ok(());
                }
                Err(Error::InvalidRequest { why: "the time of a lease must be from 1 second to 285 years".into() })
            }
            // Its node has checked each write.
            Op::Replay(_) => Ok(()),
            Op::Lease { .. } | Op::Leases { .. } | Op::Compact { .. } | Op::RevisionAt { .. } => Ok(()),
        }
    }
}

impl Mutation {
    /// Returns a change that writes a value.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Mutation {
        Mutation { key: key.into(), change: Change::Put(value.into()) }
    }

    /// Returns a change that deletes a key.
    pub fn delete(key: impl Into<Bytes>) -> Mutation {
        Mutation { key: key.into(), change: Change::Delete }
    }

    fn bytes(&self) -> usize {
        self.key.len() + if let Change::Put(value) = &self.change { value.len() } else { 0 }
    }

    fn validate(&self, value_max: usize) -> Result<(), Error> {
        check_key(&self.key)?;
        match &self.change {
            Change::Put(value) => check(Resource::Value, value.len(), value_max),
            Change::Delete => Ok(()),
        }
    }
}

pub(crate) fn check_key(key: &Bytes) -> Result<(), Error> {
    if key.len() < limits::KEY_MIN {
        return Err(Error::InvalidRequest { why: "the key is empty; it needs at least 1 byte".into() });
    }
    check_unreserved(key)?;
    check(Resource::Key, key.len(), limits::KEY_MAX)
}

fn check_unreserved(key: &Bytes) -> Result<(), Error> {
    if row::is_reserved(key) {
        let why = format!("keys that begin with {} are reserved for typed values", row::RESERVED.escape_ascii());
        return Err(Error::InvalidRequest { why });
    }
    Ok(())
}

pub(crate) fn check(what: Resource, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit { Err(Error::TooLarge { what, size: size as u64, limit: limit as u64 }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame;

    /// Each empty key takes one byte in the frame, but 32 bytes in memory.
    #[test]
    fn a_list_that_is_too_long_is_refused_unread() {
        let ask = |keys: usize| Op::Transaction {
            compares: vec![],
            then: vec![],
            otherwise: vec![],
            reads: vec![Bytes::new(); keys],
        };
        assert_eq!(frame::decode::<Op>(&frame::encode(&ask(MANY))), Ok(ask(MANY)));
        let mut long = frame::encode(&ask(MANY + 1)).to_vec();
        assert!(matches!(frame::decode::<Op>(&long), Err(Error::Malformed { .. })));
        // The length alone is refused, before any element is read.
        long.truncate(8);
        assert!(matches!(frame::decode::<Op>(&long), Err(Error::Malformed { .. })));
    }

    proptest! {
        #[test]
        fn a_prefix_range_holds_what_begins_with_it(
            prefix in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..4),
            key in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..6),
        ) {
            let range = KeyRange::prefix(prefix.clone());
            prop_assert_eq!(range.contains(&key), key.starts_with(&prefix));
            let single = KeyRange::key(prefix.clone());
            prop_assert_eq!(single.contains(&key), key == prefix);
            prop_assert_eq!(single.only_key(), Some(&Bytes::from(prefix)));
            prop_assert_eq!(range.only_key(), None);
        }
    }

    #[test]
    fn keys_are_those_read_and_replaced() {
        let keys =
            |op: Op| op.keys().map(|key| String::from_utf8(key.to_vec()).unwrap()).collect::<Vec<_>>().concat();
        assert_eq!(keys(Op::Get { key: "a".into() }), "a");
        assert_eq!(keys(Op::Write { mutation: Mutation::delete("b") }), "b");
        assert_eq!(keys(Op::CompareAndSet { expect: Expect::Absent, mutation: Mutation::put("c", "1") }), "c");
        let compares = vec![Compare { key: "d".into(), expect: Expect::Present }];
        let then = vec![Mutation::put("e", "1")];
        let otherwise = vec![Mutation::delete("f"), Mutation::put("g", "1")];
        assert_eq!(keys(Op::Transaction { compares, then, otherwise, reads: vec!["h".into()] }), "defgh");
        assert_eq!(keys(Op::Scan { range: KeyRange::all(), limit: ScanLimit::default(), cursor: None }), "");
    }

    #[test]
    fn limits_are_named() {
        let key = Op::Get { key: vec![0; limits::KEY_MAX + 1].into() };
        assert!(matches!(key.validate(10), Err(Error::TooLarge { what: Resource::Key, limit: 32_768, .. })));
        let value = Op::Write { mutation: Mutation::put("k", vec![0; 11]) };
        assert!(matches!(value.validate(10), Err(Error::TooLarge { what: Resource::Value, limit: 10, .. })));
        let twice = vec![Mutation::put("k", "1"), Mutation::delete("k")];
        let txn = Op::Transaction { compares: vec![], then: twice, otherwise: vec![], reads: vec![] };
        assert!(matches!(txn.validate(10), Err(Error::InvalidRequest { .. })));
        let many = vec![Bytes::from_static(b"k"); limits::TXN_OPS + 1];
        let txn = Op::Transaction { compares: vec![], then: vec![], otherwise: vec![], reads: many };
        assert!(matches!(txn.validate(10), Err(Error::TooLarge { what: Resource::TransactionOps, .. })));
    }
}
