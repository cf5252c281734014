//! The sizes, names and values of a run. They follow from its seed, so that no change can be tuned to one input.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, distr::Alphanumeric};
use rand_chacha::ChaCha8Rng;

/// The size of the text that values are slices of.
const POOL_BYTES: usize = 1 << 20;

/// The source of a run's random choices.
pub(super) struct Draw {
    seed: u32,
    rng: ChaCha8Rng,
    pool: Bytes,
}

impl Draw {
    pub(super) fn new(seed: u32) -> Draw {
        let mut rng = ChaCha8Rng::seed_from_u64(seed.into());
        let pool = (0..POOL_BYTES).map(|_| rng.sample(Alphanumeric)).collect();
        Draw { seed, rng, pool }
    }

    /// Returns a size up to a tenth below the nominal one. It is the same for all sides and rounds.
    pub(super) fn size_near(&self, nominal: u64) -> u64 {
        let mut rng = ChaCha8Rng::seed_from_u64(nominal << 32 | u64::from(self.seed));
        nominal - rng.random_range(0..=nominal / 10)
    }

    /// Returns a new name for a prefix, a lock, a set or a map.
    pub(super) fn name(&mut self) -> String {
        format!("{:012x}", self.rng.random_range(0..1_u64 << 48))
    }

    /// Returns a new seed for the choices of clients.
    pub(super) fn seed(&mut self) -> u32 {
        self.rng.random()
    }

    /// Returns random letters and digits, which need no escapes in any format.
    pub(super) fn pool(&self) -> Bytes {
        self.pool.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_depends_only_on_the_seed() {
        let mut draw = Draw::new(1);
        let size = draw.size_near(100_000);
        assert!((90_000..=100_000).contains(&size));

        assert_ne!(draw.name(), draw.name());
        assert_eq!(draw.size_near(100_000), size);
        assert_ne!(Draw::new(2).size_near(100_000), size);
    }
}
