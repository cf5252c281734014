//! Plans on an in-memory catalog, with any order of changes and views of any age.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{Boot, DiskId, Epoch, Hlc, InvalidName, Retention, SettingsPatch};
use proptest::prelude::*;

use super::{placement::choose_members, *};

/// The data of the system group.
#[derive(Clone, Default)]
pub(super) struct Store {
    rows: BTreeMap<Bytes, (Stamp, Bytes)>,
    time: u64,
}

impl Store {
    pub(super) fn view(&self) -> View {
        let mut view = View { version: self.time, ..View::default() };
        for (key, (stamp, value)) in &self.rows {
            view.apply(key, Some((*stamp, value)));
        }
        view
    }

    /// Executes a plan like the state machine. Returns whether the compares succeeded.
    pub(super) fn commit(&mut self, plan: &Plan) -> bool {
        let Some(Op::Transaction { compares, then, .. }) = plan.transaction() else { return true };
        assert!(
            Op::Transaction { compares: compares.clone(), then: then.clone(), otherwise: vec![], reads: vec![] }
                .validate(limits::VALUE_DEFAULT)
                .is_ok()
        );
        let held = compares.iter().all(|compare| match (compare.expect, self.rows.get(&compare.key)) {
            (Expect::Absent, None) => true,
            (Expect::Stamp(stamp), Some((found, _))) => stamp == *found,
            _ => false,
        });
        if held {
            self.time += 1;
            let stamp = Stamp { epoch: Epoch::FIRST, hlc: Hlc(self.time), node: NodeId(1) };
            for Mutation { key, change } in then {
                match change {
                    Change::Put(value) => drop(self.rows.insert(key, (stamp, value))),
                    Change::Delete => drop(self.rows.remove(&key)),
                }
            }
        }
        held
    }

    pub(super) fn register(&mut self, node: u32, boot: u64) {
        let founders = [NodeId(1), NodeId(2), NodeId(3)];
        match register(&self.view(), NodeId(node), &started(node, boot, 0), &founders) {
            Registration::Due(plan) => assert!(self.commit(&plan)),
            other => panic!("node {node}: {other:?}"),
        }
    }

    pub(super) fn founded() -> Store {
        let mut store = Store::default();
        (1..=3).for_each(|node| store.register(node, 1));
        store
    }

    pub(super) fn admin(&mut self, admin: &Admin) -> Result<Goal, Error> {
        loop {
            let plan = plan(&self.view(), admin, 0, &[])?;
            assert!(self.commit(&plan), "the view is fresh");
            // The catalog's leader takes the second step of a removal.
            if let Goal::Removed(node) = plan.goal {
                assert!(self.commit(&nodes::remove(&self.view(), node)?));
            }
            if plan.goal != Goal::Again {
                return Ok(plan.goal);
            }
        }
    }

    pub(super) fn record(&self, text: &str) -> NamespaceRecord {
        NamespaceRecord::clone(&self.view().namespace(&name(text).unwrap()).unwrap().record)
    }

    pub(super) fn entry(&self, text: &str) -> Entry<NamespaceRecord> {
        self.view().namespace(&name(text).unwrap()).unwrap().clone()
    }
}

/// Returns a start with the node's first disk, or with another one.
fn started(node: u32, boot: u64, other: u64) -> Started {
    Started { address: format!("n{node}:1"), boot: Boot(boot), disk: DiskId(u64::from(node) + other) }
}

pub(super) fn name(text: &str) -> Result<NamespaceName, InvalidName> {
    NamespaceName::new(text)
}

fn create_on(text: &str, replicas: Option<u32>, members: &[u32]) -> Admin {
    Admin::CreateNamespace {
        name: name(text).unwrap(),
        mode: Mode::Strong,
        replicas,
        members: nodes(members),
        copies: 1,
    }
}

pub(super) fn create_eventual(text: &str, members: &[u32], copies: u32) -> Admin {
    let name = name(text).unwrap();
    let mode = Mode::Eventual;
    Admin::CreateNamespace { name, mode, replicas: None, members: nodes(members), copies }
}

fn move_to(text: &str, members: &[u32]) -> Admin {
    Admin::SetMembers { name: name(text).unwrap(), members: nodes(members) }
}

