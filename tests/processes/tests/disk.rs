//! Real daemons with full or damaged disks.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use duet_client::{Client, ClientError, Namespace, NewNamespace};
use duet_kit::{Cluster, Direct, Disk, Layout, Ledger, PATIENCE, Writers, converged, leader};
use duet_proto::{Consistency, Error};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The namespace of every test here.
const NAMESPACE: &str = "orders";
/// The size of the small disk, in mebibytes. RocksDB allocates most of it in advance, for its log.
const DISK: u32 = 320;
/// The size of a disk on which tables are written before it is full. Their compaction enlarges the reserve.
const DISK_WITH_TABLES: u32 = 368;
/// The free space that the node keeps, in bytes.
const RESERVE: u64 = 32 << 20;

/// Returns a layout in which the first nodes have their data on `disks`.
fn layout(nodes: usize, disks: &[&Disk]) -> Layout {
    let mut layout = Layout::local(nodes);
    for (host, disk) in layout.hosts.iter_mut().zip(disks) {
        host.data = Some(disk.data());
        host.settings = format!("disk.reserve_bytes = {RESERVE}");
    }
    layout
}

async fn open(cluster: &mut Cluster) -> Result<(Client, Namespace)> {
    let client = cluster.client().await?;
    client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, NewNamespace::strong()).await?;
    let namespace = client.namespace(NAMESPACE)?;
    Ok((client, namespace))
}

/// Writes through one node until it refuses writes, or until it accepts them again.
async fn until_refused(direct: &mut Direct, refused: bool) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match direct.put(NAMESPACE, "probe", "probe").await? {
            Err(Error::DiskFull { free, reserve, .. }) if refused => {
                ensure!(free <= reserve, "{free} bytes are free, {reserve} kept");
                return Ok(());
            }
            Ok(_) if !refused => return Ok(()),
            Ok(_) | Err(Error::DiskFull { .. } | Error::NoQuorum { .. } | Error::OutcomeUnknown { .. }) => {}
            Err(error) => bail!("{error:?}"),
        }
        ensure!(Instant::now() < deadline, "writes are still {}", if refused { "accepted" } else { "refused" });
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Keeps a disk full until its node shows a sign of that. A node with a full disk reclaims space, such as the room that RocksDB
/// has allocated for its log, so one filling need not last.
async fn fill_until(disk: &Disk, sign: &str, mut is_shown: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        disk.fill(RESERVE / 2)?;
        if is_shown().await? {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the disk is full, but {sign} is missing");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn a_single_node_reaches_its_reserve() -> Result<()> {
    let disk = Disk::mount(DISK)?;
    Cluster::with(layout(1, &[&disk]), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "fixed", "value".into()).await?;
        let mut direct = cluster.direct(1).await?;
        crate::placement::duet(cluster, "upgrade --raise", 0)?;

        let mut attempts = 0;
        fill_until(&disk, "the refusal of a write", async || {
            attempts += 1;
            match namespace.put(format!("new/{attempts}"), "value").await {
                Err(ClientError::Cluster(Error::DiskFull { .. })) => Ok(true),
                result => Ok(result.map(|_| false)?),
            }
        })
        .await?;
        for consistency in [Consistency::Linearizable, Consistency::Local] {
            let found = direct.get(NAMESPACE, "fixed", consistency).await?;
            ensure!(found == Ok(ledger.acknowledged("fixed")), "reads do not continue: {found:?}");
        }
        fill_until(&disk, "its flag in the status", async || {
            Ok(client.status().await?.nodes.first().context("one node")?.status.clone()?.disk_full)
        })
        .await?;
        fill_until(&disk, "its line in the balance", async || {
            let balance = cluster.duet(None, &["balance"])?.output()?;
            Ok(String::from_utf8_lossy(&balance.stdout).contains("node 1: the disk is full"))
        })
        .await?;

        disk.empty()?;
        until_refused(&mut direct, false).await?;
        ledger.put(&namespace, "fixed", "newer".into()).await?;
        ensure!(namespace.get(format!("new/{attempts}")).await?.is_none(), "a refused write was carried out");
        ledger.verify(&namespace).await?;
        Ok(())
    })
    .await
}

