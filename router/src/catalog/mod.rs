//! The catalog. Everything here is pure: no I/O, no clock, no randomness.
//!
//! | module | content |
//! | --- | --- |
//! | `records` | the entries and their bytes |
//! | `view` | [`View`]: the catalog as a node knows it |
//! | `plan` | the transactions that change the catalog: administration, members, switches, feature levels |
//!
//! The module `service` carries plans out and makes the replicas of a node match the view.

#[cfg(test)]
mod golden;
pub(crate) mod plan;
mod records;
mod trailing;
mod view;

pub(crate) use self::view::{namespace_info, phase};
pub use self::{
    records::{
        Base, BuildRecord, ClusterLevel, Counters, Electorate, EntryError, Extension, Held, Key, LastRevision,
        NamespaceRecord, NamespaceState, NodePlacement, NodeRecord, NodeState, Reservation, Restored, Secret,
        StepRecord, Switch, decode, encode,
    },
    view::{Entry, View},
};
