//! The simulation must find bugs of the mode switch. Each planted bug breaks one rule of
//! `specs/switch-rules.md`. `engine-eventual/tests/model` also tests fences and base sets, and
//! `specs/model` tests all rules.
#![cfg(feature = "planted")]
#![allow(clippy::print_stdout, reason = "the output shows the findings")]

use duet_router::Planted;
use duet_tests::sim::{Bug, SwitchPlan, run_late_delete, run_late_try, run_switching};

/// The greatest number of seeds for each bug.
const SEEDS: u64 = 120;

fn is_found(bug: Bug, about: &[&str], plan: impl Fn(u64) -> SwitchPlan) {
    is_found_from(0, bug, about, plan);
}

/// Looks for a bug from the seed `first` on. For some bugs, the seeds before it would take minutes.
fn is_found_from(first: u64, bug: Bug, about: &[&str], plan: impl Fn(u64) -> SwitchPlan) {
    let finding = (first..first + SEEDS).find_map(|seed| run_switching(&plan(seed), Some(bug)).err());
    let finding = finding.unwrap_or_else(|| panic!("{bug:?} was not found in {SEEDS} seeds"));
    println!("{bug:?} was found: {finding}");
    let right = about.iter().any(|about| finding.what.contains(about));
    assert!(right, "{bug:?} was found as something else: {finding}");
    assert!(run_switching(&plan(finding.seed), None).is_ok(), "seed {} fails without the bug", finding.seed);
}

/// Rule 0: a replica checks the epoch in the moment of the effect. A value shows in which epoch it
/// was written. A delete of the next epoch does not, but then no order of the strong epoch explains
/// the missing value.
#[test]
fn reads_of_data_of_the_next_epoch() {
    let about = ["was read in epoch", "is not linearizable"];
    is_found_from(1000, Bug::Router(Planted::ReadsOfNextEpoch), &about, SwitchPlan::ambush);
}

/// Rule 0: a member opens an eventual epoch only after it has applied the seal.
#[test]
fn an_epoch_that_opens_before_the_seal() {
    is_found_from(25, Bug::Router(Planted::OpenBeforeSeal), &["diverged"], SwitchPlan::draw);
}

/// Rule 1.
#[test]
fn a_majority_of_too_few_copies() {
    is_found(Bug::Router(Planted::MajorityIsEnough), &["ended without enough"], SwitchPlan::ambush);
}

/// Rule 7: the catalog lists owed members.
#[test]
fn no_owed_member_is_listed() {
    // A session does not wait for a write if no member is listed that could still bring it.
    let found_as = ["is lost", "was undone", "a session that had seen"];
    is_found(Bug::Router(Planted::OwedForgotten), &found_as, SwitchPlan::draw);
}

/// Rule 7: deletes keep tombstones for owed members.
#[test]
fn no_tombstones_for_owed_members() {
    is_found_from(
        1035,
        Bug::Router(Planted::TombstonesForgotten),
        &["a session that had seen", "was undone"],
        SwitchPlan::draw,
    );
}

/// Rule 9.
#[test]
fn a_retry_that_runs_in_a_later_strong_epoch() {
    let finding = run_late_try(0, Some(Bug::Router(Planted::EarlierTriesRun))).expect_err("it runs");
    assert!(finding.what.contains("ran in a later one"), "{finding}");
    run_late_try(0, None).unwrap_or_else(|finding| panic!("{finding}"));
}

#[test]
fn a_late_delete_that_reaches_a_new_namespace() {
    let finding = run_late_delete(0, Some(Bug::Router(Planted::ChangesByName))).expect_err("it runs");
    assert!(finding.what.contains("after a late delete"), "{finding}");
    (0..8).for_each(|seed| run_late_delete(seed, None).unwrap_or_else(|finding| panic!("{finding}")));
}

/// Rule 10.
#[test]
fn a_token_that_is_not_checked() {
    is_found(Bug::Router(Planted::TokenOfAnyEpoch), &["a session that had seen"], SwitchPlan::draw);
}
