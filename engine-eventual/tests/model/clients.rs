//! Clients with sessions, and the checks of the data that they see.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_engine_eventual::{Clock, Input, Replica, Ticket};
use duet_proto::{
    Action, Answer, BatchResult, Body, Change, Error, Hlc, Lifetime, Mutation, NodeId, Op, Outcome, Record,
    RequestOptions, Stamp, StampWindow, Token,
};
use duet_store::{Family, layout};
use rand::RngExt;

use crate::world::{EPOCH, NAMESPACE, Violation, World, held, superseded_by_delete};

/// A client with a session.
#[derive(Default)]
pub(crate) struct Session {
    pub(crate) token: Option<Token>,
    pub(crate) seen: BTreeMap<Bytes, Stamp>,
    pub(crate) busy: Option<(Ticket, NodeId, Bytes)>,
    /// The beginning of the write in progress.
    began: u64,
    /// The write in progress, with the window of its second copy.
    sent: Option<(Op, StampWindow)>,
    /// Whether the node with the first copy has crashed, so that another node gets the second one.
    pub(crate) broken: bool,
    /// The value of a second copy, and the newer record that its node had already.
    undoes: Option<(NodeId, Body, Stamp)>,
    /// Abandoned writes whose requests may still arrive: their values, and the time before which
    /// they are stamped.
    abandoned: BTreeMap<Bytes, Vec<(Bytes, Hlc)>>,
}

/// The longest time until a request is stamped, in milliseconds.
const PATIENCE_MS: u64 = 100;
/// If two writes are further apart than this, the newer one must win, in milliseconds. Clocks
/// differ by 200 ms, and stamps are up to [`PATIENCE_MS`] ahead of them.
const APART_MS: u64 = 400;

impl World {
    pub(crate) fn clients(&mut self) -> Result<(), Violation> {
        for at in 0..self.sessions.len() {
            if self.sessions[at].busy.is_some() || !self.chance(0.25) {
                continue;
            }
            if std::mem::take(&mut self.sessions[at].broken) {
                self.repeat(at);
                continue;
            }
            let key = Bytes::from(vec![b'k', self.rng.random_range(0..self.plan.keys)]);
            let id = self.pick();
            let token = self.sessions[at].token.clone();
            if self.chance(0.4) {
                self.read(at, id, &key)?;
                continue;
            }
            if self.chance(0.2) {
                self.abandon(at, id, &key);
                continue;
            }
            let before = self.sessions[at].abandoned.get(&key).into_iter().flatten().map(|(_, before)| *before).max();
            let window = StampWindow { after: before.unwrap_or_default(), ..StampWindow::ANY };
            self.tickets += 1;
            let (ticket, deadline_ms) = (Ticket(self.tickets), self.now + 400);
            let value = Bytes::from(format!("v{}", self.tickets));
            let op = if self.chance(self.plan.deletes) {
                Op::Write { mutation: Mutation::delete(key.clone()) }
            } else if self.chance(0.2) {
                let lifetime = Lifetime::Millis(self.rng.random_range(1..1500));
                Op::Batch { actions: vec![Action::Put { key: key.clone(), value, lifetime }] }
            } else {
                Op::Write { mutation: Mutation::put(key.clone(), value) }
            };
            let node = self.nodes.get_mut(&id).unwrap();
            if node.replica.is_some() {
                let seen = token.iter().flat_map(|token| &token.seen).map(|(_, hlc)| *hlc).max().unwrap_or_default();
                let since = Hlc::from_millis(node.clock.now_ms()).max(window.after).max(seen);
                self.sessions[at].sent = Some((op.clone(), StampWindow { since: Some(since), ..window }));
                node.inbox.push(Input::Write { ticket, op, token, options: within(window), deadline_ms });
                (self.sessions[at].busy, self.sessions[at].began) = (Some((ticket, id, key)), self.now);
            }
        }
        Ok(())
    }

    /// Sends the second copy of a write to any node.
    fn repeat(&mut self, at: usize) {
        let (id, Some((op, window))) = (self.pick(), self.sessions[at].sent.take()) else { return };
        self.tickets += 1;
        let (ticket, token) = (Ticket(self.tickets), self.sessions[at].token.clone());
        let key = op.keys().next().cloned().unwrap_or_default();
        let node = self.nodes.get_mut(&id).unwrap();
        if node.replica.is_none() {
            return;
        }
        // A damaged record is written anew, and those of earlier epochs are older, whatever their time.
        let row = node.durable.get(Family::Data, &layout::data_key(NAMESPACE, &key)).unwrap();
        let newer = row.and_then(|row| Record::decode(&key, row).ok()).map(|record| record.stamp);
        // A member that needs other copies always writes.
        let alone = self.plan.copies == 1 && self.members.copies <= 1;
        let newer = newer
            .filter(|stamp| alone && stamp.epoch == EPOCH && window.since.is_some_and(|since| stamp.hlc > since));
        let value = match &op {
            Op::Write { mutation: Mutation { change: Change::Put(value), .. } } => Some(value.clone()),
            _ => None,
        };
        node.inbox.push(Input::Write { ticket, op, token, options: within(window), deadline_ms: self.now + 400 });
        let session = &mut self.sessions[at];
        session.undoes = newer.zip(value).map(|(newer, value)| (id, Body::Value(value), newer));
        session.busy = Some((ticket, id, key));
    }

