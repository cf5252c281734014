//! The part of an eventual namespace that a session has seen. The next member that answers must
//! have seen as much.
//!
//! Every answer carries a token: the frontier of its member, joined with the stamps that it
//! returned. The client shows it with its next request. So a read sees at least as much and a write
//! gets a later stamp, whichever member answers: read your writes, monotonic reads, writes follow
//! reads (Terry et al., PDIS 1994).
//!
//! Frontiers of different epochs cannot be compared, so each token belongs to one epoch. A member
//! of a later epoch answers only if the base of its epoch covers the token that it was shown. Its
//! answer replaces that token, and no other one.
//!
//! ```text
//! session                         member in epoch 1     member in epoch 2
//!   | get, shows 1:<a5>                                    | base covers 1:<a5>
//!   | put, shows 1:<a5> -----------> | a9, only on this member, not in the base
//!   |   <- 1:<a9>
//!   |   <- 2:<…>   if it replaced 1:<a9>, the session would forget its put
//! ```
//!
//! So a session can have tokens of several epochs, and each request shows all of them. A member
//! that is shown only the earliest could answer without the session's latest writes.

use std::collections::BTreeMap;

use duet_proto::{Epoch, Hlc, Meta, NodeId, Token};

/// In the text of a session, a token that has seen this node says that the session uses counters, sets or maps. No real node
/// has this id. Users keep such texts, so the form stays.
const TYPES_MARK: NodeId = NodeId(0);

/// One token for each epoch, until an answer of a later epoch covers it.
#[derive(Debug, Default)]
pub(crate) struct SeenTokens(BTreeMap<Epoch, SeenEpoch>);

#[derive(Debug, Default)]
struct SeenEpoch {
    token: Token,
    /// Whether the session has used counters, sets or maps in this epoch.
    uses_types: bool,
}

impl SeenTokens {
    /// Returns the tokens for the next request, in the order of epochs.
    pub(crate) fn show(&self) -> Vec<Token> {
        self.0.values().map(|seen| seen.token.clone()).collect()
    }

    pub(crate) fn uses_types(&self) -> bool {
        self.0.values().any(|seen| seen.uses_types)
    }

    pub(crate) fn note_types(&mut self) {
        self.0.values_mut().for_each(|seen| seen.uses_types = true);
    }

    /// Returns the tokens for another session.
    pub(crate) fn export(&self) -> Vec<Token> {
        let exported = |seen: &SeenEpoch| {
            let mut token = seen.token.clone();
            if seen.uses_types {
                token.seen.insert(0, (TYPES_MARK, Hlc(1)));
            }
            token
        };
        self.0.values().map(exported).collect()
    }

    /// Adds a token that another session has exported.
    pub(crate) fn import(&mut self, token: &Token) {
        let seen = self.join(token);
        seen.uses_types |= seen.token.seen.extract_if(.., |(node, _)| *node == TYPES_MARK).count() > 0;
    }

    /// Learns from the answer to a request that showed `shown`. A strong answer has no token, but it covers the tokens
    /// that were shown, too.
    pub(crate) fn answered(&mut self, shown: &[Token], meta: &Meta) {
        for shown in shown.iter().filter(|shown| shown.epoch < meta.epoch && !meta.keeps_tokens) {
            if self.0.get(&shown.epoch).is_some_and(|held| shown.covers(&held.token)) {
                self.0.remove(&shown.epoch);
            }
        }
        if let Some(token) = &meta.token {
            self.join(token).uses_types |= meta.used_types;
        }
    }

    /// Forgets the writes of the origins in `kept` after their times there.
    pub(crate) fn rewind(&mut self, kept: &Token) {
        let Some(seen) = self.0.get_mut(&kept.epoch) else { return };
        for (origin, time) in &mut seen.token.seen {
            if let Some((_, end)) = kept.seen.iter().find(|(node, _)| node == origin) {
                *time = (*time).min(*end);
            }
        }
    }

