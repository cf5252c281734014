//! Tests deferred writes and cut-off nodes through the command line, and the outage of the README.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, Relays, binary, root, until};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;
use tempfile::TempDir;

use crate::commands::{document, expect, refuse, run, succeed};

/// Runs a write on node 3, and returns its ticket.
fn defer(cluster: &Cluster, command: &str) -> Result<String> {
    let answer = document(cluster, &format!("{command} --defer --only-nodes 3"))?;
    ensure!(answer.get("version").is_none(), "{command}: {answer}");
    Ok(answer["deferred"].as_str().with_context(|| format!("{command}: {answer}"))?.to_owned())
}

#[test]
fn the_delete_of_a_prefix_holds_against_the_writes_of_a_cut_off_node() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = Cluster::start(relays.layout())?;
    for command in ["upgrade --raise", "ns create users --mode eventual", "put users first 1 --copies 3"] {
        succeed(&cluster, command)?;
    }

    relays.split(&[3]);
    expect(&cluster, &[("put users ada/card 1 --only-nodes 3", ""), ("put users bob/card 2 --only-nodes 3", "")])?;
    let switch = "ns switch users --to strong --without 3 --yes --only-nodes 1,2";
    until("the others have switched", || Ok(run(&cluster, switch)?.0 == 0))?;
    succeed(&cluster, "del users --prefix ada/ --yes --only-nodes 1,2")?;

    relays.heal();
    until("the late writes have arrived", || Ok(run(&cluster, "get users bob/card")?.1 == "2\n"))?;
    until("the loser is listed", || Ok(run(&cluster, "conflicts users")?.1.contains("ada/card")))?;
    refuse(&cluster, "get users ada/card", 4, "")
}

#[test]
fn a_cut_off_node_defers_writes_and_lists_the_refused_ones() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = Cluster::start(relays.layout())?;
    succeed(&cluster, "upgrade --raise")?;
    succeed(&cluster, "ns create stock")?;
    expect(&cluster, &[("ns set-deferred stock", "off\n"), ("ns set-deferred stock on", "on\n")])?;

    // With a quorum, the option changes nothing.
    expect(&cluster, &[("put stock price 4 --defer", ""), ("put stock offer none", "")])?;
    expect(&cluster, &[("add stock tea 5 --defer", "5\n")])?;
    until("node 3 has the stock", || Ok(run(&cluster, "get stock tea --local --only-nodes 3")?.1 == "5\n"))?;

    // The link drops, and node 3 notices it.
    relays.split(&[3]);
    until("node 3 is cut off", || Ok(document(&cluster, "status")?["nodes"][2]["cut_off_since_ms"].is_u64()))?;
    until("node 3 has no quorum", || Ok(run(&cluster, "get stock price --only-nodes 3")?.0 == 5))?;
    refuse(&cluster, "put stock price 9 --only-nodes 3", 5, "no quorum")?;

    // Both sides write.
    let price = defer(&cluster, "put stock price 5")?;
    let offer = defer(&cluster, "del stock offer")?;
    for write in ["add stock tea -2", "cas stock new 1 --absent", "set add stock tags red", "map set stock cart a 1"]
    {
        defer(&cluster, write)?;
    }
    expect(&cluster, &[("put stock price 6 --only-nodes 1,2", ""), ("put stock offer tea --only-nodes 1,2", "")])?;

    // Only reads that opt in see the waiting writes.
    expect(
        &cluster,
        &[
            ("get stock tea --local --only-nodes 3", "5\n"),
            ("get stock tea --deferred --only-nodes 3", "3\n"),
            ("get stock price --deferred --only-nodes 3", "5\n"),
            ("set has stock tags red --deferred --only-nodes 3", ""),
            ("map get stock cart a --deferred --only-nodes 3", "1\n"),
        ],
    )?;

    refuse(&cluster, "get stock offer --deferred --only-nodes 3", 4, "has no plain value")?;
    refuse(&cluster, "cas stock new 2 --absent --defer --only-nodes 3", 4, "from a deferred write")?;
    refuse(&cluster, "deferred stock --dismiss 9-1", 4, "node 9 not found")?;
    refuse(&cluster, "deferred stok", 4, "not found")?;

    // The cut-off node describes itself, and its list names the silent nodes.
    let status = document(&cluster, "status --only-nodes 3")?;
    ensure!(status["deferred"]["stock"] == json!({"waiting": 6, "refused": 0}), "{status}");
    ensure!(document(&cluster, "ns show stock --only-nodes 3")?["deferred"] == true);
    succeed(&cluster, "ns quota stock --only-nodes 3")?;
    let list = document(&cluster, "deferred stock --only-nodes 3")?;
    ensure!(list["writes"][0]["then"] == json!([{"put": "price", "value": "5"}]), "{list}");
    ensure!(list["silent"] == json!([1, 2]) && list["error"]["code"] == "incomplete", "{list}");

    // Neither a switch nor a removal drops the writes unnoticed.
    let plan = document(&cluster, "ns switch stock --to eventual --plan --only-nodes 1,2")?;
    ensure!(plan["blocks"].to_string().contains("set-deferred stock off"), "{plan}");
    refuse(&cluster, "node remove 3", 2, "6 waiting")?;

    // After the outage, the writes that would replace unseen values are refused.
    relays.heal();
    until("the writes have settled", || {
        Ok(document(&cluster, "status")?["deferred"]["stock"] == json!({"waiting": 0, "refused": 2}))
    })?;
    expect(&cluster, &[("get stock tea", "3\n"), ("get stock price", "6\n"), ("get stock new", "1\n")])?;
    ensure!(succeed(&cluster, "deferred stock --refused")?.contains("another client has changed the value"));

    // One refused write runs again, and the other one is dismissed.
    succeed(&cluster, &format!("deferred stock --run-again {price}"))?;
    refuse(&cluster, &format!("deferred stock --run-again {price}"), 4, "lists no write")?;
    refuse(&cluster, "deferred stock --dismiss-all", 2, "--yes")?;
    succeed(&cluster, &format!("deferred stock --dismiss {offer}"))?;
    expect(&cluster, &[("get stock price", "5\n"), ("get stock offer", "tea\n"), ("deferred stock", "")])
}

