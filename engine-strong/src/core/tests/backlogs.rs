//! A follower whose store is behind with its compaction.

use duet_proto::{LeaseChange, LeaseId};

use super::{
    behind::{absent_from_large_group, led_by_one_with},
    *,
};

const VALUE_BYTES: usize = 100 << 10;

impl Script {
    /// Writes ten values in ten appends, while the store of node 3 takes one value in a second.
    fn outrun_store(&mut self) {
        self.nodes[&3].store.set_write_rate(Some(VALUE_BYTES as u64));
        for _ in 0..10 {
            self.fill(1, VALUE_BYTES);
            self.run_all(&mut String::new());
        }
    }

    /// Returns the number of entries that the log of node 3 lacks.
    pub(super) fn missing_entries(&self) -> u64 {
        let last = |id| {
            let Slot::Running(group) = &self.nodes[&id].host.groups[&ID] else { panic!("the replica has failed") };
            group.raw.raft.raft_log.last_index()
        };
        last(1) - last(3)
    }
}

#[test]
fn appends_beyond_the_bound_are_dropped_and_sent_again() {
    let mut script = led_by_one_with(|config| {
        config.tails_bytes = VALUE_BYTES * 5 / 2;
    });
    script.outrun_store();
    assert_eq!(script.missing_entries(), 9);

    script.nodes[&3].store.set_write_rate(None);
    script.tick();
    assert_eq!(script.missing_entries(), 7, "two appends have waited");
    script.catch_up(100);
}

#[test]
fn a_follower_without_room_for_appends_refuses_renewals_and_catches_up() {
    let mut script = led_by_one_with(|config| {
        config.tails_bytes = 0;
    });
    script.outrun_store();
    script.waiting.clear();
    script.call("renew", 3, Op::Lease { id: LeaseId::default(), change: LeaseChange::Renew });
    let mut answer = String::new();
    script.answers(&mut answer);
    assert!(answer.contains("its disk is behind with the writes of n"), "{answer}");
    script.catch_up(1000);
}

#[test]
fn the_rows_of_a_snapshot_move_into_place_at_the_rate_of_the_store() {
    let mut script = absent_from_large_group(18);
    let is_installing = |script: &Script| matches!(&script.nodes[&3].host.groups[&ID], Slot::Running(group) if group.applier.is_installing());
    while !is_installing(&script) {
        script.turn();
        while script.deliver() {}
        script.tick();
    }

    script.nodes[&3].store.set_write_rate(Some(2 << 20));
    let began = script.now;
    script.run_all(&mut String::new());
    while is_installing(&script) {
        script.tick();
        script.run_all(&mut String::new());
    }
    assert!((5..8).contains(&(script.now - began).as_secs()), "{:?} for about 14 MiB", script.now - began);
    script.catch_up(100);
}
