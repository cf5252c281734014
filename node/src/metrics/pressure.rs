//! The signs of a node under pressure: slow requests, writes that must wait, and answers that no client reads.

use std::{fmt, sync::Arc};

use duet_gate::AnswerCounts;
use duet_proto::Stage;
use duet_store::throttle::Throttle;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Unit,
};

use crate::slow_requests::SlowRequests;

#[derive(Debug, Default)]
pub(crate) struct Pressure {
    pub(crate) slow_requests: Arc<SlowRequests>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) answers: Arc<AnswerCounts>,
}

impl Collector for Pressure {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Requests that took longer than log.slow_ms, by their longest stage";
        let mut slow = out.encode_descriptor("slow_requests", help, None, MetricType::Counter)?;
        for stage in Stage::ALL {
            ConstCounter::new(self.slow_requests.count(stage))
                .encode(slow.encode_family(&[("stage", stage.name())])?)?;
        }

        let help = "Writes that waited for a new replica or for compaction";
        let throttled = out.encode_descriptor("throttled_writes", help, None, MetricType::Counter)?;
        ConstCounter::new(self.throttle.delayed()).encode(throttled)?;

        let help = "Answers that wait for their clients";
        let unread = out.encode_descriptor("unread_answers", help, Some(&Unit::Bytes), MetricType::Gauge)?;
        ConstGauge::new(self.answers.bytes() as u64).encode(unread)
    }
}
