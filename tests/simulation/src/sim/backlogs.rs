//! Runs in which the compaction of one node is behind, while another node takes many writes.

use std::{convert::Infallible, time::Duration};

use duet_client::{Namespace, NewNamespace};
use duet_proto::{LeaseId, Mode, NodeId};
use duet_store::Store;
use futures::{FutureExt, future::try_join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    Bug, Finding, RECOVERY,
    placement::{Run, check, check_mode},
    simulate, text, until,
    ways::{Call, Reply, Route, Way, Ways},
};

/// The bytes per second that the slow store asks for.
const RATE: u64 = 256 << 10;
/// One message may pass in each second, and it can have this size.
const TOLERATED_RATE: f64 = (1 << 20) as f64;
const VALUE_BYTES: usize = 32 << 10;
const WRITERS: usize = 4;
/// Half of the time that the slow store needs for one value of each writer.
const LONGEST_RENEWAL: Duration = Duration::from_millis(250);

/// The role of the node with the slow store.
#[derive(Clone, Copy, PartialEq)]
enum Slow {
    EventualReplica,
    Follower,
    Leader,
    /// The lease is renewed through it.
    FollowerWithWriter,
    /// The other follower has crashed.
    FollowerInQuorum,
}

const ROLES: [Slow; 5] =
    [Slow::EventualReplica, Slow::Follower, Slow::Leader, Slow::FollowerWithWriter, Slow::FollowerInQuorum];

/// Writes faster than one store can follow, beside the renewals of a lease, and then switches the mode.
///
/// # Errors
/// If the store gets too much, a client waits without need, or a write is lost.
pub fn run_backlog(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let role = ROLES[seed as usize % ROLES.len()];
        let is_eventual = role == Slow::EventualReplica;
        let mode = if is_eventual { Mode::Eventual } else { Mode::Strong };
        let mut run = Run::start(seed, 3, "", planted).await?;
        // Lost packets would limit the rate.
        run.world.keep_packets_in_order();
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("busy", NewNamespace { mode, ..NewNamespace::strong() }).await?;
        sleep(Duration::from_secs(1)).await;
        let leader = run.world.look().await?.last().map_or(1, |(_, node)| *node);
        run.create("quiet", NewNamespace::strong()).await?;
        let follower = 1 + leader % 3;
        let (slow, fast) = if role == Slow::Leader { (leader, follower) } else { (follower, leader) };
        let busy = run.client.namespace("busy").map_err(text)?.session(false);
        let quiet = run.client.namespace("quiet").map_err(text)?;

        let writer = busy.on(NodeId(fast));
        let usual = write_keys(&writer, "before").await?;

        let ways = Ways::open(&mut run.world, 2, "busy").await?;
        let third = 1 + follower % 3;
        if role == Slow::FollowerInQuorum {
            run.world.crash(third);
        }
        // The follower forgets that it may have taken the first write.
        sleep(Duration::from_secs(if role == Slow::Follower { 60 } else { 5 })).await;

        let disk = run.world.machines[&slow].disk.clone();
        disk.set_write_rate(Some(RATE));
        let before = disk.stats().written_bytes;
        let began = Instant::now() + Duration::from_secs(2);
        let holder = if role == Slow::FollowerWithWriter { slow } else { fast };
        let keys = tokio::select! {
            biased;
            Err(violation) = keep_lease(&ways, holder), if !is_eventual => return Err(violation),
            keys = sleep_until(began).then(|()| write_keys(&writer, "during")) => keys?,
        };

        let tolerated = TOLERATED_RATE * began.elapsed().as_secs_f64();
        // A strong write is stored in the log, too.
        let taken = (disk.stats().written_bytes - before) / if is_eventual { 1 } else { 2 };
        check(taken as f64 <= tolerated, &format!("the slow store is flooded with {taken} bytes"))?;
        let is_unhindered = keys >= usual * 3 / 4;
        let is_needed = !matches!(role, Slow::EventualReplica | Slow::Follower);
        check(is_needed || is_unhindered, &format!("one slow replica has allowed only {keys} of {usual} writes"))?;
        if role == Slow::Follower {
            // A holder moves to the follower, which is far behind by now.
            let lease = grant(&ways, fast).await?;
            renew(&ways, slow, lease).await?;
        }
        let serves_busy = matches!(role, Slow::EventualReplica | Slow::FollowerWithWriter);
        for namespace in [&quiet].into_iter().chain(serves_busy.then_some(&busy)) {
            let put = namespace.on(NodeId(slow)).timeout(Duration::from_millis(500)).put("small", "v").await;
            put.map_err(|error| format!("a small write on the slow node: {error}"))?;
        }

        if role == Slow::FollowerInQuorum {
            run.world.boot(third).await?;
        }
        // The switch begins while messages wait for the store.
        let other_mode = if is_eventual { Mode::Strong } else { Mode::Eventual };
        run.admin.timeout(RECOVERY).switch_mode("busy", other_mode, Vec::new()).await.map_err(text)?;
        until(async || check_mode(&run.client, "busy", other_mode).await).await?;
        for key in 0..keys {
            let entry =
                until(async || busy.on(NodeId(slow)).get(format!("during/{key}")).await.map_err(text)).await?;
            check(entry.is_some(), &format!("write {key} is lost"))?;
        }
        run.finish().await
    })
}

/// Writes new keys for three seconds, and returns their number.
async fn write_keys(namespace: &Namespace, folder: &str) -> Result<usize, String> {
    let began = Instant::now();
    let mut pace = tokio::time::interval(Duration::from_millis(60));
    let mut keys = 0;
    while began.elapsed() < Duration::from_secs(3) {
        pace.tick().await;
        let puts = (keys..keys + WRITERS).map(|key| namespace.put(format!("{folder}/{key}"), vec![1; VALUE_BYTES]));
        try_join_all(puts).await.map_err(text)?;
        keys += WRITERS;
    }
    Ok(keys)
}

/// Renews a lease through one machine, until a renewal fails or is late.
async fn keep_lease(ways: &Ways, machine: u32) -> Result<Infallible, String> {
    let lease = grant(ways, machine).await?;
    loop {
        sleep(Duration::from_millis(200)).await;
        renew(ways, machine, lease).await?;
    }
}

async fn grant(ways: &Ways, machine: u32) -> Result<LeaseId, String> {
    Ok(send(ways, machine, Call::Grant(Duration::from_secs(5))).await?.lease)
}

async fn renew(ways: &Ways, machine: u32, lease: LeaseId) -> Result<Reply, String> {
    let renewal = timeout(LONGEST_RENEWAL, send(ways, machine, Call::Renew(lease))).await;
    renewal.map_err(|_| "a renewal waits behind other writes")?
}

async fn send(ways: &Ways, machine: u32, call: Call) -> Result<Reply, String> {
    ways.send(&Route::new(Way::Etcd, machine), call).await.map_err(|failure| failure.text)
}
