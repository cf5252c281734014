//! Sites that restart while they are cut off, and give TTLs by a time that lags (rule 14).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bytes::Bytes;
use duet_engine_eventual::{Clock, Config};
use duet_proto::{
    Action, Element, LeaseChange, LeaseId, Lifetime, Mutation, NodeId, Op, Outcome, Record, Stamp, TypedAction, row,
};
use duet_store::{Standing, layout};
use rand::{RngExt, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    checks::records,
    faults::Plan,
    plain,
    seeded::seeds,
    world::{NAMESPACE, START_MS, Violation, World},
};

const LONG_MS: u64 = 3_600_000;
const SHORT_MS: u64 = 6000;
/// The clocks of the nodes differ, and a value is first seen some steps after its write.
const TOLERATED_MS: u64 = 600;

/// A run with outages.
struct Outages {
    world: World,
    /// The right end of each provisional value, by its key and version.
    ends: BTreeMap<(Bytes, Stamp), u64>,
}

fn draw(rng: &mut ChaCha8Rng) -> Plan {
    let plans = [Plan::draw, Plan::draw, Plan::restless, Plan::switching, Plan::decaying];
    Plan { nodes: 5, heirs: false, wipes: 0.0, ..plans[rng.random_range(0..plans.len())](rng) }
}

impl Outages {
    /// Runs one seed. Returns the number of provisional values.
    fn run(seed: u64, configure: fn(&mut Config)) -> Result<usize, Violation> {
        let mut outages = Outages { world: World::new(seed, draw, configure), ends: BTreeMap::new() };
        outages.world.unchecked = true;
        outages.world.settles = true;
        for _ in 0..2 {
            outages.rounds(30, |_| Ok(()))?;
            let site = outages.restart_site();
            let rounds = outages.world.rng.random_range(200..500);
            outages.rounds(rounds, |_| Ok(()))?;
            outages.reconnect(&site)?;
            if outages.world.switch.is_over() {
                return outages.check_base().map(|()| outages.ends.len());
            }
        }
        outages.check_end().map(|()| outages.ends.len())
    }

    /// Cuts two members off. Each one starts again with another lag.
    fn restart_site(&mut self) -> BTreeSet<NodeId> {
        let world = &mut self.world;
        let site = BTreeSet::from_iter(world.members.nodes.iter().copied().sample(&mut world.rng, 2));
        world.cut.clear();
        for inside in &site {
            for outside in Vec::from_iter(world.nodes.keys().copied().filter(|node| !site.contains(node))) {
                world.link(inside.0, outside.0, false);
            }
            world.crash(*inside);
        }
        world.now += world.rng.random_range(2000..60_000);
        for inside in &site {
            let node = world.nodes.get_mut(inside).unwrap();
            node.up_at = world.now + world.rng.random_range(0..2500);
            // A node saves its time only now and then.
            node.passed_ms = node.passed_ms.saturating_sub(world.rng.random_range(0..1000));
        }
        site
    }

    /// Lets the links return one by one, among other faults. One node of the site may fail meanwhile, even for good.
    fn reconnect(&mut self, site: &BTreeSet<NodeId>) -> Result<(), Violation> {
        let victim = *site.first().unwrap();
        let mut fails = self.world.chance(0.7);
        self.rounds(500, |world| {
            if fails && world.chance(0.02) {
                fails = false;
                world.crash(victim);
                let node = world.nodes.get_mut(&victim).unwrap();
                node.up_at += world.rng.random_range(0..10_000);
                if world.plan.changes > 0.0 && world.change.is_none() && world.wipes + 1 < world.plan.copies {
                    node.wiped = true;
                    world.wipes += 1;
                }
            }
            world.inject_faults();
            if world.plan.switches > 0.0 { world.switch() } else { Ok(()) }
        })
    }

    fn rounds(
        &mut self,
        rounds: usize,
        mut before: impl FnMut(&mut World) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        for _ in 0..rounds {
            before(&mut self.world)?;
            if !self.world.calm && self.world.chance(0.2) {
                self.write();
            }
            if !self.world.calm && self.world.plan.damages > 0.0 {
                self.decay();
            }
            self.world.round()?;
            for node in self.world.nodes.values_mut().filter(|node| node.replica.is_some()) {
                if node.clock.has_passed() {
                    node.passed_ms = node.clock.now_ms();
                }
            }
            self.check_ends()?;
        }
        Ok(())
    }

