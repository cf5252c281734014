//! `duet`: the command line.
//!
//! ```text
//! arguments ── args ──▶ run ──┬─▶ commands/…      data, administration, monitoring
//!                             ├─▶ duet-transfer   imports, exports, backups, snapshots
//!                             └─▶ duet-demo       the playground and the demo
//! ```
//!
//! `duet-command` has the connection, the output and the exit codes of all commands. `duet-report` makes the documents
//! about the cluster's state.
//!
//! Scripts rely on the names of commands, the exit codes and the JSON documents, which
//! `docs/command-line.md` describes. Retries, leaders and sessions are the task of the client
//! library.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod args;
mod commands;
mod run;

pub use self::{
    args::{command, reference::reference},
    run::{main, simulate},
};
