//! `duetd` by itself: its starts and stops, its signals, and the answers of a single node.

mod cluster;
mod eventual;
mod refusals;
mod rotation;
mod signals;

use anyhow::{Result, ensure};
use duet_kit::Cluster;

/// Stops a node, which must end with exit code 0.
fn stop_cleanly(cluster: &mut Cluster, node: u32) -> Result<()> {
    let ended = cluster.stop(node)?;
    ensure!(ended.code() == Some(0), "node {node} ended with {ended}:\n{}", cluster.log(node));
    Ok(())
}
