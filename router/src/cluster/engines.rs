//! The replicas of this node, in whichever engine has them.

use std::collections::BTreeMap;

use duet_engine_strong::Handle as Strong;
use duet_proto::{
    Amount, Answer, Consistency, DataRequest, EpochId, Error, Mode, NamespaceId, NamespaceInfo, NamespaceName, Op,
    Token,
};
use duet_store::StoreError;
use tokio::time::Instant;

use super::Cluster;
use crate::catalog::{Entry, NamespaceRecord, namespace_info};

/// Returns whether this node serves a namespace. In eventual mode, nodes that receive their
/// first copy or are leaving have a replica, but only members serve requests.
pub(crate) fn serves(cluster: &Cluster, record: &NamespaceRecord) -> bool {
    match record.mode {
        Mode::Strong => record.id == NamespaceId::SYSTEM || record.holds(cluster.config.me),
        Mode::Eventual => record.members.contains(&cluster.config.me),
    }
}

/// Returns whether this node has the replica of the current epoch.
pub(crate) fn has_current_replica(cluster: &Cluster, record: &NamespaceRecord) -> bool {
    let replica = EpochId { namespace: record.id, epoch: record.epoch };
    cluster.strong.group(record.id, record.epoch).is_some() || cluster.eventual.replica(replica).is_some()
}

/// Returns how much data this node has of a namespace.
pub(crate) fn amount(cluster: &Cluster, id: NamespaceId) -> Amount {
    cluster.strong.feed(id).amount()
}

/// Sends a request to the local replica of the current epoch. Without the box, each future on the way would store it twice.
pub(crate) async fn call(
    cluster: &Cluster,
    record: &NamespaceRecord,
    request: Box<DataRequest>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let name = request.namespace.clone();
    let answer = match record.mode {
        Mode::Strong => cluster.strong.call(record.id, record.epoch, request, deadline).await,
        Mode::Eventual => cluster.eventual.call(record.id, record.epoch, request, deadline).await,
    };
    match answer {
        Err(Error::NotHere { .. }) => Err(changing(&name, "this node is creating its replica")),
        answer => answer,
    }
}

/// Waits until this member has everything that was acknowledged before the request, or that the session has seen.
pub(crate) async fn await_seen(
    cluster: &Cluster,
    record: &NamespaceRecord,
    name: &NamespaceName,
    token: Option<Token>,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(), Error> {
    let nothing = DataRequest::new(name.clone(), Op::Batch { actions: Vec::new() });
    let request = DataRequest { tokens: Vec::from_iter(token), consistency, ..nothing };
    call(cluster, record, request.into(), deadline).await.map(drop)
}

/// Runs long work beside the threads that serve requests, except in a simulation.
pub(crate) async fn off_thread<T: Send + 'static>(
    cluster: &Cluster,
    read: impl FnOnce(&Strong) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Error> {
    let strong = cluster.strong.clone();
    let node = cluster.config.me;
    if !strong.store().reads_block() {
        return read(&strong).map_err(|error| error.at(node));
    }
    let done = tokio::task::spawn_blocking(move || read(&strong)).await;
    done.map_err(|error| Error::Internal { node, why: error.to_string() })?.map_err(|error| error.at(node))
}

/// Returns the error after which the router holds a request, and tries it again.
pub(crate) fn changing(name: &NamespaceName, why: &str) -> Error {
    Error::Changing { namespace: name.clone(), why: why.into() }
}

/// Returns all namespaces, with the leaders that the local replicas know.
pub(crate) fn namespaces(cluster: &Cluster) -> Vec<NamespaceInfo> {
    let groups = cluster.strong.groups();
    let leaders: BTreeMap<_, _> =
        groups.into_iter().filter_map(|group| Some((group.id.namespace, group.leader?))).collect();
    let view = cluster.view();
    let info = |(name, entry): (&NamespaceName, &Entry<NamespaceRecord>)| {
        namespace_info(name, &entry.record, leaders.get(&entry.record.id).copied())
    };
    view.namespaces.iter().map(info).collect()
}
