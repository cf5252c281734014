//! Runs in which an earlier cluster wakes up beside the one into which its snapshot was restored.

use std::time::Duration;

use duet_client::{ClientError, KeyRange, NewNamespace};
use duet_proto::{Error, Mode, NodeId, Query, Role};
use duet_routing::Routed;
use tokio::time::{sleep, timeout};

use super::{Bug, Finding, Plan, RECOVERY, World, duet, placement::check, simulate, text, until};

/// Loses all nodes, founds a cluster on machine 1, and wakes the two others. With odd seeds, the earlier cluster has
/// declared node 1 lost.
///
/// # Errors
/// If one cluster changes the other, or a watcher of the earlier one continues in the new one.
pub fn run_earlier_cluster(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let mode = [Mode::Strong, Mode::Eventual][seed as usize / 2 % 2];
        let (old, orders) = world.create("orders", NewNamespace { mode, ..NewNamespace::strong() }).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let file = folder.path().join("file");
        orders.put("saved", "v").await.map_err(text)?;
        until(async || duet(&old, &["snapshot", "save"], &file, None).await).await?;

        // A watcher knows a write that the snapshot lacks.
        orders.put("lost", "v").await.map_err(text)?;
        let cursor = orders.watch(KeyRange::all()).start().await.map_err(text)?.cursor().ok_or("no cursor")?;
        world.crash(1);
        if seed % 2 == 1 {
            duet(&old, &["recover", "--yes", "--lost"], "1", None).await?;
        }
        world.crash(2);
        world.crash(3);

        world.found_again(1).await?;
        let new = world.client(2, Role::Admin).await?;
        duet(&new, &["snapshot", "restore"], &file, None).await?;
        let orders = new.namespace("orders").map_err(text)?;
        orders.put("new", "v").await.map_err(text)?;

        world.boot(2).await?;
        world.boot(3).await?;
        sleep(Duration::from_secs(10)).await;
        for (id, machine) in &world.machines {
            let node = machine.node.as_ref().ok_or("a node is down")?;
            let connected = node.status().await.connected;
            let is_apart = if *id == 1 { connected.is_empty() } else { !connected.contains(&NodeId(1)) };
            let health = node.healthy();
            check(
                is_apart && health.is_ok(),
                &format!("two clusters meet: node {id} has {connected:?}, {health:?}"),
            )?;
        }
        for (key, exists) in [("saved", true), ("lost", false), ("new", true)] {
            check(orders.get(key).await.map_err(text)?.is_some() == exists, &format!("{key} is wrong"))?;
        }

        // A client that has reached both clusters stays with the later one.
        let follows = async || {
            drop(old.routing().ask(NodeId(1), Query::Topology.into()).await);
            let nodes = old.topology().await.map_err(text)?.nodes.len();
            let found = old.namespace("orders").map_err(text)?.get("new").await.map_err(text)?;
            check(nodes == 1 && found.is_some(), "a client stays with the earlier cluster")
        };
        if seed.is_multiple_of(2) {
            until(follows).await?;
        }

        let resumed = async { orders.watch(KeyRange::all()).after(cursor).start().await?.next().await.transpose() };
        let event = timeout(RECOVERY, resumed).await;
        let reads_again = matches!(event, Ok(Err(ClientError::Cluster(Error::Compacted { .. }))));
        world.stop();
        check(reads_again, &format!("a watcher continues in another history: {event:?}"))
    })
}
