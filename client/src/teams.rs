//! Rights, quotas and the audit log.

use bytes::Bytes;
use duet_proto::{
    self as proto, Amount, Error, Grant, Grantee, NamedRightsTable, NamespaceName, NamespacePolicy, NodeId, Query,
    Quota, Recording, Response, RightsChange, RightsFault, ScanLimit, SettingsPatch, Ungranted, Usage, Whoami, audit,
    content,
};
use duet_routing::NodeAnswer;

use crate::{Admin, Client, ClientError, EachNode, settings::change};

impl Client {
    /// Returns the user of this client, and its rights.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn whoami(&self) -> Result<Whoami, ClientError> {
        match self.cluster.ask_any(Query::Whoami.into()).await? {
            NodeAnswer { response: Response::Whoami(me), .. } => Ok(*me),
            other => Err(other.unexpected()),
        }
    }

    /// Asks all nodes how much of its quotas a namespace uses. Without a name, they tell of all namespaces that have quotas or
    /// record their requests.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn usage(&self, namespace: Option<&str>) -> Result<EachNode<Vec<Usage>>, ClientError> {
        self.ask_each(Query::Usage(optional(namespace)?).into(), content!(Usage)).await
    }
}

impl Admin {
    /// Adds rights. A grant for one namespace belongs to its realm, and ends with it. A grant for a pattern, or for a role of
    /// the cluster, belongs to the realm of the cluster.
    ///
    /// ```no_run
    /// # async fn example(client: duet_client::Client) -> Result<(), duet_client::ClientError> {
    /// use duet_client::{Grant, Grantee, KeyRange, Right};
    ///
    /// let grant = Grant::new("team-a.*", [Right::Read, Right::Write])?.of(KeyRange::prefix("carts/"));
    /// client.admin().grant(Grantee::User("app-a".into()), grant).await?;
    /// client.admin().set_closed(None, true).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`]; `Rights` if there is no such role.
    pub async fn grant(&self, to: Grantee, grant: Grant) -> Result<(), ClientError> {
        self.change_grant(grant.namespaces.name(), RightsChange::Grant { to, grant, replaces: false }).await
    }

    /// Removes rights from all grants for the same pattern, and for the same keys or a part of them.
    ///
    /// # Errors
    /// [`ClientError`]; `Rights` if there is no such grant.
    pub async fn revoke(&self, from: Grantee, grant: Grant) -> Result<(), ClientError> {
        self.change_grant(grant.namespaces.name(), RightsChange::Revoke { from, grant, within: true }).await
    }

    async fn change_grant(&self, name: Option<NamespaceName>, change: RightsChange) -> Result<(), ClientError> {
        let changed = self.change_rights(name.as_ref().map(NamespaceName::as_str), change.clone()).await;
        let is_of_role = matches!(
            change,
            RightsChange::Grant { to: Grantee::Role(_), .. } | RightsChange::Revoke { from: Grantee::Role(_), .. }
        );
        match changed.as_ref().err().and_then(ClientError::cluster) {
            Some(Error::Rights(RightsFault::RoleNotFound(_)) | Error::NamespaceNotFound { .. })
                if name.is_some() && is_of_role =>
            {
                match self.change_rights(None, change).await {
                    Err(ClientError::Cluster(Error::Unauthorized { .. })) => changed,
                    shared => shared,
                }
            }
            _ => changed,
        }
    }

