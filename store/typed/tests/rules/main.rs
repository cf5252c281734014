//! The rules of typed values, each as the shortest story that needs it. Replicas are maps that merge rows by their rank.

#![allow(clippy::unwrap_used)]

mod ends;
mod lifetimes;
mod once;

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{
    ActionResult, Element, Epoch, Error, Hlc, ItemScan, KeyRange, Kind, Level, Mode, NodeId, Record, Rules,
    ScanLimit, Stamp, TypedAction, limits, row,
};
use duet_typed::{Context, Editor, Fault, Planted, RowIter, Rows};

#[derive(Clone)]
struct Replica {
    rows: BTreeMap<Bytes, Record>,
    cx: Context,
}

impl Rows for Replica {
    fn get(&self, key: &Bytes) -> Result<Option<Record>, Fault> {
        Ok(self.rows.get(key).cloned())
    }

    fn range(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        let rows = self.rows.range(range.start.clone()..);
        let range = range.clone();
        Ok(Box::new(
            rows.take_while(move |(key, _)| range.contains(key))
                .map(|(key, record)| Ok((key.clone(), record.clone()))),
        ))
    }

    fn range_reverse(&self, range: &KeyRange) -> Result<RowIter<'_>, Fault> {
        Ok(Box::new(Vec::from_iter(self.range(range)?).into_iter().rev()))
    }
}

impl Replica {
    fn new(node: u32) -> Replica {
        let stamp = Stamp { epoch: Epoch(1), hlc: Hlc::ZERO, node: NodeId(node) };
        Replica {
            rows: BTreeMap::new(),
            cx: Context { stamp, mode: Mode::Eventual, owed: false, rules: Rules::NEWEST, planted: None },
        }
    }

    /// Runs an action at a time in milliseconds.
    fn try_at(&mut self, time_ms: u64, action: TypedAction) -> Result<ActionResult, Fault> {
        self.cx.stamp.hlc = Hlc::from_millis(time_ms).max(self.cx.stamp.hlc.next());
        let mut editor = Editor::new(self, self.cx);
        let result = editor.run(&action)?;
        for (key, record) in editor.into_changes() {
            match record {
                Some(record) => self.rows.insert(key, record),
                None => self.rows.remove(&key),
            };
        }
        Ok(result)
    }

    fn at(&mut self, time_ms: u64, action: TypedAction) -> ActionResult {
        self.try_at(time_ms, action).unwrap()
    }

    fn merge(&mut self, other: &Replica) {
        for (key, record) in &other.rows {
            if self.rows.get(key).is_none_or(|mine| mine.rank(key) < record.rank(key)) {
                self.rows.insert(key.clone(), record.clone());
            }
        }
    }

    /// Merges the rows of a member that an earlier epoch has ended without.
    fn merge_late(&mut self, other: &Replica) {
        let mut late = other.clone();
        late.rows.retain(|key, record| duet_typed::judge_late(self, key, record, &[], 0).unwrap().wins);
        self.merge(&late);
    }

    /// Lets the lifetimes end whose deadline has passed, as the engines do.
    fn reach(&mut self, time_ms: u64) {
        for (key, record) in
            self.rows.iter_mut().filter(|(_, record)| record.deadline().is_some_and(|at| at <= time_ms))
        {
            *record = record.ended(key);
        }
    }

    fn switch(&mut self, mode: Mode, owed: bool) {
        self.cx.stamp.epoch.0 += 1;
        self.cx.mode = mode;
        self.cx.owed = owed;
    }

    fn value(&self, element: &Element) -> Option<String> {
        duet_typed::get(self, element).unwrap().map(|item| String::from_utf8(item.value.to_vec()).unwrap())
    }
}

/// Lets two replicas exchange all rows, and returns the value that both have then.
fn heal(one: &mut Replica, other: &mut Replica, element: &Element) -> Option<String> {
    one.merge(other);
    other.merge(one);
    assert_eq!(one.rows, other.rows);
    one.value(element)
}

fn visits() -> Element {
    Element::counter("visits")
}

fn add(amount: i64) -> TypedAction {
    TypedAction::Add(visits(), amount)
}

fn put(element: &Element, value: &'static str) -> TypedAction {
    TypedAction::Put(element.clone(), value.into())
}

