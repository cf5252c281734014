//! etcd's v3 API: each namespace answers as an etcd of its own, so that programs written for etcd run on Duet
//! without changes.
//!
//! ```text
//!  gRPC ─┐                 ┌─ Selection: which namespace? ─┐
//!        ├─► duet-front ───┤  by listener, host name, user ├─► Space ──► duet-client ──► this node, or a member
//!  JSON ─┘   TCP and TLS   └───────────────────────────────┘   kv, txn, watch, lease
//! ```
//!
//! The crate is a client of the cluster and knows nothing of its engines. `duetd` gives it a client that
//! reaches the node itself without a connection.
//!
//! A strong namespace with a history has all that etcd's data model needs: revisions without gaps, the
//! revisions of each key, transactions, leases and compaction. The crate only translates:
//!
//! | etcd | Duet |
//! | --- | --- |
//! | `Txn`, `Put`, `DeleteRange` | one batch, `txn.rs` |
//! | `Range` of several keys | the revision of now, then pages as of that revision, `kv.rs` |
//! | `RangeStream` | the same pages, each sent before the next one is read, `range_stream.rs` |
//! | `Watch` | one request for changes after another, `watch.rs` |
//! | `Auth` | the realm of the namespace in the table of rights, `auth.rs` |
//! | a member | a node whose listener serves the namespace |
//!
//! An eventual namespace has no revisions, so `eventual.rs` makes numbers that do their work out of times.
//!
//! Errors have the codes and texts of etcd, because clients compare them (`error.rs`).

mod auth;
mod backup;
mod batched;
mod calls;
mod cluster;
mod connection;
mod election;
mod error;
mod eventual;
mod header;
mod health;
mod json;
mod kv;
mod lease;
mod lock;
mod metrics;
mod positions;
mod range_stream;
mod room;
mod server;
mod service;
mod snapshot;
mod space;
mod txn;
mod wait_queue;
mod watch;
pub mod wire;

pub use batched::Batched;
pub use server::{Host, PROTOCOLS, Server, TIMEOUT};
