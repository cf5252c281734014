//! Snapshots and backups while a node is cut off from its peers, but not from the command.

use std::{fs, path::Path, time::Duration};

use duet_client::{NewNamespace, SettingsChange};
use duet_proto::{Epoch, Grant, Grantee, Mode, NodeId, Right, Role, portion::Shrunk};
use duet_transport::sim::Link;
use tokio::time::sleep;

use super::{
    Bug, Finding, duet,
    placement::{Run, check, check_mode},
    simulate, text, until,
};

/// Saves what the majority has written, and then a namespace of which each side has writes.
///
/// # Errors
/// If a save lacks acknowledged changes, and succeeds or deletes an earlier file.
pub fn run_cut_off_save(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    let lonely = 1 + seed as u32 % 3;
    let other = NodeId(1 + lonely % 3);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        for name in ["busy", "idle"] {
            run.create(name, NewNamespace { copies: 2, ..NewNamespace::eventual() }).await?;
        }
        sleep(Duration::from_secs(1)).await;

        // A client learns the id for the names of its files when it connects, so the founding must be over.
        let operator = run.world.client(3, Role::Admin).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let [kept, backup, second_backup] = ["kept", "backup", "second"].map(|name| folder.path().join(name));
        let save = async || duet(&operator, &["snapshot", "save", "--keep", "1"], &kept, None).await;

        // The majority gets a record, a setting and a namespace.
        run.world.cut(&[lonely], false, true);
        sleep(Duration::from_secs(4)).await;
        run.client.namespace("busy").map_err(text)?.on(other).put("newer", "v").await.map_err(text)?;
        until(async || run.admin.set_pinned("idle", true).await.map_err(text)).await?;
        run.create("new", NewNamespace { members: [1, 2, 3].map(NodeId).into(), ..NewNamespace::strong() }).await?;
        save().await?;
        duet(&operator, &["backup"], &backup, None).await?;
        let records = fs::read_to_string(backup.join("busy.jsonl")).map_err(text)?;
        check(records.contains("newer"), "a backup lacks a write of the majority")?;

        run.world.cut(&[lonely], false, false);
        sleep(Duration::from_secs(10)).await;
        let complete = files(&kept)?;
        let file = kept.join(&complete[0]).display().to_string();
        for name in ["new", "busy", "idle"] {
            let restored =
                duet(&operator, &["snapshot", "restore", &file, name, "--as"], format!("{name}-2"), None).await;
            restored.map_err(|error| format!("a snapshot lacks changes of the majority: {error}"))?;
        }
        run.reads("busy-2", "newer").await?;
        check(run.admin.safeguards("idle-2").await.map_err(text)?.pinned, "a snapshot has old settings")?;

        // With one copy, no member has the writes of both sides.
        run.create("split", NewNamespace { members: [1, 2, 3].map(NodeId).into(), ..NewNamespace::eventual() })
            .await?;
        sleep(Duration::from_secs(1)).await;
        run.world.cut(&[lonely], false, true);
        for node in [NodeId(lonely), other] {
            run.client.namespace("split").map_err(text)?.on(node).put(node.to_string(), "v").await.map_err(text)?;
        }
        sleep(Duration::from_secs(4)).await;
        for result in [save().await, duet(&operator, &["backup"], &second_backup, None).await] {
            let says_so =
                result.as_ref().is_err_and(|error| error.contains("is incomplete") && error.contains("split"));
            check(says_so, &format!("a save that lacks writes ends with {result:?}"))?;
        }
        let records = fs::read_to_string(second_backup.join("split.jsonl")).map_err(text)?;
        check(records.contains(&format!("\"{other}\"")), "an incomplete backup lacks the write of the majority")?;
        let found = files(&kept)?;
        let has_both = matches!(&found[..], [old, new] if *old == complete[0] && new.ends_with(".duet.incomplete"));
        check(has_both, &format!("an incomplete save has left {found:?}"))?;

        run.world.cut(&[lonely], false, false);
        until(save).await?;
        let found = files(&kept)?;
        check(found.len() == 1 && found != complete, &format!("a complete save has left {found:?}"))?;

        // A namespace without a replica stops no other one, and incomplete files do not pile up.
        run.create("alone", NewNamespace { members: vec![NodeId(lonely)], ..NewNamespace::strong() }).await?;
        run.world.crash(lonely);
        for _ in 0..2 {
            let result = save().await;
            let says_so = result.as_ref().is_err_and(|error| error.contains("no replica can save alone"));
            check(says_so, &format!("a save without a namespace ends with {result:?}"))?;
        }
        run.world.boot(lonely).await?;
        let both = files(&kept)?;
        check(both.len() == 2 && both[0] == found[0], &format!("two incomplete saves have left {both:?}"))?;
        let file = kept.join(&both[1]).display().to_string();
        duet(&operator, &["snapshot", "restore", &file, "busy", "--as"], "busy-3", None).await?;
        run.finish().await
    })
}

