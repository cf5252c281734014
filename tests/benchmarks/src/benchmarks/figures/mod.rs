//! `make bench NAME=figures`: measures the claims of `specs/performance.md` about failovers, restarts, idle
//! load and watches, on real clusters on this machine.
//!
//! `make bench NAME=figures ONLY="failover …"` measures some of them. `failover`, `catch-up`,
//! `restart`, `idle`, `timestamps`, `watches`, `waiting`, `history`, `memory` and `deferred` use strong
//! namespaces, and `visible`, `heal` and `differing` eventual ones. The clients share the machine
//! with the nodes. No result makes the program fail.
//!
//! `strong-replica`, `eventual-replica`, `disk-writes` and `steady` use a large namespace with values of 4 KiB.

mod deferred;
mod eventual;
mod large;
mod watches;
mod writers;

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duet_client::{Client, Mode, Namespace, NamespaceStatus, NewNamespace};
use duet_kit::{Cluster, Layout, PATIENCE, converged, leader, retry_until_answered};
use duet_proto::QuorumHealth;
use futures::{StreamExt, TryStreamExt, stream};

/// The namespace of the load.
const NAMESPACE: &str = "figures";
/// The number of killed leaders.
const KILLS: usize = 20;
/// The number of writes that the follower misses.
const MISSED: u64 = 100_000;
/// The number of records of the node that restarts.
const RECORDS: u64 = 1_000_000;
/// The number of idle namespaces.
const IDLE: u32 = 1000;
/// The time for which idle nodes are measured.
const WATCH: Duration = Duration::from_secs(30);
/// The size of a value in bytes.
const VALUE: usize = 100;
/// The measurements: name, description, target.
const FIGURES: [(&str, &str, &str); 17] = [
    ("failover", "leader killed, until the next acknowledged write, 20 times", "p99 at most 2 s"),
    ("catch-up", "a follower that missed 100,000 writes, until it holds all", "5 s"),
    ("restart", "a node with 1 million records, until ready", "5 s"),
    ("idle", "1,000 idle strong namespaces on three nodes, CPU of each node", "under 5 % of a core"),
    ("memory", "resident memory of an idle node, 1 namespace", "at most 100 MiB"),
    ("timestamps", "timestamps a second, 8 clients in batches of 32; CPU of each node", "100,000/s"),
    ("watches", "changes a second with 1, 100 and 10,000 watchers, until the event", "p99 at most twice the write's"),
    ("waiting", "10,000 idle watchers, CPU of each node", "under 5 % of a core"),
    ("history", "writes a second with a history, beside those without", "at least 0.8 ×"),
    ("visible", "an eventual write visible on all members, under 5,000 writes/s", "p99 at most 50 ms"),
    ("heal", "a heal after 100,000 writes on each side, until converged", "5 s"),
    (
        "differing",
        "1 million records, 1,000 differing: bytes exchanged; memory it takes",
        "under 1 MiB; does not grow",
    ),
    (
        "deferred",
        "a deferred put beside an eventual one; 100,000 of them settle over 80 ms",
        "at most 2 ×; 60 s; constant memory; others keep half",
    ),
    (
        "strong-replica",
        "a new strong replica, without load and under 64 writers of 4 KiB",
        "under load at most 3 ×; writers keep half",
    ),
    (
        "eventual-replica",
        "a new eventual replica, without load and under 64 writers of 4 KiB",
        "under load at most 3 ×; writers keep half",
    ),
    ("disk-writes", "bytes written to disk for each byte that a replica stores, 4 KiB", "at most 4"),
    ("steady", "the worst ten seconds of puts of 4 KiB, beside the median", "at least 0.7 ×"),
];

/// The options of the measurements.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only these figures, such as failover or restart
    names: Vec<String>,
    /// Size of the namespace of strong-replica, eventual-replica, disk-writes and steady
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Duration of steady
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    minutes: u32,
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let asked = &args.names;
    if let Some(unknown) = asked.iter().find(|name| !FIGURES.iter().any(|(known, ..)| known == name)) {
        bail!("there is no figure {unknown:?}; there are {}", FIGURES.map(|(name, ..)| name).join(", "));
    }
    let mut rows = vec![["figure".to_owned(), "target".into(), "measured".into()]];
    for (name, what, target) in FIGURES {
        if !asked.is_empty() && !asked.iter().any(|asked| asked == name) {
            continue;
        }
        println!("measuring: {what} …");
        let measured = match measure(name, args).await {
            Ok(measured) => measured,
            Err(error) => format!("FAILED: {}", first_line(&error)),
        };
        println!("  {measured}");
        rows.push([what.into(), target.into(), measured]);
    }
    println!();
    print_table(&rows);
    Ok(())
}

