//! Quotas, fairness and the record of requests.

use std::fmt;

use duet_gate::Counts;
use duet_proto::{NamespaceName, Storage, Usage};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// Collects the counters of the gate, and the use of the namespaces with a policy.
pub(crate) struct Teams<F>(pub(crate) F);

impl<F> fmt::Debug for Teams<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Teams")
    }
}

impl<F: Fn() -> (Counts, Vec<Usage>, Vec<Storage>) + Send + Sync + 'static> Collector for Teams<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (Counts { delayed, unrecorded }, usage, storage) = (self.0)();
        for (name, help, count) in [
            ("requests_delayed", "Requests of busy namespaces that have waited for their turn", delayed),
            ("requests_unrecorded", "Requests whose entries for the audit were lost", unrecorded),
        ] {
            ConstCounter::new(count).encode(out.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let mut ratios =
            out.encode_descriptor("quota_used_ratio", "The used part of a quota", None, MetricType::Gauge)?;
        let mut encode = |namespace: &NamespaceName, quota: &str, used: Option<u64>, limit: Option<u64>| {
            let Some((used, limit)) = used.zip(limit) else { return Ok(()) };
            let labels = [("namespace", namespace.as_str()), ("quota", quota)];
            let ratio = if limit == 0 { 1.0 } else { used as f64 / limit as f64 };
            ConstGauge::new(ratio).encode(ratios.encode_family(&labels)?)
        };
        for Usage { namespace, terms, amount, watches, .. } in usage {
            encode(&namespace, "bytes", amount.and_then(|amount| amount.bytes), terms.quota.bytes)?;
            encode(&namespace, "keys", amount.map(|amount| amount.keys), terms.quota.keys)?;
            encode(&namespace, "watches", Some(watches), terms.quota.watches)?;
        }
        storage.iter().try_for_each(|of| encode(&of.namespace, "disk", of.disk, of.quota))
    }
}
