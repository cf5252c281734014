//! A namespace: reads and writes of single keys, scans and transactions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use duet_proto::{
    Answer, Change, Consistency, Cursor, Entry, Epoch, Error, Expect, IntoBytes, KeyRange, Mode, Mutation,
    NamespaceId, NamespaceName, NodeId, Op, Outcome, Resource, ScanLimit, Stamp, Token,
};
use duet_routing::{NamespaceHandle, Precondition, Routed};

use crate::{CallOptions, ClientError, NewWatch, Scan, SessionToken, Txn};

/// The value of a key, with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The value.
    pub value: Bytes,
    /// The version, for [`Namespace::cas`].
    pub stamp: Stamp,
}

/// The result of [`Namespace::compare_and_set`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the key was changed only if `held` is true"]
pub struct CasResult {
    /// Whether the key had the expected state, and was changed.
    pub held: bool,
    /// The version that was written. If the comparison failed, the current version, or `None` if
    /// the key does not exist.
    pub version: Option<Stamp>,
}

/// A namespace of a [`Client`](crate::Client). It is cheap to clone, and all handles of one
/// namespace share its session.
///
/// ```no_run
/// # async fn example(client: duet_client::Client) -> Result<(), duet_client::ClientError> {
/// use std::time::Duration;
/// use duet_client::{Change, Consistency, Expect};
///
/// let orders = client.namespace("orders")?;
/// let stamp = orders.put("o/1", "new").await?;
/// orders.cas("o/1", Expect::Stamp(stamp), Change::Put("paid".into())).await?;
///
/// // A handle with settings of its own:
/// let quick = orders.timeout(Duration::from_millis(200)).consistency(Consistency::Local);
/// if let Some(found) = quick.get("o/1").await? {
///     println!("{:?} in version {}", found.value, found.stamp);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Namespace {
    pub(crate) handle: NamespaceHandle,
}

impl Namespace {
    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &NamespaceName {
        self.handle.name()
    }

    /// Returns the time that is left until a value ends. `deadline_ms` counts from 1970.
    ///
    /// Values end by the time of the cluster, so the clock of this machine does not matter. Nodes tell
    /// their time when the client connects, and this sends a request only if there is no connection.
    ///
    /// # Errors
    /// [`ClientError`] if no node answers in time.
    pub async fn time_until(&self, deadline_ms: u64) -> Result<Duration, ClientError> {
        Ok(Duration::from_millis(deadline_ms.saturating_sub(self.handle.cluster.now_ms().await?)))
    }

    /// Returns when a version was written, in milliseconds since 1970.
    #[must_use]
    pub fn written_ms(&self, version: Stamp) -> u64 {
        self.handle.cluster.clock_steps().date_of(version.hlc.millis())
    }

