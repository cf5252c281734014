//! Sessions that use typed values.
//!
//! A plain delete wins by its stamp, so it need not wait for anything. A delete of a typed value removes only the additions
//! that its member has seen, so it must wait for those of its session. A member that lacks them cannot tell the two cases
//! apart:
//!
//! ```text
//!   add to cart, on node 3 ─► delete cart, on node 1, which has no cart ─► the cart arrives, and stays
//! ```
//!
//! So an answer tells the client when it has used typed values, and its later requests say so. Only their deletes wait.

use duet_proto::{Action, Answer, Change, DataRequest, Kind, Mode, Op, Outcome, TypedAction};

/// Returns whether an operation has written or found typed values in an eventual namespace.
pub(super) fn uses_types(op: &Op, answer: &Answer) -> bool {
    let has_found = matches!(&answer.outcome, Outcome::Items(page) if !page.items.is_empty());
    answer.meta.mode == Mode::Eventual && (has_found || op.typed_actions().next().is_some())
}

/// Returns whether a request may remove or replace elements that its session has seen.
pub(super) fn removes_elements(request: &DataRequest) -> bool {
    let replaces = |action: &Action| match action {
        Action::Typed(TypedAction::Put(element, _)) => element.kind != Kind::Set,
        action => matches!(action, Action::Delete { .. }),
    };
    let may_remove = match &request.op {
        Op::Write { mutation } => mutation.change == Change::Delete,
        op => op.actions().iter().any(replaces),
    };
    request.op.typed_actions().any(TypedAction::removes) || may_remove && request.options.session_uses_types
}
