//! Runs in which a disk hangs, or a namespace stores more than its present values.

use std::time::Duration;

use duet_client::{ClientError, Error, NewNamespace, Quota, QuotaLimit, Retention};
use duet_proto::{Mode, NodeId, Role};
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan, World,
    placement::{Run, check},
    simulate, text, until,
};

/// Lets the disk of one member hang, in either mode.
///
/// # Errors
/// If the node looks healthy, or a write of a new client fails.
pub fn run_sick_disk(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        // The status would report lost packets.
        world.keep_packets_in_order();
        let (mode, sick) = ([Mode::Eventual, Mode::Strong][seed as usize % 2], 1 + (seed % 3) as u32);
        let (client, namespace) = world.create("orders", NewNamespace { mode, ..NewNamespace::strong() }).await?;
        until(async || namespace.on(NodeId(sick)).put("first", "1").await.map_err(text)).await?;
        world.set_sync(sick, Some(Duration::from_secs(30)));
        // This write finds out.
        drop(namespace.put("second", "1").await);
        let node = world.machines[&sick].node.clone().ok_or("the node has ended")?;
        until(async || node.ready().err().ok_or("the sick node stays ready".into())).await?;

        // The sick node is hardly behind yet, so only its problem shows that no other node may stop.
        let other = NodeId(1 + sick % 3);
        let verdict = duet_report::collect::stoppable(&client, other).await.map_err(text)?.render();
        if !verdict.contains(&format!("node {sick}: the disk has not completed a write")) {
            return Err(format!("beside a sick disk: {verdict}"));
        }

        for number in 2..14 {
            let namespace = world.client(number, Role::Client).await?.namespace("orders").map_err(text)?;
            namespace.put(number.to_string(), "1").await.map_err(|error| format!("beside a sick disk: {error}"))?;
        }
        let problems =
            async || Ok::<_, String>(duet_report::collect::settled(&client).await.map_err(text)?.problems.join("\n"));
        let told = problems().await?;
        for part in ["the disk has not completed a write", "it is far behind"] {
            if !told.contains(&format!("node {sick}: {part}")) || node.host().sickness().is_none() {
                return Err(format!("the status hides that {part}: {told}"));
            }
        }
        world.set_sync(sick, None);
        until(async || problems().await.and_then(|told| if told.is_empty() { node.ready() } else { Err(told) }))
            .await?;
        world.stop();
        Ok(())
    })
}

/// Lets each sync of every node take two to four seconds, and then crashes the leader.
///
/// # Errors
/// If a write fails, the leader changes without need, or no new one is elected.
pub fn run_slow_disks(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("strong", NewNamespace::strong()).await?;
        run.create("eventual", NewNamespace::eventual()).await?;
        let sync = Duration::from_secs(2 + seed % 3);
        let client = run.client.clone();
        let put = async |name: &str| {
            let written = client.namespace(name).map_err(text)?.timeout(7 * sync).put("k", "v").await;
            written.map_err(|error| format!("with slow disks, {name}: {error}"))
        };
        sleep(Duration::from_secs(1)).await;
        let leaders = run.world.look().await?;

        (1..=3).for_each(|node| run.world.set_sync(node, Some(sync)));
        for name in ["strong", "eventual"].repeat(5) {
            put(name).await?;
        }
        check(run.world.look().await? == leaders, "with slow disks, the leader has changed")?;

        let (_, leader) = *leaders.last().ok_or("no leader")?;
        run.world.crash(leader);
        until(async || put("strong").await).await?;
        run.world.heal().await?;
        run.finish().await
    })
}

/// Fills a quota of disk space with the history of one key, and then with tombstones for an absent member.
///
/// # Errors
/// If the quota is passed, or the namespace stays full after the cause has gone.
pub fn run_disk_quota(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    const LIMIT: u64 = 100_000;
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), planted).await?;
        let (client, namespace) = world.create("orders", NewNamespace::strong()).await?;
        let (admin, namespace) = (client.admin(), namespace.on(NodeId(1)));
        admin.set_history("orders", Some(Retention::Millis(3_600_000))).await.map_err(text)?;
        admin.set_disk_quota("orders", Some(LIMIT)).await.map_err(text)?;
        sleep(Duration::from_secs(2)).await;
        let put = async || namespace.put("one", vec![1; 5000]).await.map(drop);
        fills("the history", QuotaLimit::Disk(LIMIT), 18..35, async |_| put().await).await?;
        namespace.delete("one").await.map_err(text)?;

        // The switch ends the history.
        admin.switch_mode("orders", Mode::Eventual, Vec::new()).await.map_err(text)?;
        until(async || put().await.map_err(text)).await?;
        world.crash(3);
        let delete = async |number| namespace.delete(format!("{number:2000}")).await.map(drop);
        fills("tombstones", QuotaLimit::Disk(LIMIT), 20..300, delete).await?;
        world.boot(3).await?;
        until(async || put().await.map_err(text)).await?;
        world.stop();
        Ok(())
    })
}

/// Lets counters end in an eventual namespace with a quota of keys, while a member is away.
///
/// # Errors
/// If the ended counters fill the quota, or live ones do not.
pub fn run_hidden_rows(seed: u64) -> Result<(), Finding> {
    simulate(seed, async {
        let mut world = World::start(&Plan::scripted(seed), None).await?;
        let (client, namespace) = world.create("limits", NewNamespace::eventual()).await?;
        client.admin().set_quota("limits", Quota { keys: Some(20), ..Quota::default() }).await.map_err(text)?;
        world.crash(3);
        let namespace = namespace.on(NodeId(1));
        for round in 0..3 {
            sleep(Duration::from_secs(6)).await;
            let window = Duration::from_secs(3);
            let add = async |user| {
                let key = format!("{round}/{user}");
                namespace.batch().add(key.clone(), 1).expire_once(key, window).run().await.map(drop)
            };
            // Each has a row for its sum, and one for its lifetime.
            fills("counters", QuotaLimit::Keys(20), 10..11, add).await?;
        }
        world.stop();
        Ok(())
    })
}

/// Writes until a quota refuses that. The number of accepted writes must be in a range.
async fn fills(
    what: &str,
    limit: QuotaLimit,
    expected: std::ops::Range<u32>,
    write: impl AsyncFn(u32) -> Result<(), ClientError>,
) -> Result<(), String> {
    for number in 0..expected.end {
        match write(number).await {
            Ok(()) => {}
            Err(ClientError::Cluster(Error::QuotaExceeded { quota, .. }))
                if quota == limit && number >= expected.start =>
            {
                return Ok(());
            }
            Err(error) => return Err(format!("{what}, write {number}: {error}")),
        }
    }
    Err(format!("no quota limits {what}"))
}
