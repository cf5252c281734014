//! The health of the other nodes and the load of this one. Every node tracks both, so a new leader of the catalog knows them.
//!
//! A node is silent if there is no connection to it, and the failure detector of gossip does not hear it through others either.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use duet_engine_eventual::MachineGossip;
use duet_proto::{
    Answer, Boot, DataRequest, Epoch, Error, NamespaceId, NamespaceName, NodeFacts, NodeId, Problem,
    founding::ClusterIdentity, recovery::Generation,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Cluster, LATER};
use crate::{
    catalog::{NodePlacement, View},
    placement::{Health, Node, Nodes, outage},
};

/// A node gets replicas and leaders when it has answered for this long. One that keeps restarting gets none.
const STEADY_AFTER: Duration = Duration::from_secs(10);
/// A node that has been silent for this long is not about to answer a request.
const GONE_AFTER: Duration = Duration::from_secs(1);
/// The time between two samples of the load, and the time over which they are averaged.
const LOAD_SAMPLE: Duration = Duration::from_secs(10);
const LOAD_AVERAGE: Duration = Duration::from_secs(180);

/// The parts of its own node that the router cannot reach: connections, disk and counters.
pub trait Sensors: Send + Sync {
    /// Returns the nodes to which this one is connected.
    fn connected(&self) -> Vec<NodeId>;
    /// Returns the free bytes on the disk beyond the reserve.
    fn free(&self) -> u64;
    /// Returns the problems in the report of the node.
    fn problems(&self) -> Vec<Problem>;
    /// Returns the number of requests that each namespace has had since the start.
    fn requests(&self) -> Vec<(NamespaceName, u64)>;
    /// Disconnects and refuses the lost nodes of a generation.
    fn fence(&self, generation: &Generation);
    /// Disconnects and refuses the nodes of other clusters.
    fn belong_to(&self, cluster: &ClusterIdentity);
    /// Returns whether the node refuses a client with these certificates.
    fn refuses(&self, chain: &[bytes::Bytes]) -> bool;
    /// Runs a request of this node on a member of its namespace.
    fn forward(&self, request: DataRequest, timeout: Duration) -> BoxFuture<'static, Result<Answer, Error>>;
}

#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) sensors: OnceLock<Box<dyn Sensors>>,
    /// The facts that this node tells by gossip.
    machine: Mutex<Option<MachineGossip>>,
    sightings: Mutex<BTreeMap<NodeId, Sighting>>,
    /// For each namespace, the requests at the last sample and their average rate.
    loads: Mutex<BTreeMap<NamespaceName, (u64, f64)>>,
}

/// The time for which one start of a node has been silent, or has answered.
struct Sighting {
    boot: Boot,
    silent: bool,
    since: Instant,
    /// The same without the time until the end of the last outage.
    outside_outage: Instant,
}

impl Monitor {
    /// Returns the requests per second of a namespace on this node.
    pub(crate) fn load(&self, name: &NamespaceName) -> u64 {
        self.loads.lock().get(name).map_or(0, |(_, rate)| *rate as u64)
    }

    /// Takes a sample of the load, and returns that of the whole node.
    fn sample(&self, requests: Vec<(NamespaceName, u64)>) -> u64 {
        let mut loads = self.loads.lock();
        let kept = 1.0 - LOAD_SAMPLE.div_duration_f64(LOAD_AVERAGE);
        let average = |(name, count): (NamespaceName, u64)| {
            let (before, rate) = loads.get(&name).copied().unwrap_or_default();
            (name, (count, kept * rate + count.saturating_sub(before) as f64 / LOAD_AVERAGE.as_secs_f64()))
        };
        *loads = requests.into_iter().map(average).collect();
        loads.values().map(|(_, rate)| rate).sum::<f64>() as u64
    }
}

