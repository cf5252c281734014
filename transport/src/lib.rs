//! Duet's transport: QUIC between nodes and to clients, with certificates on both ends, always.
//!
//! A node has one UDP port for everything. In the TLS 1.3 handshake, both sides present a
//! certificate of the cluster's authority, and the URI in it is the [`Identity`]. ALPN separates
//! peers from clients.
//!
//! ```text
//!                         ┌─ duet-peer/1 ──► Peers ── Lane::{Raft, Bulk, Sync, …} ──► engines' drivers, router
//!  UDP ─ quinn ─ rustls ──┤   (nodes only)            a stream and a queue for each flow
//!                         └─ duet-client/1 ► ClientConnection ── Incoming{body, reply} ──► node/quic
//!                             (clients only)           one shared stream, and one for each large frame
//! ```
//!
//! The hot path is `wire.rs`. A sender appends its frame to a buffer and continues. One task for
//! each stream hands all buffered frames to QUIC in one call. Nothing here waits for a slow reader,
//! as queues and windows are bounded. Beyond the bound, the sender gets an error ([`SendError`],
//! [`NotSent`]), a node stops reading requests, or the connection ends ([`Refusal::TooSlow`]).
//!
//! Between nodes, each message arrives at most once, and in order within a flow as long as the
//! connection lasts. The engines repeat messages that still matter. Between client and node, frames
//! have ids that this crate does not read.
//!
//! Newcomers and expired certificates use the same port with a handshake of their own: [`enrolment`].
//!
//! Apart from that, this crate decodes no payload and stores nothing. It does not decide about
//! membership either: every authenticated node may send messages, and the engines check them. Time
//! comes from tokio and randomness from a seed ([`Config::rng_seed`]), so under [`sim`] the same
//! seed gives the same packets. The formats are in `specs/wire-protocol.md`.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod absent;
mod calendar;
mod chain;
mod config;
mod congestion;
mod connect;
mod departure;
mod endpoint;
pub mod enrolment;
mod identity;
mod known_cluster;
mod net;
mod peers;
mod pki;
mod refusal;
mod refused_keys;
pub mod relay;
mod resolver;
mod revoked;
mod serial;
mod service;
pub mod sim;
mod source;
mod stats;
mod tls;
mod tls_error;
mod udp;
mod web;
mod wire;
mod x509;

pub use absent::AbsentPorts;
pub use calendar::Calendar;
pub use config::{Config, Disk, Limits, TimeSource};
pub use connect::{ConnectError, Connection, Connector, Ended, NO_ANSWER, NotSent, Room};
pub use departure::Departure;
pub use endpoint::{Endpoint, StartError};
pub use identity::{CLIENT_NAME, Identity, InvalidIdentity, Principal};
pub use net::{BoxFuture, Network, Udp};
pub use peers::{Lane, Peers, Position, SendError};
pub use pki::{CertificateAuthority, Issued, PkiError, PrivateKey, Validity};
/// The sockets of a [`Network`], and the runtime of its tasks and timers.
pub use quinn::{AsyncUdpSocket, Runtime};
pub use refusal::Refusal;
pub use refused_keys::RefusedKeys;
pub use revoked::Revoked;
pub use service::{ClientConnection, Incoming, ReplySender};
pub use stats::{LaneStats, Stats};
pub use tls::Tls;
pub use tls_error::{Part, TlsError};
pub use web::{ClusterClient, WebClients, WebTls};
