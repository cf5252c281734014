//! The exactly-once table: the writes that were executed, and their answers.
//!
//! The answers of one log entry form a row, whose key is the entry's position. [`Sessions`] is an
//! index of these rows. It depends only on them and on the floor in [`State`](super::State). A
//! replica that has restarted or installed a snapshot therefore decides like every other one.
//!
//! Expiry depends only on log positions, never on a clock. An answer expires in four cases:
//!
//! - Its client has received it. Each write reports that with `answered_below`.
//! - It is more than `positions` entries old.
//! - Newer answers have the total weight `answers`.
//! - Its session is the least recently used one of more than `sessions`.
//!
//! The last three cases raise the *floor*, and all answers below the floor expire. Every write from
//! the floor on is in the table, unless its client has the answer. If a write is missing there, and
//! its client had seen the floor when it first sent the write, the write was never executed. If the
//! client had not seen the floor, the write is refused.
//!
//! A row is deleted with its last answer. Until then it may contain expired answers, which the
//! index ignores.
//!
//! The method is that of Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.3. The
//! floor replaces the registration of sessions, so a client needs no round trip before its first
//! write.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use duet_proto::{
    ActionResult, BatchResult, Error, NamespaceId, Outcome, SessionId, TxnResult, WriteId, frame, limits,
};
use duet_store::{Batch, Family, StoreError, View, layout};
use serde::{Deserialize, Serialize};

use super::rows::{self, Position};

/// The limits of the table. They are equal on all replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) sessions: usize,
    pub(crate) answers: usize,
    pub(crate) positions: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        let sessions = limits::SESSIONS;
        let answers = limits::SESSION_ANSWERS;
        Bounds { sessions, answers, positions: limits::SESSION_POSITIONS }
    }
}

/// The answer to one write. A row is a list of answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remembered {
    pub(crate) session: SessionId,
    pub(crate) sequence: u64,
    /// The session's value after this write. Every row contains it, so that the remaining rows
    /// always have the highest value.
    pub(crate) answered_below: u64,
    pub(crate) answer: Result<Outcome, Error>,
    /// The session under which a snapshot saves the answer. The owners follow the list, if it has any.
    #[serde(skip)]
    pub(crate) owner: Option<SessionId>,
}

/// Bytes of values that count as one more answer.
const WEIGHT_BYTES: usize = if cfg!(test) { 16 } else { 1 << 10 };

/// Returns the weight of an answer. The answer to a transaction may contain a megabyte.
pub(super) fn weight(answer: &Result<Outcome, Error>) -> usize {
    let size = match answer {
        Ok(Outcome::Transaction(TxnResult { reads, .. })) => {
            reads.iter().flatten().map(|(_, value)| value.len()).sum::<usize>()
        }
        Ok(Outcome::Batch(BatchResult { results, .. })) => {
            let read = |result: &ActionResult| match result {
                ActionResult::Read { entries, .. } => entries.iter().map(|e| e.key.len() + e.value.len()).sum(),
                _ => 0,
            };
            results.iter().map(read).sum()
        }
        _ => 0,
    };
    1 + size / WEIGHT_BYTES
}

/// The index of the exactly-once table.
///
/// Invariants: every session and every position has at least one answer. `by_position` and the
/// sessions' `answers` contain the same pairs, with the total `weight`. No answer is below the
/// `answered_below` of its session.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_id: BTreeMap<SessionId, Session>,
    /// The session, sequence and weight of each answer.
    by_position: BTreeMap<Position, Vec<(SessionId, u64, usize)>>,
    weight: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct Session {
    answered_below: u64,
    last: Position,
    answers: BTreeMap<u64, Position>,
}

/// The decision about a write that may be a retry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The write was never executed, so it may run.
    Fresh,
    /// The write was executed. Its answer is at this position.
    Ran(Position),
    /// The write must not run, although it may never have been executed.
    Refused(Error),
}

