//! The receiving side of pushes, sessions and copies. There is only one session at a time, so that
//! missing records arrive only once. Behind a fence, little is missing and clients wait, so the sessions with distant
//! members run side by side.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{NodeId, Record, Stamp, origin, planted_bug};
use duet_store::{End, Remaining, StoreError};

use super::{
    Step,
    converge::Convergence,
    pull::Pull,
    refresh::{Part, Refresh},
};
use crate::{
    Frontier, Members,
    message::{Chunk, Copied, Message, Nonce, Push, Refusal, size_of_items},
    rows::CopyState,
};

/// A session that has run for this long reports its progress, in milliseconds.
const LONG_MS: u64 = 1000;

/// How often the timeout for a peer on a slow link may double.
const MAX_SLOW: u32 = 4;

/// After a session that brought only records beyond the sender's frontier, the next such session
/// must wait this many times the duration of the last one.
const EXTRAS_PAUSE_FACTOR: u64 = 10;
/// The limit of that pause, in milliseconds.
const MAX_EXTRAS_PAUSE_MS: u64 = 60_000;

/// A complete session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finished {
    pub(super) from: NodeId,
    /// The sender's version of the members when the session began.
    pub(super) version: u64,
    pub(super) nonce: Nonce,
}

/// The data that this replica lacks: who has it, and the session that fetches it.
#[derive(Debug)]
pub(super) struct Sessions {
    /// The peers that have data for this replica.
    wanted: BTreeSet<NodeId>,
    pull: Option<Pull>,
    /// The sessions that run beside that one, by sender.
    parallel: BTreeMap<NodeId, Pull>,
    /// The sender of the last session. The peers take turns.
    last: NodeId,
    /// The peers that seem to be away. They are asked last.
    silent: BTreeSet<NodeId>,
    /// The pushes that arrived before their predecessor, by origin. They wait for the end of a session.
    early: BTreeMap<NodeId, EarlyPushes>,
    /// The sessions beside the first copy.
    refresh: Refresh,
}

#[derive(Debug, Default)]
struct EarlyPushes {
    pushes: Vec<Push>,
    bytes: usize,
}

impl Sessions {
    pub(super) fn new(me: NodeId) -> Sessions {
        let (wanted, parallel, silent, early, refresh) = Default::default();
        Sessions { wanted, pull: None, parallel, last: me, silent, early, refresh }
    }

    /// Notes peers that have data for this replica.
    pub(super) fn want(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.wanted.extend(peers);
    }

