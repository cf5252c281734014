//! A first copy while clients write.

use duet_engine_eventual::{Config, Input, LateWrites, Members, Ticket};
use duet_proto::{Epoch, Hlc, Mutation, NodeId, Record, Stamp, row::MARKERS};
use duet_store::layout;

use crate::{
    checks::records,
    plain,
    world::{EPOCH, NAMESPACE, START_MS, World},
};

const KEYS: usize = 120;

fn put(number: usize) -> Mutation {
    Mutation::put(format!("k{:03}", number * 37 % KEYS), format!("{number:50}"))
}

fn begin_copy(configure: fn(&mut Config)) -> World {
    let mut world = World::scripted(2, 1, configure);
    (0..KEYS).for_each(|number| world.write(1, put(number)));
    world.until_equal(1, 2);
    world.join(3);
    world
}

/// Copies for some seconds. Returns how many writes the new member lacks when it becomes whole.
fn missed_writes(configure: fn(&mut Config), crashes: bool) -> usize {
    let mut world = begin_copy(configure);
    let mut round = 0;
    while world.nodes[&NodeId(3)].replica.as_ref().is_none_or(|replica| !replica.status().whole) {
        round += 1;
        assert!(round < 5000, "the copy does not end");
        if round % 9 == 0 {
            world.write(1 + round as u32 % 2, put(round / 9));
        }
        if crashes && round == 300 {
            world.crash(NodeId(3));
        }
        world.rounds(1);
    }
    let frontier = world.replica(3).status().frontier;
    let missed = world.writes.keys().filter(|stamp| !frontier.includes(**stamp)).count();
    world.settle(20_000).unwrap();
    missed
}

#[test]
fn a_long_copy_ends_with_the_recent_writes() {
    for crashes in [false, true] {
        let missed = missed_writes(plain, crashes);
        assert!(missed < 10, "{missed} writes are missing");
    }
}

#[cfg(debug_assertions)]
#[test]
fn finds_a_copy_that_ends_far_behind() {
    assert!(missed_writes(|config| config.planted = Some(duet_engine_eventual::Planted::CopyEndsBehind), false) > 30);
}

#[test]
fn a_copy_with_all_keys_reports_the_rest_of_its_session() {
    let mut world = begin_copy(plain);
    world.until(|world| world.holds(3, "k060").is_some());
    for number in 0..3 * KEYS {
        world.write(1, Mutation::put(format!("a{number}"), format!("{number:50}")));
        world.rounds(usize::from(number % 4 == 0));
    }

    let mut rests = Vec::new();
    world.until(|world| {
        let remaining = world.replica(3).remaining(world.now);
        rests.extend(remaining.filter(|remaining| remaining.is_catching_up).map(|remaining| remaining.left));
        world.replica(3).status().whole
    });
    let gains = rests.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert!(gains > 10, "the session shows no progress: {rests:?}");
}

/// Keeps a copy long, although its parts grow.
fn small_chunks(config: &mut Config) {
    config.chunk_bytes = 40;
}

/// Only node 1 has some writes. While a session brings them, node 2 sends parts that lack them.
fn parts_of_an_outdated_sender(configure: fn(&mut Config)) -> Result<(), String> {
    let mut world = begin_copy(configure);
    let listen_to = |world: &mut World, sender: u32, rounds| {
        world.link(sender, 3, true);
        world.link(3 - sender, 3, false);
        (0..rounds).try_for_each(|_| world.round())
    };
    listen_to(&mut world, 1, 40)?;
    world.link(1, 2, false);
    (0..KEYS).for_each(|number| world.write(1, put(number)));
    listen_to(&mut world, 1, 300)?;
    let copied = world.replica(3).status().summary.keys;
    assert!(copied + 6 < KEYS as u64, "the copy has ended too early");
    while world.replica(3).status().summary.keys < copied + 6 {
        listen_to(&mut world, 2, 1)?;
    }
    listen_to(&mut world, 1, 2000)?;
    world.settle(20_000)
}

#[test]
fn the_target_stays_within_the_parts_of_all_senders() {
    assert_eq!(parts_of_an_outdated_sender(small_chunks), Ok(()));
}

#[cfg(debug_assertions)]
#[test]
fn finds_a_target_beyond_the_parts_of_its_copy() {
    let plant = |config: &mut Config| {
        small_chunks(config);
        config.planted = Some(duet_engine_eventual::Planted::RefreshIgnoresParts);
    };
    assert!(parts_of_an_outdated_sender(plant).unwrap_err().contains("claims"));
}