pub(super) fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Checks the invariants of every catalog.
fn check_invariants(view: &View) {
    let next = &view.next.as_ref().expect("written").record;
    assert!(view.unreadable.is_empty());
    for (name, entry) in &view.namespaces {
        let record = &entry.record;
        assert!(record.id < next.namespace, "{name} has an id that may be given out again");
        assert_eq!(view.by_id.get(&record.id), Some(name), "ids are distinct");
        assert!(!record.members.is_empty());
        assert!(name.is_system() || record.members.len() <= limits::MEMBERS);
        for node in record.involved() {
            assert!(view.is_active(node), "{name} is held by node {node}, which is not in the cluster");
        }
        let known = |node| record.initial.contains(node) || record.mode == Mode::Eventual;
        assert!(record.left.iter().all(known));
        assert!(record.members.iter().all(|node| record.mode == Mode::Strong || !record.left.contains(node)));
    }
    assert!(view.nodes.keys().all(|node| *node < next.node));
}

#[derive(Clone, Debug)]
enum Step {
    Admin(Admin),
    /// A node starts again.
    Start(u32),
    /// The group has the new members.
    Moved(NamespaceName),
    /// A member has deleted its replica.
    Gone(NamespaceName, u32),
    /// A member of an eventual namespace reports that it has all data.
    Reports(NamespaceName, u32),
}

fn steps() -> impl Strategy<Value = Step> {
    let names = || prop::sample::select(vec!["a", "b", "c"]).prop_map(|text| name(text).unwrap());
    let ids = || prop::collection::btree_set(1u32..7, 1..4).prop_map(|set| set.into_iter().map(NodeId).collect());
    let none = || Just(Vec::<NodeId>::new());
    prop_oneof![
        (names(), prop::option::of(1u32..4), none()).prop_map(|(name, replicas, members)| Step::Admin(
            Admin::CreateNamespace { name, mode: Mode::Strong, replicas, members, copies: 1 }
        )),
        (names(), ids()).prop_map(|(name, members)| Step::Admin(Admin::CreateNamespace {
            name,
            mode: Mode::Strong,
            replicas: None,
            members,
            copies: 1
        })),
        names().prop_map(|name| Step::Admin(Admin::DeleteNamespace { name })),
        (names(), ids()).prop_map(|(name, members)| Step::Admin(Admin::SetMembers { name, members })),
        (0u32..3).prop_map(|n| Step::Admin(Admin::AddNode { address: format!("new{n}:1") })),
        (1u32..7).prop_map(|node| Step::Admin(Admin::RemoveNode { node: NodeId(node) })),
        (1u32..7).prop_map(Step::Start),
        names().prop_map(Step::Moved),
        (names(), 1u32..7).prop_map(|(name, node)| Step::Gone(name, node)),
        (names(), 1u32..4).prop_map(|(name, copies)| {
            Step::Admin(Admin::CreateNamespace {
                name,
                mode: Mode::Eventual,
                replicas: None,
                members: vec![],
                copies,
            })
        }),
        (names(), 1u32..4).prop_map(|(name, copies)| Step::Admin(Admin::SetCopies { name, copies })),
        (names(), 1u32..7).prop_map(|(name, node)| Step::Reports(name, node)),
        (names(), 1u32..7).prop_map(|(name, node)| Step::Reports(name, node)),
    ]
}

fn planned(view: &View, step: &Step) -> Option<Plan> {
    match step {
        Step::Admin(admin) => plan(view, admin, 0, &[]).ok(),
        Step::Start(node) => {
            let id = NodeId(*node);
            let boot = view.nodes.get(&id).map_or(1, |entry| entry.record.boot.0 + 1);
            match register(view, id, &started(*node, boot, 0), &nodes(&[1, 2, 3])) {
                Registration::Due(plan) => Some(plan),
                _ => None,
            }
        }
        Step::Moved(name) => {
            let entry = view.namespace(name)?;
            let NamespaceState::Moving { to, .. } = &entry.record.state else { return None };
            Some(members_moved(name, entry, to))
        }
        Step::Gone(name, node) => replica_deleted(view, name, view.namespace(name)?, NodeId(*node)),
        Step::Reports(name, node) => {
            let entry = view.namespace(name)?;
            let (moved, frontier) = Default::default();
            let stand = MembershipReport { version: entry.record.version, whole: true, moved, frontier };
            report_membership(name, entry, NodeId(*node), &stand)
        }
    }
}

