//! Real daemons whose namespaces are switched while clients write. Nodes are killed at each step of
//! both directions, cut off in each phase, or left out.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use duet_client::{Client, Mode, Namespace, NewNamespace};
use duet_kit::{
    Cluster, Layout, Ledger, PATIENCE, Relays, SwitchInProgress, Writers, agreed, leader, retry_until_answered,
    settled,
};
use duet_proto::Consistency;

/// The namespace of every test here.
const NAMESPACE: &str = "orders";
/// The failpoints on the way from eventual to strong.
const TO_STRONG: [&str; 8] = [
    "switch.gathering",
    "switch.fenced",
    "switch.sealed",
    "switch.converging",
    "switch.converged",
    "switch.activated",
    "switch.created",
    "switch.retired",
];
/// The failpoints on the way back. The old group is removed later, while clients write.
const TO_EVENTUAL: [&str; 4] = ["switch.seal_proposed", "switch.activated", "switch.opened", "switch.retired"];

/// Connects a client, and creates the namespace in eventual mode.
async fn open(cluster: &mut Cluster, copies: u32) -> Result<(Client, Namespace)> {
    let client = cluster.client().await?;
    let new = NewNamespace { copies, ..NewNamespace::eventual() };
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, new).await?;
    let namespace = client.namespace(NAMESPACE)?;
    settled(&client, NAMESPACE, cluster.ids().len()).await?;
    Ok((client, namespace))
}

/// Each node dies when it reaches a certain step of the switch. One of them leads the catalog.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_at_each_step() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster, 2).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        let mut strong = 0;
        let mut deaths = 0;
        for round in 0..TO_STRONG.len() {
            for (to, place) in [(Mode::Strong, TO_STRONG[round]), (Mode::Eventual, TO_EVENTUAL[round % 4])] {
                ledger.progress(20).await?;
                for id in cluster.ids() {
                    cluster.set_failpoint(id, place)?;
                }
                let told = || format!("to {to}, dying at {place}");
                let mut switching =
                    SwitchInProgress::begin(cluster, &client, NAMESPACE, to, &[]).await.with_context(told)?;
                switching.wait_for_end(cluster).await.with_context(told)?;
                // The steps after the switch take some time.
                let deadline = Instant::now() + PATIENCE;
                while switching.died.is_empty() {
                    switching.revive(cluster)?;
                    ensure!(Instant::now() < deadline, "{}: no node reaches this step", told());
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                let reached = cluster.ids().into_iter().filter(|id| !cluster.remove_failpoint(*id)).count();
                while switching.died.len() < reached {
                    switching.revive(cluster)?;
                    ensure!(Instant::now() < deadline, "{}: a node survives its failpoint", told());
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                println!("{}: nodes {:?} died", told(), switching.died);
                deaths += switching.died.len();
                strong += u32::from(to == Mode::Strong);
                for id in cluster.ids() {
                    cluster.wait_ready(id)?;
                }
                ledger.progress(20).await.with_context(|| format!("{}: writes do not continue", told()))?;
            }
        }
        writers.finish().await?;
        agreed(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("{strong} switches each way, {deaths} deaths: {}; {keys} keys verified", ledger.tally());
        Ok(())
    })
    .await
}

/// Each node is killed at a random moment of a switch, also the leader of the catalog.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_killed_during_a_switch() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster, 1).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        for round in 0..6 {
            let to = if round % 2 == 0 { Mode::Strong } else { Mode::Eventual };
            ledger.progress(50).await?;
            let catalog = leader(&client, duet_proto::NamespaceName::SYSTEM).await?;
            let victim = if round < 2 { catalog } else { 1 + round / 2 % 3 };
            let mut switching = SwitchInProgress::begin(cluster, &client, NAMESPACE, to, &[]).await?;
            cluster.kill(victim)?;
            cluster.spawn(victim)?;
            switching.wait_for_end(cluster).await.with_context(|| format!("to {to}, node {victim} was killed"))?;
            cluster.wait_ready(victim)?;
        }
        ledger.progress(50).await?;
        writers.finish().await?;
        agreed(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("6 switches with a kill each: {}; {keys} keys verified", ledger.tally());
        Ok(())
    })
    .await
}

