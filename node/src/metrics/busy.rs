//! The processor time of the engines' drivers. One that is always busy limits its namespaces.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
    registry::Unit,
};

/// The processor time of each driver, in microseconds.
pub(crate) struct Drivers {
    pub(crate) strong: Vec<u64>,
    /// The tasks that apply entries beside the strong drivers.
    pub(crate) strong_apply: Vec<u64>,
    pub(crate) eventual: Vec<u64>,
}

/// Collects the processor time that the function returns.
pub(crate) struct Busy<F>(pub(crate) F);

impl<F> fmt::Debug for Busy<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Busy")
    }
}

impl<F: Fn() -> Drivers + Send + Sync + 'static> Collector for Busy<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Processor time of each driver of an engine";
        let mut busy = out.encode_descriptor("engine_busy", help, Some(&Unit::Seconds), MetricType::Counter)?;
        let Drivers { strong, strong_apply, eventual } = (self.0)();
        for (engine, drivers) in [("strong", strong), ("strong_apply", strong_apply), ("eventual", eventual)] {
            for (driver, us) in drivers.into_iter().enumerate() {
                let labels = [("engine", engine.to_owned()), ("driver", driver.to_string())];
                ConstCounter::new(us as f64 / 1e6).encode(busy.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
