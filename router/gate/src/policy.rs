//! What the gate needs of the catalog.

use duet_proto::{NamespaceId, NamespaceName, NamespacePolicy, RightsTable};

/// The catalog as of one moment.
pub trait Policy: Send + Sync + 'static {
    /// Returns a number that rises whenever another function would give another result.
    fn revision(&self) -> u64;

    /// Returns the id of a namespace.
    fn id(&self, name: &NamespaceName) -> Option<NamespaceId>;

    /// Returns the realm of a namespace. The catalog's own namespace has the realm of the cluster.
    fn realm(&self, id: NamespaceId) -> Option<&RightsTable>;

    /// Returns the realms of all namespaces that have one, but not that of the cluster.
    fn realms(&self) -> Vec<(&NamespaceName, &RightsTable)>;

    /// Returns whether any realm exists. Until then, the cluster has no tenants.
    fn has_rights(&self) -> bool {
        self.cluster().is_some() || !self.realms().is_empty()
    }

    /// Returns the terms of a namespace.
    fn terms(&self, id: NamespaceId) -> NamespacePolicy;

    /// Returns the realm of the cluster.
    fn cluster(&self) -> Option<&RightsTable> {
        self.realm(NamespaceId::SYSTEM)
    }

    /// Returns the realm of a namespace.
    fn realm_of(&self, name: &NamespaceName) -> Option<&RightsTable> {
        self.realm(self.id(name).filter(|id| *id != NamespaceId::SYSTEM)?)
    }

    /// Returns whether clients have only granted rights in a namespace.
    fn is_closed(&self, name: &NamespaceName) -> bool {
        self.cluster().into_iter().chain(self.realm_of(name)).any(|realm| realm.closed)
    }
}

/// A bug that the simulation can plant. It has an effect only with the feature `planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// Decides all requests of a connection by the rights that it had at first.
    RightsOfFirstRequest,
    /// Lets a watch wait on although its right has ended.
    WatchesOutliveRights,
}
