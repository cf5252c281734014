//! The catalog. Everything here is pure: no I/O, no clock, no randomness.
//!
//! | module | content |
//! | --- | --- |
//! | `records`, `keys`, `encoding` | the entries, their keys and their bytes |
//! | `locks` | the entry with the locks of a namespace that has ended |
//! | `old_settings` | the five keys that have the settings of a namespace below feature level 5 |
//! | `view` | [`View`]: the catalog as a node knows it |
//! | `plan` | the transactions that change the catalog: administration, members, switches, feature levels |
//!
//! The module `service` carries plans out and makes the replicas of a node match the view.

mod encoding;
#[cfg(test)]
mod golden;
mod keys;
mod locks;
mod old_settings;
pub(crate) mod plan;
mod records;
mod view;

pub(crate) use self::{
    encoding::{CatalogRecord, EntryError, decode, encode},
    keys::Key,
    locks::{HeldLocks, Holder},
    records::{
        Base, BuildRecord, ClusterLevel, Counters, Electorate, Extension, Held, LastRevision, NamespaceRecord,
        NodePlacement, NodeRecord, NodeState, Predecessor, Reservation, Restored, StepRecord, Switch,
    },
    view::{namespace_info, phase},
};
pub use self::{
    records::{NamespaceState, Secret},
    view::{Entry, View},
};
