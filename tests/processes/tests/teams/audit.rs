//! The audit log of the cluster, and the record of requests.

use std::io::{BufRead, BufReader};

use tokio::runtime::Runtime;

use super::*;

fn entries(site: &Site, options: &str) -> Result<Vec<Value>> {
    site.succeed("ops", &format!("-o json audit {options}"))?
        .lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn changes_and_refusals_are_in_a_chain() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    let mut follower = site.command("ops", "audit --follow --user ops")?.stdout(Stdio::piped()).spawn()?;
    site.all("ops", &["user add ada --password", "grant team-a.* --to app-a --read", "grant --closed"])?;
    let mut lines = BufReader::new(follower.stdout.take().context("standard output")?).lines();
    let followed =
        lines.any(|line| line.is_ok_and(|line| line.contains("grant: role user:app-a: read all keys in team-a.*")));
    follower.kill()?;
    follower.wait()?;
    ensure!(followed);
    site.settle()?;
    post(&[], &site.url(1, 0), "auth/authenticate", &json!({ "name": "ada", "password": "guessed" }))?;
    Runtime::new()?.block_on(async {
        let namespace = site.client("app-a").await?.namespace("team-a.shop")?.on(duet_client::NodeId(1));
        let flood = futures::future::join_all((0..1000).map(|_| namespace.put("k", "confidential"))).await;
        ensure!(flood.iter().all(Result::is_err));
        Ok(())
    })?;
    let count = |entry: &Value| entry["count"].as_u64().unwrap_or(1);
    until("all refusals are counted", || Ok(entries(&site, "--user app-a")?.iter().map(count).sum::<u64>() == 1000))?;
    let refusals = entries(&site, "--user app-a")?;
    let first = ["namespace", "action", "key", "outcome"].map(|field| refusals[0][field].clone());
    ensure!(refusals.len() < 30 && first == ["team-a.shop", "put", "k", "permission_denied"], "{refusals:?}");
    ensure!(refusals[0]["address"].as_str().is_some_and(|address| address.contains("127.0.0.1")));

    site.all("ops", &["ns pin team-a.shop", &format!("backup --local {}", site.cluster.path("backup").display())])?;
    ensure!(fs::read_to_string(site.cluster.path("backup/backup.json"))?.contains("\"pinned\": true"));
    until("the backup is noted", || Ok(site.succeed("ops", "audit --user ops")?.contains("begin backup: ")))?;
    let text = site.succeed("ops", "audit --from 1")?;
    let all = site.succeed("ops", "audit --from 1 --all")?;
    ensure!(text.contains("  pin\n") && !text.contains("register node") && all.contains("register node\n"), "{all}");

    site.cluster.kill(1)?;
    let log = site.succeed("ops", "-o json audit --from 1")?;
    ensure!(["create namespace", "add user", "wrong_password"].iter().all(|part| log.contains(part)), "{log}");
    ensure!(!["confidential", "guessed", "$2"].iter().any(|secret| log.contains(secret)), "{log}");
    ensure!(site.json("ops", "audit --verify")?["verified"] == true);
    let file = site.cluster.path("log.jsonl");
    let verify = format!("audit --verify --file {}", file.display());
    fs::write(&file, format!("\u{feff}{}", log.replace('\n', "\r\n")))?;
    site.succeed("ops", &verify)?;
    fs::write(&file, log.replacen("\"add user\"", "\"add role\"", 1))?;
    site.refuse("ops", &verify, 5, "one of them was changed")?;
    fs::write(&file, log.lines().filter(|line| !line.contains("add user")).collect::<Vec<_>>().join("\n"))?;
    site.refuse("ops", &verify, 5, "follows entry")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn requests_are_recorded_or_refused_or_counted() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    site.succeed("ops", "ns record team-a.shop writes")?;
    site.settle()?;
    let file = site.cluster.node_folder(3).join("data/audit/team-a.shop.jsonl");
    let url = site.url(3, 0);
    let options = format!("--file {}", file.display());
    let put = |key: &str| post(&[], &url, "kv/put", &json!({ "key": base64(key), "value": base64("confidential") }));
    post(&[], &url, "kv/range", &json!({ "key": base64("read") }))?;
    put("first")?;
    site.cluster.stop(3)?;
    site.cluster.revive(3)?;
    put("second\n\u{1b}")?;
    until("both writes are recorded", || Ok(entries(&site, &options)?.len() == 2))?;
    let keys = Vec::from_iter(entries(&site, &options)?.iter().map(|entry| entry["key"].clone()));
    ensure!(keys == ["first", "second\\n\\x1b"] && !fs::read_to_string(&file)?.contains("confidential"));
    ensure!(site.succeed("ops", &format!("audit {options}"))?.ends_with("put second\\n\\x1b\n"));

    let kept = file.with_extension("kept");
    for (when_full, recorded) in [("count", "lost entries"), ("refuse", "put")] {
        site.succeed("ops", &format!("ns record team-a.shop --when-full {when_full}"))?;
        site.settle()?;
        fs::rename(&file, &kept)?;
        std::os::unix::fs::symlink("/dev/full", &file)?;
        ensure!(put("unlucky")?["header"].is_object());
        until("the node tells of it", || {
            Ok(site.run("ops", "status")?.1.contains("node 3 cannot record the requests of team-a.shop"))
        })?;
        let next = put("next")?;
        ensure!(next["header"].is_object() == (when_full == "count"), "{next}");
        let before = fs::read_to_string(&kept)?.lines().count();
        fs::rename(&kept, &file)?;
        until("the node records again", || Ok(site.run("ops", "status")?.0 == 0))?;
        ensure!(entries(&site, &options)?[before]["action"] == recorded);
    }
    ensure!(!site.cluster.http(3, "/metrics")?.1.contains("duet_requests_unrecorded_total 0"));
    site.succeed("ops", &format!("audit --verify {options}")).map(drop)
}
