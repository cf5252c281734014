//! Snapshots and recoveries, with real daemons, files and pipes.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_client::Client;
use duet_kit::{Cluster, Layout, PATIENCE, binary};
use duet_proto::Role;
use serde_json::Value;

use crate::placement::duet;

const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../store/snapshot/samples/format-1.duet");

/// Runs a command, and returns the fields of its listing that a restore must keep.
fn listed(cluster: &Cluster, line: &str) -> Result<Vec<[Value; 6]>> {
    let listing: Value = serde_json::from_str(&duet(cluster, &format!("-o json snapshot {line}"), 0)?)?;
    let all = listing["namespaces"].as_array().context("a list")?;
    Ok(all
        .iter()
        .map(|one| ["mode", "keys", "bytes", "leases", "changes", "digest"].map(|field| one[field].clone()))
        .collect())
}

fn expect(cluster: &Cluster, lines: &[(&str, &str)]) -> Result<()> {
    for (line, wanted) in lines {
        let output = duet(cluster, line, 0)?;
        ensure!(output.contains(wanted), "duet {line}: {output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_of_format_1_is_restored_exactly_and_a_damaged_one_not_at_all() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let saved = listed(cluster, &format!("verify {SAMPLE}"))?;
        let file = cluster.path("file");
        fs::write(&file, fs::read(SAMPLE)?.split_last().context("a byte")?.1)?;
        ensure!(
            duet(cluster, &format!("-o json snapshot restore --ignore-time {}", file.display()), 1)?
                .contains("invalid_snapshot")
        );
        ensure!(duet(cluster, "ns list", 0)?.lines().count() == 2);

        duet(cluster, &format!("snapshot restore --ignore-time {SAMPLE}"), 0)?;
        assert_eq!(listed(cluster, &format!("save --history {}", file.display()))?, saved);
        ensure!(fs::metadata(&file)?.permissions().mode() & 0o077 == 0);
        expect(
            cluster,
            &[
                ("get orders o/1", "paid"),
                ("get orders o/1 --at 2", "new"),
                ("add carts visits 1", "8"),
                ("ns show orders", "pinned"),
                ("ns quota orders", "1,000"),
                ("grant list orders", "shop"),
                ("status", "last complete snapshot"),
            ],
        )?;
        cluster.wait_metric(2, "duet_last_snapshot_timestamp_seconds", |time| time > 0.0)?;

        duet(cluster, "revoke orders --from shop", 0)?;
        ensure!(
            duet(cluster, &format!("-o json snapshot restore --ignore-time {SAMPLE} orders"), 1)?
                .contains("--replace")
        );
        for (options, has_rights) in [("--replace", false), ("--replace --replace-permissions", true)] {
            duet(cluster, &format!("snapshot restore --ignore-time {SAMPLE} orders {options}"), 0)?;
            assert_eq!(
                duet(cluster, "grant list orders", 0)?
                    .lines()
                    .any(|line| line.contains("shop") && line.contains("read")),
                has_rights
            );
        }

        let mut save = cluster.duet(None, &["snapshot", "save", "-", "orders"])?.stdout(Stdio::piped()).spawn()?;
        let copied = cluster
            .duet(None, &["snapshot", "restore", "-", "orders", "--as", "copy"])?
            .stdin(save.stdout.take().context("a pipe")?)
            .output()?;
        ensure!(save.wait()?.success() && copied.status.success(), "{copied:?}");
        assert_eq!(duet(cluster, "get copy o/1 --version", 0)?, duet(cluster, "get orders o/1 --version", 0)?);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_deletes_only_the_oldest_snapshots_of_the_cluster() -> Result<()> {
    Cluster::with(Layout::local(1), async |cluster| {
        let folder = cluster.path("kept");
        let name = cluster.client().await?.topology().await?.cluster.clone();
        duet(cluster, &format!("snapshot save {} --keep 2", folder.display()), 0)?;
        let first = fs::read_dir(&folder)?.flatten().next().unwrap().path();
        fs::remove_file(&first)?;
        let id = first.with_extension("").extension().unwrap().display().to_string();
        let files = ["-20200101T000000Z", "-20210101T000000Z", "-2-20200101T000000Z", "-by-hand"]
            .map(|end| folder.join(format!("{name}{end}.{id}.duet")));
        files.iter().try_for_each(|file| fs::write(file, "notes"))?;
        duet(cluster, &format!("snapshot save {}", files[3].display()), 1)?;
        duet(cluster, &format!("snapshot save {} --keep 2", folder.display()), 0)?;
        assert_eq!((files.map(|file| file.exists()), fs::read_dir(&folder)?.count()), ([false, true, true, true], 4));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_continues_and_the_majority_that_wakes_up_is_refused() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        duet(cluster, "upgrade --raise", 0)?;
        duet(cluster, "ns create s", 0)?;
        duet(cluster, "ns create e --mode eventual --copies 2", 0)?;
        duet(cluster, "put s kept 1", 0)?;
        duet(cluster, "put s deleted 1", 0)?;
        duet(cluster, "put s brief 1 --ttl 9h", 0)?;
        duet(cluster, "put s old 1", 0)?;
        duet(cluster, "add e n 5", 0)?;
        duet(cluster, "ns verify s", 0)?;
        duet(cluster, "ns verify e", 0)?;

        // Nodes that answer cannot be declared lost.
        duet(cluster, "recover --lost 2,3 --yes", 5)?;

        // Node 1 misses four writes, and returns alone.
        cluster.kill(1)?;
        duet(cluster, "put s only 2", 0)?;
        duet(cluster, "expire s brief --never", 0)?;
        duet(cluster, "del s deleted", 0)?;
        duet(cluster, "add e n 3", 0)?;
        cluster.kill(2)?;
        cluster.kill(3)?;
        cluster.spawn(1)?;
        cluster.wait_http(1, "/healthz", 200)?;

        // This client connects only after the recovery, so it keeps the addresses of the lost nodes.
        let tls = cluster.client_tls("late", Role::Admin)?;
        let client = Client::builder().endpoints(cluster.endpoints()).tls(tls).build()?;

        // Node 1 continues. The command can be repeated.
        expect(cluster, &[("recover --lost 2,3 --plan", "writes after")])?;
        expect(cluster, &[("recover --lost 2,3 --yes", "serves again")])?;
        expect(cluster, &[("recover --lost 2,3 --yes", "serves again")])?;
        expect(cluster, &[("get s kept", "1")])?;
        duet(cluster, "put s old 3", 0)?;
        client.namespace("e")?.timeout(PATIENCE).put("after", "v").await?;

        // The lost nodes wake up while node 1 is down. The client refuses them.
        cluster.kill(1)?;
        cluster.spawn(2)?;
        cluster.spawn(3)?;
        cluster.wait_ready(2)?;
        cluster.wait_ready(3)?;
        let found = client.namespace("s")?.get("only").await;
        ensure!(found.as_ref().is_err_and(|error| error.to_string().contains("declared lost")), "{found:?}");

        // They end when they meet node 1.
        cluster.revive(1)?;
        assert_eq!(cluster.wait_end(2)?.code(), Some(2));
        assert_eq!(cluster.wait_end(3)?.code(), Some(2));

        // A lost disk shows the four writes.
        let missed = duet(cluster, &format!("recover --compare {}", dump(cluster, 2)?), 0)?;
        assert_eq!(missed, "e\tput counter\tn\t+3\ns\tput\tbrief\t1\ns\tdel\tdeleted\ns\tput\tonly\t2\n");

        // The time of a dump is that of its data, and each step of the recovery has its own entry.
        let verify = || duet(cluster, &format!("-o json snapshot verify {}", dump(cluster, 2)?), 0);
        assert_eq!(verify()?, verify()?);
        expect(cluster, &[("audit", "lost nodes [2, 3]"), ("audit", "remove node 3")])?;

        // Its machine joins as a new node.
        assert_eq!(cluster.replace(2)?, 101);
        expect(cluster, &[("get s old", "3")])
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_that_has_missed_a_switch_keeps_its_data() -> Result<()> {
    Cluster::with(Layout::local(5), async |cluster| {
        duet(cluster, "upgrade --raise", 0)?;
        duet(cluster, "ns create orders --nodes 1,2,3", 0)?;
        duet(cluster, "put orders early v", 0)?;
        duet(cluster, "ns verify orders", 0)?;

        // Node 3 misses the switch, and returns when the other members are lost.
        cluster.stop(3)?;
        duet(cluster, "ns switch orders --to eventual --yes", 0)?;
        duet(cluster, "put orders late v --copies 2", 0)?;
        cluster.kill(1)?;
        cluster.kill(2)?;
        cluster.spawn(3)?;
        cluster.wait_log(3, "created an eventual replica")?;
        cluster.kill(3)?;
        assert_eq!(listed(cluster, &format!("verify {}", dump(cluster, 3)?))?[0][1], 1);

        cluster.revive(3)?;
        expect(cluster, &[("recover --lost 1,2 --plan", "✗ its survivors have missed a switch")])?;
        expect(cluster, &[("recover --lost 1,2 --yes", "only outdated data was left of orders")])?;
        expect(cluster, &[("get orders early", "v"), ("ns show orders", "eventual")])?;
        cluster.wait_log(3, "deleted a fallback copy")?;

        // A lost disk turns up.
        assert_eq!(duet(cluster, &format!("recover --compare {}", dump(cluster, 2)?), 0)?, "orders\tput\tlate\tv\n");
        Ok(())
    })
    .await
}

/// Saves the disk of a stopped node, and returns the path of the file.
fn dump(cluster: &Cluster, node: u32) -> Result<String> {
    let file = cluster.path(&format!("disk{node}"));
    let mut duetd = Command::new(binary("duetd")?);
    duetd.arg("--config").arg(cluster.node_folder(node).join("duetd.toml")).arg("--dump");
    ensure!(duetd.stdout(fs::File::create(&file)?).status()?.success());
    Ok(file.display().to_string())
}
