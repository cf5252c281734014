//! The features, namespaces and faults of a run.

use std::{collections::BTreeSet, time::Duration};

use duet_proto::{Level, Mode};
use rand::{
    RngExt, SeedableRng,
    seq::{IndexedRandom, IteratorRandom},
};
use rand_chacha::ChaCha8Rng;

use super::Feature;
use crate::sim::{Fault, Plan};

/// The features of the simplest runs.
const BASIC: [Feature; 4] = [Feature::Plain, Feature::Switches, Feature::Exclusions, Feature::Faults];

/// All properties of a run. The seed determines them.
#[derive(Clone, Debug)]
pub struct ProductPlan {
    /// The machines, the network and the faults.
    pub base: Plan,
    /// The namespaces.
    pub spaces: Vec<SwitchedSpacePlan>,
    /// The number of clients of each namespace.
    pub clients: u32,
    /// The number of clients that run transactions in the first namespace. Their numbers follow those of the others.
    pub transactors: u32,
    /// Whether this build replaces that of an earlier release during the run.
    pub upgrade: bool,
    /// The number of keys that the clients of a namespace share.
    pub keys: u16,
    /// The percentage of deletes among the writes.
    pub deletes_percent: u32,
    /// The longest pause between two switches of a namespace, in milliseconds.
    pub pause_ms: u64,
    /// The percentage of switches that exclude a member, if that is possible.
    pub without_percent: u32,
    /// The percentage of switches that are aborted.
    pub aborts_percent: u32,
    /// How much too fast the clock of each node is, in millionths.
    pub drift_ppm: Vec<i64>,
    /// The features in use.
    pub features: BTreeSet<Feature>,
}

/// A namespace of such a run.
#[derive(Clone, Copy, Debug)]
pub struct SwitchedSpacePlan {
    /// Its first mode.
    pub mode: Mode,
    /// The number of copies of an eventual write.
    pub copies: u32,
    /// The number of members.
    pub replicas: u32,
}

