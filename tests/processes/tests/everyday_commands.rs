//! Tests contexts, and the commands with which people look around.

use std::{
    fs::File,
    io::Read,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout, binary, until};

use crate::commands::{expect, refuse, succeed};

#[test]
fn a_named_context_overrides_variables_and_the_chosen_one_does_not() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let home = ("XDG_CONFIG_HOME", cluster.path("config"));
    let add =
        || anyhow::Ok(cluster.duet(None, &["context", "add", "prod"])?.envs([home.clone()]).output()?.status.code());
    ensure!((add()?, add()?) == (Some(0), Some(1)));
    let partial = Command::new(binary("duet")?)
        .env_clear()
        .envs([home.clone()])
        .args(["context", "add", "partial", "--endpoints", "127.0.0.1:7400"])
        .output()?;
    ensure!(String::from_utf8_lossy(&partial.stderr).contains("add them to this command"), "{partial:?}");
    let wrong = Some(("DUET_CERT", "missing.pem"));
    for (command, variable, code) in [
        ("whoami", None, 2),
        ("whoami", Some(("DUET_CONTEXT", "prod")), 0),
        ("whoami --context prod", wrong, 0),
        ("--context prod whoami --cert missing.pem", None, 1),
        ("whoami --context other", None, 2),
        ("context use ../prod", None, 2),
        ("context use other", None, 4),
        ("context use prod", None, 0),
        ("whoami", None, 0),
        ("whoami", wrong, 1),
        ("context delete prod", None, 0),
        ("whoami", None, 2),
    ] {
        let output = Command::new(binary("duet")?)
            .env_clear()
            .envs([home.clone()])
            .envs(variable)
            .args(["--timeout", "20s"])
            .args(command.split(' '))
            .output()?;
        ensure!(output.status.code() == Some(code), "{command} with {variable:?}: {output:?}");
    }
    Ok(())
}

#[test]
fn keys_are_counted_reversed_and_described_in_both_modes() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    succeed(&cluster, "upgrade --raise")?;
    let file = cluster.path("keys.tsv");
    std::fs::write(&file, String::from_iter((0..12_000).map(|number| format!("k{number:05}\t{number}\n"))))?;
    for command in [
        "ns create shop --history 1h",
        &format!("import shop {}", file.display()),
        "add shop visits 5 --ttl 2h",
        "put shop a 1 --ttl 2h",
    ] {
        succeed(&cluster, command)?;
    }
    let details = |key: &str| {
        anyhow::Ok(succeed(&cluster, &format!("get shop {key} --details --json"))?.parse::<serde_json::Value>()?)
    };
    ensure!(details("a")?["revision"].is_u64());
    for mode in ["eventual", "strong"] {
        succeed(&cluster, &format!("ns switch shop --to {mode} --yes"))?;
        expect(
            &cluster,
            &[("scan shop --count", "12002\n"), ("scan shop --reverse --limit 2", "visits\t5\nk11999\t11999\n")],
        )?;
        for (key, kind, expires) in [("a", "plain", true), ("visits", "counter", true), ("k00000", "plain", false)] {
            let found = details(key)?;
            ensure!(found["type"] == kind && found["expires_ms"].is_u64() == expires, "{found}");
        }
        refuse(&cluster, "get shop none --details", 4, "does not exist")?;
    }
    let mut export =
        cluster.duet(None, &["--timeout", "20s", "export", "shop", "-"])?.stdout(Stdio::piped()).spawn()?;
    drop(export.stdout.take());
    ensure!(export.wait()?.success(), "a closed pipe has failed the export");
    Ok(())
}

/// Runs a command with a short answer, and returns the text that a terminal gets.
fn on_terminal(cluster: &Cluster, command: &str) -> Result<String> {
    let size = nix::pty::Winsize { ws_row: 24, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
    let terminal = nix::pty::openpty(&size, None)?;
    let status =
        cluster.duet(None, &["--timeout", "20s"])?.args(command.split(' ')).stdout(terminal.slave).status()?;
    ensure!(status.success(), "{command}: {status}");
    let mut text = Vec::new();
    // Linux reports the end of a terminal's output as an error.
    let _ = File::from(terminal.master).read_to_end(&mut text);
    Ok(String::from_utf8(text)?)
}

#[test]
fn terminals_get_the_new_words_and_scripts_keep_the_earlier_ones() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    for command in [
        "upgrade --raise",
        "ns create shop --nodes 1",
        "grant shop --to ada --read",
        "put shop a 1",
        "expire shop a 1h30m",
    ] {
        succeed(&cluster, command)?;
    }
    for (command, terminal, pipe) in [
        ("ns list", "REPLICAS", "MEMBERS"),
        ("ns list", " majority\r\n", " 1\n"),
        ("top --once --interval 100ms", "REPLICAS", "MEMBERS"),
        ("ns verify shop", "replicas have the same data", "members have the same data"),
        ("grant list", "PERMISSIONS", "RIGHTS"),
        ("get shop a --details", ", until ", ", until "),
    ] {
        let found = (on_terminal(&cluster, command)?, succeed(&cluster, command)?);
        ensure!(found.0.contains(terminal) && found.1.contains(pipe), "{command}: {found:?}");
    }
    ensure!(on_terminal(&cluster, "del shop a a b")? == "2 keys deleted or already absent\r\n");
    expect(&cluster, &[("del shop a", "")])?;
    for (command, new, earlier) in [
        ("ns list", "/namespaces/0/nodes", "/namespaces/0/members"),
        ("ns verify shop", "/replicas", "/members"),
        ("ns switch shop --to eventual --plan", "/replicas", "/members"),
        ("grant shop --to ada --write", "/granted/permissions", "/granted/rights"),
    ] {
        let found: serde_json::Value = succeed(&cluster, &format!("{command} --json"))?.parse()?;
        ensure!(found.pointer(new).is_some() && found.pointer(new) == found.pointer(earlier), "{command}: {found}");
    }
    Ok(())
}

#[test]
fn users_and_roles_are_listed_and_namespaces_even_without_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(3))?;
    for command in [
        "upgrade --raise",
        "ns create shop",
        "user add editor",
        "role add readers",
        "user give editor readers",
        "grant shop --to editor --write",
    ] {
        succeed(&cluster, command)?;
    }
    expect(
        &cluster,
        &[
            // A grant for one namespace belongs to the table of that namespace.
            (
                "user list",
                "USER    OF       PROOF        ROLES\neditor  cluster  certificate  readers\neditor  shop     \
                 certificate\n",
            ),
            ("role list", "ROLE     OF       USERS\nreaders  cluster  editor\n"),
            ("role list --in shop --json", "{\"roles\":[]}\n"),
        ],
    )?;
    (2..=3).try_for_each(|node| cluster.kill(node))?;
    until("the last node lists its namespaces", || {
        let output = cluster.duet(None, &["ns", "list"])?.output()?;
        Ok(output.status.code() == Some(5) && String::from_utf8(output.stdout)?.contains("shop"))
    })
}
