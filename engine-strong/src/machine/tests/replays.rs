//! The replay of deferred writes.

use duet_proto::{
    Action, Check, Comparison, Condition, Element, Level, Lifetime, Test, TypedAction,
    deferred::{
        Cause, Era, Failed, Form, Handling, Intent, Mark, MarkId, Refusal, Replay, ReplayedWrite, Seen, Terms, Ticket,
    },
};
use duet_typed::Stored;

use super::*;

struct Shop {
    store: Arc<MemoryStore>,
    index: u64,
}

impl Shop {
    fn with_tea(stock: i64) -> Shop {
        let mut shop = Shop { store: MemoryStore::new(), index: 0 };
        create(&shop.store);
        shop.run(None, Op::Batch { actions: vec![add(stock)] }).unwrap();
        shop
    }

    /// Applies a write, after a restart.
    fn run(&mut self, attempt: Option<WriteId>, op: Op) -> Result<Outcome, Error> {
        self.index += 1;
        let request = RequestId { node: NodeId(1), boot: Boot(1), counter: self.index };
        let commands = vec![Command::Write(Write { request, proposed: Hlc::from_millis(1), attempt, op })];
        let entry = Committed { index: self.index, term: 1, level: Level::NEWEST, commands };
        apply(&mut open(&self.store), &self.store, &[entry]).remove(0).result
    }

    fn replay(&mut self, after: u64, writes: &[ReplayedWrite]) -> Mark {
        let Outcome::Value(mark) = self.send(after, writes) else { panic!("no mark") };
        Mark::of(mark.as_ref().map(|(_, value)| value)).unwrap()
    }

    /// Runs a write of another site, and returns its version.
    fn write(&mut self, actions: &[Action]) -> Stamp {
        let Ok(Outcome::Batch(batch)) = self.run(None, Op::Batch { actions: actions.to_vec() }) else {
            panic!("no batch")
        };
        batch.stamp
    }

    fn send(&mut self, after: u64, writes: &[ReplayedWrite]) -> Outcome {
        let era = Era { epoch: Epoch(1), generation: 0 };
        let writes = (after + 1..).zip(writes).map(|(number, write)| ReplayedWrite { number, ..write.clone() });
        let replay =
            Replay { node: NodeId(3), mark: MarkId::of(NamespaceId(7), None), era, after, writes: writes.collect() };
        self.run(None, Op::Replay(replay.into())).unwrap()
    }

    fn tea(&self) -> Bytes {
        duet_typed::get(&Stored::new(&*self.store, NamespaceId(7)), &Element::counter("tea")).unwrap().unwrap().value
    }
}

fn add(amount: i64) -> Action {
    Action::Typed(TypedAction::Add(Element::counter("tea"), amount))
}

fn sale(amount: i64) -> ReplayedWrite {
    let conditions = vec![Condition::on(Element::counter("tea"), Check::AtLeast(amount))];
    ReplayedWrite {
        intent: Intent { conditions, changes: vec![add(-amount)], otherwise: Vec::new() },
        ..ReplayedWrite::default()
    }
}

#[test]
fn each_write_is_a_transaction_of_its_own() {
    let mut shop = Shop::with_tea(5);
    let mark = shop.replay(0, &[sale(3), sale(3), sale(2)]);
    assert_eq!(mark, Mark { number: 3, refused: vec![(2, Refusal::Condition)], causes: Vec::new() });
    assert_eq!(shop.tea(), "0");
}

#[test]
fn a_replay_runs_only_right_after_the_mark() {
    let mut shop = Shop::with_tea(9);
    assert_eq!(shop.replay(1, &[sale(1)]), Mark::default());
    let mark = shop.replay(0, &[sale(2), sale(20)]);
    assert_eq!(shop.replay(0, &[sale(2), sale(20), sale(1)]), mark, "a copy learns the refusals of the first");
    assert_eq!(shop.tea(), "7");
}

