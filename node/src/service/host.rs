//! The node for protocols that have listeners of their own.

use std::sync::Arc;

use duet_front::{Call, Host, Origin};
use duet_gate::Gate;
use duet_proto::{ClusterName, Error, LocalNamespace, LocalTerm, NamespaceName, NodeId, Response};
use duet_transport::BoxFuture;

use crate::{Node, node::WeakNode};

/// A node that its protocols do not keep alive. A connection that outlasts the stop therefore does not hold the store.
#[derive(Debug)]
struct NodeHost {
    node: WeakNode,
    cluster: ClusterName,
    gate: Arc<Gate>,
}

impl Node {
    /// Returns this node for a protocol, such as etcd's API.
    #[must_use]
    pub fn host(&self) -> Arc<dyn Host> {
        Arc::new(NodeHost::new(self))
    }
}

impl NodeHost {
    fn new(node: &Node) -> NodeHost {
        NodeHost {
            node: node.downgrade(),
            cluster: node.config().cluster.clone(),
            gate: node.router().gate().clone(),
        }
    }
}

impl Host for NodeHost {
    fn call<'a>(&'a self, origin: Origin<'a>, call: Call) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move { self.node.upgrade()?.service().call(origin, &call).await })
    }

    fn hears(&self, other: NodeId) -> bool {
        self.node.hears(other)
    }

    fn count_watch(&self) -> Box<dyn Send> {
        Box::new(self.node.upgrade().ok().map(|node| node.counters().count_watch()))
    }

    fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    fn id(&self) -> NodeId {
        self.node.id()
    }

    fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    fn clock_steps(&self) -> duet_proto::ClockSteps {
        self.node.upgrade().map(|node| node.clock().steps()).unwrap_or_default()
    }

    fn now_ms(&self) -> u64 {
        self.node.upgrade().map_or(0, |node| node.now_ms())
    }

    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        let node = self.node.upgrade().ok()?;
        let view = node.router().view();
        let record = &view.namespace(name)?.record;
        Some(LocalNamespace {
            has_outbox: record.members.contains(&node.config().node) || node.router().deferred_writes(name) > 0,
            id: record.id,
            mode: record.mode,
            history: view.settings_of(record.id).history().is_some(),
        })
    }

    fn has_node(&self, id: NodeId) -> bool {
        self.node.upgrade().is_ok_and(|node| node.router().view().is_active(id))
    }

    fn members(&self, name: &NamespaceName) -> Vec<NodeId> {
        let members = |node: Node| Some(Vec::from_iter(node.router().view().namespace(name)?.record.involved()));
        self.node.upgrade().ok().and_then(members).unwrap_or_default()
    }

    fn last_revision(&self, name: &NamespaceName) -> u64 {
        self.node.upgrade().map_or(0, |node| node.router().view().last_revision(name))
    }

    fn term(&self, name: &NamespaceName) -> LocalTerm {
        self.node.upgrade().map_or(LocalTerm::Elsewhere, |node| node.term(name))
    }

    fn sickness(&self) -> Option<String> {
        self.node.upgrade().ok()?.sickness(None)
    }

    fn in_contact(&self, name: &NamespaceName) -> bool {
        self.node.upgrade().is_ok_and(|node| node.router().in_contact(name))
    }
}
