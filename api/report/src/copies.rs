//! The replicas that receive their data, with the time that they still need.

use duet_proto::{NamespaceName, NodeId, readable::span};
use serde::Serialize;

use crate::Reports;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct CopyRow {
    pub namespace: NamespaceName,
    pub node: NodeId,
    pub step: CopyStep,
    pub percent: u8,
    pub left_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStep {
    Copying,
    CatchingUp,
}

/// Returns the copies that any node has reported.
#[must_use]
pub fn of(reports: &Reports) -> Vec<CopyRow> {
    let reported = reports.values().flatten().flat_map(|report| &report.copies);
    let mut rows = Vec::from_iter(reported.map(|(namespace, copy)| CopyRow {
        namespace: namespace.clone(),
        node: copy.node,
        step: if copy.is_catching_up { CopyStep::CatchingUp } else { CopyStep::Copying },
        percent: copy.percent,
        left_ms: copy.left_ms,
    }));
    rows.sort();
    rows
}

impl std::fmt::Display for CopyRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let CopyRow { namespace, node, step, percent, left_ms } = self;
        match step {
            CopyStep::Copying => write!(f, "node {node} has copied {percent} % of {namespace}")?,
            CopyStep::CatchingUp => {
                write!(f, "node {node} has caught up with {percent} % of the newer writes of {namespace}")?
            }
        }
        match left_ms {
            Some(ms) => write!(f, ", about {} left", span(ms.div_ceil(1000).saturating_mul(1000))),
            None => write!(f, ", time left unknown"),
        }
    }
}
