//! The simulation: whole nodes on one thread, with all faults drawn from a seed.
//!
//! The nodes run the daemon's own code, with the real quinn, rustls and raft. Only the parts that
//! touch a machine are replaced. Time is tokio's paused clock, and the network is
//! [`duet_transport::sim`]. The disk is the in-memory store, which loses unsynced data in a crash.
//! The wall clock jumps. One seed decides everything, so a failing seed is a complete bug report.
//!
//! [`Plan`] contains the faults, and [`World`] causes them. The clients of the workload record a
//! [`History`] of their requests and answers. [`run`] passes all of it to the checkers.

mod audit;
mod clocks;
mod continuing;
mod copies;
mod eventual;
mod late_try;
mod lifetimes;
mod log;
mod lost_write;
mod nemesis;
mod plan;
mod product;
mod restored;
mod resuming;
mod routes;
mod sessions;
mod stopping;
mod upgrading;
mod watch;
mod workload;
mod world;

use std::{fmt, future::Future, time::Duration};

use tokio::time::{Instant, sleep};

pub use clocks::run_ahead;
pub use continuing::{Continued, run_continuing};
pub use copies::run_copied;
pub use eventual::{EventualPlan, EventualReport, run_eventual};
pub use late_try::{run_abandoned, run_late_delete, run_late_try};
pub use lifetimes::{Lifetimes, run_lifetimes};
pub use lost_write::run_lost_write;
pub use plan::{Fault, Plan};
pub use product::{Events, Feature, ProductPlan, run_product};
pub use restored::run_restored;
pub use resuming::run_missed_end;
pub use routes::run_routes;
pub use stopping::run_stopping;
pub use upgrading::run_upgrading;
pub use world::{Bug, World};

use crate::checker::{History, Verdict, linearizable, stamps_rise};

/// The time in which the cluster must answer and agree after all faults have healed.
const RECOVERY: Duration = Duration::from_secs(60);

/// Returns an error as the text of a violation.
fn text(error: impl ToString) -> String {
    error.to_string()
}

/// Repeats an attempt until it succeeds, for as long as a cluster may need to recover.
async fn until<T>(attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}

/// The result of a run without errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The number of operations in the history.
    pub operations: usize,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The number of operations with an unknown outcome.
    pub unknown: usize,
    /// The number of refused requests.
    pub refused: usize,
    /// A number that depends on every packet and every answer: equal for equal runs.
    pub fingerprint: u64,
}

/// A run that has violated a rule.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The seed.
    pub seed: u64,
    /// The violation.
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.what)
    }
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(plan: &Plan, planted: Option<Bug>) -> Result<Report, Finding> {
    simulate(plan.seed, drive(plan, planted))
}

/// Runs a future on one thread, in simulated time.
fn simulate<T>(seed: u64, run: impl Future<Output = Result<T, String>>) -> Result<T, Finding> {
    log::start();
    let finding = |what| Finding { seed, what };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.map_err(|error| finding(format!("no runtime: {error}")))?;
    let result = runtime.block_on(run);
    drop(runtime);
    result.map_err(finding)
}

async fn drive(plan: &Plan, planted: Option<Bug>) -> Result<Report, String> {
    let mut world = World::start(plan, planted).await?;
    workload::create_namespace(&mut world, plan).await?;
    let clients = workload::start(&mut world, plan).await?;
    world.run_faults(plan).await?;
    let (mut history, refused) = clients.finish().await?;
    world.heal().await?;
    workload::read_everything(&mut world, plan, &mut history, Instant::now() + RECOVERY).await?;
    world.agree(Instant::now() + RECOVERY).await?;
    let report = judge(plan, &history, refused, world.fingerprint())?;
    world.stop();
    Ok(report)
}

fn judge(plan: &Plan, history: &History, refused: usize, packets: u64) -> Result<Report, String> {
    match linearizable(history) {
        Verdict::Linearizable => {}
        Verdict::Undecided => return Err("the checker could not decide within its steps".into()),
        Verdict::Broken(told) => return Err(format!("not linearizable:\n  {}", told.join("\n  "))),
    }
    stamps_rise(history)?;
    let fingerprint = fingerprint(packets, &format!("{:?}", history.operations()));
    let operations = history.operations();
    Ok(Report {
        seed: plan.seed,
        operations: operations.len(),
        acknowledged: operations.iter().filter(|o| o.stamp.is_some()).count(),
        unknown: operations.iter().filter(|o| o.returned.is_none()).count(),
        refused,
        fingerprint,
    })
}

/// Combines the number of packets and a text into a fingerprint.
fn fingerprint(packets: u64, told: &str) -> u64 {
    told.bytes().fold(packets, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
