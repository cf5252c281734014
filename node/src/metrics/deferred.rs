//! The outboxes, and the time for which the node has been cut off.

use std::fmt;

use duet_proto::deferred::OutboxStatus;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
    registry::Unit,
};

/// The state of a node at the time of a scrape.
pub(crate) struct Backlog {
    pub(crate) now_ms: u64,
    pub(crate) cut_off_since_ms: Option<u64>,
    pub(crate) outboxes: Vec<OutboxStatus>,
}

pub(crate) struct Deferred<F>(pub(crate) F);

impl<F> fmt::Debug for Deferred<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Deferred")
    }
}

impl<F: Fn() -> Option<Backlog> + Send + Sync + 'static> Collector for Deferred<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(Backlog { now_ms, cut_off_since_ms, outboxes }) = self.0() else { return Ok(()) };
        let age = |time_ms: Option<u64>| time_ms.map_or(0, |time_ms| now_ms.saturating_sub(time_ms) / 1000);
        let help = "Time since the last contact with a majority, or 0 if the node has one";
        let cut_off = out.encode_descriptor("cut_off", help, Some(&Unit::Seconds), MetricType::Gauge)?;
        ConstGauge::new(age(cut_off_since_ms)).encode(cut_off)?;

        let mut gauge = |name, help, unit: Option<&Unit>, value: &dyn Fn(&OutboxStatus) -> u64| {
            let mut family = out.encode_descriptor(name, help, unit, MetricType::Gauge)?;
            outboxes.iter().try_for_each(|outbox| {
                ConstGauge::new(value(outbox))
                    .encode(family.encode_family(&[("namespace", outbox.namespace.as_str())])?)
            })
        };
        gauge("deferred_waiting", "Deferred writes that wait on this node", None, &|outbox| outbox.waiting)?;
        gauge("deferred_refused", "Refused writes that no client has dismissed", None, &|outbox| outbox.refused)?;
        gauge("deferred_oldest", "Age of the first waiting write", Some(&Unit::Seconds), &|outbox| {
            age(outbox.oldest_ms)
        })?;
        gauge("deferred", "Size of the waiting and the refused writes", Some(&Unit::Bytes), &|outbox| outbox.bytes)
    }
}