async fn measure(name: &str, args: &Args) -> Result<String> {
    match name {
        "failover" => failover().await,
        "catch-up" => catch_up().await,
        "restart" => restart().await,
        "idle" => idle().await,
        "timestamps" => timestamps().await,
        "watches" => watches::events().await,
        "waiting" => watches::idle().await,
        "history" => watches::history().await,
        "visible" => eventual::visible().await,
        "heal" => eventual::heal().await,
        "differing" => eventual::differing().await,
        "deferred" => deferred::settle().await,
        "strong-replica" => large::replica(args, Mode::Strong).await,
        "eventual-replica" => large::replica(args, Mode::Eventual).await,
        "disk-writes" => large::disk_writes(args).await,
        "steady" => large::steady(args).await,
        _ => memory().await,
    }
}

fn first_line(error: &anyhow::Error) -> String {
    error.root_cause().to_string().lines().next().unwrap_or_default().to_owned()
}

fn print_table(rows: &[[String; 3]]) {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let (first, second) = (width(0), width(1));
    for (at, [what, target, measured]) in rows.iter().enumerate() {
        println!("{what:first$}  {target:second$}  {measured}");
        if at == 0 {
            println!("{}  {}  {}", "-".repeat(first), "-".repeat(second), "-".repeat(width(2)));
        }
    }
}

/// Starts a cluster with one namespace.
async fn open(nodes: usize) -> Result<(Cluster, Client, Namespace)> {
    let mut cluster = Cluster::start(Layout::local(nodes))?;
    let client = cluster.client().await?;
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?.timeout(PATIENCE);
    Ok((cluster, client, namespace))
}

/// Writes records in transactions of `batch`, several at a time.
async fn load(namespace: &Namespace, records: u64, batch: u64) -> Result<()> {
    let write = async |first: u64| {
        let filled = (first..records.min(first + batch)).fold(namespace.txn(), |txn, n| txn.put(key(n), value(n)));
        filled.commit().await.map(drop)
    };
    let write = &write;
    let batches = stream::iter((0..records).step_by(usize::try_from(batch)?));
    batches.map(|first| async move { write(first).await }).buffer_unordered(16).try_collect::<()>().await?;
    Ok(())
}

fn key(n: u64) -> String {
    format!("record/{n:09}")
}

fn value(n: u64) -> Bytes {
    format!("{n:0VALUE$}").into()
}

/// Measures the time from the kill of a leader to the acknowledgement of the first write that
/// begins after it. An earlier write may have been done before the kill. One client writes all the
/// time.
async fn failover() -> Result<String> {
    let (mut cluster, client, namespace) = open(3).await?;
    let mut gaps = Vec::new();
    for round in 0..KILLS {
        for n in 0..20 {
            namespace.put(key(n), value(n)).await?;
        }
        converged(&client, NAMESPACE, 3).await?;
        let victim = leader(&client, NAMESPACE).await?;
        cluster.kill(victim)?;
        let killed = Instant::now();
        retry_until_answered(async || namespace.put("failover", format!("{round}")).await).await?;
        gaps.push(killed.elapsed());
        cluster.revive(victim)?;
    }
    gaps.sort();
    let at = |percent: usize| gaps[(gaps.len() * percent).div_ceil(100) - 1].as_millis();
    // Of 20 values, the 99th percentile is the largest.
    Ok(format!("p50 {} ms, p99 {} ms, max {} ms", at(50), at(99), at(100)))
}

/// Measures the time from the start of a follower's process until it has applied everything that
/// the leader has committed.
async fn catch_up() -> Result<String> {
    let (mut cluster, client, namespace) = open(3).await?;
    namespace.put("first", "value").await?;
    let led = leader(&client, NAMESPACE).await?;
    let follower = cluster.ids().into_iter().find(|id| *id != led).context("a follower")?;
    cluster.kill(follower)?;
    let began = Instant::now();
    let writes = stream::iter(0..MISSED).map(|n| namespace.put(key(n), value(n)));
    writes.buffer_unordered(512).try_for_each(|_| async { Ok(()) }).await?;
    let writing = began.elapsed();
    cluster.spawn(follower)?;
    let returned = Instant::now();
    cluster.wait_ready(follower)?;
    let ready = returned.elapsed();
    converged(&client, NAMESPACE, 3).await?;
    let caught_up = returned.elapsed();
    let rate = MISSED as f64 / writing.as_secs_f64();
    Ok(format!(
        "{:.1} s (ready after {:.1} s; the writes took {rate:.0}/s)",
        caught_up.as_secs_f64(),
        ready.as_secs_f64()
    ))
}

/// Measures the time from the start of the process until `/readyz` answers 200, after a kill and
/// after a clean stop.
async fn restart() -> Result<String> {
    let (mut cluster, client, namespace) = open(3).await?;
    load(&namespace, RECORDS, 500).await?;
    converged(&client, NAMESPACE, 3).await?;
    let held = replicas(&client).await?.filter(|replica| replica.keys == RECORDS).count();
    ensure!(held == 3, "{held} nodes hold {RECORDS} records");
    let led = leader(&client, NAMESPACE).await?;
    let follower = cluster.ids().into_iter().find(|id| *id != led).context("a follower")?;
    let mut times = Vec::new();
    for node in [follower, led] {
        cluster.kill(node)?;
        let began = Instant::now();
        cluster.revive(node)?;
        times.push(began.elapsed().as_secs_f64());
    }
    cluster.stop(follower)?;
    let began = Instant::now();
    cluster.revive(follower)?;
    let stopped = began.elapsed().as_secs_f64();
    Ok(format!("killed follower {:.1} s, killed leader {:.1} s, stopped {stopped:.1} s", times[0], times[1]))
}

