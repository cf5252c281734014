//! Requests to a node in the same process. They need no connection.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use duet_proto::{ClockSteps, LocalNamespace, LocalTerm, NamespaceName, NodeId, Request, Response};
use duet_transport::BoxFuture;
use parking_lot::Mutex;

/// A node that runs in the same process. The daemon implements this, so that its own services need no
/// connection; see `Builder::within`.
pub trait LocalNode: fmt::Debug + Send + Sync + 'static {
    /// Answers a request, within the time that it has. If the future is dropped, the request may still run.
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response>;

    /// Returns the time of the node's clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Returns the steps that give that time its dates.
    fn clock_steps(&self) -> ClockSteps {
        ClockSteps::default()
    }

    /// Returns what the node itself knows of a namespace, or `None` if it knows none with this name.
    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        let _ = name;
        None
    }

    /// Returns the term of a namespace: a number that rises with each leader.
    fn term(&self, name: &NamespaceName) -> LocalTerm {
        let _ = name;
        LocalTerm::Elsewhere
    }

    /// Returns `false` if the node has a strong replica of a namespace that has no contact with a leader.
    fn in_contact(&self, name: &NamespaceName) -> bool {
        let _ = name;
        true
    }

    /// Returns `false` if the node has lost its link to another one. A write to it could only end with an unknown outcome.
    fn hears(&self, node: NodeId) -> bool {
        let _ = node;
        true
    }

    /// Returns the way to another node if it leads through this one. With `None`, the client connects to the node itself.
    fn way_to(&self, node: NodeId) -> Option<Arc<dyn LocalNode>> {
        let _ = node;
        None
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
