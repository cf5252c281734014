//! A cluster on one machine, for a newcomer's first hour.
//!
//! `playground` writes certificates and configurations, and runs the `duetd` processes. `demo` starts a playground, breaks it
//! under load, and checks that no acknowledged write is missing. Both are commands of `duet`, and link no engine.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod args;
pub mod demo;
pub mod playground;
