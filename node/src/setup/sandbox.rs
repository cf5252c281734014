//! Checks what root may do, but the daemon may not: it runs as another user, and under systemd in the sandbox of its unit.

use std::{fs, net::SocketAddr, os::unix::process::CommandExt, path::Path, process::Command};

use duet_command::failure::Failure;

use super::{failed, places::Places, start::has_unit};

/// The folders that `ProtectHome=` and `PrivateTmp=` hide from the unit.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
const FIRST_OPEN_PORT: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

/// Refuses a port that only root may open.
pub(super) fn check_port(places: &Places, address: SocketAddr, flag: &str) -> Result<(), Failure> {
    let first = fs::read_to_string(FIRST_OPEN_PORT).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(1024);
    if places.owner.is_none() || address.port() >= first {
        return Ok(());
    }
    Err(failed(format!(
        "duetd runs as the user duet, who cannot listen on port {}; choose a port from {first} on with {flag}",
        address.port()
    )))
}

/// Refuses a data directory that the daemon cannot reach. The directory need not exist yet.
pub(super) fn check_folder(places: &Places, data_dir: &Path) -> Result<(), Failure> {
    let Some((user, group)) = places.owner else { return Ok(()) };
    let refuse = |why: String| failed(format!("{why}; choose another place with --data-dir, such as /srv/duet"));

    // A link may lead into a hidden folder.
    let real = data_dir.ancestors().find_map(|folder| folder.canonicalize().ok()).unwrap_or_default();
    let hidden = HIDDEN.into_iter().find(|hidden| data_dir.starts_with(hidden) || real.starts_with(hidden));
    if let Some(hidden) = hidden.filter(|_| has_unit(places, "duetd")) {
        return Err(refuse(format!("the unit duetd cannot see {hidden}")));
    }

    // The daemon gets the directory itself, and each new folder above it is open.
    let above = if data_dir.exists() { real.parent().unwrap_or(&real) } else { &real };
    let entered =
        Command::new("sh").args(["-c", r#"cd "$0""#]).arg(above).current_dir("/").uid(user).gid(group).output()?;
    if !entered.status.success() {
        return Err(refuse(format!("duetd runs as the user duet, who cannot enter {}", above.display())));
    }
    Ok(())
}
