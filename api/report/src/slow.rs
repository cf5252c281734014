//! The slowest recent requests of all nodes.

use std::{cmp::Reverse, fmt};

use duet_proto::{NamespaceName, NodeId, SlowRequest, Stage, StageTimes, readable::span};
use serde::{Serialize, Serializer};

use crate::Reports;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SlowRow {
    pub node: NodeId,
    pub namespace: NamespaceName,
    pub action: String,
    pub outcome: String,
    pub time_ms: u64,
    pub took_us: u64,
    #[serde(rename = "stages_us", serialize_with = "by_name")]
    pub stages: StageTimes,
    pub traceparent: Option<String>,
}

/// Returns the requests that any node has reported, the slowest first.
#[must_use]
pub fn of(reports: &Reports) -> Vec<SlowRow> {
    let mut rows = Vec::new();
    for (node, report) in reports {
        rows.extend(report.iter().flat_map(|report| &report.slow_requests).map(|request| row(*node, request)));
    }
    rows.sort_by_key(|row| Reverse(row.took_us));
    rows
}

fn row(node: NodeId, request: &SlowRequest) -> SlowRow {
    SlowRow {
        node,
        namespace: request.namespace.clone(),
        action: request.action.clone(),
        outcome: request.outcome.clone(),
        time_ms: request.time_ms,
        took_us: request.stages.total().as_micros() as u64,
        stages: request.stages,
        traceparent: request.traceparent.map(|parent| parent.to_string()),
    }
}

fn by_name<S: Serializer>(stages: &StageTimes, out: S) -> Result<S::Ok, S::Error> {
    out.collect_map(Stage::ALL.map(|stage| (stage.name(), stages.of(stage).as_micros() as u64)))
}

/// Names the longest stage first, because a narrow screen cuts the line.
impl fmt::Display for SlowRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SlowRow { node, namespace, action, outcome, .. } = self;
        write!(f, "slow {action} in {namespace} on node {node}, {}", span(self.took_us / 1000))?;
        if outcome != "ok" {
            write!(f, ", {outcome}")?;
        }

        let mut stages = Stage::ALL.map(|stage| (stage.name(), self.stages.of(stage).as_millis() as u64));
        stages.sort_by_key(|(_, ms)| Reverse(*ms));
        let shown = stages.iter().filter(|(_, ms)| *ms > 0).map(|(name, ms)| format!("{name} {}", span(*ms)));
        write!(f, ": {}", Vec::from_iter(shown).join(", "))?;
        self.traceparent.as_ref().map_or(Ok(()), |parent| write!(f, "; {parent}"))
    }
}
