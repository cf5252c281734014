//! Runs Kubernetes' tests of its storage, and kubeadm's check of the version, against Duet and
//! etcd.
//!
//! The tests come from the Go module `k8s.io/apiserver`, unchanged. `tests/etcd/kubernetes`
//! compiles them.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use duet_client::{NewNamespace, Retention};
use duet_kit::{Cluster, Host, Layout, PATIENCE, Port, etcd_program, go_program, tools};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::{task::spawn_blocking, time::sleep};

/// Tests that may fail although etcd passes them, each with the reason.
const DIFFERENT: [(&str, &str); 0] = [];

const PROGRAMS: [&str; 2] = ["kubernetes-storage", "kubernetes-kubeadm"];

/// Empty namespaces for the tests. Each test takes at least one.
const STORES: usize = 128;
const NODES: usize = 3;

/// The result of each test: `PASS`, `FAIL` or `SKIP`. If a test panics, the tests after it have no
/// result.
type Results = BTreeMap<String, String>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs other programs"]
async fn duet_passes_what_etcd_passes() -> Result<()> {
    let programs = PROGRAMS.into_iter().map(go_program).collect::<Result<Vec<_>>>()?;
    let folder = tools()?.join("kubernetes");
    fs::create_dir_all(&folder)?;
    // The tests mostly wait, so both servers are tested at the same time.
    let (etcd, same, log) = (etcd_program()?, programs.clone(), folder.join("etcd.log"));
    let expected = spawn_blocking(move || run(&same, "ETCD", etcd.as_os_str(), &log));
    let log = folder.join("duet.log");
    let found = with_stores(|stores| run(&programs, "ETCD_STORES", stores.join(",").as_ref(), &log)).await;
    let expected = expected.await??;
    ensure!(expected.values().filter(|result| *result == "PASS").count() > 100, "few tests pass with etcd");
    compare(&expected, &found.context("the tests against Duet did not run")?, &log)
}

/// Runs a test with the addresses of empty namespaces, spread over the nodes of a cluster.
async fn with_stores(test: impl FnOnce(&[String]) -> Result<Results>) -> Result<Results> {
    let ports = (0..STORES).map(|_| Port::claim()).collect::<Result<Vec<_>>>()?;
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{}", port.number())).collect();
    let name = |store: usize| format!("store-{store}");
    let host = |node: usize| {
        let own = addresses.iter().enumerate().skip(node).step_by(NODES);
        let listeners = own.map(|(store, address)| format!("{address:?} = {:?}", name(store))).collect::<Vec<_>>();
        Host { settings: format!("etcd.listeners = {{ {} }}", listeners.join(", ")), ..Host::local() }
    };
    let mut cluster = Cluster::start(Layout { hosts: (0..NODES).map(host).collect() })?;
    let client = cluster.client().await?;
    let admin = client.admin().timeout(PATIENCE);
    let create = async |store| -> Result<()> {
        admin.create_namespace(name(store), NewNamespace::strong()).await?;
        admin.set_history(name(store), Some(Retention::Millis(600_000))).await?;
        // Watches need the history, which begins a moment later.
        let namespace = client.namespace(name(store))?.timeout(PATIENCE);
        let until = Instant::now() + PATIENCE;
        while namespace.at(namespace.revision().await?).get("-").await.is_err() {
            ensure!(Instant::now() < until, "the history does not begin");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    stream::iter(0..STORES).map(create).buffer_unordered(8).try_collect::<Vec<_>>().await?;
    test(&addresses)
}

/// Runs the tests, one program after the other. A variable tells them the addresses of their
/// servers.
fn run(programs: &[PathBuf], variable: &str, value: &OsStr, log: &Path) -> Result<Results> {
    let began = Instant::now();
    let output = File::create(log)?;
    for program in programs {
        let mut command = Command::new(program);
        command.env_remove("ETCD").env_remove("ETCD_STORES").env(variable, value);
        command.args(["-test.v", "-test.timeout=9m"]).stdin(Stdio::null());
        // The comparison reads failures from the log.
        command.stdout(output.try_clone()?).stderr(output.try_clone()?).status()?;
    }
    let results = results(&read(log)?);
    let passed = results.values().filter(|result| *result == "PASS").count();
    println!(
        "{variable}: {passed} of {} pass in {} s; see {}",
        results.len(),
        began.elapsed().as_secs(),
        log.display()
    );
    Ok(results)
}

fn read(log: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(log)?).into_owned())
}

/// Reads lines such as `    --- PASS: TestWatch/Watch (0.12s)`.
fn results(log: &str) -> Results {
    let result = |line: &str| {
        let (result, test) = line.split_once("--- ")?.1.split_once(": ")?;
        Some((test.split(' ').next()?.to_owned(), result.to_owned()))
    };
    log.lines().filter_map(result).collect()
}

/// Returns the tests that pass with etcd alone, and are not among the known differences.
fn worse<'a>(expected: &'a Results, found: &'a Results) -> Vec<&'a str> {
    let fails = |(test, result): &(&String, &String)| *result == "PASS" && found.get(*test) != Some(*result);
    let mut worse: Vec<&str> = expected.iter().filter(fails).map(|(test, _)| test.as_str()).collect();
    worse.retain(|test| match DIFFERENT.iter().find(|(known, _)| test.starts_with(known)) {
        Some((_, reason)) => {
            println!("known: {test} fails: {reason}");
            false
        }
        None => true,
    });
    worse
}

/// Prints what the tests have written.
fn print_failures(tests: &[&str], log: &Path) -> Result<()> {
    // Tests run one after the other, so the lines of each are together.
    let text = read(log)?;
    for test in tests.iter().filter(|test| !test.contains('/')) {
        let lines = text.lines().skip_while(|line| *line != format!("=== RUN   {test}"));
        let end = format!("--- FAIL: {test} ");
        lines.take_while(|line| !line.starts_with(&end)).take(200).for_each(|line| println!("{line}"));
    }
    Ok(())
}

/// Fails if a test passes with etcd alone.
fn compare(expected: &Results, found: &Results, log: &Path) -> Result<()> {
    let worse = worse(expected, found);
    if worse.is_empty() {
        return Ok(());
    }
    print_failures(&worse, log)?;
    bail!("these tests of Kubernetes do not pass, as they do with etcd:\n{}", worse.join("\n"))
}

#[test]
fn a_test_that_only_etcd_passes_is_named() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let log = folder.path().join("log");
    let etcd = "=== RUN   TestWatch\n--- PASS: TestWatch (1.00s)\n    --- PASS: TestWatch/List (0.10s)\n--- SKIP: \
                TestA (0s)\n";
    let expected = results(etcd);
    ensure!(
        expected.len() == 3 && expected["TestWatch/List"] == "PASS" && expected["TestA"] == "SKIP",
        "{expected:?}"
    );
    fs::write(&log, etcd)?;
    compare(&expected, &results(etcd), &log)?;
    for duet in [etcd.replace("PASS: TestWatch/List", "FAIL: TestWatch/List"), "panic: TestWatch".to_owned()] {
        let Err(failed) = compare(&expected, &results(&duet), &log) else { bail!("{duet} passes") };
        ensure!(failed.to_string().contains("TestWatch/List"), "{failed}");
    }
    Ok(())
}
