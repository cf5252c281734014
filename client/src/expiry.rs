//! A new lifetime for a key that exists.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{Action, Error, IntoBytes, KeyRange, Lifetime, Mode, Op};
use duet_routing::Precondition;

use crate::{ClientError, Namespace, batch::millis};

impl Namespace {
    /// Lets a key of any type end after this time. With `None`, it stays. Returns `false` if the key does not exist.
    ///
    /// A plain key gets a new version, and leaves its lease. The change concerns only the value that the member has: it
    /// never wins against a put or a delete that it has not seen.
    ///
    /// # Errors
    /// As [`Namespace::put`]. It needs the rights to read and to write the key.
    pub async fn expire(
        &self,
        key: impl IntoBytes,
        lifetime: impl Into<Option<Duration>>,
    ) -> Result<bool, ClientError> {
        let key = key.into_bytes();
        let lifetime = lifetime.into();
        // The lifetime of an absent typed value would wait for the next value of the key.
        if self.items(KeyRange::key(key.clone())).page(1).next().await.transpose()?.is_some() {
            return self.batch().expire(key, lifetime).run().await.map(|_| true);
        }
        let lifetime = lifetime.map_or(Lifetime::Unlimited, |time| Lifetime::Millis(millis(time)));
        let change = Action::Update { key: key.clone(), value: None, lifetime: Some(lifetime) };
        match self.repeatable(false).call(Op::Batch { actions: vec![change] }).await {
            Err(ClientError::Cluster(Error::CompareFailed { .. })) => Ok(false),
            Err(ClientError::Cluster(Error::Unsupported { .. } | Error::InvalidRequest { .. }))
                if self.handle.mode() == Some(Mode::Eventual) =>
            {
                self.put_again(key, lifetime).await
            }
            result => result.map(|_| true),
        }
    }

    /// Changes a TTL through a member of 0.4.0, during the upgrade of a cluster.
    async fn put_again(&self, key: Bytes, lifetime: Lifetime) -> Result<bool, ClientError> {
        let Some(found) = self.get(key.clone()).await? else { return Ok(false) };
        let op = Op::Batch { actions: vec![Action::Put { key, value: found.value, lifetime }] };
        self.repeatable(false).handle.run_if(Precondition::mode(Mode::Eventual), op).await.map(|_| true)
    }
}
