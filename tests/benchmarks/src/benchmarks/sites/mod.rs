//! `make bench NAME=sites`: one real site, hundreds of imitated ones, and a leaf node of NATS with a mirror.
//!
//! ```text
//!   namespace 1: three nodes, and the hub of NATS ──┬── namespace 2: the site
//!                                                   ├── namespace 3: the leaf node
//!                                                   └── this process: the fleet, and all clients
//! ```
//!
//! nftables counts the bytes of the IP packets between the first namespace and each of the others.

mod fleet;
mod leaf;
mod machines;

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use duet_client::{Consistency, Namespace, NewNamespace};
use duet_kit::{Link, PATIENCE};
use futures::future::try_join_all;
use rand::seq::index::sample;
use serde_json::{Map, Value};
use tokio::time::sleep;

use self::{
    fleet::Fleet,
    leaf::Leaf,
    machines::{Machines, SITE},
};

const VALUE_BYTES: usize = 200;
const MONTH_S: f64 = 30.0 * 86_400.0;
const MIB: f64 = (1 << 20) as f64;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for the results
    folder: PathBuf,
    /// Run a quick check, whose results have no meaning
    #[arg(long)]
    short: bool,
}

/// The results, in the order of their measurement.
#[derive(Default)]
struct Figures(Map<String, Value>);

impl Figures {
    fn note(&mut self, name: &str, value: f64) {
        println!("{name:<64}{value:>12.3}");
        self.0.insert(name.into(), value.into());
    }
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let (entries, sites, writes, seconds) = if args.short { (2000, 4, 100, 2) } else { (100_000, 500, 1000, 20) };
    let time = Duration::from_secs(seconds);
    let link = Link::make(3)?;
    link.count(SITE, 1)?;
    link.count(leaf::LEAF, 1)?;
    let mut machines = Machines::start(link.layout()).await?;
    let mut figures = Figures::default();
    for name in ["prices", "orders"] {
        machines.admin.admin().create_namespace(name, NewNamespace::strong()).await?;
    }

    let mut leaf = Leaf::start_hub(link.layout()).await?;
    catch_up(&link, &mut machines, &mut leaf, entries, &mut figures).await?;
    let prices = machines.admin.namespace("prices")?;
    let copy = machines.at_site().await?.namespace("prices")?;
    compare_reads(&prices, &copy, entries, &mut figures).await?;
    time_changes(&prices, &copy, time, &mut figures).await?;

    // Both sides of each comparison are idle in the same time.
    let before = machines.centre_use(time).await?;
    let fleet = Fleet::enrol(&machines, sites).await?;
    let listening = fleet.listen().await?;
    let bytes = || anyhow::Ok([link.counted(SITE)?, link.counted(leaf::LEAF)?]);
    let first = bytes()?;
    let long = if args.short { time } else { Duration::from_secs(120) };
    let with_fleet = machines.centre_use(long).await?;
    for (at, (name, last)) in ["site", "leaf node"].into_iter().zip(bytes()?).enumerate() {
        let month = (last - first[at]) as f64 * MONTH_S / long.as_secs_f64();
        figures.note(&format!("an idle {name}: MB in 30 days"), month / 1e6);
    }
    figures.note("an idle site: MiB", machines.site_memory()? as f64 / MIB);
    figures.note("the idle fleet at the centre: percent of a core", 100.0 * (with_fleet.cores - before.cores));
    figures.note("the idle fleet at the centre: MiB", (with_fleet.bytes as f64 - before.bytes as f64) / MIB);
    listening.end()?;
    drop(leaf);

    return_at_once(&machines.admin.namespace("orders")?, &fleet, writes, time, &mut figures).await?;
    fs::create_dir_all(&args.folder)?;
    Ok(fs::write(args.folder.join("sites.json"), serde_json::to_string_pretty(&figures.0)?)?)
}

/// Returns random values for some of the keys. A mark of the round follows them.
fn changes(entries: usize, changed: usize, round: &str) -> Vec<(String, Bytes)> {
    let value = || Bytes::from_iter((0..VALUE_BYTES).map(|_| rand::random::<u8>()));
    let keys = sample(&mut rand::rng(), entries, changed).into_iter();
    keys.map(|key| (format!("item/{key:08}"), value())).chain([("round".into(), round.to_owned().into())]).collect()
}

