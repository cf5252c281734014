//! Runs in which the disk of a node goes back in time, as when a virtual machine is restored from a
//! snapshot.

use std::time::Duration;

use duet_client::{Namespace, NewNamespace};
use duet_proto::{Mode, NodeId, Role};
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, World, simulate, text, until};

/// The time in which a node with such a disk must end.
const NOTICE: Duration = Duration::from_secs(10);
/// The time in which members exchange all missing writes.
const EXCHANGE: Duration = Duration::from_secs(60);
/// The time for which a client repeats a request while nodes start and elect leaders.
const PATIENCE: Duration = Duration::from_secs(20);

/// Copies the disk of a running node. Later it kills the node and starts it from the copy. The node
/// must end, and no acknowledged write may be lost.
///
/// In strong mode, the third node lacks the writes after the copy, and the leader is down when the
/// node returns. Without the refusal, the two would be a majority without these writes.
///
/// # Errors
/// If a write is lost, or the node continues to run.
pub fn run_restored(seed: u64, mode: Mode, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let namespace = match mode {
            Mode::Strong => NewNamespace::strong(),
            Mode::Eventual => NewNamespace { copies: 2, ..NewNamespace::eventual() },
        };
        let (_, carts) = world.create("carts", namespace).await?;
        let mut written = 0;
        write(&carts, 20 + seed % 7, &mut written).await?;

        let leader = world.look().await?.last().map_or(1, |(_, leader)| *leader);
        let (restored, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let copy = world.copy_disk(restored).ok_or("the node has no disk")?;
        if mode == Mode::Strong {
            world.cut_link(leader, third, true);
        }
        write(&carts, 50, &mut written).await?;
        // In this time, the peers learn the new position of the disk.
        sleep(Duration::from_secs(1)).await;
        world.crash(restored);
        if mode == Mode::Strong {
            world.crash(leader);
            world.cut_link(leader, third, false);
        }
        world.replace_disk(restored, copy);
        world.boot(restored).await?;
        sleep(NOTICE).await;
        let ended = world.failure(restored);
        if mode == Mode::Strong {
            world.boot(leader).await?;
        }
        if let Some(why) = &ended {
            if !why.contains("had stored before") {
                return Err(format!("node {restored} has ended for another reason: {why}"));
            }
            world.remove(restored);
        }
        for key in 1..=written {
            let deadline = Instant::now() + PATIENCE;
            let found = loop {
                match carts.get(format!("k{key}")).await {
                    Ok(found) => break found,
                    Err(error) if Instant::now() >= deadline => return Err(format!("get {key}: {error}")),
                    Err(_) => sleep(Duration::from_millis(100)).await,
                }
            };
            if found.is_none() {
                return Err(format!("acknowledged write {key} of {written} is lost"));
            }
        }
        if ended.is_none() && mode == Mode::Eventual {
            sleep(EXCHANGE).await;
            let statuses = world.statuses().await;
            let replica = statuses.get(&NodeId(restored)).into_iter().flatten().find(|status| status.mode == mode);
            let keys = replica.map_or(0, |replica| replica.keys);
            if keys < written {
                return Err(format!("node {restored} has {keys} of {written} keys, and gets no others"));
            }
        }
        if ended.is_none() {
            return Err(format!("node {restored} runs, although its disk has gone back in time"));
        }
        world.stop();
        Ok(())
    })
}

