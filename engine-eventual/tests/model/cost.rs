//! The cost of anti-entropy in bytes, depending on the number of differing records.

use duet_engine_eventual::Config;
use duet_proto::{Mutation, next_key};
use duet_store::{Family, layout};

use crate::{
    number,
    world::{NAMESPACE, World},
};

const VALUE: usize = 256;

fn defaults(config: &mut Config) {
    *config = Config::new(config.node, config.boot);
}

/// Writes `differing` of `records` records while two members cannot reach each other. Returns the
/// number of bytes that they then exchange until they are equal.
fn exchanged(records: u64, differing: u64) -> u64 {
    let mut world = World::scripted(2, 1, defaults);
    world.unchecked = true;
    let put = |n: u64, with: u8| Mutation::put(format!("key-{n:07}").into_bytes(), vec![with; VALUE]);
    for n in 0..records {
        world.write(1, put(n, b'v'));
        if n % 1000 == 999 {
            world.rounds(4);
        }
    }
    world.until_equal(1, 2);
    world.link(1, 2, false);
    for n in 0..differing {
        // The writes are made on both sides and spread over all keys.
        world.write(1 + (n % 2) as u32, put(n * (records / differing), b'w'));
    }
    world.rounds(40);
    assert_ne!(world.replica(1).status().summary, world.replica(2).status().summary);
    world.link(1, 2, true);
    world.bytes = 0;
    world.until_equal(1, 2);
    assert_eq!(world.replica(1).status().summary.keys, records);
    world.bytes
}

/// Checks that each differing record costs its value, its key and at most 64 bytes more.
fn assert_cost(records: u64, differing: u64) {
    let bytes = exchanged(records, differing);
    let record = VALUE as u64 + 11;
    println!("{records} records, {differing} differ: {bytes} bytes, {} per differing record", bytes / differing);
    assert!(bytes >= differing * record, "{bytes} bytes cannot hold what differs");
    assert!(bytes < differing * (record + 64), "{bytes} bytes for {differing} records of {record}");
}

#[test]
fn the_cost_of_anti_entropy_depends_on_the_differences() {
    assert_cost(number("DUET_EVENTUAL_RECORDS", 20_000), 1000);
}

/// Checks the documented number. This takes half a minute and 2 GB of memory.
#[test]
#[ignore = "make test-all: takes long"]
fn a_thousand_differences_in_a_million_records_cost_less_than_a_mebibyte() {
    assert!(exchanged(1_000_000, 1000) < 1 << 20);
}

#[test]
fn the_sender_of_a_session_prefetches_all_chunks_after_the_first() {
    let mut world = World::scripted(2, 1, defaults);
    world.unchecked = true;
    world.link(1, 2, false);
    // Four values fill a chunk.
    let keys = Vec::from_iter((0..12).map(|n| format!("key-{n:02}")));
    for key in &keys {
        world.write(1, Mutation::put(key.clone(), vec![0; 64 << 10]));
    }
    world.rounds(40);

    world.link(1, 2, true);
    world.until_equal(1, 2);
    assert_eq!(Vec::from_iter(world.prefetched.take()), keys[4..]);
}

#[test]
fn the_sender_of_a_copy_reads_the_next_part_ahead() {
    let mut world = World::scripted(2, 1, defaults);
    world.unchecked = true;
    // Four values fill a part.
    for n in 0..6 {
        world.write(1, Mutation::put(format!("key-{n}"), vec![0; 64 << 10]));
    }
    world.until_equal(1, 2);

    world.join(3);
    world.until(|world| world.replica(3).status().whole);
    let ((family, from, _), bytes) = world.read_ahead.take().expect("nothing was read ahead");
    assert_eq!((family, from), (Family::Data, next_key(&layout::data_key(NAMESPACE, b"key-3"))));
    assert_eq!(bytes >> 16, 4);
}
