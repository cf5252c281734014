//! A restore and an import from etcd give what was saved: the records, who has access, and revisions that do not fall.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command, time::SystemTime};

use anyhow::{Context, Result, ensure};
use duet_kit::{EtcdApi, go_program, until};
use serde_json::json;

use super::{Site, base64, post};

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_restored_namespace_is_closed_pinned_and_whole_before_it_serves() -> Result<()> {
    let old = Site::with_namespaces()?;
    let backup = old.cluster.path("backup");
    old.all(
        "ops",
        &[
            "put team-a.shop salary 100",
            "ns switch team-a.shop --to eventual --yes",
            "ns switch team-a.shop --to strong",
        ],
    )?;
    old.all("ops", &["put team-b.shop k v", "ns pin team-a.shop", "grant team-a.shop --to app-a --read"])?;
    let lease = old.call(1, "lease/grant", &json!({ "TTL": 600 }))?["ID"].take();
    old.call(1, "kv/put", &json!({ "key": base64("leased"), "lease": lease }))?;
    let seen = old.revision(1)?;
    old.all("ops", &["grant --closed --yes", "ns quota team-a.shop --requests 0"])?;
    let saving = old.messages(&format!("backup {}", backup.display()))?;
    ensure!(saving.contains("team-a.shop: 1 value with a lease left out"), "{saving}");
    let file = backup.join("team-a.shop.jsonl");
    ensure!([&backup, &file].iter().all(|path| fs::metadata(path).unwrap().permissions().mode() & 0o77 == 0));

    // The first attempt ends in the middle of a namespace.
    let new = Site::start()?;
    let records = fs::read(&file)?;
    let restore = format!("restore {} team-a.shop", backup.display());
    fs::write(&file, [&records[..], b"{"].concat())?;
    new.refuse("ops", &restore, 1, "saved, also any that were revoked since: app-a")?;
    let (code, said) = {
        let output = new.command("app-a", "get team-a.shop salary --timeout 2s")?.output()?;
        (output.status.code(), String::from_utf8(output.stderr)?)
    };
    ensure!(code != Some(0) && said.contains("is being restored"), "{code:?}: {said}");
    fs::write(&file, records)?;
    new.all("ops", &[&restore, "ns quota team-a.shop --requests off"])?;
    new.settle()?;
    ensure!(new.succeed("app-a", "get team-a.shop salary")? == "100\n");
    new.refuse("app-b", "get team-a.shop salary", 1, "permission denied")?;
    ensure!(new.call(1, "kv/range", &json!({ "key": base64("salary") }))?["kvs"].is_null());
    new.refuse("ops", "ns switch team-a.shop --to eventual --yes", 1, "pinned")?;
    new.succeed("ops", "grant team-a.shop --open")?;
    new.settle()?;
    ensure!(new.revision(1)? > seen, "the revision has fallen");

    // The cluster has a role of its own by now, so it does not get the saved table, which was closed.
    new.all("ops", &["role add on-call", &format!("restore {} --yes", backup.display())])?;
    new.settle()?;
    new.refuse("app-b", "get team-b.shop k", 1, "permission denied")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_backup_needs_no_role_and_its_revision_counts_up_to_a_day_ahead() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all("ops", &["put team-a.shop k v", "grant team-b.shop --to app-a --read"])?;
    site.settle()?;
    let backup = site.cluster.path("backup");
    let output = site.command("app-a", &format!("backup {}", backup.display()))?.output()?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && said.contains("team-a.shop: the backup lacks the pin"), "{said}");
    let file = backup.join("backup.json");
    let restore = format!("restore {} team-a.shop", backup.display());
    let mut list: serde_json::Value = serde_json::from_slice(&fs::read(&file)?)?;
    ensure!(list["namespaces"][0]["revision"] == site.revision(1)?, "{list}");

    let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    for (hours, is_kept) in [(48, false), (8, true)] {
        let saved = duet_proto::revision::of_time(now_ms + hours * 3_600_000);
        list["namespaces"][0]["revision"] = saved.into();
        fs::write(&file, list.to_string())?;
        site.succeed("ops", "ns delete team-a.shop --yes")?;
        let said = site.messages(&restore)?;
        site.settle()?;
        ensure!((site.revision(1)? > saved, !said.contains("falls from")) == (is_kept, is_kept), "{hours}: {said}");
    }
    Ok(())
}