#[test]
fn a_write_replaces_no_value_that_its_node_has_not_seen() {
    let mut shop = Shop::with_tea(9);
    let write = |key: &'static str, change| ReplayedWrite {
        unchanged: vec![Compare { key: key.into(), expect: Expect::Absent }.into()],
        intent: Intent { conditions: Vec::new(), changes: vec![add(-1), change], otherwise: Vec::new() },
        ..ReplayedWrite::default()
    };
    let put = write("price", Action::Put { key: "price".into(), value: "4".into(), lifetime: Lifetime::Unlimited });
    let delete = write("tea", Action::Delete { range: KeyRange::key("tea"), limit: 0 });

    let mark = shop.replay(0, &[put.clone(), put, delete]);
    assert_eq!(mark.refused, [(2, Refusal::Changed), (3, Refusal::WrongType)]);
    assert_eq!(shop.tea(), "8");
}

#[test]
fn a_value_with_a_ttl_may_have_ended_but_not_changed() {
    let mut shop = Shop::with_tea(9);
    let put = |seen: &'static str, value: &'static str| ReplayedWrite {
        unchanged_or_ended: vec![Condition {
            range: KeyRange::key("pass"),
            test: Test::Value(Comparison::Equal, seen.into()),
        }],
        intent: Intent {
            conditions: Vec::new(),
            changes: vec![Action::Put { key: "pass".into(), value: value.into(), lifetime: Lifetime::Unlimited }],
            otherwise: Vec::new(),
        },
        ..ReplayedWrite::default()
    };
    let mark = shop.replay(0, &[put("ended", "a"), put("a", "b"), put("a", "c")]);
    assert_eq!(mark.refused, [(3, Refusal::Changed)]);
}

#[test]
fn a_write_runs_once_whether_its_ordinary_copy_comes_before_or_after_it() {
    let mut shop = Shop::with_tea(9);
    let attempt =
        |sequence| Some(WriteId { session: SessionId(1), sequence, answered_below: 0, seen: 1, epoch: Epoch(1) });
    let ordinary = sale(1).intent.to_op();

    shop.run(attempt(1), ordinary.clone()).unwrap();
    let copies = [1, 2].map(|sequence| ReplayedWrite { attempt: attempt(sequence), ..sale(1) });
    assert_eq!(shop.replay(0, &copies), Mark { number: 2, refused: Vec::new(), causes: Vec::new() });
    assert_eq!(shop.run(attempt(2), ordinary), Ok(Outcome::Deferred(Ticket { node: NodeId(3), number: 2 })));
    assert_eq!(shop.tea(), "7");
}

fn put(key: &'static str, value: &'static str) -> Action {
    Action::Put { key: key.into(), value: value.into(), lifetime: Lifetime::Unlimited }
}

fn checked(intent: Intent, seen: Vec<Seen>) -> ReplayedWrite {
    let handling =
        Handling::Checked { terms: Terms { seen, ..Terms::default() }, otherwise: intent.otherwise.clone() };
    ReplayedWrite { intent, handling, ..ReplayedWrite::default() }
}

fn change(change: Action, seen: Seen) -> ReplayedWrite {
    checked(Intent { changes: vec![change], ..Intent::default() }, vec![seen])
}

fn showing(key: &'static str, test: Test) -> Seen {
    Seen { unchanged: Some(Condition { range: KeyRange::key(key), test }), ..Seen::default() }
}

#[test]
fn a_successor_replaces_only_the_value_of_its_own_outbox() {
    let mut shop = Shop::with_tea(9);
    let book = change(put("seat", "taken"), showing("seat", Test::State(Expect::Absent)));
    let delete = Action::Delete { range: KeyRange::key("seat"), limit: 0 };
    let cancel = change(delete, showing("seat", Test::Value(Comparison::Equal, "taken".into())));
    assert_eq!(shop.replay(0, &[book.clone(), cancel.clone(), book.clone()]).refused, []);

    // The other site writes an equal value between two replays.
    shop.write(&[put("seat", "taken")]);
    assert_eq!(
        shop.replay(3, &[cancel.clone(), book, cancel]).refused,
        [4, 5, 6].map(|number| (number, Refusal::Changed))
    );
}

