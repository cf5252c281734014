//! Rules for namespaces that change their mode, within an epoch and at its borders.
//!
//! A [`Chronicle`] contains the requests and answers of clients, each with the epoch of its answer.
//! The [`Journal`] checks the rules that are equal in all epochs: sessions, versions and lost
//! writes. It can, because stamps are ordered by epoch first. This module checks the others:
//!
//! - A strong epoch is linearizable, over the base that it began with.
//! - Each read of a later epoch sees the acknowledged writes of earlier ones. The only exception is
//!   a write of a member that an operator left out.
//! - No session goes back. After a later epoch has answered, an earlier one that is over gives no
//!   more answers.
//!
//! The checker does not read the base of a strong epoch but infers it: for each key, the latest
//! write that it must contain, or a later one. A wrong base in the catalog is therefore found.

use std::collections::{BTreeMap, BTreeSet};

use duet_proto::{Epoch, Mode, NodeId, Stamp, Token, origin};

use super::{
    History, Key, Operation, Step, Value, Verdict,
    eventual::{Act, Event, Holding, Journal},
    linearizable,
    stamps::{Shown, in_order},
};

/// How an epoch ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The mode of the next epoch.
    pub to: Mode,
    /// Members that did not take part.
    pub apart: Vec<NodeId>,
    /// Whether these members may have the only copies of acknowledged writes, because an operator
    /// left them out.
    pub alone: bool,
    /// Members whose writes an operator has given up since.
    pub forgotten: Vec<NodeId>,
}

/// The epochs of a namespace, according to the catalog.
#[derive(Clone, Debug)]
pub struct Epochs {
    /// The mode of the first epoch.
    pub first: Mode,
    /// The epochs that have ended.
    pub ended: BTreeMap<Epoch, Ended>,
}

impl Epochs {
    /// Returns the mode of an epoch.
    #[must_use]
    pub fn mode(&self, epoch: Epoch) -> Mode {
        let before = self.ended.range(..epoch).next_back();
        before.map_or(self.first, |(_, ended)| ended.to)
    }

    /// Returns whether a write may be missing from later epochs until its member has returned.
    fn owed(&self, stamp: Stamp) -> bool {
        self.ended
            .get(&stamp.epoch)
            .is_some_and(|ended| ended.alone && ended.apart.contains(&origin::node(stamp.node)))
    }

    /// Returns whether an operator has given up a write.
    fn given_up(&self, stamp: Stamp) -> bool {
        self.owed(stamp)
            && self.ended.get(&stamp.epoch).is_some_and(|ended| ended.forgotten.contains(&origin::node(stamp.node)))
    }
}

/// An answer.
#[derive(Clone, Debug)]
pub struct Told {
    /// The request and its result, for one key.
    pub operation: Operation,
    /// The session. `None` for a request without the guarantees of sessions.
    pub session: Option<u32>,
    /// The tokens of the session at the time of the request.
    pub tokens: Vec<Token>,
    /// The epoch that answered.
    pub epoch: Epoch,
    /// The records that were read.
    pub reads: Vec<(Key, Option<(Stamp, Value)>)>,
}

/// The requests and answers of the clients of one namespace.
#[derive(Clone, Debug, Default)]
pub struct Chronicle {
    journal: Journal,
    told: Vec<Told>,
    /// Operations with an unknown outcome.
    unknown: Vec<Operation>,
    /// The latest epoch that has answered each client.
    reached: BTreeMap<u32, Epoch>,
}

impl Chronicle {
    /// Returns all writes that are known to have happened.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Returns the answers in the order of their arrival.
    #[must_use]
    pub fn told(&self) -> &[Told] {
        &self.told
    }

    /// Notes the beginning of a request. From now on, clients may see its writes.
    pub fn begin(&mut self, step: &Step, called: i64) {
        for (key, value) in step.then.iter().chain(&step.otherwise) {
            self.journal.begin(*key, *value, called);
        }
    }

    /// Notes that an operation was refused, so that it has not run and never will.
    ///
    /// # Errors
    /// If a client has seen its effect.
    pub fn refused(&mut self, step: &Step, called: i64) -> Result<(), String> {
        let mut changes = step.then.iter().chain(&step.otherwise);
        changes.try_for_each(|(key, value)| self.journal.refused(*key, *value, called))
    }

    /// Notes an operation with an unknown outcome.
    pub fn lost(&mut self, operation: Operation) {
        self.unknown.push(Operation { returned: None, stamp: None, ..operation });
    }

