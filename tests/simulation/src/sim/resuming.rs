//! Runs in which the node of an eventual watcher dies, and the watcher continues at another member.

use std::time::Duration;

use duet_client::{ClientError, Event, KeyRange, Namespace, NewNamespace, WatchCursor};
use duet_proto::NodeId;
use tokio::time::{sleep, timeout};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate, text, until};

const LIFETIME: Duration = Duration::from_secs(10);

/// Lets a value end that a watcher knows. Other members must continue the watch, and report the end. With
/// odd seeds, the first member stays, so that the index is trimmed beyond the watcher's position.
///
/// # Errors
/// If the watcher keeps the value.
pub fn run_missed_end(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let (_, up) = world.create("up", NewNamespace::eventual()).await?;
        let up = up.timeout(RECOVERY).session(false);
        let (first, other) = (up.on(NodeId(1)), up.on(NodeId(2)));
        let mut changes = until(async || first.watch(KeyRange::all()).start().await.map_err(text)).await?;
        until(async || first.put_for("service", "here", LIFETIME).await.map_err(text)).await?;
        changes.next().await.transpose().map_err(text)?;
        let cursor = changes.cursor().ok_or("the watcher has no cursor")?;
        drop(changes);
        let is_there = async |there: bool| match other.get("service").await.map_err(text)?.is_some() {
            found if found == there => Ok(()),
            found => Err(format!("the value exists: {found}")),
        };
        until(async || is_there(true).await).await?;
        if seed.is_multiple_of(2) {
            world.crash(1);
            other.put("later", "").await.map_err(text)?;
        }
        changed_keys(&other, &cursor).await.map_err(|error| format!("before the end: {error}"))?;
        sleep(3 * LIFETIME).await;
        until(async || is_there(false).await).await?;
        match changed_keys(&other, &cursor).await {
            Ok(keys) if keys.iter().any(|key| key == "service") => {}
            other => return Err(format!("the watcher has missed the end of a value: {other:?}")),
        }
        world.stop();
        Ok(())
    })
}

/// Returns the keys that a watch after a cursor reports, until it is silent.
async fn changed_keys(namespace: &Namespace, cursor: &WatchCursor) -> Result<Vec<bytes::Bytes>, ClientError> {
    let (mut changes, mut keys) = (namespace.watch(KeyRange::all()).after(cursor.clone()).start().await?, Vec::new());
    while let Ok(Some(event)) = timeout(Duration::from_secs(1), changes.next()).await {
        if let Event::Changed(change) = event? {
            keys.push(change.key);
        }
    }
    Ok(keys)
}
