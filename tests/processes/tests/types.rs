//! Tests counters, sets and maps through the command line, and large ones through the client library.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use duet_client::{KeyRange, Namespace};
use duet_kit::{Cluster, Layout, until};
use futures::TryStreamExt;
use tokio::runtime::Runtime;

use crate::commands::{expect, refuse, run, succeed};

/// Starts a single node, so that every command of an eventual namespace sees the one before.
fn start() -> Result<Cluster> {
    let cluster = Cluster::start(Layout::local(1))?;
    succeed(&cluster, "upgrade --raise")?;
    Ok(cluster)
}

#[test]
fn the_commands_work_in_both_modes_and_after_a_switch() -> Result<()> {
    let cluster = start()?;
    for (mode, other) in [("strong", "eventual"), ("eventual", "strong")] {
        succeed(&cluster, &format!("ns create shop --mode {mode}"))?;
        expect(
            &cluster,
            &[
                ("add shop visits 5", "5\n"),
                ("add shop visits -2", "3\n"),
                ("set add shop tags red green blue", ""),
                ("set remove shop tags green yellow", ""),
                ("map add shop cart apples 3", "3\n"),
                ("map set shop cart coupon SPRING", ""),
                ("put shop plain text", ""),
            ],
        )?;
        succeed(&cluster, &format!("ns switch shop --to {other} --yes"))?;
        expect(
            &cluster,
            &[
                ("add shop visits", "4\n"),
                ("get shop visits", "4\n"),
                ("get shop tags", "blue\nred\n"),
                ("set has shop tags red", ""),
                ("set list shop tags --after blue", "red\n"),
                ("map get shop cart coupon", "SPRING\n"),
                ("map get shop cart", "apples\t3\ncoupon\tSPRING\n"),
                ("scan shop", "cart\t(map)\nplain\ttext\ntags\t(set)\nvisits\t4\n"),
            ],
        )?;
        refuse(&cluster, "set has shop tags green", 4, "no member green")?;
        refuse(&cluster, "put shop tags x", 1, "\"tags\" has a set")?;
        refuse(&cluster, "add shop plain", 1, "has a plain value")?;
        refuse(&cluster, "set add shop cart x", 1, "has a map")?;
        refuse(&cluster, "map add shop cart coupon", 1, "is not a whole number")?;
        refuse(&cluster, "add shop visits 9223372036854775807", 1, "64 bits")?;
        refuse(&cluster, "put -e shop \\xff\\xff\\x00duet\\x00a x", 1, "reserved")?;
        refuse(&cluster, "expire shop nothing 1s", 4, "does not exist")?;
        expect(
            &cluster,
            &[
                ("set add shop tags --new red pink pink", "1\n"),
                ("set size shop tags", "3\n"),
                ("map size shop cart", "2\n"),
                ("expire shop plain 1h", ""),
                ("get shop plain", "text\n"),
                ("expire shop plain 200ms", ""),
            ],
        )?;
        until("the plain key has ended", || Ok(run(&cluster, "get shop plain")?.0 == 4))?;
        ensure!(succeed(&cluster, "-o json add shop requests --window 1h")?.contains("expires_ms"));
        succeed(&cluster, "ns verify shop --deep")?;
        expect(&cluster, &[("expire shop cart 200ms", ""), ("del shop tags", "")])?;
        until("the cart has ended", || Ok(run(&cluster, "get shop cart")?.0 == 4))?;
        expect(&cluster, &[("put shop tags x", ""), ("map add shop cart apples 1", "1\n")])?;
        succeed(&cluster, "del shop --from a --yes")?;
        expect(&cluster, &[("scan shop", ""), ("ns delete shop --yes", "")])?;
    }
    Ok(())
}

#[test]
fn a_backup_keeps_elements_and_lifetimes_and_can_be_restored_twice() -> Result<()> {
    let cluster = start()?;
    let folder = tempfile::tempdir()?;
    let folder = folder.path().display();
    succeed(&cluster, "ns create shop --history 1h")?;
    for command in [
        "put shop a 1",
        "add shop n -9223372036854775808 --ttl 1h",
        "set add -e shop s \\xff \\x00",
        "map set shop m f 7",
    ] {
        succeed(&cluster, command)?;
    }
    let export = || -> Result<Vec<String>> {
        let lines = succeed(&cluster, "export shop -")?;
        Ok(lines
            .lines()
            .map(|line| line.split_once("expires_ms").map_or(line, |(start, _)| start).to_owned())
            .collect())
    };
    let before = export()?;
    ensure!(
        before.len() == 5 && before[2] == r#"{"key":"n","type":"counter","counter":"-9223372036854775808",""#,
        "{before:?}"
    );
    refuse(&cluster, &format!("export shop {folder}/shop.csv"), 1, "export to a .jsonl file")?;
    succeed(&cluster, &format!("backup {folder}/backup"))?;
    succeed(&cluster, "ns delete shop --yes")?;
    for _ in 0..2 {
        succeed(&cluster, &format!("restore {folder}/backup --yes"))?;
        ensure!(export()? == before);
    }
    expect(&cluster, &[("map add shop m f 1", "8\n")])
}

