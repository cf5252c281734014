//! The disk space of namespaces, its quota, and default quotas.

use duet_proto::{self as proto, DefaultQuota, NamespaceName, Query, Response, SettingsPatch, Storage, content};
use duet_routing::NodeAnswer;

use crate::{Admin, Client, ClientError, EachNode, settings::change};

impl Client {
    /// Asks all nodes for the disk space of one namespace, or of all that have a quota.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn storage(&self, namespace: Option<&str>) -> Result<EachNode<Vec<Storage>>, ClientError> {
        let name = namespace.map(NamespaceName::new).transpose()?;
        self.ask_each(Query::Storage(name).into(), content!(Storage)).await
    }
}

impl Admin {
    /// Limits the disk space of a namespace on each member, with its history and tombstones. `None` removes the limit.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_disk_quota(&self, name: impl AsRef<str>, bytes: Option<u64>) -> Result<(), ClientError> {
        self.ask(change(name, SettingsPatch { max_disk: Some(bytes), ..SettingsPatch::default() })?).await.map(drop)
    }

    /// Sets the quotas with which new namespaces begin if their names match a pattern. Without any limit, it removes the
    /// pattern. Returns all default quotas.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_default_quota(&self, default: DefaultQuota) -> Result<Vec<DefaultQuota>, ClientError> {
        let patch = SettingsPatch::all_quotas(default.quota, default.disk).into();
        self.with_defaults(proto::Admin::ChangeDefaultQuota { pattern: default.pattern, patch }).await
    }

    /// Returns all default quotas, ordered by pattern.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn default_quotas(&self) -> Result<Vec<DefaultQuota>, ClientError> {
        self.with_defaults(proto::Admin::ShowDefaultQuotas).await
    }

    async fn with_defaults(&self, request: proto::Admin) -> Result<Vec<DefaultQuota>, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::DefaultQuotas(all), .. } => Ok(all),
            other => Err(other.unexpected()),
        }
    }
}
