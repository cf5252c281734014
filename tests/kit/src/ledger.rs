//! A ledger of acknowledged writes, kept outside of the cluster.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duet_client::{Class, ClientError, Namespace, Stamp};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::timeout};

use super::PATIENCE;

/// The answers that clients got to their writes. Clones share it.
///
/// Each key belongs to one writer, which writes it again only after an answer. The last
/// acknowledged value must therefore be present. A write with an unknown outcome may take effect at
/// any later time. Its key is not used again, and may have either value.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Shared>);

#[derive(Default)]
struct Shared {
    keys: Mutex<BTreeMap<String, Promise>>,
    tally: watch::Sender<Tally>,
}

/// The values that a key may have.
#[derive(Clone, Debug, Default)]
struct Promise {
    /// The last acknowledged value, with its version.
    acknowledged: Option<(Stamp, Bytes)>,
    /// A later value with an unknown outcome.
    unknown: Option<Bytes>,
    /// Whether the client may have sent the acknowledged write to two members. If the clock of the first one was ahead, its
    /// copy wins, with the same value and a later version.
    may_have_twin: bool,
}

/// The number of writes by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Writes that the cluster has acknowledged.
    pub acknowledged: u64,
    /// Writes that the cluster has refused.
    pub refused: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} acknowledged, {} refused, {} unknown", self.acknowledged, self.refused, self.unknown)
    }
}

impl Ledger {
    /// Returns an empty ledger.
    #[must_use]
    pub fn new() -> Ledger {
        Ledger::default()
    }

    /// Returns the present number of writes by outcome.
    #[must_use]
    pub fn tally(&self) -> Tally {
        *self.0.tally.borrow()
    }

    /// Waits for `more` further acknowledged writes.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn progress(&self, more: u64) -> Result<()> {
        let mut tally = self.0.tally.subscribe();
        let target = tally.borrow_and_update().acknowledged + more;
        match timeout(PATIENCE, tally.wait_for(|now| now.acknowledged >= target)).await {
            Ok(reached) => reached.map(drop).context("the writers have ended"),
            Err(_) => bail!("writes do not continue: {} more were expected; {}", more, self.tally()),
        }
    }

    /// Writes a value and records the result. The caller must be the only writer of this key.
    ///
    /// # Errors
    /// The answer of the cluster.
    pub async fn put(&self, namespace: &Namespace, key: &str, value: Bytes) -> Result<Stamp, ClientError> {
        let written = namespace.put(key.to_owned(), value.clone()).await;
        self.note(key, value, written.as_ref().map(|stamp| *stamp).map_err(ClientError::class));
        if let Some(promise) = self.keys().get_mut(key) {
            promise.may_have_twin |= namespace.options().repeatable;
        }
        written
    }

    /// Records the result of a write that the caller has made itself.
    pub fn note(&self, key: &str, value: Bytes, outcome: Result<Stamp, Class>) {
        let mut keys = self.keys();
        let promise = keys.entry(key.to_owned()).or_default();
        match outcome {
            Ok(stamp) => promise.acknowledged = Some((stamp, value)),
            Err(Class::Unknown) => promise.unknown = Some(value),
            Err(_) => {}
        }
        drop(keys);
        self.0.tally.send_modify(|tally| match outcome {
            Ok(_) => tally.acknowledged += 1,
            Err(Class::Unknown) => tally.unknown += 1,
            Err(_) => tally.refused += 1,
        });
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys().len()
    }

    /// Returns whether the ledger has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys().is_empty()
    }

    /// Reads all keys, and returns their number. Each must have the last acknowledged value in its
    /// version, or the later value with an unknown outcome. Without an acknowledged write, it may
    /// also be absent.
    ///
    /// # Errors
    /// The keys with another value, or a read that fails for too long.
    pub async fn verify(&self, namespace: &Namespace) -> Result<usize> {
        let promises = self.keys().clone();
        let count = promises.len();
        let wrong: Vec<String> = stream::iter(promises)
            .map(|(key, promise)| async move {
                let found = retry_until_answered(|| namespace.get(key.clone()))
                    .await
                    .with_context(|| format!("reading {key}"))?;
                let found = found.map(|held| (held.stamp, held.value));
                anyhow::Ok((!promise.allows(found.as_ref())).then(|| format!("{key}: {promise:?}, found {found:?}")))
            })
            .buffer_unordered(64)
            .try_filter_map(|wrong| async move { Ok(wrong) })
            .try_collect()
            .await?;
        let number = wrong.len();
        let first = wrong.iter().take(5).cloned().collect::<Vec<_>>().join("\n  ");
        ensure!(wrong.is_empty(), "{number} of {count} keys do not have the acknowledged value:\n  {first}");
        Ok(count)
    }

    /// Returns the value that a key must have, if its last write was acknowledged.
    #[must_use]
    pub fn acknowledged(&self, key: &str) -> Option<(Stamp, Bytes)> {
        let promise = self.keys().get(key).cloned()?;
        if promise.unknown.is_some() { None } else { promise.acknowledged }
    }

    /// Returns all keys with an acknowledged value and no write of unknown outcome.
    #[must_use]
    pub fn settled(&self) -> Vec<String> {
        let keys = self.keys();
        let settled = keys.iter().filter(|(_, promise)| promise.acknowledged.is_some() && promise.unknown.is_none());
        settled.map(|(key, _)| key.clone()).collect()
    }

    fn keys(&self) -> MutexGuard<'_, BTreeMap<String, Promise>> {
        self.0.keys.lock()
    }
}

impl Promise {
    fn allows(&self, found: Option<&(Stamp, Bytes)>) -> bool {
        let maybe = found.is_some_and(|(_, value)| self.unknown.as_ref() == Some(value));
        let is_twin = found
            .zip(self.acknowledged.as_ref())
            .is_some_and(|(found, known)| found.1 == known.1 && found.0 > known.0);
        maybe || self.may_have_twin && is_twin || found == self.acknowledged.as_ref()
    }
}

/// Repeats a request until its error does not belong to the class `retry`.
///
/// # Errors
/// Any other error, or the last one if this takes too long.
pub async fn retry_until_answered<T>(ask: impl AsyncFn() -> Result<T, ClientError>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) if error.class() == Class::Retry && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, Hlc, NodeId};

    use super::*;

    #[test]
    fn a_key_may_have_only_acknowledged_or_unknown_values() {
        let at = |hlc| Stamp { epoch: Epoch(1), hlc: Hlc(hlc), node: NodeId(1) };
        let held = |hlc, value: &'static str| (at(hlc), Bytes::from_static(value.as_bytes()));
        let mut promise = Promise::default();
        assert!(promise.allows(None) && !promise.allows(Some(&held(1, "a"))), "nothing was acknowledged");
        promise.acknowledged = Some(held(1, "a"));
        assert!(promise.allows(Some(&held(1, "a"))));
        assert!(!promise.allows(None), "the value is lost");
        assert!(!promise.allows(Some(&held(2, "a"))), "the value was written twice");
        assert!(!promise.allows(Some(&held(1, "b"))), "the key has another value");
        promise.unknown = Some("b".into());
        assert!(promise.allows(Some(&held(1, "a"))) && promise.allows(Some(&held(9, "b"))));
        assert!(!promise.allows(None) && !promise.allows(Some(&held(9, "c"))));
    }
}
