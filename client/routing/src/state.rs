//! The state that a client keeps of each namespace: its leader and members, the latest epoch and
//! position that the session has seen, and the session's own writes.

use std::{collections::BTreeSet, sync::Arc};

use duet_proto::{
    Epoch, Hlc, Meta, Mode, NamespaceId, NamespaceInfo, NamespaceName, NodeId, SessionId, Token, WriteId,
};
use parking_lot::Mutex;

use crate::{
    Options, overtaking::AbandonedWrites, room::NamespaceRoom, seen::SeenTokens, token::SessionToken,
    unsettled::UnsettledWrites,
};

/// The state of a namespace, shared by all handles of it.
#[derive(Debug)]
pub(crate) struct SharedNamespace {
    pub(crate) name: NamespaceName,
    pub(crate) room: Arc<NamespaceRoom>,
    state: Arc<Mutex<NamespaceState>>,
    /// The session of a handle that does not use the client's.
    separate: Option<Mutex<SeparateSession>>,
}

/// The parts of a [`NamespaceState`] that belong to one session. Members, epochs and the numbers of writes stay shared.
#[derive(Debug, Default)]
struct SeparateSession {
    id: NamespaceId,
    seen: SeenTokens,
    unsettled: UnsettledWrites,
    resumed: Vec<SessionToken>,
}

impl SeparateSession {
    fn exchange(&mut self, state: &mut NamespaceState) {
        std::mem::swap(&mut self.seen, &mut state.seen);
        std::mem::swap(&mut self.unsettled, &mut state.unsettled);
        std::mem::swap(&mut self.resumed, &mut state.resumed);
    }
}

impl SharedNamespace {
    pub(crate) fn new(name: NamespaceName, options: &Options) -> SharedNamespace {
        SharedNamespace { name, room: NamespaceRoom::new(options).into(), state: Arc::default(), separate: None }
    }

    /// Returns the same namespace with a separate session, which continues some tokens.
    pub(crate) fn separate(&self, tokens: &[SessionToken]) -> SharedNamespace {
        // Tokens with a lower id belong to deleted namespaces, and those without one to none.
        let id = tokens.iter().map(|token| token.namespace).max().unwrap_or_default();
        let mut session = SeparateSession { id, ..SeparateSession::default() };
        for token in tokens.iter().filter(|token| token.namespace == id && id != NamespaceId::default()) {
            token.tokens.iter().for_each(|token| session.seen.import(token));
            session.unsettled.inherit(token.unsettled);
            session.unsettled.unseen.inherit(&token.unseen);
        }
        SharedNamespace {
            name: self.name.clone(),
            room: self.room.clone(),
            state: self.state.clone(),
            separate: Some(session.into()),
        }
    }

    pub(crate) fn is_separate(&self) -> bool {
        self.separate.is_some()
    }

    /// Returns whether no handle uses this state, and it holds nothing but the name.
    pub(crate) fn is_unused(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1
            && Arc::strong_count(&self.state) == 1
            && self.with(|state| {
                state.id == NamespaceId::default() && state.sequences.last == 0 && state.seen.show().is_empty()
            })
    }

    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut NamespaceState) -> T) -> T {
        let mut state = self.state.lock();
        let mut separate = self.separate.as_ref().map(Mutex::lock);
        if let Some(session) = &mut separate {
            if state.id > session.id {
                if session.id != NamespaceId::default() {
                    // The session belongs to a deleted namespace.
                    session.seen = SeenTokens::default();
                }
                session.id = state.id;
            }
            session.exchange(&mut state);
            state.sort_out_resumed();
        }
        let result = f(&mut state);
        separate.iter_mut().for_each(|session| session.exchange(&mut state));
        result
    }
}

/// The numbers of a session's writes to one namespace.
///
/// Invariants: each number is used once; `answered_below` never passes a write that still waits.
#[derive(Debug, Default)]
pub(crate) struct SequenceWindow {
    pub(crate) last: u64,
    waiting: BTreeSet<u64>,
    pub(crate) abandoned: AbandonedWrites,
}

impl SequenceWindow {
    /// Returns the next number, from 1 on. Its write waits from now on.
    pub(crate) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last);
        self.last
    }

    /// Ends the write with this number: its caller has the result, or has left.
    pub(crate) fn end(&mut self, sequence: u64) {
        if self.waiting.first() == Some(&sequence) {
            self.abandoned.wake();
        }
        self.waiting.remove(&sequence);
    }

    /// Returns the number below which every write has ended.
    pub(crate) fn answered_below(&self) -> u64 {
        self.waiting.first().copied().unwrap_or(self.last + 1)
    }
}

