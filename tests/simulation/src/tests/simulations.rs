//! The simulations. `make test` runs the first seeds of each, and `make test-all` the further ones.

use std::{collections::BTreeSet, time::Duration};

use duet_proto::Mode;
use rand::Rng;

use super::{Progress, Simulation};
use crate::sim::{self, Bug, Fault, Feature, Finding, Plan, ProductPlan};

type Checked = Result<Progress, Finding>;

/// Defines [`ALL`], and two tests for each simulation that has seeds. `3 of 10` makes 0 to 2 the first seeds, and 3 to 9
/// the further ones. A simulation without seeds serves only to find planted bugs.
macro_rules! simulations {
    ($($name:ident $(, $first:literal of $all:literal)?: $run:expr, [$($least:literal $event:literal),*];)*) => {
        pub(super) const ALL: &[Simulation] =
            &[$(Simulation { name: stringify!($name), run: $run, least: &[$(($event, $least as f64)),*] }),*];

        $($(mod $name {
            #[test]
            fn first_seeds() {
                super::Simulation::named(stringify!($name)).passes(0..$first);
            }

            #[test]
            fn further_seeds() {
                super::Simulation::named(stringify!($name)).passes($first..$all);
            }
        })?)*
    };
}

simulations! {
    product, 8 of 64: |seed, bug| product(&ProductPlan::draw(seed), bug),
        [50 "acknowledged writes", 20 "judged additions", 30 "watched changes", 4 "switches", 10 "restored records",
         1 "resumed watches", 1 "watches that read again", 0.3 "deleted namespaces", 0.5 "automatic moves"];
    // Some features alone find a planted bug in fewer seeds.
    strong, 10 of 100: |seed, bug| product(&ProductPlan::strong(Plan::draw(seed)), bug),
        [100 "linearizable writes"];
    late_leaders: |seed, bug| product(&ProductPlan::strong(Plan::ambush(seed, late_leader)), bug), [];
    crashing_voters: |seed, bug| product(&ProductPlan::strong(Plan::ambush(seed, |_| Fault::CrashVoters)), bug), [];
    eventual, 6 of 40: eventual,
        [100 "acknowledged writes", 5 "anti-entropy sessions", 5 "forgotten tombstones"];
    switches, 2 of 8: |seed, bug| product(&ProductPlan::basic(seed), bug),
        [400 "acknowledged writes", 30 "switches"];
    hard_switches: |seed, bug| product(&ProductPlan::ambush(seed), bug), [];
    watches: |seed, bug| with(seed, [Feature::Plain, Feature::Watches, Feature::Switches], bug), [];
    locks: |seed, bug| with(seed, [Feature::Locks], bug), [];
    switched_locks: |seed, bug| with(seed, [Feature::Locks, Feature::Switches], bug), [];
    typed: |seed, bug| with(seed, [Feature::Typed, Feature::Switches], bug), [];
    freshness, 1 of 8: |seed, bug| with(seed, [Feature::Freshness, Feature::Switches], bug), [20 "reads of a known age"];
    rivals, 2 of 10: |seed, bug| with(seed, [Feature::Conflicts, Feature::RepeatedAdditions, Feature::Switches], bug),
        [2 "judged conflicts", 10 "additions with an id"];
    teams: |seed, bug| with(seed, [Feature::Rights, Feature::Quotas], bug), [];
    resumed_watches: |seed, bug| only(seed, Mode::Strong, [Feature::ResumedWatches, Feature::Switches], bug), [];
    reused_name: |seed, bug| only(seed, Mode::Strong, [Feature::ReusedName], bug), [];
    strong_lifetimes: |seed, bug| only(seed, Mode::Strong, [Feature::Lifetimes, Feature::WrongClocks], bug), [];
    eventual_lifetimes: |seed, bug| only(seed, Mode::Eventual, [Feature::Lifetimes, Feature::WrongClocks], bug), [];
    etcd: |seed, bug| only(seed, Mode::Eventual, [Feature::Etcd], bug), [];
    imports: |seed, bug| only(seed, Mode::Eventual, [Feature::Imports], bug), [];
    backups: |seed, bug| only(seed, Mode::Strong, [Feature::Etcd, Feature::Faults, Feature::Restore], bug), [];
    restores: |seed, bug| only(seed, Mode::Strong, [Feature::Rights, Feature::Restore], bug), [];
    http, 3 of 12: |seed, bug| sim::run_http(seed, bug).map(Progress::of),
        [10 "repeated additions", 20 "reads in a session", 2 "switches"];
    upgrades, 2 of 8: |seed, bug| product(&ProductPlan::upgrade(seed), bug),
        [100 "acknowledged writes", 20 "timestamps", 4 "switches"];
    distant, 1 of 10: |seed, bug| distant(ProductPlan::draw(seed), bug), [];
    distant_switches, 2 of 12: |seed, bug| distant(ProductPlan::basic(seed), bug), [5 "switches"];
    // These follow a script, which waits for each of its events.
    slow_links, 1 of 3: |seed, bug| Ok(Progress::of([("kB written", sim::run_slow_links(seed, bug)?)])),
        [8000 "kB written"];
    far_switch, 1 of 4: |seed, _| Ok(Progress::of([("ms stopped", sim::run_distant_switch(seed)?.as_millis() as usize)])), [];
    strong_copy, 1 of 2: |seed, _| copy(seed, Mode::Strong), [2000 "kB/s"];
    eventual_copy, 1 of 2: |seed, _| copy(seed, Mode::Eventual), [2000 "kB/s"];
    sick_disk, 2 of 6: |seed, _| sim::run_sick_disk(seed).map(scripted), [];
    disk_quota, 1 of 4: |seed, bug| sim::run_disk_quota(seed, bug).map(scripted), [];
    hidden_rows, 1 of 3: |seed, _| sim::run_hidden_rows(seed).map(scripted), [];
    clean_stops, 1 of 10: |seed, _| Ok(Progress::of([("acknowledged writes", sim::run_stopping(seed)?)])),
        [1000 "acknowledged writes"];
    strong_old_disk, 3 of 20: |seed, bug| sim::run_restored(seed, Mode::Strong, bug).map(scripted), [];
    eventual_old_disk, 3 of 20: |seed, bug| sim::run_restored(seed, Mode::Eventual, bug).map(scripted), [];
    old_disk_after_a_stop, 1 of 6: |seed, bug| sim::run_restored_alone(seed, bug).map(scripted), [];
    copied_node, 2 of 10: |seed, bug| sim::run_copied(seed, bug).map(scripted), [];
    clocks_set_right, 1 of 3: |seed, _| sim::run_ahead(seed).map(scripted), [];
    missed_end, 2 of 8: |seed, bug| sim::run_missed_end(seed, bug).map(scripted), [];
    lost_write, 1 of 6: |seed, bug| sim::run_lost_write(seed, bug).map(scripted), [];
    late_delete, 2 of 8: |seed, bug| sim::run_late_delete(seed, bug).map(scripted), [];
    late_write, 2 of 8: |seed, bug| sim::run_late_write(seed, bug).map(scripted), [];
    late_merge, 2 of 6: |seed, bug| sim::run_late_merge(seed, bug).map(scripted), [];
    choices, 2 of 4: |seed, bug| sim::run_choices(seed, bug).map(scripted), [];
    missed_switches, 2 of 4: |seed, _| sim::run_missed_switches(seed).map(scripted), [];
    routes, 3 of 30: |seed, bug| sim::run_routes(seed, bug).map(scripted), [];
    dead_node, 1 of 4: |seed, bug| sim::run_dead_node(seed, bug).map(scripted), [];
    removals, 2 of 6: |seed, bug| sim::run_removals(seed, bug).map(scripted), [];
    returning_node: |seed, bug| sim::run_return(seed, bug).map(scripted), [];
    two_sites, 1 of 4: |seed, _| sim::run_two_sites(seed).map(scripted), [];
    growth, 1 of 2: |seed, _| sim::run_large_cluster(seed, 12).map(scripted), [];
    sixty_four_nodes: |seed, _| sim::run_large_cluster(seed, 64).map(scripted), [];
    snapshots, 3 of 12: |seed, bug| sim::run_snapshots(seed, bug).map(scripted), [];
    recovery, 3 of 12: |seed, bug| sim::run_recovery(seed, bug).map(scripted), [];
    late_retry: |seed, bug| sim::run_late_try(seed, bug).map(scripted), [];
    abandoned_write: |seed, bug| sim::run_abandoned(seed, bug).map(scripted), [];
}

