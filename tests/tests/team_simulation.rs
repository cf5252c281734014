//! Rights, quotas and the audit log in whole nodes, with partitions, crashes, wrong clocks and switches.

#![allow(clippy::print_stdout, reason = "the output shows the results of each seed")]

use duet_tests::sim::{run_teams, seeds};

/// Seeds in continuous integration.
const SEEDS: u64 = 16;

/// Runs the seeds of one part of several, so that parts run side by side.
fn part(index: u64, parts: u64) {
    let (mut runs, mut all) = (0, [0; 4]);
    for seed in seeds(SEEDS).filter(|seed| seed % parts == index) {
        let run = run_teams(seed, None).unwrap_or_else(|finding| panic!("{finding} SIMS=team_simulation"));
        println!("seed {seed}: {run:?}");
        let counts = [run.changes, run.denied, run.over_quota, run.switches.into()];
        all.iter_mut().zip(counts).for_each(|(all, count)| *all += count);
        runs += 1;
    }
    assert!(!all.contains(&0) || runs < 4, "some kind of event never happened: {all:?}");
}

duet_tests::seeds_in_four_parts!(part);

#[cfg(feature = "planted")]
mod planted {
    use duet_router::{GatePlanted, Planted};
    use duet_tests::sim::{Bug, run_teams};

    #[test]
    fn each_bug_is_found() {
        for (bug, about) in [
            (Planted::ChangesWithoutEntry, "entries for"),
            (Planted::SpaceNotReserved, "with a quota of"),
            (Planted::Gate(GatePlanted::RightsOfFirstRequest), "outlives its right"),
            (Planted::Gate(GatePlanted::WatchesOutliveRights), "outlives its right"),
        ] {
            let finding =
                run_teams(0, Some(Bug::Router(bug))).err().unwrap_or_else(|| panic!("{bug:?} was not found"));
            assert!(finding.what.contains(about), "{bug:?} was found as something else: {finding}");
        }
    }
}
