//! The state of a cluster, as documents and in words. The command line and the console show the same ones.
//!
//! ```text
//!   nodes ──► collect ──► status: compares their answers ──► Report ──► JSON, tables
//!                    └──► plan: predicts a switch               └─────► traffic: the requests between two reports
//! ```
//!
//! Only `collect`, `costs` and `advice` send requests. All other modules are pure. The JSON documents are a contract with scripts.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

#![allow(missing_docs, reason = "docs/command-output.md describes the fields of the documents")]

mod advice;
pub mod audit;
pub mod balance;
pub mod collect;
pub mod conflict;
pub mod copies;
pub mod costs;
pub mod past;
pub mod plan;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
pub mod sites;
pub mod slow;
pub mod status;
pub mod stoppable;
mod table;
pub mod text;
pub mod traffic;
pub mod upgrade;

use std::collections::BTreeMap;

use duet_proto::{NodeId, NodeReport, NodeStatus};
pub use table::table;

/// The report of each node, or the reason why there is none. A node without a report never counts as well.
pub type Reports = BTreeMap<NodeId, Result<NodeReport, String>>;

/// Returns the status from each report.
fn statuses(reports: &Reports) -> BTreeMap<NodeId, Result<NodeStatus, String>> {
    let status = |report: &NodeReport| report.status.clone();
    reports.iter().map(|(node, report)| (*node, report.as_ref().map(status).map_err(String::clone))).collect()
}
