//! The TTLs that a replica gives while its node does not know the time of the cluster (`specs/clocks.md`).

use duet_proto::{Body, TypedAction, planted_bug, receipt::is_receipt, row};
use duet_store::Standing;

use super::Step;

/// The downtime for which a receipt has room.
const RECEIPT_MARGIN_MS: u64 = 7 * 24 * 3600 * 1000;

/// Makes a body [provisional](super::provisional) if the replica gives it a TTL by an unconfirmed time.
pub(super) fn mark(step: &Step<'_>, key: &[u8], body: Body) -> Body {
    let clock = step.cx.clock;
    if body.deadline().is_none() || clock.standing() == Standing::Confirmed {
        return body;
    }
    // The note of a removal repeats an earlier TTL.
    if is_receipt(key) || row::is_life(key) && row::Life::of(Some(&body)).removed.is_some() {
        return body;
    }
    planted_bug!(step.state.config, LaggingDeadlines, return body);
    body.provisional()
}

/// Gives the receipt of an addition a margin while the time is unconfirmed. It is small, so a late end costs less than a settlement.
pub(super) fn with_margin(step: &Step<'_>, mut action: TypedAction) -> TypedAction {
    if let TypedAction::AddOnce { keep_ms, .. } = &mut action
        && step.cx.clock.standing() != Standing::Confirmed
    {
        *keep_ms = keep_ms.saturating_add(RECEIPT_MARGIN_MS);
    }
    action
}
