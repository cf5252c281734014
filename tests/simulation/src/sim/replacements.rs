//! Runs in which a restore, or a new namespace, takes the name of one that is in use.

use std::{path::PathBuf, time::Duration};

use duet_client::{Client, KeyRange, Namespace, NewNamespace, SettingsChange};
use duet_proto::{Mode, NodeId, Retention, Role};
use tokio::time::{sleep, timeout};

use super::{
    Bug, Finding, RECOVERY, duet,
    placement::{Run, check},
    simulate, text, until,
};

/// The majority of the replaced namespace.
const FAR: [u32; 2] = [4, 5];

/// Replaces a strong namespace whose majority is cut off from the catalog: before the restore, or in the middle of it.
///
/// # Errors
/// If both namespaces take writes, a command hides the partition, or the name serves no more afterwards.
pub fn run_split_replacement(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 5, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("orders", NewNamespace { members: [3, 4, 5].map(NodeId).into(), ..NewNamespace::strong() })
            .await?;
        run.admin.set_automatic("orders", true).await.map_err(text)?;
        let far = confined_client(&mut run, 2, &[1, 2, 3]).await?.namespace("orders").map_err(text)?;
        let operator = confined_client(&mut run, 3, &FAR).await?;
        let near = operator.namespace("orders").map_err(text)?;
        let saved = Saved::take(&run.client).await?;

        // The restore is refused, and the namespace serves on.
        run.world.cut(&FAR, false, true);
        sleep(Duration::from_secs(15)).await;
        is_refused(saved.replace(&operator).await, "orders cannot be replaced now")?;
        until(async || far.put("kept", "v").await.map_err(text)).await?;

        if seed % 3 == 2 {
            drop(operator.admin().delete_namespace("orders").await);
            drop(operator.admin().create_namespace("orders", NewNamespace::strong()).await);
            check_one_side(&near, &far).await?;
            run.world.stop();
            return Ok(());
        }

        // The far nodes answer, but their disks keep them from applying the catalog until they are cut off again.
        run.world.cut(&FAR, false, false);
        sleep(Duration::from_secs(5)).await;
        FAR.iter().for_each(|node| run.world.set_sync(*node, Some(Duration::from_secs(3600))));
        is_refused(saved.replace(&operator).await, "does not serve yet")?;
        run.world.cut(&FAR, false, true);
        for node in FAR {
            run.world.set_sync(node, None);
            run.world.crash(node);
            run.world.boot(node).await?;
        }
        sleep(Duration::from_secs(5)).await;
        check_one_side(&near, &far).await?;
        let problems = duet_report::collect::report(&operator).await.map_err(text)?.problems.join("\n");
        check(problems.contains("orders serves no clients"), &format!("the status says {problems}"))?;

        // The fence ends when the nodes return, or are given up.
        if seed.is_multiple_of(3) {
            run.world.cut(&FAR, false, false);
        } else {
            FAR.iter().for_each(|node| run.world.remove(*node));
            duet(&operator, &["recover", "--yes", "--lost"], "4,5", None).await?;
        }
        let kept = until(async || near.get("kept").await.map_err(text)).await?;
        check(kept.is_none(), "the replaced data is still served")?;
        run.finish().await
    })
}

