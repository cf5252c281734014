//! One scenario for each guarantee, step by step.

use bytes::Bytes;
use duet_engine_eventual::{Clock, Config, Input, Members, Message, Start, Ticket};
use duet_proto::{
    Action, Error, Expect, Hlc, KeyRange, Lifetime, Mode, Mutation, NodeId, Op, Outcome, RequestOptions, ScanLimit,
    StampWindow, Token,
};
use duet_store::{Family, Store, layout};

use crate::{
    plain,
    world::{NAMESPACE, World},
};

fn put(key: &str, value: &str) -> Mutation {
    Mutation::put(key.as_bytes().to_vec(), value.as_bytes().to_vec())
}

fn delete(key: &str) -> Mutation {
    Mutation::delete(key.as_bytes().to_vec())
}

fn get(world: &World, id: u32, key: &str, token: Option<&Token>) -> Result<duet_proto::Answer, Error> {
    let op = Op::Get { key: Bytes::copy_from_slice(key.as_bytes()) };
    world.replica(id).read(&*world.nodes[&NodeId(id)].durable, &op, token)
}

/// A member receives its first copy while the others forget tombstones. A record that it has
/// received before the delete must not outlive the delete.
///
/// ```text
/// 1 and 2 have k at version 1. Version 2 adds 3; only 2 and 3 know about it
/// 3 copies k from 2, and then no more
/// k is deleted: 1 and 2 have the tombstone, 2 reports this at version 2
/// 1 is still at version 1. It must not use that report to forget the tombstone
/// 2 is lost with its disk; version 3 is 1 and 3
/// ```
fn forgetting_while_a_member_joins(configure: fn(&mut Config)) -> Result<(), String> {
    let mut world = World::scripted(2, 2, configure);
    for key in ["a", "b", "c"] {
        world.write(1, put(key, &"x".repeat(200)));
    }
    world.rounds(40);
    let two = [1, 2, 3].map(NodeId).into();
    let second = Members { version: 2, nodes: two, copies: 2, ..Members::default() };
    world.add(NodeId(3), Start::Joining, second.clone());
    world.link(1, 3, false);
    world.give(2, Input::Members(second));
    while world.holds(3, "a").is_none() {
        world.rounds(1);
    }
    world.link(2, 3, false);
    assert!(!world.replica(3).status().whole);
    world.write(2, delete("a"));
    world.rounds(200);
    world.nodes.get_mut(&NodeId(2)).unwrap().wiped = true;
    world.members = Members { version: 3, nodes: [1, 3].map(NodeId).into(), copies: 2, ..Members::default() };
    world.settle(20_000)
}

#[test]
fn tombstones_are_kept_while_a_member_joins() {
    forgetting_while_a_member_joins(plain).unwrap();
}

#[cfg(debug_assertions)]
#[test]
fn finds_tombstones_forgotten_on_a_stale_view() {
    let stale = |config: &mut Config| config.planted = Some(duet_engine_eventual::Planted::ForgetOnStaleView);
    let violation = forgetting_while_a_member_joins(stale).unwrap_err();
    assert!(violation.contains("not converged"), "{violation}");
}

/// A member is away while everything is deleted, and returns with its old data.
#[test]
fn a_returning_member_does_not_restore_deleted_keys() {
    let mut world = World::scripted(3, 1, plain);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    keys.iter().for_each(|key| world.write(1, put(key, "old")));
    world.rounds(60);
    assert_eq!(world.replica(3).status().summary.keys, 20);
    (1..3).for_each(|id| world.link(id, 3, false));
    keys.iter().for_each(|key| world.write(2, delete(key)));
    world.rounds(2000);
    let waiting = world.replica(1).status();
    assert_eq!((waiting.summary.keys, waiting.summary.tombstones), (0, 20), "what 3 has not seen is not forgotten");
    world.settle(20_000).unwrap();
    for id in 1..=3 {
        let status = world.replica(id).status();
        assert_eq!((status.summary.keys, status.summary.tombstones), (0, 0), "space is given back");
        let (from, to) = layout::prefix_range(layout::namespace_prefix(NAMESPACE));
        let node = &world.nodes[&NodeId(id)];
        for family in [Family::Data, Family::Origin] {
            assert_eq!(node.durable.scan(family, &from, Some(&to)).unwrap().count(), 0);
        }
    }
}