    fn write(&mut self) {
        let world = &mut self.world;
        let id = world.pick();
        // Some keys have rivals, and most others stay until the end.
        let keys = if world.chance(0.5) { 10 } else { 1000 };
        let key = Bytes::from(format!("k{}", world.rng.random_range(0..keys)));
        let ttl_ms = if world.chance(0.3) { LONG_MS } else { world.rng.random_range(1..SHORT_MS) };
        let set = Bytes::from(format!("set{}", world.rng.random_range(0..keys / 3)));
        let member = Element::member(set.clone(), key.clone());

        world.tickets += 1;
        let value = Bytes::from(format!("v{}", world.tickets));
        let batch = |actions| Op::Batch { actions };
        let op = match world.rng.random_range(0..10) {
            0 => Op::Write { mutation: Mutation::delete(key) },
            1 => batch(vec![Action::Typed(TypedAction::Remove(member))]),
            2 | 3 => batch(vec![
                Action::Typed(TypedAction::Put(member, Bytes::new())),
                Action::Typed(TypedAction::Expire { key: set, after_ms: Some(ttl_ms), renew: true }),
            ]),
            _ => batch(vec![Action::Put { key, value, lifetime: Lifetime::Millis(ttl_ms) }]),
        };
        if world.nodes[&id].replica.is_some() {
            world.send(id.0, op);
        }
    }

    /// Damages a value on one node, while another node has it with another deadline.
    fn decay(&mut self) {
        let world = &mut self.world;
        let [victim, other] = [world.pick(), world.pick()];
        let is_idle = world.nodes[&victim].in_flight.is_none() && world.nodes[&victim].replica.is_some();
        let held = world.nodes.iter().map(|(id, node)| Some((*id, records(&*node.durable)?)));
        let Some(held) = is_idle.then(|| held.collect::<Option<BTreeMap<_, _>>>()).flatten() else {
            return world.scrub();
        };
        let differs = |(key, record): &(&Bytes, &Record)| {
            held[&other].get(*key).is_some_and(|theirs| theirs.stamp == record.stamp && theirs.body != record.body)
        };
        if let Some((key, _)) = held[&victim].iter().filter(differs).choose(&mut world.rng) {
            world.damage(victim, &layout::data_key(NAMESPACE, key));
        }
    }

