//! Tests watches, histories, lifetimes and locks through the command line.

use std::{
    io::{BufRead, BufReader},
    process::{Child, ChildStdout, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use duet_kit::{Cluster, Layout, PATIENCE};
use duet_proto::{Action, Error, LeaseChange, LeaseId, Lifetime, Mode, Op};
use duet_routing::Routed;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

fn run(cluster: &Cluster, arguments: &[&str]) -> Result<Output> {
    Ok(cluster.duet(None, arguments)?.output()?)
}

/// Runs a command that must succeed, and returns its document.
fn json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = run(cluster, &[&["-o", "json", "--timeout", "20s"], arguments].concat())?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// A running `duet watch`.
struct Watch {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Watch {
    fn start(mut command: Command) -> Result<Watch> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("standard output")?).lines();
        Ok(Watch { child, lines })
    }

    /// Returns the next event: its name, key and value.
    fn next(&mut self) -> Result<(Value, Value, Value)> {
        let mut event: Value = serde_json::from_str(&self.lines.next().context("the watch has ended")??)?;
        Ok((event["event"].take(), event["key"].take(), event["value"].take()))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Creates a namespace once the cluster has the feature level that the options need.
fn create(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    json(cluster, &[&["ns", "create"], arguments].concat())?;
    let began = Instant::now();
    while json(cluster, &["upgrade"])?["level"].as_u64() < Some(2) {
        ensure!(began.elapsed() < PATIENCE, "the feature level does not rise");
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

#[test]
fn a_watch_outlives_a_leader_and_a_switch() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(3))?;
    create(&cluster, &["orders"])?;
    json(&cluster, &["put", "orders", "a", "1"])?;
    let mut watch = Watch::start(cluster.duet(None, &["-o", "json", "watch", "orders", "--snapshot"])?)?;
    ensure!(watch.next()? == (json!("present"), json!("a"), json!("1")));
    ensure!(watch.next()?.0 == json!("complete"));
    json(&cluster, &["put", "orders", "a", "2"])?;
    ensure!(watch.next()? == (json!("put"), json!("a"), json!("2")));
    let shown = json(&cluster, &["ns", "list"])?;
    let leader = u32::try_from(shown["namespaces"][0]["leader"].as_u64().context("a leader")?)?;
    cluster.kill(leader)?;
    json(&cluster, &["put", "orders", "a", "3"])?;
    ensure!(watch.next()? == (json!("put"), json!("a"), json!("3")));
    cluster.revive(leader)?;
    json(&cluster, &["ns", "switch", "orders", "--to", "eventual", "--yes"])?;
    json(&cluster, &["del", "orders", "a"])?;
    // A change may be repeated.
    let began = Instant::now();
    while watch.next()? != (json!("deleted"), json!("a"), Value::Null) {
        ensure!(began.elapsed() < PATIENCE, "the delete does not arrive");
    }
    Ok(())
}

#[test]
fn a_namespace_can_be_read_as_it_was() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["orders", "--history", "1000rev"])?;
    let mut watch = Watch::start(cluster.duet(None, &["-o", "json", "watch", "orders", "--snapshot"])?)?;
    ensure!(watch.next()?.0 == json!("complete"));
    let mut revisions = Vec::new();
    for value in ["1", "2", "3"] {
        json(&cluster, &["put", "orders", "a", value])?;
        let event: Value = serde_json::from_str(&watch.lines.next().context("the watch has ended")??)?;
        revisions.push((event["revision"].to_string(), event["cursor"].as_str().context("a cursor")?.to_owned()));
    }
    // The leader sets the history a moment after the creation.
    let began = Instant::now();
    while run(&cluster, &["get", "orders", "a", "--at", &revisions[1].0])?.stdout != b"2\n" {
        ensure!(began.elapsed() < PATIENCE, "the value of revision {} cannot be read", revisions[1].0);
        for value in ["1", "2", "3"] {
            json(&cluster, &["put", "orders", "a", value])?;
            let event: Value = serde_json::from_str(&watch.lines.next().context("the watch has ended")??)?;
            revisions.remove(0);
            revisions.push((event["revision"].to_string(), event["cursor"].as_str().context("a cursor")?.to_owned()));
        }
    }
    let scan = json(&cluster, &["scan", "orders", "--at", &revisions[1].0])?;
    ensure!(scan["entries"][0]["value"] == json!("2"), "{scan}");
    // The watch continues in the other mode, too.
    let mut later = Watch::start(cluster.duet(None, &["-o", "json", "watch", "orders", "--from", &revisions[1].1])?)?;
    ensure!(later.next()? == (json!("put"), json!("a"), json!("3")));
    json(&cluster, &["ns", "compact", "orders", &revisions[2].0, "--yes"])?;
    while run(&cluster, &["get", "orders", "a", "--at", &revisions[1].0])?.status.success() {
        ensure!(began.elapsed() < 2 * PATIENCE, "the history is not compacted");
        sleep(Duration::from_millis(100));
    }
    ensure!(run(&cluster, &["get", "orders", "a", "--at", &revisions[2].0])?.stdout == b"3\n");
    ensure!(json(&cluster, &["ns", "set-history", "orders", "off", "--yes"])?["history"].is_null());
    while run(&cluster, &["get", "orders", "a", "--at", &revisions[2].0])?.status.success() {
        ensure!(began.elapsed() < 2 * PATIENCE, "the history does not end");
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// The history begins a moment after the switch. Reads wait for it.
#[test]
fn the_past_can_be_read_right_after_a_switch_to_strong() -> Result<()> {
    Runtime::new()?.block_on(Cluster::with(Layout::local(3), async |cluster| {
        create(cluster, &["orders", "--history", "10m"])?;
        let client = cluster.client().await?;
        let orders = client.namespace("orders")?;
        orders.put("a", "1").await?;
        for mode in [Mode::Eventual, Mode::Strong].repeat(5) {
            client.admin().switch_mode("orders", mode, Vec::new()).await?;
            let began = Instant::now();
            loop {
                let read = async { orders.at(orders.revision().await?).get("a").await };
                match (mode, read.await) {
                    (Mode::Strong, Ok(found)) => {
                        ensure!(found.is_some(), "the value is missing");
                        break;
                    }
                    (Mode::Eventual, Ok(_)) => {}
                    (_, Err(error)) => match error.cluster() {
                        Some(Error::Unsupported { mode: Mode::Eventual, .. }) if mode == Mode::Eventual => break,
                        Some(Error::Unsupported { mode: Mode::Eventual, .. } | Error::Compacted { .. }) => {}
                        _ => bail!("a read during the switch to {mode}: {error}"),
                    },
                }
                ensure!(began.elapsed() < PATIENCE, "the switch to {mode} does not end");
            }
        }
        Ok(())
    }))
}

#[test]
fn a_value_with_a_lifetime_is_deleted() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["orders"])?;
    json(&cluster, &["ns", "create", "carts", "--mode", "eventual"])?;
    for namespace in ["orders", "carts"] {
        let mut watch = Watch::start(cluster.duet(None, &["-o", "json", "watch", namespace, "--snapshot"])?)?;
        ensure!(watch.next()?.0 == json!("complete"));
        json(&cluster, &["put", namespace, "k", "v", "--ttl", "500ms"])?;
        ensure!(watch.next()? == (json!("put"), json!("k"), json!("v")));
        ensure!(watch.next()? == (json!("expired"), json!("k"), Value::Null));
        ensure!(run(&cluster, &["get", namespace, "k"])?.status.code() == Some(4));
    }
    Ok(())
}

#[test]
fn a_lock_belongs_to_one_command_at_a_time() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    let holds = ["lock", "jobs", "nightly", "--", "sh", "-c", "echo $DUET_LOCK_TOKEN; exec cat"];
    let mut holder = cluster.duet(None, &holds)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(holder.stdout.take().context("standard output")?).lines();
    let first: u64 = lines.next().context("a token")??.parse()?;
    let refused = run(&cluster, &["lock", "jobs", "nightly", "--no-wait", "--", "true"])?;
    ensure!(refused.status.code() == Some(4), "{refused:?}");
    let waits = ["lock", "jobs", "nightly", "--", "sh", "-c", "echo $DUET_LOCK_TOKEN; exit 7"];
    let next = cluster.duet(None, &waits)?.stdout(Stdio::piped()).spawn()?;
    wait_for_queue(&cluster, 2)?;
    drop(holder.stdin.take());
    ensure!(holder.wait()?.success());
    let next = next.wait_with_output()?;
    let second: u64 = std::str::from_utf8(&next.stdout)?.trim().parse()?;
    ensure!(next.status.code() == Some(7) && second > first, "{next:?} after {first}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_respects_a_holder_with_a_negative_lease() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;

    // A client of etcd has chosen the id -4711.
    let jobs = cluster.client().await?.namespace("jobs")?;
    let lease = LeaseId((-4711i64).cast_unsigned());
    jobs.routing().change_lease(lease, LeaseChange::Grant { ttl_ms: 600_000 }).await?;
    let place = Action::Put { key: "nightly/-1267".into(), value: "".into(), lifetime: Lifetime::Lease(lease) };
    jobs.routing().run(Op::Batch { actions: vec![place] }).await?;

    let lock = || run(&cluster, &["lock", "jobs", "nightly", "--no-wait", "--", "echo", "mine"]);
    ensure!(lock()?.stdout.is_empty(), "the lock has two holders");
    jobs.routing().change_lease(lease, LeaseChange::Revoke).await?;
    ensure!(lock()?.stdout == b"mine\n");
    Ok(())
}

#[test]
fn the_lock_of_a_killed_command_becomes_free() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    let holds = ["lock", "jobs", "nightly", "--lease", "1s", "--", "sh", "-c", "echo held; exec cat"];
    let mut holder = cluster.duet(None, &holds)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(holder.stdout.take().context("standard output")?).lines();
    ensure!(lines.next().context("a line")?? == "held");
    holder.kill()?;
    let next = run(&cluster, &["--timeout", "20s", "lock", "jobs", "nightly", "--", "echo", "mine"])?;
    ensure!(next.status.success() && next.stdout == b"mine\n", "{next:?}");
    holder.wait()?;
    Ok(())
}

