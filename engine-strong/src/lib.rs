//! The strong engine: linearizable namespaces. Each namespace has one Raft group per epoch, and a
//! node runs many groups.
//!
//! ```text
//!   router ── call ──►┌────────────────────────────────────────────┐◄── frames, snapshots ── peers
//!   (Handle)          │ driver     one task, one select!           │──► frames that may be sent at once
//!          ◄─ answer ─│   │ ▲                                      │
//!                     │   ▼ │ Step                                 │
//!                     │ core       pure: all groups, stepped       │
//!                     │   │        together; Unpersisted ─┐        │
//!                     │   ▼                               ▼        │
//!                     │ log, machine ── apply ──► store ◄ committer│──► frames that had to wait
//!                     └────────────────────────────────────────────┘
//! ```
//!
//! **A step.** The driver takes everything that has arrived, for all groups. The core turns it into
//! one batch for the committer and one frame per peer. A leader sends its entries while its own
//! disk writes them. A *promise* of a node, such as a vote or a confirmed entry, waits until it is
//! durable. The types `Unpersisted`, `Held` and `Persisted` enforce that. Committed entries are
//! applied to the store without a sync: the store's log is ordered, so they never become durable
//! before their log entries.
//!
//! **Requests.** Every replica accepts reads and writes. Reads wait for a ReadIndex round, which
//! all waiting reads share. Writes wait until their entry is applied on this node. After a change
//! of the leader, numbered writes are proposed again and still executed only once.
//!
//! **Failures.** A replica without a quorum holds its writes instead of proposing them, so that
//! `NoQuorum` is certain to mean "not done". A write that may be in a log gets `OutcomeUnknown`.
//! Requests wait for a quorum at most for [`Config::no_quorum_after`]. If the log of a group has a
//! gap, its data is damaged or its code panics, only that replica stops ([`GroupInfo::failed`]). It
//! neither votes nor serves.
//!
//! **Idle groups sleep.** One beat per node replaces the heartbeats of all groups that sleep.
//!
//! The crate does not know the catalog: the router creates, changes and removes groups through the
//! [`Handle`]. It does not know the network: peers are channels. No decision depends on a wall
//! clock. Only this crate uses `raft`.
//!
//! The design is in `specs/strong-engine.md`. It follows Ongaro, "Consensus: Bridging Theory and
//! Practice" (2014).
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

mod config;
mod core;
mod driver;
mod handle;
mod journal;
mod log;
pub mod machine;
mod planted;
pub mod snapshot;

pub use config::{Config, Offload};
pub use driver::{PeerLink, Sorter, StrongEngine};
pub use handle::{
    Answers, Changes, GroupError, GroupInfo, GroupSpec, Handle, MembersChange, Membership, Metrics, Past, Recall,
    RecoveryStep, StoredReplica,
};
pub use journal::{ChangedRecords, Journal};
pub use machine::PastPage;
pub use planted::Planted;
