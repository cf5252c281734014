//! The gate: every request of a client passes it, on the node that the client is connected to, whichever protocol it
//! came with. It lets teams share a cluster.
//!
//! ```text
//!   connection ──► Visitor::enter ──► rights ──► rate, watches ──► turn ──► Pass ──► the router
//!                                       │             │                      │
//!                                       └─ refusals ──┴─► catalog            └─► record of requests, on this node
//! ```
//!
//! | module | task |
//! | --- | --- |
//! | `needs`, `permits` | pure: the rights that a request needs, and those that a user has |
//! | `realm`, `listing` | pure: changes of the table of rights, and the part of it that a user sees |
//! | `gate`, `visitor`, `pass` | the state of a node, of a connection, and of a request |
//! | `rate`, `turns` | quotas over time; a busy namespace waits so that quiet ones need not |
//! | `event`, `refusals`, `recorder` | entries of the audit log, for the catalog and for files |
//!
//! The crate decides by a [`Policy`], which is the router's view of the catalog. It knows no engine, so the router itself
//! checks the quotas of bytes and keys. `specs/teams.md` has the rules and their reasons.

mod event;
mod gate;
mod listing;
mod needs;
mod pass;
mod permits;
mod policy;
mod rate;
mod realm;
mod recorder;
mod refusals;
mod turns;
mod visitor;

pub use event::{describe, escaped, lines};
pub use gate::{Config, Counts, Gate, Refresh};
pub use listing::{shown, whoami};
pub use pass::Pass;
pub use policy::{Planted, Policy};
pub use realm::changed;
pub use recorder::Files;
pub use turns::Demand;
pub use visitor::{Charge, LeaseKeys, Visitor};