#[test]
fn an_addition_wins_against_a_later_removal_that_has_not_seen_it() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    let red = Element::member("tags", "red");
    a.at(1, put(&red, ""));
    b.merge(&a);
    a.at(2, put(&red, ""));
    b.at(3, TypedAction::Remove(red.clone()));
    assert_eq!(heal(&mut a, &mut b, &red).as_deref(), Some(""));
    b.at(4, TypedAction::Remove(red.clone()));
    assert_eq!(heal(&mut a, &mut b, &red), None);
}

#[test]
fn a_delete_takes_away_only_the_sum_that_it_has_seen_even_if_two_members_delete() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    let mut c = Replica::new(3);
    a.at(1, add(10));
    b.merge(&a);
    a.at(2, add(5));
    c.merge(&a);
    a.at(3, add(1));
    c.at(4, TypedAction::Clear { key: "visits".into() });
    b.at(5, TypedAction::Clear { key: "visits".into() });
    assert_eq!(heal(&mut a, &mut b, &visits()).as_deref(), Some("6"));
    assert_eq!(heal(&mut a, &mut c, &visits()).as_deref(), Some("1"));
}

#[test]
fn a_field_that_is_set_and_added_to_at_once_has_both_unless_it_is_text() {
    for (value, at_ms, expected) in [("10", 2, "15"), ("tea", 2, "5"), ("tea", 9, "tea")] {
        let mut a = Replica::new(1);
        let mut b = Replica::new(2);
        let field = Element::field("cart", "f");
        a.at(1, TypedAction::Add(field.clone(), 3));
        b.merge(&a);
        b.at(at_ms, put(&field, value));
        a.at(5, TypedAction::Add(field.clone(), 5));
        assert_eq!(heal(&mut a, &mut b, &field).as_deref(), Some(expected));
    }
}

#[test]
fn the_first_strong_write_replaces_the_rows_of_all_nodes_by_one() {
    let mut a = Replica::new(1);
    let mut gone = Replica::new(2);
    gone.at(1, add(7));
    a.at(1, add(5));
    a.merge(&gone);
    a.switch(Mode::Strong, false);
    a.at(2, add(1));
    assert_eq!((a.rows.len(), a.value(&visits()).as_deref()), (1, Some("13")));
    a.switch(Mode::Eventual, false);
    a.at(3, add(2));
    assert_eq!(a.value(&visits()).as_deref(), Some("15"));
}

/// The base has 10 of the 15 of a member that was left out. Its late row arrives two epochs later.
fn with_late_row(planted: Option<Planted>, deletes: bool) -> Option<String> {
    let mut away = Replica::new(1);
    let mut base = Replica::new(2);
    away.at(1, add(10));
    base.merge(&away);
    away.at(2, add(5));
    base.switch(Mode::Strong, true);
    if deletes {
        base.at(3, TypedAction::Clear { key: "visits".into() });
    }
    base.at(4, add(100));
    base.switch(Mode::Eventual, true);
    base.cx.stamp.node = NodeId(1);
    base.cx.planted = planted;
    base.at(5, add(1000));
    base.merge_late(&away);
    base.value(&visits())
}

#[test]
fn a_late_row_adds_what_the_base_lacks_unless_its_key_was_deleted() {
    assert_eq!(with_late_row(None, false).as_deref(), Some("1115"));
    assert_eq!(with_late_row(None, true).as_deref(), Some("1100"));
}

#[cfg(debug_assertions)]
#[test]
fn a_member_that_continues_its_owed_row_loses_additions() {
    assert_eq!(with_late_row(Some(Planted::ContinuesOwedRow), false).as_deref(), Some("1110"));
}

#[test]
fn an_addition_after_the_end_begins_a_new_value() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut a = Replica::new(1);
        a.switch(mode, false);
        let window = |after_ms| TypedAction::Expire { key: "visits".into(), after_ms: Some(after_ms), renew: false };
        let counts = [(10, "1"), (109, "2"), (110, "1"), (209, "2"), (210, "1")];
        for (time_ms, expected) in counts {
            let ActionResult::Read { entries, .. } = a.at(time_ms, add(1)) else { panic!() };
            a.at(time_ms, window(100));
            assert_eq!((&entries[0].value[..], a.value(&visits()).as_deref()), (expected.as_bytes(), Some(expected)));
        }
    }
}

