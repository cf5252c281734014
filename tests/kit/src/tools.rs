//! The programs of others that tests start, and the libraries of tests in other languages.

use std::{
    env, fs, iter,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::root;

/// Finds a program among the [`tools`] or in the folders of `PATH`.
///
/// # Errors
/// If it is not installed.
pub fn installed(name: &str) -> Result<PathBuf> {
    let folders: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    iter::once(tools()?.join("bin"))
        .chain(folders)
        .map(|folder| folder.join(name))
        .find(|program| program.is_file())
        .with_context(|| format!("{name} is missing: run sh tools/deps all"))
}

/// Returns the folder in which the tools and libraries of tests are cached.
///
/// # Errors
/// If there is no home directory.
pub fn tools() -> Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|folder| !folder.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache"))).context("no home directory")?;
    Ok(cache.join("duet/tools"))
}

/// Compiles a program that `tools/go-programs` lists, unless it is up to date. Returns its path.
///
/// # Errors
/// If Go is not installed, or the program does not compile.
pub fn go_program(name: &str) -> Result<PathBuf> {
    succeed(Command::new("sh").arg(root().join("tools/go-programs")).arg(name))?;
    Ok(tools()?.join("go/bin").join(name))
}

/// Installs the libraries that the file `list` in `source` names, unless they are in the cache. Returns their folder.
/// `install` gets `source` and this folder.
///
/// # Errors
/// If they cannot be installed.
pub fn libraries(source: &Path, list: &str, install: fn(&Path, &Path) -> Command) -> Result<PathBuf> {
    let target = tools()?.join("libraries").join(source.file_name().context("a folder without a name")?);
    fs::create_dir_all(&target)?;
    // Another test may be installing them.
    let lock = fs::File::create(target.with_extension("lock"))?;
    lock.lock()?;
    let wanted = fs::read(source.join(list))?;
    let installed = target.join(".installed");
    if !fs::read(&installed).is_ok_and(|found| found == wanted) {
        succeed(&mut install(source, &target))?;
        fs::write(installed, wanted)?;
    }
    Ok(target)
}

/// Returns the command for a script of Node.js, with the libraries of the `package-lock.json` beside it.
///
/// # Errors
/// As [`libraries`].
pub fn node_script(script: &Path) -> Result<Command> {
    let source = script.parent().context("a script without a folder")?;
    let folder = libraries(source, "package-lock.json", |source, target| {
        let mut command = Command::new("sh");
        let script = "cp package.json package-lock.json \"$0\" && cd \"$0\" && \"$1\" npm ci --ignore-scripts";
        command.args(["-c", script]);
        command.arg(target).arg(root().join("tools/cached")).current_dir(source);
        command
    })?;
    let mut command = Command::new("node");
    command.env("NODE_PATH", folder.join("node_modules")).arg(script);
    Ok(command)
}

fn succeed(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}
