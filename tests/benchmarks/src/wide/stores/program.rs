//! Runs the programs of clients.

use std::{
    ffi::OsStr,
    process::{self, Stdio},
};

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

/// A program with its first arguments and its environment.
pub(super) struct Program(pub(super) process::Command);

impl Program {
    /// Runs the program with further arguments, and returns its output.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String> {
        finish(&mut self.command(arguments)).await
    }

    /// Returns the command with further arguments. Its process ends if the measurement is dropped.
    pub(super) fn command(&self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(self.0.get_program());
        command.args(self.0.get_args()).args(arguments);
        command.envs(self.0.get_envs().filter_map(|(name, value)| Some((name, value?))));
        if let Some(folder) = self.0.get_current_dir() {
            command.current_dir(folder);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }
}

/// Runs a command to its end, and returns its output.
pub(super) async fn finish(command: &mut Command) -> Result<String> {
    let program = command.as_std().get_program().to_owned();
    let child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}
