//! Counters, sets and maps in whole nodes, with partitions, crashes, wrong clocks and switches.

#![allow(clippy::print_stdout, reason = "the output shows the results of each seed")]

use duet_tests::sim::{run_merging, seeds};

/// Seeds in continuous integration.
const SEEDS: u64 = 24;

/// Runs the seeds of one part of several, so that parts run side by side.
fn part(index: u64, parts: u64) {
    let (mut runs, mut all) = (0, [0; 5]);
    for seed in seeds(SEEDS).filter(|seed| seed % parts == index) {
        let run = run_merging(seed, None).unwrap_or_else(|finding| panic!("{finding} SIMS=typed_simulation"));
        println!("seed {seed}: {run:?}");
        let counts = [run.checked.kept, run.checked.removed, run.checked.ended, run.events, run.switches as usize];
        all.iter_mut().zip(counts).for_each(|(all, count)| *all += count);
        runs += 1;
    }
    assert!(!all.contains(&0) || runs < 5, "some kind of event never happened: {all:?}");
}

duet_tests::seeds_in_four_parts!(part);

#[cfg(feature = "planted")]
mod planted {
    use duet_tests::sim::{Bug, run_merging};
    use duet_typed::Planted;

    fn is_found(bug: Planted, about: &str) {
        let planted = Some(Bug::Eventual(duet_engine_eventual::Planted::Typed(bug)));
        let finding = (0..100).find_map(|seed| run_merging(seed, planted).err());
        let finding = finding.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} was found: {finding}");
        assert!(finding.what.contains(about), "{bug:?} was found as something else: {finding}");
        assert!(run_merging(finding.seed, None).is_ok(), "seed {} fails without the bug", finding.seed);
    }

    #[test]
    fn a_removal_of_unseen_additions() {
        is_found(Planted::RemovesUnseen, "is lost");
    }

    #[test]
    fn a_removed_sum_that_counts_again() {
        is_found(Planted::ForgetsRemovedSum, "has come back");
    }
}