#[test]
fn snapshots_and_backups_keep_the_setting() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let snapshot = cluster.path("saved.snapshot").display().to_string();
    let backup = cluster.path("backup").display().to_string();
    succeed(&cluster, "upgrade --raise")?;
    succeed(&cluster, "ns create stock")?;
    succeed(&cluster, "ns set-deferred stock on")?;
    succeed(&cluster, &format!("snapshot save {snapshot}"))?;
    succeed(&cluster, &format!("backup {backup}"))?;

    for restore in [format!("snapshot restore {snapshot} stock"), format!("restore {backup} stock")] {
        succeed(&cluster, "ns delete stock --yes")?;
        succeed(&cluster, &restore)?;
        expect(&cluster, &[("ns set-deferred stock", "on\n")])?;
    }
    Ok(())
}

/// A process that stops with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

#[test]
fn the_outage_of_the_readme_runs_in_a_playground() -> Result<()> {
    let folder = TempDir::new()?;
    let duet = |arguments: &str| {
        let mut command = Command::new(binary("duet")?);
        command.env_clear().env("HOME", folder.path()).env("DUETD", binary("duetd")?).current_dir(&folder);
        command.args(arguments.split_whitespace());
        anyhow::Ok(command)
    };
    ensure!(duet("playground cut 3")?.output()?.status.code() == Some(1), "no playground runs yet");
    let mut playground = Running(duet("playground --sites 1 --base-port 0 --json")?.stdout(Stdio::piped()).spawn()?);
    BufReader::new(playground.0.stdout.take().context("no output")?).read_line(&mut String::new())?;
    for command in ["context use playground", "upgrade --raise --timeout 20s"] {
        ensure!(duet(command)?.status()?.success(), "{command}");
    }
    for unknown in ["playground cut 4", "playground cut shop-2"] {
        ensure!(duet(unknown)?.output()?.status.code() == Some(2), "{unknown}");
    }

    // A cut also reaches a shop that the playground has not started.
    let home = folder.path().join(".playground/shop-1");
    let pid = Pid::from_raw(fs::read_to_string(home.join("pid"))?.trim().parse()?);
    kill(pid, Signal::SIGKILL)?;
    until("the shop has ended", || Ok(kill(pid, None).is_err()))?;
    let _shop = Running(Command::new(binary("duetd")?).arg("--config").arg(home.join("duetd.toml")).spawn()?);
    until("the shop serves", || Ok(duet("ns list --context playground-shop-1")?.output()?.status.success()))?;

    let readme = fs::read_to_string(root().join("README.md"))?;
    let section = readme.split("\n## ").find(|section| section.starts_with("Try an outage")).context("no section")?;
    let block = section.split("```").nth(1).context("no commands")?;
    for step in block.split("\n$ duet ").skip(1) {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        let command = line.split('#').next().unwrap_or_default();

        // A reader takes a moment between two commands, so the test repeats each command that only reads.
        let only_reads = command.starts_with("get ");
        until(command, || {
            let output = duet(command)?.env("DUET_TIMEOUT", "20s").output()?;
            let shown = String::from_utf8_lossy(&output.stdout);
            let fits = output.status.success() && expected.trim().split('…').all(|part| shown.contains(part));
            ensure!(fits || only_reads, "{command}: {output:?}");
            Ok(fits)
        })?;
    }

    ensure!(duet("playground cut 3")?.status()?.success());
    until("the node is cut off", || {
        Ok(String::from_utf8(duet("status --only-nodes 3")?.output()?.stdout)?.contains("node 3 is cut off"))
    })
}
