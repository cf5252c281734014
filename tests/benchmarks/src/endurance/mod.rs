//! `make endurance`: runs four nodes and two sites for a long time, under a constant load and under faults.
//!
//! ```text
//! faults ─▶ Testbed ◀─ registers   contested strong keys; the checker judges each History
//!              │    ◀─ values      values of 4 KiB; each is read before it is replaced
//!              │    ◀─ typed       counters, sets and maps
//!              │    ◀─ expiring    TTLs, leases and locks
//!              │    ◀─ watches
//!              │    ◀─ shops       sales at the sites
//!              └─▶ samples ─▶ levels: the plot, and the verdict on growth
//! ```
//!
//! Each workload checks its answers as it runs, and then forgets them. So a longer run needs no larger histories.

mod expiring;
mod faults;
mod history;
mod levels;
mod progress;
mod registers;
mod samples;
mod shops;
mod testbed;
mod typed;
mod values;
mod watches;
mod way;

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use duet_kit::{agreed, unless_stopped};
use serde_json::json;
use tokio::{task::JoinSet, time::sleep};

use self::{
    faults::Faults,
    progress::{Progress, Stage},
    samples::Samples,
    testbed::{NAMESPACES, REPLICAS, STRONG, Testbed},
    way::Protocol,
};

/// The time after which the run gives up waiting for an event. A wait can span a fault and the recovery from it.
const PATIENCE: Duration = duet_kit::PATIENCE.saturating_mul(3);
/// The clients of each workload that uses all ways in.
const CLIENTS: [Protocol; 6] =
    [Protocol::Library, Protocol::Http, Protocol::Etcd, Protocol::Library, Protocol::Http, Protocol::Etcd];

/// The options of a run.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for the results; they go into its folder endurance
    folder: PathBuf,
    /// Duration of the load; the run also waits until each kind of fault has happened
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// Puts of 4 KiB per second, in all namespaces together
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(18..=100_000))]
    rate: u32,
    /// Size of the live data, in all namespaces together
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Seed for the order of the faults [default: a random one]
    #[arg(long)]
    seed: Option<u64>,
}

pub(crate) async fn run(args: Args) -> Result<()> {
    let seed = args.seed.unwrap_or_else(|| std::process::id().into());
    let folder = args.folder.join("endurance");
    fs::create_dir_all(&folder)?;
    println!("seed {seed}; the results go to {}", folder.display());

    let mut testbed = unless_stopped(Testbed::start()).await?;
    let progress = Arc::new(Progress::new()?);
    let samples = Samples::default();
    let mut faults = Faults::new(seed, Duration::from_secs(60 * args.minutes));

    let outcome = unless_stopped(async {
        registers::control(&testbed, &folder).await?;
        let mut tasks = start_workloads(&args, &testbed, &progress, &folder)?;
        start_shops(&mut testbed, &progress, &mut tasks).await?;
        tasks.spawn(samples.clone().collect(testbed.processes(), progress.clone()));
        tokio::try_join!(lead(&mut testbed, &mut faults, &progress), join(tasks))?;
        testbed.check_running()
    })
    .await;

    // A failed run needs its results most.
    let samples = samples.all();
    let document =
        json!({ "seed": seed, "faults": faults.past(), "requests": progress.counts(), "samples": samples });
    fs::write(folder.join("endurance.json"), serde_json::to_string_pretty(&document)? + "\n")?;
    fs::write(folder.join("endurance.svg"), levels::plot(&samples))?;
    testbed.save_logs(&folder)?;
    progress.print();

    outcome?;
    println!("All histories are linearizable, and no acknowledged write is lost.");
    progress.check_failures()?;
    if args.minutes < args.minutes_for_levels() {
        println!("Growth is not judged: that needs {} minutes.", args.minutes_for_levels());
        return Ok(());
    }
    levels::judge(&samples)
}

impl Args {
    fn keys(&self) -> usize {
        self.megabytes as usize * 1_000_000 / way::VALUE_BYTES
    }

    /// Returns the duration from which growth is judged. The first third must write all keys twice, and fill the caches.
    fn minutes_for_levels(&self) -> u64 {
        let pass_seconds = self.keys() as u64 / u64::from(self.rate);
        (3 * 2 * pass_seconds).div_ceil(60).max(30)
    }
}

fn start_workloads(
    args: &Args,
    testbed: &Testbed,
    progress: &Arc<Progress>,
    folder: &Path,
) -> Result<JoinSet<Result<()>>> {
    let writers = NAMESPACES.len() * CLIENTS.len();
    let period = Duration::from_secs(writers as u64) / args.rate;
    let mut tasks = JoinSet::new();

    for name in NAMESPACES {
        for (number, way) in testbed.ways(name, &CLIENTS)?.into_iter().enumerate() {
            let writer = values::Writer::new(number, way, progress);
            tasks.spawn(writer.run(args.keys() / writers, period));
        }
        for way in testbed.ways(name, &[Protocol::Library, Protocol::Http, Protocol::Etcd])? {
            let activity = progress.activity(format!("{way}: short watches"));
            tasks.spawn(watches::come_and_go(way, activity));
        }

        let activity = |what| progress.activity(format!("{name}, Library: {what}"));
        tasks.spawn(watches::follow(testbed.session(name)?, activity("lasting watch")));
        tasks.spawn(typed::count(testbed.session(name)?, activity("counter")));
        tasks.spawn(typed::rotate(typed::Collection::Set(testbed.session(name)?.set("set")), activity("set")));
        tasks.spawn(typed::rotate(typed::Collection::Map(testbed.session(name)?.map("map")), activity("map")));
        tasks.spawn(expiring::ttls(testbed.session(name)?, activity("TTLs")));
        if name == STRONG {
            tasks.spawn(expiring::leases(testbed.session(name)?, activity("leases")));
            for _ in 0..2 {
                tasks.spawn(expiring::lock(testbed.session(name)?, activity("lock")));
            }
        }
    }

    let registers = registers::Registers::new(testbed, progress, folder)?;
    tasks.spawn(registers.run());
    Ok(tasks)
}

async fn start_shops(testbed: &mut Testbed, progress: &Arc<Progress>, tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    for id in shops::SHOPS {
        for name in NAMESPACES {
            let central = testbed.session(name)?;
            let shop = testbed.shop(id)?;
            let activity = progress.activity(format!("{name}, {}: sales", shop.name));
            tasks.spawn(shops::sell(shop.name.clone(), shop.copy(name).await?, central, activity));
        }
    }
    Ok(())
}

/// Causes the faults. Then stops the load, and starts the last checks when the replicas agree.
async fn lead(testbed: &mut Testbed, faults: &mut Faults, progress: &Progress) -> Result<()> {
    faults.run(testbed, progress).await?;

    progress.enter(Stage::Stopping);
    progress.wait_until_idle().await?;
    for name in NAMESPACES {
        agreed(testbed.client(), name, REPLICAS).await?;
    }
    progress.enter(Stage::Settled);
    Ok(())
}

/// Waits for all tasks, or for the first failure.
async fn join(mut tasks: JoinSet<Result<()>>) -> Result<()> {
    while let Some(outcome) = tasks.join_next().await {
        outcome??;
    }
    Ok(())
}

/// Repeats an attempt until it succeeds. `what` describes the awaited event.
async fn insist<T, E: Display, F: Future<Output = Result<T, E>>>(what: &str, attempt: impl Fn() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(error) if began.elapsed() > PATIENCE => bail!("this did not happen in time: {what}: {error:#}"),
            Err(_) => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
}