/// Restores a snapshot from before some safeguards were set, and before a lock was released.
///
/// # Errors
/// If a safeguard is lost, or the released lock stays.
pub fn run_older_snapshot(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("jobs", NewNamespace::strong()).await?;
        run.create("orders", NewNamespace::eventual()).await?;
        let stranger = run.world.client(2, Role::Client).await?;
        let operator = run.client.clone();
        let jobs = operator.namespace("jobs").map_err(text)?;
        let lease = jobs.lease(Duration::from_secs(5)).await.map_err(text)?;
        lease.put("lock", "held").await.map_err(text)?;
        let saved = Saved::take(&operator).await?;

        // After the save, the lock is released, and the operator takes precautions.
        jobs.delete("lock").await.map_err(text)?;
        run.admin.switch_mode("orders", Mode::Strong, Vec::new()).await.map_err(text)?;
        let change = SettingsChange::default().pinned(true).max_keys(Some(50)).history(Some(Retention::Revisions(9)));
        until(async || run.admin.change_settings("orders", change.clone()).await.map_err(text)).await?;
        duet(&operator, &["grant", "--closed", "--yes"], "orders", None).await?;
        duet(&operator, &["ns", "protect"], "jobs", None).await?;
        let protected = Saved::take(&operator).await?;

        is_refused(run.admin.delete_namespace("jobs").await.map_err(text), "jobs is protected")?;
        is_refused(saved.replace(&operator).await, "jobs is protected")?;
        duet(&operator, &["ns", "unprotect"], "jobs", None).await?;
        is_refused(saved.replace(&operator).await, "orders is pinned")?;
        check(matches!(jobs.get("lock").await, Ok(None)), "a refused restore has changed data")?;

        let file = saved.file.display().to_string();
        duet(&operator, &["snapshot", "restore", &file, "orders", "--as"], "copy", None).await?;
        let read = stranger.namespace("copy").map_err(text)?.get("first").await;
        check(read.is_err(), "the copy of a closed namespace is open")?;

        duet(&operator, &["ns", "unpin"], "orders", None).await?;
        let before = run.admin.settings("orders").await.map_err(text)?;
        saved.replace(&operator).await?;
        let after = run.admin.settings("orders").await.map_err(text)?;
        check(after == before, &format!("a restore has changed {before:?} to {after:?}"))?;
        until(async || check(matches!(jobs.get("lock").await, Ok(None)), "a released lock is held again")).await?;
        check(lease.is_lost(), "a holder relies on a lease from before the restore")?;

        protected.replace(&operator).await?;
        check(run.admin.settings("jobs").await.map_err(text)?.protected, "a snapshot lacks a protection")?;
        run.finish().await
    })
}

/// Takes two locks after a save. Then a restore replaces their namespace, or with odd seeds a new one takes its name.
///
/// # Errors
/// If a lock has two holders, or is not given out again.
pub fn run_replaced_locks(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("jobs", NewNamespace::strong()).await?;
        let saved = Saved::take(&run.client).await?;
        let first = run.world.client(2, Role::Client).await?.namespace("jobs").map_err(text)?;
        let second = run.world.client(3, Role::Client).await?.namespace("jobs").map_err(text)?;
        let short = first.lock("short").lease_time(Duration::from_secs(30)).acquire().await.map_err(text)?;
        let long = first.lock("long").lease_time(Duration::from_secs(86_400)).acquire().await.map_err(text)?;

        // One member misses the end, and the first holder notices nothing.
        run.world.cut_client(2, &[1, 2, 3], true);
        run.world.crash(1 + seed as u32 % 3);
        if seed.is_multiple_of(2) {
            until(async || saved.replace(&run.client).await).await?;
        } else {
            until(async || run.admin.delete_namespace("jobs").await.map_err(text)).await?;
            let members = (1..=3).filter(|node| *node != 1 + seed as u32 % 3).map(NodeId).collect();
            run.create("jobs", NewNamespace { members, ..NewNamespace::strong() }).await?;
        }
        run.world.boot(1 + seed as u32 % 3).await?;

        let take = async |name| until(async || second.lock(name).acquire().await.map_err(text)).await;
        drop(take("other").await?);
        check(!short.is_lost(), "a lock without a holder has to wait")?;
        drop(timeout(RECOVERY, take("short")).await.map_err(|_| "a lock stays after the end of its lease")??);
        check(short.is_lost(), "a lock has two holders")?;

        // A release ends the wait for a long lease.
        run.world.cut_client(2, &[1, 2, 3], false);
        check(second.lock("long").try_acquire().await.is_err(), "a lock has two holders")?;
        sleep(Duration::from_secs(10)).await;
        long.release().await.map_err(text)?;
        drop(timeout(RECOVERY, take("long")).await.map_err(|_| "a released lock stays")??);
        run.finish().await
    })
}

