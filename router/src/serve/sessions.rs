//! The eventual writes that must wait for their session: those that read, and those that remove or retime what their member has seen.
//!
//! A plain delete wins by its stamp, so it need not wait for anything. A delete of a typed value removes only the additions
//! that its member has seen, so it must wait for those of its session. A member that lacks them cannot tell the two cases
//! apart:
//!
//! ```text
//!   add to cart, on node 3 ─► delete cart, on node 1, which has no cart ─► the cart arrives, and stays
//! ```
//!
//! So an answer tells the client when it has used typed values, and its later requests say so. Only their deletes wait,
//! and those of ranges.

use duet_proto::{
    Action, ActionResult, Age, Answer, DataRequest, Freshness, Kind, Listed, Mode, Op, Outcome, Token, TypedAction,
};

/// Returns whether an operation has written or found typed values in an eventual namespace.
pub(super) fn uses_types(op: &Op, answer: &Answer) -> bool {
    let has_found = match &answer.outcome {
        Outcome::Items(page) => !page.items.is_empty(),
        Outcome::Listed(page) if matches!(op, Op::Items(_)) => page.count > 0,
        Outcome::Listed(page) => page.lines.iter().any(|line| matches!(line, Listed::Typed(_))),
        _ => false,
    };
    answer.meta.mode == Mode::Eventual && (has_found || op.typed_actions().next().is_some())
}

/// Returns whether a write has reads that need its freshness and its session. The result of its own change of an element is none.
pub(super) fn reads_beside_writes(request: &DataRequest) -> bool {
    let op = &request.op;
    let is_own_result = |action: &Action| {
        let Action::Typed(TypedAction::Get(read)) = action else { return false };
        request.options.freshness == Freshness::Default
            && op.typed_actions().any(|write| {
                matches!(write, TypedAction::Add(element, _) | TypedAction::AddOnce { element, .. } | TypedAction::Put(element, _) if element == read)
            })
    };
    op.is_write() && op.actions().iter().any(|action| action.is_read() && !is_own_result(action))
}

/// Adds the reads of a batch that has also written to its answer: their age, and their versions for the session.
pub(super) fn add_reads(answer: &mut Answer, age: Age) {
    answer.meta.age = age;
    let (Outcome::Batch(batch), Some(token)) = (&answer.outcome, &mut answer.meta.token) else { return };
    for result in &batch.results {
        let ActionResult::Read { entries, .. } = result else { continue };
        for stamp in entries.iter().map(|entry| entry.stamp).filter(|stamp| stamp.epoch == answer.meta.epoch) {
            token.join(&Token { epoch: stamp.epoch, seen: vec![(stamp.node, stamp.hlc)] });
        }
    }
}

/// Returns whether a request would spare writes of its session that its member has not seen.
pub(super) fn removes_unseen(request: &DataRequest) -> bool {
    let replaces = |action: &Action| match action {
        Action::Typed(TypedAction::Put(element, _)) => element.kind != Kind::Set,
        action => matches!(action, Action::Delete { .. }),
    };
    let deletes_range =
        |action: &Action| matches!(action, Action::Delete { range, .. } if range.only_key().is_none());
    request.op.actions().iter().any(deletes_range)
        || request.op.changes_only_ttl()
        || request.op.typed_actions().any(TypedAction::removes)
        || request.options.session_uses_types && request.op.as_batch().iter().any(replaces)
}
