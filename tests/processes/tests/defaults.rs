//! The defaults that keep a user safe, as the commands offer them.

use std::{fs, os::unix::fs::MetadataExt};

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Layout};
use serde_json::json;

use crate::commands::{document, expect, refuse, succeed};

#[test]
fn the_choices_of_copies_and_nodes_outlive_a_snapshot_and_a_backup() -> Result<()> {
    let cluster = Cluster::start(Layout::local(3))?;
    let [snapshot, backup] = ["saved.duet", "backup"].map(|name| cluster.path(name).display().to_string());
    let check = |when: &str| {
        for (name, is_auto) in [("carts", true), ("clicks", false)] {
            let shown = document(&cluster, &format!("ns show {name}"))?;
            ensure!(shown["auto_copies"] == is_auto && shown["copies"] == 1, "{when}: {shown}");
        }
        let placed = document(&cluster, "ns place clicks")?;
        let shown = document(&cluster, "ns show clicks")?;
        ensure!(
            placed["namespaces"][0]["automatic"] == false && shown["members"] == json!([2, 3]),
            "{when}: {placed}"
        );
        Ok(())
    };

    succeed(&cluster, "ns create carts")?;
    succeed(&cluster, "ns switch carts --to eventual")?;
    succeed(&cluster, "ns create clicks --mode eventual --copies 1 --nodes 2,3")?;
    check("at first")?;

    succeed(&cluster, &format!("snapshot save {snapshot}"))?;
    succeed(&cluster, &format!("backup {backup}"))?;
    for restore in [format!("snapshot restore {snapshot}"), format!("restore {backup}")] {
        succeed(&cluster, "ns delete carts --yes")?;
        succeed(&cluster, "ns delete clicks --yes")?;
        succeed(&cluster, &restore)?;
        check(&restore)?;
    }

    succeed(&cluster, "ns set-copies clicks auto")?;
    ensure!(document(&cluster, "ns show clicks")?["auto_copies"] == true);
    Ok(())
}

#[test]
fn cas_keeps_the_ttl() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    succeed(&cluster, "ns create logins")?;
    succeed(&cluster, "put logins ada first --ttl 1d")?;
    let expiry = || Ok::<_, anyhow::Error>(document(&cluster, "get logins ada --details")?["expires_ms"].clone());
    let before = expiry()?;
    ensure!(before.is_u64());

    succeed(&cluster, "cas logins ada second --present")?;
    refuse(&cluster, "cas logins bob first --present", 4, "")?;
    expect(&cluster, &[("get logins ada", "second\n")])?;
    ensure!(expiry()? == before);
    Ok(())
}

#[test]
fn other_users_cannot_read_the_files_of_the_store() -> Result<()> {
    let cluster = Cluster::start(Layout::local(1))?;
    let mut unread = vec![cluster.node_folder(1).join("data")];
    while let Some(path) = unread.pop() {
        // RocksDB may have deleted the file meanwhile.
        let Ok(found) = fs::metadata(&path) else { continue };
        ensure!(found.mode() & 0o007 == 0, "other users can use {}", path.display());
        if found.is_dir() {
            unread.extend(fs::read_dir(&path)?.flatten().map(|entry| entry.path()));
        }
    }
    Ok(())
}
