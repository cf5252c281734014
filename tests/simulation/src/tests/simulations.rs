//! The simulations. `make test` runs the first seeds of each, and `make test-all` all of them.

use std::{collections::BTreeSet, time::Duration};

use duet_proto::Mode;
use rand::RngExt;

use super::{Progress, Simulation};
use crate::sim::{self, AvailabilityCase, Bug, Fault, Feature, Finding, Plan, ProductPlan, SessionCase};

type Checked = Result<Progress, Finding>;

/// Defines [`ALL`], and the tests of each simulation. With `first 2, all 10`, `make test` runs the seeds 0 and 1, and `make test-all` runs
/// all ten and judges their progress. Without `first`, the simulation needs the optimizer. A simulation without seeds serves only to find
/// planted bugs.
macro_rules! simulations {
    ($($name:ident $(, $(first $first:literal,)? all $all:literal)?: $run:expr, [$($least:literal $event:literal),*];)*) => {
        pub(super) const ALL: &[Simulation] =
            &[$(Simulation { name: stringify!($name), run: $run, least: &[$(($event, $least as f64)),*] }),*];

        $($(mod $name {
            $(#[test]
            fn first_seeds() {
                super::Simulation::named(stringify!($name)).passes(0..$first);
            })?

            #[test]
            #[ignore = "make test-all: takes long"]
            fn all_seeds() {
                let simulation = super::Simulation::named(stringify!($name));
                simulation.is_enough(&simulation.passes(0..$all)).unwrap_or_else(|lack| panic!("{lack}"));
            }
        })?)*
    };
}

