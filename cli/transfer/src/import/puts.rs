//! Lets the puts of an import share requests.
//!
//! A few batches are under way at a time. The puts that arrive meanwhile form the next one.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use duet_client::{Class, ClientError, Namespace};
use duet_proto::{Action, Lifetime, Op, limits};
use duet_routing::Routed;
use tokio::sync::{Semaphore, oneshot};

/// The batches that are under way at a time.
const BATCHES: usize = 3;
/// A larger put gains nothing from a batch.
const LARGE_BYTES: usize = 4 << 10;
/// The puts in one batch. With [`LARGE_BYTES`], they stay far below its limit.
const PUTS: usize = limits::TXN_OPS / 2;

type Waiting = (Action, oneshot::Sender<Result<(), ClientError>>);

/// The puts that wait for a batch.
pub(super) struct SharedPuts {
    waiting: Mutex<Vec<Waiting>>,
    turns: Semaphore,
}

impl SharedPuts {
    pub(super) fn new() -> SharedPuts {
        SharedPuts { waiting: Mutex::default(), turns: Semaphore::new(BATCHES) }
    }

    /// Runs a put. No other one of its key may be under way.
    pub(super) async fn run(
        &self,
        namespace: &Namespace,
        key: Bytes,
        value: Bytes,
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        if key.len() + value.len() <= LARGE_BYTES {
            let lifetime = ttl
                .map_or(Lifetime::Unlimited, |ttl| Lifetime::Millis(ttl.as_millis().try_into().unwrap_or(u64::MAX)));
            match self.share(namespace, Action::Put { key: key.clone(), value: value.clone(), lifetime }).await {
                // Another put may be the cause, for example by a quota or a permission.
                Some(Err(error)) if error.class() == Class::Caller || error.code() == "quota_exceeded" => {}
                Some(result) => return result,
                None => {}
            }
        }
        match ttl {
            Some(ttl) => namespace.put_for(key, value, ttl).await.map(drop),
            None => namespace.put(key, value).await.map(drop),
        }
    }

    /// Returns the result of the batch that has had a put.
    async fn share(&self, namespace: &Namespace, put: Action) -> Option<Result<(), ClientError>> {
        let (reply, result) = oneshot::channel();
        // The first put of each batch sends it.
        let is_first = {
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.push((put, reply));
            waiting.len() == 1
        };
        if is_first {
            let _turn = self.turns.acquire().await;
            let mut waiting = std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
            let batches = std::iter::from_fn(|| {
                (!waiting.is_empty()).then(|| waiting.split_off(waiting.len().saturating_sub(PUTS)))
            });
            futures::future::join_all(batches.map(|batch| answer_all(namespace, batch))).await;
        }
        result.await.ok()
    }
}

async fn answer_all(namespace: &Namespace, batch: Vec<Waiting>) {
    let (actions, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let result = namespace.routing().run(Op::Batch { actions }).await.map(drop);
    replies.into_iter().for_each(|reply| drop(reply.send(result.clone())));
}
