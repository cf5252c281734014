//! Nodes, disks, clocks and a network in one thread, all drawn from a seed.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use duet_engine_eventual::{
    Base, Change, Clock, Config, Cx, Effects, Envelope, Input, Members, Message, Persisting, Replica, Start,
};
use duet_proto::{Answer, Body, Boot, Epoch, Error, Hlc, NamespaceId, NodeId, Record, Stamp, row};
use duet_store::{Batch, Edit, Family, RowRange, SharedTime, Snapshot, Standing, Store, layout, memory::MemoryStore};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{
    clients::Session,
    conflicts::Seen,
    faults::Plan,
    switch::{Ending, Switch},
    typed::Typed,
};

pub(crate) const NAMESPACE: NamespaceId = NamespaceId(7);
pub(crate) const EPOCH: Epoch = Epoch(1);
pub(crate) const START_MS: u64 = 100 * 3_600_000;
const DRIFT_MS: u64 = 500;
const REACH_MS: u64 = 1250;
/// The pause between two comparisons of all clocks.
const COMPARE_MS: u64 = 100;

/// The description of a violated guarantee.
pub(crate) type Violation = String;

/// Returns whether a bug is planted in the clock of a node.
pub(crate) fn follows_wall(config: &Config) -> bool {
    config.planted == Some(duet_engine_eventual::Planted::FollowJumps)
}

/// The clock of a node.
pub(crate) struct SimClock {
    wall_ms: Cell<u64>,
    steady_ms: Cell<u64>,
    time: RefCell<SharedTime>,
    /// Whether the time is that of the wall clock, which is a planted bug.
    follows_wall: bool,
    /// The time that passes with each reading, as on a busy machine.
    pub(crate) reading_ms: Cell<u64>,
}

impl SimClock {
    /// Starts with the wall clock's time, which counts as confirmed.
    pub(crate) fn new(wall_ms: u64, steady_ms: u64, follows_wall: bool) -> SimClock {
        let time = SharedTime::new(wall_ms, steady_ms, DRIFT_MS).into();
        SimClock { wall_ms: wall_ms.into(), steady_ms: steady_ms.into(), time, follows_wall, reading_ms: 0.into() }
    }

    pub(crate) fn set(&self, wall_ms: u64, steady_ms: u64) {
        self.wall_ms.set(wall_ms);
        self.steady_ms.set(steady_ms);
    }

    pub(crate) fn note_passed(&self, time_ms: u64) {
        self.time.borrow_mut().note_passed(time_ms);
    }

    /// Names the other nodes. At its start, a node does not know their time.
    pub(crate) fn set_peers(&self, nodes: &BTreeSet<NodeId>, starts: bool) {
        self.time.borrow_mut().set_peers(nodes, starts);
    }

    /// Compares the clock with those of reachable nodes.
    pub(crate) fn compare<'a>(&self, others: impl Iterator<Item = (NodeId, &'a SimClock)>) {
        let (wall_ms, steady_ms) = (self.wall_ms.get(), self.steady_ms.get());
        for (node, other) in others {
            let reading = other.time.borrow_mut().reading(other.wall_ms.get(), other.steady_ms.get());
            self.time.borrow_mut().note(node, steady_ms, steady_ms, reading);
        }
        self.time.borrow_mut().compare(wall_ms, steady_ms);
    }
}

impl Clock for SimClock {
    fn now_ms(&self) -> u64 {
        self.set(self.wall_ms.get() + self.reading_ms.get(), self.steady_ms.get() + self.reading_ms.get());
        if self.follows_wall {
            return self.wall_ms.get();
        }
        self.time.borrow_mut().now_ms(self.wall_ms.get(), self.steady_ms.get())
    }

    fn standing(&self) -> Standing {
        self.time.borrow().standing()
    }

    fn has_passed(&self) -> bool {
        self.time.borrow().has_passed()
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.get()
    }

    fn reach_ms(&self) -> u64 {
        REACH_MS
    }

    fn note_message(&self, peer: NodeId, time_ms: u64) {
        self.time.borrow_mut().note_message(peer, self.steady_ms.get(), time_ms);
    }
}

