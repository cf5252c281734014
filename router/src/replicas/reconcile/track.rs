//! The history of a namespace as this node has seen it: since when the epoch and the switch are in
//! their current state.

use std::time::Duration;

use duet_proto::{Epoch, NamespaceId};
use tokio::time::Instant;

use super::EngineError;
use crate::catalog::{NamespaceRecord, NamespaceState};

/// The longest pause between two campaigns.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(100);
/// The pause after the first campaign, which doubles each time. The first one may fail because the
/// other members have no replica yet.
const FIRST_CAMPAIGN_PAUSE: Duration = Duration::from_millis(10);

/// The effect of a switch on writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writes {
    /// There is no switch.
    Normal,
    /// A switch gathers the members and does not stop writes.
    Gathering,
    Stopped,
}

/// Not durable: after a restart, all waits begin again.
#[derive(Debug, Default)]
pub(super) struct Track {
    /// The current epoch, and when this node saw it first.
    epoch: Option<(Epoch, Instant)>,
    /// The same for the current attempt to switch.
    attempt: Option<((u64, Writes), Instant)>,
    last_campaign: Option<Instant>,
    campaigns: u32,
    errors: u32,
}

impl Track {
    /// The catalog has changed.
    pub(super) fn renew(&mut self) {
        self.campaigns = 0;
        self.errors = 0;
    }

    /// Records the state of an entry.
    pub(super) fn see(&mut self, record: &NamespaceRecord) {
        let now = Instant::now();
        if self.epoch.is_none_or(|(epoch, _)| epoch != record.epoch) {
            self.epoch = Some((record.epoch, now));
            self.last_campaign = None;
            self.campaigns = 0;
        }
        let writes = match &record.state {
            _ if record.fence().is_some() => Writes::Stopped,
            NamespaceState::Switching(_) => Writes::Gathering,
            _ => Writes::Normal,
        };
        let attempt = (record.fence_generation, writes);
        if self.attempt.is_none_or(|(seen, _)| seen != attempt) {
            self.attempt = Some((attempt, now));
        }
    }

    /// Returns how long this node has seen the current epoch.
    pub(super) fn in_epoch(&self) -> Duration {
        self.epoch.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Returns how long this node has seen the current attempt stop writes, or the gathering before
    /// it.
    pub(super) fn in_attempt(&self) -> Duration {
        self.attempt.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Returns how often this node has campaigned since the entry changed.
    pub(super) fn campaigns(&self) -> u32 {
        self.campaigns
    }

    /// Returns whether this node may campaign now, and counts that as a campaign.
    pub(super) fn may_campaign(&mut self) -> bool {
        let pause = CAMPAIGN_PAUSE.min(FIRST_CAMPAIGN_PAUSE * (1 << self.campaigns.saturating_sub(1).min(7)));
        if self.last_campaign.is_some_and(|at| at.elapsed() < pause) {
            return false;
        }
        self.last_campaign = Some(Instant::now());
        self.campaigns += 1;
        true
    }

    /// Logs why a replica does not match the catalog. Repeated errors, and those that an operator
    /// must see, get a higher level.
    pub(super) fn log_error(&mut self, id: NamespaceId, error: &EngineError) {
        self.errors = self.errors.saturating_add(1);
        if matches!(error, EngineError::NotTheBase { .. } | EngineError::LastCopy(_)) && self.errors == 1 {
            tracing::error!(namespace = %id, %error, "a replica cannot be brought to the state in the catalog");
        } else if self.errors == 50 {
            tracing::warn!(namespace = %id, %error, "a replica is not in the state of the catalog yet; trying again");
        } else {
            tracing::debug!(
                namespace = %id, %error,
                "a replica is not in the state of the catalog yet; trying again"
            );
        }
    }
}
