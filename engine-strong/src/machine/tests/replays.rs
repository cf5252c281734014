//! The replay of deferred writes.

use duet_proto::{
    Action, Check, Comparison, Condition, Element, Level, Lifetime, Test, TypedAction,
    deferred::{Era, Intent, Mark, Refusal, Replay, ReplayedWrite, Ticket},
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
        let era = Era { epoch: Epoch(1), generation: 0 };
        let writes = (after + 1..).zip(writes).map(|(number, write)| ReplayedWrite { number, ..write.clone() });
        let replay = Replay { node: NodeId(3), origin: NamespaceId(7), era, after, writes: writes.collect() };
        let Ok(Outcome::Value(mark)) = self.run(None, Op::Replay(replay.into())) else { panic!("no mark") };
        Mark::of(mark.as_ref().map(|(_, value)| value)).unwrap()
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
    ReplayedWrite { intent: Intent { conditions, changes: vec![add(-amount)] }, ..ReplayedWrite::default() }
}

#[test]
fn each_write_is_a_transaction_of_its_own() {
    let mut shop = Shop::with_tea(5);
    let mark = shop.replay(0, &[sale(3), sale(3), sale(2)]);
    assert_eq!(mark, Mark { number: 3, refused: vec![(2, Refusal::Condition)] });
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
        intent: Intent { conditions: Vec::new(), changes: vec![add(-1), change] },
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
    assert_eq!(shop.replay(0, &copies), Mark { number: 2, refused: Vec::new() });
    assert_eq!(shop.run(attempt(2), ordinary), Ok(Outcome::Deferred(Ticket { node: NodeId(3), number: 2 })));
    assert_eq!(shop.tea(), "7");
}
