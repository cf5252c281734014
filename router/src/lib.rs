//! The router: finds the replica that serves a namespace, and keeps the catalog that says where it
//! is.
//!
//! ```text
//!  Service ───── Router::call ──► view: name → id, mode, epoch, members ──► that engine's handle
//!             └─ Router::admin ─► plan(view) ─► one transaction ─┐        ▲
//!                                                                ▼        │ create, remove, set members
//!   view ◄── follow ◄── applied changes ◄── the system group (strong)     │
//!    └───────────────────────────► reconcile: local replicas := view ─────┘
//! ```
//!
//! [`catalog`] is pure: the entries, the [`View`] and the plans that change them. The code that acts is divided into rooms. Each
//! room has its own state, and a function takes the lowest room that it needs.
//!
//! | room | state | task | builds on |
//! | --- | --- | --- | --- |
//! | `cluster` | `Cluster` | admission, the local catalog, voters, the health of nodes | the engines |
//! | `upgrade` | | the feature level, and the barrier for old levels | `cluster` |
//! | `serve` | `Serving` | the requests of clients, in four steps | `cluster` |
//! | `site` | `Following` | the copies of a site, and the requests for them | `serve` |
//! | `placement` | `Placer` | where replicas and leaders belong | `cluster` |
//! | `replicas` | `Replicas` | the reconciler, switches, late writes, fallback copies | `serve`, `placement` |
//! | `rescue` | `Rescue` | snapshots, dumps, recovery | `serve`, `replicas` |
//!
//! [`Router`] hands each call to its room, and `tasks` runs the tasks of all rooms. `node_rows` encodes the rows of outboxes and sites.
//! `planted` and `failpoint` serve only tests.
//!
//! The catalog is stored as ordinary keys of the system namespace, and every node of the cluster
//! has a replica of it. A node derives its view from its own replica. Routing therefore reads only
//! memory and continues while the catalog has no quorum, also after a restart. The view may be
//! behind, which three rules make harmless:
//!
//! - A change is planned on the view and executed as one transaction. The transaction compares the
//!   version of every entry on which the plan depends. If the view was behind, a compare fails and
//!   the router plans again.
//! - The router reports that a namespace does not exist only after a read through the catalog's
//!   quorum.
//! - A node deletes a replica only if its id was given out and no entry has it any more, or if the
//!   entry says so. An old view has a low counter and therefore never calls a younger namespace
//!   deleted.
//!
//! The reconciler is level-triggered. It compares the view with the engines' replicas and takes the
//! next step, whenever one of them changes and at intervals while something is unfinished. After a
//! crash it simply compares again. This includes changes of members and of modes. They have no
//! coordinator: each node moves its own replica and reports in the namespace's entry, and the last
//! missing report completes the step (`catalog/plan/members.rs`, `catalog/plan/switch.rs`).
//!
//! The crate opens no socket and decodes no frame of a client.
//! The engines know neither the catalog nor each other.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod answers;
pub mod catalog;
mod cluster;
mod config;
mod failpoint;
mod metrics;
mod node_rows;
mod placement;
mod planted;
mod replicas;
mod rescue;
mod router;
mod serve;
mod site;
mod tasks;
mod upgrade;

pub use catalog::{Entry, NamespaceState, Secret, View, plan::enrolment::Newcomer};
pub use cluster::{
    admission::PeerLink,
    copies::{Unanswered, Uplink},
    enrolment::KeyRegistry,
    monitor::Sensors,
};
pub use config::{Config, Founder};
pub use duet_gate::Planted as GatePlanted;
pub use metrics::Metrics;
pub use planted::Planted;
pub use rescue::dump::{DiskError, save_disk};
pub use router::Router;
