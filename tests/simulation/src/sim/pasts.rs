//! Machines with a past meet their cluster: a clone, a founder from its time alone, and a removed node.

use std::time::Duration;

use duet_client::NewNamespace;
use duet_proto::NodeId;
use tokio::time::sleep;

use super::{
    Bug, Finding,
    placement::{Run, at_rest, check, voters},
    simulate, text, until,
};

const CLONE: u32 = 9;
const NOTICE: Duration = Duration::from_secs(5);

/// Runs one seed.
///
/// # Errors
/// If such a machine keeps running, or acknowledges a write that the cluster could have refused.
pub fn run_pasts(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 1, "", planted).await?;
        run.create("orders", NewNamespace::strong()).await?;
        run.create("carts", NewNamespace::eventual()).await?;
        let carts = run.client.namespace("carts").map_err(text)?;
        sleep(NOTICE).await;

        // The clone of the only node has an address of its own, and no peer that could refuse it.
        run.world.copy(1, CLONE).await?;
        check(run.world.failure(CLONE).is_some(), "a clone serves beside its original")?;
        run.world.remove(CLONE);
        let alone = run.world.copy_disk(1).ok_or("the founder has no disk")?;

        for machine in 2..=4 {
            run.grow(machine).await?;
        }
        at_rest(&run.admin, |balance| voters(balance).len() >= 3 && balance.nodes.len() == 4).await?;

        // Node 4 is removed while it is off. Its disk has a replica.
        let set = async |nodes: [u32; 3]| {
            until(async || run.admin.set_members("carts", nodes.map(NodeId).into()).await.map_err(text)).await?;
            at_rest(&run.admin, |_| true).await
        };
        set([1, 2, 4]).await?;
        run.world.crash(4);
        until(async || run.admin.drain_node(NodeId(4), true).await.map_err(text)).await?;
        until(async || {
            drop(run.admin.set_members("carts", [1, 2, 3].map(NodeId).into()).await);
            drop(run.admin.forget("carts", NodeId(4)).await);
            run.admin.remove_node(NodeId(4)).await.map_err(text)
        })
        .await?;
        run.world.boot(4).await?;
        sleep(Duration::from_millis(900)).await;
        check(run.world.failure(4).is_some(), "a removed node outlives its first greeting")?;
        run.world.remove(4);

        // The founder returns to its time alone. In every other seed, no node remembers the position of its disk.
        let all_stop = seed.is_multiple_of(2);
        (1..=if all_stop { 3 } else { 1 }).for_each(|node| _ = run.world.crash(node));
        run.world.replace_disk(1, alone);
        run.world.boot(1).await?;
        if all_stop {
            for _ in 0..2 {
                sleep(NOTICE).await;
                run.world.crash(1);
                run.world.boot(1).await?;
            }
            run.world.boot(2).await?;
            run.world.boot(3).await?;
            sleep(NOTICE).await;
        }
        check(run.world.failure(1).is_some(), "a founder serves from its time alone")?;

        run.world.remove(1);
        until(async || carts.put("last", "v").await.map_err(text)).await?;
        run.reads("orders", "first").await?;
        run.world.stop();
        Ok(())
    })
}