fn distant(plan: ProductPlan, bug: Option<Bug>) -> Checked {
    product(&ProductPlan { base: plan.base.distant(), ..plan }, bug)
}

fn copy(seed: u64, mode: Mode) -> Checked {
    Ok(Progress::of([("kB/s", sim::run_distant_copy(seed, mode)?)]))
}

fn scripted((): ()) -> Progress {
    Progress::of([])
}

fn late_leader(rng: &mut rand_chacha::ChaCha8Rng) -> Fault {
    Fault::LateLeader { delay: Duration::from_millis(rng.random_range(800..1400)) }
}

/// Runs eventual namespaces under faults. In one run of four, clocks are also wrong by hours.
fn eventual(seed: u64, bug: Option<Bug>) -> Checked {
    let features =
        [Feature::Plain, Feature::Faults].into_iter().chain(seed.is_multiple_of(4).then_some(Feature::WrongClocks));
    product(&ProductPlan::with(seed, BTreeSet::from_iter(features)).in_mode(Mode::Eventual), bug)
}

fn product(plan: &ProductPlan, bug: Option<Bug>) -> Checked {
    let (events, fingerprint) = sim::run_product(plan, bug)?;
    let used = || Feature::ALL.into_iter().map(|(feature, _)| feature).filter(|feature| events.of(*feature) > 0);
    let pairs = used().flat_map(|one| used().filter(move |other| one < *other).map(move |other| ((one, other), 1)));
    let mut counts = Progress::of(Feature::ALL.map(|(feature, name)| (name, events.of(feature))));
    counts.events.extend(events.others.iter().map(|(name, count)| (*name, *count as u64)));
    // Only a run that draws its features is expected to let them meet.
    Ok(Progress { fingerprint, pairs: pairs.filter(|_| plan.has(Feature::Restore)).collect(), ..counts })
}

/// Runs the product with some features, and with faults.
fn with<const N: usize>(seed: u64, features: [Feature; N], bug: Option<Bug>) -> Checked {
    let features = features.into_iter().chain([Feature::Faults, Feature::Exclusions]);
    product(&ProductPlan::with(seed, BTreeSet::from_iter(features)), bug)
}

/// Runs the product with some features alone, in namespaces that begin in one mode.
fn only<const N: usize>(seed: u64, mode: Mode, features: [Feature; N], bug: Option<Bug>) -> Checked {
    product(&ProductPlan::with(seed, features).in_mode(mode), bug)
}

#[test]
fn the_same_seed_is_the_same_run() {
    for (name, seeds) in [("strong", 1..2), ("eventual", 1..3), ("upgrades", 0..1), ("product", 0..4)] {
        for seed in seeds {
            let run = || Simulation::named(name).check(seed, None).unwrap_or_else(|violation| panic!("{violation}"));
            assert_eq!(run(), run(), "seed {seed} of {name} had two different runs");
        }
    }
}
