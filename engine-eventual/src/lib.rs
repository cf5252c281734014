//! The eventual engine: namespaces in which every member accepts writes, on every side of a
//! partition, and all members converge to the same data.
//!
//! ```text
//!   router ── call ──►┌─────────────────────────────────────────────┐◄── frames ── peers
//!   (Handle)          │ driver     one task, one select!            │──► one frame per peer and turn
//!     │    ◄─ answer ─│   │ ▲                                       │
//!     │               │   ▼ │ Effects, once the batch is durable    │
//!     │ reads         │ core       pure: a state machine for each   │
//!     ▼               │   │        replica; Unpersisted, Persisting │
//!   window            │   └── batch ──► committer ──► store         │
//!                     └─────────────────────────────────────────────┘
//! ```
//!
//! **Records.** A record is a last-writer-wins register with its stamp as the marker. Replicas may
//! therefore merge records in any order and any number of times. To find the records that a peer
//! lacks without a growing log and without comparing all data, a replica also keeps:
//!
//! - a [`Frontier`]: for each origin, the time up to which the replica has all of its writes, or
//!   later writes that supersede them;
//! - an index of the live records by origin and time, in which the records beyond a peer's frontier
//!   are a short range;
//! - a digest, counts and the list of its tombstones.
//!
//! **A step.** [`Replica`] is the core: a state machine for one namespace, without tasks, sockets,
//! clocks or randomness. One step takes all input that has arrived and returns one batch. Its
//! messages and answers are reachable only when the batch is durable, and only then may the next
//! step begin. So a step reads only durable data, which many of the rules require.
//!
//! **Load.** Replicas step independently, each with at most one batch in the committer. Input that
//! arrives in the meantime waits for the next step. The busier the disk is, the more writes share a
//! sync.
//!
//! **Reads** do not pass the driver. They use the window of a replica: its durable frontier and a
//! snapshot of the store that matches it.
//!
//! **Idle replicas** take a step only now and then. A node that has nothing to send to a peer
//! sends one beat per second, for any number of replicas. When a peer is heard again after a
//! silence, the replicas report to it at once, and so a healed partition is noticed.
//!
//! **Failures.** If a replica cannot be read or its code panics, only that replica stops
//! ([`EventualReplicaInfo::failed`]).
//!
//! **The end of an epoch.** When the namespace switches to strong mode, its replicas are fenced.
//! The router chooses a base set, and its members converge once more ([`Handle::fence`] and the
//! functions after it). The records stay in place for the next epoch. An epoch that follows a
//! strong one begins with the records in place ([`EventualReplicaSpec::base`]).
//!
//! The crate does not know addresses, the transport, or when a mode is switched. Gossip
//! ([`GossipConfig`]) reports which nodes are alive. It is only informative, and no decision
//! depends on it. Only this crate uses `chitchat`.
//!
//! The rules are in `specs/eventual-engine.md`, each with the timeline that it prevents. The model
//! in `tests/model/` checks them, and it must find each planted bug.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod config;
mod core;
mod driver;
mod epoch_end;
mod frontier;
mod gossip;
mod handle;
pub mod image;
mod marker;
mod members;
pub mod message;
mod missed;
mod planted;
mod rows;
mod scrub;
mod stash;
mod window;

pub use config::Config;
pub use driver::{EngineConfig, EventualEngine, PeerLink, Sorter};
pub use frontier::Frontier;
pub use gossip::{GossipConfig, MachineGossip, NodeGossip, ReplicaGossip};
pub use handle::{EventualReplicaError, EventualReplicaInfo, EventualReplicaSpec, Handle, Metrics, Standing};
pub use members::{Change, Members};
pub use message::{Envelope, Message, MessageError};
pub use missed::{Missed, PageEnd, Watcher};
pub use planted::Planted;

pub use self::core::{
    Base, Clock, Cx, Effects, Input, LateWrites, Order, Persisting, Refused, Replica, Start, Status, Ticket,
    Unpersisted,
};
