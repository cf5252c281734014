//! The features, namespaces and faults of a run.

use std::{collections::BTreeSet, time::Duration};

use duet_proto::Mode;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::Feature;
use crate::sim::{Fault, Plan};

/// The features that the first release has.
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
    /// The number of keys that they share.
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
        ProductPlan::with(seed, Feature::draw(&mut ChaCha8Rng::seed_from_u64(seed ^ 0xfea7)))
    }

    /// Draws a plan for certain features.
    #[must_use]
    pub fn with(seed: u64, features: impl Into<BTreeSet<Feature>>) -> ProductPlan {
        let mut plan = ProductPlan { features: features.into(), ..ProductPlan::basic(seed) };
        if !plan.features.is_subset(&BASIC.into()) {
            plan.base.first_release = false;
            plan.spaces.truncate(if plan.has(Feature::Restore) { 1 + (seed % 3 / 2) as usize } else { 2 });
        }
        if plan.has(Feature::Typed) || plan.has(Feature::Locks) || plan.has(Feature::Members) {
            // Some epochs are long enough for lifetimes, sweeps, locks and copies.
            plan.pause_ms *= 1 + seed % 8;
        }
        if plan.has(Feature::Members) {
            plan.base.nodes = plan.base.nodes.max(4);
        }
        if !plan.has(Feature::Faults) {
            plan.base.faults.clear();
        }
        plan.clients *= u32::from(plan.has(Feature::Plain));
        plan.without_percent *= u32::from(plan.has(Feature::Exclusions));
        plan
    }

    /// Returns the numbers of the clients of all features but the plain values. Each namespace has twenty.
    pub(super) fn client_numbers(&self) -> std::ops::Range<u32> {
        130..130 + 20 * self.spaces.len() as u32
    }

    /// Returns whether the run uses a feature.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Draws a plan with the features of the first release.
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