proptest! {
    /// Each step is planned on a view that may be some steps old. Its compares must then fail, or
    /// it must do no harm.
    #[test]
    fn no_order_of_changes_breaks_the_catalog(steps in prop::collection::vec((steps(), 0usize..4), 1..60)) {
        let mut store = Store::founded();
        let mut views = vec![store.view()];
        let mut given = BTreeSet::new();
        for (step, age) in steps {
            let view = &views[views.len().saturating_sub(1 + age)];
            let Some(plan) = planned(view, &step) else { continue };
            let before = store.view();
            if store.commit(&plan) {
                let after = store.view();
                check_invariants(&after);
                for (id, name) in &after.by_id {
                    let new = !before.by_id.contains_key(id);
                    prop_assert!(!new || given.insert(*id), "the id of {name} has been given out before");
                    if let Some((_, old)) = before.by_id(*id) {
                        let now = after.by_id(*id).unwrap().1;
                        let going = name.is_system() || matches!(now.state, NamespaceState::Deleting { .. });
                        let same = (&old.members, old.copies) == (&now.members, now.copies);
                        let risen = now.version > old.version || now.version == old.version && (same || going);
                        prop_assert!(risen, "{name} went from {old:?} to {now:?}");
                    }
                }
                views.push(after);
            }
        }
    }

    #[test]
    fn replicas_spread_evenly(creates in prop::collection::vec(1u32..4, 1..40)) {
        let mut store = Store::founded();
        store.admin(&Admin::AddNode { address: "n4:1".into() }).unwrap();
        store.register(4, 1);
        store.admin(&Admin::AddNode { address: "never-started:1".into() }).unwrap();
        for (i, replicas) in creates.into_iter().enumerate() {
            store.admin(&create_on(&format!("n{i}"), Some(replicas), &[])).unwrap();
            let counts = store.view().replicas();
            prop_assert_eq!(counts[&NodeId(5)], 0, "it has never started");
            let started: Vec<_> = (1..=4).map(|node| counts[&NodeId(node)]).collect();
            prop_assert!(started.iter().max().unwrap() - started.iter().min().unwrap() <= 1, "{started:?}");
        }
    }

    /// A view that follows single changes is equal to a view of all data.
    #[test]
    fn a_view_follows_every_change(steps in prop::collection::vec(steps(), 1..40)) {
        let mut store = Store::founded();
        let mut followed = store.view();
        for step in steps {
            let Some(plan) = planned(&store.view(), &step) else { continue };
            let before = store.rows.clone();
            prop_assert!(store.commit(&plan));
            for key in before.keys().chain(store.rows.keys()) {
                followed.apply(key, store.rows.get(key).map(|(stamp, value)| (*stamp, &value[..])));
            }
            let whole = store.view();
            prop_assert_eq!(&followed.nodes, &whole.nodes);
            prop_assert_eq!(&followed.namespaces, &whole.namespaces);
            prop_assert_eq!(&followed.by_id, &whole.by_id);
            prop_assert_eq!(&followed.next, &whole.next);
        }
    }
}

