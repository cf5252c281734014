//! The sizes of pages, chunks, windows and caches, which a simulation can shrink.
//!
//! With real sizes, the data of a test fits into one page, and the code for the second page never runs. A [`Portion`]
//! is a size on which no result depends. A simulation makes it one or two entries, so that a handful of keys needs many.
//! Limits that refuse a request are not of this kind: they are in [`limits`].

use std::cell::Cell;

use crate::limits;

/// The keys and values in one page of a read, in bytes. One entry always fits.
pub const PAGE_BYTES: Portion = Portion::new("page bytes", limits::SCAN_BYTES as usize, 20);
/// The deleted keys that one page may skip.
pub const PAGE_PASSED: Portion = Portion::new("passed keys", limits::SCAN_PASSED, 1);

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The amount of work that is done, sent or kept at a time.
#[derive(Clone, Copy, Debug)]
pub struct Portion {
    name: &'static str,
    usual: usize,
    least: usize,
}

impl Portion {
    /// Returns a portion with its real size, and the smallest size that works. The name decides which seeds shrink it.
    #[must_use]
    pub const fn new(name: &'static str, usual: usize, least: usize) -> Portion {
        Portion { name, usual, least }
    }

    /// Returns the size. Outside of a simulation, this is the usual one.
    #[inline]
    #[must_use]
    pub fn get(&self) -> usize {
        SEED.get().map_or(self.usual, |seed| self.drawn(seed))
    }

    /// Returns the smallest size for half of the seeds, twice as much for a quarter, and the usual one for the others.
    #[cold]
    fn drawn(&self, seed: u64) -> usize {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        match seed.to_le_bytes().into_iter().chain(self.name.bytes()).fold(1, mix) % 4 {
            0 => self.usual,
            1 => 2 * self.least,
            _ => self.least,
        }
    }
}

/// Shrinks the portions on this thread until it is dropped. All nodes of a simulation run on one thread, so they agree.
#[derive(Debug)]
pub struct Shrunk(());

impl Shrunk {
    /// Lets a seed choose the size of each portion.
    #[must_use]
    pub fn by(seed: u64) -> Shrunk {
        SEED.set(Some(seed));
        Shrunk(())
    }
}

impl Drop for Shrunk {
    fn drop(&mut self) {
        SEED.set(None);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_combine_all_sizes_and_leave_the_usual_ones_behind() {
        let portions = [Portion::new("one", 100, 1), Portion::new("other", 100, 1)];
        let sizes = |seed| {
            let _shrunk = Shrunk::by(seed);
            portions.map(|portion| portion.get())
        };
        assert_eq!(BTreeSet::from_iter((0..100).map(sizes)).len(), 9);
        assert_eq!(portions.map(|portion| portion.get()), [100, 100]);
    }
}
