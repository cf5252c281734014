//! `make chaos`: simulates whole clusters under faults for some minutes, and prints how much it has
//! checked.
//!
//! Each seed has three runs. In the first one, namespaces are switched back and forth while clients
//! use, watch and lock them. In the second one, values end while clocks are wrong, in both modes.
//! In the third one, clients use counters, sets and maps. The first violation ends the program with its seed.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the output is the purpose of this program")]

use std::{
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use duet_proto::Mode;
use duet_tests::sim::{Finding, SwitchPlan, run_lifetimes, run_merging, run_switching};

/// The number of checked events.
#[derive(Debug, Default)]
struct Checked {
    seeds: u64,
    writes: usize,
    switches: usize,
    locks: usize,
    changes: usize,
    expiries: usize,
    leases: usize,
    wrong_clocks: usize,
    additions: usize,
}

fn check(seed: u64, all: &Mutex<Checked>) -> Result<(), Finding> {
    let mut plan = SwitchPlan { watched: true, ..SwitchPlan::draw(seed) };
    plan.base.first_release = false;
    let switched = run_switching(&plan, None)?;
    let (strong, eventual) = (run_lifetimes(seed, Mode::Strong, None)?, run_lifetimes(seed, Mode::Eventual, None)?);
    let merged = run_merging(seed, None)?.checked;
    let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
    all.seeds += 1;
    all.writes += switched.acknowledged;
    all.switches += switched.switches.completed as usize;
    all.locks += switched.locks;
    all.changes += switched.changes;
    all.expiries += strong.ended + eventual.ended;
    all.leases += strong.registered;
    all.wrong_clocks += strong.wrong_clocks + eventual.wrong_clocks;
    all.additions += merged.kept + merged.removed + merged.ended;
    Ok(())
}

fn main() -> ExitCode {
    let mut numbers = std::env::args().skip(1).map(|argument| argument.parse::<u64>());
    let (Some(Ok(minutes)), Ok(from)) = (numbers.next(), numbers.next().unwrap_or(Ok(0))) else {
        eprintln!("usage: chaos MINUTES [FIRST-SEED]");
        return ExitCode::from(2);
    };
    let until = Instant::now() + Duration::from_secs(60 * minutes);
    let (next, all, failed) = (AtomicU64::new(from), Mutex::new(Checked::default()), Mutex::new(None));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while Instant::now() < until && failed.lock().unwrap_or_else(PoisonError::into_inner).is_none() {
                    if let Err(finding) = check(next.fetch_add(1, Ordering::Relaxed), &all) {
                        *failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(finding);
                    }
                }
            });
        }
    });
    let Checked { seeds, writes, switches, locks, changes, expiries, leases, wrong_clocks, additions } =
        all.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{seeds} clusters: {writes} acknowledged writes, {switches} switches, {locks} turns of locks, {changes} changes told \
         to watchers, {expiries} values that ended, {leases} looks at values of leases, {wrong_clocks} times wrong clocks, \
         {additions} additions to typed values"
    );
    match failed.into_inner().unwrap_or_else(PoisonError::into_inner) {
        None => ExitCode::SUCCESS,
        Some(finding) => {
            eprintln!("{finding}");
            ExitCode::FAILURE
        }
    }
}
