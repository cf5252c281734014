//! Faults and changes of the members, drawn from the seed.

use std::collections::{BTreeMap, BTreeSet};

use duet_engine_eventual::{Change, Input, Members, Replica, Start};
use duet_proto::{Boot, NodeId};
use duet_store::{Family, Store, layout};
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    checks::records,
    world::{EPOCH, NAMESPACE, START_MS, SimClock, World, follows_wall},
};

/// The probabilities of faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) nodes: u32,
    pub(crate) copies: u32,
    pub(crate) keys: u8,
    pub(crate) loss: f64,
    pub(crate) duplicates: f64,
    pub(crate) long_delays: f64,
    pub(crate) crashes: f64,
    pub(crate) partitions: f64,
    pub(crate) changes: f64,
    pub(crate) deletes: f64,
    /// How soon a node receives a change of the members: the chance in each round.
    pub(crate) adopts: f64,
    /// How often a disk is lost, if that is allowed at all.
    pub(crate) wipes: f64,
    /// How often an attempt to end the epoch begins.
    pub(crate) switches: f64,
    /// Whether the epoch begins with records of an earlier one.
    pub(crate) heirs: bool,
    /// How often a record of one member is damaged while the others have it.
    pub(crate) damages: f64,
    /// How often the clock of a node jumps, by a second or more. Only one clock is wrong at a time.
    pub(crate) jumps: f64,
    /// Whether clients also use counters, sets and maps.
    pub(crate) typed: bool,
}

impl Plan {
    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Plan {
        let nodes = rng.random_range(3..=5);
        let mut some = |most: f64| if rng.random_bool(0.3) { 0.0 } else { rng.random_range(0.0..most) };
        Plan {
            loss: some(0.2),
            duplicates: some(0.2),
            long_delays: some(0.15),
            crashes: some(0.03),
            partitions: some(0.05),
            changes: some(0.03),
            rounds: 320,
            nodes,
            copies: rng.random_range(1..=nodes.min(3)),
            keys: rng.random_range(2..=10),
            deletes: rng.random_range(0.1..0.6),
            adopts: 0.05,
            wipes: 0.004,
            switches: 0.0,
            heirs: false,
            damages: 0.0,
            jumps: 0.0,
            typed: false,
        }
    }

    /// Members join and leave while links are cut, and nodes receive these changes late.
    pub(crate) fn restless(rng: &mut ChaCha8Rng) -> Plan {
        let (loss, duplicates, long_delays, crashes) = (0.0, 0.0, 0.0, 0.0);
        let (partitions, changes, adopts) = (0.06, 0.1, 0.012);
        Plan {
            loss,
            duplicates,
            long_delays,
            crashes,
            partitions,
            changes,
            rounds: 320,
            nodes: 3,
            copies: 1,
            keys: rng.random_range(3..=6),
            deletes: 0.5,
            adopts,
            wipes: 0.0,
            switches: 0.0,
            heirs: false,
            damages: 0.0,
            jumps: 0.0,
            typed: false,
        }
    }

    /// Like `restless`, and disks are lost as soon as that is allowed.
    pub(crate) fn fleeting(rng: &mut ChaCha8Rng) -> Plan {
        let copies = rng.random_range(2..=3);
        Plan { copies, nodes: 4, partitions: 0.1, adopts: 0.03, wipes: 0.03, ..Plan::restless(rng) }
    }

    /// The epoch ends after some number of attempts.
    pub(crate) fn switching(rng: &mut ChaCha8Rng) -> Plan {
        let heirs = rng.random_bool(0.5);
        Plan { changes: 0.0, switches: 0.03, rounds: 480, heirs, ..Plan::draw(rng) }
    }

    /// Records on disks are damaged.
    pub(crate) fn decaying(rng: &mut ChaCha8Rng) -> Plan {
        let heirs = rng.random_bool(0.3);
        Plan { changes: 0.0, damages: 0.05, heirs, ..Plan::draw(rng) }
    }

    /// Any of the plans in which the epoch continues, with typed values.
    pub(crate) fn typed(rng: &mut ChaCha8Rng) -> Plan {
        let plans = [Plan::draw, Plan::draw, Plan::restless, Plan::fleeting, Plan::decaying, Plan::jumping];
        Plan { typed: true, ..plans[rng.random_range(0..plans.len())](rng) }
    }