/// Returns the number of rows in a node's index, including trimmed ones.
fn listed(world: &World, id: u32) -> usize {
    let (from, to) = layout::prefix_range(layout::namespace_prefix(NAMESPACE));
    world.nodes[&NodeId(id)].durable.scan(Family::Origin, &from, Some(&to)).unwrap().count()
}

/// The index does not list records that all members have. While a member is away, it keeps one row
/// for each record that the member lacks, and so the member gets all of them when it returns.
#[test]
fn the_index_is_trimmed_by_the_data_of_all_members() {
    let mut world = World::scripted(3, 1, plain);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    keys.iter().for_each(|key| world.write(1, put(key, "old")));
    world.rounds(200);
    // Some rows of the first writes may be left. They are removed with the next writes.
    keys[..6].iter().for_each(|key| world.write(1, put(key, "newer")));
    world.rounds(200);
    (1..=3).for_each(|id| assert!(listed(&world, id) <= 6, "{} rows on {id}", listed(&world, id)));
    (1..3).for_each(|id| world.link(id, 3, false));
    for value in ["once", "again"] {
        keys.iter().for_each(|key| world.write(2, put(key, value)));
        world.rounds(200);
    }
    (1..3).for_each(|id| assert_eq!(listed(&world, id), 20, "what 3 has not seen stays"));
    world.settle(20_000).unwrap();
    assert!(keys.iter().all(|key| world.holds(3, key) == world.holds(1, key)));
}

/// If an index has few rows to remove, or none after a start, they are not removed as ranges. With
/// thousands of namespaces, such ranges would slow down every read of an index.
#[test]
fn only_many_rows_are_removed_as_a_range() {
    let mut world = World::scripted(3, 1, |config| (config.clear_rows, config.few_rows) = (1000, 10));
    (0..10).for_each(|n| world.write(1, put(&format!("k{n}"), "v")));
    world.rounds(200);
    assert_eq!((listed(&world, 1), world.ranges), (0, 0), "one by one");
    (1..=3).for_each(|id| world.crash(NodeId(id)));
    world.rounds(400);
    assert_eq!((listed(&world, 1), world.ranges), (0, 0), "there is nothing to be removed");
    (0..40).for_each(|n| world.write(1, put(&format!("k{n}"), "w")));
    world.rounds(200);
    assert_eq!((listed(&world, 1), world.ranges), (0, 3), "one on each member");
}

/// If a frame is lost in the middle of a long session or at its end, the session continues from
/// there.
#[test]
fn a_session_survives_a_lost_chunk() {
    for last in ["k50", "k99"] {
        let mut world = World::scripted(2, 1, plain);
        world.link(1, 2, false);
        (0..100).for_each(|n| world.write(1, put(&format!("k{n:02}"), &"x".repeat(100))));
        world.rounds(40);
        world.link(1, 2, true);
        world.bytes = 0;
        while world.holds(2, last).is_none() {
            world.rounds(1);
        }
        world.link(1, 2, false);
        world.rounds(8);
        world.link(1, 2, true);
        world.until_equal(1, 2);
        world.rounds(40);
        assert_eq!(world.replica(2).status().counters.interrupted, 0);
        assert_eq!(world.converged(), Ok(()));
        assert!(world.bytes < 100 * 250, "{} bytes for a hundred records of a hundred", world.bytes);
    }
}

