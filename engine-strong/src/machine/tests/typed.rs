//! Compares counters, sets and maps with a model of plain maps: answers, events, and the history.

use duet_proto::{
    Action, ActionResult, BatchResult, Check, Condition, Element, History, ItemScan, Kind, Lifetime, Retention,
    TypedAction, number, parts, row,
};
use duet_typed::{Rows, Stored};

use super::*;

const SPACE: NamespaceId = NamespaceId(7);

type Elements = BTreeMap<Element, Bytes>;

#[derive(Clone, Debug, Default)]
struct Naive {
    plain: BTreeMap<Bytes, Bytes>,
    elements: Elements,
    deadlines: BTreeMap<Bytes, u64>,
    /// The results of the current batch: the values that an action has read, or the number that it has deleted.
    results: Vec<Vec<Bytes>>,
}

impl Naive {
    /// Ends a value whose time has come.
    fn end(&mut self, key: &Bytes, now_ms: u64) {
        if self.deadlines.get(key).is_some_and(|deadline_ms| *deadline_ms <= now_ms) {
            self.clear(key);
        }
    }

    fn clear(&mut self, key: &Bytes) -> bool {
        self.deadlines.remove(key);
        self.elements.extract_if(.., |element, _| element.key == key).count() > 0
    }

    fn kind(&self, key: &Bytes) -> Option<Kind> {
        self.elements.keys().find(|element| element.key == key).map(|element| element.kind)
    }

    fn admit(&self, Element { key, kind, .. }: &Element) -> Result<(), ()> {
        if self.plain.contains_key(key) || self.kind(key).is_some_and(|other| other != *kind) {
            Err(())
        } else {
            Ok(())
        }
    }

    fn run(&mut self, mut actions: &[Action], now_ms: u64) -> Result<(), ()> {
        let count = |deleted: usize| vec![Bytes::from(deleted.to_string())];
        while let Some((action, rest)) = actions.split_first() {
            actions = rest;
            let result = match action.clone() {
                Action::If { conditions, then, otherwise, .. } => {
                    let Condition { range, test: duet_proto::Test::Element(kind, name, check) } = &conditions[0]
                    else {
                        panic!()
                    };
                    let held = check.holds(self.elements.get(&Element {
                        key: range.start.clone(),
                        kind: *kind,
                        name: name.clone(),
                    }));
                    self.results.push(count(held.into()));
                    let parts = parts(rest, then, otherwise).unwrap();
                    self.run(if held { parts.then } else { parts.otherwise }, now_ms)?;
                    actions = parts.after;
                    continue;
                }
                Action::Put { key, .. } if self.kind(&key).is_some() => return Err(()),
                Action::Put { key, value, .. } => self.plain.insert(key, value).and(None).unwrap_or_default(),
                Action::Read { range, .. } => {
                    self.plain.iter().filter(|(key, _)| range.contains(key)).map(|(_, value)| value.clone()).collect()
                }
                Action::Delete { range, .. } => {
                    let typed = KEYS
                        .iter()
                        .map(|key| Bytes::from(*key))
                        .filter(|key| range.contains(key) && self.clear(key))
                        .count();
                    count(typed + self.plain.extract_if(.., |key, _| range.contains(key)).count())
                }
                Action::Typed(TypedAction::Get(element)) => {
                    self.admit(&element)?;
                    Vec::from_iter(self.elements.get(&element).cloned())
                }
                Action::Typed(TypedAction::List { from, .. }) => {
                    self.admit(&from)?;
                    let of_value =
                        |(element, _): &(&Element, _)| (&element.key, element.kind) == (&from.key, from.kind);
                    self.elements.range(from.clone()..).take_while(of_value).map(|(_, value)| value.clone()).collect()
                }
                Action::Typed(TypedAction::Add(element, amount)) => {
                    self.admit(&element)?;
                    let before = self.elements.get(&element).map_or(Some(0), |value| number(value)).ok_or(())?;
                    let after = Bytes::from((before + i128::from(amount)).to_string());
                    self.elements.insert(element, after.clone());
                    vec![after]
                }
                Action::Typed(TypedAction::Put(element, value)) => {
                    self.admit(&element)?;
                    self.elements.insert(element, value).and(None).unwrap_or_default()
                }
                Action::Typed(TypedAction::Remove(element)) => {
                    let existed = self.elements.remove(&element).is_some();
                    if existed && self.kind(&element.key).is_none() {
                        self.deadlines.remove(&element.key);
                    }
                    count(existed.into())
                }
                Action::Typed(TypedAction::Clear { key }) => count(self.clear(&key).into()),
                Action::Typed(TypedAction::Expire { key, .. }) if self.plain.contains_key(&key) => return Err(()),
                Action::Typed(TypedAction::Expire { key, after_ms, renew }) => {
                    match after_ms {
                        _ if !renew && self.deadlines.contains_key(&key) => None,
                        Some(after_ms) => self.deadlines.insert(key, now_ms + after_ms),
                        None => self.deadlines.remove(&key),
                    };
                    Vec::new()
                }
                Action::Update { .. }
                | Action::Abort { .. }
                | Action::Typed(TypedAction::Restore(..) | TypedAction::AddOnce { .. } | TypedAction::Receipt(..)) => {
                    unreachable!()
                }
            };
            self.results.push(result);
        }
        Ok(())
    }
}

