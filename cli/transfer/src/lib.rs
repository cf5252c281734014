//! The commands of `duet` that move data between a cluster and files.
//!
//! ```text
//!   import ◄── restore ◄── a folder ◄── backup ◄── export      records, through the client library
//!   snapshot restore   ◄── a file   ◄── snapshot save          blocks, from and to the replicas
//!   rewind             ◄── a file   ◄── the history            changes, through the client library
//! ```
//!
//! `records` reads a namespace for an export, and `switches` tells what a switch has left out of it. `completeness` decides for
//! all three ways of saving what a gap means. `continuity` keeps clients
//! away during a restore, and lets revisions go on rising. The format of a snapshot is in `duet-snapshot`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod args;
pub mod backup;
mod completeness;
pub mod continuity;
mod copies;
pub mod export;
pub mod import;
pub mod records;
pub mod restore;
pub mod rewind;
pub mod snapshot;
mod switches;
