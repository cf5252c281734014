//! The comparisons, such as `make bench NAME=etcd SHORT=1`, measure what they promise. The tests do not
//! judge the results.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{PATIENCE, test_binary};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use tempfile::TempDir;

/// The command for a short comparison.
fn brief(name: &str, folder: &TempDir) -> Result<Command> {
    let mut command = Command::new(test_binary("duet-benchmark")?);
    command.arg(name).arg(folder.path()).arg("--short");
    Ok(command)
}

/// Runs a short comparison.
fn measured(name: &str) -> Result<Value> {
    measured_with(name, &[])
}

/// The same with further options.
fn measured_with(name: &str, options: &[&str]) -> Result<Value> {
    let folder = TempDir::with_prefix("duet-bench-")?;
    let output = brief(name, &folder)?.args(options).output().context("starting it")?;
    let shown = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{shown}\n{errors}", output.status);
    ensure!(shown.contains("ratio (min to max)") && !shown.contains("not measured"), "{shown}");
    Ok(serde_json::from_slice(&fs::read(folder.path().join(format!("{name}.json")))?)?)
}

/// Checks that every figure was measured in every round.
fn complete(document: &Value, figures: usize, samples: usize) -> Result<()> {
    let of = |list: &str| document[list].as_array().cloned().with_context(|| format!("no {list}"));
    ensure!(of("figures")?.len() == figures && of("samples")?.len() == samples, "{document:#}");
    for figure in of("figures")? {
        let ratio = |which: &str| figure["ratio"][which].as_f64().unwrap_or(f64::NAN);
        let ordered = 0.0 < ratio("min") && ratio("min") <= ratio("median") && ratio("median") <= ratio("max");
        ensure!(ordered && figure["reached"].is_boolean(), "{figure:#}");
    }
    for sample in of("samples")? {
        let rounds = sample["rounds"].as_array().context("rounds")?;
        let worked = |round: &Value| round["all"]["per_second"].as_f64().is_some_and(|rate| rate > 0.0);
        ensure!(!rounds.is_empty() && rounds.iter().all(worked), "{sample:#}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn strong_namespaces_beside_etcd() -> Result<()> {
    complete(&measured("etcd")?, 5, 8)
}

#[test]
#[ignore = "make test-all: takes long"]
fn the_api_of_etcd_beside_etcd() -> Result<()> {
    complete(&measured("etcd-api")?, 7, 12)
}

#[test]
#[ignore = "make test-all: takes long"]
fn the_http_api_beside_the_gateway_of_etcd() -> Result<()> {
    complete(&measured("http")?, 2, 4)
}

#[test]
#[ignore = "make test-all: takes long"]
fn behind_kubernetes_beside_etcd() -> Result<()> {
    complete(&measured("kubernetes")?, 6, 6)
}

#[test]
#[ignore = "make test-all: takes long"]
fn one_build_beside_another() -> Result<()> {
    let other = test_binary("duetd")?.display().to_string();
    complete(&measured_with("builds", &["--other", &other, "--only", "counters"])?, 1, 2)
}
#[test]
#[ignore = "make test-all: takes long"]
fn eventual_namespaces_beside_redis() -> Result<()> {
    complete(&measured("redis")?, 8, 16)
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_quiet_tenant_beside_a_busy_one() -> Result<()> {
    complete(&measured_with("tenants", &["--only", "strong"])?, 6, 10)
}

#[test]
#[ignore = "make test-all: takes long"]
fn beside_etcd_over_slow_links() -> Result<()> {
    complete(&measured_with("distant", &["--only", "80 ms"])?, 2, 4)
}

#[test]
#[ignore = "make test-all: takes long"]
fn many_records_and_namespaces_beside_few() -> Result<()> {
    complete(&measured("scale")?, 6, 12)
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_queue_through_each_interface() -> Result<()> {
    let document = measured_with("wide", &["--only", "queue", "--records", "500"])?;
    let rows = document["rows"].as_array().context("a list of rows")?;
    ensure!(rows.len() == 9, "five rows beside etcd, and four after deletes: {document:#}");

    let ratios: Vec<f64> = rows.iter().filter_map(|row| row["ratio"]["median"].as_f64()).collect();
    ensure!(ratios.len() == rows.len() && ratios.is_sorted(), "the worst ratio must come first: {document:#}");
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn switches_by_size_and_divergence() -> Result<()> {
    let folder = TempDir::with_prefix("duet-bench-")?;
    let output = brief("switch", &folder)?.output()?;
    ensure!(output.status.success(), "{output:?}");
    let document: Value = serde_json::from_slice(&fs::read(folder.path().join("switch.json"))?)?;
    let rows = document["switches"].as_array().context("a list of settings")?;
    ensure!(rows.len() == 8, "four settings, two directions each: {document:#}");
    let switches = |row: &Value| row["switches"].as_array().map_or(0, Vec::len);
    ensure!(rows.iter().all(|row| switches(row) == 2 && row["write_gap_p99_ms"].is_number()), "{document:#}");
    let plot = fs::read_to_string(folder.path().join("switch.svg"))?;
    let dots = plot.matches("<circle").count();
    ensure!(plot.starts_with("<svg") && dots == 16, "{dots} switches in the plot");
    Ok(())
}

/// The running processes that a process has started.
fn started_by(process: u32) -> Result<Vec<String>> {
    let mut started = Vec::new();
    for task in fs::read_dir(format!("/proc/{process}/task"))? {
        let children = fs::read_to_string(task?.path().join("children")).unwrap_or_default();
        started.extend(children.split_whitespace().map(str::to_owned));
    }
    Ok(started)
}

#[test]
#[ignore = "make test-all: takes long"]
fn who_stops_one_stops_its_nodes() -> Result<()> {
    let folder = TempDir::with_prefix("duet-bench-")?;
    let mut command = brief("scale", &folder)?;
    let mut bench = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let deadline = Instant::now() + PATIENCE;
    // It starts two clusters of three nodes each.
    let nodes = loop {
        let nodes = started_by(bench.id())?;
        if nodes.len() == 6 || Instant::now() > deadline {
            break nodes;
        }
        thread::sleep(Duration::from_millis(10));
    };
    kill(Pid::from_raw(bench.id().try_into()?), Signal::SIGTERM)?;
    let ended = bench.wait()?;
    let left: Vec<_> = nodes.iter().filter(|node| Path::new("/proc").join(node).exists()).collect();
    for node in &left {
        let _ = kill(Pid::from_raw(node.parse()?), Signal::SIGKILL);
    }
    ensure!(nodes.len() == 6, "{nodes:?}");
    ensure!(!ended.success(), "it did not end before its time");
    ensure!(left.is_empty(), "{left:?} still ran");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs root"]
fn sites_beside_a_leaf_node() -> Result<()> {
    let folder = TempDir::with_prefix("duet-bench-")?;
    let output = brief("sites", &folder)?.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let figures: Value = serde_json::from_slice(&fs::read(folder.path().join("sites.json"))?)?;
    let megabytes = |of: &str| figures[format!("{of}: MB to the site")].as_f64().unwrap_or_default();
    ensure!(megabytes("a full copy") > 0.4 && megabytes("1 % changed") > 0.0, "{figures:#}");
    Ok(())
}
