//! Notifies systemd that the node is ready, reloading, stopping or alive, and passes on a status
//! line.
//!
//! Without `NOTIFY_SOCKET` in the environment, this module does nothing.

use std::{sync::mpsc, time::Duration};

use sd_notify::NotifyState;

/// The time between two requests for more time during a long start.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
/// The additional time in each such request.
const MARGIN: Duration = Duration::from_secs(20);

/// Reports that the node serves, or that a reload is complete.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that a reload has begun. `systemctl reload` waits until [`ready`] is called.
pub fn reloading() {
    // By the time, systemd tells two reloads apart. Without it, `systemctl reload` does not wait.
    if let Ok(now) = NotifyState::monotonic_usec_now() {
        notify(&[NotifyState::Reloading, now]);
    }
}

/// Reports that the node is stopping, and asks for `longest` and a margin.
pub fn stopping(longest: Duration) {
    notify(&[NotifyState::Stopping, extend(longest + MARGIN)]);
}

/// A start that is in progress. While this value exists, systemd gets requests for more time. A
/// node that was killed may have to read a long log, and would have to begin again if systemd ended
/// it.
#[derive(Debug)]
pub struct Starting {
    /// Dropping it ends the thread.
    _alive: Option<mpsc::Sender<()>>,
}

impl Starting {
    /// Begins to ask for more time.
    #[must_use]
    pub fn begin() -> Starting {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Starting { _alive: None };
        }
        let (alive, ended) = mpsc::channel::<()>();
        let ask = move || loop {
            notify(&[
                extend(REQUEST_INTERVAL + MARGIN),
                NotifyState::Status("starting: opening the store and the certificates"),
            ]);
            if ended.recv_timeout(REQUEST_INTERVAL) != Err(mpsc::RecvTimeoutError::Timeout) {
                return;
            }
        };
        // This needs a thread of its own, because opening the store may block the runtime. If there
        // is no thread, the time limit of the unit applies.
        let asked = std::thread::Builder::new().name("starting".into()).spawn(ask);
        Starting { _alive: asked.is_ok().then_some(alive) }
    }
}

fn extend(by: Duration) -> NotifyState<'static> {
    NotifyState::ExtendTimeoutUsec(u32::try_from(by.as_micros()).unwrap_or(u32::MAX))
}

/// Sets the line that `systemctl status` shows.
pub fn status(line: &str) {
    notify(&[NotifyState::Status(line)]);
}

/// Resets systemd's watchdog. Call this only if the node is healthy.
pub fn alive() {
    notify(&[NotifyState::Watchdog]);
}

/// Returns how often the watchdog must be reset: twice in its time limit. `None` without a
/// watchdog.
#[must_use]
pub fn watchdog() -> Option<Duration> {
    sd_notify::watchdog_enabled().map(|period| period / 2)
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "systemd could not be notified");
    }
}
