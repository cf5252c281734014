//! The metrics of a node, in a registry of its own, because many nodes can run in one test process.
//!
//! Events feed the counters and histograms. The state of replicas, store and peers is read when the
//! metrics are requested, so it costs nothing on a node without monitoring. Names begin with
//! `duet_` and use base units.

mod busy;
mod conflicts;
mod deferred;
mod durable;
mod eventual;
mod gossip;
mod placement;
mod pressure;
mod requests;
mod sites;
mod switch;
mod teams;
mod transport;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

pub(crate) use busy::{Busy, Drivers};
use duet_engine_eventual::{Metrics as EventualMetrics, NodeGossip};
use duet_engine_strong::Metrics as StrongMetrics;
use duet_proto::{
    Error, GroupRole, Mode, NamespaceId, NamespaceInfo, NamespaceName, NamespaceStatus, NodeId, NodeStatus,
    QuorumHealth, Request,
};
use duet_router::Metrics as SwitchMetrics;
use duet_transport::Stats;
pub(crate) use durable::Durable;
use eventual::Convergence;
use gossip::Gossip;
use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeLabelSet, text},
    metrics::{counter::Counter, family::Family, gauge::Gauge, info::Info},
    registry::Registry,
};
use requests::OpenRequest;
pub(crate) use requests::Requests;
use switch::Switches;
pub(crate) use teams::Teams;
use tokio::time::Instant;
use transport::Transport;