/// After the deletion, no further write moves it into RocksDB's tables, so the node must do that by
/// itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn deleting_a_namespace_frees_space() -> Result<()> {
    let disk = Disk::mount(DISK + 128)?;
    // RocksDB still writes tables when the disk fills up, and again when the namespace is deleted.
    let reserve = 3 * RESERVE;
    let mut layout = layout(1, &[&disk]);
    layout.hosts[0].settings = format!("disk.reserve_bytes = {reserve}");
    Cluster::with(layout, async |cluster| {
        let (client, _) = open(cluster).await?;
        client.admin().create_namespace("large", NewNamespace::strong()).await?;
        let large = client.namespace("large")?;
        let mut noise = ChaCha8Rng::seed_from_u64(1);
        for n in 0..60 {
            let mut value = vec![0; 1 << 20];
            noise.fill_bytes(&mut value);
            large.put(format!("{n}"), value).await?;
        }
        let mut direct = cluster.direct(1).await?;
        disk.fill(reserve - (4 << 20))?;
        until_refused(&mut direct, true).await?;
        client.admin().timeout(PATIENCE).delete_namespace("large").await?;
        until_refused(&mut direct, false).await
    })
    .await
}

/// Writes random values under random keys until the disk is full, then deletes until writes are accepted again. The node never
/// restarts, and its reserve is the smallest one that the configuration allows.
async fn fill_and_delete(mebibytes: u32, mode: NewNamespace, value: usize) -> Result<()> {
    let disk = Disk::mount(mebibytes)?;
    let mut layout = layout(1, &[&disk]);
    layout.hosts[0].settings = "disk.reserve_bytes = 1048576".into();
    Cluster::with(layout, async |cluster| {
        let client = cluster.client().await?;
        client.admin().timeout(PATIENCE).create_namespace(NAMESPACE, mode).await?;
        let namespace = client.namespace(NAMESPACE)?;
        let mut noise = ChaCha8Rng::seed_from_u64(1);
        let mut keys = Vec::new();
        let mut lowest = u64::MAX;
        let full = |error: &ClientError| matches!(error, ClientError::Cluster(Error::DiskFull { .. }));
        // The end of a compaction may free some space.
        let mut refusals = 0;
        while refusals < 20 {
            let burst: Vec<_> = (0..16)
                .map(|_| {
                    let mut bytes = vec![0; value];
                    noise.fill_bytes(&mut bytes);
                    (format!("{:016x}", noise.next_u64()), bytes)
                })
                .collect();
            let puts = burst.into_iter().map(|(key, bytes)| {
                let namespace = &namespace;
                async move { (namespace.put(key.clone(), bytes).await, key) }
            });
            let mut refused = false;
            for (result, key) in futures::future::join_all(puts).await {
                match result {
                    Ok(_) => keys.push(key),
                    Err(error) if full(&error) => refused = true,
                    Err(error) => bail!("after {} keys: {error:?}", keys.len()),
                }
            }
            lowest = lowest.min(disk.free()?);
            ensure!(cluster.ended(1)?.is_none(), "the node has ended: {}", cluster.log(1));
            if refused {
                refusals += 1;
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        }
        let written = keys.len();
        let free = disk.free()?;
        ensure!(written * value > (mebibytes as usize) << 17, "only {written} values fit");

        // Half of the values must make room while writes are refused.
        for some in keys.split_off(written / 2).chunks(64) {
            let deletes = some.iter().map(|key| namespace.delete(key.clone()));
            futures::future::try_join_all(deletes).await.context("a delete was refused on a full disk")?;
            lowest = lowest.min(disk.free()?);
        }
        // The node reclaims it as soon as it needs it. Accepted puts do not count as waiting, however slow the machine is.
        let mut waited = Duration::ZERO;
        for number in 0..written / 4 {
            let mut bytes = vec![0; value];
            noise.fill_bytes(&mut bytes);
            while let Err(error) = namespace.put(format!("again/{number}"), bytes.clone()).await {
                ensure!(full(&error), "{error:?}");
                ensure!(waited < PATIENCE / 2, "put {number} is still refused: {error}");
                lowest = lowest.min(disk.free()?);
                let pause = Duration::from_millis(50);
                tokio::time::sleep(pause).await;
                waited += pause;
            }
        }
        for key in keys.iter().step_by(50) {
            ensure!(namespace.get(key.clone()).await?.is_some(), "{key} is missing");
        }
        ensure!(cluster.ended(1)?.is_none(), "the node has ended");
        println!(
            "{written} values of {value} bytes; {free} bytes were free, {lowest} at least, {} now",
            disk.free()?
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn deletes_free_space_on_a_full_disk() -> Result<()> {
    fill_and_delete(DISK_WITH_TABLES, NewNamespace::strong(), 100 << 10).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn deletes_free_space_on_a_full_disk_in_eventual_mode() -> Result<()> {
    fill_and_delete(DISK_WITH_TABLES, NewNamespace::eventual(), 100 << 10).await
}

/// The tables have several levels. A compaction writes its output before it removes its input.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn compactions_survive_a_disk_that_fills_up() -> Result<()> {
    fill_and_delete(2048, NewNamespace::strong(), 20 << 10).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn one_disk_of_three_fills_up() -> Result<()> {
    let disk = Disk::mount(DISK)?;
    Cluster::with(layout(3, &[&disk]), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "fixed", "value".into()).await?;
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(50).await?;

        disk.fill(RESERVE / 2)?;
        let mut direct = cluster.direct(1).await?;
        until_refused(&mut direct, true).await?;
        let found = direct.get(NAMESPACE, "fixed", Consistency::Linearizable).await?;
        ensure!(found == Ok(ledger.acknowledged("fixed")), "reads do not continue: {found:?}");
        ledger.progress(50).await.context("one disk of three has reached its reserve")?;
        disk.empty()?;
        until_refused(&mut direct, false).await?;
        ledger.progress(50).await?;

        // The disk is filled to the last byte. The node must end, and the others must continue.
        disk.fill(0)?;
        let big = bytes::Bytes::from(vec![b'x'; 512 << 10]);
        let deadline = Instant::now() + PATIENCE;
        let ended = loop {
            for n in 0..8 {
                let _ = namespace.put(format!("big-{n}"), big.clone()).await;
            }
            if let Some(status) = cluster.ended(1)? {
                break status;
            }
            ensure!(Instant::now() < deadline, "node 1 continues although its disk is full");
        };
        let log = cluster.log(1);
        ensure!(!ended.success() && !log.contains("panicked"), "node 1 ended with {ended}");
        ensure!(log.to_lowercase().contains("no space"), "the log does not say why");
        ledger.progress(50).await.context("node 1 has ended")?;

        disk.empty()?;
        cluster.revive(1)?;
        let tally = writers.finish().await?;
        converged(&client, NAMESPACE, 3).await?;
        let keys = ledger.verify(&namespace).await?;
        println!("a full disk: {tally}; {keys} keys verified; node 1 had ended with {ended}");
        Ok(())
    })
    .await
}

/// The third node has space. It must refuse writes nevertheless, before the disks of the others are
/// completely full and the quorum is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all: needs root"]
async fn two_disks_of_three_fill_up() -> Result<()> {
    let one = Disk::mount(DISK)?;
    let two = Disk::mount(DISK)?;
    Cluster::with(layout(3, &[&one, &two]), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        ledger.put(&namespace, "fixed", "value".into()).await?;
        one.fill(RESERVE / 2)?;
        two.fill(RESERVE / 2)?;
        for node in [3, 1, 2] {
            let mut direct = cluster.direct(node).await?;
            until_refused(&mut direct, true).await?;
            let found = direct.get(NAMESPACE, "fixed", Consistency::Linearizable).await?;
            ensure!(found == Ok(ledger.acknowledged("fixed")), "reads do not continue: {found:?}");
        }
        // Operations that free space are accepted.
        let admin = client.admin().timeout(PATIENCE);
        admin.create_namespace("spare", NewNamespace::strong()).await?;
        admin.delete_namespace("spare").await?;

        two.empty()?;
        until_refused(&mut cluster.direct(3).await?, false).await?;
        ledger.put(&namespace, "fixed", "newer".into()).await?;
        for node in 1..=3 {
            ensure!(cluster.ended(node)?.is_none(), "node {node} has ended");
        }
        ledger.verify(&namespace).await?;
        Ok(())
    })
    .await
}

/// A node with a damaged log must not start, because it may have lost promises such as votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_refused() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(200).await?;
        let victim = leader(&client, NAMESPACE).await?;
        cluster.kill(victim)?;
        let file = damage(&cluster.node_folder(victim).join("data"), "log")?;
        cluster.spawn(victim)?;
        let ended = cluster.ready_or_ended(victim)?;
        let status = ended.with_context(|| format!("{} is damaged, and node {victim} started", file.display()))?;
        let log = cluster.log(victim);
        ensure!(status.code() == Some(1) && !log.contains("panicked"), "node {victim} ended with {status}");
        ensure!(log.contains("corrupt"), "the log does not say why");
        ledger.progress(50).await.context("one store is damaged")?;
        writers.finish().await?;
        ledger.verify(&namespace).await?;
        Ok(())
    })
    .await
}

