//! `duet rewind` and `--at`, for a user with permissions for one prefix and with a quota.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, Result, ensure};
use duet_kit::until;
use serde_json::json;

use super::Site;

#[test]
fn a_rewind_obeys_permissions_and_quotas_and_can_be_undone() -> Result<()> {
    let site = Site::start()?;
    site.succeed("ops", "ns create shop --history 1h")?;
    site.succeed("ops", "grant shop --to app-a --read --write --prefix a/")?;
    site.succeed("ops", "grant shop --closed --yes")?;
    site.settle()?;
    site.all("ops", &["put shop a/1 one", "put shop a/2 two --ttl 1h", "add shop a/sum 5", "put shop b/1 old"])?;
    let good = site.succeed("ops", "export shop -")?;
    let target = site.json("ops", "rewind shop --to 1ms --plan")?["from_revision"].take();

    // The mistake.
    site.all("ops", &["del shop a/1", "del shop a/2", "add shop a/sum 1", "put shop a/3 new", "put shop b/1 new"])?;
    let bad = site.succeed("ops", "export shop -")?;
    ensure!(site.succeed("ops", &format!("export shop - --at {target}"))? == good);
    site.refuse("ops", "get shop a/1 --at 2h", 1, "the nearest revision is")?;
    site.refuse("ops", "export shop - --at 2h", 1, "the nearest revision is")?;

    // A plan and a refused rewind change nothing.
    let state = site.cluster.path("state");
    let with_state = |command: &str| format!("{command} --state {}", state.display());
    let rewind = format!("rewind shop --to {target} --prefix a/");
    let plan = site.json("app-a", &format!("{rewind} --plan"))?;
    ensure!(plan["changes"][0] == json!({ "change": "restore", "key": "a/1" }), "{plan}");
    site.refuse("app-a", &with_state(&format!("rewind shop --to {target}")), 1, "permission denied")?;
    ensure!(site.succeed("ops", "export shop -")? == bad);

    // A refusal by a quota leaves no state behind.
    site.succeed("ops", "ns quota shop --keys 1")?;
    site.settle()?;
    site.refuse("app-a", &with_state(&rewind), 1, "quota")?;
    ensure!(!state.exists());
    site.succeed("ops", "ns quota shop --keys off")?;
    site.settle()?;
    let done = site.json("app-a", &with_state(&rewind))?;
    ensure!(done["restored"] == 2 && done["reverted"] == 1 && done["removed"] == 1, "{done}");
    ensure!(site.succeed("ops", "get shop a/sum")? == "5\n");
    ensure!(site.succeed("ops", "get shop b/1")? == "new\n");
    ensure!(site.succeed("ops", "export shop - --prefix a/2")?.contains("expires_ms"));

    // The undo has a private file, and keeps later writes.
    site.succeed("ops", "put shop a/later v")?;
    let undo = done["undo"].as_str().and_then(|line| line.strip_prefix("duet ")).context("no command")?;
    let (_, file) = undo.rsplit_once(' ').context("no file")?;
    ensure!(fs::metadata(file)?.permissions().mode() & 0o77 == 0);
    site.refuse("app-a", &format!("{rewind} --state {file}"), 2, "is for another")?;
    ensure!(site.json("app-a", &format!("{undo} --plan"))?["removed"] == 2);
    site.succeed("app-a", undo)?;
    site.all("ops", &["get shop a/later", "del shop a/later"])?;
    ensure!(site.succeed("ops", "export shop -")? == bad);
    Ok(())
}

#[test]
fn a_key_whose_earlier_value_has_expired_stays_whole() -> Result<()> {
    let site = Site::start()?;
    site.succeed("ops", "ns create shop --history 1h")?;
    site.settle()?;
    let earlier =
        ["map set shop anew tea 1", "map set shop prolonged tea 1", "put shop now-map 1", "add shop now-plain 1"];
    site.all("ops", &earlier)?;
    for key in ["anew", "now-map", "now-plain", "prolonged"] {
        site.succeed("ops", &format!("expire shop {key} 10s"))?;
    }
    let target = site.json("ops", "rewind shop --to 1ms --plan")?["from_revision"].take();

    // One key lives on with a further field. The others expire, and get new values.
    site.all("ops", &["expire shop prolonged 1h", "map set shop prolonged milk 1"])?;
    until("the keys expire", || Ok(site.succeed("ops", "scan shop --count")? == "1\n"))?;
    site.all("ops", &["map set shop anew coffee 1", "map set shop now-map tea 1", "put shop now-plain new"])?;
    let present = site.succeed("ops", "export shop -")?;

    let rewind = format!("rewind shop --to {target} --state {}", site.cluster.path("state").display());
    ensure!(site.run("ops", &rewind)?.0 == 4);
    ensure!(site.succeed("ops", "export shop -")? == present);
    Ok(())
}
