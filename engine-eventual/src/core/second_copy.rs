//! The decision whether a second member answers, for the writes that have `auto` copies (rule 15).
//!
//! ```text
//!              writes wait, and no member makes progress for 1.5 s
//!   together ──────────────────────────────────────────────────────► alone: writes wait only for this disk
//!            ◄──────────────────────────────────────────────────────
//!              a member reports that it has nearly all writes
//! ```
//!
//! Progress is an acknowledgement, or a request for missing records. So a slow member slows the writers down. Only a member
//! that is silent, or that takes no writes, is given up.

use duet_proto::{Hlc, planted_bug};

use super::Step;

/// The time without progress after which the replica writes alone.
const PATIENCE_MS: u64 = 1500;
/// One step adds at most this much to that time. A pause of this node says nothing about the other members.
const STEP_MS: u64 = 250;
/// A member that returns may lack the writes of this time. With a larger backlog, the writers would wait until they time out.
const NEAR_MS: u64 = 1000;

/// The replica's knowledge of the members that could give a second copy.
#[derive(Debug, Default)]
pub(super) struct SecondCopy {
    is_alone: bool,
    /// The last own write that another member has.
    held: Hlc,
    /// The time for which writes have waited without progress.
    stalled_ms: u64,
    /// The time of the last step, if writes waited after it.
    waited_at_ms: Option<u64>,
}

impl SecondCopy {
    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Notes that a member fetches missing records from this replica.
    pub(super) fn note_progress(&mut self) {
        self.stalled_ms = 0;
    }

    /// Decides again, at the end of a step. `written` is the time of the last own write, and `is_awaited` says that writes wait.
    pub(super) fn update(&mut self, step: &Step<'_>, written: Hlc, is_awaited: bool) {
        let state = &*step.state;
        let me = state.config.node;
        let now_ms = step.cx.now_ms;
        let others = || state.meta.members.nodes.iter().filter(|node| **node != me);
        let peers = others().filter_map(|node| state.peers.get(node));
        let held = peers.map(|peer| peer.frontier.get(me).min(written)).max().unwrap_or_default();

        let waited_at_ms = std::mem::replace(&mut self.waited_at_ms, is_awaited.then_some(now_ms));
        self.stalled_ms = waited_at_ms.map_or(0, |at_ms| self.stalled_ms + (now_ms - at_ms).min(STEP_MS));
        if held > self.held {
            self.held = held;
            self.stalled_ms = 0;
            planted_bug!(state.config, StaysAlone, return);
            self.is_alone &= held.millis() + NEAR_MS < written.millis();
        }

        // An acknowledgement from a distant member takes a round trip, which is a tenth of the margin.
        let margin_ms = others().map(|node| state.config.margin_ms(*node) / 10).max();
        self.is_alone |= margin_ms.is_some_and(|margin_ms| self.stalled_ms >= PATIENCE_MS + margin_ms);
    }
}