simulations! {
    product, first 1, all 24: |seed, bug| product(&ProductPlan::draw(seed), bug),
        [50 "acknowledged writes", 20 "judged additions", 30 "watched changes", 4 "switches", 10 "restored records",
         1 "resumed watches", 1 "watches that read again", 0.3 "deleted namespaces", 0.5 "automatic moves"];
    // Some features alone find a planted bug in fewer seeds.
    strong, first 3, all 24: |seed, bug| product(&ProductPlan::strong(Plan::draw(seed)), bug),
        [100 "linearizable writes"];
    late_leaders: |seed, bug| product(&ProductPlan::strong(Plan::ambush(seed, late_leader)), bug), [];
    crashing_voters: |seed, bug| product(&ProductPlan::strong(Plan::ambush(seed, |_| Fault::CrashVoters)), bug), [];
    eventual, first 1, all 24: eventual,
        [100 "acknowledged writes", 5 "anti-entropy sessions", 5 "forgotten tombstones"];
    switches, first 1, all 8: |seed, bug| product(&ProductPlan::basic(seed), bug),
        [400 "acknowledged writes", 30 "switches"];
    hard_switches: |seed, bug| product(&ProductPlan::ambush(seed), bug), [];
    excluded_members: |seed, bug| product(&ProductPlan { without_percent: 80, ..ProductPlan::ambush(seed) }, bug), [];
    watches: |seed, bug| with(seed, [Feature::Plain, Feature::Watches, Feature::Switches], bug), [];
    locks: |seed, bug| with(seed, [Feature::Locks], bug), [];
    switched_locks: |seed, bug| with(seed, [Feature::Locks, Feature::Switches], bug), [];
    typed: |seed, bug| with(seed, [Feature::Typed, Feature::Switches], bug), [];
    cut_off_typed: |seed, bug| cut_off(seed, [Feature::Typed, Feature::Switches], bug), [];
    cut_off_readers: |seed, bug| cut_off(seed, [Feature::Freshness], bug), [];
    freshness, first 1, all 8: |seed, bug| with(seed, [Feature::Freshness, Feature::Switches], bug), [20 "reads of a known age"];
    rivals, first 1, all 8: |seed, bug| with(seed, [Feature::Conflicts, Feature::RepeatedAdditions, Feature::Switches], bug),
        [2 "judged conflicts", 10 "additions with an id"];
    ways_in, first 1, all 20: ways_in, [30 "answers on any way", 1 "turns on any way"];
    sessions, first 1, all 8: |seed, bug| sessions(seed, SessionCase::Plain, bug), [20 "reads in a session"];
    switched_sessions, first 1, all 6: |seed, bug| sessions(seed, SessionCase::Switches, bug), [10 "reads in a session"];
    mixed_batches, first 1, all 4: |seed, bug| sessions(seed, SessionCase::MixedBatches, bug), [10 "reads in a session"];
    prefix_deletes, first 1, all 4: |seed, bug| sessions(seed, SessionCase::PrefixDeletes, bug), [];
    lone_starts, first 1, all 8: |seed, bug| product(&ProductPlan::lone_start(seed), bug), [20 "acknowledged writes"];
    site_outages, all 8: |seed, bug| product(&ProductPlan::site_outage(seed), bug), [20 "acknowledged writes"];
    deferred, first 1, all 12: |seed, bug| sim::run_deferred(seed, bug).map(Progress::of),
        [20 "replayed writes", 3 "refused writes", 50 "reads of deliveries"];
    till, first 1, all 8: |seed, bug| sim::run_till(seed, bug).map(Progress::of), [20 "tickets of a till", 3 "refused writes"];
    chain, first 1, all 12: |seed, bug| sim::run_chain(seed, bug).map(Progress::of),
        [5 "tickets of sites", 3 "sales with a link", 5 "carts of sites", 5 "states of sites"];
    site_marks, first 2, all 4: |seed, bug| sim::run_site_marks(seed, bug).map(scripted), [];
    site_disasters, first 1, all 4: |seed, bug| sim::run_site_disasters(seed, bug).map(scripted), [];
    site_restores, first 1, all 8: |seed, bug| sim::run_site_restores(seed, bug).map(scripted), [];
    stolen_site, first 1, all 1: |seed, bug| sim::run_stolen_site(seed, bug).map(scripted), [];
    teams: |seed, bug| with(seed, [Feature::Rights, Feature::Quotas], bug), [];
    resumed_watches: |seed, bug| only(seed, Mode::Strong, [Feature::ResumedWatches, Feature::Switches], bug), [];
    reused_name: |seed, bug| only(seed, Mode::Strong, [Feature::ReusedName], bug), [];
    strong_lifetimes: |seed, bug| only(seed, Mode::Strong, [Feature::Lifetimes, Feature::WrongClocks], bug), [];
    eventual_lifetimes: |seed, bug| only(seed, Mode::Eventual, [Feature::Lifetimes, Feature::WrongClocks], bug), [];
    etcd: |seed, bug| only(seed, Mode::Eventual, [Feature::Etcd], bug), [];
    imports: |seed, bug| only(seed, Mode::Eventual, [Feature::Imports], bug), [];
    backups: |seed, bug| only(seed, Mode::Strong, [Feature::Etcd, Feature::Faults, Feature::Restore], bug), [];
    restores: |seed, bug| only(seed, Mode::Strong, [Feature::Rights, Feature::Restore], bug), [];
    http, first 1, all 12: |seed, bug| sim::run_http(seed, bug).map(Progress::of),
        [10 "repeated additions", 20 "reads in a session", 2 "switches"];
    upgrades, first 1, all 8: |seed, bug| product(&ProductPlan::upgrade(seed), bug),
        [100 "acknowledged writes", 20 "timestamps", 4 "switches"];
    distant, all 10: |seed, bug| distant(ProductPlan::draw(seed), bug), [];
    distant_switches, all 12: |seed, bug| distant(ProductPlan::basic(seed), bug), [5 "switches"];
    // These follow a script, which waits for each of its events.
    slow_links, all 3: |seed, bug| Ok(Progress::of([("kB written", sim::run_slow_links(seed, bug)?)])),
        [8000 "kB written"];
    far_switch, first 1, all 4: |seed, _| Ok(Progress::of([("ms stopped", sim::run_distant_switch(seed)?.as_millis() as usize)])), [];
    strong_copy, all 2: |seed, _| copy(seed, Mode::Strong), [2000 "kB/s"];
    eventual_copy, all 2: |seed, _| copy(seed, Mode::Eventual), [2000 "kB/s"];
    settings, first 1, all 6: |seed, bug| sim::run_settings(seed, bug).map(scripted), [];
    sick_disk, first 1, all 6: |seed, bug| sim::run_sick_disk(seed, bug).map(scripted), [];
    disk_quota, first 1, all 4: |seed, bug| sim::run_disk_quota(seed, bug).map(scripted), [];
    hidden_rows, first 1, all 3: |seed, _| sim::run_hidden_rows(seed).map(scripted), [];
    clean_stops, all 5: |seed, _| Ok(Progress::of([("acknowledged writes", sim::run_stopping(seed)?)])),
        [1000 "acknowledged writes"];
    strong_old_disk, first 1, all 20: |seed, bug| sim::run_restored(seed, Mode::Strong, bug).map(scripted), [];
    eventual_old_disk, first 1, all 20: |seed, bug| sim::run_restored(seed, Mode::Eventual, bug).map(scripted), [];
    old_disks_while_off, first 2, all 12: |seed, bug| sim::run_restored_while_off(seed, bug).map(scripted), [];
    old_disk_after_a_stop, first 1, all 6: |seed, bug| sim::run_restored_alone(seed, bug).map(scripted), [];
    copied_node, first 1, all 10: |seed, bug| sim::run_copied(seed, bug).map(scripted), [];
    clocks_set_right, first 1, all 3: |seed, _| sim::run_ahead(seed).map(scripted), [];
    missed_end, first 1, all 8: |seed, bug| sim::run_missed_end(seed, bug).map(scripted), [];
    paged_end, first 1, all 4: |seed, bug| sim::run_paged_end(seed, bug).map(scripted), [];
    forgotten_delete, first 2, all 8: |seed, bug| sim::run_forgotten_delete(seed, bug).map(scripted), [];
    lost_write, first 1, all 6: |seed, bug| sim::run_lost_write(seed, bug).map(scripted), [];
    late_delete, first 1, all 8: |seed, bug| sim::run_late_delete(seed, bug).map(scripted), [];
    late_write, first 1, all 8: |seed, bug| sim::run_late_write(seed, bug).map(scripted), [];
    late_merge, first 1, all 6: |seed, bug| sim::run_late_merge(seed, bug).map(scripted), [];
    second_copies, first 2, all 12: |seed, bug| sim::run_second_copies(seed, bug).map(scripted), [];
    ttl_changes, first 4, all 12: |seed, bug| sim::run_ttl_changes(seed, bug).map(scripted), [];
    typed_merges, first 4, all 8: |seed, bug| sim::run_typed_merges(seed, bug).map(scripted), [];
    idle_delays, first 1, all 4: |seed, bug| sim::run_idle_delays(seed, bug).map(scripted), [];
    choices, first 1, all 4: |seed, bug| sim::run_choices(seed, bug).map(scripted), [];
    missed_switches, first 1, all 4: |seed, _| sim::run_missed_switches(seed).map(scripted), [];
    routes, first 1, all 30: |seed, bug| sim::run_routes(seed, bug).map(scripted), [];
    invitations, first 1, all 8: |seed, bug| sim::run_invitations(seed, bug).map(scripted), [];
    wrong_dates, first 1, all 8: |seed, bug| sim::run_wrong_dates(seed, bug).map(scripted), [];
    pasts, first 2, all 6: |seed, bug| sim::run_pasts(seed, bug).map(scripted), [];
    from_one_node, first 1, all 4: |seed, bug| sim::run_growth(seed, bug).map(scripted), [];
    repair_after_switch, first 2, all 6: |seed, bug| sim::run_repair_after_switch(seed, bug).map(scripted), [];
    dead_node, first 1, all 4: |seed, bug| sim::run_dead_node(seed, bug).map(scripted), [];
    removals, first 1, all 6: |seed, bug| sim::run_removals(seed, bug).map(scripted), [];
    returning_node: |seed, bug| sim::run_return(seed, bug).map(scripted), [];
    further_shops, first 1, all 4: |seed, bug| sim::run_further_shops(seed, bug).map(scripted), [];
    two_sites, first 1, all 4: |seed, _| sim::run_two_sites(seed).map(scripted), [];
    growth, all 2: |seed, _| sim::run_large_cluster(seed, 12).map(scripted), [];
    sixty_four_nodes, all 1: |seed, _| sim::run_large_cluster(seed, 64).map(scripted), [];
    snapshots, first 1, all 12: |seed, bug| sim::run_snapshots(seed, bug).map(scripted), [];
    recovery, first 1, all 12: |seed, bug| sim::run_recovery(seed, bug).map(scripted), [];
    outdated_survivors, first 1, all 8: |seed, bug| sim::run_outdated_survivors(seed, bug).map(scripted), [];
    busy_copy, first 1, all 2: |seed, bug| sim::run_busy_copy(seed, bug).map(scripted), [];
    busy_eventual_copy, all 2: |seed, bug| sim::run_busy_eventual_copy(seed, bug).map(scripted), [];
    outrun_eventual_copy, all 2: |seed, bug| sim::run_outrun_eventual_copy(seed, bug).map(scripted), [];
    flooded_eventual_copy, all 1: |seed, bug| sim::run_flooded_eventual_copy(seed, bug).map(scripted), [];
    crowded_eventual_copy, all 2: |seed, bug| sim::run_crowded_eventual_copy(seed, bug).map(scripted), [];
    hindered_eventual_copy, all 1: |seed, bug| sim::run_hindered_eventual_copy(seed, bug).map(scripted), [];
    copy_through_election, first 1, all 4: |seed, bug| sim::run_copy_through_election(seed, bug).map(scripted), [];
    broken_copy, first 1, all 4: |seed, bug| sim::run_broken_copy(seed, bug).map(scripted), [];
    slow_requests, first 1, all 2: |seed, bug| sim::run_slow_requests(seed, bug).map(scripted), [];
    outdated_and_full, first 1, all 3: |seed, bug| sim::run_outdated_and_full(seed, bug).map(scripted), [];
    damaged_dump, first 1, all 2: |seed, _| sim::run_damaged_dump(seed).map(scripted), [];
    cut_off_save, first 1, all 6: |seed, bug| sim::run_cut_off_save(seed, bug).map(scripted), [];
    restore_beside_cut_off, first 3, all 6: |seed, bug| sim::run_restore_beside_cut_off(seed, bug).map(scripted), [];
    backup_after_switch, first 1, all 6: |seed, bug| sim::run_backup_after_switch(seed, bug).map(scripted), [];
    old_level, first 4, all 12: |seed, bug| sim::run_old_level(seed, bug).map(scripted), [];
    earlier_cluster, first 1, all 8: |seed, bug| sim::run_earlier_cluster(seed, bug).map(scripted), [];
    split_replacement, first 1, all 3: |seed, bug| sim::run_split_replacement(seed, bug).map(scripted), [];
    replaced_locks, first 1, all 6: |seed, bug| sim::run_replaced_locks(seed, bug).map(scripted), [];
    replaced_writes, first 1, all 4: |seed, bug| sim::run_replaced_writes(seed, bug).map(scripted), [];
    older_snapshot, first 1, all 3: |seed, bug| sim::run_older_snapshot(seed, bug).map(scripted), [];
    backlog, all 5: |seed, bug| sim::run_backlog(seed, bug).map(scripted), [];
    returning_member, all 3: |seed, bug| sim::run_returning_member(seed, bug).map(scripted), [];
    slow_disks, first 1, all 6: |seed, bug| sim::run_slow_disks(seed, bug).map(scripted), [];
    rewind, first 2, all 8: |seed, bug| sim::run_rewind(seed, bug).map(scripted), [];
    past_times, first 1, all 6: |seed, _| sim::run_past_times(seed).map(scripted), [];
    availability, first 1, all 8: |seed, bug| sim::run_availability(seed, AvailabilityCase::Plain, bug).map(scripted), [];
    cut_off_restarts, all 3: |seed, bug| sim::run_availability(seed, AvailabilityCase::Restarts, bug).map(scripted), [];
    cut_off_node, first 1, all 3: |seed, bug| sim::run_cut_off_node(seed, bug).map(scripted), [];
    joining_node, first 1, all 8: |seed, bug| sim::run_joining_node(seed, bug).map(scripted), [];
    mixed_locks, first 4, all 8: |seed, bug| sim::run_mixed_locks(seed, bug).map(scripted), [];
    saves_before_late_writes, all 3: |seed, bug| sim::run_saves_before_late_writes(seed, bug).map(scripted), [];
    announced_writes, all 9: |seed, bug| sim::run_announced_writes(seed, bug).map(scripted), [];
    unconfirmed_ttls, all 8: |seed, bug| sim::run_unconfirmed_ttls(seed, bug).map(scripted), [];
    unconfirmed_greeting, first 1, all 2: |seed, _| sim::run_unconfirmed_greeting(seed).map(scripted), [];
    unconfirmed_snapshot, all 4: |seed, bug| sim::run_unconfirmed_snapshot(seed, bug).map(scripted), [];
    rejoining, first 1, all 8: |seed, bug| sim::run_rejoining(seed, bug).map(scripted), [];
    long_outage, all 2: |seed, bug| sim::run_long_outage(seed, bug).map(scripted), [];
    deferred_rivals, first 1, all 6: |seed, bug| sim::run_rivals(seed, bug).map(scripted), [];
    deferred_retries, first 1, all 4: |seed, bug| sim::run_deferred_retries(seed, bug).map(scripted), [];
    deferred_leftovers, first 1, all 3: |seed, bug| sim::run_deferred_leftovers(seed, bug).map(scripted), [];
    restore_under_faults, first 1, all 16: |seed, bug| sim::run_restore_under_faults(seed, bug).map(judged), [40 "judged writes"];
    recovery_under_faults, first 1, all 16: |seed, bug| sim::run_recovery_under_faults(seed, bug).map(judged), [40 "judged writes"];
    repair_under_faults, first 1, all 12: |seed, bug| sim::run_repair_under_faults(seed, bug).map(judged), [100 "judged writes"];
    revived_leases, first 1, all 9: |seed, bug| sim::run_revived_leases(seed, bug).map(scripted), [];
    restored_answers, first 1, all 4: |seed, bug| sim::run_restored_answers(seed, bug).map(scripted), [];
    late_retry: |seed, bug| sim::run_late_try(seed, bug).map(scripted), [];
    abandoned_write: |seed, bug| sim::run_abandoned(seed, bug).map(scripted), [];
    unanswered_puts, first 1, all 6: |seed, bug| sessions(seed, SessionCase::UnansweredPuts, bug), [];
    late_puts, first 1, all 6: |seed, bug| sessions(seed, SessionCase::LatePuts, bug), [];
    lasting_watches, first 2, all 8: |seed, bug| sim::run_lasting_watches(seed, bug).map(scripted), [];
    locks_beside_data, first 2, all 4: |seed, bug| sim::run_locks_beside_data(seed, bug).map(scripted), [];
    lists, first 1, all 6: |seed, bug| sim::run_lists(seed, bug).map(scripted), [];
}

