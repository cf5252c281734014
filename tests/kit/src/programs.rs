//! Duet's own programs, which tests start.

use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

/// Returns the root of the repository.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the path of `duet` or `duetd`. `DUET_BIN_DIR` can name the folder of another build.
///
/// # Errors
/// If it does not exist, and cannot be built.
pub fn binary(name: &str) -> Result<PathBuf> {
    match env::var_os("DUET_BIN_DIR") {
        Some(folder) => existing(Path::new(&folder).join(name)),
        None => test_binary(name),
    }
}

/// Returns the path of a program of the same build as this test, such as `duetd` or `examples/first`.
///
/// # Errors
/// If it does not exist, and cannot be built.
pub fn test_binary(name: &str) -> Result<PathBuf> {
    let own = env::current_exe()?;
    // A test is in `build/PACKAGE/HASH/out` below the folder of the programs.
    let levels = match own.parent().and_then(Path::file_name) {
        Some(name) if name == "out" => 5,
        Some(name) if name == "examples" => 2,
        _ => 1,
    };
    let folder = own.ancestors().nth(levels);
    let folder = folder.context("the path of this test has no folder")?;
    // nextest starts a process for each test. They would all wait for Cargo's lock, so `make` builds the programs before.
    if env::var_os("CARGO").is_some() && env::var_os("NEXTEST").is_none() {
        build(name, folder)?;
    }
    existing(folder.join(name))
}

/// Brings a program up to date, once. `cargo test` does not build the programs of other packages.
fn build(name: &str, folder: &Path) -> Result<()> {
    static BUILT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut built = BUILT.lock();
    if built.contains(name) {
        return Ok(());
    }
    let mut cargo = Command::new(env!("CARGO"));
    // This is the selection of `make build`. `duet` starts the `duetd` beside it.
    cargo.args(["build", "--workspace", "--no-default-features"]);
    cargo.args(["--bin", "duet", "--bin", "duetd", "--example", "first"]);
    cargo.args(name.strip_prefix("examples/").map_or(["--bin", name], |example| ["--example", example]));
    cargo.arg("--target-dir").arg(folder.parent().context("no target folder")?);
    if let Some(profile) = folder.file_name().filter(|profile| *profile != "debug") {
        cargo.arg("--profile").arg(profile);
    }
    // Cargo has set these for the test. Build scripts that watch them would run again.
    for (variable, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(variable);
        }
    }
    let output = cargo.current_dir(root()).output().context("starting cargo")?;
    ensure!(output.status.success(), "building {name}: {}", String::from_utf8_lossy(&output.stderr));
    built.insert(name.into());
    Ok(())
}

fn existing(path: PathBuf) -> Result<PathBuf> {
    ensure!(path.exists(), "{} does not exist: run make test-programs", path.display());
    Ok(path)
}