#[test]
fn refusals_name_the_fault() {
    let mut store = Store::founded();
    store.admin(&create_on("a", None, &[])).unwrap();
    let refused = |admin: Admin| plan(&store.view(), &admin, 0, &[]).unwrap_err().code();
    assert_eq!(refused(create_on("a", None, &[])), "namespace_exists");
    assert_eq!(refused(create_on("_system", None, &[])), "namespace_exists");
    assert_eq!(refused(create_on("b", Some(4), &[])), "invalid_request");
    assert_eq!(refused(create_on("b", Some(0), &[])), "invalid_request");
    assert_eq!(refused(create_on("b", Some(10), &[])), "too_large");
    assert_eq!(refused(create_on("b", Some(2), &[1])), "invalid_request");
    assert_eq!(refused(create_on("b", None, &[1, 1])), "invalid_request");
    assert_eq!(refused(create_on("b", None, &[9])), "node_not_found");
    assert_eq!(refused(Admin::DeleteNamespace { name: name("b").unwrap() }), "namespace_not_found");
    assert_eq!(refused(Admin::DeleteNamespace { name: name("_system").unwrap() }), "invalid_request");
    assert_eq!(refused(Admin::ShowNamespace { name: name("b").unwrap() }), "namespace_not_found");
    assert_eq!(refused(move_to("a", &[])), "invalid_request");
    assert_eq!(refused(move_to("_system", &[1])), "invalid_request");
    assert_eq!(refused(Admin::RemoveNode { node: NodeId(1) }), "invalid_request");
    assert_eq!(refused(Admin::RemoveNode { node: NodeId(9) }), "node_not_found");
    for address in ["", "host", ":1", "host:", "host:0", "host:65536", "n1:1"] {
        assert_eq!(refused(Admin::AddNode { address: address.into() }), "invalid_request", "{address}");
    }
    assert_eq!(refused(create_eventual("e", &[1, 2], 0)), "invalid_request");
    assert_eq!(refused(create_eventual("e", &[1, 2], 3)), "invalid_request");
    assert_eq!(refused(Admin::SetCopies { name: name("a").unwrap(), copies: 9 }), "invalid_request");
    assert_eq!(refused(Admin::SetCopies { name: name("_system").unwrap(), copies: 2 }), "invalid_request");
}

#[test]
fn a_namespace_that_comes_early_waits_for_the_founders() {
    let mut store = Store::default();
    (1..=2).for_each(|node| store.register(node, 1));
    let refused =
        |store: &Store, replicas| plan(&store.view(), &create_on("a", replicas, &[]), 0, &[]).unwrap_err().code();
    assert_eq!((refused(&store, None), refused(&store, Some(3))), ("changing", "changing"));
    assert_eq!(refused(&store, Some(4)), "invalid_request");
    store.clone().admin(&create_on("two", Some(2), &[])).unwrap();
    store.register(3, 1);
    store.admin(&create_on("a", None, &[])).unwrap();
    assert_eq!(store.record("a").members, nodes(&[1, 2, 3]));
}

#[test]
fn the_limits_hold() {
    let mut store = Store::founded();
    for n in store.view().active().count()..limits::NODES {
        store.admin(&Admin::AddNode { address: format!("x{n}:1") }).unwrap();
    }
    let error = store.admin(&Admin::AddNode { address: "last:1".into() }).unwrap_err();
    assert!(matches!(error, Error::TooLarge { what: Resource::Nodes, .. }));

    let mut view = store.view();
    let record = system_record(&nodes(&[1]));
    for n in 0..limits::NAMESPACES as u64 {
        let record = NamespaceRecord { id: NamespaceId(n + 1), ..record.clone() };
        view.apply(
            &Key::Namespace(name(&format!("n{n}")).unwrap()).encode(),
            Some((Stamp::default(), &encode(&record))),
        );
    }
    let error = plan(&view, &create_on("last", None, &[]), 0, &[]).unwrap_err();
    assert!(matches!(error, Error::TooLarge { what: Resource::Namespaces, .. }));
}

#[test]
fn members_that_are_away_are_chosen_last() {
    let mut store = Store::founded();
    store.admin(&create_on("two", None, &[2, 3])).unwrap();
    let chosen = |replicas, away: &[u32]| choose_members(&store.view(), Some(replicas), &nodes(away)).unwrap();
    assert_eq!(chosen(2, &[]), nodes(&[1, 2]), "node 1 has the fewest replicas");
    assert_eq!(chosen(2, &[1]), nodes(&[2, 3]));
    assert_eq!(chosen(3, &[1]), nodes(&[1, 2, 3]), "it returns, or is replaced");
}

#[test]
fn a_restore_keeps_the_nodes_of_a_namespace_that_defers() {
    let mut store = Store::founded();
    store.admin(&create_on("stock", Some(2), &[])).unwrap();
    let stock = name("stock").unwrap();
    let placed = |store: &Store, away| restore::place(&store.view(), &stock, 2, &Default::default(), &nodes(away));
    assert_eq!(placed(&store, &[]), Ok(nodes(&[1, 3])));

    let patch = duet_proto::SettingsPatch { deferred: Some(true), ..Default::default() };
    store.admin(&Admin::ChangeSettings { name: stock.clone(), patch: patch.into() }).unwrap();
    assert_eq!(placed(&store, &[]), Ok(nodes(&[1, 2])));
    assert_eq!(placed(&store, &[2]), Ok(nodes(&[1, 3])), "a restore must work without a lost majority");
}

