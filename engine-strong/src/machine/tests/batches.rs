//! Compares batches, leases and deadlines with a model of maps, and replicas that write at different
//! times with each other.

use duet_proto::{
    Action, ActionResult, Attributes, BatchResult, Comparison, Condition, Expiry, History, LeaseChange, LeaseId,
    Lifetime, Retention, Revisions, ScanLimit, Test, next_key, parts,
};
use duet_store::Update;

use super::{
    super::rows::{history_prefix, history_range},
    *,
};

const HISTORY: History = History { keep: Retention::Revisions(5), compact_to: 0 };

/// A command with small keys and numbers.
#[derive(Clone, Debug)]
enum Draft {
    Batch(Vec<Action>),
    Lease(u8, LeaseChange),
    /// The leader's time.
    Expire(u64),
    /// Whether the leader has seen the last renewal.
    EndLease(u8, bool),
    /// Whether there is a history from now on.
    History(bool),
    /// The number of revisions to keep.
    Compact(u64),
}

fn key(key: u8) -> Bytes {
    vec![b'a' + key].into()
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let lifetime = prop_oneof![
        2 => Just(Lifetime::Unlimited),
        1 => (1u64..9).prop_map(Lifetime::Millis),
        1 => (0u64..3).prop_map(|lease| Lifetime::Lease(LeaseId(lease))),
    ];
    let range = || {
        (0u8..6, 0u8..4).prop_map(|(from, size)| match size {
            0 => KeyRange::key(key(from)),
            _ => KeyRange { start: key(from), end: Some(key(from + size)) },
        })
    };
    let expect = prop_oneof![Just(Expect::Absent), Just(Expect::Present)];
    let comparison = prop_oneof![
        Just(Comparison::Equal),
        Just(Comparison::Greater),
        Just(Comparison::Less),
        Just(Comparison::NotEqual)
    ];
    let test = prop_oneof![
        2 => expect.prop_map(Test::State),
        1 => (comparison.clone(), any::<u8>()).prop_map(|(comparison, value)| Test::Value(comparison, vec![value].into())),
        1 => (comparison, 0u8..4, 0u64..6).prop_map(|(comparison, which, number)| match which {
            0 => Test::Created(comparison, number),
            1 => Test::Changed(comparison, number),
            2 => Test::Writes(comparison, number),
            _ => Test::Lease(comparison, number),
        }),
    ];
    let action = prop_oneof![
        2 => (range(), 0u32..4, any::<bool>())
            .prop_map(|(range, limit, keys_only)| Action::Read { range, limit, keys_only }),
        4 => (0u8..6, any::<u8>(), lifetime.clone())
            .prop_map(|(at, value, lifetime)| Action::Put { key: key(at), value: vec![value].into(), lifetime }),
        1 => (0u32..2).prop_map(|reason| Action::Abort { reason }),
        1 => range().prop_map(|range| Action::Delete { range, limit: 9 }),
        1 => (0u8..6, prop::option::of(any::<u8>()), prop::option::of(lifetime)).prop_map(|(at, value, lifetime)| {
            Action::Update { key: key(at), value: value.map(|value| vec![value].into()), lifetime }
        }),
        1 => (range(), test, any::<bool>(), 0u32..3, 0u32..3).prop_map(|(range, test, at_start, then, otherwise)| Action::If {
            conditions: vec![Condition { range, test }],
            at_start,
            then,
            otherwise,
        }),
    ];
    // Only valid batches reach the machine.
    prop::collection::vec(action, 1..6)
        .prop_filter("valid", |actions| Op::Batch { actions: actions.clone() }.validate(10).is_ok())
}