    /// Clocks jump.
    pub(crate) fn jumping(rng: &mut ChaCha8Rng) -> Plan {
        Plan { jumps: 0.02, ..Plan::draw(rng) }
    }

    /// The epoch follows an earlier one.
    pub(crate) fn heirs(rng: &mut ChaCha8Rng) -> Plan {
        Plan { heirs: true, ..Plan::draw(rng) }
    }

    /// Like `restless`, and the epoch follows an earlier one.
    pub(crate) fn restless_heirs(rng: &mut ChaCha8Rng) -> Plan {
        Plan { heirs: true, ..Plan::restless(rng) }
    }
}

impl World {
    pub(crate) fn inject_faults(&mut self) {
        if self.chance(self.plan.crashes) {
            let victim = self.pick();
            self.crash(victim);
        }
        if self.chance(self.plan.partitions) {
            let (a, b) = (self.pick(), self.pick());
            self.cut.insert((a, b));
            if self.chance(0.5) {
                self.cut.insert((b, a));
            }
        }
        if self.chance(0.02) {
            let heal: Vec<_> = self.cut.iter().copied().filter(|_| self.rng.random_bool(0.6)).collect();
            heal.iter().for_each(|link| {
                self.cut.remove(link);
            });
        }
        // A disk is lost forever. Fewer disks are lost than there are copies of an acknowledged
        // write.
        if self.change.is_none()
            && self.wipes + 1 < self.plan.copies
            && self.plan.changes > 0.0
            && self.chance(self.plan.wipes)
        {
            let victim = self.pick();
            self.crash(victim);
            self.nodes.get_mut(&victim).unwrap().wiped = true;
            self.wipes += 1;
        }
        if self.plan.damages > 0.0 && self.chance(self.plan.damages) {
            self.decay();
        }
        if self.plan.jumps > 0.0 && self.chance(self.plan.jumps) {
            let (victim, by_ms) = (self.pick(), [1000, 40_000, 3_600_000][self.rng.random_range(0..3)]);
            // A node remembers the answers of its peers, so two equal jumps in a row would look like a majority.
            let by_ms = if by_ms > 1000 { by_ms + 2000 * i64::from(victim.0) } else { by_ms };
            let by_ms = if self.chance(0.5) { by_ms } else { -by_ms };
            let set = self.nodes.values_mut().map(|node| std::mem::take(&mut node.jumped_ms)).any(|ms| ms != 0);
            self.nodes.get_mut(&victim).unwrap().jumped_ms = if set { 0 } else { by_ms };
        }
        if self.change.is_none() && self.chance(self.plan.changes) {
            self.begin_change();
        }
        self.coordinate();
    }

    /// Damages a record of a member if all other members have the same record.
    fn decay(&mut self) {
        let (victim, at) = (self.pick(), self.rng.random_range(0..self.plan.keys));
        let mut place = layout::data_key(NAMESPACE, &[b'k', at]);
        if self.plan.typed {
            let keys = Vec::from_iter(records(&*self.nodes[&victim].durable).unwrap_or_default().into_keys());
            place = keys.choose(&mut self.rng).map_or(place, |key| layout::data_key(NAMESPACE, key));
        }
        let mut held = self.nodes.values().map(|node| node.durable.get(Family::Data, &place).unwrap());
        let first = held.next().unwrap();
        let node = &self.nodes[&victim];
        // After a crash, the disk may have a change that was not acknowledged, for example a
        // delete.
        let there = node.in_flight.is_none() && node.store.snapshot().get(Family::Data, &place).unwrap() == first;
        if first.is_some() && held.all(|other| other == first) && there {
            self.damage(victim, &place);
        }
    }

    /// Flips a bit of a record on a disk.
    pub(crate) fn damage(&mut self, id: NodeId, place: &[u8]) {
        let node = self.nodes.get_mut(&id).unwrap();
        assert!(node.store.damage(Family::Data, place));
        node.durable = node.store.snapshot();
    }