#[test]
fn a_node_cannot_leave_while_a_namespace_is_placed_on_it() {
    let mut store = Store::founded();
    let view = store.view();
    let create = plan(&view, &create_on("a", None, &[3]), 0, &[]).unwrap();
    let remove = plan(&view, &Admin::RemoveNode { node: NodeId(3) }, 0, &[]).unwrap();
    let mut other = store.clone();
    assert!(store.commit(&create) && !store.commit(&remove));
    assert!(other.commit(&remove) && !other.commit(&create));
}

#[test]
fn a_move_keeps_all_possible_members_of_the_group() {
    let mut store = Store::founded();
    store.admin(&Admin::AddNode { address: "n4:1".into() }).unwrap();
    store.register(4, 1);
    store.admin(&create_on("a", None, &[1, 2])).unwrap();
    store.admin(&move_to("a", &[2, 4])).unwrap();
    store.admin(&move_to("a", &[2, 3])).unwrap();
    let record = store.record("a");
    assert!((1..=4).all(|node| record.holds(NodeId(node))), "node 4 may have been taken in before");
    let done = members_moved(&name("a").unwrap(), &store.entry("a"), &nodes(&[2, 3]));
    assert!(store.commit(&done));
    let record = store.record("a");
    assert_eq!((record.members.clone(), record.state.clone()), (nodes(&[2, 3]), NamespaceState::Stable));
    assert_eq!(
        (1..=4).filter(|node| record.starts(NodeId(*node))).collect::<Vec<_>>(),
        [2],
        "1 left, 3 and 4 joined"
    );
    store.admin(&move_to("a", &[1, 2])).unwrap();
    assert!(!store.record("a").starts(NodeId(1)), "its log and its votes are gone");
}

#[test]
fn a_deleted_namespace_goes_with_the_majority() {
    let mut store = Store::founded();
    store.admin(&create_on("a", None, &[])).unwrap();
    let id = store.record("a").id;
    let delete = Admin::DeleteNamespace { name: name("a").unwrap() };
    assert_eq!(store.admin(&delete).unwrap(), Goal::Gone(name("a").unwrap(), id));
    assert_eq!(store.admin(&delete).unwrap(), Goal::Gone(name("a").unwrap(), id), "again");
    assert_eq!(store.admin(&create_on("a", None, &[])).unwrap_err().code(), "changing");
    let said =
        |store: &Store, node| replica_deleted(&store.view(), &name("a").unwrap(), &store.entry("a"), NodeId(node));
    assert_eq!(said(&store, 9), None, "not a member");
    let first = said(&store, 2).unwrap();
    assert!(store.commit(&first));
    assert_eq!(said(&store, 2), None, "said already");
    assert!(!store.view().is_deleted(id));
    let second = said(&store, 1).unwrap();
    assert!(store.commit(&second));
    assert!(store.view().is_deleted(id));
    assert!(!store.view().is_deleted(NamespaceId(id.0 + 1)), "not given out yet");
    store.admin(&create_on("a", None, &[])).unwrap();
    assert!(store.record("a").id > id);
}

