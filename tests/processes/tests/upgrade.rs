//! Upgrades a cluster of the last release node by node, while clients write and namespaces are
//! switched.
//!
//! `make upgrade-test` builds the release, and names the folder of its programs in
//! `DUET_RELEASED_BIN_DIR`.

use std::{path::PathBuf, process::Stdio, time::Instant};

use anyhow::{Context, Result, ensure};
use duet_client::{Level, Mode, NewNamespace};
use duet_kit::{Cluster, Layout, Ledger, PATIENCE, Port, Writers, retry_until_answered};
use tokio::time::{Duration, sleep};

use crate::etcd::{FUTURE, transaction_with_a_future_read};

/// The programs of the release.
struct Builds {
    duetd: PathBuf,
    duet: PathBuf,
}

impl Builds {
    fn find() -> Result<Builds> {
        let folder = std::env::var_os("DUET_RELEASED_BIN_DIR");
        let folder = PathBuf::from(folder.context("DUET_RELEASED_BIN_DIR is not set; make upgrade-test sets it")?);
        Ok(Builds { duetd: folder.join("duetd"), duet: folder.join("duet") })
    }

    /// Returns the output of the released `duet`.
    fn old(&self, cluster: &Cluster, arguments: &[&str]) -> Result<String> {
        let output = cluster.duet(Some(&self.duet), arguments)?.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "the released duet {arguments:?}: {}: {said}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// Stops a node cleanly and starts it with another build.
fn replace(cluster: &mut Cluster, id: u32, program: Option<&PathBuf>) -> Result<()> {
    ensure!(cluster.stop(id)?.success(), "node {id} did not stop cleanly");
    cluster.install(id, program.cloned())?;
    cluster.revive(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs other programs"]
async fn from_the_last_release_without_a_failed_request() -> Result<()> {
    let builds = Builds::find()?;
    let etcd = Port::claim()?;
    let mut layout = Layout::local(3);
    layout.hosts[0].settings = format!(r#"etcd.listeners = {{ "127.0.0.1:{}" = "config" }}"#, etcd.number());
    let mut cluster = Cluster::prepare(layout)?;
    for id in cluster.ids() {
        cluster.install(id, Some(builds.duetd.clone()))?;
        cluster.spawn(id)?;
    }
    for id in cluster.ids() {
        cluster.wait_ready(id)?;
    }

    // The client of this build must work with a cluster of the release.
    let client = cluster.client().await?;
    for (name, new) in [
        ("strong", NewNamespace::strong()),
        ("eventual", NewNamespace::eventual()),
        ("switched", NewNamespace::eventual()),
        ("old", NewNamespace::strong()),
    ] {
        client.admin().timeout(PATIENCE).create_namespace(name, new).await?;
    }
    builds.old(&cluster, &["--timeout", "30s", "upgrade", "--raise"])?;
    builds.old(&cluster, &["--timeout", "30s", "ns", "create", "config", "--history", "10m"])?;
    let released_level = client.upgrade().await?.level;
    client.timestamps(1).await?;
    let sessions = ["strong", "eventual"];
    for name in sessions {
        builds.old(&cluster, &["put", name, "session", "x", "--ttl", "10m"])?;
    }
    let status = cluster.duet(None, &["status"])?.output()?;
    ensure!(status.status.success(), "this build's status of a released cluster: {status:?}");

    let mut loads = Vec::new();
    for name in ["strong", "eventual", "switched"] {
        let namespace = client.namespace(name)?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(50).await?;
        loads.push((name, namespace, ledger, writers));
    }
    let mut bench = cluster.duet(Some(&builds.duet), &["-o", "json", "bench", "old", "--duration", "30s"])?;
    let bench = bench.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    // Node 1 returns to the release once. A switch is in progress at each step.
    let old = Some(&builds.duetd);
    let steps = [(1, None), (1, old), (1, None), (2, None), (3, None)];
    for ((id, program), to) in steps.into_iter().zip([Mode::Strong, Mode::Eventual].into_iter().cycle()) {
        client.admin().timeout(PATIENCE).switch_mode("switched", to, Vec::new()).await?;
        replace(&mut cluster, id, program)?;
        let deadline = Instant::now() + PATIENCE;
        while retry_until_answered(async || client.admin().switch("switched").await).await?.progress.is_some() {
            ensure!(Instant::now() < deadline, "the switch to {to} does not end");
            sleep(Duration::from_millis(50)).await;
        }
        for (name, _, ledger, _) in &loads {
            ledger.progress(50).await.with_context(|| format!("{name}, after node {id}"))?;
        }
        // A transaction of etcd that fails changes nothing, whichever builds take part.
        for (holds, error) in [(true, None), (false, Some(FUTURE))] {
            let found = transaction_with_a_future_read(&etcd, holds, false)?;
            ensure!(found == (error.map(str::to_owned), holds), "after node {id}, a transaction has {found:?}");
        }
        println!("node {id} runs {}", if program.is_some() { "the release" } else { "this build" });
    }
    let bench = bench.wait_with_output()?;
    ensure!(bench.status.success(), "the released bench: {}", String::from_utf8_lossy(&bench.stderr));

    // All nodes support the next level, so the cluster rises to it.
    let raised = cluster.duet(None, &["--timeout", "30s", "upgrade", "--raise"])?.output()?;
    ensure!(raised.status.success(), "{raised:?}");
    let first = client.timestamps(3).await?;
    ensure!(client.timestamps(1).await?.start >= first.end, "timestamps rise");

    for (name, namespace, ledger, writers) in loads {
        let tally = writers.finish().await?;
        let keys = ledger.verify(&namespace).await?;
        println!("{name}: {tally}; {keys} keys verified");
        ensure!(tally.refused == 0 && tally.unknown == 0, "{name}: {tally}");
    }

    for name in sessions {
        ensure!(builds.old(&cluster, &["get", name, "session"])? == "x\n", "a value of {name} has ended early");
    }

    // The released programs must work with the new cluster.
    builds.old(&cluster, &["put", "old", "k", "v"])?;
    ensure!(builds.old(&cluster, &["get", "old", "k"])? == "v\n", "the released duet reads what it wrote");
    builds.old(&cluster, &["status"])?;

    if released_level == Level::NEWEST {
        // The level has not risen, so the way back is still open.
        replace(&mut cluster, 3, old)?;
        return builds.old(&cluster, &["--timeout", "30s", "ns", "verify", "old"]).map(drop);
    }

    // The release can no longer open the disk. It must refuse it, and change nothing.
    cluster.stop(3)?;
    cluster.install(3, Some(builds.duetd.clone()))?;
    cluster.spawn(3)?;
    let ended = cluster.wait_end(3)?;
    ensure!(ended.code() == Some(2), "the release on a disk of a later level ended with {ended}");
    ensure!(cluster.log(3).contains(&format!("feature level {}", Level::NEWEST)), "{}", cluster.log(3));
    cluster.install(3, None)?;
    cluster.revive(3)
}