    /// Notes the answer to a client.
    ///
    /// # Errors
    /// If it contradicts an earlier answer by itself.
    pub fn answer(&mut self, mut told: Told) -> Result<(), String> {
        let Told { operation, session, tokens, epoch, reads } = &mut told;
        let reached = self.reached.entry(operation.client).or_insert(*epoch);
        if *epoch < *reached {
            let client = operation.client;
            return Err(format!(
                "client {client} got an answer from epoch {epoch} after one from {reached}: {operation:?}"
            ));
        }
        *reached = *epoch;
        operation.step.reads = reads.iter().map(|(key, found)| (*key, found.map(|(_, value)| value))).collect();
        let (called, returned) = (operation.called, operation.returned.unwrap_or(operation.called));
        let event = |act| Event { session: *session, called, returned, tokens: tokens.clone(), act };
        let (done, undone) = match operation.step.held {
            Some(false) => (&operation.step.otherwise, &operation.step.then),
            _ => (&operation.step.then, &operation.step.otherwise),
        };
        undone.iter().try_for_each(|(key, value)| self.journal.refused(*key, *value, called))?;
        for (key, value) in done {
            let Some(stamp) = operation.stamp else {
                return Err(format!("an answer without a version: {operation:?}"));
            };
            if stamp.epoch != *epoch {
                return Err(format!("a write of epoch {epoch} got the version {stamp}: {operation:?}"));
            }
            self.journal.told(event(Act::Write { key: *key, value: *value, stamp: Some(stamp) }))?;
        }
        for (key, found) in reads {
            if let Some((stamp, _)) = found
                && stamp.epoch > *epoch
            {
                return Err(format!("{stamp} of key {key} was read in epoch {epoch}: {operation:?}"));
            }
            self.journal.told(event(Act::Read { key: *key, found: *found }))?;
        }
        self.told.push(told);
        Ok(())
    }

    /// Notes that a client has given up its write of `value`, and then written the key as `later`.
    ///
    /// # Errors
    /// If `value` has a higher version.
    pub fn overtaken(&mut self, value: Value, later: Stamp) -> Result<(), String> {
        self.journal.overtaken(value, later)
    }

    /// Notes that a session was told of the loss of the writes after `kept`.
    pub fn rewound(&mut self, session: u32, kept: &Token) {
        self.journal.rewound(session, kept);
    }

    /// Notes a record that was found on a disk.
    ///
    /// # Errors
    /// If no operation wrote it, or another write has its version.
    pub fn found(&mut self, key: Key, stamp: Stamp, value: Option<Value>) -> Result<(), String> {
        self.journal.note(stamp, key, value)
    }

    /// Checks that all answers are consistent.
    ///
    /// # Errors
    /// The first contradiction.
    pub fn judge(&self, epochs: &Epochs) -> Result<(), String> {
        self.journal.sessions_hold()?;
        self.borders_hold(epochs)?;
        self.ended_epochs_give_no_answers(epochs)?;
        self.strong_epochs_hold(epochs)
    }

    /// Checks that each read of a later epoch shows the acknowledged writes of earlier ones.
    fn borders_hold(&self, epochs: &Epochs) -> Result<(), String> {
        let mut required = BTreeMap::new();
        for told in &self.told {
            for (key, found) in &told.reads {
                let least =
                    *required.entry((*key, told.epoch)).or_insert_with(|| self.required(epochs, *key, told.epoch));
                let Operation { called, returned, .. } = told.operation;
                let event = Event {
                    session: None,
                    called,
                    returned: returned.unwrap_or(called),
                    tokens: told.tokens.clone(),
                    act: Act::Read { key: *key, found: *found },
                };
                let shown = self.journal.at_least(&event, *key, least, *found);
                shown.map_err(|what| format!("at the border of epoch {}: {what}", told.epoch))?;
            }
        }
        Ok(())
    }

    /// Returns the latest write of a key that an epoch must begin with.
    fn required(&self, epochs: &Epochs, key: Key, epoch: Epoch) -> Option<Stamp> {
        let before = |stamp: Stamp| stamp.epoch < epoch && !epochs.owed(stamp);
        let mut writes = self.journal.writes().rev();
        writes.find(|(stamp, write)| write.key == key && write.acknowledged && before(*stamp)).map(|(stamp, _)| stamp)
    }

