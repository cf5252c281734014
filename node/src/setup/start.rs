//! Starts a node under systemd, or says how to start it.

use std::{
    fs,
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use duet_cli_common::{
    failure::{Failure, about},
    files::quoted,
};

use super::{failed, places::Places};
use crate::{config::Resolved, daemon::STATE_DIRECTORY, probe::probe};

/// The time for a started node to reach a majority.
const START_TIME: Duration = Duration::from_secs(60);
const DROP_INS: &str = "/etc/systemd/system/duetd.service.d";

/// Returns the last line of the summary.
pub(super) fn start(config: &Resolved, places: &Places, only_advise: bool) -> Result<String, Failure> {
    let has_unit =
        places.owner.is_some() && Path::new("/run/systemd/system").exists() && systemctl(&["cat", "duetd"]).is_ok();
    if !has_unit {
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
    systemctl(&["enable", "--now", "duetd"])?;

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
        return Ok(());
    }
    let escaped =
        data_dir.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('%', "%%");
    let text = format!("[Unit]\nRequiresMountsFor=\"{escaped}\"\n\n[Service]\nReadWritePaths=\"{escaped}\"\n");
    let path = Path::new(DROP_INS).join("data-dir.conf");
    fs::create_dir_all(DROP_INS).and_then(|()| fs::write(&path, text)).map_err(about(&path))?;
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