    /// Forgets what was wanted, and wants the data of these peers as far as they seem reachable.
    /// Directly after a start, all seem silent.
    pub(super) fn want_within_reach(&mut self, peers: Vec<NodeId>) {
        let all = peers.iter().all(|node| self.is_silent(*node));
        self.wanted = peers.into_iter().filter(|node| all || !self.is_silent(*node)).collect();
    }

    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        self.silent.contains(&origin::node(peer))
    }

    pub(super) fn set_silent(&mut self, silent: &BTreeSet<NodeId>) {
        self.silent.clone_from(silent);
    }

    /// Returns the rest of a long session.
    pub(super) fn remaining(&self, now_ms: u64) -> Option<Remaining> {
        let pull = self.pull.as_ref().filter(|pull| pull.sequence > 0 && now_ms >= pull.began_ms + LONG_MS)?;
        Some(pull.remaining())
    }

    /// Returns the rest of the session for which a first copy waits after its last key.
    pub(super) fn remaining_of_refresh(&self) -> Option<Remaining> {
        self.refresh.remaining()
    }

    pub(super) fn are_open(&self) -> bool {
        self.pull.is_some() || !self.wanted.is_empty() || !self.early.is_empty()
    }

    /// Ends everything. Returns whether a session was in progress.
    pub(super) fn end_all(&mut self) -> bool {
        self.wanted.clear();
        self.early.clear();
        self.parallel.clear();
        self.refresh = Refresh::default();
        self.pull.take().is_some()
    }

    /// Ends what concerns nodes that are no members any more.
    pub(super) fn hear_only(&mut self, members: &Members) {
        self.wanted.retain(|node| members.hears(*node));
        self.early.retain(|node, _| members.hears(*node));
        self.parallel.retain(|node, _| members.hears(*node));
        self.pull.take_if(|pull| !members.hears(pull.from));
        self.refresh.hear_only(members);
    }

    /// Returns the next peer for a session: the peers take turns, so that one that does not answer delays the
    /// others only briefly. Silent ones come last.
    fn next(&self, ready: impl Fn(&&NodeId) -> bool) -> Option<NodeId> {
        let speaks = |node: &&NodeId| ready(node) && !self.is_silent(**node);
        let wanted = &self.wanted;
        let after = NodeId(self.last.0.saturating_add(1));
        let next = wanted.range(after..).find(speaks).or_else(|| wanted.iter().find(speaks));
        next.or_else(|| wanted.range(after..).find(&ready)).or_else(|| wanted.iter().find(&ready)).copied()
    }

    /// Makes a session the current one. The previous one continues beside it.
    fn set_current(&mut self, pull: Pull) {
        self.parallel.extend(self.pull.replace(pull).map(|previous| (previous.from, previous)));
    }

    /// Makes the session with a sender the current one, if there is one.
    fn turn_to(&mut self, from: NodeId) {
        if let Some(pull) = self.parallel.remove(&from) {
            self.set_current(pull);
        }
    }

    /// Returns whether the current session has this sender and id.
    fn expects(&self, from: NodeId, nonce: Nonce) -> bool {
        self.pull.as_ref().is_some_and(|pull| pull.is(from, nonce))
    }

    /// Keeps a push until the session that fills the gap has finished. Pushes beyond the size limit
    /// are dropped, which leaves another gap.
    fn keep_for_later(&mut self, from: NodeId, push: Push, most_bytes: usize) {
        let bytes = push.size();
        let early = self.early.entry(from).or_default();
        if early.bytes + bytes <= most_bytes {
            early.bytes += bytes;
            early.pushes.push(push);
        }
    }

    /// Takes the early pushes, those of each origin in order.
    fn take_early(&mut self) -> Vec<(NodeId, Push)> {
        let in_order = |(from, EarlyPushes { mut pushes, .. })| {
            pushes.sort_by_key(|push: &Push| push.previous);
            pushes.into_iter().map(move |push| (from, push))
        };
        std::mem::take(&mut self.early).into_iter().flat_map(in_order).collect()
    }

    /// Gives up a session without progress, and begins the next one.
    pub(super) fn drive(&mut self, step: &mut Step<'_>, convergence: &Convergence) {
        let now_ms = step.cx.now_ms;
        self.refresh.drive(step);
        if self.refresh.holds_copy() {
            return;
        }
        if self.pull.is_none() {
            self.pull = self.parallel.pop_first().map(|(_, pull)| pull);
        }
        let joining = step.state.meta.copy_state != CopyState::Whole;
        let moves = self.pull.as_ref().is_some_and(|pull| match joining && pull.sequence > 0 {
            // A part waits behind the chunks of a refresh.
            true => now_ms < self.refresh.moved_ms() + step.copy_stall_limit_ms(pull.from),
            false => now_ms < pull.moved_ms + step.stall_limit_ms(pull.from),
        });
        if moves || self.repeat_request(step) {
            return;
        }
        let mut resumed = None;
        if let Some(pull) = self.pull.take() {
            step.state.counters.interrupted += 1;
            let peer = step.state.peers.entry(pull.from).or_default();
            if peer.heard_ms > pull.began_ms {
                // The response may still be on its way. A repeated request would only delay the
                // next one.
                peer.slow = (peer.slow + 1).min(MAX_SLOW);
            }
            planted_bug!(step.state.config, ResumeWithAnother, {
                let others = step.others();
                self.want(others.into_iter().filter(|node| *node != pull.from));
                resumed = Some(pull.walked);
            });
        }
        if step.is_fenced() {
            for from in convergence.due(step, self.last) {
                let is_distant = step.state.config.margin_ms(from) > 0;
                if (self.pull.is_none() || is_distant) && !self.parallel.contains_key(&from) {
                    self.begin_session(step, from, None);
                }
            }
            return;
        }
        if joining {
            let others = step.others();
            self.want(others);
        }
        let ready = |node: &&NodeId| step.state.peers.get(node).is_none_or(|peer| peer.paused_until_ms <= now_ms);
        let Some(from) = self.next(ready) else {
            // No peer has reported missing data, so no session will fill the gaps before the early
            // pushes.
            if self.wanted.is_empty() {
                self.early.clear();
            }
            return;
        };
        self.wanted.remove(&from);
        self.begin_session(step, from, resumed);
    }

    /// Requests a missing chunk again. Returns whether that is possible.
    fn repeat_request(&mut self, step: &mut Step<'_>) -> bool {
        let Some(pull) = &mut self.pull else { return false };
        let Some(request) = pull.repeat(step.cx.now_ms) else { return false };
        let from = pull.from;
        step.send([from], request);
        true
    }

    /// Notes that the last request was answered.
    fn note_progress(&mut self, step: &mut Step<'_>) {
        let now_ms = step.cx.now_ms;
        let quick_ms = step.state.config.stall_ms / 4;
        let Some(pull) = &mut self.pull else { return };
        if let Some(peer) = step.state.peers.get_mut(&pull.from).filter(|_| now_ms - pull.moved_ms < quick_ms) {
            peer.slow = 0;
        }
        pull.advance(now_ms);
    }

    fn begin_session(&mut self, step: &mut Step<'_>, from: NodeId, resumed: Option<Frontier>) {
        self.last = from;
        let nonce = step.state.next_nonce();
        let now_ms = step.cx.now_ms;
        let mut frontier = step.state.meta.frontier.clone();
        if let Some(walked) = &resumed {
            frontier.join(walked);
        }
        let walked = resumed.unwrap_or_default();
        self.set_current(Pull::new(from, nonce, now_ms, walked));
        let message = match &step.state.meta.copy_state {
            CopyState::Whole => Message::Pull { nonce, frontier },
            CopyState::Joining { target, after } => {
                Message::Copy { nonce, target: target.clone(), after: after.clone() }
            }
        };
        step.send([from], message);
    }

    /// Merges a chunk. Returns the session if this was its last one.
    pub(super) fn chunk(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        version: u64,
        chunk: Chunk,
    ) -> Result<Option<Finished>, StoreError> {
        if step.state.meta.copy_state != CopyState::Whole {
            if self.refresh.chunk(step, from, version, chunk)? && self.pull.is_none() {
                self.begin_session(step, from, None);
            }
            return Ok(None);
        }
        let now_ms = step.cx.now_ms;
        self.turn_to(from);
        let Some(pull) = &mut self.pull else { return Ok(None) };
        if !pull.accepts(from, version, &chunk) {
            return Ok(None);
        }
        let nonce = pull.nonce;
        let walk = chunk.walk;
        let version = pull.version;
        let sequence = chunk.sequence + 1;
        if !step.is_mergeable(&chunk.frontier, &chunk.items) {
            self.give_up(step, from);
            return Ok(None);
        }
        let mut merged = true;
        for (key, record) in chunk.items {
            let stamp = record.stamp;
            // The sender may have ended a value that this replica never had. The end no longer has its deadline.
            let may_be_end = !step.state.meta.frontier.includes(stamp) && record == record.ended(&key);
            if may_be_end && !step.registers.is_outdated(&key, stamp) {
                let time_ms = chunk.frontier.last().millis().max(step.cx.clock.now_ms());
                step.registers.note_end(End { key: key.clone(), stamp, time_ms, is_exact: false });
            }
            merged &= step.merge(&key, record, &chunk.frontier)?;
            if let Some(pull) = &mut self.pull {
                pull.walked.raise(stamp.node, stamp.hlc);
            }
            planted_bug!(
                step.state.config,
                FrontierPerChunk,
                if stamp.epoch == step.state.epoch {
                    step.state.meta.frontier.raise(stamp.node, stamp.hlc);
                }
            );
        }
        if !merged {
            // The chunk counts as lost. When it is sent again, the damaged record may be repaired.
            return Ok(None);
        }
        self.note_progress(step);
        if let Some(pull) = &mut self.pull {
            pull.estimate_rest(&step.state.meta.frontier, &chunk.frontier);
        }
        let Some(summary) = chunk.last else {
            step.send([from], Message::More { nonce, walk, sequence });
            return Ok(None);
        };
        // The walk is complete. So every record up to the sender's frontier at its beginning is
        // here, or a later one that supersedes it.
        step.state.meta.frontier.join(&chunk.frontier);
        planted_bug!(
            step.state.config,
            ResumeWithAnother,
            if let Some(pull) = &self.pull {
                step.state.meta.frontier.join(&pull.walked);
            }
        );
        let took_ms = self.pull.take().map_or(0, |pull| now_ms - pull.began_ms);
        step.state.counters.sessions += 1;
        let peer = step.state.peers.entry(from).or_default();
        peer.pulled = Some((chunk.frontier, summary));
        peer.extras_paused_until_ms = now_ms + (took_ms * EXTRAS_PAUSE_FACTOR).min(MAX_EXTRAS_PAUSE_MS);
        self.replay_early(step)?;
        Ok(Some(Finished { from, version, nonce }))
    }

    pub(super) fn copied(&mut self, step: &mut Step<'_>, from: NodeId, copied: Copied) -> Result<(), StoreError> {
        let CopyState::Joining { target, after } = step.state.meta.copy_state.clone() else { return Ok(()) };
        let expected = self.expects(from, copied.nonce);
        let follows = after == copied.after && target.as_ref().is_none_or(|target| target.covers(&copied.target));
        // The sender must have reached the target. Otherwise the finished copy would claim records
        // that were never sent.
        let reaches = copied.frontier.covers(&copied.target);
        if !expected || !follows || !reaches {
            return Ok(());
        }
        if !step.is_mergeable(&copied.frontier, &copied.items) {
            self.give_up(step, from);
            return Ok(());
        }
        let part = Part { frontier: &copied.frontier, bytes: size_of_items(&copied.items), is_last: copied.last };
        step.state.meta.floor.join(&copied.floor);
        step.state.meta.begin = step.state.meta.begin.max(copied.begin);
        let last_key = copied.items.last().map(|(key, _)| key.clone()).or(after);
        for (key, record) in copied.items {
            // A refresh may have stored a marker or its subject before their part. If that is damaged, the part waits for the repair.
            if !step.merge(&key, record, &copied.frontier)? {
                self.give_up(step, from);
                return Ok(());
            }
        }
        // A session may have raised the target since the request.
        let mut target = target.unwrap_or(copied.target);
        target.meet(&copied.frontier);
        step.state.meta.copy_state = CopyState::Joining { target: Some(target.clone()), after: last_key.clone() };
        if self.pull.as_ref().is_some_and(|pull| self.refresh.note_part(step, pull, &part)) {
            step.state.meta.frontier.join(&target);
            step.state.meta.copy_state = CopyState::Whole;
            step.state.counters.sessions += 1;
            // The next session fetches the writes beyond the target.
            self.want([from]);
        }
        if copied.last {
            self.pull = None;
        } else {
            self.note_progress(step);
            step.send([from], Message::Copy { nonce: copied.nonce, target: Some(target), after: last_key });
        }
        Ok(())
    }

    pub(super) fn refused(&mut self, step: &mut Step<'_>, from: NodeId, nonce: Nonce, why: Refusal) {
        self.refresh.refused(step, from, nonce);
        self.turn_to(from);
        if self.expects(from, nonce) {
            if why == Refusal::Unknown {
                self.pull = None;
                step.state.counters.interrupted += 1;
                self.want([from]);
            } else {
                self.give_up(step, from);
            }
        }
    }

    /// Ends a session that cannot continue now, and pauses sessions with this sender. Either side
    /// may need time to catch up or to correct its clock.
    fn give_up(&mut self, step: &mut Step<'_>, from: NodeId) {
        self.pull = None;
        step.state.counters.interrupted += 1;
        let pause_ms = if step.is_fenced() { step.state.config.stall_ms / 10 } else { step.state.config.stall_ms };
        step.state.peers.entry(from).or_default().paused_until_ms = step.cx.now_ms + pause_ms;
    }

    /// Merges a push if it follows its predecessor without a gap (rule 2).
    pub(super) fn pushed(&mut self, step: &mut Step<'_>, from: NodeId, push: Push) -> Result<(), StoreError> {
        let mut ordered = push.writes.is_sorted_by(|a, b| a.hlc < b.hlc)
            && push.writes.first().is_some_and(|first| push.previous < first.hlc);
        planted_bug!(step.state.config, MarkerTwice, ordered = true);
        let Some(last) = push.writes.last().map(|w| w.hlc).filter(|_| ordered) else { return Ok(()) };
        if step.state.meta.copy_state != CopyState::Whole
            || !step.above_floor(&push.frontier)
            || !step.accepts_time(last)
        {
            return Ok(());
        }
        let mut has_gap = push.previous > step.state.meta.frontier.get(from);
        planted_bug!(step.state.config, PushWithGap, has_gap = false);
        if has_gap {
            step.state.counters.gaps += 1;
            self.want([from]);
            self.keep_for_later(from, push, step.state.config.early_bytes);
            return Ok(());
        }
        let epoch = step.state.epoch;
        let mut merged = true;
        for write in push.writes {
            let stamp = Stamp { epoch, hlc: write.hlc, node: from };
            merged &= step.merge(&write.key, Record { stamp, body: write.body }, &push.frontier)?;
        }
        if !merged {
            // A session will bring the push again.
            self.want([from]);
            return Ok(());
        }
        step.state.meta.frontier.raise(from, last);
        if push.ack {
            let held = step.state.meta.frontier.get(from);
            step.send([from], Message::Ack(held));
        }
        Ok(())
    }

    /// After a session: applies the early pushes that now have their predecessor.
    fn replay_early(&mut self, step: &mut Step<'_>) -> Result<(), StoreError> {
        for (from, push) in self.take_early() {
            if step.state.meta.members.hears(from) && push.previous <= step.state.meta.frontier.get(from) {
                self.pushed(step, from, push)?;
            }
        }
        Ok(())
    }
}