    /// Notes the new provisional values, and checks that no node has ended one early.
    fn check_ends(&mut self) -> Result<(), Violation> {
        let now_ms = START_MS + self.world.now;
        for (id, node) in &self.world.nodes {
            let Some(replica) = &node.replica else { continue };
            for (key, record) in records(&*node.durable).unwrap_or_default() {
                if let Some(ttl_ms) = record.provisional_ttl_ms(&key) {
                    self.ends.entry((key.clone(), record.rank(&key).0)).or_insert(now_ms + ttl_ms);
                }
                let Some(end_ms) = self.ends.get(&(key.clone(), record.stamp)) else { continue };
                // A marker reports an end, too, if a later write has replaced the value and is forgotten.
                let is_replaced = || {
                    let mut later = self.world.writes.range(record.stamp..).skip(1);
                    later.any(|(stamp, write)| write.key == key && replica.floor().includes(*stamp))
                };
                if record.body.deadline().is_none() && now_ms + TOLERATED_MS < *end_ms && !is_replaced() {
                    return Err(format!(
                        "node {id} has ended {key:?} of {} {} ms early",
                        record.stamp,
                        end_ms - now_ms
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that the next epoch begins with the same deadlines on all members, and that these are final.
    fn check_base(&self) -> Result<(), Violation> {
        let live = |id: &NodeId| {
            let mut held = records(&*self.world.nodes[id].durable).unwrap();
            held.retain(|_, record| record.live().is_some());
            held
        };
        let mut members = self.world.switch.base.iter().map(live);
        let first = members.next().unwrap();
        if let Some(other) = members.find(|other| *other != first) {
            let differs = other.iter().find(|(key, record)| first.get(*key) != Some(record));
            return Err(format!("the members of the base differ in {differs:?}"));
        }
        self.check_final(&first)
    }

    /// Checks that the members become equal, and that all short TTLs end.
    fn check_end(&mut self) -> Result<(), Violation> {
        self.world.calm = true;
        self.world.cut.clear();
        self.world.nodes.values_mut().for_each(|node| node.up_at = 0);
        // A member that was down has not counted that time.
        self.rounds(1200, |world| {
            world.coordinate();
            if world.plan.switches > 0.0 { world.switch() } else { Ok(()) }
        })?;
        self.world.settle(20_000)?;

        let held = records(&*self.world.nodes[self.world.members.nodes.first().unwrap()].durable).unwrap();
        let is_left = |(key, record): &(&Bytes, &Record)| {
            row::is_plain(key) && record.deadline().is_some_and(|end_ms| end_ms < START_MS + LONG_MS)
        };
        match held.iter().find(is_left) {
            Some(left) => Err(format!("{left:?} outlasts its TTL")),
            None => self.check_final(&held),
        }
    }

    fn check_final(&self, held: &BTreeMap<Bytes, Record>) -> Result<(), Violation> {
        for (key, record) in held {
            if record.body.is_provisional() {
                return Err(format!("{key:?} of {} stays provisional", record.stamp));
            }
            // A member without the time settles a value just before its end.
            let soonest_ms = START_MS + self.world.now + TOLERATED_MS;
            if let Some((deadline_ms, end_ms)) = record.deadline().zip(self.ends.get(&(key.clone(), record.stamp)))
                && deadline_ms.max(soonest_ms) + TOLERATED_MS < *end_ms
            {
                return Err(format!("{key:?} of {} will end {} ms early", record.stamp, end_ms - deadline_ms));
            }
        }
        Ok(())
    }
}

#[test]
fn no_ttl_ends_early_and_all_members_get_the_same_deadline() {
    let run = |seed| Outages::run(seed, plain).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    let values: usize = seeds().map(run).sum();
    println!("provisional values: {values}");
    assert!(values > 0 || seeds().count() < 8);
}

/// Returns a world whose last nodes have restarted without a majority, after a minute.
fn with_restarted_site(site: RangeInclusive<u32>, configure: fn(&mut Config)) -> World {
    let mut world = World::scripted(*site.end(), 1, configure);
    world.settles = true;
    world.unchecked = true;
    for inside in site.clone() {
        (1..*site.start()).for_each(|outside| world.link(inside, outside, false));
        world.crash(NodeId(inside));
        world.nodes.get_mut(&NodeId(inside)).unwrap().passed_ms = START_MS;
    }
    world.now += 60_000;
    world.until(|world| site.clone().all(|id| world.nodes[&NodeId(id)].clock.standing() == Standing::Silent));
    world
}

/// Lets two members settle a value with different deadlines. A member with the later marker then repairs it from one with the earlier.
fn repair_settled_value(configure: fn(&mut Config)) -> Result<(), Violation> {
    let mut world = with_restarted_site(4..=5, configure);
    let lifetime = Lifetime::Millis(LONG_MS);
    world.send(4, Op::Batch { actions: vec![Action::Put { key: "k".into(), value: "v".into(), lifetime }] });
    world.until(|world| world.holds(5, "k").is_some());

    // Node 4 is down for a while, so its deadline is later. Each of the two reconnects to another member.
    world.crash(NodeId(4));
    world.nodes.get_mut(&NodeId(4)).unwrap().up_at += 5000;
    for (one, other) in [(4, 5), (1, 2), (1, 3), (2, 3)] {
        world.link(one, other, false);
    }
    for (inside, outside) in [(4, 1), (5, 2)] {
        world.link(inside, outside, true);
        world.until(|world| world.holds(outside, "k").is_some_and(|record| record.deadline().is_some()));
        world.rounds(50);
    }
    assert_ne!(world.holds(1, "k"), world.holds(2, "k"));

    world.link(5, 2, false);
    world.plan.damages = 1.0;
    world.damage(NodeId(2), &layout::data_key(NAMESPACE, b"k"));
    world.scrub();
    world.link(1, 2, true);
    world.until(|world| records(&*world.nodes[&NodeId(2)].durable).is_some());

    world.cut.clear();
    world.settle(20_000)
}

#[test]
fn a_repair_leaves_all_members_with_one_deadline() {
    repair_settled_value(plain).unwrap();
}

#[test]
fn a_lease_finds_its_provisional_values() {
    let mut world = with_restarted_site(3..=3, plain);
    let id = LeaseId(7);
    let lifetime = Lifetime::Renewable { lease: id, ttl_ms: LONG_MS };
    world.send(3, Op::Batch { actions: vec![Action::Put { key: "leased".into(), value: "v".into(), lifetime }] });
    world.rounds(20);
    let written = world.holds(3, "leased").unwrap();
    assert!(written.body.is_provisional());

    let listed = world.replica(3).read(&*world.nodes[&NodeId(3)].durable, &Op::Leases { id: Some(id) }, None);
    assert!(matches!(listed.unwrap().outcome, Outcome::Leases { leases, .. } if leases.len() == 1));

    world.send(3, Op::Lease { id, change: LeaseChange::Renew });
    world.rounds(20);
    assert!(world.holds(3, "leased").unwrap().body.deadline() > written.body.deadline());
}

#[cfg(debug_assertions)]
mod planted {
    use duet_engine_eventual::Planted;

    use super::*;

    fn hunt(configure: fn(&mut Config), about: &str) {
        let found = (0..200).find_map(|seed| Some((seed, Outages::run(seed, configure).err()?)));
        let (seed, violation) = found.expect("the planted bug was not found");
        assert!(violation.to_lowercase().contains(about), "seed {seed} has found something else: {violation}");
    }

    #[test]
    fn finds_a_value_that_only_its_writer_settles() {
        hunt(|config| config.planted = Some(Planted::OnlyWritersSettle), "provisional");
    }

    #[test]
    fn finds_a_repair_that_takes_any_deadline() {
        let violation = repair_settled_value(|config| config.planted = Some(Planted::RepairsWithAnyDeadline));
        assert!(violation.is_err_and(|violation| violation.contains("differ")));
    }

    #[test]
    fn finds_a_settlement_that_wins_by_arriving_last() {
        hunt(|config| config.planted = Some(Planted::LastSettlementWins), "differ");
    }
}