/// A member was cut off while others were fetching data from it. They exchange the part that they
/// have received, but only once and not after each write.
#[test]
fn partially_received_writes_are_exchanged_only_once() {
    let mut world = World::scripted(3, 1, plain);
    world.link(1, 2, false);
    world.link(1, 3, false);
    (0..100).for_each(|n| world.write(1, put(&format!("k{n:02}"), &"x".repeat(100))));
    world.rounds(40);
    world.link(1, 2, true);
    while world.holds(2, "k50").is_none() {
        world.rounds(1);
    }
    world.link(1, 2, false);
    while world.holds(3, "k50").is_none() {
        world.rounds(1);
    }
    world.bytes = 0;
    for n in 0..100 {
        world.write(2, put("w", &n.to_string()));
        world.rounds(20);
    }
    assert!(world.bytes < 70_000, "{} bytes for a hundred small writes", world.bytes);
}

#[test]
fn members_without_a_link_exchange_writes_through_a_third() {
    let mut world = World::scripted(3, 1, plain);
    world.link(1, 2, false);
    world.write(1, put("a", "1"));
    world.write(2, put("b", "2"));
    world.rounds(200);
    assert!(world.holds(2, "a").is_some() && world.holds(1, "b").is_some());
}

#[test]
fn a_write_waits_for_its_copies_and_reports_their_number() {
    let mut world = World::scripted(3, 3, plain);
    world.write(1, put("a", "1"));
    world.rounds(60);
    assert!(matches!(world.answers.pop(), Some(Ok(_))));
    world.link(1, 3, false);
    world.link(2, 3, false);
    world.write(1, put("a", "2"));
    world.rounds(100);
    assert_eq!(world.answers.pop(), Some(Err(Error::NotEnoughCopies { have: 2, need: 3 })));
}

#[test]
fn conditional_writes_are_refused_with_a_reason() {
    let mut world = World::scripted(1, 1, plain);
    let op = Op::CompareAndSet { expect: Expect::Absent, mutation: put("a", "1") };
    world
        .give(1, Input::Write { ticket: Ticket(1), op, token: None, options: Default::default(), deadline_ms: 1000 });
    world.rounds(10);
    let answer = world.answers.pop().unwrap();
    assert!(matches!(answer, Err(Error::Unsupported { mode: Mode::Eventual, .. })), "{answer:?}");
}

#[test]
fn a_read_fulfils_or_refuses_a_token() {
    let mut world = World::scripted(3, 1, plain);
    world.link(1, 2, false);
    world.link(3, 2, false);
    world.write(1, put("a", "1"));
    world.rounds(20);
    let Some(Ok(written)) = world.answers.pop() else { panic!("not written") };
    let token = written.meta.token.unwrap();
    let here = get(&world, 1, "a", Some(&token)).unwrap();
    assert!(matches!(here.outcome, Outcome::Value(Some(_))));
    assert!(matches!(get(&world, 2, "a", Some(&token)), Err(Error::TokenNotCovered { .. })));
    assert!(matches!(get(&world, 2, "a", None).unwrap().outcome, Outcome::Value(None)));
    world.settle(20_000).unwrap();
    assert_eq!(get(&world, 2, "a", Some(&token)).unwrap().outcome, here.outcome);
}

