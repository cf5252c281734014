//! Administration: namespaces and nodes.

use std::{sync::Arc, time::Duration};

use duet_proto::{
    self as proto, LateWrite, Mode, NamespaceInfo, NamespaceName, NodeId, NodeInfo, Request, Response, Retention,
    SwitchInfo, UpgradeInfo,
};

use crate::{
    ClientError,
    client::{Shared, deadline, unexpected},
    request::{NodeAnswer, RequestPolicy},
};

/// The properties of a new namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNamespace {
    /// The first mode.
    pub mode: Mode,
    /// The number of members, if [`NewNamespace::members`] is empty. `None` means up to three.
    pub replicas: Option<u32>,
    /// The members. If it is empty, the cluster chooses them.
    pub members: Vec<NodeId>,
    /// In eventual mode, the number of members that must sync a write before it is acknowledged.
    pub copies: u32,
}

impl NewNamespace {
    /// Returns a strong namespace on up to three nodes.
    #[must_use]
    pub fn strong() -> NewNamespace {
        NewNamespace { mode: Mode::Strong, replicas: None, members: Vec::new(), copies: 1 }
    }

    /// Returns an eventual namespace on up to three nodes. One member acknowledges a write.
    #[must_use]
    pub fn eventual() -> NewNamespace {
        NewNamespace { mode: Mode::Eventual, ..NewNamespace::strong() }
    }
}

/// Administration of a cluster. It needs a certificate with the role admin, or for some requests the
/// right to administer their namespace. If the connection
/// breaks during a change, the change ends with `OutcomeUnknown`: check the state before you repeat
/// it.
///
/// ```no_run
/// # async fn example(client: duet_client::Client) -> Result<(), duet_client::ClientError> {
/// use duet_client::NewNamespace;
///
/// let admin = client.admin();
/// let info = admin.create_namespace("orders", NewNamespace::strong()).await?;
/// println!("{} on nodes {:?}", info.name, info.members);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) shared: Arc<Shared>,
    pub(crate) timeout: Duration,
}

