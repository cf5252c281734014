//! Ends that a later lifetime must not undo, and deletes of ranges that a late write must not undo.

use bytes::Bytes;
use duet_proto::{Element, Hlc, KeyRange, Mode, Record, TypedAction, row};
use duet_typed::Editor;

use crate::{Replica, add, expire, heal, put, visits};

/// Merges the rows of another replica at a time, with the row that keeps the end of the cart.
fn receive(replica: &mut Replica, other: &Replica, time_ms: u64) {
    let key = row::life_key(b"cart");
    let kept = duet_typed::kept_end(replica, &key, &other.rows[&key], Hlc::ZERO).unwrap();
    replica.merge(other);
    replica.cx.stamp.hlc = Hlc::from_millis(time_ms);
    replica.rows.extend(kept.map(|body| (key, Record { stamp: replica.cx.stamp, body })));
}

#[test]
fn a_lifetime_brings_back_only_what_it_has_prolonged() {
    let [old, new] = ["old", "new"].map(|name| Element::member("cart", name));
    for (has_seen_old, time_ms, expected) in [(false, 30, None), (true, 5, Some("")), (false, 5, Some(""))] {
        for finder in [0, 1] {
            let mut sides = [Replica::new(1), Replica::new(2)];
            let [a, b] = &mut sides;
            a.at(1, put(&old, ""));
            a.at(2, expire("cart", Some(8)));
            has_seen_old.then(|| b.merge(a));
            a.reach(20);
            b.at(time_ms, put(&new, ""));
            b.at(time_ms, expire("cart", Some(1000)));

            sides.swap(0, finder);
            let [a, b] = &mut sides;
            receive(a, b, 40);
            assert_eq!(heal(a, b, &old).as_deref(), expected, "a lifetime from {time_ms}");
            assert_eq!(duet_typed::get(a, &new).unwrap().unwrap().deadline_ms, Some(time_ms + 1000));
        }
    }
}

#[test]
fn a_delete_brings_nothing_back() {
    let [old, new] = ["old", "new"].map(|name| Element::member("cart", name));
    let mut a = Replica::new(1);
    a.at(1, put(&old, ""));
    a.at(2, expire("cart", Some(8)));
    a.reach(20);

    let mut b = Replica::new(2);
    for time_ms in [30, 32] {
        b.at(time_ms, put(&new, ""));
        b.at(time_ms + 1, TypedAction::Clear { key: "cart".into() });
    }
    receive(&mut a, &b, 40);
    assert_eq!(heal(&mut a, &mut b, &old), None);
}

#[test]
fn a_late_element_stays_out_of_a_deleted_range() {
    let [inside, outside] = ["carts/1", "orders/1"].map(Element::counter);
    let mut away = Replica::new(3);
    away.at(1, TypedAction::Add(inside.clone(), 1));
    away.at(2, TypedAction::Add(outside.clone(), 1));

    let mut base = Replica::new(1);
    base.switch(Mode::Strong, true);
    base.rows.insert(duet_typed::range_tombstone(&KeyRange::prefix("carts/")), Record::tombstone(base.cx.stamp));
    base.merge_late(&away);
    assert_eq!((base.value(&inside), base.value(&outside).as_deref()), (None, Some("1")));
}

#[test]
fn an_expired_sum_stays_gone_after_the_sweep_unless_its_writer_has_prolonged_it() {
    for (is_prolonged, expected) in [(false, "1"), (true, "6")] {
        let mut a = Replica::new(1);
        let mut b = Replica::new(2);
        b.at(1, add(5));
        a.merge(&b);
        a.at(2, expire("visits", Some(8)));
        a.reach(20);
        is_prolonged.then(|| b.at(3, expire("visits", Some(1000))));
        b.at(30, add(1));

        // The sum arrives before the lifetime.
        a.cx.stamp.hlc = Hlc::from_millis(40);
        for (key, record) in &b.rows {
            let written = duet_typed::ended_part(&a, key, record).unwrap();
            a.rows.extend(written.into_iter().map(|(row, body)| (row, Record { stamp: a.cx.stamp, body })));
        }
        assert_eq!(heal(&mut a, &mut b, &visits()).as_deref(), Some(expected));

        let life = row::life_key(b"visits");
        let Some(time) = a.rows[&life].litter(&life) else { continue };
        a.cx.stamp.hlc = Hlc::from_millis(50);
        let mut editor = Editor::new(&a, a.cx);
        editor.sweep(&life, time, Bytes::new(), &mut 10).unwrap();
        editor.finish(&life, time, &mut 10).unwrap();
        let changes = editor.into_changes();
        a.rows.extend(changes.into_iter().map(|(row, record)| (row, record.unwrap())));
        assert!(a.rows[&life].live().is_none());
        assert_eq!(a.value(&visits()).as_deref(), Some(expected));
    }
}