/// A node with a damaged table reports it and stops, or serves correct data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_table_never_returns_wrong_data() -> Result<()> {
    Cluster::with(Layout::local(3), async |cluster| {
        let (client, namespace) = open(cluster).await?;
        let ledger = Ledger::new();
        let writers = Writers::start(&namespace, &ledger, 4);
        ledger.progress(200).await?;
        let victim = leader(&client, NAMESPACE).await?;
        // At the next start, recovery moves the data of the log into tables.
        cluster.kill(victim)?;
        cluster.revive(victim)?;
        cluster.kill(victim)?;
        let file = damage(&cluster.node_folder(victim).join("data"), "sst")?;
        cluster.spawn(victim)?;
        if cluster.ready_or_ended(victim)?.is_none() {
            match nothing_wrong(cluster, victim, &ledger).await {
                // The node may find the damage and end while it answers.
                Err(error) if cluster.ended(victim)?.is_none() => return Err(error),
                _ => {}
            }
        }
        let log = cluster.log(victim);
        ensure!(!log.contains("panicked"), "node {victim} panicked");
        println!("{}: {}", file.display(), log.lines().rfind(|line| line.contains("corrupt")).unwrap_or("unnoticed"));
        ledger.progress(50).await.context("one store is damaged")?;
        writers.finish().await?;
        ledger.verify(&namespace).await?;
        Ok(())
    })
    .await
}

