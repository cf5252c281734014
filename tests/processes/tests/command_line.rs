//! Runs `duet` against a real cluster: files, sessions and ranges, also after an interruption.

use std::{
    fs,
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdout, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use duet_client::limits::VALUE_DEFAULT;
use duet_kit::{Cluster, Layout, PATIENCE};

/// In a shell script, `duet` inherits the standard input from which the loop reads its lines.
#[test]
fn a_dash_as_a_value_does_not_consume_the_script() -> Result<()> {
    let shell = Shell::start(1)?;
    let mut put = shell.duet(&["put", "orders", "--", "k", "-"])?;
    let status = put.stdin(fs::File::open("/dev/zero")?).status()?;
    ensure!(status.success(), "put: {status}");
    let read = shell.run(&["get", "orders", "k"])?;
    ensure!(read.stdout == b"-\n", "{read:?}");
    Ok(())
}

/// Runs `duet` as an administrator.
struct Shell {
    cluster: Cluster,
}

impl Shell {
    fn start(nodes: usize) -> Result<Shell> {
        let shell = Shell { cluster: Cluster::start(Layout::local(nodes))? };
        let created = shell.run(&["--timeout", "20s", "ns", "create", "orders"])?;
        ensure!(created.status.success(), "{created:?}");
        Ok(shell)
    }

    fn duet(&self, arguments: &[&str]) -> Result<Command> {
        self.cluster.duet(None, arguments)
    }

    fn run(&self, arguments: &[&str]) -> Result<Output> {
        Ok(self.duet(arguments)?.output()?)
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, text: &str) -> Result<String> {
        let path = self.cluster.path(name);
        fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

#[test]
fn an_earlier_export_outlives_one_that_cannot_begin() -> Result<()> {
    let shell = Shell::start(1)?;
    ensure!(shell.run(&["put", "orders", "k", "new"])?.status.success());
    let file = shell.file("orders.tsv", "k\tof yesterday\n")?;
    let mistyped = shell.run(&["export", "ordesr", &file])?;
    ensure!(mistyped.status.code() == Some(4), "{mistyped:?}");
    ensure!(fs::read_to_string(&file)? == "k\tof yesterday\n", "the earlier export is lost");
    let export = shell.run(&["export", "orders", &file])?;
    ensure!(export.status.success() && fs::read_to_string(&file)? == "k\tnew\n", "{export:?}");
    // An export without a record is not an error.
    let none = shell.run(&["export", "orders", &file, "--prefix", "x"])?;
    ensure!(none.status.success() && fs::read(&file)?.is_empty(), "{none:?}");
    let piped = shell.run(&["export", "orders", "/dev/stdout", "--format", "tsv"])?;
    ensure!(piped.status.success() && piped.stdout.starts_with(b"k\tnew\n"), "{piped:?}");
    Ok(())
}

#[test]
fn an_import_checks_its_state_file_before_it_writes() -> Result<()> {
    let shell = Shell::start(1)?;
    let file = shell.file("orders.jsonl", "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\"}\n")?;
    let nowhere = shell.cluster.path("nowhere/state").display().to_string();
    let refused = shell.run(&["import", "orders", &file, "--state", &nowhere])?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(refused.status.code() == Some(1) && said.contains("nowhere/state"), "{refused:?}");
    ensure!(shell.run(&["get", "orders", "a"])?.status.code() == Some(4), "duet import has written a record");
    let state = shell.cluster.path("state").display().to_string();
    let stopped = shell.run(&["import", "orders", &file, "--state", &state])?;
    let said = String::from_utf8_lossy(&stopped.stderr);
    ensure!(said.contains("1 record is written; run the same command again to continue from there"), "{said}");
    ensure!(said.contains("line 2: missing field `value` at column 11"), "{said}");
    Ok(())
}

#[test]
fn an_import_does_not_wait_for_more_of_a_pipe() -> Result<()> {
    let shell = Shell::start(1)?;
    let mut import = shell.duet(&["import", "orders", "-", "--format", "tsv"])?.stdin(Stdio::piped()).spawn()?;
    let mut pipe = import.stdin.take().context("standard input")?;
    pipe.write_all(b"slow\tpipe\n")?;
    let began = Instant::now();
    while !shell.run(&["get", "orders", "slow"])?.status.success() {
        ensure!(began.elapsed() < PATIENCE, "the record does not arrive");
        sleep(Duration::from_millis(100));
    }
    drop(pipe);
    ensure!(import.wait()?.success());
    Ok(())
}

#[test]
fn a_saved_session_is_told_once_of_a_write_that_was_given_up() -> Result<()> {
    let mut shell = Shell::start(3)?;
    let file = shell.cluster.path("session").display().to_string();
    let succeed = |shell: &Shell, command: &str| {
        let words = ["--timeout", "30s", "--session", &file].into_iter().chain(command.split(' '));
        let output = shell.run(&Vec::from_iter(words))?;
        ensure!(output.status.success(), "{command}: {output:?}");
        Ok(output.stdout)
    };
    succeed(&shell, "ns create carts --mode eventual --nodes 1,2")?;
    succeed(&shell, "put carts k old --copies 2")?;

    // Only node 1 gets the next write, and is given up.
    shell.cluster.kill(2)?;
    succeed(&shell, "put carts k new")?;
    shell.cluster.kill(1)?;
    shell.cluster.revive(2)?;
    succeed(&shell, "ns replicas carts 2")?;
    succeed(&shell, "ns forget carts 1 --yes")?;

    let told = shell.run(&["--timeout", "30s", "--session", &file, "-o", "json", "get", "carts", "k"])?;
    let said = String::from_utf8_lossy(&told.stdout);
    ensure!(told.status.code() == Some(1) && said.contains("session_rewound"), "{told:?}");
    ensure!(succeed(&shell, "get carts k")? == b"old\n");
    Ok(())
}

#[test]
fn a_session_outlives_its_command() -> Result<()> {
    let mut shell = Shell::start(3)?;
    let created =
        shell.run(&["--timeout", "20s", "ns", "create", "carts", "--mode", "eventual", "--nodes", "1,2"])?;
    ensure!(created.status.success(), "{created:?}");
    let file = shell.cluster.path("session").display().to_string();
    // Only one member gets the write. Then it is killed, so the next command finds only the other
    // one.
    shell.cluster.kill(2)?;
    let put = shell.run(&["--session", &file, "put", "carts", "k", "an apple"])?;
    ensure!(put.status.success(), "{put:?}");
    shell.cluster.kill(1)?;
    shell.cluster.revive(2)?;
    let alone = shell.run(&["get", "carts", "k"])?;
    ensure!(alone.status.code() == Some(4), "node 2 has the write already: {alone:?}");
    let get = ["--session", &file, "-o", "json", "--timeout", "2s", "get", "carts", "k"];
    let behind = shell.run(&get)?;
    let said = String::from_utf8_lossy(&behind.stdout);
    ensure!(behind.status.code() == Some(1) && said.contains("token_not_covered"), "{behind:?}");
    ensure!(said.contains("add --no-session"), "{behind:?}");
    let elsewhere = shell.run(&["--only-nodes", "3", "--timeout", "2s", "get", "carts", "k"])?;
    let said = String::from_utf8_lossy(&elsewhere.stderr);
    ensure!(
        elsewhere.status.code() == Some(3) && said.contains("`duet ns list` shows the replicas"),
        "{elsewhere:?}"
    );
    shell.cluster.revive(1)?;
    let found = shell.run(&["--session", &file, "get", "carts", "k"])?;
    ensure!(found.stdout == b"an apple\n", "{found:?}");
    // `duet` must not change a file that does not contain a session.
    let other = shell.file("other", "another format")?;
    let refused = shell.run(&["--session", &other, "get", "carts", "k"])?;
    ensure!(refused.status.code() == Some(1) && fs::read(&other)? == b"another format", "{refused:?}");
    Ok(())
}

/// After the loss of a majority, the remaining data is restored into another cluster.
#[test]
fn remaining_data_can_be_restored_into_another_cluster() -> Result<()> {
    let mut lost = Shell::start(3)?;
    let path = lost.cluster.path("saved");
    let saved = path.display().to_string();
    let done = |output: Output| output.status.success().then_some(()).with_context(|| format!("{output:?}"));
    done(lost.run(&["ns", "create", "carts", "--mode", "eventual", "--copies", "2"])?)?;
    done(lost.run(&["put", "orders", "-e", "\\x00\\xff", "two\\napples"])?)?;
    done(lost.run(&["put", "carts", "k", "v"])?)?;
    done(lost.run(&["ns", "verify", "carts"])?)?;
    done(lost.run(&["backup", &saved])?)?;
    let full = lost.run(&["backup", &saved])?;
    ensure!(full.status.code() == Some(1) && String::from_utf8_lossy(&full.stderr).contains("not empty"), "{full:?}");
    fs::remove_dir_all(&path)?;
    for node in [2, 3] {
        lost.cluster.kill(node)?;
    }
    let refused = lost.run(&["--timeout", "1s", "backup", &saved])?;
    ensure!(!refused.status.success() && !path.join("backup.json").exists(), "{refused:?}");
    done(lost.run(&["backup", &saved, "--local"])?)?;

    let next = Shell::start(1)?;
    let restored = next.run(&["restore", &saved])?;
    ensure!(!restored.status.success(), "two copies on one node: {restored:?}");
    done(next.run(&["ns", "create", "carts", "--mode", "eventual"])?)?;
    done(next.run(&["restore", &saved])?)?;
    let read = next.run(&["get", "orders", "-e", "\\x00\\xff", "--raw"])?;
    ensure!(read.stdout == b"two\napples", "{read:?}");
    ensure!(next.run(&["get", "carts", "k", "--raw"])?.stdout == b"v");
    done(next.run(&["put", "orders", "-e", "\\x00\\xff", "three pears"])?)?;
    let asks = next.run(&["restore", &saved, "orders"])?;
    ensure!(asks.status.code() == Some(2), "duet restore does not ask although it would replace a value: {asks:?}");
    done(next.run(&["restore", &saved, "orders", "--yes"])?)?;
    fs::remove_file(path.join("backup.json"))?;
    let cut = next.run(&["restore", &saved])?;
    ensure!(String::from_utf8_lossy(&cut.stderr).contains("no complete backup"), "{cut:?}");
    Ok(())
}

/// An export of several pages. It waits after the first one, because its output is not read.
struct SlowExport {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    first: String,
}

impl SlowExport {
    /// The number of records. They do not fit one page, or the buffer of a pipe.
    const RECORDS: usize = 60;

    /// Writes the records.
    fn fill(shell: &Shell, namespace: &str, expires_ms: &str) -> Result<()> {
        let value = "x".repeat(100_000);
        let record = |n| format!("{{\"key\":\"k{n:02}\",\"value\":\"{value}\"{expires_ms}}}\n");
        let file = shell.file("records.jsonl", &(0..SlowExport::RECORDS).map(record).collect::<String>())?;
        let imported = shell.run(&["--timeout", "20s", "import", namespace, &file, "--yes"])?;
        ensure!(imported.status.success(), "{imported:?}");
        Ok(())
    }

    fn start(shell: &Shell, namespace: &str) -> Result<SlowExport> {
        let mut child = shell.duet(&["export", namespace, "-"])?.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("standard output")?).lines();
        let first = lines.next().context("a record")??;
        Ok(SlowExport { child, lines, first })
    }

    /// Returns all records.
    fn finish(mut self) -> Result<Vec<String>> {
        let rest = self.lines.collect::<Result<Vec<_>, _>>()?;
        ensure!(self.child.wait()?.success(), "the export has failed after {} records", rest.len() + 1);
        Ok([vec![self.first], rest].concat())
    }
}

#[test]
fn values_that_are_renewed_during_an_export_keep_their_ends() -> Result<()> {
    let shell = Shell::start(1)?;
    let expires = format!(",\"expires_ms\":{}", 4_000_000_000_000u64);
    SlowExport::fill(&shell, "orders", &expires)?;
    let export = SlowExport::start(&shell, "orders")?;
    SlowExport::fill(&shell, "orders", &expires)?;
    let records = export.finish()?;
    let endless = records.iter().filter(|record| !record.contains("expires_ms")).count();
    ensure!((records.len(), endless) == (SlowExport::RECORDS, 0), "{endless} of {} have no end", records.len());
    Ok(())
}

#[test]
fn an_export_is_of_one_moment_without_a_history() -> Result<()> {
    let shell = Shell::start(1)?;
    SlowExport::fill(&shell, "orders", "")?;
    ensure!(shell.run(&["put", "orders", "zoe", "before"])?.status.success());
    ensure!(shell.run(&["add", "orders", "visits", "1"])?.status.success());

    // The last pages are read after these writes.
    let export = SlowExport::start(&shell, "orders")?;
    ensure!(shell.run(&["put", "orders", "zoe", "after"])?.status.success());
    ensure!(shell.run(&["add", "orders", "visits", "1"])?.status.success());
    let records = export.finish()?;
    let last = &records[SlowExport::RECORDS..];
    ensure!(last.len() == 2 && last[0].contains("\"before\"") && last[1].contains("\"counter\":\"1\""), "{last:?}");
    Ok(())
}

#[test]
fn an_export_outlives_its_history_and_a_switch() -> Result<()> {
    let shell = Shell::start(1)?;
    let kept = shell.run(&["--timeout", "20s", "ns", "set-history", "orders", "100rev"])?;
    ensure!(kept.status.success(), "{kept:?}");
    SlowExport::fill(&shell, "orders", "")?;
    let began = Instant::now();
    let mut watch = shell.duet(&["-o", "json", "watch", "orders", "--snapshot"])?.stdout(Stdio::piped()).spawn()?;
    let mut events = BufReader::new(watch.stdout.take().context("standard output")?).lines();
    while !events.next().context("the watch has ended")??.contains("\"complete\"") {}
    ensure!(shell.run(&["put", "orders", "k00", "x"])?.status.success());
    let event: serde_json::Value = serde_json::from_str(&events.next().context("the watch has ended")??)?;
    watch.kill()?;
    watch.wait()?;
    let first = event["revision"].as_u64().context("a revision")?.to_string();
    while !shell.run(&["get", "orders", "k00", "--at", &first])?.status.success() {
        ensure!(began.elapsed() < PATIENCE, "the namespace keeps no history");
        sleep(Duration::from_millis(100));
    }
    let export = SlowExport::start(&shell, "orders")?;
    while shell.run(&["get", "orders", "k00", "--at", &first])?.status.success() {
        ensure!(began.elapsed() < PATIENCE, "the history does not end");
        SlowExport::fill(&shell, "orders", "")?;
    }
    ensure!(export.finish()?.len() == SlowExport::RECORDS);
    for mode in ["eventual", "strong"] {
        let export = SlowExport::start(&shell, "orders")?;
        let switched = shell.run(&["--timeout", "20s", "ns", "switch", "orders", "--to", mode, "--yes"])?;
        ensure!(switched.status.success(), "{switched:?}");
        ensure!(export.finish()?.len() == SlowExport::RECORDS, "while it became {mode}");
    }
    Ok(())
}

#[test]
fn a_restored_namespace_has_its_settings() -> Result<()> {
    let shell = Shell::start(3)?;
    let history = ["-o", "json", "--timeout", "20s", "ns", "set-history", "orders"];
    let kept = shell.run(&[&history[..], &["10m"]].concat())?;
    ensure!(kept.status.success(), "{kept:?}");
    let saved = shell.cluster.path("backup").display().to_string();
    ensure!(shell.run(&["backup", &saved])?.status.success());
    // The nodes of the new cluster are still starting.
    let mut next = Shell { cluster: Cluster::prepare(Layout::local(3))? };
    for id in next.cluster.ids() {
        next.cluster.spawn(id)?;
    }
    let restored = next.run(&["--timeout", "20s", "restore", &saved])?;
    ensure!(restored.status.success(), "{restored:?}");
    ensure!(next.run(&history)?.stdout == kept.stdout, "the history setting is lost");
    let shown = next.run(&["-o", "json", "ns", "list"])?;
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout)?;
    ensure!(shown["namespaces"][0]["members"].as_array().is_some_and(|members| members.len() == 3), "{shown}");
    Ok(())
}

/// Tests files with a fault, a record that the cluster refuses, and an import that continues.
#[test]
fn an_import_names_the_line_that_stops_it() -> Result<()> {
    let shell = Shell::start(1)?;
    let faulty = shell.file("faulty.csv", "key,value\na,1\nb\n")?;
    let refused = shell.run(&["import", "orders", &faulty])?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(refused.status.code() == Some(1) && said.contains("faulty.csv: line 3: "), "{said}");
    ensure!(shell.run(&["get", "orders", "a"])?.status.code() == Some(4), "a faulty file was stored in part");

    // The node has a lower limit for values than the client.
    let large = "x".repeat(VALUE_DEFAULT + 1);
    let text = format!("{{\"key\":\"a\",\"value\":\"1\"}}\n\n{{\"key\":\"large\",\"value\":\"{large}\"}}\n");
    let file = shell.file("orders.jsonl", &text)?;
    let state = shell.cluster.path("state").display().to_string();
    let import = ["import", "orders", &file, "--state", &state, "--concurrency", "1"];
    for continued in [false, true] {
        let refused = shell.run(&import)?;
        let said = String::from_utf8_lossy(&refused.stderr);
        ensure!(said.contains("orders.jsonl: line 3: cannot write key large: "), "{said}");
        ensure!(said.contains("1 record is written") != continued, "{said}");
    }
    let mended = shell.file("orders.jsonl", &text.replace(&large, "small"))?;
    ensure!(mended == file && shell.run(&import)?.status.success());
    ensure!(shell.run(&["get", "orders", "large"])?.stdout == b"small\n" && !shell.cluster.path("state").exists());
    Ok(())
}

#[test]
fn an_import_asks_before_it_replaces_and_counts_what_it_did() -> Result<()> {
    let shell = Shell::start(1)?;
    let import = |text: &str, options: &[&str]| {
        let file = shell.file("prices.jsonl", text)?;
        let output = shell.run(&[&["import", "orders", &file, "--json"], options].concat())?;
        let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let counts = ["records", "added", "replaced", "unchanged", "expired"].map(|name| answer[name].as_u64());
        let said = String::from_utf8(output.stderr)?;
        anyhow::Ok((output.status.code(), Vec::from_iter(counts.into_iter().flatten()), said))
    };
    let first = r#"{"key":"tea","value":"4"} {"key":"sold","counter":5} {"key":"login","value":"ada","ttl":3600}
        {"key":"tags","member":"red"} {"key":"old","value":"x","expires_ms":1000000000000}"#;
    let second = r#"{"key":"pie","value":"6"} {"key":"tea","value":"5"} {"key":"sold","counter":6}"#;

    // New values need no question, and neither does a repetition.
    assert_eq!(import(first, &[])?.1, [4, 4, 0, 0, 1]);
    assert_eq!(import(first, &[])?.1, [4, 0, 0, 4, 1]);
    let login = shell.run(&["export", "orders", "-", "--prefix", "login"])?;
    ensure!(String::from_utf8_lossy(&login.stdout).contains("expires_ms"), "{login:?}");

    // Without a terminal, an import that would replace values stores nothing.
    let (code, _, said) = import(second, &[])?;
    ensure!(code == Some(2) && said.contains("replaces 2 values (tea, sold)"), "{said}");
    let (code, _, said) = import(r#"{"key":"pie","value":"6"} {"key":"pie","value":"7"}"#, &[])?;
    ensure!(code == Some(2) && said.contains("repeats 1 key (pie in line 1)"), "{said}");
    ensure!(shell.run(&["get", "orders", "pie"])?.status.code() == Some(4));

    // A stream stops before its first replacement.
    let state = shell.cluster.path("state").display().to_string();
    assert_eq!(import(second, &["--state", &state, "--concurrency", "1"])?.0, Some(1));
    assert_eq!(shell.run(&["get", "orders", "tea"])?.stdout, b"4\n");

    assert_eq!(import(second, &["--yes"])?.1, [3, 0, 2, 1, 0]);
    Ok(())
}

#[test]
fn keys_are_deleted_by_range() -> Result<()> {
    let shell = Shell::start(1)?;
    let rows: String = (0..2000).map(|n| format!("cart/{n:04},{n}\n")).collect();
    let file = shell.file("carts.csv", &format!("key,value\n{rows}other,1\n"))?;
    ensure!(shell.run(&["import", "orders", &file])?.status.success());
    let shown = shell.run(&["del", "orders", "--from", "cart/1998", "--to", "cart/2", "--dry-run"])?;
    ensure!(shown.stdout == b"cart/1998\ncart/1999\n", "{shown:?}");
    let some = shell.run(&["-o", "json", "del", "orders", "--from", "cart/1000", "--to", "cart/2", "--yes"])?;
    ensure!(String::from_utf8_lossy(&some.stdout).starts_with("{\"keys\":1000,"), "{some:?}");
    let rest = shell.run(&["del", "orders", "--prefix", "cart/", "--yes"])?;
    ensure!(String::from_utf8_lossy(&rest.stdout).starts_with("1,000 keys deleted"), "{rest:?}");
    // An empty prefix selects all keys, as a script with an unset variable would do by mistake.
    ensure!(shell.run(&["del", "orders", "--prefix", ""])?.status.code() == Some(2));
    ensure!(shell.run(&["scan", "orders", "--keys-only"])?.stdout == b"other\n");
    ensure!(shell.run(&["del", "orders", "other", "absent"])?.status.success());
    ensure!(shell.run(&["scan", "orders"])?.stdout.is_empty());
    Ok(())
}
