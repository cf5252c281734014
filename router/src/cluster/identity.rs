//! The cluster to which this node belongs. The transport refuses the nodes of all others.

use std::collections::BTreeMap;

use duet_proto::{
    Boot, NamespaceName,
    founding::{ClusterIdentity, Founding},
    planted_bug,
};
use duet_store::{Batch, Start, StoreError, founding_batch};
use parking_lot::Mutex;

use super::Cluster;

/// The founding that this node has stored when it was admitted.
pub(crate) struct StoredFounding(Mutex<Option<Founding>>);

impl StoredFounding {
    pub(crate) fn new(start: &Start) -> StoredFounding {
        StoredFounding(Mutex::new(start.founding.clone()))
    }
}

/// Binds this node to a cluster, together with `batch`. It has no replica yet, so no other cluster has changed one.
pub(super) async fn bind(cluster: &Cluster, founding: Founding, mut batch: Batch) -> Result<(), StoreError> {
    batch.append(founding_batch(&founding)?);
    cluster.committer.submit(batch).await?;
    *cluster.founding.0.lock() = Some(founding);
    publish(cluster);
    Ok(())
}

/// Tells the transport what this node knows of its cluster.
pub(crate) fn publish(cluster: &Cluster) {
    let mut identity = current(cluster);
    planted_bug!(cluster, NameIsIdentity, identity = ClusterIdentity::default());
    planted_bug!(cluster, LostNodesAccepted, identity.removed.clear());
    if let Some(node) = cluster.monitor.sensors.get() {
        node.belong_to(&identity);
    }
}

/// Returns the identity. Releases up to 0.3.0 have left it in the list of founders, or in the catalog.
pub(super) fn current(cluster: &Cluster) -> ClusterIdentity {
    let view = cluster.view();
    let started = view.nodes.iter().filter(|(_, entry)| entry.record.boot > Boot(0));
    let mut disks = BTreeMap::from_iter(started.map(|(node, entry)| (*node, entry.record.disk)));

    let stored = cluster.founding.0.lock().clone();
    let of_founders = || cluster.config.start.founders.as_ref().map(Founding::from);
    let of_catalog = || {
        let founders = &view.namespace(&NamespaceName::system())?.record.initial;
        Some(Founding(founders.iter().map(|node| (*node, disks.get(node).copied())).collect()))
    };
    let founding = stored.or_else(of_founders).or_else(of_catalog);

    for (node, disk) in founding.iter().flat_map(|founding| &founding.0) {
        disks.extend(disk.map(|disk| (*node, disk)));
    }
    let founded_ms = view.secret.as_ref().map_or(0, |secret| secret.stamp.hlc.millis());
    let boots = view.nodes.iter().map(|(node, entry)| (*node, entry.record.boot)).collect();
    let removed = view.nodes.keys().copied().filter(|node| !view.is_active(*node)).collect();
    ClusterIdentity { founding, disks, boots, removed, founded_ms }
}
