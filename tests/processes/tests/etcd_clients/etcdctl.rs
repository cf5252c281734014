//! The commands of `etcdctl`.

use std::{
    io::Write,
    path::Path,
    process::{Command, Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{EtcdApi, go_program, until};
use serde_json::Value;

use super::{Running, installed, text};

#[test]
#[ignore = "make test-all: needs other programs"]
fn commands_of_debians_etcdctl() -> Result<()> {
    commands(&installed("etcdctl")?)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn commands_of_the_current_etcdctl() -> Result<()> {
    commands(&go_program("etcdctl")?)
}

/// `etcdctl` with all members as its endpoints.
struct Etcdctl<'a> {
    program: &'a Path,
    endpoints: String,
}

impl Etcdctl<'_> {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.program);
        command.env("ETCDCTL_ENDPOINTS", &self.endpoints);
        command.args(["--command-timeout", "60s", "--dial-timeout", "20s"]).args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Result<Output> {
        Ok(self.command(arguments).stdin(Stdio::null()).output()?)
    }

    /// Runs a command that must succeed, and returns its output.
    fn prints(&self, arguments: &[&str]) -> Result<String> {
        let output = self.run(arguments)?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(text(&output.stdout))
    }

    /// Checks the output of a command word by word.
    fn expect(&self, arguments: &[&str], expected: &str) -> Result<()> {
        let printed = self.prints(arguments)?;
        let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(words == expected, "{arguments:?} prints {words:?} instead of {expected:?}");
        Ok(())
    }

    fn json(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.prints(&[arguments, &["-w", "json"]].concat())?)?)
    }

    /// Checks that a command fails with an error.
    fn refused(&self, arguments: &[&str], why: &str) -> Result<()> {
        let output = self.run(arguments)?;
        let error = text(&output.stderr);
        ensure!(
            !output.status.success() && error.contains(why),
            "{arguments:?} does not fail with {why:?}: {output:?}"
        );
        Ok(())
    }

    /// Runs a transaction: compares, operations if they hold, and the others.
    fn transaction(&self, parts: [&str; 3]) -> Result<String> {
        let mut child = self.command(&["txn"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdin.take().context("standard input")?.write_all(format!("{}\n\n", parts.join("\n\n")).as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{parts:?}: {output:?}");
        Ok(text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn start(&self, arguments: &[&str]) -> Result<Running> {
        Running::start(self.command(arguments))
    }
}

fn commands(program: &Path) -> Result<()> {
    EtcdApi::with(|api| {
        let ctl = Etcdctl { program, endpoints: api.endpoints().join(",") };
        keys(&ctl)?;
        transactions(&ctl)?;
        watches(&ctl)?;
        leases(&ctl)?;
        locks_and_elections(&ctl)?;
        maintenance(&ctl, api)
    })
}

fn keys(ctl: &Etcdctl<'_>) -> Result<()> {
    ctl.expect(&["put", "k/a", "3"], "OK")?;
    ctl.expect(&["put", "k/a", "1", "--prev-kv"], "OK k/a 3")?;
    ctl.expect(&["put", "k/b", "3"], "OK")?;
    ctl.expect(&["put", "k/c", "2"], "OK")?;
    ctl.expect(&["put", "l", "other"], "OK")?;
    ctl.expect(&["get", "k/a"], "k/a 1")?;
    ctl.expect(&["get", "none"], "")?;
    ctl.expect(&["get", "k/", "--prefix"], "k/a 1 k/b 3 k/c 2")?;
    ctl.expect(&["get", "k/", "--prefix", "--consistency=s"], "k/a 1 k/b 3 k/c 2")?;
    ctl.expect(&["get", "k/a", "k/c"], "k/a 1 k/b 3")?;
    ctl.expect(&["get", "k/c", "--from-key"], "k/c 2 l other")?;
    ctl.expect(&["get", "k/", "--prefix", "--limit=2"], "k/a 1 k/b 3")?;
    ctl.expect(&["get", "k/", "--prefix", "--keys-only"], "k/a k/b k/c")?;
    ctl.expect(&["get", "k/", "--prefix", "--print-value-only", "--order=DESCEND"], "2 3 1")?;
    ctl.expect(&["get", "k/", "--prefix", "--print-value-only", "--sort-by=VALUE"], "1 2 3")?;
    let page = ctl.json(&["get", "k/", "--prefix", "--limit=2"])?;
    ensure!(page["count"] == 3 && page["more"] == true, "{page}");
    if ctl.prints(&["get", "--help"])?.contains("--count-only") {
        let fields = ctl.prints(&["get", "k/", "--prefix", "--count-only", "-w", "fields"])?;
        ensure!(fields.contains("\"Count\" : 3"), "{fields}");
    }
    let now = page["header"]["revision"].to_string();
    ctl.expect(&["del", "k/a", "--prev-kv"], "1 k/a 1")?;
    ctl.expect(&["del", "k/", "--prefix"], "2")?;
    ctl.expect(&["del", "k/", "--prefix"], "0")?;
    ctl.expect(&["get", "k/", "--prefix", "--rev", &now], "k/a 1 k/b 3 k/c 2")?;
    ctl.refused(&["get", "k/a", "--rev", "1000000"], "etcdserver: mvcc: required revision is a future revision")
}

fn transactions(ctl: &Etcdctl<'_>) -> Result<()> {
    ctl.expect(&["put", "t/a", "1"], "OK")?;
    let compares = "value(\"t/a\") = \"1\"\nver(\"t/a\") > \"0\"\ncreate(\"t/b\") = \"0\"";
    let changes = "put t/b 2\nget t/b\ndel t/a";
    let first = ctl.transaction([compares, changes, "get t/a"])?;
    ensure!(first == "SUCCESS OK t/b 2 1", "{first}");
    let second = ctl.transaction([compares, changes, "get t/b\nput t/c 3"])?;
    ensure!(second == "FAILURE t/b 2 OK", "{second}");
    ctl.expect(&["get", "t/", "--prefix"], "t/b 2 t/c 3")
}

fn watches(ctl: &Etcdctl<'_>) -> Result<()> {
    ctl.expect(&["put", "w/a", "1"], "OK")?;
    let first = ctl.json(&["get", "w/a"])?["kvs"][0]["mod_revision"].to_string();
    let mut watch = ctl.start(&["watch", "w/", "--prefix", "--prev-kv", "--rev", &first])?;
    watch.expect(&["PUT", "w/a", "1"])?;
    ctl.expect(&["put", "w/a", "2"], "OK")?;
    watch.expect(&["PUT", "w/a", "1", "w/a", "2"])?;
    ctl.expect(&["del", "w/a"], "1")?;
    watch.expect(&["DELETE", "w/a", "2", "w/a", ""])?;
    ctl.expect(&["put", "w/b", "3"], "OK")?;
    watch.expect(&["PUT", "w/b", "3"])?;
    let script = "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
    let mut hook = ctl.start(&["watch", "w/b", "--rev", &first, "--", "sh", "-c", script])?;
    hook.expect(&["PUT", "w/b", "3", "\"PUT\" \"w/b\" \"3\""])?;

    let now = ctl.json(&["get", "w/b"])?["header"]["revision"].to_string();
    ctl.expect(&["compaction", &now], &format!("compacted revision {now}"))?;
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    ctl.refused(&["compaction", &now], compacted)?;
    ctl.refused(&["get", "w/a", "--rev", &first], compacted)?;
    ctl.refused(&["watch", "w/a", "--rev", &first], compacted)
}

fn leases(ctl: &Etcdctl<'_>) -> Result<()> {
    let granted = ctl.prints(&["lease", "grant", "600"])?;
    let lease = granted.split(' ').nth(1).context("a lease")?;
    ensure!(granted.trim() == format!("lease {lease} granted with TTL(600s)"), "{granted}");
    ctl.expect(&["put", "leased", "1", "--lease", lease], "OK")?;
    let left = ctl.prints(&["lease", "timetolive", lease, "--keys"])?;
    ensure!(left.starts_with(&format!("lease {lease} granted with TTL(600s), remaining(")), "{left}");
    ensure!(left.trim().ends_with("attached keys([leased])"), "{left}");
    ctl.expect(&["lease", "keep-alive", "--once", lease], &format!("lease {lease} keepalived with TTL(600)"))?;
    ensure!(ctl.prints(&["lease", "list"])?.lines().any(|line| line == lease), "the lease is not listed");
    ctl.expect(&["lease", "revoke", lease], &format!("lease {lease} revoked"))?;
    ctl.expect(&["get", "leased"], "")?;
    ctl.expect(&["lease", "timetolive", lease], &format!("lease {lease} already expired"))?;
    ctl.refused(&["lease", "revoke", lease], "etcdserver: requested lease not found")?;
    ctl.refused(&["put", "leased", "1", "--lease", lease], "etcdserver: requested lease not found")
}

fn locks_and_elections(ctl: &Etcdctl<'_>) -> Result<()> {
    // The command under the lock continues as long as this file is there. It has no input.
    let busy = tempfile::NamedTempFile::new()?;
    let script = "echo first; while [ -e \"$0\" ]; do sleep 0.05; done";
    let mut holder = ctl.start(&["lock", "nightly", "--", "sh", "-c", script, &busy.path().display().to_string()])?;
    holder.expect(&["first"])?;
    let mut waiting = ctl.start(&["lock", "nightly", "--", "sh", "-c", "echo second; exit 7"])?;
    until("the wait for the lock", || Ok(ctl.json(&["get", "nightly/", "--prefix"])?["count"] == 2))?;
    busy.close()?;
    ensure!(holder.child.wait()?.success());
    waiting.expect(&["second"])?;
    ensure!(!waiting.child.wait()?.success());

    let mut leader = ctl.start(&["elect", "chief", "one"])?;
    let key = leader.next()?;
    leader.expect(&["one"])?;
    let mut listener = ctl.start(&["elect", "--listen", "chief"])?;
    listener.expect(&[&key, "one"])?;
    // Its key is named after its lease, without the zeros before it.
    let lease = format!("{:0>16}", key.rsplit('/').next().context("a lease")?);
    ctl.expect(&["lease", "revoke", &lease], &format!("lease {lease} revoked"))?;
    let mut next = ctl.start(&["elect", "chief", "two"])?;
    let key = next.next()?;
    next.expect(&["two"])?;
    listener.expect(&[&key, "two"])
}

fn maintenance(ctl: &Etcdctl<'_>, api: &EtcdApi) -> Result<()> {
    let members = ctl.prints(&["member", "list"])?;
    for endpoint in api.endpoints() {
        let listed = members.lines().any(|line| line.contains("started") && line.contains(&endpoint));
        ensure!(listed, "{endpoint} is not a member:\n{members}");
    }
    let health = ctl.run(&["endpoint", "health", "--cluster"])?;
    let said = text(&health.stdout) + &text(&health.stderr);
    ensure!(health.status.success() && said.matches("is healthy").count() == 3, "{health:?}");
    let states = ctl.json(&["endpoint", "status"])?;
    let states = states.as_array().context("a list")?;
    let leads = |state: &&Value| state["Status"]["header"]["member_id"] == state["Status"]["leader"];
    ensure!(states.len() == 3 && states.iter().filter(leads).count() == 1, "{states:?}");
    ctl.expect(&["alarm", "list"], "")?;
    let moved = ctl.prints(&["defrag"])?;
    ensure!(moved.matches("Finished defragmenting etcd member").count() == 3, "{moved}");

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot");
    let one = Etcdctl { program: ctl.program, endpoints: api.endpoints().swap_remove(0) };
    let saved = one.prints(&["snapshot", "save", file.to_str().context("a path")?])?;
    ensure!(saved.contains("Snapshot saved at") && file.metadata()?.len() > 0, "{saved}");

    if api.are_duet() {
        ctl.refused(&["move-leader", "1"], "Unimplemented")?;
        ctl.refused(&["member", "remove", "1"], "Unimplemented")?;
    }
    users(ctl)
}

/// Closes the namespace, and uses it with a role.
fn users(ctl: &Etcdctl<'_>) -> Result<()> {
    ctl.refused(&["auth", "enable"], "root user does not exist")?;
    ctl.expect(&["user", "add", "root:secret"], "User root created")?;
    ctl.expect(&["user", "add", "ada:hers"], "User ada created")?;
    ctl.expect(&["role", "add", "readers"], "Role readers created")?;
    ctl.expect(&["role", "grant-permission", "readers", "read", "/a/", "--prefix"], "Role readers updated")?;
    ctl.expect(&["user", "grant-role", "ada", "readers"], "Role readers is granted to user ada")?;
    ctl.expect(&["auth", "enable"], "Authentication Enabled")?;
    ctl.expect(&["--user", "root:secret", "put", "/a/1", "one"], "OK")?;
    ctl.expect(&["--user", "ada:hers", "get", "/a/", "--prefix"], "/a/1 one")?;
    ctl.refused(&["--user", "ada:hers", "put", "/a/1", "two"], "permission denied")?;
    ctl.refused(&["--user", "ada:wrong", "get", "/a/1"], "authentication failed")?;
    ctl.refused(&["get", "/a/1"], "user name is empty")?;
    ctl.expect(&["--user", "ada:hers", "user", "get", "ada"], "User: ada Roles: readers")?;
    ctl.expect(
        &["--user", "root:secret", "role", "get", "readers"],
        "Role readers KV Read: [/a/, /a0) (prefix /a/) KV Write:",
    )?;
    ctl.expect(&["--user", "root:secret", "auth", "disable"], "Authentication Disabled")?;
    Ok(())
}
