//! Nodes on loopback: they take writes, lose nodes to SIGKILL, and lose nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use duet_client::{Client, Namespace, NewNamespace};
use duet_kit::{Cluster, Layout, PATIENCE, leader};
use duet_proto::{Error, Query, Response, Role};

use super::stop_cleanly;

async fn write(data: &Namespace, keys: std::ops::Range<u32>) -> Result<()> {
    for i in keys {
        data.put(key(i), value(i)).await.with_context(|| format!("write {i}"))?;
    }
    Ok(())
}

async fn check(data: &Namespace, upto: u32) -> Result<()> {
    for i in 0..upto {
        let held = data.get(key(i)).await.with_context(|| format!("key {i}"))?;
        ensure!(held.map(|held| held.value) == Some(value(i)), "an acknowledged write is missing or wrong: {i}");
    }
    Ok(())
}

fn key(i: u32) -> Bytes {
    format!("key/{i:06}").into()
}

fn value(i: u32) -> Bytes {
    format!("value of {i}").into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_lose_their_leader_and_nothing_else() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let client = cluster.client().await?;
        client.admin().create_namespace("orders", NewNamespace::strong()).await?;
        let orders = client.namespace("orders")?;
        write(&orders, 0..100).await?;
        check(&orders, 100).await?;

        // Writes continue while the leader dies.
        let leading = leader(&client, "orders").await?;
        let same = orders.clone();
        let writing = tokio::spawn(async move { write(&same, 100..300).await });
        cluster.kill(leading)?;
        writing.await??;
        check(&orders, 300).await?;

        // The killed node returns and catches up. Then the others are killed.
        cluster.revive(leading)?;
        let others: Vec<u32> = cluster.ids().into_iter().filter(|node| *node != leading).collect();
        cluster.kill(others[0])?;
        check(&orders, 300).await?;
        write(&orders, 300..301).await?;

        // Without a quorum there is a refusal, not a wait and not an old value.
        cluster.kill(others[1])?;
        let refused = orders.timeout(Duration::from_secs(20)).get(key(0)).await.unwrap_err();
        ensure!(matches!(refused.cluster(), Some(Error::NoQuorum { .. })), "{refused:?}");
        cluster.wait_http(leading, "/readyz", 503)?;

        // All nodes return. Then a clean stop and a start keep all data.
        cluster.kill(leading)?;
        cluster.revive_all()?;
        (1..=3).try_for_each(|node| stop_cleanly(cluster, node))?;
        cluster.revive_all()?;
        check(&cluster.client().await?.namespace("orders")?, 301).await?;
        let (_, metrics) = cluster.http(1, "/metrics")?;
        for name in [
            "duet_build_info{version=",
            "duet_raft_applied_index{namespace=\"orders\"}",
            "duet_replica_state{namespace=\"orders\",mode=\"strong\"",
            "duet_commit_groups_total",
            "duet_commit_duration_seconds_bucket",
            "duet_lane_bytes_total{lane=\"raft\",direction=\"sent\"}",
            "duet_ready 1",
        ] {
            ensure!(metrics.contains(name), "{name} is not in\n{metrics}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_commits_alone_and_survives_kills() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    for round in 0..3 {
        cluster.revive(1)?;
        let client = cluster.client().await?;
        if round == 0 {
            client.admin().create_namespace("n", NewNamespace::strong()).await?;
        }
        let data = client.namespace("n")?;
        check(&data, round * 20).await?;
        write(&data, round * 20..(round + 1) * 20).await?;
        cluster.kill(1)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_client_may_not_do() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    cluster.spawn_with(1, &["--limits-value-bytes", "1000"], &[])?;
    cluster.wait_ready(1)?;
    let admin = cluster.client().await?;
    admin.admin().create_namespace("n", NewNamespace::strong()).await?;
    let tls = cluster.client_tls("app", Role::Client)?;
    let app = Client::builder().endpoints(cluster.endpoints()).tls(tls).timeout(PATIENCE).connect().await?;
    assert_eq!(app.admin().create_namespace("m", NewNamespace::strong()).await.unwrap_err().code(), "unauthorized");
    assert_eq!(app.namespace("_system")?.get("i/next").await.unwrap_err().code(), "unauthorized");
    assert!(admin.namespace("_system")?.get("i/next").await?.is_some());
    assert_eq!(app.namespace("n")?.put("k", vec![0; 1001]).await.unwrap_err().code(), "too_large");
    assert_eq!(app.namespace("nowhere")?.get("k").await.unwrap_err().code(), "namespace_not_found");

    // A malformed request is refused by its id, and the connection stays open.
    let mut direct = cluster.direct(1).await?;
    direct.connection().send(Bytes::from_static(&[77, 0xff, 0xff, 0xff]))?;
    assert!(matches!(direct.answer(77).await?, Response::Error(Error::Malformed { .. })));
    assert!(matches!(direct.ask(Query::Topology.into(), PATIENCE).await?, Response::Topology(_)));
    stop_cleanly(&mut cluster, 1)
}
