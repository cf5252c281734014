//! Replicas whose epoch has ended. The next epoch changes their records, while their group still runs.

use duet_store::{Family, View, layout};

use super::{behind::led_by_one_with, *};
use crate::machine;

fn run_for(script: &mut Script, ticks: u32) {
    for _ in 0..ticks {
        script.tick();
        script.run_all(&mut String::new());
    }
}

#[test]
fn a_snapshot_does_not_replace_the_records_of_the_next_epoch() {
    let mut script = led_by_one_with(|config| {
        config.keep_bytes = 4 << 10;
        config.piece_bytes = 1 << 10;
    });
    let leader = &mut script.nodes.get_mut(&1).unwrap().host;
    let seal = machine::Command::Seal { request: leader.requests().next(), next: Epoch(2) };
    leader.propose(ID, &seal, script.now + Duration::from_secs(10), Reply::unheard(), script.now);
    run_for(&mut script, 4);

    // Node 3 has the seal, and its eventual replica stores a write.
    let store = script.nodes[&3].store.clone();
    let row = layout::data_key(ID.namespace, b"later");
    let mut batch = Batch::new();
    batch.put(Family::Data, row.clone(), "record");
    store.write(batch).unwrap();

    // It misses the entries of refused writes, until the leader has cut them from its log.
    script.cut.insert(3);
    for _ in 0..100 {
        script.fill(4, 1 << 10);
        run_for(&mut script, 2);
    }
    script.cut.clear();
    let mut is_offered = false;
    for _ in 0..100 {
        script.tick();
        script.turn();
        is_offered |= !script.bulk.is_empty();
        while script.deliver() {}
    }

    assert!(is_offered, "node 3 needs no snapshot");
    assert!(store.get(Family::Data, &row).unwrap().is_some(), "a write of the next epoch is lost");
}