fn drafts() -> impl Strategy<Value = Vec<Draft>> {
    let change = prop_oneof![
        (1u64..9).prop_map(|ttl_ms| LeaseChange::Grant { ttl_ms }),
        (1u64..9).prop_map(|ttl_ms| LeaseChange::Create { ttl_ms }),
        Just(LeaseChange::Renew),
        Just(LeaseChange::Revoke)
    ];
    let draft = prop_oneof![
        4 => actions().prop_map(Draft::Batch),
        2 => (0u8..3, change).prop_map(|(lease, change)| Draft::Lease(lease, change)),
        1 => (0u64..30).prop_map(Draft::Expire),
        1 => (0u8..3, any::<bool>()).prop_map(|(lease, seen)| Draft::EndLease(lease, seen)),
        1 => prop::bool::weighted(0.8).prop_map(Draft::History),
        1 => (0u64..4).prop_map(Draft::Compact),
    ];
    prop::collection::vec(draft, 1..20)
}

/// The values with their attributes, and the leases with their last renewals.
#[derive(Clone, Default)]
struct Model {
    values: BTreeMap<Bytes, (Bytes, Attributes)>,
    leases: BTreeMap<u64, u64>,
    /// The revision with which the history began, if there is one.
    history: Option<u64>,
    revision: u64,
}

impl Model {
    /// Returns the attributes that clients see.
    fn attributes(&self, attributes: &Attributes) -> Attributes {
        let begin = |begin| Revisions { created: begin, changed: begin, writes: 1 };
        Attributes { revisions: attributes.revisions.or(self.history.map(begin)), ..*attributes }
    }

    fn put(&mut self, key: &Bytes, value: Bytes, expiry: Option<Expiry>, before: &Model) {
        let changed = self.revision + 1;
        let old = before.values.get(key).map(|(_, old)| self.attributes(old));
        let revisions = self.history.map(|_| match old.and_then(|old| old.revisions) {
            Some(old) => Revisions { changed, writes: old.writes + 1, ..old },
            None => Revisions { created: changed, changed, writes: 1 },
        });
        self.values.insert(key.clone(), (value, Attributes { expiry, revisions }));
    }

    fn expiry(&self, lifetime: &Lifetime, now_ms: u64) -> Result<Option<Expiry>, Error> {
        match *lifetime {
            Lifetime::Unlimited => Ok(None),
            Lifetime::Millis(ms) => Ok(Some(Expiry::At(now_ms + ms))),
            Lifetime::Lease(lease) if self.leases.contains_key(&lease.0) => Ok(Some(Expiry::Lease(lease))),
            Lifetime::Lease(lease) => Err(Error::LeaseNotFound { lease }),
            Lifetime::Renewable { .. } => unreachable!("not among the drafts"),
        }
    }

    fn holds(&self, Condition { range, test }: &Condition) -> Result<bool, Error> {
        let found: Vec<_> = self.values.iter().filter(|(key, _)| range.contains(key)).collect();
        let one = |value: Option<&(Bytes, Attributes)>| {
            let attributes = value.map(|(_, attributes)| self.attributes(attributes)).unwrap_or_default();
            let revisions = attributes.revisions.unwrap_or(Revisions { created: 0, changed: 0, writes: 0 });
            let lease = if let Some(Expiry::Lease(lease)) = attributes.expiry { lease.0 } else { 0 };
            let (comparison, present, other) = match test {
                Test::Element(..) => unreachable!("typed values have tests of their own"),
                Test::State(expect) => return Ok(value.is_some() == (*expect == Expect::Present)),
                Test::Value(comparison, other) => {
                    return Ok(value.is_some_and(|(value, _)| comparison.holds(value, other)));
                }
                Test::Lease(comparison, other) => return Ok(comparison.holds(&lease, other)),
                Test::Created(comparison, other) => (comparison, revisions.created, other),
                Test::Changed(comparison, other) => (comparison, revisions.changed, other),
                Test::Writes(comparison, other) => (comparison, revisions.writes, other),
            };
            let why = || "only namespaces with a history know the revisions of keys".to_owned();
            self.history
                .map(|_| comparison.holds(&present, other))
                .ok_or_else(|| Error::InvalidRequest { why: why() })
        };
        if found.is_empty() {
            return one(None);
        }
        found.into_iter().try_fold(true, |held, (_, value)| Ok(held && one(Some(value))?))
    }

