//! Real daemons that are killed, paused and stopped while clients write.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Namespace, NewNamespace};
use duet_kit::{Cluster, Layout, Ledger, PATIENCE, Writers, converged, leader, retry_until_answered};
use duet_proto::{Consistency, DataRequest, Epoch, Error, NamespaceName, Op, Outcome, Request, Response};
use nix::sys::signal::Signal;
use rand::RngExt;

/// The namespace of every test here.
const NAMESPACE: &str = "orders";

/// Connects a client, and creates the namespace.
async fn open(cluster: &mut Cluster) -> Result<(Client, Namespace)> {
    let client = cluster.client().await?;
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?;
    Ok((client, namespace))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_killed_at_random_moments() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 8);
        ledger.progress(100).await?;
        for round in 0..8 {
            // In every other round, the victim is the leader.
            let victim = match round % 2 {
                0 => leader(&client, NAMESPACE).await?,
                _ => rand::rng().random_range(1..=3),
            };
            cluster.kill(victim)?;
            ledger
                .progress(rand::rng().random_range(1..200))
                .await
                .with_context(|| format!("writes do not continue without node {victim}"))?;
            // In some rounds, the next node is killed while this one is still starting.
            match round % 4 {
                3 => cluster.spawn(victim)?,
                _ => cluster.revive(victim)?,
            }
        }
        for node in cluster.ids() {
            cluster.wait_ready(node)?;
        }
        let tally = writers.finish().await?;
        let position = converged(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("8 kills: {tally}; {keys} keys verified at position {position}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let marked = "marked";
        for round in 0..3 {
            let old = leader(&client, NAMESPACE).await?;
            ledger.put(&namespace, marked, format!("old {round}").into()).await?;
            let mut direct = cluster.direct(old).await?;
            let writers = Writers::start(&namespace, &ledger, 4);
            ledger.progress(20).await?;

            cluster.signal(old, Signal::SIGSTOP)?;
            ledger.progress(50).await.context("writes do not continue without the paused leader")?;
            let newer = format!("new {round}");
            ledger.put(&namespace, marked, newer.clone().into()).await?;
            // This read waits in the socket of the paused node, so the old leader sees it before
            // any other message.
            let op = Op::Get { key: marked.into() };
            let read = DataRequest {
                options: Default::default(),
                namespace: NamespaceName::new(NAMESPACE)?,
                epoch: Epoch::default(),
                op,
                attempt: None,
                tokens: Vec::new(),
                consistency: Consistency::Linearizable,
            };
            let asked = direct.send(Request::Data(read), Duration::from_secs(5))?;
            cluster.signal(old, Signal::SIGCONT)?;
            match direct.answer(asked).await {
                Ok(Response::Data(answer)) => {
                    let Outcome::Value(found) = answer.outcome else { anyhow::bail!("{answer:?}") };
                    let found = found.map(|(_, value)| value);
                    ensure!(found == Some(newer.clone().into()), "a stale read: {found:?}, {newer} was acknowledged");
                }
                Ok(Response::Error(Error::NoQuorum { .. } | Error::TimedOut { .. } | Error::Unavailable { .. })) => {}
                Ok(other) => anyhow::bail!("{other:?}"),
                // The pause was longer than the idle timeout of the connection.
                Err(error) => println!("round {round}: {error}"),
            }
            writers.finish().await?;
        }
        converged(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("3 pauses: {}; {keys} keys verified", ledger.tally());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_stop_hands_over() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(50).await?;
        for _ in 0..2 {
            let old = leader(&client, NAMESPACE).await?;
            let status = cluster.stop(old)?;
            ensure!(status.success(), "node {old} ended with {status}");
            let log = cluster.log(old);
            ensure!(!log.contains("panicked"), "node {old} panicked:\n{log}");
            ledger.progress(50).await.context("writes do not continue after the stop of the leader")?;
            let new = leader(&client, NAMESPACE).await?;
            ensure!(new != old, "node {old} counts as the leader, but is not running");
            cluster.revive(old)?;
        }
        let tally = writers.finish().await?;
        converged(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("2 clean stops: {tally}; {keys} keys verified");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_killed_at_once() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        for _ in 0..3 {
            let writers = Writers::start(&namespace, &ledger, 8);
            ledger.progress(200).await?;
            for node in cluster.ids() {
                cluster.signal(node, Signal::SIGKILL)?;
            }
            for node in cluster.ids() {
                cluster.wait_end(node)?;
            }
            for node in cluster.ids() {
                cluster.spawn(node)?;
            }
            for node in cluster.ids() {
                cluster.wait_ready(node)?;
            }
            ledger.progress(20).await.context("after the restart")?;
            writers.finish().await?;
            ledger.verify(&namespace).await?;
        }
        converged(&client, NAMESPACE, 3).await?;
        println!("3 deaths of everything: {}", ledger.tally());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node() -> Result<()> {
    Cluster::with(Layout::local(1), async |cluster| {
        let (_client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        for _ in 0..3 {
            ledger.progress(100).await?;
            cluster.kill(1)?;
            cluster.revive(1)?;
        }
        ledger.progress(20).await?;
        writers.finish().await?;
        let status = cluster.stop(1)?;
        ensure!(status.success(), "the node ended with {status}");
        cluster.revive(1)?;
        retry_until_answered(async || namespace.get("any").await).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("a single node: {}; {keys} keys verified", ledger.tally());
        Ok(())
    })
    .await
}

/// All nodes get other addresses while they are down, as after a move to another network. The
/// catalog has only the old addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_nodes_have_all_moved() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (_, namespace) = open(cluster).await?;
        namespace.put("k", "v").await?;
        for id in cluster.ids() {
            cluster.stop(id)?;
        }
        cluster.move_all()?;
        for id in cluster.ids() {
            cluster.spawn(id)?;
        }
        for id in cluster.ids() {
            cluster.wait_ready(id)?;
        }
        let client = cluster.client().await?;
        let found = client.namespace(NAMESPACE)?.get("k").await?;
        ensure!(found.is_some_and(|found| found.value == "v"), "a value from before the move is missing");
        Ok(())
    })
    .await
}

/// Only one process with the same identity may run. The copy must end and say why, and the original
/// must continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_node_beside_the_original() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (_, namespace) = open(cluster).await?;
        cluster.stop(3)?;
        cluster.copy(3, 9)?;
        cluster.revive(3)?;
        cluster.spawn(9)?;
        let ended = cluster.wait_end(9)?;
        ensure!(!ended.success(), "the copy ended with {ended}");
        ensure!(cluster.log(9).contains("copy of its disk"), "{}", cluster.log(9));
        ensure!(cluster.ended(3)?.is_none(), "the original does not run");
        namespace.put("k", "v").await?;
        Ok(())
    })
    .await
}

/// A client must work after the end of the runtime in which it was created. Tests of one program
/// often share a client.
#[test]
fn a_client_in_another_runtime() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(1))?;
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let (client, namespace) = runtime()?.block_on(open(&mut cluster))?;
    runtime()?.block_on(async {
        namespace.put("k", "v").await?;
        ensure!(client.topology().await?.nodes.len() == 1, "the client does not work");
        Ok(())
    })
}
