//! Batches: several reads and changes in one request.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{
    Action, ActionResult, BatchResult, Check, Compare, Condition, Element, Error, Expect, IntoBytes, KeyRange,
    Lifetime, Op, Outcome, Stamp, TypedAction, limits,
};

use crate::{ClientError, Lease, Lock, Namespace, Value, typed::first_value};

/// Several reads and changes in one request. Each action sees what the actions before it have done.
///
/// In a strong namespace, the batch is a transaction: it takes effect in one step, and all changes
/// have the same version. In an eventual namespace, the changes are saved together on one member,
/// and other members may see a part of them first.
///
/// ```no_run
/// # async fn example(carts: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use std::time::Duration;
/// use duet_client::{Expect, KeyRange};
///
/// carts
///     .batch()
///     .put("cart/7/apple", "2")
///     .put_for("seen/7", "now", Duration::from_secs(3600))
///     .delete_range(KeyRange::prefix("draft/7/"))
///     .run()
///     .await?;
/// // Conditions need a strong namespace:
/// let result = carts
///     .batch()
///     .when("owner", Expect::Absent, |then| then.put("owner", "me"), |otherwise| otherwise.get("owner"))
///     .run()
///     .await?;
/// println!("{:?}", result.results);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a batch does nothing until it is run"]
pub struct Batch {
    namespace: Namespace,
    actions: Vec<Action>,
}

impl Batch {
    pub(crate) fn new(namespace: Namespace) -> Batch {
        Batch { namespace, actions: Vec::new() }
    }

    fn push(mut self, action: Action) -> Batch {
        self.actions.push(action);
        self
    }

    pub(crate) fn into_op(self) -> (Namespace, Op) {
        (self.namespace, Op::Batch { actions: self.actions })
    }

    pub(crate) fn typed(self, action: TypedAction) -> Batch {
        self.push(Action::Typed(action))
    }

    /// Sets a counter, as [`Counter::set`](crate::Counter::set) does.
    pub fn set_counter(self, key: impl IntoBytes, number: i64) -> Batch {
        self.typed(TypedAction::Put(Element::counter(key), number.to_string().into()))
    }

    /// Reads a key.
    pub fn get(self, key: impl IntoBytes) -> Batch {
        self.push(Action::get(key.into_bytes()))
    }

    /// Reads up to `limit` entries of a range.
    pub fn read(self, range: KeyRange, limit: u32) -> Batch {
        self.push(Action::Read { range, limit, keys_only: false })
    }

    /// Reads up to `limit` keys of a range, without their values.
    pub fn keys(self, range: KeyRange, limit: u32) -> Batch {
        self.push(Action::Read { range, limit, keys_only: true })
    }

    /// Writes a value.
    pub fn put(self, key: impl IntoBytes, value: impl IntoBytes) -> Batch {
        self.put_until(key, value, Lifetime::Unlimited)
    }

    /// Writes a value that is deleted after this time.
    pub fn put_for(self, key: impl IntoBytes, value: impl IntoBytes, lifetime: Duration) -> Batch {
        self.put_until(key, value, Lifetime::Millis(millis(lifetime)))
    }

    /// Writes a value that is deleted when a lease ends.
    pub fn put_with(self, key: impl IntoBytes, value: impl IntoBytes, lease: &Lease) -> Batch {
        self.put_until(key, value, Lifetime::Lease(lease.id()))
    }

    fn put_until(self, key: impl IntoBytes, value: impl IntoBytes, lifetime: Lifetime) -> Batch {
        self.push(Action::Put { key: key.into_bytes(), value: value.into_bytes(), lifetime })
    }

    /// Deletes a key, also if it has a counter, a set or a map.
    pub fn delete(self, key: impl IntoBytes) -> Batch {
        self.delete_range(KeyRange::key(key))
    }

    /// Deletes the keys of a range, but at most [`limits::DELETED_KEYS`]. To delete more,
    /// [`Namespace::delete_range`] sends several batches.
    pub fn delete_range(self, range: KeyRange) -> Batch {
        self.push(Action::Delete { range, limit: limits::DELETED_KEYS as u32 })
    }

    /// Compares a key, and then runs one of two parts. For strong namespaces.
    pub fn when(
        self,
        key: impl IntoBytes,
        expect: Expect,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        self.when_all([(key, expect)], then, otherwise)
    }

    /// Compares several keys, and then runs one of two parts: the first one if all comparisons hold.
    /// For strong namespaces.
    pub fn when_all<K: IntoBytes>(
        self,
        compares: impl IntoIterator<Item = (K, Expect)>,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        let condition = |(key, expect): (K, Expect)| Compare { key: key.into_bytes(), expect }.into();
        self.branch(compares.into_iter().map(condition).collect(), then, otherwise)
    }

