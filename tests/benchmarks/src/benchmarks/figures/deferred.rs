//! The figures of deferred writes. Three sites are 80 ms apart, and the third one loses its link. This needs root.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use duet_client::{Batch, Namespace, NewNamespace, NodeId, SettingsChange, Submitted};
use duet_kit::{Cluster, PATIENCE, retry_until_answered};
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use tokio::time::sleep;

use super::{NAMESPACE, eventual::peak_from_here, key, memory_of, value};
use crate::comparison::{Distance, Sites};

/// The node that is cut off.
const WAREHOUSE: u32 = 3;
const DISTANCE: Distance = Distance { round_trip: Duration::from_millis(80), loss: 0.0, megabits: 100 };
/// The number of writes of each kind whose latency is measured.
const PROBES: u64 = 1000;
/// The number of writes that wait when the link returns.
const WAITING: u64 = 100_000;
/// The number of other clients, which write to the same namespace.
const OTHERS: u64 = 64;
/// The time for which their usual rate is measured.
const USUAL: Duration = Duration::from_secs(5);

/// Measures the latency of deferred writes, and the time from the return of the link until the last one has run.
pub(super) async fn settle() -> Result<String> {
    let sites = Sites::make(DISTANCE)?;
    let mut cluster = Cluster::start(sites.layout())?;
    let client = cluster.client().await?;
    let admin = client.admin().timeout(PATIENCE);
    admin.create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    admin.create_namespace("carts", NewNamespace::eventual()).await?;
    let deadline = Instant::now() + PATIENCE;
    // The setting needs a feature level that the cluster reaches after all nodes have reported.
    while let Err(error) = admin.change_settings(NAMESPACE, SettingsChange::default().deferred(true)).await {
        ensure!(Instant::now() < deadline, "no deferred writes: {error}");
        sleep(Duration::from_millis(100)).await;
    }

    let shop = client.namespace(NAMESPACE)?;
    let seller = cluster.client().await?;
    let stock = seller.namespace(NAMESPACE)?.on(NodeId(WAREHOUSE));
    let carts = seller.namespace("carts")?.on(NodeId(WAREHOUSE));
    shop.put("first", "value").await?;
    let (usual_rate, ()) = beside_others(&shop, sleep(USUAL)).await;

    // The node needs a moment to notice that it is cut off.
    sites.link().isolate(WAREHOUSE)?;
    sleep(USUAL).await;
    retry_until_answered(async || shop.put("first", "value").await).await?;
    let latencies = compare_latencies(&stock, &carts).await?;
    let sales = stream::iter(PROBES..WAITING).map(|n| defer(stock.batch().put(key(n), value(n)).add("sold", 1)));
    sales.buffer_unordered(256).try_collect::<()>().await?;

    let memory = peak_from_here(&mut cluster, WAREHOUSE)?;
    sites.link().heal()?;
    let (rate, took) = beside_others(&shop, replayed(&shop)).await;
    let peak = memory_of(cluster.pid(WAREHOUSE)?, "VmHWM:")?;
    Ok(format!(
        "{latencies}; settled in {:.1} s; {memory:.0} MiB, then at most {peak:.0} MiB; others {usual_rate:.0}/s, then {rate:.0}/s",
        took?.as_secs_f64()
    ))
}

/// Sends deferred and eventual puts in turns, one at a time.
async fn compare_latencies(stock: &Namespace, carts: &Namespace) -> Result<String> {
    let mut deferred = Vec::new();
    let mut eventual = Vec::new();
    for n in 0..PROBES {
        let began = Instant::now();
        defer(stock.batch().put(key(n), value(n))).await?;
        deferred.push(began.elapsed());

        let began = Instant::now();
        carts.put(key(n), value(n)).await?;
        eventual.push(began.elapsed());
    }
    let [deferred, eventual] = [deferred, eventual].map(|mut latencies| {
        latencies.sort();
        latencies[latencies.len() / 2].as_secs_f64() * 1e6
    });
    Ok(format!("p50 {deferred:.0} µs beside {eventual:.0} µs ({:.2} ×)", deferred / eventual))
}

async fn defer(batch: Batch) -> Result<()> {
    match batch.run_or_defer().await? {
        Submitted::Deferred(_) => Ok(()),
        Submitted::Committed(_) => bail!("a node that is cut off has committed a write"),
    }
}

/// Returns the time until all sales have run.
async fn replayed(shop: &Namespace) -> Result<Duration> {
    let began = Instant::now();
    let sales = (WAITING - PROBES) as i64;
    loop {
        let sold = retry_until_answered(async || shop.counter("sold").get().await).await?.unwrap_or(0);
        if sold == sales {
            return Ok(began.elapsed());
        }
        ensure!(sold < sales && began.elapsed() < 3 * PATIENCE, "{sold} of {sales} sales have run");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Lets the other clients write until some work ends. Returns their writes per second, and the result of the work.
async fn beside_others<T>(shop: &Namespace, work: impl Future<Output = T>) -> (f64, T) {
    let began = Instant::now();
    let written = Cell::new(0_u32);
    let is_over = Cell::new(false);
    let write = async |client: u64| {
        while !is_over.get() {
            if shop.put(format!("other/{client}"), value(client)).await.is_ok() {
                written.set(written.get() + 1);
            }
        }
    };
    let measure = async {
        let result = work.await;
        is_over.set(true);
        (f64::from(written.get()) / began.elapsed().as_secs_f64(), result)
    };
    tokio::join!(measure, join_all((0..OTHERS).map(write))).0
}
