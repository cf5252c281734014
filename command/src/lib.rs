//! The parts that the commands of `duet` and `duetd` share.
//!
//! ```text
//!   args, contexts ──▶ connection ──▶ a command ──┬─▶ output    a table or one JSON document
//!                                                 └─▶ failure   a message and an exit code
//! ```
//!
//! `entries` selects and prints keys and values, `prompt` reads standard input, and `session` keeps sessions in a file.
//! The commands themselves are in `duet-cli`, `duet-transfer`, `duet-demo` and `duet-node`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod args;
pub mod connection;
pub mod contexts;
pub mod entries;
pub mod failure;
pub mod files;
pub mod invitation;
pub mod inviting;
pub mod moment;
pub mod output;
pub mod pki;
pub mod prompt;
pub mod reading;
pub mod session;
pub mod signals;

/// Returns whether the command runs in a simulation. `main` always has a runtime with several threads.
pub fn is_simulated() -> bool {
    tokio::runtime::Handle::current().runtime_flavor() == tokio::runtime::RuntimeFlavor::CurrentThread
}
