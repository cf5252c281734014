//! Starts a node under systemd, or says how to start it.

use std::{
    fs,
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use duet_command::{
    failure::{Failure, about},
    files::quoted,
};

use super::{admin::local_endpoint, failed, places::Places};
use crate::{config::Resolved, daemon::STATE_DIRECTORY, probe::probe};

/// The time for a started node to reach a majority.
const START_TIME: Duration = Duration::from_secs(60);
const DROP_INS: &str = "/etc/systemd/system/duetd.service.d";
const DATA_DROP_IN: &str = "data-dir.conf";
const SNAPSHOT_TIMER: &str = "duet-snapshot.timer";
const SNAPSHOT_DROP_INS: &str = "/etc/systemd/system/duet-snapshot.service.d";
const SNAPSHOT_KEY: &str = "/etc/duet/snapshot.key";

/// Returns the last line of the summary.
pub(super) fn start(config: &Resolved, places: &Places, only_advise: bool) -> Result<String, Failure> {
    if !has_unit(places, "duetd") {
        let user = if places.owner.is_some() { "setpriv --reuid duet --regid duet --init-groups " } else { "" };
        return Ok(format!(
            "If it does not run yet, start it with: {user}duetd --config {}",
            quoted(&places.config())
        ));
    }

    allow_data_dir(&config.data_dir)?;
    if only_advise {
        return Ok("Start it with: systemctl enable --now duetd".into());
    }
    // The unit of a node that has lost its disk has failed.
    systemctl(&["reset-failed", "duetd"]).ok();
    // systemd reports no error if it skips a unit.
    let started = systemctl(&["enable", "--now", "duetd"]).and_then(|()| systemctl(&["is-active", "duetd"]));
    started.map_err(|_| failed("the node is set up, but its unit has not started; see: journalctl -u duetd"))?;

    let deadline = Instant::now() + START_TIME;
    while config.http.is_some()
        && let Err(why) = probe(config.http, "connected")
    {
        if Instant::now() > deadline {
            return Err(failed(format!("the node is set up and started, but is {why}; see: journalctl -u duetd")));
        }
        sleep(Duration::from_millis(100));
    }
    Ok("It runs under systemd as the unit duetd.".into())
}

/// Lets the unit write to a data directory outside its own.
fn allow_data_dir(data_dir: &Path) -> Result<(), Failure> {
    if data_dir.starts_with(STATE_DIRECTORY) {
        // An earlier node of this machine may have had another directory.
        return match fs::remove_file(Path::new(DROP_INS).join(DATA_DROP_IN)) {
            Ok(()) => systemctl(&["daemon-reload"]),
            Err(_) => Ok(()),
        };
    }

    // Without the minus, systemd would skip the unit silently while the directory is missing. duetd fails, and says why.
    let escaped = in_unit(data_dir).replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let text = format!("[Unit]\nRequiresMountsFor=\"{escaped}\"\n\n[Service]\nReadWritePaths=\"-{escaped}\"\n");
    write_drop_in(DROP_INS, DATA_DROP_IN, &text)
}

/// Lets the timer save snapshots of the cluster with the certificate of this node, which the node renews. Returns a line for the
/// summary.
pub(super) fn schedule_snapshots(
    config: &Resolved,
    places: &Places,
    only_advise: bool,
) -> Result<Option<String>, Failure> {
    if !has_unit(places, SNAPSHOT_TIMER) {
        return Ok(None);
    }
    // The operator may have given the timer a key of its own.
    if !Path::new(SNAPSHOT_KEY).exists() {
        let [ca, cert, key] = [&config.tls.ca, &config.tls.cert, &config.tls.key].map(|path| in_unit(path));
        let endpoint = local_endpoint(config).replace('%', "%%");
        let text = format!(
            "[Service]\nEnvironment=DUET_ENDPOINTS={endpoint}\nLoadCredential=\nLoadCredential=ca.pem:{ca}\n\
             LoadCredential=snapshot.pem:{cert}\nLoadCredential=snapshot.key:{key}\n"
        );
        write_drop_in(SNAPSHOT_DROP_INS, "node.conf", &text)?;
    }

    // A timer that is only enabled begins at the next boot.
    systemctl(if only_advise { &["enable", SNAPSHOT_TIMER] } else { &["enable", "--now", SNAPSHOT_TIMER] })?;
    Ok(Some("  snapshots      every six hours, in /var/lib/duet-snapshots; copy them to another machine".into()))
}

pub(super) fn has_unit(places: &Places, name: &str) -> bool {
    places.owner.is_some() && Path::new("/run/systemd/system").exists() && systemctl(&["cat", name]).is_ok()
}

/// Returns a path without the specifiers of systemd.
fn in_unit(path: &Path) -> String {
    path.to_string_lossy().replace('%', "%%")
}

fn write_drop_in(folder: &str, name: &str, text: &str) -> Result<(), Failure> {
    let path = Path::new(folder).join(name);
    fs::create_dir_all(folder).and_then(|()| fs::write(&path, text)).map_err(about(&path))?;
    systemctl(&["daemon-reload"])
}

fn systemctl(args: &[&str]) -> Result<(), Failure> {
    let why = match Command::new("systemctl").args(args).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(failed(format!("the node is set up, but `systemctl {}` has failed: {why}", args.join(" "))))
}
