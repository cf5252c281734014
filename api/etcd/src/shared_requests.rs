//! One request for all watches that ask for the same changes.
//!
//! The processes of a service often watch the same keys. After an event, their watches stand at the same position. A request for
//! each would take a third of the time until the last one has the next event.

use std::{collections::HashMap, sync::Arc};

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;

type Request<T> = BoxFuture<'static, T>;
type Running<T> = Arc<Mutex<HashMap<Vec<u8>, WeakShared<Request<T>>>>>;

/// The running requests, by a key that determines their answer.
#[derive(Debug)]
pub(crate) struct SharedRequests<T>(Running<T>);

/// A caller's part in a request. The request runs as long as any caller waits for it.
pub(crate) enum Part<T> {
    Begun(Shared<Request<T>>),
    Joined(Shared<Request<T>>),
}

impl<T: Clone + Send + Sync + 'static> SharedRequests<T> {
    pub(crate) fn new() -> SharedRequests<T> {
        SharedRequests(Arc::default())
    }

    /// Joins the running request with this key, or begins one.
    pub(crate) fn join(&self, key: Vec<u8>, begin: impl FnOnce() -> Request<T>) -> Part<T> {
        let mut running = self.0.lock();
        if let Some(request) = running.get(&key).and_then(WeakShared::upgrade) {
            return Part::Joined(request);
        }
        let listing = Listing { running: self.0.clone(), key: key.clone() };
        let request = begin().inspect(move |_| drop(listing)).boxed().shared();
        running.extend(request.downgrade().map(|request| (key, request)));
        Part::Begun(request)
    }
}

/// The entry of a request, until it is answered or dropped. A later caller must not get the same answer again.
struct Listing<T> {
    running: Running<T>,
    key: Vec<u8>,
}

impl<T> Drop for Listing<T> {
    fn drop(&mut self) {
        self.running.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_a_request_until_its_answer() {
        let requests = SharedRequests::new();
        let ask = |key: &str, answer: u32| match requests.join(key.into(), || async move { answer }.boxed()) {
            Part::Begun(request) | Part::Joined(request) => request,
        };
        let [first, second, third] = [1, 2, 3].map(|answer| ask("a", answer));
        assert_eq!(ask("b", 4).await, 4);

        // The request outlives the caller that has begun it.
        drop(first);
        assert_eq!(second.await, 1);
        assert_eq!(ask("a", 5).await, 5);
        assert_eq!(third.await, 1);

        drop(ask("abandoned", 6));
        assert!(requests.0.lock().is_empty());
    }
}
