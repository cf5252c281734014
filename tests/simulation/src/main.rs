//! The simulation of whole nodes, and the checkers that judge it.
//!
//! - [`checker`] decides whether a history of operations is consistent. It does not depend on the origin of
//!   the history.
//! - [`sim`] runs whole nodes and clients in a simulation, from a seed.
//! - `tests` names the simulations, gives each its seeds, and plants the bugs that they must find.

pub mod checker;
pub mod sim;
#[cfg(test)]
mod tests;
