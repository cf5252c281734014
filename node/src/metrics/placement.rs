//! The upkeep of the cluster: the moves of the placement driver, and the last snapshot.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// Collects the router's figures of placement.
pub(crate) struct Placement<F>(pub(crate) F);

impl<F> fmt::Debug for Placement<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Placement")
    }
}

impl<F: Fn() -> duet_router::Metrics + Send + Sync + 'static> Collector for Placement<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let router = (self.0)();
        for (name, help, count) in [
            (
                "last_snapshot_timestamp_seconds",
                "Time at which the last complete snapshot of the cluster began, or 0",
                router.last_snapshot_ms.unwrap_or(0) / 1000,
            ),
            ("silent_nodes", "Nodes that neither a connection nor gossip reaches", router.silent_nodes),
            (
                "placement_blocked",
                "Replicas that should move but cannot; only the catalog's leader counts them",
                router.blocked_moves,
            ),
        ] {
            ConstGauge::new(count).encode(out.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let mut moves = out.encode_descriptor(
            "placement_moves",
            "Moves that the placement driver has begun on this node",
            None,
            MetricType::Counter,
        )?;
        ConstCounter::new(router.replica_moves).encode(moves.encode_family(&[("kind", "replica")])?)?;
        ConstCounter::new(router.leader_moves).encode(moves.encode_family(&[("kind", "leader")])?)
    }
}
