//! `make sim` and `make chaos`: runs any simulations with any seeds, on all cores. The Makefile passes its variables on
//! as `DUET_SIM_SIMS`, `DUET_SIM_FROM`, `DUET_SIM_SEEDS`, `DUET_SIM_BUG` and `DUET_SIM_MINUTES`.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{Progress, Simulation, planted};
use crate::sim::Bug;

/// With fewer seeds, the average progress says little.
const JUDGED_SEEDS: u64 = 20;

struct Selection {
    simulations: Vec<&'static Simulation>,
    seeds: Range<u64>,
    bug: Option<Bug>,
    /// No seed begins after this time.
    until: Option<Instant>,
}

impl Selection {
    /// Reads the variables of `make sim`. Without any, one seed of one simulation runs.
    fn read(variable: impl Fn(&str) -> Option<String>) -> Selection {
        let text = |name: &str| variable(name).filter(|text| !text.is_empty());
        let number = |name: &str| {
            text(name).map(|text| text.parse::<u64>().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
        };
        let (from, minutes) = (number("FROM").unwrap_or(0), number("MINUTES"));
        let count = if minutes.is_some() { u64::MAX } else { number("SEEDS").unwrap_or(1) };
        Selection {
            simulations: text("SIMS").unwrap_or("strong".into()).split_whitespace().map(Simulation::named).collect(),
            seeds: from..from.saturating_add(count),
            bug: text("BUG").as_deref().map(planted::named),
            until: minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes)),
        }
    }

    /// Runs each seed in each simulation, until the first violation.
    fn run(&self) -> Result<(), String> {
        let (next, violation) = (AtomicU64::new(0), OnceLock::new());
        let totals = Mutex::new(BTreeMap::<&str, Progress>::new());
        let work = || {
            while violation.get().is_none() && self.until.is_none_or(|until| Instant::now() < until) {
                let (number, count) = (next.fetch_add(1, Relaxed), self.simulations.len() as u64);
                let Some(seed) = self.seeds.clone().nth((number / count) as usize) else { return };
                let simulation = self.simulations[(number % count) as usize];
                match simulation.check(seed, self.bug) {
                    Ok(progress) => {
                        println!("{}, seed {seed}: {progress}", simulation.name);
                        totals.lock().entry(simulation.name).or_default().add(&progress);
                    }
                    Err(found) => drop(violation.set(found)),
                }
            }
        };
        let cores = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
        let totals = totals.into_inner();
        totals.iter().for_each(|(name, total)| println!("{name}: {total}{}", total.meetings()));
        violation.into_inner().map_or(Ok(()), Err)?;
        let mut judged = totals.iter().filter(|(_, total)| total.runs >= JUDGED_SEEDS);
        judged.try_for_each(|(name, total)| Simulation::named(name).is_enough(total))
    }
}

#[test]
fn the_selected_seeds_pass() {
    let selection = Selection::read(|name| std::env::var(format!("DUET_SIM_{name}")).ok());
    selection.run().unwrap_or_else(|violation| panic!("{violation}"));
}

#[cfg(debug_assertions)]
#[test]
fn the_printed_command_repeats_the_run() {
    let bug = Some(duet_router::Planted::ChangesByName.into());
    let violation = Simulation::named("late_delete").check(3, bug).unwrap_err();
    let (_, command) = violation.rsplit_once("run it again: make sim ").unwrap();
    let variables: BTreeMap<&str, &str> = command.split(' ').map(|word| word.split_once('=').unwrap()).collect();
    let again = Selection::read(|name| variables.get(name).map(ToString::to_string)).run();
    assert_eq!(again, Err(violation));
}