/// A node. Its disk outlives its replica.
pub(crate) struct Node {
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) durable: Arc<dyn Snapshot>,
    pub(crate) replica: Option<Replica>,
    pub(crate) config: Config,
    pub(crate) clock: SimClock,
    pub(crate) skew_ms: u64,
    /// How far the wall clock has jumped, in milliseconds.
    pub(crate) jumped_ms: i64,
    /// The time on its disk, from which it continues after a start. 0 if it has none.
    pub(crate) passed_ms: u64,
    pub(crate) inbox: Vec<Input>,
    pub(crate) in_flight: Option<(u64, Persisting, Vec<Stamp>)>,
    pub(crate) up_at: u64,
    /// Whether the disk is lost.
    pub(crate) wiped: bool,
    /// The latest durable stamp of each key that was ever seen here.
    pub(crate) seen: BTreeMap<Bytes, Stamp>,
    /// The keys with a durable record.
    pub(crate) present: BTreeSet<Bytes>,
    pub(crate) ending: Ending,
}

/// A write that was made and that no crash has undone.
pub(crate) struct Write {
    pub(crate) key: Bytes,
    pub(crate) body: Body,
    pub(crate) acknowledged: bool,
}

impl Write {
    /// Returns whether the key has no value after this write at a time.
    pub(crate) fn deletes(&self, time_ms: u64) -> bool {
        self.body == Body::Tombstone || self.body.deadline().is_some_and(|deadline_ms| deadline_ms <= time_ms)
    }
}

pub(crate) struct World {
    pub(crate) rng: ChaCha8Rng,
    pub(crate) plan: Plan,
    pub(crate) now: u64,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) writes: BTreeMap<Stamp, Write>,
    pub(crate) members: Members,
    pub(crate) change: Option<Change>,
    pub(crate) switch: Switch,
    pub(crate) next_node: u32,
    /// The messages on their way, by the time of arrival and a counter.
    network: BTreeMap<(u64, u64), (NodeId, NodeId, Bytes)>,
    sent: u64,
    /// The delayed requests of clients, by the time of arrival.
    pub(crate) requests: BTreeMap<(u64, u64), (NodeId, Input)>,
    /// The values that a session has abandoned, and the stamp of its next write to the same key.
    pub(crate) overtaken: BTreeMap<Bytes, Stamp>,
    /// The acknowledged writes of each key, and when they were acknowledged.
    pub(crate) acknowledged: BTreeMap<Bytes, Vec<(u64, Stamp)>>,
    pub(crate) bytes: u64,
    /// The length of the longest message, in bytes.
    pub(crate) longest: usize,
    /// The number of ranges removed from indexes.
    pub(crate) ranges: usize,
    /// The sender of each part of a first copy.
    pub(crate) part_senders: Vec<NodeId>,
    /// The keys that any replica has named for a later read.
    pub(crate) prefetched: RefCell<BTreeSet<Bytes>>,
    /// The range that a replica has last named for a later read, and the bytes of it.
    pub(crate) read_ahead: RefCell<Option<(RowRange, usize)>>,
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// When the nodes have last compared their clocks.
    compared: u64,
    pub(crate) sessions: Vec<Session>,
    pub(crate) typed: Typed,
    pub(crate) seen: Seen,
    pub(crate) tickets: u64,
    pub(crate) wipes: u32,
    pub(crate) calm: bool,
    /// Whether the checks after each step are skipped, because there are too many records.
    pub(crate) unchecked: bool,
    /// Whether the run has provisional values, whose ends it checks itself.
    pub(crate) settles: bool,
    /// The answers to clients without a session.
    pub(crate) answers: Vec<Result<Answer, Error>>,
    pub(crate) configure: fn(&mut Config),
}

impl World {
    pub(crate) fn new(seed: u64, draw: fn(&mut ChaCha8Rng) -> Plan, configure: fn(&mut Config)) -> World {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let plan = draw(&mut rng);
        let nodes: BTreeSet<NodeId> = (1..=plan.nodes).map(NodeId).collect();
        let members = Members { version: 1, nodes: nodes.clone(), copies: plan.copies, ..Members::default() };
        let mut world = World {
            rng,
            plan,
            now: 0,
            prefetched: RefCell::default(),
            read_ahead: RefCell::default(),
            nodes: BTreeMap::new(),
            writes: BTreeMap::new(),
            members: members.clone(),
            change: None,
            switch: Switch::default(),
            next_node: plan.nodes + 1,
            network: BTreeMap::new(),
            sent: 0,
            requests: BTreeMap::new(),
            overtaken: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            bytes: 0,
            longest: 0,
            ranges: 0,
            part_senders: Vec::new(),
            cut: BTreeSet::new(),
            compared: 0,
            sessions: (0..3).map(|_| Session::default()).collect(),
            typed: Typed::default(),
            seen: Seen::default(),
            tickets: 0,
            wipes: 0,
            calm: false,
            unchecked: false,
            settles: false,
            answers: Vec::new(),
            configure,
        };
        for id in nodes {
            world.add(id, Start::Founder, members.clone());
        }
        world
    }

