//! Runs in which an eventual watcher continues at another member.

use std::time::Duration;

use duet_client::{ClientError, Error, Event, KeyChange, KeyRange, Namespace, NewNamespace, WatchCursor};
use duet_proto::NodeId;
use duet_transport::sim::Link;
use tokio::time::{sleep, timeout};

use super::{Bug, Finding, Plan, RECOVERY, World, placement::check, simulate, text, until};

const LIFETIME: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_millis(450);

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
        changes_after(&other, &cursor).await.map_err(|error| format!("before the end: {error}"))?;
        sleep(3 * LIFETIME).await;
        until(async || is_there(false).await).await?;
        match changes_after(&other, &cursor).await {
            Ok(changes) if changes.iter().any(|change| change.key == "service") => {}
            other => return Err(format!("the watcher has missed the end of a value: {other:?}")),
        }
        world.stop();
        Ok(())
    })
}

/// Lets a watcher read one page from a member that has got a value only after its end, and continue at the first member.
///
/// # Errors
/// If the watcher keeps the value, or cannot stay with the member of the page.
pub fn run_paged_end(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (_, up) = world.create("up", NewNamespace::eventual()).await?;
        let up = up.timeout(RECOVERY).session(false);
        let [first, late] = [1, 2].map(|node| up.on(NodeId(node)));
        let mut changes = until(async || first.watch(KeyRange::all()).start().await.map_err(text)).await?;

        // The value begins and ends while a member is cut off.
        world.cut(&[2], false, true);
        until(async || first.put_for("service", "here", LIFETIME).await.map_err(text)).await?;
        changes.next().await.transpose().map_err(text)?;
        let cursor = changes.cursor().ok_or("the watcher has no cursor")?;
        drop(changes);
        sleep(2 * LIFETIME).await;
        first.put("later", "").await.map_err(text)?;
        sleep(LIFETIME).await;
        world.heal().await?;
        until(async || check(late.get("later").await.map_err(text)?.is_some(), "a member lacks a write")).await?;

        let mut changes = late.watch(KeyRange::all()).after(cursor).page(1).start().await.map_err(text)?;
        changes.next().await.transpose().map_err(text)?;
        let cursor = changes.cursor().ok_or("the watcher has no cursor")?;
        drop(changes);

        for (member, may_refuse) in [(first, true), (late, false)] {
            match changes_after(&member, &cursor).await {
                Ok(changes) if changes.iter().any(|change| change.key == "service") => {}
                Err(ClientError::Cluster(Error::Compacted { .. })) if may_refuse => {}
                other => return Err(format!("the watcher has missed the end of a value: {other:?}")),
            }
        }
        world.stop();
        Ok(())
    })
}

/// Lets a watcher see a delete, and continue at another member when all have forgotten the tombstone. Before the delete
/// arrives there, that member sees another put of the key with even seeds, and the end of its value with odd ones.
///
/// # Errors
/// If the watcher gets an earlier version of the key.
pub fn run_forgotten_delete(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (_, up) = world.create("up", NewNamespace::eventual()).await?;
        let up = up.timeout(RECOVERY).session(false);
        let [first, other] = [1, 2].map(|node| up.on(NodeId(node)));
        let mut changes = until(async || first.watch(KeyRange::all()).start().await.map_err(text)).await?;
        until(async || other.put_for("service", "here", LIFETIME).await.map_err(text)).await?;
        changes.next().await.transpose().map_err(text)?;

        if seed.is_multiple_of(2) {
            world.cut(&[1], false, true);
            other.put("service", "moved").await.map_err(text)?;
            sleep(Duration::from_secs(1)).await;
        } else {
            // The delete is under way when the value ends.
            sleep(LIFETIME - DELAY / 3).await;
            world.set_links_to(2, Some(&Link::distant(2 * DELAY, 0.0, 100)));
        }
        let deleted = first.delete("service").await.map_err(text)?;
        changes.next().await.transpose().map_err(text)?;
        let cursor = changes.cursor().ok_or("the watcher has no cursor")?;
        drop(changes);

        sleep(2 * LIFETIME).await;
        world.heal().await?;
        until(async || {
            let statuses = world.statuses().await;
            let mut replicas = statuses.values().flatten().filter_map(|status| status.eventual.as_ref());
            check(replicas.all(|replica| replica.counters.forgotten > 0), "the tombstone stays")
        })
        .await?;

        for change in changes_after(&other, &cursor).await.map_err(text)? {
            check(change.stamp >= deleted, &format!("a key has gone back from {deleted}: {change:?}"))?;
        }
        world.stop();
        Ok(())
    })
}

/// Returns the changes that a watch after a cursor reports, until it is silent.
async fn changes_after(namespace: &Namespace, cursor: &WatchCursor) -> Result<Vec<KeyChange>, ClientError> {
    let mut watch = namespace.watch(KeyRange::all()).after(cursor.clone()).start().await?;
    let mut changes = Vec::new();
    while let Ok(Some(event)) = timeout(Duration::from_secs(1), watch.next()).await {
        if let Event::Changed(change) = event? {
            changes.push(change);
        }
    }
    Ok(changes)
}
