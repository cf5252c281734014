//! The way of a request to the right node: connections, retries and sessions.
//!
//! The client library needs these rules, and so does a node that runs requests for clients of other protocols. Both use
//! this crate, so the rules exist once.
//!
//! ```text
//!   duet-client ──────┐
//!                     ├─► NamespaceHandle ── data.rs: number the write, show the session's tokens
//!   a node's forwarder┘          │
//!                            RequestRun ── Attempt, Attempt, … the first answer counts
//!                                │ retry.rs: which node to ask next, and what follows an error
//!                             pool.rs ── NodeConnection: QUIC, or a function call to a node in this process
//! ```
//!
//! A [`Cluster`] owns the connections and the topology. `state.rs` has its knowledge of each namespace, `seen.rs` and
//! `unsettled.rs` the parts for eventual mode. Scans, watches, leases and locks are in `duet-client`.
//!
//! This crate is internal to Duet, and any release may change it, apart from the types that `duet-client` exports.

mod admin;
mod cluster;
mod connection;
mod data;
mod deferring;
mod error;
mod handle;
mod large;
mod local;
mod options;
mod overtaking;
mod past;
mod plan;
mod pool;
mod quorum_search;
mod renewal;
mod retry;
mod room;
mod run;
mod seen;
pub mod settings;
mod state;
mod token;
mod unseen;
mod unsettled;
mod zone;

pub use admin::AdminHandle;
pub use cluster::{Cluster, ClusterConfig, EachNode, deadline};
pub use data::Precondition;
pub use error::ClientError;
pub use handle::{NamespaceHandle, Position};
pub use local::LocalNode;
pub use options::{CallOptions, Options};
pub use run::NodeAnswer;
pub use token::{InvalidSessionToken, SessionToken};
pub use unseen::UnseenWrite;

/// A type of the client library. Duet's own programs reach the protocol through this trait, which the library does not export.
pub trait Routed {
    /// The part of this crate that the type wraps.
    type Handle;

    /// Returns that part.
    fn routing(&self) -> &Self::Handle;
}
