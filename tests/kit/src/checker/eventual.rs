//! Rules for eventual namespaces: what a session must see, which writes a replica must have, and
//! that no write is lost or returns.
//!
//! The rules do not depend on how replicas spread writes. A [`Journal`] collects all writes that
//! are known to have happened, from the answers of clients and from the records on disks. Its other
//! methods check these writes.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{Hlc, NodeId, Stamp, Token};

use super::{Key, Value};

/// An operation of a client in an eventual namespace, and its answer.
#[derive(Clone, Debug)]
pub struct Event {
    /// The session. `None` for a request without the guarantees of sessions.
    pub session: Option<u32>,
    /// The time of the request, in any unit that rises.
    pub called: i64,
    /// The time of the answer.
    pub returned: i64,
    /// The tokens of the session at the time of the request.
    pub tokens: Vec<Token>,
    /// The request and its result.
    pub act: Act,
}

/// An operation and its outcome.
#[derive(Clone, Debug)]
pub enum Act {
    /// A write, or a delete.
    Write {
        /// The key.
        key: Key,
        /// The new value; `None` for a delete.
        value: Option<Value>,
        /// The version written; `None` if the outcome is unknown.
        stamp: Option<Stamp>,
    },
    /// A read.
    Read {
        /// The key.
        key: Key,
        /// The record that was read.
        found: Option<(Stamp, Value)>,
    },
}

/// The durable records of a replica, and the writes that it claims to have.
#[derive(Clone, Debug, Default)]
pub struct Holding {
    /// For each origin, the time up to which the replica claims to have all writes.
    pub frontier: BTreeMap<NodeId, Hlc>,
    /// The record of each key; a value of `None` is a tombstone.
    pub records: BTreeMap<Key, (Stamp, Option<Value>)>,
}

impl Holding {
    /// Returns whether the replica claims to have the write with this stamp.
    #[must_use]
    pub fn claims(&self, stamp: Stamp) -> bool {
        self.frontier.get(&stamp.node).is_some_and(|hlc| stamp.hlc <= *hlc)
    }
}

/// A write that has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) value: Option<Value>,
    pub(super) acknowledged: bool,
}

/// All writes that are known to have happened, and those that may have.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    writes: BTreeMap<Stamp, Write>,
    /// The version of each value that was found. A value with two versions was written twice.
    versions: BTreeMap<Value, Stamp>,
    /// The key of each value in any request. Values are unique.
    values: BTreeMap<Value, Key>,
    /// The keys that any request has deleted.
    deletes: BTreeSet<Key>,
    /// Deletes with an unknown outcome: the key and the time of the request.
    open: Vec<(Key, i64)>,
    events: Vec<Event>,
    /// The sessions that were told of lost writes, by the number of events until then.
    rewinds: BTreeMap<usize, Vec<(u32, Token)>>,
    /// Values whose write ended without an answer before their client wrote the key again, with the
    /// version of that later write.
    overtaken: BTreeMap<Value, Stamp>,
}

impl Journal {
    /// Returns all writes that are known to have happened, ordered by version.
    pub(super) fn writes(&self) -> impl DoubleEndedIterator<Item = (Stamp, &Write)> {
        self.writes.iter().map(|(stamp, write)| (*stamp, write))
    }

    /// Returns the version of a value, if it was found.
    pub(super) fn version(&self, value: Value) -> Option<Stamp> {
        self.versions.get(&value).copied()
    }

