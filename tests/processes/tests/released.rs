//! This build must open the data of all earlier releases: `tests/released/`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Cluster, Layout, PATIENCE, Port, get, post, until};
use duet_proto::{ClusterName, Role};
use serde_json::Value;

use crate::commands::{refuse, succeed};

/// The released commits, oldest first. Each has a folder, with all the files of the one before it.
const RELEASES: [&str; 5] = ["9ddd992", "f683ca4", "d9fd985", "43d9c61", "caec20c"];

/// Returns whether the folder of a release is that of this commit, or of a later one.
fn is_since(release: &Path, first: &str) -> bool {
    RELEASES.iter().skip_while(|commit| **commit != first).any(|commit| release.ends_with(commit))
}

/// The records of an export. Each has its key, and an object with its other fields.
type Records = BTreeMap<String, Value>;

fn records(lines: &str) -> Result<Records> {
    let record = |line: &str| {
        let record: Value = serde_json::from_str(line)?;
        let key = record.get("key").or_else(|| record.get("key_base64")).context("a record without a key")?;
        // A set or a map has one record for each element.
        let element = record.get("member").or_else(|| record.get("field")).map(Value::to_string).unwrap_or_default();
        Ok((format!("{key}{element}"), record))
    };
    lines.lines().map(record).collect()
}

