//! This build must open the disks of every release after kills under load: `killed*.tar.gz` in `tests/released/`.
//!
//! In each archive, node 3 lags, and two switches and two moves are unfinished. `ledger` has the acknowledged writes.

use std::{collections::BTreeMap, fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, binary, root, until};
use duet_proto::{ClusterName, Level};

use crate::commands::{document, refuse, run, succeed};

/// The namespaces, each with its mode after the switches.
const NAMESPACES: [(&str, &str); 6] = [
    ("busy", "strong"),
    ("to-eventual", "eventual"),
    ("to-strong", "strong"),
    ("spread", "eventual"),
    ("moved", "strong"),
    ("filled", "eventual"),
];

#[test]
fn the_killed_cluster_of_0_1_0_opens() -> Result<()> {
    open("9ddd992/killed", None)
}

#[test]
fn the_killed_cluster_of_0_1_1_opens_after_its_hold() -> Result<()> {
    open("f683ca4/killed", Some(Level(2)))
}

#[test]
fn the_killed_cluster_of_0_2_0_opens() -> Result<()> {
    open("d9fd985/killed", None)
}

#[test]
fn the_killed_cluster_of_0_3_0_opens() -> Result<()> {
    open("43d9c61/killed", None)
}

#[test]
fn the_killed_cluster_of_0_4_0_opens_and_stays_held() -> Result<()> {
    open("caec20c/killed", Some(Level(5)))
}

#[test]
fn the_killed_cluster_of_0_4_0_at_level_4_opens_after_its_hold() -> Result<()> {
    open("caec20c/killed-at-level-4", Some(Level(4)))
}

#[test]
fn a_lone_survivor_of_every_release_can_be_dumped() -> Result<()> {
    let rescued = Cluster::start(Layout::local(1))?;
    for release in ["9ddd992", "f683ca4", "d9fd985", "43d9c61", "caec20c"] {
        let (mut old, ledger) = unpack(&format!("{release}/killed"))?;

        // Alone, the node cannot raise its level. It names the way out.
        if release != "caec20c" {
            old.spawn(1)?;
            let advice = if release == "f683ca4" { "duet upgrade --raise" } else { "duetd --dump" };
            until("the node gives its advice", || {
                Ok(old.http(1, "/readyz").is_ok_and(|(_, why)| why.contains(advice)))
            })?;

            // Its closed replicas must not look like lost ones.
            let status = String::from_utf8(old.duet(None, &["status"])?.output()?.stdout)?;
            ensure!(status.contains(advice) && !status.contains("has no replica"), "{release}: {status}");
            ensure!(!status.contains("duet recover") && !status.contains("too few replicas"), "{release}: {status}");
            let upgrade = succeed(&old, "upgrade")?;
            ensure!(
                upgrade.contains("1 to 6") && upgrade.contains("serves only from level 5"),
                "{release}: {upgrade}"
            );
            old.stop(1)?;
        }

        let mut duetd = Command::new(binary("duetd")?);
        let dump = duetd.arg("--config").arg(old.node_folder(1).join("duetd.toml")).arg("--dump").output()?;
        ensure!(dump.status.success(), "{release}: {}", String::from_utf8_lossy(&dump.stderr));
        let file = old.path("dump.duet");
        fs::write(&file, dump.stdout)?;

        // With node 3 down, node 1 was part of each quorum.
        let name = format!("from-{release}");
        let restore = format!("snapshot restore {} busy --as {name} --ignore-time", file.display());
        succeed(&rescued, &restore)?;
        ledger.check(&rescued, "busy", &name).context(release)?;
    }
    Ok(())
}

