//! The way of a write that may be deferred.
//!
//! Only one node may get the permission to defer a write. Otherwise two outboxes could have it, or one outbox and the log:
//!
//! ```text
//!   write, may defer ──► the nearest member ── ticket ──► the same member, until its outbox is empty
//!                               └─ it certainly has not run the write ──► ordinary write ── NoQuorum of node 3 ──► node 3, may defer
//! ```

use std::sync::Arc;

use duet_proto::{
    Answer, Class, Error, Mode, NodeId, Op, Outcome, RequestOptions,
    deferred::{Defer, Intent},
};

use crate::{CallOptions, ClientError, LocalNode, NamespaceHandle};

/// Runs a write, or lets one node defer it.
pub(crate) async fn run(namespace: &NamespaceHandle, op: Op) -> Result<Answer, ClientError> {
    Intent::of(&op)?;
    if namespace.mode().is_none() {
        namespace.identify(None).await?;
    }
    let bound = outbox_node(namespace);
    if let Some(node) = bound.or_else(|| nearest_member(namespace)) {
        match run_on(namespace, node, op.clone()).await {
            Err(ClientError::Cluster(Error::NotHere { .. })) => {}
            Err(error) if bound.is_none() && error.class() == Class::Retry => {}
            result => return result,
        }
    }

    let refusal = match namespace.run(op.clone()).await {
        Err(error @ ClientError::Cluster(Error::NoQuorum { .. })) => error,
        result => return result,
    };
    // The node of a gateway cannot tell another one who the client is.
    let node = namespace.state.with(|state| state.without_quorum).filter(|_| namespace.cluster.local.is_none());
    let Some(node) = node else { return Err(refusal) };
    run_on(namespace, node, op).await
}

/// Returns the node whose outbox the next write or read must see: that of a gateway, or the one that has deferred the last write.
pub(crate) fn outbox_node(namespace: &NamespaceHandle) -> Option<NodeId> {
    // The node itself knows its role. The members that the client has heard of may be those from before a move.
    let has_outbox =
        |local: &Arc<dyn LocalNode>| local.namespace(namespace.name()).is_some_and(|known| known.has_outbox);
    let own = namespace.cluster.pool.own_node().filter(|_| namespace.cluster.local.as_ref().is_some_and(has_outbox));
    namespace.state.with(|state| {
        namespace.options.node.or(own).or(state.deferring_on).filter(|_| state.mode == Some(Mode::Strong))
    })
}

/// Returns the member that a client most likely still reaches in an outage.
fn nearest_member(namespace: &NamespaceHandle) -> Option<NodeId> {
    let cluster = &namespace.cluster;
    let members = namespace.state.with(|state| (state.mode == Some(Mode::Strong)).then(|| state.members.clone()))?;
    let distances = members.into_iter().filter_map(|member| Some((cluster.pool.ready(member)?.rtt(), member)));
    distances.min().map(|(_, member)| member).filter(|_| cluster.local.is_none())
}

async fn run_on(namespace: &NamespaceHandle, node: NodeId, op: Op) -> Result<Answer, ClientError> {
    let options = RequestOptions { defer: Defer::Allowed, ..RequestOptions::default() };
    let result = namespace.with(CallOptions { node: Some(node), ..namespace.options }).run_with(op, &options).await;
    namespace.state.with(|state| match &result {
        Ok(answer) => state.deferring_on = matches!(answer.outcome, Outcome::Deferred(_)).then_some(node),
        // A node that does not answer must not hold the client while the others have a quorum.
        Err(error)
            if matches!(error.cluster(), None | Some(Error::NotHere { .. } | Error::OutcomeUnknown { .. })) =>
        {
            state.deferring_on = None;
        }
        // The earlier writes of this client may still wait there.
        Err(_) => {}
    });
    result
}
