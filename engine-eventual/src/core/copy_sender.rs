//! A member that is far behind leaves a first copy to a current one (rule 3).
//!
//! Its copy would be as far behind as the member itself. Each session beside that copy would also bring all records beyond the member's
//! frontier again, and keep the member from catching up.

use duet_proto::{NodeId, planted_bug};

use super::Step;
use crate::Frontier;

/// A member is far behind once it has lacked the writes of another one for so many stall limits.
const FAR_BEHIND: u64 = 4;
/// A member declines only once in so many stall limits, because the new member may reach no other one.
const DECLINES_EVERY: u64 = 60;

/// Returns whether this replica refuses the request of a new member for a part of its copy.
pub(super) fn declines(step: &mut Step<'_>, receiver: NodeId, target: Option<&Frontier>) -> bool {
    planted_bug!(step.state.config, CopyFromLaggard, return false);
    if !knows_better_sender(step, target) {
        return false;
    }

    let now_ms = step.cx.now_ms;
    let pause_ms = DECLINES_EVERY * step.state.config.stall_ms_for(receiver);
    let peer = step.state.peers.entry(receiver).or_default();
    if peer.declined_copy_ms.is_some_and(|at_ms| now_ms < at_ms + pause_ms) {
        return false;
    }
    peer.declined_copy_ms = Some(now_ms);
    true
}

/// Returns whether this replica is far behind a member that is reachable, is not catching up itself, and can keep the copy's target.
fn knows_better_sender(step: &Step<'_>, target: Option<&Frontier>) -> bool {
    let now_ms = step.cx.now_ms;
    let config = &step.state.config;
    step.state.peers.iter().any(|(node, peer)| {
        let Some((since_ms, lacking)) = &peer.lacking else { return false };
        let Some(report) = peer.recent_report(config, now_ms) else { return false };
        let is_far_ahead = now_ms >= since_ms + FAR_BEHIND * config.stall_ms_for(*node)
            && !step.state.synced.frontier.covers(lacking);
        let keeps_target = target.is_none_or(|target| report.frontier.covers(target));
        is_far_ahead && report.clean && keeps_target
    })
}
