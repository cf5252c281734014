//! The tests of the simulations.
//!
//! | module | content |
//! | --- | --- |
//! | `simulations` | the list of simulations, with their seeds and the progress that they must make |
//! | `planted` | the list of bugs, each with the simulation that must find it |
//! | `selection` | `make sim` and `make chaos`: any simulations with any seeds |

#![allow(clippy::print_stdout, reason = "the output shows the results of each seed")]

mod planted;
mod selection;
mod simulations;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

use crate::sim::{Bug, Feature, Finding};

/// From this number of runs of the product on, each pair of features must have met.
const RUNS_FOR_PAIRS: u64 = 50;

/// The runs without a planted bug that have passed, by simulation and seed. Several tests need the same ones.
static PASSED: Mutex<BTreeMap<(&str, u64), SharedRun>> = Mutex::new(BTreeMap::new());

type SharedRun = Arc<OnceLock<Progress>>;

/// One kind of run. A seed and a planted bug decide all of it.
struct Simulation {
    name: &'static str,
    run: fn(u64, Option<Bug>) -> Result<Progress, Finding>,
    /// The events that a seed must have on average. A cluster that refuses everything violates no rule.
    least: &'static [(&'static str, f64)],
}

/// What some runs have checked.
#[derive(Clone, Debug, Default, PartialEq)]
struct Progress {
    runs: u64,
    events: BTreeMap<&'static str, u64>,
    /// The number of runs in which two features have met.
    pairs: BTreeMap<(Feature, Feature), u64>,
    /// A number that depends on every packet and every answer, if the simulation computes one.
    fingerprint: u64,
}

impl Simulation {
    fn named(name: &str) -> &'static Simulation {
        let all = simulations::ALL;
        let names = || Vec::from_iter(all.iter().map(|simulation| simulation.name)).join(", ");
        let found = all.iter().find(|simulation| simulation.name == name);
        found.unwrap_or_else(|| panic!("there is no simulation {name:?}; there are {}", names()))
    }

    /// Runs one seed. The error describes the violation, and its last line is the command that repeats this run.
    fn check(&self, seed: u64, bug: Option<Bug>) -> Result<Progress, String> {
        (self.run)(seed, bug).map_err(|finding| {
            let bug = bug.map(|bug| format!(" BUG={}", planted::name(bug))).unwrap_or_default();
            format!("{finding}\nrun it again: make sim SIMS={} FROM={seed} SEEDS=1{bug}", self.name)
        })
    }

    /// Runs seeds that must all pass, and returns their progress.
    fn passes(&self, seeds: impl IntoIterator<Item = u64>) -> Progress {
        let mut total = Progress::default();
        for seed in seeds {
            let shared = PASSED.lock().entry((self.name, seed)).or_default().clone();
            let run =
                || self.check(seed, None).unwrap_or_else(|violation| panic!("without a planted bug: {violation}"));
            let progress = shared.get_or_init(run);
            println!("seed {seed}: {progress}");
            total.add(progress);
        }
        println!("{}: {total}{}", self.name, total.meetings());
        total
    }

    fn is_enough(&self, total: &Progress) -> Result<(), String> {
        if let Some((one, other)) = total.unmet() {
            return Err(format!("{one:?} and {other:?} have not met in {} runs", total.runs));
        }
        let lacks = |(event, least): &&(&str, f64)| {
            (*total.events.get(event).unwrap_or(&0) as f64) < least * total.runs as f64
        };
        match self.least.iter().find(lacks) {
            Some((event, least)) => {
                Err(format!("{} needs {least} {event} for each seed, but has {total}", self.name))
            }
            None => Ok(()),
        }
    }
}

impl Progress {
    /// Returns the progress of one run.
    fn of<const N: usize>(events: [(&'static str, usize); N]) -> Progress {
        Progress { runs: 1, events: events.map(|(event, count)| (event, count as u64)).into(), ..Progress::default() }
    }

    fn add(&mut self, other: &Progress) {
        self.runs += other.runs;
        other.events.iter().for_each(|(event, count)| *self.events.entry(event).or_default() += count);
        other.pairs.iter().for_each(|(pair, runs)| *self.pairs.entry(*pair).or_default() += runs);
    }

    /// Returns a table with the number of runs in which two features have met. It is empty for other simulations.
    fn meetings(&self) -> String {
        let row = |(one, _): (Feature, _)| {
            let earlier = Feature::ALL.into_iter().take_while(|(other, _)| *other < one);
            let runs = earlier.map(|(other, _)| format!("{:5}", self.pairs.get(&(other, one)).unwrap_or(&0)));
            format!("\n{} {one:?}", String::from_iter(runs))
        };
        Feature::ALL.into_iter().filter(|_| !self.pairs.is_empty()).map(row).collect()
    }

    /// Returns two features that should have met by now, but have not.
    fn unmet(&self) -> Option<(Feature, Feature)> {
        let all = Feature::ALL.map(|(feature, _)| feature);
        let mut pairs = all.into_iter().flat_map(|one| all.map(|other| (one, other)));
        let is_due = self.runs >= RUNS_FOR_PAIRS && !self.pairs.is_empty();
        pairs.find(|pair| is_due && pair.0 < pair.1 && !self.pairs.contains_key(pair))
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.runs, if self.runs == 1 { "run" } else { "runs" })?;
        let mut events = self.events.iter().filter(|(_, count)| **count > 0);
        events.try_for_each(|(event, count)| write!(f, ", {count} {event}"))
    }
}

#[test]
fn runs_without_progress_do_not_pass() {
    let simulation = Simulation { least: &[("writes", 2.5)], ..*Simulation::named("strong") };
    let mut total = Progress::of([("writes", 3)]);
    assert_eq!(simulation.is_enough(&total), Ok(()));
    total.add(&Progress::of([("writes", 1)]));
    assert_eq!(
        simulation.is_enough(&total),
        Err("strong needs 2.5 writes for each seed, but has 2 runs, 4 writes".into())
    );
}

#[test]
fn features_that_never_meet_do_not_pass() {
    let simulation = Simulation { least: &[], ..*Simulation::named("product") };
    let pairs = [((Feature::Plain, Feature::Typed), 1)].into();
    let total = Progress { runs: RUNS_FOR_PAIRS, pairs, ..Progress::default() };
    assert_eq!(simulation.is_enough(&total), Err("Plain and Transactions have not met in 50 runs".into()));
}
