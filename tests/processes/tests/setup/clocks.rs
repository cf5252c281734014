//! Machines whose clocks are wrong by days, months or decades, and are set right later.

use std::{fs, time::UNIX_EPOCH};

use anyhow::{Result, ensure};
use duet_kit::{installed, root, until};

use super::Machine;

pub(super) const DAY_S: i64 = 86_400;
const HTTPS: &str =
    "env -u LD_PRELOAD curl --fail --silent --show-error --cacert node/pki/ca.pem https://$API/v1/ready";

impl Machine {
    /// Sets the clock of the machine ahead of the true time. The first call must come before its programs start.
    pub(super) fn set_clock(&self, ahead_s: i64) -> Result<()> {
        let source = root().join("tests/processes/tests/http/wrong_clock.c");
        self.run(&format!("[ -e wrong_clock.so ] || cc -shared -fPIC -o wrong_clock.so '{}'", source.display()))?;
        std::os::unix::fs::symlink(ahead_s.to_string(), self.path("clock.new"))?;
        Ok(fs::rename(self.path("clock.new"), self.path("clock"))?)
    }

    pub(super) fn await_problem(&self, part: &str) -> Result<()> {
        self.await_status(part, |status| status["problems"].to_string().contains(part)).map(drop)
    }
}

pub(super) fn back_to_1970() -> Result<i64> {
    Ok(60 - UNIX_EPOCH.elapsed()?.as_secs().cast_signed())
}

