//! Duet's own programs, which tests start.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

/// Returns the root of the repository.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the path of `duet` or `duetd` as users get them. They are in the folder `DUET_BIN_DIR`, or where
/// `make test-programs` puts them.
///
/// # Errors
/// If it does not exist.
pub fn binary(name: &str) -> Result<PathBuf> {
    match env::var_os("DUET_BIN_DIR") {
        Some(folder) => built(Path::new(&folder).join(name)),
        None => test_binary(&format!("plain/{name}")),
    }
}

/// Returns the path of a program that was built together with the tests. That `duetd` has failpoints.
///
/// # Errors
/// If it does not exist.
pub fn test_binary(name: &str) -> Result<PathBuf> {
    let own = env::current_exe()?;
    let folder = own.ancestors().skip(1).find(|folder| !folder.ends_with("deps") && !folder.ends_with("examples"));
    built(folder.context("the path of this test has no folder")?.join(name))
}

fn built(path: PathBuf) -> Result<PathBuf> {
    ensure!(path.exists(), "{} does not exist: run make test-programs", path.display());
    Ok(path)
}
