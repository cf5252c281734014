//! One minute of `make endurance`, at a modest rate.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::test_binary;
use serde_json::Value;
use tempfile::TempDir;

#[test]
#[ignore = "make test-all: takes long"]
fn a_minute_with_each_fault_loses_nothing() -> Result<()> {
    // The run checks its own answers.
    let folder = TempDir::with_prefix("duet-endurance-")?;
    let mut command = Command::new(test_binary("duet-benchmark")?);
    command.arg("endurance").arg(folder.path());
    command.args(["--minutes", "1", "--rate", "54", "--megabytes", "3"]);
    let output = command.output()?;
    println!("{}", String::from_utf8_lossy(&output.stdout));
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors}\nthe logs stay in {}", folder.keep().display());

    // Each kind of fault has happened.
    let results = folder.path().join("endurance");
    let document: Value = serde_json::from_slice(&fs::read(results.join("endurance.json"))?)?;
    let faults = document["faults"].as_array().context("the results have no faults")?;
    for kind in ["kill", "pause", "partition", "switch", "move", "snapshot"] {
        ensure!(faults.iter().any(|fault| fault["kind"] == kind), "there was no {kind}");
    }

    // Only rejected histories are saved.
    ensure!(results.join("control.txt").exists(), "the control was not rejected");

    // The resources were sampled and plotted.
    let usage = &document["samples"][0]["nodes"]["1"];
    for quantity in ["memory_mib", "disk_mib", "open_files"] {
        ensure!(usage[quantity].as_f64() > Some(0.0), "{usage}");
    }
    ensure!(fs::read_to_string(results.join("endurance.svg"))?.contains("<polyline"), "the plot has no line");
    Ok(())
}
