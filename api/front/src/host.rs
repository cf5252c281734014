//! The node, as a protocol sees it.

use std::{fmt, sync::Arc, time::Duration};

use duet_gate::{Charge, ClientContext, Gate};
use duet_proto::{
    ClockSteps, ClusterName, Error, LocalNamespace, LocalTerm, NamespaceName, NodeId, Request, Response,
};
use duet_transport::BoxFuture;

/// The node in which a protocol runs. [`Host::call`] is the only function that reaches data, and it checks rights and
/// quotas itself. The other functions return facts that the node has in memory.
pub trait Host: fmt::Debug + Send + Sync + 'static {
    /// Checks a call, and runs it or forwards it. If the future is dropped, the request may still run.
    fn call<'a>(&'a self, origin: Origin<'a>, call: Call) -> BoxFuture<'a, Result<Response, Error>>;

    /// Returns the gate, which knows the users and makes the [`ClientContext`] of a connection.
    fn gate(&self) -> &Arc<Gate>;

    /// Returns the id of the node.
    fn id(&self) -> NodeId;

    /// Returns the name of the cluster.
    fn cluster(&self) -> &ClusterName;

    /// Returns the time of the node's clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Returns the steps that give that time its dates.
    fn clock_steps(&self) -> ClockSteps {
        ClockSteps::default()
    }

    /// Returns the namespace with a name, if the node knows one.
    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace>;

    /// Returns whether a node belongs to the cluster.
    fn has_node(&self, node: NodeId) -> bool;

    /// Returns the members of a namespace, with those that join or leave.
    fn members(&self, name: &NamespaceName) -> Vec<NodeId>;

    /// Returns the revision that those of an eventual namespace must exceed: the last one of its strong epochs.
    fn last_revision(&self, name: &NamespaceName) -> u64;

    /// Returns the term of a namespace: a number that rises with each leader.
    fn term(&self, name: &NamespaceName) -> LocalTerm;

    /// Returns `false` if the node has a strong replica of a namespace that has no contact with a leader.
    fn in_contact(&self, name: &NamespaceName) -> bool;

    /// Returns `false` if the node has lost its link to another one.
    fn hears(&self, _other: NodeId) -> bool {
        true
    }

    /// Counts a watch that waits for the call of another one, until the result is dropped.
    fn count_watch(&self) -> Box<dyn Send> {
        Box::new(())
    }

    /// Returns the reason if the node is sick, so that clients should use another one.
    fn sickness(&self) -> Option<String> {
        None
    }
}

/// The party for which a call runs.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A client, with its rights and quotas.
    Client(&'a ClientContext, Charge),
    /// A check of health, a metric, or the header of an answer. It needs no user, and can learn no key and change
    /// nothing: it may only ask queries, and for the current position of a namespace.
    Monitor,
}

/// A request, with the node that must run it.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request.
    pub request: Request,
    /// The node that runs it.
    pub route: Route,
    /// The time for the answer. A watch may take its time of waiting in addition.
    pub timeout: Duration,
}

/// The node that runs a request. Administration always runs on the node that knows the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node. If it is no member of the namespace, the error names the members. For clients that know the cluster.
    Local,
    /// One node, which gets the request once and unchanged. For clients that know the cluster but reach only this node.
    Node(NodeId),
    /// Any member of the namespace, or a certain one. This node numbers the write, follows switches and retries. For
    /// clients that know nothing of the cluster.
    Member(Option<NodeId>),
}
