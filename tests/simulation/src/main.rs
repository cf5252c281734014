//! The simulation of whole nodes. The checkers of `duet-kit` judge it.
//!
//! - [`sim`] runs whole nodes and clients in a simulation, from a seed.
//! - `tests` names the simulations, gives each its seeds, and plants the bugs that they must find.

pub mod sim;
#[cfg(test)]
mod tests;
