//! Clients of counters, sets and maps. Their ledger knows which additions must count in the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_engine_eventual::{Input, Ticket};
use duet_proto::{
    Action, Answer, Element, Error, Hlc, ItemScan, KeyRange, Mutation, NodeId, Op, Outcome, TypedAction, frame,
    row::{self, Count, Life, Part, Row, Slot},
};
use duet_typed::{
    Stored,
    ledger::{Checked, Ledger, SHORT_MS},
};

use crate::{
    checks::records,
    world::{NAMESPACE, START_MS, Violation, World},
};

#[derive(Default)]
pub(crate) struct Typed {
    ledger: Ledger,
    /// The requests without an answer.
    open: BTreeMap<Ticket, usize>,
    pub(crate) checked: Checked,
}

impl Typed {
    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }

    pub(crate) fn answered(&mut self, ticket: Ticket, answer: Result<Answer, Error>) -> Result<(), Violation> {
        let request = self.open.remove(&ticket).unwrap();
        match answer.map(|answer| answer.outcome) {
            Ok(Outcome::Batch(result)) => self.ledger.answered(request, Ok(result)),
            Err(error @ (Error::WrongType { .. } | Error::InvalidRequest { .. })) => Err(format!("refused: {error}")),
            Err(error) => self.ledger.answered(request, Err(error.class())),
            Ok(other) => Err(format!("{other:?} to a batch")),
        }
    }
}

impl World {
    /// Sends some requests to any nodes. They have no sessions, so each removal sees only what its node has.
    pub(crate) fn typed_clients(&mut self) -> Result<(), Violation> {
        while self.chance(0.4) {
            let id = self.pick();
            let node = self.nodes.get_mut(&id).unwrap();
            let Some(replica) = &node.replica else { continue };
            let (request, op) = self.typed.ledger.draw(&mut self.rng);
            self.tickets += 1;
            let ticket = Ticket(self.tickets);
            self.typed.open.insert(ticket, request);
            if op.is_write() {
                let deadline_ms = self.now + 400;
                node.inbox.push(Input::Write { ticket, op, token: None, options: Default::default(), deadline_ms });
            } else {
                self.typed.answered(ticket, replica.read(&*node.durable, &op, None))?;
            }
        }
        Ok(())
    }

    /// Checks that all short lifetimes are over, and that no row is left which no reader needs. The members must be equal.
    pub(crate) fn swept(&self) -> Result<(), String> {
        let held = records(&*self.nodes[self.members.nodes.first().unwrap()].durable).unwrap();
        for (key, record) in &held {
            let needed = match Row::parse(key) {
                None => true,
                Some(Row::Life(_)) => record.deadline().is_some_and(|end| end > self.latest_ms() + SHORT_MS),
                Some(Row::Part(element, Part { writer, slot: Slot::Removed | Slot::Ended })) => {
                    let sum =
                        held.get(&row::part_key(&element, Part { writer, slot: Slot::Sum })).and_then(Count::of);
                    sum.is_some_and(|sum| sum.stamp <= Count::of(record).unwrap().stamp)
                }
                Some(Row::Part(element, _)) => {
                    Life::of(held.get(&row::life_key(&element.key)).map(|life| &life.body)).cut <= record.stamp.hlc
                }
            };
            if !needed {
                return Err(format!("{:?} is not swept: {record:?}", Row::parse(key)));
            }
        }
        Ok(())
    }

    pub(crate) fn judge_typed(&mut self) -> Result<(), Violation> {
        let node = &self.nodes[self.members.nodes.first().unwrap()];
        let all = Op::Items(Box::new(ItemScan::new(KeyRange::all())));
        let answer = node.replica.as_ref().unwrap().read(&*node.durable, &all, None).unwrap();
        let Outcome::Items(page) = answer.outcome else { panic!("{answer:?}") };
        self.typed.checked = self.typed.ledger.judge(&page.items)?;
        Ok(())
    }
}

#[test]
fn an_addition_gets_a_stamp_that_no_cut_hides() {
    let mut world = World::scripted(1, 1, |_| {});
    world.rounds(20);
    // A leader whose clock was ahead has deleted the value in the last epoch.
    let life = Life { cut: Hlc::from_millis(START_MS + world.now + 200), ..Life::default() };
    world.write(1, Mutation::put(row::life_key(b"tags"), frame::encode(&life)));
    let member = Element::member("tags", "a");
    let op = Op::Batch { actions: vec![Action::Typed(TypedAction::Put(member.clone(), Bytes::new()))] };
    let (ticket, deadline_ms) = (Ticket(u64::MAX), world.now + 400);
    world.give(1, Input::Write { ticket, op, token: None, options: Default::default(), deadline_ms });
    world.rounds(5);
    let rows = Stored::new(&*world.nodes[&NodeId(1)].durable, NAMESPACE);
    let found = duet_typed::get(&rows, &member).unwrap();
    assert!(found.as_ref().is_some_and(|item| item.stamp.hlc >= life.cut), "{found:?}");
}
