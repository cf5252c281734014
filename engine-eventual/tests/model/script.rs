//! Worlds without random events.

use std::collections::BTreeSet;

use bytes::Bytes;
use duet_engine_eventual::{Config, Input, Members, Replica, Start, Ticket};
use duet_proto::{Mutation, NodeId, Op, Record};

use crate::{
    faults::Plan,
    world::{START_MS, SimClock, World, held},
};

impl World {
    /// Creates a world without random events.
    pub(crate) fn scripted(nodes: u32, copies: u32, configure: fn(&mut Config)) -> World {
        let mut world = World::new(0, Plan::draw, |_: &mut Config| {});
        let ids: BTreeSet<NodeId> = (1..=nodes).map(NodeId).collect();
        (world.calm, world.configure, world.plan.copies) = (true, configure, copies);
        world.members = Members { version: 1, nodes: ids.clone(), copies, ..Members::default() };
        world.nodes.clear();
        for id in ids {
            world.add(id, Start::Founder, world.members.clone());
        }
        world
    }

    /// Adds a node to the founders, which have all lower ids. Its first copy begins.
    pub(crate) fn join(&mut self, new: u32) {
        self.members =
            Members { version: 2, nodes: (1..=new).map(NodeId).collect(), copies: 1, ..Members::default() };
        self.add(NodeId(new), Start::Joining, self.members.clone());
        (1..new).for_each(|id| self.give(id, Input::Members(self.members.clone())));
    }

    /// Runs a number of rounds.
    pub(crate) fn rounds(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.round().unwrap();
        }
    }

    /// Runs rounds until a condition holds.
    pub(crate) fn until(&mut self, mut holds: impl FnMut(&World) -> bool) {
        let until = self.now + 600_000;
        while !holds(self) {
            assert!(self.now < until, "the condition never holds");
            self.rounds(1);
        }
    }

    /// Runs rounds until two nodes have the same data.
    pub(crate) fn until_equal(&mut self, a: u32, b: u32) {
        self.rounds(20);
        let until = self.now + 600_000;
        while self.replica(a).status().summary != self.replica(b).status().summary {
            assert!(self.now < until, "{:?} and {:?}", self.replica(a).status(), self.replica(b).status());
            self.rounds(1);
        }
    }

    /// Sends a write of a client without a session.
    pub(crate) fn write(&mut self, id: u32, mutation: Mutation) {
        self.send(id, Op::Write { mutation });
    }

    /// The same for any kind of write.
    pub(crate) fn send(&mut self, id: u32, op: Op) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline_ms = self.now + 400;
        self.give(id, Input::Write { ticket, op, token: None, options: Default::default(), deadline_ms });
    }

    pub(crate) fn give(&mut self, id: u32, input: Input) {
        self.nodes.get_mut(&NodeId(id)).unwrap().inbox.push(input);
    }

    pub(crate) fn replica(&self, id: u32) -> &Replica {
        self.nodes[&NodeId(id)].replica.as_ref().unwrap()
    }

    /// Returns a node's durable record of a key.
    pub(crate) fn holds(&self, id: u32, key: &str) -> Option<Record> {
        held(&*self.nodes[&NodeId(id)].durable, &Bytes::copy_from_slice(key.as_bytes()))
    }

    /// Restores or cuts a link in both directions.
    pub(crate) fn link(&mut self, a: u32, b: u32, up: bool) {
        for link in [(NodeId(a), NodeId(b)), (NodeId(b), NodeId(a))] {
            if up {
                self.cut.remove(&link)
            } else {
                self.cut.insert(link)
            };
        }
    }

    /// Gives a node a clock that differs from the others by this much, and that it believes to be right.
    pub(crate) fn skew(&mut self, id: u32, skew_ms: u64) {
        let node = self.nodes.get_mut(&NodeId(id)).unwrap();
        node.skew_ms = skew_ms;
        node.clock = SimClock::new(START_MS + self.now + skew_ms, self.now, false);
    }

    /// Moves a node's wall clock to this distance from the correct time.
    pub(crate) fn jump(&mut self, id: u32, jumped_ms: i64) {
        let node = self.nodes.get_mut(&NodeId(id)).unwrap();
        (node.skew_ms, node.jumped_ms) = (0, jumped_ms);
    }
}