/// Node 2 lacks an old write of node 1, and gets it shortly before it sends the last part.
#[test]
fn a_copy_follows_a_sender_that_catches_up() {
    let mut in_time = 0;
    for heals_at in (104..KEYS).step_by(2) {
        let mut world = begin_copy(plain);
        (2..=3).for_each(|id| world.link(1, id, false));
        world.rounds(100);
        world.write(1, Mutation::put("a", "missed"));
        world.until(|world| world.holds(3, &format!("k{heals_at:03}")).is_some());
        world.link(1, 2, true);
        world.write(1, Mutation::put("b", "shows the gap"));

        world.until(|world| world.holds(3, &format!("k{:03}", KEYS - 3)).is_some());
        let sender = world.replica(2).status().frontier;
        in_time += usize::from(world.holds(2, "a").is_some());
        world.until(|world| world.replica(3).status().whole);
        assert!(world.replica(3).status().frontier.covers(&sender), "healed at key {heals_at}");
    }
    assert!(in_time > 0);
}

/// The key of a late write is copied already, and its marker comes with the last part.
#[test]
fn a_late_write_reaches_a_copy_whose_marker_is_damaged() {
    let mut world = begin_copy(plain);
    // The checks expect the records of earlier epochs on all members from the start.
    world.unchecked = true;
    world.members = Members { version: 3, keep_tombstones: true, ..world.members.clone() };
    (1..=3).for_each(|id| world.give(id, Input::Members(world.members.clone())));
    world.until(|world| world.holds(3, "k010").is_some());

    let stamp = Stamp { epoch: Epoch(EPOCH.0 - 1), hlc: Hlc::from_millis(START_MS), node: NodeId(9) };
    let late =
        LateWrites { records: vec![("a".into(), Record::value(stamp, "late".into()))], seen: Vec::new(), copies: 1 };
    world.give(1, Input::Late(Ticket(u64::MAX), late.into(), world.now + 400));
    world.until(|world| world.holds(3, "a").is_some());
    assert!(!world.replica(3).status().whole);

    let stored = |world: &World, id| records(&*world.nodes[&NodeId(id)].durable);
    let marker = stored(&world, 3).unwrap().into_keys().find(|key| key.starts_with(MARKERS)).unwrap();
    world.damage(NodeId(3), &layout::data_key(NAMESPACE, &marker));
    world.until(|world| world.replica(3).status().whole);
    assert!(stored(&world, 3) == stored(&world, 1), "the new member claims records that it lacks");
}

fn write_keys(world: &mut World, node: u32, prefix: char, count: usize) {
    for number in 0..count {
        world.write(node, Mutation::put(format!("{prefix}{number:03}"), format!("{number:50}")));
    }
}

/// Returns three members whose copy takes longer than the catching up in [`leave_node_1_behind`].
fn three_equal_members(configure: fn(&mut Config)) -> World {
    let mut world = World::scripted(3, 1, configure);
    world.unchecked = true;
    write_keys(&mut world, 1, 'k', 800);
    world.until_equal(1, 2);
    world.until_equal(1, 3);
    world
}

/// Lets node 1 miss many writes. It needs some seconds to catch up.
fn leave_node_1_behind(world: &mut World) {
    (2..=3).for_each(|other| world.link(1, other, false));
    write_keys(world, 2, 'z', 400);
    world.until_equal(2, 3);

    (2..=3).for_each(|other| world.link(1, other, true));
    world.until(|world| world.holds(1, "z100").is_some());
}

/// Returns the senders of a copy that begins while node 1 is behind. Node 4 asks that node first.
fn senders_beside_a_laggard(configure: fn(&mut Config)) -> Vec<NodeId> {
    let mut world = three_equal_members(configure);
    leave_node_1_behind(&mut world);
    world.join(4);
    world.until_equal(2, 4);
    world.part_senders
}

#[test]
fn a_copy_comes_from_a_current_member() {
    assert!(!senders_beside_a_laggard(plain).contains(&NodeId(1)));
}

#[cfg(debug_assertions)]
#[test]
fn finds_a_copy_from_a_member_that_is_behind() {
    let plant = |config: &mut Config| config.planted = Some(duet_engine_eventual::Planted::CopyFromLaggard);
    assert!(senders_beside_a_laggard(plant).contains(&NodeId(1)));
}

#[test]
fn a_sender_that_falls_behind_hands_its_copy_over() {
    let mut world = three_equal_members(plain);
    world.join(4);
    world.until(|world| !world.part_senders.is_empty());
    leave_node_1_behind(&mut world);
    world.until_equal(2, 4);

    world.part_senders.dedup();
    assert_eq!(world.part_senders, [1, 2].map(NodeId));
}

#[test]
fn a_member_that_is_behind_sends_the_copy_if_no_other_one_can() {
    let mut world = three_equal_members(plain);
    leave_node_1_behind(&mut world);
    world.join(4);
    (2..=3).for_each(|other| world.link(4, other, false));

    world.until(|world| world.replica(4).status().summary.keys > 10);
    assert!(world.holds(1, "z399").is_none(), "the copy has waited for its sender to catch up");
}