    /// Returns the number of acknowledged writes.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.writes.values().filter(|write| write.acknowledged).count()
    }

    /// Notes the beginning of a write. From now on, clients may see it.
    pub fn begin(&mut self, key: Key, value: Option<Value>, called: i64) {
        match value {
            Some(value) => drop(self.values.insert(value, key)),
            None => {
                self.deletes.insert(key);
                self.open.push((key, called));
            }
        }
    }

    /// Notes that a write was refused, so that it has not run and never will.
    ///
    /// # Errors
    /// If a client has seen it.
    pub fn refused(&mut self, key: Key, value: Option<Value>, called: i64) -> Result<(), String> {
        match value {
            None => self.settled(key, called),
            Some(value) => {
                self.values.remove(&value);
                if let Some((stamp, _)) = self.writes.iter().find(|(_, write)| write.value == Some(value)) {
                    return Err(format!("{value} of key {key} was written as {stamp}"));
                }
            }
        }
        Ok(())
    }

    /// Removes a delete from those with an unknown version.
    fn settled(&mut self, key: Key, called: i64) {
        if let Some(at) = self.open.iter().position(|open| *open == (key, called)) {
            self.open.swap_remove(at);
        }
    }

    /// Notes the answer to a client.
    ///
    /// # Errors
    /// If it contradicts an earlier answer by itself.
    pub fn told(&mut self, event: Event) -> Result<(), String> {
        match event.act {
            Act::Write { key, value, stamp: Some(stamp) } => {
                // Tokens of different epochs cannot be compared. Each later epoch is above all
                // earlier ones.
                let seen =
                    event.tokens.iter().flat_map(|token| token.seen.iter().map(|(_, hlc)| (token.epoch, *hlc)));
                let above = seen.max();
                if event.session.is_some() && above.is_some_and(|above| (stamp.epoch, stamp.hlc) <= above) {
                    return Err(format!(
                        "the write {stamp} of key {key} is not above what its session has seen: {event:?}"
                    ));
                }
                self.note(stamp, key, value)?;
                if value.is_none() {
                    self.settled(key, event.called);
                }
                let write = Write { key, value, acknowledged: true };
                self.writes.insert(stamp, write);
            }
            Act::Write { .. } | Act::Read { found: None, .. } => {}
            Act::Read { key, found: Some((stamp, value)) } => self.note(stamp, key, Some(value))?,
        }
        self.events.push(event);
        Ok(())
    }

    /// Notes that a client has written a key as `later`, after its write of `value` to this key had
    /// ended without an answer.
    ///
    /// # Errors
    /// If `value` has a higher version.
    pub fn overtaken(&mut self, value: Value, later: Stamp) -> Result<(), String> {
        self.overtaken.entry(value).or_insert(later);
        self.version(value).map_or(Ok(()), |stamp| self.stays_below(value, stamp))
    }

    /// Notes that a session was told of the loss of the writes after `kept`. It must still see all others.
    pub fn rewound(&mut self, session: u32, kept: &Token) {
        self.rewinds.entry(self.events.len()).or_default().push((session, kept.clone()));
    }

    fn stays_below(&self, value: Value, stamp: Stamp) -> Result<(), String> {
        match self.overtaken.get(&value) {
            Some(later) if stamp > *later => {
                Err(format!("an abandoned write of {value}, as {stamp}, undoes a later one of its client, {later}"))
            }
            _ => Ok(()),
        }
    }

    /// Notes a record that was found, and thereby the write that made it.
    ///
    /// # Errors
    /// If no operation wrote it, or another write has its stamp.
    pub fn note(&mut self, stamp: Stamp, key: Key, value: Option<Value>) -> Result<(), String> {
        let write = Write { key, value, acknowledged: false };
        if let Some(before) = self.writes.get(&stamp) {
            return match (before.key, before.value) == (key, value) {
                true => Ok(()),
                false => Err(format!("the stamp {stamp} was given to two writes: {before:?} and {write:?}")),
            };
        }
        let known = match value {
            Some(value) => self.values.get(&value) == Some(&key),
            None => self.deletes.contains(&key),
        };
        if !known {
            return Err(format!("{stamp}: no client wrote {value:?} to key {key}"));
        }
        if let Some(value) = value {
            let first = *self.versions.entry(value).or_insert(stamp);
            if first != stamp {
                return Err(format!("{value} of key {key} was written twice, as {first} and as {stamp}"));
            }
            self.stays_below(value, stamp)?;
        }
        self.writes.insert(stamp, write);
        Ok(())
    }

    /// Checks that the newer of two acknowledged writes of a key wins, if it began at least `apart`
    /// after the end of the other.
    ///
    /// # Errors
    /// The first pair in which the older write wins.
    pub fn newer_wins(&self, apart: i64) -> Result<(), String> {
        let written = |event: &Event| match event.act {
            Act::Write { key, stamp: Some(stamp), .. } => Some((key, stamp, event.called, event.returned)),
            _ => None,
        };
        let mut writes: BTreeMap<Key, Vec<(Stamp, i64, i64)>> = BTreeMap::new();
        for (key, stamp, called, returned) in self.events.iter().filter_map(written) {
            writes.entry(key).or_default().push((stamp, called, returned));
        }
        for (key, writes) in &writes {
            for (newer, called, _) in writes {
                let older = writes.iter().find(|(older, _, returned)| returned + apart < *called && older > newer);
                if let Some((older, ..)) = older {
                    return Err(format!("the newer write {newer} of key {key} loses to {older}"));
                }
            }
        }
        Ok(())
    }

    /// Checks that each read shows everything that its session has seen: the writes in its token,
    /// its own writes, and its earlier reads of the key.
    ///
    /// # Errors
    /// The first read that shows less.
    pub fn sessions_hold(&self) -> Result<(), String> {
        let mut seen: BTreeMap<(u32, Key), Stamp> = BTreeMap::new();
        for (at, event) in self.events.iter().enumerate() {
            for (rewound, kept) in self.rewinds.get(&at).into_iter().flatten() {
                let is_lost = |stamp: &Stamp| {
                    stamp.epoch == kept.epoch
                        && kept.seen.iter().any(|(node, end)| *node == stamp.node && *end < stamp.hlc)
                };
                seen.retain(|(session, _), stamp| session != rewound || !is_lost(stamp));
            }
            let Some(session) = event.session else { continue };
            match event.act {
                Act::Write { key, stamp: Some(stamp), .. } => {
                    let before = seen.entry((session, key)).or_insert(stamp);
                    *before = stamp.max(*before);
                }
                Act::Write { .. } => {}
                Act::Read { key, found } => {
                    let own = seen.get(&(session, key)).copied();
                    let least = own.max(event.tokens.iter().filter_map(|token| self.covered(key, token)).max());
                    let Some(now) = self.at_least(event, key, least, found)? else { continue };
                    seen.insert((session, key), now);
                }
            }
        }
        Ok(())
    }

    /// Returns the latest write of a key that a token covers.
    fn covered(&self, key: Key, token: &Token) -> Option<Stamp> {
        let seen = |stamp: &Stamp| {
            let seen = token.seen.iter().find(|(node, _)| *node == stamp.node);
            stamp.epoch == token.epoch && seen.is_some_and(|(_, hlc)| stamp.hlc <= *hlc)
        };
        self.writes.iter().rev().find(|(stamp, write)| write.key == key && seen(stamp)).map(|(stamp, _)| *stamp)
    }

    /// Returns the earliest record that a read may have shown if it had to show `least`.
    pub(super) fn at_least(
        &self,
        event: &Event,
        key: Key,
        least: Option<Stamp>,
        found: Option<(Stamp, Value)>,
    ) -> Result<Option<Stamp>, String> {
        match (found, least) {
            (Some((stamp, _)), Some(least)) if stamp < least => {
                Err(format!("a session that had seen {least} of key {key} was shown {stamp}: {event:?}"))
            }
            (Some((stamp, _)), _) => Ok(Some(stamp)),
            (None, None) => Ok(None),
            (None, Some(least)) => {
                // A delete has removed the key: the first one after `least`, a later one, or one
                // with an unknown version.
                let deleted = self.deleted_from(key, least);
                if deleted.is_none() && !self.maybe_deleted(key, event.returned) {
                    return Err(format!("a session that had seen {least} of key {key} was shown nothing: {event:?}"));
                }
                Ok(Some(deleted.filter(|_| !self.maybe_deleted(key, event.returned)).unwrap_or(least)))
            }
        }
    }

    /// Returns the first known delete of a key at or after `stamp`.
    fn deleted_from(&self, key: Key, stamp: Stamp) -> Option<Stamp> {
        let mut later = self.writes.range(stamp..);
        later.find(|(_, write)| write.key == key && write.value.is_none()).map(|(stamp, _)| *stamp)
    }

    /// Returns whether a delete with an unknown version may have happened by then.
    fn maybe_deleted(&self, key: Key, by: i64) -> bool {
        self.open.iter().any(|(of, called)| *of == key && *called <= by)
    }

    /// Checks that a replica has all writes that its frontier covers, or later ones of the same
    /// keys.
    ///
    /// # Errors
    /// The first missing write.
    pub fn claims_hold(&self, holding: &Holding) -> Result<(), String> {
        match self.writes.iter().find(|(stamp, write)| holding.claims(**stamp) && !self.held(holding, **stamp, write))
        {
            None => Ok(()),
            Some((stamp, write)) => Err(format!(
                "it claims {stamp} ({write:?}) with the frontier {:?}, but has {:?}",
                holding.frontier,
                holding.records.get(&write.key)
            )),
        }
    }

    /// Checks that the origin of each acknowledged write still claims it. The origin may only
    /// acknowledge durable writes.
    ///
    /// # Errors
    /// The first lost write.
    pub fn origin_keeps(&self, origin: NodeId, holding: &Holding) -> Result<(), String> {
        let mut own = self.writes.iter().filter(|(stamp, write)| stamp.node == origin && write.acknowledged);
        match own.find(|(stamp, _)| !holding.claims(**stamp)) {
            None => Ok(()),
            Some((stamp, write)) => Err(format!("{stamp} ({write:?}) was acknowledged and is lost")),
        }
    }

    /// Checks that each acknowledged write is on at least `copies` disks.
    ///
    /// # Errors
    /// The first write with fewer copies.
    pub fn copies_hold(&self, copies: u32, disks: &BTreeMap<NodeId, Holding>) -> Result<(), String> {
        for (stamp, write) in self.writes.iter().filter(|(_, write)| write.acknowledged) {
            let there = |holding: &&Holding| {
                holding.claims(*stamp) || holding.records.get(&write.key).is_some_and(|(held, _)| held >= stamp)
            };
            let count = disks.values().filter(there).count();
            if count < copies as usize {
                return Err(format!(
                    "{stamp} ({write:?}) was acknowledged with {copies} copies, but only {count} exist"
                ));
            }
        }
        Ok(())
    }

    /// Checks a replica that has received everything: no acknowledged write is missing, and no
    /// delete was undone. Each key must have the latest known write, or a later one with an unknown
    /// outcome.
    ///
    /// # Errors
    /// The first wrong key.
    pub fn complete(&self, holding: &Holding, is_given_up: impl Fn(Stamp) -> bool) -> Result<(), String> {
        for (stamp, write) in self.writes.iter().filter(|(_, write)| write.acknowledged) {
            if !is_given_up(*stamp) && !self.held(holding, *stamp, write) {
                let found = holding.records.get(&write.key);
                let what =
                    if write.value.is_none() { "a delete was undone" } else { "an acknowledged write is lost" };
                return Err(format!("{what}: {stamp} ({write:?}), found {found:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether a replica has a write or a later one of the same key.
    fn held(&self, holding: &Holding, stamp: Stamp, write: &Write) -> bool {
        match holding.records.get(&write.key) {
            Some((held, _)) => *held >= stamp,
            // The replica may have forgotten a tombstone.
            None => self.deleted_from(write.key, stamp).is_some() || self.maybe_deleted(write.key, i64::MAX),
        }
    }
}

/// The state of a replica at earlier checks. Its frontier and keys never go back, and forgotten
/// records do not return.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    seen: BTreeMap<Key, Stamp>,
    frontier: BTreeMap<NodeId, Hlc>,
    present: Vec<Key>,
}

impl Memory {
    /// Compares the state of the replica with earlier ones.
    ///
    /// # Errors
    /// The first record that went back or returned.
    pub fn look(&mut self, holding: &Holding) -> Result<(), String> {
        for (origin, hlc) in &self.frontier {
            if holding.frontier.get(origin).is_none_or(|now| now < hlc) {
                return Err(format!("its frontier went back: {:?}, before {:?}", holding.frontier, self.frontier));
            }
        }
        for (key, (stamp, _)) in &holding.records {
            let Some(seen) = self.seen.get(key) else { continue };
            if !self.present.contains(key) && stamp <= seen {
                return Err(format!("{stamp} of key {key} returned after {seen} was forgotten"));
            }
            if stamp < seen {
                return Err(format!("key {key} went back from {seen} to {stamp}"));
            }
        }
        self.frontier.clone_from(&holding.frontier);
        self.present = holding.records.keys().copied().collect();
        self.seen.extend(holding.records.iter().map(|(key, (stamp, _))| (*key, *stamp)));
        Ok(())
    }
}

#[cfg(test)]
#[path = "eventual_tests.rs"]
mod tests;