#[test]
fn a_name_does_not_use_revisions_again() {
    let mut store = Store::founded();
    let patch = SettingsPatch { retention: Some(Some(Retention::Revisions(9))), ..SettingsPatch::default() };
    let set_history = |text| Admin::ChangeSettings { name: name(text).unwrap(), patch: patch.clone().into() };
    for text in ["a", "b"] {
        store.admin(&create_on(text, None, &[])).unwrap();
    }
    store.admin(&set_history("a")).unwrap();
    for text in ["a", "b"] {
        store.admin(&Admin::DeleteNamespace { name: name(text).unwrap() }).unwrap();
        for (node, revision) in [(1, 700), (2, 690)] {
            let plan = last_revision(&store.view(), &name(text).unwrap(), &store.entry(text), revision);
            assert_eq!(plan.is_some(), text == "a" && node == 1, "{text}, node {node}");
            assert!(plan.is_none_or(|plan| store.commit(&plan)));
            drop_on(&mut store, text, &[node]);
        }
    }
    let reached = |store: &Store, text| store.view().reached(&name(text).unwrap());
    assert_eq!((reached(&store, "a"), reached(&store, "b")), (700 + REVISION_GAP, 0));
    // An eventual namespace passes it on to its first strong epoch.
    store.admin(&create_eventual("a", &[], 1)).unwrap();
    let id = store.record("a").id;
    assert_eq!(store.view().revisions[&id].record.revision, 700 + REVISION_GAP);
    store.admin(&set_history("a")).unwrap();
    store.admin(&Admin::DeleteNamespace { name: name("a").unwrap() }).unwrap();
    drop_on(&mut store, "a", &[1, 2]);
    assert_eq!(reached(&store, "a"), revision::above(700 + REVISION_GAP, 0), "its clients know times as revisions");
}

#[test]
fn the_names_of_deleted_namespaces_are_not_remembered_without_end() {
    let mut store = Store::founded();
    for n in 0..=NAMES {
        let key = Key::Reached(name(&format!("n{n}")).unwrap());
        let stamp = Stamp { hlc: Hlc(n as u64 + 1), ..Stamp::default() };
        store.rows.insert(key.encode(), (stamp, encode(&LastRevision { revision: 5 })));
    }
    store.admin(&create_on("n0", None, &[])).unwrap();
    let reached = |text| store.view().reached(&name(text).unwrap());
    assert_eq!((reached("n0"), reached("n1"), reached("n2")), (5, 0, 5), "the oldest without a namespace");
}

/// Reports that nodes have deleted their replicas. Returns whether the entry still exists.
fn drop_on(store: &mut Store, text: &str, nodes: &[u32]) -> bool {
    for node in nodes {
        let plan = replica_deleted(&store.view(), &name(text).unwrap(), &store.entry(text), NodeId(*node)).unwrap();
        assert!(store.commit(&plan));
    }
    store.view().namespace(&name(text).unwrap()).is_some()
}

#[test]
fn a_namespace_on_lost_nodes_can_be_deleted() {
    let mut store = Store::founded();
    let remove = |node| Admin::RemoveNode { node: NodeId(node) };
    for (text, members) in [("alone", &[3][..]), ("two", &[1, 3]), ("most", &[1, 2, 3])] {
        store.admin(&create_on(text, None, members)).unwrap();
        let refused = store.admin(&remove(3)).unwrap_err().to_string();
        assert!(refused.contains(&format!("duet ns replicas {text}")), "{refused}");
        store.admin(&Admin::DeleteNamespace { name: name(text).unwrap() }).unwrap();
    }
    assert!(!drop_on(&mut store, "two", &[1]), "3 cannot acknowledge anything without 1");
    assert!(drop_on(&mut store, "most", &[1]), "2 and 3 can");
    store.admin(&remove(3)).unwrap();
    assert_eq!(store.view().namespaces.len(), 1, "the catalog's own");
    assert_eq!(store.record("_system").members, nodes(&[1, 2]));
}

#[test]
fn more_than_fits_a_transaction_can_be_deleted_with_a_node() {
    let mut store = Store::founded();
    for n in 0..=NAMESPACES_AT_ONCE {
        store.admin(&create_on(&format!("n{n}"), None, &[3])).unwrap();
        store.admin(&Admin::DeleteNamespace { name: name(&format!("n{n}")).unwrap() }).unwrap();
    }
    store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap();
    assert_eq!(store.view().namespaces.len(), 1);
}

/// The group may have its first members, those of an earlier target, or those of the current one.
#[test]
fn a_moving_group_is_deleted_when_no_replica_is_left() {
    let mut store = Store::founded();
    store.admin(&create_on("a", None, &[])).unwrap();
    store.admin(&move_to("a", &[1])).unwrap();
    store.admin(&move_to("a", &[1, 2])).unwrap();
    store.admin(&Admin::DeleteNamespace { name: name("a").unwrap() }).unwrap();
    assert!(drop_on(&mut store, "a", &[2, 3]), "1 may be all of it");
    assert!(!drop_on(&mut store, "a", &[1]));
}

