//! The files that `duet` saves are whole and private, or the command fails and leaves the earlier file.

use std::{fs, os::unix::fs::MetadataExt};

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout, Relays, until};
use serde_json::{Value, json};

use crate::commands::{document, refuse, run, succeed};

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.path(name).display().to_string()
}

#[test]
fn an_export_with_gaps_fails_and_gets_another_name() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = Cluster::start(relays.layout())?;
    let file = path(&cluster, "carts.jsonl");
    succeed(&cluster, "ns create carts --mode eventual")?;
    succeed(&cluster, "put carts first tea --copies 3")?;
    succeed(&cluster, &format!("export carts {file}"))?;
    let whole = fs::read(&file)?;

    // Each side has a write that the other one lacks.
    relays.split(&[3]);
    succeed(&cluster, "put carts shop tea --only-nodes 1,2")?;
    succeed(&cluster, "put carts site tea --only-nodes 3")?;
    for nodes in ["1,2,3", "3"] {
        refuse(&cluster, &format!("export carts {file} --only-nodes {nodes}"), 5, "carts may lack writes")?;
        ensure!(fs::read(&file)? == whole, "the whole file is replaced");
        ensure!(fs::read_to_string(format!("{file}.incomplete"))?.lines().count() == 2);
    }
    ensure!(succeed(&cluster, "export carts - --local --only-nodes 3")?.contains("site"));

    relays.heal();
    until("the export is complete", || Ok(run(&cluster, &format!("export carts {file}"))?.0 == 0))?;
    ensure!(fs::read_to_string(&file)?.lines().count() == 3);
    Ok(())
}

#[test]
fn a_failed_export_destroys_no_file_and_all_files_are_private() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let [table, snapshot, backup] = ["nightly.csv", "monday.duet", "backup"].map(|name| path(&cluster, name));
    succeed(&cluster, "ns create shop")?;
    succeed(&cluster, "put shop item tea")?;
    succeed(&cluster, &format!("export shop {table}"))?;
    succeed(&cluster, &format!("snapshot save {snapshot}"))?;
    succeed(&cluster, &format!("backup {backup}"))?;
    for file in [&table, &snapshot, &format!("{backup}/shop.jsonl"), &format!("{backup}/backup.json")] {
        ensure!(fs::metadata(file)?.mode() & 0o077 == 0, "other users can read {file}");
    }

    succeed(&cluster, "put shop photo -e \\xff")?;
    refuse(&cluster, &format!("export shop {table}"), 1, "is not text")?;
    ensure!(fs::read_to_string(&table)? == "key,value\nitem,tea\n");

    refuse(&cluster, &format!("export shop {snapshot}"), 1, "is no export")?;
    succeed(&cluster, &format!("snapshot verify {snapshot}")).map(drop)
}

#[test]
fn tables_keep_ttls_and_have_no_formulas() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    succeed(&cluster, "ns create forms")?;
    for record in ["name =1+1", "@key 'quoted", "title \"a\"\"b\"", "phone +49-30-1234", "pass valid --ttl 1h"] {
        succeed(&cluster, &format!("put forms {record}"))?;
    }
    // An import may move an expiry by the time that its write takes.
    let records = |namespace| -> Result<Vec<Value>> {
        let lines = succeed(&cluster, &format!("export {namespace} -"))?;
        let facts = |record: Value| json!([record["key"], record["value"], record["expires_ms"].is_u64()]);
        lines.lines().map(|line| Ok(facts(serde_json::from_str(line)?))).collect()
    };

    for (format, separator) in [("csv", ','), ("tsv", '\t')] {
        let file = path(&cluster, &format!("forms.{format}"));
        succeed(&cluster, &format!("export forms {file}"))?;
        let text = fs::read_to_string(&file)?;
        ensure!(!text.split([separator, '\n']).any(|cell| cell.starts_with(['=', '+', '@'])), "{text}");

        succeed(&cluster, &format!("ns create {format}"))?;
        succeed(&cluster, &format!("import {format} {file} --format {format}"))?;
        ensure!(records(format)? == records("forms")?, "{text}");
    }
    Ok(())
}

#[test]
fn clusters_with_one_name_keep_each_others_snapshots() -> Result<()> {
    let production = Cluster::start(Layout::local(1))?;
    let staging = Cluster::start(Layout::local(1))?;
    let folder = path(&production, "shared");
    for cluster in [&production, &staging, &staging] {
        succeed(cluster, &format!("snapshot save {folder} --keep 1"))?;
    }
    ensure!(fs::read_dir(&folder)?.count() == 2);
    Ok(())
}

#[test]
fn a_saved_history_is_readable_only_under_a_name_without_another_one() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let file = path(&cluster, "stage.duet");
    for name in ["svc", "stage"] {
        succeed(&cluster, &format!("ns create {name} --history 1h"))?;
        for key in ["a", "b", "c"] {
            succeed(&cluster, &format!("put {name} {name}-{key} 1"))?;
        }
    }
    let first = document(&cluster, "get stage stage-a --details")?["revision"].clone();
    succeed(&cluster, &format!("snapshot save {file} stage --history"))?;

    // Under a new name, no client knows the revisions.
    succeed(&cluster, &format!("snapshot restore {file} stage --as copy"))?;
    succeed(&cluster, &format!("get copy stage-a --at {first}"))?;

    succeed(&cluster, &format!("snapshot restore {file} stage --as svc --replace"))?;
    refuse(&cluster, &format!("get svc stage-a --at {first}"), 1, "no longer kept")?;
    succeed(&cluster, "get svc stage-c").map(drop)
}

#[test]
fn status_says_that_there_is_no_snapshot_until_one_is_saved() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let says_so = || Ok::<_, anyhow::Error>(run(&cluster, "status")?.1.contains("no complete snapshot"));
    succeed(&cluster, "ns create shop")?;
    until("status misses a snapshot", says_so)?;

    succeed(&cluster, &format!("snapshot save {}", path(&cluster, "all.duet")))?;
    until("status knows the snapshot", || Ok(!says_so()?))
}
