//! The node that serves the API, as far as the API needs it beside the clients of its users.

use bytes::Bytes;
use duet_client::{NamespaceId, NamespaceName, NodeId};

/// The facts that a node has in memory.
pub trait ServingNode: Send + Sync {
    /// Returns the id of the node.
    fn id(&self) -> NodeId;

    /// Returns the time of the cluster, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Returns whether the node serves requests. With `needs_majority`, it must also reach most nodes.
    fn is_ready(&self, needs_majority: bool) -> bool;

    /// Returns the name of the namespace with an id, if it exists.
    fn name_of(&self, id: NamespaceId) -> Option<NamespaceName>;

    /// Returns the same part of an answer. It counts for the budget of memory until the connection has sent it.
    fn hold(&self, namespace: &NamespaceName, body: Bytes) -> Bytes;

    /// Returns whether the namespace with an id was deleted.
    fn is_deleted(&self, id: NamespaceId) -> bool;
}
