//! Runs of the model with many seeds. `make test` runs the first 30, and `make test-all` goes on to 200.

use crate::{faults::Plan, number, plain, world::World};

fn run(draw: fn(&mut rand_chacha::ChaCha8Rng) -> Plan, seeds: impl IntoIterator<Item = u64>) {
    for seed in seeds {
        let mut world = World::new(seed, draw, plain);
        if let Err(violation) = world.run() {
            panic!("seed {seed}, {:?}: {violation}", world.plan);
        }
    }
}

pub(crate) fn seeds() -> std::ops::Range<u64> {
    let from = number("DUET_EVENTUAL_FROM", 0);
    from..from + number("DUET_EVENTUAL_SEEDS", 8)
}

#[test]
fn all_members_converge_despite_faults() {
    run(Plan::draw, seeds());
}

#[test]
fn a_clock_that_jumps_undoes_nothing() {
    // Seed 1481 has a member that still deletes ended values when a peer reports that it has done so.
    run(Plan::jumping, seeds().chain([1481]));
}

#[test]
fn members_converge_while_others_join_and_leave() {
    // Seed 955 has a member that is about to join and looks to another member like one that has
    // left.
    run(Plan::restless, seeds().chain([955]));
    run(Plan::fleeting, seeds());
}

#[test]
fn an_epoch_continues_from_earlier_records() {
    run(Plan::heirs, seeds());
    run(Plan::restless_heirs, seeds());
}

#[test]
fn an_epoch_ends_with_all_acknowledged_writes() {
    run(Plan::switching, seeds());
}

#[test]
fn damaged_records_are_replaced_by_copies_of_other_members() {
    // Seed 257 has a damaged record that stops sessions, so that its replacement must not depend on
    // later writes.
    run(Plan::decaying, seeds().chain([257]));
}

#[test]
fn every_addition_counts_once_and_nothing_removed_returns() {
    let mut all = [0; 3];
    for seed in seeds() {
        let mut world = World::new(seed, Plan::typed, plain);
        world.run().unwrap_or_else(|violation| panic!("seed {seed}, {:?}: {violation}", world.plan));
        let checked = world.typed.checked;
        all = [all[0] + checked.kept, all[1] + checked.removed, all[2] + checked.ended];
    }
    println!("additions that were kept, removed, and have ended: {all:?}");
    assert!(!all.contains(&0) || seeds().count() < 10);
}
