//! The features that a seed combines.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;

/// A part of the product that a run may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Reads, writes, comparisons and transactions on shared keys.
    Plain,
    /// Transactions on pairs of keys, which only strong epochs write.
    Transactions,
    /// Timestamps of the cluster.
    Timestamps,
    /// Counters, sets and maps.
    Typed,
    /// Plain values with lifetimes.
    Lifetimes,
    /// Values with leases.
    Leases,
    /// Clients that take turns with a lock.
    Locks,
    /// Reads as of a revision.
    History,
    /// A watcher of all keys.
    Watches,
    /// Watches that continue after a revision, as those of etcd's clients do.
    ResumedWatches,
    /// A closed cluster, changes of rights, and a stranger.
    Rights,
    /// A quota of keys.
    Quotas,
    /// Writes through the translation of etcd's calls.
    Etcd,
    /// Switches of the mode, some of them aborted.
    Switches,
    /// Switches that leave out a member.
    Exclusions,
    /// Changes of the members.
    Members,
    /// The placement driver, with zones, drains, and nodes that count as dead after seconds.
    Placement,
    /// A further namespace that is deleted and created again under its watchers.
    ReusedName,
    /// A node that loses its disk, and a new one in its place.
    NewDisk,
    /// `duet import`, interrupted and repeated.
    Imports,
    /// Crashes, partitions, storms, and clocks that jump by seconds.
    Faults,
    /// Clocks that are wrong by hours.
    WrongClocks,
    /// Nodes that are stopped cleanly, and started again.
    CleanStops,
    /// Pages, chunks, windows and caches of one or two entries.
    SmallPortions,
    /// `duet backup`, and `duet restore` into a new cluster, both interrupted and repeated.
    Restore,
    /// Reads that choose their freshness, and writes that choose their copies.
    Freshness,
    /// Puts of one key through two members, and the list of conflicts.
    Conflicts,
    /// Additions with an id, each sent twice.
    RepeatedAdditions,
    /// Transactions, leases and a lock through every way in, with a proxy that delivers late.
    WaysIn,
}

impl Feature {
    /// All features, each with the name of its events.
    pub const ALL: [(Feature, &'static str); 29] = [
        (Feature::Plain, "acknowledged writes"),
        (Feature::Transactions, "linearizable writes"),
        (Feature::Timestamps, "timestamps"),
        (Feature::Typed, "judged additions"),
        (Feature::Lifetimes, "values with lifetimes"),
        (Feature::Leases, "values with leases"),
        (Feature::Locks, "turns of locks"),
        (Feature::History, "reads of the past"),
        (Feature::Watches, "watched changes"),
        (Feature::ResumedWatches, "resumed watches"),
        (Feature::Rights, "denials"),
        (Feature::Quotas, "refusals by quotas"),
        (Feature::Etcd, "etcd writes"),
        (Feature::Switches, "switches"),
        (Feature::Exclusions, "switches without a member"),
        (Feature::Members, "changes of members"),
        (Feature::Placement, "automatic moves"),
        (Feature::ReusedName, "deleted namespaces"),
        (Feature::NewDisk, "replaced disks"),
        (Feature::Imports, "imports"),
        (Feature::Faults, "faults"),
        (Feature::WrongClocks, "wrong clocks"),
        (Feature::CleanStops, "clean stops"),
        (Feature::SmallPortions, "runs with small portions"),
        (Feature::Restore, "restored records"),
        (Feature::Freshness, "reads of a known age"),
        (Feature::Conflicts, "judged conflicts"),
        (Feature::RepeatedAdditions, "additions with an id"),
        (Feature::WaysIn, "answers on any way"),
    ];

    /// Draws about half of the features. Every run has small portions, and ends with a restore.
    pub(super) fn draw(rng: &mut impl RngExt) -> BTreeSet<Feature> {
        let mut drawn = BTreeSet::from([Feature::SmallPortions, Feature::Restore]);
        for (feature, _) in Feature::ALL {
            let often = matches!(feature, Feature::Switches | Feature::Exclusions | Feature::Faults);
            drawn.extend(rng.random_bool(if often { 0.8 } else { 0.5 }).then_some(feature));
        }
        drawn
    }
}

/// The number of events of each feature. Two features have met if both have events in one run, because all clients of a
/// run share its namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    features: BTreeMap<Feature, usize>,
    /// Further counts, by name. Those of the eventual engine begin with the last start of each node.
    pub others: BTreeMap<&'static str, usize>,
}

impl Events {
    pub(super) fn add(&mut self, feature: Feature, count: usize) {
        *self.features.entry(feature).or_default() += count;
    }

    /// Returns the number of events of a feature.
    #[must_use]
    pub fn of(&self, feature: Feature) -> usize {
        self.features.get(&feature).copied().unwrap_or(0)
    }
}