#[test]
fn starts_are_checked_against_the_catalog() {
    let mut store = Store::founded();
    let founders = nodes(&[1, 2, 3]);
    let on = |store: &Store, node, boot, other| {
        register(&store.view(), NodeId(node), &started(node, boot, other), &founders)
    };
    let at = |store: &Store, node, boot| on(store, node, boot, 0);
    assert_eq!(at(&store, 1, 1), Registration::Done);
    assert!(matches!(at(&store, 1, 2), Registration::Due(_)));
    assert_eq!(at(&store, 4, 1), Registration::Unknown, "nobody has added it");
    store.register(1, 5);
    assert!(matches!(at(&store, 1, 4), Registration::Refused(_)), "an old copy of the disk");
    for boot in [1, 5, 6] {
        assert!(
            matches!(on(&store, 1, boot, 9), Registration::Refused(_)),
            "another disk, however often it has started"
        );
    }
    store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap();
    assert!(matches!(at(&store, 3, 2), Registration::Refused(_)), "founder or not");
    assert_eq!(store.admin(&Admin::RemoveNode { node: NodeId(3) }), Ok(Goal::Done), "again");
    assert_eq!(store.record("_system").members, nodes(&[1, 2]));
}

#[test]
fn a_founder_that_was_lost_before_it_was_known_can_be_removed() {
    let mut store = Store::default();
    [1, 2].into_iter().for_each(|node| store.register(node, 1));
    assert_eq!(store.admin(&create_on("a", None, &[1, 3])).unwrap_err().code(), "changing", "it may still come");
    assert_eq!(choose_members(&store.view(), None, &[]).unwrap_err().code(), "changing");
    assert_eq!(
        choose_members(&store.view(), None, &nodes(&[3])),
        Ok(nodes(&[1, 2])),
        "the majority serves without it"
    );
    store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap();
    assert_eq!(store.record("_system").members, nodes(&[1, 2]));
    let late = register(&store.view(), NodeId(3), &started(3, 1, 0), &nodes(&[1, 2, 3]));
    assert!(matches!(late, Registration::Refused(_)), "{late:?}");
}

#[test]
fn a_member_cannot_be_given_up_twice() {
    let mut store = Store::founded();
    store.admin(&create_eventual("a", &[1, 2, 3], 1)).unwrap();
    store.admin(&move_to("a", &[1, 2])).unwrap();
    let refused = store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap_err().to_string();
    assert!(refused.contains("duet ns forget a 3"), "{refused}");
    store.admin(&Admin::Forget { name: name("a").unwrap(), node: NodeId(3) }).unwrap();
    let refused = store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap_err().to_string();
    assert!(refused.contains("waits for others"), "{refused}");
}

#[test]
fn every_node_votes_on_the_catalog() {
    let mut store = Store::founded();
    let add = Admin::AddNode { address: "n4:1".into() };
    assert_eq!(store.admin(&add), Ok(Goal::Node(NodeId(4))));
    assert_eq!(store.admin(&add), Ok(Goal::Node(NodeId(4))), "again");
    assert_eq!(store.record("_system").members, nodes(&[1, 2, 3, 4]));
    for node in [2, 1, 4] {
        store.admin(&Admin::RemoveNode { node: NodeId(node) }).unwrap();
    }
    assert_eq!(store.record("_system").members, nodes(&[3]));
    assert_eq!(
        store.admin(&Admin::RemoveNode { node: NodeId(3) }).unwrap_err().code(),
        "invalid_request",
        "the last"
    );
}

#[test]
fn an_entry_that_cannot_be_read_stops_removals() {
    let mut store = Store::founded();
    store.admin(&create_on("a", None, &[])).unwrap();
    let mut view = store.view();
    let id = store.record("a").id;
    let key = Key::Namespace(name("a").unwrap()).encode();
    view.apply(&key, Some((Stamp::default(), &[9, 9])));
    assert!(view.namespace(&name("a").unwrap()).is_none() && !view.is_deleted(id));
    view.apply(&key, None);
    assert!(view.is_deleted(id));
}
