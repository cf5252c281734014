//! Runs the same load against several systems in turns on one machine.
//!
//! ```text
//! for each round: for each case: for each system of it: load it for some seconds, while the others idle
//!                                      └─▶ Samples ─▶ Figure: a ratio for each round, their median and spread
//! ```
//!
//! Absolute figures vary with the state of the machine. Each ratio therefore compares measurements
//! of the same round.

mod api;
mod clusters;
mod etcd;
mod figures;
mod http;
mod idle;
mod kubernetes;
mod nats;
mod redis;
pub(crate) mod server;
mod shares;
mod sites;
mod tenants;
mod typed;

use std::{collections::BTreeMap, fs, future, path::PathBuf, pin::Pin, time::Duration};

use anyhow::{Context, Result};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

pub(crate) use api::{Connection, Objects, Watched, counted, prefix_end};
pub(crate) use clusters::Nodes;
pub(crate) use etcd::Etcd;
pub(crate) use figures::{Bound, Figure, Of, Ratio, median, plain_table, thousands};
pub(crate) use http::Http;
pub(crate) use idle::idle;
pub(crate) use kubernetes::ApiServer;
pub(crate) use nats::{Bucket, BucketAddress, Nats};
pub(crate) use redis::{Connection as RedisConnection, Redis};
pub(crate) use shares::shares;
pub(crate) use sites::{Distance, Sites};
pub(crate) use typed::{Counters, LargeSet, SmallSets};

use duet_bench::{Load, Report, Target};

/// The pause between two measurements, in which a system finishes its remaining work.
const SETTLE: Duration = Duration::from_millis(500);
/// After a system is filled, its compaction gets a second for so many keys, at most a minute.
const SETTLED_KEYS: u64 = 250_000;

/// The options of a comparison.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Directory for the results (JSON files)
    pub(crate) folder: PathBuf,
    /// Number of rounds; each measures every system once with every load
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Duration of one measurement in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: u64,
    /// Number of keys, except where different numbers are compared
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Number of records in the large namespace of scale; a tenth of them are in the set of redis
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
    /// Number of Duet connections that share the load; each is a session of its own
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) connections: u32,
    /// Only the loads of builds, distant, etcd-api, large, nats, redis, scale, tenants or wide whose names contain this text
    #[arg(long)]
    pub(crate) only: Option<String>,
    /// Run a quick check: one round of one second each, with few keys
    #[arg(long)]
    pub(crate) short: bool,
}

impl Options {
    /// Returns the options with the effects of `--short`.
    pub(crate) fn resolved(self) -> Options {
        if !self.short {
            return self;
        }
        Options { rounds: 1, seconds: 1, keys: 5_000, records: self.records.min(50_000), ..self }
    }

    /// Whether a load is to be measured.
    #[must_use]
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only))
    }

    /// A load with this number of clients and values of 256 bytes.
    #[must_use]
    pub(crate) fn load(&self, workload: duet_bench::Workload, clients: u32) -> Load {
        Load {
            workload,
            clients,
            keys: self.keys,
            duration: Duration::from_secs(self.seconds),
            warm_up: Duration::from_millis(if self.short { 300 } else { 1000 }),
            ..Load::default()
        }
    }
}

type Running = Pin<Box<dyn Future<Output = Result<Report>> + Send>>;
type Filling = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// A system under load.
pub(crate) struct System {
    name: &'static str,
    run: Box<dyn Fn(Load) -> Running>,
    fill: Box<dyn Fn(Load) -> Filling>,
    processes: Vec<u32>,
}

impl System {
    /// A system that these connections reach.
    pub(crate) fn new<T: Target>(name: &'static str, targets: Vec<T>) -> System {
        System::opened(name, move || future::ready(Ok(targets.clone())))
    }

    /// A system whose connections are opened for each measurement.
    pub(crate) fn opened<T, F>(name: &'static str, open: impl Fn() -> F + Clone + 'static) -> System
    where
        T: Target,
        F: Future<Output = Result<Vec<T>>> + Send + 'static,
    {
        let again = open.clone();
        let run = move |load: Load| -> Running {
            let targets = open();
            Box::pin(async move { Ok(duet_bench::run(&load, &targets.await?, |_| ()).await?) })
        };
        let fill = move |load: Load| -> Filling {
            let targets = again();
            Box::pin(async move { Ok(duet_bench::fill(&load, &targets.await?).await?) })
        };
        System { name, run: Box::new(run), fill: Box::new(fill), processes: Vec::new() }
    }

    /// Names the processes whose processor time is measured.
    pub(crate) fn of_processes(self, processes: Vec<u32>) -> System {
        System { processes, ..self }
    }

    /// Returns the processor time of the system so far, in seconds.
    fn processor_time(&self) -> Result<f64> {
        self.processes.iter().map(|process| shares::processor_time(format!("/proc/{process}").as_ref())).sum()
    }

    /// Waits until the compactions of earlier loads have ended, or ten seconds have passed.
    async fn rest(&self) -> Result<()> {
        for _ in 0..20 {
            let before = self.processor_time()?;
            sleep(SETTLE).await;
            if self.processor_time()? - before < SETTLE.as_secs_f64() / 20.0 {
                break;
            }
        }
        Ok(())
    }