/// Backs up and exports a namespace that has become strong without a member. Each command has last heard from that member.
///
/// # Errors
/// If a file lacks a strong write, or counts as incomplete although each write has two copies.
pub fn run_backup_after_switch(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let lonely = 1 + seed as u32 % 3;
    let other = NodeId(1 + lonely % 3);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        run.create("shop", NewNamespace { copies: 2, ..NewNamespace::eventual() }).await?;
        sleep(Duration::from_secs(1)).await;
        let operator = run.world.client(3, Role::Admin).await?;
        let reader = run.world.client(5, Role::Client).await?;
        for client in [&operator, &reader] {
            client.namespace("shop").map_err(text)?.on(NodeId(lonely)).get("newer").await.map_err(text)?;
        }

        run.world.cut(&[lonely], false, true);
        until(async || run.admin.switch_mode("shop", Mode::Strong, Vec::new()).await.map_err(text)).await?;
        let shop = run.client.namespace("shop").map_err(text)?.on(other);
        until(async || check(shop.put("newer", "v").await.map_err(text)?.epoch > Epoch::FIRST, "no switch")).await?;

        let backup = folder.path().join("backup");
        duet(&operator, &["backup"], &backup, None).await?;
        let records = fs::read_to_string(backup.join("shop.jsonl")).map_err(text)?;
        check(records.contains("newer"), "a backup lacks a strong write")?;

        duet(&operator, &["snapshot", "save"], folder.path().join("shop.duet"), None).await?;

        let export = folder.path().join("shop.jsonl");
        duet(&reader, &["export", "shop"], &export, None).await?;
        check(fs::read_to_string(export).map_err(text)?.contains("newer"), "an export lacks a strong write")?;
        run.world.cut(&[lonely], false, false);
        run.finish().await
    })
}

/// Saves a namespace that has become strong without the only member that has a write. One backup is that of a client
/// whose only grant is for another namespace. Later the namespace gets two copies, and becomes eventual again.
///
/// # Errors
/// If a snapshot or a backup succeeds without that write, or fails once it has arrived.
pub fn run_saves_before_late_writes(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let lonely = 1 + seed as u32 % 3;
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("shop", NewNamespace::eventual()).await?;
        sleep(Duration::from_secs(1)).await;
        let operator = run.world.client(3, Role::Admin).await?;
        let reader = run.world.client(5, Role::Client).await?;
        let grant = Grant::new("other.*", [Right::Read]).map_err(text)?;
        until(async || run.admin.grant(Grantee::User("client-5".into()), grant.clone()).await.map_err(text)).await?;

        run.world.cut(&[lonely], false, true);
        let shop = run.client.namespace("shop").map_err(text)?.session(false);
        shop.on(NodeId(lonely)).put("late", "v").await.map_err(text)?;
        until(async || run.admin.switch_mode("shop", Mode::Strong, vec![NodeId(lonely)]).await.map_err(text)).await?;
        until(async || check_mode(&run.client, "shop", Mode::Strong).await).await?;
        let commands = [(&operator, &["backup"][..]), (&reader, &["backup"]), (&operator, &["snapshot", "save"])];
        let all_say_so = async |when: &str| {
            for (client, words) in commands {
                let folder = tempfile::tempdir().map_err(text)?;
                let result = duet(client, words, folder.path().join("saved"), None).await;
                let says_so = result.as_ref().is_err_and(|error| error.contains("incomplete"));
                check(says_so, &format!("{when}, {words:?} lacks a late write, and ends with {result:?}"))?;
            }
            Ok::<_, String>(())
        };
        all_say_so("after the switch").await?;

        // The late write still has one copy.
        until(async || run.admin.set_copies("shop", 2).await.map_err(text)).await?;
        all_say_so("with two copies").await?;
        until(async || run.admin.switch_mode("shop", Mode::Eventual, Vec::new()).await.map_err(text)).await?;
        until(async || check_mode(&run.client, "shop", Mode::Eventual).await).await?;
        all_say_so("in eventual mode").await?;

        run.world.cut(&[lonely], false, false);
        until(async || check(run.admin.switch("shop").await.map_err(text)?.owed.is_empty(), "writes are owed"))
            .await?;
        for (client, words) in commands {
            let saved = until(async || {
                let folder = tempfile::tempdir().map_err(text)?;
                duet(client, words, folder.path().join("saved"), None).await
            });
            saved.await.map_err(|error| format!("{words:?} fails although the late write has arrived: {error}"))?;
        }
        run.finish().await
    })
}

/// Replaces a namespace while the majority is slow, and the command also reaches a node that is cut off and answers at once.
///
/// # Errors
/// If the restore fails, or does not bring the saved value back.
pub fn run_restore_beside_cut_off(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let lonely = 1 + seed as u32 % 3;
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        let folder = tempfile::tempdir().map_err(text)?;
        let file = folder.path().join("stock.duet").display().to_string();
        run.create("stock", NewNamespace::strong()).await?;
        run.admin.change_settings("stock", SettingsChange::default().deferred(true)).await.map_err(text)?;
        let stock = run.client.namespace("stock").map_err(text)?;
        stock.put("tea", "saved").await.map_err(text)?;
        duet(&run.client, &["snapshot", "save"], &file, None).await?;

        run.world.set_links(&Link::distant(Duration::from_millis(80), 0.0, 100));
        run.world.cut(&[lonely], false, true);
        sleep(Duration::from_secs(10)).await;
        for client in 3..7 {
            until(async || stock.put("tea", "later").await.map_err(text)).await?;
            let operator = run.world.client(client, Role::Admin).await?;
            duet(&operator, &["snapshot", "restore", &file, "stock"], "--replace", None).await?;
            let found = until(async || stock.get("tea").await.map_err(text)).await?;
            check(found.is_some_and(|found| found.value == "saved"), "the saved value is not back")?;
        }
        run.world.stop();
        Ok(())
    })
}

/// Returns the names in a folder, sorted.
fn files(folder: &Path) -> Result<Vec<String>, String> {
    let entries = fs::read_dir(folder).map_err(text)?.flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().display().to_string()));
    names.sort();
    Ok(names)
}
