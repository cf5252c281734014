//! The figures of watches and of history.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use duet_client::{Changes, Client, Event, KeyRange, Namespace, NewNamespace, Retention};
use duet_kit::{Cluster, PATIENCE};
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{NAMESPACE, WATCH, all, key, open, processor_time, value};
use crate::comparison::median;

/// The numbers of watchers. Each watches a prefix of its own.
const WATCHERS: [usize; 3] = [1, 100, 10_000];
/// The number of writes in flight.
const WINDOW: usize = 16;
/// The duration of the writes.
const TIME: Duration = Duration::from_secs(5);
/// The number of measurements with and without a history, in turns.
const ROUNDS: usize = 4;

async fn watch(namespace: &Namespace, watcher: usize) -> Result<Changes> {
    Ok(namespace.watch(KeyRange::prefix(format!("{watcher}/"))).start().await?)
}

/// Starts watchers, as soon as the cluster has the feature level for them.
async fn watchers(namespace: &Namespace, count: usize) -> Result<Vec<Changes>> {
    let until = Instant::now() + PATIENCE;
    while let Err(error) = watch(namespace, 0).await {
        ensure!(Instant::now() < until, "no watches: {error}");
        sleep(Duration::from_millis(50)).await;
    }
    stream::iter(0..count).map(|watcher| watch(namespace, watcher)).buffer_unordered(64).try_collect().await
}

fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    times.get(times.len() * percent / 100).map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}

/// Measures the time until a watcher has the event of a write. The load writes to the keys of
/// random watchers.
pub(super) async fn events() -> Result<String> {
    let mut told = Vec::new();
    for count in WATCHERS {
        let (_cluster, _client, namespace) = open(3).await?;
        let (tell, mut arrived) = mpsc::unbounded_channel();
        let mut tasks = Vec::new();
        for mut changes in watchers(&namespace, count).await? {
            let tell = tell.clone();
            tasks.push(tokio::spawn(async move {
                while let Some(Ok(event)) = changes.next().await {
                    if let Event::Changed(change) = event
                        && tell.send((change.key, Instant::now())).is_err()
                    {
                        return;
                    }
                }
            }));
        }
        let began = Instant::now();
        let write = |n: usize| {
            let (namespace, key) = (namespace.clone(), format!("{}/{n}", n.wrapping_mul(7919) % count));
            async move {
                let begun = Instant::now();
                namespace.put(key.clone(), value(n as u64)).await?;
                anyhow::Ok((key, begun, begun.elapsed()))
            }
        };
        let writes = stream::iter(0..).take_while(|_| std::future::ready(began.elapsed() < TIME));
        let writes: Vec<_> = writes.map(write).buffer_unordered(WINDOW).try_collect().await?;
        let seconds = began.elapsed().as_secs_f64();
        let begun: std::collections::HashMap<_, _> =
            writes.iter().map(|(key, begun, _)| (key.as_bytes(), *begun)).collect();
        let mut events = Vec::new();
        while events.len() < writes.len() {
            let (key, at) = timeout(PATIENCE, arrived.recv()).await?.context("the watchers have ended")?;
            events.push(at - *begun.get(&key[..]).context("the event belongs to no write")?);
        }
        let mut acknowledged: Vec<_> = writes.iter().map(|(.., took)| *took).collect();
        told.push(format!(
            "{count}: {:.0}/s, p99 {:.1} ms (write {:.1} ms)",
            writes.len() as f64 / seconds,
            percentile(&mut events, 99),
            percentile(&mut acknowledged, 99)
        ));
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
    }
    Ok(told.join("; "))
}

/// Measures the processor time of each node while many watchers wait.
pub(super) async fn idle() -> Result<String> {
    let (mut cluster, _client, namespace) = open(3).await?;
    let watchers = watchers(&namespace, WATCHERS[2]).await?;
    let tasks = watchers.into_iter().map(|mut changes| tokio::spawn(async move { changes.next().await.is_some() }));
    let tasks: Vec<_> = tasks.collect();
    sleep(WATCH / 3).await;
    let before = all(&mut cluster, processor_time)?;
    sleep(WATCH).await;
    let after = all(&mut cluster, processor_time)?;
    ensure!(!tasks.iter().any(tokio::task::JoinHandle::is_finished), "a watch has ended");
    let share = |(before, after): (&f64, &f64)| format!("{:.1} %", (after - before) / WATCH.as_secs_f64() * 100.0);
    tasks.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(before.iter().zip(&after).map(share).collect::<Vec<_>>().join(", "))
}

/// Measures the throughput of writes with a history, compared with the same load without one.
pub(super) async fn history() -> Result<String> {
    let (cluster, client, plain) = open(3).await?;
    watchers(&plain, 1).await?;
    let kept = with_history(&client).await?;
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let (without, with) = (throughput(&plain).await?, throughput(&kept).await?);
        ratios.push(with / without);
    }
    drop::<Cluster>(cluster);
    ratios.sort_by(f64::total_cmp);
    Ok(format!("{:.2} × (of {ROUNDS}: {ratios:.2?})", median(&ratios).unwrap_or_default()))
}

async fn with_history(client: &Client) -> Result<Namespace> {
    let (admin, name) = (client.admin().timeout(PATIENCE), format!("{NAMESPACE}-kept"));
    admin.create_namespace(&name, NewNamespace::strong()).await?;
    admin.set_history(&name, Some(Retention::Revisions(100_000))).await?;
    let namespace = client.namespace(&name)?.timeout(PATIENCE);
    let until = Instant::now() + PATIENCE;
    while namespace.at(namespace.revision().await?).get("-").await.is_err() {
        ensure!(Instant::now() < until, "the history does not begin");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(namespace)
}

async fn throughput(namespace: &Namespace) -> Result<f64> {
    let began = Instant::now();
    let writer = |writer: u64| async move {
        let mut written = 0u64;
        while began.elapsed() < TIME {
            namespace.put(key(writer * 1000 + written % 1000), value(written)).await?;
            written += 1;
        }
        anyhow::Ok(written)
    };
    let written: u64 = try_join_all((0..128).map(writer)).await?.into_iter().sum();
    Ok(written as f64 / began.elapsed().as_secs_f64())
}
