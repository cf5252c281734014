//! Runs with nodes on three continents, and without any setting for that. All times are simulated.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use duet_client::{Client, Error, KeyRange, Namespace, NewNamespace};
use duet_proto::{Mode, NamespaceName, NodeId, Phase, Role};
use duet_transport::sim::Link;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate, text, until};

const FAR: Duration = Duration::from_millis(300);

/// Starts a cluster over such links, with one namespace.
async fn start(
    seed: u64,
    planted: Option<Bug>,
    link: Link,
    new: NewNamespace,
) -> Result<(World, Client, Namespace), String> {
    let plan =
        Plan { duplicate_permille: 0, reorder_permille: 0, sync: Duration::from_millis(1), ..Plan::scripted(seed) };
    let mut world = World::start(&plan, planted).await?;
    world.net.set_default(World::ORDERED_LINK);
    world.set_links(&link);
    let (client, namespace) = world.create("first", new).await?;
    until(async || namespace.put("key", "value").await.map_err(text)).await?;
    Ok((world, client, namespace))
}

async fn terms(world: &World) -> BTreeMap<NamespaceName, u64> {
    let mut all =
        Vec::from_iter(world.statuses().await.into_values().flatten().map(|replica| (replica.name, replica.term)));
    all.sort();
    all.into_iter().collect()
}

/// Offers one namespace far more than links of 10 Mbit/s with 1 % loss deliver, beside a quiet one. Returns the kilobytes
/// that were written.
///
/// # Errors
/// If a leader is deposed, a write has an unknown outcome, or a write of the quiet namespace fails.
pub fn run_slow_links(seed: u64, planted: Option<Bug>) -> Result<usize, Finding> {
    simulate(seed, async {
        let (mut world, client, busy) =
            start(seed, planted, Link::distant(FAR, 0.01, 10), NewNamespace::strong()).await?;
        client.admin().timeout(RECOVERY).create_namespace("quiet", NewNamespace::strong()).await.map_err(text)?;
        let quiet = world.client(2, Role::Client).await?.namespace("quiet").map_err(text)?;
        until(async || quiet.put("key", "value").await.map_err(text)).await?;
        let before = terms(&world).await;
        let large = busy.clone().timeout(RECOVERY).put("large", vec![1; 1_500_000]).await;
        let (busy, end) = (busy.timeout(Duration::from_secs(5)), Instant::now() + Duration::from_secs(12));
        let flood = async |number: u32| {
            let mut kilobytes = 0;
            while Instant::now() < end {
                match busy.put(number.to_string(), vec![1; 100_000]).await {
                    Ok(_) => kilobytes += 100,
                    Err(error) if matches!(error.cluster(), Some(Error::Overloaded { .. })) => {}
                    Err(error) => return Err(format!("a write beyond the link was not refused: {error}")),
                }
            }
            Ok(kilobytes)
        };
        let beside = async {
            while Instant::now() < end {
                quiet.put("key", "value").await.map_err(|error| format!("the quiet namespace suffers: {error}"))?;
            }
            Ok(())
        };
        let load = futures::try_join!(try_join_all((0..80).map(flood)), beside);
        let after = terms(&world).await;
        world.stop();
        if after != before {
            return Err(format!("the load has deposed leaders: the terms were {before:?}, and are {after:?}"));
        }
        large.map_err(text)?;
        Ok(load?.0.into_iter().sum())
    })
}

/// Switches a namespace to strong while a client writes at each member. Returns the longest time for which a write was
/// stopped, beyond the two round trips of a strong write at a follower.
///
/// # Errors
/// If that exceeds six round trips, or a write is lost.
pub fn run_distant_switch(seed: u64) -> Result<Duration, Finding> {
    simulate(seed, async {
        let (mut world, client, all) =
            start(seed, None, Link::distant(FAR, 0.0, 10), NewNamespace::eventual()).await?;
        let mut sites = Vec::new();
        for node in 1..=3 {
            let namespace = world.client(1 + node, Role::Client).await?.namespace("first").map_err(text)?;
            sites.push(namespace.on(NodeId(node)).timeout(RECOVERY));
        }
        let (switched, longest, keys) = (Cell::new(false), Cell::new(Duration::ZERO), Cell::new(1));
        let write = async |site: &Namespace| {
            while !switched.get() {
                let began = Instant::now();
                site.put(keys.replace(keys.get() + 1).to_string(), "value").await.map_err(text)?;
                longest.set(longest.get().max(began.elapsed()));
                sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        };
        let switch = async {
            sleep(Duration::from_secs(2)).await;
            client.admin().switch_mode("first", Mode::Strong, Vec::new()).await.map_err(text)?;
            until(async || {
                let info = client.admin().namespace("first").await.map_err(text)?;
                (info.mode == Mode::Strong)
                    .then(|| switched.set(true))
                    .ok_or(format!("the switch does not end: {info:?}"))
            })
            .await
        };
        futures::try_join!(try_join_all(sites.iter().map(write)), switch)?;
        let found = all.delete_range(KeyRange::all()).await.map_err(text)?;
        world.stop();
        match longest.get().saturating_sub(2 * FAR) {
            _ if found != keys.get() => Err(format!("{found} of {} keys are left", keys.get())),
            stopped if stopped > 6 * FAR => Err(format!("writes were stopped for {stopped:?}")),
            stopped => Ok(stopped),
        }
    })
}

/// Gives a namespace of 30 MB a new member, over 80 ms and 1 % loss. Returns the kilobytes per second.
///
/// # Errors
/// If the member does not get the data.
pub fn run_distant_copy(seed: u64, mode: Mode) -> Result<usize, Finding> {
    const VALUES: u64 = 500;
    simulate(seed, async {
        let new = NewNamespace { mode, members: vec![NodeId(1)], ..NewNamespace::strong() };
        let (mut world, client, namespace) =
            start(seed, None, Link::distant(Duration::from_millis(80), 0.01, 100), new).await?;
        for number in 0..VALUES {
            namespace.put(number.to_string(), vec![1; 60_000]).await.map_err(text)?;
        }
        let began = Instant::now();
        client.admin().set_members("first", vec![NodeId(1), NodeId(2)]).await.map_err(text)?;
        until(async || {
            let replicas = world.statuses().await.remove(&NodeId(2)).unwrap_or_default();
            let is_whole =
                replicas.iter().any(|replica| replica.keys == VALUES + 1 && replica.phase == Phase::Stable);
            is_whole.then_some(()).ok_or(format!("the copy does not end: {replicas:?}"))
        })
        .await?;
        world.stop();
        Ok((VALUES as f64 * 60.0 / began.elapsed().as_secs_f64()) as usize)
    })
}
