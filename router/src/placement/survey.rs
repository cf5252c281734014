//! The survey of the placement driver: it asks all nodes for their replicas.
//!
//! Gossip would send the size of each namespace to each node, but only the driver needs it.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{GroupRole, MemberProgress, Mode, NamespaceId, NamespaceStatus, NodeId, QuorumHealth, planted_bug};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Anchor, Facts, Health, Namespace, Placer};
use crate::{
    catalog::View,
    cluster::{
        Cluster,
        calls::{self, Question, Reply},
        engines, monitor,
    },
};

/// The time that nodes nearby get for their answers.
const PATIENCE: Duration = Duration::from_secs(1);
/// A node with slower syncs gets no replicas and no leaders.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// A follower that lacks at most so many entries can take over at once.
const CAUGHT_UP: u64 = 1024;
/// The assumed size of a key and its value, in a replica of an earlier release that has not counted its bytes yet.
const RECORD_BYTES: u64 = 256;

/// The state of a node, and its replicas that work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    sick: bool,
    full: bool,
    replicas: Vec<Replica>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Replica {
    namespace: NamespaceId,
    bytes: u64,
    load: u64,
    /// If it leads, its term and the followers that have caught up.
    leads: Option<(u64, Vec<NodeId>)>,
}

pub(crate) async fn inventory(cluster: &Cluster) -> Option<Inventory> {
    let groups = cluster.strong.statuses().await;
    let view = cluster.view();
    let sensors = cluster.monitor.sensors.get()?;
    let strong = groups.iter().filter(|group| group.role != GroupRole::Failed).map(|group| {
        let leads = group.role == GroupRole::Leader && group.quorum != QuorumHealth::Lost;
        (group.id, group.epoch, leads.then(|| (group.term, caught_up(group).collect())))
    });
    let eventual =
        cluster.eventual.replicas().into_iter().filter(|replica| replica.whole && replica.failed.is_none());
    let all = strong.chain(eventual.map(|replica| (replica.id.namespace, replica.id.epoch, None)));
    let replicas = all.filter_map(|(namespace, epoch, leads)| {
        let (name, _) =
            view.by_id(namespace).filter(|(_, record)| record.epoch == epoch && record.holds(cluster.config.me))?;
        let amount = engines::amount(cluster, namespace);
        Some(Replica {
            namespace,
            bytes: amount.bytes.unwrap_or(amount.keys * RECORD_BYTES),
            load: cluster.monitor.load(name),
            leads,
        })
    });
    // Between two syncs, a slow disk is no problem of the node. It should get no further work, though.
    let sick =
        cluster.committer.latency() > SLOW_SYNC || sensors.problems().iter().any(|problem| problem.stops_writes);
    Some(Inventory { sick, full: sensors.free() == 0, replicas: replicas.collect() })
}

/// Returns the followers to which a leader can hand over.
pub(super) fn caught_up(group: &NamespaceStatus) -> impl Iterator<Item = NodeId> {
    let is_ready = |member: &&MemberProgress| {
        member.active && !member.snapshot && !member.learner && member.matched > 0 && member.lag <= CAUGHT_UP
    };
    group.members.iter().filter(is_ready).map(|member| member.node)
}

/// Asks all connected nodes, and returns the inventories that arrive in time.
pub(super) async fn ask_all(cluster: &Cluster, view: &View) -> BTreeMap<NodeId, Inventory> {
    let away = monitor::away(cluster, view);
    let deadline = Instant::now() + PATIENCE + cluster.catalog.margin();
    let ask = |node| async move {
        match calls::ask(cluster, node, Question::Survey, deadline).await? {
            Reply::Inventory(inventory) => Some((node, inventory)),
            _ => None,
        }
    };
    let asking = Vec::from_iter(view.started().filter(|node| !away.contains(node)).map(ask));
    futures::future::join_all(asking).await.into_iter().flatten().collect()
}

/// Returns the facts for the planner.
pub(crate) async fn facts(placer: &Placer, view: &View) -> Facts {
    facts_of(placer, view, ask_all(&placer.cluster, view).await)
}

/// Returns the facts that follow from the answers of a survey.
pub(super) fn facts_of(placer: &Placer, view: &View, inventories: BTreeMap<NodeId, Inventory>) -> Facts {
    let mut nodes = monitor::nodes(&placer.cluster, view);
    for (id, node) in &mut nodes {
        node.health = node.health.max(match inventories.get(id) {
            Some(Inventory { full: true, .. }) => Health::Full,
            Some(Inventory { sick: false, .. }) => Health::Live,
            _ => Health::Unsteady,
        });
    }
    let mut reported: BTreeMap<NamespaceId, Vec<(NodeId, Replica)>> = BTreeMap::new();
    for (node, inventory) in inventories {
        inventory
            .replicas
            .into_iter()
            .for_each(|replica| reported.entry(replica.namespace).or_default().push((node, replica)));
    }
    let mut sizes = placer.sizes.lock();
    let namespaces =
        Vec::from_iter(view.namespaces.iter().filter(|(name, _)| !name.is_system()).map(|(name, entry)| {
            let record = entry.record.clone();
            let replicas = reported.remove(&entry.record.id).unwrap_or_default();
            let leader = replicas.iter().filter_map(|(node, replica)| Some((replica.leads.as_ref()?, *node))).max();
            let is_current = |node: &NodeId| match leader {
                Some(((_, followers), leader)) => *node == leader || followers.contains(node),
                None => record.mode == Mode::Eventual,
            };
            // The bounds keep sums from overflowing, whatever a peer says.
            let bytes = replicas.iter().map(|(_, replica)| replica.bytes.min(1 << 46)).max();
            let mut anchor = Anchor::of(view.settings_of(record.id));
            planted_bug!(placer.cluster, NewZonesTakeReplicas, anchor = Anchor::Nothing);
            Namespace {
                name: name.clone(),
                bytes: bytes.or(sizes.get(&record.id).copied()).unwrap_or(0),
                load: replicas.iter().map(|(_, replica)| replica.load.min(1 << 32)).sum(),
                leader: leader.map(|(_, node)| node),
                current: replicas.iter().map(|(node, _)| *node).filter(is_current).collect(),
                rules: view.settings_of(record.id).placement(),
                anchor,
                resting: view.safeguards_of(name).restoring,
                record,
            }
        }));
    *sizes = namespaces.iter().map(|namespace| (namespace.record.id, namespace.bytes)).collect();
    Facts { nodes, namespaces }
}