    /// Sends a write of a session without waiting for it. Later requests may overtake it.
    fn abandon(&mut self, at: usize, id: NodeId, key: &Bytes) {
        self.tickets += 1;
        let (ticket, value) = (Ticket(self.tickets), Bytes::from(format!("v{}", self.tickets)));
        let session = &mut self.sessions[at];
        let before = Hlc::from_millis(self.nodes[&id].clock.now_ms() + PATIENCE_MS);
        session.abandoned.entry(key.clone()).or_default().push((value.clone(), before));
        let (op, window) =
            (Op::Write { mutation: Mutation::put(key.clone(), value) }, StampWindow { before, ..StampWindow::ANY });
        let arrives = self.now + self.rng.random_range(0..5 * PATIENCE_MS);
        let write = Input::Write {
            ticket,
            op,
            token: session.token.clone(),
            options: within(window),
            deadline_ms: arrives + 400,
        };
        self.requests.insert((arrives, self.tickets), (id, write));
    }

    /// Checks that the writes which a session abandoned before it wrote a key as `stamp` stay below
    /// that stamp.
    fn overtake(&mut self, at: usize, key: &Bytes, stamp: Stamp) -> Result<(), Violation> {
        for (value, _) in self.sessions[at].abandoned.remove(key).unwrap_or_default() {
            let done = self.writes.iter().find(|(_, write)| write.body == Body::Value(value.clone()));
            if let Some((done, _)) = done.filter(|(done, _)| **done > stamp) {
                return Err(format!("the abandoned write {done} undoes {stamp}"));
            }
            self.overtaken.insert(value, stamp);
        }
        Ok(())
    }

    fn read(&mut self, at: usize, id: NodeId, key: &Bytes) -> Result<(), Violation> {
        let latest_ms = self.latest_ms();
        let node = &self.nodes[&id];
        let Some(replica) = &node.replica else { return Ok(()) };
        let session = &mut self.sessions[at];
        let op = Op::Get { key: key.clone() };
        let Ok(answer) = replica.read(&*node.durable, &op, session.token.as_ref()) else { return Ok(()) };
        session.token = answer.meta.token;
        let held = held(&*node.durable, key);
        if let Some(seen) = session.seen.get(key) {
            let deleted = held.is_none() && superseded_by_delete(&self.writes, key, *seen, latest_ms);
            if !deleted && held.as_ref().is_none_or(|record| record.stamp < *seen) {
                return Err(format!("a session has seen {seen} and reads {held:?} of {key:?} on {id}"));
            }
        }
        if let Some(record) = held {
            session.seen.insert(key.clone(), record.stamp);
        }
        Ok(())
    }

    /// Handles a replica's answer to a write.
    pub(crate) fn answered(&mut self, ticket: Ticket, answer: Result<Answer, Error>) -> Result<(), Violation> {
        if self.typed.awaits(ticket) {
            return self.typed.answered(ticket, answer);
        }
        let Some(at) = self.sessions.iter().position(|s| s.busy.as_ref().is_some_and(|b| b.0 == ticket)) else {
            self.answers.push(answer);
            return Ok(());
        };
        let session = &mut self.sessions[at];
        let (_, _, key) = session.busy.take().unwrap();
        let undoes = session.undoes.take();
        let Ok(answer) = answer else { return Ok(()) };
        let (Outcome::Written(stamp) | Outcome::Batch(BatchResult { stamp, .. })) = answer.outcome else {
            return Err(format!("{answer:?} to a write"));
        };
        if let Some((id, value, newer)) = undoes
            && stamp.node == id
            && stamp > newer
            && self.writes.get(&stamp).is_some_and(|write| write.body == value)
        {
            return Err(format!("the second copy {stamp} of a write undoes {newer}"));
        }
        let before = session.token.as_ref().and_then(|t| t.seen.iter().map(|(_, hlc)| *hlc).max());
        if before.is_some_and(|before| stamp.hlc <= before) {
            return Err(format!("the write {stamp} is not above its token"));
        }
        session.token = answer.meta.token;
        session.seen.insert(key.clone(), stamp);
        self.overtake(at, &key, stamp)?;
        let began = self.sessions[at].began;
        let of_key = self.acknowledged.entry(key).or_default();
        if let Some((_, older)) = of_key.iter().find(|(at, older)| at + APART_MS < began && *older > stamp) {
            return Err(format!("the newer write {stamp} loses to {older}, which was acknowledged long before"));
        }
        of_key.push((self.now, stamp));
        let copies = self.plan.copies.min(self.members.copies).min(self.members.nodes.len() as u32);
        let holders = self.nodes.values().filter(|n| {
            let held = Replica::open(n.config.clone(), NAMESPACE, EPOCH, &*n.durable).unwrap().unwrap();
            !n.wiped && held.status().frontier.get(stamp.node) >= stamp.hlc
        });
        let holders = holders.count() as u32;
        let Some(write) = self.writes.get_mut(&stamp) else {
            return Err(format!("{stamp} was acknowledged and is lost"));
        };
        write.acknowledged = true;
        if self.switch.target().is_some_and(|target| !target.includes(stamp)) {
            return Err(format!("{stamp} was acknowledged and is not in the base"));
        }
        if holders < copies.saturating_sub(self.wipes) {
            return Err(format!("{stamp} was acknowledged with {holders} of {copies} copies"));
        }
        Ok(())
    }
}

fn within(stamp_window: StampWindow) -> RequestOptions {
    RequestOptions { stamp_window, ..RequestOptions::default() }
}
