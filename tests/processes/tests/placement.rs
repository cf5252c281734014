//! A cluster of real daemons that looks after itself, with real gossip.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use duet_client::{Balance, Client, Mode, NewNamespace, NodeShare};
use duet_kit::{Cluster, Ledger, Link, PATIENCE, Writers, retry_until_answered};

/// The namespaces, of which four fifths are strong. Their leaders can spread evenly over four and over five nodes.
const NAMESPACES: usize = 25;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn a_cluster_grows_loses_a_node_and_a_zone_and_ends_even() -> Result<()> {
    let link = Link::make(5)?;
    let mut layout = link.layout();
    for (host, zone) in layout.hosts.iter_mut().zip(["Paris", "lyon", "nice", "lille", "paris"]) {
        host.settings = format!("zone = \"{zone}\"\ntiming.dead_after_s = 6\n");
    }
    let further = layout.hosts.split_off(3);
    Cluster::with(layout, async |cluster| {
        let client = cluster.client().await?;
        duet(cluster, "upgrade --raise", 0)?;
        let mut ledgers = Vec::new();
        let mut writers = Vec::new();
        for number in 0..NAMESPACES {
            let name = format!("n{number}");
            let mode = if number % 5 == 0 { Mode::Eventual } else { Mode::Strong };
            client
                .admin()
                .create_namespace(&name, NewNamespace { mode, copies: 2, ..NewNamespace::strong() })
                .await?;
            let namespace = client.namespace(&name)?;
            let ledger = Ledger::new();
            // The largest namespaces move first, and have the writers.
            ledger.put(&namespace, "large", vec![7; 900_000 - 20_000 * number].into()).await?;
            writers.extend((number < 6).then(|| Writers::start(&namespace, &ledger, 1)));
            ledgers.push((namespace, ledger));
        }
        for host in further {
            cluster.grow(host)?;
        }
        at_rest(&client, |balance| {
            balance.nodes.iter().filter(|share| share.replicas > 5 && share.node.free.is_some()).count() == 5
        })
        .await?;

        cluster.kill(1)?;
        let first = retry_until_answered(async || client.admin().balance().await).await?;
        ensure!(first.nodes[0].node.silent_ms.is_some(), "a node without an answer counts as up: {first:?}");
        at_rest(&client, |balance| balance.nodes[0].replicas == 0).await?;
        ensure!(duet(cluster, "status", 5)?.contains("node 1 is silent for"));
        duet(cluster, "node remove 1", 0)?;

        link.isolate(2)?;
        at_rest(&client, |balance| balance.outage.is_some() && balance.nodes[0].node.silent_ms > Some(10_000))
            .await?;
        ledgers[1].1.progress(20).await?;
        duet(cluster, "node stoppable 3", 5)?;
        ensure!(duet(cluster, "status", 5)?.contains("the loss of zone nice would stop"));
        link.heal()?;

        let balance = at_rest(&client, |balance| {
            spread(balance, |share| share.bytes) <= 15 && spread(balance, |share| share.leaders) <= 15
        })
        .await?;
        println!("bytes within {} %:\n{}", spread(&balance, |share| share.bytes), duet(cluster, "balance", 0)?);
        for writers in writers {
            println!("{}", writers.finish().await?);
        }
        let log = duet(cluster, "audit", 0)?;
        let has = |from: &str, reason: &str| log.lines().any(|line| line.contains(from) && line.contains(reason));
        ensure!(has("from node 1", "is dead") && !has("from node 2", "is dead"), "{log}");
        ensure!(has("move replica", "even out bytes") && has("move leader", "even out leaders"), "{log}");

        duet(cluster, "ns place --all --fixed --leader-zone Nice", 0)?;
        duet(cluster, "node drain 4", 0)?;
        at_rest(&client, |balance| balance.nodes[1].leaders == 20).await?;
        duet(cluster, "node stoppable 4", 0)?;
        cluster.stop(4)?;
        for (namespace, ledger) in &ledgers {
            ledger.verify(namespace).await?;
        }
        Ok(())
    })
    .await
}

/// Runs a command that must end with an exit code, and returns its output.
pub(crate) fn duet(cluster: &Cluster, line: &str, code: i32) -> Result<String> {
    let output = cluster.duet(None, &["--timeout", "60s"])?.args(line.split(' ')).output()?;
    ensure!(output.status.code() == Some(code), "duet {line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

async fn at_rest(client: &Client, wanted: impl Fn(&Balance) -> bool) -> Result<Balance> {
    let began = Instant::now();
    loop {
        let balance = retry_until_answered(async || client.admin().balance().await).await?;
        if (balance.running.is_empty() || balance.outage.is_some()) && balance.planned.is_empty() && wanted(&balance)
        {
            return Ok(balance);
        }
        ensure!(began.elapsed() < 2 * PATIENCE, "the cluster does not come to rest: {balance:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Returns the greatest distance of a node's share from the mean, in percent.
fn spread(balance: &Balance, of: fn(&NodeShare) -> u64) -> u64 {
    let sum = balance.nodes.iter().map(of).sum::<u64>();
    let nodes = balance.nodes.len() as u64;
    balance.nodes.iter().map(|share| 100 * (of(share) * nodes).abs_diff(sum) / sum.max(1)).max().unwrap_or(0)
}
