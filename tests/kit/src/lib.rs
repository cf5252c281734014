//! The kit of all tests and benchmarks. The first part serves real processes: `duetd` with real RocksDB, real sockets, and
//! real signals.
//!
//! ```text
//! Cluster   starts, kills, pauses, stops and revives daemons
//! Link      network namespaces that a cluster's nodes run in, and cuts between them
//! Relays    the same without root, on loopback
//! Disk      a small tmpfs for one node's data
//! Ledger    the answers that clients got to their writes, and a check of them; Writers fill it
//! Port      a reserved port of loopback
//! EtcdApi   servers for programs with etcd clients: Duet, or etcd itself
//! Direct    a connection to one node, for that node's own answers
//! ```
//!
//! The simulation shares the rest: [`ways`] has a client for each way in, and [`checker`] judges histories.
//!
//! The programs under test are those of `make build`; see [`binary`]. Everything listens
//! on loopback or on addresses of network namespaces that a test creates. Each of these types ends its own processes
//! when it is dropped, and no others. If the machine lacks a tool or a permission, that is an error: no test is skipped.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

pub mod checker;
mod cluster;
mod conflict;
mod direct;
mod disk;
mod etcd;
mod eventual;
mod kubernetes;
mod leader;
mod ledger;
mod link;
mod port;
mod programs;
mod relays;
mod stop;
mod switch;
mod tools;
mod wait;
pub mod ways;
mod writers;

use std::time::Duration;

pub use cluster::{Cluster, Host, Layout};
pub use conflict::contest;
pub use direct::{Answered, Direct};
pub use disk::Disk;
pub use etcd::{EtcdApi, etcd_program, get, post};
pub use eventual::{settled, shown, status_of};
pub use kubernetes::{KUBE_TOKEN, kube_apiserver};
pub use leader::{converged, leader};
pub use ledger::{Ledger, Tally, retry_until_answered};
pub use link::Link;
pub use port::Port;
pub use programs::{binary, root, test_binary};
pub use relays::{Relayed, Relays};
pub use stop::unless_stopped;
pub use switch::{SwitchInProgress, agreed};
pub use tools::{go_program, installed, libraries, node_script, tools};
pub use wait::{until, until_some};
pub use writers::Writers;

/// The time after which a test gives up waiting for an event.
pub const PATIENCE: Duration = Duration::from_secs(60);
