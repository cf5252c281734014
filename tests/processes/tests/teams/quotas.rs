//! A team fills only its own quota.

use duet_client::{ClientError, Error, KeyRange, QuotaLimit};
use tokio::runtime::Runtime;

use super::*;

/// Waits until the members have counted these keys and bytes, and agree with their records.
fn counted(site: &Site, keys: u64, bytes: u64) -> Result<()> {
    until(&format!("a count of {keys} keys with {bytes} bytes"), || {
        let used = &site.json("ops", "ns quota team-a.shop")?["used"];
        Ok(used["keys"] == keys && used["bytes"] == bytes)
    })?;
    let verified = site.json("ops", "ns verify team-a.shop --deep")?;
    ensure!(verified["verified"] == true && verified["bytes"] == json!({ "1": bytes, "2": bytes }), "{verified}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn bytes_and_keys_are_limited_and_counted_in_both_modes() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    site.succeed("ops", "ns quota team-a.shop --bytes 20 --keys 3")?;
    site.settle()?;
    for mode in ["strong", "eventual"] {
        site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
        site.all("app-a", &["put team-a.shop a 123456789", "put team-a.shop b 1", "put team-a.shop c 1"])?;
        counted(&site, 3, 14)?;
        site.refuse("app-a", "put team-a.shop d 1", 1, "would exceed its quota of keys, 3: write fewer")?;
        site.refuse("app-a", "add team-a.shop d", 1, "quota of")?;
        site.refuse("app-a", "put team-a.shop b 12345678", 1, "quota of bytes, 20 B")?;
        let full = post(&[], &site.url(3, 0), "kv/put", &json!({ "key": base64("d") }))?;
        ensure!(full["message"] == "etcdserver: mvcc: database space exceeded", "{full}");
        ensure!(site.succeed("app-a", "status")?.contains("team-a.shop has a quota of 3 keys and uses 3"));
        site.all("app-b", &["put team-b.shop d 12345678901234567890"])?;

        // Writes that need no space pass, even above the quota. Nothing needs a reset afterwards.
        site.succeed("ops", "ns quota team-a.shop --bytes 5")?;
        site.all("app-a", &["put team-a.shop a 987654321", "put team-a.shop a 1", "del team-a.shop c"])?;
        counted(&site, 2, 4)?;
        site.succeed("ops", "ns quota team-a.shop --bytes 20")?;
        site.settle()?;
        site.all("app-a", &["put team-a.shop brief 1 --ttl 1s"])?;
        counted(&site, 2, 4)?;
        if mode == "strong" {
            site.succeed("ops", "ns compact team-a.shop 5 --yes")?;
        }
        site.cluster.kill(1)?;
        site.cluster.revive(1)?;
        counted(&site, 2, 4)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn requests_and_watches_are_limited() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    site.succeed("ops", "ns quota team-a.shop --requests 0")?;
    site.settle()?;
    site.refuse("app-a", "get team-a.shop k", 1, "quota of requests, 0 per second")?;
    let url = site.url(3, 0);
    let key = json!({ "key": base64("k"), "prev_kv": true });
    ensure!(post(&[], &url, "kv/range", &key)?["message"] == "etcdserver: too many requests");
    ensure!(post(&[], &url, "kv/deleterange", &key)?["header"].is_object());
    site.all("app-a", &["del team-a.shop k", "put team-b.shop k 1"])?;

    // An import waits for its quota.
    site.succeed("ops", "ns quota team-a.shop --requests 20 --watches 1")?;
    site.settle()?;
    let file = site.cluster.path("records.tsv");
    fs::write(&file, (0..50).map(|number| format!("k{number}\tv\n")).collect::<String>())?;
    site.succeed("app-a", &format!("import team-a.shop {}", file.display()))?;
    site.succeed("ops", "ns quota team-a.shop --requests off")?;
    site.settle()?;

    Runtime::new()?.block_on(async {
        let mut etcd = etcd_client::Client::connect([site.url(1, 0)], None).await?;
        let mut first = etcd.watch("k", None).await?;
        ensure!(first.message().await?.is_some_and(|answer| !answer.canceled()));
        let second = etcd.watch("k", None).await?.message().await?.context("an answer")?;
        ensure!(second.canceled() && second.cancel_reason().contains("too many requests"), "{second:?}");
        let namespace = site.client("app-a").await?.namespace("team-a.shop")?.on(duet_client::NodeId(1));
        let refused = namespace.watch(KeyRange::all()).start().await.err();
        ensure!(
            matches!(refused, Some(ClientError::Cluster(Error::QuotaExceeded { quota: QuotaLimit::Watches(1), .. }))),
            "{refused:?}"
        );
        drop((first, etcd));
        until("the watch ends", || Ok(site.json("ops", "ns quota team-a.shop")?["used"]["watches"] == 0))?;
        Ok(namespace.watch(KeyRange::all()).start().await.map(drop)?)
    })
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_full_namespace_changes_the_lifetimes_that_it_has() -> Result<()> {
    let site = Site::start()?;
    for mode in ["strong", "eventual"] {
        let all = |commands: &[&str]| {
            commands.iter().try_for_each(|command| site.succeed("ops", &command.replace("NS", mode)).map(drop))
        };
        all(&["ns create NS --mode NS --nodes 1", "add NS requests 1 --window 1h", "add NS visits 1"])?;
        all(&["set add NS tags red", "expire NS tags 1h", "ns quota NS --keys 3"])?;
        site.settle()?;
        all(&["add NS requests 1 --window 1h", "expire NS requests 2h", "expire NS tags 30m"])?;
        site.refuse("ops", &format!("expire {mode} visits 1h"), 1, "quota of keys")?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn new_namespaces_get_default_quotas_and_a_restore_brings_all_quotas_back() -> Result<()> {
    let site = Site::start()?;
    site.all("ops", &["ns default-quota * --keys 7", "ns default-quota team-a.* --disk 20kB --watches 9"])?;
    site.all(
        "ops",
        &["ns create team-a.shop --history 1h", "ns create team-b.shop", "ns quota team-b.shop --keys off"],
    )?;
    site.refuse("app-a", "ns default-quota * --keys off", 1, "admin")?;
    site.refuse("ops", "ns default-quota --keys 1", 2, "PATTERN")?;
    let put = format!("put team-a.shop one {}", "x".repeat(5000));
    until("the history fills the quota", || Ok(site.run("app-a", &put)?.1.contains("quota of disk space")))?;
    let shown = site.json("ops", "ns quota team-a.shop")?;
    ensure!(shown["used"]["bytes"] == 5003 && shown["used"]["disk"].as_u64() >= Some(20_000), "{shown}");
    ensure!(shown["quota"] == json!({ "bytes": null, "keys": null, "disk": 20_000, "requests": null, "watches": 9 }));
    until("etcd's clients are refused", || {
        Ok(site.call(3, "kv/put", &json!({ "key": base64("k") }))?["message"]
            == "etcdserver: mvcc: database space exceeded")
    })?;
    let ratio = r#"duet_quota_used_ratio{namespace="team-a.shop",quota="disk"}"#;
    until("the metrics show it", || Ok((1..=3).all(|node| site.cluster.metric(node, ratio) >= Some(1.0))))?;
    let present = site.revision(1)?;
    site.succeed("ops", "ns compact team-a.shop 1000000 --yes")?;
    ensure!(
        site.succeed("ops", "audit -o json")?.contains(&format!("up to revision {present}\"")),
        "later history must stay"
    );
    until("the compaction makes room", || Ok(site.run("app-a", &put)?.0 == 0))?;

    let folder = site.cluster.path("backup");
    let defaults = site.json("ops", "ns default-quota")?;
    site.succeed("ops", &format!("backup {}", folder.display()))?;
    site.all(
        "ops",
        &[
            "ns delete team-a.shop --yes",
            "ns delete team-b.shop --yes",
            "ns default-quota team-a.* --disk off --watches off",
        ],
    )?;
    site.succeed("ops", &format!("restore {}", folder.display()))?;
    site.settle()?;
    ensure!(site.json("ops", "ns default-quota")? == defaults);
    ensure!(site.json("ops", "ns quota team-a.shop")?["quota"] == shown["quota"]);
    ensure!(site.json("ops", "ns quota team-b.shop")?["quota"]["keys"].is_null());
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn transactions_that_free_the_same_key_do_not_pass_the_quota() -> Result<()> {
    let mut site = Site::start()?;
    site.all("ops", &["ns create team-a.shop --nodes 1", "ns quota team-a.shop --keys 1", "put team-a.shop old 1"])?;
    site.settle()?;
    Runtime::new()?.block_on(async {
        let namespace = site.client("app-a").await?.namespace("team-a.shop")?;
        let rename = |new: u32| namespace.batch().delete("old").put(new.to_string(), "1").run();
        let done = futures::future::join_all((0..100).map(rename)).await.into_iter().flatten().count();
        ensure!(done == 1, "{done} keys with a quota of 1");
        Ok(())
    })
}