    /// Checks that no client got an answer from an epoch after its end. A strong epoch may not
    /// answer at all once a later strong one has answered. An eventual epoch may not accept writes
    /// once any later one has answered, except from members that were left out.
    fn ended_epochs_give_no_answers(&self, epochs: &Epochs) -> Result<(), String> {
        // The time of the first answer of each epoch. Requests that begin after it are too late for
        // earlier epochs.
        let mut answered: BTreeMap<Epoch, i64> = BTreeMap::new();
        for told in &self.told {
            let Some(returned) = told.operation.returned else { continue };
            answered.entry(told.epoch).and_modify(|first| *first = returned.min(*first)).or_insert(returned);
        }
        for told in &self.told {
            let strong = epochs.mode(told.epoch) == Mode::Strong;
            let apart = |stamp: Stamp| {
                epochs.ended.get(&stamp.epoch).is_some_and(|e| e.apart.contains(&origin::node(stamp.node)))
            };
            let bound = strong || told.operation.stamp.is_some_and(|stamp| !apart(stamp));
            let reads_only = told.operation.stamp.is_none();
            let over = |later: Epoch| !(strong && reads_only) || epochs.mode(later) == Mode::Strong;
            let mut later = answered.iter().filter(|(epoch, _)| **epoch > told.epoch && over(**epoch));
            if bound && let Some((epoch, _)) = later.find(|(_, first)| **first < told.operation.called) {
                return Err(format!(
                    "epoch {epoch} had answered already, but epoch {} answered later: {told:?}",
                    told.epoch
                ));
            }
        }
        Ok(())
    }

    /// Checks that each strong epoch is linearizable, and that its versions rise.
    fn strong_epochs_hold(&self, epochs: &Epochs) -> Result<(), String> {
        let all: BTreeSet<Epoch> = self.told.iter().map(|told| told.epoch).collect();
        for epoch in all.into_iter().filter(|epoch| epochs.mode(*epoch) == Mode::Strong) {
            let here: Vec<&Told> = self.told.iter().filter(|told| told.epoch == epoch).collect();
            let keys: BTreeSet<Key> = here.iter().flat_map(|told| told.operation.step.keys()).collect();
            for key in keys {
                let of = |told: &&&Told| told.operation.step.keys().contains(&key);
                let mine: Vec<&Told> = here.iter().filter(of).copied().collect();
                in_order(key, shown(&mine, key)).map_err(|what| format!("in epoch {epoch}: {what}"))?;
                match linearizable(&self.history(epochs, epoch, key, &mine)) {
                    Verdict::Linearizable => {}
                    Verdict::Undecided => {
                        return Err(format!("the checker could not decide epoch {epoch} within its steps"));
                    }
                    Verdict::Broken(told) => {
                        return Err(format!("epoch {epoch} is not linearizable:\n  {}", told.join("\n  ")));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the history of a key in an epoch: the base and possible late writes, the answers,
    /// and operations with an unknown outcome.
    fn history(&self, epochs: &Epochs, epoch: Epoch, key: Key, told: &[&Told]) -> History {
        const BEFORE: i64 = -3;
        let mut history = History::default();
        let required = self.required(epochs, key, epoch);
        for (stamp, write) in self.journal.writes().filter(|(stamp, write)| write.key == key && stamp.epoch < epoch) {
            let step = Step::write(key, write.value);
            let operation = |called, returned| Operation { client: 0, called, returned, step, stamp: None };
            match required {
                Some(required) if stamp == required => history.push(operation(BEFORE, Some(BEFORE + 1))),
                Some(required) if stamp < required => {}
                _ => history.push(operation(BEFORE + 2, None)),
            }
        }
        let end = told.iter().filter_map(|told| told.operation.returned).max().unwrap_or(i64::MAX);
        for operation in self.unknown.iter().filter(|o| o.called <= end && o.step.keys().contains(&key)) {
            // The version of a value tells in which epoch it was written.
            let elsewhere = |value| self.journal.version(value).is_some_and(|stamp| stamp.epoch != epoch);
            if !operation.step.values().any(elsewhere) {
                history.push(operation.clone());
            }
        }
        told.iter().for_each(|told| history.push(told.operation.clone()));
        history
    }

    /// Checks a member that has received everything: no acknowledged write is missing, and no
    /// delete was undone.
    ///
    /// # Errors
    /// The first fault.
    pub fn complete(&self, epochs: &Epochs, holding: &Holding) -> Result<(), String> {
        self.journal.complete(holding, |stamp| epochs.given_up(stamp))
    }
}

/// Returns the versions of a key that the answers contain.
fn shown(told: &[&Told], key: Key) -> Vec<Shown> {
    let mut list = Vec::new();
    for Told { operation: Operation { called, returned, stamp, .. }, reads, .. } in told {
        let (called, Some(returned)) = (*called, *returned) else { continue };
        if let Some(stamp) = *stamp {
            list.push(Shown { called, returned, stamp, wrote: true });
            continue;
        }
        let found = reads.iter().filter(|(of, _)| *of == key).filter_map(|(_, found)| *found);
        list.extend(found.map(|(stamp, _)| Shown { called, returned, stamp, wrote: false }));
    }
    list
}

#[cfg(test)]
#[path = "epochs_tests.rs"]
mod tests;
