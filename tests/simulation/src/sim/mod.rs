//! The simulation: whole nodes on one thread, with all faults drawn from a seed.
//!
//! The nodes run the daemon's own code, with the real quinn, rustls and raft. Only the parts that
//! touch a machine are replaced. Time is tokio's paused clock, and the network is
//! [`duet_transport::sim`]. The disk is the in-memory store, which loses unsynced data in a crash.
//! The wall clock jumps. One seed decides everything, so a failing seed is a complete bug report.
//!
//! [`Plan`] contains the faults, and [`World`] causes them. [`run_product`] adds clients and operators, and judges their
//! answers. The other functions follow scripts, for faults that need several steps in the right order.

mod announced;
mod availability;
mod backlogs;
mod busy_copies;
mod clocks;
mod copies;
mod cut_off;
mod deferred;
mod deferred_retries;
mod disasters;
mod disks;
mod distant;
mod enrolment;
mod fallbacks;
mod foundings;
mod http;
mod idle_delays;
mod joining;
mod lasting_watches;
mod late_try;
mod leftovers;
mod lists;
mod locks_beside_data;
mod log;
mod lone_start;
mod long_outage;
mod lost_write;
mod mixed_locks;
mod modes;
mod nemesis;
mod old_levels;
mod operators;
mod pasts;
mod pauses;
mod placement;
mod plan;
mod product;
mod rejoining;
mod remnants;
mod replacements;
mod resources;
mod restored;
mod resuming;
mod returning;
mod rewinds;
mod routes;
mod saves;
mod second_copies;
mod sessions;
mod settings;
mod shapes;
mod sites;
mod slow_requests;
mod stopping;
mod till;
mod ttl_changes;
mod unconfirmed;
mod watch;
mod ways;
mod world;
mod wrong_dates;

use std::{fmt, future::Future, time::Duration};

pub use announced::run_announced_writes;
pub use availability::{AvailabilityCase, run_availability};
pub use backlogs::run_backlog;
pub use busy_copies::{
    run_broken_copy, run_busy_copy, run_busy_eventual_copy, run_copy_through_election, run_crowded_eventual_copy,
    run_flooded_eventual_copy, run_hindered_eventual_copy, run_outrun_eventual_copy,
};
pub use clocks::run_ahead;
pub use copies::run_copied;
pub use cut_off::run_cut_off_node;
pub use deferred::run_deferred;
pub use deferred_retries::run_deferred_retries;
pub use disasters::{run_recovery, run_snapshots};
pub use distant::{run_distant_copy, run_distant_switch, run_slow_links};
pub use enrolment::run_invitations;
pub use fallbacks::{run_damaged_dump, run_outdated_and_full, run_outdated_survivors};
pub use foundings::run_earlier_cluster;
pub use http::run_http;
pub use idle_delays::run_idle_delays;
pub use joining::run_joining_node;
pub use lasting_watches::run_lasting_watches;
pub use late_try::{run_abandoned, run_late_delete, run_late_try, run_late_write};
pub use leftovers::run_deferred_leftovers;
pub use lists::run_lists;
pub use locks_beside_data::run_locks_beside_data;
pub use long_outage::run_long_outage;
pub use lost_write::run_lost_write;
pub use mixed_locks::run_mixed_locks;
pub use modes::{run_choices, run_late_merge, run_missed_switches};
pub use old_levels::run_old_level;
pub use operators::{run_recovery_under_faults, run_repair_under_faults, run_restore_under_faults};
pub use pasts::run_pasts;
pub use placement::{run_dead_node, run_further_shops, run_large_cluster, run_removals, run_return, run_two_sites};
pub use plan::{Fault, Plan};
pub use product::{Events, Feature, ProductPlan, run_product};
pub use rejoining::run_rejoining;
pub use remnants::{run_restored_answers, run_revived_leases};
pub use replacements::{run_older_snapshot, run_replaced_locks, run_replaced_writes, run_split_replacement};
pub use resources::{run_disk_quota, run_hidden_rows, run_sick_disk, run_slow_disks};
pub use restored::{run_restored, run_restored_alone, run_restored_while_off};
pub use resuming::{run_forgotten_delete, run_missed_end, run_paged_end};
pub use returning::run_returning_member;
pub use rewinds::{run_past_times, run_rewind};
pub use routes::run_routes;
pub use saves::{
    run_backup_after_switch, run_cut_off_save, run_restore_beside_cut_off, run_saves_before_late_writes,
};
pub use second_copies::run_second_copies;
pub use sessions::{SessionCase, run_sessions};
pub use settings::run_settings;
pub use shapes::{run_growth, run_repair_after_switch};
pub use sites::{run_chain, run_site_disasters, run_site_marks, run_site_restores, run_stolen_site};
pub use slow_requests::run_slow_requests;
pub use stopping::run_stopping;
pub use till::{run_rivals, run_till};
use tokio::time::{Instant, sleep};
pub use ttl_changes::{run_ttl_changes, run_typed_merges};
pub use unconfirmed::{run_unconfirmed_greeting, run_unconfirmed_snapshot, run_unconfirmed_ttls};
pub use world::{Bug, World};
pub use wrong_dates::run_wrong_dates;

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

/// Runs a command. With `stop`, it ends after that time as if it were killed.
async fn duet(
    client: &duet_client::Client,
    words: &[&str],
    last: impl AsRef<std::ffi::OsStr>,
    stop: Option<Duration>,
) -> Result<(), String> {
    let arguments = ["duet"].iter().chain(words).map(Into::into).chain([last.as_ref().into()]);
    let command = Box::pin(duet_cli::simulate(client, arguments.collect()));
    match stop {
        Some(stop) => tokio::time::timeout(stop, command).await.map_err(text)?,
        None => command.await,
    }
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

/// Runs a future on one thread, in simulated time.
fn simulate<T>(seed: u64, run: impl Future<Output = Result<T, String>>) -> Result<T, Finding> {
    log::start();
    let finding = |what| Finding { seed, what };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    // tokio draws the first branch of a `select!`, and the order in which a `watch` channel wakes its receivers.
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = runtime.enable_time().start_paused(true).build();
    let runtime = runtime.map_err(|error| finding(format!("no runtime: {error}")))?;
    let result = runtime.block_on(run);
    drop(runtime);
    result.map_err(finding)
}

/// Combines the number of packets and a text into a fingerprint.
fn fingerprint(packets: u64, told: &str) -> u64 {
    told.bytes().fold(packets, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[test]
fn the_seed_decides_in_which_order_tokio_wakes_tasks() {
    let order = |seed| {
        let run = simulate(seed, async {
            let changed = tokio::sync::watch::Sender::new(());
            let mut tasks = tokio::task::JoinSet::new();
            for number in 0..20 {
                let mut changes = changed.subscribe();
                tasks.spawn(async move { changes.changed().await.map(|()| number).ok() });
            }
            // Simulated time passes only when all tasks wait.
            tokio::time::sleep(Duration::from_secs(1)).await;
            changed.send_replace(());
            Ok(tasks.join_all().await)
        });
        run.unwrap_or_else(|finding| panic!("{finding}"))
    };
    assert_eq!(order(1), order(1), "if you set RUSTFLAGS, add `--cfg tokio_unstable`");
    assert_ne!(order(1), order(2));
}