    async fn measure(&self, load: &Load) -> Result<Sample> {
        let used_after = async |time| {
            sleep(time).await;
            self.processor_time()
        };
        let (report, before, after) = tokio::try_join!(
            (self.run)(load.clone()),
            used_after(load.warm_up),
            used_after(load.warm_up + load.duration)
        )?;
        let processor_us = (!self.processes.is_empty()).then(|| (after - before) * 1e6 / report.all.requests as f64);
        Ok(Sample { report, processor_us })
    }

    /// Writes the keys of a load.
    ///
    /// # Errors
    /// If a key cannot be written.
    pub(crate) async fn fill(&self, load: &Load) -> Result<()> {
        println!("{}: writing {} keys …", self.name, thousands(load.keys as f64));
        (self.fill)(load.clone()).await.with_context(|| format!("cannot write the records into {}", self.name))?;
        sleep(settling_time(load.keys)).await;
        Ok(())
    }
}

/// A load under which systems are compared.
pub(crate) struct Case {
    /// The name.
    pub(crate) name: &'static str,
    /// The systems, each with its load.
    pub(crate) sides: Vec<(System, Load)>,
}

/// One measurement.
#[derive(Debug, serde::Serialize)]
struct Sample {
    #[serde(flatten)]
    report: Report,
    /// The processor time of the system for one request.
    processor_us: Option<f64>,
}
/// The reports of all rounds, by case and system.
#[derive(Debug, Default)]
pub(crate) struct Samples(BTreeMap<(&'static str, &'static str), Vec<Sample>>);

impl Samples {
    /// Measures every case in each round.
    ///
    /// # Errors
    /// If a load cannot run. Failed requests are part of the reports.
    pub(crate) async fn take(&mut self, rounds: u32, cases: &[Case]) -> Result<()> {
        for round in 1..=rounds {
            for case in cases {
                // The systems take turns to be first, because each may leave work that delays the next one.
                for (system, load) in case.sides.iter().cycle().skip(round as usize - 1).take(case.sides.len()) {
                    sleep(SETTLE).await;
                    let sample = system.measure(load).await.with_context(|| system.name)?;
                    self.add((round, rounds), case, system, sample);
                }
            }
        }
        Ok(())
    }

    /// Does the same, but loads all systems of a case at the same time.
    pub(crate) async fn take_together(&mut self, rounds: u32, cases: &[Case]) -> Result<()> {
        for case in cases {
            try_join_all(case.sides.iter().map(|(system, _)| system.rest())).await?;
            for round in 1..=rounds {
                let samples = try_join_all(case.sides.iter().map(|(system, load)| system.measure(load))).await?;
                case.sides
                    .iter()
                    .zip(samples)
                    .for_each(|((system, _), sample)| self.add((round, rounds), case, system, sample));
            }
        }
        Ok(())
    }

    fn add(&mut self, (round, rounds): (u32, u32), case: &Case, system: &System, sample: Sample) {
        let all = sample.report.all;
        println!(
            "round {round} of {rounds}  {:<34} {:<10} {:>9}/s  p50 {:>7} µs  p99 {:>8} µs{}",
            case.name,
            system.name,
            thousands(all.per_second),
            thousands(all.latency_us.p50 as f64),
            thousands(all.latency_us.p99 as f64),
            failures(&sample.report).map(|text| format!("  ✗ {text}")).unwrap_or_default()
        );
        self.0.entry((case.name, system.name)).or_default().push(sample);
    }

    /// A quantity in each round.
    fn of(&self, case: &str, system: &str, of: Of) -> Vec<f64> {
        let reports = self.0.iter().find(|((c, s), _)| *c == case && *s == system).map(|(_, reports)| reports);
        reports.into_iter().flatten().map(|report| of.read(report)).collect()
    }

    /// Prints the figures as a table, and writes them and all reports as JSON.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn conclude(&self, options: &Options, name: &str, figures: &[Figure]) -> Result<()> {
        println!();
        println!("{}", figures::table(self, figures));
        for ((case, system), reports) in &self.0 {
            for (round, Sample { report, .. }) in (1..).zip(reports) {
                if let Some(text) = failures(report) {
                    println!("✗ {case}, {system}, round {round}: {text}");
                }
            }
        }
        let sample = |((case, system), reports): (&(&str, &str), &Vec<Sample>)| json!({ "load": case, "system": system, "rounds": reports });
        let samples: Vec<_> = self.0.iter().map(sample).collect();
        let figures: Vec<_> = figures.iter().map(|figure| figure.document(self)).collect();
        let cores = std::thread::available_parallelism().map(usize::from).unwrap_or_default();
        let document = json!({
            "bench": name,
            "cores": cores,
            "rounds": options.rounds,
            "seconds": options.seconds,
            "keys": options.keys,
            "connections": options.connections,
            "figures": figures,
            "samples": samples,
        });
        write(options, name, &document)
    }
}

/// Returns the time that a system gets for its compactions after it was filled with so many keys.
pub(crate) fn settling_time(keys: u64) -> Duration {
    Duration::from_secs((keys / SETTLED_KEYS).min(60))
}

/// Writes a result as JSON.
pub(crate) fn write(options: &Options, name: &str, document: &Value) -> Result<()> {
    fs::create_dir_all(&options.folder)?;
    let path = options.folder.join(format!("{name}.json"));
    fs::write(&path, serde_json::to_string_pretty(document)? + "\n")?;
    println!("written: {}", path.display());
    Ok(())
}

fn failures(report: &Report) -> Option<String> {
    let codes: Vec<String> = report.errors.iter().map(|(code, times)| format!("{times} × {code}")).collect();
    (!codes.is_empty()).then(|| codes.join(", "))
}
