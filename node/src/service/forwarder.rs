//! Sends checked requests to the members of their namespace.
//!
//! An etcd client knows neither members nor epochs, and cannot retry a write safely. The node does that for it, with the
//! rules of `duet-routing`. If they choose this node, the request
//! reaches the router by a function call.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    DataRequest, Error, NamespaceName, NodeId, Query, Request, Response, WayInBug, Zone, founding::Founding,
    recovery::Generation,
};
use duet_routing::{CallOptions, ClientError, Cluster, ClusterConfig, LocalNode, NamespaceHandle};
use duet_transport::{BoxFuture, Network, Tls};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::local::Local;
use crate::node::WeakNode;

/// The time for which all reads pass the forwarder after a direct one has failed. The forwarder remembers the member that
/// answers, so a slow replica on this node delays few reads.
const AFTER_FAILED_READ: Duration = Duration::from_secs(30);

/// The connections of a node to the other members, with the node's own certificate.
#[derive(Debug)]
pub(crate) struct Forwarder {
    node: NodeId,
    cluster: Arc<Cluster>,
    failed_read: Mutex<Option<Instant>>,
}

impl Forwarder {
    /// Returns the forwarder of a node. It opens no socket until a request must go to another node.
    pub(crate) fn new(
        node: WeakNode,
        tls: Tls,
        network: Arc<dyn Network>,
        seed: Option<u64>,
        zone: Option<Zone>,
    ) -> Result<Forwarder, ClientError> {
        let id = node.id();
        let cluster = Cluster::new(ClusterConfig {
            local: Some((id, Arc::new(InProcess(node)))),
            tls: Some(tls),
            network,
            seed,
            zone,
            keeps_times: true,
            ..ClusterConfig::default()
        })?;
        Ok(Forwarder { node: id, cluster: Arc::new(cluster), failed_read: Mutex::default() })
    }

    /// Uses another certificate for new connections.
    pub(crate) fn renew(&self, tls: Tls) -> Result<(), Error> {
        self.cluster.renew(tls).map_err(|error| self.cause(error))
    }

    /// Sends nothing to other clusters with the same name. They would trust this node's check of permissions.
    pub(crate) fn belong_to(&self, founding: &Founding) {
        self.cluster.belong_to(founding);
    }

    /// Sends nothing more to the lost nodes of a generation.
    pub(crate) fn fence(&self, generation: &Generation) {
        self.cluster.fence(generation);
    }

    /// Notes that a replica on this node has not answered a direct read.
    pub(super) fn note_failed_read(&self) {
        *self.failed_read.lock() = Some(Instant::now());
    }

    /// Returns whether a direct read has failed lately.
    pub(super) fn takes_all_reads(&self) -> bool {
        self.failed_read.lock().is_some_and(|failed| failed.elapsed() < AFTER_FAILED_READ)
    }

    /// Runs a request on a member of its namespace, or `only` on one node.
    pub(crate) async fn send(
        &self,
        only: Option<NodeId>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, Error> {
        // A request sees what this node has, as in etcd. A session of all clients together would slow each down.
        let call = CallOptions { timeout: Some(timeout), node: only, session: false, ..CallOptions::default() };
        let response = match request {
            // A request with a session comes from a client that routes by itself.
            Request::Data(DataRequest { namespace, epoch: _, op, attempt: None, tokens, consistency, options })
                if tokens.is_empty() =>
            {
                let namespace = self.namespace(namespace, CallOptions { consistency: *consistency, ..call });
                let options =
                    if WayInBug::ForwardsWithoutOptions.is_planted() { &Default::default() } else { options };
                namespace.run_with(op.clone(), options).await.map(Response::Data)
            }
            Request::Query(Query::Term(name)) => self.namespace(name, call).term().await.map(Response::Term),
            _ => return Err(Error::InvalidRequest { why: "this request must name the node that runs it".into() }),
        };
        response.map_err(|error| self.cause(error))
    }

    /// Sends a request to a node, once and unchanged.
    pub(super) async fn relay(&self, to: NodeId, request: &Request, timeout: Duration) -> Result<Response, Error> {
        match self.cluster.relay(to, request, timeout).await? {
            Response::Error(error) => Err(error),
            response => Ok(response),
        }
    }

    fn namespace(&self, name: &NamespaceName, options: CallOptions) -> NamespaceHandle {
        let mut namespace = NamespaceHandle::new(&self.cluster, name);
        namespace.options = options;
        namespace
    }

    /// Returns an error of the routing as an error of this node. It still says whether a write may have run.
    fn cause(&self, error: ClientError) -> Error {
        match error {
            ClientError::Cluster(error) => error,
            ClientError::TimedOut { after, why } => Error::TimedOut { after_ms: after.as_millis() as u64, why },
            ClientError::Unexpected { .. } => Error::OutcomeUnknown { why: error.to_string() },
            error => Error::Unavailable { node: self.node, why: error.to_string() },
        }
    }
}

/// This node, as one of the members among which the forwarder chooses.
#[derive(Debug)]
struct InProcess(WeakNode);

impl LocalNode for InProcess {
    fn answer(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Response> {
        let node = self.0.upgrade();
        let answer = async move { Local { node: &node? }.run_forwarded(&request, timeout).await };
        Box::pin(async move { answer.await.unwrap_or_else(Response::Error) })
    }

    fn now_ms(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| node.now_ms())
    }

    fn hears(&self, other: NodeId) -> bool {
        self.0.hears(other)
    }
}
