//! etcd's v3 API: each namespace answers as an etcd of its own, so that programs written for etcd run on Duet
//! without changes.
//!
//! ```text
//!  gRPC ─┐                 ┌─ Selection: which namespace? ─┐
//!        ├─► duet-front ───┤  by listener, host name, user ├─► EtcdNamespace ──► Host::call
//!  JSON ─┘   TCP and TLS   └───────────────────────────────┘   kv, txn, watch, lease
//! ```
//!
//! The crate knows neither engines nor members. Each operation is a call of the node's service, which checks rights and
//! quotas, and finds a member.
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
//! | `Auth` | the rights table of the namespace, `auth.rs` |
//! | a member | a node whose listener serves the namespace |
//!
//! An eventual namespace has no revisions, so `eventual.rs` makes numbers that do their work out of times.
//!
//! Errors have the codes and texts of etcd, because clients compare them (`error.rs`).
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod auth;
mod authority;
mod backup;
mod batched;
mod calls;
mod cluster;
mod connection;
mod election;
mod error;
mod event_barrier;
mod eventual;
mod header;
mod health;
mod json;
mod kv;
mod lease;
mod lock;
mod metrics;
mod namespace;
mod positions;
mod range_stream;
mod selection;
mod server;
mod service;
mod shared_requests;
mod snapshot;
mod stream_budget;
mod txn;
mod unary;
mod unread;
mod wait_queue;
mod watch;
pub mod wire;

pub use batched::Batched;
use server::TIMEOUT;
pub use server::{PROTOCOLS, Server};
pub use service::KvService;
