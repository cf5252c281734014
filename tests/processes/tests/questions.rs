//! A command asks before a loss, and fails if it has no terminal to ask on. No setting is accepted silently without an effect.

use std::process::Command;

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout, binary};

use crate::commands::{document, expect, refuse, succeed};

#[test]
fn a_script_destroys_nothing_without_yes() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    for command in ["ns create ledger --history 7d", "put ledger a/1 old", "put ledger a/1 new"] {
        succeed(&cluster, command)?;
    }
    let revision = document(&cluster, "get ledger a/1 --details")?["revision"].as_u64().unwrap_or_default();

    for command in [
        "ns switch ledger --to eventual",
        "ns set-history ledger off",
        "ns set-history ledger 1h",
        "ns set-history ledger 5rev",
        "ns compact ledger 1000",
        "del ledger --prefix a/",
    ] {
        refuse(&cluster, command, 2, "add --yes")?;
    }
    refuse(&cluster, "ns set-history ledger 24", 2, "needs a unit")?;
    expect(&cluster, &[("get ledger a/1", "new\n"), (&format!("get ledger a/1 --at {}", revision - 1), "old\n")])?;

    // Without a loss, there is no question.
    for command in
        ["ns set-history ledger 8d", "del ledger --prefix b/", "ns create plain", "ns switch plain --to eventual"]
    {
        succeed(&cluster, command)?;
    }
    succeed(&cluster, "ns set-history ledger off --yes").map(drop)
}

#[test]
fn an_import_asks_before_it_changes_a_ttl_and_a_restore_only_before_a_change() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let [file, backup] = ["records.jsonl", "backup"].map(|name| cluster.path(name).display().to_string());
    for command in ["ns create shop", "put shop lasting 1", "put shop login 1 --ttl 1d", "set add shop tags red"] {
        succeed(&cluster, command)?;
    }

    for (records, exit, part) in [
        (r#"{"key":"lasting","value":"1","ttl":60}"#, 2, "(lasting)"),
        (r#"{"key":"login","value":"1","ttl":60}"#, 2, "(login)"),
        (r#"{"key":"login","value":"1"}"#, 2, "(login)"),
        (r#"{"key":"tags","member":"green","ttl":60}"#, 2, "(tags)"),
        (r#"{"key":"new","value":"1"} {"key":"tags","value":"1"}"#, 1, "another type for 1 key (tags)"),
    ] {
        std::fs::write(&file, records)?;
        refuse(&cluster, &format!("import shop {file}"), exit, part)?;
    }
    refuse(&cluster, "get shop new", 4, "")?;
    std::fs::write(&file, r#"{"key":"login","value":"1","ttl":"2d"} {"key":"new","member":"a","ttl":"1d"}"#)?;
    succeed(&cluster, &format!("import shop {file}"))?;

    succeed(&cluster, &format!("backup {backup}"))?;
    succeed(&cluster, &format!("restore {backup}"))?;
    succeed(&cluster, "put shop lasting 2")?;
    refuse(&cluster, &format!("restore {backup}"), 2, "--yes")
}

#[test]
fn a_silent_node_is_a_reason_to_ask() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(3))?;
    for command in
        ["ns create carts --mode eventual --nodes 1,2,3", "ns create stock --nodes 1,2", "ns set-deferred stock on"]
    {
        succeed(&cluster, command)?;
    }
    cluster.kill(3)?;

    refuse(&cluster, "ns delete carts", 2, "no answer from node 3")?;
    refuse(&cluster, "node remove 3", 2, "deferred writes to stock may be lost")
}

#[test]
fn a_setting_of_strong_mode_is_inactive_in_an_eventual_namespace() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    succeed(&cluster, "ns create carts --mode eventual")?;
    let settings = ["ns set-history carts 24h", "ns set-deferred carts on"];
    for command in settings {
        ensure!(document(&cluster, command)?["active"] == false, "{command}");
    }

    succeed(&cluster, "ns switch carts --to strong")?;
    for command in settings {
        ensure!(document(&cluster, command)?["active"] == true, "{command}");
    }
    Ok(())
}

#[test]
fn a_mistyped_variable_is_an_error() -> Result<()> {
    let said = |name: &str, value: &str| {
        let output = Command::new(binary("duetd")?).env_clear().env(name, value).arg("--check-config").output()?;
        anyhow::Ok(String::from_utf8(output.stderr)?)
    };
    let mistyped = said("DUETD_API_CLIENT", "ca.pem")?;
    ensure!(mistyped.contains("unknown variable DUETD_API_CLIENT; did you mean `DUETD_API_CLIENTS`?"), "{mistyped}");

    // Kubernetes sets these for a service with the name duetd.
    for (name, value) in [("DUETD_PORT", "udp://10.0.0.1:7400"), ("DUETD_SERVICE_HOST", "10.0.0.1")] {
        ensure!(!said(name, value)?.contains("unknown variable"), "{name}");
    }
    Ok(())
}
