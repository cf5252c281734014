//! The samples for the timeline of a mode switch.

use std::time::Duration;

use duet_client::Client;
use duet_proto::{NamespaceName, NodeId, Query, Response, limits};
use duet_routing::Routed;
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::failure::Failure;

/// The time for the answers of one pulse. A node that has died must not blur the timeline. The next count of a late node makes up for it.
const PULSE: Duration = Duration::from_millis(250);

#[derive(Deserialize)]
pub(crate) struct PulseQuery {
    namespace: NamespaceName,
    /// The nodes to ask.
    nodes: Vec<NodeId>,
}

/// Returns the writes and the reads that each node has answered since its start. The page draws
/// the differences. It sends no requests of its own to the namespace.
pub(crate) async fn pulse(client: &Client, PulseQuery { namespace, nodes }: PulseQuery) -> Result<Value, Failure> {
    let count = async |node: &NodeId| {
        let Response::Status(status) =
            timeout(PULSE, client.routing().ask(*node, Query::Status.into())).await.ok()?.ok()?
        else {
            return None;
        };
        let answered = status.answered.iter().find(|answered| answered.namespace == namespace);
        let (written, done) =
            answered.map_or((0, 0), |it| (it.written, it.took.iter().sum::<u64>().saturating_sub(it.refused)));
        Some((node.to_string(), json!([written, done.saturating_sub(written)])))
    };
    Ok(Map::from_iter(join_all(nodes.iter().take(limits::NODES).map(count)).await.into_iter().flatten()).into())
}
