//! Transactions: comparisons, and one of two lists of changes, in one step.

use bytes::Bytes;
use duet_proto::{Change, Compare, Expect, IntoBytes, Mutation, Op, Outcome, TxnResult};

use crate::{ClientError, Lock, Namespace};

/// A transaction in a strong namespace. It compares any number of keys, and then makes one of two
/// lists of changes, in one step. Each list may change a key only once.
///
/// ```no_run
/// # async fn example(accounts: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// use duet_client::Expect;
///
/// let alice = accounts.get("alice").await?.expect("she has an account");
/// let result = accounts
///     .txn()
///     .when("alice", Expect::Stamp(alice.stamp))
///     .when("bob", Expect::Present)
///     .put("alice", "90")
///     .put("transfers/1", "alice to bob: 10")
///     .otherwise_put("failed/1", "alice to bob: 10")
///     .read("bob")
///     .commit()
///     .await?;
/// println!("{} as version {}", if result.held { "done" } else { "refused" }, result.stamp);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Txn {
    namespace: Namespace,
    compares: Vec<Compare>,
    then: Vec<Mutation>,
    otherwise: Vec<Mutation>,
    reads: Vec<Bytes>,
}

impl Txn {
    pub(crate) fn new(namespace: Namespace) -> Txn {
        Txn { namespace, compares: Vec::new(), then: Vec::new(), otherwise: Vec::new(), reads: Vec::new() }
    }

    /// Adds a comparison. The transaction makes its changes only if all comparisons hold.
    pub fn when(mut self, key: impl IntoBytes, expect: Expect) -> Txn {
        self.compares.push(Compare { key: key.into_bytes(), expect });
        self
    }

    /// Adds the comparison that a lock of this namespace is still held.
    pub fn when_held(mut self, lock: &Lock) -> Txn {
        self.compares.push(lock.is_held());
        self
    }

    /// Writes a value if all comparisons hold.
    pub fn put(self, key: impl IntoBytes, value: impl IntoBytes) -> Txn {
        self.then(key, Change::Put(value.into_bytes()))
    }

    /// Deletes a key if all comparisons hold.
    pub fn delete(self, key: impl IntoBytes) -> Txn {
        self.then(key, Change::Delete)
    }

    /// Changes a key if all comparisons hold.
    pub fn then(mut self, key: impl IntoBytes, change: Change) -> Txn {
        self.then.push(Mutation { key: key.into_bytes(), change });
        self
    }

    /// Writes a value if a comparison fails.
    pub fn otherwise_put(self, key: impl IntoBytes, value: impl IntoBytes) -> Txn {
        self.otherwise(key, Change::Put(value.into_bytes()))
    }

    /// Deletes a key if a comparison fails.
    pub fn otherwise_delete(self, key: impl IntoBytes) -> Txn {
        self.otherwise(key, Change::Delete)
    }

    /// Changes a key if a comparison fails.
    pub fn otherwise(mut self, key: impl IntoBytes, change: Change) -> Txn {
        self.otherwise.push(Mutation { key: key.into_bytes(), change });
        self
    }

    /// Also reads a key, as it is after the transaction; see [`TxnResult::reads`].
    pub fn read(mut self, key: impl IntoBytes) -> Txn {
        self.reads.push(key.into_bytes());
        self
    }

    /// Runs the transaction. A failed comparison is not an error; see [`TxnResult::held`].
    ///
    /// # Errors
    /// [`ClientError`]; `OutcomeUnknown` if the transaction may have run.
    pub async fn commit(self) -> Result<TxnResult, ClientError> {
        let Txn { namespace, compares, then, otherwise, reads } = self;
        match namespace.call(Op::Transaction { compares, then, otherwise, reads }).await? {
            Outcome::Transaction(result) => Ok(result),
            other => Err(namespace.unexpected(&other)),
        }
    }
}