/// Measures the processor time of each node without requests.
async fn idle() -> Result<String> {
    let (mut cluster, client, _) = open(3).await?;
    let admin = client.admin().timeout(PATIENCE);
    let create = |n| {
        let admin = admin.clone();
        async move { admin.create_namespace(format!("idle-{n:04}"), NewNamespace::strong()).await }
    };
    let began = Instant::now();
    stream::iter(1..IDLE).map(create).buffer_unordered(8).try_for_each(|_| async { Ok(()) }).await?;
    println!("  created in {:.1} s", began.elapsed().as_secs_f64());
    // The work after the creation must end first. This needs a fixed time, because durations are
    // measured here.
    tokio::time::sleep(WATCH / 3).await;
    let before = all(&mut cluster, processor_time)?;
    tokio::time::sleep(WATCH).await;
    let after = all(&mut cluster, processor_time)?;
    // The groups must still work: each has a quorum.
    let healthy = replicas(&client).await?.filter(|replica| replica.quorum == QuorumHealth::Healthy).count();
    ensure!(healthy >= 3 * IDLE as usize, "{healthy} replicas of {} see a quorum", 3 * IDLE);
    for n in (1..IDLE).step_by(97) {
        client.namespace(format!("idle-{n:04}"))?.put("k", "v").await?;
    }
    let share = |(before, after): (&f64, &f64)| format!("{:.1} %", (after - before) / WATCH.as_secs_f64() * 100.0);
    let memory = all(&mut cluster, resident)?.iter().map(|mib| format!("{mib:.0} MiB")).collect::<Vec<_>>();
    Ok(format!("{} ({})", before.iter().zip(&after).map(share).collect::<Vec<_>>().join(", "), memory.join(", ")))
}

/// Measures how many timestamps clients get at once, and how much processor time that costs the
/// nodes.
async fn timestamps() -> Result<String> {
    let (mut cluster, client, _) = open(3).await?;
    // Timestamps need a feature level that the cluster reaches after all nodes have reported.
    let until = Instant::now() + PATIENCE;
    while let Err(error) = client.timestamps(1).await {
        ensure!(Instant::now() < until, "no timestamps: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (before, began) = (all(&mut cluster, processor_time)?, Instant::now());
    let take = |_| async {
        let mut taken = 0;
        while began.elapsed() < WATCH / 6 {
            taken += client.timestamps(32).await?.count();
        }
        Ok::<_, anyhow::Error>(taken)
    };
    let taken: usize = futures::future::try_join_all((0..8).map(take)).await?.into_iter().sum();
    let (seconds, after) = (began.elapsed().as_secs_f64(), all(&mut cluster, processor_time)?);
    let share = |(before, after): (&f64, &f64)| format!("{:.0} %", (after - before) / seconds * 100.0);
    let shares = before.iter().zip(&after).map(share).collect::<Vec<_>>();
    Ok(format!("{:.0} thousand/s, {} of a core", taken as f64 / seconds / 1000.0, shares.join(", ")))
}

/// Measures the resident memory of each node, after some use and a pause.
async fn memory() -> Result<String> {
    let (mut cluster, client, namespace) = open(3).await?;
    for n in 0..100 {
        namespace.put(key(n), value(n)).await?;
    }
    converged(&client, NAMESPACE, 3).await?;
    tokio::time::sleep(WATCH / 6).await;
    Ok(all(&mut cluster, resident)?.iter().map(|mib| format!("{mib:.0} MiB")).collect::<Vec<_>>().join(", "))
}

/// Returns all replicas of all nodes.
async fn replicas(client: &Client) -> Result<impl Iterator<Item = NamespaceStatus>> {
    let reports = client.status().await?.nodes;
    let nodes = reports.into_iter().map(|report| report.status).collect::<Result<Vec<_>, _>>()?;
    Ok(nodes.into_iter().flat_map(|node| node.namespaces))
}

fn all(cluster: &mut Cluster, of: impl Fn(u32) -> Result<f64>) -> Result<Vec<f64>> {
    cluster.ids().into_iter().map(|id| of(cluster.pid(id)?)).collect()
}

/// Returns the processor time of a process in seconds (proc(5): fields 14 and 15 of `stat`, in
/// ticks of 10 ms).
fn processor_time(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The second field is a name in parentheses, and may itself contain spaces and parentheses.
    let (_, rest) = stat.rsplit_once(')').context("the stat file has an unexpected format")?;
    let ticks = rest.split_whitespace().skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    Ok(ticks / 100.0)
}

/// Returns the resident memory of a process in mebibytes.
pub(crate) fn resident(pid: u32) -> Result<f64> {
    memory_of(pid, "VmRSS:")
}

/// Returns one line of the memory figures of a process, in mebibytes.
fn memory_of(pid: u32, name: &str) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .context("the status file has an unexpected format")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}
