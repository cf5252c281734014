//! The TTLs that a replica gives while its node does not know the time of the cluster (`specs/clocks.md`).

use duet_proto::{Body, Error, Level, Op, TypedAction, origin, planted_bug, receipt::is_receipt, row};
use duet_store::Standing;

use super::Step;

/// The downtime for which a receipt has room.
const RECEIPT_MARGIN_MS: u64 = 7 * 24 * 3600 * 1000;

/// Refuses a write with a TTL that would have to count from a wall clock that is known to be behind.
pub(super) fn check_ttls(step: &Step<'_>, op: &Op) -> Result<(), Error> {
    let clock = step.cx.clock;
    if step.level() >= Level::TAGGED || !op.has_lifetime() || clock.standing() == Standing::Confirmed {
        return Ok(());
    }
    if clock.now_ms() <= clock.wall_ms().saturating_add(clock.reach_ms()) {
        return Ok(());
    }
    let why = "its clock is behind the time on its disk, and no other node can tell it the time, so the value would \
               expire early; set its clock, or finish the upgrade to feature level 5";
    Err(Error::Unavailable { node: origin::node(step.state.config.node), why: why.into() })
}

/// Makes a body [provisional](super::provisional) if the replica gives it a TTL by an unconfirmed time.
pub(super) fn mark(step: &Step<'_>, key: &[u8], body: Body) -> Body {
    let clock = step.cx.clock;
    let Some(deadline_ms) = body.deadline().filter(|_| clock.standing() != Standing::Confirmed) else { return body };
    // The note of a removal repeats an earlier TTL.
    if is_receipt(key) || row::is_life(key) && row::Life::of(Some(&body)).removed.is_some() {
        return body;
    }
    planted_bug!(step.state.config, LaggingDeadlines, return body);
    if step.level() >= Level::TAGGED {
        return body.provisional();
    }
    // Earlier builds cannot read provisional values. They give TTLs by the wall clock.
    body.ending_at(key, deadline_ms.saturating_add(clock.wall_ms().saturating_sub(clock.now_ms())))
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