/// The state of a namespace, as far as the client knows it.
#[derive(Debug, Default)]
pub(crate) struct NamespaceState {
    /// Its id. If a name is deleted and created again, it belongs to another namespace.
    pub(crate) id: NamespaceId,
    /// Its mode in `epoch`, if a topology has told it.
    pub(crate) mode: Option<Mode>,
    /// The latest epoch that the session has seen; 0 if none.
    pub(crate) epoch: Epoch,
    /// The highest log position that the session has seen in that epoch.
    pub(crate) position: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) members: Vec<NodeId>,
    /// The member that answered last. If any member can answer, this one is asked again.
    pub(crate) last_answered: Option<NodeId>,
    /// The member that has reported last that it has no quorum.
    pub(crate) without_quorum: Option<NodeId>,
    /// The member that has deferred the last write.
    pub(crate) deferring_on: Option<NodeId>,
    /// Until then, the members in the client's zone are not preferred.
    pub(crate) any_zone_until: Option<tokio::time::Instant>,
    /// The session's view of the namespace in eventual mode.
    pub(crate) seen: SeenTokens,
    /// The sessions that were resumed before the id was known, one for each namespace that they name.
    pub(crate) resumed: Vec<SessionToken>,
    pub(crate) sequences: SequenceWindow,
    pub(crate) unsettled: UnsettledWrites,
    /// The time that recent writes have taken, on average.
    pub(crate) write_time: std::time::Duration,
}

impl NamespaceState {
    /// Returns a new number for a write, which makes its retries safe.
    pub(crate) fn number_write(&mut self, session: SessionId) -> WriteId {
        let sequence = self.sequences.begin();
        WriteId {
            session,
            sequence,
            answered_below: self.sequences.answered_below(),
            seen: self.position,
            epoch: self.epoch.max(Epoch::FIRST),
        }
    }

    /// Learns from an answer of `node`.
    pub(crate) fn learn(&mut self, node: NodeId, meta: &Meta) {
        self.reach(meta.epoch, meta.position);
        if meta.epoch >= self.epoch {
            self.last_answered = Some(node);
            // A strong answer that names no other leader came from the leader.
            self.leader = meta.leader.or(if meta.position > 0 { Some(node) } else { None });
        }
    }

    /// Learns from the refusal of a member in which epoch it is. The next request should not go to one
    /// that lags behind.
    pub(crate) fn refused(&mut self, node: NodeId, epoch: Option<Epoch>) {
        if epoch.is_some_and(|epoch| epoch >= self.epoch) {
            self.last_answered = Some(node);
        } else if self.last_answered == Some(node) {
            self.last_answered = None;
        }
    }

    /// Learns the members from a node that is not one of them. The likely leader is first.
    pub(crate) fn learn_members(&mut self, members: Vec<NodeId>) {
        self.leader = members.first().copied();
        self.last_answered = self.last_answered.filter(|last| members.contains(last));
        self.members = members;
    }

    /// Returns the tokens for another process. A strong answer has none, so an empty one carries its epoch.
    pub(crate) fn export(&self) -> Vec<Token> {
        let mut tokens = self.seen.export();
        if self.epoch > Epoch::FIRST && tokens.last().is_none_or(|last| last.epoch < self.epoch) {
            tokens.push(Token { epoch: self.epoch, seen: Vec::new() });
        }
        tokens
    }

    /// Continues another session of the same namespace.
    pub(crate) fn resume(&mut self, session: &SessionToken) {
        if session.namespace != self.id {
            if self.id != NamespaceId::default() {
                return;
            }
            // The catalog will tell whether the name belongs to this namespace.
            match self.resumed.iter_mut().find(|known| known.namespace == session.namespace) {
                Some(known) => known.join(session),
                None => self.resumed.push(session.clone()),
            }
        }
        session.tokens.iter().for_each(|token| self.seen.import(token));
        self.unsettled.inherit(session.unsettled);
        self.unsettled.unseen.inherit(&session.unseen);
    }

    /// Notes that the session's token covers its unanswered writes before a time.
    pub(crate) fn saw_writes_before(&mut self, time: Hlc) {
        if self.unsettled.unseen.seen_before(time) {
            self.seen.note_types();
        }
    }

