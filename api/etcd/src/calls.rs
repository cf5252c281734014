//! The calls of a connection run in its task, as for Duet's own clients. Each call then costs no task of its own, and
//! wakes no other thread. A connection with very many calls needs more than one core, so further ones get tasks.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{StreamExt, stream::FuturesUnordered};
use hyper::rt::Executor;
use parking_lot::Mutex;

/// Calls that run in the task of their connection.
const HERE: usize = 64;

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts the calls of a connection.
#[derive(Clone, Default)]
pub(crate) struct Starter(Arc<Mutex<Vec<Call>>>);

impl<F> Executor<F> for Starter
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, call: F) {
        self.0.lock().push(Box::pin(call));
    }
}

/// A connection together with its calls. It ends with the connection.
pub(crate) struct WithCalls<C> {
    pub(crate) connection: C,
    started: Starter,
    running: FuturesUnordered<Call>,
}

impl<C> WithCalls<C> {
    /// The connection must use the starter.
    pub(crate) fn new(connection: C, started: Starter) -> WithCalls<C> {
        WithCalls { connection, started, running: FuturesUnordered::new() }
    }

    fn take_started(&mut self) {
        let started = std::mem::take(&mut *self.started.0.lock());
        for call in started {
            if self.running.len() < HERE {
                self.running.push(call);
            } else {
                tokio::spawn(call);
            }
        }
    }
}

impl<C: Future + Unpin> Future for WithCalls<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        // An answer wakes the connection, which then sends it.
        let ended = Pin::new(&mut self.connection).poll(context);
        self.take_started();
        while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
        ended
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn all_calls_run_beside_their_connection() {
        let starter = Starter::default();
        let (done, mut answers) = mpsc::unbounded_channel();
        let calls = 3 * HERE;
        let start = starter.clone();
        let mut begun = false;
        let mut answered = 0;
        let connection = poll_fn(move |context| {
            if !std::mem::replace(&mut begun, true) {
                for call in 0..calls {
                    let done = done.clone();
                    start.execute(async move {
                        tokio::task::yield_now().await;
                        done.send(call).unwrap();
                    });
                }
            }
            while answered < calls {
                std::task::ready!(answers.poll_recv(context));
                answered += 1;
            }
            Poll::Ready(answered)
        });
        assert_eq!(WithCalls::new(connection, starter).await, calls);
    }
}
