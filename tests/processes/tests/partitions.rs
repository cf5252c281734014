//! Real daemons behind relays or in network namespaces, which are cut from each other and connected again.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use duet_client::{Client, Mode, Namespace, NewNamespace};
use duet_kit::{Cluster, Direct, Ledger, Link, PATIENCE, Relays, SwitchInProgress, Writers, converged, leader};
use duet_proto::{Consistency, Error};

/// The namespace of every test here.
const NAMESPACE: &str = "orders";

async fn open(cluster: &mut Cluster) -> Result<(Client, Namespace)> {
    let client = cluster.client().await?;
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?;
    Ok((client, namespace))
}

/// Sends reads until the node answers `NoQuorum`, which must happen soon. All earlier answers must
/// be true. Then one more read and one write must be refused in the same way, in time.
async fn without_quorum(direct: &mut Direct, ledger: &Ledger, key: &str) -> Result<()> {
    let began = Instant::now();
    loop {
        match direct.get(NAMESPACE, key, Consistency::Linearizable).await? {
            Err(Error::NoQuorum { .. }) => break,
            Ok(found) if found == ledger.acknowledged(key) => {}
            Ok(found) => bail!("a stale read: {found:?}, not {:?}", ledger.acknowledged(key)),
            Err(Error::TimedOut { .. } | Error::Unavailable { .. }) => {}
            Err(error) => bail!("{error:?}"),
        }
        ensure!(began.elapsed() < PATIENCE, "the node that is cut off does not report the lost quorum");
    }
    println!("the node reports the lost quorum after {:?}", began.elapsed());
    let asked = Instant::now();
    let read = direct.get(NAMESPACE, key, Consistency::Linearizable).await?;
    ensure!(matches!(&read, Err(Error::NoQuorum { .. })), "{read:?}");
    let written = Instant::now();
    let write = direct.put(NAMESPACE, "refused", "never").await?;
    ensure!(matches!(&write, Err(Error::NoQuorum { .. })), "{write:?}");
    println!("read refused in {:?}, write in {:?}: {write:?}", written - asked, written.elapsed());
    // Reads with the consistency `local` still get the data of this member.
    let local = direct.get(NAMESPACE, key, Consistency::Local).await?;
    ensure!(matches!(&local, Ok(Some(_))), "{local:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_cut_from_the_others() -> Result<()> {
    let relays = Relays::open(3)?;
    Cluster::with(relays.layout(), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "fixed", "value".into()).await?;
        let writers = Writers::start(&namespace, &ledger, 4);
        for _ in 0..2 {
            ledger.progress(50).await?;
            let old = leader(&client, NAMESPACE).await?;
            let mut direct = cluster.direct(old).await?;
            relays.split(&[old]);
            ledger.progress(50).await.context("the majority does not continue")?;
            ledger.put(&namespace, "fixed", "newer".into()).await?;
            // From here on, a read that returns the old value is stale.
            without_quorum(&mut direct, &ledger, "fixed").await?;
            ensure!(leader(&client, NAMESPACE).await? != old, "node {old} leads without a quorum");
            relays.heal();
            ledger.progress(50).await.context("healed")?;
            // The old leader serves again, with the new value.
            let found = served(&mut direct, "fixed").await?;
            ensure!(found == ledger.acknowledged("fixed"), "a stale read after healing: {found:?}");
        }
        let tally = writers.finish().await?;
        converged(&client, NAMESPACE, 3).await?;
        let mut direct = cluster.direct(1).await?;
        let refused = direct.get(NAMESPACE, "refused", Consistency::Linearizable).await?;
        ensure!(refused == Ok(None), "a refused write was carried out: {refused:?}");
        let keys = ledger.verify(&namespace).await?;
        println!("2 partitions: {tally}; {keys} keys verified");
        Ok(())
    })
    .await
}

/// Reads through one node until it answers.
async fn served(direct: &mut Direct, key: &str) -> Result<Option<(duet_proto::Stamp, bytes::Bytes)>> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match direct.get(NAMESPACE, key, Consistency::Linearizable).await? {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn a_deaf_leader_and_an_unplugged_one() -> Result<()> {
    let link = Link::make(3)?;
    Cluster::with(link.layout(), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(50).await?;
        let old = leader(&client, NAMESPACE).await?;
        // The other nodes hear its heartbeats, and would follow it forever.
        link.drop_incoming(old)?;
        ledger.progress(50).await.context("writes do not continue while the leader hears no other node")?;
        link.heal()?;
        ledger.progress(50).await?;
        let old = leader(&client, NAMESPACE).await?;
        link.unplug(old)?;
        ledger.progress(50).await.context("writes do not continue without the leader")?;
        link.heal()?;
        ledger.progress(50).await?;
        let tally = writers.finish().await?;
        converged(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("deaf, then unplugged: {tally}; {keys} keys verified");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn every_node_alone() -> Result<()> {
    let link = Link::make(3)?;
    Cluster::with(link.layout(), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "fixed", "value".into()).await?;
        // A follower learns the commit index some milliseconds later.
        converged(&client, NAMESPACE, 3).await?;
        for node in cluster.ids() {
            link.isolate(node)?;
        }
        for node in cluster.ids() {
            without_quorum(&mut cluster.direct(node).await?, &ledger, "fixed").await?;
        }
        let refused = namespace.put("alone", "never").await;
        ensure!(refused.is_err(), "a write was acknowledged without a quorum: {refused:?}");
        link.heal()?;
        let writers = Writers::start(&namespace, &ledger, 2);
        ledger.progress(50).await.context("healed")?;
        writers.finish().await?;
        converged(&client, NAMESPACE, 3).await?;
        ledger.verify(&namespace).await?;
        Ok(())
    })
    .await
}

/// Two of five members miss a switch. Each run of `duet` begins with any member, and must find one
/// that knows the present mode.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_leave_members_that_missed_a_switch() -> Result<()> {
    let relays = Relays::open(5)?;
    Cluster::with(relays.layout(), async |cluster| {
        let client = cluster.client().await?;
        let new = NewNamespace { replicas: Some(5), ..NewNamespace::strong() };
        client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, new).await?;
        client.namespace(NAMESPACE)?.put("before", "v").await?;
        converged(&client, NAMESPACE, 5).await?;
        relays.split(&[1, 2]);
        let mut switching = SwitchInProgress::begin(cluster, &client, NAMESPACE, Mode::Eventual, &[]).await?;
        switching.wait_for_end(cluster).await?;
        for number in 0..20 {
            let key = format!("k{number}");
            let put = cluster.duet(None, &["put", NAMESPACE, &key, "v"])?.output()?;
            ensure!(put.status.success(), "put {number}: {}", String::from_utf8_lossy(&put.stderr));
        }
        relays.heal();
        Ok(())
    })
    .await
}
