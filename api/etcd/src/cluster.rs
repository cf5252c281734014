//! The members of a namespace, and the state of this one.

use std::{collections::BTreeMap, time::Duration};

use duet_front::Route;
use duet_proto::{
    Boot, Consistency, Mode, NamespaceName, NamespaceStatus, NodeId, NodeInfo, NodeStatus, PeerStatus, Query,
    Response,
};
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;
use tonic::Status;

use crate::{
    error,
    header::{member, number},
    namespace::{EtcdNamespace, read_consistency},
    wire::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeInfo, HashKvRequest, HashKvResponse, Member,
        MemberListResponse, StatusResponse, alarm_request::AlarmAction,
    },
};

/// The version of etcd whose API this is. kubeadm refuses versions below 3.5.24.
pub(crate) const VERSION: &str = "3.7.4";
/// The version of etcd's database that belongs to it.
const STORAGE_VERSION: &str = "3.7.0";
/// The size of a database without keys.
const PAGE_BYTES: u64 = 4096;
/// The time for each node to report its addresses.
const URLS_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for a node to report its state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The last known addresses of the members. Clients also learn those of members that are down.
#[derive(Debug, Default)]
pub(crate) struct Members(Mutex<BTreeMap<(NamespaceName, NodeId), Told>>);

/// The addresses that a node has told.
#[derive(Debug)]
struct Told {
    /// The start of the node. Its addresses stay the same until the next one.
    boot: Boot,
    urls: Vec<String>,
}

impl Members {
    pub(crate) async fn list(&self, namespace: &EtcdNamespace) -> Result<MemberListResponse, Status> {
        let now = namespace.now(Consistency::Local).await?;
        let Response::Topology(topology) = query_here(namespace, Query::Topology).await? else {
            return Err(Status::internal("the node has no list of nodes"));
        };
        let Response::Peers(peers) = query_here(namespace, Query::Peers).await? else {
            return Err(Status::internal("the node has no list of its connections"));
        };
        let due = self.due(namespace.name(), namespace.node(), &topology.nodes, &peers);
        let ask = due.into_iter().map(|node| async move {
            let asked =
                namespace.query(Route::Node(node.id), Query::EtcdUrls(namespace.name().clone()), URLS_TIMEOUT);
            match timeout(URLS_TIMEOUT, asked).await {
                Ok(Ok(Response::Urls(urls))) => Some((node, urls)),
                _ => None,
            }
        });
        let answers = join_all(ask).await;
        let replicas = topology.namespaces.iter().find(|info| info.name == *namespace.name());
        let replicas = replicas.map_or(&[][..], |namespace| &namespace.members);
        let mut known = self.lock();
        for (node, urls) in answers.into_iter().flatten() {
            known.insert((namespace.name().clone(), node.id), Told { boot: node.boot, urls });
        }
        let mut urls = Vec::with_capacity(topology.nodes.len());
        for node in &topology.nodes {
            let told = known.get(&(namespace.name().clone(), node.id)).map(|told| told.urls.clone());
            // A member may not have answered since this node has started.
            if told.is_some() || replicas.contains(&node.id) {
                urls.push((node, told));
            }
        }
        drop(known);
        let told: Vec<&String> = urls.iter().filter_map(|(_, urls)| urls.as_ref()).flatten().collect();
        let members = urls.iter().filter(|(_, urls)| urls.as_ref().is_none_or(|urls| !urls.is_empty()));
        let members = members.map(|(node, urls)| Member {
            id: member(node.id),
            name: format!("node-{}", node.id),
            // Clients do not use it, but some refuse a member without it.
            peer_ur_ls: vec![format!("https://{}", node.address)],
            client_ur_ls: urls.clone().unwrap_or_else(|| vec![presumed_url(&node.address, &told)]),
            is_learner: false,
        });
        Ok(MemberListResponse { members: members.collect(), header: namespace.header(now) })
    }

