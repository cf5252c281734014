//! The plan of a request: the epoch for which it is meant, and the number of a write in that epoch.

use bytes::Bytes;
use duet_proto::{
    Action, Consistency, DataRequest, Epoch, Freshness, Mode, NamespaceId, Op, SessionId, TypedAction, WriteId,
};

use crate::{state::SharedNamespace, unsettled::ANY_KEY};

/// The epoch for which a request is meant, and the number of a write in that epoch.
#[derive(Debug)]
pub(crate) struct RequestPlan<'a> {
    pub(crate) namespace: &'a SharedNamespace,
    /// The session whose numbers the request may use.
    session: Option<SessionId>,
    /// Whether the request takes part in the session's guarantees.
    pub(crate) in_session: bool,
    /// The namespace that had the name when the plan was made.
    pub(crate) id: NamespaceId,
    number: Option<SequenceGuard<'a>>,
    /// Whether the caller has numbered the write. The plan then never changes.
    pub(crate) is_fixed: bool,
}

/// The number of a write. Dropping it tells the session that the write has ended.
#[derive(Debug)]
struct SequenceGuard<'a>(&'a SharedNamespace, WriteId);

impl Drop for SequenceGuard<'_> {
    fn drop(&mut self) {
        self.0.with(|state| state.sequences.end(self.1.sequence));
    }
}

impl<'a> RequestPlan<'a> {
    /// Plans an operation for the latest epoch that the client knows.
    pub(crate) fn new(
        namespace: &'a SharedNamespace,
        session: Option<SessionId>,
        in_session: bool,
        request: &mut DataRequest,
    ) -> RequestPlan<'a> {
        let mut plan =
            RequestPlan { namespace, session, in_session, id: NamespaceId::default(), number: None, is_fixed: false };
        plan.renew(request);
        plan
    }

    /// Plans a write for the epoch of a number.
    pub(crate) fn numbered(
        namespace: &'a SharedNamespace,
        number: WriteId,
        request: &mut DataRequest,
    ) -> RequestPlan<'a> {
        let plan = RequestPlan::new(namespace, None, true, request);
        request.epoch = number.epoch;
        request.attempt = Some(number);
        RequestPlan { is_fixed: true, ..plan }
    }

    /// Plans the request as if for the first time.
    pub(crate) fn renew(&mut self, request: &mut DataRequest) {
        if self.is_fixed {
            self.id = self.namespace.with(|state| state.id);
            return;
        }
        let numbered = self.session.filter(|_| request.op.is_write());
        let number = self.namespace.with(|state| {
            self.id = state.id;
            request.epoch = state.epoch;
            if self.in_session {
                request.tokens = state.seen.show();
                request.options.session_uses_types = state.seen.uses_types();
                request.options.can_rewind = !request.tokens.is_empty();
            }
            numbered.filter(|_| state.mode == Some(Mode::Strong)).map(|session| state.number_write(session))
        });
        request.attempt = number;
        // This drops the old guard, which takes the lock that was held until here.
        self.number = number.map(|number| SequenceGuard(self.namespace, number));
    }

    /// Plans a request again that was refused because the client knew only an old position. A write
    /// keeps its number if it still needs one.
    pub(crate) fn renew_position(&mut self, request: &mut DataRequest) {
        let position = self.namespace.with(|state| {
            (state.mode == Some(Mode::Strong) && state.id == self.id).then_some((state.epoch, state.position))
        });
        match (position, &mut request.attempt) {
            (Some((epoch, position)), Some(number)) => {
                number.epoch = epoch.max(Epoch::FIRST);
                number.seen = position;
                request.epoch = epoch;
            }
            _ => self.renew(request),
        }
    }

    pub(crate) fn prefers_leader(&self, request: &DataRequest) -> bool {
        let linearizable = match request.options.freshness {
            Freshness::Default => request.consistency == Consistency::Linearizable,
            Freshness::Within(_) => false,
            _ => true,
        };
        let strong = self.namespace.with(|state| state.mode == Some(Mode::Strong));
        strong && (request.op.is_write() || linearizable)
    }

    /// Returns whether the name now belongs to another namespace.
    pub(crate) fn is_replaced(&self) -> bool {
        self.namespace.with(|state| state.id) != self.id
    }
}

/// Returns the keys that an unconditional write changes. No abandoned write may change them afterwards.
pub(crate) fn written_keys(op: &Op) -> Vec<Bytes> {
    keys_of(op, TypedAction::is_write)
}

/// Returns those of them in which it could undo a later write. An addition cannot.
pub(crate) fn replaced_keys(op: &Op) -> Vec<Bytes> {
    use TypedAction::{Clear, Expire, Put, Remove};
    keys_of(op, |action| matches!(action, Put(..) | Remove(_) | Clear { .. } | Expire { renew: true, .. }))
}

fn keys_of(op: &Op, counts: fn(&TypedAction) -> bool) -> Vec<Bytes> {
    let key = |action: &Action| match action {
        Action::Put { key, .. } | Action::Update { key, .. } => Some(key.clone()),
        Action::Delete { range, .. } => Some(range.only_key().cloned().unwrap_or(ANY_KEY)),
        Action::Typed(action) if counts(action) => Some(action.key().clone()),
        _ => None,
    };
    match op {
        Op::Write { mutation } => vec![mutation.key.clone()],
        Op::Batch { actions } if !op.is_conditional() => actions.iter().filter_map(key).collect(),
        _ => Vec::new(),
    }
}