impl ProductPlan {
    /// Draws a plan with its features.
    #[must_use]
    pub fn draw(seed: u64) -> ProductPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0xfea7);
        let mut plan = ProductPlan::with(seed, Feature::draw(&mut rng));
        if plan.has(Feature::Faults) {
            plan.base.add_coincidence(&mut rng);
        }
        plan
    }

    /// Draws a plan for certain features.
    #[must_use]
    pub fn with(seed: u64, features: impl Into<BTreeSet<Feature>>) -> ProductPlan {
        let mut plan = ProductPlan { features: features.into(), ..ProductPlan::basic(seed) };
        if !plan.features.is_subset(&BASIC.into()) {
            plan.spaces.truncate(if plan.has(Feature::Restore) { 1 + (seed % 3 / 2) as usize } else { 2 });
        }
        if plan.has(Feature::Typed) || plan.has(Feature::Locks) || plan.moves_members() {
            // Some epochs are long enough for lifetimes, sweeps, locks and copies.
            plan.pause_ms *= 1 + seed % 8;
        }
        if plan.moves_members() {
            plan.base.nodes = plan.base.nodes.max(4);
        }
        if plan.has(Feature::Placement) {
            (plan.base.zones, plan.base.dead_after) =
                (["", "ab", "abc", "abtab"][seed as usize % 4], Some(Duration::from_secs(2)));
            plan.spaces[0].replicas = 3;
        }
        if !plan.has(Feature::Faults) {
            plan.base.faults.clear();
        }
        plan.add_faults(&mut ChaCha8Rng::seed_from_u64(seed ^ 0xc10c));
        plan.clients *= u32::from(plan.has(Feature::Plain));
        plan.transactors = 2 * u32::from(plan.has(Feature::Transactions));
        plan.base.clients = plan.base.clients.max(plan.clients * plan.spaces.len() as u32 + plan.transactors);
        plan.without_percent *= u32::from(plan.has(Feature::Exclusions));
        plan
    }

    /// Adds wrong clocks and clean stops.
    fn add_faults(&mut self, rng: &mut ChaCha8Rng) {
        let millis = |rng: &mut ChaCha8Rng, range| Duration::from_millis(rng.random_range(range));
        let (nodes, mut at) = (self.base.nodes, millis(rng, 300..3000));
        while self.has(Feature::WrongClocks) && at < self.base.work {
            let ahead_ms = [10_000, 3_600_000, 8 * 3_600_000].choose(rng).copied().unwrap_or_default();
            let ahead_ms = if rng.random() { ahead_ms } else { -ahead_ms };
            let (node, heal) = (rng.random_range(1..=nodes), millis(rng, 500..6000));
            let fault = match rng.random_range(0..4) {
                0 => Fault::WrongClocks { nodes: (1..=nodes).collect(), ahead_ms, heal },
                1 => Fault::WrongStart { node, ahead_ms, down: heal / 3 },
                _ => Fault::WrongClocks { nodes: vec![node], ahead_ms, heal },
            };
            self.base.faults.push((at, fault));
            at += heal + millis(rng, 100..2000);
        }
        for _ in (0..2).filter(|_| self.features.contains(&Feature::CleanStops)) {
            let fault = Fault::Stop { node: rng.random_range(1..=nodes), down: millis(rng, 50..2000) };
            self.base.faults.push((millis(rng, 300..8000), fault));
        }
    }

    /// Draws a plan in which a node restarts with any clock while it is cut off.
    #[must_use]
    pub fn lone_start(seed: u64) -> ProductPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = ProductPlan::with(seed, [Feature::Plain, Feature::Lifetimes, Feature::Faults]);
        let node = rng.random_range(1..=plan.base.nodes);
        let ahead_ms = [-600_000, 0, 7_200_000][rng.random_range(0..3)];
        let second = Duration::from_secs(1);
        plan.base.faults.push((second, Fault::Partition { side: vec![node], one_way: false, heal: plan.base.work }));
        plan.base.faults.push((2 * second, Fault::WrongStart { node, ahead_ms, down: second }));
        plan.in_mode(Mode::Eventual)
    }

    /// Draws a plan with any features, in which one or two nodes restart while they are cut off, and reconnect during the run.
    #[must_use]
    pub fn site_outage(seed: u64) -> ProductPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x517e);
        let mut features = Feature::draw(&mut rng);
        features.extend([Feature::Lifetimes, Feature::Faults]);
        let mut plan = ProductPlan::with(seed, features);
        plan.base.work = plan.base.work.max(Duration::from_secs(14));

        let size = rng.random_range(1..=(plan.base.nodes as usize - 1) / 2);
        let side = (1..=plan.base.nodes).sample(&mut rng, size);
        let mut millis = |range| Duration::from_millis(rng.random_range(range));
        let at = millis(1000..3000);
        for node in side.clone() {
            plan.base.faults.push((at + millis(0..500), Fault::Crash { node, down: millis(1500..4000) }));
        }
        plan.base.faults.push((at, Fault::Partition { side, one_way: false, heal: millis(6500..10_000) }));
        plan
    }

    /// Returns a plan with only transactions in one strong namespace, for these machines, clients and faults.
    #[must_use]
    pub fn strong(base: Plan) -> ProductPlan {
        ProductPlan {
            spaces: vec![SwitchedSpacePlan { mode: Mode::Strong, copies: 1, replicas: base.replicas }],
            transactors: base.clients,
            drift_ppm: Vec::new(),
            base: base.clone(),
            ..ProductPlan::with(base.seed, [Feature::Transactions, Feature::Faults])
        }
    }

    /// Returns this plan for namespaces that all begin in one mode.
    #[must_use]
    pub fn in_mode(mut self, mode: Mode) -> ProductPlan {
        self.spaces.truncate(2);
        self.spaces.iter_mut().for_each(|space| space.mode = mode);
        self
    }

    /// Draws a plan for a rolling upgrade from the last release. The faults repeat before each step.
    #[must_use]
    pub fn upgrade(seed: u64) -> ProductPlan {
        let features = BTreeSet::from_iter(BASIC.into_iter().chain([Feature::Transactions, Feature::Timestamps]));
        let mut plan = ProductPlan { upgrade: true, ..ProductPlan::with(seed, features) };
        plan.base.level = Level::OLDEST_SERVED;
        plan.base.work = Duration::from_millis(1500);
        plan
    }

    /// Returns the numbers of the clients of all features but the shared keys. Each namespace has twenty.
    pub(super) fn client_numbers(&self) -> std::ops::Range<u32> {
        130..130 + 20 * (self.spaces.len() as u32 + u32::from(self.has(Feature::ReusedName)))
    }

    /// Returns whether all nodes answer in time.
    pub(super) fn is_calm(&self) -> bool {
        self.base.faults.is_empty() && self.base.loss_permille == 0 && self.base.bottleneck.is_none()
    }

    /// Returns whether a switch may leave out a member that has acknowledged writes.
    pub(super) fn has_late_writes(&self) -> bool {
        self.has(Feature::Switches) && self.without_percent > 0
    }

    /// Returns whether namespaces change their members while clients use them.
    pub(super) fn moves_members(&self) -> bool {
        self.has(Feature::Members) || self.has(Feature::Placement)
    }

    /// Returns whether a namespace has one mode throughout.
    pub(super) fn stays(&self, space: usize, mode: Mode) -> bool {
        !self.has(Feature::Switches) && self.spaces[space].mode == mode
    }

    /// Returns the number of nodes whose clock is wrong at some time. If it is only one, the others correct it.
    pub(super) fn wrong_clocks(&self) -> usize {
        let nodes = self.base.faults.iter().flat_map(|(_, fault)| match fault {
            Fault::Clock { node, .. } | Fault::WrongStart { node, .. } => std::slice::from_ref(node),
            Fault::WrongClocks { nodes, .. } => nodes,
            _ => &[],
        });
        BTreeSet::from_iter(nodes).len()
    }

    /// Returns whether the run uses a feature.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Draws a plan with the basic features.
    #[must_use]
    pub fn basic(seed: u64) -> ProductPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x5717_c4ed);
        let mut base = Plan { readers: 0, keys: 2, ..Plan::draw(seed) };
        base.work = Duration::from_secs(rng.random_range(8..=14));
        // There are fewer faults than in other runs, because each can delay all switches.
        let calm = rng.random_range(1..=3);
        base.faults = base.faults.into_iter().step_by(calm).collect();
        let drifts = rng.random_ratio(1, 3);
        let drift_ppm =
            (0..base.nodes).map(|_| if drifts { rng.random_range(-20_000..=20_000) } else { 0 }).collect();
        let space = |rng: &mut ChaCha8Rng| SwitchedSpacePlan {
            mode: if rng.random() { Mode::Strong } else { Mode::Eventual },
            copies: rng.random_range(1..=3),
            replicas: rng.random_range(3..=base.nodes),
        };
        let spaces: Vec<SwitchedSpacePlan> = (0..rng.random_range(2..=4)).map(|_| space(&mut rng)).collect();
        let clients = rng.random_range(2..=3);
        base.clients = clients * spaces.len() as u32;
        ProductPlan {
            spaces,
            clients,
            transactors: 0,
            upgrade: false,
            keys: rng.random_range(2..=8),
            deletes_percent: rng.random_range(5..40),
            pause_ms: rng.random_range(50..600),
            without_percent: rng.random_range(0..40),
            aborts_percent: rng.random_range(0..15),
            drift_ppm,
            features: BASIC.into(),
            base,
        }
    }

    /// Returns a plan that cuts off one member after another, each for about as long as two
    /// switches take. Requests that the member has accepted before reach the others two epochs
    /// later.
    #[must_use]
    pub fn ambush(seed: u64) -> ProductPlan {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = ProductPlan::basic(seed);
        let base = &mut plan.base;
        (base.nodes, base.replicas, base.clients) = (3, 3, 8);
        (base.loss_permille, base.duplicate_permille, base.reorder_permille) = (0, 0, 0);
        base.work = Duration::from_secs(20);
        base.faults.clear();
        let mut at = Duration::from_millis(500);
        while at < base.work {
            let (side, heal) = (vec![rng.random_range(1..=3)], Duration::from_millis(rng.random_range(2300..3600)));
            base.faults.push((at, Fault::Partition { side, one_way: false, heal }));
            at += heal + Duration::from_millis(rng.random_range(100..700));
        }
        plan.spaces = [1, 2].map(|copies| SwitchedSpacePlan { mode: Mode::Strong, copies, replicas: 3 }).into();
        (plan.clients, plan.pause_ms, plan.aborts_percent, plan.without_percent) = (4, 100, 0, 0);
        plan.drift_ppm.clear();
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides_everything() {
        let draw = |seed| format!("{:?}", ProductPlan::draw(seed));
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