    fn join(&mut self, token: &Token) -> &mut SeenEpoch {
        let seen = self.0.entry(token.epoch).or_default();
        seen.token.epoch = token.epoch;
        seen.token.join(token);
        seen
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token(epoch: u32, seen: &[(u32, u64)]) -> Token {
        Token { epoch: Epoch(epoch), seen: seen.iter().map(|&(node, hlc)| (NodeId(node), Hlc(hlc))).collect() }
    }

    /// Learns from an answer of an eventual epoch.
    fn eventual(seen: &mut SeenTokens, shown: &[Token], answer: &Token) {
        seen.answered(shown, &Meta { epoch: answer.epoch, token: Some(answer.clone()), ..Meta::default() });
    }

    fn strong(epoch: u32) -> Meta {
        Meta { epoch: Epoch(epoch), ..Meta::default() }
    }

    #[test]
    fn the_use_of_types_reaches_another_session_but_no_shown_token() {
        let plain = token(1, &[(1, 5)]);
        let mut first = SeenTokens::default();
        first.answered(&[], &Meta { token: Some(plain.clone()), used_types: true, ..Meta::default() });
        assert_eq!(first.export(), [token(1, &[(0, 1), (1, 5)])]);

        let mut second = SeenTokens::default();
        second.import(&first.export()[0]);
        assert!(second.uses_types());
        assert_eq!(second.show(), [plain]);
    }

    fn tokens() -> impl Strategy<Value = Token> {
        prop::collection::btree_map(1u32..5, 0u64..9, 0..4)
            .prop_map(|seen| token(1, &seen.into_iter().collect::<Vec<_>>()))
    }

    proptest! {
        #[test]
        fn tokens_join_as_vectors_do(a in tokens(), b in tokens(), c in tokens()) {
            let joined = |tokens: [&Token; 3]| {
                let mut seen = SeenTokens::default();
                tokens.into_iter().for_each(|token| eventual(&mut seen, &[], token));
                seen.show().remove(0)
            };
            let abc = joined([&a, &b, &c]);
            prop_assert_eq!(&joined([&c, &a, &b]), &abc);
            prop_assert_eq!(&joined([&abc, &b, &abc]), &abc);
            prop_assert!(abc.seen.is_sorted_by_key(|(node, _)| *node));
            prop_assert!([&a, &b, &c].into_iter().all(|token| abc.covers(token)));
        }
    }

    #[test]
    fn a_later_epoch_replaces_the_shown_token() {
        let mut seen = SeenTokens::default();
        assert_eq!(seen.show(), []);
        eventual(&mut seen, &[], &token(1, &[(1, 5)]));
        let shown = seen.show();
        assert_eq!(shown, [token(1, &[(1, 5)])]);
        eventual(&mut seen, &shown, &token(2, &[(2, 1)]));
        assert_eq!(seen.show(), [token(2, &[(2, 1)])]);
    }

    #[test]
    fn a_later_epoch_replaces_no_other_token() {
        let mut seen = SeenTokens::default();
        eventual(&mut seen, &[], &token(1, &[(1, 5)]));
        let shown = seen.show();
        // Meanwhile another request of the session has written in epoch 1.
        eventual(&mut seen, &shown, &token(1, &[(1, 9)]));
        eventual(&mut seen, &shown, &token(2, &[(2, 1)]));
        let both = seen.show();
        assert_eq!(both, [token(1, &[(1, 9)]), token(2, &[(2, 1)])], "no answer covers the first one yet");
        eventual(&mut seen, &both, &token(2, &[(3, 4)]));
        assert_eq!(seen.show(), [token(2, &[(2, 1), (3, 4)])]);
        // Neither a token of another session nor an answer to a request without tokens replaces
        // one.
        let mut seen = SeenTokens::default();
        seen.import(&token(1, &[(1, 5)]));
        seen.import(&token(2, &[(2, 1)]));
        eventual(&mut seen, &[], &token(2, &[(2, 2)]));
        assert_eq!(seen.show(), [token(1, &[(1, 5)]), token(2, &[(2, 2)])]);
    }

    #[test]
    fn a_strong_answer_replaces_the_shown_token_and_adds_none() {
        let mut seen = SeenTokens::default();
        eventual(&mut seen, &[], &token(1, &[(1, 5)]));
        let shown = seen.show();
        seen.answered(&[], &strong(2));
        seen.answered(&shown, &strong(1));
        assert_eq!(seen.show(), shown, "the one was shown no token, the other is of the same epoch");
        // A member that had not heard of the switch took a write in epoch 1: it is a late write.
        eventual(&mut seen, &shown, &token(1, &[(2, 9)]));
        seen.answered(&shown, &strong(2));
        let all = seen.show();
        assert_eq!(all, [token(1, &[(1, 5), (2, 9)])], "the base may lack the late write");
        seen.answered(&all, &strong(2));
        assert_eq!(seen.show(), []);
    }
}