#[test]
fn a_missing_value_has_expired_only_after_its_deadline() {
    let mut shop = Shop::with_tea(9);
    let renew = |deadline_ms| {
        let seen = showing("login", Test::Value(Comparison::Equal, "bob".into()));
        change(put("login", "bob"), Seen { deadline_ms: Some(deadline_ms), ..seen })
    };
    assert_eq!(shop.replay(0, &[renew(3_600_000), renew(1)]).refused, [(1, Refusal::Changed)]);
}

#[test]
fn a_ttl_ends_nothing_that_its_node_has_not_seen() {
    let expire = |ms| Action::Typed(TypedAction::Expire { key: "tea".into(), after_ms: Some(ms), renew: true });
    // The TTL of the other site, the end that the node has seen, and its own TTL; then the refusal, and the end.
    for (theirs, seen_end, ours, refusal, end) in [
        (Some(9000), None, 1, None, Some(9001)),
        (Some(9000), Some(5000), 20_000, None, Some(20_001)),
        (Some(1000), Some(5000), 20_000, Some(Refusal::Changed), Some(1001)),
        (None, Some(5000), 20_000, Some(Refusal::Changed), None),
        (None, None, 1, Some(Refusal::Changed), None),
        (None, None, 500, None, Some(501)),
    ] {
        let mut shop = Shop::with_tea(9);
        let version = shop.write(&[add(1)]);
        shop.write(&Vec::from_iter([add(1)].into_iter().chain(theirs.map(expire))));

        let mark = shop.replay(0, &[change(expire(ours), Seen { unchanged: None, version, deadline_ms: seen_end })]);
        let tea =
            duet_typed::get(&Stored::new(&*shop.store, NamespaceId(7)), &Element::counter("tea")).unwrap().unwrap();
        assert_eq!(
            (mark.refused.first().map(|(_, refusal)| *refusal), tea.deadline_ms),
            (refusal, end),
            "{theirs:?} {ours}"
        );
    }
}

#[test]
fn a_refusal_names_its_condition_and_runs_the_other_part() {
    let mut shop = Shop::with_tea(2);
    let mut intent = sale(3).intent;
    intent.conditions.insert(0, Condition::on(Element::counter("tea"), Check::Present));
    intent.otherwise = vec![add(100)];
    let mark = shop.replay(0, &[checked(intent, vec![Seen::default(); 2])]);
    assert_eq!(mark.refused, [(1, Refusal::Condition)]);
    assert_eq!(mark.causes, [(1, Cause { failed: Some(Failed::Condition(1)), otherwise_ran: true })]);
    assert_eq!(shop.tea(), "102");
}

#[test]
fn a_fresh_write_returns_its_result_unless_it_is_late() {
    let mut shop = Shop::with_tea(5);
    let fresh = |amount, until_ms| {
        let intent = Intent { changes: sale(amount).intent.to_op().actions().to_vec(), ..Intent::default() };
        ReplayedWrite {
            intent,
            handling: Handling::Fresh { form: Form::Batch, until_ms },
            ..ReplayedWrite::default()
        }
    };
    let Outcome::Fresh(ran) = shop.send(0, &[fresh(3, 9), fresh(3, 9), fresh(1, 0), fresh(1, 9)]) else {
        panic!("no results")
    };
    assert_eq!((ran.mark, ran.results.len(), shop.tea()), (2, 2, "2".into()));

    // The node has missed the results, and sends its entries.
    assert_eq!(shop.replay(0, &[sale(3), sale(3)]).refused, [(2, Refusal::Condition)]);
    assert_eq!(shop.tea(), "2");
}
