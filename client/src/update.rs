//! Changes of a value that others change, too.

use bytes::Bytes;
use duet_proto::{Action, ActionResult, Change, Compare, Error, Expect, IntoBytes, KeyRange, Op, Outcome, Stamp};
use tokio::time::sleep;

use crate::{ClientError, Namespace};

impl Namespace {
    /// Changes a value that others change, too: reads it, computes the next one, and writes that if
    /// the key has not changed meanwhile. Otherwise, it begins again. `next` returns `None` to
    /// delete the key. For strong namespaces. Returns the value that was written. The key keeps its TTL or its lease.
    ///
    /// ```no_run
    /// # async fn example(counters: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// counters
    ///     .update("visits", |visits| {
    ///         let visits = visits.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(0u64);
    ///         Some((visits + 1).to_string())
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Namespace::put`].
    pub async fn update<V: IntoBytes>(
        &self,
        key: impl IntoBytes,
        mut next: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<Bytes>, ClientError> {
        self.try_update(key.into_bytes(), |found| Ok(next(found).map(IntoBytes::into_bytes))).await
    }

    /// Like [`Namespace::cas`], but a value that replaces another one takes over its TTL or its lease.
    ///
    /// # Errors
    /// As [`Namespace::cas`].
    pub async fn cas_keeping_ttl(
        &self,
        key: impl IntoBytes,
        expect: Expect,
        change: Change,
    ) -> Result<Stamp, ClientError> {
        let key = key.into_bytes();
        let value = match change {
            Change::Put(value) if expect != Expect::Absent => value,
            change => return self.cas(key, expect, change).await,
        };
        let conditions = vec![Compare { key: key.clone(), expect }.into()];
        let actions = vec![
            Action::If { conditions, at_start: false, then: 1, otherwise: 1 },
            Action::Update { key: key.clone(), value: Some(value), lifetime: None },
            Action::Read { range: KeyRange::key(key), limit: 1, keys_only: true },
        ];
        let outcome = self.call(Op::Batch { actions }).await?;
        let Outcome::Batch(done) = &outcome else { return Err(self.unexpected(&outcome)) };
        match done.results.last() {
            Some(ActionResult::Read { entries, .. }) => {
                Err(Error::CompareFailed { found: entries.first().map(|entry| entry.stamp) }.into())
            }
            _ => Ok(done.stamp),
        }
    }

    /// Like [`Namespace::update`]. If `next` fails, nothing is written.
    pub(crate) async fn try_update(
        &self,
        key: Bytes,
        mut next: impl FnMut(Option<&[u8]>) -> Result<Option<Bytes>, ClientError>,
    ) -> Result<Option<Bytes>, ClientError> {
        let mut round = 0;
        loop {
            let found = self.get(key.clone()).await?;
            let value = next(found.as_ref().map(|found| &found.value[..]))?;
            let change = value.clone().map_or(Change::Delete, Change::Put);
            let expect = found.map(|found| found.stamp).into();
            match self.cas_keeping_ttl(key.clone(), expect, change).await {
                Err(ClientError::Cluster(Error::CompareFailed { .. })) => {}
                result => return result.map(|_| value),
            }
            // Without a pause, all rivals would collide again.
            sleep(self.handle.cluster.backoff(round) / 8).await;
            round += 1;
        }
    }
}
