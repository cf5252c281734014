//! A run in which a node is started from a copy of its disk, beside the original.

use std::{collections::BTreeSet, time::Duration};

use duet_client::{Namespace, NewNamespace};
use duet_proto::Mode;
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate};

const ORIGINAL: u32 = 3;
const COPY: u32 = 9;
/// The time for which both processes may run.
const NOTICE: Duration = Duration::from_secs(10);

/// Copies the disk of a node while clients write, and starts a second machine with it. One of the
/// two must end, and say why. In the end, every member must have all acknowledged writes.
///
/// # Errors
/// If both continue to run, or a write is missing.
pub fn run_copied(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::scripted(seed);
        let mut world = World::start(&plan, planted).await?;
        let (_, carts) = world.create("carts", NewNamespace::eventual()).await?;
        let mut written = 0;
        write_for(&carts, Duration::from_secs(1), &mut written).await?;
        world.copy(ORIGINAL, COPY).await?;
        write_for(&carts, NOTICE, &mut written).await?;
        let ended = [ORIGINAL, COPY].map(|id| world.failure(id));
        let loser = match &ended {
            [Some(why), None] if why.contains("copy of its disk") => ORIGINAL,
            [None, Some(why)] if why.contains("copy of its disk") => COPY,
            _ => return Err(format!("one of two nodes with the same identity has to end: {ended:?}")),
        };
        world.remove(loser);
        write_for(&carts, Duration::from_secs(1), &mut written).await?;
        agree(&world, written).await?;
        world.stop();
        Ok(())
    })
}

/// Writes one new key after the other. Some member must accept each write.
async fn write_for(namespace: &Namespace, time: Duration, written: &mut u64) -> Result<(), String> {
    let until = Instant::now() + time;
    while Instant::now() < until {
        *written += 1;
        let put = namespace.repeatable(true).put(format!("k{written}"), "v").await;
        put.map_err(|error| format!("put {written}: {error}"))?;
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Waits until every member has all keys.
async fn agree(world: &World, keys: u64) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        let statuses = world.statuses().await;
        let replicas = statuses.values().flatten().filter(|status| status.mode == Mode::Eventual);
        let held: Vec<_> = replicas.map(|status| (status.keys, status.digest)).collect();
        let digests: BTreeSet<_> = held.iter().map(|(_, digest)| digest.to_string()).collect();
        if held.len() == 3 && digests.len() == 1 && held.iter().all(|(held, _)| *held == keys) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("{keys} keys were written, but the members have {held:?}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
