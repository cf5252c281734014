//! Reports of the members of an eventual namespace.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use duet_client::{Client, NamespaceStatus, Stamp};
use duet_proto::{Error, NodeId};
use tokio::time::sleep;

use super::{Direct, PATIENCE, leader::replicas};

/// Waits until all `members` have the same data and the same frontier, owe each other nothing, and
/// have forgotten all tombstones. Returns their status.
///
/// # Errors
/// If this takes too long, or a member has raised an alarm.
pub async fn settled(client: &Client, namespace: &str, members: usize) -> Result<BTreeMap<u32, NamespaceStatus>> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let replicas: BTreeMap<_, _> = replicas(client, namespace).await.into_iter().collect();
        if replicas.len() == members && settles(replicas.values()) {
            return Ok(replicas);
        }
        if Instant::now() >= deadline {
            let told: Vec<_> = replicas.iter().map(|(node, replica)| describe(*node, replica)).collect();
            bail!("the members of {namespace} do not agree: {}", told.join("; "));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

fn describe(node: u32, replica: &NamespaceStatus) -> String {
    let NamespaceStatus { keys, tombstones, digest, eventual, .. } = replica;
    format!("node {node} has {keys} keys, {tombstones} tombstones, digest {digest}, {eventual:?}")
}

fn settles<'a>(replicas: impl Iterator<Item = &'a NamespaceStatus>) -> bool {
    let mut before = None;
    for replica in replicas {
        let Some(eventual) = &replica.eventual else { return false };
        let state = (&eventual.frontier, replica.digest, replica.keys);
        let quiet = eventual.whole && eventual.clean && eventual.lag_writes == 0 && replica.tombstones == 0;
        if !quiet || before.replace(state).is_some_and(|before| before != state) {
            return false;
        }
    }
    true
}

/// Waits until one member returns a value of `key` for which `enough` is true.
///
/// # Errors
/// If this takes too long.
pub async fn shown(
    direct: &mut Direct,
    namespace: &str,
    key: &str,
    enough: impl Fn(&Result<Option<(Stamp, Bytes)>, Error>) -> bool,
) -> Result<Option<(Stamp, Bytes)>> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let found = direct.get(namespace, key, duet_proto::Consistency::Local).await?;
        if enough(&found) {
            return Ok(found?);
        }
        ensure!(Instant::now() < deadline, "{key} is {found:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the status of one member's replica.
///
/// # Errors
/// If the member does not answer.
pub async fn status_of(client: &Client, namespace: &str, node: u32) -> Result<NamespaceStatus> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some((_, status)) = replicas(client, namespace).await.into_iter().find(|(of, _)| *of == node) {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "{} has no replica of {namespace}", NodeId(node));
        sleep(Duration::from_millis(20)).await;
    }
}