    /// Returns the nodes that must tell their addresses: those that have started since they did. A node that is down cannot,
    /// and a request to it would only take time.
    fn due<'a>(
        &self,
        name: &NamespaceName,
        me: NodeId,
        nodes: &'a [NodeInfo],
        peers: &[PeerStatus],
    ) -> Vec<&'a NodeInfo> {
        let known = self.lock();
        let is_due = |node: &&NodeInfo| {
            let is_up = node.id == me || peers.iter().any(|peer| peer.node == node.id && peer.connected);
            let told = known.get(&(name.clone(), node.id));
            is_up && told.is_none_or(|told| told.boot != node.boot)
        };
        nodes.iter().filter(is_due).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NamespaceName, NodeId), Told>> {
        self.0.lock()
    }
}

/// Returns the URL at which a silent node probably serves clients: its own host with the port of another node. Clients
/// must learn of it, or a check of all members would succeed without this one.
fn presumed_url(address: &str, told: &[&String]) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let like = |url: &&String| {
        let (scheme, rest) = url.split_once("://")?;
        let (_, port) = rest.rsplit_once(':')?;
        Some(format!("{scheme}://{host}:{port}"))
    };
    let presumed = told.iter().filter_map(like).find(|presumed| !told.contains(&presumed));
    // Several nodes of one machine have different ports. Nobody answers clients of etcd at this address.
    presumed.unwrap_or_else(|| format!("https://{address}"))
}

async fn query_here(namespace: &EtcdNamespace, query: Query) -> Result<Response, Status> {
    namespace.query(Route::Local, query, STATUS_TIMEOUT).await.map_err(|error| error::status(&error))
}