/// A `duet lock` whose shell has started another process, which does the work.
struct Job {
    holder: Child,
    /// The process id of the work.
    work: u32,
}

impl Job {
    fn start(cluster: &Cluster, lease: &str, work: &str) -> Result<Job> {
        let script = format!("sh -c 'echo $$; {work}'; echo done");
        let holds = ["lock", "jobs", "nightly", "--lease", lease, "--", "sh", "-c", &script];
        let mut holder = cluster.duet(None, &holds)?.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(holder.stdout.take().context("standard output")?).lines();
        let work = lines.next().context("the process of the work has ended")??.parse()?;
        Ok(Job { holder, work })
    }

    /// Waits until the work has ended.
    fn end(&mut self) -> Result<()> {
        let began = Instant::now();
        while stat(self.work).is_some() {
            ensure!(began.elapsed() < PATIENCE, "the work continues without its lock");
            sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // Both processes may have ended.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
        let _ = signal(self.work, Signal::SIGKILL);
    }
}

/// Returns the name and the parent of a living process.
fn stat(process: u32) -> Option<(String, u32)> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let (name, rest) = text.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    let lives = fields.next() != Some("Z");
    lives.then_some((name.split_once('(')?.1.to_owned(), fields.next()?.parse().ok()?))
}

#[test]
fn no_process_of_a_command_outlives_its_lock() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    for work in ["exec sleep 600", "trap \"\" TERM; while :; do sleep 1; done"] {
        let mut job = Job::start(&cluster, "2s", work)?;
        cluster.kill(1)?;
        job.end()?;
        ensure!(job.holder.wait()?.code() == Some(1));
        cluster.revive(1)?;
    }
    Ok(())
}

