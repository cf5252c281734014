//! An eventual namespace on three real `duetd` processes: writes on every side, kills, pauses, isolation, garbage.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duet_client::NewNamespace;
use duet_kit::{Cluster, Direct, Layout, Ledger, PATIENCE, Writers};
use duet_proto::{Build, Consistency, Error, Expect, KeyRange, Mutation, NodeId, Op, Outcome, Process, ScanLimit};
use duet_transport::{Config, Endpoint, Lane, Limits, TimeSource, Tls, Udp};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};

use super::stop_cleanly;

type Entries = BTreeMap<String, String>;

async fn create(cluster: &mut Cluster, name: &str, new: NewNamespace) -> Result<()> {
    cluster.client().await?.admin().timeout(PATIENCE).create_namespace(name, new).await?;
    Ok(())
}

/// Repeats a put until the node knows the namespace and accepts it.
async fn put_soon(direct: &mut Direct, key: &str, value: &str) -> Result<()> {
    let until = Instant::now() + PATIENCE;
    while let Err(error) = direct.put("carts", key, value.to_owned()).await? {
        ensure!(Instant::now() < until, "{error:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Returns all entries that a node has, or its refusal.
async fn all(direct: &mut Direct) -> Result<Result<Entries, Error>> {
    let mut all = Entries::new();
    let mut cursor = None;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    loop {
        let op = Op::Scan { range: KeyRange::all(), limit: ScanLimit::default(), cursor };
        match direct.data("carts", op, Consistency::Linearizable).await?.map(|answer| answer.outcome) {
            Ok(Outcome::Page { entries, next }) => {
                all.extend(entries.iter().map(|entry| (text(&entry.key), text(&entry.value))));
                cursor = next;
            }
            Ok(other) => bail!("{other:?}"),
            Err(error) => return Ok(Err(error)),
        }
        if cursor.is_none() {
            return Ok(Ok(all));
        }
    }
}

/// Waits until each of the nodes holds exactly `expected`.
async fn hold(cluster: &mut Cluster, nodes: &[u32], expected: &Entries) -> Result<()> {
    for node in nodes {
        let mut direct = cluster.direct(*node).await?;
        let until = Instant::now() + PATIENCE;
        loop {
            let found = all(&mut direct).await?;
            if found.as_ref() == Ok(expected) {
                break;
            }
            if Instant::now() > until {
                let found = found?;
                let missing: Vec<_> = expected.iter().filter(|(key, value)| found.get(*key) != Some(value)).collect();
                bail!("node {node} holds {} of {} keys; missing or other: {missing:?}", found.len(), expected.len());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Stops writers whose writes must all have succeeded, and adds these to `expected`.
async fn finish(writers: Writers, ledger: &Ledger, expected: &mut Entries) -> Result<()> {
    let tally = writers.finish().await?;
    ensure!(tally.refused + tally.unknown == 0, "{tally}");
    for key in ledger.settled() {
        let (_, value) = ledger.acknowledged(&key).context("a settled key has a value")?;
        expected.insert(key, String::from_utf8(value.into())?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_takes_writes_through_kills_and_pauses_and_all_converge() -> Result<()> {
    let cluster = &mut Cluster::start(Layout::local(3))?;
    let mut expected = Entries::new();
    create(cluster, "carts", NewNamespace::eventual()).await?;
    for node in 1..=3 {
        let mut direct = cluster.direct(node).await?;
        for i in 0..20 {
            let key = format!("start/{node}/{i}");
            let value = format!("from {node}");
            put_soon(&mut direct, &key, &value).await?;
            expected.insert(key, value);
        }
    }
    hold(cluster, &[1, 2, 3], &expected).await?;
    let cas = Op::CompareAndSet { expect: Expect::Absent, mutation: Mutation::delete("k") };
    let refused = cluster.direct(1).await?.data("carts", cas, Consistency::Linearizable).await?;
    assert!(matches!(refused, Err(Error::Unsupported { .. })), "{refused:?}");

    // One node is killed under load, comes back under load, and catches up.
    let ledger = Ledger::new();
    let writers = Writers::on_members(cluster, &[1, 2], "carts", &ledger, 1)?;
    ledger.progress(100).await?;
    cluster.kill(3)?;
    ledger.progress(400).await?;
    cluster.revive(3)?;
    ledger.progress(100).await?;
    finish(writers, &ledger, &mut expected).await?;
    hold(cluster, &[1, 2, 3], &expected).await?;

    // One node is paused. The others continue, and report its lag until it has caught up.
    let of_carts = |name: &str| format!("duet_{name}{{namespace=\"carts\"}}");
    cluster.signal(2, SIGSTOP)?;
    let writers = Writers::on_members(cluster, &[1], "carts", &ledger, 1)?;
    ledger.progress(50).await?;
    cluster.wait_metric(1, "duet_eventual_member_lag_writes{namespace=\"carts\",member=\"2\"}", |lag| lag >= 50.0)?;
    cluster.wait_metric(1, &of_carts("eventual_lag_seconds"), |lag| lag > 0.0)?;
    cluster.signal(2, SIGCONT)?;
    finish(writers, &ledger, &mut expected).await?;
    hold(cluster, &[1, 2, 3], &expected).await?;
    for node in 1..=3 {
        cluster.wait_metric(node, &of_carts("eventual_lag_writes"), |lag| lag == 0.0)?;
        cluster.wait_metric(node, &of_carts("eventual_lag_seconds"), |lag| lag == 0.0)?;
        cluster.wait_metric(node, &of_carts("eventual_clean"), |clean| clean == 1.0)?;
        assert_eq!(cluster.metric(node, &of_carts("namespace_keys")), Some(expected.len() as f64));
        for alarm in ["digest_mismatches", "conflicting_markers", "damaged_records", "stamps_refused"] {
            assert_eq!(cluster.metric(node, &of_carts(&format!("eventual_{alarm}_total"))), Some(0.0), "{alarm}");
        }
    }
    // All members have confirmed the writes of node 1.
    cluster.wait_metric(1, &of_carts("eventual_convergence_seconds_count"), |count| count >= 70.0)?;
    cluster.wait_metric(1, "duet_gossip_peer_alive{peer=\"2\"}", |alive| alive == 1.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_alone_takes_eventual_writes_and_refuses_strong_ones() -> Result<()> {
    let cluster = &mut Cluster::start(Layout::local(3))?;
    let mut expected = Entries::new();
    create(cluster, "orders", NewNamespace::strong()).await?;
    create(cluster, "carts", NewNamespace::eventual()).await?;
    for node in 1..=3 {
        put_soon(&mut cluster.direct(node).await?, &format!("together/{node}"), "x").await?;
        expected.insert(format!("together/{node}"), "x".into());
    }
    cluster.wait_http(3, "/readyz/connected", 200)?;
    (1..=2).try_for_each(|node| cluster.kill(node))?;
    cluster.wait_http(3, "/readyz/connected", 503)?;
    cluster.wait_http(3, "/readyz", 200)?;
    cluster.kill(3)?;

    // Each node in turn starts without its peers.
    for node in [1, 2] {
        cluster.spawn(node)?;
        cluster.wait_http(node, "/healthz", 200)?;
        let mut direct = cluster.direct(node).await?;
        let key = format!("alone/{node}");
        put_soon(&mut direct, &key, "y").await?;
        let read = direct.get("carts", &key, Consistency::Linearizable).await??;
        assert_eq!(read.map(|(_, value)| value), Some(Bytes::from("y")));
        let read = direct.get("orders", "k", Consistency::Linearizable).await?;
        assert!(matches!(read, Err(Error::NoQuorum { .. })), "{read:?}");
        let written = direct.put("orders", "k", "v").await?;
        assert!(matches!(written, Err(Error::NoQuorum { .. })), "{written:?}");
        expected.insert(key, "y".into());
        // Its start is not in the catalog, which has no leader.
        cluster.wait_http(node, "/readyz", 503)?;
        cluster.kill(node)?;
    }
    cluster.revive_all()?;
    hold(cluster, &[1, 2, 3], &expected).await?;
    (1..=3).try_for_each(|node| stop_cleanly(cluster, node))
}

/// Returns reproducible random bytes.
fn noise(seed: u64, length: usize) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

/// Returns whether node 1 has refused garbage on both lanes of the eventual engine.
fn refused_garbage(cluster: &Cluster) -> bool {
    ["frames_malformed", "gossip_malformed"].iter().all(|event| {
        let line = format!("duet_eventual_events_total{{event=\"{event}\"}}");
        cluster.metric(1, &line).is_some_and(|count| count >= 100.0)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_from_a_peer_harms_nobody() -> Result<()> {
    let cluster = &mut Cluster::start(Layout::local(3))?;
    create(cluster, "carts", NewNamespace::eventual()).await?;
    // A peer with the address and certificate of node 3 sends garbage.
    cluster.kill(3)?;
    let tls = Tls::load(&cluster.path("ca.pem"), &cluster.path("node3/cert.pem"), &cluster.path("node3/key.pem"))?;
    let bad = Endpoint::start(Config {
        me: tls.identity().clone(),
        listen: cluster.address(3)?.parse()?,
        tls,
        limits: Limits { client_connections: 1, ..Limits::default() },
        rng_seed: None,
        network: Arc::new(Udp),
        build: Build::new("test"),
        process: Process::default(),
        clock: TimeSource::default(),
    })?;
    bad.peers().set(NodeId(1), cluster.address(1)?);
    let until = Instant::now() + PATIENCE;
    while !bad.peers().connected().contains(&NodeId(1)) {
        ensure!(Instant::now() < until, "no connection");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Repeat the frames, because they are lost if a new connection replaces the old one.
    while !refused_garbage(cluster) {
        ensure!(Instant::now() < until, "{:?}", cluster.http(1, "/metrics"));
        for lane in Lane::ALL {
            for i in 0..200 {
                let mut frame = noise(i, (i * i) as usize % 3000).to_vec();
                if let Some(first) = frame.first_mut().filter(|_| i % 2 == 0) {
                    // A valid version, so that the node parses the rest.
                    *first = 1;
                }
                let _ = bad.peers().send(NodeId(1), lane, frame.into()).await;
            }
            let _ = bad.peers().send(NodeId(1), lane, noise(7, 1 << 20)).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    drop(bad);
    put_soon(&mut cluster.direct(1).await?, "k", "v").await?;
    hold(cluster, &[2], &Entries::from([("k".into(), "v".into())])).await?;
    cluster.wait_ready(1)?;
    assert_eq!(cluster.http(1, "/healthz")?.0, 200);
    assert!(!cluster.log(1).contains("panicked"), "{}", cluster.log(1));
    stop_cleanly(cluster, 1)
}