impl Admin {
    /// Returns a handle with another time for each request.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Admin {
        Admin { timeout, ..self.clone() }
    }

    /// Creates a namespace.
    ///
    /// # Errors
    /// [`ClientError`], `NamespaceExists` among them.
    pub async fn create_namespace(
        &self,
        name: impl AsRef<str>,
        new: NewNamespace,
    ) -> Result<NamespaceInfo, ClientError> {
        let NewNamespace { mode, replicas, members, copies } = new;
        let name = NamespaceName::new(name)?;
        self.info(proto::Admin::CreateNamespace { name, mode, replicas, members, copies }).await
    }

    /// Returns all namespaces.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn namespaces(&self) -> Result<Vec<NamespaceInfo>, ClientError> {
        match self.ask(proto::Admin::ListNamespaces).await? {
            NodeAnswer { response: Response::Namespaces(list), .. } => Ok(list),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns one namespace.
    ///
    /// # Errors
    /// [`ClientError`], `NamespaceNotFound` among them.
    pub async fn namespace(&self, name: impl AsRef<str>) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::ShowNamespace { name: NamespaceName::new(name)? }).await
    }

    /// Deletes a namespace with all its data.
    ///
    /// # Errors
    /// [`ClientError`], `NamespaceNotFound` among them.
    pub async fn delete_namespace(&self, name: impl AsRef<str>) -> Result<(), ClientError> {
        self.done(proto::Admin::DeleteNamespace { name: NamespaceName::new(name)? }).await
    }

    /// Changes the members of a namespace.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_members(
        &self,
        name: impl AsRef<str>,
        members: Vec<NodeId>,
    ) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::SetMembers { name: NamespaceName::new(name)?, members }).await
    }

    /// Changes the number of members of an eventual namespace that must sync a write before it is
    /// acknowledged. This returns when the catalog has the change, and the members follow one by
    /// one. In a strong namespace, a majority syncs each write, and the number takes effect after a
    /// switch.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if there are fewer members.
    pub async fn set_copies(&self, name: impl AsRef<str>, copies: u32) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::SetCopies { name: NamespaceName::new(name)?, copies }).await
    }

    /// Switches a namespace to another mode while it is in use. This returns when the catalog has
    /// the switch, and [`Admin::switch`] reports its progress. The switch does not wait for the
    /// members in `without`. A second call during a switch changes this list.
    ///
    /// # Errors
    /// [`ClientError`]; `Changing` during another change of the namespace.
    pub async fn switch_mode(
        &self,
        name: impl AsRef<str>,
        to: Mode,
        without: Vec<NodeId>,
    ) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::SwitchMode { name: NamespaceName::new(name)?, to, without }).await
    }

    /// Aborts a switch. A switch to strong ends at once, and the namespace remains eventual. A
    /// switch to eventual may have passed the point of no return: it then completes, and the
    /// namespace returns to strong by itself.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if there is no switch.
    pub async fn abort_switch(&self, name: impl AsRef<str>) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::AbortSwitch { name: NamespaceName::new(name)? }).await
    }

    /// Gives up the late writes of a member that will not return.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn forget(&self, name: impl AsRef<str>, node: NodeId) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::Forget { name: NamespaceName::new(name)?, node }).await
    }

    /// Returns the progress of a switch, the members that may still bring late writes, and the
    /// earlier switches.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn switch(&self, name: impl AsRef<str>) -> Result<SwitchInfo, ClientError> {
        match self.ask(proto::Admin::ShowSwitch { name: NamespaceName::new(name)? }).await? {
            NodeAnswer { response: Response::Switch(info), .. } => Ok(*info),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns up to `limit` late writes of a node in a namespace: those that it still holds, and
    /// those that it has brought. Each member has its own, so only `node` is asked.
    ///
    /// # Errors
    /// [`ClientError`]; `Unreachable` or `TimedOut` if the node does not answer.
    pub async fn late(&self, name: impl AsRef<str>, node: NodeId, limit: u32) -> Result<Vec<LateWrite>, ClientError> {
        let request = proto::Admin::ListLate { name: NamespaceName::new(name)?, limit };
        let deadline = deadline(self.timeout);
        let policy = RequestPolicy { only_node: Some(node), ..self.shared.policy(deadline, self.timeout) };
        match self.shared.run(policy, Request::Admin(request)).await? {
            NodeAnswer { response: Response::Late(list), .. } => Ok(list),
            other => Err(unexpected(&other)),
        }
    }

    /// Adds a node with this address to the catalog, and returns its new id.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn add_node(&self, address: impl Into<String>) -> Result<NodeInfo, ClientError> {
        self.node(proto::Admin::AddNode { address: address.into() }).await
    }

    pub(crate) async fn node(&self, request: proto::Admin) -> Result<NodeInfo, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Node(info), .. } => Ok(info),
            other => Err(unexpected(&other)),
        }
    }

    /// Removes a node from the cluster. It must not be a member of any namespace.
    ///
    /// # Errors
    /// [`ClientError`], `NodeNotFound` among them.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), ClientError> {
        self.done(proto::Admin::RemoveNode { node }).await
    }

    /// Holds the cluster at its feature level, or allows the next level as soon as every node
    /// supports it. [`Client::upgrade`](crate::Client::upgrade) shows the progress.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` for holding a cluster that already changes to the next
    /// level.
    pub async fn hold_level(&self, hold: bool) -> Result<UpgradeInfo, ClientError> {
        match self.ask(proto::Admin::SetLevel { hold }).await? {
            NodeAnswer { response: Response::Upgrade(info), .. } => Ok(*info),
            other => Err(unexpected(&other)),
        }
    }

    /// Sets how long a strong namespace keeps earlier values, for [`Namespace::at`](crate::Namespace::at)
    /// and for watches that were away. `None` ends the history. Needs feature level 2.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_history(
        &self,
        name: impl AsRef<str>,
        history: Option<Retention>,
    ) -> Result<Option<Retention>, ClientError> {
        let name = NamespaceName::new(name.as_ref())?;
        self.kept(proto::Admin::SetHistory { name, history }).await
    }

    /// Deletes the history of a strong namespace up to a revision. Clients can still read as of it. A future revision
    /// stands for the present one.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if the namespace keeps no history.
    pub async fn compact(&self, name: impl AsRef<str>, revision: u64) -> Result<(), ClientError> {
        let name = NamespaceName::new(name.as_ref())?;
        self.kept(proto::Admin::Compact { name, revision }).await.map(drop)
    }

    /// Returns how long a strong namespace keeps earlier values.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn history(&self, name: impl AsRef<str>) -> Result<Option<Retention>, ClientError> {
        self.kept(proto::Admin::ShowHistory { name: NamespaceName::new(name.as_ref())? }).await
    }

    async fn kept(&self, request: proto::Admin) -> Result<Option<Retention>, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::History(history), .. } => Ok(history),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a request that is safe to repeat, to one node or to any. The command line needs this for snapshots and recoveries.
    ///
    /// # Errors
    /// [`ClientError`].
    #[doc(hidden)]
    pub async fn step(&self, only_node: Option<NodeId>, request: proto::Admin) -> Result<Response, ClientError> {
        let policy = RequestPolicy { only_node, ..self.shared.policy(deadline(self.timeout), self.timeout) };
        Ok(self.shared.run(policy, Request::Admin(request)).await?.response)
    }

    /// Sends a request for administration.
    pub(crate) async fn ask(&self, request: proto::Admin) -> Result<NodeAnswer, ClientError> {
        let write = request.is_write();
        // Operators learn at once of another change that blocks a switch.
        let waits_for_change = !matches!(
            request,
            proto::Admin::SwitchMode { .. } | proto::Admin::AbortSwitch { .. } | proto::Admin::Forget { .. }
        );
        let system = self.shared.system();
        let policy = RequestPolicy {
            namespace: system.as_deref(),
            prefers_leader: true,
            write,
            safe: !write,
            waits_for_change,
            ..self.shared.policy(deadline(self.timeout), self.timeout)
        };
        let answer = match request.namespace() {
            Some(name) if write && !matches!(request, proto::Admin::CreateNamespace { .. }) => {
                self.change(policy, name, &request).await?
            }
            _ => self.shared.run(policy, Request::Admin(request)).await?,
        };
        if write {
            self.shared.refresh(policy.deadline).await;
        }
        Ok(answer)
    }

    /// Sends a change with the id of its namespace. It can arrive long after its timeout, and must not reach a later
    /// namespace of the same name then.
    async fn change(
        &self,
        mut policy: RequestPolicy<'_>,
        name: &NamespaceName,
        request: &proto::Admin,
    ) -> Result<NodeAnswer, ClientError> {
        if self.shared.namespace_id(name).is_none() {
            self.shared.refresh(policy.deadline).await;
        }
        loop {
            policy.precondition.id = self.shared.namespace_id(name);
            let answer = self.shared.run(policy, Request::Admin(request.clone())).await;
            // A request that does not find its namespace fetches the topology.
            let refused = matches!(answer, Err(ClientError::Cluster(proto::Error::NamespaceNotFound { .. })));
            if !refused || self.shared.namespace_id(name).is_none_or(|id| Some(id) == policy.precondition.id) {
                return answer;
            }
        }
    }

    async fn info(&self, request: proto::Admin) -> Result<NamespaceInfo, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Namespace(info), .. } => Ok(info),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn done(&self, request: proto::Admin) -> Result<(), ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Done, .. } => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}
