//! Connects the service for etcd clients with the node. Its requests reach this node by a function
//! call, and other members over the network like those of any client.

use std::{sync::Arc, time::Duration};

use duet_client::{BoxFuture, Client, ClientError, LocalNamespace, LocalNode, LocalTerm, Options};
use duet_etcd::{Host, Server};
use duet_gate::ClientContext;
use duet_proto::{Error, NamespaceName, NodeId, Request, Requester, Response};
use duet_transport::Tls;
use tokio::sync::watch;

use crate::{Node, node::WeakNode, serve::answer_within};

/// This node, as a client in the same process sees it. It does not keep the node alive.
#[derive(Debug)]
struct Within(WeakNode, Arc<ClientContext>);

/// Answers a request of a visitor.
fn answer(
    node: &WeakNode,
    context: Arc<ClientContext>,
    request: Request,
    timeout: Duration,
) -> BoxFuture<'static, Response> {
    let (node, id) = (node.upgrade(), node.id());
    Box::pin(async move {
        match node {
            Some(node) => answer_within(&node, &context, &request, timeout).await,
            None => Response::Error(stopped(id)),
        }
    })
}

impl LocalNode for Within {
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response> {
        answer(&self.0, self.1.clone(), request, timeout)
    }

    fn now_ms(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| node.now_ms())
    }

    fn namespace(&self, name: &NamespaceName) -> Option<LocalNamespace> {
        let view = self.0.upgrade()?.router().view();
        let record = &view.namespace(name)?.record;
        Some(LocalNamespace { id: record.id, mode: record.mode, history: view.history(record.id).is_some() })
    }

    fn term(&self, name: &NamespaceName) -> LocalTerm {
        self.0.upgrade().map_or(LocalTerm::Untold, |node| node.term(name))
    }

    fn in_contact(&self, name: &NamespaceName) -> bool {
        self.0.upgrade().is_some_and(|node| node.router().in_contact(name))
    }
}

pub(crate) fn stopped(node: NodeId) -> Error {
    Error::Unavailable { node, why: "it has stopped".into() }
}

/// Returns a client that prefers this node.
pub(crate) fn client(node: &Node, tls: Tls) -> Result<Client, ClientError> {
    let options = Options { timeout: duet_etcd::TIMEOUT, ..Options::default() };
    let me = node.router().gate().context(Requester::node(node.config().node));
    Client::builder()
        .within(node.config().node, Arc::new(Within(node.downgrade(), me)))
        .tls(tls)
        .options(options)
        .build()
}

/// Serves etcd clients until `stop` has a value.
pub(crate) async fn serve(node: Node, server: Server, client: Client, stop: watch::Receiver<bool>) {
    let weak = node.downgrade();
    let host = Host {
        client,
        cluster: node.config().cluster.to_string(),
        node: node.config().node,
        gate: node.router().gate().clone(),
        answer: Box::new(move |context, request| answer(&weak, context, request, duet_etcd::TIMEOUT)),
    };
    drop(node);
    server.run(host, stop).await;
}