    /// Drops the tokens of other namespaces, once the id is known. No member could ever cover them.
    fn sort_out_resumed(&mut self) {
        if self.resumed.is_empty() || self.id == NamespaceId::default() {
            return;
        }
        let resumed = std::mem::take(&mut self.resumed);
        if resumed.iter().any(|session| session.namespace != self.id) {
            self.seen = SeenTokens::default();
        }
        resumed.iter().for_each(|session| self.resume(session));
    }

    /// Learns that the namespace has reached a position. In a later epoch, positions start again
    /// and the leader is not known.
    pub(crate) fn reach(&mut self, epoch: Epoch, position: u64) {
        if epoch > self.epoch {
            self.mode = self.mode_in(epoch);
            self.leader = None;
        }
        (self.epoch, self.position) = (self.epoch, self.position).max((epoch, position));
    }

    /// Returns the mode in an epoch, as each epoch begins with a change of mode.
    pub(crate) fn mode_in(&self, epoch: Epoch) -> Option<Mode> {
        let mode = self.mode?;
        let same = epoch.0.abs_diff(self.epoch.0).is_multiple_of(2);
        Some(match mode {
            mode if same => mode,
            Mode::Strong => Mode::Eventual,
            Mode::Eventual => Mode::Strong,
        })
    }

    /// Learns the mode of an epoch that the namespace has reached.
    pub(crate) fn switched(&mut self, epoch: Epoch, mode: Mode) {
        if epoch >= self.epoch {
            self.reach(epoch, 0);
            self.mode = Some(mode);
        }
    }

    /// Forgets everything about the namespace, if the client thought that `id` had reached `epoch`,
    /// but the catalog knows no such namespace. The answer then came from a member of a deleted
    /// namespace, and says nothing about the one that has the name now.
    pub(crate) fn forget(&mut self, id: NamespaceId, epoch: Epoch) -> bool {
        let outdated = epoch > Epoch::default() && (id, epoch) == (self.id, self.epoch);
        if outdated {
            self.clear();
        }
        outdated
    }

    /// Forgets everything but the numbers of writes, so that each is used once.
    pub(crate) fn clear(&mut self) {
        let sequences = std::mem::take(&mut self.sequences);
        *self = NamespaceState { sequences, ..NamespaceState::default() };
    }

    /// Learns from an entry of the catalog.
    pub(crate) fn learn_entry(&mut self, info: &NamespaceInfo) {
        if info.id > self.id {
            // The known state belongs to a deleted namespace, except for tokens that another
            // session has handed over before the id was known. Numbers continue, so that each is
            // used once.
            let known = std::mem::take(self);
            let seen = if known.id == NamespaceId::default() { known.seen } else { SeenTokens::default() };
            *self = NamespaceState {
                id: info.id,
                seen,
                resumed: known.resumed,
                sequences: known.sequences,
                ..NamespaceState::default()
            };
        }
        self.sort_out_resumed();
        if info.id < self.id || info.epoch < self.epoch {
            return;
        }
        self.reach(info.epoch, 0);
        self.mode = Some(info.mode);
        self.members.clone_from(&info.members);
        self.leader = info.leader.or(self.leader).filter(|leader| info.members.contains(leader));
        self.last_answered = self.last_answered.filter(|last| info.members.contains(last));
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::Token;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_window_follows_a_plain_model(ends in prop::collection::vec(any::<prop::sample::Index>(), 0..60)) {
            let mut window = SequenceWindow::default();
            let mut waiting: Vec<u64> = Vec::new();
            for (at, end) in ends.iter().enumerate() {
                let given = window.begin();
                prop_assert_eq!(given, at as u64 + 1);
                waiting.push(given);
                if at % 3 != 0 {
                    window.end(waiting.remove(end.index(waiting.len())));
                }
                let expected = waiting.iter().min().copied().unwrap_or(given + 1);
                prop_assert_eq!(window.answered_below(), expected);
            }
        }
    }

    #[test]
    fn a_write_number_says_what_the_client_knew() {
        let mut state = NamespaceState::default();
        state.reach(Epoch(2), 9);
        let first = state.number_write(SessionId(7));
        let second = state.number_write(SessionId(7));
        assert_eq!((first.sequence, first.answered_below, first.seen, first.epoch), (1, 1, 9, Epoch(2)));
        assert_eq!((second.sequence, second.answered_below), (2, 1));
        state.sequences.end(1);
        assert_eq!(state.number_write(SessionId(7)).answered_below, 2);
    }

