//! Signals and systemd: `duetd` under a service manager.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::{fs::MetadataExt, net::UnixDatagram},
};

use anyhow::Result;
use duet_kit::{Cluster, Layout, PATIENCE};
use nix::sys::signal::Signal::{SIGHUP, SIGTERM};

use super::stop_cleanly;

/// Receives notifications until one has come that begins with `wanted`; returns all that came.
fn until(socket: &UnixDatagram, wanted: &str) -> BTreeSet<String> {
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let mut buffer = [0; 4096];
    while !seen.iter().any(|line| line.starts_with(wanted)) {
        let length = socket.recv(&mut buffer).unwrap_or_else(|e| panic!("{wanted} did not come ({e}), but {seen:?}"));
        seen.extend(String::from_utf8_lossy(&buffer[..length]).lines().map(str::to_owned));
    }
    seen
}

#[test]
fn systemd_is_told_of_start_life_and_stop() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    let path = cluster.path("notify");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    cluster.spawn_with(1, &[], &[("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "200000")])?;
    let start = until(&socket, "READY=1");
    assert!(start.contains("STATUS=starting: opening the store and the certificates"), "{start:?}");
    assert!(start.contains("EXTEND_TIMEOUT_USEC=30000000"), "{start:?}");
    until(&socket, "STATUS=ready; 0 strong (leads 0) and 0 eventual; 0 of 0 peers connected");
    until(&socket, "WATCHDOG=1");
    cluster.signal(1, SIGHUP)?;
    until(&socket, "RELOADING=1");
    until(&socket, "READY=1");
    cluster.signal(1, SIGTERM)?;
    let stop = until(&socket, "STOPPING=1");
    assert!(stop.contains("EXTEND_TIMEOUT_USEC=32000000"), "{stop:?}");
    assert_eq!(cluster.wait_end(1)?.code(), Some(0));
    Ok(())
}

/// Lines for the journal have a priority, but no time.
#[test]
fn lines_for_the_journal_begin_with_their_priority() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    let log = fs::File::create(cluster.node_folder(1).join("log"))?;
    let journal = format!("{}:{}", log.metadata()?.dev(), log.metadata()?.ino());
    for (format, first) in [("text", "<6> INFO "), ("json", "<6>{\"level\":\"INFO\"")] {
        log.set_len(0)?;
        cluster.spawn_with(1, &["--log-format", format], &[("JOURNAL_STREAM", &journal)])?;
        cluster.wait_ready(1)?;
        fs::rename(cluster.path("ca.pem"), cluster.path("away.pem"))?;
        cluster.signal(1, SIGHUP)?;
        cluster.wait_log(1, "<3>")?;
        let text = cluster.log(1);
        assert!(text.lines().all(|line| line.starts_with('<')), "{text}");
        assert!(text.starts_with(first), "{text}");
        stop_cleanly(&mut cluster, 1)?;
        fs::rename(cluster.path("away.pem"), cluster.path("ca.pem"))?;
    }
    Ok(())
}

#[test]
fn a_reload_changes_the_level_and_refuses_what_is_wrong() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    cluster.spawn_with(1, &["--log-format", "json"], &[])?;
    cluster.wait_ready(1)?;
    let config = cluster.node_folder(1).join("duetd.toml");
    let good = fs::read_to_string(&config)?;
    fs::write(&config, format!("nonsense = 1\n{good}"))?;
    cluster.signal(1, SIGHUP)?;
    cluster.wait_log(1, "duetd.toml:1:1: unknown key `nonsense`")?;
    fs::write(&config, format!("{good}\n[log]\nlevel = \"info,duet_node=debug\"\n"))?;
    cluster.signal(1, SIGHUP)?;
    cluster.wait_log(1, "\"directives\":\"info,duet_node=debug\"")?;
    assert_eq!(cluster.http(1, "/readyz")?.0, 200);
    stop_cleanly(&mut cluster, 1)?;
    let log = cluster.log(1);
    assert!(log.lines().all(|line| line.starts_with('{') && line.ends_with('}')), "{log}");
    Ok(())
}