const KEYS: [&str; 3] = ["a", "a\0", "b"];

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let key = || prop::sample::select(&KEYS[..]).prop_map(Bytes::from);
    let name = || prop::sample::select(&["", "\0", "x", "xy", "z"][..]).prop_map(Bytes::from);
    let value = || prop::sample::select(&["7", "tea"][..]).prop_map(Bytes::from);
    let field = move || (key(), name()).prop_map(|(key, name)| Element::field(key, name));
    let member = move || (key(), name()).prop_map(|(key, name)| Element::member(key, name));
    let element = move || prop_oneof![key().prop_map(Element::counter), field(), member()];
    let typed = prop_oneof![
        2 => (prop_oneof![key().prop_map(Element::counter), field()], -3i64..9).prop_map(|(element, amount)| TypedAction::Add(element, amount)),
        4 => member().prop_map(|member| TypedAction::Put(member, Bytes::new())),
        3 => (field(), value()).prop_map(|(field, value)| TypedAction::Put(field, value)),
        1 => key().prop_map(|key| TypedAction::Put(Element::counter(key), "7".into())),
        2 => element().prop_map(TypedAction::Remove),
        1 => element().prop_map(TypedAction::Get),
        1 => element().prop_map(|from| TypedAction::List { from, limit: 0 }),
        1 => key().prop_map(|key| TypedAction::Clear { key }),
        2 => (key(), prop::option::weighted(0.8, 1u64..60), any::<bool>())
            .prop_map(|(key, after_ms, renew)| TypedAction::Expire { key, after_ms, renew }),
    ];
    let range = move || prop_oneof![key().prop_map(KeyRange::key), Just(KeyRange::all())];
    let action = prop_oneof![
        24 => typed.prop_map(Action::Typed),
        1 => (key(), value()).prop_map(|(key, value)| Action::Put { key, value, lifetime: Lifetime::Unlimited }),
        2 => range().prop_map(|range| Action::Delete { range, limit: 0 }),
        1 => range().prop_map(|range| Action::Read { range, limit: 0, keys_only: false }),
    ];
    let check = prop_oneof![Just(Check::Present), (0i64..9).prop_map(Check::AtLeast)];
    // A set with so many members is hidden by its delete, and swept later.
    let many = key().prop_map(|key| {
        let add =
            |number: u8| Action::Typed(TypedAction::Put(Element::member(key.clone(), vec![number]), Bytes::new()));
        Vec::from_iter((0..20).map(add))
    });
    let batch = (prop::option::weighted(0.1, many), prop::collection::vec(action, 1..5));
    let batch = batch.prop_map(|(many, actions)| [many.unwrap_or_default(), actions].concat());
    (batch, prop::option::weighted(0.2, (element(), check))).prop_map(|(mut actions, check)| {
        if let Some((element, check)) = check {
            actions.insert(
                0,
                Action::If {
                    conditions: vec![Condition::on(element, check)],
                    at_start: false,
                    then: 1,
                    otherwise: 0,
                },
            );
        }
        actions
    })
}