    #[test]
    fn positions_count_anew_in_a_later_epoch() {
        let mut state = NamespaceState::default();
        state.reach(Epoch(1), 900);
        state.reach(Epoch(2), 3);
        state.reach(Epoch(1), 950);
        assert_eq!((state.epoch, state.position), (Epoch(2), 3));
    }

    #[test]
    fn the_mode_alternates_from_epoch_to_epoch() {
        let mut state = NamespaceState { leader: Some(NodeId(1)), ..NamespaceState::default() };
        state.reach(Epoch(4), 7);
        assert_eq!(state.mode, None, "no topology has told it");
        state.switched(Epoch(4), Mode::Strong);
        state.learn(NodeId(2), &Meta { epoch: Epoch(5), ..Meta::default() });
        assert_eq!((state.mode, state.leader), (Some(Mode::Eventual), None));
        assert_eq!((state.mode_in(Epoch(4)), state.mode_in(Epoch(7))), (Some(Mode::Strong), Some(Mode::Eventual)));
        state.switched(Epoch(4), Mode::Strong);
        state.learn(NodeId(3), &Meta { epoch: Epoch(4), position: 9, ..Meta::default() });
        assert_eq!((state.epoch, state.mode, state.last_answered), (Epoch(5), Some(Mode::Eventual), Some(NodeId(2))));
    }

    #[test]
    fn a_member_that_knows_the_latest_epoch_is_asked_before_one_that_lags_behind() {
        let mut state = NamespaceState::default();
        state.learn(NodeId(1), &Meta { epoch: Epoch(1), ..Meta::default() });
        state.refused(NodeId(2), None);
        assert_eq!(state.last_answered, Some(NodeId(1)));
        state.refused(NodeId(2), Some(Epoch(2)));
        state.switched(Epoch(2), Mode::Eventual);
        assert_eq!(state.last_answered, Some(NodeId(2)));
        state.refused(NodeId(1), Some(Epoch(1)));
        assert_eq!(state.last_answered, Some(NodeId(2)));
        state.refused(NodeId(2), None);
        assert_eq!(state.last_answered, None);
    }

    #[test]
    fn a_name_created_again_is_another_namespace() {
        let info = |id, epoch| NamespaceInfo {
            id: NamespaceId(id),
            name: NamespaceName::new("orders").unwrap(),
            mode: Mode::Strong,
            epoch: Epoch(epoch),
            phase: duet_proto::Phase::Stable,
            members: vec![NodeId(1)],
            copies: 1,
            leader: None,
        };
        let mut state = NamespaceState::default();
        state.seen.import(&Token { epoch: Epoch(3), seen: Vec::new() });
        state.learn_entry(&info(1, 3));
        assert_eq!(state.seen.show().len(), 1, "resumed before it was known");
        state.reach(Epoch(3), 900);
        state.number_write(SessionId(1));
        state.learn_entry(&info(2, 1));
        assert_eq!(state.seen.show(), []);
        state.learn_entry(&info(1, 4));
        assert_eq!((state.id, state.epoch, state.position), (NamespaceId(2), Epoch(1), 0));
        assert_eq!(state.number_write(SessionId(1)).sequence, 2);
    }

    #[test]
    fn a_session_belongs_to_one_namespace() {
        let token = [Token { epoch: Epoch(3), seen: Vec::new() }];
        let session =
            |id| SessionToken { namespace: NamespaceId(id), tokens: token.to_vec(), ..SessionToken::default() };
        let info = |id| NamespaceInfo {
            id: NamespaceId(id),
            name: NamespaceName::new("carts").unwrap(),
            mode: Mode::Eventual,
            epoch: Epoch(1),
            phase: duet_proto::Phase::Stable,
            members: vec![NodeId(1)],
            copies: 1,
            leader: None,
        };
        let mut state = NamespaceState::default();
        state.resume(&session(7));
        assert_eq!(state.seen.show(), token);
        state.learn_entry(&info(8));
        assert_eq!(state.seen.show(), [], "the name stands for another one now");
        state.resume(&session(7));
        assert_eq!(state.seen.show(), []);
        state.resume(&session(8));
        assert_eq!(state.seen.show(), token);
    }

    #[test]
    fn a_member_that_names_no_leader_is_the_leader() {
        let mut state = NamespaceState::default();
        let meta = |leader| Meta { epoch: Epoch(1), position: 5, leader, ..Meta::default() };
        state.learn(NodeId(3), &meta(Some(NodeId(2))));
        assert_eq!(state.leader, Some(NodeId(2)));
        state.learn(NodeId(2), &meta(None));
        assert_eq!(state.leader, Some(NodeId(2)));
    }
}