#[test]
fn pages_continue_at_the_cursor() {
    let mut world = World::scripted(1, 1, plain);
    (0..7).for_each(|n| world.write(1, put(&format!("k{n}"), "v")));
    world.write(1, delete("k3"));
    world.rounds(20);
    let (mut keys, mut cursor) = (Vec::new(), None);
    loop {
        let limit = ScanLimit { entries: 2, ..ScanLimit::default() };
        let op = Op::Scan { range: KeyRange::prefix("k"), limit, cursor };
        let node = &world.nodes[&NodeId(1)];
        let Outcome::Page { entries, next } = world.replica(1).read(&*node.durable, &op, None).unwrap().outcome
        else {
            panic!("not a page")
        };
        assert!(entries.len() <= 2);
        keys.extend(entries.into_iter().map(|entry| entry.key));
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!(keys, ["k0", "k1", "k2", "k4", "k5", "k6"]);
}

#[test]
fn a_clock_an_hour_ahead_affects_no_other_member() {
    const HOUR: u64 = 3_600_000;
    let mut world = World::scripted(3, 1, plain);
    (1..3).for_each(|id| world.link(id, 3, false));
    world.skew(3, HOUR);
    world.write(3, put("a", "from the future"));
    world.rounds(20);
    (1..3).for_each(|id| world.link(id, 3, true));
    world.write(1, put("a", "now"));
    world.rounds(300);
    assert!(world.replica(1).status().counters.clock_refused > 0);
    assert_eq!(world.holds(2, "a"), world.holds(1, "a"), "the others go on");
    assert!(world.holds(1, "a").is_some());
    world.write(3, put("b", "again"));
    world.rounds(20);
    assert!(matches!(world.answers.pop(), Some(Err(Error::ClockSkew(_)))));
    world.write(1, put("c", "fine"));
    world.rounds(20);
    assert!(matches!(world.answers.pop(), Some(Ok(_))));
}

/// Whether the clock of a node is ahead or behind: it takes over the time of the others before it
/// stamps a write.
#[test]
fn a_node_with_another_time_takes_over_that_of_the_others() {
    const HOUR: u64 = 3_600_000;
    for wrong in [&[3][..], &[1, 2]] {
        let mut world = World::scripted(3, 1, plain);
        world.rounds(40);
        wrong.iter().for_each(|id| world.skew(*id, HOUR));
        world.rounds(40);
        for id in 1..=3 {
            world.write(id, put("a", &format!("{id}")));
            world.rounds(100);
            assert!(matches!(world.answers.pop(), Some(Ok(_))));
        }
        assert!((1..=3).all(|id| world.holds(id, "a").unwrap().live().unwrap() == "3"));
        world.settle(20_000).unwrap();
    }
}

/// Of two nodes whose clocks differ, neither is known to be right.
#[test]
fn two_members_that_start_with_different_clocks_refuse_writes() {
    let mut world = World::scripted(2, 1, plain);
    for id in 1..=2 {
        world.crash(NodeId(id));
        world.nodes.get_mut(&NodeId(id)).unwrap().skew_ms = u64::from(id) * 3_600_000;
    }
    world.rounds(200);
    for id in 1..=2 {
        world.write(id, put("a", "?"));
        world.rounds(20);
        assert!(matches!(world.answers.pop(), Some(Err(Error::ClockSkew(_)))));
    }
    (1..=2).for_each(|id| world.nodes.get_mut(&NodeId(id)).unwrap().skew_ms = 0);
    world.rounds(200);
    world.write(1, put("a", "1"));
    world.rounds(100);
    assert!(matches!(world.answers.pop(), Some(Ok(_))));
}

/// A bit flips on the disk of one member.
#[test]
fn a_damaged_record_is_found_reported_and_healed() {
    let mut world = World::scripted(3, 1, plain);
    (0..5).for_each(|n| world.write(1, put(&format!("k{n}"), "value")));
    world.rounds(60);
    let whole = world.holds(1, "k2");
    world.damage(NodeId(2), &layout::data_key(NAMESPACE, b"k2"));
    assert!(matches!(get(&world, 2, "k2", None), Err(Error::Corrupt { .. })), "it is not served");
    world.give(2, Input::Scrub);
    world.rounds(60);
    assert_eq!(world.holds(2, "k2"), whole);
    let counters = world.replica(2).status().counters;
    assert_eq!((counters.damaged, counters.healed), (1, 1));
    assert!(world.converged().is_ok());
}

/// If no member can send the record any more, a new write or delete of the key replaces it. After a
/// restart, the clock knows the stamp of the lost record only from the index.
#[test]
fn a_record_damaged_on_all_members_can_be_written_again() {
    let mut world = World::scripted(3, 1, plain);
    ["k", "gone", "other"].into_iter().for_each(|key| world.write(1, put(key, "value")));
    world.rounds(60);
    for (id, key) in (1..=3).flat_map(|id| [(id, "k"), (id, "gone")]) {
        world.damage(NodeId(id), &layout::data_key(NAMESPACE, key.as_bytes()));
    }
    world.crash(NodeId(2));
    world.rounds(100);
    world.write(2, put("k", "again"));
    world.write(2, delete("gone"));
    world.rounds(400);
    assert!(world.answers.iter().rev().take(2).all(Result::is_ok), "{:?}", world.answers);
    assert_eq!((world.converged(), world.holds(3, "gone")), (Ok(()), None));
    let read = get(&world, 1, "k", None);
    assert!(matches!(&read, Ok(read) if format!("{read:?}").contains("again")), "{read:?}");
}

/// If a push meets a damaged record, it is not merged, and the frontier must not cover it.
/// Otherwise members that have not seen the push could replace the record, and all would forget the
/// delete.
///
/// ```text
/// 1, 2 and 3 have k; the record of 2 is damaged. 1 deletes k and tells 2, but receives nothing from 2,
/// and 3 receives nothing from 1
/// 2 requests k; 3 answers
/// ```
#[test]
fn a_delete_that_meets_a_damaged_record_is_not_undone() {
    let mut world = World::scripted(3, 1, plain);
    world.write(1, put("k", "value"));
    world.rounds(60);
    world.damage(NodeId(2), &layout::data_key(NAMESPACE, b"k"));
    world.link(1, 3, false);
    world.cut.insert((NodeId(2), NodeId(1)));
    world.write(1, delete("k"));
    world.rounds(100);
    let Some(Ok(deleted)) = world.answers.pop() else { panic!("not deleted") };
    assert_eq!((world.replica(2).status().counters.healed, world.holds(2, "k")), (1, world.holds(3, "k")));
    let read = get(&world, 2, "k", deleted.meta.token.as_ref());
    assert!(matches!(read, Err(Error::TokenNotCovered { .. })), "{read:?}");
    world.cut.clear();
    world.rounds(400);
    assert_eq!((world.converged(), world.holds(2, "k")), (Ok(()), None));
}

/// More records are damaged than fit into an answer. The first one cannot be repaired from node 1:
/// node 2 had a later write of node 3, which is away.
#[test]
fn many_damaged_records_are_healed_in_parts() {
    let mut world = World::scripted(3, 1, |config| config.count_rows = 100);
    let keys: Vec<String> = (0..40).map(|n| format!("k{n:02}")).collect();
    keys.iter().for_each(|key| world.write(1, put(key, &"x".repeat(100))));
    (1..3).for_each(|id| world.until_equal(id, 3));
    let damage = |world: &mut World, keys: &[String]| {
        keys.iter().for_each(|key| world.damage(NodeId(2), &layout::data_key(NAMESPACE, key.as_bytes())));
        world.give(2, Input::Scrub);
        world.rounds(10);
    };
    (1..3).for_each(|id| world.link(id, 3, false));
    world.link(1, 2, false);
    damage(&mut world, &keys[1..]);
    world.cut.remove(&(NodeId(3), NodeId(2)));
    world.write(3, put("k00", "newer"));
    world.rounds(20);
    assert_eq!(world.holds(2, "k00"), world.holds(3, "k00"));
    damage(&mut world, &keys[..1]);
    world.link(2, 3, false);
    world.link(1, 2, true);
    world.longest = 0;
    world.rounds(1000);
    assert_eq!(world.replica(2).status().counters.healed, 39);
    assert!(world.longest < 2000, "{} bytes in a message", world.longest);
    world.cut.clear();
    world.rounds(400);
    assert_eq!(world.converged(), Ok(()));
}

/// If the only reachable member for a new one has a damaged record, it notices the damage. The new
/// member, which has no data yet, must not answer that the record does not exist.
#[test]
fn damage_found_during_a_copy_is_reported() {
    let mut world = World::scripted(2, 1, plain);
    world.plan.heirs = true;
    (1..=2).for_each(|id| world.add(NodeId(id), Start::Founder, world.members.clone()));
    let place = layout::data_key(NAMESPACE, &[b'k', 0]);
    world.damage(NodeId(1), &place);
    world.join(3);
    [1, 3].into_iter().for_each(|id| world.link(id, 2, false));
    world.rounds(200);
    let counters = world.replica(1).status().counters;
    assert_eq!((counters.damaged, counters.healed, world.replica(3).status().whole), (1, 0, false));
    world.cut.clear();
    world.rounds(400);
    assert_eq!(world.converged(), Ok(()));
}

/// A record disappears from one member by a fault that no checksum shows. The digests reveal it.
#[test]
fn replicas_with_equal_frontiers_detect_different_data() {
    let mut world = World::scripted(3, 1, plain);
    (0..9).for_each(|n| world.write(1, put(&format!("k{n}"), "value")));
    world.rounds(60);
    let node = world.nodes.get_mut(&NodeId(2)).unwrap();
    let mut batch = duet_store::Batch::new();
    let stamp = crate::world::held(&*node.durable, &"k4".into()).unwrap().stamp;
    batch.delete(Family::Data, layout::data_key(NAMESPACE, b"k4"));
    batch.delete(Family::Origin, layout::origin_key(NAMESPACE, stamp.epoch, stamp.node, stamp.hlc));
    node.store.write(batch).unwrap();
    node.store.sync().unwrap();
    world.unchecked = true;
    world.give(2, Input::Scrub);
    world.rounds(400);
    assert!(world.replica(2).status().counters.digest_mismatches > 0);
    assert_eq!(world.holds(2, "k4"), world.holds(1, "k4"));
    assert!(world.converged().is_ok());
}

/// If a new member loses its sender, it continues with another one from the last key.
#[test]
fn a_copy_continues_with_another_sender() {
    let mut world = World::scripted(2, 1, plain);
    (0..30).for_each(|n| world.write(1, put(&format!("k{n:02}"), &"x".repeat(50))));
    world.until_equal(1, 2);
    world.join(3);
    world.link(2, 3, false);
    while world.holds(3, "k10").is_none() {
        world.rounds(1);
    }
    world.link(1, 3, false);
    world.link(2, 3, true);
    world.write(1, delete("k03"));
    world.rounds(20);
    world.bytes = 0;
    while !world.replica(3).status().whole {
        world.rounds(1);
    }
    assert!(world.bytes < 20 * 200, "{} bytes: it began again", world.bytes);
    world.settle(20_000).unwrap();
    assert_eq!(world.holds(3, "k03"), None);
}

/// If only the sender of a copy had a write, the write is lost with it. Another member can still
/// finish the copy, and all members become equal.
#[test]
fn a_copy_continues_with_a_sender_that_lacks_some_writes() {
    let mut world = World::scripted(2, 1, plain);
    (0..30).for_each(|n| world.write(1, put(&format!("k{n:02}"), &"x".repeat(50))));
    world.rounds(60);
    world.link(1, 2, false);
    world.write(1, put("k00", "known to one member"));
    world.rounds(10);
    world.join(3);
    world.link(2, 3, false);
    while world.holds(3, "k10").is_none() {
        world.rounds(1);
    }
    world.link(1, 3, false);
    world.link(2, 3, true);
    for _ in 0..2000 {
        world.rounds(1);
    }
    assert!(world.replica(3).status().whole, "it waits for a member that is gone");
    assert_eq!(world.holds(2, "k00"), world.holds(3, "k00"), "what the sender had told is not lost");
    world.link(1, 2, true);
    world.link(1, 3, true);
    world.settle(20_000).unwrap();
}

/// After a crash, a new member continues from its last key, which is on its disk.
#[test]
fn a_copy_continues_after_a_crash() {
    let mut world = World::scripted(2, 1, plain);
    (0..30).for_each(|n| world.write(1, put(&format!("k{n:02}"), &"x".repeat(50))));
    world.rounds(60);
    world.join(3);
    while world.holds(3, "k20").is_none() {
        world.rounds(1);
    }
    world.crash(NodeId(3));
    while world.nodes[&NodeId(3)].replica.is_none() {
        world.rounds(1);
    }
    assert!(!world.replica(3).status().whole);
    world.bytes = 0;
    while !world.replica(3).status().whole {
        world.rounds(1);
    }
    assert!(world.bytes < 15 * 150, "{} bytes: it began again", world.bytes);
    world.settle(20_000).unwrap();
}

/// One clock is 40 s ahead for a while. The writes that its node acknowledges during that time do
/// not undo later writes.
#[test]
fn a_clock_that_was_ahead_does_not_undo_later_writes() {
    let mut world = World::scripted(3, 1, plain);
    (0..5).for_each(|n| world.write(3, put(&format!("k{n}"), "old")));
    world.rounds(60);
    world.jump(3, 40_000);
    world.rounds(1);
    (0..5).for_each(|n| world.write(3, put(&format!("k{n}"), "meanwhile")));
    world.rounds(60);
    assert!(world.answers.drain(..).all(|answer| answer.is_ok()), "its time has gone on as before");
    world.jump(3, 0);
    (0..5).for_each(|n| world.write(1, put(&format!("k{n}"), "new")));
    let later = world.now + 60_000;
    while world.now < later {
        world.rounds(1);
    }
    for (id, n) in (1..=3).flat_map(|id| (0..5).map(move |n| (id, n))) {
        assert_eq!(world.holds(id, &format!("k{n}")).unwrap().live().unwrap(), "new", "{n} on {id}");
    }
}

/// All or most clocks are eight hours ahead and are corrected later. Writes are accepted at any
/// time, and the newest one wins.
#[test]
fn corrected_clocks_accept_writes_again() {
    const EIGHT_HOURS: i64 = 8 * 3_600_000;
    for wrong in [2, 3] {
        let mut world = World::scripted(3, 1, plain);
        let mut values = 0;
        for ahead_ms in [0, EIGHT_HOURS, 0, -EIGHT_HOURS, 0] {
            (1..=wrong).for_each(|id| world.jump(id, ahead_ms));
            world.rounds(200);
            values += 1;
            world.answers.clear();
            world.write(1, put("k", &format!("{values}")));
            world.rounds(100);
            assert!(matches!(world.answers[..], [Ok(_)]), "{ahead_ms}: {:?}", world.answers);
            for id in 1..=3 {
                let held = world.holds(id, "k").unwrap();
                assert_eq!(held.live().unwrap(), &format!("{values}"), "{wrong} at {ahead_ms}, on {id}");
            }
        }
    }
}

/// Messages from a node that is no member, or from another epoch, are ignored.
#[test]
fn messages_of_strangers_and_other_epochs_are_ignored() {
    let mut world = World::scripted(2, 1, plain);
    let mut envelope = duet_engine_eventual::Envelope {
        origin: None,
        namespace: NAMESPACE,
        epoch: crate::world::EPOCH,
        version: 1,
        time_ms: 0,
        message: Message::Fetch { keys: vec!["a".into()] },
    };
    world.give(1, Input::Peer(NodeId(9), envelope.clone()));
    envelope.epoch = envelope.epoch.next();
    world.give(1, Input::Peer(NodeId(2), envelope));
    world.rounds(20);
    assert_eq!(world.replica(1).status().counters.strangers, 2);
}

#[test]
fn a_batch_is_written_whole_although_its_window_ends_meanwhile() {
    let mut world = World::scripted(1, 1, plain);
    world.rounds(20);
    let clock = &world.nodes[&NodeId(1)].clock;
    let stamp_window = StampWindow { before: Hlc::from_millis(clock.now_ms() + 200), ..StampWindow::ANY };
    clock.reading_ms.set(1);

    let put = |number: u32| Action::Put {
        key: number.to_string().into(),
        value: "v".into(),
        lifetime: Lifetime::Unlimited,
    };
    let op = Op::Batch { actions: (0..300).map(put).collect() };
    let options = RequestOptions { stamp_window, ..RequestOptions::default() };
    world.give(1, Input::Write { ticket: Ticket(1), op, token: None, options, deadline_ms: world.now + 400 });
    world.rounds(20);

    assert!(matches!(world.answers[..], [Ok(_)]), "{:?}", world.answers);
    assert_eq!(world.replica(1).status().summary.keys, 300);
}
