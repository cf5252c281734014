//! The report of a measurement.

use std::{borrow::Cow, collections::BTreeMap};

use serde::Serialize;

use crate::{
    Load,
    seen::{Seen, Tally},
};

/// The result of a load. `docs/command-output.md` describes its JSON form.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The workload's name.
    pub workload: &'static str,
    /// The distribution of the keys.
    pub keys_chosen: &'static str,
    /// The number of clients, each with one request in flight.
    pub clients: u32,
    /// The number of connections that the clients shared.
    pub connections: usize,
    /// The number of keys at the beginning.
    pub keys: u64,
    /// The size of a value in bytes.
    pub value_size: usize,
    /// The chosen rate in requests per second; `None` in a closed loop.
    pub rate: Option<u64>,
    /// The duration of the measurement.
    pub seconds: f64,
    /// Requests that were due and never sent, because all clients were waiting for answers.
    pub unsent: u64,
    /// All requests.
    pub all: RequestStats,
    /// The requests by kind.
    pub kinds: BTreeMap<&'static str, RequestStats>,
    /// Failures by code.
    pub errors: BTreeMap<Cow<'static, str>, u64>,
}

/// Requests of one kind.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct RequestStats {
    /// Successful requests.
    pub requests: u64,
    /// Failed requests without an effect.
    pub errors: u64,
    /// Requests with an unknown outcome.
    pub unknown: u64,
    /// Reads that found nothing.
    pub absent: u64,
    /// Successful requests per second.
    pub per_second: f64,
    /// The latency of successful requests.
    pub latency_us: Latency,
}

/// Latencies in microseconds, to three digits.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[allow(missing_docs)]
pub struct Latency {
    pub mean: f64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub max: u64,
}

impl Report {
    pub(crate) fn new(load: &Load, connections: usize, unsent: u64, seen: Seen) -> Report {
        // Late answers belong to requests of this period, so they do not extend it.
        let seconds = load.duration.as_secs_f64();
        let mut all = Tally::default();
        seen.kinds.values().for_each(|tally| all.add(tally));
        Report {
            workload: load.workload.name(),
            keys_chosen: load.spread().name(),
            clients: load.clients,
            connections,
            keys: load.keys,
            value_size: load.value_size,
            rate: load.rate,
            seconds,
            unsent,
            all: RequestStats::new(&all, seconds),
            kinds: seen.kinds.iter().map(|(kind, tally)| (kind.name(), RequestStats::new(tally, seconds))).collect(),
            errors: seen.errors,
        }
    }
}

impl RequestStats {
    fn new(tally: &Tally, seconds: f64) -> RequestStats {
        let times = &tally.times;
        let at = |quantile| times.value_at_quantile(quantile);
        RequestStats {
            requests: times.len(),
            errors: tally.errors,
            unknown: tally.unknown,
            absent: tally.absent,
            per_second: times.len() as f64 / seconds.max(1e-9),
            latency_us: Latency {
                mean: times.mean(),
                p50: at(0.5),
                p90: at(0.9),
                p99: at(0.99),
                p999: at(0.999),
                max: times.max(),
            },
        }
    }
}
