//! Administration: namespaces and nodes.

use std::time::Duration;

use duet_proto::{
    self as proto, LateWrite, Mode, NamespaceInfo, NamespaceName, NodeId, NodeInfo, Response, Retention,
    SettingsPatch, SwitchInfo, UpgradeInfo,
};
use duet_routing::{AdminHandle, NodeAnswer, Routed};

use crate::{Client, ClientError, settings::change};

/// The properties of a new namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNamespace {
    /// The first mode.
    pub mode: Mode,
    /// The number of members, if [`NewNamespace::members`] is empty. `None` means up to three.
    pub replicas: Option<u32>,
    /// The members. If it is empty, the cluster chooses them.
    pub members: Vec<NodeId>,
    /// In eventual mode, the number of members that must sync a write before it is acknowledged, or
    /// [`NewNamespace::AUTO_COPIES`].
    pub copies: u32,
}

impl NewNamespace {
    /// The default for copies: a write waits for a second member as long as one answers, and is acknowledged alone otherwise.
    pub const AUTO_COPIES: u32 = 0;

    /// Returns a strong namespace on up to three nodes.
    #[must_use]
    pub fn strong() -> NewNamespace {
        NewNamespace { mode: Mode::Strong, replicas: None, members: Vec::new(), copies: NewNamespace::AUTO_COPIES }
    }

    /// Returns an eventual namespace on up to three nodes, with [`NewNamespace::AUTO_COPIES`].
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
    pub(crate) handle: AdminHandle,
}

impl Routed for Admin {
    type Handle = AdminHandle;

    fn routing(&self) -> &AdminHandle {
        &self.handle
    }
}

impl Admin {
    /// Returns a handle with another time for each request.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Admin {
        Admin { handle: AdminHandle { timeout, ..self.handle.clone() } }
    }

    /// Returns a handle that reads what one node knows if the catalog has no quorum. [`Admin::was_local`] tells whether it has.
    #[must_use]
    pub fn or_local(&self) -> Admin {
        Admin { handle: AdminHandle { was_local: Some(Default::default()), ..self.handle.clone() } }
    }

    /// Returns whether a read of this handle or its clones has come from one node, and may be out of date.
    #[must_use]
    pub fn was_local(&self) -> bool {
        self.handle.was_local.as_ref().is_some_and(|was_local| was_local.load(std::sync::atomic::Ordering::Relaxed))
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
        // Every new namespace with one copy begins with `auto`.
        let info =
            self.info(proto::Admin::CreateNamespace { name, mode, replicas, members, copies: copies.max(1) }).await?;
        if copies == 1 { self.set_copies(info.name.as_str(), 1).await } else { Ok(info) }
    }

    /// Returns all namespaces.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn namespaces(&self) -> Result<Vec<NamespaceInfo>, ClientError> {
        match self.ask(proto::Admin::ListNamespaces).await? {
            NodeAnswer { response: Response::Namespaces(list), .. } => Ok(list),
            other => Err(other.unexpected()),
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
    /// switch. [`NewNamespace::AUTO_COPIES`] returns to the default.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if there are fewer members.
    pub async fn set_copies(&self, name: impl AsRef<str>, copies: u32) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::SetCopies { name: NamespaceName::new(name)?, copies }).await
    }

    /// Lets the cluster give a namespace this number of replicas, on nodes of its choice.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` for fewer replicas than copies.
    pub async fn set_replicas(&self, name: impl AsRef<str>, replicas: u32) -> Result<NamespaceInfo, ClientError> {
        self.info(proto::Admin::SetReplicas { name: NamespaceName::new(name)?, replicas }).await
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
            other => Err(other.unexpected()),
        }
    }

    /// Returns up to `limit` late writes of a node in a namespace: those that it still holds, and
    /// those that it has brought. Each member has its own, so only `node` is asked.
    ///
    /// # Errors
    /// [`ClientError`]; `Unreachable` or `TimedOut` if the node does not answer.
    pub async fn late(&self, name: impl AsRef<str>, node: NodeId, limit: u32) -> Result<Vec<LateWrite>, ClientError> {
        let request = proto::Admin::ListLate { name: NamespaceName::new(name)?, limit };
        match self.handle.run_repeatable(Some(node), request).await? {
            NodeAnswer { response: Response::Late(list), .. } => Ok(list),
            other => Err(other.unexpected()),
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
            other => Err(other.unexpected()),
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
            other => Err(other.unexpected()),
        }
    }

    /// Sets how long a strong namespace keeps earlier values, for [`Namespace::at`](crate::Namespace::at)
    /// and for watches that were away. `None` ends the history.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_history(
        &self,
        name: impl AsRef<str>,
        history: Option<Retention>,
    ) -> Result<Option<Retention>, ClientError> {
        self.kept(change(name, SettingsPatch { retention: Some(history), ..SettingsPatch::default() })?).await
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
            NodeAnswer { response: Response::Settings(settings, _), .. } => Ok(settings.retention),
            NodeAnswer { response: Response::History(history), .. } => Ok(history),
            other => Err(other.unexpected()),
        }
    }

    pub(crate) async fn ask(&self, request: proto::Admin) -> Result<NodeAnswer, ClientError> {
        self.handle.run(request).await
    }

    pub(crate) fn client(&self) -> Client {
        self.handle.cluster.clone().into()
    }

    async fn info(&self, request: proto::Admin) -> Result<NamespaceInfo, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Namespace(info), .. } => Ok(info),
            other => Err(other.unexpected()),
        }
    }

    pub(crate) async fn done(&self, request: proto::Admin) -> Result<(), ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Done, .. } => Ok(()),
            other => Err(other.unexpected()),
        }
    }
}