    /// Lets nodes search for damaged records, like readers and scrubs do.
    pub(crate) fn scrub(&mut self) {
        for node in self.nodes.values_mut().filter(|node| records(&*node.durable).is_none()) {
            node.inbox.push(Input::Scrub);
        }
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        let (seed, pause) = (self.rng.random(), self.rng.random_range(10..800));
        let node = self.nodes.get_mut(&id).unwrap();
        if node.replica.take().is_none() {
            return;
        }
        node.store = node.store.crash(seed);
        node.inbox.clear();
        node.up_at = self.now + pause;
        node.ending.crash();
        let unsure = node.in_flight.take().map_or(Vec::new(), |(_, _, stamps)| stamps);
        let opened = Replica::open(node.config.clone(), NAMESPACE, EPOCH, &*node.store).unwrap().unwrap();
        let held = opened.status().frontier.get(id);
        for stamp in unsure {
            if stamp.hlc > held {
                self.writes.remove(&stamp);
            }
        }
        for session in &mut self.sessions {
            session.broken |= session.busy.take_if(|(_, at, _)| *at == id).is_some();
        }
    }

    pub(crate) fn restart(&mut self, id: NodeId) {
        let others = self.nodes.keys().copied().filter(|other| *other != id).collect();
        let node = self.nodes.get_mut(&id).unwrap();
        node.config.boot = Boot(node.config.boot.0 + 1);
        // After a restart, all data in the store is read. It may be more than was synced, and
        // becomes durable now.
        node.store.sync().unwrap();
        node.durable = node.store.snapshot();
        // Machines set their clocks when they start.
        node.jumped_ms = 0;
        node.clock = SimClock::new(START_MS + self.now + node.skew_ms, self.now, follows_wall(&node.config));
        node.clock.note_passed(node.passed_ms);
        node.clock.set_peers(&others, true);
        node.replica = Replica::open(node.config.clone(), NAMESPACE, EPOCH, &*node.store).unwrap();
    }

    fn begin_change(&mut self) {
        let before = self.members.nodes.clone();
        let mut after: BTreeSet<NodeId> = before.iter().copied().filter(|id| !self.nodes[id].wiped).collect();
        if after.len() == before.len() && after.len() > 2 && self.chance(0.5) {
            let out = *after.iter().nth(self.rng.random_range(0..after.len())).unwrap();
            after.remove(&out);
        }
        let mut joining = None;
        if after.len() < 6 && (after.len() < 3 || self.chance(0.6)) {
            let id = NodeId(self.next_node);
            self.next_node += 1;
            after.insert(id);
            joining = Some(id);
        }
        let copies = self.plan.copies.min(after.len() as u32);
        let leaving = before.difference(&after).copied().collect();
        self.change = Some(Change { before, copies_before: self.members.copies, ..Change::default() });
        let version = self.members.version + 1;
        self.members = Members { version, nodes: after, copies, leaving, keep_tombstones: false };
        if let Some(id) = joining {
            self.add(id, Start::Joining, self.members.clone());
        }
    }

    /// Delivers the members to the nodes, and finishes a change.
    pub(crate) fn coordinate(&mut self) {
        let wiped = self.members.nodes.iter().any(|id| self.nodes[id].wiped);
        if self.change.is_none() && wiped && self.calm {
            self.begin_change();
        }
        let members = self.members.clone();
        let slowly = !self.calm;
        for (id, node) in &mut self.nodes {
            let late = slowly && !self.rng.random_bool(self.plan.adopts);
            if let Some(replica) = node.replica.as_ref().filter(|_| members.hears(*id) && !late)
                && replica.status().version < members.version
            {
                node.inbox.push(Input::Members(members.clone()));
            }
        }
        let Some(change) = &mut self.change else { return };
        let mut held = BTreeMap::new();
        for (id, node) in &self.nodes {
            let Some(status) = node.replica.as_ref().map(Replica::status) else { continue };
            if status.version == members.version {
                change.moved.insert(*id, status.moved);
                if status.whole {
                    held.insert(*id, status.frontier);
                }
            }
        }
        if change.complete(&members.nodes, &held) {
            self.change = None;
            self.members.version += 1;
            self.members.leaving.clear();
        }
    }
}
