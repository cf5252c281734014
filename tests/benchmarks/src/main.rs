//! `duet-benchmark`: measures real clusters on this machine, also beside etcd, NATS and redis. `make bench`
//! calls it, and `specs/performance.md` has the results. It also contains `make endurance`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

#![allow(clippy::print_stdout, reason = "the output is the purpose of this program")]

mod benchmarks;
mod chart;
mod comparison;
mod endurance;
mod wide;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use duet_kit::unless_stopped;

use crate::{
    benchmarks::{builds, etcd, etcd_api, figures, floor, kubernetes, plot, redis, scale, switch, tenants},
    comparison::Options,
};

/// The allocator of `duetd`. The load uses the same machine, so it must be cheap, too.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measure clusters of the duetd in DUET_BIN_DIR
#[derive(Parser)]
#[command(name = "duet-benchmark")]
enum Benchmark {
    /// Compare strong namespaces with etcd
    Etcd(Options),
    /// Compare Duet's etcd API with etcd, with the same client
    EtcdApi(Options),
    /// Compare Duet with etcd as the store of a kube-apiserver
    Kubernetes(Options),
    /// Compare strong namespaces with etcd, with values of 4 and 64 KiB
    Large(Options),
    /// Compare two builds of duetd
    Builds {
        #[command(flatten)]
        options: Options,
        /// The duetd of the other build
        #[arg(long)]
        other: PathBuf,
    },
    /// Draw the rates that the comparisons with etcd and redis have measured
    Plot {
        /// Directory with the results
        folder: PathBuf,
    },
    /// Compare the HTTP API with etcd's JSON gateway
    Http(Options),
    /// Compare Duet with etcd over slow links; needs root
    Distant(Options),
    /// Compare strong namespaces with the buckets of NATS KV
    Nats(Options),
    /// Compare eventual namespaces with redis
    Redis(Options),
    /// Compare many records and namespaces with few
    Scale(Options),
    /// Show the busiest driver and thread of a node
    Shares(Options),
    /// Measure a site, a fleet of them, and a leaf node of NATS; needs root
    Sites(benchmarks::sites::Args),
    /// Measure a quiet tenant and one that sends all it can, alone and together
    Tenants(Options),
    /// Time all features through each interface, beside the best peer
    #[command(mut_arg("records", |records| records.default_value("1000000").help(wide::RECORDS_HELP)))]
    Wide(wide::Args),
    /// Measure the time that the messages and disk syncs of a request take by themselves
    Floor(floor::Args),
    /// Measure how long clients wait during a mode switch
    Switch {
        /// Directory for the results (JSON and SVG)
        folder: PathBuf,
        /// Run a quick check, with small sizes and few switches
        #[arg(long)]
        short: bool,
    },
    /// Run a cluster for a long time under faults, and check its answers and its resources
    Endurance(endurance::Args),
    /// Measure failovers, restarts, idle load, watches and large namespaces
    Figures(figures::Args),
}

fn main() -> Result<()> {
    let benchmark = Benchmark::parse();
    // It blocks its thread, and starts no process that a signal would have to end.
    if let Benchmark::Floor(args) = &benchmark {
        return floor::run(args);
    }
    let runtime = tokio::runtime::Runtime::new()?;
    // This run handles signals itself, because it still writes its results.
    if let Benchmark::Endurance(args) = benchmark {
        return runtime.block_on(endurance::run(args));
    }
    runtime.block_on(unless_stopped(async {
        match benchmark {
            Benchmark::Etcd(options) => etcd::run(options.resolved()).await,
            Benchmark::EtcdApi(options) => etcd_api::run(options.resolved()).await,
            Benchmark::Kubernetes(options) => kubernetes::run(options.resolved()).await,
            Benchmark::Builds { options, other } => builds::run(options.resolved(), other).await,
            Benchmark::Plot { folder } => plot::run(&folder),
            Benchmark::Http(options) => benchmarks::http::run(options.resolved()).await,
            Benchmark::Distant(options) => benchmarks::distant::run(options.resolved()).await,
            Benchmark::Large(options) => benchmarks::large::run(options.resolved()).await,
            Benchmark::Nats(options) => benchmarks::nats::run(options.resolved()).await,
            Benchmark::Redis(options) => redis::run(options.resolved()).await,
            Benchmark::Scale(options) => scale::run(options.resolved()).await,
            Benchmark::Shares(options) => comparison::shares(&options.resolved()).await,
            Benchmark::Sites(args) => benchmarks::sites::run(&args).await,
            Benchmark::Tenants(options) => tenants::run(options.resolved()).await,
            Benchmark::Wide(args) => wide::run(args).await,
            Benchmark::Switch { folder, short } => switch::run(folder, short).await,
            Benchmark::Figures(args) => figures::run(&args).await,
            Benchmark::Floor(_) | Benchmark::Endurance(_) => Ok(()),
        }
    }))
}
