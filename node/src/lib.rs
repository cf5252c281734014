//! `duetd`: one node of a Duet cluster.
//!
//! ```text
//!  file, environment, flags ─► config::Resolved ─┐
//!                                                ├─► Node::start ─► a running node
//!  store, network, clock, certificate: Parts ────┘
//!
//!  client ─► QUIC, etcd's API, console ─► Service::call ─► router ─► engine
//!  peer   ─► transport lane ─────────────────────────────────────────► engine
//! ```
//!
//! [`Node::start`] connects all parts: the transport, the router and both engines. Messages between
//! peers and engines then pass without it.
//!
//! The daemon and the simulation run the same node. They differ only in the [`Parts`] that they pass in:
//!
//! | | [`daemon`] | simulation |
//! | --- | --- | --- |
//! | store | RocksDB | in memory; a crash loses unsynced writes |
//! | network | UDP sockets | simulated; packets can be lost |
//! | clock, randomness | of the system | simulated, from a seed |
//!
//! No code between [`Node::start`] and the engines asks the system for time, threads or randomness.
//!
//! The crate does not know the meaning of requests (`router` and the engines do) or of bytes on the
//! wire and on disk (`transport`, `proto` and `store` do). It makes no decision about consistency.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod anchor;
mod api;
mod certificates;
mod clocks;
pub mod config;
mod contacts;
pub mod daemon;
mod data_dir;
mod disk_history;
#[cfg(test)]
mod documented;
mod files;
mod http;
mod identity;
pub mod log;
mod memory;
mod metrics;
mod node;
mod notes;
mod outage;
pub mod probe;
mod quic;
mod renewal;
mod rotate;
mod scrub;
mod service;
mod settings;
pub mod setup;
mod signals;
mod signer;
mod slow_requests;
mod status_line;
pub mod systemd;
mod term;
pub mod tunnel;
mod uplink;
mod wiring;

pub use api::{Api, ApiUsers};
pub use node::{Node, Parts, StartError};
pub use service::Service;
pub use settings::Planted;