/// Measures the bytes of a full copy, and of a hundredth of it that has changed while the site was off.
async fn catch_up(
    link: &Link,
    machines: &mut Machines,
    leaf: &mut Leaf,
    entries: usize,
    figures: &mut Figures,
) -> Result<()> {
    for (round, changed) in
        [("a full copy", entries), ("1 % changed", entries / 100), ("1 % changed, without a history", entries / 100)]
    {
        let changes = changes(entries, changed, round);
        machines.stop_site();
        leaf.stop();
        let prices = machines.admin.namespace("prices")?;
        for part in changes.chunks(500) {
            part.iter().cloned().fold(prices.batch(), |batch, (key, value)| batch.put(key, value)).run().await?;
        }
        if round.ends_with("history") {
            machines.restart_centre().await?;
        } else {
            let before = link.counted(leaf::LEAF)?;
            leaf.catch_up(&changes).await?;
            figures.note(&format!("{round}: MB to the leaf node"), (link.counted(leaf::LEAF)? - before) as f64 / 1e6);
        }

        let before = link.counted(SITE)?;
        let began = Instant::now();
        machines.start_site().await?;
        let copy = machines.at_site().await?.namespace("prices")?.consistency(Consistency::Local);
        while !copy.get("round").await.is_ok_and(|found| found.is_some_and(|found| found.value == round)) {
            ensure!(began.elapsed() < 3 * PATIENCE, "the site does not catch up");
            sleep(Duration::from_millis(50)).await;
        }
        figures.note(&format!("{round}: MB to the site"), (link.counted(SITE)? - before) as f64 / 1e6);
        figures.note(&format!("{round}: seconds from the site's start"), began.elapsed().as_secs_f64());
    }
    leaf.catch_up(&[]).await
}

/// Reads at a node and at the site in turns.
async fn compare_reads(prices: &Namespace, copy: &Namespace, entries: usize, figures: &mut Figures) -> Result<()> {
    let sides = [prices, copy].map(|namespace| namespace.consistency(Consistency::Local));
    let mut times = [Vec::new(), Vec::new()];
    for read in 0..40_000 {
        let began = Instant::now();
        sides[read / 100 % 2].get(format!("item/{:08}", rand::random_range(0..entries))).await?;
        times[read / 100 % 2].push(began.elapsed());
    }
    for (name, times) in ["node", "site"].into_iter().zip(times) {
        figures.note(&format!("a local read at a {name}: median in ms"), quantile(times, 0.5));
    }
    Ok(())
}

/// Changes a key twenty times a second, and notes when the site shows each change or a later one.
async fn time_changes(prices: &Namespace, copy: &Namespace, time: Duration, figures: &mut Figures) -> Result<()> {
    let count = time.as_millis() as usize / 50;
    let write = async {
        let mut written = Vec::new();
        for number in 0..count {
            written.push(Instant::now());
            prices.put("tick", number.to_string()).await?;
            sleep(Duration::from_millis(rand::random_range(0..100))).await;
        }
        anyhow::Ok(written)
    };
    let read = async {
        let mut shown = Vec::new();
        let copy = copy.consistency(Consistency::Local);
        while shown.len() < count {
            if let Some(tick) = copy.get("tick").await? {
                shown.resize(std::str::from_utf8(&tick.value)?.parse::<usize>()? + 1, Instant::now());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(shown)
    };
    let (written, shown) = futures::try_join!(write, read)?;
    let delays = Vec::from_iter(shown.into_iter().zip(written).map(|(shown, written)| shown - written));
    figures.note("a change until the site shows it: median in ms", quantile(delays.clone(), 0.5));
    figures.note("a change until the site shows it: p99 in ms", quantile(delays, 0.99));
    Ok(())
}

/// Lets all sites bring their backlogs, while 64 clients of the centre write to the same namespace.
async fn return_at_once(
    orders: &Namespace,
    fleet: &Fleet,
    writes: u64,
    time: Duration,
    figures: &mut Figures,
) -> Result<()> {
    let done = AtomicU64::new(0);
    let has_ended = AtomicBool::new(false);
    let client = async |number| {
        while !has_ended.load(Relaxed) {
            orders.put(format!("office/{number}/{}", rand::random::<u8>()), vec![0; VALUE_BYTES]).await?;
            done.fetch_add(1, Relaxed);
        }
        anyhow::Ok(())
    };
    let measure = async {
        let rate = |before, began: Instant| (done.load(Relaxed) - before) as f64 / began.elapsed().as_secs_f64();
        let began = Instant::now();
        sleep(time / 2).await;
        let alone = rate(0, began);

        let before = done.load(Relaxed);
        let began = Instant::now();
        fleet.bring_backlogs(writes).await?;
        figures.note("the fleet returns: seconds until all writes have run", began.elapsed().as_secs_f64());
        figures.note("the fleet returns: rate of the centre's clients, beside before", rate(before, began) / alone);
        has_ended.store(true, Relaxed);
        Ok(())
    };
    futures::try_join!(try_join_all((0..64).map(client)), measure)?;

    let booked = orders.count(duet_client::KeyRange::prefix("shop-")).await?;
    ensure!(booked == writes * fleet.size(), "the centre has {booked} orders of the fleet");
    Ok(())
}

/// Returns a quantile in milliseconds.
fn quantile(mut times: Vec<Duration>, part: f64) -> f64 {
    times.sort_unstable();
    times[(times.len() as f64 * part) as usize].as_secs_f64() * 1e3
}