#[test]
fn a_command_ends_with_duet_lock_and_with_its_guard() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    for killed in ["duet", "lock-guard"] {
        let mut job = Job::start(&cluster, "2s", "exec sleep 600")?;
        let mut process = job.work;
        while let Some((name, parent)) = stat(process)
            && name != killed
        {
            process = parent;
        }
        signal(process, Signal::SIGKILL)?;
        job.end()?;
        let next = run(&cluster, &["--timeout", "20s", "lock", "jobs", "nightly", "--", "echo", "mine"])?;
        ensure!(next.status.success() && next.stdout == b"mine\n", "{next:?}");
    }
    Ok(())
}

/// All processes of the stopped command must end before the lock is free.
#[test]
fn a_stopped_command_releases_its_lock_at_once() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    let mut job = Job::start(&cluster, "1h", "exec sleep 600")?;
    let waits = ["lock", "jobs", "nightly", "--lease", "1h", "--", "true"];
    let mut waiter = cluster.duet(None, &waits)?.stderr(Stdio::null()).spawn()?;
    wait_for_queue(&cluster, 2)?;
    // The waiting process gives up, and must not get the lock later.
    for process in [waiter.id(), job.holder.id()] {
        signal(process, Signal::SIGINT)?;
    }
    ensure!(waiter.wait()?.code() == Some(1));
    ensure!(job.holder.wait()?.code() == Some(143));
    ensure!(stat(job.work).is_none(), "the work continues without its lock");
    let next = run(&cluster, &["lock", "jobs", "nightly", "--no-wait", "--", "echo", "mine"])?;
    ensure!(next.status.success() && next.stdout == b"mine\n", "{next:?}");
    Ok(())
}

