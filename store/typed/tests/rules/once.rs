//! Additions with an id.

use duet_proto::{Hlc, ItemScan, KeyRange, Mode, Record, TypedAction};

use crate::{Replica, add, heal, visits};

fn order(amount: i64) -> TypedAction {
    TypedAction::addition(visits(), amount, Some("order".into()))
}

/// Merges the rows of another replica at a time, with the reversals that they call for.
fn receive(replica: &mut Replica, other: &Replica, time_ms: u64) {
    replica.cx.stamp.hlc = Hlc::from_millis(time_ms);
    for (key, record) in &other.rows {
        for (row, body) in duet_typed::reversals(replica, key, record).unwrap() {
            replica.rows.insert(row, Record { stamp: replica.cx.stamp, body });
        }
    }
    replica.merge(other);
}

#[test]
fn a_retry_adds_nothing_also_after_a_switch_or_a_delete() {
    let mut a = Replica::new(1);
    a.at(1, order(5));
    a.switch(Mode::Strong, false);
    a.at(2, order(5));
    assert_eq!(a.value(&visits()).unwrap(), "5");
    assert!(a.try_at(3, order(6)).unwrap_err().to_string().contains("was used to add 5, not 6"));
    a.at(4, TypedAction::Remove(visits()));
    a.at(5, order(5));
    assert_eq!(duet_typed::page(&a, &ItemScan::new(KeyRange::all())).unwrap().items, []);
}

#[test]
fn three_runs_count_once_whichever_members_reverse_them() {
    let [mut a, mut b, mut c] = [1, 2, 3].map(Replica::new);
    for (time_ms, replica) in (1..).zip([&mut a, &mut b, &mut c]) {
        replica.at(time_ms, order(5));
        replica.at(time_ms, add(100));
    }
    receive(&mut b, &a, 10);
    receive(&mut c, &a, 11);
    assert_eq!(c.value(&visits()).unwrap(), "205");
    receive(&mut b, &c, 12);
    assert_eq!(heal(&mut a, &mut b, &visits()).unwrap(), "305");
}

#[test]
fn an_addition_that_a_delete_has_removed_is_not_reversed_too() {
    for deleter in [0, 2] {
        let mut members = [1, 2, 3].map(Replica::new);
        members[0].at(1, order(5));
        members[1].at(2, order(5));
        let first = members[0].clone();
        members[deleter].merge(&first);
        members[deleter].at(3, TypedAction::Remove(visits()));
        let [mut a, b, mut c] = members;
        a.at(4, add(100));
        receive(&mut a, &b, 5);
        assert_eq!(heal(&mut a, &mut c, &visits()).unwrap(), "105");
    }
}
