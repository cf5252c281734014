//! The limits for changes of the catalog by the administrators of namespaces. Each change is an entry of the audit log, and the
//! log keeps a fixed number. Without limits, a team could push the entries of all others out of it.

use std::time::Duration;

use duet_proto::audit;
use tokio::time::Instant;

use crate::rate::{Pace, Rate};

/// The limit of one namespace on one node.
pub(crate) const OWN: Pace = Pace { period: Duration::from_secs(1), burst: 2000 };
/// The limit of all namespaces on all nodes together. At this pace, the log reaches back a week.
const SHARED: Pace = Pace { period: Duration::from_secs(10), burst: (audit::KEPT * 3 / 10) as u32 };
/// The changes that a namespace can still make on a node when others have used up the shared limit.
const RESERVED: Pace = Pace { period: Duration::from_secs(600), burst: 20 };

/// The changes of one namespace on this node.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    own: Rate,
    reserved: Rate,
}

impl Changes {
    /// Counts a change, unless it exceeds a limit. `shared` has the changes of all namespaces on this node.
    pub(crate) fn take(&mut self, shared: &mut Rate, nodes: u32, now: Instant) -> bool {
        let nodes = nodes.max(1);
        let share = Pace { period: SHARED.period * nodes, burst: OWN.burst.max(SHARED.burst / nodes) };
        self.own.take(OWN, now) && (shared.take(share, now) || self.reserved.take(RESERVED, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_team_neither_empties_the_log_in_days_nor_stops_other_teams() {
        const NODES: u32 = 3;
        let mut shared = Rate::default();
        let start = Instant::now();
        let (mut loud, mut quiet): ([Changes; 5], Changes) = Default::default();
        let mut entries = 0;
        for second in 0..6 * 86_400 {
            let now = start + Duration::from_secs(second);
            for namespace in &mut loud {
                entries += (0..).take_while(|_| namespace.take(&mut shared, NODES, now)).count() as u64;
            }
            if second % 86_400 == 1 {
                assert!((0..20).all(|_| quiet.take(&mut shared, NODES, now)), "after {second} seconds");
            }
        }
        assert!((10_000..audit::KEPT / u64::from(NODES)).contains(&entries), "{entries} entries of one node");
    }
}
