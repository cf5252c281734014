//! Zones, and the placement of replicas and leaders.

use duet_proto::{
    self as proto, Balance, NamespaceName, NodeFacts, NodeId, NodeInfo, Placement, Query, Response, SettingsPatch,
    Zone,
};
use duet_routing::NodeAnswer;

use crate::{Admin, Client, ClientError, settings::change};

impl Client {
    /// Returns all nodes that have started, with their zones and their health, as one node sees them.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn nodes(&self) -> Result<Vec<NodeFacts>, ClientError> {
        match self.cluster.ask_any(Query::Nodes.into()).await? {
            NodeAnswer { response: Response::Nodes(nodes), .. } => Ok(nodes),
            other => Err(other.unexpected()),
        }
    }
}

impl Admin {
    /// Returns the plan and the progress of the placement driver.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn balance(&self) -> Result<Balance, ClientError> {
        match self.ask(proto::Admin::ShowBalance).await? {
            NodeAnswer { response: Response::Balance(balance), .. } => Ok(*balance),
            other => Err(other.unexpected()),
        }
    }

    /// Holds or resumes the placement driver. Moves that have begun are completed.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn hold_balance(&self, hold: bool) -> Result<(), ClientError> {
        self.done(proto::Admin::HoldBalance { hold }).await
    }

    /// Returns the rules by which a namespace is placed.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn placement(&self, name: impl AsRef<str>) -> Result<Placement, ClientError> {
        self.with_placement(proto::Admin::ShowPlacement { name: NamespaceName::new(name)? }).await
    }

    /// Hands the members of a namespace over to the placement driver, or fixes them, as [`Admin::set_members`] does.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_automatic(&self, name: impl AsRef<str>, automatic: bool) -> Result<Placement, ClientError> {
        self.with_placement(change(name, SettingsPatch { automatic: Some(automatic), ..SettingsPatch::default() })?)
            .await
    }

    /// Sets the zone in which the leader of a namespace should be. A zone without nodes has no effect.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_leader_zone(&self, name: impl AsRef<str>, zone: Option<Zone>) -> Result<Placement, ClientError> {
        self.with_placement(change(name, SettingsPatch { leader_zone: Some(zone), ..SettingsPatch::default() })?)
            .await
    }

    /// Begins to move all replicas and leaders away from a node, also those of fixed namespaces, or lets it serve again.
    ///
    /// # Errors
    /// [`ClientError`], `NodeNotFound` among them.
    pub async fn drain_node(&self, node: NodeId, drain: bool) -> Result<(), ClientError> {
        self.done(proto::Admin::DrainNode { node, drain }).await
    }

    /// Adds a node that gets the replicas of `node`, which is then removed. Without an address, it takes that of the old node.
    ///
    /// # Errors
    /// [`ClientError`]; `Changing` if the old node still runs at that address.
    pub async fn replace_node(&self, node: NodeId, address: Option<String>) -> Result<NodeInfo, ClientError> {
        self.node(proto::Admin::ReplaceNode { node, address }).await
    }

    async fn with_placement(&self, request: proto::Admin) -> Result<Placement, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Settings(settings, _), .. } => Ok(settings.placement()),
            NodeAnswer { response: Response::Placement(placement), .. } => Ok(placement),
            other => Err(other.unexpected()),
        }
    }
}