fn elements(rows: &dyn Rows) -> Elements {
    let mut scan = ItemScan::new(KeyRange::all());
    let mut found = Elements::new();
    scan.limit.entries = 2;
    loop {
        let page = duet_typed::page(rows, &scan).unwrap();
        found.extend(page.items.into_iter().map(|item| (item.element, item.value)));
        let Some(from) = page.next else { return found };
        scan.from = from;
    }
}

/// Follows the events of a revision, as a watcher does.
fn follow(known: &mut Elements, changes: &Changeset) {
    for update in
        changes.updates.iter().filter(|update| row::is_reserved(&update.key) && !row::is_renewal(&update.key))
    {
        match (row::element_of(&update.key), update.new.as_ref().and_then(|new| new.value())) {
            (Some(element), Some(value)) => drop(known.insert(element, value.clone())),
            (Some(element), None) => drop(known.remove(&element)),
            (None, _) => known.retain(|element, _| element.key != row::owner(&update.key)[..]),
        }
    }
}

/// Compares the sizes of some values with their elements. `chance` chooses the values, and the size of the pages.
fn assert_sizes(machine: &Machine, view: &dyn View, present: &Elements, chance: u64) {
    let _small = duet_proto::portion::Shrunk::by(chance);
    for key in KEYS.iter().enumerate().filter(|(at, _)| chance >> at & 1 == 1).map(|(_, key)| Bytes::from(*key)) {
        let own = || present.keys().filter(|element| element.key == key);
        let kind = Some(own().next().map_or(Kind::Set, |element| element.kind));
        let mut size = 0;
        let mut next = Some(Bytes::new());
        while let Some(from) = next.take() {
            let scan = ItemScan { kind, from, count_only: true, ..ItemScan::new(KeyRange::key(key.clone())) };
            if let Ok(Outcome::Listed(page)) = machine.read(view, &Op::Items(scan.into())) {
                size += page.count;
                next = page.rest.map(|rest| rest.start);
            }
        }
        assert_eq!(size, own().count() as u64, "the size of {key:?}");
    }
}

