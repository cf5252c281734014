//! Figures of a large namespace with values of 4 KiB: new replicas, writes to the disk, and the steadiness of puts.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Mode, NewNamespace, NodeId, Phase};
use duet_kit::{Cluster, Layout, PATIENCE, agreed};
use tokio::time::sleep;

use super::{
    Args, NAMESPACE, all, processor_time,
    writers::{VALUE_BYTES, Writers},
};
use crate::comparison::{median, thousands};

const REPLICAS: usize = 3;
/// The budget of each node. With the default, the caches of four nodes would take all memory of the machine.
const MEMORY_BYTES: u64 = 8 << 30;
/// The time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(10);
/// The time for each gigabyte, or a part of it, after which a copy counts as unfinished.
const COPY_LIMIT: Duration = Duration::from_secs(600);

/// Measures the time for a fourth replica, without load and under load. Each copy has a new cluster.
pub(super) async fn replica(args: &Args, mode: Mode) -> Result<String> {
    let quiet = Filled::start(args, mode, REPLICAS + 1).await?.add_replica(args).await?;
    println!("  without load: {quiet}");

    let filled = Filled::start(args, mode, REPLICAS + 1).await?;
    let writers = &filled.writers;
    let measure = async {
        sleep(WINDOW).await;
        let before = writers.rate_over(WINDOW).await;
        let mark = writers.mark();
        let busy = filled.add_replica(args).await?;
        let meanwhile = writers.rate_since(&mark);

        let rates = format!("{} puts/s before, {} meanwhile", thousands(before), thousands(meanwhile));
        Ok(format!("{quiet}; under load {busy}, with {rates} ({:.2} ×)", meanwhile / before))
    };
    writers.during(measure).await
}

/// Measures the bytes that a node writes to its disk for each byte of the keys and values of puts.
pub(super) async fn disk_writes(args: &Args) -> Result<String> {
    let mut results = Vec::new();
    for mode in [Mode::Strong, Mode::Eventual] {
        let mut filled = Filled::start(args, mode, REPLICAS).await?;
        let before: f64 = all(&mut filled.cluster, written_bytes)?.iter().sum();
        filled.writers.overwrite(2).await?;
        filled.settle().await?;
        let after: f64 = all(&mut filled.cluster, written_bytes)?.iter().sum();
        ensure!(after > before, "the kernel has counted no writes; set TMPDIR to a folder on a disk");

        let stored = filled.writers.acknowledged_bytes() as f64 * REPLICAS as f64;
        results.push(format!("{mode} {:.1}", (after - before) / stored));
    }
    Ok(results.join(", "))
}

/// Measures the rate of strong puts in each window of ten seconds. A window begins every second.
pub(super) async fn steady(args: &Args) -> Result<String> {
    let filled = Filled::start(args, Mode::Strong, REPLICAS).await?;
    let writers = &filled.writers;
    let measure = async {
        let mut marks = vec![writers.mark()];
        let mut rates = Vec::new();
        for minute in 1..=args.minutes {
            let start = writers.mark();
            let earlier = rates.len();
            for _ in 0..60 {
                sleep(Duration::from_secs(1)).await;
                let window = marks.iter().nth_back(WINDOW.as_secs() as usize - 1);
                rates.extend(window.map(|start| writers.rate_since(start)));
                marks.push(writers.mark());
            }
            let worst = rates[earlier..].iter().copied().fold(f64::INFINITY, f64::min);
            println!(
                "  minute {minute}: {}/s, at worst {}/s",
                thousands(writers.rate_since(&start)),
                thousands(worst)
            );
        }

        let median = median(&rates).context("no rate was measured")?;
        let (second, worst) = rates.iter().enumerate().min_by(|a, b| a.1.total_cmp(b.1)).context("no rate")?;
        let rates = format!("{}/s from second {second}, median {}/s", thousands(*worst), thousands(median));
        Ok(format!("{:.2} × in {} min ({rates})", worst / median, args.minutes))
    };
    writers.during(measure).await
}

/// A cluster whose first three nodes hold the filled namespace.
struct Filled {
    cluster: Cluster,
    client: Client,
    writers: Writers,
}

impl Filled {
    async fn start(args: &Args, mode: Mode, nodes: usize) -> Result<Filled> {
        let mut layout = Layout::local(nodes);
        for host in &mut layout.hosts {
            host.settings = format!("limits.memory_bytes = {MEMORY_BYTES}");
        }
        let mut cluster = Cluster::start(layout)?;
        let client = cluster.client().await?;
        let new = NewNamespace { mode, members: first_nodes(REPLICAS), ..NewNamespace::strong() };
        client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, new).await?;

        let keys = u64::from(args.megabytes) * 1_000_000 / VALUE_BYTES as u64;
        let writers = Writers::fill(client.namespace(NAMESPACE)?, keys).await?;
        let mut filled = Filled { cluster, client, writers };
        filled.settle().await?;
        Ok(filled)
    }

    /// Waits until the replicas are equal, and then up to a minute for their compactions.
    async fn settle(&mut self) -> Result<()> {
        // After a long load, an eventual replica can need minutes to catch up.
        let began = Instant::now();
        while let Err(error) = agreed(&self.client, NAMESPACE, REPLICAS).await {
            ensure!(began.elapsed() < COPY_LIMIT, error);
            sleep(Duration::from_secs(1)).await;
        }

        for _ in 0..60 {
            let before: f64 = all(&mut self.cluster, processor_time)?.iter().sum();
            sleep(Duration::from_secs(1)).await;
            let after: f64 = all(&mut self.cluster, processor_time)?.iter().sum();
            if after - before < 0.15 {
                break;
            }
        }
        Ok(())
    }

    /// Adds a replica, and describes the time until the move has ended and the replica has all keys.
    async fn add_replica(&self, args: &Args) -> Result<String> {
        let began = Instant::now();
        let per_gigabyte = || began.elapsed().as_secs_f64() * 1000.0 / f64::from(args.megabytes);
        self.client.admin().timeout(PATIENCE).set_members(NAMESPACE, first_nodes(REPLICAS + 1)).await?;

        while !self.has_new_replica().await.unwrap_or(false) {
            if began.elapsed() > COPY_LIMIT * args.megabytes.div_ceil(1000) {
                return Ok(format!("UNFINISHED after {:.0} s/GB", per_gigabyte()));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(format!("{:.1} s/GB", per_gigabyte()))
    }

    async fn has_new_replica(&self) -> Result<bool> {
        if self.client.admin().namespace(NAMESPACE).await?.phase != Phase::Stable {
            return Ok(false);
        }
        let replicas = super::replicas(&self.client).await?.filter(|replica| replica.name.as_str() == NAMESPACE);
        Ok(replicas.filter(|replica| replica.keys == self.writers.keys()).count() > REPLICAS)
    }
}

fn first_nodes(count: usize) -> Vec<NodeId> {
    (1..).take(count).map(NodeId).collect()
}

/// Returns the bytes that a process has written to disks, without those that it has deleted before they got there.
fn written_bytes(pid: u32) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let field = |name: &str| -> Result<f64> {
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        Ok(value.context("the io file has an unexpected format")?.parse()?)
    };
    Ok(field("write_bytes: ")? - field("cancelled_write_bytes: ")?)
}
