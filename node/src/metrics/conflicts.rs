//! The lists of conflicts.

use std::fmt;

use duet_proto::NamespaceName;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// Collects the length of each list.
pub(crate) struct Conflicts<F>(pub(crate) F);

impl<F> fmt::Debug for Conflicts<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Conflicts")
    }
}

impl<F: Fn() -> Vec<(NamespaceName, u64)> + Send + Sync + 'static> Collector for Conflicts<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let mut listed = out.encode_descriptor(
            "conflicts_listed",
            "Conflicts that no client has dismissed",
            None,
            MetricType::Gauge,
        )?;
        (self.0)().iter().try_for_each(|(name, count)| {
            ConstGauge::new(*count).encode(listed.encode_family(&[("namespace", name.as_str())])?)
        })
    }
}