proptest! {
    /// `steps` are batches. After each one, the leader may propose the end of values, and sweeps.
    #[test]
    fn typed_values_behave_like_maps(
        steps in prop::collection::vec((actions(), 0usize..3, any::<bool>()), 1..60),
        owed in prop::bool::weighted(0.3),
        portions in any::<u64>(),
    ) {
        let store = MemoryStore::new();
        let other = MemoryStore::new();
        let mut machine = create(&store);
        let mut late = create(&other);
        machine.state.keep_tombstones = owed;
        late.state.keep_tombstones = owed;
        let request = RequestId { node: NodeId(1), boot: Boot(1), counter: 0 };
        let history = Some(History { keep: Retention::Revisions(u64::MAX), compact_to: 0 });
        let mut model = Naive::default();
        let mut watched = Elements::new();
        let mut states = BTreeMap::new();
        let mut entries = Vec::new();
        let mut run = |machine: &mut Machine, command| {
            entries.push(Committed { index: entries.len() as u64 + 1, term: 1, level: duet_proto::Level::NEWEST, commands: vec![command] });
            let result = machine.apply(&*store, entries.last().cloned()).unwrap().remove(0).result;
            machine.take_changesets().iter().for_each(|changes| follow(&mut watched, changes));
            let present = elements(&Stored::of(&*store, &machine.table));
            assert_eq!(watched, present, "a watcher has missed a change");
            assert_sizes(machine, &*store, &present, portions.rotate_left(entries.len() as u32));
            assert_eq!(states.entry(machine.timeline().unwrap().revision).or_insert(present.clone()), &present);
            (result, present)
        };
        run(&mut machine, Command::Configure { request, history }).0.unwrap();
        let mut now_ms = 0;
        for (actions, sweeps, writes) in steps {
            now_ms += 10;
            let proposed = Hlc::from_millis(now_ms);
            let expire = || Command::Expire { request, proposed };
            while machine.table.next_deadline().is_some_and(|next| next <= now_ms) {
                run(&mut machine, expire()).0.unwrap();
            }
            KEYS.iter().for_each(|key| model.end(&Bytes::from(*key), now_ms));
            let mut next = Naive { results: Vec::new(), ..model.clone() };
            let expected = next.run(&actions, now_ms).map(|()| std::mem::take(&mut next.results));
            let op = Op::Batch { actions };
            let (result, present) = run(&mut machine, Command::Write(Write { request, proposed, attempt: None, op }));
            let shown = result.map_err(drop).map(|outcome| {
                let Outcome::Batch(BatchResult { results, .. }) = outcome else { panic!() };
                Vec::from_iter(results.into_iter().map(|result| match result {
                    ActionResult::Read { entries, .. } => entries.into_iter().map(|entry| entry.value).collect(),
                    ActionResult::Deleted { keys, .. } => vec![keys.to_string().into()],
                    ActionResult::If { held } => vec![u8::from(held).to_string().into()],
                    ActionResult::Put => Vec::new(),
                }))
            });
            prop_assert_eq!(&shown, &expected);
            model = if expected.is_ok() { next } else { model };
            prop_assert_eq!(&present, &model.elements);
            (0..sweeps).for_each(|_| drop(run(&mut machine, expire())));
            if writes {
                write(&mut machine, &store);
                machine = open(&store);
            }
        }
        // In the end, each element has one row, and each lifetime one.
        run(&mut machine, Command::DropTombstones { request }).0.unwrap();
        while machine.next_deadline() == Some(0) {
            prop_assert_eq!(&run(&mut machine, Command::Expire { request, proposed: Hlc::from_millis(now_ms) }).1, &model.elements);
        }
        write(&mut machine, &store);
        if !owed {
            prop_assert_eq!(machine.state.summary.keys as usize, model.plain.len() + model.elements.len() + model.deadlines.len());
        }
        apply(&mut late, &other, &entries);
        prop_assert_eq!(dump(&*other), dump(&*store));
        // The history has each state, and the changes between them.
        let timeline = machine.timeline().unwrap();
        let mut replayed = Elements::new();
        for (revision, state) in &states {
            prop_assert_eq!(&elements(&AsOf { view: &*store, namespace: SPACE, revision: *revision }), state);
            prop_assert_eq!(&replayed, state);
            let (changes, _) = changes_after(&*store, SPACE, timeline, &KeyRange::all(), *revision, 1).unwrap();
            changes.iter().filter(|changes| changes.revision == revision + 1).for_each(|changes| follow(&mut replayed, changes));
        }
    }
}

#[test]
fn an_addition_gets_a_stamp_that_no_cut_hides() {
    let store = MemoryStore::new();
    let mut machine = create(&store);
    let member = Element::member("tags", "a");
    let batch = |index, action| written(index, Op::Batch { actions: vec![Action::Typed(action)] });
    apply(&mut machine, &store, &[batch(1, TypedAction::Put(Element::member("other", "a"), Bytes::new()))]);
    // The value has ended in an eventual epoch, on a member whose clock was ahead. The record keeps its stamp.
    let cut = Hlc::from_millis(5000);
    let key = row::life_key(b"tags");
    let life = Record { stamp: Stamp::default(), body: row::Life { cut, ..row::Life::default() }.body() };
    let mut rows = Batch::new();
    rows.put(Family::Data, layout::data_key(SPACE, &key), life.encode(&key));
    store.write(rows).unwrap();

    let mut machine = Machine::open(&*store, group()).unwrap().unwrap();
    apply(&mut machine, &store, &[batch(2, TypedAction::Put(member.clone(), Bytes::new()))]);
    let found = duet_typed::get(&Stored::new(&*store, SPACE), &member).unwrap();
    assert_eq!(found.map(|item| item.stamp.hlc), Some(cut));
}
