//! The signals that ask a command to stop.

use crate::failure::Failure;

/// SIGINT, SIGTERM and SIGHUP.
pub struct Stop([tokio::signal::unix::Signal; 3]);

impl Stop {
    /// Catches the signals from now on.
    pub fn new() -> Result<Stop, Failure> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Stop([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?]))
    }

    /// Waits for one of the signals.
    pub async fn asked(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