fn distant(plan: ProductPlan, bug: Option<Bug>) -> Checked {
    product(&ProductPlan { base: plan.base.distant(), ..plan }, bug)
}

fn copy(seed: u64, mode: Mode) -> Checked {
    Ok(Progress::of([("kB/s", sim::run_distant_copy(seed, mode)?)]))
}

fn sessions(seed: u64, case: SessionCase, bug: Option<Bug>) -> Checked {
    Ok(Progress::of([("reads in a session", sim::run_sessions(seed, case, bug)?)]))
}

/// Runs all ways in: under faults, also with switches, or undisturbed.
fn ways_in(seed: u64, bug: Option<Bug>) -> Checked {
    match seed % 5 {
        0 | 1 => only(seed, Mode::Strong, [Feature::WaysIn, Feature::Faults], bug),
        2 | 3 => with(seed, [Feature::WaysIn, Feature::Switches], bug),
        _ => only(seed, Mode::Strong, [Feature::WaysIn], bug),
    }
}

fn judged(writes: usize) -> Progress {
    Progress::of([("judged writes", writes)])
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

/// Runs the product with some features, while one member after another is cut off. Most switches exclude a member.
fn cut_off<const N: usize>(seed: u64, features: [Feature; N], bug: Option<Bug>) -> Checked {
    let ProductPlan { base, spaces, .. } = ProductPlan::ambush(seed);
    product(&ProductPlan { base, spaces, without_percent: 80, ..ProductPlan::with(seed, features) }, bug)
}

/// Runs the product with some features alone, in namespaces that begin in one mode.
fn only<const N: usize>(seed: u64, mode: Mode, features: [Feature; N], bug: Option<Bug>) -> Checked {
    product(&ProductPlan::with(seed, features).in_mode(mode), bug)
}

#[test]
#[ignore = "make test-all: takes long"]
fn the_same_seed_is_the_same_run() {
    for (name, seeds) in [("strong", 1..2), ("eventual", 1..3), ("upgrades", 0..1), ("product", 0..4)] {
        for seed in seeds {
            let run = || Simulation::named(name).check(seed, None).unwrap_or_else(|violation| panic!("{violation}"));
            assert_eq!(run(), run(), "seed {seed} of {name} had two different runs");
        }
    }
}