impl Sessions {
    /// Builds the index from the rows.
    pub(crate) fn open(view: &dyn View, namespace: NamespaceId) -> Result<Sessions, StoreError> {
        let mut sessions = Sessions::default();
        for row in rows::answers(view, namespace)? {
            let (key, value) = row?;
            let (position, row) = decode(&key, &value)?;
            for remembered in &row {
                sessions.insert(position, remembered);
            }
        }
        Ok(sessions)
    }

    /// Returns the positions of all answers.
    pub(crate) fn positions(&self) -> impl Iterator<Item = &Position> {
        self.by_position.keys()
    }

    /// Returns the numbers of sessions and answers.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.by_id.len(), self.by_id.values().map(|session| session.answers.len()).sum())
    }

    /// Decides about a write.
    pub(crate) fn check(&self, attempt: &WriteId, floor: Position) -> Verdict {
        if attempt.answered_below > attempt.sequence {
            let why = "the request claims an answer to a write that was not sent yet".into();
            return Verdict::Refused(Error::InvalidRequest { why });
        }
        if let Some(session) = self.by_id.get(&attempt.session) {
            if let Some(position) = session.answers.get(&attempt.sequence) {
                return Verdict::Ran(*position);
            }
            if attempt.sequence < session.answered_below {
                // This is a delayed copy. The client already has the answer.
                let why = "this is a late copy of a write that was already answered".into();
                return Verdict::Refused(Error::OutcomeUnknown { why });
            }
        }
        // If the write was executed, then after the position that its client had seen.
        if (Position { epoch: attempt.epoch, index: attempt.seen.saturating_add(1) }) < floor {
            return Verdict::Refused(Error::SessionExpired { floor: floor.index, seen: attempt.seen });
        }
        Verdict::Fresh
    }

    /// Adds the answer to a [fresh](Verdict::Fresh) write at `position`. Returns the part of the
    /// row, and the positions whose rows must be deleted.
    pub(crate) fn remember(
        &mut self,
        attempt: &WriteId,
        position: Position,
        answer: Result<Outcome, Error>,
        bounds: Bounds,
        floor: &mut Position,
    ) -> (Remembered, Vec<Position>) {
        let mut forgotten = Vec::new();
        if self.by_id.len() >= bounds.sessions && !self.by_id.contains_key(&attempt.session) {
            // This visits all sessions, but only for the first write of a new session while the
            // table is full.
            let oldest = self.by_id.values().map(|session| session.last).min();
            *floor = oldest.map_or(*floor, |last| (*floor).max(last.next()));
            forgotten = self.forget_below(*floor);
        }
        let before = self.by_id.get(&attempt.session).map_or(0, |s| s.answered_below);
        let remembered = Remembered {
            session: attempt.session,
            sequence: attempt.sequence,
            answered_below: before.max(attempt.answered_below),
            answer,
            owner: None,
        };
        forgotten.extend(self.insert(position, &remembered));
        (remembered, forgotten)
    }

    /// Removes the answers that expire at `position`. Returns the positions whose rows must be
    /// deleted.
    pub(crate) fn expire(&mut self, position: Position, bounds: Bounds, floor: &mut Position) -> Vec<Position> {
        if position.index >= bounds.positions {
            *floor = (*floor).max(Position { index: position.index - bounds.positions + 1, ..position });
        }
        let mut over = self.weight.saturating_sub(bounds.answers);
        for (position, answers) in &self.by_position {
            if over == 0 {
                break;
            }
            over = over.saturating_sub(answers.iter().map(|(.., weight)| weight).sum());
            *floor = (*floor).max(position.next());
        }
        self.forget_below(*floor)
    }

    fn forget_below(&mut self, floor: Position) -> Vec<Position> {
        let mut forgotten = Vec::new();
        while let Some(first) = self.by_position.first_entry().filter(|first| *first.key() < floor) {
            let (position, answers) = first.remove_entry();
            for (session, sequence, weight) in answers {
                self.weight -= weight;
                if let Entry::Occupied(mut session) = self.by_id.entry(session) {
                    session.get_mut().answers.remove(&sequence);
                    if session.get().answers.is_empty() {
                        session.remove();
                    }
                }
            }
            forgotten.push(position);
        }
        forgotten
    }

    /// Adds an answer. Returns the positions that have no answers any more.
    fn insert(&mut self, position: Position, new: &Remembered) -> Vec<Position> {
        let fresh = || Session { answered_below: 0, last: position, answers: BTreeMap::new() };
        let session = self.by_id.entry(new.session).or_insert_with(fresh);
        session.answered_below = session.answered_below.max(new.answered_below);
        session.last = session.last.max(position);
        session.answers.insert(new.sequence, position);
        let weight = weight(&new.answer);
        self.by_position.entry(position).or_default().push((new.session, new.sequence, weight));
        self.weight += weight;

        let mut empty = Vec::new();
        // `split_off` would visit all remaining answers.
        let below = session.answered_below;
        while let Some(first) = session.answers.first_entry().filter(|first| *first.key() < below) {
            let (sequence, position) = first.remove_entry();
            let Entry::Occupied(mut answers) = self.by_position.entry(position) else { continue };
            if let Some(at) = answers.get().iter().position(|(s, q, _)| (*s, *q) == (new.session, sequence)) {
                self.weight -= answers.get_mut().remove(at).2;
            }
            if answers.get().is_empty() {
                answers.remove();
                empty.push(position);
            }
        }
        empty
    }
}

