//! What the gate needs of the catalog.

use duet_proto::{NamespaceId, NamespaceName, NamespacePolicy, RightsTable};

/// The catalog as of one moment.
pub trait Policy: Send + Sync + 'static {
    /// Returns a number that rises whenever another function would give another result.
    fn revision(&self) -> u64;

    /// Returns the date of a time of the cluster. The revision does not count its changes.
    fn date_of(&self, time_ms: u64) -> u64 {
        time_ms
    }

    /// Returns the id of a namespace.
    fn id(&self, name: &NamespaceName) -> Option<NamespaceId>;

    /// Returns the rights table of a namespace. The catalog's own namespace has the rights table of the cluster.
    fn rights_table(&self, id: NamespaceId) -> Option<&RightsTable>;

    /// Returns the rights tables of all namespaces that have one, but not that of the cluster.
    fn rights_tables(&self) -> Vec<(&NamespaceName, &RightsTable)>;

    /// Returns the policy of a namespace.
    fn namespace_policy(&self, id: NamespaceId) -> NamespacePolicy;

    /// Returns the number of nodes.
    fn nodes(&self) -> u32 {
        1
    }

    /// Returns the rights table of the cluster.
    fn cluster(&self) -> Option<&RightsTable> {
        self.rights_table(NamespaceId::SYSTEM)
    }

    /// Returns the rights table of a namespace.
    fn rights_table_of(&self, name: &NamespaceName) -> Option<&RightsTable> {
        self.rights_table(self.id(name).filter(|id| *id != NamespaceId::SYSTEM)?)
    }

    /// Returns whether a namespace is being restored.
    fn is_restoring(&self, _: &NamespaceName) -> bool {
        false
    }

    /// Returns the secret part of the key that signs tokens for a namespace. It changes when the tokens must end.
    fn token_secret(&self, _: &NamespaceName) -> Vec<u8> {
        Vec::new()
    }

    /// Returns whether clients have only granted rights in a namespace.
    fn is_closed(&self, name: &NamespaceName) -> bool {
        self.cluster().into_iter().chain(self.rights_table_of(name)).any(|table| table.closed)
    }
}

/// A bug that the simulation can plant. It has an effect only in development builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Decides all requests of a connection by the rights that it had at first.
    RightsOfFirstRequest,
    /// Lets a watch wait on although its right has ended.
    WatchesOutliveRights,
    /// Admits any amount of writes, whatever the links deliver.
    NoWriteWindow,
    /// Derives the session of an idempotency key before the node has the secret of the cluster.
    KeysWithoutSecret,
    /// Shows the switches of an open namespace only to a client with a grant.
    SwitchesNeedGrants,
}
