//! Runs the commands of `docs/tutorials.md`, and compares their output with the page.

use std::{env, fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::{Port, binary, root};
use tempfile::TempDir;

/// The ports on the page. Each test replaces them by its own.
const PORTS: [u16; 6] = [7501, 7502, 7503, 7511, 7512, 7513];

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_shop_survives_a_partition() -> Result<()> {
    follow("A shop survives a partition")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn move_from_etcd() -> Result<()> {
    follow("Move from etcd")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn two_sites() -> Result<()> {
    follow("Two sites")
}

fn follow(title: &str) -> Result<()> {
    let mut page = fs::read_to_string(root().join("docs/tutorials.md"))?;
    let mut ports = Vec::new();
    for number in PORTS {
        let port = Port::claim()?;
        page = page.replace(&format!(":{number}"), &format!(":{}", port.number()));
        ports.push(port);
    }
    let mut script = String::from("trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT\n");
    let mut expected = Vec::new();
    let section = page.split("\n## ").find(|section| section.starts_with(title)).context("no such section")?;
    for line in section.split("```").filter_map(|block| block.strip_prefix("console\n")).flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => script.extend([command, "\n"]),
            None => expected.push(line),
        }
    }
    ensure!(!script.contains("&&"), "bash -e ignores a failure before &&; give each command a line");

    let folder = TempDir::new()?;
    let duet = binary("duet")?;
    let path = format!("{}:{}", duet.parent().context("no folder")?.display(), env::var("PATH")?);
    let output = Command::new("timeout")
        .args(["300", "bash", "-ec", &script])
        .env_clear()
        .env("PATH", path)
        .env("HOME", folder.path())
        .current_dir(&folder)
        .output()?;
    let shown = String::from_utf8(output.stdout)?;
    let errors = String::from_utf8(output.stderr)?;
    let mut lines = shown.lines();
    let missing = expected.iter().find(|expected| !lines.any(|line| line == **expected));
    ensure!(
        output.status.success() && !expected.is_empty() && missing.is_none(),
        "{}, missing {missing:?}\n{shown}\n{errors}",
        output.status
    );
    Ok(())
}
