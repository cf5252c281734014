//! Places at which a test can end or pause the process. Product code marks them with
//! `failpoint("…")`.
//!
//! The environment variable `DUETD_FAILPOINT` names a place, or, as `@FILE`, a file whose content
//! may change while the process runs. With the content `PLACE`, the process ends there once. With
//! `hold PLACE`, it pauses there until the content changes. In a release build,
//! nothing happens.

#[cfg(debug_assertions)]
pub(crate) fn failpoint(place: &str) {
    let Ok(named) = std::env::var("DUETD_FAILPOINT") else { return };
    match named.strip_prefix('@') {
        Some(file) => obey(std::path::Path::new(file), place),
        None if named == place => die(place),
        None => {}
    }
}

#[cfg(debug_assertions)]
fn obey(file: &std::path::Path, place: &str) {
    let word = || std::fs::read_to_string(file).unwrap_or_default();
    // Without the file, the process passes this place after a restart. If the test removes it first, the process lives.
    if word() == place && std::fs::remove_file(file).is_ok() {
        die(place);
    }
    let hold = format!("hold {place}");
    if word() == hold {
        // This file tells the test that the process has arrived.
        let _ = std::fs::write(file.with_extension("held"), place);
        // All other tasks continue.
        tokio::task::block_in_place(|| {
            while word() == hold {
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
    }
}

/// Ends the process like a kill.
#[cfg(debug_assertions)]
fn die(place: &str) {
    tracing::error!(place, "the process ends at a failpoint");
    std::process::abort();
}

#[cfg(not(debug_assertions))]
pub(crate) fn failpoint(_: &str) {}