/// A node is cut off from the others while a failpoint keeps the switch in one of its phases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_in_each_phase() -> Result<()> {
    let relays = Relays::open(3)?;
    Cluster::with(relays.layout(), async |cluster| {
        let (client, namespace) = open(cluster, 2).await?;
        let ledger = Ledger::new();
        let nodes = Vec::from_iter(cluster.ids());
        let writers = Writers::on_members(cluster, &nodes, NAMESPACE, &ledger, 2)?;
        let phases = [
            (Mode::Strong, "switch.gathering"),
            (Mode::Eventual, "switch.seal_proposed"),
            (Mode::Strong, "switch.fenced"),
            (Mode::Eventual, "switch.activated"),
            (Mode::Strong, "switch.sealed"),
            (Mode::Eventual, "switch.opened"),
            (Mode::Strong, "switch.converging"),
            (Mode::Eventual, "switch.seal_proposed"),
            (Mode::Strong, "switch.converged"),
            (Mode::Eventual, "switch.opened"),
            (Mode::Strong, "switch.created"),
        ];
        for (round, (to, place)) in (0..).zip(phases) {
            ledger.progress(20).await?;
            for id in cluster.ids() {
                cluster.set_failpoint(id, &format!("hold {place}"))?;
            }
            let told = || format!("to {to}, cut off at {place}");
            let mut switching =
                SwitchInProgress::begin(cluster, &client, NAMESPACE, to, &[]).await.with_context(told)?;
            let deadline = Instant::now() + PATIENCE;
            let held = loop {
                if let Some(id) = cluster.ids().into_iter().find(|id| cluster.waits_at_failpoint(*id)) {
                    break id;
                }
                ensure!(Instant::now() < deadline, "{}: no node reaches this step", told());
                tokio::time::sleep(Duration::from_millis(5)).await;
            };
            // Isolate the node that waits at its failpoint, or another one.
            let mut lonely = if round % 3 == 0 { held } else { 1 + held % 3 };
            relays.split(&[lonely]);
            for id in cluster.ids() {
                cluster.set_failpoint(id, "")?;
            }
            // The new group may have begun without a slow member. Until that has its copy, it needs both others.
            if place == "switch.created" {
                let info = loop {
                    match switching.look().await? {
                        Some(info) if info.progress.is_none() => break info,
                        _ => ensure!(Instant::now() < deadline, "{}: the catalog lacks the new epoch", told()),
                    }
                };
                lonely = info.owed.first().map_or(lonely, |(node, _)| node.0);
                relays.split(&[lonely]);
            }
            ledger
                .progress(20)
                .await
                .with_context(|| format!("{}: writes do not continue without node {lonely}", told()))?;
            relays.heal();
            switching.wait_for_end(cluster).await.with_context(told)?;
            println!("{}: node {held} waited there, node {lonely} was cut off; {}", told(), ledger.tally());
            ledger.progress(20).await.with_context(|| format!("{}: healed", told()))?;
        }
        writers.finish().await?;
        let mut last = SwitchInProgress::begin(cluster, &client, NAMESPACE, Mode::Eventual, &[]).await?;
        last.wait_for_end(cluster).await?;
        agreed(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("{} partitions: {}; {keys} keys verified", phases.len(), ledger.tally());
        Ok(())
    })
    .await
}

/// A member with writes of its own is left out of a switch. When it returns, it must bring these
/// writes, although it is killed several times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_left_out_returns() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster, 1).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "contested", "early".into()).await?;
        settled(&client, NAMESPACE, 3).await?;
        for id in [1, 2] {
            cluster.kill(id)?;
        }
        let mut lonely = cluster.direct(3).await?;
        for number in 0..300 {
            let key = format!("alone-{number:03}");
            let value = format!("{number}");
            let written = lonely.put(NAMESPACE, &key, value.clone()).await?;
            let answer = written.with_context(|| format!("{key} of a member alone"))?;
            let duet_proto::Outcome::Written(stamp) = answer.outcome else { anyhow::bail!("{answer:?}") };
            ledger.note(&key, value.into(), Ok(stamp));
        }
        // No client will see this value, because a later one is written before it arrives.
        lonely.put(NAMESPACE, "contested", "late").await??;
        cluster.kill(3)?;
        for id in [1, 2] {
            cluster.spawn(id)?;
        }
        for id in [1, 2] {
            cluster.wait_ready(id)?;
        }
        // Too few members are left for the switch. Writes continue in the old mode until an
        // operator excludes the missing member.
        let mut switching = SwitchInProgress::begin(cluster, &client, NAMESPACE, Mode::Strong, &[]).await?;
        // The client may still have a connection to a node that was killed.
        retry_until_answered(async || namespace.repeatable(true).put("meanwhile", "value").await).await?;
        ensure!(
            !switching.is_over().await?,
            "the switch did not wait for a member that may have the only copy of a write"
        );
        let waits = switching.look().await?.and_then(|info| info.progress).map(|progress| progress.waits_for);
        println!("the switch waits for {waits:?}");
        client.admin().timeout(PATIENCE).switch_mode(NAMESPACE, Mode::Strong, vec![duet_client::NodeId(3)]).await?;
        switching.wait_for_end(cluster).await?;
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(50).await.context("strong, without a member")?;
        retry_until_answered(async || ledger.put(&namespace, "contested", "after".into()).await).await?;
        for place in ["late.stashed", "late.proposed", "late.brought"] {
            cluster.set_failpoint(3, place)?;
            if cluster.pid(3).is_err() {
                cluster.spawn(3)?;
            }
            let end = cluster.wait_end(3).with_context(|| format!("{place}: node 3 does not reach this step"))?;
            println!("{place}: node 3 ended with {end}");
        }
        cluster.revive(3)?;
        switching.wait_for_late_writes(cluster).await?;
        writers.finish().await?;
        agreed(&client, NAMESPACE, 3).await?;
        let mut direct = cluster.direct(3).await?;
        let contested = direct.get(NAMESPACE, "contested", Consistency::Linearizable).await??;
        ensure!(contested.is_some_and(|(_, value)| value == "after"), "a late write has replaced a later one");
        let shown = cluster.duet(None, &["ns", "show", NAMESPACE, "--late"])?.output()?;
        let shown = String::from_utf8(shown.stdout)?;
        let has = |state: &str, key: &str| shown.lines().any(|line| line.contains(state) && line.contains(key));
        ensure!(
            has("superseded", "contested") && has("brought", "alone-299") && !has("superseded", "alone"),
            "{shown}"
        );
        let keys = ledger.verify(&namespace).await?;
        println!("late writes: {}; {keys} keys verified", ledger.tally());
        Ok(())
    })
    .await
}
