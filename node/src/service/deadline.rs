//! The time of one call.

use duet_proto::{Error, Request, readable::span};
use tokio::time::{Duration, Instant};

use super::hold;

/// The engines answer by a request's deadline. If one does not, the node answers this much later, so that a fault
/// behind the router leaves no client waiting.
pub(super) const GRACE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub(super) at: Instant,
    pub(super) timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Deadline {
        Deadline { at: Instant::now() + timeout, timeout }
    }

    pub(super) fn began(self) -> Instant {
        self.at - self.timeout
    }

    /// Returns the time at which the service stops waiting for the answer to a request.
    pub(super) fn end(self, request: &Request) -> Instant {
        self.at + GRACE + hold(request).unwrap_or_default()
    }
}

/// Returns the error for a request that has no answer at its end.
pub(super) fn late(request: &Request, deadline: Deadline) -> Error {
    let after_ms = deadline.timeout.as_millis() as u64;
    match request.is_write() {
        true => Error::OutcomeUnknown { why: format!("no confirmation within {}", span(after_ms)) },
        false => Error::TimedOut { after_ms, why: "the namespace did not answer".into() },
    }
}