#[test]
fn a_watch_shows_elements_and_a_transaction_checks_them() -> Result<()> {
    let cluster = start()?;
    let mut file = tempfile::NamedTempFile::new()?;
    succeed(&cluster, "ns create shop --history 1h")?;
    succeed(&cluster, "map add shop stock tea 3")?;
    let mut watch =
        cluster.duet(None, &["watch", "shop", "--snapshot", "--events", "7"])?.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(watch.stdout.take().context("standard output")?).lines();
    let mut next = |count| lines.by_ref().take(count).collect::<Result<Vec<_>, _>>();
    ensure!(next(2)? == ["element\tstock\tmap\ttea\t3", "complete"]);
    let sale = r#"{"compare":[{"key":"stock","field":"tea","at_least":2}],
        "then":[{"add":"stock","field":"tea","amount":-2},{"put":"buyers","member":"ada"}],"read":[{"key":"stock","field":"tea"}]}"#;
    std::io::Write::write_all(&mut file, sale.as_bytes())?;
    let txn = format!("txn shop {}", file.path().display());
    ensure!(succeed(&cluster, &txn)?.ends_with("\nstock\ttea\t1\n"));
    ensure!(run(&cluster, &txn)?.0 == 4);
    ensure!(next(2)? == ["element\tbuyers\tset\tada", "element\tstock\tmap\ttea\t1"]);
    expect(&cluster, &[("map get shop stock tea --at 2", "3\n")])?;
    succeed(&cluster, "ns switch shop --to eventual --yes")?;
    succeed(&cluster, "set remove shop buyers ada")?;
    ensure!(next(1)? == ["removed\tbuyers\tset\tada"]);
    succeed(&cluster, "add shop n --ttl 2s")?;
    ensure!(next(2)? == ["element\tn\tcounter\t1", "cleared\tn"]);
    ensure!(watch.wait()?.success());
    Ok(())
}

async fn fill(namespace: &Namespace, key: &'static str) -> Result<()> {
    for part in 0..50 {
        let members = (0..500).map(|number| format!("{:05}", part * 500 + number));
        members.fold(namespace.batch(), |batch, member| batch.add_member(key, member)).run().await?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn large_sets_are_listed_deleted_and_swept_in_both_modes() -> Result<()> {
    let mut cluster = Cluster::start(Layout::local(3))?;
    succeed(&cluster, "upgrade --raise")?;
    for mode in ["strong", "eventual"] {
        succeed(&cluster, &format!("ns create {mode} --mode {mode}"))?;
        Runtime::new()?.block_on(async {
            let namespace = cluster.client().await?.namespace(mode)?;
            for key in ["deleted", "ended"] {
                fill(&namespace, key).await?;
            }
            let members: Vec<_> =
                namespace.set("deleted").members().map_ok(|item| item.element.name).try_collect().await?;
            ensure!(members.len() == 25_000 && members.is_sorted());
            let keys: Vec<_> = namespace
                .items(KeyRange::all())
                .first_of_each()
                .map_ok(|item| item.element.key)
                .try_collect()
                .await?;
            ensure!(keys == ["deleted", "ended"]);
            namespace.delete("deleted").await?;
            ensure!(namespace.set("deleted").members().next().await.is_none());
            namespace.set("deleted").add("again").await?;
            Ok(namespace.set("ended").expire(Duration::from_millis(1)).await?)
        })?;
        until("one row is left on each member", || {
            let shown: serde_json::Value =
                serde_json::from_str(&run(&cluster, &format!("-o json ns verify {mode}"))?.1).unwrap_or_default();
            Ok(shown["members"].as_array().is_some_and(|members| members.iter().all(|member| member["keys"] == 1)))
        })?;
    }
    Ok(())
}