/// Waits until this many processes hold the lock or wait for it.
fn wait_for_queue(cluster: &Cluster, length: usize) -> Result<()> {
    let began = Instant::now();
    while json(cluster, &["scan", "jobs"])?["entries"].as_array().is_none_or(|entries| entries.len() < length) {
        ensure!(began.elapsed() < PATIENCE, "there are not {length} processes that have or want the lock");
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

#[test]
fn a_wait_for_a_lock_outlives_an_outage() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    let mut job = Job::start(&cluster, "4s", "exec sleep 600")?;
    let waits = ["lock", "jobs", "nightly", "--lease", "1s", "--", "echo", "mine"];
    let waiter = cluster.duet(None, &waits)?.stdout(Stdio::piped()).spawn()?;
    wait_for_queue(&cluster, 2)?;
    cluster.kill(1)?;
    // By then, the lease of the waiting process has ended, too. It is shorter.
    job.end()?;
    cluster.revive(1)?;
    let waiter = waiter.wait_with_output()?;
    ensure!(waiter.status.success() && waiter.stdout == b"mine\n", "{waiter:?}");
    Ok(())
}

#[test]
fn no_process_gets_a_lock_after_a_switch_to_eventual() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["jobs"])?;
    let mut job = Job::start(&cluster, "2s", "exec sleep 600")?;
    let waits = ["lock", "jobs", "nightly", "--lease", "2s", "--", "echo", "mine"];
    let mut waiters = Vec::new();
    for _ in 0..2 {
        waiters.push(cluster.duet(None, &waits)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?);
    }
    wait_for_queue(&cluster, 3)?;
    json(&cluster, &["ns", "switch", "jobs", "--to", "eventual", "--yes"])?;
    for waiter in waiters {
        let waiter = waiter.wait_with_output()?;
        ensure!(waiter.status.code() == Some(1) && waiter.stdout.is_empty(), "{waiter:?}");
    }
    job.end()
}

#[test]
fn a_lifetime_is_part_of_a_backup() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    create(&cluster, &["orders"])?;
    json(&cluster, &["ns", "create", "copy", "--mode", "eventual"])?;
    json(&cluster, &["put", "orders", "a", "for good"])?;
    json(&cluster, &["put", "orders", "b", "for an hour", "--ttl", "1h"])?;
    let export = |namespace: &str| -> Result<Vec<Value>> {
        let output = run(&cluster, &["export", namespace, "-"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(output
            .stdout
            .split_inclusive(|byte| *byte == b'\n')
            .map(serde_json::from_slice)
            .collect::<Result<_, _>>()?)
    };
    let file = cluster.path("orders.jsonl");
    let first = export("orders")?;
    let ended = json!({ "key": "c", "value": "long ago", "expires_ms": 1_000_000_000_000_u64 });
    let lines = first.iter().chain([&ended]).map(|record| format!("{record}\n"));
    std::fs::write(&file, lines.collect::<String>())?;
    let imported = run(&cluster, &["import", "copy", &file.display().to_string()])?;
    let said = String::from_utf8_lossy(&imported.stderr);
    ensure!(imported.status.success() && said.contains("1 record left out"), "{imported:?}");
    let second = export("copy")?;
    ensure!(second.len() == 2 && second[0] == first[0] && second[0]["expires_ms"].is_null(), "{second:?}");
    let ends = [&first[1], &second[1]].map(|record| record["expires_ms"].as_i64().unwrap_or_default());
    ensure!(ends[0] > 0 && (ends[0] - ends[1]).abs() < 60_000, "{ends:?}");
    Ok(())
}

fn signal(process: u32, signal: Signal) -> Result<()> {
    Ok(kill(Pid::from_raw(process.try_into()?), signal)?)
}
