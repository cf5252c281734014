//! Keeps the copied keys of a new member current, while the rest of its first copy arrives (rule 3).
//!
//! Beside the copy, short sessions fetch the newest writes, which their sender still has in memory. Each one raises the copy's
//! target. Without them, a large copy would end as far behind as it took.

use bytes::Bytes;
use duet_proto::{NodeId, planted_bug};
use duet_store::{Remaining, StoreError};

use super::{Step, copy_pace::CopyPace, pull::Pull};
use crate::{
    Frontier, Members, marker,
    message::{Chunk, Message, Nonce, size_of_items},
    rows::CopyState,
};

/// No limit helps a copy that has not moved for so many stall limits.
const STUCK: u64 = 10;
/// A copy may end without the writes that were made within so many stall limits.
const NEAR: u64 = 2;
/// A copy that has all keys stops waiting after so many sessions without gain.
const MAX_SETBACKS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Refresh {
    session: Option<Session>,
    /// The time of the last part or chunk.
    moved_ms: u64,
    /// When the target was the frontier of a sender. Unknown after a restart.
    current_ms: Option<u64>,
    /// No session begins before this time, unless the copy waits for it.
    paused_until_ms: u64,
    /// The duration of the last complete session.
    took_ms: Option<u64>,
    /// Whether the copy has all keys, and waits for a session.
    is_awaited: bool,
    setbacks: u32,
    pace: CopyPace,
    /// The writers are not asked to slow down again before this time.
    asks_at_ms: u64,
}

#[derive(Debug)]
struct Session {
    pull: Pull,
    /// The last copied key at its beginning. The copy itself brings the later ones.
    through: Option<Bytes>,
    /// The common frontier of the parts that have arrived since then.
    parts: Option<Frontier>,
}

/// A part of the copy.
#[derive(Debug)]
pub(super) struct Part<'a> {
    /// The sender's frontier when it read the part.
    pub(super) frontier: &'a Frontier,
    pub(super) bytes: usize,
    pub(super) is_last: bool,
}

impl Refresh {
    /// Returns whether the copy must not ask for a part now.
    pub(super) fn holds_copy(&self) -> bool {
        self.is_awaited && self.session.is_some()
    }

    /// Returns the rest of the session for which a copy with all keys waits. Between two sessions, no rest is known.
    pub(super) fn remaining(&self) -> Option<Remaining> {
        let unknown = Remaining { is_catching_up: true, left: 0, total: 0 };
        self.is_awaited.then(|| self.session.as_ref().map_or(unknown, |session| session.pull.remaining()))
    }

    pub(super) fn moved_ms(&self) -> u64 {
        self.moved_ms
    }

    /// Notes a merged part. Returns whether the copy ends with it.
    pub(super) fn note_part(&mut self, step: &mut Step<'_>, copy: &Pull, part: &Part<'_>) -> bool {
        let Part { frontier, bytes, is_last } = *part;
        let CopyState::Joining { target: Some(target), after } = step.state.meta.copy_state.clone() else {
            return is_last;
        };
        let now_ms = step.cx.now_ms;
        let from = copy.from;
        self.moved_ms = now_ms;
        self.pace.note_part(now_ms, bytes, step.state.config.stall_ms_for(from));
        planted_bug!(step.state.config, CopyEndsBehind, return is_last);
        if target.covers(frontier) {
            // The part may have been on its way since the request.
            self.note_current(step, copy.moved_ms);
        }
        let near_ms = NEAR * step.state.config.stall_ms_for(from);
        let is_recent = self.current_ms.is_some_and(|at_ms| now_ms - at_ms <= near_ms);
        // A sender that has caught up since then has many older writes, too.
        let is_near = frontier.iter().all(|(origin, time)| time.millis() <= target.get(origin).millis() + near_ms);
        if is_last && (is_recent && is_near || self.setbacks >= MAX_SETBACKS) {
            *self = Refresh::default();
            return true;
        }

        self.is_awaited = is_last;
        if let Some(session) = &mut self.session {
            session.parts.get_or_insert_with(|| frontier.clone()).meet(frontier);
        } else if is_last || now_ms >= self.paused_until_ms && !target.covers(frontier) {
            let nonce = step.state.next_nonce();
            let pull = Pull::new(from, nonce, now_ms, Frontier::default());
            self.session = Some(Session { pull, through: after, parts: None });
            self.paused_until_ms = now_ms + step.state.config.stall_ms;
            step.send([from], Message::Pull { nonce, frontier: target });
        }
        false
    }

    fn note_current(&mut self, step: &Step<'_>, at_ms: u64) {
        self.current_ms = Some(at_ms);
        self.paused_until_ms = self.paused_until_ms.max(at_ms + step.state.config.stall_ms);
    }