#[test]
fn a_key_has_one_type_unless_two_members_have_chosen_differently() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    let member = Element::member("visits", "ada");
    a.at(1, add(1));
    assert_eq!(a.try_at(2, put(&member, "")), Err(Error::wrong_type(&"visits".into(), Some(Kind::Counter)).into()));
    assert!(duet_typed::check_plain(&a, &"visits".into(), Hlc::ZERO, Rules::NEWEST).is_err());
    b.at(1, put(&member, ""));
    a.merge(&b);
    a.at(3, add(1));
    a.at(4, put(&Element::member("visits", "grace"), ""));
    assert_eq!((a.value(&visits()).as_deref(), a.value(&member).as_deref()), (Some("2"), Some("")));
    a.at(5, TypedAction::Clear { key: "visits".into() });
    assert_eq!(duet_typed::check_plain(&a, &"visits".into(), Hlc::ZERO, Rules::NEWEST), Ok(()));
}

#[test]
fn a_number_beyond_64_bits_can_only_shrink() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.at(1, add(i64::MAX));
    b.at(1, add(i64::MAX));
    assert!(matches!(a.try_at(2, add(1)), Err(Fault::Refused(Error::InvalidRequest { .. }))));
    assert_eq!(heal(&mut a, &mut b, &visits()).as_deref(), Some("18446744073709551614"));
    a.at(3, add(-1));
    assert!(a.try_at(4, add(1)).is_err());
}

#[test]
fn a_large_set_is_deleted_in_parts_or_hidden_at_once() {
    let mut eventual = Replica::new(1);
    for number in 0..limits::DELETED_KEYS + 5 {
        eventual.at(1, put(&Element::member("large", number.to_string()), ""));
    }
    let mut strong = eventual.clone();
    let clear = TypedAction::Clear { key: "large".into() };
    assert_eq!(eventual.at(2, clear.clone()), ActionResult::Deleted { keys: 0, more: true });
    assert_eq!(eventual.at(3, clear.clone()), ActionResult::Deleted { keys: 1, more: false });
    strong.switch(Mode::Strong, false);
    assert_eq!(strong.at(2, clear), ActionResult::Deleted { keys: 1, more: false });
    assert_eq!(strong.rows.len(), limits::DELETED_KEYS + 6);
    // Each page passes only some rows, so other requests need not wait for all.
    for replica in [eventual, strong] {
        let mut scan = ItemScan { limit: ScanLimit::default(), ..ItemScan::new(KeyRange::all()) };
        let mut pages = 1;
        while let Some(from) =
            duet_typed::page(&replica, &scan).inspect(|page| assert_eq!(page.items, [])).unwrap().next
        {
            scan.from = from;
            pages += 1;
        }
        assert_eq!(pages, 3);
    }
}

fn expire(key: &'static str, after_ms: Option<u64>) -> TypedAction {
    TypedAction::Expire { key: key.into(), after_ms, renew: true }
}

#[test]
fn a_lifetime_ends_with_the_last_element() {
    let [apples, pears, plums] = ["apples", "pears", "plums"].map(|name| Element::field("cart", name));
    // Entries of earlier levels keep their result, because other replicas have applied them before an upgrade.
    let levels = [
        (Mode::Eventual, Level::NEWEST, Some("2")),
        (Mode::Strong, Level::NEWEST, Some("2")),
        (Mode::Strong, Level(3), None),
    ];
    for ((mode, level, expected), removed) in
        levels.into_iter().flat_map(|case| [(case, [&apples, &plums]), (case, [&plums, &apples])])
    {
        let mut a = Replica::new(1);
        a.switch(mode, false);
        a.cx.rules = Rules::of(level);
        a.at(1, put(&apples, "1"));
        a.at(1, put(&plums, "1"));
        a.at(1, expire("cart", Some(8)));
        a.at(2, TypedAction::Remove(removed[0].clone()));
        assert_eq!(duet_typed::get(&a, removed[1]).unwrap().unwrap().deadline_ms, Some(9));
        a.at(3, TypedAction::Remove(removed[1].clone()));
        a.at(4, put(&pears, "2"));
        a.reach(20);
        assert_eq!(a.value(&pears).as_deref(), expected);
    }
}

