//! Runs in which a restore, or a new namespace, takes the name of one that is in use.

use std::{path::PathBuf, time::Duration};

use duet_client::{Client, Namespace, NewNamespace, SettingsChange};
use duet_proto::{Mode, NodeId, Retention, Role};
use tokio::time::sleep;

use super::{
    Bug, Finding, duet,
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
