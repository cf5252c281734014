//! What clients of etcd see of the two modes, and what an operator hears before a switch.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{Site, base64};

#[test]
#[ignore = "make test-all: needs other programs"]
fn revisions_of_a_name_never_fall() -> Result<()> {
    let site = Site::with_namespaces()?;
    let mut seen = site.revision(1)?;
    let [eventual, strong] =
        ["ns switch team-a.shop --to eventual --yes", "ns switch team-a.shop --to strong"].map(|it| vec![it]);
    let again = |create| vec!["ns delete team-a.shop --yes", create];
    let created =
        [again("ns create team-a.shop --mode eventual --nodes 1,2"), again("ns create team-a.shop --history 10m")];
    for commands in [&eventual, &strong, &eventual, &strong, &created[0], &created[1]] {
        site.all("ops", commands)?;
        site.settle()?;
        // Each member of an eventual namespace has revisions of its own within a millisecond.
        let revisions = [site.revision(3)?, site.revision(2)?, site.revision(1)?];
        ensure!(revisions.iter().all(|revision| *revision > seen), "{commands:?}: {revisions:?} after {seen}");
        seen = revisions.into_iter().max().unwrap_or_default();
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_delete_through_another_member_holds_in_eventual_mode() -> Result<()> {
    let site = Site::with_namespaces()?;
    site.succeed("ops", "ns switch team-a.shop --to eventual --yes")?;
    site.settle()?;
    // One connection to each node, so that a delete can overtake its put.
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut nodes = Vec::new();
        for node in 1..=3 {
            nodes.push(etcd_client::Client::connect([site.url(node, 0)], None).await?);
        }
        for number in 0..120 {
            let key = format!("session/{number}/");
            nodes[0].put(key.clone(), "x", None).await?;
            let range = (number % 2 == 0).then(|| etcd_client::DeleteOptions::new().with_prefix());
            nodes[1 + number / 2 % 2].delete(key, range).await?;
        }
        anyhow::Ok(())
    })?;
    site.succeed("ops", "ns verify team-a.shop")?;
    let left = site.succeed("ops", "scan team-a.shop --keys-only")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_write_without_a_history_is_not_refused_after_it_is_done() -> Result<()> {
    let site = Site::start()?;
    site.all("ops", &["ns create team-a.shop", "put team-a.shop k 1"])?;
    let put = |value| json!({ "key": base64("k"), "value": base64(value), "prev_kv": true });
    let answers = [
        site.call(1, "kv/put", &put("2"))?["prev_kv"].take(),
        site.call(1, "kv/txn", &json!({ "success": [{ "request_put": put("3") }] }))?["responses"][0]["response_put"]
            ["prev_kv"]
            .take(),
        site.call(1, "kv/deleterange", &json!({ "key": base64("k"), "prev_kv": true }))?["prev_kvs"][0].take(),
    ];
    ensure!(
        answers.iter().zip(["1", "2", "3"]).all(|(answer, value)| answer["value"] == base64(value)),
        "{answers:?}"
    );
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_switch_names_its_costs_and_needs_a_quorum_and_no_pin() -> Result<()> {
    let mut site = Site::with_namespaces()?;
    site.call(3, "lease/grant", &json!({ "TTL": 600 }))?;
    site.call(3, "kv/txn", &json!({ "compare": [{ "key": base64("k"), "target": "VERSION", "version": 0 }] }))?;
    let costs = ["history of up to 10 min 0 s is lost", "hold 1 lease", "a client at 127.0.0.1"];
    let (switch, plan) = ("ns switch team-a.shop --to eventual --yes", "ns switch team-a.shop --to eventual --plan");
    let planned = site.succeed("ops", plan)?;
    ensure!(costs.iter().all(|cost| planned.contains(cost)), "{planned}");

    site.succeed("ops", "ns pin team-a.shop")?;
    ensure!(site.json("ops", "ns show team-a.shop")?["pinned"] == true);
    site.refuse("ops", switch, 1, "duet ns unpin team-a.shop")?;
    site.refuse("ops", plan, 5, "pinned")?;
    site.refuse("app-a", "ns unpin team-a.shop", 1, "admin")?;
    site.succeed("ops", "ns unpin team-a.shop")?;
    let warned = site.messages(switch)?;
    ensure!(costs.iter().all(|cost| warned.contains(cost)), "{warned}");

    site.cluster.kill(2)?;
    let (code, said) = site.run("ops", "ns switch team-b.shop --to eventual --yes")?;
    ensure!(code != 0 && said.contains("quorum"), "{code}: {said}");
    site.cluster.revive(2)?;
    site.succeed("ops", "put team-b.shop k v")?;
    let namespaces = site.json("ops", "ns list")?["namespaces"].take();
    ensure!(namespaces[2]["epoch"] == 1 && namespaces[2]["phase"] == "stable", "{namespaces}");
    Ok(())
}

#[test]
fn a_session_deletes_what_it_has_added_through_another_member() -> Result<()> {
    let mut site = Site::start()?;
    site.succeed("ops", "ns create shop --mode eventual --nodes 1,2")?;
    let [first, second] = [1, 2].map(|node| site.cluster.address(node));
    let session = site.cluster.path("session").display().to_string();
    let [first, second] = [first?, second?].map(|address| format!("--endpoints {address} --session {session}"));
    site.succeed("ops", "ns verify shop")?;
    site.cluster.stop(1)?;
    site.all(
        "ops",
        &[&format!("{second} map add shop cart tea 2"), &format!("{second} put shop visits 5 --counter")],
    )?;
    site.cluster.stop(2)?;
    site.cluster.revive(1)?;
    for command in ["del shop cart", "map set shop cart tea 0"] {
        let output = site
            .cluster
            .duet(None, &Vec::from_iter(format!("--timeout 3s {first} {command}").split(' ')))?
            .output()?;
        ensure!(!output.status.success(), "{command} is acknowledged, and would be undone");
    }
    // Without the session, nothing waits, and a counter that is set again counts once.
    site.succeed("ops", "put shop visits 5 --counter")?;
    site.cluster.revive(2)?;
    site.all("ops", &[&format!("{first} del shop cart"), "ns verify shop"])?;
    let left = site.succeed("ops", "scan shop")?;
    ensure!(left == "visits\t5\n", "{left}");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_revision_of_a_key_and_a_foreign_lease_continue_through_switches() -> Result<()> {
    let site = Site::with_namespaces()?;
    // An id as etcd chooses them.
    let lease = json!({ "ID": "8017430727438819092", "TTL": 600 });
    let key = json!({ "key": base64("k") });
    site.call(1, "lease/grant", &lease)?;
    site.call(1, "kv/put", &json!({ "key": base64("leased"), "lease": lease["ID"] }))?;
    site.all("ops", &["put team-a.shop k v", "map set team-a.shop map f v"])?;
    let mut seen = 0;
    for mode in ["eventual", "strong", "eventual"] {
        site.succeed("ops", &format!("ns switch team-a.shop --to {mode} --yes"))?;
        site.settle()?;
        let answer = site.call(1, "kv/range", &key)?;
        let revision: u64 = answer["kvs"][0]["mod_revision"].as_str().unwrap_or_default().parse()?;
        ensure!(revision > seen, "{mode}: {answer} after {seen}");
        seen = revision;
        let renewed = site.call(1, "lease/keepalive", &json!({ "ID": lease["ID"] }))?;
        ensure!(renewed["result"]["TTL"] == "600", "{mode}: {renewed}");
        site.refuse("ops", "set list team-a.shop map", 1, "has a map")?;
        site.refuse("ops", "map get team-a.shop k", 1, "has a plain value")?;
    }
    site.call(1, "kv/deleterange", &json!({ "key": base64("leased") }))?;
    for _ in 0..2 {
        let renewed = site.call(1, "lease/keepalive", &json!({ "ID": lease["ID"] }))?;
        ensure!(renewed["result"]["ID"] == lease["ID"] && renewed["result"]["TTL"].is_null(), "{renewed}");
    }
    Ok(())
}
