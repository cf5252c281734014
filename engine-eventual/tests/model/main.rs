//! The randomized model: replicas on disks that lose unsynced data, with crashes, losses,
//! duplicates, long delays, joins and removals. All of it is drawn from a seed.
//! `DUET_EVENTUAL_SEEDS` and `DUET_EVENTUAL_FROM` choose more seeds.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod checks;
mod clients;
mod conflicts;
mod cost;
mod faults;
mod outages;
mod refresh;
mod scenarios;
mod script;
mod seeded;
mod switch;
mod typed;
mod world;

use duet_engine_eventual::Config;
#[cfg(debug_assertions)]
use faults::Plan;
#[cfg(debug_assertions)]
use world::World;

fn plain(_: &mut Config) {}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The number of seeds after which a planted bug counts as not found.
#[cfg(debug_assertions)]
const PATIENCE: u64 = 2000;

/// Checks that the model finds a planted bug with the right message, and that the same seed passes without the bug. `first`
/// is the seed that found the bug last. If it misses, the following seeds are tried.
#[cfg(debug_assertions)]
fn hunt(draw: fn(&mut rand_chacha::ChaCha8Rng) -> Plan, configure: fn(&mut Config), first: u64, about: &str) {
    let found =
        (first..first + PATIENCE).find_map(|seed| Some((seed, World::new(seed, draw, configure).run().err()?)));
    let (seed, violation) = found.expect("the planted bug was not found");
    println!("seed {seed}: {violation}");
    assert!(violation.contains(about), "found as something else: {violation}");
    let without = World::new(seed, draw, plain).run();
    assert_eq!(without, Ok(()), "seed {seed} fails without the bug");
}

#[cfg(debug_assertions)]
macro_rules! planted {
    ($($test:ident: $bug:ident $(($typed:ident))?, $plan:ident, $first:literal, $about:literal;)*) => {$(
        #[test]
        fn $test() {
            hunt(Plan::$plan, |config| config.planted = Some(duet_engine_eventual::Planted::$bug $((duet_typed::Planted::$typed))?), $first, $about);
        }
    )*};
}

// Forgetting tombstones on a stale view would take too many seeds, so a scenario finds it.
#[cfg(debug_assertions)]
planted! {
    finds_a_frontier_raised_per_chunk: FrontierPerChunk, draw, 2, "claims";
    finds_a_session_resumed_with_another_sender: ResumeWithAnother, draw, 43, "claims";
    finds_covered_records_merged_again: CoveredMergedAgain, draw, 2, "came back";
    finds_a_floor_that_is_ignored: FloorIgnored, draw, 108, "came back";
    finds_tombstones_forgotten_by_age: ForgetByAge, draw, 0, "";
    finds_an_index_trimmed_by_what_one_member_holds: TrimByOwnFrontier, draw, 0, "";
    finds_a_marker_used_twice: MarkerTwice, draw, 0, "given to two writes";
    finds_an_acknowledgement_before_the_sync: AcknowledgeBeforeSync, draw, 0, "";
    finds_a_push_before_the_sync: PushBeforeSync, draw, 2, "";
    finds_a_push_with_a_gap_applied_as_if_whole: PushWithGap, draw, 0, "claims";
    finds_a_token_without_the_stamps_returned: TokenWithoutStamps, draw, 0, "a session has seen";
    finds_a_clock_that_is_followed_wherever_it_jumps: FollowJumps, jumping, 1, "";
    finds_an_abandoned_write_that_is_stamped_late: StampTooLate, draw, 1, "undoes";
    finds_a_second_copy_that_undoes_newer_writes: RepeatUndoes, draw, 115, "undoes";
    finds_values_that_end_by_a_clock: EndByOwnClock, draw, 11, "";
    finds_an_ended_value_that_comes_back: EndWithoutTombstone, draw, 0, "";
    finds_copies_counted_between_versions: CopiesOfAnyVersion, fleeting, 12, "";
    finds_a_fence_that_a_crash_removes: FenceForgets, switching, 0, "the fence of";
    finds_merges_behind_a_fence: MergeWhileFenced, switching, 0, "is fenced for";
    finds_a_base_with_data_of_other_members: ConvergeFromOutside, switching, 9, "";
    finds_a_session_that_outlives_a_fence: SessionOutlivesFence, switching, 0, "is fenced for";
    finds_a_fence_lifted_by_an_older_view: LiftByOlder, switching, 0, "the fence of";
    finds_a_removal_of_unseen_additions: Typed(RemovesUnseen), typed, 0, "is lost";
    finds_a_removed_sum_that_counts_again: Typed(ForgetsRemovedSum), typed, 1, "has come back";
    finds_rows_of_other_nodes_that_outlive_their_removal: Typed(RemovesOwnRows), typed, 0, "has come back";
    finds_a_sum_that_outlives_its_value: Typed(ContinuesEndedSum), typed, 22, "has outlived";
    finds_a_sweep_before_the_members_agree: SweepAlone, typed, 8, "addition";
}
