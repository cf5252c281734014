//! Reports of the nodes about a strong namespace: its leader, and whether all members have the same
//! data.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use duet_client::{Client, NamespaceStatus};
use duet_proto::GroupRole;
use tokio::time::sleep;

use super::PATIENCE;

/// Waits until a namespace has a leader, and returns its node. If several nodes claim to lead, the
/// one with the highest term counts. A leader that was cut off may claim an older term for a while.
///
/// # Errors
/// If there is no leader for too long.
pub async fn leader(client: &Client, namespace: &str) -> Result<u32> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let replicas = replicas(client, namespace).await;
        let led = replicas.iter().filter(|(_, replica)| replica.role == GroupRole::Leader);
        if let Some((node, _)) = led.max_by_key(|(_, replica)| replica.term) {
            return Ok(*node);
        }
        ensure!(Instant::now() < deadline, "{namespace} has no leader: {replicas:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until this number of nodes have applied the same position and have the same digest.
/// Returns the position.
///
/// # Errors
/// If they differ for too long.
pub async fn converged(client: &Client, namespace: &str, nodes: usize) -> Result<u64> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let replicas = replicas(client, namespace).await;
        let mut states: Vec<_> = replicas.iter().map(|(_, r)| (r.applied, r.digest, r.keys, r.last)).collect();
        states.dedup();
        if let ([(applied, _, _, last)], true) = (&states[..], replicas.len() == nodes)
            && applied == last
        {
            return Ok(*applied);
        }
        ensure!(Instant::now() < deadline, "the replicas of {namespace} do not agree: {replicas:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns all replicas whose nodes answer.
pub(super) async fn replicas(client: &Client, namespace: &str) -> Vec<(u32, NamespaceStatus)> {
    let Ok(status) = client.status().await else { return Vec::new() };
    let reports = status.nodes.into_iter().filter_map(|report| report.status.ok());
    let named = |node: u32, list: Vec<NamespaceStatus>| {
        list.into_iter().find(|replica| replica.name.as_str() == namespace).map(|replica| (node, replica))
    };
    reports.filter_map(|report| named(report.node.0, report.namespaces)).collect()
}