    fn run(
        &mut self,
        mut actions: &[Action],
        now_ms: u64,
        before: &Model,
        results: &mut Vec<ActionResult>,
    ) -> Result<(), Error> {
        while let Some((action, rest)) = actions.split_first() {
            actions = rest;
            match action {
                Action::Typed(_) => unreachable!("typed values have tests of their own"),
                Action::Abort { reason } => return Err(Error::Aborted { reason: *reason }),
                Action::Read { range, limit, keys_only } => {
                    let found: Vec<_> = self.values.iter().filter(|(key, _)| range.contains(key)).collect();
                    let single = range.only_key().is_some();
                    let most = if single {
                        1
                    } else if *limit == 0 {
                        usize::MAX
                    } else {
                        *limit as usize
                    };
                    let entries = found.iter().take(most).map(|(key, (value, _))| Entry {
                        key: (*key).clone(),
                        stamp: Stamp::default(),
                        value: if *keys_only { Bytes::new() } else { value.clone() },
                    });
                    let attributes = found.iter().take(most).zip(0..);
                    let attributes = attributes.map(|((_, (_, known)), at)| (at, self.attributes(known)));
                    let attributes = attributes.filter(|(_, known)| *known != Attributes::default()).collect();
                    let entries = entries.collect();
                    let more = found.len() > most;
                    results.push(ActionResult::Read { entries, attributes, more, total: None });
                }
                Action::Put { key, value, lifetime } => {
                    let expiry = self.expiry(lifetime, now_ms)?;
                    self.put(key, value.clone(), expiry, before);
                    results.push(ActionResult::Put);
                }
                Action::Update { key, value, lifetime } => {
                    let old = self.values.get(key).cloned().ok_or(Error::CompareFailed { found: None })?;
                    let expiry = match lifetime {
                        Some(lifetime) => self.expiry(lifetime, now_ms)?,
                        None => old.1.expiry,
                    };
                    self.put(key, value.clone().unwrap_or(old.0), expiry, before);
                    results.push(ActionResult::Put);
                }
                Action::Delete { range, .. } => {
                    let before = self.values.len();
                    self.values.retain(|key, _| !range.contains(key));
                    results.push(ActionResult::Deleted { keys: (before - self.values.len()) as u32, more: false });
                }
                Action::If { conditions, at_start, then, otherwise } => {
                    let state = if *at_start { before } else { &*self };
                    let held =
                        conditions.iter().try_fold(true, |held, next| Ok::<_, Error>(held && state.holds(next)?))?;
                    results.push(ActionResult::If { held });
                    let parts = parts(rest, *then, *otherwise).unwrap();
                    self.run(if held { parts.then } else { parts.otherwise }, now_ms, before, results)?;
                    actions = parts.after;
                }
            }
        }
        Ok(())
    }

    /// Ends the history. Values with a lease keep the revisions that clients have seen, since these order the queue of a lock.
    fn end_history(&mut self) {
        let before = self.clone();
        for (_, known) in self.values.values_mut() {
            if matches!(known.expiry, Some(Expiry::Lease(_))) {
                *known = before.attributes(known);
            }
        }
        self.history = None;
    }

    fn end_lease(&mut self, lease: u64) {
        self.leases.remove(&lease);
        self.values.retain(|_, (_, known)| known.expiry != Some(Expiry::Lease(LeaseId(lease))));
    }
}

/// Returns the stored values with their attributes.
fn values(store: &MemoryStore) -> BTreeMap<Bytes, (Bytes, Attributes)> {
    let rows = store.scan(Family::Data, &[], None).unwrap().map(Result::unwrap);
    rows.map(|(row, value)| {
        let (_, key) = layout::split_data_key(&row).unwrap();
        let record = Record::decode(&key, value).unwrap();
        let value = record.live().unwrap().clone();
        (key, (value, record.body.attributes()))
    })
    .collect()
}