pub(crate) use self::{
    conflicts::Conflicts,
    deferred::{Backlog, Deferred},
    placement::Placement,
    pressure::Pressure,
    sites::Sites,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Replica {
    namespace: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReplicaIs {
    namespace: String,
    mode: String,
    role: &'static str,
    quorum: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Member {
    namespace: String,
    member: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Event {
    event: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Engine {
    engine: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InState {
    state: &'static str,
}

/// The state that is read when the metrics are requested.
pub(crate) struct Seen<'a> {
    pub(crate) ready: bool,
    pub(crate) disk_reserve: u64,
    pub(crate) hlc_drift_ms: u64,
    pub(crate) status: &'a NodeStatus,
    /// The bytes of each namespace, as far as they are measured.
    pub(crate) sizes: &'a BTreeMap<NamespaceId, u64>,
    /// The namespaces in the catalog.
    pub(crate) catalog: &'a [NamespaceInfo],
    /// The number of late writes on this node's disk, by namespace.
    pub(crate) late: &'a [(NamespaceName, u64)],
    pub(crate) strong: &'a StrongMetrics,
    pub(crate) eventual: &'a EventualMetrics,
    pub(crate) switches: &'a SwitchMetrics,
    pub(crate) gossip: &'a BTreeMap<NodeId, NodeGossip>,
    pub(crate) transport: &'a Stats,
}

/// The metrics of one node.
pub(crate) struct Metrics {
    registry: Registry,
    /// Held while the state is copied into the metrics and rendered. A second request would
    /// otherwise see a part of the new state.
    rendering: Mutex<()>,
    convergence: Convergence,
    switches: Switches,
    gossip: Gossip,
    transport: Transport,
    /// Requests that have been served.
    pub(crate) requests: Requests,
    /// Requests that are being served.
    in_flight: Gauge,
    watches: Gauge,
    ready: Gauge,
    peers: Gauge,
    disk_free: Gauge<u64, AtomicU64>,
    disk_reserve: Gauge<u64, AtomicU64>,
    disk_full: Gauge,
    replica: Family<ReplicaIs, Gauge>,
    epoch: Family<Replica, Gauge>,
    term: Family<Replica, Gauge<u64, AtomicU64>>,
    leader: Family<Replica, Gauge>,
    last: Family<Replica, Gauge<u64, AtomicU64>>,
    committed: Family<Replica, Gauge<u64, AtomicU64>>,
    applied: Family<Replica, Gauge<u64, AtomicU64>>,
    keys: Family<Replica, Gauge<u64, AtomicU64>>,
    tombstones: Family<Replica, Gauge<u64, AtomicU64>>,
    bytes: Family<Replica, Gauge<u64, AtomicU64>>,
    hlc_drift: Gauge<f64, AtomicU64>,
    lag: Family<Member, Gauge<u64, AtomicU64>>,
    waiting: Family<Engine, Gauge<u64, AtomicU64>>,
    groups: Family<InState, Gauge<u64, AtomicU64>>,
    engine: Family<Event, Counter>,
    spaces: Family<InState, Gauge<u64, AtomicU64>>,
    eventual: Family<Event, Counter>,
}

/// A request that counts as under way until it ends or is dropped.
pub(crate) struct CountedRequest<'a> {
    requests: &'a Requests,
    under_way: &'a Gauge,
    asked: OpenRequest,
    arrived: Instant,
}

impl CountedRequest<'_> {
    /// Counts the outcome and the duration.
    pub(crate) fn end(self, error: Option<&Error>) {
        let took = self.arrived.elapsed();
        self.end_after(took, error);
    }

    /// Counts the outcome, and a duration that the caller has measured.
    pub(crate) fn end_after(self, took: Duration, error: Option<&Error>) {
        self.requests.answered(&self.asked, error, took);
    }
}

impl Drop for CountedRequest<'_> {
    fn drop(&mut self) {
        self.under_way.dec();
    }
}

/// A watch without a request of its own. It counts until it is dropped.
pub(crate) struct CountedWatch(Gauge);

impl Drop for CountedWatch {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    pub(crate) fn count_watch(&self) -> CountedWatch {
        self.watches.inc();
        CountedWatch(self.watches.clone())
    }

    /// Begins to count a request. It is also counted for its namespace if that `exists`.
    pub(crate) fn count_request(
        &self,
        request: &Request,
        arrived: Instant,
        exists: impl FnOnce(&NamespaceName) -> bool,
    ) -> CountedRequest<'_> {
        let is_watch = request.data().is_some_and(|data| data.op.watch().is_some());
        let under_way = if is_watch { &self.watches } else { &self.in_flight };
        under_way.inc();
        let asked = self.requests.asked(request, exists);
        CountedRequest { requests: &self.requests, under_way, asked, arrived }
    }

    /// Returns metrics whose values are all zero.
    pub(crate) fn new(version: &str, commit: &str, node: u32, cluster: &str) -> Metrics {
        let mut registry = Registry::with_prefix("duet");
        let build = Info::new(vec![
            ("version", version.to_owned()),
            ("commit", commit.to_owned()),
            ("node", node.to_string()),
            ("cluster", cluster.to_owned()),
        ]);
        registry.register("build", "Version, node and cluster", build);
        let convergence = Convergence::default();
        registry.register_collector(Box::new(convergence.clone()));
        let requests = Requests::default();
        registry.register_collector(Box::new(requests.clone()));
        let r = &mut registry;
        let switches = Switches::new(r);
        let gossip = Gossip::new(r);
        let transport = Transport::new(r);
        Metrics {
            in_flight: add(r, "requests_in_flight", "Requests in progress", Gauge::default()),
            watches: add(r, "watches", "Requests that wait for changes", Gauge::default()),
            ready: add(r, "ready", "1 if the node is ready to serve requests", Gauge::default()),
            peers: add(r, "peers_connected", "Peers with a connection", Gauge::default()),
            disk_free: add(r, "disk_free_bytes", "Free space on the disk of the data directory", Gauge::default()),
            disk_reserve: add(r, "disk_reserve_bytes", "Free space at which writes are refused", Gauge::default()),
            disk_full: add(
                r,
                "disk_full",
                "1 if free space is below the reserve and writes are refused",
                Gauge::default(),
            ),
            replica: add(r, "replica_state", "1 for the current state of the replica", Family::default()),
            epoch: add(r, "namespace_epoch", "Epoch of the namespace", Family::default()),
            term: add(r, "raft_term", "Raft term", Family::default()),
            leader: add(r, "raft_leader", "Node id of the leader known to this node, or 0", Family::default()),
            last: add(r, "raft_last_index", "Last index of the log", Family::default()),
            committed: add(r, "raft_committed_index", "Highest index known to be committed", Family::default()),
            applied: add(r, "raft_applied_index", "Highest applied index", Family::default()),
            keys: add(r, "namespace_keys", "Keys in the namespace", Family::default()),
            tombstones: add(r, "namespace_tombstones", "Tombstones in the namespace", Family::default()),
            bytes: add(r, "namespace_bytes", "Size of the keys and values in the namespace", Family::default()),
            hlc_drift: add(
                r,
                "hlc_drift_seconds",
                "Time by which the hybrid clock is ahead of the wall clock",
                Gauge::default(),
            ),
            lag: add(
                r,
                "raft_member_lag_entries",
                "Log entries that the member lacks, as seen by the leader",
                Family::default(),
            ),
            waiting: add(r, "engine_queue", "Commands waiting for an engine", Family::default()),
            groups: add(r, "raft_groups", "Raft groups on this node, by activity", Family::default()),
            engine: add(r, "raft_events", "Events in the strong engine, by kind", Family::default()),
            spaces: add(r, "eventual_replicas", "Eventual replicas on this node, by activity", Family::default()),
            eventual: add(r, "eventual_events", "Events in the eventual engine, by kind", Family::default()),
            rendering: Mutex::default(),
            requests,
            convergence,
            switches,
            gossip,
            transport,
            // The registry is complete only here, so this field comes last.
            registry,
        }
    }

    /// Adds a collector that reads its values when the metrics are requested.
    pub(crate) fn collect(&mut self, collector: impl prometheus_client::collector::Collector) {
        self.registry.register_collector(Box::new(collector));
    }

    /// Returns the metrics as text, with the present state.
    ///
    /// # Errors
    /// If a metric cannot be formatted.
    pub(crate) fn render(&self, seen: &Seen<'_>) -> Result<String, std::fmt::Error> {
        let _rendering = self.rendering.lock();
        self.refresh(seen);
        self.switches.refresh(seen);
        self.gossip.refresh(seen);
        self.mirror_strong(seen.strong);
        self.mirror_eventual(seen.eventual);
        self.transport.mirror(seen.transport);
        let mut out = String::new();
        text::encode(&mut out, &self.registry)?;
        Ok(out)
    }

    fn mirror_strong(&self, engine: &StrongMetrics) {
        let groups = [
            ("held", engine.groups),
            ("leading", engine.leading),
            ("quiet", engine.quiet),
            ("failed", engine.failed),
        ];
        for (state, count) in groups {
            self.groups.get_or_create(&InState { state }).set(count);
        }
        self.waiting.get_or_create(&Engine { engine: "strong" }).set(engine.waiting);
        for (event, count) in [
            ("proposed", engine.proposed),
            ("reproposed", engine.reproposed),
            ("applied", engine.applied),
            ("appended", engine.appended),
            ("read_rounds", engine.read_rounds),
            ("reads", engine.reads),
            ("no_quorum", engine.no_quorum),
            ("outcome_unknown", engine.unknown),
            ("elections", engine.elections),
            ("snapshots_sent", engine.snapshots_sent),
            ("snapshots_installed", engine.snapshots_installed),
            ("messages_refused", engine.refused),
            ("frames", engine.frames),
            ("steps", engine.steps),
        ] {
            self.engine.get_or_create(&Event { event }).inner().store(count, Ordering::Relaxed);
        }
    }

    fn mirror_eventual(&self, engine: &EventualMetrics) {
        for (state, count) in [("held", engine.replicas), ("failed", engine.failed), ("open", engine.open)] {
            self.spaces.get_or_create(&InState { state }).set(count);
        }
        self.waiting.get_or_create(&Engine { engine: "eventual" }).set(engine.waiting);
        for (event, count) in [
            ("writes", engine.writes),
            ("not_enough_copies", engine.not_enough_copies),
            ("clock_skew", engine.clock_skew),
            ("reads", engine.reads),
            ("token_waits", engine.token_waits),
            ("token_not_covered", engine.token_not_covered),
            ("steps", engine.steps),
            ("commits", engine.commits),
            ("frames_sent", engine.frames_out),
            ("frames_received", engine.frames_in),
            ("frames_dropped", engine.dropped),
            ("frames_malformed", engine.malformed),
            ("messages_unknown", engine.unknown),
            ("messages_refused_disk_full", engine.disk_refused),
            ("gossip_restarts", engine.gossip_restarts),
            ("gossip_malformed", engine.gossip_malformed),
        ] {
            self.eventual.get_or_create(&Event { event }).inner().store(count, Ordering::Relaxed);
        }
    }

    fn refresh(&self, seen: &Seen<'_>) {
        let status = seen.status;
        self.ready.set(seen.ready.into());
        self.hlc_drift.set(seen.hlc_drift_ms as f64 / 1e3);
        self.peers.set(status.connected.len() as i64);
        self.disk_free.set(status.disk_free);
        self.disk_reserve.set(seen.disk_reserve);
        self.disk_full.set(status.disk_full.into());
        self.convergence.show(&status.namespaces);
        self.replica.clear();
        self.epoch.clear();
        self.leader.clear();
        self.lag.clear();
        let figures =
            [&self.term, &self.last, &self.committed, &self.applied, &self.keys, &self.tombstones, &self.bytes];
        figures.iter().for_each(|family| family.clear());
        for state in &status.namespaces {
            let namespace = state.name.to_string();
            let is = ReplicaIs {
                namespace: namespace.clone(),
                mode: state.mode.to_string(),
                role: role(state.role),
                quorum: quorum(state.quorum),
            };
            self.replica.get_or_create(&is).set(1);
            let replica = Replica { namespace };
            self.epoch.get_or_create(&replica).set(state.epoch.0.into());
            self.keys.get_or_create(&replica).set(state.keys);
            self.tombstones.get_or_create(&replica).set(state.tombstones);
            if let Some(bytes) = seen.sizes.get(&state.id) {
                self.bytes.get_or_create(&replica).set(*bytes);
            }
            if state.mode == Mode::Strong {
                self.refresh_group(&replica, state);
            }
        }
    }

    /// Sets the metrics of a Raft group.
    fn refresh_group(&self, replica: &Replica, state: &NamespaceStatus) {
        for member in &state.members {
            let member_of = Member { namespace: replica.namespace.clone(), member: member.node.0 };
            self.lag.get_or_create(&member_of).set(member.lag);
        }
        self.leader.get_or_create(replica).set(state.leader.map_or(0, |node| node.0.into()));
        self.term.get_or_create(replica).set(state.term);
        self.last.get_or_create(replica).set(state.last);
        self.committed.get_or_create(replica).set(state.committed);
        self.applied.get_or_create(replica).set(state.applied);
    }
}

/// Converts counts by powers of two into buckets. Count `i` has the events up to 2^i units, and the
/// last one has all others.
fn powers(counts: &[u64], unit: f64) -> Vec<(f64, u64)> {
    let bounds = (0i32..).map(|i| 2f64.powi(i) * unit);
    let mut buckets: Vec<(f64, u64)> = bounds.zip(counts.iter().copied()).collect();
    if let Some(last) = buckets.last_mut() {
        last.0 = f64::INFINITY;
    }
    buckets
}

/// Registers a metric, and returns a handle of it.
fn add<M>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M
where
    M: prometheus_client::registry::Metric + Clone,
{
    registry.register(name, help, metric.clone());
    metric
}

fn role(role: GroupRole) -> &'static str {
    match role {
        GroupRole::Leader => "leader",
        GroupRole::Follower => "follower",
        GroupRole::Candidate => "candidate",
        GroupRole::Learner => "learner",
        GroupRole::Member => "member",
        GroupRole::Failed => "failed",
    }
}

fn quorum(health: QuorumHealth) -> &'static str {
    match health {
        QuorumHealth::Healthy => "healthy",
        QuorumHealth::Degraded => "degraded",
        QuorumHealth::Lost => "lost",
        QuorumHealth::NotNeeded => "not_needed",
    }
}

#[cfg(test)]
mod tests;