/// Starts the nodes of an archive. `held` is the level at which an operator holds them.
fn open(archive: &str, held: Option<Level>) -> Result<()> {
    let (mut cluster, ledger) = unpack(archive)?;

    // A majority suffices, even with the lagging node.
    cluster.spawn(1)?;
    cluster.spawn(3)?;
    if held.is_some_and(|level| !level.is_served()) {
        until("the node names the hold", || {
            Ok(cluster.http(1, "/readyz").is_ok_and(|(_, why)| why.contains("is held")))
        })?;
        until("both nodes have reported their builds", || {
            let nodes = &document(&cluster, "upgrade")?["nodes"];
            Ok([0, 2].iter().all(|at| nodes[at]["newest"] == Level::NEWEST.0))
        })?;
        refuse(&cluster, "get busy k1", 3, "duet upgrade --raise")?;
        ensure!(level(&cluster)? == held, "the hold is ignored");

        // Node 2 still keeps the cluster from the newest level.
        run(&cluster, "upgrade --raise")?;
    }
    cluster.wait_ready(1)?;
    cluster.wait_ready(3)?;
    ensure!(level(&cluster)? == Some(Level::OLDEST_SERVED));
    ledger.check(&cluster, "busy", "busy")?;

    // With all nodes, the switches and the moves end.
    cluster.revive(2)?;
    for (name, mode) in NAMESPACES {
        until(&format!("{name} is stable"), || {
            let shown = document(&cluster, &format!("ns show {name}"))?;
            Ok(shown["mode"] == mode && shown["phase"] == "stable" && shown["nodes"] == serde_json::json!([1, 2, 3]))
        })?;
        until(&format!("the replicas of {name} agree"), || {
            Ok(run(&cluster, &format!("ns verify {name} --deep"))?.0 == 0)
        })?;
        ledger.check(&cluster, name, name)?;
    }

    if held == Some(Level::OLDEST_SERVED) {
        ensure!(level(&cluster)? == held, "the hold is ignored");
        succeed(&cluster, "upgrade --raise")?;
    }
    until("the level is the newest", || Ok(level(&cluster)? == Some(Level::NEWEST)))?;

    // Up to level 4, each of these settings has a key of its own.
    if archive.starts_with("43d9c61") || archive.starts_with("caec20c") {
        succeed(&cluster, "ns protect busy")?;
        refuse(&cluster, "ns switch busy --to eventual --yes", 1, "is pinned")?;
        ensure!(succeed(&cluster, "ns quota busy")?.contains("5,000"));
        ensure!(succeed(&cluster, "ns set-history busy")?.contains("36500"));
    }
    Ok(())
}

fn level(cluster: &Cluster) -> Result<Option<Level>> {
    Ok(serde_json::from_value(document(cluster, "upgrade")?["level"].take())?)
}

/// Returns a cluster with the disks of an archive. No node runs yet.
fn unpack(archive: &str) -> Result<(Cluster, Ledger)> {
    let cluster = Cluster::prepare_as(&ClusterName::new("playground")?, Layout::local(3))?;
    let file = root().join(format!("tests/released/{archive}.tar.gz"));
    let status = Command::new("tar").arg("xzf").arg(file).current_dir(cluster.path("")).status()?;
    ensure!(status.success(), "tar: {status}");

    for id in cluster.ids() {
        fs::rename(cluster.path(&format!("pg/node{id}/data")), cluster.node_folder(id).join("data"))?;
    }
    let ledger = Ledger(fs::read_to_string(cluster.path("ledger"))?);
    Ok((cluster, ledger))
}

/// The lines `NAMESPACE KEY EFFECT` that `tests/released/make-killed` has written.
struct Ledger(String);

impl Ledger {
    /// Checks that the namespace `name` has the writes that were acknowledged in `written_to`.
    fn check(&self, cluster: &Cluster, written_to: &str, name: &str) -> Result<()> {
        let mut found = BTreeMap::new();
        for line in
            String::from_utf8(cluster.duet(None, &["--timeout", "30s", "export", name, "-"])?.output()?.stdout)?
                .lines()
        {
            let record: serde_json::Value = serde_json::from_str(line)?;
            let value = record["value"].as_str().or(record["counter"].as_str()).context("a value")?;
            found.insert(record["key"].as_str().context("a key")?.to_owned(), value.to_owned());
        }

        let writes =
            self.0.lines().filter_map(|line| line.strip_prefix(written_to)?.strip_prefix(' ')?.split_once(' '));
        let additions = writes.clone().filter(|(_, effect)| *effect == "+").count();
        let last_effects = BTreeMap::from_iter(writes);
        ensure!(last_effects.len() > 10, "the ledger has too few writes of {written_to}");

        for (key, effect) in last_effects {
            let value = found.get(key).map(String::as_str);
            let holds = match effect {
                "?" => true,
                "-" => value.is_none(),
                "+" => value.and_then(|sum| sum.parse().ok()) >= Some(additions),
                written => value == Some(written),
            };
            ensure!(holds, "{name} has {value:?} for {key}, after the acknowledged `{effect}`");
        }
        Ok(())
    }
}
