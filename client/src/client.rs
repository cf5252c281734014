//! The client of one cluster.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use duet_proto::{
    CertificateEnd, NamespaceName, NodeId, NodeInfo, NodeStatus, Query, Request, Response, Topology, UpgradeInfo,
    content,
};
use duet_routing::{AdminHandle, Cluster, NamespaceHandle, NodeAnswer, Routed};
use duet_transport::Tls;

use crate::{Admin, Builder, ClientError, EachNode, Namespace, Options};

/// A client of one cluster. It is cheap to clone, and all clones share their connections, session
/// and limits.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
}

/// The state of a cluster, as its nodes report it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The catalog, as one node sees it.
    pub topology: Topology,
    /// All nodes of the catalog, ordered by id.
    pub nodes: Vec<NodeReport>,
}

/// One node of a [`ClusterStatus`].
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node's entry in the catalog.
    pub info: NodeInfo,
    /// The node's own report, or the reason why there is none.
    pub status: Result<NodeStatus, ClientError>,
}

impl Client {
    /// Starts to build a client.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Creates a client from the environment variables that the command `duet` uses; see
    /// [`Builder::from_env`]. It connects with the first request.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), duet_client::ClientError> {
    /// let client = duet_client::Client::from_env()?;
    /// client.namespace("orders")?.put("o/1", "new").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Configuration`] names the missing variables, or the file that cannot be used.
    pub fn from_env() -> Result<Client, ClientError> {
        Builder::from_env()?.build()
    }

    /// Returns a namespace for reading and writing. This sends nothing, so only the first request
    /// shows whether the namespace exists.
    ///
    /// # Errors
    /// [`Error::InvalidName`](crate::Error::InvalidName) if `name` is not a valid name.
    pub fn namespace(&self, name: impl AsRef<str>) -> Result<Namespace, ClientError> {
        Ok(NamespaceHandle::new(&self.cluster, &NamespaceName::new(name)?).into())
    }

    /// Returns a handle for administration, which needs a certificate with the role admin.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin { handle: AdminHandle::new(&self.cluster) }
    }

    /// Fetches the topology from a node.
    ///
    /// # Errors
    /// [`ClientError`] if no node answers in time.
    pub async fn topology(&self) -> Result<Arc<Topology>, ClientError> {
        self.cluster.topology().await
    }

    /// Returns the topology that the client learned last. This sends nothing.
    #[must_use]
    pub fn last_topology(&self) -> Option<Arc<Topology>> {
        self.cluster.last_topology()
    }

    /// Takes `count` consecutive numbers that are unique in the whole cluster and increase over
    /// time. A call that begins after another one has ended gets higher numbers, whichever clients
    /// and nodes were involved, and through failovers and restarts. Use them as fencing tokens, as
    /// ids, or to order events of several namespaces.
    ///
    /// The upper 48 bits of a number are milliseconds since 1970, as far as the nodes' clocks
    /// allow. Some numbers may be skipped.
    ///
    /// ```no_run
    /// # async fn example(client: duet_client::Client) -> Result<(), duet_client::ClientError> {
    /// let token = client.timestamps(1).await?.start;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - `NoQuorum` if the cluster has no majority,
    /// - `TooLarge` for more than [`limits::TIMESTAMPS`](crate::limits::TIMESTAMPS), and
    ///   `InvalidRequest` for 0.
    pub async fn timestamps(&self, count: u32) -> Result<Range<u64>, ClientError> {
        match self.cluster.ask_any(Request::Timestamps(count)).await? {
            NodeAnswer { response: Response::Timestamps { first }, .. } => Ok(first..first + u64::from(count)),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the cluster's feature level, and the build of each node.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn upgrade(&self) -> Result<UpgradeInfo, ClientError> {
        match self.cluster.ask_any(Query::Upgrade.into()).await? {
            NodeAnswer { response: Response::Upgrade(info), .. } => Ok(*info),
            other => Err(other.unexpected()),
        }
    }

    /// Asks all nodes for their status at the same time. If a node does not answer within
    /// [`Options::status_patience`], its report has the reason.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        let topology = self.topology().await?;
        let mut answers = self.cluster.ask_each(&topology, Query::Status.into(), content!(Status)).await;
        let report = |info: &NodeInfo| {
            let status = answers.remove(&info.id)?.map(|status| *status);
            Some(NodeReport { info: info.clone(), status })
        };
        let mut nodes = Vec::from_iter(topology.nodes.iter().filter_map(report));
        nodes.sort_by_key(|report| report.info.id);
        Ok(ClusterStatus { topology: Topology::clone(&topology), nodes })
    }

    /// Asks all nodes at the same time when their certificates expire. Nodes that do not answer are
    /// left out.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn certificates(&self) -> Result<BTreeMap<NodeId, Vec<CertificateEnd>>, ClientError> {
        let answers = self.ask_each(Query::Certificates.into(), content!(Certificates)).await?;
        Ok(answers.into_iter().filter_map(|(node, ends)| Some((node, ends.ok()?))).collect())
    }

    /// Sends a request to all nodes at the same time.
    pub(crate) async fn ask_each<T>(
        &self,
        request: Request,
        read: fn(Response) -> Option<T>,
    ) -> Result<EachNode<T>, ClientError> {
        let topology = self.topology().await?;
        Ok(self.cluster.ask_each(&topology, request, read).await)
    }

    /// Uses another certificate of the same client for new connections. The client replaces open
    /// connections as they grow old, so no request fails or waits.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if the certificate belongs to another client. The client then
    /// keeps the one that it has.
    pub fn renew(&self, tls: Tls) -> Result<(), ClientError> {
        self.cluster.renew(tls)
    }

    /// Returns the options of the client.
    #[must_use]
    pub fn options(&self) -> &Options {
        self.cluster.options()
    }
}

impl Routed for Client {
    type Handle = Arc<Cluster>;

    fn routing(&self) -> &Arc<Cluster> {
        &self.cluster
    }
}

impl From<Arc<Cluster>> for Client {
    fn from(cluster: Arc<Cluster>) -> Client {
        Client { cluster }
    }
}
