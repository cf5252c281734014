//! The core of the engine: the groups of one driver, without tasks, sockets, threads or a clock.
//! Messages, requests and times go in. Each [`Step`] says what to write and what to send.
//!
//! | file | content |
//! | --- | --- |
//! | `host.rs` | `Host`: all groups of a driver; every input arrives here |
//! | `group.rs` | `Group`: one replica, from a request to its answer |
//! | `leadership.rs` | `Leadership`: the leader's view of its followers; dropped with the leadership |
//! | `probes.rs` | empty appends to followers whose entries may be lost |
//! | `applier.rs` | `Applier`: committed entries, the state machine, and whether the replica serves |
//! | `offload.rs` | `OffloadedApply`: the state machine while another task applies entries |
//! | `requests.rs` | writes and reads that wait for an answer |
//! | `members.rs` | changes of the members |
//! | `election.rs`, `unsynced.rs` | election timeouts; state that is not durable yet |
//! | `message_check.rs` | checks the messages of peers before Raft sees them |
//! | `snapshot_install.rs`, `snapshot_send.rs` | snapshots from and to other nodes |
//! | `peers.rs` | which nodes are alive and which disks are full |
//! | `commit_notices.rs` | when followers are told what is committed |
//! | `status.rs` | the status of a group as operators see it |
//! | `copies.rs` | the copies under way, which outlast an election |
//! | `copy_pace.rs` | the rate of writes at which a new replica catches up |
//! | `backlogs.rs` | the rate of writes for followers whose compaction is behind |
//! | `step.rs`, `wire.rs` | the output of a step, and the frames between nodes |
//!
//! The types of `step.rs` enforce that a node persists before it promises. Messages that depend on
//! a write stay in the [`Host`]. Only a [`Persisted`] releases them, and it exists only once the
//! write is durable.

mod applier;
mod backlogs;
mod catch_up;
mod commit_notices;
mod copies;
mod copy_pace;
mod election;
mod ends;
mod group;
mod host;
mod leadership;
mod members;
mod message_check;
mod offload;
mod peers;
mod probes;
mod requests;
mod snapshot_install;
mod snapshot_send;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod unsynced;
mod wire;

pub(crate) use self::offload::Job;
pub(crate) use self::{
    host::Host,
    peers::Neighbours,
    step::{Persisted, Step},
    wire::{Bulk, namespaces},
};