/// Reads a row of the table.
pub(crate) fn decode(key: &Bytes, value: &Bytes) -> Result<(Position, Vec<Remembered>), StoreError> {
    let position = Position::from_bytes(&rows::answer_position(key)?)
        .ok_or_else(|| StoreError::corrupt("a stored answer has no valid position"))?;
    Ok((position, decode_row(&layout::unguard(key, value)?)?))
}

/// Reads the payload of a row.
pub(crate) fn decode_row(payload: &[u8]) -> Result<Vec<Remembered>, StoreError> {
    let (mut row, rest) = rows::decode_first::<Vec<Remembered>>(payload)?;
    if rest.is_empty() {
        return Ok(row);
    }
    let owners = frame::decode::<Vec<Option<SessionId>>>(rest).ok().filter(|owners| owners.len() == row.len());
    let owners = owners.ok_or_else(|| StoreError::corrupt("the owners in a row of answers cannot be read"))?;
    for (answer, owner) in row.iter_mut().zip(owners) {
        answer.owner = owner;
    }
    Ok(row)
}

/// Returns the row under a key, which is empty if there is none.
pub(super) fn get_row(view: &dyn View, key: &[u8]) -> Result<Vec<Remembered>, StoreError> {
    match view.get(Family::Namespace, key)? {
        Some(value) => decode_row(&layout::unguard(key, &value)?),
        None => Ok(Vec::new()),
    }
}

pub(super) fn put_row(batch: &mut Batch, key: Bytes, row: &[Remembered]) {
    if row.iter().all(|answer| answer.owner.is_none()) {
        return rows::put(batch, key, &row);
    }
    let owners = Vec::from_iter(row.iter().map(|answer| answer.owner));
    rows::put(batch, key, &(row, owners));
}

/// Returns the answer to a write from the row of its entry.
pub(crate) fn answer_in<'a>(row: &'a [Remembered], attempt: &WriteId) -> Option<&'a Result<Outcome, Error>> {
    row.iter().find(|r| (r.session, r.sequence) == (attempt.session, attempt.sequence)).map(|r| &r.answer)
}

/// Reads the answer to a write that was executed at `position`.
pub(crate) fn recall(
    view: &dyn View,
    namespace: NamespaceId,
    position: Position,
    attempt: &WriteId,
) -> Result<Option<Result<Outcome, Error>>, StoreError> {
    let key = rows::answer_key(namespace, &position.to_bytes());
    Ok(answer_in(&get_row(view, &key)?, attempt).cloned())
}
