//! How exact the conflicts are that frontiers reveal. The model knows what the member of each write had.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duet_engine_eventual::Frontier;
use duet_proto::{Body, NodeId, Stamp};
use duet_store::{Batch, Update, conflicts};

use crate::{
    faults::Plan,
    plain,
    seeded::seeds,
    world::{EPOCH, NAMESPACE, World},
};

/// The data that the writes of clients have seen.
#[derive(Default)]
pub(crate) struct Seen {
    /// For each write, the frontier of its member, and the value that it has replaced there.
    by: BTreeMap<Stamp, (Frontier, Option<Bytes>)>,
}

impl Seen {
    pub(crate) fn note(&mut self, member: NodeId, frontier: &Frontier, updates: &[Update]) {
        for update in updates.iter().filter(|update| update.stamp.node == member && !update.expired) {
            self.by
                .entry(update.stamp)
                .or_insert((frontier.clone(), update.old.as_ref().and_then(Body::value).cloned()));
        }
    }
}

#[derive(Debug, Default)]
struct Exactness {
    /// Acknowledged values that are gone, although no write has replaced them on its own member.
    discarded: usize,
    /// Those of them that no member has reported.
    missed: usize,
    reported: usize,
    /// Reports whose winner was written on a member that had the loser.
    needless: usize,
}

impl Exactness {
    fn add(&mut self, world: &World) {
        let found = world.nodes.values().flat_map(|node| {
            conflicts::take_found(&*node.durable, NAMESPACE, 0, usize::MAX, &mut Batch::new()).unwrap()
        });
        let reports = BTreeMap::from_iter(found.map(|conflict| (conflict.loser.stamp, conflict)));
        let replaced = BTreeSet::from_iter(world.seen.by.values().filter_map(|(_, value)| value.as_ref()));
        for (stamp, write) in world.writes.iter().filter(|(stamp, write)| stamp.epoch == EPOCH && write.acknowledged)
        {
            let later =
                || world.writes.range(stamp..).skip(1).map(|(_, later)| later).filter(|later| later.key == write.key);
            if let Body::Value(value) = &write.body
                && !replaced.contains(value)
                && later().any(|later| later.acknowledged)
                && later().all(|later| later.body != write.body)
            {
                self.discarded += 1;
                self.missed += usize::from(!reports.contains_key(stamp));
            }
        }
        self.reported += reports.len();
        self.needless += reports
            .values()
            .filter(|it| {
                world.seen.by.get(&it.winner.stamp).is_some_and(|(frontier, value)| {
                    frontier.includes(it.loser.stamp) || value.is_some() && *value == it.loser.value
                })
            })
            .count();
    }
}

#[test]
fn each_discarded_value_is_reported_and_few_others_are() {
    for (name, draw) in [("faults", Plan::draw as fn(&mut _) -> Plan), ("changing members", Plan::restless)] {
        let mut all = Exactness::default();
        for seed in seeds() {
            let mut world = World::new(seed, draw, plain);
            world.run().unwrap();
            // A lost disk takes writes along, whether or not they have lost a conflict.
            if world.wipes == 0 {
                all.add(&world);
                assert_eq!(all.missed, 0, "{name}, seed {seed}");
            }
        }
        println!("{name}: {all:?}");
        assert!(all.discarded > 0 && all.needless * 10 < all.reported, "{name}: {all:?}");
    }
}
