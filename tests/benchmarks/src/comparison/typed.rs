//! Counters and sets as targets: each put of a load becomes an addition.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;

use duet_bench::{Failure, Target};

const SET: Bytes = Bytes::from_static(b"set");

/// A counter for each key of a load.
#[derive(Clone)]
pub(crate) struct Counters<T>(pub T);

impl<T: Target> Target for Counters<T> {
    async fn put(&self, key: Bytes, _: Bytes) -> Result<(), Failure> {
        self.0.count([b"counter/", &key[..]].concat().into()).await
    }

    async fn get(&self, _: Bytes) -> Result<bool, Failure> {
        Err(Failure::unsupported())
    }
}

/// A set for each key of a load. Each put adds the same member again, so the sets do not grow.
#[derive(Clone)]
pub(crate) struct SmallSets<T>(pub T);

impl<T: Target> Target for SmallSets<T> {
    async fn put(&self, key: Bytes, _: Bytes) -> Result<(), Failure> {
        self.0.add_members([b"set/", &key[..]].concat().into(), vec!["member".into()]).await
    }

    async fn get(&self, _: Bytes) -> Result<bool, Failure> {
        Err(Failure::unsupported())
    }
}

/// One set that is filled with the keys of a load. Each put adds a new member beside its key: redis does not write if a
/// set has the member already.
#[derive(Clone)]
pub(crate) struct LargeSet<T> {
    target: T,
    added: Arc<AtomicU64>,
}

impl<T> LargeSet<T> {
    /// Returns the same set through each connection.
    pub(crate) fn through(targets: Vec<T>) -> Vec<LargeSet<T>> {
        let added = Arc::new(AtomicU64::new(0));
        targets.into_iter().map(|target| LargeSet { target, added: added.clone() }).collect()
    }
}

impl<T: Target> Target for LargeSet<T> {
    async fn put(&self, key: Bytes, _: Bytes) -> Result<(), Failure> {
        let member = [&key[..], &self.added.fetch_add(1, Ordering::Relaxed).to_be_bytes()[3..]].concat();
        self.target.add_members(SET, vec![member.into()]).await
    }

    async fn get(&self, _: Bytes) -> Result<bool, Failure> {
        Err(Failure::unsupported())
    }

    async fn fill(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Failure> {
        self.target.add_members(SET, entries.into_iter().map(|(key, _)| key).collect()).await
    }
}
