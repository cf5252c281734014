//! `make bench NAME=switch`: measures how long clients wait while a namespace is switched, for several
//! sizes and for several differences between its members.
//!
//! It writes `switch.json` and `switch.svg` into the folder, and prints
//! a table. The short form is for continuous integration: it has small sizes and few switches. Both
//! fail if a client got an error or a write was lost, but not because of a time.
//!
//! Three daemons, the clients and this program share the machine. Four clients write and read at a
//! steady rate. The result of a switch is the longest time in which one of them got no answer to a
//! write, and the same for reads.

mod load;
mod report;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Mode, Namespace, NewNamespace};
use duet_kit::{Cluster, Layout, Link, PATIENCE, SwitchInProgress, agreed};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use load::Load;
use report::{Row, Seen};

/// The namespace that is switched.
const NAMESPACE: &str = "bench";
/// The number of records in one transaction while the namespace is filled.
const BATCH: u64 = 500;
/// The number of requests in flight while a single member is written to.
const WINDOW: usize = 256;
/// The pause between two switches, in which the load returns to normal.
const CALM: Duration = Duration::from_millis(700);

/// The settings of one measurement.
struct Setting {
    /// The numbers of records of 256 bytes for the measurements with equal members.
    sizes: &'static [u64],
    /// The numbers of records that only one member has when the switch to strong begins.
    divergences: &'static [u64],
    /// The number of records in the namespace for those measurements.
    among: u64,
    /// The number of switches in each direction.
    switches: u32,
}

const FULL: Setting =
    Setting { sizes: &[10_000, 100_000, 1_000_000], divergences: &[0, 1_000, 10_000], among: 100_000, switches: 20 };
const SHORT: Setting = Setting { sizes: &[1_000, 5_000], divergences: &[0, 200], among: 2_000, switches: 2 };

pub(crate) async fn run(folder: PathBuf, short: bool) -> Result<()> {
    let setting = if short { SHORT } else { FULL };
    std::fs::create_dir_all(&folder)?;
    let mut rows = Vec::new();
    for size in setting.sizes {
        println!("{size} records, equal members …");
        rows.extend(measure(Layout::local(3), None, *size, 0, setting.switches).await?);
    }
    for divergence in setting.divergences {
        println!("{} records, {divergence} of them on only one member …", setting.among);
        let link = Link::make(3)?;
        rows.extend(measure(link.layout(), Some(&link), setting.among, *divergence, setting.switches).await?);
    }
    report::write(&folder, &rows)
}

/// Measures one setting, and returns a row for each direction.
async fn measure(
    layout: Layout,
    link: Option<&Link>,
    records: u64,
    divergence: u64,
    switches: u32,
) -> Result<[Row; 2]> {
    let mut cluster = Cluster::start(layout)?;
    let client = cluster.client().await?;
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?.timeout(PATIENCE);
    fill(&namespace, records).await?;
    agreed(&client, NAMESPACE, 3).await?;
    let load = Load::start(&mut cluster, NAMESPACE, records).await?;
    let (mut to_strong, mut to_eventual) = (Vec::new(), Vec::new());
    for round in 0..switches {
        to_eventual.push(switch(&mut cluster, &client, Mode::Eventual, &load).await?);
        if let Some(link) = link.filter(|_| divergence > 0) {
            diverge(&mut cluster, link, round, divergence).await?;
        }
        to_strong.push(switch(&mut cluster, &client, Mode::Strong, &load).await?);
    }
    let (ledger, errors) = load.finish().await?;
    ensure!(errors.is_empty(), "clients got errors: {errors:?}");
    agreed(&client, NAMESPACE, 3).await?;
    let keys = ledger.verify(&namespace).await?;
    println!("  {}; {keys} keys verified", ledger.tally());
    let of_link = link.is_some();
    let row = |to, seen| Row { records, divergence, of_link, to, seen };
    Ok([row(Mode::Strong, to_strong), row(Mode::Eventual, to_eventual)])
}

/// Writes records in transactions, several at a time.
async fn fill(namespace: &Namespace, records: u64) -> Result<()> {
    let write = async |first: u64| {
        let all = first..records.min(first + BATCH);
        all.fold(namespace.txn(), |txn, n| txn.put(load::key(n), load::value(n))).commit().await.map(drop)
    };
    let write = &write;
    let batches = stream::iter((0..records).step_by(usize::try_from(BATCH)?));
    batches.map(|first| async move { write(first).await }).buffer_unordered(8).try_collect::<()>().await?;
    Ok(())
}

/// Writes to one member while the others are cut off from it, so that they lack these writes.
async fn diverge(cluster: &mut Cluster, link: &Link, round: u32, records: u64) -> Result<()> {
    let mut direct = cluster.direct(3).await?;
    link.isolate(3)?;
    let writes = (0..records).map(|n| (format!("alone/{round:02}/{n:06}"), load::value(n)));
    direct.write_many(NAMESPACE, writes, WINDOW).await?;
    link.heal()
}

/// Switches the namespace once, and returns the waiting times of the clients.
async fn switch(cluster: &mut Cluster, client: &Client, to: Mode, load: &Load) -> Result<Seen> {
    sleep(CALM).await;
    let before = Instant::now();
    let calm = load.gaps(before - CALM, before);
    let asked = Instant::now();
    let mut switching = SwitchInProgress::begin(cluster, client, NAMESPACE, to, &[]).await?;
    switching.wait_for_end(cluster).await?;
    let done = asked.elapsed();
    // By then, all writes that waited have their answers.
    sleep(CALM).await;
    let gaps = load.gaps(asked, Instant::now());
    let info = switching.look().await?.context("the catalog has no switch")?;
    let past = info.history.last().context("the history of switches is empty")?;
    ensure!(!past.aborted && past.to == to, "the last switch is another one: {past:?}");
    let sealed = if past.sealed_ms == 0 { past.ended_ms } else { past.sealed_ms };
    Ok(Seen {
        writes: gaps.writes,
        reads: gaps.reads,
        calm: calm.writes,
        done,
        gathering_ms: sealed.saturating_sub(past.asked_ms),
        sealed_ms: past.ended_ms.saturating_sub(sealed),
        attempts: past.attempts,
    })
}