    /// Checks counters, members or fields, and then runs one of two parts: the first one if all checks hold. For strong
    /// namespaces.
    pub fn when_elements(
        self,
        checks: impl IntoIterator<Item = (Element, Check)>,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        self.branch(
            checks.into_iter().map(|(element, check)| Condition::on(element, check)).collect(),
            then,
            otherwise,
        )
    }

    /// Runs the first part if a lock of this namespace is still held, and the second one if it is lost.
    pub fn when_held(
        self,
        lock: &Lock,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        self.branch(vec![lock.is_held().into()], then, otherwise)
    }

    fn branch(
        mut self,
        conditions: Vec<Condition>,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        let part = || Batch::new(self.namespace.clone());
        let then = then(part()).actions;
        let otherwise = otherwise(part()).actions;
        self.actions.push(Action::If {
            conditions,
            at_start: false,
            then: count(&then),
            otherwise: count(&otherwise),
        });
        self.actions.extend(then.into_iter().chain(otherwise));
        self
    }

    /// Runs the batch. The results are those of the actions that ran, in order.
    ///
    /// # Errors
    /// [`ClientError`]; `OutcomeUnknown` if it may have run.
    pub async fn run(self) -> Result<BatchResult, ClientError> {
        match self.namespace.call(Op::Batch { actions: self.actions }).await? {
            Outcome::Batch(result) => Ok(result),
            other => Err(self.namespace.unexpected(&other)),
        }
    }
}

impl Extend<TypedAction> for Batch {
    fn extend<I: IntoIterator<Item = TypedAction>>(&mut self, actions: I) {
        self.actions.extend(actions.into_iter().map(Action::Typed));
    }
}

fn count(actions: &[Action]) -> u32 {
    u32::try_from(actions.len()).unwrap_or(u32::MAX)
}

pub(crate) fn millis(lifetime: Duration) -> u64 {
    u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)
}

impl Namespace {
    /// Starts to build a batch of reads and changes.
    pub fn batch(&self) -> Batch {
        Batch::new(self.clone())
    }

    /// Writes a value that is deleted after this time, and returns its version.
    ///
    /// # Errors
    /// As [`Namespace::put`].
    pub async fn put_for(
        &self,
        key: impl IntoBytes,
        value: impl IntoBytes,
        lifetime: Duration,
    ) -> Result<Stamp, ClientError> {
        Ok(self.batch().put_for(key, value, lifetime).run().await?.stamp)
    }

    /// Returns the values of several keys, in the same order. One request reads up to
    /// [`limits::TXN_OPS`] of them, or fewer if the values are large. In a strong namespace, the
    /// values of one request are as of one moment.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get_many<K: IntoBytes>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Value>>, ClientError> {
        let keys: Vec<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
        self.read_many(&keys, Batch::get).await
    }

    /// Returns the value that `read` reads for each key.
    pub(crate) async fn read_many(
        &self,
        keys: &[Bytes],
        read: impl Fn(Batch, Bytes) -> Batch,
    ) -> Result<Vec<Option<Value>>, ClientError> {
        let mut values = Vec::with_capacity(keys.len());
        let mut most = limits::TXN_OPS;
        while values.len() < keys.len() {
            let batch = keys[values.len()..].iter().take(most).cloned().fold(self.batch(), &read);
            let asked = batch.actions.len();
            let result = match batch.run().await {
                // The answer would be too large.
                Err(ClientError::Cluster(Error::TooLarge { .. })) if asked > 1 => {
                    most = asked / 2;
                    continue;
                }
                result => result?,
            };
            if result.results.len() != asked {
                return Err(self.unexpected(&Outcome::Batch(result)));
            }
            values.extend(result.results.into_iter().map(first_value));
        }
        Ok(values)
    }

    /// Deletes all keys of a range, and returns their number. A large range takes several requests,
    /// so other clients may see a part of it deleted.
    ///
    /// # Errors
    /// As [`Namespace::put`]. A part of the keys may be deleted already.
    pub async fn delete_range(&self, range: KeyRange) -> Result<u64, ClientError> {
        self.delete_in_parts(|| self.batch().push(Action::Delete { range: range.clone(), limit: u32::MAX })).await
    }

    /// Repeats a batch with one delete until nothing is left. Returns the number of deleted keys.
    pub(crate) async fn delete_in_parts(&self, part: impl Fn() -> Batch) -> Result<u64, ClientError> {
        let mut deleted = 0;
        loop {
            let result = part().run().await?;
            let Some(ActionResult::Deleted { keys, more }) = result.results.first() else {
                return Err(self.unexpected(&Outcome::Batch(result)));
            };
            deleted += u64::from(*keys);
            if !more {
                return Ok(deleted);
            }
        }
    }
}
