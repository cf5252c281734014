//! Simulates clients that watch namespaces and take turns with locks, while the namespaces are
//! switched back and forth.

#![allow(clippy::print_stdout, reason = "the output shows the results of each seed")]

use duet_tests::sim::{SwitchPlan, run_continuing, run_missed_end, run_switching, seeds};

/// Seeds in continuous integration, for each kind of run.
const SEEDS: u64 = 24;

fn plan(seed: u64) -> SwitchPlan {
    let mut plan = SwitchPlan { watched: true, ..SwitchPlan::draw(seed) };
    plan.base.first_release = false;
    plan
}

/// Runs the seeds of one part of several, so that parts run side by side.
fn part(index: u64, parts: u64) {
    let (mut runs, mut locks) = (0, 0);
    for seed in seeds(SEEDS).filter(|seed| seed % parts == index) {
        match run_switching(&plan(seed), None) {
            Ok(report) => {
                println!("{report:?}");
                runs += 1;
                locks += report.locks;
            }
            Err(finding) => panic!("{finding}"),
        }
    }
    // A few seeds may have none.
    assert!(locks > 0 || runs < 5, "no client held a lock");
}

duet_tests::seeds_in_four_parts!(part);

/// The namespace is switched there and back, and deleted and created again.
#[test]
fn clients_that_continue_after_a_revision_miss_nothing() {
    let (mut complete, mut compacted, mut switches, mut deleted) = (0, 0, 0, 0);
    for seed in seeds(SEEDS) {
        let told = run_continuing(seed, None).unwrap_or_else(|finding| panic!("{finding}"));
        println!("seed {seed}: {told:?}");
        (complete, compacted) = (complete + told.complete, compacted + told.compacted);
        (switches, deleted) = (switches + told.switches, deleted + told.deleted);
    }
    assert!(complete.min(compacted).min(switches).min(deleted) > 0, "some kind of event never happened");
}

#[test]
fn a_watcher_that_changes_its_member_misses_no_end() {
    (0..8).for_each(|seed| run_missed_end(seed, None).unwrap_or_else(|finding| panic!("{finding}")));
}

#[cfg(feature = "planted")]
mod planted {
    use duet_tests::sim::{Bug, run_continuing, run_missed_end, run_switching};

    fn is_found(bug: Bug, about: &str) {
        let finding = (0..100).find_map(|seed| run_switching(&super::plan(seed), Some(bug)).err());
        let finding = finding.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} was found: {finding}");
        assert!(finding.what.contains(about), "{bug:?} was found as something else: {finding}");
        assert!(
            run_switching(&super::plan(finding.seed), None).is_ok(),
            "seed {} fails without the bug",
            finding.seed
        );
    }

    fn is_missed(bug: duet_router::Planted, about: &str) {
        let finding = (0..100).find_map(|seed| run_continuing(seed, Some(Bug::Router(bug))).err());
        let finding = finding.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} was found: {finding}");
        assert!(finding.what.contains(about), "{bug:?} was found as something else: {finding}");
        assert!(run_continuing(finding.seed, None).is_ok(), "seed {} fails without the bug", finding.seed);
    }

    #[test]
    fn a_revision_from_before_a_switch() {
        is_missed(duet_router::Planted::RevisionsOfAnyEpoch, "missed changes");
    }

    #[test]
    fn a_revision_of_a_deleted_namespace() {
        is_missed(duet_router::Planted::RevisionsAgain, "missed changes");
    }

    #[test]
    fn an_end_that_the_index_does_not_list() {
        let finding = run_missed_end(0, Some(Bug::Router(duet_router::Planted::EndsUnnoticed))).expect_err("missed");
        assert!(finding.what.contains("missed the end"), "{finding}");
    }

    #[test]
    fn a_gap_between_two_pages() {
        is_found(Bug::Router(duet_router::Planted::GapAfterSnapshot), "a watcher of");
    }

    #[test]
    fn an_event_before_the_sync() {
        is_found(Bug::Eventual(duet_engine_eventual::Planted::WatchBeforeSync), "a watcher of");
    }

    #[test]
    fn a_leader_that_ends_leases_at_once() {
        is_found(Bug::Strong(duet_engine_strong::Planted::LeasesEndEarly), "the lock:");
    }

    #[test]
    fn a_lock_that_ends_with_a_switch() {
        is_found(Bug::Strong(duet_engine_strong::Planted::DeadlinesEndEarly), "the lock:");
    }
}
