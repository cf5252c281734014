//! A new lifetime for a key that exists.

use std::time::Duration;

use bytes::Bytes;
use duet_proto::{Action, Error, IntoBytes, KeyRange, Lifetime, Mode, Op};
use duet_routing::Precondition;

use crate::{ClientError, Namespace, batch::millis};

impl Namespace {
    /// Lets a key of any type end after this time. With `None`, it stays. Returns `false` if the key does not exist.
    ///
    /// A plain key gets a new version, and leaves its lease. In an eventual namespace, its value is read and written again.
    /// Like any put, that can replace a value that another client writes at the same time.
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
        match self.expire_plain(key.clone(), lifetime).await {
            // The namespace was switched just then.
            Err(ClientError::Cluster(Error::Unsupported { .. })) => self.expire_plain(key, lifetime).await,
            result => result,
        }
    }

    async fn expire_plain(&self, key: Bytes, lifetime: Lifetime) -> Result<bool, ClientError> {
        let (mode, action) = match self.handle.mode() {
            Some(Mode::Eventual) => match self.get(key.clone()).await? {
                Some(found) => (Mode::Eventual, Action::Put { key, value: found.value, lifetime }),
                None => return Ok(false),
            },
            _ => (Mode::Strong, Action::Update { key, value: None, lifetime: Some(lifetime) }),
        };
        let op = Op::Batch { actions: vec![action] };
        match self.repeatable(false).handle.run_if(Precondition::mode(mode), op).await {
            Err(ClientError::Cluster(Error::CompareFailed { .. })) => Ok(false),
            result => result.map(|_| true),
        }
    }
}