/// Watches the other nodes, and tells gossip about this one. Runs until the router ends.
pub(crate) async fn run(cluster: &Cluster) -> Error {
    let mut machine = MachineGossip { zone: cluster.config.site.zone.clone(), ..MachineGossip::default() };
    let mut next_sample = Instant::now();
    loop {
        if let Some(sensors) = cluster.monitor.sensors.get() {
            if next_sample <= Instant::now() {
                next_sample = Instant::now() + LOAD_SAMPLE;
                machine.free = sensors.free();
                machine.load = cluster.monitor.sample(sensors.requests());
                *cluster.monitor.machine.lock() = Some(machine.clone());
            }
            let view = cluster.view();
            cluster.eventual.set_gossip(cluster.config.peers(&view).into_keys().collect(), machine.clone());
            let silent = nodes(cluster, &view).values().filter(|node| node.is_silent()).count();
            cluster.metrics.count(|metrics| metrics.silent_nodes = silent as u64);
        }
        sleep(LATER).await;
    }
}

/// Returns the nodes of the cluster to which this one has no connection.
pub(crate) fn away(cluster: &Cluster, view: &View) -> Vec<NodeId> {
    let Some(connected) = cluster.monitor.sensors.get().map(|sensors| sensors.connected()) else { return Vec::new() };
    view.active()
        .map(|(node, _)| node)
        .chain(view.starting_founders())
        .filter(|node| *node != cluster.config.me && !connected.contains(node))
        .collect()
}

/// Returns whether a node has been silent for a while, and still is.
pub(crate) fn is_gone(cluster: &Cluster, node: NodeId) -> bool {
    let monitor = &cluster.monitor;
    let was_silent =
        monitor.sightings.lock().get(&node).is_some_and(|last| last.silent && last.since.elapsed() >= GONE_AFTER);
    was_silent && monitor.sensors.get().is_some_and(|sensors| !sensors.connected().contains(&node))
}

/// Notes which nodes are silent now, and returns all nodes for the planner.
pub(crate) fn nodes(cluster: &Cluster, view: &View) -> Nodes {
    let away = away(cluster, view);
    let replicas = view.replicas();
    let now = Instant::now();
    let mut sightings = cluster.monitor.sightings.lock();
    sightings.retain(|node, _| view.is_active(*node));
    let mut nodes = Nodes::new();
    for id in view.started() {
        let (alive, machine) = cluster.eventual.heard_of(id);
        let boot = view.nodes[&id].record.boot;
        let silent = away.contains(&id) && !alive;
        let unchanged = sightings.remove(&id).filter(|last| (last.boot, last.silent) == (boot, silent));
        let sighting = unchanged.unwrap_or(Sighting { boot, silent, since: now, outside_outage: now });
        let health = match silent {
            true if now - sighting.outside_outage >= cluster.config.dead_after => Health::Dead,
            true => Health::Silent,
            false if now - sighting.since < STEADY_AFTER.min(cluster.config.dead_after / 2) => Health::Unsteady,
            false => Health::Live,
        };
        sightings.insert(id, sighting);
        let NodePlacement { mut site, phase } = view.placement_of(id);
        let machine = if id == cluster.config.me {
            cluster.monitor.machine.lock().clone()
        } else {
            machine.filter(|_| !silent)
        };
        let (free, load) = machine.as_ref().map(|machine| (machine.free, machine.load)).unzip();
        // The catalog keeps the zone of a silent node. It learns a new one only with a quorum.
        site.zone = site.zone.or(machine.and_then(|machine| machine.zone));
        nodes.insert(id, Node { site, phase, health, is_empty: replicas[&id] == 0, free, load });
    }
    if outage(&nodes).is_some() {
        let undecided =
            sightings.iter_mut().filter(|(id, _)| nodes.get(id).is_none_or(|node| node.health != Health::Dead));
        undecided.for_each(|(_, sighting)| sighting.outside_outage = now);
    }
    nodes
}

/// Returns the nodes as clients see them.
pub(crate) fn describe(cluster: &Cluster, nodes: &Nodes) -> Vec<NodeFacts> {
    let voters =
        cluster.strong.group(NamespaceId::SYSTEM, Epoch::FIRST).map(|group| group.voters).unwrap_or_default();
    let sightings = cluster.monitor.sightings.lock();
    let facts = |(id, node): (&NodeId, &Node)| NodeFacts {
        id: *id,
        site: node.site.clone(),
        phase: node.phase,
        voter: voters.contains(id),
        silent_ms: sightings.get(id).filter(|last| last.silent).map(|last| last.since.elapsed().as_millis() as u64),
        free: node.free,
        load: node.load,
    };
    nodes.iter().map(facts).collect()
}