fn without_stamps(results: &mut [ActionResult]) {
    for result in results {
        if let ActionResult::Read { entries, .. } = result {
            entries.iter_mut().for_each(|entry| entry.stamp = Stamp::default());
        }
    }
}

proptest! {
    #[test]
    fn batches_leases_and_deadlines_follow_the_model(drafts in drafts(), written in any::<u32>()) {
        let store = MemoryStore::new();
        let other = MemoryStore::new();
        let mut machine = create(&store);
        let mut late = create(&other);
        let mut model = Model { history: Some(1), ..Model::default() };
        let mut commits = Vec::new();
        let mut states = BTreeMap::from([(1, BTreeMap::new())]);
        let request = RequestId { node: NodeId(1), boot: Boot(1), counter: 0 };
        let begin = Committed { index: 1, term: 1, level: duet_proto::Level::NEWEST, commands: vec![Command::Configure { request, history: Some(HISTORY) }] };
        let mut entries = vec![begin.clone()];
        apply(&mut machine, &store, &[begin]);
        for (index, draft) in (2..).zip(drafts) {
            model.revision = machine.timeline().unwrap().revision;
            let before = model.clone();
            let mut expected = None;
            let command = match draft {
                Draft::Batch(actions) => {
                    let mut results = Vec::new();
                    let now_ms = machine.state().last.hlc.next().millis();
                    match model.run(&actions, now_ms, &before, &mut results) {
                        Ok(()) => expected = Some(Ok(results)),
                        Err(error) => {
                            model = before.clone();
                            expected = Some(Err(error));
                        }
                    }
                    let op = Op::Batch { actions };
                    Command::Write(Write { request, proposed: Hlc(0), attempt: None, op })
                }
                Draft::Lease(lease, change) => {
                    let known = model.leases.contains_key(&lease.into());
                    match change {
                        LeaseChange::Revoke => model.end_lease(lease.into()),
                        LeaseChange::Renew if !known => {}
                        LeaseChange::Create { .. } if known => {}
                        LeaseChange::Grant { .. } | LeaseChange::Create { .. } | LeaseChange::Renew => {
                            model.leases.insert(lease.into(), index);
                        }
                    }
                    let op = Op::Lease { id: LeaseId(lease.into()), change };
                    Command::Write(Write { request, proposed: Hlc(0), attempt: None, op })
                }
                Draft::Expire(now_ms) => {
                    // One command deletes only a few values, the oldest first.
                    let mut due: Vec<_> = (model.values.iter())
                        .filter_map(|(key, (_, known))| match &known.expiry {
                            Some(Expiry::At(at)) if *at <= now_ms => Some((*at, key.clone())),
                            _ => None,
                        })
                        .collect();
                    due.sort();
                    due.iter().take(2).for_each(|(_, key)| drop(model.values.remove(key)));
                    Command::Expire { request, proposed: Hlc::from_millis(now_ms) }
                }
                Draft::History(on) => {
                    if on {
                        model.history.get_or_insert(model.revision);
                    } else {
                        model.end_history();
                    }
                    Command::Configure { request, history: on.then_some(HISTORY) }
                }
                Draft::Compact(keep) => {
                    let revision = machine.timeline().unwrap().revision;
                    Command::Compact { request, revision: revision.saturating_sub(keep) }
                }
                Draft::EndLease(lease, seen) => {
                    let renewed = model.leases.get(&lease.into()).copied().unwrap_or(0);
                    if seen {
                        model.end_lease(lease.into());
                    }
                    Command::EndLease {
                        request,
                        lease: LeaseId(lease.into()),
                        renewed: if seen { renewed } else { renewed + 1 },
                    }
                }
            };
            let entry = Committed { index, term: 1, level: duet_proto::Level::NEWEST, commands: vec![command] };
            entries.push(entry.clone());
            let applied = machine.apply(&*store, [entry]).unwrap();
            // Some entries stay in memory for a while.
            if written & (1 << (index % 32)) != 0 {
                write(&mut machine, &store);
            }
            match (&applied[0].result, expected) {
                (Ok(Outcome::Batch(BatchResult { results, .. })), Some(Ok(expected))) => {
                    let mut results = results.clone();
                    without_stamps(&mut results);
                    prop_assert_eq!(results, expected);
                }
                (Err(error), Some(Err(expected))) => prop_assert_eq!(error, &expected),
                (_, None) => {}
                other => prop_assert!(false, "{:?}", other),
            }
            // The changes lead from one state to the next.
            let mut values: BTreeMap<_, _> = before.values.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect();
            for Update { key, old, new, .. } in machine.take_changesets().into_iter().inspect(|c| commits.push(c.clone())).flat_map(|c| c.updates) {
                prop_assert_eq!(values.remove(&key), old.and_then(|old| old.value().cloned()));
                values.extend(new.and_then(|new| Some((key, new.value()?.clone()))));
            }
            let now: BTreeMap<_, _> = model.values.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect();
            prop_assert_eq!(&values, &now);
            states.insert(machine.timeline().unwrap().revision, now);
        }
        write(&mut machine, &store);
        prop_assert_eq!(values(&store), model.values);
        let leases: BTreeMap<u64, u64> = machine.leases().map(|(id, _, renewed)| (id.0, renewed)).collect();
        prop_assert_eq!(leases, model.leases);
        let revisions: Vec<u64> = commits.iter().map(|commit| commit.revision).collect();
        prop_assert_eq!(revisions, (2..2 + commits.len() as u64).collect::<Vec<_>>());
        // A replica that writes only at the end, and one that restarts, have the same rows.
        apply(&mut late, &other, &entries);
        prop_assert_eq!(dump(&*other), dump(&*store));
        // The namespace can be read as of each revision that is left, and the changes lead from one to the next.
        let timeline = machine.timeline().unwrap();
        let rows = store.scan(Family::Namespace, &history_prefix(NamespaceId(7)), Some(&history_range(NamespaceId(7)).1)).unwrap().count();
        prop_assert!(timeline.history.is_some() || rows == 0);
        for (revision, state) in states.range(timeline.compacted..).filter(|_| timeline.history.is_some()) {
            let mut found = BTreeMap::new();
            let mut range = KeyRange::all();
            loop {
                let limit = ScanLimit { entries: 2, ..ScanLimit::default() };
                let page = page_at(&*store, NamespaceId(7), timeline, &range, *revision, limit, true).unwrap();
                prop_assert_eq!(page.total, Some(state.range(range.start.clone()..).count() as u64));
                let PastPage { records, more, .. } = page;
                found.extend(records.into_iter().map(|(key, record)| (key, record.live().unwrap().clone())));
                if !more {
                    break;
                }
                range.start = next_key(found.last_key_value().unwrap().0);
            }
            prop_assert_eq!(&found, state, "as of {}", revision);
            let mut values = state.clone();
            let mut from = *revision;
            let mut seen = Vec::new();
            while from < timeline.revision {
                let (commits, upto) = changes_after(&*store, NamespaceId(7), timeline, &KeyRange::all(), from, 1).unwrap();
                for Update { key, old, new, .. } in commits.iter().flat_map(|commit| commit.updates.clone()) {
                    prop_assert_eq!(values.remove(&key), old.and_then(|old| old.value().cloned()));
                    values.extend(new.and_then(|new| Some((key, new.value()?.clone()))));
                }
                seen.extend(commits);
                from = upto;
            }
            prop_assert_eq!(&values, &states[&timeline.revision]);
            let by_key = |commit: &Changeset| {
                let mut commit = commit.clone();
                commit.updates.sort_by(|a, b| a.key.cmp(&b.key));
                commit
            };
            let after = commits.iter().filter(|commit| commit.revision > *revision);
            prop_assert_eq!(seen.iter().map(by_key).collect::<Vec<_>>(), after.map(by_key).collect::<Vec<_>>());
        }
        let reopened = open(&store);
        prop_assert_eq!(reopened.timeline(), machine.timeline());
        prop_assert_eq!(reopened.leases().collect::<Vec<_>>(), machine.leases().collect::<Vec<_>>());
        // In memory it is only a lower bound.
        prop_assert!(reopened.next_deadline().is_none_or(|next| machine.next_deadline().is_some_and(|bound| bound <= next)));
    }
}