    /// Returns a handle with another time for each request, including all retries.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Namespace {
        self.with(CallOptions { timeout: Some(timeout), ..self.handle.options })
    }

    /// Returns a handle whose reads have this consistency.
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Namespace {
        self.with(CallOptions { consistency, ..self.handle.options })
    }

    /// Returns a handle with or without the guarantees of the session; see
    /// [`CallOptions::session`].
    #[must_use]
    pub fn session(&self, session: bool) -> Namespace {
        self.with(CallOptions { session, ..self.handle.options })
    }

    /// Returns a handle whose strong writes are retried or not; see [`CallOptions::exactly_once`].
    #[must_use]
    pub fn exactly_once(&self, exactly_once: bool) -> Namespace {
        self.with(CallOptions { exactly_once, ..self.handle.options })
    }

    /// Returns a handle whose eventual writes may run more than once, or not. If they may, the
    /// client sends them again after a broken connection; see [`CallOptions::repeatable`]. This
    /// suits keys with one writer, and values that are the same whoever writes them.
    ///
    /// ```no_run
    /// # async fn example(presence: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// presence.repeatable(true).put("user/7", "online").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn repeatable(&self, repeatable: bool) -> Namespace {
        self.with(CallOptions { repeatable, ..self.handle.options })
    }

    /// Returns a handle that reads the namespace as it was at a revision. Only `get` and scans can do
    /// this, in a strong namespace with a [history](crate::Admin::set_history).
    ///
    /// ```no_run
    /// # async fn example(orders: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// use duet_client::KeyRange;
    ///
    /// // However long this takes, and whatever changes meanwhile, it shows one moment:
    /// let now = orders.at(orders.revision().await?);
    /// let mut scan = now.scan(KeyRange::all());
    /// while let Some(entry) = scan.next().await {
    ///     println!("{:?}", entry?.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn at(&self, revision: u64) -> Namespace {
        self.with(CallOptions { revision: Some(revision), ..self.handle.options })
    }

    /// Returns the current revision of a strong namespace. Each change raises it.
    ///
    /// # Errors
    /// [`ClientError`]; `Unsupported` in an eventual namespace.
    pub async fn revision(&self) -> Result<u64, ClientError> {
        match self.with(CallOptions { revision: None, ..self.handle.options }).batch().run().await?.revision {
            0 => {
                let why = "revisions need a strong namespace".into();
                Err(Error::Unsupported { mode: Mode::Eventual, why }.into())
            }
            revision => Ok(revision),
        }
    }

    /// Returns the revision that was the latest one at a time of the cluster's clock, for [`at`](Namespace::at).
    ///
    /// # Errors
    /// [`Error::Compacted`] if the history lacks that time, [`Error::Unsupported`] without a history, and
    /// [`Error::InvalidRequest`] for a time in the future.
    pub async fn revision_at(&self, time: SystemTime) -> Result<u64, ClientError> {
        let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        // A client learns the steps with its first connection.
        self.handle.cluster.now_ms().await?;
        let time_ms =
            self.handle.cluster.clock_steps().time_of(since_1970.as_millis().try_into().unwrap_or(u64::MAX));
        let present = self.with(CallOptions { revision: None, ..self.handle.options });
        match present.call(Op::RevisionAt { time_ms }).await? {
            Outcome::Batch(result) => Ok(result.revision),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns a handle whose requests only this node answers, to compare replicas. Reads return
    /// the data of this node, however old, and take no part in the session.
    #[must_use]
    pub fn on(&self, node: NodeId) -> Namespace {
        let consistency = Consistency::Local;
        self.with(CallOptions { node: Some(node), consistency, session: false, ..self.handle.options })
    }

    /// Returns a handle with other settings.
    #[must_use]
    pub fn with(&self, options: CallOptions) -> Namespace {
        self.handle.with(options).into()
    }

    /// Returns a handle whose requests belong to a trace. If one of them is slow, the node's log and `duet top` name the trace.
    #[must_use]
    pub fn traced(&self, parent: crate::TraceParent) -> Namespace {
        let mut handle = self.handle.clone();
        handle.traceparent = Some(parent);
        handle.into()
    }

    /// Returns the settings of this handle.
    #[must_use]
    pub fn options(&self) -> CallOptions {
        self.handle.options
    }

    /// Returns everything that the session has seen in eventual mode, as one token for each epoch.
    /// Pass them to another client with [`Namespace::resume`]. To pass them on as text, use
    /// [`Namespace::session_token`].
    #[must_use]
    pub fn tokens(&self) -> Vec<Token> {
        self.handle.tokens()
    }

    /// Continues another session: from now on, reads see everything that it has seen.
    pub fn resume(&self, tokens: &[Token]) {
        for token in tokens {
            self.handle.resume(token);
        }
    }

    /// Returns everything that the session has seen in eventual mode, for another process; see
    /// [`SessionToken`].
    #[must_use]
    pub fn session_token(&self) -> SessionToken {
        self.handle.session_token()
    }

    /// Continues another session: from now on, reads see everything that it has seen, and writes win
    /// over its earlier ones. A token of another namespace has no effect, even if that had the same name.
    pub fn resume_session(&self, token: &SessionToken) {
        self.handle.resume_session(token);
    }

    /// Returns a handle with a new, empty session, such as for one visitor of a web server. It shares the connections, and sends
    /// nothing. If a write is stranded on a dead node, only the reads of its own session wait for it.
    #[must_use]
    pub fn new_session(&self) -> Namespace {
        self.handle.separate_session(&[]).into()
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Value>, ClientError> {
        match self.call(Op::Get { key: key.into_bytes() }).await? {
            Outcome::Value(found) => Ok(found.map(|(stamp, value)| Value { value, stamp })),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns the value of a key, and the epoch of the answer. The stamp has only the epoch in
    /// which the value was written.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get_with_epoch(&self, key: impl IntoBytes) -> Result<(Option<Value>, Epoch), ClientError> {
        let Answer { outcome, meta } = self.handle.run(Op::Get { key: key.into_bytes() }).await?;
        match outcome {
            Outcome::Value(found) => Ok((found.map(|(stamp, value)| Value { value, stamp }), meta.epoch)),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns the latest epoch that the session knows; 0 if none.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.handle.epoch()
    }

    /// Writes a value, and returns its version.
    ///
    /// # Errors
    /// [`ClientError`]; `OutcomeUnknown` if the write may have run.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<Stamp, ClientError> {
        self.write(Op::Write { mutation: Mutation::put(key.into_bytes(), value.into_bytes()) }).await
    }

    /// Deletes a key. This also succeeds if the key does not exist.
    ///
    /// # Errors
    /// As [`Namespace::put`].
    pub async fn delete(&self, key: impl IntoBytes) -> Result<Stamp, ClientError> {
        let key = key.into_bytes();
        loop {
            match self.write(Op::Write { mutation: Mutation::delete(key.clone()) }).await {
                // The key has a large set or map.
                Err(ClientError::Cluster(Error::TooLarge { what: Resource::TransactionOps, .. })) => {
                    Box::pin(self.delete_range(KeyRange::key(key.clone()))).await?;
                }
                deleted => return deleted,
            }
        }
    }

    /// Changes a key if it has the expected state. Only strong namespaces support this.
    ///
    /// # Errors
    /// As [`Namespace::put`], and `CompareFailed` with the current version.
    /// [`Namespace::compare_and_set`] reports a failed comparison without an error, as transactions
    /// do.
    pub async fn cas(&self, key: impl IntoBytes, expect: Expect, change: Change) -> Result<Stamp, ClientError> {
        self.write(Op::CompareAndSet { expect, mutation: Mutation { key: key.into_bytes(), change } }).await
    }

    /// Changes a key if it has the expected state, like [`Namespace::cas`]. A failed comparison is
    /// not an error here: as for transactions, the result says whether the comparison held.
    ///
    /// ```no_run
    /// # async fn example(counters: duet_client::Namespace) -> Result<(), Box<dyn std::error::Error>> {
    /// use duet_client::Change;
    ///
    /// // Increments a counter that other clients change, too.
    /// loop {
    ///     let current = counters.get("visits").await?;
    ///     let count = match &current {
    ///         Some(current) => std::str::from_utf8(&current.value)?.parse::<u64>()?,
    ///         None => 0,
    ///     };
    ///     let expect = current.map(|current| current.stamp).into();
    ///     let next = Change::put((count + 1).to_string());
    ///     if counters.compare_and_set("visits", expect, next).await?.held {
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Namespace::put`].
    pub async fn compare_and_set(
        &self,
        key: impl IntoBytes,
        expect: Expect,
        change: Change,
    ) -> Result<CasResult, ClientError> {
        match self.cas(key, expect, change).await {
            Ok(written) => Ok(CasResult { held: true, version: Some(written) }),
            Err(ClientError::Cluster(Error::CompareFailed { found })) => {
                Ok(CasResult { held: false, version: found })
            }
            Err(error) => Err(error),
        }
    }

    /// Starts to build a transaction. Only strong namespaces support this.
    pub fn txn(&self) -> Txn {
        Txn::new(self.clone())
    }

    /// Returns the entries of a range as a stream, ordered by key. It fetches them page by page.
    pub fn scan(&self, range: KeyRange) -> Scan {
        Scan::new(self.clone(), range)
    }

    /// Starts to build a watch of the changes in a range.
    pub fn watch(&self, range: KeyRange) -> NewWatch {
        NewWatch::new(self.clone(), range)
    }

    /// Returns one page of a scan, and the cursor for the next page if there is one. Only the last
    /// page can be empty. While a node skips many deleted keys, this sends several requests, each
    /// with the timeout of this handle.
    ///
    /// # Errors
    /// [`ClientError`]; `EpochChanged` if the cursor belongs to an earlier epoch. In that case,
    /// continue with a range that begins after [`Cursor::last`].
    pub async fn scan_page(
        &self,
        range: KeyRange,
        limit: ScanLimit,
        cursor: Option<Cursor>,
    ) -> Result<(Vec<Entry>, Option<Cursor>), ClientError> {
        self.scan_page_of(None, range, limit, cursor).await
    }

    /// Like [`Namespace::scan_page`]. With an `id`, a later namespace of the same name does not answer.
    pub(crate) async fn scan_page_of(
        &self,
        id: Option<NamespaceId>,
        range: KeyRange,
        limit: ScanLimit,
        cursor: Option<Cursor>,
    ) -> Result<(Vec<Entry>, Option<Cursor>), ClientError> {
        let mut position = cursor.clone();
        loop {
            let scan = Op::Scan { range: range.clone(), limit, cursor: position };
            match self.handle.run_if(Precondition::id(id), scan).await.map(|answer| answer.outcome) {
                // The node has skipped deleted keys, and continues after them.
                Ok(Outcome::Page { entries, next: Some(next) }) if entries.is_empty() => position = Some(next),
                Ok(Outcome::Page { entries, next }) => return Ok((entries, next)),
                Ok(other) => return Err(self.unexpected(&other)),
                // The caller has no cursor of the earlier epoch, so the scan can start again.
                Err(ClientError::Cluster(Error::EpochChanged { .. })) if cursor.is_none() => position = None,
                Err(error) => return Err(error),
            }
        }
    }

    async fn write(&self, op: Op) -> Result<Stamp, ClientError> {
        match self.call(op).await? {
            Outcome::Written(stamp) => Ok(stamp),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(crate) async fn call(&self, op: Op) -> Result<Outcome, ClientError> {
        Ok(self.handle.run(op).await?.outcome)
    }

    pub(crate) fn unexpected(&self, outcome: &Outcome) -> ClientError {
        let what = format!("{outcome:?}").chars().take(80).collect();
        ClientError::Unexpected { from: format!("namespace {}", self.name()), what }
    }
}

impl Routed for Namespace {
    type Handle = NamespaceHandle;

    fn routing(&self) -> &NamespaceHandle {
        &self.handle
    }
}

impl From<NamespaceHandle> for Namespace {
    fn from(handle: NamespaceHandle) -> Namespace {
        Namespace { handle }
    }
}
