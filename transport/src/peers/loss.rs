//! The recent packet loss of a connection. QUIC counts from the handshake on, and a connection can last for days.

use std::time::Duration;

use tokio::time::Instant;

/// A loss is forgotten after one to two periods.
const PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Packets {
    pub(super) sent: u64,
    pub(super) lost: u64,
}

/// The totals of a connection at the beginning of the last two periods.
#[derive(Debug)]
pub(super) struct RecentLoss {
    earlier: Packets,
    current: Packets,
    current_since: Instant,
}

impl RecentLoss {
    pub(super) fn new(now: Instant) -> RecentLoss {
        RecentLoss { earlier: Packets::default(), current: Packets::default(), current_since: now }
    }

    /// Takes the totals of the connection, and returns their recent part.
    pub(super) fn update(&mut self, totals: Packets, now: Instant) -> Packets {
        if now >= self.current_since + PERIOD {
            *self = RecentLoss { earlier: self.current, current: totals, current_since: now };
        }
        let sent = totals.sent.saturating_sub(self.earlier.sent);
        // A loss is noticed some time after its packet was sent.
        Packets { sent, lost: totals.lost.saturating_sub(self.earlier.lost).min(sent) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_counts_for_one_to_two_periods() {
        let began = Instant::now();
        let mut loss = RecentLoss::new(began);
        assert_eq!(loss.update(Packets { sent: 100, lost: 40 }, began + PERIOD), Packets { sent: 100, lost: 40 });
        assert_eq!(loss.update(Packets { sent: 160, lost: 41 }, began + 2 * PERIOD), Packets { sent: 60, lost: 1 });
    }
}