#[test]
fn the_end_of_an_epoch_turns_leases_into_deadlines() {
    let store = MemoryStore::new();
    let mut machine = create(&store);
    let request = RequestId { node: NodeId(1), boot: Boot(1), counter: 0 };
    let write = |op| Command::Write(Write { request, proposed: Hlc::from_millis(1000), attempt: None, op });
    let put = Action::Put { key: "k".into(), value: "v".into(), lifetime: Lifetime::Lease(LeaseId(7)) };
    let commands = vec![
        write(Op::Lease { id: LeaseId(7), change: LeaseChange::Grant { ttl_ms: 5000 } }),
        write(Op::Batch { actions: vec![put] }),
        Command::Seal { request, next: Epoch(2) },
    ];
    apply(&mut machine, &store, &[Committed { index: 1, term: 1, level: duet_proto::Level::NEWEST, commands }]);
    let expiry = Expiry::Renewable { at_ms: 6000, lease: LeaseId(7), ttl_ms: 5000 };
    let attributes = Attributes { expiry: Some(expiry), revisions: None };
    assert_eq!(values(&store)[&b"k"[..]], ("v".into(), attributes));
    assert_eq!(machine.next_deadline(), Some(6000));
    assert_eq!(open(&store).leases().count(), 0);
    let (from, to) = layout::prefix_range(layout::expiry_prefix(NamespaceId(7)));
    assert_eq!(store.scan(Family::Namespace, &from, Some(&to)).unwrap().count(), 1);
}