/// Returns the state of this member.
pub(crate) async fn status(namespace: &EtcdNamespace) -> Result<StatusResponse, Status> {
    let now = namespace.now(Consistency::Local).await?;
    let answer = query_here(namespace, Query::Status).await?;
    let Response::Status(mut node) = answer else { return Err(Status::internal("the node has no status")) };
    let replica = match take_replica(&mut node, namespace) {
        None => status_of_member(namespace).await,
        replica => replica,
    };
    let replica = replica.as_ref();
    // Every member of an eventual namespace takes writes.
    let leader = match now.mode {
        Mode::Strong => replica.and_then(|replica| replica.leader),
        Mode::Eventual => Some(namespace.node()),
    };
    // All namespaces of a node share one store, so this is the size that the quota counts. A node that is no member guesses
    // it. etcdctl divides by it, so it is never 0.
    let usage = match query_here(namespace, Query::Usage(Some(namespace.name().clone()))).await {
        Ok(Response::Usage(mut usage)) => usage.pop(),
        _ => None,
    };
    let bytes = usage.as_ref().and_then(|usage| usage.amount?.bytes);
    let size = number(bytes.unwrap_or(replica.map_or(0, |replica| replica.keys) * 64).max(PAGE_BYTES));
    let mut errors = Vec::from_iter(namespace.sickness());
    if leader.is_none() {
        errors.push(error::no_leader().message().to_owned());
    }
    if node.disk_full {
        errors.push("NOSPACE".into());
    }
    Ok(StatusResponse {
        header: namespace.header(now),
        version: VERSION.into(),
        db_size: size,
        db_size_in_use: size,
        leader: leader.map_or(0, member),
        raft_index: replica.map_or(0, |replica| replica.committed),
        raft_term: now.term,
        raft_applied_index: replica.map_or(0, |replica| replica.applied),
        errors,
        is_learner: false,
        storage_version: STORAGE_VERSION.into(),
        db_size_quota: number(usage.and_then(|usage| usage.terms.quota.bytes).unwrap_or(node.disk_free)),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// Asks the members for the status of their replicas, for a node that has none. Returns the first that knows a leader.
async fn status_of_member(namespace: &EtcdNamespace) -> Option<NamespaceStatus> {
    let Ok(Response::Topology(topology)) = query_here(namespace, Query::Topology).await else { return None };
    let members = &topology.namespaces.iter().find(|info| info.name == *namespace.name())?.members;
    let mut found = None;
    for member in members.iter().filter(|member| **member != namespace.node()) {
        if let Ok(Response::Status(mut status)) =
            namespace.query(Route::Node(*member), Query::Status, STATUS_TIMEOUT).await
        {
            found = take_replica(&mut status, namespace).or(found);
        }
        if found.as_ref().is_some_and(|replica| replica.leader.is_some()) {
            break;
        }
    }
    found
}

fn take_replica(node: &mut NodeStatus, namespace: &EtcdNamespace) -> Option<NamespaceStatus> {
    let at = node.namespaces.iter().position(|replica| replica.name == *namespace.name())?;
    Some(node.namespaces.swap_remove(at))
}

pub(crate) async fn alarm(namespace: &EtcdNamespace, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let now = namespace.now(Consistency::Local).await?;
    let action = AlarmAction::try_from(request.action);
    if action == Ok(AlarmAction::Activate) || action.is_err() {
        return Err(error::unsupported("duetd raises alarms itself"));
    }
    let answer = query_here(namespace, Query::Status).await?;
    let full = matches!(answer, Response::Status(node) if node.disk_full);
    // An alarm ends by itself when there is space again.
    let alarm = AlarmMember { member_id: member(namespace.node()), alarm: AlarmType::Nospace.into() };
    Ok(AlarmResponse { header: namespace.header(now), alarms: if full { vec![alarm] } else { Vec::new() } })
}

/// Returns a checksum of all entries as of a revision. It is the same on all members.
pub(crate) async fn hash(namespace: &EtcdNamespace, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let now = namespace.now(Consistency::Local).await?;
    let mut from = Some(bytes::Bytes::from_static(&[0]));
    let revision = if request.revision > 0 { request.revision } else { number(now.revision) };
    let mut hash = 0;
    while let Some(key) = from {
        let (entries, next) = namespace.page(key, now.mode, revision).await?;
        for entry in &entries {
            let parts: [&[u8]; 3] = [&entry.key, &entry.mod_revision.to_be_bytes(), &entry.value];
            hash = parts.iter().fold(hash, |hash, part| crc32c::crc32c_append(hash, part));
        }
        from = next;
    }
    let header = namespace.header(now);
    Ok(HashKvResponse { header, hash, compact_revision: 0, hash_revision: revision })
}

/// Reads the revision of a namespace, to see whether it serves requests.
pub(crate) async fn health(namespace: &EtcdNamespace, serializable: bool) -> Result<(), Status> {
    namespace.now(read_consistency(serializable)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connected_nodes_that_have_started_since_are_asked() {
        let members = Members::default();
        let name = NamespaceName::new("orders").unwrap();
        let node = |id, boot| NodeInfo { id: NodeId(id), address: format!("host:{id}"), boot: Boot(boot) };
        let peer = |id, connected| PeerStatus { node: NodeId(id), connected, ..PeerStatus::default() };
        let due = |nodes: &[NodeInfo], peers: &[PeerStatus]| {
            members.due(&name, NodeId(1), nodes, peers).iter().map(|node| node.id.0).collect::<Vec<_>>()
        };
        let nodes = [node(1, 4), node(2, 7), node(3, 7)];
        assert_eq!(due(&nodes, &[peer(2, true), peer(3, false)]), [1, 2], "the third is down");
        for node in &nodes[..2] {
            members.lock().insert((name.clone(), node.id), Told { boot: node.boot, urls: Vec::new() });
        }
        assert_eq!(due(&nodes, &[peer(2, true), peer(3, false)]), [0; 0], "all others are known");
        // The second has started again, and may have other addresses. The third is back.
        assert_eq!(due(&[node(1, 4), node(2, 8), node(3, 7)], &[peer(2, true), peer(3, true)]), [2, 3]);
    }

    #[test]
    fn a_silent_member_has_an_address_that_no_other_has() {
        let presumed = |address: &str, told: &[&str]| {
            let told: Vec<String> = told.iter().map(ToString::to_string).collect();
            presumed_url(address, &told.iter().collect::<Vec<_>>())
        };
        let others = ["https://a.example:2379", "https://b.example:2379"];
        assert_eq!(presumed("c.example:7400", &others), "https://c.example:2379");
        let local = ["http://127.0.0.1:2379", "http://127.0.0.1:2381"];
        assert_eq!(presumed("127.0.0.1:7402", &local), "https://127.0.0.1:7402");
        assert_eq!(presumed("[::1]:7402", &["http://[::2]:2379"]), "http://[::1]:2379");
        assert_eq!(presumed("c.example:7400", &[]), "https://c.example:7400");
    }
}
