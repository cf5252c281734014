//! The mark by which a session token says that its session uses typed values.
//!
//! A plain delete wins by its stamp, so it need not wait for anything. A delete of a typed value removes only the additions
//! that its member has seen, so it must wait for those of its session. A member that lacks them cannot tell the two cases
//! apart:
//!
//! ```text
//!   add to cart, on node 3 ─► delete cart, on node 1, which has no cart ─► the cart arrives, and stays
//! ```
//!
//! So answers about typed values mark the token, and only the deletes of a marked session wait. The mark is a time of a
//! node that cannot exist. Clients of every release therefore keep it.

use duet_proto::{Action, Answer, Change, DataRequest, Hlc, Kind, NodeId, Op, Outcome, Token, TypedAction};

/// The node that stands for the mark.
pub(super) const TYPES: NodeId = NodeId(0);

/// Marks the token of an answer if the operation has written or found typed values.
pub(super) fn note_types(op: &Op, answer: &mut Answer) {
    let Some(token) = answer.meta.token.as_mut() else { return };
    let has_found = matches!(&answer.outcome, Outcome::Items(page) if !page.items.is_empty());
    if (has_found || op.typed_actions().next().is_some()) && !is_marked(token) {
        token.seen.insert(0, (TYPES, Hlc(1)));
    }
}

/// Removes the mark, which the engine would take for a write that it lacks.
pub(super) fn remove_mark(token: &mut Token) {
    token.seen.retain(|(node, _)| *node != TYPES);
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
    request.op.typed_actions().any(TypedAction::removes) || may_remove && request.tokens.iter().any(is_marked)
}

fn is_marked(token: &Token) -> bool {
    token.seen.first().is_some_and(|(node, _)| *node == TYPES)
}
