//! `duet bench`.

use std::time::Duration;

use clap::Args;
use duet_bench::{Load, Spread, Workload};
use duet_proto::{Mode, NamespaceName, limits, readable::parse_span};

use super::mode;

#[derive(Clone, Debug, Args)]
pub(crate) struct Bench {
    /// The namespace; if it does not exist, it is created and deleted afterwards
    #[arg(default_value = "bench")]
    pub(crate) namespace: NamespaceName,
    /// Requests to send
    #[arg(long, default_value = "put")]
    pub(crate) workload: Workload,
    /// Distribution of the keys [default: depends on the workload]
    #[arg(long)]
    pub(crate) keys_chosen: Option<Spread>,
    /// Mode of the namespace if it is created
    #[arg(long, default_value = "strong", value_parser = mode())]
    pub(crate) mode: Mode,
    /// Number of clients; each sends one request at a time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=8192))]
    pub(crate) clients: u32,
    /// Number of connections that the clients share; each is a session of its own
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) connections: u32,
    /// Send N requests a second in total, and measure latency from the time each was due [default:
    /// send the next request after each answer]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) rate: Option<u64>,
    /// Number of different keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) keys: u64,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(..=limits::VALUE_MAX as i64))]
    pub(crate) value_size: u32,
    /// Skip writing the keys first, because an earlier run has written them
    #[arg(long)]
    pub(crate) filled: bool,
    /// Write into a namespace that contains other data without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Duration of the measurement, such as 10s or 1m
    #[arg(long, default_value = "10s", value_parser = parse_span, value_name = "TIME")]
    pub(crate) duration: Duration,
    /// Duration of the load before the measurement starts
    #[arg(long, default_value = "2s", value_parser = parse_span_or_zero, value_name = "TIME")]
    pub(crate) warm_up: Duration,
    /// Percentage of reads in the mixed workload
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) reads: u8,
    /// Entries of one scan; in YCSB E the maximum
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) scan_entries: u32,
    /// Read from any replica of a strong namespace; answers may be out of date
    #[arg(long)]
    pub(crate) local: bool,
    /// Seed for the random choice of keys and values
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
}

impl Bench {
    /// The load that the options describe.
    #[must_use]
    pub(crate) fn load(&self) -> Load {
        Load {
            workload: self.workload,
            spread: self.keys_chosen,
            clients: self.clients,
            keys: self.keys,
            value_size: self.value_size as usize,
            duration: self.duration,
            warm_up: self.warm_up,
            rate: self.rate,
            reads: self.reads,
            scan_entries: self.scan_entries,
            seed: self.seed,
        }
    }
}

fn parse_span_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0ms" | "0s" | "0m" | "0h") { Ok(Duration::ZERO) } else { parse_span(text) }
}