/// Stops all nodes, and starts one of them from a copy of its disk that lacks a start and an addition. It takes another
/// addition before it meets the others, which no longer know the position of its disk.
///
/// # Errors
/// If its older sum spreads, or the node continues to run.
pub fn run_restored_alone(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (_, shop) = world.create("shop", NewNamespace::eventual()).await?;
        let restored = 1 + (seed % 3) as u32;
        let (there, others) = (shop.on(NodeId(restored)), (1..=3).filter(|node| *node != restored));
        let add = async |amount| {
            until(async || there.counter("n").get().await.map_err(text)).await?;
            // Reads need no time of the cluster, and a write whose outcome is unknown cannot be repeated.
            until(async || there.put("ready", "").await.map_err(text)).await?;
            there.counter("n").add(amount).await.map_err(text)?;
            sleep(NOTICE).await;
            Ok::<_, String>(())
        };
        add(10).await?;
        world.crash(restored);
        let copy = world.copy_disk(restored).ok_or("the node has no disk")?;
        world.boot(restored).await?;
        add(1000).await?;
        (1..=3).for_each(|node| _ = world.crash(node));
        world.replace_disk(restored, copy);
        world.cut(&[restored], false, true);
        for node in 1..=3 {
            world.boot(node).await?;
        }
        let alone = world.client(2, Role::Client).await?.namespace("shop").map_err(text)?.on(NodeId(restored));
        // Its time continues from the old disk. It must pass that of the lost addition, so that the old sum would win.
        sleep(NOTICE).await;
        until(async || alone.counter("n").add(1).await.map_err(text)).await?;

        // With a slow disk, the node learns from the catalog only late that it must end. Until then, the others must refuse it.
        world.set_sync(restored, Some(Duration::from_millis(500)));
        world.cut(&[restored], false, false);
        sleep(EXCHANGE).await;
        for node in others {
            let sum = until(async || shop.on(NodeId(node)).counter("n").get().await.map_err(text)).await?;
            if sum != Some(1010) {
                return Err(format!("the counter was 1010, and is {sum:?} on node {node}"));
            }
        }
        world.failure(restored).ok_or("the node runs, although its disk has gone back in time")?;
        world.stop();
        Ok(())
    })
}

/// Stops all nodes, and starts one or two of them from copies of their running disks. They lack writes, but no start.
/// Two such nodes run on as a majority, and restart a few times, before the third one returns.
///
/// # Errors
/// If the two histories meet in one cluster, or the larger side ends.
pub fn run_restored_while_off(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (_, carts) = world.create("carts", NewNamespace::strong()).await?;
        let mut written = 0;
        write(&carts, 20, &mut written).await?;

        let restored = if seed.is_multiple_of(2) { &[2, 3][..] } else { &[3] };
        let copies = Vec::from_iter(restored.iter().map(|node| world.copy_disk(*node)));
        // The power fails in the middle of a series of writes, or a second after a single one.
        if seed % 4 < 2 {
            write(&carts, 50, &mut written).await?;
        } else {
            write(&carts, 1, &mut written).await?;
            sleep(Duration::from_secs(1)).await;
        }
        (1..=3).for_each(|node| _ = world.crash(node));
        for (node, copy) in restored.iter().zip(copies) {
            world.replace_disk(*node, copy.ok_or("the node has no disk")?);
        }

        let outvoted = if restored.len() == 2 { 1 } else { 3 };
        for _ in 0..=seed / 2 % 3 {
            for node in (1..=3).filter(|node| *node != outvoted) {
                world.crash(node);
                world.boot(node).await?;
            }
            write(&carts, 100, &mut written).await?;
        }
        world.boot(outvoted).await?;
        sleep(NOTICE).await;

        let ended = Vec::from_iter((1..=3).filter(|node| world.failure(*node).is_some()));
        if ended != [outvoted] {
            return Err(format!(
                "the disks of {restored:?} have gone back in time, and the nodes {ended:?} have ended"
            ));
        }
        world.stop();
        Ok(())
    })
}

/// Writes new keys, one after the other.
async fn write(namespace: &Namespace, count: u64, written: &mut u64) -> Result<(), String> {
    for _ in 0..count {
        let (key, deadline) = (format!("k{}", *written + 1), Instant::now() + PATIENCE);
        while let Err(error) = namespace.repeatable(true).put(key.clone(), "v").await {
            if Instant::now() >= deadline {
                return Err(format!("put {key}: {error}"));
            }
        }
        *written += 1;
    }
    Ok(())
}