fn export(cluster: &Cluster, namespace: &str) -> Result<Records> {
    let output = cluster.duet(None, &["export", namespace, "-"])?.output()?;
    // An export is incomplete while late writes are missing. The callers compare its records.
    ensure!(
        matches!(output.status.code(), Some(0 | 5)),
        "export {namespace}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    records(std::str::from_utf8(&output.stdout)?)
}

/// Waits until a namespace has these records. Members may still be catching up.
fn expect(cluster: &Cluster, namespace: &str, expected: &Records) -> Result<()> {
    expect_within(cluster, namespace, expected, Duration::ZERO)
}

/// The same, but each expiry may differ by some time.
fn expect_within(cluster: &Cluster, namespace: &str, expected: &Records, tolerance: Duration) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut found = export(cluster, namespace)?;
        for (record, wanted) in found.values_mut().zip(expected.values()) {
            if let Some((found_ms, wanted_ms)) = record["expires_ms"].as_u64().zip(wanted["expires_ms"].as_u64())
                && Duration::from_millis(found_ms.abs_diff(wanted_ms)) <= tolerance
            {
                record["expires_ms"] = wanted_ms.into();
            }
        }
        if found == *expected {
            return Ok(());
        }
        if Instant::now() > deadline {
            let odd = expected.iter().find(|(key, record)| found.get(*key) != Some(record));
            let more = found.keys().find(|key| !expected.contains_key(*key));
            anyhow::bail!("{namespace}: {} records of {}; {odd:?}, {more:?}", found.len(), expected.len());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the output of `duet`, in JSON.
fn ask(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let output = cluster.duet(None, &[&["-o", "json", "--timeout", "30s"], arguments].concat())?.output()?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks that positions, revisions and timestamps of a release are still valid. The first release has
/// none.
fn continues(cluster: &Cluster, release: &Path) -> Result<()> {
    if !is_since(release, "f683ca4") {
        return Ok(());
    }
    let state = cluster.path("watch.state");
    fs::copy(release.join("watch.state"), &state)?;
    let state = state.to_str().context("a path")?;
    let next = ask(cluster, &["watch", "orders", "--prefix", "marked", "--state", state, "--events", "1"])?;
    ensure!(serde_json::from_str::<Value>(&next)?["value"] == "third", "the watch continues with {next}");
    let watched: Value = serde_json::from_str(&fs::read_to_string(release.join("watched.json"))?)?;
    let past = ask(cluster, &["get", "orders", "marked", "--at", &watched["revision"].to_string()])?;
    ensure!(serde_json::from_str::<Value>(&past)?["value"] == "second", "the value of that revision is {past}");
    let earlier: u64 = fs::read_to_string(release.join("timestamp"))?.trim().parse()?;
    let output = cluster.duet(None, &["--timeout", "30s", "timestamp"])?.output()?;
    let later: u64 = String::from_utf8(output.stdout)?.trim().parse()?;
    ensure!(later > earlier, "timestamp {later} after {earlier}");
    Ok(())
}

/// Compares the entries that etcd clients see in the namespace `default` with those that the
/// release has shown.
fn etcd(client: &Port, release: &Path) -> Result<()> {
    if !is_since(release, "f683ca4") {
        return Ok(());
    }
    let expected = fs::read_to_string(release.join("etcd.json"))?;
    // JSON has 64-bit numbers as text.
    let entries = |answer: &str| -> Result<Vec<BTreeMap<String, String>>> {
        let answer: Value = serde_json::from_str(answer)?;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let entry = |entry: &Value| Some(entry.as_object()?.iter().map(|(k, v)| (k.clone(), text(v))).collect());
        answer["kvs"].as_array().context("entries")?.iter().map(|of| entry(of).context("an entry")).collect()
    };
    let (_, answer) = post(client, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#)?;
    ensure!(entries(&answer)? == entries(&expected)?, "etcd clients see {answer} instead of {expected}");
    Ok(())
}

/// Adds `permissions` beside each field `rights`, as the output has it since 0.3.0.
fn with_permissions(document: Value) -> Value {
    match document {
        Value::Array(items) => items.into_iter().map(with_permissions).collect(),
        Value::Object(fields) => {
            let added = fields.get("rights").map(|rights| ("permissions".to_owned(), rights.clone()));
            fields.into_iter().map(|(name, value)| (name, with_permissions(value))).chain(added).collect()
        }
        other => other,
    }
}
/// Checks the rights, the quota and the audit log of a release that has them. etcd clients reach the team's namespace at `port`.
fn teams(cluster: &mut Cluster, port: &Port, release: &Path) -> Result<()> {
    if !is_since(release, "d9fd985") {
        return Ok(());
    }
    let grants = fs::read_to_string(release.join("grants.json"))?;
    let found = ask(cluster, &["grant", "list"])?;
    ensure!(
        serde_json::from_str::<Value>(&found)? == with_permissions(serde_json::from_str(&grants)?),
        "the grants are {found}"
    );
    let audit = ask(cluster, &["audit", "--from", "1"])?;
    ensure!(audit.starts_with(&fs::read_to_string(release.join("audit.jsonl"))?), "the audit log is {audit}");
    ask(cluster, &["audit", "--verify"])?;
    for (user, arguments, said) in [
        ("app-a", &["get", "team-a.orders", "team-a.orders/01"][..], "v01 of team-a.orders"),
        ("app-b", &["get", "team-a.orders", "team-a.orders/01"], "permission denied"),
        ("app-a", &["put", "team-a.orders", "new", "value"], "quota of keys, 58"),
    ] {
        cluster.certify_client(user, Role::Client)?;
        let files = ["pem", "key"].map(|kind| cluster.path(&format!("{user}.{kind}")));
        let output =
            cluster.duet(None, arguments)?.env("DUET_CERT", &files[0]).env("DUET_KEY", &files[1]).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(text.contains(said), "{user}, {arguments:?}: {text}");
    }
    for (password, status) in [("a password", 200), ("another", 400)] {
        let answer = post(port, "/v3/auth/authenticate", &format!(r#"{{"name":"report","password":"{password}"}}"#))?;
        ensure!(answer.0 == status, "with the password {password:?}: {answer:?}");
    }
    Ok(())
}

fn members(cluster: &Cluster, namespace: &str) -> Result<Vec<u32>> {
    let mut shown: Value = serde_json::from_str(&ask(cluster, &["ns", "show", namespace])?)?;
    Ok(serde_json::from_value(shown["members"].take())?)
}

/// Waits until each member has measured the size of a namespace, which the releases did not store.
fn measured(cluster: &Cluster, namespace: &str) -> Result<()> {
    let metric = format!("duet_namespace_bytes{{namespace=\"{namespace}\"}} ");
    let deadline = Instant::now() + PATIENCE;
    let size = |id| -> Option<u64> {
        cluster.http(id, "/metrics").ok()?.1.lines().find_map(|line| line.strip_prefix(&metric))?.parse().ok()
    };
    let members = members(cluster, namespace)?;
    loop {
        let sizes: Vec<_> = members.iter().copied().map(size).collect();
        if sizes.iter().all(|size| *size > Some(0) && *size == sizes[0]) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the sizes of {namespace} are {sizes:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Checks the placement, the pin, the disk quota, the conflicts and the HTTP session of a release that has them.
fn settings_and_sessions(cluster: &Cluster, api: &Port, release: &Path) -> Result<()> {
    if !is_since(release, "43d9c61") {
        return Ok(());
    }
    let session = fs::read_to_string(release.join("http-session"))?;
    let answer = get(api, "/v1/ns/carts/keys/by-http", &[("Duet-Session", session.trim())])?;
    ensure!(answer == (200, "mine".into()), "the session reads {answer:?}");

    ensure!(members(cluster, "pinned")? == [1, 2]);
    refuse(cluster, "ns switch pinned --to eventual --yes", 1, "is pinned")?;
    let quota = succeed(cluster, "ns quota pinned")?;
    ensure!(quota.contains("50 MiB"), "{quota}");

    until("the conflict is listed", || Ok(succeed(cluster, "conflicts clash")?.contains("loser")))?;
    until("the later put wins", || Ok(succeed(cluster, "get clash k")? == "winner\n"))
}

/// Checks the protection and the deferred writes of a release that has them.
fn deferred_writes(cluster: &Cluster, release: &Path) -> Result<()> {
    if !is_since(release, "caec20c") {
        return Ok(());
    }
    refuse(cluster, "ns delete stock --yes", 1, "protected")?;
    until("the sale is booked", || Ok(succeed(cluster, "get stock tea")? == "8\n"))?;
    until("the price is refused", || Ok(succeed(cluster, "deferred stock --refused")?.contains("3-2")))?;
    ensure!(succeed(cluster, "get stock price")? == "6\n");
    Ok(())
}

/// Unpacks an archive beside a cluster, and returns the folder.
fn unpack(cluster: &Cluster, archive: &Path) -> Result<PathBuf> {
    let folder = cluster.path("released");
    fs::create_dir(&folder)?;
    let status = Command::new("tar").arg("xzf").arg(archive).current_dir(&folder).status()?;
    ensure!(status.success(), "tar: {status}");
    Ok(folder)
}

/// Returns the records that each namespace of a release must have.
fn exports(release: &Path) -> Result<BTreeMap<String, Records>> {
    let mut expected = BTreeMap::new();
    for file in fs::read_dir(release)? {
        let file = file?.path();
        if file.extension().is_some_and(|extension| extension == "jsonl") && !file.ends_with("audit.jsonl") {
            let name = file.file_stem().and_then(|name| name.to_str()).context("a name")?.to_owned();
            expected.insert(name, records(&fs::read_to_string(&file)?)?);
        }
    }
    ensure!(expected.len() >= 6, "{} holds {} exports", release.display(), expected.len());
    Ok(expected)
}

fn open(release: &Path) -> Result<()> {
    let client = Port::claim()?;
    let team = Port::claim()?;
    let mut layout = Layout::local(3);
    layout.hosts[0].settings = format!(
        r#"etcd.listeners = {{ "127.0.0.1:{}" = "default", "127.0.0.1:{}" = "team-a.orders" }}"#,
        client.number(),
        team.number()
    );
    let api = Port::claim()?;
    layout.hosts[1].settings = format!("api.listen = \"127.0.0.1:{}\"\napi.anonymous = \"admin\"", api.number());
    let mut cluster = Cluster::prepare_as(&ClusterName::new("playground")?, layout)?;
    let unpacked = unpack(&cluster, &release.join("cluster.tar.gz"))?;
    for id in cluster.ids() {
        fs::rename(unpacked.join(format!("pg/node{id}/data")), cluster.node_folder(id).join("data"))?;
        cluster.spawn(id)?;
    }
    for id in cluster.ids() {
        cluster.wait_ready(id)?;
    }
    let mut expected = exports(release)?;
    let late = expected.get_mut("late").context("late.jsonl")?;
    let key = "\"only-on-3\"";
    let deadline = Instant::now() + PATIENCE;
    while !late.contains_key(key) {
        ensure!(Instant::now() < deadline, "the late write of node 3 does not arrive");
        std::thread::sleep(Duration::from_millis(100));
        late.extend(export(&cluster, "late")?.remove_entry(key));
    }
    for (namespace, records) in &expected {
        expect(&cluster, namespace, records)?;
        measured(&cluster, namespace)?;
    }
    continues(&cluster, release)?;
    etcd(&client, release)?;
    teams(&mut cluster, &team, release)?;
    settings_and_sessions(&cluster, &api, release)?;
    deferred_writes(&cluster, release)?;
    // Start all nodes once more, with the data that this build has written.
    for id in cluster.ids() {
        cluster.stop(id)?;
        cluster.revive(id)?;
    }
    for (namespace, records) in &expected {
        expect(&cluster, namespace, records)?;
    }
    continues(&cluster, release)?;
    etcd(&client, release)?;
    teams(&mut cluster, &team, release)?;
    settings_and_sessions(&cluster, &api, release)?;
    deferred_writes(&cluster, release)?;
    for namespace in expected.keys().filter(|name| name.starts_with("typed-")) {
        let sum = cluster.duet(None, &["add", namespace, "visits", "1"])?.output()?;
        ensure!(sum.stdout == b"19\n", "an addition in {namespace}: {sum:?}");
    }
    println!("{}: {} namespaces", release.display(), expected.len());
    Ok(())
}

/// Runs a check for a release, and for each later one.
fn for_releases_since(first: &str, check: impl Fn(&Path) -> Result<()>) -> Result<()> {
    let folder = duet_kit::root().join("tests/released");
    let folders = fs::read_dir(&folder)?.filter(|entry| entry.as_ref().is_ok_and(|entry| entry.path().is_dir()));
    ensure!(folders.count() == RELEASES.len() && RELEASES.contains(&first), "RELEASES does not list each release");
    let mut releases = RELEASES.iter().map(|commit| folder.join(commit)).filter(|release| is_since(release, first));
    releases.try_for_each(|release| check(&release).with_context(|| release.display().to_string()))
}

fn expect_restored(cluster: &Cluster, release: &Path, tolerance: Duration) -> Result<()> {
    let mut expected = exports(release)?;
    expected.remove("late");
    expected.iter().try_for_each(|(namespace, records)| expect_within(cluster, namespace, records, tolerance))
}

#[test]
fn the_data_of_every_release_can_be_opened() -> Result<()> {
    for_releases_since("9ddd992", open)
}

#[test]
fn the_snapshot_of_every_release_can_be_restored() -> Result<()> {
    for_releases_since("43d9c61", |release| {
        let cluster = Cluster::start(Layout::local(3))?;
        let file = release.join("snapshot.duet");
        ask(&cluster, &["snapshot", "restore", "--ignore-time", file.to_str().context("a path")?])?;
        expect_restored(&cluster, release, Duration::ZERO)
    })
}

#[test]
fn the_backup_of_every_release_can_be_restored() -> Result<()> {
    for_releases_since("43d9c61", |release| {
        let cluster = Cluster::start(Layout::local(3))?;
        let folder = unpack(&cluster, &release.join("backup.tar.gz"))?.join("backup");
        ask(&cluster, &["restore", folder.to_str().context("a path")?])?;
        // A restore sends the time that is left, which counts from the arrival of the write.
        expect_restored(&cluster, release, PATIENCE)
    })
}