    /// Merges the copied keys of a chunk. Returns whether it was the last one of the session.
    pub(super) fn chunk(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        version: u64,
        chunk: Chunk,
    ) -> Result<bool, StoreError> {
        let Some(Session { pull, through, .. }) = &mut self.session else { return Ok(false) };
        if !pull.accepts(from, version, &chunk) {
            return Ok(false);
        }
        let mut bytes = size_of_items(&chunk.items);
        planted_bug!(step.state.config, WritersCrowdCopies, bytes = 0);
        self.pace.note_chunk(bytes);

        let is_copied = |key: &Bytes| Some(key) <= through.as_ref();
        let mut is_merged = step.is_mergeable(&chunk.frontier, &chunk.items);
        for (key, record) in chunk.items {
            pull.walked.raise(record.stamp.node, record.stamp.hlc);
            if is_merged && (is_copied(&key) || marker::subject(&key).as_ref().is_some_and(is_copied)) {
                is_merged = step.merge(&key, record, &chunk.frontier)?;
            }
        }
        if !is_merged {
            self.give_up(step);
            return Ok(false);
        }

        pull.advance(step.cx.now_ms);
        if let CopyState::Joining { target: Some(target), .. } = &step.state.meta.copy_state {
            pull.estimate_rest(target, &chunk.frontier);
        }
        self.moved_ms = step.cx.now_ms;
        if chunk.last.is_none() {
            step.send([from], Message::More { nonce: pull.nonce, walk: chunk.walk, sequence: pull.sequence });
            return Ok(false);
        }
        self.finish(step, chunk.frontier);
        Ok(true)
    }

    fn finish(&mut self, step: &mut Step<'_>, mut reached: Frontier) {
        let Some(Session { pull, mut parts, .. }) = self.session.take() else { return };
        planted_bug!(step.state.config, RefreshIgnoresParts, parts = None);
        parts.inspect(|parts| reached.meet(parts));
        if let CopyState::Joining { target: Some(target), .. } = &mut step.state.meta.copy_state {
            target.join(&reached);
        }
        self.note_current(step, pull.began_ms);
        step.state.counters.sessions += 1;

        let took_ms = step.cx.now_ms - pull.began_ms;
        let has_gained = self.took_ms.replace(took_ms).is_none_or(|before_ms| took_ms < before_ms - before_ms / 8);
        self.setbacks += u32::from(self.is_awaited && !has_gained);
        self.pace.note_end(step.cx.now_ms, took_ms, step.state.config.stall_ms_for(pull.from));

        planted_bug!(step.state.config, SessionsStarveCopy, return);
        if self.pace.is_exhausted() && !has_gained {
            // Parts yield to the chunks of a session. Without this pause, only two arrive for each session, however long it takes.
            self.paused_until_ms = step.cx.now_ms + took_ms;
        }
    }

    /// Repeats a request or gives the session up, and asks the writers to slow down if necessary.
    pub(super) fn drive(&mut self, step: &mut Step<'_>) {
        let now_ms = step.cx.now_ms;
        if let Some(Session { pull, .. }) = &mut self.session
            && now_ms >= pull.moved_ms + step.copy_stall_limit_ms(pull.from)
        {
            match pull.repeat(now_ms) {
                Some(request) => step.send([pull.from], request),
                None => self.give_up(step),
            }
        }

        let config = &step.state.config;
        if now_ms >= self.moved_ms + STUCK * config.stall_ms {
            return;
        }
        if let Some(Session { pull, .. }) = &self.session {
            self.pace.note_running(now_ms, now_ms - pull.began_ms, config.stall_ms_for(pull.from), self.is_awaited);
        }
        let mut halvings = self.pace.halvings();
        planted_bug!(config, WritersHalvedOnce, halvings = halvings.min(1));
        if halvings > 0 && now_ms >= self.asks_at_ms {
            self.asks_at_ms = now_ms + config.stall_ms / 2;
            step.send(step.others(), Message::SlowDown { halvings });
        }
    }

    /// Ends a session whose sender is no member any more.
    pub(super) fn hear_only(&mut self, members: &Members) {
        self.session.take_if(|session| !members.hears(session.pull.from));
    }

    pub(super) fn refused(&mut self, step: &mut Step<'_>, from: NodeId, nonce: Nonce) {
        if self.session.as_ref().is_some_and(|session| session.pull.is(from, nonce)) {
            self.give_up(step);
        }
    }

    fn give_up(&mut self, step: &mut Step<'_>) {
        self.session = None;
        self.setbacks += u32::from(self.is_awaited);
        step.state.counters.interrupted += 1;
    }
}
