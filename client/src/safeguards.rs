//! The settings that protect the clients of a namespace from switches and restores.

use duet_proto::{self as proto, NamespaceName, RecentClient, Response, Safeguards, SettingsPatch, content};
use duet_routing::NodeAnswer;

use crate::{Admin, ClientError, EachNode, settings::change};

impl Admin {
    /// Forbids switches of a namespace's mode, or allows them again.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` during a switch.
    pub async fn set_pinned(&self, name: impl AsRef<str>, pinned: bool) -> Result<Safeguards, ClientError> {
        self.with_safeguards(change(name, SettingsPatch { pinned: Some(pinned), ..SettingsPatch::default() })?).await
    }

    /// Begins or ends a restore. In between, the namespace serves only certificates with the role admin, so that no client
    /// sees a part of its data. Begin before you create the namespace.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_restoring(&self, name: impl AsRef<str>, restoring: bool) -> Result<Safeguards, ClientError> {
        self.with_safeguards(proto::Admin::SetRestoring { name: NamespaceName::new(name)?, restoring }).await
    }

    /// Raises the revision of a namespace above `above`, and above all that any namespace has had until now. A strong
    /// namespace reaches [`Safeguards::first_revision`] a moment later, and its history begins again there.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn raise_revision(&self, name: impl AsRef<str>, above: u64) -> Result<Safeguards, ClientError> {
        self.with_safeguards(proto::Admin::RaiseRevision { name: NamespaceName::new(name)?, above }).await
    }

    /// Returns the safeguards of a namespace.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn safeguards(&self, name: impl AsRef<str>) -> Result<Safeguards, ClientError> {
        self.with_safeguards(proto::Admin::ShowSafeguards { name: NamespaceName::new(name)? }).await
    }

    /// Asks all nodes for the clients that have used comparisons in a namespace in the last ten minutes.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn comparing(&self, name: impl AsRef<str>) -> Result<EachNode<Vec<RecentClient>>, ClientError> {
        let request = proto::Admin::ListComparing { name: NamespaceName::new(name)? };
        self.client().ask_each(request.into(), content!(Clients)).await
    }

    async fn with_safeguards(&self, request: proto::Admin) -> Result<Safeguards, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Settings(_, safeguards), .. } => Ok(safeguards),
            NodeAnswer { response: Response::Safeguards(safeguards), .. } => Ok(safeguards),
            other => Err(other.unexpected()),
        }
    }
}