    pub(crate) fn add(&mut self, id: NodeId, start: Start, members: Members) {
        let mut config = Config::new(id, Boot(1));
        (config.report_ms, config.apart_report_ms, config.idle_report_ms, config.stall_ms) = (40, 300, 400, 150);
        (config.chunk_bytes, config.forget_rows, config.clear_rows, config.few_rows) = (120, 4, 5, 2);
        config.count_rows = 2;
        (self.configure)(&mut config);
        let store = MemoryStore::new();
        let base = (self.plan.heirs && start == Start::Founder).then(|| self.inherit(&store));
        let (replica, batch) = Replica::create(config.clone(), NAMESPACE, EPOCH, start, members, base).unwrap();
        store.write(batch).unwrap();
        store.sync().unwrap();
        let skew_ms = self.rng.random_range(0..200);
        let clock = SimClock::new(START_MS + self.now + skew_ms, self.now, follows_wall(&config));
        let node = Node {
            durable: store.snapshot(),
            store,
            replica: Some(replica),
            config,
            clock,
            skew_ms,
            jumped_ms: 0,
            passed_ms: 0,
            inbox: Vec::new(),
            in_flight: None,
            up_at: 0,
            wiped: false,
            seen: BTreeMap::new(),
            present: BTreeSet::new(),
            ending: Ending::default(),
        };
        self.nodes.insert(id, node);
    }

    /// Writes the records of an earlier epoch to a disk. Some of their times are far in the past or
    /// future.
    fn inherit(&mut self, store: &MemoryStore) -> Base {
        let (mut base, mut batch) = (Base::default(), Batch::new());
        for at in 0..self.plan.keys {
            let (key, node) = (Bytes::from(vec![b'k', at]), NodeId(u32::from(at) % 3 + 1));
            let millis = if at % 2 == 0 { 1 } else { 100 * START_MS };
            let hlc = Hlc::from_millis(millis + u64::from(at));
            let stamp = Stamp { epoch: Epoch(EPOCH.0 - 1), hlc, node };
            let deleted = at % 3 == 2;
            let record = if deleted { Record::tombstone(stamp) } else { Record::value(stamp, "old".into()) };
            base.summary.replace(&key, None, Some(&record));
            base.last = base.last.max(stamp);
            batch.put(Family::Data, layout::data_key(NAMESPACE, &key), record.encode(&key));
            if deleted {
                batch.put(Family::Namespace, layout::tombstone_key(NAMESPACE, stamp, &key), Bytes::new());
            }
            self.writes.insert(stamp, Write { key, body: record.body, acknowledged: true });
        }
        store.write(batch).unwrap();
        base
    }

    /// Returns the latest time that a correct clock may show.
    pub(crate) fn latest_ms(&self) -> u64 {
        START_MS + self.now + REACH_MS
    }

    /// Runs the faults, and then waits without faults until all guarantees hold.
    pub(crate) fn run(&mut self) -> Result<(), Violation> {
        for _ in 0..self.plan.rounds {
            self.inject_faults();
            self.clients()?;
            if self.plan.typed {
                self.typed_clients()?;
            }
            if self.plan.switches > 0.0 {
                self.switch()?;
            }
            self.round()?;
        }
        if self.switch.is_over() { self.finish_epoch() } else { self.settle(60_000) }
    }

    /// Stops all faults and writes. All members must then become equal and forget every tombstone.
    pub(crate) fn settle(&mut self, within_ms: u64) -> Result<(), Violation> {
        self.calm = true;
        self.cut.clear();
        let until = self.now + within_ms;
        let mut why = String::new();
        while self.now < until {
            for _ in 0..10 {
                self.coordinate();
                if self.plan.switches > 0.0 {
                    self.switch()?;
                }
                self.round()?;
            }
            self.scrub();
            match self.converged().and_then(|()| self.swept()) {
                Ok(()) => return self.nothing_lost().and_then(|()| self.judge_typed()),
                Err(lacking) => why = lacking,
            }
        }
        Err(format!("not converged: {why}"))
    }