#[test]
fn the_later_setting_wins_also_if_it_says_never() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.at(1, add(1));
    b.merge(&a);
    a.at(2, expire("visits", Some(10)));
    b.at(3, expire("visits", None));
    a.reach(20);
    assert_eq!(heal(&mut a, &mut b, &visits()).as_deref(), Some("1"));
}

#[test]
fn late_writes_undo_no_write_of_a_later_epoch() {
    let [role, visits, paid, other] = ["role", "visits", "paid", "other"].map(|name| Element::field("user", name));
    let mut away = Replica::new(3);
    // Its clock is ahead of all that the others do.
    away.at(100, put(&role, "admin"));
    away.at(100, put(&other, "kept"));
    away.at(100, TypedAction::Add(visits.clone(), 5));
    let after = |away: &Replica, actions: Vec<TypedAction>| {
        let mut base = Replica::new(1);
        base.switch(Mode::Strong, true);
        actions.into_iter().for_each(|action| drop(base.at(1, action)));
        base.merge_late(away);
        [&role, &visits, &paid, &other].map(|element| base.value(element).unwrap_or_default())
    };
    assert_eq!(after(&away, vec![TypedAction::Add(visits.clone(), 1)]), ["admin", "6", "", "kept"]);
    assert_eq!(after(&away, vec![TypedAction::Remove(role.clone()), put(&visits, "0")]), ["", "0", "", "kept"]);
    away.at(101, expire("user", Some(25)));
    away.reach(200);
    assert_eq!(after(&away, vec![TypedAction::Clear { key: "user".into() }, put(&paid, "yes")]), ["", "", "yes", ""]);
}

#[test]
fn a_counter_that_is_set_twice_counts_once() {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.at(1, add(7));
    a.at(2, put(&visits(), "100"));
    b.at(3, put(&visits(), "100"));
    b.at(4, add(1));
    assert_eq!(heal(&mut a, &mut b, &visits()).as_deref(), Some("101"));
}

#[test]
fn many_ended_members_do_not_hide_the_type() {
    let mut a = Replica::new(1);
    (0..300).for_each(|number| drop(a.at(1, put(&Element::member("visits", number.to_string()), ""))));
    a.at(2, expire("visits", Some(2)));
    a.reach(5);
    a.at(6, put(&Element::member("visits", "zoe"), ""));
    let wrong = Fault::from(Error::wrong_type(&"visits".into(), Some(Kind::Set)));
    assert_eq!(duet_typed::check_plain(&a, &"visits".into(), Hlc::from_millis(7), Rules::NEWEST), Err(wrong.clone()));
    assert_eq!(a.try_at(7, add(1)), Err(wrong));
}

#[test]
fn a_read_of_another_type_is_refused_until_a_restore_adds_it() {
    let mut a = Replica::new(1);
    let member = Element::member("visits", "ada");
    a.at(1, add(1));
    let scan = ItemScan { kind: Some(Kind::Set), ..ItemScan::new(KeyRange::key("visits")) };
    let wrong = Fault::from(Error::wrong_type(&"visits".into(), Some(Kind::Counter)));
    assert_eq!(duet_typed::page(&a, &scan), Err(wrong.clone()));
    assert_eq!(duet_typed::read(&a, &TypedAction::Get(member.clone())), Err(wrong));
    a.at(2, TypedAction::Restore(member, Bytes::new()));
    assert_eq!((duet_typed::page(&a, &scan).unwrap().items.len(), a.value(&visits()).as_deref()), (1, Some("1")));
}

#[test]
fn a_watcher_gets_every_page_of_a_value_that_comes_back() {
    let mut a = Replica::new(1);
    let life = row::life_key(b"doc");
    for name in ["a", "b", "c", "d"] {
        a.at(1, TypedAction::Put(Element::field("doc", name), vec![b'x'; 400_000].into()));
    }
    a.at(2, expire("doc", Some(2)));
    let ended = a.rows[&life].ended(&life);
    a.at(3, expire("doc", Some(1000)));
    let update = duet_store::Update::between(&life, Some(&ended), a.rows.get(&life), a.cx.stamp).unwrap();
    let events = duet_typed::events(vec![update], &a, false).unwrap();
    assert_eq!(events.iter().filter(|event| event.new.is_some()).count(), 4);
}
