//! The ends that wait because a peer is about to [prolong](super::prolong) values.
//!
//! A value can reach other members before its later end does. If these know the time of the cluster, the value would vanish there,
//! and return a moment later. So each message says for how long its receiver should end no value:
//!
//! ```text
//!   node 2   puts k without the time ── learns the time, and prolongs k ── node 3 has confirmed that
//!   says     3 s, 3 s, 3 s, …           3 s, 3 s, …                        0
//!   node 3   gets k                     learns the time, and keeps k       ends values again
//! ```
//!
//! A member passes the request on, because it may send k to a third one. It halves the time, so that no request circles for ever.

use duet_proto::{Hlc, Level, planted_bug};

use super::{Step, peers::Peer};

/// A request holds for this time. Its sender reports more often.
const REQUEST_MS: u64 = 3000;
/// The longest wait for peers that lack prolonged values. One of them may be in the middle of a long copy.
const DELIVERY_MS: u64 = 30_000;

/// The last values that this replica has prolonged, until its peers have them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Undelivered {
    stamp: Hlc,
    written_ms: u64,
}

/// Notes that this step has prolonged values.
pub(super) fn note_prolonged(step: &mut Step<'_>) {
    let stamp = step.state.meta.frontier.get(step.state.config.node);
    step.state.undelivered = Some(Undelivered { stamp, written_ms: step.cx.now_ms });
}

/// Ends the replica's request when the peers within reach have all prolonged values. Returns whether it has ended now.
pub(super) fn note_delivery(step: &mut Step<'_>) -> bool {
    let Some(Undelivered { stamp, written_ms }) = step.state.undelivered else { return false };
    let now_ms = step.cx.now_ms;
    let lacks =
        |peer: &Peer| now_ms < peer.heard_ms + REQUEST_MS && peer.frontier.get(step.state.config.node) < stamp;
    let has_ended = written_ms + DELIVERY_MS <= now_ms || !step.state.peers.values().any(lacks);
    if has_ended {
        step.state.undelivered = None;
    }
    has_ended
}

/// Returns whether this replica asks its peers to wait for values of its own.
pub(super) fn asks(step: &Step<'_>) -> bool {
    step.state.has_unconfirmed == Some(true) || step.state.undelivered.is_some()
}

/// Returns the request that a message carries, in milliseconds.
pub(super) fn request_ms(step: &Step<'_>) -> u64 {
    let time_ms = if asks(step) { REQUEST_MS } else { remaining_ms(step) / 2 };
    if time_ms > 0 && step.level() >= Level::TAGGED { time_ms } else { 0 }
}

/// Notes the request in a message of a peer. It replaces the peer's earlier one.
pub(super) fn note_request(peer: &mut Peer, request_ms: u64, now_ms: u64) {
    peer.postponed_until_ms = now_ms + request_ms.min(REQUEST_MS);
}

/// Returns whether a peer has asked this replica to wait.
pub(super) fn is_asked(step: &Step<'_>) -> bool {
    planted_bug!(step.state.config, EndsBeforeProlonged, return false);
    remaining_ms(step) > 0
}

fn remaining_ms(step: &Step<'_>) -> u64 {
    let until_ms = step.state.peers.values().map(|peer| peer.postponed_until_ms).max();
    until_ms.unwrap_or(0).saturating_sub(step.cx.now_ms)
}
