//! Requests to a node in the same process. They need no connection.

use std::{
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use duet_proto::{
    Error, LocalNamespace, LocalTerm, NamespaceName, NodeId, Request, Response, frame::RequestFrame,
    recovery::Generation,
};
use duet_transport::BoxFuture;
use parking_lot::Mutex;

use crate::{Client, pool::PoolConnection, retry::Target};

/// A node that runs in the same process. The daemon implements this, so that its own services need no
/// connection; see [`Builder::within`](crate::Builder::within).
pub trait LocalNode: fmt::Debug + Send + Sync + 'static {
    /// Answers a request, within the time that it has. If the future is dropped, the request may still run.
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response>;

    /// Returns the time of the node's clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Returns what the node itself knows of a namespace, or `None` if it knows none with this name.
    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        let _ = name;
        None
    }

    /// Returns the term of a namespace: a number that rises with each leader.
    fn term(&self, name: &NamespaceName) -> LocalTerm {
        let _ = name;
        LocalTerm::Untold
    }

    /// Returns `false` if the node has a strong replica of a namespace that has no contact with a leader.
    fn in_contact(&self, name: &NamespaceName) -> bool {
        let _ = name;
        true
    }

    /// Returns the way to another node if it leads through this one. With `None`, the client connects to the node itself.
    fn way_to(&self, node: NodeId) -> Option<Arc<dyn LocalNode>> {
        let _ = node;
        None
    }
}

impl Client {
    /// Refuses the nodes that the node in this process knows to be lost.
    #[doc(hidden)]
    pub fn fence(&self, generation: &Generation) {
        self.shared.pool.connector.fence(generation);
    }

    /// Sends the request of another client to a node, once and unchanged. The caller must limit the wait.
    ///
    /// # Errors
    /// `Unavailable` if the request was not sent, and `OutcomeUnknown` if the connection ended before the answer.
    #[doc(hidden)]
    pub async fn pass_on(&self, node: NodeId, request: Request, timeout: Duration) -> Result<Response, Error> {
        let unavailable = |why: String| Error::Unavailable { node, why };
        let connect = || self.shared.pool.connection(Target::Node(node));
        let connection = match connect() {
            // This client learns the addresses with the topology.
            None => self.topology().await.ok().and_then(|_| connect()),
            known => known,
        };
        let connection = match connection.ok_or(Error::NodeNotFound { node })? {
            PoolConnection::Ready(connection) => connection,
            PoolConnection::Connecting(result) => {
                let connected = result.await.map_err(|error| unavailable(error.to_string()))?;
                connected.map_err(|failure| unavailable(failure.why))?
            }
        };
        let is_write = request.data().is_some_and(|data| data.op.is_write());
        let mut frame =
            RequestFrame { id: 0, timeout_ms: timeout.as_millis().try_into().unwrap_or(u32::MAX), request };
        let mut sent =
            connection.send(&mut frame, None).map_err(|_| unavailable("its connection is full or closed".into()))?;
        poll_fn(|cx| sent.poll(cx)).await.map_err(|_| {
            self.shared.pool.lost(&connection);
            let why = "the connection ended before the answer came".to_owned();
            if is_write { Error::OutcomeUnknown { why } } else { unavailable(why) }
        })
    }
}

/// A request to a local node. It runs in the task of its caller. Nobody locks the mutex; with it, references to the
/// call can be sent to other threads.
pub(crate) struct LocalCall(Mutex<BoxFuture<'static, Response>>);

impl LocalCall {
    pub(crate) fn new(node: &Arc<dyn LocalNode>, request: Request, timeout: Duration) -> LocalCall {
        LocalCall(Mutex::new(node.answer(request, timeout)))
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Response> {
        self.0.get_mut().as_mut().poll(cx)
    }
}

impl fmt::Debug for LocalCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCall").finish_non_exhaustive()
    }
}
