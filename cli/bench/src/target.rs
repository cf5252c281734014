//! The interface of a store under load.

use std::borrow::Cow;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

/// The number of keys that one call of [`Target::fill`] writes at the same time.
pub(crate) const FILLED_AT_ONCE: usize = 8;

/// A connection to a key-value store. Clones share the connection.
pub trait Target: Clone + Send + Sync + 'static {
    /// Writes a key.
    fn put(&self, key: Bytes, value: Bytes) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Reads a key. Returns whether it existed.
    fn get(&self, key: Bytes) -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Reads some keys in order. Returns their number.
    fn scan(&self, _from: Bytes, _entries: u32) -> impl Future<Output = Result<u64, Failure>> + Send {
        async { Err(Failure::unsupported()) }
    }

    /// Reads a key, then writes it if it has not changed.
    fn cas(&self, _key: Bytes, _value: Bytes) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Err(Failure::unsupported()) }
    }

    /// Adds 1 to a counter.
    fn count(&self, _key: Bytes) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Err(Failure::unsupported()) }
    }

    /// Adds members to a set.
    fn add_members(&self, _set: Bytes, _members: Vec<Bytes>) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Err(Failure::unsupported()) }
    }

    /// Writes some keys before the measurement. A store may have a faster way than this one.
    fn fill(&self, entries: Vec<(Bytes, Bytes)>) -> impl Future<Output = Result<(), Failure>> + Send {
        let puts = stream::iter(entries).map(|(key, value)| self.put(key, value));
        puts.buffer_unordered(FILLED_AT_ONCE).try_collect()
    }
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}{}", if *unknown { " (it may have been done)" } else { "" })]
pub struct Failure {
    /// The code under which reports count it.
    pub code: Cow<'static, str>,
    /// Whether the request may have had an effect.
    pub unknown: bool,
}

impl Failure {
    /// A failure without an effect.
    #[must_use]
    pub fn refused(code: impl Into<Cow<'static, str>>) -> Failure {
        Failure { code: code.into(), unknown: false }
    }

    /// A failure after which the request may have had an effect.
    #[must_use]
    pub fn unknown(code: impl Into<Cow<'static, str>>) -> Failure {
        Failure { code: code.into(), unknown: true }
    }

    /// The store does not support the request.
    #[must_use]
    pub fn unsupported() -> Failure {
        Failure::refused("unsupported")
    }
}