    pub(crate) fn chance(&mut self, p: f64) -> bool {
        self.rng.random_bool(p)
    }

    pub(crate) fn pick(&mut self) -> NodeId {
        let alive: Vec<NodeId> = self.nodes.iter().filter(|(_, n)| !n.wiped).map(|(id, _)| *id).collect();
        alive[self.rng.random_range(0..alive.len())]
    }

    /// Runs one round: messages arrive, and steps begin and end.
    pub(crate) fn round(&mut self) -> Result<(), Violation> {
        self.now += self.rng.random_range(1..20);
        let later = self.network.split_off(&(self.now + 1, 0));
        for (_, (from, to, bytes)) in std::mem::replace(&mut self.network, later) {
            let envelope = Envelope::decode(&bytes).map_err(|e| e.to_string())?;
            if let Some(node) = self.nodes.get_mut(&to).filter(|node| node.replica.is_some()) {
                node.inbox.push(Input::Peer(from, envelope));
            }
        }
        let later = self.requests.split_off(&(self.now + 1, 0));
        for (_, (to, write)) in std::mem::replace(&mut self.requests, later) {
            if let Some(node) = self.nodes.get_mut(&to).filter(|node| node.replica.is_some()) {
                node.inbox.push(write);
            }
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        if self.now >= self.compared + COMPARE_MS {
            self.compared = self.now;
            self.compare_clocks();
        }
        for id in ids {
            let node = self.nodes.get_mut(&id).unwrap();
            node.clock.set((START_MS + self.now + node.skew_ms).saturating_add_signed(node.jumped_ms), self.now);
            if node.wiped {
                continue;
            }
            if node.replica.is_none() {
                if self.now >= node.up_at {
                    self.restart(id);
                    self.check_fence(id)?;
                }
                continue;
            }
            if node.in_flight.as_ref().is_some_and(|(due, _, _)| self.now >= *due) {
                self.persist(id)?;
            }
            self.step(id)?;
        }
        Ok(())
    }

    fn compare_clocks(&mut self) {
        for (id, node) in &self.nodes {
            node.clock.set_peers(&self.nodes.keys().copied().filter(|other| other != id).collect(), false);
            let reachable = |(other, peer): &(&NodeId, &Node)| {
                *other != id
                    && peer.replica.is_some()
                    && ![(*id, **other), (**other, *id)].iter().any(|link| self.cut.contains(link))
            };
            node.clock.compare(self.nodes.iter().filter(reachable).map(|(other, peer)| (*other, &peer.clock)));
        }
    }

    fn step(&mut self, id: NodeId) -> Result<(), Violation> {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(replica) = node.replica.as_mut().filter(|_| node.in_flight.is_none()) else { return Ok(()) };
        let mut inputs = std::mem::take(&mut node.inbox);
        inputs.push(Input::Tick);
        let snapshot = || node.store.snapshot();
        let prefetch = |keys: &mut dyn Iterator<Item = Bytes>| self.prefetched.borrow_mut().extend(keys);
        let read_ahead = |range, bytes| *self.read_ahead.borrow_mut() = Some((range, bytes));
        let cx = Cx {
            view: &*node.store,
            snapshot: &snapshot,
            prefetch: &prefetch,
            read_ahead: &read_ahead,
            clock: &node.clock,
            now_ms: self.now,
        };
        let unpersisted = replica.step(inputs, &cx).map_err(|e| format!("node {id}: {e}"))?;
        let early = unpersisted.early_effects(&node.config);
        let (batch, persisting) = unpersisted.take_batch();
        if !self.unchecked {
            self.seen.note(id, replica.claims().0, persisting.changed());
        }
        let (mut stamps, ends_ms) = (Vec::new(), START_MS + self.now + REACH_MS);
        self.ranges +=
            batch.edits().iter().filter(|edit| matches!(edit, Edit::DeleteRange(Family::Origin, ..))).count();
        for (key, record) in records_of(&batch, &persisting) {
            if record.stamp.node != id || row::is_reserved(&key) {
                continue;
            }
            if let Body::Value(value) = &record.body
                && let Some(later) = self.overtaken.get(value).filter(|later| **later < record.stamp)
            {
                return Err(format!("the abandoned write {} undoes {later}", record.stamp));
            }
            let write = Write { key: key.clone(), body: record.body, acknowledged: false };
            match self.writes.get(&record.stamp) {
                None => {
                    self.writes.insert(record.stamp, write);
                    stamps.push(record.stamp);
                }
                Some(old) if (&old.key, &old.body) == (&write.key, &write.body) => {}
                // Such a value gets another deadline.
                Some(old) if old.key == write.key && self.settles => {}
                // The value has ended.
                Some(old) if old.key == write.key && old.deletes(ends_ms) && write.body == Body::Tombstone => {}
                Some(_) => return Err(format!("the stamp {} was given to two writes", record.stamp)),
            }
        }
        node.store.write(batch).unwrap();
        node.in_flight = Some((self.now + self.rng.random_range(0..30), persisting, stamps));
        if let Some(effects) = early {
            self.carry_out(id, effects)?;
        }
        Ok(())
    }

    fn persist(&mut self, id: NodeId) -> Result<(), Violation> {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some((_, persisting, _)) = node.in_flight.take() else { return Ok(()) };
        let changed = node.store.unsynced() > 0;
        node.store.sync().unwrap();
        node.durable = node.store.snapshot();
        let effects = persisting.persisted(node.replica.as_mut().unwrap());
        if changed && !self.unchecked {
            self.check(id)?;
        }
        self.check_fence(id)?;
        self.carry_out(id, effects)
    }

    fn carry_out(&mut self, id: NodeId, effects: Effects) -> Result<(), Violation> {
        for (to, envelope) in effects.messages {
            if matches!(envelope.message, Message::Copied(_)) {
                self.part_senders.push(id);
            }
            let bytes = envelope.encode();
            to.into_iter().for_each(|to| self.transmit(id, to, &bytes));
        }
        for ticket in effects.fenced {
            self.sessions.iter_mut().for_each(|s| drop(s.busy.take_if(|(busy, _, _)| *busy == ticket)));
        }
        effects.orders.into_iter().for_each(|(ticket, result)| self.ordered(id, ticket, result));
        effects.answers.into_iter().try_for_each(|(ticket, answer)| self.answered(ticket, answer))
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, bytes: &Bytes) {
        self.bytes += bytes.len() as u64;
        self.longest = self.longest.max(bytes.len());
        let faults = if self.calm { 0.0 } else { 1.0 };
        if self.cut.contains(&(from, to)) || self.chance(self.plan.loss * faults) {
            return;
        }
        let times = 1 + usize::from(self.chance(self.plan.duplicates * faults));
        for _ in 0..times {
            let most = if self.chance(self.plan.long_delays * faults) { 3000 } else { 25 };
            let delay = self.rng.random_range(1..most);
            self.sent += 1;
            self.network.insert((self.now + delay, self.sent), (from, to, bytes.clone()));
        }
    }
}

/// Returns the record of a key in a view of a disk.
pub(crate) fn held(view: &dyn duet_store::View, key: &Bytes) -> Option<Record> {
    let bytes = view.get(Family::Data, &layout::data_key(NAMESPACE, key)).unwrap()?;
    Some(Record::decode(key, bytes).unwrap())
}

/// Returns whether a key has a delete with this stamp or a later one, or a value that has ended at a
/// time.
pub(crate) fn superseded_by_delete(writes: &BTreeMap<Stamp, Write>, key: &Bytes, stamp: Stamp, time_ms: u64) -> bool {
    writes.range(stamp..).any(|(_, write)| write.key == *key && write.deletes(time_ms))
}

/// Returns all records that a step has merged. If the step has replaced one again, its batch lacks that record.
fn records_of(batch: &Batch, step: &Persisting) -> Vec<(Bytes, Record)> {
    let record = |edit: &Edit| match edit {
        Edit::Put(Family::Data, place, value) => {
            let (_, key) = layout::split_data_key(place).unwrap();
            Some((key.clone(), Record::decode(&key, value.clone()).unwrap()))
        }
        _ => None,
    };
    let indexed = |(stamp, key): &(Stamp, Bytes)| {
        let update = step.changed().iter().find(|update| (update.stamp, &update.key) == (*stamp, key));
        let body = update.and_then(|update| update.new.clone()).unwrap_or(Body::Tombstone);
        (key.clone(), Record { stamp: *stamp, body })
    };
    step.indexed().iter().map(indexed).chain(batch.edits().iter().filter_map(record)).collect()
}
