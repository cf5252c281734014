//! The way of a write that may be deferred.
//!
//! Only one node may get the permission to defer a write. Otherwise two outboxes could have it, or one outbox and the log:
//!
//! ```text
//!   ordinary write ── certain NoQuorum of node 3 ──► the same write, may defer ──► node 3, until its outbox is empty
//! ```

use duet_proto::{
    Answer, Class, Error, Mode, NodeId, Op, Outcome, RequestOptions,
    deferred::{Defer, Intent},
};

use crate::{CallOptions, ClientError, NamespaceHandle};

/// Runs a write, or lets one node defer it.
pub(crate) async fn run(namespace: &NamespaceHandle, op: Op) -> Result<Answer, ClientError> {
    Intent::of(&op)?;
    if namespace.mode().is_none() {
        namespace.identify(None).await?;
    }
    if let Some(node) = outbox_node(namespace) {
        match run_on(namespace, node, op.clone()).await {
            Err(ClientError::Cluster(Error::NotHere { .. })) => {}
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
    let own = namespace.cluster.pool.own_node();
    namespace.state.with(|state| {
        let usual = own.filter(|own| state.members.contains(own)).or(state.deferring_on);
        namespace.options.node.or(usual).filter(|_| state.mode == Some(Mode::Strong))
    })
}

async fn run_on(namespace: &NamespaceHandle, node: NodeId, op: Op) -> Result<Answer, ClientError> {
    let options = RequestOptions { defer: Defer::Allowed, ..RequestOptions::default() };
    let result = namespace.with(CallOptions { node: Some(node), ..namespace.options }).run_with(op, &options).await;
    let stays = match &result {
        Ok(answer) => matches!(answer.outcome, Outcome::Deferred(_)),
        // A node that does not answer must not hold the client while the others have a quorum.
        Err(error) => error.cluster().is_some() && error.class() == Class::Caller,
    };
    namespace.state.with(|state| state.deferring_on = stays.then_some(node));
    result
}
