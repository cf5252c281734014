//! The gate: every request of a client passes it, on the node that the client is connected to, whichever protocol it
//! came with. It lets teams share a cluster.
//!
//! ```text
//!   call ──► ClientContext::enter ──► rights ──► rate, watches ──► fair queue ──► Permit ──► the router
//!                                       │             │                            │
//!                                       └─ refusals ──┴─► catalog                  └─► record of requests, on this node
//! ```
//!
//! | module | task |
//! | --- | --- |
//! | `needs`, `privileges` | pure: the rights that a request needs, and those that a user has |
//! | `rights_table`, `listing` | pure: changes of the table of rights, and the part of it that a user sees |
//! | `gate`, `context`, `permit` | the state of a node, of a connection, and of a request |
//! | `rate`, `lease_shares` | quotas over time; the leases that a user may take |
//! | `fair_queue`, `write_window` | busy namespaces take turns; their writes follow what links and disks deliver |
//! | `event`, `refusals`, `recorder` | entries of the audit log, for the catalog and for files |
//!
//! The crate decides by a [`Policy`], which is the router's view of the catalog. It knows no engine, so the router itself
//! checks the quotas of bytes and keys. `specs/teams.md` has the rules and their reasons.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod answers;
mod changes;
mod comparisons;
mod context;
mod event;
mod fair_queue;
mod gate;
mod lease_shares;
mod listing;
mod needs;
mod permit;
mod policy;
mod privileges;
mod rate;
mod recent;
mod recorder;
mod refusals;
mod rights_table;
mod write_window;

pub use answers::AnswerCounts;
pub use context::{Charge, ClientContext, ReadLeases};
pub use event::{action, describe, describe_default_quota, describe_setting, escaped, lines};
pub use gate::{Config, Counts, Gate, Memory, Refresh};
pub use listing::{exported, shown, whoami};
pub use needs::{first_need, names_lease};
pub use permit::Permit;
pub use policy::{Planted, Policy};
pub use recent::RECENT_PERIOD;
pub use recorder::Files;
pub use rights_table::changed;
