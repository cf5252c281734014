//! Runs `duet`, and compares its output.

use anyhow::{Context, Result, ensure};
use duet_kit::Cluster;
use serde_json::Value;

/// Runs a command whose arguments have no spaces. Returns its exit code, and all that it has printed.
pub(crate) fn run(cluster: &Cluster, command: &str) -> Result<(i32, String)> {
    let arguments: Vec<&str> = ["--timeout", "20s"].into_iter().chain(command.split(' ')).collect();
    let output = cluster.duet(None, &arguments)?.output()?;
    let text = if output.status.success() { output.stdout } else { output.stderr };
    Ok((output.status.code().context("killed")?, String::from_utf8(text)?))
}

/// Returns the JSON document of a command, whatever its exit code is.
pub(crate) fn document(cluster: &Cluster, command: &str) -> Result<Value> {
    let output = cluster.duet(None, &["--json", "--timeout", "20s"])?.args(command.split(' ')).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{command}: {output:?}"))
}

/// Runs commands that must succeed and print this.
pub(crate) fn expect(cluster: &Cluster, commands: &[(&str, &str)]) -> Result<()> {
    for (command, expected) in commands {
        let found = run(cluster, command)?;
        ensure!(found == (0, (*expected).to_owned()), "{command}: {found:?}");
    }
    Ok(())
}

pub(crate) fn succeed(cluster: &Cluster, command: &str) -> Result<String> {
    let (code, text) = run(cluster, command)?;
    ensure!(code == 0, "{command}: {code}, {text}");
    Ok(text)
}

pub(crate) fn refuse(cluster: &Cluster, command: &str, exit: i32, part: &str) -> Result<()> {
    let (code, text) = run(cluster, command)?;
    ensure!(code == exit && text.contains(part), "{command}: {code}, {text}");
    Ok(())
}