#[test]
fn a_renewal_continues_a_lease_of_an_eventual_epoch() {
    let store = MemoryStore::new();
    let mut machine = create(&store);
    let request = RequestId { node: NodeId(1), boot: Boot(1), counter: 0 };
    let write = |index, op| {
        let write = Write { request, proposed: Hlc::from_millis(1000 * index), attempt: None, op };
        Committed { index, term: 1, level: duet_proto::Level::NEWEST, commands: vec![Command::Write(write)] }
    };
    let lifetime = Lifetime::Renewable { lease: LeaseId(7), ttl_ms: 5000 };
    let put = |key: &'static str| {
        let put = Action::Put { key: key.into(), value: "v".into(), lifetime };
        Op::Batch { actions: vec![put] }
    };
    let change = |id, change| Op::Lease { id: LeaseId(id), change };
    let ends = |store: &MemoryStore| -> Vec<Option<Expiry>> {
        values(store).values().map(|(_, attributes)| attributes.expiry).collect()
    };

    apply(&mut machine, &store, &[write(1, put("a"))]);
    assert_eq!(ends(&store), [Some(Expiry::Renewable { at_ms: 6000, lease: LeaseId(7), ttl_ms: 5000 })]);

    let mut machine = open(&store);
    let applied = apply(&mut machine, &store, &[write(2, change(7, LeaseChange::Renew)), write(3, put("b"))]);
    assert_eq!(applied[0].result, Ok(Outcome::Lease { ttl_ms: 5000, revision: 0 }));
    assert_eq!(ends(&store), [Some(Expiry::Lease(LeaseId(7))); 2]);
    assert_eq!(machine.leases().collect::<Vec<_>>(), [(LeaseId(7), 5000, 2)]);
    assert_eq!(open(&store).next_deadline(), None);

    let unknown = apply(&mut machine, &store, &[write(4, change(8, LeaseChange::Renew))]);
    assert_eq!(unknown[0].result, Err(Error::LeaseNotFound { lease: LeaseId(8) }));
    apply(&mut machine, &store, &[write(5, change(7, LeaseChange::Revoke))]);
    assert_eq!(ends(&store), []);
}