#[test]
fn a_key_with_two_types_is_restored() -> Result<()> {
    let mut site = Site::start()?;
    site.all("ops", &["ns create carts --mode eventual --nodes 1,2", "ns verify carts"])?;
    for (away, write) in [(1, "put carts visits 1"), (2, "add carts visits 7")] {
        site.cluster.stop(away)?;
        if away == 2 {
            site.cluster.revive(1)?;
        }
        site.succeed("ops", write)?;
    }
    site.cluster.revive(2)?;
    let backup = site.cluster.path("backup").display().to_string();
    site.all("ops", &["ns verify carts", &format!("backup {backup}")])?;
    let saved = site.succeed("ops", "export carts -")?;
    ensure!(saved.lines().count() == 2, "{saved}");
    let restore = format!("restore {backup} --yes");
    site.all("ops", &["ns delete carts --yes", &restore, &restore, "ns verify carts"])?;
    ensure!(site.succeed("ops", "export carts -")? == saved);
    site.all("ops", &["put carts a 1", "add carts b 1", "put carts z 1"])?;
    let found = || Ok::<_, anyhow::Error>(site.json("ops", "ns verify carts --deep")?["deep"]["two_types"].clone());
    ensure!(found()? == json!({ "keys": 1, "first": ["visits"] }), "{}", found()?);
    site.succeed("ops", "del carts visits")?;
    ensure!(found()?["keys"] == 0 && !site.succeed("ops", "export carts -")?.contains("visits"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_snapshot_of_etcd_brings_its_keys_leases_users_and_revision() -> Result<()> {
    let site = Site::with_namespaces()?;
    let etcd = EtcdApi::etcd()?;
    let address = etcd.endpoints().remove(0);
    let file = site.cluster.path("etcd.db");
    let call = |call: &str, document| post(&[], &format!("http://{address}"), call, &document);
    call("lease/grant", json!({ "TTL": 600, "ID": 77 }))?;
    // Enough for a tree with branches, and for values that span pages.
    for round in 0..6 {
        let put = |key: usize| {
            let value = base64(&round.to_string().repeat(key * 50));
            json!({ "request_put": { "key": base64(&format!("key/{key}")), "value": value } })
        };
        fs::write(&file, json!({ "success": Vec::from_iter((0..120).map(put)) }).to_string())?;
        let url = format!("http://{address}/v3/kv/txn");
        ensure!(
            Command::new("curl")
                .args(["--silent", "--fail", "--noproxy", "*", "--data", &format!("@{}", file.display()), &url])
                .output()?
                .status
                .success()
        );
    }
    call("kv/put", json!({ "key": base64("leased"), "value": base64("x"), "lease": 77 }))?;
    let deleted = call("kv/deleterange", json!({ "key": base64("key/0") }))?;
    let revision: u64 = deleted["header"]["revision"].as_str().context("a revision")?.parse()?;
    call("auth/user/add", json!({ "name": "root", "password": "secret" }))?;
    call("auth/user/grant", json!({ "user": "root", "role": "root" }))?;
    call("auth/enable", json!({}))?;
    save_snapshot(&address, "root", &file)?;

    let import = format!("import team-a.shop {}", file.display());
    ensure!(site.json("ops", &import)?["records"] == 120);
    site.settle()?;
    ensure!(site.call(1, "kv/range", &json!({ "key": base64("leased") }))?["kvs"].is_null(), "the namespace is open");
    let token = site.call(1, "auth/authenticate", &json!({ "name": "root", "password": "secret" }))?["token"].take();
    let header = format!("Authorization: {}", token.as_str().context("a token")?);
    let lease =
        post(&["--header", &header], &site.url(1, 0), "lease/timetolive", &json!({ "ID": 77, "keys": true }))?;
    ensure!(lease["grantedTTL"] == "600" && lease["keys"] == json!([base64("leased")]), "{lease}");
    ensure!(
        lease["header"]["revision"].as_str().context("a revision")?.parse::<u64>()? > revision + (1 << 40),
        "{lease}"
    );
    ensure!(site.succeed("ops", "get team-a.shop key/119 --raw")? == "5".repeat(119 * 50));
    site.refuse("ops", "get team-a.shop key/0", 4, "does not exist")?;

    // Without a hash, the damage shows in the headers of the pages.
    let whole = fs::read(&file)?;
    fs::write(&file, [&whole[..9000], &[!whole[9000]], &whole[9001..]].concat())?;
    site.refuse("ops", &import, 1, "does not have the SHA-256")?;
    for field in [0, 8, 10, 12] {
        let mut pages = whole[..whole.len() - 32].to_vec();
        pages.chunks_mut(4096).skip(2).for_each(|page| page[field + 1] = 0xff);
        fs::write(&file, pages)?;
        let (code, said) = site.run("ops", &format!("{import} --dry-run"))?;
        ensure!(code == 1 && said.contains("etcd"), "field {field}: {code}, {said}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_snapshot_of_a_closed_namespace_comes_back_closed() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all(
        "ops",
        &[
            "put team-a.shop salary 100",
            "user add ada --in team-a.shop --password",
            "grant team-a.shop --to ada --admin",
            "grant team-a.shop --to app-a --read",
            "user add report --password",
            "grant team-a.* --to report --read",
            "grant team-a.shop --closed --yes",
            "ns create copy",
        ],
    )?;
    site.settle()?;
    // A reader gets no hash, and no user gets those of the cluster.
    for (user, hashes, target) in [("report", 0, "copy"), ("ada", 1, "team-b.shop")] {
        let file = site.cluster.path(&format!("{user}.db"));
        save_snapshot(&site.url(3, 0), user, &file)?;
        ensure!(fs::read(&file)?.windows(7).filter(|bytes| bytes == b"$2b$10$").count() == hashes, "{user}");
        site.succeed("ops", &format!("import {target} {}", file.display()))?;
        site.settle()?;
        site.refuse("app-b", &format!("get {target} salary"), 1, "permission denied")?;
    }
    ensure!(site.succeed("app-a", "get team-b.shop salary")? == "100\n");
    let login = post(&[], &site.url(1, 1), "auth/authenticate", &json!({ "name": "ada", "password": "secret" }))?;
    ensure!(login["token"].is_string(), "{login}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_snapshot_gives_leases_to_values_with_lifetimes() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.all("ops", &["user add ada --password", "grant team-a.* --to ada --read"])?;
    site.all("ops", &["grant team-a.shop --closed --yes", "put team-a.shop session x --ttl 1h"])?;
    // The value with the lifetime is not on the first page.
    let records = site.cluster.path("large.jsonl");
    let file = site.cluster.path("etcd.db");
    let record = |key: u32| format!("{}\n", json!({ "key": key.to_string(), "value": "x".repeat(1 << 20) }));
    fs::write(&records, String::from_iter((0..5).map(record)))?;
    site.succeed("ops", &format!("import team-a.shop {}", records.display()))?;
    for mode in ["strong", "eventual"] {
        site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
        site.settle()?;
        save_snapshot(&site.url(3, 0), "ada", &file)?;
        ensure!(site.json("ops", &format!("import team-b.shop {}", file.display()))?["records"] == 6);
        site.succeed("ops", "grant team-b.shop --open")?;
        site.settle()?;
        let call = |call, document| post(&[], &site.url(1, 1), call, &document);
        let all = call("kv/range", json!({ "key": "AA==", "range_end": "AA==", "keys_only": true }))?["kvs"].take();
        ensure!(all[0]["lease"].is_null() && all[5]["lease"].is_string(), "{mode}: {all}");
        let lease = call("lease/timetolive", json!({ "ID": all[5]["lease"] }))?;
        let seconds: u64 = lease["grantedTTL"].as_str().context("a time")?.parse()?;
        ensure!((3000..=3610).contains(&seconds), "{mode}: {lease}");
    }
    until("the entry of the snapshot", || {
        Ok(site.succeed("ops", "audit --namespace team-a.shop")?.contains("save snapshot"))
    })
}

#[test]
fn a_restore_removes_a_lifetime_that_was_set_after_the_backup() -> Result<()> {
    let site = Site::start()?;
    for mode in ["strong", "eventual"] {
        let backup = site.cluster.path(mode).display().to_string();
        site.succeed("ops", &format!("ns create {mode} --mode {mode} --nodes 1"))?;
        site.all("ops", &[&format!("set add {mode} tags red green"), &format!("backup {backup}")])?;
        let saved = site.succeed("ops", &format!("export {mode} -"))?;
        site.all("ops", &[&format!("expire {mode} tags 1h"), &format!("restore {backup} {mode} --yes")])?;
        let restored = site.succeed("ops", &format!("export {mode} -"))?;
        ensure!(restored == saved, "{mode}: {restored}");
    }
    Ok(())
}

/// Runs `etcdctl snapshot save` for a user with the password `secret`.
fn save_snapshot(endpoint: &str, user: &str, file: &Path) -> Result<()> {
    let mut save = Command::new("etcdctl");
    save.env("ETCDCTL_API", "3").args(["--dial-timeout=60s", "--endpoints", endpoint]);
    let saved = save.args(["--user", &format!("{user}:secret"), "snapshot", "save"]).arg(file).output()?;
    ensure!(saved.status.success(), "{saved:?}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn an_etcd_with_a_bumped_revision_is_imported_from_a_pipe() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("etcd.db");
    let restored = folder.path().join("restored");
    let etcd = EtcdApi::etcd()?;
    let address = etcd.endpoints().remove(0);
    post(&[], &format!("http://{address}"), "kv/put", &json!({ "key": base64("a"), "value": base64("1") }))?;
    let mut save = Command::new("etcdctl");
    save.env("ETCDCTL_API", "3").args(["--dial-timeout=60s", "--endpoints", &address]);
    let saved = save.args(["snapshot", "save"]).arg(&file).output()?;
    ensure!(saved.status.success(), "{saved:?}");

    let mut restore = Command::new(go_program("etcdutl")?);
    restore.args(["snapshot", "restore", "--bump-revision", "1000", "--mark-compacted", "--data-dir"]);
    let bumped = restore.arg(&restored).arg(&file).output()?;
    ensure!(bumped.status.success(), "{bumped:?}");

    let mut import = Command::new(duet_kit::binary("duet")?);
    import.args(["import", "shop", "-", "--dry-run"]).stdin(fs::File::open(restored.join("member/snap/db"))?);
    let imported = import.output()?;
    ensure!(imported.stdout == b"{\"key\":\"a\",\"value\":\"1\"}\n", "{imported:?}");
    Ok(())
}
