//! Processes of other servers.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use duet_kit::PATIENCE;
use tokio::time::sleep;

/// A process that stops when this value is dropped.
pub(crate) struct Server {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts the process and writes its output into a file.
    pub(crate) fn start(name: &str, package: &str, mut command: Command, log: PathBuf) -> Result<Server> {
        let file = File::create(&log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        // The arguments contain all settings, so remove those of the environment.
        for (variable, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
            command.env_remove(variable);
        }
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {name}; is the Debian package {package} installed?"))?;
        Ok(Server { name: name.to_owned(), child, log })
    }

    /// Waits until `ready` succeeds.
    pub(crate) async fn until<T>(&mut self, ready: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("{} exited with {status}:\n{}", self.name, self.said());
            }
            match ready().await {
                Ok(ready) => return Ok(ready),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("{} did not become ready:\n{}", self.name, self.said())));
                }
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }
    fn said(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let from = log.len().saturating_sub(2000);
        String::from_utf8_lossy(&log.as_bytes()[from..]).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