    /// Sets whether clients have only the rights that were granted, in a namespace or in the whole cluster.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_closed(&self, namespace: Option<&str>, closed: bool) -> Result<(), ClientError> {
        self.change_rights(namespace, RightsChange::SetClosed(closed)).await
    }

    /// Changes the realm of a namespace, or that of the cluster.
    ///
    /// # Errors
    /// [`ClientError`], `Rights` among them.
    pub async fn change_rights(&self, namespace: Option<&str>, change: RightsChange) -> Result<(), ClientError> {
        self.done(proto::Admin::ChangeRights { name: optional(namespace)?, change: Box::new(change) }).await
    }

    /// Returns the table of rights, as far as this client may see it. The realm of the cluster comes first. With a name, only
    /// the part for that namespace is returned.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn rights(&self, namespace: Option<&str>) -> Result<Vec<NamedRightsTable>, ClientError> {
        match self.ask(proto::Admin::ShowRights { name: optional(namespace)? }).await? {
            NodeAnswer { response: Response::Rights(realms), .. } => Ok(realms),
            other => Err(other.unexpected()),
        }
    }

    /// Asks all nodes for their clients that would lose access if a namespace, or the cluster, were closed.
    ///
    /// # Errors
    /// [`ClientError`] if no node returns the topology in time.
    pub async fn ungranted(&self, namespace: Option<&str>) -> Result<EachNode<Vec<Ungranted>>, ClientError> {
        let request = proto::Admin::ListUngranted { name: optional(namespace)? };
        self.client().ask_each(request.into(), content!(Ungranted)).await
    }

    /// Replaces the quotas of a namespace.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_quota(&self, name: impl AsRef<str>, quota: Quota) -> Result<NamespacePolicy, ClientError> {
        self.with_terms(change(name, SettingsPatch::quota(quota))?).await
    }

    /// Sets which requests of a namespace the nodes record.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_recording(
        &self,
        name: impl AsRef<str>,
        recording: Recording,
    ) -> Result<NamespacePolicy, ClientError> {
        self.with_terms(change(name, SettingsPatch::recording(recording))?).await
    }

    /// Returns the quotas of a namespace, and which of its requests are recorded.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn terms(&self, name: impl AsRef<str>) -> Result<NamespacePolicy, ClientError> {
        self.with_terms(proto::Admin::ShowTerms { name: NamespaceName::new(name)? }).await
    }

    async fn with_terms(&self, request: proto::Admin) -> Result<NamespacePolicy, ClientError> {
        match self.ask(request).await? {
            NodeAnswer { response: Response::Settings(settings, _), .. } => Ok(settings.policy()),
            NodeAnswer { response: Response::Policy(terms), .. } => Ok(*terms),
            other => Err(other.unexpected()),
        }
    }

    /// Lets a member read all its records of a namespace. Returns their amount, and then the amount that it had stored.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn recount(&self, name: impl AsRef<str>, node: NodeId) -> Result<[Amount; 2], ClientError> {
        let request = proto::Admin::Recount { name: NamespaceName::new(name)? };
        match self.handle.run_repeatable(Some(node), request).await? {
            NodeAnswer { response: Response::Recount(amounts), .. } => Ok(*amounts),
            other => Err(other.unexpected()),
        }
    }

    /// Returns up to a thousand lines of the audit log, from the entry with a number on. Each is an object of JSON.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn audit(&self, from: u64) -> Result<Vec<Bytes>, ClientError> {
        let catalog = self.catalog()?;
        let limit = ScanLimit { entries: 1000, ..ScanLimit::default() };
        let (mut entries, mut next) = catalog.scan_page(audit::keys_from(from), limit, None).await?;
        while entries.is_empty() && next.is_some() {
            (entries, next) = catalog.scan_page(audit::keys_from(from), limit, next).await?;
        }
        Ok(entries.into_iter().map(|entry| entry.value).collect())
    }

    /// Returns the number and the hash of the last entry of the audit log.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn audit_end(&self) -> Result<audit::Chain, ClientError> {
        let head = self.catalog()?.get(audit::HEAD).await?;
        Ok(head.and_then(|head| audit::Chain::decode(&head.value)).unwrap_or_default())
    }

    /// Notes in the audit log that this client begins a backup of so many namespaces. It needs no quorum.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn note_backup(&self, namespaces: u64) -> Result<(), ClientError> {
        self.done(proto::Admin::NoteBackup { namespaces }).await
    }

    fn catalog(&self) -> Result<crate::Namespace, ClientError> {
        Ok(self.client().namespace(NamespaceName::SYSTEM)?.timeout(self.handle.timeout))
    }
}

fn optional(name: Option<&str>) -> Result<Option<NamespaceName>, ClientError> {
    Ok(name.map(NamespaceName::new).transpose()?)
}
