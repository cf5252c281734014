//! Stops a program together with the processes that it has started.

use anyhow::{Result, bail};
use tokio::signal::unix::{SignalKind, signal};

/// Runs some work until it is done or this process gets SIGINT or SIGTERM. A signal drops the work,
/// which ends the processes that it has started.
///
/// # Errors
/// Those of the work, or that a signal has stopped it.
pub async fn unless_stopped<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}
