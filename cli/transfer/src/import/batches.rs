//! Lets the records of an import share requests.
//!
//! A few batches are under way at a time. The actions that arrive meanwhile form the next ones.

use std::sync::{Mutex, PoisonError};

use duet_client::{ActionResult, Class, ClientError, Namespace};
use duet_proto::{Action, Op, Outcome, limits};
use duet_routing::Routed;
use futures::future::join_all;
use tokio::sync::{Semaphore, oneshot};

use super::writer::is_too_soon;

/// The turns that are under way at a time.
const TURNS: usize = 3;
/// A larger record gains nothing from a batch.
const LARGE_BYTES: usize = 4 << 10;
/// The records in one batch. Each has at most two actions. With [`LARGE_BYTES`], they stay below the limit of its bytes.
const RECORDS: usize = limits::TXN_OPS / 2;
/// The number of requests with one record that are under way at a time. More would only wait in the nodes.
const SINGLE_REQUESTS: usize = 256;

/// The result of the first action of a record.
type First = Result<Option<ActionResult>, ClientError>;
type Waiting = (Vec<Action>, oneshot::Sender<First>);

/// The records that wait for a batch.
pub(super) struct SharedBatches {
    namespace: Namespace,
    waiting: Mutex<Vec<Waiting>>,
    turns: Semaphore,
    single: Semaphore,
}

impl SharedBatches {
    pub(super) fn new(namespace: &Namespace) -> SharedBatches {
        SharedBatches {
            namespace: namespace.clone(),
            waiting: Mutex::default(),
            turns: Semaphore::new(TURNS),
            single: Semaphore::new(SINGLE_REQUESTS),
        }
    }

    /// Runs the actions of a record of `bytes`, and returns the result of the first one. They must bear being repeated.
    pub(super) async fn run(&self, actions: Vec<Action>, bytes: usize) -> First {
        if bytes <= LARGE_BYTES {
            match self.share(actions.clone()).await {
                Some(Err(error)) if is_too_soon(&error) => return Err(error),
                // Another record may be the cause, for example by a quota, a permission or the size of its present value.
                Some(Err(error)) if error.class() == Class::Caller || error.code() == "quota_exceeded" => {}
                Some(Ok(Some(ActionResult::Read { entries, more: true, .. }))) if entries.is_empty() => {}
                Some(result) => return result,
                None => {}
            }
        }
        Ok(self.alone(self.send(actions)).await?.into_iter().next())
    }

    /// Runs the request of a single record, in its turn.
    pub(super) async fn alone<T>(&self, request: impl Future<Output = T>) -> T {
        let _turn = self.single.acquire().await;
        // Few records come here, and without the box each would have room for this.
        Box::pin(request).await
    }

    async fn share(&self, actions: Vec<Action>) -> Option<First> {
        let (reply, result) = oneshot::channel();
        // The first record of each turn sends all.
        let is_first = {
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.push((actions, reply));
            waiting.len() == 1
        };
        if is_first {
            Box::pin(self.take_turn()).await;
        }
        result.await.ok()
    }

    async fn take_turn(&self) {
        let _turn = self.turns.acquire().await;
        let mut waiting =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner)).into_iter();
        let batches = std::iter::from_fn(|| Some(Vec::from_iter(waiting.by_ref().take(RECORDS))));
        join_all(batches.take_while(|batch| !batch.is_empty()).map(|batch| self.answer_all(batch))).await;
    }

    async fn answer_all(&self, mut batch: Vec<Waiting>) {
        let lengths = Vec::from_iter(batch.iter().map(|(actions, _)| actions.len()));
        let actions = batch.iter_mut().flat_map(|(actions, _)| std::mem::take(actions)).collect();
        let mut results = self.send(actions).await.map(Vec::into_iter);
        for ((_, reply), length) in batch.into_iter().zip(lengths) {
            let own = results.as_mut().map(|results| results.take(length).reduce(|first, _| first));
            drop(reply.send(own.map_err(|error| error.clone())));
        }
    }

    async fn send(&self, actions: Vec<Action>) -> Result<Vec<ActionResult>, ClientError> {
        match self.namespace.routing().run(Op::Batch { actions }).await?.outcome {
            Outcome::Batch(batch) => Ok(batch.results),
            _ => Ok(Vec::new()),
        }
    }
}
