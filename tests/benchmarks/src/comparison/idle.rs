//! The cost of namespaces that nobody uses, each with a client of etcd's API that waits for changes.

use std::{fmt::Write as _, fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::etcdserverpb::{AuthenticateRequest, WatchResponse, auth_client::AuthClient};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;
use tonic::codec::Streaming;

use super::{Bound, Nodes, Options, api::Connection, shares::processor_time};

/// The password of all users, and its hash by bcrypt with the lowest cost.
const PASSWORD: &str = "bench";
const HASH: &str = "$2b$04$abcdefghijklmnopqrstuuzhC/M8aT3lFNlRSgWrnQYETvrF83G8W";
/// The number of namespaces that are created at the same time.
const CREATED_AT_ONCE: usize = 8;
/// The most of a core that all nodes may use together, in percent.
const PROCESSOR: Bound = Bound::AtMost(5.0);
/// The most memory for each namespace on all nodes together, in MiB.
const MEMORY: Bound = Bound::AtMost(1.0);

/// Measures idle namespaces: the processor time of all nodes, and the memory that they need more than
/// before the namespaces were created. Each namespace has one watcher with a connection of its own.
///
/// # Errors
/// If a namespace or a watcher fails, or the result cannot be written.
pub(crate) async fn idle(options: &Options) -> Result<()> {
    let (namespaces, settle, span) = if options.short { (20_u32, 1, 1) } else { (1_000, 15, 30) };
    let folder = TempDir::with_prefix("duet-bench-idle-")?;
    let passwords = folder.path().join("passwords");
    let (mut lines, mut users) = (String::new(), String::new());
    for number in 0..namespaces {
        writeln!(lines, "user-{number}:{HASH}")?;
        write!(users, "{}user-{number} = \"idle-{number}\"", if number > 0 { ", " } else { "" })?;
    }
    fs::write(&passwords, lines)?;
    // The user selects the namespace.
    let settings = format!("etcd.passwords = {passwords:?}\netcd.users = {{ {users} }}");
    let mut nodes = Nodes::start_for_etcd("", &settings).await?;
    sleep(Duration::from_secs(settle)).await;
    let empty = sum(&mut nodes, resident)?;
    println!("creating {namespaces} namespaces with a watcher each …");
    let (urls, creator) = (nodes.urls(), &nodes);
    let watchers = stream::iter(0..namespaces).zip(stream::iter(urls.iter().cycle())).map(async |(number, url)| {
        creator.namespace_for_etcd(&format!("idle-{number}")).await?;
        watch(url, format!("user-{number}")).await
    });
    let watchers: Vec<_> = watchers.buffer_unordered(CREATED_AT_ONCE).try_collect().await?;
    sleep(Duration::from_secs(settle)).await;
    let processor_time = |process: u32| processor_time(&Path::new("/proc").join(process.to_string()));
    let before = sum(&mut nodes, processor_time)?;
    sleep(Duration::from_secs(span)).await;
    let processor = (sum(&mut nodes, processor_time)? - before) / span as f64 * 100.0;
    let memory = (sum(&mut nodes, resident)? - empty) / f64::from(namespaces);
    ensure!(watchers.len() == namespaces as usize, "a watcher has ended");
    drop(watchers);
    let verdict = |bound: Bound, value| if bound.holds(value) { "reached" } else { "NOT reached" };
    println!(
        "{namespaces} idle namespaces with a watcher each, all nodes together:\n  {processor:.1} % of a core, target \
         {PROCESSOR}: {}\n  {memory:.2} MiB for each namespace, target {MEMORY}: {}",
        verdict(PROCESSOR, processor),
        verdict(MEMORY, memory),
    );
    let document = json!({
        "bench": "etcd-api-idle",
        "namespaces": namespaces,
        "seconds": span,
        "processor_percent": processor,
        "mib_each": memory,
        "mib_before": empty,
        "reached": PROCESSOR.holds(processor) && MEMORY.holds(memory),
    });
    super::write(options, "etcd-api-idle", &document)
}

/// Opens a connection for a user, and a watch of all keys.
async fn watch(url: &str, name: String) -> Result<(Connection, Streaming<WatchResponse>)> {
    let connection = Connection::open(url).await?;
    let request = AuthenticateRequest { name, password: PASSWORD.into() };
    let token = AuthClient::new(connection.channel()).authenticate(request).await?.into_inner().token;
    let answers = connection.watch([&[0], &[0]], Some(&token)).await?;
    Ok((connection, answers))
}

fn sum(nodes: &mut Nodes, of: impl Fn(u32) -> Result<f64>) -> Result<f64> {
    nodes.processes()?.into_iter().map(of).sum()
}

/// Returns the resident memory of a process in MiB.
fn resident(process: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("not a status file")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}
