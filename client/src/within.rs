//! Requests to a node in the same process. They need no connection.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use duet_proto::{Mode, NamespaceId, NamespaceName, Request, Response};
use duet_transport::BoxFuture;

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
}

/// What a node itself knows of the term of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalTerm {
    /// The term.
    Known(u64),
    /// Only the members of the namespace know it.
    Elsewhere,
    /// The feature level of the cluster is too low for terms.
    Untold,
}

/// What a node itself knows of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNamespace {
    /// Its id. A later namespace with the same name has another one.
    pub id: NamespaceId,
    /// Its mode.
    pub mode: Mode,
    /// Whether it keeps a history while it is strong.
    pub history: bool,
}

/// A request to a local node. It runs in the task of its caller. Nobody locks the mutex; with it, references to the
/// call can be sent to other threads.
pub(crate) struct LocalCall(Mutex<BoxFuture<'static, Response>>);

impl LocalCall {
    pub(crate) fn new(node: &Arc<dyn LocalNode>, request: Request, timeout: Duration) -> LocalCall {
        LocalCall(Mutex::new(node.answer(request, timeout)))
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Response> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(cx)
    }
}

impl fmt::Debug for LocalCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCall").finish_non_exhaustive()
    }
}
