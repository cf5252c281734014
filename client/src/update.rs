//! Changes of a value that others change, too.

use bytes::Bytes;
use duet_proto::{Change, IntoBytes};
use tokio::time::sleep;

use crate::{ClientError, Namespace};

impl Namespace {
    /// Changes a value that others change, too: reads it, computes the next one, and writes that if
    /// the key has not changed meanwhile. Otherwise, it begins again. `next` returns `None` to
    /// delete the key. For strong namespaces. Returns the value that was written. Like a put, it ends the TTL of the key.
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
            if self.compare_and_set(key.clone(), expect, change).await?.held {
                return Ok(value);
            }
            // Without a pause, all rivals would collide again.
            sleep(self.handle.cluster.backoff(round) / 8).await;
            round += 1;
        }
    }
}