#[test]
#[ignore = "make test-all: takes long"]
fn one_wrong_clock_of_three_stops_no_node_and_is_named() -> Result<()> {
    let [mut a, mut b, mut c] = [Machine::new()?, Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    b.set_up(&(a.run("duet node invite")? + " $LOOPBACK"))?;
    c.set_clock(0)?;
    c.set_up(&(a.run("duet node invite")? + " $LOOPBACK --api-listen $API"))?;
    a.await_redundancy(3)?;
    a.run("duet ns create logins; duet put logins ada x --ttl 1d")?;
    let certificate = fs::read(c.path("node/pki/node.pem"))?;

    c.set_clock(50 * DAY_S)?;
    a.await_problem("node 3: its clock is 50 d 0 h ahead of")?;

    // By the second clock, all certificates have expired.
    for (ahead_s, side) in [(back_to_1970()?, "behind"), (400 * DAY_S, "ahead of")] {
        c.kill();
        c.set_clock(ahead_s)?;
        c.start()?;
        a.await_problem(&format!("{side} the time of the cluster; check chrony"))?;
        until("HTTPS", || Ok(c.run(HTTPS).is_ok()))?;
        ensure!(a.run("duet get logins ada --only-nodes 3 --local")? == "x");
        ensure!(ahead_s > 0 || fs::read(c.path("node/pki/node.pem"))? == certificate, "a wrong clock has renewed");
    }

    c.set_clock(0)?;
    a.await_redundancy(3)?;
    until("HTTPS", || Ok(c.run(HTTPS).is_ok()))
}

#[test]
#[ignore = "make test-all: takes long"]
fn the_clock_of_a_single_node_leaves_no_trace() -> Result<()> {
    let mut a = Machine::new()?;
    a.set_clock(back_to_1970()?)?;
    a.fails("duetd init $LOOPBACK", "the clock of this machine shows 1970")?;
    a.set_clock(0)?;
    a.set_up("duetd init $LOOPBACK --api-listen $API")?;
    a.run("duet ns create logins; duet put logins ada x --ttl 1d")?;

    // The node renews its certificate into the future, and again when the clock is right.
    for ahead_s in [50 * DAY_S, 0] {
        let before = fs::read(a.path("node/pki/node.pem"))?;
        a.set_clock(ahead_s)?;
        a.await_change("node/pki/node.pem", &before)?;
    }
    until("HTTPS", || Ok(a.run(HTTPS).is_ok()))?;

    for ahead_s in [60 * DAY_S, back_to_1970()?] {
        a.kill();
        a.set_clock(ahead_s)?;
        a.start()?;
        a.await_status("the clock is named", |status| {
            ["problems", "notes"].iter().any(|list| status[list].to_string().contains("clock"))
        })?;
        ensure!(a.run("duet get logins ada")? == "x");

        a.set_clock(0)?;
        a.await_status("the node is healthy", |status| status["healthy"] == true)?;
        until("HTTPS", || Ok(a.run(HTTPS).is_ok()))?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_cluster_from_a_wrong_clock_gets_right_dates_and_its_snapshot_keeps_them() -> Result<()> {
    for wrong_s in [60 * DAY_S, -3 * DAY_S] {
        let mut a = Machine::new()?;
        a.set_clock(wrong_s)?;
        a.set_up("duetd init $LOOPBACK")?;
        a.run("duet ns create logins; duet put logins ada x --ttl 1d; duet add logins visits 1 --ttl 1d")?;
        a.run("duet snapshot save early")?;
        if wrong_s < 0 {
            let by_right_clock = a.run("env -u LD_PRELOAD duet status || true")?;
            ensure!(by_right_clock.contains("behind this machine's"), "{by_right_clock}");
            ensure!(!by_right_clock.contains("no complete snapshot"), "{by_right_clock}");
        }

        a.set_clock(0)?;
        a.await_status("the dates follow", |status| status["notes"].to_string().contains("most nodes were set"))?;
        a.await_status("the node is healthy", |status| status["healthy"] == true)?;
        ends_tomorrow(&a, &["ada", "visits"])?;
        a.await_status("the age of the snapshot", |status| {
            let saved_s = status["last_snapshot_ms"].as_u64().unwrap_or(0) / 1000;
            UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs().abs_diff(saved_s) < 3600)
        })?;
        a.run("duet snapshot save saved")?;

        // The cluster knows that its first snapshot is only seconds old.
        a.run("duet snapshot restore early --replace")?;
        ends_tomorrow(&a, &["ada", "visits"])?;

        // Another cluster has had the right time from its beginning.
        let mut b = Machine::new()?;
        b.set_up("duetd init $LOOPBACK")?;
        b.run(&format!("duet snapshot restore '{}'", a.path("saved").display()))?;
        b.run("duet put logins bob x --ttl 1d")?;
        ends_tomorrow(&b, &["ada", "visits", "bob"])?;
        b.await_status("the node is healthy", |status| status["healthy"] == true)?;

        // It knows only the date of the first snapshot.
        if wrong_s < 0 {
            let said =
                b.run(&format!("duet snapshot restore '{}' logins --as old 2>&1", a.path("early").display()))?;
            ensure!(said.contains("old comes back without 2 values whose TTL has ended"), "{said}");
        }
    }
    Ok(())
}

fn ends_tomorrow(machine: &Machine, keys: &[&str]) -> Result<()> {
    for key in keys {
        let details = machine.run(&format!("duet -o json get logins {key} --details"))?;
        let ends_s = serde_json::from_str::<serde_json::Value>(&details)?["expires_ms"].as_i64().unwrap_or(0) / 1000;
        let left_s = ends_s - UNIX_EPOCH.elapsed()?.as_secs().cast_signed();
        ensure!((DAY_S - 3600..DAY_S + 60).contains(&left_s), "{key} ends in {left_s} s");
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn https_suits_browsers_and_follows_the_advertised_address() -> Result<()> {
    let mut a = Machine::new()?;
    a.set_up("duetd init $LOOPBACK --api-listen $API")?;
    until("HTTPS", || Ok(a.run(HTTPS).is_ok()))?;
    let [certutil, chromium] =
        [installed("certutil")?, installed("chromium")?].map(|path| path.display().to_string());
    a.run(&format!("mkdir -p .pki/nssdb; '{certutil}' -d sql:.pki/nssdb -N --empty-password"))?;
    a.run(&format!("'{certutil}' -d sql:.pki/nssdb -A -t C,, -n duet -i node/pki/ca.pem"))?;
    let offline = "--disable-background-networking --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'";
    let page = a.run(&format!(
        "CHROMIUM_HOME=$HOME '{chromium}' --headless --no-sandbox {offline} --dump-dom https://$API/v1/ready"
    ))?;
    ensure!(page.contains(r#"{"ok":true}"#), "{page}");

    a.kill();
    a.run(r#"sed -i 's/^advertise = "127.0.0.1/advertise = "127.0.0.2/' node/duetd.toml"#)?;
    a.start()?;
    let moved = "curl --fail --silent --cacert node/pki/ca.pem --connect-to ::$API https://127.0.0.2/v1/ready";
    until("HTTPS at the new address", || Ok(a.run(moved).is_ok()))
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_client_with_a_wrong_clock_is_told_its_own_date() -> Result<()> {
    let [mut a, laptop] = [Machine::new()?, Machine::new()?];
    a.set_up("duetd init $LOOPBACK")?;
    laptop.set_clock(0)?;
    laptop.run(&a.run("duet client invite ada")?)?;

    laptop.set_clock(400 * DAY_S)?;
    laptop.fails("duet whoami", "by the clock of this machine, which shows 20")?;
    laptop.set_clock(0)?;
    laptop.run("duet whoami").map(drop)
}
