//! The libraries of test programs in other languages.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use super::etcd_tools;

/// Installs the libraries that the file `list` in `source` names, unless they are in the cache. Returns their folder.
/// `install` gets `source` and this folder. The inner error says what this machine lacks.
///
/// # Errors
/// If the cache cannot be written.
pub fn libraries(source: &Path, list: &str, install: fn(&Path, &Path) -> Command) -> Result<Result<PathBuf, String>> {
    let target = etcd_tools()?.join(source.file_name().context("a folder without a name")?);
    let (wanted, installed) = (fs::read(source.join(list))?, target.join(".installed"));
    if fs::read(&installed).is_ok_and(|found| found == wanted) {
        return Ok(Ok(target));
    }
    fs::create_dir_all(&target)?;
    match install(source, &target).output() {
        Ok(output) if output.status.success() => {
            fs::write(installed, wanted)?;
            Ok(Ok(target))
        }
        Ok(output) => Ok(Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())),
        Err(error) => Ok(Err(error.to_string())),
    }
}

/// Returns the command for a script of Node.js, with the libraries of the `package-lock.json` beside it.
///
/// # Errors
/// As [`libraries`].
pub fn node_script(script: &Path) -> Result<Result<Command, String>> {
    let folder =
        libraries(script.parent().context("a script without a folder")?, "package-lock.json", |source, target| {
            let mut command = Command::new("sh");
            command.args(["-c", "cp package.json package-lock.json \"$0\" && cd \"$0\" && npm ci --ignore-scripts"]);
            command.arg(target).current_dir(source);
            command
        })?;
    Ok(folder.map(|folder| {
        let mut command = Command::new("node");
        command.env("NODE_PATH", folder.join("node_modules")).arg(script);
        command
    }))
}

/// Finds a program in the folders of `PATH`.
#[must_use]
pub fn installed(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}