/// Replaces an eventual namespace while a replica is cut off and goes on with writes. With odd seeds, that node is no member afterwards.
///
/// # Errors
/// If one of these writes is not listed, changes the restored data by itself, or cannot be put back.
pub fn run_replaced_writes(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut run = Run::start(seed, 3 + seed as u32 % 2, "", planted).await?;
        run.admin.hold_balance(true).await.map_err(text)?;
        run.create("carts", NewNamespace::eventual()).await?;
        let carts = run.client.namespace("carts").map_err(text)?;
        carts.copies(3).put("saved", "old").await.map_err(text)?;
        let saved = Saved::take(&run.client).await?;
        let far = run.members("carts").await?[2];
        let site = run.world.client(2, Role::Client).await?.namespace("carts").map_err(text)?.on(NodeId(far));
        let operator = confined_client(&mut run, 3, &[far]).await?;

        run.world.cut(&[far], false, true);
        site.put("before", "given up").await.map_err(text)?;
        sleep(Duration::from_secs(15)).await;
        until(async || saved.replace(&operator).await).await?;
        site.put("saved", "new").await.map_err(text)?;
        site.delete("first").await.map_err(text)?;
        site.counter("visits").add(5).await.map_err(text)?;
        run.world.cut(&[far], false, false);

        let carts = operator.namespace("carts").map_err(text)?;
        let conflicts = until(async || {
            let conflicts = carts.conflicts(KeyRange::all()).all().await.map_err(text)?;
            let mut keys = Vec::from_iter(conflicts.iter().map(|conflict| conflict.key.clone()));
            keys.sort();
            check(
                keys == ["first", "saved", "visits"],
                &format!("of the writes after a restore, {keys:?} are listed"),
            )?;
            Ok(conflicts)
        })
        .await?;
        let value = async || carts.get("saved").await.map(|found| found.map(|found| found.value)).map_err(text);
        check(value().await? == Some("old".into()), "a write from the replaced data has merged")?;

        let lost = conflicts.iter().find(|conflict| conflict.key == "saved").ok_or("no conflict")?;
        carts.put_back(lost, None).await.map_err(text)?;
        check(value().await? == Some("new".into()), "a write is not put back")?;
        check(carts.put_back(lost, None).await.is_err(), "a write is put back over a newer one")?;
        run.finish().await
    })
}

fn is_refused(result: Result<(), String>, reason: &str) -> Result<(), String> {
    check(result.as_ref().is_err_and(|why| why.contains(reason)), &format!("expected {reason:?}, but got {result:?}"))
}

/// Returns an administrator that does not reach some nodes.
async fn confined_client(run: &mut Run, number: u32, hidden: &[u32]) -> Result<Client, String> {
    let client = run.world.client(number, Role::Admin).await?;
    run.world.cut_client(number, hidden, true);
    Ok(client)
}

async fn check_one_side(near: &Namespace, far: &Namespace) -> Result<(), String> {
    let patience = Duration::from_secs(15);
    let near = near.timeout(patience).put("side", "near").await;
    let far = far.timeout(patience).put("side", "far").await;
    check(near.is_err() || far.is_err(), "two namespaces with one name take writes")
}

/// A snapshot of all namespaces.
pub(super) struct Saved {
    _folder: tempfile::TempDir,
    file: PathBuf,
}

impl Saved {
    pub(super) async fn take(client: &Client) -> Result<Saved, String> {
        let folder = tempfile::tempdir().map_err(text)?;
        let file = folder.path().join("file");
        until(async || duet(client, &["snapshot", "save"], &file, None).await).await?;
        Ok(Saved { _folder: folder, file })
    }

    pub(super) async fn replace(&self, client: &Client) -> Result<(), String> {
        duet(client, &["snapshot", "restore", "--replace"], &self.file, None).await
    }
}