/// Reads all settled keys. Each answer must be an error, the present value or an earlier one, but
/// never a value that no client has written.
async fn nothing_wrong(cluster: &mut Cluster, node: u32, ledger: &Ledger) -> Result<()> {
    let mut direct = cluster.direct(node).await?;
    for key in ledger.settled() {
        if let Ok(Some((_, value))) = direct.get(NAMESPACE, &key, Consistency::Local).await? {
            let text = String::from_utf8_lossy(&value).into_owned();
            let writer = key.rsplit_once('-').map_or("", |(writer, _)| writer);
            let number = text.strip_prefix(writer).and_then(|rest| rest.strip_prefix('#'));
            ensure!(number.is_some_and(|n| n.parse::<u64>().is_ok()), "{key} holds {text:?}");
        }
    }
    Ok(())
}

/// Returns the largest file with this extension in a folder.
fn largest(folder: &Path, extension: &str) -> Result<Option<PathBuf>> {
    let mut folders = vec![folder.to_owned()];
    let mut best = None;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let path = entry.path();
            let meta = entry.metadata()?;
            if meta.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                best = best.max(Some((meta.len(), path)));
            }
        }
    }
    Ok(best.map(|(_, path)| path))
}

/// Flips bytes in the middle of the largest file with this extension in a folder.
fn damage(folder: &Path, extension: &str) -> Result<PathBuf> {
    let file = largest(folder, extension)?.with_context(|| format!("there is no .{extension} file"))?;
    let mut bytes = fs::read(&file)?;
    // RocksDB allocates space for its log in advance, so the file ends with zeros.
    let used = bytes.iter().rposition(|byte| *byte != 0).context("the file is empty")?;
    bytes[used / 2..].iter_mut().take(64).for_each(|byte| *byte ^= 0x5a);
    fs::write(&file, bytes)?;
    Ok(file)
}
